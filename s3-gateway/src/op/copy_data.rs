//! Gives the object or part that a copy creates its data, as [`ozone_client::copy`] plans it.
//!
//! The response is the same whether blocks are shared or copied. Shared blocks are therefore still read if the source
//! lacks the MD5 or the checksum of exactly the copied bytes.

use std::ops::Range;

use bytes::Bytes;
use ozone_client::Written;
use ozone_client::copy::{Plan, Target, must_copy};
use ozone_client::proto::om::v1 as om;
use ozone_client::upload::Upload;
use ozone_common::Error;
use ozone_s3::upload::DataDigests;

use super::ObjectRef;
use super::backend::{Backend, ObjectReader};
use super::copy::ResolvedSource;
use super::put::StoredBody;
use crate::body::{Algorithm, Checksum, DigestOptions, Digester, Digests};
use crate::encryption::{EncryptingWriter, EncryptionKey, PlaintextReader, stored_length};
use crate::error::S3Result;
use crate::gateway::ObjectService;

/// The data of one CopyObject or UploadPartCopy.
pub(super) struct DataCopy<'a> {
    pub source: &'a ResolvedSource,
    pub range: Range<u64>,
    pub destination: &'a ObjectRef,
    /// The commit without its data, for the OM to check before any byte is read.
    pub commit: om::authorize::Op,
    pub bucket: &'a om::BucketInfo,
    /// The algorithm of the copy's checksum.
    pub algorithm: Algorithm,
    /// The copy's key, if it is encrypted.
    pub key: Option<&'a EncryptionKey>,
}

/// Returns the stored digests that cover exactly `range`: those of the whole object, or of one part.
fn stored_digests(found: &om::KeyFound, range: &Range<u64>, algorithm: Algorithm) -> Digests {
    let mut known = Digests::default();
    let mut add = |md5: &[u8], checksum: Option<&om::Checksum>| {
        let checksum = checksum.filter(|sum| sum.algorithm == algorithm as u32 && !sum.composite);
        known.md5 = known.md5.or_else(|| md5.try_into().ok());
        known.stored = known.stored.or_else(|| Checksum::new(algorithm, &checksum?.value));
    };
    let Some(info) = &found.info else { return Digests::default() };
    if let Some(meta) = info.meta.as_ref().filter(|_| *range == (0..info.length)) {
        let is_md5 = meta.etag_parts == 0 && !found.has_foreign_etag;
        add(if is_md5 { &meta.etag_md5 } else { &[] }, meta.checksum.as_ref());
    }
    let mut end = 0;
    for part in &info.parts {
        let start = part.offset.max(end);
        end = start + part.length;
        if *range == (start..end) {
            add(&part.md5, part.checksum.as_ref());
        }
    }
    known
}

/// Returns the digests that a copy with `plan` need not compute.
fn known_digests(copy: &DataCopy<'_>, plan: &Plan) -> Digests {
    let known = stored_digests(&copy.source.found, &copy.range, copy.algorithm);
    let crc32c = plan.crc32c.filter(|_| copy.algorithm == Algorithm::Crc32c && plan.range == copy.range);
    Digests { stored: known.stored.or_else(|| Checksum::new(copy.algorithm, &crc32c?.to_be_bytes())), ..known }
}

impl<B: Backend> ObjectService<B> {
    /// Stores the data of a copy, and passes it to `commit`. If the OM refuses to share the blocks, because the source
    /// has changed, `commit` is called again with a copy of the bytes.
    ///
    /// # Errors
    /// The errors of the upload, the reader, the writer and `commit`.
    pub(super) async fn copy_data<T, F: Future<Output = S3Result<T>>>(
        &self,
        copy: &DataCopy<'_>,
        commit: impl Fn(StoredBody<B>) -> F,
    ) -> S3Result<T> {
        let is_part = matches!(copy.commit, om::authorize::Op::CommitPart(_));
        let target = Target { bucket: copy.bucket, is_encrypted: copy.key.is_some(), is_part };
        if let Some(plan) = Plan::new(&copy.source.found, &copy.range, target) {
            match commit(self.store_shared(copy, plan).await?).await {
                Err(error) if error.cause.as_deref().is_some_and(must_copy) => {}
                committed => return committed,
            }
        }
        commit(Box::pin(self.store_copied(copy)).await?).await
    }

    /// Writes all bytes of the copy.
    async fn store_copied(&self, copy: &DataCopy<'_>) -> S3Result<StoredBody<B>> {
        let length = copy.range.end - copy.range.start;
        let mut upload = self.admit_copy(copy, length).await?;
        let _reservation = self.shared.reserve_copy(length, length).await?;
        let mut digester = self.missing_digests(copy, Digests::default());
        let (written, salt) = self.write_range(copy, copy.range.clone(), &mut upload, &mut digester).await?;
        let digests = digester.finish().await?.to_store()?;
        let overhead = written.length - length;
        Ok(StoredBody { upload: Some(upload), written, digests, client_checksum: None, salt, overhead, length })
    }

    /// Shares the blocks of `plan`. If they are the whole range and its digests are known, this makes no call.
    async fn store_shared(&self, copy: &DataCopy<'_>, plan: Plan) -> S3Result<StoredBody<B>> {
        let known = known_digests(copy, &plan);
        let range = plan.range.clone();
        let (written, salt, overhead) = self.shared_blocks(copy, plan)?;
        let (upload, written, digests) = match known.md5.zip(known.stored).filter(|_| range == copy.range) {
            Some((md5, checksum)) => (None, written, DataDigests { md5, checksum }),
            None => {
                let (upload, written, digests) = Box::pin(self.complete_shared(copy, range, written, known)).await?;
                (Some(upload), written, digests)
            }
        };
        let length = copy.range.end - copy.range.start;
        Ok(StoredBody { upload, written, digests, client_checksum: None, salt, overhead, length })
    }

    /// Returns the blocks of `plan` as data to commit, with the salt of its first segment and its encryption overhead.
    fn shared_blocks(&self, copy: &DataCopy<'_>, mut plan: Plan) -> Result<(Written, Bytes, u64), Error> {
        let ResolvedSource { source, object, lock, .. } = copy.source;
        let mut segments = std::mem::take(&mut plan.segments);
        if let Some((from, to)) = lock.as_ref().zip(copy.key) {
            self.keyring.wrap_segments(&mut segments, from, to)?;
        }
        let salt = segments.first().map(|segment| segment.salt.clone()).unwrap_or_default();
        let overhead = segments.iter().map(|segment| stored_length(segment.length) - segment.length).sum();
        let name = om::SharedBlocks {
            bucket: Some(object.address()),
            key: object.key.clone(),
            version: source.version.clone(),
            judged: object.ctx.is_judged,
            ..Default::default()
        };
        Ok((plan.into_written(name, copy.key.map(|key| (key.encryption.clone(), segments))), salt, overhead))
    }

    /// Writes the bytes before and after the `shared` range, which `blocks` contain, and computes the missing digests.
    /// An encrypted copy has no such bytes, because it is a whole object or a single segment.
    async fn complete_shared(
        &self,
        copy: &DataCopy<'_>,
        shared: Range<u64>,
        blocks: Written,
        known: Digests,
    ) -> S3Result<(Upload<B>, Written, DataDigests)> {
        let length = copy.range.end - copy.range.start;
        let copied = length - (shared.end - shared.start);
        let mut upload = self.admit_copy(copy, copied).await?;
        let _reservation = self.shared.reserve_copy(length, copied).await?;
        let mut digester = self.missing_digests(copy, known);
        let (head, tail) = (copy.range.start..shared.start, shared.end..copy.range.end);
        let mut pieces = Vec::new();
        if !head.is_empty() {
            pieces.push(self.write_range(copy, head, &mut upload, &mut digester).await?.0);
        }
        if known.md5.is_none() || known.stored.is_none() {
            self.read_range(copy, shared, &mut digester, None).await?;
        }
        pieces.push(blocks);
        if !tail.is_empty() {
            pieces.push(self.write_range(copy, tail, &mut upload, &mut digester).await?.0);
        }
        let computed = digester.finish().await?;
        let digests = Digests { md5: known.md5.or(computed.md5), stored: known.stored.or(computed.stored), ..known };
        Ok((upload, Written::join(&pieces)?, digests.to_store()?))
    }

    /// Checks that the OM would accept the copy, and waits for datanodes if it writes bytes.
    async fn admit_copy(&self, copy: &DataCopy<'_>, written_length: u64) -> S3Result<Upload<B>> {
        let ctx = copy.destination.ctx.renewed(self.shared.timeout());
        let length = Some(copy.range.end - copy.range.start);
        let upload = self.uploads.begin(&self.shared.client, &ctx, copy.commit.clone(), length).await?;
        if written_length != 0 {
            self.shared.client.await_placement(&ctx, copy.bucket, Some(written_length)).await?;
        }
        Ok(upload)
    }

    fn missing_digests(&self, copy: &DataCopy<'_>, known: Digests) -> Digester {
        let stored = known.stored.is_none().then_some(copy.algorithm);
        Digester::new(DigestOptions { md5: known.md5.is_none(), stored, ..Default::default() }, self.shared.md5.clone())
    }

    /// Hashes `range` of the source and writes it to new blocks. Also returns the salt with which it is encrypted.
    async fn write_range(
        &self,
        copy: &DataCopy<'_>,
        range: Range<u64>,
        upload: &mut Upload<B>,
        digester: &mut Digester,
    ) -> S3Result<(Written, Bytes)> {
        let ctx = || copy.destination.ctx.renewed(self.shared.timeout());
        let (mut writer, salt) = self.open_writer(&ctx(), copy.bucket, Some(range.end - range.start), copy.key)?;
        self.read_range(copy, range, digester, Some((upload, &mut writer))).await?;
        Ok((writer.finish(&ctx()).await?, salt))
    }

    /// Passes `range` of the source to `digester`, and to the writer if there is one.
    async fn read_range(
        &self,
        copy: &DataCopy<'_>,
        range: Range<u64>,
        digester: &mut Digester,
        mut output: Option<(&mut Upload<B>, &mut EncryptingWriter<B::Writer>)>,
    ) -> Result<(), Error> {
        let ResolvedSource { object, found, lock, .. } = copy.source;
        let ctx = object.ctx.renewed(self.shared.timeout());
        let (start, length) = (digester.length(), range.end - range.start);
        let mut reader = PlaintextReader::new(found, lock.as_ref(), range, |found, range| {
            self.shared.client.leased_reader(&ctx, &object.address(), found, range)
        })?;
        while let Some(bytes) = reader.next().await? {
            digester.ready().await?;
            digester.push(&bytes);
            if let Some((upload, writer)) = &mut output {
                upload.write(*writer, bytes).await?;
            }
        }
        match digester.length() - start {
            read if read == length => Ok(()),
            read => Err(Error::internal(format!("the copy source ended after {read} of {length} bytes"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::ErrorCode;

    use super::*;
    use crate::op::test_support::{Fixture, call};

    #[test]
    fn reuses_only_the_digests_of_exactly_the_copied_bytes() {
        let crc = |value| Some(om::Checksum::from_crc32c(value));
        let part = |offset, length, id: u8| om::PartInfo {
            offset,
            length,
            md5: vec![id; 16].into(),
            checksum: crc(id.into()),
            ..Default::default()
        };
        let object = |etag_parts, composite, has_foreign_etag, parts: &[om::PartInfo]| {
            let checksum = crc(9).map(|sum| om::Checksum { composite, ..sum });
            let meta = om::ObjectMeta { etag_md5: vec![9; 16].into(), etag_parts, checksum, ..Default::default() };
            let info = om::KeyInfo { length: 10, meta: Some(meta), parts: parts.to_vec(), ..Default::default() };
            om::KeyFound { info: Some(info), has_foreign_etag, ..Default::default() }
        };
        let last_parts = [part(3, 2, 2), part(0, 5, 3)];
        for (found, range, md5, checksum) in [
            (object(0, false, false, &[]), 0..10, Some(9), Some(9)),
            (object(0, false, false, &[]), 0..9, None, None),
            (object(0, false, true, &[]), 0..10, None, Some(9)),
            (object(3, false, false, &last_parts), 0..10, None, Some(9)),
            (object(3, true, false, &last_parts), 0..10, None, None),
            (object(3, true, true, &last_parts), 3..5, Some(2), Some(2)),
            (object(3, true, false, &last_parts), 5..10, Some(3), Some(3)),
            (object(3, true, false, &last_parts), 0..5, None, None),
            (object(3, true, false, &last_parts), 3..10, None, None),
            (object(1, true, false, &[part(0, 10, 1)]), 0..10, Some(1), Some(1)),
        ] {
            let known = stored_digests(&found, &range, Algorithm::Crc32c);
            let actual = (known.md5.map(|md5| md5[0]), known.stored.map(|sum| sum.value()[3]));
            assert_eq!(actual, (md5, checksum), "{range:?} of {found:?}");
            assert_eq!(stored_digests(&found, &range, Algorithm::Crc32).stored, None);
        }
    }

    #[tokio::test]
    async fn copies_the_bytes_if_the_source_changes_before_the_commit() {
        let fixture = Fixture::new().await;
        let data = "data".repeat(1 << 19);
        let etag = fixture.send(call("PUT", "/bucket/source").body(data.clone())).await.ok().etag();
        {
            let mut state = fixture.backend.state.lock();
            state.is_shareable = true;
            state.fail_commit = Some(Error::new(ErrorCode::SourceChanged, "it has other blocks now"));
            state.calls.clear();
        }
        let copied = fixture.send(call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/source")).await.ok();
        assert_eq!(copied.text("CopyObjectResult", "ETag"), etag);
        // The attempt to share has made only its commit.
        let calls = fixture.backend.state.lock().calls.clone();
        assert_eq!(["lookup_key", "commit_key", "authorize", "reader"].map(|name| calls[name]), [1, 2, 1, 1]);
        assert_eq!(fixture.send(call("GET", "/bucket/copy")).await.ok().body, data);
    }
}
