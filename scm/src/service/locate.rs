//! Container locations from this member's own tables, so that reads continue while the SCM has no leader.
//!
//! The response can be stale. That is safe: a datanode refuses a block that it lacks, readers verify checksums, and the
//! OM never replaces a location with one of a lower epoch.

use ozone_common::{Error, Result};
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1 as wire;

use super::admin::{CONTAINERS_MAX, describe_container, registered_nodes};
use crate::scm::{Scm, storage_error};
use crate::tables::container;

/// Describes the requested containers, and omits containers of which this member has no record.
pub(super) fn locate(scm: &Scm, request: &wire::GetContainers) -> Result<wire::ContainerList> {
    let count = request.containers.len();
    if count > CONTAINERS_MAX {
        return Err(Error::invalid(format!("cannot locate {count} containers; the maximum is {CONTAINERS_MAX}")));
    }
    let nodes = registered_nodes(scm)?;
    let view = scm.log.view();
    let mut list = wire::ContainerList::default();
    for id in &request.containers {
        if let Some(container) = container::get(&view, container_id(*id)?).map_err(storage_error)? {
            list.containers.push(describe_container(scm, &nodes, &container)?);
        }
    }
    Ok(list)
}
