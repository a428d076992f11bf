//! Returns unused reservations to spent containers, so that containers fill to their size.
//!
//! A reservation is an estimate: blocks can be smaller than expected, and block IDs can stay unused. If the replicas of
//! a spent container still report much free space after a while, the container allocates blocks again. A writer that
//! uses its block IDs even later does no harm, because a container closes when a replica reaches the container size.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::Result;
use ozone_common::id::ContainerId;
use tokio_util::sync::CancellationToken;

use crate::core::Command;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, Phase};

const INTERVAL: Duration = Duration::from_secs(5);
/// Time for the last allocated blocks to be written and reported.
const SETTLE_MS: u64 = 30_000;
/// A container that holds at least this percentage of its size stays spent.
const FULL_PERCENT: u64 = 90;
/// LIMIT: maximum number of containers in one command.
const BATCH_MAX: usize = 1000;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let task = scm.config.tasks.add("container refill", &scm.env.clock);
    task.every(INTERVAL, shutdown, async move || tick(&scm).await).await;
}

async fn tick(scm: &Scm) -> Result<()> {
    if scm.leadership.current().is_none() || scm.observed.lock().safe_mode.is_on() {
        return Ok(());
    }
    let now_ms = scm.now_ms();
    let size = scm.config.container_size.get();
    let mut refills: Vec<(ContainerId, u64)> = Vec::new();
    for container in container::in_phase(&scm.log.view(), Phase::Spent, None).map_err(storage_error)? {
        let reported = scm.observed.lock().replicas.get(container.id).map(|(_, replica)| replica.used).max();
        refills.extend(plan(&container, reported, now_ms, size).map(|used| (container.id, used)));
    }
    for containers in refills.chunks(BATCH_MAX) {
        scm.log.propose(None, Command::RefillContainers { containers: containers.to_vec() }).await?;
    }
    Ok(())
}

/// Returns the used bytes of a spent container if it should allocate blocks again.
fn plan(container: &Container, reported: Option<u64>, now_ms: u64, size: u64) -> Option<u64> {
    // Without a report, only a container that never had a replica is known to be empty.
    let used = reported.or((!container.reported).then_some(0))?;
    let has_settled = now_ms.saturating_sub(container.spent_ms) >= SETTLE_MS;
    (container.can_refill() && has_settled && used < size / 100 * FULL_PERCENT).then_some(used)
}

#[cfg(test)]
mod tests {
    use ozone_common::env::Env;
    use ozone_common::id::{DatanodeId, LOCAL_MAX};
    use ozone_common::replication::Replication;
    use ozone_kvstore::Batch;

    use super::*;
    use crate::log::{ReplicatedLog, Wakeups};
    use crate::log_test::LocalLog;
    use crate::tables::container::ContainerState;
    use crate::test_support::{config, secret};

    fn spent_container() -> Container {
        Container {
            id: ContainerId::new(1).unwrap(),
            state: ContainerState::Open,
            replication: Replication::THREE,
            epoch: 1,
            members: Vec::new(),
            reserved_bytes: 1000,
            next_local: 9,
            opened_ms: 1,
            spent_ms: 5,
            reported: true,
            large_blocks: false,
            mark: None,
        }
    }

    #[test]
    fn only_settled_containers_with_free_space_are_refilled() {
        let spent = spent_container();
        let packed = "EC-PACKED/rs-3-2-1024k".parse().unwrap();
        let settled = 5 + SETTLE_MS;
        for (container, reported, now_ms, expected) in [
            (spent.clone(), Some(899), settled, Some(899)),
            (spent.clone(), Some(900), settled, None),
            (spent.clone(), Some(70), settled - 1, None),
            (spent.clone(), None, settled, None),
            (Container { reported: false, ..spent.clone() }, None, settled, Some(0)),
            (Container { next_local: LOCAL_MAX + 1, ..spent.clone() }, Some(70), settled, None),
            (Container { replication: packed, ..spent.clone() }, Some(70), settled, None),
            (Container { state: ContainerState::Closing, ..spent.clone() }, Some(70), settled, None),
        ] {
            assert_eq!(plan(&container, reported, now_ms, 1000), expected, "{container:?} {reported:?} {now_ms}");
        }
    }

    #[tokio::test]
    async fn settle_time_is_measured_in_group_time() {
        let members = (1..=3).map(|n| DatanodeId::from_bytes([n; 16])).collect();
        let spent = Container { members, reported: false, ..spent_container() };
        let wakeups = Arc::new(Wakeups::default());
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let mut rows = Batch::new();
        spent.put(&mut rows, None);
        log.store().write(&rows).unwrap();
        let scm = Scm::new(config(), secret().cluster, Env::system(), log.clone(), wakeups).unwrap();
        assert!(crate::leadership::refresh(&scm).await);
        scm.observed.lock().safe_mode.force_exit();

        // The machine's clock is decades ahead of both times.
        for (elapsed_ms, proposals) in [(SETTLE_MS - 1, 0), (SETTLE_MS, 1)] {
            *log.now_ms.lock() = Some(spent.spent_ms + elapsed_ms);
            tick(&scm).await.unwrap();
            assert_eq!(log.status().applied, proposals, "after {elapsed_ms} ms");
        }
    }
}
