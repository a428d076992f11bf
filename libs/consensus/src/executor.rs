//! The interface that a replicated role implements: how its leader turns a command into row changes.

use bytes::Bytes;
use ozone_common::Error;
use ozone_kvstore::{Batch, Read};

/// The inputs that the leader fixes for a command before executing it. An executor uses them instead of reading a
/// clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The group's time in UTC milliseconds. It moves back only when a wrong time is corrected.
    pub now_ms: u64,
    /// The time of the last command that changed rows, or 0. It exceeds `now_ms` right after a wrong time is corrected.
    pub previous_ms: u64,
    /// The leader's term.
    pub term: u64,
    /// The command's sequence number, counted from 1 over the lifetime of the group. Numbers are never reused, so roles
    /// derive IDs and generations from them.
    pub sequence: u64,
    /// The group's layout version. The command may write rows in the formats of this version or earlier ones.
    pub layout: u32,
}

/// The result of executing a command.
#[derive(Debug)]
pub struct Effects<H> {
    /// The row changes, which every member applies in one batch. Empty if the command was rejected.
    pub rows: Batch,
    /// The encoded response or the error. It is stored with the rows, so that a retry of the call gets the same reply.
    pub reply: Result<Bytes, Error>,
    /// Notifications that background work has become possible. The leader delivers them after applying the rows, but
    /// they may be lost at any time.
    pub hints: Vec<H>,
}

impl<H> Effects<H> {
    /// Returns the effects of a rejected command, which changes no rows.
    pub fn reject(error: Error) -> Self {
        Self { rows: Batch::new(), reply: Err(error), hints: Vec::new() }
    }
    /// Returns the effects of a successful command.
    pub fn success(rows: Batch, reply: impl Into<Bytes>) -> Self {
        Self { rows, reply: Ok(reply.into()), hints: Vec::new() }
    }
    /// Adds a hint to the effects.
    pub fn with_hint(mut self, hint: H) -> Self {
        self.hints.push(hint);
        self
    }
}

/// The deterministic state machine of a role.
///
/// `execute` runs only on the leader, one command at a time. It must not read a clock, use randomness, perform I/O
/// other than reading `view`, or panic. It must reject an invalid command instead. `view` contains the applied state
/// plus the effects of all earlier commands, whether or not they are applied yet.
pub trait Executor: Send + 'static {
    /// A request that is prepared for execution.
    type Command: Send + 'static;
    /// See [`Effects::hints`].
    type Hint: Send + 'static;

    /// Whether the role deletes data or releases locks based on time. If so, admins are warned about an unconfirmed
    /// time.
    const EXPIRES_DATA: bool = false;

    /// Sets the time up to which the next command may expire data. See [`crate::group::GroupTime::expiry_ms`].
    fn set_expiry_time(&mut self, _expiry_ms: u64) {}

    /// Returns whether the command may use the disk space that is reserved for a full disk. That is allowed for
    /// commands that free space, and for commands on which freeing space depends.
    fn frees_space(_command: &Self::Command) -> bool {
        false
    }

    /// Returns whether the command takes space on a full disk in order to free more of it. That is allowed only for as
    /// long as the reserve suffices for the commands of [`Self::frees_space`].
    fn may_free_space(_command: &Self::Command) -> bool {
        false
    }

    /// Returns the lowest sequence number that the command may get. Any unused lower numbers are skipped and never
    /// issued.
    fn sequence_floor(_command: &Self::Command) -> u64 {
        0
    }

    /// Computes the effects of `command`.
    ///
    /// # Errors
    /// Fails only if `view` cannot be read, which stops the member. A rejected command is reported in
    /// [`Effects::reply`] instead.
    fn execute(
        &mut self,
        view: &dyn Read,
        stamp: Stamp,
        command: Self::Command,
    ) -> ozone_kvstore::Result<Effects<Self::Hint>>;
}
