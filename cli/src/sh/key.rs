//! `ozone sh key`: uploads, downloads, copies, lists, rewrites, renames and deletes keys.

use std::path::PathBuf;

use anyhow::Result;
use bytes::Bytes;
use clap::{Args, Subcommand};
use ozone_client::copy::{Inherit, inherited_meta};
use ozone_client::proto::common::v1::LocatedBlock;
use ozone_client::proto::om::v1::{self as om, BucketAddress};
use ozone_common::id::{BlockId, DatanodeId};
use ozone_common::name::KeyName;
use ozone_s3::checksum::describe_checksum;
use serde::Serialize;

use super::acl::{self, ObjectKind};
use super::checksum::ChecksumArgs;
use super::key_list::ListArgs;
use super::put::{Destination, StoredKey};
use super::replication::{ReplicationArgs, ReplicationConfig};
use super::{get, put, with_om};
use crate::address::{self, Address};
use crate::apache::shell::Report;
use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::render::{self, Column, Output};

/// The subcommands of `ozone sh key`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Upload a local file or stdin as a key
    Put {
        /// Address of the key, as /VOLUME/BUCKET/KEY
        #[arg(value_parser = address::parser())]
        key: Address,
        /// Local file to upload, or `-` for stdin
        file: PathBuf,
        /// Content-Type to return to S3 clients, such as text/plain
        #[arg(long, value_name = "TYPE")]
        content_type: Option<String>,
        /// User metadata to store with the key; can be repeated
        #[arg(short = 'm', long, value_name = "NAME=VALUE", value_parser = parse_metadata)]
        metadata: Vec<(String, String)>,
        #[command(flatten)]
        when: PreconditionArgs,
        #[command(flatten)]
        replication: ReplicationArgs,
        /// Ignored, because uploads always stream; accepted for compatibility with Apache Ozone
        #[arg(long, hide = true)]
        stream: bool,
    },
    /// Download a key to a local file
    ///
    /// The file appears only after the download is complete and verified.
    Get {
        /// Address of the key, as /VOLUME/BUCKET/KEY
        #[arg(value_parser = address::parser())]
        key: Address,
        /// Destination file, or a directory in which to create a file named after the key's last component
        #[arg(default_value = ".")]
        file: PathBuf,
        /// Overwrite the destination file if it exists
        #[arg(short, long)]
        force: bool,
    },
    /// Print a key's data to stdout
    Cat {
        /// Address of the key, as /VOLUME/BUCKET/KEY
        #[arg(value_parser = address::parser())]
        key: Address,
    },
    /// Copy a key with its metadata and tags
    ///
    /// Give two key addresses (/VOLUME/BUCKET/FROM /VOLUME/BUCKET/TO), or a bucket and two key names in it
    /// (/VOLUME/BUCKET FROM TO). The copy does not get the source's ACLs or object lock. If possible, it shares the
    /// source's blocks, and no data is written.
    Cp {
        /// Source and destination addresses, or a bucket address followed by the source and destination key names
        #[arg(num_args = 2..=3, required = true, value_names = ["FROM", "TO"],
              value_parser = clap::value_parser!(std::ffi::OsString))]
        places: Vec<std::ffi::OsString>,
        /// Write new data instead of sharing the source's blocks
        #[arg(long)]
        no_share: bool,
        #[command(flatten)]
        when: PreconditionArgs,
        #[command(flatten)]
        replication: ReplicationArgs,
    },
    /// Change a key's replication by copying its data to new blocks
    ///
    /// Without options, the key gets its bucket's replication. Everything else stays the same, including the key's
    /// metadata, ACLs, ETag, modification time and version ID. If the key is written during the copy, the command fails
    /// and changes nothing. For a whole bucket, use `ozone sh bucket convert`.
    Rewrite {
        /// Address of the key, as /VOLUME/BUCKET/KEY
        #[arg(value_parser = address::parser())]
        key: Address,
        #[command(flatten)]
        replication: ReplicationArgs,
    },
    /// Print the checksum of a key's data
    Checksum(ChecksumArgs),
    /// Show a key's metadata and block locations
    Info {
        /// Address of the key, as /VOLUME/BUCKET/KEY
        #[arg(value_parser = address::parser())]
        key: Address,
    },
    /// List the keys in a bucket, a snapshot or a volume
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Rename a key or directory within its bucket
    Rename {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Current name of the key or directory, relative to the bucket
        #[arg(value_parser = address::bytes_parser())]
        from: Bytes,
        /// New name, relative to the bucket
        #[arg(value_parser = address::bytes_parser())]
        to: Bytes,
    },
    /// Delete a key or directory
    Delete {
        /// Address of the key or directory, as /VOLUME/BUCKET/KEY
        #[arg(value_parser = address::parser())]
        key: Address,
        /// Delete a directory and its contents recursively
        #[arg(short, long)]
        recursive: bool,
        /// Delete permanently, even if the cluster has a trash (`om.trash_interval`)
        #[arg(long = "skipTrash")]
        skip_trash: bool,
    },
    #[command(flatten)]
    Acl(acl::Command),
}

/// The preconditions of a write, which the OM checks when it commits the key.
#[derive(Args, Debug)]
pub struct PreconditionArgs {
    /// Write only if the key does not exist yet
    #[arg(long)]
    if_absent: bool,
    /// Write only if the key currently has this generation, as shown by `ozone sh key info`
    #[arg(long, alias = "expectedGeneration", value_name = "NUMBER", conflicts_with = "if_absent",
          value_parser = clap::value_parser!(u64).range(1..))]
    expected_generation: Option<u64>,
}

impl PreconditionArgs {
    fn conditions(&self) -> Option<om::Conditions> {
        (self.if_absent || self.expected_generation.is_some()).then(|| om::Conditions {
            if_absent: self.if_absent,
            if_generation: self.expected_generation.unwrap_or(0),
            ..Default::default()
        })
    }
}

fn parse_metadata(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_ascii_lowercase(), value.to_owned())),
        _ => Err("expected NAME=VALUE".into()),
    }
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::Acl(command) => command.run(ObjectKind::Key, cluster, output),
            Self::Put { key: address, file, content_type, metadata, when, replication, stream: _ } => {
                replication.get()?;
                let (bucket, key) = address.require_key()?;
                let headers = content_type.map(|value| ("content-type".to_owned(), value)).into_iter().collect();
                let meta = om::ObjectMeta { headers, user: metadata.into_iter().collect(), ..Default::default() };
                let conditions = when.conditions();
                let to = Destination { bucket, key: key.clone(), meta, conditions, replication };
                with_om(cluster, &address, async |connection| {
                    let name = to.to_string();
                    let stored = put::put_file(&connection, &file, to).await?;
                    Ok(output.show(&StoredJson::from(&stored), || format_stored(&name, &stored))?)
                })
            }
            Self::Get { key: address, file, force } => {
                let (bucket, key) = address.require_key()?;
                with_om(cluster, &address, async |connection| {
                    let (path, length) = get::get_file(&connection, &bucket, key, file, force).await?;
                    let json = DownloadJson { file: path.to_string_lossy().into_owned(), data_size: length };
                    Ok(output.show(&json, || format!("{} ({})", path.display(), render::bytes(length)))?)
                })
            }
            Self::Cat { key: address } => {
                let (bucket, key) = address.require_key()?;
                with_om(cluster, &address, async |connection| get::cat(&connection, &bucket, key).await)
            }
            Self::Cp { places, no_share, when, replication } => {
                cp(cluster, output, &places, no_share, &when, replication)
            }
            Self::Rewrite { key, replication } => rewrite(cluster, output, &key, replication),
            Self::Checksum(checksum) => checksum.run(cluster, output),
            Self::Info { key: address } => {
                let (bucket, key) = address.require_key()?;
                with_om(cluster, &address, async |connection| {
                    let found = get::find(&connection, &bucket, key).await?;
                    let mut info = found.info.clone().unwrap_or_default();
                    if info.is_directory {
                        info.replication = directory_replication(&connection, &bucket, &info).await?;
                    }
                    Ok(output
                        .show(&KeyDetailsJson::new(&bucket, &info, &found), || describe(&bucket, &info, &found))?)
                })
            }
            Self::List(list) => list.run(cluster, output),
            Self::Rename { bucket: address, from, to } => {
                let bucket = Some(address.require_bucket()?);
                let line = format!("{} renamed to {}", render::name(&from), render::name(&to));
                with_om(cluster, &address, async |connection| {
                    if to.ends_with(b"/") && !from.ends_with(b"/") {
                        let source = om::GetStatus { bucket: bucket.clone(), path: from.clone() };
                        let found = connection.client.get_status(&connection.context(), source).await?;
                        if found.info.is_some_and(|info| !info.is_directory) {
                            return Err(put::names_directory(&to).into());
                        }
                    }
                    connection
                        .client
                        .rename_key(&connection.context(), om::RenameKey { bucket, from, to, ..Default::default() })
                        .await?;
                    Ok(output.line(line)?)
                })
            }
            Self::Delete { key: address, recursive, skip_trash } => {
                let (bucket, key) = address.require_key()?;
                let request = om::DeletePath {
                    bucket: Some(bucket),
                    path: key.to_shared(),
                    recursive,
                    to_trash: !skip_trash,
                    has_client_trash: cluster.properties.has_trash(),
                    if_closed_at: 0,
                    if_revision: 0,
                };
                with_om(cluster, &address, async |connection| {
                    let deleted = connection.client.delete_path(&connection.context(), request).await?;
                    let name = render::name(address.to_string().as_bytes());
                    Ok(Report::KeyDeleted(&deleted.trash).print_or(
                        output,
                        match &*deleted.trash {
                            b"" => format!("key {name} deleted"),
                            trash => format!("key {name} moved to the trash as {}", render::name(trash)),
                        },
                    )?)
                })
            }
        }
    }
}

/// Returns the replication that new files in a directory get.
async fn directory_replication(connection: &Connection, bucket: &BucketAddress, info: &om::KeyInfo) -> Result<String> {
    let request = om::InfoBucket { address: Some(bucket.clone()) };
    match info.storage.as_ref().filter(|storage| !storage.erasure_coding.is_empty()) {
        Some(storage) => Ok(storage.erasure_coding.clone()),
        None => Ok(connection.client.info_bucket(&connection.context(), request).await?.replication),
    }
}

fn format_stored(name: &str, stored: &StoredKey) -> String {
    format!("{name} ({}, generation {})", render::bytes(stored.length), stored.generation)
}

fn rewrite(cluster: &ClusterArgs, output: Output, address: &Address, options: ReplicationArgs) -> Result<()> {
    if address.require_bucket().is_ok() {
        let text = format!("`{address}` is a bucket; to rewrite all its keys, use `ozone sh bucket convert {address}`");
        return Err(Usage(text).into());
    }
    let (bucket, key) = address.require_key()?;
    options.get()?;
    with_om(cluster, address, async |connection| {
        let request = om::InfoBucket { address: Some(bucket.clone()) };
        let default = connection.client.info_bucket(&connection.context(), request).await?.replication.parse()?;
        let replication = options.in_bucket(default)?.unwrap_or(default);
        let rewritten =
            connection.client.rewrite_key(&connection.context(), &bucket, key.to_shared(), replication).await?;
        let json =
            RewrittenJson { rewritten, replication_config: ReplicationConfig::from_text(&replication.to_string()) };
        let name = render::name(address.to_string().as_bytes());
        let state = if rewritten { "rewritten with" } else { "already has" };
        Ok(output.show(&json, || format!("key {name} {state} replication {replication}"))?)
    })
}

fn cp(
    cluster: &ClusterArgs,
    output: Output,
    arguments: &[std::ffi::OsString],
    no_share: bool,
    preconditions: &PreconditionArgs,
    replication: ReplicationArgs,
) -> Result<()> {
    replication.get()?;
    let (from, to) = parse_copy_arguments(arguments)?;
    if let (Some(from), Some(to)) = (&from.om, &to.om)
        && address::with_om_port(from) != address::with_om_port(to)
    {
        return Err(Usage("the source and destination must be in the same cluster".into()).into());
    }
    let (from_bucket, from_key) = from.require_key()?;
    let (bucket, key) = to.require_key()?;
    let om = if from.om.is_some() { &from } else { &to };
    with_om(cluster, om, async |connection| {
        let lookup = get::lookup_request(&from_bucket, from_key, true);
        let source = connection.client.copy_source(&connection.context(), lookup).await?;
        let source = if no_share { source.without_sharing() } else { source };
        let meta = inherited_meta(source.info(), Inherit::ALL)?;
        let conditions = preconditions.conditions();
        let to = Destination { bucket, key: key.clone(), meta, conditions, replication };
        let name = to.to_string();
        let stored = put::copy(&connection, &source, to).await?;
        Ok(output.show(&StoredJson::from(&stored), || format_stored(&name, &stored))?)
    })
}

/// Parses the source and destination of a copy, from either of its two argument forms.
fn parse_copy_arguments(arguments: &[std::ffi::OsString]) -> Result<(Address, Address)> {
    use std::os::unix::ffi::OsStrExt;
    match arguments {
        [from, to] => Ok((Address::parse(from)?, Address::parse(to)?)),
        [bucket, from, to] => {
            let bucket = Address::parse(bucket)?;
            bucket.require_bucket()?;
            let key_address = |key: &std::ffi::OsString| -> Result<Address> {
                Ok(Address { key: Some(KeyName::new(Bytes::copy_from_slice(key.as_bytes()))?), ..bucket.clone() })
            };
            Ok((key_address(from)?, key_address(to)?))
        }
        _ => Err(Usage("expected two key addresses, or a bucket and two key names".into()).into()),
    }
}

/// Returns the key's S3 ETag, if it was written with one.
fn etag(meta: &om::ObjectMeta) -> Option<String> {
    let md5 = hex::encode(&meta.etag_md5);
    match (meta.etag_md5.is_empty(), meta.etag_parts) {
        (true, _) => None,
        (false, 0) => Some(md5),
        (false, parts) => Some(format!("{md5}-{parts}")),
    }
}

fn format_datanode_id(bytes: &[u8]) -> String {
    DatanodeId::from_slice(bytes).map_or_else(|_| hex::encode(bytes), |id| id.to_string())
}

fn describe(bucket: &BucketAddress, info: &om::KeyInfo, found: &om::KeyFound) -> String {
    let meta = info.meta.clone().unwrap_or_default();
    let mut pairs = vec![
        ("Key", format!("/{}/{}/{}", bucket.volume, bucket.bucket, render::name(&info.key))),
        ("Size", format!("{} ({} bytes)", render::bytes(info.length), info.length)),
        ("Owner", render::name(info.owner.as_bytes())),
        ("Replication", info.replication.clone()),
        ("Generation", info.generation.to_string()),
        ("Created", render::time(info.created_ms)),
        ("Modified", render::time(info.modified_ms)),
    ];
    pairs.extend(etag(&meta).map(|etag| ("ETag", etag)));
    pairs.extend(meta.checksum.as_ref().and_then(describe_checksum).map(|checksum| ("Checksum", checksum)));
    if !info.parts.is_empty() {
        pairs.push(("Parts", info.parts.len().to_string()));
    }
    let format_pair = |(name, value): (String, String)| format!("{name}={}", render::name(value.as_bytes()));
    pairs.extend(sorted(meta.headers).into_iter().map(|header| ("Header", format_pair(header))));
    pairs.extend(sorted(meta.user).into_iter().map(|user| ("Metadata", format_pair(user))));
    pairs.extend((!info.withheld.is_empty()).then(|| ("Withheld by policies", info.withheld.join(", "))));
    let mut text = render::pairs(pairs);
    if found.is_inline {
        text.push_str("\nThe data is stored inline in the OM.\n");
    } else if !found.blocks.is_empty() {
        let columns = [
            Column::Text("BLOCK"),
            Column::Number("OFFSET"),
            Column::Number("LENGTH"),
            Column::Number("EPOCH"),
            Column::Text("DATANODES"),
        ];
        text.push('\n');
        text.push_str(&render::table(
            &columns,
            found.blocks.iter().map(|located| {
                let block = located.block.unwrap_or_default();
                let nodes = located.replicas.iter().map(|node| format!("{}:{}", node.host, node.data_port));
                let id = BlockId::new(block.id).map_or_else(|| block.id.to_string(), |id| id.to_string());
                let numbers = [located.offset, block.length, block.epoch.into()].map(|number| number.to_string());
                let [offset, length, epoch] = numbers;
                vec![id, offset, length, epoch, nodes.collect::<Vec<_>>().join(" ")]
            }),
        ));
    }
    text
}

/// Sorts a map by name, so that the output is deterministic.
fn sorted(map: std::collections::HashMap<String, String>) -> std::collections::BTreeMap<String, String> {
    map.into_iter().collect()
}

/// The JSON output for a key in a listing. The field names are Apache Ozone's.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyJson<'a> {
    volume_name: &'a str,
    bucket_name: &'a str,
    name: std::borrow::Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name_hex: Option<String>,
    owner: &'a str,
    data_size: u64,
    creation_time: String,
    modification_time: String,
    replication_config: ReplicationConfig,
    generation: u64,
    /// Whether the key is not a directory.
    file: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
}

impl<'a> KeyJson<'a> {
    pub fn new(bucket: &'a BucketAddress, info: &'a om::KeyInfo) -> Self {
        let (name, name_hex) = render::json_name(&info.key);
        Self {
            volume_name: &bucket.volume,
            bucket_name: &bucket.bucket,
            name,
            name_hex,
            owner: &info.owner,
            data_size: info.length,
            creation_time: render::time(info.created_ms),
            modification_time: render::time(info.modified_ms),
            replication_config: ReplicationConfig::from_text(&info.replication),
            generation: info.generation,
            file: !info.is_directory,
            etag: info.meta.as_ref().and_then(etag),
        }
    }
}

/// The JSON output of `ozone sh key info`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyDetailsJson<'a> {
    #[serde(flatten)]
    listed: KeyJson<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    checksum: Option<String>,
    metadata: std::collections::BTreeMap<String, String>,
    tags: std::collections::BTreeMap<String, String>,
    headers: std::collections::BTreeMap<String, String>,
    /// The parts of the metadata that policies do not let the user read.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    withheld: &'a [String],
    #[serde(skip_serializing_if = "is_zero")]
    parts: usize,
    inline: bool,
    ozone_key_locations: Vec<BlockJson>,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl<'a> KeyDetailsJson<'a> {
    fn new(bucket: &'a BucketAddress, info: &'a om::KeyInfo, found: &om::KeyFound) -> Self {
        let meta = info.meta.clone().unwrap_or_default();
        Self {
            listed: KeyJson::new(bucket, info),
            checksum: meta.checksum.as_ref().and_then(describe_checksum),
            metadata: sorted(meta.user),
            tags: sorted(meta.tags),
            headers: sorted(meta.headers),
            withheld: &info.withheld,
            parts: info.parts.len(),
            inline: found.is_inline,
            ozone_key_locations: found.blocks.iter().map(BlockJson::from).collect(),
        }
    }
}

/// The JSON output for one block of a key. The field names are Apache Ozone's.
#[derive(Serialize)]
struct BlockJson {
    #[serde(rename = "containerID")]
    container: u64,
    #[serde(rename = "localID")]
    local: u32,
    length: u64,
    #[serde(rename = "keyOffset")]
    key_offset: u64,
    epoch: u32,
    crc32c: String,
    datanodes: Vec<NodeJson>,
}

#[derive(Serialize)]
struct NodeJson {
    uuid: String,
    host: String,
    port: u32,
}

impl From<&LocatedBlock> for BlockJson {
    fn from(located: &LocatedBlock) -> Self {
        let block = located.block.unwrap_or_default();
        let id = BlockId::new(block.id);
        Self {
            container: id.map_or(0, |id| id.container().get()),
            local: id.map_or(0, BlockId::local),
            length: block.length,
            key_offset: located.offset,
            epoch: block.epoch,
            crc32c: format!("{:08x}", block.crc32c),
            datanodes: located
                .replicas
                .iter()
                .map(|node| NodeJson {
                    uuid: format_datanode_id(&node.datanode),
                    host: node.host.clone(),
                    port: node.data_port,
                })
                .collect(),
        }
    }
}

/// The JSON output of `put` and `cp`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StoredJson {
    data_size: u64,
    generation: u64,
}

impl From<&StoredKey> for StoredJson {
    fn from(stored: &StoredKey) -> Self {
        Self { data_size: stored.length, generation: stored.generation }
    }
}

/// The JSON output of `rewrite`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RewrittenJson {
    /// `false` if the key already had the replication.
    rewritten: bool,
    replication_config: ReplicationConfig,
}

/// The JSON output of `get`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DownloadJson {
    file: String,
    data_size: u64,
}
