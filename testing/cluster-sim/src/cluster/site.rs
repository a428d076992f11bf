//! What an operator knows about the cluster: its addresses, settings and credentials.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use ozone_client::proto::scm::v1::CreateJoinToken;
use ozone_client::{CallContext, Client, Config, Identity};
use ozone_common::config::Sources;
use ozone_common::env::{Env, RealDisk};
use ozone_common::peer::write_private;
use ozone_server::{Role, Settings};
use ozone_sim_os::Host;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::credentials::Credentials;
use super::{ADMIN, env};
use crate::plan::Plan;
use crate::random::Random;

/// The mount point of each node's metadata disk.
pub const DATA: &str = "/data";
const TOPOLOGY_FILE: &str = "topology";
const TOKEN_TTL: Duration = Duration::from_secs(3600);

/// The state that all nodes of a cluster share.
pub struct Site {
    pub plan: Plan,
    pub random: Random,
    /// The real directory with the credentials and the topology table.
    pub directory: PathBuf,
    pub credentials: Credentials,
    /// The runtime of the main process, which no fault affects.
    pub director: Handle,
    admin: OnceLock<Client>,
    /// The rack of each node that has not been retired.
    racks: Mutex<BTreeMap<Role, u32>>,
}

/// Returns the address of a node's host. Its second byte identifies the role, and the rest is the node's number.
pub fn ip(role: Role) -> Ipv4Addr {
    let (kind, number) = match role {
        Role::Scm(number) => (1, number),
        Role::Om(number) => (2, number),
        Role::Datanode(number) => (3, number),
        Role::S3g => (5, 1),
        Role::Httpfs | Role::Console => unreachable!("the {role} is not simulated"),
    };
    Ipv4Addr::from_bits(10 << 24 | kind << 16 | number)
}

/// Returns the address at which a node serves clients.
pub fn address(role: Role) -> String {
    let port = match role {
        Role::Scm(_) => 9860,
        Role::Om(_) => 9862,
        Role::S3g => 9878,
        _ => 9859,
    };
    format!("{}:{port}", ip(role))
}

impl Site {
    /// Creates the credentials of a cluster that starts with the nodes in `racks`, and connects the admin.
    pub fn new(plan: Plan, random: Random, directory: &Path, racks: BTreeMap<Role, u32>) -> anyhow::Result<Self> {
        let env = env::new(Host::current(), random.fork(), Arc::new(RealDisk));
        let shared: Settings =
            ozone_common::config::load(&Sources { flags: plan.settings.clone(), ..Sources::default() })?;
        let roles: Vec<Role> = racks.keys().copied().collect();
        let site = Self {
            credentials: Credentials::create(directory, &roles, &shared.scm, &env)?,
            plan,
            random,
            directory: directory.to_owned(),
            director: Handle::current(),
            admin: OnceLock::new(),
            racks: Mutex::new(racks),
        };
        site.write_topology()?;
        let admin = site.connect()?;
        site.admin.get_or_init(|| admin);
        Ok(site)
    }

    pub fn admin(&self) -> &Client {
        self.admin.get().expect("the constructor connects the admin")
    }

    /// Returns a client of the calling process, with the rights of the admin.
    pub fn connect(&self) -> anyhow::Result<Client> {
        let client = Client::connect_with(self.client_config(), self.credentials.admin()?, self.client_env())?;
        Ok(client.acting_as(ADMIN))
    }

    pub fn client_env(&self) -> Env {
        env::new(Host::current(), self.random.fork(), Arc::new(RealDisk))
    }

    pub fn client_config(&self) -> Config {
        Config {
            scm_addresses: self.scm_addresses(),
            tuning: self.plan.tuning.clone(),
            ..Config::new(self.om_addresses(), Identity::User(ADMIN.to_owned()))
        }
    }

    fn om_addresses(&self) -> Vec<String> {
        self.racks.lock().keys().filter(|role| matches!(role, Role::Om(_))).copied().map(address).collect()
    }

    fn scm_addresses(&self) -> Vec<String> {
        self.racks.lock().keys().filter(|role| matches!(role, Role::Scm(_))).copied().map(address).collect()
    }

    /// Adds a node to the topology table, and to the settings with which nodes start from now on.
    pub fn add(&self, role: Role, rack: u32) {
        self.racks.lock().insert(role, rack);
        self.write_topology().expect("the run's directory is writable");
    }

    /// Removes a node from the settings with which nodes start from now on.
    pub fn remove(&self, role: Role) {
        // The SCM may still list a retired datanode, so the topology table keeps it.
        if !matches!(role, Role::Datanode(_)) {
            self.racks.lock().remove(&role);
        }
    }

    fn write_topology(&self) -> anyhow::Result<()> {
        let racks = self.racks.lock().clone();
        let datanodes = racks.into_iter().filter(|(role, _)| matches!(role, Role::Datanode(_)));
        let on_machine = |(n, machine)| format!("{} /rack0 machine{machine}\n", ip(Role::Datanode(n)));
        let table: String = match self.plan.machines.is_empty() {
            true => datanodes.map(|(role, rack)| format!("{} /rack{rack}\n", ip(role))).collect(),
            false => (1..).zip(&self.plan.machines).map(on_machine).collect(),
        };
        Ok(write_private(&self.directory.join(TOPOLOGY_FILE), table.as_bytes())?)
    }

    /// Returns the mount points of a node's disk volumes.
    pub fn volumes(&self, role: Role) -> Vec<PathBuf> {
        let count = if matches!(role, Role::Datanode(_)) { self.plan.volumes } else { 0 };
        (1..=count).map(|number| format!("/disk{number}").into()).collect()
    }

    /// Loads a node's settings as `ozone server` does. `overrides` take precedence over the plan's.
    pub fn settings(&self, role: Role, overrides: &[(String, String)]) -> anyhow::Result<Settings> {
        let text = |path: &Path| path.display().to_string();
        let mut flags = vec![
            ("cluster.host", ip(role).to_string()),
            ("cluster.bind", ip(role).to_string()),
            ("cluster.data", DATA.to_owned()),
            ("cluster.roles", role.command().to_owned()),
            ("cluster.memory", "2GiB".to_owned()),
            ("cluster.certificates", text(&self.credentials.node_directory(role))),
        ];
        let scms = self.scm_addresses().join(",");
        match role {
            Role::Scm(_) => {
                flags.push(("scm.members", scms));
                let table = text(&self.directory.join(TOPOLOGY_FILE));
                let is_needed = self.plan.racks > 1 || !self.plan.machines.is_empty();
                flags.extend(is_needed.then_some(("scm.topology_table", table)));
            }
            Role::Om(_) => flags.extend([
                ("om.members", self.om_addresses().join(",")),
                ("om.scm_addresses", scms),
                ("om.os_groups", "false".to_owned()),
            ]),
            Role::S3g => flags.extend([("s3.om_addresses", self.om_addresses().join(",")), ("s3.scm_addresses", scms)]),
            _ => flags.extend([
                ("datanode.scm_addresses", scms),
                ("datanode.volumes", self.volumes(role).iter().map(|path| text(path)).collect::<Vec<_>>().join(",")),
                ("datanode.local", "false".to_owned()),
            ]),
        }
        let flags = flags.into_iter().map(|(name, value)| (name.to_owned(), value));
        let flags = flags.chain(self.plan.settings.iter().chain(overrides).cloned()).collect();
        let mut settings = Settings::load(&Sources { flags, ..Sources::default() })
            .with_context(|| format!("invalid settings of {role}"))?;
        settings.set_bootstrap(true);
        settings.om.internal_limits = self.plan.limits();
        settings.s3.client = self.plan.tuning.clone();
        Ok(settings)
    }

    /// Runs `ozone admin token create` for a node.
    pub async fn create_join_token(&self, role: Role) -> anyhow::Result<String> {
        let request = CreateJoinToken {
            role: role.certificate_role().name().to_owned(),
            ttl_ms: TOKEN_TTL.as_millis() as u64,
            uses: 1,
            id: String::new(),
        };
        let token = self.admin().scm()?.create_join_token(&context(Duration::from_secs(10)), request).await?.token;
        crate::log::forbid(&token);
        Ok(token)
    }
}

/// Returns the context of a call by the admin.
pub fn context(timeout: Duration) -> CallContext {
    CallContext::new("simulator", Some(ADMIN.into()), timeout)
}
