//! Multipart uploads, which are completed, aborted, both at once, or abandoned.

use bytes::Bytes;
use md5::{Digest, Md5};
use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;
use ozone_common::limits::PART_LENGTH_MIN;

use super::{Actor, Unsuccessful, millis, to_bytes};
use crate::report;
use crate::workload::bucket::Bucket;
use crate::workload::content::Content;
use crate::workload::model::{Condition, Operation, Upload, VersionId};

const NOT_FOUND: Result<(), Unsuccessful> = Err(Unsuccessful::Rejected(ErrorCode::UploadNotFound));

impl Actor {
    pub(super) async fn upload(&self, bucket: &Bucket, key: &str) -> Option<()> {
        let upload = self.upload_parts(bucket, key).await?;
        let ended = match self.random.below(6) {
            0..2 => self.complete(bucket, &upload, false).await,
            2 => self.abort(bucket, &upload, false).await,
            3..5 => self.complete_and_abort(bucket, &upload).await,
            _ => {
                // A client may resume an upload that another one has abandoned.
                let earlier = bucket.model().abandoned_uploads.pop_if(|_| self.random.chance(0.3));
                bucket.model().abandoned_uploads.push(upload);
                report::count("objects: abandoned uploads");
                return self.complete(bucket, &earlier?, false).await.ok();
            }
        };
        ended.ok()?;
        bucket.model().ended_uploads.insert(upload.id);
        Some(())
    }

    /// Starts an upload and writes its parts. Some parts are replaced, and some are left out of the object.
    async fn upload_parts(&self, bucket: &Bucket, key: &str) -> Option<Upload> {
        let info = bucket.info.lock().clone();
        let encryption =
            self.check(bucket, "create a data key", self.client.new_encryption(&self.context(), &info).await)?;
        let meta = Some(om::ObjectMeta { encryption: encryption.clone(), ..Default::default() });
        let request = om::InitiateUpload { bucket: bucket.address(), key: to_bytes(key), meta };
        let id =
            self.check(bucket, "start an upload", self.client.initiate_upload(&self.context(), request).await)?.upload;

        // The upload has the bucket's replication at its start, which a conversion may have changed.
        let request =
            om::ListParts { bucket: bucket.address(), key: to_bytes(key), upload: id.clone(), ..Default::default() };
        let listed = self.check(bucket, "list the parts", self.client.list_parts(&self.context(), request).await)?;
        let info = om::BucketInfo { replication: listed.meta.unwrap_or_default().replication, ..info };

        // Each entry is a part's number, its data, and whether the object includes it.
        let mut planned = vec![(2, self.any_content(bucket), true)];
        if self.random.chance(0.3) {
            planned.insert(0, (self.random.range(1..=3) as u32, self.any_content(bucket), false));
        }
        if self.random.chance(0.1) && self.can_afford(PART_LENGTH_MIN) {
            planned.push((1, bucket.new_content(&self.random, PART_LENGTH_MIN), true));
        }
        let mut parts = Vec::new();
        for (part, content, is_included) in planned {
            let md5 = Bytes::copy_from_slice(&u128::from(content.seed).to_be_bytes());
            let request = om::CommitPart {
                bucket: bucket.address(),
                key: to_bytes(key),
                upload: id.clone(),
                part,
                md5: md5.clone(),
                ..Default::default()
            };
            let commit = async {
                let writer =
                    self.client.part_writer(&self.context(), &info, encryption.as_ref(), Some(content.length))?;
                let (request, _hold) = self.write(writer, content).await?.into_part(request);
                self.client.commit_part(&self.context(), request).await
            };
            self.check(bucket, &format!("upload part {part} of {key}"), commit.await)?;
            if is_included {
                parts.insert(0, (om::CompletedPart { part, md5, checksum: None }, content));
            }
        }
        Some(Upload { key: key.to_owned(), id, parts })
    }

    /// Completes an upload, which may already be gone only if an abort `is_racing`.
    pub(super) async fn complete(&self, bucket: &Bucket, upload: &Upload, is_racing: bool) -> Result<(), Unsuccessful> {
        let (parts, contents): (Vec<om::CompletedPart>, Vec<Content>) = upload.parts.iter().cloned().unzip();
        let etag = parts.iter().fold(Md5::new(), |hash, part| hash.chain_update(&part.md5)).finalize();
        let object = bucket.model().new_object(contents, Some(Bytes::copy_from_slice(&etag))).id;
        let key = &upload.key;
        let put =
            |version| vec![(key.clone(), Operation::Put { object, condition: Condition::Any, version, lock: None })];
        let request = om::CompleteUpload {
            bucket: bucket.address(),
            key: to_bytes(key),
            upload: upload.id.clone(),
            parts,
            ..Default::default()
        };
        let (ctx, label) = (self.context(), format!("complete upload {} of {key}", upload.id));
        let completed = self.client.complete_upload(&ctx, request);
        self.request(bucket, &label, put(VersionId::Unknown), completed, |_, result| match result {
            Ok(committed) => Some(put(VersionId::parse(&committed.version))),
            Err(code) => (is_racing && code == ErrorCode::UploadNotFound).then(Vec::new),
        })
        .await?;
        report::count("objects: completed uploads");
        Ok(())
    }

    async fn abort(&self, bucket: &Bucket, upload: &Upload, is_racing: bool) -> Result<(), Unsuccessful> {
        let request =
            om::AbortUpload { bucket: bucket.address(), key: to_bytes(&upload.key), upload: upload.id.clone() };
        let (ctx, label) = (self.context(), format!("abort upload {} of {}", upload.id, upload.key));
        let aborted = self.client.abort_upload(&ctx, request);
        self.request(bucket, &label, Vec::new(), aborted, |_, result| match result {
            Ok(_) => Some(Vec::new()),
            Err(code) => (is_racing && code == ErrorCode::UploadNotFound).then(Vec::new),
        })
        .await?;
        report::count("objects: aborted uploads");
        Ok(())
    }

    /// Sends both requests at about the same time. Exactly one of them must end the upload.
    async fn complete_and_abort(&self, bucket: &Bucket, upload: &Upload) -> Result<(), Unsuccessful> {
        let jitter = || tokio::time::sleep(self.random.duration(millis(0)..=millis(2)));
        let complete = async {
            jitter().await;
            self.complete(bucket, upload, true).await
        };
        let abort = async {
            jitter().await;
            self.abort(bucket, upload, true).await
        };
        let (completed, aborted) = futures::join!(complete, abort);
        if completed == aborted && (completed.is_ok() || completed == NOT_FOUND) {
            report::violation("I3", format!("completing and aborting {upload:?} both returned {completed:?}"));
        }
        report::count("objects: races of complete and abort");
        completed.or(aborted)
    }
}
