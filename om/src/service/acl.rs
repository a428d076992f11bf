//! Handlers for ACL requests.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{AccessService, Context, reply};
use crate::core::NamespaceView;
use crate::core::command::Command;
use crate::core::identity::acl;
use crate::log::Log;
use crate::prepare::access;

impl<L: Log> AccessService<L> {
    pub(super) async fn get_acl(&self, request: om::GetAcl) -> Result<Bytes, Error> {
        let object = access::acl_target(request.object)?;
        self.shared.log.read_barrier().await?;
        Ok(reply(Op::Acl(acl::get(&NamespaceView::uncached(&self.shared.log.view()), &object)?)))
    }

    pub(super) async fn change_acl(&self, context: &Context<'_>, request: om::ChangeAcl) -> Result<Bytes, Error> {
        let object = access::acl_target(request.object)?;
        let change = access::acl_change(request.mode, &request.entries)?;
        self.shared.propose_grant(context, Command::ChangeAcl { object, change }).await
    }

    /// Completes an access check. The required ACL permissions were already checked, as for every read. Only write
    /// access to the root of the namespace remains to be checked, because the root has no ACL.
    pub(super) fn check_access(&self, context: &Context<'_>, request: &om::CheckAccess) -> Result<Bytes, Error> {
        if request.object.is_none() && request.write && self.enforces_acls(context.identity) && !context.identity.admin
        {
            return Err(Error::new(ErrorCode::PermissionDenied, "only admins may create volumes"));
        }
        Ok(reply(Op::Empty(om::Empty {})))
    }
}
