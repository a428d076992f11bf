//! File descriptors, edge-triggered epoll and eventfd, as far as tokio uses them.

use std::collections::VecDeque;
use std::os::fd::RawFd;

use super::sockets::SocketId;
use super::{Kernel, Result, ThreadId};
use crate::Process;

/// The lowest simulated descriptor. Real descriptors are far lower.
pub(crate) const FIRST: RawFd = 1 << 30;

/// The object behind a descriptor.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    Epoll(usize),
    /// An eventfd. Tokio only writes to one, to wake a runtime, so it needs no counter.
    Event,
    Socket(SocketId),
}

/// The registration of a descriptor with an epoll instance.
struct Watch {
    epoll: usize,
    interest: u32,
    token: u64,
    /// Whether the descriptor is in the instance's queue.
    is_queued: bool,
}

struct Descriptor {
    process: Process,
    target: Target,
    watch: Option<Watch>,
}

#[derive(Default)]
struct Epoll {
    /// The descriptors whose state has changed since they were last reported.
    queue: VecDeque<RawFd>,
    waiter: Option<ThreadId>,
}

/// The descriptors of all processes. Numbers are never reused.
#[derive(Default)]
pub(super) struct Table {
    open: Vec<Option<Descriptor>>,
    epolls: Vec<Epoll>,
}

impl Table {
    fn get(&mut self, fd: RawFd) -> Result<&mut Descriptor> {
        self.open.get_mut((fd - FIRST) as usize).and_then(Option::as_mut).ok_or(libc::EBADF)
    }

    fn epoll(&mut self, fd: RawFd) -> Result<usize> {
        match self.get(fd)?.target {
            Target::Epoll(index) => Ok(index),
            _ => Err(libc::EINVAL),
        }
    }
}

impl Kernel {
    /// Returns a new descriptor of the calling process.
    pub fn open(&mut self, target: Target) -> RawFd {
        let (fd, process) = (FIRST + self.descriptors.open.len() as RawFd, self.current_process());
        self.descriptors.open.push(Some(Descriptor { process, target, watch: None }));
        if let Target::Socket(id) = target
            && let Some(socket) = self.network.get(id)
        {
            socket.descriptors.push(fd);
        }
        fd
    }

    pub fn target(&mut self, fd: RawFd) -> Result<Target> {
        Ok(self.descriptors.get(fd)?.target)
    }

    pub fn close(&mut self, fd: RawFd) -> Result<()> {
        let target = self.target(fd)?;
        self.close_target(fd, target);
        Ok(())
    }

    /// Closes the descriptors of a killed process. Its eventfds stay open, because a channel that it shared with
    /// another process can still wake its runtime, and tokio panics if that fails.
    pub(super) fn close_all(&mut self, process: Process) {
        let closes = |open: &&Descriptor| open.process == process && !matches!(open.target, Target::Event);
        for index in 0..self.descriptors.open.len() {
            if let Some(descriptor) = self.descriptors.open[index].as_ref().filter(closes) {
                self.close_target(FIRST + index as RawFd, descriptor.target);
            }
        }
    }

    fn close_target(&mut self, fd: RawFd, target: Target) {
        self.descriptors.open[(fd - FIRST) as usize] = None;
        if let Target::Socket(id) = target
            && let Some(socket) = self.network.get(id)
        {
            socket.descriptors.retain(|other| *other != fd);
            if socket.descriptors.is_empty() {
                self.close_socket(id);
            }
        }
    }

    pub fn create_epoll(&mut self) -> RawFd {
        self.descriptors.epolls.push(Epoll::default());
        self.open(Target::Epoll(self.descriptors.epolls.len() - 1))
    }

    /// Registers `fd` with an epoll instance for the events in `interest`.
    pub fn watch(&mut self, epoll: RawFd, fd: RawFd, interest: u32, token: u64) -> Result<()> {
        if interest & libc::EPOLLET as u32 == 0 {
            return Err(libc::EOPNOTSUPP);
        }
        let epoll = self.descriptors.epoll(epoll)?;
        let descriptor = self.descriptors.get(fd)?;
        descriptor.watch = Some(Watch { epoll, interest, token, is_queued: false });
        if matches!(descriptor.target, Target::Socket(_)) {
            self.notify(fd);
        }
        Ok(())
    }

    pub fn unwatch(&mut self, fd: RawFd) -> Result<()> {
        self.descriptors.get(fd)?.watch.take().map(drop).ok_or(libc::ENOENT)
    }

    /// Reports a change of `fd` to the epoll instance that watches it.
    pub fn notify(&mut self, fd: RawFd) {
        let Ok(Descriptor { watch: Some(watch), .. }) = self.descriptors.get(fd) else { return };
        if std::mem::replace(&mut watch.is_queued, true) {
            return;
        }
        let index = watch.epoll;
        let epoll = &mut self.descriptors.epolls[index];
        epoll.queue.push_back(fd);
        if let Some(waiter) = epoll.waiter.take() {
            self.wake(waiter);
        }
    }

    /// Returns the events and the token of the next descriptor that has changed and is ready.
    pub fn next_event(&mut self, epoll: RawFd) -> Result<Option<(u32, u64)>> {
        let epoll = self.descriptors.epoll(epoll)?;
        while let Some(fd) = self.descriptors.epolls[epoll].queue.pop_front() {
            let Ok(Descriptor { target, watch: Some(watch), .. }) = self.descriptors.get(fd) else { continue };
            if watch.epoll != epoll {
                continue;
            }
            watch.is_queued = false;
            let (wanted, token) = (watch.interest | (libc::EPOLLERR | libc::EPOLLHUP) as u32, watch.token);
            let events = wanted
                & match *target {
                    Target::Socket(id) => self.readiness(id),
                    _ => libc::EPOLLIN as u32,
                };
            if events != 0 {
                return Ok(Some((events, token)));
            }
        }
        Ok(None)
    }

    /// Sets whether the next change of a watched descriptor wakes the calling thread.
    pub fn set_epoll_waiter(&mut self, epoll: RawFd, is_waiting: bool) -> Result<()> {
        let epoll = self.descriptors.epoll(epoll)?;
        self.descriptors.epolls[epoll].waiter = is_waiting.then_some(self.threads.current);
        Ok(())
    }
}
