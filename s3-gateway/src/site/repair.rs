//! Repairs both buckets of a pair: gives each object that one site has lost the data of its copy on the other.
//!
//! The source's worker moves the data in both directions, because only the source is known to have a key for the other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use ozone_client::proto::om::v1::{self as om, apply_mirror::Step};
use ozone_common::{Error, ErrorCode};

use super::{Job, failure, local};
use crate::error::S3Result;

/// LIMIT: objects in transfer.
const OBJECTS_MAX: usize = 8;
/// The time between two requests while fsck runs.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Side {
    Source,
    Destination,
}

/// The objects that stay lost.
#[derive(Default)]
struct Failures {
    count: u64,
    first: Option<Error>,
}

pub(super) async fn run(job: Arc<Job>) -> om::SiteResult {
    let mut failures = Failures::default();
    let source = job.repair(Side::Source, &mut failures).await;
    let outcome = source.and(job.repair(Side::Destination, &mut failures).await);
    let error = match outcome {
        Err(error) => Some(error.context("the repair has stopped; run `ozone site resync` again")),
        Ok(()) => failures.first.map(|first| first.context(format_args!("objects that stay lost: {}", failures.count))),
    };
    om::SiteResult { key: Some(om::SiteKey::default()), error: error.map(Into::into), ..Default::default() }
}

impl Job {
    fn request(&self, side: Side, step: Step) -> om::ApplyMirror {
        let bucket = match side {
            Side::Source => self.lease.bucket.clone(),
            Side::Destination => self.lease.destination.clone(),
        };
        om::ApplyMirror { bucket, step: Some(step), ..Default::default() }
    }

    async fn list_lost(&self, side: Side, cursor: Bytes) -> Result<om::LostPage, Error> {
        let request = self.request(side, Step::Lost(om::ListLost { cursor }));
        loop {
            let reply = match side {
                Side::Source => {
                    self.gateway.shared.client.apply_mirror(&self.reader_context(), request.clone()).await?
                }
                Side::Destination => self.link.remote.mirror(&request).await.map_err(|error| failure(&error))?,
            };
            match reply.lost.unwrap_or_default() {
                om::LostPage { is_checking: true, .. } => tokio::time::sleep(CHECK_PAUSE).await,
                page => return Ok(page),
            }
        }
    }

    async fn repair(&self, side: Side, failures: &mut Failures) -> Result<(), Error> {
        let mut next = Some(Bytes::new());
        while let Some(cursor) = next {
            let page = self.list_lost(side, cursor).await?;
            let restore = |lost: om::SiteObject| async move {
                let place = if matches!(side, Side::Source) { "here" } else { "at the other site" };
                let name = format!("`{}` {place}", String::from_utf8_lossy(&lost.key));
                self.restore(side, lost).await.map_err(|error| error.context(name))
            };
            let mut outcomes = stream::iter(page.objects).map(restore).buffer_unordered(OBJECTS_MAX).boxed();
            while let Some(outcome) = outcomes.next().await {
                failures.count += u64::from(outcome.is_err());
                failures.first = failures.first.take().or(outcome.err());
            }
            next = Some(page.next).filter(|next| !next.is_empty());
        }
        Ok(())
    }

    /// Returns the data of the destination's copy. The request is sent when the stream is first polled.
    fn download<'a>(&'a self, read: &'a om::ApplyMirror) -> BoxStream<'a, S3Result<Bytes>> {
        let copy = stream::once(self.link.remote.read_copy(read)).map_err(|error| failure(&error));
        let data = copy.map_ok(|data| data.map_err(|error| Error::new(ErrorCode::Unavailable, error.to_string())));
        data.try_flatten().err_into().boxed()
    }

    async fn restore(&self, side: Side, lost: om::SiteObject) -> Result<(), Error> {
        let Self { gateway, link, lease } = self;
        let length = lost.length;
        // The other site chooses its names, and must get only what the rules send. A mirror's rule covers all.
        if lost.copy.is_empty() || lease.rules.as_ref().is_none_or(|rules| rules.rule_for(&lost.copy).is_none()) {
            return Err(Error::new(ErrorCode::KeyNotFound, "it has not been replicated"));
        }
        let restore = self.request(side, Step::Restore(lost.clone()));
        match side {
            Side::Source => {
                let read = self.request(Side::Destination, Step::Read(lost));
                let restored = gateway.sites.restore(&self.reader_context(), restore, self.download(&read)).await;
                restored.map_err(|error| {
                    let text = error.cause.as_ref().map_or_else(|| error.to_string(), |cause| cause.message.clone());
                    Error::new(ErrorCode::PreconditionFailed, text)
                })
            }
            Side::Destination => {
                let read = self.request(Side::Source, Step::Read(lost));
                let open = || async {
                    let data = gateway.sites.read_copy(&self.reader_context(), read.clone()).await;
                    data.map(local::chunks).map_err(|error| ozone_s3_copy::Error::Invalid(error.message))
                };
                link.remote.mirror_file(&restore, length, open).await.map_err(|error| failure(&error))
            }
        }
    }
}
