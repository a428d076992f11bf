//! Changes the replication of an existing key by copying its stored bytes to new blocks.

use std::collections::BTreeSet;

use bytes::Bytes;
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use super::{Written, with_replication};
use crate::client::Client;
use crate::context::CallContext;
use crate::read::{KeyReader, as_stored};

impl Client {
    /// Changes the replication of a key's current version. Returns `false` if the key already has this replication.
    ///
    /// The data is copied to new blocks, which replace the old ones in one step. The key keeps its metadata, tags,
    /// ACLs, owner, ETag, parts, encryption, modification time, generation and version ID. The deadline of `ctx`
    /// applies only to the lookup, so the copy can take any time.
    ///
    /// # Errors
    /// The key is unchanged after each of these errors:
    /// - `KeyChanged` or `KeyNotFound` if the key was written, renamed or deleted during the copy.
    /// - `LeaseHeld` if the key is open for writing.
    /// - `ObjectLocked` if the key is under retention or legal hold.
    /// - `NotAFile` if the key is a directory.
    /// - `QuotaExceeded` if the new replication needs more space than a quota allows.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # use ozone_common::Error;
    /// # async fn example(client: &Client, ctx: &CallContext, address: om::BucketAddress) -> Result<(), Error> {
    /// client.rewrite_key(ctx, &address, "logs/2024.tar".into(), "rs-6-3-1024k".parse()?).await?;
    /// # Ok(()) }
    /// ```
    pub async fn rewrite_key(
        &self,
        ctx: &CallContext,
        address: &om::BucketAddress,
        key: Bytes,
        replication: Replication,
    ) -> Result<bool, Error> {
        let bucket = Some(address.clone());
        let bucket_info = self.info_bucket(ctx, om::InfoBucket { address: bucket.clone() }).await?;
        let lookup = om::LookupKey {
            bucket: bucket.clone(),
            key: key.clone(),
            want_data: true,
            omit_keys: true,
            ..Default::default()
        };
        let found = as_stored(self.lookup_key(ctx, lookup).await?);
        let info = found.info.as_ref().ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
        let rejected =
            |code, reason| Error::new(code, format!("cannot rewrite `{}`: {reason}", String::from_utf8_lossy(&key)));
        if info.is_directory {
            return Err(rejected(ErrorCode::NotAFile, "it is a directory"));
        }
        if info.replication.parse::<Replication>()? == replication {
            return Ok(false);
        }
        if info.lease != 0 {
            return Err(rejected(ErrorCode::LeaseHeld, "it is open for writing"));
        }

        let step_context = || ctx.renewed(self.inner.tuning.step_timeout.duration());
        let mut source = Source { reader: self.reader(ctx, address, &found, 0..info.length)?, unread: Bytes::new() };
        let bucket_info = with_replication(bucket_info, Some(replication));
        // Each part gets its own blocks.
        let mut copies: Vec<Written> = Vec::new();
        for length in stored_part_lengths(info) {
            let mut writer = self.stored_writer(&step_context(), &bucket_info, Some(length))?;
            writer.use_blocks();
            while writer.length() < length {
                let bytes = source.next(length - writer.length()).await?;
                writer.write(bytes).await?;
            }
            writer.renew(&step_context());
            copies.push(writer.finish().await?);
        }
        // The old blocks may be the only copy, so verify the new ones from end to end before they replace them.
        if copies.iter().fold(0, |sum, copy| crc32c_combine(sum, copy.crc32c, copy.length)) != stored_crc32c(&found) {
            return Err(rejected(ErrorCode::ChecksumMismatch, "the copy does not have the key's checksum"));
        }

        let grants: BTreeSet<u64> = copies.iter().flat_map(|copy| copy.grants.iter().copied()).collect();
        let request = om::RewriteKey {
            bucket,
            key: key.clone(),
            generation: info.generation,
            replication: replication.to_string(),
            blocks: copies.iter().flat_map(|copy| copy.blocks.iter().copied()).collect(),
            grants: grants.into_iter().collect(),
        };
        // `copies` keeps the grants alive until the commit returns.
        self.commit_rewrite(&step_context(), request).await?;
        Ok(true)
    }
}

/// Returns the CRC32C of a key's stored bytes without reading them. `found` must be the result of a lookup of the whole
/// key with `want_data`. For an encrypted key, this is the checksum of the ciphertext.
pub fn stored_crc32c(found: &om::KeyFound) -> u32 {
    let blocks = found.blocks.iter().filter_map(|located| located.block);
    blocks.fold(crc32c(&found.inline), |sum, block| crc32c_combine(sum, block.crc32c, block.length))
}

/// Returns the stored length of each part. A key without parts counts as one part.
fn stored_part_lengths(info: &om::KeyInfo) -> Vec<u64> {
    match &info.parts[..] {
        [] => vec![info.length],
        parts => parts.iter().map(|part| part.length + part.overhead).collect(),
    }
}

/// A reader whose chunks can be split at the ends of parts.
struct Source {
    reader: KeyReader,
    unread: Bytes,
}

impl Source {
    /// Returns the next bytes, at most `length_max` of them.
    async fn next(&mut self, length_max: u64) -> Result<Bytes, Error> {
        if self.unread.is_empty() {
            let next = self.reader.next().await?;
            self.unread = next.ok_or_else(|| Error::internal("the key's data is shorter than its parts"))?;
        }
        Ok(self.unread.split_to(self.unread.len().min(usize::try_from(length_max).unwrap_or(usize::MAX))))
    }
}
