//! The gRPC transport to the other members. It opens one connection per member, when the first message for that member
//! is sent.
//!
//! The transport tries a member's last known address first, then the addresses in the settings. The handshake reveals
//! which member is listening at an address.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::env::Env;
use ozone_common::id::ClientId;
use ozone_common::limits::RPC_MESSAGE_MAX;
use ozone_common::peer::{ClusterSecret, PeerRole};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::members_client::MembersClient;
use ozone_proto::consensus::v1::{FetchSnapshotRequest, Greeting};
use ozone_proto::convert::required;
use ozone_rpc::channel;
use ozone_rpc::session::Identity;
use ozone_rpc::session::hello::{check_answer, greet};
use ozone_rpc::status::from_status;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Streaming;
use tonic::transport::Channel;

use super::book::Book;
use super::codec;
use super::queue::Queue;
use super::snapshot;
use crate::core::{Envelope, MemberId};
use crate::transport::{Fetched, Transport};

/// The timeout for connecting and completing the handshake. It is shorter than an election timeout, so that one dead
/// address delays at most one election.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay before reconnecting to a member after a failure.
const PAUSE: Duration = Duration::from_millis(100);

/// The identity and credentials with which this member authenticates to the others.
#[derive(Clone)]
pub(super) struct Me {
    /// The service name that handshake MACs cover, such as `om.Members`.
    pub service: &'static str,
    pub role: PeerRole,
    pub member: ClientId,
    /// The address at which other members reach this one.
    pub address: String,
    /// The latest layout version that this build supports.
    pub layout: u32,
    pub secret: ClusterSecret,
    pub env: Env,
}

impl Me {
    pub fn greeting(&self) -> Greeting {
        let identity = Identity::Role(self.role, self.secret.clone());
        let hello = greet(&identity, self.member, self.service, &self.env);
        self.signed(hello)
    }

    /// Wraps a signed `hello` in a handshake message with this member's ID, address and layout version.
    pub fn signed(&self, hello: ozone_proto::rpc::v1::Hello) -> Greeting {
        let member = bytes::Bytes::copy_from_slice(self.member.as_bytes());
        Greeting { hello: Some(hello), member, address: self.address.clone(), layout: self.layout }
    }

    /// Verifies the response to the handshake `sent`, and returns the ID of the member that responded.
    pub fn check(&self, sent: &Greeting, answer: Option<&Greeting>) -> Result<MemberId> {
        let answer = required(answer, "answer")?;
        let member = ClientId::from_slice(&answer.member)?;
        let (sent, hello) = (required(sent.hello.as_ref(), "hello")?, required(answer.hello.as_ref(), "answer.hello")?);
        let identity = Identity::Role(self.role, self.secret.clone());
        check_answer(sent, hello, &identity, member, self.service, &self.env)?;
        Ok(MemberId::of(member))
    }
}

/// The [`Transport`] over gRPC. Requires a tokio runtime. The connections close when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Peers {
    shared: Arc<Shared>,
    _tasks: Arc<DropGuard>,
}

struct Shared {
    me: Me,
    book: Arc<Book>,
    /// The members' addresses from the settings.
    seeds: Vec<String>,
    links: Mutex<BTreeMap<MemberId, Arc<Queue>>>,
    runtime: Handle,
    stop: CancellationToken,
}

impl Peers {
    pub fn new(me: Me, book: Arc<Book>, seeds: Vec<String>) -> Self {
        let stop = CancellationToken::new();
        let guard = Arc::new(stop.clone().drop_guard());
        let shared = Shared { me, book, seeds, links: Mutex::default(), runtime: Handle::current(), stop };
        Self { shared: Arc::new(shared), _tasks: guard }
    }
}

impl Transport for Peers {
    fn send(&self, envelope: Envelope) {
        let shared = &self.shared;
        let queue = shared.links.lock().entry(envelope.to).or_insert_with(|| shared.link(envelope.to)).clone();
        if !queue.push(codec::encode(envelope.message)) {
            metrics::counter!("ozone_consensus_messages_dropped_total").increment(1);
        }
    }

    fn address(&self, member: MemberId) -> Option<String> {
        if member == MemberId::of(self.shared.me.member) {
            return Some(self.shared.me.address.clone());
        }
        self.shared.book.get(member)
    }

    fn layout(&self, member: MemberId) -> Option<u32> {
        self.shared.book.layout(member)
    }

    fn delivers_reports(&self) -> bool {
        true
    }

    fn fetch(&self, from: MemberId, folder: &Path, done: Fetched) {
        let (shared, folder) = (self.shared.clone(), folder.to_path_buf());
        self.shared.runtime.spawn(async move {
            let fetched = tokio::select! {
                () = shared.stop.cancelled() => Err(Error::new(ErrorCode::ShuttingDown, "the member is shutting down")),
                fetched = shared.fetch(from, &folder) => fetched,
            };
            tokio::task::spawn_blocking(move || done(fetched));
        });
    }
}

impl Shared {
    /// Creates the send queue for a member, and spawns the task that drains it.
    fn link(self: &Arc<Self>, to: MemberId) -> Arc<Queue> {
        let queue = Arc::new(Queue::default());
        let (shared, waiting) = (self.clone(), queue.clone());
        let talk = async move {
            loop {
                let work = waiting.work.notified();
                if waiting.is_empty() {
                    work.await;
                    continue;
                }
                if let Err(error) = shared.talk(to, &waiting).await {
                    tracing::debug!(member = %to, %error, "failed to send Raft messages to a member");
                }
                waiting.clear();
                tokio::time::sleep(PAUSE).await;
            }
        };
        self.runtime.spawn(self.stop.clone().run_until_cancelled_owned(talk));
        queue
    }

    /// Connects to a member and sends it the messages from `queue` until the connection ends.
    async fn talk(&self, to: MemberId, queue: &Arc<Queue>) -> Result<()> {
        let requests = queue.clone();
        let call = move |mut client: MembersClient<Channel>, greeting| {
            let batches = requests.stream(greeting);
            async move {
                let mut answers = client.talk(batches).await.map_err(|status| from_status(&status))?.into_inner();
                let answer = answers.message().await.map_err(|status| from_status(&status))?;
                Ok((answer, answers))
            }
            .boxed()
        };
        let mut answers = self.find(to, call).await?;
        queue.open();
        wait_for_end(&mut answers).await
    }

    async fn fetch(&self, from: MemberId, folder: &Path) -> Result<()> {
        let have = snapshot::complete_files(&self.me.env.disk, folder)?;
        let there = have.clone();
        let call = move |mut client: MembersClient<Channel>, greeting| {
            let request = FetchSnapshotRequest { greeting: Some(greeting), have: there.clone() };
            async move {
                let pieces = client.fetch_snapshot(request).await.map_err(|status| from_status(&status))?;
                let mut pieces = pieces.into_inner();
                let first = pieces.message().await.map_err(|status| from_status(&status))?;
                let first = first.ok_or_else(|| {
                    Error::new(ErrorCode::Unavailable, "the snapshot stream ended before the file listing")
                })?;
                Ok((first.answer, (first.listing, pieces)))
            }
            .boxed()
        };
        let (listing, pieces) = self.find(from, call).await?;
        snapshot::receive(&self.me.env.disk, folder, &have, listing, pieces).await
    }

    /// Runs `call` at each address where `member` may be, until that member is the one that responds. Returns the
    /// call's result.
    async fn find<T>(
        &self,
        member: MemberId,
        call: impl Fn(MembersClient<Channel>, Greeting) -> BoxFuture<'static, Result<(Option<Greeting>, T)>>,
    ) -> Result<T> {
        let mut last = Error::new(ErrorCode::Unavailable, format!("the address of member {member} is unknown"));
        let known = self.book.get(member);
        for address in known.iter().chain(self.seeds.iter().filter(|seed| Some(*seed) != known.as_ref())) {
            if *address == self.me.address {
                continue;
            }
            let greeting = self.me.greeting();
            let attempt = async { call(client(address).await?, greeting.clone()).await };
            let outcome = match tokio::time::timeout(CONNECT_TIMEOUT, attempt).await {
                Ok(outcome) => outcome,
                Err(_) => Err(Error::new(ErrorCode::Unavailable, "connection timeout")),
            };
            let checked = outcome.and_then(|(answer, value)| Ok((self.me.check(&greeting, answer.as_ref())?, value)));
            match checked {
                Ok((found, value)) => {
                    self.learn(found, address.clone());
                    if found == member {
                        return Ok(value);
                    }
                    last = Error::new(
                        ErrorCode::Unavailable,
                        format!("expected member {member} at {address}, but found member {found}"),
                    );
                }
                Err(error) => last = error.context(address),
            }
        }
        Err(last)
    }

    fn learn(&self, member: MemberId, address: String) {
        if self.book.get(member).as_ref() != Some(&address) {
            let book = self.book.clone();
            // The write is not awaited, because only later connections need the address.
            tokio::task::spawn_blocking(move || book.learn(member, &address));
        }
    }
}

/// Connects to the member service at `address`.
pub(super) async fn client(address: &str) -> Result<MembersClient<Channel>> {
    let client = MembersClient::new(channel::connect(address, CONNECT_TIMEOUT).await?);
    Ok(client.max_decoding_message_size(RPC_MESSAGE_MAX).max_encoding_message_size(RPC_MESSAGE_MAX))
}

async fn wait_for_end(answers: &mut Streaming<Greeting>) -> Result<()> {
    while answers.message().await.map_err(|status| from_status(&status))?.is_some() {}
    Ok(())
}
