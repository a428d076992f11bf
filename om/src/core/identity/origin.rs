//! Ends a delegation token or a restore with the access key that has requested it.
//!
//! Each records its key, and is checked against that key's row whenever it is used, so no way to revoke or replace a key
//! can miss it. A key that merely expires ends nothing, because a job outlives the credential that has submitted it.

use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;

use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::migrate::records_origins;
use crate::tables::secret::{self, OriginRow};

/// Returns the origin to store with what the caller creates. Fails if her key was revoked after a gateway verified it.
pub(crate) fn of_caller(tx: &Tx<'_>) -> Result<Option<OriginRow>, CoreError> {
    if !records_origins(tx.stamp.layout) {
        return Ok(None);
    }
    let key = tx.caller.key.clone();
    if key.created_ms != 0 {
        return Ok(Some(key));
    }
    match secret::get(tx.view, &key.access_key)? {
        Some(row) => Ok(Some(OriginRow { created_ms: row.created_ms, ..key })),
        None if tx.caller.uses_access_key && !key.access_key.is_empty() => {
            Err(ended(ErrorCode::PermissionDenied, "the login", &key.access_key))
        }
        None => Ok(Some(OriginRow::default())),
    }
}

fn ended(code: ErrorCode, what: impl std::fmt::Display, access_key: &str) -> CoreError {
    Error::new(code, format!("{what} has ended, because access key `{access_key}` was revoked or replaced")).into()
}

/// Fails with `code` if the key of `origin` was revoked or has a new secret. `what` names what came from it.
pub(crate) fn require_current(
    view: &dyn Read,
    origin: Option<&OriginRow>,
    code: ErrorCode,
    what: impl std::fmt::Display,
) -> Result<(), CoreError> {
    let Some(OriginRow { access_key, created_ms }) = origin.filter(|it| it.created_ms != 0) else {
        return Ok(());
    };
    if secret::get(view, access_key)?.is_some_and(|row| row.created_ms == *created_ms) {
        return Ok(());
    }
    Err(ended(code, what, access_key))
}
