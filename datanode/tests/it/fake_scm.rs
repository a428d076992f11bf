//! A fake SCM heartbeat service. It records the reports that it receives and sends the commands that a test chooses.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::id::ClusterId;
use ozone_common::peer::{PeerRole, ProofClaims};
use ozone_proto::scm::v1::heartbeats_server::{Heartbeats, HeartbeatsServer};
use ozone_proto::scm::v1::{
    ContainerReplicaReport, NodeCommand, NodeReport, Refused, Register, Registered, node_command,
};
use ozone_rpc::Credentials;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

const HEARTBEAT_MS: u32 = 50;
const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Default)]
struct State {
    registrations: Vec<Register>,
    /// All reports, each with the number of the stream that carried it.
    reports: Vec<(usize, NodeReport)>,
    commands: Option<mpsc::Sender<Result<NodeCommand, Status>>>,
    refusal: Option<String>,
    /// Closes the latest stream.
    disconnect: CancellationToken,
    cluster: Option<ClusterId>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

struct Service {
    shared: Arc<Shared>,
    secret: Credentials,
    shutdown: CancellationToken,
}

#[tonic::async_trait]
impl Heartbeats for Service {
    type StreamStream = ReceiverStream<Result<NodeCommand, Status>>;

    async fn stream(&self, request: Request<Streaming<NodeReport>>) -> Result<Response<Self::StreamStream>, Status> {
        let mut reports = request.into_inner();
        let (commands, queue) = mpsc::channel(1024);
        let (shared, secret) = (self.shared.clone(), self.secret.clone());
        let disconnect = self.shutdown.child_token();
        self.shared.state.lock().disconnect = disconnect.clone();
        tokio::spawn(disconnect.run_until_cancelled_owned(async move {
            serve(&shared, &secret, &mut reports, commands).await;
        }));
        Ok(Response::new(ReceiverStream::new(queue)))
    }
}

async fn serve(
    shared: &Shared,
    secret: &Credentials,
    reports: &mut Streaming<NodeReport>,
    commands: mpsc::Sender<Result<NodeCommand, Status>>,
) {
    let mut stream = 0;
    while let Ok(Some(report)) = reports.message().await {
        let reply = {
            let mut state = shared.state.lock();
            let mut reply = None;
            if let Some(register) = &report.register {
                check_mac(secret, register);
                state.registrations.push(register.clone());
                stream = state.registrations.len();
                state.commands = Some(commands.clone());
                let cluster = state.cluster.unwrap_or(secret.cluster);
                reply = Some(match &state.refusal {
                    Some(reason) => node_command::Command::Refused(Refused { reason: reason.clone() }),
                    None => node_command::Command::Registered(Registered {
                        cluster: Bytes::copy_from_slice(cluster.as_bytes()),
                        heartbeat_ms: HEARTBEAT_MS,
                        instance: 0,
                        may_store_hardware: true,
                    }),
                });
            }
            state.reports.push((stream, report));
            reply
        };
        shared.changed.notify_waiters();
        if let Some(command) = reply {
            let refused = matches!(command, node_command::Command::Refused(_));
            commands.send(Ok(NodeCommand { term: 0, command: Some(command) })).await.unwrap();
            if refused {
                return;
            }
        }
    }
}

fn check_mac(secret: &Credentials, register: &Register) {
    let address = register.address.as_ref().expect("the registration should have an address");
    let claims = ProofClaims {
        cluster: ClusterId::from_slice(&register.cluster).unwrap(),
        peer: address.datanode[..].try_into().unwrap(),
        role: PeerRole::Datanode,
        time_ms: register.time_ms,
        nonce: &register.nonce,
        context: "scm.Heartbeats",
    };
    secret
        .secret()
        .unwrap()
        .peer_key()
        .check(&claims, &register.mac, register.time_ms)
        .expect("the MAC should match the cluster secret");
    assert_eq!((register.nonce.len(), register.incarnation.len()), (16, 16));
}

/// A running fake SCM. Dropping it closes its streams.
pub struct FakeScm {
    pub address: SocketAddr,
    shared: Arc<Shared>,
    shutdown: CancellationToken,
    serving: Option<tokio::task::JoinHandle<ozone_common::Result<()>>>,
}

impl FakeScm {
    pub async fn start(secret: Credentials) -> Self {
        Self::start_at("127.0.0.1:0", secret).await
    }

    pub async fn start_at(address: &str, secret: Credentials) -> Self {
        let listener = ozone_rpc::listener::bind(address, false).await.unwrap();
        let address = ozone_rpc::listener::local_address(&listener).unwrap();
        let (shared, shutdown) = (Arc::<Shared>::default(), CancellationToken::new());
        let service = Service { shared: shared.clone(), secret, shutdown: shutdown.clone() };
        let router = ozone_rpc::channel::server().add_service(HeartbeatsServer::new(service));
        let serving = Some(tokio::spawn(ozone_rpc::listener::serve(listener, router, shutdown.clone())));
        Self { address, shared, shutdown, serving }
    }

    /// Waits until `predicate` returns a value.
    async fn wait_until<T>(&self, description: &str, mut predicate: impl FnMut(&State) -> Option<T>) -> T {
        let waiting = async {
            loop {
                let changed = self.shared.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if let Some(found) = predicate(&self.shared.state.lock()) {
                    return found;
                }
                changed.await;
            }
        };
        match tokio::time::timeout(DEADLINE, waiting).await {
            Ok(found) => found,
            Err(_) => panic!(
                "timeout waiting for: {description}; last report: {:#?}",
                self.shared.state.lock().reports.last()
            ),
        }
    }

    /// Waits for the `n`th registration, counted from 1.
    pub async fn registration(&self, n: usize) -> Register {
        self.wait_until("a registration", |state| state.registrations.get(n - 1).cloned()).await
    }

    pub fn registrations(&self) -> usize {
        self.shared.state.lock().registrations.len()
    }

    /// Returns all reports so far, each with the number of the stream that carried it.
    pub fn reports(&self) -> Vec<(usize, NodeReport)> {
        self.shared.state.lock().reports.clone()
    }

    /// Waits for a report that matches `predicate`. Returns its stream's number and the report.
    pub async fn wait_for_report(
        &self,
        description: &str,
        predicate: impl Fn(&NodeReport) -> bool,
    ) -> (usize, NodeReport) {
        self.wait_until(description, |state| state.reports.iter().find(|(_, report)| predicate(report)).cloned()).await
    }

    /// Waits until the latest report of a container matches `predicate`.
    pub async fn wait_for_replica(
        &self,
        container: u64,
        description: &str,
        predicate: impl Fn(&ContainerReplicaReport) -> bool,
    ) -> ContainerReplicaReport {
        self.wait_until(description, |state| {
            let mut replicas = state.reports.iter().flat_map(|(_, r)| &r.containers);
            let latest = replicas.by_ref().filter(|c| c.container == container).last();
            latest.filter(|replica| predicate(replica)).cloned()
        })
        .await
    }

    /// Waits for the acknowledgment of a delete transaction.
    pub async fn wait_for_delete(&self, transaction: u64) {
        self.wait_for_report("a delete acknowledgment", |report| {
            report.delete_transactions_done.contains(&transaction)
        })
        .await;
    }

    pub async fn send(&self, term: u64, command: node_command::Command) {
        let commands = self.shared.state.lock().commands.clone().expect("no datanode has registered");
        commands.send(Ok(NodeCommand { term, command: Some(command) })).await.expect("the stream should be open");
    }

    /// Refuses registrations with `reason` from now on, or accepts them again if it is `None`.
    pub fn refuse(&self, reason: Option<&str>) {
        self.shared.state.lock().refusal = reason.map(str::to_owned);
    }

    /// Claims to belong to `cluster` in registration responses.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.shared.state.lock().cluster = Some(cluster);
    }

    /// Closes the latest stream.
    pub fn disconnect(&self) {
        let mut state = self.shared.state.lock();
        state.commands = None;
        state.disconnect.cancel();
    }

    /// Closes all streams and stops the server, which frees its port.
    pub async fn stop(mut self) {
        self.disconnect();
        self.shutdown.cancel();
        if let Some(serving) = self.serving.take() {
            serving.await.unwrap().unwrap();
        }
    }
}

impl Drop for FakeScm {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}
