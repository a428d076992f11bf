//! Generates and unwraps the data keys of objects, using the master key of the cluster, a KMS or the client.

use std::sync::Arc;

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_common::Error;
use ozone_common::env::Rng;
use ozone_common::keyring::KeyRing;
use ozone_encryption::{DataKey, FrameEncryptor, FrameKey, SSE_C, SSE_KMS, SSE_S3, cluster_key, segment, wrap};
use ozone_kms::{Kms, KmsError};

use super::headers::{CustomerKey, EncryptionMode};
use crate::error::{S3Code, S3Error, S3Result};

/// The key material that encrypts and decrypts one object or multipart upload.
#[derive(Debug)]
pub(crate) struct EncryptionKey {
    /// The plaintext data key, from which the frame keys are derived.
    pub data_key: DataKey,
    /// The encryption metadata that is stored with the object. For a new key, the salt is not set yet.
    pub encryption: om::Encryption,
}

impl EncryptionKey {
    /// Returns an encryptor for the object or one of its parts. Each needs its own `salt`.
    pub fn encryptor(&self, salt: &[u8]) -> FrameEncryptor {
        FrameEncryptor::new(FrameKey::new(&self.data_key, salt, &self.encryption.context))
    }
}

/// The master keys that this gateway can use.
pub(crate) struct Keyring {
    /// The versions of the SSE-S3 master key, which are the same on all OMs and S3 gateways.
    cluster_keys: KeyRing,
    /// The source of the master keys for SSE-KMS.
    pub kms: Option<Arc<dyn Kms>>,
    rng: Arc<dyn Rng>,
}

impl Keyring {
    /// Creates a keyring from the cluster's master keys and the configured KMS, if any.
    pub fn new(cluster_keys: KeyRing, kms: Option<Arc<dyn Kms>>, rng: Arc<dyn Rng>) -> Self {
        Self { cluster_keys, kms, rng }
    }

    /// Creates a keyring with a fixed master key.
    #[cfg(test)]
    pub fn for_test(kms: Option<Arc<dyn Kms>>, rng: Arc<dyn Rng>) -> Self {
        let secret = ozone_common::peer::ClusterSecret::new(ozone_common::id::ClusterId::from_bytes([8; 16]), [8; 32]);
        Self::new(KeyRing::from_secret(&secret), kms, rng)
    }

    fn kms(&self) -> S3Result<&dyn Kms> {
        self.kms.as_deref().ok_or_else(|| S3Error::not_implemented("SSE-KMS without the setting s3.kms"))
    }

    /// Generates a random salt for a new object or part.
    pub fn generate_salt(&self) -> Bytes {
        ozone_encryption::generate_salt(&*self.rng)
    }

    /// Wraps the keys of `segments`, which belong to an object with the key `from`, for a copy that has the key `to`.
    ///
    /// # Errors
    /// `Corrupt` if a key that is already wrapped is damaged.
    pub fn wrap_segments(
        &self,
        segments: &mut [om::Segment],
        from: &EncryptionKey,
        to: &EncryptionKey,
    ) -> Result<(), Error> {
        segment::derive_keys(segments, &(0..u64::MAX), &from.data_key, &from.encryption.context)?;
        for segment in segments {
            let key = std::mem::take(&mut segment.key);
            segment.salt = FrameKey::wrap(&to.data_key, &key, &to.encryption.context, &*self.rng)?;
            segment.receipt = cluster_key::receipt(&self.cluster_keys, &segment.salt)?;
        }
        Ok(())
    }

    /// Generates a data key for a new object that `user` writes.
    ///
    /// # Errors
    /// For SSE-KMS, an error from the KMS, or `NotImplemented` if no KMS is configured.
    pub async fn generate_key(&self, user: &str, mode: EncryptionMode) -> S3Result<EncryptionKey> {
        let (kind, (data_key, wrapped), key, context) = match mode {
            EncryptionMode::Cluster => {
                let (data_key, encryption) = cluster_key::generate(&self.cluster_keys, &*self.rng)?;
                return Ok(EncryptionKey { data_key, encryption });
            }
            EncryptionMode::Kms { key, context } => {
                (SSE_KMS, self.kms()?.generate_key(user, &key).await?, key, context)
            }
            EncryptionMode::Customer(CustomerKey { key, md5 }) => {
                (SSE_C, wrap::generate_key(&key, &*self.rng), md5, String::new())
            }
        };
        let encryption = om::Encryption { kind, key, wrapped, context, ..Default::default() };
        Ok(EncryptionKey { data_key, encryption })
    }

    /// Checks that a request has the correct key for an SSE-C object, and no SSE-C key for any other object.
    ///
    /// # Errors
    /// `InvalidRequest` if the key is missing, wrong or unexpected.
    pub fn check_customer_key(encryption: Option<&om::Encryption>, customer: Option<&CustomerKey>) -> S3Result<()> {
        let reject = |message: &'static str| Err(S3Error::new(S3Code::InvalidRequest, message));
        match (encryption.filter(|encryption| encryption.kind == SSE_C), customer) {
            (None, None) => Ok(()),
            (None, Some(_)) => reject("the request has an SSE-C key, but the object is not encrypted with SSE-C"),
            (Some(_), None) => reject("the object is encrypted with SSE-C, so the request must provide its key"),
            (Some(encryption), Some(customer)) => match wrap::unwrap(&customer.key, &encryption.wrapped) {
                Some(_) => Ok(()),
                None => reject("the object is encrypted with a different SSE-C key"),
            },
        }
    }

    /// Unwraps the data key of an object or multipart upload for `user`. Returns `None` if it is not encrypted.
    ///
    /// # Errors
    /// The errors of [`Keyring::check_customer_key`], or an error from the KMS.
    pub async fn unwrap_key(
        &self,
        user: &str,
        encryption: Option<&om::Encryption>,
        customer: Option<&CustomerKey>,
    ) -> S3Result<Option<EncryptionKey>> {
        Self::check_customer_key(encryption, customer)?;
        let Some(encryption) = encryption else { return Ok(None) };
        let data_key = match (encryption.kind, customer) {
            (SSE_S3, _) => Some(cluster_key::unwrap(&self.cluster_keys, encryption)?),
            (SSE_KMS, _) => Some(self.kms()?.unwrap_key(user, &encryption.key, &encryption.wrapped).await?),
            (SSE_C, Some(customer)) => wrap::unwrap(&customer.key, &encryption.wrapped),
            _ => None,
        };
        let data_key = data_key.ok_or_else(|| {
            S3Error::from(Error::internal("failed to unwrap an object's data key: its kind of encryption is unknown"))
        })?;
        Ok(Some(EncryptionKey { data_key, encryption: encryption.clone() }))
    }
}

impl From<KmsError> for S3Error {
    fn from(error: KmsError) -> Self {
        match error {
            KmsError::KeyNotFound(_) => Self::new(S3Code::InvalidArgument, error.to_string()),
            KmsError::Denied(_) | KmsError::ImpersonationRefused(_) => {
                Self::new(S3Code::AccessDenied, error.to_string())
            }
            KmsError::Failed(reason) => {
                tracing::warn!(error = reason, "failed to get a data key from the KMS");
                Self::new(S3Code::ServiceUnavailable, "the KMS is temporarily unavailable")
            }
        }
    }
}
