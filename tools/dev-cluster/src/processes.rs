//! Identifies processes by PID and start time, so that a reused PID is never mistaken for a process of the cluster.

use std::fmt;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

/// Interval between checks of whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A process, identified by its PID and start time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Process {
    /// The process ID.
    pub pid: u32,
    /// The start time, in clock ticks since boot.
    pub started: u64,
}

impl Process {
    /// Returns the running process with this PID, if there is one.
    pub fn from_pid(pid: u32) -> Option<Self> {
        Some(Self { pid, started: start_time(pid)? })
    }

    /// Returns the current process.
    pub(crate) fn current() -> Self {
        let pid = std::process::id();
        Self { pid, started: start_time(pid).unwrap_or(0) }
    }

    /// Returns whether the process is still running. A zombie counts as exited.
    pub fn is_alive(self) -> bool {
        start_time(self.pid) == Some(self.started)
    }

    /// Sends a signal to the process, unless it has exited.
    pub(crate) fn signal(self, signal: Signal) {
        if self.is_alive()
            && let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw)
            && let Err(error) = kill_process(pid, signal)
        {
            // The process has just exited or belongs to another user. A caller that waits finds out through `is_alive`.
            tracing::debug!(pid = self.pid, %error, "failed to send a signal");
        }
    }

    /// Waits for the process to exit. Returns false if it is still running at `deadline`.
    pub(crate) async fn wait_for_exit(self, deadline: Instant) -> bool {
        while self.is_alive() {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }
}

/// Returns the start time of a process, which is field 22 of `/proc/PID/stat`, or `None` if the process has exited.
fn start_time(pid: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the program's name in parentheses, which may itself contain spaces and parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = fields.next()?;
    if matches!(state, "Z" | "X") {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

/// The process of each role. The name `all` stands for a single process that runs all roles.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Pids(pub Vec<(String, Process)>);

impl Pids {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let line = |line: &str| {
            let mut words = line.split(' ');
            let entry = (
                words.next()?.to_owned(),
                Process { pid: words.next()?.parse().ok()?, started: words.next()?.parse().ok()? },
            );
            words.next().is_none().then_some(entry)
        };
        text.lines().map(line).collect::<Option<_>>().map(Self)
    }

    pub(crate) fn render(&self) -> String {
        self.0.iter().map(|(role, process)| format!("{role} {} {}\n", process.pid, process.started)).collect()
    }

    /// Returns the process that runs `role`.
    pub fn get(&self, role: &str) -> Option<Process> {
        self.0.iter().find(|(name, _)| name == role || name == "all").map(|(_, process)| *process)
    }

    /// Returns the entries whose process is still running.
    pub fn alive(&self) -> impl Iterator<Item = &(String, Process)> {
        self.0.iter().filter(|(_, process)| process.is_alive())
    }
}

impl fmt::Display for Pids {
    /// Formats the list as `om=12 scm=13 dn1=14`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, (role, process)) in self.0.iter().enumerate() {
            write!(f, "{}{role}={}", if n == 0 { "" } else { " " }, process.pid)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pids_round_trip_and_invalid_lines_are_rejected() {
        let pids = Pids(vec![
            ("om".into(), Process { pid: 12, started: 345 }),
            ("dn1".into(), Process { pid: 14, started: 346 }),
        ]);
        assert_eq!(Pids::parse(&pids.render()).unwrap(), pids);
        assert_eq!(pids.to_string(), "om=12 dn1=14");
        assert_eq!(pids.get("dn1").unwrap().pid, 14);
        assert_eq!(pids.get("scm"), None);
        assert_eq!(Pids::parse("").unwrap(), Pids::default());
        for invalid in ["om", "om 12", "om x 1", "om 1 2 3", "om -1 2"] {
            assert_eq!(Pids::parse(invalid), None, "{invalid}");
        }
    }

    #[tokio::test]
    async fn detects_process_exit_and_pid_reuse() {
        let current = Process::current();
        assert!(current.is_alive() && Process::from_pid(current.pid) == Some(current));
        assert!(!Process { started: current.started + 1, ..current }.is_alive(), "a reused PID must not match");
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let process = Process::from_pid(child.id()).unwrap();
        assert!(!process.wait_for_exit(Instant::now()).await);
        process.signal(Signal::TERM);
        // The child has not been reaped yet, so it is a zombie, which counts as exited.
        assert!(process.wait_for_exit(Instant::now() + Duration::from_secs(60)).await);
        child.wait().unwrap();
        process.signal(Signal::TERM);
        assert!(!process.is_alive());
    }
}
