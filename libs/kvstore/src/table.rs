//! Names and kinds of tables.

/// The name of a table, which is a RocksDB column family. Each role declares its tables as constants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Table(pub &'static str);

/// A table's access pattern, which determines how it is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum TableOptions {
    /// Point reads and ordered scans.
    #[default]
    Rows,
    /// Like [`TableOptions::Rows`], for a small table that most operations read. All rows are also kept in memory,
    /// where 100,000 short rows take about 20 MB.
    Resident,
    /// Like [`TableOptions::Rows`], for a large table that callers page through while others delete long runs of rows.
    Listing,
    /// Rows are consumed in order and then deleted. Tombstones must not accumulate, because they slow down scans.
    Queue,
    /// Large values that are accessed by point reads. They are stored in blob files, separately from their keys.
    Values,
}
