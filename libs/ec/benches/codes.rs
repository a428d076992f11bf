//! What a byte of data costs on one core: its parity, whole stripes at once or as a writer streams them, and lost cells from those left.
//!
//! `cargo bench -p ozone-ec` prints GB/s for each kernel that this processor has. Cells are of 1 MiB; bytes are those of the data cells, also
//! where parity cells are read in place of lost ones. Time is the thread's on the CPU, for what other programs take is noise. They slow
//! memory down all the same, so beside the median stands what the fastest tenth of the runs reached.

#![allow(missing_docs, reason = "a program")]

use std::time::Duration;

use ozone_common::buffers::{Buffer, PAYLOADS};
use ozone_ec::{Code, Codec, Kernel, Scheme, Stripe};

const CELL: usize = 1 << 20;
const RUNS: usize = 200;

fn cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Speed of a step that takes so many bytes: the median, and what a tenth of the runs reached.
fn measure(bytes: usize, mut step: impl FnMut()) -> String {
    let mut speeds: Vec<f64> = (0..RUNS)
        .map(|_| {
            let before = cpu();
            step();
            bytes as f64 / (cpu() - before).as_nanos() as f64
        })
        .collect();
    speeds.sort_by(f64::total_cmp);
    format!("{:5.1} ({:4.1})", speeds[RUNS / 2], speeds[RUNS * 9 / 10])
}

fn cells(count: usize) -> Vec<Buffer> {
    let cell = |shard: usize| {
        let mut cell = PAYLOADS.take(CELL);
        cell.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at * (2 * shard + 1) / 8) as u8);
        cell
    };
    (0..count).map(cell).collect()
}

/// Lost data cells, the first so many, out of all others and as much parity.
fn reconstruct(codec: &Codec, cells: &mut [Buffer], lost: usize) -> String {
    let data = codec.code().data();
    let (wanted, present) = cells.split_at_mut(lost);
    let present: Vec<(usize, &[u8])> = (lost..).zip(present[..data].iter().map(|cell| &cell[..])).collect();
    let mut wanted: Vec<(usize, &mut [u8])> = wanted.iter_mut().map(|cell| &mut cell[..]).enumerate().collect();
    measure(data * CELL, || codec.reconstruct(&present, &mut wanted).expect("the shards are right"))
}

fn main() {
    println!("GB/s of data: median (fastest tenth) of {RUNS} runs");
    println!("kernel    code     encode        lost: 1       lost: all");
    for kernel in Kernel::available() {
        for code in Code::ALL {
            let codec = Codec::with_kernel(code, kernel);
            let mut cells = cells(code.shards());
            let (data, parity) = cells.split_at_mut(code.data());
            let encode = measure(code.data() * CELL, || codec.encode(data, parity).expect("the shards are right"));
            let [one, all] = [1, code.parity()].map(|lost| reconstruct(&codec, &mut cells, lost));
            println!("{:9} {:8} {encode}  {one}  {all}", kernel.to_string(), code.to_string());
        }
    }
    println!("\nstreamed by cells, with the first of these kernels");
    for scheme in Scheme::all().filter(|scheme| scheme.cell_size() == CELL) {
        let cells = cells(scheme.code().data());
        let speed = measure(cells.len() * CELL, || {
            let mut stripe = Stripe::new(scheme);
            cells.iter().for_each(|cell| stripe.write(cell).expect("they fit"));
            stripe.finish();
        });
        println!("{:18} {speed}", scheme.to_string());
    }
}
