//! A deterministic simulator of a whole cluster (docs/development/simulation.md).
//!
//! The production code of the OM, the SCM, the datanodes and the client runs on `ozone-sim-os`, from one seed.
//!
//! - `runner` starts a process for each seed, in which `run` goes through the phases.
//! - `plan` chooses the cluster, and `cluster` starts it on the disks of `disk` and the stores of `store`.
//! - `workload` uses the cluster and compares the results with a model.
//! - `faults` injects random faults, and makes and restores backups. `scenarios` injects chosen faults.
//! - `checks` examines the state of the roles.
//! - `report`, `log` and `metrics` collect the result.

mod checks;
mod cluster;
mod disk;
mod faults;
mod log;
mod metrics;
mod plan;
mod random;
mod report;
mod run;
mod runner;
mod scenarios;
mod store;
mod workload;

use std::num::NonZero;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use runner::{Case, Options, Variant};
use rustix::process::{Signal, set_parent_process_death_signal};

/// Deterministic simulation of a whole cluster under faults
#[derive(Parser)]
enum Command {
    /// Run consecutive seeds, each with a random cluster, workload and faults
    Run {
        /// The first seed
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Number of seeds
        #[arg(long, default_value = "100")]
        count: NonZero<u64>,
        #[command(flatten)]
        variant: Variant,
        #[command(flatten)]
        options: Options,
    },
    /// Run scenarios, each of which forces one situation
    Scenario {
        /// Names of the scenarios [default: all]
        #[arg(value_parser = scenarios::parse_name)]
        names: Vec<String>,
        /// Run all scenarios but these
        #[arg(long, value_name = "NAME,...", value_delimiter = ',', conflicts_with = "names")]
        #[arg(value_parser = scenarios::parse_name)]
        except: Vec<String>,
        /// The first seed
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Number of seeds for each scenario
        #[arg(long, default_value = "1")]
        count: NonZero<u64>,
        #[command(flatten)]
        variant: Variant,
        #[command(flatten)]
        options: Options,
    },
    /// List the scenarios
    List,
    /// Run one seed and print its log to standard error
    Replay {
        #[command(flatten)]
        case: Case,
        /// The log lines to print, such as `info` or `warn,ozone_scm=debug`
        #[arg(long, value_name = "FILTER", default_value = "warn,ozone_cluster_sim=info")]
        #[arg(value_parser = log::parse_filter)]
        log: String,
        /// Print the counters of faults, operations and the roles' metrics
        #[arg(long)]
        coverage: bool,
    },
    /// Run one seed in this process and print its outcome as JSON, for the other commands and for debuggers
    Child {
        #[command(flatten)]
        case: Case,
        /// The log lines to print
        #[arg(long, value_name = "FILTER", default_value = "off", value_parser = log::parse_filter)]
        log: String,
        /// An empty directory for the cluster's credentials
        #[arg(long)]
        directory: PathBuf,
    },
}

fn seeds(first: u64, count: NonZero<u64>) -> anyhow::Result<RangeInclusive<u64>> {
    Ok(first..=first.checked_add(count.get() - 1).with_context(|| format!("the largest seed is {}", u64::MAX))?)
}

fn all_scenarios_except(except: &[String]) -> Vec<String> {
    scenarios::ALL.iter().map(|scenario| scenario.name.to_owned()).filter(|name| !except.contains(name)).collect()
}

fn main() -> anyhow::Result<ExitCode> {
    let passed = match Command::parse() {
        Command::Run { seed, count, variant, options } => {
            runner::run_all(seeds(seed, count)?.map(|seed| Case { seed, scenario: None, variant }), &options)?
        }
        Command::Scenario { mut names, except, seed, count, variant, options } => {
            if names.is_empty() {
                names = all_scenarios_except(&except);
            }
            let case = |seed, name: &String| Case { seed, scenario: Some(name.clone()), variant };
            let cases = seeds(seed, count)?.flat_map(|seed| names.iter().map(move |name| case(seed, name)));
            runner::run_all(cases, &options)?
        }
        Command::List => {
            scenarios::ALL.iter().for_each(|scenario| println!("{}", scenario.name));
            scenarios::BENCHMARKS.iter().for_each(|scenario| println!("{} (only if named)", scenario.name));
            true
        }
        Command::Replay { case, log, coverage } => runner::replay(&case, &log, coverage)?,
        Command::Child { case, log, directory } => {
            set_parent_process_death_signal(Some(Signal::KILL))?;
            run::main(case, &log, std::path::absolute(directory)?)?;
            true
        }
    };
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn except_leaves_out_only_the_named_scenarios() {
        let all = all_scenarios_except(&[]);
        assert_eq!(all.len(), scenarios::ALL.len());
        let parse = |words: &str| Command::try_parse_from(format!("sim scenario --except {words}").split(' '));
        let Command::Scenario { except, .. } = parse(&all[..2].join(",")).unwrap() else { panic!("another command") };
        assert_eq!(all_scenarios_except(&except), all[2..]);
        assert!(parse("misspelled").is_err());
        assert!(parse(&all[..2].join(" ")).is_err(), "a run cannot both name and exclude scenarios");
    }
}
