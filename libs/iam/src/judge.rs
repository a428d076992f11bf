//! The authorization decision. One function evaluates every request against all kinds of rules, in this order:
//!
//! ```text
//!   an explicit Deny, or a session policy without an Allow ───────────────────▶ denied
//!   an Allow from an identity policy, ownership, the bucket policy or an ACL ─▶ allowed
//!   otherwise ────────────────────────────────────────────────────────────────▶ denied
//! ```
//! A user with identity policies is treated like an IAM user, whose permissions come from those policies. A user
//! without any is treated like an AWS account, which has full access to its own resources.

use crate::acl::{Acl, Needed, Permission, needed};
use crate::action::Action;
use crate::condition::Facts;
use crate::policy::{Policy, Says};

/// The identity that makes a request.
#[derive(Clone, Copy, Debug)]
pub struct Who<'a> {
    /// The user's name, or an empty string for an anonymous request.
    pub user: &'a str,
    /// Whether the user is an admin, who has the owner's permissions on every resource.
    pub is_admin: bool,
}

/// A request to authorize.
#[derive(Clone, Copy)]
pub struct Question<'a> {
    /// The identity that makes the request.
    pub who: Who<'a>,
    /// The requested action.
    pub action: Action,
    /// The target, as `bucket` or `bucket/key`. These must be exactly the bytes that the operation uses.
    pub resource: &'a [u8],
    /// The values of condition keys for this request.
    pub facts: &'a dyn Facts,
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
    pub fn has_acls(self) -> bool {
        self != Self::BucketOwnerEnforced
    }
}

/// A bucket's public access block (S3 User Guide, "Block public access settings").
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Block {
    /// `BlockPublicAcls`: rejects attempts to set a public ACL.
    pub block_acls: bool,
    /// `IgnorePublicAcls`: ignores the public grants in existing ACLs.
    pub ignore_acls: bool,
    /// `BlockPublicPolicy`: rejects attempts to set a public bucket policy.
    pub block_policy: bool,
    /// `RestrictPublicBuckets`: a public bucket policy grants access only to the bucket owner.
    pub restrict: bool,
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
    pub block: Block,
    /// The bucket's object ownership setting.
    pub ownership: Ownership,
    /// Whether the bucket is in a different account than the requester. If so, the requester's identity policies grant
    /// no access to it.
    pub is_foreign: bool,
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
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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
    NothingGiven,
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
enum Belongs {
    /// The bucket owner controls the action.
    Bucket,
    /// Only the object owner controls the action, even in another user's bucket.
    Object,
    /// Both the bucket owner and the initiator of the upload control the action.
    Upload,
}

const fn belongs(action: Action) -> Belongs {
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
        | A::DeleteObjectVersionTagging => Belongs::Object,
        A::AbortMultipartUpload | A::ListMultipartUploadParts => Belongs::Upload,
        _ => Belongs::Bucket,
    }
}

/// Returns whether the action manages the bucket policy. The policy cannot deny such actions to the bucket owner,
/// because a policy that denies everything could otherwise never be removed.
const fn is_owners_way_back(action: Action) -> bool {
    matches!(action, Action::GetBucketPolicy | Action::PutBucketPolicy | Action::DeleteBucketPolicy)
}

impl Bucket<'_> {
    /// Returns whether the decision for `action` depends on the object's owner, ACL or tags. `requester_policies` are
    /// the requester's own policies.
    pub fn asks_object<'p>(&'p self, action: Action, others: impl IntoIterator<Item = &'p Policy>) -> bool {
        let has_tags = || self.policy.into_iter().chain(others).any(Policy::needs_existing_tags);
        belongs(action) == Belongs::Object && (self.ownership.has_acls() || has_tags())
    }

    /// Returns whether an ACL or the bucket policy makes the bucket public.
    pub fn is_public(&self) -> bool {
        let by_acl = self.ownership.has_acls() && !self.block.ignore_acls && self.acl.is_some_and(Acl::is_public);
        by_acl || !self.block.restrict && self.policy.is_some_and(Policy::is_public)
    }
}

/// Decides whether the rules allow a request.
pub fn judge(question: &Question<'_>, rules: &Rules<'_>) -> Decision {
    let Question { who, action, resource, facts } = *question;
    let ask = |policies: &[Policy]| {
        policies.iter().map(|policy| policy.says(who.user, action, resource, facts)).fold(Says::Nothing, strongest)
    };
    let identity = rules.identity.map(ask);
    if identity == Some(Says::Deny) {
        return Decision::Denied(Reason::IdentityPolicy);
    }
    // A session policy limits every other source of permissions, including native ACLs, which are evaluated elsewhere.
    if rules.session.is_some_and(|policy| ask(std::slice::from_ref(policy)) != Says::Allow) {
        return Decision::Denied(Reason::SessionPolicy);
    }
    match (&rules.bucket, identity) {
        (Some(bucket), _) => by_bucket(question, bucket, rules.object.as_ref(), identity),
        (None, _) if who.user.is_empty() => Decision::Denied(Reason::NothingGiven),
        (None, Some(Says::Allow)) => Decision::Allowed(Reason::IdentityPolicy),
        (None, Some(_)) if !who.is_admin => Decision::Denied(Reason::IdentityPolicy),
        (None, _) => Decision::Allowed(Reason::Owner),
    }
}

fn strongest(a: Says, b: Says) -> Says {
    match (a, b) {
        (Says::Deny, _) | (_, Says::Deny) => Says::Deny,
        (Says::Allow, _) | (_, Says::Allow) => Says::Allow,
        (Says::Nothing, Says::Nothing) => Says::Nothing,
    }
}

/// Decides a request on an existing bucket, given the outcome of the requester's identity policies.
fn by_bucket(
    question: &Question<'_>,
    bucket: &Bucket<'_>,
    object: Option<&Object<'_>>,
    identity: Option<Says>,
) -> Decision {
    let Question { who, action, resource, facts } = *question;
    let owns = |owner: &str| who.is_admin || identity.is_none() && !who.user.is_empty() && who.user == owner;
    let owns_bucket = owns(bucket.owner);
    let says = bucket.policy.map_or(Says::Nothing, |policy| policy.says(who.user, action, resource, facts));
    if says == Says::Deny && !(owns_bucket && is_owners_way_back(action)) {
        return Decision::Denied(Reason::BucketPolicy);
    }
    if identity == Some(Says::Allow) && !bucket.is_foreign {
        return Decision::Allowed(Reason::IdentityPolicy);
    }
    let has_acls = bucket.ownership.has_acls();
    // If ACLs are disabled, the bucket owner owns all objects.
    let object_owner = object.filter(|_| has_acls).map_or(bucket.owner, |object| object.owner);
    let is_theirs = match belongs(action) {
        Belongs::Bucket => owns_bucket,
        Belongs::Object => owns(object_owner),
        Belongs::Upload => owns_bucket || object.is_some_and(|upload| owns(upload.owner)),
    };
    if is_theirs {
        return Decision::Allowed(Reason::Owner);
    }
    // A bucket policy can grant access only to the bucket owner's resources, not to objects that other users own.
    let is_to_give = belongs(action) != Belongs::Object || object_owner == bucket.owner;
    let is_restricted = bucket.block.restrict && bucket.policy.is_some_and(Policy::is_public) && !owns_bucket;
    if says == Says::Allow && is_to_give && !is_restricted {
        return Decision::Allowed(Reason::BucketPolicy);
    }
    let gives = |acl: Option<&Acl>, permission: Permission| {
        acl.is_some_and(|acl| acl.gives(who.user, identity.is_none(), permission, !bucket.block.ignore_acls))
    };
    let by_acl = has_acls
        && match needed(action) {
            Some(Needed::OfBucket(permission)) => gives(bucket.acl, permission),
            Some(Needed::OfObject(permission)) => gives(object.and_then(|object| object.acl), permission),
            None => false,
        };
    match identity {
        _ if by_acl => Decision::Allowed(Reason::Acl),
        Some(_) => Decision::Denied(Reason::IdentityPolicy),
        None => Decision::Denied(Reason::NothingGiven),
    }
}
