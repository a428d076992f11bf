//! S3's access rules: identity, session and bucket policies, S3 ACLs and ownership.
//!
//! An operation declares the S3 actions that have the same effect ([`Needs`]), and [`Evaluator`] decides each of them
//! with `ozone-iam`. A check runs on the rows that the command then changes, so a concurrent rename or a replaced link
//! cannot separate the decision from its object.

mod bucket_cache;
mod context;
mod evaluate;
mod needs;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Action, Policy, ServiceAction, Verdict};

pub(crate) use self::bucket_cache::BucketRulesCache;
pub use self::context::Change;
pub(crate) use self::evaluate::Evaluator;
pub use self::needs::{Need, Needs, Scope, Target};
use super::Subject;
use crate::core::command::Address;
use crate::core::directories::original::may_be_in_trash;
use crate::core::{CoreError, NamespaceView};

/// The part of S3's rules that the OM applies to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standard {
    /// A `Deny` or a session policy refuses.
    DenyOnly,
    /// In addition, a user with identity policies needs an `Allow`.
    NeedsAllow,
    /// An S3 gateway has applied the rules to the request's own paths. Only the OM knows the originals in the trash,
    /// and the locations of a table.
    OriginalsOnly,
}

impl Standard {
    /// Returns the standard for a request that no S3 gateway has evaluated.
    pub const fn of_request(enforces_acls: bool) -> Self {
        if enforces_acls { Self::NeedsAllow } else { Self::DenyOnly }
    }
}

/// The S3 actions of one request, and everything other than rows that their evaluation needs.
struct Check {
    needs: Needs,
    subject: Subject,
    buckets: Arc<BucketRulesCache>,
    standard: Standard,
}

/// The check of S3's access rules for one request. The default checks nothing.
///
/// In its methods, `term` is the leader's term if `view` includes uncommitted rows, and 0 otherwise.
#[derive(Clone, Default)]
pub struct Policies(Option<Arc<Check>>);

/// What S3's rules say about a request that they do not refuse.
pub(super) enum Outcome {
    /// Nothing is left for the OM to evaluate, or it confirms the gateway's result.
    Unchanged,
    /// The rules allow the request.
    Allowed,
    /// No rule applies.
    Undecided,
    /// A share allows a rename at this one of its two paths, and no rule applies at the other.
    SharedSide(Bytes),
    /// No rule allows the original path, whatever the gateway has found for the path in the trash.
    Withdrawn,
}

impl Policies {
    /// Returns the check of `needs`.
    ///
    /// # Errors
    /// Fails if a path is too long.
    pub(crate) fn new(
        needs: Needs,
        subject: Subject,
        buckets: &Arc<BucketRulesCache>,
        standard: Standard,
    ) -> Result<Self, Error> {
        needs.check_lengths()?;
        Ok(Self(Some(Arc::new(Check { needs, subject, buckets: buckets.clone(), standard }))))
    }

    /// Returns whether there is nothing to check.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the check of other actions of the same user, in a request that meets all conditions on its form.
    pub(super) fn for_other(&self, address: &Address, grants: Vec<Need>, covers_any_size: bool) -> Self {
        Self(self.0.as_ref().map(|check| {
            let change = Change { stores_no_data: true, ..Change::default() };
            Arc::new(Check {
                needs: Needs { grants, change, covers_any_size, ..Needs::new(Scope::Bucket(address.clone())) },
                subject: Subject { is_delegated: true, ..check.subject.clone() },
                buckets: check.buckets.clone(),
                standard: if self.are_at_gateway() { Standard::NeedsAllow } else { check.standard },
            })
        }))
    }

    /// Returns the [`Change::label`] of the request.
    pub(super) fn new_label(&self) -> Option<&str> {
        self.0.as_ref()?.needs.change.label.as_deref()
    }

    /// Returns the number of a batch's keys that `selects` accepts.
    pub(super) fn items_with(&self, selects: fn(&[u8]) -> bool) -> usize {
        let items = self.0.iter().flat_map(|check| &check.needs.items);
        items.filter(|needs| needs.iter().any(|(_, target)| selects(target.path()))).count()
    }

    /// Evaluates the request, or the key of a batch whose index is `item`.
    ///
    /// # Errors
    /// `PermissionDenied` if the rules refuse it.
    pub(super) fn evaluate(
        &self,
        view: &NamespaceView<'_>,
        term: u64,
        item: Option<usize>,
    ) -> Result<Outcome, CoreError> {
        let Some(check) = &self.0 else { return Ok(Outcome::Unchanged) };
        if check.standard != Standard::OriginalsOnly {
            let Some(evaluator) = check.evaluator(view, term)? else { return Ok(Outcome::Undecided) };
            if check.allows(&evaluator, item)? {
                return Ok(Outcome::Allowed);
            }
            return Ok(check.shared_side(&evaluator)?.map_or(Outcome::Undecided, Outcome::SharedSide));
        }
        let needs = item.map_or(&check.needs.grants[..], |index| check.item(index));
        if needs.iter().any(|(_, target)| may_be_in_trash(target.path()))
            && let Some(evaluator) = check.evaluator(view, term)?
            && !check.decide(&evaluator.on_originals(), needs)?
        {
            return Ok(Outcome::Withdrawn);
        }
        Ok(Outcome::Unchanged)
    }

    /// Returns whether the rules may let the caller read, at a path that starts with `to`, a part of the tree at `from`
    /// that they do not let the caller read now.
    ///
    /// # Errors
    /// `PermissionDenied` if they may, and they refuse reading the tree.
    pub(super) fn exposes(
        &self,
        view: &NamespaceView<'_>,
        term: u64,
        from: &[u8],
        to: &[u8],
    ) -> Result<bool, CoreError> {
        let Some(check) = self.0.as_ref().filter(|it| it.standard != Standard::OriginalsOnly) else { return Ok(false) };
        let Some(evaluator) = check.evaluator(view, term)? else { return Ok(false) };
        let read = || (Action::GetObject, Target::Tree(Bytes::copy_from_slice(from)));
        Ok(evaluator.may_reveal(from, to) && !check.decide(&evaluator, &[read()])?)
    }

    /// Returns whether a read may include a part that needs a further action. `has_other_grant` tells whether something
    /// other than these rules allows the read, and so covers what they do not refuse.
    pub(super) fn covers(
        &self,
        view: &NamespaceView<'_>,
        term: u64,
        need: &Need,
        has_other_grant: impl FnOnce() -> Result<bool, CoreError>,
    ) -> Result<bool, CoreError> {
        let Some(check) = &self.0 else { return Ok(true) };
        let Some(evaluator) = check.evaluator(view, term)? else { return Ok(true) };
        let verdict = evaluator.evaluate(need)?;
        Ok(verdict == Verdict::Allowed || check.refusal(verdict).is_none() && has_other_grant()?)
    }

    /// Returns whether the rules would allow the request if its key had an object of `owner`, without an ACL or tags.
    pub(crate) fn allow_on_object_of(
        &self,
        view: &NamespaceView<'_>,
        term: u64,
        owner: &str,
    ) -> Result<bool, CoreError> {
        let Some(check) = &self.0 else { return Ok(false) };
        let Some(evaluator) = check.evaluator(view, term)? else { return Ok(false) };
        check.decide(&evaluator, &check.needs.vetoes)?;
        let owned = |target: &Target| Target::Owned(Bytes::copy_from_slice(target.path()), owner.to_owned());
        check.decide(&evaluator, &Vec::from_iter(check.needs.grants.iter().map(|(action, it)| (*action, owned(it)))))
    }

    /// Returns whether `selects` accepts a policy of the caller, the session or the bucket.
    pub(crate) fn any(
        &self,
        view: &NamespaceView<'_>,
        term: u64,
        selects: fn(&Policy) -> bool,
    ) -> Result<bool, CoreError> {
        let Some(check) = &self.0 else { return Ok(false) };
        Ok(check.evaluator(view, term)?.is_some_and(|evaluator| evaluator.any_policy(selects)))
    }

    /// Returns whether an S3 gateway evaluates the rules, and so also withholds what they do not allow.
    pub(super) fn are_at_gateway(&self) -> bool {
        self.0.as_ref().is_none_or(|check| check.standard == Standard::OriginalsOnly)
    }
}

/// Fails if a policy denies `action` on the SSE-KMS key `key`. Only the scope of a bucket includes its policy.
pub(crate) fn check_key(
    (view, term): (&NamespaceView<'_>, u64),
    (subject, buckets): (&Subject, &BucketRulesCache),
    scope: Scope,
    action: ServiceAction,
    key: &str,
) -> Result<(), CoreError> {
    let needs = Needs::new(scope);
    let evaluator = Evaluator::new(view, term, subject, &needs, buckets)?;
    let Some(reason) = evaluator.and_then(|evaluator| evaluator.key_refusal(action, key)) else { return Ok(()) };
    let text = format!("user `{}` may not perform {action} with the key `{key}`: {reason}", subject.principal.user);
    Err(Error::new(ErrorCode::PermissionDenied, text).into())
}

impl Check {
    fn evaluator<'a>(&'a self, view: &'a NamespaceView<'a>, term: u64) -> Result<Option<Evaluator<'a>>, CoreError> {
        Evaluator::new(view, term, &self.subject, &self.needs, &self.buckets)
    }

    fn item(&self, index: usize) -> &[Need] {
        self.needs.items.get(index).map_or(&[], Vec::as_slice)
    }

    fn refusal(&self, verdict: Verdict) -> Option<&'static str> {
        let is_waived = match verdict {
            Verdict::Unmatched => self.standard == Standard::DenyOnly || self.needs.is_filtered,
            Verdict::OutsideSession => self.needs.is_filtered,
            _ => false,
        };
        verdict.refusal().filter(|_| !is_waived)
    }

    /// Returns whether the rules allow all of `needs`, and fails if they refuse one.
    fn decide(&self, evaluator: &Evaluator<'_>, needs: &[Need]) -> Result<bool, CoreError> {
        let mut allows = !needs.is_empty();
        for need in needs {
            let verdict = evaluator.evaluate(need)?;
            if let Some(reason) = self.refusal(verdict) {
                return Err(evaluator.refuse(need, reason).into());
            }
            allows &= verdict == Verdict::Allowed;
        }
        Ok(allows)
    }

    /// If the request is a rename, returns the path at which a share allows it.
    fn shared_side(&self, evaluator: &Evaluator<'_>) -> Result<Option<Bytes>, CoreError> {
        let Some((from, to)) = self.needs.rename() else { return Ok(None) };
        for path in [from, to] {
            if evaluator.is_shared_for_writing(path)? {
                let needs = Vec::from_iter(self.needs.grants.iter().filter(|(_, it)| it.path() == path).cloned());
                if self.decide(evaluator, &needs)? {
                    return Ok(Some(path.clone()));
                }
            }
        }
        Ok(None)
    }

    fn allows(&self, evaluator: &Evaluator<'_>, item: Option<usize>) -> Result<bool, CoreError> {
        if let Some(index) = item {
            return self.decide(evaluator, self.item(index));
        }
        self.decide(evaluator, &self.needs.vetoes)?;
        // A batch is admitted if one of its keys is. Each key is then decided separately.
        for needs in &self.needs.items {
            match self.decide(evaluator, needs) {
                Ok(true) => return Ok(true),
                Ok(false) | Err(CoreError::Rejected(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let allows = self.decide(evaluator, &self.needs.grants)?;
        // A writer who tags her own data decides only who may read that.
        let mut changes = self.needs.grants.iter().filter(|(_, target)| !matches!(target, Target::NewTags(_)));
        match changes.find(|(action, _)| !allows && evaluator.needs_allow(*action)) {
            Some(need) => {
                Err(evaluator.refuse(need, "a policy tests the tags, and no policy allows changing them").into())
            }
            None => Ok(allows),
        }
    }
}

impl fmt::Debug for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "unchecked" } else { "checked" })
    }
}

impl PartialEq for Policies {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }
}

impl Eq for Policies {}
