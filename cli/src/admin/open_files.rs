//! `ozone admin om list-open-files` and `ozone admin om lease`: list open files and recover their leases.

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1 as om;
use serde::Serialize;

use crate::address::{self, Address};
use crate::connect::Connection;
use crate::render::{self, Column, Output};

/// The arguments of `ozone admin om list-open-files`.
#[derive(Args, Debug)]
pub struct List {
    /// List only the open files in this bucket, given as /VOLUME/BUCKET
    #[arg(short, long, value_name = "BUCKET", value_parser = address::parser())]
    prefix: Option<Address>,
    /// Maximum number of files to list (1 to 1000)
    #[arg(short, long, value_name = "COUNT", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
}

/// The subcommands of `ozone admin om lease`.
#[derive(Subcommand, Debug)]
pub enum Lease {
    /// Revoke the writer's lease and close a file at its last synced length
    Recover {
        /// Path of the file, as /VOLUME/BUCKET/PATH
        #[arg(long, value_parser = address::parser())]
        path: Address,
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
    /// Runs the command.
    pub async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        let bucket = self.prefix.map(|address| address.require_bucket()).transpose()?;
        let request = om::ListOpenFiles { bucket, limit: self.limit, ..om::ListOpenFiles::default() };
        let page = connection.client.list_open_files(&connection.context(), request).await?;
        let files = page.files.into_iter().map(|file| {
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
            let more = if page.truncated { "output truncated: use --prefix, or a higher --limit\n" } else { "" };
            format!("{}{more}", render::table(&columns, rows))
        })?)
    }
}

impl Lease {
    /// Runs the command.
    pub async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        let Self::Recover { path: address } = self;
        let (bucket, path) = address.require_key()?;
        let request = om::RecoverLease { bucket: Some(bucket), path: path.to_shared() };
        connection.client.recover_lease(&connection.context(), request).await?;
        Ok(output.line(format_args!("file {} closed", render::name(address.to_string().as_bytes())))?)
    }
}
