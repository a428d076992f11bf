//! `ozone site`: replicates buckets to a second site, and switches between the sites.

mod content;
mod pair;
mod remote;
mod status;
mod switch;
mod verify;

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1::change_site::{Change, Demote, Promote, Resync};
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::config::TimeSpan;
use ozone_common::name::{BucketName, S3_VOLUME, VolumeName};
use ozone_common::telemetry::print_stderr;
use ozone_console::status::SiteStatus;
use ozone_s3_copy::STORAGE_CLASSES;
use prost::Message;

use self::status::{fetch, wait};
use self::switch::{Choice, Selection};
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
    /// Pair this cluster with another, so that all buckets, users, keys, groups, policies and tenants follow
    ///
    /// Run it on both sites, on one of them with --replica. Running it again replaces the options, and keeps the role.
    /// Other commands name the pair as `/`.
    Pair(Box<pair::PairArgs>),
    /// End the pair of clusters on this site, and revoke the other's key; buckets keep their rules and roles
    Unpair,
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
        /// REMOTE for a bucket of the same name, REMOTE/BUCKET or REMOTE/VOLUME/BUCKET
        destination: String,
        /// Time between the rounds of a mirror [default: 5min]
        #[arg(long, value_name = "TIME")]
        every: Option<TimeSpan>,
        /// Delete the copy of each deleted or expired version [default: O3 hides it, and another store keeps it]
        #[arg(long)]
        deletes: bool,
        /// Storage class of the copies [default: that of the original, if the destination has it]
        #[arg(long, value_name = "CLASS", value_parser = PossibleValuesParser::new(STORAGE_CLASSES))]
        storage_class: Option<String>,
    },
    /// Remove a bucket's rules; the destination keeps what it has received
    Stop(Bucket),
    /// Compare a whole bucket with its destination again, send the difference, and repair lost data on both sites
    Resync(Bucket),
    /// Compare the keys, versions, tags and locks of buckets with those of the other site, and change nothing
    Verify(verify::VerifyArgs),
    /// Show the role, the lag and the failures of replicated buckets
    Status(status::StatusArgs),
    /// Make replicas the primaries, which fences the old primaries
    ///
    /// Prints what the replicas lack. At a terminal, it then asks before it goes on.
    Promote {
        #[command(flatten)]
        selection: Selection,
        /// Replicate each bucket back to its partner at this remote, once that is demoted [default: the paired cluster]
        #[arg(long, value_name = "DESTINATION")]
        replicate_to: Option<String>,
        /// Time between the rounds of the mirrors to that destination [default: 5min]
        #[arg(long, value_name = "TIME", requires = "replicate_to")]
        every: Option<TimeSpan>,
        /// Also promote a fenced bucket, or an incomplete copy
        #[arg(long)]
        force: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Make buckets replicas, which refuse ordinary writes, and wait until they have sent their last changes
    Demote {
        #[command(flatten)]
        selection: Selection,
        /// User with whose access key the other site updates the replicas [default: unchanged; admins always may]
        #[arg(long, value_name = "USER")]
        writer: Option<String>,
        /// Accept open files and a missing rule, and let a replica take another, restored or empty source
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

fn parse_bucket(text: &str) -> Result<om::BucketAddress> {
    if text == "/" {
        return Ok(om::BucketAddress::default());
    }
    let (volume, bucket) = match text.trim_matches('/').split_once('/') {
        None if text.starts_with('/') => bail!("expected BUCKET or /VOLUME/BUCKET"),
        names => names.unwrap_or((S3_VOLUME, text)),
    };
    Ok(om::BucketAddress { volume: VolumeName::new(volume)?.to_string(), bucket: BucketName::new(bucket)?.to_string() })
}

fn is_cluster(site: &om::BucketSite) -> bool {
    site.bucket.as_ref().is_some_and(om::BucketAddress::is_cluster)
}

fn rules_for(site: &om::BucketSite, destination: &str, every: Option<TimeSpan>) -> om::SiteRules {
    let source = site.bucket.clone().unwrap_or_default();
    let every = every.map(TimeSpan::as_millis);
    om::SiteRules::for_destination(destination, &source, site.is_mirror, every)
}

/// Returns the rules with which a promoted bucket replicates to `to`, unless it keeps its own.
fn way_back(site: &om::BucketSite, to: &str, every: Option<TimeSpan>) -> Option<om::SiteRules> {
    let own = site.bucket.clone().unwrap_or_default();
    let every = every.filter(|_| site.is_mirror);
    let partner = site.partner.as_ref().filter(|_| !to.contains('/'));
    let resumed = om::SiteRules { destination: site.destination.clone(), ..Default::default() };
    // A former primary resumes its own rules, which may have filters and another bucket's name.
    if to == site.remote && partner.is_none_or(|partner| resumed.names(partner)) {
        return every.map(|_| rules_for(site, &format!("{to}/{}", site.destination), every));
    }
    let address = partner.and_then(|partner| partner.bucket.as_ref()).unwrap_or(&own);
    let destination = match (to.contains('/'), site.is_mirror || address.volume != S3_VOLUME) {
        (true, _) => to.to_owned(),
        (false, true) => format!("{to}/{}/{}", address.volume, address.bucket),
        (false, false) => format!("{to}/{}", address.bucket),
    };
    let mut rules = rules_for(site, &destination, every);
    let progress = site.progress.clone().unwrap_or_default();
    if every.is_none() && site.is_mirror && progress.interval_ms != 0 {
        rules.interval_ms = progress.interval_ms;
    }
    rules.rules.iter_mut().for_each(|rule| rule.sends_deletes = progress.sends_deletes);
    Some(rules)
}

/// Waits until the new buckets of a paired cluster have their rules and know their partners, or have failed.
async fn await_new_buckets(connection: &Connection) -> Result<()> {
    let Some(om::BucketSite { remote, .. }) = cluster_pair(connection).await? else { return Ok(()) };
    let is_busy = |site: &om::BucketSite| {
        let is_new = site.remote == remote && site.role.is_some_and(|role| role.sends()) && !site.can_switch;
        site.error.is_empty() && if is_cluster(site) { site.is_behind } else { is_new }
    };
    wait(connection, &[], is_busy).await.map(drop)
}

/// Returns the status of the pair of clusters, if there is one.
async fn cluster_pair(connection: &Connection) -> Result<Option<om::BucketSite>> {
    Ok(fetch(connection, &[]).await?.into_iter().find(is_cluster))
}

/// Returns the remote of the paired cluster, unless `site` has nothing to do with that or has a rule for another.
fn paired_remote<'a>(pair: &'a om::BucketSite, site: &om::BucketSite) -> Option<&'a String> {
    let cluster = pair.partner.as_ref().map(|partner| &partner.cluster);
    let is_shared = site.partner.as_ref().is_none_or(|partner| Some(&partner.cluster) == cluster);
    (is_shared && (site.remote.is_empty() || site.remote == pair.remote)).then_some(&pair.remote)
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
            let address = Some(bucket.clone());
            let kind = SettingKind::SiteRules as i32;
            let request = om::PutSetting { address, kind, document: rules.map(|rules| rules.encode_to_vec().into()) };
            connection.client.put_setting(&connection.context(), request).await
        };
        let (changed, is_complete) = match self {
            Self::Pair(arguments) => arguments.run(connection).await.map(|()| (vec![Default::default()], true))?,
            Self::Unpair => pair::change(connection, Default::default()).await.map(|()| (Vec::new(), true))?,
            Self::Remote(command) => return command.run(connection, output).await.map(|()| ExitCode::SUCCESS),
            Self::Status(arguments) => return arguments.run(connection, output).await.map(|()| ExitCode::SUCCESS),
            Self::Verify(arguments) => return arguments.run(connection, output).await,
            Self::Replicate { bucket: Bucket { bucket }, destination, every, deletes, storage_class } => {
                for site in fetch(connection, std::slice::from_ref(&bucket)).await? {
                    let mut rules = rules_for(&site, &destination, every);
                    for rule in &mut rules.rules {
                        rule.sends_deletes = deletes;
                        rule.storage_class = storage_class.clone().unwrap_or_default();
                    }
                    put_rules(&bucket, Some(rules)).await?;
                }
                (vec![bucket], true)
            }
            Self::Stop(Bucket { bucket }) => put_rules(&bucket, None).await.map(|_| (vec![bucket], true))?,
            Self::Resync(Bucket { bucket }) => {
                let selection = Selection { buckets: vec![bucket], all: false };
                let chosen = selection.choose(connection, async |_| Ok(Choice::Take)).await?;
                chosen.change(connection, |_| Change::Resync(Resync {})).await?
            }
            Self::Promote { selection, replicate_to, every, force, yes } => {
                let names_bucket = replicate_to.as_ref().is_some_and(|to| to.contains('/'));
                let pair = cluster_pair(connection).await?;
                let remote_for = |site: &om::BucketSite| {
                    let paired = || pair.as_ref().and_then(|pair| paired_remote(pair, site));
                    replicate_to.as_ref().or_else(paired).filter(|_| !is_cluster(site))
                };
                let choose = async |site: &om::BucketSite| {
                    // A replica's owner does not matter, and its policy may hide that from admins too.
                    if is_cluster(site) || site.role.is_some_and(|role| role.is_read_only()) {
                        return Ok(switch::for_promotion(site, ""));
                    }
                    let info = om::InfoBucket { address: site.bucket.clone() };
                    let owner = connection.client.info_bucket(&connection.context(), info).await?.owner;
                    Ok(switch::for_promotion(site, &owner))
                };
                let chosen = selection.choose(connection, choose).await?;
                ensure!(!names_bucket || chosen.sites.len() == 1, "--replicate-to names one bucket for several");
                let guesses = |site: &&om::BucketSite| site.partner.is_none() && site.destination.is_empty();
                for site in chosen.sites.iter().filter(guesses).filter(|it| remote_for(it).is_some() && !names_bucket) {
                    let bucket = SiteStatus::from(site).bucket;
                    print_stderr(format_args!(
                        "warning: {bucket}: it has no partner, so the way back goes by its name"
                    ));
                }
                chosen.confirm_promotion(yes)?;
                let change = |site: &om::BucketSite| {
                    let rules = remote_for(site).and_then(|to| way_back(site, to, every));
                    Change::Promote(Promote { rules, force })
                };
                let outcome = chosen.change(connection, change).await?;
                wait(connection, &outcome.0, |site| site.role.is_some_and(|role| role.is_replica)).await?;
                outcome
            }
            Self::Demote { selection, writer, force, no_wait } => {
                let change = Change::Demote(Demote { writer: writer.unwrap_or_default(), force });
                if selection.all && !no_wait {
                    await_new_buckets(connection).await?;
                }
                let chosen = selection.choose(connection, async |site| Ok(switch::for_demotion(site))).await?;
                let outcome = chosen.change(connection, |_| change.clone()).await?;
                wait(connection, &outcome.0, |site| site.is_behind && !no_wait).await?;
                outcome
            }
        };
        status::show(output, &status::fetch_changed(connection, &changed).await?)?;
        Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
