//! Authorizes, audits and dispatches the calls that arrive over RPC sessions.
//!
//! The leader serves read-only calls too, because its view of the datanodes determines whether and where blocks are
//! allocated. A follower responds with the leader's address. Any member serves `Status`, `Group` and
//! `LocateContainers`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ozone_common::peer::PeerRole;
use ozone_common::telemetry::{Outcome, Record, audit};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::group_command;
use ozone_proto::scm::v1::{Empty, ScmRequest, ScmResponse, scm_request::Op, scm_response};
use ozone_rpc::session::{CallHandler, IncomingCall, Peer};
use prost::Message;

use super::{admin, block, locate, nodes, repair_control};
use crate::log::Call;
use crate::rollback::{self, calls as marks};
use crate::scm::Scm;

/// Serves [`ScmRequest`]s.
pub(crate) struct RequestHandler(pub Arc<Scm>);

impl CallHandler for RequestHandler {
    fn call(&self, call: IncomingCall) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(self.serve(call))
    }
}

/// The caller that an operation requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RequiredCaller {
    /// Only the OM, for operations that allocate or delete blocks or report on writes.
    Om,
    /// Only admins, for operations that change the cluster or the group.
    Admin,
    /// Any authenticated role, for read-only operations. Without security, the session layer also admits any user.
    Anyone,
}

/// Returns an operation's name in the audit log, and the caller that it requires.
fn describe(op: &Op) -> (&'static str, RequiredCaller) {
    match op {
        Op::AllocateBlocks(_) => ("ALLOCATE_BLOCK", RequiredCaller::Om),
        Op::ReportFailedReplicas(_) => ("REPORT_FAILED_REPLICAS", RequiredCaller::Om),
        Op::QueueDeletes(_) => ("DELETE_KEY_BLOCK", RequiredCaller::Om),
        Op::CompareMarks(_) => ("COMPARE_MARKS", RequiredCaller::Om),
        Op::RollbackStatus(_) => ("GET_ROLLBACK_STATUS", RequiredCaller::Anyone),
        Op::AcceptRollback(_) => ("ACCEPT_ROLLBACK", RequiredCaller::Admin),
        Op::GetReplicas(_) => ("GET_REPLICAS", RequiredCaller::Anyone),
        Op::GetContainers(_) => ("GET_CONTAINER", RequiredCaller::Anyone),
        Op::LocateContainers(_) => ("LOCATE_CONTAINER", RequiredCaller::Anyone),
        Op::SafeModeStatus(_) => ("IN_SAFE_MODE", RequiredCaller::Anyone),
        Op::ListNodes(_) => ("LIST_NODE", RequiredCaller::Anyone),
        Op::ListContainers(_) => ("LIST_CONTAINER", RequiredCaller::Anyone),
        Op::Status(_) => ("GET_SCM_INFO", RequiredCaller::Anyone),
        Op::CloseContainers(_) => ("CLOSE_CONTAINER", RequiredCaller::Admin),
        Op::AcceptContainerLoss(_) => ("ACCEPT_CONTAINER_LOSS", RequiredCaller::Admin),
        Op::ReconcileContainers(_) => ("RECONCILE_CONTAINER", RequiredCaller::Admin),
        Op::ExitSafeMode(_) => ("FORCE_EXIT_SAFE_MODE", RequiredCaller::Admin),
        Op::SetNodeOperation(_) => ("SET_NODE_OPERATION", RequiredCaller::Admin),
        Op::ReplicationStatus(_) => ("GET_REPLICATION_MANAGER_STATUS", RequiredCaller::Anyone),
        Op::SetReplicationManager(request) if request.running => ("START_REPLICATION_MANAGER", RequiredCaller::Admin),
        Op::SetReplicationManager(_) => ("STOP_REPLICATION_MANAGER", RequiredCaller::Admin),
        Op::SetContainerBalancer(request) if request.running => ("START_CONTAINER_BALANCER", RequiredCaller::Admin),
        Op::SetContainerBalancer(_) => ("STOP_CONTAINER_BALANCER", RequiredCaller::Admin),
        // A dry run scans all containers, so only admins may request it.
        Op::ContainerBalancerStatus(request) if request.plan => ("PLAN_CONTAINER_BALANCER", RequiredCaller::Admin),
        Op::ContainerBalancerStatus(_) => ("GET_CONTAINER_BALANCER_STATUS", RequiredCaller::Anyone),
        Op::SyncTrust(_)
        | Op::RenewCertificate(_)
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
        | Op::SecurityStatus(_) => ("SECURITY", RequiredCaller::Admin),
        Op::Group(command) => match command.command {
            Some(group_command::Command::Describe(_)) => ("DESCRIBE_GROUP", RequiredCaller::Anyone),
            _ => ("CHANGE_GROUP", RequiredCaller::Admin),
        },
    }
}

/// Checks that the caller may run an operation. `user` is the call's user. The session layer lets a call name a user
/// other than the session's only if the peer authenticated with the cluster secret.
fn authorize(required: RequiredCaller, peer: &Peer, user: &str, admins: &[String]) -> Result<()> {
    let denied = |text: String| Err(Error::new(ErrorCode::PermissionDenied, text));
    match required {
        RequiredCaller::Anyone => Ok(()),
        RequiredCaller::Admin if !user.is_empty() && admins.iter().any(|admin| admin == user) => Ok(()),
        RequiredCaller::Admin => {
            denied(format!("user `{user}` is not an admin of the SCM; admins are listed in `scm.admins`"))
        }
        RequiredCaller::Om if peer.authenticated && peer.role == PeerRole::Om => Ok(()),
        RequiredCaller::Om => {
            denied(format!("only an authenticated OM may call this operation; the caller's role is {:?}", peer.role))
        }
    }
}

impl RequestHandler {
    pub(super) async fn serve(&self, call: IncomingCall) -> Result<Bytes> {
        let request = ScmRequest::decode(call.request.clone())
            .map_err(|e| Error::invalid(format!("failed to decode the SCM request: {e}")))?;
        let op = request
            .op
            .ok_or_else(|| Error::new(ErrorCode::NotSupported, "this SCM does not support the requested operation"))?;
        let (name, required) = describe(&op);
        if !matches!(op, Op::Status(_) | Op::Group(_) | Op::LocateContainers(_)) {
            // Redirect before any decision is based on this member's observed state. The leader will audit the retried
            // call.
            self.require_leader().await?;
        }
        // The OM compares marks several times a second, which would fill the audit log.
        let is_routine = matches!(op, Op::CompareMarks(_));
        let allowed = authorize(required, &call.peer, &call.user, &self.0.config.admins);
        let outcome = match allowed {
            Ok(()) => self.dispatch(op, &call).await,
            Err(error) => Err(error),
        };
        if let Err(error) = &outcome
            && error.code == ErrorCode::Corrupt
        {
            self.0.log.report_corruption(&error.message);
        }
        if required != RequiredCaller::Anyone && !(is_routine && outcome.is_ok()) {
            let principal = if call.user.is_empty() || required == RequiredCaller::Om && call.peer.authenticated {
                format!("{:?}", call.peer.role)
            } else {
                call.user.clone()
            };
            audit(&Record {
                role: "scm",
                who: &principal,
                op: name,
                resource: &"-",
                outcome: Outcome::from(&outcome),
                request_id: &call.request_id,
            });
        }
        outcome
    }

    async fn require_leader(&self) -> Result<()> {
        match self.0.log.status().leader {
            true => Ok(()),
            false => self.0.log.leader().await?.require_local(),
        }
    }

    async fn dispatch(&self, op: Op, call: &IncomingCall) -> Result<Bytes> {
        let scm = &self.0;
        let id = Call { client: call.peer.client, sequence: call.sequence, lowest_unanswered: call.lowest_unanswered };
        require_current_state(scm, &op).await?;
        match op {
            Op::AllocateBlocks(request) => marks::with_marks(scm, block::allocate(scm, id, &request).await?),
            Op::CompareMarks(request) => {
                marks::compare(scm, &request).await.map(scm_response::Op::MarksCompared).map(encode)
            }
            Op::RollbackStatus(_) => marks::status(scm).await.map(scm_response::Op::Rollback).map(encode),
            Op::AcceptRollback(request) => {
                marks::accept(scm, &request).await.map(scm_response::Op::Rollback).map(encode)
            }
            Op::GetReplicas(request) => {
                admin::get_replicas(scm, &request).map(scm_response::Op::Containers).map(encode)
            }
            Op::ReportFailedReplicas(request) => block::report_failed_replicas(scm, id, &request).await,
            Op::QueueDeletes(request) => block::queue_deletes(scm, id, &marks::without_unrecorded(scm, request)?).await,
            Op::GetContainers(request) => {
                admin::get_containers(scm, &request).await.map(scm_response::Op::Containers).map(encode)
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
            Op::AcceptContainerLoss(request) => {
                Ok(encode(scm_response::Op::Containers(admin::accept_container_loss(scm, &request).await?)))
            }
            Op::ReconcileContainers(request) => {
                Ok(encode(scm_response::Op::Containers(admin::reconcile_containers(scm, &request).await?)))
            }
            Op::SetNodeOperation(request) => {
                nodes::set_operation(scm, &request).await.map(|()| encode(scm_response::Op::Empty(Empty {})))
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
                Err(Error::new(ErrorCode::NotSupported, "this cluster does not use certificates"))
            }
            Op::Group(command) => scm.log.administer(command).await.map(scm_response::Op::Group).map(encode),
        }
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
        | Op::ExitSafeMode(_)
        | Op::ReplicationStatus(_) => rollback::require_current(scm).await,
        _ => Ok(()),
    }
}

fn encode(op: scm_response::Op) -> Bytes {
    ScmResponse { op: Some(op) }.encode_to_vec().into()
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ClientId;
    use ozone_proto::scm::v1 as wire;

    use super::*;

    #[test]
    fn om_operations_require_authenticated_om() {
        let peer = |role, proven| Peer {
            credential: ozone_rpc::session::PeerCredential::None,
            role,
            client: ClientId::from_bytes([1; 16]),
            authenticated: proven,
            user: "root".into(),
            address: None,
        };
        let changes = [
            Op::AllocateBlocks(wire::AllocateBlocks::default()),
            Op::ReportFailedReplicas(wire::ReportFailedReplicas::default()),
            Op::QueueDeletes(wire::QueueDeletes::default()),
        ];
        for op in &changes {
            let required = describe(op).1;
            assert!(authorize(required, &peer(PeerRole::Om, true), "root", &[]).is_ok());
            assert!(authorize(required, &peer(PeerRole::Om, false), "root", &[]).is_err());
            for role in [PeerRole::Client, PeerRole::Gateway, PeerRole::Datanode, PeerRole::Scm] {
                assert_eq!(
                    authorize(required, &peer(role, true), "root", &[]).unwrap_err().code,
                    ErrorCode::PermissionDenied
                );
            }
        }
        let reads = [
            Op::GetContainers(wire::GetContainers::default()),
            Op::SafeModeStatus(wire::SafeModeStatus::default()),
            Op::ListNodes(wire::ListNodes::default()),
            Op::ListContainers(wire::ListContainers::default()),
            Op::Status(wire::Status::default()),
        ];
        assert!(reads.iter().all(|op| authorize(describe(op).1, &peer(PeerRole::Client, false), "root", &[]).is_ok()));
    }

    #[test]
    fn admin_operations_are_authorized_by_call_user() {
        // The session of a peer that authenticated with the cluster secret has no user.
        let client = ClientId::from_bytes([1; 16]);
        let peer = Peer {
            credential: ozone_rpc::session::PeerCredential::None,
            role: PeerRole::Gateway,
            client,
            authenticated: true,
            user: String::new(),
            address: None,
        };
        let admins = ["root".to_owned(), String::new()];
        for (user, allowed) in [("root", true), ("alice", false), ("", false)] {
            assert_eq!(authorize(RequiredCaller::Admin, &peer, user, &admins).is_ok(), allowed, "{user}");
        }
    }
}
