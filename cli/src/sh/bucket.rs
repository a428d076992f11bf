//! `ozone sh bucket`: creates, inspects, updates and deletes buckets.

use anyhow::{Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use ozone_client::fs::is_broken_link;
use ozone_client::proto::common::v1::Durability;
use ozone_client::proto::om::v1::{self as om, InlinePolicy, Versioning};
use ozone_common::ErrorCode;
use ozone_common::name::S3_VOLUME;
use ozone_common::telemetry::print_stderr;

use super::acl::{self, ObjectKind};
use super::bucket_output::{BucketJson, describe, describe_with, name, path, table};
use super::convert::ConvertArgs;
use super::list::{Filter, Page, Pagination, print_truncation_notice};
use super::quota::{ClearQuota, NewQuota, SetQuota};
use super::replication::ReplicationArgs;
use super::{delete, encryption, grant, with_om, work_output};
use crate::address::{self, Address};
use crate::apache::shell::Report;
use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::render::Output;

/// The subcommands of `ozone sh bucket`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create a bucket
    Create {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Bucket layout: OBJECT_STORE (OBS) for flat keys, or FILE_SYSTEM_OPTIMIZED (FSO) for real directories
        /// [default: OBS in the S3 volume `s3v`, otherwise FSO]
        #[arg(short, long, value_parser = parse_layout)]
        layout: Option<&'static str>,
        #[command(flatten)]
        replication: ReplicationArgs,
        /// When a write is acknowledged
        #[arg(long, value_enum, default_value = "disk")]
        durability: DurabilityArg,
        /// When to store the data of small keys in the OM instead of on datanodes
        #[arg(long, value_enum, default_value = "auto")]
        inline: InlineArg,
        /// Owner of the bucket [default: the current user]
        #[arg(short, long = "user", visible_alias = "owner", value_name = "USER")]
        user: Option<String>,
        #[command(flatten)]
        quota: NewQuota,
        /// KMS key with which new keys are encrypted
        #[arg(short = 'k', long, value_name = "KEY", value_parser = encryption::parse_key_name)]
        bucketkey: Option<String>,
        /// Only `false` is supported; accepted for compatibility with Apache Ozone
        #[arg(short = 'g', long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        enforcegdpr: Option<bool>,
    },
    /// Show a bucket's settings and usage
    Info {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
    },
    /// Create a link to a bucket, in the same or another volume
    Link(LinkArgs),
    /// Change a bucket's owner, versioning or permissions
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Update {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// New owner of the bucket
        #[arg(short, long = "user", visible_alias = "owner", value_name = "USER", group = "change")]
        user: Option<String>,
        /// Whether to keep previous versions of overwritten and deleted keys
        #[arg(long, value_enum, group = "change")]
        versioning: Option<VersioningArg>,
        /// Whether to enforce the owners, groups, modes and POSIX ACLs of files and directories, as HDFS does
        #[arg(long, value_name = "BOOL", group = "change", num_args = 0..=1, require_equals = true)]
        #[arg(default_missing_value = "true")]
        posix_permissions: Option<bool>,
    },
    /// Change the replication of a bucket's new keys
    ///
    /// Existing keys, open files and multipart uploads in progress keep their replication. To convert them too, use
    /// `ozone sh bucket convert`.
    SetReplicationConfig {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        #[command(flatten)]
        replication: ReplicationArgs,
    },
    /// Convert a bucket's existing objects to another replication, in the background
    ///
    /// With `--replication`, this first changes the bucket's replication. The gateways then copy all keys and
    /// noncurrent versions, which keep their ETags, version IDs, times and locks. The command asks for confirmation if
    /// the objects would survive fewer failures, or if the conversion could not finish. The old copies keep their space
    /// while a backup pins them. An object keeps a replication that its storage class chose.
    Convert(ConvertArgs),
    /// Set the KMS key with which a bucket's keys are encrypted
    ///
    /// This sets the bucket's default encryption to SSE-KMS, for every protocol. Existing keys that are not encrypted
    /// get this key in the background.
    SetEncryptionKey {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Name of the key in the KMS
        #[arg(short, long, value_parser = encryption::parse_key_name)]
        key: String,
    },
    /// Set a bucket's space or namespace quota
    #[command(name = "setquota")]
    SetQuota {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        #[command(flatten)]
        quota: SetQuota,
    },
    /// Remove a bucket's space or namespace quota
    #[command(name = "clrquota")]
    ClearQuota {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        #[command(flatten)]
        quota: ClearQuota,
    },
    /// List the buckets in a volume
    #[command(visible_alias = "ls")]
    List {
        /// Address of the volume, as /VOLUME
        #[arg(value_parser = address::parser())]
        volume: Address,
        #[command(flatten)]
        filter: Filter,
        /// List only buckets that have a snapshot
        #[arg(long)]
        has_snapshot: bool,
    },
    /// Delete a bucket, which must be empty unless `--recursive` is given
    Delete {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        #[command(flatten)]
        recursive: delete::RecursiveArgs,
    },
    #[command(flatten)]
    Grant(grant::Command),
    #[command(flatten)]
    Acl(acl::Command),
}

// The arguments of `ozone sh bucket link` and `ozone tenant linkbucket`.
#[derive(Args, Debug)]
pub struct LinkArgs {
    /// Bucket to link to, as /VOLUME/BUCKET; it does not have to exist yet
    #[arg(value_parser = address::parser())]
    source: Address,
    /// Address of the new link, as /VOLUME/BUCKET
    #[arg(value_parser = address::parser())]
    link: Address,
}

impl LinkArgs {
    /// Creates the link.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let source = self.source.require_bucket()?;
        let address = self.link.require_bucket()?;
        if let Some(authority) = self.source.om.as_ref().filter(|_| self.source.om != self.link.om) {
            cluster.service_ids()?.check_authority(authority)?;
        }
        let create_volume = address.volume == S3_VOLUME;
        let request =
            om::CreateBucket { address: Some(address), source: Some(source), create_volume, ..Default::default() };
        with_om(cluster, &self.link, async |connection| {
            let info = connection.client.create_bucket(&connection.context(), request).await?;
            if !output.is_apache {
                let request = om::InfoBucket { address: info.source.clone() };
                // A link needs no access to its source, so no other failure concerns this command.
                if let Err(error) = connection.client.info_bucket(&connection.context(), request).await
                    && is_broken_link(&error)
                {
                    print_stderr(format_args!("warning: the link leads to no bucket yet: {}", error.message));
                }
            }
            Ok(output.show(&BucketJson::from(&info), || format!("link {} created", path(&info)))?)
        })
    }
}

/// The point at which a write is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum DurabilityArg {
    /// After every replica has synced the data to disk
    Disk,
    /// After every replica has the data in its page cache
    Memory,
}

impl DurabilityArg {
    /// Converts to the protocol's enum.
    pub fn to_proto(self) -> Durability {
        match self {
            Self::Disk => Durability::Disk,
            Self::Memory => Durability::Memory,
        }
    }
}

/// The policy for storing the data of small keys in the OM.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum InlineArg {
    /// If the OM group has at least as many members as the bucket has replicas
    Auto,
    /// Always, even if the OM group has fewer members
    Always,
    /// Never; all data is stored on datanodes
    Never,
}

impl InlineArg {
    /// Converts to the protocol's enum.
    pub fn to_proto(self) -> InlinePolicy {
        match self {
            Self::Auto => InlinePolicy::Auto,
            Self::Always => InlinePolicy::Always,
            Self::Never => InlinePolicy::Never,
        }
    }
}

/// The versioning state of a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum VersioningArg {
    /// Keep every version
    Enabled,
    /// Keep the existing versions, but create no new ones
    Suspended,
}

impl VersioningArg {
    /// Converts to the protocol's enum.
    pub fn to_proto(self) -> Versioning {
        match self {
            Self::Enabled => Versioning::Enabled,
            Self::Suspended => Versioning::Suspended,
        }
    }
}

fn parse_layout(text: &str) -> Result<&'static str> {
    match text.to_ascii_uppercase().as_str() {
        "OBJECT_STORE" | "OBS" => Ok("OBJECT_STORE"),
        "FILE_SYSTEM_OPTIMIZED" | "FSO" => Ok("FILE_SYSTEM_OPTIMIZED"),
        "LEGACY" => bail!("no such layout; FILE_SYSTEM_OPTIMIZED (FSO) serves both S3 and filesystem clients"),
        _ => bail!("no such layout; expected OBJECT_STORE (OBS) or FILE_SYSTEM_OPTIMIZED (FSO)"),
    }
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::Grant(command) => command.run(cluster, output),
            Self::Acl(command) => command.run(ObjectKind::Bucket, cluster, output),
            Self::Create { bucket, layout, replication, durability, inline, user, quota, bucketkey, enforcegdpr } => {
                if enforcegdpr == Some(true) {
                    let text = "--enforcegdpr is not supported: use --bucketkey";
                    return Err(Usage(text.into()).into());
                }
                let address = bucket.require_bucket()?;
                let is_s3_volume = address.volume == S3_VOLUME;
                let default = if is_s3_volume { "OBJECT_STORE" } else { "FILE_SYSTEM_OPTIMIZED" };
                let request = om::CreateBucket {
                    // All users share the S3 volume, which is created together with its first bucket.
                    create_volume: is_s3_volume,
                    address: Some(address),
                    owner: user.unwrap_or_default(),
                    replication: replication.get()?.map(|replication| replication.to_string()).unwrap_or_default(),
                    durability: durability.to_proto() as i32,
                    inline: inline.to_proto() as i32,
                    layout: layout.unwrap_or(default).to_owned(),
                    quota_bytes: quota.space.unwrap_or(0),
                    quota_names: quota.names.unwrap_or(0),
                    settings: bucketkey.map(|key| encryption::setting(key, None)).into_iter().collect(),
                    ..Default::default()
                };
                with_om(cluster, &bucket, async |connection| {
                    let info = connection.client.create_bucket(&connection.context(), request).await?;
                    super::replication::warn(&connection, &info.replication).await;
                    Ok(output.show(&BucketJson::from(&info), || format!("bucket {} created", path(&info)))?)
                })
            }
            Self::Link(link) => link.run(cluster, output),
            Self::Convert(convert) => convert.run(cluster, output),
            Self::Info { bucket } => {
                let address = bucket.require_bucket()?;
                with_om(cluster, &bucket, async |connection| show(&connection, output, address).await)
            }
            Self::SetReplicationConfig { bucket, replication } => {
                let address = Some(bucket.require_bucket()?);
                let replication = replication.require()?.to_string();
                with_om(cluster, &bucket, async |connection| {
                    let request = om::SetBucketReplication { address, replication };
                    let info = connection.client.set_bucket_replication(&connection.context(), request).await?;
                    print_stderr(format_args!(
                        "note: existing keys keep their replication until you run `ozone sh bucket convert {}`",
                        path(&info)
                    ));
                    super::replication::warn(&connection, &info.replication).await;
                    Ok(output.show(&BucketJson::from(&info), || describe(&info, None))?)
                })
            }
            Self::SetEncryptionKey { bucket, key } => {
                let address = bucket.require_bucket()?;
                with_om(cluster, &bucket, async |connection| {
                    let request = om::InfoBucket { address: Some(address.clone()) };
                    let info = connection.client.info_bucket(&connection.context(), request).await?;
                    let current = encryption::fetch(&connection, &info).await?;
                    let om::Setting { kind, document } = encryption::setting(key, current);
                    let request = om::PutSetting { address: Some(address.clone()), kind, document };
                    connection.client.put_setting(&connection.context(), request).await?;
                    show(&connection, output, address).await
                })
            }
            Self::Update { bucket, user, versioning, posix_permissions } => {
                let versioning = versioning.map(|versioning| versioning.to_proto() as i32);
                let change = om::UpdateBucket { owner: user, versioning, posix_permissions, ..Default::default() };
                update(cluster, output, &bucket, change)
            }
            Self::SetQuota { bucket, quota } => set_quota(cluster, output, &bucket, quota),
            Self::ClearQuota { bucket, quota } => set_quota(cluster, output, &bucket, quota.into()),
            Self::List { volume, filter, has_snapshot } => {
                let request = om::ListBuckets {
                    volume: volume.require_volume()?.to_string(),
                    prefix: filter.prefix,
                    owner: filter.user.unwrap_or_default(),
                    ..Default::default()
                };
                with_om(cluster, &volume, async |connection| {
                    list(&connection, output, &request, &filter.start, filter.pages, has_snapshot).await
                })
            }
            Self::Delete { bucket, recursive } => {
                let address = bucket.require_bucket()?;
                recursive
                    .confirm(&format!("bucket {bucket} with all its keys, scheduled snapshots and undo snapshots"))?;
                with_om(cluster, &bucket, async |connection| {
                    if recursive.is_recursive() {
                        delete::empty_bucket(&connection, &address).await?;
                    }
                    connection
                        .client
                        .delete_bucket(&connection.context(), om::DeleteBucket { address: Some(address.clone()) })
                        .await?;
                    Ok(Report::BucketDeleted(&address.bucket)
                        .print_or(output, format_args!("bucket {bucket} deleted"))?)
                })
            }
        }
    }
}

async fn show(connection: &Connection, output: Output, address: om::BucketAddress) -> Result<()> {
    let info = connection.client.info_bucket(&connection.context(), om::InfoBucket { address: Some(address) }).await?;
    let key = encryption::fetch(connection, &info).await?.map(|default| default.key).filter(|key| !key.is_empty());
    let request = om::GetBucketWork { bucket: info.address.clone() };
    let work = match connection.client.get_bucket_work(&connection.context(), request).await {
        // The target of a link may be missing or private.
        Err(_) if info.source.is_some() => None,
        work => Some(work?),
    };
    let json = BucketJson::from(&info).with_encryption_key(key.as_deref()).with_conversion(work.as_ref());
    let conversion = work.iter().filter_map(work_output::describe).map(|state| ("Conversion", state));
    let unencrypted = work.iter().filter_map(work_output::unencrypted).map(|amount| ("Unencrypted", amount));
    let obstacles = work.iter().flat_map(work_output::obstacles).map(|obstacle| ("Obstacle", obstacle));
    Ok(output.show(&json, || describe_with(&info, key.as_deref(), conversion.chain(unencrypted).chain(obstacles)))?)
}

fn set_quota(cluster: &ClusterArgs, output: Output, bucket: &Address, quota: SetQuota) -> Result<()> {
    let change = om::UpdateBucket { quota_bytes: quota.space, quota_names: quota.names, ..Default::default() };
    update(cluster, output, bucket, change)
}

fn update(cluster: &ClusterArgs, output: Output, bucket: &Address, change: om::UpdateBucket) -> Result<()> {
    let address = Some(bucket.require_bucket()?);
    with_om(cluster, bucket, async |connection| {
        let info =
            connection.client.update_bucket(&connection.context(), om::UpdateBucket { address, ..change }).await?;
        Ok(output.show(&BucketJson::from(&info), || describe(&info, None))?)
    })
}

/// Fetches one page of the buckets whose names sort after `start`.
pub async fn fetch_page(
    connection: &Connection,
    request: &om::ListBuckets,
    start: Vec<u8>,
    limit: u32,
) -> Result<Page<om::BucketInfo>> {
    let request = om::ListBuckets { start_after: String::from_utf8(start)?, limit, ..request.clone() };
    let list = connection.client.list_buckets(&connection.context(), request).await?;
    let next = list.buckets.last().filter(|_| list.truncated).map(|last| name(last).to_owned().into_bytes());
    Ok(Page { entries: list.buckets, next })
}

async fn list(
    connection: &Connection,
    output: Output,
    request: &om::ListBuckets,
    start: &str,
    pages: Pagination,
    only_with_snapshot: bool,
) -> Result<()> {
    let fetch = async |start, limit| {
        let Page { entries, next } = fetch_page(connection, request, start, limit).await?;
        let mut selected = Vec::with_capacity(entries.len());
        for bucket in entries {
            if !only_with_snapshot || has_snapshot(connection, &bucket).await? {
                selected.push(with_source_properties(connection, output, bucket).await?);
            }
        }
        Ok(Page { entries: selected, next })
    };
    let (buckets, next) = pages.collect(start.as_bytes().to_vec(), fetch).await?;
    let json: Vec<_> = buckets.iter().map(BucketJson::from).collect();
    output.show(&json, || table(&buckets))?;
    print_truncation_notice(next.as_deref());
    Ok(())
}

/// Adds the layout, replication and usage of its source to a listed link, if the user may see them. Only Ozone's
/// rendering does so, because a script that adds up the usage would count it twice.
async fn with_source_properties(
    connection: &Connection,
    output: Output,
    listed: om::BucketInfo,
) -> Result<om::BucketInfo> {
    if listed.source.is_none() || !output.is_apache {
        return Ok(listed);
    }
    let request = om::InfoBucket { address: listed.address.clone() };
    match connection.client.info_bucket(&connection.context(), request).await {
        Err(error) if is_broken_link(&error) || error.code == ErrorCode::PermissionDenied => Ok(listed),
        info => Ok(info?),
    }
}

pub(super) async fn has_snapshot(connection: &Connection, bucket: &om::BucketInfo) -> Result<bool> {
    if bucket.source.is_some() {
        return Ok(false);
    }
    let request = om::ListSnapshots { bucket: bucket.address.clone(), limit: 1, ..Default::default() };
    Ok(!connection.client.list_snapshots(&connection.context(), request).await?.snapshots.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ozone_layout_names() {
        for text in ["OBS", "obs", "OBJECT_STORE"] {
            assert_eq!(parse_layout(text).unwrap(), "OBJECT_STORE");
        }
        for text in ["FSO", "file_system_optimized"] {
            assert_eq!(parse_layout(text).unwrap(), "FILE_SYSTEM_OPTIMIZED");
        }
        assert!(parse_layout("x").is_err());
    }
}
