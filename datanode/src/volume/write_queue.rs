//! The job queue of a writer thread.
//!
//! LIMIT: the queue is bounded by bytes and by job count. A full queue rejects jobs immediately, and the client backs
//! off. Whole blocks may fill only [`PUT_SHARE`] of the bytes; the rest is reserved for blocks that are streamed in
//! chunks, because those writes cannot start over. Deletes, discards and segment ends are always accepted, because they
//! are rare and free space.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BlockId;
use ozone_common::{Error, ErrorCode};
use parking_lot::{Condvar, Mutex};

use crate::replica_state::{OpenBlock, Replica};
use crate::types::{Durability, LocalRange, Seal};

/// LIMIT: maximum number of jobs in one queue.
const JOBS_MAX: usize = 1 << 15;
/// The fraction of the queue's bytes that whole blocks may fill, as numerator and denominator.
const PUTS: [usize; 2] = [3, 8];
/// Bytes charged for each job in addition to its payload.
const JOB_BYTES: usize = 256;

/// A callback that is called once with the result of a job.
pub(crate) type Done<T = ()> = Box<dyn FnOnce(Result<T, Error>) + Send>;

/// A unit of work for a writer thread.
pub(crate) enum Job {
    /// Writes a whole block. If `seen_before` is set, the block may already have a row with a promise, which must be
    /// checked.
    Put {
        replica: Arc<Replica>,
        block: BlockId,
        epoch: u32,
        crcs: Vec<u32>,
        data: Bytes,
        durability: Durability,
        known: bool,
        done: Done,
    },
    /// Appends data to a block at `offset`. `block_crc` is the CRC32C of the block including this data.
    Chunk {
        replica: Arc<Replica>,
        open: Arc<OpenBlock>,
        offset: u64,
        crcs: Vec<u32>,
        block_crc: u32,
        data: Bytes,
        done: Done,
    },
    /// Makes an open block final.
    Finish { replica: Arc<Replica>, open: Arc<OpenBlock>, length: u64, done: Done },
    /// Seals a block. Runs in its own batch, after all earlier jobs have been applied.
    Seal { replica: Arc<Replica>, seal: Seal, done: Done<u64> },
    /// Writes tombstones for ranges of blocks.
    Delete { replica: Arc<Replica>, ranges: Vec<LocalRange>, transaction: u64, done: Done },
    /// Drops unfinished blocks because the replica is closing.
    Discard { replica: Arc<Replica>, blocks: Vec<BlockId>, done: Done },
    /// Durably ends the writer thread's active segment of a replica. Runs in its own batch.
    End { replica: Arc<Replica>, done: Done },
}

impl Job {
    pub(crate) fn replica(&self) -> &Arc<Replica> {
        match self {
            Self::Put { replica, .. }
            | Self::Chunk { replica, .. }
            | Self::Finish { replica, .. }
            | Self::Seal { replica, .. }
            | Self::Delete { replica, .. }
            | Self::Discard { replica, .. }
            | Self::End { replica, .. } => replica,
        }
    }

    /// Returns the number of bytes that the job occupies in memory.
    fn size(&self) -> usize {
        match self {
            Self::Put { data, .. } | Self::Chunk { data, .. } => data.len() + JOB_BYTES,
            _ => JOB_BYTES,
        }
    }

    /// Returns whether a full queue rejects this job.
    fn can_be_refused(&self) -> bool {
        matches!(self, Self::Put { .. } | Self::Chunk { .. } | Self::Finish { .. } | Self::Seal { .. })
    }

    /// Completes the job with `error` without running it.
    pub(crate) fn refuse(self, error: Error) {
        match self {
            Self::Put { done, .. }
            | Self::Chunk { done, .. }
            | Self::Finish { done, .. }
            | Self::Delete { done, .. }
            | Self::Discard { done, .. }
            | Self::End { done, .. } => done(Err(error)),
            Self::Seal { done, .. } => done(Err(error)),
        }
    }
}

#[derive(Default)]
struct Waiting {
    jobs: VecDeque<Job>,
    bytes: usize,
    /// The error for new jobs, once the queue is closed.
    closed: Option<Error>,
}

/// The bounded job queue of one writer thread.
pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    arrived: Condvar,
    bytes_max: usize,
}

/// A job that the queue rejected, and the reason.
pub(crate) struct Refused(pub Box<Job>, pub Error);

impl Queue {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { waiting: Mutex::default(), arrived: Condvar::new(), bytes_max }
    }

    /// Appends a job, or returns it with an error if the queue is closed or full.
    pub(crate) fn push(&self, job: Job) -> Result<(), Refused> {
        let mut waiting = self.waiting.lock();
        if let Some(why) = waiting.closed.clone() {
            drop(waiting);
            return Err(Refused(Box::new(job), why));
        }
        let size = job.size();
        let bytes_max = match job {
            Job::Put { .. } => self.bytes_max / PUTS[1] * PUTS[0],
            _ => self.bytes_max,
        };
        let full = waiting.bytes + size > bytes_max || waiting.jobs.len() >= JOBS_MAX;
        if full && job.can_be_refused() {
            drop(waiting);
            metrics::counter!("ozone_datanode_overloaded_total").increment(1);
            return Err(Refused(
                Box::new(job),
                Error::new(ErrorCode::Overloaded, "the disk volume's write queue is full"),
            ));
        }
        waiting.bytes += size;
        waiting.jobs.push_back(job);
        let first = waiting.jobs.len() == 1;
        drop(waiting);
        if first {
            self.arrived.notify_one();
        }
        Ok(())
    }

    /// Takes the next batch of up to `bytes_max` bytes and `jobs_max` jobs. A `Seal` or an `End` forms its own batch.
    /// Blocks while the queue is empty, and returns `None` once it is closed and empty.
    pub(crate) fn take(&self, bytes_max: usize, jobs_max: usize) -> Option<Vec<Job>> {
        let mut waiting = self.waiting.lock();
        while waiting.jobs.is_empty() {
            if waiting.closed.is_some() {
                return None;
            }
            self.arrived.wait(&mut waiting);
        }
        Some(Self::some(&mut waiting, bytes_max, jobs_max))
    }

    /// Works like [`WriteQueue::take`], but returns an empty batch instead of blocking.
    #[cfg(test)]
    pub(crate) fn take_now(&self, bytes_max: usize, jobs_max: usize) -> Vec<Job> {
        Self::some(&mut self.waiting.lock(), bytes_max, jobs_max)
    }

    fn some(waiting: &mut Waiting, bytes_max: usize, jobs_max: usize) -> Vec<Job> {
        let mut taken = Vec::with_capacity(waiting.jobs.len().min(jobs_max));
        let mut bytes = 0;
        while let Some(job) = waiting.jobs.front() {
            let alone = matches!(job, Job::Seal { .. } | Job::End { .. });
            let size = job.size();
            if !taken.is_empty() && (alone || bytes + size > bytes_max || taken.len() >= jobs_max) {
                break;
            }
            bytes += size;
            taken.extend(waiting.jobs.pop_front());
            if alone {
                break;
            }
        }
        waiting.bytes -= bytes;
        taken
    }

    /// Locks the queue until the returned guard is dropped.
    #[cfg(test)]
    pub(crate) fn hold(&self) -> impl Drop + '_ {
        self.waiting.lock()
    }

    /// Removes and returns the most recently queued job.
    #[cfg(test)]
    pub(crate) fn take_back(&self) -> Option<Job> {
        let mut waiting = self.waiting.lock();
        let job = waiting.jobs.pop_back()?;
        waiting.bytes -= job.size();
        Some(job)
    }

    /// Rejects new jobs with `error`. The writer thread still processes the jobs that are already queued.
    pub(crate) fn close(&self, why: Error) {
        self.waiting.lock().closed.get_or_insert(why);
        self.arrived.notify_all();
    }

    /// Closes the queue and also rejects the queued jobs. Used when the writer thread will never process them.
    pub(crate) fn refuse_all(&self, why: &Error) {
        self.close(why.clone());
        let jobs = {
            let mut waiting = self.waiting.lock();
            waiting.bytes = 0;
            std::mem::take(&mut waiting.jobs)
        };
        jobs.into_iter().for_each(|job| job.refuse(why.clone()));
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ContainerId;

    use super::*;

    #[test]
    fn whole_blocks_leave_room_for_those_that_come_piece_by_piece() {
        let container = ContainerId::new(1).unwrap();
        let replica = Arc::new(Replica::new(container, 0, "1".into(), 1, Vec::new()));
        let queue = Queue::new(8 << 20);
        let put = || Job::Put {
            replica: replica.clone(),
            block: container.block(1).unwrap(),
            epoch: 1,
            crcs: Vec::new(),
            data: Bytes::from(vec![0; (1 << 20) - JOB_BYTES]),
            durability: Durability::Memory,
            known: false,
            done: Box::new(|_| ()),
        };
        let outcomes: Vec<bool> = (0..8).map(|_| queue.push(put()).is_ok()).collect();
        assert_eq!(outcomes, [true, true, true, false, false, false, false, false]);
        // Jobs that were taken no longer count toward the limit.
        assert_eq!(queue.take_now(usize::MAX, 2).len(), 2);
        assert!(queue.push(put()).is_ok());
    }
}
