//! Restores the certificates and keys that a host has lost. Nothing that the host still has is dropped.

use std::path::{Path, PathBuf};

use ozone_backup::Keys;
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::peer::{ClusterSecret, load_secret, save_secret, write_private};
use ozone_common::{Error, Result};

use crate::certificates::RestoredCertificates;
use crate::paths::may_exist;
use crate::{Role, Settings};

/// The files with keys that a restore writes.
#[derive(Default)]
pub(super) struct KeyFiles {
    certificates: Option<RestoredCertificates>,
    secret: Option<(PathBuf, ClusterSecret)>,
    kms: Option<(PathBuf, Vec<u8>)>,
    /// What the admin must know about the keys, such as why one is not restored.
    pub warnings: Vec<String>,
}

impl KeyFiles {
    /// Compares the keys in a backup of `cluster` with the host's. `roles` are those that need a certificate.
    pub fn plan(settings: &Settings, cluster: ClusterId, keys: Keys, roles: &[Role], env: &Env) -> Result<Self> {
        let mut files = Self::default();
        if keys.trust.is_some() || settings.uses_certificates() {
            let trust = keys.trust.as_deref();
            files.certificates = Some(RestoredCertificates::plan(settings, cluster, trust, roles, env)?);
        } else if let Some(secret) = keys.secret {
            let path = &settings.cluster.secret_file;
            if !may_exist(path) {
                files.secret = Some((path.clone(), secret));
            } else {
                let own = load_secret(path).map_err(|error| Error::invalid(error.to_string()))?;
                if own.cluster != cluster || own.expose() != secret.expose() {
                    return Err(Error::invalid(format!(
                        "`{}` is the secret of cluster {}, and not the one in the backup of cluster {cluster}; if this \
                         is the right backup, move the file away",
                        path.display(),
                        own.cluster
                    )));
                }
            }
        }
        match (keys.kms_keys, settings.s3.kms.strip_prefix("file:").map(Path::new)) {
            (None, _) => {}
            (Some(bytes), Some(path)) if !may_exist(path) => files.kms = Some((path.to_owned(), bytes)),
            (Some(bytes), Some(path)) if env.disk.read(path).is_ok_and(|own| own == bytes) => {}
            (Some(_), Some(path)) => files.warnings.push(format!(
                "`{}` differs from the backup's key file of SSE-KMS, and is kept because it may have newer keys",
                path.display()
            )),
            (Some(_), None) => {
                files
                    .warnings
                    .push("the backup has a key file of SSE-KMS, but `s3.kms` names no file for it".to_owned());
            }
        }
        Ok(files)
    }

    /// Returns the files and directories that [`Self::write`] creates or extends.
    pub fn paths(&self) -> Vec<PathBuf> {
        let certificates = self.certificates.iter().flat_map(RestoredCertificates::paths);
        let secret = self.secret.iter().map(|(path, _)| path);
        let kms = self.kms.iter().map(|(path, _)| path);
        certificates.chain(secret.chain(kms).cloned()).collect()
    }

    /// Writes the files. An interrupted call can be planned and repeated.
    pub fn write(&self, settings: &Settings) -> Result<()> {
        let failed = |error: ozone_common::peer::SecretFileError| Error::internal(error.to_string());
        if let Some((path, secret)) = &self.secret {
            save_secret(path, secret).map_err(failed)?;
        }
        if let Some((path, bytes)) = &self.kms {
            write_private(path, bytes).map_err(failed)?;
        }
        self.certificates.as_ref().map_or(Ok(()), |certificates| certificates.write(&settings.scm))
    }
}
