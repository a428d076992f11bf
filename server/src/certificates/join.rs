//! Exchanges a join token for a certificate.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ozone_client::proto::scm::v1::enrollment_client::EnrollmentClient;
use ozone_client::proto::scm::v1::{IssuedCertificate, JoinHostRequest, JoinRequest, JoinedHost, ProveRootRequest};
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::peer::read_private;
use ozone_common::{Error, ErrorCode, Result};
use ozone_rpc::address::host_of;
use ozone_rpc::pki::{CertificateRole, JoinSecret, JoinToken, PrivateKey, TokenScope};
use ozone_rpc::tls::{Tls, is_expiry};
use ozone_rpc::{channel, status};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{REQUEST_TIMEOUT, STARTUP_TIMEOUT};

/// The pause after no SCM has responded as the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// LIMIT: the maximum size of a token file, in bytes.
const TOKEN_FILE_MAX: u64 = 4096;

type Client = EnrollmentClient<Channel>;

/// Where a role finds its join token. A role that has a valid certificate does not read it.
#[derive(Clone)]
pub enum TokenSource {
    /// The token's text.
    Text(String),
    /// A private file with the token's text.
    File(PathBuf),
}

impl TokenSource {
    /// Returns the token.
    ///
    /// # Errors
    /// Fails if the token is malformed, or if its file is unreadable or not private.
    pub fn read(&self) -> Result<JoinToken> {
        match self {
            Self::Text(text) => text.parse(),
            Self::File(path) => read_file(path)?.parse(),
        }
    }
}

fn read_file(path: &Path) -> Result<String> {
    read_private(path, TOKEN_FILE_MAX).map_err(|error| Error::invalid(error.to_string()))
}

/// Reads a join secret from a private file.
///
/// # Errors
/// Fails if the secret is too short, or if its file is unreadable or not private.
pub fn load_join_secret(path: &Path) -> Result<JoinSecret> {
    read_file(path)?.parse()
}

/// Returns the token that `secret` stands for, with the root that the leader of the SCMs at `addresses` proves.
pub(super) async fn token_for(addresses: &[String], secret: &JoinSecret, env: &Env) -> Result<JoinToken> {
    let mut nonce = [0; 32];
    env.rng.fill(&mut nonce);
    let request = &ProveRootRequest { token_hash: secret.token_hash().to_vec().into(), nonce: nonce.to_vec().into() };
    let send = |mut scm: Client| async move { scm.prove_root(request.clone()).await };
    let proved = call_leader(addresses, &Tls::unverified(), send).await?;
    secret.token(proved.root.parse()?, &nonce, &proved.proof).ok_or_else(|| {
        Error::new(ErrorCode::Unauthenticated, "the server at the SCM's address does not have the join secret")
    })
}

/// Requests a certificate for `key` from the leader of the SCMs at `addresses`. An empty `id` lets the SCM choose.
pub(super) async fn join(
    addresses: &[String],
    token: &JoinToken,
    role: CertificateRole,
    id: &str,
    key: &PrivateKey,
    clock_ms: u64,
) -> Result<IssuedCertificate> {
    let request = &JoinRequest {
        secret: token.secret.to_vec().into(),
        signing_request: key.signing_request()?.into(),
        role: role.name().to_owned(),
        id: id.to_owned(),
        clock_ms,
    };
    let send = |mut scm: Client| async move { scm.join(request.clone()).await };
    call_leader(addresses, &Tls::pinned(token.root), send).await
}

/// What a join token tells a host about its cluster.
pub struct Invitation {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The hosts of the managers.
    pub managers: Vec<String>,
    /// Whether the token is a manager's.
    pub is_for_manager: bool,
}

impl Invitation {
    /// Asks the SCMs at `addresses`. The token is not used up.
    ///
    /// # Errors
    /// Fails if no SCM accepts the token.
    pub async fn fetch(addresses: &[String], token: &JoinToken) -> Result<Self> {
        let JoinedHost { cluster, scm_addresses, scope, .. } = join_host(addresses, token, Default::default()).await?;
        let mut managers: Vec<String> = Vec::new();
        for host in if scm_addresses.is_empty() { addresses } else { &scm_addresses }.iter().map(|it| host_of(it)) {
            managers.extend((!managers.iter().any(|other| other == host)).then(|| host.to_owned()));
        }
        let cluster = cluster.parse().map_err(|_| Error::internal("the SCM's response has no cluster ID"))?;
        Ok(Self { cluster, managers, is_for_manager: scope == TokenScope::Manager.name() })
    }
}

/// Sends `request` with the secret of `token`. Without roles, this only describes the cluster.
pub(super) async fn join_host(addresses: &[String], token: &JoinToken, request: JoinHostRequest) -> Result<JoinedHost> {
    let count = request.roles.len();
    let request = &JoinHostRequest { secret: token.secret.to_vec().into(), ..request };
    let send = |mut scm: Client| async move { scm.join_host(request.clone()).await };
    let joined = call_leader(addresses, &Tls::pinned(token.root), send).await?;
    match joined.certificates.len() {
        issued if issued == count => Ok(joined),
        issued => Err(Error::internal(format!("the SCM issued {issued} certificates instead of {count}"))),
    }
}

/// Calls the leader with `send`, which gets only a connection to an SCM that `tls` has accepted.
async fn call_leader<T, F>(addresses: &[String], tls: &Tls, send: impl Fn(Client) -> F + Copy) -> Result<T>
where
    F: Future<Output = std::result::Result<Response<T>, Status>>,
{
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        let mut failures = Vec::new();
        let mut candidates = addresses.to_vec();
        while let Some(address) = candidates.get(failures.len()).cloned() {
            let error = match call(&address, tls, send).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) if !is_transient(&error) => return Err(error),
                Ok(Err(error)) | Err(error) => error,
            };
            // The leader may have joined its group after these settings were written.
            if candidates.len() == addresses.len() {
                candidates.extend(error.leader.clone().filter(|leader| !addresses.contains(leader)));
            }
            failures.push(error);
        }
        // One SCM's certificate may be refused because that member alone is out of date.
        if Instant::now() >= deadline || !failures.iter().any(|error| is_transient(error) || is_expiry(error)) {
            let causes: Vec<&str> = failures.iter().map(|error| error.message.as_str()).collect();
            return Err(Error::new(ErrorCode::Unavailable, causes.join("; ")));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Calls one SCM. The outer error is a failure to connect, and the inner one is the result of the call.
async fn call<T, F>(address: &str, tls: &Tls, send: impl Fn(Client) -> F) -> Result<Result<T>>
where
    F: Future<Output = std::result::Result<Response<T>, Status>>,
{
    let channel = channel::connect(address, REQUEST_TIMEOUT, Some(tls), CertificateRole::Scm).await?;
    let response = timeout(REQUEST_TIMEOUT, send(EnrollmentClient::new(channel))).await;
    let response = response.map_err(|_| Error::new(ErrorCode::Unavailable, format!("{address} did not respond")))?;
    Ok(response.map(Response::into_inner).map_err(|status| match status::from_status(&status) {
        // An SCM that is still joining its group does not have this service. A real refusal has details.
        error if error.code == ErrorCode::NotSupported && status.details().is_empty() => {
            Error::new(ErrorCode::Unavailable, format!("{address} does not issue certificates yet"))
        }
        error => error,
    }))
}

fn is_transient(error: &Error) -> bool {
    use ErrorCode::{DeadlineExceeded, NotLeader, Overloaded, ShuttingDown, Unavailable};
    matches!(error.code, Unavailable | NotLeader | Overloaded | ShuttingDown | DeadlineExceeded)
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ClusterId;
    use ozone_rpc::grpc;
    use ozone_rpc::pki::{Authority, Subject};
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn scm_that_is_still_joining_its_group_does_not_end_the_join() {
        const DAY_MS: u64 = 24 * 3_600_000;
        let (cluster, now_ms) = (ClusterId::from_bytes([1; 16]), Env::system().clock.now_ms());
        let authority = Authority::generate(cluster, now_ms, 2 * DAY_MS).unwrap();
        let subject = Subject::new(cluster, CertificateRole::Scm, "scm1").unwrap();
        let (certificate, key) = authority.issue_with_key(&subject, now_ms, DAY_MS).unwrap();
        let tls = Tls::new(vec![authority.certificate.clone()], vec![certificate], &key).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (routes, limits, stop) = (grpc::Routes::default(), grpc::Limits::default(), CancellationToken::new());
        tokio::spawn(grpc::serve(listener, channel::server(), routes, limits, Some(tls.clone()), stop));
        let send = |mut scm: Client| async move { scm.join_host(JoinHostRequest::default()).await };
        let error = call(&address, &tls, send).await.unwrap().unwrap_err();
        assert!(is_transient(&error) && error.message.contains("certificates yet"), "{error}");
    }
}
