//! Checks the destinations of site replication, and advances the scans and rounds. Each bucket has its own tasks, so
//! that an unreachable remote delays nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, SettingKind};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{Step, task};
use crate::core::cluster_pair;
use crate::core::command::SiteCommand;
use crate::core::site::{Site, queue, roles, status};
use crate::log::Log;
use crate::service::SiteService;
use crate::service::site_probe::Probe;
use crate::tables::cluster_pair::ClusterRow;
use crate::tables::site::{self, RemoteRow};

const POLL_MS: u64 = 500;
/// The time between the checks of a destination, and so the time for which an idle primary can miss a promotion.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The time after a failed check or step.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The time after a check with a wrong secret. Frequent ones would lock the key's other users out.
const LOGIN_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Probe,
    Advance,
    /// For the pair of clusters, which no bucket's ID stands for.
    Share,
}

type Running = Mutex<BTreeMap<(BucketId, Job), AbortOnDropHandle<()>>>;

/// Runs the loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(service: Arc<SiteService<L>>, shutdown: CancellationToken) {
    let running = Running::default();
    task(&service.shared, "site replication").run(&Notify::new(), shutdown, || step(&service, &running)).await;
}

async fn step<L: Log>(service: &Arc<SiteService<L>>, running: &Running) -> Result<Step, Error> {
    let cluster = || ClusterRow::get(&service.shared.log.view()).map_err(|error| crate::error::store(&error));
    let is_used = || site::is_used(&service.shared.log.view()).map_err(|error| crate::error::store(&error));
    if !service.shared.log.state().leader
        || !is_used()? && cluster()?.is_none()
        || !service.shared.can_run_background_work().await
    {
        running.lock().clear();
        service.sites().buckets.clear();
        return Ok(Step::After(2 * POLL_MS));
    }
    service.watch_lost_containers().await;
    service.store_loss().await?;
    let now_ms = service.shared.now_ms();
    let read = service.shared.read_blocking(move |view| {
        let describe = |site: Site| {
            let remote = site.role.has_rules.then(|| site.remote(view)).transpose()?;
            let has_news = site.is_unconfirmed() && status::backlog(view, &site, now_ms)?.is_empty;
            Ok((site.id, (site.can_advance(view, now_ms)?, has_news, remote, site)))
        };
        Site::all(view)?.into_iter().map(describe).collect::<Result<BTreeMap<_, _>, _>>()
    });
    let all = read.await?;
    let cluster = cluster()?.filter(|pair| pair.role.sends());
    let now = service.shared.env.clock.boot();
    let mut running = running.lock();
    let mut sites = service.sites();
    running.retain(|_, task| !task.is_finished());
    sites.buckets.retain(|id, _| all.contains_key(id));
    let remotes: BTreeSet<_> = all.values().filter_map(|(_, _, it, _)| Some(&it.as_ref()?.0.remote.name)).collect();
    sites.clients.retain(|name, _| remotes.contains(name) || cluster.iter().any(|pair| pair.remote == *name));
    let has_news = |pair| cluster_pair::roles::is_behind(pair) && sites.last_pass.iter().all(Result::is_ok);
    if cluster.as_ref().is_some_and(|pair| sites.next_pass <= now || has_news(pair)) {
        let start = || AbortOnDropHandle::new(service.shared.tasks.spawn(share(service.clone())));
        running.entry((BucketId(0), Job::Share)).or_insert_with(start);
    }
    for (id, (can_advance, has_news, remote, site)) in all {
        let tracked = sites.buckets.entry(id).or_default();
        if can_advance || site.state.mirror.incoming.as_ref().is_some_and(|incoming| incoming.is_promoting) {
            let start = || AbortOnDropHandle::new(service.shared.tasks.spawn(advance(service.clone(), id)));
            running.entry((id, Job::Advance)).or_insert_with(start);
        } else {
            tracked.failure = None;
        }
        tracked.probe.take_if(|(checked, _)| remote.as_ref().is_none_or(|(_, revision)| revision != checked));
        // A working destination learns at once that it has become complete.
        let is_due = tracked.probe.as_ref().is_none_or(|(_, last)| {
            tracked.next_probe <= now || has_news && last.obstacle.is_none() && last.gap.is_none()
        });
        if let Some((remote, revision)) = remote.filter(|_| is_due) {
            let start =
                || AbortOnDropHandle::new(service.shared.tasks.spawn(probe(service.clone(), site, remote, revision)));
            running.entry((id, Job::Probe)).or_insert_with(start);
        }
    }
    Ok(Step::After(POLL_MS))
}

async fn share<L: Log>(service: Arc<SiteService<L>>) {
    let outcome = Box::pin(service.share_definitions()).await.map_err(|error| error.message);
    let has_wrong_secret = outcome.as_ref().is_err_and(|error| error.contains("SignatureDoesNotMatch"));
    let mut sites = service.sites();
    sites.next_pass = service.shared.env.clock.boot() + if has_wrong_secret { LOGIN_INTERVAL } else { PROBE_INTERVAL };
    if let (Err(error), None | Some(Ok(()))) = (&outcome, sites.last_pass.replace(outcome.clone())) {
        tracing::warn!(error, "the paired cluster does not follow; retrying");
    }
}

async fn advance<L: Log>(service: Arc<SiteService<L>>, id: BucketId) {
    let steps = async {
        loop {
            let now_ms = service.shared.now_ms();
            let read = service.shared.read_blocking(move |view| {
                let site = Site::get(view, id)?;
                let has_access = cluster_pair::sends_within_pair(view, &site)?;
                let read =
                    queue::next_digests(&site, view.limits, now_ms).map(|read| om::ReadDigests { has_access, ..read });
                let scan = read.map(|read| site.remote(view).map(|it| (read, it)));
                Ok((site.bucket.site.is_some() && site.can_advance(view, now_ms)?, scan.transpose()?, site))
            });
            let (can_advance, scan, site) = read.await?;
            match (scan, site.state.mirror.incoming.clone()) {
                (Some((read, (remote, revision))), _) => {
                    // The check decides whether this site may send, and may restart the scan.
                    if service.sites().buckets.get(&id).is_none_or(|tracked| tracked.passed_probe(revision).is_none()) {
                        return Ok(());
                    }
                    let copies = service.partner_digests(&site, remote, read.clone()).await?;
                    service.propose_site(SiteCommand::Scan(id, revision, Box::new((read, copies)))).await?;
                }
                _ if can_advance => service.propose_site(SiteCommand::Advance(id)).await?,
                (_, Some(incoming)) if incoming.is_promoting => service.undo_round(id, incoming).await?,
                _ => return Ok::<_, Error>(()),
            }
        }
    };
    let failure = steps.await.err().filter(|error| error.code != ErrorCode::KeyChanged).map(|error| error.message);
    let previous = std::mem::replace(&mut service.sites().buckets.entry(id).or_default().failure, failure.clone());
    if let Some(error) = failure {
        if previous.is_none() {
            tracing::warn!(error, bucket = %id, "failed to advance site replication; retrying");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn probe<L: Log>(service: Arc<SiteService<L>>, site: Site, remote: RemoteRow, revision: u64) {
    let id = site.id;
    let bucket = &site.address;
    let check = async {
        let rules =
            service.shared.read_blocking(move |view| Site::at_revision(view, id, revision)?.rules(view)).await?;
        let mut probe = service.probe(&site, &rules, remote.clone(), false).await;
        // ORDER: a promotion is recorded before the check can let a worker send.
        if let Some(peer) = probe.peer.filter(|peer| roles::is_news(&site, *peer)) {
            service.propose_site(SiteCommand::NotePeer(id, revision, peer)).await?;
        }
        service.access.job_refusal(id, SettingKind::SiteRules).await?.map_or(Ok(()), Err)?;
        let site = service.shared.read_blocking(move |view| Site::at_revision(view, id, revision)).await?;
        if probe.obstacle.is_none() && site.role.sends() {
            probe.gap = service.follow_probe(&site, &rules, (remote, revision), &probe).await?;
        }
        Ok::<_, Error>(probe)
    };
    let probe = match check.await {
        Ok(probe) => probe,
        Err(error) if error.code == ErrorCode::KeyChanged => return,
        Err(error) => Probe { obstacle: Some(error.message), ..Default::default() },
    };
    let obstacle = probe.obstacle.clone().filter(|_| site.role.sends());
    let mut sites = service.sites();
    let tracked = sites.buckets.entry(id).or_default();
    let interval = if obstacle.is_some() { RETRY_INTERVAL } else { PROBE_INTERVAL };
    tracked.next_probe =
        service.shared.env.clock.boot() + if probe.has_wrong_secret { LOGIN_INTERVAL } else { interval };
    let was_fit = tracked.probe.replace((revision, probe)).is_none_or(|(_, previous)| previous.obstacle.is_none());
    if let Some(error) = obstacle.filter(|_| was_fit) {
        tracing::warn!(error, %bucket, "site replication is paused; the changes stay queued");
    }
}
