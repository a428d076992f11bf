//! Delegation tokens, with the same rules as in HDFS.
//!
//! A token is valid while its row exists and has not expired, and its [`origin`] is unchanged.
//! Issuing a token also removes some expired tokens, so the
//! tables need no background cleanup.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::delegation::{Identifier, verify_secret};
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Op as RowOp, Read};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::origin;
use super::stored_secret::NewSecret;
use crate::core::CoreError;
use crate::core::transaction::{Tx, empty_response};
use crate::tables::delegation::{self as rows, TokenRow};
use crate::tables::meta::{self, GlobalCounter};
use crate::tables::revocation::Revoked;
use crate::tables::secret::OriginRow;
use crate::tables::{decode, split_u64};

/// How long a token is valid after it was issued or renewed.
pub(crate) const RENEW_INTERVAL_MS: u64 = 24 * 3_600_000;
/// Maximum lifetime of a token, including renewals.
const LIFETIME_MAX_MS: u64 = 7 * RENEW_INTERVAL_MS;
/// LIMIT: tokens in a cluster.
const TOKENS_MAX: u64 = 1_000_000;
/// LIMIT: valid tokens of one user.
const USER_TOKENS_MAX: usize = 10_000;
/// LIMIT: expired tokens that one command removes.
const SWEEP_MAX: usize = 64;
/// LIMIT: tokens that one `CancelAll` cancels, each of which takes two rows and leaves a record.
const CANCELLED_MAX: usize = 200;

/// An operation on a delegation token.
#[derive(Clone, Debug)]
pub enum TokenChange {
    /// Issues a new token to the caller.
    Issue {
        /// The user that may renew the token. If empty, the token cannot be renewed.
        renewer: String,
        /// The proxy user that acts for the caller, or empty.
        real_user: String,
        /// The token's random password.
        password: NewSecret<Bytes>,
        /// Whether the token stands for a Kerberos login.
        is_login: bool,
    },
    /// Extends a token by one renewal interval.
    Renew(om::RenewToken),
    /// Cancels a token.
    Cancel(om::CancelToken),
    /// Cancels the tokens of the named owner.
    CancelAll(String),
}

pub(crate) fn change(tx: &mut Tx<'_>, change: TokenChange) -> Result<Op, CoreError> {
    match change {
        TokenChange::Issue { renewer, real_user, password, is_login } => {
            issue(tx, renewer, &real_user, password, is_login)
        }
        TokenChange::Renew(request) => renew(tx, request),
        TokenChange::Cancel(request) => cancel(tx, &request),
        TokenChange::CancelAll(owner) => cancel_all(tx, &owner),
    }
}

fn issue(
    tx: &mut Tx<'_>,
    renewer: String,
    real_user: &str,
    password: NewSecret<Bytes>,
    is_login: bool,
) -> Result<Op, CoreError> {
    // A connection outlives its credential by up to a second, and must not get a token in that time.
    super::tenant::require_assigned(tx.view, &tx.caller.user)?;
    check_user_limit(tx)?;
    let removed = remove_expired(tx)?;
    let count = meta::get(tx.view, GlobalCounter::Tokens)?.saturating_sub(removed);
    if count >= TOKENS_MAX {
        let text = format!("the maximum of {TOKENS_MAX} delegation tokens is reached; cancel unused tokens");
        return Err(Error::new(ErrorCode::LimitExceeded, text).into());
    }
    meta::put(&mut tx.batch, GlobalCounter::Tokens, count + 1);
    let token = Identifier {
        owner: tx.caller.user.clone(),
        renewer,
        issued_ms: tx.stamp.now_ms,
        expires_max_ms: tx.stamp.now_ms + LIFETIME_MAX_MS,
        sequence: tx.stamp.sequence % (1 << 31),
    };
    let digest = rows::password_digest(&password.plain);
    let (password, encrypted) = password.into_fields();
    let digest = if encrypted.is_empty() { Bytes::new() } else { digest };
    let row = TokenRow { password, encrypted, digest, is_login, expires_ms: 0, origin: origin::of_caller(tx)? };
    Ok(begin_interval(tx, &token, token.encode_with_real_user(real_user), row))
}

/// Fails if the caller has the maximum number of valid tokens. An identifier begins with its owner, so the caller's
/// rows are adjacent.
fn check_user_limit(tx: &Tx<'_>) -> Result<(), CoreError> {
    let user = &tx.caller.user;
    let mut valid = 0;
    for row in tx.view.scan_prefix(rows::TABLE, &Identifier::owner_prefix(user), Bound::Unbounded)? {
        let row: TokenRow = decode(rows::TABLE, row?.1)?;
        valid += usize::from(tx.stamp.now_ms < row.expires_ms);
        if valid == USER_TOKENS_MAX {
            let text =
                format!("user `{user}` has the maximum of {USER_TOKENS_MAX} delegation tokens; cancel unused tokens");
            return Err(Error::new(ErrorCode::LimitExceeded, text).into());
        }
    }
    Ok(())
}

fn renew(tx: &mut Tx<'_>, request: om::RenewToken) -> Result<Op, CoreError> {
    let (token, row) = find(tx.view, &request.identifier, tx.stamp.now_ms)?;
    verify_password(&row, &request.password)?;
    require_caller(tx, &[&token.renewer], "only its renewer may renew a token")?;
    // The maximum lifetime is part of the identifier, so no repair can move it back.
    if token.issued_ms > tx.stamp.now_ms + RENEW_INTERVAL_MS {
        let text = format!("{token} is dated in the future and cannot be renewed; get a new token");
        return Err(Error::new(ErrorCode::InvalidToken, text).into());
    }
    rows::delete(&mut tx.batch, &request.identifier, row.expires_ms);
    Ok(begin_interval(tx, &token, request.identifier, row))
}

fn cancel(tx: &mut Tx<'_>, request: &om::CancelToken) -> Result<Op, CoreError> {
    let (token, row) = find(tx.view, &request.identifier, tx.stamp.now_ms)?;
    verify_password(&row, &request.password)?;
    require_caller(tx, &[&token.owner, &token.renewer], "only its owner or renewer may cancel a token")?;
    rows::delete(&mut tx.batch, &request.identifier, row.expires_ms);
    tx.revoked.insert(Revoked::Token(&request.identifier).key());
    // Only a login can have requested other tokens.
    let is_child = |_: &[u8], child: &TokenRow| child.origin.as_ref().is_some_and(|it| it.token == request.identifier);
    cancel_tokens(tx, &token.owner, is_child, |_| !row.is_login)?;
    Ok(empty_response())
}

fn cancel_all(tx: &mut Tx<'_>, owner: &str) -> Result<Op, CoreError> {
    let cancelled = cancel_tokens(tx, owner, |_, _| true, |tx| tx.batch.ops.len() >= 2 * CANCELLED_MAX)?;
    tx.revoked.extend(tx.batch.ops.iter().filter_map(|op| match op {
        RowOp::Delete { table, key } if *table == rows::TABLE => Some(Revoked::Token(key).key()),
        _ => None,
    }));
    Ok(Op::TokensCancelled(cancelled))
}

/// Cancels the tokens of `owner` that `selects` accepts, until none is left or `should_stop`.
pub(super) fn cancel_tokens(
    tx: &mut Tx<'_>,
    owner: &str,
    selects: impl Fn(&[u8], &TokenRow) -> bool,
    should_stop: impl Fn(&Tx<'_>) -> bool,
) -> Result<om::TokensCancelled, CoreError> {
    let view = tx.view;
    let mut cancelled = om::TokensCancelled::default();
    for row in view.scan_prefix(rows::TABLE, &Identifier::owner_prefix(owner), Bound::Unbounded)? {
        if should_stop(tx) {
            cancelled.truncated = true;
            break;
        }
        let (identifier, value) = row?;
        let row: TokenRow = decode(rows::TABLE, value)?;
        if selects(&identifier, &row) {
            rows::delete(&mut tx.batch, &identifier, row.expires_ms);
            cancelled.count += 1;
        }
    }
    // The command may also have cancelled the tokens of other owners, which the view does not show.
    let deleted = tx.batch.ops.iter().filter(|op| op.table() == rows::TABLE).count() as u64;
    let count = meta::get(view, GlobalCounter::Tokens)?;
    meta::put(&mut tx.batch, GlobalCounter::Tokens, count.saturating_sub(deleted));
    Ok(cancelled)
}

/// Returns a valid token and its row, or `InvalidToken` if the token is expired, canceled or unknown.
pub(crate) fn find(view: &dyn Read, identifier: &[u8], now_ms: u64) -> Result<(Identifier, TokenRow), CoreError> {
    let token = Identifier::decode(identifier)?;
    match rows::get(view, identifier)? {
        Some(row) if now_ms < row.expires_ms => {
            let origin = OriginRow::or_unknown(row.origin.as_ref());
            origin::require_current(view, &token.owner, &origin, ErrorCode::InvalidToken, &token)?;
            Ok((token, row))
        }
        _ => Err(Error::new(ErrorCode::InvalidToken, format!("{token} is expired, cancelled or unknown")).into()),
    }
}

fn verify_password(row: &TokenRow, provided: &[u8]) -> Result<(), Error> {
    match row.encrypted.is_empty() {
        true => verify_secret(&row.password, provided),
        false => verify_secret(&row.digest, &rows::password_digest(provided)),
    }
}

fn require_caller(tx: &Tx<'_>, allowed: &[&String], rule: &str) -> Result<(), Error> {
    let user = &tx.caller.user;
    match !user.is_empty() && allowed.contains(&user) {
        true => Ok(()),
        false => Err(Error::new(ErrorCode::PermissionDenied, format!("{rule}, not user `{user}`"))),
    }
}

/// Stores a token as valid for one renewal interval from now, and returns it as the reply.
fn begin_interval(tx: &mut Tx<'_>, token: &Identifier, identifier: Bytes, row: TokenRow) -> Op {
    let expires_ms = token.expires_max_ms.min(tx.stamp.now_ms + RENEW_INTERVAL_MS);
    let row = TokenRow { expires_ms, ..row };
    rows::put(&mut tx.batch, &identifier, &row);
    Op::DelegationToken(describe(identifier, row))
}

/// Converts a token to its wire form, in which the service must still decrypt its password.
pub(crate) fn describe(identifier: Bytes, row: TokenRow) -> om::DelegationToken {
    let TokenRow { password, encrypted: encrypted_password, expires_ms, .. } = row;
    om::DelegationToken { identifier, password, encrypted_password, expires_ms, ..Default::default() }
}

/// Removes up to [`SWEEP_MAX`] expired tokens, oldest first, and returns how many were removed.
fn remove_expired(tx: &mut Tx<'_>) -> Result<u64, CoreError> {
    let view = tx.view;
    let end = (tx.expiry_ms + 1).to_be_bytes();
    let expired = view.scan(rows::EXPIRIES, Bound::Unbounded, Bound::Excluded(&end[..]), Direction::Forward)?;
    let mut count = 0;
    for row in expired.take(SWEEP_MAX) {
        let (key, _) = row?;
        let (expires_ms, identifier) = split_u64(rows::EXPIRIES, &key)?;
        rows::delete(&mut tx.batch, identifier, expires_ms);
        count += 1;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use ozone_kvstore::{Batch, Store};

    use super::*;
    use crate::core::command::{Caller, Command, CommandRequest};
    use crate::core::invariants;
    use crate::core::test_support::CoreFixture;

    fn run(fixture: &mut CoreFixture, user: &str, change: TokenChange) -> Result<om::DelegationToken, ErrorCode> {
        let by = Caller { user: user.into(), ..Caller::default() };
        match fixture.run(CommandRequest { caller: by, acl_checks: Vec::new(), command: Command::Token(change) })? {
            Op::DelegationToken(token) => Ok(token),
            _ => Ok(om::DelegationToken::default()),
        }
    }

    fn issue_token(fixture: &mut CoreFixture, renewer: &str) -> Result<om::DelegationToken, ErrorCode> {
        run(
            fixture,
            "alice",
            TokenChange::Issue {
                renewer: renewer.into(),
                real_user: "hue".into(),
                password: "pw".into(),
                is_login: false,
            },
        )
    }

    fn renewal(token: &om::DelegationToken) -> TokenChange {
        TokenChange::Renew(om::RenewToken { identifier: token.identifier.clone(), password: token.password.clone() })
    }

    fn cancellation(token: &om::DelegationToken) -> TokenChange {
        TokenChange::Cancel(om::CancelToken { identifier: token.identifier.clone(), password: token.password.clone() })
    }

    fn stored_count(fixture: &mut CoreFixture) -> u64 {
        fixture.apply(0);
        assert_eq!(invariants::check(&fixture.store).unwrap(), Vec::<String>::new());
        meta::get(&fixture.store, GlobalCounter::Tokens).unwrap()
    }

    #[test]
    fn only_renewer_renews_and_only_owner_or_renewer_cancels() {
        let fixture = &mut CoreFixture::new(1);
        let [first, second, unrenewable] = ["yarn", "yarn", ""].map(|renewer| issue_token(fixture, renewer).unwrap());
        let forged = om::DelegationToken { password: "guess".into(), ..first.clone() };
        let (denied, invalid) = (Some(ErrorCode::PermissionDenied), Some(ErrorCode::InvalidToken));
        for (user, change, expected_error) in [
            ("alice", renewal(&first), denied),
            ("", renewal(&unrenewable), denied),
            ("bob", cancellation(&first), denied),
            ("yarn", renewal(&forged), invalid),
            ("yarn", cancellation(&forged), invalid),
            ("yarn", renewal(&first), None),
            ("yarn", cancellation(&first), None),
            ("alice", cancellation(&second), None),
            ("alice", cancellation(&second), invalid),
            ("yarn", renewal(&first), invalid),
        ] {
            assert_eq!(run(fixture, user, change.clone()).err(), expected_error, "{user} {change:?}");
        }
        assert_eq!(stored_count(fixture), 1);
    }

    #[test]
    fn token_expires_after_a_day_or_after_a_week_of_renewals() {
        let fixture = &mut CoreFixture::new(2);
        let [active, idle] = ["yarn", "yarn"].map(|renewer| issue_token(fixture, renewer).unwrap());
        let end_ms = fixture.now_ms + LIFETIME_MAX_MS;
        for _ in 0..7 {
            fixture.now_ms += RENEW_INTERVAL_MS - 1;
            let renewed = run(fixture, "yarn", renewal(&active)).unwrap();
            assert_eq!(Identifier::real_user(&renewed.identifier).unwrap(), "hue");
            assert_eq!(renewed.expires_ms, end_ms.min(fixture.now_ms + RENEW_INTERVAL_MS));
        }
        assert_eq!(run(fixture, "yarn", renewal(&idle)).err(), Some(ErrorCode::InvalidToken));
        fixture.now_ms = end_ms;
        assert_eq!(run(fixture, "yarn", renewal(&active)).err(), Some(ErrorCode::InvalidToken));
        assert_eq!(stored_count(fixture), 2);
        issue_token(fixture, "").unwrap();
        assert_eq!(stored_count(fixture), 1);
    }

    #[test]
    fn token_that_is_dated_over_a_day_ahead_cannot_be_renewed() {
        let fixture = &mut CoreFixture::new(2);
        fixture.now_ms += 2 * RENEW_INTERVAL_MS;
        let token = issue_token(fixture, "yarn").unwrap();
        fixture.now_ms -= RENEW_INTERVAL_MS + 1;
        assert_eq!(run(fixture, "yarn", renewal(&token)).err(), Some(ErrorCode::InvalidToken));
        fixture.now_ms += 1;
        assert_eq!(run(fixture, "yarn", renewal(&token)).unwrap().expires_ms, fixture.now_ms + RENEW_INTERVAL_MS);
    }

    #[test]
    fn user_at_the_limit_does_not_block_other_users() {
        let fixture = &mut CoreFixture::new(4);
        let (mut batch, expires_ms) = (Batch::new(), fixture.now_ms + RENEW_INTERVAL_MS);
        for sequence in 1..USER_TOKENS_MAX as u64 {
            let (owner, renewer) = ("alice".into(), String::new());
            let token = Identifier { owner, renewer, issued_ms: 0, expires_max_ms: expires_ms, sequence };
            rows::put(&mut batch, &token.encode(), &TokenRow { expires_ms, ..TokenRow::default() });
        }
        fixture.store.write(&batch).unwrap();
        let last = issue_token(fixture, "").unwrap();
        assert_eq!(issue_token(fixture, "").err(), Some(ErrorCode::LimitExceeded));
        for other in ["alic", "alice2"] {
            run(
                fixture,
                other,
                TokenChange::Issue {
                    renewer: String::new(),
                    real_user: String::new(),
                    password: "pw".into(),
                    is_login: false,
                },
            )
            .unwrap();
        }
        run(fixture, "alice", cancellation(&last)).unwrap();
        issue_token(fixture, "").unwrap();
        fixture.now_ms += RENEW_INTERVAL_MS;
        issue_token(fixture, "").unwrap();
    }

    #[test]
    fn expired_token_frees_a_slot_at_the_limit() {
        let fixture = &mut CoreFixture::new(3);
        let mut batch = Batch::new();
        meta::put(&mut batch, GlobalCounter::Tokens, TOKENS_MAX - 1);
        fixture.store.write(&batch).unwrap();
        issue_token(fixture, "").unwrap();
        assert_eq!(issue_token(fixture, "").err(), Some(ErrorCode::LimitExceeded));
        fixture.now_ms += RENEW_INTERVAL_MS;
        issue_token(fixture, "").unwrap();
    }
}
