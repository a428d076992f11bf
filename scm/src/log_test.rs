//! An in-memory log without consensus, for tests of the rest of the SCM. It executes and applies each command
//! immediately, and returns the stored response if a call is retried.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ozone_common::Result;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::id::ClientId;
use ozone_consensus::executor::{Executor, Stamp};
use ozone_kvstore::Store;
use ozone_kvstore::mem::MemStore;
use ozone_proto::consensus::v1::{Group as GroupReply, GroupCommand};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::core::Command;
use crate::executor::ScmExecutor;
use crate::log::{Call, GroupState, ReplicatedLog, Wakeups};
use crate::tables::TABLES;

pub(crate) struct LocalLog {
    store: MemStore,
    wakeups: Arc<Wakeups>,
    /// The group's time that the log reports, if a test has set it.
    pub now_ms: Mutex<Option<u64>>,
    /// Selects the commands that fail as if the group had no quorum.
    pub refuses: Mutex<Option<fn(&Command) -> bool>>,
    state: Mutex<(u64, HashMap<(ClientId, u64), Result<Bytes>>)>,
}

impl LocalLog {
    pub(crate) fn new(wakeups: Arc<Wakeups>) -> Self {
        Self::with_store(MemStore::new(Arc::new(MemDisk::new()), &TABLES), wakeups)
    }

    /// Creates a log on top of the state that an earlier log left in `store`.
    pub(crate) fn with_store(store: MemStore, wakeups: Arc<Wakeups>) -> Self {
        Self { store, wakeups, now_ms: Mutex::default(), refuses: Mutex::default(), state: Mutex::default() }
    }

    pub(crate) fn mem_store(&self) -> MemStore {
        self.store.clone()
    }
}

impl ReplicatedLog for LocalLog {
    fn propose(&self, call: Option<Call>, command: Command) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            if self.refuses.lock().is_some_and(|refuses| refuses(&command)) {
                return Err(ozone_common::Error::new(ozone_common::ErrorCode::Unavailable, "no quorum"));
            }
            let mut state = self.state.lock();
            let call_id = call.map(|call| (call.client, call.sequence));
            if let Some(stored) = call_id.and_then(|call_id| state.1.get(&call_id)) {
                return stored.clone();
            }
            state.0 += 1;
            let stamp = Stamp {
                now_ms: 1_000_000 + state.0,
                previous_ms: 0,
                term: 1,
                sequence: state.0,
                layout: crate::tables::LAYOUT,
            };
            let effects = ScmExecutor.execute(&self.store, stamp, command).unwrap();
            self.store.write(&effects.rows).unwrap();
            effects.hints.into_iter().for_each(|hint| self.wakeups.apply_hint(hint));
            if let Some(call_id) = call_id {
                state.1.insert(call_id, effects.reply.clone());
            }
            effects.reply
        })
    }
    fn read_barrier(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
    fn view(&self) -> ozone_kvstore::View {
        ozone_kvstore::View::new(self.store())
    }
    fn store(&self) -> Arc<dyn Store> {
        Arc::new(self.store.clone())
    }
    fn time(&self) -> Option<ozone_consensus::group::GroupTime> {
        self.now_ms.lock().map(ozone_consensus::group::GroupTime::at)
    }
    fn report_corruption(&self, reason: &str) {
        panic!("the in-memory store is corrupt: {reason}");
    }
    fn status(&self) -> GroupState {
        GroupState { term: 1, applied: self.state.lock().0, leader: true, has_leader: true, voter: true, voters: 1 }
    }
    fn status_changes(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }
    fn administer(&self, _command: GroupCommand) -> BoxFuture<'_, Result<GroupReply>> {
        Box::pin(async {
            Err(ozone_common::Error::new(
                ozone_common::ErrorCode::NotSupported,
                "the local test log has no group to administer",
            ))
        })
    }
    fn leader_term(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async { Ok(1) })
    }
}
