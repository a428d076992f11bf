//! The cluster's secret or certificates, in real files as `ozone init` writes them.

use std::path::{Path, PathBuf};

use ozone_client::Authentication;
use ozone_common::env::{Disk, Env, RealDisk};
use ozone_common::keyring::KeyRing;
use ozone_common::peer::{ClusterSecret, save_secret};
use ozone_rpc::pki::{CertificateRole, files};
use ozone_rpc::tls::Tls;
use ozone_server::{ADMIN_DIRECTORY, Holder, Issuer, Role, new_secret};

use super::ADMIN;
use crate::log;
use crate::plan::Security;

const SECRET_FILE: &str = "cluster.secret";
const GATEWAY: &str = "gateway";

/// The credentials of all nodes and of the admin.
pub struct Credentials {
    directory: PathBuf,
    /// `None` in a cluster with certificates.
    secret: Option<ClusterSecret>,
}

impl Credentials {
    /// Creates the credentials of a new cluster in `directory`. Nodes other than `roles` must join with a token.
    pub fn create(
        directory: &Path,
        security: Security,
        roles: &[Role],
        config: &ozone_scm::Config,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let secret = (security == Security::SharedSecret).then(|| new_secret(env));
        let credentials = Self { directory: directory.to_owned(), secret };
        if let Some(secret) = &credentials.secret {
            log::forbid_bytes(secret.expose());
            save_secret(&directory.join(SECRET_FILE), secret)?;
            return Ok(credentials);
        }
        let holder = |role: &Role| Holder {
            directory: credentials.node_directory(*role).join(role.command()),
            role: role.certificate_role(),
            id: role.to_string(),
        };
        let admin =
            Holder { directory: directory.join(ADMIN_DIRECTORY), role: CertificateRole::Admin, id: ADMIN.to_owned() };
        let holders: Vec<Holder> = roles.iter().map(holder).chain([admin]).collect();
        let mut issuer = Issuer::generate(None, env)?;
        issuer.create(&holders, config)?;
        // The SCM does not learn of this holder, and so never waits for it to fetch new keys.
        let gateway =
            Holder { directory: directory.join(GATEWAY), role: CertificateRole::S3Gateway, id: GATEWAY.into() };
        issuer.refresh(&gateway, config)?;
        log::forbid("PRIVATE KEY-----");
        Ok(credentials)
    }

    /// Returns the shared secret, unless the cluster has certificates.
    pub fn secret(&self) -> Option<&ClusterSecret> {
        self.secret.as_ref()
    }

    fn node_directory(&self, role: Role) -> PathBuf {
        self.directory.join(role.to_string())
    }

    /// Returns the setting with which a node finds its credentials.
    pub fn setting(&self, role: Role) -> (&'static str, PathBuf) {
        match self.secret {
            Some(_) => ("cluster.secret_file", self.directory.join(SECRET_FILE)),
            None => ("cluster.certificates", self.node_directory(role)),
        }
    }

    /// Returns whether a node has no certificate although it needs one.
    pub fn must_join(&self, role: Role) -> bool {
        self.secret.is_none() && !self.node_directory(role).join(role.command()).join(files::IDENTITY).exists()
    }

    /// Removes a node's certificate and keys.
    pub fn remove(&self, role: Role) -> std::io::Result<()> {
        let directory = self.node_directory(role);
        if directory.exists() { RealDisk.remove_dir_all(&directory) } else { Ok(()) }
    }

    /// Returns the credentials of a gateway, without its keys.
    pub fn gateway(&self) -> anyhow::Result<Authentication> {
        Ok(Authentication::Role(match &self.secret {
            Some(secret) => secret.clone().into(),
            None => {
                let tls = Tls::from_directory(&self.directory.join(GATEWAY))?;
                ozone_rpc::Credentials::with_certificate(tls, KeyRing::default())?
            }
        }))
    }

    /// Returns the credentials of a client that may act as any user.
    pub fn admin(&self) -> anyhow::Result<Authentication> {
        Ok(match &self.secret {
            Some(secret) => Authentication::Role(secret.clone().into()),
            None => Authentication::Admin(Tls::from_directory(&self.directory.join(ADMIN_DIRECTORY))?),
        })
    }
}
