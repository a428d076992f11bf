//! Deletes the snapshots that go with a bucket: those of its schedule and of its restores.

use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, BucketAddress, SnapshotOrigin};
use tokio::time::Instant;

use crate::client::Client;
use crate::context::CallContext;

/// Starts the names of the snapshots that the OM takes for a mirror's rounds.
const MIRROR_PREFIX: &str = ".mirror-";

impl Client {
    /// Returns the snapshots that the caller deletes along with a bucket. An admin deletes those of schedules and
    /// restores, and the bucket's owner the unprotected ones of restores.
    ///
    /// # Errors
    /// - `BucketNotEmpty` if another snapshot would remain, such as one that a user has created or renamed.
    /// - `InvalidBucketState` if a restore is running.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # async fn example(client: &Client, ctx: &CallContext, bucket: &om::BucketAddress)
    /// #     -> Result<(), ozone_common::Error> {
    /// println!("this also deletes {:?}", client.disposable_snapshots(ctx, bucket).await?);
    /// # Ok(()) }
    /// ```
    pub async fn disposable_snapshots(&self, ctx: &CallContext, bucket: &BucketAddress) -> Result<Vec<String>, Error> {
        let (path, caller) = (bucket.path(), self.get_caller(ctx, om::GetCaller {}).await?);
        let mut snapshots = self.all_snapshots(ctx, bucket).await?;
        let is_mirrors = |snapshot: &om::SnapshotInfo| snapshot.name.starts_with(MIRROR_PREFIX);
        if caller.admin && snapshots.iter().any(is_mirrors) && self.is_sent_within_pair(ctx, bucket).await? {
            // The OM deletes such a bucket despite the snapshots of its mirror.
            snapshots.retain(|snapshot| !is_mirrors(snapshot));
        }
        let owner = self.info_bucket(ctx, om::InfoBucket { address: Some(bucket.clone()) }).await?.owner;
        // A tenant's bucket names its owner without the tenant.
        let is_owner = caller.user == owner || caller.user == format!("{}${owner}", bucket.volume);
        let stays = |snapshot: &&om::SnapshotInfo| match snapshot.origin() {
            SnapshotOrigin::Manual => true,
            SnapshotOrigin::Schedule => !caller.admin,
            SnapshotOrigin::Restore => !caller.admin && (snapshot.is_protected || !is_owner),
        };
        let request = om::GetContentSummary { bucket: Some(bucket.clone()), ..Default::default() };
        let directory_snapshots = self.content_summary(ctx, request).await?.snapshots;
        let remaining = match snapshots.iter().find(stays) {
            Some(snapshot) => Some(format!("snapshot `{}`", snapshot.name)),
            None => (directory_snapshots != 0).then(|| "directory snapshots".to_owned()),
        };
        if let Some(remaining) = remaining {
            let text = format!("bucket `{path}` has {remaining}: delete its snapshots first");
            return Err(Error::new(ErrorCode::BucketNotEmpty, text));
        }
        if !snapshots.is_empty() {
            let request = om::ListRestores { bucket: Some(bucket.clone()), ..Default::default() };
            let restores = self.list_restores(ctx, request).await?.restores;
            if let Some(om::RestoreStatus { id, .. }) = restores.iter().find(|restore| restore.is_active()) {
                let text = format!("restore {id} is running in bucket `{path}`: wait for its end, or cancel it");
                return Err(Error::new(ErrorCode::InvalidBucketState, text));
            }
        }
        Ok(snapshots.into_iter().map(|snapshot| snapshot.name).collect())
    }

    /// Deletes the [disposable snapshots](Client::disposable_snapshots) of a bucket that is about to be deleted.
    /// Each delete has the time that is left of `ctx` at the start.
    ///
    /// # Errors
    /// Those of [`Client::disposable_snapshots`], in which case nothing is deleted, and those of a delete.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # async fn example(client: &Client, ctx: &CallContext, bucket: om::BucketAddress)
    /// #     -> Result<(), ozone_common::Error> {
    /// client.delete_disposable_snapshots(ctx, &bucket).await?;
    /// client.delete_bucket(ctx, om::DeleteBucket { address: Some(bucket) }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn delete_disposable_snapshots(&self, ctx: &CallContext, bucket: &BucketAddress) -> Result<(), Error> {
        let timeout = ctx.deadline.saturating_duration_since(Instant::now());
        for name in self.disposable_snapshots(ctx, bucket).await? {
            let request = om::DeleteSnapshot { bucket: Some(bucket.clone()), name };
            match self.delete_snapshot(&ctx.renewed(timeout), request).await {
                Err(error) if error.code != ErrorCode::SnapshotNotFound => return Err(error),
                _ => {} // Deleted by this call, or expired.
            }
        }
        Ok(())
    }

    async fn all_snapshots(&self, ctx: &CallContext, bucket: &BucketAddress) -> Result<Vec<om::SnapshotInfo>, Error> {
        let mut all: Vec<om::SnapshotInfo> = Vec::new();
        loop {
            let (bucket, start_after) =
                (Some(bucket.clone()), all.last().map(|it| it.name.clone()).unwrap_or_default());
            let request = om::ListSnapshots { bucket, start_after, limit: LIST_LIMIT_MAX, ..Default::default() };
            let page = self.list_snapshots(ctx, request).await?;
            let is_last = !page.truncated || page.snapshots.is_empty();
            all.extend(page.snapshots);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Returns whether a bucket is replicated to the cluster with which this one is paired.
    async fn is_sent_within_pair(&self, ctx: &CallContext, bucket: &BucketAddress) -> Result<bool, Error> {
        let pair = self.remote_of(ctx, BucketAddress::default()).await?;
        Ok(pair.is_some() && pair == self.remote_of(ctx, bucket.clone()).await?)
    }

    async fn remote_of(&self, ctx: &CallContext, bucket: BucketAddress) -> Result<Option<String>, Error> {
        match self.get_site_status(ctx, om::GetSiteStatus { bucket: Some(bucket), ..Default::default() }).await {
            // The cluster is not paired.
            Err(error) if error.code == ErrorCode::InvalidArgument => Ok(None),
            status => Ok(status?.buckets.pop().map(|site| site.remote)),
        }
    }
}
