//! A file that others read while it is written: each sync makes what was written so far everybody's.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::om::v1 as om;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::tail::Tail;
use super::{KeyWriter, Written};
use crate::client::{Client, Inner};
use crate::context::CallContext;

/// Bound of one step; a file may be open for as long as its writer likes.
const STEP: Duration = Duration::from_secs(60);
/// How often leases are renewed: thrice in the time after which others may take them.
const RENEWAL: Duration = Duration::from_secs(20);

/// Tells the OM that a writer lives, until it is stopped.
async fn renew(inner: Weak<Inner>, holder: String, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RENEWAL) => {}
        }
        let Some(client) = inner.upgrade().map(|inner| Client { inner }) else { return };
        let request = om::RenewLease { holder: holder.clone() };
        if let Err(error) = client.renew_lease(&CallContext::new("lease renewal", None, RENEWAL), request).await {
            tracing::warn!(%error, "the lease of an open file was not renewed");
        }
    }
}

/// See the module. Dropped before [`FileWriter::close`] has succeeded, the file is closed as it was synced last.
pub struct FileWriter {
    client: Client,
    ctx: CallContext,
    bucket: om::BucketInfo,
    /// 0 once the file is closed.
    lease: u64,
    /// Bytes that everybody reads; 0 where they are inline and come again.
    synced: u64,
    /// Those, until something is appended.
    inline: Bytes,
    /// What is written takes the place of what is there.
    anew: bool,
    epoch: u64,
    /// See [`FileWriter::close_concat`]; 0 = none.
    concat: u64,
    writer: Option<KeyWriter>,
    is_narrow: bool,
    tail: Tail,
    failure: Option<Error>,
    /// `None` where somebody else has the file open.
    renewal: Option<DropGuard>,
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        let (true, Some(renewal), Ok(runtime)) = (self.lease != 0, self.renewal.take(), Handle::try_current()) else {
            return;
        };
        // By its lease: the path may lead to another writer's file by now.
        let request = om::SyncFile {
            bucket: self.bucket.address.clone(),
            lease: self.lease,
            close: true,
            ..om::SyncFile::default()
        };
        let (client, ctx) = (self.client.clone(), self.ctx.clone());
        runtime.spawn(async move {
            // Until it is answered: the file would stay open until its lease expires.
            while let Err(error) = client.sync_file(&ctx.renewed(STEP), request.clone()).await {
                match error.retry {
                    RetryClass::Never => {
                        if error.code != ErrorCode::LeaseEnded {
                            tracing::warn!(%error, "a file that was not written to its end cannot be closed");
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

/// A bucket for the bytes of a file in it, which may be kept in another way than those of new ones. Such a file gets no inline bytes: the OM may have too few copies for it.
pub fn kept_as(bucket: om::BucketInfo, kept: Option<Replication>) -> om::BucketInfo {
    match kept.map(|kept| kept.to_string()) {
        Some(replication) if replication != bucket.replication => {
            om::BucketInfo { replication, inline_max: 0, ..bucket }
        }
        _ => bucket,
    }
}

impl Client {
    /// Opens a file to write to it, as `request` says; whose it is to be written to by is this client.
    ///
    /// # Errors
    /// `KeyAlreadyExists` or `KeyNotFound`, as the mode asks; `LeaseHeld`: somebody else appends to it.
    pub async fn file_writer(
        &self,
        ctx: &CallContext,
        bucket: om::BucketInfo,
        request: om::OpenFile,
    ) -> Result<FileWriter, Error> {
        // cancel-safe: each writer has a name of its own, so nobody renews a lease whose answer never came, and it expires.
        let holder = format!("client-{}-{:016x}", self.inner.om.client_id(), self.inner.env.rng.next_u64());
        let stop = CancellationToken::new();
        let renewal = stop.clone().drop_guard();
        tokio::spawn(renew(Arc::downgrade(&self.inner), holder.clone(), stop));
        let request = om::OpenFile { bucket: bucket.address.clone(), holder, ..request };
        let opened = self.open_file(ctx, request).await?;
        let info = opened.info.ok_or_else(|| Error::internal("an opened file is not described"))?;
        let synced = if opened.inline.is_empty() { info.length } else { 0 };
        let kept = (!info.replication.is_empty()).then(|| info.replication.parse()).transpose()?;
        let mut writer = self.leased_writer(ctx, kept_as(bucket, kept), info.lease, synced);
        (writer.inline, writer.renewal) = (opened.inline, Some(renewal));
        Ok(writer)
    }

    /// Goes on with a file of `length` bytes, none of them inline, that somebody has open who renews its lease.
    pub fn leased_writer(&self, ctx: &CallContext, bucket: om::BucketInfo, lease: u64, length: u64) -> FileWriter {
        FileWriter {
            client: self.clone(),
            ctx: ctx.clone(),
            bucket,
            lease,
            synced: length,
            inline: Bytes::new(),
            anew: false,
            epoch: 0,
            concat: 0,
            writer: None,
            is_narrow: false,
            tail: Tail::default(),
            failure: None,
            renewal: None,
        }
    }
}

impl FileWriter {
    /// Bytes that the file has, without those of this writer that were not synced yet.
    pub fn length(&self) -> u64 {
        self.synced + self.inline.len() as u64
    }

    /// Returns whether [`FileWriter::await_placement`] might wait, because a request for blocks was refused.
    pub fn may_wait(&self) -> bool {
        self.client.inner.leases.has_refusal()
    }

    /// Waits like [`Client::await_placement`] for a stream of unknown length.
    ///
    /// # Errors
    /// Those of [`Client::await_placement`].
    pub async fn await_placement(&mut self) -> Result<(), Error> {
        self.client.await_placement(&self.ctx.renewed(STEP), &self.bucket, None).await
    }

    /// Names the file while it is written to, whatever its path is; 0 once it is closed.
    pub fn lease(&self) -> u64 {
        self.lease
    }

    /// Has its syncs refused once the file is resumed in a later epoch ([`Client::resume_file`]).
    pub fn set_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// Has what is written from now on take the place of what the file has, at the next sync. To be called before the first byte.
    pub fn begin_anew(&mut self) {
        (self.anew, self.synced, self.inline) = (true, 0, Bytes::new());
    }

    /// Takes bytes, which nobody else reads yet.
    ///
    /// # Errors
    /// As [`KeyWriter::write`]. After an error every further call gives it again.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.check()?;
        self.begin();
        let outcome = self.take(bytes).await;
        self.end(outcome)
    }

    /// See [`KeyWriter::set_narrow`].
    ///
    /// # Errors
    /// As [`FileWriter::write`].
    pub async fn set_narrow(&mut self, is_narrow: bool) -> Result<(), Error> {
        self.is_narrow = is_narrow;
        match &mut self.writer {
            Some(writer) => writer.set_narrow(is_narrow).await,
            None => Ok(()),
        }
    }

    async fn take(&mut self, bytes: Bytes) -> Result<(), Error> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let mut writer = self.client.writer(&self.ctx.renewed(STEP), &self.bucket, None)?;
                writer.set_narrow(self.is_narrow).await?;
                writer
            }
        };
        self.tail.add(&bytes);
        self.tail.fit(&self.client.inner.write_budgets.long_tails);
        let before = std::mem::take(&mut self.inline);
        if !before.is_empty() {
            writer.write(before).await?;
        }
        writer.write(bytes).await?;
        self.writer = Some(writer);
        Ok(())
    }

    /// Makes everything written so far durable, and everybody's (HDFS `hsync`).
    ///
    /// # Errors
    /// `LeaseEnded`, `KeyNotFound`: the file was closed for us, replaced or deleted; what was synced before is as it was.
    pub async fn sync(&mut self) -> Result<(), Error> {
        self.check()?;
        let Some(writer) = self.writer.take() else { return Ok(()) };
        self.begin();
        let outcome = self.sync_block(writer).await;
        self.end(outcome)
    }

    /// Ends a block, which may take the place of small ones before it.
    async fn sync_block(&mut self, mut writer: KeyWriter) -> Result<(), Error> {
        // Where inline bytes came first they are in this block, and nothing is known of them here.
        let is_first = self.synced == 0;
        let merge = if is_first { None } else { self.tail.plan() };
        if let Some(merge) = merge {
            let written = self.write_whole(&merge.pieces).await?;
            let outcome = self.commit(Some(written), false, Some((merge.blocks, merge.length))).await;
            match outcome {
                Err(error) if error.code == ErrorCode::ContainsSnapshot => self.tail.keep_blocks(),
                outcome => {
                    outcome?;
                    self.tail.synced(Some(merge));
                    return Ok(());
                }
            }
        }
        writer.use_blocks();
        writer.renew(&self.ctx.renewed(STEP));
        let written = writer.finish().await?;
        // The tail counts one block for each sync, but a writer that paused or lost a replica has made several.
        let is_one_block = written.blocks.len() == 1;
        self.commit(Some(written), false, None).await?;
        match is_first || !is_one_block {
            true => self.tail.clear(),
            false => self.tail.synced(None),
        }
        Ok(())
    }

    async fn write_whole(&mut self, pieces: &[Bytes]) -> Result<Written, Error> {
        let mut writer = self.client.writer(&self.ctx.renewed(STEP), &self.bucket, None)?;
        writer.use_blocks();
        for piece in pieces {
            writer.write(piece.clone()).await?;
        }
        writer.finish().await
    }

    /// The same, and gives the lease back. A small file that was never synced takes no block.
    ///
    /// # Errors
    /// As [`FileWriter::sync`].
    pub async fn close(mut self) -> Result<(), Error> {
        self.check()?;
        let written = match self.writer.take() {
            Some(mut writer) => {
                if self.synced != 0 {
                    writer.use_blocks();
                }
                writer.renew(&self.ctx.renewed(STEP));
                Some(writer.finish().await?)
            }
            None => None,
        };
        self.commit(written, true, None).await
    }

    /// The same, as the end of the concat of this name.
    ///
    /// # Errors
    /// `PreconditionFailed`, and nothing is added, where the file's latest concat had that name.
    pub(crate) async fn close_concat(mut self, name: u64) -> Result<(), Error> {
        self.concat = name;
        self.close().await
    }

    /// `instead` of so many of the file's last blocks, with so many bytes.
    async fn commit(
        &mut self,
        written: Option<Written>,
        close: bool,
        instead: Option<(u32, u64)>,
    ) -> Result<(), Error> {
        let (replaces, replaced) = instead.unwrap_or_default();
        let offset = self.synced - replaced;
        let Written { length, blocks, grants, inline, crc32c, hold: _hold } = written.unwrap_or_default();
        let request = om::SyncFile {
            bucket: self.bucket.address.clone(),
            lease: self.lease,
            offset,
            length,
            blocks,
            grants,
            is_inline: inline.is_some(),
            inline_crc32c: inline.is_some().then_some(crc32c),
            inline: inline.unwrap_or_default(),
            close,
            anew: self.anew,
            replaces,
            epoch: self.epoch,
            concat: self.concat,
        };
        self.client.sync_file(&self.ctx.renewed(STEP), request).await?;
        self.synced = offset + length;
        self.anew = false;
        if close {
            self.lease = 0;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Whoever drops a call in the middle has lost bytes: nothing may follow them.
    fn begin(&mut self) {
        self.failure = Some(Error::internal("an earlier call was interrupted; the writer is of no use"));
    }

    fn end(&mut self, outcome: Result<(), Error>) -> Result<(), Error> {
        self.failure = outcome.as_ref().err().cloned();
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_is_kept_as_its_bucket_gets_inline_bytes() {
        let [own, other] = ["RATIS/THREE", "rs-6-3-1024k"].map(|text| text.parse::<Replication>().unwrap());
        let bucket = om::BucketInfo { replication: own.to_string(), inline_max: 4096, ..om::BucketInfo::default() };
        for (kept, replication, inline_max) in [(None, own, 4096), (Some(own), own, 4096), (Some(other), other, 0)] {
            let got = kept_as(bucket.clone(), kept);
            assert_eq!((got.replication, got.inline_max), (replication.to_string(), inline_max));
        }
    }
}
