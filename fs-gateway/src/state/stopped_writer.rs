//! Reports a lost lease or an exceeded quota to a writer that is in the middle of a block.
//!
//! An acknowledgement cannot carry a reason, so the writer gets the reason from a NameNode call of its pipeline
//! recovery. Hadoop's client does not recover a pipeline of one DataNode, unless that DataNode announces a restart. A
//! sole gateway therefore does so, accepts the new connection, and fails `updatePipeline`. The client would retry any
//! earlier call forever.

use ozone_client::CallContext;
use ozone_client::proto::om::v1::BucketAddress;
use ozone_common::{Error, ErrorCode};

use super::Gateway;
use crate::error::{Exception, HdfsError};

/// A writer that cannot continue.
#[derive(Clone)]
pub(crate) struct StoppedWriter {
    /// The exception that the writer gets. It names no path, because other users can guess a lease.
    pub error: HdfsError,
    /// Whether the gateway has announced a restart to the writer.
    pub expects_restart: bool,
}

/// Returns HDFS's error for the writer of a file that was closed by a lease recovery.
pub(crate) fn lease_expired(lease: u64) -> HdfsError {
    let text = format!("File (inode {lease}) is not open for writing. Its holder has lost the lease.");
    HdfsError::new(Exception::LeaseExpired, text)
}

impl Gateway {
    /// Returns HDFS's exception if `error` means that the writer of `lease` cannot continue at any gateway. `inode` is
    /// the ID of its file, or 0 if it is unknown.
    pub async fn reason_to_stop(
        &self,
        ctx: &CallContext,
        bucket: &BucketAddress,
        (lease, inode): (u64, u64),
        error: &Error,
    ) -> Option<HdfsError> {
        match error.code {
            ErrorCode::QuotaExceeded => {
                let text = format!("The DiskSpace quota of a directory, bucket or volume is exceeded (inode {lease})");
                Some(HdfsError::new(Exception::QuotaExceeded, text))
            }
            ErrorCode::LeaseEnded if !self.is_deleted(ctx, bucket, inode).await => Some(lease_expired(lease)),
            ErrorCode::LeaseEnded | ErrorCode::KeyNotFound => Some(HdfsError::not_found(&format!("(inode {lease})"))),
            _ => None,
        }
    }

    /// Returns whether a file is known to be deleted or replaced. A failed lookup only makes the reason less specific.
    async fn is_deleted(&self, ctx: &CallContext, bucket: &BucketAddress, inode: u64) -> bool {
        inode != 0
            && self.fs.bucket(ctx, bucket).await.is_ok_and(|bucket| bucket.layout == "FILE_SYSTEM_OPTIMIZED")
            && matches!(self.fs.find_inode(ctx, inode).await, Ok(None))
    }
}
