//! Sends one round of a mirror: the pages in order, and meanwhile the files whose data the other site lacks.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::om::v1::apply_mirror::{Finish, Step};
use ozone_common::Error;
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_http_client::Chunks;
use tokio::task::JoinSet;

use super::{Job, KEYS_MAX, context, failure, local};
use crate::response::Payload;

struct Round {
    job: Arc<Job>,
    round: om::MirrorRound,
    attempt: u64,
}

/// The files of a round that are in transfer or have failed.
#[derive(Default)]
struct Files {
    running: JoinSet<Result<(), Error>>,
    failed: u64,
    first_error: Option<Error>,
}

pub(super) async fn send(job: Arc<Job>, round: om::MirrorRound) -> om::SiteResult {
    let key = om::SiteKey { key: round.snapshot.clone().into(), ..Default::default() };
    let mut result = om::SiteResult { key: Some(key), ..Default::default() };
    result.error = Round { job, round, attempt: 0 }.run(&mut result).await.err().map(Into::into);
    result
}

impl Round {
    fn request(&self, step: Option<Step>) -> om::ApplyMirror {
        om::ApplyMirror {
            bucket: self.job.lease.rules.as_ref().map(om::SiteRules::destination_address),
            attempt: self.attempt,
            step,
            data: None,
        }
    }

    async fn call(&self, step: Option<Step>) -> Result<om::MirrorReply, Error> {
        self.job.link.remote.mirror(&self.request(step)).await.map_err(|error| failure(&error))
    }

    async fn run(mut self, result: &mut om::SiteResult) -> Result<(), Error> {
        let begun = self.job.link.remote.mirror(&self.request(Some(Step::Begin(self.round.clone())))).await;
        result.is_unfinished = begun.as_ref().is_err_and(|error| error.code() == "InvalidBucketState");
        om::MirrorReply { attempt: self.attempt, is_full: self.round.is_full, .. } =
            begun.map_err(|it| failure(&it))?;
        if self.attempt == 0 {
            return Ok(());
        }
        let (this, mut files, mut next) = (Arc::new(self), Files::default(), Some(Bytes::new()));
        let Job { gateway, lease, .. } = &*this.job;
        while let Some(cursor) = next {
            let read = om::ReadMirror { bucket_id: lease.bucket_id, round: Some(this.round.clone()), cursor };
            let page = gateway.client.read_mirror(&context(gateway.timeout()), read).await?;
            for index in this.call(Some(Step::Page(page.clone()))).await?.missing {
                let entry = page.entries.get(index as usize).cloned();
                let entry = entry.ok_or_else(|| Error::invalid("the mirror requests a file that the page lacks"))?;
                this.wait(&mut files, KEYS_MAX - 1).await?;
                files.running.spawn(this.clone().send_file(entry));
            }
            next = Some(page.next).filter(|next| !next.is_empty());
        }
        this.wait(&mut files, 0).await?;
        if let Some(error) = files.first_error {
            (result.failed_files, result.is_unfinished) = (files.failed, true);
            return Err(error);
        }
        this.call(Some(Step::Finish(Finish {}))).await.map(drop)
    }

    /// Waits until at most `count` files are in transfer. A failed file ends the round only if the mirror is down.
    async fn wait(&self, files: &mut Files, count: usize) -> Result<(), Error> {
        while files.running.len() > count
            && let Some(ended) = files.running.join_next().await
        {
            if let Err(error) = ended.map_err(|error| Error::internal(format!("a transfer has panicked: {error}")))? {
                self.call(None).await?;
                files.failed += 1;
                files.first_error.get_or_insert(error);
            }
        }
        Ok(())
    }

    async fn send_file(self: Arc<Self>, mut entry: om::MirrorEntry) -> Result<(), Error> {
        let (remote, path, length) = (&self.job.link.remote, entry.path.clone(), entry.length);
        if let Some((own, key)) =
            entry.meta.as_mut().and_then(|meta| meta.encryption.as_mut()).zip(remote.kms_key.as_ref())
        {
            own.key.clone_from(key);
        }
        let open =
            || async { self.read(&path, length).await.map_err(|error| ozone_s3_copy::Error::Invalid(error.message)) };
        let sent = remote.mirror_file(&self.request(Some(Step::File(entry))), length + 4, open).await;
        sent.map_err(|error| failure(&error).context(format_args!("`{}`", String::from_utf8_lossy(&path))))
    }

    /// Returns the plaintext of a file in the round's snapshot, followed by its CRC32C.
    async fn read(&self, path: &[u8], length: u64) -> Result<Chunks, Error> {
        let Job { gateway, lease, .. } = &*self.job;
        let flow = gateway.memory.flow(length.min(gateway.read_window())).await?;
        let ctx =
            CallContext { user: Some(lease.owner.as_str().into()), ..context(gateway.timeout()) }.with_site_worker();
        let key = [format!(".snapshot/{}/", self.round.snapshot).as_bytes(), path].concat().into();
        let lookup = om::LookupKey { bucket: lease.bucket.clone(), key, want_data: true, ..Default::default() };
        let found = gateway.client.lookup_key(&ctx, lookup).await?;
        let mut reader = gateway.client.reader(&ctx, &lease.bucket.clone().unwrap_or_default(), &found, 0..length)?;
        reader.set_window(flow.window());
        let data = local::chunks(match reader.next().await? {
            Some(first) => Payload::Streaming { first, rest: Box::new(reader), flow: Box::new(flow) },
            None => Payload::Empty,
        });
        let with_checksum = stream::try_unfold(Some((data, 0)), |state| async move {
            let Some((mut data, crc)) = state else { return Ok(None) };
            Ok(Some(match data.try_next().await? {
                Some(chunk) => (chunk.clone(), Some((data, crc32c_combine(crc, crc32c(&chunk), chunk.len() as u64)))),
                None => (Bytes::copy_from_slice(&crc.to_be_bytes()), None),
            }))
        });
        Ok(with_checksum.boxed())
    }
}
