//! The `COMMITTED` file, which stores high-water marks of the committed log. They reveal a truncated log, or a majority
//! that was restored from older state.
//!
//! The marks are written about twice a second, after the entries are durable. They may lag behind the log, but are
//! never ahead of it.

use std::io;
use std::path::Path;

use ozone_common::checksum::crc32c;
use ozone_common::env::{Disk, is_unreadable};

use crate::core::EntryId;

const FILE: &str = "COMMITTED";

/// Entries that are known to be committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CommitMarks {
    /// The last entry that this member applied.
    pub applied: EntryId,
    /// The latest entry that another member reported as applied.
    pub others: EntryId,
}

impl CommitMarks {
    /// Reads the marks. Returns empty marks if the file is missing, corrupt or has a bad sector, because the log does
    /// not depend on them.
    pub fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        if !disk.exists(&path) {
            return Ok(Self::default());
        }
        let bytes = match disk.read(&path) {
            Err(error) if is_unreadable(&error) => Vec::new(),
            read => read?,
        };
        Ok(Self::parse(&String::from_utf8_lossy(&bytes)).unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "ignoring corrupt commit marks; they will be written again");
            Self::default()
        }))
    }

    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        disk.write_atomic(&dir.join(FILE), self.text().as_bytes())
    }

    /// Returns the later of the marks.
    pub fn highest(&self) -> EntryId {
        self.applied.max(self.others)
    }

    fn text(&self) -> String {
        let Self { applied, others } = self;
        let numbers = format!("{} {} {} {}", applied.term.0, applied.index.0, others.term.0, others.index.0);
        format!("{numbers} {:08x}\n", crc32c(numbers.as_bytes()))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ').map(|number| number.parse().ok());
        let mut id = || Some(EntryId::new(numbers.next()??, numbers.next()??));
        Some(Self { applied: id()?, others: id()? }).filter(|marks| marks.text() == text)
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn a_bad_sector_counts_as_corruption() {
        let (disk, dir) = (MemDisk::new(), Path::new("/group"));
        disk.create_dir_all(dir).unwrap();
        CommitMarks { applied: EntryId::new(3, 40), others: EntryId::ZERO }.write(&disk, dir).unwrap();
        disk.lose_sector(&dir.join(FILE), 0);
        assert_eq!(CommitMarks::read(&disk, dir).unwrap(), CommitMarks::default());
    }

    #[test]
    fn round_trips_and_rejects_truncated_or_modified_file() {
        let marks = CommitMarks { applied: EntryId::new(3, 40), others: EntryId::new(4, 51) };
        let text = marks.text();
        assert_eq!(CommitMarks::parse(&text), Some(marks));
        assert!((0..text.len()).all(|length| CommitMarks::parse(&text[..length]).is_none()));
        assert_eq!(CommitMarks::parse(&text.replacen("40", "90", 1)), None);
    }
}
