//! The local transport to a datanode on the same host: a Unix socket, and shared memory for reads ([`super::memory`]).
//!
//! It needs no configuration. A client first performs the usual handshake over TCP, which includes its host's ID. A
//! datanode on the same host responds with the name of its Unix socket. If any later step fails, the client keeps using
//! its TCP connection.
//!
//! The socket has an abstract name that the kernel chooses. No other process can take the name before the datanode, it
//! needs no directory, and it is unreachable from a container with its own network namespace. If another user takes the
//! name after the datanode has exited, the client rejects the socket, because its owner differs from the user ID in the
//! handshake.
//!
//! The socket carries the same frames as TCP. They are preceded by one byte, to which the file descriptor of the
//! client's shared memory is attached.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ozone_proto::datanode::v1::LocalSocket;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};

use super::memory::SharedMemory;

/// The maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 1024;
/// The version of the local transport, which is sent as the byte before the first frame.
const VERSION: u8 = 1;
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

/// Returns the host's boot ID, which is the same in all its containers. Returns an empty value if the ID is
/// unavailable.
pub(super) fn host_id() -> Bytes {
    static HOST: OnceLock<Bytes> = OnceLock::new();
    HOST.get_or_init(|| std::fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default().into()).clone()
}

/// Listens on a Unix socket whose name the kernel chooses. Returns the listener and the details to advertise to
/// clients.
///
/// # Errors
/// Fails if a system call fails.
pub(super) fn listen() -> io::Result<(UnixListener, LocalSocket)> {
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, FLAGS, None)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new_unnamed())?;
    rustix::net::listen(&socket, BACKLOG)?;
    let listener = net::UnixListener::from(socket);
    let address = listener.local_addr()?;
    let name = address.as_abstract_name().ok_or_else(|| io::Error::other("the Unix socket has no abstract name"))?;
    let local = LocalSocket { name: Bytes::copy_from_slice(name), uid: rustix::process::geteuid().as_raw() };
    Ok((UnixListener::from_std(listener)?, local))
}

/// Connects to a datanode's socket.
///
/// # Errors
/// `PermissionDenied` if the socket belongs to a different user than advertised, or the error of a failed system call.
pub(super) fn dial(local: &LocalSocket) -> io::Result<UnixStream> {
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, FLAGS, None)?;
    // This never blocks: a non-blocking Unix socket either connects immediately or fails because the backlog is full.
    rustix::net::connect(&socket, &SocketAddrUnix::new_abstract_name(&local.name)?)?;
    let socket = UnixStream::from_std(socket.into())?;
    let owner = socket.peer_cred()?.uid();
    if owner != local.uid {
        let text = format!("the Unix socket belongs to user {owner}, but the datanode runs as user {}", local.uid);
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(socket)
}

/// Connects to a datanode's socket. If `with_memory` is set and shared memory can be created, also passes it to the
/// datanode.
///
/// # Errors
/// See [`dial`].
pub(super) async fn connect(
    local: &LocalSocket,
    with_memory: bool,
) -> io::Result<(UnixStream, Option<Arc<SharedMemory>>)> {
    let socket = dial(local)?;
    let created = with_memory.then(SharedMemory::create).transpose().unwrap_or_else(|error| {
        tracing::debug!(%error, "failed to create shared memory; reading over the socket instead");
        None
    });
    let (memory, file) = created.unzip();
    send_preamble(&socket, file.as_ref()).await?;
    Ok((socket, memory))
}

/// Sends the version byte, with the shared memory's file descriptor attached if there is one.
///
/// # Errors
/// Fails if a system call fails.
pub(super) async fn send_preamble(socket: &UnixStream, file: Option<&OwnedFd>) -> io::Result<()> {
    let files = file.map(AsFd::as_fd);
    let sent = socket.async_io(Interest::WRITABLE, || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !files.as_slice().is_empty() {
            control.push(SendAncillaryMessage::ScmRights(files.as_slice()));
        }
        Ok(rustix::net::sendmsg(socket, &[IoSlice::new(&[VERSION])], &mut control, SendFlags::NOSIGNAL)?)
    });
    sent.await.map(|_| ())
}

/// Receives a new client's version byte, and maps its shared memory if it sent any.
///
/// # Errors
/// `InvalidData` if the client uses another version, `InvalidInput` if its file descriptor is not valid shared memory,
/// or the error of a failed system call.
pub(super) async fn accept(socket: &UnixStream) -> io::Result<Option<Arc<SharedMemory>>> {
    let received = socket.async_io(Interest::READABLE, || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut version = [0];
        let mut slices = [IoSliceMut::new(&mut version)];
        let bytes = rustix::net::recvmsg(socket, &mut slices, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
        // The kernel closes any descriptors that did not fit in the buffer, and unused ones are closed on drop.
        let files = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        if bytes == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok((version, files)) }
    });
    match received.await? {
        ([VERSION], file) => file.map(|file| SharedMemory::attach(&file)).transpose(),
        ([other], _) => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("unsupported version {other} of the local transport"),
        )),
    }
}
