//! Selects the credential with which a command authenticates.
//!
//! | Given | The command runs as |
//! | --- | --- |
//! | `--profile` or `--token-file` | The user of that credential |
//! | `--certificates` | The admin in the certificate |
//! | A CA file | The user whose credential [`Sources::load`] finds |
//! | `--secret-file` | Any user, with the cluster secret |
//! | None of these, on a manager | The admin in the host's own certificate |
//! | None of these | Any user, without a credential |
//!
//! The first row that applies wins.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;
use ozone_client::credentials::{self, Loaded, Source, Sources};
use ozone_client::tls::{Tls, read_certificates};
use ozone_client::{Authentication, UserCredential, UserMethod, pki};
use ozone_common::{Error, ErrorCode};

use crate::exit::Usage;

// The options for a cluster with certificates. The paths are `OsString`s, so that an empty variable counts as unset.
#[derive(Args, Clone, Debug)]
pub struct CredentialArgs {
    /// Directory with an admin's certificate, which allows acting as any user; overrides the `AWS_*` variables
    #[arg(long, global = true, env = "OZONE_CERTIFICATES", value_name = "DIR")]
    certificates: Option<OsString>,
    /// File with the cluster's root certificates; connects over TLS with the user's access key, session or token
    /// [default: the `client.ca_file` setting]
    #[arg(long, global = true, env = "OZONE_CA_FILE", value_name = "FILE")]
    ca_file: Option<OsString>,
    /// Profile in AWS's credentials or config file to authenticate with; overrides all variables
    #[arg(long, global = true, value_name = "NAME", conflicts_with = "token_file")]
    profile: Option<String>,
    /// Hadoop credentials file with a delegation token to authenticate with; overrides all variables
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// A credential that the command itself has chosen.
    #[arg(skip)]
    chosen: Option<(UserCredential, Source)>,
}

/// A credential for a cluster with certificates.
pub struct Selected {
    /// How the client authenticates.
    pub authentication: Authentication,
    /// The kind of the credential and its source, for messages.
    pub description: String,
    /// What to do if the cluster refuses the credential.
    remedy: &'static str,
}

fn non_empty(path: Option<&OsString>) -> Option<&Path> {
    path.filter(|path| !path.is_empty()).map(Path::new)
}

/// Reads a certificate directory. Root reads it as its owner, because only the owner may use a private key.
pub fn read_directory(directory: &Path) -> Result<Tls> {
    match Tls::from_directory(directory) {
        Ok(tls) => Ok(tls),
        Err(_) => Ok(ozone_server::as_owner(directory, || Tls::from_directory(directory))??),
    }
}

impl CredentialArgs {
    /// Returns the directory with an admin's certificate, if one was given.
    pub fn certificates(&self) -> Option<&Path> {
        non_empty(self.certificates.as_ref())
    }

    /// Returns the file with the cluster's root certificates. `setting` is the value of `client.ca_file`.
    fn ca_file(&self, setting: Option<&Path>) -> Option<PathBuf> {
        let file = non_empty(self.ca_file.as_ref()).or(setting).map(Path::to_owned);
        file.or_else(|| Some(self.certificates()?.join(pki::files::ROOTS)))
    }

    /// Overrides all options and variables with a user's credential.
    pub fn choose(&mut self, credential: UserCredential, source: Source) {
        self.chosen = Some((credential, source));
    }

    /// Returns the credential, or `None` if the options describe a cluster without certificates. `host_admin` is the
    /// directory with this host's admin certificate.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or if the user has no credential.
    pub fn select(&self, ca_setting: Option<&Path>, host_admin: Option<&Path>) -> Result<Option<Selected>> {
        let host_admin = host_admin.filter(|_| self.ca_file(ca_setting).is_none());
        let parts = |loaded: Loaded| (loaded.credential, loaded.source);
        let explicit = match (&self.chosen, &self.profile, &self.token_file) {
            (Some(chosen), ..) => Some(chosen.clone()),
            (_, Some(name), _) => Some(parts(Sources::of_process().load_profile(name)?)),
            (.., Some(path)) => Some(parts(credentials::load_token_file(path)?)),
            _ => None,
        };
        if let Some(directory) = self.certificates().or(host_admin).filter(|_| explicit.is_none()) {
            let tls = read_directory(directory)?;
            // An SCM's certificate may issue an admin's, in case no admin has a valid one.
            let authentication = match tls.subject().is_some_and(|subject| subject.role == pki::CertificateRole::Scm) {
                true => Authentication::Role(ozone_client::Credentials::with_certificate(tls, Default::default())?),
                false => Authentication::Admin(tls),
            };
            return Ok(Some(Selected {
                authentication,
                description: format!("the certificate in `{}`", directory.display()),
                remedy: "use a valid admin certificate of this cluster",
            }));
        }
        let Some(ca_file) = self.ca_file(ca_setting).or_else(|| Some(host_admin?.join(pki::files::ROOTS))) else {
            let missing = Usage("a user's credential requires --ca-file, OZONE_CA_FILE or `client.ca_file`".into());
            return if explicit.is_some() { Err(missing.into()) } else { Ok(None) };
        };
        let tls = Tls::client(read_certificates(&ca_file)?)?;
        let (credential, source) = match explicit {
            Some(explicit) => explicit,
            None => parts(Sources::of_process().load()?),
        };
        let (kind, remedy) = match credential.method {
            UserMethod::AccessKey => ("the access key", "check the key and the CA file, or ask an admin for a new key"),
            UserMethod::Session => ("the STS session", "check the CA file, or get a new session"),
            UserMethod::DelegationToken => ("the delegation token", "check the CA file, or get a new token"),
        };
        let is_login = matches!(source, Source::Login(_));
        Ok(Some(Selected {
            authentication: Authentication::User { tls, credential },
            description: format!("{kind} from {source}"),
            remedy: if is_login { "check the CA file, or run `ozone login` again" } else { remedy },
        }))
    }
}

impl Selected {
    /// Returns whether the credential belongs to an ordinary user, rather than being a certificate.
    pub const fn is_user(&self) -> bool {
        matches!(self.authentication, Authentication::User { .. })
    }

    /// Adds the credential and a remedy to an error if it reports that authentication failed.
    pub fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<Error>());
        match causes.any(|cause| cause.code == ErrorCode::Unauthenticated) {
            true => error.context(format!("failed to authenticate with {} ({})", self.description, self.remedy)),
            false => error,
        }
    }
}
