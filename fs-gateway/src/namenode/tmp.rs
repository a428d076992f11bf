//! `/tmp` at an endpoint whose root has all volumes. As in Apache Ozone, it is the caller's own bucket in the volume
//! `tmp`, which is named by the MD5 of the user name. The volume's other buckets keep their paths if they belong to the
//! caller or an admin. The owner of any other bucket could read the files that others write to it.

use bytes::Bytes;
use ozone_client::fs::Inode;
use ozone_client::fs::path::{ALL_VOLUMES, ResolvedPath};
use ozone_client::proto::om::v1::{BucketAddress, DescribeUser, ListBuckets};
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::name::BucketName;
use ozone_common::{Error, ErrorCode};
use ozone_md5::md5;

use super::Call;

const VOLUME: &str = "tmp";

/// Returns whether `path`, whose literal meaning is `location`, is `/tmp` or below it.
pub(super) fn contains(call: &Call, path: &str, location: &ResolvedPath) -> bool {
    let (ResolvedPath::Volume(volume) | ResolvedPath::In(BucketAddress { volume, .. }, _)) = location else {
        return false;
    };
    volume == VOLUME && !path.starts_with(ALL_VOLUMES) && call.fs.find("/") == Ok(ResolvedPath::Top)
}

/// Returns whether `path` is `/tmp` itself.
pub(super) fn is_top(call: &Call, path: &str) -> bool {
    path.trim_matches('/') == VOLUME && call.fs.find("/") == Ok(ResolvedPath::Top)
}

fn root_of(bucket: String) -> ResolvedPath {
    ResolvedPath::In(BucketAddress { volume: VOLUME.into(), bucket }, Bytes::new())
}

pub(super) fn own_root(call: &Call) -> ResolvedPath {
    root_of(hex::encode(md5(call.user.as_bytes())))
}

/// Returns whether a bucket belongs to the caller or an admin, or `None` if it does not exist.
async fn is_trusted(call: &Call, address: &BucketAddress) -> Result<Option<bool>, Error> {
    match call.fs.bucket(&call.ctx, address).await {
        Ok(bucket) => is_trusted_owner(call, bucket.owner).await.map(Some),
        Err(Error { code: ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn is_trusted_owner(call: &Call, user: String) -> Result<bool, Error> {
    // Only admins control a bucket without an owner.
    Ok(user.is_empty()
        || *user == *call.user
        || call.fs.client().describe_user(&call.ctx, DescribeUser { user }).await?.admin)
}

/// Returns the location of a path that [`contains`] accepts.
pub(super) async fn resolve(call: &Call, literal: ResolvedPath) -> Result<ResolvedPath, Error> {
    let own = own_root(call);
    let fs = &call.fs;
    let ctx = &call.ctx;
    if let ResolvedPath::In(address, _) = &own
        && is_trusted(call, address).await? == Some(false)
    {
        let text = format!(
            "cannot use /tmp: its bucket `/{VOLUME}/{}` belongs to another user; ask an admin to delete that bucket",
            address.bucket
        );
        return Err(Error::new(ErrorCode::PermissionDenied, text));
    }
    let ResolvedPath::In(bucket, rest) = &literal else {
        let is_own = fs.try_status(ctx, &own).await?.is_some() || other_buckets(call, b"", 1).await?.is_empty();
        return Ok(if is_own { own } else { literal });
    };
    let is_bucket = BucketName::new(bucket.bucket.as_str()).is_ok()
        && match is_trusted(call, bucket).await {
            Err(error) if error.code == ErrorCode::PermissionDenied => false,
            found => found? == Some(true),
        };
    // A new bucket must not take the place of an existing entry.
    let entry = own.join(bucket.bucket.as_bytes())?;
    if is_bucket && fs.try_status(ctx, &entry).await?.is_none() {
        return Ok(literal);
    }
    if rest.is_empty() { Ok(entry) } else { entry.join(rest) }
}

/// Returns up to `limit` visible and trusted buckets after the name `after` that are no user's own.
async fn other_buckets(call: &Call, after: &[u8], limit: usize) -> Result<Vec<Inode>, Error> {
    let start_after = String::from_utf8_lossy(after).into_owned();
    let mut found = Vec::new();
    let mut request = ListBuckets { volume: VOLUME.into(), start_after, limit: LIST_LIMIT_MAX, ..Default::default() };
    loop {
        let page = match call.fs.client().list_buckets(&call.ctx, request.clone()).await {
            Err(Error { code: ErrorCode::VolumeNotFound | ErrorCode::PermissionDenied, .. }) => return Ok(found),
            page => page?,
        };
        for bucket in page.buckets {
            let name = bucket.address.unwrap_or_default().bucket;
            request.start_after.clone_from(&name);
            if found.len() < limit
                && !hex::decode(&name).is_ok_and(|digest| digest.len() == 16)
                && is_trusted_owner(call, bucket.owner).await?
            {
                match call.fs.try_inode(&call.ctx, &root_of(name.clone())).await {
                    Err(error) if error.code == ErrorCode::PermissionDenied => {}
                    root => found.extend(root?.map(|root| root.with_name(name.into()))),
                }
            }
        }
        if !page.truncated || found.len() == limit {
            return Ok(found);
        }
    }
}

/// Returns a page of `/tmp`, and whether more entries follow.
pub(super) async fn list(call: &Call, after: &[u8], limit: u32) -> Result<(Vec<Inode>, bool), Error> {
    let (mut entries, more) = match call.fs.list_inodes(&call.ctx, &own_root(call), after, limit).await {
        Err(error) if error.code == ErrorCode::BucketNotFound => Default::default(),
        page => page?,
    };
    entries.extend(other_buckets(call, after, limit as usize + 1).await?);
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    entries.dedup_by(|a, b| a.name == b.name);
    let more = more || entries.len() > limit as usize;
    entries.truncate(limit as usize);
    Ok((entries, more))
}
