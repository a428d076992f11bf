//! `ozone admin config`: stores, removes and lists the settings that hold for the whole cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Subcommand;
use ozone_client::proto::scm::v1::{
    ChangeSetting, DifferenceKind, ListNodes, ListSettings, SettingDifference, SettingsReport, StoredSetting,
};
use ozone_client::proto::space::Space;
use ozone_common::config::ByteSize;
use ozone_common::replication::Replication;
use ozone_common::telemetry::print_stderr;
use ozone_server::{Origin, is_cluster_setting, is_reloadable, resolve_cluster_setting};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Column, Output};

/// LIMIT: how long a change waits for the roles. The SCM forgets a role that has stopped within this time.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The subcommands of `ozone admin config`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Store the value of a setting for all hosts
    ///
    /// The value overrides the hosts' files, variables and flags. Waits until the running roles have received it, and
    /// names the hosts that need a restart. `ozone admin config list --all` shows the settings that can be stored.
    Set {
        /// Setting, such as `om.replication`, or entry of a table, such as `s3.storage_classes.GLACIER`
        name: String,
        /// Value, such as `RATIS/THREE`, `10min`, `alice,bob` or `{ requests = 100 }`
        #[arg(allow_negative_numbers = true)]
        value: String,
    },
    /// Remove a stored value, so that each host uses its own settings again
    Unset {
        /// Setting, such as `om.replication`
        name: String,
    },
    /// List the stored values, and the hosts that differ or need a restart
    #[command(visible_alias = "ls")]
    List {
        /// Include the cluster settings that have no stored value
        #[arg(long)]
        all: bool,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let (name, value) = match self {
            Self::Set { name, value } => (name, Some(value)),
            Self::Unset { name } => (name, None),
            Self::List { all } => {
                let report = cluster.run(Manager::Scm, None, async |connection| list(&connection).await)?;
                let mut names: Vec<String> = stored(&report).iter().map(|setting| setting.name.clone()).collect();
                names.extend(report.differences.iter().map(|difference| difference.name.clone()));
                let settings = crate::config::sections()?.into_iter().flat_map(|section| section.settings);
                names.extend(settings.map(|setting| setting.name).filter(|name| all && is_cluster_setting(name)));
                let listing = Listing::new(&report, names);
                return Ok(output.show(&listing, || listing.table() + &listing.notes())?);
            }
        };
        let request = ChangeSetting { name: name.clone(), value };
        let name = resolve_cluster_setting(&name).map_or_else(|| name.clone(), |(whole, _)| whole.to_owned());
        // An empty replication stands for the OM's default, which also changes with `unset`.
        let replication = match request.name.as_str() {
            "om.replication" => Some(String::new()),
            entry if entry.starts_with("s3.storage_classes.") => request.value.as_ref().map(|v| v.replace('"', "")),
            _ => None,
        };
        if let Some(value) = request.value.as_ref().filter(|_| replication.is_some()) {
            check_replication(&request.name, value.trim_matches(['"', ' ']))?;
        }
        let report = cluster.run(Manager::Scm, None, async |connection| {
            connection.client.scm()?.change_setting(&connection.context(), request).await?;
            let deadline = Instant::now() + CONFIRM_TIMEOUT;
            loop {
                let report = list(&connection).await.map_err(|error| {
                    error.context("the change is stored, but it is unknown which hosts have received it")
                })?;
                if report.pending_hosts.is_empty() || Instant::now() >= deadline {
                    if let Some(replication) = &replication {
                        crate::sh::replication::warn(&connection, replication).await;
                    }
                    if let Err(error) = warn_of_datanodes(&connection, &name, &report).await {
                        print_stderr(format_args!("warning: failed to compare {name} with the datanodes: {error}"));
                    }
                    return Ok(report);
                }
                sleep(POLL_INTERVAL).await;
            }
        })?;
        let listing = Listing::new(&report, vec![name.clone()]);
        let result = match &listing.settings[0].value {
            Some(value) => format!("Stored {name} = {}\n", render::name(value.as_bytes())),
            None => format!("{name} has no stored value, so each host uses its own settings.\n"),
        };
        Ok(output.show(&listing, || result + &listing.notes())?)
    }
}

/// Refuses an empty replication, and warns of one without redundancy. The SCM refuses a malformed one.
fn check_replication(name: &str, value: &str) -> Result<()> {
    ensure!(!value.is_empty(), "the value of `{name}` is empty; to remove it, run `ozone admin config unset {name}`");
    if value.parse().is_ok_and(|replication: Replication| replication.replicas() == 1) {
        print_stderr(format_args!("warning: data that is written with {value} survives no failure"));
    }
    Ok(())
}

/// Warns if the stored value of `name` asks more of the datanodes than they have.
async fn warn_of_datanodes(connection: &Connection, name: &str, report: &SettingsReport) -> Result<()> {
    let is_about_datanodes = matches!(name, "scm.min_free_space" | "scm.safemode_min_datanodes");
    let Some(setting) = stored(report).iter().find(|setting| is_about_datanodes && setting.name == name) else {
        return Ok(());
    };
    let value = setting.value.trim_matches('"');
    let mut nodes = connection.client.scm()?.list_nodes(&connection.context(), ListNodes::default()).await?.nodes;
    nodes.retain(|node| node.health != "DEAD");
    let count = nodes.len();
    if name == "scm.min_free_space" {
        let needed: ByteSize = value.parse()?;
        let short = nodes.iter().filter(|node| Space::of(node).available < needed.get()).count();
        if short > 0 {
            print_stderr(format_args!(
                "warning: {short} of {count} datanodes have less than {needed} free, and will get no new data once the \
                 SCMs restart"
            ));
        }
    } else if value.parse::<usize>()? > count {
        print_stderr(format_args!(
            "warning: the cluster has only {count} datanodes, so it will accept no writes once the SCMs restart"
        ));
    }
    Ok(())
}

async fn list(connection: &Connection) -> Result<SettingsReport> {
    Ok(connection.client.scm()?.list_settings(&connection.context(), ListSettings {}).await?)
}

fn stored(report: &SettingsReport) -> &[StoredSetting] {
    report.stored.as_ref().map_or(&[], |stored| &stored.settings)
}

/// The JSON output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    settings: Vec<Row>,
    /// The hosts with a running role that does not have the stored settings.
    pending_hosts: Vec<String>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    /// The stored value in TOML, or null.
    value: Option<String>,
    origin: Option<Origin>,
    reloadable: bool,
    differences: Vec<Difference>,
}

#[derive(Serialize)]
struct Difference {
    kind: &'static str,
    hosts: Vec<HostValue>,
    #[serde(skip)]
    advice: &'static str,
}

#[derive(Serialize)]
struct HostValue {
    host: String,
    value: String,
}

impl From<&SettingDifference> for Difference {
    fn from(difference: &SettingDifference) -> Self {
        let advice = match difference.kind() {
            DifferenceKind::Overridden => "is also set on these hosts, to no effect; remove it from their settings",
            DifferenceKind::Disagreement => "differs between hosts; store one value with `ozone admin config set`",
            DifferenceKind::NeedsRestart => "keeps its earlier value on these hosts until you restart them",
            DifferenceKind::Rejected => "is ignored on these hosts, because it is invalid there",
            DifferenceKind::Unspecified => "differs on these hosts",
        };
        let hosts = difference.hosts.iter().map(|one| HostValue { host: one.host.clone(), value: one.value.clone() });
        let kind = difference.kind().as_str_name().trim_start_matches("DIFFERENCE_KIND_");
        Self { kind, hosts: hosts.collect(), advice }
    }
}

impl Listing {
    fn new(report: &SettingsReport, mut names: Vec<String>) -> Self {
        names.sort_unstable();
        names.dedup();
        let row = |name: String| {
            let stored = stored(report).iter().find(|setting| setting.name == name);
            Row {
                value: stored.map(|setting| setting.value.clone()),
                origin: stored.map(|setting| if setting.is_default { Origin::Init } else { Origin::Cluster }),
                reloadable: is_reloadable(&name),
                differences: report.differences.iter().filter(|one| one.name == name).map(Difference::from).collect(),
                name,
            }
        };
        Self { settings: names.into_iter().map(row).collect(), pending_hosts: report.pending_hosts.clone() }
    }

    fn table(&self) -> String {
        if self.settings.is_empty() {
            return "No setting is stored. `--all` lists the ones that can be.\n".to_owned();
        }
        let cells = |row: &Row| {
            let origin = row.origin.map_or("-".to_owned(), |origin| origin.to_string());
            let value = row.value.as_ref().map_or("-".to_owned(), |value| render::name(value.as_bytes()));
            vec![row.name.clone(), origin, if row.reloadable { "at once" } else { "at restart" }.to_owned(), value]
        };
        render::table(&["NAME", "ORIGIN", "APPLIES", "STORED VALUE"].map(Column::Text), self.settings.iter().map(cells))
    }

    fn notes(&self) -> String {
        let mut text = String::new();
        for row in &self.settings {
            for Difference { hosts, advice, .. } in &row.differences {
                text += &format!("{} {advice}:\n", row.name);
                let lines = hosts.iter().map(|one| render::name(format!("{}: {}", one.host, one.value).as_bytes()));
                text.extend(lines.map(|line| format!("  {line}\n")));
            }
        }
        if !self.pending_hosts.is_empty() {
            let hosts = render::name(self.pending_hosts.join(", ").as_bytes());
            text += &format!("A role on these hosts has not received the stored settings yet: {hosts}\n");
        }
        text
    }
}
