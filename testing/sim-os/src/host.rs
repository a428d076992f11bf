//! Handles to simulated hosts and processes.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::kernel;

/// A simulated machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Host(pub(crate) usize);

impl Host {
    /// Adds a host, which is powered on.
    ///
    /// # Panics
    /// Panics if another host has this address.
    pub fn new(ip: Ipv4Addr) -> Self {
        kernel::with(|kernel| kernel.add_host(ip)).unwrap_or_else(|| panic!("two hosts have the address {ip}"))
    }

    /// Returns the host of the calling thread.
    pub fn current() -> Self {
        kernel::with(|kernel| kernel.current_host())
    }

    /// Returns the host's address.
    pub fn ip(self) -> Ipv4Addr {
        kernel::with(|kernel| kernel.hosts[self.0].ip)
    }

    /// Starts a process, which ends with all its threads when `main` returns. Powers the host on if it is off.
    ///
    /// # Errors
    /// Fails if the real operating system cannot create a thread.
    pub fn spawn(self, name: &str, main: impl FnOnce() + Send + 'static) -> io::Result<Process> {
        self.power_on();
        let process = kernel::with(|kernel| kernel.add_process(self, name));
        kernel::spawn_in(process, move || {
            main();
            process.kill();
        })?;
        Ok(process)
    }

    /// Kills the host's processes without closing their connections. The host answers no packet until it is powered on.
    pub fn power_off(self) {
        kernel::with(|kernel| kernel.power_off(self));
        kernel::stop_if_killed();
    }

    /// Powers the host on, which restarts its monotonic clock. Does nothing if the host is on.
    pub fn power_on(self) {
        kernel::with(|kernel| kernel.power_on(self));
    }

    /// Returns whether the host is powered on.
    pub fn is_on(self) -> bool {
        kernel::with(|kernel| kernel.hosts[self.0].is_on)
    }

    /// Returns the host's monotonic time.
    pub fn uptime(self) -> Duration {
        kernel::with(|kernel| kernel.uptime(self))
    }

    /// Returns the time since the Unix epoch on the host's wall clock.
    pub fn wall_clock(self) -> Duration {
        kernel::with(|kernel| kernel.wall_clock(self))
    }

    /// Sets the error of the host's wall clock. A positive error puts the clock ahead.
    pub fn set_clock_error_ms(self, error_ms: i64) {
        kernel::with(|kernel| kernel.hosts[self.0].clock_error_ms = error_ms);
    }
}

/// A simulated process: a group of threads and sockets that is killed or paused as a whole.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Process(pub(crate) usize);

impl Process {
    /// Returns the process of the calling thread.
    pub fn current() -> Self {
        kernel::with(|kernel| kernel.current_process())
    }

    /// Returns the name that was given to [`Host::spawn`].
    pub fn name(self) -> String {
        kernel::with(|kernel| kernel.processes[self.0].name.clone())
    }

    /// Returns the host on which the process runs.
    pub fn host(self) -> Host {
        kernel::with(|kernel| kernel.processes[self.0].host)
    }

    /// Returns whether the process has neither ended nor been killed.
    pub fn is_alive(self) -> bool {
        kernel::with(|kernel| kernel.processes[self.0].is_alive)
    }

    /// Returns the real CPU time that the process has used since [`crate::measure_cpu_time`] was called. It differs
    /// between runs, so no decision of a simulation may depend on it.
    pub fn cpu_time(self) -> Duration {
        kernel::with(|kernel| kernel.processes[self.0].cpu_time)
    }

    /// Ends the process like `SIGKILL`, and closes its sockets. Does not return if the caller belongs to the process.
    pub fn kill(self) {
        kernel::with(|kernel| kernel.kill(self));
        kernel::stop_if_killed();
    }

    /// Stops the process's threads like `SIGSTOP`. Its clocks keep running, and its sockets keep receiving.
    pub fn pause(self) {
        kernel::with(|kernel| kernel.pause(self));
    }

    /// Lets a paused process continue.
    pub fn resume(self) {
        kernel::with(|kernel| kernel.resume(self));
    }
}
