//! The progress of the SCM's latest recovery (docs/internals/adoption.md). The row shares the `sequence` table.

use ozone_kvstore::{Batch, Read, Result};
use prost::Message;

use super::corrupt;
use super::sequence::SEQUENCES;

const KEY: &[u8] = b"recovery";

/// The progress of a recovery. The default describes an SCM that never lost any state.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Recovery {
    /// Whether an offline command has asked the SCM to accept its older state once the other roles have reported.
    #[prost(bool, tag = "1")]
    pub is_requested: bool,
    /// Whether the SCM has accepted its older state, and is adopting the containers that were reported until then.
    #[prost(bool, tag = "2")]
    pub is_adopting: bool,
    /// The highest container ID that a lost history may have issued.
    #[prost(uint64, tag = "3")]
    pub last_container: u64,
}

impl Recovery {
    /// Returns the stored progress.
    pub fn read(view: &dyn Read) -> Result<Self> {
        let decode = |value| Self::decode(value).map_err(|error| corrupt(SEQUENCES, error));
        view.get(SEQUENCES, KEY)?.map_or_else(|| Ok(Self::default()), decode)
    }

    /// Returns whether the SCM's other work waits for the recovery.
    pub const fn is_running(self) -> bool {
        self.is_requested || self.is_adopting
    }

    pub(crate) fn put(self, batch: &mut Batch) {
        batch.put(SEQUENCES, KEY, self.encode_to_vec());
    }
}

/// Makes an SCM that is restored from a backup accept its older state by itself, and take its roots and keys from its
/// seed.
///
/// # Errors
/// Fails if the view cannot be read.
pub fn mark_restored(view: &dyn Read, batch: &mut Batch) -> Result<()> {
    Recovery { is_requested: true, ..Recovery::read(view)? }.put(batch);
    super::security::mark_restored(batch);
    Ok(())
}
