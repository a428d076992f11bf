//! A file or directory as filesystems describe it.

use bytes::Bytes;
use ozone_common::replication::Replication;
use ozone_proto::om::v1 as om;

/// Bytes that a file's blocks are said to have, where its writer did not say: HDFS's usual.
pub const BLOCK_SIZE: u64 = 128 << 20;
/// Permission bits of what nobody gave any.
const FILE_MODE: u32 = 0o644;
const DIRECTORY_MODE: u32 = 0o755;

/// See the module.
#[derive(Clone, PartialEq, Debug)]
pub struct FileStatus {
    /// The last part of its path.
    pub name: Bytes,
    /// Else it is a file.
    pub is_directory: bool,
    /// Bytes.
    pub length: u64,
    /// UTC.
    pub modified_ms: u64,
    /// UTC; the same where nobody ever set it.
    pub accessed_ms: u64,
    /// Permission bits, which are kept and judged by nobody.
    pub mode: u32,
    /// User.
    pub owner: String,
    /// Group; may be empty, see [`FileStatus::group`].
    pub group: String,
    /// Copies; 1 where it is erasure-coded, 0 for a directory.
    pub replication: u32,
    /// How its bytes are kept; `None` for a directory.
    pub kept: Option<Replication>,
    /// Bytes of a block, as its writer asked for; 0 for a directory.
    pub block_size: u64,
    /// The same while its bytes stay and others only come behind them, except that an append to an empty or inline file changes it; never 0.
    pub content: u64,
    /// Changes with every write, also an append.
    pub generation: u64,
    /// Of the writer that has it open; 0 = nobody.
    pub lease: u64,
    /// Of the writer that opened it last, also once it is closed; 0 where none did, and in listings.
    pub last_lease: u64,
    /// Its bytes can be read over S3 only.
    pub is_encrypted: bool,
    /// With their namespace: `user.colour`. Listings have only the name of that which holds an ACL.
    pub extended: Vec<(String, Bytes)>,
}

impl FileStatus {
    /// A directory that is no key: a volume or a bucket.
    pub(super) fn directory(name: Bytes, owner: String, modified_ms: u64) -> Self {
        Self {
            name,
            is_directory: true,
            length: 0,
            modified_ms,
            accessed_ms: modified_ms,
            mode: DIRECTORY_MODE,
            owner,
            group: String::new(),
            replication: 0,
            kept: None,
            block_size: 0,
            content: 1,
            generation: 0,
            lease: 0,
            last_lease: 0,
            is_encrypted: false,
            extended: Vec::new(),
        }
    }

    /// Its group; where nobody gave it one, that which HDFS's have then.
    pub fn group(&self) -> &str {
        if self.group.is_empty() { "supergroup" } else { &self.group }
    }
}

impl From<om::KeyInfo> for FileStatus {
    fn from(info: om::KeyInfo) -> Self {
        let om::Attributes { mode, group, accessed_ms, extended, block_size } = info.attributes.unwrap_or_default();
        let is_directory = info.is_directory;
        let kept = info.replication.parse::<Replication>().ok().filter(|_| !is_directory);
        let copies = kept.filter(|kept| kept.scheme().is_none()).map_or(1, |kept| kept.replicas() as u32);
        let name = match info.key.strip_suffix(b"/") {
            Some(name) if is_directory => info.key.slice(..name.len()),
            _ => info.key,
        };
        let mut extended: Vec<_> = extended.into_iter().collect();
        extended.sort_unstable();
        Self {
            name,
            is_directory,
            length: if is_directory { 0 } else { info.length },
            modified_ms: info.modified_ms,
            accessed_ms: if accessed_ms == 0 { info.modified_ms } else { accessed_ms },
            mode: mode.unwrap_or(if is_directory { DIRECTORY_MODE } else { FILE_MODE }),
            owner: info.owner,
            group,
            replication: if is_directory { 0 } else { copies },
            kept,
            block_size: match block_size {
                _ if is_directory => 0,
                0 => BLOCK_SIZE,
                size => size,
            },
            content: info.content.max(1),
            generation: info.generation,
            lease: info.lease,
            last_lease: info.last_lease,
            is_encrypted: info.meta.is_some_and(|meta| meta.encryption.is_some()),
            extended,
        }
    }
}

/// What a filesystem says of a file or directory that it makes; what is usual is left out, so that rows stay short.
pub(super) fn attributes(mode: u32, is_directory: bool, block_size: u64) -> Option<om::Attributes> {
    let usual = if is_directory { DIRECTORY_MODE } else { FILE_MODE };
    let attributes = om::Attributes {
        mode: (mode != usual).then_some(mode),
        block_size: if block_size == BLOCK_SIZE { 0 } else { block_size },
        ..om::Attributes::default()
    };
    (attributes != om::Attributes::default()).then_some(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nobody_said_is_as_usual() {
        let info = om::KeyInfo {
            key: "f".into(),
            length: 3,
            modified_ms: 5,
            replication: "RATIS/THREE".into(),
            ..Default::default()
        };
        let file = FileStatus::from(info.clone());
        assert_eq!((file.mode, file.replication, file.block_size, file.accessed_ms), (0o644, 3, BLOCK_SIZE, 5));
        assert_eq!(
            FileStatus::from(om::KeyInfo { replication: "EC/rs-3-2-1024k".into(), ..info.clone() }).replication,
            1
        );
        let directory = FileStatus::from(om::KeyInfo { key: "d/".into(), is_directory: true, ..info.clone() });
        assert_eq!((directory.name.as_ref(), directory.mode, directory.replication), (&b"d"[..], 0o755, 0));
        assert_eq!((attributes(0o644, false, BLOCK_SIZE), attributes(0o755, true, 0)), (None, None));
        let told = FileStatus::from(om::KeyInfo { attributes: attributes(0o600, false, 1 << 20), ..info });
        assert_eq!((told.mode, told.block_size), (0o600, 1 << 20));
    }
}
