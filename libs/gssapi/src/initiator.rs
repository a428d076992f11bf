//! The client's side of Kerberos authentication.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::ffi::{Context, Credential, Mechanism, Name, Usage, store_name};

/// The source of a client's tickets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCredentials {
    /// The ticket cache that `kinit` fills: the one that `KRB5CCNAME` names, or the user's default.
    DefaultCache,
    /// The ticket cache in this file.
    Cache(PathBuf),
    /// A keytab, with which the client gets its own tickets. They stay in the memory of the process.
    Keytab {
        /// The keytab's path.
        path: PathBuf,
        /// The client's principal.
        principal: String,
    },
}

impl ClientCredentials {
    fn acquire(&self, mechanism: Mechanism) -> Result<Credential, Error> {
        let file = |path: &Path| store_name("FILE", path.as_os_str().as_bytes());
        let (name, store) = match self {
            Self::DefaultCache => (None, Vec::new()),
            Self::Cache(path) => (None, vec![(c"ccache", file(path)?)]),
            Self::Keytab { path, principal } => {
                let cache = store_name("MEMORY", format!("{principal} {}", path.display()).as_bytes())?;
                (Some(Name::principal(principal)?), vec![(c"client_keytab", file(path)?), (c"ccache", cache)])
            }
        };
        Credential::acquire(Usage::Initiate, mechanism, name.as_ref(), &store).map_err(|error| match self {
            Self::Keytab { path, .. } => {
                error.context(format_args!("cannot log in with the keytab {}", path.display()))
            }
            Self::DefaultCache | Self::Cache(_) => error.context("no valid Kerberos ticket (run `kinit`)"),
        })
    }
}

/// A client that has sent its ticket and waits for the server to authenticate in turn.
pub struct Initiator {
    context: Context,
    credential: Credential,
    server: Name,
}

impl Initiator {
    /// Gets a ticket for `service`, which is either `SERVICE@HOST` or a principal `SERVICE/HOST[@REALM]`. Also returns
    /// the token to send to the server.
    ///
    /// # Errors
    /// Fails if the library is missing, the client has no valid credentials, or the KDC issues no ticket.
    pub fn start(
        mechanism: Mechanism,
        service: &str,
        credentials: &ClientCredentials,
    ) -> Result<(Self, Vec<u8>), Error> {
        let server = if service.contains('/') { Name::principal(service) } else { Name::host_based(service) }?;
        let credential = credentials.acquire(mechanism)?;
        let mut context = Context::new()?;
        let step = context.initiate(&credential, &server, &[]);
        let step = step.map_err(|error| error.context(format_args!("cannot get a Kerberos ticket for {service}")))?;
        Ok((Self { context, credential, server }, step.token))
    }

    /// Authenticates the server by its reply.
    ///
    /// # Errors
    /// Fails if the reply does not prove that the server has the service's key.
    pub fn finish(mut self, reply: &[u8]) -> Result<Context, Error> {
        const FAILURE: &str = "the server did not prove its Kerberos identity";
        let step = self.context.initiate(&self.credential, &self.server, reply);
        if !step.map_err(|error| error.context(FAILURE))?.is_complete {
            return Err(Error::new(FAILURE));
        }
        Ok(self.context)
    }
}
