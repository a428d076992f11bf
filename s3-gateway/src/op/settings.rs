//! Bucket settings: their decoded form, helpers to read and write them, and responses for settings that O3 does not
//! support.
//!
//! Clients often query unsupported settings as a step of another task, so they get the response that S3 returns for an
//! unset setting.

use bytes::Bytes;
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::Error;
use prost::Message;

use super::Request;
use super::backend::Backend;
use crate::access::BucketAccess;
use crate::error::S3Result;
use crate::gateway::Shared;
use crate::response::Response;
use crate::route::Op;
use crate::xml::document;

/// The decoded bucket settings that requests need. A setting that only its own GET and PUT operations use has no field.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    /// Changes whenever any setting changes.
    pub revision: u64,
    /// The CORS rules.
    pub cors: Option<om::Cors>,
    /// The lifecycle rules.
    pub lifecycle: Option<om::Lifecycle>,
    /// The static website configuration.
    pub website: Option<om::Website>,
    /// The access log configuration.
    pub logging: Option<om::Logging>,
    /// The default encryption, for writes that specify none.
    pub encryption: Option<om::DefaultEncryption>,
    /// The policy, ACL, public access block and ownership controls.
    pub access: BucketAccess,
}

impl Settings {
    /// Decodes the settings that the OM stores.
    ///
    /// # Errors
    /// Fails if a setting cannot be decoded, because ignoring it could grant access that it denies.
    pub fn read(bucket: &str, revision: u64, stored: &[om::Setting]) -> Result<Self, Error> {
        let mut settings = Self { revision, ..Self::default() };
        for setting in stored {
            let document = setting.document.clone().unwrap_or_default();
            match setting.kind() {
                SettingKind::Cors => settings.cors = Some(decode(document)?),
                SettingKind::Lifecycle => settings.lifecycle = Some(decode(document)?),
                SettingKind::Website => settings.website = Some(decode(document)?),
                SettingKind::Logging => settings.logging = Some(decode(document)?),
                SettingKind::Encryption => settings.encryption = Some(decode(document)?),
                SettingKind::Policy => settings.access.set_policy(bucket, &document),
                SettingKind::Acl => settings.access.set_acl(&decode(document)?),
                SettingKind::PublicAccessBlock => settings.access.set_public_access_block(&decode(document)?),
                SettingKind::OwnershipControls => settings.access.set_ownership(&decode(document)?),
                // The other settings are read only by their own operations.
                _ => {}
            }
        }
        Ok(settings)
    }
}

fn decode<M: Message + Default>(document: Bytes) -> Result<M, Error> {
    M::decode(document).map_err(|error| Error::internal(format!("failed to decode a bucket setting: {error}")))
}

impl<B: Backend> Shared<B> {
    /// Fetches a setting from the OM, bypassing the cache. Returns `None` if it is not set.
    pub(super) async fn get_setting<M: Message + Default>(
        &self,
        request: &Request,
        kind: SettingKind,
    ) -> S3Result<Option<M>> {
        let get = om::GetSetting { address: Some(request.bucket_address()?), kind: kind as i32 };
        let document = self.client.get_setting(&self.ctx(request), get).await?.document;
        Ok(document.map(decode).transpose()?)
    }

    /// Replaces a setting.
    pub(super) async fn put_setting(
        &self,
        request: &Request,
        kind: SettingKind,
        setting: &impl Message,
    ) -> S3Result<()> {
        self.change_setting(request, kind, Some(setting.encode_to_vec().into())).await
    }

    /// Removes a setting.
    pub(super) async fn delete_setting(&self, request: Request, kind: SettingKind) -> S3Result<Response> {
        self.change_setting(&request, kind, None).await?;
        Ok(Response::no_content())
    }

    /// Stores the encoded setting `document`, or removes the setting if `document` is `None`.
    pub(super) async fn change_setting(
        &self,
        request: &Request,
        kind: SettingKind,
        document: Option<Bytes>,
    ) -> S3Result<()> {
        let put = om::PutSetting { address: Some(request.bucket_address()?), kind: kind as i32, document };
        let outcome = self.client.put_setting(&self.ctx(request), put).await;
        // Invalidate the cache even on an error, because the change may have been applied and only the response lost.
        self.bucket_cache.invalidate(request.volume(), request.bucket()?.as_str());
        outcome?;
        Ok(())
    }

    /// Responds to a GET of a setting that O3 does not support as if the setting were unset.
    pub(super) async fn get_unsupported_setting(&self, request: Request) -> S3Result<Response> {
        let info = om::InfoBucket { address: Some(request.bucket_address()?) };
        self.client.info_bucket(&self.ctx(&request), info).await?;
        let empty = |root| Ok(Response::xml(document(root, |_| {})));
        match request.op {
            Op::GetBucketAccelerateConfiguration => empty("AccelerateConfiguration"),
            Op::GetBucketRequestPayment => {
                Ok(Response::xml(document("RequestPaymentConfiguration", |out| out.value("Payer", "BucketOwner"))))
            }
            other => Err(crate::error::S3Error::not_implemented(other.name())),
        }
    }
}
