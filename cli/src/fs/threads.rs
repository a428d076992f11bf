//! Copies several files at once, as Hadoop's `-t` and `-q` request.

use std::process::ExitCode;
use std::sync::OnceLock;

use anyhow::Result;
use clap::Args;
use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::visit::Failures;

/// LIMIT: files in transfer, each of which takes its own buffers, and files that wait. Larger values are lowered.
const THREADS_MAX: u32 = 32;
const QUEUE_MAX: u32 = 65_536;

// Hadoop's options for how files are copied.
#[derive(Args, Debug, Default)]
pub struct Tuning {
    // No copy has a temporary file in the cluster or stays in memory, so these two have nothing to change.
    #[arg(id = "direct", short = 'd', hide = true)]
    _direct: bool,
    #[arg(id = "lazy", short = 'l', hide = true)]
    _lazy: bool,
    /// Copy this many files at once, at most 32 [default: 1]
    #[arg(short = 't', value_name = "COUNT")]
    threads: Option<u32>,
    /// With -t, list this many files ahead [default: 1024]
    #[arg(short = 'q', value_name = "COUNT")]
    queue: Option<u32>,
    #[arg(skip)]
    turns: OnceLock<Semaphore>,
}

impl Tuning {
    fn threads(&self) -> u32 {
        self.threads.unwrap_or(1).clamp(1, THREADS_MAX)
    }

    /// Waits until another file may be transferred. The sources of a command share these turns.
    pub async fn turn(&self) -> Result<SemaphorePermit<'_>> {
        Ok(self.turns.get_or_init(|| Semaphore::new(self.threads() as usize)).acquire().await?)
    }

    /// Like [`super::visit::paths`], for several sources at once.
    pub async fn sources(&self, paths: &[String], copy: impl AsyncFn(&str) -> Result<()>) -> Result<ExitCode> {
        let copy = &copy;
        let copies = stream::iter(paths).map(|path| async move { (path, copy(path).await) });
        let mut outcomes = std::pin::pin!(copies.buffer_unordered(self.threads() as usize));
        let mut failures = Failures::default();
        while let Some((path, outcome)) = outcomes.next().await {
            failures.record_or_stop(path, outcome)?;
        }
        Ok(failures.exit_code())
    }
}

/// The copies of a directory's entries that have not started yet.
pub struct Queue<'a> {
    threads: usize,
    length_max: usize,
    files: Vec<LocalBoxFuture<'a, Result<()>>>,
}

impl<'a> Queue<'a> {
    pub fn new(tuning: &Tuning) -> Self {
        let threads = tuning.threads();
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
            let mut queue = Queue::new(&Tuning { threads, ..Tuning::default() });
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
