//! The steps of a check.
//!
//! ```text
//!  for each range of containers whose references fit into memory:
//!      scan the references ─▶ list the replicas ─▶ candidates?
//!                                                    └─▶ scan again ─▶ list the remaining orphans again
//!                                                        ─▶ recount the owners of doubtful blocks ─▶ findings
//!  recount the counters ─▶ count the affected keys
//! ```
//! docs/internals/fsck.md explains why each step is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use ozone_common::Error;
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::{FsckContainer, FsckCounter, FsckPhase, FsckTotals};

use super::Job;
use super::cluster::{self, BATCH_MAX, Inspection, Record};
use super::findings::{ContainerFindings, Findings, next_miscounted};
use crate::core::command::Command;
use crate::core::fsck::local_set::LocalSet;
use crate::core::fsck::references::{Referenced, References, Selection};
use crate::core::fsck::repair::FsckCommand;
use crate::core::fsck::tallies::Tally;
use crate::core::fsck::usage::UsageErrors;
use crate::core::fsck::{keys, owners};
use crate::core::{CoreError, NamespaceView};
use crate::error::store;
use crate::log::Log;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::decode;
use crate::tables::fsck::{self, ProgressRow};

/// LIMIT: containers whose replicas are listed at the same time.
const CONCURRENT_CONTAINERS: usize = 4;
/// LIMIT: how often a container is listed again because its replicas moved during the listing.
const MOVES_MAX: u32 = 10;
/// LIMIT: containers and counters that a result describes individually.
const DETAILS_MAX: usize = 1000;
/// LIMIT: containers that a resumed check lists again. With more, the saved progress stays where it is.
const RECHECK_MAX: usize = 10_000;
/// LIMIT: buckets whose usage is recounted on one snapshot.
const BUCKETS_PER_SCAN: usize = 16;

/// The state of a running check.
struct Check<'a, L> {
    job: &'a Job<'a, L>,
    progress: ProgressRow,
    /// The checked containers that may have findings, or `None` if there are too many.
    recheck: Option<BTreeSet<u64>>,
    /// The containers below this ID are already in the totals of `progress`.
    counted_below: u64,
    saved_at: Duration,
    totals: FsckTotals,
    containers: Vec<FsckContainer>,
    counters: Vec<FsckCounter>,
    findings: Findings,
    findings_size: usize,
    is_truncated: bool,
}

/// A container's first comparison with its references.
struct Compared {
    id: u64,
    candidates: ContainerFindings,
    blocks: u64,
    is_live: bool,
    is_partly_listed: bool,
}

impl<L: Log> Job<'_, L> {
    /// Runs a check, and stores its result in the run.
    pub(super) async fn check(&self, progress: ProgressRow) -> Result<(), Error> {
        self.datanodes.forget_failures();
        let is_full = self.run.scope.is_empty();
        let mut selection = match is_full {
            true => Selection { listed: progress.recheck.iter().copied().collect(), from: progress.next_container },
            false => Selection::only(self.run.scope.iter().copied()),
        };
        let mut check = Check {
            job: self,
            recheck: is_full.then(|| selection.listed.clone()),
            counted_below: progress.next_container,
            progress,
            saved_at: self.service.shared.env.clock.boot(),
            totals: FsckTotals::default(),
            containers: Vec::new(),
            counters: Vec::new(),
            findings: Findings::default(),
            findings_size: 0,
            is_truncated: false,
        };
        while !selection.is_empty() {
            let end = check.pass(&selection).await?;
            selection.skip_to(end);
        }
        if is_full {
            check.progress.next_container = u64::MAX;
            check.count_usage().await?;
            check.count_tallies().await?;
        }
        check.finish().await
    }

    /// Lists a container's replicas, and repeats that if they were moved or packed meanwhile. Otherwise, the `needed`
    /// blocks would seem lost, and orphans would be overlooked. Updates `record` to the location that was listed.
    async fn inspect(&self, record: &mut Record, needed: &LocalSet, measured: &LocalSet) -> Result<Inspection, Error> {
        for _ in 0..MOVES_MAX {
            let inspection = record.inspect(self.datanodes, measured).await?;
            let damage = inspection.holdings.damage(needed);
            let is_damaged = damage.sets().iter().any(|set| set.iter().any(|it| !inspection.holdings.is_deleted(it)));
            if is_damaged || record.is_live()? && !inspection.cause.is_empty() {
                let current = cluster::record(&*self.service.shared.scm, record.id()).await?;
                if !current.has_same_location(record) {
                    *record = current;
                    continue;
                }
            }
            return Ok(inspection);
        }
        Err(Error::internal(format!("container {} moved {MOVES_MAX} times while it was being listed", record.id())))
    }

    /// Compares a container's replicas with its references, which must be older than `record`.
    async fn compare(&self, mut record: Record, referenced: &Referenced) -> Result<Compared, Error> {
        let nothing = LocalSet::default();
        let Inspection { holdings, cause, .. } = self.inspect(&mut record, &referenced.needed, &nothing).await?;
        let damage = holdings.damage(&referenced.needed);
        let mut orphans = record.freeable(&holdings);
        referenced.remove_from(&mut orphans);
        let miscounted = referenced.screen.doubtful();
        let mut candidates = ContainerFindings { damage, orphans, orphan_bytes: 0, miscounted, cause };
        if candidates.cause.is_empty() && !candidates.damage.is_empty() {
            candidates.add_cause("the blocks were deleted, or the replicas lack them");
        }
        if !referenced.screen.freed_early.is_empty() {
            candidates.damage.lose(&referenced.screen.freed_early);
            candidates
                .add_cause("blocks are queued for deletion although they have owners, so repair the counters now");
        }
        Ok(Compared {
            id: record.id(),
            candidates,
            blocks: referenced.needed.len(),
            is_live: record.is_live()?,
            is_partly_listed: holdings.is_partly_listed(),
        })
    }

    /// Removes the orphans that are being deleted or are gone, and measures the others.
    async fn confirm_orphans(&self, mut record: Record, found: &mut ContainerFindings) -> Result<(), Error> {
        found.orphans.subtract(&LocalSet::from_bitmap(&record.holdings.deleted));
        if !found.orphans.is_empty() {
            let nothing = LocalSet::default();
            let inspection = self.inspect(&mut record, &nothing, &found.orphans).await?;
            found.orphans.intersect(&record.freeable(&inspection.holdings));
            found.orphan_bytes = if found.orphans.is_empty() { 0 } else { inspection.bytes };
        }
        Ok(())
    }
}

impl<L: Log> Check<'_, L> {
    /// Checks as many of the first selected containers as fit into memory. Returns the ID at which to continue.
    async fn pass(&mut self, selection: &Selection) -> Result<u64, Error> {
        let job = self.job;
        self.report(FsckPhase::Namespace);
        let references = job.references(selection.clone(), job.limits.memory).await?;
        self.progress.keys = references.keys;
        let mut candidates = BTreeMap::new();
        let mut size = 0;
        let mut next = 0;
        let unreferenced = Referenced::default();
        while next < references.end && size <= job.limits.memory {
            self.report(FsckPhase::Containers);
            let ids = self.next_containers(selection, &references, next).await?;
            if ids.is_empty() {
                next = references.end;
                break;
            }
            let mut records = cluster::records(&*job.service.shared.scm, &ids).await?.into_iter().peekable();
            while records.peek().is_some() && size <= job.limits.memory {
                let mut comparisons = Vec::new();
                for record in records.by_ref().take(CONCURRENT_CONTAINERS) {
                    let referenced = references.containers.get(&record.id()).unwrap_or(&unreferenced);
                    comparisons.push(job.compare(record, referenced));
                }
                for compared in try_join_all(comparisons).await? {
                    next = compared.id + 1;
                    self.count(&compared);
                    if !compared.candidates.is_empty() {
                        size += compared.candidates.size();
                        candidates.insert(compared.id, compared.candidates);
                    }
                }
                self.save_progress().await;
            }
        }
        drop(references);
        self.report(FsckPhase::Confirming);
        self.confirm(&mut candidates).await?;
        self.count_owners(&mut candidates).await?;
        candidates.into_iter().for_each(|(id, found)| self.add_findings(id, found));
        Ok(next)
    }

    /// Returns the first selected containers from the ID `first` on that have a record or a reference.
    async fn next_containers(
        &self,
        selection: &Selection,
        references: &References,
        first: u64,
    ) -> Result<Vec<u64>, Error> {
        let mut ids: BTreeSet<u64> = selection.listed.range(first..).take(BATCH_MAX).copied().collect();
        if selection.from != u64::MAX {
            ids.extend(references.containers.range(first..).take(BATCH_MAX).map(|(id, _)| *id));
            ids.extend(cluster::container_ids(&*self.job.service.shared.scm, first.max(selection.from)).await?);
        }
        Ok(ids.range(..references.end).take(BATCH_MAX).copied().collect())
    }

    fn count(&mut self, compared: &Compared) {
        if compared.id >= self.counted_below {
            self.progress.blocks += compared.blocks;
            self.progress.containers += u64::from(compared.is_live || compared.blocks != 0);
            self.progress.containers_partly_listed += u64::from(compared.is_partly_listed);
            self.progress.next_container = compared.id + 1;
        }
        self.set_recheck(compared.id, !compared.candidates.is_empty());
    }

    fn set_recheck(&mut self, id: u64, is_needed: bool) {
        if let Some(recheck) = &mut self.recheck {
            match is_needed {
                true => recheck.insert(id),
                false => recheck.remove(&id),
            };
        }
        self.recheck.take_if(|recheck| recheck.len() > RECHECK_MAX);
    }

    /// Removes the candidates that concurrent changes explain.
    async fn confirm(&self, candidates: &mut BTreeMap<u64, ContainerFindings>) -> Result<(), Error> {
        let job = self.job;
        let compared = candidates.iter().filter(|(_, it)| !it.damage.is_empty() || !it.orphans.is_empty());
        let mut selection = Selection::only(compared.map(|(id, _)| *id));
        while !selection.is_empty() {
            // ORDER: this scan follows the listing. A block that is still needed was needed throughout, and a listed
            // block that has no reference now can never get one.
            let mut references = job.references(selection.clone(), job.limits.memory).await?;
            for id in selection.listed.range(..references.end) {
                let referenced = references.containers.remove(id).unwrap_or_default();
                candidates.entry(*id).and_modify(|found| {
                    found.damage.intersect(&referenced.needed);
                    referenced.remove_from(&mut found.orphans);
                });
            }
            selection.skip_to(references.end);
        }
        // ORDER: a deleted block passes from the OM's queue to the SCM's log and then becomes a tombstone. Looking in
        // this order cannot miss it.
        let ids: Vec<u64> = candidates.iter().filter(|(_, it)| !it.orphans.is_empty()).map(|(id, _)| *id).collect();
        let mut done = 0;
        while done < ids.len() {
            for record in cluster::records(&*job.service.shared.scm, &ids[done..]).await? {
                done += 1;
                if let Some(found) = candidates.get_mut(&record.id()) {
                    job.confirm_orphans(record, found).await?;
                }
            }
        }
        Ok(())
    }

    /// Recounts the owners of the doubtful blocks, and keeps those whose counts are wrong.
    async fn count_owners(&mut self, candidates: &mut BTreeMap<u64, ContainerFindings>) -> Result<(), Error> {
        let mut wrong: BTreeMap<u64, LocalSet> = BTreeMap::new();
        let mut blocks = next_miscounted(candidates, &[], self.job.limits.memory);
        while !blocks.is_empty() {
            let next = next_miscounted(candidates, &blocks, self.job.limits.memory);
            for miscount in self.job.scan(move |view| Ok(owners::recount(view, &blocks)?)).await? {
                wrong.entry(miscount.block.container().get()).or_default().insert(miscount.block.local(), 1);
                let findings = miscount.findings();
                self.add_counters(findings.len() as u64, findings);
            }
            blocks = next;
        }
        for (id, found) in candidates {
            found.miscounted = wrong.remove(id).unwrap_or_default();
            if !found.miscounted.is_empty() && found.cause.is_empty() {
                found.add_cause("the owners of blocks are miscounted");
            }
        }
        Ok(())
    }

    fn add_findings(&mut self, id: u64, found: ContainerFindings) {
        if found.is_empty() {
            return self.set_recheck(id, false);
        }
        let summary = found.summary(id);
        let totals = &mut self.totals;
        totals.containers_with_findings += 1;
        totals.lost_blocks += summary.lost_blocks;
        totals.unavailable_blocks += summary.unavailable_blocks;
        totals.suspect_blocks += summary.suspect_blocks;
        totals.orphan_blocks += summary.orphan_blocks;
        totals.orphan_bytes += summary.orphan_bytes;
        if self.containers.len() < DETAILS_MAX {
            self.containers.push(summary);
        }
        if self.findings_size > self.job.limits.memory {
            self.is_truncated = true;
            self.findings.has_dropped_miscounts |= !found.miscounted.is_empty();
            return;
        }
        self.findings_size += found.size();
        self.findings.containers.insert(id, found);
    }

    async fn count_usage(&mut self) -> Result<(), Error> {
        self.report(FsckPhase::Counters);
        // ORDER: read this first, so that a repair that overlaps the recount makes this check's repair fail.
        self.findings.repairs = self.job.scan(|view| Ok(fsck::repairs(view)?)).await?;
        let mut after = self.progress.last_bucket.clone();
        loop {
            let mut errors = std::mem::take(&mut self.findings.usage);
            let limits = self.job.service.shared.config.internal_limits;
            let recount = move |rows: &dyn Read| {
                let view = NamespaceView::uncached(rows).with_limits(limits);
                Ok((recount_buckets(&view, &after, &mut errors)?, errors))
            };
            let (recounted, errors) = self.job.scan(recount).await?;
            self.findings.usage = errors;
            let Some(last) = recounted.last else { return Ok(()) };
            self.add_counters(recounted.wrong_count, recounted.wrong);
            if self.findings.usage.is_empty() {
                self.progress.last_bucket = last.clone();
            }
            after = last;
            self.save_progress().await;
        }
    }

    async fn count_tallies(&mut self) -> Result<(), Error> {
        for tally in Tally::ALL {
            let wrong = self.job.scan(move |view| tally.check(view)).await?;
            self.findings.tallies.extend((!wrong.is_empty()).then_some(tally));
            self.add_counters(wrong.len() as u64, wrong);
        }
        let wrong = Vec::from_iter(self.job.scan(|view| Ok(owners::check_copied_bytes(view)?)).await?);
        self.add_counters(wrong.len() as u64, wrong);
        Ok(())
    }

    fn add_counters(&mut self, count: u64, first: Vec<FsckCounter>) {
        self.totals.drifted_counters += count;
        self.counters.extend(first.into_iter().take(DETAILS_MAX - self.counters.len()));
    }

    async fn finish(mut self) -> Result<(), Error> {
        let service = self.job.service;
        let run = self.job.run;
        let findings = Arc::new(std::mem::take(&mut self.findings));
        if findings.containers.values().any(|found| !found.damage.is_empty()) {
            let damaged = findings.clone();
            let limits = service.shared.config.internal_limits;
            let count = move |rows: &dyn Read| count_keys(&NamespaceView::uncached(rows).with_limits(limits), &damaged);
            self.totals.affected_keys = self.job.scan(count).await?;
        }
        let is_saved = fsck::progress(&service.shared.log.view()).map_err(|error| store(&error))?.is_some();
        if is_saved && run.scope.is_empty() {
            self.store_progress(None).await;
        }
        let totals = self.totals();
        let truncated = self.is_truncated || findings.usage.is_truncated();
        *run.findings.lock() = findings;
        run.update(|status| {
            status.totals = Some(totals);
            status.truncated = truncated;
            status.finished_ms = service.shared.now_ms();
            status.containers = self.containers;
            status.counters = self.counters;
        });
        Ok(())
    }

    fn totals(&self) -> FsckTotals {
        let ProgressRow { keys, blocks, containers, containers_partly_listed, .. } = self.progress;
        FsckTotals { keys, blocks, containers, containers_partly_listed, ..self.totals }
    }

    fn report(&self, phase: FsckPhase) {
        self.job.run.update(|status| (status.phase, status.totals) = (phase.into(), Some(self.totals())));
    }

    async fn save_progress(&mut self) {
        let now = self.job.service.shared.env.clock.boot();
        if let Some(recheck) = self.recheck.as_ref().filter(|_| now >= self.saved_at + self.job.limits.save_interval) {
            let row = ProgressRow { recheck: recheck.iter().copied().collect(), ..self.progress.clone() };
            self.saved_at = now;
            self.store_progress(Some(row)).await;
        }
    }

    /// An OM that is behind or whose disk is full can still be checked, so a failure does not end the check.
    async fn store_progress(&self, row: Option<ProgressRow>) {
        let service = self.job.service;
        if service.shared.can_run_background_work().await
            && let Err(error) = service.shared.log.propose_internal(Command::Fsck(FsckCommand::SaveProgress(row))).await
        {
            tracing::warn!(%error, "failed to save the progress of fsck; a resumed check repeats more work");
        }
    }
}

/// The result of recounting some buckets.
#[derive(Default)]
struct Recounted {
    /// The row key of the last bucket, or `None` if no bucket was left.
    last: Option<Bytes>,
    /// The first wrong counters.
    wrong: Vec<FsckCounter>,
    wrong_count: u64,
}

fn recount_buckets(view: &NamespaceView<'_>, after: &[u8], errors: &mut UsageErrors) -> Result<Recounted, CoreError> {
    let mut recounted = Recounted::default();
    let buckets = view.scan(bucket::TABLE, Bound::Excluded(after), Bound::Unbounded, Direction::Forward)?;
    for entry in buckets.take(BUCKETS_PER_SCAN) {
        let (row_key, value) = entry?;
        errors.check_bucket(view, &row_key, &decode::<BucketRow>(bucket::TABLE, value)?, &mut |counter| {
            recounted.wrong_count += 1;
            if recounted.wrong.len() < DETAILS_MAX {
                recounted.wrong.push(counter);
            }
        })?;
        recounted.last = Some(row_key);
    }
    Ok(recounted)
}

fn count_keys(view: &NamespaceView<'_>, findings: &Findings) -> Result<u64, CoreError> {
    let mut count = 0;
    let mut cursor = Bytes::new();
    loop {
        let page = keys::page(view, None, &cursor, &|block| findings.state(block))?;
        count += page.keys.len() as u64;
        cursor = page.cursor;
        if cursor.is_empty() {
            return Ok(count);
        }
    }
}
