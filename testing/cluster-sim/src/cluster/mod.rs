//! The simulated cluster: its nodes, its clients and its admin.
//!
//! Each role and each client is a process on a host of its own. The main process, the *director*, controls them.

mod command;
mod credentials;
mod env;
mod node;
mod site;

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
pub use command::Command;
pub use node::Node;
use ozone_client::proto::consensus::v1::{self as consensus, GroupCommand};
use ozone_client::proto::scm::v1::{ListNodes, RotateKeys, SafeModeStatus};
use ozone_client::{Authentication, CallContext, Client, Config};
use ozone_common::env::Env;
use ozone_common::keyring::Purpose;
use ozone_server::Role;
use ozone_sim_os::{Host, Process};
use parking_lot::Mutex;
use site::Site;
use tokio::time::{Instant, sleep};

use crate::disk::DamageLog;
use crate::plan::Plan;
use crate::random::Random;

/// The user who administers the cluster.
pub const ADMIN: &str = "root";
/// How long a new cluster may take to become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The address before that of the first client.
const CLIENT_NETWORK: Ipv4Addr = Ipv4Addr::new(10, 4, 0, 0);

/// One of the two Raft groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    Om,
    Scm,
}

/// A handle to the cluster. Its `async` methods and [`Self::admin`] are only for the director.
#[derive(Clone)]
pub struct Cluster(Arc<Shared>);

struct Shared {
    site: Arc<Site>,
    nodes: Mutex<Vec<Node>>,
    retired: Mutex<Vec<Node>>,
    client_hosts: Mutex<Vec<Host>>,
    damage_log: DamageLog,
}

impl Cluster {
    /// Creates a cluster and waits until it is ready. `directory` is a real, empty directory for the credentials.
    pub async fn start(plan: Plan, random: Random, directory: &Path) -> anyhow::Result<Self> {
        let racks = plan.racks;
        let numbered = |role: fn(u32) -> Role, count: u32| (0..count).map(move |n| (role(n + 1), n % racks));
        let managers = numbered(Role::Scm, plan.scms).chain(numbered(Role::Om, plan.oms));
        let roles: Vec<(Role, u32)> = managers.chain(numbered(Role::Datanode, plan.datanodes)).collect();
        let site = Arc::new(Site::new(plan, random, directory, roles.iter().copied().collect())?);
        let nodes = Mutex::new(roles.into_iter().map(|(role, rack)| Node::new(site.clone(), role, rack)).collect());
        let (retired, client_hosts, damage_log) = Default::default();
        let cluster = Self(Arc::new(Shared { site, nodes, retired, client_hosts, damage_log }));
        cluster.nodes().iter().for_each(Node::start);
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        while let Err(error) = cluster.check_ready().await {
            if Instant::now() >= deadline {
                return Err(error.context("the new cluster did not become ready"));
            }
            sleep(Duration::from_millis(500)).await;
        }
        Ok(cluster)
    }

    async fn check_ready(&self) -> anyhow::Result<()> {
        for node in self.nodes() {
            node.last_error().map_or(Ok(()), |error| Err(anyhow::anyhow!("{node} exited: {error}")))?;
        }
        for (group, count) in [(Group::Scm, self.plan().scms), (Group::Om, self.plan().oms)] {
            let members = self.describe(group).await.with_context(|| format!("{group:?} group"))?.members;
            let voters = members.iter().filter(|member| member.voter).count();
            ensure!(voters == count as usize, "the {group:?} group has {voters} voters");
        }
        let (scm, context) = (self.admin().scm()?, self.context(CALL_TIMEOUT));
        let registered = scm.list_nodes(&context, ListNodes::default()).await?.nodes.len();
        ensure!(registered == self.plan().datanodes as usize, "{registered} datanodes have registered");
        ensure!(!scm.safe_mode_status(&context, SafeModeStatus {}).await?.in_safe_mode, "the SCM is in safe mode");
        Ok(())
    }

    pub fn plan(&self) -> &Plan {
        &self.0.site.plan
    }

    /// Returns the record of when faults have damaged stored data.
    pub fn damage_log(&self) -> &DamageLog {
        &self.0.damage_log
    }

    /// Starts a new random sequence.
    pub fn random(&self) -> Random {
        self.0.site.random.fork()
    }

    /// Returns all nodes that have not been retired, whether they run or not.
    pub fn nodes(&self) -> Vec<Node> {
        self.0.nodes.lock().clone()
    }

    pub fn oms(&self) -> Vec<Node> {
        self.nodes().into_iter().filter(|node| matches!(node.role(), Role::Om(_))).collect()
    }

    pub fn scms(&self) -> Vec<Node> {
        self.nodes().into_iter().filter(|node| matches!(node.role(), Role::Scm(_))).collect()
    }

    pub fn datanodes(&self) -> Vec<Node> {
        self.nodes().into_iter().filter(|node| matches!(node.role(), Role::Datanode(_))).collect()
    }

    /// Adds and starts a datanode.
    pub fn add_datanode(&self, rack: u32) -> Node {
        self.add(Role::Datanode, rack)
    }

    /// Adds and starts an OM, which asks to join its group.
    pub fn add_om(&self) -> Node {
        self.add(Role::Om, 0)
    }

    /// Adds and starts an SCM, which asks to join its group.
    pub fn add_scm(&self) -> Node {
        self.add(Role::Scm, 0)
    }

    /// Starts the S3 gateway. It is none of [`Self::nodes`], and faults treat its host as that of a client.
    pub fn add_s3_gateway(&self) -> Node {
        let node = Node::new(self.0.site.clone(), Role::S3g, 0);
        self.0.client_hosts.lock().push(node.host());
        node.start();
        node
    }

    fn add(&self, kind: fn(u32) -> Role, rack: u32) -> Node {
        let known = [self.nodes(), self.0.retired.lock().clone()].concat();
        let role = (1..).map(kind).find(|role| known.iter().all(|node| node.role() != *role));
        let role = role.expect("some number is unused");
        self.0.site.add(role, rack);
        let node = Node::new(self.0.site.clone(), role, rack);
        self.0.nodes.lock().push(node.clone());
        node.start();
        node
    }

    /// Powers a node off permanently, and removes it from the settings of the others. No admin command is sent.
    pub fn retire(&self, node: &Node) {
        node.power_off();
        self.0.site.remove(node.role());
        self.0.nodes.lock().retain(|other| other != node);
        self.0.retired.lock().push(node.clone());
    }

    /// Returns the director's client.
    pub fn admin(&self) -> &Client {
        self.0.site.admin()
    }

    /// Returns the context of a call as [`ADMIN`]. This user takes precedence over [`Client::acting_as`].
    pub fn context(&self, timeout: Duration) -> CallContext {
        site::context(timeout)
    }

    /// Returns the leader's view of a group.
    pub async fn describe(&self, group: Group) -> Result<consensus::Group, ozone_common::Error> {
        let command = GroupCommand::DESCRIBE;
        match group {
            Group::Om => self.admin().om_group(&self.context(CALL_TIMEOUT), command).await,
            Group::Scm => self.admin().scm()?.group(&self.context(CALL_TIMEOUT), command).await,
        }
    }

    /// Returns the leader of a group, or `None` if none responds within a few seconds.
    pub async fn leader(&self, group: Group) -> Option<Node> {
        let leader = self.describe(group).await.ok()?.members.into_iter().find(|member| member.leader)?;
        self.nodes().into_iter().find(|node| node.address() == leader.address)
    }

    /// Starts a rotation of all keys.
    pub async fn rotate_keys(&self) -> Result<(), ozone_common::Error> {
        let request = RotateKeys { purposes: Purpose::ALL.map(|purpose| purpose.name().to_owned()).to_vec() };
        self.admin().scm()?.rotate_keys(&self.context(CALL_TIMEOUT), request).await.map(drop)
    }

    pub fn client_config(&self) -> Config {
        self.0.site.client_config()
    }

    /// Returns the environment for a client of the calling process.
    pub fn client_env(&self) -> Env {
        self.0.site.client_env()
    }

    /// Returns the credentials of [`Self::admin`].
    pub fn admin_authentication(&self) -> anyhow::Result<Authentication> {
        self.0.site.credentials.admin()
    }

    /// Returns the run's real directory, which no fault affects.
    pub fn directory(&self) -> &Path {
        &self.0.site.directory
    }

    /// Returns a client of the calling process, with the rights of the admin.
    pub fn connect(&self) -> anyhow::Result<Client> {
        self.0.site.connect()
    }

    /// Adds a host for clients.
    pub fn add_client_host(&self) -> Host {
        let mut hosts = self.0.client_hosts.lock();
        let host = Host::new(Ipv4Addr::from_bits(CLIENT_NETWORK.to_bits() + hosts.len() as u32 + 1));
        hosts.push(host);
        host
    }

    pub fn client_hosts(&self) -> Vec<Host> {
        self.0.client_hosts.lock().clone()
    }

    /// Runs `main` in a process on a new host. Its client acts as [`ADMIN`], and may act as any other user.
    pub fn spawn_client<F: Future<Output = ()>>(
        &self,
        name: &str,
        main: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Process {
        self.spawn_client_on(self.add_client_host(), name, main)
    }

    /// Runs `main` as [`Self::spawn_client`] does, on an existing host.
    pub fn spawn_client_on<F: Future<Output = ()>>(
        &self,
        host: Host,
        name: &str,
        main: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Process {
        let site = self.0.site.clone();
        spawn_process(host, name, async move || main(site.connect().expect("the client's settings are valid")).await)
    }

    /// Runs `main` in a process on `host`, with a client that has a gateway's identity.
    pub fn spawn_gateway_on<F: Future<Output = ()>>(
        &self,
        host: Host,
        name: &str,
        main: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Process {
        let site = self.0.site.clone();
        spawn_process(host, name, async move || {
            let authentication = site.credentials.gateway().expect("the gateway's credentials are valid");
            let client = Client::connect_with(site.client_config(), authentication, site.client_env());
            main(client.expect("the client's settings are valid")).await;
        })
    }
}

/// Runs `main` on a new runtime. As when a real process exits, tasks that are still running are not waited for.
pub fn block_on<T>(main: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = std::mem::ManuallyDrop::new(runtime.expect("the simulated kernel supports tokio"));
    runtime.block_on(tokio::task::LocalSet::new().run_until(Box::pin(main)))
}

/// Starts a process that runs `main` on its own runtime.
pub fn spawn_process(host: Host, name: &str, main: impl AsyncFnOnce() + Send + 'static) -> Process {
    // A new thread can receive only a small closure.
    let main = Box::new(main);
    host.spawn(name, move || block_on(main())).expect("the operating system can create a thread")
}
