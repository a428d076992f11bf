//! The certificates of all roles of a host, and the admin's certificate that a manager keeps for the command line.

use std::path::{Path, PathBuf};

use ozone_client::proto::scm::v1::{JoinHostRequest, RoleRequest};
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::peer::ClusterSecret;
use ozone_common::{Error, Result};
use ozone_rpc::pki::{
    Certificate, CertificateRole, Fingerprint, JoinSecret, JoinToken, SigningRequest, Subject, files,
};

use super::directory::{Directory, TRUST};
use super::identity::Identity;
use super::join::{join_host, token_for};
use super::{Agent, Holder, Issuer};
use crate::known_managers::{self, KnownManagers};
use crate::{Role, Settings};

/// The subdirectory of `cluster.certificates` with an admin's certificate.
pub const ADMIN_DIRECTORY: &str = "admin";
/// The number of characters of the host's name that a certificate ID includes.
const HOST_LENGTH_MAX: usize = 96;
const SCM: Role = Role::Scm(1);

const fn is_scm(role: Role) -> bool {
    matches!(role, Role::Scm(_))
}

/// Returns whether `role` belongs to the host's second or third pair.
fn is_extra_manager(role: Role) -> bool {
    role.is_manager() && role.number() > 1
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
        self.settings.certificates_in(self.base, role)
    }

    fn directory(&self, role: Role) -> Directory {
        Directory::new(&self.path(role), self.env)
    }

    /// Returns the roles of the host, except for an OM and an SCM whose disk is not available.
    fn roles(&self) -> Vec<Role> {
        self.settings.roles().into_iter().filter(|role| self.settings.is_on_live_disk(*role, self.env)).collect()
    }

    /// Returns the directory with the newest seed among the host's SCMs, or else the one with the host's copy.
    fn seed_directory(&self) -> PathBuf {
        let scms = self.roles().into_iter().filter(|role| is_scm(*role) && self.settings.has_disks());
        // An SCM reports its own unreadable files, and the others can serve instead.
        let version = |role: Role| Some((self.directory(role).trust().ok()??.1.version, self.path(role)));
        let newest = scms.filter_map(version).max().map(|(_, path)| path);
        newest.or_else(|| self.settings.authority_directory()).unwrap_or_else(|| self.path(SCM))
    }

    /// Returns the cluster's certificate authority, if this host has the root's key.
    fn issuer(&self) -> Result<Option<Issuer>> {
        Issuer::load([self.seed_directory().as_path()], self.env)
    }

    /// Returns the cluster that the host's certificates belong to.
    pub(crate) fn cluster(&self) -> Result<ClusterId> {
        // The managers come last, because their disks may have failed.
        let mut identities = self.settings.roles().into_iter().rev().map(|role| self.directory(role).identity());
        let first = identities.find_map(Result::transpose).transpose()?;
        first.map(|identity| identity.subject.cluster).ok_or_else(|| Error::invalid("this host has no certificate"))
    }

    /// Returns each role of the host with its certificate.
    fn identities(&self) -> Result<Vec<(Role, Option<Identity>)>> {
        let load = |role| -> Result<_> { Ok((role, self.directory(role).identity()?)) };
        self.roles().into_iter().map(load).collect()
    }

    /// Returns the roles that have never had a certificate on this host, and that [`Self::provide`] is not for.
    pub(crate) fn missing(&self) -> Vec<Role> {
        let is_missing = |role: &Role| !self.env.disk.exists(&self.path(*role).join(files::IDENTITY));
        let (on_disks, others): (Vec<Role>, Vec<Role>) = self
            .settings
            .roles()
            .into_iter()
            .partition(|role| self.settings.disk_for(*role).is_some() || role.number() > 1);
        let mut missing: Vec<Role> = others.iter().copied().filter(is_missing).collect();
        if missing.len() == others.len() && on_disks.iter().all(|role| role.is_manager() || is_missing(role)) {
            missing.extend(on_disks.into_iter().filter(is_missing));
        }
        missing
    }

    /// Gives a role of a host with `cluster.disks` its first certificate: a datanode for a new disk, or a manager whose
    /// disk was replaced. A manager's host issues it, and on any other host a datanode asks the SCM for it.
    ///
    /// # Errors
    /// Fails if the host must join again, if no SCM responds, or if a file cannot be written.
    pub async fn provide(&self, role: Role) -> Result<()> {
        if self.env.disk.exists(&self.path(role).join(files::IDENTITY)) {
            return Ok(());
        }
        let id = self.id(role);
        let roles = self.settings.roles();
        let refuse = |cause: &str| Err(Error::invalid(format!("{} {cause}; run `ozone join`", role.name())));
        match self.issuer()?.filter(|_| roles.contains(&SCM)) {
            Some(issuer) if issuer.is_revoked(&id) => return refuse(&format!("had the revoked certificate ID `{id}`")),
            Some(issuer) => issuer.refresh(&self.holder(role, id), &self.settings.scm)?,
            None => {
                let now_ms = self.env.clock.now_ms();
                let sponsors = self.identities()?.into_iter().filter(|(role, _)| matches!(role, Role::Datanode(_)));
                let sponsors = sponsors.filter_map(|(role, it)| Some((it.filter(|it| it.is_valid(now_ms))?, role)));
                let sponsor = sponsors.min_by_key(|(identity, _)| identity.subject.id.len());
                let Some(((_, sponsor), suffix)) = sponsor.zip(self.datanode_suffix(role)) else {
                    return refuse("has no certificate");
                };
                super::sibling::enroll(&self.directory(role), sponsor, &suffix, self.settings, self.env).await?;
            }
        }
        tracing::info!(role = role.name(), "obtained a role's first certificate");
        known_managers::inherit(role, self.settings, self.env)
    }

    /// Checks that one of the disks of a reinstalled host has the root's key.
    pub(crate) fn require_root_key(&self) -> Result<()> {
        let text = "no disk of this host has the cluster's keys; mount a metadata disk, or run `ozone join`";
        self.issuer()?.map(drop).ok_or_else(|| Error::invalid(text))
    }

    /// Issues the certificates of a reinstalled host, with the root's key on one of its disks.
    pub(crate) async fn reissue(&self) -> Result<()> {
        self.require_root_key()?;
        for role in self.roles() {
            self.provide(role).await?;
        }
        self.refresh_admin()
    }

    /// Returns the start of a datanode's ID, which tells it from an earlier one with the same number.
    fn datanode_suffix(&self, role: Role) -> Option<String> {
        self.settings.datanode_id(role).map(|id| hex::encode(&id.as_bytes()[..4]))
    }

    /// Returns whether a role lacks a certificate that is valid now. An SCM replaces an invalid one by itself.
    ///
    /// # Errors
    /// Fails if a certificate is unreadable.
    pub fn needs_join(&self) -> Result<bool> {
        let now_ms = self.env.clock.now_ms();
        if !self.missing().is_empty() {
            return Ok(true);
        }
        for (role, identity) in self.identities()? {
            let Some(identity) = identity else { continue };
            let is_invalid = !is_scm(role) && !identity.is_valid(now_ms);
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
        Ok(is_complete_manager && self.issuer()?.is_some())
    }

    /// Returns whether every role trusts the root that `token` names.
    pub fn trusts_root_of(&self, token: &JoinToken) -> bool {
        let has_root = |roots: Vec<Certificate>| roots.iter().any(|root| root.fingerprint() == token.root);
        self.roles().into_iter().all(|role| self.directory(role).roots().is_ok_and(has_root))
    }

    /// Returns `ROLE-HOST`, with a suffix for the datanode of a disk, in the characters that a certificate ID may have.
    fn id(&self, role: Role) -> String {
        self.id_with(role, self.datanode_suffix(role))
    }

    fn id_with(&self, role: Role, suffix: Option<String>) -> String {
        let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        // A moved host keeps its IDs, because the SCM knows its datanodes and gateways by them.
        let first_name = self.settings.disk_layout.names().next().unwrap_or(&self.settings.cluster.host);
        let host = first_name.replace(|character| !is_allowed(character), "-");
        let host: String = host.chars().take(HOST_LENGTH_MAX).collect();
        let parts = [Some(role.name()), Some(host).filter(|host| !host.is_empty()), suffix];
        parts.into_iter().flatten().collect::<Vec<_>>().join("-")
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
        let existing = self.issuer()?;
        let mut issuer = existing.map_or_else(|| Issuer::generate(None, self.env), Ok)?;
        let admin = self.admin(admin);
        let others = self.settings.cluster.managers.len().saturating_sub(1);
        let token = (others > 0).then(|| issuer.first_token(others as u32, &admin.id)).transpose()?;
        self.create(&mut issuer, admin)?;
        self.refresh_admin()?;
        Ok((issuer.cluster, token))
    }

    /// Returns whether an SCM of this host has the cluster's keys.
    ///
    /// # Errors
    /// Fails if the SCM's seed is unreadable.
    pub fn has_seed(&self) -> Result<bool> {
        Ok(self.issuer()?.is_some())
    }

    /// Gives every role of a manager a certificate of the cluster that has used `secret`. Creates the certificate
    /// authority unless the host's SCM has one. An interrupted call can be repeated.
    ///
    /// # Errors
    /// Fails if the host has no SCM, if its certificates belong to another cluster or have lost their authority, or if a
    /// file cannot be written.
    pub fn migrate(&self, secret: &ClusterSecret, admin: Option<&str>) -> Result<()> {
        let roles = self.roles();
        let Some(scm) = roles.iter().copied().find(|role| is_scm(*role)) else {
            return Err(Error::invalid("this host has no SCM, or its disks are not mounted; migrate on a manager"));
        };
        let issuer = match self.issuer()? {
            Some(issuer) if issuer.cluster != secret.cluster => {
                let (path, found, wanted) = (self.base.display(), issuer.cluster, secret.cluster);
                return Err(Error::invalid(format!("`{path}` belongs to cluster {found}, but the secret to {wanted}")));
            }
            Some(issuer) => issuer,
            None => {
                if let Some(role) = roles.iter().find(|role| self.env.disk.exists(&self.path(**role).join(TRUST))) {
                    return Err(Error::invalid(format!(
                        "`{}` has keys of an earlier migration, but the SCM's directory has none; restore that directory",
                        self.path(*role).display()
                    )));
                }
                // ORDER: the seed comes first, so that a repeated call continues with the same keys.
                let mut issuer = Issuer::generate(Some(secret), self.env)?;
                issuer.create(&[self.admin(admin), self.holder(scm, self.id(scm))], &self.settings.scm)?;
                issuer
            }
        };
        for (role, identity) in self.identities()? {
            let id = identity.map_or_else(|| self.id(role), |identity| identity.subject.id);
            issuer.refresh(&self.holder(role, id), &self.settings.scm)?;
        }
        self.refresh_admin()
    }

    /// Issues the missing and invalid certificates with the root that is derived from `secret`. Issues none if the
    /// host's roles do not trust that root.
    pub(crate) fn issue_from_secret(&self, secret: &[u8]) -> Result<()> {
        let mut issuer = Issuer::derive(secret, self.env)?;
        let identities = self.identities()?;
        if identities.iter().all(|(_, identity)| identity.is_none()) {
            return self.create(&mut issuer, self.admin(None));
        }
        let root = issuer.root()?;
        let now_ms = self.env.clock.now_ms();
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
            let has_seed = is_scm(role) && directory.trust()?.is_some();
            match identity {
                Some(identity) if has_seed || !is_scm(role) && identity.is_valid(now_ms) => {}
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

    /// Returns the certificate IDs that `role` may have on this host. Its directory may be lost.
    pub(crate) fn ids(&self, role: Role) -> Vec<String> {
        let stored = self.directory(role).identity().ok().flatten().map(|identity| identity.subject.id);
        stored.filter(|id| *id != self.id(role)).into_iter().chain([self.id(role)]).collect()
    }

    /// Returns whether every role trusts the root of `token`, and has a valid certificate that it does not know to be
    /// revoked.
    ///
    /// # Errors
    /// Fails if a file is unreadable.
    pub fn has_joined(&self, token: &JoinToken) -> Result<bool> {
        let identities = self.identities()?;
        let now_ms = self.env.clock.now_ms();
        let are_valid = identities.iter().all(|(_, identity)| identity.as_ref().is_some_and(|it| it.is_valid(now_ms)));
        Ok(are_valid && self.known_revocations(&identities)?.is_empty() && self.trusts_root_of(token))
    }

    /// Returns the certificate IDs of the roles that have stored their own revocation, and therefore no longer serve.
    fn known_revocations(&self, identities: &[(Role, Option<Identity>)]) -> Result<Vec<String>> {
        let mut revoked = Vec::new();
        for (role, identity) in identities {
            let Some(Subject { id, .. }) = identity.as_ref().map(|identity| &identity.subject) else { continue };
            if self.directory(*role).trust()?.is_some_and(|(_, trust)| trust.revoked.contains(id)) {
                revoked.push(id.clone());
            }
        }
        Ok(revoked)
    }

    fn scm_addresses(&self) -> Vec<String> {
        self.roles().first().map(|role| self.settings.scm_addresses(*role)).unwrap_or_default()
    }

    /// Joins as [`Self::join`] does, with the token that `secret` stands for.
    ///
    /// # Errors
    /// Also fails if the SCM does not have the secret.
    pub async fn join_with_secret(&self, secret: &JoinSecret) -> Result<Vec<Role>> {
        let token = token_for(&self.scm_addresses(), secret, self.env).await?;
        self.join(&[], &token).await
    }

    /// Exchanges `token` for the certificates that are missing, invalid, revoked or from a retired root, and returns
    /// their roles. `addresses` are those of SCMs; if there are none, the settings provide them.
    ///
    /// # Errors
    /// Fails without changing a certificate if the SCM refuses the token, or if the host belongs to another cluster.
    pub async fn join(&self, addresses: &[String], token: &JoinToken) -> Result<Vec<Role>> {
        let identities = self.identities()?;
        let configured = self.scm_addresses();
        let addresses = if addresses.is_empty() { configured.as_slice() } else { addresses };
        let held_ids = identities.iter().flat_map(|(role, identity)| match identity {
            Some(identity) => Some(identity.subject.id.clone()),
            None => is_extra_manager(*role).then(|| self.id(*role)),
        });
        let held_ids = held_ids.collect();
        let mut described = join_host(addresses, token, JoinHostRequest { held_ids, ..Default::default() }).await?;
        // An SCM that was restored from a backup lacks the later revocations.
        described.revoked_ids.extend(self.known_revocations(&identities)?);
        let roots = Certificate::from_pem(&described.roots)?;
        let now_ms = self.env.clock.now_ms();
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
            if described.revoked_ids.contains(&identity.subject.id) {
                pending.push((role, None));
            } else if !identity.is_valid(now_ms) || !roots.iter().any(|root| root.name == identity.certificate().issuer)
            {
                pending.push((role, Some(identity.subject.id)));
            }
        }
        // One use of a token yields one OM and one SCM. The host issues the certificates of its other pairs, unless they
        // were revoked.
        let mut revoked: Vec<_> = pending.extract_if(.., |(role, _)| is_extra_manager(*role)).collect();
        revoked
            .retain(|(role, id)| id.is_none() && self.ids(*role).iter().any(|id| described.revoked_ids.contains(id)));
        let mut requests = vec![pending];
        for pair in self.settings.extra_pairs() {
            let roles: Vec<_> = revoked.extract_if(.., |(role, _)| role.number() == pair).collect();
            // The groups may need the files of a pair that is still a member. A pair leaves the SCM's group last.
            if described.scm_members.contains(&self.settings.for_role(Role::Scm(pair)).scm.advertised_address()) {
                requests.push(roles);
            } else if !roles.is_empty() {
                self.settings.retire_pair(pair, self.env).map_err(|error| Error::internal(error.to_string()))?;
            }
        }
        let mut joined = Vec::new();
        for roles in requests.into_iter().filter(|roles| !roles.is_empty()) {
            joined.extend(self.enroll(addresses, token, roles).await?);
        }
        known_managers::introduce(&described.scm_members, self.settings, self.env)?;
        Ok(joined)
    }

    /// Obtains and stores a certificate for each role, under its earlier ID if it has one.
    async fn enroll(
        &self,
        addresses: &[String],
        token: &JoinToken,
        roles: Vec<(Role, Option<String>)>,
    ) -> Result<Vec<Role>> {
        let mut requests = Vec::new();
        let mut keys = Vec::new();
        for (role, id) in roles {
            let key = self.directory(role).join_key()?;
            let signing_request = key.signing_request()?;
            // The suffix distinguishes a wiped host from its earlier self, and is the same in a retry.
            let suffix = Fingerprint::of(SigningRequest::from_der(&signing_request)?.public_key());
            let id = id.unwrap_or_else(|| self.id_with(role, Some(hex::encode(&suffix.0[..4]))));
            requests.push(RoleRequest { signing_request: signing_request.into(), role: role.command().to_owned(), id });
            keys.push((role, key));
        }
        let host = self.settings.cluster.host.clone();
        let clock_ms = self.env.clock.now_ms();
        let request = JoinHostRequest { roles: requests, clock_ms, host, ..Default::default() };
        let joined = join_host(addresses, token, request).await?;
        let mut roles = Vec::new();
        for ((role, key), issued) in keys.into_iter().zip(joined.certificates) {
            self.directory(role).finish_join(&issued.roots, &Identity::new(&issued.chain, key)?)?;
            roles.push(role);
        }
        Ok(roles)
    }

    /// On a manager, fetches the SCM's seed if it is missing or outdated, and then issues the admin's certificate.
    ///
    /// # Errors
    /// Fails if the SCM's certificate is not valid, or if no SCM responds.
    pub async fn fetch_admin(&self) -> Result<()> {
        if self.roles().contains(&SCM) {
            let settings = KnownManagers::load(SCM, self.settings, self.env).with_stored_scms(SCM, self.settings);
            let mut agent = Agent::start(SCM, &settings, &self.path(SCM), None, self.env).await?;
            // A kept disk can have the key of a root that was retired while the host was away.
            let root = self.issuer()?.map(|issuer| issuer.root()).transpose()?.map(|root| root.fingerprint());
            let trusted = self.directory(SCM).roots()?;
            if root.is_some_and(|root| trusted.iter().all(|other| other.fingerprint() != root)) {
                agent.wait_for_keys().await?;
            }
        }
        self.refresh_admin()
    }

    /// On a manager, renews the admin's certificate if it is due, and updates the users' copy of the roots. This grants
    /// nothing new, because the owner of the SCM's directory has the root's key.
    ///
    /// # Errors
    /// Fails if a file is corrupt or cannot be written.
    pub fn refresh_admin(&self) -> Result<()> {
        let Some(issuer) = self.issuer()? else { return Ok(()) };
        let current = Directory::new(&self.base.join(ADMIN_DIRECTORY), self.env).identity()?;
        let admin = self.admin(current.as_ref().map(|identity| identity.subject.id.as_str()));
        issuer.refresh(&admin, &self.settings.scm)?;
        Directory::new(self.base, self.env).save_roots(&issuer.client_roots()?)?;
        self.copy_seed()
    }

    /// Keeps a copy of the seed in `cluster.certificates` if the first SCM is on one of `cluster.disks`, so that the host
    /// can still issue certificates after it has lost its last SCM's disk.
    fn copy_seed(&self) -> Result<()> {
        let Some(copy) = self.settings.authority_directory().filter(|copy| *copy != self.path(SCM)) else {
            return Ok(());
        };
        let copy = Directory::new(&copy, self.env);
        let seed = Directory::new(&self.seed_directory(), self.env).trust()?;
        match seed.filter(|seed| !copy.trust().is_ok_and(|stored| stored.as_ref() == Some(seed))) {
            Some((cluster, trust)) => copy.save_trust(cluster, &trust),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::ManualClock;

    use super::*;
    use crate::certificates::fallback::Fallback;

    fn replace_as_each_role(host: &HostCertificates<'_>) -> Result<()> {
        for (role, identity) in host.identities()?.into_iter().filter(|(role, _)| !is_scm(*role)) {
            Fallback::new(&host.directory(role), host.settings, host.env).find(&identity.unwrap().subject)?;
        }
        host.refresh_admin()
    }

    #[test]
    fn a_role_knows_only_the_revocation_that_it_has_stored_itself() {
        let (directory, env, mut settings) = (tempfile::tempdir().unwrap(), Env::system(), Settings::default());
        settings.cluster.certificates = Some(directory.path().to_owned());
        let certificates = HostCertificates::new(&settings, &env).unwrap();
        certificates.issue_from_secret(b"a bootstrap secret").unwrap();
        let (cluster, mut trust) = certificates.directory(SCM).trust().unwrap().unwrap();
        trust.revoked = [SCM, Role::S3g].map(|role| certificates.id(role)).to_vec();
        certificates.directory(Role::S3g).save_trust(cluster, &trust).unwrap();
        let known = certificates.known_revocations(&certificates.identities().unwrap()).unwrap();
        assert_eq!(known, [certificates.id(Role::S3g)]);
    }

    #[test]
    fn a_migration_resumes_with_the_same_keys_and_never_replaces_them() {
        let (directory, env, mut settings) = (tempfile::tempdir().unwrap(), Env::system(), Settings::default());
        settings.cluster.certificates = Some(directory.path().to_owned());
        let (certificates, secret) = (HostCertificates::new(&settings, &env).unwrap(), crate::new_secret(&env));
        let trust = || certificates.directory(Role::S3g).trust().unwrap().unwrap();
        certificates.migrate(&secret, None).unwrap();
        let (cluster, first) = trust();
        assert!(cluster == secret.cluster && first.keys.iter().any(|key| key.id == 0));

        env.disk.remove_dir_all(&certificates.path(Role::S3g)).unwrap();
        certificates.migrate(&secret, None).unwrap();
        assert!(!certificates.needs_join().unwrap());
        let error = certificates.migrate(&crate::new_secret(&env), None).unwrap_err();
        assert!(error.message.contains("belongs to cluster"), "{error}");
        env.disk.remove_dir_all(&certificates.path(SCM)).unwrap();
        let error = certificates.migrate(&secret, None).unwrap_err();
        assert!(error.message.contains("an earlier migration"), "{error}");
        assert_eq!(trust(), (cluster, first));
    }

    #[test]
    fn a_host_with_the_roots_key_replaces_its_invalid_certificates() {
        const SECRET: &[u8] = b"a bootstrap secret";
        let replacements: [fn(&HostCertificates<'_>) -> Result<()>; 2] =
            [replace_as_each_role, |certificates| certificates.renew_from_secret(SECRET)];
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
