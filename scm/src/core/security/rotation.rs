//! The import and the rotation of roots and keys.
//!
//! ```text
//! publish ─▶ Pending ──(the nodes have it)──▶ Active ──(its successor is activated)──▶ Replaced ─▶ dropped
//! ```

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;

use super::{Enrollee, Failure, Seed, Transaction, is_future};
use crate::tables::security::{Holder, KeyVersion, NamedRow, Revocation, Root, Stage, Token};

/// LIMIT: the number of keys of one purpose at which rotations are refused. A revocation still adds a key.
pub const KEYS_MAX: usize = 1024;
/// LIMIT: the number of active and replaced roots at which rotations are refused. A certificate's chain has enough
/// cross-certificates to lead to each of them.
pub const ROOTS_MAX: usize = 4;

/// Selects the replaced roots to retire.
#[derive(Clone, Debug)]
pub enum Retire {
    /// The roots on which no valid certificate or usable join token depends.
    Unused,
    /// All of them. The change is rejected if a valid certificate depends on one.
    All,
    /// All of them. The change is rejected only if the certificate of one of these IDs depends on one.
    Forced {
        /// The IDs that must keep their access.
        protected: Vec<String>,
    },
}

/// Returns the unrevoked IDs that may be using an unexpired certificate from `root`.
///
/// # Errors
/// Fails if the view cannot be read.
pub fn dependents(view: &dyn Read, root: &Root, now_ms: u64) -> ozone_kvstore::Result<Vec<String>> {
    let mut ids = Vec::new();
    for (id, holder) in Holder::all(view)? {
        let depends = holder.certificates(now_ms).any(|issued| issued.root == root.fingerprint);
        if depends && Revocation::get(view, &id)?.is_none() {
            ids.push(id);
        }
    }
    Ok(ids)
}

impl Transaction<'_> {
    /// `is_restored` says that the tables come from a backup. The restore has then put the newest keys into the seed.
    pub(super) fn import(
        &mut self,
        Seed { roots, keys, defaults, revoked, holders, tokens }: Seed,
        is_restored: bool,
    ) -> Result<(), Failure> {
        let since_ms = self.now_ms;
        let version = self.version;
        let mut interrupted = Vec::new();
        if is_restored {
            self.follow_roots(&roots);
            // A join token of the backup may since have been revoked or used up.
            for (name, _) in Token::all(self.view)? {
                Token::delete(&mut self.rows, &name);
            }
        }
        if is_restored || self.is_continued_by(&keys) {
            for active in keys.iter().filter(|key| key.stage() == Stage::Active) {
                let versions = Vec::from_iter(keys.iter().filter(|key| key.purpose == active.purpose));
                self.follow_keys(&versions);
                // A seed does not mark the pending key, but lists it last.
                if versions.last() != Some(&active) {
                    interrupted.push(active.purpose.clone());
                }
            }
        }
        let before = self.secrets.clone();
        if before.keys.is_empty() {
            self.secrets.roots = roots.into_iter().map(|root| Root { since_ms, version, ..root }).collect();
            for Enrollee { id, role, certificate } in holders {
                Holder { role, latest: certificate, previous: None, token_hash: Bytes::new() }.put(&mut self.rows, &id);
            }
            for token in tokens {
                token.put(&mut self.rows, &Token::name(&token.hash));
            }
        }
        for key in keys {
            let mut key = KeyVersion { since_ms, version, ..key };
            if before.key(&key.purpose, Stage::Active).is_some() {
                if !key.permanent || self.has_key(&key) {
                    continue;
                }
                key.set_stage(Stage::Replaced);
            }
            self.secrets.keys.push(key);
        }
        let mut successors = Vec::new();
        for key in defaults {
            match self.secrets.key(&key.purpose, Stage::Active) {
                None => self.secrets.keys.push(KeyVersion { stage: Stage::Active.into(), since_ms, version, ..key }),
                Some(_) => successors.push(key),
            }
        }
        for id in revoked {
            if Revocation::get(self.view, &id)?.is_none() {
                Revocation { role: String::new(), revoked_ms: since_ms }.put(&mut self.rows, &id);
                self.has_revoked = true;
            }
        }
        // The tables are older than a revocation, so its subject may know their active keys.
        successors.retain(|key| self.has_revoked || interrupted.contains(&key.purpose));
        self.publish_keys(successors)
    }

    /// Returns whether `keys` come from a later state than the tables. Keys that protect stored data are never dropped,
    /// so that holds if `keys` has all of the tables', and has activated another one.
    fn is_continued_by(&self, keys: &[KeyVersion]) -> bool {
        let mut stored = self.secrets.keys.iter().filter(|key| key.permanent).peekable();
        stored.peek().is_some()
            && stored.all(|own| keys.iter().any(|key| key.purpose == own.purpose && key.id == own.id))
            && keys.iter().any(|key| key.permanent && key.stage() == Stage::Active && !self.has_key(key))
    }

    /// Replaces the keys of one purpose with its `newer` versions. Keys that protect stored data stay, to decrypt.
    fn follow_keys(&mut self, newer: &[&KeyVersion]) {
        let (now_ms, version) = (self.now_ms, self.version);
        let is_purpose = |key: &KeyVersion| newer.iter().any(|other| other.purpose == key.purpose);
        let (own, mut keys): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.secrets.keys).into_iter().partition(is_purpose);
        let only_own = own.iter().filter(|key| key.permanent && newer.iter().all(|other| other.id != key.id));
        let only_own = only_own.map(|key| KeyVersion { stage: Stage::Replaced.into(), ..key.clone() });
        for key in only_own.chain(newer.iter().map(|key| (*key).clone())) {
            let unchanged = own.iter().find(|other| other.id == key.id && other.stage == key.stage);
            keys.push(unchanged.cloned().unwrap_or(KeyVersion { since_ms: now_ms, version, ..key }));
        }
        self.secrets.keys = keys;
    }

    /// Replaces the roots with those of a `newer` state, so that a retired root stays retired.
    fn follow_roots(&mut self, newer: &[Root]) {
        let (since_ms, version) = (self.now_ms, self.version);
        let own = self.secrets.roots.clone();
        let find = |root: &Root| own.iter().find(|other| other.fingerprint == root.fingerprint);
        let Some(active) = newer.iter().find(|root| root.stage() == Stage::Active) else { return };
        self.secrets.roots = match find(active).map(Root::stage) {
            // A backup reads the seed just before the tables, which can thus be ahead of it.
            Some(Stage::Replaced) => return,
            Some(Stage::Active) => newer.iter().filter_map(find).cloned().collect(),
            Some(Stage::Pending) | None => Vec::from_iter(newer.iter().map(|root| {
                let unchanged = find(root).filter(|other| other.stage == root.stage);
                unchanged.cloned().unwrap_or_else(|| Root { since_ms, version, ..root.clone() })
            })),
        };
        // The seed lists its active root last, but the tables list the oldest first.
        self.secrets.roots.sort_by_key(|root| root.stage() == Stage::Pending);
    }

    fn has_key(&self, key: &KeyVersion) -> bool {
        self.secrets.keys.iter().any(|other| other.purpose == key.purpose && other.id == key.id)
    }

    pub(super) fn rotate_keys(&mut self, keys: Vec<KeyVersion>) -> Result<(), Failure> {
        for KeyVersion { purpose, .. } in &keys {
            if self.secrets.keys.iter().filter(|key| key.purpose == *purpose).count() >= KEYS_MAX {
                let text = format!("cannot rotate the {purpose} key: the SCM has the maximum of {KEYS_MAX} versions");
                return Err(Error::new(ErrorCode::LimitExceeded, text).into());
            }
        }
        self.publish_keys(keys)
    }

    pub(super) fn publish_keys(&mut self, keys: Vec<KeyVersion>) -> Result<(), Failure> {
        for key in keys {
            if self.has_key(&key) {
                return Err(Error::new(ErrorCode::Overloaded, "the new key's random ID is in use; retry").into());
            }
            // A revoked node may know the pending key, so that key must never become active. If the tables were
            // restored from a backup, it may have been active since, and stored data may depend on it.
            let is_superseded = |other: &KeyVersion| other.purpose == key.purpose && other.stage() == Stage::Pending;
            self.secrets.keys.retain(|other| other.permanent || !is_superseded(other));
            for other in self.secrets.keys.iter_mut().filter(|other| is_superseded(other)) {
                other.set_stage(Stage::Replaced);
            }
            let stage = Stage::Pending.into();
            let since_ms = self.now_ms;
            let version = self.version;
            self.secrets.keys.push(KeyVersion { stage, since_ms, version, ..key });
        }
        Ok(())
    }

    pub(super) fn rotate_root(&mut self, root: Root, signed_by: &str) -> Result<(), Failure> {
        if self.secrets.roots.iter().filter(|root| root.stage() != Stage::Pending).count() >= ROOTS_MAX {
            let text = format!("the cluster trusts the maximum of {ROOTS_MAX} roots; run `ozone admin cert retire-ca`");
            return Err(Error::new(ErrorCode::LimitExceeded, text).into());
        }
        self.publish_root(root, signed_by)
    }

    pub(super) fn publish_root(&mut self, root: Root, signed_by: &str) -> Result<(), Failure> {
        self.require_active_root(signed_by)?;
        self.secrets.roots.retain(|other| other.stage() != Stage::Pending);
        let stage = Stage::Pending.into();
        let since_ms = self.now_ms;
        let version = self.version;
        self.secrets.roots.push(Root { stage, since_ms, version, ..root });
        Ok(())
    }

    pub(super) fn activate_key(&mut self, purpose: &str, id: u32) {
        if self.secrets.key(purpose, Stage::Pending).is_none_or(|key| key.id != id) {
            return;
        }
        for key in self.secrets.keys.iter_mut().filter(|key| key.purpose == purpose && key.stage() != Stage::Replaced) {
            key.set_stage(if key.id == id { Stage::Active } else { Stage::Replaced });
            key.since_ms = self.now_ms;
        }
    }

    pub(super) fn activate_root(&mut self, fingerprint: &str) {
        if self.secrets.root(Stage::Pending).is_none_or(|root| root.fingerprint != fingerprint) {
            return;
        }
        for root in self.secrets.roots.iter_mut().filter(|root| root.stage() != Stage::Replaced) {
            root.since_ms = self.now_ms;
            if root.fingerprint == fingerprint {
                root.set_stage(Stage::Active);
            } else {
                root.set_stage(Stage::Replaced);
                root.private_key.clear();
            }
        }
    }

    /// Restarts the stages that began in the future, because their next steps would wait until then.
    pub(super) fn rewind_rotations(&mut self) {
        let keys = self.secrets.keys.iter_mut().map(|key| &mut key.since_ms);
        for since_ms in keys.chain(self.secrets.roots.iter_mut().map(|root| &mut root.since_ms)) {
            if is_future(*since_ms, self.now_ms) {
                *since_ms = self.now_ms;
            }
        }
    }

    pub(super) fn drop_keys(&mut self, keys: &[(String, u32)]) {
        let is_named = |key: &KeyVersion| keys.iter().any(|(purpose, id)| *purpose == key.purpose && *id == key.id);
        self.secrets.keys.retain(|key| key.permanent || key.stage() != Stage::Replaced || !is_named(key));
    }

    pub(super) fn retire_roots(&mut self, retire: &Retire) -> Result<(), Failure> {
        let replaced: Vec<Root> = self.secrets.roots.iter().filter(|r| r.stage() == Stage::Replaced).cloned().collect();
        for root in replaced {
            let mut ids = dependents(self.view, &root, self.now_ms)?;
            let mut tokens = Token::all(self.view)?;
            tokens.retain(|(_, token)| token.root == root.fingerprint && token.is_usable(self.now_ms));
            let advice = match retire {
                Retire::Unused if ids.is_empty() && tokens.is_empty() && !root.is_untracked => "",
                Retire::Unused => continue,
                Retire::All => "renew or revoke them, or pass --force to lock them out",
                Retire::Forced { protected } => {
                    ids.retain(|id| protected.contains(id));
                    "running SCMs and the calling admin must renew first"
                }
            };
            if !ids.is_empty() {
                let count = ids.len();
                let some = ids[..ids.len().min(10)].join(", ");
                let text = format!("valid certificates depend on a replaced root ({count}: {some}); {advice}");
                return Err(Error::new(ErrorCode::EntityInUse, text).into());
            }
            for (name, _) in &tokens {
                Token::delete(&mut self.rows, name);
            }
            self.secrets.roots.retain(|other| other.fingerprint != root.fingerprint);
        }
        Ok(())
    }
}
