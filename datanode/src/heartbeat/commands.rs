//! Executes the SCM's commands in separate tasks, so that a slow delete does not delay heartbeats and make this
//! datanode look dead.

use std::collections::BTreeMap;
use std::sync::Arc;

use ozone_common::env::Clock;
use ozone_common::id::ContainerId;
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::convert::container_id;
use ozone_proto::scm::v1::{
    CloseContainer, DeleteBlocks, DeleteReplica, Marks, NodeMarks, PackContainer, ReplicateContainer,
};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio_util::task::TaskTracker;

use super::hub::Listener;
use super::marks::MarkFile;
use super::term::TermGuard;
use crate::metrics::ReportMetrics;
use crate::replication::Copier;
use crate::store::{LocalRange, Store};

/// LIMIT: maximum number of running commands. At the limit, no more commands are read from the streams.
const COMMANDS_MAX: usize = 256;

/// Executes the commands of all heartbeat streams.
pub(crate) struct Orders {
    store: Arc<Store>,
    term: TermGuard,
    marks: MarkFile,
    clock: Arc<dyn Clock>,
    places: Arc<Semaphore>,
    /// Running deletes, with the streams that wait for their acknowledgement. The SCM repeats commands, and a new
    /// leader resends those of the old one. The key includes the containers, because the SCM can resend a transaction
    /// with more containers if this datanode has received another replica in the meantime.
    deleting: Mutex<BTreeMap<(u64, Vec<u64>), Vec<Arc<Listener>>>>,
    copier: Arc<Copier>,
    tasks: TaskTracker,
    metrics: Arc<ReportMetrics>,
    failure_lines: RateLimit,
}

impl Orders {
    /// Creates an executor that spawns its tasks on `tasks`.
    pub fn new(
        store: Arc<Store>,
        copier: Arc<Copier>,
        term: TermGuard,
        marks: MarkFile,
        clock: Arc<dyn Clock>,
        metrics: Arc<ReportMetrics>,
        tasks: TaskTracker,
    ) -> Arc<Self> {
        let places = Arc::new(Semaphore::new(COMMANDS_MAX));
        let failure_lines = RateLimit::every_ms(10_000);
        Arc::new(Self {
            store,
            term,
            marks,
            clock,
            places,
            deleting: Mutex::default(),
            copier,
            tasks,
            metrics,
            failure_lines,
        })
    }

    /// Waits for a permit to run one more command. This method is cancel-safe.
    pub async fn place(&self) -> OwnedSemaphorePermit {
        self.places.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Returns a receiver of the marks that this datanode has stored.
    pub fn watch_marks(&self) -> watch::Receiver<NodeMarks> {
        self.marks.subscribe()
    }

    /// Returns the stored marks for a report, and marks them as seen in `stored`.
    pub fn marks_to_report(&self, stored: &mut watch::Receiver<NodeMarks>) -> NodeMarks {
        // ORDER: the marks before the term, because an accepted rollback stores them in the opposite order.
        let marks = *stored.borrow_and_update();
        NodeMarks { scm_term: self.term.highest(), ..marks }
    }

    /// Stores the managers' latest marks.
    pub fn store_marks(self: &Arc<Self>, term: u64, marks: Marks, place: OwnedSemaphorePermit) {
        let orders = self.clone();
        self.tasks.spawn_blocking(move || {
            if let Err(error) = orders.marks.update(marks, term, &orders.term) {
                orders.failed("store marks", term, &error);
            }
            drop(place);
        });
    }

    /// Starts to close a replica. The store's changes later report that it is CLOSED.
    pub fn close(self: &Arc<Self>, term: u64, command: CloseContainer, place: OwnedSemaphorePermit) {
        let orders = self.clone();
        self.tasks.spawn(async move {
            let done = orders.carry_out_close(term, &command).await;
            match done {
                Ok(()) => orders.metrics.closes.increment(1),
                Err(error) => orders.failed("close", command.container, &error),
            }
            drop(place);
        });
    }

    async fn carry_out_close(self: &Arc<Self>, term: u64, command: &CloseContainer) -> Result<()> {
        let container = container_id(command.container)?;
        self.admit(term).await?;
        tracing::info!(%container, epoch = command.epoch, term, "closing a container at the SCM's request");
        let (sender, done) = oneshot::channel();
        let CloseContainer { epoch, members, opened_ms, .. } = command;
        self.store.close_container(container, *epoch, (members, *opened_ms), tell(sender));
        answered(done).await
    }

    /// Replicates a container to this datanode. Needs no permit, because the replicator has its own limits.
    pub fn replicate(self: &Arc<Self>, term: u64, command: ReplicateContainer) {
        let orders = self.clone();
        self.tasks.spawn(async move {
            let copy = async {
                orders.admit(term).await?;
                orders.copier.copy(&command).await
            };
            if let Err(error) = copy.await {
                orders.failed("replicate", command.container, &error);
            }
        });
    }

    /// Packs a container of small blocks into another container. Needs no permit, because the replicator has its own
    /// limits.
    pub fn pack(self: &Arc<Self>, term: u64, command: PackContainer) {
        let orders = self.clone();
        self.tasks.spawn(async move {
            let pack = async {
                orders.admit(term).await?;
                orders.copier.pack(&command).await
            };
            if let Err(error) = pack.await {
                orders.failed("pack", command.container, &error);
            }
        });
    }

    /// Removes a replica, unless the command has expired. After that deadline the SCM may rely on the replica again.
    pub fn remove(self: &Arc<Self>, term: u64, command: DeleteReplica, place: OwnedSemaphorePermit) {
        let orders = self.clone();
        self.tasks.spawn(async move {
            let remove = async {
                let container = container_id(command.container)?;
                orders.admit(term).await?;
                if command.not_after_ms != 0 && command.not_after_ms < orders.clock.now_ms() {
                    let text = "the command has expired, or this datanode's clock is ahead of the SCM's";
                    return Err(Error::new(ErrorCode::DeadlineExceeded, text));
                }
                tracing::info!(%container, term, "removing a replica at the SCM's request");
                let (sender, done) = oneshot::channel();
                orders.store.remove(container, tell(sender));
                answered(done).await
            };
            if let Err(error) = remove.await {
                orders.failed("remove", command.container, &error);
            }
            drop(place);
        });
    }

    /// Deletes blocks, and then acknowledges the transaction on `subscriber`'s stream and on every other stream that
    /// has sent the same command in the meantime.
    pub fn delete(
        self: &Arc<Self>,
        term: u64,
        command: DeleteBlocks,
        listener: Arc<Listener>,
        place: OwnedSemaphorePermit,
    ) {
        let what = (command.transaction, command.containers.iter().map(|part| part.container).collect::<Vec<_>>());
        {
            let mut deleting = self.deleting.lock();
            let begun = deleting.contains_key(&what);
            let asking = deleting.entry(what.clone()).or_default();
            if !asking.iter().any(|other| Arc::ptr_eq(other, &listener)) {
                asking.push(listener);
            }
            if begun {
                return;
            }
        }
        let orders = self.clone();
        self.tasks.spawn(async move {
            let done = orders.carry_out_delete(term, &command).await;
            let asking = orders.deleting.lock().remove(&what).unwrap_or_default();
            match done {
                Ok(()) => {
                    orders.metrics.deletes.increment(1);
                    asking.iter().for_each(|listener| listener.answer(command.transaction));
                }
                // The transaction is not acknowledged, so the SCM sends it again.
                Err(error) => orders.failed("delete", command.transaction, &error),
            }
            drop(place);
        });
    }

    async fn carry_out_delete(self: &Arc<Self>, term: u64, command: &DeleteBlocks) -> Result<()> {
        // Validate the whole command before deleting anything.
        let parts = command.containers.iter().map(|part| {
            let ranges = part.ranges.iter().map(|range| LocalRange { first: range.first, count: range.count });
            Ok((container_id(part.container)?, ranges.collect::<Vec<_>>()))
        });
        let parts = parts.collect::<Result<Vec<(ContainerId, Vec<LocalRange>)>>>()?;
        self.admit(term).await?;
        let mut waiting = Vec::with_capacity(parts.len());
        for (container, ranges) in parts {
            let (sender, done) = oneshot::channel();
            self.store.delete(container, &ranges, command.transaction, tell(sender));
            waiting.push(done);
        }
        for done in waiting {
            answered(done).await?;
        }
        Ok(())
    }

    async fn admit(self: &Arc<Self>, term: u64) -> Result<()> {
        if self.term.is_obeyed(term) {
            return Ok(());
        }
        // Accepting a new term writes to the disk.
        let orders = self.clone();
        let admitted = tokio::task::spawn_blocking(move || orders.term.admit(term)).await;
        admitted.map_err(|error| Error::internal(format!("failed to check a command's term: {error}")))?
    }

    fn failed(&self, what: &'static str, subject: u64, error: &Error) {
        let counter = if error.code == ErrorCode::NotLeader { &self.metrics.stale } else { &self.metrics.failed };
        counter.increment(1);
        if let Some(held_back) = self.failure_lines.pass() {
            tracing::warn!(command = what, subject, %error, held_back, "failed to execute an SCM command");
        }
    }
}

fn tell(sender: oneshot::Sender<Result<()>>) -> impl FnOnce(Result<()>) + Send + 'static {
    // The receiver is dropped only when the process is stopping.
    move |outcome| drop(sender.send(outcome))
}

async fn answered(done: oneshot::Receiver<Result<()>>) -> Result<()> {
    done.await.unwrap_or_else(|_| {
        Err(Error::new(ErrorCode::ShuttingDown, "the store stopped before the operation completed"))
    })
}
