//! Ends all credentials of a user in one transaction.

use super::{delegation, policy, revoked_secret, secret};
use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::tables::identity::{self, IdentityKind, IdentityRow};

/// Deletes all access keys and delegation tokens of `user`. Sessions and presigned URLs end with the access key that
/// created them, and a Kerberos login is a delegation token.
///
/// LIMIT: the 10,000 tokens that a user can have fit into one command, unless their names exceed 350 bytes each. The
/// command then fails as a whole, and `CancelUserTokens` must run first.
///
/// Returns the user's new row. `tx.view` does not show this change, so a further change must start from that row.
pub(crate) fn end_all(tx: &mut Tx<'_>, user: &str) -> Result<IdentityRow, CoreError> {
    let mut row = identity::get(tx.view, IdentityKind::User, user)?;
    let mut access_keys = std::mem::take(&mut row.access_keys);
    if crate::tables::secret::get_owned(tx.view, user, user)?.is_some() {
        access_keys.push(user.to_owned());
    }
    revoked_secret::keep(tx, user, &access_keys)?;
    secret::remove(tx, &access_keys);
    policy::put_identity(tx, IdentityKind::User, user, &row);
    delegation::cancel_tokens(tx, user, |_, _| true, |_| false)?;
    Ok(row)
}
