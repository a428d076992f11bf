//! `ozone admin container prune`: deletes the records of containers that have no data and that no key needs.

use anyhow::{Result, ensure};
use clap::Args;
use ozone_client::proto::om::v1::{FsckStatus, StartFsck};
use ozone_client::proto::scm::v1::{ContainerInfo, ListContainers, PruneContainers};
use serde_json::json;

use super::fsck;
use crate::confirm::confirm;
use crate::connect::Connection;
use crate::render::Output;

/// The number of containers in one request.
const PAGE_SIZE: u32 = 256;

/// The arguments of `ozone admin container prune`.
#[derive(Args, Debug)]
pub struct Prune {
    /// Only list the containers
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Prune {
    /// Runs the command.
    pub async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        // ORDER: the check follows the listing, so it reports every key that needs one of these containers.
        let mut ids = list_without_blocks(connection).await?;
        if !ids.is_empty() {
            ids = unneeded(ids, &fsck::check(connection, StartFsck::default()).await?)?;
        }
        if !self.dry_run && !ids.is_empty() {
            if !self.yes {
                confirm(&format!("This deletes {} containers that have no blocks and that no key needs", ids.len()))?;
            }
            for page in std::mem::take(&mut ids).chunks(PAGE_SIZE as usize) {
                let request = PruneContainers { containers: page.to_vec() };
                let pruned = connection.client.scm()?.prune_containers(&connection.context(), request).await?;
                ids.extend(pruned.containers.iter().filter(|info| info.state != "CLOSED").map(|info| info.id));
            }
        }
        let verb = if self.dry_run { "would delete" } else { "deleted" };
        let text = || format!("{verb} {} containers: {ids:?}", ids.len());
        Ok(output.show(&json!({ "containers": ids, "dryRun": self.dry_run }), text)?)
    }
}

/// Returns the closed containers of which no datanode reports a block. Keys never name a packed container, so a check
/// cannot tell whether one is needed.
async fn list_without_blocks(connection: &Connection) -> Result<Vec<u64>> {
    let is_candidate = |info: &&ContainerInfo| {
        !info.replication.starts_with("EC-PACKED") && info.replicas.iter().all(|replica| replica.blocks == 0)
    };
    let (mut ids, mut after) = (Vec::new(), 0);
    loop {
        let request = ListContainers { after, limit: PAGE_SIZE, state: "CLOSED".into(), ..ListContainers::default() };
        let page = connection.client.scm()?.list_containers(&connection.context(), request).await?;
        ids.extend(page.containers.iter().filter(is_candidate).map(|info| info.id));
        if !page.truncated {
            return Ok(ids);
        }
        after = page.last_seen;
    }
}

/// Returns those of `ids` for which a check found no key.
fn unneeded(mut ids: Vec<u64>, checked: &FsckStatus) -> Result<Vec<u64>> {
    let totals = checked.totals.unwrap_or_default();
    ensure!(totals.containers_partly_listed == 0, "not all datanodes respond; start or remove them first");
    ensure!(
        totals.containers_with_findings == checked.containers.len() as u64,
        "the check has too many findings to list; resolve those of `ozone admin fsck` first"
    );
    ids.retain(|id| checked.containers.iter().all(|found| found.container != *id));
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::om::v1::{FsckContainer, FsckTotals};

    use super::*;

    #[test]
    fn keeps_containers_with_findings_and_needs_a_complete_check() {
        let check = |containers_with_findings, containers_partly_listed| FsckStatus {
            totals: Some(FsckTotals { containers_with_findings, containers_partly_listed, ..FsckTotals::default() }),
            containers: vec![FsckContainer { container: 2, lost_blocks: 1, ..FsckContainer::default() }],
            ..FsckStatus::default()
        };
        assert_eq!(unneeded(vec![1, 2, 3], &check(1, 0)).unwrap(), [1, 3]);
        assert!(unneeded(vec![1], &check(2, 0)).is_err() && unneeded(vec![1], &check(1, 1)).is_err());
    }
}
