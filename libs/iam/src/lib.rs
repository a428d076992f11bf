//! Who may do what over S3. Pure: documents and facts in, a decision out.
//!
//! ```text
//!   policy documents ─▶ Policy ─┐
//!   ACLs, canned or granted ────┤
//!   public access block ────────┼─▶ judge(question, rules) ─▶ Decision, with the reason
//!   object ownership ───────────┤
//!   who asks for what, on what ─┘
//! ```
//! Sources: IAM User Guide, "Policy evaluation logic" and "IAM JSON policy elements"; S3 User Guide, "How Amazon S3 authorizes a request", "Access control list (ACL)
//! overview", "Blocking public access", "Controlling ownership of objects". Every user of the cluster is an account of its own there.
//! Why it is as it is: docs/internals/decisions/0007-s3-access.md.

mod acl;
mod action;
mod condition;
mod document;
mod form;
mod glob;
mod judge;
#[cfg(test)]
mod matrix_test;
mod policy;
mod principal;

pub use acl::{Acl, Canned, GRANTS_MAX, Grant, Grantee, Permission};
pub use action::Action;
pub use condition::{Facts, Key, NoFacts};
pub use form::FormPolicy;
pub use judge::{Block, Bucket, Decision, Object, Ownership, Question, Reason, Rules, Who, judge};
pub use policy::{Malformed, POLICY_LENGTH_MAX, Policy};
