//! Request authorization. This module is the only place that has `ozone-iam` evaluate a request against its bucket's
//! access rules. It has two entry points:
//!
//! ```text
//!   authorize           before the operation, if the request and the bucket are enough for a decision
//!   lookup_authorized   with the object's lookup, before any of it is returned, if the object affects the decision
//! ```
//! Each call to the cluster carries the result. If the S3 rules allow the request, the OM checks only the volume's
//! native ACL. If the S3 rules neither allow nor deny it and native ACLs are enabled, the OM checks native ACLs as it
//! does for any other client. A request that was never authorized carries no user, so the OM rejects its calls.
//!
//! An undecided result leaves this module only as the [`Admission`] of the call that the OM will decide, so dropping it
//! leaves that call without a user. If no such call exists, as for the permission to read a copy's tags, the module
//! asks the OM with `Authorize`, and returns a final result.

use futures::future::OptionFuture;
use http::HeaderMap;
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::site::PAIR_USER;
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Action, Caller, Evaluator, Place, Policy, Query, Reason, Scope, ServiceAction, Statements, Verdict};
use ozone_s3::upload::UploadSettings;

use super::backend::Backend;
use super::lock::requests_governance_bypass;
use super::object::Origin;
use super::version::version_of;
use super::{Bucket, ObjectRef, Request};
use crate::access::{self, S3RequestContext, is_authorized_after_body, reads_object};
use crate::error::{S3Error, S3Result};
use crate::gateway::AccessService;
use crate::object_meta::{LEGAL_HOLD, LOCK_MODE, LOCK_UNTIL, TAGGING_COUNT, parse_lock};
use crate::route::{Op, Target};

/// The basis on which a request is allowed to proceed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) enum Admission {
    /// The request has not been authorized yet.
    #[default]
    None,
    /// The S3 rules (policies, ACLs and ownership) allow the request.
    ByS3Rules,
    /// The S3 rules neither allow nor deny the request, so the OM checks its native ACLs.
    ByNativeAcls,
}

impl Admission {
    /// Combines the results for a request that needs two permissions. The S3 rules suffice only if they allow both.
    pub(super) fn and(self, other: Self) -> Self {
        if self == Self::ByS3Rules { other } else { self }
    }
}

/// What a decision is about. The default is the bucket itself.
#[derive(Clone, Copy, Default)]
struct Subject<'a> {
    key: Option<&'a [u8]>,
    object: Option<&'a om::KeyInfo>,
    /// The user that initiated the multipart upload.
    initiator: Option<&'a str>,
    /// Overrides the `prefix` query parameter.
    prefix: Option<&'a [u8]>,
    /// Overrides the `versionId` query parameter.
    version: Option<&'a str>,
}

impl<'a> Subject<'a> {
    fn key(key: &'a [u8]) -> Self {
        Self { key: Some(key), ..Self::default() }
    }
}

/// Returns the error for an action that no rule allows.
pub(super) fn access_denied(request: &Request, action: Action) -> S3Error {
    refusal(request, action, "no rule allows it")
}

fn refusal(request: &Request, action: Action, reason: &str) -> S3Error {
    let user = Some(&**request.identity.user()).filter(|user| !user.is_empty()).unwrap_or("anonymous");
    tracing::debug!(user, %action, reason, request_id = &*request.id, "request denied");
    let text = format!("Access Denied: user `{user}` may not perform {action}: {reason}");
    Error::new(ErrorCode::PermissionDenied, text).into()
}

/// Converts a verdict of the S3 rules to an admission, or to `AccessDenied`.
fn admit(request: &Request, bucket: &Bucket, action: Action, verdict: Verdict) -> S3Result<Admission> {
    match verdict {
        Verdict::Allowed => Ok(Admission::ByS3Rules),
        Verdict::Undecided if bucket.has_native_acls && !request.identity.user().is_empty() => {
            Ok(Admission::ByNativeAcls)
        }
        // The reason could reveal that the object exists, or how it is tagged.
        _ if depends_on_object(request, bucket, action) => {
            Err(refusal(request, action, "no rule allows it, or a policy denies it"))
        }
        _ => {
            let path = request.key().map_or(request.query.bytes("prefix").unwrap_or_default(), |key| key.as_bytes());
            let Some(other) = evaluator(request, Some(bucket), action).action_on_past(action, path) else {
                return Err(refused_by(request, action, verdict));
            };
            let reason = verdict.refusal().unwrap_or("no rule allows it");
            Err(refusal(request, action, &format!("{reason}; deleted data also needs {other}")))
        }
    }
}

fn refused_by(request: &Request, action: Action, verdict: Verdict) -> S3Error {
    verdict.refusal().map_or_else(|| access_denied(request, action), |reason| refusal(request, action, reason))
}

/// Returns the requester's rules for `action`. `bucket` is `None` if the action does not concern an existing bucket.
pub(super) fn evaluator<'a>(request: &'a Request, bucket: Option<&'a Bucket>, action: Action) -> Evaluator<'a> {
    let account = request.identity.account();
    let volume = &*account.volume;
    let joins_names = account.joins_names && volume != S3_VOLUME;
    let caller = Caller {
        user: &account.user,
        groups: [&account.groups, &[]],
        volume,
        is_admin: account.is_admin,
        is_tenant_admin: account.is_tenant_admin,
        policies: account.policies.as_deref(),
        restrictions: request.identity.restrictions(),
        session: request.identity.session_policy(),
        // An S3 request cannot name another volume.
        is_confined: true,
        has_tenant_account: joins_names,
    };
    let scope = match bucket {
        Some(bucket) => bucket.scope(action, volume, joins_names),
        None => {
            let name = request.target.bucket().map_or("", |bucket| bucket.as_str());
            Scope::of_volume(volume, name, joins_names)
        }
    };
    Evaluator { caller, scope, observer: None }
}

/// Returns true if the decision on `action` depends on the object's own owner, ACL or tags.
fn depends_on_object(request: &Request, bucket: &Bucket, action: Action) -> bool {
    evaluator(request, Some(bucket), action).depends_on_object(action)
}

/// Returns whether a paired cluster sends the request to its replica. It defines the replica's users and policies, and
/// has already applied them to the original.
fn is_copied(request: &Request, bucket: Option<&Bucket>) -> bool {
    bucket.and_then(|bucket| bucket.site).is_some_and(|role| role.is_replica) && &**request.identity.user() == PAIR_USER
}

fn is_missing(error: &Error) -> bool {
    matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::VersionNotFound)
}

impl<B: Backend> AccessService<B> {
    /// Evaluates `action` on `subject`. `bucket` is `None` if the action does not concern an existing bucket.
    fn evaluate(&self, request: &Request, bucket: Option<&Bucket>, action: Action, subject: Subject<'_>) -> Verdict {
        if request.extras.is_site_worker || request.extras.is_survey {
            return Verdict::Allowed;
        }
        let Subject { key, object, initiator, prefix, version } = subject;
        let meta = object.and_then(|info| info.meta.as_ref());
        let present_tags = object.and_then(|info| Some(&info.present_tags.as_ref()?.tags));
        let query = Query {
            key,
            prefix: prefix.or_else(|| request.query.bytes("prefix")),
            owner: object.map(|info| &*info.owner).or(initiator),
            acl: meta.and_then(|meta| meta.acl.as_ref()),
            is_present: present_tags.is_some(),
        };
        let existing_tags = present_tags.or(meta.map(|meta| &meta.tags));
        let now_ms = self.shared.env.clock.now_ms();
        let region = &*self.shared.config.region;
        let context = S3RequestContext { request, now_ms, region, existing_tags, version };
        let mut evaluator = evaluator(request, bucket, action);
        let is_copied = is_copied(request, bucket);
        let is_writers = request.extras.is_site_writer && (is_copied || super::replica::is_writers(request, action));
        // A policy for the clients of both sites must not stop replication, unless it denies replication itself.
        let is_for_clients = |bucket: &Bucket| {
            let replicated = Query { key: Some(key.or(query.prefix).unwrap_or_default()), ..query };
            super::replica::may_skip_policy(request, bucket, action)
                && !matches!(evaluator.decide(Action::ReplicateObject, replicated, &context), Verdict::Denied(_))
        };
        if is_writers && (is_copied || bucket.is_some_and(is_for_clients)) {
            evaluator.scope.bucket = evaluator.scope.bucket.map(|rules| ozone_iam::Bucket { policy: None, ..rules });
        }
        // During a rolling upgrade from release 0.3.0, nobody may know from where an entry in the trash has come.
        if bucket.is_some_and(|bucket| !bucket.om_checks_originals)
            && key.is_some_and(|key| Place::parse(key, evaluator.scope.has_directories).trash().is_some())
            && !evaluator.is_uniform_below(action, b"", Statements::All, &context)
        {
            return Verdict::Denied(Reason::BucketPolicy);
        }
        match evaluator.decide(action, query, &context) {
            Verdict::Undecided | Verdict::Unmatched if is_writers => Verdict::Allowed,
            verdict => verdict,
        }
    }

    /// Returns whether a policy forbids `action` on the request's key or prefix, so that no `Allow` could permit it.
    pub(super) fn is_forbidden(&self, request: &Request, bucket: &Bucket, action: Action) -> bool {
        let key = request.key().ok().map(|key| key.as_bytes());
        self.evaluate(request, Some(bucket), action, Subject { key, ..Subject::default() }).is_forbidden()
    }

    /// Authorizes `action` on the SSE-KMS key `key`. Without `bucket`, only the user's own policies apply.
    ///
    /// # Errors
    /// `AccessDenied` if the request is anonymous, or a policy denies it.
    pub(super) fn authorize_kms_key(
        &self,
        request: &Request,
        bucket: Option<&Bucket>,
        action: ServiceAction,
        key: &str,
    ) -> S3Result<()> {
        if request.extras.is_site_worker || request.extras.is_survey {
            return Ok(());
        }
        let skips_policy = |bucket: &Bucket| {
            request.extras.is_site_writer
                && (is_copied(request, Some(bucket))
                    || super::replica::may_skip_policy(request, bucket, Action::PutObject))
        };
        let now_ms = self.shared.env.clock.now_ms();
        let region = &*self.shared.config.region;
        let context = S3RequestContext { request, now_ms, region, existing_tags: None, version: None };
        let mut evaluator = evaluator(request, bucket, Action::GetObject);
        evaluator.scope.bucket.take_if(|_| bucket.is_some_and(skips_policy));
        let Some(reason) = evaluator.service_refusal(action, key, &context) else { return Ok(()) };
        let text = format!("Access Denied: {action} with the SSE-KMS key `{key}` is refused, because {reason}");
        Err(Error::new(ErrorCode::PermissionDenied, text).into())
    }

    /// Returns whether the user may make no replica writes in `bucket`, although no policy denies them.
    pub(super) fn lacks_replica_grant(&self, request: &Request, bucket: &Bucket) -> bool {
        let verdict = self.evaluate(request, Some(bucket), Action::ReplicateObject, Subject::key(b"*"));
        matches!(verdict, Verdict::Undecided | Verdict::Unmatched) && !request.identity.user().is_empty()
    }

    /// Returns the admission of a step that another site sends to `address`. The S3 rules allow it to a user who may
    /// replicate, list and read all keys of a bucket in her own volume. The OM decides on all others.
    pub(super) async fn authorize_step(&self, request: &Request, address: &om::BucketAddress) -> Admission {
        let is_own = address.volume == **request.volume();
        // The OM reports a missing bucket, to those who may know.
        let Some(Ok(bucket)) = OptionFuture::from(is_own.then(|| self.shared.bucket(request, &address.bucket))).await
        else {
            return Admission::ByNativeAcls;
        };
        if self.may_be_source(request, &bucket) { Admission::ByS3Rules } else { Admission::ByNativeAcls }
    }

    /// Checks that no policy denies a replica's writer to read `key`, whose copy she needs for a repair or a
    /// comparison.
    ///
    /// # Errors
    /// `AccessDenied` if one does.
    pub(super) fn authorize_copy(
        &self,
        request: &mut Request,
        bucket: &Bucket,
        volume: &str,
        key: &[u8],
    ) -> S3Result<()> {
        if volume != &**request.volume() {
            request.identity = request.identity.in_volume(volume);
        }
        request.extras.is_site_writer = true;
        let mut evaluated = self.evaluate(request, Some(bucket), Action::ReplicateObject, Subject::key(key));
        if bucket.versioning() == om::Versioning::Enabled && !matches!(evaluated, Verdict::Denied(_)) {
            evaluated = self.evaluate(request, Some(bucket), Action::GetObjectVersion, Subject::key(key));
        }
        match evaluated {
            Verdict::Denied(_) => Err(refused_by(request, Action::GetObjectVersion, evaluated)),
            _ => Ok(()),
        }
    }

    /// Returns whether the S3 rules let the user pair `bucket` with a source.
    fn may_be_source(&self, request: &Request, bucket: &Bucket) -> bool {
        let needed = [
            (Action::ReplicateObject, Subject::key(b"*")),
            (Action::GetObjectVersion, Subject::key(b"*")),
            (Action::ListBucketVersions, Subject::default()),
        ];
        needed
            .into_iter()
            .all(|(action, subject)| self.evaluate(request, Some(bucket), action, subject) == Verdict::Allowed)
    }

    /// Authorizes a replica write to hide `version` of `key`. Unlike a delete marker, that brings back an older version
    /// and cannot be undone.
    ///
    /// # Errors
    /// `AccessDenied` unless the user is the bucket's writer, may be its source, or may delete the version.
    pub(super) fn authorize_hiding(
        &self,
        request: &Request,
        bucket: &Bucket,
        key: &[u8],
        version: &str,
    ) -> S3Result<()> {
        let subject = Subject { version: Some(version), ..Subject::key(key) };
        let is_allowed = request.extras.is_site_writer
            || self.may_be_source(request, bucket)
            || self.evaluate(request, Some(bucket), Action::DeleteObjectVersion, subject) == Verdict::Allowed;
        if is_allowed { Ok(()) } else { Err(access_denied(request, Action::DeleteObjectVersion)) }
    }

    /// Authorizes an action on a bucket or on a resource in it.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    fn authorize_action(
        &self,
        request: &Request,
        bucket: &Bucket,
        action: Action,
        subject: Subject<'_>,
    ) -> S3Result<Admission> {
        admit(request, bucket, action, self.evaluate(request, Some(bucket), action, subject))
    }

    /// Returns whether the S3 rules let the user read `key`, whatever object it has.
    pub(super) fn may_read(&self, request: &Request, bucket: &Bucket, key: &[u8]) -> bool {
        !depends_on_object(request, bucket, Action::GetObject)
            && self.evaluate(request, Some(bucket), Action::GetObject, Subject::key(key)) == Verdict::Allowed
    }

    /// Authorizes an action on a version of a key, which need not exist. An empty version means the latest.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    fn authorize_key(
        &self,
        request: &Request,
        bucket: &Bucket,
        action: Action,
        (key, version): (&[u8], &str),
    ) -> S3Result<Admission> {
        self.authorize_action(request, bucket, action, Subject { version: Some(version), ..Subject::key(key) })
    }

    /// Requires an additional action on `key` for the request's next calls, whose admission then covers both.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    pub(super) fn authorize_also(
        &self,
        request: &mut Request,
        bucket: &Bucket,
        action: Action,
        key: &[u8],
    ) -> S3Result<()> {
        request.admission = request.admission.and(self.authorize_key(request, bucket, action, (key, ""))?);
        Ok(())
    }

    /// Authorizes a replica write to destroy `version` of its key, if that exists and has data.
    ///
    /// # Errors
    /// `AccessDenied` unless the S3 rules allow deleting it.
    pub(super) async fn authorize_replacing_version(
        &self,
        request: &Request,
        bucket: &Bucket,
        version: &str,
    ) -> S3Result<()> {
        let object = self.shared.target_object(request)?;
        let subject = Subject { version: Some(version), ..Subject::key(&object.key) };
        if self.evaluate(request, Some(bucket), Action::DeleteObjectVersion, subject) == Verdict::Allowed {
            return Ok(());
        }
        match self.stat_as(request, Admission::ByS3Rules, &object, version).await {
            Ok(info) if !info.delete_marker => Err(access_denied(request, Action::DeleteObjectVersion)),
            Err(error) if !is_missing(&error) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Lets a replica take the request, if the S3 rules allow its user to replicate the key. The flag never lets a
    /// request add a version other than by a replica write. Deleting one with data needs its own permission.
    ///
    /// # Errors
    /// `AccessDenied` if they do not.
    pub(super) async fn authorize_other_site(&self, request: &mut Request) -> S3Result<()> {
        let is_upload = matches!(request.op, Op::CreateMultipartUpload | Op::UploadPart | Op::AbortMultipartUpload);
        let is_update = matches!(request.op, Op::PutObjectTagging | Op::PutObjectRetention | Op::PutObjectLegalHold);
        let mut is_allowed = request.extras.replica.is_some();
        if is_upload || is_update {
            let bucket = self.shared.bucket(request, request.bucket()?.as_str()).await?;
            let key = request.key()?.as_bytes();
            is_allowed =
                self.authorize_key(request, &bucket, Action::ReplicateObject, (key, ""))? == Admission::ByS3Rules;
        }
        request.extras.is_other_site = is_allowed;
        if is_allowed { Ok(()) } else { Err(access_denied(request, Action::ReplicateObject)) }
    }

    /// Returns the admission with which one entry of DeleteObjects is deleted. The request itself has none.
    ///
    /// # Errors
    /// `AccessDenied` if the delete is not allowed.
    pub(super) fn authorize_delete_entry(
        &self,
        request: &Request,
        bucket: &Bucket,
        entry: (&[u8], &str),
    ) -> S3Result<Admission> {
        let admission = self.authorize_key(request, bucket, access::action(request.op, !entry.1.is_empty()), entry)?;
        Ok(match requests_governance_bypass(request) {
            true => admission.and(self.authorize_key(request, bucket, Action::BypassGovernanceRetention, entry)?),
            false => admission,
        })
    }

    /// Makes `admission` final. If the S3 rules did not decide, the native ACLs must allow `op`.
    ///
    /// # Errors
    /// `AccessDenied` if they do not.
    pub(super) async fn settle(&self, request: &Request, admission: Admission, op: om::authorize::Op) -> S3Result<()> {
        if admission == Admission::ByS3Rules {
            return Ok(());
        }
        // Boxed, because this rare case would otherwise enlarge the future of every request.
        Ok(Box::pin(self.shared.client.authorize(&self.shared.ctx_with(request, admission), op)).await?)
    }

    /// Authorizes an additional action, such as tagging, on the object that the request creates. If it `is_included` in
    /// the write, it needs an `Allow` only in the user's own policies.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    pub(super) async fn authorize_on_new_object(
        &self,
        request: &Request,
        bucket: &Bucket,
        action: Action,
        key: &[u8],
        is_included: bool,
    ) -> S3Result<()> {
        let admission = match self.evaluate(request, Some(bucket), action, Subject::key(key)) {
            Verdict::Undecided if is_included => return Ok(()),
            verdict => admit(request, bucket, action, verdict)?,
        };
        // As for a native client, the ACLs that allow the write also allow its metadata, except for some locks.
        let lock = if action == Action::PutObjectRetention { parse_lock(&request.headers)? } else { None };
        let object = self.shared.target_object(request)?;
        let meta = Some(om::ObjectMeta { lock, ..Default::default() });
        let commit = om::CommitKey { bucket: Some(object.address()), key: object.key, meta, ..Default::default() };
        self.settle(request, admission, om::authorize::Op::CommitKey(commit)).await
    }

    /// Authorizes an additional action that reads `version` of an object that has already been looked up.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    pub(super) async fn authorize_on_found_object(
        &self,
        request: &Request,
        object: &ObjectRef,
        action: Action,
        info: &om::KeyInfo,
        version: &str,
    ) -> S3Result<()> {
        let bucket = self.shared.bucket(request, &object.bucket).await?;
        let admission = self.authorize_row(request, &bucket, action, object, (info, version))?;
        if admission == object.admission {
            // If the native ACLs decide, they have already allowed the lookup.
            return Ok(());
        }
        // The native ACLs must be those of the object that was found, and not of one that has replaced it.
        let lookup = om::LookupKey {
            bucket: Some(object.address()),
            key: object.key.clone(),
            version: version.to_owned(),
            content: info.content,
            ..Default::default()
        };
        self.settle(request, admission, om::authorize::Op::LookupKey(lookup)).await
    }

    /// Removes the headers of a GET or HEAD that need a permission of their own (S3 API, "GetObject").
    ///
    /// A header is not worth a call to the OM, so native ACLs allow it only if they allowed the lookup.
    ///
    /// # Errors
    /// The errors of the bucket's lookup.
    pub(super) async fn remove_forbidden_headers(
        &self,
        request: &Request,
        object: &ObjectRef,
        info: &om::KeyInfo,
        headers: &mut HeaderMap,
    ) -> S3Result<()> {
        if info.meta.as_ref().is_none_or(|meta| meta.tags.is_empty() && meta.lock.is_none()) {
            return Ok(());
        }
        let bucket = self.shared.bucket(request, &object.bucket).await?;
        let version = version_of(&request.query)?;
        for (name, op) in [
            (TAGGING_COUNT, Op::GetObjectTagging),
            (LOCK_MODE, Op::GetObjectRetention),
            (LOCK_UNTIL, Op::GetObjectRetention),
            (LEGAL_HOLD, Op::GetObjectLegalHold),
        ] {
            let is_allowed = || {
                self.authorize_row(request, &bucket, access::action(op, !version.is_empty()), object, (info, version))
                    .is_ok_and(|admission| admission == Admission::ByS3Rules || admission == object.admission)
            };
            if headers.contains_key(&name) && !is_allowed() {
                headers.remove(name);
            }
        }
        Ok(())
    }

    /// Authorizes an action on the row that a lookup of `version` returned.
    fn authorize_row(
        &self,
        request: &Request,
        bucket: &Bucket,
        action: Action,
        object: &ObjectRef,
        (info, version): (&om::KeyInfo, &str),
    ) -> S3Result<Admission> {
        let subject = Subject { object: Some(info), version: Some(version), ..Subject::key(&object.key) };
        self.authorize_action(request, bucket, action, subject)
    }

    /// Authorizes an action that has no existing bucket, such as listing buckets or creating one.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    pub(super) fn authorize_without_bucket(&self, request: &Request, action: Action) -> S3Result<()> {
        match self.evaluate(request, None, action, Subject::default()) {
            Verdict::Allowed => Ok(()),
            verdict => Err(refused_by(request, action, verdict)),
        }
    }

    /// Authorizes a request before its operation runs, and sets `request.admission`.
    ///
    /// If the decision depends on the object or on the request body, the operation must authorize the request itself.
    /// It cannot skip that step, because the OM rejects calls for a request that is not authorized.
    ///
    /// # Errors
    /// `AccessDenied`, `NoSuchBucket`, and lookup errors if the decision depends on the object.
    pub(super) async fn authorize(&self, request: &mut Request) -> S3Result<()> {
        let action = super::action(request);
        if request.op == Op::CreateBucket && request.extras.new_bucket.is_none() && !request.identity.user().is_empty()
        {
            // Conditions can test the location and the tags in the body.
            return Ok(());
        }
        if matches!(request.op, Op::ListBuckets | Op::CreateBucket) {
            // Only authenticated users can have buckets. The volume's native ACL decides if they can in this volume.
            match self.evaluate(request, None, action, Subject::default()) {
                Verdict::Allowed => {}
                // The OM lists only the buckets that the user may use.
                Verdict::Unmatched | Verdict::OutsideSession if request.op == Op::ListBuckets => {}
                _ => return Err(access_denied(request, action)),
            }
            request.admission = Admission::ByNativeAcls;
            return Ok(());
        }
        if matches!(request.op, Op::PostObject | Op::ApplyMirror) {
            // The body determines the volume to which the bucket name refers.
            return Ok(());
        }
        let bucket = self.shared.bucket(request, request.bucket()?.as_str()).await?;
        if reads_object(request.op) || is_authorized_after_body(request.op) {
            return Ok(());
        }
        super::warehouse::request_default_encryption(request, &bucket)?;
        if matches!(request.op, Op::UploadPart | Op::UploadPartCopy | Op::CompleteMultipartUpload)
            && evaluator(request, Some(&bucket), action).policies().any(Policy::needs_new_object)
        {
            Box::pin(self.inherit_from_upload(request, &bucket)).await?;
        }
        request.admission = match &request.target {
            Target::Object(..) => self.authorize_object_request(request, &bucket, action).await?,
            _ => match self.authorize_action(request, &bucket, action, Subject::default()) {
                // The OM falls back to the way for a listing, but decides on the bucket itself without policies.
                Ok(Admission::ByNativeAcls) if request.op == Op::HeadBucket => {
                    self.admit_way(request, &bucket).unwrap_or(Admission::ByNativeAcls)
                }
                decided => decided.or_else(|refusal| self.admit_way(request, &bucket).ok_or(refusal))?,
            },
        };
        // A full port must not cut off an anonymous upload that the bucket allows.
        if request.identity.user().is_empty() && matches!(request.op, Op::PutObject | Op::UploadPart) {
            request.connection.set_authenticated();
        }
        Ok(())
    }

    /// Authorizes an object request whose decision depends on the body, after the body has been read.
    ///
    /// # Errors
    /// Same as [`AccessService::authorize`].
    pub(super) async fn authorize_after_body(&self, request: &mut Request) -> S3Result<()> {
        let bucket = self.shared.bucket(request, request.bucket()?.as_str()).await?;
        request.admission = self.authorize_object_request(request, &bucket, super::action(request)).await?;
        Ok(())
    }

    /// Authorizes the request's action on its key, and the bypass of governance retention if the request asks for it.
    ///
    /// # Errors
    /// Same as [`AccessService::authorize`].
    async fn authorize_object_request(
        &self,
        request: &Request,
        bucket: &Bucket,
        action: Action,
    ) -> S3Result<Admission> {
        let admission = self.authorize_request_key(request, bucket, action).await?;
        let bypasses_governance =
            matches!(request.op, Op::DeleteObject | Op::PutObjectRetention) && requests_governance_bypass(request);
        Ok(match bypasses_governance {
            true => {
                admission.and(self.authorize_request_key(request, bucket, Action::BypassGovernanceRetention).await?)
            }
            false => admission,
        })
    }

    /// Authorizes one action on the request's key.
    ///
    /// # Errors
    /// Same as [`AccessService::authorize`].
    async fn authorize_request_key(&self, request: &Request, bucket: &Bucket, action: Action) -> S3Result<Admission> {
        if depends_on_object(request, bucket, action) {
            // These actions change the object, which native ACLs can allow without allowing a read.
            let object = self.shared.target_object(request)?;
            let version = version_of(&request.query)?;
            let admission = match self.stat_as(request, Admission::ByS3Rules, &object, version).await {
                Ok(info) => self.authorize_row(request, bucket, action, &object, (&info, version))?,
                Err(error) if is_missing(&error) => {
                    if self.authorize_missing(request, bucket, action, &object.key)? == Admission::ByS3Rules {
                        return Err(error.into());
                    }
                    Admission::ByNativeAcls.and(self.authorize_key(request, bucket, action, (&object.key, version))?)
                }
                Err(error) => return Err(error.into()),
            };
            if admission != Admission::ByS3Rules && evaluator(request, Some(bucket), action).needs_allow(action) {
                return Err(access_denied(request, action));
            }
            return Ok(admission);
        }
        let key = request.key()?.as_bytes();
        let decided = self.authorize_key(request, bucket, action, (key, version_of(&request.query)?));
        let is_upload = matches!(action, Action::AbortMultipartUpload | Action::ListMultipartUploadParts);
        match decided {
            Ok(Admission::ByS3Rules) => Ok(Admission::ByS3Rules),
            // The initiator of an upload may list its parts and abort it.
            other if is_upload && !request.identity.user().is_empty() => match self.find_upload(request).await? {
                Some(om::PartList { owner: initiator, .. }) => {
                    let subject = Subject { initiator: Some(&initiator), ..Subject::key(key) };
                    self.authorize_action(request, bucket, action, subject)
                }
                None => other,
            },
            other => other,
        }
    }

    /// Gives a part or a completion the condition keys of its upload.
    async fn inherit_from_upload(&self, request: &mut Request, bucket: &Bucket) -> S3Result<()> {
        let (owner, meta) = match self.find_upload(request).await? {
            Some(upload) => (upload.owner, upload.meta),
            // A repeated completion finds the object in place of its upload.
            None if request.op == Op::CompleteMultipartUpload => {
                let object = self.shared.target_object(request)?;
                let bucket = Some(object.address());
                let key = object.key;
                let lookup = om::LookupKey { bucket, key, omit_keys: true, only_range: true, ..Default::default() };
                let ctx = request.call_context(Admission::ByS3Rules, self.shared.timeout());
                match self.shared.client.lookup_key(&ctx, lookup).await {
                    Ok(found) => found.info.map(|info| (info.owner, info.meta)).unwrap_or_default(),
                    Err(error) if is_missing(&error) => return Ok(()),
                    Err(error) => return Err(error.into()),
                }
            }
            None => return Ok(()),
        };
        self.inherit(request, bucket, &owner, meta.unwrap_or_default())
    }

    /// Authorizes an append again, with the condition keys of its object. The request's own headers have no effect.
    ///
    /// # Errors
    /// `AccessDenied` if the user could not create an object with that metadata.
    pub(super) async fn authorize_append(
        &self,
        request: &mut Request,
        bucket: &Bucket,
        info: &om::KeyInfo,
    ) -> S3Result<()> {
        if !evaluator(request, Some(bucket), Action::PutObject).policies().any(Policy::needs_new_object) {
            return Ok(());
        }
        self.inherit(request, bucket, &info.owner, info.meta.clone().unwrap_or_default())?;
        let object = self.shared.target_object(request)?;
        let admission = self.authorize_key(request, bucket, Action::PutObject, (&object.key, ""))?;
        self.settle(request, admission, object.planned_commit(&om::ObjectMeta::default(), None, Origin::Put)).await
    }

    /// Gives a request the condition keys of stored metadata. Of the headers that result in exactly this metadata, it
    /// takes those that the policies allow, because the user could have sent them.
    fn inherit(&self, request: &mut Request, bucket: &Bucket, owner: &str, meta: om::ObjectMeta) -> S3Result<()> {
        let mut candidates = access::initial_headers(bucket, owner, &meta);
        request.extras.tags = Some(meta.tags);
        let mut best = 0;
        for (index, headers) in candidates.iter().enumerate() {
            request.extras.upload_headers = Some(Box::new(headers.clone()));
            match self.evaluate(request, Some(bucket), Action::PutObject, Subject::key(request.key()?.as_bytes())) {
                Verdict::Allowed => return Ok(()),
                Verdict::Undecided => best = index,
                _ => {}
            }
        }
        request.extras.upload_headers = Some(Box::new(candidates.swap_remove(best)));
        Ok(())
    }

    async fn find_upload(&self, request: &Request) -> S3Result<Option<om::PartList>> {
        let object = self.shared.target_object(request)?;
        let list = UploadSettings::request(object.address(), object.key, request.upload_id()?);
        match self
            .shared
            .client
            .list_parts(&request.call_context(Admission::ByS3Rules, self.shared.timeout()), list)
            .await
        {
            Ok(found) => Ok(Some(found)),
            Err(error) if error.code == ErrorCode::UploadNotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Looks up an object and authorizes `action` on it. The decision uses the same row that is returned. Later calls
    /// through `object` carry the result.
    ///
    /// # Errors
    /// `AccessDenied`, also if the object does not exist and the user may not list the bucket, and lookup errors.
    pub(super) async fn lookup_authorized(
        &self,
        request: &Request,
        action: Action,
        object: &mut ObjectRef,
        lookup: om::LookupKey,
    ) -> S3Result<om::KeyFound> {
        let bucket = self.shared.bucket(request, &object.bucket).await?;
        let lookup = om::LookupKey {
            bucket: Some(object.address()),
            key: object.key.clone(),
            omit_keys: true,
            only_range: true,
            ..lookup
        };
        let needs_object = depends_on_object(request, &bucket, action);
        let before_lookup = match needs_object {
            true => Admission::ByS3Rules,
            false => self.authorize_key(request, &bucket, action, (&object.key, &lookup.version))?,
        };
        self.set_admission(request, object, before_lookup);
        let found = self.shared.client.lookup_key(&object.ctx, lookup.clone()).await;
        if before_lookup == Admission::ByNativeAcls {
            return Ok(found?);
        }
        let info = match &found {
            Ok(found) => found.info.as_ref().filter(|info| !info.delete_marker),
            Err(error) if is_missing(error) => None,
            Err(_) => return Ok(found?),
        };
        let after_lookup = match info {
            Some(info) if needs_object => {
                self.authorize_row(request, &bucket, action, object, (info, &lookup.version))?
            }
            Some(_) => Admission::ByS3Rules,
            // A website reports a missing page to each visitor who could read it.
            None if request.extras.is_website
                && self.authorize_key(request, &bucket, action, (&object.key, "")).is_ok() =>
            {
                Admission::ByS3Rules
            }
            None if needs_object => self.authorize_missing(request, &bucket, action, &object.key)?,
            // The user could read the key if it existed, so the error may name the permission that is really missing.
            None => self.authorize_missing(request, &bucket, Action::ListBucket, &object.key)?,
        };
        if after_lookup == Admission::ByNativeAcls {
            self.set_admission(request, object, after_lookup);
            let found = self.shared.client.lookup_key(&object.ctx, lookup.clone()).await?;
            // The key may have been written between the two lookups, and a `Deny` may match the new object.
            if let Some(info) = found.info.as_ref().filter(|info| needs_object && !info.delete_marker) {
                let on_row = self.authorize_row(request, &bucket, action, object, (info, &lookup.version))?;
                object.admission = after_lookup.and(on_row);
            }
            return Ok(found);
        }
        Ok(found?)
    }

    /// Authorizes learning that `key` does not exist, which only a user that may list the bucket may. A refusal
    /// names the action `named`, so that it can read like that of an existing key.
    fn authorize_missing(&self, request: &Request, bucket: &Bucket, named: Action, key: &[u8]) -> S3Result<Admission> {
        let subject = Subject { prefix: Some(key), ..Subject::default() };
        admit(request, bucket, named, self.evaluate(request, Some(bucket), Action::ListBucket, subject))
    }

    /// Looks up the metadata of a version under `admission`, for the gateway's own use.
    ///
    /// # Errors
    /// The errors of the lookup.
    pub(super) async fn stat_as(
        &self,
        request: &Request,
        admission: Admission,
        object: &ObjectRef,
        version: &str,
    ) -> Result<om::KeyInfo, Error> {
        let bucket = Some(object.address());
        let key = object.key.clone();
        let version = version.to_owned();
        let lookup = om::LookupKey { bucket, key, version, omit_keys: true, only_range: true, ..Default::default() };
        let found = self.shared.client.lookup_key(&self.shared.ctx_with(request, admission), lookup).await?;
        found.info.ok_or_else(|| Error::internal("the OM's lookup response has no key info"))
    }

    fn set_admission(&self, request: &Request, object: &mut ObjectRef, admission: Admission) {
        object.admission = admission;
        object.ctx = self.shared.ctx_with(request, admission);
    }
}
