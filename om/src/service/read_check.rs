//! Checks the permissions of a read. For a write, the core checks them when it executes the command.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::{Error, ErrorCode};
use ozone_iam::ServiceAction;
use ozone_proto::om::v1::om_request;

use super::{AccessService, Context};
use crate::core::command::{Caller, Policies, RequiredAccess};
use crate::core::permissions::{self, Extent, Permissions};
use crate::core::{CoreError, NamespaceView, Settings};
use crate::log::Log;
use crate::prepare::operations;
use crate::prepare::policy::needs::Scope;
use crate::prepare::policy::{self, BucketRulesCache, Subject};
use crate::prepare::tenancy::{Tenancy, TenancyResolver};

/// Everything that is needed to check a call on another thread.
pub(super) struct ReadCheck {
    pub settings: Settings,
    pub caller: Caller,
    pub required: Vec<RequiredAccess>,
}

impl ReadCheck {
    /// Checks the call against `view`. Returns the caller's POSIX permissions if they restrict the result.
    pub fn run(&mut self, view: &NamespaceView<'_>) -> Result<Option<Permissions<'_>>, CoreError> {
        self.caller.apply_policies(view, 0, None)?;
        let mut found = None;
        for required in &self.required {
            found = permissions::check(view, &self.settings, &self.caller, required, Extent::Whole)?;
        }
        Ok(found)
    }
}

/// Checks further operations for a user: the caller of a request that covers many buckets or files, or a job's author.
pub(super) struct CallerRights {
    pub settings: Settings,
    pub caller: Caller,
    pub subject: Subject,
    pub buckets: Arc<BucketRulesCache>,
    pub tenancies: TenancyResolver,
}

impl CallerRights {
    /// Returns whether a listing shows a volume or bucket of `owner`, which the request `info` describes. Admins and the
    /// owner always see it, because they must be able to find it even if its own policy or mode refuses them.
    pub fn may_see(&self, view: &NamespaceView<'_>, owner: &str, info: &om_request::Op) -> Result<bool, CoreError> {
        if self.caller.admin || self.caller.is(owner) {
            return Ok(true);
        }
        match self.check_for(view, info).and_then(|mut check| check.run(view).map(drop)) {
            Ok(()) => Ok(true),
            Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the check that `op` would get as a call of its own.
    pub fn check_for(&self, view: &NamespaceView<'_>, op: &om_request::Op) -> Result<ReadCheck, CoreError> {
        let requires_allow = self.settings.enforces_acls(&self.caller);
        self.check(view, operations::required_access(op)?, |subject| {
            policy::check_for(op, subject, &self.buckets, requires_allow)
        })
    }

    /// Fails if a policy denies `action` on the SSE-KMS key `key`.
    pub fn check_key(
        &self,
        view: &NamespaceView<'_>,
        scope: Scope,
        action: ServiceAction,
        key: &str,
    ) -> Result<(), CoreError> {
        let reach = match &scope {
            Scope::Bucket(address) => vec![RequiredAccess::to_reach(address.clone())],
            Scope::Volume(..) => Vec::new(),
        };
        let own = (&self.subject.principal, self.subject.is_admin);
        let tenancy = self.tenancies.resolve(|| view, own, &reach, Duration::ZERO)?;
        policy::check_key(view, (&Subject { tenancy, ..self.subject.clone() }, &self.buckets), scope, action, key)
    }

    /// Returns a check of `required` and of the policies, for whoever the caller is in the target's tenant.
    pub fn check(
        &self,
        view: &NamespaceView<'_>,
        required: Vec<RequiredAccess>,
        policies: impl FnOnce(Subject) -> Result<Policies, Error>,
    ) -> Result<ReadCheck, CoreError> {
        let own = (&self.subject.principal, self.subject.is_admin);
        // The rows of one view do not change, so the cache need not expire.
        let tenancy = self.tenancies.resolve(|| view, own, &required, Duration::ZERO)?;
        let member = tenancy.as_ref().map_or(Ok(None), Tenancy::active_member)?;
        let policies = policies(Subject { tenancy, ..self.subject.clone() })?;
        Ok(ReadCheck { settings: self.settings, caller: Caller { policies, member, ..self.caller.clone() }, required })
    }
}

impl<L: Log> AccessService<L> {
    /// Returns the rights of a caller whose policies no S3 gateway has evaluated.
    pub(super) async fn caller_rights(&self, context: &Context<'_>) -> Result<CallerRights, Error> {
        let (subject, buckets) = self.policy_inputs(context.identity).await?;
        let settings = self.shared.config.settings();
        let tenancies = self.authorizer.tenancies.detached();
        Ok(CallerRights { settings, caller: context.caller(), subject, buckets, tenancies })
    }

    pub(super) fn read_check(&self, context: &Context<'_>) -> ReadCheck {
        ReadCheck {
            settings: self.shared.config.settings(),
            caller: context.caller(),
            required: context.required_access.clone(),
        }
    }

    /// Checks a read before its handler runs.
    pub(super) async fn check_read_acls(&self, context: &Context<'_>) -> Result<(), Error> {
        if context.policies.is_empty() && (context.required_access.is_empty() || context.identity.admin) {
            return Ok(());
        }
        self.shared.log.read_barrier().await?;
        self.read_checked(context, |_, _| Ok(())).await
    }

    /// Checks a call and runs a short `read` on the same rows, so that no change comes between the two. The caller must
    /// have passed a read barrier.
    pub(super) async fn read_checked<T: Send + 'static>(
        &self,
        context: &Context<'_>,
        read: impl FnOnce(&NamespaceView<'_>, Option<&Permissions<'_>>) -> Result<T, CoreError> + Send + 'static,
    ) -> Result<T, Error> {
        let rows = self.shared.log.view();
        let directories = self.shared.directories.clone();
        let mut check = self.read_check(context);
        let checked_read = move || {
            let view = NamespaceView::cached(&rows, &directories);
            let permissions = check.run(&view)?;
            read(&view, permissions.as_ref())
        };
        Ok(self.short_reads.run(&*self.shared.env.clock, checked_read).await??)
    }

    /// Like [`super::Shared::read_blocking`], but first checks the call against the same snapshot.
    pub(super) async fn read_blocking_checked<T: Send + 'static>(
        &self,
        context: &Context<'_>,
        read: impl FnOnce(&NamespaceView<'_>, Option<&Permissions<'_>>) -> Result<T, CoreError> + Send + 'static,
    ) -> Result<T, Error> {
        let mut check = self.read_check(context);
        self.shared
            .read_blocking(move |view| {
                let permissions = check.run(view)?;
                read(view, permissions.as_ref())
            })
            .await
    }

    /// Checks all directories that a change affects, because its command examines only a limited number of them.
    pub(super) async fn check_whole_tree(&self, context: &Context<'_>) -> Result<(), Error> {
        if context.identity.admin || !context.required_access.iter().any(RequiredAccess::covers_tree) {
            return Ok(());
        }
        self.read_blocking_checked(context, |_, _| Ok(())).await
    }
}
