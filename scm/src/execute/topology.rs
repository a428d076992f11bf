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
use crate::scm::{Scm, storage};
use crate::tables::node;

const INTERVAL: Duration = Duration::from_secs(5);
/// LIMIT: timeout of the topology script, after which it is killed.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs until shutdown. Returns immediately if neither a table nor a script is configured.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    if scm.config.topology_table.is_none() && scm.config.topology_script.is_none() {
        return;
    }
    let mut asked = Vec::new();
    let looking = async {
        loop {
            if let Err(error) = look(&scm, &mut asked).await {
                static LIMIT: RateLimit = RateLimit::every_ms(60_000);
                if let Some(held_back) = LIMIT.pass() {
                    tracing::warn!(%error, held_back, "failed to refresh the topology; keeping the previous one");
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    shutdown.run_until_cancelled(looking).await;
}

/// Reloads the table, or runs the script if the datanodes' host names differ from the `resolved_names` of its last run.
async fn look(scm: &Arc<Scm>, asked: &mut Vec<String>) -> Result<()> {
    let topology = match (&scm.config.topology_table, &scm.config.topology_script) {
        (Some(path), _) => {
            let (reader, path) = (scm.clone(), path.clone());
            let reading = tokio::task::spawn_blocking(move || read(&reader, &path));
            reading.await.map_err(|error| Error::internal(format!("failed to read the topology table: {error}")))??
        }
        (None, Some(program)) => {
            let known = node::all(&*scm.log.store()).map_err(storage)?;
            let mut names: Vec<String> = known.into_iter().map(|node| node.host).collect();
            names.sort_unstable();
            names.dedup();
            if names == *asked {
                return Ok(());
            }
            let topology = ask(program, &names, PATIENCE).await?;
            *asked = names;
            topology
        }
        (None, None) => return Ok(()),
    };
    if *scm.topology.lock() != topology {
        tracing::info!("the topology has changed");
        let nodes = node::all(&*scm.log.store()).map_err(storage)?;
        // ORDER: lock in the same order as registration, so that a datanode that registers concurrently gets its new
        // location.
        let mut known = scm.topology.lock();
        let mut seen = scm.seen.lock();
        *known = topology;
        nodes.iter().for_each(|node| seen.nodes.locate(node, &known));
    }
    Ok(())
}

/// Reads a topology table. Blocks on disk I/O.
fn read(scm: &Scm, path: &Path) -> Result<Topology> {
    let bytes = scm.env.disk.read(path).map_err(|error| unreadable(path, &error))?;
    Topology::parse(&String::from_utf8_lossy(&bytes)).map_err(|error| error.context(path.display()))
}

fn unreadable(path: &Path, error: &std::io::Error) -> Error {
    Error::new(ErrorCode::Unavailable, format!("failed to get the topology from `{}`: {error}", path.display()))
}

/// Runs the topology script with `names` as its arguments. The script must print one location per name, each on its own
/// line.
async fn ask(program: &Path, names: &[String], patience: Duration) -> Result<Topology> {
    let output = timeout(patience, Command::new(program).args(names).kill_on_drop(true).output()).await;
    let output = output.unwrap_or_else(|late| Err(late.into())).map_err(|error| unreadable(program, &error))?;
    let answer = String::from_utf8_lossy(&output.stdout);
    let count = answer.lines().count();
    if !output.status.success() || count != names.len() {
        let text = format!(
            "topology script `{}` failed ({}) or gave wrong output: {count} lines for {} names",
            program.display(),
            output.status,
            names.len()
        );
        return Err(Error::new(ErrorCode::Unavailable, text));
    }
    let table: String = names.iter().zip(answer.lines()).map(|(name, line)| format!("{name} {line}\n")).collect();
    Topology::parse(&table).map_err(|error| error.context(program.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_program_answers_a_line_for_each_name_in_time() {
        let refused = async |program: &str, names: &[&str], patience: Duration| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            ask(Path::new(program), &names, patience).await.unwrap_err().message
        };
        ask(Path::new("echo"), &["/r1".to_owned()], PATIENCE).await.unwrap();
        // `echo` prints all its arguments on one line.
        assert!(refused("echo", &["/r1", "/r2 m3"], PATIENCE).await.contains("1 lines for 2 names"));
        assert!(refused("false", &["/r1"], PATIENCE).await.contains("exit status: 1"));
        assert!(refused("/nowhere/program", &["/r1"], PATIENCE).await.contains("/nowhere/program"));
        assert!(refused("sleep", &["1000"], Duration::from_millis(50)).await.contains("`sleep`: timed out"));
    }
}
