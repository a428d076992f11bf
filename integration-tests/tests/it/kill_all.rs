//! Kills every process with SIGKILL during a mixed load of 16 threads, and checks that no acknowledged change is lost.
//!
//! For a longer run, use `cargo run -p ozone-integration-tests --bin load-checker`.

use ozone_integration_tests::{Disk, Inline, KillRounds, Options};

fn check(options: Options, inline: Inline, rounds: u32) {
    KillRounds { rounds, options, inline, changes: 900, seed: 100, power: false }.run();
}

#[test]
fn one_process_values_on_datanodes() {
    check(Options::default(), Inline::Off, 2);
}

#[test]
fn one_process_values_in_the_key_space_manager() {
    check(Options::default(), Inline::On, 2);
}

#[test]
fn a_process_per_role() {
    check(Options::processes(), Inline::Off, 2);
}

#[test]
fn a_power_cut_of_every_disk() {
    if Disk::are_possible() {
        KillRounds {
            rounds: 3,
            options: Options::processes(),
            inline: Inline::Off,
            changes: 600,
            seed: 200,
            power: true,
        }
        .run();
    }
}
