//! Handlers that list directories page by page: `getListing` and `getBatchedListing`.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use ozone_client::fs::Inode;
use ozone_client::fs::path::ResolvedPath;
use ozone_client::proto::common::v1::LocatedBlock as StoredBlock;
use ozone_common::Error;
use ozone_md5::md5;
use prost::Message;

use super::locate::BLOCKS_MAX;
use super::{Call, tmp, to_hdfs_status};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::{
    self, BatchedDirectoryListing, DirectoryListing, GetBatchedListingRequest, GetBatchedListingResponse,
    GetListingRequest, GetListingResponse, RemoteException,
};
use crate::state::inodes::parse_inode_path;

/// LIMIT: maximum number of entries in one page of a listing.
const PAGE_SIZE: u32 = 1000;
/// LIMIT: maximum number of concurrent replica lookups for a page that the OM listed without blocks.
const CONCURRENT_LOOKUPS_MAX: usize = 8;
/// LIMIT: maximum number of paths in a batched listing. This is the default of HDFS.
const PATHS_MAX: usize = 100;

/// The position at which a batched listing continues. Clients pass it back without parsing it.
#[derive(Message)]
struct BatchPosition {
    /// The MD5 of the request's paths.
    #[prost(bytes = "bytes", tag = "1")]
    paths_md5: Bytes,
    /// The index of the path to continue with.
    #[prost(uint32, tag = "2")]
    index: u32,
    /// The last name that was listed of that path, or empty to list it from the start.
    #[prost(bytes = "bytes", tag = "3")]
    after: Bytes,
}

/// A [`GetListingResponse`] whose listing is already encoded.
#[derive(Message)]
pub struct EncodedListingResponse {
    #[prost(bytes = "vec", optional, tag = "1")]
    dir_list: Option<Vec<u8>>,
}

/// Encodes a [`DirectoryListing`] entry by entry. Encoding the whole message would need all entries in memory, and
/// would compute their lengths once for each enclosing message.
fn encode_listing(inodes: Vec<Inode>, more: bool) -> Vec<u8> {
    const PARTIAL_LISTING_TAG: u32 = 1;
    const TYPICAL_ENTRY_BYTES: usize = 128;
    let mut encoded = Vec::with_capacity(inodes.len() * TYPICAL_ENTRY_BYTES);
    for inode in inodes {
        prost::encoding::message::encode(PARTIAL_LISTING_TAG, &to_hdfs_status(inode), &mut encoded);
    }
    encoded.extend(DirectoryListing { partial_listing: Vec::new(), remaining_entries: more.into() }.encode_to_vec());
    encoded
}

/// Converts the result of listing `src`. Returns `None` if the path does not exist.
fn existing<T>(listed: Result<T, Error>, src: &str) -> HdfsResult<Option<T>> {
    match listed.map_err(|error| HdfsError::with_path(error, src)) {
        Err(fault) if fault == HdfsError::not_found(src) => Ok(None),
        listed => listed.map(Some),
    }
}

/// Returns the number of block locations in an entry.
fn block_count(entry: &hadoop::FileStatus) -> u64 {
    entry.locations.as_ref().map_or(0, |locations| locations.blocks.len() as u64)
}

/// Returns at most `limit` entries of `src` that follow the name `after`, or `None` if the path does not exist.
async fn page(
    call: &Call,
    src: &str,
    after: &[u8],
    limit: u32,
    need_location: bool,
) -> HdfsResult<Option<DirectoryListing>> {
    let location = &call.resolve(src).await?;
    // The real replicas matter only if there are several gateways to choose from.
    let listed = if tmp::is_top(call, src) {
        Box::pin(tmp::list(call, after, limit)).await.map(|(inodes, more)| (inodes, None, more))
    } else if need_location && call.gateway.topology.has_others() {
        let page = call.fs.list_located(&call.ctx, location, after, limit).await;
        page.map(|page| (page.entries, page.blocks, page.more))
    } else {
        let page = call.fs.list_inodes(&call.ctx, location, after, limit).await;
        page.map(|(inodes, more)| (inodes, None, more))
    };
    let Some((inodes, stored, more)) = existing(listed, src)? else { return Ok(None) };
    let count = inodes.len();
    let partial_listing = match need_location {
        true => located_entries(call, location, inodes, stored).await?,
        false => inodes.into_iter().map(to_hdfs_status).collect(),
    };
    // The number of remaining entries is unknown. Clients only check whether it is zero.
    let remaining_entries = (more || partial_listing.len() < count).into();
    Ok(Some(DirectoryListing { partial_listing, remaining_entries }))
}

/// Converts the entries of `directory` and adds their block locations. Stops once they have [`BLOCKS_MAX`] blocks.
/// `stored` has the real blocks of each entry. Without it, each file is looked up.
async fn located_entries(
    call: &Call,
    directory: &ResolvedPath,
    inodes: Vec<Inode>,
    stored: Option<Vec<Vec<StoredBlock>>>,
) -> HdfsResult<Vec<hadoop::FileStatus>> {
    let entry = |status: Inode, stored: Option<Vec<StoredBlock>>| async move {
        let mut locations = None;
        if !status.is_directory {
            let location = if status.name.is_empty() { directory.clone() } else { directory.join(&status.name)? };
            locations = Some(match stored {
                Some(stored) => call.blocks(&location, &status, &stored, 0, status.length),
                None => call.all_blocks(&location, &status).await,
            });
        }
        Ok::<_, HdfsError>(hadoop::FileStatus { locations, ..to_hdfs_status(status) })
    };
    let mut located = Vec::with_capacity(inodes.len());
    let mut blocks = 0;
    let mut stored = stored.unwrap_or_default().into_iter();
    let entries = futures::stream::iter(inodes).map(|status| entry(status, stored.next()));
    let mut entries = entries.buffered(CONCURRENT_LOOKUPS_MAX);
    while let Some(entry) = entries.try_next().await? {
        blocks += block_count(&entry);
        located.push(entry);
        if blocks >= BLOCKS_MAX {
            break;
        }
    }
    Ok(located)
}

/// Returns the name after which a page starts. Hadoop's NFS gateway sends the entry's inode path instead of its name.
async fn start_name(call: &Call, start_after: Bytes) -> HdfsResult<Bytes> {
    let Some(path) = std::str::from_utf8(&start_after).ok().filter(|path| parse_inode_path(path).is_some()) else {
        return Ok(start_after);
    };
    match call.resolve(path).await {
        Ok(location) => Ok(Bytes::copy_from_slice(location.name())),
        Err(error) if error.exception == Exception::FileNotFound => {
            Err(HdfsError::new(Exception::StartAfterNotFound, format!("Can't find startAfter {path}")))
        }
        Err(error) => Err(error),
    }
}

pub async fn listing(call: &Call, request: GetListingRequest) -> HdfsResult<GetListingResponse> {
    let GetListingRequest { src, start_after, need_location } = request;
    let after = start_name(call, start_after).await?;
    Ok(GetListingResponse { dir_list: page(call, &src, &after, PAGE_SIZE, need_location).await? })
}

/// Returns the same bytes as [`listing`], but uses less CPU time for a page without block locations. That is the common
/// RPC, so it has its own path. WebHDFS and batched listings need the decoded entries.
pub async fn encoded_listing(call: &Call, request: GetListingRequest) -> HdfsResult<EncodedListingResponse> {
    if request.need_location || tmp::is_top(call, &request.src) {
        let page = listing(call, request).await?.dir_list;
        return Ok(EncodedListingResponse { dir_list: page.map(|page| page.encode_to_vec()) });
    }
    let after = start_name(call, request.start_after).await?;
    let listed = call.fs.list_inodes(&call.ctx, &call.resolve(&request.src).await?, &after, PAGE_SIZE).await;
    let dir_list = existing(listed, &request.src)?.map(|(inodes, more)| encode_listing(inodes, more));
    Ok(EncodedListingResponse { dir_list })
}

/// Lists several paths, one after the other, until the page is full. A path that cannot be listed gets its own error.
pub async fn batched_listing(call: &Call, request: GetBatchedListingRequest) -> HdfsResult<GetBatchedListingResponse> {
    let GetBatchedListingRequest { paths, start_after, need_location } = request;
    let invalid = |text: String| HdfsError::new(Exception::IllegalArgument, text);
    if paths.len() > PATHS_MAX {
        return Err(invalid(format!("Too many source paths ({} > {PATHS_MAX})", paths.len())));
    }
    let paths_md5 = Bytes::copy_from_slice(&md5(paths.join("\0").as_bytes()));
    let mut position = match start_after.is_empty() {
        true => BatchPosition { paths_md5, ..BatchPosition::default() },
        false => BatchPosition::decode(start_after)
            .ok()
            .filter(|position| position.paths_md5 == paths_md5)
            .ok_or_else(|| invalid("startAfter is not from a batched listing of these paths".into()))?,
    };
    let mut listings = Vec::new();
    let mut limit = PAGE_SIZE;
    let mut blocks = 0;
    while let Some(src) = paths.get(position.index as usize).filter(|_| limit > 0 && blocks < BLOCKS_MAX) {
        let mut listing = BatchedDirectoryListing { parent_idx: position.index, ..BatchedDirectoryListing::default() };
        let missing = || HdfsError::new(Exception::FileNotFound, format!("Path {src} does not exist"));
        let after = std::mem::take(&mut position.after);
        match page(call, src, &after, limit, need_location).await.and_then(|page| page.ok_or_else(missing)) {
            Ok(DirectoryListing { partial_listing, remaining_entries }) => {
                limit = limit.saturating_sub(partial_listing.len() as u32);
                blocks += partial_listing.iter().map(block_count).sum::<u64>();
                if let Some(last) = partial_listing.last().filter(|_| remaining_entries != 0) {
                    position.after = last.path.clone();
                }
                listing.partial_listing = partial_listing;
            }
            // Fail the whole call, so that the client retries it instead of going on to the next path.
            Err(error) if error.exception == Exception::Retriable => return Err(error),
            Err(HdfsError { exception, message }) => {
                listing.exception =
                    Some(RemoteException { class_name: exception.class().into(), message: Some(message) });
            }
        }
        listings.push(listing);
        position.index += u32::from(position.after.is_empty());
    }
    let has_more = (position.index as usize) < paths.len();
    let start_after = if has_more { position.encode_to_vec().into() } else { Bytes::new() };
    Ok(GetBatchedListingResponse { listings, has_more, start_after })
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::om::v1::KeyInfo;

    use super::*;

    #[test]
    fn encoded_listing_equals_the_encoding_of_the_message() {
        let inode = |n: u64| {
            Inode::from(KeyInfo { key: format!("f{n}").into(), length: n, is_directory: n == 1, ..KeyInfo::default() })
        };
        for (count, more) in [(0, false), (3, false), (3, true)] {
            let inodes: Vec<Inode> = (0..count).map(inode).collect();
            let partial_listing = inodes.iter().cloned().map(to_hdfs_status).collect();
            let dir_list = Some(DirectoryListing { partial_listing, remaining_entries: more.into() });
            let encoded = EncodedListingResponse { dir_list: Some(encode_listing(inodes, more)) };
            assert_eq!(encoded.encode_to_vec(), GetListingResponse { dir_list }.encode_to_vec());
        }
    }
}
