//! Chooses the rows to lease, and handles the rows that need no worker or whose worker has failed.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::backoff::Doubling;
use ozone_common::id::BucketId;
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read, Rows};
use ozone_proto::om::v1 as om;

use super::held::Holds;
use super::task::{Object, Step, Task};
use crate::core::keys::rewrite;
use crate::core::queries::read::{self, FoundKey, KeyDetails};
use crate::core::transaction::{Tx, bucket_address};
use crate::core::versions::version;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::expiry::Item;
use crate::tables::work::{self, CauseRow, Lane, RETRY_MAX_MS, StateRow, WorkRow};
use crate::tables::{decode, deleted, split_u64};

/// LIMIT: rows of a lane, and buckets, that one request for work examines.
const EXAMINED_MAX: usize = 256;
/// LIMIT: bytes of an error message that a row stores.
const MESSAGE_MAX: usize = 300;
/// The delays after failures.
const RETRIES: Doubling = Doubling::from_ms(5000, RETRY_MAX_MS);
/// Those while datanodes or a remote are down. Such an attempt should follow their return soon.
const OUTAGE_RETRIES: Doubling = Doubling::from_ms(5000, 60_000);

/// The end of an attempt, or a request to evaluate a row.
#[derive(Clone, Debug)]
pub struct Acknowledgment {
    /// The row as it was leased.
    pub id: om::WorkId,
    /// Why the attempt failed.
    pub error: Option<Error>,
}

/// A request for work.
pub(crate) struct Demand {
    pub limit: usize,
    pub bytes_max: u64,
    /// The bucket whose turn it is.
    pub first_bucket: BucketId,
    /// The keys of the rows that other workers have.
    pub leased: BTreeSet<Bytes>,
    /// The replications that cannot be written at present.
    pub paused: BTreeSet<Replication>,
    /// Whether the worker can encrypt. One of release 0.3.0 would only copy the data.
    pub can_encrypt: bool,
    pub now_ms: u64,
    /// The confirmed time, for lifecycle rules.
    pub expiry_ms: u64,
}

impl Demand {
    fn accepts(&self, task: &Task) -> bool {
        !self.paused.contains(&task.replication) && (self.can_encrypt || task.reason != om::WorkReason::Encryption)
    }
}

/// The work that one bucket has for a [`Demand`].
#[derive(Default)]
pub(crate) struct Offer {
    pub items: Vec<om::WorkItem>,
    /// The rows of the items whose copy is the way to free space: it is smaller, and nothing holds the old blocks.
    pub shrinking: BTreeSet<Bytes>,
    /// The rows of the items whose copy is smaller, but whose old blocks a pin, a restore, a snapshot or a key holds.
    pub held: BTreeSet<Bytes>,
    /// The raw size of the blocks that wait for their deletion, including the old blocks of recent copies.
    pub deleting_bytes: u64,
    /// The rows that need a command instead of a worker.
    pub to_settle: Vec<Acknowledgment>,
    /// The bucket whose turn is next.
    pub next_bucket: u64,
}

/// Returns work of the first bucket in turn that has some.
pub(crate) fn offer(view: &NamespaceView<'_>, demand: &Demand) -> Result<Offer, CoreError> {
    let first = work::prefix(demand.first_bucket);
    let later = view.scan(work::STATES, Bound::Included(&first), Bound::Unbounded, Direction::Forward)?;
    let earlier = view.scan(work::STATES, Bound::Unbounded, Bound::Excluded(&first), Direction::Forward)?;
    let mut offer = Offer::default();
    let mut examined = 0;
    for entry in later.chain(earlier) {
        let (row_key, value) = entry?;
        let id = BucketId(split_u64(work::STATES, &row_key)?.0);
        let state = decode::<StateRow>(work::STATES, value)?;
        if state.ready.keys == 0 && state.failed.keys == 0 {
            continue;
        }
        let Some(bucket) = bucket::by_id(view, id)? else { continue };
        // Retries get half of a batch, so that neither lane can starve the other.
        offer_lane(view, (&bucket, &state), Lane::Failed, demand, demand.limit.div_ceil(2), &mut offer)?;
        offer_lane(view, (&bucket, &state), Lane::Ready, demand, demand.limit, &mut offer)?;
        offer.next_bucket = id.get() + 1;
        examined += 1;
        if !offer.items.is_empty() || !offer.to_settle.is_empty() || examined == EXAMINED_MAX {
            break;
        }
    }
    if !offer.shrinking.is_empty() {
        offer.deleting_bytes = deleted::queued_bytes(view)?;
    }
    Ok(offer)
}

fn offer_lane(
    view: &NamespaceView<'_>,
    (bucket, state): (&BucketRow, &StateRow),
    lane: Lane,
    demand: &Demand,
    limit: usize,
    offer: &mut Offer,
) -> Result<(), CoreError> {
    let id = BucketId(bucket.id);
    let Some(address) = bucket_address(view, id)? else { return Ok(()) };
    let holds = Holds::read(view)?;
    let mut examined = 0;
    for entry in due_entries(view, &work::prefix(id), lane, demand.now_ms)? {
        let (_, item) = work::split_queue(&entry?.0)?;
        let bytes = offer.items.iter().fold(0u64, |sum, item| sum.saturating_add(item.length));
        if offer.items.len() >= limit || bytes >= demand.bytes_max || examined == EXAMINED_MAX {
            break;
        }
        let row_key = Bytes::from(work::key(&item));
        if demand.leased.contains(&row_key) {
            continue;
        }
        examined += 1;
        let Some(row) = work::get(view, &item)? else { continue };
        let id = om::WorkId { row: row_key, sequence: row.sequence };
        match find_task(view, bucket, state, &item, demand.expiry_ms)? {
            Some((_, task)) if task.step == Step::Copy && !demand.accepts(&task) => {}
            Some((object, task)) if task.step == Step::Copy => {
                if task.is_smaller(&object) {
                    let is_held = holds.keep_object(&object)
                        || object.is_in_snapshot(view, bucket)?
                        || object.is_shared(view, bucket)?;
                    let rows = if is_held { &mut offer.held } else { &mut offer.shrinking };
                    rows.insert(id.row.clone());
                }
                offer.items.push(om::WorkItem {
                    id: Some(id),
                    bucket: Some(address.to_wire()),
                    key: task.path.into(),
                    version: version::id_string(bucket, &object.row),
                    length: object.row.content.length,
                    replication: task.replication.to_string(),
                    reason: task.reason as i32,
                });
            }
            _ => offer.to_settle.push(Acknowledgment { id, error: None }),
        }
    }
    Ok(())
}

/// Returns the entries of a lane that need not wait. `kind` is the prefix of a bucket's rows of one kind.
pub(in crate::core) fn due_entries<'a>(
    view: &'a dyn Read,
    kind: &[u8],
    lane: Lane,
    now_ms: u64,
) -> Result<Rows<'a>, CoreError> {
    let prefix = [kind, &[lane as u8]].concat();
    if lane != Lane::Failed {
        return Ok(view.scan_prefix(work::QUEUE, &prefix, Bound::Unbounded)?);
    }
    let at = |delay_ms: u64| [&prefix[..], &now_ms.saturating_add(delay_ms).to_be_bytes()].concat();
    let due = view.scan(work::QUEUE, Bound::Included(&prefix), Bound::Excluded(&at(1)), Direction::Forward)?;
    Ok(Box::new(due.chain(view.scan_prefix(work::QUEUE, &prefix, Bound::Included(&at(2 * RETRY_MAX_MS)))?)))
}

/// Returns the object of an item and its task, if it has one.
pub(super) fn find_task(
    view: &NamespaceView<'_>,
    bucket: &BucketRow,
    state: &StateRow,
    item: &Item,
    expiry_ms: u64,
) -> Result<Option<(Object, Task)>, CoreError> {
    let Some(object) = Object::get(view, item)? else { return Ok(None) };
    Ok(Task::of(view, bucket, state, &object, expiry_ms)?.map(|task| (object, task)))
}

/// Returns the row that a worker has leased, unless it has changed since.
pub(crate) fn find_row(view: &dyn Read, id: &om::WorkId) -> Result<Option<(BucketId, Item, WorkRow)>, CoreError> {
    let Some((bucket, item)) = work::parse(&id.row) else { return Ok(None) };
    Ok(work::get(view, &item)?.filter(|row| row.sequence == id.sequence).map(|row| (bucket, item, row)))
}

/// Returns the bucket, the object and the task of a leased row.
///
/// # Errors
/// `KeyChanged` if the row has changed, or if the object no longer needs a copy.
pub(in crate::core) fn find_copy(
    view: &NamespaceView<'_>,
    id: &om::WorkId,
    expiry_ms: u64,
) -> Result<(BucketRow, Object, Task), CoreError> {
    if let Some((bucket, item, _)) = find_row(view, id)?
        && let Some(bucket) = bucket::by_id(view, bucket)?
        && let Some((object, task)) = find_task(view, &bucket, &work::state(view, &bucket)?, &item, expiry_ms)?
        && task.step == Step::Copy
    {
        return Ok((bucket, object, task));
    }
    Err(Error::new(ErrorCode::KeyChanged, "the object or its bucket has changed since the work was leased").into())
}

/// Returns the data of a leased row's object, and the replication to copy it with.
///
/// # Errors
/// The same as [`find_copy`].
pub(crate) fn lookup(
    view: &NamespaceView<'_>,
    id: &om::WorkId,
    expiry_ms: u64,
) -> Result<(KeyDetails, Replication), CoreError> {
    let (bucket, object, task) = find_copy(view, id, expiry_ms)?;
    let found = FoundKey { bucket, row: object.row, is_marker: false, in_snapshot: false };
    Ok((read::describe_key(view, &KeyName::new(task.path)?, &found, true)?, task.replication))
}

/// What [`evaluate`] does with a row whose object needs a copy.
pub(super) enum Attempt {
    /// Keeps the row as it is.
    None,
    /// Makes the row ready.
    Reset,
    /// Delays the row.
    Failed(Error),
}

/// Evaluates the rows that are unchanged since their leases. Rows that do not fit into the command stay as they are.
pub(super) fn settle(tx: &mut Tx<'_>, acknowledgments: Vec<Acknowledgment>) -> Result<(), CoreError> {
    let mut seen = BTreeSet::new();
    for Acknowledgment { id, error } in acknowledgments {
        if !tx.is_full()
            && let Some((bucket, item, row)) = find_row(tx.view, &id)?
            && let Some(bucket) = bucket::by_id(tx.view, bucket)?
            // The view does not show this command's own changes.
            && seen.insert(id.row)
        {
            evaluate(tx, &bucket, &item, &row, error.map_or(Attempt::None, Attempt::Failed))?;
        }
    }
    Ok(())
}

/// Removes a row whose object needs nothing, finishes it if it needs no copy, and otherwise moves it to its lane.
pub(super) fn evaluate(
    tx: &mut Tx<'_>,
    bucket: &BucketRow,
    item: &Item,
    row: &WorkRow,
    attempt: Attempt,
) -> Result<(), CoreError> {
    let view = tx.view;
    let now_ms = tx.stamp.now_ms;
    let expiry_ms = tx.expiry_ms;
    let ledger = tx.ledger(bucket)?;
    let Some((object, task)) = find_task(view, bucket, &ledger.state, item, expiry_ms)? else {
        return ledger.set(view, item, None);
    };
    let ready = ledger.new_row(bucket, &object, Some(row));
    let new = match (&task.step, attempt) {
        (Step::Relabel, _) => {
            ledger.complete(view, &object, &task)?;
            return rewrite::relabel(tx, BucketId(bucket.id), &object, &task);
        }
        (Step::Skip(cause), _) => WorkRow { cause: Some(cause_row(cause)), ..ready },
        (Step::Copy, Attempt::None) => return Ok(()),
        (Step::Copy, Attempt::Reset) => ready,
        (Step::Copy, Attempt::Failed(error)) => {
            with_failure(WorkRow { attempts: row.attempts, ..ready }, &error, now_ms)
        }
    };
    // A row that stays the same keeps its sequence number, so that a copy in progress can still be committed. That copy
    // is useless if a conversion has started since.
    let is_same = new == WorkRow { sequence: new.sequence, ..row.clone() } && row.sequence > ledger.state.started;
    if is_same { Ok(()) } else { ledger.set(view, item, Some(new)) }
}

/// Returns `row` after another failed attempt.
pub(in crate::core) fn with_failure(row: WorkRow, error: &Error, now_ms: u64) -> WorkRow {
    let is_outage = matches!(error.code, ErrorCode::InsufficientDatanodes | ErrorCode::Unavailable);
    let retries = if is_outage { OUTAGE_RETRIES } else { RETRIES };
    let retry_ms = now_ms + retries.nth(row.attempts).as_millis() as u64;
    WorkRow { cause: Some(cause_row(error)), attempts: row.attempts.saturating_add(1), retry_ms, ..row }
}

pub(crate) fn cause_row(error: &Error) -> CauseRow {
    let fits = error.message.char_indices().take_while(|(index, _)| *index < MESSAGE_MAX);
    CauseRow { code: error.code as u32, message: fits.map(|(_, character)| character).collect() }
}
