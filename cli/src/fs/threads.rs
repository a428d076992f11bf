//! Copies several files of a directory at once, as Hadoop's `-t` and `-q` request.

use anyhow::Result;
use clap::Args;
use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

/// LIMIT: files in transfer, each of which takes its own buffers, and files that wait. Larger values are lowered.
const THREADS_MAX: u32 = 32;
const QUEUE_MAX: u32 = 65_536;

// Hadoop's options for how files are copied.
#[derive(Args, Debug)]
pub struct Tuning {
    // No copy has a temporary file in the cluster or stays in memory, so these two have nothing to change.
    #[arg(id = "direct", short = 'd', hide = true)]
    _direct: bool,
    #[arg(id = "lazy", short = 'l', hide = true)]
    _lazy: bool,
    /// Copy this many files of a directory at once, at most 32 [default: 1]
    #[arg(short = 't', value_name = "COUNT")]
    threads: Option<u32>,
    /// With -t, list this many files ahead [default: 1024]
    #[arg(short = 'q', value_name = "COUNT")]
    queue: Option<u32>,
}

/// The copies of a directory's entries that have not started yet.
pub struct Queue<'a> {
    threads: usize,
    length_max: usize,
    files: Vec<LocalBoxFuture<'a, Result<()>>>,
}

impl<'a> Queue<'a> {
    pub fn new(tuning: &Tuning) -> Self {
        let threads = tuning.threads.unwrap_or(1).clamp(1, THREADS_MAX);
        let length_max = if threads == 1 { 1 } else { tuning.queue.unwrap_or(1024).clamp(threads, QUEUE_MAX) };
        Self { threads: threads as usize, length_max: length_max as usize, files: Vec::new() }
    }

    /// Adds the copy of an entry. A directory is copied alone, because it has a queue of its own.
    pub async fn add(&mut self, is_directory: bool, copy: impl Future<Output = Result<()>> + 'a) -> Result<()> {
        if is_directory {
            self.run().await?;
        }
        self.files.push(copy.boxed_local());
        if is_directory || self.files.len() == self.length_max { self.run().await } else { Ok(()) }
    }

    /// Runs the waiting copies. The first failure cancels the others.
    pub async fn run(&mut self) -> Result<()> {
        stream::iter(self.files.drain(..)).buffer_unordered(self.threads).try_collect().await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[tokio::test]
    async fn files_overlap_up_to_the_limit_and_a_directory_with_nothing() {
        for (threads, expected) in [(None, [1; 6]), (Some(0), [1; 6]), (Some(3), [1, 2, 3, 1, 1, 2])] {
            let running = Cell::new(0);
            let seen = RefCell::new(Vec::new());
            let mut queue = Queue::new(&Tuning { _direct: false, _lazy: false, threads, queue: None });
            for is_directory in [false, false, false, true, false, false] {
                let copy = async {
                    running.set(running.get() + 1);
                    seen.borrow_mut().push(running.get());
                    tokio::task::yield_now().await;
                    running.set(running.get() - 1);
                    Ok(())
                };
                queue.add(is_directory, copy).await.unwrap();
            }
            queue.run().await.unwrap();
            assert_eq!(*seen.borrow(), expected, "{threads:?}");
        }
    }
}
