//! What an admin sees of the cluster: the sources of `ozone admin status`.

use anyhow::Result;
use futures::future::join_all;
use ozone_client::proto::consensus::v1::Group as Description;
use ozone_client::proto::{om::v1 as om, scm::v1 as scm};

use super::{Tier, admin};
use crate::cluster::{Cluster, Node};

/// The responses of all managers at one time.
pub struct Status {
    /// Each manager's view of its group.
    pub members: Vec<(Node, Result<Description>)>,
    /// The SCM's view of datanodes and containers.
    pub overview: Result<scm::Overview>,
    om: Result<om::StatusReply>,
    datanodes: Vec<Node>,
}

impl Status {
    /// Queries the managers.
    pub async fn query(cluster: &Cluster) -> Self {
        let context = cluster.context(admin::TIMEOUT);
        let managers = [cluster.oms(), cluster.scms()].concat();
        let describe = |node: Node| async move {
            let description = admin::describe(cluster, &node).await;
            (node, description)
        };
        let (members, overview, om) = tokio::join!(
            join_all(managers.into_iter().map(describe)),
            async { anyhow::Ok(cluster.admin().scm()?.get_overview(&context, scm::GetOverview {}).await?) },
            async { anyhow::Ok(cluster.admin().rollback_status(&context, om::RollbackStatus {}).await?) },
        );
        Self { members, overview, om, datanodes: cluster.datanodes() }
    }

    /// Returns the reasons why a tier has less than its full redundancy, or needs an admin.
    pub fn problems(&self, tier: Tier) -> Vec<String> {
        let behind = match tier {
            Tier::Datanodes => return self.datanode_problems(),
            Tier::Om => self.om.as_ref().map(|status| status.behind.clone()),
            Tier::Scm => self.overview.as_ref().map(|overview| overview.behind.clone()),
        };
        let behind = behind.unwrap_or_else(|error| format!("the {tier:?} group does not respond: {error:#}"));
        let mut problems = Vec::from_iter(Some(behind).filter(|text| !text.is_empty()));
        let members: Vec<_> = self.members.iter().filter(|(node, _)| Tier::of(node) == tier).collect();
        for (node, description) in &members {
            let group = match description {
                Ok(group) => group,
                Err(error) => {
                    problems.push(format!("{error:#}{}", last_error(node)));
                    continue;
                }
            };
            problems.extend(group.problems.iter().map(|problem| format!("{node}: {problem}")));
            let voters = group.members.iter().filter(|member| member.voter).count();
            let is_voter = group.members.iter().any(|member| member.voter && member.id == group.responder);
            if !is_voter || voters != members.len() || voters != group.members.len() {
                problems.push(format!("{node} lists {} members, {voters} of them voters", group.members.len()));
            }
        }
        problems
    }

    fn datanode_problems(&self) -> Vec<String> {
        let mut problems = self.node_problems();
        let Ok(overview) = &self.overview else { return problems };
        let report = overview.containers.clone().unwrap_or_default();
        if report.under_replicated + report.missing + report.unhealthy + report.divergent + report.closing > 0 {
            let waits: Vec<&str> = overview.repair_waits.iter().map(|wait| wait.text.as_str()).collect();
            problems
                .push(format!("{} containers are closing; {:?}; waiting for {waits:?}", report.closing, report.worst));
        }
        problems
    }

    /// Returns the problems of the datanodes themselves, without those of their containers.
    pub fn node_problems(&self) -> Vec<String> {
        let overview = match &self.overview {
            Ok(overview) => overview,
            Err(error) => return vec![format!("the datanodes' state is unknown: {error:#}")],
        };
        let mut problems = overview.safe_mode.clone();
        if !overview.is_checked || !overview.unconfirmed.is_empty() {
            problems.push("the SCM has not checked all containers against recent reports".to_owned());
        }
        problems.extend(overview.rolled_back.iter().map(|node| format!("{} started on older state", node.host)));
        for node in self.datanodes.iter().filter(|node| !node.is_running() || !is_listed(overview, node)) {
            problems.push(format!("{node} is not running or not registered{}", last_error(node)));
        }
        for info in &overview.nodes {
            let host = info.address.as_ref().map_or("", |address| &address.host);
            if info.health != "HEALTHY" || info.operation != "IN_SERVICE" {
                problems.push(format!("the datanode at {host} is {} and {}", info.health, info.operation));
            }
            let failed = info.volumes.iter().filter(|volume| volume.failed);
            problems.extend(failed.map(|volume| format!("`{}` of {host} has failed", volume.path)));
        }
        problems
    }
}

fn is_listed(overview: &scm::Overview, node: &Node) -> bool {
    overview.nodes.iter().any(|info| admin::is_at(info, node))
}

fn last_error(node: &Node) -> String {
    let error = node.exits().pop().and_then(|exit| exit.error);
    error.map_or_else(String::new, |error| format!(" (its last exit: {error})"))
}
