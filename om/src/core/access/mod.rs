//! The access decision. Requests, batches, jobs, restores and the policy tester all call [`decide`].
//!
//! ```text
//!   S3's rules: policies, S3 ACLs and ownership ─ refuse ─────────────────▶ denied
//!   admin ────────────────────────────────────────────────────────────────▶ allowed
//!   native ACLs of the volume and of bucket links, if enabled ─ deny ─────▶ denied
//!   bucket without POSIX permissions ─────────────────────────────────────▶ a policy or the native ACLs decide
//!   bucket with POSIX permissions
//!     entry that has a mode ──────────────────────────────────────────────▶ the rules of HDFS decide
//!     entry without a mode, and the root ─ the caller has a grant ────────▶ allowed
//!                                        └ otherwise ─────────────────────▶ its default mode decides
//! ```
//! An entry has a mode if a filesystem client created it or changed its mode, or if it inherited a default ACL. A
//! *grant* is a permission from outside the directory tree: a policy, a native ACL, or ownership of the bucket. So an
//! object store's users work as in any other bucket, and no grant overrides a mode that an owner has chosen. Only a
//! [`share`] does.
//!
//! A bucket is *shared* once its root has a mode. Until then, a cluster with native ACLs enabled ignores what default
//! modes give to the group and to others, and admits only users that have a grant or a native ACL on the bucket.
//!
//! In a bucket that is bound to Ranger, an `ozone` service replaces everything after the volume's ACL, and an `hdfs`
//! service precedes the modes and grants.
//!
//! Outside the tenant, a tenant's user gets the permissions of "others" only with a grant or a native ACL on the bucket.

mod caller;
pub(crate) mod catalog;
mod contents;
mod job;
mod mode;
pub(crate) mod named;
pub(crate) mod native;
pub(crate) mod policy;
mod posix;
pub(crate) mod ranger;
mod ranger_hdfs;
mod read;
mod required;
mod resolve;
pub(crate) mod samples;
pub(crate) mod share;
mod subject;
mod subtree;

#[cfg(test)]
mod grant_test;
#[cfg(test)]
mod model_test;
#[cfg(test)]
mod test_support;

use std::borrow::Cow;

use ozone_common::Error;
use ozone_ranger::Kind;

pub use self::caller::{Caller, Member, Origin, RuleNote};
pub(crate) use self::contents::Destination;
pub use self::contents::TreeScan;
pub(crate) use self::job::check_work;
pub(crate) use self::mode::{EXECUTE, Inode, READ, WRITE};
use self::policy::Outcome;
pub use self::policy::Policies;
pub use self::posix::Operation;
pub(crate) use self::posix::{Permissions, USER_NAMESPACE, hide_attributes};
use self::ranger::Ranger;
pub use self::ranger::RangerCall;
pub use self::required::RequiredAccess;
pub(crate) use self::subject::{Principal, Subject, Tenancy};
use super::buckets::controls;
use super::transaction::Tx;
use super::{CoreError, NamespaceView, Settings};

/// How much of a directory tree a check examines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Extent {
    /// The whole tree. This can take long, so it needs a blocking thread.
    Whole,
    /// A limited number of entries, because the check delays all other commands. The service checks the whole tree
    /// before it proposes a command.
    Limited,
}

/// What [`decide`] is asked.
#[derive(Clone, Copy)]
pub(crate) struct Question<'a> {
    /// The permissions that the request needs. Its S3 actions are in the caller's `policies`.
    pub required: &'a [RequiredAccess],
    /// For one key of a batch, its index.
    pub item: Option<usize>,
    pub extent: Extent,
    /// The leader's term if the rows include uncommitted ones, and 0 otherwise.
    pub term: u64,
}

impl<'a> Question<'a> {
    /// Returns the question of a whole request, against the committed rows.
    pub const fn new(required: &'a [RequiredAccess], extent: Extent) -> Self {
        Self { required, item: None, extent, term: 0 }
    }
}

/// The mechanism that has had the last word on a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Rule {
    /// A policy, an S3 ACL or S3's ownership.
    #[default]
    S3,
    Admin,
    /// The native ACL of the volume, or of a link.
    VolumeAcl,
    /// The native ACLs of the bucket, the prefix and the key.
    NativeAcl,
    Ranger,
    Superuser,
    /// The modes and POSIX ACLs, or the policies of Ranger that precede them.
    Mode,
}

impl Rule {
    /// Returns the reason in the audit log of a request that this rule has passed last.
    const fn allowing_name(self, is_allowed_by_policy: bool, has_acls: bool) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Ranger => "ranger",
            Self::Superuser => "superuser",
            Self::Mode => "mode",
            _ if is_allowed_by_policy => "policy-or-ownership",
            _ if !has_acls => "acls-off",
            Self::VolumeAcl => "volume-acl",
            Self::S3 | Self::NativeAcl => "native-acl",
        }
    }
}

/// A verdict and its reason.
#[must_use]
pub(crate) struct Decision<'a> {
    pub rule: Rule,
    /// A refusal's message has the reason in words, for the client and the audit log.
    pub verdict: Result<Allowed<'a>, Error>,
}

/// A request that may proceed.
pub(crate) struct Allowed<'a> {
    pub caller: &'a Caller,
    /// The caller's permissions in the bucket, if they restrict what a read may return.
    pub permissions: Option<Permissions<'a>>,
    /// The path of the share that lets the caller write the request's last path.
    shared_path: Option<String>,
}

/// Decides a request, and notes in `caller` whether S3's rules allow it. A request whose target does not exist is
/// allowed, so that the operation itself reports that. One with an impossible path is refused.
///
/// # Errors
/// Fails only if the rows cannot be read.
pub(crate) fn decide<'a>(
    view: &'a NamespaceView<'a>,
    settings: &Settings,
    caller: &'a mut Caller,
    question: Question<'_>,
) -> Result<Decision<'a>, CoreError> {
    let outcome = caller.policies.evaluate(view, question.term, question.item);
    match &outcome {
        Ok(Outcome::Unchanged) | Err(_) => {}
        Ok(Outcome::Allowed) => caller.policy_allows = true,
        Ok(Outcome::Undecided) => caller.policy_allows = false,
        Ok(Outcome::SharedSide(path)) => (caller.policy_allows, caller.shared_side) = (false, Some(path.clone())),
        // Over S3, nothing is allowed by default.
        Ok(Outcome::Withdrawn) => (caller.gateway_authorized, caller.always_checks_acls) = (false, true),
    }
    let caller = &*caller;
    let mut trail = Trail::default();
    let check = |_, required: &RequiredAccess| match caller.at(required.posix.as_ref().map_or(&[], |(path, _)| path)) {
        Cow::Borrowed(caller) => check_as(view, settings, caller, required, question.extent, &mut trail),
        Cow::Owned(side) => check_as(view, settings, &side, required, question.extent, &mut trail).map(|_| None),
    };
    let checked = outcome.and_then(|_| question.required.iter().try_fold(None, check));
    let checked = checked.and_then(|it| catalog::check(view, settings, caller, question, &mut trail.rule).map(|()| it));
    caller.ranger.require_complete()?;
    let Trail { rule, shared_path } = trail;
    let verdict = match checked {
        Ok(permissions) => {
            if !question.required.is_empty() {
                let name = rule.allowing_name(caller.is_allowed_by_policy(), settings.enforces_acls(caller));
                caller.rule_note.set(name, question.item);
            }
            Ok(Allowed { caller, permissions, shared_path })
        }
        Err(CoreError::Rejected(error)) => Err(error),
        Err(stop) => return Err(stop),
    };
    Ok(Decision { rule, verdict })
}

/// Like [`decide`], but fails with the refusal.
pub(crate) fn require<'a>(
    view: &'a NamespaceView<'a>,
    settings: &Settings,
    caller: &'a mut Caller,
    question: Question<'_>,
) -> Result<Allowed<'a>, CoreError> {
    Ok(decide(view, settings, caller, question)?.verdict?)
}

/// Checks a further permission of a request that [`decide`] has allowed. Returns [`Allowed::permissions`].
///
/// # Errors
/// `PermissionDenied`, which names the missing permission and its target, or an error about an impossible path.
pub(crate) fn check<'a>(
    view: &'a NamespaceView<'a>,
    settings: &Settings,
    caller: &'a Caller,
    required: &RequiredAccess,
    extent: Extent,
) -> Result<Option<Permissions<'a>>, CoreError> {
    check_as(view, settings, caller, required, extent, &mut Trail::default())
}

/// What the steps of a decision leave behind, whatever its verdict.
#[derive(Default)]
struct Trail {
    /// Each step sets this before it can decide.
    rule: Rule,
    /// See [`Allowed::shared_path`].
    shared_path: Option<String>,
}

/// The steps after S3's rules.
fn check_as<'a>(
    view: &'a NamespaceView<'a>,
    settings: &Settings,
    caller: &'a Caller,
    required: &RequiredAccess,
    extent: Extent,
    Trail { rule, shared_path }: &mut Trail,
) -> Result<Option<Permissions<'a>>, CoreError> {
    *shared_path = None;
    if caller.admin {
        *rule = Rule::Admin;
        return Ok(None);
    }
    let has_acls = settings.enforces_acls(caller);
    let is_public = settings.public_without_acl && caller.gateway_authorized && caller.user.is_empty();
    *rule = Rule::VolumeAcl;
    let reached = native::reach_bucket(view, caller, required, has_acls && !is_public)?;
    let Some(reached) = reached.filter(|_| !required.is_reach_only) else { return Ok(None) };
    *rule = Rule::Ranger;
    let ranger = Ranger::of(view, caller, (&reached.address, &reached.bucket))?;
    if let Some(ranger) = ranger.as_ref().filter(|ranger| ranger.kind() == Kind::Ozone) {
        return ranger.check_ozone(view, &reached.bucket, required).map(|()| None);
    }
    *rule = if caller.is_allowed_by_policy() { Rule::S3 } else { Rule::NativeAcl };
    let native = if has_acls { Some(reached.check(view, caller, required)) } else { None };
    if !reached.bucket.posix_permissions {
        return native.unwrap_or(Ok(())).map(|()| None);
    }
    if caller.superuser {
        *rule = Rule::Superuser;
        return Ok(None);
    }
    let is_private = !reached.bucket.is_shared() && has_acls;
    let denial = match native {
        Some(Ok(())) => None,
        Some(Err(CoreError::Rejected(error))) => Some(error.into()),
        Some(Err(stop)) => return Err(stop),
        None if caller.is_allowed_by_policy() || caller.is(&reached.bucket.owner) => None,
        None => Some(native::denied(caller, required.right, &required.target)),
    };
    let mut admits_modes = ranger.as_ref().is_none_or(Ranger::falls_back);
    let has_grant = admits_modes && denial.is_none();
    if let Some(denial) = denial
        && (required.posix.is_none() || has_acls && !reached.admits(view, caller, required)?)
    {
        if ranger.is_none() || required.posix.is_none() {
            return Err(denial);
        }
        admits_modes = false;
    }
    let is_outsider = !has_grant && reached.excludes_outsider(view, caller, required)?;
    // The bucket's owner has a grant on the entries without a mode, so she need not read the setting.
    let is_owner_enforced = !caller.is(&reached.bucket.owner) && controls::is_owner_enforced(view, &reached.bucket)?;
    let share::Loan { bits: lent, path } =
        share::loan(view, caller, (&reached.address, &reached.bucket), required, |_| true)?.unwrap_or_default();
    *shared_path = path;
    let erasable = share::erasable(view, caller, (&reached.address, &reached.bucket), required)?;
    let listed_shares = match required.posix.as_ref().map(|(_, operations)| &operations[..]) {
        Some([Operation::List | Operation::ListPrefix]) => {
            share::Shares::of(view, &reached.address, &reached.bucket)?.held_by(caller).cloned().collect()
        }
        _ => Vec::new(),
    };
    let bucket = reached.bucket;
    let by_grant = std::mem::replace(rule, Rule::Mode);
    let permissions = Permissions {
        caller,
        bucket,
        ranger,
        admits_modes,
        is_barred: false,
        has_grant,
        lent,
        erasable,
        listed_shares,
        is_private,
        is_outsider,
        is_owner_enforced,
    };
    if is_outsider {
        // The status of the root needs no permission otherwise.
        permissions.require(&permissions.bucket.root(), EXECUTE, || "/".to_owned())?;
    }
    if let Some((path, operations)) = &required.posix {
        permissions.check(view, path, operations, extent)?;
    }
    if has_grant && (has_acls || by_grant == Rule::S3) {
        *rule = by_grant;
    }
    Ok(Some(permissions))
}

impl Tx<'_> {
    /// Decides the command's request, or the key of a batch whose index is `item`.
    pub fn authorize(&mut self, required: &[RequiredAccess], item: Option<usize>) -> Result<(), CoreError> {
        let question = Question { required, item, extent: Extent::Limited, term: self.stamp.term };
        self.shared_path = require(self.view, self.settings, &mut self.caller, question)?.shared_path;
        Ok(())
    }

    /// Checks access to a target that is known only while the command executes.
    pub fn check_access(&self, required: &RequiredAccess) -> Result<(), CoreError> {
        check(self.view, self.settings, &self.caller, required, Extent::Limited).map(drop)
    }
}
