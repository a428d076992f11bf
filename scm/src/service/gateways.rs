//! The call with which filesystem gateways discover each other.

use std::net::IpAddr;

use ozone_common::{Error, Result};
use ozone_proto::scm::v1::{AnnounceGateway, GatewayList};
use ozone_rpc::address::{check_host, host_of, port_of};

use super::advertised;
use crate::scm::Scm;

/// LIMIT: maximum length of a gateway's address and of its pool, in bytes.
const TEXT_MAX: usize = 300;

pub(super) async fn announce(scm: &Scm, request: AnnounceGateway, peer: Option<IpAddr>) -> Result<GatewayList> {
    if request.address.len().max(request.pool.len()) > TEXT_MAX || port_of(&request.address).is_none() {
        let text = format!("the gateway's address has no port, or its address or pool exceeds {TEXT_MAX} bytes");
        return Err(Error::invalid(text));
    }
    let host = host_of(&request.address);
    check_host("fs.host", host)?;
    let is_new = !scm.gateways.lock().contains(&request.address);
    advertised::check("fs", host, peer, is_new).await?;
    scm.gateways.lock().announce(request, scm.env.clock.boot())
}
