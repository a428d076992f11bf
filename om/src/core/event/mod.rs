//! Records the events of bucket notifications.
//!
//! ```text
//!  command ── record ──▶ the bucket's events ── dispatch ──▶ one queue per target ── deliver ──▶ webhook or Kafka
//! ```
//!
//! A command writes one row per event, so its cost does not depend on the bucket's rules. [`queue`] applies the rules
//! in a later command, and [`crate::background::notify`] delivers the events.

#[cfg(test)]
mod event_test;
pub(crate) mod queue;
pub(crate) mod rules;

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_proto::om::v1 as om;

use super::queries::walk::Walk;
use super::transaction::Tx;
use super::{CoreError, Hint};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::event::{self, EventRow, EventType};
use crate::tables::key::{Content, KeyRow};
use crate::tables::{encode, usage};

/// The reason why an event will never be delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DropReason {
    /// The queue is full.
    QueueFull,
    /// The bucket was deleted before the event was dispatched.
    BucketDeleted,
    /// The target kept failing until the event expired.
    Expired,
    /// The target does not accept events from the bucket's volume.
    Denied,
}

/// Returns the event for the creation of `row`, without its key and origin.
fn created(kind: EventType, row: &KeyRow) -> EventRow {
    EventRow {
        event_type: kind as u32,
        length: row.object_length(),
        etag_md5: row.content.etag_md5.clone(),
        etag_parts: row.content.etag_parts,
        generation: row.client_generation(),
        ..EventRow::default()
    }
}

fn removed() -> EventRow {
    EventRow { event_type: EventType::Delete as u32, ..EventRow::default() }
}

/// Returns whether `row` is an open file that its writer has created or changed. Its event is due when it is closed.
fn has_unreported_content(row: &KeyRow) -> bool {
    row.is_open() && row.client_generation() >= row.identity.lease
}

/// Returns the S3 key of the entry at `path`. In an FSO bucket, the key ends in `/` only if the entry is a directory.
fn key_of(bucket: &BucketRow, path: &[u8], is_directory: bool) -> Bytes {
    if bucket.layout() == Layout::ObjectStore {
        return Bytes::copy_from_slice(path);
    }
    let path = path.strip_suffix(b"/").unwrap_or(path);
    [path, if is_directory { &b"/"[..] } else { &b""[..] }].concat().into()
}

/// Returns whether `key` is in the trash. Consumers see a move to the trash as a delete, and nothing after that.
fn is_in_trash(bucket: &BucketRow, key: &[u8]) -> bool {
    bucket.layout() == Layout::FileSystemOptimized && ozone_iam::TrashPath::parse(key).is_some()
}

/// Each of these methods does nothing unless the bucket has notification rules.
impl Tx<'_> {
    /// Records an event, or drops it if too many of the bucket's events wait for their dispatch.
    fn enqueue_event(&mut self, bucket: &BucketRow, key: Bytes, event: EventRow) -> Result<(), CoreError> {
        // A paired cluster has the same rules, and has already reported the change.
        if !bucket.has_notifications || self.caller.is_other_site && self.caller.user == ozone_proto::site::PAIR_USER {
            return Ok(());
        }
        let (id, limits) = (BucketId(bucket.id), self.view.limits);
        let usage = self.usage(id, DirectoryId::ROOT)?;
        if usage.events >= limits.queued_events {
            self.hints.push(Hint::EventsDropped { bucket: id, count: 1, reason: DropReason::QueueFull });
            return Ok(());
        }
        usage.events += 1;
        let origin = &self.caller.origin;
        let row = EventRow {
            key,
            time_ms: self.stamp.now_ms,
            user: self.caller.user.clone(),
            source_address: origin.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
            request_id: origin.request_id.clone(),
            gateway: origin.gateway.clone(),
            ..event
        };
        self.batch.put(event::TABLE, event::key(id, self.stamp.sequence, self.queued_events), encode(&row));
        if self.queued_events == 0 {
            self.hints.push(Hint::Events);
        }
        // Cannot overflow: a command reports at most 1,001 entries, each with at most two events.
        self.queued_events += 1;
        Ok(())
    }

    /// Records the event for a key that was committed as a whole.
    pub fn enqueue_created_event(
        &mut self,
        bucket: &BucketRow,
        kind: EventType,
        key: &KeyName,
        length: u64,
        committed: &om::KeyCommitted,
        etag: (Bytes, u32),
    ) -> Result<(), CoreError> {
        let event = EventRow {
            event_type: kind as u32,
            length,
            etag_md5: etag.0,
            etag_parts: etag.1,
            generation: committed.generation,
            version: committed.version.clone(),
            ..EventRow::default()
        };
        self.enqueue_event(bucket, key.to_shared(), event)
    }

    /// Records the event for a deleted key or version.
    pub fn enqueue_deleted_event(
        &mut self,
        bucket: &BucketRow,
        key: &KeyName,
        deleted: &om::KeyDeleted,
        is_permanent: bool,
    ) -> Result<(), CoreError> {
        let kind = match (self.is_expiry, is_permanent || !deleted.delete_marker) {
            (false, true) => EventType::Delete,
            (false, false) => EventType::DeleteMarker,
            (true, true) => EventType::Expire,
            (true, false) => EventType::ExpireToMarker,
        };
        let event = EventRow { event_type: kind as u32, version: deleted.version.clone(), ..EventRow::default() };
        self.enqueue_event(bucket, key.to_shared(), event)
    }

    /// Records the event for a new directory or S3 directory marker.
    pub fn enqueue_directory_event(
        &mut self,
        bucket: &BucketRow,
        kind: EventType,
        path: &KeyName,
        row: &KeyRow,
    ) -> Result<(), CoreError> {
        let key = key_of(bucket, path.as_bytes(), true);
        if is_in_trash(bucket, &key) {
            return Ok(());
        }
        self.enqueue_event(bucket, key, created(kind, row))
    }

    /// Records the event for a file whose lease ends, unless the writer changed nothing. `row` still has the lease.
    pub fn enqueue_closed_event(&mut self, bucket: &BucketRow, path: &[u8], row: &KeyRow) -> Result<(), CoreError> {
        if !bucket.has_notifications || !has_unreported_content(row) {
            return Ok(());
        }
        let key = key_of(bucket, path, false);
        if is_in_trash(bucket, &key) {
            return Ok(());
        }
        self.enqueue_event(bucket, key, created(EventType::Put, row))
    }

    /// Records the events for a file or directory that leaves the path `from`: it moves to `to`, or else is deleted.
    /// A move is reported as S3 clients perform it, as a copy followed by a delete.
    pub fn enqueue_path_events(
        &mut self,
        bucket: &BucketRow,
        row: &KeyRow,
        from: &KeyName,
        to: Option<&KeyName>,
    ) -> Result<(), CoreError> {
        if !bucket.has_notifications {
            return Ok(());
        }
        let is_directory = row.is_subdirectory();
        let from = key_of(bucket, from.as_bytes(), is_directory);
        let to = to.map(|to| key_of(bucket, to.as_bytes(), is_directory)).filter(|to| !is_in_trash(bucket, to));
        if to.is_none() && is_in_trash(bucket, &from) {
            return Ok(());
        }
        let longest = from.len().max(to.as_ref().map_or(0, Bytes::len));
        let contents = if is_directory { self.small_directory(bucket, row, &from, longest)? } else { Some(Vec::new()) };
        let contents_omitted = contents.is_none();
        // The directory's own events come last, so that a consumer can treat them as the end of the operation.
        for (relative, row) in contents.into_iter().flatten().chain([(Bytes::new(), row.clone())]) {
            let new = to.as_ref().filter(|_| !has_unreported_content(&row));
            let copy = new.map(|to| (to, created(EventType::Copy, &row)));
            for (directory, event) in copy.into_iter().chain([(&from, removed())]) {
                let key = [&directory[..], &relative[..]].concat();
                if !is_in_trash(bucket, &key) {
                    self.enqueue_event(bucket, key.into(), EventRow { contents_omitted, ..event })?;
                }
            }
        }
        Ok(())
    }

    /// Returns the relative path and row of each object below `directory`, whose key is `key`. Returns `None` if there
    /// are too many, or if their paths are too long with a prefix of `prefix_length` bytes.
    fn small_directory(
        &self,
        bucket: &BucketRow,
        directory: &KeyRow,
        key: &[u8],
        prefix_length: usize,
    ) -> Result<Option<Vec<(Bytes, KeyRow)>>, CoreError> {
        let usage = usage::get(self.view, BucketId(bucket.id), DirectoryId(directory.identity.directory))?;
        let count = usage.keys.saturating_add(usage.directories);
        if count > self.view.limits.event_directory_entries {
            return Ok(None);
        }
        let mut walk = Walk::from(self.view, bucket, Bound::Excluded(key), None)?;
        let mut entries = Vec::new();
        let mut path_bytes = 0;
        for _ in 0..count {
            let Some((path, row)) = walk.next()?.filter(|(path, _)| path.starts_with(key)) else { break };
            let relative = path.slice(key.len()..);
            path_bytes += prefix_length + relative.len();
            if path_bytes > self.view.limits.event_directory_path_bytes {
                return Ok(None);
            }
            if !row.identity.implicit {
                entries.push((relative, KeyRow { content: Content { slices: Vec::new(), ..row.content }, ..row }));
            }
        }
        Ok(Some(entries))
    }
}
