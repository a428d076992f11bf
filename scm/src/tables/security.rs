//! The certificate authority's roots, the cluster's keys, and the records of certificates, join tokens and revocations.
//!
//! These rows share the `sequence` table, so that the store of a cluster without certificates stays readable for older
//! builds. Roles and key purposes are stored by name, and certificates and private keys as PEM.

use std::fmt;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use ozone_kvstore::{Batch, Read, Result};
use prost::{Enumeration, Message};

use super::sequence::SEQUENCES;
use super::{corrupt, decode_u64};

const VERSION: &[u8] = b"security/version";
const SECRETS: &[u8] = b"security/secrets";

/// The step of its rotation that a root or a key has reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub enum Stage {
    /// It has been replaced, and only verifies or decrypts.
    Replaced = 0,
    /// It signs or encrypts.
    Active = 1,
    /// It is being distributed, and signs nothing yet.
    Pending = 2,
}

/// A trusted root certificate.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Root {
    /// The certificate's fingerprint.
    #[prost(string, tag = "1")]
    pub fingerprint: String,
    /// The self-signed certificate.
    #[prost(string, tag = "2")]
    pub certificate: String,
    /// The private key. Empty once the root has been replaced.
    #[prost(string, tag = "3")]
    pub private_key: String,
    /// The cross-certificates that lead from this root to earlier ones, newest first.
    #[prost(string, repeated, tag = "4")]
    pub cross_certificates: Vec<String>,
    /// The root's stage.
    #[prost(enumeration = "Stage", tag = "5")]
    pub stage: i32,
    /// When the root entered its stage.
    #[prost(uint64, tag = "6")]
    pub since_ms: u64,
    /// The first trust version that contains the root.
    #[prost(uint64, tag = "7")]
    pub version: u64,
    /// When the root is due for rotation.
    #[prost(uint64, tag = "8")]
    pub rotate_ms: u64,
    /// Whether the root was already replaced when it was imported. The SCM then has no record of its certificates, and
    /// only an admin retires it.
    #[prost(bool, tag = "9")]
    pub is_untracked: bool,
}

/// One version of the key of a purpose.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct KeyVersion {
    /// The key's purpose.
    #[prost(string, tag = "1")]
    pub purpose: String,
    /// The ID by which tokens and encrypted data name the key.
    #[prost(uint32, tag = "2")]
    pub id: u32,
    /// The key (32 bytes).
    #[prost(bytes = "bytes", tag = "3")]
    pub secret: Bytes,
    /// Whether the key protects stored data, and so must never be dropped.
    #[prost(bool, tag = "4")]
    pub permanent: bool,
    /// The key's stage.
    #[prost(enumeration = "Stage", tag = "5")]
    pub stage: i32,
    /// When the key entered its stage.
    #[prost(uint64, tag = "6")]
    pub since_ms: u64,
    /// The first trust version that contains the key.
    #[prost(uint64, tag = "7")]
    pub version: u64,
}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Root({}, {:?})", self.fingerprint, self.stage())
    }
}

impl fmt::Debug for KeyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyVersion({}, {}, {:?})", self.purpose, self.id, self.stage())
    }
}

/// All roots and keys, oldest first. Each purpose has exactly one active key and at most one pending key. The same
/// holds for the roots, unless the site uses its own PKI and there are none.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Secrets {
    /// The trusted roots.
    #[prost(message, repeated, tag = "1")]
    pub roots: Vec<Root>,
    /// The keys of all purposes.
    #[prost(message, repeated, tag = "2")]
    pub keys: Vec<KeyVersion>,
}

impl Secrets {
    /// Reads the roots and keys. There are none until a seed has been imported.
    pub fn read(view: &dyn Read) -> Result<Self> {
        view.get(SEQUENCES, SECRETS)?.map_or_else(|| Ok(Self::default()), decode)
    }

    pub(crate) fn put(&self, batch: &mut Batch) {
        batch.put(SEQUENCES, SECRETS, self.encode_to_vec());
    }

    /// Returns the oldest root in `stage`.
    pub fn root(&self, stage: Stage) -> Option<&Root> {
        self.roots.iter().find(|root| root.stage() == stage)
    }

    /// Returns the oldest key of `purpose` in `stage`.
    pub fn key(&self, purpose: &str, stage: Stage) -> Option<&KeyVersion> {
        self.keys.iter().find(|key| key.purpose == purpose && key.stage() == stage)
    }

    /// Returns whether the cluster still trusts the root of a certificate. A site's own roots are always trusted.
    pub fn trusts(&self, certificate: &Issued) -> bool {
        self.roots.is_empty() || self.roots.iter().any(|root| root.fingerprint == certificate.root)
    }
}

/// Returns the trust version, which grows with every change to the roots, keys or revocations. It is 0 until a seed has
/// been imported, and again from the restore of a backup to the next import.
pub fn version(view: &dyn Read) -> Result<u64> {
    view.get(SEQUENCES, VERSION)?.map_or(Ok(0), |value| decode_u64(SEQUENCES, &value))
}

pub(crate) fn put_version(batch: &mut Batch, version: u64) {
    batch.put(SEQUENCES, VERSION, version.to_be_bytes().to_vec());
}

/// Returns whether the roots and keys are those of a restored backup, which the next import brings up to date.
pub(crate) fn is_restored(view: &dyn Read) -> Result<bool> {
    Ok(version(view)? == 0 && view.get(SEQUENCES, SECRETS)?.is_some())
}

pub(super) fn mark_restored(batch: &mut Batch) {
    batch.delete(SEQUENCES, VERSION);
}

/// A node's or an admin's certificate, with the fields on which the state machine decides.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Issued {
    /// The certificate.
    #[prost(string, tag = "1")]
    pub pem: String,
    /// The fingerprint of the root that issued it. Empty if the site uses its own PKI.
    #[prost(string, tag = "2")]
    pub root: String,
    /// The public key.
    #[prost(bytes = "bytes", tag = "3")]
    pub public_key: Bytes,
    /// The start of its validity.
    #[prost(uint64, tag = "4")]
    pub not_before_ms: u64,
    /// The end of its validity.
    #[prost(uint64, tag = "5")]
    pub not_after_ms: u64,
}

/// The node or admin that has a certificate ID. The row's name is that ID.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Holder {
    /// The holder's role.
    #[prost(string, tag = "1")]
    pub role: String,
    /// The latest certificate.
    #[prost(message, required, tag = "2")]
    pub latest: Issued,
    /// The certificate from before a renewal, until the holder reports that it uses the latest one.
    #[prost(message, optional, tag = "3")]
    pub previous: Option<Issued>,
    /// The SHA-256 of the secret of the token with which the holder joined, if it did.
    #[prost(bytes = "bytes", tag = "4")]
    pub token_hash: Bytes,
}

impl Holder {
    /// Returns the unexpired certificates that the holder may be using.
    pub fn certificates(&self, now_ms: u64) -> impl Iterator<Item = &Issued> {
        std::iter::once(&self.latest).chain(&self.previous).filter(move |issued| now_ms < issued.not_after_ms)
    }
}

/// The revocation of a certificate ID. The row's name is that ID.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Revocation {
    /// The holder's role. Empty if the revocation was imported from a seed.
    #[prost(string, tag = "1")]
    pub role: String,
    /// When the ID was revoked.
    #[prost(uint64, tag = "2")]
    pub revoked_ms: u64,
}

/// A join token. The row's name is the hexadecimal form of the first 8 bytes of `hash`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Token {
    /// The SHA-256 of the token's secret.
    #[prost(bytes = "bytes", tag = "1")]
    pub hash: Bytes,
    /// The role of the certificates that the token obtains, or `host` or `manager` for the roles of such a host.
    #[prost(string, tag = "2")]
    pub role: String,
    /// The only ID that the token can obtain. Empty for any ID.
    #[prost(string, tag = "3")]
    pub id: String,
    /// When the token expires.
    #[prost(uint64, tag = "4")]
    pub expires_ms: u64,
    /// How many nodes may join with the token.
    #[prost(uint32, tag = "5")]
    pub uses: u32,
    /// How many nodes have joined with it.
    #[prost(uint32, tag = "6")]
    pub used: u32,
    /// The certificate ID of the admin who created it.
    #[prost(string, tag = "7")]
    pub created_by: String,
    /// The fingerprint of the root by which the token's holder recognizes the SCM.
    #[prost(string, tag = "8")]
    pub root: String,
}

impl Token {
    /// Returns whether another node can join with the token.
    pub const fn is_usable(&self, now_ms: u64) -> bool {
        self.used < self.uses && now_ms < self.expires_ms
    }

    /// Returns the name of the token whose secret has this hash.
    pub fn name(hash: &[u8]) -> String {
        hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect()
    }
}

/// The certificate ID that a datanode must register with. The row's name is the datanode's ID in its text form.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Binding {
    /// The certificate ID.
    #[prost(string, tag = "1")]
    pub id: String,
}

impl Binding {
    /// Returns the binding of a datanode, unless it has none or its certificate ID has been revoked.
    pub fn current(view: &dyn Read, node: DatanodeId) -> Result<Option<Self>> {
        let Some(binding) = Self::get(view, &node.to_string())? else { return Ok(None) };
        Ok(Revocation::get(view, &binding.id)?.is_none().then_some(binding))
    }
}

/// A kind of row whose key is a fixed prefix followed by a name.
pub trait NamedRow: Message + Default {
    /// The prefix of the keys.
    const PREFIX: &'static str;

    /// Returns the row with this name.
    fn get(view: &dyn Read, name: &str) -> Result<Option<Self>> {
        view.get(SEQUENCES, &key::<Self>(name))?.map(decode).transpose()
    }

    /// Returns up to `limit` rows whose names follow `after`, in name order.
    fn page(view: &dyn Read, after: &str, limit: usize) -> Result<Vec<(String, Self)>> {
        let start = key::<Self>(after);
        let rows = view.scan_prefix(SEQUENCES, Self::PREFIX.as_bytes(), Bound::Excluded(start.as_slice()))?;
        let mut page = Vec::new();
        for row in rows.take(limit) {
            let (key, value) = row?;
            let name = std::str::from_utf8(&key[Self::PREFIX.len()..]).map_err(|error| corrupt(SEQUENCES, error))?;
            page.push((name.to_owned(), decode(value)?));
        }
        Ok(page)
    }

    /// Returns all rows, in name order.
    fn all(view: &dyn Read) -> Result<Vec<(String, Self)>> {
        Self::page(view, "", usize::MAX)
    }

    /// Returns the number of rows.
    fn count(view: &dyn Read) -> Result<usize> {
        let mut rows = view.scan_prefix(SEQUENCES, Self::PREFIX.as_bytes(), Bound::Unbounded)?;
        rows.try_fold(0, |count, row| row.map(|_| count + 1))
    }

    /// Stores the row under this name.
    fn put(&self, batch: &mut Batch, name: &str) {
        batch.put(SEQUENCES, key::<Self>(name), self.encode_to_vec());
    }

    /// Deletes the row with this name.
    fn delete(batch: &mut Batch, name: &str) {
        batch.delete(SEQUENCES, key::<Self>(name));
    }
}

impl NamedRow for Holder {
    const PREFIX: &'static str = "security/holder/";
}

impl NamedRow for Revocation {
    const PREFIX: &'static str = "security/revoked/";
}

impl NamedRow for Token {
    const PREFIX: &'static str = "security/token/";
}

impl NamedRow for Binding {
    const PREFIX: &'static str = "security/binding/";
}

fn key<R: NamedRow>(name: &str) -> Vec<u8> {
    [R::PREFIX, name].concat().into_bytes()
}

fn decode<M: Message + Default>(value: Bytes) -> Result<M> {
    M::decode(value).map_err(|error| corrupt(SEQUENCES, error))
}
