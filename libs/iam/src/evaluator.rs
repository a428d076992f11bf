//! The decision on one action. The S3 gateway and the OM describe a request in these terms, and neither evaluates a
//! rule itself.

use std::borrow::Cow;

use ozone_common::name::{S3_VOLUME, trash_home};
use ozone_proto::om::v1 as om;

use crate::authorize::{AccessRequest, Bucket, Decision, Object, Reason, Requester, Rules, authorize, explicit_deny};
use crate::place::{Original, Place, TrashPath, UNNAMED, may_contain_trash};
use crate::principal::{arn_of, plain_name, short_name};
use crate::service::{ServiceAction, ServiceRequest};
use crate::{
    Acl, Action, Assumption, ConditionKey, Permission, Policy, RequestContext, Share, Statements, acl_from_om,
};

/// LIMIT: resources of the policies that are tried to find out whether the caller has any access below a directory.
const EXAMPLES_MAX: usize = 64;

/// The actions with which a user reads an object, or can give herself the permission to.
const REVEALING: [Action; 4] =
    [Action::GetObject, Action::GetObjectVersion, Action::PutObjectAcl, Action::PutObjectVersionAcl];

/// The result of evaluating an action, from the most to the least restrictive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[must_use]
pub enum Verdict {
    /// A policy of this kind has a matching `Deny`.
    Denied(Reason),
    /// The request is anonymous, and its path is in a snapshot or in the trash.
    NotPublic,
    /// The session policy has no matching `Allow`.
    OutsideSession,
    /// The user has identity policies, and no rule allows the action.
    Unmatched,
    /// No rule applies, so native ACLs and modes decide.
    Undecided,
    /// A policy, an S3 ACL or ownership allows the action.
    Allowed,
}

impl Verdict {
    /// Returns the reason for refusing the request, or `None` if it may proceed.
    pub const fn refusal(self) -> Option<&'static str> {
        match self {
            Self::Denied(Reason::BucketPolicy) => Some("the bucket policy denies it"),
            Self::Denied(Reason::SessionPolicy) => Some("the session policy denies it"),
            Self::Denied(_) => Some("an identity policy denies it"),
            Self::NotPublic => Some("snapshots and the trash are never public"),
            Self::OutsideSession => Some("the session policy does not allow it"),
            Self::Unmatched => Some("no identity policy allows it"),
            Self::Undecided | Self::Allowed => None,
        }
    }

    /// Returns whether no further `Allow` could change the verdict.
    pub fn is_forbidden(self) -> bool {
        self < Self::Unmatched
    }
}

/// The user who makes a request.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The user's name, or an empty string for an anonymous request.
    pub user: &'a str,
    /// The user's groups, and those that she has as a tenant's user.
    pub groups: [&'a [String]; 2],
    /// The volume of the user's S3 buckets: the tenant's, or `s3v`.
    pub volume: &'a str,
    /// Whether the user is an admin of the cluster.
    pub is_admin: bool,
    /// Whether the user has an owner's permissions on all buckets in `volume`.
    pub is_tenant_admin: bool,
    /// The policies of the user and the user's groups. `None` means the permissions of an account.
    pub policies: Option<&'a [Policy]>,
    /// Further policies, of which only a `Deny` counts: those of `bob` while he acts as `acme$bob`.
    pub restrictions: &'a [Policy],
    /// The policy that restricts the user's session.
    pub session: Option<&'a Policy>,
    /// Whether native ACLs outside `volume` give no more than `policies` allow.
    pub is_confined: bool,
    /// Whether the user's account is her tenant. In an upgraded cluster, that waits for the admin's acceptance, because
    /// a `Deny` on her former account would stop matching.
    pub has_tenant_account: bool,
}

/// The bucket that a request addresses.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// The bucket's name in policies. For a link, this is the name of its source.
    pub name: &'a str,
    /// The volume that the request names.
    pub addressed_volume: &'a str,
    /// The volume that contains the bucket. It differs from `addressed_volume` behind a link.
    pub volume: &'a str,
    /// The bucket's settings, or `None` if the request lists or creates buckets.
    pub bucket: Option<Bucket<'a>>,
    /// Whether the bucket has directories, and therefore a trash and snapshots of directories.
    pub has_directories: bool,
    /// Whether `volume` is a tenant's in which `TENANT$USER` is also `USER`.
    pub joins_names: bool,
    /// Whether the bucket has or had versioning, so that its snapshots can show noncurrent versions.
    pub has_versions: bool,
}

impl<'a> Scope<'a> {
    /// Returns the scope of a request that lists the buckets of `volume`, or creates the bucket `name` in it.
    pub const fn of_volume(volume: &'a str, name: &'a str, joins_names: bool) -> Self {
        Self {
            name,
            addressed_volume: volume,
            volume,
            bucket: None,
            has_directories: false,
            joins_names,
            has_versions: false,
        }
    }
}

/// The subject of one decision: the bucket, a listing or an object.
#[derive(Clone, Copy, Default, Debug)]
pub struct Query<'a> {
    /// The object's key. It is not normalized, so policies see the same bytes as the operation.
    pub key: Option<&'a [u8]>,
    /// The prefix of a listing. It is ignored if there is a key.
    pub prefix: Option<&'a [u8]>,
    /// The object's owner or the upload's initiator, if it exists. An empty name stands for an unknown user.
    pub owner: Option<&'a str>,
    /// The object's ACL.
    pub acl: Option<&'a om::S3Acl>,
    /// Whether the object still exists under its own name, if the key is in a snapshot. The context must then have the
    /// tags that the object has now.
    pub is_present: bool,
}

/// Receives each decision with its inputs.
pub type Observer<'a> = &'a dyn Fn(&AccessRequest<'_>, &Rules<'_>, Verdict);

/// The rules of one caller in one bucket.
///
/// The `context` of its methods supplies the condition keys that depend on the protocol. The evaluator adds those of the
/// caller, the bucket and a listing's prefix.
#[derive(Clone, Copy)]
pub struct Evaluator<'a> {
    /// The user who makes the request.
    pub caller: Caller<'a>,
    /// The bucket.
    pub scope: Scope<'a>,
    /// Is told about each decision.
    pub observer: Option<Observer<'a>>,
}

impl<'a> Evaluator<'a> {
    /// Decides `action` under the query's path and, in a snapshot, also under the path outside of it. An entry in a trash
    /// must also pass [`Self::decide_original`].
    pub fn decide(&self, action: Action, query: Query<'_>, context: &dyn RequestContext) -> Verdict {
        let Some(path) = query.key.or(query.prefix) else {
            return self.step(query, false, context).decide(action, None, false);
        };
        let place = Place::parse(path, self.scope.has_directories);
        let step = self.step(query, place.is_in_snapshot, context);
        if place.is_past() && self.caller.user.is_empty() && !self.caller.is_admin {
            return Verdict::NotPublic;
        }
        let mut verdict = step.decide(action, Some(path), false);
        if place.is_in_snapshot {
            verdict = verdict.min(step.decide(action, Some(&place.path), false));
        }
        if place.is_in_snapshot || place.trash().is_some_and(|trash| self.is_others(&trash)) {
            verdict = verdict.min(step.decide_on_versions(action, &place.path));
        }
        verdict
    }

    /// Decides `action` for an entry in a trash, under the path that it had before. A `Deny` follows the entry there. To
    /// read it, users other than its deleter need an `Allow` too: the move has checked that it shows her nothing new.
    pub fn decide_original(
        &self,
        action: Action,
        query: Query<'_>,
        original: &Original,
        context: &dyn RequestContext,
    ) -> Verdict {
        let place = Place::parse(query.key.or(query.prefix).unwrap_or_default(), true);
        let step = self.step(query, place.is_in_snapshot, context);
        let reads_file = query.key.is_some_and(|key| !key.ends_with(b"/")) && REVEALING.contains(&action);
        let needs_allow = reads_file && !place.trash().is_some_and(|trash| self.is_deleter(&trash));
        let decide = |path: &[u8]| match needs_allow {
            true => step.decide(action, Some(path), false).min(step.decide_on_versions(action, path)),
            false => step.decide(action, Some(path), true),
        };
        original.decide(decide, |verdict| *verdict)
    }

    fn step<'s>(&'s self, query: Query<'s>, is_in_snapshot: bool, context: &'s dyn RequestContext) -> Step<'s> {
        // An ACL that is stored in a snapshot may have been revoked since.
        let acl = query.acl.filter(|_| !is_in_snapshot).map(acl_from_om);
        Step { evaluator: self, query, acl, is_in_snapshot, context }
    }

    /// Returns whether the caller has deleted the entry at `trash` herself.
    pub fn is_deleter(&self, trash: &TrashPath<'_>) -> bool {
        let Requester { user, other_name, .. } = self.requester();
        let mut names = [user].into_iter().chain(other_name).filter(|name| !name.is_empty());
        names.any(|name| trash.deleter() == Some(trash_home(name).as_bytes()))
    }

    /// Returns whether `name` is one of the caller's.
    pub fn is_caller(&self, name: &str) -> bool {
        self.requester().is(name)
    }

    /// Returns whether `trash` leads to entries that another user has deleted.
    pub fn is_others(&self, trash: &TrashPath<'_>) -> bool {
        trash.user.is_some() && !self.is_deleter(trash)
    }

    /// Returns whether reading a snapshot or another user's trash also needs the actions on versions, such as
    /// `GetObjectVersion`. A permission on a bucket's objects does not cover its past, except for the owner of a bucket
    /// without versions.
    pub fn past_needs_version_actions(&self) -> bool {
        self.scope.has_versions || self.caller.session.is_some() || !self.owns_bucket()
    }

    /// Returns the action that `path` needs besides `action`, because it is in a snapshot or in another user's trash.
    pub fn action_on_past(&self, action: Action, path: &[u8]) -> Option<Action> {
        let place = Place::parse(path, self.scope.has_directories);
        let is_past = place.is_in_snapshot || place.trash().is_some_and(|trash| self.is_others(&trash));
        action.on_versions().filter(|_| is_past && self.past_needs_version_actions())
    }

    /// Decides `action` for all keys that can ever start with `prefix`. Returns `None` if a rule may except some of them.
    pub fn decide_prefix(&self, action: Action, prefix: &[u8], context: &dyn RequestContext) -> Option<Verdict> {
        // The last component may be the beginning of `user/` or `.Trash/`.
        let mut completions =
            [&b"user/"[..], b".Trash/"].into_iter().flat_map(|name| (0..=name.len()).map(|start| &name[start..]));
        let has_trash =
            self.scope.has_directories && completions.any(|rest| may_contain_trash(&[prefix, rest].concat()));
        let is_uniform = self.is_uniform_below(action, prefix, Statements::Exceptions, context)
            && (!has_trash || self.is_uniform_below(action, b"", Statements::Deny, context));
        let at =
            |key: &[u8]| self.decide(action, Query { key: Some(key), owner: Some(""), ..Query::default() }, context);
        is_uniform.then(|| at(prefix).min(at(&[prefix, UNNAMED].concat())))
    }

    /// Returns a verdict that is at least as good as that of `action` on any key, in any request.
    pub fn decide_some_key(&self, action: Action, context: &dyn RequestContext) -> Verdict {
        let (resource, context) = (self.resource(Some(b"")), Context::new(self, context));
        let request = AccessRequest { requester: self.requester(), action, resource: &resource, context: &context };
        let bounded = |policies: &[Policy]| Vec::from_iter(policies.iter().map(|policy| policy.upper_bound(&request)));
        let identity = self.caller.policies.map(bounded);
        let restrictions = bounded(self.caller.restrictions);
        let session = self.caller.session.map(|policy| policy.upper_bound(&request));
        let policy = self.scope.bucket.and_then(|bucket| bucket.policy).map(|policy| policy.upper_bound(&request));
        let caller = Caller {
            policies: identity.as_deref(),
            restrictions: &restrictions,
            session: session.as_ref(),
            ..self.caller
        };
        let bucket = self.scope.bucket.map(|bucket| Bucket { policy: policy.as_ref(), ..bucket });
        let evaluator = Evaluator { caller, scope: Scope { bucket, ..self.scope }, observer: None };
        let verdict = evaluator.decide(action, Query { key: Some(UNNAMED), ..Query::default() }, context.protocol);
        let at = |key: &[u8]| self.decide(action, Query { key: Some(key), ..Query::default() }, context.protocol);
        self.shares().map(|share| at(&example_of(share))).fold(verdict, Verdict::max)
    }

    /// Returns the bucket's shares that name the caller.
    pub fn shares(&self) -> impl Iterator<Item = &'a Share> + use<'a> {
        let (requester, groups) = (self.requester(), self.caller.groups);
        let is_member = move |name| groups.iter().any(|groups| groups.contains(name));
        let all = self.scope.bucket.and_then(|bucket| bucket.policy).into_iter().flat_map(Policy::shares);
        all.filter(move |share| if share.is_group { is_member(&share.name) } else { requester.is(&share.name) })
    }

    /// Returns a share that allows the caller `action` on a key, or on the listing of a prefix.
    pub fn share_for(&self, action: Action, path: &[u8]) -> Option<&'a Share> {
        let has_s3_acls = self.scope.bucket?.ownership.acls_enabled();
        self.shares().find(|share| share.allows(action, path, has_s3_acls))
    }

    /// Returns the reason for refusing `action` on the SSE-KMS key or the role `name`, or `None` if it may proceed.
    pub fn service_refusal(
        &self,
        action: ServiceAction,
        name: &str,
        context: &dyn RequestContext,
    ) -> Option<&'static str> {
        if self.caller.user.is_empty() && !self.caller.is_admin {
            return Some("the request is anonymous");
        }
        let request = ServiceRequest { action, name, bucket: self.scope.name, context: &Context::new(self, context) };
        let denies = |policy: &Policy| policy.denies_service(self.requester(), &request);
        let reason = if self.caller.policies.into_iter().flatten().chain(self.caller.restrictions).any(denies) {
            Reason::IdentityPolicy
        } else if self.caller.session.is_some_and(denies) {
            Reason::SessionPolicy
        } else {
            self.scope.bucket?.policy.is_some_and(denies).then_some(Reason::BucketPolicy)?
        };
        Verdict::Denied(reason).refusal()
    }

    /// Returns the policies of the caller, the session and the bucket.
    pub fn policies(&self) -> impl Iterator<Item = &'a Policy> + use<'a> {
        let bucket = self.scope.bucket.and_then(|bucket| bucket.policy);
        self.own_policies().chain(bucket)
    }

    fn own_policies(&self) -> impl Iterator<Item = &'a Policy> + use<'a> {
        self.caller.policies.into_iter().flatten().chain(self.caller.restrictions).chain(self.caller.session)
    }

    /// Returns whether the decision on `action` depends on the object's owner, ACL or tags.
    pub fn depends_on_object(&self, action: Action) -> bool {
        let own = self.own_policies();
        self.scope.bucket.as_ref().is_some_and(|bucket| bucket.depends_on_object(action, own))
    }

    /// Returns whether the bucket belongs to another account than the caller, whose identity policies then grant
    /// nothing. A link in `s3v` stays in the account, because that is how other volumes are exposed through S3.
    pub fn is_cross_account(&self) -> bool {
        let Scope { addressed_volume, volume, .. } = self.scope;
        let home = self.caller.volume;
        volume != home && !(home == S3_VOLUME && addressed_volume == home)
    }

    /// Returns whether the selected statements of all policies treat all keys below `directory` alike.
    pub fn is_uniform_below(
        &self,
        action: Action,
        directory: &[u8],
        selection: Statements,
        context: &dyn RequestContext,
    ) -> bool {
        let resource = self.resource(Some(directory));
        let context = Context::new(self, context);
        let request = AccessRequest { requester: self.requester(), action, resource: &resource, context: &context };
        let is_inside = |share: &Share| share.path.as_bytes().starts_with(directory) && !share.covers(directory);
        self.policies().all(|policy| policy.is_uniform_below(&request, selection))
            && (selection != Statements::All || !self.shares().any(is_inside))
    }

    /// Returns whether a move of the key or directory `from`, to a key that starts with `to`, may bring it under an
    /// `Allow` with which the caller can read it or change its ACL.
    pub fn may_reveal(&self, from: &[u8], to: &[u8], context: &dyn RequestContext) -> bool {
        let reaches = |share: &Share| share.covers(to) || share.path.as_bytes().starts_with(to);
        if self.shares().any(|share| share.read && reaches(share) && !share.covers(from)) {
            return true;
        }
        let resource = self.resource(Some(from));
        let to = self.resource(Some(to));
        let context = Context::new(self, context);
        let granting = Self { caller: Caller { session: None, restrictions: &[], ..self.caller }, ..*self };
        REVEALING.into_iter().any(|action| {
            let request = AccessRequest { requester: self.requester(), action, resource: &resource, context: &context };
            granting.policies().any(|policy| policy.may_allow_more_at(&request, &to))
        })
    }

    /// Returns whether native ACLs and modes cannot allow `action`, because it changes tags that a policy tests.
    pub fn needs_allow(&self, action: Action) -> bool {
        use Action as A;
        matches!(
            action,
            A::PutObjectTagging | A::PutObjectVersionTagging | A::DeleteObjectTagging | A::DeleteObjectVersionTagging
        ) && self.policies().any(Policy::needs_existing_tags)
    }

    /// Returns whether the bucket's ACL lets the caller write. As in S3, that includes a new object's ACL and tags.
    pub fn has_write_grant(&self) -> bool {
        self.scope.bucket.is_some_and(|Bucket { acl, ownership, public_access_block, .. }| {
            let (is_account, allow_public) = (self.caller.policies.is_none(), !public_access_block.ignore_acls);
            ownership.acls_enabled()
                && acl.is_some_and(|acl| acl.allows(self.requester(), is_account, Permission::Write, allow_public))
        })
    }

    /// Returns whether the caller may give her new object `acl` although no rule decides on `PutObjectAcl`.
    pub fn write_includes(&self, acl: &Acl) -> bool {
        let is_owner = |name: &str| self.is_caller(name) || self.scope.bucket.is_some_and(|it| it.owner == name);
        acl.names_only(is_owner) || self.has_write_grant()
    }

    /// Returns keys below `directory` that the policies name for the caller.
    pub fn example_keys(&self, directory: &[u8], context: &dyn RequestContext) -> Vec<Vec<u8>> {
        let context = Context::new(self, context);
        let mut keys = Vec::from_iter(self.shares().filter(|share| share.is_within(directory)).map(example_of));
        // A `Deny` may happen to match the keys that one filler gives, and spare the others.
        for filler in *b"x_" {
            let examples = self.policies().flat_map(|policy| policy.example_keys(self.requester(), filler, &context));
            let (inside, outside): (Vec<_>, Vec<_>) = examples.partition(|key| key.starts_with(directory));
            // A wildcard can span the rest of the directory's path, as in `*.csv`.
            let moved = outside.into_iter().filter_map(|key| {
                let common = key.iter().zip(directory).take_while(|(a, b)| a == b).count();
                key[..key.len().min(common + 1)].contains(&filler).then(|| [directory, &key[common..]].concat())
            });
            keys.extend(inside.into_iter().chain(moved).take(EXAMPLES_MAX));
        }
        // Or it matches every short name, as `a/?` does.
        let open_ended = keys.iter().filter(|key| key.ends_with(b"_"));
        keys.extend(Vec::from_iter(open_ended.map(|key| [key, &b"_______/_"[..]].concat())));
        keys
    }

    fn resource(&self, key: Option<&[u8]>) -> Cow<'a, [u8]> {
        let name = self.scope.name.as_bytes();
        key.map_or(name.into(), |key| [name, b"/", key].concat().into())
    }

    fn owns_bucket(&self) -> bool {
        let requester = self.requester();
        requester.is_admin || self.scope.bucket.is_some_and(|bucket| requester.is(bucket.owner))
    }

    fn requester(&self) -> Requester<'a> {
        let Caller { user, is_admin, is_tenant_admin, .. } = self.caller;
        let other_name = if self.scope.joins_names { plain_name(user, self.scope.volume) } else { None };
        Requester { user, is_admin: is_admin || is_tenant_admin && !self.is_cross_account(), other_name }
    }

    fn verdict(&self, request: &AccessRequest<'_>, rules: &Rules<'_>) -> Verdict {
        let reason = match authorize(request, rules) {
            Decision::Allowed(_) => return Verdict::Allowed,
            Decision::Denied(Reason::ImplicitDeny) => return Verdict::Undecided,
            Decision::Denied(reason) => reason,
        };
        match explicit_deny(request, rules) {
            Some(reason) => Verdict::Denied(reason),
            None if reason == Reason::SessionPolicy => Verdict::OutsideSession,
            None if [self.scope.addressed_volume, self.scope.volume].contains(&self.caller.volume) => {
                Verdict::Unmatched
            }
            // Identity policies describe the user's own S3 volume. In other volumes, native ACLs decide.
            None if !self.caller.is_confined => Verdict::Undecided,
            // A federated user has no access without a policy, and a tenant's user cannot leave her policies behind.
            None => {
                let bucket = rules.bucket.map(|bucket| Bucket { is_cross_account: false, ..bucket });
                match authorize(request, &Rules { bucket, ..*rules }) {
                    Decision::Allowed(_) => Verdict::Undecided,
                    Decision::Denied(_) => Verdict::Unmatched,
                }
            }
        }
    }
}

/// Returns a key that `share` covers.
fn example_of(share: &Share) -> Vec<u8> {
    [share.path.as_bytes(), if share.is_folder() { b"x" } else { b"" }].concat()
}

/// Decides one query under each of its paths.
struct Step<'a> {
    evaluator: &'a Evaluator<'a>,
    query: Query<'a>,
    acl: Option<Acl>,
    is_in_snapshot: bool,
    context: &'a dyn RequestContext,
}

impl Step<'_> {
    /// Decides `action` under `path`. With `only_deny`, everything is allowed that no policy denies.
    fn decide(&self, action: Action, path: Option<&[u8]>, only_deny: bool) -> Verdict {
        let Self { evaluator, query, is_in_snapshot, .. } = *self;
        let Evaluator { caller, scope, observer } = evaluator;
        let rules = Rules {
            bucket: scope.bucket.map(|bucket| Bucket { is_cross_account: evaluator.is_cross_account(), ..bucket }),
            object: query.owner.map(|owner| Object { owner, acl: self.acl.as_ref() }),
            identity: caller.policies,
            session: caller.session,
        };
        // Otherwise a delete would undo a later change of the tags. Those who control the bucket can still restore it.
        let is_unknown = is_in_snapshot && !evaluator.owns_bucket();
        let context = Context {
            prefix: path.filter(|_| query.key.is_none()),
            has_unknown_tags: is_unknown && query.owner.is_some() && !query.is_present,
            has_unknown_version: is_unknown && scope.has_versions && query.key.is_some(),
            ..Context::new(evaluator, self.context)
        };
        let resource = evaluator.resource(query.key.and(path));
        let request =
            AccessRequest { requester: evaluator.requester(), action, resource: &resource, context: &context };
        let restrictions = Rules { identity: Some(caller.restrictions), ..Rules::default() };
        let verdict = match only_deny {
            _ if explicit_deny(&request, &restrictions).is_some() => Verdict::Denied(Reason::IdentityPolicy),
            true => explicit_deny(&request, &rules).map_or(Verdict::Allowed, Verdict::Denied),
            false => match evaluator.verdict(&request, &rules) {
                Verdict::Unmatched | Verdict::Undecided
                    if evaluator.share_for(action, path.unwrap_or_default()).is_some() =>
                {
                    Verdict::Allowed
                }
                verdict => verdict,
            },
        };
        if let Some(observe) = observer {
            observe(&request, &rules, verdict);
        }
        verdict
    }

    /// Decides the form of `action` for versions, if the caller needs it for deleted data.
    fn decide_on_versions(&self, action: Action, path: &[u8]) -> Verdict {
        let action = action.on_versions().filter(|_| self.evaluator.past_needs_version_actions());
        action.map_or(Verdict::Allowed, |action| self.decide(action, Some(path), false))
    }
}

/// The values of all condition keys for one decision.
struct Context<'a> {
    evaluator: &'a Evaluator<'a>,
    prefix: Option<&'a [u8]>,
    /// Whether the object's tags may have changed since those in `protocol` were stored.
    has_unknown_tags: bool,
    /// Whether the request reads a version without naming it.
    has_unknown_version: bool,
    protocol: &'a dyn RequestContext,
}

impl<'a> Context<'a> {
    const fn new(evaluator: &'a Evaluator<'a>, protocol: &'a dyn RequestContext) -> Self {
        Self { evaluator, prefix: None, has_unknown_tags: false, has_unknown_version: false, protocol }
    }
}

impl RequestContext for Context<'_> {
    fn assumption(&self, key: &ConditionKey) -> Option<Assumption> {
        match key {
            ConditionKey::ExistingTag(_) if self.has_unknown_tags => Some(Assumption::Worst),
            ConditionKey::VersionId if self.has_unknown_version => Some(Assumption::Worst),
            _ => self.protocol.assumption(key),
        }
    }

    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        let Evaluator { caller, scope, .. } = self.evaluator;
        let user = Some(caller.user).filter(|user| !user.is_empty());
        let value: Option<Cow<'_, str>> = match key {
            ConditionKey::PrincipalAccount if caller.has_tenant_account => Some(caller.volume.into()),
            ConditionKey::UserName | ConditionKey::PrincipalAccount => {
                user.map(|user| short_name(user, caller.volume).into())
            }
            ConditionKey::PrincipalArn => user.map(|user| arn_of(user, caller.volume).into()),
            ConditionKey::PrincipalType => Some(if user.is_some() { "Account" } else { "Anonymous" }.into()),
            ConditionKey::ResourceAccount if scope.joins_names => Some(scope.volume.into()),
            ConditionKey::ResourceAccount => Some(scope.bucket.map_or(caller.user, |bucket| bucket.owner).into()),
            ConditionKey::Prefix => self.prefix.map(String::from_utf8_lossy),
            ConditionKey::AlwaysFalse | ConditionKey::ViaService => Some("false".into()),
            ConditionKey::AlwaysAbsent(_) | ConditionKey::Unavailable(_) => None,
            _ => return self.protocol.values(key),
        };
        value.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::condition::EmptyContext;

    fn caller(user: &'static str, volume: &'static str) -> Caller<'static> {
        Caller {
            user,
            groups: [&[]; 2],
            volume,
            is_admin: false,
            is_tenant_admin: false,
            policies: None,
            restrictions: &[],
            session: None,
            is_confined: true,
            has_tenant_account: false,
        }
    }

    #[test]
    fn the_account_of_a_tenants_user_is_the_tenant_once_her_names_are_joined() {
        for (joins_names, expected) in [(false, ["bob", "acme$bob"]), (true, ["acme", "acme"])] {
            let scope = Scope::of_volume("acme", "new", joins_names);
            let caller = Caller { has_tenant_account: joins_names, ..caller("acme$bob", "acme") };
            let evaluator = Evaluator { caller, scope, observer: None };
            let context = Context::new(&evaluator, &EmptyContext);
            let keys = [ConditionKey::PrincipalAccount, ConditionKey::ResourceAccount];
            assert_eq!(keys.map(|key| context.values(&key).concat()), expected);
        }
    }

    /// Returns whether `user` may read and list `path` in alice's bucket, whose policy allows `actions` to everybody.
    fn may_see(user: &'static str, actions: &str, has_directories: bool, path: &str) -> [bool; 2] {
        let resources = r#"["arn:aws:s3:::site", "arn:aws:s3:::site/*"]"#;
        let statement = format!(r#""Effect": "Allow", "Principal": "*", "Action": {actions}, "Resource": {resources}"#);
        let policy = Policy::parse_bucket_policy(&format!(r#"{{"Statement": {{{statement}}}}}"#), "site").unwrap();
        let bucket = Bucket {
            owner: "alice",
            policy: Some(&policy),
            acl: None,
            ownership: crate::Ownership::BucketOwnerEnforced,
            public_access_block: crate::PublicAccessBlock::default(),
            is_cross_account: false,
        };
        let scope = Scope { bucket: Some(bucket), has_directories, ..Scope::of_volume(S3_VOLUME, "site", false) };
        let evaluator = Evaluator { caller: caller(user, S3_VOLUME), scope, observer: None };
        let path = Some(path.as_bytes());
        let read = (Action::GetObject, Query { key: path, ..Query::default() });
        let list = (Action::ListBucket, Query { prefix: path, ..Query::default() });
        [read, list].map(|(action, query)| evaluator.decide(action, query, &EmptyContext) == Verdict::Allowed)
    }

    #[test]
    fn a_policy_on_objects_does_not_open_snapshots() {
        let objects = r#"["s3:GetObject", "s3:ListBucket"]"#;
        for has_directories in [false, true] {
            assert_eq!(may_see("bob", objects, has_directories, "a"), [true; 2]);
            assert_eq!(may_see("bob", objects, has_directories, ".snapshot/s/a"), [false; 2]);
            assert_eq!(may_see("alice", objects, has_directories, ".snapshot/s/a"), [true; 2]);
            assert_eq!(may_see("bob", r#""s3:*""#, has_directories, ".snapshot/s/a"), [true; 2]);
        }
    }

    #[test]
    fn a_policy_on_objects_opens_only_the_users_own_trash() {
        let objects = r#"["s3:GetObject", "s3:ListBucket"]"#;
        for (own, others) in [(".Trash/bob/Current/a", ".Trash/al/Current/a"), ("user/bob/.Trash/", "user/al/.Trash/")]
        {
            assert_eq!(may_see("bob", objects, true, own), [true; 2]);
            assert_eq!(may_see("bob", objects, true, others), [false; 2]);
            assert_eq!(may_see("bob", objects, false, others), [true; 2]);
            assert_eq!(may_see("alice", objects, true, others), [true; 2]);
            assert_eq!(may_see("bob", r#""s3:*""#, true, others), [true; 2]);
        }
    }

    #[test]
    fn no_policy_makes_snapshots_or_the_trash_public() {
        // The columns say whether the path is public without and with directories.
        for (path, expected) in [
            ("a", [true, true]),
            (".Trash", [true, true]),
            ("user/bob/a", [true, true]),
            (".snapshot/", [false, false]),
            (".snapshot/s/a", [false, false]),
            ("d/.snapshot/s/a", [true, false]),
            (".Trash/", [true, false]),
            (".Trash/anonymous/Current/a", [true, false]),
            ("user/bob/.Trash/Current/a", [true, false]),
        ] {
            let seen = [false, true].map(|has_directories| may_see("", r#""s3:*""#, has_directories, path));
            assert_eq!(seen, expected.map(|is_public| [is_public; 2]), "{path}");
        }
    }
}
