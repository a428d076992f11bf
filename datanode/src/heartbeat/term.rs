//! The highest SCM term from which this datanode has accepted a command, stored on disk.
//!
//! A deposed SCM leader that has not noticed yet may still send deletes. The datanode rejects them once it has accepted
//! a command of a later term.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use ozone_common::env::Env;
use ozone_common::{Error, ErrorCode, Result};
use parking_lot::Mutex;

use crate::state_file;

const FILE: &str = "SCM_TERM";
const HEADER: &str = "ozone-scm-term 1\n";

/// Rejects destructive commands from an SCM with a stale term.
pub(crate) struct TermGuard {
    env: Env,
    path: PathBuf,
    /// Read without a lock, so that the runtime's threads never wait for a disk that may hang.
    highest: AtomicU64,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl TermGuard {
    /// Loads the highest term from the data directory. The term is 0 if no command has been accepted yet.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt, because starting without it could let stale commands through.
    pub fn load(env: &Env, data: &Path) -> Result<Self> {
        let path = data.join(FILE);
        let highest = if env.disk.exists(&path) {
            let fail = |reason: &dyn std::fmt::Display| Error::internal(format!("file `{}`: {reason}", path.display()));
            let bytes = state_file::read(&*env.disk, &path).map_err(|error| fail(&error))?;
            parse(&bytes)
                .ok_or_else(|| fail(&"is corrupt; check that no replaced SCM is still running, then delete the file"))?
        } else {
            0
        };
        Ok(Self { env: env.clone(), path, highest: AtomicU64::new(highest), writing: Mutex::default() })
    }

    /// Checks that a destructive command of `term` may run. A new highest term is first made durable, which blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// `NotLeader` if a later term was accepted before. `Internal` if the term cannot be made durable; the command must
    /// not run then.
    pub fn admit(&self, term: u64) -> Result<()> {
        // Hold the lock while writing, so that other commands of this term wait until it is durable.
        let _writing = self.writing.lock();
        let highest = self.highest();
        if term < highest {
            let text = format!("rejected a command of stale SCM term {term}: term {highest} was already accepted");
            return Err(Error::new(ErrorCode::NotLeader, text));
        }
        if term > highest {
            self.store(term)?;
        }
        Ok(())
    }

    /// Makes `term` the highest term even if it is lower, after an admin has accepted a rollback of the SCM.
    ///
    /// # Errors
    /// If the term cannot be made durable.
    pub fn reset(&self, term: u64) -> Result<()> {
        let _writing = self.writing.lock();
        self.store(term)
    }

    fn store(&self, term: u64) -> Result<()> {
        let written = state_file::write(&*self.env.disk, &self.path, format!("{HEADER}{term}\n").as_bytes());
        written.map_err(|error| Error::internal(format!("failed to write `{}`: {error}", self.path.display())))?;
        self.highest.store(term, Ordering::SeqCst);
        Ok(())
    }

    /// Returns the highest term accepted so far.
    pub fn highest(&self) -> u64 {
        self.highest.load(Ordering::SeqCst)
    }

    /// Returns whether `term` is the highest term so far, in which case [`TermGuard::admit`] needs no disk write.
    pub fn is_current(&self, term: u64) -> bool {
        self.highest() == term
    }
}

fn parse(bytes: &[u8]) -> Option<u64> {
    std::str::from_utf8(bytes).ok()?.strip_prefix(HEADER)?.strip_suffix('\n')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;

    use super::*;

    #[test]
    fn rejects_older_terms_also_after_a_restart() {
        let env = Env { disk: Arc::new(MemDisk::new()), ..Env::system() };
        let data = Path::new("/dn");
        env.disk.create_dir_all(data).unwrap();
        let guard = TermGuard::load(&env, data).unwrap();
        guard.admit(0).unwrap();
        guard.admit(7).unwrap();
        guard.admit(7).unwrap();
        let error = guard.admit(6).unwrap_err();
        assert!(error.code == ErrorCode::NotLeader && error.message.contains("term 7 was already accepted"), "{error}");
        let guard = TermGuard::load(&env, data).unwrap();
        let writing = guard.writing.lock();
        assert!(guard.is_current(7) && !guard.is_current(8), "reads must not wait for a write");
        drop(writing);
        assert!(guard.admit(6).is_err());
        env.disk.write_atomic(&data.join("SCM_TERM"), b"ozone-scm-term 1\n7x\n").unwrap();
        assert!(TermGuard::load(&env, data).is_err());
    }
}
