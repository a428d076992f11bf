//! Watches the LDAP directory. Every member does, because each has its own files and connections, and may soon lead.
//!
//! The leader also records the entries of all users, because one who makes no request can still be given files. It
//! records those of all groups too, and reports the ones that an admin has yet to confirm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, join4};
use ozone_common::{Error, ErrorCode};
use ozone_ldap::{Directory, Listing};
use ozone_rpc::background::watchers::{LDAP_LOOKUPS, LDAP_SERVER};
use tokio_util::sync::CancellationToken;

use super::task;
use crate::core::command::{Command, IdentityKind};
use crate::log::Log;
use crate::service::Shared;
use crate::tables::ldap_entry;

/// The longest pause between checks. A shorter `cache_ttl` shortens it, because users then notice an outage sooner.
const INTERVAL_MAX: Duration = Duration::from_secs(15);
/// The least pause between listings of the users or the groups, as a multiple of `cache_ttl`.
const LISTING_PAUSE_TTLS: u32 = 5;
/// The same as a multiple of the last listing's duration, which bounds the load on a large directory.
const LISTING_PAUSE_DURATIONS: u32 = 20;
/// LIMIT: unconfirmed groups that the task's error names.
const NAMED_MAX: usize = 20;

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
    let users = keep_listing(shared.clone(), directory.clone(), IdentityKind::User, shutdown.clone());
    let groups = keep_listing(shared.clone(), directory.clone(), IdentityKind::Group, shutdown.clone());
    let lookups = task(&shared, LDAP_LOOKUPS).every(interval, shutdown, async move || directory.check_lookups().await);
    join4(lookups, users, groups, join_all(servers)).await;
}

/// Runs the task that lists the users or the groups. A step that is too early for a listing repeats the last result.
async fn keep_listing<L: Log>(
    shared: Arc<Shared<L>>,
    directory: Arc<Directory>,
    kind: IdentityKind,
    shutdown: CancellationToken,
) {
    let pause = shared.config.ldap.cache_ttl.duration() * LISTING_PAUSE_TTLS;
    let task = task(&shared, if kind == IdentityKind::User { "LDAP entries" } else { "LDAP groups" });
    let (mut due, mut result) = (Duration::ZERO, Ok(()));
    let steps = task.every(pause, shutdown, async move || {
        let started = shared.env.clock.boot();
        if started >= due {
            result = list(&shared, &directory, kind).await;
            due = started + shared.env.clock.boot().saturating_sub(started) * LISTING_PAUSE_DURATIONS;
        }
        result.clone()
    });
    steps.await;
}

async fn list<L: Log>(shared: &Shared<L>, directory: &Directory, kind: IdentityKind) -> Result<(), Error> {
    // The other tasks report a directory that is down.
    let is_due = shared.can_run_background_work().await && shared.records_entries()?;
    if !is_due || directory.check_lookups().await.is_err() {
        return Ok(());
    }
    match kind {
        IdentityKind::User => record_users(shared, directory).await,
        IdentityKind::Group => record_groups(shared, directory).await,
    }
}

/// Records the groups whose names have no entries yet. Fails if an admin has yet to confirm a group.
async fn record_groups<L: Log>(shared: &Shared<L>, directory: &Directory) -> Result<(), Error> {
    let (mut listing, mut pending) = (Listing::new(directory), BTreeSet::new());
    while let Some(page) = listing.next_groups().await? {
        let states = shared.group_states(&page).await?;
        for (group, state) in page.into_iter().zip(states) {
            pending.extend(if state.former.is_empty() { state.replaced } else { group.names });
        }
    }
    if pending.is_empty() {
        return Ok(());
    }
    let text = format!(
        "groups of the LDAP directory have new or renamed entries; review each with `ozone s3 group info`, and confirm \
         it with `ozone s3 group resume`: {}",
        Vec::from_iter(pending.into_iter().take(NAMED_MAX)).join(", ")
    );
    Err(Error::new(ErrorCode::EntityInUse, text))
}

/// Records the entries of the directory's users whose names have none yet.
async fn record_users<L: Log>(shared: &Shared<L>, directory: &Directory) -> Result<(), Error> {
    let mut listing = Listing::new(directory);
    while let Some(mut page) = listing.next_users().await? {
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
