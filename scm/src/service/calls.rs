//! Authorizes, audits and dispatches the calls that arrive over RPC sessions.
//!
//! The leader serves read-only calls too, because its view of the datanodes determines whether and where blocks are
//! allocated. A follower responds with the leader's address. Any member serves `Status`, `Group`,
//! `LocateContainers` and `GetStoredSettings`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ozone_common::telemetry::{Outcome, Protocol, Record, Source, audit_from};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::scm::v1::{Empty, ScmRequest, ScmResponse, scm_request::Op, scm_response};
use ozone_rpc::pki::CertificateRole;
use ozone_rpc::session::{CallHandler, IncomingCall};

use super::authorize::{RequiredCaller, authorize, describe};
use super::{admin, backup, block, locate, nodes, repair_control, security};
use crate::core::security::holders::require_unrevoked;
use crate::hosts;
use crate::log::Call;
use crate::rollback::{self, calls as marks};
use crate::scm::Scm;
use crate::status::{activity, audit, overview, recorder};

/// Serves [`ScmRequest`]s.
pub(crate) struct RequestHandler(pub Arc<Scm>);

impl CallHandler for RequestHandler {
    fn call(&self, call: IncomingCall) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(self.serve(call))
    }
}

impl RequestHandler {
    pub(super) async fn serve(&self, call: IncomingCall) -> Result<Bytes> {
        let request = ScmRequest::from_bytes(call.request.clone())
            .map_err(|e| Error::invalid(format!("failed to decode the SCM request: {e}")))?;
        let op = request
            .op
            .ok_or_else(|| Error::new(ErrorCode::NotSupported, "this SCM does not support the requested operation"))?;
        let (name, required) = describe(&op);
        let allowed = self.admit(required, &call);
        if allowed.is_ok() && matches!(&op, Op::CompareMarks(request) if request.om_leader_term != 0) {
            self.0.om_contact.record(self.0.env.clock.boot());
        }
        let reads_checkpoint = matches!(&op, Op::Checkpoint(command) if !backup::is_create(command));
        let is_local = matches!(op, Op::Status(_) | Op::Group(_) | Op::LocateContainers(_) | Op::GetStoredSettings(_));
        if allowed.is_ok() && !reads_checkpoint && !is_local {
            // Redirect before any decision is based on this member's observed state. The leader will audit the retried
            // call.
            self.0.require_leader().await?;
        }
        let is_read = matches!(required, RequiredCaller::Anyone | RequiredCaller::FsGateway)
            || reads_checkpoint
            || matches!(op, Op::ListBackups(_) | Op::ListTasks(_) | Op::ListAuditRoles(_) | Op::QueryAudit(_))
            || matches!(op, Op::SyncTrust(_) | Op::ListCertificates(_) | Op::ListJoinTokens(_) | Op::SecurityStatus(_));
        // The OM makes these calls several times a second, which would fill the audit log.
        let is_routine = matches!(op, Op::CompareMarks(_) | Op::GetHoldings(_)) || super::disks::is_polled(&op);
        let resource = super::disks::resource(&op).unwrap_or_else(|| security::resource(&op));
        let change = if let Op::ChangeSetting(request) = &op { Some(request.clone()) } else { None };
        let outcome = match allowed {
            Ok(()) => self.dispatch(op, &call).await,
            Err(error) => Err(error),
        };
        let resource = change.map_or(resource, |change| super::settings::resource(&change, outcome.is_ok()));
        if let Err(error) = &outcome
            && error.code == ErrorCode::Corrupt
        {
            self.0.log.report_corruption(&error.message);
        }
        if Outcome::from(&outcome).is_denial() || !(is_read || is_routine && outcome.is_ok()) {
            let (who, real_user) = principal(required, &call);
            let outcome = Outcome::from(&outcome);
            let request_id = &call.request_id;
            let record = Record { role: "scm", who: &who, op: name, resource: &resource, outcome, request_id };
            // The cluster secret does not tell a console from other gateways, but only a console names a client.
            let holds_secret = call.peer.authenticated && request.client.is_some();
            let is_console = call.peer.certificate().map_or(holds_secret, |it| it.role == CertificateRole::Console);
            let protocol = if is_console { Protocol::Console } else { Protocol::Native };
            let claimed = request.client.filter(|_| is_console).unwrap_or_default();
            let client = claimed.address.parse().ok().or(call.peer.address);
            let (access_key, origin_key) = (&claimed.access_key, &claimed.origin_key);
            audit_from(&record, Source { real_user, access_key, origin_key, client, protocol });
        }
        ozone_rpc::typed::SCM.check_response(&call.request, outcome?)
    }

    fn admit(&self, required: RequiredCaller, call: &IncomingCall) -> Result<()> {
        if let Some(subject) = call.peer.certificate() {
            // The tables have a revocation before this process's TLS configuration does.
            require_unrevoked(&self.0.log.view(), &subject.id)?;
        }
        let reloaded = self.0.config.updates.latest();
        authorize(required, &call.peer, &call.user, &reloaded.as_deref().unwrap_or(&self.0.config).admins)
    }

    async fn dispatch(&self, op: Op, call: &IncomingCall) -> Result<Bytes> {
        let scm = &self.0;
        let id = Call { client: call.peer.client, sequence: call.sequence, lowest_unanswered: call.lowest_unanswered };
        require_current_state(scm, &op).await?;
        match op {
            Op::AllocateBlocks(request) => marks::with_marks(scm, block::allocate(scm, id, &request).await?),
            Op::CompareMarks(request) => {
                scm.observations.saw_om_leader(request.om_leader_term, call.peer.address);
                if request.om_leader_term != 0 {
                    // An OM of a later release may send a replication that this SCM does not know.
                    let reported = Some(&request.om_replication).filter(|text| !text.is_empty());
                    *scm.observations.default_replication.lock() = reported.and_then(|text| text.parse().ok());
                }
                marks::compare(scm, &request).await.map(scm_response::Op::MarksCompared).map(encode)
            }
            Op::RollbackStatus(_) => marks::status(scm).await.map(scm_response::Op::Rollback).map(encode),
            Op::AcceptRollback(request) => {
                marks::accept(scm, &request).await.map(scm_response::Op::Rollback).map(encode)
            }
            Op::Checkpoint(command) => {
                let has_certificate = call.peer.certificate().is_some();
                backup::checkpoint(scm, command, has_certificate).await.map(scm_response::Op::Checkpoint).map(encode)
            }
            Op::GetReplicas(request) => {
                admin::get_replicas(scm, &request).map(scm_response::Op::Containers).map(encode)
            }
            Op::ReportFailedReplicas(request) => block::report_failed_replicas(scm, id, &request).await,
            Op::QueueDeletes(request) => {
                marks::count_waiting_deletes(scm, &request)?;
                block::queue_deletes(scm, id, &request).await
            }
            Op::GetContainers(request) => {
                admin::get_containers(scm, &request).await.map(scm_response::Op::Containers).map(encode)
            }
            Op::GetHoldings(request) => {
                super::holdings::get(scm, &request).await.map(scm_response::Op::Holdings).map(encode)
            }
            Op::LocateContainers(request) => {
                locate::locate(scm, &request).map(scm_response::Op::Containers).map(encode)
            }
            Op::SafeModeStatus(_) => Ok(encode(scm_response::Op::SafeMode(admin::safe_mode(scm)))),
            Op::ExitSafeMode(_) => Ok(encode(scm_response::Op::SafeMode(admin::exit_safe_mode(scm)))),
            Op::ListNodes(request) => nodes::list(scm, &request).await.map(scm_response::Op::Nodes).map(encode),
            Op::ListContainers(request) => {
                admin::list_containers(scm, &request).await.map(scm_response::Op::Containers).map(encode)
            }
            Op::Status(_) => Ok(encode(scm_response::Op::Status(admin::status(scm)))),
            Op::CloseContainers(request) => {
                Ok(encode(scm_response::Op::Containers(admin::close_containers(scm, &request).await?)))
            }
            Op::PruneContainers(request) => {
                Ok(encode(scm_response::Op::Containers(admin::prune_containers(scm, request).await?)))
            }
            Op::AcceptContainerLoss(request) => {
                Ok(encode(scm_response::Op::Containers(admin::accept_container_loss(scm, &request).await?)))
            }
            Op::ReconcileContainers(request) => {
                Ok(encode(scm_response::Op::Containers(admin::reconcile_containers(scm, &request).await?)))
            }
            Op::SetNodeOperation(request) => {
                nodes::set_operation(scm, &request).await.map(|()| encode(scm_response::Op::Empty(Empty {})))
            }
            Op::ManageDisk(request) => {
                super::disks::manage(scm, request).await.map(scm_response::Op::Disks).map(encode)
            }
            Op::RemoveNode(request) => {
                super::node_checks::remove(scm, &request).await.map(scm_response::Op::RemovedNode).map(encode)
            }
            Op::CheckDrain(request) => {
                super::drain_check::check(scm, &request).await.map(scm_response::Op::Stop).map(encode)
            }
            Op::ListHosts(_) => {
                scm.log.read_barrier().await?;
                Ok(encode(scm_response::Op::Hosts(ozone_proto::scm::v1::HostList { hosts: hosts::list::all(scm)? })))
            }
            Op::ChangeHost(request) => hosts::change::change(scm, call.peer.certificate(), &request)
                .await
                .map(scm_response::Op::HostChange)
                .map(encode),
            Op::CheckStop(request) => {
                super::node_checks::check_stop(scm, &request).await.map(scm_response::Op::Stop).map(encode)
            }
            Op::ReplicationStatus(_) => {
                admin::replication_status(scm).await.map(scm_response::Op::Replication).map(encode)
            }
            Op::SetReplicationManager(request) => repair_control::set_replication_manager(scm, &request)
                .await
                .map(|()| encode(scm_response::Op::Empty(Empty {}))),
            Op::SetContainerBalancer(request) => repair_control::set_container_balancer(scm, &request)
                .await
                .map(|()| encode(scm_response::Op::Empty(Empty {}))),
            Op::ContainerBalancerStatus(request) => repair_control::balancer_status(scm, &request)
                .await
                .map(scm_response::Op::ContainerBalancer)
                .map(encode),
            Op::SyncTrust(_)
            | Op::RenewCertificate(_)
            | Op::IssueHttpsCertificate(_)
            | Op::ListCertificates(_)
            | Op::IssueCertificate(_)
            | Op::RevokeCertificate(_)
            | Op::CreateJoinToken(_)
            | Op::ListJoinTokens(_)
            | Op::RevokeJoinToken(_)
            | Op::RotateKeys(_)
            | Op::DropRetiredKeys(_)
            | Op::RotateRoot(_)
            | Op::RetireRoots(_)
            | Op::SecurityStatus(_) => {
                let caller = call.peer.certificate().ok_or_else(|| Error::internal("the caller has no certificate"))?;
                security::dispatch(scm, caller, call.peer.address, &op).await.map(encode)
            }
            Op::GetOverview(_) => overview::get(scm).await.map(scm_response::Op::Overview).map(encode),
            Op::CheckReplication(request) => {
                crate::status::tolerance::check(scm, &request).await.map(scm_response::Op::WriteTolerance).map(encode)
            }
            Op::ReportActivity(report) => {
                let settings = report.settings.clone();
                activity::report(scm, &call.peer, report)?;
                let stored = super::settings::sync(scm, settings).await?;
                Ok(encode(stored.map_or(scm_response::Op::Empty(Empty {}), scm_response::Op::StoredSettings)))
            }
            Op::GetStoredSettings(_) => super::settings::get(scm).map(scm_response::Op::StoredSettings).map(encode),
            Op::ListSettings(_) => super::settings::list(scm).await.map(scm_response::Op::Settings).map(encode),
            Op::ChangeSetting(request) => {
                super::settings::change(scm, id, call, &request).await.map(scm_response::Op::StoredSettings).map(encode)
            }
            Op::ListTasks(request) => Ok(encode(scm_response::Op::Tasks(crate::status::tasks::list(scm, &request)))),
            Op::ListAuditRoles(request) => {
                audit::list_roles(scm, request).await.map(scm_response::Op::AuditRoles).map(encode)
            }
            Op::QueryAudit(request) => audit::query(scm, request).await.map(scm_response::Op::AuditAnswer).map(encode),
            Op::PollAudit(_) => audit::poll(scm, &call.peer).await.map(scm_response::Op::AuditQueries).map(encode),
            Op::AnswerAudit(request) => {
                audit::answer(scm, &call.peer, request);
                Ok(encode(scm_response::Op::Empty(Empty {})))
            }
            Op::GetActivity(_) => {
                let activity = scm.observations.activity.lock().summarize(scm.env.clock.boot());
                Ok(encode(scm_response::Op::Activity(activity)))
            }
            Op::ListEvents(request) => {
                recorder::list_events(scm, &request).await.map(scm_response::Op::Events).map(encode)
            }
            Op::ListBackups(_) => Ok(encode(scm_response::Op::Backups(scm.observations.backups.lock().clone()))),
            Op::GetCapacityHistory(_) => {
                recorder::capacity_history(scm).await.map(scm_response::Op::CapacityHistory).map(encode)
            }
            Op::AnnounceGateway(request) => super::gateways::announce(scm, request, call.peer.address)
                .await
                .map(scm_response::Op::Gateways)
                .map(encode),
            Op::Group(command) => scm.log.administer(command).await.map(scm_response::Op::Group).map(encode),
        }
    }
}

/// Returns the user and the real user of a call, for the audit log.
fn principal(required: RequiredCaller, call: &IncomingCall) -> (String, &str) {
    let is_role = call.user.is_empty() || required == RequiredCaller::Om && call.peer.authenticated;
    match call.peer.certificate() {
        Some(subject) if is_role || call.user == subject.id => (subject.id.clone(), ""),
        Some(subject) => (call.user.clone(), &subject.id),
        None if is_role => (format!("{:?}", call.peer.role), ""),
        None => (call.user.clone(), ""),
    }
}

/// Rejects the operations that an SCM on older state must not execute. These include the health report, because it
/// would omit the containers that the SCM has lost.
async fn require_current_state(scm: &Scm, op: &Op) -> Result<()> {
    match op {
        Op::AllocateBlocks(request) => marks::admit_om(scm, request.marks).await,
        Op::ReportFailedReplicas(request) => marks::admit_om(scm, request.marks).await,
        Op::QueueDeletes(request) => marks::admit_om(scm, request.marks).await,
        Op::CloseContainers(_)
        | Op::ReconcileContainers(_)
        | Op::SetNodeOperation(_)
        | Op::RemoveNode(_)
        | Op::CheckStop(_)
        | Op::CheckDrain(_)
        | Op::ChangeHost(_)
        | Op::ExitSafeMode(_)
        | Op::GetHoldings(_)
        | Op::ReplicationStatus(_) => rollback::require_current(scm).await,
        _ => Ok(()),
    }
}

fn encode(op: scm_response::Op) -> Bytes {
    ScmResponse { op: Some(op) }.to_bytes()
}
