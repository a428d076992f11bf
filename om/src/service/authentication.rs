//! Authenticates users who connect to the OM directly, with an access key, an STS session or a delegation token.
//!
//! The session layer repeats the verification every second, so a session ends when its credential does.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::delegation::Identifier;
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::telemetry::Protocol;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};
use ozone_iam::session::SessionKey;
use ozone_proto::om::v1::{self as om, om_response::Op};
use ozone_rpc::session::{PeerCredential, ReceivedProof, UserMethod, UserVerifier, VerifiedUser};

use super::{AccessService, Context, Shared, reply};
use crate::core::describe_secret;
use crate::core::identity::{delegation, key_times, origin, user_state};
use crate::log::Log;
use crate::tables;
use crate::tables::secret::{OriginRow, SecretRow};

fn refusal(message: impl Into<String>) -> Error {
    Error::new(ErrorCode::Unauthenticated, message.into())
}

/// Gives a denial the code with which a protocol refuses a credential. Other errors keep their codes.
pub(super) fn denial_as(code: ErrorCode, error: Error) -> Error {
    if error.code == ErrorCode::PermissionDenied { Error::new(code, error.message) } else { error }
}

/// Returns a user whose credential has no groups, policy or expiry.
fn user(name: String, method: UserMethod) -> VerifiedUser {
    VerifiedUser {
        name,
        method,
        access_key: String::new(),
        origin: Bytes::new(),
        session_key: String::new(),
        groups: Vec::new(),
        policy: String::new(),
        real_user: String::new(),
        is_login: false,
        expires_ms: u64::MAX,
    }
}

impl<L: Log> UserVerifier for AccessService<L> {
    fn verify(&self, proof: ReceivedProof) -> BoxFuture<'_, Result<VerifiedUser, Error>> {
        async move { Ok(self.verify_proof(proof).await?.0) }.boxed()
    }
}

impl<L: Log> Shared<L> {
    /// Fails with `PermissionDenied` if the certificate or the password from which `user` has `what` has ended. The
    /// core checks the rest of an origin.
    pub(crate) async fn require_origin(&self, user: &str, origin: &OriginRow, what: &str) -> Result<(), Error> {
        let ended = |cause: String| Err(origin::ended(ErrorCode::PermissionDenied, what, cause));
        if !origin.certificate.is_empty() && self.tls.as_ref().is_some_and(|tls| tls.is_revoked(&origin.certificate)) {
            return ended(format!("certificate `{}` was revoked", origin.certificate));
        }
        // A cache or a replica of the directory may still show an earlier time than the login has seen.
        if let Some(recorded_ms) = origin.password_changed_ms
            && recorded_ms < Box::pin(self.standing(user)).await?.password_changed_ms
        {
            return ended(format!("the password of user `{user}` was changed"));
        }
        Ok(())
    }
}

impl<L: Log> AccessService<L> {
    /// Returns the user who made `proof`, and the origin of her credential.
    pub(super) async fn verify_proof(&self, proof: ReceivedProof) -> Result<(VerifiedUser, OriginRow), Error> {
        // The read is linearizable, so no credential is accepted after its revocation was acknowledged.
        self.shared.log.read_barrier().await?;
        let verified = match proof.method {
            UserMethod::AccessKey => self.verify_access_key(&proof),
            UserMethod::Session => self.verify_session(&proof),
            UserMethod::DelegationToken => self.verify_delegation_token(&proof),
        };
        let refuse = |error| denial_as(ErrorCode::Unauthenticated, error);
        let (user, origin) = verified.map_err(refuse)?;
        self.shared.require_account(&user.name).await.map_err(refuse)?;
        self.shared.require_origin(&user.name, &origin, "the credential").await.map_err(refuse)?;
        Ok((VerifiedUser { access_key: origin.access_key.clone(), origin: tables::encode(&origin), ..user }, origin))
    }

    fn verify_access_key(&self, proof: &ReceivedProof) -> Result<(VerifiedUser, OriginRow), Error> {
        let access_key = std::str::from_utf8(&proof.id).ok().filter(|key| key.len() <= USER_LENGTH_MAX);
        let access_key = access_key.ok_or_else(|| refusal("the access key is malformed"))?;
        let Some((name, secret, row)) = self.find_secret(access_key)? else {
            return Err(refusal(format!("access key `{}` is unknown or was revoked", access_key.escape_debug())));
        };
        if !proof.is_made_with(secret.as_bytes()) {
            return Err(refusal(format!("the secret of access key `{access_key}` is wrong or was replaced")));
        }
        key_times::require_unexpired(access_key, &row, self.shared.now_ms())?;
        self.admit_key(&name, access_key, &row)?;
        let expires_ms = if row.expires_ms == 0 { u64::MAX } else { row.expires_ms };
        let origin = OriginRow { access_key: access_key.to_owned(), created_ms: row.origin_ms(), ..Default::default() };
        Ok((VerifiedUser { expires_ms, ..user(name, proof.method) }, origin))
    }

    /// Checks that the user of a verified access key is active, and notes the key's use.
    fn admit_key(&self, user: &str, access_key: &str, row: &SecretRow) -> Result<(), Error> {
        self.require_active(user)?;
        self.key_uses.note(access_key, row, self.shared.now_ms());
        Ok(())
    }

    /// Fails with `PermissionDenied` if the applied rows show a user as suspended.
    pub(super) fn require_active(&self, user: &str) -> Result<(), Error> {
        Ok(user_state::require_active(&self.shared.log.view(), user, self.shared.now_ms())?)
    }

    fn verify_session(&self, proof: &ReceivedProof) -> Result<(VerifiedUser, OriginRow), Error> {
        let (key, claims) = SessionKey::open(&self.key_ring, &proof.id)
            .ok_or_else(|| refusal("the session token is malformed, too old, or not from this cluster"))?;
        let (access_key, secret) = key.derive_credentials(&proof.id);
        if !proof.is_made_with(secret.as_bytes()) {
            return Err(refusal(format!("the secret of session `{access_key}` is wrong")));
        }
        if self.shared.now_ms() >= claims.expires_ms {
            return Err(refusal(format!("session `{access_key}` expired at {}", Utc::from_ms(claims.expires_ms))));
        }
        let (name, created_ms) = if claims.federated_user.is_empty() {
            let parent = self.find_secret(&claims.access_key)?;
            let parent = parent.filter(|(name, secret, row)| {
                key.is_parent_unchanged(&claims, name, secret.as_bytes(), row.origin_ms())
            });
            let revoked = || refusal(format!("the key that created session `{access_key}` was revoked or replaced"));
            let (name, _, row) = parent.ok_or_else(revoked)?;
            self.admit_key(&name, &claims.access_key, &row)?;
            (name, row.origin_ms())
        } else {
            self.shared.accounts.check_login_name(&claims.federated_user)?;
            self.require_active(&claims.federated_user)?;
            (claims.federated_user, 0)
        };
        let origin = OriginRow {
            access_key: claims.access_key,
            created_ms,
            suspension: Some(claims.suspension),
            password_changed_ms: claims.is_password_login.then_some(claims.password_changed_ms),
            ..OriginRow::default()
        };
        let what = format!("session `{access_key}`");
        origin::require_current(&self.shared.log.view(), &name, &origin, ErrorCode::Unauthenticated, what)?;
        let verified = VerifiedUser {
            session_key: access_key,
            groups: claims.groups,
            policy: claims.policy,
            is_login: claims.is_password_login,
            expires_ms: claims.expires_ms,
            ..user(name, proof.method)
        };
        Ok((verified, origin))
    }

    fn verify_delegation_token(&self, proof: &ReceivedProof) -> Result<(VerifiedUser, OriginRow), Error> {
        let found = delegation::find(&self.shared.log.view(), &proof.id, self.shared.now_ms()).map_err(Error::from);
        let (token, row) = found
            .map_err(|error| if error.code == ErrorCode::InvalidToken { refusal(error.message) } else { error })?;
        if !proof.is_made_with(&self.secrets.reveal(row.password, &row.encrypted)?) {
            return Err(refusal(format!("the password of {token} is wrong")));
        }
        self.require_active(&token.owner)?;
        let real_user = Identifier::real_user(&proof.id)?;
        let origin = OriginRow { token: proof.id.clone(), ..OriginRow::or_unknown(row.origin.as_ref()) };
        let (is_login, expires_ms) = (row.is_login, row.expires_ms);
        Ok((VerifiedUser { real_user, is_login, expires_ms, ..user(token.owner, proof.method) }, origin))
    }

    /// Returns the user, the secret and the row of an access key.
    fn find_secret(&self, access_key: &str) -> Result<Option<(String, String, SecretRow)>, Error> {
        let row =
            tables::secret::get(&self.shared.log.view(), access_key).map_err(|error| crate::error::store(&error))?;
        let Some(row) = row else { return Ok(None) };
        let secret = describe_secret(access_key, row.clone(), false);
        Ok(Some((secret.user, self.secrets.reveal_text(secret.secret_key, &secret.encrypted_secret)?, row)))
    }
}

impl Context<'_> {
    /// Returns the user if the caller connected with a user's own credential.
    fn verified_user(&self) -> Option<&VerifiedUser> {
        match &self.call.peer.credential {
            PeerCredential::User(user) => Some(user),
            _ => None,
        }
    }

    /// Returns the caller's name, unless the caller is a gateway, has an admin's certificate or has no credential.
    pub(super) fn direct_user(&self) -> Option<&str> {
        self.verified_user().map(|user| user.name.as_str())
    }

    /// Returns the caller's name if the user chooses the request's arguments, in an own client or in the console.
    pub(super) fn requesting_user(&self) -> Option<&str> {
        self.direct_user().or((self.identity.protocol == Protocol::Console).then_some(self.identity.user.as_str()))
    }

    /// Returns the name under which a writer's leases are stored. A direct user's writers are qualified with the user's
    /// name, so that no user can renew or resume the leases of another.
    pub(super) fn lease_holder(&self, writer: String) -> String {
        match self.direct_user() {
            Some(user) => format!("{}@{user}", writer.replace('@', "%40")),
            None => writer,
        }
    }

    /// Keeps a direct user from creating an object in the name of the bucket's owner, which only an S3 gateway decides.
    /// The flag is cleared rather than refused, because a client that copies an object also copies its metadata.
    pub(super) fn clear_owner_override(&self, meta: &mut Option<om::ObjectMeta>) {
        if let Some(meta) = meta.as_mut().filter(|_| self.direct_user().is_some()) {
            meta.is_bucket_owners = false;
        }
    }
}

/// Returns the response to `GetCaller`.
pub(super) fn describe_caller(context: &Context<'_>) -> Bytes {
    let caller = context.caller();
    let verified = context.verified_user();
    reply(Op::Caller(om::CallerInfo {
        user: caller.user,
        groups: caller.groups,
        unconfirmed_groups: caller.unconfirmed_groups,
        admin: caller.admin,
        expires_ms: verified.map(|user| user.expires_ms).filter(|time| *time != u64::MAX).unwrap_or(0),
        real_user: verified.map(|user| user.real_user.clone()).unwrap_or_default(),
    }))
}
