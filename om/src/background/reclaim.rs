//! Moves unreachable blocks to the queue of deleted blocks. The blocks come from four sources:
//!
//! - parts of multipart uploads that were aborted or whose object was deleted,
//! - the contents of deleted directories,
//! - keys that were visible only in deleted snapshots, and
//! - deleted blocks whose pins have ended.
//!
//! Client requests wait while the leader executes a command of this loop, so each command is small and a pause follows
//! it. A command does not wait for the previous one to become durable, because a slow disk would then limit the loop's
//! throughput.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use ozone_common::Error;
use ozone_kvstore::Read;
use tokio_util::sync::CancellationToken;

use super::{Step, Wakers, task};
use crate::core::command::{Command, PinChange};
use crate::log::Log;
use crate::service::Shared;
use crate::tables::{deleted, pinned, snapshot};

/// LIMIT: maximum number of parts, directory entries, snapshot changes or pinned rows that one command processes.
const ROWS_MAX: usize = 64;
/// Interval between two commands, which allows 32,000 rows per second.
const COMMAND_INTERVAL: Duration = Duration::from_millis(2);
/// LIMIT: maximum number of commands per queue in one step.
const COMMANDS_MAX: u32 = 32;

/// Runs the reclaim loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(shared: Arc<Shared<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    // One command empties most queues. While work remains, each step doubles the number of commands.
    let commands = AtomicU32::new(1);
    task(&shared, "reclaim")
        .run(&wakers.reclaim, shutdown, || async {
            let result = step(&shared, commands.load(Ordering::Relaxed)).await;
            let next = if matches!(result, Ok(Step::Again)) { 2 * commands.load(Ordering::Relaxed) } else { 1 };
            commands.store(next.min(COMMANDS_MAX), Ordering::Relaxed);
            result
        })
        .await;
}

pub(crate) async fn step<L: Log>(shared: &Shared<L>, commands: u32) -> Result<Step, Error> {
    if !shared.can_run_background_work().await {
        return Ok(Step::Idle);
    }
    let mut next_step = Step::Idle;
    // Each step serves every queue, so that a tree of millions of directories does not delay freeing other space.
    for command in pending_work(&shared.log.view()).map_err(|error| crate::error::store(&error))? {
        let paced = (0..commands).map(|index| {
            let command = command.clone();
            async move {
                tokio::time::sleep(index * COMMAND_INTERVAL).await;
                shared.log.propose_internal(command).await
            }
        });
        try_join_all(paced).await?;
        next_step = Step::Again;
    }
    Ok(next_step)
}

/// Returns the command for each source that has blocks.
fn pending_work(view: &dyn Read) -> ozone_kvstore::Result<Vec<Command>> {
    let mut commands = Vec::new();
    for (queue, command) in [
        (deleted::DIRECTORIES, Command::ReclaimDirectory { limit: ROWS_MAX }),
        (snapshot::DELETED, Command::ReclaimSnapshot { limit: ROWS_MAX }),
        (deleted::PARTS, Command::ReclaimParts { limit: ROWS_MAX }),
    ] {
        commands.extend(view.scan_prefix(queue, &[], Bound::Unbounded)?.next().transpose()?.map(|_| command));
    }
    commands.extend(pinned::first_ended(view)?.map(|_| Command::ChangePins(PinChange::Release { limit: ROWS_MAX })));
    Ok(commands)
}
