//! Copies a whole object to a key.

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::om::v1 as om;

use super::plan::{Target, must_copy};
use super::source::Source;
use crate::client::Client;
use crate::context::CallContext;
use crate::upload::Uploads;

impl Client {
    /// Copies `source` and commits the copy. It shares the source's blocks if it can, and otherwise writes the bytes.
    ///
    /// `request` has the new key's name, metadata and conditions. `bucket` comes from [`Client::info_bucket`], and must
    /// pass through [`with_replication`](crate::write::with_replication) if the metadata names a replication.
    /// `progress` receives the number of further bytes that are done. Each step of a long copy has its own timeout.
    ///
    /// # Errors
    /// The errors of [`Client::commit_key`], of reading the source and of writing the copy.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// use ozone_client::copy::{Inherit, inherited_meta};
    ///
    /// # async fn example(client: &Client, ctx: &CallContext, to: om::BucketInfo) -> Result<(), ozone_common::Error> {
    /// let lookup = om::LookupKey { bucket: to.address.clone(), key: "draft".into(), ..Default::default() };
    /// let source = client.copy_source(ctx, lookup).await?;
    /// let meta = Some(inherited_meta(source.info(), Inherit::ALL)?);
    /// let request = om::CommitKey { bucket: to.address.clone(), key: "final".into(), meta, ..Default::default() };
    /// client.copy_key(ctx, &source, &to, request, |_| {}).await?;
    /// # Ok(()) }
    /// ```
    pub async fn copy_key(
        &self,
        ctx: &CallContext,
        source: &Source,
        bucket: &om::BucketInfo,
        mut request: om::CommitKey,
        mut progress: impl FnMut(u64) + Send,
    ) -> Result<om::KeyCommitted, Error> {
        let step = || ctx.renewed(self.inner.tuning.step_timeout.duration());
        let length = source.info().length;
        let mut first = ctx.clone();
        // Nothing marks the copy's ETag as foreign, so later copies would take it for an MD5.
        let claims_md5 = |meta: &&mut om::ObjectMeta| meta.etag_parts == 0 && !meta.etag_md5.is_empty();
        if let Some(meta) = request.meta.as_mut().filter(claims_md5).filter(|_| source.has_foreign_etag()) {
            meta.etag_md5 = read_md5(ctx, source).await?;
            first = step();
        }
        if let Some(committed) = self.share_key(&first, source, bucket, request.clone()).await? {
            progress(length);
            return Ok(committed);
        }
        let commit = om::authorize::Op::CommitKey(request.clone());
        let mut upload = Uploads::default().begin(self, &first, commit, Some(length)).await?;
        let mut writer = match request.meta.as_ref().and_then(|meta| meta.encryption.as_ref()) {
            Some(encryption) => self.part_writer(&first, bucket, Some(encryption), Some(length))?,
            None => self.writer(&first, bucket, Some(length))?,
        };
        let mut reader = source.reader(ctx, 0..length)?;
        while let Some(bytes) = reader.next().await? {
            let count = bytes.len() as u64;
            upload.write(&mut writer, bytes).await?;
            progress(count);
        }
        writer.renew(&step());
        let (request, _hold) = writer.finish().await?.into_commit(request);
        let committed = self.commit_key(&step(), request).await;
        upload.finish(committed.as_ref().err());
        committed
    }

    /// Commits a copy that shares all blocks of `source`. Returns `None` if the bytes must be copied instead. This is
    /// the first step of [`Client::copy_key`], for a gateway that streams data within its own limits.
    ///
    /// # Errors
    /// The errors of [`Client::commit_key`] and [`Client::issue_segment_keys`].
    #[doc(hidden)]
    pub async fn share_key(
        &self,
        ctx: &CallContext,
        source: &Source,
        bucket: &om::BucketInfo,
        request: om::CommitKey,
    ) -> Result<Option<om::KeyCommitted>, Error> {
        let whole = 0..source.info().length;
        let encryption = request.meta.as_ref().and_then(|meta| meta.encryption.clone());
        let target = Target { bucket, is_encrypted: bucket.is_encrypted || encryption.is_some(), is_part: false };
        let keys = om::IssueSegmentKeys { bucket: request.bucket.clone(), encryption, ..Default::default() };
        let shared = source.share((self, ctx), &whole, target, keys).await?;
        let Some((_, written)) = shared.filter(|(range, _)| *range == whole) else { return Ok(None) };
        let (request, _hold) = written.into_commit(request);
        match self.commit_key(ctx, request).await {
            Err(error) if must_copy(&error) => Ok(None),
            committed => committed.map(Some),
        }
    }
}

/// Reads `source`, and returns the MD5 of its data.
async fn read_md5(ctx: &CallContext, source: &Source) -> Result<Bytes, Error> {
    let mut reader = source.reader(ctx, 0..source.info().length)?;
    let mut md5 = ozone_md5::Context::default();
    while let Some(bytes) = reader.next().await? {
        let hashing = tokio::task::spawn_blocking(move || {
            md5.update(&bytes);
            md5
        });
        md5 =
            hashing.await.map_err(|error| Error::internal(format!("failed to hash the source of a copy: {error}")))?;
    }
    Ok(Bytes::copy_from_slice(&md5.finish()))
}
