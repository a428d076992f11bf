//! The authorization decision. One function evaluates every request against all kinds of rules, in this order:
//!
//! ```text
//!   an explicit Deny, or a session policy without an Allow ───────────────────▶ denied
//!   an Allow from an identity policy, ownership, the bucket policy or an ACL ─▶ allowed
//!   otherwise ────────────────────────────────────────────────────────────────▶ denied
//! ```
//! A user with identity policies is treated like an IAM user, whose permissions come from those policies. A user
//! without any is treated like an AWS account, which has full access to its own resources.

use crate::acl::{Acl, Permission, RequiredPermission, required_permission};
use crate::action::Action;
use crate::condition::RequestContext;
use crate::policy::{Policy, PolicyOutcome};

/// The identity that makes a request.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    /// The user's name, or an empty string for an anonymous request.
    pub user: &'a str,
    /// Whether the user is an admin, who has the owner's permissions on every resource.
    pub is_admin: bool,
    /// The user's other name in the bucket: `bob` for `acme$bob` in the tenant `acme`.
    pub other_name: Option<&'a str>,
}

impl<'a> Requester<'a> {
    /// Returns a requester who has one name and is not an admin.
    pub const fn new(user: &'a str) -> Self {
        Self { user, is_admin: false, other_name: None }
    }

    /// Returns whether an owner, grantee or principal is the requester. An anonymous requester has no name.
    pub(crate) fn is(&self, name: &str) -> bool {
        !self.user.is_empty() && self.user == name || self.other_name == Some(name)
    }
}

/// A request to authorize.
#[derive(Clone, Copy)]
pub struct AccessRequest<'a> {
    /// The identity that makes the request.
    pub requester: Requester<'a>,
    /// The requested action.
    pub action: Action,
    /// The target, as `bucket` or `bucket/key`. These must be exactly the bytes that the operation uses.
    pub resource: &'a [u8],
    /// The values of condition keys for this request.
    pub context: &'a dyn RequestContext,
}

/// A bucket's setting for who owns its objects and whether ACLs are enabled (S3 User Guide, "Controlling ownership of
/// objects").
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Ownership {
    /// The bucket owner owns all objects, and ACLs are disabled.
    #[default]
    BucketOwnerEnforced,
    /// The writer owns an object, unless the writer gives it to the bucket owner with the ACL
    /// `bucket-owner-full-control`.
    BucketOwnerPreferred,
    /// The writer owns an object.
    ObjectWriter,
}

impl Ownership {
    /// All ownership settings.
    pub const ALL: [Self; 3] = [Self::BucketOwnerEnforced, Self::BucketOwnerPreferred, Self::ObjectWriter];

    /// Returns the setting's name in S3.
    pub const fn name(self) -> &'static str {
        match self {
            Self::BucketOwnerEnforced => "BucketOwnerEnforced",
            Self::BucketOwnerPreferred => "BucketOwnerPreferred",
            Self::ObjectWriter => "ObjectWriter",
        }
    }

    /// Parses the name of an ownership setting.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|ownership| ownership.name() == name)
    }

    /// Returns whether ACLs are enabled.
    pub fn acls_enabled(self) -> bool {
        self != Self::BucketOwnerEnforced
    }
}

/// A bucket's public access block (S3 User Guide, "Block public access settings").
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct PublicAccessBlock {
    /// `BlockPublicAcls`: rejects attempts to set a public ACL.
    pub block_acls: bool,
    /// `IgnorePublicAcls`: ignores the public grants in existing ACLs.
    pub ignore_acls: bool,
    /// `BlockPublicPolicy`: rejects attempts to set a public bucket policy.
    pub block_policy: bool,
    /// `RestrictPublicBuckets`: a public bucket policy grants access only to the bucket owner.
    pub restrict_public: bool,
}

/// The access settings of a bucket.
#[derive(Clone, Copy, Debug)]
pub struct Bucket<'a> {
    /// The bucket owner.
    pub owner: &'a str,
    /// The bucket policy, if any.
    pub policy: Option<&'a Policy>,
    /// The bucket's ACL. `None` means private.
    pub acl: Option<&'a Acl>,
    /// The bucket's public access block.
    pub public_access_block: PublicAccessBlock,
    /// The bucket's object ownership setting.
    pub ownership: Ownership,
    /// Whether the bucket is in a different account than the requester. If so, the requester's identity policies grant
    /// no access to it.
    pub is_cross_account: bool,
}

/// The access settings of an object or of an in-progress multipart upload.
#[derive(Clone, Copy, Debug)]
pub struct Object<'a> {
    /// The object's owner, or the initiator of the upload.
    pub owner: &'a str,
    /// The object's ACL. `None` means private.
    pub acl: Option<&'a Acl>,
}

/// All rules that apply to a request.
#[derive(Clone, Copy, Default, Debug)]
pub struct Rules<'a> {
    /// The bucket's settings, or `None` if the request has no existing bucket, as when listing or creating buckets.
    pub bucket: Option<Bucket<'a>>,
    /// The object's settings, or `None` if the object does not exist or the request does not concern one.
    pub object: Option<Object<'a>>,
    /// The identity policies of the user and the user's groups. `None` means that the user has the permissions of an
    /// account.
    pub identity: Option<&'a [Policy]>,
    /// The policy that restricts an STS session, if any.
    pub session: Option<&'a Policy>,
}

/// The rule that determined a decision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    /// The requester owns the resource or is an admin.
    Owner,
    /// The bucket policy allows or denies the request.
    BucketPolicy,
    /// An ACL allows the request.
    Acl,
    /// The user's identity policies allow or deny the request, or the user has identity policies and no rule allows it.
    IdentityPolicy,
    /// The session policy denies the request or does not allow it.
    SessionPolicy,
    /// The requester has no identity policies, and no rule allows the request.
    ImplicitDeny,
}

/// The result of authorization.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// The request is allowed.
    Allowed(Reason),
    /// The request is denied.
    Denied(Reason),
}

impl Decision {
    /// Returns whether the request is allowed.
    pub const fn is_allowed(self) -> bool {
        matches!(self, Self::Allowed(_))
    }
}

/// The kind of resource whose owner controls an action.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OwnerScope {
    /// The bucket owner controls the action.
    Bucket,
    /// Only the object owner controls the action, even in another user's bucket.
    Object,
    /// Both the bucket owner and the initiator of the upload control the action.
    Upload,
}

const fn owner_scope(action: Action) -> OwnerScope {
    use Action as A;
    match action {
        A::GetObject
        | A::GetObjectVersion
        | A::GetObjectAttributes
        | A::GetObjectVersionAttributes
        | A::GetObjectTorrent
        | A::GetObjectVersionTorrent
        | A::GetObjectAcl
        | A::GetObjectVersionAcl
        | A::PutObjectAcl
        | A::PutObjectVersionAcl
        | A::GetObjectTagging
        | A::GetObjectVersionTagging
        | A::PutObjectTagging
        | A::PutObjectVersionTagging
        | A::DeleteObjectTagging
        | A::DeleteObjectVersionTagging => OwnerScope::Object,
        A::AbortMultipartUpload | A::ListMultipartUploadParts => OwnerScope::Upload,
        _ => OwnerScope::Bucket,
    }
}

/// Returns whether the action manages the bucket policy. The policy cannot deny such actions to the bucket owner,
/// because a policy that denies everything could otherwise never be removed.
const fn manages_bucket_policy(action: Action) -> bool {
    matches!(action, Action::GetBucketPolicy | Action::PutBucketPolicy | Action::DeleteBucketPolicy)
}

impl Bucket<'_> {
    /// Returns whether the decision for `action` depends on the object's owner, ACL or tags. `requester_policies` are
    /// the requester's own policies.
    pub fn depends_on_object<'p>(
        &'p self,
        action: Action,
        requester_policies: impl IntoIterator<Item = &'p Policy>,
    ) -> bool {
        let uses_tags = || self.policy.into_iter().chain(requester_policies).any(Policy::needs_existing_tags);
        owner_scope(action) == OwnerScope::Object && (self.ownership.acls_enabled() || uses_tags())
    }

    /// Returns whether an ACL or the bucket policy makes the bucket public.
    pub fn is_public(&self) -> bool {
        let by_acl = self.ownership.acls_enabled()
            && !self.public_access_block.ignore_acls
            && self.acl.is_some_and(Acl::is_public);
        by_acl || !self.public_access_block.restrict_public && self.policy.is_some_and(Policy::is_public)
    }
}

/// Decides whether the rules allow a request.
pub fn authorize(request: &AccessRequest<'_>, rules: &Rules<'_>) -> Decision {
    let AccessRequest { requester, action, resource, context } = *request;
    let evaluate_all = |policies: &[Policy]| {
        policies
            .iter()
            .map(|policy| policy.evaluate(requester, action, resource, context))
            .fold(PolicyOutcome::NoMatch, combine_outcomes)
    };
    let identity = rules.identity.map(evaluate_all);
    if identity == Some(PolicyOutcome::Deny) {
        return Decision::Denied(Reason::IdentityPolicy);
    }
    // A session policy limits every other source of permissions, including native ACLs, which are evaluated elsewhere.
    if rules.session.is_some_and(|policy| evaluate_all(std::slice::from_ref(policy)) != PolicyOutcome::Allow) {
        return Decision::Denied(Reason::SessionPolicy);
    }
    match (&rules.bucket, identity) {
        (Some(bucket), _) => authorize_on_bucket(request, bucket, rules.object.as_ref(), identity),
        (None, _) if requester.user.is_empty() => Decision::Denied(Reason::ImplicitDeny),
        (None, Some(PolicyOutcome::Allow)) => Decision::Allowed(Reason::IdentityPolicy),
        (None, Some(_)) if !requester.is_admin => Decision::Denied(Reason::IdentityPolicy),
        (None, _) => Decision::Allowed(Reason::Owner),
    }
}

/// Returns the kind of policy that has a matching `Deny`, if any. Unlike [`authorize`], this tells a `Deny` from the
/// lack of an `Allow`. It makes no exception for an owner who manages the bucket policy.
pub fn explicit_deny(request: &AccessRequest<'_>, rules: &Rules<'_>) -> Option<Reason> {
    let AccessRequest { requester, action, resource, context } = *request;
    let denies = |policy: &Policy| policy.evaluate(requester, action, resource, context) == PolicyOutcome::Deny;
    if rules.identity.is_some_and(|policies| policies.iter().any(denies)) {
        Some(Reason::IdentityPolicy)
    } else if rules.session.is_some_and(denies) {
        Some(Reason::SessionPolicy)
    } else {
        rules.bucket.and_then(|bucket| bucket.policy).is_some_and(denies).then_some(Reason::BucketPolicy)
    }
}

fn combine_outcomes(a: PolicyOutcome, b: PolicyOutcome) -> PolicyOutcome {
    match (a, b) {
        (PolicyOutcome::Deny, _) | (_, PolicyOutcome::Deny) => PolicyOutcome::Deny,
        (PolicyOutcome::Allow, _) | (_, PolicyOutcome::Allow) => PolicyOutcome::Allow,
        (PolicyOutcome::NoMatch, PolicyOutcome::NoMatch) => PolicyOutcome::NoMatch,
    }
}

/// Decides a request on an existing bucket, given the outcome of the requester's identity policies.
fn authorize_on_bucket(
    request: &AccessRequest<'_>,
    bucket: &Bucket<'_>,
    object: Option<&Object<'_>>,
    identity: Option<PolicyOutcome>,
) -> Decision {
    let AccessRequest { requester, action, resource, context } = *request;
    let owns = |owner: &str| requester.is_admin || identity.is_none() && requester.is(owner);
    let owns_bucket = owns(bucket.owner);
    let bucket_outcome =
        bucket.policy.map_or(PolicyOutcome::NoMatch, |policy| policy.evaluate(requester, action, resource, context));
    if bucket_outcome == PolicyOutcome::Deny && !(owns_bucket && manages_bucket_policy(action)) {
        return Decision::Denied(Reason::BucketPolicy);
    }
    if identity == Some(PolicyOutcome::Allow) && !bucket.is_cross_account {
        return Decision::Allowed(Reason::IdentityPolicy);
    }
    let acls_enabled = bucket.ownership.acls_enabled();
    // If ACLs are disabled, the bucket owner owns all objects.
    let object_owner = object.filter(|_| acls_enabled).map_or(bucket.owner, |object| object.owner);
    let is_owner = match owner_scope(action) {
        _ if action.is_replica_write() => requester.is_admin,
        OwnerScope::Bucket => owns_bucket,
        OwnerScope::Object => owns(object_owner),
        OwnerScope::Upload => owns_bucket || object.is_some_and(|upload| owns(upload.owner)),
    };
    if is_owner {
        return Decision::Allowed(Reason::Owner);
    }
    // A bucket policy can grant access only to the bucket owner's resources, not to objects that other users own.
    let policy_can_grant = owner_scope(action) != OwnerScope::Object || object_owner == bucket.owner;
    let is_restricted =
        bucket.public_access_block.restrict_public && bucket.policy.is_some_and(Policy::is_public) && !owns_bucket;
    if bucket_outcome == PolicyOutcome::Allow && policy_can_grant && !is_restricted {
        return Decision::Allowed(Reason::BucketPolicy);
    }
    let acl_allows = |acl: Option<&Acl>, permission: Permission| {
        acl.is_some_and(|acl| {
            acl.allows(requester, identity.is_none(), permission, !bucket.public_access_block.ignore_acls)
        })
    };
    let by_acl = acls_enabled
        && match required_permission(action) {
            Some(RequiredPermission::OnBucket(permission)) => acl_allows(bucket.acl, permission),
            Some(RequiredPermission::OnObject(permission)) => {
                acl_allows(object.and_then(|object| object.acl), permission)
            }
            None => false,
        };
    match identity {
        _ if by_acl => Decision::Allowed(Reason::Acl),
        Some(_) => Decision::Denied(Reason::IdentityPolicy),
        None => Decision::Denied(Reason::ImplicitDeny),
    }
}
