//! The latest state of the managers that this datanode has seen, stored in the file `MARKS`
//! (docs/operations/recovery.md).
//!
//! ```text
//! ozone-marks 1
//! saves 17
//! scm 0 3 1766120000000 412       recovery, term, start of the run, sequence
//! om 0 2 1766120000100 90211
//! container 12
//! delete-transaction 40
//! ```
//! The datanode presents the marks to each SCM, which compares them with its own state. `saves` counts the updates of
//! the file. The SCM stores that count, and so detects a datanode that started on older files.

use std::path::{Path, PathBuf};

use ozone_common::env::Env;
use ozone_common::{Error, Result};
use ozone_proto::consensus::v1::LogMark;
use ozone_proto::scm::v1::{Marks, NodeMarks};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::term::TermGuard;
use crate::state_file;

const FILE: &str = "MARKS";
const HEADER: &str = "ozone-marks 1";

/// The stored marks.
pub(crate) struct MarkFile {
    env: Env,
    path: PathBuf,
    /// Held while the file is written.
    writing: Mutex<()>,
    /// Only durable marks are published. `scm_term` is not filled in.
    stored: watch::Sender<NodeMarks>,
}

impl MarkFile {
    /// Reads the marks from the data directory. A corrupt file counts as empty, so that the SCM sees a rollback.
    ///
    /// # Errors
    /// If the file exists and cannot be read.
    pub fn load(env: &Env, data: &Path) -> Result<Self> {
        let path = data.join(FILE);
        let mut stored = NodeMarks::default();
        if env.disk.exists(&path) {
            let read = state_file::read(&*env.disk, &path);
            match parse(
                &read.map_err(|error| Error::internal(format!("failed to read `{}`: {error}", path.display())))?,
            ) {
                Some(found) => stored = found,
                None => {
                    tracing::warn!(path = %path.display(), "the marks file is corrupt; the SCM will send new marks")
                }
            }
        }
        stored.saves_at_start = stored.saves;
        Ok(Self { env: env.clone(), path, writing: Mutex::default(), stored: watch::Sender::new(stored) })
    }

    /// Returns a receiver of the stored marks.
    pub fn subscribe(&self) -> watch::Receiver<NodeMarks> {
        self.stored.subscribe()
    }

    /// Stores the parts of `offered` that are later than the stored marks. Blocks on the disk.
    ///
    /// If an admin has accepted a rollback of the SCM, its terms have started again from an earlier number, so the
    /// term guard is lowered to `term`, that of the SCM which sent the marks.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn update(&self, offered: Marks, term: u64, guard: &TermGuard) -> Result<()> {
        let _writing = self.writing.lock();
        let before = *self.stored.borrow();
        let current = before.marks.unwrap_or_default();
        let marks = Marks {
            scm: later(current.scm, offered.scm),
            om: later(current.om, offered.om),
            container: current.container.max(offered.container),
            delete_transaction: current.delete_transaction.max(offered.delete_transaction),
        };
        if Some(marks) == before.marks {
            return Ok(());
        }
        // ORDER: the term first. With new marks and the old term, the SCM would appear to be behind again.
        if marks.scm.unwrap_or_default().recovery > current.scm.unwrap_or_default().recovery {
            guard.reset(term)?;
        }
        let next = NodeMarks { marks: Some(marks), saves: before.saves + 1, ..before };
        let written = state_file::write(&*self.env.disk, &self.path, encode(&next).as_bytes());
        written.map_err(|error| Error::internal(format!("failed to write `{}`: {error}", self.path.display())))?;
        self.stored.send_replace(next);
        Ok(())
    }
}

fn later(current: Option<LogMark>, offered: Option<LogMark>) -> Option<LogMark> {
    let current = current.unwrap_or_default();
    let offered = offered.unwrap_or_default();
    Some(if (offered.recovery, offered.sequence) > (current.recovery, current.sequence) { offered } else { current })
}

fn encode(stored: &NodeMarks) -> String {
    let Marks { scm, om, container, delete_transaction } = stored.marks.unwrap_or_default();
    let [scm, om] = [scm, om].map(|mark| {
        let LogMark { recovery, term, since_ms, sequence } = mark.unwrap_or_default();
        format!("{recovery} {term} {since_ms} {sequence}")
    });
    let saves = stored.saves;
    format!(
        "{HEADER}\nsaves {saves}\nscm {scm}\nom {om}\ncontainer {container}\ndelete-transaction {delete_transaction}\n"
    )
}

fn parse(bytes: &[u8]) -> Option<NodeMarks> {
    // The final newline shows that the last number is complete.
    let mut lines = std::str::from_utf8(bytes).ok()?.strip_prefix(HEADER)?.strip_suffix('\n')?.lines().skip(1);
    let [saves] = numbers(lines.next()?, "saves")?;
    let mut mark = |name| {
        let [recovery, term, since_ms, sequence] = numbers(lines.next()?, name)?;
        Some(LogMark { recovery, term, since_ms, sequence })
    };
    let scm = Some(mark("scm")?);
    let om = Some(mark("om")?);
    let [container] = numbers(lines.next()?, "container")?;
    let [delete_transaction] = numbers(lines.next()?, "delete-transaction")?;
    Some(NodeMarks { marks: Some(Marks { scm, om, container, delete_transaction }), saves, ..NodeMarks::default() })
}

fn numbers<const N: usize>(line: &str, name: &str) -> Option<[u64; N]> {
    let words = line.strip_prefix(name)?.split_whitespace();
    words.map(|word| word.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::Disk;
    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    const DATA: &str = "/dn";

    fn env() -> Env {
        let env = Env { disk: Arc::new(MemDisk::new()), ..Env::system() };
        env.disk.create_dir_all(Path::new(DATA)).unwrap();
        env
    }

    fn open(env: &Env) -> (MarkFile, TermGuard) {
        (MarkFile::load(env, Path::new(DATA)).unwrap(), TermGuard::load(env, Path::new(DATA)).unwrap())
    }

    fn marks(recovery: u64, scm: u64, om: u64) -> Marks {
        let mark = |recovery, sequence| Some(LogMark { recovery, term: 2, since_ms: 1000, sequence });
        Marks { scm: mark(recovery, scm), om: mark(0, om), container: 7, delete_transaction: 19 }
    }

    #[test]
    fn marks_only_advance_and_survive_a_restart() {
        let env = env();
        let (file, guard) = open(&env);
        for offered in [marks(0, 10, 20), marks(0, 9, 19), marks(0, 8, 25)] {
            file.update(offered, 2, &guard).unwrap();
        }
        let stored = *open(&env).0.subscribe().borrow();
        assert_eq!(stored, NodeMarks { marks: Some(marks(0, 10, 25)), saves: 2, saves_at_start: 2, scm_term: 0 });
    }

    #[test]
    fn only_an_accepted_rollback_lowers_the_term() {
        let env = env();
        let (file, guard) = open(&env);
        guard.admit(9).unwrap();
        file.update(marks(0, 10, 20), 2, &guard).unwrap();
        assert!(guard.admit(2).is_err());
        file.update(marks(1, 3, 20), 2, &guard).unwrap();
        let (file, guard) = open(&env);
        assert_eq!(file.subscribe().borrow().marks, Some(marks(1, 3, 20)));
        guard.admit(2).unwrap();
    }

    #[test]
    fn a_file_with_a_bad_sector_counts_as_empty_and_is_replaced() {
        let disk = MemDisk::new();
        let env = Env { disk: Arc::new(disk.clone()), ..Env::system() };
        disk.create_dir_all(Path::new(DATA)).unwrap();
        for _ in 0..2 {
            let (file, guard) = open(&env);
            assert_eq!(*file.subscribe().borrow(), NodeMarks::default());
            file.update(marks(0, 10, 20), 2, &guard).unwrap();
            assert_eq!(open(&env).0.subscribe().borrow().marks, Some(marks(0, 10, 20)));
            disk.lose_sector(&Path::new(DATA).join(FILE), 0);
        }
    }

    #[test]
    fn a_file_truncated_anywhere_counts_as_empty() {
        let env = env();
        let whole = encode(&NodeMarks { marks: Some(marks(0, 10, 20)), saves: 5, ..NodeMarks::default() });
        for length in 0..whole.len() {
            env.disk.write_atomic(&Path::new(DATA).join(FILE), &whole.as_bytes()[..length]).unwrap();
            assert_eq!(*open(&env).0.subscribe().borrow(), NodeMarks::default(), "{length}");
        }
    }
}
