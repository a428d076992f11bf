//! Assembles a role's member from its identity, its transport, its thread and its gRPC service.
//!
//! If a member's files are corrupt and the other members are intact, it discards its state and rejoins as a new member.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ozone_common::env::{Disk, Env};
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::limits::RPC_MESSAGE_MAX;
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode, Result};
use ozone_kvstore::{Table, TableOptions};
use ozone_proto::consensus::v1::members_server::MembersServer;
use ozone_rpc::Credentials;
use ozone_rpc::address::{MemberAddress, check_host, host_of, is_wildcard};
use ozone_rpc::session::hello::PeerAuthenticator;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::address_book::AddressBook;
use super::connections::ConnectedMembers;
use super::init;
use super::join::{self, Lineage};
use super::monitor::Monitor;
use super::peers::{GrpcTransport, LocalMember};
use super::server::Service;
use crate::core::MemberId;
use crate::executor::Executor;
use crate::generation;
use crate::group::marks::CommitMarks;
use crate::group::{Group, GroupConfig, Limits, OpenStore, StopReason, corruption};
use crate::identity::{self, Identity};

/// How long a member with [`StartMode::Rejoin`] waits to hear from a leader.
const REJOIN_DELAY: Duration = Duration::from_secs(3);

/// What a member does if its directory is empty at startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StartMode {
    /// Founds a new group, unless the settings name other members. In that case the start fails, because a cluster must
    /// never have two groups, and the group must be created with [`crate::identity::load_or_create`].
    #[default]
    FoundIfAlone,
    /// Fails, because the directory may be empty only because its disk is not mounted.
    RequireExisting,
    /// Joins the existing group as a new member.
    Join,
    /// Like [`Self::Join`]. A member with files also joins again if the group has removed it while it was stopped.
    Rejoin,
}

/// Checks that other members can connect to the address that this member advertises. `section` is the role's section
/// of the settings.
///
/// # Errors
/// `InvalidArgument` if the host is invalid, or if there are other members and the address is a wildcard address.
pub fn check_address(section: &str, settings: MemberAddress<'_>) -> Result<()> {
    if !settings.host.is_empty() {
        return check_host(&format!("{section}.host"), settings.host);
    }
    let address = settings.bind;
    if settings.members.iter().any(|member| member != address) && is_wildcard(host_of(address)) {
        return Err(Error::invalid(format!(
            "{section}.rpc_bind: the other members cannot connect to the wildcard address `{address}`; set a specific \
             address of this machine, or its name in cluster.host or {section}.host"
        )));
    }
    Ok(())
}

/// A role's configuration of its member.
pub struct MemberConfig {
    /// The group's short name, such as `om`, which is used in the identity file, metrics and logs.
    pub name: &'static str,
    /// The service name that handshake MACs between members cover, such as `om.Members`.
    pub service: &'static str,
    /// The role to which the member belongs.
    pub role: PeerRole,
    /// The member's data directory.
    pub dir: PathBuf,
    /// The address at which other members reach this one, as `host:port`.
    pub address: String,
    /// The addresses of the group's members, which may include this member's own.
    pub members: Vec<String>,
    /// What to do if the data directory is empty.
    pub start_mode: StartMode,
    /// The role's tables.
    pub tables: Vec<(Table, TableOptions)>,
    /// See [`GroupConfig::layout`].
    pub layout: u32,
    /// See [`GroupConfig::reserve_bytes`].
    pub reserve_bytes: u64,
}

impl MemberConfig {
    /// Returns the group configuration for the member with this identity.
    pub fn group_config(&self, cluster: ClusterId, identity: &Identity) -> GroupConfig {
        GroupConfig {
            name: self.name,
            group: *cluster.as_bytes(),
            member: MemberId::from_identity(identity.member),
            founder: identity.founder,
            dir: self.dir.clone(),
            tables: self.tables.clone(),
            layout: self.layout,
            reserve_bytes: self.reserve_bytes,
            limits: Limits::default(),
        }
    }

    /// Returns the role's name as it appears in messages, such as `OM`.
    pub(super) fn label(&self) -> String {
        self.name.to_ascii_uppercase()
    }

    /// Returns the handshake identity of the member with this ID.
    pub(super) fn local_member(&self, member: ClientId, credentials: &Credentials, env: &Env) -> LocalMember {
        let Self { service, role, address, layout, .. } = self;
        let credentials = credentials.clone();
        let env = env.clone();
        LocalMember {
            service,
            role: *role,
            member,
            address: address.clone(),
            layout: *layout,
            generation: None,
            credentials,
            env,
        }
    }

    /// Returns whether the settings name any other member.
    fn has_others(&self) -> bool {
        self.members.iter().any(|address| *address != self.address)
    }
}

/// A running member.
pub struct Member<E: Executor> {
    /// The handle to the member.
    pub group: Group<E>,
    /// The gRPC service for the other members, which the role must add to its server.
    pub service: MembersServer<Service<E>>,
    tasks: TaskTracker,
    /// The reason why the member stopped, if it met a later generation of its group.
    superseded: Arc<OnceLock<Error>>,
}

impl<E: Executor + Clone> Member<E> {
    /// Opens the member in `config.dir` and starts its thread. If the directory is missing or empty,
    /// `config.start_mode` decides what happens. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails with a one-line message, and without changing anything, if the directory belongs to another cluster or
    /// role, if it has corruption that no other member can repair, or if the group cannot be found.
    pub async fn open(
        config: MemberConfig,
        credentials: Credentials,
        env: &Env,
        store: Arc<dyn OpenStore>,
        executor: E,
        on_hint: impl Fn(E::Hint) + Send + Sync + 'static,
        stopped: CancellationToken,
    ) -> Result<Self> {
        Self::open_on(None, config, credentials, env, store, executor, on_hint, stopped).await
    }

    /// Opens the member as [`Member::open`] does. While the member has no group, it responds to other members on
    /// `listener`, the role's port, because they need its response to found the group.
    ///
    /// # Errors
    /// See [`Member::open`].
    pub async fn open_on(
        listener: Option<&TcpListener>,
        mut config: MemberConfig,
        credentials: Credentials,
        env: &Env,
        store: Arc<dyn OpenStore>,
        executor: E,
        on_hint: impl Fn(E::Hint) + Send + Sync + 'static,
        stopped: CancellationToken,
    ) -> Result<Self> {
        // The group may have changed since the settings were written.
        config.members = AddressBook::open(env.disk.clone(), &config.dir)?.with_seeds(&config.members);
        let label = config.label();
        let on_hint = Arc::new(on_hint);
        let opener = Opener { config, credentials, env: env.clone(), store, executor, on_hint, stopped };
        let mut identity = opener.load_or_create_identity(listener).await?;
        if let Some(detail) = opener.recorded_corruption().await? {
            identity = opener.rejoin_as_new_member(&detail).await?;
        } else if identity.joining {
            identity = opener.follow_recovery(identity).await?;
        }
        let opened = match opener.open(&identity).await? {
            Err(reason) if reason.is_corruption() && opener.config.has_others() => {
                identity = opener.rejoin_as_new_member(&reason.to_string()).await?;
                opener.open(&identity).await?
            }
            opened => opened,
        };
        let (group, local, address_book) = opened.map_err(|reason| startup_error(reason).context(&label))?;
        Ok(opener.serve(group, local, address_book, identity))
    }
}

impl<E: Executor> Member<E> {
    /// Returns a future that waits for the member's tasks and then closes the group. `stopped` must already be
    /// cancelled, and nothing else may still use the member.
    pub fn close(&self) -> impl Future<Output = Result<()>> + Send + use<E> {
        let group = self.group.clone();
        let tasks = self.tasks.clone();
        let superseded = self.superseded.clone();
        async move {
            tasks.close();
            tasks.wait().await;
            group.close().await?;
            superseded.get().cloned().map_or(Ok(()), Err)
        }
    }
}

/// The inputs for opening a member. They are used a second time if the member's files are corrupt.
struct Opener<E: Executor, H> {
    config: MemberConfig,
    credentials: Credentials,
    env: Env,
    store: Arc<dyn OpenStore>,
    executor: E,
    on_hint: Arc<H>,
    stopped: CancellationToken,
}

impl<E: Executor + Clone, H: Fn(E::Hint) + Send + Sync + 'static> Opener<E, H> {
    /// Runs `work` on the data directory, on a blocking thread.
    async fn with_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Env, &Path, &str, ClusterId) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let env = self.env.clone();
        let dir = self.config.dir.clone();
        let role = self.config.label();
        let cluster = self.credentials.cluster;
        run_blocking(move || work(&env, &dir, &role, cluster)).await
    }

    /// Runs a file operation in the data directory on a blocking thread, and adds the directory to its error.
    async fn with_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T> {
        self.with_dir(move |env, dir, role, _| {
            work(&*env.disk, dir)
                .map_err(|error| Error::invalid(format!("{role} data directory `{}`: {error}", dir.display())))
        })
        .await
    }

    fn local_member(&self, member: ClientId) -> LocalMember {
        self.config.local_member(member, &self.credentials, &self.env)
    }

    /// Returns the identity in the data directory. If there is none, founds or joins a group as the configuration
    /// allows.
    async fn load_or_create_identity(&self, listener: Option<&TcpListener>) -> Result<Identity> {
        if let Some(identity) = self.with_dir(identity::load).await? {
            return Ok(identity);
        }
        let may_found = self.with_dir(|env, dir, _, _| Ok(identity::may_found(env, dir))).await?;
        if may_found || matches!(self.config.start_mode, StartMode::Join | StartMode::Rejoin) {
            let local = self.local_member(ClientId::random(&*self.env.rng));
            let negotiation = init::negotiate(&local, &self.config, may_found, listener);
            let stopped = || Error::new(ErrorCode::ShuttingDown, "stopped while waiting for the other members");
            return match self.stopped.run_until_cancelled(negotiation).await.ok_or_else(stopped)?? {
                None => self.with_dir(identity::load_or_create).await,
                Some(group) => self.create_joining_identity(group).await,
            };
        }
        if self.config.has_others() || self.config.start_mode == StartMode::RequireExisting {
            return Err(Error::invalid(format!(
                "{} data directory `{}` is empty: is its disk mounted? If this member lost its disk and other members \
                 remain, start it with --bootstrap. For a new cluster, prepare the members with --init",
                self.config.label(),
                self.config.dir.display()
            )));
        }
        self.with_dir(identity::load_or_create).await
    }

    /// Starts again as a new member if the group was recovered or restored while this member was joining it.
    async fn follow_recovery(&self, identity: Identity) -> Result<Identity> {
        let local = self.local_member(identity.member);
        let Some(group) = super::recovery::find_later_generation(&self.config, &local).await? else {
            return Ok(identity);
        };
        tracing::warn!("the group was recovered before this member had joined it; joining it as a new member");
        super::recovery::set_aside(&self.config, &self.env)?;
        self.create_joining_identity(group).await
    }

    /// Writes the identity of a new member that has yet to join the group.
    async fn create_joining_identity(&self, group: Lineage) -> Result<Identity> {
        // ORDER: the generation first, because a member with an identity takes part in the group.
        self.with_dir(move |env, dir, _, _| generation::save(env, dir, group.generation)).await?;
        let member = ClientId::random(&*self.env.rng);
        let identity = Identity { member, founder: group.founder, joining: true };
        let saved = identity.clone();
        self.with_dir(move |env, dir, role, cluster| identity::save(env, dir, role, cluster, &saved)).await?;
        Ok(identity)
    }

    /// Returns the corruption that the last run recorded, if other members are configured from which to recover.
    async fn recorded_corruption(&self) -> Result<Option<String>> {
        let detail = self.with_disk(corruption::read_marker).await?;
        if let Some(detail) = &detail
            && !self.config.has_others()
        {
            tracing::error!(
                error = detail,
                "the last run found corrupt files, and no other member is configured to recover from; continuing with \
                 the readable data"
            );
            self.with_disk(corruption::remove_marker).await?;
            return Ok(None);
        }
        Ok(detail)
    }

    /// Quarantines the corrupt files and creates a new identity. A member that may have lost its vote or acknowledged
    /// entries must not keep its ID.
    async fn rejoin_as_new_member(&self, detail: &str) -> Result<Identity> {
        let label = self.config.label();
        tracing::warn!(error = detail, "the {label}'s files are corrupt; rejoining the group as a new member");
        let detail = detail.to_owned();
        let text = detail.clone();
        // ORDER: write the marker first and remove it last, so that a start after a crash completes the remaining
        // steps.
        self.with_disk(move |disk, dir| corruption::write_marker(disk, dir, &text)).await?;
        let rejoin_error = |error: Error| {
            let name = self.config.name;
            let advice = format!("start the other members, or run `ozone recover {name}` on one with intact files");
            Error::new(
                error.code,
                format!("{detail}; cannot recover from the other members: {}; {advice}", error.message),
            )
        };
        // Even corrupt files are kept if the other members have fewer entries.
        let committed = self.with_disk(CommitMarks::read).await?.highest();
        let local = self.local_member(ClientId::random(&*self.env.rng));
        let group = join::find_group(&local, &self.config.members, committed).await.map_err(rejoin_error)?;
        self.with_disk(corruption::quarantine).await?;
        let identity = self.create_joining_identity(group).await?;
        self.with_disk(corruption::remove_marker).await?;
        Ok(identity)
    }

    /// Opens the group's files under this identity and starts the member's thread.
    async fn open(&self, identity: &Identity) -> Result<Result<(Group<E>, LocalMember, Arc<AddressBook>), StopReason>> {
        let generation = Some(self.with_dir(|env, dir, _, _| generation::load(env, dir)).await?);
        let local = LocalMember { generation, ..self.local_member(identity.member) };
        let env = identity::guarded(&self.env, &self.config.dir, self.config.label(), identity.member);
        let address_book = Arc::new(AddressBook::open(env.disk.clone(), &self.config.dir)?);
        let transport = Arc::new(GrpcTransport::new(local.clone(), address_book.clone(), self.config.members.clone()));
        let group = self.config.group_config(self.credentials.cluster, identity);
        let store = self.store.clone();
        let executor = self.executor.clone();
        let on_hint = self.on_hint.clone();
        let stopped = self.stopped.clone();
        let open = move || Ok(Group::open(group, &env, store, transport, executor, move |hint| on_hint(hint), stopped));
        Ok(run_blocking(open).await?.map(|group| (group, local, address_book)))
    }

    /// Creates the gRPC service, and starts the monitor task and, if the member is not yet a voter, the join task.
    fn serve(
        self,
        group: Group<E>,
        local: LocalMember,
        address_book: Arc<AddressBook>,
        identity: Identity,
    ) -> Member<E> {
        let Self { config, credentials, stopped, .. } = self;
        let authenticator = PeerAuthenticator::new(config.service, credentials, None);
        let tasks = TaskTracker::new();
        let connected_members = ConnectedMembers::default();
        let service = Service {
            local: local.clone(),
            authenticator,
            address_book: address_book.clone(),
            connected_members: connected_members.clone(),
            group: group.clone(),
            tasks: tasks.clone(),
            shutdown: stopped.clone(),
        };
        let service = MembersServer::new(service)
            .max_decoding_message_size(RPC_MESSAGE_MAX)
            .max_encoding_message_size(RPC_MESSAGE_MAX);
        let seeds = config.members.clone();
        let dir = config.dir.clone();
        let superseded = Arc::new(OnceLock::new());
        let monitor = Monitor {
            local: local.clone(),
            group: group.clone(),
            address_book,
            connected_members,
            seeds,
            dir,
            superseded: superseded.clone(),
        };
        tasks.spawn(monitor.run(stopped.clone()));
        if identity.joining {
            let join_task = JoinTask { local, seeds: config.members, dir: config.dir, identity };
            // The join makes progress only once the role serves this member's service, which happens shortly.
            tasks.spawn(stopped.run_until_cancelled_owned(join_task.run()));
        } else if config.start_mode == StartMode::Rejoin {
            let group = group.clone();
            tasks.spawn(stopped.run_until_cancelled_owned(async move {
                tokio::time::sleep(REJOIN_DELAY).await;
                // The requests of a member that is still a voter change nothing.
                if group.state().not_ready_reason().is_some() {
                    join::join(&local, &config.members).await;
                }
            }));
        }
        Member { group, service, tasks, superseded }
    }
}

/// The task that makes a new member a voter.
struct JoinTask {
    local: LocalMember,
    seeds: Vec<String>,
    dir: PathBuf,
    identity: Identity,
}

impl JoinTask {
    /// Joins the group, then records that in the identity file.
    async fn run(self) {
        let Self { local, seeds, dir, identity } = self;
        join::join(&local, &seeds).await;
        let env = local.env.clone();
        let cluster = local.credentials.cluster;
        let label = format!("{:?}", local.role).to_ascii_uppercase();
        let joined = Identity { joining: false, ..identity };
        let finish = move || {
            identity::save(&env, &dir, &label, cluster, &joined)?;
            // The member has caught up, so the quarantined files are no longer needed.
            corruption::remove_quarantined(&*env.disk, &dir)
                .map_err(|error| Error::internal(format!("failed to remove the quarantined files: {error}")))
        };
        if let Err(error) = run_blocking(finish).await {
            tracing::warn!(
                %error,
                "failed to record that this member has joined; the next start repeats the join request"
            );
        }
    }
}

/// Converts the reason why a member cannot start, and adds the next step if its files may be damaged.
fn startup_error(reason: StopReason) -> Error {
    let may_be_corruption = reason.may_be_corruption();
    let mut error = Error::from(reason);
    if may_be_corruption {
        error.message += &format!("; check the disk. If its data is damaged: {}", identity::REJOIN_ADVICE);
    }
    error
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| Error::internal(format!("a startup task was interrupted: {error}")))?
}
