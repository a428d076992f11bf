//! Checks the expiry index and the index of uploads by age against the rows that they describe.

use std::collections::BTreeSet;
use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_kvstore::Read;

use super::due::Evaluator;
use super::rules;
use crate::core::CoreError;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::expiry::{self, Item, ItemRow, Kind};
use crate::tables::upload::{self, UploadRow};
use crate::tables::{decode, split_u64};

/// Returns a description of each violation.
pub(crate) fn check(view: &dyn Read) -> ozone_kvstore::Result<Vec<String>> {
    let mut violations = Vec::new();
    match check_rows(view, &mut violations).and_then(|()| check_completeness(view, &mut violations)) {
        Ok(()) => Ok(violations),
        Err(CoreError::Rejected(error)) => Ok(vec![error.to_string()]),
        Err(CoreError::Store(error)) => Err(error),
    }
}

/// Checks that every index row belongs to an existing row, and that every upload has its age.
fn check_rows(view: &dyn Read, violations: &mut Vec<String>) -> Result<(), CoreError> {
    let mut ages = BTreeSet::new();
    for row in view.scan_prefix(upload::TABLE, &[], Bound::Unbounded)? {
        let (row_key, value) = row?;
        ages.insert(expiry::upload_age_key(decode::<UploadRow>(upload::TABLE, value)?.initiated_ms, &row_key));
    }
    for row in view.scan_prefix(expiry::TABLE, &[], Bound::Unbounded)? {
        let (row_key, _) = row?;
        let (id, rest) = split_u64(expiry::TABLE, &row_key)?;
        let has_index = bucket::by_id(view, BucketId(id))?.map(|bucket| bucket.lifecycle_revision != 0);
        let is_valid = match rest.first().copied() {
            _ if id == 0 => ages.remove(&row_key[..]),
            None => has_index == Some(false),
            Some(expiry::SCAN) => has_index == Some(true),
            Some(_) => {
                let (day, item) = expiry::split_entry(&row_key)?;
                has_index == Some(true) && item.get(view)?.is_some_and(|row| row.expiry_day() == day)
            }
        };
        if !is_valid {
            violations.push(format!("row {row_key:?} of the table `lifecycle` is stale"));
        }
    }
    if expiry::upload_ages_backfill(view)?.done && !ages.is_empty() {
        violations.push(format!("{} uploads are not in the index by age", ages.len()));
    }
    Ok(())
}

/// Checks that each row that a rule will expire has an entry, unless its bucket has an unfinished scan.
fn check_completeness(view: &dyn Read, violations: &mut Vec<String>) -> Result<(), CoreError> {
    for row in view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)? {
        let bucket: BucketRow = decode(bucket::TABLE, row?.1)?;
        let id = BucketId(bucket.id);
        if bucket.lifecycle_revision == 0
            || view.scan_prefix(expiry::TABLE, &expiry::scan_prefix(id), Bound::Unbounded)?.next().is_some()
        {
            continue;
        }
        let rules = rules::read(view, id)?;
        let mut evaluator = Evaluator::new(view, &bucket, &rules);
        for kind in Kind::ALL {
            for row in view.scan_prefix(kind.table(), &bucket.id.to_be_bytes(), Bound::Unbounded)? {
                let (row_key, value) = row?;
                let is_reachable = kind != Kind::Key || evaluator.path(&row_key[8..])?.is_some();
                let item = Item { kind, row_key };
                let row = ItemRow::decode(kind, value)?;
                let has_entry = view.get(expiry::TABLE, &item.entry_key(row.expiry_day()))?.is_some();
                if is_reachable && !has_entry && evaluator.due_day(&item, &row)?.is_some() {
                    violations.push(format!("{item:?} will expire, but has no entry"));
                }
            }
        }
    }
    Ok(())
}
