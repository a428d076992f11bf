//! The decision. One function, for every request and every kind of rule.
//!
//! ```text
//!   a Deny anywhere, or what the session's policy leaves out ──────────────────▶ no
//!   policies of the user, the owner, a policy of the bucket, an ACL: any of them ─▶ yes
//!   else ─────────────────────────────────────────────────────────────────────▶ no
//! ```
//! Who has policies is to IAM a user of an account, who may do what these say; who has none is an account, and may do everything with what is theirs.

use crate::acl::{Acl, Needed, Permission, needed};
use crate::action::Action;
use crate::condition::Facts;
use crate::policy::{Policy, Says};

/// Who asks.
#[derive(Clone, Copy, Debug)]
pub struct Who<'a> {
    /// Their name; empty = they did not say.
    pub user: &'a str,
    /// They may do what owners may, whosever it is.
    pub is_admin: bool,
}

/// What is asked.
#[derive(Clone, Copy)]
pub struct Question<'a> {
    /// Who asks.
    pub who: Who<'a>,
    /// To do what.
    pub action: Action,
    /// On which bucket, or which object in it: `bucket` or `bucket/key`, in the bytes that the operation uses as well.
    pub resource: &'a [u8],
    /// What else the request says.
    pub facts: &'a dyn Facts,
}

/// Whose objects are, and whether ACLs count (S3 User Guide, "Controlling ownership of objects").
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Ownership {
    /// All are the bucket owner's, and ACLs give nothing.
    #[default]
    BucketOwnerEnforced,
    /// The writer's, unless they leave it to the bucket's owner by the ACL `bucket-owner-full-control`.
    BucketOwnerPreferred,
    /// The writer's.
    ObjectWriter,
}

impl Ownership {
    /// Every one.
    pub const ALL: [Self; 3] = [Self::BucketOwnerEnforced, Self::BucketOwnerPreferred, Self::ObjectWriter];

    /// As S3 names it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::BucketOwnerEnforced => "BucketOwnerEnforced",
            Self::BucketOwnerPreferred => "BucketOwnerPreferred",
            Self::ObjectWriter => "ObjectWriter",
        }
    }

    /// The one of a name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|ownership| ownership.name() == name)
    }

    /// Whether ACLs count.
    pub fn has_acls(self) -> bool {
        self != Self::BucketOwnerEnforced
    }
}

/// The public access block (S3 User Guide, "Block public access settings").
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Block {
    /// No public ACL can be set.
    pub block_acls: bool,
    /// Those that are there give nothing to the public.
    pub ignore_acls: bool,
    /// No public policy can be set.
    pub block_policy: bool,
    /// One that is there gives nothing but to the bucket's owner.
    pub restrict: bool,
}

/// What a bucket says.
#[derive(Clone, Copy, Debug)]
pub struct Bucket<'a> {
    /// Whose it is.
    pub owner: &'a str,
    /// Its policy.
    pub policy: Option<&'a Policy>,
    /// Its ACL; `None` = its owner's alone.
    pub acl: Option<&'a Acl>,
    /// Its public access block.
    pub block: Block,
    /// Its objects' ownership.
    pub ownership: Ownership,
    /// It is in another account than who asks: what they were given there opens nothing here.
    pub is_foreign: bool,
}

/// What an object says, or an upload under way.
#[derive(Clone, Copy, Debug)]
pub struct Object<'a> {
    /// Whose it is.
    pub owner: &'a str,
    /// Its ACL; `None` = its owner's alone.
    pub acl: Option<&'a Acl>,
}

/// All that has a say.
#[derive(Clone, Copy, Default, Debug)]
pub struct Rules<'a> {
    /// `None` where the question is about none that is there: to list buckets, or to make one.
    pub bucket: Option<Bucket<'a>>,
    /// `None` where none is there, or the question is about none.
    pub object: Option<Object<'a>>,
    /// Policies that the user and their groups were given; `None` = they have the rights of an account.
    pub identity: Option<&'a [Policy]>,
    /// What a session was restricted to.
    pub session: Option<&'a Policy>,
}

/// Why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// It is theirs.
    Owner,
    /// The bucket's policy says so.
    BucketPolicy,
    /// An ACL gives it.
    Acl,
    /// The user's policies say so; or they say no, or nothing else says yes either.
    IdentityPolicy,
    /// The session's policy says no, or does not say yes.
    SessionPolicy,
    /// Nothing gives it to an account.
    NothingGiven,
}

/// The answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Yes.
    Allowed(Reason),
    /// No.
    Denied(Reason),
}

impl Decision {
    /// Whether it is a yes.
    pub const fn is_allowed(self) -> bool {
        matches!(self, Self::Allowed(_))
    }
}

/// Whose rights count on what an action is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Belongs {
    /// The bucket's owner's.
    Bucket,
    /// The object's owner's alone, also in another's bucket.
    Object,
    /// The bucket's owner's, and those of whoever began the upload.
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

/// Whether the bucket's own policy cannot shut its owner out from this: one that denies everything could never be taken back.
const fn is_owners_way_back(action: Action) -> bool {
    matches!(action, Action::GetBucketPolicy | Action::PutBucketPolicy | Action::DeleteBucketPolicy)
}

impl Bucket<'_> {
    /// Whether an answer about this action depends on the object itself: who owns it, its ACL, its tags. `others` are the policies of who asks.
    pub fn asks_object<'p>(&'p self, action: Action, others: impl IntoIterator<Item = &'p Policy>) -> bool {
        let has_tags = || self.policy.into_iter().chain(others).any(Policy::needs_existing_tags);
        belongs(action) == Belongs::Object && (self.ownership.has_acls() || has_tags())
    }

    /// Whether it is open to the public, by ACL or policy.
    pub fn is_public(&self) -> bool {
        let by_acl = self.ownership.has_acls() && !self.block.ignore_acls && self.acl.is_some_and(Acl::is_public);
        by_acl || !self.block.restrict && self.policy.is_some_and(Policy::is_public)
    }
}

/// Decides.
pub fn judge(question: &Question<'_>, rules: &Rules<'_>) -> Decision {
    let Question { who, action, resource, facts } = *question;
    let ask = |policies: &[Policy]| {
        policies.iter().map(|policy| policy.says(who.user, action, resource, facts)).fold(Says::Nothing, strongest)
    };
    let identity = rules.identity.map(ask);
    if identity == Some(Says::Deny) {
        return Decision::Denied(Reason::IdentityPolicy);
    }
    // Whatever else gives it, and be it rights that are not judged here.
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

/// What bucket and object say, beside the policies of who asks.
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
    // Without ACLs all objects are the bucket owner's.
    let object_owner = object.filter(|_| has_acls).map_or(bucket.owner, |object| object.owner);
    let is_theirs = match belongs(action) {
        Belongs::Bucket => owns_bucket,
        Belongs::Object => owns(object_owner),
        Belongs::Upload => owns_bucket || object.is_some_and(|upload| owns(upload.owner)),
    };
    if is_theirs {
        return Decision::Allowed(Reason::Owner);
    }
    // A bucket's owner gives rights on what is theirs, not on what others keep there.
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
