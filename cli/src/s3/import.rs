//! `ozone s3 import`, which copies buckets from another S3 store.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use ozone_common::config::ByteSize;
use ozone_common::env::Env;
use ozone_http_client::TlsConfig;
use ozone_s3_copy::{Access, BANDWIDTH_MIN, Finding, Import, Mode, Options, Outcome, Report, Store};
use serde::Serialize;

use super::keys::KeySource;
use crate::exit::{self, Usage};
use crate::progress::Progress;
use crate::render::{self, Output};
use crate::{address, connect};

/// LIMIT: bytes in a file of CA certificates.
pub const CA_FILE_MAX: u64 = 1 << 20;
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// Without a terminal, progress is printed as a line after this many refreshes.
const REFRESHES_PER_LINE: u64 = 120;

// The arguments of `ozone s3 import`.
#[derive(Args, Debug)]
pub struct ImportArgs {
    /// URL of the bucket, such as https://HOST:9000/BUCKET, or of the store for all of its buckets
    source: String,
    /// Bucket in O3, which is created if it is missing [default: the source's name]
    bucket: Option<String>,
    /// AWS profile with the source's keys [default: SOURCE_ACCESS_KEY_ID and SOURCE_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "NAME")]
    source_profile: Option<String>,
    /// Read a public bucket without keys; implies --skip-settings
    #[arg(long, conflicts_with_all = ["source_profile", "source_requester_pays"])]
    source_anonymous: bool,
    /// Name the source's bucket in the host, as BUCKET.HOST, and not in the path
    #[arg(long)]
    source_virtual_host: bool,
    /// Accept the charges of a requester-pays bucket
    #[arg(long)]
    source_requester_pays: bool,
    /// Reach the source through this proxy, as http://[USER:PASSWORD@]HOST:PORT
    #[arg(long, value_name = "URL", env = "SOURCE_PROXY", hide_env_values = true)]
    source_proxy: Option<String>,
    /// Region of the source
    #[arg(long, value_name = "REGION", default_value = "us-east-1")]
    source_region: String,
    /// CA certificates to trust for the source, in addition to the system's
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
    /// URL of O3's S3 gateway
    #[arg(long, value_name = "URL", env = "OZONE_S3_ENDPOINT")]
    endpoint: String,
    /// Region of that gateway
    #[arg(long, value_name = "REGION", default_value = "us-east-1")]
    region: String,
    /// CA certificates to trust for that gateway, in addition to the system's
    #[arg(long, value_name = "FILE", env = "AWS_CA_BUNDLE")]
    endpoint_ca_file: Option<PathBuf>,
    /// Delete the unchanged copies of objects and versions that the source no longer has
    #[arg(long)]
    delete: bool,
    /// List what would be copied and what would fail, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Read all data from both sides, list the differences, and change nothing
    #[arg(long, conflicts_with_all = ["dry_run", "quick"])]
    verify: bool,
    /// Do not check whether the tags and locks of copied versions have changed
    #[arg(long)]
    quick: bool,
    /// Copy only keys that start with this prefix
    #[arg(long, default_value = "", value_parser = address::bytes_parser())]
    prefix: bytes::Bytes,
    /// Maximum bytes per second to read from the source, such as 100MiB
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<ByteSize>,
    /// Number of concurrent transfers, up to 128
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clap::value_parser!(u8).range(1..=128))]
    jobs: u8,
    /// Copy no bucket settings except versioning and object lock
    #[arg(long)]
    skip_settings: bool,
    /// Copy into a bucket with real directories, such as a warehouse: leave out noncurrent versions, and empty objects
    /// that have the name of a directory
    #[arg(long)]
    as_files: bool,
    /// Do not check the data against its ETag, for a source whose ETags only look like MD5s
    #[arg(long)]
    opaque_etags: bool,
    /// Key in O3's KMS for objects with SSE-KMS [default: the name of the source's key]
    #[arg(long, value_name = "NAME")]
    kms_key: Option<String>,
}

/// The numbers of versions, markers and settings by their outcome.
#[derive(Serialize)]
struct Summary {
    copied: u64,
    updated: u64,
    equal: u64,
    kept: u64,
    deleted: u64,
    warnings: u64,
    failed: u64,
    bytes: u64,
}

impl ImportArgs {
    /// Runs the command.
    pub fn run(self, output: Output) -> Result<ExitCode> {
        let (source_endpoint, path) = crate::fs::address::split(&self.source);
        let name = path.trim_matches('/');
        let expected = "expected https://HOST/BUCKET or https://HOST; for a part of a bucket, use --prefix";
        ensure!(
            !source_endpoint.is_empty() && !name.contains(['/', '?']),
            Usage(format!("invalid source: {expected}"))
        );
        let is_valid = self.bucket.as_ref().is_none_or(|bucket| !bucket.is_empty() && !name.is_empty());
        ensure!(is_valid, Usage("the name of a target bucket needs one source bucket, and must not be empty".into()));
        let options = self.options()?;
        let source = open(
            source_endpoint,
            &self.source_region,
            self.source_access()?,
            self.source_ca_file.as_deref(),
            "source",
        )?;
        let own = KeySource::own().into_access()?;
        let target = open(&self.endpoint, &self.region, own, self.endpoint_ca_file.as_deref(), "endpoint")?;

        let mode = options.mode;
        let progress = Arc::new(Progress::bytes(String::new(), None));
        let bar = progress.clone();
        let report = Report::new(move |finding| describe(mode, finding).iter().for_each(|line| bar.print(line)));
        let summary = connect::block_on(async move {
            let import = Import::new(source, target, options, report);
            let work = async {
                if name.is_empty() {
                    return import.all_buckets().await.context("failed to list the source's buckets");
                }
                import.bucket(name, self.bucket.as_deref().unwrap_or(name)).await;
                Ok(())
            };
            tokio::select! {
                result = work => result?,
                () = show_progress(&progress, &import.report, mode) => {}
            }
            Ok(Summary::of(&import.report))
        })?;
        output.show(&summary, || format!("{}, {}", summary.counts(mode), render::bytes(summary.bytes)))?;
        Ok(match mode {
            Mode::Verify => exit::after_check(summary.copied + summary.updated + summary.deleted + summary.failed == 0),
            _ if summary.failed == 0 => ExitCode::SUCCESS,
            _ => ExitCode::FAILURE,
        })
    }

    fn source_access(&self) -> Result<Access> {
        let keys = KeySource { prefix: "SOURCE", profile: self.source_profile.clone(), option: "--source-profile" };
        Ok(Access {
            proxy: self.source_proxy.clone().filter(|proxy| !proxy.is_empty()),
            is_virtual_hosted: self.source_virtual_host,
            pays: self.source_requester_pays,
            ..if self.source_anonymous { Access::default() } else { keys.into_access()? }
        })
    }

    fn options(&self) -> Result<Options> {
        let bandwidth = self.bandwidth.map(ByteSize::get);
        let is_enough = bandwidth.is_none_or(|rate| rate >= BANDWIDTH_MIN);
        ensure!(is_enough, Usage(format!("--bandwidth must be at least {}", ByteSize(BANDWIDTH_MIN))));
        Ok(Options {
            mode: match (self.dry_run, self.verify) {
                (true, _) => Mode::DryRun,
                (_, true) => Mode::Verify,
                _ => Mode::Copy,
            },
            jobs: self.jobs.into(),
            bandwidth,
            prefix: self.prefix.to_vec(),
            is_quick: self.quick,
            skips_settings: self.skip_settings || self.source_anonymous,
            as_files: self.as_files,
            deletes: self.delete,
            has_opaque_etags: self.opaque_etags,
            storage_class: None,
            kms_key: self.kms_key.clone(),
        })
    }
}

/// Returns the client of a store. `argument` is the option that gave its endpoint.
pub fn open(endpoint: &str, region: &str, access: Access, ca_file: Option<&Path>, argument: &str) -> Result<Store> {
    let context = || format!("--{argument}-ca-file");
    let pem = ca_file.map(|path| ozone_common::text::read_file(path, CA_FILE_MAX)).transpose().with_context(context)?;
    let tls = TlsConfig::new(pem.as_ref().map(String::as_bytes), None).with_context(context)?;
    let store = Store::new(endpoint, region, access, &tls, Env::system());
    Ok(store.map_err(|error| Usage(format!("invalid {argument}: {error}")))?)
}

/// Returns the words for [`Outcome::Copied`], [`Outcome::Updated`] and [`Outcome::Deleted`].
const fn change_words(mode: Mode) -> (&'static str, &'static str, &'static str) {
    match mode {
        Mode::Copy => ("copied", "updated", "deleted"),
        Mode::DryRun => ("to copy", "to update", "to delete"),
        Mode::Verify => ("missing", "different", "extra"),
    }
}

/// Returns the line for a finding, unless the finding is what the user expects.
fn describe(mode: Mode, Finding { outcome, bucket, key, version, detail }: Finding<'_>) -> Option<String> {
    let word = match outcome {
        Outcome::Equal => return None,
        Outcome::Copied if mode == Mode::Copy => return None,
        Outcome::Copied => change_words(mode).0,
        Outcome::Updated => change_words(mode).1,
        Outcome::Deleted => change_words(mode).2,
        Outcome::Kept => "kept",
        Outcome::Warning => "warning",
        Outcome::Failed => "failed",
    };
    let version = if version == "null" { "" } else { version };
    let parts = [(": ", bucket.as_bytes()), ("/", key), (" version ", version.as_bytes()), (": ", detail.as_bytes())];
    let present = parts.into_iter().filter(|(_, text)| !text.is_empty());
    Some(present.fold(word.to_owned(), |line, (separator, text)| line + separator + &render::name(text)))
}

async fn show_progress(progress: &Progress, report: &Report, mode: Mode) {
    for refresh in 1..=u64::MAX {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        let summary = Summary::of(report);
        progress.set(summary.bytes);
        if !progress.set_label(summary.counts(mode)) && refresh.is_multiple_of(REFRESHES_PER_LINE) {
            progress.print(&format!("progress: {}, {}", summary.counts(mode), render::bytes(summary.bytes)));
        }
    }
}

impl Summary {
    fn of(report: &Report) -> Self {
        Self {
            copied: report.count(Outcome::Copied),
            updated: report.count(Outcome::Updated),
            equal: report.count(Outcome::Equal),
            kept: report.count(Outcome::Kept),
            deleted: report.count(Outcome::Deleted),
            warnings: report.count(Outcome::Warning),
            failed: report.count(Outcome::Failed),
            bytes: report.bytes(),
        }
    }

    fn counts(&self, mode: Mode) -> String {
        let Self { copied, updated, equal, kept, deleted, failed, .. } = self;
        let words = change_words(mode);
        let deleted = if *deleted == 0 { String::new() } else { format!(" {deleted} {},", words.2) };
        format!("{copied} {}, {updated} {},{deleted} {equal} equal, {kept} kept, {failed} failed", words.0, words.1)
    }
}
