//! S3 access keys and secrets. As in Apache Ozone, a user's first access key is the user name.

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::stored_secret::NewSecret;
use super::{delegation, deleted_name, key_times, policy, revoked_secret, tenant, user_state};
use crate::core::transaction::{Tx, empty_response};
use crate::core::{CoreError, cluster_pair};
use crate::tables::delegation::TokenRow;
use crate::tables::encode;
use crate::tables::identity::{self as rows, IdentityKind};
use crate::tables::secret::{self, SecretRow};

/// LIMIT: access keys per user, in addition to the first.
pub(super) const ACCESS_KEYS_MAX: usize = 10;

/// Returns whether an access key has the form of the names that the OM generates.
pub(super) fn is_generated_name(access_key: &[u8]) -> bool {
    access_key.len() == 20 && access_key.starts_with(b"OZ")
}

fn secret_not_found(user: &str) -> Error {
    Error::new(ErrorCode::SecretNotFound, format!("user `{user}` has no S3 secret"))
}

pub(super) fn key_not_found(user: &str, access_key: &str) -> Error {
    Error::new(ErrorCode::SecretNotFound, format!("user `{user}` has no access key `{}`", access_key.escape_debug()))
}

fn put(tx: &mut Tx<'_>, access_key: &str, user: &str, secret_key: NewSecret, expires_ms: u64) -> Result<Op, CoreError> {
    cluster_pair::require_own_keys(tx.view, user)?;
    deleted_name::require_free(tx.view, user, tx.caller.admin)?;
    let user = if user == access_key { String::new() } else { user.to_owned() };
    let (secret_key, encrypted) = secret_key.into_fields();
    let row =
        SecretRow { secret_key, encrypted, created_ms: tx.stamp.now_ms, user, expires_ms, ..SecretRow::default() };
    tx.batch.put(secret::TABLE, access_key.as_bytes().to_vec(), encode(&row));
    Ok(Op::Secret(describe(access_key, row, true)))
}

/// Returns a user's secret. If the user has none and `create` is set, stores and returns `new_secret`.
pub(crate) fn get(tx: &mut Tx<'_>, user: &str, create: bool, new_secret: NewSecret) -> Result<Op, CoreError> {
    match secret::get(tx.view, user)? {
        Some(row) if row.owner(user) != user => {
            let text = format!("`{user}` is the name of another user's access key; use an additional access key");
            Err(Error::new(ErrorCode::SecretAlreadyExists, text).into())
        }
        Some(row) => {
            key_times::require_unexpired(user, &row, tx.stamp.now_ms)?;
            Ok(Op::Secret(describe(user, row, false)))
        }
        None if create => {
            tenant::require_assigned(tx.view, user)?;
            put(tx, user, user, new_secret, 0)
        }
        None => Err(secret_not_found(user).into()),
    }
}

/// Sets a user's secret, replacing any existing one. The key keeps its expiry.
pub(crate) fn set(tx: &mut Tx<'_>, user: &str, secret_key: NewSecret) -> Result<Op, CoreError> {
    let expires_ms = secret::get(tx.view, user)?.map_or(0, |row| row.expires_ms);
    revoked_secret::keep(tx, user, &[user.to_owned()])?;
    put(tx, user, user, secret_key, expires_ms)
}

/// Sets a secret that the caller chose for the access key that equals the user's name.
pub(crate) fn set_chosen(tx: &mut Tx<'_>, user: &str, secret_key: NewSecret) -> Result<Op, CoreError> {
    tenant::require_assigned(tx.view, user)?;
    if secret::get(tx.view, user)?.is_some_and(|row| row.owner(user) != user) {
        let text = format!("`{user}` is an additional access key, whose secret cannot be changed; create a new key");
        return Err(Error::new(ErrorCode::SecretAlreadyExists, text).into());
    }
    set(tx, user, secret_key)
}

/// Creates an additional access key for a user. It never expires if `expires_ms` is 0.
pub(crate) fn create_access_key(
    tx: &mut Tx<'_>,
    user: &str,
    access_key: &str,
    secret_key: NewSecret,
    expires_ms: u64,
) -> Result<Op, CoreError> {
    key_times::check_expiry(tx, expires_ms)?;
    tenant::require_assigned(tx.view, user)?;
    if secret::get(tx.view, access_key)?.is_some() {
        return Err(
            Error::new(ErrorCode::SecretAlreadyExists, format!("access key `{access_key}` already exists")).into()
        );
    }
    let mut row = rows::get(tx.view, IdentityKind::User, user)?;
    policy::add_name(&mut row.access_keys, access_key, ACCESS_KEYS_MAX, "additional access keys per user")?;
    policy::put_identity(tx, IdentityKind::User, user, &row);
    put(tx, access_key, user, secret_key, expires_ms)
}

/// Revokes one of a user's access keys with its tokens. If `access_key` is empty, revokes all of them, and also the
/// tokens of unknown origin. That includes her keys in tenants, because any of her own can read those.
pub(crate) fn revoke(tx: &mut Tx<'_>, user: &str, access_key: &str) -> Result<Op, CoreError> {
    let names = if access_key.is_empty() { user_state::names_of(tx.view, user)? } else { vec![user.to_owned()] };
    let mut has_revoked = false;
    for name in &names {
        has_revoked |= revoke_own(tx, name, access_key)?;
    }
    if !has_revoked {
        return Err(if access_key.is_empty() { secret_not_found(user) } else { key_not_found(user, access_key) }.into());
    }
    Ok(empty_response())
}

/// Like [`revoke`], under one name of a user. Returns whether there was such a key.
fn revoke_own(tx: &mut Tx<'_>, user: &str, access_key: &str) -> Result<bool, CoreError> {
    let mut row = rows::get(tx.view, IdentityKind::User, user)?;
    let (mut revoked, remaining): (Vec<_>, Vec<_>) =
        std::mem::take(&mut row.access_keys).into_iter().partition(|key| access_key.is_empty() || key == access_key);
    if (access_key.is_empty() || access_key == user) && secret::get_owned(tx.view, user, user)?.is_some() {
        revoked.push(user.to_owned());
    }
    if revoked.is_empty() {
        return Ok(false);
    }
    revoked_secret::keep(tx, user, &revoked)?;
    remove(tx, &revoked);
    let ends = |_: &[u8], token: &TokenRow| {
        token.origin.as_ref().map_or(access_key.is_empty(), |it| revoked.contains(&it.access_key))
    };
    delegation::cancel_tokens(tx, user, ends, |_| false)?;
    row.access_keys = remaining;
    policy::put_identity(tx, IdentityKind::User, user, &row);
    Ok(true)
}

/// Deletes the secrets of the given access keys.
pub(crate) fn remove<'a>(tx: &mut Tx<'_>, access_keys: impl IntoIterator<Item = &'a String>) {
    for access_key in access_keys {
        tx.batch.delete(secret::TABLE, access_key.as_bytes().to_vec());
    }
}

/// Returns a reply that names the user but contains no secret.
pub(crate) fn reply_without_secret(user: String) -> Op {
    Op::Secret(om::Secret { access_key: user.clone(), user, ..om::Secret::default() })
}

/// Converts a secret to its wire form, in which the service must still decrypt it.
pub(crate) fn describe(access_key: &str, row: SecretRow, created: bool) -> om::Secret {
    let user = row.owner(access_key).to_owned();
    om::Secret {
        access_key: access_key.to_owned(),
        secret_key: row.secret_key,
        encrypted_secret: row.encrypted,
        user,
        created,
        ..om::Secret::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::Command;
    use crate::core::invariants;
    use crate::core::test_support::CoreFixture;

    #[test]
    fn sets_the_secret_of_a_user_but_not_of_an_additional_access_key() {
        let mut fixture = CoreFixture::new(1);
        let set = |user: &str, secret: &str| Command::SetSecret { user: user.into(), secret_key: secret.into() };
        let create = Command::CreateAccessKey {
            user: "bob".into(),
            access_key: "K1".into(),
            new_secret: "own".into(),
            expires_ms: 0,
        };
        for command in [set("bob", "first"), set("bob", "second"), create] {
            fixture.run(command).unwrap();
        }
        assert_eq!(fixture.run(set("K1", "other")).err(), Some(ErrorCode::SecretAlreadyExists));
        fixture.apply(0);
        let secrets = ["bob", "K1"].map(|key| secret::get(&fixture.store, key).unwrap().unwrap().secret_key);
        assert_eq!(secrets, ["second", "own"]);
    }

    #[test]
    fn creates_several_access_keys_and_revokes_one_or_all() {
        let mut fixture = CoreFixture::new(1);
        let create_key = |access_key: &str| Command::CreateAccessKey {
            user: "bob".into(),
            access_key: access_key.into(),
            new_secret: format!("secret of {access_key}").as_str().into(),
            expires_ms: 0,
        };
        let revoke = |access_key: &str| Command::RevokeSecret { user: "bob".into(), access_key: access_key.into() };
        assert_eq!(fixture.run(revoke("")).err(), Some(ErrorCode::SecretNotFound));
        fixture.run(Command::GetSecret { user: "bob".into(), create: true, new_secret: "first".into() }).unwrap();
        let Op::Secret(created) = fixture.run(create_key("K1")).unwrap() else { panic!() };
        assert_eq!((created.access_key.as_str(), created.user.as_str()), ("K1", "bob"));
        assert_eq!(fixture.run(create_key("K1")).err(), Some(ErrorCode::SecretAlreadyExists));
        fixture.run(create_key("K2")).unwrap();
        let keys_present = |fixture: &mut CoreFixture| {
            fixture.apply(0);
            assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
            ["bob", "K1", "K2"].map(|key| secret::get(&fixture.store, key).unwrap().is_some())
        };
        fixture.run(revoke("K1")).unwrap();
        assert_eq!(keys_present(&mut fixture), [true, false, true]);
        assert_eq!(fixture.run(revoke("K1")).err(), Some(ErrorCode::SecretNotFound));
        fixture.run(revoke("")).unwrap();
        assert_eq!(keys_present(&mut fixture), [false; 3]);
        for number in 0..=ACCESS_KEYS_MAX {
            let error = fixture.run(create_key(&number.to_string())).err();
            assert_eq!(error, (number == ACCESS_KEYS_MAX).then_some(ErrorCode::LimitExceeded));
        }
    }
}
