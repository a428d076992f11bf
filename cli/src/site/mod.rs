//! `ozone site`: replicates buckets to a second site, and switches between the sites.

mod remote;
mod status;

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1::change_site::{Change, Demote, Promote, Resync};
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::config::TimeSpan;
use ozone_common::name::{BucketName, S3_VOLUME, VolumeName};
use ozone_common::telemetry::print_stderr;
use ozone_console::status::SiteStatus;
use prost::Message;

use self::status::{fetch, wait};
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::Output;

/// The arguments of `ozone site`.
#[derive(Args, Debug)]
pub struct Site {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Manage the S3 endpoints to which buckets may be replicated
    #[command(subcommand)]
    Remote(remote::Command),
    /// Replicate a whole bucket, with its existing data
    ///
    /// A versioned bucket is replicated continuously, to O3 or any S3 store. A bucket with directories is mirrored to O3
    /// on a schedule. The destination must exist.
    Replicate {
        #[command(flatten)]
        bucket: Bucket,
        /// REMOTE for a bucket of the same name, REMOTE/BUCKET, or for a mirror REMOTE/VOLUME/BUCKET
        destination: String,
        /// Time between the rounds of a mirror [default: 5min]
        #[arg(long, value_name = "TIME")]
        every: Option<TimeSpan>,
    },
    /// Remove a bucket's rules; the destination keeps what it has received
    Stop(Bucket),
    /// Compare a whole bucket with its destination again, and send the difference
    Resync(Bucket),
    /// Show the role, the lag and the failures of replicated buckets
    Status(status::StatusArgs),
    /// Make replicas the primaries, which fences the old primaries
    Promote {
        #[command(flatten)]
        selection: Selection,
        /// Replicate the changes back to this destination, once it is demoted
        #[arg(long, value_name = "DESTINATION")]
        replicate_to: Option<String>,
        /// Time between the rounds of the mirrors to that destination [default: 5min]
        #[arg(long, value_name = "TIME", requires = "replicate_to")]
        every: Option<TimeSpan>,
        /// Also promote a fenced bucket, or a mirror whose first round has not finished
        #[arg(long)]
        force: bool,
    },
    /// Make buckets replicas, which refuse ordinary writes, and wait until they have sent their last changes
    Demote {
        #[command(flatten)]
        selection: Selection,
        /// User with whose access key the other site updates the mirrors [default: unchanged; admins always may]
        #[arg(long, value_name = "USER")]
        writer: Option<String>,
        /// Accept open files and a missing rule, and let a mirror's next round bring an unrelated or empty tree
        #[arg(long)]
        force: bool,
        /// Do not wait for the last changes
        #[arg(long)]
        no_wait: bool,
    },
}

#[derive(Args, Debug)]
struct Bucket {
    /// BUCKET in the volume s3v, or /VOLUME/BUCKET
    #[arg(value_parser = parse_bucket)]
    bucket: om::BucketAddress,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct Selection {
    /// BUCKET in the volume s3v, or /VOLUME/BUCKET
    #[arg(value_parser = parse_bucket)]
    buckets: Vec<om::BucketAddress>,
    /// All buckets that are replicated between two O3 clusters
    #[arg(long)]
    all: bool,
}

fn parse_bucket(text: &str) -> Result<om::BucketAddress> {
    let (volume, bucket) = match text.trim_matches('/').split_once('/') {
        None if text.starts_with('/') => bail!("expected BUCKET or /VOLUME/BUCKET"),
        names => names.unwrap_or((S3_VOLUME, text)),
    };
    Ok(om::BucketAddress { volume: VolumeName::new(volume)?.to_string(), bucket: BucketName::new(bucket)?.to_string() })
}

fn rules_for(site: &om::BucketSite, destination: &str, every: Option<TimeSpan>) -> om::SiteRules {
    let (source, every) = (site.bucket.clone().unwrap_or_default(), every.map(TimeSpan::as_millis));
    om::SiteRules::for_destination(destination, &source, site.is_mirror, every)
}

impl Site {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let Self { command, output, cluster } = self;
        cluster.run(Manager::Om, None, async |connection| command.run(&connection, output).await)
    }
}

impl Command {
    async fn run(self, connection: &Connection, output: Output) -> Result<ExitCode> {
        let put_rules = async |bucket: &om::BucketAddress, rules: Option<om::SiteRules>| {
            let (address, kind) = (Some(bucket.clone()), SettingKind::SiteRules as i32);
            let request = om::PutSetting { address, kind, document: rules.map(|rules| rules.encode_to_vec().into()) };
            connection.client.put_setting(&connection.context(), request).await
        };
        let (changed, is_complete) = match self {
            Self::Remote(command) => return command.run(connection, output).await.map(|()| ExitCode::SUCCESS),
            Self::Status(arguments) => return arguments.run(connection, output).await.map(|()| ExitCode::SUCCESS),
            Self::Replicate { bucket: Bucket { bucket }, destination, every } => {
                for site in fetch(connection, std::slice::from_ref(&bucket)).await? {
                    put_rules(&bucket, Some(rules_for(&site, &destination, every))).await?;
                }
                (vec![bucket], true)
            }
            Self::Stop(Bucket { bucket }) => put_rules(&bucket, None).await.map(|_| (vec![bucket], true))?,
            Self::Resync(Bucket { bucket }) => {
                let selection = Selection { buckets: vec![bucket], all: false };
                selection.change(connection, |_| true, |_| Change::Resync(Resync {})).await?
            }
            Self::Promote { selection, replicate_to, every, force } => {
                let change = |site: &om::BucketSite| {
                    let every = every.filter(|_| site.is_mirror);
                    // A former primary resumes its own rules, which may have filters and another bucket's name.
                    let rules = replicate_to.as_ref().and_then(|to| match *to == site.remote {
                        true => every.map(|_| rules_for(site, &format!("{to}/{}", site.destination), every)),
                        false => Some(rules_for(site, to, every)),
                    });
                    Change::Promote(Promote { rules, force })
                };
                let is_replica = |site: &om::BucketSite| site.role.is_some_and(|role| role.is_replica);
                let outcome = selection.change(connection, is_replica, change).await?;
                wait(connection, &outcome.0, is_replica).await?;
                outcome
            }
            Self::Demote { selection, writer, force, no_wait } => {
                let change = Change::Demote(Demote { writer: writer.unwrap_or_default(), force });
                let outcome = selection.change(connection, |site| site.can_switch, |_| change.clone()).await?;
                wait(connection, &outcome.0, |site| site.is_behind && !no_wait).await?;
                outcome
            }
        };
        status::show(output, &fetch(connection, &changed).await?)?;
        Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl Selection {
    /// Changes each bucket, even if another fails. Returns the changed ones, and whether those are all. `is_in_all`
    /// selects the buckets for `--all`.
    async fn change(
        self,
        connection: &Connection,
        is_in_all: impl Fn(&om::BucketSite) -> bool,
        change: impl Fn(&om::BucketSite) -> Change,
    ) -> Result<(Vec<om::BucketAddress>, bool)> {
        let mut sites = fetch(connection, &self.buckets).await?;
        sites.retain(|site| !self.all || is_in_all(site));
        ensure!(!sites.is_empty(), "--all selects no bucket; `ozone site status` shows their roles");
        let mut changed = Vec::new();
        for site in &sites {
            let request = om::ChangeSite { bucket: site.bucket.clone(), change: Some(change(site)) };
            match connection.client.change_site(&connection.context(), request).await {
                Ok(_) => changed.extend(site.bucket.clone()),
                Err(error) if sites.len() == 1 => return Err(error.into()),
                Err(error) => print_stderr(format_args!("error: {}: {error}", SiteStatus::from(site).bucket)),
            }
        }
        ensure!(!changed.is_empty(), "no bucket was changed");
        let is_complete = changed.len() == sites.len();
        Ok((changed, is_complete))
    }
}
