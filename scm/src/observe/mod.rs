//! The observed state of datanodes. It is rebuilt from their reports after every start, and never written to the log.

pub mod full_report;
pub mod gateways;
mod id_set;
pub mod node_health;
pub mod nodes;
pub mod replica_map;
pub mod safe_mode;
pub mod topology;
pub mod usage;
