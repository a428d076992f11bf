//! Sources of master keys for SSE-KMS: a key file, or a Hadoop-compatible key management server (KMS).

mod file;
mod hadoop;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ozone_common::Error;
use ozone_common::env::Env;

use super::wrap::DataKey;

/// The reason why a KMS did not return a key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KmsError {
    /// The KMS does not have the requested key or key version.
    #[error("KMS key `{0}` not found")]
    KeyNotFound(String),
    /// The KMS denied access to the key.
    #[error("access to KMS key `{0}` denied")]
    Denied(String),
    /// The KMS is unreachable or returned an invalid response. The message is for the log, not for clients.
    #[error("{0}")]
    Failed(String),
}

/// A store of master keys that wraps and unwraps data keys without revealing the master keys.
pub(crate) trait Kms: Send + Sync + 'static {
    /// Returns a data key and its wrapped form, using the latest version of the master key `name`.
    fn generate_key<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(DataKey, Bytes), KmsError>>;
    /// Unwraps a data key with the master key `name`.
    fn unwrap_key<'a>(&'a self, name: &'a str, wrapped: &'a [u8]) -> BoxFuture<'a, Result<DataKey, KmsError>>;
}

/// Returns the KMS that the `s3.kms` setting specifies, or `None` if the setting is empty.
///
/// # Errors
/// `InvalidArgument` if the setting is neither a `file:` path nor an HTTP URL.
pub(crate) fn find(setting: &str, env: &Env) -> Result<Option<Arc<dyn Kms>>, Error> {
    if setting.is_empty() {
        return Ok(None);
    }
    if let Some(path) = setting.strip_prefix("file:").filter(|path| path.starts_with('/')) {
        return Ok(Some(Arc::new(file::KeyFile::new(path.into(), env))));
    }
    match hadoop::HadoopKms::new(setting, env) {
        Some(kms) => Ok(Some(Arc::new(kms))),
        None => Err(Error::invalid(format!(
            "s3.kms: must be `file:/PATH` for a key file or `http://HOST:PORT/kms` for a Hadoop KMS, not `{setting}`"
        ))),
    }
}
