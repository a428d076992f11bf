//! The `addacl`, `removeacl`, `setacl` and `getacl` subcommands of volumes, buckets, keys and prefixes, with Apache
//! Ozone's syntax.

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1::{self as om, AclMode};
use ozone_common::acl::{Entry, Scope};
use serde::Serialize;

use super::at;
use crate::address::{self, Address};
use crate::connect::ClusterArgs;
use crate::exit::Usage;
use crate::render::Output;

/// The type of object that an ACL belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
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
    Add(Change),
    /// Revoke the permissions in the given ACL entries
    #[command(name = "removeacl")]
    Remove(Change),
    /// Replace the ACL, keeping only the owner's permissions
    #[command(name = "setacl")]
    Set(Change),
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
pub struct Change {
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
    pub fn run(self, kind: Kind, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let (mode, Change { object, acl }) = match self {
            Self::Add(change) => (AclMode::Add, change),
            Self::Remove(change) => (AclMode::Remove, change),
            Self::Set(change) => (AclMode::Set, change),
            Self::Get { object } => {
                let named = wire(kind, &object)?;
                return at(cluster, &object, async |at| {
                    let acl = at.client.get_acl(&at.context(), om::GetAcl { object: Some(named) }).await?;
                    show(output, &acl)
                });
            }
        };
        let entries = acl.iter().map(Entry::to_string).collect();
        let request = om::ChangeAcl { object: Some(wire(kind, &object)?), mode: mode as i32, entries };
        at(cluster, &object, async |at| {
            let acl = at.client.change_acl(&at.context(), request).await?;
            show(output, &acl)
        })
    }
}

fn wire(kind: Kind, at: &Address) -> Result<om::AclObject> {
    if kind == Kind::Volume {
        return Ok(om::AclObject { volume: at.only_volume()?.to_string(), ..Default::default() });
    }
    if kind == Kind::Bucket {
        let om::BucketAddress { volume, bucket } = at.only_bucket()?;
        return Ok(om::AclObject { volume, bucket, ..Default::default() });
    }
    let (om::BucketAddress { volume, bucket }, key) = at.key()?;
    let prefix = kind == Kind::Prefix;
    if prefix && !key.as_bytes().ends_with(b"/") {
        return Err(Usage(format!("invalid prefix `{at}`: a prefix must end with `/`")).into());
    }
    Ok(om::AclObject { volume, bucket, key: key.to_shared(), prefix })
}

/// The JSON output for an ACL entry, in Apache Ozone's format.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Shown {
    r#type: &'static str,
    name: String,
    acl_scope: &'static str,
    acl_list: Vec<&'static str>,
}

impl From<&Entry> for Shown {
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
    let json: Vec<Shown> = entries.iter().map(Shown::from).collect();
    Ok(output.show(&json, || acl.entries.join("\n"))?)
}
