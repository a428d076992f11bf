//! The session handshake, in which a client identifies itself and both ends prove that they belong to the cluster.
//!
//! With certificates, TLS has authenticated both ends, and the role that a peer claims must match its certificate.
//!
//! In insecure mode, a role sends an HMAC over the cluster ID, its client ID, its role, the time, a nonce and the
//! service's name. The server responds with an HMAC over the same nonce, which authenticates it to the client. The
//! server accepts each nonce only once.

use std::collections::{HashSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::env::Env;
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::peer::{ClusterSecret, PROOF_SKEW_MAX_MS, PeerRole, ProofClaims};
use ozone_common::telemetry::{Outcome, Protocol, RateLimit, Record, Source};
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_pki::{CertificateRole, Subject};
use ozone_proto::convert::cluster_id;
use ozone_proto::rpc::v1::Hello;
use parking_lot::Mutex;

use super::user::{UserCredential, VerifiedUser};
use crate::connections::ConnectionHandle;
use crate::local_trust::LocalTrust;
use crate::refusals::audit_refusal;
use crate::socket_owner::SocketOwner;
use crate::tls::{ChannelBinding, Tls};
use crate::{Credentials, version};

const NONCE_LENGTH: usize = 16;
/// LIMIT: the maximum number of nonces stored to detect replays. Only holders of the cluster secret can add to them.
const NONCES_MAX: usize = 64 << 10;

/// The identity with which a client opens sessions.
#[derive(Clone, Debug)]
pub enum Identity {
    /// A user's program, without credentials. The server trusts the name only in insecure mode, by [`LocalTrust`].
    User(String),
    /// A role of the cluster.
    Role(PeerRole, Credentials),
    /// An admin, who has a certificate.
    Admin(Tls),
    /// A user who proves a credential over TLS.
    Credential(Tls, UserCredential),
}

impl Identity {
    fn role(&self) -> PeerRole {
        match self {
            Self::User(_) | Self::Admin(_) | Self::Credential(..) => PeerRole::Client,
            Self::Role(role, _) => *role,
        }
    }

    /// Returns the TLS configuration of this identity's connections, if they have TLS.
    pub const fn tls(&self) -> Option<&Tls> {
        match self {
            Self::User(_) => None,
            Self::Role(_, credentials) => credentials.tls(),
            Self::Admin(tls) | Self::Credential(tls, _) => Some(tls),
        }
    }
}

/// What a server knows about a connection before its first message.
#[derive(Clone, Debug, Default)]
pub struct ConnectionInfo {
    /// The peer's IP address, if the transport provides it.
    pub address: Option<IpAddr>,
    /// The owner of the peer's socket, which is looked up only in insecure mode.
    pub owner: SocketOwner,
    /// The subject of the peer's verified certificate, if it has one.
    pub certificate: Option<Subject>,
    /// The channel binding, if the connection has TLS.
    pub binding: Option<ChannelBinding>,
    /// The connection's entry in the table of its port, if the port has one.
    pub handle: Option<ConnectionHandle>,
}

impl ConnectionInfo {
    /// Returns the connection on which `request` arrived.
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        let without_tls = || Self { address: request.remote_addr().map(|address| address.ip()), ..Self::default() };
        request.extensions().get().cloned().unwrap_or_else(without_tls)
    }
}

/// Returns the MAC of `claims`, or nothing if a certificate authenticates the role instead.
pub fn prove(credentials: &Credentials, claims: &ProofClaims<'_>) -> Bytes {
    credentials.secret().map(|secret| secret.peer_key().prove(claims).into()).unwrap_or_default()
}

/// Returns the handshake message of `client`, with a fresh nonce. A user's proof must be added to it.
pub fn client_hello(identity: &Identity, client: ClientId, service: &str, env: &Env) -> Hello {
    let mut nonce = [0; NONCE_LENGTH];
    env.rng.fill(&mut nonce);
    let time_ms = env.clock.now_ms();
    let (cluster, user, mac) = match identity {
        Identity::User(user) => (Bytes::new(), user.clone(), Bytes::new()),
        Identity::Admin(_) | Identity::Credential(..) => Default::default(),
        Identity::Role(role, credentials) => {
            let claims = ProofClaims {
                cluster: credentials.cluster,
                peer: client.as_bytes(),
                role: *role,
                time_ms,
                nonce: &nonce,
                context: service,
            };
            (Bytes::copy_from_slice(credentials.cluster.as_bytes()), String::new(), prove(credentials, &claims))
        }
    };
    Hello {
        cluster,
        client: Bytes::copy_from_slice(client.as_bytes()),
        role: identity.role() as u32,
        user,
        time_ms,
        nonce: Bytes::copy_from_slice(&nonce),
        mac,
        version: version().to_owned(),
        proof: None,
    }
}

/// Returns the server's response to an accepted handshake. `client` is the ID that the MAC covers, which is the
/// caller's unless the service defines otherwise.
pub fn server_hello(
    hello: &Hello,
    client: ClientId,
    role: PeerRole,
    credentials: &Credentials,
    service: &str,
    env: &Env,
) -> Hello {
    let time_ms = env.clock.now_ms();
    let context = response_context(service);
    let claims = ProofClaims {
        cluster: credentials.cluster,
        peer: client.as_bytes(),
        role,
        time_ms,
        nonce: &hello.nonce,
        context: &context,
    };
    Hello {
        cluster: Bytes::copy_from_slice(credentials.cluster.as_bytes()),
        client: hello.client.clone(),
        role: role as u32,
        user: String::new(),
        time_ms,
        nonce: hello.nonce.clone(),
        mac: prove(credentials, &claims),
        version: version().to_owned(),
        proof: None,
    }
}

/// Verifies the server's handshake response. A holder of the cluster secret requires a valid MAC. Other clients have
/// verified the server's certificate, or have nothing to verify with.
///
/// # Errors
/// `Unauthenticated` if the server belongs to another cluster or its MAC is invalid.
pub fn verify_server_hello(
    sent: &Hello,
    response: &Hello,
    identity: &Identity,
    client: ClientId,
    service: &str,
    env: &Env,
) -> Result<(), Error> {
    let Identity::Role(_, credentials) = identity else { return Ok(()) };
    let Some(secret) = credentials.secret() else { return Ok(()) };
    check_cluster(response, secret.cluster)?;
    let context = response_context(service);
    let claims = ProofClaims {
        cluster: secret.cluster,
        peer: client.as_bytes(),
        role: PeerRole::from_number(response.role)?,
        time_ms: response.time_ms,
        nonce: &sent.nonce,
        context: &context,
    };
    secret
        .peer_key()
        .check(&claims, &response.mac, env.clock.now_ms())
        .map_err(|error| error.context("failed to authenticate the server"))
}

fn response_context(service: &str) -> String {
    format!("{service}/answer")
}

fn check_cluster(hello: &Hello, ours: ClusterId) -> Result<(), Error> {
    match cluster_id(&hello.cluster)? {
        Some(theirs) if theirs == ours => Ok(()),
        Some(theirs) => Err(Error::new(
            ErrorCode::Unauthenticated,
            format!("the peer belongs to cluster {theirs}, but this is cluster {ours}"),
        )),
        None => Err(Error::new(ErrorCode::Unauthenticated, "the peer's handshake contains no cluster ID")),
    }
}

/// What a peer authenticated with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerCredential {
    /// Nothing. The peer is a trusted Unix user's client on loopback, in insecure mode.
    None,
    /// The cluster secret.
    Secret,
    /// The certificate of a role or an admin.
    Certificate(Subject),
    /// A user's access key, session or delegation token.
    User(Arc<VerifiedUser>),
}

/// A peer whose handshake was accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The peer's role.
    pub role: PeerRole,
    /// The ID of the peer's process, which changes at every restart, or the peer's persistent ID.
    pub client: ClientId,
    /// Whether the peer has the cluster secret or a certificate, and may therefore act on behalf of users.
    pub authenticated: bool,
    /// The peer's user name, which is verified unless `credential` is `None`. Empty for the cluster's roles.
    pub user: String,
    /// The peer's IP address, if the transport provides it.
    pub address: Option<IpAddr>,
    /// What the peer authenticated with.
    pub credential: PeerCredential,
}

impl Peer {
    /// Returns the user on whose behalf a call runs. Only an authenticated role may act for another user.
    pub(crate) fn effective_user(&self, asserted: String) -> Result<String, Error> {
        if asserted.is_empty() || asserted == self.user {
            return Ok(self.user.clone());
        }
        if !self.authenticated {
            return Err(Error::new(
                ErrorCode::PermissionDenied,
                "only an admin's certificate or the cluster secret allows acting on behalf of another user",
            ));
        }
        if asserted.len() > USER_LENGTH_MAX {
            return Err(Error::invalid(format!(
                "the user name of {} bytes exceeds the maximum of {USER_LENGTH_MAX} bytes",
                asserted.len()
            )));
        }
        Ok(asserted)
    }

    /// Returns the subject of the peer's certificate, if it has one.
    pub const fn certificate(&self) -> Option<&Subject> {
        match &self.credential {
            PeerCredential::Certificate(subject) => Some(subject),
            _ => None,
        }
    }
}

/// Verifies the handshakes that a server receives from roles, from admins and, in insecure mode, from clients.
pub struct PeerAuthenticator {
    service: &'static str,
    credentials: Credentials,
    clients: Option<LocalTrust>,
    seen: Mutex<SeenNonces>,
}

impl PeerAuthenticator {
    /// Creates an authenticator for one service. If the cluster has no certificates, it accepts the loopback clients
    /// without credentials that `clients` trusts.
    pub fn new(service: &'static str, credentials: Credentials, clients: Option<LocalTrust>) -> Self {
        Self { service, credentials, clients, seen: Mutex::default() }
    }

    /// Verifies a client's handshake. Each signed handshake is accepted only once.
    ///
    /// # Errors
    /// - `Unauthenticated` if the peer belongs to another cluster, if its certificate is missing or for another role,
    ///   or if its MAC is invalid, expired or replayed.
    /// - `InvalidArgument` if a field is malformed.
    pub fn verify(&self, hello: &Hello, connection: &ConnectionInfo, now_ms: u64) -> Result<Peer, Error> {
        let role = PeerRole::from_number(hello.role)?;
        let client = ClientId::from_slice(&hello.client)?;
        if hello.user.len() > USER_LENGTH_MAX {
            return Err(Error::invalid(format!(
                "the user name of {} bytes exceeds the maximum of {USER_LENGTH_MAX} bytes",
                hello.user.len()
            )));
        }
        if role != PeerRole::Client || !hello.cluster.is_empty() {
            check_cluster(hello, self.credentials.cluster)?;
        }
        let (user, credential) = match self.credentials.secret() {
            None => {
                let subject = check_certificate(role, connection)?;
                let user = if subject.role == CertificateRole::Admin { subject.id.clone() } else { String::new() };
                (user, PeerCredential::Certificate(subject.clone()))
            }
            Some(_) if role == PeerRole::Client => {
                let is_loopback = connection.address.is_some_and(|address| address.is_loopback());
                let Some(trust) = self.clients.as_ref().filter(|_| is_loopback) else {
                    return Err(Error::new(
                        ErrorCode::Unauthenticated,
                        "clients without credentials are accepted only for sessions, in insecure mode and over loopback",
                    ));
                };
                trust.check_user(connection.owner)?;
                (hello.user.clone(), PeerCredential::None)
            }
            Some(secret) => {
                self.check_mac(secret, hello, role, client, now_ms)?;
                (hello.user.clone(), PeerCredential::Secret)
            }
        };
        let authenticated = credential != PeerCredential::None;
        Ok(Peer { role, client, authenticated, user, address: connection.address, credential })
    }

    fn check_mac(
        &self,
        secret: &ClusterSecret,
        hello: &Hello,
        role: PeerRole,
        client: ClientId,
        now_ms: u64,
    ) -> Result<(), Error> {
        let claims = ProofClaims {
            cluster: secret.cluster,
            peer: client.as_bytes(),
            role,
            time_ms: hello.time_ms,
            nonce: &hello.nonce,
            context: self.service,
        };
        secret.peer_key().check(&claims, &hello.mac, now_ms)?;
        let nonce: [u8; NONCE_LENGTH] = hello.nonce.as_ref().try_into().map_err(|_| {
            Error::invalid(format!("invalid nonce of {} bytes; expected {NONCE_LENGTH} bytes", hello.nonce.len()))
        })?;
        self.seen.lock().insert(nonce, now_ms)
    }
}

/// Logs and audits a handshake that `service` refused. Errors that only ask the client to retry are not reported.
pub fn report_refusal(service: &'static str, connection: &ConnectionInfo, error: &Error) {
    static WARNINGS: RateLimit = RateLimit::every_ms(1000);
    if error.retry != RetryClass::Never || error.code == ErrorCode::NotLeader {
        return;
    }
    if let Some(suppressed) = WARNINGS.pass() {
        tracing::warn!(service, peer = ?connection.address, %error, suppressed, "session handshake failed");
    }
    let role = service.split_once('.').map_or(service, |(role, _)| role);
    let who = connection.certificate.as_ref().map_or("", |subject| &subject.id);
    let record =
        Record { role, who, op: "CONNECT", resource: &service, outcome: Outcome::Failure(error), request_id: "" };
    audit_refusal(&record, Source { client: connection.address, protocol: Protocol::Native, ..Source::default() });
}

/// Returns the subject of the connection's certificate, which must allow `role`.
fn check_certificate(role: PeerRole, connection: &ConnectionInfo) -> Result<&Subject, Error> {
    let text = match &connection.certificate {
        Some(subject) if subject.role.peer_role() == role => return Ok(subject),
        Some(subject) => format!("wrong role: the certificate of {subject} does not allow connecting as {role:?}"),
        None => "this service requires a certificate (--certificates or OZONE_CERTIFICATES on the command line)".into(),
    };
    Err(Error::new(ErrorCode::Unauthenticated, text))
}

/// The nonces of handshakes that have not expired yet, oldest first.
#[derive(Default)]
struct SeenNonces {
    set: HashSet<[u8; NONCE_LENGTH]>,
    order: VecDeque<(u64, [u8; NONCE_LENGTH])>,
}

impl SeenNonces {
    fn insert(&mut self, nonce: [u8; NONCE_LENGTH], now_ms: u64) -> Result<(), Error> {
        // A handshake's timestamp may be up to one skew in the future and stays valid for one skew after that. An entry
        // far in the future was added before the clock was corrected, and must not block the eviction of the others.
        while let Some((seen_ms, oldest)) = self.order.front()
            && seen_ms.abs_diff(now_ms) > 2 * PROOF_SKEW_MAX_MS
        {
            self.set.remove(oldest);
            self.order.pop_front();
        }
        if self.order.len() >= NONCES_MAX {
            return Err(Error::new(ErrorCode::Overloaded, "too many handshakes in the last few minutes; retry later"));
        }
        if !self.set.insert(nonce) {
            return Err(Error::new(ErrorCode::Unauthenticated, "replayed handshake: its nonce was already used"));
        }
        self.order.push_back((now_ms, nonce));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(id: u8) -> Credentials {
        ClusterSecret::new(ClusterId::from_bytes([id; 16]), [id; 32]).into()
    }

    fn from(is_loopback: bool) -> ConnectionInfo {
        let address = if is_loopback { [127, 0, 0, 1] } else { [192, 0, 2, 1] };
        ConnectionInfo { address: Some(address.into()), owner: SocketOwner::User(0), ..ConnectionInfo::default() }
    }

    #[test]
    fn authenticates_both_ends() {
        let env = Env::system();
        let client = ClientId::from_bytes([5; 16]);
        let identity = Identity::Role(PeerRole::Gateway, secret(1));
        let authenticator = PeerAuthenticator::new("om.Sessions", secret(1), None);
        let now = env.clock.now_ms();
        let hello = client_hello(&identity, client, "om.Sessions", &env);
        let peer = authenticator.verify(&hello, &from(false), now).unwrap();
        assert_eq!((peer.role, peer.client, peer.authenticated), (PeerRole::Gateway, client, true));
        assert_eq!(
            authenticator.verify(&hello, &from(false), now).unwrap_err().code,
            ErrorCode::Unauthenticated,
            "replayed"
        );

        let response = server_hello(&hello, client, PeerRole::Om, &secret(1), "om.Sessions", &env);
        verify_server_hello(&hello, &response, &identity, client, "om.Sessions", &env).unwrap();
        let forged = server_hello(
            &hello,
            client,
            PeerRole::Om,
            &ClusterSecret::new(secret(1).cluster, [9; 32]).into(),
            "om.Sessions",
            &env,
        );
        assert!(verify_server_hello(&hello, &forged, &identity, client, "om.Sessions", &env).is_err());
        let reflected = Hello { mac: hello.mac.clone(), ..response };
        assert!(verify_server_hello(&hello, &reflected, &identity, client, "om.Sessions", &env).is_err());

        for (case, bad) in [
            ("role", Hello { role: PeerRole::Om as u32, ..client_hello(&identity, client, "om.Sessions", &env) }),
            ("no MAC", Hello { mac: Bytes::new(), ..client_hello(&identity, client, "om.Sessions", &env) }),
            ("service", client_hello(&identity, client, "scm.Sessions", &env)),
            ("cluster", client_hello(&Identity::Role(PeerRole::Gateway, secret(2)), client, "om.Sessions", &env)),
            ("unknown role", Hello { role: 77, ..client_hello(&identity, client, "om.Sessions", &env) }),
            (
                "short id",
                Hello { client: Bytes::from_static(b"x"), ..client_hello(&identity, client, "om.Sessions", &env) },
            ),
        ] {
            assert!(authenticator.verify(&bad, &from(true), now).is_err(), "{case}");
        }
    }

    #[test]
    fn accepts_unauthenticated_clients_only_on_loopback_in_insecure_mode() {
        let env = Env::system();
        let hello = client_hello(&Identity::User("ann".into()), ClientId::from_bytes([5; 16]), "om.Sessions", &env);
        for (allow, loopback) in [(true, true), (true, false), (false, true), (false, false)] {
            let authenticator = PeerAuthenticator::new("om.Sessions", secret(1), allow.then(LocalTrust::default));
            let result = authenticator.verify(&hello, &from(loopback), env.clock.now_ms());
            assert_eq!(result.is_ok(), allow && loopback);
            assert!(result.is_ok_and(|peer| peer.user == "ann" && !peer.authenticated) == (allow && loopback));
        }
    }

    #[test]
    fn another_unix_user_needs_the_secret() {
        let env = Env::system();
        let server = PeerAuthenticator::new("om.Sessions", secret(1), Some(LocalTrust::default()));
        let stranger = ConnectionInfo { owner: SocketOwner::User(u32::MAX), ..from(true) };
        for (identity, is_accepted) in
            [(Identity::User("ann".into()), false), (Identity::Role(PeerRole::Gateway, secret(1)), true)]
        {
            let hello = client_hello(&identity, ClientId::from_bytes([5; 16]), "om.Sessions", &env);
            assert_eq!(server.verify(&hello, &stranger, env.clock.now_ms()).is_ok(), is_accepted);
        }
    }

    #[test]
    fn accepts_user_names_up_to_the_limit() {
        let env = Env::system();
        let server = PeerAuthenticator::new("om.Sessions", secret(1), Some(LocalTrust::default()));
        for (length, is_accepted) in [(USER_LENGTH_MAX, true), (USER_LENGTH_MAX + 1, false)] {
            let hello =
                client_hello(&Identity::User("u".repeat(length)), ClientId::from_bytes([5; 16]), "om.Sessions", &env);
            assert_eq!(server.verify(&hello, &from(true), env.clock.now_ms()).is_ok(), is_accepted, "{length}");
        }
    }

    #[test]
    fn evicts_expired_nonces() {
        let mut seen = SeenNonces::default();
        seen.insert([1; 16], 0).unwrap();
        assert!(seen.insert([1; 16], 2 * PROOF_SKEW_MAX_MS).is_err());
        seen.insert([2; 16], 2 * PROOF_SKEW_MAX_MS + 1).unwrap();
        assert_eq!(seen.order.len(), 1);
        seen.insert([3; 16], 0).unwrap();
        assert_eq!(seen.order.len(), 1, "the clock went back");
    }
}
