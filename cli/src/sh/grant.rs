//! `ozone sh bucket grant`, `revoke` and `grants`: share a path, and show who can reach it.

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1::{self as om, AccessRule, access_holder::Kind};
use ozone_common::telemetry::print_stderr;
use serde::Serialize;

use super::with_om;
use crate::address::{self, Address};
use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::render::{self, Column, Output};

/// The subcommands of `ozone sh bucket` that share a path.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Let a user or group read or write a bucket, a folder or a file
    ///
    /// The grant covers the current and future files at that path, over every protocol and whatever their modes. It
    /// replaces the earlier grant of that user or group on the same path. Only the bucket's owner and admins may grant.
    #[command(group = clap::ArgGroup::new("permission").args(["read", "write"]).required(true).multiple(true))]
    Grant(ChangeArgs),
    /// End the grants of a user or group on a path and below it
    ///
    /// With `--read` or `--write`, only that permission ends. The command fails if another rule still gives it.
    Revoke(ChangeArgs),
    /// Show who can reach a bucket, a folder or a file, and by which rule
    Grants {
        /// Address, as /VOLUME/BUCKET or /VOLUME/BUCKET/PATH
        #[arg(value_parser = address::parser())]
        path: Address,
    },
}

// The arguments of `grant` and `revoke`.
#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("holder").args(["user", "group"]).required(true))]
pub struct ChangeArgs {
    /// Address, as /VOLUME/BUCKET or /VOLUME/BUCKET/PATH; the path is a folder's unless it names a file
    #[arg(value_parser = address::parser())]
    path: Address,
    /// Name of the user
    #[arg(short, long, value_name = "NAME")]
    user: Option<String>,
    /// Name of the group
    #[arg(short, long, value_name = "NAME")]
    group: Option<String>,
    /// Reading files and listing folders
    #[arg(long)]
    read: bool,
    /// Creating, replacing and deleting files
    #[arg(long)]
    write: bool,
}

#[derive(Serialize)]
struct GrantJson<'a> {
    kind: &'static str,
    name: &'a str,
    path: String,
    read: bool,
    write: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HolderJson<'a> {
    kind: &'static str,
    name: &'a str,
    list: bool,
    read: bool,
    write: bool,
    in_part: bool,
    rule: String,
}

#[derive(Serialize)]
struct AccessJson<'a> {
    path: String,
    access: Vec<HolderJson<'a>>,
    grants: Vec<GrantJson<'a>>,
}

/// A path in a bucket.
struct Target {
    bucket: om::BucketAddress,
    path: String,
}

impl Target {
    fn new(address: &Address) -> Result<Self> {
        let bucket = Address { key: None, ..address.clone() }.require_bucket()?;
        let path = str::from_utf8(address.key.as_ref().map_or(&[], |key| key.as_bytes()));
        let path = path.map_err(|_| Usage(format!("`{address}`: a shared path must be valid UTF-8")))?;
        Ok(Self { bucket, path: path.to_owned() })
    }

    fn display(&self, path: &str) -> String {
        format!("/{}/{}/{path}", self.bucket.volume, self.bucket.bucket)
    }

    fn grants<'a>(&self, shares: &'a [om::Share]) -> Vec<GrantJson<'a>> {
        let convert = |om::Share { name, group, path, read, write }: &'a om::Share| GrantJson {
            kind: if *group { "group" } else { "user" },
            name,
            path: self.display(path),
            read: *read,
            write: *write,
        };
        shares.iter().map(convert).collect()
    }

    async fn access(&self, connection: &Connection, holder: om::Share) -> Result<om::AccessList> {
        let om::Share { name, group, path, .. } = holder;
        let request = om::ListHolders { bucket: Some(self.bucket.clone()), path, name, group };
        let list = connection.client.list_holders(&connection.context(), request).await?;
        if list.is_open {
            print_stderr("warning: `om.acl_enabled` is off, so only S3 and modes keep other users out");
        }
        Ok(list)
    }
}

fn warn_if_sampled(list: &om::AccessList) {
    if list.is_sampled {
        print_stderr("warning: the folder is too large to examine all owners, modes and ACLs; name its subfolders too");
    }
}

fn operations(list: bool, read: bool, write: bool) -> String {
    let names = [(list, "list"), (read, "read"), (write, "write")];
    Vec::from_iter(names.into_iter().filter_map(|(is_set, name)| is_set.then_some(name))).join(", ")
}

fn grant_table(grants: &[GrantJson<'_>], heading: &'static str) -> String {
    let row = |it: &GrantJson<'_>| {
        vec![format!("{} {}", it.kind, it.name), operations(false, it.read, it.write), render::name(it.path.as_bytes())]
    };
    render::table(&[Column::Text(heading), Column::Text("ACCESS"), Column::Text("PATH")], grants.iter().map(row))
}

fn rule(holder: &om::AccessHolder) -> String {
    let name = match holder.rule() {
        _ if holder.by_share => "grant",
        AccessRule::Admin => "admin",
        AccessRule::TenantAdmin => "tenant's admin",
        AccessRule::Owner | AccessRule::Account => "owner",
        AccessRule::IdentityPolicy => "identity policy",
        AccessRule::BucketPolicy => "bucket policy",
        AccessRule::S3Acl => "S3 ACL",
        AccessRule::PublicBlock => "public access block",
        AccessRule::VolumeAcl => "volume's ACL",
        AccessRule::NativeAcl => "native ACL",
        AccessRule::Mode => "mode or POSIX ACL",
        AccessRule::Superuser => "superuser",
        AccessRule::Ranger => "Ranger",
        AccessRule::UserRefused => "account",
        AccessRule::NoAllow
        | AccessRule::DefaultDeny
        | AccessRule::MissingKey
        | AccessRule::Undisclosed
        | AccessRule::NotPublic
        | AccessRule::Unspecified => "no rule allows it",
    };
    if holder.detail.is_empty() { name.to_owned() } else { format!("{name}: {}", holder.detail) }
}

/// Describes the decisions among `holders` that concern the permissions of `share`.
fn describe<'a>(holders: impl Iterator<Item = &'a om::AccessHolder>, share: &om::Share) -> Vec<String> {
    let describe = |it: &om::AccessHolder| {
        let names = operations(it.list && share.read, it.read && share.read, it.write && share.write);
        (!names.is_empty()).then(|| format!("{names}{} ({})", if it.in_part { " in part" } else { "" }, rule(it)))
    };
    holders.filter_map(describe).collect()
}

impl ChangeArgs {
    fn run(self, revoke: bool, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let target = Target::new(&self.path)?;
        let is_whole = !self.read && !self.write;
        let share = om::Share {
            group: self.group.is_some(),
            name: self.user.or(self.group).unwrap_or_default(),
            path: target.path.clone(),
            read: self.read || is_whole,
            write: self.write || is_whole,
        };
        let who = format!("{} `{}`", if share.group { "group" } else { "user" }, share.name);
        with_om(cluster, &self.path, async |connection| {
            let request = om::ChangeShare { bucket: Some(target.bucket.clone()), share: Some(share.clone()), revoke };
            let changed = connection.client.change_share(&connection.context(), request).await?.shares;
            let grants = target.grants(&changed);
            output.show(&grants, || match revoke {
                true if grants.is_empty() => format!("{who} has no such grant at or below `{}`", self.path),
                true => grant_table(&grants, "REVOKED FROM"),
                false => grant_table(&grants, "GRANTED TO"),
            })?;
            let list = target.access(&connection, share.clone()).await.context("cannot check the result")?;
            let path = target.display(&list.path);
            if list.is_unknown_name {
                print_stderr(format_args!("warning: O3 stores no {who}; check the name, unless a directory has it"));
            }
            if revoke {
                warn_if_sampled(&list);
                let remaining = describe(list.holders.iter().filter(|it| it.allowed), &share);
                if !remaining.is_empty() {
                    bail!("{who} can still {} at `{path}`; see `ozone sh bucket grants`", remaining.join(" and "));
                }
                return Ok(());
            }
            if list.is_missing {
                print_stderr(format_args!("warning: the folder `{path}` has no files yet"));
            }
            // The group's users can pass the volume's ACL under their own names.
            let (doubtful, refusals): (Vec<_>, Vec<_>) = (list.holders.iter().filter(|it| !it.allowed || it.in_part))
                .partition(|it| share.group && it.rule() == AccessRule::VolumeAcl);
            if !describe(doubtful.into_iter(), &share).is_empty() {
                print_stderr("warning: the grant serves only those users of the group whom the volume admits");
            }
            match describe(refusals.into_iter(), &share).join(" or ") {
                refusals if refusals.is_empty() => Ok(()),
                refusals => bail!("the grant is saved, but {who} cannot {refusals} at `{path}`"),
            }
        })
    }
}

fn show_access(address: &Address, cluster: &ClusterArgs, output: Output) -> Result<()> {
    let target = Target::new(address)?;
    with_om(cluster, address, async |connection| {
        let list = target.access(&connection, om::Share { path: target.path.clone(), ..Default::default() }).await?;
        let access = Vec::from_iter(list.holders.iter().map(|holder| HolderJson {
            kind: match holder.kind() {
                Kind::User => "user",
                Kind::Group => "group",
                Kind::Everybody => "every user",
                Kind::Anonymous => "the public",
            },
            name: &holder.name,
            list: holder.list,
            read: holder.read,
            write: holder.write,
            in_part: holder.in_part,
            rule: rule(holder),
        }));
        let json = AccessJson { path: target.display(&list.path), access, grants: target.grants(&list.shares) };
        output.show(&json, || {
            let rows = json.access.iter().map(|it| {
                let access = operations(it.list, it.read, it.write) + if it.in_part { " (in part)" } else { "" };
                vec![format!("{} {}", it.kind, it.name), access, it.rule.clone()]
            });
            let table = render::table(&[Column::Text("WHO"), Column::Text("ACCESS"), Column::Text("RULE")], rows);
            if json.grants.is_empty() {
                table
            } else {
                format!("{}\n\n{}", table.trim_end(), grant_table(&json.grants, "GRANTED TO"))
            }
        })?;
        if list.is_missing {
            print_stderr(format_args!("warning: the folder `{}` has no files", json.path));
        }
        warn_if_sampled(&list);
        if list.is_bound {
            print_stderr("warning: Ranger may also admit users and groups that O3 does not store");
        }
        if list.truncated {
            bail!("the list is incomplete: the cluster has too many users to examine those that no rule here names");
        }
        Ok(())
    })
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::Grant(args) => args.run(false, cluster, output),
            Self::Revoke(args) => args.run(true, cluster, output),
            Self::Grants { path } => show_access(&path, cluster, output),
        }
    }
}
