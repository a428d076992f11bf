//! Reconstructs the headers of CreateMultipartUpload, against which the upload's parts and completion are authorized.
//!
//! An upload stores its settings, but not whether the client named them or left them to a default. Each request that
//! would have started the same upload is therefore as good as the real one.

use http::{HeaderMap, HeaderValue};
use ozone_client::proto::om::v1 as om;
use ozone_iam::{CannedAcl, acl_from_om};

use crate::encryption::put_encryption_headers;
use crate::object_meta::{REDIRECT, STANDARD, STORAGE_CLASS, set_lock_headers};
use crate::op::Bucket;

const ALGORITHM: &str = "x-amz-server-side-encryption";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";

/// Returns the sets of headers with which `owner` can start an upload that has `meta`. There are at most 24.
pub(crate) fn initial_headers(bucket: &Bucket, owner: &str, meta: &om::ObjectMeta) -> Vec<HeaderMap> {
    let mut explicit = HeaderMap::new();
    put_encryption_headers(&mut explicit, meta.encryption.as_ref());
    set_lock_headers(&mut explicit, &meta.lock.unwrap_or_default());
    for name in [STORAGE_CLASS, REDIRECT] {
        if let Some(value) = meta.headers.get(name).and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok()) {
            explicit.insert(name, value);
        }
    }
    let without = |names: &[&str]| {
        let mut headers = explicit.clone();
        for name in names {
            headers.remove(*name);
        }
        headers
    };
    let text = |name: &str| explicit.get(name).and_then(|value| value.to_str().ok());
    let default = bucket.settings.encryption.as_ref().filter(|default| text(ALGORITHM) == Some(&*default.algorithm));
    let mut requests = vec![explicit.clone()];
    requests.extend(default.map(|_| without(&[ALGORITHM, KMS_KEY])));
    if text(KMS_KEY)
        .is_some_and(|key| key == ozone_kms::DEFAULT_KEY || default.is_some_and(|default| default.key == key))
    {
        requests.push(without(&[KMS_KEY]));
    }
    if !explicit.contains_key(STORAGE_CLASS) {
        add_optional(&mut requests, STORAGE_CLASS, &[STANDARD]);
    }
    // An upload that belongs to the bucket's owner stores no ACL.
    let is_writers = bucket.rules().ownership.acls_enabled() && !meta.is_bucket_owners && !owner.is_empty();
    let owner = if is_writers { owner } else { &bucket.owner };
    let acl = meta.acl.as_ref().map_or_else(|| CannedAcl::Private.to_acl(owner, &bucket.owner), acl_from_om);
    add_optional(&mut requests, "x-amz-acl", &CannedAcl::names_of(&acl, owner, &bucket.owner));
    requests
}

/// Adds a copy of each request for each value of the header `name`.
fn add_optional(requests: &mut Vec<HeaderMap>, name: &'static str, values: &[&'static str]) {
    for index in 0..requests.len() {
        for value in values {
            let mut headers = requests[index].clone();
            headers.insert(name, HeaderValue::from_static(value));
            requests.push(headers);
        }
    }
}
