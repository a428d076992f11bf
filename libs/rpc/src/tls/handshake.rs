//! The TLS handshake of clients and servers.

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};

use ozone_common::telemetry::{Outcome, Protocol, RateLimit, Record, Source};
use ozone_common::{Error, ErrorCode};
use ozone_pki::CertificateRole;
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, Error as TlsError, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::read_ahead::ReadAhead;
use super::stream::{Stream, stream_error};
use super::verify::{CLIENT_PROVIDER, PROVIDER, Verifier};
use super::{SENT_ROOTS_MAX, State, Tls, Trust};
use crate::refusals::audit_refusal;

/// The maximum number of encrypted bytes that wait for the socket, and thus the size of one system call.
const WRITE_BUFFER: usize = 512 << 10;
/// The protocol that gRPC clients require a server to select. The block transport ignores it.
const ALPN: &[u8] = b"h2";

fn configuration_error(error: TlsError) -> Error {
    Error::internal(format!("failed to configure TLS: {error}"))
}

impl Tls {
    fn verifier(&self, state: &State, role: Option<CertificateRole>) -> Arc<Verifier> {
        let trust = state.trust.clone();
        let revoked = state.revoked.clone();
        Arc::new(Verifier { trust, revoked, cluster: self.0.cluster, role, presented: OnceLock::new() })
    }

    /// Performs a client's handshake with a server that must have `role`. The caller sets the timeout.
    ///
    /// A server refuses this client's certificate only after the handshake, so that error comes from the first read.
    ///
    /// # Errors
    /// `Unauthenticated` if the server's certificate is refused, or `Unavailable` if the connection fails.
    pub async fn connect(&self, socket: TcpStream, role: CertificateRole) -> Result<Stream, Error> {
        let state = self.state();
        let verifier = self.verifier(&state, Some(role));
        let builder = ClientConfig::builder_with_provider(CLIENT_PROVIDER.clone()).with_protocol_versions(&[&TLS13]);
        let builder =
            builder.map_err(configuration_error)?.dangerous().with_custom_certificate_verifier(verifier.clone());
        let mut config = match &state.identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key.clone()))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols = vec![ALPN.to_vec()];
        // The verifier ignores the name, and an IP address is not sent to the server.
        let name = ServerName::from(std::net::IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let socket = ReadAhead::new(socket);
        let connected = TlsConnector::from(Arc::new(config)).connect(name, socket).await.map_err(|error| {
            let error = stream_error(&error);
            match error.code {
                ErrorCode::Unauthenticated => error,
                _ => error.context("the TLS handshake failed (does the cluster use certificates?)"),
            }
        })?;
        self.finish(connected.into(), &verifier)
    }

    /// Performs a server's handshake. A refused certificate is audited. The caller sets the timeout.
    ///
    /// # Errors
    /// `Unauthenticated` if a certificate is refused, or `Unavailable` if the connection fails.
    pub async fn accept(&self, socket: TcpStream, protocol: Protocol) -> Result<Stream, Error> {
        let state = self.state();
        let identity = state.identity.as_ref().ok_or_else(|| Error::internal("a TLS server needs a certificate"))?;
        let mut key = identity.key.clone();
        if let Trust::Roots(roots, _) = &state.trust
            && roots.len() <= SENT_ROOTS_MAX
        {
            let missing = roots.iter().filter(|root| !identity.chain.contains(root));
            key.cert.extend(missing.map(|root| root.der().to_vec().into()));
        }
        let verifier = self.verifier(&state, None);
        let builder = ServerConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(&[&TLS13]);
        let mut config = builder
            .map_err(configuration_error)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        config.send_tls13_tickets = 0;
        config.alpn_protocols = vec![ALPN.to_vec()];
        let client = socket.peer_addr().ok().map(|address| address.ip());
        let socket = ReadAhead::new(socket);
        let error = match TlsAcceptor::from(Arc::new(config)).accept(socket).into_fallible().await {
            Ok(accepted) => return self.finish(accepted.into(), &verifier),
            Err((error, socket)) => {
                tokio::spawn(close_after_alert(socket));
                stream_error(&error)
            }
        };
        if error.code == ErrorCode::Unauthenticated {
            static WARNINGS: RateLimit = RateLimit::every_ms(10_000);
            let presented = verifier.presented.get().map(ToString::to_string).unwrap_or_default();
            if let Some(suppressed) = WARNINGS.pass() {
                tracing::warn!(?client, presented, %error, suppressed, "TLS handshake failed");
            }
            let role = identity.subject.role.name();
            let outcome = Outcome::Failure(&error);
            let record = Record { role, who: "", op: "CONNECT", resource: &presented, outcome, request_id: "" };
            audit_refusal(&record, Source { client, protocol, ..Source::default() });
        }
        Err(error)
    }

    fn finish(&self, mut stream: TlsStream<ReadAhead>, verifier: &Verifier) -> Result<Stream, Error> {
        match &mut stream {
            TlsStream::Client(client) => client.get_mut().1.set_buffer_limit(Some(WRITE_BUFFER)),
            TlsStream::Server(server) => server.get_mut().1.set_buffer_limit(Some(WRITE_BUFFER)),
        }
        let peer = verifier.presented.get().map(|subject| self.0.connections.register(subject.clone()));
        if let Some(peer) = &peer
            && self.0.state.read().revoked.contains(&peer.subject.id)
        {
            return Err(Error::new(ErrorCode::Unauthenticated, "the peer's certificate is revoked"));
        }
        Ok(Stream::encrypted(stream, peer))
    }
}

/// Discards what a refused client has already sent, for a short time. Closing a socket with unread data resets the
/// connection, and the client would then lose the alert that names the cause.
async fn close_after_alert(mut socket: ReadAhead) -> io::Result<u64> {
    const TIMEOUT: std::time::Duration = std::time::Duration::from_millis(100);
    tokio::time::timeout(TIMEOUT, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await?
}
