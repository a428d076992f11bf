//! Requests for the ancestors of what is shared with a user. Clients look at them before they use a folder, so they
//! get an answer that shows only the way to it.

use http::header;
use ozone_iam::{Action, Share};

use super::authorize::{Admission, evaluator};
use super::backend::Backend;
use super::{Bucket, Request};
use crate::error::{S3Code, S3Result};
use crate::gateway::AccessService;
use crate::response::Response;
use crate::route::Op;

/// The ETag of an object without data.
const EMPTY_ETAG: &str = "\"d41d8cd98f00b204e9800998ecf8427e\"";

impl<B: Backend> AccessService<B> {
    /// Returns whether `prefix` leads to a share of the user that `selects` accepts, and no policy forbids `action`.
    fn is_on_way(
        &self,
        request: &Request,
        bucket: &Bucket,
        (action, prefix): (Action, &[u8]),
        selects: impl Fn(&Share) -> bool,
    ) -> bool {
        let leads = |share: &Share| share.path.as_bytes().starts_with(prefix) && selects(share);
        evaluator(request, Some(bucket), action).shares().any(leads) && !self.is_forbidden(request, bucket, action)
    }

    /// Admits a request that the rules do not allow, if it asks for the way.
    pub(super) fn admit_way(&self, request: &mut Request, bucket: &Bucket) -> Option<Admission> {
        let prefix = match request.op {
            Op::HeadBucket => &[][..],
            Op::ListObjects | Op::ListObjectsV2 if request.query.bytes("delimiter") == Some(b"/") => {
                request.query.bytes("prefix").unwrap_or_default()
            }
            _ => return None,
        };
        request.extras.lists_only_way = self.is_on_way(request, bucket, (Action::ListBucket, prefix), |_| true);
        request.extras.lists_only_way.then_some(Admission::ByS3Rules)
    }

    /// Returns the answer that replaces a refusal, if the request treats a folder on the way as an object. S3A and
    /// pyarrow test whether the folder's name is a file's, and pyarrow puts a marker for each ancestor of what it writes.
    pub(super) async fn answer_on_way(&self, request: &Request) -> Option<S3Result<Response>> {
        let is_marker = request.op == Op::PutObject && has_no_data(request);
        let key = request.key().ok()?.as_bytes();
        if request.op != Op::HeadObject && !(is_marker && key.ends_with(b"/")) {
            return None;
        }
        // The operation itself reports a missing bucket.
        let bucket = self.shared.bucket(request, request.bucket().ok()?.as_str()).await.ok()?;
        let action = if is_marker { Action::PutObject } else { Action::GetObject };
        let is_beyond = |share: &Share| share.is_within(key) && !share.covers(key) && (share.write || !is_marker);
        self.is_on_way(request, &bucket, (action, key), is_beyond).then(|| match is_marker {
            true => Response::ok().text(header::ETAG, EMPTY_ETAG),
            false => Err(S3Code::NoSuchKey.into()),
        })
    }
}

fn has_no_data(request: &Request) -> bool {
    let length = request.headers.get("x-amz-decoded-content-length");
    length.or_else(|| request.headers.get(header::CONTENT_LENGTH)).is_some_and(|length| length == "0")
}
