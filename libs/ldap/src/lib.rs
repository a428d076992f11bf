//! Looks up accounts and verifies passwords in an LDAP directory, such as OpenLDAP or Active Directory (RFC 4511).
//!
//! Searches share one session with each server (`server.rs`), and a user's password is verified on a connection of its
//! own. No account is cached here. An incomplete result is an error, because a missing group could hide a deny.

mod connection;
mod dirsrv;
mod dn;
mod entry;
mod groups;
mod listing;
mod password_policy;
mod schema;
mod server;
mod settings;
mod start_tls;
mod time;
mod transport;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ldap3::ldap_escape;
use ozone_common::env::Env;
use ozone_common::{Error, ErrorCode};

use self::connection::Bind;
use self::entry::Entry;
pub use self::groups::Group;
use self::groups::Groups;
pub use self::listing::Listing;
use self::server::{Server, Session};
pub use self::settings::Settings;

/// LIMIT: bytes in a user's name and in a password.
pub const TEXT_MAX: usize = 1024;

/// A user's entry in the directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Account {
    /// The entry's distinguished name.
    pub dn: String,
    /// The ID that the entry keeps when it is renamed or moved. It is empty if the server shows none.
    pub id: String,
    /// The user's name. A directory ignores letter case and allows aliases, so it can differ from the name in a search.
    pub name: String,
    /// The reason that the account must not be used, such as `disabled`.
    pub obstacle: Option<&'static str>,
    /// When the password was last set, in milliseconds since the Unix epoch, or 0 if the server does not show that.
    pub password_changed_ms: u64,
    /// Whether the server records no such time, so that `password_changed_ms` is that of the entry's last edit. It is
    /// 0 again after the server has changed the entry by itself, for example for a login.
    pub is_password_time_inferred: bool,
    /// The user's groups, including nested ones.
    pub groups: Vec<Group>,
}

/// The client of a directory.
pub struct Directory {
    settings: Arc<Settings>,
    env: Env,
    servers: Vec<Arc<Server>>,
    /// The index of the server to try first, which is the last one that responded.
    preferred: AtomicUsize,
}

fn failed(reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Unavailable, reason.to_string())
}

/// The obstacle of an entry whose name would depend on its set of aliases, although a deny knows only one name.
const AMBIGUOUS: &str = "ambiguous, because om.ldap.user_attribute has several values and the entry's RDN has none";
const MUST_CHANGE: &str = "restricted until its password is changed";

impl Directory {
    /// Creates the client, without connecting. Returns `None` if the settings name no server.
    pub fn new(settings: &Settings, env: &Env) -> Option<Self> {
        let settings = Arc::new(settings.clone());
        let servers = Vec::from_iter(settings.urls.iter().map(|url| Arc::new(Server::new(url, &settings, env))));
        settings.is_set().then(|| Self { settings, env: env.clone(), servers, preferred: AtomicUsize::new(0) })
    }

    /// Checks that the server at `url` accepts new connections and the bind, and serves searches. Call it regularly,
    /// because it also keeps the server's session open, and applies a new password file to it.
    ///
    /// # Errors
    /// `Unavailable` with the step that has failed, or `InvalidArgument` if the settings lack the URL.
    pub async fn check_server(&self, url: &str) -> Result<(), Error> {
        let server = self.servers.iter().find(|server| server.url == url);
        let server = server.ok_or_else(|| Error::invalid(format!("`{url}` is not in om.ldap.urls")))?;
        let renewed = server.renew().await;
        if renewed.is_err() && server.session().is_none() {
            return renewed;
        }
        server.run(|session| self.probe(session)).await?;
        renewed.map_err(|error| error.context("lookups work only while an earlier connection lasts"))?;
        server.run(|session| async move { password_policy::check_default(&session, &self.settings).await }).await
    }

    /// Checks that at least one server serves searches.
    ///
    /// # Errors
    /// `Unavailable`, with the failure of each server.
    pub async fn check_lookups(&self) -> Result<(), Error> {
        self.on_any_server(|_, session| self.probe(session)).await
    }

    /// Returns a user's account, or `None` if the directory has none.
    ///
    /// # Errors
    /// `Unavailable` if no server gives a complete and unambiguous response.
    pub async fn find(&self, user: &str) -> Result<Option<Account>, Error> {
        self.look_up(user, None).await
    }

    /// Like [`Self::find`], but also returns `None` if the password is wrong. A password that the user must change
    /// first is an obstacle.
    ///
    /// # Errors
    /// Those of [`Self::find`].
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<Option<Account>, Error> {
        // A bind with an empty password is anonymous, and succeeds (RFC 4513, section 5.1.2). Some servers end the
        // password at a NUL.
        if password.is_empty() || password.contains('\0') || password.len() > TEXT_MAX {
            return Ok(None);
        }
        self.look_up(user, Some(password)).await
    }

    /// Returns the DNs of the entries that list a user or one of her groups, but fail `group_filter`.
    ///
    /// # Errors
    /// Those of [`Self::find`].
    pub async fn ignored_groups(&self, user: &str) -> Result<Vec<String>, Error> {
        self.on_any_server(|_, session| async move {
            let Some(entry) = self.entry_of(&session, user).await? else { return Ok(Vec::new()) };
            Groups { session: &session, settings: &self.settings, user: &entry }.ignored().await
        })
        .await
    }

    /// Returns a user's groups, apart from those that she is in only through the groups with the DNs `ends`.
    ///
    /// # Errors
    /// Those of [`Self::find`].
    pub async fn groups_up_to(&self, user: &str, ends: &BTreeSet<String>) -> Result<Vec<Group>, Error> {
        self.on_any_server(|_, session| async move {
            let Some(entry) = self.entry_of(&session, user).await? else { return Ok(Vec::new()) };
            Groups { session: &session, settings: &self.settings, user: &entry }.find(ends).await
        })
        .await
    }

    /// Returns all groups that have one of `names`, and perhaps some with another spelling.
    ///
    /// # Errors
    /// Those of [`Self::find`].
    pub async fn groups_named(&self, names: &BTreeSet<String>) -> Result<Vec<Group>, Error> {
        let mut found = Vec::new();
        for names in Vec::from_iter(names).chunks(groups::NAMES_PER_SEARCH) {
            let search = |_, session: Arc<Session>| async move { groups::named(&session, &self.settings, names).await };
            found.extend(self.on_any_server(search).await?);
        }
        Ok(found)
    }

    async fn look_up(&self, user: &str, password: Option<&str>) -> Result<Option<Account>, Error> {
        if user.is_empty() || user.len() > TEXT_MAX || user.contains(char::is_control) {
            return Ok(None);
        }
        self.on_any_server(|server, session| async move {
            let Some(account) = self.account_of(&session, user).await? else { return Ok(None) };
            let Some(password) = password else { return Ok(Some(account)) };
            let verdict = server.connect().await?.bind(&account.dn, password).await?;
            Ok(match verdict {
                Bind::Accepted { .. } => Some(account),
                Bind::MustChange => Some(Account { obstacle: account.obstacle.or(Some(MUST_CHANGE)), ..account }),
                Bind::Refused => None,
            })
        })
        .await
    }

    /// Tries one server after another.
    async fn on_any_server<T, F>(&self, work: impl Fn(Arc<Server>, Arc<Session>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for offset in 0..self.servers.len() {
            let index = (first + offset) % self.servers.len();
            let server = &self.servers[index];
            match server.run(|session| work(server.clone(), session)).await {
                Ok(result) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(result);
                }
                Err(error) => failures.push(format!("{}: {}", server.url, error.message)),
            }
        }
        Err(failed(failures.join("; ")))
    }

    /// Runs searches like those of a lookup, so that it fails at the same limits of the server.
    async fn probe(&self, session: Arc<Session>) -> Result<(), Error> {
        let Settings { user_base, group_filter, .. } = &*self.settings;
        session.connection.require_entry(user_base).await?;
        session.connection.require_entry(self.settings.group_base()).await?;
        let filter = format!("(&{group_filter}(|{}))", groups::has_member(&session, std::slice::from_ref(user_base)));
        session.connection.search_some(self.settings.group_base(), &filter, &["1.1"]).await.map(drop)
    }

    /// Returns the only entry that has the name `user`.
    async fn entry_of(&self, session: &Session, user: &str) -> Result<Option<Entry>, Error> {
        let Settings { user_base, user_attribute, user_filter, .. } = &*self.settings;
        let filter = format!("(&{user_filter}({user_attribute}={}))", ldap_escape(user));
        let attributes = [&[user_attribute.as_str()], Entry::USER_ATTRIBUTES].concat();
        let mut entries = session.connection.search(user_base, &filter, &attributes).await?;
        match entries.len() {
            0 | 1 => Ok(entries.pop()),
            count => Err(failed(format_args!("{count} entries match `{filter}`"))),
        }
    }

    async fn account_of(&self, session: &Session, user: &str) -> Result<Option<Account>, Error> {
        let Some(entry) = self.entry_of(session, user).await? else { return Ok(None) };
        let name = entry.name(&self.settings.user_attribute)?;
        if let Some(name) = name.filter(|name| *name != user) {
            // This fails if another entry has the name too.
            self.entry_of(session, name).await?;
        }
        let now_ms = self.env.clock.now_ms();
        let mut obstacle = entry.obstacle(now_ms)?.or(name.is_none().then_some(AMBIGUOUS));
        if obstacle.is_none() {
            let (settings, now_s) = (&*self.settings, (now_ms / 1000).cast_signed());
            obstacle = password_policy::Check { session, settings, user: &entry, now_s }.obstacle().await?;
        }
        if obstacle.is_none() {
            obstacle = dirsrv::obstacle(&session.connection, &entry, now_ms.cast_signed()).await?;
        }
        let groups = Groups { session, settings: &self.settings, user: &entry }.find(&BTreeSet::new()).await?;
        let recorded_ms = entry.password_changed_ms()?;
        let is_password_time_inferred = recorded_ms == 0 && session.may_lack_password_time(&entry);
        Ok(Some(Account {
            dn: entry.dn().to_owned(),
            id: entry.id(),
            password_changed_ms: if is_password_time_inferred { entry.edited_ms()? } else { recorded_ms },
            is_password_time_inferred,
            name: self.settings.spell(name.unwrap_or(user)),
            obstacle,
            groups,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_empty_password_or_name_reaches_no_server() {
        // Any search would fail at this file.
        let ca_file = Some("/nonexistent".into());
        let settings = Settings { urls: vec!["ldaps://localhost".into()], ca_file, ..Settings::default() };
        let directory = Directory::new(&settings, &Env::system()).unwrap();
        let long = "a".repeat(TEXT_MAX + 1);
        for (user, password) in [("ann", ""), ("ann", "\0"), ("ann", &long), ("", "p"), ("ann\0", "p"), (&long, "p")] {
            assert_eq!(directory.authenticate(user, password).await.unwrap(), None);
        }
        assert!(directory.authenticate("ann", "p").await.unwrap_err().message.contains("om.ldap.ca_file"));
    }
}
