//! The SCM's operations, which the command line uses to administer a cluster.

use ozone_common::backoff::Backoff;
use ozone_common::env::Env;
use ozone_common::peer::PeerRole;
use ozone_common::{Error, RetryClass};
use ozone_proto::consensus::v1::{CheckpointCommand, CheckpointReply, Group, GroupCommand};
use ozone_proto::scm::v1::{self as scm, ScmRequest, ScmResponse, scm_request, scm_response};
use ozone_rpc::Credentials;
use ozone_rpc::session::{Identity, SessionClient, SessionOptions};
use ozone_rpc::tls::Tls;

use crate::context::CallContext;

/// A client for the SCM. Get one from [`crate::Client::scm`].
#[derive(Clone)]
pub struct Scm {
    pub(crate) session: SessionClient,
    pub(crate) env: Env,
}

impl Scm {
    /// Creates a client for a role that calls only the SCM. The connection is opened on the first call.
    ///
    /// # Errors
    /// `InvalidArgument` if `addresses` is empty or contains a malformed address.
    pub fn connect(addresses: Vec<String>, credentials: &Credentials, env: Env) -> Result<Self, Error> {
        let subject = credentials.tls().and_then(Tls::subject);
        let role = subject.map_or(PeerRole::Gateway, |subject| subject.role.peer_role());
        let identity = Identity::Role(role, credentials.clone());
        let options = SessionOptions::default();
        Ok(Self { session: SessionClient::connect("scm.Sessions", addresses, identity, env.clone(), options)?, env })
    }

    async fn call(&self, ctx: &CallContext, op: scm_request::Op) -> Result<scm_response::Op, Error> {
        let client = ctx.origin().map(|it| scm::ConsoleClient {
            address: it.address,
            access_key: it.access_key,
            origin_key: it.origin_key,
        });
        let request = ScmRequest { op: Some(op), client }.to_bytes();
        let options = ctx.options();
        let mut backoff = Backoff::default();
        loop {
            match self.session.call(request.clone(), &options).await {
                Ok(response) => {
                    let response = ScmResponse::from_bytes(response)
                        .map_err(|error| Error::internal(format!("failed to decode the SCM's response: {error}")))?;
                    return response.op.ok_or_else(|| Error::internal("the SCM's response is empty"));
                }
                Err(error) if error.retry == RetryClass::Same => {
                    backoff.pause(error, ctx.deadline, &*self.env.rng).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Creates, reads or releases a checkpoint of the SCM's store. For admins only.
    ///
    /// # Errors
    /// The SCM's error for the command, or `Unavailable` or `DeadlineExceeded` if the SCM cannot be reached in time.
    pub async fn checkpoint(&self, ctx: &CallContext, command: CheckpointCommand) -> Result<CheckpointReply, Error> {
        match self.call(ctx, scm_request::Op::Checkpoint(command)).await? {
            scm_response::Op::Checkpoint(reply) => Ok(reply),
            _ => Err(Error::internal("the SCM's response to Checkpoint has an unexpected type")),
        }
    }

    /// Like [`Self::report_activity`], but returns the stored settings if the report's `settings` have another version.
    ///
    /// # Errors
    /// The SCM's error for the report, or `Unavailable` or `DeadlineExceeded` if the SCM cannot be reached in time.
    pub async fn report_with_settings(
        &self,
        ctx: &CallContext,
        report: scm::ReportActivity,
    ) -> Result<Option<scm::StoredSettings>, Error> {
        match self.call(ctx, scm_request::Op::ReportActivity(report)).await? {
            scm_response::Op::Empty(_) => Ok(None),
            scm_response::Op::StoredSettings(stored) => Ok(Some(stored)),
            _ => Err(Error::internal("the SCM's response to ReportActivity has an unexpected type")),
        }
    }

    /// Runs an admin command on the SCM group and returns the group's resulting state.
    ///
    /// # Errors
    /// The SCM's error for the command, or `Unavailable` or `DeadlineExceeded` if the SCM cannot be reached in time.
    pub async fn group(&self, ctx: &CallContext, command: GroupCommand) -> Result<Group, Error> {
        match self.call(ctx, scm_request::Op::Group(command)).await? {
            scm_response::Op::Group(group) => Ok(group),
            _ => Err(Error::internal("the SCM's response to Group has an unexpected type")),
        }
    }
}

macro_rules! operations {
    ($($(#[$doc:meta])* $method:ident: $request:ident => $variant:ident($response:ty);)*) => {
        impl Scm {
            $(
                $(#[$doc])*
                ///
                /// # Errors
                /// The SCM's error for the operation, or `Unavailable` or `DeadlineExceeded` if the SCM cannot be
                /// reached in time.
                pub async fn $method(&self, ctx: &CallContext, request: scm::$request) -> Result<$response, Error> {
                    match self.call(ctx, scm_request::Op::$request(request)).await? {
                        scm_response::Op::$variant(response) => Ok(response),
                        _ => Err(Error::internal(concat!(
                            "the SCM's response to ", stringify!($request), " has an unexpected type"
                        ))),
                    }
                }
            )*
        }
    };
}

operations! {
    /// Returns whether the SCM is in safe mode, and why.
    safe_mode_status: SafeModeStatus => SafeMode(scm::SafeModeReply);
    /// Forces the SCM leader to exit safe mode. For admins only.
    exit_safe_mode: ExitSafeMode => SafeMode(scm::SafeModeReply);
    /// Returns every role that should have an audit log. For admins only.
    list_audit_roles: ListAuditRoles => AuditRoles(scm::AuditRoleList);
    /// Lists the audit logs that a role can read, or searches one of them. For admins only.
    query_audit: QueryAudit => AuditAnswer(scm::AuditAnswer);
    /// Waits a few seconds for queries about the calling role's audit logs.
    poll_audit: PollAudit => AuditQueries(scm::AuditQueries);
    /// Answers a query from [`Self::poll_audit`].
    answer_audit: AnswerAudit => Empty(scm::Empty);
    /// Returns all hosts with their roles.
    list_hosts: ListHosts => Hosts(scm::HostList);
    /// Removes or replaces a host, or forgets its stopped gateways. For admins only.
    change_host: ChangeHost => HostChange(scm::HostChange);
    /// Returns the reasons why datanodes cannot be decommissioned. For admins only.
    check_drain: CheckDrain => Stop(scm::StopReport);
    /// Returns all datanodes.
    list_nodes: ListNodes => Nodes(scm::NodeList);
    /// Returns one page of the list of containers.
    list_containers: ListContainers => Containers(scm::ContainerList);
    /// Returns the containers with the given ids.
    get_containers: GetContainers => Containers(scm::ContainerList);
    /// Closes containers, so that they accept no new blocks. For admins only.
    close_containers: CloseContainers => Containers(scm::ContainerList);
    /// Synchronizes deletes between the replicas of containers. For admins only.
    reconcile_containers: ReconcileContainers => Containers(scm::ContainerList);
    /// Declares the remaining blocks of containers complete, after some were lost permanently. For admins only.
    accept_container_loss: AcceptContainerLoss => Containers(scm::ContainerList);
    /// Deletes closed containers that have no blocks and that no key needs. For admins only.
    prune_containers: PruneContainers => Containers(scm::ContainerList);
    /// Puts datanodes into service or maintenance, or decommissions them. For admins only.
    set_node_operation: SetNodeOperation => Empty(scm::Empty);
    /// Lists or changes the disk volumes of a datanode. For admins only.
    manage_disk: ManageDisk => Disks(scm::DiskReport);
    /// Removes a stopped datanode from the list of datanodes. For admins only.
    remove_node: RemoveNode => RemovedNode(scm::RemovedNode);
    /// Returns the reasons why datanodes cannot be stopped together. For admins only.
    check_stop: CheckStop => Stop(scm::StopReport);
    /// Returns the replication health of the closed containers.
    replication_status: ReplicationStatus => Replication(scm::ReplicationReport);
    /// Starts or stops the replication manager, which repairs containers. For admins only.
    set_replication_manager: SetReplicationManager => Empty(scm::Empty);
    /// Starts or stops the container balancer, which moves replicas off full datanodes. For admins only.
    set_container_balancer: SetContainerBalancer => Empty(scm::Empty);
    /// Returns the container balancer's status and its current or planned moves.
    container_balancer_status: ContainerBalancerStatus => ContainerBalancer(scm::ContainerBalancerReport);
    /// Returns whether the SCM or datanodes started on older state.
    rollback_status: RollbackStatus => Rollback(scm::RollbackReport);
    /// Continues with the older state of the SCM or of datanodes. For admins only.
    accept_rollback: AcceptRollback => Rollback(scm::RollbackReport);
    /// Returns the roots, revocations and keys for the caller's certificate, if they have changed.
    sync_trust: SyncTrust => Trust(scm::TrustUpdate);
    /// Returns a new certificate for the caller's role and ID.
    renew_certificate: RenewCertificate => Certificate(scm::IssuedCertificate);
    /// Returns a certificate for the HTTPS port of the calling gateway or console.
    issue_https_certificate: IssueHttpsCertificate => Certificate(scm::IssuedCertificate);
    /// Returns one page of the list of certificates. For admins only.
    list_certificates: ListCertificates => Certificates(scm::CertificateList);
    /// Issues a certificate for another admin. For admins only.
    issue_certificate: IssueCertificate => Certificate(scm::IssuedCertificate);
    /// Revokes the certificates with an ID, and rotates the keys that their holder has. For admins only.
    revoke_certificate: RevokeCertificate => Security(scm::SecurityReport);
    /// Creates a token with which new nodes obtain their certificates. For admins only.
    create_join_token: CreateJoinToken => JoinToken(scm::CreatedJoinToken);
    /// Returns the join tokens, without their secrets. For admins only.
    list_join_tokens: ListJoinTokens => JoinTokens(scm::JoinTokenList);
    /// Deletes a join token. For admins only.
    revoke_join_token: RevokeJoinToken => Empty(scm::Empty);
    /// Starts the rotation of keys. For admins only.
    rotate_keys: RotateKeys => Security(scm::SecurityReport);
    /// Drops retired keys, which invalidates the tokens and sessions that they signed. For admins only.
    drop_retired_keys: DropRetiredKeys => Security(scm::SecurityReport);
    /// Starts the rotation of the root certificate. For admins only.
    rotate_root: RotateRoot => Security(scm::SecurityReport);
    /// Stops trusting the roots that have been replaced. For admins only.
    retire_roots: RetireRoots => Security(scm::SecurityReport);
    /// Returns the state of the roots and keys, without their secrets. For admins only.
    security_status: SecurityStatus => Security(scm::SecurityReport);
    /// Announces a filesystem gateway, and returns the other ones. For filesystem gateways only.
    announce_gateway: AnnounceGateway => Gateways(scm::GatewayList);
    /// Returns what the SCM knows about the cluster's health.
    get_overview: GetOverview => Overview(scm::Overview);
    /// Reports the requests that the calling role has served. For roles only.
    report_activity: ReportActivity => Empty(scm::Empty);
    /// Returns what new data of a replication would survive, and how much of it fits.
    check_replication: CheckReplication => WriteTolerance(scm::WriteTolerance);
    /// Returns the cluster's current request rates, and its gateways.
    get_activity: GetActivity => Activity(scm::Activity);
    /// Returns the background tasks of the running roles. For admins only.
    list_tasks: ListTasks => Tasks(scm::TaskList);
    /// Returns one page of the recent changes in the cluster's health.
    list_events: ListEvents => Events(scm::EventList);
    /// Returns the capacity and the used space of the last 90 days.
    get_capacity_history: GetCapacityHistory => CapacityHistory(scm::CapacityHistory);
    /// Returns the backup schedule and the backups in its target. For admins only.
    list_backups: ListBackups => Backups(scm::BackupList);
    /// Returns the stored cluster settings. Any member responds, from possibly stale tables.
    get_stored_settings: GetStoredSettings => StoredSettings(scm::StoredSettings);
    /// Stores or removes the value of a cluster setting. For admins only.
    change_setting: ChangeSetting => StoredSettings(scm::StoredSettings);
    /// Returns the stored cluster settings, and the hosts that differ from them.
    list_settings: ListSettings => Settings(scm::SettingsReport);
    /// Returns the SCM's status.
    status: Status => Status(scm::StatusReply);
}
