//! The cluster of a run and its settings, as a function of the seed.
//!
//! Plans differ widely between seeds (swarm testing). Sizes are reduced so that a few MiB of data fill containers and
//! span blocks. Most runs also shorten the timers of slow effects, because even an idle cluster costs CPU time.

use std::time::Duration;

use ozone_client::Tuning;
use ozone_common::config::ByteSize;
use ozone_om::core::Limits;

use crate::cluster::Group;
use crate::random::Random;

/// Settings with which deleted data and abandoned writes are reclaimed within two minutes.
const EARLY_RECLAIM: [(&str, &str); 5] = [
    ("om.read_token_ttl", "10s"),
    ("om.grant_ttl", "70s"),
    ("om.pool_ttl", "30s"),
    ("om.lease_hard_limit", "60s"),
    ("scm.allocated_close_after", "2min"),
];
/// Settings with which repair, packing, compaction and scans occur in a run of a minute.
const EARLY_MAINTENANCE: [(&str, &str); 7] = [
    ("scm.dead_after", "25s"),
    ("scm.rack_dead_after", "1min"),
    ("scm.pack_after", "5s"),
    ("scm.repack_after", "20s"),
    ("datanode.compact_after", "1min"),
    ("datanode.scan_interval", "1min"),
    ("datanode.metadata_scan_interval", "1min"),
];

/// What the managers have lost before a restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// They are only stopped, as after a mistake of a user.
    Nothing,
    DataDisks,
    /// Also their certificates and keys.
    Hosts,
}

/// A restore from one of the run's backups, after the data has been verified.
#[derive(Clone, Copy, Debug)]
pub struct Restore {
    pub groups: &'static [Group],
    pub loss: Loss,
    /// Whether the backup's pin is still in force.
    pub is_pinned: bool,
    /// Whether all keys are deleted before, and all space that no pin holds is returned.
    pub follows_deletion: bool,
    /// Whether a power loss interrupts the first attempt.
    pub is_interrupted: bool,
}

impl Restore {
    fn new(random: &Random) -> Self {
        let groups: [(u32, &[Group]); 3] = [(2, &[Group::Om, Group::Scm]), (1, &[Group::Om]), (1, &[Group::Scm])];
        Self {
            groups: random.weighted(&groups),
            loss: random.weighted(&[(1, Loss::Nothing), (1, Loss::DataDisks), (1, Loss::Hosts)]),
            is_pinned: random.chance(0.7),
            follows_deletion: random.chance(0.5),
            is_interrupted: random.chance(0.3),
        }
    }
}

/// The cluster of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub oms: u32,
    pub scms: u32,
    pub datanodes: u32,
    /// The number of racks, to which the nodes are assigned in turn.
    pub racks: u32,
    /// The machine of each datanode, including those that are added later. If empty, each has its own.
    pub machines: Vec<u32>,
    /// The number of disk volumes of each datanode.
    pub volumes: u32,
    /// The size of each disk volume, in bytes.
    pub volume_capacity: u64,
    pub has_rotational_volumes: bool,
    /// How long the workload and the faults run.
    pub duration: Duration,
    pub has_faults: bool,
    /// The number of backups that an admin starts during that time, on average.
    pub backups: u32,
    pub restore: Option<Restore>,
    /// Whether a client restores snapshots during that time.
    pub has_restorer: bool,
    /// Whether an S3 gateway runs, with a client that copies keys.
    pub has_copier: bool,
    /// Whether a few keys fill the OM's pages and batches.
    pub has_small_limits: bool,
    /// Whether no timer is shortened. Otherwise deleted data and abandoned writes are reclaimed within two minutes.
    pub has_default_timers: bool,
    /// The settings of all roles that differ from the defaults, as `--set` takes them. Later entries take precedence.
    pub settings: Vec<(String, String)>,
    /// The settings of all clients.
    pub tuning: Tuning,
}

impl Plan {
    /// Returns the plan from which scenarios start: three OMs, three SCMs and five datanodes in one rack.
    pub fn basic(seed: u64) -> Self {
        let mut plan = Self {
            seed,
            oms: 3,
            scms: 3,
            datanodes: 5,
            racks: 1,
            machines: Vec::new(),
            volumes: 2,
            volume_capacity: ByteSize::gib(64).get(),
            has_rotational_volumes: false,
            duration: Duration::from_secs(60),
            has_faults: true,
            backups: 0,
            restore: None,
            has_restorer: false,
            has_copier: false,
            has_small_limits: false,
            has_default_timers: false,
            settings: Vec::new(),
            tuning: Tuning {
                block_size: ByteSize::mib(2),
                chunk_size: ByteSize::kib(256),
                read_size: ByteSize::kib(64),
                local: false,
                ..Tuning::default()
            },
        };
        plan.set("scm.container_size", "64MiB");
        plan.set_all(&EARLY_RECLAIM);
        plan
    }

    /// Returns the random plan of a seed.
    pub fn new(seed: u64) -> Self {
        let (random, mut plan) = (Random::new(seed), Self::basic(seed));
        plan.oms = random.weighted(&[(1, 1), (5, 3)]);
        plan.scms = random.weighted(&[(1, 1), (5, 3)]);
        (plan.datanodes, plan.racks) = random.weighted(&[(12, (5, 1)), (4, (6, 3)), (2, (7, 1)), (1, (9, 3))]);
        plan.volumes = random.weighted(&[(3, 1), (4, 2), (1, 4)]);
        plan.has_rotational_volumes = random.chance(0.25);
        let (seconds, has_default_timers) = random.weighted(&[
            (180, (10..=60, false)),
            (12, (60..=300, false)),
            (7, (60..=900, true)),
            (1, (3600..=7200, true)),
        ]);
        match has_default_timers {
            true => plan.use_default_timers(),
            false => plan.set_all(&EARLY_MAINTENANCE),
        }
        plan.duration = Duration::from_secs(random.log_range(seconds));
        plan.set("scm.container_size", random.weighted(&[(2, "16MiB"), (2, "256MiB"), (1, "5GiB")]));
        plan.tuning.chunk_size = ByteSize::kib(random.weighted(&[(1, 16), (2, 64), (2, 256), (1, 1024)]));
        plan.tuning.block_size = ByteSize::mib(random.weighted(&[(2, 1), (2, 2), (1, 256)]));
        plan.tuning.read_size = ByteSize::kib(random.weighted(&[(1, 16), (2, 64), (1, 4096)]));
        if random.chance(0.35) {
            plan.backups = random.range(1..=6) as u32;
            plan.restore = random.chance(0.5).then(|| Restore::new(&random));
        }
        plan.has_restorer = random.chance(if plan.backups > 0 { 0.7 } else { 0.3 });
        plan.has_small_limits = random.chance(0.5);
        plan.has_copier = random.chance(if plan.backups > 0 { 0.7 } else { 0.3 });
        plan
    }

    /// Returns the limits of all OMs.
    pub fn limits(&self) -> &'static Limits {
        if self.has_small_limits { &Limits::SMALL } else { &Limits::PRODUCTION }
    }

    /// Changes a setting of all roles, such as `scm.container_size`.
    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.settings.retain(|(other, _)| other != name);
        self.settings.push((name.to_owned(), value.to_string()));
    }

    /// Undoes the shortening of timers.
    pub fn use_default_timers(&mut self) {
        self.has_default_timers = true;
        self.settings
            .retain(|(name, _)| EARLY_RECLAIM.iter().chain(&EARLY_MAINTENANCE).all(|(timer, _)| timer != name));
    }

    fn set_all(&mut self, settings: &[(&str, &str)]) {
        settings.iter().for_each(|(name, value)| self.set(name, value));
    }
}
