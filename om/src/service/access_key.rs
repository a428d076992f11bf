//! The handler for access keys whose names and secrets an admin chooses.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::secret::{check_name, check_secret};
use super::{Context, UserService, reply};
use crate::core::command::Command;
use crate::core::identity::declared_key::{self, DeclaredKey};
use crate::core::identity::revoked_secret;
use crate::log::Log;
use crate::tables::secret::SecretRow;

/// Validates the names and the secret in a request.
///
/// # Errors
/// `InvalidArgument`, with a message that does not contain the secret.
pub fn check_access_key(request: &om::PutAccessKey) -> Result<(), Error> {
    check_name(request.user.clone(), "user")?;
    check_name(request.access_key.clone(), "access key")?;
    if request.access_key != request.user && request.access_key.contains(['$', ':']) {
        return Err(Error::invalid(
            "an access key must not contain `$` or `:`, which mark tenants and federated users",
        ));
    }
    check_secret(request.secret_key.clone()).map(drop)
}

impl<L: Log> UserService<L> {
    /// Proposes a command only if the stored key differs, so that every host can repeat the request at each start.
    pub(super) async fn put_access_key(
        &self,
        context: &Context<'_>,
        request: om::PutAccessKey,
    ) -> Result<Bytes, Error> {
        check_access_key(&request)?;
        let om::PutAccessKey { user, access_key, secret_key, is_root, dry_run } = request;
        if !is_root {
            self.shared.require_same_person(context, &user).await?;
        }
        let key = DeclaredKey { user, access_key, is_root };
        let inspected = key.clone();
        let read = self.shared.read_blocking(move |view| {
            let revoked = revoked_secret::of_key(view, &inspected.user, &inspected.access_key)?;
            Ok((declared_key::inspect(view, &inspected)?, revoked))
        });
        let (found, revoked) = read.await?;
        // A secret that cannot be decrypted is replaced.
        let has_secret = |row: &SecretRow| {
            self.access.secrets.reveal_text(row.secret_key.clone(), &row.encrypted).is_ok_and(|it| it == secret_key)
        };
        let unchanged = found.row.as_ref().filter(|row| has_secret(row));
        if unchanged.is_none() && revoked.iter().any(has_secret) {
            let text = format!("this secret of access key `{}` was revoked; declare a new secret", key.access_key);
            return Err(Error::new(ErrorCode::EntityInUse, text));
        }
        let is_current = unchanged.is_some_and(|row| row.is_root == is_root) && found.previous_user.is_none();
        let created = found.row.is_none();
        let change = om::AccessKeyChange { created, updated: !created && !is_current, revoked: found.replaced };
        if !dry_run && change != om::AccessKeyChange::default() {
            let secret_key = self.access.secrets.protect(secret_key)?;
            self.shared.propose_change(context, Command::PutAccessKey { key, secret_key }).await?;
        }
        Ok(reply(Op::AccessKeyChange(change)))
    }
}
