//! Reads the CPU time and memory usage of processes from `/proc`.

use std::io;

use anyhow::{Context, Result, bail};

/// Clock ticks per second (`USER_HZ`), the unit of CPU times in `/proc`. It is 100 on all supported platforms.
const TICKS_PER_SECOND: f64 = 100.0;

/// A cluster process whose resource usage is measured.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Process {
    /// Name of the process's role, such as `om`, `dn1`, `s3g` or `all`.
    pub role: String,
    /// Process ID.
    pub pid: u32,
}

/// Parses a list such as `om=12 scm=13`, which is the format of `OZONE_PIDS` in `cluster.env`.
///
/// # Errors
/// Fails if an entry is not a `ROLE=PID` pair.
pub fn parse_pids(text: &str) -> Result<Vec<Process>> {
    text.split([' ', ','])
        .filter(|word| !word.is_empty())
        .map(|word| match word.split_once('=') {
            Some((role, pid)) if !role.is_empty() && pid.parse::<u32>().is_ok_and(|pid| pid > 0) => {
                Ok(Process { role: role.to_owned(), pid: pid.parse()? })
            }
            _ => bail!("invalid process `{word}`: expected ROLE=PID, as in `om=12 scm=13`"),
        })
        .collect()
}

/// The resource usage of a process.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Usage {
    /// User and system CPU time of all threads, in seconds.
    pub cpu_seconds: f64,
    /// Current resident memory in bytes.
    pub resident: u64,
    /// Peak resident memory since the process started, in bytes.
    pub resident_peak: u64,
}

/// Returns the resource usage of process `pid` since it started.
///
/// # Errors
/// Fails if the process has exited or is not visible in `/proc`.
pub fn usage(pid: u32) -> Result<Usage> {
    let read = |file: &str| -> io::Result<String> { std::fs::read_to_string(format!("/proc/{pid}/{file}")) };
    let error_context = || format!("failed to read the resource usage of process {pid} from /proc");
    let cpu_seconds = parse_stat(&read("stat").with_context(error_context)?).with_context(error_context)?;
    let status = read("status").with_context(error_context)?;
    let field_bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or(0) << 10
    };
    Ok(Usage { cpu_seconds, resident: field_bytes("VmRSS:"), resident_peak: field_bytes("VmHWM:") })
}

/// Parses `/proc/PID/stat` and returns the sum of user and system time in seconds (fields 14 and 15 in proc(5)). Field
/// 2, the program name, may contain any character, including spaces and parentheses.
fn parse_stat(text: &str) -> Result<f64> {
    let (_, fields) = text.rsplit_once(')').context("the stat file contains no program name")?;
    let mut ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u64>);
    match (ticks.next(), ticks.next()) {
        (Some(Ok(user)), Some(Ok(system))) => Ok((user + system) as f64 / TICKS_PER_SECOND),
        _ => bail!("the stat file contains no valid CPU times"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_pids_in_cluster_env_format() {
        let process = |role: &str, pid| Process { role: role.into(), pid };
        assert_eq!(parse_pids("om=12 dn1=14").unwrap(), [process("om", 12), process("dn1", 14)]);
        assert_eq!(parse_pids("all=7").unwrap(), [process("all", 7)]);
        assert_eq!(parse_pids(" ").unwrap(), []);
        for invalid in ["12", "om=", "=1", "om=x", "om=0", "om=-1"] {
            assert!(parse_pids(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn reads_usage_even_if_program_name_has_parentheses() {
        let stat = "7 (a) R (b) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 1 0 100 0 0";
        assert_eq!(parse_stat(stat).unwrap(), 3.0);
        assert!(parse_stat("7 (a) S 1 2").is_err());
        let own_usage = usage(std::process::id()).unwrap();
        assert!(own_usage.resident > 0 && own_usage.resident_peak >= own_usage.resident);
        assert!(usage(u32::MAX).is_err());
    }
}
