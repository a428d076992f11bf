//! Counters from which IDs and positions are allocated.

use bytes::Bytes;
use ozone_kvstore::{Batch, Read, Result, Table};

use super::decode_u64;

/// Name → the last number used (8 bytes).
pub const SEQUENCES: Table = Table("sequence");

/// Identifies a counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sequence {
    /// Container IDs.
    Container,
    /// Delete transactions.
    DeleteTransaction,
    /// The last position of the OM's delete queue that the SCM has accepted.
    OmDelete,
}

impl Sequence {
    const fn key(self) -> &'static [u8] {
        match self {
            Self::Container => b"container",
            Self::DeleteTransaction => b"delete_transaction",
            Self::OmDelete => b"om_delete",
        }
    }

    /// Returns the last number used, or 0 if none has been used.
    pub fn last(self, view: &dyn Read) -> Result<u64> {
        view.get(SEQUENCES, self.key())?.map_or(Ok(0), |bytes| decode_u64(SEQUENCES, &bytes))
    }

    pub(crate) fn set(self, batch: &mut Batch, last: u64) {
        batch.put(SEQUENCES, Bytes::from_static(self.key()), last.to_be_bytes().to_vec());
    }
}
