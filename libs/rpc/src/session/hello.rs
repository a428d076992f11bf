//! The session handshake, in which a client identifies itself and both ends prove that they belong to the cluster.
//!
//! A role authenticates with an HMAC over the cluster ID, its client ID, its role, the time, a nonce and the service's
//! name. The server responds with an HMAC over the same nonce, which authenticates it to the client. The server accepts
//! each nonce only once.

use std::collections::{HashSet, VecDeque};

use bytes::Bytes;
use ozone_common::env::Env;
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::limits::USER_LENGTH_MAX;
use ozone_common::peer::{ClusterSecret, PROOF_SKEW_MAX_MS, PeerRole, ProofClaims};
use ozone_common::{Error, ErrorCode};
use ozone_proto::convert::cluster_id;
use ozone_proto::rpc::v1::Hello;
use parking_lot::Mutex;

use crate::VERSION;

const NONCE_LENGTH: usize = 16;
/// LIMIT: the maximum number of nonces stored to detect replays. Only holders of the cluster secret can add to them.
const NONCES_MAX: usize = 64 << 10;

/// The identity with which a client opens sessions.
#[derive(Clone, Debug)]
pub enum Identity {
    /// A user's program, without credentials. The server trusts the name only in insecure mode and over loopback.
    User(String),
    /// A role of the cluster, which authenticates with the cluster secret.
    Role(PeerRole, ClusterSecret),
}

impl Identity {
    fn role(&self) -> PeerRole {
        match self {
            Self::User(_) => PeerRole::Client,
            Self::Role(role, _) => *role,
        }
    }
}

/// Returns the handshake message of `client`, with a fresh nonce.
pub fn client_hello(identity: &Identity, client: ClientId, service: &str, env: &Env) -> Hello {
    let mut nonce = [0; NONCE_LENGTH];
    env.rng.fill(&mut nonce);
    let time_ms = env.clock.now_ms();
    let (cluster, user, mac) = match identity {
        Identity::User(user) => (Bytes::new(), user.clone(), Bytes::new()),
        Identity::Role(role, secret) => {
            let claims = ProofClaims {
                cluster: secret.cluster,
                peer: client.as_bytes(),
                role: *role,
                time_ms,
                nonce: &nonce,
                context: service,
            };
            let mac = secret.peer_key().prove(&claims);
            (Bytes::copy_from_slice(secret.cluster.as_bytes()), String::new(), Bytes::from(mac))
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
        version: VERSION.to_owned(),
    }
}

/// Returns the server's response to an accepted handshake. `client` is the ID that the MAC covers, which is the
/// caller's unless the service defines otherwise.
pub fn server_hello(
    hello: &Hello,
    client: ClientId,
    role: PeerRole,
    secret: &ClusterSecret,
    service: &str,
    env: &Env,
) -> Hello {
    let time_ms = env.clock.now_ms();
    let context = response_context(service);
    let claims = ProofClaims {
        cluster: secret.cluster,
        peer: client.as_bytes(),
        role,
        time_ms,
        nonce: &hello.nonce,
        context: &context,
    };
    Hello {
        cluster: Bytes::copy_from_slice(secret.cluster.as_bytes()),
        client: hello.client.clone(),
        role: role as u32,
        user: String::new(),
        time_ms,
        nonce: hello.nonce.clone(),
        mac: Bytes::from(secret.peer_key().prove(&claims)),
        version: VERSION.to_owned(),
    }
}

/// Verifies the server's handshake response. A role requires a valid MAC. A user's program has no secret, so it accepts
/// any response.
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
    let Identity::Role(_, secret) = identity else { return Ok(()) };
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

/// The identity of a peer whose handshake was accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcceptedPeer {
    /// The peer's role.
    pub role: PeerRole,
    /// The ID of the peer's process, or the peer's persistent ID.
    pub client: ClientId,
    /// The user name that the peer claims.
    pub user: String,
    /// Whether the peer proved that it holds the cluster secret.
    pub authenticated: bool,
}

/// Verifies the handshakes that a server receives.
pub struct PeerAuthenticator {
    service: &'static str,
    secret: ClusterSecret,
    allow_clients: bool,
    seen: Mutex<SeenNonces>,
}

impl PeerAuthenticator {
    /// Creates an authenticator for one service. If `allow_clients` is set, clients without credentials are accepted
    /// over loopback.
    pub fn new(service: &'static str, secret: ClusterSecret, allow_clients: bool) -> Self {
        Self { service, secret, allow_clients, seen: Mutex::default() }
    }

    /// Verifies a client's handshake. Each signed handshake is accepted only once.
    ///
    /// # Errors
    /// - `Unauthenticated` if the peer belongs to another cluster, or its MAC is invalid, expired or replayed.
    /// - `InvalidArgument` if a field is malformed.
    pub fn verify(&self, hello: &Hello, from_loopback: bool, now_ms: u64) -> Result<AcceptedPeer, Error> {
        let role = PeerRole::from_number(hello.role)?;
        let client = ClientId::from_slice(&hello.client)?;
        if hello.user.len() > USER_LENGTH_MAX {
            return Err(Error::invalid(format!(
                "the user name of {} bytes exceeds the maximum of {USER_LENGTH_MAX} bytes",
                hello.user.len()
            )));
        }
        if role == PeerRole::Client {
            if !self.allow_clients || !from_loopback {
                return Err(Error::new(
                    ErrorCode::Unauthenticated,
                    "clients without credentials are accepted only in insecure mode and over loopback; provide the \
                     cluster secret (--secret-file or OZONE_SECRET_FILE on the command line)",
                ));
            }
            if !hello.cluster.is_empty() {
                check_cluster(hello, self.secret.cluster)?;
            }
            return Ok(AcceptedPeer { role, client, user: hello.user.clone(), authenticated: false });
        }
        check_cluster(hello, self.secret.cluster)?;
        let claims = ProofClaims {
            cluster: self.secret.cluster,
            peer: client.as_bytes(),
            role,
            time_ms: hello.time_ms,
            nonce: &hello.nonce,
            context: self.service,
        };
        self.secret.peer_key().check(&claims, &hello.mac, now_ms)?;
        let nonce: [u8; NONCE_LENGTH] = hello.nonce.as_ref().try_into().map_err(|_| {
            Error::invalid(format!("invalid nonce of {} bytes; expected {NONCE_LENGTH} bytes", hello.nonce.len()))
        })?;
        self.seen.lock().insert(nonce, now_ms)?;
        Ok(AcceptedPeer { role, client, user: hello.user.clone(), authenticated: true })
    }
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

    fn secret(id: u8) -> ClusterSecret {
        ClusterSecret::new(ClusterId::from_bytes([id; 16]), [id; 32])
    }

    #[test]
    fn authenticates_both_ends() {
        let env = Env::system();
        let client = ClientId::from_bytes([5; 16]);
        let identity = Identity::Role(PeerRole::Gateway, secret(1));
        let authenticator = PeerAuthenticator::new("om.Sessions", secret(1), false);
        let now = env.clock.now_ms();
        let hello = client_hello(&identity, client, "om.Sessions", &env);
        let peer = authenticator.verify(&hello, false, now).unwrap();
        assert_eq!((peer.role, peer.client, peer.authenticated), (PeerRole::Gateway, client, true));
        assert_eq!(authenticator.verify(&hello, false, now).unwrap_err().code, ErrorCode::Unauthenticated, "replayed");

        let response = server_hello(&hello, client, PeerRole::Om, &secret(1), "om.Sessions", &env);
        verify_server_hello(&hello, &response, &identity, client, "om.Sessions", &env).unwrap();
        let forged = server_hello(
            &hello,
            client,
            PeerRole::Om,
            &ClusterSecret::new(secret(1).cluster, [9; 32]),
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
            assert!(authenticator.verify(&bad, true, now).is_err(), "{case}");
        }
    }

    #[test]
    fn accepts_unauthenticated_clients_only_on_loopback_in_insecure_mode() {
        let env = Env::system();
        let hello = client_hello(&Identity::User("ann".into()), ClientId::from_bytes([5; 16]), "om.Sessions", &env);
        for (allow, loopback) in [(true, true), (true, false), (false, true), (false, false)] {
            let authenticator = PeerAuthenticator::new("om.Sessions", secret(1), allow);
            let result = authenticator.verify(&hello, loopback, env.clock.now_ms());
            assert_eq!(result.is_ok(), allow && loopback);
            assert!(result.is_ok_and(|peer| peer.user == "ann" && !peer.authenticated) == (allow && loopback));
        }
    }

    #[test]
    fn accepts_user_names_up_to_the_limit() {
        let env = Env::system();
        let server = PeerAuthenticator::new("om.Sessions", secret(1), true);
        for (length, is_accepted) in [(USER_LENGTH_MAX, true), (USER_LENGTH_MAX + 1, false)] {
            let hello =
                client_hello(&Identity::User("u".repeat(length)), ClientId::from_bytes([5; 16]), "om.Sessions", &env);
            assert_eq!(server.verify(&hello, true, env.clock.now_ms()).is_ok(), is_accepted, "{length}");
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
