//! Replica writes: PutObject, CompleteMultipartUpload and DeleteObject with the headers of [`ozone_s3::replica`].

use http::{HeaderMap, header};
use ozone_client::proto::om::v1 as om;
use ozone_iam::Action;
use ozone_s3::etag::ETag;
use ozone_s3::replica::{AFTER, ETAG, MODIFIED, VERSION_ID};

use super::authorize::{Admission, access_denied};
use super::object::strict_text;
use super::{Backend, Request, append};
use crate::error::{S3Error, S3Result};
use crate::gateway::Gateway;
use crate::object_meta::parse_lock;
use crate::route::Op;

pub(super) fn is_requested(request: &Request) -> bool {
    request.headers.contains_key(VERSION_ID)
}

impl<B: Backend> Gateway<B> {
    /// Authorizes a replica write in addition to its operation, and stores it in the request. Native ACLs cannot allow
    /// it, because they have no such permission.
    pub(super) async fn authorize_replica_write(&self, request: &mut Request) -> S3Result<()> {
        let is_conditional = request.headers.keys().any(|name| name.as_str().contains(header::IF_MATCH.as_str()));
        let action = match request.op {
            Op::PutObject if append::offset(&request.headers)?.is_none() => Action::ReplicateObject,
            Op::CompleteMultipartUpload => Action::ReplicateObject,
            Op::DeleteObject if !is_conditional => Action::ReplicateDelete,
            _ => return Err(S3Error::not_implemented(format_args!("the header {VERSION_ID} on this request"))),
        };
        let (bucket, key) = (self.bucket(request, request.bucket()?.as_str()).await?, request.key()?.clone());
        self.authorize_also(request, &bucket, action, key.as_bytes())?;
        if request.admission != Admission::ByS3Rules {
            return Err(access_denied(request, action));
        }
        request.extras.replica = Some(Box::new(parse(&request.headers)?));
        Ok(())
    }
}

fn parse(headers: &HeaderMap) -> S3Result<om::ReplicaWrite> {
    let text = |name| strict_text(headers, name).map(Option::unwrap_or_default);
    let (modified, etag) = (text(MODIFIED)?, text(ETAG)?);
    let (etag_md5, etag_parts) = match ETag::parse(etag) {
        Some(ETag::Md5 { md5, parts }) => (md5.to_vec().into(), parts),
        _ if etag.is_empty() => Default::default(),
        _ => return Err(S3Error::invalid_argument(ETAG, etag.as_bytes(), "expected 32 hex digits and an optional -N")),
    };
    let invalid_time = |_| S3Error::invalid_argument(MODIFIED, modified.as_bytes(), "expected milliseconds since 1970");
    Ok(om::ReplicaWrite {
        after_version: text(AFTER)?.to_owned(),
        version: text(VERSION_ID)?.to_owned(),
        modified_ms: modified.parse().map_err(invalid_time)?,
        etag_md5,
        etag_parts,
        lock: parse_lock(headers)?,
    })
}

/// Adds the request's replica write to the conditions of its commit. Returns the ETag that it gives the object, if any.
pub(super) fn add_to(conditions: &mut Option<om::Conditions>, request: &Request) -> Option<ETag> {
    let write = request.extras.replica.as_deref()?;
    conditions.get_or_insert_default().replica = Some(write.clone());
    Some(ETag::Md5 { md5: *write.etag_md5.first_chunk()?, parts: write.etag_parts })
}
