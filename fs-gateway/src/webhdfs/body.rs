//! The operations that transfer file data: `OPEN`, `CREATE`, `APPEND` and `GETFILECHECKSUM`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use ozone_client::flow::Flow;
use ozone_client::fs::Creation;
use ozone_client::fs::Inode;
use ozone_client::fs::checksum::FileChecksum;
use ozone_client::{FileWriter, KeyReader};
use ozone_common::Error;
use ozone_common::telemetry::traffic;
use serde_json::json;
use tokio::time::timeout;

use super::redirect::DATA_SUFFIX;
use super::{Reply, WebRequest, inode_id};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::Src;
use crate::namenode::modify::creation_failed;
use crate::namenode::query;
use crate::state::STREAM_MEMORY;

/// LIMIT: time for which an upload may send nothing. WebHDFS has no heartbeats, and a Parquet writer sends nothing
/// while it fills a row group.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// A response body that streams a file to the client.
pub(crate) struct FileBody(Option<KeyReader>, Box<Flow>);

impl Body for FileBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Self(Some(reader), flow) = self.get_mut() else { return Poll::Ready(None) };
        let writable = flow.poll_send(cx);
        reader.set_window(flow.window());
        ready!(writable);
        let Some(bytes) = ready!(reader.poll_next(cx))? else { return Poll::Ready(None) };
        flow.sent(bytes.len());
        traffic::FS.sent(bytes.len());
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_ref().map_or(0, KeyReader::remaining))
    }
}

impl WebRequest {
    /// Opens the file for reading from `offset`.
    async fn reader(&self, offset: u64, length: Option<u64>) -> HdfsResult<(Inode, Option<KeyReader>)> {
        let location = self.call.resolve(&self.path).await?;
        let mut opened = self.call.fs.open_inode(&self.call.ctx, &location, offset, length).await;
        if self.call.settle_for_read(&location, opened.as_ref().map_or(0, |(status, _)| status.lease)).await? {
            opened = Box::pin(self.call.fs.open_inode(&self.call.renewed_context(), &location, offset, length)).await;
        }
        let (status, reader) = opened.map_err(|error| HdfsError::with_path(error, &self.path))?;
        self.call.check_inode(&self.path, &status)?;
        // Hadoop's client reads at the end of a file after a seek, and expects no data instead of an error.
        if offset > status.length {
            let text = format!("Offset={offset} out of the range [0, {}); OPEN, path={}", status.length, self.path);
            // In HDFS, the NameNode checks the offset unless the file is empty. Then a DataNode fails to seek.
            return Err(HdfsError::new(if status.length == 0 { Exception::Eof } else { Exception::Io }, text));
        }
        Ok((status, reader))
    }

    /// Admits the request's body as a transfer, which reserves its memory.
    async fn upload_flow(&self) -> HdfsResult<Flow> {
        let length = self.body.lock().size_hint().exact();
        self.flow(length.unwrap_or(STREAM_MEMORY)).await
    }

    /// Admits a transfer of `length` bytes, which reserves its memory and paces it by the bandwidth limits.
    async fn flow(&self, length: u64) -> HdfsResult<Flow> {
        let mut flow = self.call.gateway.memory.flow(STREAM_MEMORY.min(length)).await?;
        flow.set_throttle(self.call.throttle());
        Ok(flow)
    }
}

pub(super) async fn open(req: WebRequest) -> HdfsResult<Reply> {
    if let Some(redirect) = req.redirect_read().await? {
        return Ok(redirect);
    }
    let offset = req.parameters.value("offset")?.unwrap_or(0);
    let length = req.parameters.value("length")?;
    let (_, reader) = req.reader(offset, length).await?;
    let mut flow = req.flow(reader.as_ref().map_or(0, KeyReader::remaining)).await?;
    if offset != 0 && length.is_none() {
        flow.expect_early_end();
    }
    Ok(Reply::FileData(FileBody(reader, Box::new(flow))))
}

/// Returns the next chunk of a request body, or `None` at its end.
async fn next_chunk(body: &mut axum::body::Body) -> HdfsResult<Option<Bytes>> {
    let timed_out = |_| HdfsError::new(Exception::Io, "timed out waiting for upload data from the client");
    while let Some(frame) = timeout(UPLOAD_IDLE_TIMEOUT, body.frame()).await.map_err(timed_out)? {
        let frame =
            frame.map_err(|error| HdfsError::new(Exception::Io, format!("failed to read the upload: {error}")))?;
        if let Ok(bytes) = frame.into_data() {
            return Ok(Some(bytes));
        }
    }
    Ok(None)
}

/// Handles `CREATE`. The file is visible from the start of the upload, as clients expect, so an aborted upload leaves
/// an incomplete file.
pub(super) async fn create(req: WebRequest) -> HdfsResult<Reply> {
    let create_key = (req.call.user.clone(), req.path.clone());
    if !req.parameters.flag("data")? {
        let other = req.choose_writer();
        let old_inode = if other.is_some() { Some(inode_id(&req.call, &req.path).await) } else { None };
        req.call.gateway.pending_creates.begin(create_key, old_inode);
        return req.redirect(other, DATA_SUFFIX);
    }
    let created = create_file(&req).await;
    req.call.gateway.pending_creates.end(&create_key);
    let (writer, flow) = created?;
    let url = req.url.split('?').next().unwrap_or_default().to_owned();
    write_body(writer, req, flow).await?;
    Ok(Reply::Created(url))
}

/// Creates the file of a `CREATE`, and admits its upload.
async fn create_file(req: &WebRequest) -> HdfsResult<(FileWriter, Flow)> {
    let parameters = &req.parameters;
    let flags = parameters.text("createflag").unwrap_or_default();
    let (fs, mode) = req.call.creation_mode(parameters.mode("permission", 0o644)?, parameters.unmasked_mode()?);
    let creation = Creation {
        // Some clients use the `overwrite` parameter, and others use `createflag`.
        overwrite: parameters.flag("overwrite")? || flags.to_ascii_uppercase().contains("OVERWRITE"),
        mode,
        block_size: parameters.block_size()?,
        only_last: !parameters.value("createparent")?.unwrap_or(true),
    };
    let location = req.call.resolve_for_write("create", &req.path).await?;
    if !flags.is_empty() && !parameters.has_option("createflag", "CREATE") {
        // Without this flag, a file can only be overwritten.
        query::check_exists(&req.call, Src { src: req.path.clone() }).await?;
    }
    // ORDER: reserve memory before an existing file is overwritten, because the reservation can fail.
    let flow = req.upload_flow().await?;
    match fs.create(&req.call.ctx, &location, creation).await {
        Ok(writer) => Ok((writer, flow)),
        Err(error) => Err(creation_failed(&req.call, &req.path, &location, (None, None), error).await),
    }
}

pub(super) async fn append(req: WebRequest) -> HdfsResult<Reply> {
    if !req.parameters.flag("data")? {
        return req.redirect(req.choose_writer(), DATA_SUFFIX);
    }
    let location = req.call.resolve_for_write("append to", &req.path).await?;
    let flow = req.upload_flow().await?;
    let writer = req.call.fs.append(&req.call.ctx, &location).await;
    write_body(writer.map_err(|error| HdfsError::of_append(error, &req.path))?, req, flow).await?;
    Ok(Reply::Empty)
}

/// Writes the request body to the file and closes the file.
async fn write_body(mut writer: FileWriter, req: WebRequest, mut flow: Flow) -> HdfsResult<()> {
    if writer.may_wait() {
        // An upload that waits for datanodes holds no memory.
        drop(flow);
        writer.await_placement().await?;
        flow = req.upload_flow().await?;
    }
    let unsynced_max = req.call.gateway.config.unsynced_max.as_usize();
    let mut unsynced = 0;
    let mut body = req.body.into_inner();
    while let Some(bytes) = flow.receive_for(&mut writer, next_chunk(&mut body)).await?? {
        flow.received(bytes.len());
        traffic::FS.received(bytes.len());
        unsynced += bytes.len();
        // Syncing before the excess, and not after it, avoids a tiny block after each full one.
        if unsynced > unsynced_max {
            Box::pin(writer.sync()).await?;
            unsynced = bytes.len();
        }
        writer.write(bytes).await?;
    }
    writer.set_time_at_close();
    Ok(writer.close().await?)
}

/// Handles `GETFILECHECKSUM`. Uses the per-block algorithm of HDFS clients, so the result is comparable with the
/// checksum of a copy in HDFS.
pub(super) async fn file_checksum(req: WebRequest) -> HdfsResult<Reply> {
    let _memory = req.call.gateway.memory.reserve(STREAM_MEMORY).await?;
    let (status, reader) = req.reader(0, None).await?;
    let FileChecksum { algorithm, bytes } = FileChecksum::read(&status, reader).await?;
    Ok(Reply::Json(
        json!({ "FileChecksum": { "algorithm": algorithm, "bytes": hex::encode(&bytes), "length": bytes.len() } }),
    ))
}
