//! Replica writes: PutObject, CompleteMultipartUpload and DeleteObject with the headers of [`ozone_s3::replica`].

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use ozone_client::proto::om::v1 as om;
use ozone_common::name::VolumeName;
use ozone_iam::Action;
use ozone_s3::etag::ETag;
use ozone_s3::replica::{
    AFTER, ERASED, ETAG, GRANT_SID, IMPORTED, MISSING_GRANT, MODIFIED, OTHER_SITE, SUPPORTED, VERSION_ID, VOLUME,
};

use super::authorize::{Admission, access_denied};
use super::object::strict_text;
use super::{Backend, Bucket, Request, append};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::AccessService;
use crate::object_meta::{parse_lock, set_lock_headers};
use crate::response::Response;
use crate::route::Op;

/// The ID of a version that was written without versioning. A key has at most one, so a copy with it replaces another.
const NULL: &str = "null";

pub(super) fn is_requested(request: &Request) -> bool {
    request.headers.contains_key(VERSION_ID)
}

/// Adds the header by which a client knows that replica writes are not taken for ordinary ones.
pub(super) fn announce(mut response: Response, is_supported: bool) -> Response {
    if is_supported {
        response.headers.insert(SUPPORTED, HeaderValue::from_static("true"));
    }
    response
}

/// Returns the statement of a bucket policy that allows the request's user to make replica writes.
fn grant(request: &Request, bucket: &Bucket) -> String {
    let statement = serde_json::json!({
        "Sid": GRANT_SID,
        "Effect": "Allow",
        "Principal": { "AWS": &**request.identity.user() },
        "Action": [Action::ReplicateObject.to_string(), Action::ReplicateDelete.to_string()],
        "Resource": format!("arn:aws:s3:::{}/*", bucket.name),
    });
    statement.to_string()
}

/// Returns whether a replica's writer may take `action` without a rule that allows it. It can destroy no data.
pub(super) fn is_writers(request: &Request, action: Action) -> bool {
    match action {
        Action::BypassGovernanceRetention | Action::PutObjectAcl => false,
        // Any other replica write that names a version removes only a delete marker.
        Action::DeleteObjectVersion => {
            request.op == Op::DeleteObject && request.query.has("versionId") && !request.headers.contains_key(ERASED)
        }
        _ => true,
    }
}

/// Returns whether the writer may be exempt from the bucket policy for `action`. Only a demoted replica qualifies, and
/// only while no write replaces a version. The policy can always stop deletes and changes of legal holds.
pub(super) fn may_skip_policy(request: &Request, bucket: &Bucket, action: Action) -> bool {
    bucket.site.is_some_and(|role| role.is_replica)
        && bucket.versioning() == om::Versioning::Enabled
        && action != Action::ReplicateDelete
        && request.op != Op::PutObjectLegalHold
}

impl<B: Backend> AccessService<B> {
    /// Adds [`MISSING_GRANT`] to the response of HeadBucket, if the user lacks that grant.
    pub(super) async fn add_missing_grant(&self, request: &Request, response: Response) -> S3Result<Response> {
        let bucket = self.shared.bucket(request, request.bucket()?.as_str()).await?;
        if !self.lacks_replica_grant(request, &bucket) {
            return Ok(response);
        }
        response.text(HeaderName::from_static(MISSING_GRANT), &BASE64_STANDARD.encode(grant(request, &bucket)))
    }

    /// Moves a request of another site to the volume that it names, which only admins and the bucket's writer may do.
    pub(super) async fn admit_source(&self, request: &mut Request) -> S3Result<()> {
        let is_read = matches!(
            request.op,
            Op::ListObjectVersions
                | Op::HeadObject
                | Op::GetObject
                | Op::GetObjectTagging
                | Op::GetObjectRetention
                | Op::GetObjectLegalHold
        );
        // `authorize_other_site` limits the writes.
        if !is_read && !request.headers.contains_key(OTHER_SITE) {
            return Err(S3Error::not_implemented(format_args!("the header {VOLUME} on this request")));
        }
        let volume = VolumeName::new(strict_text(&request.headers, VOLUME)?.unwrap_or_default())?;
        let is_own = volume.as_str() == &**request.volume();
        let user = request.identity.user().clone();
        let has_key = !user.is_empty() && request.identity.session().is_none();
        let denied = || S3Error::new(S3Code::AccessDenied, "only an admin or a replica's writer may name its volume");
        if !is_own {
            request.identity = has_key.then_some(request.identity.in_volume(volume.as_str())).ok_or_else(denied)?;
        }
        let bucket = self.shared.bucket(request, request.bucket()?.as_str()).await;
        let is_writer =
            |bucket: &Bucket| bucket.site.is_some_and(|role| role.receives()) && bucket.site_writer == *user;
        request.extras.is_site_writer = has_key && bucket.as_deref().is_ok_and(is_writer);
        if !(is_own || request.extras.is_site_writer || request.identity.account().is_admin) {
            return Err(denied());
        }
        request.extras.is_other_site = is_read;
        bucket.map(drop)
    }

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
        let bucket = self.shared.bucket(request, request.bucket()?.as_str()).await?;
        let key = request.key()?.clone();
        let write = parse(&request.headers)?;
        let lock = write.lock.unwrap_or_default();
        // The lock replaces that of the upload, so the policies must see it and decide again.
        if let Some(headers) = request.extras.upload_headers.as_mut().filter(|_| write.lock.is_some()) {
            set_lock_headers(headers, &lock);
        }
        // Only a paired bucket is known to give a copy its default retention. In any other, omitting the lock is a
        // choice of retention too.
        let gets_default = request.headers.contains_key(OTHER_SITE) && bucket.site.is_some_and(|role| role.is_paired);
        let has_default =
            action == Action::ReplicateObject && !gets_default && bucket.lock.is_some_and(|default| default.mode != 0);
        request.extras.skips_default_retention = has_default;
        let further = [
            write.lock.map(|_| Action::PutObject),
            (lock.mode != 0 || has_default).then_some(Action::PutObjectRetention),
            lock.held.map(|_| Action::PutObjectLegalHold),
        ];
        for action in [action].into_iter().chain(further.into_iter().flatten()) {
            let is_allowed = self.authorize_also(request, &bucket, action, key.as_bytes()).is_ok();
            if is_allowed && request.admission == Admission::ByS3Rules {
                continue;
            }
            let mut error = access_denied(request, action);
            if action.is_replica_write() && self.lacks_replica_grant(request, &bucket) {
                let cure = "Ownership and wildcards do not allow it; add this statement to the bucket policy";
                error.message = format!("{}. {cure}: {}", error.message, grant(request, &bucket)).into();
            }
            return Err(error);
        }
        if write.is_erased && action == Action::ReplicateDelete && request.headers.contains_key(OTHER_SITE) {
            self.authorize_hiding(request, &bucket, key.as_bytes(), &write.version)?;
        }
        if write.version == NULL && !write.after_version.is_empty() && bucket.versioning() == om::Versioning::Enabled {
            self.authorize_replacing_version(request, &bucket, NULL).await?;
        }
        request.extras.replica = Some(Box::new(write));
        Ok(())
    }
}

fn parse(headers: &HeaderMap) -> S3Result<om::ReplicaWrite> {
    let text = |name| strict_text(headers, name).map(Option::unwrap_or_default);
    let modified = text(MODIFIED)?;
    let etag = text(ETAG)?;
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
        is_erased: headers.contains_key(ERASED),
        is_imported: headers.contains_key(IMPORTED),
    })
}

/// Adds the request's replica write to the conditions of its commit. Returns the ETag that it gives the object, if any.
pub(super) fn add_to(conditions: &mut Option<om::Conditions>, request: &Request) -> Option<ETag> {
    let write = request.extras.replica.as_deref()?;
    conditions.get_or_insert_default().replica = Some(write.clone());
    Some(ETag::Md5 { md5: *write.etag_md5.first_chunk()?, parts: write.etag_parts })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_and_etag_must_be_well_formed() {
        let md5 = "0".repeat(32);
        for (modified, etag, is_valid) in [("5", "", true), ("5", &md5, true), ("", "", false), ("5", "0-1", false)] {
            let pairs = [(VERSION_ID, "a"), (MODIFIED, modified), (ETAG, etag)];
            let headers =
                HeaderMap::from_iter(pairs.map(|(name, text)| (name.parse().unwrap(), text.parse().unwrap())));
            assert_eq!(parse(&headers).is_ok(), is_valid, "{modified} {etag}");
        }
    }
}
