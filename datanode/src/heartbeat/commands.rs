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
    CloseContainer, CountLiveBlocks, DeleteBlocks, DeleteReplica, DiskCommand, DiskResult, Marks, NodeMarks,
    PackContainer, Registered, ReplicaDescription, ReplicaLabel, ReplicateContainer,
};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio_util::task::TaskTracker;

use super::hub::Subscriber;
use super::marks::MarkFile;
use super::term::TermGuard;
use crate::disks::Disks;
use crate::metrics::HeartbeatMetrics;
use crate::replication::Replicator;
use crate::store::{LocalRange, ReplicaCondition, Store};

/// LIMIT: maximum number of running commands. At the limit, no more commands are read from the streams.
const COMMANDS_MAX: usize = 256;

/// Executes the commands of all heartbeat streams.
pub(crate) struct CommandExecutor {
    store: Arc<Store>,
    disks: Arc<Disks>,
    term: TermGuard,
    marks: MarkFile,
    clock: Arc<dyn Clock>,
    permits: Arc<Semaphore>,
    /// Running deletes, with the streams that wait for their acknowledgement. The SCM repeats commands, and a new
    /// leader resends those of the old one. The key includes the containers, because the SCM can resend a transaction
    /// with more containers if this datanode has received another replica in the meantime.
    running_deletes: Mutex<BTreeMap<(u64, Vec<u64>), Vec<Arc<Subscriber>>>>,
    /// Held while the term or the marks are written, so that a data directory that hangs blocks only one thread.
    storing: tokio::sync::Mutex<()>,
    /// Held while labels are written.
    labeling: Mutex<()>,
    replicator: Arc<Replicator>,
    tasks: TaskTracker,
    metrics: Arc<HeartbeatMetrics>,
    failure_log_limit: RateLimit,
}

impl CommandExecutor {
    /// Creates an executor that spawns its tasks on `tasks`.
    pub fn new(
        disks: Arc<Disks>,
        replicator: Arc<Replicator>,
        term: TermGuard,
        marks: MarkFile,
        clock: Arc<dyn Clock>,
        metrics: Arc<HeartbeatMetrics>,
        tasks: TaskTracker,
    ) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(COMMANDS_MAX));
        let failure_log_limit = RateLimit::every_ms(10_000);
        Arc::new(Self {
            store: disks.store.clone(),
            disks,
            term,
            marks,
            clock,
            permits,
            running_deletes: Mutex::default(),
            storing: tokio::sync::Mutex::default(),
            labeling: Mutex::default(),
            replicator,
            tasks,
            metrics,
            failure_log_limit,
        })
    }

    /// Waits for a permit to run one more command. This method is cancel-safe.
    pub async fn acquire_permit(&self) -> OwnedSemaphorePermit {
        self.permits.clone().acquire_owned().await.expect("the semaphore is never closed")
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
    pub fn store_marks(self: &Arc<Self>, term: u64, marks: Marks, permit: OwnedSemaphorePermit) {
        let executor = self.clone();
        self.tasks.spawn(async move {
            if let Err(error) = executor.store_state(move |it| it.marks.update(marks, term, &it.term)).await {
                executor.record_failure("store marks", Subject::Term(term), &error);
            }
            drop(permit);
        });
    }

    /// Enables the formats that an SCM's response to the registration allows.
    pub fn accept(&self, registered: &Registered) {
        if registered.may_store_hardware {
            self.disks.store_hardware();
        }
    }

    /// Stores labels, unless an earlier command is still doing so. The SCM sends the missing ones again.
    pub fn label(self: &Arc<Self>, labels: Vec<ReplicaLabel>, permit: OwnedSemaphorePermit) {
        let executor = self.clone();
        self.tasks.spawn_blocking(move || {
            let Some(_labeling) = executor.labeling.try_lock() else { return };
            for label in labels {
                if let Err(error) = executor.store.set_label(&label) {
                    executor.record_failure("label", Subject::Container(label.container), &error);
                }
            }
            drop(permit);
        });
    }

    /// Describes replicas on `subscriber`'s stream.
    pub fn describe(self: &Arc<Self>, containers: Vec<u64>, subscriber: Arc<Subscriber>, permit: OwnedSemaphorePermit) {
        let executor = self.clone();
        self.tasks.spawn_blocking(move || {
            for container in containers {
                let described = container_id(container).and_then(|id| executor.store.describe_replica(id));
                subscriber.add_description(described.unwrap_or_else(|error| {
                    executor.record_failure("describe", Subject::Container(container), &error);
                    ReplicaDescription { container, ..ReplicaDescription::default() }
                }));
            }
            drop(permit);
        });
    }

    /// Starts to close a replica. The store's changes later report that it is CLOSED.
    pub fn close(self: &Arc<Self>, term: u64, command: CloseContainer, permit: OwnedSemaphorePermit) {
        let executor = self.clone();
        self.tasks.spawn(async move {
            let result = executor.execute_close(term, &command).await;
            match result {
                Ok(()) => executor.metrics.closes.increment(1),
                Err(error) => executor.record_failure("close", Subject::Container(command.container), &error),
            }
            drop(permit);
        });
    }

    async fn execute_close(self: &Arc<Self>, term: u64, command: &CloseContainer) -> Result<()> {
        let container = container_id(command.container)?;
        self.check_term(term).await?;
        // The SCM repeats the command for as long as a container has only placeholders.
        if self.store.replica_condition(container) != ReplicaCondition::Closed {
            tracing::info!(%container, epoch = command.epoch, term, "closing a container at the SCM's request");
        }
        let (sender, done) = oneshot::channel();
        let CloseContainer { epoch, members, opened_ms, .. } = command;
        self.store.close_container(container, *epoch, (members, *opened_ms), send_result(sender));
        receive_result(done).await
    }

    /// Replicates a container to this datanode. Needs no permit, because the replicator has its own limits.
    pub fn replicate(self: &Arc<Self>, term: u64, command: ReplicateContainer) {
        let executor = self.clone();
        self.tasks.spawn(async move {
            let replication = async {
                executor.check_term(term).await?;
                executor.replicator.replicate(&command).await
            };
            if let Err(error) = replication.await {
                executor.record_failure("replicate", Subject::Container(command.container), &error);
            }
        });
    }

    /// Packs a container of small blocks into another container. Needs no permit, because the replicator has its own
    /// limits.
    pub fn pack(self: &Arc<Self>, term: u64, command: PackContainer) {
        let executor = self.clone();
        self.tasks.spawn(async move {
            let pack = async {
                executor.check_term(term).await?;
                executor.replicator.pack(&command).await
            };
            if let Err(error) = pack.await {
                executor.record_failure("pack", Subject::Container(command.container), &error);
            }
        });
    }

    /// Counts the live blocks of a packed container, and responds on `subscriber`'s stream. Needs no permit, because
    /// the replicator has its own limits.
    pub fn count_live_blocks(self: &Arc<Self>, command: CountLiveBlocks, subscriber: Arc<Subscriber>) {
        let executor = self.clone();
        self.tasks.spawn(async move {
            match executor.replicator.count_live_blocks(&command).await {
                Ok(counted) => subscriber.add_live_blocks(counted),
                Err(error) => executor.record_failure("count blocks", Subject::Container(command.container), &error),
            }
        });
    }

    /// Removes a replica, unless the command has expired. After that deadline the SCM may rely on the replica again.
    pub fn remove(self: &Arc<Self>, term: u64, command: DeleteReplica, permit: OwnedSemaphorePermit) {
        let executor = self.clone();
        self.tasks.spawn(async move {
            let remove = async {
                let container = container_id(command.container)?;
                executor.check_term(term).await?;
                if command.not_after_ms != 0 && command.not_after_ms < executor.clock.now_ms() {
                    let text = "the command has expired, or this datanode's clock is ahead of the SCM's";
                    return Err(Error::new(ErrorCode::DeadlineExceeded, text));
                }
                tracing::info!(%container, term, "removing a replica at the SCM's request");
                let (sender, done) = oneshot::channel();
                executor.store.remove(container, send_result(sender));
                receive_result(done).await?;
                executor.replicator.adopt_duplicate(container).await
            };
            if let Err(error) = remove.await {
                executor.record_failure("remove", Subject::Container(command.container), &error);
            }
            drop(permit);
        });
    }

    /// Runs an admin's disk command, and passes the result to `respond`. The command has its own thread, which shutdown
    /// does not wait for, because it may access a disk that hangs.
    pub fn manage_disk(
        self: &Arc<Self>,
        term: u64,
        command: DiskCommand,
        respond: impl FnOnce(DiskResult) + Send + 'static,
        permit: OwnedSemaphorePermit,
    ) {
        let executor = self.clone();
        let work = move || {
            let id = command.id;
            let request = command.request.unwrap_or_default();
            let outcome =
                executor.term.admit(term).and_then(|()| executor.disks.execute(&request, command.may_give_up));
            respond(match outcome {
                Ok(gives_up) => DiskResult { id, gives_up, disks: executor.disks.describe(), ..DiskResult::default() },
                Err(error) => {
                    tracing::warn!(action = ?request.action(), %error, "failed to execute a disk command");
                    DiskResult { id, error_code: error.code as u32, error: error.message, ..DiskResult::default() }
                }
            });
            drop(permit);
        };
        if let Err(error) = std::thread::Builder::new().name("disk-command".into()).spawn(work) {
            let error = Error::internal(format!("failed to start a thread: {error}"));
            self.record_failure("manage a disk", Subject::Term(term), &error);
        }
    }

    /// Deletes blocks, and then acknowledges the transaction on `subscriber`'s stream and on every other stream that
    /// has sent the same command in the meantime.
    pub fn delete(
        self: &Arc<Self>,
        term: u64,
        command: DeleteBlocks,
        subscriber: Arc<Subscriber>,
        permit: OwnedSemaphorePermit,
    ) {
        let key = (command.transaction, command.containers.iter().map(|part| part.container).collect::<Vec<_>>());
        {
            let mut running = self.running_deletes.lock();
            let is_running = running.contains_key(&key);
            let waiters = running.entry(key.clone()).or_default();
            if !waiters.iter().any(|other| Arc::ptr_eq(other, &subscriber)) {
                waiters.push(subscriber);
            }
            if is_running {
                return;
            }
        }
        let executor = self.clone();
        self.tasks.spawn(async move {
            let result = executor.execute_delete(term, &command).await;
            let waiters = executor.running_deletes.lock().remove(&key).unwrap_or_default();
            match result {
                Ok(()) => {
                    executor.metrics.deletes.increment(1);
                    waiters.iter().for_each(|subscriber| subscriber.acknowledge_delete(command.transaction));
                }
                // The transaction is not acknowledged, so the SCM sends it again.
                Err(error) => executor.record_failure("delete", Subject::Transaction(command.transaction), &error),
            }
            drop(permit);
        });
    }

    async fn execute_delete(self: &Arc<Self>, term: u64, command: &DeleteBlocks) -> Result<()> {
        // Validate the whole command before deleting anything.
        let parts = command.containers.iter().map(|part| {
            let ranges = part.ranges.iter().map(|range| LocalRange { first: range.first, count: range.count });
            Ok((container_id(part.container)?, ranges.collect::<Vec<_>>()))
        });
        let parts = parts.collect::<Result<Vec<(ContainerId, Vec<LocalRange>)>>>()?;
        self.check_term(term).await?;
        let mut waiting = Vec::with_capacity(parts.len());
        for (container, ranges) in parts {
            let (sender, done) = oneshot::channel();
            self.store.delete(container, &ranges, command.transaction, send_result(sender));
            waiting.push(done);
        }
        for done in waiting {
            receive_result(done).await?;
        }
        Ok(())
    }

    async fn check_term(self: &Arc<Self>, term: u64) -> Result<()> {
        if self.term.is_current(term) {
            return Ok(());
        }
        // Accepting a new term writes to the disk.
        self.store_state(move |executor| executor.term.admit(term)).await
    }

    /// Runs `write`, which blocks on the data directory.
    async fn store_state(self: &Arc<Self>, write: impl FnOnce(&Self) -> Result<()> + Send + 'static) -> Result<()> {
        let _storing = self.storing.lock().await;
        let executor = self.clone();
        let written = tokio::task::spawn_blocking(move || write(&executor)).await;
        written.map_err(|error| Error::internal(format!("failed to update a state file: {error}")))?
    }

    fn record_failure(&self, command: &'static str, subject: Subject, error: &Error) {
        let counter = if error.code == ErrorCode::NotLeader { &self.metrics.stale } else { &self.metrics.failed };
        counter.increment(1);
        if let Some(suppressed) = self.failure_log_limit.pass() {
            // A field with the value `None` is not logged.
            let (container, transaction, term) = match subject {
                Subject::Container(id) => (Some(id), None, None),
                Subject::Transaction(id) => (None, Some(id), None),
                Subject::Term(term) => (None, None, Some(term)),
            };
            tracing::warn!(
                command, container, transaction, term, %error, suppressed,
                "failed to execute an SCM command"
            );
        }
    }
}

/// The value that identifies a failed command in the log.
#[derive(Clone, Copy)]
enum Subject {
    Container(u64),
    Transaction(u64),
    Term(u64),
}

fn send_result(sender: oneshot::Sender<Result<()>>) -> impl FnOnce(Result<()>) + Send + 'static {
    // The receiver is dropped only when the process is stopping.
    move |outcome| drop(sender.send(outcome))
}

async fn receive_result(done: oneshot::Receiver<Result<()>>) -> Result<()> {
    done.await.unwrap_or_else(|_| {
        Err(Error::new(ErrorCode::ShuttingDown, "the store stopped before the operation completed"))
    })
}
