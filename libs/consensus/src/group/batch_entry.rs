//! The body of a data entry: the row changes of a batch of commands, and their fence. The format is described in
//! docs/internals/formats/raft-log.md.
//!
//! An entry lists its tables once, by name, so that every version decodes it the same way. Numbers are varints. The
//! digest is chained over the encoded entries, so equal digests at the same index imply identical histories.

use bytes::{Buf, BufMut, Bytes};
use crc_fast::{CrcAlgorithm, Digest};
use ozone_kvstore::{Batch, Op, Table, TableOptions};
use prost::encoding::{decode_varint, encode_varint};

use crate::core::Term;

const VERSION: u8 = 1;
const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;
/// LIMIT: the maximum number of tables in one entry. A role has about twenty.
const TABLES_MAX: u64 = 256;

/// The conditions under which an entry's rows are valid, and the counters that the entry advances.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Fence {
    /// The term in which the commands were executed. The entry is void if it has a different term.
    pub term: Term,
    /// The sequence number of the first command. The entry is void unless this follows the last applied number.
    pub first_sequence: u64,
    /// How many sequence numbers the commands take: one each, and any that they skip.
    pub commands: u64,
    /// The time of the last command's stamp, in UTC milliseconds.
    pub now_ms: u64,
    /// The leader's digest before this entry.
    pub digest: u64,
}

/// Encodes a batch.
pub(crate) fn encode(fence: &Fence, batch: &Batch) -> Bytes {
    let mut tables: Vec<Table> = Vec::new();
    let size: usize = batch.ops.iter().map(|op| op.size() + 12).sum();
    let mut ops = Vec::with_capacity(size);
    for op in &batch.ops {
        let table = op.table();
        let table_index = tables.iter().position(|listed| *listed == table).unwrap_or_else(|| {
            tables.push(table);
            tables.len() - 1
        });
        let (kind, key, value) = match op {
            Op::Put { key, value, .. } => (PUT, key, Some(value)),
            Op::Delete { key, .. } => (DELETE, key, None),
            Op::DeleteRange { start, end, .. } => (DELETE_RANGE, start, Some(end)),
        };
        ops.put_u8(kind);
        encode_varint(table_index as u64, &mut ops);
        put_bytes(&mut ops, key);
        if let Some(value) = value {
            put_bytes(&mut ops, value);
        }
    }
    let mut out = Vec::with_capacity(ops.len() + 64 + tables.iter().map(|table| table.0.len() + 1).sum::<usize>());
    out.put_u8(VERSION);
    for number in [fence.term.0, fence.first_sequence, fence.commands, fence.now_ms] {
        encode_varint(number, &mut out);
    }
    out.put_u64(fence.digest);
    encode_varint(tables.len() as u64, &mut out);
    for table in &tables {
        put_bytes(&mut out, table.0.as_bytes());
    }
    out.extend_from_slice(&ops);
    out.into()
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Decodes a batch without copying its keys and values. `tables` are the store's tables.
///
/// # Errors
/// Returns a description of the malformed field, or the name of a table that this build does not know.
pub(crate) fn decode(bytes: &Bytes, tables: &[(Table, TableOptions)]) -> Result<(Fence, Batch), String> {
    let mut rest = bytes.clone();
    let version = rest.try_get_u8().map_err(|_| "the entry is empty".to_owned())?;
    if version != VERSION {
        return Err(format!("unsupported entry version {version}; this build supports version {VERSION}"));
    }
    let fence = Fence {
        term: Term(read_varint(&mut rest)?),
        first_sequence: read_varint(&mut rest)?,
        commands: read_varint(&mut rest)?,
        now_ms: read_varint(&mut rest)?,
        digest: rest.try_get_u64().map_err(|_| "the entry is truncated in its fence".to_owned())?,
    };
    let count = read_varint(&mut rest)?;
    if count > TABLES_MAX {
        return Err(format!("the entry lists {count} tables, which exceeds the maximum of {TABLES_MAX}"));
    }
    let mut entry_tables = Vec::with_capacity(count as usize);
    for _ in 0..count {
        let name = read_bytes(&mut rest)?;
        let store_table = tables.iter().map(|(table, _)| table).find(|table| table.0.as_bytes() == name);
        entry_tables.push(*store_table.ok_or_else(|| {
            format!("the entry changes table `{}`, which is unknown to this build", String::from_utf8_lossy(&name))
        })?);
    }
    let mut batch = Batch::new();
    while rest.has_remaining() {
        let kind = rest.get_u8();
        let table = read_varint(&mut rest)?;
        let table = usize::try_from(table).ok().and_then(|table| entry_tables.get(table));
        let table = *table.ok_or_else(|| "an operation refers to a table that the entry does not list".to_owned())?;
        let key = read_bytes(&mut rest)?;
        batch.ops.push(match kind {
            PUT => Op::Put { table, key, value: read_bytes(&mut rest)? },
            DELETE => Op::Delete { table, key },
            DELETE_RANGE => Op::DeleteRange { table, start: key, end: read_bytes(&mut rest)? },
            other => return Err(format!("unknown operation kind {other}; expected 1 to 3")),
        });
    }
    Ok((fence, batch))
}

fn read_varint(rest: &mut Bytes) -> Result<u64, String> {
    decode_varint(rest).map_err(|_| "the entry contains a truncated or invalid varint".to_owned())
}

fn read_bytes(rest: &mut Bytes) -> Result<Bytes, String> {
    let length = read_varint(rest)?;
    match usize::try_from(length) {
        Ok(length) if length <= rest.len() => Ok(rest.split_to(length)),
        _ => Err(format!("the entry is truncated in a key or value of {length} bytes")),
    }
}

/// Returns the digest that results from appending an entry with these bytes.
pub(crate) fn digest_after(digest: u64, bytes: &[u8]) -> u64 {
    let mut chain = Digest::new(CrcAlgorithm::Crc64Nvme);
    chain.update(&digest.to_be_bytes());
    chain.update(bytes);
    chain.finalize()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TABLES: [(Table, TableOptions); 2] =
        [(Table("key"), TableOptions::Rows), (Table("retry"), TableOptions::Rows)];

    fn op() -> impl Strategy<Value = Op> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from);
        (0usize..2, 0u8..3, bytes(), bytes()).prop_map(|(table, kind, key, value)| match kind {
            0 => Op::Put { table: TABLES[table].0, key, value },
            1 => Op::Delete { table: TABLES[table].0, key },
            _ => Op::DeleteRange { table: TABLES[table].0, start: key, end: value },
        })
    }

    proptest! {
        #[test]
        fn batches_round_trip(
            ops in proptest::collection::vec(op(), 0..20),
            numbers in proptest::array::uniform5(any::<u64>()),
        ) {
            let [term, first_sequence, commands, now_ms, digest] = numbers;
            let fence = Fence { term: Term(term), first_sequence, commands, now_ms, digest };
            let batch = Batch { ops };
            prop_assert_eq!(decode(&encode(&fence, &batch), &TABLES), Ok((fence, batch)));
        }

        #[test]
        fn decodes_arbitrary_and_truncated_bytes_without_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..100), ops in proptest::collection::vec(op(), 1..5), cut in any::<proptest::sample::Index>(),
        ) {
            let _ = decode(&bytes.clone().into(), &TABLES);
            let _ = decode(&[&[VERSION][..], &bytes].concat().into(), &TABLES);
            let fence = Fence { term: Term(1), first_sequence: 1, commands: 1, now_ms: 1, digest: 1 };
            let encoded = encode(&fence, &Batch { ops: ops.clone() });
            let truncated = encoded.slice(..cut.index(encoded.len()));
            // An entry truncated between two operations decodes as a shorter batch. The log record's checksum detects
            // that case.
            if let Ok((_, batch)) = decode(&truncated, &TABLES) {
                prop_assert!(batch.ops.len() < ops.len() && batch.ops[..] == ops[..batch.ops.len()]);
            }
        }
    }

    #[test]
    fn reports_unknown_table_and_matches_documented_example() {
        let mut batch = Batch::new();
        batch.put(TABLES[0].0, "a", "1");
        batch.delete(TABLES[0].0, "b");
        batch.delete_range(TABLES[1].0, "c", "d");
        let fence = Fence {
            term: Term(2),
            first_sequence: 300,
            commands: 2,
            now_ms: 1_700_000_000_000,
            digest: 0x0102_0304_0506_0708,
        };
        let bytes = encode(&fence, &batch);
        let error = decode(&bytes, &TABLES[..1]).unwrap_err();
        assert!(error.contains("`retry`"), "{error}");
        let hex = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
        let doc = include_str!("../../../../docs/internals/formats/raft-log.md");
        assert!(doc.contains(&hex), "docs/internals/formats/raft-log.md should show\n{hex}");
        assert_ne!(digest_after(0, &bytes), digest_after(1, &bytes));
    }
}
