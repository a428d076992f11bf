//! Tracks whether this member is the leader, in which term and since when. All leader-only work checks here first.
//!
//! A command to a datanode carries the term in which it was decided, never the latest term that this member has seen. A
//! datanode that has accepted a command from the next leader therefore rejects the commands of a deposed leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::scm::Scm;

/// Delay before checking again if the log's status and the Raft member disagree about leadership. This delays only
/// background work such as closing and deleting, not calls.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A term in which this member is the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderTerm {
    /// The Raft term.
    pub term: u64,
    /// The boot time at which this member became the leader.
    pub since: Duration,
}

/// This member's leadership state.
#[derive(Default)]
pub(crate) struct Leadership {
    current: watch::Sender<Option<LeaderTerm>>,
    /// Whether another role has seen more of the SCM's history than this member has ([`crate::rollback`]).
    is_suspended: AtomicBool,
}

impl Leadership {
    /// Returns the current leader term, or `None` on a follower and while the leader's work is suspended.
    pub fn current(&self) -> Option<LeaderTerm> {
        self.current.borrow().filter(|_| !self.is_suspended.load(Ordering::SeqCst))
    }

    /// Returns the current leader term like [`Leadership::current`], but also while the leader's work is suspended.
    pub fn even_if_suspended(&self) -> Option<LeaderTerm> {
        *self.current.borrow()
    }

    /// Suspends or resumes all work that only a leader may do.
    pub fn suspend(&self, is_suspended: bool) {
        if self.is_suspended.swap(is_suspended, Ordering::SeqCst) && !is_suspended {
            self.current.send_if_modified(|leading| leading.is_some());
        }
    }

    /// Returns a receiver that is notified of every leadership change.
    pub fn subscribe(&self) -> watch::Receiver<Option<LeaderTerm>> {
        self.current.subscribe()
    }
}

/// Keeps [`Scm::leadership`] up to date until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let tracking = async {
        let mut changes = scm.log.status_changes();
        loop {
            while !refresh(&scm).await {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            if changes.changed().await.is_err() {
                // The log has shut down, so its status can no longer change.
                std::future::pending::<()>().await;
            }
        }
    };
    shutdown.run_until_cancelled(tracking).await;
}

/// Updates [`Scm::leadership`] once. Returns false if the log's status and the Raft member disagree, in which case the
/// caller should retry.
pub(crate) async fn refresh(scm: &Scm) -> bool {
    let previous = *scm.leadership.current.borrow();
    let status = scm.log.status();
    let status_term = status.leader.then_some(status.term);
    if status_term == previous.map(|leading| leading.term) {
        return true;
    }
    let current = match status_term {
        None => None,
        // The fields of `status` are not read atomically, so query the Raft member for the term.
        Some(_) => scm.log.leader_term().await.ok().map(|term| LeaderTerm { term, since: scm.env.clock.boot() }),
    };
    if current.map(|leading| leading.term) != previous.map(|leading| leading.term) {
        match current {
            Some(LeaderTerm { term, .. }) => {
                tracing::info!(term, "this SCM became the leader; starting background work")
            }
            None => tracing::info!("this SCM is no longer the leader; stopping background work"),
        }
        scm.leadership.current.send_replace(current);
    }
    status_term == current.map(|leading| leading.term)
}
