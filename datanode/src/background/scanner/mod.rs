//! The scanner: slowly and repeatedly reads all replicas of a disk volume, open ones included. Without it, corruption
//! in data that is never read would go unnoticed until no healthy replica is left to repair from.
//!
//! Two scans run concurrently. While both have work, each gets half of the time:
//! - The **metadata** scan runs every few hours. It checks each replica's manifest and that its segments exist. Within
//!   a budget of reads, it also checks that each block's record has the location and header that the index lists. The
//!   next pass continues that check where the budget ran out.
//! - The **data** scan runs every few days. It verifies every byte, at the rate that [`ScanPass::plan`] chooses.
//!   Between two passes, it reads the replicas that close.
//!
//! A suspect block is handed to the maintenance thread as if a reader had reported it. That thread verifies the block
//! again while no segments move, and rebuilds its index rows from the records. If that does not help, it quarantines
//! the replica, and the SCM replaces it. A corrupt manifest is rewritten from the state in memory.

mod pass;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ozone_common::Error;
use ozone_common::id::ContainerId;
use ozone_common::media::Media;

use self::pass::{Pass, Step};
use crate::disk_error::is_transient;
use crate::format::manifest::Corruption;
use crate::replica::registry::Shared;
use crate::replica_state::{Phase, Removal, Replica, segment_name};
use crate::segment::read::RecordReader;
use crate::segment::verify::{HEADER_READ_BYTES, Verifier, VerifyDepth};
use crate::throttle::{BandwidthLimiter, ScanCost, ScanPass};
use crate::types::ScanStatus;
use crate::volume::DiskVolume;

/// Interval between checks for work while the scanner is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// A pass of the metadata scan may make at least this many reads of record headers, however short its interval is.
const HEADER_READS_MIN: u64 = 1000;

/// LIMIT: returns the bytes of record headers that one pass of the metadata scan may read. Each read may be a seek, and
/// one per second is about 1 % of what an HDD can do.
fn header_budget(media: Media, interval_ms: u64) -> u64 {
    let reads_per_second = if media == Media::Ssd { 20 } else { 1 };
    (interval_ms / 1000 * reads_per_second).max(HEADER_READS_MIN).saturating_mul(HEADER_READ_BYTES as u64)
}

/// The state of the metadata scan or the data scan.
struct Scan {
    checker: Verifier,
    pass: Pass,
}

/// Runs the metadata scan and the data scan of one disk volume.
pub(crate) struct Scanner {
    shared: Arc<Shared>,
    volume: Arc<DiskVolume>,
    metadata: Scan,
    data: Scan,
    /// How much more time the metadata scan has had than the data scan while both had work, in seconds.
    metadata_lead: f64,
    /// The rest of the [`header_budget`] of the current metadata pass.
    header_bytes_left: u64,
    /// The check of record headers continues after this container ID.
    headers_after: u64,
    cost: ScanCost,
    throttle: Throttle,
}

/// How long an HDD counts as busy after a transfer. Jobs read in bursts.
const BUSY_TTL: Duration = Duration::from_secs(30);

/// The bandwidth limit that both scans share.
struct Throttle {
    bandwidth: Arc<AtomicU64>,
    /// How many times slower the scans run while an HDD transfers blocks.
    busy_slowdown: AtomicU64,
    /// The boot-clock time until which the slowdown applies.
    busy_until: Duration,
    limiter: BandwidthLimiter,
    /// The bytes read so far.
    read_bytes: u64,
    /// The total length of the pauses so far.
    paused: Duration,
}

impl Throttle {
    /// Pauses for `bytes` that were read. Returns true if the scan must stop.
    fn pause(&mut self, shared: &Shared, volume: &DiskVolume, bytes: u64) -> bool {
        self.read_bytes += bytes;
        let now = shared.clock.boot();
        if volume.has_transfers.swap(false, Ordering::Relaxed) {
            self.busy_until = now + BUSY_TTL;
        }
        let is_busy = now < self.busy_until;
        let slowdown = if is_busy { self.busy_slowdown.load(Ordering::Relaxed) } else { 1 };
        let pause = self.limiter.pause_after(bytes * slowdown);
        self.paused += pause.unwrap_or_default();
        volume.is_out_of_use() || pause.is_some_and(|pause| shared.sleep_or_stop(pause))
    }
}

impl Scanner {
    pub(crate) fn new(shared: Arc<Shared>, volume: Arc<DiskVolume>) -> Self {
        let options = &shared.options;
        let new_scan = |depth, file, interval_ms| Scan {
            checker: Verifier::new(depth),
            pass: Pass::resume(&shared, &volume, file, interval_ms),
        };
        let bandwidth = Arc::new(AtomicU64::new(0));
        let limiter = BandwidthLimiter::following(bandwidth.clone());
        let scanner = Self {
            metadata: new_scan(VerifyDepth::Header, "scanned-metadata", options.metadata_scan_interval_ms),
            data: new_scan(VerifyDepth::All, "scanned", options.scan_interval_ms),
            metadata_lead: 0.0,
            header_bytes_left: header_budget(volume.media, options.metadata_scan_interval_ms),
            headers_after: 0,
            cost: ScanCost::default(),
            throttle: Throttle {
                bandwidth,
                busy_slowdown: AtomicU64::new(1),
                busy_until: Duration::ZERO,
                limiter,
                read_bytes: 0,
                paused: Duration::ZERO,
            },
            shared,
            volume,
        };
        scanner.set_bandwidth(Duration::ZERO);
        scanner
    }

    /// Runs until the store stops or the volume fails.
    pub(crate) fn run(mut self) {
        let task = self.shared.add_disk_task("scan", &self.volume);
        loop {
            let step = || self.step().inspect_err(|error| self.shared.handle_disk_error(&self.volume, error));
            let pause = if task.step_blocking(step) == Some(true) { Duration::ZERO } else { IDLE_INTERVAL };
            task.set_progress(&match self.data.pass.bytes_left() {
                0 => String::new(),
                bytes => format!("{} MiB left in this pass", bytes.div_ceil(1 << 20)),
            });
            if self.shared.sleep_or_stop(pause) || self.volume.is_out_of_use() {
                return;
            }
        }
    }

    /// Scans the next replica. Returns `false` if there is nothing to do for now.
    pub(crate) fn step(&mut self) -> Result<bool, Error> {
        let is_metadata_first = self.metadata_lead <= 0.0;
        for is_metadata in [is_metadata_first, !is_metadata_first] {
            let started = self.shared.clock.boot();
            let read_before = self.throttle.read_bytes;
            if !(if is_metadata { self.step_metadata()? } else { self.step_data()? }) {
                // An idle scan earns no credit for later.
                self.metadata_lead = 0.0;
                continue;
            }
            let elapsed = self.shared.clock.boot().saturating_sub(started);
            // Short pauses are postponed, so the elapsed time may not include them yet.
            let bandwidth = self.throttle.bandwidth.load(Ordering::Relaxed).max(1);
            let seconds = elapsed.as_secs_f64().max((self.throttle.read_bytes - read_before) as f64 / bandwidth as f64);
            self.metadata_lead += if is_metadata { seconds } else { -seconds };
            if is_metadata && self.data.pass.bytes_left() > 0 {
                self.cost.busy += elapsed;
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn step_metadata(&mut self) -> Result<bool, Error> {
        let Self { shared, volume, metadata, throttle, .. } = self;
        let replica = match metadata.pass.next_step(shared, volume) {
            Step::Scan(replica) => replica,
            Step::Began => {
                if self.header_bytes_left > 0 {
                    self.headers_after = 0;
                }
                self.header_bytes_left = header_budget(volume.media, shared.options.metadata_scan_interval_ms);
                return Ok(true);
            }
            Step::Ended => return Ok(true),
            Step::Idle => return Ok(false),
        };
        // The manifest and the directory take one read each.
        if throttle.pause(shared, volume, 2 * HEADER_READ_BYTES as u64) {
            return Ok(false);
        }
        let has_turn = self.header_bytes_left > 0 && replica.id.get() > self.headers_after;
        let read_before = throttle.read_bytes;
        if (has_turn || may_lack_segment(volume, &replica))
            && !verify(shared, volume, &replica, &mut metadata.checker, throttle)?
        {
            return Ok(false);
        }
        if has_turn {
            self.header_bytes_left = self.header_bytes_left.saturating_sub(throttle.read_bytes - read_before);
            self.headers_after = replica.id.get();
        }
        match shared.check_manifest(volume, &replica) {
            // The next pass retries.
            Err(error) if is_transient(&error) => {}
            checked => checked?,
        }
        metadata.pass.advance(shared, volume);
        Ok(true)
    }

    fn step_data(&mut self) -> Result<bool, Error> {
        let step = self.data.pass.next_step(&self.shared, &self.volume);
        if !matches!(step, Step::Idle) {
            self.publish(self.set_bandwidth(self.data.pass.elapsed(&self.shared)));
        }
        match step {
            Step::Scan(replica) => {
                let is_complete = self.scan_data(&replica)?;
                if is_complete {
                    self.data.pass.advance(&self.shared, &self.volume);
                }
                return Ok(is_complete);
            }
            Step::Began => {
                self.cost.decay();
                self.volume.newly_closed.lock().clear();
            }
            Step::Ended => _ = self.set_bandwidth(Duration::ZERO),
            Step::Idle => {
                let Some(id) = self.volume.newly_closed.lock().pop_first() else { return Ok(false) };
                if let Some(replica) = scannable(&self.shared, &self.volume, id) {
                    return self.scan_data(&replica);
                }
            }
        }
        Ok(true)
    }

    /// Verifies every byte of a replica, and measures the cost. Returns like [`verify`].
    fn scan_data(&mut self, replica: &Replica) -> Result<bool, Error> {
        let Self { shared, volume, data, throttle, cost, .. } = self;
        let started = shared.clock.boot();
        let read_before = throttle.read_bytes;
        let paused_before = throttle.paused;
        let is_complete = verify(shared, volume, replica, &mut data.checker, throttle)?;
        cost.live_bytes += data.checker.verified.1;
        cost.read_bytes += throttle.read_bytes - read_before;
        cost.busy += shared.clock.boot().saturating_sub(started).saturating_sub(throttle.paused - paused_before);
        Ok(is_complete)
    }

    /// Sets the bandwidth limit for a data pass that has run for `elapsed`, and returns the forecast for that pass.
    fn set_bandwidth(&self, elapsed: Duration) -> ScanStatus {
        let pass = ScanPass {
            media: self.volume.media,
            configured_bandwidth: self.shared.options.scan_bandwidth,
            interval: Duration::from_millis(self.shared.options.scan_interval_ms),
            elapsed,
            bytes_left: self.data.pass.bytes_left(),
            cost: self.cost,
        };
        let plan = pass.plan();
        self.throttle.bandwidth.store(plan.bandwidth, Ordering::Relaxed);
        self.throttle.busy_slowdown.store(plan.bandwidth / plan.busy_bandwidth.max(1), Ordering::Relaxed);
        ScanStatus { duration: plan.duration, is_behind: plan.is_behind }
    }

    fn publish(&self, status: ScanStatus) {
        let before = std::mem::replace(&mut *self.volume.scan_status.lock(), status);
        if status.is_behind && !before.is_behind {
            tracing::warn!(
                volume = %self.volume.path.display(),
                expected_hours = status.duration.as_secs() / 3600,
                "the scan for corruption cannot read this disk volume within `datanode.scan_interval`; \
                 raise that setting or `datanode.scan_bandwidth`"
            );
        }
    }
}

/// Returns a container's replica if it is on `volume`, and is neither corrupt nor being created or removed.
fn scannable(shared: &Shared, volume: &DiskVolume, id: ContainerId) -> Option<Arc<Replica>> {
    shared.get(id).filter(|replica| {
        let state = replica.state.lock();
        let is_settled = state.on_disk && !state.importing && state.removal == Removal::NotRequested;
        replica.volume == volume.number && is_settled && state.corruption.is_none()
    })
}

/// Returns whether a segment with live records may be missing. A concurrent compaction can cause a false alarm.
fn may_lack_segment(volume: &DiskVolume, replica: &Replica) -> bool {
    let segments = replica.totals.lock().segments.clone();
    // The verification that follows reports the error, if it persists.
    let Ok(names) = volume.disk.list(&replica.dir) else { return true };
    debug_assert!(names.is_sorted(), "a disk must list names in order");
    let mut live = segments.iter().filter(|(_, segment)| segment.row.live > 0);
    live.any(|(number, segment)| names.binary_search(&segment_name(*number, segment.paged)).is_err())
}

/// Verifies the final blocks of a replica. Returns `false` if the store or the volume stopped before the end.
fn verify(
    shared: &Shared,
    volume: &DiskVolume,
    replica: &Replica,
    checker: &mut Verifier,
    throttle: &mut Throttle,
) -> Result<bool, Error> {
    let is_closed = replica.state.lock().phase == Phase::Closed;
    let counts = volume.index.try_read_consistent(|| replica.totals.lock().counts).filter(|_| is_closed);
    let source = RecordReader { volume, replica };
    let scanned_bytes = metrics::counter!("ozone_datanode_scanned_bytes_total");
    let mut pace = |bytes| {
        scanned_bytes.increment(bytes);
        throttle.pause(shared, volume, bytes)
    };
    let mut is_intact = true;
    let is_complete = checker.verify_replica(&source, &source, &mut pace, |block, offset| {
        is_intact = false;
        // A read error is expected if the replica was removed during the scan.
        if shared.is_current(replica) {
            shared.schedule_verification(block, offset);
        }
    })?;
    // If the replica did not change during the scan and no update is in progress, the scan must have seen every block.
    let current = replica.totals.lock().counts;
    let is_unchanged = is_complete && is_intact && counts == Some(current) && shared.is_current(replica);
    if is_unchanged && checker.verified != (current.blocks, current.used) {
        let (blocks, bytes) = checker.verified;
        let reason = format!(
            "the index lists {blocks} blocks of {bytes} bytes; expected {} of {}",
            current.blocks, current.used
        );
        shared.quarantine(volume, replica, Corruption::in_index(reason));
    }
    Ok(is_complete)
}
