//! Reads one backup.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use ozone_common::env::Disk;
use ozone_common::peer::ClusterSecret;
use ozone_common::{Error, Result};

use crate::parts::Reader;
use crate::{Key, Manifest, Section, Target, blocking, corrupt};

/// The names of the files in [`Section::Keys`].
pub(crate) const TRUST: &str = "trust";
pub(crate) const SECRET: &str = "secret";
pub(crate) const KMS_KEYS: &str = "kms-keys";

/// The keys in a backup. It has either `trust` or `secret`.
#[derive(Default)]
pub struct Keys {
    /// The SCM's roots, keys and revocations, as an encoded `Trust` message with a seed.
    pub trust: Option<Vec<u8>>,
    /// The secret of a cluster without certificates.
    pub secret: Option<ClusterSecret>,
    /// The contents of the key file of SSE-KMS.
    pub kms_keys: Option<Vec<u8>>,
}

/// A backup whose manifest is authentic.
pub struct Backup {
    /// The backup's own directory.
    pub location: Target,
    /// Its manifest.
    pub manifest: Manifest,
    key: Key,
}

impl Backup {
    pub(crate) const fn new(location: Target, manifest: Manifest, key: Key) -> Self {
        Self { location, manifest, key }
    }

    fn reader(&self, section: Section) -> Reader<'_> {
        Reader::new(&self.location, &self.key, &self.manifest, section)
    }

    fn context(&self, error: Error) -> Error {
        error.context(format_args!("backup `{}`", self.location))
    }

    /// Reads and authenticates every byte.
    ///
    /// # Errors
    /// `Corrupt` if a file is missing, truncated or modified. Also fails if a file cannot be read.
    pub async fn verify(&self) -> Result<()> {
        for section in Section::ALL {
            let mut reader = self.reader(section);
            let mut remaining = self.manifest.section_bytes(section);
            while remaining > 0 {
                remaining -= reader.read(remaining).await.map_err(|error| self.context(error))?.len() as u64;
            }
        }
        Ok(())
    }

    /// Durably writes the files of a store to the empty directory `directory`.
    ///
    /// # Errors
    /// Fails like [`Self::verify`], or on a disk error.
    pub async fn extract(&self, section: Section, directory: &Path, disk: &Arc<dyn Disk>) -> Result<()> {
        let mut reader = self.reader(section);
        for file in self.manifest.files(section) {
            let path = directory.join(&file.name);
            let disk = disk.clone();
            let created = path.clone();
            let output = write_to(&path, move || disk.open(&created, true)).await?;
            let mut offset = 0;
            while offset < file.size {
                let data = reader.read(file.size - offset).await.map_err(|error| self.context(error))?;
                let output = output.clone();
                let length = data.len() as u64;
                write_to(&path, move || output.write_all_at(&mut [IoSlice::new(&data)], offset)).await?;
                offset += length;
            }
            write_to(&path, move || output.sync_data()).await?;
        }
        let disk = disk.clone();
        let synced = directory.to_owned();
        write_to(directory, move || disk.sync_dir(&synced)).await
    }

    /// Returns the keys.
    ///
    /// # Errors
    /// Fails like [`Self::verify`].
    pub async fn keys(&self) -> Result<Keys> {
        let mut reader = self.reader(Section::Keys);
        let mut keys = Keys::default();
        for file in self.manifest.files(Section::Keys) {
            let mut bytes = Vec::new();
            while (bytes.len() as u64) < file.size {
                let data = reader.read(file.size - bytes.len() as u64).await.map_err(|error| self.context(error))?;
                bytes.extend_from_slice(&data);
            }
            match file.name.as_str() {
                TRUST => keys.trust = Some(bytes),
                KMS_KEYS => keys.kms_keys = Some(bytes),
                SECRET => {
                    let secret = <[u8; 32]>::try_from(bytes).map_err(|_| corrupt("the backup's secret is invalid"))?;
                    keys.secret = Some(ClusterSecret::new(self.manifest.cluster()?, secret));
                }
                other => return Err(corrupt(format!("the backup has the unknown key file `{other}`"))),
            }
        }
        Ok(keys)
    }
}

async fn write_to<T: Send + 'static>(path: &Path, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T> {
    let outcome = blocking(move || Ok(work())).await?;
    outcome.map_err(|error| Error::internal(format!("failed to write `{}`: {error}", path.display())))
}
