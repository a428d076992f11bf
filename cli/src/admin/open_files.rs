//! `ozone admin om list-open-files` and `ozone admin om lease`: list open files and recover their leases.

use std::ffi::OsStr;

use anyhow::Result;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::telemetry::print_stderr;
use serde::Serialize;

use crate::address::Address;
use crate::apache::admin::managers as ozone;
use crate::connect::{ClusterArgs, Connection};
use crate::fs;
use crate::render::{self, Column, Output};

/// The arguments of `ozone admin om list-open-files`.
#[derive(Args, Debug)]
pub struct List {
    /// List only the open files in this volume or bucket, or under this path prefix
    #[arg(short, long, value_name = "PATH", default_value = "/", value_parser = path_parser())]
    prefix: PathArg,
    /// Maximum number of files to list (1 to 1000)
    #[arg(short, long, visible_alias = "length", value_name = "COUNT", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Continue a truncated listing at the position that it printed
    #[arg(short, long, value_name = "POSITION", value_parser = parse_position)]
    start: Option<(u64, u64)>,
}

/// An address, or the path in an `ofs://` or `o3fs://` URI.
#[derive(Clone, Debug)]
pub struct PathArg {
    pub(super) address: Address,
    /// The argument as it was given.
    text: String,
    /// The authority of an `ofs://` or `o3fs://` URI, which names a gateway or the cluster but not an OM.
    filesystem: String,
}

impl PathArg {
    /// Returns the OM address or service ID that the argument selects.
    pub(super) fn authority(&self, cluster: &ClusterArgs) -> Result<Option<String>> {
        cluster.service_ids()?.check_authority(&self.filesystem)?;
        Ok(self.address.om.clone())
    }
}

/// Returns the parser of a [`PathArg`].
pub(super) fn path_parser() -> impl TypedValueParser<Value = PathArg> {
    let parse = |text: &OsStr| -> Result<PathArg> {
        Ok(match text.to_str().filter(|text| text.starts_with("ofs://") || text.starts_with("o3fs://")) {
            Some(uri) => PathArg {
                address: Address::parse(fs::address::resolve(uri)?.as_ref())?,
                text: uri.to_owned(),
                filesystem: fs::address::authority(uri).to_owned(),
            },
            None => {
                PathArg { address: Address::parse(text)?, text: text.display().to_string(), filesystem: String::new() }
            }
        })
    };
    OsStringValueParser::new().try_map(move |text| parse(&text).map_err(|error| format!("{error:#}")))
}

/// Parses a position in the listing: a bucket ID and a lease.
fn parse_position(text: &str) -> Result<(u64, u64), &'static str> {
    let position = text.split_once('/').and_then(|(bucket, lease)| bucket.parse().ok().zip(lease.parse().ok()));
    position.ok_or("expected the position that a truncated listing printed")
}

/// The subcommands of `ozone admin om lease`.
#[derive(Subcommand, Debug)]
pub enum Lease {
    /// Revoke the writer's lease and close a file, with all its acknowledged data
    Recover {
        /// Path of the file, as /VOLUME/BUCKET/PATH or an ofs:// URI
        #[arg(long, value_parser = path_parser())]
        path: PathArg,
    },
}

/// The JSON output for an open file.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OpenFileJson {
    path: String,
    client: String,
    creation_time: String,
    last_renewal: String,
    data_size: u64,
}

impl List {
    /// Returns the OM address or service ID in the command's argument.
    pub fn authority(&self, cluster: &ClusterArgs) -> Result<Option<String>> {
        self.prefix.authority(cluster)
    }

    /// Fetches the matching files, and one more if the listing is truncated.
    async fn fetch(&self, connection: &Connection) -> Result<Vec<om::OpenFileInfo>> {
        let Address { volume, key, .. } = &self.prefix.address;
        let bucket = Address { key: None, ..self.prefix.address.clone() }.require_bucket().ok();
        let is_match = |file: &om::OpenFileInfo| {
            volume.as_ref().zip(file.bucket.as_ref()).is_none_or(|(name, address)| {
                // The files of a link are listed under the address of its source.
                bucket.is_some() || name.as_str() == address.volume
            }) && key.as_ref().is_none_or(|key| file.path.starts_with(key.as_bytes()))
        };
        let mut files = Vec::new();
        let (mut bucket_after, mut lease_after) = self.start.unwrap_or_default();
        while files.len() <= self.limit as usize {
            let request =
                om::ListOpenFiles { bucket: bucket.clone(), bucket_after, lease_after, limit: LIST_LIMIT_MAX };
            let page = connection.client.list_open_files(&connection.context(), request).await?;
            let next = page.files.last().filter(|_| page.truncated).map(|last| (last.bucket_id, last.lease));
            files.extend(page.files.into_iter().filter(is_match));
            let Some(next) = next else { break };
            (bucket_after, lease_after) = next;
        }
        Ok(files)
    }

    /// Runs the command.
    pub async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        let mut files = self.fetch(connection).await?;
        let is_truncated = files.len() > self.limit as usize;
        files.truncate(self.limit as usize);
        let next = files.last().filter(|_| is_truncated).map(|last| format!("{}/{}", last.bucket_id, last.lease));
        if output.is_apache {
            let (json, text) = ozone::open_files(&files, &self.prefix.text, self.limit, next.as_deref());
            return Ok(output.show(&json, || text)?);
        }
        let more = next.map_or_else(String::new, |next| format!("output truncated: continue with --start {next}\n"));
        if output.json && !more.is_empty() {
            print_stderr(more.trim_end());
        }
        let files = files.into_iter().map(|file| {
            let bucket = file.bucket.unwrap_or_default();
            OpenFileJson {
                path: format!("/{}/{}/{}", bucket.volume, bucket.bucket, String::from_utf8_lossy(&file.path)),
                client: file.holder,
                creation_time: render::time(file.opened_ms),
                last_renewal: render::time(file.renewed_ms),
                data_size: file.length,
            }
        });
        let files: Vec<OpenFileJson> = files.collect();
        Ok(output.show(&files, || {
            let columns = [
                Column::Text("CLIENT"),
                Column::Text("OPENED"),
                Column::Text("LEASE RENEWED"),
                Column::Number("SYNCED"),
                Column::Text("FILE"),
            ];
            let rows = files.iter().map(|file| {
                let path = render::name(file.path.as_bytes());
                let size = render::bytes(file.data_size);
                vec![file.client.clone(), file.creation_time.clone(), file.last_renewal.clone(), size, path]
            });
            format!("{}{more}", render::table(&columns, rows))
        })?)
    }
}

impl Lease {
    /// Returns the OM address or service ID in the command's argument.
    pub fn authority(&self, cluster: &ClusterArgs) -> Result<Option<String>> {
        let Self::Recover { path } = self;
        path.authority(cluster)
    }

    /// Runs the command.
    pub async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        let Self::Recover { path: PathArg { address, text, .. } } = self;
        let (bucket, path) = address.require_key()?;
        let request = om::RecoverLease { bucket: Some(bucket), path: path.to_shared() };
        let outcome = connection.client.recover_lease(&connection.context(), request).await;
        if output.is_apache {
            return Ok(output.line(ozone::lease_recovery(&text, outcome.map(drop))?)?);
        }
        outcome?;
        Ok(output.line(format_args!("file {} closed", render::name(address.to_string().as_bytes())))?)
    }
}
