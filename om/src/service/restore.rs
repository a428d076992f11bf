//! Handlers for restores.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::convert::required;
use ozone_proto::om::v1::{self as om, om_request, om_response::Op};

use super::read_check::{CallerRights, ReadCheck};
use super::{AccessService, BucketService, Context, reply};
use crate::core::access::policy::Change;
use crate::core::command::{Caller, Command, RequiredAccess, RestoreCommand};
use crate::core::restore::record;
use crate::core::restore::request::Request;
use crate::core::restore::{plan, rights::Rights};
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::prepare::caller::Actor;
use crate::prepare::convert;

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

impl<L: Log> BucketService<L> {
    pub(super) async fn start_restore(&self, context: &Context<'_>, wire: om::StartRestore) -> Result<Bytes, Error> {
        let request = Request::new(convert::address(wire.bucket.clone())?, wire)?;
        let now_ms = self.shared.now_ms();
        let mut check = self.access.read_check(context);
        let user = self.access.restore_rights(&check.caller.as_author(), check.caller.always_checks_acls).await?;
        let read = self.shared.read_blocking(move |view| {
            check.run(view)?;
            let request = request.choose_snapshot(view, now_ms)?;
            plan::start(view, &check.settings, (&check.caller, user.as_deref()), request)
        });
        self.shared.propose_change(context, Command::Restore(read.await?)).await
    }

    pub(super) async fn plan_restore(&self, context: &Context<'_>, wire: om::PlanRestore) -> Result<Bytes, Error> {
        let om::PlanRestore { restore, cursor, limit } = wire;
        let (restore, sequence) = (required(restore, "restore")?, self.shared.log.sequence()?);
        let request = Request::new(convert::address(restore.bucket.clone())?, restore)?;
        let now_ms = self.shared.now_ms();
        let mut check = self.access.read_check(context);
        let user = self.access.restore_rights(&check.caller.as_author(), check.caller.always_checks_acls).await?;
        let read = self.shared.read_blocking(move |view| {
            check.run(view)?;
            let request = request.choose_snapshot(view, now_ms)?;
            plan::dry_run(view, &check.settings, (&check.caller, user.as_deref()), &request, (cursor, limit, sequence))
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
