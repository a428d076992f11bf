//! `ozone health`: checks whether the roles of this host are ready.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use futures::future::join_all;
use ozone_cluster::{Health, check_health_with_warnings};
use ozone_common::config::TimeSpan;
use ozone_common::env::Env;
use ozone_server::{ALL_VOLUMES_FAILED, Role, Settings};
use serde::Serialize;
use tokio::time::Instant;

use crate::connect;
use crate::host::SettingsArgs;
use crate::render::{self, Output};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The arguments of `ozone health`.
#[derive(Args, Debug)]
pub struct HealthArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Wait up to this long for all roles to become ready, such as 90s or 5min
    #[arg(long, value_name = "TIME", default_value = "0s")]
    wait: TimeSpan,
    /// Print the output as JSON
    #[arg(short, long)]
    json: bool,
}

#[derive(Serialize)]
struct RoleHealth {
    role: String,
    /// The address of the status port.
    address: String,
    ready: bool,
    health: String,
    warnings: Vec<String>,
    /// Whether the host is ready without this role, because it has another of the same kind on a working disk.
    #[serde(skip)]
    is_spare: bool,
}

impl RoleHealth {
    const fn is_acceptable(&self) -> bool {
        self.ready || self.is_spare
    }
}

impl HealthArgs {
    /// Prints the health of each role, and fails unless all are ready. A failed disk of `cluster.disks` is a warning.
    pub fn run(&self) -> Result<ExitCode> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let roles = runtime.block_on(async {
            let deadline = connect::deadline(self.wait);
            loop {
                // The host may gain or retire a pair of managers during the wait.
                let roles = check(&self.settings.load()?).await;
                if roles.iter().all(RoleHealth::is_acceptable) || Instant::now() >= deadline {
                    return anyhow::Ok(roles);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })?;
        let text = || {
            let mut text = render::pairs(roles.iter().map(|role| (role.role.as_str(), role.health.clone())));
            for RoleHealth { role, warnings, .. } in &roles {
                text.extend(warnings.iter().map(|warning| format!("Warning from {role}: {warning}\n")));
            }
            text
        };
        Output::new(self.json).show(&roles, text)?;
        let unready: Vec<&str> =
            roles.iter().filter(|role| !role.is_acceptable()).map(|role| role.role.as_str()).collect();
        ensure!(unready.is_empty(), "not ready: {}", unready.join(", "));
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the address of a role's status port. On Linux, a connection to 0.0.0.0 or `[::]` goes to loopback.
pub fn status_address(role: Role, settings: &Settings) -> String {
    let Settings { scm, om, datanode, s3, fs, console, .. } = settings.for_role(role);
    match role {
        Role::Scm(_) => scm.http_bind,
        Role::Om(_) => om.http_bind,
        Role::Datanode(_) => datanode.http_bind,
        Role::S3g => s3.http_bind,
        Role::Httpfs => fs.http_bind,
        Role::Console => console.http_bind,
    }
}

/// Returns whether a datanode reports that none of its disks works.
pub fn has_lost_all_disks(health: &Health) -> bool {
    matches!(health, Health::NotReady(reasons) if reasons.iter().any(|reason| reason == ALL_VOLUMES_FAILED))
}

async fn check(settings: &Settings) -> Vec<RoleHealth> {
    let probe = async |role| (role, check_health_with_warnings(&status_address(role, settings)).await);
    let all = join_all(settings.roles().into_iter().map(probe)).await;
    let has_failed_disk =
        |datanode: Role| all.iter().any(|(role, (health, _))| *role == datanode && has_lost_all_disks(health));
    let is_served = |kind: Role| all.iter().any(|(role, it)| role.command() == kind.command() && it.0 == Health::Ready);
    let unused = settings.unused_disks(&Env::system());
    let describe = |(role, (health, warnings)): &(Role, (Health, Vec<String>))| {
        let ready = *health == Health::Ready;
        let mut warnings = warnings.clone();
        let failed = settings.disk_for(*role).filter(|(_, datanode)| !ready && has_failed_disk(*datanode));
        warnings.extend(failed.map(|(path, _)| {
            let path = format!("`{}` ", path.display());
            let cause = unused.iter().find_map(|line| line.strip_prefix(&path));
            format!("its disk {path}{}", cause.unwrap_or("has failed or is not mounted"))
        }));
        let is_spare = failed.is_some() && is_served(*role);
        RoleHealth {
            role: role.name(),
            address: status_address(*role, settings),
            ready,
            health: health.to_string(),
            warnings,
            is_spare,
        }
    };
    all.iter().map(describe).collect()
}
