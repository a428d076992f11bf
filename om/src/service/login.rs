//! Verifies the credentials with which users log in to the console.

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_rpc::session::{ConnectionInfo, ReceivedProof, UserCredential, UserMethod, UserVerifier};

use super::{UserService, reply};
use crate::core::command::IdentityKind;
use crate::core::identity::tenant;
use crate::log::Log;
use crate::tables;

impl<L: Log> UserService<L> {
    pub(super) async fn verify_login(&self, request: om::VerifyLogin) -> Result<Bytes, Error> {
        let (method, id) = match request.session_token.is_empty() {
            true => (UserMethod::AccessKey, request.access_key),
            false => (UserMethod::Session, request.session_token),
        };
        let credential = UserCredential { method, id: id.into(), secret: request.secret_key.into() };
        let user = self.access.verify(ReceivedProof::from_secret(&credential, &ConnectionInfo::default())).await?;
        let groups = self.access.principal(&user.name, &user.groups).await?.groups.clone();
        let row = tables::identity::get(&self.shared.log.view(), IdentityKind::User, &user.name);
        let role = row.map_err(|error| crate::error::store(&error))?.role;
        Ok(reply(Op::Login(om::Login {
            admin: self.shared.config.is_admin(&user.name) && user.policy.is_empty(),
            groups,
            asserted_groups: user.groups,
            session_policy: user.policy,
            expires_ms: if user.expires_ms == u64::MAX { 0 } else { user.expires_ms },
            tenant: tenant::tenant_of(&user.name).filter(|_| role != 0).unwrap_or_default().to_owned(),
            role: role as i32,
            user: user.name,
        })))
    }
}
