//! Storage classes, which let an object use a different replication than its bucket (S3 User Guide, "Understanding and
//! managing Amazon S3 storage classes").
//!
//! The configuration maps each class to a replication. With `STANDARD_IA`, the writer can also choose the replication
//! through Apache Ozone's `x-amz-meta-storage-config` header. In both cases the class name is stored with the object.

use std::borrow::Cow;

use ozone_client::proto::om::v1 as om;
use ozone_common::replication::Replication;

use super::backend::Backend;
use crate::error::{S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::object_meta::STORAGE_CLASS;

/// The user metadata key through which a writer chooses the replication.
const STORAGE_CONFIG_KEY: &str = "storage-config";
/// The only storage class for which `STORAGE_CONFIG_KEY` takes effect.
const CONFIGURABLE_CLASS: &str = "STANDARD_IA";

impl<B: Backend> ObjectService<B> {
    /// Returns the bucket info to write an object with, adjusted for the object's storage class. Records the class's
    /// replication in `meta`.
    ///
    /// # Errors
    /// `InvalidArgument` if the writer specifies an invalid replication.
    pub(super) fn apply_storage_class<'b>(
        &self,
        bucket: &'b om::BucketInfo,
        meta: &mut om::ObjectMeta,
    ) -> S3Result<Cow<'b, om::BucketInfo>> {
        let Some(class) = meta.headers.get(STORAGE_CLASS) else { return Ok(Cow::Borrowed(bucket)) };
        let requested = match meta.user.get(STORAGE_CONFIG_KEY).filter(|_| class == CONFIGURABLE_CLASS) {
            Some(text) => Some(Replication::parse_requested(text).map_err(|error| {
                S3Error::invalid_argument("x-amz-meta-storage-config", text.as_bytes(), error.message)
            })?),
            None => self.shared.config.storage_class(class)?,
        };
        let Some(requested) = requested else { return Ok(Cow::Borrowed(bucket)) };
        // The bucket's inline limit assumes its own replica count, so it does not apply if the class needs more
        // replicas.
        let allows_inline =
            requested.small().min_replicas() <= bucket.replication.parse::<Replication>()?.small().min_replicas();
        meta.replication = requested.to_string();
        Ok(Cow::Owned(om::BucketInfo {
            replication: meta.replication.clone(),
            inline_max: if allows_inline { bucket.inline_max } else { 0 },
            ..bucket.clone()
        }))
    }
}

#[cfg(test)]
mod tests {
    use crate::op::test_support::{Call, Fixture, call};

    #[tokio::test]
    async fn storage_class_selects_replication() {
        let fixture = Fixture::with_config(|config| {
            config.storage_classes = [("REDUCED_REDUNDANCY", "ONE"), ("GLACIER", "rs-6-3-1024k@HDD")]
                .map(|(class, replication)| (class.to_owned(), replication.to_owned()))
                .into();
        })
        .await;
        let replication_of =
            |key: &str| fixture.backend.state.lock().buckets["bucket"].keys[key.as_bytes()].replication.clone();
        let class = "x-amz-storage-class";
        for (class_name, config, expected) in [
            ("STANDARD", "", "RATIS/THREE"),
            ("REDUCED_REDUNDANCY", "", "RATIS/ONE"),
            ("GLACIER", "", "EC/rs-6-3-1024k@HDD"),
            ("STANDARD_IA", "", "RATIS/THREE"),
            ("STANDARD_IA", "rs-3-2-1024k@SSD", "EC/rs-3-2-1024k@SSD"),
            // With other classes, the header is ordinary user metadata.
            ("STANDARD", "rs-3-2-1024k", "RATIS/THREE"),
            ("GLACIER", "anything", "EC/rs-6-3-1024k@HDD"),
        ] {
            let with_class = |call: Call| {
                let call = call.header(class, class_name);
                if config.is_empty() { call } else { call.header("x-amz-meta-storage-config", config) }
            };
            let case = format!("{class_name} {config}");
            fixture.send(with_class(call("PUT", "/bucket/put").body("x"))).await.ok();
            let copy = call("PUT", "/bucket/copy").header("x-amz-copy-source", "bucket/put");
            fixture.send(copy.header(class, class_name)).await.ok();
            let initiated = fixture.send(with_class(call("POST", "/bucket/parts?uploads"))).await.ok();
            let upload = initiated.text("InitiateMultipartUploadResult", "UploadId");
            let part = call("PUT", format!("/bucket/parts?partNumber=1&uploadId={upload}")).body("x");
            let etag = fixture.send(part).await.ok().etag();
            let list = format!(
                "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
            );
            fixture.send(call("POST", format!("/bucket/parts?uploadId={upload}")).body(list)).await.ok();
            for key in ["put", "copy", "parts"] {
                assert_eq!(replication_of(key), expected, "{case}: {key}");
                let head = fixture.send(call("HEAD", format!("/bucket/{key}"))).await.ok();
                assert_eq!(head.header(class), Some(class_name).filter(|name| *name != "STANDARD"), "{case}: {key}");
            }
            let appended = call("PUT", "/bucket/put").header("x-amz-write-offset-bytes", "1").body("y");
            fixture.send(appended).await.ok();
            assert_eq!(replication_of("put"), expected, "{case}: appended to");
            let listed = fixture.send(call("GET", "/bucket?list-type=2")).await.ok();
            assert_eq!(listed.texts("ListBucketResult", "StorageClass"), [class_name; 3]);
        }
        let unknown = call("PUT", "/bucket/k").header(class, "STANDARD_IA").header("x-amz-meta-storage-config", "FOUR");
        fixture.send(unknown).await.assert_status(400, "InvalidArgument");
        fixture.send(call("PUT", "/bucket/k").header(class, "TAPE")).await.assert_status(400, "InvalidStorageClass");
    }
}
