//! The service's interface to the replicated log. Tests implement it without a Raft group.

use std::future::Future;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::group::{Group, GroupTime, Problems};
use ozone_consensus::network::administer;
pub use ozone_consensus::{Call, GroupState};
use ozone_kvstore::View;
use ozone_proto::consensus::v1::{CheckpointCommand, CheckpointReply, Group as GroupReply, GroupCommand};

use crate::core::Core;
use crate::core::CoreError;
use crate::core::command::{Command, CommandRequest};

/// The replicated log and the store to which its entries are applied.
pub trait Log: Send + Sync + 'static {
    /// Executes a client's command and returns the reply once its effects are durable and applied. A retry of the same
    /// `call` is not executed again.
    fn propose(&self, call: Call, change: CommandRequest) -> impl Future<Output = Result<Bytes, Error>> + Send;
    /// Executes a command of a background loop. Unlike [`Log::propose`], it does not deduplicate retries.
    fn propose_internal(&self, command: Command) -> impl Future<Output = Result<Bytes, Error>> + Send;
    /// Waits until [`Log::view`] contains every change that was acknowledged before this call.
    fn read_barrier(&self) -> impl Future<Output = Result<(), Error>> + Send;
    /// Returns a snapshot of the applied rows.
    fn view(&self) -> View;
    /// Returns the store itself, for tests that change rows without a command.
    #[cfg(test)]
    fn store(&self) -> std::sync::Arc<dyn ozone_kvstore::Store>;
    /// Reports corruption in the store. This member leaves the group if the other members can continue without it.
    fn report_corruption(&self, detail: &str);
    /// Returns this member's view of the group, such as the term and whether it is the leader.
    fn state(&self) -> GroupState;
    /// Returns the layout version of the applied rows, or `None` if there are none.
    fn layout(&self) -> Result<Option<u32>, CoreError> {
        Ok(Some(crate::tables::LAYOUT))
    }
    /// Returns the sequence number of the last applied command. A log without a group has one command in each entry.
    fn sequence(&self) -> Result<u64, CoreError> {
        Ok(self.state().applied)
    }
    /// Fails with `NotLeader` and the leader's address unless this member leads. A log without a group always does.
    fn require_leader(&self) -> impl Future<Output = Result<(), Error>> + Send {
        std::future::ready(Ok(()))
    }
    /// Returns the group's time, if the log keeps one.
    fn time(&self) -> Option<GroupTime> {
        None
    }
    /// Supplies the SCM's time as an independent check of this member's clock.
    fn witness_time(&self, _time_ms: u64) {}
    /// Returns the current problems with the group's members and time.
    fn problems(&self) -> Problems {
        Problems::default()
    }
    /// Creates, reads or releases a checkpoint of the store, if the log has files.
    fn checkpoint(&self, _command: CheckpointCommand) -> impl Future<Output = Result<CheckpointReply, Error>> + Send {
        std::future::ready(Err(Error::new(ErrorCode::NotSupported, "this log has no checkpoints")))
    }
    /// Executes an admin command on the group.
    fn administer(&self, command: GroupCommand) -> impl Future<Output = Result<GroupReply, Error>> + Send;
}

impl Log for Group<Core> {
    async fn propose(&self, call: Call, change: CommandRequest) -> Result<Bytes, Error> {
        Group::propose(self, Some(call), change).await
    }
    async fn propose_internal(&self, command: Command) -> Result<Bytes, Error> {
        Group::propose_internal(self, CommandRequest::of_cluster(command)).await
    }
    async fn read_barrier(&self) -> Result<(), Error> {
        Group::read_barrier(self).await
    }
    fn view(&self) -> View {
        Group::view(self)
    }
    #[cfg(test)]
    fn store(&self) -> std::sync::Arc<dyn ozone_kvstore::Store> {
        Group::store(self)
    }
    fn report_corruption(&self, detail: &str) {
        Group::report_corruption(self, detail);
    }
    fn state(&self) -> GroupState {
        Group::state(self)
    }
    fn layout(&self) -> Result<Option<u32>, CoreError> {
        Ok(Group::layout(self)?)
    }
    fn sequence(&self) -> Result<u64, CoreError> {
        Ok(Group::sequence(self)?)
    }
    async fn require_leader(&self) -> Result<(), Error> {
        if Group::state(self).leader { Ok(()) } else { self.leader_term().await.map(drop) }
    }
    fn time(&self) -> Option<GroupTime> {
        Some(Group::time(self))
    }
    fn witness_time(&self, time_ms: u64) {
        Group::witness_time(self, time_ms);
    }
    fn problems(&self) -> Problems {
        Group::problems(self)
    }
    async fn checkpoint(&self, command: CheckpointCommand) -> Result<CheckpointReply, Error> {
        Group::checkpoint(self, command).await
    }
    async fn administer(&self, command: GroupCommand) -> Result<GroupReply, Error> {
        administer(self, command).await
    }
}
