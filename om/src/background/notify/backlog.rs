//! Chooses the next events to send to a target, and backs off after failures.
//!
//! The events of a bucket's queue are divided among the target's partitions; a webhook has only one. A *main cursor*
//! moves through the queue. A partition whose events were not all accepted becomes *lagging*: it gets its own cursor
//! and backoff, and the main cursor skips its events. It rejoins the main cursor when it reaches the end of the queue.
//! Thus a failure delays only one partition of one bucket. A rejected event delays only its key ([`super::held`]).
//!
//! Invariant: each row before the main cursor belongs to a held key, or else belongs to a lagging partition and is not
//! before that partition's cursor. The cursors are only in memory, because starting again at the oldest rows is always
//! correct.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::backoff::Doubling;
use ozone_common::id::BucketId;
use ozone_kvstore::Read;

use super::held::HeldKeys;
use super::{kafka, message};
use crate::core::{CoreError, Limits, NamespaceView};
use crate::tables::decode;
use crate::tables::event::{self, DeliveryRow, QueueRow};

/// LIMIT: maximum number of batches in a round.
pub(super) const BATCHES_MAX: usize = 16;
/// LIMIT: rows that are read for each event that fits in a batch, including the rows of other partitions.
pub(super) const SCANNED_PER_EVENT: usize = 8;
/// LIMIT: size of a batch's rows, in bytes, at which no more are added.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The delays between the retries of a failed delivery.
pub(super) const BACKOFF: Doubling = Doubling::from_ms(1000, 60_000);
/// LIMIT: age at which an event is dropped, once its partition or key has failed until the longest [`BACKOFF`].
pub(super) const EVENT_TTL_MS: u64 = 24 * 60 * 60 * 1000;

/// An event in a queue.
pub(super) struct QueuedEvent {
    pub row_key: Bytes,
    /// The event's sequence number and index.
    pub sequencer: [u8; 10],
    pub row: DeliveryRow,
    pub partition: usize,
}

impl QueuedEvent {
    /// Returns whether the event has reached [`EVENT_TTL_MS`].
    pub fn is_old(&self, expiry_ms: u64) -> bool {
        self.row.event.time_ms.saturating_add(EVENT_TTL_MS) <= expiry_ms
    }
}

/// One of the cursors of a queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cursor {
    Main,
    Lagging { partition: usize },
    Held,
}

/// The next events of one cursor, in order.
pub(super) struct Batch {
    pub bucket: BucketId,
    pub queue: QueueRow,
    pub events: Vec<QueuedEvent>,
    cursor: Cursor,
    /// The position after the rows that were read.
    pub next: Bytes,
    /// Whether the queue has no rows from `next` on.
    pub is_last: bool,
    /// The limits under which the batch was read, which also apply to its delivery.
    pub limits: &'static Limits,
}

/// The result of an attempt to deliver an event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Delivered,
    /// The request failed for a reason that does not depend on the event.
    Failed(Error),
    /// The target has refused the request with this event, and may accept others.
    Rejected(Error),
    /// The event was not sent in this round.
    Postponed,
}

impl Outcome {
    /// Returns this outcome for each event in each batch.
    pub fn for_all(self, batches: &[Batch]) -> Vec<Vec<Self>> {
        batches.iter().map(|batch| vec![self.clone(); batch.events.len()]).collect()
    }

    pub fn error(&self) -> Option<&Error> {
        if let Self::Failed(error) | Self::Rejected(error) = self { Some(error) } else { None }
    }
}

/// The row keys of the events that leave their queue.
#[derive(Default)]
pub(super) struct Settled {
    pub delivered: Vec<Bytes>,
    pub expired: Vec<Bytes>,
}

/// The work of one round.
#[derive(Default)]
pub(super) struct Round {
    pub batches: Vec<Batch>,
    /// Number of events in all queues of the target.
    pub queued: u64,
    /// The time until the next retry of a lagging partition or of held keys.
    pub retry_in: Option<Duration>,
}

struct Lagging {
    position: Bytes,
    /// The time since boot at which the next attempt is due.
    retry_at: Duration,
    /// The delay after the last failure, or zero if the target has accepted an event since.
    backoff: Duration,
}

/// The cursors of one queue. A position is the lowest row key that the cursor has not passed.
#[derive(Default)]
struct Cursors {
    main: Bytes,
    lagging: BTreeMap<usize, Lagging>,
    held: HeldKeys,
}

impl Cursors {
    /// Returns each cursor that has events to send, with the time at which it is due.
    fn schedule(&self, partitions: usize) -> Vec<(Cursor, Duration)> {
        let main = (self.lagging.len() < partitions).then_some((Cursor::Main, Duration::ZERO));
        let lagging = self.lagging.iter().map(|(&partition, own)| (Cursor::Lagging { partition }, own.retry_at));
        main.into_iter().chain(lagging).chain(self.held.due().map(|due| (Cursor::Held, due))).collect()
    }

    /// Returns whether `cursor` sends `event`.
    fn selects(&self, cursor: Cursor, event: &QueuedEvent) -> bool {
        match cursor {
            Cursor::Main => !self.lagging.contains_key(&event.partition) && !self.held.contains(event),
            Cursor::Lagging { partition } => event.partition == partition && !self.held.contains(event),
            Cursor::Held => self.held.is_retried(event),
        }
    }
}

/// The progress of one target through its queues.
#[derive(Default)]
pub(super) struct Backlog {
    partitions: usize,
    queues: BTreeMap<BucketId, Cursors>,
    /// The bucket ID at which the next round starts, so that buckets take turns.
    next_bucket: u64,
}

impl Backlog {
    /// Returns whether no queue has cursors.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Reads the batches that are due at `now`, the time since boot. `view` must be a snapshot. The caller must settle
    /// every batch before the next round.
    pub fn next_round(
        &mut self,
        view: &NamespaceView<'_>,
        target: &str,
        partitions: usize,
        now: Duration,
    ) -> Result<Round, CoreError> {
        if partitions != self.partitions {
            *self = Self { partitions, ..Self::default() };
        }
        let mut queues = Vec::new();
        for entry in view.scan_prefix(event::QUEUES, &event::target_prefix(target), Bound::Unbounded)? {
            let (queue_key, value) = entry?;
            queues.push((event::split_queue(&queue_key)?.1, queue_key, decode::<QueueRow>(event::QUEUES, value)?));
        }
        self.queues.retain(|bucket, _| queues.binary_search_by_key(bucket, |(id, ..)| *id).is_ok());
        let first = queues.partition_point(|(bucket, ..)| bucket.get() < self.next_bucket);
        queues.rotate_left(first);

        let mut round = Round { queued: queues.iter().map(|(.., queue)| queue.length).sum(), ..Round::default() };
        for (bucket, queue_key, queue) in queues {
            let cursors = self.queues.entry(bucket).or_default();
            for (cursor, due) in cursors.schedule(partitions) {
                if due > now {
                    round.retry_in = Some(round.retry_in.unwrap_or(Duration::MAX).min(due - now));
                    continue;
                }
                if round.batches.len() == BATCHES_MAX {
                    return Ok(round);
                }
                let next = match cursor {
                    Cursor::Main => cursors.main.clone(),
                    Cursor::Lagging { partition } => cursors.lagging[&partition].position.clone(),
                    Cursor::Held => cursors.held.resume(),
                };
                let mut batch = Batch {
                    bucket,
                    queue: queue.clone(),
                    events: Vec::new(),
                    cursor,
                    next,
                    is_last: false,
                    limits: view.limits,
                };
                batch.read(view, &queue_key, partitions, cursors)?;
                if cursor != Cursor::Main || batch.next != cursors.main {
                    round.batches.push(batch);
                    self.next_bucket = bucket.get() + 1;
                }
            }
        }
        Ok(round)
    }

    /// Advances the cursors by the outcomes of a batch's events. Returns the delivered events and the events that have
    /// expired at `expiry_ms`. The caller must remove both, or else discard this backlog.
    pub fn settle(&mut self, batch: &Batch, outcomes: &[Outcome], now: Duration, expiry_ms: u64) -> Settled {
        let Cursors { main, lagging, held } = self.queues.entry(batch.bucket).or_default();
        let (own_partition, mut previous_backoff) = match batch.cursor {
            Cursor::Main => {
                *main = batch.next.clone();
                (None, Duration::ZERO)
            }
            Cursor::Lagging { partition } => {
                (Some(partition), lagging.remove(&partition).map_or(Duration::ZERO, |own| own.backoff))
            }
            Cursor::Held => return held.settle(batch, outcomes, now, expiry_ms),
        };
        let results = || batch.events.iter().zip(outcomes);
        for (event, _) in results().filter(|(_, outcome)| matches!(outcome, Outcome::Rejected(_))) {
            held.hold(event, now, batch.limits.held_keys);
        }
        if outcomes.contains(&Outcome::Delivered) {
            previous_backoff = Duration::ZERO;
        }
        let has_failed = |partition: usize| {
            results().any(|(event, outcome)| {
                event.partition == partition && outcome.error().is_some() && !held.contains(event)
            })
        };
        let may_expire = previous_backoff == BACKOFF.max && own_partition.is_some_and(has_failed);
        let mut settled = Settled::default();
        for (event, outcome) in results() {
            if *outcome == Outcome::Delivered {
                settled.delivered.push(event.row_key.clone());
            } else if may_expire && event.is_old(expiry_ms) {
                settled.expired.push(event.row_key.clone());
            } else if !held.contains(event) {
                lagging.entry(event.partition).or_insert_with(|| {
                    let position = event.row_key.clone();
                    if !has_failed(event.partition) {
                        return Lagging { position, retry_at: now, backoff: previous_backoff };
                    }
                    let backoff = BACKOFF.next(previous_backoff);
                    Lagging { position, retry_at: now + backoff, backoff }
                });
            }
        }
        if let Some(partition) = own_partition.filter(|_| !batch.is_last) {
            let own = Lagging { position: batch.next.clone(), retry_at: now, backoff: previous_backoff };
            lagging.entry(partition).or_insert(own);
        }
        settled
    }
}

impl Batch {
    /// Returns whether each event needs a request of its own, which shows the ones that the target rejects.
    pub fn isolates_events(&self) -> bool {
        self.cursor == Cursor::Held
    }

    /// Reads the events of the batch's cursor from the position `next`, and advances that position.
    fn read(
        &mut self,
        view: &NamespaceView<'_>,
        queue_key: &[u8],
        partitions: usize,
        cursors: &Cursors,
    ) -> Result<(), CoreError> {
        let mut rows = view.scan_prefix(event::DELIVERIES, queue_key, Bound::Included(&self.next[..]))?;
        let mut bytes = 0;
        for _ in 0..SCANNED_PER_EVENT * view.limits.batch_events {
            let Some(entry) = rows.next() else {
                self.is_last = true;
                break;
            };
            if self.events.len() == view.limits.batch_events || bytes >= BATCH_BYTES_MAX {
                break;
            }
            let (row_key, value) = entry?;
            self.next = [&row_key[..], &[0]].concat().into();
            let size = value.len();
            let row = decode::<DeliveryRow>(event::DELIVERIES, value)?;
            let partition = kafka::partition_of(&message::record_key(&self.queue, &row.event), partitions);
            let event = QueuedEvent { sequencer: event::split_delivery(&row_key)?.1, row_key, row, partition };
            if cursors.selects(self.cursor, &event) {
                self.events.push(event);
                bytes += size;
            }
        }
        Ok(())
    }
}
