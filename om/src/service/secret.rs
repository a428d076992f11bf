//! S3 secrets.

use bytes::Bytes;
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{Context, Om, reply};
use crate::core::command::{Command, Kind};
use crate::core::describe_secret;
use crate::core::identity::{policy, tenant};
use crate::log::Log;
use crate::tables;

impl<L: Log> Om<L> {
    /// 64 hexadecimal digits.
    pub(super) fn fresh_secret(&self) -> String {
        let mut random = [0; 32];
        self.env.rng.fill(&mut random);
        random.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    pub(super) async fn get_secret(&self, context: &Context<'_>, request: om::GetSecret) -> Result<Bytes, Error> {
        let (user, fresh) = (check_name(request.user, "user")?, self.fresh_secret());
        if !request.another {
            if let Err(refusal) = self.admit_change().await {
                // An existing secret can still be read.
                let existing = self.propose(context, Command::GetSecret { user, create: false, fresh }).await;
                return existing.map_err(|error| if request.create { refusal } else { error });
            }
            return self.change(context, Command::GetSecret { user, create: request.create, fresh }).await;
        }
        // As long as AWS's, which some clients check.
        const DIGITS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
        let mut random = [0; 18];
        self.env.rng.fill(&mut random);
        let digits = random.iter().map(|byte| char::from(DIGITS[usize::from(byte % 32)]));
        let access_key = ['O', 'Z'].into_iter().chain(digits).collect();
        self.change(context, Command::CreateAccessKey { user, access_key, fresh }).await
    }

    pub(super) async fn revoke_secret(&self, context: &Context<'_>, request: om::RevokeSecret) -> Result<Bytes, Error> {
        let om::RevokeSecret { user, access_key } = request;
        self.change(context, Command::RevokeSecret { user: check_name(user, "user")?, access_key }).await
    }

    /// A secret with all that its user was given; or only that, of a user who has none.
    pub(super) async fn lookup_secret(&self, request: om::LookupSecret) -> Result<Bytes, Error> {
        self.log.read_barrier().await?;
        let store = self.log.store();
        let view = store.snapshot();
        let broken = |error| crate::error::store(&error);
        let mut secret = match request.federated {
            user if !user.is_empty() => om::Secret { user, ..om::Secret::default() },
            _ => {
                let row = tables::secret::get(&*view, &request.access_key).map_err(broken)?;
                let row = row.ok_or_else(|| Error::new(ErrorCode::SecretNotFound, "no secret has this access key"))?;
                let secret = describe_secret(&request.access_key, row, false);
                om::Secret { admin: self.config.admins.contains(&secret.user), ..secret }
            }
        };
        let row = tables::identity::get(&*view, Kind::User, &secret.user).map_err(broken)?;
        let groups = [request.groups, self.config.groups_of(&secret.user)].concat();
        secret.policies = policy::documents(&*view, &row, &groups).map_err(broken)?;
        if row.role != 0 {
            secret.role = row.role as i32;
            secret.tenant = tenant::of(&secret.user).unwrap_or_default().to_owned();
        }
        Ok(reply(Op::Secret(secret)))
    }
}

/// A user's name becomes an access key, which stands in headers and query strings: no control characters, no slash, no white space.
pub(super) fn check_name(name: String, what: &str) -> Result<String, Error> {
    let fits = !name.is_empty() && name.len() <= USER_LENGTH_MAX;
    if fits && name.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'/' | b',' | b'=')) {
        Ok(name)
    } else {
        Err(Error::invalid(format!(
            "{what} name `{}`: 1 to {USER_LENGTH_MAX} visible ASCII characters without `/`, `,` and `=` are needed",
            name.escape_debug()
        )))
    }
}
