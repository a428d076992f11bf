//! Checks the work table and its counters against the objects that they describe.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_kvstore::Read;

use super::ledger::has_passed;
use super::task::Object;
use crate::core::CoreError;
use crate::core::directories::path::path_of;
use crate::core::site::Site;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::expiry::{Item, Kind};
use crate::tables::work::{self, Amount, WorkRow};
use crate::tables::{decode, split_u64};

/// Returns a description of each violation. The consistency check compares the counters of the lanes.
pub(crate) fn check(view: &dyn Read) -> ozone_kvstore::Result<Vec<String>> {
    let mut violations = Vec::new();
    match check_rows(view, &mut violations).and_then(|()| check_objects(view, &mut violations)) {
        Ok(()) => Ok(violations),
        Err(CoreError::Rejected(error)) => Ok(vec![error.to_string()]),
        Err(CoreError::Store(error)) => Err(error),
    }
}

/// Checks that every row has its object, its bucket's state and one entry in the queue.
fn check_rows(view: &dyn Read, violations: &mut Vec<String>) -> Result<(), CoreError> {
    let mut entries = BTreeSet::new();
    let mut uncounted: BTreeMap<_, _> = Site::all(view)?.into_iter().map(|site| (site.id, site.state)).collect();
    for entry in view.scan_prefix(work::TABLE, &[], Bound::Unbounded)? {
        let (row_key, value) = entry?;
        let row: WorkRow = decode(work::TABLE, value)?;
        entries.insert(row.queue_key(&row_key));
        if let (bucket, [work::SEND, ..]) = split_u64(work::TABLE, &row_key)? {
            let count = uncounted.entry(BucketId(bucket)).or_default().count(row.lane());
            *count = count.wrapping_sub(1);
            continue;
        }
        let (bucket, item) = work::split(&row_key)?;
        let has_object =
            Object::get(view, &item)?.is_some_and(|object| object.row.identity.generation == row.generation);
        if !has_object || view.get(work::STATES, &work::prefix(bucket))?.is_none() {
            violations.push(format!("the work on {item:?} has no object or no state"));
        }
    }
    uncounted.retain(|_, state| [state.ready, state.failed, state.kept] != [0; 3]);
    violations.extend(uncounted.keys().map(|id| format!("bucket {id} miscounts the keys that it has yet to send")));
    for entry in view.scan_prefix(work::QUEUE, &[], Bound::Unbounded)? {
        let (row_key, _) = entry?;
        if !entries.remove(&row_key[..]) {
            violations.push(format!("row {row_key:?} of the table `work_queue` is stale"));
        }
    }
    violations.extend(entries.into_iter().map(|key| format!("the table `work_queue` lacks {key:?}")));
    for entry in view.scan_prefix(work::STATES, &[], Bound::Unbounded)? {
        let id = BucketId(split_u64(work::STATES, &entry?.0)?.0);
        let Some(bucket) = bucket::by_id(view, id)? else {
            violations.push(format!("the deleted bucket {id} has a work state"));
            continue;
        };
        if bucket.has_work != work::state(view, &bucket)?.has_work() {
            violations.push(format!("bucket {id} has a wrong `has_work`"));
        }
    }
    Ok(())
}

/// Checks the counts of objects, and that each object that needs work has a row or a reason to have none.
fn check_objects(view: &dyn Read, violations: &mut Vec<String>) -> Result<(), CoreError> {
    for entry in view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)? {
        let bucket: BucketRow = decode(bucket::TABLE, entry?.1)?;
        let state = work::state(view, &bucket)?;
        let mut recounted = state.clone();
        (recounted.unconverted, recounted.below, recounted.fallback, recounted.unencrypted) = Default::default();
        for kind in [Kind::Key, Kind::Version] {
            for row in view.scan_prefix(kind.table(), &bucket.id.to_be_bytes(), Bound::Unbounded)? {
                let (row_key, value) = row?;
                let Some(object) = Object::decode(Item { kind, row_key }, value)? else { continue };
                if has_passed(state.count_cursor.as_ref(), &object.item) {
                    object.count(&bucket, &mut recounted, Amount::plus);
                }
                let is_convertible = object.is_converting(&bucket, &state)
                    && !state.is_rescan_due
                    && !object.is_retained(view, &bucket, &state)?;
                let is_due = (is_convertible || object.is_encrypting(&bucket))
                    && has_passed(state.queue_cursor.as_ref(), &object.item);
                if (is_due || object.row.content.has_fallback || object.row.due_target().is_some())
                    && work::get(view, &object.item)?.is_none()
                    && path_of(view, &bucket, &object.name()?)?.is_some()
                {
                    violations.push(format!("{:?} needs work, but has no row", object.item));
                }
            }
        }
        if recounted != state {
            violations.push(format!("bucket {} has the work state {state:?}, not {recounted:?}", bucket.id));
        }
    }
    Ok(())
}
