//! `ozone sh bucket`: creates, inspects, updates and deletes buckets.

use anyhow::{Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use ozone_client::proto::common::v1::Durability;
use ozone_client::proto::om::v1::{self as om, InlinePolicy, Versioning};
use ozone_common::config::ByteSize;
use ozone_common::name::S3_VOLUME;
use ozone_common::replication::Replication;
use serde::Serialize;

use super::acl::{self, ObjectKind};
use super::list::{Filter, Page, Pagination, print_truncation_notice};
use super::quota::{self, ClearQuota, NewQuota, SetQuota};
use super::{delete, with_om};
use crate::address::{self, Address};
use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::render::{self, Column, Output};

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
    },
    /// Show a bucket's settings and usage
    Info {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
    },
    /// Create a link to a bucket, in the same or another volume
    Link {
        /// Bucket to link to, as /VOLUME/BUCKET; it does not have to exist yet
        #[arg(value_parser = address::parser())]
        source: Address,
        /// Address of the new link, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        link: Address,
    },
    /// Change a bucket's owner or versioning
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
    Acl(acl::Command),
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
        _ => bail!("no such layout; expected OBJECT_STORE (OBS) or FILE_SYSTEM_OPTIMIZED (FSO)"),
    }
}

/// The replication options, with Apache Ozone's flag names.
#[derive(Args, Debug)]
pub struct ReplicationArgs {
    /// Replication type: RATIS (full replicas) or EC (erasure coding) [default: inferred from `--replication`]
    #[arg(short = 't', long = "type", value_name = "TYPE", value_parser = parse_replication_type)]
    kind: Option<&'static str>,
    /// Replication: ONE, THREE or an erasure code such as rs-6-3-1024k
    ///
    /// Append @SSD or @HDD to use only that disk type, as in THREE@SSD.
    ///
    /// A new bucket defaults to the `om.replication` setting, normally THREE.
    ///
    /// A key always has its bucket's replication; for a key, any other value is an error.
    #[arg(short, long, value_name = "CONFIG")]
    replication: Option<Replication>,
}

impl ReplicationArgs {
    /// Returns the requested replication, or `None` if `--replication` was not given.
    ///
    /// # Errors
    /// Fails if `--type` and `--replication` are inconsistent.
    pub fn get(&self) -> Result<Option<Replication>> {
        match (self.kind, self.replication) {
            (Some("EC"), None) => Err(Usage("--type EC needs --replication, such as rs-6-3-1024k".into()).into()),
            (Some(kind), Some(config)) if (kind == "EC") != config.scheme().is_some() => {
                Err(Usage(format!("--type {kind} conflicts with --replication {config}")).into())
            }
            (_, config) => Ok(config),
        }
    }
}

/// Parses a replication type. `STAND_ALONE` and `STANDALONE` are Apache Ozone's old names for full replicas.
fn parse_replication_type(text: &str) -> Result<&'static str> {
    match text.to_ascii_uppercase().as_str() {
        "RATIS" | "STANDALONE" | "STAND_ALONE" => Ok("RATIS"),
        "EC" => Ok("EC"),
        _ => bail!("no such replication type; expected RATIS or EC"),
    }
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::Acl(command) => command.run(ObjectKind::Bucket, cluster, output),
            Self::Create { bucket, layout, replication, durability, inline, user, quota } => {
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
                    ..Default::default()
                };
                with_om(cluster, &bucket, async |connection| {
                    let info = connection.client.create_bucket(&connection.context(), request).await?;
                    Ok(output.show(&BucketJson::from(&info), || format!("bucket {} created", path(&info)))?)
                })
            }
            Self::Link { source, link } => {
                let (source, address) = (source.require_bucket()?, link.require_bucket()?);
                let create_volume = address.volume == S3_VOLUME;
                let request = om::CreateBucket {
                    address: Some(address),
                    source: Some(source),
                    create_volume,
                    ..Default::default()
                };
                with_om(cluster, &link, async |connection| {
                    let info = connection.client.create_bucket(&connection.context(), request).await?;
                    Ok(output.show(&BucketJson::from(&info), || format!("link {} created", path(&info)))?)
                })
            }
            Self::Info { bucket } => {
                let address = Some(bucket.require_bucket()?);
                with_om(cluster, &bucket, async |connection| {
                    let info = connection.client.info_bucket(&connection.context(), om::InfoBucket { address }).await?;
                    Ok(output.show(&BucketJson::from(&info), || describe(&info))?)
                })
            }
            Self::Update { bucket, user, versioning } => {
                let versioning = versioning.map(|versioning| versioning.to_proto() as i32);
                update(cluster, output, &bucket, om::UpdateBucket { owner: user, versioning, ..Default::default() })
            }
            Self::SetQuota { bucket, quota } => set_quota(cluster, output, &bucket, quota),
            Self::ClearQuota { bucket, quota } => set_quota(cluster, output, &bucket, quota.into()),
            Self::List { volume, filter } => {
                let request = om::ListBuckets {
                    volume: volume.require_volume()?.to_string(),
                    prefix: filter.prefix,
                    owner: filter.user.unwrap_or_default(),
                    ..Default::default()
                };
                with_om(cluster, &volume, async |connection| {
                    list(&connection, output, &request, &filter.start, filter.pages).await
                })
            }
            Self::Delete { bucket, recursive } => {
                let address = bucket.require_bucket()?;
                recursive.confirm(&format!("bucket {bucket} and all its keys"))?;
                with_om(cluster, &bucket, async |connection| {
                    if recursive.is_recursive() {
                        delete::empty_bucket(&connection, &address).await?;
                    }
                    connection
                        .client
                        .delete_bucket(&connection.context(), om::DeleteBucket { address: Some(address) })
                        .await?;
                    Ok(output.line(format_args!("bucket {bucket} deleted"))?)
                })
            }
        }
    }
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
        Ok(output.show(&BucketJson::from(&info), || describe(&info))?)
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
) -> Result<()> {
    let fetch = async |start, limit| fetch_page(connection, request, start, limit).await;
    let (buckets, next) = pages.collect(start.as_bytes().to_vec(), fetch).await?;
    let json: Vec<_> = buckets.iter().map(BucketJson::from).collect();
    output.show(&json, || {
        let columns = [
            Column::Text("NAME"),
            Column::Text("OWNER"),
            Column::Text("REPLICATION"),
            Column::Text("DURABILITY"),
            Column::Number("KEYS"),
            Column::Number("SIZE"),
            Column::Text("CREATED"),
        ];
        render::table(
            &columns,
            buckets.iter().map(|bucket| {
                let [replication, durability, keys, size] = match &bucket.source {
                    Some(_) => [format!("-> {}", link_target(bucket)), String::new(), String::new(), String::new()],
                    None => [
                        bucket.replication.clone(),
                        durability(bucket).to_owned(),
                        bucket.key_count.to_string(),
                        render::bytes(bucket.used_bytes),
                    ],
                };
                let (name, owner) = (name(bucket).to_owned(), render::name(bucket.owner.as_bytes()));
                vec![name, owner, replication, durability, keys, size, render::time(bucket.created_ms)]
            }),
        )
    })?;
    print_truncation_notice(next.as_deref());
    Ok(())
}

fn volume(info: &om::BucketInfo) -> &str {
    info.address.as_ref().map_or("", |address| &address.volume)
}

fn name(info: &om::BucketInfo) -> &str {
    info.address.as_ref().map_or("", |address| &address.bucket)
}

fn path(info: &om::BucketInfo) -> String {
    format!("/{}/{}", volume(info), name(info))
}

fn durability(info: &om::BucketInfo) -> &'static str {
    match info.durability() {
        Durability::Disk => "disk",
        Durability::Memory => "memory",
        Durability::Unspecified => "unknown",
    }
}

fn inline(info: &om::BucketInfo) -> &'static str {
    match info.inline() {
        InlinePolicy::Auto => "auto",
        InlinePolicy::Always => "always",
        InlinePolicy::Never => "never",
    }
}

fn link_target(info: &om::BucketInfo) -> String {
    info.source.as_ref().map_or_else(|| "none".to_owned(), |source| format!("/{}/{}", source.volume, source.bucket))
}

fn versioning(info: &om::BucketInfo) -> &'static str {
    match info.versioning() {
        Versioning::Off => "off",
        Versioning::Enabled => "enabled",
        Versioning::Suspended => "suspended",
    }
}

fn describe(info: &om::BucketInfo) -> String {
    let inline_now = match info.inline_max {
        0 => "all data is currently stored on datanodes".to_owned(),
        max => format!("keys up to {} are currently stored in the OM", ByteSize(max.into())),
    };
    render::pairs([
        ("Bucket", path(info)),
        ("Link target", link_target(info)),
        ("Owner", render::name(info.owner.as_bytes())),
        ("Layout", info.layout.clone()),
        ("Replication", info.replication.clone()),
        ("Durability", durability(info).to_owned()),
        ("Inline", format!("{}: {inline_now}", inline(info))),
        ("Versioning", versioning(info).to_owned()),
        ("Keys", info.key_count.to_string()),
        ("Directories", info.directory_count.to_string()),
        ("Space quota", quota::format_quota(info.quota_bytes, render::bytes)),
        ("Namespace quota", quota::format_quota(info.quota_names, |count| count.to_string())),
        ("Size", format!("{} ({} bytes)", render::bytes(info.used_bytes), info.used_bytes)),
        ("On disk", format!("{} ({} bytes)", render::bytes(info.used_replicated_bytes), info.used_replicated_bytes)),
        ("Created", render::time(info.created_ms)),
        ("Modified", render::time(info.modified_ms)),
    ])
}

/// The JSON output for a bucket. Fields that Apache Ozone also has use its names.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BucketJson<'a> {
    volume_name: &'a str,
    name: &'a str,
    /// For a link, the volume of its target. `source_bucket` is the target's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    source_volume: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_bucket: Option<&'a str>,
    link: bool,
    owner: &'a str,
    bucket_layout: &'a str,
    replication_config: ReplicationConfig,
    /// Whether versioning is enabled.
    versioning: bool,
    durability: &'static str,
    inline: &'static str,
    inline_max: u32,
    /// Bytes used after replication, which count toward the space quota.
    used_bytes: u64,
    /// Total size of the keys in bytes, before replication.
    data_size: u64,
    quota_in_bytes: i64,
    quota_in_namespace: i64,
    used_namespace: u64,
    creation_time: String,
    modification_time: String,
}

impl<'a> From<&'a om::BucketInfo> for BucketJson<'a> {
    fn from(info: &'a om::BucketInfo) -> Self {
        Self {
            volume_name: volume(info),
            name: name(info),
            source_volume: info.source.as_ref().map(|source| &*source.volume),
            source_bucket: info.source.as_ref().map(|source| &*source.bucket),
            link: info.source.is_some(),
            owner: &info.owner,
            bucket_layout: &info.layout,
            replication_config: ReplicationConfig::from_text(&info.replication),
            versioning: info.versioning() == Versioning::Enabled,
            durability: durability(info),
            inline: inline(info),
            inline_max: info.inline_max,
            used_bytes: info.used_replicated_bytes,
            data_size: info.used_bytes,
            quota_in_bytes: quota::to_json(info.quota_bytes),
            quota_in_namespace: quota::to_json(info.quota_names),
            used_namespace: info.key_count + info.directory_count,
            creation_time: render::time(info.created_ms),
            modification_time: render::time(info.modified_ms),
        }
    }
}

/// The JSON output for a replication such as `RATIS/THREE` or `EC/rs-6-3-1024k`, in Apache Ozone's format.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicationConfig {
    replication_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_factor: Option<String>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    code: Option<CodeJson>,
    required_nodes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    media: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CodeJson {
    codec: String,
    data: usize,
    parity: usize,
    ec_chunk_size: usize,
}

impl ReplicationConfig {
    /// Converts the protocol's text form of a replication. An unknown replication is passed through unchanged.
    pub fn from_text(text: &str) -> Self {
        let (config, media) = text.split_once('@').unwrap_or((text, ""));
        let (kind, factor) = config.split_once('/').unwrap_or((config, ""));
        let parsed = text.parse::<Replication>().ok();
        let code = parsed.and_then(Replication::scheme).map(|scheme| CodeJson {
            codec: scheme.to_string().split('-').next().unwrap_or_default().to_owned(),
            data: scheme.code().data(),
            parity: scheme.code().parity(),
            ec_chunk_size: scheme.cell_size(),
        });
        Self {
            replication_type: kind.to_owned(),
            replication_factor: code.is_none().then(|| factor.to_owned()),
            code,
            required_nodes: parsed.map_or(0, Replication::replicas),
            media: (!media.is_empty()).then(|| media.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ozone_layout_and_replication_type_names() {
        for text in ["OBS", "obs", "OBJECT_STORE"] {
            assert_eq!(parse_layout(text).unwrap(), "OBJECT_STORE");
        }
        for text in ["FSO", "file_system_optimized"] {
            assert_eq!(parse_layout(text).unwrap(), "FILE_SYSTEM_OPTIMIZED");
        }
        assert!(parse_layout("x").is_err());
        assert_eq!((parse_replication_type("ratis").unwrap(), parse_replication_type("ec").unwrap()), ("RATIS", "EC"));
        assert!(parse_replication_type("x").is_err());
    }

    #[test]
    fn type_must_match_replication() {
        let get = |kind, config: Option<&str>| {
            ReplicationArgs { kind, replication: config.map(|config| config.parse().unwrap()) }.get()
        };
        assert_eq!(get(Some("RATIS"), None).unwrap(), None);
        assert_eq!(get(Some("EC"), Some("rs-3-2-1024k")).unwrap().unwrap().replicas(), 5);
        for (kind, config) in [("EC", None), ("EC", Some("THREE")), ("RATIS", Some("rs-3-2-1024k"))] {
            assert!(get(Some(kind), config).is_err(), "{kind} {config:?}");
        }
        let json = serde_json::to_value(ReplicationConfig::from_text("EC/rs-6-3-1024k")).unwrap();
        let expected = serde_json::json!({
            "replicationType": "EC", "codec": "rs", "data": 6, "parity": 3, "ecChunkSize": 1 << 20, "requiredNodes": 9,
        });
        assert_eq!(json, expected);
        let json = serde_json::to_value(ReplicationConfig::from_text("RATIS/THREE@SSD")).unwrap();
        assert_eq!((&json["replicationFactor"], &json["media"]), (&"THREE".into(), &"SSD".into()));
    }

    #[test]
    fn formats_bucket_as_text_and_json() {
        let info = om::BucketInfo {
            address: Some(om::BucketAddress { volume: "vol".into(), bucket: "buck".into() }),
            owner: "alice".into(),
            layout: "OBJECT_STORE".into(),
            replication: "RATIS/THREE".into(),
            durability: Durability::Memory as i32,
            inline: InlinePolicy::Always as i32,
            inline_max: 4096,
            used_bytes: 2048,
            used_replicated_bytes: 6144,
            key_count: 2,
            created_ms: 1,
            modified_ms: 2,
            ..Default::default()
        };
        assert_eq!(
            describe(&info),
            "Bucket           /vol/buck\n\
             Link target      none\n\
             Owner            alice\n\
             Layout           OBJECT_STORE\n\
             Replication      RATIS/THREE\n\
             Durability       memory\n\
             Inline           always: keys up to 4KiB are currently stored in the OM\n\
             Versioning       off\n\
             Keys             2\n\
             Directories      0\n\
             Space quota      none\n\
             Namespace quota  none\n\
             Size             2.00 KiB (2048 bytes)\n\
             On disk          6.00 KiB (6144 bytes)\n\
             Created          1970-01-01T00:00:00.001Z\n\
             Modified         1970-01-01T00:00:00.002Z\n"
        );
        let json = serde_json::to_value(BucketJson::from(&info)).unwrap();
        assert_eq!(json["volumeName"], "vol");
        assert_eq!(json["bucketLayout"], "OBJECT_STORE");
        assert_eq!(json["replicationConfig"]["requiredNodes"], 3);
        assert_eq!(json["replicationConfig"]["replicationFactor"], "THREE");
        assert_eq!(json["durability"], "memory");
    }
}
