//! The operations that transfer file data: `OPEN`, `CREATE`, `APPEND` and `GETFILECHECKSUM`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use ozone_client::flow::Flow;
use ozone_client::fs::Creation;
use ozone_client::fs::checksum::FileChecksum;
use ozone_client::fs::status::FileStatus;
use ozone_client::{FileWriter, KeyReader};
use ozone_common::Error;
use serde_json::json;
use tokio::time::timeout;

use super::parameters::without_noredirect;
use super::{Asked, Reply};
use crate::error::{Answer, Exception, Fault};
use crate::state::STREAM;

/// LIMIT: time for which an upload may send nothing. WebHDFS has no heartbeats, and a Parquet writer sends nothing
/// while it fills a row group.
const SILENCE: Duration = Duration::from_secs(20 * 60);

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
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_ref().map_or(0, KeyReader::remaining))
    }
}

impl Asked {
    /// Opens the file for reading from `offset`.
    async fn reader(&self, offset: u64, length: Option<u64>) -> Answer<(FileStatus, Option<KeyReader>)> {
        let place = self.call.place(&self.path)?;
        let opened = self.call.fs.open(&self.call.ctx, &place, offset, length).await;
        let (status, reader) = opened.map_err(|error| Fault::at(error, &self.path))?;
        self.call.check_number(&self.path, &status)?;
        if offset > status.length || offset == status.length && offset > 0 {
            let text = format!("Offset={offset} out of the range [0, {}); OPEN, path={}", status.length, self.path);
            return Err(Fault::new(Exception::Io, text));
        }
        Ok((status, reader))
    }

    /// Admits the request's body as a transfer, which reserves its memory.
    async fn upload_flow(&self) -> Answer<Flow> {
        let length = self.body.lock().size_hint().exact();
        Ok(self.call.gateway.memory.flow(STREAM.min(length.unwrap_or(STREAM))).await?)
    }

    /// Redirects the client to the request's URL with `suffix` appended. With `noredirect=true`, returns that URL as
    /// JSON.
    fn sent_to(&self, more: &str) -> Answer<Reply> {
        let url = without_noredirect(&self.url);
        let to = format!("{url}{more}");
        match self.parameters.flag("noredirect")? {
            true => Ok(Reply::Json(json!({ "Location": to }))),
            false => Ok(Reply::Redirect(to)),
        }
    }
}

pub(super) async fn open(asked: Asked) -> Answer<Reply> {
    if asked.parameters.flag("noredirect")? {
        return asked.sent_to("");
    }
    let offset = asked.parameters.value("offset")?.unwrap_or(0);
    let (_, reader) = asked.reader(offset, asked.parameters.value("length")?).await?;
    let flow = asked.call.gateway.memory.flow(STREAM.min(reader.as_ref().map_or(0, KeyReader::remaining))).await?;
    Ok(Reply::Bytes(FileBody(reader, Box::new(flow))))
}

/// Returns the next chunk of a request body, or `None` at its end.
async fn next(body: &mut axum::body::Body) -> Answer<Option<Bytes>> {
    let silent = |_| Fault::new(Exception::Io, "timed out waiting for upload data from the client");
    while let Some(frame) = timeout(SILENCE, body.frame()).await.map_err(silent)? {
        let frame = frame.map_err(|error| Fault::new(Exception::Io, format!("failed to read the upload: {error}")))?;
        if let Ok(bytes) = frame.into_data() {
            return Ok(Some(bytes));
        }
    }
    Ok(None)
}

/// Handles `CREATE`. The file is visible from the start of the upload, as clients expect, so an aborted upload leaves
/// an incomplete file.
pub(super) async fn create(asked: Asked) -> Answer<Reply> {
    let name = (asked.call.user.clone(), asked.path.clone());
    if !asked.parameters.flag("data")? {
        asked.call.gateway.announced.begin(name);
        return asked.sent_to("&data=true");
    }
    let parameters = &asked.parameters;
    let flags = parameters.text("createflag").unwrap_or_default();
    let creation = Creation {
        // Some clients use the `overwrite` parameter, and others use `createflag`.
        overwrite: parameters.flag("overwrite")? || flags.to_ascii_uppercase().contains("OVERWRITE"),
        mode: parameters.mode("permission", 0o644)? & 0o777,
        block_size: parameters.block_size()?,
        only_last: !parameters.value("createparent")?.unwrap_or(true),
    };
    let place = asked.call.place_to("create", &asked.path).await?;
    // ORDER: reserve memory before an existing file is overwritten, because the reservation can fail.
    let flow = asked.upload_flow().await?;
    let writer = asked.call.fs.create(&asked.call.ctx, &place, creation).await;
    asked.call.gateway.announced.end(&name);
    pour(writer.map_err(|error| Fault::at(error, &asked.path))?, asked, flow).await?;
    Ok(Reply::Created)
}

pub(super) async fn append(asked: Asked) -> Answer<Reply> {
    if !asked.parameters.flag("data")? {
        return asked.sent_to("&data=true");
    }
    let place = asked.call.place_to("append to", &asked.path).await?;
    let flow = asked.upload_flow().await?;
    let writer = asked.call.fs.append(&asked.call.ctx, &place).await;
    pour(writer.map_err(|error| Fault::at(error, &asked.path))?, asked, flow).await?;
    Ok(Reply::Empty)
}

/// Writes the request body to the file and closes the file.
async fn pour(mut writer: FileWriter, asked: Asked, mut flow: Flow) -> Answer<()> {
    if writer.may_wait() {
        // An upload that waits for datanodes holds no memory.
        drop(flow);
        writer.await_placement().await?;
        flow = asked.upload_flow().await?;
    }
    let mut body = asked.body.into_inner();
    while let Some(bytes) = flow.receive_for(&mut writer, next(&mut body)).await?? {
        flow.received(bytes.len());
        writer.write(bytes).await?;
    }
    Ok(writer.close().await?)
}

/// Handles `GETFILECHECKSUM`. Uses the per-block algorithm of HDFS clients, so the result is comparable with the
/// checksum of a copy in HDFS.
pub(super) async fn file_checksum(asked: Asked) -> Answer<Reply> {
    let _memory = asked.call.gateway.memory.reserve(STREAM).await?;
    let (status, reader) = asked.reader(0, None).await?;
    let FileChecksum { algorithm, bytes } = FileChecksum::read(&status, reader).await?;
    Ok(Reply::Json(
        json!({ "FileChecksum": { "algorithm": algorithm, "bytes": hex::encode(&bytes), "length": bytes.len() } }),
    ))
}
