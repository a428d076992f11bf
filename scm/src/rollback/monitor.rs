//! The loop that reports a rollback, sends the managers' marks to datanodes and stores the datanodes' progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metrics::gauge;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, Result};
use ozone_kvstore::Read;
use ozone_proto::scm::v1::{Marks, node_command};
use tokio_util::sync::CancellationToken;

use super::reinstalled::Verifier;
use super::{ADOPTING, ReportedMarks, check_behind, current_marks, is_recovering};
use crate::core::Command;
use crate::core::marks::{MarkChange, NodeProgress};
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, ContainerState};
use crate::tables::marks::{self, NodeMark};
use crate::tables::recovery::Recovery;

const INTERVAL: Duration = Duration::from_millis(200);
/// Number of sends allowed in a burst after a quiet period. Sends are rate-limited, because each new set of marks costs
/// every datanode a synced write.
const SEND_BURST: u32 = 8;
/// Interval between two sends of marks under steady load.
const SEND_EVERY: Duration = Duration::from_secs(2);
/// LIMIT: maximum number of affected containers that a report lists.
const NAMED_MAX: usize = 100;

/// Containers that cannot be read without datanodes that started on older files. They may have lost recent blocks and
/// deletes, and no other replica can confirm or rule that out.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct AffectedContainers {
    /// The rolled-back datanodes for which this was computed, each with the highest container id that it can affect.
    pub nodes: BTreeMap<DatanodeId, u64>,
    pub count: u64,
    pub sample: Vec<ContainerId>,
}

/// Runs the monitor until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let task = scm.config.tasks.add("high-water marks", &scm.env.clock);
    let mut monitor =
        Monitor { scm, term: 0, sent: BTreeMap::new(), recorded: BTreeMap::new(), rate_limited_until: Duration::ZERO };
    let mut verifier = Verifier::default();
    task.every(INTERVAL, shutdown, async move || monitor.tick(&mut verifier).await).await;
}

struct Monitor {
    scm: Arc<Scm>,
    /// The term that `sent` and `recorded` belong to.
    term: u64,
    /// The marks last sent to each datanode, and on which stream.
    sent: BTreeMap<DatanodeId, (u64, Marks)>,
    /// The progress last logged for each datanode.
    recorded: BTreeMap<DatanodeId, NodeProgress>,
    /// The boot time up to which the rate limit of sends is used up.
    rate_limited_until: Duration,
}

impl Monitor {
    async fn tick(&mut self, verifier: &mut Verifier) -> Result<()> {
        let cause = check_behind(&self.scm).await?;
        gauge!("ozone_scm_state_behind").set(f64::from(u8::from(cause.is_some())));
        if let Some(cause) = cause {
            static LIMIT: RateLimit = RateLimit::every_ms(60_000);
            match LIMIT.pass() {
                Some(_) if is_recovering(&cause) => tracing::warn!("{cause}"),
                Some(_) => tracing::error!("{cause}"),
                None => {}
            }
            let adopting = self.scm.leadership.even_if_suspended().filter(|_| cause == ADOPTING);
            let Some(leading) = adopting else { return Ok(()) };
            // The first tick after the adoption, when all containers have records, finds the affected ones.
            self.term = 0;
            self.record_progress().await?;
            return self.send_marks(leading.term);
        }
        let Some(leading) = self.scm.leadership.current() else { return Ok(()) };
        let is_new_term = leading.term != self.term;
        if is_new_term {
            (self.sent, self.recorded) = Default::default();
        }
        let has_restart = self.record_progress().await?;
        self.send_marks(leading.term)?;
        if has_restart || is_new_term {
            update_affected(&self.scm).await?;
        }
        self.term = leading.term;
        if verifier.tick(&self.scm).await? {
            update_affected(&self.scm).await?;
        }
        Ok(())
    }

    fn send_marks(&mut self, term: u64) -> Result<()> {
        let now = self.scm.env.clock.boot();
        if self.rate_limited_until > now + SEND_EVERY * SEND_BURST {
            return Ok(());
        }
        let marks = current_marks(&self.scm)?;
        let mut is_any_sent = false;
        let view = self.scm.log.view();
        let has_lost_state = Recovery::read(&view).map_err(storage_error)?.last_container > 0;
        for (node, stream) in self.scm.queues.nodes() {
            // Its old marks show that a datanode's replicas predate the recovery, so it keeps them until the adoption.
            if has_lost_state && !self.scm.adoptions.is_examined(node, stream) {
                continue;
            }
            let state = self.scm.witnesses.0.lock();
            // A datanode must keep its mark of the OM until the OM has verified it, so do not send a replacement.
            let marks = Marks { om: marks.om.filter(|_| !state.om_unverified.contains_key(&node)), ..marks };
            let is_due = state.ahead.is_empty() && self.sent.get(&node) != Some(&(stream, marks));
            let Some(incarnation) = state.nodes.get(&node).filter(|_| is_due).map(|it| it.incarnation) else {
                continue;
            };
            drop(state);
            // ORDER: log the datanode's start first. Storing marks raises its counter, so after one more restart, the
            // counter would no longer show that it had started on older files.
            let is_start_logged = marks::node(&view, node).map_err(storage_error)?.incarnation == incarnation[..];
            if is_start_logged && self.scm.queues.send(node, term, node_command::Command::Marks(marks)) {
                self.sent.insert(node, (stream, marks));
                is_any_sent = true;
            }
        }
        if is_any_sent {
            self.rate_limited_until = self.rate_limited_until.max(now) + SEND_EVERY;
        }
        Ok(())
    }

    /// Logs the progress that datanodes have reported since the last tick. Returns whether one of them restarted.
    async fn record_progress(&mut self) -> Result<bool> {
        let progress = |(node, ReportedMarks { marks, incarnation, .. }): (&DatanodeId, &ReportedMarks)| NodeProgress {
            node: *node,
            incarnation: Bytes::copy_from_slice(incarnation),
            saves_at_start: marks.saves_at_start,
            saves: marks.saves,
        };
        let mut changed: Vec<NodeProgress> = self.scm.witnesses.0.lock().nodes.iter().map(progress).collect();
        // As a follower, this member may have stored the progress of a process that has since been replaced.
        changed.retain(|progress| {
            self.recorded.get(&progress.node) != Some(progress) && self.scm.queues.stream(progress.node).is_some()
        });
        if changed.is_empty() {
            return Ok(false);
        }
        self.scm.log.propose(None, Command::Marks(MarkChange::RecordNodes(changed.clone()))).await?;
        let mut is_any_new = false;
        for progress in changed {
            let incarnation = progress.incarnation.clone();
            let before = self.recorded.insert(progress.node, progress);
            is_any_new |= before.is_none_or(|before| before.incarnation != incarnation);
        }
        Ok(is_any_new)
    }
}

/// Recomputes the affected containers if the list of rolled-back datanodes has changed, and returns that list.
pub(super) async fn update_affected(scm: &Scm) -> Result<Vec<(DatanodeId, NodeMark)>> {
    let view = scm.log.view();
    let rolled_back = marks::rolled_back(&view).map_err(storage_error)?;
    let nodes: BTreeMap<DatanodeId, u64> = rolled_back.iter().map(|(id, mark)| (*id, mark.last_container)).collect();
    let previous = scm.witnesses.0.lock().affected.nodes.clone();
    if nodes == previous {
        return Ok(rolled_back);
    }
    for (node, mark) in rolled_back.iter().filter(|(node, mark)| previous.get(node) != Some(&mark.last_container)) {
        let address = scm.datanode_address(*node);
        match mark.has_only_lost_marks {
            true => tracing::warn!(
                datanode = %node, %address,
                "datanode started without its data directory, as after a reinstallation; verifying its replicas"
            ),
            false => tracing::warn!(
                datanode = %node, %address,
                "datanode started on older files; its replicas are repaired from the others"
            ),
        }
    }
    let affected = tokio::task::spawn_blocking(move || find_affected(&view, nodes))
        .await
        .map_err(|error| Error::internal(format!("the scan of containers was interrupted: {error}")))?
        .map_err(storage_error)?;
    // Lost marks say nothing about the age of the disks, so they are no reason to expect a loss.
    if affected.count > 0 && rolled_back.iter().any(|(_, mark)| !mark.has_only_lost_marks) {
        tracing::error!(
            containers = affected.count,
            "too many datanodes of these containers started on older files, so recent blocks and deletes may be lost. \
             Start the datanodes on their newest files; if those are lost, see `ozone admin rollback status`"
        );
    }
    scm.witnesses.0.lock().affected = affected;
    Ok(rolled_back)
}

fn find_affected(view: &dyn Read, nodes: BTreeMap<DatanodeId, u64>) -> ozone_kvstore::Result<AffectedContainers> {
    let mut affected = AffectedContainers { nodes, ..AffectedContainers::default() };
    let Some(last) = affected.nodes.values().copied().max() else { return Ok(affected) };
    for container in container::scan(view, 0)? {
        let container = container?;
        if container.id.get() > last {
            break;
        }
        let is_current = |node: &&DatanodeId| affected.nodes.get(node).is_none_or(|last| container.id.get() > *last);
        let current = container.members.iter().filter(is_current).count();
        let needed = container.replication.readable_from().min(container.members.len());
        if container.reported && container.state <= ContainerState::Closed && current < needed {
            affected.count += 1;
            if affected.sample.len() < NAMED_MAX {
                affected.sample.push(container.id);
            }
        }
    }
    Ok(affected)
}
