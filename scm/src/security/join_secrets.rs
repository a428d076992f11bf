//! Admits the nodes that have one of the join secrets in `scm.join_secrets`.
//!
//! Each join with such a secret first stores a short-lived join token for it, and then proceeds like any other. The
//! files are read each time, so replacing one ends the old secret without a restart.

use std::path::Path;

use ozone_common::peer::read_private;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::{ProveRootRequest, RootProof};
use ozone_rpc::pki::{CertificateRole, JoinSecret, TokenScope, files};

use super::tokens::USES_MAX;
use super::{active_root, secrets, submit};
use crate::core::security::SecurityChange;
use crate::scm::Scm;
use crate::tables::security::Token;

/// The creator of the tokens. No admin can have this ID.
pub(super) const CREATOR: &str = "(join secret)";
/// The lifetime of a token, which needs to outlast only one request.
const TOKEN_TTL_MS: u64 = 60_000;
/// The scopes that can have a secret. None of them obtains the cluster's keys or an admin's certificate.
const SCOPES: [TokenScope; 2] = [TokenScope::Role(CertificateRole::Datanode), TokenScope::Host];

/// Proves the active root to a node that has a join secret.
pub(crate) async fn prove_root(scm: &Scm, request: &ProveRootRequest) -> Result<RootProof> {
    let Some((_, secret)) = find(scm, &request.token_hash).await? else {
        let text = "the join secret is not among those in `scm.join_secrets` of the SCM's leader";
        return Err(Error::new(ErrorCode::Unauthenticated, text));
    };
    let root = active_root(&secrets(scm)?)?.fingerprint.clone();
    Ok(RootProof { proof: secret.prove(root.parse()?, &request.nonce).into(), root })
}

/// Stores the token with this hash, if it is that of a join secret.
pub(super) async fn store_token(scm: &Scm, hash: &[u8]) -> Result<()> {
    let Some((scope, _)) = find(scm, hash).await? else { return Ok(()) };
    let token = Token {
        hash: hash.to_vec().into(),
        role: scope.name().to_owned(),
        expires_ms: scm.now_ms().saturating_add(TOKEN_TTL_MS),
        uses: USES_MAX,
        created_by: CREATOR.to_owned(),
        root: active_root(&secrets(scm)?)?.fingerprint.clone(),
        ..Token::default()
    };
    submit(scm, SecurityChange::CreateToken(token)).await
}

async fn find(scm: &Scm, token_hash: &[u8]) -> Result<Option<(TokenScope, JoinSecret)>> {
    let Some(directory) = scm.config.join_secrets.clone() else { return Ok(None) };
    let all = tokio::task::spawn_blocking(move || read_all(&directory)).await;
    let all = all.map_err(|panic| Error::internal(panic.to_string()))?;
    let all = all.map_err(|error| error.context("failed to read `scm.join_secrets`"))?;
    Ok(all.into_iter().find(|(_, secret)| secret.token_hash()[..] == *token_hash))
}

fn read_all(directory: &Path) -> Result<Vec<(TokenScope, JoinSecret)>> {
    let read = |scope: TokenScope| -> Result<(TokenScope, JoinSecret)> {
        let text = read_private(&directory.join(scope.name()), files::SIZE_MAX);
        Ok((scope, text.map_err(|error| Error::invalid(error.to_string()))?.parse()?))
    };
    SCOPES.into_iter().map(read).collect()
}
