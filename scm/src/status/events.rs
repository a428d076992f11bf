//! Derives events by comparing the cluster with the recorded state of each subject. This module performs no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ozone_common::config::TimeSpan;
use ozone_common::id::DatanodeId;
use ozone_common::time::Utc;

use super::backups;
use crate::core::history::Transition;
use crate::observe::node_health::NodeHealth;
use crate::tables::history::Event;

/// The subject whose state is [`ON`] while containers are under-replicated.
pub(super) const REPAIR: &str = "repair";
pub(super) const ON: &str = "on";
const OFF: &str = "off";

const INFO: &str = "INFO";
const WARNING: &str = "WARNING";
const CRITICAL: &str = "CRITICAL";

/// What the leader currently knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// This leader's term and address.
    pub scm_leader: (u64, String),
    /// The OM leader's term, which is 0 if it is unknown, and its address.
    pub om_leader: (u64, Option<IpAddr>),
    pub in_safe_mode: bool,
    pub nodes: Vec<NodeFacts>,
    pub under_replicated: u64,
    /// The number of missing and unhealthy containers.
    pub unavailable: u64,
    /// Whether the two counts are complete. If not, 0 does not mean that a problem has ended.
    pub is_confirmed: bool,
    pub last_backup_ms: Option<u64>,
    /// The interval of the backups, or 0 if an admin has ended them. `None` if this leader's settings say neither.
    pub backup_interval_ms: Option<u64>,
    pub backup_warning: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct NodeFacts {
    pub id: DatanodeId,
    pub address: String,
    /// `None` if the datanode may still be connecting to a new SCM process.
    pub health: Option<NodeHealth>,
    pub operation: &'static str,
    /// `None` if the datanode has not reported its disks.
    pub failed_disks: Option<u32>,
}

/// Collects the subjects whose state differs from the recorded one.
struct Changes<'a> {
    recorded: &'a BTreeMap<String, String>,
    transitions: Vec<Transition>,
}

impl Changes<'_> {
    /// Adds an event unless `subject` is recorded in `state`. A subject without a record is in the state `initial`.
    fn set(&mut self, subject: &str, initial: &str, state: &str, event: (&str, &str, String)) {
        if self.recorded.get(subject).map_or(initial, String::as_str) != state {
            let (kind, severity, message) = event;
            let event = Event { time_ms: 0, kind: kind.into(), severity: severity.into(), message };
            self.transitions.push(Transition { subject: subject.into(), state: state.into(), event });
        }
    }

    fn compare_managers(&mut self, facts: &Facts) {
        let (term, address) = &facts.scm_leader;
        let text = format!("The SCM at {address} became the leader in term {term}.");
        self.set("scm-leader", "", &term.to_string(), ("LEADER_CHANGED", INFO, text));
        if let (term @ 1.., address) = facts.om_leader {
            let host = address.map(|address| format!(" on {}", address.to_canonical())).unwrap_or_default();
            let text = format!("The OM{host} became the leader in term {term}.");
            self.set("om-leader", "", &term.to_string(), ("LEADER_CHANGED", INFO, text));
        }
        let (state, kind, severity, text) = match facts.in_safe_mode {
            true => (ON, "SAFE_MODE_ENTERED", WARNING, "The SCM is in safe mode and allocates no blocks."),
            false => (OFF, "SAFE_MODE_ENDED", INFO, "The SCM left safe mode."),
        };
        self.set("safe-mode", OFF, state, (kind, severity, text.into()));
    }

    fn compare_backups(&mut self, facts: &Facts) {
        if let Some(ms) = facts.backup_interval_ms {
            let text = match ms {
                0 => "The schedule of the backups has ended.".to_owned(),
                _ => format!("A backup is scheduled every {}.", TimeSpan::millis(ms)),
            };
            self.set(backups::SCHEDULE, "0", &ms.to_string(), ("BACKUP_SCHEDULE_CHANGED", INFO, text));
        }
        if let Some(warning) = &facts.backup_warning {
            self.set(backups::LAST, "", backups::OVERDUE, ("BACKUP_FAILED", WARNING, format!("Metadata {warning}.")));
        } else if let Some(ms) = facts.last_backup_ms {
            let text = format!("The backup of {} is complete.", Utc::from_ms(ms));
            self.set(backups::LAST, "", &ms.to_string(), ("BACKUP_FINISHED", INFO, text));
        }
    }

    fn compare_node(&mut self, NodeFacts { id, address, health, operation, failed_disks }: &NodeFacts) {
        let subject = format!("health/{id}");
        let is_expected = matches!(*operation, "IN_MAINTENANCE" | "DECOMMISSIONED");
        let severity = if is_expected { INFO } else { WARNING };
        let change = match (self.recorded.get(&subject).map(String::as_str), health) {
            // After a restart of the SCM, a DEAD datanode is STALE again.
            (_, None) | (Some("DEAD"), Some(NodeHealth::Stale)) => None,
            (None, Some(NodeHealth::Healthy)) => Some(("DATANODE_JOINED", INFO, "is registered")),
            (Some(_), Some(NodeHealth::Healthy)) => Some(("DATANODE_BACK", INFO, "is back")),
            (_, Some(NodeHealth::Stale)) => Some(("DATANODE_STALE", severity, "stopped sending heartbeats")),
            (_, Some(NodeHealth::Dead)) => Some(("DATANODE_DEAD", severity, "is dead")),
        };
        if let (Some((kind, severity, text)), Some(health)) = (change, *health) {
            self.set(&subject, "", health.name(), (kind, severity, format!("Datanode {address} {text}.")));
        }
        let text = format!("Datanode {address} is now {}.", operation.to_lowercase().replace('_', " "));
        self.set(&format!("operation/{id}"), "IN_SERVICE", operation, ("OPERATION_CHANGED", INFO, text));
        if let Some(failed) = failed_disks {
            let event = match failed {
                0 => ("DISKS_HEALTHY", INFO, format!("Datanode {address} has all its disks in use again.")),
                _ => ("DISK_FAILED", WARNING, format!("Datanode {address} has {} out of use.", count(*failed, "disk"))),
            };
            self.set(&format!("disks/{id}"), "0", &failed.to_string(), event);
        }
    }

    fn compare_containers(&mut self, facts: &Facts) {
        if facts.unavailable > 0 {
            let text = format!("Data in {} cannot be read.", count(facts.unavailable, "container"));
            self.set("unavailable", OFF, ON, ("DATA_UNAVAILABLE", CRITICAL, text));
        } else if facts.is_confirmed {
            self.set("unavailable", OFF, OFF, ("DATA_AVAILABLE", INFO, "All data can be read again.".into()));
        }
        if facts.under_replicated > 0 {
            let text = format!("{} became under-replicated.", count(facts.under_replicated, "container"));
            self.set(REPAIR, OFF, ON, ("REPAIR_STARTED", WARNING, text));
        } else if facts.is_confirmed {
            let text = match facts.unavailable {
                0 => "All containers are fully replicated again.",
                _ => "No readable container is left to repair.",
            };
            self.set(REPAIR, OFF, OFF, ("REPAIR_FINISHED", INFO, text.into()));
        }
    }
}

fn count(number: impl Into<u64>, noun: &str) -> String {
    let number: u64 = number.into();
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns the transitions from the `recorded` states to the current ones, causes before their effects.
pub(super) fn transitions(recorded: &BTreeMap<String, String>, facts: &Facts) -> Vec<Transition> {
    let mut changes = Changes { recorded, transitions: Vec::new() };
    changes.compare_managers(facts);
    changes.compare_backups(facts);
    facts.nodes.iter().for_each(|node| changes.compare_node(node));
    changes.compare_containers(facts);
    changes.transitions
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut Facts);

    #[test]
    fn each_change_yields_one_event_and_missing_knowledge_yields_none() {
        let node = NodeFacts {
            id: DatanodeId::from_bytes([1; 16]),
            address: "h1:9859".into(),
            health: Some(NodeHealth::Healthy),
            operation: "IN_SERVICE",
            failed_disks: Some(0),
        };
        let mut facts = Facts { nodes: vec![node], is_confirmed: true, ..Facts::default() };
        let steps: [(Change, &str); 18] = [
            (|f| f.in_safe_mode = true, "LEADER_CHANGED SAFE_MODE_ENTERED DATANODE_JOINED"),
            (|f| (f.in_safe_mode, f.om_leader.0) = (false, 2), "LEADER_CHANGED SAFE_MODE_ENDED"),
            (|f| f.nodes[0].failed_disks = Some(1), "DISK_FAILED"),
            (
                |f| (f.nodes[0].health, f.under_replicated) = (Some(NodeHealth::Stale), 3),
                "DATANODE_STALE REPAIR_STARTED",
            ),
            (|f| (f.nodes[0].health, f.unavailable) = (Some(NodeHealth::Dead), 1), "DATANODE_DEAD DATA_UNAVAILABLE"),
            // A new leader knows nothing at first.
            (
                |f| (f.scm_leader.0, f.is_confirmed, f.unavailable, f.under_replicated) = (5, false, 0, 0),
                "LEADER_CHANGED",
            ),
            (|f| (f.nodes[0].health, f.nodes[0].failed_disks, f.om_leader.0) = (None, None, 0), ""),
            (|f| f.nodes[0].health = Some(NodeHealth::Stale), ""),
            (
                |f| (f.nodes[0].health, f.nodes[0].failed_disks) = (Some(NodeHealth::Healthy), Some(0)),
                "DATANODE_BACK DISKS_HEALTHY",
            ),
            (|f| f.is_confirmed = true, "DATA_AVAILABLE REPAIR_FINISHED"),
            (|f| f.nodes[0].operation = "DECOMMISSIONING", "OPERATION_CHANGED"),
            (|f| f.backup_interval_ms = Some(0), ""),
            (|f| f.backup_interval_ms = Some(10), "BACKUP_SCHEDULE_CHANGED"),
            (|f| f.backup_interval_ms = None, ""),
            (|f| f.backup_interval_ms = Some(0), "BACKUP_SCHEDULE_CHANGED"),
            (|f| f.last_backup_ms = Some(1), "BACKUP_FINISHED"),
            (|f| f.backup_warning = Some("backup overdue".into()), "BACKUP_FAILED"),
            (|f| (f.backup_warning, f.last_backup_ms) = (None, None), ""),
        ];
        let mut recorded = BTreeMap::new();
        for (step, (change, expected)) in steps.into_iter().enumerate() {
            change(&mut facts);
            let found = transitions(&recorded, &facts);
            let kinds: Vec<&str> = found.iter().map(|transition| transition.event.kind.as_str()).collect();
            assert_eq!(kinds.join(" "), expected, "step {step}");
            recorded.extend(found.into_iter().map(|transition| (transition.subject, transition.state)));
            assert!(transitions(&recorded, &facts).is_empty(), "step {step}");
        }
    }
}
