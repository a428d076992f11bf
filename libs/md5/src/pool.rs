//! Groups the batches of concurrent messages so that they are hashed together.
//!
//! A batch stays queued until its caller awaits it, which happens when the message's next batch is full. By then most
//! other messages have queued a batch too. A worker advances up to eight of them in each pass, oldest first. If batches
//! were hashed on arrival, they would rarely overlap, and one batch takes as long as eight.
//!
//! Workers run on blocking threads. The pool runs only as many workers as the due batches need. When a worker exits, it
//! returns its unfinished batches to the queue.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::RecvError;

use crate::lanes::{self, Lane};
use crate::{BLOCK_BYTES, Context};

/// LIMIT: Maximum number of blocks per message in one pass. A new batch waits for the current pass, which takes up to
/// 0.1 ms.
const PASS_BLOCKS_MAX: usize = 1024;

/// A queue of batches and the workers that hash them. Clones share the same pool. Use a pool on only one runtime.
#[derive(Clone, Default)]
pub struct Pool {
    queue: Arc<Mutex<Queue>>,
}

/// The pool's shared state. Invariant: whenever the lock is free, the workers have enough lanes for all due jobs.
#[derive(Default)]
struct Queue {
    /// The jobs that no worker holds, by job number.
    waiting: BTreeMap<u64, Job>,
    /// Total number of jobs, both waiting and held by workers.
    job_count: usize,
    /// The number of the next job.
    next_number: u64,
    /// Jobs with a lower number than this are due, because a caller has awaited one of them.
    due_before: u64,
    /// Number of due jobs.
    due_count: usize,
    workers: usize,
}

/// The work of hashing one batch of a message.
struct Job {
    number: u64,
    context: Context,
    /// The unhashed remainder of the current chunk.
    chunk: Bytes,
    remaining_chunks: std::vec::IntoIter<Bytes>,
    result_tx: oneshot::Sender<Context>,
}

/// A future that resolves to the message's updated [`Context`].
///
/// The batch becomes due when it is first polled, which must happen on the runtime. Dropping the future cancels the
/// batch.
pub struct Batch {
    pool: Pool,
    number: u64,
    result_rx: oneshot::Receiver<Context>,
}

impl Pool {
    /// Queues the next chunks of a message, to be hashed together with other messages.
    pub fn update(&self, context: Context, chunks: Vec<Bytes>) -> Batch {
        let (result_tx, result_rx) = oneshot::channel();
        let mut queue = self.queue.lock();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.job_count += 1;
        let job = Job { number, context, chunk: Bytes::new(), remaining_chunks: chunks.into_iter(), result_tx };
        queue.waiting.insert(number, job);
        Batch { pool: self.clone(), number, result_rx }
    }

    /// Marks a job as due, along with all other queued jobs, because hashing them together takes no longer. Returns the
    /// number of workers that the caller must start.
    fn mark_due(&self, number: u64) -> usize {
        let mut queue = self.queue.lock();
        if number < queue.due_before {
            return 0;
        }
        queue.due_before = queue.next_number;
        queue.due_count = queue.job_count;
        let missing = queue.due_count.div_ceil(lanes::width()).saturating_sub(queue.workers);
        queue.workers += missing;
        missing
    }

    /// Runs one pass of a worker that holds `jobs`. Returns `false` if the worker must exit.
    fn run_worker_pass(&self, jobs: &mut Vec<Job>) -> bool {
        if !self.refill_lanes(jobs) {
            return false;
        }
        for done in jobs.extract_if(.., |job| !job.advance_to_whole_blocks()) {
            // ORDER: Update the counts before sending the result. The result may trigger the message's next batch,
            // which would otherwise appear to need another worker.
            self.queue.lock().decrement_counts(done.number);
            let _ = done.result_tx.send(done.context); // The caller may have dropped the batch.
        }
        hash_blocks(jobs);
        true
    }

    /// Fills a worker's lanes with the oldest jobs. Returns `false` if the other workers have enough lanes for all due
    /// jobs.
    fn refill_lanes(&self, jobs: &mut Vec<Job>) -> bool {
        let mut queue = self.queue.lock();
        queue.waiting.extend(jobs.drain(..).map(|job| (job.number, job)));
        if queue.due_count <= (queue.workers - 1) * lanes::width() {
            queue.workers -= 1;
            return false;
        }
        jobs.extend(std::iter::from_fn(|| queue.waiting.pop_first()).map(|(_, job)| job).take(lanes::width()));
        true
    }
}

impl Queue {
    fn decrement_counts(&mut self, number: u64) {
        self.job_count -= 1;
        self.due_count -= usize::from(number < self.due_before);
    }
}

impl Future for Batch {
    /// An error means that the worker died.
    type Output = Result<Context, RecvError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<Self::Output> {
        for _ in 0..self.pool.mark_due(self.number) {
            let pool = self.pool.clone();
            tokio::task::spawn_blocking(move || {
                let mut jobs = Vec::new();
                while pool.run_worker_pass(&mut jobs) {}
            });
        }
        Pin::new(&mut self.result_rx).poll(cx)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let mut queue = self.pool.queue.lock();
        // If a worker holds the job, the worker discards it after the current pass.
        if queue.waiting.remove(&self.number).is_some() {
            queue.decrement_counts(self.number);
        }
    }
}

impl Job {
    /// Returns the number of whole blocks in the current chunk.
    fn whole_blocks(&self) -> usize {
        self.chunk.len() / BLOCK_BYTES
    }

    /// Advances to the next run of whole blocks, hashing the partial blocks at chunk boundaries on the way. Returns
    /// `false` if the job has no more blocks or was canceled.
    fn advance_to_whole_blocks(&mut self) -> bool {
        while self.context.buffered_len() > 0 || self.whole_blocks() == 0 {
            let partial_len = self.chunk.len().min(BLOCK_BYTES - self.context.buffered_len());
            self.context.update(&self.chunk.split_to(partial_len));
            if self.chunk.is_empty() {
                let Some(chunk) = self.remaining_chunks.next() else { return false };
                self.chunk = chunk;
            }
        }
        !self.result_tx.is_closed()
    }
}

/// Hashes the same number of blocks for every job: as many as all of their current chunks contain, up to the limit.
fn hash_blocks(jobs: &mut [Job]) {
    let count = jobs.iter().map(Job::whole_blocks).min().unwrap_or(0).min(PASS_BLOCKS_MAX);
    let mut lanes: Vec<Lane<'_>> =
        jobs.iter_mut().map(|job| job.context.lane(&job.chunk.as_chunks().0[..count])).collect();
    lanes::compress(&mut lanes);
    for job in jobs {
        job.chunk.advance(count * BLOCK_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use md5::{Digest as _, Md5};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    /// An event that can occur at any time.
    #[derive(Clone, Debug)]
    enum Event {
        Submit(Vec<Vec<u8>>),
        Await(Index),
        Cancel(Index),
        WorkerPass(Index),
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            4 => vec(vec(any::<u8>(), 0..400), 0..5).prop_map(Event::Submit),
            2 => any::<Index>().prop_map(Event::Await),
            1 => any::<Index>().prop_map(Event::Cancel),
            4 => any::<Index>().prop_map(Event::WorkerPass),
        ]
    }

    /// A pool whose workers are stepped manually by the test.
    #[derive(Default)]
    struct Fixture {
        pool: Pool,
        workers: Vec<Vec<Job>>,
        submitted: Vec<(Batch, Vec<u8>)>,
    }

    impl Fixture {
        fn apply(&mut self, event: Event) {
            match event {
                Event::Submit(chunks) => {
                    let message = chunks.concat();
                    let chunks = chunks.into_iter().map(Bytes::from).collect();
                    self.submitted.push((self.pool.update(Context::default(), chunks), message));
                }
                Event::Await(index) if !self.submitted.is_empty() => {
                    let missing = self.pool.mark_due(index.get(&self.submitted).0.number);
                    self.workers.extend((0..missing).map(|_| Vec::new()));
                }
                Event::Cancel(index) if !self.submitted.is_empty() => {
                    drop(self.submitted.swap_remove(index.index(self.submitted.len())));
                }
                Event::WorkerPass(index) if !self.workers.is_empty() => {
                    let worker = index.index(self.workers.len());
                    if !self.pool.run_worker_pass(&mut self.workers[worker]) {
                        assert!(self.workers.swap_remove(worker).is_empty(), "an exiting worker must hold no jobs");
                    }
                }
                Event::Await(_) | Event::Cancel(_) | Event::WorkerPass(_) => {}
            }
            let queue = self.pool.queue.lock();
            assert_eq!(queue.workers, self.workers.len());
            assert_eq!(queue.job_count, queue.waiting.len() + self.workers.iter().map(Vec::len).sum::<usize>());
            assert!(queue.due_count <= queue.workers * lanes::width(), "every due job must have a lane");
            let due = |job: &&Job| job.number < queue.due_before;
            let all = queue.waiting.values().chain(self.workers.iter().flatten());
            assert_eq!(queue.due_count, all.filter(due).count());
        }
    }

    proptest! {
        #[test]
        fn digests_are_correct_for_any_order_of_events(events in vec(event(), 0..80), last in any::<Index>()) {
            let mut fixture = Fixture::default();
            for event in events {
                fixture.apply(event);
            }
            for _ in 0..2 {
                while !fixture.workers.is_empty() {
                    fixture.apply(Event::WorkerPass(last));
                }
                let waiting = fixture.pool.queue.lock().waiting.keys().next_back().copied();
                let missing = waiting.map_or(0, |number| fixture.pool.mark_due(number));
                fixture.workers.extend((0..missing).map(|_| Vec::new()));
            }
            for (mut batch, message) in fixture.submitted {
                let context = batch.result_rx.try_recv().expect("every batch should be finished");
                prop_assert_eq!(&context.finish()[..], &Md5::digest(message)[..]);
            }
        }
    }

    #[tokio::test]
    async fn hashes_many_concurrent_messages() {
        let pool = Pool::default();
        let messages = (0..20_u8).map(|number| {
            let pool = pool.clone();
            tokio::spawn(async move {
                let chunk = Bytes::from(vec![number; 10_000 + 1000 * usize::from(number)]);
                let mut context = Context::default();
                for _ in 0..20 {
                    context = pool.update(context, vec![chunk.clone(); 3]).await.unwrap();
                }
                assert_eq!(context.finish()[..], Md5::digest(chunk.repeat(60))[..]);
            })
        });
        for message in messages.collect::<Vec<_>>() {
            message.await.unwrap();
        }
    }
}
