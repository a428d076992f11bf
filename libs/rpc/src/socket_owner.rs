//! Finds the Unix user at the other end of a loopback connection, with one exact query of Linux's `sock_diag(7)`.
//!
//! The query has a fixed layout and is encoded here, because `netlink-packet-sock-diag` rejects a whole response if it
//! cannot parse one of the attributes, of which none is needed.

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;

/// The netlink message type of a query and its response.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`, in bytes.
const HEADER_SIZE: usize = 16;
const QUERY_SIZE: usize = 56;
const RESPONSE_SIZE: usize = 72;
/// The offset of `idiag_uid` in `inet_diag_msg`. `idiag_inode` follows it.
const UID_OFFSET: usize = 64;
/// The index of the loopback interface. A query with it also finds the sockets that are bound to no interface.
const LOOPBACK_INDEX: u32 = 1;
/// The TCP states of a client that waits for a response: `ESTABLISHED`, `FIN_WAIT1` and `FIN_WAIT2`.
const CONNECTED_STATES: [u8; 3] = [1, 4, 5];

/// The owner of the socket at the other end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SocketOwner {
    /// The connection is not over loopback, or its owner was not looked up.
    #[default]
    Unknown,
    /// A process has the socket open, and this user ID created it.
    User(u32),
    /// The kernel reported no open socket. A kernel without `sock_diag` for TCP responds in the same way.
    NotFound,
    /// The query failed with this `errno`.
    Failed(i32),
}

impl SocketOwner {
    /// Returns the owner of the peer of `stream`. It does not block. Call it once, when the connection is accepted.
    pub fn of_peer(stream: &TcpStream) -> Self {
        let (Ok(local), Ok(peer)) = (stream.local_addr(), stream.peer_addr()) else { return Self::NotFound };
        if !peer.ip().to_canonical().is_loopback() {
            return Self::Unknown;
        }
        match query(peer, local) {
            // ORDER: after the query. Once a peer has reset the connection, another user's socket can get its port. No
            // such socket can be connected while this end still is.
            Ok(Some(uid)) if stream.peer_addr().is_ok() => Self::User(uid),
            Ok(_) => Self::NotFound,
            Err(error) => Self::Failed(error.raw_os_error().unwrap_or(libc::EPROTO)),
        }
    }
}

/// Returns the owner of the open socket that is connected from `source` to `destination`.
fn query(source: SocketAddr, destination: SocketAddr) -> io::Result<Option<u32>> {
    let protocol = Protocol::from(libc::NETLINK_SOCK_DIAG);
    let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM.nonblocking(), Some(protocol))?;
    // The kernel queues its response before `send` returns. Only a privileged process could send another.
    socket.send(&encode_query(source, destination))?;
    let mut response = [0; HEADER_SIZE + RESPONSE_SIZE];
    let length = socket.read(&mut response)?;
    decode_response(&response[..length])
}

fn encode_query(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let mut query = Vec::with_capacity(HEADER_SIZE + QUERY_SIZE);
    query.put_u32_ne((HEADER_SIZE + QUERY_SIZE) as u32);
    query.put_u16_ne(SOCK_DIAG_BY_FAMILY);
    query.put_u16_ne(libc::NLM_F_REQUEST as u16);
    // The sequence number and the sender.
    query.put_bytes(0, 8);
    let family = if source.ip().to_canonical().is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    query.put_slice(&[family as u8, libc::IPPROTO_TCP as u8, 0, 0]);
    // All states.
    query.put_u32_ne(u32::MAX);
    query.put_u16(source.port());
    query.put_u16(destination.port());
    for address in [source, destination] {
        match address.ip().to_canonical() {
            IpAddr::V4(ip) => {
                query.put_slice(&ip.octets());
                query.put_bytes(0, 12);
            }
            IpAddr::V6(ip) => query.put_slice(&ip.octets()),
        }
    }
    query.put_u32_ne(LOOPBACK_INDEX);
    // `INET_DIAG_NOCOOKIE`
    query.put_bytes(0xff, 8);
    query
}

fn decode_response(response: &[u8]) -> io::Result<Option<u32>> {
    let malformed = || io::Error::from_raw_os_error(libc::EPROTO);
    let (header, mut body) = response.split_at_checked(HEADER_SIZE).ok_or_else(malformed)?;
    let kind = u16::from_ne_bytes([header[4], header[5]]);
    if i32::from(kind) == libc::NLMSG_ERROR {
        let errno = body.try_get_i32_ne().map_err(|_| malformed())?.wrapping_neg();
        return if errno == libc::ENOENT { Ok(None) } else { Err(io::Error::from_raw_os_error(errno)) };
    }
    if kind != SOCK_DIAG_BY_FAMILY || body.len() < RESPONSE_SIZE {
        return Err(malformed());
    }
    let state = body[1];
    body.advance(UID_OFFSET);
    let (uid, inode) = (body.get_u32_ne(), body.get_u32_ne());
    // The kernel reports a closed socket as root's, with inode 0. Without a match, it reports a listener on the port.
    Ok((inode != 0 && CONNECTED_STATES.contains(&state)).then_some(uid))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use socket2::SockRef;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    fn own() -> SocketOwner {
        SocketOwner::User(rustix::process::geteuid().as_raw())
    }

    /// Returns the client's and the server's end of a connection.
    async fn connect(listener: &TcpListener, host: &str) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect((host, listener.local_addr().unwrap().port())).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn finds_the_owner_in_each_address_family() {
        let mut cases = vec![("127.0.0.1", "127.0.0.1"), ("127.0.0.2", "127.0.0.2")];
        if TcpListener::bind("[::1]:0").await.is_ok() {
            // Java connects to IPv4 addresses with IPv6 sockets.
            cases.extend([("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1"), ("::ffff:127.0.0.1", "127.0.0.1")]);
        }
        for (bound, dialed) in cases {
            let (_client, server) = connect(&TcpListener::bind((bound, 0)).await.unwrap(), dialed).await;
            assert_eq!(SocketOwner::of_peer(&server), own(), "{bound} {dialed}");
        }
    }

    #[tokio::test]
    async fn a_socket_has_its_owner_until_it_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (mut client, mut server) = connect(&listener, "127.0.0.1").await;
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(SocketOwner::of_peer(&server), own());
        drop(client);
        assert_eq!(SocketOwner::of_peer(&server), SocketOwner::NotFound);
    }

    #[tokio::test]
    async fn neither_a_reset_connection_nor_a_listener_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (client, mut server) = connect(&listener, "127.0.0.1").await;
        let (source, destination) = (client.local_addr().unwrap(), client.peer_addr().unwrap());
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        assert_eq!(server.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_eq!(query(source, destination).unwrap(), None);
        assert_eq!(SocketOwner::of_peer(&server), SocketOwner::NotFound);
        // The kernel matches this query with the listener.
        assert_eq!(query(destination, source).unwrap(), None);
    }

    #[test]
    fn reports_errors_and_short_responses() {
        let message = |kind: u16, body: &[u8]| [&[0; 4][..], &kind.to_ne_bytes(), &[0; 10], body].concat();
        for (response, errno) in [
            (message(libc::NLMSG_ERROR as u16, &(-libc::EACCES).to_ne_bytes()), libc::EACCES),
            (message(libc::NLMSG_ERROR as u16, &[]), libc::EPROTO),
            (message(SOCK_DIAG_BY_FAMILY, &[1; RESPONSE_SIZE - 1]), libc::EPROTO),
            (Vec::new(), libc::EPROTO),
        ] {
            assert_eq!(decode_response(&response).unwrap_err().raw_os_error(), Some(errno));
        }
    }
}
