//! Commands that advance the OM's timeline and accept a rollback (docs/operations/rollback.md).

use ozone_consensus::timeline::Mark;
use ozone_proto::om::v1::om_response::Op;

use crate::core::CoreError;
use crate::core::transaction::{Tx, empty_response};
use crate::tables::marks::{self, ScmMark, TIMELINE};

/// Makes this command the OM's latest mark, and raises the stored mark of the SCM to `scm`.
pub(crate) fn checkpoint(tx: &mut Tx<'_>, scm: ScmMark) -> Result<Op, CoreError> {
    TIMELINE.advance(tx.view, tx.stamp, &mut tx.batch)?;
    let stored = marks::scm(tx.view)?;
    if stored.merge(scm) != stored {
        stored.merge(scm).put(&mut tx.batch);
    }
    Ok(empty_response())
}

/// Continues with the current state although the SCM has seen the OM at `lost`.
pub(crate) fn accept_rollback(tx: &mut Tx<'_>, lost: Mark) -> Result<Op, CoreError> {
    TIMELINE.accept_loss(tx.view, tx.stamp, lost, &mut tx.batch)?;
    Ok(empty_response())
}
