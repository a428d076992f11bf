//! Crash test: repeatedly kills all processes under load, optionally with a simulated power loss.

use std::time::Duration;

use clap::ValueEnum;

use crate::clients::run;
use crate::cluster::{Cluster, Options};
use crate::disks::{self, Disk};
use crate::load::Load;

/// Whether small values are stored inline in the OM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Inline {
    /// Store small values on datanodes, like all other values.
    Off,
    /// Store small values in the OM.
    On,
}

/// A test that runs several rounds of load, kill, restart and verification on one cluster.
#[derive(Clone, Debug)]
pub struct KillRounds {
    /// Number of rounds.
    pub rounds: u32,
    /// Options for the cluster.
    pub options: Options,
    /// Whether small values are stored inline.
    pub inline: Inline,
    /// Maximum number of acknowledged changes before a kill. Each round uses between a third of this number and all of
    /// it.
    pub changes: u64,
    /// Seed for the load.
    pub seed: u64,
    /// Whether to also simulate a power loss, in which the disks lose unsynced data.
    pub power_loss: bool,
}

impl KillRounds {
    /// Runs all rounds, and prints a summary of each to stderr.
    ///
    /// # Panics
    /// At the first failed check.
    pub fn run(&self) {
        let mut cluster = Cluster::start(self.options.clone());
        let policy = match self.inline {
            Inline::Off => "never",
            Inline::On => "always",
        };
        run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/load", "--inline", policy]));
        let disks = self.power_loss.then(|| {
            run(&mut cluster.dev("stop"));
            let disks = disks::mount_for_roles(&cluster);
            cluster.launch();
            disks
        });
        for round in 1..=self.rounds {
            let seed = self.seed + u64::from(round);
            let load = Load::start(&cluster, "load", seed, false);
            load.wait_for_acks(self.changes / 3 + seed.wrapping_mul(0x9e37_79b9) % (self.changes * 2 / 3));
            // Kill at a varying point within a commit rather than at its end. With 16 threads, requests are always in
            // flight.
            std::thread::sleep(Duration::from_millis(seed.wrapping_mul(37) % 50));
            disks.iter().for_each(|disks| disks::cut_power(disks));
            cluster.kill_all();
            let load_summary = load.finish();
            disks.iter().flatten().for_each(Disk::restore);
            cluster.launch();
            let verify_summary = Load::verify(&cluster, "load");
            eprintln!("round {round} of {}: {load_summary} {verify_summary}", self.rounds);
        }
    }
}
