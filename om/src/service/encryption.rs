//! Gives readers and writers the keys of single segments (docs/internals/decisions/0008-encryption.md).
//!
//! Data keys stay in the OM. A reader gets the keys of the object that it may read. A writer gets keys only for salts
//! that the OM has just chosen, and can commit only such salts. It therefore never learns the key of other data, even
//! if it names another object's wrapped key. Keys are derived outside the core, so they never enter the log.

use std::ops::Range;

use bytes::Bytes;
use ozone_common::checksum::crc32c;
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_encryption::{
    DataKey, FrameDecryptor, FrameKey, SSE_C, SSE_KMS, SSE_S3, cluster_key, generate_salt, segment, stored_length,
};
use ozone_iam::ServiceAction;
use ozone_kms::{DEFAULT_KEY, Kms, KmsError};
use ozone_proto::om::v1::{self as om, om_response::Op};
use prost::Message;

use super::{Context, EncryptionService, decode_reply, reply};
use crate::core::access::Subject;
use crate::core::access::policy::Scope;
use crate::core::command::Address;
use crate::core::encryption::{self, SEGMENTS_MAX};
use crate::core::files::concat::{ConcatFiles, ConcatKeys, EncryptedFiles, encrypted_files};
use crate::core::files::file;
use crate::core::work::encryption::{KeyRequest, check_wanted, key_request};
use crate::core::{CoreError, find_bucket};
use crate::log::Log;
use crate::migrate;
use crate::prepare::convert;
use crate::tables::LAYOUT;
use crate::tables::key::{MetaRow, SegmentRow};

/// LIMIT: maximum number of keys in one `IssueSegmentKeys`.
const ISSUED_KEYS_MAX: u32 = 64;

fn kms_error(error: KmsError) -> Error {
    match error {
        KmsError::KeyNotFound(_) => Error::invalid(error.to_string()),
        KmsError::Denied(_) | KmsError::ImpersonationRefused(_) => {
            Error::new(ErrorCode::PermissionDenied, error.to_string())
        }
        KmsError::Failed(reason) => {
            tracing::warn!(error = reason, "failed to get a data key from the KMS");
            Error::new(ErrorCode::Unavailable, "the OM cannot use the KMS; its log has the reason")
                .with_retry(RetryClass::Never)
        }
    }
}

/// Returns whether the caller may choose salts. A gateway can act as any user, so this gives it no additional access.
fn chooses_salts(context: &Context<'_>) -> bool {
    context.identity.authenticated && context.identity.role == PeerRole::Gateway
}

impl Context<'_> {
    /// Returns whether the call is an S3 gateway's, and policies that the gateway does not know apply to it.
    pub(super) fn is_beyond_gateway(&self) -> bool {
        self.identity.has_passed_policies() && self.subject.as_ref().is_some_and(Subject::has_other_policies)
    }
}

/// Returns the purpose of a writer's keys. They decrypt nothing that exists, even if they derive from an existing key.
fn writing(address: &Address) -> (Scope, ServiceAction) {
    (Scope::Bucket(address.clone()), ServiceAction::GenerateDataKey)
}

impl<L: Log> EncryptionService<L> {
    fn kms(&self) -> Result<&dyn Kms, Error> {
        let text = "SSE-KMS is not available: the OM's settings lack `s3.kms`";
        self.kms.as_deref().ok_or_else(|| Error::new(ErrorCode::NotSupported, text))
    }

    /// Fails if a policy denies the caller `action` on the SSE-KMS key `key`.
    async fn check_key_use(
        &self,
        context: &Context<'_>,
        (scope, action): (Scope, ServiceAction),
        key: &str,
    ) -> Result<(), Error> {
        // The policies of the rule's author have decided the lookup.
        if context.identity.is_site_worker {
            return Ok(());
        }
        let rights = self.access.caller_rights(context).await?;
        let key = key.to_owned();
        self.shared.read_blocking(move |view| rights.check_key(view, scope, action, &key)).await
    }

    /// Checks an S3 gateway's use of an object's SSE-KMS key, if the gateway does not know all of its user's policies.
    /// That is so behind a link into the user's tenant.
    pub(super) async fn check_for_gateway(
        &self,
        context: &Context<'_>,
        (bucket, action): (&Option<om::BucketAddress>, ServiceAction),
        meta: Option<&om::ObjectMeta>,
    ) -> Result<(), Error> {
        let encryption = meta.and_then(|meta| meta.encryption.as_ref()).filter(|encryption| encryption.kind == SSE_KMS);
        let Some(encryption) = encryption.filter(|_| context.is_beyond_gateway()) else { return Ok(()) };
        let scope = Scope::Bucket(convert::address(bucket.clone())?);
        Box::pin(self.check_key_use(context, (scope, action), &encryption.key)).await
    }

    async fn unwrap_data_key(
        &self,
        context: &Context<'_>,
        purpose: (Scope, ServiceAction),
        encryption: &om::Encryption,
    ) -> Result<DataKey, Error> {
        if encryption.kind == SSE_KMS {
            self.check_key_use(context, purpose, &encryption.key).await?;
        }
        self.unwrap_for(&context.identity.user, encryption).await
    }

    /// Unwraps a data key for a user whose policies allow it.
    async fn unwrap_for(&self, user: &str, encryption: &om::Encryption) -> Result<DataKey, Error> {
        let unsupported = |text: &str| Err(Error::new(ErrorCode::NotSupported, text));
        match encryption.kind {
            SSE_S3 => cluster_key::unwrap(&self.access.key_ring, encryption),
            SSE_KMS => self.kms()?.unwrap_key(user, &encryption.key, &encryption.wrapped).await.map_err(kms_error),
            SSE_C => unsupported("the key is encrypted with SSE-C: it can be read only over S3, with its customer key"),
            _ => unsupported("the key has a kind of encryption that this OM does not know"),
        }
    }

    /// Generates the data key of a new object from an encoded `DefaultEncryption`.
    async fn generate_data_key(
        &self,
        context: &Context<'_>,
        address: &Address,
        default: Bytes,
    ) -> Result<(DataKey, om::Encryption), Error> {
        let default = om::DefaultEncryption::decode(default).map_err(|_| encryption::malformed_default())?;
        if let Some(key) = encryption::kms_key(&default) {
            self.check_key_use(context, writing(address), key).await?;
        }
        self.generate_for(&context.identity.user, &default).await
    }

    /// Generates the data key of a new object that has the kind, the KMS key and the context of `wanted`.
    async fn generate_like(
        &self,
        context: &Context<'_>,
        address: &Address,
        wanted: om::Encryption,
    ) -> Result<(DataKey, om::Encryption), Error> {
        let algorithm = match wanted.kind {
            SSE_S3 => "AES256",
            SSE_KMS => "aws:kms",
            _ => return Err(Error::invalid("the OM generates data keys only for SSE-S3 and SSE-KMS")),
        };
        let (algorithm, bucket_key) = (algorithm.to_owned(), Some(wanted.bucket_key));
        let default = om::DefaultEncryption { algorithm, key: wanted.key, bucket_key, ..Default::default() };
        let (key, encryption) = self.generate_data_key(context, address, default.encode_to_vec().into()).await?;
        Ok((key, om::Encryption { context: wanted.context, ..encryption }))
    }

    /// Generates a data key for a user whose policies allow it.
    async fn generate_for(
        &self,
        user: &str,
        default: &om::DefaultEncryption,
    ) -> Result<(DataKey, om::Encryption), Error> {
        match encryption::kms_key(default) {
            Some(key) => {
                let (data_key, wrapped) = self.kms()?.generate_key(user, key).await.map_err(kms_error)?;
                let (key, bucket_key) = (key.to_owned(), default.bucket_key == Some(true));
                Ok((data_key, om::Encryption { kind: SSE_KMS, key, wrapped, bucket_key, ..Default::default() }))
            }
            None if default.algorithm == "AES256" => {
                cluster_key::generate(&self.access.key_ring, &*self.shared.env.rng)
            }
            None => Err(encryption::malformed_default()),
        }
    }

    /// Returns the data key with which a worker encrypts a leased object: a new one, or that of its `earlier` parts.
    async fn work_data_key(
        &self,
        id: om::WorkId,
        earlier: Option<om::Encryption>,
    ) -> Result<(DataKey, om::Encryption), Error> {
        let expiry_ms = self.shared.time().expiry_ms;
        let read = self.shared.read_blocking(move |view| key_request(view, &id, expiry_ms));
        let KeyRequest { address, wanted, author } = read.await?;
        if let Some((author, key)) = author.as_ref().zip(encryption::kms_key(&wanted)) {
            let failure = "cannot encrypt with the permissions of the user who set the bucket's default encryption";
            self.access.check_key_author(author, address, key).await.map_err(|error| error.context(failure))?;
        }
        let user = author.map(|author| author.user).unwrap_or_default();
        let Some(earlier) = earlier else { return self.generate_for(&user, &wanted).await };
        convert::check_encryption(&earlier)?;
        check_wanted(&wanted, &earlier.clone().into())?;
        Ok((self.unwrap_for(&user, &earlier).await?, earlier))
    }

    /// Checks that the KMS has a master key. Whether `user` may use it is the KMS's own matter.
    pub(super) async fn check_kms_key(&self, user: &str, key: &str) -> Result<(), Error> {
        match self.kms()?.generate_key(user, if key.is_empty() { DEFAULT_KEY } else { key }).await {
            Ok(_) | Err(KmsError::Denied(_) | KmsError::ImpersonationRefused(_)) => Ok(()),
            Err(error) => Err(kms_error(error)),
        }
    }

    /// Returns the encryption of a new file in a bucket, or `None` if the bucket has no default encryption.
    pub(super) async fn new_file_encryption(
        &self,
        context: &Context<'_>,
        address: &Address,
    ) -> Result<Option<om::Encryption>, Error> {
        self.shared.log.read_barrier().await?;
        let default = {
            let view = self.shared.log.view();
            match find_bucket(&view, address) {
                // The command reports a missing bucket, after it has checked the caller's permissions.
                Err(CoreError::Rejected(_)) => None,
                bucket => encryption::bucket_default(&view, &bucket?)?,
            }
        };
        let Some(default) = default else { return Ok(None) };
        // Only a writer may use the KMS. The command refuses other users, unless an earlier attempt succeeded.
        match self.access.read_checked(context, |_, _| Ok(())).await {
            Err(error) if error.code == ErrorCode::PermissionDenied => return Ok(None),
            checked => checked?,
        }
        Ok(Some(self.generate_data_key(context, address, default).await?.1))
    }

    pub(super) async fn issue_segment_keys(
        &self,
        context: &Context<'_>,
        request: om::IssueSegmentKeys,
    ) -> Result<Bytes, Error> {
        let om::IssueSegmentKeys { bucket, lease, encryption, count, work, shared } = request;
        let address = convert::address(bucket)?;
        let target = &address.clone();
        if shared.len() > SEGMENTS_MAX {
            return Err(Error::invalid(format!(
                "{} shared segments exceed the maximum of {SEGMENTS_MAX}",
                shared.len()
            )));
        }
        if count > ISSUED_KEYS_MAX {
            return Err(Error::invalid(format!("request for {count} keys exceeds the maximum of {ISSUED_KEYS_MAX}")));
        }
        if !shared.is_empty() {
            migrate::require_finalized(self.shared.log.layout()?.unwrap_or(LAYOUT), "sharing encrypted blocks")?;
        }
        let key = match (lease, encryption, work) {
            (_, earlier, Some(id)) => Some(Box::pin(self.work_data_key(id, earlier)).await?),
            (0, None, None) => {
                let read = self
                    .shared
                    .read_blocking(move |view| encryption::bucket_default(view, &find_bucket(view, &address)?));
                match read.await? {
                    Some(default) => Some(self.generate_data_key(context, target, default).await?),
                    None => None,
                }
            }
            (0, Some(wanted), None) if wanted.wrapped.is_empty() => {
                Some(Box::pin(self.generate_like(context, target, wanted)).await?)
            }
            (0, Some(encryption), None) => {
                convert::check_encryption(&encryption)?;
                Some((self.unwrap_data_key(context, writing(target), &encryption).await?, encryption))
            }
            _ => match self.shared.read_blocking(move |view| file::encryption_of_lease(view, &address, lease)).await? {
                Some(encryption) => {
                    Some((self.unwrap_data_key(context, writing(target), &encryption).await?, encryption))
                }
                None => None,
            },
        };
        let Some((data_key, encryption)) = key else { return Ok(reply(Op::SegmentKeys(om::SegmentKeys::default()))) };
        let issue = |_| {
            let salt = generate_salt(&*self.shared.env.rng);
            let key = FrameKey::derive(&data_key, &salt, &encryption.context);
            Ok(om::Segment {
                length: 0,
                receipt: cluster_key::receipt(&self.access.key_ring, &salt)?,
                salt,
                key,
                ..Default::default()
            })
        };
        let segments = (0..count).map(issue).collect::<Result<_, Error>>()?;
        let wrap = |om::Segment { length, key, .. }| {
            let salt = FrameKey::wrap(&data_key, &key, &encryption.context, &*self.shared.env.rng)?;
            let receipt = cluster_key::receipt(&self.access.key_ring, &salt)?;
            Ok(om::Segment { length, salt, receipt, ..Default::default() })
        };
        let shared = shared.into_iter().map(wrap).collect::<Result<_, Error>>()?;
        // The caller may be unable to look the open file up, so do not describe it.
        let encryption = if lease == 0 { encryption } else { om::Encryption::default() };
        Ok(reply(Op::SegmentKeys(om::SegmentKeys { encryption: Some(encryption), segments, shared })))
    }

    /// Wraps the keys of a concat's sources for its target, if the files are encrypted.
    pub(super) async fn concat_keys(
        &self,
        context: &Context<'_>,
        concat: &ConcatFiles,
    ) -> Result<Option<ConcatKeys>, Error> {
        let request = concat.clone();
        let read = self.access.read_blocking_checked(context, move |view, _| encrypted_files(view, &request));
        let files = match read.await {
            // The command refuses the caller, unless an earlier attempt succeeded.
            Err(error) if error.code == ErrorCode::PermissionDenied => None,
            files => files?,
        };
        let Some(EncryptedFiles { target, sources }) = files else { return Ok(None) };
        let target_key = self.unwrap_data_key(context, writing(&concat.address), &target).await?;
        let mut segments = Vec::new();
        for (source, stored) in sources {
            let reading = (Scope::Bucket(concat.address.clone()), ServiceAction::Decrypt);
            let source_key = self.unwrap_data_key(context, reading, &source).await?;
            for SegmentRow { length, salt } in stored {
                let key = FrameKey::of_stored(&source_key, &salt, &source.context)?;
                let salt = FrameKey::wrap(&target_key, &key, &target.context, &*self.shared.env.rng)?;
                segments.push(SegmentRow { length, salt });
            }
        }
        Ok(Some(ConcatKeys { target: target.wrapped, segments }))
    }

    /// Adds the keys for the plaintext `range` to the lookup of an encrypted key. A failure is reported in the response,
    /// because a caller that needs only the metadata or the block locations can do without the keys.
    pub(super) async fn add_segment_keys(
        &self,
        context: &Context<'_>,
        scope: Scope,
        found: &mut om::KeyFound,
        range: Range<u64>,
    ) {
        let Some(encryption) = found.info.as_ref().and_then(|info| info.meta.as_ref()?.encryption.as_ref()) else {
            return;
        };
        let data_key = self.unwrap_data_key(context, (scope, ServiceAction::Decrypt), encryption).await;
        let derived =
            data_key.and_then(|key| segment::derive_keys(&mut found.segments, &range, &key, &encryption.context));
        found.key_error = derived.err().map(Into::into);
    }

    /// Replaces the inline bytes of an encrypted file in the reply of `OpenFile` or `ResumeFile` with their plaintext.
    /// The command cannot do so, because its reply is stored to answer retries. A later lookup could find another file.
    ///
    /// If decryption fails, the reply stays as it is. The writer needs its lease to close the file, and learns the cause
    /// from a lookup.
    pub(super) async fn decrypt_opened(
        &self,
        context: &Context<'_>,
        address: Address,
        stored: Bytes,
    ) -> Result<Bytes, Error> {
        let Op::FileOpened(mut opened) = decode_reply(stored.clone())? else { return Ok(stored) };
        let mut found = om::KeyFound { info: opened.info.clone(), ..Default::default() };
        found.segments = segment::list(&found);
        let Some(length) = found.segments.first().map(|only| only.length).filter(|_| !opened.inline.is_empty()) else {
            return Ok(stored);
        };
        self.add_segment_keys(context, Scope::Bucket(address), &mut found, 0..length).await;
        let decrypt = || {
            found.key_error.map_or(Ok(()), |error| Err(Error::from(error)))?;
            FrameDecryptor::new(&found.segments, &(0..length))?.0.decrypt_all(std::mem::take(&mut opened.inline))
        };
        match decrypt() {
            Ok(inline) => {
                Ok(reply(Op::FileOpened(om::FileOpened { inline_crc32c: Some(crc32c(&inline)), inline, ..opened })))
            }
            Err(error) => {
                tracing::debug!(%error, "failed to decrypt the inline bytes of an opened file");
                Ok(stored)
            }
        }
    }

    /// Validates the segments of `length` stored bytes, and converts them to their stored form.
    pub(super) fn checked_segments(&self, segments: Vec<om::Segment>, length: u64) -> Result<Vec<SegmentRow>, Error> {
        if segments.len() > SEGMENTS_MAX {
            let text = format!("{} encrypted segments exceed the maximum of {SEGMENTS_MAX}", segments.len());
            return Err(Error::new(ErrorCode::TooLarge, text));
        }
        let stored = segments.iter().try_fold(0_u64, |sum, segment| sum.checked_add(stored_length(segment.length)));
        if stored != Some(length) || segments.iter().any(|segment| segment.length == 0) {
            return Err(Error::invalid(format!("the encrypted segments do not match the stored length of {length}")));
        }
        let check = |om::Segment { length, salt, receipt, .. }| {
            if !cluster_key::is_receipt(&self.access.key_ring, &salt, &receipt) {
                let text = "the data is encrypted with a salt that the OM did not issue";
                return Err(Error::new(ErrorCode::PermissionDenied, text));
            }
            Ok(SegmentRow { length, salt })
        };
        segments.into_iter().map(check).collect()
    }

    /// Validates the encryption that a commit claims for `length` stored bytes, and records its segments in `meta`.
    pub(super) fn apply_segments(
        &self,
        context: &Context<'_>,
        meta: &mut Option<MetaRow>,
        segments: Vec<om::Segment>,
        length: u64,
        is_plaintext: bool,
    ) -> Result<(), Error> {
        match (meta.as_ref().is_some_and(|meta| meta.encryption.is_some()), segments.is_empty()) {
            (false, true) => Ok(()),
            (false, false) => Err(Error::invalid("the data is encrypted, but its metadata has no encryption")),
            (true, _) if is_plaintext => Err(Error::invalid(
                "the data is not encrypted, but its metadata has an encryption; do not copy that from another key",
            )),
            (true, true) if chooses_salts(context) => Ok(()),
            (true, _) => {
                encryption::set_segments(meta, self.checked_segments(segments, length)?);
                Ok(())
            }
        }
    }

    /// Validates the salt and the overhead of a part.
    pub(super) fn check_part_segment(&self, context: &Context<'_>, part: &om::CommitPart) -> Result<(), Error> {
        if chooses_salts(context) || (part.salt.is_empty() && part.overhead == 0) {
            return Ok(());
        }
        let length = part.length.saturating_sub(part.overhead);
        let salt = part.salt.clone();
        let receipt = part.receipt.clone();
        self.checked_segments(vec![om::Segment { length, salt, receipt, ..Default::default() }], part.length).map(drop)
    }
}
