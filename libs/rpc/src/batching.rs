//! Lets concurrent small requests share system calls and wakeups, which cost more than the requests themselves.
//!
//! A consumer that is woken for the first item of a batch usually runs at once: tokio polls a woken task next, and the
//! kernel lets a woken thread preempt its waker. The consumer then handles one item at a time. The types here postpone
//! it until the producer has nothing more to add. None of them waits for a timer, so a single request is not delayed.
//!
//! - Between tasks: a connection waits for its [`SendTurn`] before it writes.
//! - Between threads: the producer runs in [`defer_wakeups`], and the consumer waits on a [`Signal`] or with a
//!   [`DeferringWaker`].

use std::cell::RefCell;
use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Condvar;

thread_local! {
    /// The wakeups that this thread has postponed, or `None` outside of [`defer_wakeups`].
    static DEFERRED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs `work`, and postpones until its end the wakeups that it causes through a [`Signal`], a [`DeferringWaker`] or a
/// connection of the block transport. `work` must be short, and must not wait for anything that it wakes.
pub fn defer_wakeups<T>(work: impl FnOnce() -> T) -> T {
    /// Delivers the wakeups, also if `work` panics.
    struct Deliver;

    impl Drop for Deliver {
        fn drop(&mut self) {
            DEFERRED.take().into_iter().flatten().for_each(Waker::wake);
        }
    }

    if DEFERRED.with_borrow(Option::is_some) {
        return work();
    }
    DEFERRED.set(Some(Vec::new()));
    let _deliver = Deliver;
    work()
}

/// Delivers the wakeups that this thread has postponed so far. Call it if the work turns out to be slow.
pub fn deliver_wakeups() {
    let deferred = DEFERRED.with_borrow_mut(|deferred| deferred.as_mut().map(std::mem::take));
    deferred.into_iter().flatten().for_each(Waker::wake);
}

/// Wakes `waker` now, or at the end of the enclosing [`defer_wakeups`].
pub(crate) fn wake(waker: Waker) {
    let immediate = DEFERRED.with_borrow_mut(|deferred| match deferred {
        Some(deferred) => {
            if !deferred.last().is_some_and(|last| last.will_wake(&waker)) {
                deferred.push(waker);
            }
            None
        }
        None => Some(waker),
    });
    immediate.into_iter().for_each(Waker::wake);
}

/// A condition variable for one waiting thread, whose notifications [`defer_wakeups`] can postpone.
#[derive(Default)]
pub struct Signal(Arc<Notifier>);

#[derive(Default)]
struct Notifier(Condvar);

impl Wake for Notifier {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Signal {
    /// Wakes the waiting thread now, or at the end of the enclosing [`defer_wakeups`].
    pub fn notify(&self) {
        wake(self.0.clone().into());
    }
}

impl Deref for Signal {
    type Target = Condvar;

    fn deref(&self) -> &Condvar {
        &self.0.0
    }
}

/// Wraps a task's waker, so that [`defer_wakeups`] also applies to wakeups through channels.
#[derive(Default)]
pub(crate) struct DeferringWaker(Option<(Arc<Forward>, Waker)>);

struct Forward(Waker);

impl Wake for Forward {
    fn wake(self: Arc<Self>) {
        wake(self.0.clone());
    }
}

impl DeferringWaker {
    /// Returns the waker to use in place of `task`.
    pub(crate) fn wrap(&mut self, task: &Waker) -> &Waker {
        self.0.take_if(|(forward, _)| !forward.0.will_wake(task));
        let create = || {
            let forward = Arc::new(Forward(task.clone()));
            (forward.clone(), forward.into())
        };
        &self.0.get_or_insert_with(create).1
    }
}

/// Postpones a write until the thread's other ready tasks have run, so that their messages join it. A busy thread runs
/// at most 61 tasks first, which is tokio's event interval.
#[derive(Default)]
pub(crate) struct SendTurn(Option<BoxFuture<'static, ()>>);

impl SendTurn {
    /// Returns `Pending` once, and then `Ready`. The next call starts over.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.0.get_or_insert_with(|| tokio::task::yield_now().boxed()).poll_unpin(cx));
        self.0 = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use parking_lot::Mutex;

    use super::*;

    #[derive(Default)]
    struct Wakeups(AtomicUsize);

    impl Wake for Wakeups {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Wakeups {
        fn count(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn wakeups_are_merged_and_wait_for_the_outermost_scope() {
        let task = Arc::new(Wakeups::default());
        let waker = DeferringWaker::default().wrap(&task.clone().into()).clone();
        defer_wakeups(|| {
            defer_wakeups(|| waker.wake_by_ref());
            waker.wake_by_ref();
            assert_eq!(task.count(), 0);
        });
        assert_eq!(task.count(), 1);
        waker.wake();
        assert_eq!(task.count(), 2, "nothing is postponed outside of a scope");
    }

    #[test]
    fn a_panic_loses_no_wakeup() {
        let task = Arc::new(Wakeups::default());
        let work = || {
            wake(task.clone().into());
            panic!("an injected fault");
        };
        assert!(std::panic::catch_unwind(|| defer_wakeups::<()>(work)).is_err());
        assert_eq!(task.count(), 1);
    }

    #[test]
    fn the_wrapper_follows_the_task() {
        let (first, second) = (Arc::new(Wakeups::default()), Arc::new(Wakeups::default()));
        let mut wrapper = DeferringWaker::default();
        wrapper.wrap(&first.clone().into());
        wrapper.wrap(&second.clone().into()).wake_by_ref();
        assert_eq!((first.count(), second.count()), (0, 1));
    }

    #[test]
    fn a_signal_reaches_the_waiting_thread() {
        let (items, signal) = (Mutex::new(0), Signal::default());
        std::thread::scope(|threads| {
            let consumer = threads.spawn(|| {
                let mut items = items.lock();
                signal.wait_while(&mut items, |items| *items < 3);
                *items
            });
            defer_wakeups(|| {
                for _ in 0..3 {
                    *items.lock() += 1;
                    signal.notify();
                }
            });
            assert_eq!(consumer.join().unwrap(), 3);
        });
    }

    #[tokio::test]
    async fn ready_tasks_run_before_the_turn() {
        let sender = tokio::spawn(async {
            let mut turn = SendTurn::default();
            for _ in 0..2 {
                let others: Vec<_> = (0..10).map(|_| tokio::spawn(async {})).collect();
                std::future::poll_fn(|cx| turn.poll(cx)).await;
                assert!(others.iter().all(|task| task.is_finished()));
            }
        });
        sender.await.unwrap();
    }
}
