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
use crate::{BLOCK, Context};

/// LIMIT: Maximum number of blocks per message in one pass. A new batch waits for the current pass, which takes up to
/// 0.1 ms.
const PASS_MAX: usize = 1024;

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
    jobs: usize,
    /// The number of the next job.
    next: u64,
    /// Jobs with a lower number than this are due, because a caller has awaited one of them.
    due_before: u64,
    /// Number of due jobs.
    due: usize,
    workers: usize,
}

/// The work of hashing one batch of a message.
struct Job {
    number: u64,
    context: Context,
    /// The unhashed remainder of the current chunk.
    piece: Bytes,
    later: std::vec::IntoIter<Bytes>,
    answer: oneshot::Sender<Context>,
}

/// A future that resolves to the message's updated [`Context`].
///
/// The batch becomes due when it is first polled, which must happen on the runtime. Dropping the future cancels the
/// batch.
pub struct Batch {
    pool: Pool,
    number: u64,
    answered: oneshot::Receiver<Context>,
}

impl Pool {
    /// Queues the next chunks of a message, to be hashed together with other messages.
    pub fn update(&self, context: Context, pieces: Vec<Bytes>) -> Batch {
        let (answer, answered) = oneshot::channel();
        let mut queue = self.queue.lock();
        let number = queue.next;
        queue.next += 1;
        queue.jobs += 1;
        let job = Job { number, context, piece: Bytes::new(), later: pieces.into_iter(), answer };
        queue.waiting.insert(number, job);
        Batch { pool: self.clone(), number, answered }
    }

    /// Marks a job as due, along with all other queued jobs, because hashing them together takes no longer. Returns the
    /// number of workers that the caller must start.
    fn hurry(&self, number: u64) -> usize {
        let mut queue = self.queue.lock();
        if number < queue.due_before {
            return 0;
        }
        (queue.due_before, queue.due) = (queue.next, queue.jobs);
        let missing = queue.due.div_ceil(lanes::width()).saturating_sub(queue.workers);
        queue.workers += missing;
        missing
    }

    /// Runs one pass of a worker that holds `jobs`. Returns `false` if the worker must exit.
    fn turn(&self, jobs: &mut Vec<Job>) -> bool {
        if !self.regroup(jobs) {
            return false;
        }
        for done in jobs.extract_if(.., |job| !job.seek()) {
            // ORDER: Update the counts before sending the result. The result may trigger the message's next batch,
            // which would otherwise appear to need another worker.
            self.queue.lock().count_out(done.number);
            let _ = done.answer.send(done.context); // The caller may have dropped the batch.
        }
        pass(jobs);
        true
    }

    /// Fills a worker's lanes with the oldest jobs. Returns `false` if the other workers have enough lanes for all due
    /// jobs.
    fn regroup(&self, jobs: &mut Vec<Job>) -> bool {
        let mut queue = self.queue.lock();
        queue.waiting.extend(jobs.drain(..).map(|job| (job.number, job)));
        if queue.due <= (queue.workers - 1) * lanes::width() {
            queue.workers -= 1;
            return false;
        }
        jobs.extend(std::iter::from_fn(|| queue.waiting.pop_first()).map(|(_, job)| job).take(lanes::width()));
        true
    }
}

impl Queue {
    fn count_out(&mut self, number: u64) {
        self.jobs -= 1;
        self.due -= usize::from(number < self.due_before);
    }
}

impl Future for Batch {
    /// An error means that the worker died.
    type Output = Result<Context, RecvError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<Self::Output> {
        for _ in 0..self.pool.hurry(self.number) {
            let pool = self.pool.clone();
            tokio::task::spawn_blocking(move || {
                let mut jobs = Vec::new();
                while pool.turn(&mut jobs) {}
            });
        }
        Pin::new(&mut self.answered).poll(cx)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let mut queue = self.pool.queue.lock();
        // If a worker holds the job, the worker discards it after the current pass.
        if queue.waiting.remove(&self.number).is_some() {
            queue.count_out(self.number);
        }
    }
}

impl Job {
    /// Returns the number of whole blocks in the current chunk.
    fn blocks(&self) -> usize {
        self.piece.len() / BLOCK
    }

    /// Advances to the next run of whole blocks, hashing the partial blocks at chunk boundaries on the way. Returns
    /// `false` if the job has no more blocks or was canceled.
    fn seek(&mut self) -> bool {
        while self.context.begun() > 0 || self.blocks() == 0 {
            let odd = self.piece.len().min(BLOCK - self.context.begun());
            self.context.update(&self.piece.split_to(odd));
            if self.piece.is_empty() {
                let Some(piece) = self.later.next() else { return false };
                self.piece = piece;
            }
        }
        !self.answer.is_closed()
    }
}

/// Hashes the same number of blocks for every job: as many as all of their current chunks contain, up to the limit.
fn pass(jobs: &mut [Job]) {
    let count = jobs.iter().map(Job::blocks).min().unwrap_or(0).min(PASS_MAX);
    let mut lanes: Vec<Lane<'_>> =
        jobs.iter_mut().map(|job| job.context.lane(&job.piece.as_chunks().0[..count])).collect();
    lanes::compress(&mut lanes);
    for job in jobs {
        job.piece.advance(count * BLOCK);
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
        Joins(Vec<Vec<u8>>),
        IsHurried(Index),
        IsDropped(Index),
        Turn(Index),
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            4 => vec(vec(any::<u8>(), 0..400), 0..5).prop_map(Event::Joins),
            2 => any::<Index>().prop_map(Event::IsHurried),
            1 => any::<Index>().prop_map(Event::IsDropped),
            4 => any::<Index>().prop_map(Event::Turn),
        ]
    }

    /// A pool whose workers are stepped manually by the test.
    #[derive(Default)]
    struct World {
        pool: Pool,
        workers: Vec<Vec<Job>>,
        asked: Vec<(Batch, Vec<u8>)>,
    }

    impl World {
        fn happen(&mut self, event: Event) {
            match event {
                Event::Joins(pieces) => {
                    let whole = pieces.concat();
                    let pieces = pieces.into_iter().map(Bytes::from).collect();
                    self.asked.push((self.pool.update(Context::default(), pieces), whole));
                }
                Event::IsHurried(index) if !self.asked.is_empty() => {
                    let missing = self.pool.hurry(index.get(&self.asked).0.number);
                    self.workers.extend((0..missing).map(|_| Vec::new()));
                }
                Event::IsDropped(index) if !self.asked.is_empty() => {
                    drop(self.asked.swap_remove(index.index(self.asked.len())));
                }
                Event::Turn(index) if !self.workers.is_empty() => {
                    let at = index.index(self.workers.len());
                    if !self.pool.turn(&mut self.workers[at]) {
                        assert!(self.workers.swap_remove(at).is_empty(), "an exiting worker must hold no jobs");
                    }
                }
                Event::IsHurried(_) | Event::IsDropped(_) | Event::Turn(_) => {}
            }
            let queue = self.pool.queue.lock();
            assert_eq!(queue.workers, self.workers.len());
            assert_eq!(queue.jobs, queue.waiting.len() + self.workers.iter().map(Vec::len).sum::<usize>());
            assert!(queue.due <= queue.workers * lanes::width(), "every due job must have a lane");
            let due = |job: &&Job| job.number < queue.due_before;
            let all = queue.waiting.values().chain(self.workers.iter().flatten());
            assert_eq!(queue.due, all.filter(due).count());
        }
    }

    proptest! {
        #[test]
        fn messages_join_and_leave_in_any_order(events in vec(event(), 0..80), last in any::<Index>()) {
            let mut world = World::default();
            for event in events {
                world.happen(event);
            }
            for _ in 0..2 {
                while !world.workers.is_empty() {
                    world.happen(Event::Turn(last));
                }
                let waiting = world.pool.queue.lock().waiting.keys().next_back().copied();
                let missing = waiting.map_or(0, |number| world.pool.hurry(number));
                world.workers.extend((0..missing).map(|_| Vec::new()));
            }
            for (mut batch, whole) in world.asked {
                let context = batch.answered.try_recv().expect("every batch should be finished");
                prop_assert_eq!(&context.finish()[..], &Md5::digest(whole)[..]);
            }
        }
    }

    #[tokio::test]
    async fn batches_of_many_messages_on_threads() {
        let pool = Pool::default();
        let messages = (0..20_u8).map(|number| {
            let pool = pool.clone();
            tokio::spawn(async move {
                let piece = Bytes::from(vec![number; 10_000 + 1000 * usize::from(number)]);
                let mut context = Context::default();
                for _ in 0..20 {
                    context = pool.update(context, vec![piece.clone(); 3]).await.unwrap();
                }
                assert_eq!(context.finish()[..], Md5::digest(piece.repeat(60))[..]);
            })
        });
        for message in messages.collect::<Vec<_>>() {
            message.await.unwrap();
        }
    }
}
