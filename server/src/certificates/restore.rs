//! Recreates a host's certificate directories from the SCM's trust in a backup.

use std::path::PathBuf;

use ozone_client::proto::scm::v1::{AuthoritySeed, KeyVersion, Trust};
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::keyring::Purpose;
use ozone_common::{Error, Result};
use ozone_rpc::pki::CertificateRole;
use prost::Message;

use super::directory::{Directory, TRUST};
use super::identity::Identity;
use super::{ADMIN_DIRECTORY, Holder, Issuer, trust};
use crate::{Role, Settings};

const SCM: Role = Role::Scm(1);

/// The changes that a restore makes to the certificate directories.
pub(crate) struct RestoredCertificates {
    cluster: ClusterId,
    /// The SCM's trust, with the keys and revocations of the backup and of all roles of the host.
    merged: Trust,
    /// The SCM's directory, if its trust file is missing or lacks something.
    scm: Option<Directory>,
    /// The roles and the admin that have no valid certificate.
    holders: Vec<Holder>,
    env: Env,
}

/// Adds the revocations of `other`, and its keys that protect stored data, to the seed of `merged`.
fn merge(merged: &mut Trust, other: &Trust) {
    let keys = [other.keys.clone(), other.seed.iter().flat_map(|seed| seed.keys.clone()).collect()].concat();
    let seed = Some(AuthoritySeed { keys, ..AuthoritySeed::default() });
    trust::keep_data_keys(merged, &Trust { seed, ..Trust::default() });
    let revoked = &mut merged.seed.get_or_insert_default().revoked;
    let known: std::collections::BTreeSet<String> = revoked.iter().cloned().collect();
    revoked.extend(other.revoked.iter().filter(|id| !known.contains(*id)).cloned());
}

/// Returns the versions of a purpose's key in `trust`.
fn versions(trust: &Trust, purpose: Purpose) -> Vec<KeyVersion> {
    let keys = trust.seed.as_ref().map_or(&trust.keys, |seed| &seed.keys);
    keys.iter().filter(|key| key.purpose == purpose.name()).cloned().collect()
}

/// Gives the seed of `merged` the keys of the newest of the host's `stored` trusts, for each purpose. If none is as new
/// as the backup, the backup's keys may have been stolen and replaced since, so the purpose gets a new key. Other
/// versions are dropped, unless they protect stored data.
fn use_newest_keys(merged: &mut Trust, stored: &[Trust], backup: &Trust, env: &Env) {
    for purpose in Purpose::ALL {
        let knows = |trust: &&Trust| trust.version >= backup.version && !versions(trust, purpose).is_empty();
        let newest = match stored.iter().rev().filter(knows).max_by_key(|trust| trust.version) {
            Some(trust) => {
                merged.version = merged.version.max(trust.version);
                versions(trust, purpose)
            }
            None => {
                let mut secret = vec![0; 32];
                env.rng.fill(&mut secret);
                let id = (env.rng.next_u64() as u32).max(1);
                vec![KeyVersion { purpose: purpose.name().to_owned(), id, secret: secret.into(), current: true }]
            }
        };
        let mut others = versions(merged, purpose);
        if others == newest {
            continue;
        }
        others.retain(|key| purpose.protects_stored_data() && newest.iter().all(|new| new.id != key.id));
        let keys = &mut merged.seed.get_or_insert_default().keys;
        keys.retain(|key| key.purpose != purpose.name());
        keys.extend(others.into_iter().map(|key| KeyVersion { current: false, ..key }).chain(newest));
    }
}

impl RestoredCertificates {
    /// Reads the host's directories, and changes nothing. `backup` is the encoded trust, which a backup from before the
    /// migration to certificates lacks. `roles` are those that need a certificate.
    pub fn plan(
        settings: &Settings,
        cluster: ClusterId,
        backup: Option<&[u8]>,
        roles: &[Role],
        env: &Env,
    ) -> Result<Self> {
        let base = settings.cluster.certificates.as_ref().ok_or_else(|| {
            Error::invalid("the backup is of a cluster with certificates, but `cluster.certificates` is not set")
        })?;
        let backup = backup.map(Trust::decode).transpose();
        let backup = backup.map_err(|error| Error::invalid(format!("the backup's keys are invalid: {error}")))?;
        let mut stored = Vec::new();
        let mut own = None;
        let mut holders = Vec::new();
        let now_ms = env.clock.now_ms();
        let suffix = env.rng.next_u64() as u32;
        // The first SCM in `roles` is the restored one.
        let restored = roles.iter().copied().find(|role| matches!(role, Role::Scm(_)));
        let all = [SCM, Role::Om(1), Role::Datanode(1), Role::S3g, Role::Httpfs, Role::Console];
        let all = all.into_iter().flat_map(|role| settings.instances(role));
        for role in all.filter(|role| settings.is_on_live_disk(*role, env)) {
            let directory = Directory::new(&settings.certificates_in(base, role), env);
            let unreadable = |error: Error| error.context("move the unreadable file away, and restore again");
            let trust = directory.trust().map_err(unreadable)?;
            let identity = directory.identity().map_err(unreadable)?;
            let clusters = [trust.as_ref().map(|(id, _)| *id), identity.as_ref().map(|own| own.subject.cluster)];
            if let Some(other) = clusters.into_iter().flatten().find(|other| *other != cluster) {
                let path = directory.path().display();
                return Err(Error::invalid(format!(
                    "`{path}` belongs to cluster {other}, but the backup to {cluster}"
                )));
            }
            // The restored SCM keeps the revocations that the roles have stored, so such a role needs a new ID.
            let is_revoked = |own: &Identity| {
                restored.is_some() && trust.as_ref().is_some_and(|(_, trust)| trust.revoked.contains(&own.subject.id))
            };
            let identity = identity.filter(|own| !is_revoked(own));
            if let Some((_, trust)) = trust {
                if Some(role) == restored {
                    own = Some(trust.clone());
                }
                stored.push(trust);
            }
            if roles.contains(&role) && identity.as_ref().is_none_or(|own| !own.is_valid(now_ms)) {
                let id = identity.map_or_else(|| format!("{}-{suffix:08x}", role.name()), |own| own.subject.id);
                holders.push(Holder { directory: directory.path().to_owned(), role: role.certificate_role(), id });
            }
        }
        if let Some(copy) = settings.authority_directory().filter(|_| settings.disk_for(SCM).is_some()) {
            stored.extend(Directory::new(&copy, env).trust()?.filter(|(id, _)| *id == cluster).map(|(_, trust)| trust));
        }
        // The roots of the newest seed win. A revoked SCM has given up the root's key.
        let is_complete =
            |it: &&Trust| it.seed.as_ref().is_some_and(|it| it.root.is_empty() || !it.root_key.is_empty());
        let seeds = stored.iter().chain(&backup).rev().filter(is_complete);
        let mut merged = seeds.max_by_key(|trust| trust.version).cloned();
        if merged.is_none() && holders.is_empty() {
            merged = Some(Trust::default());
        }
        let mut merged = merged.ok_or_else(|| {
            Error::invalid(
                "the backup is of a cluster with a shared secret, but the settings select certificates, which this \
                 host lacks; restore with the settings from the time of the backup, and then run `ozone init --migrate`",
            )
        })?;
        let has_seed = merged.seed.is_some();
        backup.iter().chain(&stored).for_each(|other| merge(&mut merged, other));
        let restored = restored.filter(|_| has_seed);
        if let (Some(_), Some(backup)) = (restored, &backup) {
            use_newest_keys(&mut merged, &stored, backup, env);
        }
        let admin = Directory::new(&base.join(ADMIN_DIRECTORY), env);
        if restored.is_some() && admin.identity().is_ok_and(|identity| identity.is_none()) {
            let id = settings.scm.admins.first().cloned().unwrap_or_else(|| "root".to_owned());
            holders.push(Holder { directory: admin.path().to_owned(), role: CertificateRole::Admin, id });
        }
        // Certificates from the site's own PKI are the site's to restore.
        if settings.cluster.ca_file.is_some() || merged.seed.as_ref().is_none_or(|seed| seed.root.is_empty()) {
            holders.clear();
        }
        let scm = restored.filter(|_| own.as_ref() != Some(&merged));
        let scm = scm.map(|role| Directory::new(&settings.certificates_in(base, role), env));
        Ok(Self { cluster, merged, scm, holders, env: env.clone() })
    }

    /// Returns the files and directories that [`Self::write`] changes.
    pub fn paths(&self) -> Vec<PathBuf> {
        let trust = self.scm.iter().map(|directory| directory.path().join(TRUST));
        trust.chain(self.holders.iter().map(|holder| holder.directory.clone())).collect()
    }

    /// Stores the SCM's trust, and issues the certificates.
    pub fn write(&self, config: &ozone_scm::Config) -> Result<()> {
        if let Some(directory) = &self.scm {
            directory.save_trust(self.cluster, &self.merged)?;
        }
        let Some(issuer) = Issuer::from_trust(self.cluster, &self.merged, &self.env) else { return Ok(()) };
        self.holders.iter().try_for_each(|holder| issuer.refresh(holder, config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restores_lost_certificates_and_keeps_newer_keys_and_revocations() {
        let (root, env) = (tempfile::tempdir().unwrap(), Env::system());
        let mut settings = Settings::default();
        settings.use_certificates(root.path().join("host"));
        let mut issuer = Issuer::generate(None, &env).unwrap();
        let original = Holder { directory: root.path().join("original"), role: CertificateRole::Scm, id: "scm".into() };
        issuer.create(std::slice::from_ref(&original), &settings.scm).unwrap();
        let backup = Directory::new(&original.directory, &env).trust().unwrap().unwrap().1.encode_to_vec();

        let directory = |name: &str| Directory::new(&root.path().join("host").join(name), &env);
        let purpose = Purpose::ObjectEncryption.name().to_owned();
        let newer = KeyVersion { purpose, id: 0, secret: vec![7; 32].into(), current: true };
        let gateway = Trust { keys: vec![newer.clone()], revoked: vec!["stolen".into()], ..Trust::default() };
        directory("s3g").save_trust(issuer.cluster, &gateway).unwrap();
        let plan = |cluster| RestoredCertificates::plan(&settings, cluster, Some(&backup), &[SCM, Role::Om(1)], &env);
        assert!(plan(ClusterId::from_bytes([2; 16])).err().unwrap().message.contains("belongs to cluster"));

        plan(issuer.cluster).unwrap().write(&settings.scm).unwrap();
        for name in ["scm", "om", "admin"] {
            assert_eq!(directory(name).identity().unwrap().unwrap().subject.cluster, issuer.cluster, "{name}");
        }
        let seed = directory("scm").trust().unwrap().unwrap().1.seed.unwrap();
        assert!(seed.keys.contains(&newer));
        // The host knows nothing about the other purposes, so the backup's keys only decrypt.
        for key in Trust::decode(&backup[..]).unwrap().seed.unwrap().keys {
            let is_needed = key.purpose.parse().is_ok_and(Purpose::protects_stored_data);
            let kept = seed.keys.iter().find(|other| other.secret == key.secret);
            assert_eq!(kept.map(|key| key.current), is_needed.then_some(false), "{}", key.purpose);
        }
        assert_eq!((seed.keys.len(), seed.revoked), (Purpose::ALL.len() + 2, vec!["stolen".to_owned()]));
        assert_eq!(directory("s3g").trust().unwrap().unwrap().1, gateway);
        assert_eq!(plan(issuer.cluster).unwrap().paths(), Vec::<PathBuf>::new());

        // The host was removed from the cluster after the backup.
        let id = || directory("scm").identity().unwrap().unwrap().subject.id;
        let (revoked, mut trust) = (id(), directory("scm").trust().unwrap().unwrap().1);
        trust.revoked.push(revoked.clone());
        trust.seed.as_mut().unwrap().root_key.clear();
        directory("scm").save_trust(issuer.cluster, &trust).unwrap();
        plan(issuer.cluster).unwrap().write(&settings.scm).unwrap();
        let seed = directory("scm").trust().unwrap().unwrap().1.seed.unwrap();
        assert!(id() != revoked && seed.revoked.contains(&revoked) && !seed.root_key.is_empty());
    }
}
