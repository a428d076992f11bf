//! `ozone admin key`: lists and rotates the cluster's symmetric keys.

use anyhow::Result;
use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use ozone_client::proto::scm::v1::{DropRetiredKeys, KeyInfo, RotateKeys, SecurityReport};
use ozone_common::keyring::Purpose;
use serde::Serialize;

use super::rotation::{self, Wait};
use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Manager};
use crate::exit::Usage;
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin key`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List the versions of each key, without their secrets
    List,
    /// Replace keys with new versions
    ///
    /// The SCM activates a new version once the running nodes have it. Earlier versions stay valid until the tokens and
    /// sessions that they signed have expired. Versions that protect stored data are kept for good.
    Rotate {
        /// Purposes of the keys to rotate
        #[arg(value_name = "PURPOSE", required_unless_present = "all", conflicts_with = "all")]
        #[arg(value_parser = PossibleValuesParser::new(Purpose::ALL.map(Purpose::name)).try_map(parse_purpose))]
        purposes: Vec<Purpose>,
        /// Rotate the keys of all purposes
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        wait: Wait,
        /// Wait, and then drop the earlier versions, which invalidates the tokens and sessions that they signed
        #[arg(long)]
        drop_old: bool,
        /// Do not ask for confirmation of --drop-old
        #[arg(short, long)]
        yes: bool,
    },
}

fn parse_purpose(name: String) -> Result<Purpose, ozone_common::Error> {
    name.parse()
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let Self::Rotate { purposes, all, wait, drop_old, yes } = self else {
            return cluster
                .run(Manager::Scm, None, async |connection| show(output, &rotation::status(&connection).await?));
        };
        let purposes = if all { Purpose::ALL.to_vec() } else { purposes };
        let droppable = purposes.iter().filter(|purpose| !purpose.protects_stored_data());
        let droppable: Vec<String> = droppable.map(ToString::to_string).collect();
        if drop_old && droppable.is_empty() {
            return Err(Usage("--drop-old does not apply to keys that protect stored data".into()).into());
        }
        if drop_old && !yes {
            confirm(&format!("Everything that the earlier {} keys signed becomes invalid", droppable.join(", ")))?;
        }
        let wait = Wait { wait: wait.wait || drop_old, ..wait };
        cluster.run(Manager::Scm, None, async |connection| {
            let scm = connection.client.scm()?;
            let request = RotateKeys { purposes: purposes.iter().map(ToString::to_string).collect() };
            let mut report = wait.finish(&connection, scm.rotate_keys(&connection.context(), request).await?).await?;
            if drop_old {
                let request = DropRetiredKeys { purposes: droppable };
                report = wait.finish(&connection, scm.drop_retired_keys(&connection.context(), request).await?).await?;
            }
            show(output, &report)
        })
    }
}

/// The JSON output for one version of a key.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyJson<'a> {
    purpose: &'a str,
    id: u32,
    state: &'a str,
    since: String,
    drop_at: Option<String>,
}

impl<'a> From<&'a KeyInfo> for KeyJson<'a> {
    fn from(key: &'a KeyInfo) -> Self {
        let since = render::time(key.since_ms);
        let drop_at = (key.drop_ms != 0).then(|| render::time(key.drop_ms));
        Self { purpose: &key.purpose, id: key.id, state: &key.state, since, drop_at }
    }
}

fn show(output: Output, report: &SecurityReport) -> Result<()> {
    let mut keys: Vec<KeyJson<'_>> = report.keys.iter().map(KeyJson::from).collect();
    keys.sort_by_key(|key| key.purpose);
    Ok(output.show(&keys, || {
        let rows = keys.iter().map(|key| {
            let drop_at = key.drop_at.clone().unwrap_or_else(|| "-".to_owned());
            vec![key.purpose.to_owned(), key.id.to_string(), key.state.to_owned(), key.since.clone(), drop_at]
        });
        let columns = ["PURPOSE", "ID", "STATE", "SINCE", "DROP AT"].map(Column::Text);
        rotation::with_progress(render::table(&columns, rows), report)
    })?)
}
