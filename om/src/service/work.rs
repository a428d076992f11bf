//! The handlers for conversions and for the gateways' workers, and the leases of the workers.
//!
//! Leases exist only in the leader's memory. Losing them costs at most a duplicate copy, because the core checks each
//! commit against the rows. A follower knows neither leases nor workers, so it redirects even the reads.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::{BucketId, ClientId};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_proto::scm::v1::WriteTolerance;

use super::prefetch::dry_run_stamp;
use super::stopped_jobs::{FailedLogs, JobId};
use super::{Context, WorkService, reply};
use crate::core::command::{Address, Command, CommandRequest, RewriteWork, WorkCommand};
use crate::core::work::held::{Holds, shared_bytes_max};
use crate::core::work::progress::{self, Time};
use crate::core::work::queue::{self, Acknowledgment, Demand, Offer};
use crate::core::{CoreError, NamespaceView, check_commit, find_bucket};
use crate::log::Log;
use crate::prepare::convert;
use crate::tables::meta::{self, GlobalCounter};

/// LIMIT: items in one response to `LeaseWork`.
const BATCH_MAX: u32 = 64;
/// LIMIT: leases of all workers.
const LEASES_MAX: usize = 4096;
/// The TTL of a lease.
const LEASE: Duration = Duration::from_secs(30);
/// How long a worker waits after it has found no work.
const POLL: Duration = Duration::from_secs(1);
/// How long nothing is leased for a replication after a worker has found too few datanodes for it.
const OUTAGE_PAUSE: Duration = Duration::from_secs(10);
/// The time without a call of a worker after which the OM reports that there is none.
const WORKER_TIMEOUT: Duration = Duration::from_secs(60);
/// LIMIT: the percentage of the usable capacity that copies leave free for clients and for repair.
const RESERVED_PERCENT: u64 = 5;
/// The advice if a smaller copy does not fit because the old blocks would stay.
const HELD_REMEDY: &str =
    "a backup, a restore, a snapshot or another key keeps the old data, so add disks or wait until that ends";

/// Returns the bytes of objects that copies may still write with a replication.
pub(super) const fn free_beyond_reserve(space: &WriteTolerance) -> u64 {
    space.usable_free.saturating_sub(space.usable_capacity / 100 * RESERVED_PERCENT)
}

struct Lease {
    holder: ClientId,
    expires: Duration,
    /// Unknown if an earlier leader issued the lease.
    replication: Option<Replication>,
    /// The object's length, or 0 if an earlier leader issued the lease.
    length: u64,
}

#[derive(Default)]
struct Leases {
    /// The leases by the keys of their rows.
    rows: BTreeMap<Bytes, Lease>,
    /// The end of the pause of each replication that cannot be written.
    paused: BTreeMap<Replication, Duration>,
    next_bucket: u64,
}

impl Leases {
    fn expire(&mut self, now: Duration) {
        self.rows.retain(|_, lease| lease.expires > now);
        self.paused.retain(|_, until| *until > now);
    }
}

/// The result of a scan of all buckets. It is reused for a millisecond per bucket, so that polling costs the same in a
/// cluster of any size.
struct BucketScan<T> {
    expires: Duration,
    result: T,
}

/// What the leader knows about the work beyond its rows.
#[derive(Default)]
pub(crate) struct Workers {
    /// The lock is held while rows are chosen, so that concurrent requests get different ones.
    leases: tokio::sync::Mutex<Leases>,
    /// A term, and when this member last heard from a worker in it or first noticed the term.
    last_seen: parking_lot::Mutex<Option<(u64, Duration)>>,
    progress_scan: tokio::sync::Mutex<Option<BucketScan<om::WorkSummary>>>,
    /// The jobs that had stopped at the last scan.
    job_scan: tokio::sync::Mutex<Option<BucketScan<Vec<JobId>>>>,
    pub failed_logs: FailedLogs,
}

impl Workers {
    /// Returns whether a client has leased work.
    pub(super) async fn is_working(&self, client: ClientId) -> bool {
        self.leases.lock().await.rows.values().any(|lease| lease.holder == client)
    }
}

impl<L: Log> WorkService<L> {
    fn work_time(&self) -> Time {
        let time = self.shared.time();
        Time { now_ms: time.now_ms, expiry_ms: time.expiry_ms }
    }

    fn note_worker(&self) {
        *self.workers.last_seen.lock() = Some((self.shared.log.state().term, self.shared.env.clock.boot()));
    }

    fn has_workers(&self) -> bool {
        let term = self.shared.log.state().term;
        let now = self.shared.env.clock.boot();
        let mut last_seen = self.workers.last_seen.lock();
        last_seen.take_if(|(seen_in, _)| *seen_in != term);
        now.saturating_sub(last_seen.get_or_insert((term, now)).1) < WORKER_TIMEOUT
    }

    /// Returns whether the work must pause. It continues on a full disk, because it may move blocks off that disk, but
    /// it must not cause the reserve to be released, which deletes need.
    pub(crate) async fn lacks_space_for_work(&self) -> Result<bool, Error> {
        let disk = self.shared.env.disk.clone();
        let data = self.shared.config.data.clone();
        // The group logs the error if the free space is unknown.
        let space = self.shared.read_blocking(move |_| Ok(disk.space(&data).ok())).await?;
        Ok(space.is_some_and(|space| space.available < self.shared.config.disk_reserve.get()))
    }

    pub(super) async fn start_conversion(
        &self,
        context: &Context<'_>,
        request: om::StartConversion,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let replication = match &*request.replication {
            "" => None,
            requested => Some(self.shared.config.bucket_replication(requested)?),
        };
        let start = WorkCommand::StartConversion {
            address: address.clone(),
            replication,
            copy_retained: request.copy_retained,
        };
        self.shared.propose_change(context, Command::Work(start)).await?;
        self.bucket_work(context, address).await
    }

    pub(super) async fn cancel_conversion(
        &self,
        context: &Context<'_>,
        request: om::CancelConversion,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        self.shared.propose_change(context, Command::Work(WorkCommand::CancelConversion(address.clone()))).await?;
        self.bucket_work(context, address).await
    }

    pub(super) async fn get_bucket_work(
        &self,
        context: &Context<'_>,
        request: om::GetBucketWork,
    ) -> Result<Bytes, Error> {
        self.shared.log.require_leader().await?;
        self.bucket_work(context, convert::address(request.bucket)?).await
    }

    pub(super) async fn get_work_summary(&self) -> Result<Bytes, Error> {
        self.shared.log.require_leader().await?;
        Ok(reply(Op::WorkSummary(self.work_summary().await?)))
    }

    async fn bucket_work(&self, context: &Context<'_>, address: Address) -> Result<Bytes, Error> {
        let bucket = address.clone();
        let time = self.work_time();
        let read = self.shared.read_blocking(move |view| {
            let work = progress::of_bucket(view, &bucket, time)?;
            let row = find_bucket(view, &bucket)?;
            let is_pinned = Holds::read(view)?.keep_bucket(&row);
            Ok((om::BucketWork { is_pinned, shared_bytes_max: shared_bytes_max(view, &row)?, ..work }, row))
        });
        let (mut work, bucket) = read.await?;
        let caller = context.caller();
        if caller.admin || caller.is(&bucket.owner) {
            work.other_authors = self.access.other_authors(&caller, address).await?;
        } else {
            for problem in &mut work.problems {
                (problem.key, problem.version) = Default::default();
                problem.cause.iter_mut().for_each(|cause| cause.message.clear());
            }
        }
        Ok(reply(Op::BucketWork(om::BucketWork { has_workers: self.has_workers(), ..work })))
    }

    /// Returns the time until which a scan of all buckets is reused.
    fn scan_expiry(&self) -> Result<Duration, CoreError> {
        let buckets = meta::get(&self.shared.log.view(), GlobalCounter::Buckets)?;
        Ok(self.shared.env.clock.boot() + Duration::from_millis(buckets))
    }

    /// Returns the progress of all buckets.
    pub(crate) async fn work_progress(&self) -> Result<om::WorkSummary, Error> {
        let mut scan = self.workers.progress_scan.lock().await;
        let mut summary = match scan.as_ref().filter(|scan| self.shared.env.clock.boot() < scan.expires) {
            Some(scan) => scan.result.clone(),
            None => {
                let time = self.work_time();
                let result = self.shared.read_blocking(move |view| progress::summary(view, time)).await?;
                scan.insert(BucketScan { expires: self.scan_expiry()?, result }).result.clone()
            }
        };
        let has_workers = self.has_workers();
        summary.buckets.iter_mut().for_each(|bucket| bucket.has_workers = has_workers);
        Ok(om::WorkSummary { has_workers, ..summary })
    }

    /// Returns the progress of all buckets, and the stopped jobs.
    pub(super) async fn work_summary(&self) -> Result<om::WorkSummary, Error> {
        let mut scan = self.workers.job_scan.lock().await;
        let known =
            scan.as_ref().filter(|scan| self.shared.env.clock.boot() < scan.expires).map(|scan| scan.result.clone());
        let stopped = match known {
            // An admin who has removed the cause of a stop must not be told that it persists.
            Some(jobs) => {
                drop(scan);
                self.stopped_among(jobs).await
            }
            None => {
                let stopped = self.stopped_among(self.all_jobs().await?).await;
                *scan = Some(BucketScan { expires: self.scan_expiry()?, result: stopped.keys().copied().collect() });
                drop(scan);
                stopped
            }
        };
        Ok(om::WorkSummary {
            stopped_jobs: self.stop_causes(stopped)?,
            missed_snapshots: self.shared.missed_snapshot_messages()?,
            ..self.work_progress().await?
        })
    }

    pub(super) async fn lease_work(&self, context: &Context<'_>, request: om::LeaseWork) -> Result<Bytes, Error> {
        if !(1..=BATCH_MAX).contains(&request.limit) {
            let text = format!("cannot lease {} items: the count must be between 1 and {BATCH_MAX}", request.limit);
            return Err(Error::invalid(text));
        }
        self.shared.log.require_leader().await?;
        // A fenced OM would refuse the commits.
        self.shared.admit_change().await?;
        self.note_worker();
        let lease_ms = LEASE.as_millis() as u64;
        if self.lacks_space_for_work().await? {
            let retry_after_ms = POLL.as_millis() as u64;
            return Ok(reply(Op::WorkLeased(om::WorkLeased { items: Vec::new(), lease_ms, retry_after_ms })));
        }
        let mut leases = self.workers.leases.lock().await;
        leases.expire(self.shared.env.clock.boot());
        let Time { now_ms, expiry_ms } = self.work_time();
        let demand = Demand {
            limit: LEASES_MAX.saturating_sub(leases.rows.len()).min(request.limit as usize),
            bytes_max: if request.bytes_max == 0 { u64::MAX } else { request.bytes_max },
            first_bucket: BucketId(leases.next_bucket),
            leased: leases.rows.keys().cloned().collect(),
            paused: leases.paused.keys().copied().collect(),
            can_encrypt: request.can_encrypt,
            now_ms,
            expiry_ms,
        };
        let mut offer = self.shared.read_blocking(move |view| queue::offer(view, &demand)).await?;
        leases.next_bucket = offer.next_bucket;
        let in_flight = leases.rows.values().map(|lease| lease.length).sum();
        let holder = context.identity.client;
        let expires = self.shared.env.clock.boot() + LEASE;
        for (id, item) in offer.items.iter().filter_map(|item| Some((item.id.as_ref()?, item))) {
            let replication = Some(item.replication.parse()?);
            let length = item.length;
            leases.rows.insert(id.row.clone(), Lease { holder, expires, replication, length });
        }
        drop(leases);
        let refused = self.refuse_without_space(&mut offer, in_flight).await?;
        if !refused.is_empty() {
            self.report_work(context, om::ReportWork { running: Vec::new(), results: refused }).await?;
        }
        let retry_after = if offer.to_settle.is_empty() { POLL } else { Duration::ZERO };
        self.settle(offer.to_settle).await?;
        let retry_after_ms = retry_after.as_millis() as u64;
        Ok(reply(Op::WorkLeased(om::WorkLeased { items: offer.items, lease_ms, retry_after_ms })))
    }

    /// Removes the items from `offer` that would fill the cluster, and returns their failures. A copy that frees space
    /// may use the reserve, while more of it is left than waits for deletion. `in_flight` is the length of the objects
    /// that were already leased.
    async fn refuse_without_space(&self, offer: &mut Offer, mut in_flight: u64) -> Result<Vec<om::WorkResult>, Error> {
        let mut tolerances = BTreeMap::new();
        let mut refused = Vec::new();
        for item in std::mem::take(&mut offer.items) {
            let replication: Replication = item.replication.parse()?;
            let tolerance = match tolerances.entry(replication) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(slot) => slot.insert(self.blocks.write_tolerance(replication).await),
            };
            let is_in = |rows: &BTreeSet<Bytes>| item.id.as_ref().is_some_and(|id| rows.contains(&id.row));
            let is_shrinking = is_in(&offer.shrinking);
            let is_held = is_in(&offer.held);
            let free = |found: &WriteTolerance| match is_shrinking {
                true => found.usable_free.saturating_sub(offer.deleting_bytes).max(free_beyond_reserve(found)),
                false => free_beyond_reserve(found),
            };
            let error = match tolerance {
                Err(error) => Some(error.clone()),
                // The worker's first allocation fails with the exact cause.
                Ok(found) if found.fallback || !found.refusal.is_empty() => None,
                Ok(found) if free(found).saturating_sub(in_flight) >= item.length => {
                    in_flight += item.length;
                    None
                }
                Ok(_) => {
                    let reserve = format!(" beyond the {RESERVED_PERCENT} % that stay free for clients and repair");
                    let (reserve, remedy) = match (is_shrinking, is_held) {
                        (true, _) if offer.deleting_bytes > 0 => ("", "it waits until deleted blocks are freed"),
                        (true, _) => ("", "add disks or delete data"),
                        (_, true) => (&*reserve, HELD_REMEDY),
                        _ => (&*reserve, "add disks or delete data"),
                    };
                    let text = format!("no space for a copy with {replication}{reserve}; {remedy}");
                    Some(Error::new(ErrorCode::DiskFull, text))
                }
            };
            match error {
                Some(error) => refused.push(om::WorkResult { id: item.id, error: Some(error.into()) }),
                None => offer.items.push(item),
            }
        }
        Ok(refused)
    }

    async fn settle(&self, acknowledgments: Vec<Acknowledgment>) -> Result<(), Error> {
        if !acknowledgments.is_empty() {
            self.shared.admit_change().await?;
            self.shared.log.propose_internal(Command::Work(WorkCommand::Settle(acknowledgments))).await?;
        }
        Ok(())
    }

    pub(super) async fn lookup_work(&self, context: &Context<'_>, request: om::LookupWork) -> Result<Bytes, Error> {
        let id = request.id.ok_or_else(|| Error::invalid("the request names no work item"))?;
        let holder = context.identity.client;
        let settings = self.shared.config.settings();
        let time = self.work_time();
        let read = self.shared.read_blocking(move |view| {
            let (details, replication) = queue::lookup(view, &id, time.expiry_ms)?;
            // A copy that would exceed a quota fails here, before the worker has read anything.
            let generation = details.info.generation;
            let blocks = Vec::new();
            let grants = Vec::new();
            let copy = RewriteWork { holder, id, encryption: None, generation, replication, blocks, grants };
            let uncached = NamespaceView::uncached(view).with_limits(view.limits);
            let request = CommandRequest::of_cluster(Command::Work(WorkCommand::Rewrite(copy)));
            check_commit(&settings, &uncached, dry_run_stamp(time.expiry_ms), request)?;
            Ok(details)
        });
        let details = read.await?;
        self.keys.locate_key(context, details, None, false).await
    }

    pub(super) async fn report_work(&self, context: &Context<'_>, request: om::ReportWork) -> Result<Bytes, Error> {
        let om::ReportWork { running, results } = request;
        let holder = context.identity.client;
        self.shared.log.require_leader().await?;
        self.note_worker();
        let results: Vec<_> = results
            .into_iter()
            .filter_map(|result| Some(Acknowledgment { id: result.id?, error: result.error.map(Error::from) }))
            .collect();
        let reported = results.clone();
        let read = self.shared.read_blocking(move |view| {
            let mut renewals = Vec::new();
            for id in running {
                renewals.push((queue::find_row(view, &id)?.is_some(), id));
            }
            // A commit has already removed its row, so most results need no command.
            let mut failures = Vec::new();
            for result in reported.into_iter().filter(|result| result.error.is_some()) {
                failures.extend(queue::find_row(view, &result.id)?.map(|_| result));
            }
            Ok((renewals, failures))
        });
        let (renewals, failures) = read.await?;
        self.shared.metrics.work_failures.increment(failures.len() as u64);
        // ORDER: a failed row must be delayed before its lease ends, or another worker would take it at once.
        self.settle(failures).await?;

        let mut leases = self.workers.leases.lock().await;
        let now = self.shared.env.clock.boot();
        leases.expire(now);
        for Acknowledgment { id, error } in results {
            if leases.rows.get(&id.row).is_some_and(|lease| lease.holder == holder)
                && let Some(replication) = leases.rows.remove(&id.row).and_then(|lease| lease.replication)
                && error.is_some_and(|error| error.code == ErrorCode::InsufficientDatanodes)
            {
                leases.paused.insert(replication, now + OUTAGE_PAUSE);
            }
        }
        let mut obsolete = Vec::new();
        for (exists, id) in renewals {
            let expires = now + LEASE;
            let has_space = leases.rows.len() < LEASES_MAX;
            match leases.rows.get_mut(&id.row) {
                Some(lease) if exists && lease.holder == holder => lease.expires = expires,
                None if exists && has_space => {
                    leases.rows.insert(id.row, Lease { holder, expires, replication: None, length: 0 });
                }
                _ => obsolete.push(id),
            }
        }
        Ok(reply(Op::WorkReported(om::WorkReported { obsolete })))
    }
}
