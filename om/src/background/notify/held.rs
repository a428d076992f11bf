//! Holds back the events of keys for which the target has rejected an event, so that other keys can pass them.
//!
//! The other cursors of the queue skip these keys. A separate cursor retries their events in *passes* over the queue,
//! one event per request. If an event is rejected again, the pass skips the later events of its key, which keeps them
//! in order. At its end, a pass releases the keys that had no rejection, because all their events are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use bytes::Bytes;

use super::backlog::{BACKOFF, Batch, Outcome, QueuedEvent, Settled};

/// The held keys of one queue.
#[derive(Default)]
pub(super) struct HeldKeys {
    /// The hashes of the keys, each with whether the current pass skips it. Keys with one hash are treated as one.
    keys: BTreeMap<u64, bool>,
    /// The position of the current pass, or `None` between passes.
    position: Option<Bytes>,
    /// The time since boot at which the next batch is due.
    retry_at: Duration,
    /// The delay after the last pass or failure.
    backoff: Duration,
}

fn hash(event: &QueuedEvent) -> u64 {
    let mut hasher = DefaultHasher::new();
    event.row.event.key.hash(&mut hasher);
    hasher.finish()
}

impl HeldKeys {
    /// Holds the key of a rejected event, unless `keys_max` keys are held.
    pub fn hold(&mut self, event: &QueuedEvent, now: Duration, keys_max: usize) {
        if self.keys.is_empty() {
            self.retry_at = now + BACKOFF.initial;
            self.backoff = BACKOFF.initial;
        }
        if self.keys.len() < keys_max {
            // The current pass may be beyond the event already.
            self.keys.insert(hash(event), self.position.is_some());
        }
    }

    pub fn contains(&self, event: &QueuedEvent) -> bool {
        !self.keys.is_empty() && self.keys.contains_key(&hash(event))
    }

    /// Returns whether the current pass sends `event`.
    pub fn is_retried(&self, event: &QueuedEvent) -> bool {
        self.keys.get(&hash(event)) == Some(&false)
    }

    /// Returns the time at which the next batch is due, if any key is held.
    pub fn due(&self) -> Option<Duration> {
        (!self.keys.is_empty()).then_some(self.retry_at)
    }

    /// Begins a pass unless one is in progress, and returns its position.
    pub fn resume(&mut self) -> Bytes {
        self.position.get_or_insert_default().clone()
    }

    /// Advances the pass by the outcomes of a batch that was read for it.
    pub fn settle(&mut self, batch: &Batch, outcomes: &[Outcome], now: Duration, expiry_ms: u64) -> Settled {
        let mut settled = Settled::default();
        let mut failed_keys = BTreeSet::new();
        let mut first_unsent = None;
        for (event, outcome) in batch.events.iter().zip(outcomes) {
            failed_keys.extend(outcome.error().map(|_| hash(event)));
            if *outcome == Outcome::Delivered {
                settled.delivered.push(event.row_key.clone());
            } else if self.backoff == BACKOFF.max && failed_keys.contains(&hash(event)) && event.is_old(expiry_ms) {
                settled.expired.push(event.row_key.clone());
            } else if matches!(outcome, Outcome::Rejected(_)) {
                self.keys.insert(hash(event), true);
            } else if self.is_retried(event) {
                first_unsent.get_or_insert(&event.row_key);
            }
        }
        let is_complete = batch.is_last && first_unsent.is_none();
        self.position = (!is_complete).then(|| first_unsent.unwrap_or(&batch.next).clone());
        if is_complete {
            self.keys.retain(|_, is_skipped| std::mem::take(is_skipped));
        }
        if is_complete || outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(_))) {
            self.backoff = BACKOFF.next(self.backoff);
            self.retry_at = now + self.backoff;
        } else if settled.delivered.is_empty() && !failed_keys.is_empty() {
            // Spare a target that rejects everything.
            self.retry_at = now + BACKOFF.initial;
        }
        settled
    }
}
