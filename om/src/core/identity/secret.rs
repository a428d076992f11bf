//! S3 secrets. As in Ozone a user's first access key is their name.

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{policy, tenant};
use crate::core::Stop;
use crate::core::transaction::{Tx, empty};
use crate::tables::encode;
use crate::tables::identity::{self as rows, Kind};
use crate::tables::secret::{self, SecretRow};

/// LIMIT: access keys of a user besides the first.
const ACCESS_KEYS_MAX: usize = 10;

fn no_secret(user: &str) -> Error {
    Error::new(ErrorCode::SecretNotFound, format!("user `{user}` has no S3 secret"))
}

fn put(tx: &mut Tx<'_>, access_key: &str, user: &str, secret_key: String) -> Op {
    let user = if user == access_key { String::new() } else { user.to_owned() };
    let row = SecretRow { secret_key, created_ms: tx.stamp.now_ms, user };
    tx.batch.put(secret::TABLE, access_key.as_bytes().to_vec(), encode(&row));
    Op::Secret(describe(access_key, row, true))
}

/// Answers a user's secret; makes it where there is none and the caller says so.
pub(crate) fn get(tx: &mut Tx<'_>, user: &str, create: bool, fresh: String) -> Result<Op, Stop> {
    match secret::get(tx.view, user)? {
        Some(row) => Ok(Op::Secret(describe(user, row, false))),
        None if create => {
            tenant::require_user(tx.view, user)?;
            Ok(put(tx, user, user, fresh))
        }
        None => Err(no_secret(user).into()),
    }
}

/// Gives a user a secret, whatever it was before.
pub(crate) fn set(tx: &mut Tx<'_>, user: &str, secret_key: String) -> Op {
    put(tx, user, user, secret_key)
}

/// Makes a further access key.
pub(crate) fn create_access_key(tx: &mut Tx<'_>, user: &str, access_key: &str, secret_key: String) -> Result<Op, Stop> {
    tenant::require_user(tx.view, user)?;
    if secret::get(tx.view, access_key)?.is_some() {
        return Err(Error::new(ErrorCode::SecretAlreadyExists, format!("`{access_key}` is somebody's")).into());
    }
    let mut row = rows::get(tx.view, Kind::User, user)?;
    policy::add(&mut row.access_keys, access_key, ACCESS_KEYS_MAX, "further access keys of a user")?;
    policy::put(tx, Kind::User, user, &row);
    Ok(put(tx, access_key, user, secret_key))
}

/// Removes one of a user's access keys, or all of them where none is named.
pub(crate) fn revoke(tx: &mut Tx<'_>, user: &str, access_key: &str) -> Result<Op, Stop> {
    let mut row = rows::get(tx.view, Kind::User, user)?;
    let (mut gone, kept): (Vec<_>, Vec<_>) =
        std::mem::take(&mut row.access_keys).into_iter().partition(|key| access_key.is_empty() || key == access_key);
    if (access_key.is_empty() || access_key == user) && secret::get(tx.view, user)?.is_some() {
        gone.push(user.to_owned());
    }
    if gone.is_empty() {
        return Err(no_secret(user).into());
    }
    remove(tx, &gone);
    row.access_keys = kept;
    policy::put(tx, Kind::User, user, &row);
    Ok(empty())
}

/// Removes secrets.
pub(crate) fn remove<'a>(tx: &mut Tx<'_>, access_keys: impl IntoIterator<Item = &'a String>) {
    for access_key in access_keys {
        tx.batch.delete(secret::TABLE, access_key.as_bytes().to_vec());
    }
}

/// The answer about a user without a word of their secret.
pub(crate) fn none(user: String) -> Op {
    Op::Secret(om::Secret { access_key: user.clone(), user, ..om::Secret::default() })
}

/// A secret as the wire has it.
pub(crate) fn describe(access_key: &str, row: SecretRow, created: bool) -> om::Secret {
    let user = if row.user.is_empty() { access_key.to_owned() } else { row.user };
    om::Secret { access_key: access_key.to_owned(), secret_key: row.secret_key, user, created, ..om::Secret::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::Command;
    use crate::core::invariants;
    use crate::core::test_support::World;

    #[test]
    fn a_user_has_several_access_keys_and_loses_one_or_all() {
        let mut world = World::new(1);
        let another = |access_key: &str| Command::CreateAccessKey {
            user: "bob".into(),
            access_key: access_key.into(),
            fresh: format!("secret of {access_key}"),
        };
        let revoke = |access_key: &str| Command::RevokeSecret { user: "bob".into(), access_key: access_key.into() };
        assert_eq!(world.run(revoke("")).err(), Some(ErrorCode::SecretNotFound));
        world.run(Command::GetSecret { user: "bob".into(), create: true, fresh: "first".into() }).unwrap();
        let Op::Secret(made) = world.run(another("K1")).unwrap() else { panic!() };
        assert_eq!((made.access_key.as_str(), made.user.as_str()), ("K1", "bob"));
        assert_eq!(world.run(another("K1")).err(), Some(ErrorCode::SecretAlreadyExists));
        world.run(another("K2")).unwrap();
        let left = |world: &mut World| {
            world.apply(0);
            assert_eq!(invariants::check(&world.store).unwrap(), Vec::<String>::new());
            ["bob", "K1", "K2"].map(|key| secret::get(&world.store, key).unwrap().is_some())
        };
        world.run(revoke("K1")).unwrap();
        assert_eq!(left(&mut world), [true, false, true]);
        assert_eq!(world.run(revoke("K1")).err(), Some(ErrorCode::SecretNotFound));
        world.run(revoke("")).unwrap();
        assert_eq!(left(&mut world), [false; 3]);
        for number in 0..=ACCESS_KEYS_MAX {
            let made = world.run(another(&number.to_string())).err();
            assert_eq!(made, (number == ACCESS_KEYS_MAX).then_some(ErrorCode::LimitExceeded));
        }
    }
}
