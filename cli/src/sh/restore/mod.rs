//! `ozone sh snapshot restore` and `restores`: start, list, follow, cancel and undo the restores that the OM runs.

mod commands;
mod job;
mod output;

use std::io::{self, IsTerminal};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1 as om;
use ozone_common::name::KeyName;

use self::commands::Bucket;
pub use self::job::Job;
pub use self::output::Source;
use super::with_om;
use crate::address::{self, Address};
use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::past_time::PastTime;
use crate::render::Output;

// The options that select the state to restore.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub struct SourceArgs {
    /// Restore from this snapshot
    #[arg(long, value_name = "SNAPSHOT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    from: Option<String>,
    /// Restore the state at this time, such as "2027-01-03 14:30", "yesterday 14:00 UTC" or "2 hours ago"
    ///
    /// Selects the versions that were current or, if the bucket has no history of that time, the latest snapshot that
    /// is not newer. A time is local unless it has UTC, an offset or a zone such as Europe/Berlin. A day alone means
    /// its start, and `yesterday` alone means this time yesterday.
    #[arg(long, value_name = "TIME")]
    as_of: Option<String>,
}

impl SourceArgs {
    /// Returns the source, or a usage error for an invalid time.
    pub fn parse(&self) -> Result<Source> {
        match &self.as_of {
            Some(text) => PastTime::parse(text).map(Source::AsOf),
            None => Ok(Source::Snapshot(self.from.clone().unwrap_or_default())),
        }
    }
}

// The arguments of `ozone sh snapshot restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// Bucket, directories, prefixes or keys to restore, as /VOLUME/BUCKET[/PATH], all in one bucket
    #[arg(required = true, value_parser = address::parser())]
    paths: Vec<Address>,
    #[command(flatten)]
    source: SourceArgs,
    /// Restore to this path, as /VOLUME/BUCKET/PATH, and leave the original as it is
    ///
    /// In another bucket, the restored keys are your copies, and /VOLUME/BUCKET alone keeps their paths. The restore
    /// then belongs to that bucket.
    #[arg(long, value_name = "PATH", value_parser = address::parser())]
    to: Option<Address>,
    /// Replace the contents of the path of --to, if it exists
    #[arg(long, requires = "to")]
    overwrite: bool,
    /// Keep the keys that the source lacks, instead of deleting them
    #[arg(long)]
    keep_new: bool,
    /// Restore all keys whose names start with the path, in a bucket without directories
    #[arg(long)]
    prefix: bool,
    #[command(flatten)]
    start: StartArgs,
}

// The options that a restore and an undo share.
#[derive(Args, Debug)]
pub struct StartArgs {
    /// Print the changes without making them, and fail if the restore would be refused or incomplete
    #[arg(long)]
    dry_run: bool,
    /// Return once the restore has started
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    /// Do not ask for confirmation; without a terminal, the command never asks
    #[arg(short, long)]
    yes: bool,
}

impl StartArgs {
    async fn run(&self, connection: &Connection, mut job: Job) -> Result<()> {
        if self.dry_run {
            return job.dry_run(connection).await;
        }
        // A script is not asked, because a restore can be undone.
        if !self.yes && io::stdin().is_terminal() {
            let plan = job.check(connection).await?;
            job.confirm(&plan, None).await?;
            job = job.limited_to(plan);
        }
        job.run(connection, !self.no_wait).await
    }
}

/// Splits an address into its bucket and its path, which is empty for the whole bucket.
fn split(address: &Address) -> Result<(Address, Bytes)> {
    ensure!(address.bucket.is_some(), Usage(format!("`{address}`: expected an address as /VOLUME/BUCKET[/PATH]")));
    let path = address.key.as_ref().map(KeyName::to_shared).unwrap_or_default();
    ensure!(
        path.split(|byte| *byte == b'/').next() != Some(&b".snapshot"[..]),
        Usage(format!("`{address}`: give the path without `.snapshot/NAME`, and the snapshot with --from NAME"))
    );
    Ok((Address { key: None, ..address.clone() }, path))
}

impl RestoreArgs {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let (bucket, target, paths) = self.paths()?;
        let job = Job::new(&target, self.source.parse()?, paths, output)?;
        let job = if target == bucket { job } else { job.with_other_bucket(bucket.require_bucket()?) };
        with_om(cluster, &bucket, async |connection| self.start.run(&connection, job).await)
    }

    /// Returns the bucket of the source, that of the target, and the paths.
    fn paths(&self) -> Result<(Address, Address, Vec<om::RestorePath>)> {
        let (buckets, paths): (Vec<_>, Vec<_>) = self.paths.iter().map(split).collect::<Result<_>>()?;
        let bucket = buckets.first().cloned().unwrap_or_default();
        if let Some(other) = buckets.iter().find(|other| **other != bucket) {
            bail!(Usage(format!("{bucket} and {other} are different buckets; restore each with its own command")));
        }
        let (target, to) = match &self.to {
            Some(to) => self.target(&bucket, to)?,
            None => (bucket.clone(), Bytes::new()),
        };
        let Self { keep_new, overwrite, prefix: is_prefix, .. } = *self;
        let paths =
            paths.into_iter().map(|path| om::RestorePath { path, to: to.clone(), keep_new, overwrite, is_prefix });
        Ok((bucket, target, paths.collect()))
    }

    fn target(&self, bucket: &Address, to: &Address) -> Result<(Address, Bytes)> {
        ensure!(self.paths.len() == 1, Usage("--to needs exactly one path to restore".into()));
        ensure!(
            to.om.is_none() || to.om == bucket.om,
            Usage(format!("--to {to} names another OM than {bucket}, and a restore stays in its cluster"))
        );
        let (target, path) = split(&Address { om: bucket.om.clone(), ..to.clone() })?;
        // The OM would read an empty target as the path's own place.
        ensure!(
            target != *bucket || !path.is_empty(),
            Usage(format!("--to needs a path in the bucket, as {bucket}/PATH"))
        );
        Ok((target, path))
    }
}

/// The subcommands of `ozone sh snapshot restores`.
#[derive(Subcommand, Debug)]
pub enum Restores {
    /// List the restores of a bucket that are running or have ended in the last 7 days, newest first
    #[command(visible_alias = "ls")]
    List {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
    },
    /// Show the progress of a restore, its skipped keys, and the command that undoes it
    Status {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// ID of the restore
        id: u64,
        /// Wait until the restore ends, and fail unless it has made all changes
        #[arg(long)]
        wait: bool,
    },
    /// Undo a restore, by returning its paths to their state before it
    ///
    /// This also reverts what clients have changed in these paths since. An undo is a restore, and can be undone too.
    Undo {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// ID of the restore
        id: u64,
        #[command(flatten)]
        start: StartArgs,
    },
    /// Stop a restore, and keep the changes that it has made
    Cancel {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// ID of the restore
        id: u64,
    },
}

impl Restores {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let (Self::List { bucket: address }
        | Self::Status { bucket: address, .. }
        | Self::Undo { bucket: address, .. }
        | Self::Cancel { bucket: address, .. }) = &self;
        let bucket = &Bucket::new(address)?;
        with_om(cluster, address, async |connection| match self {
            Self::List { .. } => list(&connection, output, bucket).await,
            Self::Status { id, wait, .. } => {
                let request = om::GetRestore { bucket: bucket.address(), id, ..Default::default() };
                let info = connection.client.get_restore(&connection.context(), request).await?;
                output.line(output::heading(bucket, &info, None))?;
                match wait {
                    true => job::finish(&connection, output, bucket, info, None).await,
                    false => job::report(&connection, output, bucket, &info, None).await,
                }
            }
            Self::Undo { id, ref start, .. } => {
                start.run(&connection, Job::undo(&connection, address, id, output).await?).await
            }
            Self::Cancel { id, .. } => {
                let request = om::CancelRestore { bucket: bucket.address(), id };
                let info = connection.client.cancel_restore(&connection.context(), request).await?;
                job::report(&connection, output, bucket, &info, None).await?;
                ensure!(info.state() == om::RestoreState::Cancelled, "restore {id} had already ended");
                Ok(())
            }
        })
    }
}

async fn list(connection: &Connection, output: Output, bucket: &Bucket) -> Result<()> {
    let mut restores: Vec<om::RestoreStatus> = Vec::new();
    loop {
        let request = om::ListRestores { bucket: bucket.address(), before: restores.last().map_or(0, |last| last.id) };
        let page = connection.client.list_restores(&connection.context(), request).await?;
        let is_last = !page.truncated || page.restores.is_empty();
        restores.extend(page.restores);
        if is_last {
            let json: Vec<_> = restores.iter().map(|info| output::RestoreJson::new(bucket, info, None)).collect();
            return Ok(output.show(&json, || output::table(&restores))?);
        }
    }
}
