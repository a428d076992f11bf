//! Replaces the contents of a data directory with a new member whose state is a store from a backup.
//!
//! ```text
//!  restore.new/                   the new member, while it is being built; a role ignores it
//!  RESTORING                      the name of the directory below; a role does not start while this file exists
//!  before-restore-TIME.partial/   the old files, while they are being moved
//!  before-restore-TIME/           all old files
//! ```
//! Everything happens inside the data directory, because it may be a mount point. Once `before-restore-TIME` exists,
//! any other files belong to the new member, so a repeated restore deletes them instead of moving them.

use std::io;
use std::path::{Path, PathBuf};

use ozone_common::env::{DirectoryLock, Env};
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::{Error, Result};
use ozone_kvstore::rocks::RocksOptions;
use ozone_kvstore::{Batch, Read};

use super::position::{GROUP_TABLES, Position};
use super::snapshots::{BEGUN, GroupDirs};
use super::time::TimeRow;
use super::{GroupConfig, StopReason};
use crate::core::{EntryId, HardState, MemberId, Membership};
use crate::generation;
use crate::identity::{self, Identity, RESTORING};
use crate::log_store::{self, LogStore};
use crate::network::MemberConfig;

const STAGING: &str = "restore.new";
const ASIDE_PREFIX: &str = "before-restore-";

/// Returns whether a restore leaves this entry of the data directory where it is.
fn stays(name: &str) -> bool {
    name == STAGING || name.starts_with(RESTORING) || identity::is_leftover(name)
}

/// The restore of one data directory. Call the methods in the order of their definitions. All of them block.
pub struct Restore {
    config: MemberConfig,
    cluster: ClusterId,
    env: Env,
    lock: Option<DirectoryLock>,
}

impl Restore {
    /// Checks that the directory may receive a store of `cluster` with this layout version, and locks it if it exists.
    ///
    /// # Errors
    /// Fails if the directory is in use, belongs to another cluster or is not the role's, or if the layout is too new.
    pub fn check(config: MemberConfig, cluster: ClusterId, layout: u32, env: &Env) -> Result<Self> {
        if layout > config.layout {
            return Err(StopReason::Layout { found: layout, known: config.layout }.into());
        }
        let mut restore = Self { config, cluster, env: env.clone(), lock: None };
        let dir = restore.config.dir.clone();
        let label = restore.label();
        if !env.disk.exists(&dir) {
            return Ok(restore);
        }
        let names = restore.io(env.disk.list(&dir))?;
        let has = |name: &str| names.iter().any(|other| other == name);
        let is_other_role = ["OM", "SCM"].into_iter().any(|other| other != label && has(other));
        let is_own = has(&label) || has(BEGUN) || has(RESTORING);
        let is_empty = names.iter().all(|name| stays(name) || name.starts_with("INIT") || name == generation::FILE);
        if is_other_role || !(is_own || is_empty) {
            return Err(restore.error(format_args!("is not empty and does not belong to an {label}")));
        }
        if let Some(other) = identity::cluster_of(env, &dir, &label).filter(|other| *other != cluster) {
            return Err(restore.error(format_args!("belongs to cluster {other}, but the backup to cluster {cluster}")));
        }
        if is_own {
            restore.lock()?;
        }
        Ok(restore)
    }

    /// Returns whether the directory has files that [`Self::install`] will move aside.
    pub fn has_old_files(&self) -> bool {
        self.env.disk.list(&self.config.dir).is_ok_and(|names| names.iter().any(|name| !stays(name)))
    }

    /// Returns the directories that may have the member which the restore replaces. After an interrupted restore, that
    /// member may have been moved aside, or only the new one may be whole.
    pub fn old_members(&self) -> Vec<PathBuf> {
        let dir = &self.config.dir;
        match self.env.disk.read(&dir.join(RESTORING)) {
            Ok(name) => vec![dir.clone(), self.staging(), dir.join(&*String::from_utf8_lossy(&name))],
            Err(_) => vec![dir.clone()],
        }
    }

    /// Returns the directories with the members that earlier restores have replaced. Each has those before it.
    pub fn earlier_members(&self) -> Vec<PathBuf> {
        let (mut found, mut unlisted) = (Vec::new(), vec![self.config.dir.clone()]);
        while let Some(dir) = unlisted.pop() {
            let names = self.env.disk.list(&dir).unwrap_or_default();
            for name in names.iter().filter(|name| name.starts_with(ASIDE_PREFIX)) {
                found.push(dir.join(name));
                unlisted.push(dir.join(name));
            }
        }
        found
    }

    /// Creates and returns the empty directory into which the caller must durably write the store's files.
    ///
    /// # Errors
    /// Fails if the data directory is in use, or on a disk error.
    pub fn begin(&mut self) -> Result<PathBuf> {
        self.io(self.env.disk.create_dir_all(&self.config.dir))?;
        self.lock()?;
        self.discard()?;
        let store = self.staging().join("store");
        self.io(self.env.disk.create_dir_all(&store))?;
        Ok(store)
    }

    /// Verifies the store, adds the rows that `edit` returns, and makes it the state of a new member that is the only
    /// voter. The role's own files are not changed yet.
    ///
    /// # Errors
    /// Fails if the store is corrupt or too new, or on a disk error.
    pub fn build(&self, edit: impl FnOnce(&dyn Read, &mut Batch) -> ozone_kvstore::Result<()>) -> Result<()> {
        let member = ClientId::random(&*self.env.rng);
        let identity = Identity { member, founder: MemberId::from_identity(member), joining: false };
        let config = GroupConfig { dir: self.staging(), ..self.config.group_config(self.cluster, &identity) };
        build_member(&config, &self.env, edit)?;
        // A corrupt generation must not prevent the restore that replaces it.
        generation::save(&self.env, &config.dir, generation::load(&self.env, &self.config.dir).unwrap_or(0))?;
        generation::advance(&self.env, &config.dir)?;
        identity::save(&self.env, &config.dir, &self.label(), self.cluster, &identity)
    }

    /// Keeps the role from starting until [`Self::finish`]. `suffix` distinguishes the directory for the old files.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn mark(&self, suffix: &str) -> Result<()> {
        let disk = &self.env.disk;
        let marker = self.config.dir.join(RESTORING);
        if disk.exists(&marker) {
            return Ok(());
        }
        // An existing directory would pass for the result of this restore's move.
        let mut name = format!("{ASIDE_PREFIX}{suffix}");
        while disk.exists(&self.config.dir.join(&name)) {
            name.push('+');
        }
        self.io(disk.write_atomic(&marker, name.as_bytes()))
    }

    /// Moves the old files aside and the new member into place. Returns the directory with the old files, if any.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn install(&self) -> Result<Option<PathBuf>> {
        self.io(self.swap())
    }

    /// Lets the role start.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn finish(&self) -> Result<()> {
        let disk = &self.env.disk;
        let dir = &self.config.dir;
        self.io(disk.remove_file(&dir.join(RESTORING)).and_then(|()| disk.sync_dir(dir)))
    }

    /// Removes the new member, unless it was installed.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn discard(&self) -> Result<()> {
        let disk = &self.env.disk;
        let staging = self.staging();
        if self.lock.is_some() && disk.exists(&staging) { self.io(disk.remove_dir_all(&staging)) } else { Ok(()) }
    }

    fn swap(&self) -> io::Result<Option<PathBuf>> {
        let disk = &self.env.disk;
        let dir = &self.config.dir;
        let staging = self.staging();
        let name = String::from_utf8_lossy(&disk.read(&dir.join(RESTORING))?).into_owned();
        if !name.starts_with(ASIDE_PREFIX) || name.contains('/') {
            return Err(io::Error::other(format!("the file `{RESTORING}` is corrupt; remove it and restore again")));
        }
        let move_all = |from: &Path, to: &Path| -> io::Result<()> {
            for name in disk.list(from)?.iter().filter(|name| !stays(name)) {
                disk.rename(&from.join(name), &to.join(name))?;
            }
            disk.sync_dir(to)?;
            disk.sync_dir(from)
        };
        let aside = dir.join(&name);
        if disk.exists(&aside) {
            let abandoned = staging.join(STAGING);
            disk.create_dir_all(&abandoned)?;
            move_all(dir, &abandoned)?;
        } else {
            let partial = dir.join(format!("{name}.partial"));
            disk.create_dir_all(&partial)?;
            move_all(dir, &partial)?;
            disk.rename(&partial, &aside)?;
            disk.sync_dir(dir)?;
        }
        move_all(&staging, dir)?;
        disk.remove_dir_all(&staging)?;
        if disk.list(&aside)?.is_empty() {
            disk.remove_dir_all(&aside)?;
            return Ok(None);
        }
        Ok(Some(aside))
    }

    fn lock(&mut self) -> Result<()> {
        if self.lock.is_none() {
            self.lock = Some(self.env.disk.lock(&self.config.dir).map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => self.error("is in use; stop the role first"),
                _ => self.error(error),
            })?);
        }
        Ok(())
    }

    fn staging(&self) -> PathBuf {
        self.config.dir.join(STAGING)
    }

    fn label(&self) -> String {
        self.config.name.to_ascii_uppercase()
    }

    fn error(&self, reason: impl std::fmt::Display) -> Error {
        Error::invalid(format!("{} data directory `{}`: {reason}", self.label(), self.config.dir.display()))
    }

    fn io<T>(&self, result: io::Result<T>) -> Result<T> {
        result.map_err(|error| self.error(error))
    }
}

/// Completes the member in `config.dir`, which contains only a store. The edit counts as one entry that is already
/// compacted, so a member that joins later receives a snapshot.
fn build_member(
    config: &GroupConfig,
    env: &Env,
    edit: impl FnOnce(&dyn Read, &mut Batch) -> ozone_kvstore::Result<()>,
) -> std::result::Result<(), StopReason> {
    let dirs = GroupDirs::new(env.disk.clone(), config.dir.clone());
    let _lock = dirs.prepare()?;
    let path = dirs.store()?;
    ozone_kvstore::engine().verify(&path, &|| false)?;
    let tables: Vec<_> = config.tables.iter().copied().chain(GROUP_TABLES).collect();
    let store = ozone_kvstore::engine().open(&path, &tables, &RocksOptions::default())?;
    let missing = || StopReason::Snapshot { path: path.clone(), detail: "the store has no position row".into() };
    let old = Position::read(&*store)?.ok_or_else(missing)?;
    if old.layout > config.layout {
        return Err(StopReason::Layout { found: old.layout, known: config.layout });
    }
    let last = EntryId { term: old.last.term.next(), index: old.last.index.next() };
    let position = Position { last, members: Membership::single(config.member), ..old };
    let mut rows = Batch::new();
    edit(&*store, &mut rows)?;
    position.write(&mut rows);
    if let Some(time) = TimeRow::read(&*store)?.and_then(|time| time.confirmed_by_restore(env.clock.now_ms())) {
        time.write(&mut rows);
    }
    store.write(&rows)?;
    dirs.take_snapshot(&*store, &position)?;
    let identity = log_store::Identity { group: config.group, member: config.member };
    let mut log = LogStore::create(env.disk.clone(), env.rng.clone(), &dirs.log(), identity, config.limits.log, last)?;
    log.append(Some(HardState { term: last.term, vote: Some(config.member) }), &[])?;
    dirs.write_log_marker()
}

#[cfg(test)]
mod tests {
    use ozone_common::peer::PeerRole;

    use super::*;
    use crate::network::StartMode;

    const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

    fn check(dir: &Path, cluster: ClusterId, layout: u32) -> Result<Restore> {
        let config = MemberConfig {
            name: "om",
            service: "om.Members",
            role: PeerRole::Om,
            dir: dir.to_owned(),
            address: String::new(),
            members: Vec::new(),
            start_mode: StartMode::default(),
            tables: Vec::new(),
            layout: 1,
            reserve_bytes: 0,
        };
        Restore::check(config, cluster, layout, &Env::system())
    }

    /// Returns a restore whose new member is built.
    fn built(dir: &Path) -> Restore {
        let mut restore = check(dir, CLUSTER, 1).unwrap();
        let store =
            ozone_kvstore::engine().open(&restore.begin().unwrap(), &GROUP_TABLES, &RocksOptions::default()).unwrap();
        let mut rows = Batch::new();
        Position { last: EntryId::new(3, 40), ..Position::initial(MemberId(9)) }.write(&mut rows);
        store.write(&rows).unwrap();
        store.flush().unwrap();
        drop(store);
        restore.build(|_, _| Ok(())).unwrap();
        restore
    }

    #[test]
    fn restore_can_be_repeated_after_any_step() {
        let env = Env::system();
        for steps in 0..4 {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path();
            let old = identity::load_or_create(&env, dir, "OM", CLUSTER).unwrap();
            env.disk.write_atomic(&dir.join(BEGUN), b"old").unwrap();
            let first = built(dir);
            if steps > 0 {
                first.mark("1").unwrap();
            }
            if steps == 2 {
                let partial = dir.join("before-restore-1.partial");
                env.disk.create_dir_all(&partial).unwrap();
                env.disk.rename(&dir.join("OM"), &partial.join("OM")).unwrap();
            }
            if steps == 3 {
                first.install().unwrap();
            }
            drop(first);
            match identity::load(&env, dir, "OM", CLUSTER) {
                Ok(identity) => assert_eq!((steps, identity), (0, Some(old.clone()))),
                Err(error) => assert!(steps > 0 && error.message.contains("ozone restore"), "{error}"),
            }

            let second = built(dir);
            second.mark("2").unwrap();
            let aside = second.install().unwrap().unwrap();
            second.finish().unwrap();
            assert_eq!(identity::load(&env, &aside, "OM", CLUSTER).unwrap(), Some(old.clone()), "{steps}");
            assert_eq!(env.disk.read(&aside.join(BEGUN)).unwrap(), b"old");
            let names = env.disk.list(dir).unwrap();
            assert_eq!(names.iter().filter(|name| name.contains("restore")).count(), 1, "{names:?}");
            let new = identity::load(&env, dir, "OM", CLUSTER).unwrap().unwrap();
            let position = GroupDirs::new(env.disk.clone(), dir.to_owned()).latest_snapshot().unwrap().unwrap();
            assert!(new != old && position.members.is_sole_voter(new.founder));
            assert_eq!(position.last, EntryId::new(4, 41));
        }
    }

    #[test]
    fn refuses_directories_that_it_must_not_replace() {
        let (root, env) = (tempfile::tempdir().unwrap(), Env::system());
        let dir = |name: &str| root.path().join(name);
        let refusal = |dir: &Path, cluster, layout| check(dir, cluster, layout).err().unwrap().message;
        identity::load_or_create(&env, &dir("om"), "OM", CLUSTER).unwrap();
        identity::load_or_create(&env, &dir("scm"), "SCM", CLUSTER).unwrap();
        assert!(refusal(root.path(), CLUSTER, 1).contains("does not belong to an OM"));
        assert!(refusal(&dir("scm"), CLUSTER, 1).contains("does not belong to an OM"));
        assert!(refusal(&dir("om"), ClusterId::from_bytes([2; 16]), 1).contains("belongs to cluster 01010101"));
        assert!(refusal(&dir("om"), CLUSTER, 2).contains("layout version 2"));
        let _running = env.disk.lock(&dir("om")).unwrap();
        assert!(refusal(&dir("om"), CLUSTER, 1).contains("is in use"));
    }
}
