//! Finds the containers for which no member has a pending delete. A container must not be packed while only some of its
//! replicas have deleted a block.
//!
//! The deletion log may be long, and transactions that wait for a permanently lost datanode stay in it forever. The log
//! is therefore read in steps, and a transaction that waits only for other containers blocks nothing. Rows are only
//! appended and never change, so no row needs to be read twice.

use std::collections::BTreeSet;
use std::sync::Arc;

use ozone_common::id::ContainerId;
use ozone_common::{Error, Result};

use crate::scm::{Scm, storage_error};
use crate::tables::{container, deleted_block};

/// LIMIT: maximum number of transactions to read in one step, which takes a few tenths of a second.
const STEP: usize = 100_000;

/// A resumable pass over the deletion log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Sweep {
    /// Containers for which no pending delete has been found so far.
    pub clean: BTreeSet<ContainerId>,
    /// The last transaction that was read.
    pub through: u64,
}

impl Sweep {
    pub fn new(containers: BTreeSet<ContainerId>) -> Self {
        Self { clean: containers, through: 0 }
    }

    /// Reads the next part of the log. Returns true once it has reached the end.
    pub async fn advance(&mut self, scm: &Arc<Scm>) -> Result<bool> {
        let scm = scm.clone();
        let mut sweep = self.clone();
        let task = tokio::task::spawn_blocking(move || sweep.read(&scm, STEP).map(|reached_end| (sweep, reached_end)));
        let is_done;
        (*self, is_done) =
            task.await.map_err(|error| Error::internal(format!("failed to scan the deletion log: {error}")))??;
        Ok(is_done)
    }

    fn read(&mut self, scm: &Scm, limit: usize) -> Result<bool> {
        let view = scm.log.view();
        for (scanned, deletion) in deleted_block::scan(&view, self.through).map_err(storage_error)?.enumerate() {
            if scanned == limit {
                return Ok(false);
            }
            let deletion = deletion.map_err(storage_error)?;
            self.through = deletion.transaction;
            let affected = deletion.containers.iter().map(|(id, _)| *id).filter(|id| self.clean.contains(id));
            let affected: Vec<ContainerId> = affected.collect();
            if affected.is_empty() {
                continue;
            }
            let acked = scm.deletes.lock().acked_by(deletion.transaction);
            for id in affected {
                let container = container::get(&view, id).map_err(storage_error)?;
                if !container.is_some_and(|container| container.members.iter().all(|member| acked.contains(member))) {
                    self.clean.remove(&id);
                }
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::Env;
    use ozone_common::id::DatanodeId;
    use ozone_common::replication::Replication;
    use ozone_kvstore::Batch;

    use super::*;
    use crate::log::{ReplicatedLog, Wakeups};
    use crate::log_test::LocalLog;
    use crate::tables::container::{Container, ContainerState};
    use crate::tables::deleted_block::{Deletion, Range};
    use crate::test_support::{config, secret};

    /// More than a thousand transactions wait for a datanode that is permanently lost.
    #[tokio::test]
    async fn stuck_deletes_block_only_their_own_containers() {
        let [alive, dead] = [1, 2].map(|n| DatanodeId::from_bytes([n; 16]));
        let id = |n| ContainerId::new(n).unwrap();
        let wakeups = Arc::new(Wakeups::default());
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let mut rows = Batch::new();
        for (n, member) in [(1, dead), (2, alive), (3, alive), (4, alive)] {
            let container = Container {
                id: id(n),
                state: ContainerState::Closed,
                replication: Replication::ONE,
                epoch: 1,
                members: vec![member],
                reserved_bytes: 5,
                next_local: 5000,
                opened_ms: 1,
                spent_ms: 1,
                reported: true,
                large_blocks: false,
                mark: None,
            };
            container.put(&mut rows, None);
        }
        let first_block_of =
            |containers: &[u64]| containers.iter().map(|n| (id(*n), vec![Range { first: 1, count: 1 }])).collect();
        for transaction in 1..=1200 {
            Deletion { transaction, containers: first_block_of(&[1]) }.put(&mut rows);
        }
        // This transaction also covers containers 2 and 3, whose member is alive.
        Deletion { transaction: 1201, containers: first_block_of(&[1, 2, 3]) }.put(&mut rows);
        log.store().write(&rows).unwrap();
        let scm = Scm::new(config(), secret().cluster, Env::system(), log, wakeups).unwrap();
        let mut sweep = Sweep::new((1..=4).map(id).collect());
        assert!(!sweep.read(&scm, 1000).unwrap() && sweep.through == 1000, "the log is read in steps");
        scm.deletes.lock().record_ack(alive, 1201);
        scm.deletes.lock().record_ack(alive, 1200);
        assert!(sweep.advance(&scm).await.unwrap());
        assert_eq!(sweep, Sweep { clean: (2..=4).map(id).collect(), through: 1201 });

        scm.deletes.lock().forget(1201);
        let mut sweep = Sweep::new((1..=4).map(id).collect());
        assert!(sweep.advance(&scm).await.unwrap());
        assert_eq!(
            sweep.clean,
            BTreeSet::from([id(4)]),
            "a member without an acknowledgment may still have the blocks"
        );
    }
}
