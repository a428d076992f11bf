//! The gRPC service that a member provides to the other members of its group.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::members_server::Members;
use ozone_proto::consensus::v1::{FetchSnapshotRequest, Greeting, Group as GroupReply, MessageBatch, SnapshotPiece};
use ozone_proto::convert::required;
use ozone_rpc::session::hello::{Doorkeeper, answer};
use ozone_rpc::status::{from_status, to_status};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

use super::admin::describe;
use super::book::Book;
use super::codec;
use super::peers::Me;
use super::present::{Connected, Present};
use super::snapshot::Opened;
use crate::call::GroupMember;
use crate::core::{Change, MemberId};
use crate::executor::Executor;
use crate::group::Group;

/// How long a new connection may take to send its handshake.
const GREET_TIMEOUT: Duration = Duration::from_secs(5);
/// LIMIT: the maximum number of snapshot chunks that are read ahead of the network.
const PIECES_AHEAD: usize = 4;
/// LIMIT: the maximum length of a member's address in bytes.
const ADDRESS_MAX: usize = 300;

/// Receives Raft messages, and serves snapshots, group descriptions and join requests.
pub struct Service<E: Executor> {
    pub(super) me: Me,
    pub(super) door: Doorkeeper,
    pub(super) book: Arc<Book>,
    pub(super) present: Present,
    pub(super) group: Group<E>,
    pub(super) tasks: TaskTracker,
    pub(super) shutdown: CancellationToken,
}

impl<E: Executor> Service<E> {
    /// Authenticates the calling member and records its address. Returns its ID, this member's handshake response and a
    /// guard for the connection.
    fn admit(&self, greeting: Option<&Greeting>) -> Result<(MemberId, Greeting, Connected)> {
        let greeting = required(greeting, "greeting")?;
        let hello = required(greeting.hello.as_ref(), "greeting.hello")?;
        let known = self.door.check(hello, false, self.me.env.clock.now_ms())?;
        if known.role != self.me.role || greeting.member != known.client.as_bytes()[..] {
            return Err(Error::new(
                ErrorCode::Unauthenticated,
                "the caller is not authenticated as a member of this Raft group",
            ));
        }
        if greeting.address.is_empty() || greeting.address.len() > ADDRESS_MAX || greeting.address.contains('\n') {
            return Err(Error::invalid("invalid member address: it is empty, too long or contains a newline"));
        }
        let member = MemberId::of(known.client);
        if member == MemberId::of(self.me.member) {
            return Err(Error::invalid(format!(
                "the member at {} has the same ID as this member: was its data directory copied?",
                greeting.address
            )));
        }
        // Record the address only if no other process is connected with the same member ID.
        let connected = self.present.enter(member, &greeting.address)?;
        self.book.learn_layout(member, greeting.layout);
        if self.book.get(member).as_ref() != Some(&greeting.address) {
            let (book, address) = (self.book.clone(), greeting.address.clone());
            tokio::task::spawn_blocking(move || book.learn(member, &address));
        }
        let Me { role, member: own, secret, service, env, .. } = &self.me;
        Ok((member, self.me.signed(answer(hello, *own, *role, secret, service, env)), connected))
    }

    async fn listen(&self, request: Streaming<MessageBatch>) -> Result<ReceiverStream<Result<Greeting, Status>>> {
        let mut batches = request;
        let first = tokio::time::timeout(GREET_TIMEOUT, batches.message()).await;
        let first = first
            .map_err(|_| Error::new(ErrorCode::DeadlineExceeded, "timeout while waiting for the member's handshake"))?;
        let first = first.map_err(|status| from_status(&status))?;
        let (from, answer, connected) = self.admit(first.and_then(|batch| batch.greeting).as_ref())?;
        let (answers, stream) = mpsc::channel(1);
        // The new channel has capacity for this first message.
        let _sent = answers.try_send(Ok(answer));
        let (group, shutdown) = (self.group.clone(), self.shutdown.clone());
        self.tasks.spawn(async move {
            let deliver = async {
                while let Ok(Some(batch)) = batches.message().await {
                    for message in batch.messages {
                        match codec::decode(from, message) {
                            Ok(message) => group.deliver(message),
                            Err(error) => {
                                tracing::warn!(member = %from, %error, "malformed Raft message; closing the stream");
                                return;
                            }
                        }
                    }
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = deliver => {}
            }
            drop((answers, connected));
        });
        Ok(ReceiverStream::new(stream))
    }

    /// Performs the next step of a join: adds the member as a learner, promotes it, or removes its predecessor.
    async fn admit_member(&self, member: MemberId, address: &str) -> Result<()> {
        let group = self.group.members().await?;
        let change = match group.members.iter().find(|known| known.id == member) {
            None => Change::AddLearner(member),
            Some(known) if !known.voter => Change::Promote(member),
            Some(_) => {
                // A previous member at the same address has lost its files and can never return.
                let lost = |other: &&GroupMember| {
                    other.id != member && other.address.as_deref() == Some(address) && !self.present.has(other.id)
                };
                match group.members.iter().find(lost) {
                    Some(lost) => Change::Remove(lost.id),
                    None => return Ok(()),
                }
            }
        };
        self.group.change_members(change).await
    }

    async fn reply(&self, answer: Greeting) -> Result<Response<GroupReply>, Status> {
        let group = describe(&self.group).await.map_err(to_status)?;
        Ok(Response::new(GroupReply { answer: Some(answer), ..group }))
    }
}

#[tonic::async_trait]
impl<E: Executor> Members for Service<E> {
    type TalkStream = ReceiverStream<Result<Greeting, Status>>;
    type FetchSnapshotStream = ReceiverStream<Result<SnapshotPiece, Status>>;

    async fn talk(&self, request: Request<Streaming<MessageBatch>>) -> Result<Response<Self::TalkStream>, Status> {
        self.listen(request.into_inner()).await.map(Response::new).map_err(to_status)
    }

    async fn fetch_snapshot(
        &self,
        request: Request<FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let request = request.into_inner();
        let (member, answer, connected) = self.admit(request.greeting.as_ref()).map_err(to_status)?;
        let (pieces, stream) = mpsc::channel(PIECES_AHEAD);
        let (group, disk) = (self.group.clone(), self.me.env.disk.clone());
        self.tasks.spawn_blocking(move || {
            let _connected = connected;
            let opened = group.latest_snapshot().and_then(|folder| Opened::new(&*disk, &folder));
            match opened {
                Ok(opened) => opened.send(answer, &request.have, &pieces),
                Err(error) => {
                    tracing::info!(%member, %error, "cannot send a Raft snapshot to the member");
                    // The send fails only if the requesting member has disconnected.
                    let _gone = pieces.blocking_send(Err(to_status(error)));
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn describe(&self, request: Request<Greeting>) -> Result<Response<GroupReply>, Status> {
        let (_, answer, _connected) = self.admit(Some(request.get_ref())).map_err(to_status)?;
        self.reply(answer).await
    }

    async fn join(&self, request: Request<Greeting>) -> Result<Response<GroupReply>, Status> {
        let (member, answer, _connected) = self.admit(Some(request.get_ref())).map_err(to_status)?;
        self.admit_member(member, &request.get_ref().address).await.map_err(to_status)?;
        self.reply(answer).await
    }
}
