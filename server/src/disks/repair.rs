//! Keeps the copies of the metadata complete: rebuilds the pair of a failed disk on another one, moves that of a full
//! disk, and deals with the old files.

use std::cmp::Ordering;
use std::path::PathBuf;

use ozone_common::env::Env;
use ozone_consensus::generation;
use ozone_consensus::network::recovery;
use ozone_datanode::offline::{self, COMPACTION_BYTES_MAX, MANAGER_DIRECTORY};
use tokio::task::block_in_place;

use super::{DiskChange, host_error, io_error};
use crate::groups::{GROUPS, Groups, Members, is_healthy_voter};
use crate::recovery::member_config;
use crate::{Error, Role, Settings};

/// The space for the logs and reserves of a pair that moves to another disk.
const LOG_BYTES: u64 = 1 << 30;
/// A pair that moves needs this many times the size of its stores: for them, for their snapshots, and to keep working.
const STORE_COPIES: u64 = 4;

impl Members {
    /// Returns whether the healthy voters are a majority without the member of `pair`.
    fn can_spare(&self, pair: u32) -> bool {
        let own = self.own.iter().map(|(number, member)| (*number == pair, member));
        let voters = own.chain(self.others.iter().map(|member| (false, member))).filter(|(_, member)| member.voter);
        let usable = Vec::from_iter(voters.map(|(is_lost, member)| !is_lost && is_healthy_voter(member)));
        2 * usable.iter().filter(|is_usable| **is_usable).count() > usable.len()
    }
}

impl Settings {
    /// Returns the size of a pair's stores if its disk works, but lacks the space that they need. Objects never take
    /// that space, so other files have. Blocks on disk I/O.
    pub fn stores_on_full_disk(&self, pair: u32, env: &Env) -> Option<u64> {
        let disk = self.disk_layout.disk_of_pair(pair)?;
        let reserves = self.om.disk_reserve.get().saturating_add(self.scm.disk_reserve.get());
        // The datanode reports a disk that cannot be read.
        let spare = env.disk.space(disk.path()).ok()?.available.checked_sub(reserves);
        if spare >= Some(COMPACTION_BYTES_MAX) || self.live_volume(disk, env).is_err() {
            return None;
        }
        offline::manager_store_bytes(disk.path(), env).ok().filter(|stores| spare < Some(*stores))
    }

    /// Returns the change that moves a pair off its full disk, if the disk of one of the `working` datanodes has enough
    /// space for it. Blocks on disk I/O.
    pub fn plan_evacuation(&self, pair: u32, working: &[Role], env: &Env) -> Option<DiskChange> {
        let needed = LOG_BYTES + STORE_COPIES * self.stores_on_full_disk(pair, env)?;
        let has_space = |datanode: Role| {
            let space = self.disk_for(datanode).and_then(|(path, _)| env.disk.space(path).ok());
            working.contains(&datanode) && space.is_some_and(|space| space.available >= needed)
        };
        let mut free = self.disk_layout.free_disks(pair, self, env).into_iter();
        free.find(|disk| has_space(Role::Datanode(*disk))).map(|disk| DiskChange::Evacuate { pair, disk })
    }

    /// Returns the change that rebuilds a pair whose disk has failed, on the disk of one of the `working` datanodes.
    /// Returns `None` if none of those can take it, or if the pair works after all. The caller's runtime must allow
    /// blocking.
    ///
    /// # Errors
    /// Fails unless both groups have a majority without the pair. Its files may then be needed, should its disk return.
    pub async fn plan_rebuild(&self, pair: u32, working: &[Role], env: &Env) -> Result<Option<DiskChange>, Error> {
        let free = block_in_place(|| self.disk_layout.free_disks(pair, self, env));
        let Some(disk) = free.into_iter().find(|disk| working.contains(&Role::Datanode(*disk))) else {
            return Ok(None);
        };
        let groups = Groups { settings: self, env };
        let mut is_working = true;
        for group in GROUPS {
            let members = groups.describe(group).await.map_err(host_error)?;
            if !members.can_spare(pair) {
                return Err(Error::Host(format!("the {group} group has no majority without the failed disk")));
            }
            is_working &= members.healthy_voter(pair).is_some();
        }
        Ok((!is_working).then_some(DiskChange::Rebuild { pair, disk }))
    }

    /// Deletes the files of a pair that has left the disk of `datanode`, once all of the host's pairs are healthy
    /// voters. The caller's runtime must allow blocking.
    ///
    /// # Errors
    /// Fails if a group does not respond, or if the files cannot be deleted.
    pub async fn delete_stale_pair(&self, datanode: Role, env: &Env) -> Result<(), Error> {
        let Some(disk) = self.disk_of(datanode).filter(|disk| disk.has_stale_pair) else { return Ok(()) };
        let files = disk.path().join(MANAGER_DIRECTORY);
        let find = || self.live_volume(disk, env).ok().filter(|_| env.disk.exists(&files));
        let Some(volume) = block_in_place(find) else { return Ok(()) };
        let groups = Groups { settings: self, env };
        for group in GROUPS {
            let members = groups.describe(group).await.map_err(host_error)?;
            if self.disk_layout.active_pairs().any(|pair| members.healthy_voter(pair.number).is_none()) {
                return Ok(());
            }
        }
        let guarded = offline::guarded(disk.path(), volume, env);
        block_in_place(|| guarded.disk.remove_dir_all(&files)).map_err(io_error(&files))?;
        tracing::info!(path = %files.display(), "deleted the old files of a pair that has moved");
        Ok(())
    }

    /// Returns the file with the latest generation that a member of the group of `role` has had on this host.
    fn generation_file(&self, role: Role) -> PathBuf {
        self.data_directory().join(format!("{}-generation", role.command()))
    }

    /// Gives the other members of this host its present name in the files of a stopped OM or SCM. A member whose disk
    /// is absent cannot announce its new address, and would pass for one on another host. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the stored addresses cannot be read.
    pub fn follow_renaming(&self, role: Role, env: &Env) -> Result<(), Error> {
        let earlier = &self.disk_layout.earlier_hosts;
        if !role.is_manager() || self.extra_pairs().is_empty() || earlier.is_empty() {
            return Ok(());
        }
        recovery::follow_renamed_host(&member_config(role, self, env), earlier, env).map_err(host_error)
    }

    /// Prepares a stopped OM or SCM for its start. If another one of this host has been recovered or restored since,
    /// moves its files aside, so that it joins that group. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the files cannot be moved, or if that other member is absent. The old members would form their group
    /// again.
    pub fn follow_recovery(&self, role: Role, env: &Env) -> Result<(), Error> {
        if !role.is_manager() || self.extra_pairs().is_empty() {
            return Ok(());
        }
        // A member reports its own unreadable files.
        let generation_of = |member: Role| generation::load(env, &member_config(member, self, env).dir).ok();
        let Some(own) = generation_of(role) else { return Ok(()) };
        let members = self.instances(role.with_number(1)).into_iter().filter(|it| self.is_on_live_disk(*it, env));
        let present = members.filter_map(generation_of).max().unwrap_or(own);
        // The file exists only after a recovery.
        let file = self.generation_file(role);
        let recorded = env.disk.read(&file).ok().and_then(|bytes| String::from_utf8(bytes).ok()?.parse().ok());
        match present.cmp(&recorded.unwrap_or(0)) {
            Ordering::Less => {
                return Err(Error::Host(format!(
                    "the {role} group was recovered or restored on a disk which is absent; mount it, or if it is lost, \
                     run `ozone recover`"
                )));
            }
            Ordering::Greater => {
                env.disk.write_atomic(&file, present.to_string().as_bytes()).map_err(io_error(&file))?
            }
            Ordering::Equal => {}
        }
        if own < present
            && let Some(aside) = recovery::set_aside(&member_config(role, self, env), env).map_err(host_error)?
        {
            tracing::warn!(
                role = role.name(), path = %aside.display(),
                "moved a manager's files aside, because its group was recovered or restored without it"
            );
        }
        Ok(())
    }

    /// Lets this host's managers join a group of any generation, as they must when an admin undoes a recovery.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn forget_recoveries(&self, env: &Env) -> Result<(), Error> {
        let mut files = GROUPS.into_iter().map(|role| self.generation_file(role)).filter(|file| env.disk.exists(file));
        files.try_for_each(|file| env.disk.remove_file(&file).map_err(io_error(&file)))
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::consensus::v1::Member;
    use ozone_consensus::group::Health;

    use super::*;

    #[test]
    fn a_pair_is_given_up_only_if_its_group_has_a_majority_without_it() {
        // Each letter is the member of a pair: a healthy voter, an unhealthy one, a learner, or none.
        for (states, expected) in
            [("uhh", true), ("hhh", true), ("uhu", false), ("hh-", false), ("-h-", true), ("ulh", false)]
        {
            let member = |state| Member {
                voter: state != 'l',
                health: if state == 'u' { String::new() } else { Health::Healthy.name().to_owned() },
                ..Member::default()
            };
            let own = (1..).zip(states.chars()).filter(|(_, state)| *state != '-');
            let members = Members { own: own.map(|(pair, state)| (pair, member(state))).collect(), others: Vec::new() };
            assert_eq!(members.can_spare(1), expected, "{states}");
        }
    }
}
