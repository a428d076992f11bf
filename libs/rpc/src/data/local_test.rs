//! Tests of the local transport with peers that are malicious, unresponsive or have the wrong identity.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::buffers::PayloadLocation;
use ozone_common::env::step_clock_when_idle;
use ozone_common::id::{ClientId, ClusterId, DatanodeId};
use ozone_proto::datanode::v1::{Hello, LocalSocket, ReadBlock, ReadData, Request, Response, request, response};
use prost::Message;
use rustix::fs::MemfdFlags;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::io::{FramedSocket, Outbox};
use super::memory::{SLOT_BYTES, SharedMemory, encode_slot_ref};
use super::{
    ConnectionClass, DataClient, DataHandler, DataOptions, DataServerConfig, PeerInfo, Responder, Target, local, serve,
};
use crate::frame::{Frame, Kind, encode_head, encode_shared_head};

const CLUSTER: [u8; 16] = [1; 16];
const DATANODE: [u8; 16] = [9; 16];

fn target(port: u16) -> Target {
    Target { datanode: DatanodeId::from_bytes(DATANODE), host: "127.0.0.1".into(), port }
}

fn client() -> DataClient {
    client_with_timeout(Duration::from_secs(240))
}

fn client_with_timeout(connect_timeout: Duration) -> DataClient {
    // The attempt to use the local transport gets a quarter of this timeout.
    let options = DataOptions { connect_timeout, ..DataOptions::default() };
    DataClient::new(Some(ClusterId::from_bytes(CLUSTER)), ClientId::from_bytes([5; 16]), options)
}

fn read(offset: u64, length: usize) -> Request {
    let read = ReadBlock { offset, length: length as u64, ..ReadBlock::default() };
    Request { request_id: String::new(), op: Some(request::Op::ReadBlock(read)) }
}

fn data() -> Response {
    Response { error: None, op: Some(response::Op::ReadData(ReadData::default())) }
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

fn hello(datanode: [u8; 16], local: Option<LocalSocket>) -> Hello {
    let id = |bytes: [u8; 16]| Bytes::copy_from_slice(&bytes);
    let (cluster, client) = (id(CLUSTER), id([5; 16]));
    Hello { cluster, client, datanode: id(datanode), host: local::host_id(), local, ..Hello::default() }
}

async fn send<S: AsyncRead + AsyncWrite + Unpin>(io: &mut FramedSocket<S>, head: Bytes, payload: Bytes) {
    let outbox = Outbox::new(usize::MAX);
    outbox.push(head, payload, |_| {});
    // If the peer has already disconnected, the next read reports it.
    let _sent = io.flush(&outbox).await;
}

/// Performs the handshake as a datanode, then responds to each request with the result of `respond`.
async fn run_fake_datanode<S: AsyncRead + AsyncWrite + Unpin>(
    socket: S,
    server_hello: Hello,
    respond: impl Fn(&Frame) -> (Bytes, Bytes),
) {
    let mut io = FramedSocket::new(socket);
    if io.read_frame().await.is_ok() {
        send(&mut io, encode_head(Kind::Hello, true, 0, &server_hello, 0).unwrap(), Bytes::new()).await;
    }
    while let Ok(frame) = io.read_frame().await {
        let (head, payload) = respond(&frame);
        send(&mut io, head, payload).await;
    }
}

/// Starts a fake datanode on TCP that advertises `local` and responds to every request with the payload `tcp`.
async fn datanode_advertising(local: LocalSocket) -> Target {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let server_hello = hello(DATANODE, Some(local.clone()));
            tokio::spawn(run_fake_datanode(socket, server_hello, |request| {
                let payload = Bytes::from_static(b"tcp");
                (encode_head(Kind::Response, true, request.call, &data(), payload.len()).unwrap(), payload)
            }));
        }
    });
    target(port)
}

/// Serves each connection to a local socket with `serve`.
fn serve_local_socket<F: Future<Output = ()> + Send + 'static>(
    serve: impl Fn(UnixStream) -> F + Send + 'static,
) -> LocalSocket {
    let (listener, local): (UnixListener, _) = local::listen().unwrap();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(serve(socket));
        }
    });
    local
}

#[tokio::test(start_paused = true)]
async fn falls_back_to_tcp_if_local_transport_fails() {
    step_clock_when_idle();
    let valid = serve_local_socket(|socket| async move {
        let _memory = local::accept(&socket).await.unwrap();
        run_fake_datanode(socket, hello(DATANODE, None), |_| panic!("unexpected request")).await;
    });
    let cases = [
        ("unbound name", LocalSocket { name: b"none".as_slice().into(), ..valid.clone() }),
        ("empty name", LocalSocket { name: Bytes::new(), ..valid.clone() }),
        ("name too long", LocalSocket { name: vec![1; 500].into(), ..valid.clone() }),
        ("wrong user", LocalSocket { uid: valid.uid + 1, ..valid }),
        ("disconnects", serve_local_socket(|_socket| async {})),
        (
            "never responds",
            serve_local_socket(|socket| async {
                std::future::pending::<()>().await;
                drop(socket)
            }),
        ),
        (
            "wrong datanode",
            serve_local_socket(|socket| async move {
                let _memory = local::accept(&socket).await.unwrap();
                run_fake_datanode(socket, hello([8; 16], None), |_| panic!("unexpected request")).await;
            }),
        ),
    ];
    for (case, local) in cases {
        let target = datanode_advertising(local).await;
        let client = client_with_timeout(Duration::from_secs(2));
        let (_, payload) =
            client.call(&target, ConnectionClass::Bulk, &read(0, 1), Bytes::new(), deadline()).await.unwrap();
        assert_eq!(payload[..], *b"tcp", "{case}");
    }
}

#[tokio::test]
async fn closes_connection_if_response_refers_to_unlent_memory() {
    for (case, slot_ref) in [
        ("not lent", encode_slot_ref(5, 10)),
        ("slot out of range", encode_slot_ref(200, 10)),
        ("longer than a slot", encode_slot_ref(0, SLOT_BYTES + 1)),
        ("malformed", Bytes::from_static(b"abc")),
        ("empty", Bytes::new()),
    ] {
        let local = serve_local_socket(move |socket| {
            let slot_ref = slot_ref.clone();
            async move {
                let _memory = local::accept(&socket).await.unwrap();
                run_fake_datanode(socket, hello(DATANODE, None), |request| {
                    assert!(request.shared && request.payload[..] == [0, 1], "two slots are lent");
                    (
                        encode_shared_head(Kind::Response, true, request.call, &data(), slot_ref.len()).unwrap(),
                        slot_ref.clone(),
                    )
                })
                .await;
            }
        });
        let target = datanode_advertising(local).await;
        let client = client();
        let connection = client.connection(&target, ConnectionClass::Bulk, deadline()).await.unwrap();
        let request = read(0, 2 * SLOT_BYTES);
        let mut stream = connection.stream(&request, Bytes::new(), 2 * SLOT_BYTES, deadline()).await.unwrap();
        let error = stream.next().await.unwrap_err();
        assert!(error.message.contains("not lent") && connection.is_closed(), "{case}: {error}");
    }
}

/// Serves reads in slot-sized chunks, each filled with its own index.
struct ChunkServer;

impl DataHandler for ChunkServer {
    type Connection = ();
    fn open(&self, _: PeerInfo) {}
    fn handle(&self, (): &mut (), request: Request, _: Bytes, mut reply: Responder) {
        let Some(request::Op::ReadBlock(read)) = request.op else { return drop(reply) };
        tokio::spawn(async move {
            let first = read.offset as u8;
            for number in first..first + (read.length / SLOT_BYTES as u64) as u8 {
                reply.wait_for_capacity().await;
                let chunk = match reply.shared_buffer() {
                    Some(buffer) => {
                        buffer.fill(number);
                        PayloadLocation::Given(buffer.len())
                    }
                    None => Bytes::from(vec![number; SLOT_BYTES]).into(),
                };
                reply.send(&data(), chunk);
            }
            reply.finish(&data(), Bytes::new());
        });
    }
    fn close(&self, (): ()) {}
}

async fn datanode() -> (Target, CancellationToken) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = target(listener.local_addr().unwrap().port());
    let config = DataServerConfig::new(ClusterId::from_bytes(CLUSTER), DatanodeId::from_bytes(DATANODE));
    let shutdown = CancellationToken::new();
    tokio::spawn(serve(listener, config, Arc::new(ChunkServer), shutdown.clone()));
    (target, shutdown)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uses_socket_once_reader_holds_all_slots() {
    let (target, shutdown) = datanode().await;
    let client = client();
    let connection = client.connection(&target, ConnectionClass::Bulk, deadline()).await.unwrap();
    let mut retained = Vec::new();
    for first in (0..100).step_by(4) {
        let request = read(first, 4 * SLOT_BYTES);
        let mut stream = connection.stream(&request, Bytes::new(), 4 * SLOT_BYTES, deadline()).await.unwrap();
        while let Some((_, payload)) = stream.next().await.unwrap() {
            retained.push(payload);
        }
    }
    shutdown.cancel();
    connection.close();
    retained.retain(|payload| !payload.is_empty());
    assert_eq!(retained.len(), 100);
    for (number, payload) in retained.iter().enumerate() {
        assert!(payload.len() == SLOT_BYTES && payload.iter().all(|byte| usize::from(*byte) == number), "{number}");
    }
}

/// Performs the handshake. Returns the connection and the local socket that the datanode advertised.
async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(socket: S) -> (FramedSocket<S>, Option<LocalSocket>) {
    let mut io = FramedSocket::new(socket);
    send(&mut io, encode_head(Kind::Hello, true, 0, &hello(DATANODE, None), 0).unwrap(), Bytes::new()).await;
    let response = io.read_frame().await.unwrap();
    (io, Hello::decode(response.header).unwrap().local)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_shared_memory_affects_only_its_own_connection() {
    let (target, _shutdown) = datanode().await;
    let (mut tcp, local) = handshake(TcpStream::connect(("127.0.0.1", target.port)).await.unwrap()).await;
    let local = local.expect("the datanode is on the same host");
    let lend = |call: u64, slots: &'static [u8]| {
        let request = read(0, SLOT_BYTES);
        (encode_shared_head(Kind::Request, true, call, &request, slots.len()).unwrap(), Bytes::from_static(slots))
    };
    let (head, slots) = lend(1, &[0]);
    send(&mut tcp, head, slots).await;
    assert!(tcp.read_frame().await.is_err(), "slots cannot be lent over TCP");
    for slots in [&[0, 0][..], &[64], &[255, 1]] {
        let (mut io, _) = handshake(local::connect(&local, true).await.unwrap().0).await;
        let (head, slots) = lend(1, slots);
        send(&mut io, head, slots.clone()).await;
        assert!(io.read_frame().await.is_err(), "{slots:?}");
    }
    let (mut io, _) = handshake(local::connect(&local, false).await.unwrap().0).await;
    let (head, slots) = lend(1, &[0]);
    send(&mut io, head, slots).await;
    assert!(io.read_frame().await.is_err(), "no shared memory was sent");

    // An unsealed file could be truncated while the datanode has it mapped.
    let file = rustix::fs::memfd_create("test", MemfdFlags::CLOEXEC).unwrap();
    rustix::fs::ftruncate(&file, 64 * SLOT_BYTES as u64).unwrap();
    assert_rejected(&local, &file).await;
    assert_rejected(&local, &std::fs::File::open("/dev/zero").unwrap().into()).await;

    // The client disconnects while the datanode writes to its memory.
    for _ in 0..10 {
        let (socket, memory) = local::connect(&local, true).await.unwrap();
        let (mut io, _) = handshake(socket).await;
        let request = read(0, 4 * SLOT_BYTES);
        let head = encode_shared_head(Kind::Request, true, 1, &request, 4).unwrap();
        send(&mut io, head, Bytes::from_static(&[0, 1, 2, 3])).await;
        drop((io, memory));
    }
    let client = client();
    let connection = client.connection(&target, ConnectionClass::Bulk, deadline()).await.unwrap();
    let mut stream = connection.stream(&read(7, SLOT_BYTES), Bytes::new(), SLOT_BYTES, deadline()).await.unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap().1[..3], [7; 3], "other clients are still served");
}

async fn assert_rejected(local: &LocalSocket, file: &OwnedFd) {
    let socket = local::dial(local).unwrap();
    local::send_preamble(&socket, Some(file)).await.unwrap();
    let mut io = FramedSocket::new(socket);
    send(&mut io, encode_head(Kind::Hello, true, 0, &hello(DATANODE, None), 0).unwrap(), Bytes::new()).await;
    assert!(io.read_frame().await.is_err(), "{file:?}");
    assert!(SharedMemory::attach(file).is_err());
}
