//! Issues certificates without a running SCM, from the seed in an SCM's certificate directory.

use std::path::{Path, PathBuf};

use ozone_client::proto::scm::v1::{AuthoritySeed, IssueHttpsCertificate, KeyVersion, SeedToken, Trust};
use ozone_common::Result;
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::keyring::{KeyRing, Purpose};
use ozone_common::peer::ClusterSecret;
use ozone_rpc::pki::{
    Authority, Certificate, CertificateRole, JoinToken, PrivateKey, SigningRequest, Subject, TokenScope,
};

use super::directory::Directory;
use super::identity::Identity;

/// The lifetime of a cluster's first root: ten years.
const ROOT_LIFETIME_MS: u64 = 3653 * 24 * 3_600_000;

/// The lifetime of the join token that `ozone init` prints: one day.
const FIRST_TOKEN_TTL_MS: u64 = 24 * 3_600_000;

/// A role or an admin that gets a certificate directory.
#[derive(Clone, Debug)]
pub struct Holder {
    /// The certificate directory.
    pub directory: PathBuf,
    /// The role in the certificate.
    pub role: CertificateRole,
    /// The ID in the certificate.
    pub id: String,
}

/// A cluster's certificate authority and keys, outside the SCM. All methods block on disk I/O.
pub struct Issuer {
    /// The cluster's ID.
    pub cluster: ClusterId,
    seed: AuthoritySeed,
    env: Env,
}

impl Issuer {
    /// Generates the keys of a cluster, without a certificate authority. If the cluster has used `secret` so far, it
    /// keeps its ID, and the derived keys that protect its stored data remain available for decryption.
    ///
    /// # Errors
    /// Fails if a key cannot be derived from `secret`.
    pub fn generate_keys(secret: Option<&ClusterSecret>, env: &Env) -> Result<Self> {
        let mut keys = Vec::new();
        for purpose in Purpose::ALL {
            let mut add = |id: u32, bytes: &[u8]| {
                let purpose = purpose.name().to_owned();
                let secret = bytes.to_vec().into();
                keys.push(KeyVersion { purpose, id, secret, current: id != 0 });
            };
            let mut random = [0; 32];
            env.rng.fill(&mut random);
            // The ID is random, so that the keys of a repeated migration cannot displace those of the first one. ID 0
            // is the key that is derived from a cluster secret.
            add((env.rng.next_u64() as u32).max(1), &random);
            if let Some(secret) = secret.filter(|_| purpose.protects_stored_data()) {
                let derived = KeyRing::from_secret(secret).current(purpose)?;
                add(derived.id, derived.bytes());
            }
        }
        let cluster = secret.map_or_else(|| ClusterId::random(&*env.rng), |secret| secret.cluster);
        Ok(Self { cluster, seed: AuthoritySeed { keys, ..AuthoritySeed::default() }, env: env.clone() })
    }

    /// Generates the keys as [`Self::generate_keys`] does, and a certificate authority.
    ///
    /// # Errors
    /// Fails if a key cannot be generated.
    pub fn generate(secret: Option<&ClusterSecret>, env: &Env) -> Result<Self> {
        let mut issuer = Self::generate_keys(secret, env)?;
        let authority = Authority::generate(issuer.cluster, env.clock.now_ms(), ROOT_LIFETIME_MS)?;
        issuer.seed.root = authority.certificate.to_pem();
        issuer.seed.root_key = authority.key.to_pem();
        Ok(issuer)
    }

    /// Continues a cluster with the keys and revocations of `seed`, and with a new root if `has_authority` is set.
    pub(super) fn resume(cluster: ClusterId, mut seed: AuthoritySeed, has_authority: bool, env: &Env) -> Result<Self> {
        if has_authority {
            let authority = Authority::generate(cluster, env.clock.now_ms(), ROOT_LIFETIME_MS)?;
            seed.root = authority.certificate.to_pem();
            seed.root_key = authority.key.to_pem();
        }
        Ok(Self { cluster, seed, env: env.clone() })
    }

    /// Derives the certificate authority from a bootstrap secret. The seed has no keys; the SCM generates them.
    pub(super) fn derive(secret: &[u8], env: &Env) -> Result<Self> {
        let (cluster, Authority { certificate, key }) = Authority::derive(secret)?;
        let seed = AuthoritySeed { root: certificate.to_pem(), root_key: key.to_pem(), ..AuthoritySeed::default() };
        Ok(Self { cluster, seed, env: env.clone() })
    }

    /// Makes a new token for `uses` managers the only token of the seed.
    pub(super) fn first_token(&mut self, uses: u32, admin: &str) -> Result<JoinToken> {
        let mut token = JoinToken { root: self.root()?.fingerprint(), secret: [0; 32] };
        self.env.rng.fill(&mut token.secret);
        self.seed.tokens = vec![SeedToken {
            hash: token.hash().to_vec().into(),
            role: TokenScope::Manager.name().to_owned(),
            expires_ms: self.env.clock.now_ms() + FIRST_TOKEN_TTL_MS,
            uses,
            created_by: admin.to_owned(),
        }];
        Ok(token)
    }

    /// Returns the root that issues certificates.
    pub(super) fn root(&self) -> Result<Certificate> {
        Ok(Certificate::from_pem(&self.seed.root)?.swap_remove(0))
    }

    /// Loads the newest seed in the certificate directories of these SCMs. Returns `None` if none of them has one.
    ///
    /// # Errors
    /// Fails if a seed is unreadable or corrupt.
    pub fn load<'a>(directories: impl IntoIterator<Item = &'a Path>, env: &Env) -> Result<Option<Self>> {
        let stored = directories.into_iter().map(|path| Directory::new(path, env).trust());
        let stored = stored.collect::<Result<Vec<_>>>()?;
        let newest = stored.into_iter().flatten().max_by_key(|(_, trust)| trust.version);
        Ok(newest.and_then(|(cluster, trust)| Self::from_trust(cluster, &trust, env)))
    }

    /// Returns the issuer of an SCM's trust, or `None` for any other role's.
    pub(super) fn from_trust(cluster: ClusterId, trust: &Trust, env: &Env) -> Option<Self> {
        Some(Self { cluster, seed: trust.seed.clone()?, env: env.clone() })
    }

    /// Returns whether the seed lists `id` as revoked.
    pub(super) fn is_revoked(&self, id: &str) -> bool {
        self.seed.revoked.iter().any(|revoked| revoked == id)
    }

    /// Returns the trusted roots in PEM, or an empty string if there is no certificate authority.
    pub fn roots(&self) -> String {
        [self.seed.root.as_str(), self.seed.other_roots.as_str()].concat()
    }

    /// Returns the CA file for clients. An HTTPS root comes first, because `keytool` imports only one certificate.
    pub(super) fn client_roots(&self) -> Result<String> {
        let https_root =
            if self.seed.root_key.is_empty() { None } else { self.authority()?.https_root(self.cluster)? };
        Ok(https_root.map(|root| root.certificate.to_pem()).unwrap_or_default() + &self.roots())
    }

    fn authority(&self) -> Result<Authority> {
        Ok(Authority { certificate: self.root()?, key: PrivateKey::from_pem(&self.seed.root_key)? })
    }

    /// Issues a certificate with the lifetime that `config` sets for `role`.
    pub(super) fn issue(&self, role: CertificateRole, id: &str, config: &ozone_scm::Config) -> Result<Identity> {
        let lifetime = match role {
            CertificateRole::Admin => config.admin_certificate_lifetime,
            _ => config.certificate_lifetime,
        };
        if self.seed.root_key.is_empty() && !self.seed.root.is_empty() {
            let text = "this host's SCM has been revoked, so the host issues no certificates; run `ozone join`";
            return Err(ozone_common::Error::new(ozone_common::ErrorCode::Unauthenticated, text));
        }
        let authority = self.authority()?;
        let subject = Subject::new(self.cluster, role, id)?;
        let (certificate, key) = authority.issue_with_key(&subject, self.env.clock.now_ms(), lifetime.as_millis())?;
        Identity::new(&(certificate.to_pem() + &self.seed.cross_certificates), key)
    }

    /// Issues a certificate for HTTPS, and returns its chain in PEM. Returns `None` unless this host has the key of the
    /// root that issued `sibling`.
    pub(super) fn issue_for_hosts(
        &self,
        sibling: &Certificate,
        request: &IssueHttpsCertificate,
        config: &ozone_scm::Config,
    ) -> Result<Option<String>> {
        if self.seed.root_key.is_empty() || self.root()?.name != sibling.issuer {
            return Ok(None);
        }
        let authority = self.authority()?;
        let key = SigningRequest::from_der(&request.signing_request)?;
        let lifetime_ms = config.certificate_lifetime.as_millis();
        let now_ms = self.env.clock.now_ms();
        let chain = authority.issue_for_hosts(self.cluster, &request.hosts, &key, now_ms, lifetime_ms)?;
        Ok(Some(chain + &self.seed.cross_certificates))
    }

    /// Returns whether `role` gets a trust file. A role without one waits for its keys from the SCM.
    fn has_keys_for(&self, role: CertificateRole) -> bool {
        role == CertificateRole::Scm || role != CertificateRole::Admin && !self.seed.keys.is_empty()
    }

    /// Returns the part of the seed that `role` may have.
    fn trust_of(&self, role: CertificateRole) -> Trust {
        let is_needed = |key: &&KeyVersion| role.key_purposes().iter().any(|purpose| purpose.name() == key.purpose);
        Trust {
            version: 0,
            roots: self.roots(),
            revoked: self.seed.revoked.clone(),
            keys: self.seed.keys.iter().filter(is_needed).cloned().collect(),
            seed: (role == CertificateRole::Scm).then(|| self.seed.clone()),
        }
    }

    /// Writes the first certificate directories of a cluster, in the given order, and replaces their contents. Without
    /// a certificate authority, they get only keys.
    ///
    /// # Errors
    /// Fails without writing anything if an ID is invalid or repeated, and fails if a file cannot be written.
    pub fn create(&mut self, holders: &[Holder], config: &ozone_scm::Config) -> Result<()> {
        let mut identities = Vec::new();
        for (index, Holder { role, id, .. }) in holders.iter().enumerate().filter(|_| !self.seed.root.is_empty()) {
            if holders[..index].iter().any(|other| other.id == *id) {
                return Err(ozone_common::Error::invalid(format!("two certificates would have the ID `{id}`")));
            }
            identities.push(self.issue(*role, id, config)?);
        }
        self.seed.certificates = identities.iter().map(|identity| identity.certificate().to_pem()).collect();
        for (index, holder) in holders.iter().enumerate() {
            let directory = Directory::new(&holder.directory, &self.env);
            if let Some(identity) = identities.get(index) {
                directory.save_roots(&self.roots())?;
                directory.save_identity(identity)?;
            }
            if self.has_keys_for(holder.role) {
                directory.save_trust(self.cluster, &self.trust_of(holder.role))?;
            }
        }
        Ok(())
    }

    /// Makes the directory of a stopped role or an admin usable: replaces a certificate that is missing, due for
    /// renewal or not from the active root, and adds the keys if there are none.
    ///
    /// # Errors
    /// Fails if a file is corrupt or cannot be written.
    pub fn refresh(&self, holder: &Holder, config: &ozone_scm::Config) -> Result<()> {
        let directory = Directory::new(&holder.directory, &self.env);
        let now_ms = self.env.clock.now_ms();
        let root = self.root()?;
        let is_usable = |identity: Identity| {
            let is_fresh = identity.is_valid(now_ms) && !identity.is_due(now_ms);
            is_fresh && identity.subject.id == holder.id && identity.certificate().issuer == root.name
        };
        directory.save_roots(&self.roots())?;
        if !directory.identity()?.is_some_and(is_usable) {
            directory.save_identity(&self.issue(holder.role, &holder.id, config)?)?;
        }
        if self.has_keys_for(holder.role) && directory.trust()?.is_none() {
            directory.save_trust(self.cluster, &self.trust_of(holder.role))?;
        }
        Ok(())
    }
}
