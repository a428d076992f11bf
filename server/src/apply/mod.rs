//! Makes a cluster's volumes, buckets, users, groups, access keys, policies and remotes match a file that declares them.
//!
//! `file` parses and validates the file, `plan` compares it with the cluster, and this module sends the changes.
//! Nothing that the file omits is changed or deleted.

mod buckets;
mod documents;
mod file;
mod identities;
mod plan;
mod sites;
mod startup;

use std::collections::BTreeMap;

use ozone_client::{CallContext, Client};
use ozone_common::{Error, ErrorCode, Result};

pub use self::file::Declarations;
pub use self::plan::Change;
use self::plan::{Planner, Request};
pub use self::startup::{ROOT_VARIABLES, Startup};

/// LIMIT: how often the changes are planned while other callers keep making some of them first.
const ATTEMPTS_MAX: usize = 5;

/// A cluster to which declarations are applied.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    /// A client with an admin's credentials.
    pub client: &'a Client,
    /// Returns the context of one request.
    pub context: &'a (dyn Fn() -> CallContext + Sync),
    /// The owner of a new volume or bucket that declares none. If empty, it is the caller.
    pub default_owner: &'a str,
    /// The setting `s3.storage_classes`, for lifecycle transitions.
    pub storage_classes: &'a BTreeMap<String, String>,
}

impl Declarations {
    /// Returns the changes that [`Self::apply`] would make.
    ///
    /// # Errors
    /// `InvalidArgument`, naming each declaration that the cluster's state rules out, or the error of a request.
    pub async fn plan(&self, target: Target<'_>) -> Result<Vec<Change>> {
        let mut planner = Planner::new(target);
        // ORDER: policies are attached before access keys exist, because a user without policies is unrestricted.
        planner.identities(self).await?;
        planner.access_keys(self).await?;
        planner.remotes(self).await?;
        planner.volumes_and_buckets(self).await?;
        planner.finish()
    }

    /// Makes the changes, and calls `report` after each one. Several callers may apply the same file at once.
    ///
    /// # Errors
    /// Fails like [`Self::plan`] before any change. If a request fails later, the reported changes remain, and another
    /// call makes the others.
    pub async fn apply(&self, target: Target<'_>, mut report: impl FnMut(Change)) -> Result<()> {
        let mut conflict = None;
        for _ in 0..ATTEMPTS_MAX {
            conflict = None;
            for change in self.plan(target).await? {
                match send(target, change.request.clone()).await.map_err(|error| error.context(&change)) {
                    Ok(()) => report(change),
                    Err(error) if is_conflict(&error) => conflict = Some(error),
                    Err(error) => return Err(error),
                }
            }
            if conflict.is_none() {
                break;
            }
        }
        conflict.map_or(Ok(()), Err)
    }
}

/// Returns whether another caller may have made the change after it was planned.
fn is_conflict(error: &Error) -> bool {
    use ErrorCode::{BucketAlreadyExists, EntityNotFound, QuotaExceeded, VolumeAlreadyExists};
    matches!(error.code, VolumeAlreadyExists | BucketAlreadyExists | EntityNotFound | QuotaExceeded)
}

async fn send(target: Target<'_>, request: Request) -> Result<()> {
    let (client, ctx) = (target.client, &(target.context)());
    match request {
        Request::PutPolicy(request) => client.put_policy(ctx, request).await.map(drop),
        Request::ChangeIdentity(request) => client.change_identity(ctx, request).await.map(drop),
        Request::PutAccessKey(request) => client.put_access_key(ctx, request).await.map(drop),
        Request::CreateVolume(request) => client.create_volume(ctx, request).await.map(drop),
        Request::UpdateVolume(request) => client.update_volume(ctx, request).await.map(drop),
        Request::CreateBucket(request) => client.create_bucket(ctx, request).await.map(drop),
        Request::UpdateBucket(request) => client.update_bucket(ctx, request).await.map(drop),
        Request::SetReplication(request) => client.set_bucket_replication(ctx, request).await.map(drop),
        Request::PutRemote(request) => client.put_remote(ctx, request).await.map(drop),
        Request::PutSetting(request) => client.put_setting(ctx, request).await.map(drop),
    }
}
