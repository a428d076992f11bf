//! Compares the cost per byte of hashing concurrent messages with the `md-5` crate, one thread each, and with a
//! [`Pool`].
//!
//! `cargo bench -p ozone-md5` prints one table. Like request bodies, the messages arrive in 1 MiB batches of unaligned
//! chunks. CPU time is that of the whole process. The best of five runs is reported, to filter out noise from other
//! programs on shared cores.

#![allow(missing_docs, reason = "a benchmark has no public API")]

use std::future::Future;
use std::time::{Duration, Instant};

use bytes::Bytes;
use md5::{Digest as _, Md5};
use ozone_md5::{Context, Pool};
use tokio::task::{JoinSet, spawn_blocking};

const BATCH_BYTES: usize = 1 << 20;
const BATCHES: usize = 128;
const CHUNK_BYTES: usize = 100_000;
const RUNS: usize = 5;

fn process_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the CPU time and the elapsed time per byte, in nanoseconds, of `streams` concurrent calls of `hash`.
async fn measure<F: Future<Output = ()> + Send + 'static>(streams: usize, hash: impl Fn(Vec<Bytes>) -> F) -> [f64; 2] {
    let mut best = [f64::MAX; 2];
    for _ in 0..RUNS {
        let batches: Vec<Vec<Bytes>> = (0..streams)
            .map(|stream| {
                let whole = Bytes::from(vec![stream as u8; BATCH_BYTES]);
                (0..BATCH_BYTES)
                    .step_by(CHUNK_BYTES)
                    .map(|offset| whole.slice(offset..BATCH_BYTES.min(offset + CHUNK_BYTES)))
                    .collect()
            })
            .collect();
        let (started, cpu_before) = (Instant::now(), process_cpu_time());
        let hashing: JoinSet<()> = batches.into_iter().map(&hash).collect();
        hashing.join_all().await;
        let bytes = (streams * BATCHES * BATCH_BYTES) as f64;
        for (best, duration) in best.iter_mut().zip([process_cpu_time() - cpu_before, started.elapsed()]) {
            *best = best.min(duration.as_nanos() as f64 / bytes);
        }
    }
    best
}

async fn hash_separately(batch: Vec<Bytes>) {
    let mut md5 = Md5::new();
    for _ in 0..BATCHES {
        let batch = batch.clone();
        let hashing = spawn_blocking(move || {
            batch.iter().for_each(|bytes| md5.update(bytes));
            md5
        });
        md5 = hashing.await.expect("the hashing task should not panic");
    }
    std::hint::black_box(md5.finalize());
}

async fn hash_in_pool(pool: Pool, batch: Vec<Bytes>) {
    let mut context = Context::default();
    for _ in 0..BATCHES {
        context = pool.update(context, batch.clone()).await.expect("the worker should not panic");
    }
    std::hint::black_box(context.finish());
}

#[tokio::main]
async fn main() {
    println!("streams   md-5: CPU ns/B   GiB/s   pool: CPU ns/B   GiB/s      CPU vs md-5");
    let speed = |nanoseconds: f64| 1e9 / nanoseconds / f64::from(1 << 30);
    for streams in [1, 2, 4, 8, 16] {
        let [single_cpu, single_time] = measure(streams, hash_separately).await;
        let pool = Pool::default();
        let [pool_cpu, pool_time] = measure(streams, |batch| hash_in_pool(pool.clone(), batch)).await;
        println!(
            "{streams:7} {single_cpu:16.3} {:7.2} {pool_cpu:16.3} {:7.2} {:14.0} %",
            speed(single_time),
            speed(pool_time),
            100.0 * pool_cpu / single_cpu
        );
    }
}
