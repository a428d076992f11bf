//! The `addacl`, `removeacl`, `setacl` and `getacl` subcommands of volumes, buckets, keys and prefixes, with Apache
//! Ozone's syntax.

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1::{self as om, AclMode};
use ozone_common::acl::{Entry, Scope};
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;

use super::with_om;
use crate::address::{self, Address};
use crate::apache;
use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::render::{Output, TEXT_OUTPUT};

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
        #[command(flatten)]
        target: Target,
        /// For a bucket link, show the ACL of its source instead of its own
        #[arg(long)]
        source: bool,
        /// Print the entries on one line, in the form that `--acl` takes
        #[arg(long)]
        no_json: bool,
    },
}

// The object whose ACL a subcommand shows or changes.
#[derive(Args, Debug)]
pub struct Target {
    /// Address of the object: /VOLUME, /VOLUME/BUCKET, /VOLUME/BUCKET/KEY or /VOLUME/BUCKET/PREFIX/
    #[arg(value_parser = address::parser())]
    object: Address,
    /// Only OZONE is supported; accepted for compatibility with Apache Ozone
    #[arg(id = "store", short = 's', long = "store", hide = true, value_parser = ["OZONE"])]
    _store: Option<String>,
}

/// The arguments of the subcommands that change an ACL.
#[derive(Args, Debug)]
pub struct ChangeArgs {
    #[command(flatten)]
    target: Target,
    /// For a bucket link, change its own ACL, which decides who may follow it, instead of its source's
    #[arg(long)]
    link: bool,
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
        match self {
            Self::Add(change) => change.run(AclMode::Add, kind, cluster, output),
            Self::Remove(change) => change.run(AclMode::Remove, kind, cluster, output),
            Self::Set(change) => change.run(AclMode::Set, kind, cluster, output),
            Self::Get { target, source, no_json } => {
                ensure!(!source || kind == ObjectKind::Bucket, Usage("--source applies only to buckets".into()));
                let object = to_acl_object(kind, &target.object)?;
                with_om(cluster, &target.object, async |connection| {
                    let object = Some(if source { follow_links(&connection, object).await? } else { object });
                    let acl = connection.client.get_acl(&connection.context(), om::GetAcl { object }).await?;
                    if !no_json {
                        return show(output, &acl);
                    }
                    let entries: Vec<_> = acl.entries.iter().map(|entry| entry.trim_end_matches("[ACCESS]")).collect();
                    Ok(TEXT_OUTPUT.line(entries.join(","))?)
                })
            }
        }
    }
}

impl ChangeArgs {
    fn run(self, mode: AclMode, kind: ObjectKind, cluster: &ClusterArgs, output: Output) -> Result<()> {
        ensure!(!self.link || kind == ObjectKind::Bucket, Usage("--link applies only to buckets".into()));
        let mut object = to_acl_object(kind, &self.target.object)?;
        with_om(cluster, &self.target.object, async |connection| {
            if kind == ObjectKind::Bucket && !self.link {
                let source = follow_links(&connection, object.clone()).await?;
                if source != object && !output.is_apache {
                    let om::AclObject { volume, bucket, .. } = &source;
                    print_stderr(format_args!("note: changing /{volume}/{bucket}; --link changes the link's own ACL"));
                }
                object = source;
            }
            let change = async |entries: &[Entry]| {
                let entries = entries.iter().map(Entry::to_string).collect();
                let request = om::ChangeAcl { object: Some(object.clone()), mode: mode as i32, entries };
                connection.client.change_acl(&connection.context(), request).await
            };
            if output.json || !output.is_apache {
                let acl = change(&self.acl).await?;
                if mode == AclMode::Remove && !acl.changed {
                    print_stderr(format_args!(
                        "warning: nothing was removed, because the ACL has none of these permissions"
                    ));
                }
                return show(output, &acl);
            }
            for entries in self.acl.chunks(if mode == AclMode::Set { usize::MAX } else { 1 }) {
                output.line(apache::shell::acl_change(mode, &entries[0], change(entries).await?.changed))?;
            }
            Ok(())
        })
    }
}

/// Returns the bucket at the end of a chain of links. The OM's requests for ACLs apply to a link itself.
async fn follow_links(connection: &Connection, object: om::AclObject) -> Result<om::AclObject> {
    let mut address = om::BucketAddress { volume: object.volume, bucket: object.bucket };
    let mut seen = Vec::new();
    while let Some(source) = source_of(connection, &address).await? {
        if seen.contains(&source) {
            let text = format!("bucket link `/{}/{}` is part of a loop", source.volume, source.bucket);
            return Err(Error::new(ErrorCode::LinkLoop, text).into());
        }
        seen.push(std::mem::replace(&mut address, source));
    }
    Ok(om::AclObject { volume: address.volume, bucket: address.bucket, ..Default::default() })
}

/// Returns the bucket that `address` links to, or `None` if it is not known to be a link.
async fn source_of(connection: &Connection, address: &om::BucketAddress) -> Result<Option<om::BucketAddress>> {
    let request = om::InfoBucket { address: Some(address.clone()) };
    match connection.client.info_bucket(&connection.context(), request).await {
        // The permission to change an ACL does not include the permission to describe the bucket.
        Err(error) if error.code == ErrorCode::PermissionDenied => {}
        info => return Ok(info?.source),
    }
    let om::BucketAddress { volume, bucket } = address;
    let request = om::ListBuckets { volume: volume.clone(), prefix: bucket.clone(), limit: 1, ..Default::default() };
    let listed = match connection.client.list_buckets(&connection.context(), request).await {
        Err(error) if error.code == ErrorCode::PermissionDenied => None,
        list => list?.buckets.into_iter().find(|info| info.address.as_ref() == Some(address)),
    };
    if listed.is_none() {
        print_stderr(format_args!(
            "warning: cannot read /{volume}/{bucket}; if it is a link, its source is not reached"
        ));
    }
    Ok(listed.and_then(|info| info.source))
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
pub struct AclEntryJson {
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

/// Converts an ACL for JSON output.
pub fn to_json(acl: &om::Acl) -> Result<Vec<AclEntryJson>> {
    acl.entries.iter().map(|entry| Ok(AclEntryJson::from(&entry.parse::<Entry>()?))).collect()
}

fn show(output: Output, acl: &om::Acl) -> Result<()> {
    Ok(output.show(&to_json(acl)?, || acl.entries.join("\n"))?)
}
