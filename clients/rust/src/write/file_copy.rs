//! Appends a range of another object to an open file, sharing its blocks if possible (see [`crate::copy`]).

use std::ops::Range;

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::om::v1 as om;

use super::file_writer::STEP_TIMEOUT;
use super::{FileWriter, Written};
use crate::copy::{Source, Target, must_copy};

/// The blocks that a file's next commit shares, and the data before them. The file's writer has the data after them.
pub(super) struct SharedRange {
    before: Option<Written>,
    blocks: Written,
    /// The bytes that `blocks` contain, to be copied if the OM refuses to share them.
    source: Source,
    range: Range<u64>,
}

impl FileWriter {
    /// Appends `range` of `source`. As with [`FileWriter::write`], it becomes visible at the next sync or close.
    ///
    /// A sync or close shares the blocks of one range: the first that has any to share. Later ranges are copied.
    ///
    /// # Errors
    /// `InvalidArgument` if the range extends past the source's end, the errors of reading the source, and those of
    /// [`FileWriter::write`].
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{FileWriter, copy::Source};
    /// # async fn example(mut writer: FileWriter, source: Source) -> Result<(), ozone_common::Error> {
    /// writer.copy_from(&source, 0..source.info().length).await?;
    /// writer.close().await?;
    /// # Ok(()) }
    /// ```
    pub async fn copy_from(&mut self, source: &Source, range: Range<u64>) -> Result<(), Error> {
        let length = source.info().length;
        if range.start > range.end || range.end > length {
            return Err(Error::invalid(format!("cannot copy the range {range:?} of a key of {length} bytes")));
        }
        self.calls.begin()?;
        let outcome = Box::pin(self.share_or_copy(source, range)).await;
        self.calls.end(outcome)
    }

    async fn share_or_copy(&mut self, source: &Source, range: Range<u64>) -> Result<(), Error> {
        if self.shared.is_some() {
            return self.write_range(source, range).await;
        }
        let target = Target { bucket: &self.bucket, is_encrypted: self.keys.is_encrypted(), is_part: false };
        let keys =
            om::IssueSegmentKeys { bucket: self.bucket.address.clone(), lease: self.lease(), ..Default::default() };
        let ctx = self.ctx.renewed(STEP_TIMEOUT);
        let Some((shared, blocks)) = source.share((&self.client, &ctx), &range, target, keys).await? else {
            return self.write_range(source, range).await;
        };
        if !self.inline.is_empty() {
            // The first write moves the file's inline bytes to the writer.
            self.write_inner(Bytes::new()).await?;
        }
        self.write_range(source, range.start..shared.start).await?;
        let before = self.finish_blocks().await?;
        let after = shared.end..range.end;
        self.shared = Some(Box::new(SharedRange { before, blocks, source: source.clone(), range: shared }));
        self.write_range(source, after).await
    }

    async fn write_range(&mut self, source: &Source, range: Range<u64>) -> Result<(), Error> {
        if range.is_empty() {
            return Ok(());
        }
        let mut reader = source.reader(&self.ctx, range)?;
        while let Some(bytes) = reader.next().await? {
            self.write_inner(bytes).await?;
        }
        Ok(())
    }

    /// Stores the bytes that the writer holds as blocks, without committing them.
    async fn finish_blocks(&mut self) -> Result<Option<Written>, Error> {
        // The tail counts one block for each sync, so it cannot describe these.
        self.tail.clear();
        let Some(mut writer) = self.writer.take() else { return Ok(None) };
        writer.use_blocks();
        writer.renew(&self.ctx.renewed(STEP_TIMEOUT));
        writer.finish().await.map(Some)
    }

    /// Commits all data since the last sync, which includes `shared`.
    pub(super) async fn commit_shared(&mut self, shared: SharedRange, close: bool) -> Result<(), Error> {
        let SharedRange { before, blocks, source, range } = shared;
        let after = self.finish_blocks().await?;
        let with_ends = |middle: Option<Written>| Written::join([&before, &middle, &after].into_iter().flatten());
        match self.commit(Some(with_ends(Some(blocks))?), close, None).await {
            Err(error) if must_copy(&error) => {}
            outcome => return outcome,
        }
        self.write_range(&source, range).await?;
        let copied = self.finish_blocks().await?;
        self.commit(Some(with_ends(copied)?), close, None).await
    }
}
