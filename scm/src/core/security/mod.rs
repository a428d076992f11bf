//! Changes to certificates, join tokens, roots and keys. The caller generates keys and signs certificates in advance,
//! and hands a certificate out only after the state machine has accepted it.

pub mod holders;
#[cfg(test)]
mod model_test;
pub mod rotation;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::id::DatanodeId;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::{Batch, Read};
use ozone_rpc::pki::BACKDATE_MS;

use super::{Outcome, Reply};
use crate::tables::security::{self, Issued, KeyVersion, Root, Secrets, Token};

/// A certificate with its subject.
#[derive(Clone, Debug)]
pub struct Enrollee {
    /// The certificate ID.
    pub id: String,
    /// The role.
    pub role: String,
    /// The certificate.
    pub certificate: Issued,
}

/// The contents of a seed.
#[derive(Clone, Debug, Default)]
pub struct Seed {
    /// The roots, each active or replaced.
    pub roots: Vec<Root>,
    /// The keys, with exactly one active key for each of their purposes.
    pub keys: Vec<KeyVersion>,
    /// Newly generated keys. Each is used only if its purpose has no other key, or a rotation has to be repeated.
    pub defaults: Vec<KeyVersion>,
    /// The revoked IDs.
    pub revoked: Vec<String>,
    /// The certificates that were issued from the seed.
    pub holders: Vec<Enrollee>,
    /// The first join tokens.
    pub tokens: Vec<Token>,
}

/// The revocation of a certificate ID.
#[derive(Clone, Debug)]
pub struct Revoke {
    /// The ID to revoke.
    pub id: String,
    /// The holder's role.
    pub role: String,
    /// The certificate ID of the admin who revokes it.
    pub by: String,
    /// For an SCM: the IDs of the running SCMs, and how many of them must remain.
    pub quorum: Option<(Vec<String>, usize)>,
    /// A new key for each purpose of the role.
    pub keys: Vec<KeyVersion>,
    /// For an SCM: a new root, and the fingerprint of the root that cross-signed it.
    pub root: Option<(Root, String)>,
}

/// A change to the security state.
#[derive(Clone, Debug)]
pub enum SecurityChange {
    /// Imports a seed. If it is newer than the tables, its keys replace theirs, and after a restore also its roots.
    /// Otherwise this adds only revocations, keys that protect stored data, and keys of new purposes.
    Import(Seed),
    /// Stores a join token.
    CreateToken(Token),
    /// Deletes the join token with this name.
    DeleteToken(String),
    /// Records the first certificate of an ID.
    Enroll {
        /// The certificate.
        enrollee: Enrollee,
        /// The hash of the join token that is spent on it. `None` if an admin issues it.
        token_hash: Option<Bytes>,
    },
    /// Records the first certificates of a host's roles, all or none, for one use of a join token.
    EnrollHost {
        /// The certificates.
        enrollees: Vec<Enrollee>,
        /// The hash of the join token.
        token_hash: Bytes,
    },
    /// Records a renewed certificate.
    Renew(Enrollee),
    /// Records the certificate that its holder reports to be using.
    Report(Enrollee),
    /// Revokes an ID, and publishes replacements for the secrets of its holder in the same trust version.
    Revoke(Box<Revoke>),
    /// Binds a datanode to a certificate ID.
    Bind {
        /// The datanode.
        node: DatanodeId,
        /// The certificate ID.
        id: String,
    },
    /// Publishes keys as pending.
    PublishKeys(Vec<KeyVersion>),
    /// Publishes a root as pending.
    PublishRoot {
        /// The new root.
        root: Root,
        /// The fingerprint of the root that cross-signed it.
        signed_by: String,
    },
    /// Activates the key of a purpose, if it is still pending.
    ActivateKey {
        /// The key's purpose.
        purpose: String,
        /// The key's ID.
        id: u32,
    },
    /// Activates the root with this fingerprint, if it is still pending.
    ActivateRoot(String),
    /// Drops the keys with these purposes and IDs, if they have been replaced and protect no stored data.
    DropKeys(Vec<(String, u32)>),
    /// Stops trusting replaced roots.
    RetireRoots(rotation::Retire),
    /// Deletes the records of certificates and join tokens that expired long ago.
    Prune,
    /// Makes a change as of a time that a clock far ahead cannot advance, so that nothing expires early.
    AsOf {
        /// The group's expiry time.
        expiry_ms: u64,
        /// The change.
        change: Box<SecurityChange>,
    },
    /// Corrects the times of keys, roots and join tokens that a clock far ahead has left in the future.
    Rewind,
}

/// The reason why a change was not made.
#[derive(Debug)]
pub enum Failure {
    /// The change is invalid.
    Rejected(Error),
    /// The tables cannot be read.
    Storage(ozone_kvstore::Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Rejected(error)
    }
}

impl From<ozone_kvstore::Error> for Failure {
    fn from(error: ozone_kvstore::Error) -> Self {
        Self::Storage(error)
    }
}

/// A change in progress.
struct Transaction<'a> {
    view: &'a dyn Read,
    now_ms: u64,
    /// The trust version that this change creates if it changes roots, keys or revocations.
    version: u64,
    secrets: Secrets,
    has_revoked: bool,
    rows: Batch,
}

/// Returns whether no change up to `now_ms` can have stored `time_ms`, unless a clock was wrong.
const fn is_future(time_ms: u64, now_ms: u64) -> bool {
    time_ms > now_ms.saturating_add(BACKDATE_MS)
}

/// Returns the rows that `change` would write at `now_ms`. There are none if the change has no effect.
///
/// # Errors
/// Fails if the change is invalid or the view cannot be read.
pub fn rows(view: &dyn Read, now_ms: u64, change: SecurityChange) -> Result<Batch, Failure> {
    let before = Secrets::read(view)?;
    // The version follows the time, so that an SCM on restored state does not use a version again for other contents.
    let version = security::version(view)?.saturating_add(1).max(now_ms);
    let mut tx = Transaction { view, now_ms, version, secrets: before.clone(), has_revoked: false, rows: Batch::new() };
    let ends_restore = matches!(change, SecurityChange::Import(_)) && security::is_restored(view)?;
    match change {
        SecurityChange::Import(seed) => tx.import(seed, ends_restore)?,
        SecurityChange::CreateToken(token) => tx.create_token(&token)?,
        SecurityChange::DeleteToken(name) => tx.delete_token(&name)?,
        SecurityChange::Enroll { enrollee, token_hash } => tx.enroll(enrollee, token_hash)?,
        SecurityChange::EnrollHost { enrollees, token_hash } => tx.enroll_host(enrollees, &token_hash)?,
        SecurityChange::Renew(enrollee) => tx.renew(enrollee)?,
        SecurityChange::Report(enrollee) => tx.report(enrollee)?,
        SecurityChange::Revoke(revoke) => tx.revoke(*revoke)?,
        SecurityChange::Bind { node, id } => tx.bind(node, id)?,
        SecurityChange::PublishKeys(keys) => tx.rotate_keys(keys)?,
        SecurityChange::PublishRoot { root, signed_by } => tx.rotate_root(root, &signed_by)?,
        SecurityChange::ActivateKey { purpose, id } => tx.activate_key(&purpose, id),
        SecurityChange::ActivateRoot(fingerprint) => tx.activate_root(&fingerprint),
        SecurityChange::DropKeys(keys) => tx.drop_keys(&keys),
        SecurityChange::RetireRoots(retire) => tx.retire_roots(&retire)?,
        SecurityChange::Prune => tx.prune()?,
        SecurityChange::AsOf { expiry_ms, change } => return rows(view, now_ms.min(expiry_ms), *change),
        SecurityChange::Rewind => {
            tx.rewind_rotations();
            tx.delete_future_tokens()?;
        }
    }
    if ends_restore || tx.has_revoked || tx.secrets != before {
        tx.secrets.put(&mut tx.rows);
        security::put_version(&mut tx.rows, version);
    }
    Ok(tx.rows)
}

pub(super) fn apply_change(view: &dyn Read, stamp: Stamp, change: SecurityChange) -> ozone_kvstore::Result<Outcome> {
    match rows(view, stamp.now_ms, change) {
        Ok(rows) => Ok(Outcome::success(rows, Reply::Empty)),
        Err(Failure::Rejected(error)) => Ok(Outcome::reject(error)),
        Err(Failure::Storage(error)) => Err(error),
    }
}
