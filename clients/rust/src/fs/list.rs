//! The [`FileSystem`] operations that list directories.

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use ozone_common::id::BucketId;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Block, LocatedBlock, NodeAddress};
use ozone_proto::inode;
use ozone_proto::om::v1 as om;

use super::path::ResolvedPath;
use super::status::FileStatus;
use super::{FileSystem, Inode, is_broken_link, is_not_found};
use crate::context::CallContext;

/// LIMIT: number of directory entries per list request.
pub(super) const PAGE: u32 = 1000;
/// LIMIT: maximum number of concurrent status requests for one page of a volume's buckets.
const CONCURRENT_STATUSES_MAX: usize = 16;

/// One page of a directory listing.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The entries, sorted by the bytes of their names.
    pub entries: Vec<FileStatus>,
    /// Whether more entries follow the last one.
    pub more: bool,
}

/// One page of a directory listing, with the locations of the files' blocks.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct LocatedListing {
    /// The entries, sorted by the bytes of their names.
    pub entries: Vec<Inode>,
    /// The blocks of each entry, without IDs and tokens. A file that the caller may not read has none. `None` if the
    /// path is not a directory in a bucket.
    pub blocks: Option<Vec<Vec<LocatedBlock>>>,
    /// Whether more entries follow the last one.
    pub more: bool,
}

impl LocatedListing {
    const fn without_blocks(entries: Vec<Inode>, more: bool) -> Self {
        Self { entries, blocks: None, more }
    }

    fn from_page(page: om::EntryList, with_blocks: bool) -> Self {
        let om::EntryList { entries, truncated, replications, datanodes } = page;
        let replications: Vec<Option<Replication>> = replications.iter().map(|text| text.parse().ok()).collect();
        let blocks = with_blocks.then(|| entries.iter().map(|entry| located(&entry.blocks, &datanodes)).collect());
        let to_inode = |entry: om::DirectoryEntry| {
            let replication = replications.get(entry.replication_index as usize).copied().flatten();
            Inode {
                base_mode: None,
                id: entry.inode,
                child_count: entry.child_count,
                storage: entry.storage.clone().unwrap_or_default(),
                status: FileStatus::from_entry(entry, replication),
            }
        };
        Self { entries: entries.into_iter().map(to_inode).collect(), blocks, more: truncated }
    }
}

/// Returns the blocks of a listed file with their offsets and the addresses of their replicas.
fn located(blocks: &[om::EntryBlock], datanodes: &[NodeAddress]) -> Vec<LocatedBlock> {
    let mut end = 0_u64;
    let convert = |block: &om::EntryBlock| {
        let offset = end;
        end = end.saturating_add(block.length);
        LocatedBlock {
            block: Some(Block { length: block.length, ..Block::default() }),
            offset,
            replicas: block
                .replica_indexes
                .iter()
                .filter_map(|index| datanodes.get(*index as usize).cloned())
                .collect(),
            scheme: block.scheme.clone(),
            decoders: block.decoders,
            ..LocatedBlock::default()
        }
    };
    blocks.iter().map(convert).collect()
}

impl FileSystem {
    /// Returns one page of a directory's direct children, starting after the name `after`, which need not exist.
    ///
    /// An entry that exists during the whole listing is on exactly one page, whatever else changes between the pages.
    /// Listing a file returns the file itself, with an empty name. [`FileSystem::entries`] iterates over all pages.
    ///
    /// # Errors
    /// The same as [`FileSystem::status`].
    pub async fn list(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        after: &[u8],
        limit: u32,
    ) -> Result<Listing, Error> {
        let (inodes, more) = self.list_inodes(ctx, location, after, limit).await?;
        Ok(Listing { entries: inodes.into_iter().map(|inode| inode.status).collect(), more })
    }

    /// Like [`FileSystem::list`], but returns the entries with their inode IDs, and whether more entries follow.
    ///
    /// # Errors
    /// The same as [`FileSystem::list`].
    pub async fn list_inodes(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        after: &[u8],
        limit: u32,
    ) -> Result<(Vec<Inode>, bool), Error> {
        let page = self.page(ctx, location, after, limit, false).await?;
        Ok((page.entries, page.more))
    }

    /// Like [`FileSystem::list_inodes`], but the same request also returns where the files' blocks are stored. A page
    /// of large files can have fewer than `limit` entries.
    ///
    /// # Errors
    /// The same as [`FileSystem::list`].
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// let page = fs.list_located(ctx, &fs.find("/analytics/events/2025")?, b"", 1000).await?;
    /// for (entry, blocks) in page.entries.iter().zip(page.blocks.iter().flatten()) {
    ///     println!("{}: {} blocks", String::from_utf8_lossy(&entry.name), blocks.len());
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn list_located(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        after: &[u8],
        limit: u32,
    ) -> Result<LocatedListing, Error> {
        self.page(ctx, location, after, limit, true).await
    }

    async fn page(
        &self,
        ctx: &CallContext,
        location: &ResolvedPath,
        after: &[u8],
        limit: u32,
        with_blocks: bool,
    ) -> Result<LocatedListing, Error> {
        let start_after = || String::from_utf8_lossy(after).into_owned();
        match location {
            ResolvedPath::Top => {
                let request = om::ListVolumes { prefix: String::new(), start_after: start_after(), limit };
                let page = self.client.list_volumes(ctx, request).await?;
                Ok(LocatedListing::without_blocks(
                    page.volumes.into_iter().map(Inode::volume).collect(),
                    page.truncated,
                ))
            }
            ResolvedPath::Volume(volume) => {
                let request = om::ListBuckets {
                    volume: volume.clone(),
                    start_after: start_after(),
                    limit,
                    ..om::ListBuckets::default()
                };
                let page = self.client.list_buckets(ctx, request).await?;
                let roots = stream::iter(page.buckets).map(|bucket| self.bucket_root(ctx, bucket));
                let entries = roots.buffered(CONCURRENT_STATUSES_MAX).try_collect().await?;
                Ok(LocatedListing::without_blocks(entries, page.truncated))
            }
            ResolvedPath::In(..)
                if self.root.is_shadowed(location) && self.status(ctx, location).await?.is_directory =>
            {
                Ok(LocatedListing::without_blocks(Vec::new(), false))
            }
            ResolvedPath::In(bucket, path) => {
                let bucket = Some(bucket.clone());
                let path = path.clone();
                let start_after = Bytes::copy_from_slice(after);
                let request =
                    om::ListEntries { bucket, path, start_after, limit, with_blocks, whole: self.needs_whole_listings };
                match self.client.list_entries(ctx, request).await {
                    Err(error) if error.code == ErrorCode::NotADirectory => {
                        let file = self.inode(ctx, location).await?.with_name(Bytes::new());
                        Ok(LocatedListing::without_blocks(
                            if after.is_empty() { vec![file] } else { Vec::new() },
                            false,
                        ))
                    }
                    // As in Apache Ozone, a link without its source must not fail a recursive listing of its volume.
                    Err(error) if is_not_found(&error) && Box::pin(self.is_link(ctx, location)).await => {
                        Ok(LocatedListing::without_blocks(Vec::new(), false))
                    }
                    page => Ok(LocatedListing::from_page(page?, with_blocks)),
                }
            }
        }
    }

    /// Returns whether `location` is the root of a bucket link that the caller can see.
    async fn is_link(&self, ctx: &CallContext, location: &ResolvedPath) -> bool {
        let ResolvedPath::In(bucket, path) = location else { return false };
        let request = om::InfoBucket { address: Some(bucket.clone()) };
        path.is_empty() && self.client.info_bucket(ctx, request).await.is_ok_and(|info| info.source.is_some())
    }

    /// Returns a bucket's entry in the listing of its volume, which is the status of the bucket's root.
    async fn bucket_root(&self, ctx: &CallContext, bucket: om::BucketInfo) -> Result<Inode, Error> {
        let address = bucket.address.unwrap_or_default();
        let name = Bytes::from(address.bucket.clone());
        match self.inode(ctx, &ResolvedPath::In(address, Bytes::new())).await {
            Ok(root) => Ok(root.with_name(name)),
            // The caller may not read the bucket, it is a broken link, or it was just deleted.
            Err(error) if is_broken_link(&error) || error.code == ErrorCode::PermissionDenied => {
                let status = FileStatus::directory(name, bucket.owner, bucket.modified_ms);
                Ok(Inode::new(inode::of_root(BucketId(bucket.id)), status))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a stream of all entries that [`FileSystem::list`] would return, holding one page in memory at a time.
    ///
    /// `context` is called for each page, so each request can have its own deadline. The stream ends after an error.
    ///
    /// # Examples
    /// ```no_run
    /// # use std::time::Duration;
    /// # use ozone_client::{CallContext, fs::FileSystem};
    /// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// use futures::TryStreamExt;
    ///
    /// let directory = fs.find("/analytics/events/2025")?;
    /// let mut entries = fs.entries(|| ctx.renewed(Duration::from_secs(30)), &directory);
    /// while let Some(entry) = entries.try_next().await? {
    ///     println!("{}: {} bytes", String::from_utf8_lossy(&entry.name), entry.length);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn entries<'a>(
        &'a self,
        context: impl Fn() -> CallContext + Send + 'a,
        location: &'a ResolvedPath,
    ) -> BoxStream<'a, Result<FileStatus, Error>> {
        self.inodes(context, location).map_ok(|inode| inode.status).boxed()
    }

    /// Like [`FileSystem::entries`], but also returns the inode IDs.
    pub fn inodes<'a>(
        &'a self,
        context: impl Fn() -> CallContext + Send + 'a,
        location: &'a ResolvedPath,
    ) -> BoxStream<'a, Result<Inode, Error>> {
        let pages = stream::try_unfold(Some(Bytes::new()), move |after: Option<Bytes>| {
            let next_request = after.map(|after| (context(), after));
            async move {
                let Some((ctx, after)) = next_request else { return Ok(None) };
                let (inodes, more) = self.list_inodes(&ctx, location, &after, PAGE).await?;
                let next = match inodes.last() {
                    _ if !more => None,
                    Some(last) => Some(last.name.clone()),
                    None => return Err(Error::internal("cannot continue the listing after an empty page")),
                };
                Ok(Some((stream::iter(inodes).map(Ok::<Inode, Error>), next)))
            }
        });
        pages.try_flatten().boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_the_indexes_of_a_page() {
        let node = |host: &str| NodeAddress { host: host.into(), ..NodeAddress::default() };
        let block = |length, replica_indexes| om::EntryBlock { length, replica_indexes, ..Default::default() };
        let blocks = vec![block(5, vec![1, 0]), block(7, vec![1])];
        let file = om::DirectoryEntry { inode: 9, replication_index: 1, has_acl: true, blocks, ..Default::default() };
        let directory = om::DirectoryEntry { is_directory: true, is_snapshottable: true, ..Default::default() };
        let page = om::EntryList {
            entries: vec![directory, file],
            truncated: true,
            replications: vec!["RATIS/THREE".into(), "RATIS/ONE".into()],
            datanodes: vec![node("a"), node("b")],
        };
        assert_eq!(LocatedListing::from_page(page.clone(), false).blocks, None);
        let LocatedListing { entries, blocks, more } = LocatedListing::from_page(page, true);
        let describe = |entry: &Inode| (entry.id, entry.kept, entry.has_acl(), entry.is_snapshottable());
        let entries: Vec<_> = entries.iter().map(describe).collect();
        assert_eq!((entries, more), (vec![(0, None, false, true), (9, Some(Replication::ONE), true, false)], true));
        let describe = |block: &LocatedBlock| (block.offset, block.block.unwrap().length, block.replicas.clone());
        let blocks: Vec<Vec<_>> = blocks.unwrap().iter().map(|blocks| blocks.iter().map(describe).collect()).collect();
        assert_eq!(blocks, [vec![], vec![(0, 5, vec![node("b"), node("a")]), (5, 7, vec![node("b")])]]);
    }
}
