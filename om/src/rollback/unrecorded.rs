//! Uses datanode reports to locate containers that the SCM has no record of because it started on older state.
//!
//! A report does not say whether a replica is a full replica or a shard. Reading a shard as a full replica could return
//! wrong data, so a container of an erasure-coded key is used only if its reports are unambiguous.

use std::collections::BTreeMap;
use std::sync::Arc;

use ozone_common::id::ContainerId;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::NodeAddress;
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};

use crate::blocks::location_cache::Location;
use crate::blocks::scm_client::unexpected_response;
use crate::log::Log;
use crate::service::BlockService;

impl<L: Log> BlockService<L> {
    /// Returns the locations of a key's containers, some of which the SCM has no record of. `replication` is the key's.
    pub(crate) async fn locate_unrecorded(
        &self,
        containers: &[ContainerId],
        replication: Replication,
    ) -> Result<Vec<Arc<Location>>, Error> {
        let mut found: BTreeMap<ContainerId, Arc<Location>> = BTreeMap::new();
        let mut locations = Vec::with_capacity(containers.len());
        for id in containers {
            let location = match found.get(id) {
                Some(location) => location.clone(),
                None => self.locate_one(*id, replication).await?,
            };
            found.insert(*id, location.clone());
            locations.push(location);
        }
        Ok(locations)
    }

    async fn locate_one(&self, id: ContainerId, replication: Replication) -> Result<Arc<Location>, Error> {
        match self.locations.get(&[id], false).await {
            Err(error) if error.code == ErrorCode::ContainerNotFound => {}
            recorded => return recorded?.pop().ok_or_else(|| unexpected_response("GetContainers")),
        }
        let op = scm_request::Op::GetReplicas(scm::GetReplicas { containers: vec![id.get()] });
        let scm_response::Op::Containers(mut list) = self.shared.scm.call(op).await? else {
            return Err(unexpected_response("GetReplicas"));
        };
        let replicas = list.containers.pop().map(|info| info.replicas).unwrap_or_default();
        infer_location(replicas, replication).map(Arc::new).ok_or_else(|| {
            let message = format!(
                "the SCM has no record of container {id}, and the datanodes' reports are not enough to read it; see \
                 `ozone admin rollback status`"
            );
            Error::new(ErrorCode::ContainerNotFound, message)
        })
    }
}

/// Infers a container's location from its replica reports, or returns `None` if the reports are ambiguous.
fn infer_location(mut replicas: Vec<scm::ReplicaInfo>, replication: Replication) -> Option<Location> {
    replicas.retain(|replica| replica.blocks > 0);
    let epoch = replicas.iter().map(|replica| replica.epoch).max()?;
    let small = replication.small();
    let location = |replication, members: Vec<NodeAddress>| {
        let members = members.into_iter().map(Arc::new).collect();
        Location { replication, members, non_members: Vec::new(), epoch, packed_into: None }
    };
    // Small blocks of an erasure-coded key are replicated instead. A shard number above their replica count proves
    // that the container holds shards.
    if replication.scheme().is_some() && replicas.iter().any(|replica| replica.shard as usize > small.replicas()) {
        let holder = |shard| replicas.iter().find(|replica| replica.shard as usize == shard)?.address.clone();
        return Some(location(replication, (1..=replication.replicas()).map(holder).collect::<Option<_>>()?));
    }
    // Two members with the same digest prove that the container is replicated, because closed shards never share a
    // digest. Open replicas have no digest, and an open container of shards has a shard on each member.
    let has_identical_replica = |one: &scm::ReplicaInfo| {
        !one.digest.is_empty() && replicas.iter().any(|other| other.shard != one.shard && other.digest == one.digest)
    };
    if replication.scheme().is_some() && !replicas.iter().any(has_identical_replica) {
        return None;
    }
    Some(location(small, replicas.into_iter().filter_map(|replica| replica.address).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Infers a location from replicas given as (shard, digest). Digest 0 stands for an open replica, which has none.
    fn check(replication: &str, replicas: &[(u32, u8)]) -> Option<(bool, Vec<u32>)> {
        let report = |(shard, digest): &(u32, u8)| scm::ReplicaInfo {
            address: Some(NodeAddress { data_port: *shard, ..NodeAddress::default() }),
            blocks: 1,
            shard: *shard,
            digest: vec![*digest; if *digest == 0 { 0 } else { 32 }].into(),
            ..Default::default()
        };
        let location = infer_location(replicas.iter().map(report).collect(), replication.parse().unwrap())?;
        Some((location.replication.scheme().is_some(), location.members.iter().map(|node| node.data_port).collect()))
    }

    #[test]
    fn never_mistakes_a_shard_for_a_full_replica() {
        assert_eq!(check("THREE", &[(2, 0)]), Some((false, vec![2])));
        assert_eq!(check("THREE", &[]), None);
        let coded = "rs-3-2-1024k";
        assert_eq!(check(coded, &[(5, 5), (1, 1), (3, 3), (2, 2), (4, 4)]), Some((true, vec![1, 2, 3, 4, 5])));
        assert_eq!(check(coded, &[(1, 7), (2, 7)]), Some((false, vec![1, 2])));
        assert_eq!(check(coded, &[(1, 1), (2, 2), (3, 3)]), None, "three shards, or three full replicas that differ");
        assert_eq!(check(coded, &[(1, 1), (1, 1)]), None, "two replicas of one shard");
        assert_eq!(check(coded, &[(1, 0), (2, 0), (3, 0)]), None, "open replicas");
    }
}
