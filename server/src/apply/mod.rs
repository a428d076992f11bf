//! Makes a cluster's volumes, buckets, tenants, users, groups, access keys, policies, remotes and bindings to Ranger
//! match a file that declares them.
//!
//! `file` parses and validates the file, `plan` compares it with the cluster, and this module sends the changes.
//! Nothing that the file omits is changed or deleted. `export` writes such a file from a cluster.

mod acls;
mod bindings;
mod buckets;
mod documents;
mod export;
mod file;
mod identities;
mod keys;
mod plan;
mod s3_access;
mod schedules;
mod sites;
mod startup;
mod tenants;
mod volumes;

use std::collections::BTreeMap;

use ozone_client::proto::om::v1::BindRanger;
use ozone_client::{CallContext, Client};
use ozone_common::{Error, ErrorCode, Result};

pub use self::export::Export;
pub use self::file::Declarations;
pub use self::plan::{Change, policy_warnings};
use self::plan::{Planner, Request};
pub use self::schedules::describe_schedule;
pub use self::startup::{ROOT_VARIABLES, Startup};
use self::volumes::Stage;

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
        let buckets = planner.current_buckets(self).await?;
        // ORDER: a tenant needs its volume, and the access keys of its users need the tenant.
        planner.volumes(self, &buckets, Stage::Tenants).await?;
        let assigned = planner.tenant_users(self).await?;
        planner.access_keys(self, &assigned).await?;
        planner.remotes(self).await?;
        planner.volumes(self, &buckets, Stage::BeforeBuckets).await?;
        // ORDER: a new bucket is never unbound, and an existing one has its declared permissions before it changes.
        let bound = if self.bindings.is_empty() { BTreeMap::new() } else { bindings::read(target).await? };
        let is_early = |name: &str, request: &BindRanger| request.binding.is_some() && !buckets.contains_key(name);
        planner.bindings(self, &bound, is_early);
        planner.buckets(self, &buckets).await?;
        planner.bindings(self, &bound, |name, request| !is_early(name, request));
        planner.volumes(self, &buckets, Stage::AfterBuckets).await?;
        // ORDER: the rules come last, so that an unreachable remote holds back no other kind of change.
        for (path, bucket) in &self.buckets {
            planner.site_rules(("bucket", path), bucket, buckets.get(path), &self.remotes).await?;
        }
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
    use ErrorCode::{BucketAlreadyExists, EntityNotFound, QuotaExceeded, SecretAlreadyExists, VolumeAlreadyExists};
    matches!(
        error.code,
        VolumeAlreadyExists | BucketAlreadyExists | SecretAlreadyExists | EntityNotFound | QuotaExceeded
    )
}

async fn send(target: Target<'_>, request: Request) -> Result<()> {
    let client = target.client;
    let ctx = &(target.context)();
    match request {
        Request::PutPolicy(request) => client.put_policy(ctx, request).await.map(drop),
        Request::ChangeIdentity(request) => client.change_identity(ctx, request).await.map(drop),
        Request::PutAccessKey(request) => client.put_access_key(ctx, request).await.map(drop),
        Request::SetKeyExpiry(request) => client.set_key_expiry(ctx, request).await.map(drop),
        Request::ChangeUser(request) => client.change_user(ctx, request).await.map(drop),
        Request::ChangeTenantUser(request) => client.change_tenant_user(ctx, request).await.map(drop),
        Request::ChangeAcl(request) => client.change_acl(ctx, request).await.map(drop),
        Request::CreateVolume(request) => client.create_volume(ctx, request).await.map(drop),
        Request::UpdateVolume(request) => client.update_volume(ctx, request).await.map(drop),
        Request::CreateBucket(request) => client.create_bucket(ctx, request).await.map(drop),
        Request::UpdateBucket(request) => client.update_bucket(ctx, request).await.map(drop),
        Request::SetReplication(request) => client.set_bucket_replication(ctx, request).await.map(drop),
        Request::SetSchedule(request) => client.set_snapshot_schedule(ctx, request).await.map(drop),
        Request::BindRanger(request) => client.bind_ranger(ctx, request).await.map(drop),
        Request::PutRemote(request) => client.put_remote(ctx, request).await.map(drop),
        Request::PutSetting(request) => client.put_setting(ctx, request).await.map(drop),
    }
}
