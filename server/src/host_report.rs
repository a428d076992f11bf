//! What a role reports about its host, from which the SCM knows which roles belong together and which are missing.

use std::time::Duration;

use futures::FutureExt;
use ozone_client::proto::scm::v1::{HostReport, PlannedRole, SupervisedProcess};
use ozone_common::env::Env;
use ozone_rpc::Credentials;
use ozone_rpc::address::{port_of, with_port};
use tokio::sync::watch;

use crate::{Role, Settings};

/// Kubernetes sets this variable in every container.
const KUBERNETES_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";
/// The interval between two checks of the planned roles and the unused disks.
const INTERVAL: Duration = Duration::from_secs(2);
/// LIMIT: maximum number of unused disks in a report, and the length of each entry in bytes.
const UNUSED_MAX: usize = 64;
const UNUSED_BYTES_MAX: usize = 480;

const fn service(role: Role) -> &'static str {
    match role {
        Role::S3g => "s3",
        Role::Httpfs => "fs",
        role => role.command(),
    }
}

/// The parts of a report that change while the role runs.
#[derive(Clone, Default)]
struct Setup {
    planned: Vec<PlannedRole>,
    unused_disks: Vec<String>,
}

impl Setup {
    /// Returns the setup according to the settings of `role`. Blocks on disk I/O.
    fn of(role: Role, settings: &Settings, env: &Env) -> Self {
        let plan = |other: Role| {
            let Settings { om, scm, datanode, .. } = settings.for_role(other);
            let address = match other {
                Role::Scm(_) => scm.advertised_address(),
                Role::Om(_) => om.advertised_address(),
                // The settings of a further datanode lack the port of the first, and 0 stands for an unknown one.
                Role::Datanode(1) if role.number() > 1 => ":0".to_owned(),
                Role::Datanode(_) => datanode.data_bind,
                Role::S3g | Role::Httpfs | Role::Console => return None,
            };
            Some(PlannedRole { service: service(other).to_owned(), port: port_of(&address)?.into() })
        };
        // Only the datanodes reload their settings when the layout changes.
        let knows_plan = !settings.has_disks() || matches!(role, Role::Datanode(_));
        let shorten = |mut text: String| {
            text.truncate(text.floor_char_boundary(UNUSED_BYTES_MAX));
            text
        };
        Self {
            planned: settings.roles().into_iter().filter(|_| knows_plan).filter_map(plan).collect(),
            unused_disks: settings.unused_disks(env).into_iter().take(UNUSED_MAX).map(shorten).collect(),
        }
    }

    /// Publishes the setup until the future is dropped. A disk that hangs delays only this future.
    async fn watch(role: Role, settings: Settings, env: Env, current: watch::Sender<Self>) {
        loop {
            // As in `ozone server`, a reload changes only the disks.
            let latest = settings.updates.latest();
            let settings = settings.with_disks_of(latest.as_deref().unwrap_or(&settings));
            let env = env.clone();
            match tokio::task::spawn_blocking(move || Self::of(role, &settings, &env)).await {
                Ok(setup) => drop(current.send_replace(setup)),
                Err(error) => return tracing::warn!(%error, "stopped checking the host's roles and disks"),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Returns a function that makes the current report of a role, which serves clients on `port`, and a future that keeps
/// the report current until it is dropped.
pub(crate) fn reporter(
    role: Role,
    port: u32,
    settings: &Settings,
    credentials: &Credentials,
    env: &Env,
) -> (impl Fn() -> HostReport + Send + use<>, impl Future<Output = ()> + Send + use<>) {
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
        process: settings.is_supervised.then(|| SupervisedProcess {
            name: role.name(),
            id: std::process::id(),
            supervisor: std::os::unix::process::parent_id(),
        }),
        ..HostReport::default()
    };
    let membership = credentials.membership().clone();
    let (sender, setup) = watch::channel(Setup::default());
    let watching = settings.is_supervised.then(|| Setup::watch(role, settings.clone(), env.clone(), sender));
    let current = move || {
        let Setup { planned, unused_disks } = setup.borrow().clone();
        let report = HostReport { planned, unused_disks, ..report.clone() };
        match (role, membership.own.get().pop()) {
            (Role::Om(_) | Role::Scm(_), Some(address)) => {
                HostReport { address, members: membership.published.get(), ..report }
            }
            _ => report,
        }
    };
    (current, futures::future::OptionFuture::from(watching).map(drop))
}
