//! Writes a file that can be read while it is open. Each sync makes the data written so far visible.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::om::v1 as om;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::call_state::CallState;
use super::encrypt::FileKeys;
use super::file_copy::SharedRange;
use super::merge::{self, Schedule};
use super::tail::Tail;
use super::{KeyWriter, Unsynced, Written};
use crate::client::{Client, Inner};
use crate::context::CallContext;
use crate::read::decrypt::encryption_of;

/// Timeout of each step. The file itself can stay open indefinitely.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between lease renewals: a third of the time after which another writer may take over the lease.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);

/// Renews the file leases of `holder` periodically, until `stop` is cancelled or the client is dropped.
async fn run_lease_renewal(inner: Weak<Inner>, holder: String, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RENEWAL_INTERVAL) => {}
        }
        let Some(client) = inner.upgrade().map(|inner| Client { inner, user: None }) else { return };
        let request = om::RenewLease { holder: holder.clone() };
        if let Err(error) =
            client.renew_lease(&CallContext::new("lease renewal", None, RENEWAL_INTERVAL), request).await
        {
            tracing::warn!(%error, "failed to renew the lease of an open file; retrying");
        }
    }
}

/// Appends to an open file, which other clients can read meanwhile.
///
/// Get one from [`FileSystem::create`](crate::fs::FileSystem::create) or
/// [`FileSystem::append`](crate::fs::FileSystem::append). [`FileWriter::sync`] makes the data written so far durable
/// and visible. If the writer is dropped before [`FileWriter::close`] succeeds, the file is closed with the data of its
/// last sync.
///
/// # Examples
/// ```no_run
/// # use ozone_client::{CallContext, fs::FileSystem};
/// # async fn example(fs: &FileSystem, ctx: &CallContext) -> Result<(), ozone_common::Error> {
/// let mut writer = fs.append(ctx, &fs.find("/analytics/events/wal")?).await?;
/// writer.write("first record\n".into()).await?;
/// writer.sync().await?; // Readers now see the first record.
/// writer.write("second record\n".into()).await?;
/// writer.close().await?;
/// # Ok(()) }
/// ```
pub struct FileWriter {
    pub(super) client: Client,
    pub(super) ctx: CallContext,
    pub(super) bucket: om::BucketInfo,
    /// The id of the file lease, or 0 once the file is closed.
    lease: u64,
    /// Number of bytes that are visible to readers. It is 0 for an inline file, whose bytes must be written again.
    synced: u64,
    /// The file's inline bytes, until the first append writes them again.
    pub(super) inline: Bytes,
    /// The next commit replaces the file's contents instead of appending to them.
    is_replacing: bool,
    epoch: u64,
    /// The id passed to [`FileWriter::close_concat`], or 0.
    concat: u64,
    /// See [`FileWriter::set_time_at_close`].
    sets_time_at_close: bool,
    crc_format: Option<om::CrcFormat>,
    pub(super) keys: FileKeys,
    /// The data since the last sync that precedes the data of `writer`, if it includes shared blocks.
    pub(super) shared: Option<Box<SharedRange>>,
    pub(super) writer: Option<KeyWriter>,
    is_narrow: bool,
    pub(super) tail: Tail,
    /// The name under which the lease is held. If it is unknown, blocks are merged only from `tail`.
    holder: Option<String>,
    merge_schedule: Schedule,
    pub(super) calls: CallState,
    /// Stops the lease renewal on drop. It is `None` if another client holds and renews the lease.
    renewal: Option<DropGuard>,
}

/// The last blocks of a file, which a commit replaces with a copy that may have new bytes after it.
#[derive(Clone, Copy)]
pub(super) struct ReplacedTail {
    blocks: u32,
    length: u64,
    /// The CRC32C of the new bytes, if there are any and the file is encrypted.
    added_crc32c: Option<u32>,
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        let (true, Some(renewal), Ok(runtime)) = (self.lease != 0, self.renewal.take(), Handle::try_current()) else {
            return;
        };
        // Identify the file by its lease, because the path may refer to another writer's file by now.
        let request = om::SyncFile {
            bucket: self.bucket.address.clone(),
            lease: self.lease,
            close: true,
            ..om::SyncFile::default()
        };
        let client = self.client.clone();
        let ctx = self.ctx.clone();
        runtime.spawn(async move {
            // Retry until the OM responds, because the file would otherwise stay open until its lease expires.
            while let Err(error) = client.sync_file(&ctx.renewed(STEP_TIMEOUT), request.clone()).await {
                match error.retry {
                    RetryClass::Never => {
                        if error.code != ErrorCode::LeaseEnded {
                            tracing::warn!(
                                %error,
                                "failed to close the file of a dropped writer; it stays open until its lease expires"
                            );
                        }
                        break;
                    }
                    _ => tokio::time::sleep(Duration::from_secs(1)).await,
                }
            }
            drop(renewal);
        });
    }
}

/// Returns the bucket properties with which to append to a file that has its own `replication`.
///
/// If that differs from the bucket's replication, inline data is disabled, because the OM may have too few members to
/// provide the same redundancy.
pub fn with_replication(bucket: om::BucketInfo, replication: Option<Replication>) -> om::BucketInfo {
    match replication.map(|replication| replication.to_string()) {
        Some(replication) if replication != bucket.replication => {
            om::BucketInfo { replication, inline_max: 0, ..bucket }
        }
        _ => bucket,
    }
}

impl Client {
    /// Opens a file as `request` specifies and returns a writer for it. This client holds and renews the file's lease.
    ///
    /// # Errors
    /// - `KeyAlreadyExists` if the mode is create and the path exists.
    /// - `KeyNotFound` if the mode is append and the file does not exist.
    /// - `LeaseHeld` if another writer has the file open.
    pub async fn file_writer(
        &self,
        ctx: &CallContext,
        bucket: om::BucketInfo,
        request: om::OpenFile,
    ) -> Result<FileWriter, Error> {
        let (mut writer, opened) = self.unmerged_file_writer(ctx, bucket, request).await?;
        writer.merge_last_blocks(&opened).await;
        Ok(writer)
    }

    /// Like [`Client::file_writer`], but leaves the file's last blocks as they are. Also returns the OM's response.
    pub(crate) async fn unmerged_file_writer(
        &self,
        ctx: &CallContext,
        bucket: om::BucketInfo,
        request: om::OpenFile,
    ) -> Result<(FileWriter, om::FileOpened), Error> {
        // cancel-safe: each writer has a unique holder name. If the response is never received, the lease is not
        // renewed and expires.
        let holder = format!("client-{}-{:016x}", self.inner.om.client_id(), self.inner.env.rng.next_u64());
        let stop = CancellationToken::new();
        let renewal = stop.clone().drop_guard();
        tokio::spawn(run_lease_renewal(Arc::downgrade(&self.inner), holder.clone(), stop));
        let request = om::OpenFile { bucket: bucket.address.clone(), holder: holder.clone(), ..request };
        let opened = self.open_file(ctx, request).await?;
        let info =
            opened.info.as_ref().ok_or_else(|| Error::internal("the OM's response to OpenFile has no key info"))?;
        let synced = if opened.inline.is_empty() { info.length } else { 0 };
        let replication = (!info.replication.is_empty()).then(|| info.replication.parse()).transpose()?;
        let mut writer = self.leased_writer(ctx, with_replication(bucket, replication), info.lease, synced);
        writer.inline = opened.inline.clone();
        writer.renewal = Some(renewal);
        writer.holder = Some(holder);
        writer.set_encrypted(encryption_of(info).is_some());
        Ok((writer, opened))
    }

    /// Returns a writer that appends to an open file whose `lease` another client holds and renews. The file must have
    /// `length` bytes, none of them inline.
    pub fn leased_writer(&self, ctx: &CallContext, bucket: om::BucketInfo, lease: u64, length: u64) -> FileWriter {
        FileWriter {
            client: self.clone(),
            ctx: ctx.clone(),
            keys: FileKeys::new(lease, bucket.is_encrypted),
            bucket,
            lease,
            synced: length,
            inline: Bytes::new(),
            is_replacing: false,
            epoch: 0,
            concat: 0,
            sets_time_at_close: false,
            crc_format: None,
            shared: None,
            writer: None,
            is_narrow: false,
            tail: Tail::default(),
            holder: None,
            merge_schedule: Schedule::new(length),
            calls: CallState::Idle,
            renewal: None,
        }
    }
}

impl FileWriter {
    /// Returns the length of the file, excluding data that was written but not yet synced.
    pub fn length(&self) -> u64 {
        self.synced + self.inline.len() as u64
    }

    /// Returns whether [`FileWriter::await_placement`] might wait, because a request for blocks has failed.
    pub fn may_wait(&self) -> bool {
        self.client.inner.leases.has_failure()
    }

    /// Waits like [`Client::await_placement`] for a stream of unknown length.
    ///
    /// # Errors
    /// The same as [`Client::await_placement`].
    pub async fn await_placement(&mut self) -> Result<(), Error> {
        self.client.await_placement(&self.ctx.renewed(STEP_TIMEOUT), &self.bucket, None).await
    }

    /// Returns the id of the file lease, which identifies the open file even after a rename. It is 0 once the file is
    /// closed.
    pub fn lease(&self) -> u64 {
        self.lease
    }

    /// Sets the writer's epoch. The OM rejects its syncs once [`Client::resume_file`] is called with a later epoch.
    pub fn set_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// States whether the file is encrypted, before the first write of a [`Client::leased_writer`]. Without this, the
    /// writer encrypts only in a bucket with default encryption, and the OM rejects its syncs of other encrypted files.
    pub fn set_encrypted(&mut self, is_encrypted: bool) {
        self.keys = FileKeys::new(self.lease, is_encrypted);
    }

    /// Makes the file's modification time advance at the close, as in HDFS, instead of at each sync that has data.
    pub fn set_time_at_close(&mut self) {
        self.sets_time_at_close = true;
    }

    /// Chooses the format of the file's [HDFS checksum](crate::fs::checksum), unless the file already has data.
    pub fn set_crc_format(&mut self, format: om::CrcFormat) {
        self.crc_format = Some(format);
    }

    /// Names the holder of the lease, which lets the writer merge the stored blocks of a file that is synced often.
    pub fn set_holder(&mut self, holder: String) {
        self.holder = Some(holder);
    }

    /// Merges the file's last blocks into one if many of them are small, so that repeated appends do not lengthen the
    /// block list. `opened` must be the file's current state. [`Client::file_writer`] calls this by itself.
    ///
    /// A failure is only logged, because the file has the same contents with and without the merge.
    pub async fn merge_last_blocks(&mut self, opened: &om::FileOpened) {
        if let Err(error) = self.try_merge_last_blocks(opened).await {
            tracing::warn!(%error, "failed to merge the last blocks of a file; retrying at a later append");
        }
    }

    async fn try_merge_last_blocks(&mut self, opened: &om::FileOpened) -> Result<(), Error> {
        let is_current = |info: &&om::KeyInfo| (info.lease, info.length) == (self.lease, self.synced);
        let Some(info) = opened.info.as_ref().filter(is_current).filter(|_| self.writer.is_none()) else {
            return Ok(());
        };
        let lengths = &opened.last_block_lengths;
        let copied = merge::copy(&self.client, &self.ctx, &self.bucket, &mut self.keys, info, lengths).await?;
        let Some((count, written)) = copied else { return Ok(()) };
        // ORDER: clear the tail first, because a commit that fails or is cancelled may still replace its blocks.
        self.tail.clear();
        let replaced = ReplacedTail { blocks: count, length: written.length, added_crc32c: None };
        self.commit(Some(written), false, Some(replaced)).await
    }

    /// Merges stored blocks if the writer has added enough of them. The OM supplies the path, which may have changed.
    async fn merge_if_due(&mut self) {
        let Some(holder) = self.holder.clone().filter(|_| self.merge_schedule.take_due()) else { return };
        let request = om::ResumeFile { bucket: self.bucket.address.clone(), lease: self.lease, holder, epoch: 0 };
        match self.client.resume_file(&self.ctx.renewed(STEP_TIMEOUT), request).await {
            Ok(opened) => self.merge_last_blocks(&opened).await,
            Err(error) => tracing::warn!(%error, "failed to list the last blocks of a file; merging them later"),
        }
    }

    /// Makes the next sync replace the file's contents instead of appending to them. Call this before the first write.
    pub fn replace_contents(&mut self) {
        self.is_replacing = true;
        self.synced = 0;
        self.inline = Bytes::new();
    }

    /// Appends bytes. They become visible to readers at the next sync or close.
    ///
    /// # Errors
    /// The same as [`KeyWriter::write`]. After an error, every further call returns the same error.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.calls.begin()?;
        let outcome = self.write_inner(bytes).await;
        self.calls.end(outcome)
    }

    /// Switches between low memory use and high throughput, like [`KeyWriter::set_narrow`].
    ///
    /// # Errors
    /// The same as [`FileWriter::write`].
    pub async fn set_narrow(&mut self, is_narrow: bool) -> Result<(), Error> {
        self.calls.begin()?;
        self.is_narrow = is_narrow;
        let outcome = match &mut self.writer {
            Some(writer) => writer.set_narrow(is_narrow).await,
            None => Ok(()),
        };
        self.calls.end(outcome)
    }

    /// Returns where the data is that was written since the last sync.
    pub fn unsynced(&mut self) -> Unsynced {
        if self.shared.is_some() {
            return Unsynced::Elsewhere;
        }
        self.writer.as_mut().map_or(Unsynced::Buffered, KeyWriter::unsynced)
    }

    /// Waits until [`FileWriter::unsynced`] may have changed, if it is growing. This method is cancel-safe.
    pub async fn await_replicas(&mut self) {
        if let Some(writer) = &mut self.writer {
            writer.await_replicas().await;
        }
    }

    /// Starts to send the buffered data to the datanodes, except for less than 16 KiB. It does not become visible.
    ///
    /// # Errors
    /// The same as [`FileWriter::write`].
    pub async fn push(&mut self) -> Result<(), Error> {
        self.calls.begin()?;
        let outcome = match &mut self.writer {
            Some(writer) => Box::pin(writer.push()).await,
            None => Ok(()),
        };
        self.calls.end(outcome)
    }

    async fn new_writer(&mut self) -> Result<KeyWriter, Error> {
        self.keys.writer(&self.client, &self.ctx.renewed(STEP_TIMEOUT), &self.bucket, None).await
    }

    pub(super) async fn write_inner(&mut self, bytes: Bytes) -> Result<(), Error> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let mut writer = self.new_writer().await?;
                writer.set_narrow(self.is_narrow).await?;
                writer
            }
        };
        self.tail.add(&bytes);
        self.tail.enforce_budget(&self.client.inner.write_budgets.long_tails);
        let inline = std::mem::take(&mut self.inline);
        if !inline.is_empty() {
            writer.write(inline).await?;
        }
        writer.write(bytes).await?;
        self.writer = Some(writer);
        Ok(())
    }

    /// Makes all data written so far durable and visible to readers, like HDFS `hsync`.
    ///
    /// # Errors
    /// `LeaseEnded` or `KeyNotFound` if another client closed, replaced or deleted the file. The failed sync does not
    /// affect data that was synced earlier.
    pub async fn sync(&mut self) -> Result<(), Error> {
        self.calls.check()?;
        if let Some(shared) = self.shared.take() {
            self.calls.begin()?;
            let outcome = Box::pin(self.commit_shared(*shared, false)).await;
            return self.calls.end(outcome);
        }
        let Some(writer) = self.writer.take() else { return Ok(()) };
        self.calls.begin()?;
        let outcome = self.sync_block(writer).await;
        if outcome.is_ok() {
            // Boxed, to keep the rarely used state out of every sync's future.
            Box::pin(self.merge_if_due()).await;
        }
        self.calls.end(outcome)
    }

    /// Finishes and commits the current block, which may replace small blocks at the end of the file.
    async fn sync_block(&mut self, mut writer: KeyWriter) -> Result<(), Error> {
        // The first block may start with former inline bytes, which the tail has not recorded.
        let is_first = self.synced == 0;
        let merge = if is_first { None } else { self.tail.plan() };
        if let Some(merge) = merge {
            let written = self.write_merged_block(&merge.fragments).await?;
            let added_crc32c = writer.cipher.plaintext_crc32c();
            let replaced = ReplacedTail { blocks: merge.blocks, length: merge.length, added_crc32c };
            let outcome = self.commit(Some(written), false, Some(replaced)).await;
            match outcome {
                // Replaced blocks that a snapshot retains count against the quota, so a plain append may still fit.
                Err(error) if matches!(error.code, ErrorCode::ContainsSnapshot | ErrorCode::QuotaExceeded) => {
                    self.tail.freeze_blocks();
                }
                outcome => {
                    outcome?;
                    self.merge_schedule.record(1, merge.blocks as usize);
                    self.tail.record_sync(Some(merge));
                    return Ok(());
                }
            }
        }
        writer.use_blocks();
        writer.renew(&self.ctx.renewed(STEP_TIMEOUT));
        let written = writer.finish().await?;
        // The tail counts one block for each sync, but a writer that paused or lost a replica has made several.
        let is_one_block = written.blocks.len() == 1;
        self.merge_schedule.record(written.blocks.len(), 0);
        self.commit(Some(written), false, None).await?;
        match is_first || !is_one_block {
            true => self.tail.clear(),
            false => self.tail.record_sync(None),
        }
        Ok(())
    }

    async fn write_merged_block(&mut self, fragments: &[Bytes]) -> Result<Written, Error> {
        let mut writer = self.new_writer().await?;
        writer.use_blocks();
        for fragment in fragments {
            writer.write(fragment.clone()).await?;
        }
        writer.finish().await
    }

    /// Syncs the remaining data and closes the file, which releases its lease. A small file that was never synced can
    /// be stored inline.
    ///
    /// # Errors
    /// The same as [`FileWriter::sync`].
    pub async fn close(mut self) -> Result<(), Error> {
        self.calls.check()?;
        if let Some(shared) = self.shared.take() {
            return Box::pin(self.commit_shared(*shared, true)).await;
        }
        let written = match self.writer.take() {
            Some(mut writer) => {
                if self.synced != 0 {
                    writer.use_blocks();
                }
                writer.renew(&self.ctx.renewed(STEP_TIMEOUT));
                Some(writer.finish().await?)
            }
            None => None,
        };
        self.commit(written, true, None).await
    }

    /// Asks the OM whether it would accept `length` more bytes at the file's synced length. Nothing is written.
    ///
    /// # Errors
    /// The error with which the sync would fail, such as `QuotaExceeded`.
    pub async fn check_sync(&self, length: u64) -> Result<(), Error> {
        let sync = om::SyncFile {
            bucket: self.bucket.address.clone(),
            lease: self.lease,
            offset: self.synced,
            length,
            epoch: self.epoch,
            ..om::SyncFile::default()
        };
        let request = om::Authorize { op: Some(om::authorize::Op::SyncFile(sync)) };
        self.client.authorize(&self.ctx.renewed(STEP_TIMEOUT), request).await.map(drop)
    }

    /// Closes the file as the last step of the concat with the given `id`.
    ///
    /// # Errors
    /// `PreconditionFailed` if the file's latest concat had the same id. Nothing is appended in that case.
    pub(crate) async fn close_concat(mut self, id: u64) -> Result<(), Error> {
        self.concat = id;
        self.set_time_at_close();
        self.close().await
    }

    /// Commits `written` to the file, at its end or in place of its last blocks.
    pub(super) async fn commit(
        &mut self,
        written: Option<Written>,
        close: bool,
        replaced_tail: Option<ReplacedTail>,
    ) -> Result<(), Error> {
        let written = written.unwrap_or_default();
        let nothing = ReplacedTail { blocks: 0, length: 0, added_crc32c: written.hold.content.plaintext_crc32c() };
        let ReplacedTail { blocks: replaces, length: replaced_length, added_crc32c } = replaced_tail.unwrap_or(nothing);
        let offset = self.synced - replaced_length;
        let stored_length = written.stored_length();
        // `hold` keeps the grants alive until the sync returns.
        let Written { length, blocks, grants, inline, crc32c, mut hold } = written;
        let request = om::SyncFile {
            bucket: self.bucket.address.clone(),
            lease: self.lease,
            offset,
            length: stored_length,
            segment: hold.content.segments().first().cloned(),
            later_segments: hold.content.segments().iter().skip(1).cloned().collect(),
            shared: hold.shared.take(),
            added_crc32c,
            added_length: added_crc32c.map_or(0, |_| length - replaced_length),
            blocks,
            grants,
            is_inline: inline.is_some(),
            inline_crc32c: inline.is_some().then_some(crc32c),
            inline: inline.unwrap_or_default(),
            close,
            anew: self.is_replacing,
            replaces,
            epoch: self.epoch,
            concat: self.concat,
            sets_time: self.sets_time_at_close.then_some(close),
            crc_format: self.crc_format,
        };
        self.client.sync_file(&self.ctx.renewed(STEP_TIMEOUT), request).await?;
        self.synced = offset + length;
        self.is_replacing = false;
        if close {
            self.lease = 0;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_data_requires_the_bucket_replication() {
        let [own, other] = ["RATIS/THREE", "rs-6-3-1024k"].map(|text| text.parse::<Replication>().unwrap());
        let bucket = om::BucketInfo { replication: own.to_string(), inline_max: 4096, ..om::BucketInfo::default() };
        for (file_replication, replication, inline_max) in
            [(None, own, 4096), (Some(own), own, 4096), (Some(other), other, 0)]
        {
            let actual = with_replication(bucket.clone(), file_replication);
            assert_eq!((actual.replication, actual.inline_max), (replication.to_string(), inline_max));
        }
    }

    #[tokio::test]
    async fn set_narrow_returns_the_error_of_a_failed_writer() {
        // The test sends no request, so the listener only provides an address.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = vec![listener.local_addr().unwrap().to_string()];
        let config = crate::Config::new(addresses, crate::Identity::User("alice".into()));
        let client = Client::connect(config, ozone_common::env::Env::system()).unwrap();
        let ctx = CallContext::new("test", None, STEP_TIMEOUT);
        let mut writer = client.leased_writer(&ctx, om::BucketInfo::default(), 1, 0);
        writer.set_narrow(true).await.unwrap();

        let failure = Error::internal("an earlier write failed");
        writer.calls = CallState::Failed(failure.clone());
        for is_narrow in [true, false] {
            assert_eq!(writer.set_narrow(is_narrow).await, Err(failure.clone()));
        }
    }
}
