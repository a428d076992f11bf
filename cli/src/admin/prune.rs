//! `ozone admin container prune`: deletes containers that no key needs, and that have no blocks or no record.

use std::collections::BTreeSet;

use anyhow::Result;
use clap::Args;
use ozone_client::prune::{self, Candidates};
use serde_json::json;

use super::fsck;
use crate::confirm::confirm;
use crate::connect::Connection;
use crate::render::Output;

/// The arguments of `ozone admin container prune`.
#[derive(Args, Debug)]
pub struct Prune {
    /// Only list the containers
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Prune {
    /// Runs the command.
    pub async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        let scm = connection.client.scm()?;
        let context = || connection.context();
        let candidates = Candidates::list(scm, context).await?;
        let mut ids = Vec::new();
        let mut kept = BTreeSet::from_iter(candidates.ids());
        if !candidates.is_empty() {
            let checked = fsck::check(connection, candidates.check_request()).await?;
            ids = candidates.unneeded(&checked)?;
        }
        for id in &ids {
            kept.remove(id);
        }
        if !self.dry_run && !ids.is_empty() {
            if !self.yes {
                confirm(&format!("This deletes {} containers that no key needs: {ids:?}", ids.len()))?;
            }
            ids = prune::delete(scm, context, &ids).await?;
        }
        let verb = if self.dry_run { "would delete" } else { "deleted" };
        let mut lines = vec![format!("{verb} {} containers: {ids:?}", ids.len())];
        if !kept.is_empty() {
            let listed = Vec::from_iter(&kept);
            lines.push(format!(
                "kept {} containers because of the findings of `ozone admin fsck`: {listed:?}",
                kept.len()
            ));
        }
        let text = || lines.join("\n");
        Ok(output.show(&json!({ "containers": ids, "kept": kept, "dryRun": self.dry_run }), text)?)
    }
}
