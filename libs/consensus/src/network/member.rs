//! A role's member of its group, put together: whose folder it is, its ways to the others, its thread, and what it serves to them.
//!
//! A member whose files turn out to be damaged begins anew, as one that joins, where others of the group have everything.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ozone_common::env::{Disk, Env};
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::limits::RPC_MESSAGE_MAX;
use ozone_common::peer::{ClusterSecret, PeerRole};
use ozone_common::{Error, ErrorCode, Result};
use ozone_kvstore::{Table, TableOptions};
use ozone_proto::consensus::v1::members_server::MembersServer;
use ozone_rpc::session::hello::Doorkeeper;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::book::Book;
use super::init;
use super::join;
use super::monitor::Monitor;
use super::peers::{Me, Peers};
use super::present::Present;
use super::server::Service;
use crate::core::MemberId;
use crate::executor::Executor;
use crate::group::marks::Marks;
use crate::group::{Group, GroupConfig, Limits, OpenStore, StopReason, damage};
use crate::identity::{self, Identity};

/// What a start makes of an empty folder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Beginning {
    /// The first member of a new group, unless the settings name others: then nothing, since two groups of one cluster must never be. Those begin with
    /// [`crate::identity::found`].
    #[default]
    Alone,
    /// Only what its folder says: an empty one is refused, since its disk may not be mounted.
    Known,
    /// A new member of the group that is there.
    Join,
}

/// Whether a member that listens at the address of a setting can be reached there by others, which are told it.
///
/// # Errors
/// `InvalidArgument` where there are others, and it is that of every interface.
pub fn check_address(setting: &str, address: &str, members: &[String]) -> Result<()> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    if members.iter().any(|member| member != address) && ["0.0.0.0", "[::]", "*", ""].contains(&host) {
        let text = format!(
            "{setting}: the other members are told `{address}`, where nobody can be reached: name one address of this machine"
        );
        return Err(Error::invalid(text));
    }
    Ok(())
}

/// What a role says of its member.
pub struct MemberConfig {
    /// Such as `om`: for folders' identity, metrics, logs.
    pub name: &'static str,
    /// What proofs between members are bound to, such as `om.Members`.
    pub service: &'static str,
    /// The role.
    pub role: PeerRole,
    /// Its folder.
    pub folder: PathBuf,
    /// Where others reach it: `host:port`.
    pub address: String,
    /// Addresses of the group's members; its own may be among them.
    pub members: Vec<String>,
    /// See [`Beginning`].
    pub beginning: Beginning,
    /// The role's tables.
    pub tables: Vec<(Table, TableOptions)>,
    /// See [`GroupConfig::layout`].
    pub layout: u32,
    /// See [`GroupConfig::reserve_bytes`].
    pub reserve_bytes: u64,
}

impl MemberConfig {
    /// The group's part of it, for the member of that identity.
    pub fn group(&self, cluster: ClusterId, identity: &Identity) -> GroupConfig {
        GroupConfig {
            name: self.name,
            group: *cluster.as_bytes(),
            member: MemberId::of(identity.member),
            founder: identity.founder,
            folder: self.folder.clone(),
            tables: self.tables.clone(),
            layout: self.layout,
            reserve_bytes: self.reserve_bytes,
            limits: Limits::default(),
        }
    }

    /// As messages name the role.
    pub(super) fn label(&self) -> String {
        self.name.to_ascii_uppercase()
    }

    /// Returns how the member with this id presents itself to the others.
    pub(super) fn me(&self, member: ClientId, secret: &ClusterSecret, env: &Env) -> Me {
        let Self { service, role, address, layout, .. } = self;
        let (secret, env) = (secret.clone(), env.clone());
        Me { service, role: *role, member, address: address.clone(), layout: *layout, secret, env }
    }

    /// Whether the settings name members besides this one.
    fn has_others(&self) -> bool {
        self.members.iter().any(|address| *address != self.address)
    }
}

/// A member that runs.
pub struct Member<E: Executor> {
    /// Its handle.
    pub group: Group<E>,
    /// What it serves; to be added to the role's server.
    pub service: MembersServer<Service<E>>,
    tasks: TaskTracker,
}

impl<E: Executor + Clone> Member<E> {
    /// Opens the member of `config.folder`, made where that is absent or empty, and starts its thread. Needs a tokio runtime.
    ///
    /// # Errors
    /// One line: another's folder, damage that no other member can make good, a group that cannot be found. Nothing was changed then.
    pub async fn open(
        config: MemberConfig,
        secret: ClusterSecret,
        env: &Env,
        store: Arc<dyn OpenStore>,
        executor: E,
        on_hint: impl Fn(E::Hint) + Send + Sync + 'static,
        stopped: CancellationToken,
    ) -> Result<Self> {
        Self::open_on(None, config, secret, env, store, executor, on_hint, stopped).await
    }

    /// Opens the member as [`Member::open`] does. While it has no group, it answers other members on `listener`, the
    /// role's port, which they need in order to found the group.
    ///
    /// # Errors
    /// As [`Member::open`].
    pub async fn open_on(
        listener: Option<&TcpListener>,
        config: MemberConfig,
        secret: ClusterSecret,
        env: &Env,
        store: Arc<dyn OpenStore>,
        executor: E,
        on_hint: impl Fn(E::Hint) + Send + Sync + 'static,
        stopped: CancellationToken,
    ) -> Result<Self> {
        let (label, on_hint) = (config.label(), Arc::new(on_hint));
        let parts = Parts { config, secret, env: env.clone(), store, executor, on_hint, stopped };
        let mut identity = parts.identify(listener).await?;
        if let Some(found) = parts.damage().await? {
            identity = parts.begin_anew(&found).await?;
        }
        let opened = match parts.open(&identity).await? {
            Err(reason) if reason.is_damage() && parts.config.has_others() => {
                identity = parts.begin_anew(&reason.to_string()).await?;
                parts.open(&identity).await?
            }
            opened => opened,
        };
        let (group, me, book) = opened.map_err(|reason| Error::from(reason).context(&label))?;
        Ok(parts.serve(group, me, book, identity))
    }
}

impl<E: Executor> Member<E> {
    /// What ends the member once nothing else uses it: waits for its tasks, then closes the group. `stopped` must have been cancelled.
    pub fn close(&self) -> impl Future<Output = Result<()>> + Send + use<E> {
        let (group, tasks) = (self.group.clone(), self.tasks.clone());
        async move {
            tasks.close();
            tasks.wait().await;
            group.close().await
        }
    }
}

/// What a member is opened from; more than once where its files are damaged.
struct Parts<E: Executor, H> {
    config: MemberConfig,
    secret: ClusterSecret,
    env: Env,
    store: Arc<dyn OpenStore>,
    executor: E,
    on_hint: Arc<H>,
    stopped: CancellationToken,
}

impl<E: Executor + Clone, H: Fn(E::Hint) + Send + Sync + 'static> Parts<E, H> {
    /// Works on the folder, on a thread that may block.
    async fn on_folder<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Env, &Path, &str, ClusterId) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (env, folder, role) = (self.env.clone(), self.config.folder.clone(), self.config.label());
        let cluster = self.secret.cluster;
        run(move || work(&env, &folder, &role, cluster)).await
    }

    /// Works on what is noted about damage.
    async fn on_damage<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T> {
        self.on_folder(move |env, folder, role, _| {
            work(&*env.disk, folder)
                .map_err(|error| Error::invalid(format!("{role} folder `{}`: {error}", folder.display())))
        })
        .await
    }

    fn me(&self, member: ClientId) -> Me {
        self.config.me(member, &self.secret, &self.env)
    }

    /// Whose folder it is; makes it somebody's where it is nobody's.
    async fn identify(&self, listener: Option<&TcpListener>) -> Result<Identity> {
        if let Some(identity) = self.on_folder(identity::load).await? {
            return Ok(identity);
        }
        let may_found = self.on_folder(|env, folder, _, _| Ok(identity::may_found(env, folder))).await?;
        if may_found || self.config.beginning == Beginning::Join {
            let me = self.me(ClientId::random(&*self.env.rng));
            let negotiation = init::negotiate(&me, &self.config, may_found, listener);
            let stopped = || Error::new(ErrorCode::ShuttingDown, "stopped while waiting for the other members");
            return match self.stopped.run_until_cancelled(negotiation).await.ok_or_else(stopped)?? {
                None => self.on_folder(identity::found).await,
                Some(founder) => self.new_member(founder).await,
            };
        }
        if self.config.has_others() || self.config.beginning == Beginning::Known {
            return Err(Error::invalid(format!(
                "{} folder `{}` is empty: is its disk mounted? A member that lost its disk starts with --bootstrap where others are left; the members of a new cluster are prepared with --init",
                self.config.label(),
                self.config.folder.display()
            )));
        }
        self.on_folder(identity::found).await
    }

    /// Makes the folder that of a new member, which has yet to join.
    async fn new_member(&self, founder: MemberId) -> Result<Identity> {
        let member = ClientId::random(&*self.env.rng);
        let identity = Identity { member, founder, joining: true };
        let saved = identity.clone();
        self.on_folder(move |env, folder, role, cluster| identity::save(env, folder, role, cluster, &saved)).await?;
        Ok(identity)
    }

    /// What the last run found damaged, where others can make it good.
    async fn damage(&self) -> Result<Option<String>> {
        let found = self.on_damage(damage::noted).await?;
        if let Some(found) = &found
            && !self.config.has_others()
        {
            tracing::warn!(
                found,
                "the files were found damaged, and the settings name nobody who has others: going on with what reads"
            );
            self.on_damage(damage::forget_note).await?;
            return Ok(None);
        }
        Ok(found)
    }

    /// Sets damaged files aside and makes the folder that of a new member: one that may have lost acknowledged entries or its vote must not be the old one.
    async fn begin_anew(&self, found: &str) -> Result<Identity> {
        let label = self.config.label();
        tracing::warn!(found, "the {label}'s files are damaged; beginning anew from the others of the group");
        let found = found.to_owned();
        let text = found.clone();
        // ORDER: noted first and forgotten last, so that a start after a crash does the rest.
        self.on_damage(move |disk, folder| damage::note(disk, folder, &text)).await?;
        let nobody = |error: Error| {
            let name = self.config.name;
            let next = format!("start the other members, or run `ozone {name} --recover` on one with intact files");
            Error::new(error.code, format!("{found}; to begin anew from the others: {}; {next}", error.message))
        };
        // Even damaged files are not given up for members that have less.
        let committed = self.on_damage(Marks::read).await?.highest();
        let me = self.me(ClientId::random(&*self.env.rng));
        let founder = join::founder(&me, &self.config.members, committed).await.map_err(nobody)?;
        self.on_damage(damage::set_aside).await?;
        let identity = self.new_member(founder).await?;
        self.on_damage(damage::forget_note).await?;
        Ok(identity)
    }

    /// Opens the group's files as that member's, and starts its thread.
    async fn open(&self, identity: &Identity) -> Result<Result<(Group<E>, Me, Arc<Book>), StopReason>> {
        let me = self.me(identity.member);
        let book = Arc::new(Book::open(self.env.disk.clone(), &self.config.folder)?);
        let peers = Arc::new(Peers::new(me.clone(), book.clone(), self.config.members.clone()));
        let group = self.config.group(self.secret.cluster, identity);
        let (env, store, executor) = (self.env.clone(), self.store.clone(), self.executor.clone());
        let (on_hint, ended) = (self.on_hint.clone(), self.stopped.clone());
        let open = move || Ok(Group::open(group, &env, store, peers, executor, move |hint| on_hint(hint), ended));
        Ok(run(open).await?.map(|group| (group, me, book)))
    }

    /// What the others are served, and, where it does not vote yet, the way there.
    fn serve(self, group: Group<E>, me: Me, book: Arc<Book>, identity: Identity) -> Member<E> {
        let Self { config, secret, stopped, .. } = self;
        let (door, tasks) = (Doorkeeper::new(config.service, secret, false), TaskTracker::new());
        let service = Service {
            me: me.clone(),
            door,
            book,
            present: Present::default(),
            group: group.clone(),
            tasks: tasks.clone(),
            shutdown: stopped.clone(),
        };
        let service = MembersServer::new(service)
            .max_decoding_message_size(RPC_MESSAGE_MAX)
            .max_encoding_message_size(RPC_MESSAGE_MAX);
        let (seeds, folder) = (config.members.clone(), config.folder.clone());
        tasks.spawn(Monitor { me: me.clone(), group: group.clone(), seeds, folder }.run(stopped.clone()));
        if identity.joining {
            let joining = Joining { me, seeds: config.members, folder: config.folder, identity };
            // The others answer it only once this member serves, which is soon.
            tasks.spawn(stopped.run_until_cancelled_owned(joining.run()));
        }
        Member { group, service, tasks }
    }
}

/// A member that does not vote yet.
struct Joining {
    me: Me,
    seeds: Vec<String>,
    folder: PathBuf,
    identity: Identity,
}

impl Joining {
    /// Asks until it does, and writes that down.
    async fn run(self) {
        let Self { me, seeds, folder, identity } = self;
        join::join(&me, &seeds).await;
        let (env, cluster) = (me.env.clone(), me.secret.cluster);
        let label = format!("{:?}", me.role).to_ascii_uppercase();
        let joined = Identity { joining: false, ..identity };
        let settle = move || {
            identity::save(&env, &folder, &label, cluster, &joined)?;
            // It has everything again.
            damage::forget(&*env.disk, &folder)
                .map_err(|error| Error::internal(format!("remove what was set aside: {error}")))
        };
        if let Err(error) = run(settle).await {
            tracing::warn!(%error, "that this member has joined could not be written down; the next start asks again");
        }
    }
}

async fn run<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Error::internal(format!("a start was interrupted: {error}")))?
}
