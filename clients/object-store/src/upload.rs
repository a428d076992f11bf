//! Multipart uploads. Parts of any length are written concurrently and then committed together as one key.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use object_store::path::Path;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};
use ozone_client::Written;
use ozone_client::proto::om::v1 as om;
use parking_lot::Mutex;

use crate::Bucket;
use crate::error::{generic_error, key_error};

/// A multipart upload in progress. If it is aborted or dropped, its parts are freed when their grants end.
pub(crate) struct Upload {
    bucket: Bucket,
    info: om::BucketInfo,
    location: Path,
    meta: om::ObjectMeta,
    parts_started: usize,
    /// The bytes of all started parts.
    length: u64,
    parts: Arc<Mutex<BTreeMap<usize, Written>>>,
}

impl Upload {
    pub fn new(bucket: Bucket, info: om::BucketInfo, location: Path, meta: om::ObjectMeta) -> Self {
        Self { bucket, info, location, meta, parts_started: 0, length: 0, parts: Arc::default() }
    }

    /// Builds the request that commits all parts. Fails if a part has not been written completely.
    fn commit_request(&self) -> Result<om::CommitKey> {
        let parts = self.parts.lock();
        if parts.len() != self.parts_started {
            let text = format!(
                "cannot complete the upload: only {} of {} parts were written",
                parts.len(),
                self.parts_started
            );
            return Err(generic_error(ozone_common::Error::invalid(text)));
        }
        let commit = om::CommitKey { meta: Some(self.meta.clone()), ..om::CommitKey::default() };
        // The parts themselves keep their grants alive.
        Ok(Written::join(parts.values()).map_err(generic_error)?.into_commit(commit).0)
    }
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Upload({}/{}, {} parts)", self.bucket, self.location, self.parts_started)
    }
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let number = self.parts_started;
        let parts = self.parts.clone();
        self.parts_started += 1;
        let bucket = self.bucket.clone();
        let info = self.info.clone();
        let location = self.location.clone();
        let length = data.content_length() as u64;
        self.length += length;
        let meta = self.meta.clone();
        let total = self.length;
        async move {
            let writer = bucket.client.part_writer(&bucket.context(), &info, meta.encryption.as_ref(), Some(length));
            bucket.check(&location, om::CommitKey { meta: Some(meta), ..om::CommitKey::default() }, total).await?;
            let mut writer = writer.map_err(generic_error)?;
            for chunk in data {
                writer.write(chunk).await.map_err(|error| key_error(error, &location))?;
            }
            writer.renew(&bucket.context());
            let written = writer.finish().await.map_err(|error| key_error(error, &location))?;
            parts.lock().insert(number, written);
            Ok(())
        }
        .boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        // cancel-safe: the upload keeps its parts, and so their grants, until the commit succeeds. A repeated commit is
        // harmless because the OM accepts each block only once.
        let commit = self.commit_request()?;
        let result = self.bucket.commit(&self.location, commit).await?;
        self.parts.lock().clear();
        Ok(result)
    }

    async fn abort(&mut self) -> Result<()> {
        self.parts.lock().clear();
        Ok(())
    }
}
