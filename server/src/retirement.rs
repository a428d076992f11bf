//! Retires the second and third pair of a first host once two other hosts have managers (docs/operations/deploy.md).
//!
//! Each round starts from the groups' current members, so a crash at any point only delays the rest. A pair leaves both
//! groups, then loses its certificates, and only then is stopped and deleted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ozone_client::proto::consensus::v1::group_command::Command;
use ozone_client::proto::scm::v1::RevokeCertificate;
use ozone_common::env::Env;
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode, Result};
use ozone_consensus::network::StartMode;
use ozone_rpc::address::host_of;
use tokio::task::block_in_place;

use crate::groups::{GROUPS, Groups, Members, is_healthy_voter};
use crate::known_managers::KnownManagers;
use crate::{HostCertificates, Role, Settings};

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of hosts whose voters make the extra pairs unnecessary.
const HOSTS: usize = 3;

/// Makes a member of the first pair ask for its place back, because it is removed if its disk fails during the growth.
pub(crate) fn let_first_pair_rejoin(role: Role, settings: &mut Settings) {
    if role.number() == 1 && settings.om.beginning == StartMode::Join && !settings.extra_pairs().is_empty() {
        settings.om.beginning = StartMode::Rejoin;
        settings.scm.beginning = StartMode::Rejoin;
    }
}

/// Returns once this host has no extra pairs. `current` yields the settings with the current layout. The caller's
/// runtime must allow blocking.
pub async fn retire_extra_pairs(current: impl Fn() -> Arc<Settings>, env: Env) {
    let warnings = RateLimit::every_ms(60_000);
    let mut is_due = !current().extra_pairs().is_empty();
    while is_due {
        tokio::time::sleep(INTERVAL).await;
        let settings = current();
        let groups = Groups { settings: &settings, env: &env };
        match groups.retire().await {
            // A last round removes a pair that was joining while it was retired.
            Ok(is_settled) => is_due = !is_settled || !settings.extra_pairs().is_empty(),
            Err(error) if warnings.pass().is_some() => {
                tracing::warn!(%error, "failed to retire this host's extra OMs and SCMs; retrying");
            }
            Err(_) => {}
        }
    }
}

impl Members {
    /// Returns whether two other hosts have voters, and all their voters are healthy. With an unhealthy one, a smaller
    /// group would survive less.
    fn is_spread(&self) -> bool {
        let voters = || self.others.iter().filter(|member| member.voter);
        let hosts: BTreeSet<&str> = voters().map(|member| host_of(&member.address)).collect();
        hosts.len() + 1 >= HOSTS && voters().all(is_healthy_voter)
    }

    /// Returns the next step towards a group in which `kept` is this host's only pair.
    fn next_step(&self, kept: u32) -> Option<Command> {
        let successor = self.healthy_voter(kept).filter(|_| self.is_spread())?;
        let leaving = self.own.iter().filter(|(pair, _)| *pair != kept);
        // ORDER: the unhealthy members leave first, because the healthy ones make up for them.
        let (_, member) = leaving.min_by_key(|(_, member)| (is_healthy_voter(member), member.leader))?;
        Some(if member.leader { Command::Transfer(successor.id) } else { Command::Remove(member.id) })
    }
}

/// Returns the pair that stays, if the others may leave now. That is the first one, unless its disk has failed.
fn select_pair(groups: &[Members], extra: &[u32], has_first_disk: bool) -> Option<u32> {
    let is_healthy = |pair: &u32| groups.iter().all(|group| group.healthy_voter(*pair).is_some());
    let candidates = if has_first_disk { &[1] } else { extra };
    candidates.iter().copied().find(is_healthy).filter(|_| groups.iter().all(Members::is_spread))
}

impl Groups<'_> {
    /// Takes the steps that are due. Returns whether no member of another pair than the kept one is left.
    async fn retire(&self) -> Result<bool> {
        let settings = self.settings;
        let env = self.env;
        let extra = self.settings.extra_pairs();
        if !block_in_place(|| self.knows_enough_hosts()) {
            return Ok(extra.is_empty());
        }
        let has_first_disk = block_in_place(|| settings.is_on_live_disk(Role::Scm(1), env));
        let [om, scm] = GROUPS.map(|role| role.with_number(*extra.first().filter(|_| !has_first_disk).unwrap_or(&1)));
        let mut groups = [self.describe(om).await?, self.describe(scm).await?];
        let Some(kept) = select_pair(&groups, &extra, has_first_disk) else {
            return Ok(groups.iter().flat_map(|group| &group.own).all(|(pair, _)| *pair == 1));
        };
        for (role, group) in GROUPS.into_iter().zip(&mut groups) {
            while let Some(step) = group.next_step(kept) {
                self.send(role, self.addresses(role.with_number(kept)), step).await?;
                tracing::info!(group = role.command(), ?step, "took a step to retire this host's extra members");
                if matches!(step, Command::Transfer(_)) {
                    break;
                }
                *group = self.describe(role.with_number(kept)).await?;
            }
        }
        let is_member = |pair: u32| groups.iter().flat_map(|group| &group.own).any(|(other, _)| *other == pair);
        for pair in extra.into_iter().filter(|pair| *pair != kept && !is_member(*pair)) {
            self.revoke(pair, kept).await?;
            block_in_place(|| settings.retire_pair(pair, env)).map_err(|error| Error::internal(error.to_string()))?;
        }
        Ok((1..=3).all(|pair| pair == kept || !is_member(pair)))
    }

    /// Returns whether a role of this host has heard of SCMs on enough hosts. This spares one machine all calls.
    fn knows_enough_hosts(&self) -> bool {
        self.settings.roles().into_iter().filter(|role| !role.is_manager()).any(|role| {
            let known = KnownManagers::load(role, &self.settings.for_role(role), self.env);
            let scms = known.scms().iter().chain(&self.settings.scm.members);
            scms.map(|address| host_of(address)).collect::<BTreeSet<_>>().len() >= HOSTS
        })
    }

    /// Revokes the certificates of a pair. Nothing is rotated, because the same host keeps the same keys.
    async fn revoke(&self, pair: u32, kept: u32) -> Result<()> {
        let Some(certificates) = HostCertificates::new(self.settings, self.env) else { return Ok(()) };
        let (client, context) = self.connect(Role::Scm(kept), self.addresses(Role::Scm(kept)))?;
        for id in block_in_place(|| GROUPS.map(|role| certificates.ids(role.with_number(pair))).concat()) {
            let request = RevokeCertificate { id, role: String::new(), keeps_keys: true };
            match client.scm()?.revoke_certificate(&context, request).await {
                Err(error) if error.code != ErrorCode::EntityNotFound => return Err(error),
                _ => {}
            }
        }
        client.shutdown().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::consensus::v1::Member;

    use super::*;

    /// Returns how many more voters the group can lose, and whether it survives the loss of each host.
    fn tolerance(group: &Members) -> (i32, bool) {
        let all = || group.own.iter().map(|(_, member)| member).chain(&group.others).filter(|member| member.voter);
        let healthy = || all().filter(|member| is_healthy_voter(member));
        let spare = healthy().count() as i32 - (all().count() as i32 / 2 + 1);
        let on = |host: &str| healthy().filter(|member| host_of(&member.address) == host).count() as i32;
        (spare, healthy().all(|member| on(host_of(&member.address)) <= spare))
    }

    #[test]
    fn no_step_lowers_what_a_group_survives_and_the_end_survives_a_host() {
        let (states, mut retirements) = (["HEALTHY", "LAGGING", "UNREACHABLE", "learner", "absent"], 0);
        for (code, leader) in (0..states.len().pow(6)).flat_map(|code| (0..6).map(move |leader| (code, leader))) {
            let mut group = Members::default();
            let state = |index: u32| states[code / states.len().pow(index) % states.len()];
            for index in (0..6).filter(|index| state(*index) != "absent") {
                let (voter, address) = (state(index) != "learner", format!("h{}:{index}", index.max(2)));
                let (id, health) = (index.into(), if voter { state(index) } else { "HEALTHY" }.to_owned());
                let member = Member { id, voter, leader: index == leader, address, health, ..Member::default() };
                if index < 3 { group.own.push((index + 1, member)) } else { group.others.push(member) }
            }
            let has_first_disk = !["UNREACHABLE", "absent"].contains(&state(0));
            let kept = select_pair(std::slice::from_ref(&group), &[2, 3], has_first_disk);
            let Some(kept) = kept.filter(|_| state(leader) == "HEALTHY") else { continue };
            while let Some(step) = group.next_step(kept) {
                let (spare, survived_host) = tolerance(&group);
                match step {
                    Command::Transfer(to) => group.own.iter_mut().for_each(|(_, it)| it.leader = it.id == to),
                    Command::Remove(id) => group.own.retain(|(_, member)| member.id != id || member.leader),
                    other => panic!("{other:?}"),
                }
                let after = tolerance(&group);
                assert!(after.0 >= spare.min(1) && after.1 >= survived_host, "{step:?} led to {group:?}");
            }
            assert!(group.own.len() == 1 && tolerance(&group).1, "{group:?}");
            retirements += 1;
        }
        assert!(retirements > 100, "{retirements}");
    }
}
