//! The commands for owners, times, POSIX ACLs and extended attributes: `chgrp`, `touch`, `getfacl`, `setfacl`,
//! `getfattr` and `setfattr`.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use ozone_client::fs::acl::{self, AclChange, AclEntry, Kind};
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::om::v1::SetAttributes;
use ozone_common::env::{Clock, SystemClock};
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};

use super::visit::{self, Failures};
use super::{FsShell, address, globs, transfer};
use crate::exit::Usage;
use crate::render;

/// The namespaces of extended attributes that users may access. The `system` namespace holds the ACL.
const NAMESPACES: [&str; 4] = ["user", "trusted", "security", "raw"];

/// The subcommands of `ozone fs` that show or change attributes.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Change the group of files and directories
    Chgrp {
        /// Also change everything below a directory
        #[arg(short = 'R')]
        recursive: bool,
        /// New group
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        group: String,
        /// Paths or globs to change, such as /VOLUME/BUCKET/FILE
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Update the access and modification times of files, and create files that do not exist
    Touch(TouchArgs),
    /// Show the POSIX ACL of files and directories
    Getfacl {
        /// Also show everything below a directory
        #[arg(short = 'R')]
        recursive: bool,
        /// Path or glob, such as /VOLUME/BUCKET/FILE
        path: String,
    },
    /// Change the POSIX ACL of files and directories
    Setfacl(SetAclArgs),
    /// Show the extended attributes of files and directories
    #[command(group = ArgGroup::new("which").required(true).multiple(true))]
    Getfattr {
        /// Also show everything below a directory
        #[arg(short = 'R')]
        recursive: bool,
        /// Show the attribute with this name, such as user.color
        #[arg(short, group = "which", value_parser = parse_name)]
        name: Option<String>,
        /// Show all attributes
        #[arg(short, group = "which")]
        dump: bool,
        /// How to print the values
        #[arg(short, value_enum, ignore_case = true, default_value = "text")]
        encoding: Encoding,
        /// Path or glob, such as /VOLUME/BUCKET/FILE
        path: String,
    },
    /// Set or remove an extended attribute of files and directories
    #[command(group = ArgGroup::new("change").required(true))]
    Setfattr {
        /// Set the attribute with this name, such as user.color
        #[arg(short, group = "change", value_parser = parse_name)]
        name: Option<String>,
        /// Value to set: text, which may be in double quotes, or hexadecimal after 0x, or Base64 after 0s
        #[arg(short, conflicts_with = "remove", allow_hyphen_values = true, value_parser = parse_value)]
        value: Option<Bytes>,
        /// Remove the attribute with this name
        #[arg(short = 'x', group = "change", value_name = "NAME", value_parser = parse_name)]
        remove: Option<String>,
        /// Path or glob, such as /VOLUME/BUCKET/FILE
        path: String,
    },
}

// The arguments of `touch`.
#[derive(Args, Debug)]
pub struct TouchArgs {
    /// Change only the access time
    #[arg(short)]
    access: bool,
    /// Change only the modification time
    #[arg(short)]
    modification: bool,
    /// Time to set, as yyyyMMdd:HHmmss in UTC [default: now]
    #[arg(short, value_name = "TIMESTAMP", value_parser = parse_timestamp)]
    time: Option<u64>,
    /// Do not create files
    #[arg(short = 'c')]
    no_create: bool,
    /// Paths or globs, such as /VOLUME/BUCKET/FILE
    #[arg(required = true)]
    paths: Vec<String>,
}

// The arguments of `setfacl`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("change").required(true))]
pub struct SetAclArgs {
    /// Also change everything below a directory
    #[arg(short = 'R')]
    recursive: bool,
    /// Remove all entries except those for the owner, the group and others
    #[arg(short = 'b', group = "change")]
    remove_all: bool,
    /// Remove the default ACL
    #[arg(short = 'k', group = "change")]
    remove_default: bool,
    /// Add or replace these comma-separated entries, such as user:alice:r-x,default:group:dev:rwx
    #[arg(short, group = "change", value_name = "ENTRIES")]
    modify: Option<String>,
    /// Remove these entries, which are given without permissions, such as user:alice
    #[arg(short = 'x', group = "change", value_name = "ENTRIES")]
    remove: Option<String>,
    /// Replace the ACL with these entries, which must include user::, group:: and other::
    #[arg(long, group = "change", value_name = "ENTRIES")]
    set: Option<String>,
    /// Path or glob, such as /VOLUME/BUCKET/FILE
    path: String,
}

/// The text form of an attribute's value.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Encoding {
    /// In double quotes
    Text,
    /// In hexadecimal, after 0x
    Hex,
    /// In Base64, after 0s
    Base64,
}

impl Command {
    /// Runs the command.
    pub async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        match self {
            Self::Chgrp { recursive, group, paths } => {
                set(shell, &paths, recursive, SetAttributes { group: Some(group), ..SetAttributes::default() }).await
            }
            Self::Touch(touch) => touch.run(shell).await,
            Self::Getfacl { recursive, path } => {
                visit::each(shell, &[path], recursive, async |item| {
                    // A listing does not include the entries.
                    let status = shell.fs.status(&shell.context(), &item.location).await?;
                    Ok(writeln!(io::stdout(), "{}", format_acl(&item.path, &status))?)
                })
                .await
            }
            Self::Setfacl(setfacl) => setfacl.run(shell).await,
            Self::Getfattr { recursive, name, dump, encoding, path } => {
                visit::each(shell, &[path], recursive, async |item| {
                    let status = shell.fs.status(&shell.context(), &item.location).await?;
                    writeln!(io::stdout(), "# file: {}", render::name(item.path.as_bytes()))?;
                    let found: Vec<_> =
                        status.attributes().filter(|(one, _)| dump || Some(one) == name.as_ref()).collect();
                    if found.is_empty() && !dump {
                        bail!("At least one of the attributes provided was not found.");
                    }
                    let print =
                        |(name, value): &(String, Bytes)| writeln!(io::stdout(), "{}", encoding.format(name, value));
                    Ok(found.into_iter().try_for_each(print)?)
                })
                .await
            }
            Self::Setfattr { name, value, remove, path } => {
                let extended = name.map(|name| (name, value.unwrap_or_default())).into_iter().collect();
                let change = SetAttributes { extended, removed: remove.into_iter().collect(), ..Default::default() };
                set(shell, &[path], false, change).await
            }
        }
    }
}

/// Applies `change` to each match of `paths`.
pub async fn set(shell: &FsShell, paths: &[String], recursive: bool, change: SetAttributes) -> Result<ExitCode> {
    visit::each(shell, paths, recursive, async |item| {
        Ok(shell.fs.set_attributes(&shell.context(), &item.location, change.clone()).await?)
    })
    .await
}

impl TouchArgs {
    async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        let mut failures = Failures::default();
        for glob in &self.paths {
            for path in failures.record(globs::expand_one(shell, glob, false).await)?.unwrap_or_default() {
                failures.record(self.touch(shell, &path).await.with_context(|| format!("`{path}`")))?;
            }
        }
        Ok(failures.exit_code())
    }

    async fn touch(&self, shell: &FsShell, path: &str) -> Result<()> {
        let location = shell.resolve(path)?;
        if shell.fs.try_status(&shell.context(), &location).await?.is_none() {
            if self.no_create {
                return Ok(());
            }
            address::require_file_name(path)?;
            match transfer::create_empty(shell, &location, false).await {
                // Another client has created the file meanwhile.
                Err(error) if matches!(error.downcast_ref(), Some(Error { code: ErrorCode::KeyAlreadyExists, .. })) => {
                }
                created if created.is_err() || self.time.is_none() => return created,
                _ => {}
            }
        }
        let time = self.time.unwrap_or_else(|| SystemClock.now_ms());
        let status = shell.fs.status(&shell.context(), &location).await?;
        // An access time that was never set follows the modification time, and 0 means never set.
        let accessed_ms = if self.access || !self.modification { time } else { status.accessed_ms }.max(1);
        let modified_ms = (self.modification || !self.access).then_some(time);
        let change = SetAttributes { accessed_ms: Some(accessed_ms), modified_ms, ..SetAttributes::default() };
        Ok(shell.fs.set_attributes(&shell.context(), &location, change).await?)
    }
}

/// Parses `yyyyMMdd:HHmmss` in UTC to milliseconds since the Unix epoch.
fn parse_timestamp(text: &str) -> Result<u64, &'static str> {
    Utc::parse("%Y%m%d:%H%M%S", text)
        .map(Utc::to_ms)
        .ok_or("expected a time since 1970 as yyyyMMdd:HHmmss, such as 20260131:235900")
}

impl SetAclArgs {
    async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        let spec = self.modify.as_ref().or(self.remove.as_ref()).or(self.set.as_ref());
        let entries = spec.map(|spec| parse_entries(spec, self.remove.is_none())).transpose()?.unwrap_or_default();
        visit::each(shell, std::slice::from_ref(&self.path), self.recursive, async |item| {
            // Files have no default ACL, so a recursive change leaves out those entries.
            let applies = |entry: &&AclEntry| !entry.is_default || item.status.is_directory || !self.recursive;
            let entries: Vec<AclEntry> = entries.iter().filter(applies).cloned().collect();
            let change = match &self {
                Self { remove_all: true, .. } => AclChange::RemoveAll,
                Self { remove_default: true, .. } => AclChange::RemoveDefault,
                _ if entries.is_empty() => return Ok(()),
                Self { modify: Some(_), .. } => AclChange::Modify(entries),
                Self { remove: Some(_), .. } => AclChange::Remove(entries),
                _ => AclChange::Set(entries),
            };
            Ok(shell.fs.change_acl(&shell.context(), &item.location, change).await?)
        })
        .await
    }
}

/// Parses ACL entries, which must all have permissions, or all have none.
fn parse_entries(spec: &str, has_permissions: bool) -> Result<Vec<AclEntry>, Usage> {
    let entries = acl::parse(spec).map_err(|error| Usage(error.message))?;
    let is_valid = |entry: &str| {
        let permissions = entry.strip_prefix("default:").unwrap_or(entry).split(':').nth(2).unwrap_or_default();
        entry.is_empty() || permissions.len() == if has_permissions { 3 } else { 0 }
    };
    if entries.is_empty() || !spec.split(',').all(is_valid) {
        let example = if has_permissions { "user:alice:r-x" } else { "user:alice" };
        return Err(Usage(format!("invalid ACL `{spec}`: expected entries like `{example}`")));
    }
    Ok(entries)
}

/// Formats a file's ACL as `hdfs dfs -getfacl` does.
fn format_acl(path: &str, status: &FileStatus) -> String {
    let [path, owner, group] = [path, &status.owner, status.group()].map(|name| render::name(name.as_bytes()));
    let mut text = format!("# file: {path}\n# owner: {owner}\n# group: {group}\n");
    if status.mode & 0o1000 != 0 {
        text += if status.mode & 1 == 0 { "# flags: --T\n" } else { "# flags: --t\n" };
    }
    let mut entries = status.acl();
    // If the file has access entries of its own, the middle permission bits are the mask.
    let middle = if entries.iter().any(|entry| !entry.is_default) { Kind::Mask } else { Kind::Group };
    entries.extend([(Kind::User, 6), (middle, 3), (Kind::Other, 0)].map(|(kind, shift)| AclEntry {
        is_default: false,
        kind,
        name: String::new(),
        rights: (status.mode >> shift & 7) as u8,
    }));
    entries.sort_unstable();
    for entry in &entries {
        text += &render::name(entry.to_string().as_bytes());
        let mask = entries.iter().find(|mask| mask.kind == Kind::Mask && mask.is_default == entry.is_default);
        let effective = entry.rights & mask.map_or(7, |mask| mask.rights);
        if effective != entry.rights && (entry.kind == Kind::Group || !entry.name.is_empty()) {
            text += &format!("\t#effective:{}", acl::format_permissions(effective));
        }
        text.push('\n');
    }
    text
}

/// Parses the name of an extended attribute. As in Hadoop, the letter case of its namespace does not matter.
fn parse_name(text: &str) -> Result<String, String> {
    match text.split_once('.').map(|(namespace, name)| (namespace.to_ascii_lowercase(), name)) {
        Some((namespace, name)) if NAMESPACES.contains(&&*namespace) && !name.is_empty() => {
            Ok(format!("{namespace}.{name}"))
        }
        _ => Err(format!("expected NAMESPACE.NAME, with one of the namespaces {}", NAMESPACES.join(", "))),
    }
}

fn parse_value(text: &str) -> Result<Bytes, String> {
    let bytes = match text.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => hex::decode(digits).map_err(|error| format!("invalid hexadecimal: {error}"))?,
        Some(("0s" | "0S", digits)) => {
            STANDARD_NO_PAD.decode(digits.trim_end_matches('=')).map_err(|error| format!("invalid Base64: {error}"))?
        }
        _ => text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text).as_bytes().to_vec(),
    };
    Ok(bytes.into())
}

impl Encoding {
    /// Formats an attribute as `name=value`, or as `name` if its value is empty.
    fn format(self, name: &str, value: &[u8]) -> String {
        let name = render::name(name.as_bytes());
        match self {
            _ if value.is_empty() => name,
            Self::Text => format!("{name}=\"{}\"", render::name(value)),
            Self::Hex => format!("{name}=0x{}", hex::encode(value)),
            Self::Base64 => format!("{name}=0s{}", STANDARD.encode(value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timestamps() {
        assert_eq!(parse_timestamp("19700102:000001"), Ok(86_401_000));
        for text in [
            "",
            "20260101",
            "20260230:000000",
            "20260101:240000",
            "2026010é:00000",
            "19691231:235959",
            "+0260101:000000",
        ] {
            assert!(parse_timestamp(text).is_err(), "{text}");
        }
    }

    #[test]
    fn attribute_values_round_trip_in_every_encoding() {
        for value in ["a", "0x41", "\"", "é b", "-1"] {
            for encoding in [Encoding::Text, Encoding::Hex, Encoding::Base64] {
                let line = encoding.format("user.a", value.as_bytes());
                assert_eq!(parse_value(line.strip_prefix("user.a=").unwrap()).unwrap(), value, "{line}");
            }
        }
        assert_eq!(Encoding::Hex.format("user.a", b""), "user.a");
        assert!(parse_value("0xg").is_err() && parse_value("0s!").is_err());
        assert_eq!(parse_name("USER.Color").unwrap(), "user.Color");
        assert!(["color", "user.", "system.posix_acl", "other.a"].iter().all(|name| parse_name(name).is_err()));
    }

    #[test]
    fn acl_entries_have_permissions_except_in_a_removal() {
        for (spec, has_permissions, is_valid) in [
            ("user:a:r-x,default:group::rwx", true, true),
            ("user:a,default:mask:", false, true),
            ("user:a", true, false),
            ("user:a:r", true, false),
            ("user:a:r-x", false, false),
            ("owner::rwx", true, false),
            (",", true, false),
        ] {
            assert_eq!(parse_entries(spec, has_permissions).is_ok(), is_valid, "{spec}");
        }
    }
}
