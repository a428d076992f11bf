//! Applies committed entries to the store, and replies to the callers that wait for them.

use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Batch, Table, TableOptions};
use ozone_rpc::batching::defer_wakeups;

use super::{APPLY_BYTES_MAX, LogReader, Member, Waiter};
use crate::core::{Entry, Payload};
use crate::executor::Executor;
use crate::group::StopReason;
use crate::group::batch_entry::{self, Fence};
use crate::group::position::Position;

impl<E: Executor> Member<E> {
    /// Applies committed entries to the store. Returns whether there were any.
    pub(super) fn apply(&mut self) -> Result<bool, StopReason> {
        let entries = self.parts.raft.take_committed(APPLY_BYTES_MAX, &LogReader(&self.parts.log))?;
        let Some(last) = entries.last().map(|entry| entry.id.index) else { return Ok(false) };
        let started = self.parts.clock.boot();
        let mut store_batch = Batch::new();
        let mut completed = Vec::new();
        let mut admin_waiters = Vec::new();
        for entry in entries {
            let id = entry.id;
            self.bytes_since_snapshot += entry.payload.size_bytes() as u64;
            if let Payload::Layout(found) = entry.payload
                && found > self.parts.layout
            {
                return Err(StopReason::Layout { found, known: self.parts.layout });
            }
            let mut own_entry = self.pending.pop_front_if(|pending| pending.id == id);
            let executed = own_entry.as_mut().map(|own| (own.fence, std::mem::take(&mut own.batch), own.digest));
            match advance(&mut self.parts.position, entry, executed, &self.parts.tables)? {
                Some(rows) => {
                    store_batch.extend(rows);
                    admin_waiters.extend(self.admin_waiters.extract_if(.., |(entry, _)| *entry == id));
                }
                None if own_entry.is_some() => {
                    return Err(StopReason::Invariant(format!("entry {id} of this leader's own term is void")));
                }
                None => tracing::info!(group = self.parts.name, entry = %id, "skipped a void entry of a former leader"),
            }
            if let Some(own_entry) = own_entry {
                self.pending_bytes -= own_entry.bytes;
                completed.push(own_entry);
            }
        }
        // ORDER: write the rows and the position in one batch, so that a replay starts right after these entries.
        self.parts.position.write(&mut store_batch);
        if let Err(reason) = self.write_or_rebuild(&store_batch) {
            let text = format!("this member of the {} group has stopped: {reason}", self.parts.name);
            let error = Error::new(ErrorCode::Unavailable, text);
            completed.into_iter().flat_map(|pending| pending.waiters).for_each(|waiter| waiter.fail(&error));
            for (_, reply_tx) in admin_waiters {
                let _ignored = reply_tx.send(Err(error.clone()));
            }
            return Err(reason);
        }
        for (_, reply_tx) in admin_waiters {
            let _ignored = reply_tx.send(Ok(()));
        }
        if !completed.is_empty() {
            self.overlay.remove_applied(last.0, &store_batch);
        }
        self.parts.metrics.apply_seconds.record(self.seconds_since(started));
        for pending in completed {
            defer_wakeups(|| pending.waiters.into_iter().for_each(Waiter::complete));
            pending.hints.into_iter().for_each(&self.parts.on_hint);
        }
        self.become_ready()?;
        Ok(true)
    }
}

/// Moves `position` past `entry`, and returns the entry's rows. `executed` has the fence, rows and digest of an entry
/// that this member has proposed, which need no decoding.
///
/// Returns `None` if the entry is void: its rows were not executed in its own term, directly after the last applied
/// command. Fails if the leader's digest at that point differs from this member's.
pub(super) fn advance(
    position: &mut Position,
    Entry { id, payload }: Entry,
    executed: Option<(Fence, Batch, u64)>,
    tables: &[(Table, TableOptions)],
) -> Result<Option<Batch>, StopReason> {
    if id.index != position.index().next() {
        let text = format!("entry {id} does not directly follow the last applied entry {}", position.last);
        return Err(StopReason::Invariant(text));
    }
    position.last = id;
    match payload {
        Payload::Noop => {}
        Payload::Members(members) => position.members = members,
        Payload::Layout(version) => position.layout = version,
        Payload::Data(bytes) => {
            let (fence, rows, digest) = match executed {
                Some(executed) => executed,
                None => {
                    let (fence, rows) =
                        batch_entry::decode(&bytes, tables).map_err(|detail| StopReason::Entry { id, detail })?;
                    (fence, rows, batch_entry::digest_after(fence.digest, &bytes))
                }
            };
            if fence.term != id.term || fence.first_sequence != position.sequence + 1 {
                return Ok(None);
            }
            if fence.digest != position.digest {
                return Err(StopReason::Diverged { id, ours: position.digest, leaders: fence.digest });
            }
            position.sequence += fence.commands;
            position.now_ms = fence.now_ms;
            position.digest = digest;
            return Ok(Some(rows));
        }
    }
    Ok(Some(Batch::new()))
}
