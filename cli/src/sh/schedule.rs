//! `ozone sh snapshot schedule`: manages the snapshot schedule of a bucket, or a volume's default.

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args, Subcommand};
use ozone_client::proto::om::v1::snapshot_schedule::Tier;
use ozone_client::proto::om::v1::{self as om, SnapshotOrigin, SnapshotSchedule, SnapshotScheduleInfo};
use ozone_client::proto::schedule::{DAY_MS, HOUR_MS, WEEK_MS};
use ozone_common::config::TimeSpan;
use ozone_common::{Error, ErrorCode};
use ozone_server::apply::describe_schedule;
use serde::Serialize;

use super::list::Pagination;
use super::{bucket, snapshot, with_om};
use crate::address::{self, Address};
use crate::confirm::confirm_async;
use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::past_time;
use crate::render::{self, Output};

/// The subcommands of `ozone sh snapshot schedule`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Set how many hourly, daily and weekly snapshots to keep
    ///
    /// The options replace the whole schedule. Hours and days begin in UTC, and weeks on Monday. An unchanged bucket
    /// gets no new snapshot. If an admin sets the schedule, only admins can change it or delete its snapshots.
    Set {
        /// Address of the bucket, as /VOLUME/BUCKET, or /VOLUME for the default of its buckets
        #[arg(value_parser = address::parser())]
        address: Address,
        #[command(flatten)]
        tiers: TierArgs,
        /// Do not ask for confirmation if the new schedule lets snapshots expire earlier
        #[arg(short, long)]
        yes: bool,
    },
    /// Show a schedule, and when its next snapshot is due
    Show {
        /// Address of the bucket or volume, as /VOLUME[/BUCKET]
        #[arg(value_parser = address::parser())]
        address: Address,
    },
    /// Exempt a bucket from its volume's default, and delete its scheduled snapshots
    ///
    /// Only an admin can do this. The exemption replaces the bucket's own schedule, and `set` or `remove` ends it.
    Exempt {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Do not ask for confirmation if the bucket has scheduled snapshots
        #[arg(short, long)]
        yes: bool,
    },
    /// Remove a schedule or an exemption
    ///
    /// The snapshots stay until you delete them, or until another schedule applies, such as the volume's default. The
    /// command fails if the bucket or volume has no schedule of its own.
    Remove {
        /// Address of the bucket or volume, as /VOLUME[/BUCKET]
        #[arg(value_parser = address::parser())]
        address: Address,
        /// Do not ask for confirmation if the remaining schedule lets snapshots expire earlier
        #[arg(short, long)]
        yes: bool,
    },
}

// The options that make up a schedule.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("intervals").required(true).multiple(true))]
pub struct TierArgs {
    /// Keep a snapshot for each of the last N hours
    #[arg(long, value_name = "N", group = "intervals")]
    hourly: Option<u32>,
    /// Keep a snapshot for each of the last N days
    #[arg(long, value_name = "N", group = "intervals")]
    daily: Option<u32>,
    /// Keep a snapshot for each of the last N weeks
    #[arg(long, value_name = "N", group = "intervals")]
    weekly: Option<u32>,
    /// Take a snapshot at another interval, such as 15min; can be repeated, each time with --keep
    #[arg(long, value_name = "DURATION", group = "intervals", requires = "keep")]
    every: Vec<TimeSpan>,
    /// Keep a snapshot for each of the last N intervals of --every
    #[arg(long, value_name = "N", requires = "every")]
    keep: Vec<u32>,
}

impl TierArgs {
    fn schedule(&self) -> Result<SnapshotSchedule> {
        ensure!(self.every.len() == self.keep.len(), Usage("each --every needs its own --keep".into()));
        let named = [(HOUR_MS, self.hourly), (DAY_MS, self.daily), (WEEK_MS, self.weekly)];
        let named = named.into_iter().filter_map(|(interval_ms, keep)| Some((interval_ms, keep?)));
        let others = self.every.iter().map(|every| every.as_millis()).zip(self.keep.iter().copied());
        let tiers = named.chain(others).filter(|(_, keep)| *keep != 0);
        let tiers = tiers.map(|(interval_ms, keep)| Tier { interval_ms, keep }).collect();
        SnapshotSchedule::new(tiers).map_err(|error| Usage(error.message).into())
    }
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let (address, change) = match &self {
            Self::Set { address, tiers, yes } => (address, Some((Some(tiers.schedule()?), *yes))),
            Self::Exempt { bucket, yes } => {
                bucket.require_bucket()?;
                (bucket, Some((Some(SnapshotSchedule::exemption()), *yes)))
            }
            Self::Remove { address, yes } => (address, Some((None, *yes))),
            Self::Show { address } => (address, None),
        };
        let target = match address.bucket {
            Some(_) => address.require_bucket()?,
            None => om::BucketAddress { volume: address.require_volume()?.to_string(), bucket: String::new() },
        };
        with_om(cluster, address, async |connection| {
            let before = fetch(&connection, &target).await?;
            let Some((schedule, yes)) = change else { return show(output, address, &before) };
            if !yes && let Some(loss) = loss(&connection, &target, &before, schedule.clone()).await? {
                confirm_async(loss).await?;
            }
            let request = om::SetSnapshotSchedule { bucket: Some(target.clone()), schedule };
            let after = connection.client.set_snapshot_schedule(&connection.context(), request).await?;
            show(output, address, &after)?;
            if before.effective.is_some() && after.own.is_none() && after.effective.is_none() {
                output.line("the snapshots of the removed schedule stay until you delete them")?;
            }
            Ok(())
        })
    }
}

/// Returns the schedules of a bucket, or of a volume if the address has no bucket.
pub async fn fetch(connection: &Connection, target: &om::BucketAddress) -> ozone_common::Result<SnapshotScheduleInfo> {
    let request = om::GetSnapshotSchedule { bucket: Some(target.clone()) };
    connection.client.get_snapshot_schedule(&connection.context(), request).await
}

/// Describes how replacing the schedule of `target` with `new` would let snapshots expire earlier.
async fn loss(
    connection: &Connection,
    target: &om::BucketAddress,
    before: &SnapshotScheduleInfo,
    new: Option<SnapshotSchedule>,
) -> Result<Option<String>> {
    let is_admin = connection.client.get_caller(&connection.context(), om::GetCaller {}).await?.admin;
    let is_exemption = new.as_ref().is_some_and(SnapshotSchedule::is_exemption);
    let needs_admin = is_exemption || before.own.as_ref().is_some_and(|own| own.is_protected);
    if needs_admin && !is_admin || new.is_none() && before.own.is_none() {
        // The OM refuses the change, so a question would only mislead.
        return Ok(None);
    }
    if is_exemption {
        let count = count_scheduled(connection, target).await?;
        let count = count.map_or_else(|| Some(String::new()), |count| (count != 0).then(|| format!(" ({count})")));
        return Ok(
            count.map(|count| format!("this deletes the scheduled snapshots of {}{count} for good", target.path()))
        );
    }
    let new = new.map(|new| SnapshotSchedule { is_protected: is_admin, ..new });
    if !target.bucket.is_empty() {
        let after = SnapshotSchedule::effective(new.as_ref(), before.volume_default.as_ref());
        return bucket_loss(connection, target, before.effective.as_ref(), after).await;
    }
    if let Some((old, new)) = before.own.as_ref().zip(new.as_ref()) {
        return Ok(shortening(&format!("/{}", target.volume), old, new));
    }
    // A first default applies to the snapshots of earlier schedules, and a removed one may have extended an owner's.
    let request = om::ListBuckets { volume: target.volume.clone(), ..Default::default() };
    let page = async |start, limit| bucket::fetch_page(connection, &request, start, limit).await;
    let buckets = match Pagination::ALL.collect(Vec::new(), page).await {
        // The S3 volume can get a schedule before its first bucket has created it.
        Err(error) if error.downcast_ref().is_some_and(|it: &Error| it.code == ErrorCode::VolumeNotFound) => Vec::new(),
        listed => listed?.0,
    };
    for address in buckets.into_iter().filter(|it| it.source.is_none()).filter_map(|it| it.address) {
        let info = match fetch(connection, &address).await {
            Err(error) if matches!(error.code, ErrorCode::BucketNotFound | ErrorCode::PermissionDenied) => continue,
            info => info?,
        };
        let after = SnapshotSchedule::effective(info.own.as_ref(), new.as_ref());
        if let loss @ Some(_) = bucket_loss(connection, &address, info.effective.as_ref(), after).await? {
            return Ok(loss);
        }
    }
    Ok(None)
}

async fn bucket_loss(
    connection: &Connection,
    bucket: &om::BucketAddress,
    before: Option<&SnapshotSchedule>,
    after: Option<SnapshotSchedule>,
) -> Result<Option<String>> {
    let Some(after) = after else { return Ok(None) };
    if let Some(before) = before {
        return Ok(shortening(&bucket.path(), before, &after));
    }
    let count = count_scheduled(connection, bucket).await?.unwrap_or(0);
    Ok((count != 0).then(|| {
        format!(
            "{} has snapshots of an earlier schedule ({count}), which expire unless the schedule `{}` keeps them",
            bucket.path(),
            describe_schedule(&after)
        )
    }))
}

/// Returns the number of a bucket's scheduled snapshots, or `None` if the caller may not list them.
async fn count_scheduled(connection: &Connection, bucket: &om::BucketAddress) -> Result<Option<usize>> {
    match snapshot::fetch_all(connection, bucket).await {
        // An admin may set the schedule of a bucket whose policy hides its contents.
        Err(error) if error.downcast_ref().is_some_and(is_denied) => Ok(None),
        snapshots => Ok(Some(snapshots?.iter().filter(|it| it.origin() == SnapshotOrigin::Schedule).count())),
    }
}

fn is_denied(error: &Error) -> bool {
    error.code == ErrorCode::PermissionDenied
}

fn shortening(path: &str, old: &SnapshotSchedule, new: &SnapshotSchedule) -> Option<String> {
    (!new.covers(old)).then(|| {
        let [old, new] = [old, new].map(describe_schedule);
        format!("this shortens the schedule of {path} from `{old}` to `{new}`, so older snapshots are deleted for good")
    })
}

fn show(output: Output, address: &Address, info: &SnapshotScheduleInfo) -> Result<()> {
    let json = InfoJson {
        own: info.own.as_ref().filter(|own| !own.is_exemption()).map(ScheduleJson::from),
        exempt: info.own.as_ref().is_some_and(SnapshotSchedule::is_exemption),
        volume_default: info.volume_default.as_ref().map(ScheduleJson::from),
        effective: info.effective.as_ref().map(ScheduleJson::from),
        next_time: (info.next_ms != 0).then(|| render::time(info.next_ms)),
        missed: Some(info.missed.as_str()).filter(|cause| !cause.is_empty()),
    };
    Ok(output.show(&json, || describe(address, info))?)
}

fn describe(address: &Address, info: &SnapshotScheduleInfo) -> String {
    let Some(schedule) = info.effective.as_ref().or(info.own.as_ref()) else {
        return format!("{address} has no snapshot schedule");
    };
    if schedule.is_exemption() {
        return format!("{address} is exempt from its volume's default, and keeps no scheduled snapshots");
    }
    let origin = match (&info.own, &info.volume_default) {
        _ if address.bucket.is_none() => " (the default for its buckets)".to_owned(),
        (None, _) => " (the volume's default)".to_owned(),
        (Some(own), Some(default)) if own != schedule => {
            format!(" (its own {}, and the volume's default of {})", describe_schedule(own), describe_schedule(default))
        }
        _ => String::new(),
    };
    let protection =
        if schedule.is_protected { "yes; only admins can shorten it or delete its snapshots" } else { "no" };
    let pairs = [
        Some((if address.bucket.is_some() { "Bucket" } else { "Volume" }, address.to_string())),
        Some(("Keeps", describe_schedule(schedule) + &origin)),
        Some(("Protected", protection.to_owned())),
        (info.next_ms != 0).then(|| ("Next", past_time::local(info.next_ms))),
        (!info.missed.is_empty()).then(|| ("Missed", render::name(info.missed.as_bytes()))),
    ];
    render::pairs(pairs.into_iter().flatten())
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct InfoJson<'a> {
    own: Option<ScheduleJson>,
    exempt: bool,
    volume_default: Option<ScheduleJson>,
    effective: Option<ScheduleJson>,
    next_time: Option<String>,
    missed: Option<&'a str>,
}

#[derive(Serialize)]
struct ScheduleJson {
    tiers: Vec<TierJson>,
    protected: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TierJson {
    interval_ms: u64,
    keep: u32,
}

impl From<&SnapshotSchedule> for ScheduleJson {
    fn from(schedule: &SnapshotSchedule) -> Self {
        let tiers = schedule.tiers.iter().map(|&Tier { interval_ms, keep }| TierJson { interval_ms, keep });
        Self { tiers: tiers.collect(), protected: schedule.is_protected }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(hourly: u32, every: &[&str], keep: &[u32]) -> Result<SnapshotSchedule> {
        let every = every.iter().map(|text| text.parse().unwrap()).collect();
        TierArgs { hourly: Some(hourly), daily: None, weekly: None, every, keep: keep.to_vec() }.schedule()
    }

    #[test]
    fn options_become_tiers_or_a_usage_error() {
        assert_eq!(
            describe_schedule(&schedule(24, &["1d", "15min"], &[7, 8]).unwrap()),
            "8 every 15min, 24 hourly, 7 daily"
        );
        assert_eq!(describe_schedule(&schedule(0, &["7d"], &[4]).unwrap()), "4 weekly");
        for (invalid, expected) in [
            (schedule(0, &[], &[]), "at least one snapshot"),
            (schedule(1, &["60min"], &[2]), "the same interval twice"),
            (schedule(1, &["1s", "2s"], &[2]), "its own --keep"),
        ] {
            let error = invalid.unwrap_err();
            assert!(error.is::<Usage>() && error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn text_says_where_the_schedule_comes_from() {
        let address = Address::parse("/vol/buck".as_ref()).unwrap();
        let own = schedule(0, &["1d"], &[7]).ok();
        let volume_default = Some(SnapshotSchedule { is_protected: true, ..schedule(24, &[], &[]).unwrap() });
        let effective = SnapshotSchedule::effective(own.as_ref(), volume_default.as_ref());
        let info = SnapshotScheduleInfo { own, volume_default, effective, next_ms: 0, missed: "a cause".into() };
        assert_eq!(
            describe(&address, &info),
            "Bucket     /vol/buck\n\
             Keeps      24 hourly, 7 daily (its own 7 daily, and the volume's default of 24 hourly)\n\
             Protected  yes; only admins can shorten it or delete its snapshots\n\
             Missed     a cause\n"
        );
        assert_eq!(describe(&address, &SnapshotScheduleInfo::default()), "/vol/buck has no snapshot schedule");
    }
}
