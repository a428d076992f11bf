//! Refuses the addresses of datanodes and gateways that other hosts cannot use.

use std::net::IpAddr;

use ozone_common::{Error, Result};
use ozone_rpc::address::{is_local, is_loopback, is_wildcard, parse_ip};

/// Checks the host that a role at `peer` advertises. `section` is the role's section of the settings. A name is
/// resolved only if it `is_new`, so that a DNS outage cannot lock out the registered datanodes.
///
/// A role on the SCM's own machine may advertise any host, because the whole cluster may be on that machine.
///
/// # Errors
/// `InvalidArgument`, with the cause and the setting to change.
pub(super) async fn check(section: &str, host: &str, peer: Option<IpAddr>, is_new: bool) -> Result<()> {
    let Some(peer) = peer.filter(|peer| !is_local(*peer)) else { return Ok(()) };
    let cause = if is_wildcard(host) {
        "is a wildcard address".to_owned()
    } else if is_loopback(host) {
        "is a loopback address".to_owned()
    } else if is_new && parse_ip(host).is_none() {
        match tokio::net::lookup_host((host, 0)).await.map(|mut found| found.all(|found| found.ip().is_loopback())) {
            Ok(false) => return Ok(()),
            Ok(true) => "resolves to a loopback address on the SCM's host".to_owned(),
            Err(error) => format!("does not resolve on the SCM's host ({error})"),
        }
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!(
        "the host at {peer} advertises `{host}`, which {cause}; set cluster.host or {section}.host to a name or \
         address that other hosts can reach"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_local_peer_may_advertise_a_wildcard_or_loopback_address() {
        for host in ["0.0.0.0", "::", "127.0.1.1", "localhost", "::1"] {
            check("datanode", host, Some([127, 0, 0, 1].into()), true).await.unwrap();
            let error = check("datanode", host, Some([203, 0, 113, 77].into()), false).await.unwrap_err();
            assert!(error.message.contains(&format!("`{host}`, which is a ")), "{error}");
        }
        check("datanode", "203.0.113.78", Some([203, 0, 113, 77].into()), true).await.unwrap();
        check("datanode", "registered.invalid", Some([203, 0, 113, 77].into()), false).await.unwrap();
    }
}
