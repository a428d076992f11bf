//! Keeps a role's settings in step with the stored ones.
//!
//! The role's activity reports say which version it has, and the SCM responds with any other. The role keeps a copy in
//! a file, for a start at which no SCM is reachable.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ozone_client::CallContext;
use ozone_client::proto::scm::v1::{GetStoredSettings, RoleSetting, RoleSettings, StoredSetting, StoredSettings};
use ozone_client::scm::Scm;
use ozone_common::checksum::crc32c;
use ozone_common::config::{UpdateSender, Updates};
use ozone_common::env::Env;
use ozone_rpc::Credentials;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::defaults::Proposal;
use super::{Combined, Stored, Values, change, names, read_file};
use crate::reload::{is_read_by, is_reloadable};
use crate::{Error, Role, Settings};

const HEADER: &str = "# A copy of the settings that the SCM stores. Change them with `ozone admin config set`.\n";
/// LIMIT: how long a role delays its start for SCMs that do not respond.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the other SCMs after one has responded, because its tables may be stale.
const FETCH_GRACE: Duration = Duration::from_millis(200);
/// The pause before a failed write of the copy is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// LIMIT: maximum number of bytes of a value that a report shows.
const SHOWN_MAX: usize = 200;

/// Connects the activity reports of a role to its follower.
pub(crate) struct Link {
    report: watch::Receiver<RoleSettings>,
    received: watch::Sender<StoredSettings>,
}

impl Link {
    /// Returns the settings for the role's next report.
    pub fn report(&self) -> RoleSettings {
        self.report.borrow().clone()
    }

    /// Passes on the stored settings from the SCM's response to a report.
    pub fn receive(&self, stored: StoredSettings) {
        self.received.send_replace(stored);
    }
}

/// Returns the settings with which a role starts, given its host's `own` ones. The returned future applies each later
/// change of either the own or the stored settings, until it is dropped. It writes into the role's directory, so poll it
/// only once the role has started.
///
/// # Errors
/// Fails if the settings cannot be listed.
pub(crate) async fn follow(
    role: Role,
    own: Settings,
    scm_addresses: Vec<String>,
    credentials: &Credentials,
    env: &Env,
) -> Result<(Settings, Link, impl Future<Output = ()> + Send + use<>), Error> {
    let ignore = |error: &Error| tracing::warn!(%role, %error, "ignoring a file with cluster settings");
    let path = Stored::path(role, &own);
    let own = Arc::new(own);
    let saved: Stored = read_file(&path, env).inspect_err(ignore).unwrap_or_default();
    let proposal = Proposal::read(&own, env).inspect_err(ignore).unwrap_or_default();
    let proposed = if proposal.cluster == credentials.cluster.to_string() { proposal.defaults } else { Values::new() };
    let fetched = fetch(scm_addresses, credentials, env).await;
    let stored = fetched.filter(|fetched| fetched.version > saved.version).unwrap_or_else(|| saved.clone());

    let combined = own.combine(&stored.or_proposed(&proposed));
    let (sender, updates) = Updates::channel();
    let mut follower = Follower {
        role,
        env: env.clone(),
        path,
        at_start: combined.settings.cluster_values()?,
        latest: BTreeMap::new(),
        own,
        stored,
        saved,
        proposed,
        sender,
        report: watch::Sender::default(),
    };
    follower.publish(&combined)?;
    let mut settings = Settings { updates, ..combined.settings };
    settings.scm.settings_check = change::checker(follower.own.clone());
    let (received, receiver) = watch::channel(StoredSettings::default());
    Ok((settings, Link { report: follower.report.subscribe(), received }, follower.run(receiver)))
}

/// Returns the newest settings among the SCMs that are up. The roles of a cluster may start in any order, so this does
/// not wait for an SCM that refuses the connection.
async fn fetch(addresses: Vec<String>, credentials: &Credentials, env: &Env) -> Option<Stored> {
    let mut calls = FuturesUnordered::new();
    for address in addresses {
        calls.push(fetch_from(address, credentials, env));
    }
    let mut deadline = Instant::now() + FETCH_TIMEOUT;
    let mut responses = Vec::new();
    while let Ok(Some(outcome)) = timeout_at(deadline, calls.next()).await {
        match outcome {
            Ok(stored) => {
                responses.push(stored);
                deadline = deadline.min(Instant::now() + FETCH_GRACE);
            }
            Err(error) => tracing::debug!(%error, "failed to get the stored settings from an SCM"),
        }
    }
    responses.into_iter().max_by_key(|stored| stored.version).map(Stored::from)
}

async fn fetch_from(
    address: String,
    credentials: &Credentials,
    env: &Env,
) -> Result<StoredSettings, Box<dyn std::error::Error + Send + Sync>> {
    // A session would keep trying until its deadline.
    drop(TcpStream::connect(&address).await?);
    let scm = Scm::connect(vec![address], credentials, env.clone())?;
    Ok(scm.get_stored_settings(&CallContext::new("settings", None, FETCH_TIMEOUT), GetStoredSettings {}).await?)
}

/// Returns a value for a report. The checksum keeps different long values distinct.
fn shorten(text: Option<&String>) -> String {
    match text {
        None => "(not set)".to_owned(),
        Some(text) if text.len() <= SHOWN_MAX => text.clone(),
        Some(text) => format!("{}... ({:08x})", &text[..text.floor_char_boundary(SHOWN_MAX)], crc32c(text.as_bytes())),
    }
}

struct Follower {
    role: Role,
    env: Env,
    path: PathBuf,
    /// The values with which the role started.
    at_start: BTreeMap<&'static str, String>,
    /// The latest values of the settings that the role reads.
    latest: BTreeMap<&'static str, String>,
    /// The host's own settings as of the latest reload.
    own: Arc<Settings>,
    stored: Stored,
    /// The contents of the file.
    saved: Stored,
    /// The defaults from the creation of the cluster, if this host has created it.
    proposed: Values,
    sender: UpdateSender<Settings>,
    report: watch::Sender<RoleSettings>,
}

impl Follower {
    async fn run(mut self, mut received: watch::Receiver<StoredSettings>) {
        let mut reloads = self.own.updates.clone();
        self.save().await;
        loop {
            let mut is_reload = false;
            tokio::select! {
                biased;
                Some(own) = reloads.next() => (self.own, is_reload) = (own, true),
                Ok(()) = received.changed() => {
                    self.stored = received.borrow_and_update().clone().into();
                    tracing::info!(role = %self.role, version = self.stored.version, "received the stored settings");
                }
                () = tokio::time::sleep(RETRY_DELAY), if self.saved != self.stored => {}
                else => return,
            }
            // ORDER: `ozone admin config set` waits for the report, after which a restart must find the new values.
            self.save().await;
            let combined = self.own.combine(&self.stored.or_proposed(&self.proposed));
            let before = std::mem::take(&mut self.latest);
            if let Err(error) = self.publish(&combined) {
                tracing::error!(%error, "failed to report the cluster settings");
            }
            if is_reload || before != self.latest {
                self.sender.send(combined.settings);
            }
        }
    }

    /// Updates the role's copy, and deletes the proposed defaults once they are stored.
    async fn save(&mut self) {
        let is_proposal_stored = self.proposes() && self.stored.has_defaults;
        if self.saved == self.stored && !is_proposal_stored {
            return;
        }
        let disk = self.env.disk.clone();
        let path = self.path.clone();
        let text = toml::to_string(&self.stored);
        let proposal = is_proposal_stored.then(|| Proposal::path(&self.own));
        let write = move || {
            disk.write_atomic(&path, (HEADER.to_owned() + &text.map_err(std::io::Error::other)?).as_bytes())?;
            match proposal.map_or(Ok(()), |path| disk.remove_file(&path)) {
                // Another SCM of this host has deleted it.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                outcome => outcome,
            }
        };
        match tokio::task::spawn_blocking(write).await.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(()) => self.saved = self.stored.clone(),
            Err(error) => tracing::warn!(
                %error, path = %self.path.display(),
                "failed to save the stored settings; a restart applies them only if an SCM is reachable"
            ),
        }
        if self.stored.has_defaults {
            self.proposed.clear();
        }
    }

    fn proposes(&self) -> bool {
        matches!(self.role, Role::Scm(_)) && !self.proposed.is_empty()
    }

    /// Updates the report, and logs what is new in it.
    fn publish(&mut self, combined: &Combined) -> Result<(), Error> {
        let role = self.role;
        let own = self.own.cluster_values()?;
        let values = combined.settings.cluster_values()?;
        let mut settings = Vec::new();
        for name in names::ALL.iter().map(|setting| setting.name).filter(|name| is_read_by(name, role)) {
            let value = values.get(name);
            let own = own.get(name);
            let at_start = self.at_start.get(name);
            let setting = RoleSetting {
                name: name.to_owned(),
                value: (!names::may_differ(name)).then(|| shorten(value)),
                until_restart: (!is_reloadable(name) && at_start != value).then(|| shorten(at_start)),
                overridden: (self.own.named.contains(name) && own != value).then(|| shorten(own)),
                rejected: combined.rejected.get(name).map(|reason| shorten(Some(reason))),
            };
            if !self.report.borrow().settings.contains(&setting) {
                if let Some(reason) = &setting.rejected {
                    tracing::warn!(%role, name, reason, "ignoring a stored setting that is invalid on this host");
                } else if setting.overridden.is_some() {
                    tracing::warn!(%role, name, "the stored value of a setting overrides this host's own");
                }
                if setting.until_restart.is_some() && combined.origins.contains_key(name) {
                    tracing::warn!(%role, name, "a stored setting takes effect only after a restart");
                }
            }
            settings.push(setting);
        }
        let proposed = self.proposed.clone().into_iter().filter(|_| self.proposes());
        let defaults = proposed.map(|(name, value)| StoredSetting { name, value, is_default: true }).collect();
        self.report.send_replace(RoleSettings { version: self.stored.version, settings, defaults });
        self.latest = values.into_iter().filter(|(name, _)| is_read_by(name, role)).collect();
        Ok(())
    }
}
