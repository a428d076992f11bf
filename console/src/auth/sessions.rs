//! Browser sessions, which exist only in this process's memory.
//!
//! A session has two secrets. The cookie is hidden from scripts, but browsers share cookies between all ports of a
//! host, so a page that the S3 gateway serves can send it and can plant another. The CSRF token is returned only by the
//! login, and the application keeps it in storage that belongs to its own port. A planted cookie does not match that
//! token.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cookie::{Cookie, SameSite};
use http::header::COOKIE;
use http::{HeaderMap, StatusCode};
use ozone_client::proto::om::v1::Login;
use ozone_common::env::{Env, Rng};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use super::Credential;
use crate::config::Config;
use crate::error::ApiError;
use crate::origin::Origin;
use crate::router::API_ROOT;

/// LIMIT: the number of sessions. A further login ends the least recently used session of the user who has the most.
const SESSIONS_MAX: usize = 512;
/// Makes browsers accept a cookie only over HTTPS, and never from another host of the same domain.
const HOST_PREFIX: &str = "__Host-";

/// The hash of a secret. Comparing hashes reveals nothing about the secret through timing.
pub(crate) type Key = [u8; 32];

fn hash(secret: &[u8]) -> Key {
    digest(&SHA256, secret).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Returns 256 random bits as text.
pub(super) fn random_secret(rng: &dyn Rng) -> String {
    let mut bytes = [0; 32];
    rng.fill(&mut bytes);
    hex::encode(bytes)
}

/// Whether a request must have the session's CSRF token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenCheck {
    /// A download or a frame cannot send it.
    IfPresent,
    /// Without it, the browser counts as logged out.
    Required,
    /// Without it, the request counts as forged.
    Change,
}

/// A browser session. Durations are times of `Clock::boot`.
#[derive(Clone)]
pub(crate) struct Session {
    pub key: Key,
    pub credential: Arc<Credential>,
    /// What the OM said about the credential at `verified_at`.
    pub login: Arc<Login>,
    pub verified_at: Duration,
    token: Key,
    used_at: Duration,
    ends_at: Duration,
}

/// The secrets of a new session.
pub(crate) struct Secrets {
    pub cookie: String,
    pub token: String,
}

/// All browser sessions.
pub(crate) struct Sessions {
    table: Mutex<HashMap<Key, Session>>,
    idle_timeout: Duration,
    lifetime: Duration,
    env: Env,
}

impl Sessions {
    pub fn new(config: &Config, env: Env) -> Self {
        let idle_timeout = config.session_idle_timeout.duration();
        let lifetime = config.session_lifetime.duration();
        Self { table: Mutex::default(), idle_timeout, lifetime, env }
    }

    /// Starts a session for a credential that the OM has just verified. It does not outlast the credential.
    pub fn start(&self, credential: Arc<Credential>, login: Arc<Login>) -> Secrets {
        let [cookie, token] = [(); 2].map(|()| random_secret(&*self.env.rng));
        let now = self.env.clock.boot();
        let lifetime = match login.expires_ms {
            0 => self.lifetime,
            expires_ms => self.lifetime.min(Duration::from_millis(expires_ms.saturating_sub(self.env.clock.now_ms()))),
        };
        let mut table = self.table.lock();
        table.retain(|_, session| self.is_live(session, now));
        if table.len() >= SESSIONS_MAX {
            let mut counts: HashMap<&str, usize> = HashMap::new();
            for session in table.values() {
                *counts.entry(&session.login.user).or_default() += 1;
            }
            let rank = |session: &&Session| (counts[session.login.user.as_str()], now.saturating_sub(session.used_at));
            if let Some(key) = table.values().max_by_key(rank).map(|session| session.key) {
                table.remove(&key);
            }
        }
        let key = hash(cookie.as_bytes());
        let ends_at = now.saturating_add(lifetime);
        let session =
            Session { key, credential, login, verified_at: now, token: hash(token.as_bytes()), used_at: now, ends_at };
        table.insert(key, session);
        Secrets { cookie, token }
    }

    fn is_live(&self, session: &Session, now: Duration) -> bool {
        now < session.ends_at && now.saturating_sub(session.used_at) < self.idle_timeout
    }

    /// Returns the session of a request, and restarts its idle timeout.
    pub fn find(&self, cookie_name: &str, headers: &HeaderMap, check: TokenCheck) -> Result<Session, ApiError> {
        let lines = headers.get_all(COOKIE).into_iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let cookies = lines.flat_map(|line| Cookie::split_parse(line.into_owned())).filter_map(Result::ok);
        let mut keys: Vec<Key> = cookies
            .filter(|cookie| cookie.name() == cookie_name)
            .map(|cookie| hash(cookie.value().as_bytes()))
            .collect();
        let mut table = self.table.lock();
        let now = self.env.clock.boot();
        keys.retain(|key| table.get(key).is_some_and(|session| self.is_live(session, now)));
        let chosen = match headers.get("x-csrf-token").map(|token| hash(token.as_bytes())) {
            Some(token) => keys.iter().find(|key| table[*key].token == token),
            // One of several cookies was planted, and only the token can tell which.
            None => keys.first().filter(|_| check == TokenCheck::IfPresent && keys.len() == 1),
        };
        match chosen.and_then(|key| table.get_mut(key)) {
            Some(session) => {
                session.used_at = now;
                Ok(session.clone())
            }
            None if check == TokenCheck::Change && !keys.is_empty() => {
                let text = "the header `x-csrf-token` must have the session's CSRF token; reload the page";
                Err(ApiError::new(StatusCode::FORBIDDEN, "INVALID_CSRF_TOKEN", text))
            }
            None => Err(ApiError::unauthenticated("log in, or send an access key and its secret with HTTP Basic")),
        }
    }

    /// Stores what the OM has just said about a session's credential.
    pub fn record_verification(&self, key: Key, login: Arc<Login>) {
        if let Some(session) = self.table.lock().get_mut(&key) {
            session.login = login;
            session.verified_at = self.env.clock.boot();
        }
    }

    pub fn end(&self, key: Key) {
        self.table.lock().remove(&key);
    }
}

/// Returns the name of the session cookie. It contains the port, so that two consoles on one host do not share it.
pub(crate) fn cookie_name(config: &Config, origin: &Origin) -> String {
    let prefix = if origin.console_url(config).starts_with("https:") { HOST_PREFIX } else { "" };
    format!("{prefix}ozone-session{}", origin.host.port_u16().map(|port| format!("-{port}")).unwrap_or_default())
}

/// Returns the `Set-Cookie` value that stores a session's secret until the browser closes, or that removes it.
pub(crate) fn set_cookie(name: String, secret: Option<String>) -> String {
    let is_secure = name.starts_with(HOST_PREFIX);
    let is_removal = secret.is_none();
    let mut cookie = Cookie::build((name, secret.unwrap_or_default()))
        .http_only(true)
        .same_site(SameSite::Strict)
        .secure(is_secure)
        .path(if is_secure { "/" } else { API_ROOT })
        .build();
    if is_removal {
        cookie.set_max_age(cookie::time::Duration::ZERO);
    }
    cookie.to_string()
}

#[cfg(test)]
mod tests {
    use ozone_common::env::ManualClock;

    use super::TokenCheck::{Change, IfPresent, Required};
    use super::*;

    const MINUTE_MS: u64 = 60_000;

    fn setup() -> (Sessions, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::at(0));
        (Sessions::new(&Config::default(), Env { clock: clock.clone(), ..Env::system() }), clock)
    }

    fn start(sessions: &Sessions, user: &str, expires_ms: u64) -> Secrets {
        let login = Login { user: user.into(), expires_ms, ..Login::default() };
        sessions.start(Arc::new(Credential::new(user.into(), "secret".into(), None)), Arc::new(login))
    }

    fn find(
        sessions: &Sessions,
        cookies: &[&Secrets],
        token: Option<&Secrets>,
        check: TokenCheck,
    ) -> Result<String, u16> {
        let line: String = cookies.iter().map(|secrets| format!("; id={}", secrets.cookie)).collect();
        let mut headers = HeaderMap::new();
        headers.insert(COOKIE, format!("malformed; other=é{line}").into_bytes().try_into().unwrap());
        if let Some(secrets) = token {
            headers.insert("x-csrf-token", secrets.token.parse().unwrap());
        }
        let found = sessions.find("id", &headers, check);
        found.map(|session| session.login.user.clone()).map_err(|error| error.status.as_u16())
    }

    #[test]
    fn a_planted_cookie_never_replaces_the_session_of_the_token() {
        let (sessions, _) = setup();
        let (own, planted) = (&start(&sessions, "ann", 0), &start(&sessions, "eve", 0));
        for (cookies, token, check, expected) in [
            (&[own][..], Some(own), Change, Ok("ann")),
            (&[own][..], None, IfPresent, Ok("ann")),
            (&[own][..], None, Required, Err(401)),
            (&[own][..], None, Change, Err(403)),
            (&[][..], Some(own), Change, Err(401)),
            (&[planted, own][..], Some(own), Change, Ok("ann")),
            (&[planted, own][..], None, IfPresent, Err(401)),
            (&[planted][..], Some(own), IfPresent, Err(401)),
            (&[planted][..], Some(own), Change, Err(403)),
        ] {
            assert_eq!(find(&sessions, cookies, token, check), expected.map(String::from), "{check:?} {expected:?}");
        }
    }

    #[test]
    fn a_session_ends_when_idle_too_old_or_its_credential_expires() {
        let (sessions, clock) = setup();
        let [idle, active, temporary] = [0, 0, 90 * MINUTE_MS].map(|expires_ms| start(&sessions, "ann", expires_ms));
        let is_live = |secrets: &Secrets| find(&sessions, &[secrets], None, IfPresent).is_ok();
        for minutes in (30..=720).step_by(30) {
            clock.advance(30 * MINUTE_MS);
            assert_eq!((is_live(&active), is_live(&temporary)), (minutes < 720, minutes < 90), "{minutes}");
            assert!(minutes < 60 || !is_live(&idle));
        }
    }

    #[test]
    fn many_logins_of_one_user_end_only_that_users_sessions() {
        let (sessions, clock) = setup();
        let (other, first) = (start(&sessions, "ann", 0), start(&sessions, "eve", 0));
        clock.advance(1);
        for _ in 0..SESSIONS_MAX {
            start(&sessions, "eve", 0);
        }
        assert_eq!(sessions.table.lock().len(), SESSIONS_MAX);
        assert_eq!([other, first].map(|secrets| find(&sessions, &[&secrets], None, IfPresent).is_ok()), [true, false]);
    }
}
