//! Applies the managers' own invariant checks to their newest rows. For the OM they include a recount of all counters
//! (I6). The other members have the same rows (I9).

use std::collections::BTreeMap;

use anyhow::ensure;
use ozone_common::id::ContainerId;
use ozone_scm::core::invariants as scm;
use ozone_scm::tables::container::Container;

use super::{deletes, members};
use crate::cluster::Group;
use crate::report;

/// Remembers what it has checked, so that an idle cluster costs nothing.
#[derive(Default)]
pub(super) struct Checker {
    om_sequence: u64,
    scm_sequence: u64,
    containers: BTreeMap<ContainerId, Container>,
}

impl Checker {
    pub fn check(&mut self) -> anyhow::Result<()> {
        let (om_changed, scm_changed) = (self.check_om()?, self.check_scm()?);
        if om_changed || scm_changed { deletes::check_all() } else { Ok(()) }
    }

    fn check_om(&mut self) -> anyhow::Result<bool> {
        let Some((position, rows)) = members::newest(Group::Om) else { return Ok(false) };
        if std::mem::replace(&mut self.om_sequence, position.sequence) == position.sequence {
            return Ok(false);
        }
        let violations = ozone_om::core::invariants::check(&rows)?;
        ensure!(violations.is_empty(), "the OM's rows at log index {}: {}", position.index, violations.join("; "));
        report::count("checks.recounts");
        Ok(true)
    }

    fn check_scm(&mut self) -> anyhow::Result<bool> {
        let Some((position, rows)) = members::newest(Group::Scm) else { return Ok(false) };
        if std::mem::replace(&mut self.scm_sequence, position.sequence) == position.sequence {
            return Ok(false);
        }
        let violations = scm::check_state(&rows)?;
        ensure!(violations.is_empty(), "the SCM's rows at log index {}: {violations:?}", position.index);
        let before = std::mem::replace(&mut self.containers, scm::containers(&rows)?);
        for (id, old) in before.iter().filter(|_| !members::allows_rollback(Group::Scm)) {
            let has_advanced = |new: &Container| {
                new.state >= old.state
                    && new.next_local >= old.next_local
                    && (new.epoch > old.epoch || (new.epoch, &new.members) == (old.epoch, &old.members))
            };
            let new = self.containers.get(id);
            ensure!(new.is_some_and(has_advanced), "the SCM's record {old:?} went back to {new:?}");
        }
        Ok(true)
    }
}
