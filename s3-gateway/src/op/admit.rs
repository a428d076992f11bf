//! Request authorization. This module is the only place that evaluates a request against its bucket's access rules
//! (`access/`, `ozone-iam`). It has two entry points:
//!
//! ```text
//!   authorize           before the operation, if the request and the bucket are enough for a decision
//!   lookup_authorized   with the object's lookup, before any of it is returned, if the object affects the decision
//! ```
//! Each call to the cluster carries the result. If the S3 rules allow the request, the OM checks only the volume's
//! native ACL. If the S3 rules neither allow nor deny it and native ACLs are enabled, the OM checks native ACLs as it
//! does for any other client. A request that was never authorized carries no user, so the OM rejects its calls.

use ozone_client::proto::om::v1 as om;
use ozone_common::limits::PART_NUMBER_MAX;
use ozone_common::name::split_snapshot;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Action, Decision, Object, Question, Reason, Rules, Who};

use super::backend::Backend;
use super::lock::bypasses;
use super::{Bucket, Place, Request};
use crate::access::{Asked, acl_from_om, reads_object, shows_in_body};
use crate::error::{S3Error, S3Result};
use crate::gateway::Gateway;
use crate::route::{Op, Target};

/// The basis on which a request is allowed to proceed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    /// The request has not been authorized yet.
    #[default]
    None,
    /// The S3 rules (policies, ACLs and ownership) allow the request.
    ByRules,
    /// The S3 rules neither allow nor deny the request, so the OM checks its native ACLs.
    ByLists,
}

impl Admission {
    /// Combines the results for a request that needs two permissions. The S3 rules suffice only if they allow both.
    pub(super) fn and(self, other: Self) -> Self {
        if self == Self::ByRules { other } else { self }
    }
}

/// Inputs to an authorization decision other than the request and the bucket.
#[derive(Clone, Copy, Default)]
struct Beside<'a> {
    object: Option<&'a om::KeyInfo>,
    /// The user that initiated the multipart upload.
    initiator: Option<&'a str>,
    /// Overrides the `prefix` query parameter.
    prefix: Option<&'a [u8]>,
    /// Overrides the `versionId` query parameter.
    version: Option<&'a str>,
}

fn refused(request: &Request, action: Action) -> S3Error {
    let user = Some(&**request.identity.user()).filter(|user| !user.is_empty()).unwrap_or("anonymous");
    tracing::debug!(user, %action, request_id = &*request.id, "request denied");
    Error::new(ErrorCode::PermissionDenied, "access denied").into()
}

/// Returns the policy resource `bucket/key`. The key is not normalized, so policies see the same bytes as the
/// operation.
fn resource(bucket: &str, key: &[u8]) -> Vec<u8> {
    [bucket.as_bytes(), b"/", key].concat()
}

/// Maps a path inside a snapshot to the corresponding live path: `dir/.snapshot/NAME/key` becomes `dir/key`. Returns
/// `None` if the path is not inside a snapshot.
fn behind_snapshot(bucket: Option<&Bucket>, path: &[u8]) -> Option<Vec<u8>> {
    let (directory, name, rest) = split_snapshot(path)?;
    // An `OBJECT_STORE` bucket has no directories, so only the bucket itself can have snapshots.
    let is_ordinary = !directory.is_empty() && bucket.is_some_and(|bucket| bucket.layout == "OBJECT_STORE");
    (!name.is_empty() && !is_ordinary).then(|| [directory, rest].concat())
}

/// Returns the more restrictive of two decisions.
fn stricter(one: Decision, other: Decision) -> Decision {
    match (one, other) {
        (Decision::Allowed(_), _) | (Decision::Denied(Reason::NothingGiven), Decision::Denied(_)) => other,
        (Decision::Denied(_), _) => one,
    }
}

/// Returns true if the decision on `action` depends on the object's own owner, ACL or tags.
fn asks_object(request: &Request, bucket: &Bucket, action: Action) -> bool {
    let own = request.identity.account().policies.iter().flatten();
    bucket.rules().asks_object(action, own.chain(request.identity.session_policy()))
}

fn is_missing(error: &Error) -> bool {
    matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::VersionNotFound)
}

impl<B: Backend> Gateway<B> {
    /// Evaluates `action` on `resource`. `bucket` is `None` if the action does not concern an existing bucket.
    fn judge(
        &self,
        request: &Request,
        bucket: Option<&Bucket>,
        action: Action,
        resource: &[u8],
        beside: Beside<'_>,
    ) -> Decision {
        let Beside { object, initiator, prefix, version } = beside;
        let meta = object.and_then(|info| info.meta.as_ref());
        let (within, key) = match resource.iter().position(|byte| *byte == b'/') {
            Some(slash) => (&resource[..=slash], Some(&resource[slash + 1..])),
            None => (resource, None),
        };
        let shown =
            key.or(prefix).or_else(|| request.query.bytes("prefix")).and_then(|path| behind_snapshot(bucket, path));
        // Ignore an ACL stored in a snapshot, because it may have been revoked since.
        let acl = meta.and_then(|meta| meta.acl.as_ref()).filter(|_| shown.is_none()).map(acl_from_om);
        let object = object.map(|info| Object { owner: &info.owner, acl: acl.as_ref() });
        let upload = initiator.map(|owner| Object { owner, acl: None });
        let account = request.identity.account();
        let facts = Asked {
            request,
            now_ms: self.env.clock.now_ms(),
            owner: bucket.map_or(&*account.user, |bucket| &bucket.owner),
            existing: meta.map(|meta| &meta.tags),
            prefix,
            version,
        };
        let bucket = bucket.map(|bucket| bucket.rules_for(action, &account.volume));
        let is_here = bucket.is_none_or(|bucket| !bucket.is_foreign);
        let who = Who { user: &account.user, is_admin: account.is_admin || account.is_tenant_admin && is_here };
        let (identity, session) = (account.policies.as_deref(), request.identity.session_policy());
        let rules = Rules { bucket, object: object.or(upload), identity, session };
        let decide =
            |resource: &[u8], facts: &Asked<'_>| ozone_iam::judge(&Question { who, action, resource, facts }, &rules);
        let decision = decide(resource, &facts);
        match shown.as_deref() {
            None => decision,
            Some(shown) if key.is_some() => stricter(decision, decide(&[within, shown].concat(), &facts)),
            Some(shown) => stricter(decision, decide(resource, &Asked { prefix: Some(shown), ..facts })),
        }
    }

    /// Authorizes an action on a bucket or on a resource in it.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    fn decide(
        &self,
        request: &Request,
        bucket: &Bucket,
        action: Action,
        resource: &[u8],
        beside: Beside<'_>,
    ) -> S3Result<Admission> {
        let is_somebody = !request.identity.user().is_empty();
        match self.judge(request, Some(bucket), action, resource, beside) {
            Decision::Allowed(_) => Ok(Admission::ByRules),
            Decision::Denied(Reason::NothingGiven) if bucket.has_lists && is_somebody => Ok(Admission::ByLists),
            Decision::Denied(_) => Err(refused(request, action)),
        }
    }

    /// Authorizes an action on a version of a key, which need not exist. An empty version means the latest.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    pub(super) fn decide_key(
        &self,
        request: &Request,
        bucket: &Bucket,
        action: Action,
        (key, version): (&[u8], &str),
    ) -> S3Result<Admission> {
        let beside = Beside { version: Some(version), ..Beside::default() };
        self.decide(request, bucket, action, &resource(&bucket.name, key), beside)
    }

    /// Authorizes an additional action, such as tagging, on the object that the request creates. If the writer will own
    /// the object, only an explicit deny rejects the action, because an owner needs no explicit allow.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    pub(super) fn decide_new(
        &self,
        request: &Request,
        bucket: &Bucket,
        action: Action,
        key: &[u8],
        is_writers: bool,
    ) -> S3Result<()> {
        match self.judge(request, Some(bucket), action, &resource(&bucket.name, key), Beside::default()) {
            Decision::Allowed(_) => Ok(()),
            Decision::Denied(Reason::NothingGiven) if is_writers => Ok(()),
            Decision::Denied(_) => Err(refused(request, action)),
        }
    }

    /// Authorizes an additional action on an object that has already been looked up.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    pub(super) async fn decide_found(
        &self,
        request: &Request,
        place: &Place,
        action: Action,
        info: &om::KeyInfo,
    ) -> S3Result<()> {
        let bucket = self.bucket(request, &place.bucket).await?;
        let beside = Beside { object: Some(info), ..Beside::default() };
        self.decide(request, &bucket, action, &resource(&bucket.name, &place.key), beside).map(|_| ())
    }

    /// Authorizes an action that has no existing bucket, such as listing buckets or creating one.
    ///
    /// # Errors
    /// `AccessDenied` if the action is not allowed.
    pub(super) fn decide_without_bucket(&self, request: &Request, action: Action) -> S3Result<()> {
        let name = request.target.bucket().map_or("", |bucket| bucket.as_str());
        if !self.judge(request, None, action, name.as_bytes(), Beside::default()).is_allowed() {
            return Err(refused(request, action));
        }
        Ok(())
    }

    /// Authorizes a request before its operation runs, and sets `request.admission`.
    ///
    /// If the decision depends on the object or on the request body, the operation must authorize the request itself.
    /// It cannot skip that step, because the OM rejects calls for a request that is not authorized.
    ///
    /// # Errors
    /// `AccessDenied`, `NoSuchBucket`, and lookup errors if the decision depends on the object.
    pub(super) async fn admit(&self, request: &mut Request) -> S3Result<()> {
        let action = super::action(request);
        if matches!(request.op, Op::ListBuckets | Op::CreateBucket) {
            // Only authenticated users can have buckets. The volume's native ACL decides if they can in this volume.
            self.decide_without_bucket(request, action)?;
            request.admission = Admission::ByLists;
            return Ok(());
        }
        if request.op == Op::PostObject {
            // The form identifies the user, and therefore the tenant to which the bucket name refers.
            return Ok(());
        }
        let bucket = self.bucket(request, request.bucket()?.as_str()).await?;
        if reads_object(request.op) || shows_in_body(request.op) {
            return Ok(());
        }
        request.admission = match &request.target {
            Target::Object(..) => self.admit_object(request, &bucket, action).await?,
            _ => self.decide(request, &bucket, action, bucket.name.as_bytes(), Beside::default())?,
        };
        Ok(())
    }

    /// Authorizes an object request whose decision depends on the body, after the body has been read.
    ///
    /// # Errors
    /// Same as [`Gateway::authorize`].
    pub(super) async fn admit_read(&self, request: &mut Request) -> S3Result<()> {
        let bucket = self.bucket(request, request.bucket()?.as_str()).await?;
        request.admission = self.admit_object(request, &bucket, super::action(request)).await?;
        Ok(())
    }

    /// Authorizes the request's action on its key, and the bypass of governance retention if the request asks for it.
    ///
    /// # Errors
    /// Same as [`Gateway::authorize`].
    async fn admit_object(&self, request: &Request, bucket: &Bucket, action: Action) -> S3Result<Admission> {
        let admission = self.admit_key(request, bucket, action).await?;
        let passes_by = matches!(request.op, Op::DeleteObject | Op::PutObjectRetention) && bypasses(request);
        Ok(match passes_by {
            true => admission.and(self.admit_key(request, bucket, Action::BypassGovernanceRetention).await?),
            false => admission,
        })
    }

    /// Authorizes one action on the request's key.
    ///
    /// # Errors
    /// Same as [`Gateway::authorize`].
    async fn admit_key(&self, request: &Request, bucket: &Bucket, action: Action) -> S3Result<Admission> {
        if asks_object(request, bucket, action) {
            let mut place = self.place(request)?;
            let version = super::version::version_of(&request.query)?.to_owned();
            self.seek(request, action, &mut place, om::LookupKey { version, ..Default::default() }).await?;
            return Ok(place.admission);
        }
        let key = request.key()?.as_bytes();
        let decided = self.decide_key(request, bucket, action, (key, super::version::version_of(&request.query)?));
        let is_upload = matches!(action, Action::AbortMultipartUpload | Action::ListMultipartUploadParts);
        match decided {
            Ok(Admission::ByRules) => Ok(Admission::ByRules),
            // The initiator of an upload may list its parts and abort it.
            other if is_upload && !request.identity.user().is_empty() => match self.initiator(request).await? {
                Some(initiator) => {
                    let beside = Beside { initiator: Some(&initiator), ..Beside::default() };
                    self.decide(request, bucket, action, &resource(&bucket.name, key), beside)
                }
                None => other,
            },
            other => other,
        }
    }

    async fn initiator(&self, request: &Request) -> S3Result<Option<String>> {
        let place = self.place(request)?;
        let list = om::ListParts {
            bucket: Some(place.address()),
            key: place.key,
            upload: request.upload()?,
            after_part: PART_NUMBER_MAX,
            limit: 1,
        };
        match self.client.list_parts(&request.context_by(Admission::ByRules, self.timeout()), list).await {
            Ok(found) => Ok(Some(found.owner)),
            Err(error) if error.code == ErrorCode::UploadNotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Looks up an object and authorizes `action` on it. The decision uses the same row that is returned. Later calls
    /// through `object` carry the result.
    ///
    /// # Errors
    /// `AccessDenied`, also if the object does not exist and the user may not list the bucket, and lookup errors.
    pub(super) async fn seek(
        &self,
        request: &Request,
        action: Action,
        place: &mut Place,
        lookup: om::LookupKey,
    ) -> S3Result<om::KeyFound> {
        let bucket = self.bucket(request, &place.bucket).await?;
        let lookup = om::LookupKey { bucket: Some(place.address()), key: place.key.clone(), ..lookup };
        let asks_object = asks_object(request, &bucket, action);
        let before = match asks_object {
            true => Admission::ByRules,
            false => self.decide_key(request, &bucket, action, (&place.key, &lookup.version))?,
        };
        self.act(request, place, before);
        let found = self.client.lookup_key(&place.ctx, lookup.clone()).await;
        if before == Admission::ByLists {
            return Ok(found?);
        }
        let info = match &found {
            Ok(found) => found.info.as_ref().filter(|info| !info.delete_marker),
            Err(error) if is_missing(error) => None,
            Err(_) => return Ok(found?),
        };
        let after = match info {
            Some(info) if asks_object => {
                let beside = Beside { object: Some(info), version: Some(&lookup.version), ..Beside::default() };
                self.decide(request, &bucket, action, &resource(&bucket.name, &place.key), beside)?
            }
            Some(_) => Admission::ByRules,
            // Only a user that may list the bucket may learn that the key does not exist.
            None => {
                let beside = Beside { prefix: Some(&place.key), ..Beside::default() };
                self.decide(request, &bucket, Action::ListBucket, bucket.name.as_bytes(), beside)?
            }
        };
        if after == Admission::ByLists {
            self.act(request, place, after);
            return Ok(self.client.lookup_key(&place.ctx, lookup).await?);
        }
        Ok(found?)
    }

    fn act(&self, request: &Request, place: &mut Place, admission: Admission) {
        place.admission = admission;
        place.ctx = request.context_by(admission, self.timeout());
    }
}
