//! The source of a copy: one version of an object, which stays readable while it is copied.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::om::v1 as om;

use super::checksum;
use super::plan::{Plan, Target};
use crate::client::Client;
use crate::context::CallContext;
use crate::read::{KeyReader, ReadLease, check_readable};
use crate::write::Written;

/// One version of an object that is to be copied. It stays readable until this is dropped, for at most
/// `om.read_lease_max` after the object is overwritten or deleted. Clones are cheap.
#[derive(Clone)]
pub struct Source {
    version: Arc<Version>,
    may_share: bool,
}

struct Version {
    client: Client,
    bucket: om::BucketAddress,
    key: Bytes,
    /// The version ID that the lookup named. Naming one needs another permission than reading the latest version.
    named_id: String,
    info: om::KeyInfo,
    found: om::KeyFound,
    lease: Arc<ReadLease>,
}

impl Client {
    /// Looks up the source of a copy. `lookup` needs only the bucket, the key and optionally a version.
    ///
    /// # Errors
    /// The errors of [`Client::lookup_key`] and [`Source::new`].
    ///
    /// # Examples
    /// See [`Client::copy_key`].
    pub async fn copy_source(&self, ctx: &CallContext, lookup: om::LookupKey) -> Result<Source, Error> {
        let lookup = om::LookupKey { want_data: true, ..lookup };
        Source::new(self, &lookup, self.lookup_key(ctx, lookup.clone()).await?)
    }
}

impl Source {
    /// Creates a source from a `lookup` with `want_data` and its fresh result, which must cover the bytes to copy.
    ///
    /// # Errors
    /// The errors of [`check_readable`], if the object is encrypted.
    pub fn new(client: &Client, lookup: &om::LookupKey, found: om::KeyFound) -> Result<Self, Error> {
        check_readable(&found)?;
        let info = found.info.clone().ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
        let version = Version {
            client: client.clone(),
            bucket: lookup.bucket.clone().unwrap_or_default(),
            key: lookup.key.clone(),
            named_id: lookup.version.clone(),
            lease: client.lease(&found, 0..info.length),
            info,
            found,
        };
        Ok(Self { version: Arc::new(version), may_share: true })
    }

    /// Returns the object's length and metadata.
    pub fn info(&self) -> &om::KeyInfo {
        &self.version.info
    }

    /// Returns the address under which the object's bucket was looked up.
    pub fn bucket(&self) -> &om::BucketAddress {
        &self.version.bucket
    }

    /// Makes copies write all bytes again, so that they have their own blocks and, if encrypted, new ciphertext.
    pub fn without_sharing(self) -> Self {
        Self { may_share: false, ..self }
    }

    /// Returns whether another store may have asserted the ETag, which then need not be the MD5 of the data.
    pub fn has_foreign_etag(&self) -> bool {
        self.version.found.has_foreign_etag
    }

    /// Returns a reader for `range`. The first byte has the timeout of one step, whatever the deadline of `ctx` is.
    ///
    /// # Errors
    /// The same as [`Client::reader`].
    pub fn reader(&self, ctx: &CallContext, range: Range<u64>) -> Result<KeyReader, Error> {
        let Version { client, bucket, found, lease, .. } = &*self.version;
        let ctx = ctx.renewed(client.inner.tuning.step_timeout.duration());
        client.leased_reader(&ctx, bucket, found, range, lease.clone())
    }

    /// Returns the blocks of `range` that a commit by `writer` can share, and the bytes that they contain. `keys` names
    /// the copy, for the OM to wrap the keys of encrypted segments.
    pub(crate) async fn share(
        &self,
        (writer, ctx): (&Client, &CallContext),
        range: &Range<u64>,
        target: Target<'_>,
        keys: om::IssueSegmentKeys,
    ) -> Result<Option<(Range<u64>, Written)>, Error> {
        let Version { client, bucket, key, named_id, found, .. } = &*self.version;
        // Another client may be connected to another cluster, in which the same block IDs have other data.
        if !self.may_share || !Arc::ptr_eq(&client.inner, &writer.inner) {
            return Ok(None);
        }
        let Some(mut plan) = Plan::new(found, range, target) else { return Ok(None) };
        let mut wrapped = None;
        if target.is_encrypted {
            let request = om::IssueSegmentKeys { shared: std::mem::take(&mut plan.segments), ..keys };
            let om::SegmentKeys { encryption, shared, .. } = writer.issue_segment_keys(ctx, request).await?;
            // The bucket may have lost its default encryption.
            let Some(encryption) = encryption else { return Ok(None) };
            wrapped = Some((encryption, shared));
            // A copy of the whole object inherits whichever checksum it has.
            if plan.range != (0..self.info().length) {
                plan.crc32c = Some(checksum::of_range(ctx, self, found, plan.range.clone()).await?);
            }
        }
        let name = om::SharedBlocks {
            bucket: Some(bucket.clone()),
            key: key.clone(),
            version: named_id.clone(),
            ..Default::default()
        };
        Ok(Some((plan.range.clone(), plan.into_written(name, wrapped))))
    }
}
