//! The write path, which stores data as blocks on datanodes. Start with [`Client::writer`].
//!
//! Data is not visible until the caller commits the result of [`KeyWriter::finish`]. A [`FileWriter`] commits by
//! itself, on every sync and on close.
//!
//! ```text
//!   write ──▶ buffer ─┬─ finish, at most inline_max ──▶ stored inline in the commit
//!                     ├─ finish, at most 1 MiB ──▶ one frame to each replica (small)
//!                     ├─ larger ──▶ chunks to all replicas in parallel, block by block (block_writer)
//!                     └─ larger, erasure-coded ──▶ cells to each shard in turn, plus parity (shard_writer)
//! ```
//!
//! In a bucket with default encryption, the data is encrypted before it enters the buffer (`encrypt`).
//!
//! Guarantee: a writer returns a block only after every member datanode of its container, as of the block's epoch, has
//! acknowledged the block with the bucket's durability. There are at least `min_replicas` such members. Load only slows a
//! writer. If a member fails, stalls or is far slower than the others (`pace`), the block moves to another container. It
//! has fewer members only if no full container can be opened, or if that move fails.

mod admission;
mod attempts;
mod block_writer;
mod budget;
mod call_state;
mod encrypt;
mod file_copy;
mod file_writer;
mod health;
mod key_writer;
mod large_block;
mod merge;
mod open;
mod pace;
mod pipeline;
mod rewrite;
mod shard_writer;
mod small;
mod staging;
mod tail;
mod unsynced;
mod written;

pub(crate) use budget::WriteBudgets;
pub use file_writer::{FileWriter, with_replication};
pub(crate) use health::Health;
pub use key_writer::KeyWriter;
pub(crate) use pace::Pauses;
pub use rewrite::stored_crc32c;
pub use unsynced::{Unsynced, UnsyncedReader};
pub use written::{Hold, Written};

use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_rpc::data::Target;

use crate::client::Client;
use crate::lease::BlockLease;

/// The cause of a replica's failure, which decides how the writer reacts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FailureCause {
    /// The datanode is faulty. Exclude it for a while.
    Node,
    /// The container or its block ids are unusable, for example because it was closed, its epoch changed or a token
    /// expired. Use another container.
    Container,
    /// The datanode is only busy. Retry later.
    Overload,
    /// The request itself is invalid, so every replica would reject it.
    Request,
}

fn failure_cause(error: &Error) -> FailureCause {
    match error.code {
        ErrorCode::ContainerNotOpen
        | ErrorCode::ContainerNotFound
        | ErrorCode::StaleEpoch
        | ErrorCode::InvalidToken
        | ErrorCode::GrantExpired
        | ErrorCode::BlockDeleted => FailureCause::Container,
        ErrorCode::Overloaded => FailureCause::Overload,
        ErrorCode::InvalidArgument | ErrorCode::TooLarge | ErrorCode::NotSupported => FailureCause::Request,
        _ => FailureCause::Node,
    }
}

impl Client {
    /// Excludes datanodes and discards block ids according to the failures of a block's replicas.
    ///
    /// Returns an error if another attempt cannot succeed.
    fn handle_failures(&self, lease: &BlockLease, failed: &[(usize, Error)]) -> Result<(), Error> {
        for (index, error) in failed {
            match failure_cause(error) {
                FailureCause::Node => {
                    if let Some(target) = lease.replicas.get(*index) {
                        self.exclude_datanode(target, error);
                    }
                    if lease.forced {
                        // The container was used only for lack of alternatives, and there may be some by now.
                        self.inner.leases.discard_container(lease.block.container());
                    }
                }
                FailureCause::Container => self.inner.leases.discard_container(lease.block.container()),
                FailureCause::Overload => {}
                FailureCause::Request => return Err(error.clone()),
            }
        }
        let full = failed.iter().filter(|(_, error)| error.code == ErrorCode::DiskFull);
        if let Some((_, error)) = full.clone().next_back()
            && lease.forced
            && lease.replicas.len() < lease.min_replicas + full.count()
        {
            // No other datanodes were available, so an operator must free or add disk space.
            return Err(error.clone().with_retry(RetryClass::Never));
        }
        Ok(())
    }

    fn exclude_datanode(&self, target: &Target, error: &Error) {
        if !self.inner.excluded.contains(target.datanode) {
            tracing::warn!(
                datanode = %target.datanode, host = &*target.host, error = %error,
                "a write to a datanode failed; excluding it temporarily"
            );
        }
        self.inner.excluded.add_failed(target, error.code == ErrorCode::Unavailable);
    }
}
