//! Ends a session, a delegation token or a restore with the credential that has requested it.
//!
//! Each records its access key, and is checked against that key's row whenever it is used, so no way to revoke or
//! replace a key can miss it. One that a token has requested also ends when that token is cancelled, and all end with a
//! suspension. A credential that merely expires ends nothing, because a job outlives the credential that has submitted
//! it. The OM stores neither certificates nor passwords, so `Shared::require_origin` checks those.

use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;

use super::user_state::{self, last_suspension};
use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::migrate::records_origins;
use crate::tables::revocation::Revoked;
use crate::tables::secret::{self, OriginRow};

/// Returns the users whose suspension ends what `user` has from `origin`.
fn users<'a>(user: &'a str, origin: &'a OriginRow) -> impl Iterator<Item = &'a str> {
    [user, &origin.real_user].into_iter().filter(|name| !name.is_empty())
}

/// Returns the origin to store with what the caller creates. Fails if her credential has ended since it was verified.
pub(crate) fn of_caller(tx: &Tx<'_>) -> Result<Option<OriginRow>, CoreError> {
    let (user, origin) = (&tx.caller.user, &tx.caller.key);
    let mut suspension = 0;
    for name in users(user, origin) {
        user_state::require_active(tx.view, name, tx.stamp.now_ms)?;
        suspension = suspension.max(last_suspension(tx.view, name)?.sequence);
    }
    require_current(tx.view, user, origin, ErrorCode::PermissionDenied, "the login")?;
    Ok(records_origins(tx.stamp.layout).then(|| OriginRow { suspension: Some(suspension), ..origin.clone() }))
}

/// Returns the error for `what`, whose origin has ended.
pub(crate) fn ended(code: ErrorCode, what: impl std::fmt::Display, cause: impl std::fmt::Display) -> Error {
    Error::new(code, format!("{what} has ended, because {cause}"))
}

/// Returns the user whose suspension or deletion has ended what `user` has from `origin`, if there is one.
pub(super) fn suspended_user<'a>(
    view: &dyn Read,
    user: &'a str,
    origin: &'a OriginRow,
) -> ozone_kvstore::Result<Option<&'a str>> {
    let Some(recorded) = origin.suspension else { return Ok(None) };
    for name in users(user, origin) {
        if recorded < last_suspension(view, name)?.sequence {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Fails with `code` if the key of `origin` was revoked or has a new secret, if its token was cancelled, or if `user`
/// has been suspended since. `what` names what came from it.
pub(crate) fn require_current(
    view: &dyn Read,
    user: &str,
    origin: &OriginRow,
    code: ErrorCode,
    what: impl std::fmt::Display,
) -> Result<(), CoreError> {
    let OriginRow { access_key, created_ms, token, .. } = origin;
    if !access_key.is_empty() && secret::get(view, access_key)?.is_none_or(|row| row.origin_ms() != *created_ms) {
        return Err(ended(code, what, format_args!("access key `{access_key}` was revoked or replaced")).into());
    }
    if !token.is_empty() && Revoked::Token(token).get(view)?.is_some() {
        return Err(ended(code, what, "the delegation token that has requested it was cancelled").into());
    }
    match suspended_user(view, user, origin)? {
        Some(name) => Err(ended(code, what, format_args!("user `{name}` was suspended or deleted")).into()),
        None => Ok(()),
    }
}
