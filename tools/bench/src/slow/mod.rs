//! `ozone freon slow`: holds many slow transfers open and measures what they cost the gateway and its other clients.
//!
//! The run times 4 KiB requests and one large transfer in each direction on the idle gateway, opens the slow transfers,
//! and times the same again. Then some of the slow transfers finish at full speed, and their bytes are verified.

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
use rand::{Rng, SeedableRng};
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::transfer::{Gateway, Transfer};
use crate::cpu::usage;
use crate::histogram::Histogram;

const SMALL: usize = 4 << 10;
/// Transfers that are being opened at a time.
const OPENING_MAX: usize = 64;
/// Slow transfers move their bytes at this interval.
const STEP: Duration = Duration::from_secs(1);
/// A step or request that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The protocol of all requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// The S3 gateway
    S3,
    /// WebHDFS at the filesystem gateway
    Webhdfs,
    /// hdfs:// at the filesystem gateway
    Hdfs,
}

/// The direction of the slow transfers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// Downloads
    Get,
    /// Uploads
    Put,
}

/// The load.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Protocol of all requests
    #[arg(long, value_enum, default_value = "s3")]
    pub protocol: Protocol,
    /// Direction of the slow transfers
    #[arg(long, value_enum, default_value = "get")]
    pub direction: Direction,
    /// Number of slow transfers
    #[arg(short = 'n', long, default_value_t = 2000, value_name = "COUNT")]
    pub transfers: usize,
    /// Length of each transfer
    #[arg(short, long, default_value = "64MiB")]
    pub size: ByteSize,
    /// Bytes that each transfer moves at full speed before it slows down
    #[arg(long, default_value = "256KiB", value_name = "SIZE")]
    pub burst: ByteSize,
    /// Bytes per second of each transfer after that; 0 pauses it
    #[arg(long, default_value = "8KiB", value_name = "SIZE")]
    pub rate: ByteSize,
    /// Time for which small requests are measured, first on the idle gateway and then beside the slow transfers
    #[arg(short, long, default_value = "10s", value_name = "TIME")]
    pub duration: TimeSpan,
    /// Number of transfers that finish at the end and are verified; the others are aborted
    #[arg(long, default_value_t = 8, value_name = "COUNT")]
    pub finish: usize,
    /// Overwrite the object once its slow downloads have begun
    #[arg(long)]
    pub overwrite: bool,
    /// Process id of the gateway, to report its resident memory (`ozone dev` lists it in the file `pids`)
    #[arg(long)]
    pub pid: Option<u32>,
    /// S3 bucket, created if it is absent; or the directory for the other protocols
    #[arg(short, long, default_value = "freon")]
    pub bucket: String,
    /// Ask S3 for server-side encryption
    #[arg(long)]
    pub encrypt: bool,
    /// Address of the S3 gateway
    #[arg(short, long, env = "OZONE_S3_ENDPOINT", default_value = "http://127.0.0.1:9878", value_name = "URL")]
    pub endpoint: String,
    /// Address of WebHDFS; hdfs:// downloads use it to write their file
    #[arg(long, env = "OZONE_WEBHDFS_ENDPOINT", default_value = "http://127.0.0.1:14000", value_name = "URL")]
    pub webhdfs: String,
    /// Address of Hadoop's RPC
    #[arg(long, env = "OZONE_HDFS_URI", default_value = "hdfs://127.0.0.1:8020", value_name = "URL")]
    pub hdfs: String,
    /// User name for WebHDFS and hdfs://
    #[arg(long, default_value = "root", value_name = "NAME")]
    pub hadoop_user: String,
    /// S3 access key
    #[arg(long, env = "AWS_ACCESS_KEY_ID", default_value = "", value_name = "KEY")]
    pub access_key: String,
    /// S3 secret key
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true, default_value = "", value_name = "KEY")]
    pub secret_key: String,
    /// Region that S3 requests are signed for
    #[arg(long, env = "AWS_REGION", default_value = "us-east-1")]
    pub region: String,
}

/// What other clients get from the gateway.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Service {
    /// Number of 4 KiB requests: uploads and downloads in turn.
    pub small_requests: u64,
    /// Their median latency.
    pub p50_us: u64,
    /// Their 99th percentile.
    pub p99_us: u64,
    /// Throughput of one large upload.
    pub put_mib_per_second: f64,
    /// Throughput of one large download.
    pub get_mib_per_second: f64,
    /// The gateway's resident memory afterwards.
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
    /// Service without slow transfers.
    pub idle: Service,
    /// Service beside them.
    pub beside: Service,
    /// The gateway's highest resident memory since it started.
    pub resident_peak_mib: Option<u64>,
    /// Slow transfers that failed.
    pub errors: u64,
    /// The first of these failures.
    pub first_error: Option<String>,
}

impl Report {
    /// Formats the report for people.
    pub fn text(&self) -> String {
        let mib = |mib: Option<u64>| mib.map_or("unknown (use --pid)".to_owned(), |mib| format!("{mib} MiB"));
        let line = |name: &str, service: &Service| {
            let Service { small_requests, p50_us, p99_us, put_mib_per_second: put, get_mib_per_second: get, .. } =
                service;
            format!(
                "{name:7}{small_requests} requests of 4 KiB, p50 {p50_us} us, p99 {p99_us} us; \
                 large upload {put:.0} MiB/s, download {get:.0} MiB/s; resident {}\n",
                mib(service.resident_mib)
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

/// What all tasks of a run share.
struct Run {
    options: Options,
    gateway: Gateway,
    /// The bytes of every large object.
    content: Bytes,
    opening: Semaphore,
}

/// Runs the load.
///
/// # Errors
/// If the gateway cannot be reached, or fails a request other than a slow transfer.
pub async fn run(options: Options) -> Result<Report> {
    ensure!(
        options.size.as_usize() >= SMALL && options.burst < options.size,
        "--size must be at least 4KiB and above --burst"
    );
    let mut content = vec![0; options.size.as_usize()];
    StdRng::seed_from_u64(1).fill(&mut content[..]);
    let gateway = Gateway::prepare(&options).await?;
    let run = Arc::new(Run { options, gateway, content: content.into(), opening: Semaphore::new(OPENING_MAX) });
    let options = &run.options;
    run.gateway.store("source", run.content.clone()).await?;
    let idle = run.measure().await.context("on the idle gateway")?;

    let ((opened, mut all_opened), (end, ended)) = (mpsc::channel::<()>(1), watch::channel(false));
    let mut transfers = JoinSet::new();
    for number in 0..options.transfers {
        transfers.spawn(run.clone().slow_transfer(number, opened.clone(), ended.clone()));
    }
    drop(opened);
    // Returns when every transfer has dropped its sender.
    all_opened.recv().await;
    if options.overwrite {
        run.gateway.store("source", Bytes::from_static(b"new")).await?;
    }
    sleep(2 * STEP).await;
    let beside = run.measure().await.context("beside the slow transfers")?;
    end.send_replace(true);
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

async fn in_time<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(TIMEOUT, step).await.map_err(|_| anyhow!("no progress for {TIMEOUT:?}"))?
}

impl Run {
    /// Runs one whole transfer at full speed and returns how long it took.
    async fn timed(&self, direction: Direction, name: &str, content: Bytes) -> Result<Duration> {
        let began = Instant::now();
        let whole = async { Transfer::open(&self.gateway, direction, name, content).await?.finish().await };
        in_time(whole).await.with_context(|| format!("{direction:?} {name}"))?;
        Ok(began.elapsed())
    }

    async fn measure(&self) -> Result<Service> {
        let (mut latencies, until) = (Histogram::default(), Instant::now() + self.options.duration.duration());
        while latencies.count() == 0 || Instant::now() < until {
            for direction in [Direction::Put, Direction::Get] {
                latencies.record(self.timed(direction, "small", self.content.slice(..SMALL)).await?);
            }
        }
        let rate = |time: Duration| self.content.len() as f64 / f64::from(1 << 20) / time.as_secs_f64();
        Ok(Service {
            small_requests: latencies.count(),
            p50_us: latencies.quantile_us(0.5),
            p99_us: latencies.quantile_us(0.99),
            put_mib_per_second: rate(self.timed(Direction::Put, "large", self.content.clone()).await?),
            get_mib_per_second: rate(self.timed(Direction::Get, "large", self.content.clone()).await?),
            resident_mib: self.options.pid.map(usage).transpose()?.map(|usage| usage.resident >> 20),
        })
    }

    async fn slow_transfer(
        self: Arc<Self>,
        number: usize,
        opened: mpsc::Sender<()>,
        mut ended: watch::Receiver<bool>,
    ) -> Result<()> {
        let Options { direction, burst, rate, transfers, finish, .. } = self.options;
        let name = if direction == Direction::Get { "source".to_owned() } else { format!("slow-{number}") };
        let opening = self.opening.acquire().await?;
        let mut transfer = in_time(Transfer::open(&self.gateway, direction, &name, self.content.clone())).await?;
        transfer.limit_receive_buffer()?;
        in_time(transfer.advance(burst.as_usize())).await?;
        drop((opening, opened));
        // The steps of all transfers are spread over the interval, and so are their buffers' fill levels.
        let share = number as f64 / transfers as f64;
        let (mut pause, mut bytes) = (STEP.mul_f64(share), rate.as_usize() * (1 + number % 16));
        while timeout(pause, ended.wait_for(|ended| *ended)).await.is_err() {
            in_time(transfer.advance(bytes)).await?;
            (pause, bytes) = (STEP, rate.as_usize());
        }
        if number >= finish {
            return Ok(());
        }
        in_time(transfer.finish()).await?;
        if direction == Direction::Put {
            self.timed(Direction::Get, &name, self.content.clone()).await?;
        }
        Ok(())
    }
}
