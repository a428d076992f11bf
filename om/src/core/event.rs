//! The queue of key events for bucket notifications. [`crate::background::notify`] delivers the events.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::transaction::{Tx, empty_response};
use super::{CoreError, Hint};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::event::{self, EventRow, EventType};
use crate::tables::{encode, setting};

/// LIMIT: maximum number of queued events per bucket, at about 150 bytes each. While the queue is full, new events are
/// dropped, so that the queued events stay in order and have no gaps.
const QUEUED_EVENTS_MAX: u64 = if cfg!(test) { 5 } else { 1_000_000 };

impl Tx<'_> {
    /// Appends an event to the bucket's queue, or drops the event if the queue is full.
    fn enqueue_event(
        &mut self,
        bucket: &BucketRow,
        kind: EventType,
        key: &KeyName,
        event: EventRow,
    ) -> Result<(), CoreError> {
        let id = BucketId(bucket.id);
        let usage = self.usage(id, DirectoryId::ROOT)?;
        if usage.events >= QUEUED_EVENTS_MAX {
            self.hints.push(Hint::EventDropped);
            return Ok(());
        }
        usage.events += 1;
        let (kind, time_ms, user) = (kind as u32, self.stamp.now_ms, self.caller.user.clone());
        let row = EventRow { event_type: kind, key: key.to_shared(), time_ms, user, ..event };
        // The event counter cannot overflow, because a command changes at most 1,000 keys.
        let row_key = event::key(id, self.stamp.sequence, self.queued_events);
        self.batch.put(event::TABLE, row_key, encode(&row));
        self.queued_events += 1;
        self.hints.push(Hint::Events);
        Ok(())
    }

    /// Queues an event for a created key, if the bucket has notification rules.
    pub fn enqueue_created_event(
        &mut self,
        bucket: &BucketRow,
        kind: EventType,
        key: &KeyName,
        length: u64,
        committed: &om::KeyCommitted,
        etag: (Bytes, u32),
    ) -> Result<(), CoreError> {
        if !bucket.has_notifications {
            return Ok(());
        }
        let (etag_md5, etag_parts) = etag;
        let event =
            EventRow { length, etag_md5, etag_parts, version: committed.version.clone(), ..EventRow::default() };
        self.enqueue_event(bucket, kind, key, event)
    }

    /// Queues an event for a deleted key or version, if the bucket has notification rules.
    pub fn enqueue_deleted_event(
        &mut self,
        bucket: &BucketRow,
        key: &KeyName,
        deleted: &om::KeyDeleted,
        is_permanent: bool,
    ) -> Result<(), CoreError> {
        if !bucket.has_notifications {
            return Ok(());
        }
        let kind = match (self.is_expiry, is_permanent || !deleted.delete_marker) {
            (false, true) => EventType::Delete,
            (false, false) => EventType::DeleteMarker,
            (true, true) => EventType::Expire,
            (true, false) => EventType::ExpireToMarker,
        };
        self.enqueue_event(bucket, kind, key, EventRow { version: deleted.version.clone(), ..EventRow::default() })
    }
}

/// Removes a bucket's events up to and including the row key `through`. These events were delivered or are no longer
/// needed.
pub(super) fn remove_delivered(tx: &mut Tx<'_>, id: BucketId, through: Bytes) -> Result<Op, CoreError> {
    // Deleting a bucket also deletes its events.
    if bucket::by_id(tx.view, id)?.is_none() {
        return Ok(empty_response());
    }
    let mut count = 0;
    for entry in tx.view.scan_prefix(event::TABLE, &id.get().to_be_bytes(), Bound::Unbounded)? {
        let row_key = entry?.0;
        if row_key > through {
            break;
        }
        tx.batch.delete(event::TABLE, row_key);
        count += 1;
    }
    let usage = tx.usage(id, DirectoryId::ROOT)?;
    usage.events = usage.events.saturating_sub(count);
    Ok(empty_response())
}

/// Returns whether a new notification setting contains any rules.
pub(super) fn has_notification_rules(document: Option<&Bytes>) -> Result<bool, CoreError> {
    let Some(document) = document else { return Ok(false) };
    let notification: om::Notification = crate::tables::decode(setting::TABLE, document.clone())?;
    Ok(!notification.rules.is_empty())
}

#[cfg(test)]
mod tests {
    use ozone_consensus::overlay::View;
    use ozone_kvstore::Read;
    use ozone_proto::om::v1::SettingKind;
    use prost::Message;

    use super::*;
    use crate::core::command::{Caller, Command, Layout};
    use crate::core::test_support::{CoreFixture, address, bucket, delete, put};
    use crate::core::{find_bucket, invariants};

    /// Checks the invariants and returns the row keys of all queued events.
    fn queued_events(fixture: &CoreFixture) -> Vec<Bytes> {
        let view = View::new(&fixture.store, &fixture.overlay);
        assert_eq!(invariants::check(&view).unwrap(), Vec::<String>::new());
        let rows = view.scan_prefix(event::TABLE, b"", Bound::Unbounded).unwrap();
        rows.map(|entry| entry.unwrap().0).collect()
    }

    #[test]
    fn event_queue_is_bounded_ordered_and_deleted_with_bucket() {
        let mut fixture = CoreFixture::new(1);
        let bucket_address = address(&("s3v".into(), "bucket".into()));
        fixture.run(Command::CreateBucket(bucket(bucket_address.clone(), "alice", Layout::ObjectStore))).unwrap();
        let id = BucketId(find_bucket(&View::new(&fixture.store, &fixture.overlay), &bucket_address).unwrap().id);
        let rule = om::notification::Rule { events: vec!["s3:ObjectCreated:*".into()], ..Default::default() };
        let document = Some(om::Notification { rules: vec![rule] }.encode_to_vec().into());
        let (caller, kind) = (Caller { user: "alice".into(), ..Caller::default() }, SettingKind::Notification);
        fixture.run(Command::PutSetting { address: bucket_address.clone(), caller, kind, document }).unwrap();

        let capacity = QUEUED_EVENTS_MAX as usize;
        let mut before = Vec::new();
        for delivered in [2, capacity] {
            for _ in 0..capacity + 1 {
                fixture.run(Command::CommitKey(put(bucket_address.clone(), b"key", "alice", "x"))).unwrap();
            }
            let rows = queued_events(&fixture);
            assert_eq!(rows.len(), capacity);
            assert!(rows.is_sorted() && rows.starts_with(&before), "undelivered events must stay queued");
            fixture.run(Command::EventsDelivered { bucket: id, through: rows[delivered - 1].clone() }).unwrap();
            before = queued_events(&fixture);
            assert_eq!(before, rows[delivered..]);
        }
        fixture.run(delete(bucket_address.clone(), b"key")).unwrap();
        let last = queued_events(&fixture).pop().unwrap();
        fixture.run(Command::DeleteBucket { address: bucket_address }).unwrap();
        fixture.run(Command::EventsDelivered { bucket: id, through: last }).unwrap();
        assert_eq!(queued_events(&fixture), Vec::<Bytes>::new());
    }
}
