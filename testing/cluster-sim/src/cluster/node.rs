//! A host with its disks, and the one role that runs on it under a supervisor.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::config::ByteSize;
use ozone_common::env::Env;
use ozone_server::{Role, Settings, TokenSource, found_group, load_credentials, start_role};
use ozone_sim_os::{Host, Process};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::env::{self, Mounts};
use super::site::{self, DATA, Site};
use crate::disk::{DeviceModel, SimDisk};
use crate::report;

const METADATA_CAPACITY: ByteSize = ByteSize::gib(64);
/// The timers of the supervisor in `ozone server`.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// The advice with which a role asks for a join token.
const TOKEN_ADVICE: &str = "ozone admin token create";

/// The end of a role's process, unless it was killed.
#[derive(Clone, Debug)]
pub struct Exit {
    /// What the role printed, or `None` after a requested shutdown that succeeded.
    pub error: Option<String>,
}

/// A host that runs an OM, an SCM, a datanode or the S3 gateway.
#[derive(Clone)]
pub struct Node(Arc<Shared>);

struct Shared {
    role: Role,
    rack: u32,
    host: Host,
    disk: SimDisk,
    env: Env,
    site: Arc<Site>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Whether the supervisor keeps the role running.
    is_enabled: bool,
    /// Changes with each start and stop, which cancels a start that is still pending.
    generation: u64,
    /// The latest process, and the token that stands for its `SIGTERM`.
    process: Option<(Process, CancellationToken)>,
    /// Whether the node has yet to create its Raft group.
    is_founder: bool,
    overrides: Vec<(String, String)>,
    backoff: Duration,
    exits: Vec<Exit>,
    last_error: Option<String>,
}

impl Node {
    /// Creates a stopped node with empty disks. The first OM and the first SCM found their groups.
    pub(super) fn new(site: Arc<Site>, role: Role, rack: u32) -> Self {
        let (host, disk) = (Host::new(site::ip(role)), SimDisk::new(site.random.next_u64()));
        disk.attach(host);
        disk.mount(Path::new(DATA), DeviceModel { capacity: METADATA_CAPACITY.get(), is_rotational: false });
        for path in site.volumes(role) {
            let (capacity, is_rotational) = (site.plan.volume_capacity, site.plan.has_rotational_volumes);
            disk.mount(&path, DeviceModel { capacity, is_rotational });
        }
        let mounts = Mounts { simulated: disk.clone(), real_directory: site.directory.clone() };
        let env = env::new(host, site.random.fork(), Arc::new(mounts));
        let state = State { is_founder: matches!(role, Role::Om(1) | Role::Scm(1)), ..State::default() };
        Self(Arc::new(Shared { role, rack, host, disk, env, site, state: Mutex::new(state) }))
    }

    pub fn role(&self) -> Role {
        self.0.role
    }

    /// Returns the number of the node's rack, counted from 0.
    pub fn rack(&self) -> u32 {
        self.0.rack
    }

    pub fn host(&self) -> Host {
        self.0.host
    }

    /// Returns the address at which the role serves clients.
    pub fn address(&self) -> String {
        site::address(self.role())
    }

    pub fn disk(&self) -> &SimDisk {
        &self.0.disk
    }

    pub fn env(&self) -> Env {
        self.0.env.clone()
    }

    /// Returns the settings of the next start.
    pub fn settings(&self) -> Settings {
        let overrides = self.0.state.lock().overrides.clone();
        self.0.site.settings(self.role(), &overrides).expect("the simulator uses only valid settings")
    }

    /// Changes a setting of this node, from its next start on.
    pub fn set(&self, name: &str, value: impl ToString) {
        self.0.state.lock().overrides.push((name.to_owned(), value.to_string()));
    }

    /// Returns the directory of the role's metadata.
    pub fn data_directory(&self) -> PathBuf {
        Path::new(DATA).join(self.role().command())
    }

    /// Returns the directories of a datanode's disk volumes, each of which is the mount point of a device.
    pub fn volumes(&self) -> Vec<PathBuf> {
        self.0.site.volumes(self.role())
    }

    /// Returns the role's process if it is alive. The role may still be starting.
    pub fn process(&self) -> Option<Process> {
        self.0.state.lock().process.as_ref().map(|(process, _)| *process).filter(|process| process.is_alive())
    }

    pub fn is_running(&self) -> bool {
        self.process().is_some()
    }

    pub fn exits(&self) -> Vec<Exit> {
        self.0.state.lock().exits.clone()
    }

    /// Returns the error with which the role last exited, unless it has started successfully since.
    pub fn last_error(&self) -> Option<String> {
        self.0.state.lock().last_error.clone()
    }

    /// Powers the host on and starts the role, unless it runs. The role is restarted whenever it exits by itself.
    pub fn start(&self) {
        let generation = self.set_enabled(true);
        if !self.is_running() {
            self.host().power_on();
            self.launch(generation);
        }
    }

    /// Shuts the role down, and kills it if that takes too long. It stays down until [`Self::start`].
    pub async fn stop(&self) {
        self.set_enabled(false);
        let Some((process, shutdown)) = self.0.state.lock().process.clone() else { return };
        if !process.is_alive() {
            // The signal would wake the runtime of a dead process.
            return;
        }
        shutdown.cancel();
        let deadline = Instant::now() + STOP_TIMEOUT;
        while process.is_alive() {
            if Instant::now() >= deadline {
                tracing::warn!(node = %self, "the role did not stop in time; killing it");
                report::count("cluster.stop_timeouts");
                return process.kill();
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Kills the role. It stays down until [`Self::start`].
    pub fn kill(&self) {
        self.set_enabled(false);
        if let Some(process) = self.process() {
            process.kill();
        }
    }

    /// Cuts the power, so that writes that were not synced are lost or torn. The host stays off until [`Self::start`].
    pub fn power_off(&self) {
        self.set_enabled(false);
        // ORDER: the disk comes first, because `power_off` does not return to a thread of this host.
        self.disk().power_loss();
        self.host().power_off();
    }

    /// Powers the host off and erases its disks and its certificate. After [`Self::start`] it joins as a new node.
    pub fn wipe(&self) {
        self.power_off();
        for device in self.disk().devices() {
            device.wipe();
        }
        self.0.site.credentials.remove(self.role()).expect("the run's directory is writable");
    }

    /// Gives this node a copy of the certificate of `original`.
    pub fn copy_certificate(&self, original: &Self) {
        self.0.site.credentials.copy(original.role(), self.role()).expect("the run's directory is writable");
    }

    fn set_enabled(&self, is_enabled: bool) -> u64 {
        let mut state = self.0.state.lock();
        state.is_enabled = is_enabled;
        state.generation += 1;
        state.generation
    }

    fn is_current(&self, generation: u64) -> bool {
        self.0.state.lock().generation == generation
    }

    /// Starts the role's process. A role that needs a join token waits until the operator has obtained one.
    fn launch(&self, generation: u64) {
        let asked_for_token = self.last_error().is_some_and(|error| error.contains(TOKEN_ADVICE));
        if !asked_for_token && !self.0.site.credentials.must_join(self.role()) {
            return self.spawn(None);
        }
        let node = self.clone();
        self.0.site.director.spawn(async move {
            while node.is_current(generation) {
                match node.0.site.create_join_token(node.role()).await {
                    Ok(token) if node.is_current(generation) => return node.spawn(Some(TokenSource::Text(token))),
                    Ok(_) => return,
                    Err(error) => tracing::info!(%node, %error, "failed to create a join token; retrying"),
                }
                sleep(Duration::from_secs(1)).await;
            }
        });
    }

    fn spawn(&self, token: Option<TokenSource>) {
        report::count("cluster.role_starts");
        let (node, shutdown) = (self.clone(), CancellationToken::new());
        let signal = shutdown.clone();
        let process = super::spawn_process(self.host(), &self.to_string(), async move || {
            let started = Instant::now();
            let outcome = node.run_role(token, shutdown).await;
            node.record_exit(outcome.err().map(|error| format!("{error:#}")), started.elapsed());
        });
        self.0.state.lock().process = Some((process, signal));
    }

    /// Does what the command of the role does, such as `ozone om`.
    async fn run_role(&self, token: Option<TokenSource>, shutdown: CancellationToken) -> anyhow::Result<()> {
        let (role, settings, env) = (self.role(), self.settings(), self.env());
        let is_founder = self.0.state.lock().is_founder;
        if is_founder {
            found_group(role, &settings, &load_credentials(role, &settings, None, &env).await?, &env)?;
            self.0.state.lock().is_founder = false;
        }
        let running = start_role(role, settings, token, env, shutdown.child_token()).await?;
        self.0.state.lock().last_error = None;
        running.await?;
        anyhow::ensure!(shutdown.is_cancelled(), "{role} stopped unexpectedly; see its log for the cause");
        Ok(())
    }

    /// Records that the process is about to end, and schedules the next one.
    fn record_exit(&self, error: Option<String>, ran_for: Duration) {
        if let Some(error) = &error {
            tracing::warn!(error, "the role exited");
            report::count("cluster.role_failures");
        }
        let mut state = self.0.state.lock();
        state.last_error.clone_from(&error);
        state.exits.push(Exit { error });
        if !state.is_enabled {
            return;
        }
        let doubled = (state.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        state.backoff = if ran_for >= STABLE_AFTER { BACKOFF_MIN } else { doubled };
        let (node, generation, pause) = (self.clone(), state.generation, state.backoff);
        drop(state);
        self.0.site.director.spawn(async move {
            sleep(pause).await;
            if node.is_current(generation) && node.host().is_on() {
                node.launch(generation);
            }
        });
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.role() == other.role()
    }
}

impl Eq for Node {}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role() {
            role @ (Role::Om(1) | Role::Scm(1)) => write!(f, "{role}1"),
            role => write!(f, "{role}"),
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
