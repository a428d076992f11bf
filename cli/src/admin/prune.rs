//! `ozone admin container prune`: deletes containers that no key needs, and that have no blocks or no record.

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
        let (scm, context) = (connection.client.scm()?, || connection.context());
        let (candidates, mut ids) = (Candidates::list(scm, context).await?, Vec::new());
        if !candidates.is_empty() {
            let checked = fsck::check(connection, candidates.check_request()).await?;
            ids = candidates.unneeded(&checked)?;
        }
        if !self.dry_run && !ids.is_empty() {
            if !self.yes {
                confirm(&format!("This deletes {} containers that no key needs", ids.len()))?;
            }
            ids = prune::delete(scm, context, &ids).await?;
        }
        let verb = if self.dry_run { "would delete" } else { "deleted" };
        let text = || format!("{verb} {} containers: {ids:?}", ids.len());
        Ok(output.show(&json!({ "containers": ids, "dryRun": self.dry_run }), text)?)
    }
}
