//! The offline steps that recover a group after it has lost its quorum (docs/operations/recovery.md).

use std::cmp::Ordering;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use ozone_common::env::Env;
use ozone_common::id::ClientId;
use ozone_common::{Error, ErrorCode, Result};
use ozone_rpc::Credentials;
use ozone_rpc::address::host_of;
use tokio::time::Instant;

use super::address_book::AddressBook;
use super::init::{PeerState, joinable_group, probe_all};
use super::join::{self, Lineage, RETRY_DELAY};
use super::member::MemberConfig;
use super::peers::LocalMember;
use crate::core::{EntryId, MemberId};
use crate::generation;
use crate::group::corruption;
use crate::group::recover::{last_entry, make_sole_voter};
use crate::identity::{self, ASIDE_PREFIX, Identity, is_leftover};

/// LIMIT: how long [`find_running_group`] waits for a leader.
const LEADER_WAIT: Duration = Duration::from_secs(15);
/// The directory into which files are being moved. It gets its final name once it has all of them.
const PARTIAL: &str = "before-recovery-partial";

fn refusal(config: &MemberConfig, reason: &dyn std::fmt::Display) -> Error {
    Error::invalid(format!("{} data directory `{}`: {reason}", config.label(), config.dir.display()))
}

fn require_unused(config: &MemberConfig, env: &Env) -> Result<()> {
    env.disk.lock(&config.dir).map(drop).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => refusal(config, &"is in use; stop this member first"),
        _ => refusal(config, &error),
    })
}

/// Returns a member that only probes. Its peers store its random ID, so a command must use only one.
fn prober(config: &MemberConfig, credentials: &Credentials, env: &Env) -> LocalMember {
    config.local_member(ClientId::random(&*env.rng), credentials, env)
}

/// Returns the configured members, followed by the others whose addresses the member has stored.
///
/// # Errors
/// Fails if the stored addresses cannot be read.
pub fn known_members(config: &MemberConfig, env: &Env) -> Result<Vec<String>> {
    Ok(AddressBook::open(env.disk.clone(), &config.dir)?.with_seeds(&config.members))
}

/// Gives the members that a stopped member knows under one of its host's `earlier` names the present name.
///
/// # Errors
/// Fails if the stored addresses cannot be read.
pub fn follow_renamed_host(config: &MemberConfig, earlier: &[String], env: &Env) -> Result<()> {
    AddressBook::open(env.disk.clone(), &config.dir)?.rename_host(earlier, host_of(&config.address));
    Ok(())
}

async fn probe(config: &MemberConfig, local: &LocalMember, env: &Env) -> Result<Vec<(String, PeerState)>> {
    probe_all(local, &known_members(config, env)?, join::is_refusal).await
}

/// Checks that no other configured member is running as a voter. Members that are still joining do not count.
///
/// # Errors
/// Fails if one is, or if a member rejects the credentials.
pub async fn require_stopped_group(config: &MemberConfig, credentials: &Credentials, env: &Env) -> Result<()> {
    let states = probe(config, &prober(config, credentials, env), env).await?;
    if let Some((address, _)) = joinable_group(&states) {
        return Err(Error::invalid(format!(
            "the member at {address} is running and has a leader, so the {} group needs no recovery; to join it, run \
             `ozone recover rejoin {}`",
            config.label(),
            config.name
        )));
    }
    match states.iter().find(|(_, state)| matches!(state, PeerState::InGroup { is_voter: true, .. })) {
        Some((address, _)) => Err(Error::invalid(format!(
            "the member at {address} is running; stop all members of the {} group that have data first",
            config.label()
        ))),
        None => Ok(()),
    }
}

/// Returns the address of another configured member that has a leader, if one responds now.
///
/// # Errors
/// Fails if a member rejects the credentials.
pub async fn find_leader(config: &MemberConfig, credentials: &Credentials, env: &Env) -> Result<Option<String>> {
    let states = probe(config, &prober(config, credentials, env), env).await?;
    Ok(joinable_group(&states).map(|(address, _)| address.to_owned()))
}

/// How far a stopped member's state has advanced. The greatest value among members marks the one to recover from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Progress {
    generation: u64,
    is_intact: bool,
    /// The last entry of the log.
    pub last: EntryId,
}

/// Reads the progress of a stopped member without changing its files.
///
/// # Errors
/// Fails if the directory is empty, in use or unreadable.
pub fn progress(config: &MemberConfig, credentials: &Credentials, env: &Env) -> Result<Progress> {
    load_survivor(config, credentials, env)?;
    require_unused(config, env)?;
    let marker = corruption::read_marker(&*env.disk, &config.dir).map_err(|error| refusal(config, &error))?;
    let last = last_entry(env, &config.dir).map_err(|error| refusal(config, &error))?;
    Ok(Progress { generation: generation::load(env, &config.dir)?, is_intact: marker.is_none(), last })
}

fn load_survivor(config: &MemberConfig, credentials: &Credentials, env: &Env) -> Result<Identity> {
    let identity = identity::load(env, &config.dir, &config.label(), credentials.cluster)?;
    identity.ok_or_else(|| refusal(config, &"the directory is empty; recover on a member that still has its data"))
}

/// Makes a stopped member the only voter of its group, and returns a message that tells the admin what to do next.
///
/// # Errors
/// Fails if a configured member is running, the directory is empty or in use, or the log is corrupt.
pub async fn recover(config: &MemberConfig, credentials: &Credentials, env: &Env) -> Result<String> {
    let identity = load_survivor(config, credentials, env)?;
    require_unused(config, env)?;
    require_stopped_group(config, credentials, env).await?;
    let last = make_sole_voter(&config.group_config(credentials.cluster, &identity), env)?;
    identity::save(env, &config.dir, &config.label(), credentials.cluster, &Identity { joining: false, ..identity })?;
    let address_book = AddressBook::open(env.disk.clone(), &config.dir)?;
    address_book.forget(&address_book.members());
    Ok(format!(
        "this member is now the only voter, with the entries up to {last}; start it, then move the other members' \
         directories away and start them with --bootstrap"
    ))
}

/// Returns the address of another configured member that has a leader, and how the generation in `config.dir` compares
/// with that member's. A directory whose files are being moved aside counts as older.
///
/// # Errors
/// Fails if there is no such member within 15 s.
pub async fn find_running_group(
    config: &MemberConfig,
    credentials: &Credentials,
    env: &Env,
) -> Result<(String, Ordering)> {
    let local = prober(config, credentials, env);
    let deadline = Instant::now() + LEADER_WAIT;
    loop {
        let states = probe(config, &local, env).await?;
        if let Some((address, group)) = joinable_group(&states) {
            let exists = |name: &str| env.disk.exists(&config.dir.join(name));
            let is_moving = exists(PARTIAL) && !exists(&config.label());
            let order = match is_moving {
                true => Ordering::Less,
                false => generation::load(env, &config.dir)?.cmp(&group.generation),
            };
            return Ok((address.to_owned(), order));
        }
        if states.is_empty() || Instant::now() >= deadline {
            let text = format!(
                "no other member of the {} group has a leader, so `{}` may hold its only state and was not changed; \
                 start the recovered or restored member first",
                config.label(),
                config.dir.display()
            );
            return Err(Error::new(ErrorCode::Unavailable, text));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns whether the leader of the group at `address` has removed the stopped member in `config.dir`, which must be of
/// that group's generation.
///
/// # Errors
/// Fails if the leader does not respond, or if the member's identity is unreadable.
pub async fn was_removed(config: &MemberConfig, address: &str, credentials: &Credentials, env: &Env) -> Result<bool> {
    let Some(identity) = identity::load(env, &config.dir, &config.label(), credentials.cluster)? else {
        return Ok(false);
    };
    let local = prober(config, credentials, env);
    // A follower's view of the membership may be outdated.
    let members = join::describe(&local, address).await?.members;
    let Some(leader) = members.iter().find(|member| member.leader) else { return Ok(false) };
    let group = join::describe(&local, &leader.address).await?;
    let is_from_leader = group.members.iter().any(|member| member.leader && member.id == group.responder);
    let is_listed = group.members.iter().any(|member| member.id == MemberId::from_identity(identity.member).0);
    Ok(is_from_leader && group.founder == identity.founder.0 && !identity.joining && !is_listed)
}

/// Returns the latest generation among the running members, if it is later than the one in `config.dir`.
pub(super) async fn find_later_generation(config: &MemberConfig, local: &LocalMember) -> Result<Option<Lineage>> {
    let own = generation::load(&local.env, &config.dir)?;
    // The join task reports rejected credentials, and retries.
    let states = probe_all(local, &config.members, |_| false).await?;
    let groups = states.into_iter().filter_map(|(_, state)| match state {
        PeerState::InGroup { group, .. } if group.generation > own => Some(group),
        _ => None,
    });
    Ok(groups.max_by_key(|group| group.generation))
}

fn list(config: &MemberConfig, env: &Env) -> Result<Vec<String>> {
    if !env.disk.exists(&config.dir) {
        return Ok(Vec::new());
    }
    env.disk.list(&config.dir).map_err(|error| refusal(config, &error))
}

/// Returns whether the data directory has files for [`set_aside`] to move.
///
/// # Errors
/// Fails if the directory is in use, or has files that are not those of this role.
pub fn has_files(config: &MemberConfig, env: &Env) -> Result<bool> {
    let names = list(config, env)?;
    if names.iter().all(|name| is_leftover(name) && name != PARTIAL) {
        return Ok(false);
    }
    let own = [config.label(), PARTIAL.into(), "BEGUN".into(), "INIT".into(), generation::FILE.into()];
    if !names.iter().any(|name| own.contains(name)) {
        return Err(refusal(config, &format_args!("is not empty and does not belong to an {}", config.label())));
    }
    require_unused(config, env)?;
    Ok(true)
}

/// Moves a stopped member's files into a new subdirectory, so that its data directory counts as empty. Returns that
/// subdirectory, or `None` if there were no files. A repeated call completes an interrupted one.
///
/// # Errors
/// See [`has_files`]. Also fails on a disk error.
pub fn set_aside(config: &MemberConfig, env: &Env) -> Result<Option<PathBuf>> {
    if !has_files(config, env)? {
        return Ok(None);
    }
    let disk = &env.disk;
    let dir = &config.dir;
    let mut names = list(config, env)?;
    names.retain(|name| !is_leftover(name));
    // ORDER: the identity file first. A member does not start on the remaining files without it.
    names.sort_by_key(|name| *name != config.label());
    let partial = dir.join(PARTIAL);
    let aside = dir.join(format!("{ASIDE_PREFIX}{}", env.clock.now_ms()));
    let move_all = || -> io::Result<()> {
        let _lock = disk.lock(dir)?;
        if disk.exists(&partial) && disk.exists(&dir.join(config.label())) {
            // An earlier call was interrupted, and the directory may have had a new member since.
            disk.rename(&partial, &dir.join(format!("{ASIDE_PREFIX}{}-interrupted", env.clock.now_ms())))?;
        }
        disk.create_dir_all(&partial)?;
        for name in &names {
            disk.rename(&dir.join(name), &partial.join(name))?;
            disk.sync_dir(&partial)?;
            disk.sync_dir(dir)?;
        }
        disk.rename(&partial, &aside)?;
        disk.sync_dir(dir)
    };
    move_all().map_err(|error| refusal(config, &format_args!("failed to move its files aside: {error}")))?;
    Ok(Some(aside))
}
