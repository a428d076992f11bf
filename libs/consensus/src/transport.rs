//! How members of a group reach each other.

use std::path::Path;

use ozone_common::{Error, ErrorCode};

use crate::core::{Envelope, MemberId};

/// Carries messages out; what comes in goes to [`crate::group::Group::deliver`]. Messages may be lost, delayed, repeated and
/// reordered; they must not be changed, and the receiver must know the sender.
pub trait Transport: Send + Sync + 'static {
    /// Sends without waiting; drops the message where it cannot be sent now.
    fn send(&self, envelope: Envelope);
    /// Where clients reach a member.
    fn address(&self, member: MemberId) -> Option<String>;
    /// The latest layout that a member's build knows, as far as it said so.
    fn layout(&self, member: MemberId) -> Option<u32>;
    /// Copies the latest snapshot of `from` into `folder`, durably, and says how it went; does not wait for it. What is in the folder came from that member
    /// by an earlier attempt.
    fn fetch(&self, from: MemberId, folder: &Path, done: Fetched);
    /// Returns whether the other members' reports are delivered, so that a member can wait for them at its start.
    fn delivers_reports(&self) -> bool {
        false
    }
}

/// Takes what came of fetching a snapshot. To be called on a thread that may block.
pub type Fetched = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// For a group of one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Alone;

impl Transport for Alone {
    fn send(&self, envelope: Envelope) {
        tracing::warn!(to = %envelope.to, "a message to another member has no way there");
    }
    fn address(&self, _member: MemberId) -> Option<String> {
        None
    }
    fn layout(&self, _member: MemberId) -> Option<u32> {
        None
    }
    fn fetch(&self, from: MemberId, _folder: &Path, done: Fetched) {
        done(Err(Error::new(ErrorCode::Unavailable, format!("member {from} has no way here"))));
    }
}
