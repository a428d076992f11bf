//! Measures the cost per byte and per call over loopback for gRPC streams, HTTP/1.1, the block transport and sessions.
//!
//! `cargo bench -p ozone-rpc` prints one table. The CPU time is that of the whole process, so it includes both ends and
//! the kernel's loopback work. Both ends compute the CRC32C of the data that they send and receive, as the data path
//! does. Compare numbers only within one run.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use ozone_common::Error;
use ozone_common::checksum::{first_mismatch, windows};
use ozone_common::env::Env;
use ozone_common::id::{ClientId, ClusterId, DatanodeId};
use ozone_common::peer::{ClusterSecret, PeerRole};
use ozone_proto::datanode::v1::{Done, PutSmall, ReadBlock, ReadData, Request, Response, request, response};
use ozone_proto::rpc::v1::sessions_client::SessionsClient;
use ozone_proto::rpc::v1::sessions_server::{Sessions, SessionsServer};
use ozone_proto::rpc::v1::{Call, CallBatch, Reply, ReplyBatch, reply};
use ozone_rpc::Credentials;
use ozone_rpc::data::{
    ConnectionClass, DataClient, DataHandler, DataOptions, DataServerConfig, PeerInfo, Responder, Target, serve,
};
use ozone_rpc::session::{
    CallHandler, CallOptions, Identity, IncomingCall, SessionClient, SessionConfig, SessionOptions, service,
};
use ozone_rpc::{channel, listener};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

const MIB: usize = 1 << 20;
const BULK_CALLS: usize = 1024;
const SMALL_CALLS: usize = 40_000;
const IN_FLIGHT: usize = 16;

fn process_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

struct Cost {
    cpu: Duration,
    wall: Duration,
}

async fn measure(work: impl Future<Output = ()>) -> Cost {
    let (started, cpu_before) = (Instant::now(), process_cpu_time());
    work.await;
    Cost { cpu: process_cpu_time() - cpu_before, wall: started.elapsed() }
}

fn print_throughput(label: &str, cost: &Cost) {
    let bytes = (BULK_CALLS * MIB) as f64;
    println!(
        "{label:44} {:7.3} ns/B   {:5.2} GiB/s",
        cost.cpu.as_nanos() as f64 / bytes,
        bytes / (1 << 30) as f64 / cost.wall.as_secs_f64()
    );
}

fn print_call_rate(label: &str, cost: &Cost) {
    println!(
        "{label:44} {:7.2} us/call {:7.0} calls/s",
        cost.cpu.as_micros() as f64 / SMALL_CALLS as f64,
        SMALL_CALLS as f64 / cost.wall.as_secs_f64()
    );
}

/// Runs `call` `count` times, with up to `in_flight` calls at a time.
async fn run_concurrently<F: Future<Output = ()>>(count: usize, in_flight: usize, call: impl Fn() -> F) {
    futures::stream::iter(0..count).map(|_| call()).buffer_unordered(in_flight).for_each(|()| async {}).await;
}

// ---- Block transport

struct FakeDatanode {
    chunk: Bytes,
    crcs: Vec<u32>,
}

fn done() -> Response {
    Response { error: None, op: Some(response::Op::Done(Done {})) }
}

impl DataHandler for FakeDatanode {
    type Connection = ();
    fn open(&self, _peer: PeerInfo) {}
    fn handle(&self, _connection: &mut (), request: Request, payload: Bytes, reply: Responder) {
        match request.op {
            Some(request::Op::PutSmall(put)) => {
                assert!(first_mismatch(&payload, &put.crcs).is_none());
                reply.finish(&done(), Bytes::new());
            }
            _ => {
                let data = ReadData { offset: 0, crcs: self.crcs.clone(), last: true };
                reply.finish(&Response { error: None, op: Some(response::Op::ReadData(data)) }, self.chunk.clone());
            }
        }
    }
    fn close(&self, (): ()) {}
}

async fn bench_frames(chunk: &Bytes, small: &Bytes) {
    let (cluster, datanode) = (ClusterId::from_bytes([1; 16]), DatanodeId::from_bytes([2; 16]));
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target { datanode, host: "127.0.0.1".into(), port: socket.local_addr().unwrap().port() };
    let node = Arc::new(FakeDatanode { chunk: chunk.clone(), crcs: windows(chunk) });
    let shutdown = CancellationToken::new();
    tokio::spawn(serve(socket, DataServerConfig::new(cluster, datanode), node, shutdown.clone()));
    let client = DataClient::new(Some(cluster), ClientId::from_bytes([3; 16]), DataOptions::default());
    let deadline = tokio::time::Instant::now() + Duration::from_secs(600);
    let put = |payload: &Bytes| {
        let (client, target, payload) = (&client, &target, payload.clone());
        async move {
            let put = PutSmall { block: 1, crcs: windows(&payload), ..PutSmall::default() };
            let request = Request { request_id: "r".into(), op: Some(request::Op::PutSmall(put)) };
            client.call(target, ConnectionClass::Bulk, &request, payload, deadline).await.unwrap();
        }
    };
    run_concurrently(64, 4, || put(chunk)).await;
    print_throughput("frames, write 1 MiB", &measure(run_concurrently(BULK_CALLS, 4, || put(chunk))).await);
    let read = || async {
        let read = ReadBlock { block: 1, length: MIB as u64, ..ReadBlock::default() };
        let request = Request { request_id: "r".into(), op: Some(request::Op::ReadBlock(read)) };
        let (response, payload) =
            client.call(&target, ConnectionClass::Bulk, &request, Bytes::new(), deadline).await.unwrap();
        let Some(response::Op::ReadData(data)) = response.op else { panic!("{response:?}") };
        assert!(first_mismatch(&payload, &data.crcs).is_none());
    };
    print_throughput("frames, read 1 MiB", &measure(run_concurrently(BULK_CALLS, 4, read)).await);
    print_call_rate(
        "frames, put 4 KiB, 16 in flight",
        &measure(run_concurrently(SMALL_CALLS, IN_FLIGHT, || put(small))).await,
    );
    shutdown.cancel();
}

// ---- gRPC streams

struct Grpc {
    chunk: Bytes,
}

#[tonic::async_trait]
impl Sessions for Grpc {
    type OpenStream = Pin<Box<dyn Stream<Item = Result<ReplyBatch, tonic::Status>> + Send>>;
    async fn open(
        &self,
        request: tonic::Request<tonic::Streaming<CallBatch>>,
    ) -> Result<tonic::Response<Self::OpenStream>, tonic::Status> {
        let chunk = self.chunk.clone();
        let replies = request.into_inner().map(move |batch| {
            let replies = batch?.calls.into_iter().map(|call| {
                let crcs = windows(&call.request);
                assert_eq!(crcs.len(), call.request.len().div_ceil(16 << 10));
                let response = if call.request.is_empty() { chunk.clone() } else { Bytes::new() };
                Reply { sequence: call.sequence, outcome: Some(reply::Outcome::Response(response)) }
            });
            Ok(ReplyBatch { hello: None, replies: replies.collect(), members: None })
        });
        Ok(tonic::Response::new(Box::pin(replies)))
    }
}

async fn bench_grpc(chunk: &Bytes, small: &Bytes) {
    let socket = listener::bind("127.0.0.1:0", false).await.unwrap();
    let address = listener::local_address(&socket).unwrap().to_string();
    let server = SessionsServer::new(Grpc { chunk: chunk.clone() }).max_decoding_message_size(16 * MIB);
    let shutdown = CancellationToken::new();
    tokio::spawn(listener::serve(socket, channel::server().add_service(server), shutdown.clone()));
    let run = async |payload: Bytes, count: usize, in_flight: usize| {
        let channel = channel::connect(&address, Duration::from_secs(5), None, ozone_rpc::pki::CertificateRole::Om)
            .await
            .unwrap();
        let (sender, receiver) = tokio::sync::mpsc::channel::<CallBatch>(in_flight);
        let calls = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let mut client = SessionsClient::new(channel).max_decoding_message_size(16 * MIB);
        let mut replies = client.open(calls).await.unwrap().into_inner();
        let (mut sent, mut received) = (0, 0);
        measure(async {
            while received < count {
                while sent < count && sent - received < in_flight {
                    std::hint::black_box(windows(&payload));
                    let call = Call { sequence: sent as u64, request: payload.clone(), ..Call::default() };
                    let batch = CallBatch { hello: None, lowest_unanswered: 0, calls: vec![call] };
                    sender.send(batch).await.unwrap();
                    sent += 1;
                }
                for reply in replies.message().await.unwrap().unwrap().replies {
                    if let Some(reply::Outcome::Response(response)) = reply.outcome {
                        std::hint::black_box(windows(&response));
                    }
                    received += 1;
                }
            }
        })
        .await
    };
    run(chunk.clone(), 64, 4).await;
    print_throughput("gRPC stream, 1 MiB frames, write 1 MiB", &run(chunk.clone(), BULK_CALLS, 4).await);
    print_throughput("gRPC stream, 1 MiB frames, read 1 MiB", &run(Bytes::new(), BULK_CALLS, 4).await);
    print_call_rate("gRPC stream, put 4 KiB, 16 in flight", &run(small.clone(), SMALL_CALLS, IN_FLIGHT).await);
    shutdown.cancel();
}

// ---- HTTP/1.1

async fn bench_http1(chunk: &Bytes, small: &Bytes) {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let response_body = chunk.clone();
    let accepting = tokio::spawn(async move {
        loop {
            let (socket, _) = socket.accept().await.unwrap();
            socket.set_nodelay(true).unwrap();
            let response_body = response_body.clone();
            let serve = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                let response_body = response_body.clone();
                async move {
                    let read = request.method() == http::Method::GET;
                    let mut body = request.into_body();
                    while let Some(frame) = body.frame().await {
                        std::hint::black_box(windows(frame.unwrap().data_ref().unwrap()));
                    }
                    let body = if read { response_body } else { Bytes::new() };
                    Ok::<_, std::convert::Infallible>(http::Response::new(Full::new(body)))
                }
            });
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), serve));
        }
    });
    let run = async |payload: Bytes, read: bool, count: usize, connections: usize| {
        let run_connection = async |count: usize| {
            let socket = TcpStream::connect(address).await.unwrap();
            socket.set_nodelay(true).unwrap();
            let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await.unwrap();
            tokio::spawn(connection);
            for _ in 0..count {
                std::hint::black_box(windows(&payload));
                let method = if read { http::Method::GET } else { http::Method::PUT };
                let request = http::Request::builder().method(method).uri("/b").header("host", "a");
                let request = request.body(Full::new(payload.clone())).unwrap();
                sender.ready().await.unwrap();
                let mut body = sender.send_request(request).await.unwrap().into_body();
                while let Some(frame) = body.frame().await {
                    std::hint::black_box(windows(frame.unwrap().data_ref().unwrap()));
                }
            }
        };
        measure(async {
            futures::future::join_all((0..connections).map(|_| run_connection(count / connections))).await;
        })
        .await
    };
    run(chunk.clone(), false, 64, 4).await;
    print_throughput("HTTP/1.1, write 1 MiB, 4 connections", &run(chunk.clone(), false, BULK_CALLS, 4).await);
    print_throughput("HTTP/1.1, read 1 MiB, 4 connections", &run(Bytes::new(), true, BULK_CALLS, 4).await);
    print_call_rate("HTTP/1.1, put 4 KiB, 16 connections", &run(small.clone(), false, SMALL_CALLS, IN_FLIGHT).await);
    accepting.abort();
}

// ---- Sessions

struct Echo;

impl CallHandler for Echo {
    fn call(&self, call: IncomingCall) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(async move { Ok(call.request) })
    }
}

async fn bench_sessions() {
    let secret = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([1; 16]), [7; 32]));
    let shutdown = CancellationToken::new();
    let config = SessionConfig::new("om.Sessions", PeerRole::Om, secret.clone(), Env::system(), shutdown.clone());
    let socket = listener::bind("127.0.0.1:0", false).await.unwrap();
    let address = listener::local_address(&socket).unwrap().to_string();
    let router = channel::server().add_service(service(config, Arc::new(Echo)));
    tokio::spawn(listener::serve(socket, router, shutdown.clone()));
    let identity = Identity::Role(PeerRole::Gateway, secret);
    let session =
        SessionClient::connect("om.Sessions", vec![address], identity, Env::system(), SessionOptions::default())
            .unwrap();
    let options = CallOptions {
        deadline: tokio::time::Instant::now() + Duration::from_secs(600),
        request_id: "0123456789abcdef".into(),
        user: Some("ann".into()),
    };
    let request = Bytes::from(vec![1; 200]);
    for callers in [1, 16, 64] {
        let run = async |count: usize| {
            let tasks = (0..callers).map(|_| {
                let (session, options, request) = (session.clone(), options.clone(), request.clone());
                tokio::spawn(async move {
                    for _ in 0..count / callers {
                        session.call(request.clone(), &options).await.unwrap();
                    }
                })
            });
            futures::future::join_all(tasks).await;
        };
        run(2000).await;
        print_call_rate(&format!("session call, 200 B, {callers} callers"), &measure(run(SMALL_CALLS)).await);
    }
    shutdown.cancel();
}

fn main() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let chunk = Bytes::from((0..MIB).map(|i| (i * 31) as u8).collect::<Vec<_>>());
    let small = chunk.slice(..4096);
    for round in 1..=2 {
        println!("round {round}");
        runtime.block_on(bench_frames(&chunk, &small));
        runtime.block_on(bench_grpc(&chunk, &small));
        runtime.block_on(bench_http1(&chunk, &small));
        runtime.block_on(bench_sessions());
    }
}
