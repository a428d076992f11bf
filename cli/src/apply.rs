//! `ozone apply`: creates and updates the volumes, buckets, users and policies that a file declares, or exports
//! such a file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Args;
use ozone_client::proto::scm::v1::GetStoredSettings;
use ozone_common::config::Sources;
use ozone_common::telemetry::print_stderr;
use ozone_server::Settings;
use ozone_server::apply::{Change, Declarations, Export, Target};
use serde::Serialize;

use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::Output;

/// The arguments of `ozone apply`.
#[derive(Args, Debug)]
pub struct Apply {
    /// File with the declarations, in TOML
    #[arg(required_unless_present = "export")]
    file: Option<PathBuf>,
    /// Print the changes without making them
    #[arg(long)]
    dry_run: bool,
    /// Print a file that declares the cluster's current state, and fail if anything has to be left out
    #[arg(long, conflicts_with_all = ["file", "dry_run", "json"])]
    export: bool,
    /// Include the secrets that an admin can read in the export
    #[arg(long, conflicts_with = "file")]
    secrets: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The JSON output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report<'a> {
    dry_run: bool,
    changes: &'a [Change],
}

/// Returns `s3.storage_classes`: the stored value, or else the one in this host's settings.
async fn storage_classes(cluster: &ClusterArgs, connection: &Connection) -> Result<BTreeMap<String, String>> {
    let own = Settings::load(&Sources::of_process(cluster.settings_file()))?;
    let stored =
        async { connection.client.scm()?.get_stored_settings(&connection.context(), GetStoredSettings {}).await };
    let stored =
        stored.await.context("lifecycle transitions need `s3.storage_classes`, which the SCM did not return")?;
    Ok(own.with_received(stored).settings.s3.storage_classes)
}

/// Warns of the buckets that need a KMS, unless this host's settings name one.
fn warn_without_kms(cluster: &ClusterArgs, changes: &[Change]) {
    let warnings: Vec<String> = changes.iter().filter_map(Change::kms_warning).collect();
    if warnings.is_empty() {
        return;
    }
    match Settings::load(&Sources::of_process(cluster.settings_file())) {
        Ok(own) if !own.s3.kms.is_empty() => {}
        Ok(_) => warnings.iter().for_each(|warning| print_stderr(format_args!("warning: {warning}"))),
        Err(error) => print_stderr(format_args!("warning: failed to check whether `s3.kms` is set: {error}")),
    }
}

impl Apply {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        match &self.file {
            Some(file) => self.apply(file),
            None => self.export(),
        }
    }

    fn export(&self) -> Result<ExitCode> {
        let export = self.cluster.run(Manager::Om, None, async |connection| {
            let context = || connection.context();
            // Only lifecycle transitions need the classes, and the export reports those that it cannot declare.
            let storage_classes = &storage_classes(&self.cluster, &connection).await.unwrap_or_else(|error| {
                print_stderr(format_args!("warning: {error:#}"));
                BTreeMap::new()
            });
            let target = Target { client: &connection.client, context: &context, default_owner: "", storage_classes };
            Ok(Export::read(target, self.secrets).await?)
        })?;
        io::stdout().write_all(export.text.as_bytes())?;
        export.notes.iter().for_each(|note| print_stderr(format_args!("note: {note}")));
        export.omissions.iter().for_each(|omission| print_stderr(format_args!("left out: {omission}")));
        if !export.omissions.is_empty() {
            bail!("the export is incomplete; items left out: {}", export.omissions.len());
        }
        Ok(ExitCode::SUCCESS)
    }

    fn apply(&self, file: &Path) -> Result<ExitCode> {
        let declarations = Declarations::load(file)?;
        if declarations.is_empty() {
            print_stderr(format_args!("warning: `{}` declares nothing", file.display()));
        }
        let mut changes = Vec::new();
        let outcome = self.cluster.run(Manager::Om, None, async |connection| {
            let context = || connection.context();
            let storage_classes = &match declarations.has_transitions() {
                true => storage_classes(&self.cluster, &connection).await?,
                false => BTreeMap::new(),
            };
            let target = Target { client: &connection.client, context: &context, default_owner: "", storage_classes };
            match self.dry_run {
                true => changes = declarations.plan(target).await?,
                false => declarations.apply(target, |change| changes.push(change)).await?,
            }
            for replication in changes.iter().flat_map(Change::replications).collect::<BTreeSet<_>>() {
                crate::sh::replication::warn(&connection, &replication).await;
            }
            warn_without_kms(&self.cluster, &changes);
            for warning in changes.iter().flat_map(Change::policy_warnings) {
                print_stderr(format_args!("warning: {warning}"));
            }
            Ok(())
        });
        // After a failure, the changes that were made before it are still printed.
        if outcome.is_ok() || !changes.is_empty() {
            self.output.show(&Report { dry_run: self.dry_run, changes: &changes }, || {
                let lines: String = changes.iter().map(|change| format!("{change}\n")).collect();
                match (changes.len(), self.dry_run) {
                    (0, _) => "nothing to change".to_owned(),
                    (count, true) => format!("{lines}changes to make: {count} (dry run)"),
                    (count, false) => format!("{lines}changes made: {count}"),
                }
            })?;
        }
        outcome.map(|()| ExitCode::SUCCESS)
    }
}
