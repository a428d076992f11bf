//! `ozone admin rollback`: inspects and accepts rollbacks, in which a role started on older state.

use anyhow::Result;
use clap::{Subcommand, ValueEnum};
use ozone_client::proto::{om::v1 as om, scm::v1 as scm};
use ozone_common::id::DatanodeId;
use serde::Serialize;

use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Output};

/// The subcommands of `ozone admin rollback`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Show whether the OM, the SCM or datanodes started on older state
    Status,
    /// Continue with a role's older state, and permanently give up its newer state
    ///
    /// Use this only if the newer data directories are lost. If they exist, stop the role and start it on them instead,
    /// which loses nothing. Start all datanodes first, so that their high-water marks are taken into account.
    Accept {
        /// Role that started on older state
        role: Role,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// A role whose rollback can be accepted.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Keys written since the older state are lost, and keys deleted since then reappear but may be unreadable
    Om,
    /// Open containers are closed, and the records of later containers are rebuilt from the datanodes
    Scm,
    /// Clear the warning; blocks that no datanode has any more stay unreadable
    Datanodes,
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        if let Self::Accept { role, yes: false } = self {
            let value = role.to_possible_value();
            let effect = value.as_ref().and_then(|value| value.get_help()).map(ToString::to_string);
            confirm(&format!("{}. This cannot be undone", effect.unwrap_or_default()))?;
        }
        cluster.run(Manager::Scm, None, async |connection| {
            match self {
                Self::Status => {}
                Self::Accept { role: Role::Om, .. } => {
                    connection.client.accept_rollback(&connection.context(), om::AcceptRollback {}).await?;
                }
                Self::Accept { role, .. } => {
                    let request = scm::AcceptRollback { scm: role == Role::Scm, datanodes: role == Role::Datanodes };
                    connection.client.scm()?.accept_rollback(&connection.context(), request).await?;
                }
            }
            let status = Status::fetch(&connection).await?;
            Ok(output.show(&status, || status.describe())?)
        })
    }
}

/// The rollback status of all roles, which is also the JSON output.
#[derive(Serialize, Default)]
#[serde(rename_all = "camelCase")]
struct Status {
    om_behind: Option<String>,
    /// The error, if the OM's status could not be fetched.
    om_error: Option<String>,
    scm_behind: Option<String>,
    unrecorded_containers: u64,
    unadoptable_containers: usize,
    datanodes: Vec<Datanode>,
    affected_containers: u64,
    some_affected_containers: Vec<u64>,
}

#[derive(Serialize)]
struct Datanode {
    id: String,
    address: String,
    detected: String,
}

impl Status {
    async fn fetch(connection: &Connection) -> Result<Self> {
        let report = connection.client.scm()?.rollback_status(&connection.context(), scm::RollbackStatus {}).await?;
        let (om_behind, om_error) =
            match connection.client.rollback_status(&connection.context(), om::RollbackStatus {}).await {
                Ok(status) => (status.behind, None),
                Err(error) => (String::new(), Some(error.to_string())),
            };
        let datanode = |node: scm::RolledBackNode| {
            let address = node.address.unwrap_or_default();
            Ok(Datanode {
                id: DatanodeId::from_slice(&address.datanode)?.to_string(),
                address: format!("{}:{}", address.host, address.data_port),
                detected: render::time(node.detected_ms),
            })
        };
        Ok(Self {
            om_behind: Some(om_behind).filter(|cause| !cause.is_empty()),
            om_error,
            scm_behind: Some(report.scm_behind).filter(|cause| !cause.is_empty()),
            unrecorded_containers: report.unrecorded_containers,
            unadoptable_containers: report.unadoptable.len(),
            datanodes: report.datanodes.into_iter().map(datanode).collect::<Result<_>>()?,
            affected_containers: report.affected_containers,
            some_affected_containers: report.some_affected,
        })
    }

    fn describe(&self) -> String {
        let state =
            |cause: &Option<String>| cause.as_ref().map_or("current".into(), |cause| format!("BEHIND: {cause}"));
        let om = self.om_error.as_ref().map_or_else(|| state(&self.om_behind), |error| format!("unknown: {error}"));
        let mut pairs = vec![("OM", om), ("SCM", state(&self.scm_behind))];
        if self.unrecorded_containers > 0 {
            let count = self.unrecorded_containers;
            pairs.push((
                "Containers",
                format!("{count} have no record in the SCM, and are adopted once enough datanodes report them"),
            ));
        }
        if self.unadoptable_containers > 0 {
            let count = self.unadoptable_containers;
            let text = format!("{count} containers; start all datanodes, then run `ozone admin container prune`");
            pairs.push(("Not adopted", text));
        }
        if self.datanodes.is_empty() {
            pairs.push(("Datanodes", "current".into()));
        }
        for Datanode { id, address, detected } in &self.datanodes {
            pairs.push(("Datanode", format!("{address} ({id}) started on older state at {detected}")));
        }
        if self.affected_containers > 0 {
            let ids: Vec<String> = self.some_affected_containers.iter().map(u64::to_string).collect();
            pairs.push((
                "Containers",
                format!(
                    "{} depend on these datanodes and may have lost recent blocks and deletes: {}. Start the datanodes \
                     on their newest files if those exist, then run `ozone admin rollback accept datanodes`",
                    self.affected_containers,
                    ids.join(", ")
                ),
            ));
        }
        render::pairs(pairs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_names_each_role_and_its_cause() {
        assert_eq!(Status::default().describe(), "OM         current\nSCM        current\nDatanodes  current\n");
        let status = Status {
            om_error: Some("no quorum".into()),
            scm_behind: Some("older".into()),
            datanodes: vec![Datanode { id: "1".into(), address: "dn1:9859".into(), detected: "noon".into() }],
            affected_containers: 2,
            some_affected_containers: vec![4, 7],
            ..Status::default()
        };
        let text = status.describe();
        for part in ["unknown: no quorum", "BEHIND: older", "dn1:9859 (1) started on older state", "deletes: 4, 7."] {
            assert!(text.contains(part), "{text}");
        }
    }
}
