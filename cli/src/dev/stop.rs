//! `ozone dev stop`: stops a development cluster.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use ozone_cluster::{Home, stop};
use ozone_common::env::Env;

use crate::render::TEXT_OUTPUT;
use crate::runtime;

/// How long to wait for the directory's lock after the processes have ended. Another start may have taken it.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Stops the cluster in the directory `data`. Succeeds if the cluster is already stopped.
pub fn run(data: &Path) -> anyhow::Result<ExitCode> {
    let home = Home::open(data, &Env::system())?;
    if !home.is_running()? {
        TEXT_OUTPUT.line(format_args!("no cluster is running in {}", home.path().display()))?;
        return Ok(ExitCode::SUCCESS);
    }
    let pids = home.pids()?;
    let running: Vec<String> = pids.alive().map(|(role, process)| format!("{role}={}", process.pid)).collect();
    anyhow::ensure!(
        !running.is_empty(),
        "the cluster in `{}` is still starting; try again in a moment",
        home.path().display()
    );
    runtime::build()?.block_on(stop(&pids))?;
    // A process counts as ended with its main thread, but holds the lock until its last thread has ended.
    let deadline = Instant::now() + UNLOCK_TIMEOUT;
    while home.is_running()? && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
    TEXT_OUTPUT.line(format_args!("stopped {}", running.join(" ")))?;
    Ok(ExitCode::SUCCESS)
}
