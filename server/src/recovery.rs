//! The offline steps of `ozone recover` (docs/operations/recovery.md).
//!
//! Each has a `check`, which changes nothing, a description of its `effect`, and a `run` that returns the next steps.

use std::cmp::Ordering;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use ozone_common::env::Env;
use ozone_consensus::generation;
use ozone_consensus::network::{MemberConfig, recovery};
use ozone_rpc::Credentials;
use tokio::net::TcpStream;

use crate::certificates::Reseed;
use crate::{Error, Role, Settings, load_credentials};

const SCM: Role = Role::Scm(1);
/// How long another SCM may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const START: &str = "Start this host (`systemctl start ozone`).";

fn member_config(role: Role, settings: &Settings) -> MemberConfig {
    match role {
        Role::Scm(_) => ozone_scm::member_config(&settings.scm, settings.scm.advertised_address()),
        _ => ozone_om::member_config(&settings.om, settings.om.advertised_address()),
    }
}

fn failed(role: Role) -> impl Fn(ozone_common::Error) -> Error {
    move |error| Error::role(role.to_string(), error.message)
}

fn moved(aside: &Path) -> String {
    format!("The earlier files are in `{}`; delete them once the cluster is healthy.", aside.display())
}

/// The recovery of a lost quorum from this host's member.
pub struct Survivor<'a> {
    role: Role,
    settings: &'a Settings,
    env: &'a Env,
    credentials: Credentials,
    /// What the recovery changes.
    pub effect: String,
}

impl<'a> Survivor<'a> {
    /// Checks that this host's member of the OM or SCM group has a state, and that no member with a state is running.
    ///
    /// # Errors
    /// Returns [`Error::Role`] otherwise.
    pub async fn check(role: Role, settings: &'a Settings, env: &'a Env) -> Result<Self, Error> {
        let (config, credentials) = (member_config(role, settings), load_credentials(role, settings, None, env).await?);
        let applied = recovery::check_survivor(&config, &credentials, env).await.map_err(failed(role))?;
        let effect = format!(
            "This makes `{}`, which has at least the entries up to {applied}, the only member of the {role} group. \
             Changes that only other members have are lost",
            config.dir.display()
        );
        Ok(Self { role, settings, env, credentials, effect })
    }

    /// Makes the member the only voter. An SCM also adopts the datanodes' containers at its next start.
    ///
    /// # Errors
    /// Returns [`Error::Role`] if the member's files are corrupt or cannot be written.
    pub async fn run(self) -> Result<String, Error> {
        let Self { role, settings, env, credentials, .. } = self;
        recovery::recover(&member_config(role, settings), &credentials, env).await.map_err(failed(role))?;
        let check = match role {
            Role::Scm(_) => {
                ozone_scm::request_recovery(&settings.scm, &credentials, env).await.map_err(failed(role))?;
                "The SCM adopts any containers that it lacks; `ozone admin rollback status` shows its progress."
            }
            _ => {
                "Run `ozone admin rollback status`. If the OM is BEHIND, this member lacked the last changes, and \
                 `ozone admin rollback accept om` gives them up."
            }
        };
        Ok(format!(
            "Recovered the {role} group from this member.\n1. {START}\n2. {check}\n3. Members with an empty directory \
             join by themselves. On hosts that still have an old one, run `ozone recover rejoin {role}`."
        ))
    }
}

/// The creation of a new SCM group, which rebuilds its state from the other roles.
pub struct Rebuild<'a> {
    settings: &'a Settings,
    env: &'a Env,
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
        let config = member_config(SCM, settings);
        let has_files = recovery::has_files(&config, env).map_err(failed(SCM))?;
        let reseed = Reseed::plan(settings, env).map_err(failed(SCM))?;
        if reseed.is_some() {
            require_no_listener(&config).await?;
        } else {
            let credentials = load_credentials(SCM, settings, None, env).await?;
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
        Ok(Self { settings, env, reseed, effect })
    }

    /// Founds the group. An interrupted call can be repeated.
    ///
    /// # Errors
    /// Returns [`Error::Role`] if a file cannot be written.
    pub async fn run(self) -> Result<String, Error> {
        let Self { settings, env, reseed, .. } = self;
        let config = member_config(SCM, settings);
        let has_new_root = reseed.as_ref().is_some_and(Reseed::replaces_root);
        if let Some(reseed) = reseed {
            reseed.apply(&format!("before-recovery-{}", env.clock.now_ms())).map_err(failed(SCM))?;
        }
        let credentials = load_credentials(SCM, settings, None, env).await?;
        let aside = recovery::set_aside(&config, env).map_err(failed(SCM))?;
        generation::advance(env, &config.dir).map_err(failed(SCM))?;
        ozone_scm::init(&settings.scm, &credentials, env).map_err(failed(SCM))?;
        ozone_scm::request_recovery(&settings.scm, &credentials, env).await.map_err(failed(SCM))?;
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
}

impl<'a> Rejoin<'a> {
    /// Selects `role`, or else each manager of this host whose group was recovered or restored without it.
    ///
    /// # Errors
    /// Returns [`Error::Role`] if no member can be selected because it is running or its group has no leader elsewhere.
    pub async fn check(role: Option<Role>, settings: &Settings, env: &'a Env) -> Result<Self, Error> {
        let managers =
            || settings.roles().into_iter().filter(|role| matches!(role, Role::Om(_) | Role::Scm(_))).collect();
        let roles: Vec<Role> = role.map_or_else(managers, |role| vec![role]);
        let is_named = role.is_some();
        let examined = join_all(roles.iter().map(|role| reason_to_stay(*role, is_named, settings, env))).await;
        let (mut members, mut notes, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        for (role, examined) in roles.into_iter().zip(examined) {
            match examined {
                Ok(None) => members.push((role, member_config(role, settings))),
                Ok(Some(reason)) => notes.push(format!("{role}: {reason}")),
                Err(error) => errors.push(error),
            }
        }
        if members.is_empty() && !errors.is_empty() {
            return Err(errors.swap_remove(0));
        }
        notes.extend(errors.iter().map(ToString::to_string));
        let directories: Vec<String> =
            members.iter().map(|(_, config)| format!("`{}`", config.dir.display())).collect();
        let effect = (!members.is_empty()).then(|| {
            format!(
                "This moves the files in {} aside, and gives up any changes that only they have",
                directories.join(" and ")
            )
        });
        Ok(Self { env, members, notes, effect })
    }

    /// Moves the files aside. An interrupted call can be repeated.
    ///
    /// # Errors
    /// Returns [`Error::Role`] if a file cannot be moved.
    pub fn run(self) -> Result<String, Error> {
        let mut lines = Vec::new();
        for (role, config) in &self.members {
            lines.extend(recovery::set_aside(config, self.env).map_err(failed(*role))?.as_deref().map(moved));
        }
        lines.push(format!("{START} A manager that runs by its own command needs --bootstrap."));
        Ok(lines.join("\n"))
    }
}

/// Returns why this host's member keeps its files, if it does.
async fn reason_to_stay(role: Role, is_named: bool, settings: &Settings, env: &Env) -> Result<Option<String>, Error> {
    let config = member_config(role, settings);
    if !recovery::has_files(&config, env).map_err(failed(role))? {
        return Ok(Some("its data directory is empty, so it joins the group when it starts".to_owned()));
    }
    let credentials = load_credentials(role, settings, None, env).await?;
    let (address, order) = recovery::find_running_group(&config, &credentials, env).await.map_err(failed(role))?;
    Ok(match order {
        Ordering::Equal if !is_named => Some(format!("it already belongs to the group at {address}")),
        Ordering::Greater if !is_named => Some(format!(
            "it was recovered or restored, and the group at {address} has the abandoned state; start this host, and \
             run `ozone recover rejoin` on the others"
        )),
        _ => None,
    })
}
