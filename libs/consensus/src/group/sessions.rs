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
const SILENCE_MIN_MS: u64 = 60_000;
/// How far a client ID's creation time may be ahead of this member's clock.
const BIRTH_AHEAD_MAX_MS: u64 = 10 * 60_000;
/// The resolution with which the time of a session's last call is tracked.
const LAST_RESOLUTION_MS: u64 = 1_000;

const _: () = assert!(SESSION_SPAN_MAX <= u16::MAX as usize, "a slot number must fit in two bytes");

/// The decision on how to handle a call.
#[derive(Debug)]
pub(super) enum Admission {
    /// The call is new and must be executed.
    New,
    /// The call was already executed, and its reply is in the row with this key.
    Repeat(Bytes),
    /// The call is rejected with this error.
    Refuse(Error),
}

#[derive(Clone, PartialEq, Message)]
struct AnswerRow {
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
    last_ms: u64,
    /// The slot of each stored reply, by the call's sequence number.
    answers: BTreeMap<u64, u16>,
    free: Vec<u16>,
    slots: u16,
}

impl Session {
    /// Frees the slots of the calls below `lowest`, whose replies the client has received.
    fn forget_below(&mut self, lowest: u64) {
        self.lowest_unanswered = self.lowest_unanswered.max(lowest);
        while let Some(entry) = self.answers.first_entry()
            && *entry.key() < self.lowest_unanswered
        {
            self.free.push(entry.remove());
        }
    }
}

/// The in-memory index of the session table.
#[derive(Debug)]
pub(super) struct Sessions {
    sessions: BTreeMap<ClientId, Session>,
    /// The sessions ordered by the time of their last call, to find the one that has been idle longest.
    by_silence: BTreeSet<(u64, ClientId)>,
    /// The latest creation time of an evicted session. Unknown sessions created up to this time are rejected.
    expired_births_ms: u64,
    /// Whether `eviction_cutoff_ms` has changed since its row was last written.
    births_unsaved: bool,
    sessions_max: usize,
}

impl Sessions {
    /// Loads the sessions from the applied rows.
    pub fn load(store: &dyn Read, sessions_max: usize) -> ozone_kvstore::Result<Self> {
        let mut all = Self {
            sessions: BTreeMap::new(),
            by_silence: BTreeSet::new(),
            expired_births_ms: 0,
            births_unsaved: false,
            sessions_max,
        };
        for row in store.scan(TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
            let (key, value) = row?;
            if key.is_empty() {
                let births = value[..].try_into().map_err(|_| corrupt("invalid eviction cutoff time"))?;
                all.expired_births_ms = u64::from_be_bytes(births);
                continue;
            }
            let (client, slot) = split(&key).ok_or_else(|| corrupt("invalid key of a stored reply"))?;
            let answer = AnswerRow::decode(value).map_err(|error| corrupt(&error.to_string()))?;
            let session = all.sessions.entry(client).or_default();
            session.slots = session.slots.max(slot + 1);
            session.lowest_unanswered = session.lowest_unanswered.max(answer.lowest_unanswered);
            session.last_ms = session.last_ms.max(answer.now_ms);
            session.answers.insert(answer.sequence, slot);
        }
        for (client, session) in &mut all.sessions {
            session.forget_below(session.lowest_unanswered);
            all.by_silence.insert((session.last_ms, *client));
        }
        Ok(all)
    }

    /// Resets times that a wrong clock left in the future to `now_ms`, because they would lock out all new sessions.
    pub fn rewind(&mut self, now_ms: u64) {
        if self.expired_births_ms > now_ms {
            (self.expired_births_ms, self.births_unsaved) = (now_ms, true);
        }
        let future = (now_ms + BIRTH_AHEAD_MAX_MS + 1, ClientId::from_bytes([0; 16]));
        for (_, client) in self.by_silence.split_off(&future) {
            self.sessions.entry(client).and_modify(|session| session.last_ms = now_ms);
            self.by_silence.insert((now_ms, client));
        }
    }

    /// Returns the number of sessions with stored replies.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Decides whether a call is new, a duplicate or must be rejected.
    pub fn admit(&mut self, call: &Call, now_ms: u64) -> Admission {
        let Some(session) = self.sessions.get_mut(&call.client) else {
            return self.admit_unknown(call.client, now_ms).map_or_else(Admission::Refuse, |()| Admission::New);
        };
        session.forget_below(call.lowest_unanswered);
        if let Some(slot) = session.answers.get(&call.sequence) {
            return Admission::Repeat(key(call.client, *slot));
        }
        if call.sequence < session.lowest_unanswered {
            let text = format!(
                "call {} of this session has already completed: the lowest outstanding call is {}",
                call.sequence, session.lowest_unanswered
            );
            return Admission::Refuse(Error::invalid(text));
        }
        if session.answers.len() >= SESSION_SPAN_MAX {
            let text = format!(
                "too many calls since this session's oldest outstanding call: the maximum is {SESSION_SPAN_MAX}"
            );
            return Admission::Refuse(Error::new(ErrorCode::Overloaded, text));
        }
        Admission::New
    }

    fn admit_unknown(&self, client: ClientId, now_ms: u64) -> Result<(), Error> {
        let Some(born_ms) = client.born_ms() else {
            return Err(Error::invalid("invalid client ID: it contains no creation time"));
        };
        if born_ms > now_ms + BIRTH_AHEAD_MAX_MS {
            let text =
                format!("the client's clock is {} ms ahead of the server's; synchronize the clocks", born_ms - now_ms);
            return Err(Error::invalid(text));
        }
        if born_ms <= self.expired_births_ms {
            return Err(Error::new(
                ErrorCode::SessionExpired,
                "the session has expired: it is unknown, and sessions of its age have been evicted; open a new session",
            ));
        }
        let silent = self.by_silence.first().map(|(last_ms, _)| now_ms.saturating_sub(*last_ms));
        if self.sessions.len() >= self.sessions_max && silent.is_some_and(|silent| silent < SILENCE_MIN_MS) {
            let text = format!("too many active sessions: the maximum is {}; retry later", self.sessions_max);
            return Err(Error::new(ErrorCode::Overloaded, text));
        }
        Ok(())
    }

    /// Stores the reply of a call that was admitted as new, in the same batch as the call's rows.
    pub fn record(&mut self, call: &Call, now_ms: u64, reply: &Result<Bytes, Error>, batch: &mut Batch) {
        if !self.sessions.contains_key(&call.client) {
            self.expire_for_one_more(now_ms, batch);
            // If the client's clock is ahead, the session must not be evicted before its creation time has passed.
            let last_ms = now_ms.max(call.client.born_ms().unwrap_or(0));
            self.by_silence.insert((last_ms, call.client));
            self.sessions.insert(call.client, Session { last_ms, ..Session::default() });
        }
        if std::mem::take(&mut self.births_unsaved) {
            batch.put(TABLE, EXPIRED_KEY, self.expired_births_ms.to_be_bytes().to_vec());
        }
        let Some(session) = self.sessions.get_mut(&call.client) else { return };
        session.forget_below(call.lowest_unanswered);
        if now_ms >= session.last_ms + LAST_RESOLUTION_MS {
            self.by_silence.remove(&(session.last_ms, call.client));
            session.last_ms = now_ms;
            self.by_silence.insert((now_ms, call.client));
        }
        let slot = session.free.pop().unwrap_or_else(|| {
            session.slots += 1;
            session.slots - 1
        });
        session.answers.insert(call.sequence, slot);
        let mut row = AnswerRow {
            sequence: call.sequence,
            lowest_unanswered: session.lowest_unanswered,
            now_ms: session.last_ms,
            ..AnswerRow::default()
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
    fn expire_for_one_more(&mut self, now_ms: u64, batch: &mut Batch) {
        while self.sessions.len() >= self.sessions_max
            && let Some((_, client)) = self.by_silence.pop_first()
        {
            let slots = self.sessions.remove(&client).map_or(0, |session| session.slots);
            for slot in 0..slots {
                batch.delete(TABLE, key(client, slot));
            }
            // A creation time far in the future is rejected anyway, and as the cutoff it would lock out all new
            // sessions.
            let born_ms = client.born_ms().filter(|born_ms| *born_ms <= now_ms + BIRTH_AHEAD_MAX_MS);
            self.expired_births_ms = self.expired_births_ms.max(born_ms.unwrap_or(0));
            self.births_unsaved = true;
        }
    }
}

/// Reads the stored reply from the row that [`Admission::Duplicate`] names.
pub(super) fn answer(view: &dyn Read, key: &[u8]) -> ozone_kvstore::Result<Result<Bytes, Error>> {
    let row = view.get(TABLE, key)?.ok_or_else(|| corrupt("the stored reply of a call is missing"))?;
    let row = AnswerRow::decode(row).map_err(|error| corrupt(&error.to_string()))?;
    Ok(match row.error {
        None => Ok(row.response),
        Some(error) => Err(Error::new(ErrorCode::from_number(error.code), error.message)
            .with_retry(RetryClass::from_number(error.retry))),
    })
}

fn key(client: ClientId, slot: u16) -> Bytes {
    [&client.as_bytes()[..], &slot.to_be_bytes()].concat().into()
}

fn split(key: &[u8]) -> Option<(ClientId, u16)> {
    let (client, slot) = key.split_first_chunk::<16>()?;
    Some((ClientId::from_bytes(*client), u16::from_be_bytes(slot.try_into().ok()?)))
}

fn corrupt(detail: &str) -> ozone_kvstore::Error {
    ozone_kvstore::Error::Corrupt { attempted: format!("read a row of table `{}`", TABLE.0), detail: detail.to_owned() }
}
