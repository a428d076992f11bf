//! The disk volumes that datanodes have in use, as their files and block indexes show them, and whether their
//! reported space agrees with that (I6).

use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use ozone_common::id::{BlockId, DatanodeId, LOCAL_BITS};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Direction, Read, Table};

use super::members::group_of;
use crate::cluster::{Cluster, Node};
use crate::disk::Device;
use crate::faults::admin;
use crate::store;

// The tables of the block index, as in docs/internals/formats/segment.md.
pub(super) const BLOCKS: Table = Table("block");
pub(super) const TOMBSTONES: Table = Table("tombstone");
const SEGMENTS: Table = Table("segment");
/// The unit in which a device allocates space, in bytes.
const PAGE: u64 = 4096;

pub(super) struct Volume {
    pub node: Node,
    pub path: PathBuf,
    pub tables: Vec<Table>,
    index: MemStore,
    /// The text of the file that has the datanode's ID.
    identity: String,
}

/// Returns the volumes whose index is open.
pub(super) fn in_use(cluster: &Cluster) -> Vec<Volume> {
    let nodes = cluster.datanodes();
    let indexes = store::open_stores().into_iter().filter(|store| group_of(store).is_none());
    let volume = |store: std::sync::Arc<store::OpenStore>| {
        let node = nodes.iter().find(|node| node.host() == store.process.host())?.clone();
        let path = store.path.parent()?.to_path_buf();
        let file = node.data_directory().join("DATANODE");
        let identity = node.disk().device(&file).inspect(&file).unwrap_or_default();
        let identity = String::from_utf8_lossy(&identity).into_owned();
        Some(Volume { node, path, tables: store.tables.clone(), index: store.rows.clone(), identity })
    };
    indexes.filter_map(volume).collect()
}

/// Returns the volumes whose used or dead bytes, as the SCM has them, differ from a recount of their files.
pub(super) async fn misreported_space(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for node in cluster.datanodes() {
        let reports = admin::datanode(cluster, &node).await?.volumes;
        for volume in in_use(cluster).iter().filter(|volume| volume.node == node) {
            let report = reports.iter().find(|report| !report.failed && Path::new(&report.path) == volume.path);
            let Some(report) = report else { continue };
            let (reported, counted) = ((report.used, report.dead_bytes), volume.count_space()?);
            if reported != counted {
                found.push(format!("{volume} reports {reported:?} used and dead bytes, but has {counted:?}"));
            }
        }
    }
    Ok(found)
}

/// Returns the block or container ID at the start of an index key.
pub(super) fn leading_id(key: &[u8]) -> anyhow::Result<u64> {
    Ok(u64::from_be_bytes(*key.first_chunk().context("an index key is too short")?))
}

pub(super) fn block_name(block: u64) -> String {
    format!("block {} of container {}", block % (1 << LOCAL_BITS), block >> LOCAL_BITS)
}

impl Volume {
    pub fn belongs_to(&self, datanode: DatanodeId) -> bool {
        self.identity.contains(&datanode.to_string())
    }

    pub fn device(&self) -> Device {
        self.node.disk().device(&self.path)
    }

    /// Returns the first block of `block`'s container that the index lists, starting from `block`.
    pub fn first_block_from(&self, block: BlockId) -> anyhow::Result<Option<BlockId>> {
        let start = block.get().to_be_bytes();
        let mut rows = self.index.scan(BLOCKS, Bound::Included(&start[..]), Bound::Unbounded, Direction::Forward)?;
        let Some((key, _)) = rows.next().transpose()? else { return Ok(None) };
        Ok(BlockId::new(leading_id(&key)?).filter(|found| found.container() == block.container()))
    }

    /// Returns the IDs with which the keys of a table start.
    pub fn ids(&self, table: Table) -> anyhow::Result<Vec<u64>> {
        self.index.scan_prefix(table, b"", Bound::Unbounded)?.map(|row| leading_id(&row?.0)).collect()
    }

    /// Returns the space of all segment files, and the part of it that has dead records of replicas with deletes.
    fn count_space(&self) -> anyhow::Result<(u64, u64)> {
        let with_deletes: BTreeSet<u64> = self.ids(TOMBSTONES)?.into_iter().map(|block| block >> LOCAL_BITS).collect();
        let hexadecimal = |name: Option<&std::ffi::OsStr>| u64::from_str_radix(name?.to_str()?, 16).ok();
        let (mut used, mut dead) = (0, 0);
        for file in self.replica_files() {
            if file.extension().is_none_or(|extension| extension != "small" && extension != "bulk") {
                continue;
            }
            let (length, allocated) = self.device().file_size(&self.path.join("containers").join(&file))?;
            used += allocated;
            let container = hexadecimal(file.iter().next()).filter(|id| with_deletes.contains(id));
            let (Some(container), Some(number)) = (container, hexadecimal(file.file_stem())) else { continue };
            let key = [&container.to_be_bytes()[..], &u32::try_from(number)?.to_be_bytes()].concat();
            let Some(row) = self.index.get(SEGMENTS, &key)? else { continue };
            let (&[_synced, applied, live], _) = row.as_chunks::<8>() else { bail!("a segment row is too short") };
            let after_records = length.next_multiple_of(PAGE).saturating_sub(u64::from_le_bytes(applied));
            dead += allocated.saturating_sub(after_records + u64::from_le_bytes(live));
        }
        Ok((used, dead))
    }

    /// Returns the files of all replicas, relative to the directory that contains them.
    pub fn replica_files(&self) -> Vec<PathBuf> {
        let (directory, files) = (self.path.join("containers"), self.device().files());
        files.iter().filter_map(|file| file.strip_prefix(&directory).ok().map(Path::to_path_buf)).collect()
    }
}

impl std::fmt::Display for Volume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.node, self.path.display())
    }
}
