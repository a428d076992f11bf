//! `ozone freon slow`: holds many slow transfers open, and measures their effect on the gateway's memory and on other
//! clients.
//!
//! The run first times 4 KiB requests and one large transfer in each direction on the idle gateway. It then opens the
//! slow transfers and repeats the measurement. Finally, some of the slow transfers finish at full speed, and their data
//! is verified.

mod hdfs;
mod http;
mod transfer;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use ozone_common::config::{ByteSize, TimeSpan};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::transfer::{Gateway, Transfer};
use crate::cpu::usage;
use crate::histogram::Histogram;

/// Size of a small request in bytes.
const SMALL_REQUEST_SIZE: usize = 4 << 10;
/// Maximum number of transfers that are opened concurrently.
const OPENING_MAX: usize = 64;
/// Interval at which each slow transfer sends or receives its next bytes.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one request, or for one step of a slow transfer.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The protocol of all requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// Use the S3 gateway
    S3,
    /// Use WebHDFS on the filesystem gateway
    Webhdfs,
    /// Use hdfs:// on the filesystem gateway
    Hdfs,
}

/// The direction of the slow transfers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// Download objects
    Get,
    /// Upload objects
    Put,
}

/// The options of `ozone freon slow`.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Use this protocol for all requests
    #[arg(long, value_enum, default_value = "s3")]
    pub protocol: Protocol,
    /// Run the slow transfers in this direction
    #[arg(long, value_enum, default_value = "get")]
    pub direction: Direction,
    /// Open this many slow transfers
    #[arg(short = 'n', long, default_value_t = 2000, value_name = "COUNT")]
    pub transfers: usize,
    /// Set the size of each transfer
    #[arg(short, long, default_value = "64MiB")]
    pub size: ByteSize,
    /// Transfer this many bytes at full speed before slowing down
    #[arg(long, default_value = "256KiB", value_name = "SIZE")]
    pub burst: ByteSize,
    /// Limit each transfer to this many bytes per second after the burst; 0 pauses it
    #[arg(long, default_value = "8KiB", value_name = "SIZE")]
    pub rate: ByteSize,
    /// Measure small requests for this long, first on the idle gateway and then during the slow transfers
    #[arg(short, long, default_value = "10s", value_name = "TIME")]
    pub duration: TimeSpan,
    /// Finish and verify this many transfers at the end, and abort the others
    #[arg(long, default_value_t = 8, value_name = "COUNT")]
    pub finish: usize,
    /// Overwrite the object after its slow downloads have started
    #[arg(long)]
    pub overwrite: bool,
    /// Report the resident memory of the gateway with this process ID (`ozone dev` lists it in the file `pids`)
    #[arg(long)]
    pub pid: Option<u32>,
    /// Use this S3 bucket, and create it if it does not exist; for the other protocols, use this directory
    #[arg(short, long, default_value = "freon")]
    pub bucket: String,
    /// Request server-side encryption for S3 uploads
    #[arg(long)]
    pub encrypt: bool,
    /// Send S3 requests to this URL
    #[arg(short, long, env = "OZONE_S3_ENDPOINT", default_value = "http://127.0.0.1:9878", value_name = "URL")]
    pub endpoint: String,
    /// Send WebHDFS requests to this URL; also used to write the source file of hdfs:// downloads
    #[arg(long, env = "OZONE_WEBHDFS_ENDPOINT", default_value = "http://127.0.0.1:14000", value_name = "URL")]
    pub webhdfs: String,
    /// Send Hadoop RPC calls to this URL
    #[arg(long, env = "OZONE_HDFS_URI", default_value = "hdfs://127.0.0.1:8020", value_name = "URL")]
    pub hdfs: String,
    /// Act as this user for WebHDFS and hdfs://
    #[arg(long, default_value = "root", value_name = "NAME")]
    pub hadoop_user: String,
    /// Sign S3 requests with this access key
    #[arg(long, env = "AWS_ACCESS_KEY_ID", default_value = "", value_name = "KEY")]
    pub access_key: String,
    /// Sign S3 requests with this secret key
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true, default_value = "", value_name = "KEY")]
    pub secret_key: String,
    /// Sign S3 requests for this region
    #[arg(long, env = "AWS_REGION", default_value = "us-east-1")]
    pub region: String,
}

/// The gateway's performance for clients that run at full speed.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Performance {
    /// Number of 4 KiB requests, which alternate between uploads and downloads.
    pub small_requests: u64,
    /// Median latency of the small requests, in microseconds.
    pub p50_us: u64,
    /// 99th percentile latency of the small requests, in microseconds.
    pub p99_us: u64,
    /// Throughput of one large upload.
    pub put_mib_per_second: f64,
    /// Throughput of one large download.
    pub get_mib_per_second: f64,
    /// The gateway's resident memory after the measurement.
    pub resident_mib: Option<u64>,
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Protocol of all requests.
    pub protocol: Protocol,
    /// Direction of the slow transfers.
    pub direction: Direction,
    /// Number of slow transfers.
    pub transfers: usize,
    /// Performance without slow transfers.
    pub idle: Performance,
    /// Performance while the slow transfers are open.
    pub beside: Performance,
    /// The gateway's peak resident memory since it started.
    pub resident_peak_mib: Option<u64>,
    /// Number of slow transfers that failed.
    pub errors: u64,
    /// Error message of the first failed transfer.
    pub first_error: Option<String>,
}

impl Report {
    /// Formats the report as text.
    pub fn text(&self) -> String {
        let mib = |mib: Option<u64>| mib.map_or("unknown (use --pid)".to_owned(), |mib| format!("{mib} MiB"));
        let line = |name: &str, performance: &Performance| {
            let Performance {
                small_requests, p50_us, p99_us, put_mib_per_second: put, get_mib_per_second: get, ..
            } = performance;
            format!(
                "{name:7}{small_requests} requests of 4 KiB, p50 {p50_us} us, p99 {p99_us} us; \
                 large upload {put:.0} MiB/s, download {get:.0} MiB/s; resident {}\n",
                mib(performance.resident_mib)
            )
        };
        format!(
            "{} slow transfers ({:?} {:?}), {} failed{}\n{}{}p99 beside / idle: {:.2}; peak resident {}\n",
            self.transfers,
            self.protocol,
            self.direction,
            self.errors,
            self.first_error.as_ref().map(|error| format!(", first: {error}")).unwrap_or_default(),
            line("idle", &self.idle),
            line("beside", &self.beside),
            self.beside.p99_us as f64 / self.idle.p99_us.max(1) as f64,
            mib(self.resident_peak_mib),
        )
    }
}

/// The state that all tasks of a run share.
struct RunState {
    options: Options,
    gateway: Gateway,
    /// The content of every large object.
    content: Bytes,
    open_permits: Semaphore,
}

/// Runs the load.
///
/// # Errors
/// Fails if the gateway is unreachable, or if any request other than a slow transfer fails.
pub async fn run(options: Options) -> Result<Report> {
    ensure!(
        options.size.as_usize() >= SMALL_REQUEST_SIZE && options.burst < options.size,
        "--size must be at least 4KiB and greater than --burst"
    );
    let mut content = vec![0; options.size.as_usize()];
    StdRng::seed_from_u64(1).fill(&mut content[..]);
    let gateway = Gateway::prepare(&options).await?;
    let run =
        Arc::new(RunState { options, gateway, content: content.into(), open_permits: Semaphore::new(OPENING_MAX) });
    let options = &run.options;
    run.gateway.store("source", run.content.clone()).await?;
    let idle = run.measure().await.context("failed to measure the idle gateway")?;

    let (opened, mut all_opened) = mpsc::channel::<()>(1);
    let (stop_sender, stop_receiver) = watch::channel(false);
    let mut transfers = JoinSet::new();
    for number in 0..options.transfers {
        transfers.spawn(run.clone().slow_transfer(number, opened.clone(), stop_receiver.clone()));
    }
    drop(opened);
    // Returns when every transfer has dropped its sender.
    all_opened.recv().await;
    if options.overwrite {
        run.gateway.store("source", Bytes::from_static(b"new")).await?;
    }
    sleep(2 * STEP_INTERVAL).await;
    let beside = run.measure().await.context("failed to measure the gateway during the slow transfers")?;
    stop_sender.send_replace(true);
    let errors: Vec<anyhow::Error> = transfers.join_all().await.into_iter().filter_map(Result::err).collect();
    Ok(Report {
        protocol: options.protocol,
        direction: options.direction,
        transfers: options.transfers,
        idle,
        beside,
        resident_peak_mib: options.pid.map(usage).transpose()?.map(|usage| usage.resident_peak >> 20),
        errors: errors.len() as u64,
        first_error: errors.first().map(|error| format!("{error:#}")),
    })
}

async fn with_timeout<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, step).await.map_err(|_| anyhow!("timeout: the operation did not complete within {TIMEOUT:?}"))?
}

impl RunState {
    /// Runs one complete transfer at full speed and returns its duration.
    async fn time_transfer(&self, direction: Direction, name: &str, content: Bytes) -> Result<Duration> {
        let start = Instant::now();
        let transfer = async { Transfer::open(&self.gateway, direction, name, content).await?.finish().await };
        with_timeout(transfer).await.with_context(|| format!("{direction:?} of object {name} failed"))?;
        Ok(start.elapsed())
    }

    async fn measure(&self) -> Result<Performance> {
        let mut latencies = Histogram::default();
        let deadline = Instant::now() + self.options.duration.duration();
        while latencies.count() == 0 || Instant::now() < deadline {
            for direction in [Direction::Put, Direction::Get] {
                latencies
                    .record(self.time_transfer(direction, "small", self.content.slice(..SMALL_REQUEST_SIZE)).await?);
            }
        }
        let rate = |time: Duration| self.content.len() as f64 / f64::from(1 << 20) / time.as_secs_f64();
        Ok(Performance {
            small_requests: latencies.count(),
            p50_us: latencies.quantile_us(0.5),
            p99_us: latencies.quantile_us(0.99),
            put_mib_per_second: rate(self.time_transfer(Direction::Put, "large", self.content.clone()).await?),
            get_mib_per_second: rate(self.time_transfer(Direction::Get, "large", self.content.clone()).await?),
            resident_mib: self.options.pid.map(usage).transpose()?.map(|usage| usage.resident >> 20),
        })
    }

    async fn slow_transfer(
        self: Arc<Self>,
        number: usize,
        opened: mpsc::Sender<()>,
        mut stop_receiver: watch::Receiver<bool>,
    ) -> Result<()> {
        let Options { direction, burst, rate, transfers, finish, .. } = self.options;
        let name = if direction == Direction::Get { "source".to_owned() } else { format!("slow-{number}") };
        let permit = self.open_permits.acquire().await?;
        let mut transfer = with_timeout(Transfer::open(&self.gateway, direction, &name, self.content.clone())).await?;
        transfer.limit_receive_buffer()?;
        with_timeout(transfer.advance(burst.as_usize())).await?;
        drop((permit, opened));
        // Stagger the first step's time and size, so that the transfers do not all run at once or have equally full
        // buffers.
        let fraction = number as f64 / transfers as f64;
        let mut pause = STEP_INTERVAL.mul_f64(fraction);
        let mut bytes = rate.as_usize() * (1 + number % 16);
        while timeout(pause, stop_receiver.wait_for(|ended| *ended)).await.is_err() {
            with_timeout(transfer.advance(bytes)).await?;
            pause = STEP_INTERVAL;
            bytes = rate.as_usize();
        }
        if number >= finish {
            return Ok(());
        }
        with_timeout(transfer.finish()).await?;
        if direction == Direction::Put {
            self.time_transfer(Direction::Get, &name, self.content.clone()).await?;
        }
        Ok(())
    }
}
