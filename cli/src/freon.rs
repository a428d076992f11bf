//! `ozone freon`: load of known kinds, and what it cost.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use ozone_bench::{KeySpace, Load, OmKeys, dfsio, hg, ockg, ockv, ommg, s3kg, slow};
use ozone_client::proto::om::v1 as om;
use ozone_common::config::{self, Sources};
use ozone_common::env::Env;
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::peer::load_secret;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_server::{Fill, Settings, fill_om};

use crate::connect::{ClusterArgs, Connection, Needs, block_on};
use crate::progress::Progress;
use crate::render::Output;
use crate::sh::{DurabilityArg, InlineArg};

/// What the parser knows about `ozone freon`.
#[derive(Args, Debug)]
pub struct Freon {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Writes keys through the client library
    Ockg {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        new: NewBucket,
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        keys: KeySpace,
    },
    /// Reads the keys that ockg wrote and compares every byte
    ///
    /// Prefix, size, seed and number must be those that ockg was told.
    Ockv {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        keys: KeySpace,
    },
    /// Writes files and reads them, as Hadoop's TestDFSIO does
    ///
    /// Its figures are comparable; beside them stand CPU time and cost.
    #[command(mut_arg("number_of_tests", |arg| arg.default_value("16")), mut_arg("size", |arg| arg.default_value("128MiB")))]
    #[command(mut_arg("threads", |arg| arg.default_value("4")), mut_arg("prefix", |arg| arg.default_value("dfsio")))]
    Dfsio {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        new: NewBucket,
        /// A TOML file with `core_hour` and `memory_gib_hour`, in any currency: the run is priced
        #[arg(long, value_name = "FILE")]
        prices: Option<PathBuf>,
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        keys: KeySpace,
    },
    /// Fills an OM that does not run with any number of keys
    ///
    /// A million keys take seconds. The OM is that of the settings file; its folder is made where it is absent. The keys are empty; those of ommg have the
    /// same names.
    Omgen {
        #[command(flatten)]
        place: Place,
        /// How many keys
        #[arg(short, long, visible_alias = "number-of-tests", default_value_t = 1_000_000, value_name = "COUNT")]
        number: u64,
        /// The number of the first key
        #[arg(long, default_value_t = 0, value_name = "NUMBER")]
        first: u64,
        /// Threads that write files [default: one a processor]
        #[arg(short, long, value_name = "COUNT")]
        threads: Option<usize>,
        #[command(flatten)]
        keys: OmKeys,
    },
    /// Sends the OM operations on keys' names; no datanode is asked for anything
    Ommg {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        new: NewBucket,
        #[command(flatten)]
        options: ommg::Options,
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        keys: OmKeys,
    },
    /// Writes files that grow by one sync after the other, a file for each thread
    #[command(visible_alias = "hsync-generator")]
    Hg {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        new: NewBucket,
        /// Append to the files of an earlier run
        #[arg(long)]
        append: bool,
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        keys: KeySpace,
    },
    /// Hold many slow transfers open and measure the gateway's memory and latency beside them
    Slow(Box<slow::Options>),
    /// Sends S3 requests, in any mix
    S3kg {
        #[command(flatten)]
        options: s3kg::Options,
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        keys: KeySpace,
    },
}

/// Which bucket.
#[derive(Args, Debug)]
struct Place {
    /// The volume
    #[arg(short, long, default_value = "vol1", value_parser = |text: &str| VolumeName::new(text))]
    volume: VolumeName,
    /// The bucket
    #[arg(short, long, default_value = "bucket1", value_parser = |text: &str| BucketName::new(text))]
    bucket: BucketName,
}

/// How a bucket is made that is not there yet.
#[derive(Args, Debug)]
struct NewBucket {
    /// Copies of each block, ONE or THREE, or a code such as rs-3-2-1024k, where the bucket is made
    #[arg(short, long, value_name = "FACTOR")]
    replication: Option<Replication>,
    /// When a write is answered, where the bucket is made
    #[arg(long, value_enum, default_value = "disk")]
    durability: DurabilityArg,
    /// Whether small values live in the OM, where the bucket is made
    #[arg(long, value_enum, default_value = "auto")]
    inline: InlineArg,
}

impl Freon {
    /// Runs the load. Fails where an operation failed.
    pub fn run(self) -> Result<ExitCode> {
        let output = self.output;
        let report = match self.command {
            Command::Omgen { place, number, first, threads, keys } => {
                return fill(&self.cluster, place, number, first, threads, &keys);
            }
            Command::Slow(options) => {
                // Unlike the other loads it needs thousands of sockets and all cores, as a role does.
                let report = crate::runtime::build()?.block_on(slow::run(*options))?;
                output.show(&report, || report.text())?;
                return Ok(judge(report.errors));
            }
            Command::Dfsio { place, new, prices, load, keys } => {
                let prices = prices.map(|file| read_prices(&file)).transpose()?;
                let report = self.cluster.run(Needs::Om, None, async |at| {
                    let bucket = place.make(&at, &new).await?;
                    dfsio::run(&at.client, &bucket, &load, &keys, prices, |half| shown(half, &load)).await
                })?;
                output.show(&report, || report.text())?;
                return Ok(judge(report.errors()));
            }
            Command::Ockg { place, new, load, keys } => self.cluster.run(Needs::Om, None, async |at| {
                let bucket = place.make(&at, &new).await?;
                ockg::run(&at.client, &bucket, &load, &keys, shown("ockg", &load)).await
            }),
            Command::Ockv { place, load, keys } => self.cluster.run(Needs::Om, None, async |at| {
                ockv::run(&at.client, &place.address(), &load, &keys, shown("ockv", &load)).await
            }),
            Command::Ommg { place, new, options, load, keys } => self.cluster.run(Needs::Om, None, async |at| {
                let bucket = place.make(&at, &new).await?;
                ommg::run(&at.client, &bucket, &load, &keys, &options, shown("ommg", &load)).await
            }),
            Command::Hg { place, new, append, load, keys } => self.cluster.run(Needs::Om, None, async |at| {
                let bucket = place.make(&at, &new).await?;
                hg::run(&at.client, &bucket, &load, &keys, append, shown("hg", &load)).await
            }),
            Command::S3kg { options, load, keys } => {
                block_on(async { s3kg::run(&load, &keys, &options, shown("s3kg", &load)).await })
            }
        }?;
        output.show(&report, || report.text())?;
        Ok(judge(report.errors))
    }
}

fn read_prices(file: &Path) -> Result<dfsio::Prices> {
    let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    Ok(config::parse(file, &text)?)
}

/// Fills a stopped OM.
fn fill(
    cluster: &ClusterArgs,
    place: Place,
    number: u64,
    first: u64,
    threads: Option<usize>,
    keys: &OmKeys,
) -> Result<ExitCode> {
    let file = cluster.file().context("omgen works on the OM of a settings file: name it with --config")?;
    let settings = Settings::load(&Sources::of_process(Some(file)))?;
    let secret = load_secret(&settings.cluster.secret_file)?;
    let progress = Progress::operations("omgen".to_owned(), Some(number));
    let fill = Fill {
        volume: place.volume,
        bucket: place.bucket,
        keys: number,
        name: &|n| keys.name(first + n),
        threads: threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)),
        progress: &|written| progress.set(written),
    };
    block_on(async { Ok(fill_om(&settings, &secret, &Env::system(), fill).await?) })?;
    Ok(ExitCode::SUCCESS)
}

/// A load that failed in part is no success to a script.
fn judge(errors: u64) -> ExitCode {
    if errors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn shown(what: &str, load: &Load) -> impl Fn(u64) + Send + Sync + 'static {
    let progress = Progress::operations(what.to_owned(), load.duration.is_none().then_some(load.number_of_tests));
    move |n| progress.set(n)
}

impl Place {
    fn address(&self) -> om::BucketAddress {
        om::BucketAddress { volume: self.volume.to_string(), bucket: self.bucket.to_string() }
    }

    /// The bucket, made with its volume where it is absent.
    async fn make(&self, at: &Connection, new: &NewBucket) -> Result<om::BucketInfo> {
        let request = om::CreateBucket {
            address: Some(self.address()),
            replication: new.replication.map(|replication| replication.to_string()).unwrap_or_default(),
            durability: new.durability.wire() as i32,
            inline: new.inline.wire() as i32,
            create_volume: true,
            ..Default::default()
        };
        match at.client.create_bucket(&at.context(), request).await {
            Err(Error { code: ErrorCode::BucketAlreadyExists, .. }) => {}
            made => return Ok(made?),
        }
        let request = om::InfoBucket { address: Some(self.address()) };
        Ok(at.client.info_bucket(&at.context(), request).await?)
    }
}
