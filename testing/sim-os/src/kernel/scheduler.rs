//! Threads, and the loop that chooses which one runs next.

use std::cell::RefCell;
use std::io;
use std::net::Ipv4Addr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use rustix::time::{ClockId, clock_gettime};

use super::context::{self, Context, with};
use super::{Event, Kernel, TimerId};
use crate::{Error, Process};

/// The simulated time that each switch takes, so that threads which keep waking each other cannot stop the clock.
const SWITCH_TIME: Duration = Duration::from_nanos(200);
/// One in this many woken threads waits for a CPU, for at most [`CPU_WAIT_MAX`]. That exposes races between threads.
const CPU_WAIT_ODDS: u32 = 64;
const CPU_WAIT_MAX: Duration = Duration::from_millis(2);
/// A monotonic time that no simulation reaches.
const FAR_FUTURE: Duration = Duration::from_secs(1 << 40);

/// The index of a thread, which is never reused.
pub(crate) type ThreadId = usize;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Running, or waiting only for its turn.
    Runnable,
    Blocked {
        timer: Option<TimerId>,
    },
    Ended,
}

struct Thread {
    process: Process,
    state: State,
    /// Absent while the thread runs, and after it has ended.
    context: Option<Context>,
    has_timed_out: bool,
    joiner: Option<ThreadId>,
    /// The destructors of its thread-local variables.
    destructors: Vec<Box<dyn FnOnce()>>,
    /// Serves `getrandom`. Each thread has its own, so that an additional call changes the run as little as possible.
    rng: StdRng,
}

#[derive(Default)]
pub(super) struct Threads {
    all: Vec<Thread>,
    pub ready: Vec<ThreadId>,
    pub current: ThreadId,
    /// Whether the monotonic clock shows [`FAR_FUTURE`]; see [`disable_eventual_fairness`].
    is_clock_far_ahead: bool,
}

impl Kernel {
    pub fn current_process(&self) -> Process {
        self.threads.all[self.threads.current].process
    }

    /// Returns the monotonic time of the calling thread's host.
    pub fn monotonic_time(&self) -> Duration {
        if self.threads.is_clock_far_ahead { FAR_FUTURE } else { self.uptime(self.current_host()) }
    }

    pub fn fill_random(&mut self, bytes: &mut [u8]) {
        self.threads.all[self.threads.current].rng.fill_bytes(bytes);
    }

    pub fn at_thread_exit(&mut self, destructor: Box<dyn FnOnce()>) {
        self.threads.all[self.threads.current].destructors.push(destructor);
    }

    /// Lets a blocked thread continue. Returns false if it was not blocked.
    pub(super) fn wake(&mut self, id: ThreadId) -> bool {
        let thread = &mut self.threads.all[id];
        let State::Blocked { timer } = thread.state else { return false };
        thread.state = State::Runnable;
        if let Some(timer) = timer {
            self.timers.remove(&timer);
        }
        if self.rng.random_ratio(1, CPU_WAIT_ODDS) {
            let delay = CPU_WAIT_MAX.mul_f64(self.rng.random());
            self.set_timer(self.now + delay, Event::Run(id));
        } else {
            self.threads.ready.push(id);
        }
        true
    }

    pub(super) fn time_out(&mut self, id: ThreadId) {
        self.threads.all[id].has_timed_out = self.wake(id);
    }

    pub(super) fn kill_threads(&mut self, process: Process) {
        for thread in self.threads.all.iter_mut().filter(|thread| thread.process == process) {
            if let State::Blocked { timer: Some(timer) } = thread.state {
                self.timers.remove(&timer);
            }
            (thread.state, thread.context) = (State::Ended, None);
        }
    }

    /// Chooses the next thread to run, advancing the clock until one is ready. Returns `None` if none ever will be.
    fn next_thread(&mut self) -> Option<Context> {
        self.now += SWITCH_TIME;
        loop {
            self.fire_timers();
            if self.threads.ready.is_empty() {
                self.now = self.timers.first_key_value()?.0.0;
                continue;
            }
            let id = self.threads.ready.swap_remove(self.rng.random_range(0..self.threads.ready.len()));
            let thread = &mut self.threads.all[id];
            if let Some(held) = &mut self.processes[thread.process.0].held {
                held.push(id);
            } else if let Some(context) = thread.context.take() {
                self.threads.current = id;
                self.statistics.switches += 1;
                self.trace(id as u64);
                self.trace(self.now.as_nanos() as u64);
                return Some(context);
            }
        }
    }

    /// Takes back the context of the thread that has just run, which is `None` if the thread has finished.
    fn put_back(&mut self, context: Option<Context>) {
        let thread = &mut self.threads.all[self.threads.current];
        if context.is_none() {
            thread.state = State::Ended;
            if let Some(joiner) = thread.joiner {
                self.wake(joiner);
            }
        } else if thread.state != State::Ended {
            thread.context = context;
        }
    }
}

/// Runs a simulation until `main` returns.
pub(crate) fn run<T: 'static>(seed: u64, main: impl FnOnce() -> T + 'static) -> Result<T, Error> {
    let mut kernel = Kernel::new(seed);
    let host = kernel.add_host(Ipv4Addr::new(10, 0, 0, 1)).expect("a new kernel has no hosts");
    let process = kernel.add_process(host, "main");
    let (kernel, outcome) = (Rc::new(RefCell::new(kernel)), Rc::new(RefCell::new(None)));
    let slot = outcome.clone();
    add_thread(&kernel, process, move || {
        let result = catch_unwind(AssertUnwindSafe(main));
        slot.replace(Some(result.map_err(|_| Error::Panicked)));
    })?;
    loop {
        let context = kernel.borrow_mut().next_thread().ok_or(Error::Deadlock)?;
        let started = kernel.borrow().is_measuring_cpu.then(real_cpu_time);
        let context = context.resume();
        let mut kernel = kernel.borrow_mut();
        if let Some(started) = started {
            let process = kernel.current_process();
            kernel.processes[process.0].cpu_time += real_cpu_time() - started;
        }
        kernel.put_back(context);
        if let Some(outcome) = outcome.take() {
            return outcome;
        }
    }
}

fn real_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Starts a thread in `process`. A panic that leaves `main` kills the process.
pub(crate) fn spawn_in(process: Process, main: impl FnOnce() + 'static) -> io::Result<ThreadId> {
    add_thread(&context::shared_kernel(), process, main)
}

fn add_thread(kernel: &Rc<RefCell<Kernel>>, process: Process, main: impl FnOnce() + 'static) -> io::Result<ThreadId> {
    let context = Context::new(kernel.clone(), move || {
        disable_eventual_fairness();
        if catch_unwind(AssertUnwindSafe(main)).is_err() {
            process.kill();
        }
        while let Some(destructor) = with(|kernel| kernel.threads.all[kernel.threads.current].destructors.pop()) {
            destructor();
        }
    })?;
    let kernel = &mut *kernel.borrow_mut();
    let id = kernel.threads.all.len();
    kernel.threads.all.push(Thread {
        process,
        state: State::Runnable,
        context: Some(context),
        has_timed_out: false,
        joiner: None,
        destructors: Vec::new(),
        rng: StdRng::from_rng(&mut kernel.rng),
    });
    kernel.threads.ready.push(id);
    kernel.statistics.threads += 1;
    Ok(id)
}

/// Makes `parking_lot` independent of memory addresses, which differ between runs.
///
/// A lock is handed directly to a waiter whenever a timer in the lock's hash bucket has expired, and the bucket depends
/// on the lock's address. The timers are set when the table grows, which happens only when a thread first parks. This
/// function makes that first call while the clock is so far ahead that the timers never expire.
#[expect(unsafe_code, reason = "`park` is the only way to register a thread with parking_lot")]
fn disable_eventual_fairness() {
    with(|kernel| kernel.threads.is_clock_far_ahead = true);
    let key = 0_u8;
    // SAFETY: no other code knows the key, and the callbacks do nothing. Validation fails, so the thread never sleeps.
    unsafe {
        let token = parking_lot_core::DEFAULT_PARK_TOKEN;
        parking_lot_core::park((&raw const key).addr(), || false, || {}, |_, _| {}, token, None);
    }
    with(|kernel| kernel.threads.is_clock_far_ahead = false);
}

/// Blocks the calling thread until it is woken, or until the simulation's time is `deadline`. Returns false after a
/// timeout.
pub(crate) fn block_until(deadline: Option<Duration>) -> bool {
    let id = with(|kernel| {
        let id = kernel.threads.current;
        let timer = deadline.map(|deadline| kernel.set_timer(deadline, Event::Timeout(id)));
        let thread = &mut kernel.threads.all[id];
        (thread.state, thread.has_timed_out) = (State::Blocked { timer }, false);
        id
    });
    context::suspend();
    with(|kernel| !kernel.threads.all[id].has_timed_out)
}

pub(crate) fn sleep(duration: Duration) {
    let deadline = with(|kernel| kernel.now.saturating_add(duration));
    while block_until(Some(deadline)) {}
}

/// Waits until a thread has ended.
pub(crate) fn join(id: ThreadId) {
    with(|kernel| kernel.threads.all[id].joiner = Some(kernel.threads.current));
    while with(|kernel| kernel.threads.all[id].state != State::Ended) {
        block_until(None);
    }
}

/// Never returns if the calling thread has been killed.
pub(crate) fn stop_if_killed() {
    if with(|kernel| kernel.threads.all[kernel.threads.current].state == State::Ended) {
        context::suspend();
        unreachable!("a killed thread is never resumed");
    }
}
