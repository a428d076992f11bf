//! The queue of key events for bucket notifications. [`crate::background::notify`] delivers the events.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::transaction::{Tx, empty};
use super::{Hint, Stop};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::event::{self, EventRow, What};
use crate::tables::{encode, setting};

/// LIMIT: maximum number of queued events per bucket, at about 150 bytes each. While the queue is full, new events are
/// dropped, so that the queued events stay in order and have no gaps.
const WAITING_MAX: u64 = if cfg!(test) { 5 } else { 1_000_000 };

impl Tx<'_> {
    /// Appends an event to the bucket's queue, or drops the event if the queue is full.
    fn tell(&mut self, bucket: &BucketRow, what: What, key: &KeyName, event: EventRow) -> Result<(), Stop> {
        let id = BucketId(bucket.id);
        let usage = self.usage(id, DirectoryId::ROOT)?;
        if usage.events >= WAITING_MAX {
            self.hints.push(Hint::EventDropped);
            return Ok(());
        }
        usage.events += 1;
        let (what, time_ms, user) = (what as u32, self.stamp.now_ms, self.by.user.clone());
        let row = EventRow { what, key: key.to_shared(), time_ms, user, ..event };
        // The event counter cannot overflow, because a command changes at most 1,000 keys.
        let row_key = event::key(id, self.stamp.sequence, self.events);
        self.batch.put(event::TABLE, row_key, encode(&row));
        self.events += 1;
        self.hints.push(Hint::Events);
        Ok(())
    }

    /// Queues an event for a created key, if the bucket has notification rules.
    pub fn tell_made(
        &mut self,
        bucket: &BucketRow,
        what: What,
        key: &KeyName,
        length: u64,
        made: &om::KeyCommitted,
        etag: (Bytes, u32),
    ) -> Result<(), Stop> {
        if !bucket.notifies {
            return Ok(());
        }
        let (etag_md5, etag_parts) = etag;
        let event = EventRow { length, etag_md5, etag_parts, version: made.version.clone(), ..EventRow::default() };
        self.tell(bucket, what, key, event)
    }

    /// Queues an event for a deleted key or version, if the bucket has notification rules.
    pub fn tell_deleted(
        &mut self,
        bucket: &BucketRow,
        key: &KeyName,
        deleted: &om::KeyDeleted,
        for_good: bool,
    ) -> Result<(), Stop> {
        if !bucket.notifies {
            return Ok(());
        }
        let what = match (self.is_expiry, for_good || !deleted.delete_marker) {
            (false, true) => What::Delete,
            (false, false) => What::Marker,
            (true, true) => What::Expire,
            (true, false) => What::ExpireToMarker,
        };
        self.tell(bucket, what, key, EventRow { version: deleted.version.clone(), ..EventRow::default() })
    }
}

/// Removes a bucket's events up to and including the row key `through`. These events were delivered or are no longer
/// needed.
pub(super) fn told(tx: &mut Tx<'_>, id: BucketId, through: Bytes) -> Result<Op, Stop> {
    // Deleting a bucket also deletes its events.
    if bucket::by_id(tx.view, id)?.is_none() {
        return Ok(empty());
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
    Ok(empty())
}

/// Returns whether a new notification setting contains any rules.
pub(super) fn wants(document: Option<&Bytes>) -> Result<bool, Stop> {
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
    use crate::core::test_support::{World, address, bucket, delete, put};
    use crate::core::{find_bucket, invariants};

    /// Checks the invariants and returns the row keys of all queued events.
    fn waiting(world: &World) -> Vec<Bytes> {
        let view = View::new(&world.store, &world.overlay);
        assert_eq!(invariants::check(&view).unwrap(), Vec::<String>::new());
        let rows = view.scan_prefix(event::TABLE, b"", Bound::Unbounded).unwrap();
        rows.map(|entry| entry.unwrap().0).collect()
    }

    #[test]
    fn what_waits_is_bounded_in_order_and_goes_with_its_bucket() {
        let mut world = World::new(1);
        let at = address(&("s3v".into(), "bucket".into()));
        world.run(Command::CreateBucket(bucket(at.clone(), "alice", Layout::ObjectStore))).unwrap();
        let id = BucketId(find_bucket(&View::new(&world.store, &world.overlay), &at).unwrap().id);
        let rule = om::notification::Rule { events: vec!["s3:ObjectCreated:*".into()], ..Default::default() };
        let document = Some(om::Notification { rules: vec![rule] }.encode_to_vec().into());
        let (by, kind) = (Caller { user: "alice".into(), ..Caller::default() }, SettingKind::Notification);
        world.run(Command::PutSetting { address: at.clone(), by, kind, document }).unwrap();

        let most = WAITING_MAX as usize;
        let mut before = Vec::new();
        for told in [2, most] {
            for _ in 0..most + 1 {
                world.run(Command::CommitKey(put(at.clone(), b"key", "alice", "x"))).unwrap();
            }
            let rows = waiting(&world);
            assert_eq!(rows.len(), most);
            assert!(rows.is_sorted() && rows.starts_with(&before), "undelivered events must stay queued");
            world.run(Command::EventsTold { bucket: id, through: rows[told - 1].clone() }).unwrap();
            before = waiting(&world);
            assert_eq!(before, rows[told..]);
        }
        world.run(delete(at.clone(), b"key")).unwrap();
        let last = waiting(&world).pop().unwrap();
        world.run(Command::DeleteBucket { address: at }).unwrap();
        world.run(Command::EventsTold { bucket: id, through: last }).unwrap();
        assert_eq!(waiting(&world), Vec::<Bytes>::new());
    }
}
