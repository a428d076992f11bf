//! Helpers for the OM and SCM groups: finding and killing the leader, and checking that members agree.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::clients::run;
use crate::cluster::{Cluster, Options, RoleAt};
use crate::load::Load;
use crate::wait::{eventually, within};

/// One of the two Raft groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// The Ozone Managers.
    Om,
    /// The Storage Container Managers.
    Scm,
}

impl Group {
    /// Returns the group's name as used in commands and role names.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Om => "om",
            Self::Scm => "scm",
        }
    }

    fn roles_command(self, cluster: &Cluster) -> Command {
        cluster.ozone(&["admin", self.name(), "roles", "--json"])
    }

    /// Returns the JSON output of `ozone admin GROUP roles`. If `address` is given, queries only that member for its
    /// own view.
    ///
    /// # Panics
    /// If no member responds.
    pub fn roles(self, cluster: &Cluster, address: Option<&str>) -> Value {
        let mut command = self.roles_command(cluster);
        if let Some(address) = address {
            command.arg(format!("--{}", self.name())).arg(address);
        }
        let text = run(&mut command);
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    /// Returns the leader's role name, such as `om2`. Returns `None` if there is no leader or no member responds.
    pub fn leader(self, cluster: &Cluster) -> Option<String> {
        let output = self.roles_command(cluster).output().expect("failed to run ozone");
        let roles: Value = serde_json::from_slice(&output.stdout).ok()?;
        let members = roles["members"].as_array()?;
        let leader = members.iter().find(|member| member["role"] == "LEADER")?;
        let address = leader["address"].as_str()?.to_owned();
        cluster.roles().into_iter().find(|role| role.address == address).map(|role| role.name)
    }

    /// Returns the addresses of the members.
    pub fn addresses(self, cluster: &Cluster) -> Vec<String> {
        self.members_at(cluster).map(|role| role.address).collect()
    }

    /// Returns the role names of the members.
    pub fn members(self, cluster: &Cluster) -> Vec<String> {
        self.members_at(cluster).map(|role| role.name).collect()
    }

    fn members_at(self, cluster: &Cluster) -> impl Iterator<Item = RoleAt> {
        let is = move |role: &RoleAt| {
            role.name.strip_prefix(self.name()).is_some_and(|n| n.is_empty() || n.parse::<u32>().is_ok())
        };
        cluster.roles().into_iter().filter(is)
    }

    /// Waits until all members have the same applied index and the same state digest.
    ///
    /// # Panics
    /// If two members have different digests at the same index, or if the members do not catch up in time.
    pub fn agree(self, cluster: &Cluster) {
        let addresses = self.addresses(cluster);
        let mut seen = Vec::new();
        within(Duration::from_secs(30), &format!("all members of the {} agree", self.name()), || {
            seen = addresses
                .iter()
                .map(|address| {
                    let roles = self.roles(cluster, Some(address));
                    (roles["applied"].as_u64(), roles["digest"].as_str().map(str::to_owned))
                })
                .collect();
            for (one, two) in seen.iter().zip(&seen[1..]) {
                assert!(one.0 != two.0 || one.1 == two.1, "members diverge at the same applied index: {seen:?}");
            }
            seen.iter().all(|member| *member == seen[0]).then_some(())
        });
    }

    /// Kills the leader with SIGKILL and waits for a new one. Returns the old leader's role name and the command that
    /// restarts it.
    ///
    /// # Panics
    /// If no leader is elected within a minute.
    pub fn kill_leader(self, cluster: &mut Cluster) -> (String, Command) {
        let leader = eventually("the group has a leader", || self.leader(cluster));
        let again = cluster.kill_role(&leader);
        eventually("a new leader is elected", || self.leader(cluster).filter(|now| *now != leader));
        (leader, again)
    }
}

/// A test that repeatedly kills leaders under load.
#[derive(Clone, Debug)]
pub struct LeaderKills {
    /// How long to keep killing leaders.
    pub time: Duration,
    /// Minimum time between two kills.
    pub every: Duration,
    /// Seed for the load.
    pub seed: u64,
}

impl LeaderKills {
    /// Runs a load against three OMs and three SCMs, while alternately killing and restarting the leader of each group.
    /// Verifies all data at the end.
    ///
    /// # Panics
    /// If a request fails despite the client's retries, an acknowledged change is lost, or the members diverge.
    pub fn run(&self) {
        let mut cluster = Cluster::start(Options { oms: 3, scms: 3, ..Options::processes() });
        run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/load"]));
        let load = Load::start(&cluster, "load", self.seed, true);
        load.progress(200);
        let (started, mut kills) = (Instant::now(), 0);
        while started.elapsed() < self.time {
            let begun = Instant::now();
            let group = if kills % 2 == 0 { Group::Om } else { Group::Scm };
            let (role, again) = group.kill_leader(&mut cluster);
            kills += 1;
            load.progress(20);
            cluster.revive(&role, again);
            std::thread::sleep(self.every.saturating_sub(begun.elapsed()));
        }
        eprintln!("killed {kills} leaders: {}", load.end());
        eprintln!("{}", Load::verify(&cluster, "load"));
        Group::Om.agree(&cluster);
        Group::Scm.agree(&cluster);
    }
}
