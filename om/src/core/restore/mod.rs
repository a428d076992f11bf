//! Restores keys and directories from a snapshot or from earlier versions, while the bucket is in use.
//!
//! ```text
//!   request ──▶ start ──▶ plan: compare the source with the undo snapshot ──▶ steps: one change per command
//! ```
//!
//! The start takes the *undo snapshot*. Neither side of the comparison can change after that, so a position is all
//! that a restore needs to resume. A step makes its change only if the path still is as the undo snapshot shows it.

mod apply;
mod change;
pub(crate) mod changed;
mod confirmed;
mod directory;
mod modes;
mod moves;
mod other_bucket;
mod permitted;
pub(crate) mod plan;
pub(crate) mod record;
pub(crate) mod request;
pub(crate) mod rights;
mod sides;
mod source;
mod tally;
mod versions;
mod walk;

#[cfg(test)]
mod attributes_test;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod other_bucket_test;
#[cfg(test)]
mod paths_test;
#[cfg(test)]
mod restore_test;
#[cfg(test)]
pub(super) mod test_support;
#[cfg(test)]
mod time_test;
#[cfg(test)]
mod trash_test;

use ozone_common::Error;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_encryption::SSE_KMS;
use ozone_proto::om::v1::{RestorePath, om_response::Op};

use self::other_bucket::OtherBucket;
pub(super) use self::record::{forget_all, reader_of};
use super::CoreError;
use super::command::Address;
use super::directories::children::without_slash;
use super::snapshots::history::AsOf;
use super::transaction::Tx;
use crate::tables::bucket::{BucketRow, Layout, Versioning};
use crate::tables::key::KeyRow;
use crate::tables::snapshot::Scope;
use crate::tables::snapshot_restore::RestoreRow;

/// A command of a restore. A restore's ID is unique in its bucket.
#[derive(Clone, Debug)]
pub enum RestoreCommand {
    /// Takes the undo snapshot, and records the restore.
    Start(Box<request::Request>),
    /// Refuses a start. This goes through the log, where a retried call finds the reply to its first attempt instead.
    Refuse(Error),
    /// Makes at most one change, and records the position after it.
    Step(Box<apply::Step>),
    /// Stops a restore for its user.
    Cancel(Address, u64),
    /// Stops a restore with an error.
    Fail(BucketId, u64, String),
    /// Deletes an ended restore's record and undo snapshot, if their time is over.
    Expire(BucketId, u64),
}

pub(super) fn run(tx: &mut Tx<'_>, command: RestoreCommand) -> Result<Op, CoreError> {
    match command {
        RestoreCommand::Start(request) => record::start(tx, &request),
        RestoreCommand::Refuse(error) => Err(error.into()),
        RestoreCommand::Step(step) => apply::step(tx, *step),
        RestoreCommand::Cancel(address, id) => record::cancel(tx, &address, id),
        RestoreCommand::Fail(bucket, id, error) => record::fail(tx, bucket, id, error),
        RestoreCommand::Expire(bucket, id) => record::expire(tx, bucket, id),
    }
}

/// A restore or a dry run, with the two states that it compares.
#[derive(Debug)]
struct Restore {
    /// The bucket that the restore changes.
    address: Address,
    bucket: BucketRow,
    other: Option<OtherBucket>,
    row: RestoreRow,
    /// The undo snapshot, or the current state for a dry run.
    before: AsOf,
    /// The last command whose changes the comparison looks for.
    until: u64,
    /// The SSE-KMS key of the default encryption in the source's bucket.
    kms_key: Option<String>,
}

impl Restore {
    const fn bucket_id(&self) -> BucketId {
        BucketId(self.bucket.id)
    }

    fn has_directories(&self) -> bool {
        self.bucket.layout() == Layout::FileSystemOptimized
    }

    fn is_versioned(&self) -> bool {
        self.bucket.versioning() != Versioning::Off
    }

    /// Returns the sequence number of the source's snapshot, unless the source is the versions.
    fn snapshot(&self) -> Option<u64> {
        (self.row.source.versions_as_of_ms == 0).then_some(self.row.snapshot)
    }

    /// Returns whether the bucket has encrypted an object with an SSE-KMS key that is no longer its default.
    fn has_former_key(&self, row: &KeyRow) -> bool {
        row.encryption().is_some_and(|it| it.is_added && it.kind == SSE_KMS && Some(&it.key) != self.kms_key.as_ref())
    }

    /// Returns whether a path is restored to the place that it had.
    fn is_in_place(&self, path: &RestorePath) -> bool {
        self.other.is_none() && path.to.is_empty()
    }

    /// Returns the directory of the source's snapshot.
    fn scope(&self) -> Scope {
        Scope { bucket: self.source_id(), directory: DirectoryId(self.row.directory) }
    }
}

fn lossy(path: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(path)
}
