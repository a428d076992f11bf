//! The hosts of the cluster, each with its roles and certificates (docs/operations/nodes-and-disks.md).
//!
//! Each role names its host in its activity report ([`reports`]). From these reports the leader derives which roles it
//! expects on each host ([`reconcile`]), and stores the result whenever it changes.

pub(crate) mod certificates;
pub(crate) mod change;
#[cfg(test)]
mod hosts_test;
pub(crate) mod list;
mod reconcile;
#[cfg(test)]
mod reconcile_test;
pub(crate) mod reports;
mod restarts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use ozone_common::Result;
use ozone_common::id::DatanodeId;
use ozone_rpc::pki::{CertificateRole, Subject};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub(crate) use self::certificates::{has_running_sibling, left_without};
use self::reconcile::Facts;
use crate::core::Command;
use crate::scm::{Scm, storage_error};
use crate::status::audit_logs;
use crate::tables::host::Host;
use crate::tables::node::{self, Node};
use crate::tables::security::{Holder, NamedRow, Revocation};

const INTERVAL: Duration = Duration::from_secs(1);
/// The least time without a report after which a role is down. Roles report every 2 s.
const SILENCE_MIN: Duration = Duration::from_secs(10);
/// LIMIT: maximum number of hosts in one command. The rest follow in further commands.
const HOSTS_PER_COMMAND: usize = 64;
/// The services in startup order, each with the role of its certificate.
pub(crate) const SERVICES: [(&str, CertificateRole); 6] = [
    ("scm", CertificateRole::Scm),
    ("om", CertificateRole::Om),
    ("datanode", CertificateRole::Datanode),
    ("s3", CertificateRole::S3Gateway),
    ("fs", CertificateRole::FsGateway),
    ("console", CertificateRole::Console),
];

/// The hosts' records by name.
type Table = BTreeMap<String, Host>;

/// The leader's soft state about hosts.
#[derive(Default)]
pub(crate) struct Hosts {
    reports: Mutex<reports::Reports>,
    /// Held from reading the records until their changes are applied.
    writer: tokio::sync::Mutex<()>,
}

fn is_manager(service: &str) -> bool {
    matches!(service, "om" | "scm")
}

fn is_gateway(service: &str) -> bool {
    matches!(service, "s3" | "fs" | "console")
}

/// Returns how long a role may be silent before it is down.
fn silence(scm: &Scm) -> Duration {
    scm.config.stale_after.duration().max(SILENCE_MIN)
}

/// Returns whether this member has led for long enough to have heard from every running role.
fn is_settled(scm: &Scm) -> bool {
    scm.leadership.current().is_some_and(|term| scm.env.clock.boot().saturating_sub(term.since) >= silence(scm))
}

/// Returns the form in which names are compared: without case, as in DNS, and without the brackets of IPv6.
fn normalize(host: &str) -> String {
    host.trim_matches(['[', ']']).to_ascii_lowercase()
}

/// Returns the name under which `host` is listed.
fn name_of(table: &Table, host: &str) -> String {
    let host = normalize(host);
    if table.contains_key(&host) {
        return host;
    }
    table.iter().find(|(_, record)| record.aliases.contains(&host)).map_or(host, |(name, _)| name.clone())
}

/// Returns the datanodes that have not been removed, by the name of their host.
fn datanodes(scm: &Scm, table: &Table) -> Result<BTreeMap<String, Vec<Node>>> {
    let removed = scm.removed_datanodes()?;
    let mut by_host = BTreeMap::<_, Vec<_>>::new();
    for node in node::all(&scm.log.view()).map_err(storage_error)? {
        if !removed.contains(&node.id) {
            by_host.entry(name_of(table, &node.host)).or_default().push(node);
        }
    }
    Ok(by_host)
}

fn stored(scm: &Scm) -> Result<Table> {
    Ok(Host::all(&scm.log.view()).map_err(storage_error)?.into_iter().collect())
}

/// Returns the datanodes that their hosts had when an admin replaced them, unless they have returned or were removed.
pub(crate) fn replaced_datanodes(scm: &Scm) -> Result<BTreeSet<DatanodeId>> {
    stored(scm)?.values().flat_map(|host| &host.replaced).map(|id| id.parse()).collect()
}

/// Returns the records as they follow from the latest reports.
fn current(scm: &Scm) -> Result<Table> {
    let mut table = stored(scm)?;
    let now = scm.env.clock.boot();
    let silence = silence(scm);
    let view = scm.log.view();
    let reports = scm.hosts.reports.lock().recent(now, silence);
    let mut revoked = BTreeSet::new();
    let mut unrecorded = BTreeSet::new();
    let of_roles = table.values().flat_map(|host| &host.roles).map(|role| &role.certificate);
    let known = table.values().flat_map(|host| &host.certificates).chain(of_roles);
    let ids: BTreeSet<&String> = known.chain(reports.roles.iter().map(|role| &role.certificate)).collect();
    for id in ids.into_iter().filter(|id| !id.is_empty()) {
        if Revocation::get(&view, id).map_err(storage_error)?.is_some() {
            revoked.insert(id.clone());
        } else if Holder::get(&view, id).map_err(storage_error)?.is_none() {
            unrecorded.insert(id.clone());
        }
    }
    let nodes = datanodes(scm, &table)?;
    let facts = Facts {
        datanode_names: nodes.values().flatten().map(|node| normalize(&node.host)).collect(),
        with_datanodes: nodes.into_keys().collect(),
        reports,
        revoked,
        unrecorded,
        now_ms: scm.now_ms(),
        silence_ms: silence.as_millis() as u64,
        is_settled: is_settled(scm),
    };
    reconcile::reconcile(&mut table, &facts);
    Ok(table)
}

/// Brings the records up to date, applies `change` to them, and stores those that differ.
async fn update(scm: &Scm, change: impl FnOnce(&mut Table)) -> Result<()> {
    let _writer = scm.hosts.writer.lock().await;
    scm.log.read_barrier().await?;
    if scm.has_old_layout()? {
        // Hosts must be able to join before the upgrade is finalized. Their reports bring the records afterwards.
        return Ok(());
    }
    let mut table = current(scm)?;
    change(&mut table);
    let mut before = stored(scm)?;
    let mut changes = Vec::new();
    for (name, host) in table {
        if before.remove(&name).as_ref() != Some(&host) {
            changes.push((name, Some(host)));
        }
    }
    changes.extend(before.into_keys().map(|name| (name, None)));
    for hosts in changes.chunks(HOSTS_PER_COMMAND) {
        scm.log.propose(None, Command::SetHosts(hosts.to_vec())).await?;
    }
    Ok(())
}

/// Records the certificates that a host has obtained, and from now on expects their roles to run there.
pub(crate) async fn joined(scm: &Scm, name: &str, subjects: &[Subject]) -> Result<()> {
    update(scm, |table| reconcile::joined(table, name, subjects, scm.now_ms())).await
}

/// Keeps the records up to date while this member leads, until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let [recording, revoking, removing] =
        ["host records", "revocation of replaced certificates", "removal of replaced datanodes"]
            .map(|name| scm.config.tasks.add(name, &scm.env.clock));
    let records = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if scm.leadership.current().is_some() {
                recording.step(update(&scm, |_| {}).and_then(|()| audit_logs::record(&scm))).await;
            } else {
                recording.stand_by();
            }
        }
    };
    let cleanup = async {
        let mut pause = INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            let started = scm.env.clock.boot();
            if scm.leadership.current().is_some() {
                revoking.step(certificates::revoke_replaced(&scm)).await;
                removing.step(change::remove_replaced_datanodes(&scm)).await;
            } else {
                revoking.stand_by();
                removing.stand_by();
            }
            // LIMIT: the scan of all containers takes at most a twentieth of the time.
            pause = (scm.env.clock.boot().saturating_sub(started) * 20).clamp(2 * INTERVAL, 600 * INTERVAL);
        }
    };
    shutdown.run_until_cancelled(futures::future::join(records, cleanup)).await;
}
