//! The offline steps of `ozone recover` (docs/operations/recovery.md).
//!
//! Each has a `check`, which changes nothing, a description of its `effect`, and a `run`.

use std::cmp::Ordering;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use ozone_common::env::Env;
use ozone_consensus::generation;
use ozone_consensus::network::{MemberConfig, recovery};
use ozone_rpc::Credentials;
use ozone_rpc::pki::JoinToken;
use tokio::net::TcpStream;

use crate::certificates::Reseed;
use crate::known_managers::add_learned_members;
use crate::{Error, Role, Settings, load_credentials};

const SCM: Role = Role::Scm(1);
/// How long another SCM may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const START: &str = "Start this host (`systemctl start ozone`).";

/// Returns the configuration of one of this host's members, with all members that the host knows of.
pub(crate) fn member_config(role: Role, settings: &Settings, env: &Env) -> MemberConfig {
    let mut own = settings.for_role(role);
    add_learned_members(role, &mut own, env);
    match role {
        Role::Scm(_) => ozone_scm::member_config(&own.scm, own.scm.advertised_address()),
        _ => ozone_om::member_config(&own.om, own.om.advertised_address()),
    }
}

/// Returns this host's members of the group of `role` whose disks are available.
///
/// # Errors
/// Fails if there is none.
pub(crate) fn live_members(role: Role, settings: &Settings, env: &Env) -> Result<Vec<Role>, Error> {
    let mut members = settings.instances(role.with_number(1));
    members.retain(|member| settings.is_on_live_disk(*member, env));
    match members.is_empty() {
        true => Err(Error::role(role.command(), "no metadata disk of this host is mounted and working")),
        false => Ok(members),
    }
}

/// Returns the configurations of this host's other members of the group of `role` that have files.
pub(crate) fn siblings(role: Role, settings: &Settings, env: &Env) -> Result<Vec<MemberConfig>, Error> {
    let mut configs = Vec::new();
    for other in live_members(role, settings, env)?.into_iter().filter(|other| *other != role) {
        let config = member_config(other, settings, env);
        configs.extend(recovery::has_files(&config, env).map_err(failed(other))?.then_some(config));
    }
    Ok(configs)
}

async fn credentials_of(role: Role, settings: &Settings, env: &Env) -> Result<Credentials, Error> {
    load_credentials(role, &settings.for_role(role), None, env).await
}

fn failed(role: Role) -> impl Fn(ozone_common::Error) -> Error {
    move |error| Error::role(role.to_string(), error.message)
}

fn moved(aside: &Path) -> String {
    format!("The earlier files are in `{}`; delete them once the cluster is healthy.", aside.display())
}

/// How the other managers join a recovered or restored host.
pub struct Rejoining {
    /// Their names.
    pub hosts: Vec<String>,
    /// The address of this host's SCM.
    pub address: String,
    /// A token for all of them.
    pub token: JoinToken,
}

impl Rejoining {
    /// Creates a token in the stopped `scm`, which must be its group's only voter. `members` are the group's earlier
    /// addresses. Returns `None` if the cluster has no other managers, or if they cannot use `ozone join`.
    pub(crate) async fn invite(
        scm: Role,
        members: &[String],
        settings: &Settings,
        env: &Env,
    ) -> Result<Option<Self>, Error> {
        if settings.cluster.managers.is_empty() || !settings.uses_certificates() {
            return Ok(None);
        }
        let mut config = settings.for_role(scm).scm;
        let (credentials, agent) = crate::start::load(scm, &settings.for_role(scm), None, env).await?;
        config.seed = agent.and_then(|agent| agent.trust().seed.clone());
        let invited = ozone_scm::invite_managers(&config, members, &credentials, env).await.map_err(failed(scm))?;
        Ok(invited.map(|(hosts, token)| Self { hosts, address: config.advertised_address(), token }))
    }
}

/// The member from which a group is recovered.
struct Survivor {
    role: Role,
    config: MemberConfig,
    credentials: Credentials,
    progress: recovery::Progress,
}

impl Survivor {
    /// Returns the one of this host's members of a group that has the latest entry. Adds the others' errors to `notes`.
    async fn select(group: Role, settings: &Settings, env: &Env, notes: &mut Vec<String>) -> Result<Self, Error> {
        let members = live_members(group, settings, env)?;
        let mut found = Vec::new();
        let mut errors = Vec::new();
        for &role in &members {
            let config = member_config(role, settings, env);
            // The member of a replaced disk has neither files nor credentials.
            if members.len() > 1 && !recovery::has_files(&config, env).map_err(failed(role))? {
                errors.push(Error::role(role.to_string(), format!("`{}` is empty", config.dir.display())));
                continue;
            }
            let examined = credentials_of(role, settings, env).await.and_then(|credentials| {
                let progress = recovery::progress(&config, &credentials, env).map_err(failed(role))?;
                Ok(Self { role, config, credentials, progress })
            });
            match examined {
                Ok(survivor) => found.push(survivor),
                Err(error) => errors.push(error),
            }
        }
        // Among equals, the first pair wins, because it has the usual ports.
        let Some(latest) = found.into_iter().rev().max_by_key(|survivor| survivor.progress) else {
            return Err(errors.swap_remove(0));
        };
        notes.extend(errors.iter().map(ToString::to_string));
        Ok(latest)
    }
}

/// The recovery of lost quorums from this host's members.
pub struct Recovery<'a> {
    settings: &'a Settings,
    env: &'a Env,
    /// Each with the other members of its group on this host.
    survivors: Vec<(Survivor, Vec<MemberConfig>)>,
    /// Which groups and members are not used, and why.
    pub notes: Vec<String>,
    /// What the recovery changes.
    pub effect: String,
}

impl<'a> Recovery<'a> {
    /// Selects the group of `role`, or else each group that has no leader on another host. Checks that this host has a
    /// state of each, and that no member with a state is running.
    ///
    /// # Errors
    /// Returns [`Error::Role`] otherwise, and [`Error::Host`] if there is nothing to recover.
    pub async fn check(role: Option<Role>, settings: &'a Settings, env: &'a Env) -> Result<Self, Error> {
        let hosted = || [Role::Om(1), SCM].into_iter().filter(|group| settings.roles().contains(group)).collect();
        let mut survivors = Vec::new();
        let mut notes = Vec::new();
        let mut effects = Vec::new();
        for group in role.map_or_else(hosted, |role| vec![role]) {
            let survivor = Survivor::select(group, settings, env, &mut notes).await?;
            let Survivor { config, credentials, progress, .. } = &survivor;
            if role.is_none()
                && let Some(address) = recovery::find_leader(config, credentials, env).await.map_err(failed(group))?
            {
                notes.push(format!("{group}: the member at {address} has a leader, so the group needs no recovery"));
                continue;
            }
            recovery::require_stopped_group(config, credentials, env).await.map_err(failed(group))?;
            let directory = config.dir.display();
            let last = progress.last;
            effects.push(format!("`{directory}`, whose last entry is {last}, the only member of the {group} group"));
            let others = siblings(survivor.role, settings, env)?;
            survivors.push((survivor, others));
        }
        if survivors.is_empty() {
            let cause = if notes.is_empty() { "this host is not a manager".to_owned() } else { notes.join("; ") };
            return Err(Error::Host(format!("nothing to recover: {cause}")));
        }
        let effect = format!("This makes {}. Changes that only other members have are lost", effects.join(", and "));
        Ok(Self { settings, env, survivors, notes, effect })
    }

    /// Returns the recovered groups, as `om` and `scm`.
    pub fn groups(&self) -> Vec<&'static str> {
        self.survivors.iter().map(|(survivor, _)| survivor.role.command()).collect()
    }

    /// Makes each survivor the only voter, and empties this host's other members. An SCM also adopts the datanodes'
    /// containers at its next start. An interrupted call can be repeated.
    ///
    /// # Errors
    /// Returns [`Error::Role`] if a member's files are corrupt or cannot be written.
    pub async fn run(self) -> Result<Option<Rejoining>, Error> {
        let settings = self.settings;
        let env = self.env;
        let mut rejoining = None;
        for (Survivor { role, config, credentials, .. }, others) in self.survivors {
            let members = recovery::known_members(&config, env).map_err(failed(role))?;
            // ORDER: the new generation comes first, so that a repeated call selects the same member.
            recovery::recover(&config, &credentials, env).await.map_err(failed(role))?;
            for other in &others {
                recovery::set_aside(other, env).map_err(failed(role))?;
            }
            if let Role::Scm(_) = role {
                let scm = settings.for_role(role).scm;
                ozone_scm::request_recovery(&scm, &credentials, env).await.map_err(failed(role))?;
                rejoining = Rejoining::invite(role, &members, settings, env).await?;
            }
        }
        Ok(rejoining)
    }
}

/// The creation of a new SCM group, which rebuilds its state from the other roles.
pub struct Rebuild<'a> {
    settings: &'a Settings,
    env: &'a Env,
    /// The SCM that founds the group.
    scm: Role,
    reseed: Option<Reseed<'a>>,
    /// What the rebuild changes.
    pub effect: String,
}

impl<'a> Rebuild<'a> {
    /// Checks that no SCM with a state is running, and that this host has the cluster's keys.
    ///
    /// # Errors
    /// Returns [`Error::Role`] otherwise.
    pub async fn check(settings: &'a Settings, env: &'a Env) -> Result<Self, Error> {
        let scm = live_members(SCM, settings, env)?[0];
        let config = member_config(scm, settings, env);
        let has_files = recovery::has_files(&config, env).map_err(failed(SCM))?;
        let has_files = has_files || !siblings(scm, settings, env)?.is_empty();
        let reseed = Reseed::plan(scm, settings, env).map_err(failed(SCM))?;
        if reseed.is_some() {
            require_no_listener(&config).await?;
        } else {
            let credentials = credentials_of(scm, settings, env).await?;
            recovery::require_stopped_group(&config, &credentials, env).await.map_err(failed(SCM))?;
        }
        let mut effect = format!(
            "This founds a new SCM group in `{}`. Any SCM state that still exists on other hosts is abandoned, with \
             its join tokens and its decommissioning and maintenance requests",
            config.dir.display()
        );
        if has_files {
            effect += ". The directory's files are moved aside; if they are intact, use `ozone recover scm` instead";
        }
        if reseed.as_ref().is_some_and(Reseed::replaces_root) {
            effect += ". This host lacks the root's key, so the cluster gets a NEW ROOT CERTIFICATE: every other host \
                       must join again, and every admin and client needs new files. To keep the root, rebuild on a \
                       host that has its SCM's certificate directory, or run `ozone restore --only scm`";
        }
        Ok(Self { settings, env, scm, reseed, effect })
    }

    /// Founds the group. An interrupted call can be repeated.
    ///
    /// # Errors
    /// Returns [`Error::Role`] if a file cannot be written.
    pub async fn run(self) -> Result<String, Error> {
        let Self { settings, env, scm, reseed, .. } = self;
        let config = member_config(scm, settings, env);
        let own = settings.for_role(scm).scm;
        let has_new_root = reseed.as_ref().is_some_and(Reseed::replaces_root);
        if let Some(reseed) = reseed {
            reseed.apply(&format!("before-recovery-{}", env.clock.now_ms())).map_err(failed(SCM))?;
        }
        let credentials = credentials_of(scm, settings, env).await?;
        for other in siblings(scm, settings, env)? {
            recovery::set_aside(&other, env).map_err(failed(SCM))?;
        }
        let aside = recovery::set_aside(&config, env).map_err(failed(SCM))?;
        generation::advance(env, &config.dir).map_err(failed(SCM))?;
        ozone_scm::init(&own, &credentials, env).map_err(failed(SCM))?;
        ozone_scm::request_recovery(&own, &credentials, env).await.map_err(failed(SCM))?;
        let others = match has_new_root {
            true => {
                "On every other host, stop the roles, run the command that `ozone admin token create --role manager` \
                 (or `--role host`) prints here, and start them. Give clients the new `ca.pem`."
            }
            false => "Start the other hosts. SCMs with an empty directory join by themselves.",
        };
        let steps = format!(
            "Founded a new SCM group.\n1. {START}\n2. {others}\n3. Once `ozone admin rollback status` shows the SCM \
             as current, run `ozone admin fsck --repair`, which frees the blocks of lost deletes."
        );
        Ok([Some(steps), aside.as_deref().map(moved)].into_iter().flatten().collect::<Vec<_>>().join("\n"))
    }
}

/// Fails if anything accepts connections at another SCM's address. Without credentials, its state cannot be queried.
async fn require_no_listener(config: &MemberConfig) -> Result<(), Error> {
    for address in config.members.iter().filter(|address| **address != config.address) {
        if matches!(tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_))) {
            let text = format!(
                "an SCM is running at {address}, so the cluster's keys are not lost; rebuild on that host, or give this \
                 host a new certificate with `ozone join`"
            );
            return Err(Error::role(SCM.to_string(), text));
        }
    }
    Ok(())
}

/// Empties the data directories of this host's managers, so that they join a recovered or restored group.
pub struct Rejoin<'a> {
    env: &'a Env,
    members: Vec<(Role, MemberConfig)>,
    /// Why the other managers of this host are left alone.
    pub notes: Vec<String>,
    /// What is moved, or `None` if there is nothing to do.
    pub effect: Option<String>,
    /// Whether the files may have changes that their group lacks. Those of a removed member have none.
    pub may_lose_changes: bool,
}

/// How a stopped member relates to its group.
enum Standing {
    /// It keeps its files, for this reason.
    Stays(String),
    /// The group continues another history, or the admin has named the member.
    Abandoned,
    /// The group has removed it.
    Removed,
}

impl<'a> Rejoin<'a> {
    /// Selects the members of the group of `role`, or else each manager of this host whose group has removed it, or was
    /// recovered or restored without it.
    ///
    /// # Errors
    /// Returns [`Error::Role`] if no member can be selected because it is running or its group has no leader elsewhere.
    pub async fn check(role: Option<Role>, settings: &Settings, env: &'a Env) -> Result<Self, Error> {
        let is_live_manager = |role: &Role| role.is_manager() && settings.is_on_live_disk(*role, env);
        let roles: Vec<Role> = match role {
            Some(role) => live_members(role, settings, env)?,
            None => settings.roles().into_iter().filter(is_live_manager).collect(),
        };
        let examined = join_all(roles.iter().map(|member| standing(*member, role.is_some(), settings, env))).await;
        let mut members = Vec::new();
        let mut notes = Vec::new();
        let mut errors = Vec::new();
        let mut may_lose_changes = false;
        for (role, examined) in roles.into_iter().zip(examined) {
            may_lose_changes |= matches!(examined, Ok(Standing::Abandoned));
            match examined {
                Ok(Standing::Stays(reason)) => notes.push(format!("{role}: {reason}")),
                Ok(_) => members.push((role, member_config(role, settings, env))),
                Err(error) => errors.push(error),
            }
        }
        if members.is_empty() && !errors.is_empty() {
            return Err(errors.swap_remove(0));
        }
        notes.extend(errors.iter().map(ToString::to_string));
        let directories: Vec<String> =
            members.iter().map(|(_, config)| format!("`{}`", config.dir.display())).collect();
        let reason = match may_lose_changes {
            true => "and gives up any changes that only they have",
            false => "because their groups have removed these members",
        };
        let effect = (!members.is_empty())
            .then(|| format!("This moves the files in {} aside, {reason}", directories.join(" and ")));
        Ok(Self { env, members, notes, effect, may_lose_changes })
    }

    /// Moves the files aside, and returns a line for each new directory. An interrupted call can be repeated.
    ///
    /// # Errors
    /// Returns [`Error::Role`] if a file cannot be moved.
    pub fn run(self) -> Result<Vec<String>, Error> {
        let mut lines = Vec::new();
        for (role, config) in &self.members {
            lines.extend(recovery::set_aside(config, self.env).map_err(failed(*role))?.as_deref().map(moved));
        }
        Ok(lines)
    }
}

async fn standing(role: Role, is_named: bool, settings: &Settings, env: &Env) -> Result<Standing, Error> {
    let config = member_config(role, settings, env);
    if !recovery::has_files(&config, env).map_err(failed(role))? {
        return Ok(Standing::Stays("its data directory is empty, so it joins the group when it starts".to_owned()));
    }
    // A metadata disk may return after the recovery of its own host.
    for sibling in siblings(role, settings, env)? {
        let generation = |config: &MemberConfig| generation::load(env, &config.dir).map_err(failed(role));
        match generation(&config)?.cmp(&generation(&sibling)?) {
            Ordering::Less => return Ok(Standing::Abandoned),
            Ordering::Greater => return Ok(Standing::Stays("it has this host's latest state".to_owned())),
            Ordering::Equal => {}
        }
    }
    let credentials = credentials_of(role, settings, env).await?;
    let (address, order) = recovery::find_running_group(&config, &credentials, env).await.map_err(failed(role))?;
    Ok(match order {
        Ordering::Equal if !is_named => {
            match recovery::was_removed(&config, &address, &credentials, env).await.map_err(failed(role))? {
                true => Standing::Removed,
                false => Standing::Stays(format!("it already belongs to the group at {address}")),
            }
        }
        Ordering::Greater if !is_named => Standing::Stays(format!(
            "it was recovered or restored, and the group at {address} has the abandoned state; start this host, and \
             run `ozone recover rejoin` on the others"
        )),
        _ => Standing::Abandoned,
    })
}
