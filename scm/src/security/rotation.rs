//! Rotates keys and roots, on schedule and at an admin's request, in steps that make no request fail.
//!
//! A new key or root is published first, and activated once every live node has acknowledged it. Its predecessor stays
//! valid until everything that it signed has expired.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::keyring::Purpose;
use ozone_common::telemetry::{Outcome, Record, audit};
use ozone_common::{Error, Result};
use ozone_proto::scm::v1::RetireRoots;
use ozone_rpc::pki::{Authority, BACKDATE_MS, Certificate, CertificateRole, Subject};
use tokio_util::sync::CancellationToken;

use super::trust::{self, LiveNode};
use super::{active_root, authority, generate_key, prepare, read, root_row, secrets, submit};
use crate::core::security::SecurityChange;
use crate::core::security::holders::EXPIRED_RETENTION_MS;
use crate::core::security::rotation::Retire;
use crate::scm::Scm;
use crate::tables::security::{Root, Secrets, Stage};

pub(super) const ROOT_LIFETIME_MS: u64 = 3650 * 24 * 3_600_000;
/// LIMIT: the maximum number of cross-certificates in a chain. A client needs a new CA file after that many rotations.
pub(super) const CROSS_CERTIFICATES_MAX: usize = 4;
/// The number of ticks between two scans for unused roots and expired records.
const SWEEP_TICKS: u64 = 10;

/// The inputs of [`plan`].
pub(super) struct Situation<'a> {
    pub secrets: &'a Secrets,
    pub nodes: &'a [LiveNode],
    pub now_ms: u64,
    /// Whether the group's time agrees with this member's clock.
    pub is_time_right: bool,
    /// How long this member has been the leader, in milliseconds.
    pub leader_ms: u64,
    pub grace_ms: u64,
    pub interval_ms: u64,
    pub retention_ms: u64,
}

/// A step of a rotation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    PublishKey(Purpose),
    ActivateKey(Purpose, u32),
    DropKey(Purpose, u32),
    PublishRoot,
    ActivateRoot(String),
}

/// Returns the steps that are due.
pub(super) fn plan(situation: &Situation<'_>) -> Vec<Step> {
    let Situation { secrets, nodes, now_ms, .. } = *situation;
    let age_ms = |since_ms: u64| now_ms.saturating_sub(since_ms);
    let is_overdue = |since_ms| age_ms(since_ms).min(situation.leader_ms) >= situation.grace_ms;
    let mut steps = Vec::new();
    for purpose in Purpose::ALL {
        let name = purpose.name();
        if let Some(key) = secrets.key(name, Stage::Pending) {
            let mut holders = nodes.iter().filter(|node| node.stores(name));
            if is_overdue(key.since_ms) || holders.all(|node| node.version >= key.version) {
                steps.push(Step::ActivateKey(purpose, key.id));
            }
        } else if let Some(key) = secrets.key(name, Stage::Active)
            && !key.permanent
            && age_ms(key.since_ms) >= situation.interval_ms
        {
            steps.push(Step::PublishKey(purpose));
        }
        let replaced = secrets.keys.iter().filter(|key| key.purpose == name && key.stage() == Stage::Replaced);
        let expired = replaced.filter(|key| !key.permanent && age_ms(key.since_ms) >= situation.retention_ms);
        steps.extend(expired.map(|key| Step::DropKey(purpose, key.id)));
    }
    if let Some(root) = secrets.root(Stage::Pending) {
        if is_overdue(root.since_ms) || nodes.iter().all(|node| node.version >= root.version) {
            steps.push(Step::ActivateRoot(root.fingerprint.clone()));
        }
    } else if secrets.root(Stage::Active).is_some_and(|root| now_ms >= root.rotate_ms) {
        steps.push(Step::PublishRoot);
    }
    // With a wrong time, keys that are still needed would look expired. A revocation must take effect regardless.
    steps.retain(|step| situation.is_time_right || matches!(step, Step::ActivateKey(..) | Step::ActivateRoot(_)));
    steps
}

/// Advances the rotations while this member is the leader, until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let task = scm.config.tasks.add("rotation of keys and roots", &scm.env.clock);
    let ticks = async {
        for count in 0u64..=u64::MAX {
            if scm.leadership.current().is_some() {
                task.step(tick(&scm, count.is_multiple_of(SWEEP_TICKS))).await;
            } else {
                task.stand_by();
            }
            tokio::time::sleep(trust::interval(&scm)).await;
        }
    };
    shutdown.run_until_cancelled(ticks).await;
}

async fn tick(scm: &Scm, sweeps: bool) -> Result<()> {
    prepare(scm).await?;
    let is_time_right = scm.now_ms().abs_diff(scm.env.clock.now_ms()) <= BACKDATE_MS;
    let (secrets, nodes) = read(scm, |view| {
        let secrets = Secrets::read(view)?;
        let is_pending =
            secrets.root(Stage::Pending).is_some() || secrets.keys.iter().any(|key| key.stage() == Stage::Pending);
        let nodes = if is_pending || sweeps { trust::live_nodes(scm, view, &secrets)? } else { Vec::new() };
        Ok((secrets, nodes))
    })?;
    let steps = plan(&Situation {
        secrets: &secrets,
        nodes: &nodes,
        now_ms: scm.now_ms(),
        is_time_right,
        leader_ms: trust::time_as_leader(scm).as_millis() as u64,
        grace_ms: scm.config.rotation_grace.as_millis(),
        interval_ms: scm.config.key_rotation_interval.as_millis(),
        retention_ms: scm.config.key_retention.as_millis(),
    });
    // One step that fails, for example at a limit, must not hold up the others.
    let mut outcome = Ok(());
    for step in &steps {
        outcome = outcome.and(execute(scm, step).await);
    }
    if !is_time_right {
        return Err(Error::invalid("the group's time differs from this clock; see `ozone admin scm time`"));
    }
    if sweeps && steps.is_empty() {
        sweep(scm, &secrets, &nodes).await?;
    }
    outcome
}

async fn execute(scm: &Scm, step: &Step) -> Result<()> {
    let (op, resource, change) = match step {
        Step::PublishKey(purpose) => {
            ("ROTATE_KEYS", purpose.to_string(), SecurityChange::PublishKeys(vec![generate_key(&scm.env, *purpose)]))
        }
        Step::ActivateKey(purpose, id) => {
            let change = SecurityChange::ActivateKey { purpose: purpose.to_string(), id: *id };
            ("ACTIVATE_KEY", format!("{purpose}/{id}"), change)
        }
        Step::DropKey(purpose, id) => {
            ("DROP_KEYS", format!("{purpose}/{id}"), SecurityChange::DropKeys(vec![(purpose.to_string(), *id)]))
        }
        Step::PublishRoot => ("ROTATE_ROOT", "-".to_owned(), publish_root(scm)?),
        Step::ActivateRoot(root) => ("ACTIVATE_ROOT", root.clone(), SecurityChange::ActivateRoot(root.clone())),
    };
    submit(scm, change).await?;
    record(op, &resource);
    Ok(())
}

/// Retires unused roots, deletes expired records, and corrects times in the future.
async fn sweep(scm: &Scm, before: &Secrets, nodes: &[LiveNode]) -> Result<()> {
    // By a clock that is far ahead no certificate depends on a root, and retiring it would lock out their holders.
    let expiry_ms = scm.log.time().map_or(u64::MAX, |time| time.expiry_ms);
    let expire = |change| SecurityChange::AsOf { expiry_ms, change: Box::new(change) };
    let may_retire = before.root(Stage::Replaced).is_some() && !nodes.iter().any(|node| node.is_renewing);
    if may_retire {
        submit(scm, expire(SecurityChange::RetireRoots(Retire::Unused))).await?;
        let after = secrets(scm)?;
        for root in before.roots.iter().filter(|root| root.stage() == Stage::Replaced && !after.roots.contains(root)) {
            record("RETIRE_ROOTS", &root.fingerprint);
        }
    }
    let now = scm.env.clock.boot();
    let retention = Duration::from_millis(EXPIRED_RETENTION_MS);
    scm.security.polls.lock().retain(|_, poll| now.saturating_sub(poll.at) < retention);
    submit(scm, expire(SecurityChange::Prune)).await?;
    submit(scm, SecurityChange::Rewind).await
}

/// Logs and audits a step that the SCM took by itself.
fn record(op: &'static str, resource: &str) {
    tracing::info!(op, resource, "advanced the rotation of a key or root");
    audit(&Record { role: "scm", who: "Scm", op, resource: &resource, outcome: Outcome::Success, request_id: "" });
}

/// Generates the root that follows `active`, and returns it with the fingerprint of `active`.
pub(super) fn successor(scm: &Scm, active: &Root) -> Result<(Root, String)> {
    // The group's date is never too early, so a clock that is behind cannot shorten the root's life.
    let now_ms = scm.now_ms();
    let next = Authority::generate(scm.cluster, now_ms, ROOT_LIFETIME_MS)?;
    let links = authority(active)?.cross_sign(scm.cluster, &next, scm.common_clock_ms())?;
    let chain = links.iter().map(Certificate::to_pem).chain(active.cross_certificates.iter().cloned());
    let root = Root {
        private_key: next.key.to_pem(),
        cross_certificates: chain.take(CROSS_CERTIFICATES_MAX).collect(),
        ..root_row(&next.certificate, Stage::Pending)
    };
    Ok((root, active.fingerprint.clone()))
}

fn publish_root(scm: &Scm) -> Result<SecurityChange> {
    let (root, signed_by) = successor(scm, active_root(&secrets(scm)?)?)?;
    Ok(SecurityChange::PublishRoot { root, signed_by })
}

/// Starts the rotation of the root.
pub(crate) async fn rotate_root(scm: &Scm) -> Result<()> {
    submit(scm, publish_root(scm)?).await
}

/// Stops trusting all replaced roots.
pub(crate) async fn retire_roots(scm: &Scm, caller: &Subject, request: &RetireRoots) -> Result<()> {
    let secrets = secrets(scm)?;
    active_root(&secrets)?;
    let nodes = read(scm, |view| trust::live_nodes(scm, view, &secrets))?;
    let scms = nodes.into_iter().filter(|node| node.role == CertificateRole::Scm);
    let protected = scms.map(|node| node.id).chain([caller.id.clone()]).collect();
    let retire = if request.force { Retire::Forced { protected } } else { Retire::All };
    submit(scm, SecurityChange::RetireRoots(retire)).await
}

fn parse_purposes(names: &[String]) -> Result<BTreeSet<Purpose>> {
    if names.is_empty() {
        return Err(Error::invalid("name at least one key purpose"));
    }
    names.iter().map(|name| name.parse()).collect()
}

/// Starts the rotation of the keys of these purposes.
pub(crate) async fn rotate_keys(scm: &Scm, purposes: &[String]) -> Result<()> {
    let keys = parse_purposes(purposes)?.into_iter().map(|purpose| generate_key(&scm.env, purpose));
    submit(scm, SecurityChange::PublishKeys(keys.collect())).await
}

/// Drops the replaced keys of these purposes before their retention ends.
pub(crate) async fn drop_keys(scm: &Scm, purposes: &[String]) -> Result<()> {
    let secrets = secrets(scm)?;
    let mut keys = Vec::new();
    for purpose in parse_purposes(purposes)? {
        if purpose.protects_stored_data() {
            return Err(Error::invalid(format!("{purpose} keys protect stored data, so they are never dropped")));
        }
        let replaced =
            secrets.keys.iter().filter(|key| key.purpose == purpose.name() && key.stage() == Stage::Replaced);
        keys.extend(replaced.map(|key| (key.purpose.clone(), key.id)));
    }
    submit(scm, SecurityChange::DropKeys(keys)).await
}
