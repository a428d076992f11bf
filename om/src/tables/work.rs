//! The work table: the objects on which gateways have background work to do.
//!
//! - `work`: bucket id ‖ kind ‖ subject → [`WorkRow`].
//! - `work_queue`: bucket id ‖ kind ‖ [`Lane`] ‖ time ‖ subject → empty: the same rows in the order of their turns.
//! - `work_state`: bucket id ‖ kind → [`StateRow`].
//!
//! Each kind of work defines its subjects. The subject of a [`REWRITE`] is `k` or `v`, followed by the key of a row in
//! the table `key` or `version` without its bucket ID. Renaming a directory therefore changes no subject.

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::{Batch, Read, Result, Table};

use super::bucket::BucketRow;
use super::corrupt;
use super::expiry::{Item, Kind};

/// The table of work.
pub const TABLE: Table = Table("work");
/// The index of the work by lane and time.
pub const QUEUE: Table = Table("work_queue");
/// The counters and scan positions of each bucket.
pub const STATES: Table = Table("work_state");

/// The kind of work that gives an object new blocks, another replication or another storage class.
pub const REWRITE: u8 = b'r';
/// The kind of work that sends a key to another [site](super::site).
pub const SEND: u8 = b's';
/// The length of a bucket ID and a kind.
const PREFIX_LENGTH: usize = 9;
/// The offset of the subject in a key of [`QUEUE`].
pub const QUEUED_SUBJECT: usize = PREFIX_LENGTH + 9;
/// The longest delay before a retry. One that is over twice as far away was scheduled by a wrong clock, and is due.
pub const RETRY_MAX_MS: u64 = 15 * 60_000;

/// The part of the queue that a row is in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Lane {
    /// The last attempt failed. Ordered by the time of the next attempt.
    Failed = b'f',
    /// The row can be leased. Ordered by age.
    Ready = b'r',
    /// The row waits for the deletion of a snapshot or version, or for a file to be closed. Ordered by age.
    Skipped = b's',
}

/// The work on one subject. Tags 1–13 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct WorkRow {
    /// Sequence number of the command that last wrote the row. An acknowledgment for another one has no effect.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// The generation that needs the work. For [`SEND`], all later ones need it too.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// The object's stored length when it was queued.
    #[prost(uint64, tag = "3")]
    pub length: u64,
    /// When the object was first queued, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub queued_ms: u64,
    /// Whether the row is counted in [`StateRow::queued_conversions`].
    #[prost(bool, tag = "5")]
    pub is_conversion: bool,
    /// Why the row was skipped, or why its last attempt failed.
    #[prost(message, optional, tag = "6")]
    pub cause: Option<CauseRow>,
    /// Number of failed attempts.
    #[prost(uint32, tag = "7")]
    pub attempts: u32,
    /// After a failure, the time of the next attempt.
    #[prost(uint64, tag = "8")]
    pub retry_ms: u64,
    /// For [`SEND`], the last command that changed an existing version.
    #[prost(uint64, tag = "9")]
    pub old_version_changed: u64,
    /// For [`SEND`], the IDs of the first versions that the destination can never get.
    #[prost(string, repeated, tag = "10")]
    pub kept_versions: Vec<String>,
    /// For [`SEND`], the times of the erased versions that the destination may still show, in the order of erasure.
    #[prost(uint64, repeated, tag = "11")]
    pub erased_ms: Vec<u64>,
    /// For [`SEND`], whether the destination may show further erased versions, whose times are unknown.
    #[prost(bool, tag = "12")]
    pub hides_surplus: bool,
    /// Whether the row is counted in [`StateRow::queued_encryptions`].
    #[prost(bool, tag = "13")]
    pub is_encryption: bool,
}

/// An error. Tags 1–2 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct CauseRow {
    /// The number of the `ErrorCode`.
    #[prost(uint32, tag = "1")]
    pub code: u32,
    /// The start of the message.
    #[prost(string, tag = "2")]
    pub message: String,
}

impl WorkRow {
    /// Returns the lane that the row is in.
    pub const fn lane(&self) -> Lane {
        match (&self.cause, self.attempts) {
            (None, _) => Lane::Ready,
            (Some(_), 0) => Lane::Skipped,
            (Some(_), _) => Lane::Failed,
        }
    }

    /// Returns whether the next attempt need not wait.
    pub const fn is_due(&self, now_ms: u64) -> bool {
        self.retry_ms <= now_ms || self.retry_ms - now_ms >= 2 * RETRY_MAX_MS
    }

    /// Returns the row's key in [`QUEUE`], given that in [`TABLE`].
    pub fn queue_key(&self, key: &[u8]) -> Vec<u8> {
        let time_ms = if self.lane() == Lane::Failed { self.retry_ms } else { self.queued_ms };
        let (prefix, subject) = key.split_at(PREFIX_LENGTH);
        [prefix, &[self.lane() as u8], &time_ms.to_be_bytes(), subject].concat()
    }
}

/// A number of objects and their stored length before replication. Tags 1–2 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct Amount {
    /// Number of keys and noncurrent versions.
    #[prost(uint64, tag = "1")]
    pub keys: u64,
    /// The sum of their lengths.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}

impl Amount {
    /// Returns the amount of one object.
    pub const fn of(length: u64) -> Self {
        Self { keys: 1, bytes: length }
    }

    /// Applies `change` to a counter that is not stored while it is zero, as earlier layout versions need it.
    pub fn change_optional(counter: &mut Option<Self>, change: fn(Self, Self) -> Self, amount: Self) {
        *counter = Some(change(counter.unwrap_or_default(), amount)).filter(|it| *it != Self::default());
    }

    /// Returns the sum of two amounts.
    pub const fn plus(self, other: Self) -> Self {
        Self { keys: self.keys.saturating_add(other.keys), bytes: self.bytes.saturating_add(other.bytes) }
    }

    /// Returns the difference of two amounts, or 0 where `other` is larger.
    pub const fn minus(self, other: Self) -> Self {
        Self { keys: self.keys.saturating_sub(other.keys), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

/// The state of one kind of work in one bucket. A cursor is the last subject that a pass has visited: it is empty at
/// the start of the pass, and absent after its end. Tags 1–20 in use.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct StateRow {
    /// The rows in [`Lane::Ready`].
    #[prost(message, required, tag = "1")]
    pub ready: Amount,
    /// The rows in [`Lane::Failed`].
    #[prost(message, required, tag = "2")]
    pub failed: Amount,
    /// The rows in [`Lane::Skipped`].
    #[prost(message, required, tag = "3")]
    pub skipped: Amount,
    /// The work that was finished since the last conversion started.
    #[prost(message, required, tag = "4")]
    pub done: Amount,
    /// The cursor of the pass that queues the objects to convert or to encrypt.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub queue_cursor: Option<Bytes>,
    /// The cursor of the pass that evaluates the queued rows again.
    #[prost(bytes = "bytes", optional, tag = "6")]
    pub review_cursor: Option<Bytes>,
    /// The cursor of the pass that counts objects. The counters of objects cover exactly those up to it.
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub count_cursor: Option<Bytes>,
    /// The objects that a conversion would rewrite.
    #[prost(message, required, tag = "8")]
    pub unconverted: Amount,
    /// The part of `unconverted` that survives fewer failures than the bucket's replication.
    #[prost(message, required, tag = "9")]
    pub below: Amount,
    /// The objects that have fallback blocks.
    #[prost(message, required, tag = "10")]
    pub fallback: Amount,
    /// The rows of all lanes that were queued for objects in `unconverted` during a conversion.
    #[prost(message, required, tag = "11")]
    pub queued_conversions: Amount,
    /// Whether objects are converted to the bucket's replication.
    #[prost(bool, tag = "12")]
    pub is_converting: bool,
    /// Whether the conversion to the bucket's current replication was cancelled.
    #[prost(bool, tag = "13")]
    pub is_cancelled: bool,
    /// Sequence number of the command that started the last conversion; 0 = the bucket never had one.
    #[prost(uint64, tag = "14")]
    pub started: u64,
    /// The time of that command.
    #[prost(uint64, tag = "15")]
    pub started_ms: u64,
    /// Whether the conversion also copies current keys whose data a snapshot retains.
    #[prost(bool, tag = "16")]
    pub copies_retained: bool,
    /// Whether a snapshot was deleted, so that skipped objects must be evaluated again after the current passes.
    #[prost(bool, tag = "17")]
    pub is_rescan_due: bool,
    /// Whether an admin started the last conversion.
    #[prost(bool, tag = "18")]
    pub is_admins: bool,
    /// The objects that are not encrypted, although the bucket has a default encryption. Absent if there are none.
    #[prost(message, optional, tag = "19")]
    pub unencrypted: Option<Amount>,
    /// The rows of all lanes that were queued for such objects, unless they count as conversions.
    #[prost(message, optional, tag = "20")]
    pub queued_encryptions: Option<Amount>,
}

impl StateRow {
    /// Returns the rows of all lanes.
    pub const fn queued(&self) -> Amount {
        self.ready.plus(self.failed).plus(self.skipped)
    }

    /// Returns whether a pass is unfinished or due.
    pub const fn has_passes(&self) -> bool {
        self.count_cursor.is_some() || self.queue_cursor.is_some() || self.review_cursor.is_some() || self.is_rescan_due
    }

    /// Returns whether the removal of a key can affect the bucket's rows or counters.
    pub const fn has_work(&self) -> bool {
        let has_counted = self.unconverted.keys != 0 || self.fallback.keys != 0 || self.unencrypted.is_some();
        self.has_passes() || self.queued().keys != 0 || has_counted
    }

    /// Applies `change`, which is [`Amount::plus`] or [`Amount::minus`], to the counters that include `row`.
    pub fn count_row(&mut self, row: &WorkRow, change: fn(Amount, Amount) -> Amount) {
        let lane = match row.lane() {
            Lane::Failed => &mut self.failed,
            Lane::Ready => &mut self.ready,
            Lane::Skipped => &mut self.skipped,
        };
        *lane = change(*lane, Amount::of(row.length));
        if row.is_conversion {
            self.queued_conversions = change(self.queued_conversions, Amount::of(row.length));
        }
        if row.is_encryption {
            Amount::change_optional(&mut self.queued_encryptions, change, Amount::of(row.length));
        }
    }
}

/// Returns the key of a bucket's state, which is also the prefix of its rows in the other two tables.
pub fn prefix(bucket: BucketId) -> Vec<u8> {
    [&bucket.get().to_be_bytes()[..], &[REWRITE]].concat()
}

/// Returns the prefix of a lane in [`QUEUE`].
pub fn lane_prefix(bucket: BucketId, lane: Lane) -> Vec<u8> {
    [&prefix(bucket)[..], &[lane as u8]].concat()
}

/// Returns the subject of a key or version. Subjects sort in the order in which a pass visits them.
pub fn subject(item: &Item) -> Bytes {
    [&[item.kind as u8], item.row_key.get(8..).unwrap_or_default()].concat().into()
}

/// Reverses [`subject`]. Returns `None` if the subject is empty or malformed.
pub fn item_of(bucket: BucketId, subject: &[u8]) -> Option<Item> {
    let (tag, rest) = subject.split_first()?;
    let kind = [Kind::Key, Kind::Version].into_iter().find(|kind| *kind as u8 == *tag)?;
    Some(Item { kind, row_key: [&bucket.get().to_be_bytes()[..], rest].concat().into() })
}

/// Returns the row key of the work on a key or version.
pub fn key(item: &Item) -> Vec<u8> {
    let (bucket, rest) = item.row_key.split_at(item.row_key.len().min(8));
    [bucket, &[REWRITE, item.kind as u8], rest].concat()
}

/// Reverses [`key`]. Returns `None` for any other bytes.
pub fn parse(key: &[u8]) -> Option<(BucketId, Item)> {
    let (bucket, rest) = key.split_first_chunk()?;
    let bucket = BucketId(u64::from_be_bytes(*bucket));
    Some((bucket, item_of(bucket, rest.strip_prefix(&[REWRITE])?)?))
}

/// Like [`parse`], for the key of a stored row.
pub fn split(key: &[u8]) -> Result<(BucketId, Item)> {
    parse(key).ok_or_else(|| corrupt(TABLE, "malformed row key"))
}

/// Splits a key of [`QUEUE`] into its time and its item.
pub fn split_queue(key: &[u8]) -> Result<(u64, Item)> {
    let split = || {
        let (bucket, _) = key.split_first_chunk()?;
        let (time_ms, subject) = key.get(PREFIX_LENGTH + 1..)?.split_first_chunk()?;
        Some((u64::from_be_bytes(*time_ms), item_of(BucketId(u64::from_be_bytes(*bucket)), subject)?))
    };
    split().ok_or_else(|| corrupt(QUEUE, "malformed row key"))
}

/// Reads the work on a key or version.
pub fn get(view: &dyn Read, item: &Item) -> Result<Option<WorkRow>> {
    super::get(view, TABLE, &key(item))
}

/// Reads a bucket's state. Without a row, the bucket has no work, or it has yet to be counted.
pub fn state(view: &dyn Read, bucket: &BucketRow) -> Result<StateRow> {
    let initial = || StateRow { count_cursor: bucket.needs_survey().then(Bytes::new), ..StateRow::default() };
    Ok(super::get(view, STATES, &prefix(BucketId(bucket.id)))?.unwrap_or_else(initial))
}

/// Deletes the work of a bucket.
pub fn delete_all(view: &dyn Read, batch: &mut Batch, row: &BucketRow) -> Result<()> {
    let bucket = BucketId(row.id);
    if row.site.is_some() || view.get(STATES, &prefix(bucket))?.is_some() {
        for table in [TABLE, QUEUE, STATES, super::site::TABLE] {
            batch.delete_range(table, bucket.get().to_be_bytes().to_vec(), (bucket.get() + 1).to_be_bytes().to_vec());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tables::test_support::check_example;

    #[test]
    fn matches_documented_examples() {
        let row = WorkRow { sequence: 9, generation: 5, length: 4096, queued_ms: 1000, ..WorkRow::default() };
        check_example(&row, "work");
        check_example(&StateRow { ready: Amount::of(4096), ..StateRow::default() }, "work_state");
    }

    proptest! {
        #[test]
        fn keys_round_trip_and_random_keys_never_panic(rest in proptest::collection::vec(any::<u8>(), 0..24)) {
            let bucket = BucketId(7);
            let item = Item { kind: Kind::Version, row_key: crate::tables::key::key(bucket, &rest) };
            prop_assert_eq!(parse(&key(&item)), Some((bucket, item.clone())));
            prop_assert_eq!(item_of(bucket, &subject(&item)), Some(item.clone()));
            let row = WorkRow { queued_ms: 3, ..WorkRow::default() };
            prop_assert_eq!(split_queue(&row.queue_key(&key(&item))).unwrap(), (3, item));
            prop_assert!(parse(&rest).is_none_or(|(_, item)| key(&item) == rest));
            prop_assert!(split_queue(&rest).is_err() || rest.len() > 18);
        }
    }
}
