//! Measures the single-core throughput of encoding whole stripes, encoding streamed stripes and reconstructing lost
//! cells.
//!
//! `cargo bench -p ozone-ec` prints GB/s for each kernel that this processor supports. Cells are 1 MiB. Throughput
//! counts the bytes of the data cells, even if parity cells are read in place of lost ones.
//!
//! The benchmark measures thread CPU time to exclude other programs. Those programs still compete for memory bandwidth,
//! so the output shows the 90th percentile of throughput next to the median.

#![allow(missing_docs, reason = "a benchmark has no public API")]

use std::time::Duration;

use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_ec::{Code, Codec, Kernel, Scheme, Stripe};

const CELL_BYTES: usize = 1 << 20;
const RUNS: usize = 200;

fn thread_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Measures the throughput of a step that processes `bytes` bytes, and formats the median and the 90th percentile.
fn measure(bytes: usize, mut step: impl FnMut()) -> String {
    let mut speeds: Vec<f64> = (0..RUNS)
        .map(|_| {
            let before = thread_cpu_time();
            step();
            bytes as f64 / (thread_cpu_time() - before).as_nanos() as f64
        })
        .collect();
    speeds.sort_by(f64::total_cmp);
    format!("{:5.1} ({:4.1})", speeds[RUNS / 2], speeds[RUNS * 9 / 10])
}

fn cells(count: usize) -> Vec<Buffer> {
    let cell = |shard: usize| {
        let mut cell = PAYLOADS.take(CELL_BYTES);
        cell.iter_mut().enumerate().for_each(|(offset, byte)| *byte = (offset * (2 * shard + 1) / 8) as u8);
        cell
    };
    (0..count).map(cell).collect()
}

/// Measures the reconstruction of the first `lost` data cells from the other data cells and `lost` parity cells.
fn reconstruct(codec: &Codec, cells: &mut [Buffer], lost: usize) -> String {
    let data = codec.code().data();
    let (targets, present) = cells.split_at_mut(lost);
    let present: Vec<(usize, &[u8])> = (lost..).zip(present[..data].iter().map(|cell| &cell[..])).collect();
    let mut targets: Vec<(usize, &mut [u8])> = targets.iter_mut().map(|cell| &mut cell[..]).enumerate().collect();
    measure(data * CELL_BYTES, || codec.reconstruct(&present, &mut targets).expect("the shards should be valid"))
}

fn main() {
    println!("GB/s of data: median (fastest tenth) of {RUNS} runs");
    println!("kernel    code     encode        lost: 1       lost: all");
    for kernel in Kernel::available() {
        for code in Code::ALL {
            let codec = Codec::with_kernel(code, kernel);
            let mut cells = cells(code.shards());
            let (data, parity) = cells.split_at_mut(code.data());
            let encode =
                measure(code.data() * CELL_BYTES, || codec.encode(data, parity).expect("the shards should be valid"));
            let [one, all] = [1, code.parity()].map(|lost| reconstruct(&codec, &mut cells, lost));
            println!("{:9} {:8} {encode}  {one}  {all}", kernel.to_string(), code.to_string());
        }
    }
    println!("\nstreaming encode, one cell at a time, with the fastest kernel");
    for scheme in Scheme::all().filter(|scheme| scheme.cell_size() == CELL_BYTES) {
        let cells = cells(scheme.code().data());
        let speed = measure(cells.len() * CELL_BYTES, || {
            let mut stripe = Stripe::new(scheme);
            cells.iter().for_each(|cell| stripe.write(cell).expect("the cells should fit in the stripe"));
            stripe.finish();
        });
        println!("{:18} {speed}", scheme.to_string());
    }
}
