//! What all parts of the OM use: the replicated log, the settings and the environment.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_consensus::group::GroupTime;
use ozone_rpc::tls::Tls;
use tokio_util::task::TaskTracker;

use super::Context;
use super::prefetch::{Prefetcher, dry_run_stamp};
use super::read_check::ReadCheck;
use super::read_placement::run_blocking;
use crate::background::ranger::Loaded;
use crate::background::schedule::Queue;
use crate::blocks::scm_client::Scm;
use crate::config::Config;
use crate::core::access::catalog;
use crate::core::command::{Command, CommandRequest};
use crate::core::{DirectoryCache, NamespaceView, check_commit};
use crate::log::Log;
use crate::metrics::Metrics;
use crate::prepare::accounts::Accounts;
use crate::prepare::os_groups::{self, OsGroups};
use crate::rollback::{Fence, MarkedScm};

/// The state that every part of a running OM holds. It proposes commands and reads rows.
pub(crate) struct Shared<L> {
    pub log: L,
    pub config: Config,
    pub cluster: ClusterId,
    pub env: Env,
    pub scm: Arc<dyn Scm>,
    pub fence: Fence,
    pub metrics: Metrics,
    pub tasks: TaskTracker,
    pub schedules: parking_lot::Mutex<Queue>,
    pub ranger: Loaded,
    pub accounts: Accounts,
    /// The certificates that this OM trusts, if the cluster has any.
    pub tls: Option<Tls>,
    /// Whether the layout version is known to be one that this build serves. It is never lowered.
    pub(super) serves_layout: AtomicBool,
    pub(super) os_groups: OsGroups,
    pub(super) directories: Arc<DirectoryCache>,
    pub(super) prefetcher: Prefetcher,
}

impl<L: Log> Shared<L> {
    pub fn new(log: L, config: Config, cluster: ClusterId, env: Env, scm: Arc<dyn Scm>) -> Self {
        let scm = Arc::new(MarkedScm::new(scm));
        Self {
            fence: Fence::new(scm.clone(), env.clock.boot()),
            metrics: Metrics::new(),
            tasks: TaskTracker::new(),
            schedules: parking_lot::Mutex::default(),
            ranger: Loaded::default(),
            serves_layout: AtomicBool::new(false),
            accounts: Accounts::new(&config, &env),
            tls: None,
            os_groups: OsGroups::new(env.clock.clone(), os_groups::from_system),
            directories: Arc::default(),
            prefetcher: Prefetcher::default(),
            log,
            config,
            cluster,
            env,
            scm,
        }
    }

    /// Returns the group's time, which one wrong clock cannot move.
    pub fn time(&self) -> GroupTime {
        self.log.time().unwrap_or_else(|| GroupTime::at(self.env.clock.now_ms()))
    }

    /// Returns the group's current time. Compare timestamps in the rows with this time, not with the machine's clock.
    pub fn now_ms(&self) -> u64 {
        self.time().now_ms
    }

    /// Returns the number of group members, which determines whether the core allows inline values.
    pub(super) fn member_count(&self) -> u32 {
        self.log.state().voters
    }

    /// Returns the maximum size in bytes of an inline value, for buckets that allow inline values.
    pub(super) fn inline_max_setting(&self) -> u32 {
        self.config.inline_max.get() as u32
    }

    /// Proposes the command of a call, unless the OM is fenced after a rollback.
    pub(super) async fn propose_change(&self, context: &Context<'_>, command: Command) -> Result<Bytes, Error> {
        self.admit_change().await?;
        self.propose_unfenced(context, command).await
    }

    /// Proposes the command of a call even if the OM is fenced after a rollback. Use it only for commands that write no
    /// rows.
    pub(super) async fn propose_unfenced(&self, context: &Context<'_>, command: Command) -> Result<Bytes, Error> {
        let change = CommandRequest { caller: context.caller(), acl_checks: context.required_access.clone(), command };
        self.propose_request(context, change).await
    }

    pub(super) async fn propose_request(
        &self,
        context: &Context<'_>,
        mut change: CommandRequest,
    ) -> Result<Bytes, Error> {
        // A table can have more directories than a command may examine.
        if !change.caller.admin && change.acl_checks.iter().any(catalog::is_removal) {
            let (caller, required) = (change.caller.clone(), change.acl_checks.clone());
            let mut check = ReadCheck { settings: self.config.settings(), caller, required };
            Box::pin(self.read_blocking(move |view| check.run(view).map(drop))).await?;
            change.caller.has_checked_tables = true;
        }
        self.prefetch(context.call.peer.client, &change).await;
        self.log.propose(context.id(), change).await
    }

    /// Waits for a read barrier and runs `read` on a blocking thread. Use it for requests that read many rows.
    pub async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&NamespaceView<'_>) -> Result<T, crate::core::CoreError> + Send + 'static,
    ) -> Result<T, Error> {
        self.log.read_barrier().await?;
        let view = self.log.view();
        let directories = self.directories.clone();
        let limits = self.config.internal_limits;
        let page = run_blocking(move || read(&NamespaceView::cached(&view, &directories).with_limits(limits)));
        Ok(page.await??)
    }

    /// Executes a commit against the applied rows, and discards its effects.
    pub(super) async fn check_commit(&self, context: &Context<'_>, command: Command) -> Result<(), Error> {
        let request = CommandRequest { caller: context.caller(), acl_checks: context.required_access.clone(), command };
        let view = self.log.view();
        let settings = self.config.settings();
        let stamp = dry_run_stamp(self.now_ms());
        let run = move || {
            check_commit(&settings, &NamespaceView::uncached(&view).with_limits(settings.limits), stamp, request)
        };
        Ok(run_blocking(run).await??)
    }
}
