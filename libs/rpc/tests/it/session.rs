//! Tests of sessions with a real client and server, and a proxy that breaks connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ozone_common::env::Env;
use ozone_common::env::step_clock_when_idle;
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::peer::{ClusterSecret, PeerRole};
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_rpc::Credentials;
use ozone_rpc::session::{
    CallHandler, CallOptions, Identity, IncomingCall, SessionClient, SessionConfig, SessionOptions, service,
};
use ozone_rpc::{channel, listener};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const SERVICE: &str = "om.Sessions";

fn secret() -> Credentials {
    Credentials::from(ClusterSecret::new(ClusterId::from_bytes([1; 16]), [7; 32]))
}

/// A fake replicated service, in which a retried call gets its original reply.
#[derive(Default)]
struct FakeService {
    replies: Mutex<BTreeMap<(ClientId, u64), Bytes>>,
    executed: AtomicUsize,
    repeated: AtomicUsize,
    delay_ms: AtomicUsize,
    hang: AtomicBool,
    leader: Mutex<Option<String>>,
    expire: AtomicUsize,
    /// The number of upcoming calls to reject as overloaded, before checking whether they are retries.
    overload: AtomicUsize,
    lowest: Mutex<u64>,
}

impl CallHandler for FakeService {
    fn call(&self, call: IncomingCall) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(async move {
            if let Some(leader) = self.leader.lock().clone() {
                let mut error = Error::new(ErrorCode::NotLeader, "not the leader");
                error.leader = Some(leader);
                return Err(error);
            }
            if self.expire.load(Ordering::SeqCst) > 0 {
                self.expire.fetch_sub(1, Ordering::SeqCst);
                return Err(Error::new(ErrorCode::SessionExpired, "unknown session"));
            }
            if self.overload.load(Ordering::SeqCst) > 0 {
                self.overload.fetch_sub(1, Ordering::SeqCst);
                return Err(Error::new(ErrorCode::Overloaded, "later").with_retry(RetryClass::Same));
            }
            {
                let mut lowest = self.lowest.lock();
                *lowest = call.lowest_unanswered.max(*lowest);
            }
            assert!(call.sequence >= call.lowest_unanswered);
            let reply = {
                let mut replies = self.replies.lock();
                let key = (call.peer.client, call.sequence);
                if let Some(reply) = replies.get(&key) {
                    self.repeated.fetch_add(1, Ordering::SeqCst);
                    reply.clone()
                } else {
                    self.executed.fetch_add(1, Ordering::SeqCst);
                    let text = format!("{}|{}|{}", call.user, call.request_id, String::from_utf8_lossy(&call.request));
                    replies.insert(key, text.clone().into());
                    text.into()
                }
            };
            if self.hang.load(Ordering::SeqCst) && call.request.starts_with(b"hang") {
                std::future::pending::<()>().await;
            }
            match self.delay_ms.load(Ordering::SeqCst) {
                0 => {}
                ms => tokio::time::sleep(Duration::from_millis(ms as u64)).await,
            }
            Ok(reply)
        })
    }
}

struct Server {
    address: String,
    fake: Arc<FakeService>,
    shutdown: CancellationToken,
    task: JoinHandle<Result<(), Error>>,
}

async fn serve(configure: impl FnOnce(&mut SessionConfig)) -> Server {
    let shutdown = CancellationToken::new();
    let mut config = SessionConfig::new(SERVICE, PeerRole::Om, secret(), Env::system(), shutdown.clone());
    // `listener::serve` does not find the owners of sockets.
    config.local_trust.users = ozone_rpc::local_trust::Trusted::All;
    configure(&mut config);
    let fake = Arc::new(FakeService::default());
    let socket = listener::bind("127.0.0.1:0", false).await.unwrap();
    let address = listener::local_address(&socket).unwrap().to_string();
    let router = channel::server().add_service(service(config, fake.clone()));
    let task = tokio::spawn(listener::serve(socket, router, shutdown.clone()));
    Server { address, fake, shutdown, task }
}

fn client(addresses: &[&str], identity: Identity) -> SessionClient {
    let addresses = addresses.iter().map(|a| (*a).to_owned()).collect();
    SessionClient::connect(SERVICE, addresses, identity, Env::system(), SessionOptions::default()).unwrap()
}

fn gateway() -> Identity {
    Identity::Role(PeerRole::Gateway, secret())
}

fn options(ms: u64) -> CallOptions {
    CallOptions { deadline: Instant::now() + Duration::from_millis(ms), request_id: "req".into(), user: None }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_calls_get_their_own_replies() {
    let server = serve(|_| {}).await;
    let session = client(&[&server.address], gateway());
    let calls = (0..2000).map(|i| {
        let session = session.clone();
        async move {
            let mut options = options(60_000);
            options.user = Some("ann".into());
            let reply = session.call(format!("n{i}").into(), &options).await.unwrap();
            assert_eq!(reply, format!("ann|req|n{i}"));
        }
    });
    futures::future::join_all(calls).await;
    session.call("last".into(), &options(60_000)).await.unwrap();
    assert_eq!(server.fake.executed.load(Ordering::SeqCst), 2001);
    assert_eq!(*server.fake.lowest.lock(), 2001, "all earlier calls have completed");
    let big = Bytes::from(vec![b'x'; 3 << 20]);
    let reply = session.call(big.clone(), &options(60_000)).await.unwrap();
    assert_eq!(reply.len(), big.len() + "|req|".len());
    assert_eq!(session.call(vec![0; 16 << 20].into(), &options(60_000)).await.unwrap_err().code, ErrorCode::TooLarge);
}

#[tokio::test]
async fn sends_no_call_to_the_other_kind_of_manager() {
    for (service, role, text) in [(SERVICE, PeerRole::Scm, "of an SCM,"), ("scm.Sessions", PeerRole::Om, "of an OM,")] {
        let server = serve(|config| config.role = role).await;
        let (addresses, user) = (vec![server.address.clone()], Identity::User("ann".into()));
        let session = SessionClient::connect(service, addresses, user, Env::system(), Default::default()).unwrap();
        let error = session.call("x".into(), &options(60_000)).await.unwrap_err();
        assert!(error.code == ErrorCode::InvalidArgument && error.to_string().contains(text), "{error}");
        assert_eq!(server.fake.executed.load(Ordering::SeqCst), 0);
    }
}

/// Starts a proxy to `target`. Notifying the returned handle breaks all its current connections.
async fn proxy(target: String) -> (String, Arc<tokio::sync::Notify>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let cut = Arc::new(tokio::sync::Notify::new());
    let stop = cut.clone();
    tokio::spawn(async move {
        loop {
            let (mut downstream, _) = listener.accept().await.unwrap();
            let (target, stop) = (target.clone(), stop.clone());
            tokio::spawn(async move {
                let mut upstream = TcpStream::connect(target).await.unwrap();
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut downstream, &mut upstream) => {}
                    () = stop.notified() => {}
                }
            });
        }
    });
    (address, cut)
}

#[tokio::test(start_paused = true)]
async fn resends_calls_with_same_sequence_after_disconnect() {
    step_clock_when_idle();
    let server = serve(|_| {}).await;
    server.fake.delay_ms.store(30, Ordering::SeqCst);
    let (address, cut) = proxy(server.address.clone()).await;
    let session = client(&[&address], gateway());
    session.call("first".into(), &options(10_000)).await.unwrap();
    for round in 0..5 {
        let calls = futures::future::join_all((0..20).map(|i| {
            let session = session.clone();
            async move { session.call(format!("{round}.{i}").into(), &options(10_000)).await.unwrap() }
        }));
        let (replies, ()) = tokio::join!(calls, async {
            while server.fake.executed.load(Ordering::SeqCst) <= 1 + 20 * round {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            cut.notify_waiters();
        });
        assert_eq!(replies.len(), 20);
    }
    assert_eq!(server.fake.executed.load(Ordering::SeqCst), 101, "each call took effect once");
    assert!(server.fake.repeated.load(Ordering::SeqCst) > 0, "connections were cut while calls were in flight");
}

#[tokio::test(start_paused = true)]
async fn resent_call_keeps_its_sequence_when_server_is_overloaded() {
    step_clock_when_idle();
    let server = serve(|_| {}).await;
    let (address, cut) = proxy(server.address.clone()).await;
    let session = client(&[&address], gateway());
    server.fake.delay_ms.store(50, Ordering::SeqCst);
    let call = tokio::spawn({
        let session = session.clone();
        async move { session.call("x".into(), &options(10_000)).await }
    });
    while server.fake.executed.load(Ordering::SeqCst) == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // The call has taken effect, but its reply is lost, and the server is overloaded when it is resent.
    server.fake.overload.store(3, Ordering::SeqCst);
    cut.notify_waiters();
    assert_eq!(call.await.unwrap().unwrap(), "|req|x");
    assert_eq!(server.fake.executed.load(Ordering::SeqCst), 1, "the call took effect once");
    // A call that is rejected on its first attempt had no effect, so the rejection is returned to the caller.
    server.fake.overload.store(1, Ordering::SeqCst);
    assert_eq!(session.call("y".into(), &options(10_000)).await.unwrap_err().code, ErrorCode::Overloaded);
}

#[tokio::test(start_paused = true)]
async fn follows_leader_hints_and_skips_dead_addresses() {
    step_clock_when_idle();
    let (follower, leader) = (serve(|_| {}).await, serve(|_| {}).await);
    *follower.fake.leader.lock() = Some(leader.address.clone());
    let session = client(&["127.0.0.1:1", &follower.address], gateway());
    assert_eq!(session.call("x".into(), &options(10_000)).await.unwrap(), "|req|x");
    assert_eq!(leader.fake.executed.load(Ordering::SeqCst), 1);
    // Leadership moves while the stream is open.
    *follower.fake.leader.lock() = None;
    *leader.fake.leader.lock() = Some(follower.address.clone());
    assert_eq!(session.call("y".into(), &options(10_000)).await.unwrap(), "|req|y");
    assert_eq!(follower.fake.executed.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn finds_leader_despite_hints_to_dead_leader() {
    step_clock_when_idle();
    let (dead, lagging, leader) = (serve(|_| {}).await, serve(|_| {}).await, serve(|_| {}).await);
    let session = client(&[&dead.address, &lagging.address, &leader.address], gateway());
    session.call("x".into(), &options(10_000)).await.unwrap();
    // This member is partitioned from the others, so it keeps naming the old leader.
    *lagging.fake.leader.lock() = Some(dead.address.clone());
    dead.shutdown.cancel();
    dead.task.await.unwrap().unwrap();
    let started = Instant::now();
    assert_eq!(session.call("y".into(), &options(10_000)).await.unwrap(), "|req|y");
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    assert_eq!(leader.fake.executed.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn fails_over_from_unresponsive_member() {
    step_clock_when_idle();
    let (frozen, leader) = (serve(|_| {}).await, serve(|_| {}).await);
    let (address, stop) = freezable_proxy(frozen.address.clone()).await;
    let session = client(&[&address, &leader.address], gateway());
    session.call("x".into(), &options(10_000)).await.unwrap();
    // As with a suspended process, the sockets stay open and new connections are accepted.
    stop.store(true, Ordering::SeqCst);
    let started = Instant::now();
    assert_eq!(session.call("y".into(), &options(10_000)).await.unwrap(), "|req|y");
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
    assert_eq!(leader.fake.executed.load(Ordering::SeqCst), 1);
}

/// Starts a proxy to `target`, which stops forwarding bytes once the returned flag is set.
async fn freezable_proxy(target: String) -> (String, Arc<AtomicBool>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let stopped = Arc::new(AtomicBool::new(false));
    let stop = stopped.clone();
    tokio::spawn(async move {
        loop {
            let (downstream, _) = listener.accept().await.unwrap();
            let upstream = TcpStream::connect(&target).await.unwrap();
            let ((client_read, client_write), (server_read, server_write)) =
                (downstream.into_split(), upstream.into_split());
            for (from, to) in [(client_read, server_write), (server_read, client_write)] {
                tokio::spawn(forward(from, to, stop.clone()));
            }
        }
    });
    (address, stopped)
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, stopped: Arc<AtomicBool>) {
    let mut buffer = vec![0; 4096];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if stopped.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_error_names_the_addresses() {
    step_clock_when_idle();
    let session = client(&["127.0.0.1:1", "127.0.0.1:2"], gateway());
    let started = Instant::now();
    let error = session.call("x".into(), &options(200)).await.unwrap_err();
    assert!(started.elapsed() < Duration::from_secs(5));
    assert_eq!(error.code, ErrorCode::Unavailable, "the call was never sent");
    for part in ["om.Sessions at 127.0.0.1:1, 127.0.0.1:2", "timeout after 0.2 s", "refused"] {
        assert!(error.message.contains(part), "{error}");
    }

    let server = serve(|_| {}).await;
    server.fake.hang.store(true, Ordering::SeqCst);
    let session = client(&[&server.address], gateway());
    let error = session.call("hang".into(), &options(200)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::DeadlineExceeded, "{error}");
    assert_eq!(session.call("x".into(), &options(5_000)).await.unwrap(), "|req|x", "other calls still succeed");
}

#[tokio::test(start_paused = true)]
async fn rejects_calls_beyond_the_server_limit() {
    step_clock_when_idle();
    let server = serve(|config| config.calls_max = 4).await;
    server.fake.hang.store(true, Ordering::SeqCst);
    let session = client(&[&server.address], gateway());
    let outcomes = futures::future::join_all((0..6).map(|_| {
        let session = session.clone();
        async move { session.call("hang".into(), &options(500)).await.unwrap_err().code }
    }))
    .await;
    assert_eq!(outcomes.iter().filter(|code| **code == ErrorCode::Overloaded).count(), 2, "{outcomes:?}");
    // The hung calls free their capacity when their deadlines expire on the server.
    let reply = tokio::time::timeout(Duration::from_secs(5), async {
        loop {
            match session.call("x".into(), &options(5_000)).await {
                Err(error) if error.code == ErrorCode::Overloaded => tokio::time::sleep(Duration::from_millis(1)).await,
                other => break other.unwrap(),
            }
        }
    });
    assert_eq!(reply.await.expect("capacity becomes available"), "|req|x");
}

#[tokio::test(start_paused = true)]
async fn outstanding_call_limits_the_sequence_span() {
    step_clock_when_idle();
    let server = serve(|_| {}).await;
    server.fake.hang.store(true, Ordering::SeqCst);
    let low_limit = SessionOptions { calls_max: 2, ..SessionOptions::default() };
    let session =
        SessionClient::connect(SERVICE, vec![server.address.clone()], gateway(), Env::system(), low_limit).unwrap();
    let hung = tokio::spawn({
        let session = session.clone();
        async move { session.call("hang".into(), &options(1_500)).await }
    });
    while server.fake.executed.load(Ordering::SeqCst) == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    for _ in 0..7 {
        session.call("x".into(), &options(5_000)).await.unwrap();
    }
    assert_eq!(session.call("x".into(), &options(100)).await.unwrap_err().code, ErrorCode::Overloaded);
    session.call("x".into(), &options(5_000)).await.expect("the call succeeds once the hung call times out");
    assert!(hung.await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn rejects_invalid_credentials_immediately() {
    step_clock_when_idle();
    let server = serve(|_| {}).await;
    let wrong = Credentials::from(ClusterSecret::new(secret().cluster, [8; 32]));
    let other = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([2; 16]), [7; 32]));
    for bad in [wrong, other] {
        let session = client(&[&server.address], Identity::Role(PeerRole::Gateway, bad));
        let started = Instant::now();
        let error = session.call("x".into(), &options(30_000)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::Unauthenticated, "{error}");
        assert!(started.elapsed() < Duration::from_secs(5), "the call does not wait for the deadline");
    }

    let user = client(&[&server.address], Identity::User("ann".into()));
    assert_eq!(user.call("x".into(), &options(5_000)).await.unwrap(), "ann|req|x");
    let mut as_root = options(5_000);
    as_root.user = Some("root".into());
    assert_eq!(user.call("x".into(), &as_root).await.unwrap_err().code, ErrorCode::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn renews_expired_session() {
    step_clock_when_idle();
    let server = serve(|_| {}).await;
    let session = client(&[&server.address], gateway());
    session.call("x".into(), &options(5_000)).await.unwrap();
    let before = session.client_id();
    server.fake.expire.store(10, Ordering::SeqCst);
    let calls = futures::future::join_all((0..10).map(|_| {
        let session = session.clone();
        async move { session.call("y".into(), &options(5_000)).await }
    }))
    .await;
    assert!(calls.iter().all(Result::is_ok), "{calls:?}");
    assert_ne!(session.client_id(), before);
    assert_eq!(server.fake.executed.load(Ordering::SeqCst), 11);
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_calls_in_progress_finish() {
    step_clock_when_idle();
    let server = serve(|_| {}).await;
    server.fake.delay_ms.store(200, Ordering::SeqCst);
    let session = client(&[&server.address], gateway());
    let call = tokio::spawn({
        let session = session.clone();
        async move { session.call("x".into(), &options(5_000)).await }
    });
    while server.fake.executed.load(Ordering::SeqCst) == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    server.shutdown.cancel();
    assert_eq!(call.await.unwrap().unwrap(), "|req|x");
    let ended = tokio::time::timeout(Duration::from_secs(4), server.task).await;
    ended.expect("the server stops soon").unwrap().unwrap();
    assert_eq!(session.call("y".into(), &options(200)).await.unwrap_err().code, ErrorCode::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn session_follows_the_published_members_unless_it_is_for_one_member() {
    step_clock_when_idle();
    let credentials = secret();
    let (seed, successor) = (serve(|config| config.credentials = credentials.clone()).await, serve(|_| {}).await);
    let own = secret();
    let connect = |follow_members| {
        let (identity, addresses) = (Identity::Role(PeerRole::Gateway, own.clone()), vec![seed.address.clone()]);
        let options = SessionOptions { follow_members, ..SessionOptions::default() };
        SessionClient::connect(SERVICE, addresses, identity, Env::system(), options).unwrap()
    };
    let (following, idle, pinned) = (connect(true), connect(true), connect(false));
    following.call(Bytes::new(), &options(60_000)).await.unwrap();
    let mut learned = own.membership().om.subscribe();
    credentials.membership().published.set(vec![successor.address.clone()]);
    tokio::time::timeout(Duration::from_secs(60), learned.changed()).await.unwrap().unwrap();
    seed.shutdown.cancel();
    seed.task.await.unwrap().unwrap();
    for session in [following, idle] {
        session.call(Bytes::new(), &options(60_000)).await.unwrap();
    }
    assert_eq!(pinned.call(Bytes::new(), &options(100)).await.unwrap_err().code, ErrorCode::Unavailable);
    assert_eq!(successor.fake.executed.load(Ordering::SeqCst), 2);
}
