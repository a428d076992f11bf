//! Deletes unneeded containers that the SCM keeps because it cannot distinguish them from lost data.
//!
//! ORDER: list the [`Candidates`], then run a full consistency check, and then delete those that it shows to be
//! unneeded. The check thus reports every key that needs one of them.

use ozone_common::Error;
use ozone_proto::om::v1::{FsckStatus, StartFsck};
use ozone_proto::scm::v1::{ContainerInfo, ListContainers, PruneContainers, RollbackStatus};

use crate::context::CallContext;
use crate::scm::Scm;

/// The number of containers in one request.
const PAGE_SIZE: u32 = 256;

/// The containers that may be unneeded.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Candidates {
    /// Closed containers of which no datanode reports a block.
    without_blocks: Vec<u64>,
    /// Packed containers of which no datanode reports a block, each with the original container that keys name.
    packed: Vec<(u64, u64)>,
    /// Containers that the SCM could not adopt after it lost their records.
    without_record: Vec<u64>,
}

impl Candidates {
    /// Asks the SCM for the candidates. `context` supplies the deadline of each request. For admins only.
    ///
    /// # Errors
    /// The SCM's error.
    pub async fn list(scm: &Scm, context: impl Fn() -> CallContext) -> Result<Self, Error> {
        let is_empty = |info: &ContainerInfo| info.state == "CLOSED" && info.replicas.iter().all(|it| it.blocks == 0);
        let without_record = scm.rollback_status(&context(), RollbackStatus {}).await?.unadoptable;
        let mut without_blocks = Vec::new();
        let mut packed = Vec::new();
        let mut after = 0;
        loop {
            let request = ListContainers { after, limit: PAGE_SIZE, ..Default::default() };
            let page = scm.list_containers(&context(), request).await?;
            for info in &page.containers {
                match info.packed.as_deref() {
                    Some(stored_in) if is_empty(stored_in) => packed.push((stored_in.id, info.id)),
                    None if is_empty(info) && !info.replication.starts_with("EC-PACKED") => {
                        without_blocks.push(info.id)
                    }
                    _ => {}
                }
            }
            if !page.truncated {
                return Ok(Self { without_blocks, packed, without_record });
            }
            after = page.last_seen;
        }
    }

    /// Returns whether there is no candidate.
    pub const fn is_empty(&self) -> bool {
        self.without_blocks.is_empty() && self.packed.is_empty() && self.without_record.is_empty()
    }

    /// Returns the IDs of all candidates.
    pub fn ids(&self) -> Vec<u64> {
        let packed = self.packed.iter().map(|(id, _)| id);
        self.without_blocks.iter().chain(packed).chain(&self.without_record).copied().collect()
    }

    /// Returns the request that starts the check. Containers without a record, and later packings of a packed one, may
    /// hold the data of keys that the OM has lost, so the OM then refuses while it is behind or holds a restore.
    pub fn check_request(&self) -> StartFsck {
        let precedes_deletion = !self.without_record.is_empty() || !self.packed.is_empty();
        StartFsck { precedes_deletion, ..StartFsck::default() }
    }

    /// Returns the candidates that no key needs, according to the check that [`Self::check_request`] started.
    ///
    /// A container without a record may be a packed one, whose keys name another container. It is therefore kept as
    /// long as any key lacks a block.
    ///
    /// # Errors
    /// `InvalidArgument` if the check is incomplete.
    pub fn unneeded(self, checked: &FsckStatus) -> Result<Vec<u64>, Error> {
        let totals = checked.totals.unwrap_or_default();
        if totals.containers_partly_listed > 0 {
            // This also protects a write that is still on its way to a container without a record.
            let text = "not all datanodes respond, or a container without a record is still in use; start or remove \
                        the datanodes, or try again after `om.grant_ttl`";
            return Err(Error::invalid(text));
        }
        if totals.containers_with_findings != checked.containers.len() as u64 {
            let text = "the check has too many findings to list; resolve those of `ozone admin fsck` first";
            return Err(Error::invalid(text));
        }
        let mut ids = self.without_blocks;
        if totals.lost_blocks + totals.unavailable_blocks + totals.suspect_blocks == 0 {
            ids.extend(self.without_record);
        }
        let has_findings = |id: u64| checked.containers.iter().any(|found| found.container == id);
        ids.retain(|id| !has_findings(*id));
        ids.extend(self.packed.iter().filter(|(_, original)| !has_findings(*original)).map(|(id, _)| id));
        Ok(ids)
    }
}

/// Deletes the containers that [`Candidates::unneeded`] returned, and returns those that the SCM has deleted.
///
/// # Errors
/// `InvalidArgument` if a container has gained a block or one of its datanodes is down, or another error of the SCM.
pub async fn delete(scm: &Scm, context: impl Fn() -> CallContext, ids: &[u64]) -> Result<Vec<u64>, Error> {
    let mut deleted = Vec::new();
    for page in ids.chunks(PAGE_SIZE as usize) {
        let pruned = scm.prune_containers(&context(), PruneContainers { containers: page.to_vec() }).await?;
        deleted.extend(pruned.containers.iter().filter(|info| info.state != "CLOSED").map(|info| info.id));
    }
    Ok(deleted)
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1::{FsckContainer, FsckTotals};

    use super::*;

    fn candidates() -> Candidates {
        Candidates { without_blocks: vec![1, 2, 3], packed: Vec::new(), without_record: vec![4] }
    }

    #[test]
    fn keeps_containers_with_findings_and_needs_a_complete_check() {
        let check = |containers_with_findings, containers_partly_listed| FsckStatus {
            totals: Some(FsckTotals {
                containers_with_findings,
                containers_partly_listed,
                lost_blocks: 1,
                ..FsckTotals::default()
            }),
            containers: vec![FsckContainer { container: 2, lost_blocks: 1, ..FsckContainer::default() }],
            ..FsckStatus::default()
        };
        assert_eq!(candidates().unneeded(&check(1, 0)).unwrap(), [1, 3]);
        assert!(candidates().unneeded(&check(2, 0)).is_err() && candidates().unneeded(&check(1, 1)).is_err());
    }

    #[test]
    fn packed_container_is_needed_if_its_original_has_findings() {
        let candidates = Candidates { packed: vec![(11, 1), (12, 2)], ..Candidates::default() };
        let checked = FsckStatus {
            totals: Some(FsckTotals { containers_with_findings: 1, lost_blocks: 1, ..FsckTotals::default() }),
            containers: vec![FsckContainer { container: 2, lost_blocks: 1, ..FsckContainer::default() }],
            ..FsckStatus::default()
        };
        assert!(candidates.check_request().precedes_deletion && candidates.ids() == [11, 12]);
        assert_eq!(candidates.unneeded(&checked).unwrap(), [11]);
    }

    #[test]
    fn container_without_a_record_is_unneeded_only_if_no_key_lacks_a_block() {
        let unneeded = |totals| candidates().unneeded(&FsckStatus { totals: Some(totals), ..Default::default() });
        assert!(candidates().check_request().precedes_deletion);
        assert_eq!(unneeded(FsckTotals::default()).unwrap(), [1, 2, 3, 4]);
        assert_eq!(unneeded(FsckTotals { unavailable_blocks: 1, ..Default::default() }).unwrap(), [1, 2, 3]);
        assert_eq!(unneeded(FsckTotals { suspect_blocks: 1, ..Default::default() }).unwrap(), [1, 2, 3]);
    }
}
