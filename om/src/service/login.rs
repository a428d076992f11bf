//! Verifies the credentials with which users log in to the console, and the passwords of an LDAP directory.

use bytes::Bytes;
use ozone_common::limits::STS_SESSION_SECONDS;
use ozone_common::{Error, ErrorCode};
use ozone_iam::session::{Credentials, SessionClaims, SessionKey};
use ozone_ldap::Account;
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_rpc::session::{ConnectionInfo, ReceivedProof, UserCredential, UserMethod};

use super::authentication::denial_as;
use super::{UserService, reply};
use crate::core::command::IdentityKind;
use crate::core::identity::{tenant, user_state};
use crate::log::Log;
use crate::tables;
use crate::tables::secret::OriginRow;

impl<L: Log> UserService<L> {
    pub(super) fn login_methods(&self) -> Bytes {
        reply(Op::LoginMethods(om::LoginMethods { password: self.shared.config.ldap.is_set() }))
    }

    /// Returns the number of the latest suspension of a user who logs in. Fails if it still lasts.
    fn past_suspension(&self, user: &str) -> Result<u64, Error> {
        // ORDER: the number is read first, so that it is never that of a suspension which begins in between.
        let last = user_state::last_suspension(&self.shared.log.view(), user).map_err(|it| crate::error::store(&it))?;
        self.access.require_active(user).map_err(|error| denial_as(ErrorCode::Unauthenticated, error))?;
        Ok(last.sequence)
    }

    pub(super) async fn password_login(&self, request: om::PasswordLogin) -> Result<Bytes, Error> {
        let om::PasswordLogin { user, password, session_name: name, lifetime_ms, session_policy: policy } = request;
        if !STS_SESSION_SECONDS.contains(&(lifetime_ms / 1000)) {
            return Err(Error::invalid("a session must last between 15 minutes and 12 hours"));
        }
        // Only the leader records the entry, which must happen before the name has a session.
        self.shared.log.require_leader().await?;
        self.shared.log.read_barrier().await?;
        let Account { name: user, mut password_changed_ms, is_password_time_inferred, .. } =
            self.shared.accounts.authenticate(&user, &password).await?;
        if is_password_time_inferred {
            password_changed_ms = self.shared.keep_password_time(&user, password_changed_ms).await?;
        }
        let suspension = self.past_suspension(&user)?;
        let standing = self.shared.standing(&user).await?;
        standing.refusal.filter(|_| standing.is_replaced).map_or(Ok(()), Err)?;
        let issued_ms = self.shared.now_ms();
        let expires_ms = issued_ms + lifetime_ms;
        // The token has no groups, because they can change while it lasts.
        let claims =
            SessionClaims { federated_user: user.clone(), issued_ms, expires_ms, name, policy, ..Default::default() };
        let claims = SessionClaims { is_password_login: true, password_changed_ms, suspension, ..claims };
        let Credentials { access_key, secret_key, token: session_token } =
            SessionKey::current(&self.access.key_ring)?.issue(&claims, &*self.shared.env.rng);
        Ok(reply(Op::LoginSession(om::LoginSession { user, access_key, secret_key, session_token, expires_ms })))
    }

    pub(super) async fn verify_login(&self, request: om::VerifyLogin) -> Result<Bytes, Error> {
        let (method, id) = match request.session_token.is_empty() {
            true => (UserMethod::AccessKey, request.access_key),
            false => (UserMethod::Session, request.session_token),
        };
        let credential = UserCredential { method, id: id.into(), secret: request.secret_key.into() };
        let proof = ReceivedProof::from_secret(&credential, &ConnectionInfo::default());
        let (user, origin) = self.access.verify_proof(proof).await?;
        // A login with an access key ends with a suspension, although the key does not.
        let suspension = origin.suspension.or(Some(self.past_suspension(&user.name)?));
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
            origin_key: user.access_key,
            credential_origin: hex::encode(tables::encode(&OriginRow { suspension, ..origin })),
        })))
    }
}
