//! Takes the snapshots of a bucket's schedule, and deletes them again.
//!
//! In each period of a tier, a *tick* adds a slot for the snapshot that shows the bucket then. That is the last one
//! again if nothing has changed. A snapshot expires with its last slot, so the space of an idle bucket returns too.
//!
//! A slot ends only when the tier has enough newer ones, *and* enough confirmed time has passed. A clock that jumps,
//! or a long shutdown, therefore ends no more slots than one period does.

use std::collections::BTreeSet;
use std::ops::Bound;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::{S3_VOLUME, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::snapshot_schedule::Tier;
use ozone_proto::om::v1::{self as om, SnapshotOrigin, SnapshotSchedule, om_response::Op};
use ozone_proto::schedule::KEEP_MAX;

use super::history::has_changes_since;
use super::snapshot;
use crate::core::buckets::{link, volume as volumes};
use crate::core::command::{Address, Caller};
use crate::core::transaction::{Tx, bucket_address, empty_response, volume_not_found};
use crate::core::{CoreError, Hint, restore};
use crate::migrate;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::schedule::{self as table, ScheduleRow, Slot, TierRow};
use crate::tables::volume::{self, VolumeRow};
use crate::tables::{decode, encode, site, usage};

/// Starts the names of scheduled snapshots.
const PREFIX: &str = "auto-";
/// LIMIT: the slots of a tier. They exceed the schedule only while the time is not confirmed.
const SLOTS_MAX: usize = 2 * KEEP_MAX as usize;
/// A snapshot counts as missed once it is this late, or once its period has ended.
const GRACE_MS: u64 = 15 * 60 * 1000;

/// The holder of a schedule.
#[derive(Clone, Debug)]
pub enum ScheduleOf {
    /// The default for the buckets of a volume.
    Volume(VolumeName),
    /// A bucket, or the source of a link.
    Bucket(Address),
}

fn volume_default(view: &dyn Read, volume: &str) -> Result<Option<SnapshotSchedule>, CoreError> {
    Ok(volume::get(view, volume)?.and_then(|row| row.snapshot_schedule))
}

/// Returns the schedule that applies to a bucket.
fn effective(view: &dyn Read, bucket: &BucketRow) -> Result<Option<SnapshotSchedule>, CoreError> {
    let address = bucket_address(view, BucketId(bucket.id))?.filter(|_| bucket.link.is_none());
    let Some(address) = address else { return Ok(None) };
    let default = volume_default(view, address.volume.as_str())?;
    Ok(SnapshotSchedule::effective(bucket.snapshot_schedule.as_ref(), default.as_ref()))
}

/// Returns whether only admins may delete or rename the bucket's scheduled snapshots.
pub(super) fn is_protected(view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
    Ok(effective(view, bucket)?.is_some_and(|schedule| schedule.is_protected))
}

/// Checks that the caller may replace or end `schedule`, which is that of `subject`.
fn check_change(
    caller: &Caller,
    schedule: Option<&SnapshotSchedule>,
    subject: impl std::fmt::Display,
) -> Result<(), Error> {
    if caller.admin || !schedule.is_some_and(|schedule| schedule.is_protected) {
        return Ok(());
    }
    let text = format!("an admin has set the snapshot schedule of {subject}; only an admin may change or end that");
    Err(Error::new(ErrorCode::PermissionDenied, text))
}

/// Checks that the caller may delete a bucket, which ends its own schedule. An exemption protects nothing.
pub(crate) fn check_delete(caller: &Caller, address: &Address, bucket: &BucketRow) -> Result<(), Error> {
    let own = bucket.snapshot_schedule.as_ref().filter(|own| !own.is_exemption());
    check_change(caller, own, format_args!("bucket `{address}`"))
}

/// Sets or removes a schedule.
pub(crate) fn set(tx: &mut Tx<'_>, of: &ScheduleOf, schedule: Option<SnapshotSchedule>) -> Result<Op, CoreError> {
    let snapshot_schedule = schedule.map(|schedule| SnapshotSchedule { is_protected: tx.caller.admin, ..schedule });
    let info = match of {
        ScheduleOf::Volume(name) => {
            let row = match volume::get(tx.view, name.as_str())? {
                Some(row) => row,
                // The S3 volume appears with its first bucket, which should get the schedule too.
                None if name.as_str() == S3_VOLUME => volumes::new_row(tx, name, ""),
                None => return Err(volume_not_found(name.as_str()).into()),
            };
            tx.caller.require_owner(&row.owner, format_args!("volume `{name}`"))?;
            check_change(&tx.caller, row.snapshot_schedule.as_ref(), format_args!("volume `{name}`"))?;
            if snapshot_schedule.is_none() && row.snapshot_schedule.is_none() {
                return Err(Error::invalid(format!("volume `{name}` has no default snapshot schedule")).into());
            }
            volumes::put(tx, name, &VolumeRow { snapshot_schedule: snapshot_schedule.clone(), ..row });
            tx.hints.push(Hint::Schedules(None));
            volume_info(snapshot_schedule)
        }
        ScheduleOf::Bucket(address) => {
            let (source, row) = link::follow(tx.view, address)?;
            tx.caller.require_owner(&row.owner, format_args!("bucket `{address}`"))?;
            check_change(&tx.caller, row.snapshot_schedule.as_ref(), format_args!("bucket `{address}`"))?;
            match &snapshot_schedule {
                Some(new) if new.is_exemption() => check_exemption(tx, address)?,
                None if row.snapshot_schedule.is_none() => {
                    return Err(nothing_to_remove(address, effective(tx.view, &row)?.is_some()).into());
                }
                _ => {}
            }
            let row = BucketRow { snapshot_schedule, ..row };
            tx.put_bucket(&row)?;
            tx.hints.push(Hint::Schedules(Some(BucketId(row.id))));
            bucket_info(tx.view, source.as_ref().unwrap_or(address), row, tx.stamp.now_ms)?
        }
    };
    Ok(Op::SnapshotSchedule(info))
}

fn check_exemption(tx: &Tx<'_>, address: &Address) -> Result<(), Error> {
    if !tx.caller.admin {
        let text = format!("only an admin may exempt bucket `{address}` from snapshot schedules");
        return Err(Error::new(ErrorCode::PermissionDenied, text));
    }
    migrate::require_finalized(tx.stamp.layout, migrate::EXEMPTION)
}

fn nothing_to_remove(address: &Address, has_default: bool) -> Error {
    Error::invalid(if has_default {
        format!(
            "bucket `{address}` has no snapshot schedule of its own; to end its volume's default for it, an admin can \
             run `ozone sh snapshot schedule exempt {address}`"
        )
    } else {
        format!("bucket `{address}` has no snapshot schedule")
    })
}

fn volume_info(own: Option<SnapshotSchedule>) -> om::SnapshotScheduleInfo {
    om::SnapshotScheduleInfo { effective: own.clone(), own, ..Default::default() }
}

fn bucket_info(
    view: &dyn Read,
    address: &Address,
    row: BucketRow,
    now_ms: u64,
) -> Result<om::SnapshotScheduleInfo, CoreError> {
    let volume_default = volume_default(view, address.volume.as_str())?;
    let effective = SnapshotSchedule::effective(row.snapshot_schedule.as_ref(), volume_default.as_ref());
    let state = table::get(view, BucketId(row.id))?;
    let next_ms = effective.as_ref().map_or(0, |it| Deadline::of(it, &state, now_ms, now_ms).due_ms.max(now_ms));
    Ok(om::SnapshotScheduleInfo {
        own: row.snapshot_schedule,
        volume_default,
        effective,
        next_ms,
        ..Default::default()
    })
}

/// Describes a schedule. For a bucket, also returns its ID.
pub(crate) fn info(
    view: &dyn Read,
    of: &ScheduleOf,
    now_ms: u64,
) -> Result<(om::SnapshotScheduleInfo, Option<BucketId>), CoreError> {
    match of {
        ScheduleOf::Volume(name) => match volume::get(view, name.as_str())? {
            None if name.as_str() != S3_VOLUME => Err(volume_not_found(name.as_str()).into()),
            row => Ok((volume_info(row.and_then(|row| row.snapshot_schedule)), None)),
        },
        ScheduleOf::Bucket(address) => {
            let (source, row) = link::follow(view, address)?;
            let id = BucketId(row.id);
            Ok((bucket_info(view, source.as_ref().unwrap_or(address), row, now_ms)?, Some(id)))
        }
    }
}

/// Returns the buckets that have a schedule or an exemption.
pub(crate) fn buckets(view: &dyn Read) -> Result<Vec<BucketId>, CoreError> {
    let mut found = Vec::new();
    for entry in view.scan_prefix(volume::TABLE, &[], Bound::Unbounded)? {
        let (name, value) = entry?;
        let has_default = decode::<VolumeRow>(volume::TABLE, value)?.snapshot_schedule.is_some();
        let prefix = bucket::prefix(&String::from_utf8_lossy(&name));
        for entry in view.scan_prefix(bucket::TABLE, &prefix, Bound::Unbounded)? {
            let row: BucketRow = decode(bucket::TABLE, entry?.1)?;
            if row.link.is_none() && (has_default || row.snapshot_schedule.is_some()) {
                found.push(BucketId(row.id));
            }
        }
    }
    Ok(found)
}

/// Any other period is a new one, so that snapshots continue after a clock was set back.
fn lacks_slot(tier: &Tier, slots: &[Slot], now_ms: u64) -> bool {
    slots.last().is_none_or(|slot| slot.period != tier.period(now_ms))
}

/// The times of a bucket's next tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Deadline {
    /// The time from which the tick is due.
    pub due_ms: u64,
    /// The time from which its snapshot counts as missed.
    pub missed_ms: u64,
}

impl Deadline {
    /// Derives the times from the last slot of each tier. A tier without a slot in the past is due since `noticed_ms`.
    fn of(schedule: &SnapshotSchedule, state: &ScheduleRow, now_ms: u64, noticed_ms: u64) -> Self {
        schedule.tiers.iter().fold(Self { due_ms: u64::MAX, missed_ms: u64::MAX }, |first, tier| {
            let last = state.slots(tier.interval_ms).last().filter(|slot| slot.period <= tier.period(now_ms));
            let due_ms = last.map_or_else(|| noticed_ms.min(now_ms), |slot| tier.start_ms(slot.period + 1));
            let missed_ms = due_ms.saturating_add(tier.interval_ms.min(GRACE_MS));
            Self { due_ms: first.due_ms.min(due_ms), missed_ms: first.missed_ms.min(missed_ms) }
        })
    }
}

/// What a bucket's schedule needs now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// A command [`advance`], for a tick.
    Tick,
    /// A command [`advance`], which deletes this snapshot.
    Expiry(u64),
    /// A tick is due, but the bucket is a mirror in the middle of a round.
    EndOfRound,
    /// Nothing until the next tick is due.
    Nothing,
}

/// A bucket that has a schedule, or an exemption.
struct Scheduled {
    bucket: BucketRow,
    schedule: SnapshotSchedule,
    state: ScheduleRow,
}

impl Scheduled {
    fn get(view: &dyn Read, id: BucketId) -> Result<Option<Self>, CoreError> {
        let Some(bucket) = bucket::by_id(view, id)? else { return Ok(None) };
        let exemption = || bucket.snapshot_schedule.clone().filter(SnapshotSchedule::is_exemption);
        let Some(schedule) = effective(view, &bucket)?.or_else(exemption) else { return Ok(None) };
        let mut state = table::get(view, id)?;
        if schedule.is_exemption() {
            // No tick will come, so all slots end now.
            let ended = BTreeSet::from_iter(state.snapshots());
            state.expired.extend(ended);
            state.tiers.clear();
        }
        Ok(Some(Self { bucket, schedule, state }))
    }

    fn need(&self, view: &dyn Read, now_ms: u64) -> Result<Need, CoreError> {
        // Deletes come first. On an overloaded OM a tick is always due, so they would otherwise never run.
        for &sequence in &self.state.expired {
            if restore::reader_of(view, &self.bucket, sequence)?.is_none() {
                return Ok(Need::Expiry(sequence));
            }
        }
        if Deadline::of(&self.schedule, &self.state, now_ms, now_ms).due_ms > now_ms {
            return Ok(Need::Nothing);
        }
        let is_in_round =
            self.bucket.site.is_some() && site::get(view, BucketId(self.bucket.id))?.mirror.incoming.is_some();
        Ok(if is_in_round { Need::EndOfRound } else { Need::Tick })
    }

    /// Returns the snapshot that shows the bucket as it is, after creating it if necessary, or 0 if it is empty.
    fn current_snapshot(&self, tx: &mut Tx<'_>) -> Result<u64, CoreError> {
        let id = BucketId(self.bucket.id);
        if usage::get(tx.view, id, DirectoryId::ROOT)?.is_empty() {
            return Ok(0);
        }
        let last = self.state.snapshots().max().unwrap_or(0);
        if let Some((_, row)) = snapshot::automatic(tx.view, id, last, SnapshotOrigin::Schedule)?
            && !has_changes_since(tx.view, &self.bucket, &row)?
        {
            return Ok(last);
        }
        snapshot::create_automatic(tx, self.bucket.clone(), PREFIX, SnapshotOrigin::Schedule, &[])?;
        Ok(tx.stamp.sequence)
    }

    fn tick(&self, tx: &mut Tx<'_>) -> Result<ScheduleRow, CoreError> {
        let snapshot = self.current_snapshot(tx)?;
        let now_ms = tx.stamp.now_ms;
        let mut state = ScheduleRow { tiers: Vec::new(), expired: self.state.expired.clone() };
        for tier in &self.schedule.tiers {
            let period = tier.period(now_ms);
            let mut slots = self.state.slots(tier.interval_ms).to_vec();
            if lacks_slot(tier, &slots, now_ms) {
                slots.push(Slot { period, snapshot });
            }
            // A slot that a wrong clock has dated in the future starts again now.
            slots.iter_mut().for_each(|slot| slot.period = slot.period.min(period));
            let confirmed = tier.period(tx.expiry_ms);
            let surplus = &slots[..slots.len().saturating_sub(tier.keep as usize)];
            let ended = surplus.iter().take_while(|slot| slot.period + u64::from(tier.keep) <= confirmed).count();
            slots.drain(..ended);
            if slots.len() > SLOTS_MAX {
                let text = "too many snapshots wait for the cluster's time; run `ozone admin om time confirm`";
                return Err(Error::new(ErrorCode::TooManySnapshots, text).into());
            }
            state.tiers.push(TierRow { interval_ms: tier.interval_ms, slots });
        }
        let needed = BTreeSet::from_iter(state.snapshots());
        state.expired.extend(BTreeSet::from_iter(self.state.snapshots()).difference(&needed));
        Ok(state)
    }
}

/// Returns what a bucket's schedule needs at `now_ms`, and its deadline, or `None` if it has no schedule. The rows do
/// not say since when a new tier applies, so `noticed_ms` is the time at which the caller first found a tick due.
pub(crate) fn need(
    view: &dyn Read,
    id: BucketId,
    now_ms: u64,
    noticed_ms: u64,
) -> Result<Option<(Need, Deadline)>, CoreError> {
    let Some(scheduled) = Scheduled::get(view, id)? else { return Ok(None) };
    Ok(Some((scheduled.need(view, now_ms)?, Deadline::of(&scheduled.schedule, &scheduled.state, now_ms, noticed_ms))))
}

/// Takes the step that a bucket's schedule needs, if any. A command can create or delete only one snapshot.
pub(crate) fn advance(tx: &mut Tx<'_>, id: BucketId) -> Result<Op, CoreError> {
    let Some(scheduled) = Scheduled::get(tx.view, id)? else { return Ok(empty_response()) };
    let state = match scheduled.need(tx.view, tx.stamp.now_ms)? {
        Need::Tick => scheduled.tick(tx)?,
        Need::Expiry(sequence) => {
            let Scheduled { bucket, mut state, .. } = scheduled;
            snapshot::delete_automatic(tx, bucket, sequence, SnapshotOrigin::Schedule)?;
            state.expired.retain(|expired| *expired != sequence);
            state
        }
        Need::EndOfRound | Need::Nothing => return Ok(empty_response()),
    };
    tx.batch.put(table::TABLE, table::key(id), encode(&state));
    Ok(empty_response())
}
