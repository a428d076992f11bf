//! Read-only handlers: file status, block locations, summaries and access checks.

use ozone_client::fs::path::{ALL_VOLUMES, ResolvedPath};
use ozone_client::fs::{Inode, Summary};
use ozone_client::proto::om::v1::{BucketAddress, ListOpenFiles};
use ozone_common::ErrorCode;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::replication::Replication;

use super::policies::ec_policy;
use super::{Call, READ, tmp, to_unnamed_hdfs_status};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::{
    Bool, CheckAccessRequest, ContentSummary, ContentSummaryResponse, FileStatus, FileStatusResponse,
    GetBlockLocationsRequest, GetBlockLocationsResponse, GetPreferredBlockSizeResponse, ListOpenFilesRequest,
    ListOpenFilesResponse, OpenFileEntry, QuotaUsage, QuotaUsageResponse, Src, Void,
};

/// The value that means "no quota", which is -1 in Java.
const NO_QUOTA: u64 = u64::MAX;

/// Returns the status of a path. If the path does not exist, the response has no status and is not an error.
pub async fn file_info(call: &Call, request: Src) -> HdfsResult<FileStatusResponse> {
    let location = call.resolve(&request.src).await?;
    match call.fs.inode(&call.ctx, &location).await {
        Ok(status) => {
            call.check_inode(&request.src, &status)?;
            call.gateway.inodes.record(&status, &location);
            Ok(FileStatusResponse { fs: Some(to_unnamed_hdfs_status(status)) })
        }
        Err(error) => match HdfsError::with_path(error.clone(), &request.src) {
            // As in HDFS, a path with a file as an ancestor is an error.
            _ if error.code == ErrorCode::NotADirectory => Err(HdfsError::with_path(error, &request.src)),
            fault if fault == HdfsError::not_found(&request.src) => Ok(FileStatusResponse { fs: None }),
            fault => Err(fault),
        },
    }
}

pub async fn located_file_info(call: &Call, request: Src) -> HdfsResult<FileStatusResponse> {
    let location = call.resolve(&request.src).await?;
    let mut status = call.fs.try_inode(&call.ctx, &location).await?;
    if call.settle_for_read(&location, status.as_ref().map_or(0, |status| status.lease)).await? {
        status = call.fs.try_inode(&call.renewed_context(), &location).await?;
    }
    let Some(status) = status else { return Ok(FileStatusResponse { fs: None }) };
    call.check_inode(&request.src, &status)?;
    let locations = if status.is_directory { None } else { Some(call.all_blocks(&location, &status).await) };
    // A client that gets an erasure coding policy with the locations would read the blocks as stripes.
    Ok(FileStatusResponse { fs: Some(FileStatus { locations, ec_policy: None, ..to_unnamed_hdfs_status(status) }) })
}

pub async fn block_locations(call: &Call, request: GetBlockLocationsRequest) -> HdfsResult<GetBlockLocationsResponse> {
    let GetBlockLocationsRequest { src, offset, length } = request;
    let location = call.resolve(&src).await?;
    // Fetch and cache the real block locations too, so that the following read needs no OM call.
    let found =
        call.locate_flushed(&location, offset, length).await.map_err(|error| HdfsError::with_path(error, &src))?;
    // A later failure of the read itself would reach the user only as a missing block.
    ozone_client::read::check_readable(&found).map_err(|error| HdfsError::with_path(error, &src))?;
    let status = Inode::from(found.info.clone().unwrap_or_default());
    call.check_inode(&src, &status)?;
    let locations = Some(call.blocks(&location, &status, &found.blocks, offset, length));
    if let ResolvedPath::In(bucket, path) = location {
        let cache_key = (call.user.to_string(), bucket.volume, bucket.bucket, path, status.content);
        call.gateway.cache_locations(cache_key, found.into());
    }
    Ok(GetBlockLocationsResponse { locations })
}

async fn summary(call: &Call, path: &str) -> HdfsResult<Summary> {
    let location = call.resolve(path).await?;
    call.fs.summary(&call.ctx, &location).await.map_err(|error| HdfsError::with_path(error, path))
}

pub async fn content_summary(call: &Call, request: Src) -> HdfsResult<ContentSummaryResponse> {
    let Summary { used, quota_names, quota_bytes } = summary(call, &request.src).await?;
    let summary = ContentSummary {
        length: used.length,
        file_count: used.files,
        directory_count: used.directories,
        quota: quota_names.unwrap_or(NO_QUOTA),
        space_consumed: used.space_consumed,
        space_quota: quota_bytes.unwrap_or(NO_QUOTA),
        snapshot_space_consumed: Some(used.snapshot_space),
        // HDFS names a policy for every file, but only for a directory that has one.
        erasure_coding_policy: Some(
            match Replication::from_number(used.erasure_coding).ok().and_then(Replication::scheme) {
                Some(scheme) => ec_policy(scheme).name,
                None => if used.directories == 0 { "Replicated" } else { "" }.to_owned(),
            },
        ),
    };
    Ok(ContentSummaryResponse { summary })
}

pub async fn quota_usage(call: &Call, request: Src) -> HdfsResult<QuotaUsageResponse> {
    let Summary { used, quota_names, quota_bytes } = summary(call, &request.src).await?;
    let usage = QuotaUsage {
        file_and_directory_count: used.files + used.directories,
        quota: quota_names.unwrap_or(NO_QUOTA),
        space_consumed: used.space_consumed,
        space_quota: quota_bytes.unwrap_or(NO_QUOTA),
    };
    Ok(QuotaUsageResponse { usage })
}

pub async fn block_size(call: &Call, request: Src) -> HdfsResult<GetPreferredBlockSizeResponse> {
    let location = call.resolve(&request.src).await?;
    Ok(GetPreferredBlockSizeResponse { bsize: call.status(&location, &request.src).await?.block_size })
}

pub async fn is_closed(call: &Call, request: Src) -> HdfsResult<Bool> {
    let location = call.resolve(&request.src).await?;
    let status = call.status(&location, &request.src).await?;
    match status.is_directory {
        true => Err(HdfsError::not_a_file(&request.src)),
        false => Ok(Bool { result: status.lease == 0 }),
    }
}

/// Returns the path of a bucket's root at the caller's endpoint, which is empty for `/`.
fn bucket_path(call: &Call, bucket: &BucketAddress) -> HdfsResult<String> {
    Ok(match call.fs.find("/")? {
        ResolvedPath::In(root, _) if root == *bucket => String::new(),
        ResolvedPath::Top if matches!(tmp::own_root(call), ResolvedPath::In(own, _) if own == *bucket) => "/tmp".into(),
        ResolvedPath::Top => format!("/{}/{}", bucket.volume, bucket.bucket),
        _ => format!("{ALL_VOLUMES}/{}/{}", bucket.volume, bucket.bucket),
    })
}

/// Returns the root of the tree within which a path can be renamed, which is its bucket. The path need not exist.
pub async fn enclosing_root(call: &Call, request: Src) -> HdfsResult<Src> {
    let root = match call.resolve(&request.src).await? {
        ResolvedPath::In(bucket, _) => bucket_path(call, &bucket)?,
        _ => String::new(),
    };
    Ok(Src { src: if root.is_empty() { "/".into() } else { root } })
}

/// Lists the open files at or below a path. An entry's ID is its lease, as in the status that its writer has.
pub async fn open_files(call: &Call, request: ListOpenFilesRequest) -> HdfsResult<ListOpenFilesResponse> {
    const ALL_OPEN_FILES: u32 = 1;
    let src = request.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
    let ResolvedPath::In(bucket, directory) = call.resolve(src).await? else {
        return Err(HdfsError::new(
            Exception::Unsupported,
            format!("{src}: open files are listed only within a bucket"),
        ));
    };
    let root = bucket_path(call, &bucket)?;
    let mut lease_after = request.id;
    let mut entries = Vec::new();
    // No open file blocks a decommission.
    let mut has_more = request.types.is_empty() || request.types.contains(&ALL_OPEN_FILES);
    // An empty page would end the client's listing.
    while has_more && entries.is_empty() {
        let list = ListOpenFiles { bucket: Some(bucket.clone()), bucket_after: 0, lease_after, limit: LIST_LIMIT_MAX };
        let page = call.fs.client().list_open_files(&call.ctx, list).await?;
        has_more = page.truncated;
        for file in page.files {
            lease_after = file.lease;
            if directory.is_empty() || matches!(file.path.strip_prefix(&directory[..]), Some([] | [b'/', ..])) {
                let path = format!("{root}/{}", String::from_utf8_lossy(&file.path));
                entries.push(OpenFileEntry { id: file.lease, path, client_name: file.holder, ..Default::default() });
            }
        }
    }
    Ok(ListOpenFilesResponse { entries, has_more })
}

/// Does nothing, because every read already sees all previously acknowledged changes.
pub async fn msync(_: &Call, _: Void) -> HdfsResult<Void> {
    Ok(Void {})
}

pub async fn check_access(call: &Call, request: CheckAccessRequest) -> HdfsResult<Void> {
    let CheckAccessRequest { path, mode } = request;
    let location = call.resolve(&path).await?;
    call.status(&location, &path).await?;
    call.require(&location, &path, mode).await?;
    Ok(Void {})
}

/// Checks that the caller may read the path, and returns an empty response. This serves the queries for encryption
/// zones, which are bucket properties that need no client support.
pub async fn check_readable(call: &Call, request: Src) -> HdfsResult<Void> {
    check_access(call, CheckAccessRequest { path: request.src, mode: READ }).await
}

/// Checks that the path exists.
pub async fn check_exists(call: &Call, request: Src) -> HdfsResult<Void> {
    let location = call.resolve(&request.src).await?;
    call.status(&location, &request.src).await?;
    Ok(Void {})
}
