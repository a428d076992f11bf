//! Removes and replaces hosts. Every step can be repeated, so an admin resumes an interrupted command by running it
//! again. The SCM does not know the OM's quorum, so the caller checks both groups and removes the host's members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ozone_common::id::DatanodeId;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::{ChangeHost, ContainerSample, HostAction, HostChange, RevokeCertificate};
use ozone_rpc::address::check_host;
use ozone_rpc::pki::{CertificateRole, Subject};

use super::certificates::{self, is_admitted};
use super::{current, datanodes, is_gateway, is_manager, list, name_of, replaced_datanodes, update};
use crate::core::Command;
use crate::plan::stop;
use crate::scm::{Scm, storage_error};
use crate::security;
use crate::service::node_checks::{add, describe, responsive, scan};
use crate::tables::node::Node;
use crate::tables::operational_state::{self, OperationalState};

/// Executes an admin's request. `caller` is absent in a cluster without certificates.
pub(crate) async fn change(scm: &Arc<Scm>, caller: Option<&Subject>, request: &ChangeHost) -> Result<HostChange> {
    check_host("the host's name", &request.name)?;
    let action = request.action();
    scm.log.read_barrier().await?;
    let table = current(scm)?;
    let name = name_of(&table, &request.name);
    let all_nodes = datanodes(scm, &table)?;
    let nodes = all_nodes.get(&name).map_or(&[][..], Vec::as_slice);
    let certificates = certificates::of_host(scm, &table, &name, nodes)?;
    if !table.contains_key(&name) && nodes.is_empty() && certificates.is_empty() {
        let text = format!("host `{name}` not found; `ozone admin host list` shows the names");
        return Err(Error::new(ErrorCode::EntityNotFound, text));
    }
    let host = list::describe(scm, &table, &all_nodes, &name)?;
    let is_manager = table.get(&name).is_some_and(|host| host.was_manager)
        || host.roles.iter().map(|role| &role.service).chain(certificates.values()).any(|role| is_manager(role));
    let obstacles = match action {
        HostAction::Unspecified => return Err(Error::invalid("the request names no action that this SCM supports")),
        HostAction::Forget => {
            if !request.dry_run {
                update(scm, |table| {
                    let Some(host) = table.get_mut(&name) else { return };
                    host.roles.retain(|role| !is_gateway(&role.service) || role.down_since_ms == 0);
                })
                .await?;
            }
            return Ok(HostChange { host: Some(host), is_manager, ..HostChange::default() });
        }
        _ if list::all(scm)?.iter().all(|other| other.name == name) => {
            return Err(Error::invalid(format!("`{name}` is the cluster's only host; add other hosts first")));
        }
        HostAction::Replace => check_replacement(scm, &name, nodes)?,
        HostAction::Revoke | HostAction::Remove => check_removal(scm, &name, nodes, caller.is_some()).await?,
    };
    let revoked = certificates.keys().cloned().collect();
    let change = HostChange { obstacles, revoked, is_manager, host: Some(host), has_certificates: caller.is_some() };
    if request.dry_run {
        return Ok(change);
    }
    if !change.obstacles.is_empty() && !request.force {
        return Err(Error::new(ErrorCode::EntityInUse, change.obstacles.join("; ")));
    }
    // ORDER: the record comes first and goes last, so that a repeated command still finds the host.
    let replaced: Vec<String> = nodes.iter().map(|node| node.id.to_string()).collect();
    let mark = |table: &mut super::Table| {
        let host = table.entry(name.clone()).or_default();
        host.was_manager = is_manager;
        if action == HostAction::Replace {
            host.roles.retain(super::reconcile::is_member);
            host.is_replacing = true;
            host.replaced = replaced;
        }
        scm.hosts.reports.lock().forget(&name);
    };
    // The host's last reports undo the mark until its certificates are revoked.
    update(scm, mark.clone()).await?;
    if let Some(caller) = caller {
        revoke(scm, caller, certificates).await?;
    }
    if action != HostAction::Remove {
        update(scm, mark).await?;
        return Ok(change);
    }
    for node in nodes {
        scm.log.propose(None, Command::RemoveNode { node: node.id }).await?;
    }
    update(scm, |table| {
        table.remove(&name);
        scm.hosts.reports.lock().forget(&name);
    })
    .await?;
    tracing::info!(host = name, "an admin removed a host");
    Ok(change)
}

/// Revokes the IDs, each given with its role.
async fn revoke(scm: &Scm, caller: &Subject, certificates: BTreeMap<String, String>) -> Result<()> {
    security::prepare(scm).await?;
    let mut certificates = Vec::from_iter(certificates);
    // ORDER: the SCMs come first, because only their revocation can be refused. Each revocation rotates the keys of its
    // role again, so no role of the host ever has the last ones.
    certificates.sort_by_key(|(_, role)| role != CertificateRole::Scm.name());
    for (id, role) in certificates {
        security::certificates::revoke(scm, caller, &RevokeCertificate { id, role, keeps_keys: false }).await?;
    }
    Ok(())
}

fn check_replacement(scm: &Scm, name: &str, nodes: &[Node]) -> Result<Vec<String>> {
    let responsive = responsive(scm);
    for node in nodes.iter().filter(|node| responsive.contains_key(&node.id)) {
        if is_admitted(scm, node.id)? {
            return Ok(vec![format!("a datanode of `{name}` is running; stop the host first")]);
        }
    }
    Ok(Vec::new())
}

async fn check_removal(scm: &Arc<Scm>, name: &str, nodes: &[Node], can_revoke: bool) -> Result<Vec<String>> {
    let mut obstacles = Vec::new();
    let mut is_running = false;
    let mut is_in_service = false;
    for node in nodes {
        if is_admitted(scm, node.id)? {
            let state = operational_state::get(&scm.log.view(), node.id).map_err(storage_error)?;
            is_running = true;
            is_in_service = is_in_service || state != OperationalState::Decommissioned;
        }
    }
    let needed_by = needed_by(scm, nodes.iter().map(|node| node.id).collect()).await?.0;
    let drain = format!("run `ozone admin host drain --wait {name}` first");
    if needed_by.count > 0 {
        let advice = if is_running { &drain } else { "wait for their repair, which needs a spare host, or replace it" };
        obstacles.push(format!("`{name}` holds replicas of {}; {advice}", describe(&needed_by)));
    } else if is_in_service {
        obstacles.push(format!("`{name}` still takes new data; {drain}"));
    }
    if is_running && !can_revoke {
        obstacles.push(format!("`{name}` is running, and a cluster without certificates cannot keep it out; stop it"));
    }
    Ok(obstacles)
}

/// Returns the containers that need one of `nodes`, and the datanodes that they need.
async fn needed_by(scm: &Arc<Scm>, nodes: BTreeSet<DatanodeId>) -> Result<(ContainerSample, BTreeSet<DatanodeId>)> {
    if nodes.is_empty() {
        return Ok(Default::default());
    }
    scan(scm, move |(sample, needed): &mut (ContainerSample, BTreeSet<DatanodeId>), comparison, _| {
        let members = comparison.container.members.iter().copied();
        let members: Vec<_> = members.filter(|id| nodes.contains(id) && stop::needs_member(comparison, *id)).collect();
        if !members.is_empty() {
            add(sample, comparison.container.id);
            needed.extend(members);
        }
    })
    .await
}

/// Removes the datanodes of replaced hosts that no container needs any more. A datanode that has returned with its
/// disks belongs to the new host.
pub(super) async fn remove_replaced_datanodes(scm: &Arc<Scm>) -> Result<()> {
    let mut absent = BTreeSet::new();
    let mut done = BTreeSet::new();
    for id in replaced_datanodes(scm)? {
        if is_admitted(scm, id)? {
            done.insert(id.to_string());
        } else {
            absent.insert(id);
        }
    }
    let needed = needed_by(scm, absent.clone()).await?.1;
    for node in absent.difference(&needed).copied() {
        if !is_admitted(scm, node)? {
            scm.log.propose(None, Command::RemoveNode { node }).await?;
            tracing::info!(datanode = %node, "removed a datanode of a replaced host, which no container needs");
        }
        done.insert(node.to_string());
    }
    if done.is_empty() {
        return Ok(());
    }
    update(scm, |table| table.values_mut().for_each(|host| host.replaced.retain(|id| !done.contains(id)))).await
}
