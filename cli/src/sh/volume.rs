//! `ozone sh volume`: creates, inspects, updates and deletes volumes.

use anyhow::Result;
use clap::Subcommand;
use futures::{StreamExt, TryStreamExt, stream};
use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;
use serde::Serialize;

use super::acl::{self, ObjectKind};
use super::list::{Filter, Page, print_truncation_notice};
use super::quota::{self, ClearQuota, NewQuota, SetQuota};
use super::{delete, with_om};
use crate::address::{self, Address};
use crate::apache::shell::Report;
use crate::connect::{ClusterArgs, Connection};
use crate::render::{self, Column, Output};

/// LIMIT: concurrent requests for the ACLs of a listing.
const ACL_REQUESTS_MAX: usize = 16;

/// The subcommands of `ozone sh volume`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create a volume
    Create {
        /// Address of the volume, as /VOLUME
        #[arg(value_parser = address::parser())]
        volume: Address,
        /// Owner of the volume [default: the current user]
        #[arg(short, long = "user", visible_alias = "owner", value_name = "USER")]
        user: Option<String>,
        #[command(flatten)]
        quota: NewQuota,
    },
    /// Show a volume's owner, quotas and usage
    Info {
        /// Address of the volume, as /VOLUME
        #[arg(value_parser = address::parser())]
        volume: Address,
    },
    /// Change a volume's owner
    Update {
        /// Address of the volume, as /VOLUME
        #[arg(value_parser = address::parser())]
        volume: Address,
        /// New owner of the volume
        #[arg(short, long = "user", visible_alias = "owner", value_name = "USER")]
        user: String,
    },
    /// Set a volume's space or namespace quota
    #[command(name = "setquota")]
    SetQuota {
        /// Address of the volume, as /VOLUME
        #[arg(value_parser = address::parser())]
        volume: Address,
        #[command(flatten)]
        quota: SetQuota,
    },
    /// Remove a volume's space or namespace quota
    #[command(name = "clrquota")]
    ClearQuota {
        /// Address of the volume, as /VOLUME
        #[arg(value_parser = address::parser())]
        volume: Address,
        #[command(flatten)]
        quota: ClearQuota,
    },
    /// List volumes
    #[command(visible_alias = "ls")]
    List {
        /// Cluster to list: o3://HOST:PORT/ for a specific OM, or / for the configured one
        #[arg(value_parser = address::parser(), value_name = "ADDRESS", default_value = "/")]
        at: Address,
        #[command(flatten)]
        filter: Filter,
    },
    /// Delete a volume, which must be empty unless `--recursive` is given
    Delete {
        /// Address of the volume, as /VOLUME
        #[arg(value_parser = address::parser())]
        volume: Address,
        #[command(flatten)]
        recursive: delete::RecursiveArgs,
        /// Ignored; accepted for compatibility with Apache Ozone
        #[arg(short, long, alias = "thread", hide = true)]
        threads: Option<u32>,
    },
    #[command(flatten)]
    Acl(acl::Command),
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::Acl(command) => command.run(ObjectKind::Volume, cluster, output),
            Self::Create { volume, user, quota } => {
                let name = volume.require_volume()?.to_string();
                with_om(cluster, &volume, async |connection| {
                    let request = om::CreateVolume {
                        volume: name,
                        owner: user.unwrap_or_default(),
                        quota_bytes: quota.space.unwrap_or(0),
                        quota_buckets: quota.names.unwrap_or(0),
                        tenant: false,
                    };
                    let info = connection.client.create_volume(&connection.context(), request).await?;
                    Ok(output.show(&VolumeJson::new(&connection, output, &info).await?, || {
                        format!("volume {} created", info.name)
                    })?)
                })
            }
            Self::Info { volume } => {
                let name = volume.require_volume()?.to_string();
                with_om(cluster, &volume, async |connection| {
                    let info =
                        connection.client.info_volume(&connection.context(), om::InfoVolume { volume: name }).await?;
                    Ok(output.show(&VolumeJson::new(&connection, output, &info).await?, || describe(&info))?)
                })
            }
            Self::Update { volume, user } => {
                update(cluster, output, &volume, om::UpdateVolume { owner: Some(user), ..Default::default() })
            }
            Self::SetQuota { volume, quota } => set_quota(cluster, output, &volume, quota),
            Self::ClearQuota { volume, quota } => set_quota(cluster, output, &volume, quota.into()),
            Self::List { at: address, filter } => {
                with_om(cluster, &address, async |connection| list(&connection, output, &filter).await)
            }
            Self::Delete { volume, recursive, threads: _ } => {
                let name = volume.require_volume()?.clone();
                recursive.confirm(&format!("volume {name} and everything in it"))?;
                with_om(cluster, &volume, async |connection| {
                    if recursive.is_recursive() {
                        delete::empty_volume(&connection, name.as_str()).await?;
                    }
                    connection
                        .client
                        .delete_volume(&connection.context(), om::DeleteVolume { volume: name.to_string() })
                        .await?;
                    Ok(Report::VolumeDeleted(name.as_str()).print_or(output, format_args!("volume {name} deleted"))?)
                })
            }
        }
    }
}

fn set_quota(cluster: &ClusterArgs, output: Output, volume: &Address, quota: SetQuota) -> Result<()> {
    let change = om::UpdateVolume { quota_bytes: quota.space, quota_buckets: quota.names, ..Default::default() };
    update(cluster, output, volume, change)
}

fn update(cluster: &ClusterArgs, output: Output, volume: &Address, change: om::UpdateVolume) -> Result<()> {
    let name = volume.require_volume()?.to_string();
    with_om(cluster, volume, async |connection| {
        let info =
            connection.client.update_volume(&connection.context(), om::UpdateVolume { volume: name, ..change }).await?;
        Ok(output.show(&VolumeJson::new(&connection, output, &info).await?, || describe(&info))?)
    })
}

/// Fetches one page of the volumes whose names sort after `start`.
pub async fn fetch_page(
    connection: &Connection,
    prefix: &str,
    start: Vec<u8>,
    limit: u32,
) -> Result<Page<om::VolumeInfo>> {
    let start_after = String::from_utf8(start)?;
    let request = om::ListVolumes { prefix: prefix.to_owned(), start_after, limit };
    let list = connection.client.list_volumes(&connection.context(), request).await?;
    let next = list.volumes.last().filter(|_| list.truncated).map(|last| last.name.clone().into_bytes());
    Ok(Page { entries: list.volumes, next })
}

async fn list(connection: &Connection, output: Output, filter: &Filter) -> Result<()> {
    let user = filter.user.as_deref();
    let fetch = async |start, limit| {
        let mut page = fetch_page(connection, &filter.prefix, start, limit).await?;
        page.entries.retain(|volume| user.is_none_or(|user| volume.owner == user));
        Ok(page)
    };
    let (volumes, next) = filter.pages.collect(filter.start.as_bytes().to_vec(), fetch).await?;
    let json = stream::iter(&volumes).map(|volume| VolumeJson::new(connection, output, volume));
    let json: Vec<_> = json.buffered(ACL_REQUESTS_MAX).try_collect().await?;
    output.show(&json, || {
        let columns = [
            Column::Text("NAME"),
            Column::Text("OWNER"),
            Column::Number("BUCKETS"),
            Column::Number("ON DISK"),
            Column::Text("CREATED"),
        ];
        render::table(
            &columns,
            volumes.iter().map(|volume| {
                let buckets = volume.bucket_count.to_string();
                vec![
                    volume.name.clone(),
                    render::name(volume.owner.as_bytes()),
                    buckets,
                    render::bytes(volume.used_bytes),
                    render::time(volume.created_ms),
                ]
            }),
        )
    })?;
    print_truncation_notice(next.as_deref());
    Ok(())
}

fn describe(info: &om::VolumeInfo) -> String {
    render::pairs([
        ("Volume", info.name.clone()),
        ("Owner", render::name(info.owner.as_bytes())),
        ("Buckets", info.bucket_count.to_string()),
        ("On disk", format!("{} ({} bytes)", render::bytes(info.used_bytes), info.used_bytes)),
        ("Space quota", quota::format_quota(info.quota_bytes, render::bytes)),
        ("Namespace quota", quota::format_quota(info.quota_buckets, |count| count.to_string())),
        ("Created", render::time(info.created_ms)),
        ("Modified", render::time(info.modified_ms)),
    ])
}

/// The JSON output for a volume. The field names are Apache Ozone's.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct VolumeJson<'a> {
    name: &'a str,
    /// The user that created the volume, if that was recorded.
    #[serde(skip_serializing_if = "str::is_empty")]
    admin: &'a str,
    owner: &'a str,
    used_bytes: u64,
    quota_in_bytes: i64,
    quota_in_namespace: i64,
    used_namespace: u64,
    creation_time: String,
    modification_time: String,
    /// The number of tenants that use the volume.
    ref_count: u32,
    /// Absent if the caller may not read the ACL.
    #[serde(skip_serializing_if = "Option::is_none")]
    acls: Option<Vec<acl::AclEntryJson>>,
}

impl<'a> VolumeJson<'a> {
    /// Also fetches the volume's ACL, if `output` will show it.
    async fn new(connection: &Connection, output: Output, info: &'a om::VolumeInfo) -> Result<Self> {
        let mut acls = None;
        if output.json {
            let object = Some(om::AclObject { volume: info.name.clone(), ..Default::default() });
            match connection.client.get_acl(&connection.context(), om::GetAcl { object }).await {
                Err(error) if matches!(error.code, ErrorCode::PermissionDenied | ErrorCode::VolumeNotFound) => {}
                found => acls = Some(acl::to_json(&found?)?),
            }
        }
        Ok(Self {
            name: &info.name,
            admin: &info.creator,
            owner: &info.owner,
            used_bytes: info.used_bytes,
            quota_in_bytes: quota::to_json(info.quota_bytes),
            quota_in_namespace: quota::to_json(info.quota_buckets),
            used_namespace: info.bucket_count,
            creation_time: render::time(info.created_ms),
            modification_time: render::time(info.modified_ms),
            ref_count: info.tenant.into(),
            acls,
        })
    }
}
