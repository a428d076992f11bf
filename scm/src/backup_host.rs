//! The part of a running SCM that the backup schedule beside it uses.

use std::sync::Arc;

use futures::future::BoxFuture;
use ozone_common::Result;
use ozone_common::env::Env;
use ozone_proto::scm::v1::{BackupSchedule, StoredBackup};
use ozone_rpc::Credentials;
use tokio_util::sync::CancellationToken;

use crate::scm::Scm;
use crate::{Config, Handle, server};

/// A running SCM, as the backup schedule sees it.
pub struct BackupHost(Arc<Scm>);

impl BackupHost {
    /// Starts an SCM like [`crate::start`].
    ///
    /// # Errors
    /// See [`crate::start`].
    pub fn start(
        config: Config,
        credentials: Credentials,
        env: Env,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<(Handle, Self)>> {
        // Without the box, the caller's crate would compile the whole SCM a second time.
        Box::pin(async move {
            server::open(config, credentials, env, shutdown).await.map(|(handle, scm)| (handle, Self(scm)))
        })
    }

    /// Returns whether this SCM leads its group.
    pub fn is_leader(&self) -> bool {
        self.0.log.status().leader
    }

    /// Returns the group's time in UTC milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    /// Sets the state of the schedule, for the status and the list of events.
    pub fn set_schedule(&self, schedule: BackupSchedule) {
        self.0.observations.backups.lock().schedule = Some(schedule);
    }

    /// Sets the backups in the target, newest first.
    pub fn set_backups(&self, backups: Vec<StoredBackup>) {
        self.0.observations.backups.lock().backups = backups;
    }
}
