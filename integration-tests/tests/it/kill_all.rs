//! Kills every process with SIGKILL during a mixed load of 16 threads, and checks that no acknowledged change is lost.
//!
//! For a longer run, use `cargo run -p ozone-integration-tests --bin load-checker`.

use ozone_integration_tests::{Disk, Inline, KillRounds, Options};

fn check(options: Options, inline: Inline, rounds: u32) {
    KillRounds { rounds, options, inline, changes: 900, seed: 100, power_loss: false }.run();
}

#[test]
fn single_process_with_values_on_datanodes() {
    check(Options::default(), Inline::Off, 2);
}

#[test]
fn single_process_with_inline_values() {
    check(Options::default(), Inline::On, 2);
}

#[test]
fn process_per_role() {
    check(Options::processes(), Inline::Off, 2);
}

#[test]
fn power_loss_on_all_disks() {
    if Disk::is_supported() {
        KillRounds {
            rounds: 3,
            options: Options::processes(),
            inline: Inline::Off,
            changes: 600,
            seed: 200,
            power_loss: true,
        }
        .run();
    }
}
