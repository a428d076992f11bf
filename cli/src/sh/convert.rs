//! `ozone sh bucket convert`: starts, follows and cancels the conversion of a bucket's objects to another replication.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use ozone_client::proto::om::v1::{self as om, ConversionState, SnapshotOrigin};
use ozone_common::replication::Replication;
use ozone_common::telemetry::print_stderr;
use ozone_common::{ErrorCode, RetryClass};

use super::bucket_output::path;
use super::replication::ReplicationArgs;
use super::work_output::{WorkJson, amount, describe, obstacles};
use super::{schedule, snapshot, with_om};
use crate::address::{self, Address};
use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Connection};
use crate::progress::Progress;
use crate::render::{self, Output};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

// The arguments of `ozone sh bucket convert`.
#[derive(Args, Debug)]
pub struct ConvertArgs {
    /// Address of the bucket, as /VOLUME/BUCKET
    #[arg(value_parser = address::parser())]
    bucket: Address,
    #[command(flatten)]
    replication: ReplicationArgs,
    /// Also convert current keys that a manual snapshot contains, whose data is then stored twice until it is deleted
    #[arg(long)]
    copy_retained: bool,
    /// Wait until all objects are converted; the conversion continues if the command is interrupted
    #[arg(long)]
    wait: bool,
    /// Stop the conversion; the bucket and the converted objects keep the new replication
    #[arg(long, conflicts_with_all = ["kind", "replication", "copy_retained", "wait"])]
    cancel: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl ConvertArgs {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let bucket = Some(self.bucket.require_bucket()?);
        self.replication.get()?;
        with_om(cluster, &self.bucket, async |connection| {
            let mut work = match self.cancel {
                true => {
                    connection.client.cancel_conversion(&connection.context(), om::CancelConversion { bucket }).await?
                }
                false => self.start(&connection, bucket).await?,
            };
            if self.wait {
                work = wait(&connection, work).await?;
            }
            Ok(output.show(&WorkJson::from(&work), || {
                let state = describe(&work).unwrap_or_else(|| "none".to_owned());
                let mut lines = vec![format!("conversion of {}: {state}", self.bucket)];
                lines.extend(obstacles(&work));
                if work.conversion() == ConversionState::Running {
                    lines.push(format!("`ozone sh bucket info {}` shows the progress", self.bucket));
                }
                lines.join("\n")
            })?)
        })
    }

    /// Starts the conversion, unless it is already running.
    async fn start(&self, connection: &Connection, bucket: Option<om::BucketAddress>) -> Result<om::BucketWork> {
        let client = &connection.client;
        let info = client.info_bucket(&connection.context(), om::InfoBucket { address: bucket.clone() }).await?;
        let work = fetch(connection, bucket.clone()).await?;
        let current: Replication = info.replication.parse()?;
        let target = self.replication.in_bucket(current)?.unwrap_or(current);
        if target == current && work.conversion() == ConversionState::Running && !self.copy_retained {
            return Ok(work);
        }
        let sample = Sample::fetch(connection, &info).await?;
        for kept in sample.with_class.iter().filter(|kept| **kept != target) {
            print_stderr(format_args!("warning: objects whose storage class chose {kept} keep that replication"));
        }
        let risks = self.risks(connection, &info, &work, sample.without_class, target).await?;
        if self.yes {
            risks.iter().for_each(|risk| print_stderr(format_args!("warning: {risk}")));
        } else if !risks.is_empty() {
            confirm(&format!("{}: {}", path(&info), risks.join("; ")))?;
        }
        let request =
            om::StartConversion { bucket, replication: target.to_string(), copy_retained: self.copy_retained };
        Ok(client.start_conversion(&connection.context(), request).await?)
    }

    /// Returns the reasons why the conversion would weaken the data's protection, or could not finish.
    async fn risks(
        &self,
        connection: &Connection,
        info: &om::BucketInfo,
        work: &om::BucketWork,
        sampled: BTreeSet<Replication>,
        target: Replication,
    ) -> Result<Vec<String>> {
        let current = info.replication.parse()?;
        let progress = work.progress.unwrap_or_default();
        let is_mixed = progress.is_counting || progress.unconverted.is_some_and(|amount| amount.keys > 0);
        if target == current && !is_mixed {
            return Ok(Vec::new());
        }
        let mut sources = if is_mixed { sampled } else { BTreeSet::new() };
        sources.insert(current);
        sources.remove(&target);
        let check = async |replication: Replication| {
            let request = om::CheckReplication { replication: replication.to_string() };
            connection.client.check_replication(&connection.context(), request).await
        };
        let checked = check(target).await?;
        let mut risks = Vec::new();
        let changes_media = |source: &Replication| source.media.zip(target.media).is_some_and(|(old, new)| old != new);
        let is_moving = sources.iter().any(changes_media);
        for source in sources {
            risks.extend(weakening((source, &check(source).await?.survives), (target, &checked.survives)));
        }
        if risks.is_empty() && target.replicas() == 1 {
            risks.push(format!("{target} survives no failure"));
        }
        risks.extend(Some(checked.obstacle.clone()).filter(|obstacle| !obstacle.is_empty()));
        let needed = target.stored(info.used_bytes);
        if info.quota_bytes > 0 && needed > info.quota_bytes {
            let needed = render::bytes(needed);
            let quota = render::bytes(info.quota_bytes);
            risks.push(format!("the objects would take {needed}, but the bucket's space quota is {quota}"));
        }
        let address = info.address.clone().unwrap_or_default();
        let snapshots = snapshot::fetch_all(connection, &address).await?;
        // A conversion waits only for manual snapshots. The others keep the old data until they expire.
        let is_manual = |snapshot: &om::SnapshotInfo| snapshot.origin() == SnapshotOrigin::Manual;
        let has_snapshot = snapshots.iter().any(is_manual);
        let has_expiring =
            !snapshots.iter().all(is_manual) || schedule::fetch(connection, &address).await?.effective.is_some();
        let kept = match () {
            () if work.is_pinned => Some("a backup or a restore keeps the old data"),
            () if has_snapshot && self.copy_retained => Some("snapshots keep the old data"),
            () if has_expiring => Some("snapshots keep the old data until they expire"),
            () if is_moving => Some("the old data is on other disks"),
            () => None,
        };
        // Only a conversion that resumes has counted the objects that are left.
        let left = progress.unconverted.filter(|_| target == current && !progress.is_counting);
        let growth = match kept {
            Some(_) => left.map_or(needed, |left| target.stored(left.bytes)),
            None => needed.saturating_sub(info.used_replicated_bytes.saturating_sub(work.shared_bytes_max)),
        };
        let kept = kept.or((work.shared_bytes_max > 0).then_some("copies may share the old data"));
        let free = target.stored(checked.available_bytes);
        if growth > free && checked.obstacle.is_empty() {
            let growth = render::bytes(growth);
            let free = render::bytes(free);
            let cause = kept.map_or("the objects would take".to_owned(), |it| format!("{it}, so the objects may take"));
            risks.push(format!("{cause} {growth} more, but the cluster has {free} free for {target}"));
        }
        if info.lock.is_some() && target.replicas() == 1 {
            risks.push("the bucket has object lock, so its redundant objects stay as they are".into());
        }
        if !self.copy_retained && has_snapshot {
            risks.push(
                "keys in snapshots stay as they are until the snapshots are deleted (see --copy-retained)".into(),
            );
        }
        Ok(risks)
    }
}

/// The replications of a bucket's first 1,000 versions.
#[derive(Default)]
struct Sample {
    without_class: BTreeSet<Replication>,
    with_class: BTreeSet<Replication>,
}

impl Sample {
    async fn fetch(connection: &Connection, info: &om::BucketInfo) -> Result<Self> {
        let request = om::ListVersions { bucket: info.address.clone(), limit: 1000, ..Default::default() };
        let listed = connection.client.list_versions(&connection.context(), request).await?.versions;
        let mut sample = Self::default();
        for key in listed.into_iter().filter_map(|version| version.info).filter(|key| key.length > 0) {
            let has_class = key.meta.as_ref().is_some_and(|meta| meta.headers.contains_key("x-amz-storage-class"));
            let replications = if has_class { &mut sample.with_class } else { &mut sample.without_class };
            replications.insert(key.replication.parse()?);
        }
        Ok(sample)
    }
}

/// Describes the widest kind of failure of which `target` survives fewer than `source`. Each comes with the numbers of
/// racks, hosts and disks that it survives in this cluster, if they are known.
fn weakening(source: (Replication, &[u32]), target: (Replication, &[u32])) -> Option<String> {
    let datanodes = |replication: Replication| (replication.replicas() - replication.readable_from()) as u32;
    let placed = ["rack", "host", "disk"].into_iter().zip(source.1.iter().copied().zip(target.1.iter().copied()));
    let mut levels = placed.chain([("datanode", (datanodes(source.0), datanodes(target.0)))]);
    let (level, (old, new)) = levels.find(|(_, (old, new))| new < old)?;
    Some(format!("{} survives fewer {level} failures than {} ({new} instead of {old})", target.0, source.0))
}

async fn fetch(connection: &Connection, bucket: Option<om::BucketAddress>) -> ozone_common::Result<om::BucketWork> {
    connection.client.get_bucket_work(&connection.context(), om::GetBucketWork { bucket }).await
}

/// Waits until the conversion is done. Reports each obstacle once, and keeps waiting if the OM may overcome it.
async fn wait(connection: &Connection, mut work: om::BucketWork) -> Result<om::BucketWork> {
    let target = work.replication.clone();
    let mut reported = BTreeSet::new();
    let bar = Progress::bytes("converting".to_owned(), Some(u64::MAX));
    loop {
        let progress = work.progress.unwrap_or_default();
        let done = progress.done.unwrap_or_default();
        let left = progress.left.unwrap_or_default();
        let causes = BTreeSet::from_iter(work.problems.iter().filter_map(|it| Some(it.cause.as_ref()?.code)));
        let has_open_files = causes.contains(&(ErrorCode::LeaseHeld as u32));
        let has_locked_data = causes.contains(&(ErrorCode::ObjectLocked as u32));
        match work.conversion() {
            _ if work.replication != target => bail!("the bucket's replication was changed to {}", work.replication),
            ConversionState::Done => return Ok(work),
            ConversionState::None | ConversionState::Cancelled => bail!("the conversion was cancelled"),
            ConversionState::Waiting if progress.skipped == progress.left && has_locked_data => {
                bail!("the bucket has object lock, so the redundancy of {} is kept", amount(left));
            }
            ConversionState::Waiting if progress.skipped == progress.left && !has_open_files => bail!(
                "snapshots retain {}, which will be converted when the snapshots are deleted; --copy-retained converts \
                 current keys now",
                amount(left)
            ),
            ConversionState::Running | ConversionState::Waiting => {}
        }
        bar.set_total(done.bytes + left.bytes);
        bar.set(done.bytes);
        if reported.insert((work.has_workers, causes)) {
            obstacles(&work).iter().for_each(|obstacle| print_stderr(format_args!("warning: {obstacle}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match fetch(connection, work.bucket.clone()).await {
            Err(error) if error.retry != RetryClass::Never => {
                print_stderr(format_args!("warning: failed to get the progress; retrying: {error}"));
            }
            fetched => work = fetched?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_weaker_by_its_definition_or_by_its_placement() {
        let (three, code) = (Replication::THREE, "rs-6-3-1024k".parse().unwrap());
        assert_eq!(weakening((three, &[0, 2, 2]), (code, &[0, 3, 3])), None);
        assert_eq!(
            weakening((code, &[]), (three, &[0, 2, 2])).unwrap(),
            "RATIS/THREE survives fewer datanode failures than EC/rs-6-3-1024k (2 instead of 3)"
        );
        assert_eq!(
            weakening((three, &[0, 2, 2]), (code, &[0, 1, 3])).unwrap(),
            "EC/rs-6-3-1024k survives fewer host failures than RATIS/THREE (1 instead of 2)"
        );
    }
}
