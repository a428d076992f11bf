//! The number of runtime threads of roles that share a host.

use std::num::NonZeroUsize;
use std::process::Command;

/// The variable from which tokio takes its number of worker threads. Its default is the number of cores.
const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// Prepares the `command` of a role that runs beside other busy roles, so that it gets a worker thread for every second
/// core. With a worker per core in every process, idle workers would keep waking to look for tasks, and take the cores
/// from workers that have some. A number that the operator has set is kept.
pub fn share_cores(command: &mut Command) {
    share_cores_among(command, 1);
}

/// Like [`share_cores`], for one of several `datanodes` of a host, which together get about a thread per core.
pub fn share_cores_among(command: &mut Command, datanodes: usize) {
    if std::env::var_os(WORKERS_VARIABLE).is_none() {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        command.env(WORKERS_VARIABLE, cores.div_ceil(datanodes.max(1)).max(2).min(cores.div_ceil(2)).to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_gets_half_the_cores_unless_the_operator_chose_a_number() {
        let mut command = Command::new("printenv");
        share_cores(command.arg(WORKERS_VARIABLE));
        let half = std::thread::available_parallelism().unwrap().get().div_ceil(2);
        let expected = std::env::var(WORKERS_VARIABLE).unwrap_or_else(|_| half.to_string());
        assert_eq!(String::from_utf8(command.output().unwrap().stdout).unwrap().trim_end(), expected);
    }
}
