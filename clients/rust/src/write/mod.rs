//! Writing: bytes to blocks on all their replicas. Nothing is visible until the caller commits what [`KeyWriter::finish`] gave; a [`FileWriter`] does that itself,
//! as often as it is told.
//!
//! ```text
//!   write ──▶ buffer ─┬─ finish: at most inline_max ──▶ in the commit itself
//!                     ├─ finish: at most 1 MiB ──▶ one frame to each replica (small)
//!                     ├─ more ──▶ chunks to all replicas in parallel, block after block (block_writer)
//!                     └─ more, erasure-coded ──▶ cells to one shard after the other, and parity (shard_writer)
//! ```
//! Promise: a block is given to the caller only when every datanode of its container's membership, as recorded under the
//! block's epoch, has acknowledged it as the bucket's durability says, and these are at least `min_replicas`.

mod attempts;
mod block_writer;
mod budget;
mod file_writer;
mod gather;
mod key_writer;
mod shard_writer;
mod small;
mod staging;
mod tail;

pub(crate) use budget::WriteBudgets;
pub use file_writer::{FileWriter, kept_as};
pub use key_writer::{Hold, KeyWriter, Written};

use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_rpc::data::Target;

use crate::client::Client;
use crate::lease::BlockLease;

/// What a replica's failure says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Blame {
    /// The datanode: avoid it for a while.
    Node,
    /// The container or its ids: closed, sealed by someone, tokens that ended. Use another.
    Container,
    /// Nobody: it is busy.
    Later,
    /// Us: no replica would answer otherwise.
    Caller,
}

fn blame(error: &Error) -> Blame {
    match error.code {
        ErrorCode::ContainerNotOpen
        | ErrorCode::ContainerNotFound
        | ErrorCode::StaleEpoch
        | ErrorCode::InvalidToken
        | ErrorCode::GrantExpired
        | ErrorCode::BlockDeleted => Blame::Container,
        ErrorCode::Overloaded => Blame::Later,
        ErrorCode::InvalidArgument | ErrorCode::TooLarge | ErrorCode::NotSupported => Blame::Caller,
        _ => Blame::Node,
    }
}

impl Client {
    /// Draws the conclusions of failures of a block's replicas. The error to give up with, where there is no point in
    /// another attempt.
    fn note_failures(&self, lease: &BlockLease, failed: &[(usize, Error)]) -> Result<(), Error> {
        for (index, error) in failed {
            match blame(error) {
                Blame::Node => {
                    if let Some(target) = lease.replicas.get(*index) {
                        self.avoid(target, error);
                    }
                    if lease.forced {
                        // It was used for want of better ones, which there may be by now.
                        self.inner.leases.forget(lease.block.container());
                    }
                }
                Blame::Container => self.inner.leases.forget(lease.block.container()),
                Blame::Later => {}
                Blame::Caller => return Err(error.clone()),
            }
        }
        let full = failed.iter().filter(|(_, error)| error.code == ErrorCode::DiskFull);
        if let Some((_, error)) = full.clone().next_back()
            && lease.forced
            && lease.replicas.len() < lease.min_replicas + full.count()
        {
            // No other datanodes were to be had. It takes somebody's hand.
            return Err(error.clone().with_retry(RetryClass::Never));
        }
        Ok(())
    }

    fn avoid(&self, target: &Target, error: &Error) {
        if !self.inner.excluded.contains(target.datanode) {
            tracing::warn!(datanode = %target.datanode, error = %error, "writers avoid a datanode for a while");
        }
        self.inner.excluded.add_failed(target, error.code == ErrorCode::Unavailable);
    }
}
