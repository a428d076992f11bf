//! The interface through which the core evaluates S3's access rules on the rows that a request uses.

use std::fmt;
use std::sync::Arc;

use super::Caller;
use crate::core::{CoreError, NamespaceView};

/// S3's access rules for one request. The result depends only on the arguments.
pub(crate) trait PolicyCheck: Send + Sync {
    /// Returns whether the rules allow the request, or the key of a batch whose index is `item`. False means that no
    /// rule applies. `term` is the leader's term if `view` includes uncommitted rows, and 0 otherwise.
    ///
    /// # Errors
    /// `PermissionDenied` if the rules refuse it.
    fn allows(&self, view: &NamespaceView<'_>, term: u64, item: Option<usize>) -> Result<bool, CoreError>;

    /// Returns whether the rules may let the caller read, at a path that starts with `to`, a part of the tree at `from`
    /// that they do not let the caller read now.
    ///
    /// # Errors
    /// `PermissionDenied` if they may, and they refuse reading the tree.
    fn exposes(&self, view: &NamespaceView<'_>, term: u64, from: &[u8], to: &[u8]) -> Result<bool, CoreError>;
}

/// The check of S3's access rules for one request. The default checks nothing.
#[derive(Clone, Default)]
pub struct Policies(Option<Arc<dyn PolicyCheck>>);

impl Policies {
    pub(crate) fn new(check: impl PolicyCheck + 'static) -> Self {
        Self(Some(Arc::new(check)))
    }

    /// Returns whether there is nothing to check.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// See [`PolicyCheck::exposes`].
    pub(crate) fn exposes(
        &self,
        view: &NamespaceView<'_>,
        term: u64,
        from: &[u8],
        to: &[u8],
    ) -> Result<bool, CoreError> {
        self.0.as_ref().map_or(Ok(false), |check| check.exposes(view, term, from, to))
    }
}

impl fmt::Debug for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_empty() { "unchecked" } else { "checked" })
    }
}

impl PartialEq for Policies {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        }
    }
}

impl Eq for Policies {}

impl Caller {
    /// Evaluates S3's access rules and sets `policy_allows`. The arguments and errors are those of
    /// [`PolicyCheck::allows`].
    pub(crate) fn apply_policies(
        &mut self,
        view: &NamespaceView<'_>,
        term: u64,
        item: Option<usize>,
    ) -> Result<(), CoreError> {
        if let Some(check) = &self.policies.0 {
            self.policy_allows = check.allows(view, term, item)?;
        }
        Ok(())
    }
}
