//! What a role reports about its host, from which the SCM knows which roles belong together and which are missing.

use ozone_client::proto::scm::v1::HostReport;
use ozone_rpc::Credentials;
use ozone_rpc::address::{port_of, with_port};

use crate::{Role, Settings};

/// Kubernetes sets this variable in every container.
const KUBERNETES_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";

const fn service(role: Role) -> &'static str {
    match role {
        Role::S3g => "s3",
        Role::Httpfs => "fs",
        role => role.command(),
    }
}

/// Returns a function that makes the current report of a role, which serves clients on `port`.
pub(crate) fn reporter(
    role: Role,
    port: u32,
    settings: &Settings,
    credentials: &Credentials,
) -> impl Fn() -> HostReport + Send + use<> {
    let (host, port) = match role {
        Role::Scm(_) => (settings.scm.host.as_str(), port_of(&settings.scm.rpc_bind)),
        Role::Om(_) => (settings.om.host.as_str(), u16::try_from(port).ok()),
        Role::Datanode(_) => (settings.datanode.host.as_str(), None),
        Role::S3g => (settings.s3.host.as_str(), u16::try_from(port).ok()),
        Role::Httpfs => (settings.fs.host.as_str(), u16::try_from(port).ok()),
        Role::Console => ("", port_of(&settings.console.bind)),
    };
    let supervised = settings.roles().into_iter().filter(|_| settings.is_supervised);
    let services = std::collections::BTreeSet::from_iter(supervised.map(service));
    let report = HostReport {
        name: settings.cluster.host.clone(),
        address: with_port(host, port.unwrap_or(0)),
        services: services.into_iter().map(str::to_owned).collect(),
        is_ephemeral: std::env::var_os(KUBERNETES_VARIABLE).is_some(),
        members: Vec::new(),
    };
    let membership = credentials.membership().clone();
    move || match (role, membership.own.get().pop()) {
        (Role::Om(_) | Role::Scm(_), Some(address)) => {
            HostReport { address, members: membership.published.get(), ..report.clone() }
        }
        _ => report.clone(),
    }
}
