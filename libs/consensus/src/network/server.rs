//! The gRPC service that a member provides to the other members of its group.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::members_server::Members;
use ozone_proto::consensus::v1::{FetchSnapshotRequest, Greeting, Group as GroupReply, MessageBatch, SnapshotPiece};
use ozone_proto::convert::required;
use ozone_rpc::session::hello::{ConnectionInfo, PeerAuthenticator, server_hello};
use ozone_rpc::status::{from_status, to_status};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

use super::address_book::{AddressBook, Build};
use super::admin::describe;
use super::codec;
use super::connections::{ConnectedMembers, ConnectionGuard};
use super::peers::LocalMember;
use super::snapshot::OpenSnapshot;
use crate::call::GroupMember;
use crate::core::{Change, MemberId};
use crate::executor::Executor;
use crate::group::Group;

/// How long a new connection may take to send its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// LIMIT: the maximum number of snapshot chunks that are read ahead of the network.
const READ_AHEAD_CHUNKS: usize = 4;
/// LIMIT: the maximum length of a member's address in bytes.
const ADDRESS_MAX: usize = 300;

/// Receives Raft messages, and serves snapshots, group descriptions and join requests.
pub struct Service<E: Executor> {
    pub(super) local: LocalMember,
    pub(super) authenticator: PeerAuthenticator,
    pub(super) address_book: Arc<AddressBook>,
    pub(super) connected_members: ConnectedMembers,
    pub(super) group: Group<E>,
    pub(super) tasks: TaskTracker,
    pub(super) shutdown: CancellationToken,
}

impl<E: Executor> Service<E> {
    /// Authenticates the calling member and records its address. Returns its ID, this member's handshake response and a
    /// guard for the connection.
    fn authenticate(
        &self,
        greeting: Option<&Greeting>,
        connection: &ConnectionInfo,
    ) -> Result<(MemberId, Greeting, ConnectionGuard)> {
        let greeting = required(greeting, "greeting")?;
        let hello = required(greeting.hello.as_ref(), "greeting.hello")?;
        let peer = self.local.authenticate(&self.authenticator, greeting, connection)?;
        if greeting.address.is_empty() || greeting.address.len() > ADDRESS_MAX || greeting.address.contains('\n') {
            return Err(Error::invalid("invalid member address: it is empty, too long or contains a newline"));
        }
        if self.local.other_generation(greeting).is_some() {
            return Err(Error::invalid(format!(
                "the member at {} belongs to another generation of this group; see `ozone recover rejoin --help`",
                greeting.address
            )));
        }
        let member = MemberId::from_identity(peer.client);
        if member == MemberId::from_identity(self.local.member) {
            return Err(Error::invalid(format!(
                "the member at {} has the same ID as this member: was its data directory copied?",
                greeting.address
            )));
        }
        // Record the address only if no other process is connected with the same member ID.
        let connected = self.connected_members.register(member, &greeting.address)?;
        self.address_book.set_build(member, Build { version: hello.version.clone(), layout: greeting.layout });
        self.address_book.learn(member, &greeting.address);
        let LocalMember { role, member: own_id, credentials, service, env, .. } = &self.local;
        Ok((
            member,
            self.local.greeting_with(server_hello(hello, *own_id, *role, credentials, service, env)),
            connected,
        ))
    }

    /// Responds to a member of another generation with only the handshake, which names this member's generation.
    fn greet_other_generation(&self, greeting: &Greeting, connection: &ConnectionInfo) -> Result<GroupReply> {
        self.local.authenticate(&self.authenticator, greeting, connection)?;
        let LocalMember { role, member, credentials, service, env, .. } = &self.local;
        let hello = required(greeting.hello.as_ref(), "greeting.hello")?;
        let response = self.local.greeting_with(server_hello(hello, *member, *role, credentials, service, env));
        Ok(GroupReply { answer: Some(response), ..GroupReply::default() })
    }

    async fn receive_messages(
        &self,
        request: Request<Streaming<MessageBatch>>,
    ) -> Result<ReceiverStream<Result<Greeting, Status>>> {
        let connection = ConnectionInfo::of(&request);
        let mut batches = request.into_inner();
        let first = tokio::time::timeout(HANDSHAKE_TIMEOUT, batches.message()).await;
        let first = first
            .map_err(|_| Error::new(ErrorCode::DeadlineExceeded, "timeout while waiting for the member's handshake"))?;
        let first = first.map_err(|status| from_status(&status))?;
        let (from, response, connected) =
            self.authenticate(first.and_then(|batch| batch.greeting).as_ref(), &connection)?;
        let (responses, stream) = mpsc::channel(1);
        // The new channel has capacity for this first message.
        let _sent = responses.try_send(Ok(response));
        let group = self.group.clone();
        let shutdown = self.shutdown.clone();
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
            drop((responses, connected));
        });
        Ok(ReceiverStream::new(stream))
    }

    /// Performs the next step of a join: adds the member as a learner, removes its predecessor, or promotes it.
    async fn advance_join(&self, member: MemberId, address: &str) -> Result<()> {
        let group = self.group.members().await?;
        // A previous member at the same address has lost its files and can never return.
        let is_predecessor = |other: &&GroupMember| other.id != member && other.address.as_deref() == Some(address);
        let listed = group.members.iter().find(|listed| listed.id == member);
        // ORDER: the predecessor leaves first. Otherwise a host that loses its files twice would have two lost votes,
        // and a group of three would lose its quorum for good.
        let change = match (listed, group.members.iter().find(is_predecessor)) {
            (None, _) => Change::AddLearner(member),
            (Some(_), Some(predecessor)) if self.connected_members.contains(predecessor.id) => return Ok(()),
            (Some(_), Some(predecessor)) => Change::Remove(predecessor.id),
            (Some(listed), None) if !listed.voter => Change::Promote(member),
            (Some(_), None) => return Ok(()),
        };
        self.group.change_members(change).await
    }

    async fn reply(&self, response: Greeting) -> Result<Response<GroupReply>, Status> {
        let group = describe(&self.group).await.map_err(to_status)?;
        Ok(Response::new(GroupReply { answer: Some(response), ..group }))
    }
}

#[tonic::async_trait]
impl<E: Executor> Members for Service<E> {
    type TalkStream = ReceiverStream<Result<Greeting, Status>>;
    type FetchSnapshotStream = ReceiverStream<Result<SnapshotPiece, Status>>;

    async fn talk(&self, request: Request<Streaming<MessageBatch>>) -> Result<Response<Self::TalkStream>, Status> {
        self.receive_messages(request).await.map(Response::new).map_err(to_status)
    }

    async fn fetch_snapshot(
        &self,
        request: Request<FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let connection = ConnectionInfo::of(&request);
        let request = request.into_inner();
        let (member, response, connected) =
            self.authenticate(request.greeting.as_ref(), &connection).map_err(to_status)?;
        let (chunks, stream) = mpsc::channel(READ_AHEAD_CHUNKS);
        let group = self.group.clone();
        let disk = self.local.env.disk.clone();
        self.tasks.spawn_blocking(move || {
            let _connected = connected;
            let snapshot = group.latest_snapshot().and_then(|dir| OpenSnapshot::new(&*disk, &dir));
            match snapshot {
                Ok(snapshot) => snapshot.send(response, &request.have, &chunks),
                Err(error) => {
                    tracing::info!(%member, %error, "cannot send a Raft snapshot to the member");
                    // The send fails only if the requesting member has disconnected.
                    let _ignored = chunks.blocking_send(Err(to_status(error)));
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn describe(&self, request: Request<Greeting>) -> Result<Response<GroupReply>, Status> {
        let greeting = request.get_ref();
        let connection = ConnectionInfo::of(&request);
        if self.local.other_generation(greeting).is_some() {
            return self.greet_other_generation(greeting, &connection).map(Response::new).map_err(to_status);
        }
        let (_, response, _connected) = self.authenticate(Some(greeting), &connection).map_err(to_status)?;
        self.reply(response).await
    }

    async fn join(&self, request: Request<Greeting>) -> Result<Response<GroupReply>, Status> {
        let (member, response, _connected) =
            self.authenticate(Some(request.get_ref()), &ConnectionInfo::of(&request)).map_err(to_status)?;
        self.advance_join(member, &request.get_ref().address).await.map_err(to_status)?;
        self.reply(response).await
    }
}
