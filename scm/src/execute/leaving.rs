//! Explains to admins why a datanode has not finished decommissioning or entering maintenance. The explanation is based
//! on a sample of the containers that still need the datanode.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::{Error, Result};

use super::reconcile::observe;
use super::survey::{Report, Surroundings, holders, is_void};
use crate::leading::Leading;
use crate::plan::compare::Comparison;
use crate::plan::leaving::{Around, Wait, wait};
use crate::plan::replication::Known;
use crate::scm::{Scm, Steering, storage};
use crate::tables::container;
use crate::tables::operation::{self, Operation};

/// LIMIT: maximum number of containers, and of datanodes, to list for each reason.
const NAMED_MAX: usize = 10;

/// The containers that block a datanode for the same reason.
#[derive(Clone, Default, Debug)]
pub(crate) struct Waiting {
    /// Number of such containers in the sample. Zero if the reason applies to all containers.
    pub containers: u32,
    pub bytes: u64,
    /// A few of the containers, as examples.
    pub some: Vec<ContainerId>,
    /// A few of the datanodes that must report first.
    pub on: BTreeSet<DatanodeId>,
}

/// The blockers of one datanode by reason, the most severe first.
pub(crate) type Waits = BTreeMap<Wait, Waiting>;

/// Returns the blockers of every datanode that is decommissioning or entering maintenance.
pub(crate) async fn waits(scm: &Arc<Scm>) -> Result<BTreeMap<DatanodeId, Waits>> {
    let Some(leading) = scm.leadership.now() else { return Ok(BTreeMap::new()) };
    let (steering, scm) = (scm.steering().await?, scm.clone());
    let look = tokio::task::spawn_blocking(move || {
        let report = scm.replication.lock().clone();
        look(&scm, leading, steering, &report)
    });
    look.await.map_err(|error| Error::internal(format!("failed to compute the decommission status: {error}")))?
}

fn look(scm: &Scm, leading: Leading, steering: Steering, report: &Report) -> Result<BTreeMap<DatanodeId, Waits>> {
    let candidates = scm.candidates(&[])?;
    let around = Surroundings::new(scm, leading, scm.env.clock.boot(), steering, &candidates)?;
    let dead = scm.lost(leading, scm.env.clock.boot())?;
    let in_safe_mode = scm.seen.lock().safe_mode.is_on();
    let mut all = BTreeMap::new();
    for (node, operation) in operation::all(&*scm.log.store()).map_err(storage)? {
        if !matches!(operation, Operation::Decommissioning | Operation::EnteringMaintenance(_)) {
            continue;
        }
        let mut waits = Waits::new();
        let needed = report.needed.get(&node);
        if in_safe_mode {
            waits.insert(Wait::SafeMode, Waiting::default());
        } else if needed.is_none() || !report.is_whole {
            waits.insert(Wait::Counting, Waiting::default());
        }
        for id in needed.iter().flat_map(|needed| &needed.some) {
            let Some(container) = container::get(&*scm.log.store(), *id).map_err(storage)? else { continue };
            let (mut holders, used) = holders(scm, &container, &around);
            if is_void(scm, &container) {
                // Placeholder replicas hold no data, but a datanode that has not reported yet may have it.
                let here = holders.iter_mut().filter(|holder| matches!(holder.replica, Known::Reported(..)));
                here.for_each(|holder| holder.replica = Known::Lost);
            }
            let copying = scm.seen.lock().nodes.iter().any(|(_, node)| node.copying.contains(id));
            let room = used.saturating_add(scm.config.min_free_space.get());
            let usable = candidates.iter().filter(|other| other.healthy);
            let others: Vec<_> = usable.map(|other| (other.id, other.room(None) >= room)).collect();
            let failures = report.failing.get(id).copied().unwrap_or(0);
            let facts = Around { repairs: steering.repairs, copying, failures, others: &others, dead: &dead };
            let (mut why, on) = wait(&container, &holders, &facts);
            let replicas = observe(&scm.seen.lock(), *id, &around.basis.stale);
            if why == Wait::Settling && !(Comparison { container: &container, replicas: &replicas }).is_covered(node) {
                why = Wait::Merging;
            }
            let waiting = waits.entry(why).or_default();
            (waiting.containers, waiting.bytes) = (waiting.containers + 1, waiting.bytes + used);
            if waiting.some.len() < NAMED_MAX {
                waiting.some.push(*id);
            }
            waiting.on.extend(on);
            while waiting.on.len() > NAMED_MAX {
                waiting.on.pop_last();
            }
        }
        all.insert(node, waits);
    }
    Ok(all)
}
