//! Keeps the secrets that were revoked or replaced by a command, because every start applies the declared keys again.
//!
//! Any key may be declared later, so this covers all. The secrets stay encrypted, and only the service compares them.

use std::ops::Bound;

use bytes::Bytes;
use ozone_kvstore::{Read, Result};

use super::secret::is_generated_name;
use crate::core::transaction::Tx;
use crate::migrate::records_origins;
use crate::tables::secret::{self, REVOKED, SecretRow};
use crate::tables::{decode, encode};

fn prefix(user: &str) -> Vec<u8> {
    [user.as_bytes(), b"\0"].concat()
}

fn access_key<'a>(user: &str, row_key: &'a [u8]) -> &'a [u8] {
    row_key.get(user.len() + 1 + size_of::<u64>()..).unwrap_or_default()
}

fn rows(view: &dyn Read, user: &str) -> Result<Vec<(Bytes, Bytes)>> {
    view.scan_prefix(REVOKED, &prefix(user), Bound::Unbounded)?.collect()
}

/// Keeps the present secrets of these keys of `user`, which the command removes or replaces.
pub(super) fn keep(tx: &mut Tx<'_>, user: &str, access_keys: &[String]) -> Result<()> {
    if !records_origins(tx.stamp.layout) {
        return Ok(());
    }
    let mut kept = Vec::from_iter(rows(tx.view, user)?.into_iter().map(|(row_key, _)| row_key.to_vec()));
    for name in access_keys {
        let Some(row) = secret::get_owned(tx.view, user, name)? else { continue };
        let row_key = [&prefix(user)[..], &row.origin_ms().to_be_bytes(), name.as_bytes()].concat();
        tx.batch.put(REVOKED, row_key.clone(), encode(&row));
        kept.push(row_key);
    }
    kept.sort_by_key(|row_key| !is_generated_name(access_key(user, row_key)));
    kept.truncate(kept.len().saturating_sub(tx.view.limits.revoked_secrets));
    for row_key in kept {
        tx.batch.delete(REVOKED, row_key);
    }
    Ok(())
}

/// Returns the revoked secrets of the key `name` of `user`.
pub(crate) fn of_key(view: &dyn Read, user: &str, name: &str) -> Result<Vec<SecretRow>> {
    let own = rows(view, user)?.into_iter().filter(|(row_key, _)| access_key(user, row_key) == name.as_bytes());
    own.map(|(_, value)| decode(REVOKED, value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::Command;
    use crate::core::test_support::CoreFixture;

    #[test]
    fn generated_keys_never_displace_a_chosen_one() {
        let mut fixture = CoreFixture::new(1);
        fixture.run(Command::SetSecret { user: "bob".into(), secret_key: "leaked".into() }).unwrap();
        for number in 0..2 * crate::core::Limits::SMALL.revoked_secrets {
            let (access_key, new_secret) = (format!("OZ{number:018}"), "random".into());
            fixture
                .run(Command::CreateAccessKey { user: "bob".into(), access_key, new_secret, expires_ms: 0 })
                .unwrap();
            fixture.run(Command::RevokeSecret { user: "bob".into(), access_key: String::new() }).unwrap();
        }
        fixture.apply(0);
        assert_eq!(rows(&fixture.store, "bob").unwrap().len(), crate::core::Limits::SMALL.revoked_secrets);
        assert_eq!(of_key(&fixture.store, "bob", "bob").unwrap()[0].secret_key, "leaked");
    }
}
