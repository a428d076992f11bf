//! The load generators that write, read and delete numbered keys, files and buckets with the native client.

use std::num::NonZeroUsize;

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_bench::workload::{Action, Step, Workload};
use ozone_bench::{KeySpace, LoadOptions, Naming, Report, ockg, ockrw, ockv};
use ozone_client::proto::om::v1 as om;
use ozone_common::config::ByteSize;
use ozone_common::name::VolumeName;

use super::target::{BucketArgs, NewBucketArgs, PathArgs};
use super::{naming, progress_callback, usage};
use crate::apache;
use crate::connect::{ClusterArgs, Connection};

/// The subcommands of `ozone freon` that run a [`Workload`].
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Write keys with the native client (Ozone client key generator)
    ///
    /// Creates the volume and the bucket if they do not exist.
    #[command(alias = "ozone-client-key-generator")]
    Ockg {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        new: NewBucketArgs,
        #[command(flatten)]
        load: LoadOptions,
        #[command(flatten)]
        keys: KeySpace,
        /// Pass at most this many bytes to each write call
        #[arg(long, value_name = "BYTES")]
        buffer: Option<NonZeroUsize>,
    },
    /// Read the keys that `ockg` wrote and verify every byte (Ozone client key validator)
    ///
    /// Use the same --prefix, --size, --seed and --number-of-tests as for `ockg`.
    #[command(alias = "ozone-client-key-validator")]
    #[command(mut_arg("size", |arg| match apache::is_selected() {
        true => arg,
        false => arg.default_value("10KiB").help("Expect this size"),
    }))]
    Ockv {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        check: Validation,
    },
    /// Delete the keys that `ockg` or `omkg` wrote (Ozone client key remover)
    #[command(alias = "ozone-client-key-remover")]
    Ockr {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        names: Names,
    },
    /// Create empty keys (OM key generator)
    #[command(alias = "om-key-generator")]
    Omkg {
        #[command(flatten)]
        place: BucketArgs,
        #[command(flatten)]
        new: NewBucketArgs,
        #[command(flatten)]
        names: Names,
    },
    /// Create buckets, and their volume if it does not exist (OM bucket generator)
    #[command(alias = "om-bucket-generator")]
    Ombg(Buckets),
    /// Delete the buckets that `ombg` created (OM bucket remover)
    #[command(alias = "om-bucket-remover")]
    Ombr(Buckets),
    /// Open, write and close files (filesystem generator)
    #[command(alias = "dfs-file-generator")]
    Dfsg {
        #[command(flatten)]
        path: PathArgs,
        #[command(flatten)]
        load: LoadOptions,
        #[command(flatten)]
        keys: KeySpace,
        /// Pass at most this many bytes to each write call
        #[arg(long, value_name = "BYTES", default_value = "4096")]
        copy_buffer: NonZeroUsize,
        /// Limit --copy-buffer to this many bytes
        #[arg(long, value_name = "BYTES", default_value = "10240")]
        buffer: NonZeroUsize,
        /// Sync after each write call; HFLUSH is the same as HSYNC
        #[arg(long, value_parser = ["NONE", "HFLUSH", "HSYNC"], default_value = "NONE")]
        sync: String,
    },
    /// Read the files that `dfsg` wrote and verify every byte (filesystem validator)
    #[command(alias = "dfs-file-validator")]
    Dfsv {
        #[command(flatten)]
        path: PathArgs,
        #[command(flatten)]
        check: Validation,
    },
    /// Write a range of keys in each operation, for `ockrw` (range key generator)
    Ork {
        #[command(flatten)]
        range: RangeArgs,
        /// Advance by this many keys in each operation, which also writes the first key of the next
        #[arg(short, long, value_name = "COUNT", default_value_t = 0)]
        range_each_client_write: u64,
        /// Start at this key number
        #[arg(short = 's', long, value_name = "NUMBER", default_value_t = 0)]
        key_start_index: u64,
        /// Name each key by its number or by a hash of it
        #[arg(short, long, value_name = "NAMING", value_parser = ["pureIndex", "md5"], default_value = "md5")]
        key_encode: String,
        /// Pass at most this many bytes to each write call
        #[arg(long, value_name = "BYTES")]
        buffer: Option<NonZeroUsize>,
    },
    /// Read, write and list keys in a range
    #[command(alias = "ozone-client-key-read-write-list-ops")]
    Ockrw {
        #[command(flatten)]
        range: RangeArgs,
        #[command(flatten)]
        options: ockrw::Options,
        /// Name each key by its number instead of a hash of it
        #[arg(long)]
        contiguous: bool,
    },
}

/// The options of a load generator that needs only names.
#[derive(Args, Debug)]
pub struct Names {
    #[command(flatten)]
    load: LoadOptions,
    /// Start names with this prefix
    #[arg(short, long, default_value = "freon")]
    prefix: String,
}

/// The options of `ombg` and `ombr`.
#[derive(Args, Debug)]
pub struct Buckets {
    /// Name of the volume that contains the buckets
    #[arg(short, long, default_value = "vol1", value_parser = |text: &str| VolumeName::new(text))]
    volume: VolumeName,
    #[command(flatten)]
    names: Names,
}

/// The options of `ockv` and `dfsv`.
#[derive(Args, Debug)]
pub struct Validation {
    #[command(flatten)]
    names: Names,
    /// Expect this size [default: the size of the first key]
    #[arg(short, long)]
    size: Option<ByteSize>,
    /// Derive each key's content from this seed and the key's name
    #[arg(long, default_value_t = 1, value_name = "NUMBER")]
    seed: u64,
    /// Verify the data while reading it, which is the default; accepted for compatibility with Apache Ozone
    #[arg(id = "stream", long = "stream", hide = true)]
    _stream: bool,
}

/// The options that `ork` and `ockrw` share.
#[derive(Args, Debug)]
#[command(mut_arg("volume", |arg| arg.default_value("ockrwvolume")))]
#[command(mut_arg("bucket", |arg| arg.default_value("ockrwbucket")))]
#[command(mut_arg("size", |arg| arg.short('g').default_value("1")))]
pub struct RangeArgs {
    #[command(flatten)]
    place: BucketArgs,
    #[command(flatten)]
    load: LoadOptions,
    #[command(flatten)]
    keys: KeySpace,
}

impl Command {
    /// Runs the load generator.
    pub async fn run(self, cluster: &ClusterArgs, connection: &Connection) -> Result<Report> {
        let client = &connection.client;
        match self {
            Self::Ockg { place, new, load, keys, buffer } => {
                let workload = place.workload(connection, &new, &keys).await?;
                run("ockg", workload.with_write_size(buffer), &load, ockg::plan).await
            }
            Self::Ockv { place, check } => check.run("ockv", connection, &place, "").await,
            Self::Ockr { place, names } => {
                let workload = Workload::at(client, place.address(), &names.keys(), naming());
                run("ockr", workload, &names.load, |_, n| Step::new("DELETE", Action::Delete, n)).await
            }
            Self::Omkg { place, new, names } => {
                run("omkg", place.workload(connection, &new, &names.keys()).await?, &names.load, ockg::plan).await
            }
            Self::Ombg(buckets) => buckets.run("ombg", connection, "CREATE", Action::CreateBucket).await,
            Self::Ombr(buckets) => buckets.run("ombr", connection, "DELETE", Action::DeleteBucket).await,
            Self::Dfsg { path, load, mut keys, copy_buffer, buffer, sync } => {
                let (place, directory) = BucketArgs::from_path(cluster, &path.path)?;
                keys.prefix.insert_str(0, &directory);
                let workload = Workload::new(client, place.get_or_create_fso(connection).await?, &keys, naming());
                let workload = workload.with_write_size(Some(copy_buffer.min(buffer)));
                let action = if sync == "NONE" { Action::WriteFile } else { Action::SyncFile };
                run("dfsg", workload, &load, move |_, n| Step::new("CREATE", action, n)).await
            }
            Self::Dfsv { path, check } => {
                let (place, directory) = BucketArgs::from_path(cluster, &path.path)?;
                check.run("dfsv", connection, &place, &directory).await
            }
            Self::Ork { range, range_each_client_write: count, key_start_index, key_encode, buffer } => {
                let start = move |n: u64| key_start_index.saturating_add(n.saturating_mul(count));
                let plan = move |_, n| Step { operation: "PUT", action: Action::Put, numbers: start(n)..=start(n + 1) };
                let workload = range.workload(connection, key_encode == "md5").await?;
                run("ork", workload.with_write_size(buffer), &range.load, plan).await
            }
            Self::Ockrw { range, options, contiguous } => {
                let plan = options.plan(range.keys.size.get()).map_err(usage)?;
                run("ockrw", range.workload(connection, !contiguous).await?, &range.load, plan).await
            }
        }
    }
}

async fn run(
    test: &'static str,
    workload: Workload,
    load: &LoadOptions,
    plan: impl Fn(usize, u64) -> Step + Send + Sync + 'static,
) -> Result<Report> {
    workload.run(test, load, plan, progress_callback(test, load)).await
}

impl Names {
    fn keys(&self) -> KeySpace {
        KeySpace { prefix: self.prefix.clone(), size: ByteSize(0), seed: 1 }
    }
}

impl Buckets {
    async fn run(
        self,
        test: &'static str,
        connection: &Connection,
        name: &'static str,
        action: Action,
    ) -> Result<Report> {
        let address = om::BucketAddress { volume: self.volume.to_string(), bucket: String::new() };
        let workload = Workload::at(&connection.client, address, &self.names.keys(), Naming::Bucket);
        run(test, workload, &self.names.load, move |_, n| Step::new(name, action, n)).await
    }
}

impl Validation {
    async fn run(
        self,
        test: &'static str,
        connection: &Connection,
        place: &BucketArgs,
        directory: &str,
    ) -> Result<Report> {
        let prefix = format!("{directory}{}", self.names.prefix);
        let keys = KeySpace { prefix, size: self.size.unwrap_or(ByteSize(0)), seed: self.seed };
        let mut workload = Workload::at(&connection.client, place.address(), &keys, naming());
        if self.size.is_none() {
            workload = workload.with_size_of_first_key(&connection.context()).await?;
        }
        run(test, workload, &self.names.load, ockv::plan(self.names.load.number_of_tests)).await
    }
}

impl RangeArgs {
    async fn workload(&self, connection: &Connection, is_hashed: bool) -> Result<Workload> {
        let naming = if is_hashed { Naming::Hashed } else { Naming::Plain };
        Ok(Workload::new(&connection.client, self.place.get_or_create_fso(connection).await?, &self.keys, naming))
    }
}
