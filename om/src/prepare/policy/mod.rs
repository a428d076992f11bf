//! Evaluates S3's access rules for the calls that no S3 gateway has evaluated: those over HDFS, WebHDFS and the native
//! API.
//!
//! An operation declares the S3 actions that have the same effect ([`needs`]), and [`evaluate`] decides each of them
//! with `ozone-iam`. The core runs the check on the rows that the command then changes, so a concurrent rename or a
//! replaced link cannot separate the decision from its object.

mod bucket_cache;
mod context;
mod evaluate;
mod explain;
pub(crate) mod needs;

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_iam::{Action, Verdict};
use ozone_proto::om::v1::om_request::Op;

pub(crate) use self::bucket_cache::BucketRulesCache;
pub(crate) use self::context::Subject;
use self::evaluate::Evaluator;
pub(crate) use self::explain::{Probe, parse_action};
use self::needs::{Need, Needs, Target};
use crate::core::command::{Policies, PolicyCheck};
use crate::core::{CoreError, NamespaceView};
use crate::prepare::operations;

/// The S3 actions of one request, and everything other than rows that their evaluation needs.
struct Check {
    needs: Needs,
    subject: Subject,
    buckets: Arc<BucketRulesCache>,
    /// Whether a user with identity policies needs an `Allow`. Otherwise only a `Deny` or a session policy refuses.
    requires_allow: bool,
}

/// Returns the check of the policies for `op`.
///
/// # Errors
/// Fails if the request contains an invalid name.
pub(crate) fn check_for(
    op: &Op,
    subject: Subject,
    buckets: &Arc<BucketRulesCache>,
    requires_allow: bool,
) -> Result<Policies, Error> {
    check_change(op, context::Change::of, subject, buckets, requires_allow)
}

/// Like [`check_for`], for a request that a restore has derived from a stored row.
pub(crate) fn check_restored(
    op: &Op,
    subject: Subject,
    buckets: &Arc<BucketRulesCache>,
    requires_allow: bool,
) -> Result<Policies, Error> {
    check_change(op, |op| Ok(context::Change::of(op)?.with_stored(op)), subject, buckets, requires_allow)
}

fn check_change(
    op: &Op,
    change_of: fn(&Op) -> Result<context::Change, Error>,
    subject: Subject,
    buckets: &Arc<BucketRulesCache>,
    requires_allow: bool,
) -> Result<Policies, Error> {
    let Some(mut needs) = operations::s3_actions(op)? else { return Ok(Policies::default()) };
    needs.check_lengths()?;
    needs.change = change_of(op)?;
    let requires_allow = requires_allow && !needs.is_filtered;
    Ok(Policies::new(Check { needs, subject, buckets: buckets.clone(), requires_allow }))
}

/// Returns the check of the policies for a part of a job's work. As over S3, a user with policies needs an `Allow` for
/// its actions in every mode. Work that has only vetoes needs none.
pub(crate) fn check_job(needs: Needs, subject: Subject, buckets: &Arc<BucketRulesCache>) -> Result<Policies, Error> {
    needs.check_lengths()?;
    let requires_allow = !needs.grants.is_empty();
    Ok(Policies::new(Check { needs, subject, buckets: buckets.clone(), requires_allow }))
}

/// Fails if a policy denies `action` on the SSE-KMS key `key`. Only the scope of a bucket includes its policy.
pub(crate) fn check_key(
    view: &NamespaceView<'_>,
    (subject, buckets): (&Subject, &BucketRulesCache),
    scope: needs::Scope,
    action: ozone_iam::ServiceAction,
    key: &str,
) -> Result<(), CoreError> {
    let needs = Needs::new(scope);
    let evaluator = Evaluator::new(view, 0, subject, &needs, buckets)?;
    let Some(reason) = evaluator.and_then(|evaluator| evaluator.key_refusal(action, key)) else { return Ok(()) };
    let text = format!("user `{}` may not perform {action} with the key `{key}`: {reason}", subject.principal.user);
    Err(Error::new(ozone_common::ErrorCode::PermissionDenied, text).into())
}

impl Check {
    /// Returns whether the rules allow all of `needs`, and fails if they refuse one.
    fn decide(&self, evaluator: &Evaluator<'_>, needs: &[Need]) -> Result<bool, CoreError> {
        let mut allows = !needs.is_empty();
        for need in needs {
            let verdict = evaluator.evaluate(need)?;
            if let Some(reason) = verdict.refusal().filter(|_| self.requires_allow || verdict != Verdict::Unmatched) {
                return Err(evaluator.refuse(need, reason).into());
            }
            allows &= verdict == Verdict::Allowed;
        }
        Ok(allows)
    }
}

impl PolicyCheck for Check {
    fn allows(&self, view: &NamespaceView<'_>, term: u64, item: Option<usize>) -> Result<bool, CoreError> {
        let Some(evaluator) = Evaluator::new(view, term, &self.subject, &self.needs, &self.buckets)? else {
            return Ok(false);
        };
        if let Some(index) = item {
            return self.decide(&evaluator, self.needs.items.get(index).map_or(&[][..], Vec::as_slice));
        }
        self.decide(&evaluator, &self.needs.vetoes)?;
        // A batch is admitted if one of its keys is. Each key is then decided separately.
        for needs in &self.needs.items {
            match self.decide(&evaluator, needs) {
                Ok(true) => return Ok(true),
                Ok(false) | Err(CoreError::Rejected(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let allows = self.decide(&evaluator, &self.needs.grants)?;
        match self.needs.grants.iter().find(|(action, _)| !allows && evaluator.needs_allow(*action)) {
            Some(need) => {
                Err(evaluator.refuse(need, "a policy tests the tags, and no policy allows changing them").into())
            }
            None => Ok(allows),
        }
    }

    fn exposes(&self, view: &NamespaceView<'_>, term: u64, from: &[u8], to: &[u8]) -> Result<bool, CoreError> {
        let Some(evaluator) = Evaluator::new(view, term, &self.subject, &self.needs, &self.buckets)? else {
            return Ok(false);
        };
        let read = || (Action::GetObject, Target::Tree(Bytes::copy_from_slice(from)));
        Ok(evaluator.may_reveal(from, to) && !self.decide(&evaluator, &[read()])?)
    }
}
