//! Tests of the block transport with a real client and a fake datanode, over both TCP and the local transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::buffers::PayloadLocation;
use ozone_common::env::step_clock_when_idle;
use ozone_common::id::{ClientId, ClusterId, DatanodeId};
use ozone_common::{Error, ErrorCode};
use ozone_proto::datanode::v1::{
    Done, FinishBlock, PutSmall, ReadBlock, ReadData, Request, Response, request, response,
};
use ozone_rpc::data::{
    ConnectionClass, DataClient, DataHandler, DataOptions, DataServerConfig, PeerInfo, Responder, Target, serve,
};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const CHUNK_BYTES: usize = 100_000;

/// A fake datanode that echoes a put's payload, and serves a read with chunks filled with the low byte of its offset.
/// Special block IDs select other behaviors.
#[derive(Default)]
struct FakeDatanode {
    held: Mutex<Vec<Responder>>,
    opened: AtomicUsize,
    closed: AtomicUsize,
    handled_bytes: AtomicUsize,
}

const HOLD: u64 = 1;
const FROM_THREAD: u64 = 2;
const DROP: u64 = 3;
const REJECT: u64 = 4;
const OVERLONG_READ: u64 = 5;
/// A read of this block stalls after its first chunk.
const STALLED_READ: u64 = 6;

fn done() -> Response {
    Response { error: None, op: Some(response::Op::Done(Done {})) }
}

/// Returns `length` copies of `byte`, in the client's shared memory if it lent any.
fn filled_chunk(reply: &mut Responder, byte: u8, length: usize) -> PayloadLocation {
    let Some(buffer) = reply.shared_buffer() else { return Bytes::from(vec![byte; length]).into() };
    buffer[..length].fill(byte);
    PayloadLocation::Given(length)
}

impl DataHandler for FakeDatanode {
    type Connection = u64;

    fn open(&self, peer: PeerInfo) -> u64 {
        self.opened.fetch_add(1, Ordering::SeqCst);
        peer.connection
    }

    fn handle(&self, connection: &mut u64, request: Request, payload: Bytes, mut reply: Responder) {
        assert!(*connection > 0);
        self.handled_bytes.fetch_add(payload.len(), Ordering::SeqCst);
        match request.op {
            Some(request::Op::PutSmall(put)) => match put.block {
                HOLD => self.held.lock().push(reply),
                FROM_THREAD => drop(std::thread::spawn(move || reply.finish(&done(), payload))),
                DROP => drop(reply),
                REJECT => reply.fail(Error::new(ErrorCode::DiskFull, "no space")),
                _ => reply.finish(&done(), payload),
            },
            Some(request::Op::ReadBlock(read)) => drop(tokio::spawn(async move {
                let mut offset = read.offset;
                let end = read.offset + read.length + if read.block == OVERLONG_READ { 1 } else { 0 };
                while offset < end && !reply.is_closed() {
                    reply.wait_for_capacity().await;
                    let length = CHUNK_BYTES.min((end - offset) as usize);
                    let data = ReadData { offset, crcs: Vec::new(), last: offset + length as u64 == end };
                    let response = Response { error: None, op: Some(response::Op::ReadData(data)) };
                    let payload = filled_chunk(&mut reply, read.offset as u8, length);
                    offset += length as u64;
                    if offset == end {
                        return reply.finish(&response, payload);
                    }
                    reply.send(&response, payload);
                    if read.block == STALLED_READ {
                        std::future::pending::<()>().await;
                    }
                }
            })),
            _ => reply.finish_with(Ok(done())),
        }
    }

    fn close(&self, _connection: u64) {
        self.closed.fetch_add(1, Ordering::SeqCst);
    }
}

struct Node {
    target: Target,
    fake: Arc<FakeDatanode>,
    shutdown: CancellationToken,
    task: JoinHandle<()>,
}

fn cluster() -> ClusterId {
    ClusterId::from_bytes([1; 16])
}

async fn node(configure: impl FnOnce(&mut DataServerConfig)) -> Node {
    let datanode = DatanodeId::from_bytes([9; 16]);
    let mut config = DataServerConfig::new(cluster(), datanode);
    configure(&mut config);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target { datanode, host: "127.0.0.1".into(), port: listener.local_addr().unwrap().port() };
    let (fake, shutdown) = (Arc::new(FakeDatanode::default()), CancellationToken::new());
    let task = tokio::spawn(serve(listener, config, fake.clone(), shutdown.clone()));
    Node { target, fake, shutdown, task }
}

/// The transport through which the client reaches the datanode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Tcp,
    SameHost,
}

impl Transport {
    fn options(self) -> DataOptions {
        DataOptions {
            local: self == Self::SameHost,
            connect_timeout: Duration::from_secs(240),
            ..DataOptions::default()
        }
    }
}

fn client(transport: Transport) -> DataClient {
    DataClient::new(Some(cluster()), ClientId::from_bytes([5; 16]), transport.options())
}

/// Runs each test over both transports, which must give the same guarantees.
macro_rules! test_both_transports {
    (real_clock: [$($name:ident)*] paused_clock: [$($paused:ident)*]) => {
        mod over_tcp {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() {
                super::$name(super::Transport::Tcp).await;
            })*
            $(#[tokio::test(start_paused = true)]
            async fn $paused() {
                super::step_clock_when_idle();
                super::$paused(super::Transport::Tcp).await;
            })*
        }
        mod same_host {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() {
                super::$name(super::Transport::SameHost).await;
            })*
            $(#[tokio::test(start_paused = true)]
            async fn $paused() {
                super::step_clock_when_idle();
                super::$paused(super::Transport::SameHost).await;
            })*
        }
    };
}

test_both_transports! {
    real_clock: [
        many_calls_of_all_sizes_share_a_connection
        streams_arrive_in_order_under_back_pressure
        errors_affect_only_their_own_call
        server_stops_reading_at_its_limit
        credit_limits_bytes_in_flight
        rejects_wrong_cluster_or_datanode
        dropping_the_pool_closes_its_connections
        reconnects_after_datanode_restart
    ]
    paused_clock: [
        closes_unresponsive_connection_at_deadline
        closes_connection_on_invalid_input
        shutdown_finishes_requests_in_progress
    ]
}

fn put(block: u64) -> Request {
    let put = PutSmall { block, ..PutSmall::default() };
    Request { request_id: "r".to_owned(), op: Some(request::Op::PutSmall(put)) }
}

fn read(block: u64, offset: u64, length: u64) -> Request {
    let read = ReadBlock { block, offset, length, ..ReadBlock::default() };
    Request { request_id: "r".to_owned(), op: Some(request::Op::ReadBlock(read)) }
}

fn deadline_in(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = deadline_in(60_000);
    while !condition() {
        assert!(Instant::now() < deadline, "{description}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn many_calls_of_all_sizes_share_a_connection(transport: Transport) {
    let (node, client) = (node(|_| {}).await, client(transport));
    let calls = (0..600_usize).map(|i| {
        let (client, target) = (client.clone(), node.target.clone());
        async move {
            let size = [0, 100, 4096, 20_000, 70_000, 1 << 20][i % 6] + i;
            let payload = Bytes::from(vec![i as u8; size]);
            let block = if i % 5 == 0 { FROM_THREAD } else { 100 };
            let (response, echoed) = client
                .call(&target, ConnectionClass::Small, &put(block), payload.clone(), deadline_in(60_000))
                .await
                .unwrap();
            assert_eq!(response, done());
            assert!(echoed == payload, "call {i} got another call's response");
        }
    });
    futures::future::join_all(calls).await;
    assert_eq!(node.fake.opened.load(Ordering::SeqCst), 1);
}

async fn streams_arrive_in_order_under_back_pressure(transport: Transport) {
    let (node, client) = (node(|config| config.queued_bytes_max = 300_000).await, client(transport));
    let connection = client.connection(&node.target, ConnectionClass::Bulk, deadline_in(60_000)).await.unwrap();
    let streams = (0..8_u64).map(|i| {
        let connection = connection.clone();
        async move {
            let length = 3_000_000 + i as usize;
            let mut stream =
                connection.stream(&read(7, i, length as u64), Bytes::new(), length, deadline_in(60_000)).await.unwrap();
            let (mut offset, mut total) = (i, 0);
            while let Some((response, payload)) = stream.next().await.unwrap() {
                let Some(response::Op::ReadData(data)) = response.op else { panic!("{response:?}") };
                assert_eq!(data.offset, offset);
                assert!(payload.iter().all(|byte| *byte == i as u8));
                offset += payload.len() as u64;
                total += payload.len();
            }
            assert_eq!(total, length);
            assert!(stream.next().await.unwrap().is_none());
        }
    });
    futures::future::join_all(streams).await;
    // Dropping a stream midway must not affect other calls.
    let mut stream =
        connection.stream(&read(7, 0, 3_000_000), Bytes::new(), 3_000_000, deadline_in(60_000)).await.unwrap();
    stream.next().await.unwrap();
    drop(stream);
    connection.call(&put(100), Bytes::new(), deadline_in(60_000)).await.unwrap();
}

async fn errors_affect_only_their_own_call(transport: Transport) {
    let (node, client) = (node(|_| {}).await, client(transport));
    let call = async |block| {
        let outcome =
            client.call(&node.target, ConnectionClass::Small, &put(block), Bytes::new(), deadline_in(60_000)).await;
        outcome.map(|_| ()).map_err(|error| error.code)
    };
    assert_eq!(call(REJECT).await, Err(ErrorCode::DiskFull));
    assert_eq!(call(DROP).await, Err(ErrorCode::Internal));
    assert_eq!(call(100).await, Ok(()));
    let connection = client.connection(&node.target, ConnectionClass::Small, deadline_in(60_000)).await.unwrap();
    let mut stream =
        connection.stream(&read(OVERLONG_READ, 0, 10), Bytes::new(), 10, deadline_in(60_000)).await.unwrap();
    assert_eq!(stream.next().await.unwrap_err().code, ErrorCode::Unavailable, "more bytes than were requested");
    assert!(connection.is_closed());
    assert_eq!(call(100).await, Ok(()), "on a new connection");
    assert_eq!(node.fake.opened.load(Ordering::SeqCst), 2);
    wait_until("the server notices", || node.fake.closed.load(Ordering::SeqCst) == 1).await;
}

async fn closes_unresponsive_connection_at_deadline(transport: Transport) {
    let (node, client) = (node(|_| {}).await, client(transport));
    let connection = client.connection(&node.target, ConnectionClass::Small, deadline_in(1_000)).await.unwrap();
    for (wait, is_dead) in [(5, false), (600, true)] {
        let error = connection.call(&put(HOLD), Bytes::new(), deadline_in(wait)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::DeadlineExceeded);
        assert_eq!(connection.is_closed(), is_dead, "no response for {wait} ms");
    }

    let connection = client.connection(&node.target, ConnectionClass::Small, deadline_in(1_000)).await.unwrap();
    let (hold, others) = (put(HOLD), put(100));
    let (held, _) = tokio::join!(connection.call(&hold, Bytes::new(), deadline_in(200)), async {
        for _ in 0..20 {
            connection.call(&others, Bytes::new(), deadline_in(1_000)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    assert_eq!(held.unwrap_err().code, ErrorCode::DeadlineExceeded);
    assert!(!connection.is_closed(), "the datanode responds to other calls");
}

async fn server_stops_reading_at_its_limit(transport: Transport) {
    let (node, client) = (node(|config| config.handling_bytes_max = 1 << 20).await, client(transport));
    let payload = Bytes::from(vec![1; 100_000]);
    let calls: Vec<_> = (0..40)
        .map(|_| {
            let (client, target, payload) = (client.clone(), node.target.clone(), payload.clone());
            tokio::spawn(async move {
                client.call(&target, ConnectionClass::Bulk, &put(HOLD), payload, deadline_in(60_000)).await
            })
        })
        .collect();
    wait_until("requests arrive", || node.fake.held.lock().len() >= 10).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(node.fake.held.lock().len(), 11, "one request exceeds the limit, and no more are read");
    let mut responded = 0;
    while responded < 40 {
        let held = std::mem::take(&mut *node.fake.held.lock());
        responded += held.len();
        std::thread::spawn(move || held.into_iter().for_each(|reply| reply.finish(&done(), Bytes::new())));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    for call in calls {
        call.await.unwrap().unwrap();
    }
}

async fn credit_limits_bytes_in_flight(transport: Transport) {
    let node = node(|_| {}).await;
    let options = DataOptions { credit_bytes: 1_000_000, ..transport.options() };
    let client = DataClient::new(None, ClientId::from_bytes([5; 16]), options);
    let connection = client.connection(&node.target, ConnectionClass::Bulk, deadline_in(60_000)).await.unwrap();
    let held = tokio::spawn({
        let connection = connection.clone();
        async move { connection.call(&put(HOLD), Bytes::from(vec![0; 900_000]), deadline_in(60_000)).await }
    });
    wait_until("the call arrives", || node.fake.held.lock().len() == 1).await;
    let error = connection.call(&put(100), Bytes::from(vec![0; 200_000]), deadline_in(50)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Overloaded);
    let reply = node.fake.held.lock().pop().unwrap();
    reply.finish(&done(), Bytes::new());
    held.await.unwrap().unwrap();
    connection.call(&put(100), Bytes::from(vec![0; 900_000]), deadline_in(60_000)).await.unwrap();
}

async fn rejects_wrong_cluster_or_datanode(transport: Transport) {
    let node = node(|_| {}).await;
    let foreign_client =
        DataClient::new(Some(ClusterId::from_bytes([2; 16])), ClientId::from_bytes([5; 16]), transport.options());
    let error = foreign_client
        .connection(&node.target, ConnectionClass::Small, deadline_in(60_000))
        .await
        .map(|_| ())
        .unwrap_err();
    assert!(error.message.contains("belongs to cluster"), "{error}");
    let other = Target { datanode: DatanodeId::from_bytes([8; 16]), ..node.target.clone() };
    let error = client(transport)
        .connection(&other, ConnectionClass::Small, deadline_in(60_000))
        .await
        .map(|_| ())
        .unwrap_err();
    assert!(error.message.contains("this is datanode 09090909"), "{error}");
    let closed_port = Target { port: 1, ..node.target.clone() };
    let error = client(transport)
        .connection(&closed_port, ConnectionClass::Small, deadline_in(60_000))
        .await
        .map(|_| ())
        .unwrap_err();
    assert!(error.message.contains("refused") && error.message.contains("127.0.0.1:1"), "{error}");
    assert_eq!(node.fake.opened.load(Ordering::SeqCst), 0);
}

async fn closes_connection_on_invalid_input(transport: Transport) {
    let (node, client) = (node(|_| {}).await, client(transport));
    let mut socket = TcpStream::connect(("127.0.0.1", node.target.port)).await.unwrap();
    socket.write_all(&[b'G'; 100]).await.unwrap();
    let mut rest = Vec::new();
    // The connection ends either cleanly or with a reset, because the server left bytes unread.
    let _ended = tokio::time::timeout(Duration::from_secs(5), socket.read_to_end(&mut rest))
        .await
        .expect("the server disconnects");
    assert!(rest.is_empty());
    client.call(&node.target, ConnectionClass::Small, &put(100), Bytes::new(), deadline_in(5_000)).await.unwrap();
}

async fn shutdown_finishes_requests_in_progress(transport: Transport) {
    let (node, client) = (node(|_| {}).await, client(transport));
    let call = tokio::spawn({
        let (client, target) = (client.clone(), node.target.clone());
        async move { client.call(&target, ConnectionClass::Small, &put(HOLD), Bytes::new(), deadline_in(5_000)).await }
    });
    wait_until("the call arrives", || node.fake.held.lock().len() == 1).await;
    node.shutdown.cancel();
    tokio::time::sleep(Duration::from_millis(20)).await;
    let reply = node.fake.held.lock().pop().unwrap();
    reply.finish(&done(), Bytes::new());
    call.await.unwrap().unwrap();
    tokio::time::timeout(Duration::from_secs(2), node.task).await.expect("the server stops").unwrap();
    assert_eq!(node.fake.closed.load(Ordering::SeqCst), 1);
    let finish = FinishBlock { block: 1, length: 0 };
    let request = Request { request_id: String::new(), op: Some(request::Op::FinishBlock(finish)) };
    let error =
        client.call(&node.target, ConnectionClass::Small, &request, Bytes::new(), deadline_in(500)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Unavailable);
}

async fn dropping_the_pool_closes_its_connections(transport: Transport) {
    let (node, client) = (node(|_| {}).await, client(transport));
    client.call(&node.target, ConnectionClass::Small, &put(100), Bytes::new(), deadline_in(60_000)).await.unwrap();
    drop(client);
    wait_until("the server sees the disconnect", || node.fake.closed.load(Ordering::SeqCst) == 1).await;
}

async fn reconnects_after_datanode_restart(transport: Transport) {
    let client = client(transport);
    let mut node = node(|_| {}).await;
    let address = ("127.0.0.1", node.target.port);
    let length = 3 << 20;
    let (mut retained, mut failed) = (Vec::new(), 0);
    for round in 0..6_u64 {
        // In every other round, the datanode is killed in the middle of the read and restarted before the next one.
        let connection = client.connection(&node.target, ConnectionClass::Bulk, deadline_in(60_000)).await.unwrap();
        let request = read(if round % 2 == 0 { STALLED_READ } else { 7 }, round, length as u64);
        let mut stream = connection.stream(&request, Bytes::new(), length, deadline_in(60_000)).await.unwrap();
        retained.push((round, stream.next().await.unwrap().unwrap().1));
        if round % 2 == 0 {
            node.task.abort();
            node.shutdown.cancel();
            connection.close();
        }
        loop {
            match stream.next().await {
                Ok(Some((_, payload))) => retained.push((round, payload)),
                Ok(None) => break,
                Err(error) => {
                    assert_eq!(error.code, ErrorCode::Unavailable);
                    failed += 1;
                    break;
                }
            }
        }
        if round % 2 == 0 {
            wait_until("the port is free", || std::net::TcpListener::bind(address).is_ok()).await;
            let listener = TcpListener::bind(address).await.unwrap();
            node.shutdown = CancellationToken::new();
            let config = DataServerConfig::new(cluster(), node.target.datanode);
            node.task = tokio::spawn(serve(listener, config, node.fake.clone(), node.shutdown.clone()));
        }
    }
    assert_eq!(failed, 3, "every read from a killed datanode was interrupted");
    // Data that was already read stays intact, regardless of what happened to the connection or the datanode.
    assert!(retained.iter().all(|(round, payload)| payload.iter().all(|byte| u64::from(*byte) == *round)));
}

#[test]
fn large_transfers_use_more_connections_on_more_threads_and_count_as_one_datanode() {
    for (threads, expected) in [(7, 1), (8, 2), (16, 4), (40, 4)] {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap();
        runtime.block_on(async {
            let (node, client) = (node(|_| {}).await, client(Transport::Tcp));
            for (class, opened) in [(ConnectionClass::Small, 1), (ConnectionClass::Streaming, 1 + expected)] {
                for block in 100..112 {
                    let deadline = deadline_in(60_000);
                    let connection = client.connection(&node.target, client.lane(class, block), deadline).await;
                    connection.unwrap().call(&put(block), Bytes::from(vec![0; 1000]), deadline).await.unwrap();
                }
                assert_eq!(node.fake.opened.load(Ordering::SeqCst), opened, "{threads} threads");
                assert_eq!(Vec::from_iter(client.usages(class).iter().map(|(_, usage)| usage.bytes)), [12_000]);
            }
        });
    }
}
