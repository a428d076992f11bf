//! Reads a process's memory and CPU usage from `/proc`.

use std::time::Duration;

/// Returns a value from `/proc/PID/status` in KiB, such as `VmRSS:` (current resident size) or `VmHWM:` (peak resident
/// size).
///
/// # Panics
/// If the process does not exist.
pub fn status_kib(pid: u32, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process should be running");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("the status field should exist");
    line.trim().trim_end_matches(" kB").parse().expect("expected a number")
}

/// Returns a process's total user and system CPU time. These are fields 14 and 15 of `/proc/PID/stat`, in hundredths of
/// a second.
///
/// # Panics
/// If the process does not exist.
pub fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process should be running");
    let (_, fields) = stat.rsplit_once(')').expect("the process name should be in parentheses");
    let ticks: u64 =
        fields.split_whitespace().skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("expected a number")).sum();
    Duration::from_millis(ticks * 10)
}
