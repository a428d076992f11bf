//! The container manager's operations, for the command line.

use ozone_common::backoff::Backoff;
use ozone_common::{Error, RetryClass};
use ozone_proto::consensus::v1::{Group, GroupCommand};
use ozone_proto::scm::v1::{self as scm, ScmRequest, ScmResponse, scm_request, scm_response};
use ozone_rpc::session::SessionClient;
use prost::Message;

use crate::context::CallContext;

/// Calls to the container manager; made by [`crate::Client::scm`].
#[derive(Clone)]
pub struct Scm {
    pub(crate) session: SessionClient,
    pub(crate) env: ozone_common::env::Env,
}

impl Scm {
    async fn call(&self, ctx: &CallContext, op: scm_request::Op) -> Result<scm_response::Op, Error> {
        let request = bytes::Bytes::from(ScmRequest { op: Some(op) }.encode_to_vec());
        let options = ctx.options();
        let mut backoff = Backoff::default();
        loop {
            match self.session.call(request.clone(), &options).await {
                Ok(response) => {
                    let response = ScmResponse::decode(response)
                        .map_err(|error| Error::internal(format!("the SCM's answer does not decode: {error}")))?;
                    return response.op.ok_or_else(|| Error::internal("the SCM's answer is empty"));
                }
                Err(error) if error.retry == RetryClass::Same => {
                    backoff.pause(error, ctx.deadline, &*self.env.rng).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Does what an admin asks of the group of container managers, and describes it as it is then.
    ///
    /// # Errors
    /// Those of the operation; `Unavailable` and `DeadlineExceeded` where the SCM cannot be reached in time.
    pub async fn group(&self, ctx: &CallContext, command: GroupCommand) -> Result<Group, Error> {
        match self.call(ctx, scm_request::Op::Group(command)).await? {
            scm_response::Op::Group(group) => Ok(group),
            _ => Err(Error::internal("the SCM's answer to Group is another operation's")),
        }
    }
}

macro_rules! operations {
    ($($(#[$doc:meta])* $method:ident: $request:ident => $answer:ident($response:ty);)*) => {
        impl Scm {
            $(
                $(#[$doc])*
                ///
                /// # Errors
                /// Those of the operation; `Unavailable` and `DeadlineExceeded` where the SCM cannot be reached in time.
                pub async fn $method(&self, ctx: &CallContext, request: scm::$request) -> Result<$response, Error> {
                    match self.call(ctx, scm_request::Op::$request(request)).await? {
                        scm_response::Op::$answer(response) => Ok(response),
                        _ => Err(Error::internal(concat!("the SCM's answer to ", stringify!($request), " is another operation's"))),
                    }
                }
            )*
        }
    };
}

operations! {
    /// Whether the SCM is in safe mode, and what holds it there.
    safe_mode_status: SafeModeStatus => SafeMode(scm::SafeModeReply);
    /// Ends the safe mode of the member that leads; for admins.
    exit_safe_mode: ExitSafeMode => SafeMode(scm::SafeModeReply);
    /// All datanodes.
    list_nodes: ListNodes => Nodes(scm::NodeList);
    /// A page of containers.
    list_containers: ListContainers => Containers(scm::ContainerList);
    /// Containers by id.
    get_containers: GetContainers => Containers(scm::ContainerList);
    /// Has containers take no more blocks; for admins.
    close_containers: CloseContainers => Containers(scm::ContainerList);
    /// Has replicas take the deletes that others of their container know of; for admins.
    reconcile_containers: ReconcileContainers => Containers(scm::ContainerList);
    /// Declares the remaining blocks of containers complete, after some were lost for good. For admins.
    accept_container_loss: AcceptContainerLoss => Containers(scm::ContainerList);
    /// Says what datanodes are for; for admins.
    set_node_operation: SetNodeOperation => Empty(scm::Empty);
    /// How closed containers are.
    replication_status: ReplicationStatus => Replication(scm::ReplicationReport);
    /// Starts or stops repair of containers; for admins.
    set_replication_manager: SetReplicationManager => Empty(scm::Empty);
    /// Starts or stops moving replicas off full datanodes; for admins.
    set_container_balancer: SetContainerBalancer => Empty(scm::Empty);
    /// What moves replicas off full datanodes does, or would do.
    container_balancer_status: ContainerBalancerStatus => ContainerBalancer(scm::ContainerBalancerReport);
    /// Reports whether the SCM or datanodes started on older state.
    rollback_status: RollbackStatus => Rollback(scm::RollbackReport);
    /// Continues with the older state of the SCM or of datanodes; for admins.
    accept_rollback: AcceptRollback => Rollback(scm::RollbackReport);
    /// The state of the SCM.
    status: Status => Status(scm::StatusReply);
}
