//! `ozone admin datanode ok-to-stop`: checks whether hosts can be stopped together.

use anyhow::{Result, bail};
use clap::Args;
use ozone_client::proto::scm::v1::StopObstacle;
use ozone_console::nodes::StopCheck;
use serde::Serialize;

use super::disk::SampleJson;
use super::wait::WaitArgs;
use crate::connect::Connection;
use crate::render::Output;

/// The arguments of `ozone admin datanode ok-to-stop`.
#[derive(Args, Debug)]
pub struct StopArgs {
    /// Hosts, each with all its datanodes, OMs and SCMs; a HOST:PORT or a datanode's ID means only that process
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct VerdictJson {
    ok_to_stop: bool,
    reasons: Vec<ReasonJson>,
}

#[derive(Serialize)]
struct ReasonJson {
    reason: String,
    text: String,
    containers: SampleJson,
}

impl StopArgs {
    pub(super) async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        let mut waiter = self.wait.start();
        let mut check = StopCheck::default();
        let obstacles = loop {
            let checked = check.run(&connection.client, || connection.context(), &self.hosts).await;
            let Some(waiter) = &mut waiter else { break checked? };
            let Some(obstacles) = waiter.tolerate(checked).await? else { continue };
            if obstacles.is_empty() || !waiter.pause(&format!("waiting:\n{}", describe(&obstacles))).await {
                break obstacles;
            }
        };
        let hosts = self.hosts.join(", ");
        let ok_to_stop = obstacles.is_empty();
        let reasons = describe(&obstacles);
        let to_json =
            |StopObstacle { reason, text, containers }| ReasonJson { reason, text, containers: containers.into() };
        let json = VerdictJson { ok_to_stop, reasons: obstacles.into_iter().map(to_json).collect() };
        output.show(&json, || if ok_to_stop { format!("it is safe to stop {hosts}") } else { reasons })?;
        if !ok_to_stop {
            bail!("it is not safe to stop {hosts}");
        }
        Ok(())
    }
}

fn describe(obstacles: &[StopObstacle]) -> String {
    obstacles.iter().map(|obstacle| format!("{}: {}\n", obstacle.reason, obstacle.text)).collect()
}
