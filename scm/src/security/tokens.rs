//! Creates, lists and revokes join tokens.

use bytes::Bytes;
use ozone_common::env::Env;
use ozone_common::{Error, Result};
use ozone_kvstore::Read;
use ozone_proto::scm::v1::{CreateJoinToken, CreatedJoinToken, JoinTokenInfo, JoinTokenList};
use ozone_rpc::pki::{JoinToken, Subject, TokenScope};
use ring::digest::{SHA256, digest};

use super::{active_root, addresses, join_secrets, read, secrets, submit};
use crate::core::security::SecurityChange;
use crate::core::security::holders::TOKEN_TTL_MAX_MS;
use crate::scm::{Scm, storage_error};
use crate::tables::security::{NamedRow, Secrets, Stage, Token};

/// LIMIT: the maximum number of nodes that join with one token.
pub(super) const USES_MAX: u32 = 10_000;
/// The lifetime of the token that a recovery or a restore prints: one day.
const RECOVERY_TTL_MS: u64 = 24 * 3_600_000;
/// The creator of that token. No admin can have this ID.
const RECOVERY_CREATOR: &str = "(recovery)";

/// Returns the hash by which the SCM knows a token's secret.
pub(crate) fn hash(secret: &[u8]) -> Bytes {
    Bytes::copy_from_slice(digest(&SHA256, secret).as_ref())
}

/// Creates a token. If the response is lost, the token is unusable, because its secret is stored nowhere.
pub(crate) async fn create(scm: &Scm, caller: &Subject, request: &CreateJoinToken) -> Result<CreatedJoinToken> {
    let scope: TokenScope = request.role.parse()?;
    if !(1..=TOKEN_TTL_MAX_MS).contains(&request.ttl_ms) {
        return Err(Error::invalid("the TTL of a join token must be greater than 0 and at most 30 days"));
    }
    if !(1..=USES_MAX).contains(&request.uses) {
        return Err(Error::invalid(format!("the number of uses of a join token must be between 1 and {USES_MAX}")));
    }
    if !request.id.is_empty() {
        let TokenScope::Role(role) = scope else {
            return Err(Error::invalid("a token for a whole host cannot fix an ID, because each role gets its own"));
        };
        Subject::new(scm.cluster, role, &request.id)?;
    }
    let root = active_root(&secrets(scm)?)?.fingerprint.clone();
    let mut token = JoinToken { root: root.parse()?, secret: [0; 32] };
    scm.env.rng.fill(&mut token.secret);
    let row = Token {
        hash: hash(&token.secret),
        role: request.role.clone(),
        id: request.id.clone(),
        expires_ms: scm.now_ms().saturating_add(request.ttl_ms),
        uses: request.uses,
        used: 0,
        created_by: caller.id.clone(),
        root,
    };
    submit(scm, SecurityChange::CreateToken(row.clone())).await?;
    let scm_addresses = addresses::one_per_host(&addresses::of_members(scm).await?);
    Ok(CreatedJoinToken { token: token.expose(), info: Some(info(row, scm.now_ms())), scm_addresses })
}

/// Returns a new token for `uses` managers with the change that stores it, or `None` if the tables have no root.
pub(crate) fn for_managers(view: &dyn Read, uses: u32, env: &Env) -> Result<Option<(JoinToken, SecurityChange)>> {
    let secrets = Secrets::read(view).map_err(storage_error)?;
    let Some(root) = secrets.root(Stage::Active).map(|root| root.fingerprint.clone()) else { return Ok(None) };
    let mut token = JoinToken { root: root.parse()?, secret: [0; 32] };
    env.rng.fill(&mut token.secret);
    let row = Token {
        hash: hash(&token.secret),
        role: TokenScope::Manager.name().to_owned(),
        expires_ms: env.clock.now_ms() + RECOVERY_TTL_MS,
        uses,
        created_by: RECOVERY_CREATOR.to_owned(),
        root,
        ..Token::default()
    };
    Ok(Some((token, SecurityChange::CreateToken(row))))
}

pub(crate) fn list(scm: &Scm) -> Result<JoinTokenList> {
    let rows = read(scm, |view| Ok(Token::all(view)?))?;
    let now_ms = scm.now_ms();
    Ok(JoinTokenList { tokens: rows.into_iter().map(|(_, row)| info(row, now_ms)).collect() })
}

pub(crate) async fn revoke(scm: &Scm, name: &str) -> Result<()> {
    let name = name_of(name);
    if read(scm, |view| Ok(Token::get(view, &name)?))?.is_some_and(|token| token.created_by == join_secrets::CREATOR) {
        return Err(Error::invalid("this token stands for a join secret; replace its file in `scm.join_secrets`"));
    }
    submit(scm, SecurityChange::DeleteToken(name)).await
}

/// Returns the name of the token that an admin identified by its name or its whole text. Any other text may be part of
/// a secret, and yields `-`.
pub(crate) fn name_of(text: &str) -> String {
    match text.parse::<JoinToken>() {
        Ok(token) => Token::name(&hash(&token.secret)),
        Err(_) if text.len() == 16 => text.to_owned(),
        Err(_) => "-".to_owned(),
    }
}

fn info(row: Token, now_ms: u64) -> JoinTokenInfo {
    let state = match row.is_usable(now_ms) {
        true => "VALID",
        false if row.used >= row.uses => "USED",
        false => "EXPIRED",
    };
    let Token { hash, role, id, expires_ms, uses, used, created_by, root: _ } = row;
    JoinTokenInfo { name: Token::name(&hash), role, id, expires_ms, uses, used, created_by, state: state.to_owned() }
}
