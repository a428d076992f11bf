//! The SASL handshake of `dfs.data.transfer.protection`, in which a client proves that it holds a block token.
//!
//! ```text
//!   MAGIC, an empty message                ──▶ DIGEST-MD5 challenge
//!   response, with optional cipher suites  ──▶ the server's digest, with wrapped AES keys if that suite was offered
//! ```
//! The handshake authorizes nothing. Each operation still carries its own token, because clients reuse a connection for
//! other blocks. A gateway is the client when it connects to a standby.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use ozone_client::memory::Memory;
use ozone_common::env::Rng;
use ozone_common::{Error, ErrorCode};

use super::Connection;
use crate::hadoop::{CipherOption, DataTransferSasl, Token};
use crate::protection::Protection;
use crate::sasl::digest::{Challenge, Response, Service};
use crate::sasl::stream::{AesCtr, Incoming, Outgoing, ProtectedReader, TokenReader};
use crate::sasl::{Negotiated, SecurityLayer, level_names, refusal};

/// The bytes that a client sends in place of the protocol version.
pub(super) const MAGIC: [u8; 4] = [0xde, 0xad, 0xbe, 0xef];
const DIGEST_SERVICE: Service = Service { protocol: "hdfs", realm: "0" };
/// Values of `status`.
const SUCCESS: u32 = 0;
const ERROR: u32 = 2;
/// The cipher suite `AES/CTR/NoPadding`.
const AES_CTR: u32 = 2;
/// LIMIT: maximum size of a handshake message in bytes.
const MESSAGE_MAX: usize = 8 << 10;
/// Maximum number of bytes that are quoted from the peer's error message.
const QUOTE_MAX: usize = 200;

/// The resources that either side of a handshake needs.
#[derive(Clone)]
pub(super) struct Handshake {
    pub rng: Arc<dyn Rng>,
    /// The budget for large wrapped messages.
    pub memory: Memory,
}

impl Handshake {
    /// Performs the server's side after [`MAGIC`]. `password_of` returns a block token's password by its identifier.
    pub async fn accept(
        &self,
        connection: &mut Connection,
        levels: &[Protection],
        password_of: impl FnOnce(&[u8]) -> Result<Bytes, Error>,
    ) -> Result<(), Error> {
        receive(connection).await?;
        let challenge = Challenge::new(DIGEST_SERVICE, levels, &*self.rng);
        send(connection, challenge.encode(), Vec::new()).await?;
        let accepted = format!("the gateway accepts dfs.data.transfer.protection={}", level_names(levels));
        let message = receive(connection).await.map_err(|error| error.context(accepted))?;
        let response = Response::parse(message.payload())?;
        let (proof, Negotiated { level, mut layer }) =
            challenge.verify(&response, &password_of(&response.identifier()?)?)?;
        let offers_aes = message.cipher_option.iter().any(|option| option.suite == AES_CTR);
        let (options, streams) = match layer.take() {
            Some(mut layer) if level == Protection::Privacy && offers_aes => {
                let (option, incoming, outgoing) = self.generate_keys(&mut layer).map_err(refusal)?;
                (vec![option], (incoming, outgoing))
            }
            layer => (Vec::new(), self.wrapped_streams(layer)),
        };
        send(connection, proof, options).await?;
        connection.protect(level, streams)
    }

    /// Performs the client's side. With `privacy`, it requires AES.
    pub async fn initiate(&self, connection: &mut Connection, token: &Token, level: Protection) -> Result<(), Error> {
        connection.send(&MAGIC[..]).await.map_err(refusal)?;
        send(connection, String::new(), Vec::new()).await?;
        let challenge = Challenge::parse(DIGEST_SERVICE, receive(connection).await?.payload())?;
        let (response, reply) = challenge.respond(&token.identifier, &token.password, level, &*self.rng)?;
        send(connection, response, vec![CipherOption { suite: AES_CTR, ..CipherOption::default() }]).await?;
        let message = receive(connection).await?;
        let streams = match reply.confirm(message.payload())?.layer {
            Some(mut layer) if level == Protection::Privacy => {
                let option = message.cipher_option.first().ok_or_else(|| refusal("the server sent no AES keys"))?;
                let mut cipher = |key: &[u8], iv: &[u8]| AesCtr::new(&layer.receiver.unwrap_token(key.to_vec())?, iv);
                let to_server = cipher(option.in_key(), option.in_iv()).map_err(refusal)?;
                let to_client = cipher(option.out_key(), option.out_iv()).map_err(refusal)?;
                (Incoming::Encrypted(to_client), Outgoing::Encrypted(to_server))
            }
            layer => self.wrapped_streams(layer),
        };
        connection.protect(level, streams)
    }

    /// Chooses the server's AES keys, and wraps them for the client.
    fn generate_keys(&self, layer: &mut SecurityLayer) -> io::Result<(CipherOption, Incoming, Outgoing)> {
        let [in_key, in_iv, out_key, out_iv] = [(); 4].map(|()| {
            let mut bytes = vec![0; AesCtr::SIZE];
            self.rng.fill(&mut bytes);
            bytes
        });
        let incoming = Incoming::Encrypted(AesCtr::new(&in_key, &in_iv)?);
        let outgoing = Outgoing::Encrypted(AesCtr::new(&out_key, &out_iv)?);
        // ORDER: the client unwraps the keys in this order.
        let option = CipherOption {
            suite: AES_CTR,
            in_key: Some(layer.sender.wrap_message(&in_key)?.into()),
            out_key: Some(layer.sender.wrap_message(&out_key)?.into()),
            in_iv: Some(in_iv.into()),
            out_iv: Some(out_iv.into()),
        };
        Ok((option, incoming, outgoing))
    }

    fn wrapped_streams(&self, layer: Option<SecurityLayer>) -> (Incoming, Outgoing) {
        let Some(SecurityLayer { sender, receiver }) = layer else { return (Incoming::Plain, Outgoing::Plain) };
        (Incoming::Wrapped(TokenReader::new(receiver, self.memory.clone())), Outgoing::Wrapped(sender))
    }
}

impl Connection {
    fn protect(&mut self, level: Protection, (incoming, outgoing): (Incoming, Outgoing)) -> Result<(), Error> {
        ProtectedReader::protect(&mut self.read, incoming).map_err(refusal)?;
        self.write.protect(outgoing);
        self.protection = Some(level);
        Ok(())
    }
}

/// Tells the client why its handshake failed. After an invalid token, the client fetches a new one.
pub(super) async fn send_refusal(connection: &mut Connection, error: &Error) -> io::Result<()> {
    let message = Some(error.message.clone());
    let access_token_error = Some(error.code == ErrorCode::InvalidToken);
    let refusal = DataTransferSasl { status: ERROR, message, access_token_error, ..DataTransferSasl::default() };
    connection.send_message(&refusal).await
}

async fn send(connection: &mut Connection, payload: String, cipher_option: Vec<CipherOption>) -> Result<(), Error> {
    let payload = Some(payload.into());
    let message = DataTransferSasl { status: SUCCESS, payload, cipher_option, ..DataTransferSasl::default() };
    connection.send_message(&message).await.map_err(refusal)
}

async fn receive(connection: &mut Connection) -> Result<DataTransferSasl, Error> {
    let message: DataTransferSasl = connection.receive_at_most(MESSAGE_MAX).await.map_err(refusal)?;
    if message.status != SUCCESS {
        let reason = &message.message()[..message.message().floor_char_boundary(QUOTE_MAX)];
        return Err(refusal(format!("the peer ended the handshake: {reason:?}")));
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ozone_common::config::ByteSize;
    use ozone_common::env::SystemRng;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::data::ConnectionHandle;

    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn connect() -> (TcpStream, Connection) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, Connection::new(listener.accept().await.unwrap().0, ConnectionHandle::default(), TIMEOUT).unwrap())
    }

    fn handshake() -> Handshake {
        Handshake { rng: Arc::new(SystemRng), memory: Memory::new(ByteSize::mib(1), TIMEOUT, metrics::Counter::noop()) }
    }

    async fn accept(server: &mut Connection, levels: &[Protection]) -> Result<(), Error> {
        server.read.read_exact(&mut [0; MAGIC.len()]).await.unwrap();
        handshake().accept(server, levels, |_| Ok("password".into())).await
    }

    /// Runs a handshake and echoes a message. Returns the client's error.
    async fn echo(password: &'static str, level: Protection, accepted: &[Protection]) -> Result<(), String> {
        let (client, mut server) = connect().await;
        let token = Token { identifier: "id".into(), password: password.into(), ..Token::default() };
        let calling = async move {
            let mut client = Connection::new(client, ConnectionHandle::default(), TIMEOUT).unwrap();
            handshake().initiate(&mut client, &token, level).await.map_err(|error| error.message)?;
            client.send_message(&token).await.unwrap();
            assert_eq!(client.receive::<Token>().await.unwrap(), token);
            Ok::<_, String>(())
        };
        let serving = async {
            match accept(&mut server, accepted).await {
                Ok(()) => {
                    assert_eq!(server.protection, Some(level));
                    let received: Token = server.receive().await.unwrap();
                    server.send_message(&received).await.unwrap();
                }
                Err(error) if error.code == ErrorCode::InvalidToken => send_refusal(&mut server, &error).await.unwrap(),
                Err(_) => assert_eq!(server.protection, None),
            }
        };
        tokio::join!(calling, serving).0
    }

    #[tokio::test]
    async fn succeeds_only_with_the_password_and_a_common_level() {
        for level in Protection::ALL {
            for accepted in Protection::ALL {
                match echo("password", level, &[accepted]).await {
                    Ok(()) => assert_eq!(level, accepted),
                    Err(error) => assert!(level != accepted && error.contains("no common protection"), "{error}"),
                }
            }
            let error = echo("guess", level, &Protection::ALL).await.unwrap_err();
            assert!(error.contains("password does not match"), "{error}");
        }
    }

    #[tokio::test]
    async fn refuses_malformed_and_oversized_messages() {
        let cases: [(&[u8], &str); 3] = [
            (b"\x81\x40", "8193 bytes exceeds the maximum of 8192"),
            (b"\x02\xff\xff", "failed to decode"),
            (b"\x02\x08\x00\x05\x08\x00\x12\x01x", "malformed DIGEST-MD5 response"),
        ];
        for (bytes, cause) in cases {
            let (mut client, mut server) = connect().await;
            client.write_all(&[&MAGIC[..], bytes].concat()).await.unwrap();
            let error = accept(&mut server, &Protection::ALL).await.unwrap_err();
            assert!(error.message.contains(cause), "{error}");
        }
    }
}
