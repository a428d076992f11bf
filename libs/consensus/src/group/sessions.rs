//! The leader's table of client sessions, which makes each call take effect at most once.
//!
//! ```text
//!  table "retry":  client (16 bytes) ‖ slot (2 bytes) → sequence, reply
//!                  ""                                 → latest creation time of an evicted session
//! ```
//! - If a call changes rows, its reply is stored as a row of the same batch, where a retry finds it. A call that
//!   changes no rows stores nothing, so its retry is executed again.
//! - Once the client has received a reply (its sequence number is below `lowest_unanswered`), a later call reuses the
//!   slot. A session therefore has as many rows as it ever had calls in flight, and its rows are deleted only when it
//!   is evicted.
//! - The number of sessions is limited. To admit a new session, the leader evicts the one that has been idle longest.
//!   The calls of an evicted session must never be executed again. Each client ID therefore contains its creation time,
//!   the table stores the latest creation time of any evicted session, and an unknown session that was created no later
//!   than that is rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::ClientId;
use ozone_common::limits::SESSION_SPAN_MAX;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_kvstore::{Batch, Direction, Read, Table};
use prost::Message;

use crate::call::Call;

/// The table that stores the replies.
pub(super) const TABLE: Table = Table("retry");
const EXPIRED_KEY: &[u8] = b"";

/// LIMIT: the maximum number of sessions with stored replies.
pub(super) const SESSIONS_MAX: usize = 128 << 10;
/// The minimum time for which a session must be idle before it can be evicted.
const IDLE_MIN_MS: u64 = 60_000;
/// How far a client ID's creation time may be ahead of this member's clock.
const CLOCK_AHEAD_MAX_MS: u64 = 10 * 60_000;
/// The end of the error message for a client whose ID is further ahead.
pub const CLIENT_CLOCK_AHEAD_ADVICE: &str = "ahead of the server's; synchronize the clocks";
/// The resolution with which the time of a session's last call is tracked.
const LAST_CALL_RESOLUTION_MS: u64 = 1_000;

const _: () = assert!(SESSION_SPAN_MAX <= u16::MAX as usize, "a slot number must fit in two bytes");

/// The decision on how to handle a call.
#[derive(Debug)]
pub(super) enum Admission {
    /// The call is new and must be executed.
    New,
    /// The call was already executed, and its reply is in the row with this key.
    Duplicate(Bytes),
    /// The call is rejected with this error.
    Reject(Error),
}

#[derive(Clone, PartialEq, Message)]
struct ReplyRow {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(uint64, tag = "2")]
    lowest_unanswered: u64,
    #[prost(uint64, tag = "3")]
    now_ms: u64,
    #[prost(bytes = "bytes", tag = "4")]
    response: Bytes,
    #[prost(message, optional, tag = "5")]
    error: Option<ErrorRow>,
}

#[derive(Clone, PartialEq, Message)]
struct ErrorRow {
    #[prost(uint32, tag = "1")]
    code: u32,
    #[prost(uint32, tag = "2")]
    retry: u32,
    #[prost(string, tag = "3")]
    message: String,
}

#[derive(Debug, Default)]
struct Session {
    lowest_unanswered: u64,
    last_call_ms: u64,
    /// The slot of each stored reply, by the call's sequence number.
    replies: BTreeMap<u64, u16>,
    free_slots: Vec<u16>,
    slot_count: u16,
}

impl Session {
    /// Frees the slots of the calls below `lowest`, whose replies the client has received.
    fn release_below(&mut self, lowest: u64) {
        self.lowest_unanswered = self.lowest_unanswered.max(lowest);
        while let Some(entry) = self.replies.first_entry()
            && *entry.key() < self.lowest_unanswered
        {
            self.free_slots.push(entry.remove());
        }
    }
}

/// The in-memory index of the session table.
#[derive(Debug)]
pub(super) struct Sessions {
    sessions: BTreeMap<ClientId, Session>,
    /// The sessions ordered by the time of their last call, to find the one that has been idle longest.
    by_last_call: BTreeSet<(u64, ClientId)>,
    /// The latest creation time of an evicted session. Unknown sessions created up to this time are rejected.
    eviction_cutoff_ms: u64,
    /// Whether `eviction_cutoff_ms` has changed since its row was last written.
    cutoff_unsaved: bool,
    sessions_max: usize,
}

impl Sessions {
    /// Loads the sessions from the applied rows.
    pub fn load(store: &dyn Read, sessions_max: usize) -> ozone_kvstore::Result<Self> {
        let mut loaded = Self {
            sessions: BTreeMap::new(),
            by_last_call: BTreeSet::new(),
            eviction_cutoff_ms: 0,
            cutoff_unsaved: false,
            sessions_max,
        };
        for row in store.scan(TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
            let (key, value) = row?;
            if key.is_empty() {
                let cutoff = value[..].try_into().map_err(|_| corrupt("invalid eviction cutoff time"))?;
                loaded.eviction_cutoff_ms = u64::from_be_bytes(cutoff);
                continue;
            }
            let (client, slot) = parse_key(&key).ok_or_else(|| corrupt("invalid key of a stored reply"))?;
            let reply = ReplyRow::decode(value).map_err(|error| corrupt(&error.to_string()))?;
            let session = loaded.sessions.entry(client).or_default();
            session.slot_count = session.slot_count.max(slot + 1);
            session.lowest_unanswered = session.lowest_unanswered.max(reply.lowest_unanswered);
            session.last_call_ms = session.last_call_ms.max(reply.now_ms);
            session.replies.insert(reply.sequence, slot);
        }
        for (client, session) in &mut loaded.sessions {
            session.release_below(session.lowest_unanswered);
            loaded.by_last_call.insert((session.last_call_ms, *client));
        }
        Ok(loaded)
    }

    /// Resets times that a wrong clock left in the future to `now_ms`, because they would lock out all new sessions.
    pub fn rewind(&mut self, now_ms: u64) {
        if self.eviction_cutoff_ms > now_ms {
            self.eviction_cutoff_ms = now_ms;
            self.cutoff_unsaved = true;
        }
        let future = (now_ms + CLOCK_AHEAD_MAX_MS + 1, ClientId::from_bytes([0; 16]));
        for (_, client) in self.by_last_call.split_off(&future) {
            self.sessions.entry(client).and_modify(|session| session.last_call_ms = now_ms);
            self.by_last_call.insert((now_ms, client));
        }
    }

    /// Returns the number of sessions with stored replies.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Decides whether a call is new, a duplicate or must be rejected.
    pub fn admit(&mut self, call: &Call, now_ms: u64) -> Admission {
        let Some(session) = self.sessions.get_mut(&call.client) else {
            return self.admit_unknown(call.client, now_ms).map_or_else(Admission::Reject, |()| Admission::New);
        };
        session.release_below(call.lowest_unanswered);
        if let Some(slot) = session.replies.get(&call.sequence) {
            return Admission::Duplicate(key(call.client, *slot));
        }
        if call.sequence < session.lowest_unanswered {
            let text = format!(
                "call {} of this session has already completed: the lowest outstanding call is {}",
                call.sequence, session.lowest_unanswered
            );
            return Admission::Reject(Error::invalid(text));
        }
        if session.replies.len() >= SESSION_SPAN_MAX {
            let text = format!(
                "too many calls since this session's oldest outstanding call: the maximum is {SESSION_SPAN_MAX}"
            );
            return Admission::Reject(Error::new(ErrorCode::Overloaded, text));
        }
        Admission::New
    }

    fn admit_unknown(&self, client: ClientId, now_ms: u64) -> Result<(), Error> {
        let Some(created_ms) = client.created_ms() else {
            return Err(Error::invalid("invalid client ID: it contains no creation time"));
        };
        if created_ms > now_ms + CLOCK_AHEAD_MAX_MS {
            let text = format!("the client's clock is {} ms {CLIENT_CLOCK_AHEAD_ADVICE}", created_ms - now_ms);
            return Err(Error::invalid(text));
        }
        if created_ms <= self.eviction_cutoff_ms {
            return Err(Error::new(
                ErrorCode::SessionExpired,
                "the session has expired: it is unknown, and sessions of its age have been evicted; open a new session",
            ));
        }
        let idle_ms = self.by_last_call.first().map(|(last_call_ms, _)| now_ms.saturating_sub(*last_call_ms));
        if self.sessions.len() >= self.sessions_max && idle_ms.is_some_and(|idle_ms| idle_ms < IDLE_MIN_MS) {
            let text = format!("too many active sessions: the maximum is {}; retry later", self.sessions_max);
            return Err(Error::new(ErrorCode::Overloaded, text));
        }
        Ok(())
    }

    /// Stores the reply of a call that was admitted as new, in the same batch as the call's rows.
    pub fn record(&mut self, call: &Call, now_ms: u64, reply: &Result<Bytes, Error>, batch: &mut Batch) {
        if !self.sessions.contains_key(&call.client) {
            self.evict_for_new_session(now_ms, batch);
            // If the client's clock is ahead, the session must not be evicted before its creation time has passed.
            let last_call_ms = now_ms.max(call.client.created_ms().unwrap_or(0));
            self.by_last_call.insert((last_call_ms, call.client));
            self.sessions.insert(call.client, Session { last_call_ms, ..Session::default() });
        }
        if std::mem::take(&mut self.cutoff_unsaved) {
            batch.put(TABLE, EXPIRED_KEY, self.eviction_cutoff_ms.to_be_bytes().to_vec());
        }
        let Some(session) = self.sessions.get_mut(&call.client) else { return };
        session.release_below(call.lowest_unanswered);
        if now_ms >= session.last_call_ms + LAST_CALL_RESOLUTION_MS {
            self.by_last_call.remove(&(session.last_call_ms, call.client));
            session.last_call_ms = now_ms;
            self.by_last_call.insert((now_ms, call.client));
        }
        let slot = session.free_slots.pop().unwrap_or_else(|| {
            session.slot_count += 1;
            session.slot_count - 1
        });
        let replaced = session.replies.insert(call.sequence, slot);
        debug_assert!(replaced.is_none(), "call {} must be executed only once", call.sequence);
        let mut row = ReplyRow {
            sequence: call.sequence,
            lowest_unanswered: session.lowest_unanswered,
            now_ms: session.last_call_ms,
            ..ReplyRow::default()
        };
        match reply {
            Ok(response) => row.response = response.clone(),
            Err(error) => {
                row.error = Some(ErrorRow {
                    code: error.code as u32,
                    retry: error.retry as u32,
                    message: error.message.clone(),
                });
            }
        }
        batch.put(TABLE, key(call.client, slot), row.encode_to_vec());
    }

    /// Evicts sessions until one more fits.
    ///
    /// ORDER: `batch` must be the batch that adds the new session, so that the eviction and the addition are atomic.
    fn evict_for_new_session(&mut self, now_ms: u64, batch: &mut Batch) {
        debug_assert_eq!(self.by_last_call.len(), self.sessions.len(), "each session must be indexed once");
        while self.sessions.len() >= self.sessions_max
            && let Some((_, client)) = self.by_last_call.pop_first()
        {
            let slots = self.sessions.remove(&client).map_or(0, |session| session.slot_count);
            for slot in 0..slots {
                batch.delete(TABLE, key(client, slot));
            }
            // A creation time far in the future is rejected anyway, and as the cutoff it would lock out all new
            // sessions.
            let created_ms = client.created_ms().filter(|created_ms| *created_ms <= now_ms + CLOCK_AHEAD_MAX_MS);
            self.eviction_cutoff_ms = self.eviction_cutoff_ms.max(created_ms.unwrap_or(0));
            self.cutoff_unsaved = true;
        }
    }
}

/// Reads the stored reply from the row that [`Admission::Duplicate`] names.
pub(super) fn stored_reply(view: &dyn Read, key: &[u8]) -> ozone_kvstore::Result<Result<Bytes, Error>> {
    let row = view.get(TABLE, key)?.ok_or_else(|| corrupt("the stored reply of a call is missing"))?;
    let row = ReplyRow::decode(row).map_err(|error| corrupt(&error.to_string()))?;
    Ok(match row.error {
        None => Ok(row.response),
        Some(error) => Err(Error::new(ErrorCode::from_number(error.code), error.message)
            .with_retry(RetryClass::from_number(error.retry))),
    })
}

fn key(client: ClientId, slot: u16) -> Bytes {
    [&client.as_bytes()[..], &slot.to_be_bytes()].concat().into()
}

fn parse_key(key: &[u8]) -> Option<(ClientId, u16)> {
    let (client, slot) = key.split_first_chunk::<16>()?;
    Some((ClientId::from_bytes(*client), u16::from_be_bytes(slot.try_into().ok()?)))
}

fn corrupt(detail: &str) -> ozone_kvstore::Error {
    ozone_kvstore::Error::Corrupt { attempted: format!("read a row of table `{}`", TABLE.0), detail: detail.to_owned() }
}
