//! `ozone health`: checks whether the roles of this host are ready.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use futures::future::join_all;
use ozone_cluster::{Health, check_health_with_warnings};
use ozone_common::config::TimeSpan;
use ozone_server::{Role, Settings};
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
    ready: bool,
    health: String,
    warnings: Vec<String>,
}

impl HealthArgs {
    /// Prints the health of each role, and fails unless all are ready.
    pub fn run(&self) -> Result<ExitCode> {
        let settings = self.settings.load()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let roles = runtime.block_on(async {
            let deadline = connect::deadline(self.wait);
            loop {
                let roles = join_all(settings.roles().into_iter().map(|role| check(role, &settings))).await;
                if roles.iter().all(|role| role.ready) || Instant::now() >= deadline {
                    return roles;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        let text = || {
            let mut text = render::pairs(roles.iter().map(|role| (role.role.as_str(), role.health.clone())));
            for RoleHealth { role, warnings, .. } in &roles {
                text.extend(warnings.iter().map(|warning| format!("Warning from {role}: {warning}\n")));
            }
            text
        };
        Output { json: self.json }.show(&roles, text)?;
        let unready: Vec<&str> = roles.iter().filter(|role| !role.ready).map(|role| role.role.as_str()).collect();
        ensure!(unready.is_empty(), "not ready: {}", unready.join(", "));
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the address of a role's status port. On Linux, a connection to 0.0.0.0 or `[::]` goes to loopback.
pub fn status_address(role: Role, settings: &Settings) -> &str {
    match role {
        Role::Scm(_) => &settings.scm.http_bind,
        Role::Om(_) => &settings.om.http_bind,
        Role::Datanode(_) => &settings.datanode.http_bind,
        Role::S3g => &settings.s3.http_bind,
        Role::Httpfs => &settings.fs.http_bind,
        Role::Console => &settings.console.http_bind,
    }
}

async fn check(role: Role, settings: &Settings) -> RoleHealth {
    let (health, warnings) = check_health_with_warnings(status_address(role, settings)).await;
    RoleHealth { role: role.command().to_owned(), ready: health == Health::Ready, health: health.to_string(), warnings }
}
