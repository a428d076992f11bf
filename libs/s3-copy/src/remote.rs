//! A store to which buckets are replicated: its connections and limits, and the check of a destination.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::Method;
use ozone_common::env::Env;
use ozone_http_client::{Body, Chunks, TlsConfig};
use ozone_proto::om::v1 as om;
use ozone_s3::replica;
use prost::Message;

use crate::error::{Error, Result};
use crate::pace::Limits;
use crate::settings::Document;
use crate::store::{Bucket, Credentials, Store, text};

/// LIMIT: transfers to one remote.
const TRANSFERS_MAX: usize = 32;

/// Returns the bucket that a mirror's rules name. Without a volume, the address is invalid.
pub fn mirror_address(rules: &om::SiteRules) -> om::BucketAddress {
    let (volume, bucket) = rules.destination.split_once('/').unwrap_or(("", &rules.destination));
    om::BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() }
}

/// The client of a remote.
pub struct Remote {
    pub(crate) store: Arc<Store>,
    pub(crate) limits: Arc<Limits>,
    /// The key in the remote's KMS that replaces all others.
    pub kms_key: Option<String>,
}

impl Remote {
    /// Creates the client, without connecting. It repeats a failed request for `retry_time`.
    ///
    /// # Errors
    /// Fails if the endpoint or a certificate is malformed.
    pub fn new(remote: &om::Remote, retry_time: Duration, env: Env) -> Result<Self> {
        let om::Remote { endpoint, region, access_key, secret_key, ca_pem, bandwidth, kms_key, .. } = remote.clone();
        let tls = TlsConfig::new((!ca_pem.is_empty()).then_some(ca_pem.as_bytes()), None).map_err(Error::invalid)?;
        let keys = Credentials { access_key, secret_key, session_token: None };
        let mut store = Store::new(&endpoint, &region, keys, &tls, env)?;
        store.retry_time = retry_time;
        let limits = Limits::new(TRANSFERS_MAX, (bandwidth != 0).then_some(bandwidth));
        Ok(Self { store: store.into(), limits, kms_key: (!kms_key.is_empty()).then_some(kms_key) })
    }

    /// Returns the endpoint without a trailing slash.
    pub fn endpoint(&self) -> &str {
        &self.store.endpoint
    }

    /// Checks the destination of the bucket `source`. Returns its description if it is in O3.
    ///
    /// # Errors
    /// Fails with the cause if the destination is unreachable, refuses the key or cannot store the source's versions.
    pub async fn probe(&self, rules: &om::SiteRules, source: &str, has_lock: bool) -> Result<Option<om::SitePeer>> {
        if rules.interval_ms != 0 {
            return match self
                .mirror(&om::ApplyMirror { bucket: Some(mirror_address(rules)), ..Default::default() })
                .await
            {
                Ok(reply) => reply.peer.map(Some).ok_or(Error::Unsupported),
                Err(error) if matches!(error.status(), 400 | 405 | 412 | 501) => {
                    Err(Error::invalid(format_args!("a mirror needs a bucket with directories in O3: {error}")))
                }
                Err(error) => Err(error),
            };
        }
        let bucket = Bucket::new(&self.store, &rules.destination);
        // Unlike a HEAD, this request gets the reason for a refusal.
        let is_versioned = Document::read(&bucket, "versioning").await?.texts("/Status").any(|it| it == "Enabled");
        let headers = bucket.request(Method::HEAD).fetch().await?.into_parts().0.headers;
        if !is_versioned {
            return Err(Error::invalid("its versioning is not enabled"));
        } else if has_lock && Document::read(&bucket, "object-lock").await?.texts("/ObjectLockEnabled").next().is_none()
        {
            return Err(Error::invalid("it has no object lock, which the source has"));
        } else if headers.contains_key(replica::OBJECT_COUNT) {
            return text(&headers, replica::PEER).and_then(replica::parse_peer).map(Some).ok_or(Error::Unsupported);
        }
        match Document::read(&bucket, "replication").await {
            Ok(own) if own.texts("/Destination/Bucket").any(|arn| arn.rsplit(':').next() == Some(source)) => {
                Err(Error::invalid(format_args!("it replicates to a bucket `{source}` itself, which would be a loop")))
            }
            // The key needs no permission for the destination's own rules.
            Err(error) if error.status() != 403 => Err(error),
            _ => Ok(None),
        }
    }

    /// Sends a step of a mirror's round.
    ///
    /// # Errors
    /// Fails if the mirror refuses the step or stays unreachable.
    pub async fn mirror(&self, step: &om::ApplyMirror) -> Result<om::MirrorReply> {
        self.store.retry(|| self.send_step(step, 0, stream::empty().boxed())).await
    }

    /// Sends a step that is followed by `length` bytes, which `open` returns for each attempt.
    ///
    /// # Errors
    /// Fails like [`Self::mirror`], or with the error of `open`.
    pub async fn mirror_file<F>(&self, step: &om::ApplyMirror, length: u64, open: impl Fn() -> F) -> Result<()>
    where
        F: Future<Output = Result<Chunks>>,
    {
        let attempt = || async {
            let _slot = self.limits.transfer_slot().await?;
            self.send_step(step, length, open().await?).await
        };
        self.store.retry(attempt).await.map(drop)
    }

    async fn send_step(&self, step: &om::ApplyMirror, length: u64, data: Chunks) -> Result<om::MirrorReply> {
        let bucket = Bucket::new(&self.store, step.bucket.as_ref().map_or("", |address| &address.bucket));
        let message = Bytes::from(step.encode_to_vec());
        let post = bucket.request(Method::POST).query(replica::MIRROR_RESOURCE, "");
        let post = post.header(replica::MIRROR_STEP, &replica::describe_step(&message))?;
        let (length, body) = (message.len() as u64 + length, stream::iter([Ok(message)]).chain(data).boxed());
        let response = post.upload(length, Body::Stream(self.limits.pace(body))).await?;
        if !response.headers().contains_key(replica::SUPPORTED) {
            return Err(Error::Unsupported);
        }
        om::MirrorReply::decode(self.store.collect(response.into_body()).await?).map_err(Error::invalid)
    }
}
