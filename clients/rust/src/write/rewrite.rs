//! Changes the replication of an existing key, or encrypts it, by copying its stored bytes to new blocks.

use std::collections::BTreeSet;

use bytes::Bytes;
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::checksum::combined_crc32c;
use ozone_proto::common::v1::Durability;
use ozone_proto::om::v1 as om;
use tokio::time::Instant;

use super::encrypt::Cipher;
use super::{Hold, Written};
use crate::client::Client;
use crate::context::CallContext;
use crate::read::{KeyReader, as_stored};
use crate::worker::Pacer;

/// LIMIT: the number of bytes that a background copy reads ahead.
const PACED_WINDOW: u64 = 2 << 20;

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
        let lookup = om::LookupKey {
            bucket: Some(address.clone()),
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
            // A pending conversion must not change the number of replicas that the caller has just chosen.
            if replication.scheme().is_none() && info.storage.as_ref().is_some_and(|storage| !storage.target.is_empty())
            {
                let change = Some(om::set_storage::Change::Replicas(replication.replicas() as u32));
                self.set_storage(ctx, om::SetStorage { bucket: Some(address.clone()), path: key, change }).await?;
            }
            return Ok(false);
        }
        if info.lease != 0 {
            return Err(rejected(ErrorCode::LeaseHeld, "it is open for writing"));
        }

        let (request, _holds) = self.copy_stored(ctx, address, &found, replication, None).await?;
        let request = om::RewriteKey { key: key.clone(), ..request };
        self.commit_rewrite(&ctx.renewed(self.inner.tuning.step_timeout.duration()), request).await?;
        Ok(true)
    }

    /// Copies the stored bytes of a version to new blocks, and verifies them. Returns the request that commits the copy,
    /// and the holds to keep until that commit returns.
    ///
    /// A copy for leased `work` is paced. It fails if it cannot write shards, because replicas would only be
    /// queued for another rewrite. It encrypts the bytes if that is the reason for the work.
    pub(crate) async fn copy_stored(
        &self,
        ctx: &CallContext,
        address: &om::BucketAddress,
        found: &om::KeyFound,
        replication: Replication,
        work: Option<(&om::WorkItem, &Pacer)>,
    ) -> Result<(om::RewriteKey, Vec<Hold>), Error> {
        let info = found.info.as_ref().ok_or_else(|| Error::internal("the OM's lookup response has no key info"))?;
        let step_context = || ctx.renewed(self.inner.tuning.step_timeout.duration());
        let mut reader = self.reader(ctx, address, found, 0..info.length)?;
        if let Some((item, _)) = work {
            reader.set_window(PACED_WINDOW);
            reader.set_work(om::LookupWork { id: item.id.clone() });
        }
        let pacer = || work.map(|(_, pacer)| pacer).filter(|pacer| pacer.has_limit());
        let to_encrypt = work.map(|(item, _)| item).filter(|item| item.reason() == om::WorkReason::Encryption);
        let mut encryption = None;
        let mut copied_crc32c = 0;
        let mut source = Source { reader, unread: Bytes::new() };
        // Each part gets its own blocks.
        let mut copies: Vec<Written> = Vec::new();
        for length in stored_part_lengths(info) {
            // The old blocks have reached the disks even if the bucket acknowledges writes from memory.
            let mut writer = self.continuing_writer(&step_context(), replication, Durability::Disk);
            writer.allows_fallback = work.is_none();
            if let Some(item) = to_encrypt {
                writer.cipher = Cipher::for_work(item, encryption.take());
            }
            while writer.length() < length {
                let started = Instant::now();
                let bytes = source.next(length - writer.length()).await?;
                let count = bytes.len();
                writer.write(bytes).await?;
                if let Some(pacer) = pacer() {
                    // The step includes the write. A full window would reach the disks as one burst.
                    writer.drain().await;
                    pacer.after_step(count, started.elapsed()).await;
                }
            }
            writer.renew(&step_context());
            let started = Instant::now();
            let copy = writer.finish().await?;
            encryption = copy.hold.content.encryption().cloned();
            let part_crc32c = copy.hold.content.plaintext_crc32c().unwrap_or(copy.crc32c);
            copied_crc32c = crc32c_combine(copied_crc32c, part_crc32c, copy.length);
            copies.push(copy);
            if let Some(pacer) = pacer() {
                pacer.after_step(0, started.elapsed()).await;
            }
        }
        // The old blocks may be the only copy, so verify the new ones from end to end before they replace them.
        if copied_crc32c != stored_crc32c(found) {
            return Err(Error::new(
                ErrorCode::ChecksumMismatch,
                "rewrite failed: the copy does not have the key's checksum",
            ));
        }

        let grants: BTreeSet<u64> = copies.iter().flat_map(|copy| copy.grants.iter().copied()).collect();
        let request = om::RewriteKey {
            bucket: Some(address.clone()),
            key: info.key.clone(),
            generation: info.generation,
            replication: replication.to_string(),
            blocks: copies.iter().flat_map(|copy| copy.blocks.iter().copied()).collect(),
            grants: grants.into_iter().collect(),
            work: work.and_then(|(item, _)| item.id.clone()),
            encryption,
            segments: copies.iter().flat_map(|copy| copy.hold.content.segments()).cloned().collect(),
        };
        Ok((request, copies.into_iter().map(|copy| copy.hold).collect()))
    }
}

/// Returns the CRC32C of a key's stored bytes without reading them. `found` must be the result of a lookup of the whole
/// key with `want_data`. For an encrypted key, this is the checksum of the ciphertext.
pub fn stored_crc32c(found: &om::KeyFound) -> u32 {
    match found.blocks.is_empty() {
        true => crc32c(&found.inline),
        false => combined_crc32c(found.blocks.iter().filter_map(|located| located.block)),
    }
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
