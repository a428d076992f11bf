//! The certificates of all roles of a host, and the admin's certificate that a manager keeps for the command line.

use std::path::{Path, PathBuf};

use ozone_client::proto::scm::v1::RoleRequest;
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::{Error, Result};
use ozone_rpc::pki::{Certificate, CertificateRole, Fingerprint, JoinToken, SigningRequest, Subject, files};

use super::directory::Directory;
use super::identity::Identity;
use super::join::join_host;
use super::{Agent, Holder, Issuer};
use crate::{Role, Settings};

/// The subdirectory of `cluster.certificates` with an admin's certificate.
pub const ADMIN_DIRECTORY: &str = "admin";
/// The number of characters of the host's name that a certificate ID includes.
const HOST_LENGTH_MAX: usize = 96;
const SCM: Role = Role::Scm(1);

/// Returns the hosts of the managers of the cluster that `token` belongs to. The token is not used up.
///
/// # Errors
/// Fails if no SCM at `addresses` accepts the token.
pub async fn find_managers(addresses: &[String], token: &JoinToken) -> Result<Vec<String>> {
    let members = join_host(addresses, token, Vec::new(), 0).await?.scm_addresses;
    let host = |address: &String| {
        address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host).trim_matches(['[', ']']).to_owned()
    };
    Ok(if members.is_empty() { addresses } else { &members }.iter().map(host).collect())
}

/// The certificate directories of the roles of this host. All methods block on disk I/O.
pub struct HostCertificates<'a> {
    settings: &'a Settings,
    base: &'a Path,
    env: &'a Env,
}

impl<'a> HostCertificates<'a> {
    /// Returns `None` unless the roles use certificates that the cluster's own authority issues.
    pub fn new(settings: &'a Settings, env: &'a Env) -> Option<Self> {
        let base = settings.cluster.certificates.as_deref().filter(|_| settings.cluster.ca_file.is_none())?;
        Some(Self { settings, base, env })
    }

    fn path(&self, role: Role) -> PathBuf {
        self.base.join(role.command())
    }

    fn directory(&self, role: Role) -> Directory {
        Directory::new(&self.path(role), self.env)
    }

    /// Returns each role of the host with its certificate.
    fn identities(&self) -> Result<Vec<(Role, Option<Identity>)>> {
        let load = |role| -> Result<_> { Ok((role, self.directory(role).identity()?)) };
        self.settings.roles().into_iter().map(load).collect()
    }

    /// Returns the roles that have never had a certificate on this host.
    pub(crate) fn missing(&self) -> Vec<Role> {
        let is_missing = |role: &Role| !self.env.disk.exists(&self.path(*role).join(files::IDENTITY));
        self.settings.roles().into_iter().filter(is_missing).collect()
    }

    /// Returns whether a role lacks a certificate that is valid now. An SCM replaces an invalid one by itself.
    ///
    /// # Errors
    /// Fails if a certificate is unreadable.
    pub fn needs_join(&self) -> Result<bool> {
        let now_ms = self.env.clock.now_ms();
        for (role, identity) in self.identities()? {
            let Some(identity) = identity else { return Ok(true) };
            let is_invalid = role != SCM && !identity.is_valid(now_ms);
            if is_invalid && self.directory(role).previous_identity(&identity.subject, now_ms)?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the roles replace their invalid certificates by themselves, because the host has the root's key.
    ///
    /// # Errors
    /// Fails if the SCM's seed is unreadable.
    pub fn renews_itself(&self) -> Result<bool> {
        let is_complete_manager = self.settings.roles().contains(&SCM) && self.missing().is_empty();
        Ok(is_complete_manager && Issuer::load([self.path(SCM).as_path()], self.env)?.is_some())
    }

    /// Returns whether every role trusts the root that `token` names.
    pub fn trusts_root_of(&self, token: &JoinToken) -> bool {
        let has_root = |roots: Vec<Certificate>| roots.iter().any(|root| root.fingerprint() == token.root);
        self.settings.roles().into_iter().all(|role| self.directory(role).roots().is_ok_and(has_root))
    }

    /// Returns `ROLE-HOST`, in the characters that a certificate ID may have.
    fn id(&self, role: Role) -> String {
        let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        let host = self.settings.cluster.host.replace(|character| !is_allowed(character), "-");
        let host: String = host.chars().take(HOST_LENGTH_MAX).collect();
        if host.is_empty() { role.command().to_owned() } else { format!("{}-{host}", role.command()) }
    }

    fn holder(&self, role: Role, id: String) -> Holder {
        Holder { directory: self.path(role), role: role.certificate_role(), id }
    }

    fn admin(&self, name: Option<&str>) -> Holder {
        let id = name.or(self.settings.scm.admins.first().map(String::as_str)).unwrap_or("root").to_owned();
        Holder { directory: self.base.join(ADMIN_DIRECTORY), role: CertificateRole::Admin, id }
    }

    /// Writes the first certificates of the host's roles and of a manager's admin.
    fn create(&self, issuer: &mut Issuer, admin: Holder) -> Result<()> {
        let roles = self.settings.roles();
        let holders = roles.iter().rev().map(|role| self.holder(*role, self.id(*role)));
        // ORDER: the SCM comes last, because its seed marks the certificates as created.
        let holders: Vec<Holder> = roles.contains(&SCM).then_some(admin).into_iter().chain(holders).collect();
        issuer.create(&holders, &self.settings.scm)
    }

    /// Checks that `admin` can be the name in the first admin's certificate.
    pub(crate) fn check_admin(&self, admin: Option<&str>) -> Result<()> {
        Subject::new(ClusterId::from_bytes([0; 16]), CertificateRole::Admin, &self.admin(admin).id).map(drop)
    }

    /// Creates a certificate authority and this host's certificates. Returns the cluster's ID, and a token for the
    /// other managers if there are any. The authority of an interrupted attempt is kept.
    pub(crate) fn found(&self, admin: Option<&str>) -> Result<(ClusterId, Option<JoinToken>)> {
        let existing = Issuer::load([self.path(SCM).as_path()], self.env)?;
        let mut issuer = existing.map_or_else(|| Issuer::generate(None, self.env), Ok)?;
        let (admin, others) = (self.admin(admin), self.settings.cluster.managers.len().saturating_sub(1));
        let token = (others > 0).then(|| issuer.first_token(others as u32, &admin.id)).transpose()?;
        self.create(&mut issuer, admin)?;
        self.refresh_admin()?;
        Ok((issuer.cluster, token))
    }

    /// Issues the missing and invalid certificates with the root that is derived from `secret`. Issues none if the
    /// host's roles do not trust that root.
    pub(crate) fn issue_from_secret(&self, secret: &[u8]) -> Result<()> {
        let (mut issuer, identities) = (Issuer::derive(secret, self.env)?, self.identities()?);
        if identities.iter().all(|(_, identity)| identity.is_none()) {
            return self.create(&mut issuer, self.admin(None));
        }
        let (root, now_ms) = (issuer.root()?, self.env.clock.now_ms());
        for (role, _) in identities.iter().filter(|(_, identity)| identity.is_some()) {
            if !self.directory(*role).roots()?.iter().any(|trusted| trusted.public_key == root.public_key) {
                tracing::warn!(
                    "the bootstrap secret does not match the cluster's root certificate, because one of them was \
                     replaced; a host without a certificate needs a join token"
                );
                return Ok(());
            }
        }
        for (role, identity) in identities {
            let directory = self.directory(role);
            // An SCM renews by itself, from its seed.
            let has_seed = role == SCM && directory.trust()?.is_some();
            match identity {
                Some(identity) if has_seed || role != SCM && identity.is_valid(now_ms) => {}
                Some(identity) => issuer.refresh(&self.holder(role, identity.subject.id), &self.settings.scm)?,
                None => issuer.refresh(&self.holder(role, self.id(role)), &self.settings.scm)?,
            }
        }
        Ok(())
    }

    /// Replaces invalid certificates with the root that is derived from `secret`. Running roles then load them.
    ///
    /// # Errors
    /// Fails if a file is corrupt or cannot be written.
    pub fn renew_from_secret(&self, secret: &[u8]) -> Result<()> {
        if self.missing().is_empty() && self.needs_join()? { self.issue_from_secret(secret) } else { Ok(()) }
    }

    /// Replaces the certificates that have expired or are not valid yet, with the root's key in the directory of this
    /// host's SCM, if it has one. Each role also does this by itself.
    ///
    /// # Errors
    /// Fails if a file is corrupt or cannot be written.
    pub fn replace_expired(&self) -> Result<()> {
        let Some(issuer) = Issuer::load([self.path(SCM).as_path()], self.env)? else { return Ok(()) };
        let now_ms = self.env.clock.now_ms();
        for (role, identity) in self.identities()? {
            if let Some(identity) = identity.filter(|identity| role != SCM && !identity.is_valid(now_ms)) {
                issuer.refresh(&self.holder(role, identity.subject.id), &self.settings.scm)?;
            }
        }
        self.refresh_admin()
    }

    /// Returns whether every role has a valid certificate and trusts the root of `token`.
    fn has_joined(&self, identities: &[(Role, Option<Identity>)], token: &JoinToken) -> bool {
        let now_ms = self.env.clock.now_ms();
        let is_valid = |identity: &Option<Identity>| identity.as_ref().is_some_and(|it| it.is_valid(now_ms));
        identities.iter().all(|(_, identity)| is_valid(identity)) && self.trusts_root_of(token)
    }

    /// Exchanges `token` for the certificates that are missing, invalid or from a retired root, and returns their
    /// roles. `addresses` are those of SCMs; if there are none, the settings provide them.
    ///
    /// # Errors
    /// Fails without changing a certificate if the SCM refuses the token, or if the host belongs to another cluster.
    pub async fn join(&self, addresses: &[String], token: &JoinToken) -> Result<Vec<Role>> {
        let identities = self.identities()?;
        if self.has_joined(&identities, token) {
            return Ok(Vec::new());
        }
        let configured = identities.first().map(|(role, _)| self.settings.scm_addresses(*role)).unwrap_or_default();
        let addresses = if addresses.is_empty() { configured.as_slice() } else { addresses };
        let described = join_host(addresses, token, Vec::new(), 0).await?;
        let (roots, now_ms) = (Certificate::from_pem(&described.roots)?, self.env.clock.now_ms());
        let mut pending = Vec::new();
        for (role, identity) in identities {
            let Some(identity) = identity else {
                pending.push((role, None));
                continue;
            };
            if identity.subject.cluster.to_string() != described.cluster {
                return Err(Error::invalid(format!(
                    "`{}` belongs to cluster {}, but the token is for cluster {}; to move this host, first move its \
                     certificates and all its data directories away",
                    self.path(role).display(),
                    identity.subject.cluster,
                    described.cluster
                )));
            }
            if !identity.is_valid(now_ms) || !roots.iter().any(|root| root.name == identity.certificate().issuer) {
                pending.push((role, Some(identity.subject.id)));
            }
        }
        self.enroll(addresses, token, pending).await
    }

    /// Obtains and stores a certificate for each role, under its earlier ID if it has one.
    async fn enroll(
        &self,
        addresses: &[String],
        token: &JoinToken,
        roles: Vec<(Role, Option<String>)>,
    ) -> Result<Vec<Role>> {
        let (mut requests, mut keys) = (Vec::new(), Vec::new());
        for (role, id) in roles {
            let key = self.directory(role).join_key()?;
            let signing_request = key.signing_request()?;
            // The suffix distinguishes a wiped host from its earlier self, and is the same in a retry.
            let suffix = Fingerprint::of(SigningRequest::from_der(&signing_request)?.public_key());
            let id = id.unwrap_or_else(|| format!("{}-{}", self.id(role), hex::encode(&suffix.0[..4])));
            requests.push(RoleRequest { signing_request: signing_request.into(), role: role.command().to_owned(), id });
            keys.push((role, key));
        }
        let joined = join_host(addresses, token, requests, self.env.clock.now_ms()).await?;
        let mut roles = Vec::new();
        for ((role, key), issued) in keys.into_iter().zip(joined.certificates) {
            self.directory(role).finish_join(&issued.roots, &Identity::new(&issued.chain, key)?)?;
            roles.push(role);
        }
        Ok(roles)
    }

    /// On a manager, fetches the SCM's seed if it is missing, and then issues the admin's certificate.
    ///
    /// # Errors
    /// Fails if the SCM's certificate is not valid, or if no SCM responds.
    pub async fn fetch_admin(&self) -> Result<()> {
        if self.settings.roles().contains(&SCM) && self.directory(SCM).trust()?.is_none() {
            Agent::start(SCM, self.settings, &self.path(SCM), None, self.env).await?;
        }
        self.refresh_admin()
    }

    /// On a manager, renews the admin's certificate if it is due, and updates the users' copy of the roots. This grants
    /// nothing new, because the owner of the SCM's directory has the root's key.
    ///
    /// # Errors
    /// Fails if a file is corrupt or cannot be written.
    pub fn refresh_admin(&self) -> Result<()> {
        let Some(issuer) = Issuer::load([self.path(SCM).as_path()], self.env)? else { return Ok(()) };
        let current = Directory::new(&self.base.join(ADMIN_DIRECTORY), self.env).identity()?;
        let admin = self.admin(current.as_ref().map(|identity| identity.subject.id.as_str()));
        issuer.refresh(&admin, &self.settings.scm)?;
        Directory::new(self.base, self.env).save_roots(&issuer.roots())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::ManualClock;

    use super::*;

    #[test]
    fn a_host_with_the_roots_key_replaces_its_invalid_certificates() {
        const SECRET: &[u8] = b"a bootstrap secret";
        let replacements: [fn(&HostCertificates<'_>) -> Result<()>; 2] =
            [|certificates| certificates.replace_expired(), |certificates| certificates.renew_from_secret(SECRET)];
        for replace in replacements {
            let (directory, env, mut settings) = (tempfile::tempdir().unwrap(), Env::system(), Settings::default());
            settings.cluster.certificates = Some(directory.path().to_owned());
            let certificates = HostCertificates::new(&settings, &env).unwrap();
            assert!(!certificates.renews_itself().unwrap());
            certificates.issue_from_secret(SECRET).unwrap();
            let (now_ms, jump_ms) = (env.clock.now_ms(), 2 * settings.scm.certificate_lifetime.as_millis());
            for clock_ms in [now_ms + jump_ms, now_ms, now_ms - jump_ms, now_ms] {
                let env = Env { clock: Arc::new(ManualClock::at(clock_ms)), ..env.clone() };
                let certificates = HostCertificates::new(&settings, &env).unwrap();
                assert!(certificates.needs_join().unwrap() && certificates.renews_itself().unwrap());
                replace(&certificates).unwrap();
                assert!(!certificates.needs_join().unwrap());
            }
        }
    }
}
