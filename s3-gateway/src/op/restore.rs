//! Reads the copy of an object that the other site has lost or verifies, and gives a lost object its data back.
//!
//! The data is encrypted again with the object's own keys and salts. The same plaintext then gives the same stored
//! bytes, so the object's metadata stays as it is, and the OM can check them against the lost blocks' checksums.

use std::collections::BTreeSet;
use std::ops::Range;
use std::pin::{Pin, pin};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use http_body_util::BodyExt;
use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::site::RANGE_LENGTH_MAX;
use ozone_client::upload::Sink;
use ozone_common::Error;
use ozone_encryption::{FrameEncryptor, FrameKey};
use ring::digest;

use super::{Backend, ObjectReader, ObjectWriter};
use crate::error::{S3Code, S3Result};
use crate::gateway::SiteService;
use crate::response::{ByteStream, Payload};

/// A stream whose chunks can be split at the ends of parts and segments.
struct Source<'a, S> {
    stream: Pin<&'a mut S>,
    rest: Bytes,
}

impl<S: Stream<Item = S3Result<Bytes>>> Source<'_, S> {
    /// Writes the next `length` bytes, as one encrypted segment if there is a `key`.
    async fn copy(&mut self, length: u64, key: Option<FrameKey>, writer: &mut impl Sink) -> S3Result<()> {
        let mut left = length;
        let mut encryptor = key.map(FrameEncryptor::new);
        while left != 0 {
            if self.rest.is_empty() {
                self.rest = self.stream.try_next().await?.ok_or(S3Code::IncompleteBody)?;
            }
            let mut chunk = self.rest.split_to(left.min(self.rest.len() as u64) as usize);
            left -= chunk.len() as u64;
            let Some(encryptor) = &mut encryptor else {
                writer.write(chunk).await?;
                continue;
            };
            while let Some(frame) = encryptor.next_frame(&mut chunk) {
                writer.write(frame).await?;
            }
        }
        match encryptor.and_then(FrameEncryptor::finish) {
            Some(last) => Ok(writer.write(last).await?),
            None => Ok(()),
        }
    }
}

impl<B: Backend> SiteService<B> {
    /// Returns the plaintext of a range of an object that has been looked up.
    pub(crate) async fn read_found(
        &self,
        ctx: &CallContext,
        address: &om::BucketAddress,
        found: &om::KeyFound,
        range: Range<u64>,
    ) -> Result<Payload, Error> {
        let flow = self.shared.memory.flow((range.end - range.start).min(self.shared.read_window())).await?;
        // A replica's writer may not look up the key, so only a lease gets the reader new tokens and locations.
        let ctx = ctx.renewed(self.shared.timeout());
        let mut reader = self.shared.client.leased_reader(&ctx, address, found, range)?;
        reader.set_window(flow.window());
        Ok(match reader.next().await? {
            Some(first) => Payload::Streaming { first, rest: Box::new(reader), flow: Box::new(flow) },
            None => Payload::Empty,
        })
    }

    /// Runs the step `read`.
    pub(crate) async fn read_copy(&self, ctx: &CallContext, step: om::ApplyMirror) -> Result<Payload, Error> {
        let address = step.bucket.clone().unwrap_or_default();
        let found = self.shared.client.apply_mirror(ctx, step).await?.found.unwrap_or_default();
        self.read_found(ctx, &address, &found, 0..found.info.as_ref().map_or(0, |info| info.length)).await
    }

    /// Reads and hashes a range of a copy. A failure of the read is part of the result.
    pub(super) async fn hash_range(
        &self,
        ctx: &CallContext,
        address: &om::BucketAddress,
        found: &om::KeyFound,
        om::ObjectRange { offset, length, .. }: &om::ObjectRange,
    ) -> Result<om::RangeHash, Error> {
        let is_valid = |end: &u64| *length <= RANGE_LENGTH_MAX && found.info.iter().any(|info| *end <= info.length);
        let end =
            offset.checked_add(*length).filter(is_valid).ok_or_else(|| Error::invalid("invalid range to hash"))?;
        let hash = async {
            let mut data = self.read_found(ctx, address, found, *offset..end).await?.into_data_stream();
            let mut hash = digest::Context::new(&digest::SHA256);
            while let Some(chunk) = data.try_next().await.map_err(|error| Error::internal(error.to_string()))? {
                hash.update(&chunk);
            }
            Ok::<_, Error>(Bytes::copy_from_slice(hash.finish().as_ref()))
        };
        Ok(match hash.await {
            Ok(sha256) => om::RangeHash { sha256, ..Default::default() },
            Err(error) => om::RangeHash { error: error.message, ..Default::default() },
        })
    }

    /// Runs the step `restore` with the object's plaintext.
    pub(crate) async fn restore(
        &self,
        ctx: &CallContext,
        step: om::ApplyMirror,
        data: impl Stream<Item = S3Result<Bytes>> + Send,
    ) -> S3Result<()> {
        let Some(found) = self.shared.client.apply_mirror(ctx, step.clone()).await?.found else { return Ok(()) };
        let om::KeyFound { info, segments, key_error, .. } = *found;
        key_error.map_or(Ok(()), |error| Err(Error::from(error)))?;
        let om::KeyInfo { length, generation, replication, parts, .. } = info.unwrap_or_default();
        let bucket = om::BucketInfo { address: step.bucket.clone(), replication, ..Default::default() };
        let _flow = self.shared.memory.flow(length.min(self.shared.write_window())).await?;
        let mut source = Source { stream: pin!(data), rest: Bytes::new() };
        let mut segments = segments.into_iter().filter(|segment| segment.length != 0);
        let lengths = if parts.is_empty() { vec![length] } else { parts.iter().map(|part| part.length).collect() };
        let mut copies = Vec::new();
        // Each part gets its own blocks.
        for mut left in lengths.into_iter().filter(|length| *length != 0) {
            let mut writer = self.shared.client.writer(&ctx.renewed(self.shared.timeout()), &bucket, None)?;
            while left != 0 {
                let segment = segments.next();
                let key = segment.as_ref().map(|segment| FrameKey::from_bytes(&segment.key)).transpose()?;
                let length = segment.map_or(left, |segment| segment.length.min(left));
                source.copy(length, key, &mut writer).await?;
                left -= length;
            }
            copies.push(writer.finish(&ctx.renewed(self.shared.timeout())).await?);
        }
        let grants: BTreeSet<u64> = copies.iter().flat_map(|copy| copy.grants.iter().copied()).collect();
        let blocks = copies.iter().flat_map(|copy| copy.blocks.iter().copied()).collect();
        let restored =
            om::RewriteKey { generation, blocks, grants: grants.into_iter().collect(), ..Default::default() };
        self.shared
            .client
            .apply_mirror(&ctx.renewed(self.shared.timeout()), om::ApplyMirror { restored: Some(restored), ..step })
            .await?;
        Ok(())
    }
}
