//! Read-only handlers: file status, listings, block locations, summaries and access checks.

use futures::{StreamExt, TryStreamExt};
use ozone_client::fs::Summary;
use ozone_client::fs::path::Place;
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::om::v1::{AclObject, BucketAddress, CheckAccess};
use ozone_common::ErrorCode;

use super::admin::storage_policy as policy_with_id;
use super::locate::BLOCKS_MAX;
use super::{Call, HOT, describe, describe_named};
use crate::error::{Answer, Fault};
use crate::hadoop::{
    Bool, CheckAccessRequest, ContentSummary, ContentSummaryResponse, DirectoryListing, FileStatusResponse,
    GetBlockLocationsRequest, GetBlockLocationsResponse, GetListingRequest, GetListingResponse,
    GetPreferredBlockSizeResponse, GetStoragePolicyResponse, QuotaUsage, QuotaUsageResponse, Src, Void,
};

/// LIMIT: maximum number of entries in one page of a listing.
const PAGE: u32 = 1000;
/// LIMIT: maximum number of concurrent replica lookups for one page of a listing.
const LOCATED_AT_ONCE: usize = 8;
/// The value that means "no quota", which is -1 in Java.
const NONE: u64 = u64::MAX;
/// Bits of `mode` in `checkAccess`.
const READ: u32 = 4;
const WRITE: u32 = 2;

/// Returns the status of a path. If the path does not exist, the response has no status and is not an error.
pub async fn file_info(call: &Call, request: Src) -> Answer<FileStatusResponse> {
    let place = call.place(&request.src)?;
    match call.fs.status(&call.ctx, &place).await {
        Ok(status) => {
            call.check_number(&request.src, &status)?;
            if !status.is_directory {
                call.gateway.inodes.seen(status.content, &place);
            }
            Ok(FileStatusResponse { fs: Some(describe_named(&status)) })
        }
        Err(error) => match Fault::at(error.clone(), &request.src) {
            // As in HDFS, a path with a file as an ancestor is an error.
            _ if error.code == ErrorCode::NotADirectory => Err(Fault::at(error, &request.src)),
            fault if fault == Fault::missing(&request.src) => Ok(FileStatusResponse { fs: None }),
            fault => Err(fault),
        },
    }
}

pub async fn located_file_info(call: &Call, request: Src) -> Answer<FileStatusResponse> {
    let place = call.place(&request.src)?;
    let Some(status) = call.fs.look(&call.ctx, &place).await? else { return Ok(FileStatusResponse { fs: None }) };
    call.check_number(&request.src, &status)?;
    let mut fs = describe_named(&status);
    if !status.is_directory {
        fs.locations = Some(call.all_blocks(&place, &status).await);
    }
    Ok(FileStatusResponse { fs: Some(fs) })
}

pub async fn listing(call: &Call, request: GetListingRequest) -> Answer<GetListingResponse> {
    let GetListingRequest { src, start_after, need_location } = request;
    let place = call.checked_place(&src).await?;
    let page = match call.fs.list(&call.ctx, &place, &start_after, PAGE).await {
        Ok(page) => page,
        Err(error) => match Fault::at(error, &src) {
            fault if fault == Fault::missing(&src) => return Ok(GetListingResponse { dir_list: None }),
            fault => return Err(fault),
        },
    };
    let (place, count) = (&place, page.entries.len());
    let entry = |status: FileStatus| async move {
        let mut entry = describe(&status);
        if need_location && !status.is_directory {
            let at = if status.name.is_empty() { place.clone() } else { place.join(&status.name)? };
            entry.locations = Some(call.all_blocks(&at, &status).await);
        }
        Ok::<_, Fault>(entry)
    };
    let (mut partial_listing, mut blocks) = (Vec::with_capacity(count), 0);
    let mut entries = futures::stream::iter(page.entries).map(entry).buffered(LOCATED_AT_ONCE);
    while let Some(entry) = entries.try_next().await? {
        blocks += entry.locations.as_ref().map_or(0, |locations| locations.blocks.len() as u64);
        partial_listing.push(entry);
        if blocks >= BLOCKS_MAX {
            break;
        }
    }
    // The number of remaining entries is unknown. Clients only check whether it is zero.
    let remaining_entries = (page.more || partial_listing.len() < count).into();
    Ok(GetListingResponse { dir_list: Some(DirectoryListing { partial_listing, remaining_entries }) })
}

pub async fn block_locations(call: &Call, request: GetBlockLocationsRequest) -> Answer<GetBlockLocationsResponse> {
    let GetBlockLocationsRequest { src, offset, length } = request;
    let place = call.place(&src)?;
    // Fetch and cache the real block locations too, so that the following read needs no OM call.
    let found = call.fs.locate(&call.ctx, &place, offset, length).await.map_err(|error| Fault::at(error, &src))?;
    let info = found.info.clone().unwrap_or_default();
    let status = FileStatus::from(info.clone());
    call.check_number(&src, &status)?;
    let locations = Some(call.blocks(&place, &status, &found.blocks, offset, length));
    if let Place::In(bucket, path) = &place {
        let name = (call.user.to_string(), bucket.volume.clone(), bucket.bucket.clone(), path.clone(), info.content);
        call.gateway.remember(name, found.into());
    }
    Ok(GetBlockLocationsResponse { locations })
}

async fn summary(call: &Call, path: &str) -> Answer<Summary> {
    let place = call.checked_place(path).await?;
    call.fs.summary(&call.ctx, &place).await.map_err(|error| Fault::at(error, path))
}

pub async fn content_summary(call: &Call, request: Src) -> Answer<ContentSummaryResponse> {
    let Summary { used, quota_names, quota_bytes } = summary(call, &request.src).await?;
    let summary = ContentSummary {
        length: used.length,
        file_count: used.files,
        directory_count: used.directories,
        quota: quota_names.unwrap_or(NONE),
        space_consumed: used.space_consumed,
        space_quota: quota_bytes.unwrap_or(NONE),
    };
    Ok(ContentSummaryResponse { summary })
}

pub async fn quota_usage(call: &Call, request: Src) -> Answer<QuotaUsageResponse> {
    let Summary { used, quota_names, quota_bytes } = summary(call, &request.src).await?;
    let usage = QuotaUsage {
        file_and_directory_count: used.files + used.directories,
        quota: quota_names.unwrap_or(NONE),
        space_consumed: used.space_consumed,
        space_quota: quota_bytes.unwrap_or(NONE),
    };
    Ok(QuotaUsageResponse { usage })
}

pub async fn block_size(call: &Call, request: Src) -> Answer<GetPreferredBlockSizeResponse> {
    let place = call.place(&request.src)?;
    Ok(GetPreferredBlockSizeResponse { bsize: call.status(&place, &request.src).await?.block_size })
}

pub async fn is_closed(call: &Call, request: Src) -> Answer<Bool> {
    let place = call.place(&request.src)?;
    let status = call.status(&place, &request.src).await?;
    match status.is_directory {
        true => Err(Fault::not_a_file(&request.src)),
        false => Ok(Bool { result: status.lease == 0 }),
    }
}

/// Does nothing, because every read already sees all previously acknowledged changes.
pub async fn msync(_: &Call, _: Void) -> Answer<Void> {
    Ok(Void {})
}

/// Checks access against the OM's native ACLs. These have no execute permission, so execute access is granted if the
/// caller may see the path.
pub async fn check_access(call: &Call, request: CheckAccessRequest) -> Answer<Void> {
    let CheckAccessRequest { path, mode } = request;
    let place = call.place(&path)?;
    call.status(&place, &path).await?;
    let object = match place {
        Place::Top => None,
        Place::Volume(volume) => Some(AclObject { volume, ..AclObject::default() }),
        Place::In(BucketAddress { volume, bucket }, key) => Some(AclObject { volume, bucket, key, prefix: false }),
    };
    let check = CheckAccess { object, read: mode & READ != 0, write: mode & WRITE != 0 };
    call.fs.client().check_access(&call.ctx, check).await.map_err(|error| Fault::at(error, &path))?;
    Ok(Void {})
}

/// Checks that the path exists and returns an empty response. This serves the queries for encryption zones and erasure
/// coding policies, which are bucket properties that need no client support.
pub async fn nothing_at(call: &Call, request: Src) -> Answer<Void> {
    let place = call.place(&request.src)?;
    call.status(&place, &request.src).await?;
    Ok(Void {})
}

pub async fn storage_policy(call: &Call, request: Src) -> Answer<GetStoragePolicyResponse> {
    let place = call.place(&request.src)?;
    call.status(&place, &request.src).await?;
    Ok(GetStoragePolicyResponse { storage_policy: policy_with_id(HOT) })
}
