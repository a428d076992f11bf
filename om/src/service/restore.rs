//! Handlers for restores.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_iam::ServiceAction;
use ozone_proto::convert::required;
use ozone_proto::om::v1::{self as om, om_request, om_response::Op};

use super::read_check::{CallerRights, ReadCheck};
use super::{AccessService, BucketService, Context, reply};
use crate::core::access::policy::{Change, Scope};
use crate::core::command::{Address, Caller, Command, RequiredAccess, RestoreCommand};
use crate::core::restore::record;
use crate::core::restore::request::Request;
use crate::core::restore::{plan, rights::Rights};
use crate::core::{CoreError, NamespaceView, Settings};
use crate::log::Log;
use crate::migrate;
use crate::prepare::caller::Actor;
use crate::prepare::convert;
use crate::prepare::operations::Action;
use crate::tables::LAYOUT;

impl std::fmt::Debug for CallerRights {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the rights of `{}`", self.caller.user)
    }
}

impl Rights for CallerRights {
    fn of(&self, view: &NamespaceView<'_>, op: &om_request::Op) -> Result<(Caller, Vec<RequiredAccess>), CoreError> {
        let ReadCheck { caller, required, .. } = self.check_as(view, op, Change::of(op)?.with_stored(op))?;
        Ok((caller, required))
    }

    fn use_key(
        &self,
        rows: (&NamespaceView<'_>, u64),
        address: &Address,
        action: ServiceAction,
        key: &str,
    ) -> Result<(), CoreError> {
        self.check_key_in(rows, Scope::Bucket(address.clone()), action, key)
    }

    fn now_ms(&self) -> u64 {
        self.subject.now_ms
    }
}

impl<L: Log> AccessService<L> {
    /// Returns the current permissions of a restore's user, or `None` if an admin has started it.
    pub(crate) async fn restore_rights(
        &self,
        author: &om::Author,
        always_checks_acls: bool,
    ) -> Result<Option<Arc<dyn Rights>>, Error> {
        if author.is_admin {
            return Ok(None);
        }
        Ok(Some(Arc::new(self.rights(Actor::Author { author, always_checks_acls }).await?)))
    }
}

/// A request to start or plan a restore, with all that is needed to check it on another thread.
struct Unchecked {
    request: Request,
    check: ReadCheck,
    /// The check of the source's bucket, if that is another one.
    source_check: Option<ReadCheck>,
    user: Option<Arc<dyn Rights>>,
    now_ms: u64,
}

impl Unchecked {
    /// Checks the call, chooses its source, and passes it to `plan`.
    fn run<T>(
        mut self,
        view: &NamespaceView<'_>,
        plan: impl FnOnce(&Settings, (&Caller, Option<&dyn Rights>), Request) -> Result<T, CoreError>,
    ) -> Result<T, CoreError> {
        if let Some(mut source) = self.source_check {
            source.run(view)?;
            self.request = self.request.with_source_reader(source.caller);
        }
        self.check.run(view)?;
        let request = self.request.choose_snapshot(view, self.now_ms)?;
        plan(&self.check.settings, (&self.check.caller, self.user.as_deref()), request)
    }
}

impl<L: Log> BucketService<L> {
    async fn unchecked_restore(&self, context: &Context<'_>, wire: om::StartRestore) -> Result<Unchecked, Error> {
        let other = wire.other_bucket.as_ref().map(|other| convert::address(other.bucket.clone())).transpose()?;
        let request = Request::new(convert::address(wire.bucket.clone())?, other, wire)?;
        let mut source_check = None;
        if let Some(op) = request.source_request() {
            migrate::require_finalized(self.shared.log.layout()?.unwrap_or(LAYOUT), "a restore from another bucket")?;
            let source = self.access.context(context.call, context.identity, Action::StartRestore, &op).await?;
            source_check = Some(self.access.read_check(&source));
        }
        let (now_ms, check) = (self.shared.now_ms(), self.access.read_check(context));
        let user = self.access.restore_rights(&check.caller.as_author(), check.caller.always_checks_acls).await?;
        Ok(Unchecked { request, check, source_check, user, now_ms })
    }

    pub(super) async fn start_restore(&self, context: &Context<'_>, wire: om::StartRestore) -> Result<Bytes, Error> {
        let unchecked = self.unchecked_restore(context, wire).await?;
        let read = self.shared.read_blocking(move |view| {
            unchecked.run(view, |settings, user, request| plan::start(view, settings, user, request))
        });
        self.shared.propose_change(context, Command::Restore(read.await?)).await
    }

    pub(super) async fn plan_restore(&self, context: &Context<'_>, wire: om::PlanRestore) -> Result<Bytes, Error> {
        let om::PlanRestore { restore, cursor, limit } = wire;
        let page = (cursor, limit, self.shared.log.sequence()?);
        let unchecked = self.unchecked_restore(context, required(restore, "restore")?).await?;
        let read = self.shared.read_blocking(move |view| {
            unchecked.run(view, |settings, user, request| plan::dry_run(view, settings, user, &request, page))
        });
        Ok(reply(Op::RestorePlan(read.await?)))
    }

    pub(super) async fn get_restore(&self, context: &Context<'_>, request: om::GetRestore) -> Result<Bytes, Error> {
        let (address, caller) = (convert::address(request.bucket.clone())?, context.caller());
        let read = self.shared.read_blocking(move |view| record::get(view, &caller, &address, &request));
        Ok(reply(Op::Restore(read.await?)))
    }

    pub(super) async fn list_restores(&self, context: &Context<'_>, request: om::ListRestores) -> Result<Bytes, Error> {
        let (address, caller) = (convert::address(request.bucket)?, context.caller());
        let read = self.shared.read_blocking(move |view| record::list(view, &caller, &address, request.before));
        Ok(reply(Op::Restores(read.await?)))
    }

    pub(super) async fn cancel_restore(
        &self,
        context: &Context<'_>,
        request: om::CancelRestore,
    ) -> Result<Bytes, Error> {
        let cancel = RestoreCommand::Cancel(convert::address(request.bucket)?, request.id);
        self.shared.propose_change(context, Command::Restore(cancel)).await
    }
}
