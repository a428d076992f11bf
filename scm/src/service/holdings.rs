//! Reports the locations and the pending deletes of containers' blocks to the OM's consistency check.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{ContainerId, LOCAL_MAX};
use ozone_common::replication::Redundancy;
use ozone_common::{Error, Result};
use ozone_kvstore::Read;
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1 as wire;

use super::admin::{describe_container, get_replicas, registered_nodes};
use super::nodes;
use crate::scm::{Scm, storage_error};
use crate::tables::container::{self, Container, ContainerState};
use crate::tables::deleted_block::{self, Range};
use crate::tables::packing;

/// LIMIT: containers in one request.
const CONTAINERS_MAX: usize = 64;
/// LIMIT: bytes of the bitmaps in one response. The bitmap of any one container fits.
const BITMAP_BYTES_MAX: usize = (LOCAL_MAX as usize + 1) / 8;

pub(super) async fn get(scm: &Arc<Scm>, request: &wire::GetHoldings) -> Result<wire::HoldingsList> {
    let count = request.containers.len();
    if count > CONTAINERS_MAX {
        return Err(Error::invalid(format!("cannot describe {count} containers; the maximum is {CONTAINERS_MAX}")));
    }
    let ids = request.containers.iter().map(|id| container_id(*id)).collect::<Result<Vec<_>>>()?;
    scm.log.read_barrier().await?;
    let reader = scm.clone();
    let want_original = request.want_original;
    let containers = tokio::task::spawn_blocking(move || describe(&reader, &ids, want_original)).await;
    let containers = containers.map_err(|error| Error::internal(format!("a scan was interrupted: {error}")))??;
    let reports_missing =
        containers.iter().any(|holdings| holdings.stored_in.is_none()) && nodes::has_silent_datanode(scm).await?;
    Ok(wire::HoldingsList { containers, reports_missing })
}

fn describe(scm: &Scm, ids: &[ContainerId], want_original: bool) -> Result<Vec<wire::Holdings>> {
    // One view, because a repacking changes the container and drops the recorded deletes together.
    let nodes = registered_nodes(scm)?;
    let removed = scm.removed_datanodes()?;
    let view = scm.log.view();
    let mut deleted = pending_deletes(&view, ids).map_err(storage_error)?;
    let mut list = Vec::new();
    let mut bytes = 0;
    for id in ids {
        let deleted = deleted.remove(id).unwrap_or_default();
        bytes += deleted.len();
        if bytes > BITMAP_BYTES_MAX {
            break;
        }
        let mut holdings = wire::Holdings { container: id.get(), deleted: deleted.into(), ..Default::default() };
        match container::get(&view, *id).map_err(storage_error)? {
            Some(record) => {
                holdings.next_local = record.next_local;
                if want_original {
                    holdings.original = original(&view, &record).map_err(storage_error)?.map_or(0, ContainerId::get);
                }
                let stored_in = stored_in(&view, record).map_err(storage_error)?;
                let removed_members = stored_in.members.iter().filter(|member| removed.contains(member));
                holdings.removed_members = removed_members.map(|id| Bytes::copy_from_slice(id.as_bytes())).collect();
                holdings.stored_in = Some(describe_container(scm, &nodes, &stored_in)?);
            }
            None => {
                let reported = get_replicas(scm, &wire::GetReplicas { containers: vec![id.get()] })?;
                holdings.is_reported = reported.containers.iter().any(|info| !info.replicas.is_empty());
            }
        }
        list.push(holdings);
    }
    Ok(list)
}

/// Returns the container that serves the blocks of `record`.
fn stored_in(view: &dyn Read, record: Container) -> ozone_kvstore::Result<Container> {
    let packed = packing::get(view, record.id)?.and_then(|packing| packing.packed);
    match packed.filter(|_| record.state >= ContainerState::Deleting) {
        Some(packed) => Ok(container::get(view, packed)?.unwrap_or(record)),
        None => Ok(record),
    }
}

/// Returns the container whose blocks a packed container holds.
fn original(view: &dyn Read, record: &Container) -> ozone_kvstore::Result<Option<ContainerId>> {
    if !matches!(record.replication.redundancy, Redundancy::EcPacked(_)) || record.state >= ContainerState::Deleting {
        return Ok(None);
    }
    Ok(packing::of_packed(view, record.id)?.map(|packing| packing.container))
}

/// Returns a bitmap for each container of the deleted blocks that a replica may still have.
fn pending_deletes(view: &dyn Read, ids: &[ContainerId]) -> ozone_kvstore::Result<BTreeMap<ContainerId, Vec<u8>>> {
    let mut bitmaps = BTreeMap::new();
    for id in ids {
        add(bitmaps.entry(*id).or_default(), &packing::deleted_ranges(view, *id)?.0);
    }
    for deletion in deleted_block::scan(view, 0)? {
        for (id, ranges) in deletion?.containers {
            bitmaps.entry(id).and_modify(|bitmap| add(bitmap, &ranges));
        }
    }
    Ok(bitmaps)
}

fn add(bitmap: &mut Vec<u8>, ranges: &[Range]) {
    for local in ranges.iter().flat_map(|range| range.first..range.first.saturating_add(range.count).min(LOCAL_MAX + 1))
    {
        let byte = local as usize / 8;
        bitmap.resize(bitmap.len().max(byte + 1), 0);
        bitmap[byte] |= 1 << (local % 8);
    }
}
