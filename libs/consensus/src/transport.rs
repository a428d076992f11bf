//! The interface through which the members of a group communicate.

use std::path::Path;

use ozone_common::{Error, ErrorCode};

use crate::core::{Envelope, MemberId};

/// Sends messages to other members. Incoming messages go to [`crate::group::Group::deliver`].
///
/// A transport may lose, delay, duplicate and reorder messages. It must not alter them, and it must authenticate the
/// sender.
pub trait Transport: Send + Sync + 'static {
    /// Sends a message without blocking. Drops the message if it cannot be sent now.
    fn send(&self, envelope: Envelope);
    /// Returns the address at which clients reach a member.
    fn address(&self, member: MemberId) -> Option<String>;
    /// Returns the latest layout version that a member's build supports, if the member has reported it.
    fn layout(&self, member: MemberId) -> Option<u32>;
    /// Returns a member's software version, if the member has reported it.
    fn version(&self, _member: MemberId) -> Option<String> {
        None
    }
    /// Starts copying the latest snapshot of member `from` into `dir`, and calls `on_done` when the copy is durable or
    /// has failed. Any files already in `dir` came from the same member in an earlier attempt.
    fn fetch(&self, from: MemberId, dir: &Path, on_done: FetchCallback);
    /// Returns whether the other members' reports are delivered, so that a member can wait for them at its start.
    fn delivers_reports(&self) -> bool {
        false
    }
}

/// Receives the result of a snapshot fetch. Must be called on a thread that may block.
pub type FetchCallback = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// The transport of a single-member group. It cannot reach any other member.
#[derive(Clone, Copy, Debug, Default)]
pub struct NullTransport;

impl Transport for NullTransport {
    fn send(&self, envelope: Envelope) {
        tracing::warn!(to = %envelope.to, "dropped a Raft message: this member has no network transport");
    }
    fn address(&self, _member: MemberId) -> Option<String> {
        None
    }
    fn layout(&self, _member: MemberId) -> Option<u32> {
        None
    }
    fn fetch(&self, from: MemberId, _dir: &Path, on_done: FetchCallback) {
        on_done(Err(Error::new(
            ErrorCode::Unavailable,
            format!("cannot fetch a snapshot from member {from}: no network transport"),
        )));
    }
}
