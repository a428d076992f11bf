//! `ozone freon`: runs load generators and benchmarks.

mod random_keys;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use ozone_bench::{KeySpace, LoadOptions, OmKeys, dfsio, hg, ockg, ockv, ommg, s3kg, slow};
use ozone_client::proto::om::v1 as om;
use ozone_common::config::{self, Sources};
use ozone_common::env::Env;
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_server::{FillOptions, Role, Settings, fill_om, load_credentials};

use crate::connect::{ClusterArgs, Connection, Manager, block_on};
use crate::progress::Progress;
use crate::render::Output;
use crate::sh::{DurabilityArg, InlineArg};

/// The arguments of `ozone freon`.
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
    /// Write keys with the native client (Ozone client key generator)
    ///
    /// Creates the volume and the bucket if they do not exist.
    Ockg {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        new: NewBucketArgs,
        #[command(flatten)]
        load: LoadOptions,
        #[command(flatten)]
        keys: KeySpace,
    },
    /// Read the keys that `ockg` wrote and verify every byte (Ozone client key validator)
    ///
    /// Use the same --prefix, --size, --seed and --number-of-tests as for `ockg`.
    Ockv {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        load: LoadOptions,
        #[command(flatten)]
        keys: KeySpace,
    },
    /// Measure file write and read throughput, like Hadoop's TestDFSIO
    ///
    /// Writes files and then reads them back. Reports the same statistics as TestDFSIO, plus CPU time and, with
    /// --prices, the cost of the run.
    #[command(mut_arg("number_of_tests", |arg| arg.default_value("16").help("Number of files")))]
    #[command(mut_arg("size", |arg| arg.default_value("128MiB").help("Size of each file, such as 128MiB or 1GiB")))]
    #[command(mut_arg("threads", |arg| arg.default_value("4")), mut_arg("prefix", |arg| arg.default_value("dfsio")))]
    Dfsio {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        new: NewBucketArgs,
        /// TOML file with the prices `core_hour` and `memory_gib_hour`, in any currency, to report the cost of the run
        #[arg(long, value_name = "FILE")]
        prices: Option<PathBuf>,
        #[command(flatten)]
        load: LoadOptions,
        #[command(flatten)]
        keys: KeySpace,
    },
    /// Bulk-load empty keys into a stopped OM
    ///
    /// Loads a million keys in seconds. Requires --config, whose `[om]` section selects the OM. The OM's data directory
    /// is created if it does not exist.
    ///
    /// The keys have the names that `ommg` uses, so that `ommg` can then stat, list and delete them.
    Omgen {
        #[command(flatten)]
        place: BucketArgs,
        /// Number of keys to create
        #[arg(short, long, visible_alias = "number-of-tests", default_value_t = 1_000_000, value_name = "COUNT")]
        number: u64,
        /// Index of the first key; each key's name contains its index
        #[arg(long, default_value_t = 0, value_name = "NUMBER")]
        first: u64,
        /// Number of threads that write table files [default: one per CPU]
        #[arg(short, long, value_name = "COUNT")]
        threads: Option<usize>,
        #[command(flatten)]
        keys: OmKeys,
    },
    /// Benchmark metadata operations on the OM, without using datanodes (OM metadata generator)
    Ommg {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        new: NewBucketArgs,
        #[command(flatten)]
        options: ommg::Options,
        #[command(flatten)]
        load: LoadOptions,
        #[command(flatten)]
        keys: OmKeys,
    },
    /// Benchmark small writes that are each followed by a sync (hsync generator)
    ///
    /// Each thread keeps one file open. Each operation appends --size bytes to the file and syncs it.
    #[command(visible_alias = "hsync-generator")]
    Hg {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        new: NewBucketArgs,
        /// Append to the files of an earlier run instead of overwriting them
        #[arg(long)]
        append: bool,
        #[command(flatten)]
        load: LoadOptions,
        #[command(flatten)]
        keys: KeySpace,
    },
    /// Create volumes and buckets with random names, and write keys to each bucket
    #[command(visible_alias = "rk")]
    Randomkeys(random_keys::Options),
    /// Hold many slow transfers open and measure the gateway's memory use and latency
    Slow(Box<slow::Options>),
    /// Benchmark an S3 endpoint with a mix of request types (S3 key generator)
    S3kg {
        #[command(flatten)]
        options: s3kg::Options,
        #[command(flatten)]
        load: LoadOptions,
        #[command(flatten)]
        keys: KeySpace,
    },
}

/// The bucket that a load generator uses.
#[derive(Args, Debug)]
struct BucketArgs {
    /// Name of the volume that contains the bucket
    #[arg(short, long, default_value = "vol1", value_parser = |text: &str| VolumeName::new(text))]
    volume: VolumeName,
    /// Name of the bucket to use
    #[arg(short, long, default_value = "bucket1", value_parser = |text: &str| BucketName::new(text))]
    bucket: BucketName,
}

/// The settings for the bucket if the load generator has to create it.
#[derive(Args, Debug)]
struct NewBucketArgs {
    /// Replication of a new bucket: ONE, TWO, THREE or an erasure code such as rs-3-2-1024k [default: the
    /// `om.replication` setting, normally THREE]
    #[arg(short, long, value_name = "CONFIG")]
    replication: Option<Replication>,
    /// When a write to a new bucket is acknowledged
    #[arg(long, value_enum, default_value = "disk")]
    durability: DurabilityArg,
    /// When a new bucket stores the data of small keys in the OM instead of on datanodes
    #[arg(long, value_enum, default_value = "auto")]
    inline: InlineArg,
}

impl Freon {
    /// Runs the load generator and prints its report. The exit code is 1 if any operation failed.
    pub fn run(self) -> Result<ExitCode> {
        let output = self.output;
        let report = match self.command {
            Command::Omgen { place, number, first, threads, keys } => {
                return run_omgen(&self.cluster, place, number, first, threads, &keys);
            }
            Command::Randomkeys(options) => return options.run(&self.cluster, output).map(exit_code),
            Command::Slow(options) => {
                // Unlike the other load generators, this one needs thousands of sockets and all cores, like a server
                // role.
                let report = crate::runtime::build()?.block_on(slow::run(*options))?;
                output.show(&report, || report.text())?;
                return Ok(exit_code(report.errors));
            }
            Command::Dfsio { place, new, prices, load, keys } => {
                let prices = prices.map(|file| read_prices(&file)).transpose()?;
                let report = self.cluster.run(Manager::Om, None, async |connection| {
                    let bucket = place.get_or_create(&connection, &new).await?;
                    dfsio::run(&connection.client, &bucket, &load, &keys, prices, |phase| {
                        progress_callback(phase, &load)
                    })
                    .await
                })?;
                output.show(&report, || report.text())?;
                return Ok(exit_code(report.errors()));
            }
            Command::Ockg { place, new, load, keys } => self.cluster.run(Manager::Om, None, async |connection| {
                let bucket = place.get_or_create(&connection, &new).await?;
                ockg::run(&connection.client, &bucket, &load, &keys, progress_callback("ockg", &load)).await
            }),
            Command::Ockv { place, load, keys } => self.cluster.run(Manager::Om, None, async |connection| {
                ockv::run(&connection.client, &place.address(), &load, &keys, progress_callback("ockv", &load)).await
            }),
            Command::Ommg { place, new, options, load, keys } => {
                self.cluster.run(Manager::Om, None, async |connection| {
                    let bucket = place.get_or_create(&connection, &new).await?;
                    ommg::run(&connection.client, &bucket, &load, &keys, &options, progress_callback("ommg", &load))
                        .await
                })
            }
            Command::Hg { place, new, append, load, keys } => self.cluster.run(Manager::Om, None, async |connection| {
                let bucket = place.get_or_create(&connection, &new).await?;
                hg::run(&connection.client, &bucket, &load, &keys, append, progress_callback("hg", &load)).await
            }),
            Command::S3kg { options, load, keys } => {
                block_on(async { s3kg::run(&load, &keys, &options, progress_callback("s3kg", &load)).await })
            }
        }?;
        output.show(&report, || report.text())?;
        Ok(exit_code(report.errors))
    }
}

/// LIMIT: maximum size of a file of prices, in bytes.
const PRICES_FILE_MAX: u64 = 1 << 20;

fn read_prices(file: &Path) -> Result<dfsio::Prices> {
    let text = ozone_common::text::read_file(file, PRICES_FILE_MAX)
        .with_context(|| format!("failed to read `{}`", file.display()))?;
    Ok(config::parse(file, &text)?)
}

/// Bulk-loads keys into a stopped OM.
fn run_omgen(
    cluster: &ClusterArgs,
    target: BucketArgs,
    number: u64,
    first: u64,
    threads: Option<usize>,
    keys: &OmKeys,
) -> Result<ExitCode> {
    let file = cluster.settings_file().context("omgen requires --config with the settings file of the OM to load")?;
    let settings = Settings::load(&Sources::of_process(Some(file)))?;
    let progress = Progress::operations("omgen".to_owned(), Some(number));
    let fill = FillOptions {
        volume: target.volume,
        bucket: target.bucket,
        keys: number,
        name: &|n| keys.name(first + n),
        threads: threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)),
        progress: &|written| progress.set(written),
    };
    block_on(async {
        let env = Env::system();
        let credentials = load_credentials(Role::Om(1), &settings, None, &env).await?;
        Ok(fill_om(&settings, &credentials, &env, fill).await?)
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a failure if any operation failed, so that scripts notice a partial failure.
fn exit_code(errors: u64) -> ExitCode {
    if errors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns a callback that shows the number of completed operations in a progress bar.
fn progress_callback(label: &str, load: &LoadOptions) -> impl Fn(u64) + Send + Sync + 'static {
    let progress = Progress::operations(label.to_owned(), load.duration.is_none().then_some(load.number_of_tests));
    move |n| progress.set(n)
}

impl BucketArgs {
    fn address(&self) -> om::BucketAddress {
        om::BucketAddress { volume: self.volume.to_string(), bucket: self.bucket.to_string() }
    }

    /// Returns the bucket's info, after creating the bucket and its volume if they do not exist.
    async fn get_or_create(&self, connection: &Connection, options: &NewBucketArgs) -> Result<om::BucketInfo> {
        let request = om::CreateBucket {
            address: Some(self.address()),
            replication: options.replication.map(|replication| replication.to_string()).unwrap_or_default(),
            durability: options.durability.to_proto() as i32,
            inline: options.inline.to_proto() as i32,
            create_volume: true,
            ..Default::default()
        };
        match connection.client.create_bucket(&connection.context(), request).await {
            Err(Error { code: ErrorCode::BucketAlreadyExists, .. }) => {}
            created => return Ok(created?),
        }
        let request = om::InfoBucket { address: Some(self.address()) };
        Ok(connection.client.info_bucket(&connection.context(), request).await?)
    }
}
