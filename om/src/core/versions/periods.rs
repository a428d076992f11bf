//! Records when each version was current. [`crate::tables::period`] describes the rows.
//!
//! Only the leader's time goes into a period, so no request can change the past.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_kvstore::Read;
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;

use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::migrate::records_periods;
use crate::tables::bucket::{BucketRow, Versioning};
use crate::tables::key::{self, Content, Identity, KeyRow, MetaRow, Metadata};
use crate::tables::period::{self, Era, HistoryRow, PeriodRow};
use crate::tables::{encode, past, split_u64};

/// LIMIT: eras. Times before the oldest have no history.
const ERAS_MAX: usize = 64;

/// The end and the key of each record that a command has added.
pub(crate) type Recorded = BTreeMap<BucketId, BTreeSet<(u64, Bytes)>>;

/// Returns the identity and the metadata of a version, which stay the same during a period. How its data is stored is
/// not part of that.
pub(crate) fn described(row: &KeyRow) -> KeyRow {
    let MetaRow { mut headers, user, tags, s3_acl, owned_by_bucket_owner, lock, encryption: _, replication_chosen: _ } =
        row.metadata.meta.clone().unwrap_or_default();
    headers.retain(|header| header.name != STORAGE_CLASS_HEADER);
    KeyRow {
        identity: Identity { generation: row.identity.generation, ..Identity::default() },
        content: Content {
            appended: row.content.appended,
            restored_from: row.content.restored_from,
            replaced_by_user: row.content.replaced_by_user,
            ..Content::default()
        },
        metadata: Metadata {
            content_type: row.metadata.content_type,
            meta: MetaRow { headers, user, tags, s3_acl, owned_by_bucket_owner, lock, ..MetaRow::default() }
                .unless_empty(),
            owner: row.metadata.owner.clone(),
            acl: row.metadata.acl.clone(),
            attributes: row.metadata.attributes.clone(),
            ..Metadata::default()
        },
        ..KeyRow::default()
    }
}

/// Returns the version `stored` with the metadata that it had in the period `recorded`.
pub(crate) fn as_described(stored: KeyRow, recorded: &KeyRow) -> KeyRow {
    let KeyRow { metadata: Metadata { content_type, meta, owner, acl, attributes, .. }, .. } = recorded.clone();
    let MetaRow { headers, encryption, replication_chosen, .. } = stored.metadata.meta.clone().unwrap_or_default();
    let mut meta = MetaRow { encryption, replication_chosen, ..meta.unwrap_or_default() };
    meta.headers.extend(headers.into_iter().filter(|header| header.name == STORAGE_CLASS_HEADER));
    meta.headers.sort();
    KeyRow {
        metadata: Metadata { content_type, meta: meta.unless_empty(), owner, acl, attributes, ..stored.metadata },
        ..stored
    }
}

impl Tx<'_> {
    /// Returns the eras, including the one that this command begins if the time was set back.
    fn eras(&self) -> Result<Vec<Era>, CoreError> {
        let mut eras = period::eras(self.view)?;
        let set_back_ms = self.stamp.previous_ms.saturating_sub(self.stamp.now_ms);
        if set_back_ms != 0 {
            let offset_ms = eras.last().map_or(0, |era| era.offset_ms) + set_back_ms;
            eras.push(Era { from_ms: self.stamp.now_ms, offset_ms, is_lost: false });
        }
        Ok(eras)
    }

    fn put_eras(&mut self, mut eras: Vec<Era>) {
        if records_periods(self.stamp.layout) {
            period::put_eras(&mut self.batch, eras.split_off(eras.len().saturating_sub(ERAS_MAX)));
        }
    }

    fn history_ms(&mut self) -> Result<u64, CoreError> {
        let time_ms = match self.history_ms {
            Some(known) => known,
            None => self.stamp.now_ms + self.eras()?.last().map_or(0, |era| era.offset_ms),
        };
        Ok(*self.history_ms.insert(time_ms))
    }

    /// Records that the OM has lost the changes since its last command, or since a backup of the time `backup_ms`.
    pub fn note_lost_history(&mut self, backup_ms: Option<u64>) -> Result<(), CoreError> {
        let (previous_ms, now_ms) = (self.stamp.previous_ms, self.stamp.now_ms);
        let from_ms = backup_ms.map_or(previous_ms, |backup_ms| backup_ms.min(previous_ms)) + 1;
        if from_ms < now_ms {
            let mut eras = self.eras()?;
            let offset_ms = eras.last().map_or(0, |era| era.offset_ms);
            eras.extend([
                Era { from_ms, offset_ms, is_lost: true },
                Era { from_ms: now_ms, offset_ms, is_lost: false },
            ]);
            self.put_eras(eras);
        }
        Ok(())
    }

    /// Begins the history of a bucket that has versions, unless it has begun.
    pub fn begin_history(&mut self, bucket: &BucketRow) -> Result<(), CoreError> {
        if records_periods(self.stamp.layout) && lacks_history(self.view, bucket)? {
            let old = crate::tables::bucket::by_id(self.view, BucketId(bucket.id))?;
            let is_upgraded = old.is_some_and(|old| old.versioning() != Versioning::Off);
            let history = HistoryRow { complete_from_ms: self.history_ms()?, is_upgraded, ..HistoryRow::default() };
            self.batch.put(period::ENDS, period::history_key(BucketId(bucket.id)), encode(&history));
        }
        Ok(())
    }

    /// Returns the history time, if the bucket records periods.
    fn period_time(&mut self, bucket: BucketId) -> Result<Option<u64>, CoreError> {
        let records = records_periods(self.stamp.layout) && self.is_versioned(bucket)?;
        records.then(|| self.history_ms()).transpose()
    }

    /// Returns the start of the period of `row`, which is becoming the key's current row. If that ends another period
    /// of the same version, records it.
    pub fn period_start(&mut self, bucket: BucketId, name: &[u8], row: &KeyRow) -> Result<u64, CoreError> {
        let Some(now_ms) = self.period_time(bucket)? else { return Ok(0) };
        if row.identity.generation == self.stamp.sequence {
            return Ok(now_ms);
        }
        match key::get(self.view, bucket, name)?.filter(|old| old.identity.generation == row.identity.generation) {
            Some(old) if described(&old) == described(row) => return Ok(old.identity.current_from_ms),
            Some(old) => self.record_period(bucket, name, &old, true)?,
            None => self.record_period(bucket, name, row, false)?,
        }
        Ok(now_ms)
    }

    /// Returns the time at which this command begins or ends a period, or 0 if the bucket records none.
    pub(super) fn period_now(&mut self, bucket: BucketId) -> Result<u64, CoreError> {
        Ok(self.period_time(bucket)?.unwrap_or(0))
    }

    /// Returns the row to store for a noncurrent version that changes from `old` to `new`.
    pub fn change_noncurrent(
        &mut self,
        bucket: BucketId,
        name: &[u8],
        old: &KeyRow,
        new: KeyRow,
    ) -> Result<KeyRow, CoreError> {
        if described(old) == described(&new) {
            return Ok(new);
        }
        self.record_period(bucket, name, old, false)?;
        Ok(KeyRow { identity: Identity { current_from_ms: 0, current_until_ms: 0, ..new.identity }, ..new })
    }

    /// Records the period of a row that is about to go. If the row `is_current`, its period ends now.
    pub fn record_period(
        &mut self,
        bucket: BucketId,
        name: &[u8],
        row: &KeyRow,
        is_current: bool,
    ) -> Result<(), CoreError> {
        let Some(now_ms) = self.period_time(bucket)? else { return Ok(()) };
        let Some(history) = period::history(self.view, bucket)? else { return Ok(()) };
        let (current_until_ms, ended_by) =
            if is_current { (now_ms, self.stamp.sequence) } else { (row.identity.current_until_ms, 0) };
        if current_until_ms > row.identity.current_from_ms.max(history.complete_from_ms) {
            let current_from_ms = row.identity.current_from_ms;
            let mut row = described(row);
            row.identity.current_from_ms = current_from_ms;
            row.identity.current_until_ms = current_until_ms;
            self.batch.put(
                period::TABLE,
                past::key(bucket, name, current_until_ms),
                encode(&PeriodRow { row, ended_by }),
            );
            self.batch.put(period::ENDS, period::end_key(bucket, current_until_ms, name), Bytes::new());
            self.periods.entry(bucket).or_default().insert((current_until_ms, Bytes::copy_from_slice(name)));
        }
        Ok(())
    }

    /// Counts the new records, and drops the oldest ones of a bucket that has too many.
    pub(in crate::core) fn finish_periods(&mut self) -> Result<(), CoreError> {
        for (bucket, added) in std::mem::take(&mut self.periods) {
            let Some(mut history) = period::history(self.view, bucket)? else { continue };
            history.records += added.len() as u64;
            let limit = self.view.limits.history_records as u64 + self.read_usage(bucket, DirectoryId::ROOT)?.keys;
            // The limit falls by at most one for each new record.
            let surplus = history.records.saturating_sub(limit).min(2 * added.len() as u64) as usize;
            if surplus != 0 {
                let mut oldest = added;
                let (prefix, from) =
                    (period::history_key(bucket), period::end_key(bucket, history.complete_from_ms, b""));
                for entry in self.view.scan_prefix(period::ENDS, &prefix, Bound::Included(&from))?.take(surplus) {
                    let key = entry?.0;
                    let (until_ms, name) = split_u64(period::ENDS, &key[prefix.len()..])?;
                    oldest.insert((until_ms, key.slice_ref(name)));
                }
                for (until_ms, name) in oldest.into_iter().take(surplus) {
                    self.batch.delete(period::TABLE, past::key(bucket, &name, until_ms));
                    self.batch.delete(period::ENDS, period::end_key(bucket, until_ms, &name));
                    history = HistoryRow {
                        complete_from_ms: until_ms,
                        records: history.records - 1,
                        is_trimmed: true,
                        ..history
                    };
                }
            }
            self.batch.put(period::ENDS, period::history_key(bucket), encode(&history));
        }
        Ok(())
    }

    /// Begins an era if the time was set back. A command without rows leaves that to the next one.
    pub(in crate::core) fn finish_eras(&mut self) -> Result<(), CoreError> {
        if self.stamp.previous_ms > self.stamp.now_ms && !self.batch.is_empty() {
            let eras = self.eras()?;
            self.put_eras(eras);
        }
        Ok(())
    }
}

/// Returns whether a bucket has versions, but its history has not begun.
pub(crate) fn lacks_history(view: &dyn Read, bucket: &BucketRow) -> Result<bool, CoreError> {
    Ok(bucket.versioning() != Versioning::Off && period::history(view, BucketId(bucket.id))?.is_none())
}

/// Why a versioned bucket's history does not cover a time.
pub(crate) struct Gap {
    pub reason: String,
    /// Whether the bucket is known to have had no versioning at that time.
    pub is_unversioned: bool,
}

/// Returns the history time of `time_ms`, if a versioned bucket's history covers it.
pub(crate) fn covered(view: &dyn Read, bucket: BucketId, time_ms: u64) -> Result<Result<u64, Gap>, CoreError> {
    let gap = |reason: &str| Ok(Err(Gap { reason: reason.to_owned(), is_unversioned: false }));
    let Some(history) = period::history(view, bucket)? else {
        return gap("its history of versions begins when the upgrade is finalized");
    };
    let era = period::eras(view)?.into_iter().rfind(|era| era.from_ms <= time_ms);
    let Some(era) = era.filter(|era| !era.is_lost) else {
        return gap("the changes of that time were lost when the OM went back to an older state");
    };
    let start = ozone_common::time::Utc::from_ms(history.complete_from_ms.saturating_sub(era.offset_ms));
    match time_ms + era.offset_ms {
        history_ms if history_ms >= history.complete_from_ms => Ok(Ok(history_ms)),
        _ if history.is_trimmed => {
            gap(&format!("too many versions were erased since, so its history begins at {start}"))
        }
        _ if history.is_upgraded => gap(&format!("its history of versions begins with the upgrade, at {start}")),
        _ => Ok(Err(Gap { reason: format!("its history of versions begins at {start}"), is_unversioned: true })),
    }
}

/// Returns how a versioned bucket's records differ from their index and their count.
#[cfg(any(test, feature = "test-util"))]
pub(crate) fn violations(view: &dyn Read) -> ozone_kvstore::Result<Vec<String>> {
    let mut expected = BTreeSet::new();
    let mut counts = BTreeMap::<u64, u64>::new();
    for entry in view.scan_prefix(period::TABLE, &[], Bound::Unbounded)? {
        let key = entry?.0;
        let (bucket, (name, until_ms)) = (split_u64(period::TABLE, &key)?.0, past::split(&key)?);
        expected.insert(period::end_key(BucketId(bucket), until_ms, &name));
        *counts.entry(bucket).or_default() += 1;
    }
    let mut found = Vec::new();
    for entry in view.scan_prefix(period::ENDS, &[], Bound::Unbounded)? {
        let (key, value) = entry?;
        let (bucket, rest) = split_u64(period::ENDS, &key)?;
        let is_right = match rest.is_empty() {
            true => {
                crate::tables::decode::<HistoryRow>(period::ENDS, value)?.records == counts.remove(&bucket).unwrap_or(0)
                    && crate::tables::bucket::by_id(view, BucketId(bucket))?.is_some()
            }
            false => expected.remove(&key[..]),
        };
        found.extend((!is_right).then(|| format!("the row {} of `period_end` is wrong", key.escape_ascii())));
    }
    found.extend(expected.iter().map(|key| format!("`period_end` lacks {}", key.escape_ascii())));
    Ok(found)
}
