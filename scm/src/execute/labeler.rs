//! Sends each replica the label from which its container's record can be rebuilt (docs/internals/adoption.md).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Redundancy;
use ozone_common::{Error, Result};
use ozone_proto::scm::v1::{LabelReplicas, LabelState, ReplicaLabel, node_command};
use tokio_util::sync::CancellationToken;

use crate::leadership::LeaderTerm;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::packing;

const INTERVAL: Duration = Duration::from_millis(500);
/// LIMIT: maximum number of labels that a datanode is sent per interval. Each costs it a synced write.
const LABELS_MAX: usize = 32;
/// How often, and for how many rounds, [`finalize`] checks whether the datanodes have stored their labels.
const FINAL_POLL: (Duration, u32) = (Duration::from_millis(50), 20);
/// How long the origins of all packed containers stay cached after their last use, so that a repair scans them once.
const ORIGINS_TTL: Duration = Duration::from_secs(600);

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let task = scm.config.tasks.add("replica labels", &scm.env.clock);
    let mut labeler =
        Labeler { scm, cursors: BTreeMap::new(), origins: HashMap::new(), origins_used_at: Duration::ZERO };
    task.every(INTERVAL, shutdown, async move || labeler.tick().await).await;
}

fn label_of(container: &Container) -> ReplicaLabel {
    ReplicaLabel {
        container: container.id.get(),
        replication: container.replication.number(),
        large_blocks: container.large_blocks,
        ..ReplicaLabel::default()
    }
}

fn send(scm: &Scm, leading: LeaderTerm, node: DatanodeId, labels: Vec<ReplicaLabel>) {
    // A dropped command is sent again, because the datanode still reports the labels as missing.
    scm.queues.send(node, leading.term, node_command::Command::Label(LabelReplicas { labels }));
}

/// Labels all replicas of a packed container as a complete copy of the blocks of `origin`. Returns whether all have
/// stored that label, after which the source may be deleted.
pub(super) async fn finalize(scm: &Scm, leading: LeaderTerm, packed: &Container, origin: ContainerId) -> bool {
    let (pause, rounds) = FINAL_POLL;
    for _ in 0..rounds {
        let lacking: Vec<DatanodeId> = {
            let seen = scm.observed.lock();
            let replicas = seen.replicas.get(packed.id);
            replicas.filter(|(node, it)| it.lacks_label() && packed.has_member(*node)).map(|(node, _)| node).collect()
        };
        if lacking.is_empty() {
            return true;
        }
        for node in lacking {
            send(scm, leading, node, vec![ReplicaLabel { origin: origin.get(), ..label_of(packed) }]);
        }
        tokio::time::sleep(pause).await;
    }
    false
}

struct Labeler {
    scm: Arc<Scm>,
    /// For each datanode, the container after which the next batch starts.
    cursors: BTreeMap<DatanodeId, u64>,
    /// The original container of each packed one. It takes a scan to build, and is kept for [`ORIGINS_TTL`].
    origins: HashMap<ContainerId, ContainerId>,
    /// The boot time at which `origins` was last needed.
    origins_used_at: Duration,
}

impl Labeler {
    async fn tick(&mut self) -> Result<()> {
        if self.scm.env.clock.boot().saturating_sub(self.origins_used_at) >= ORIGINS_TTL {
            self.origins = HashMap::new();
        }
        let Some(leading) = self.scm.leadership.current() else { return Ok(()) };
        for (node, _) in self.scm.queues.nodes() {
            let after = self.cursors.remove(&node).unwrap_or(0);
            let ids: Vec<ContainerId> =
                self.scm.observed.lock().replicas.unlabeled(node, after).take(LABELS_MAX).collect();
            self.cursors.extend(ids.get(LABELS_MAX - 1).map(|last| (node, last.get())));
            let mut labels = Vec::new();
            for id in ids {
                let record = container::get(&self.scm.log.view(), id).map_err(storage_error)?;
                if let Some(record) = record.filter(|record| record.state < ContainerState::Deleting) {
                    labels.extend(self.due_label(node, &record).await?);
                }
            }
            if !labels.is_empty() {
                send(&self.scm, leading, node, labels);
            }
        }
        Ok(())
    }

    /// Returns the label for the replica on `node`, unless it has that label already.
    async fn due_label(&mut self, node: DatanodeId, record: &Container) -> Result<Option<ReplicaLabel>> {
        if !matches!(record.replication.redundancy, Redundancy::EcPacked(_)) {
            return Ok(Some(label_of(record)));
        }
        let Some(origin) = self.origin(record.id).await? else { return Ok(None) };
        let packing = packing::get(&self.scm.log.view(), origin).map_err(storage_error)?;
        let incomplete = packing.is_none_or(|packing| packing.packed != Some(record.id));
        let seen = self.scm.observed.lock();
        let is_missing = seen.replicas.get(record.id).any(|(on, it)| on == node && it.label() == LabelState::Missing);
        Ok((is_missing || !incomplete).then(|| ReplicaLabel { origin: origin.get(), incomplete, ..label_of(record) }))
    }

    /// Returns the original container of a packed one. Scans all packings only for a replica that repair created.
    async fn origin(&mut self, packed: ContainerId) -> Result<Option<ContainerId>> {
        if let Some(origin) = self.scm.packing_origins.lock().get(&packed).copied() {
            return Ok(Some(origin));
        }
        self.origins_used_at = self.scm.env.clock.boot();
        if !self.origins.contains_key(&packed) {
            self.load_origins().await?;
        }
        Ok(self.origins.get(&packed).copied())
    }

    async fn load_origins(&mut self) -> Result<()> {
        let view = self.scm.log.view();
        let scan = tokio::task::spawn_blocking(move || packing::all(&view)).await;
        let all = scan.map_err(|error| Error::internal(format!("the scan of packings was interrupted: {error}")))?;
        self.origins = HashMap::new();
        for packing in all.map_err(storage_error)? {
            self.origins.extend(packing.packed.into_iter().chain(packing.next).map(|id| (id, packing.container)));
        }
        Ok(())
    }
}
