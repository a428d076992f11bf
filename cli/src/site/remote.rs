//! `ozone site remote`.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1 as om;
use ozone_common::config::ByteSize;
use ozone_common::telemetry::print_stderr;
use serde_json::{Value, json};

use crate::connect::Connection;
use crate::exit::Usage;
use crate::render::{self, Column, Output};
use crate::s3::import::CA_FILE_MAX;
use crate::s3::keys::KeySource;

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create a remote, or replace all of its properties
    Set(Box<SetArgs>),
    /// List the remotes, without their secrets
    List,
    /// Delete a remote that no rule names
    Delete {
        /// Name of the remote
        name: String,
    },
}

// How another site is reached.
#[derive(Args, Debug)]
pub struct LinkArgs {
    /// Name by which rules refer to the remote
    name: String,
    /// URL of its S3 endpoint, such as https://HOST:9879
    endpoint: String,
    /// PEM file with the CA of the remote's certificate, if the system does not trust that
    #[arg(long, value_name = "FILE")]
    remote_ca_file: Option<PathBuf>,
    /// Region for which requests are signed
    #[arg(long, default_value = "us-east-1")]
    region: String,
    /// Bytes per second that each S3 gateway sends, such as 50MiB [default: no limit]
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<ByteSize>,
    /// Reach the remote through this proxy, as http://HOST:PORT
    #[arg(long, value_name = "URL")]
    proxy: Option<String>,
}

// The arguments of `ozone site remote set`.
#[derive(Args, Debug)]
pub struct SetArgs {
    #[command(flatten)]
    link: LinkArgs,
    /// Key in the remote's KMS that encrypts all objects with SSE-KMS [default: the key of the same name]
    #[arg(long, value_name = "NAME")]
    kms_key: Option<String>,
    /// AWS profile with the remote's keys [default: REMOTE_ACCESS_KEY_ID and REMOTE_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "NAME")]
    remote_profile: Option<String>,
    /// Let users name the remote in the rules for /VOLUME or /VOLUME/BUCKET; can be repeated [default: only admins may]
    #[arg(long, value_name = "PATH")]
    allow: Vec<String>,
    /// Name the bucket in the host, as BUCKET.HOST, and not in the path
    #[arg(long)]
    virtual_host: bool,
}

impl LinkArgs {
    pub fn into_remote(self, access_key: String, secret_key: String) -> Result<om::Remote> {
        let pem = self.remote_ca_file.map(|path| ozone_common::text::read_file(&path, CA_FILE_MAX)).transpose();
        Ok(om::Remote {
            name: self.name,
            endpoint: self.endpoint,
            region: self.region,
            access_key,
            secret_key,
            ca_pem: pem.context("--remote-ca-file")?.unwrap_or_default(),
            bandwidth: self.bandwidth.unwrap_or_default().get(),
            proxy: self.proxy.unwrap_or_default(),
            ..Default::default()
        })
    }
}

impl SetArgs {
    fn into_remote(self) -> Result<om::Remote> {
        let keys = KeySource { prefix: "REMOTE", profile: self.remote_profile, option: "--remote-profile" }.read()?;
        ensure!(keys.session_token.is_none(), Usage("a remote needs a permanent key, without a session token".into()));
        let remote = self.link.into_remote(keys.access_key, keys.secret_key)?;
        let kms_key = self.kms_key.unwrap_or_default();
        Ok(om::Remote { kms_key, allowed: self.allow, is_virtual_hosted: self.virtual_host, ..remote })
    }
}

fn to_json(remote: &om::Remote) -> Value {
    let om::Remote { name, endpoint, region, access_key, allowed, bandwidth, kms_key, proxy, .. } = remote;
    json!({
        "name": name, "endpoint": endpoint, "region": region, "accessKey": access_key, "allowed": allowed,
        "bandwidth": bandwidth, "kmsKey": kms_key, "proxy": proxy, "virtualHost": remote.is_virtual_hosted,
    })
}

fn to_row(remote: om::Remote) -> Vec<String> {
    let allowed = if remote.allowed.is_empty() { "admins".to_owned() } else { remote.allowed.join(",") };
    let bandwidth = if remote.bandwidth == 0 { "-".to_owned() } else { render::bytes(remote.bandwidth) + "/s" };
    vec![remote.name, remote.endpoint, remote.access_key, allowed, bandwidth]
}

impl Command {
    pub async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        let client = &connection.client;
        let ctx = &connection.context();
        match self {
            Self::Set(arguments) => {
                let remote = arguments.into_remote()?;
                let change =
                    client.put_remote(ctx, om::PutRemote { remote: Some(remote.clone()), dry_run: false }).await?;
                if remote.endpoint.starts_with("http:") {
                    print_stderr(format_args!("warning: without https, even encrypted objects travel as plaintext"));
                }
                let verb = if change.is_new { "created" } else { "replaced" };
                output.show(&to_json(&remote), || format!("{verb} remote {}", remote.name))?;
            }
            Self::List => {
                let remotes = client.list_remotes(ctx, om::ListRemotes {}).await?.remotes;
                let columns = ["NAME", "ENDPOINT", "ACCESS KEY", "ALLOWED", "BANDWIDTH"].map(Column::Text);
                let json: Vec<_> = remotes.iter().map(to_json).collect();
                output.show(&json, || render::table(&columns, remotes.into_iter().map(to_row)))?;
            }
            Self::Delete { name } => {
                client.delete_remote(ctx, om::DeleteRemote { name: name.clone() }).await?;
                output.show(&json!({ "name": name }), || format!("deleted remote {name}"))?;
            }
        }
        Ok(())
    }
}
