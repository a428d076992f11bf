//! Hosts, datanodes, managers, containers, the balancer, backups and tasks. All operations are for admins.

mod backups;
mod balancer;
mod containers;
mod disks;
mod hosts;
mod managers;
mod nodes;
mod tasks;

use ozone_client::proto::common::v1::NodeAddress;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::non_empty;
use crate::nodes::{format_id, host_and_port};
use crate::state::State;

pub(crate) fn routes() -> OpenApiRouter<State> {
    nodes::routes()
        .merge(disks::routes())
        .merge(hosts::routes())
        .merge(managers::routes())
        .merge(containers::routes())
        .merge(balancer::routes())
        .merge(backups::routes())
        .merge(tasks::routes())
}

/// A reference to a datanode.
#[derive(Serialize, ToSchema)]
struct DatanodeRef {
    id: String,
    /// The data port's address, as `HOST:PORT`.
    address: String,
}

impl From<&NodeAddress> for DatanodeRef {
    fn from(address: &NodeAddress) -> Self {
        Self { id: format_id(&address.datanode), address: host_and_port(address) }
    }
}
