//! Watches the LDAP directory. Every member does, because each has its own files and connections, and may soon lead.
//!
//! The leader also records the entries of all users, because one who makes no request can still be given files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, join3};
use ozone_common::Error;
use ozone_ldap::{Directory, Listing};
use ozone_rpc::background::watchers::{LDAP_LOOKUPS, LDAP_SERVER};
use tokio_util::sync::CancellationToken;

use super::task;
use crate::core::command::Command;
use crate::log::Log;
use crate::service::Shared;
use crate::tables::ldap_entry;

/// The longest pause between checks. A shorter `cache_ttl` shortens it, because users then notice an outage sooner.
const INTERVAL_MAX: Duration = Duration::from_secs(15);
/// The least pause between listings of the users, as a multiple of `cache_ttl`.
const LISTING_PAUSE_TTLS: u32 = 5;
/// The same as a multiple of the last listing's duration, which bounds the load on a large directory.
const LISTING_PAUSE_DURATIONS: u32 = 20;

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
    let pause = shared.config.ldap.cache_ttl.duration() * LISTING_PAUSE_TTLS;
    let (recorder, listed, mut due) = (shared.clone(), directory.clone(), Duration::ZERO);
    let entries = task(&shared, "LDAP entries").every(pause, shutdown.clone(), async move || {
        let started = recorder.env.clock.boot();
        if started >= due {
            record_entries(&recorder, &listed).await?;
            due = started + recorder.env.clock.boot().saturating_sub(started) * LISTING_PAUSE_DURATIONS;
        }
        Ok(())
    });
    let lookups = task(&shared, LDAP_LOOKUPS).every(interval, shutdown, async move || directory.check_lookups().await);
    join3(lookups, entries, join_all(servers)).await;
}

/// Records the entries of the directory's users whose names have none yet.
async fn record_entries<L: Log>(shared: &Shared<L>, directory: &Directory) -> Result<(), Error> {
    // The other tasks report a directory that is down.
    let is_due = shared.can_run_background_work().await && shared.records_entries()?;
    if !is_due || directory.check_lookups().await.is_err() {
        return Ok(());
    }
    let mut listing = Listing::new(directory);
    while let Some(mut page) = listing.next_page().await? {
        page.retain(|name, _| shared.accounts.check_login_name(name).is_ok());
        let unrecorded = shared.read_blocking(move |view| {
            let mut ids = BTreeMap::new();
            for (name, id) in page {
                if ldap_entry::id_of(view, &name)?.is_none() {
                    ids.insert(name, id);
                }
            }
            Ok(ids)
        });
        let ids = unrecorded.await?;
        if !ids.is_empty() {
            shared.log.propose_internal(Command::RecordEntries { ids, replaces: false }).await?;
        }
    }
    Ok(())
}
