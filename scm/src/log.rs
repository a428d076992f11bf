//! The replicated log as the SCM uses it: consensus in production, a local one in tests of what stands around it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode, Result};
use ozone_consensus::group::{Group, Problems};
use ozone_consensus::network::administer;
pub use ozone_consensus::{Call, GroupState};
use ozone_kvstore::Store;
use ozone_proto::consensus::v1::{Group as GroupReply, GroupCommand};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::watch;

use crate::core::{Command, Hint};
use crate::executor::ScmExecutor;

/// A group's log and the state it leads to.
pub trait ReplicatedLog: Send + Sync + 'static {
    /// Executes, logs and applies a command; gives its encoded answer or its refusal. `call`: on behalf of a caller.
    fn propose(&self, call: Option<Call>, command: Command) -> BoxFuture<'_, Result<Bytes>>;
    /// After it, [`ReplicatedLog::store`] shows everything answered before it was called.
    fn read_barrier(&self) -> BoxFuture<'_, Result<()>>;
    /// The applied state. To be asked for by each piece of work.
    fn store(&self) -> Arc<dyn Store>;
    /// The state was found damaged: this member leaves where others of the group can go on.
    fn report_damage(&self, found: &str);
    /// Where it stands; its parts may be of different moments.
    fn status(&self) -> GroupState;
    /// Told whenever its term or its leading changes.
    fn status_changes(&self) -> watch::Receiver<()>;
    /// Returns the group's date in UTC milliseconds, if the log keeps one.
    fn now_ms(&self) -> Option<u64> {
        None
    }
    /// Returns what is wrong with the group's members and time.
    fn problems(&self) -> Problems {
        Problems::default()
    }
    /// Carries out what an admin asks of the group.
    fn administer(&self, command: GroupCommand) -> BoxFuture<'_, Result<GroupReply>>;
    /// Who leads, as this member knows it at one moment.
    fn leader(&self) -> BoxFuture<'_, Result<Leader>>;
}

/// Who leads the group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Leader {
    /// This member, in that term. It may not have applied all of earlier terms yet; commands wait for that.
    Here {
        /// The term.
        term: u64,
    },
    /// Another one, if any.
    Elsewhere {
        /// Where it is reached, as far as known.
        address: Option<String>,
    },
}

impl Leader {
    /// The refusal with which callers find the leader; nothing where it is here.
    ///
    /// # Errors
    /// `NotLeader`.
    pub fn require_here(self) -> Result<()> {
        match self {
            Self::Here { .. } => Ok(()),
            Self::Elsewhere { address } => {
                let mut error = Error::new(ErrorCode::NotLeader, "this member of the SCM does not lead");
                error.leader = address;
                Err(error)
            }
        }
    }
}

impl ReplicatedLog for Group<ScmExecutor> {
    fn propose(&self, call: Option<Call>, command: Command) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(Group::propose(self, call, command))
    }
    fn read_barrier(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(Group::read_barrier(self))
    }
    fn store(&self) -> Arc<dyn Store> {
        Group::store(self)
    }
    fn report_damage(&self, found: &str) {
        Group::report_damage(self, found);
    }
    fn status(&self) -> GroupState {
        self.state()
    }
    fn status_changes(&self) -> watch::Receiver<()> {
        self.state_changes()
    }
    fn now_ms(&self) -> Option<u64> {
        Some(self.time().now_ms)
    }
    fn problems(&self) -> Problems {
        Group::problems(self)
    }
    fn administer(&self, command: GroupCommand) -> BoxFuture<'_, Result<GroupReply>> {
        Box::pin(administer(self, command))
    }
    fn leader(&self) -> BoxFuture<'_, Result<Leader>> {
        Box::pin(async {
            let group = self.members().await?;
            Ok(match group.leads {
                true => Leader::Here { term: group.term },
                false => {
                    let leader = group.members.into_iter().find(|member| member.leader);
                    Leader::Elsewhere { address: leader.and_then(|leader| leader.address) }
                }
            })
        })
    }
}

/// Who waits for work: filled by hints and reports, emptied by the loops.
#[derive(Default)]
pub struct Wakeups {
    /// For the closer,
    containers: Mutex<BTreeSet<ContainerId>>,
    /// and for the replicator.
    copies: Mutex<BTreeSet<ContainerId>>,
    /// Told when there are containers to look at, for the closer; the replicator comes by itself.
    pub containers_changed: Notify,
    /// Told when deletes were queued, answered, or can be sent.
    pub deletes_changed: Notify,
}

impl Wakeups {
    /// Takes a hint of the core.
    pub fn hint(&self, hint: Hint) {
        match hint {
            Hint::Containers(ids) => self.look_at(ids),
            Hint::Deletes => self.deletes_changed.notify_one(),
        }
    }

    /// These containers' records or replicas changed.
    pub fn look_at(&self, ids: Vec<ContainerId>) {
        self.copies.lock().extend(&ids);
        self.settle(ids);
    }

    /// These lost a replica with its datanode. The closer looks at all that are not CLOSED then, and the others concern the replicator alone.
    pub fn replicas_lost(&self, ids: &[ContainerId]) {
        self.copies.lock().extend(ids);
    }

    /// These may need the closer, which was not told of a change, or did not lead then.
    pub fn settle(&self, ids: Vec<ContainerId>) {
        let mut containers = self.containers.lock();
        let before = containers.len();
        containers.extend(ids);
        if containers.len() != before {
            self.containers_changed.notify_one();
        }
    }

    /// Takes what there is to look at, for the closer.
    pub fn take_containers(&self) -> BTreeSet<ContainerId> {
        std::mem::take(&mut *self.containers.lock())
    }

    /// The same for the replicator.
    pub fn take_copies(&self) -> BTreeSet<ContainerId> {
        std::mem::take(&mut *self.copies.lock())
    }
}

/// A shared log.
pub type SharedLog = Arc<dyn ReplicatedLog>;
