//! What the service needs of the replicated log, so that it can be tested without one.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_consensus::group::{Group, GroupTime, Problems};
use ozone_consensus::network::administer;
pub use ozone_consensus::{Call, GroupState};
use ozone_kvstore::Store;
use ozone_proto::consensus::v1::{Group as GroupReply, GroupCommand};

use crate::core::Core;
use crate::core::command::{Change, Command};

/// The replicated log with its store.
pub trait Log: Send + Sync + 'static {
    /// Executes a change, once per call; answers after it is durable and applied.
    fn propose(&self, call: Call, change: Change) -> impl Future<Output = Result<Bytes, Error>> + Send;
    /// The same for a background loop.
    fn propose_internal(&self, command: Command) -> impl Future<Output = Result<Bytes, Error>> + Send;
    /// After it the store shows everything answered before it was called.
    fn read_barrier(&self) -> impl Future<Output = Result<(), Error>> + Send;
    /// The applied rows. To be asked for by each request.
    fn store(&self) -> Arc<dyn Store>;
    /// The store was found damaged: this member leaves where others of the group can go on.
    fn report_damage(&self, found: &str);
    /// How the group stands.
    fn state(&self) -> GroupState;
    /// Returns the group's time, if the log keeps one.
    fn time(&self) -> Option<GroupTime> {
        None
    }
    /// Supplies the SCM's time as a second opinion on this member's clock.
    fn witness_time(&self, _time_ms: u64) {}
    /// Returns what is wrong with the group's members and time.
    fn problems(&self) -> Problems {
        Problems::default()
    }
    /// Carries out what an admin asks of the group.
    fn administer(&self, command: GroupCommand) -> impl Future<Output = Result<GroupReply, Error>> + Send;
}

impl Log for Group<Core> {
    async fn propose(&self, call: Call, change: Change) -> Result<Bytes, Error> {
        Group::propose(self, Some(call), change).await
    }
    async fn propose_internal(&self, command: Command) -> Result<Bytes, Error> {
        Group::propose_internal(self, command.into()).await
    }
    async fn read_barrier(&self) -> Result<(), Error> {
        Group::read_barrier(self).await
    }
    fn store(&self) -> Arc<dyn Store> {
        Group::store(self)
    }
    fn report_damage(&self, found: &str) {
        Group::report_damage(self, found);
    }
    fn state(&self) -> GroupState {
        Group::state(self)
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
    async fn administer(&self, command: GroupCommand) -> Result<GroupReply, Error> {
        administer(self, command).await
    }
}
