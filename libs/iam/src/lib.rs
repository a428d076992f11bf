//! S3 authorization. One pure function evaluates policies, ACLs, object ownership and public access blocks.
//!
//! ```text
//!   policy documents ─▶ Policy ─┐
//!   ACLs, canned or explicit ───┤
//!   public access block ────────┼─▶ authorize(request, rules) ─▶ Decision, with the reason
//!   object ownership ───────────┤
//!   requester, action, resource ┘
//! ```
//! The S3 gateway and the OM call it through [`Evaluator`], which adds tenants, links, snapshots and the trash. Each user
//! of the cluster corresponds to a separate AWS account. docs/internals/decisions/0007-s3-access.md explains the design.
//!
//! Sources:
//! - IAM User Guide: "Policy evaluation logic" and "IAM JSON policy elements".
//! - S3 User Guide: "How Amazon S3 authorizes a request", "Access control list (ACL) overview", "Blocking public
//!   access" and "Controlling ownership of objects".

mod acl;
mod action;
mod authorize;
mod built_in;
mod condition;
mod condition_key;
mod date;
mod document;
mod evaluator;
mod explain;
mod form;
mod glob;
#[cfg(test)]
mod matrix_test;
mod place;
mod policy;
mod principal;
#[cfg(test)]
mod published_test;
mod review;
#[cfg(test)]
mod review_test;
mod service;
#[cfg(test)]
mod service_test;
pub mod session;
mod share;
mod stored;

pub use acl::{Acl, CannedAcl, GRANTS_MAX, Grant, Grantee, Permission};
pub use action::Action;
pub use authorize::{
    AccessRequest, Bucket, Decision, Object, Ownership, PublicAccessBlock, Reason, Requester, Rules, authorize,
    explicit_deny,
};
pub use built_in::built_in_policy;
pub use condition::{Assumption, EmptyContext, RequestContext};
pub use condition_key::{ConditionKey, remaining_retention_days};
pub use date::parse_calendar_time;
pub use evaluator::{Caller, Evaluator, Observer, Query, Scope, Verdict};
pub use explain::{Explanation, MatchedStatement, PolicySource, explain, statement_text};
pub use form::FormPolicy;
pub use place::{Original, Place, TrashPath, UNNAMED, may_contain_trash};
pub use policy::{POLICY_LENGTH_MAX, Policy, PolicyError, Statements, denies_of, intersection};
pub use principal::{account_of, arn_of, federated_prefix, is_federated_name, is_plain_name, plain_name, short_name};
pub use service::ServiceAction;
pub use share::{Share, allow_both, way, with_shares};
pub use stored::{BucketAccess, acl_from_om, stored_identity_policy, stored_session_policy};
