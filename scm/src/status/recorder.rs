//! Stores events and hourly capacity samples while this member leads, and serves them.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::Result;
use ozone_proto::consensus::v1::GroupCommand;
use ozone_proto::scm::v1 as wire;
use tokio_util::sync::CancellationToken;

use super::backups;
use super::events::{self, Facts, NodeFacts};
use super::overview::{Knowledge, capacity_samples, current_capacity};
use crate::core::Command;
use crate::observe::node_health::{NodeHealth, health};
use crate::observe::usage::Usage;
use crate::plan::replication::ContainerHealth;
use crate::scm::{Scm, storage_error};
use crate::tables::history::{Condition, Event, Numbered, Sample};

const INTERVAL: Duration = Duration::from_secs(1);
const HOUR_MS: u64 = 3_600_000;
/// LIMIT: maximum number of events in one command. The rest follow in the next iteration.
const TRANSITIONS_MAX: usize = 200;

/// Runs until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let task = scm.config.tasks.add("events and capacity", &scm.env.clock);
    let mut leader = (0, String::new());
    let step = async move || {
        scm.observations.activity.lock().expire(scm.env.clock.boot());
        record(&scm, &mut leader).await
    };
    task.every(INTERVAL, shutdown, step).await;
}

/// Records what has changed. `leader` caches this member's last term as the leader, and its address.
async fn record(scm: &Scm, leader: &mut (u64, String)) -> Result<()> {
    let Some(leading) = scm.leadership.current() else {
        publish_backup_warning(scm, None);
        return Ok(());
    };
    if leader.0 != leading.term {
        scm.log.read_barrier().await?;
        let own = scm.log.administer(GroupCommand::DESCRIBE).await?.members.into_iter().find(|member| member.leader);
        *leader = (leading.term, own.map(|member| member.address).unwrap_or_default());
        // An OM that called during an earlier term may no longer lead.
        *scm.observations.om_leader.lock() = (0, None);
    }
    let knowledge = Knowledge::read(scm)?;
    let recorded = Condition::states(&scm.log.view()).map_err(storage_error)?;
    let facts = facts(scm, &knowledge, leader.clone())?;
    publish_backup_warning(scm, facts.backup_warning.clone());
    let mut transitions = events::transitions(&recorded, &facts);
    transitions.truncate(TRANSITIONS_MAX);
    let last = Sample::latest(&scm.log.view(), u64::MAX, 1).map_err(storage_error)?;
    let is_due = last.first().is_none_or(|(_, last)| last.time_ms / HOUR_MS != scm.now_ms() / HOUR_MS);
    let sample = (is_due && knowledge.is_confirmed()).then(|| current_capacity(scm, &knowledge));
    let sample = sample.filter(|sample| sample.capacity > 0);
    if !transitions.is_empty() || sample.is_some() {
        scm.log.propose(None, Command::RecordHistory { transitions, sample }).await?;
    }
    Ok(())
}

/// Sets the metric, and the warning of `/health/ready` and `ListBackups`.
fn publish_backup_warning(scm: &Scm, warning: Option<String>) {
    metrics::gauge!("ozone_scm_backup_overdue").set(u8::from(warning.is_some()));
    scm.observations.backups.lock().warning = warning.unwrap_or_default();
}

fn facts(scm: &Scm, knowledge: &Knowledge, scm_leader: (u64, String)) -> Result<Facts> {
    let now = scm.env.clock.boot();
    let timeouts = scm.health_timeouts();
    let (under_replicated, unavailable) = {
        let report = scm.replication_report.lock();
        let unavailable = report.count(ContainerHealth::Missing) + report.count(ContainerHealth::Unhealthy);
        (report.count(ContainerHealth::UnderReplicated), unavailable)
    };
    let if_absent = Some(health(now.saturating_sub(scm.started), &timeouts)).filter(|h| *h != NodeHealth::Healthy);
    let om_leader = *scm.observations.om_leader.lock();
    let schedule = scm.observations.backups.lock().schedule.clone();
    let last_backup_ms = schedule.as_ref().map(|schedule| schedule.last_success_ms).filter(|ms| *ms != 0);
    let backup_warning = backups::warning(scm)?;
    let observed = scm.observed.lock();
    let nodes = knowledge.nodes.iter().map(|(node, operation)| {
        let seen = observed.nodes.get(node.id);
        let volumes = seen.map(|seen| &seen.volumes).filter(|volumes| !volumes.is_empty());
        NodeFacts {
            id: node.id,
            address: format!("{}:{}", node.host, node.data_port),
            health: seen.map(|seen| seen.health(now, &timeouts)).or(if_absent),
            operation: operation.name(),
            failed_disks: volumes.map(|volumes| Usage::from_volumes(volumes).failed_volumes),
        }
    });
    Ok(Facts {
        scm_leader,
        om_leader,
        in_safe_mode: observed.safe_mode.is_on(),
        nodes: nodes.collect(),
        under_replicated,
        unavailable,
        is_confirmed: knowledge.is_confirmed(),
        last_backup_ms,
        backup_interval_ms: schedule.as_ref().and_then(backups::interval_to_record),
        backup_warning,
    })
}

/// Returns one page of events.
pub(crate) async fn list_events(scm: &Scm, request: &wire::ListEvents) -> Result<wire::EventList> {
    scm.log.read_barrier().await?;
    let before = if request.before == 0 { u64::MAX } else { request.before };
    let limit = if request.limit == 0 { Event::KEPT as usize } else { request.limit as usize };
    let rows = Event::latest(&scm.log.view(), before, limit.saturating_add(1)).map_err(storage_error)?;
    let truncated = rows.len() > limit;
    let to_wire = |(id, Event { time_ms, kind, severity, message }): (u64, Event)| wire::ClusterEvent {
        id,
        time_ms,
        kind,
        severity,
        message,
    };
    Ok(wire::EventList { events: rows.into_iter().take(limit).map(to_wire).collect(), truncated })
}

/// Returns all capacity samples.
pub(crate) async fn capacity_history(scm: &Scm) -> Result<wire::CapacityHistory> {
    scm.log.read_barrier().await?;
    Ok(wire::CapacityHistory { samples: capacity_samples(scm, &Knowledge::read(scm)?, Sample::KEPT as usize)? })
}
