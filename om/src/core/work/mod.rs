//! Makes stored objects follow their bucket's replication, encryption and lifecycle rules (docs/internals/work.md).
//!
//! ```text
//!  a conversion ── scan ─────────┐                     ┌─▶ a gateway copies the data ─▶ RewriteWork
//!  a commit with fallback blocks ├─▶ row ─▶ evaluate ──┼─▶ the OM changes only the key's row
//!  closing a fragmented file ────┤                     │
//!  an unencrypted object ────────┤                     │
//!  a due lifecycle transition ───┘                     └─▶ skipped, or obsolete
//! ```
//!
//! A row of the [work table](crate::tables::work) does not say what to do. Each step evaluates the object's [`task`]
//! again, so a stale row or lease is harmless. Every task ends in a state that has no task, so nothing loops.

mod conversion;
pub(crate) mod encryption;
#[cfg(test)]
mod encryption_test;
mod fragments;
#[cfg(test)]
mod fragments_test;
pub(crate) mod held;
#[cfg(any(test, feature = "test-util"))]
pub(super) mod invariants;
pub(super) mod ledger;
#[cfg(test)]
mod model_test;
pub(crate) mod progress;
pub(crate) mod queue;
pub(crate) mod scan;
#[cfg(test)]
mod shared_test;
#[cfg(test)]
mod storage_test;
pub(crate) mod task;
#[cfg(test)]
mod test_support;
#[cfg(test)]
mod work_test;

use ozone_common::id::BucketId;
use ozone_common::replication::Replication;
use ozone_proto::om::v1::om_response::Op;

use crate::core::CoreError;
use crate::core::blocks::grant;
use crate::core::command::{AcquireGrant, Address, RewriteWork};
use crate::core::keys::rewrite;
use crate::core::transaction::{Tx, empty_response};

/// A command for the work table.
#[derive(Clone, Debug)]
pub enum WorkCommand {
    /// Starts to convert a bucket's objects to its replication.
    StartConversion {
        /// The bucket to convert.
        address: Address,
        /// The bucket's new replication, if it changes.
        replication: Option<Replication>,
        /// Whether to copy current keys whose data a snapshot retains.
        copy_retained: bool,
    },
    /// Ends a bucket's conversion.
    CancelConversion(Address),
    /// Advances the passes over a bucket.
    Scan(BucketId, scan::ScanStep),
    /// Finishes the rows that need no worker, and records failures.
    Settle(Vec<queue::Acknowledgment>),
    /// Grants the blocks for a copy to a worker, for which the OM's disk may be full.
    AcquireGrant(AcquireGrant),
    /// Replaces the blocks of a queued object with a worker's copy.
    Rewrite(RewriteWork),
}

pub(crate) fn run(tx: &mut Tx<'_>, command: WorkCommand) -> Result<Op, CoreError> {
    match command {
        WorkCommand::StartConversion { address, replication, copy_retained } => {
            conversion::start(tx, &address, replication, copy_retained)?;
        }
        WorkCommand::CancelConversion(address) => conversion::cancel(tx, &address)?,
        WorkCommand::Scan(bucket, step) => scan::advance(tx, bucket, &step)?,
        WorkCommand::Settle(acknowledgments) => queue::settle(tx, acknowledgments)?,
        WorkCommand::AcquireGrant(acquire) => return grant::acquire(tx, acquire),
        WorkCommand::Rewrite(request) => return rewrite::rewrite_work(tx, request),
    }
    Ok(empty_response())
}
