//! Whether this member leads, since when, and in which term: whoever does what only a leader may do asks here.
//!
//! Commands to datanodes carry the term in which they were decided, never the latest that this member has heard of: so datanodes that obeyed the next leader
//! refuse what a deposed one still sends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::log::Leader;
use crate::scm::Scm;

/// Until a member is asked again that seems to lead and did not say so. Calls do not wait for it, only closing and deleting do.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// A time of leading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leading {
    /// The term.
    pub term: u64,
    /// Boot time of its beginning.
    pub since: Duration,
}

/// What a member knows of its own leading.
#[derive(Default)]
pub(crate) struct Leadership {
    leading: watch::Sender<Option<Leading>>,
    /// Whether another role has seen more of the SCM's history than this member has ([`crate::rollback`]).
    is_suspended: AtomicBool,
}

impl Leadership {
    /// The present time of leading; nothing on a follower, or while the leader's work is suspended.
    pub fn now(&self) -> Option<Leading> {
        self.leading.borrow().filter(|_| !self.is_suspended.load(Ordering::SeqCst))
    }

    /// Suspends or resumes all work that only a leader may do.
    pub fn suspend(&self, is_suspended: bool) {
        if self.is_suspended.swap(is_suspended, Ordering::SeqCst) && !is_suspended {
            self.leading.send_if_modified(|leading| leading.is_some());
        }
    }

    /// Told at each change.
    pub fn changes(&self) -> watch::Receiver<Option<Leading>> {
        self.leading.subscribe()
    }
}

/// Keeps [`Scm::leadership`] up to date until shutdown.
pub(crate) async fn run(scm: Arc<Scm>, shutdown: CancellationToken) {
    let looking = async {
        let mut changes = scm.log.status_changes();
        loop {
            while !look(&scm).await {
                tokio::time::sleep(ASK_AGAIN_AFTER).await;
            }
            if changes.changed().await.is_err() {
                // Nothing will change any more.
                std::future::pending::<()>().await;
            }
        }
    };
    shutdown.run_until_cancelled(looking).await;
}

/// One look. False where the member and its status disagree.
pub(crate) async fn look(scm: &Scm) -> bool {
    let known = *scm.leadership.leading.borrow();
    let status = scm.log.status();
    let leads = status.leader.then_some(status.term);
    if leads == known.map(|leading| leading.term) {
        return true;
    }
    let leading = match leads {
        None => None,
        // The parts of `status` may be of different moments: the member itself says which term it is.
        Some(_) => match scm.log.leader().await {
            Ok(Leader::Here { term }) => Some(Leading { term, since: scm.env.clock.boot() }),
            _ => None,
        },
    };
    if leading.map(|leading| leading.term) != known.map(|leading| leading.term) {
        match leading {
            Some(Leading { term, .. }) => {
                tracing::info!(term, "this SCM leads: it closes containers and deletes blocks")
            }
            None => tracing::info!("this SCM follows: it only watches datanodes"),
        }
        scm.leadership.leading.send_replace(leading);
    }
    leads == leading.map(|leading| leading.term)
}
