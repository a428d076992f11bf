//! Handlers for S3 secret requests.

use std::mem::take;

use bytes::Bytes;
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_iam::is_federated_name;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::authorization::ExternalGroups;
use super::{Context, UserService, decode_reply, reply};
use crate::core::command::{Command, IdentityKind, NewSecret};
use crate::core::describe_secret;
use crate::core::identity::{key_times, policy, tenant, user_state};
use crate::log::Log;
use crate::prepare::accounts::Standing;
use crate::tables;

/// Allowed length of a secret key that a user chooses.
const SECRET_LENGTH: std::ops::RangeInclusive<usize> = 8..=128;

impl<L: Log> UserService<L> {
    /// Generates a random secret key of 64 hexadecimal digits.
    pub(super) fn generate_secret(&self) -> Result<NewSecret, Error> {
        let mut random = [0; 32];
        self.shared.env.rng.fill(&mut random);
        self.access.secrets.protect(hex::encode(random))
    }

    /// Proposes a command whose reply can contain a secret or a token's password, and decrypts the reply.
    pub(super) async fn propose_with_secret(&self, context: &Context<'_>, command: Command) -> Result<Bytes, Error> {
        match &command {
            Command::GetSecret { user, create: true, .. }
            | Command::SetSecret { user, .. }
            | Command::CreateAccessKey { user, .. } => self.shared.require_same_person(context, user).await?,
            _ => {}
        }
        self.reveal(decode_reply(self.shared.propose_change(context, command).await?)?)
    }

    /// Encodes a response, after decrypting its secret or password.
    pub(super) fn reveal(&self, mut response: Op) -> Result<Bytes, Error> {
        match &mut response {
            Op::Secret(om::Secret { secret_key, encrypted_secret, .. }) => {
                *secret_key = self.access.secrets.reveal_text(take(secret_key), &take(encrypted_secret))?;
            }
            Op::DelegationToken(om::DelegationToken { password, encrypted_password, .. }) => {
                *password = self.access.secrets.reveal(take(password), &take(encrypted_password))?;
            }
            _ => {}
        }
        Ok(reply(response))
    }

    pub(super) async fn get_secret(&self, context: &Context<'_>, request: om::GetSecret) -> Result<Bytes, Error> {
        let user = check_user_name(request.user, "user")?;
        if !request.another {
            let user = check_name_is_key(user)?;
            let new_secret = self.generate_secret()?;
            if let Err(fence_error) = self.shared.admit_change().await {
                // An existing secret can still be read.
                let existing =
                    self.shared.propose_unfenced(context, Command::GetSecret { user, create: false, new_secret }).await;
                let existing = existing.map_err(|error| if request.create { fence_error } else { error })?;
                return self.reveal(decode_reply(existing)?);
            }
            return self
                .propose_with_secret(context, Command::GetSecret { user, create: request.create, new_secret })
                .await;
        }
        self.create_access_key(context, user, 0).await
    }

    pub(super) async fn create_expiring_key(
        &self,
        context: &Context<'_>,
        request: om::CreateExpiringKey,
    ) -> Result<Bytes, Error> {
        if request.expires_ms == 0 {
            return Err(Error::invalid("the key's expiry is missing"));
        }
        self.create_access_key(context, check_user_name(request.user, "user")?, request.expires_ms).await
    }

    async fn create_access_key(&self, context: &Context<'_>, user: String, expires_ms: u64) -> Result<Bytes, Error> {
        // Access keys have 20 characters, as in AWS, because some clients check the length.
        const DIGITS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
        let mut random = [0; 18];
        self.shared.env.rng.fill(&mut random);
        let digits = random.iter().map(|byte| char::from(DIGITS[usize::from(byte % 32)]));
        let access_key = ['O', 'Z'].into_iter().chain(digits).collect();
        let new_secret = self.generate_secret()?;
        self.propose_with_secret(context, Command::CreateAccessKey { user, access_key, new_secret, expires_ms }).await
    }

    pub(super) async fn set_key_expiry(
        &self,
        context: &Context<'_>,
        request: om::SetKeyExpiry,
    ) -> Result<Bytes, Error> {
        let user = check_user_name(request.user, "user")?;
        let access_key = check_name(request.access_key, "access key")?;
        let expires_ms = request.expires_ms;
        self.shared.propose_change(context, Command::SetKeyExpiry { user, access_key, expires_ms }).await
    }

    pub(super) async fn set_secret(&self, context: &Context<'_>, request: om::SetSecret) -> Result<Bytes, Error> {
        let user = check_name_is_key(check_user_name(request.user, "user")?)?;
        let secret_key = check_secret(request.secret_key)?;
        self.propose_with_secret(
            context,
            Command::SetSecret { user, secret_key: self.access.secrets.protect(secret_key)? },
        )
        .await
    }

    pub(super) async fn revoke_secret(&self, context: &Context<'_>, request: om::RevokeSecret) -> Result<Bytes, Error> {
        let om::RevokeSecret { user, access_key } = request;
        self.shared
            .propose_change(context, Command::RevokeSecret { user: check_user_name(user, "user")?, access_key })
            .await
    }

    /// Returns the secret of an access key, with its user's policies and tenant role. A federated user has no secret,
    /// so the response contains only the policies and the role.
    pub(super) async fn lookup_secret(&self, request: om::LookupSecret) -> Result<Bytes, Error> {
        self.shared.log.read_barrier().await?;
        if !request.role.is_empty() {
            return self.lookup_role(&request.role, &request.session_policy);
        }
        let view = self.shared.log.view();
        let now_ms = self.shared.now_ms();
        let store_error = |error| crate::error::store(&error);
        let mut key = None;
        let mut secret = match request.federated {
            user if !user.is_empty() => {
                self.shared.accounts.check_login_name(&user)?;
                let admin = !is_federated_name(&user) && self.shared.config.is_admin(&user);
                om::Secret { user, admin, ..om::Secret::default() }
            }
            _ => {
                let row = tables::secret::get(&view, &request.access_key).map_err(store_error)?;
                let row = row.ok_or_else(|| Error::new(ErrorCode::SecretNotFound, "access key not found"))?;
                if request.exists_only {
                    return Ok(reply(Op::Secret(om::Secret::default())));
                }
                if !request.is_for_session {
                    key_times::require_unexpired(&request.access_key, &row, now_ms)?;
                }
                let (is_expired, key_origin_ms) = (row.is_expired(now_ms), row.origin_ms());
                let secret = describe_secret(&request.access_key, row.clone(), false);
                key = Some(row);
                om::Secret { admin: self.shared.config.is_admin(&secret.user), is_expired, key_origin_ms, ..secret }
            }
        };
        let last = user_state::last_suspension(&view, &secret.user).map_err(store_error)?;
        secret.suspension = last.sequence;
        // A suspension that a wrong clock has dated in the future must not refuse every presigned URL until then.
        if key.as_ref().is_some_and(|key| key.created_ms < last.revoked_ms) && last.revoked_ms <= now_ms {
            secret.suspended_ms = last.revoked_ms;
        }
        let row = tables::identity::get(&view, IdentityKind::User, &secret.user).map_err(store_error)?;
        if now_ms < user_state::suspended_until_ms(&view, &secret.user, &row).map_err(store_error)? {
            // The gateway has not checked the signature yet, so the message does not name the user.
            let state = if row.is_deleted() { "was deleted" } else { "is suspended" };
            return Err(Error::new(ErrorCode::PermissionDenied, format!("the user of this credential {state}")));
        }
        let (Standing { refusal, password_changed_ms, .. }, ExternalGroups { groups, unconfirmed }) =
            self.access.standing(&secret.user, &request.groups).await?;
        secret.password_changed_ms = password_changed_ms;
        if refusal.is_some() {
            let text = "the user of this credential has no usable account in the LDAP directory";
            return Err(Error::new(ErrorCode::PermissionDenied, text));
        }
        match key {
            Some(key) if request.is_unverified => {
                secret.is_use_due = self.access.key_uses.is_due(&request.access_key, &key, now_ms);
            }
            Some(key) if self.access.key_uses.is_due(&request.access_key, &key, now_ms) => {
                // Only the leader stores its notes.
                self.shared.log.require_leader().await?;
                self.access.key_uses.note(&request.access_key, &key, now_ms);
            }
            _ => {}
        }
        secret.strict_access = crate::migrate::joins_names(&view).map_err(store_error)?;
        secret.lists_all_buckets = secret.admin && crate::migrate::is_accepted(&view).map_err(store_error)?;
        secret.policies = policy::documents(&view, &row, &groups, &unconfirmed).map_err(store_error)?;
        secret.groups = [groups, row.memberships.clone()].concat();
        if is_federated_name(&secret.user) {
            // Such a user is always restricted, and a gateway lets her log in if she has any policy.
            secret.policies.retain(|document| document != policy::EMPTY_POLICY);
        }
        if row.role != 0 {
            secret.role = row.role as i32;
            secret.tenant = tenant::tenant_of(&secret.user).unwrap_or_default().to_owned();
        }
        self.reveal(Op::Secret(secret))
    }

    /// Returns the policy of a session that assumes `role`, or no policy if none has that name.
    fn lookup_role(&self, role: &str, session_policy: &str) -> Result<Bytes, Error> {
        let stored = tables::identity::policy(&self.shared.log.view(), role).map_err(|it| crate::error::store(&it))?;
        let mut document = stored.map(|row| row.document).or_else(|| ozone_iam::built_in_policy(role));
        if let Some(own) = document.as_mut().filter(|_| !session_policy.is_empty()) {
            let layout = self.shared.log.layout()?.unwrap_or(tables::LAYOUT);
            crate::migrate::require_finalized(layout, "a role together with a session policy")?;
            *own = ozone_iam::intersection(own, session_policy);
        }
        Ok(reply(Op::Secret(om::Secret { policies: Vec::from_iter(document), ..om::Secret::default() })))
    }
}

/// Validates a secret key that a user chose.
pub(super) fn check_secret(secret_key: String) -> Result<String, Error> {
    if SECRET_LENGTH.contains(&secret_key.len()) && secret_key.bytes().all(|byte| byte.is_ascii_graphic()) {
        Ok(secret_key)
    } else {
        Err(Error::invalid("a secret key must have 8 to 128 visible ASCII characters"))
    }
}

/// Validates the name of an access key or a policy, or of a user whose key has her name. Such a name is sent in HTTP
/// headers and query strings.
pub fn check_name(name: String, kind: &str) -> Result<String, Error> {
    check_characters(name, kind, "visible ASCII characters", |character| character.is_ascii_graphic())
}

/// Validates the name of a user, which can also have the letters and digits of any script.
pub(super) fn check_user_name(name: String, kind: &str) -> Result<String, Error> {
    let is_allowed = |character: char| character.is_ascii_graphic() || character.is_alphanumeric();
    check_characters(name, kind, "bytes of letters, digits and ASCII punctuation", is_allowed)
}

fn check_characters(name: String, kind: &str, expected: &str, is_allowed: fn(char) -> bool) -> Result<String, Error> {
    if (1..=USER_LENGTH_MAX).contains(&name.len()) && name.chars().all(is_allowed) && !name.contains(['/', ',', '=']) {
        return Ok(name);
    }
    Err(Error::invalid(format!(
        "invalid {kind} name `{}`: expected 1 to {USER_LENGTH_MAX} {expected} except `/`, `,` and `=`",
        name.escape_debug()
    )))
}

/// Checks that a valid user name can be the ID of her access key.
fn check_name_is_key(user: String) -> Result<String, Error> {
    if user.is_ascii() {
        return Ok(user);
    }
    Err(Error::invalid(format!(
        "the name `{user}` cannot be an access key, which must be ASCII; use `ozone s3 accesskey create`"
    )))
}
