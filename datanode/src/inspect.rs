//! Examines the files of a disk volume without changing them, for `ozone debug`.
//!
//! Only the manifest and the segments of a replica are checked, because the index is derived from them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::env::{Disk, DiskFile, RealDisk, is_unreadable};
use ozone_common::id::ContainerId;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;

use crate::format::manifest::Manifest;
use crate::format::record::{Header, Kind};
use crate::format::row::{self, BlockLayout, BlockRow, ChunkRow, CountsRow, SegmentRow};
use crate::replica_state::parse_segment_name;
use crate::segment::scan::{ExpectedSegment, scan};
use crate::volume::{CONTAINERS, DiskVolume};

/// The contents of a replica's directory.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaInspection {
    /// The container's ID.
    #[serde(rename = "containerID")]
    pub container_id: u64,
    /// `OPEN`, `CLOSED`, `UNHEALTHY`, `IMPORTING`, or `UNKNOWN` without a manifest.
    pub state: &'static str,
    /// The highest epoch that the replica has received.
    pub epoch: u32,
    /// The IDs of the container's members when the replica was created.
    pub members: Vec<String>,
    /// Number of final blocks that are not deleted.
    pub block_count: u64,
    /// The total length of those blocks.
    pub used_bytes: u64,
    /// Number of block IDs that have a tombstone.
    pub deleted_count: u64,
    /// The segment files.
    pub segments: Vec<SegmentInspection>,
    /// The blocks that are not deleted, in order.
    pub blocks: Vec<BlockInspection>,
    /// A description of each defect.
    pub damage: Vec<String>,
}

/// A segment file.
#[derive(Debug, Serialize)]
pub struct SegmentInspection {
    /// The file's name.
    pub name: String,
    /// The file's length in bytes.
    pub length: u64,
    /// Number of valid records.
    pub records: usize,
    /// Whether the segment ends with an `End` record.
    pub ended: bool,
}

/// A block, or a shard of one.
#[derive(Debug, Serialize)]
pub struct BlockInspection {
    /// The block's number within the container.
    #[serde(rename = "localID")]
    pub local_id: u32,
    /// The epoch under which the block was written or sealed.
    pub epoch: u32,
    /// The length in bytes.
    pub length: u32,
    /// `OK`, `CORRUPT` or `UNFINISHED`.
    pub state: &'static str,
}

fn replica_dir(volume: &Path, id: ContainerId) -> PathBuf {
    volume.join(CONTAINERS).join(format!("{:010x}", id.get()))
}

/// Returns the `requested` containers or, if there are none, all that have a replica on the disk volume.
///
/// # Errors
/// `InvalidArgument` if `volume` is not a readable disk volume. `ContainerNotFound` if it lacks a requested replica.
pub fn list_replicas(volume: &Path, requested: &[ContainerId]) -> Result<Vec<ContainerId>, Error> {
    let names = RealDisk.list(&volume.join(CONTAINERS)).map_err(|error| {
        Error::invalid(format!("cannot list `{CONTAINERS}` in `{}`; is it a disk volume? {error}", volume.display()))
    })?;
    let stored: Vec<ContainerId> = names.iter().filter_map(|name| DiskVolume::parse_container_dir(name)).collect();
    match requested.iter().find(|id| !stored.contains(id)) {
        Some(id) => {
            let text = format!("disk volume `{}` has no replica of container {id}", volume.display());
            Err(Error::new(ErrorCode::ContainerNotFound, text))
        }
        None if requested.is_empty() => Ok(stored),
        None => Ok(requested.to_vec()),
    }
}

/// Reads and verifies a whole replica. A file that cannot be read counts as damage.
pub fn inspect_replica(volume: &Path, id: ContainerId) -> ReplicaInspection {
    let dir = replica_dir(volume, id);
    let mut replica = ReplicaInspection { container_id: id.get(), state: "UNKNOWN", ..ReplicaInspection::default() };
    let names = RealDisk.list(&dir).unwrap_or_else(|error| {
        replica.damage.push(format!("failed to list `{}`: {error}", dir.display()));
        Vec::new()
    });
    let mut records = Records::default();
    for name in names {
        let Some((segment, paged)) = parse_segment_name(&name) else { continue };
        let expected = ExpectedSegment { container: id, segment, paged };
        if let Err(error) = records.read_segment(&dir, &name, expected, &mut replica) {
            replica.damage.push(format!("failed to read segment `{name}`: {error}"));
        }
    }
    match Manifest::load(&RealDisk, &dir) {
        Ok(Some(manifest)) if manifest.container() == Some(id) => add_manifest(&manifest, &mut replica),
        Ok(_) => replica.damage.push("the manifest is missing or belongs to another container".into()),
        Err(error) => replica.damage.push(format!("failed to read the manifest: {error}")),
    }
    records.add_blocks(&mut replica);
    replica
}

fn add_manifest(manifest: &Manifest, replica: &mut ReplicaInspection) {
    replica.state = match (manifest.importing, manifest.corruption(), &manifest.closed) {
        (true, ..) => "IMPORTING",
        (_, Some(corruption), _) => {
            replica.damage.push(format!("the datanode quarantined the replica: {}", corruption.reason));
            "UNHEALTHY"
        }
        (_, _, Some(_)) => "CLOSED",
        _ => "OPEN",
    };
    replica.epoch = manifest.epoch;
    replica.members = manifest.members().iter().map(ToString::to_string).collect();
    for closed in manifest.closed.iter().flat_map(|closed| &closed.segments) {
        let is_it = |name: &str| parse_segment_name(name).is_some_and(|(number, _)| number == closed.number);
        let length = replica.segments.iter().find(|segment| is_it(&segment.name)).map_or(0, |segment| segment.length);
        if length < closed.length {
            let text = format!("segment {} has {length} bytes, but had {} at the close", closed.number, closed.length);
            replica.damage.push(text);
        }
    }
}

/// What the records of all segments say about one block.
#[derive(Default)]
struct BlockRecords {
    /// The epoch, whether it is a seal, and the length, from the record that decides the final length.
    end: Option<(u32, bool, u32)>,
    epoch: u32,
    /// The offset and length of each payload that matches its checksums.
    intact: Vec<(u32, u32)>,
}

#[derive(Default)]
struct Records {
    blocks: BTreeMap<u32, BlockRecords>,
    /// The first local ID and the count of each tombstone.
    tombstones: Vec<(u32, u32)>,
}

impl Records {
    fn read_segment(
        &mut self,
        dir: &Path,
        name: &str,
        expected: ExpectedSegment,
        replica: &mut ReplicaInspection,
    ) -> io::Result<()> {
        let file: Arc<dyn DiskFile> = RealDisk.open_read_only(&dir.join(name))?;
        // Whether a payload matters depends on all segments, so no payload may end the scan.
        let scanned = scan::<io::Error>(&*file, expected, 0, |_| Ok(true))?;
        let length = scanned.length;
        let records = scanned.records.len();
        let ended = scanned.ended;
        replica.segments.push(SegmentInspection { name: name.to_owned(), length, records, ended });
        replica.damage.extend(scanned.corruptions);
        scanned.records.iter().try_for_each(|header| self.add(&*file, header))
    }

    fn add(&mut self, file: &dyn DiskFile, header: &Header) -> io::Result<()> {
        match header.kind {
            Kind::Tombstone => self.tombstones.push((header.block.local(), header.length)),
            Kind::Promise | Kind::Discard | Kind::End | Kind::Fill => {}
            Kind::Put | Kind::Chunk | Kind::Finish | Kind::Seal => {
                let block = self.blocks.entry(header.block.local()).or_default();
                block.epoch = block.epoch.max(header.epoch);
                if header.kind != Kind::Chunk {
                    block.end = block.end.max(Some((header.epoch, header.kind == Kind::Seal, header.length)));
                }
                if header.kind.has_payload() && is_intact(file, header)? {
                    block.intact.push((header.offset, header.length));
                }
            }
        }
        Ok(())
    }

    fn add_blocks(mut self, replica: &mut ReplicaInspection) {
        self.tombstones.sort_unstable();
        let mut counted_end = 0;
        for (first, count) in self.tombstones {
            for local in first.max(counted_end)..first + count {
                self.blocks.remove(&local);
                replica.deleted_count += 1;
            }
            counted_end = counted_end.max(first + count);
        }
        for (local_id, mut block) in self.blocks {
            block.intact.sort_unstable();
            let extend =
                |end: u32, (offset, length): &(u32, u32)| if *offset <= end { end.max(offset + length) } else { end };
            let intact = block.intact.iter().fold(0, extend);
            let (epoch, length, state) = match block.end {
                None => (block.epoch, intact, "UNFINISHED"),
                Some((epoch, _, length)) => (epoch, length, if intact >= length { "OK" } else { "CORRUPT" }),
            };
            if block.end.is_some() {
                replica.block_count += 1;
                replica.used_bytes += u64::from(length);
            }
            replica.blocks.push(BlockInspection { local_id, epoch, length, state });
        }
        let corrupt = replica.blocks.iter().filter(|block| block.state == "CORRUPT").count();
        if corrupt != 0 {
            replica.damage.push(format!("{corrupt} blocks are incomplete or do not match their checksums"));
        }
    }
}

fn is_intact(file: &dyn DiskFile, header: &Header) -> io::Result<bool> {
    let mut payload = vec![0; header.payload_bytes() as usize];
    match file.read_exact_at(&mut payload, header.payload_start()) {
        Ok(()) => Ok(header.payload_matches(&payload)),
        Err(error) if is_unreadable(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the names and values of the fields in the key and value of a row of the block index. Returns `None` if the
/// table is unknown or the row is malformed.
pub fn index_row_fields(table: &str, key: &[u8], value: &[u8]) -> Option<Vec<(&'static str, u64)>> {
    let (table, _) = row::TABLES.iter().find(|(known, _)| known.0 == table)?;
    let second = || Some(u64::from(u32::from_be_bytes(*key.get(8..)?.first_chunk()?)));
    let mut fields = match *table {
        row::SEGMENTS | row::COUNTS | row::HOLES => vec![("container", u64::from_be_bytes(*key.first_chunk()?))],
        _ => {
            let block = row::parse_block_id(key)?;
            vec![("container", block.container().get()), ("local", block.local().into())]
        }
    };
    match *table {
        row::BLOCKS => {
            let row = BlockRow::decode(value)?;
            fields.extend([("final", u64::from(row.is_final)), ("epoch", row.epoch.into())]);
            fields.extend([("promised", u64::from(row.promised)), ("length", row.length.into())]);
            fields.push(("crc32c", row.crc.into()));
            if let BlockLayout::Whole(at) = row.layout {
                fields.extend([("segment", u64::from(at.segment)), ("position", at.position)]);
            }
        }
        row::CHUNKS => {
            let ChunkRow { location, length, block_crc } = ChunkRow::decode(value)?;
            fields.extend([("offset", second()?), ("length", length.into()), ("blockCrc32c", block_crc.into())]);
            fields.extend([("segment", u64::from(location.segment)), ("position", location.position)]);
        }
        row::TOMBSTONES => fields.push(("count", u32::from_le_bytes(value.try_into().ok()?).into())),
        row::SEGMENTS => {
            let SegmentRow { synced, applied, live } = SegmentRow::decode(value)?;
            fields.extend([("segment", second()?), ("synced", synced), ("applied", applied), ("live", live)]);
        }
        row::COUNTS => {
            let CountsRow { used, blocks, deleted, delete_sequence, .. } = CountsRow::decode(value)?;
            fields.extend([("used", used), ("blocks", blocks), ("deleted", deleted)]);
            fields.push(("deleteSequence", delete_sequence));
        }
        row::HOLES => {
            let (_, segment, start) = row::parse_hole_key(key)?;
            let length = u64::from_le_bytes(value.try_into().ok()?);
            fields.extend([("segment", u64::from(segment)), ("start", start), ("length", length)]);
        }
        _ => {}
    }
    Some(fields)
}
