//! Measures the throughput, latency and CPU cost of commands in a single-member group, on RocksDB and the disk of the
//! working directory.
//!
//! Run it with `cargo bench -p ozone-consensus`. The optional argument is the number of seconds per result row. Each
//! command reads a row and writes 200 bytes under a unique key, and its response is stored in the retry cache.

#![allow(missing_docs, reason = "a benchmark has no public API")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ozone_common::env::Env;
use ozone_common::id::ClientId;
use ozone_consensus::Call;
use ozone_consensus::core::MemberId;
use ozone_consensus::executor::{Effects, Executor, Stamp};
use ozone_consensus::group::{FIRST_LAYOUT, Group, GroupConfig, Limits};
use ozone_consensus::transport::NullTransport;
use ozone_kvstore::rocks::RocksOptions;
use ozone_kvstore::{Batch, Read, Table, TableOptions};
use tokio_util::sync::CancellationToken;

const ROWS: Table = Table("row");
const ROW_BYTES: usize = 200;

struct PutRow;

impl Executor for PutRow {
    type Command = Bytes;
    type Hint = ();

    fn execute(&mut self, view: &dyn Read, _stamp: Stamp, key: Bytes) -> ozone_kvstore::Result<Effects<()>> {
        let before = view.get(ROWS, &key)?;
        let mut rows = Batch::new();
        rows.put(ROWS, key, vec![before.map_or(0, |row| row[0].wrapping_add(1)); ROW_BYTES]);
        Ok(Effects::success(rows, Bytes::from_static(b"done")))
    }
}

fn process_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

async fn measure(group: &Group<PutRow>, callers: usize, duration: Duration) {
    let (cpu_before, started) = (process_cpu_time(), Instant::now());
    let applied_before = group.state().applied;
    let tasks: Vec<_> = (0..callers)
        .map(|caller| {
            let (group, env) = (group.clone(), Env::system());
            tokio::spawn(async move {
                let client = ClientId::fresh(env.clock.now_ms(), &*env.rng);
                let mut latencies = Vec::new();
                let mut sequence = 0;
                while started.elapsed() < duration {
                    sequence += 1;
                    let key = Bytes::from(format!("bucket/caller-{caller:04}/key-{sequence:010}"));
                    let call = Call { client, sequence, lowest_unanswered: sequence };
                    let proposed_at = Instant::now();
                    group.propose(Some(call), key).await.expect("the proposal should commit");
                    latencies.push(proposed_at.elapsed());
                }
                latencies
            })
        })
        .collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.expect("the caller task should not panic"));
    }
    let (elapsed, cpu_used) = (started.elapsed(), process_cpu_time() - cpu_before);
    let count = latencies.len();
    latencies.sort_unstable();
    let percentile_us = |permille: usize| latencies[(count * permille / 1000).min(count - 1)].as_micros();
    println!(
        "{callers:>8} {:>10.0} {:>8} {:>8} {:>8} {:>12.1} {:>10.1}",
        count as f64 / elapsed.as_secs_f64(),
        percentile_us(500),
        percentile_us(950),
        percentile_us(990),
        cpu_used.as_secs_f64() * 1e6 / count as f64,
        count as f64 / (group.state().applied - applied_before) as f64,
    );
}

/// Returns the median time in microseconds to write and sync one small frame over preallocated zeros. This is the lower
/// bound for the latency of a command.
fn median_sync_us(dir: &std::path::Path) -> u128 {
    use std::io::IoSlice;
    let disk = Env::system().disk;
    let file = disk.open(&dir.join("sync"), true).expect("failed to create the file");
    file.write_all_at(&mut [IoSlice::new(&vec![0; 1 << 20])], 0).expect("failed to write zeros");
    file.sync_data().expect("failed to sync the file");
    let mut latencies: Vec<Duration> = (0..1000u64)
        .map(|round| {
            let started = Instant::now();
            file.write_all_at(&mut [IoSlice::new(&[7; 400])], round * 400).expect("failed to write the file");
            file.sync_data().expect("failed to sync the file");
            started.elapsed()
        })
        .collect();
    latencies.sort_unstable();
    latencies[500].as_micros()
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let seconds = std::env::args().filter_map(|argument| argument.parse().ok()).next().unwrap_or(5);
    let dir = tempfile::tempdir_in(".").expect("failed to create a temporary directory");
    println!("write of 400 bytes and fdatasync alone: {} µs (median)", median_sync_us(dir.path()));
    let hints = Arc::new(AtomicU64::new(0));
    let config = GroupConfig {
        name: "bench",
        group: [1; 16],
        member: MemberId(1),
        founder: MemberId(1),
        dir: dir.path().join("group"),
        tables: vec![(ROWS, TableOptions::Rows)],
        layout: FIRST_LAYOUT,
        reserve_bytes: 0,
        limits: Limits::default(),
    };
    let on_hint = move |()| {
        hints.fetch_add(1, Ordering::Relaxed);
    };
    let stopped = CancellationToken::new();
    let (store, transport) = (Arc::new(RocksOptions::default()), Arc::new(NullTransport));
    let group = Group::open(config, &Env::system(), store, transport, PutRow, on_hint, stopped)
        .expect("failed to open the group");
    println!(
        "{:>8} {:>10} {:>8} {:>8} {:>8} {:>12} {:>10}",
        "callers", "changes/s", "p50 µs", "p95 µs", "p99 µs", "CPU µs each", "per entry"
    );
    for callers in [1, 16, 128] {
        measure(&group, callers, Duration::from_secs(seconds)).await;
    }
    group.close().await.expect("failed to close the group");
}
