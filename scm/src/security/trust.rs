//! Distributes roots, revocations and keys to the nodes, and tracks what each node has acknowledged.

use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::keyring::Purpose;
use ozone_common::{Error, Result};
use ozone_kvstore::Read;
use ozone_proto::scm::v1::{SyncTrust, Trust, TrustUpdate};
use ozone_rpc::pki::{CertificateRole, Subject};
use tokio::time::{Instant, sleep_until};

use super::{Poll, first_certificate, generate_key, issued, read, roots_pem, secrets, seed, submit};
use crate::config::Config;
use crate::core::security::holders::require_unrevoked;
use crate::core::security::{Enrollee, Failure, SecurityChange};
use crate::rollback;
use crate::scm::{Scm, storage_error};
use crate::tables::security::{self, Holder, NamedRow, Revocation, Secrets, Stage};

/// LIMIT: the maximum size of a reported certificate in PEM, in bytes.
pub(super) const CERTIFICATE_BYTES_MAX: usize = 8192;
/// The time after an election in which a running SCM polls the new leader.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves a holder's poll.
pub(crate) async fn sync(scm: &Scm, caller: &Subject, request: &SyncTrust) -> Result<TrustUpdate> {
    let root = record_certificate(scm, caller, &request.certificate).await?;
    if request.version > read(scm, |view| Ok(security::version(view)?))? {
        // The caller has seen a newer state. It keeps that state for as long as the SCM is known to be behind.
        rollback::require_current(scm).await?;
    }
    // ORDER: record the poll before reading the keys, so that a rotation that the response misses waits for the caller.
    let poll = Poll { at: scm.env.clock.boot(), version: request.version };
    scm.security.polls.lock().insert(caller.id.clone(), poll);
    read(scm, |view| {
        // The revocation and the keys come from one view, so a revoked node never gets the keys that replace its own.
        require_unrevoked(view, &caller.id)?;
        let version = security::version(view)?;
        let secrets = Secrets::read(view)?;
        Ok(TrustUpdate {
            trust: (version != request.version).then(|| trust(view, version, &secrets, caller.role)).transpose()?,
            renew: secrets.root(Stage::Active).is_some_and(|active| active.fingerprint != root),
            interval_ms: u32::try_from(interval(scm).as_millis()).unwrap_or(u32::MAX),
        })
    })
}

/// Returns the trust of an SCM, from which a restore can recreate a certificate directory.
pub(crate) async fn for_backup(scm: &Scm) -> Result<Trust> {
    super::prepare(scm).await?;
    read(scm, |view| trust(view, security::version(view)?, &Secrets::read(view)?, CertificateRole::Scm))
}

/// Returns the import that brings the roots and keys of a restored backup up to date, if `view` has those.
pub(crate) fn import_after_restore(
    view: &dyn Read,
    config: &Config,
    cluster: ClusterId,
    env: &Env,
) -> Result<Option<SecurityChange>> {
    let is_restored = security::is_restored(view).map_err(storage_error)?;
    let Some(seed) = config.seed.as_ref().filter(|_| is_restored) else { return Ok(None) };
    let mut seed = seed::parse(seed, cluster)?;
    seed.defaults = Purpose::ALL.map(|purpose| generate_key(env, purpose)).into();
    Ok(Some(SecurityChange::Import(seed)))
}

/// Returns the interval between two polls of a node.
pub(super) fn interval(scm: &Scm) -> Duration {
    scm.config.heartbeat.duration().min(scm.config.rotation_grace.duration() / 4)
}

/// Records the certificate that the caller uses, and returns the fingerprint of its root. This is how the SCM learns of
/// certificates from a site's own PKI, and that a renewal has taken effect.
async fn record_certificate(scm: &Scm, caller: &Subject, pem: &str) -> Result<String> {
    if let Some(holder) = read(scm, |view| Ok(Holder::get(view, &caller.id)?))?
        && holder.latest.pem == pem
        && holder.previous.is_none()
        && holder.role == caller.role.name()
    {
        return Ok(holder.latest.root);
    }
    if pem.len() > CERTIFICATE_BYTES_MAX {
        return Err(Error::invalid(format!("the certificate exceeds the maximum of {CERTIFICATE_BYTES_MAX} bytes")));
    }
    let certificate = first_certificate(pem)?;
    if certificate.subject()? != *caller {
        return Err(Error::invalid(format!("the reported certificate is not one of {caller}")));
    }
    let certificate = issued(&certificate, &secrets(scm)?.roots)?;
    let root = certificate.root.clone();
    let enrollee = Enrollee { id: caller.id.clone(), role: caller.role.name().to_owned(), certificate };
    submit(scm, SecurityChange::Report(enrollee)).await?;
    Ok(root)
}

fn trust(view: &dyn Read, version: u64, secrets: &Secrets, role: CertificateRole) -> Result<Trust, Failure> {
    let revoked: Vec<String> = Revocation::all(view)?.into_iter().map(|(id, _)| id).collect();
    let keys = secrets.keys.iter().filter(|key| holds(role, &key.purpose));
    Ok(Trust {
        version,
        roots: roots_pem(secrets),
        keys: keys.map(seed::wire_key).collect(),
        seed: (role == CertificateRole::Scm).then(|| seed::export(secrets, &revoked)),
        revoked,
    })
}

fn holds(role: CertificateRole, purpose: &str) -> bool {
    role.key_purposes().iter().any(|held| held.name() == purpose)
}

/// A node that is probably running, and for which a rotation therefore waits.
#[derive(Clone, Debug)]
pub(super) struct LiveNode {
    pub id: String,
    pub role: CertificateRole,
    /// The trust version that it has acknowledged to this member, or 0.
    pub version: u64,
    /// Whether it may still be using a certificate from a replaced root.
    pub is_renewing: bool,
}

impl LiveNode {
    /// Returns whether the node stores the keys of `purpose`. An SCM stores all keys in its seed.
    pub(super) fn stores(&self, purpose: &str) -> bool {
        self.role == CertificateRole::Scm || holds(self.role, purpose)
    }
}

/// Returns how long this member has been able to receive polls as the leader.
pub(super) fn time_as_leader(scm: &Scm) -> Duration {
    scm.leadership.current().map_or(Duration::ZERO, |term| scm.env.clock.boot().saturating_sub(term.since))
}

/// Returns the unrevoked nodes that have polled within `scm.rotation_grace`. A leader that is newer than that cannot
/// know which nodes are running, and assumes that all with a valid certificate are.
pub(super) fn live_nodes(scm: &Scm, view: &dyn Read, secrets: &Secrets) -> Result<Vec<LiveNode>, Failure> {
    let now = scm.env.clock.boot();
    let now_ms = scm.now_ms();
    let grace = scm.config.rotation_grace.duration();
    let is_new_leader = time_as_leader(scm) < grace;
    let active = secrets.root(Stage::Active);
    let mut nodes = Vec::new();
    for (id, holder) in Holder::all(view)? {
        let role: CertificateRole = holder.role.parse()?;
        let poll = scm.security.polls.lock().get(&id).cloned();
        let has_polled = poll.as_ref().is_some_and(|poll| now.saturating_sub(poll.at) < grace);
        let is_assumed = is_new_leader && holder.certificates(now_ms).any(|issued| secrets.trusts(issued));
        if role != CertificateRole::Admin && (has_polled || is_assumed) && Revocation::get(view, &id)?.is_none() {
            let mut certificates = std::iter::once(&holder.latest).chain(&holder.previous);
            let is_renewing = active.is_some_and(|root| certificates.any(|issued| issued.root != root.fingerprint));
            nodes.push(LiveNode { id, role, version: poll.map_or(0, |poll| poll.version), is_renewing });
        }
    }
    Ok(nodes)
}

/// Returns the unrevoked IDs of the SCMs other than `leaving` that have polled this member within `scm.stale_after`.
/// A new leader first gives them time to find it, unless `needed` or all of them have.
pub(super) async fn running_scms(scm: &Scm, leaving: &str, needed: usize) -> Result<Vec<String>> {
    let others = read(scm, |view| {
        let mut others = Vec::new();
        for (id, holder) in Holder::all(view)? {
            if holder.role == CertificateRole::Scm.name() && id != leaving && Revocation::get(view, &id)?.is_none() {
                others.push(id);
            }
        }
        Ok(others)
    })?;
    let deadline = Instant::now() + FIRST_POLL_TIMEOUT.saturating_sub(time_as_leader(scm));
    loop {
        let now = scm.env.clock.boot();
        let timeout = scm.config.stale_after.duration();
        let is_recent = |poll: &Poll| now.saturating_sub(poll.at) < timeout;
        let is_running = |id: &&String| scm.security.polls.lock().get(*id).is_some_and(is_recent);
        let running: Vec<String> = others.iter().filter(is_running).cloned().collect();
        if running.len() >= needed.min(others.len()) || Instant::now() >= deadline {
            return Ok(running);
        }
        sleep_until(deadline.min(Instant::now() + interval(scm) / 4)).await;
    }
}
