//! The commands of the consistency check.

use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_kvstore::Read;
use ozone_proto::om::v1::om_response::Op;

use super::owners::{self, Count, Miscount};
use super::tallies::Tally;
use super::usage::{Correction, corrected};
use crate::core::CoreError;
use crate::core::blocks::freed::UNKNOWN_BIRTH;
use crate::core::transaction::{Tx, empty_response};
use crate::tables::deleted::BlockSpan;
use crate::tables::fsck::{self, ProgressRow};
use crate::tables::{bucket, hold, restore};

/// A command of the consistency check.
#[derive(Clone, Debug)]
pub enum FsckCommand {
    /// Changes nothing. A follower proposes it to get the error that names the leader.
    FindLeader,
    /// Stores the progress of a check, or deletes it.
    SaveProgress(Option<ProgressRow>),
    /// Queues blocks that no row refers to for deletion.
    FreeOrphans(Vec<BlockSpan>),
    /// Adds differences to counters.
    Correct {
        /// The number of such commands that preceded the scan which found the differences, plus those of this repair.
        /// It keeps a difference from being added twice.
        repairs: u64,
        /// The differences.
        differences: Differences,
    },
    /// Recounts all counters of one kind.
    Recount(Tally),
}

/// The errors that a scan has found in counters of one kind.
#[derive(Clone, Debug)]
pub enum Differences {
    /// The usage of buckets and directories.
    Usage(Vec<Correction>),
    /// The counts of the owners of blocks, in the order of the blocks.
    Owners(Vec<Miscount>),
    /// The bytes that copies save.
    CopiedBytes(Count),
}

pub(crate) fn run(tx: &mut Tx<'_>, command: FsckCommand) -> Result<Op, CoreError> {
    match command {
        FsckCommand::FindLeader => {}
        FsckCommand::SaveProgress(row) => fsck::put_progress(&mut tx.batch, row.as_ref()),
        FsckCommand::FreeOrphans(spans) => {
            require_no_restore_hold(tx.view)?;
            // A backup may still have the rows that the OM has lost.
            tx.free_spans(spans, UNKNOWN_BIRTH);
        }
        FsckCommand::Correct { repairs, differences } => correct(tx, repairs, &differences)?,
        FsckCommand::Recount(tally) => tally.repair(tx)?,
    }
    Ok(empty_response())
}

/// Refuses to free orphans after a restore, because they are the data that was written since the backup.
pub(crate) fn require_no_restore_hold(view: &dyn Read) -> Result<(), CoreError> {
    if hold::get(view, restore::HOLD)?.is_some() {
        let text = "cannot free orphans: the cluster was restored, and keeps the blocks that were written since the \
                    backup; run `ozone admin restore release` to free them";
        return Err(Error::new(ErrorCode::SafeMode, text).with_retry(RetryClass::Never).into());
    }
    Ok(())
}

fn correct(tx: &mut Tx<'_>, repairs: u64, differences: &Differences) -> Result<(), CoreError> {
    if fsck::repairs(tx.view)? != repairs {
        let text = "cannot correct the counters: another repair has changed them since the check; check again";
        return Err(Error::new(ErrorCode::PreconditionFailed, text).into());
    }
    fsck::put_repairs(&mut tx.batch, repairs + 1);
    tx.enforces_quotas = false;
    match differences {
        Differences::Usage(corrections) => correct_usage(tx, corrections),
        Differences::Owners(miscounts) => owners::correct(tx, miscounts),
        Differences::CopiedBytes(count) => Ok(owners::correct_copied_bytes(tx, *count)?),
    }
}

fn correct_usage(tx: &mut Tx<'_>, corrections: &[Correction]) -> Result<(), CoreError> {
    for correction in corrections {
        if bucket::by_id(tx.view, correction.bucket)?.is_none() {
            continue;
        }
        for directory in correction.targets(tx.view)? {
            let counter = correction.field.of(tx.usage(correction.bucket, directory)?);
            *counter = corrected(*counter, correction.difference);
        }
    }
    Ok(())
}
