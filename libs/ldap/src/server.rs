//! One server, and the session on which all searches of it run.
//!
//! A session stays logged in when the password of `bind_dn` changes, so the directory and the file need not change at
//! the same moment. Only [`Server::renew`] replaces a working session, and only with one that works. A directory locks
//! an account after a few wrong passwords, so binds run one at a time, and a refused password is rarely tried again.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::Error;
use ozone_common::backoff::Doubling;
use ozone_common::env::Env;
use ozone_common::peer::read_password;
use ozone_common::text::{decode, read_pem};
use ozone_http_client::TlsConfig;
use parking_lot::Mutex;

use crate::connection::{Bind, Connection};
use crate::entry::Entry;
use crate::schema::Schema;
use crate::{Settings, failed};

/// The age at which a session is renewed. That notices an outdated password file or schema.
const SESSION_TTL: Duration = Duration::from_secs(5 * 60);
/// The pauses before a refused password is tried again. They grow only while a session serves the lookups.
const REFUSAL_PAUSES: Doubling = Doubling::from_ms(5 * 60_000, 60 * 60_000);

/// A connection that is logged in as `bind_dn`.
pub(crate) struct Session {
    pub connection: Connection,
    pub schema: Schema,
    /// Whether the server has recorded this login, as OpenLDAP does with `lastbind`. A new password removes the record.
    pub records_logins: bool,
    /// Whether the server has answered this login without the control of the password policy.
    lacks_policy: bool,
    password: Option<String>,
    /// The boot time of the login.
    opened: Duration,
}

impl Session {
    /// Returns whether the server may give `user` a new password without recording the time.
    ///
    /// OpenLDAP records it with the overlay `ppolicy`, which answers the login of everybody but the server's admin.
    /// 389 Directory Server records it only with a setting that it hides.
    pub fn may_lack_password_time(&self, user: &Entry) -> bool {
        let lacks_overlay = !self.schema.supports_policies || self.lacks_policy && !user.shows_password();
        self.schema.is_of_openldap && lacks_overlay || self.schema.is_of_389
    }
}

/// The password of `bind_dn` that the server has last refused.
struct Refusal {
    password: String,
    /// The boot time of the attempt.
    at: Duration,
    pause: Duration,
}

impl Refusal {
    /// Records a refusal of `password` that follows `previous`.
    fn after(previous: Option<&Self>, password: &str, now: Duration) -> Self {
        let pause = previous.filter(|it| it.password == password).map_or(Duration::ZERO, |it| it.pause);
        Self { password: password.to_owned(), at: now, pause: REFUSAL_PAUSES.next(pause) }
    }

    fn forbids(&self, password: &str, has_session: bool, now: Duration) -> bool {
        let pause = if has_session { self.pause } else { REFUSAL_PAUSES.next(Duration::ZERO) };
        self.password == password && now < self.at + pause
    }
}

pub(crate) struct Server {
    pub url: String,
    settings: Arc<Settings>,
    env: Env,
    session: Mutex<Option<Arc<Session>>>,
    /// Held during a login, so that concurrent lookups send a wrong password only once.
    refusal: tokio::sync::Mutex<Option<Refusal>>,
}

impl Server {
    pub fn new(url: &str, settings: &Arc<Settings>, env: &Env) -> Self {
        let (url, settings, env) = (url.to_owned(), settings.clone(), env.clone());
        Self { url, settings, env, session: Mutex::default(), refusal: tokio::sync::Mutex::default() }
    }

    /// Returns the session, unless it is known to be broken.
    pub fn session(&self) -> Option<Arc<Session>> {
        self.session.lock().clone().filter(|session| !session.connection.is_broken())
    }

    /// Runs `work` on the session, within `om.ldap.timeout`. Logs in first if there is none, or if the server has
    /// closed it.
    pub async fn run<T, F>(&self, work: impl Fn(Arc<Session>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let earlier = self.session();
        let exchange = async {
            if let Some(session) = &earlier {
                let outcome = work(session.clone()).await;
                if outcome.is_ok() || !session.connection.is_broken() {
                    return outcome;
                }
            }
            work(self.session_or_login().await?).await
        };
        self.within_timeout(exchange).await.unwrap_or_else(|timeout| {
            // A firewall may have dropped the connection without a word.
            if let Some(session) = &earlier {
                session.connection.mark_broken();
            }
            Err(timeout)
        })
    }

    /// Checks that a new connection is possible. Logs in on it if the session is old, or has an outdated password.
    pub async fn renew(&self) -> Result<(), Error> {
        let renew = async {
            let mut refusal = self.refusal.lock().await;
            let password = self.read_password().await?;
            let now = self.env.clock.boot();
            match self.session().is_some_and(|it| it.password == password && now < it.opened + SESSION_TTL) {
                true => self.connect().await.map(drop),
                false => self.log_in(&mut refusal, password).await.map(drop),
            }
        };
        self.within_timeout(renew).await?
    }

    /// Opens a connection that is not logged in.
    pub async fn connect(&self) -> Result<Connection, Error> {
        let (path, disk) = (self.settings.ca_file.clone(), self.env.disk.clone());
        let read = move || {
            let pem = path.as_deref().map(|path| read_pem(&*disk, "om.ldap.ca_file", path, decode)).transpose()?;
            TlsConfig::new(pem.as_deref(), None).map_err(|error| failed(format_args!("om.ldap.ca_file: {error}")))
        };
        Connection::open(&self.url, &read_files(read).await?).await
    }

    async fn within_timeout<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        let timeout = self.settings.timeout;
        let finished = tokio::time::timeout(timeout.duration(), work).await;
        finished.map_err(|_| failed(format_args!("no response within {timeout}")))
    }

    async fn read_password(&self) -> Result<Option<String>, Error> {
        let path = self.settings.bind_password_file.clone();
        let read = read_files(move || path.as_deref().map(read_password).transpose()).await;
        read.map_err(|error| error.context("om.ldap.bind_password_file"))
    }

    async fn session_or_login(&self) -> Result<Arc<Session>, Error> {
        let mut refusal = self.refusal.lock().await;
        match self.session() {
            Some(session) => Ok(session),
            None => self.log_in(&mut refusal, self.read_password().await?).await,
        }
    }

    async fn log_in(&self, refusal: &mut Option<Refusal>, password: Option<String>) -> Result<Arc<Session>, Error> {
        let (dn, now) = (&self.settings.bind_dn, self.env.clock.boot());
        let refused = || failed(format_args!("the server refuses the password of `{dn}`, or has locked the account"));
        let known = refusal.as_ref().zip(password.as_deref());
        if known.is_some_and(|(refusal, password)| refusal.forbids(password, self.session().is_some(), now)) {
            return Err(refused());
        }
        let mut connection = self.connect().await?;
        let mut lacks_policy = false;
        if let Some(password) = &password {
            match connection.bind(dn, password).await? {
                Bind::Accepted { has_policy } => (*refusal, lacks_policy) = (None, !has_policy),
                Bind::MustChange => {
                    return Err(failed(format_args!("the server requires a change of the password of `{dn}`")));
                }
                Bind::Refused => {
                    *refusal = Some(Refusal::after(refusal.as_ref(), password, now));
                    return Err(refused());
                }
            }
        }
        let schema = Schema::read(&connection).await?;
        let records_logins = connection.read(dn, "(pwdLastSuccess=*)", &["1.1"]).await?.is_some();
        let session = Arc::new(Session { connection, schema, records_logins, lacks_policy, password, opened: now });
        *self.session.lock() = Some(session.clone());
        Ok(session)
    }
}

async fn read_files<T: Send + 'static>(read: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(read).await.map_err(failed)?.map_err(|error| failed(error.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes of three hours at which a password that is always refused is sent.
    fn attempts(has_session: bool) -> Vec<u64> {
        let mut refusal: Option<Refusal> = None;
        let is_sent = |minute: &u64| {
            let now = Duration::from_mins(*minute);
            let is_sent = !refusal.as_ref().is_some_and(|it| it.forbids("old", has_session, now));
            if is_sent {
                refusal = Some(Refusal::after(refusal.as_ref(), "old", now));
            }
            is_sent
        };
        (0..180).filter(is_sent).collect()
    }

    #[test]
    fn a_refused_password_is_rarely_sent_again_but_a_new_one_at_once() {
        assert_eq!(attempts(true), [0, 5, 15, 35, 75, 135]);
        assert_eq!(attempts(false), Vec::from_iter((0..180).step_by(5)));
        assert!(!Refusal::after(None, "old", Duration::ZERO).forbids("new", true, Duration::ZERO));
    }
}
