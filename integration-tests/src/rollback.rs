//! Starts members of a role on older, truncated or empty data directories, and checks that no data is lost.
//!
//! If one member is damaged, the cluster must repair itself. If all members of a role are damaged, the cluster must
//! refuse to continue or report the loss, and every key must be readable once the undamaged directories are restored.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;

use crate::clients::run;
use crate::cluster::{Cluster, Options};
use crate::files::files;
use crate::managers::Group;
use crate::wait::wait_until_ok;

/// Maximum time for the cluster to reach an expected state.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Files up to this length are written atomically and are not truncated.
const ATOMIC_FILE_MAX: u64 = 1024;
/// The kinds of key in each set, as the bucket suffix and the load generator's flags.
const KINDS: [(&str, &str); 2] = [("small", "-s 20KiB -n 20"), ("large", "-s 1500KiB -n 2")];

/// A role with durable state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The OM or the SCM.
    Manager(Group),
    /// The datanodes.
    Datanode,
}

/// A kind of state loss in a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StateLoss {
    /// The directory is replaced by a copy from before the latest writes and deletes.
    Older,
    /// Each append-only file loses the second half of its contents.
    Truncated,
    /// The directory is deleted.
    Wiped,
}

/// A test fixture with three OMs, three SCMs and three datanodes, a history of writes, and an older copy of every data
/// directory.
pub struct RollbackFixture {
    /// The cluster under test.
    pub cluster: Cluster,
    /// The name and command line of each role that was stopped.
    stopped: Vec<(String, Vec<String>)>,
}

impl RollbackFixture {
    /// Starts the cluster, writes the key sets `early` and `deleted`, and copies all data directories. Then writes
    /// `late` to the containers that were open during the copy, writes `later` to new containers, and deletes
    /// `deleted`.
    ///
    /// # Panics
    /// If a step fails.
    pub fn prepare() -> Self {
        let settings = ["scm.heartbeat=200ms", "scm.stale_after=3s", "scm.dead_after=8s", "om.read_token_ttl=1s"];
        let set = settings.map(str::to_owned).to_vec();
        let cluster = Cluster::start(Options { oms: 3, scms: 3, datanodes: 3, set, ..Options::processes() });
        let fixture = Self { cluster, stopped: Vec::new() };
        fixture.write("early");
        fixture.write("deleted");

        let roles =
            [Role::Manager(Group::Om), Role::Manager(Group::Scm), Role::Datanode].map(|role| fixture.members(role));
        roles.iter().flatten().for_each(|name| fixture.cluster.pause_role(name));
        roles.iter().flatten().for_each(|name| fixture.cluster.wait_until_paused(name));
        roles.iter().flatten().for_each(|name| copy(&fixture.directory(name), &fixture.backup_path(name, "older")));
        roles.iter().flatten().for_each(|name| fixture.cluster.resume_role(name));

        fixture.write("late");
        fixture.close_containers();
        fixture.write("later");
        fixture.delete("deleted");
        fixture.wait_for_block_count(3);
        fixture.wait_for_marks();
        fixture
    }

    /// Returns the names of a role's members.
    pub fn members(&self, role: Role) -> Vec<String> {
        match role {
            Role::Manager(group) => group.members(&self.cluster),
            Role::Datanode => (1..=3).map(|number| format!("dn{number}")).collect(),
        }
    }

    /// Kills members, saves a copy of their directories, and then damages the directories.
    ///
    /// # Panics
    /// If a directory cannot be copied or changed.
    pub fn apply_loss(&mut self, names: &[String], loss: StateLoss) {
        self.stop(names);
        for name in names {
            let directory = self.directory(name);
            copy(&directory, &self.backup_path(name, "newest"));
            match loss {
                StateLoss::Older => copy(&self.backup_path(name, "older"), &directory),
                StateLoss::Truncated => files(&directory).iter().for_each(|file| truncate(file)),
                StateLoss::Wiped => drop(run(Command::new("rm").arg("-rf").arg(&directory))),
            }
        }
    }

    /// Kills members and restarts them on the directories that [`RollbackFixture::apply_loss`] saved.
    pub fn restore(&mut self, names: &[String]) {
        self.stop(names);
        names.iter().for_each(|name| copy(&self.backup_path(name, "newest"), &self.directory(name)));
        self.start(names);
    }

    /// Kills the named members if they are running.
    pub fn stop(&mut self, names: &[String]) {
        for name in names {
            if self.stopped.iter().any(|(stopped_name, _)| stopped_name == name) {
                self.cluster.kill_spawned(name);
                continue;
            }
            let command = self.cluster.kill_role(name);
            let words = [command.get_program()].into_iter().chain(command.get_args());
            self.stopped.push((name.clone(), words.map(|word| word.to_string_lossy().into_owned()).collect()));
        }
    }

    /// Starts members that were stopped.
    pub fn start(&mut self, names: &[String]) {
        for name in names {
            let command = self.command(name, &[]);
            self.cluster.spawn_role(name, command);
        }
    }

    /// Returns the command of a stopped member. If `flags` is not empty, it replaces `--bootstrap`.
    ///
    /// # Panics
    /// If the member was never stopped.
    pub fn command(&self, name: &str, flags: &[&str]) -> Command {
        let (_, words) =
            self.stopped.iter().find(|(stopped_name, _)| stopped_name == name).expect("the member should be stopped");
        let mut command = Command::new(&words[0]);
        command.args(words[1..].iter().filter(|word| flags.is_empty() || *word != "--bootstrap")).args(flags);
        let errors = File::create(self.cluster.data().join(format!("log/{name}.stderr")))
            .expect("failed to create the log file");
        self.cluster.run_as_server(&mut command).stderr(errors);
        command
    }

    /// Returns a member's stderr output since its last start.
    pub fn stderr(&self, name: &str) -> String {
        std::fs::read_to_string(self.cluster.data().join(format!("log/{name}.stderr"))).unwrap_or_default()
    }

    /// Runs `ozone` with the space-separated arguments in `line`, and returns its stdout.
    ///
    /// # Errors
    /// If the command fails. The error contains its stdout and stderr.
    pub fn ozone(&self, line: &str) -> Result<String, String> {
        let mut command = self.cluster.ozone(&line.split(' ').collect::<Vec<_>>());
        let Output { status, stdout, stderr } = command.env_remove("OZONE_PIDS").output().map_err(|e| e.to_string())?;
        let (stdout, stderr) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
        if status.success() { Ok(stdout.into_owned()) } else { Err(format!("`{line}`:\n{stdout}{stderr}")) }
    }

    /// Retries an `ozone` command until it succeeds, and returns its stdout.
    pub fn retry(&self, line: &str) -> String {
        wait_until_ok(TIMEOUT, line, || self.ozone(line))
    }

    /// Retries an `ozone` command with `--json` until its output satisfies `predicate`, and returns that output.
    pub fn wait_for(&self, line: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        wait_until_ok(TIMEOUT, line, || {
            let text = self.ozone(&format!("{line} --json"))?;
            serde_json::from_str(&text).ok().filter(&predicate).ok_or(text)
        })
    }

    /// Writes a set of small and large keys.
    pub fn write(&self, set: &str) {
        for (kind, flags) in KINDS {
            self.retry(&format!("freon ockg -b {set}-{kind} {flags} --inline never"));
        }
    }

    /// Reads the key sets and verifies every byte. Waits while the cluster is unavailable.
    ///
    /// # Panics
    /// If a read fails for any other reason, such as a missing key or wrong content.
    pub fn verify(&self, sets: &[&str]) {
        for (set, (kind, flags)) in sets.iter().flat_map(|set| KINDS.map(|kind| (set, kind))) {
            // The report shows only five errors, so these limits keep it from hiding one.
            let line = format!("freon ockv -b {set}-{kind} {flags} --threads 4 --errors-max 1");
            wait_until_ok(TIMEOUT, &line, || {
                self.ozone(&line).inspect_err(|report| assert!(reports_only_unavailability(report), "{report}"))
            });
        }
    }

    /// Deletes a key set.
    pub fn delete(&self, set: &str) {
        for (kind, _) in KINDS {
            self.retry(&format!("sh bucket delete /vol1/{set}-{kind} --recursive --yes"));
        }
    }

    /// Closes all open containers.
    pub fn close_containers(&self) {
        let containers = self.wait_for("admin container list -a", Value::is_array);
        for container in containers.as_array().into_iter().flatten().filter(|container| container["state"] == "OPEN") {
            self.retry(&format!("admin container close {}", container["containerID"]));
        }
    }

    /// Waits until the containers hold exactly three replicas of each block of `set_count` key sets, and no other
    /// blocks.
    pub fn wait_for_block_count(&self, set_count: u64) {
        let blocks = |replica: &Value| replica["numberOfBlocks"].as_u64().unwrap_or(0);
        self.wait_for("admin container list -a", |containers| {
            let replicas =
                containers.as_array().into_iter().flatten().filter_map(|container| container["replicas"].as_array());
            replicas.flatten().map(blocks).sum::<u64>() == set_count * 22 * 3
        });
    }

    /// Waits until every datanode has stored its marks at least twice since its older copy was made. The SCM has then
    /// had time to store the first of these marks.
    fn wait_for_marks(&self) {
        let saves = |directory: PathBuf| -> u64 {
            let text = std::fs::read_to_string(directory.join("MARKS")).unwrap_or_default();
            text.lines().find_map(|line| line.strip_prefix("saves ")?.parse().ok()).unwrap_or(0)
        };
        for name in self.members(Role::Datanode) {
            wait_until_ok(TIMEOUT, "datanodes store marks", || {
                match saves(self.directory(&name)) >= saves(self.backup_path(&name, "older")) + 2 {
                    true => Ok(()),
                    // Any change makes the managers send new marks.
                    false => {
                        Err(self.ozone("sh volume setquota /vol1 --namespace-quota 1000").err().unwrap_or_default())
                    }
                }
            });
        }
    }

    /// Checks that every key is intact, new keys overwrite no existing data, each block has three replicas, and no
    /// deleted block remains.
    pub fn check_complete(&self) {
        self.verify(&["early", "late", "later"]);
        self.write("new");
        self.verify(&["early", "late", "later", "new"]);
        self.delete("late");
        self.close_containers();
        self.wait_for_block_count(3);
        self.verify(&["early", "later", "new"]);
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.cluster.data().join(name)
    }

    fn backup_path(&self, name: &str, label: &str) -> PathBuf {
        self.cluster.scratch().join(format!("{name}.{label}"))
    }
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("rm").arg("-rf").arg(to));
    run(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to));
}

/// Truncates a file to half of its contents, not counting preallocated zeros at its end.
fn truncate(file: &Path) {
    let length = std::fs::metadata(file).expect("failed to stat the file").len();
    if length <= ATOMIC_FILE_MAX || file.ends_with("reserve") {
        return;
    }
    let bytes = std::fs::read(file).expect("failed to read the file");
    let contents = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    run(Command::new("truncate").arg(format!("--size={}", contents / 2)).arg(file));
}

/// Returns whether all errors of `freon ockv` mean that a role is not ready yet. They are those of its reads, or the
/// one that kept it from starting.
fn reports_only_unavailability(report: &str) -> bool {
    const CODES: [&str; 5] =
        ["UNAVAILABLE", "DEADLINE_EXCEEDED", "NOT_LEADER", "SAFE_MODE_EXCEPTION", "REPLICAS_UNKNOWN"];
    let mut errors =
        report.lines().filter_map(|line| line.strip_prefix("error: GET: ").or(line.strip_prefix("ozone: "))).peekable();
    errors.peek().is_some() && errors.all(|error| CODES.iter().any(|code| error.starts_with(code)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unavailability_is_awaited() {
        for (report, expected) in [
            ("ozone: UNAVAILABLE: cannot reach the OM", true),
            ("error: GET: NOT_LEADER: no leader\nerror: GET: REPLICAS_UNKNOWN: no report", true),
            ("ozone: BUCKET_NOT_FOUND: early-small", false),
            ("error: GET: UNAVAILABLE: no leader\nerror: GET: KEY_NOT_FOUND: 7", false),
            ("", false),
        ] {
            assert_eq!(reports_only_unavailability(report), expected, "{report}");
        }
    }
}
