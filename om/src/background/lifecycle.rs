//! Applies the lifecycle rules of buckets ([`crate::core::versions::lifecycle`]). The loop scans a bucket's keys on a
//! blocking thread, and proposes a command to expire the versions that are due.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::Error;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{Step, run};
use crate::core::command::Command;
use crate::core::versions::lifecycle::{PendingPass, ScanLimits, ScanResult, next_pending_pass, scan_versions};
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::service::Om;
use crate::tables::bucket;
use crate::tables::lifecycle::{self, PassRow};

/// LIMIT: maximum number of versions that one step scans. The scan stops at the first version that is due.
const STEP_LIMITS: ScanLimits = ScanLimits { scanned: 10_000, due: 0 };
/// Maximum pause between steps. The loop pauses for as long as its last step took, so that its rate adapts to the
/// machine.
const PAUSE_MAX: Duration = Duration::from_millis(50);
const PAUSE_AFTER_COMMAND: Duration = Duration::from_millis(1);
/// Maximum number of steps between saves of the scan position if no version is due. A new leader repeats these steps.
const STEPS_UNSAVED_MAX: u32 = 50;

/// The loop's position, which is kept only in memory.
#[derive(Default)]
pub(crate) struct Progress {
    /// The row key of the bucket that was last scanned to its end.
    after: Vec<u8>,
    /// The pass over the current bucket.
    current: Option<PendingPass>,
    /// Number of steps since the position was last saved in the log.
    unsaved_steps: u32,
}

/// Runs the lifecycle loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(om: Arc<Om<L>>, shutdown: CancellationToken) {
    let progress = Mutex::default();
    // This loop runs only on a timer, so its waker is never notified.
    run("lifecycle expiry", &Notify::new(), shutdown, || async {
        let mut position = std::mem::take(&mut *progress.lock());
        let result = step(&om, &mut position).await;
        // After a failure, the next step resumes from the position that is stored in the rows.
        if result.is_ok() {
            *progress.lock() = position;
        }
        result
    })
    .await;
}

pub(crate) async fn step<L: Log>(om: &Om<L>, progress: &mut Progress) -> Result<Step, Error> {
    if !om.can_run_background_work().await {
        *progress = Progress::default();
        return Ok(Step::Idle);
    }
    let (store, now_ms) = (om.log.store(), om.time().expiry_ms);
    let started = om.env.clock.boot();
    let pause = |max: Duration| Step::After(om.env.clock.boot().saturating_sub(started).min(max).as_millis() as u64);
    let (work, after) = (progress.current.take(), progress.after.clone());
    let scan_ahead = move || {
        let Some(mut work) = work.map_or_else(|| next_pending_pass(&*store, &after, now_ms), |work| Ok(Some(work)))?
        else {
            return Ok(None);
        };
        let Some(row) = bucket::by_id(&*store, work.bucket)? else { return Ok(Some((work, true))) };
        let ScanResult { pass, is_next_due, .. } =
            scan_versions(&NamespaceView::uncached(&*store), &row, &work.pass, now_ms, STEP_LIMITS)?;
        // Leave `done` unset, because the command must reach the end of the bucket itself.
        let needs_command = pass.done || is_next_due;
        work.pass = PassRow { done: false, ..pass };
        Ok::<_, CoreError>(Some((work, needs_command)))
    };
    let scanned = tokio::task::spawn_blocking(scan_ahead).await;
    let scanned =
        scanned.map_err(|error| Error::internal(format!("the lifecycle scan was interrupted: {error}")))??;
    let Some((work, needs_command)) = scanned else {
        let was_first = progress.after.is_empty();
        *progress = Progress::default();
        return Ok(if was_first { Step::Idle } else { Step::Again });
    };
    progress.unsaved_steps += 1;
    if !needs_command && progress.unsaved_steps < STEPS_UNSAVED_MAX {
        progress.current = Some(work);
        return Ok(pause(PAUSE_MAX));
    }
    om.log.propose_internal(Command::Expire { bucket: work.bucket, pass: work.pass.clone() }).await?;
    progress.unsaved_steps = 0;
    let pass = lifecycle::get(&*om.log.store(), work.bucket).map_err(|error| crate::error::store(&error))?;
    match pass.done || pass.day != work.pass.day {
        true => progress.after = work.name.to_vec(),
        false => progress.current = Some(PendingPass { pass, ..work }),
    }
    Ok(pause(PAUSE_AFTER_COMMAND))
}
