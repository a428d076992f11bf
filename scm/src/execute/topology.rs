//! Refreshes the network topology from the configured table or script. If a refresh fails, the previous topology stays
//! in use.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::{Error, Result};
use tokio_util::sync::CancellationToken;

use super::topology_script;
use crate::observe::topology::{Table, Topology};
use crate::scm::{Scm, storage_error};
use crate::tables::node;

const INTERVAL: Duration = Duration::from_secs(5);
/// LIMIT: maximum number of problems that one message lists.
const PROBLEMS_SHOWN_MAX: usize = 10;

/// The state that one refresh passes to the next.
#[derive(Default)]
struct History {
    /// The host names that the script last resolved.
    resolved_names: Vec<String>,
    /// Whether a table without errors has been loaded.
    has_valid_table: bool,
    /// The warnings that were logged last.
    warnings: Vec<String>,
}

/// Runs until shutdown. Returns immediately if neither a table nor a script is configured.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    if scm.config.topology_table.is_none() && scm.config.topology_script.is_none() {
        return;
    }
    let task = scm.config.tasks.add("topology refresh", &scm.env.clock);
    let mut history = History::default();
    let work = async {
        loop {
            let step = async {
                let outcome = refresh(&scm, &mut history).await;
                *scm.topology_error.lock() = outcome.as_ref().err().map(|error| error.message.clone());
                outcome
            };
            task.step(step).await;
            tokio::time::sleep(INTERVAL).await;
        }
    };
    shutdown.run_until_cancelled(work).await;
}

/// Reloads the table, or runs the script if the datanodes' host names have changed since its last run.
async fn refresh(scm: &Arc<Scm>, history: &mut History) -> Result<()> {
    let nodes = node::all(&scm.log.view()).map_err(storage_error)?;
    if let Some(path) = &scm.config.topology_table {
        let in_table = |error: Error| error.context(format!("topology table `{}`", path.display()));
        let table = read_table(scm, path).await.map_err(in_table)?;
        let warnings = [table.warnings.clone(), table.topology.mismatches(&nodes)].concat();
        let (topology, outcome) = history.accept(table);
        if let Some(topology) = topology {
            install(scm, topology)?;
            if !warnings.is_empty() && warnings != history.warnings {
                tracing::warn!(path = %path.display(), problems = summarize(&warnings), "check the topology table");
            }
            history.warnings = warnings;
        }
        return outcome.map_err(in_table);
    }
    // The script may fail for a host that no longer exists.
    let removed = scm.removed_datanodes()?;
    let mut names: Vec<String> = nodes.into_iter().filter(|it| !removed.contains(&it.id)).map(|it| it.host).collect();
    names.sort_unstable();
    names.dedup();
    if let Some(program) = scm.config.topology_script.as_ref().filter(|_| names != history.resolved_names) {
        install(scm, topology_script::resolve(program, &names, topology_script::TIMEOUT).await?)?;
        history.resolved_names = names;
    }
    Ok(())
}

impl History {
    /// Returns the topology to install, if any, and the table's errors.
    ///
    /// An invalid or empty table never replaces a valid one, because the file may be partly written. Without a valid
    /// one, the valid lines are used, so that one typo does not move every datanode to the default rack.
    fn accept(&mut self, table: Table) -> (Option<Topology>, Result<()>) {
        let Table { topology, errors, warnings } = table;
        if errors.is_empty() && !topology.is_empty() {
            self.has_valid_table = true;
            return (Some(topology), Ok(()));
        }
        let problems = summarize(if errors.is_empty() { &warnings } else { &errors });
        match self.has_valid_table {
            true => (None, Err(Error::invalid(format!("{problems}; keeping the previous topology")))),
            false => (Some(topology), Err(Error::invalid(problems))),
        }
    }
}

fn summarize(problems: &[String]) -> String {
    match problems.split_at_checked(PROBLEMS_SHOWN_MAX) {
        Some((shown, rest @ [_, ..])) => format!("{}; and {} more", shown.join("; "), rest.len()),
        _ => problems.join("; "),
    }
}

fn install(scm: &Scm, topology: Topology) -> Result<()> {
    if *scm.topology.lock() != topology {
        tracing::info!("the topology has changed");
        let nodes = node::all(&scm.log.view()).map_err(storage_error)?;
        // ORDER: lock in the same order as registration, so that a datanode that registers concurrently gets its new
        // location.
        let mut current = scm.topology.lock();
        let mut seen = scm.observed.lock();
        *current = topology;
        nodes.iter().for_each(|node| seen.nodes.update_failure_domain(node, &current));
    }
    Ok(())
}

async fn read_table(scm: &Scm, path: &Path) -> Result<Table> {
    let disk = scm.env.disk.clone();
    let path = path.to_owned();
    let reading = tokio::task::spawn_blocking(move || disk.read(&path).map(|bytes| Table::decode(&bytes)));
    let table = reading.await.unwrap_or_else(|panic| Err(panic.into()));
    table.map_err(|error| Error::invalid(format!("failed to read the file: {error}")))
}

#[cfg(test)]
mod tests {
    use ozone_common::env::Env;
    use ozone_common::id::DatanodeId;

    use super::*;
    use crate::config::Config;
    use crate::core::Command;
    use crate::log::Wakeups;
    use crate::log_test::LocalLog;
    use crate::tables::node::Node;
    use crate::test_support::{config, secret};

    #[tokio::test]
    async fn removing_a_datanode_ends_the_failure_of_the_script_for_its_host() {
        let wakeups = Arc::new(Wakeups::default());
        let config = Config { topology_script: Some("false".into()), ..config() };
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let scm = Scm::new(config, secret().cluster, Env::system(), log, wakeups).unwrap();
        let (id, host, version) = (DatanodeId::from_bytes([1; 16]), "gone".to_owned(), String::new());
        let node = Node { id, host, data_port: 1, http_port: 1, incarnation: [1; 16], version, registered_ms: 0 };
        scm.log.propose(None, Command::RegisterNode { node }).await.unwrap();
        assert!(refresh(&scm, &mut History::default()).await.is_err());
        scm.log.propose(None, Command::RemoveNode { node: id }).await.unwrap();
        refresh(&scm, &mut History::default()).await.unwrap();
    }

    #[test]
    fn invalid_table_is_used_in_part_only_until_a_valid_one_is_loaded() {
        let mut history = History::default();
        for (text, installed, error) in [
            ("", Some(""), Some("the table lists no datanodes")),
            ("a /r1\nb r2", Some("a /r1"), Some("line 2: the rack `r2` is not a path")),
            ("a /r1\nb /r2", Some("a /r1\nb /r2"), None),
            ("a /r3\nb", None, Some("found `b`; keeping the previous topology")),
            ("", None, Some("lists no datanodes; keeping the previous topology")),
            (&"x\n".repeat(12), None, Some("; and 2 more")),
        ] {
            let (topology, outcome) = history.accept(Table::decode(text.as_bytes()));
            assert_eq!(topology, installed.map(|text| Topology::parse(text).unwrap()), "{text}");
            match error {
                Some(error) => assert!(outcome.unwrap_err().message.contains(error), "{text}"),
                None => outcome.unwrap(),
            }
        }
    }
}
