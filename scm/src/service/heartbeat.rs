//! The heartbeat service. Each datanode has one stream, on which it sends reports and receives commands.
//!
//! The first report registers the datanode. It identifies the incarnation of the datanode's process and, in a cluster
//! without certificates, proves that the datanode has the cluster secret. The datanode's record is logged before the
//! datanode is used, so that the SCM has an address for every container member after a restart. With certificates, a
//! datanode's ID is bound to the certificate ID that registered it first.
//!
//! A datanode keeps a stream to every member of the group. The leader logs the record. A follower accepts the datanode
//! once its own tables contain this incarnation, and asks the datanode to retry if that takes too long. All members
//! therefore agree on each datanode's identity, and each tracks its health, free space and replicas.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::backoff::Doubling;
use ozone_common::id::{BlockId, ContainerId, DatanodeId};
use ozone_common::peer::{PROOF_SKEW_MAX_MS, PeerRole};
use ozone_common::telemetry::{Outcome, Protocol, RateLimit, Record, Source, audit_from};
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::convert::{datanode_id, required};
use ozone_proto::rpc::v1::Hello;
use ozone_proto::scm::v1::heartbeats_server::Heartbeats;
use ozone_proto::scm::v1::{
    ContainerReplicaReport, NodeCommand, NodeReport, Refused, Register, Registered, SendFullReport, node_command,
};
use ozone_rpc::session::hello::{ConnectionInfo, PeerAuthenticator};
use ozone_rpc::status::to_status;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

use crate::core::Command;
use crate::execute::queue::{COMMANDS_MAX, Outgoing};
use crate::observe::full_report::ReportRange;
use crate::rollback;
use crate::scm::{Scm, storage_error};
use crate::status::refusals;
use crate::tables::node::{self, Node};
use crate::tables::security::Binding;
use crate::tables::sequence::Sequence;

/// The service name that the MAC of a registration is bound to.
pub const SERVICE: &str = "scm.Heartbeats";
/// Maximum time between the opening of a stream and its first report.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of missed heartbeats after which a new process may take over the id of a process whose stream is still open.
const DUPLICATE_HEARTBEATS: u32 = 3;
/// Maximum time that a registration waits for its record to be logged before the datanode is asked to retry. It is
/// shorter than the datanode's own timeout.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);
/// The delays between two checks for the record.
const POLL_DELAYS: Doubling = Doubling::from_ms(5, 100);
/// LIMIT: maximum length in bytes of a datanode's host name and of its version.
const TEXT_MAX: usize = 253;

/// The gRPC service for heartbeat streams.
pub(crate) struct HeartbeatService {
    pub scm: Arc<Scm>,
    pub authenticator: Arc<PeerAuthenticator>,
    pub tasks: TaskTracker,
    pub shutdown: CancellationToken,
}

#[tonic::async_trait]
impl Heartbeats for HeartbeatService {
    type StreamStream = ReceiverStream<Outgoing>;

    async fn stream(&self, request: Request<Streaming<NodeReport>>) -> Result<Response<Self::StreamStream>, Status> {
        let connection = ConnectionInfo::of(&request);
        let mut reports = request.into_inner();
        let (queue, commands) = mpsc::channel(COMMANDS_MAX);
        let scm = self.scm.clone();
        let authenticator = self.authenticator.clone();
        let shutdown = self.shutdown.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = serve(&scm, &authenticator, &connection, &mut reports, queue) => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(commands)))
    }
}

async fn serve(
    scm: &Scm,
    authenticator: &PeerAuthenticator,
    connection: &ConnectionInfo,
    reports: &mut Streaming<NodeReport>,
    queue: mpsc::Sender<Outgoing>,
) {
    let first = match tokio::time::timeout(REGISTER_TIMEOUT, reports.message()).await {
        Ok(Ok(Some(report))) => report,
        Ok(Ok(None)) | Err(_) => return,
        Ok(Err(status)) => return tracing::debug!(%status, "heartbeat stream failed before the datanode registered"),
    };
    let (node, stream) = match register(scm, authenticator, connection, &first).await {
        Ok(registered) => registered,
        Err(error) if error.code == ErrorCode::Unavailable => {
            tracing::debug!(%error, "cannot register the datanode yet; asking it to retry");
            // The send fails only if the datanode has disconnected.
            let _ = queue.send(Err(to_status(error))).await;
            return;
        }
        Err(error) => return reject(&queue, connection, &first, error).await,
    };
    let _open = StreamGuard { scm, node, stream };
    let response = acceptance(scm);
    let mut is_finalized = response.may_store_hardware;
    // ORDER: queue `Registered` before any other command can be queued.
    send(&queue, scm, node_command::Command::Registered(response)).await;
    if !first.full {
        send(&queue, scm, node_command::Command::FullReport(SendFullReport {})).await;
    }
    // ORDER: do this before the queue opens, so that an SCM that is behind sends this datanode no command.
    rollback::observe_report(scm, node, stream, &first);
    scm.queues.open(node, stream, queue);
    scm.wakeups.deletes_changed.notify_one();
    let mut report = first;
    while process_report_throttled(scm, node, stream, report).await {
        if !is_finalized && may_store_hardware(scm) {
            let command = node_command::Command::Registered(acceptance(scm));
            is_finalized = scm.queues.send(node, scm.log.status().term, command);
        }
        report = match reports.message().await {
            Ok(Some(report)) => report,
            Ok(None) => return,
            Err(status) => {
                let address = scm.datanode_address(node);
                return tracing::debug!(datanode = %node, %address, %status, "heartbeat stream failed");
            }
        };
    }
}

fn may_store_hardware(scm: &Scm) -> bool {
    // The member's other reads report a store that cannot be read.
    scm.has_old_layout().is_ok_and(|is_old| !is_old)
}

fn acceptance(scm: &Scm) -> Registered {
    Registered {
        cluster: Bytes::copy_from_slice(scm.cluster.as_bytes()),
        heartbeat_ms: u32::try_from(scm.config.heartbeat.as_millis()).unwrap_or(u32::MAX),
        instance: scm.instance,
        may_store_hardware: may_store_hardware(scm),
    }
}

/// Processes a report. Returns false if a newer stream of the datanode has replaced this one.
///
/// After the SCM starts, all datanodes send full reports at once. Their parts are processed one at a time, so that the
/// SCM keeps serving calls.
async fn process_report_throttled(scm: &Scm, node: DatanodeId, stream: u64, report: NodeReport) -> bool {
    if !report.full {
        return scm.process_report(node, stream, report);
    }
    let mut acquire = pin!(scm.full_reports.acquire());
    let _permit = loop {
        // Record heartbeats while the report waits, so that a long queue does not make the datanode STALE.
        if scm.observed.lock().nodes.record_heartbeat(node, stream, scm.env.clock.boot()).is_none() {
            return false;
        }
        if let Ok(permit) = tokio::time::timeout(scm.config.heartbeat.duration(), &mut acquire).await {
            break permit.expect("the semaphore is never closed");
        }
    };
    scm.process_report(node, stream, report)
}

/// Sends a command with this member's current term. Use it only for commands that destroy no data, because the term
/// does not fence them.
async fn send(queue: &mpsc::Sender<Outgoing>, scm: &Scm, command: node_command::Command) {
    // A closed queue means that the stream has ended, which the receive loop detects.
    let _ = queue.send(Ok(NodeCommand { term: scm.log.status().term, command: Some(command) })).await;
}

async fn reject(queue: &mpsc::Sender<Outgoing>, connection: &ConnectionInfo, first: &NodeReport, error: Error) {
    let register = first.register.as_ref();
    // The peer may not have authenticated, so its text must not fill the logs.
    let address = register.and_then(|r| r.address.as_ref());
    let address = address.map(|a| format!("{:.TEXT_MAX$}:{}", a.host, a.data_port)).unwrap_or_default();
    tracing::warn!(?address, %error, "rejected a datanode's registration");
    audit_registration(connection, &address, Outcome::Failure(&error));
    let refused = Refused { reason: error.to_string() };
    let command = NodeCommand { term: 0, command: Some(node_command::Command::Refused(refused)) };
    // These sends fail only if the datanode has already disconnected, which is the goal of the rejection.
    let _ = queue.send(Ok(command)).await;
    let _ = queue.send(Err(to_status(error))).await;
}

fn audit_registration(connection: &ConnectionInfo, resource: &str, outcome: Outcome<'_>) {
    let who = connection.certificate.as_ref().map_or("datanode", |subject| &subject.id);
    let record = Record { role: "scm", who, op: "REGISTER", resource: &resource, outcome, request_id: "" };
    audit_from(&record, Source { client: connection.address, protocol: Protocol::Native, ..Source::default() });
}

/// Authenticates a datanode and waits until its record is logged. Returns the datanode's id and the stream's number.
async fn register(
    scm: &Scm,
    authenticator: &PeerAuthenticator,
    connection: &ConnectionInfo,
    first: &NodeReport,
) -> Result<(DatanodeId, u64)> {
    let register = first
        .register
        .as_ref()
        .ok_or_else(|| Error::invalid("the first report of a heartbeat stream must contain a registration"))?;
    let node = parse_registration(scm, authenticator, connection, register)?;
    let stored = node::get(&scm.log.view(), node.id).map_err(storage_error)?;
    let is_new_host = stored.is_none_or(|stored| stored.host != node.host);
    let admit = async {
        super::advertised::check("datanode", &node.host, connection.address, is_new_host).await?;
        wait_until_recorded(scm, connection, &node).await
    };
    admit.await.inspect_err(|error| refusals::record(scm, node.id, error))?;
    let stream = {
        let topology = scm.topology.lock();
        let mut observed = scm.observed.lock();
        let stream = observed.nodes.register(node.id, node.incarnation, scm.env.clock.boot());
        observed.nodes.update_failure_domain(&node, &topology);
        stream
    };
    let address = format_args!("{}:{}", node.host, node.data_port);
    tracing::info!(datanode = %node.id, %address, version = node.version, "datanode registered");
    Ok((node.id, stream))
}

/// Waits until the applied tables contain exactly this record. If this member is the leader or becomes the leader while
/// waiting, it logs the record itself.
///
/// # Errors
/// - `InvalidArgument` if another live process has this id.
/// - `PermissionDenied` if the id is bound to another certificate.
/// - `Unavailable` after [`RECORD_TIMEOUT`], or if another process registers meanwhile. The datanode should retry.
pub(crate) async fn wait_until_recorded(scm: &Scm, connection: &ConnectionInfo, node: &Node) -> Result<()> {
    let deadline = Instant::now() + RECORD_TIMEOUT;
    let mut pause = POLL_DELAYS.initial;
    let mut first_seen = None;
    loop {
        let stored = node::get(&scm.log.view(), node.id).map_err(storage_error)?;
        // This process may have died during the wait. Its record must not replace that of its successor.
        let registered = stored.as_ref().map(|stored| stored.incarnation);
        if registered != *first_seen.get_or_insert(registered) && registered != Some(node.incarnation) {
            return Err(Error::new(ErrorCode::Unavailable, "another process has registered as this datanode"));
        }
        if stored.is_some_and(|stored| Node { registered_ms: stored.registered_ms, ..node.clone() } == stored)
            && is_bound(scm, connection, node.id)?
            && !node::is_removed(&scm.log.view(), node.id).map_err(storage_error)?
        {
            return Ok(());
        }
        let mut timeout_error =
            Error::new(ErrorCode::Unavailable, "the SCM's leader has not registered this datanode yet");
        if scm.log.status().leader {
            match log_record(scm, connection, node).await {
                // This member lost its leadership, so the new leader will log the record.
                Err(error)
                    if matches!(
                        error.code,
                        ErrorCode::NotLeader | ErrorCode::Unavailable | ErrorCode::ShuttingDown
                    ) =>
                {
                    timeout_error = Error::new(ErrorCode::Unavailable, error.message);
                }
                result => return result,
            }
        }
        if Instant::now() >= deadline {
            return Err(timeout_error);
        }
        tokio::time::sleep(pause).await;
        pause = POLL_DELAYS.next(pause);
    }
}

/// Returns whether the datanode is bound to the connection's certificate ID, or the connection has no certificate.
fn is_bound(scm: &Scm, connection: &ConnectionInfo, node: DatanodeId) -> Result<bool> {
    let Some(subject) = &connection.certificate else { return Ok(true) };
    let binding = Binding::current(&scm.log.view(), node).map_err(storage_error)?;
    Ok(binding.is_some_and(|binding| binding.id == subject.id))
}

async fn log_record(scm: &Scm, connection: &ConnectionInfo, node: &Node) -> Result<()> {
    if let Some(subject) = &connection.certificate {
        super::takeover::bind(scm, node, subject, connection.address).await?;
    }
    let window = scm.config.heartbeat.duration() * DUPLICATE_HEARTBEATS;
    let check = scm.observed.lock().nodes.check_duplicate(node.id, node.incarnation, scm.env.clock.boot(), window);
    check.map_err(|duplicate| Error::invalid(duplicate.to_string()))?;
    scm.log.propose(None, Command::RegisterNode { node: node.clone() }).await?;
    audit_registration(connection, &format!("{} {}:{}", node.id, node.host, node.data_port), Outcome::Success);
    Ok(())
}

fn parse_registration(
    scm: &Scm,
    authenticator: &PeerAuthenticator,
    connection: &ConnectionInfo,
    register: &Register,
) -> Result<Node> {
    let address = required(register.address.as_ref(), "register.address")?;
    // A new datanode has no cluster id yet and adopts this SCM's. Its MAC must still be made with this cluster's
    // secret.
    let cluster = match register.cluster.is_empty() {
        true => Bytes::copy_from_slice(scm.cluster.as_bytes()),
        false => register.cluster.clone(),
    };
    let hello = Hello {
        cluster,
        client: address.datanode.clone(),
        role: PeerRole::Datanode as u32,
        user: String::new(),
        time_ms: register.time_ms,
        nonce: register.nonce.clone(),
        mac: register.mac.clone(),
        version: register.version.clone(),
        proof: None,
    };
    authenticator.verify(&hello, connection, scm.env.clock.now_ms())?;
    let port = |port: u32, name: &str| {
        u16::try_from(port)
            .map_err(|_| Error::invalid(format!("invalid registration: {name} {port} is not a valid port")))
    };
    if address.host.is_empty() || address.host.len() > TEXT_MAX || register.version.len() > TEXT_MAX {
        return Err(Error::invalid(format!(
            "invalid registration: the host is empty, or the host or version exceeds the maximum of {TEXT_MAX} bytes"
        )));
    }
    Ok(Node {
        id: datanode_id(&address.datanode)?,
        host: address.host.clone(),
        data_port: port(address.data_port, "data_port")?,
        http_port: port(register.http_port, "http_port")?,
        incarnation: register.incarnation[..]
            .try_into()
            .map_err(|_| Error::invalid("invalid registration: the incarnation must be 16 bytes"))?,
        version: register.version.clone(),
        registered_ms: 0,
    })
}

/// A guard that records the end of a stream, however its task exits.
struct StreamGuard<'a> {
    scm: &'a Scm,
    node: DatanodeId,
    stream: u64,
}

impl Drop for StreamGuard<'_> {
    fn drop(&mut self) {
        self.scm.queues.close(self.node, self.stream);
        if self.scm.observed.lock().nodes.stream_ended(self.node, self.stream) {
            tracing::warn!(
                datanode = %self.node, address = %self.scm.datanode_address(self.node),
                "heartbeat stream ended; placement avoids the datanode until it reconnects"
            );
        }
    }
}

impl Scm {
    /// Makes a datanode suspect while its clock is so far ahead that it rejects tokens as expired. Its registration
    /// would be refused too, but its stream may predate the clock's jump. A clock that is behind rejects no token.
    fn avoid_if_clock_is_ahead(&self, node: DatanodeId, clock_ms: u64) {
        static LIMIT: RateLimit = RateLimit::every_ms(60_000);
        if clock_ms <= self.now_ms().saturating_add(PROOF_SKEW_MAX_MS) {
            return;
        }
        let duration = self.config.suspect_for.duration().max(2 * self.config.heartbeat.duration());
        self.observed.lock().nodes.mark_suspect(&[node], self.env.clock.boot() + duration);
        if let Some(suppressed) = LIMIT.pass() {
            tracing::warn!(
                datanode = %node, address = %self.datanode_address(node), clock = %Utc::from_ms(clock_ms), suppressed,
                "a datanode's clock is ahead of the SCM's; placement avoids it until the clocks agree"
            );
        }
    }

    /// Applies a datanode's report to the observed state. Returns false if a newer stream of the datanode has replaced
    /// this one.
    pub(crate) fn process_report(&self, node: DatanodeId, stream: u64, report: NodeReport) -> bool {
        let now = self.env.clock.boot();
        // ORDER: do this first, so that an SCM that is behind never acts on the report.
        rollback::observe_report(self, node, stream, &report);
        let replicas = parse_replicas(self, node, &report.containers);
        let part = ReportRange::from_report(&report);
        let last_container = part.map(|_| Sequence::Container.last(&self.log.view()));
        let last_container = last_container.transpose().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the container sequence");
            Some(0)
        });
        self.avoid_if_clock_is_ahead(node, report.clock_ms);
        // Read the address before locking the observed state, and only if it may be logged.
        let address = if report.corrupt.is_empty() { String::new() } else { self.datanode_address(node) };
        {
            let mut observed = self.observed.lock();
            observed.nodes.set_volumes(node, stream, report.volumes);
            let Some(datanode) = observed.nodes.record_heartbeat(node, stream, now) else { return false };
            datanode.replicating = report.copying.iter().filter_map(|id| ContainerId::new(*id)).collect();
            datanode.packed = report.packed.iter().filter_map(|id| ContainerId::new(*id)).collect();
            // After startup, millions of replicas are reported, and the replication manager checks all containers
            // anyway. During a datanode's first full report, queue only the urgent containers: writable ones, and ones
            // without a record.
            let last_recorded = last_container.filter(|_| !datanode.has_full_report);
            if part.is_some_and(|part| datanode.report_progress.advance(part)) {
                datanode.has_full_report = true;
                datanode.is_report_current = true;
                datanode.needs_full_report = false;
            }
            if datanode.needs_full_report && !datanode.report_progress.is_in_progress() {
                let request = node_command::Command::FullReport(SendFullReport {});
                self.queues.send(node, self.log.status().term, request);
            }
            for corrupt in &report.corrupt {
                let Some(block) = BlockId::new(corrupt.block) else { continue };
                if datanode.record_corrupt_block(block, now) {
                    self.metrics.corrupt_blocks.increment(1);
                    tracing::error!(
                        datanode = %node, %address, %block, error = ?corrupt.what,
                        "datanode reported a corrupt block"
                    );
                }
            }
            let mut changed = observed.replicas.apply_report(node, part, &replicas);
            observed.safe_mode.record_reported(replicas.iter().map(|(id, _)| *id));
            if let Some(last_recorded) = last_recorded {
                changed.retain(|id| id.get() > last_recorded);
                changed.extend(observed.replicas.writable(node));
            }
            drop(observed);
            self.wakeups.mark_changed(changed);
        }
        if self.observed.lock().safe_mode.is_on() {
            self.update_safe_mode();
        }
        self.adoptions.receive(node, report.descriptions);
        self.live_blocks.receive(report.live_blocks);
        report.disk_results.into_iter().for_each(|result| self.disk_commands.complete(node, result));
        if !report.delete_transactions_done.is_empty() {
            let mut tracker = self.deletes.lock();
            for transaction in report.delete_transactions_done {
                tracker.record_ack(node, transaction);
            }
            drop(tracker);
            self.wakeups.deletes_changed.notify_one();
        }
        true
    }
}

fn parse_replicas<'a>(
    scm: &Scm,
    node: DatanodeId,
    reports: &'a [ContainerReplicaReport],
) -> Vec<(ContainerId, &'a ContainerReplicaReport)> {
    let mut replicas = Vec::with_capacity(reports.len());
    for report in reports {
        match ContainerId::new(report.container) {
            Some(id) => replicas.push((id, report)),
            None => {
                tracing::warn!(
                    datanode = %node, address = %scm.datanode_address(node), container = report.container,
                    "ignoring a reported replica with an invalid container id"
                )
            }
        }
    }
    replicas
}
