//! The backup key, and the keys that each backup derives from it.

use std::io::ErrorKind;
use std::path::Path;

use ozone_common::env::Env;
use ozone_common::peer::{SecretFileError, read_private};
use ozone_common::{Error, Result};
use ring::{aead, hkdf, hmac};

const PREFIX: &str = "o3backup-";
/// LIMIT: the maximum size of a key file, in bytes.
const FILE_SIZE_MAX: u64 = 4096;

/// The key that encrypts and authenticates backups.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl Key {
    /// Generates a random key.
    pub fn generate(env: &Env) -> Self {
        let mut bytes = [0; 32];
        env.rng.fill(&mut bytes);
        Self(bytes)
    }

    /// Reads a key file. Blocks on disk I/O.
    ///
    /// # Errors
    /// `InvalidArgument` if the file is missing, exposed to other users or malformed.
    pub fn load(path: &Path) -> Result<Self> {
        let text = read_private(path, FILE_SIZE_MAX).map_err(|error| match error {
            SecretFileError::Io { source, .. } if source.kind() == ErrorKind::NotFound => Error::invalid(format!(
                "the backup key `{}` does not exist; copy the cluster's key there, or create the first one with \
                 `ozone admin backup keygen`",
                path.display()
            )),
            error => Error::invalid(error.to_string()),
        })?;
        Self::parse(&text).ok_or_else(|| {
            Error::invalid(format!("`{}` does not contain a backup key, or the key is mistyped", path.display()))
        })
    }

    /// Returns the contents of the key's file. The ID in it reveals a mistyped key.
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}-{}\n", self.id(), hex::encode(self.0))
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.trim().strip_prefix(PREFIX)?.split_once('-')?;
        let key = Self(hex::decode(secret).ok()?.try_into().ok()?);
        key.id().eq_ignore_ascii_case(id).then_some(key)
    }

    /// Returns the key's ID, which is not secret.
    pub fn id(&self) -> String {
        hex::encode(&self.derive(b"", "id")[..4])
    }

    /// Returns the key that authenticates the manifest of the backup with this salt.
    pub(crate) fn manifest_key(&self, salt: &str) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.derive(salt.as_bytes(), "manifest"))
    }

    /// Returns the key that encrypts one section of the backup with this salt.
    pub(crate) fn section_key(&self, salt: &str, section: &str) -> aead::LessSafeKey {
        let key = aead::UnboundKey::new(&aead::AES_256_GCM, &self.derive(salt.as_bytes(), section));
        aead::LessSafeKey::new(key.expect("an AES-256 key has 32 bytes"))
    }

    fn derive(&self, salt: &[u8], purpose: &str) -> [u8; 32] {
        let mut derived = [0; 32];
        let info = [b"ozone-backup 1 ".as_slice(), purpose.as_bytes()];
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let filled = key.expand(&info, hkdf::HKDF_SHA256).and_then(|output| output.fill(&mut derived));
        filled.expect("HKDF-SHA256 yields 32 bytes");
        derived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_key_is_rejected() {
        let text = Key([0xab; 32]).expose();
        assert_eq!(Key::parse(&format!(" {text}\r\n")).unwrap().expose(), text);
        for wrong in [text.replace("ab\n", "ac"), text.replace("ab\n", ""), text.replace(PREFIX, ""), String::new()] {
            assert!(Key::parse(&wrong).is_none(), "{wrong}");
        }
    }
}
