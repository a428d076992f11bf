//! Authentication of users, who have a secret but no certificate.
//!
//! A user sends the public part of a credential, and an HMAC of the connection's [`ChannelBinding`] under its secret
//! part. The secret never travels, and a server that receives the proof cannot use it on another connection.
//! Clients that cannot compute this proof, such as a browser or a generated gRPC stub, send the secret itself.

use std::fmt;

use bytes::Bytes;
use futures::future::BoxFuture;
use ozone_common::{Error, ErrorCode};
use ozone_proto::rpc::v1::UserProof;
use ring::hmac;

use super::hello::ConnectionInfo;
use crate::tls::ChannelBinding;

const PROOF_LABEL: &[u8] = b"ozone user proof v1";
/// The key under which two secrets are hashed, so that comparing them takes a time that depends on neither.
const COMPARISON_KEY: &[u8] = b"ozone secret comparison";

/// The kind of a user's credential. The numbers are sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum UserMethod {
    /// A permanent access key and its secret.
    AccessKey = 1,
    /// An STS session token and its secret key.
    Session = 2,
    /// The identifier of a delegation token and its password.
    DelegationToken = 3,
}

/// A user's credential.
#[derive(Clone)]
pub struct UserCredential {
    /// The kind of the credential.
    pub method: UserMethod,
    /// The public part: the access key, the session token or the delegation token's identifier.
    pub id: Bytes,
    /// The secret part: the secret key or the delegation token's password.
    pub secret: Bytes,
}

impl fmt::Debug for UserCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UserCredential({:?})", self.method)
    }
}

impl UserCredential {
    /// Returns the proof for the connection with this binding.
    pub fn prove(&self, binding: &ChannelBinding) -> UserProof {
        let mac =
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.secret), &message(self.method, &self.id, binding));
        UserProof { method: self.method as u32, id: self.id.clone(), mac: Bytes::copy_from_slice(mac.as_ref()) }
    }
}

fn message(method: UserMethod, id: &[u8], binding: &ChannelBinding) -> Vec<u8> {
    [PROOF_LABEL, &binding.0, &(method as u32).to_be_bytes(), id].concat()
}

/// A proof that a server has received and not yet verified.
#[derive(Clone)]
pub struct ReceivedProof {
    /// The kind of the credential.
    pub method: UserMethod,
    /// The public part of the credential, as in [`UserCredential::id`].
    pub id: Bytes,
    /// The connection on which the proof arrived.
    pub connection: ConnectionInfo,
    evidence: Evidence,
}

#[derive(Clone)]
enum Evidence {
    /// The HMAC of the connection's channel binding under the secret.
    Bound { mac: Bytes, binding: ChannelBinding },
    /// The HMAC of the secret that the user sent, under [`COMPARISON_KEY`].
    Secret(hmac::Tag),
}

impl ReceivedProof {
    /// Combines a proof with its connection.
    ///
    /// # Errors
    /// `Unauthenticated` if the connection has no TLS or the method is unknown.
    pub fn new(proof: &UserProof, connection: &ConnectionInfo) -> Result<Self, Error> {
        let refuse = |text: String| Error::new(ErrorCode::Unauthenticated, text);
        let binding = connection.binding.ok_or_else(|| refuse("a user's credential requires TLS".to_owned()))?;
        let method = [UserMethod::AccessKey, UserMethod::Session, UserMethod::DelegationToken]
            .into_iter()
            .find(|method| *method as u32 == proof.method)
            .ok_or_else(|| refuse(format!("unknown kind of credential {}", proof.method)))?;
        let evidence = Evidence::Bound { mac: proof.mac.clone(), binding };
        Ok(Self { method, id: proof.id.clone(), connection: connection.clone(), evidence })
    }

    /// Creates the proof of a user who has sent the secret itself. The caller decides whether the connection is safe
    /// for that, and limits failed attempts.
    pub fn from_secret(credential: &UserCredential, connection: &ConnectionInfo) -> Self {
        let evidence = Evidence::Secret(hmac::sign(&comparison_key(), &credential.secret));
        Self { method: credential.method, id: credential.id.clone(), connection: connection.clone(), evidence }
    }

    /// Returns whether the sender knows `secret`. The comparison takes constant time.
    pub fn is_made_with(&self, secret: &[u8]) -> bool {
        match &self.evidence {
            Evidence::Bound { mac, binding } => {
                let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
                hmac::verify(&key, &message(self.method, &self.id, binding), mac).is_ok()
            }
            Evidence::Secret(tag) => hmac::verify(&comparison_key(), secret, tag.as_ref()).is_ok(),
        }
    }
}

fn comparison_key() -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, COMPARISON_KEY)
}

/// A user whose proof was verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedUser {
    /// The user's name.
    pub name: String,
    /// The kind of the credential.
    pub method: UserMethod,
    /// The permanent access key that the credential is or was made with. Empty if there is none.
    pub access_key: String,
    /// The verifier's record of where the credential has come from, in a form that only the verifier knows.
    pub origin: Bytes,
    /// The temporary access key, if the credential is an STS session. Otherwise empty.
    pub session_key: String,
    /// The groups that an identity provider asserted.
    pub groups: Vec<String>,
    /// The session policy as JSON. Empty means no restriction.
    pub policy: String,
    /// The proxy user who obtained the credential for this user. Empty if there is none.
    pub real_user: String,
    /// Whether the credential is a delegation token that stands for a Kerberos login, or a password's session.
    pub is_login: bool,
    /// The time at which the credential expires, in milliseconds since the Unix epoch, or `u64::MAX`.
    pub expires_ms: u64,
}

/// Verifies users' proofs for a session server.
pub trait UserVerifier: Send + Sync + 'static {
    /// Returns the user who made `proof`. The error `NotLeader` redirects the client, and `Unauthenticated` is final.
    ///
    /// The server verifies the proof of an open session again every second, and ends the session at any error.
    fn verify(&self, proof: ReceivedProof) -> BoxFuture<'_, Result<VerifiedUser, Error>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sent_secret_matches_only_the_same_bytes() {
        let credential = UserCredential { method: UserMethod::AccessKey, id: "ann".into(), secret: "secret".into() };
        let proof = ReceivedProof::from_secret(&credential, &ConnectionInfo::default());
        assert!(proof.is_made_with(b"secret"));
        for other in [&b""[..], b"secre", b"secret\0", b"Secret"] {
            assert!(!proof.is_made_with(other), "{other:?}");
        }
    }
}
