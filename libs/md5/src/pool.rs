//! Brings messages together that are hashed at the same time.
//!
//! A batch waits until somebody waits for it, which is when its message's next one is full. By then most other messages have a batch
//! here too, and a worker takes all of them on by one pass at a time, the oldest first, in lanes for up to eight. Hashed as soon as they
//! come, batches would seldom meet, and one alone takes as long as eight together.
//!
//! Workers run on threads that may block. There are as many as are needed for the batches that somebody waits for; what is left over when
//! one ends goes back to the others that wait.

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

/// LIMIT: blocks of each message in a pass. Whoever comes meanwhile waits for its end: 0.1 ms.
const PASS_MAX: usize = 1024;

/// The workers and what waits for them. Clones are the same pool; one belongs to one runtime.
#[derive(Clone, Default)]
pub struct Pool {
    queue: Arc<Mutex<Queue>>,
}

/// Between two calls of the pool the workers have lanes for all jobs that are due.
#[derive(Default)]
struct Queue {
    /// Jobs in nobody's lanes, by number.
    waiting: BTreeMap<u64, Job>,
    /// Those that wait and those in lanes.
    jobs: usize,
    /// The number of the next job.
    next: u64,
    /// Jobs of lower numbers are due: somebody waits for one of them.
    due_before: u64,
    /// How many they are.
    due: usize,
    workers: usize,
}

/// A batch of one message.
struct Job {
    number: u64,
    context: Context,
    /// What is left of the piece in hand.
    piece: Bytes,
    later: std::vec::IntoIter<Bytes>,
    answer: oneshot::Sender<Context>,
}

/// A batch on its way; gives its message back. It is due once it is polled, which is to be done on the runtime, and given up where it is dropped.
pub struct Batch {
    pool: Pool,
    number: u64,
    answered: oneshot::Receiver<Context>,
}

impl Pool {
    /// Takes a message on over the next pieces, together with others.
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

    /// Makes a job due, and with it all that are here: they take no longer together. Gives the number of workers that the caller has to
    /// start for them.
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

    /// One pass of a worker with these jobs in its lanes; `false` once it is to end.
    fn turn(&self, jobs: &mut Vec<Job>) -> bool {
        if !self.regroup(jobs) {
            return false;
        }
        for done in jobs.extract_if(.., |job| !job.seek()) {
            // ORDER: first it is counted out. The answer may bring the message's next batch, which would seem to need another worker.
            self.queue.lock().count_out(done.number);
            let _ = done.answer.send(done.context); // Whoever asked may be gone.
        }
        pass(jobs);
        true
    }

    /// Fills a worker's lanes with the oldest jobs; `false` where the others have lanes for all that are due.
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
    /// It fails only where the worker died.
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
        // One in a worker's lanes leaves them after the pass.
        if queue.waiting.remove(&self.number).is_some() {
            queue.count_out(self.number);
        }
    }
}

impl Job {
    /// Whole blocks at hand.
    fn blocks(&self) -> usize {
        self.piece.len() / BLOCK
    }

    /// Goes on to the next whole blocks; pieces end anywhere, so what lies between is hashed on the way. `false` where there are no
    /// more, or nobody waits for them.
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

/// Takes each message on by as many blocks as all have at hand.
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

    /// What may happen next, in any order.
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

    /// A pool whose workers take turns as they are told to.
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
                        assert!(self.workers.swap_remove(at).is_empty(), "it leaves nothing behind");
                    }
                }
                Event::IsHurried(_) | Event::IsDropped(_) | Event::Turn(_) => {}
            }
            let queue = self.pool.queue.lock();
            assert_eq!(queue.workers, self.workers.len());
            assert_eq!(queue.jobs, queue.waiting.len() + self.workers.iter().map(Vec::len).sum::<usize>());
            assert!(queue.due <= queue.workers * lanes::width(), "there are lanes for all that are due");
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
                let context = batch.answered.try_recv().expect("all are answered when the last worker ends");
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
