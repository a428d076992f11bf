//! Makes backups at `backup.interval`, in the process of the SCM that leads.
//!
//! The schedule has no state of its own. A new leader finds the time of the last backup in the target. The SCM decides
//! whether a backup is overdue, because it must also notice a leader that has no schedule.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use metrics::{counter, gauge};
use ozone_backup::{BackupId, Cluster, Config, Entry, Key, Request, State, Target};
use ozone_client::proto::scm::v1::{BackupSchedule, StoredBackup};
use ozone_client::{Authentication, Client, Identity};
use ozone_common::backoff::Doubling;
use ozone_common::env::Env;
use ozone_common::{Error, Result};
use ozone_rpc::Credentials;
use ozone_rpc::background::Task;
use ozone_scm::BackupHost;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{Role, Settings};

/// How often the leadership is checked, and the progress is passed on.
const TICK: Duration = Duration::from_millis(500);
/// The pauses after failures.
const RETRIES: Doubling = Doubling::from_ms(2000, 15 * 60_000);
/// The target is listed at least this often, which reveals backups that an admin made or deleted.
const LIST_INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);
/// The timeout of each call to a manager.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// LIMIT: maximum number of backups that the SCM lists.
const LISTED_MAX: usize = 1000;

/// What this process knows about the backups.
#[derive(Clone, Default)]
struct Progress {
    last_success_ms: Option<u64>,
    /// The cause of the last attempt's failure.
    failure: Option<String>,
}

/// Lists the target, and passes the result on to the SCM.
async fn list_backups(target: &Target, key: &Key, host: &BackupHost) -> Result<Vec<Entry>> {
    let entries = target.list(Some(key)).await?;
    host.set_backups(entries.iter().rev().take(LISTED_MAX).map(describe).collect());
    Ok(entries)
}

fn describe(entry: &Entry) -> StoredBackup {
    let (state, bytes, expires_ms, warnings) = match &entry.state {
        State::Complete(manifest) => ("COMPLETE", manifest.bytes(), manifest.expires_ms, manifest.warnings.clone()),
        State::Incomplete => ("INCOMPLETE", 0, 0, Vec::new()),
        State::Unreadable(error) => ("UNREADABLE", 0, 0, vec![error.message.clone()]),
    };
    let id = entry.id.to_string();
    let created_ms = entry.id.created_ms;
    StoredBackup { id, created_ms, state: state.to_owned(), bytes, expires_ms, warnings }
}

/// The backup schedule of one SCM.
pub(crate) struct Schedule {
    config: Config,
    kms: String,
    client: Client,
    /// The settings at startup, and through them those of later reloads.
    settings: Settings,
    credentials: Credentials,
    env: Env,
    progress: watch::Sender<Progress>,
}

impl Schedule {
    /// Returns the schedule, or `None` if the settings have none.
    pub fn new(settings: &Settings, credentials: &Credentials, env: &Env) -> Result<Option<Self>> {
        if !settings.backup.is_scheduled() {
            return Ok(None);
        }
        let oms = if settings.om.members.is_empty() { &settings.client.om_addresses } else { &settings.om.members };
        let config = ozone_client::Config::new(oms.clone(), Identity::User(String::new()));
        let config = ozone_client::Config { scm_addresses: settings.scm_addresses(Role::Scm(1)), ..config };
        let client = Client::connect_with(config, Authentication::Role(credentials.clone()), env.clone())?;
        Ok(Some(Self {
            config: settings.backup.clone(),
            kms: settings.s3.kms.clone(),
            client,
            settings: settings.clone(),
            credentials: credentials.clone(),
            env: env.clone(),
            progress: watch::Sender::new(Progress::default()),
        }))
    }

    fn cluster(&self) -> Cluster {
        let reloaded = self.settings.updates.latest();
        let Settings { om, scm, .. } = reloaded.as_deref().unwrap_or(&self.settings);
        // The secret does not identify an SCM, so its holder acts as an admin.
        let user = |admins: &[String]| -> Option<Arc<str>> {
            admins.first().filter(|_| self.credentials.secret().is_some()).map(|admin| admin.as_str().into())
        };
        let client = self.client.clone();
        Cluster { client, om_user: user(&om.admins), scm_user: user(&scm.admins), timeout: CALL_TIMEOUT }
    }

    /// Starts an SCM that has no schedule. The returned future completes when it has stopped.
    pub async fn start_scm_alone(
        settings: Settings,
        credentials: Credentials,
        env: Env,
        stop: CancellationToken,
    ) -> Result<BoxFuture<'static, Result<()>>> {
        let (scm, host) = BackupHost::start(settings.scm, credentials, env, stop).await?;
        let interval_ms = settings.backup.interval.as_millis();
        let warn_if_missing = settings.backup.warn_if_missing;
        host.set_schedule(BackupSchedule { interval_ms, warn_if_missing, ..BackupSchedule::default() });
        Ok(Box::pin(scm.join()))
    }

    /// Starts the SCM and the schedule. The returned future completes when both have stopped.
    pub async fn start_with_scm(
        self,
        config: ozone_scm::Config,
        stop: CancellationToken,
    ) -> Result<BoxFuture<'static, Result<()>>> {
        let task = config.tasks.add("scheduled backup", &self.env.clock);
        let (scm, host) = BackupHost::start(config, self.credentials.clone(), self.env.clone(), stop.clone()).await?;
        let schedule = tokio::spawn(stop.run_until_cancelled_owned(async move {
            tokio::join!(self.make_backups(&host, &task), self.report(&host));
        }));
        Ok(Box::pin(async move {
            let outcome = scm.join().await;
            schedule.abort();
            match schedule.await {
                Err(error) if error.is_panic() => Err(Error::internal(format!("the backup schedule failed: {error}"))),
                _ => outcome,
            }
        }))
    }

    /// Passes the progress on to the SCM and the metrics, also while a backup hangs.
    async fn report(&self, host: &BackupHost) {
        let last_success = gauge!("ozone_scm_backup_last_success_timestamp_seconds");
        loop {
            let progress = if host.is_leader() { self.progress.borrow().clone() } else { Progress::default() };
            last_success.set((progress.last_success_ms.unwrap_or(0) / 1000) as f64);
            host.set_schedule(BackupSchedule {
                target: self.config.target.clone(),
                interval_ms: self.config.interval.as_millis(),
                retention_ms: self.config.retention.as_millis(),
                warn_if_missing: self.config.warn_if_missing,
                last_success_ms: progress.last_success_ms.unwrap_or(0),
                failure: progress.failure.unwrap_or_default(),
            });
            sleep(TICK).await;
        }
    }

    async fn make_backups(&self, host: &BackupHost, task: &Task) {
        let failures = counter!("ozone_scm_backup_failures_total");
        let mut retry = Duration::ZERO;
        loop {
            if !host.is_leader() {
                task.stand_by();
                self.progress.send_replace(Progress::default());
                sleep(TICK).await;
                continue;
            }
            let step = async {
                let outcome = self.step(host).await;
                if let Err(error) = &outcome {
                    // Unlike for other tasks, even a single failure matters.
                    tracing::error!(%error, "the scheduled backup failed; retrying");
                }
                let failure = outcome.as_ref().err().map(|error| error.message.clone());
                self.progress.send_modify(|progress| progress.failure = failure);
                outcome
            };
            let pause = match task.step(step).await {
                Some(pause) => {
                    retry = Duration::ZERO;
                    pause.min(LIST_INTERVAL_MAX)
                }
                None => {
                    failures.increment(1);
                    retry = RETRIES.next(retry);
                    retry.min(self.config.interval.duration())
                }
            };
            let stepped_down = async {
                while host.is_leader() {
                    sleep(TICK).await;
                }
            };
            // Either outcome ends the pause.
            let _stepped_down = tokio::time::timeout(pause, stepped_down).await;
        }
    }

    /// Makes a backup if one is due, and then deletes the expired ones. Returns the pause until the next step.
    async fn step(&self, host: &BackupHost) -> Result<Duration> {
        let config = self.config.clone();
        let cluster = self.credentials.cluster;
        let now_ms = host.now_ms();
        // The files are read for each backup, so that they can be replaced without a restart.
        let open = move || Ok::<_, Error>((Key::load(&config.key_file)?, Target::open(&config.target, &config)?));
        let opened = tokio::task::spawn_blocking(open).await;
        let (key, target) = opened.map_err(|panic| Error::internal(panic.to_string()))??;
        let entries = list_backups(&target, &key, host).await?;
        let last_success_ms = ozone_backup::last_success_ms(&entries, cluster, now_ms);
        self.progress.send_modify(|progress| progress.last_success_ms = last_success_ms);
        let due_ms = last_success_ms.map_or(0, |last_ms| last_ms.saturating_add(self.config.interval.as_millis()));
        if due_ms > now_ms {
            return Ok(Duration::from_millis(due_ms - now_ms));
        }
        let retention = self.config.retention.duration();
        let request = Request {
            target: &target,
            key: &key,
            secret: self.credentials.secret(),
            kms: &self.kms,
            pin: self.config.pin.then_some(retention),
            retention: Some(retention),
            bandwidth: self.config.bandwidth.get(),
        };
        let created = self.cluster().create(&request, &self.env).await;
        // The error's code is no evidence, because a manager whose own disk is full returns the same one.
        if created.is_err()
            && target.was_full()
            && let Some(latest) = entries.iter().rfind(|entry| Some(entry.id.created_ms) == last_success_ms)
        {
            // Expired backups otherwise go only after a success, for which they may leave no space.
            self.delete_expired(&target, &entries, latest.id).await?;
        }
        let manifest = created?.manifest;
        tracing::info!(backup = %manifest.id, bytes = manifest.bytes(), "made a backup");
        for warning in &manifest.warnings {
            tracing::warn!(backup = %manifest.id, "{warning}");
        }
        self.progress.send_modify(|progress| progress.last_success_ms = Some(manifest.id.created_ms));
        self.delete_expired(&target, &entries, manifest.id).await?;
        list_backups(&target, &key, host).await?;
        // A pause of its own keeps the backups apart even if the OM's time, which dates them, differs from the SCM's.
        Ok(self.config.interval.duration())
    }

    /// Deletes the expired backups among `entries`, except `latest`.
    async fn delete_expired(&self, target: &Target, entries: &[Entry], latest: BackupId) -> Result<()> {
        let holds = self.cluster().holds().await?;
        // Until a restore is released, the admin may still need another backup.
        if holds.holds.iter().any(|hold| hold.name == ozone_om::tables::restore::HOLD) {
            tracing::info!("keeping the expired backups until `ozone admin restore release`");
        } else {
            let cluster = self.credentials.cluster;
            let expired = ozone_backup::expired(entries, cluster, latest, holds.expiry_ms);
            for id in expired.into_iter().chain(ozone_backup::expired_by_pin(entries, cluster, latest, &holds)) {
                // ORDER: the pin goes last, so that a backup that looks complete has it.
                let deleted = async {
                    target.delete(id).await?;
                    self.cluster().unpin(id).await
                };
                match deleted.await {
                    Ok(()) => tracing::info!(backup = %id, "deleted an expired backup"),
                    Err(error) => {
                        counter!("ozone_scm_backup_failures_total").increment(1);
                        tracing::error!(backup = %id, %error, "failed to delete an expired backup");
                    }
                }
            }
        }
        Ok(())
    }
}
