//! The [`Client`] type, which owns the connections and state that all operations share.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use ozone_common::env::Env;
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode};
use ozone_rpc::data::{DataClient, DataOptions};
use ozone_rpc::session::{self, SessionClient, SessionOptions};
use ozone_rpc::tls::Tls;
use parking_lot::Mutex;

use crate::config::{Authentication, Config, Identity, Tuning};
use crate::exclude::Excluded;
use crate::lease::LeasePool;
use crate::read::cache::Cache;
use crate::read::latency::Latencies;
use crate::read::lease::ReadLeases;
use crate::scm::Scm;
use crate::write::{Health, Pauses, WriteBudgets};

/// A handle to a cluster, and the entry point of this crate.
///
/// Cloning is cheap. Clones share connections, block ids and the read cache, so a process normally needs one client.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    /// The user of the calls to the OM whose context names none.
    pub(crate) user: Option<Arc<str>>,
}

pub(crate) struct Inner {
    pub om: SessionClient,
    scm: Option<Scm>,
    pub data: DataClient,
    pub tuning: Tuning,
    pub env: Env,
    pub leases: LeasePool,
    pub read_leases: Arc<ReadLeases>,
    pub write_budgets: WriteBudgets,
    pub excluded: Excluded,
    /// The datanodes that writers avoid only if the others can store all replicas, by `SizeClass`.
    pub slow: [Excluded; 2],
    pub health: Mutex<Health>,
    pub pauses: Pauses,
    /// See [`Client::set_host`].
    pub host: OnceLock<String>,
    pub latencies: Latencies,
    pub cache: Option<Cache>,
    /// The shard map version that requests carry, or 0 if it must be fetched first.
    pub shard_map: AtomicU64,
}

impl Client {
    /// Creates a client. Must be called within a Tokio runtime.
    ///
    /// Connections are opened on first use, so this succeeds even if the cluster is unreachable.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no OM address, an address is malformed, or a [`Tuning`] setting is out of range.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example() -> Result<(), ozone_common::Error> {
    /// use ozone_client::{Client, Config, Identity};
    /// use ozone_common::env::Env;
    ///
    /// let om_addresses = vec!["om1:9862".into(), "om2:9862".into(), "om3:9862".into()];
    /// let client = Client::connect(Config::new(om_addresses, Identity::User("alice".into())), Env::system())?;
    /// // Use the client, and shut it down after the last commit.
    /// client.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn connect(config: Config, env: Env) -> Result<Self, Error> {
        let identity = match config.identity.clone() {
            Identity::User(user) => session::Identity::User(user),
            Identity::Gateway(secret) => session::Identity::Role(PeerRole::Gateway, secret.into()),
        };
        Self::open(config, identity, env)
    }

    /// Creates a client as [`Client::connect`] does, but authenticates with `authentication` and ignores
    /// [`Config::identity`]. A cluster with certificates accepts only such clients.
    ///
    /// # Errors
    /// See [`Client::connect`].
    pub fn connect_with(config: Config, authentication: Authentication, env: Env) -> Result<Self, Error> {
        let identity = match authentication {
            Authentication::User { tls, credential } => session::Identity::Credential(tls, credential),
            Authentication::Admin(tls) => session::Identity::Admin(tls),
            Authentication::Role(credentials) => {
                let subject = credentials.tls().and_then(Tls::subject);
                let role = subject.map_or(PeerRole::Gateway, |subject| subject.role.peer_role());
                session::Identity::Role(role, credentials)
            }
        };
        Self::open(config, identity, env)
    }

    fn open(config: Config, identity: session::Identity, env: Env) -> Result<Self, Error> {
        let Config { om_addresses, scm_addresses, tuning, cache_max, .. } = config;
        tuning.validate()?;
        let cluster = match &identity {
            session::Identity::Role(_, credentials) => Some(credentials.cluster),
            _ => None,
        };
        let tls = identity.tls().cloned();
        let connect_timeout = tuning.connect_timeout.duration();
        let options = SessionOptions { connect_timeout, ..SessionOptions::default() };
        let om = SessionClient::connect("om.Sessions", om_addresses, identity.clone(), env.clone(), options.clone())?;
        let scm = match scm_addresses.is_empty() {
            true => None,
            false => Some(Scm {
                session: SessionClient::connect("scm.Sessions", scm_addresses, identity, env.clone(), options)?,
                env: env.clone(),
            }),
        };
        let data_options = DataOptions { connect_timeout, local: tuning.local, tls, ..DataOptions::default() };
        let inner = Inner {
            data: DataClient::new(cluster, om.client_id(), data_options),
            om,
            scm,
            excluded: Excluded::new(tuning.exclude_for.duration()),
            slow: std::array::from_fn(|_| Excluded::new(tuning.exclude_for.duration())),
            health: Mutex::default(),
            pauses: Pauses::default(),
            host: OnceLock::new(),
            leases: LeasePool::new(tuning.lease_blocks_max),
            read_leases: Arc::default(),
            write_budgets: WriteBudgets::default(),
            latencies: Latencies::new(tuning.hedge_min.duration(), tuning.hedge_max.duration()),
            cache: (cache_max.get() > 0).then(|| Cache::new(cache_max)),
            tuning,
            env,
            shard_map: AtomicU64::new(0),
        };
        Ok(Self { inner: Arc::new(inner), user: None })
    }

    /// Returns a handle whose calls to the OM run as `user`, unless their [`CallContext`](crate::CallContext) names
    /// another. The OM accepts this only from admins and gateways. The handle shares this client's connections.
    ///
    /// # Examples
    /// ```no_run
    /// # fn example(admin: &ozone_client::Client) {
    /// let alice = admin.acting_as("alice");
    /// # }
    /// ```
    #[must_use]
    pub fn acting_as(&self, user: &str) -> Self {
        Self { inner: self.inner.clone(), user: Some(user.into()) }
    }

    /// Names this machine as its datanode advertises it. The client then stores one replica of each large block on that
    /// datanode, and prefers it for reads, which saves a network transfer. Only the first call has an effect.
    ///
    /// # Examples
    /// ```no_run
    /// # fn example(client: &ozone_client::Client) {
    /// client.set_host("storage-7.example.com");
    /// # }
    /// ```
    pub fn set_host(&self, host: &str) {
        if !host.is_empty() {
            self.inner.host.get_or_init(|| host.to_owned());
        }
    }

    /// Returns the client for the SCM's operations.
    ///
    /// # Errors
    /// `InvalidArgument` if [`Config::scm_addresses`] is empty.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::scm::v1 as scm};
    /// # async fn example(client: &Client, ctx: &CallContext) -> Result<(), ozone_common::Error> {
    /// for node in client.scm()?.list_nodes(ctx, scm::ListNodes::default()).await?.nodes {
    ///     println!("{:?} is {}", node.address, node.health);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn scm(&self) -> Result<&Scm, Error> {
        self.inner.scm.as_ref().ok_or_else(|| Error::new(ErrorCode::InvalidArgument, "no SCM address is configured"))
    }

    /// Returns unused block ids to the OM and closes the connections to datanodes.
    ///
    /// Call this after all writes are committed. Data that is still uncommitted can no longer be committed.
    pub async fn shutdown(&self) {
        self.inner.leases.release_all(self).await;
        self.inner.data.close();
    }
}
