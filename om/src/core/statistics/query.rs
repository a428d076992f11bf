//! Answers `GetUsage`. A query reads one row per bucket, and otherwise no more rows than its [`Budget`] allows.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1 as om;

use super::census::Census;
use super::ranking::Search;
use crate::core::access::Permissions;
use crate::core::buckets::quota::bucket_used_bytes;
use crate::core::command::Address;
use crate::core::directories::path::find;
use crate::core::transaction::{find_bucket, volume_not_found};
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::statistics::{Node, PREFIX_DEPTH_MAX, Ranking, directory_length};
use crate::tables::usage::{self, SIZE_CLASSES, SMALL_FILE_LIMIT, UsageRow};
use crate::tables::{decode, volume};

/// The rows that a query may still read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// Directories whose counters are compared.
    pub(super) candidates: u64,
    /// Directories that were chosen, but are deleted or hidden from the caller.
    pub(super) misses: u64,
    /// Keys and directories that are counted because they have no counters.
    pub(super) keys: u64,
    /// Directories whose POSIX permissions are checked.
    pub(super) directories: u64,
}

impl Budget {
    /// LIMIT: the budget of a query. Each part takes about 0.1 s.
    pub const DEFAULT: Self = Self { candidates: 20_000, misses: 2_000, keys: 50_000, directories: 10_000 };
}

/// Receives the caller's POSIX permissions in a bucket, if they restrict a listing.
pub(crate) type WithPermissions<'f> = &'f mut dyn FnMut(Option<&Permissions<'_>>) -> Result<(), CoreError>;

/// Decides what the caller of a query may see.
pub(crate) trait Authorizer {
    /// Calls `read` if the caller may list the keys below `prefix`.
    ///
    /// # Errors
    /// `PermissionDenied` if the caller may not, or the error of `read`.
    fn list(
        &self,
        view: &NamespaceView<'_>,
        address: &Address,
        prefix: &[u8],
        read: WithPermissions<'_>,
    ) -> Result<(), CoreError>;

    /// Checks that the caller may read the properties of a volume.
    fn read_volume(&self, view: &NamespaceView<'_>, volume: &VolumeName) -> Result<(), CoreError>;
}

/// The part of the namespace that a query describes.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    Cluster,
    Volume(VolumeName),
    /// A bucket, and a prefix that is empty or ends in `/`.
    Directory(Address, Bytes),
}

/// A validated `GetUsage` request.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub scope: Scope,
    /// The order of the children: [`Ranking::Keys`] or [`Ranking::Bytes`].
    pub order: Ranking,
    /// The number of children to return.
    pub children: usize,
    /// The number of directories with small files to return.
    pub small_file_directories: usize,
}

/// Where the figures of a directory come from.
enum Source {
    Counters(Node, UsageRow),
    Census(Census),
}

/// The state of a query.
struct Reader<'q> {
    query: &'q Query,
    budget: Budget,
    total: UsageRow,
    children: BTreeMap<Bytes, UsageRow>,
    reply: om::Usage,
}

/// Returns the usage of the part of the namespace that `query` selects.
///
/// # Errors
/// `PermissionDenied`, or the error for a volume, bucket or FSO directory that does not exist.
pub(crate) fn usage(
    view: &NamespaceView<'_>,
    query: &Query,
    authorizer: &dyn Authorizer,
    budget: Budget,
) -> Result<om::Usage, CoreError> {
    let (total, children, reply) = Default::default();
    let mut reader = Reader { query, budget, total, children, reply };
    match &query.scope {
        Scope::Cluster => reader.read_buckets(view, None, authorizer)?,
        Scope::Volume(name) => {
            volume::get(view, name.as_str())?.ok_or_else(|| volume_not_found(name.as_str()))?;
            reader.read_buckets(view, Some(name), authorizer)?;
            if reader.children.is_empty() {
                authorizer.read_volume(view, name)?;
            }
        }
        Scope::Directory(address, prefix) => authorizer.list(view, address, prefix, &mut |permissions| {
            let bucket = find_bucket(view, address)?;
            permitted(view, permissions, prefix, |view| {
                reader.read_directory(view, (address, &bucket), prefix, permissions)
            })
        })?,
    }
    Ok(reader.finish())
}

/// Runs `read` on a view that omits the directories which `permissions` do not allow the caller to list.
fn permitted(
    view: &NamespaceView<'_>,
    permissions: Option<&Permissions<'_>>,
    prefix: &[u8],
    read: impl FnOnce(&NamespaceView<'_>) -> Result<(), CoreError>,
) -> Result<(), CoreError> {
    match permissions {
        Some(permissions) => permissions.list(view, prefix, read),
        None => read(view),
    }
}

fn totals(row: &UsageRow) -> Option<om::UsageTotals> {
    Some(om::UsageTotals { keys: row.keys, bytes: row.bytes, replicated_bytes: row.replicated_bytes })
}

/// Returns the node of the directory at `prefix`.
fn find_node(view: &NamespaceView<'_>, bucket: &BucketRow, prefix: &[u8]) -> Result<Node, CoreError> {
    if prefix.is_empty() {
        return Ok(Node::ROOT);
    }
    if bucket.layout() == Layout::ObjectStore {
        return Ok(Node::Prefix(Bytes::copy_from_slice(prefix)));
    }
    let entry = find(view, bucket, prefix, None)?.ok_or_else(|| {
        let text = format!("directory `{}` does not exist", String::from_utf8_lossy(prefix));
        Error::new(ErrorCode::DirectoryNotFound, text)
    })?;
    Ok(Node::Directory(DirectoryId(entry.row.identity.directory)))
}

impl Reader<'_> {
    /// Adds the buckets of a volume, or of all volumes, that the caller may list.
    fn read_buckets(
        &mut self,
        view: &NamespaceView<'_>,
        volume: Option<&VolumeName>,
        authorizer: &dyn Authorizer,
    ) -> Result<(), CoreError> {
        let prefix = volume.map(|volume| bucket::prefix(volume.as_str())).unwrap_or_default();
        let mut with_small_files = Vec::new();
        for entry in view.scan_prefix(bucket::TABLE, &prefix, Bound::Unbounded)? {
            let (row_key, value) = entry?;
            let row: BucketRow = decode(bucket::TABLE, value)?;
            if row.link.is_some() {
                continue;
            }
            let (volume_name, name) = bucket::split(&row_key)?;
            let address = Address { volume: VolumeName::new(volume_name)?, bucket: BucketName::new(name)? };
            let child = row_key.slice_ref(if volume.is_some() { name } else { volume_name }.as_bytes());
            let listed = authorizer.list(view, &address, b"", &mut |permissions| {
                permitted(view, permissions, b"", |view| {
                    let total = match self.open(view, &row, b"", permissions)? {
                        Source::Census(census) => {
                            self.add_counted_small_files(&address, census.small_files);
                            census.total
                        }
                        Source::Counters(_, total) => {
                            if self.query.small_file_directories != 0 && total.small_keys() != 0 {
                                with_small_files.push((total.small_keys(), address.clone()));
                            }
                            total
                        }
                    };
                    self.total.add(&total);
                    self.children.entry(child.clone()).or_default().add(&total);
                    Ok(())
                })
            });
            match listed {
                Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => {}
                listed => listed?,
            }
        }
        // No directory has more small files than its bucket, so most buckets need no search.
        with_small_files.sort_by_key(|(count, _)| Reverse(*count));
        for (count, address) in with_small_files {
            if count < self.small_files_to_qualify() {
                break;
            }
            if self.budget.candidates == 0 {
                self.reply.is_ranking_approximate = true;
                break;
            }
            let row = find_bucket(view, &address)?;
            authorizer.list(view, &address, b"", &mut |permissions| {
                permitted(view, permissions, b"", |view| self.search_small_files(view, &address, &row))
            })?;
        }
        Ok(())
    }

    /// Adds one directory with its children.
    fn read_directory(
        &mut self,
        view: &NamespaceView<'_>,
        (address, bucket): (&Address, &BucketRow),
        prefix: &[u8],
        permissions: Option<&Permissions<'_>>,
    ) -> Result<(), CoreError> {
        let (node, total) = match self.open(view, bucket, prefix, permissions)? {
            Source::Counters(node, total) => (node, total),
            Source::Census(census) => {
                self.total = census.total;
                self.children = census.children;
                self.add_counted_small_files(address, census.small_files);
                return Ok(());
            }
        };
        self.total = total;
        let search = Search { view, bucket, ranking: self.query.order, limit: self.query.children, minimum: 0 };
        let found = search.run(&node, &mut self.budget)?;
        self.reply.has_more_children |= found.has_more;
        self.reply.is_ranking_approximate |= found.is_approximate;
        for (path, row) in found.directories {
            self.children.insert(path.slice(directory_length(&path[..path.len().saturating_sub(1)])..), row);
        }
        if self.query.small_file_directories != 0 {
            self.search_small_files(view, address, bucket)?;
        }
        Ok(())
    }

    /// Chooses the source for the directory at `prefix`, and records in the reply what that source lacks.
    fn open(
        &mut self,
        view: &NamespaceView<'_>,
        bucket: &BucketRow,
        prefix: &[u8],
        permissions: Option<&Permissions<'_>>,
    ) -> Result<Source, CoreError> {
        let id = BucketId(bucket.id);
        let node = find_node(view, bucket, prefix)?;
        let root = usage::get(view, id, DirectoryId::ROOT)?;
        let row = if prefix.is_empty() { root } else { node.get(view, id)? };
        if prefix.is_empty() && permissions.is_none_or(Permissions::has_grant) {
            let retained = bucket_used_bytes(bucket, &root).saturating_sub(root.replicated_bytes);
            self.reply.retained_bytes = self.reply.retained_bytes.saturating_add(retained);
        }
        let pending = if crate::migrate::lacks_statistics(bucket) {
            root.keys.saturating_sub(root.sizes().iter().sum())
        } else {
            0
        };
        let has_no_row = bucket.layout() == Layout::ObjectStore
            && prefix.iter().filter(|byte| **byte == b'/').count() > PREFIX_DEPTH_MAX;
        let is_too_deep = has_no_row || row.deep_keys != 0;
        if (pending != 0 || is_too_deep) && row.keys.saturating_add(row.directories) <= self.budget.keys {
            let census = Census::of_keys(view, bucket, prefix, &mut self.budget.keys)?;
            if !census.is_partial {
                return Ok(Source::Census(census));
            }
            if has_no_row {
                self.reply.is_partial = true;
                self.reply.is_too_deep = true;
                self.reply.has_more_children = true;
                return Ok(Source::Census(census));
            }
        }
        self.reply.pending_keys = self.reply.pending_keys.saturating_add(pending);
        self.reply.is_too_deep |= is_too_deep;
        if matches!(self.query.scope, Scope::Directory(..)) {
            self.reply.has_more_children |= pending != 0 || is_too_deep;
        }
        // The counters include directories that the caller may not list. A caller with a grant can read the bucket's
        // totals anyway, and gets them if there are too many directories to check.
        if let (Some(permissions), Node::Directory(directory)) = (permissions, &node)
            && (row.directories <= self.budget.directories || !permissions.has_grant())
        {
            let census = Census::of_directories(view, bucket, (prefix, *directory), &mut self.budget.directories)?;
            self.reply.is_partial |= census.is_partial;
            return Ok(Source::Census(census));
        }
        Ok(Source::Counters(node, row))
    }

    /// Returns the number of small files with which a further directory enters the reply.
    fn small_files_to_qualify(&self) -> u64 {
        let found = &self.reply.small_file_directories;
        let last = found.last().filter(|_| found.len() == self.query.small_file_directories);
        last.map_or(1, |directory| directory.small_files.saturating_add(1))
    }

    fn search_small_files(
        &mut self,
        view: &NamespaceView<'_>,
        address: &Address,
        bucket: &BucketRow,
    ) -> Result<(), CoreError> {
        let limit = self.query.small_file_directories;
        let minimum = self.small_files_to_qualify();
        let search = Search { view, bucket, ranking: Ranking::SmallFiles, limit, minimum };
        let found = search.run(&Node::ROOT, &mut self.budget)?;
        self.reply.is_ranking_approximate |= found.is_approximate;
        let directories = found.directories.into_iter();
        self.add_small_files(address, directories.map(|(path, row)| (path, row.small_files, row.deep_keys != 0)));
        Ok(())
    }

    fn add_counted_small_files(&mut self, address: &Address, counts: BTreeMap<Bytes, u64>) {
        if self.query.small_file_directories != 0 {
            self.add_small_files(address, counts.into_iter().map(|(path, count)| (path, count, false)));
        }
    }

    /// Merges directories into the reply. Each has its path, its count and whether that includes subdirectories.
    fn add_small_files(&mut self, address: &Address, directories: impl Iterator<Item = (Bytes, u64, bool)>) {
        let found = &mut self.reply.small_file_directories;
        found.extend(directories.map(|(path, small_files, includes_subdirectories)| om::SmallFileDirectory {
            volume: address.volume.to_string(),
            bucket: address.bucket.to_string(),
            path,
            small_files,
            includes_subdirectories,
        }));
        found.sort_by(|a, b| {
            (b.small_files, &a.volume, &a.bucket, &a.path).cmp(&(a.small_files, &b.volume, &b.bucket, &b.path))
        });
        found.truncate(self.query.small_file_directories);
    }

    fn finish(self) -> om::Usage {
        let mut children: Vec<_> = self.children.iter().collect();
        children.sort_by_key(|(_, row)| Reverse((self.query.order.value(row), row.keys)));
        let sizes = SIZE_CLASSES.into_iter().zip(self.total.sizes());
        om::Usage {
            totals: totals(&self.total),
            sizes: sizes.map(|(min_bytes, keys)| om::SizeClass { min_bytes, keys }).collect(),
            has_more_children: self.reply.has_more_children || children.len() > self.query.children,
            children: (children.into_iter().take(self.query.children))
                .map(|(name, row)| om::UsageChild { name: name.clone(), totals: totals(row) })
                .collect(),
            small_file_limit: SMALL_FILE_LIMIT,
            ..self.reply
        }
    }
}
