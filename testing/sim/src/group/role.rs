//! A minimal state machine: numbered registers, and a journal of all writes in the order in which they were applied.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_consensus::executor::{Effects, Executor, Stamp};
use ozone_kvstore::{Batch, Direction, Read, Result, Table, TableOptions};

const REGISTERS: Table = Table("register");
const JOURNAL: Table = Table("journal");
/// The key in [`REGISTERS`] that stores the sequence number of the last write.
const LAST_SEQUENCE_KEY: &[u8] = b"last";

/// The state machine's tables.
pub(super) const TABLES: [(Table, TableOptions); 2] = [(REGISTERS, TableOptions::Rows), (JOURNAL, TableOptions::Rows)];

/// A write to a register. Values are unique, so a value identifies the call that wrote it. A register that was never
/// written contains 0.
#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    Put {
        register: u8,
        value: u64,
    },
    /// Writes `value` only if the register contains `expected`.
    Swap {
        register: u8,
        expected: u64,
        value: u64,
    },
}

/// The response to a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Reply {
    pub wrote: bool,
    /// The sequence number of this write, or of the previous write if the command wrote nothing.
    pub position: u64,
    /// The register's value before the command.
    pub observed: u64,
}

impl Reply {
    fn encode(self) -> Bytes {
        [u64::from(self.wrote), self.position, self.observed].map(u64::to_be_bytes).concat().into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |offset: usize| Some(u64::from_be_bytes(bytes.get(offset..offset + 8)?.try_into().ok()?));
        Some(Self { wrote: number(0)? == 1, position: number(8)?, observed: number(16)? })
    }
}

pub(super) struct Registers;

fn read_u64(view: &dyn Read, key: &[u8]) -> Result<u64> {
    let row = view.get(REGISTERS, key)?;
    Ok(row.and_then(|row| row[..].try_into().ok()).map_or(0, u64::from_be_bytes))
}

/// Returns a register's value and the sequence number of the last write to any register.
pub(super) fn read_register(view: &dyn Read, register: u8) -> Result<(u64, u64)> {
    Ok((read_u64(view, &[register])?, read_u64(view, LAST_SEQUENCE_KEY)?))
}

/// Returns the register and value of every write, by sequence number.
pub(super) fn journal(view: &dyn Read) -> Result<BTreeMap<u64, (u8, u64)>> {
    let rows = view.scan(JOURNAL, Bound::Unbounded, Bound::Unbounded, Direction::Forward)?;
    rows.map(|row| {
        let (key, row) = row?;
        let number = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_be_bytes);
        Ok((number(&key), (row[0], number(&row[1..]))))
    })
    .collect()
}

impl Executor for Registers {
    type Command = Command;
    type Hint = ();

    fn execute(&mut self, view: &dyn Read, stamp: Stamp, command: Command) -> Result<Effects<()>> {
        let (register, value, expected) = match command {
            Command::Put { register, value } => (register, value, None),
            Command::Swap { register, expected, value } => (register, value, Some(expected)),
        };
        let (observed, last) = read_register(view, register)?;
        if expected.is_some_and(|expected| expected != observed) {
            return Ok(Effects::success(Batch::new(), Reply { wrote: false, position: last, observed }.encode()));
        }
        let position = stamp.sequence;
        let mut rows = Batch::new();
        rows.put(REGISTERS, vec![register], value.to_be_bytes().to_vec());
        rows.put(REGISTERS, LAST_SEQUENCE_KEY, position.to_be_bytes().to_vec());
        rows.put(JOURNAL, position.to_be_bytes().to_vec(), [&[register], &value.to_be_bytes()[..]].concat());
        Ok(Effects::success(rows, Reply { wrote: true, position, observed }.encode()))
    }
}
