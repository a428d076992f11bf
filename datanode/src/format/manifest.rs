//! The manifest: the file `replica` in a replica's directory, which stores the metadata that the segments do not.
//!
//! The datanode replaces the file atomically, for example when it creates, closes or quarantines the replica. Between
//! these events, only the segments record the replica's changes.

use std::io;
use std::path::Path;

use ozone_common::checksum::crc32c;
use ozone_common::env::Disk;
use ozone_common::id::{ContainerId, DatanodeId};
use prost::Message;

const FILE: &str = "replica";
const MAGIC: &[u8; 8] = b"O3REPL\0\x01";

/// The corruption for which a replica is quarantined.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Corruption {
    pub reason: String,
    /// Whether the index still lists every block, although some are unreadable.
    pub index_complete: bool,
}

impl Corruption {
    /// Describes corrupt or unreadable data in blocks that the index still lists.
    pub(crate) fn in_data(reason: String) -> Self {
        Self { reason, index_complete: true }
    }

    /// Describes corruption after which blocks may be missing from the index.
    pub(crate) fn in_index(reason: String) -> Self {
        Self { reason, index_complete: false }
    }
}

/// The contents of the manifest file.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifest {
    #[prost(fixed64, tag = "1")]
    pub container: u64,
    /// The highest epoch that the replica has received.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// IDs of the container's member datanodes when the replica was created, 16 bytes each.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub members: Vec<Vec<u8>>,
    /// The segments at the time of closing. Present only if the replica is CLOSED.
    #[prost(message, optional, tag = "4")]
    pub closed: Option<Closed>,
    /// The reason for the quarantine, or empty if the replica is not quarantined.
    #[prost(string, tag = "5")]
    pub unhealthy: String,
    /// Whether recovery must discard the replica, because it is still being copied here or has moved to another disk
    /// volume.
    #[prost(bool, tag = "6")]
    pub importing: bool,
    /// For a quarantined replica, whether the index still lists every block, although some are unreadable.
    #[prost(bool, tag = "7")]
    pub index_complete: bool,
}

/// The segments that a replica had when it closed.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Closed {
    #[prost(message, repeated, tag = "1")]
    pub segments: Vec<ClosedSegment>,
}

/// A segment that existed when the replica closed. Compaction may have replaced it since.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClosedSegment {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// Length of the segment file in bytes.
    #[prost(uint64, tag = "2")]
    pub length: u64,
}

impl Manifest {
    /// Writes the manifest to `dir`, atomically and durably.
    pub(crate) fn save(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        disk.write_atomic(&dir.join(FILE), &self.to_bytes())
    }

    fn to_bytes(&self) -> Vec<u8> {
        let body = self.encode_to_vec();
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&crc32c(&body).to_le_bytes());
        bytes.extend_from_slice(&body);
        bytes
    }

    /// Reads the manifest in `dir`. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// `InvalidData` if the file is corrupt, or the I/O error if it cannot be read.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(FILE);
        if !disk.exists(&path) {
            return Ok(None);
        }
        let bytes = disk.read(&path)?;
        let corrupt = || io::Error::new(io::ErrorKind::InvalidData, format!("`{}` is corrupt", path.display()));
        Self::parse(&bytes).map(Some).ok_or_else(corrupt)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let body = bytes.strip_prefix(MAGIC)?;
        let (crc, body) = body.split_first_chunk::<4>()?;
        if u32::from_le_bytes(*crc) != crc32c(body) {
            return None;
        }
        Self::decode(body).ok()
    }

    /// Returns the ID of the replica's container, or `None` if the stored ID is invalid.
    pub(crate) fn container(&self) -> Option<ContainerId> {
        ContainerId::new(self.container)
    }

    /// Returns the corruption for which the replica is quarantined, if any.
    pub(crate) fn corruption(&self) -> Option<Corruption> {
        (!self.unhealthy.is_empty())
            .then(|| Corruption { reason: self.unhealthy.clone(), index_complete: self.index_complete })
    }

    /// Returns the member datanodes, skipping invalid IDs.
    pub(crate) fn members(&self) -> Vec<DatanodeId> {
        self.members.iter().filter_map(|bytes| DatanodeId::from_slice(bytes).ok()).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn manifest() -> Manifest {
        Manifest {
            container: 7,
            epoch: 2,
            members: vec![vec![1; 16], vec![2; 16]],
            closed: Some(Closed { segments: vec![ClosedSegment { number: 1, length: 4096 }] }),
            unhealthy: "a bad byte".into(),
            importing: true,
            index_complete: true,
        }
    }

    #[test]
    fn round_trips_and_detects_every_flipped_bit() {
        let bytes = manifest().to_bytes();
        assert_eq!(Manifest::parse(&bytes), Some(manifest()));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Manifest::parse(&flipped), None, "bit {bit}");
        }
        assert_eq!(manifest().members().len(), 2);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(body in proptest::collection::vec(any::<u8>(), 0..100), framed: bool) {
            let mut bytes = body.clone();
            if framed {
                bytes = [&MAGIC[..], &crc32c(&body).to_le_bytes(), &body].concat();
            }
            let _ = Manifest::parse(&bytes).map(|manifest| (manifest.container(), manifest.members()));
        }
    }
}
