//! Directory listings in the compact form of `ListEntries`, optionally with the blocks of the files.

use ozone_common::id::{BlockId, BucketId};
use ozone_common::name::{KeyName, POSIX_ACL};
use ozone_common::replication::Replication;
use ozone_proto::inode;
use ozone_proto::om::v1 as om;

use super::stat::{self, Child};
use crate::core::command::Address;
use crate::core::queries::read::{self, FoundKey};
use crate::core::{CoreError, NamespaceView};
use crate::tables::key::KeyRow;

/// LIMIT: maximum number of blocks in a page, at less than 100 bytes each.
pub(crate) const BLOCKS_MAX: usize = 32_768;

/// Returns whether the caller may read the file at a path.
pub(crate) type ReadFilter<'a> = &'a dyn Fn(&KeyName) -> Result<bool, CoreError>;

/// One page of a listing, whose blocks have no locations yet.
pub(crate) struct Entries {
    pub list: om::EntryList,
    /// The ID of each block in `list`, in the same order.
    pub blocks: Vec<BlockId>,
}

/// Returns the same entries as [`stat::list`]. With `may_read`, includes the blocks of the files that it accepts, and
/// ends the page before it would exceed [`BLOCKS_MAX`].
pub(crate) fn list(
    view: &NamespaceView<'_>,
    address: &Address,
    path: Option<&KeyName>,
    selection: stat::Selection<'_>,
    may_read: Option<ReadFilter<'_>>,
) -> Result<Entries, CoreError> {
    let mut entries = Vec::new();
    let mut ids = Vec::new();
    let mut replications = Vec::new();
    let truncated = stat::visit_page(view, address, path, selection, &mut |child| {
        let blocks = match may_read {
            Some(may_read) => readable_blocks(view, path, &child, may_read)?,
            None => Vec::new(),
        };
        if ids.len() + blocks.len() > BLOCKS_MAX {
            return Ok(false);
        }
        ids.extend(blocks.iter().map(|(id, _)| *id));
        let replication_index = index_of(&mut replications, child.row.replication());
        let blocks = blocks.into_iter().map(|(_, length)| om::EntryBlock { length, ..Default::default() }).collect();
        entries.push(om::DirectoryEntry { replication_index, blocks, ..to_entry(child) });
        Ok(true)
    })?;
    let replications = replications.iter().map(Replication::to_string).collect();
    Ok(Entries { list: om::EntryList { entries, truncated, replications, datanodes: Vec::new() }, blocks: ids })
}

/// Returns the index of `replication` in `distinct`, and appends it first if it is missing.
fn index_of(distinct: &mut Vec<Replication>, replication: Replication) -> u32 {
    distinct.iter().position(|listed| *listed == replication).unwrap_or_else(|| {
        distinct.push(replication);
        distinct.len() - 1
    }) as u32
}

/// Returns the IDs and lengths of the first [`BLOCKS_MAX`] blocks of a file in `directory`, if the caller may read it.
fn readable_blocks(
    view: &NamespaceView<'_>,
    directory: Option<&KeyName>,
    Child { bucket, name, row, .. }: &Child<'_>,
    may_read: ReadFilter<'_>,
) -> Result<Vec<(BlockId, u64)>, CoreError> {
    if row.content.slices.is_empty() && row.content.upload.is_empty() {
        return Ok(Vec::new());
    }
    let directory = directory.map_or(&[][..], KeyName::as_bytes);
    let slash: &[u8] = if directory.is_empty() || directory.ends_with(b"/") { b"" } else { b"/" };
    // A rename can make a path too long to be read.
    let Ok(path) = KeyName::new([directory, slash, name].concat()) else { return Ok(Vec::new()) };
    if !may_read(&path)? {
        return Ok(Vec::new());
    }
    let file = FoundKey { bucket: (*bucket).clone(), row: KeyRow::clone(row), is_marker: false, in_snapshot: false };
    let blocks = read::describe_key(view, &path, &file, true)?.blocks;
    Ok(blocks.into_iter().take(BLOCKS_MAX).map(|(id, block, _)| (id, block.length)).collect())
}

fn to_entry(child: Child<'_>) -> om::DirectoryEntry {
    let Child { bucket, mut name, row, modified_ms, child_count, inherited, is_snapshottable } = child;
    let storage = inherited.describe(row);
    name.truncate(name.len() - usize::from(name.ends_with(b"/")));
    let attributes = row.metadata.attributes.take().unwrap_or_default();
    let owner = std::mem::take(&mut row.metadata.owner);
    om::DirectoryEntry {
        name,
        is_directory: row.is_directory(),
        length: row.object_length(),
        modified_ms,
        accessed_ms: attributes.accessed_ms,
        mode: attributes.mode.checked_sub(1),
        owner: if owner.is_empty() { bucket.owner.clone() } else { owner },
        group: attributes.group,
        block_size: attributes.block_size,
        content: row.identity.generation,
        generation: row.client_generation(),
        inode: if row.identity.generation == 0 { inode::of_root(BucketId(bucket.id)) } else { row.inode() },
        lease: row.identity.lease,
        storage,
        child_count,
        has_acl: attributes.extended.iter().any(|attribute| attribute.name == POSIX_ACL),
        is_snapshottable,
        ..om::DirectoryEntry::default()
    }
}
