//! Plans a restore, starts it, and follows it to its end.

use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ozone_client::proto::om::v1::{self as om, RestoreState};
use ozone_common::RetryClass;
use ozone_common::backoff::Doubling;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::telemetry::print_stderr;
use tokio::time::{Instant, sleep};

use super::commands::Bucket;
use super::output::{self, Changes, PlanJson, RestoreJson, Source};
use crate::address::Address;
use crate::confirm::confirm_async;
use crate::connect::Connection;
use crate::progress::Progress;
use crate::render::{self, Output};

/// The pause between two requests for the progress.
const POLL_INTERVALS: Doubling = Doubling::from_ms(25, 1000);
/// The time between two lines of progress, if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// LIMIT: how long a command waits for an OM that has stopped responding during a restore.
const OUTAGE_MAX: Duration = Duration::from_secs(15 * 60);
/// LIMIT: the skipped changes that a question names.
const SKIPPED_SHOWN_MAX: usize = 20;

/// The result of a dry run.
#[derive(Default)]
pub struct Plan {
    /// The last page, which has the sums.
    last: om::RestorePlan,
    /// The number of changes that the restore would skip.
    skipped: u64,
    /// One line for each of the first of these changes.
    skipped_lines: Vec<String>,
}

impl Plan {
    /// Fails if the restore would skip a change, and names the first.
    pub fn require_complete(&self) -> Result<()> {
        let Some(first) = self.skipped_lines.first() else { return Ok(()) };
        bail!("the restore would be incomplete; changes skipped: {}, such as `{first}`", self.skipped)
    }
}

/// A restore that has not started yet.
pub struct Job {
    bucket: Bucket,
    source: Source,
    /// The description of the paths.
    subject: String,
    request: om::StartRestore,
    output: Output,
}

impl Job {
    /// Returns a usage error if `bucket` is not the address of a bucket.
    pub fn new(bucket: &Address, source: Source, paths: Vec<om::RestorePath>, output: Output) -> Result<Self> {
        let bucket = Bucket::new(bucket)?;
        let subject = output::subject(&bucket, None, &paths);
        let mut request = om::StartRestore { bucket: bucket.address(), paths, ..Default::default() };
        match &source {
            Source::Snapshot(name) => request.snapshot.clone_from(name),
            Source::AsOf(time) => request.as_of_ms = time.last_ms(),
            Source::Undo(id) => request.undo = *id,
        }
        Ok(Self { bucket, source, subject, request, output })
    }

    /// Returns the restore that undoes the one with `id`.
    ///
    /// # Errors
    /// Fails if the bucket has no such restore, or if it cannot be undone.
    pub async fn undo(connection: &Connection, bucket: &Address, id: u64, output: Output) -> Result<Self> {
        let job = Self::new(bucket, Source::Undo(id), Vec::new(), output)?;
        let failure = || format!("failed to undo restore {id}");
        let get = om::GetRestore { bucket: job.bucket.address(), id, ..Default::default() };
        let undone = connection.client.get_restore(&connection.context(), get).await.with_context(failure)?;
        if let Some(reason) = undone.obstacle_to_undo() {
            bail!("{}: {reason}", failure());
        }
        let request = connection.client.undo_request(&connection.context(), bucket.require_bucket()?, &undone).await;
        let target = |path: om::RestorePath| om::RestorePath { path: path.target().clone(), ..path };
        let subject = output::subject(&job.bucket, None, &undone.paths.into_iter().map(target).collect::<Vec<_>>());
        Ok(Self { subject, request: request.with_context(failure)?, ..job })
    }

    /// Makes the restore take its snapshot or its time from `bucket`.
    pub fn with_other_bucket(self, bucket: om::BucketAddress) -> Self {
        let subject = output::subject(&self.bucket, Some(&bucket), &self.request.paths);
        Self { subject, request: self.request.with_other_bucket(bucket), ..self }
    }

    /// Makes the restore use `snapshot`, which an earlier plan has selected for its time.
    pub fn with_snapshot(self, snapshot: String) -> Self {
        Self { request: om::StartRestore { snapshot, as_of_ms: 0, ..self.request }, ..self }
    }

    /// Makes the restore use the source of `plan`, and skip the paths that have changed since.
    pub fn limited_to(self, plan: Plan) -> Self {
        Self { request: om::StartRestore { confirmation: plan.last.confirmation, ..self.request }, ..self }
    }

    /// Reverses [`Self::limited_to`].
    pub fn unconfirmed(self) -> Self {
        self.limited_to(Plan::default())
    }

    /// Makes the restore change nothing if it would skip a change.
    pub fn requiring_all(self) -> Self {
        Self { request: om::StartRestore { requires_all: true, ..self.request }, ..self }
    }

    /// Returns the context of an error, which repeats the time as it was understood.
    fn failure(&self) -> String {
        format!("failed to restore {} {}", self.subject, self.source)
    }

    async fn page(&self, connection: &Connection, cursor: Bytes, limit: u32) -> ozone_common::Result<om::RestorePlan> {
        let request = om::PlanRestore { restore: Some(self.request.clone()), cursor, limit };
        connection.client.plan_restore(&connection.context(), request).await
    }

    /// Returns the snapshot or the versions that the restore would use.
    ///
    /// # Errors
    /// Returns the OM's errors, such as `KeyNotFound` for a path that the source lacks.
    pub async fn resolve(&self, connection: &Connection) -> ozone_common::Result<om::RestoreSource> {
        Ok(self.page(connection, Bytes::new(), 1).await?.source.unwrap_or_default())
    }

    /// Passes each page of the plan to `on_page`.
    async fn plan(
        &self,
        connection: &Connection,
        mut on_page: impl FnMut(&om::RestorePlan) -> io::Result<()>,
    ) -> Result<Plan> {
        let mut plan = Plan::default();
        loop {
            plan.last = self.page(connection, plan.last.next, LIST_LIMIT_MAX).await.with_context(|| self.failure())?;
            on_page(&plan.last)?;
            for change in plan.last.changes.iter().filter(|change| !change.cause.is_empty()) {
                plan.skipped += 1;
                if plan.skipped_lines.len() < SKIPPED_SHOWN_MAX {
                    plan.skipped_lines.push(output::change_line(change));
                }
            }
            if plan.last.next.is_empty() {
                return Ok(plan);
            }
        }
    }

    fn describe(&self, page: &om::RestorePlan) -> String {
        format!("{} {}", self.subject, output::source(&page.source.clone().unwrap_or_default(), Some(&self.source)))
    }

    /// Prints the changes that the restore would make.
    ///
    /// # Errors
    /// Returns the OM's errors, and fails after the list if the restore would be refused or incomplete.
    pub async fn dry_run(&self, connection: &Connection) -> Result<()> {
        let mut changes = Changes::new(self.output, "changes");
        let mut is_first = true;
        let print = |page: &om::RestorePlan| {
            if std::mem::take(&mut is_first) {
                self.output.line(format_args!("dry run: {}", self.describe(page)))?;
            }
            changes.print(&page.changes)
        };
        let Plan { last, skipped, .. } = self.plan(connection, print).await?;
        changes.end(&PlanJson::new(&last, skipped, &self.source), || {
            output::planned(&last, skipped)
                .map_or_else(|| "nothing to change".to_owned(), |it| format!("would be {it}"))
        })?;
        ensure!(last.refusal.is_empty(), "the restore would be refused: {}", last.refusal);
        ensure!(skipped == 0, "the restore would be incomplete; changes skipped: {skipped}");
        Ok(())
    }

    /// Makes a dry run that prints no changes.
    ///
    /// # Errors
    /// Returns the OM's errors, and fails if the restore would be refused.
    pub async fn check(&self, connection: &Connection) -> Result<Plan> {
        let bar = Progress::operations("counting the changes".to_owned(), None);
        let show = |page: &om::RestorePlan| {
            bar.set(page.counts.unwrap_or_default().total());
            Ok(())
        };
        let plan = self.plan(connection, show).await?;
        ensure!(plan.last.refusal.is_empty(), "{}: {}", self.failure(), plan.last.refusal);
        Ok(plan)
    }

    /// Asks the user to confirm a plan that deletes, replaces or skips keys, or that has another `effect`.
    ///
    /// # Errors
    /// Fails if the user declines, or has no terminal.
    pub async fn confirm(&self, plan: &Plan, effect: Option<&str>) -> Result<()> {
        let counts = plan.last.counts.unwrap_or_default();
        if counts.deleted == 0 && counts.replaced == 0 && plan.skipped == 0 && effect.is_none() {
            return Ok(());
        }
        let mut lines = vec![format!("Restore {}.", self.describe(&plan.last))];
        lines.extend(effect.map(|effect| format!("{}.", render::name(effect.as_bytes()))));
        lines.extend_from_slice(&plan.skipped_lines);
        lines.extend(output::planned(&plan.last, plan.skipped).map(|counts| format!("To be {counts}.")));
        confirm_async(format!("{}\nYou can undo it for 7 days", lines.join("\n"))).await
    }

    /// Starts the restore and, if `waits`, follows it to its end.
    ///
    /// # Errors
    /// Returns the OM's errors, and fails after the summary if the restore has ended without making all changes.
    pub async fn run(&self, connection: &Connection, waits: bool) -> Result<()> {
        let list = self.bucket.restores("list", "");
        let notice = Notice(Some(format!("the restore may have started; to find out, run:\n  {list}")));
        let started = connection.client.start_restore(&connection.context(), self.request.clone()).await;
        if started.as_ref().err().is_none_or(|error| error.retry == RetryClass::Never) {
            notice.dismiss();
        }
        let info = started.with_context(|| self.failure())?;
        let source = Some(&self.source);
        self.output.line(output::heading(&self.bucket, &info, source))?;
        match waits || !info.is_active() {
            true => finish(connection, self.output, &self.bucket, info, source).await,
            false => report(connection, self.output, &self.bucket, &info, source).await,
        }
    }
}

/// A text that is printed if the command ends early. Ctrl-C drops the command's future, and this value with it.
struct Notice(Option<String>);

impl Notice {
    fn dismiss(mut self) {
        self.0 = None;
    }
}

impl Drop for Notice {
    fn drop(&mut self) {
        self.0.iter().for_each(|text| print_stderr(format_args!("note: {text}")));
    }
}

/// Waits until a restore has ended, and prints its result.
///
/// # Errors
/// Fails unless the restore has made all changes.
pub async fn finish(
    connection: &Connection,
    output: Output,
    bucket: &Bucket,
    info: om::RestoreStatus,
    source: Option<&Source>,
) -> Result<()> {
    let id = info.id;
    let notice = Notice(Some(format!("restore {id} continues in the cluster\n{}", output::next_steps(bucket, id))));
    let info = wait(connection, bucket, info).await?;
    notice.dismiss();
    report(connection, output, bucket, &info, source).await?;
    match info.state() {
        RestoreState::Done => Ok(()),
        RestoreState::Incomplete => bail!("restore {id} is incomplete; changes skipped: {}", info.skipped),
        RestoreState::Cancelled => bail!("restore {id} was cancelled"),
        _ => bail!("restore {id} has failed: {}", info.error),
    }
}

async fn wait(connection: &Connection, bucket: &Bucket, mut info: om::RestoreStatus) -> Result<om::RestoreStatus> {
    let bar = Progress::operations(String::new(), Some(0));
    let mut pause = POLL_INTERVALS.initial;
    let mut next_line = Instant::now() + LINE_INTERVAL;
    while info.is_active() {
        bar.set_total(info.planned.unwrap_or_default().total());
        bar.set(info.done.unwrap_or_default().total().saturating_add(info.skipped));
        let label = if info.state() == RestoreState::Checking { "checking" } else { "restoring" };
        if !bar.set_label(label.to_owned()) && Instant::now() >= next_line {
            bar.print(&output::summary(&info));
            next_line = Instant::now() + LINE_INTERVAL;
        }
        sleep(pause).await;
        pause = POLL_INTERVALS.next(pause);
        let request = om::GetRestore { bucket: bucket.address(), id: info.id, ..Default::default() };
        info = fetch(connection, request, |line| bar.print(line)).await?;
    }
    Ok(info)
}

/// Returns the state of a restore. It waits out a restart of the OM or an election, after which the restore resumes.
async fn fetch(connection: &Connection, request: om::GetRestore, warn: impl FnOnce(&str)) -> Result<om::RestoreStatus> {
    let deadline = Instant::now() + OUTAGE_MAX;
    let mut warn = Some(warn);
    loop {
        match connection.client.get_restore(&connection.context(), request.clone()).await {
            Err(error) if error.retry != RetryClass::Never && Instant::now() < deadline => {
                if let Some(warn) = warn.take() {
                    warn(&format!("warning: failed to get the progress; retrying: {error}"));
                }
                sleep(POLL_INTERVALS.max).await;
            }
            fetched => return fetched.with_context(|| format!("failed to get the state of restore {}", request.id)),
        }
    }
}

/// Prints the changes that a restore has skipped, its summary, and the commands that the user may need next.
///
/// # Errors
/// Returns the OM's errors.
pub async fn report(
    connection: &Connection,
    output: Output,
    bucket: &Bucket,
    info: &om::RestoreStatus,
    source: Option<&Source>,
) -> Result<()> {
    let mut skipped = Changes::new(output, "skipped");
    let mut request =
        om::GetRestore { bucket: bucket.address(), id: info.id, skipped_start: 0, skipped_limit: LIST_LIMIT_MAX };
    while request.skipped_start < info.skipped {
        let page = fetch(connection, request.clone(), |line| print_stderr(line)).await?.skipped_changes;
        if page.is_empty() {
            let count = info.skipped - request.skipped_start;
            print_stderr(format_args!("warning: the OM has not listed {count} of the skipped changes"));
            break;
        }
        skipped.print(&page)?;
        request.skipped_start += page.len() as u64;
    }
    Ok(skipped.end(&RestoreJson::new(bucket, info, source), || output::result(bucket, info))?)
}
