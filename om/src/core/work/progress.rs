//! Reports the progress of the work. All amounts come from counters.

use std::cmp::Reverse;
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, ConversionState};

use super::encryption;
use super::queue::find_task;
use crate::core::command::Address;
use crate::core::transaction::find_bucket;
use crate::core::versions::version;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::expiry::Item;
use crate::tables::work::{self, Amount, Lane, StateRow, WorkRow};
use crate::tables::{decode, key};

/// LIMIT: buckets that a summary describes.
const BUCKETS_MAX: usize = 100;
/// LIMIT: skipped rows, and failed rows, that are read for a bucket's problems and oldest row.
const SAMPLE_MAX: usize = 100;
/// LIMIT: problems that are reported for a bucket.
const PROBLEMS_MAX: usize = 5;

/// The time of a report.
#[derive(Clone, Copy)]
pub(crate) struct Time {
    pub now_ms: u64,
    /// The confirmed time, for lifecycle rules.
    pub expiry_ms: u64,
}

/// Returns the objects of a finished queue pass that it has left out, because snapshots retain them.
fn retained(bucket: &BucketRow, state: &StateRow) -> Amount {
    let unqueued = state.unconverted.minus(state.queued_conversions);
    let applies = state.is_converting && !state.has_passes() && bucket.last_snapshot != 0 && unqueued.keys != 0;
    if applies { unqueued } else { Amount::default() }
}

fn left(state: &StateRow) -> Amount {
    let conversions = if state.is_converting { state.unconverted } else { Amount::default() };
    state.queued().minus(state.queued_conversions).plus(conversions).plus(unqueued_encryptions(state))
}

fn unqueued_encryptions(state: &StateRow) -> Amount {
    state.unencrypted.unwrap_or_default().minus(state.queued_encryptions.unwrap_or_default())
}

/// Returns the unencrypted objects that are not queued, because nobody is known who may use the bucket's KMS key.
fn lacking_author(bucket: &BucketRow, state: &StateRow) -> Amount {
    if bucket.lacks_key_author { unqueued_encryptions(state) } else { Amount::default() }
}

const fn conversion(state: &StateRow) -> ConversionState {
    match state.is_converting {
        false if state.is_cancelled => ConversionState::Cancelled,
        false => ConversionState::None,
        true if state.count_cursor.is_none() && state.unconverted.keys == 0 => ConversionState::Done,
        true if state.has_passes() || state.ready.keys != 0 => ConversionState::Running,
        true => ConversionState::Waiting,
    }
}

const fn to_wire(Amount { keys, bytes }: Amount) -> Option<om::WorkAmount> {
    Some(om::WorkAmount { keys, bytes })
}

/// Adds a bucket's counters to `sum`.
fn add(sum: &mut om::WorkProgress, bucket: &BucketRow, state: &StateRow) {
    for (total, amount) in [
        (&mut sum.done, state.done),
        (&mut sum.left, left(state)),
        (&mut sum.skipped, state.skipped.plus(retained(bucket, state)).plus(lacking_author(bucket, state))),
        (&mut sum.failed, state.failed),
        (&mut sum.unconverted, state.unconverted),
        (&mut sum.below, state.below),
        (&mut sum.fallback, state.fallback),
        (&mut sum.unencrypted, state.unencrypted.unwrap_or_default()),
    ] {
        let om::WorkAmount { keys, bytes } = total.unwrap_or_default();
        *total = to_wire(Amount { keys, bytes }.plus(amount));
    }
    sum.is_counting |= state.count_cursor.is_some();
    sum.queued += state.queued().keys;
}

/// Returns the first rows of each lane.
fn sample(view: &dyn Read, bucket: BucketId, state: &StateRow) -> Result<Vec<(Item, WorkRow)>, CoreError> {
    let mut rows = Vec::new();
    let lanes = [
        (Lane::Failed, state.failed, SAMPLE_MAX),
        (Lane::Skipped, state.skipped, SAMPLE_MAX),
        (Lane::Ready, state.ready, 1),
    ];
    for (lane, _, limit) in lanes.into_iter().filter(|(_, amount, _)| amount.keys != 0) {
        for entry in view.scan_prefix(work::QUEUE, &work::lane_prefix(bucket, lane), Bound::Unbounded)?.take(limit) {
            let (_, item) = work::split_queue(&entry?.0)?;
            rows.extend(work::get(view, &item)?.map(|row| (item, row)));
        }
    }
    Ok(rows)
}

fn oldest_age_ms(sample: &[(Item, WorkRow)], time: Time) -> u64 {
    sample.iter().map(|(_, row)| time.now_ms.saturating_sub(row.queued_ms)).max().unwrap_or(0)
}

fn describe(
    view: &NamespaceView<'_>,
    address: om::BucketAddress,
    (bucket, state): (&BucketRow, &StateRow),
    time: Time,
) -> Result<om::BucketWork, CoreError> {
    let sample = sample(view, BucketId(bucket.id), state)?;
    let mut progress = om::WorkProgress { oldest_age_ms: oldest_age_ms(&sample, time), ..Default::default() };
    add(&mut progress, bucket, state);
    let mut problems = Vec::new();
    let mut codes = Vec::new();
    if lacking_author(bucket, state).keys != 0 {
        let cause = encryption::no_author();
        codes.push(cause.code as u32);
        let reason = om::WorkReason::Encryption as i32;
        problems.push(om::WorkProblem { reason, cause: Some(cause.into()), ..Default::default() });
    }
    for (item, row) in sample {
        if let Some(cause) = row.cause.filter(|cause| codes.len() < PROBLEMS_MAX && !codes.contains(&cause.code))
            && let Some((object, task)) = find_task(view, bucket, state, &item, time.expiry_ms)?
        {
            codes.push(cause.code);
            problems.push(om::WorkProblem {
                key: task.path.into(),
                version: version::id_string(bucket, &object.row),
                reason: task.reason as i32,
                cause: Some(Error::new(ErrorCode::from_number(cause.code), cause.message).into()),
                attempts: row.attempts,
                retry_in_ms: row.retry_ms.saturating_sub(time.now_ms),
            });
        }
    }
    Ok(om::BucketWork {
        bucket: Some(address),
        replication: key::replication_of(bucket.replication).to_string(),
        conversion: conversion(state) as i32,
        started_ms: if state.is_converting || state.is_cancelled { state.started_ms } else { 0 },
        progress: Some(progress),
        is_scanning: state.queue_cursor.is_some(),
        retained: to_wire(retained(bucket, state)),
        problems,
        has_workers: false,
        is_pinned: false,
        shared_bytes_max: 0,
        other_authors: Default::default(),
    })
}

/// Returns the progress of one bucket. The service must set `has_workers`.
pub(crate) fn of_bucket(view: &NamespaceView<'_>, address: &Address, time: Time) -> Result<om::BucketWork, CoreError> {
    let bucket = find_bucket(view, address)?;
    let address = address.to_wire();
    describe(view, address, (&bucket, &work::state(view, &bucket)?), time)
}

/// Returns the progress of all buckets. The service must set `has_workers`.
pub(crate) fn summary(view: &NamespaceView<'_>, time: Time) -> Result<om::WorkSummary, CoreError> {
    let mut summary = om::WorkSummary::default();
    let mut total = om::WorkProgress::default();
    let mut listed = Vec::new();
    // This makes every amount present, even if there is no bucket.
    add(&mut total, &BucketRow::default(), &StateRow::default());
    for entry in view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)? {
        let (row_key, value) = entry?;
        let bucket: BucketRow = decode(bucket::TABLE, value)?;
        let state = work::state(view, &bucket)?;
        add(&mut total, &bucket, &state);
        total.oldest_age_ms = total.oldest_age_ms.max(oldest_age_ms(&sample(view, BucketId(bucket.id), &state)?, time));
        summary.buckets_below += u32::from(state.below.keys != 0);
        if state.below.keys != 0 || left(&state).keys != 0 || conversion(&state) == ConversionState::Running {
            listed.push((row_key, bucket, state));
        }
    }
    listed.sort_by_key(|(_, _, state)| Reverse((state.below.bytes, left(state).bytes)));
    summary.omitted_buckets = listed.len().saturating_sub(BUCKETS_MAX) as u32;
    for (row_key, bucket, state) in listed.iter().take(BUCKETS_MAX) {
        let (volume, name) = bucket::split(row_key)?;
        let address = om::BucketAddress { volume: volume.to_owned(), bucket: name.to_owned() };
        summary.buckets.push(describe(view, address, (bucket, state), time)?);
    }
    Ok(om::WorkSummary { total: Some(total), ..summary })
}
