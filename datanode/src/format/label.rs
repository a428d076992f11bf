//! The label: the file `label` in a replica's directory, from which an SCM that lost its records can identify the
//! container. The SCM writes it again if it is missing, so the datanode treats an unusable file as missing.

use std::io;
use std::path::Path;

use ozone_common::checksum::crc32c;
use ozone_common::env::Disk;
use ozone_common::id::ContainerId;
use ozone_proto::scm::v1::{LabelState, ReplicaLabel};
use prost::Message;

const FILE: &str = "label";
const MAGIC: &[u8; 8] = b"O3LABL\0\x01";

/// Writes the label to `dir`, atomically and durably.
pub(crate) fn save(disk: &dyn Disk, dir: &Path, label: &ReplicaLabel) -> io::Result<()> {
    let body = label.encode_to_vec();
    disk.write_atomic(&dir.join(FILE), &[&MAGIC[..], &crc32c(&body).to_le_bytes(), &body].concat())
}

/// Reads the label of the replica of `container` in `dir`.
pub(crate) fn load(disk: &dyn Disk, dir: &Path, container: ContainerId) -> Option<ReplicaLabel> {
    let path = dir.join(FILE);
    if !disk.exists(&path) {
        return None;
    }
    let label = disk.read(&path).and_then(|bytes| {
        let label = parse(&bytes).filter(|label| label.container == container.get());
        label.ok_or_else(|| io::Error::other("the file is corrupt"))
    });
    label.inspect_err(|error| tracing::warn!(path = %path.display(), %error, "ignoring an unusable replica label")).ok()
}

fn parse(bytes: &[u8]) -> Option<ReplicaLabel> {
    let (crc, body) = bytes.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
    ReplicaLabel::decode(body).ok().filter(|_| u32::from_le_bytes(*crc) == crc32c(body))
}

/// Returns the state that the datanode reports for a replica with this label.
pub(crate) const fn state(label: Option<&ReplicaLabel>) -> LabelState {
    match label {
        None => LabelState::Missing,
        Some(label) if label.incomplete => LabelState::Incomplete,
        Some(_) => LabelState::Final,
    }
}
