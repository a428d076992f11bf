//! Lists the backups in a target, and selects one.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::env::{Clock, SystemClock};
use ozone_common::{Error, ErrorCode, Result};

use crate::target::FILE_BYTES_MAX;
use crate::{Backup, BackupId, Key, Manifest, Target, corrupt, manifest};

/// LIMIT: the passes of one listing over a target whose backups keep changing.
const LIST_PASSES_MAX: usize = 10;

/// A backup in a target.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The backup's ID.
    pub id: BackupId,
    /// The state of its manifest.
    pub state: State,
}

/// What a backup's manifest shows. Only [`Backup::verify`] reads the other files.
#[derive(Clone, Debug)]
pub enum State {
    /// The backup was finished and verified.
    Complete(Manifest),
    /// There is no manifest, because the backup is still running or was interrupted.
    Incomplete,
    /// The manifest is corrupt, has a newer format or needs another key.
    Unreadable(Error),
}

impl Entry {
    /// Returns the manifest of a complete backup.
    pub const fn manifest(&self) -> Option<&Manifest> {
        if let State::Complete(manifest) = &self.state { Some(manifest) } else { None }
    }
}

impl Target {
    /// Returns all backups, oldest first. Without a `key`, the manifests are not authenticated.
    ///
    /// # Errors
    /// Fails if the target cannot be listed, or if its backups change faster than they can be read.
    pub async fn list(&self, key: Option<&Key>) -> Result<Vec<Entry>> {
        self.list_from(|| self.ids(), key).await
    }

    /// Reads the backups that `list_ids` returns. A manifest may be missing because a newer backup has replaced it
    /// since. If the IDs have changed then, another pass reads the manifests that are not known yet.
    pub(crate) async fn list_from<F: Future<Output = Result<Vec<BackupId>>>>(
        &self,
        mut list_ids: impl FnMut() -> F,
        key: Option<&Key>,
    ) -> Result<Vec<Entry>> {
        let mut ids = list_ids().await?;
        let mut known = BTreeMap::new();
        for _ in 0..LIST_PASSES_MAX {
            let mut entries = Vec::new();
            for &id in &ids {
                let state = match known.remove(&id) {
                    None | Some(State::Incomplete) => self.read_state(id, key).await,
                    Some(state) => state,
                };
                entries.push(Entry { id, state });
            }
            if !entries.iter().any(|entry| matches!(entry.state, State::Incomplete)) {
                return Ok(entries);
            }
            let current = list_ids().await?;
            if current == ids {
                return Ok(entries);
            }
            ids = current;
            known = entries.into_iter().map(|entry| (entry.id, entry.state)).collect();
        }
        let text = format!("the backups in `{self}` changed during each of {LIST_PASSES_MAX} listings; try again");
        Err(Error::new(ErrorCode::Unavailable, text))
    }

    async fn read_state(&self, id: BackupId, key: Option<&Key>) -> State {
        match self.child(id).manifest(key).await {
            Ok(Some(manifest)) if manifest.id == id => State::Complete(manifest),
            Ok(Some(other)) => State::Unreadable(corrupt(format!("its manifest is that of backup {}", other.id))),
            Ok(None) => State::Incomplete,
            Err(error) => State::Unreadable(error),
        }
    }

    /// Returns the backup whose directory this is, or else the newest finished backup in this target. An unreadable
    /// backup is an error, because silently selecting an older one would lose more data than the admin expects.
    ///
    /// # Errors
    /// `EntityNotFound` if there is no backup. Also fails if the selected backup's manifest is unreadable, if the
    /// target has backups of several clusters, or if a backup that is dated in the future hides which is the newest.
    pub async fn select(&self, key: &Key) -> Result<Backup> {
        let in_backup = |location: &Target, error: Error| error.context(format_args!("backup `{location}`"));
        if let Some(manifest) = self.manifest(Some(key)).await.map_err(|error| in_backup(self, error))? {
            return Ok(Backup::new(self.clone(), manifest, key.clone()));
        }
        let entries = self.list(Some(key)).await?;
        let clusters: BTreeSet<&str> = entries.iter().filter_map(Entry::manifest).map(|m| m.cluster.as_str()).collect();
        if clusters.len() > 1 {
            return Err(Error::invalid(format!("`{self}` has backups of several clusters; name one as `{self}/ID`")));
        }
        let has_several = entries.iter().filter_map(Entry::manifest).count() > 1;
        let now_ms = SystemClock.now_ms();
        for Entry { id, state } in entries.into_iter().rev() {
            match state {
                State::Complete(_) if has_several && id.is_future(now_ms) => {
                    return Err(Error::invalid(format!(
                        "backup {id} is dated in the future, so it may not be the newest in `{self}`; correct this \
                         host's clock, or if it is right, name a backup as `{self}/ID`"
                    )));
                }
                State::Complete(manifest) => return Ok(Backup::new(self.child(id), manifest, key.clone())),
                State::Incomplete => {}
                State::Unreadable(error) => return Err(in_backup(&self.child(id), error)),
            }
        }
        let text = format!("`{self}` has no manifest and contains no complete backup");
        Err(Error::new(ErrorCode::EntityNotFound, text))
    }

    pub(crate) async fn manifest(&self, key: Option<&Key>) -> Result<Option<Manifest>> {
        let bytes = self.get(manifest::FILE, FILE_BYTES_MAX).await?;
        bytes.map(|bytes| Manifest::decode(&bytes, key)).transpose()
    }
}
