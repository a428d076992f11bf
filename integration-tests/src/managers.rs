//! Helpers for the OM and SCM groups: finding and killing the leader, and checking that members agree.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::clients::run;
use crate::cluster::{Cluster, Options, RoleInfo};
use crate::load::Load;
use crate::wait::{eventually, wait_until};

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
        self.member_roles(cluster).map(|role| role.address).collect()
    }

    /// Returns the role names of the members.
    pub fn members(self, cluster: &Cluster) -> Vec<String> {
        self.member_roles(cluster).map(|role| role.name).collect()
    }

    fn member_roles(self, cluster: &Cluster) -> impl Iterator<Item = RoleInfo> {
        let is_member = move |role: &RoleInfo| {
            role.name.strip_prefix(self.name()).is_some_and(|n| n.is_empty() || n.parse::<u32>().is_ok())
        };
        cluster.roles().into_iter().filter(is_member)
    }

    /// Waits until all members have the same applied index and the same state digest.
    ///
    /// # Panics
    /// If two members have different digests at the same index, or if the members do not catch up in time.
    pub fn wait_for_convergence(self, cluster: &Cluster) {
        let addresses = self.addresses(cluster);
        let mut states = Vec::new();
        wait_until(Duration::from_secs(30), &format!("all members of the {} agree", self.name()), || {
            states = addresses
                .iter()
                .map(|address| {
                    let roles = self.roles(cluster, Some(address));
                    (roles["applied"].as_u64(), roles["digest"].as_str().map(str::to_owned))
                })
                .collect();
            for (first, second) in states.iter().zip(&states[1..]) {
                assert!(
                    first.0 != second.0 || first.1 == second.1,
                    "members diverge at the same applied index: {states:?}"
                );
            }
            states.iter().all(|member| *member == states[0]).then_some(())
        });
    }

    /// Kills the leader with SIGKILL and waits for a new one. Returns the old leader's role name and the command that
    /// restarts it.
    ///
    /// # Panics
    /// If no leader is elected within a minute.
    pub fn kill_leader(self, cluster: &mut Cluster) -> (String, Command) {
        let leader = eventually("the group has a leader", || self.leader(cluster));
        let restart = cluster.kill_role(&leader);
        eventually("a new leader is elected", || self.leader(cluster).filter(|current| *current != leader));
        (leader, restart)
    }
}

/// A test that repeatedly kills leaders under load.
#[derive(Clone, Debug)]
pub struct LeaderKills {
    /// How long to keep killing leaders.
    pub duration: Duration,
    /// Minimum time between two kills.
    pub interval: Duration,
    /// Seed for the load.
    pub seed: u64,
}

impl LeaderKills {
    /// Runs a load against three OMs and three SCMs, while alternately killing and restarting the leader of each group.
    /// Verifies all data at the end.
    ///
    /// # Panics
    /// If a request fails, an acknowledged change is lost, or the members diverge.
    pub fn run(&self) {
        let mut cluster = Cluster::start(Options { oms: 3, scms: 3, ..Options::processes() });
        run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/load"]));
        let load = Load::start(&cluster, "load", self.seed, true);
        load.wait_for_acks(200);
        let (started, mut kills) = (Instant::now(), 0);
        while started.elapsed() < self.duration {
            let kill_started = Instant::now();
            let group = if kills % 2 == 0 { Group::Om } else { Group::Scm };
            let (role, restart) = group.kill_leader(&mut cluster);
            kills += 1;
            load.wait_for_acks(20);
            cluster.spawn_role(&role, restart);
            std::thread::sleep(self.interval.saturating_sub(kill_started.elapsed()));
        }
        eprintln!("killed {kills} leaders: {}", load.finish());
        eprintln!("{}", Load::verify(&cluster, "load"));
        Group::Om.wait_for_convergence(&cluster);
        Group::Scm.wait_for_convergence(&cluster);
    }
}
