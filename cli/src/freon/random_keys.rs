//! `ozone freon randomkeys`: runs `ockg`, and optionally `ockv`, in each of several new buckets.

use anyhow::{Result, ensure};
use clap::Args;
use ozone_bench::driver::Processes;
use ozone_bench::workload::{Action, Step, Workload};
use ozone_bench::{KeySpace, LoadOptions, Naming, Report, ockg, ockv};
use ozone_client::proto::om::v1 as om;
use ozone_common::config::ByteSize;
use ozone_common::env::Env;
use serde::Serialize;

use super::progress_callback;
use crate::apache;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Output};
use crate::sh::quota::parse_size;
use crate::sh::replication::ReplicationArgs;

/// The options of `ozone freon randomkeys`, with Apache Ozone's names.
#[derive(Args, Debug)]
pub struct Options {
    /// Number of volumes to create
    #[arg(long, alias = "numOfVolumes", value_name = "COUNT", default_value_t = 1)]
    num_of_volumes: u32,
    /// Number of buckets to create in each volume
    #[arg(long, alias = "numOfBuckets", value_name = "COUNT", default_value_t = 1)]
    num_of_buckets: u32,
    /// Number of keys to write to each bucket
    #[arg(long, alias = "numOfKeys", value_name = "COUNT", default_value_t = 1000)]
    num_of_keys: u64,
    /// Number of keys to write concurrently
    #[arg(long, alias = "numOfThreads", value_name = "COUNT", default_value_t = 10,
          value_parser = clap::value_parser!(u32).range(1..=4096))]
    num_of_threads: u32,
    /// Size of each key; units are powers of 1024
    #[arg(long, alias = "keySize", value_name = "SIZE", default_value = "10KB", value_parser = parse_size)]
    key_size: u64,
    /// Read every key back and verify its data
    #[arg(long, alias = "validateWrites")]
    validate_writes: bool,
    /// Number of keys to verify concurrently [default: --num-of-threads]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=4096))]
    num_of_validate_threads: Option<u32>,
    /// Layout of the buckets
    #[arg(long, value_name = "LAYOUT", value_parser = ["OBJECT_STORE", "FILE_SYSTEM_OPTIMIZED"])]
    bucket_layout: Option<String>,
    /// Delete each bucket with its keys, and each volume, once it is complete
    #[arg(long)]
    clean_objects: bool,
    /// Ignored; accepted for compatibility with Apache Ozone
    #[arg(id = "buffer_size", long = "buffer-size", alias = "bufferSize", hide = true)]
    _buffer_size: Option<u64>,
    #[command(flatten)]
    replication: ReplicationArgs,
}

/// The totals of a run, which are also its JSON output.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Totals {
    pub volumes: Vec<String>,
    pub buckets: u64,
    pub keys_written: u64,
    pub keys_validated: u64,
    /// The time spent writing keys.
    write_seconds: f64,
    pub errors: u64,
    first_errors: Vec<String>,
}

impl Totals {
    /// Records the errors in `report`, and returns the number of keys that it processed.
    fn add(&mut self, report: Report) -> u64 {
        self.errors += report.errors;
        self.first_errors.extend(report.first_errors);
        report.operations.iter().map(|operation| operation.items).sum()
    }

    fn describe(&self) -> String {
        let pairs = [
            ("Volumes", self.volumes.join(" ")),
            ("Buckets", self.buckets.to_string()),
            ("Keys written", format!("{} in {:.2} s", self.keys_written, self.write_seconds)),
            ("Keys validated", self.keys_validated.to_string()),
            ("Errors", self.errors.to_string()),
        ];
        render::pairs(pairs.into_iter().chain(self.first_errors.iter().map(|error| ("Error", error.clone()))))
    }
}

impl Options {
    /// Runs the load, prints its totals and returns the number of failed operations.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<u64> {
        let replication = self.replication.get()?.map(|replication| replication.to_string()).unwrap_or_default();
        let totals = cluster.run(Manager::Om, None, async |connection| self.write(&connection, &replication).await)?;
        output.show(&totals, || totals.describe())?;
        if output.is_apache {
            output.line(apache::admin::freon::random_keys(&totals, self.key_size))?;
        }
        Ok(totals.errors)
    }

    /// Fills one bucket after the other, and stops after the first bucket with an error.
    async fn write(&self, connection: &Connection, replication: &str) -> Result<Totals> {
        let run_id = Env::system().rng.next_u64() as u32;
        let keys = KeySpace { prefix: "key".into(), size: ByteSize(self.key_size), seed: run_id.into() };
        let load = LoadOptions {
            threads: self.num_of_threads,
            number_of_tests: self.num_of_keys,
            duration: None,
            pids: Processes::default(),
            errors_max: 100,
        };
        let client = &connection.client;
        let mut totals = Totals::default();
        for volume in (0..self.num_of_volumes).map(|index| format!("vol-{index}-{run_id:08x}")) {
            let request = om::CreateVolume { volume: volume.clone(), ..Default::default() };
            totals.volumes.push(client.create_volume(&connection.context(), request).await?.name);
            for bucket in (0..self.num_of_buckets).map(|index| format!("bucket-{index}")) {
                let address = om::BucketAddress { volume: volume.clone(), bucket };
                let replication = replication.to_owned();
                let layout = self.bucket_layout.clone().unwrap_or_default();
                let request =
                    om::CreateBucket { address: Some(address.clone()), replication, layout, ..Default::default() };
                let info = client.create_bucket(&connection.context(), request).await?;
                totals.buckets += 1;
                let report = ockg::run(client, &info, &load, &keys, progress_callback("write", &load)).await?;
                totals.write_seconds += report.seconds;
                totals.keys_written += totals.add(report);
                if self.validate_writes && totals.errors == 0 {
                    let threads = self.num_of_validate_threads.unwrap_or(load.threads);
                    let load = LoadOptions { threads, ..load.clone() };
                    let report =
                        ockv::run(client, &address, &load, &keys, progress_callback("validate", &load)).await?;
                    totals.keys_validated += totals.add(report);
                }
                if totals.errors != 0 {
                    return Ok(totals);
                }
                if self.clean_objects {
                    delete_bucket(connection, address, &load, &keys).await?;
                }
            }
            if self.clean_objects {
                client.delete_volume(&connection.context(), om::DeleteVolume { volume }).await?;
            }
        }
        Ok(totals)
    }
}

/// Deletes the keys of the run, their directory, and then the bucket.
async fn delete_bucket(
    connection: &Connection,
    address: om::BucketAddress,
    load: &LoadOptions,
    keys: &KeySpace,
) -> Result<()> {
    let workload = Workload::at(&connection.client, address.clone(), keys, Naming::Padded);
    let plan = |_, n| Step::new("DELETE", Action::Delete, n);
    let report = workload.run("ockr", load, plan, progress_callback("delete", load)).await?;
    ensure!(report.errors == 0, "failed to empty {}: {}", address.bucket, render::reasons(&report.first_errors));
    let key = format!("{}/", keys.prefix).into();
    let request = om::DeleteKey { bucket: Some(address.clone()), key, ..Default::default() };
    connection.client.delete_key(&connection.context(), request).await?;
    connection.client.delete_bucket(&connection.context(), om::DeleteBucket { address: Some(address) }).await?;
    Ok(())
}
