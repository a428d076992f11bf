//! Replaces the SCM's seed after the certificate directories of all SCMs were lost (docs/operations/recovery.md).
//!
//! The other roles of the host have the cluster's keys and revocations, but not the root's private key. The new seed
//! therefore has a new root, and every role needs a new certificate.

use std::cmp::Reverse;
use std::path::Path;

use ozone_client::proto::scm::v1::{AuthoritySeed, KeyVersion, Trust};
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::keyring::Purpose;
use ozone_common::{Error, Result};
use ozone_rpc::pki::{CertificateRole, files};

use super::directory::{Directory, TRUST};
use super::{ADMIN_DIRECTORY, Holder, Issuer};
use crate::{Role, Settings};

const SCM: Role = Role::Scm(1);
const OTHER_ROLES: [Role; 5] = [Role::Om(1), Role::Datanode(1), Role::S3g, Role::Httpfs, Role::Console];

/// A seed that was assembled from the trust files of a host. All methods block on disk I/O.
pub(crate) struct Reseed<'a> {
    settings: &'a Settings,
    base: &'a Path,
    env: &'a Env,
    cluster: ClusterId,
    seed: AuthoritySeed,
    /// The roles other than the SCM that have a trust file.
    roles: Vec<Role>,
}

impl<'a> Reseed<'a> {
    /// Assembles the seed without changing anything. Returns `None` if the SCM has its seed, or needs none.
    pub fn plan(scm: Role, settings: &'a Settings, env: &'a Env) -> Result<Option<Self>> {
        let Some(base) = settings.cluster.certificates.as_deref() else { return Ok(None) };
        let trust_of = |role: Role| Directory::new(&settings.certificates_in(base, role), env).trust();
        if trust_of(scm)?.is_some_and(|(_, trust)| trust.seed.is_some()) {
            return Ok(None);
        }
        if settings.disk_for(scm).is_some() || scm != SCM {
            let text = "this SCM has no keys; start the host once, which copies them from its other disks";
            return Err(Error::invalid(format!("{text}, or restore a backup")));
        }
        let mut roles = Vec::new();
        let mut stored = Vec::new();
        for role in OTHER_ROLES.into_iter().flat_map(|role| settings.instances(role)) {
            if let Some(found) = trust_of(role)? {
                roles.push(role);
                stored.push(found);
            }
        }
        let refuse = |reason: &str| {
            Error::invalid(format!(
                "the SCM's keys in `{}` are lost, and {reason}; rebuild on a host that has an SCM's or an OM's \
                 certificate directory, or restore a backup",
                base.display()
            ))
        };
        let cluster = stored.first().map(|(cluster, _)| *cluster).ok_or_else(|| refuse("no other role has keys"))?;
        if stored.iter().any(|(other, _)| *other != cluster) {
            return Err(refuse("the other roles belong to different clusters"));
        }
        let seed = merge(stored.into_iter().map(|(_, trust)| trust).collect());
        let is_missing = |purpose: &Purpose| !seed.keys.iter().any(|key| key.purpose == purpose.name());
        if let Some(purpose) =
            Purpose::ALL.into_iter().filter(is_missing).find(|purpose| purpose.protects_stored_data())
        {
            return Err(refuse(&format!("no other role has the {purpose} keys, without which stored data is lost")));
        }
        Ok(Some(Self { settings, base, env, cluster, seed, roles }))
    }

    /// Returns whether the cluster gets a new root, because it does not use the site's own PKI.
    pub fn replaces_root(&self) -> bool {
        self.settings.cluster.ca_file.is_none()
    }

    /// Writes the seed and the host's new certificates. The earlier files are kept in the directory `aside`.
    pub fn apply(self, aside: &str) -> Result<()> {
        let mut holders = Vec::new();
        if self.replaces_root() {
            let name = self.settings.scm.admins.first().map_or("root", String::as_str);
            holders.push(self.holder(ADMIN_DIRECTORY, CertificateRole::Admin, name)?);
        }
        // ORDER: the SCM comes last, because its seed marks the work as complete.
        for role in self.roles.iter().filter(|_| self.replaces_root()).chain(&[SCM]) {
            holders.push(self.holder(&role.name(), role.certificate_role(), "")?);
        }
        let aside = self.base.join(aside);
        for Holder { directory, .. } in &holders {
            self.keep_copy(directory, &aside.join(directory.file_name().unwrap_or_default())).map_err(|error| {
                Error::internal(format!("failed to keep a copy of `{}`: {error}", directory.display()))
            })?;
        }
        let mut issuer = Issuer::resume(self.cluster, self.seed.clone(), self.replaces_root(), self.env)?;
        if self.replaces_root() {
            Directory::new(self.base, self.env).save_roots(&issuer.roots())?;
        }
        issuer.create(&holders, &self.settings.scm)
    }

    /// Returns the holder of a subdirectory. It keeps its ID, or else gets `name`, unless that ID is revoked or empty.
    fn holder(&self, subdirectory: &str, role: CertificateRole, name: &str) -> Result<Holder> {
        let directory = self.base.join(subdirectory);
        let current = Directory::new(&directory, self.env).identity()?.map(|identity| identity.subject.id);
        let id = Some(current.unwrap_or_else(|| name.to_owned()))
            .filter(|id| !id.is_empty() && !self.seed.revoked.contains(id));
        let id = id.unwrap_or_else(|| format!("{subdirectory}-{:016x}", self.env.rng.next_u64()));
        Ok(Holder { directory, role, id })
    }

    /// Links the files of a certificate directory into `to`. They keep their contents, because a rename replaces them.
    fn keep_copy(&self, from: &Path, to: &Path) -> std::io::Result<()> {
        let disk = &self.env.disk;
        for name in [files::ROOTS, files::IDENTITY, TRUST].into_iter().filter(|name| disk.exists(&from.join(name))) {
            disk.create_dir_all(to)?;
            disk.link(&from.join(name), &to.join(name))?;
            disk.sync_dir(to)?;
        }
        Ok(())
    }
}

/// Returns all keys and revocations of `trusts`. The newest trust that has a purpose decides which key is current.
fn merge(mut trusts: Vec<Trust>) -> AuthoritySeed {
    trusts.sort_by_key(|trust| Reverse(trust.version));
    let mut seed = AuthoritySeed::default();
    for trust in trusts {
        let known = seed.keys.clone();
        for key in trust.keys {
            let versions = || known.iter().filter(|other| other.purpose == key.purpose);
            // An older trust may still have a signing key that was dropped after a theft.
            let is_permanent = key.purpose.parse().is_ok_and(Purpose::protects_stored_data);
            if versions().next().is_none() {
                seed.keys.push(key);
            } else if is_permanent && versions().all(|other| other.id != key.id) {
                seed.keys.push(KeyVersion { current: false, ..key });
            }
        }
        seed.revoked.extend(trust.revoked);
    }
    seed.revoked.sort_unstable();
    seed.revoked.dedup();
    seed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trust(version: u64, keys: &[(&str, u32, bool)], revoked: &str) -> Trust {
        let key = |(purpose, id, current): &(&str, u32, bool)| KeyVersion {
            purpose: (*purpose).to_owned(),
            id: *id,
            secret: vec![0; 32].into(),
            current: *current,
        };
        Trust { version, keys: keys.iter().map(key).collect(), revoked: vec![revoked.to_owned()], ..Trust::default() }
    }

    #[test]
    fn the_seed_has_every_data_key_and_revocation_and_only_the_newest_signing_keys() {
        let older = trust(1, &[("object-encryption", 1, true), ("session", 2, true), ("hdfs-token", 3, true)], "dn1");
        let newer = trust(2, &[("object-encryption", 4, true), ("session", 5, true)], "dn2");
        let seed = merge(vec![older, newer]);
        let keys: Vec<(u32, bool)> = seed.keys.iter().map(|key| (key.id, key.current)).collect();
        assert_eq!(keys, [(4, true), (5, true), (1, false), (3, true)]);
        assert_eq!(seed.revoked, ["dn1", "dn2"]);
    }
}
