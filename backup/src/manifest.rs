//! The manifest, which describes and authenticates a backup.

use ozone_common::id::ClusterId;
use ozone_common::{Error, ErrorCode, Result};
use ring::hmac;
use serde::{Deserialize, Serialize};

use crate::parts::PART_BYTES;
use crate::{BackupId, Key, corrupt};

/// The name of the manifest in a backup's directory.
pub(crate) const FILE: &str = "manifest";
const MAGIC: &str = "ozone-backup ";
const VERSION: u32 = 1;

/// One of the three series of parts in a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Section {
    /// The OM's store.
    Om,
    /// The SCM's store.
    Scm,
    /// The cluster's keys.
    Keys,
}

impl Section {
    pub(crate) const ALL: [Self; 3] = [Self::Om, Self::Scm, Self::Keys];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Om => "om",
            Self::Scm => "scm",
            Self::Keys => "keys",
        }
    }
}

/// A file in a section.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct File {
    pub name: String,
    pub size: u64,
}

/// The description of a backup. It contains no secret. Times are UTC milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// The backup's ID, which contains its time.
    pub id: BackupId,
    pub(crate) cluster: String,
    /// The release that made the backup.
    pub release: String,
    /// The ID of the backup key.
    pub key_id: String,
    pub(crate) salt: String,
    /// When the schedule deletes the backup, or 0 if an admin made it.
    pub expires_ms: u64,
    /// The earliest time at which the backup's pin expires, or 0 if it never had one.
    pub pinned_until_ms: u64,
    /// What the backup lacks.
    pub warnings: Vec<String>,
    /// The layout version of the OM's rows.
    pub om_layout: u32,
    /// The layout version of the SCM's rows.
    pub scm_layout: u32,
    pub(crate) part_bytes: usize,
    pub(crate) om: Vec<File>,
    pub(crate) scm: Vec<File>,
    pub(crate) keys: Vec<File>,
}

impl Manifest {
    /// Returns the ID of the cluster.
    ///
    /// # Errors
    /// `Corrupt` if the ID is malformed.
    pub fn cluster(&self) -> Result<ClusterId> {
        self.cluster.parse().map_err(|_| corrupt("the manifest has an invalid cluster ID"))
    }

    /// Returns the total size of the files, in bytes.
    pub fn bytes(&self) -> u64 {
        Section::ALL.into_iter().map(|section| self.section_bytes(section)).fold(0, u64::saturating_add)
    }

    pub(crate) fn files(&self, section: Section) -> &[File] {
        match section {
            Section::Om => &self.om,
            Section::Scm => &self.scm,
            Section::Keys => &self.keys,
        }
    }

    pub(crate) fn section_bytes(&self, section: Section) -> u64 {
        self.files(section).iter().map(|file| file.size).fold(0, u64::saturating_add)
    }

    pub(crate) fn encode(&self, key: &Key) -> Result<String> {
        let json = serde_json::to_string(self).map_err(|error| Error::internal(error.to_string()))?;
        let body = format!("{MAGIC}{VERSION}\n{json}\n");
        Ok(format!("{body}hmac {}\n", hex::encode(hmac::sign(&key.manifest_key(&self.salt), body.as_bytes()))))
    }

    /// Parses a manifest, and authenticates it if there is a `key`.
    ///
    /// # Errors
    /// `NotSupported` for a newer format, `Unauthenticated` for another key, and otherwise `Corrupt`.
    pub(crate) fn decode(bytes: &[u8], key: Option<&Key>) -> Result<Self> {
        let damaged = || corrupt("the manifest is truncated or corrupt");
        let text = std::str::from_utf8(bytes).map_err(|_| damaged())?;
        let (version, rest) = text.strip_prefix(MAGIC).and_then(|rest| rest.split_once('\n')).ok_or_else(damaged)?;
        let version: u32 = version.parse().map_err(|_| damaged())?;
        if version != VERSION {
            let text = format!("the backup has format version {version}; use the release that made it, or a later one");
            return Err(Error::new(ErrorCode::NotSupported, text));
        }
        let (json, trailer) = rest.split_once('\n').ok_or_else(damaged)?;
        let tag = trailer.strip_prefix("hmac ").and_then(|tag| hex::decode(tag.strip_suffix('\n')?).ok());
        let tag = tag.ok_or_else(damaged)?;
        let manifest: Self = serde_json::from_str(json).map_err(|_| damaged())?;
        if let Some(key) = key {
            let body = &bytes[..bytes.len() - trailer.len()];
            if hmac::verify(&key.manifest_key(&manifest.salt), body, &tag).is_err() {
                if manifest.key_id == key.id() {
                    return Err(damaged());
                }
                let text = format!("it was encrypted with the key {}, not with {}", manifest.key_id, key.id());
                return Err(Error::new(ErrorCode::Unauthenticated, text));
            }
        }
        manifest.validate()?;
        Ok(manifest)
    }

    fn validate(&self) -> Result<()> {
        self.cluster()?;
        let is_plain = |file: &File| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
            !file.name.is_empty() && !file.name.starts_with('.') && file.name.bytes().all(is_allowed)
        };
        if !Section::ALL.into_iter().flat_map(|section| self.files(section)).all(is_plain) {
            return Err(corrupt("the manifest has an invalid file name"));
        }
        if !(1..=PART_BYTES).contains(&self.part_bytes) {
            return Err(corrupt("the manifest has an invalid part size"));
        }
        Ok(())
    }
}
