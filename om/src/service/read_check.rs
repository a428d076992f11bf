//! Checks the permissions of a read. For a write, the core checks them when it executes the command.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::Error;
use ozone_iam::ServiceAction;
use ozone_proto::om::v1::om_request;

use super::{AccessService, Context};
use crate::core::access::policy::{BucketRulesCache, Change, Needs, Scope, Standard};
use crate::core::access::{self, Allowed, Caller, Extent, Policies, Question, RequiredAccess, Subject};
use crate::core::recent_rows::RecentRows;
use crate::core::{CoreError, NamespaceView, Settings};
use crate::log::Log;
use crate::prepare::caller::Actor;
use crate::prepare::operations;
use crate::prepare::tenancy::TenancyResolver;

/// Everything that is needed to check a call on another thread.
pub(super) struct ReadCheck {
    pub settings: Settings,
    pub caller: Caller,
    pub required: Vec<RequiredAccess>,
}

impl ReadCheck {
    /// Checks the call against `view`.
    pub fn run<'a>(&'a mut self, view: &'a NamespaceView<'a>) -> Result<Allowed<'a>, CoreError> {
        access::require(view, &self.settings, &mut self.caller, Question::new(&self.required, Extent::Whole))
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
    /// Returns the check that `op` would get as a call of its own.
    pub fn check_for(&self, view: &NamespaceView<'_>, op: &om_request::Op) -> Result<ReadCheck, CoreError> {
        self.check_as(view, op, Change::of(op)?)
    }

    /// Like [`Self::check_for`], with the given values for the conditions of policies.
    pub fn check_as(
        &self,
        view: &NamespaceView<'_>,
        op: &om_request::Op,
        change: Change,
    ) -> Result<ReadCheck, CoreError> {
        let needs = operations::s3_actions(op)?.map(|needs| Needs { change, ..needs });
        let standard = Standard::of_request(self.settings.enforces_acls(&self.caller));
        self.check(view, operations::required_access(op)?, needs, standard)
    }

    /// Fails if a policy denies `action` on the SSE-KMS key `key`.
    pub fn check_key(
        &self,
        view: &NamespaceView<'_>,
        scope: Scope,
        action: ServiceAction,
        key: &str,
    ) -> Result<(), CoreError> {
        self.check_key_in((view, 0), scope, action, key)
    }

    /// Like [`Self::check_key`], for rows that include the uncommitted ones of the leader's `term`, unless that is 0.
    pub fn check_key_in(
        &self,
        (view, term): (&NamespaceView<'_>, u64),
        scope: Scope,
        action: ServiceAction,
        key: &str,
    ) -> Result<(), CoreError> {
        let reach = match &scope {
            Scope::Bucket(address) => vec![RequiredAccess::to_reach(address.clone())],
            Scope::Volume(..) => Vec::new(),
        };
        access::policy::check_key((view, term), (&self.subject_in(view, &reach)?, &self.buckets), scope, action, key)
    }

    /// Returns a check of `required` and of `needs`, for whoever the caller is in the target's tenant.
    pub fn check(
        &self,
        view: &NamespaceView<'_>,
        required: Vec<RequiredAccess>,
        needs: Option<Needs>,
        standard: Standard,
    ) -> Result<ReadCheck, CoreError> {
        let subject = self.subject_in(view, &required)?;
        let member = subject.member();
        let policies = needs.map(|needs| Policies::new(needs, subject, &self.buckets, standard)).transpose()?;
        let caller = Caller { policies: policies.unwrap_or_default(), member, ..self.caller.clone() };
        Ok(ReadCheck { settings: self.settings, caller, required })
    }

    /// Returns the user in the tenant of the target of `required`.
    pub fn subject_in(&self, view: &NamespaceView<'_>, required: &[RequiredAccess]) -> Result<Subject, CoreError> {
        // The rows of one view do not change, so the cache need not expire.
        let tenancy = self.tenancies.resolve(|| view, &self.subject, required, Duration::ZERO)?;
        Ok(self.subject.clone().in_tenancy(tenancy)?)
    }
}

impl<L: Log> AccessService<L> {
    /// Returns the current permissions of `actor`, with the errors of [`Self::admit`].
    pub(super) async fn rights(&self, actor: Actor<'_>) -> Result<CallerRights, Error> {
        let subject = self.admit(actor).await?;
        Ok(self.rights_of(Caller::new(actor, Some(&subject), self.ranger_call(actor)), subject))
    }

    /// Returns the rights of a caller whose policies no S3 gateway has evaluated.
    pub(super) async fn caller_rights(&self, context: &Context<'_>) -> Result<CallerRights, Error> {
        match &context.subject {
            Some(subject) => Ok(self.rights_of(context.caller(), subject.clone())),
            None => self.rights(Actor::Call(context.call, context.identity)).await,
        }
    }

    fn rights_of(&self, caller: Caller, subject: Subject) -> CallerRights {
        let (buckets, tenancies) = (self.authorizer.buckets.clone(), self.authorizer.tenancies.detached());
        CallerRights { settings: self.shared.config.settings(), caller, subject, buckets, tenancies }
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
        read: impl FnOnce(&NamespaceView<'_>, &Allowed<'_>) -> Result<T, CoreError> + Send + 'static,
    ) -> Result<T, Error> {
        let rows = self.shared.log.view();
        let directories = self.shared.directories.clone();
        let mut check = self.read_check(context);
        let checked_read = move || {
            let rows = RecentRows::new(&rows);
            let view = NamespaceView::cached(&rows, &directories).with_limits(check.settings.limits);
            read(&view, &check.run(&view)?)
        };
        Ok(self.short_reads.run(&*self.shared.env.clock, checked_read).await??)
    }

    /// Like [`super::Shared::read_blocking`], but first checks the call against the same snapshot.
    pub(super) async fn read_blocking_checked<T: Send + 'static>(
        &self,
        context: &Context<'_>,
        read: impl FnOnce(&NamespaceView<'_>, &Allowed<'_>) -> Result<T, CoreError> + Send + 'static,
    ) -> Result<T, Error> {
        let mut check = self.read_check(context);
        self.shared.read_blocking(move |view| read(view, &check.run(view)?)).await
    }

    /// Checks all directories that a change affects, because its command examines only a limited number of them.
    pub(super) async fn check_whole_tree(&self, context: &Context<'_>) -> Result<(), Error> {
        if context.identity.admin || !context.required_access.iter().any(RequiredAccess::covers_tree) {
            return Ok(());
        }
        self.read_blocking_checked(context, |_, _| Ok(())).await
    }
}
