//! The way to a datanode on the same host: a Unix socket, and memory to read into ([`super::memory`]).
//!
//! No setting leads there. A client greets over TCP, as everybody does, and says on which machine it runs; a datanode on the same one answers
//! with the name of its socket. The name is an abstract one that the kernel chose, so that it cannot be taken before the datanode has it,
//! needs no folder, and leads nowhere from a container with a network of its own. Should somebody get the name of a datanode that just ended, he
//! is refused for running as another user than the one that the greeting told. Whatever goes wrong, the client keeps its TCP connection.
//!
//! The socket carries the same frames. Before the first one stands a byte, with which the descriptor of the client's memory travels.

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

use super::memory::Memory;

/// Connections waiting to be accepted.
const BACKLOG: i32 = 1024;
/// The byte before the first frame: version of what comes with it.
const VERSION: u8 = 1;
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

/// This machine since it started, the same in all its containers; empty where the system does not say.
pub(super) fn host() -> Bytes {
    static HOST: OnceLock<Bytes> = OnceLock::new();
    HOST.get_or_init(|| std::fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default().into()).clone()
}

/// Listens under a name that the kernel chooses; gives what clients are told.
///
/// # Errors
/// Those of the system.
pub(super) fn listen() -> io::Result<(UnixListener, LocalSocket)> {
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, FLAGS, None)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new_unnamed())?;
    rustix::net::listen(&socket, BACKLOG)?;
    let listener = net::UnixListener::from(socket);
    let address = listener.local_addr()?;
    let name = address.as_abstract_name().ok_or_else(|| io::Error::other("the kernel chose no name"))?;
    let local = LocalSocket { name: Bytes::copy_from_slice(name), uid: rustix::process::geteuid().as_raw() };
    Ok((UnixListener::from_std(listener)?, local))
}

/// Connects to a datanode's socket.
///
/// # Errors
/// `PermissionDenied` where it is another user's; those of the system.
pub(super) fn dial(local: &LocalSocket) -> io::Result<UnixStream> {
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, FLAGS, None)?;
    // At once: such a socket has nothing to wait for but a place in the backlog, and then it fails.
    rustix::net::connect(&socket, &SocketAddrUnix::new_abstract_name(&local.name)?)?;
    let socket = UnixStream::from_std(socket.into())?;
    let owner = socket.peer_cred()?.uid();
    if owner != local.uid {
        let text = format!("its socket is user {owner}'s, the datanode runs as {}", local.uid);
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(socket)
}

/// Connects to a datanode's socket and hands memory over, where such is wanted and can be had.
///
/// # Errors
/// Those of [`dial`].
pub(super) async fn connect(local: &LocalSocket, with_memory: bool) -> io::Result<(UnixStream, Option<Arc<Memory>>)> {
    let socket = dial(local)?;
    let made = with_memory.then(Memory::create).transpose().unwrap_or_else(|error| {
        tracing::debug!(%error, "no memory to share with datanodes");
        None
    });
    let (memory, file) = made.unzip();
    hand_over(&socket, file.as_ref()).await?;
    Ok((socket, memory))
}

/// Sends what goes before the first frame.
///
/// # Errors
/// Those of the system.
pub(super) async fn hand_over(socket: &UnixStream, file: Option<&OwnedFd>) -> io::Result<()> {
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

/// Takes what a client that connected hands over.
///
/// # Errors
/// `InvalidData` where it speaks another version, `InvalidInput` where its memory is none to share; those of the system.
pub(super) async fn accept(socket: &UnixStream) -> io::Result<Option<Arc<Memory>>> {
    let received = socket.async_io(Interest::READABLE, || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut version = [0];
        let mut slices = [IoSliceMut::new(&mut version)];
        let bytes = rustix::net::recvmsg(socket, &mut slices, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
        // The kernel has closed those that found no room here, and the rest closes itself.
        let files = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        if bytes == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok((version, files)) }
    });
    match received.await? {
        ([VERSION], file) => file.map(|file| Memory::attach(&file)).transpose(),
        ([other], _) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, format!("version {other} of the local transport")))
        }
    }
}
