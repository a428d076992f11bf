//! The `addacl`, `removeacl`, `setacl` and `getacl` subcommands of volumes, buckets, keys and prefixes, with Apache
//! Ozone's syntax.

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1::{self as om, AclMode};
use ozone_common::acl::{Entry, Scope};
use serde::Serialize;

use super::with_om;
use crate::address::{self, Address};
use crate::connect::ClusterArgs;
use crate::exit::Usage;
use crate::render::Output;

/// The type of object that an ACL belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ObjectKind {
    Volume,
    Bucket,
    Key,
    Prefix,
}

/// The subcommands that change and show native ACLs.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Grant permissions by adding ACL entries
    #[command(name = "addacl")]
    Add(ChangeArgs),
    /// Revoke the permissions in the given ACL entries
    #[command(name = "removeacl")]
    Remove(ChangeArgs),
    /// Replace the ACL, keeping only the owner's permissions
    #[command(name = "setacl")]
    Set(ChangeArgs),
    /// Show the ACL
    #[command(name = "getacl")]
    Get {
        /// Address of the object: /VOLUME, /VOLUME/BUCKET, /VOLUME/BUCKET/KEY or /VOLUME/BUCKET/PREFIX/
        #[arg(value_parser = address::parser())]
        object: Address,
    },
}

/// The arguments of the subcommands that change an ACL.
#[derive(Args, Debug)]
pub struct ChangeArgs {
    /// Address of the object: /VOLUME, /VOLUME/BUCKET, /VOLUME/BUCKET/KEY or /VOLUME/BUCKET/PREFIX/
    #[arg(value_parser = address::parser())]
    object: Address,
    /// Comma-separated ACL entries, such as `user:alice:rw,group:dev:l[DEFAULT]`
    ///
    /// An entry is TYPE:NAME:PERMISSIONS. TYPE is user, group, world or anonymous; the last two have an empty NAME.
    ///
    /// The permissions are r (read), w (write), c (create), l (list), d (delete), x (read ACL), y (write ACL) and a
    /// (all).
    ///
    /// An entry with the suffix `[DEFAULT]` grants nothing itself, but objects created later inherit it.
    #[arg(short, long, visible_alias = "acls", required = true, value_delimiter = ',', value_name = "ENTRIES")]
    acl: Vec<Entry>,
}

impl Command {
    /// Runs the command.
    pub fn run(self, kind: ObjectKind, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let (mode, ChangeArgs { object, acl }) = match self {
            Self::Add(change) => (AclMode::Add, change),
            Self::Remove(change) => (AclMode::Remove, change),
            Self::Set(change) => (AclMode::Set, change),
            Self::Get { object } => {
                let acl_object = to_acl_object(kind, &object)?;
                return with_om(cluster, &object, async |connection| {
                    let acl = connection
                        .client
                        .get_acl(&connection.context(), om::GetAcl { object: Some(acl_object) })
                        .await?;
                    show(output, &acl)
                });
            }
        };
        let entries = acl.iter().map(Entry::to_string).collect();
        let request = om::ChangeAcl { object: Some(to_acl_object(kind, &object)?), mode: mode as i32, entries };
        with_om(cluster, &object, async |connection| {
            let acl = connection.client.change_acl(&connection.context(), request).await?;
            show(output, &acl)
        })
    }
}

fn to_acl_object(kind: ObjectKind, address: &Address) -> Result<om::AclObject> {
    if kind == ObjectKind::Volume {
        return Ok(om::AclObject { volume: address.require_volume()?.to_string(), ..Default::default() });
    }
    if kind == ObjectKind::Bucket {
        let om::BucketAddress { volume, bucket } = address.require_bucket()?;
        return Ok(om::AclObject { volume, bucket, ..Default::default() });
    }
    let (om::BucketAddress { volume, bucket }, key) = address.require_key()?;
    let prefix = kind == ObjectKind::Prefix;
    if prefix && !key.as_bytes().ends_with(b"/") {
        return Err(Usage(format!("invalid prefix `{address}`: a prefix must end with `/`")).into());
    }
    Ok(om::AclObject { volume, bucket, key: key.to_shared(), prefix })
}

/// The JSON output for an ACL entry, in Apache Ozone's format.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AclEntryJson {
    r#type: &'static str,
    name: String,
    acl_scope: &'static str,
    acl_list: Vec<&'static str>,
}

impl From<&Entry> for AclEntryJson {
    fn from(entry: &Entry) -> Self {
        Self {
            r#type: entry.subject.kind(),
            name: entry.subject.name().to_owned(),
            acl_scope: if entry.scope == Scope::Default { "DEFAULT" } else { "ACCESS" },
            acl_list: entry.rights.names(),
        }
    }
}

fn show(output: Output, acl: &om::Acl) -> Result<()> {
    let entries: Vec<Entry> = acl.entries.iter().map(|entry| entry.parse()).collect::<Result<_, _>>()?;
    let json: Vec<AclEntryJson> = entries.iter().map(AclEntryJson::from).collect();
    Ok(output.show(&json, || acl.entries.join("\n"))?)
}
