//! Commands that advance the OM's timeline and accept a rollback (docs/operations/recovery.md).

use ozone_common::Error;
use ozone_consensus::timeline::Mark;
use ozone_proto::om::v1::om_response::Op;

use crate::core::identity::revocation;
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, Hint};
use crate::tables::marks::{self, ScmMark, TIMELINE};
use crate::tables::restore::{self, RestoreRow};

/// Makes this command the OM's latest mark, and raises the stored mark of the SCM to `scm`.
pub(crate) fn checkpoint(tx: &mut Tx<'_>, scm: ScmMark) -> Result<Op, CoreError> {
    TIMELINE.advance(tx.view, tx.stamp, &mut tx.batch)?;
    let stored = marks::scm(tx.view)?;
    // A restore of both managers decides by itself whether it needs a review.
    if scm.mark.recovery > stored.mark.recovery && restore::get(tx.view)?.is_none() {
        revocation::request_review(tx)?;
    }
    if stored.merge(scm) != stored {
        stored.merge(scm).put(&mut tx.batch);
    }
    Ok(empty_response())
}

/// Continues with the current state although the SCM has seen the OM at `lost`.
pub(crate) fn accept_rollback(tx: &mut Tx<'_>, lost: Mark) -> Result<Op, CoreError> {
    TIMELINE.accept_loss(tx.view, tx.stamp, lost, &mut tx.batch)?;
    let restore = restore::get(tx.view)?;
    tx.note_lost_history(restore.as_ref().filter(|row| !row.is_accepted).map(|row| row.created_ms))?;
    // The state from which a restore has taken the revocations may itself have lacked the last commands.
    if restore.as_ref().is_none_or(|row| row.is_accepted || row.carried_sequence < lost.sequence) {
        revocation::note_loss(tx.view, &mut tx.batch, tx.stamp)?;
    }
    if let Some(row) = restore {
        // A checkpoint predates the narrowing of its own pin.
        crate::core::blocks::pin::narrow(tx, &row.backup)?;
        restore::put(&mut tx.batch, &RestoreRow { is_accepted: true, ..row });
    }
    Ok(empty_response())
}

/// Ends the hold that a restore put on the queue of deleted blocks.
pub(crate) fn release_restore(tx: &mut Tx<'_>) -> Result<Op, CoreError> {
    if !restore::get(tx.view)?.is_some_and(|row| row.is_accepted) {
        return Err(Error::invalid("no completed restore holds any blocks, so there is nothing to release").into());
    }
    restore::remove(&mut tx.batch);
    tx.hints.push(Hint::DeletedBlocks);
    Ok(empty_response())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::Command;
    use crate::core::test_support::CoreFixture;

    #[test]
    fn a_rollback_of_the_scm_asks_for_a_review() {
        let mut fixture = CoreFixture::new(1);
        for (recovery, sequence, needs_review) in [(0, 5, false), (0, 9, false), (1, 3, true)] {
            let scm = ScmMark { mark: Mark { recovery, sequence, ..Mark::default() }, ..ScmMark::default() };
            fixture.run(Command::Checkpoint { scm }).unwrap();
            fixture.apply(0);
            assert_eq!(revocation::ledger(&fixture.store, 0).unwrap().needs_review, needs_review);
        }
    }
}
