//! Decides whether a server believes a client that has no credential and only claims a user name.

use std::io;

use http::uri::Authority;
use http::{HeaderMap, header};
use ozone_common::{Error, ErrorCode};

use crate::address::{host_name, parse_ip};
use crate::socket_owner::SocketOwner;

/// The Unix users who may claim a name over loopback, and the host names under which they may do so over HTTP.
///
/// The default has only the server's own user and root, and only names that no web page can point at the server.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalTrust {
    /// The user IDs that `security.trusted_users` adds.
    pub users: Trusted<u32>,
    /// The names that `security.trusted_hosts` adds.
    pub hosts: Trusted<String>,
}

/// The users or host names that are trusted in addition to the default ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trusted<T> {
    /// Only the listed ones are added.
    Listed(Vec<T>),
    /// Nothing is checked.
    All,
}

impl<T> Default for Trusted<T> {
    fn default() -> Self {
        Self::Listed(Vec::new())
    }
}

impl LocalTrust {
    /// Checks the owner of a loopback peer's socket.
    ///
    /// # Errors
    /// `Unauthenticated` if the owner is not trusted or not known.
    pub fn check_user(&self, owner: SocketOwner) -> Result<(), Error> {
        let Trusted::Listed(users) = &self.users else { return Ok(()) };
        let cause = match owner {
            SocketOwner::User(uid) if [0, rustix::process::geteuid().as_raw()].contains(&uid) => return Ok(()),
            SocketOwner::User(uid) if users.contains(&uid) => return Ok(()),
            SocketOwner::User(uid) => {
                let text = format!(
                    "the cluster accepts a user name without a credential only from its own Unix user and root, not \
                     from user ID {uid}; use S3 with an access key, or add {uid} to `security.trusted_users`"
                );
                return Err(Error::new(ErrorCode::Unauthenticated, text));
            }
            SocketOwner::Unknown => "it is not a loopback connection".to_owned(),
            SocketOwner::NotFound => "the client has closed it, or the kernel lacks the module `tcp_diag`".to_owned(),
            SocketOwner::Failed(errno) => format!("sock_diag failed: {}", io::Error::from_raw_os_error(errno)),
        };
        let text = format!("failed to find the Unix user of the connection: {cause}; see `security.trusted_users`");
        Err(Error::new(ErrorCode::Unauthenticated, text))
    }

    /// Checks the `Host` header of a request. With DNS rebinding, a web page in a trusted user's browser reaches the
    /// server under the page's own name. A page can choose other headers, but can neither change nor omit this one.
    ///
    /// # Errors
    /// `Unauthenticated` if the header is malformed or has a foreign name.
    pub fn check_host(&self, headers: &HeaderMap) -> Result<(), Error> {
        let (Trusted::Listed(hosts), Some(value)) = (&self.hosts, headers.get(header::HOST)) else { return Ok(()) };
        let authority = Authority::try_from(value.as_bytes())
            .map_err(|error| Error::new(ErrorCode::Unauthenticated, format!("invalid `Host` header: {error}")))?;
        let host = authority.host();
        let is = |name: &str| name.eq_ignore_ascii_case(host);
        if parse_ip(host).is_some() || is("localhost") || hosts.iter().any(|name| is(name)) || is(&host_name()) {
            return Ok(());
        }
        let text = format!(
            "a request without a credential must name `localhost`, an IP address or this machine, not `{host}`; use \
             one of those, or add the name to `security.trusted_hosts`"
        );
        Err(Error::new(ErrorCode::Unauthenticated, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trusts_its_own_user_root_and_listed_users() {
        let own = rustix::process::geteuid().as_raw();
        let listed = LocalTrust { users: Trusted::Listed(vec![own + 1]), ..LocalTrust::default() };
        let all = LocalTrust { users: Trusted::All, ..LocalTrust::default() };
        for (owner, by_default, if_listed) in [
            (SocketOwner::User(own), true, true),
            (SocketOwner::User(0), true, true),
            (SocketOwner::User(own + 1), false, true),
            (SocketOwner::User(own + 2), false, false),
            (SocketOwner::Unknown, false, false),
            (SocketOwner::NotFound, false, false),
            (SocketOwner::Failed(libc::EMFILE), false, false),
        ] {
            let trusted = [&LocalTrust::default(), &listed, &all].map(|trust| trust.check_user(owner).is_ok());
            assert_eq!(trusted, [by_default, if_listed, true], "{owner:?}");
        }
    }

    #[test]
    fn trusts_fixed_and_listed_host_names() {
        let listed = LocalTrust { hosts: Trusted::Listed(vec!["Alias.test".into()]), ..LocalTrust::default() };
        let all = LocalTrust { hosts: Trusted::All, ..LocalTrust::default() };
        let own = host_name();
        for (host, by_default, if_listed) in [
            ("LOCALHOST:14000", true, true),
            ("127.0.0.1", true, true),
            ("[::1]:14000", true, true),
            (own.as_str(), true, true),
            ("alias.test:14000", false, true),
            ("localhost.page.test", false, false),
            ("127.0.0.1.page.test", false, false),
            ("a b", false, false),
            ("", false, false),
        ] {
            let headers = HeaderMap::from_iter([(header::HOST, http::HeaderValue::from_str(host).unwrap())]);
            let trusted = [&LocalTrust::default(), &listed, &all].map(|trust| trust.check_host(&headers).is_ok());
            assert_eq!(trusted, [by_default, if_listed, true], "{host}");
        }
        assert!(LocalTrust::default().check_host(&HeaderMap::new()).is_ok());
    }
}
