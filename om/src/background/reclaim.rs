//! Moves the blocks of what nothing leads to any more to the queue of blocks: parts of uploads that were aborted or whose object is gone, all that
//! was in deleted directories, and what only deleted snapshots showed.
//!
//! Callers wait while a command of this loop is executed. So each is short, and the next one comes after a pause; none waits for the one before to be durable, or
//! a slow disk would hold up the whole.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use ozone_common::Error;
use ozone_kvstore::Direction;
use tokio_util::sync::CancellationToken;

use super::{Step, Wakers, run};
use crate::core::command::Command;
use crate::log::Log;
use crate::service::Om;
use crate::tables::{deleted, snapshot};

/// LIMIT: parts, entries of a directory, or changes looked at, of a command.
const ROWS_MAX: usize = 64;
/// From one command to the next: 32,000 rows a second.
const PACE: Duration = Duration::from_millis(2);
/// LIMIT: commands of a step.
const COMMANDS_MAX: u32 = 32;

/// Runs until `shutdown`.
pub(crate) async fn run_loop<L: Log>(om: Arc<Om<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    // Most queues are done with one command; long ones get more and more.
    let commands = AtomicU32::new(1);
    run("reclaim", &wakers.reclaim, shutdown, || async {
        let done = step(&om, commands.load(Ordering::Relaxed)).await;
        let next = if matches!(done, Ok(Step::Again)) { 2 * commands.load(Ordering::Relaxed) } else { 1 };
        commands.store(next.min(COMMANDS_MAX), Ordering::Relaxed);
        done
    })
    .await;
}

pub(crate) async fn step<L: Log>(om: &Om<L>, commands: u32) -> Result<Step, Error> {
    if !om.may_work().await {
        return Ok(Step::Idle);
    }
    let work = [
        (deleted::DIRECTORIES, Command::ReclaimDirectory { limit: ROWS_MAX }),
        (snapshot::DELETED, Command::ReclaimSnapshot { limit: ROWS_MAX }),
        (deleted::PARTS, Command::ReclaimParts { limit: ROWS_MAX }),
    ];
    let mut done = Step::Idle;
    // Each queue has its turn: a tree of millions of directories must not keep back the space of everything else.
    for (queue, command) in work {
        let first = {
            let store = om.log.store();
            let rows = store.scan(queue, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
            rows.and_then(|mut rows| rows.next().transpose()).map_err(|error| crate::error::store(&error))?
        };
        if first.is_some() {
            let paced = (0..commands).map(|at| {
                let command = command.clone();
                async move {
                    tokio::time::sleep(at * PACE).await;
                    om.log.propose_internal(command).await
                }
            });
            try_join_all(paced).await?;
            done = Step::Again;
        }
    }
    Ok(done)
}
