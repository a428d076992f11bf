//! The position of a store in the log. It is stored in one row, which is written with every applied batch.

use bytes::Bytes;
use ozone_kvstore::{Batch, Error, Read, Result, Table, TableOptions};
use prost::Message;

use crate::core::{EntryId, Index, MemberId, Membership, SnapshotMark};

/// The table that contains the position row.
pub(super) const TABLE: Table = Table("raft");
const KEY: &[u8] = b"applied";
/// The layout version with which every group starts.
pub const FIRST_LAYOUT: u32 = 1;

/// The tables that a group keeps in its store in addition to the role's tables.
pub const GROUP_TABLES: [(Table, TableOptions); 2] =
    [(TABLE, TableOptions::Rows), (super::sessions::TABLE, TableOptions::Rows)];

/// The last entry that a store has applied, and the group's state after that entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Position {
    /// The last applied entry.
    pub last: EntryId,
    /// The membership after that entry.
    pub members: Membership,
    /// The sequence number of the last command.
    pub sequence: u64,
    /// The time of the last command's stamp, in UTC milliseconds.
    pub now_ms: u64,
    /// The digest of all applied entries.
    pub digest: u64,
    /// The layout version, which limits the formats that rows may have.
    pub layout: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PositionRow {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(bytes = "bytes", tag = "3")]
    members: Bytes,
    #[prost(uint64, tag = "4")]
    sequence: u64,
    #[prost(uint64, tag = "5")]
    now_ms: u64,
    #[prost(fixed64, tag = "6")]
    digest: u64,
    #[prost(uint32, tag = "7")]
    layout: u32,
}

impl Position {
    /// Returns the position of an empty store, with `founder` as the only voter. It always has the first layout
    /// version, so that all members start from the same state regardless of their build.
    pub fn initial(founder: MemberId) -> Self {
        let members = Membership::single(founder);
        Self { last: EntryId::ZERO, members, sequence: 0, now_ms: 0, digest: 0, layout: FIRST_LAYOUT }
    }

    /// Reads a store's position. Returns `None` if nothing has been applied yet.
    pub fn read(store: &dyn Read) -> Result<Option<Self>> {
        store.get(TABLE, KEY)?.map(|bytes| Self::decode(bytes).map_err(corrupt)).transpose()
    }

    /// Adds the position row to `batch`.
    pub fn write(&self, batch: &mut Batch) {
        batch.put(TABLE, KEY, self.encode());
    }

    pub fn encode(&self) -> Bytes {
        let row = PositionRow {
            term: self.last.term.0,
            index: self.last.index.0,
            members: self.members.encode(),
            sequence: self.sequence,
            now_ms: self.now_ms,
            digest: self.digest,
            layout: self.layout,
        };
        row.encode_to_vec().into()
    }

    pub fn decode(bytes: Bytes) -> std::result::Result<Self, String> {
        let row = PositionRow::decode(bytes).map_err(|error| error.to_string())?;
        Ok(Self {
            last: EntryId::new(row.term, row.index),
            members: Membership::decode(&row.members).map_err(|error| error.to_string())?,
            sequence: row.sequence,
            now_ms: row.now_ms,
            digest: row.digest,
            layout: row.layout.max(FIRST_LAYOUT),
        })
    }

    /// Returns the position as a snapshot mark, up to which the log can be compacted.
    pub fn mark(&self) -> SnapshotMark {
        SnapshotMark { last: self.last, members: self.members.clone() }
    }

    pub fn index(&self) -> Index {
        self.last.index
    }
}

fn corrupt(detail: String) -> Error {
    Error::Corrupt { attempted: "read the position of the store".into(), detail }
}
