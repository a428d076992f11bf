//! Finds a user's credential in the places where AWS and Hadoop programs keep theirs.
//!
//! [`Sources::load`] uses the first of these that is present:
//!
//! 1. `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, with `AWS_SESSION_TOKEN` for an STS session.
//! 2. The profile that `AWS_PROFILE` names, in AWS's shared credentials and config files.
//! 3. The delegation token in the file that `HADOOP_TOKEN_FILE_LOCATION` names.
//! 4. The session that `ozone login` saved.
//! 5. The profile `default`.
//!
//! A source that is present but invalid is an error, so a mistake never selects another user. Only local files are
//! read: no program is run, and no metadata service is contacted.

mod profile;
mod session_file;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ozone_common::delegation::{Token, decode_credentials};
use ozone_common::{Error, ErrorCode};
use ozone_rpc::session::{UserCredential, UserMethod};

use self::profile::{FILE_MAX, Section};
pub use self::session_file::SavedSession;

/// The kinds of token that O3 issues, for `hdfs://`, `webhdfs://` and `swebhdfs://` clients.
const TOKEN_KINDS: [&str; 3] = ["HDFS_DELEGATION_TOKEN", "WEBHDFS delegation", "SWEBHDFS delegation"];

/// The place where a credential was found.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Source {
    /// The `AWS_*` variables.
    Variables,
    /// The named profile in this file.
    Profile(String, PathBuf),
    /// A Hadoop credentials file.
    TokenFile(PathBuf),
    /// The file that `ozone login` wrote.
    Login(PathBuf),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Variables => f.write_str("the variable AWS_ACCESS_KEY_ID"),
            Self::Profile(name, path) => write!(f, "profile `{name}` in `{}`", path.display()),
            Self::TokenFile(path) => write!(f, "the token file `{}`", path.display()),
            Self::Login(path) => write!(f, "the login session in `{}`", path.display()),
        }
    }
}

/// A credential and its source.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Loaded {
    /// The credential, for [`Client::connect_with`](crate::Client::connect_with).
    pub credential: UserCredential,
    /// The place where it was found.
    pub source: Source,
}

/// The environment variables that select a credential.
///
/// # Examples
/// ```no_run
/// # fn example() -> Result<(), ozone_common::Error> {
/// let loaded = ozone_client::credentials::Sources::of_process().load()?;
/// println!("using {}", loaded.source);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Sources(BTreeMap<OsString, OsString>);

impl Sources {
    /// Uses the variables of this process.
    pub fn of_process() -> Self {
        Self::from_variables(std::env::vars_os())
    }

    /// Uses the given variables. An empty variable counts as unset.
    pub fn from_variables(variables: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>) -> Self {
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        Self(variables.filter(|(_, value): &(OsString, OsString)| !value.is_empty()).collect())
    }

    /// Returns the first credential in the [order of precedence](self). Blocks on disk I/O.
    ///
    /// # Errors
    /// `Unauthenticated` if there is no credential, and `InvalidArgument` if a source is incomplete or unreadable.
    pub fn load(&self) -> Result<Loaded, Error> {
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
        let [access_key, secret_key, token] = names.map(|name| self.text(name));
        if let Some(credential) = from_keys(access_key, secret_key, token, &"the environment")? {
            return Ok(Loaded { credential, source: Source::Variables });
        }
        if let Some(name) = self.text("AWS_PROFILE") {
            return self.load_profile(&name);
        }
        if let Some(path) = self.path("HADOOP_TOKEN_FILE_LOCATION") {
            return load_token_file(&path);
        }
        if let Some(path) = self.session_file()
            && let Some(session) = SavedSession::read(&path)?
        {
            return Ok(Loaded { credential: session.credential(), source: Source::Login(path) });
        }
        self.find_profile("default")?.ok_or_else(|| {
            let text = "no credentials were found; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AWS_PROFILE or \
                        HADOOP_TOKEN_FILE_LOCATION, or run `ozone login`";
            Error::new(ErrorCode::Unauthenticated, text)
        })
    }

    /// Returns the keys of a profile. Blocks on disk I/O.
    ///
    /// # Errors
    /// `InvalidArgument` if the profile does not exist or has no keys of its own.
    pub fn load_profile(&self, name: &str) -> Result<Loaded, Error> {
        self.find_profile(name)?.ok_or_else(|| {
            let files = self.profile_files().into_iter().flatten().map(|path| format!("`{}`", path.display()));
            let files = files.collect::<Vec<_>>().join(" or ");
            Error::invalid(format!("no profile `{name}` with `aws_access_key_id` was found in {files}"))
        })
    }

    /// Returns the file in which `ozone login` saves its session: `OZONE_SESSION_FILE`, or else `ozone/session` in the
    /// user's configuration directory. Returns `None` if the user has no home directory.
    pub fn session_file(&self) -> Option<PathBuf> {
        let directory = || self.path("XDG_CONFIG_HOME").or_else(|| self.in_home(".config"));
        self.path("OZONE_SESSION_FILE").or_else(|| Some(directory()?.join("ozone/session")))
    }

    /// Returns the access key, the secret and the session token of a profile, as far as it has them. Requests over S3
    /// need all three. Blocks on disk I/O.
    ///
    /// ```no_run
    /// let [access_key, _secret, _token] = ozone_client::credentials::Sources::of_process().profile_keys("default")?;
    /// println!("{access_key:?}");
    /// # Ok::<(), ozone_common::Error>(())
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument` if a file is unreadable, or the profile assumes a role.
    pub fn profile_keys(&self, name: &str) -> Result<[Option<String>; 3], Error> {
        let sections = self.profile_sections(name)?.into_iter();
        let mut keys = sections.map(|(_, mut section)| session_file::KEY_NAMES.map(|name| section.remove(name)));
        Ok(keys.find(|keys| keys.iter().any(Option::is_some)).unwrap_or_default())
    }

    /// Returns the `credential_process` of an AWS profile, which is a command line that prints its keys.
    ///
    /// ```no_run
    /// let command = ozone_client::credentials::Sources::of_process().profile_process("default")?;
    /// println!("{command:?}");
    /// # Ok::<(), ozone_common::Error>(())
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument` if a file is unreadable, or the profile assumes a role.
    pub fn profile_process(&self, name: &str) -> Result<Option<String>, Error> {
        Ok(self.profile_sections(name)?.into_iter().find_map(|(_, mut section)| section.remove("credential_process")))
    }

    fn profile_sections(&self, name: &str) -> Result<Vec<(PathBuf, Section)>, Error> {
        let [credentials_file, config_file] = self.profile_files();
        let sections = profile::find(name, credentials_file.as_deref(), config_file.as_deref())?;
        // AWS's programs would use these keys only to assume the role, which has other permissions.
        if sections.iter().any(|(_, section)| section.contains_key("role_arn")) {
            return Err(Error::invalid(format!(
                "profile `{name}` has `role_arn`, which is not supported; export its session with \
                 `aws configure export-credentials --format env`, or run `ozone login`"
            )));
        }
        Ok(sections.into_iter().map(|(path, section)| (path.to_owned(), section)).collect())
    }

    fn find_profile(&self, name: &str) -> Result<Option<Loaded>, Error> {
        for (path, section) in self.profile_sections(name)? {
            let source = Source::Profile(name.to_owned(), path);
            if let Some(credential) = from_section(section, &source)? {
                return Ok(Some(Loaded { credential, source }));
            }
        }
        Ok(None)
    }

    fn profile_files(&self) -> [Option<PathBuf>; 2] {
        [("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"), ("AWS_CONFIG_FILE", ".aws/config")]
            .map(|(variable, default)| self.path(variable).or_else(|| self.in_home(default)))
    }

    fn in_home(&self, relative: &str) -> Option<PathBuf> {
        Some(self.path("HOME")?.join(relative))
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.0.get(std::ffi::OsStr::new(name)).map(PathBuf::from)
    }

    fn text(&self, name: &str) -> Option<String> {
        Some(self.path(name)?.to_string_lossy().into_owned())
    }
}

/// Returns the first delegation token of O3's kinds in a Hadoop credentials file. Blocks on disk I/O.
///
/// # Errors
/// `InvalidArgument` if the file is unreadable or malformed, or has no such token.
pub fn load_token_file(path: &Path) -> Result<Loaded, Error> {
    let invalid = |reason: &dyn fmt::Display| {
        Error::invalid(format!("cannot read a delegation token from `{}`: {reason}", path.display()))
    };
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(|error| invalid(&error))?;
    file.take(FILE_MAX).read_to_end(&mut bytes).map_err(|error| invalid(&error))?;
    let tokens = decode_credentials(&bytes).map_err(|error| invalid(&error.message))?;
    let token = tokens.iter().find(|token| TOKEN_KINDS.contains(&token.kind.as_str()));
    let token = token.ok_or_else(|| invalid(&"the file has no HDFS or WebHDFS token"))?;
    Ok(Loaded { credential: delegation_token(token), source: Source::TokenFile(path.to_owned()) })
}

/// Returns the credential for a permanent access key.
///
/// # Examples
/// ```
/// let credential = ozone_client::credentials::access_key("alice", "correct-horse-battery-staple");
/// ```
pub fn access_key(access_key: &str, secret_key: &str) -> UserCredential {
    text_credential(UserMethod::AccessKey, access_key, secret_key)
}

/// Returns the credential for an STS session. The session's access key is not needed, because the token determines it.
pub fn session(session_token: &str, secret_key: &str) -> UserCredential {
    text_credential(UserMethod::Session, session_token, secret_key)
}

/// Returns the credential for a delegation token.
pub fn delegation_token(token: &Token) -> UserCredential {
    UserCredential { method: UserMethod::DelegationToken, id: token.identifier.clone(), secret: token.password.clone() }
}

fn text_credential(method: UserMethod, id: &str, secret: &str) -> UserCredential {
    let [id, secret] = [id, secret].map(|text| Bytes::copy_from_slice(text.as_bytes()));
    UserCredential { method, id, secret }
}

fn from_section(mut section: Section, source: &Source) -> Result<Option<UserCredential>, Error> {
    let [access_key, secret_key, token] = session_file::KEY_NAMES.map(|name| section.remove(name));
    from_keys(access_key, secret_key, token, source)
}

fn from_keys(
    id: Option<String>,
    secret: Option<String>,
    token: Option<String>,
    place: &dyn fmt::Display,
) -> Result<Option<UserCredential>, Error> {
    match (id, secret, token) {
        (None, None, None) => Ok(None),
        (Some(id), Some(secret), None) => Ok(Some(access_key(&id, &secret))),
        (Some(_), Some(secret), Some(token)) => Ok(Some(session(&token, &secret))),
        (id, ..) => {
            let missing = if id.is_none() { "AWS_ACCESS_KEY_ID" } else { "AWS_SECRET_ACCESS_KEY" };
            Err(Error::invalid(format!("the credentials in {place} are incomplete: {missing} is missing")))
        }
    }
}
