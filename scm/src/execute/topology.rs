//! Refreshes the network topology from the configured table or script. If a refresh fails, the previous topology stays
//! in use.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode, Result};
use tokio::process::Command;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::observe::topology::Topology;
use crate::scm::{Scm, storage_error};
use crate::tables::node;

const INTERVAL: Duration = Duration::from_secs(5);
/// LIMIT: timeout of the topology script, after which it is killed.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs until shutdown. Returns immediately if neither a table nor a script is configured.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    if scm.config.topology_table.is_none() && scm.config.topology_script.is_none() {
        return;
    }
    let mut resolved_names = Vec::new();
    let work = async {
        loop {
            if let Err(error) = refresh(&scm, &mut resolved_names).await {
                static LIMIT: RateLimit = RateLimit::every_ms(60_000);
                if let Some(suppressed) = LIMIT.pass() {
                    tracing::warn!(%error, suppressed, "failed to refresh the topology; keeping the previous one");
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    shutdown.run_until_cancelled(work).await;
}

/// Reloads the table, or runs the script if the datanodes' host names differ from the `resolved_names` of its last run.
async fn refresh(scm: &Arc<Scm>, resolved_names: &mut Vec<String>) -> Result<()> {
    let topology = match (&scm.config.topology_table, &scm.config.topology_script) {
        (Some(path), _) => {
            let (reader, path) = (scm.clone(), path.clone());
            let reading = tokio::task::spawn_blocking(move || read_table(&reader, &path));
            reading.await.map_err(|error| Error::internal(format!("failed to read the topology table: {error}")))??
        }
        (None, Some(program)) => {
            let nodes = node::all(&*scm.log.store()).map_err(storage_error)?;
            let mut names: Vec<String> = nodes.into_iter().map(|node| node.host).collect();
            names.sort_unstable();
            names.dedup();
            if names == *resolved_names {
                return Ok(());
            }
            let topology = run_script(program, &names, SCRIPT_TIMEOUT).await?;
            *resolved_names = names;
            topology
        }
        (None, None) => return Ok(()),
    };
    if *scm.topology.lock() != topology {
        tracing::info!("the topology has changed");
        let nodes = node::all(&*scm.log.store()).map_err(storage_error)?;
        // ORDER: lock in the same order as registration, so that a datanode that registers concurrently gets its new
        // location.
        let mut current = scm.topology.lock();
        let mut seen = scm.observed.lock();
        *current = topology;
        nodes.iter().for_each(|node| seen.nodes.update_failure_domain(node, &current));
    }
    Ok(())
}

/// Reads a topology table. Blocks on disk I/O.
fn read_table(scm: &Scm, path: &Path) -> Result<Topology> {
    let bytes = scm.env.disk.read(path).map_err(|error| source_error(path, &error))?;
    Topology::parse(&String::from_utf8_lossy(&bytes)).map_err(|error| error.context(path.display()))
}

fn source_error(path: &Path, error: &std::io::Error) -> Error {
    Error::new(ErrorCode::Unavailable, format!("failed to get the topology from `{}`: {error}", path.display()))
}

/// Runs the topology script with `names` as its arguments. The script must print one location per name, each on its own
/// line.
async fn run_script(program: &Path, names: &[String], time_limit: Duration) -> Result<Topology> {
    let output = timeout(time_limit, Command::new(program).args(names).kill_on_drop(true).output()).await;
    let output = output.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| source_error(program, &error))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let count = stdout.lines().count();
    if !output.status.success() || count != names.len() {
        let text = format!(
            "topology script `{}` failed ({}) or gave wrong output: {count} lines for {} names",
            program.display(),
            output.status,
            names.len()
        );
        return Err(Error::new(ErrorCode::Unavailable, text));
    }
    let table: String = names.iter().zip(stdout.lines()).map(|(name, line)| format!("{name} {line}\n")).collect();
    Topology::parse(&table).map_err(|error| error.context(program.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn script_must_print_one_line_per_name_before_the_timeout() {
        let error_of = async |program: &str, names: &[&str], time_limit: Duration| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            run_script(Path::new(program), &names, time_limit).await.unwrap_err().message
        };
        run_script(Path::new("echo"), &["/r1".to_owned()], SCRIPT_TIMEOUT).await.unwrap();
        // `echo` prints all its arguments on one line.
        assert!(error_of("echo", &["/r1", "/r2 m3"], SCRIPT_TIMEOUT).await.contains("1 lines for 2 names"));
        assert!(error_of("false", &["/r1"], SCRIPT_TIMEOUT).await.contains("exit status: 1"));
        assert!(error_of("/nowhere/program", &["/r1"], SCRIPT_TIMEOUT).await.contains("/nowhere/program"));
        assert!(error_of("sleep", &["1000"], Duration::from_millis(50)).await.contains("`sleep`: timed out"));
    }
}
