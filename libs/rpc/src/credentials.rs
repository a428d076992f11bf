//! What a role holds to prove that it belongs to its cluster, and the keys that it uses.

use ozone_common::Error;
use ozone_common::id::ClusterId;
use ozone_common::keyring::KeyRing;
use ozone_common::peer::ClusterSecret;
use ozone_common::token::TokenKey;

use crate::membership::Membership;
use crate::tls::Tls;

/// The credentials of a role: a certificate, or the secret that the whole cluster shares. Clones share all updates.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The cluster's ID.
    pub cluster: ClusterId,
    proof: Proof,
    keys: KeyRing,
    membership: Membership,
}

#[derive(Clone, Debug)]
enum Proof {
    Secret(ClusterSecret),
    Certificate(Tls),
}

impl From<ClusterSecret> for Credentials {
    fn from(secret: ClusterSecret) -> Self {
        let cluster = secret.cluster;
        let keys = KeyRing::from_secret(&secret);
        Self { cluster, keys, proof: Proof::Secret(secret), membership: Membership::default() }
    }
}

impl Credentials {
    /// Creates the credentials of a role with a certificate.
    ///
    /// # Errors
    /// `InvalidArgument` if `tls` has no certificate.
    pub fn with_certificate(tls: Tls, keys: KeyRing) -> Result<Self, Error> {
        let subject = tls.subject().ok_or_else(|| Error::invalid("a role needs a certificate of its own"))?;
        Ok(Self { cluster: subject.cluster, proof: Proof::Certificate(tls), keys, membership: Membership::default() })
    }

    /// Returns the TLS configuration, if the cluster uses certificates.
    pub const fn tls(&self) -> Option<&Tls> {
        match &self.proof {
            Proof::Secret(_) => None,
            Proof::Certificate(tls) => Some(tls),
        }
    }

    /// Returns the shared secret, if the cluster uses one.
    pub const fn secret(&self) -> Option<&ClusterSecret> {
        match &self.proof {
            Proof::Secret(secret) => Some(secret),
            Proof::Certificate(_) => None,
        }
    }

    /// Returns the role's keys.
    pub const fn keys(&self) -> &KeyRing {
        &self.keys
    }

    /// Returns the managers' addresses that the sessions with these credentials have learned.
    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the key for block tokens, which follows the rotations of [`Self::keys`].
    pub fn token_key(&self) -> TokenKey {
        TokenKey::rotating(self.keys.clone())
    }
}
