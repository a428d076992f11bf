//! Watches the LDAP directory. Every member does, because each has its own files and connections, and may soon lead.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use ozone_rpc::background::watchers::{LDAP_LOOKUPS, LDAP_SERVER};
use tokio_util::sync::CancellationToken;

use super::task;
use crate::log::Log;
use crate::service::Shared;

/// The longest pause between checks. A shorter `cache_ttl` shortens it, because users then notice an outage sooner.
const INTERVAL_MAX: Duration = Duration::from_secs(15);

/// Runs the checks until `shutdown` is cancelled. Each server has its own task, so that a slow one delays no other.
pub(crate) async fn run_loop<L: Log>(shared: Arc<Shared<L>>, shutdown: CancellationToken) {
    let Some(directory) = shared.accounts.directory().cloned() else { return };
    let interval = shared.config.ldap.cache_ttl.duration().min(INTERVAL_MAX);
    let mut servers = Vec::new();
    for url in shared.config.ldap.urls.clone() {
        let task = shared.config.tasks.add_for(LDAP_SERVER, &url, &shared.env.clock);
        let directory = directory.clone();
        servers.push(task.every(interval, shutdown.clone(), async move || directory.check_server(&url).await));
    }
    let lookups = task(&shared, LDAP_LOOKUPS).every(interval, shutdown, async move || directory.check_lookups().await);
    join(lookups, join_all(servers)).await;
}
