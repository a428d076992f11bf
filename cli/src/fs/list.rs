//! The commands that print metadata, in the formats of `hdfs dfs`: `ls`, `du`, `count` and `stat`.

use std::io::{self, Write};

use anyhow::Result;
use futures::TryStreamExt;
use ozone_client::fs::Summary;
use ozone_client::fs::path::Place;
use ozone_client::fs::status::FileStatus;
use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};

use super::Tree;
use crate::render;

/// The options of `ls`.
#[derive(Clone, Copy)]
pub struct How {
    pub recursive: bool,
    pub directory: bool,
    pub human: bool,
}

/// Formats a timestamp to the minute, such as `2026-12-21 07:20`.
fn minute(ms: u64) -> String {
    let text = Utc::from_ms(ms).to_string();
    text.get(..16).unwrap_or(&text).replace('T', " ")
}

fn size(bytes: u64, human: bool) -> String {
    if human { render::bytes(bytes) } else { bytes.to_string() }
}

/// Formats the type and permissions of a file, such as `drwxr-xr-x`.
fn letters(status: &FileStatus) -> String {
    let mut text = if status.is_directory { "d" } else { "-" }.to_owned();
    for shift in [6, 3, 0] {
        text += &ozone_client::fs::acl::rights_text((status.mode >> shift & 7) as u8);
    }
    if status.mode & 0o1000 != 0 {
        text.pop();
        text.push(if status.mode & 1 == 0 { 'T' } else { 't' });
    }
    text
}

fn line(out: &mut impl Write, path: &str, status: &FileStatus, human: bool) -> io::Result<()> {
    let copies = if status.is_directory { "-".to_owned() } else { status.replication.to_string() };
    let (owner, group) = (&status.owner, status.group());
    let (length, time) = (size(status.length, human), minute(status.modified_ms));
    let path = render::name(path.as_bytes());
    writeln!(out, "{}{copies:>4} {owner:<10} {group:<10} {length:>12} {time} {path}", letters(status))
}

fn below(path: &str, name: &[u8]) -> String {
    format!("{}/{}", path.trim_end_matches('/'), String::from_utf8_lossy(name))
}

pub async fn list(tree: &Tree, paths: &[String], how: How) -> Result<()> {
    for path in paths {
        let place = tree.find(path)?;
        let status = tree.fs.status(&tree.context(), &place).await?;
        if how.directory || !status.is_directory {
            line(&mut io::stdout().lock(), path, &status, how.human)?;
        } else {
            below_of(tree, path, &place, how).await?;
        }
    }
    Ok(())
}

async fn below_of(tree: &Tree, path: &str, place: &Place, how: How) -> Result<()> {
    each(tree, place, async |entry| {
        let path = below(path, &entry.name);
        line(&mut io::stdout().lock(), &path, &entry, how.human)?;
        if how.recursive && entry.is_directory {
            let child = place.join(&entry.name)?;
            pass_over_bucket(place, Box::pin(below_of(tree, &path, &child, how)).await)?;
        }
        Ok(())
    })
    .await
}

/// Returns the `outcome` of processing an entry of `parent`. If the entry is a bucket that cannot be listed, prints a
/// warning instead of failing, so that the rest of the volume is still processed.
pub fn pass_over_bucket(parent: &Place, outcome: Result<()>) -> Result<()> {
    match outcome {
        Err(error) if matches!(parent, Place::Volume(_)) && has_no_tree(&error) => {
            writeln!(io::stderr(), "skipped: {error}")?;
            Ok(())
        }
        outcome => outcome,
    }
}

/// Returns whether `error` means that a bucket's layout has no directories, or that the bucket is a dangling link.
fn has_no_tree(error: &anyhow::Error) -> bool {
    let code = error.downcast_ref::<Error>().map(|it| it.code);
    matches!(code, Some(ErrorCode::NotSupported | ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound))
}

/// Calls `visit` for each entry of a directory.
pub async fn each(tree: &Tree, place: &Place, mut with: impl AsyncFnMut(FileStatus) -> Result<()>) -> Result<()> {
    let mut entries = tree.fs.entries(|| tree.context(), place);
    while let Some(entry) = entries.try_next().await? {
        with(entry).await?;
    }
    Ok(())
}

pub async fn usage(tree: &Tree, paths: &[String], summary: bool, human: bool) -> Result<()> {
    let show = async |path: &str, place: &Place| -> Result<()> {
        let used = tree.fs.summary(&tree.context(), place).await?.used;
        let (own, all) = (size(used.length, human), size(used.space_consumed, human));
        writeln!(io::stdout(), "{own:<12} {all:<12} {}", render::name(path.as_bytes()))?;
        Ok(())
    };
    for path in paths {
        let place = tree.find(path)?;
        if summary || !tree.fs.status(&tree.context(), &place).await?.is_directory {
            show(path, &place).await?;
        } else {
            each(tree, &place, async |entry| {
                pass_over_bucket(&place, show(&below(path, &entry.name), &place.join(&entry.name)?).await)
            })
            .await?;
        }
    }
    Ok(())
}

/// Formats a quota and its remaining amount as two columns.
fn quota(most: Option<u64>, used: u64, width: usize) -> String {
    match most {
        Some(most) => format!("{most:>width$} {:>15} ", i128::from(most) - i128::from(used)),
        None => format!("{:>width$} {:>15} ", "none", "inf"),
    }
}

pub async fn count(tree: &Tree, paths: &[String], quotas: bool) -> Result<()> {
    for path in paths {
        let Summary { used, quota_names, quota_bytes } = tree.fs.summary(&tree.context(), &tree.find(path)?).await?;
        if quotas {
            let names = quota(quota_names, used.files + used.directories, 12);
            write!(io::stdout(), "{names}{}", quota(quota_bytes, used.space_consumed, 15))?;
        }
        let path = render::name(path.as_bytes());
        writeln!(io::stdout(), "{:>12} {:>12} {:>18} {path}", used.directories, used.files, used.length)?;
    }
    Ok(())
}

pub async fn describe(tree: &Tree, format: &str, paths: &[String]) -> Result<()> {
    for path in paths {
        let place = tree.find(path)?;
        let status = tree.fs.status(&tree.context(), &place).await?;
        let mut text = String::new();
        let mut letters = format.chars();
        while let Some(letter) = letters.next() {
            if letter != '%' {
                text.push(letter);
                continue;
            }
            match letters.next() {
                Some('b') => text += &status.length.to_string(),
                Some('n') => text += &render::name(place.name()),
                Some('F') => text += if status.is_directory { "directory" } else { "regular file" },
                Some('o') => text += &status.block_size.to_string(),
                Some('r') => text += &status.replication.to_string(),
                Some('u') => text += &status.owner,
                Some('g') => text += status.group(),
                Some('a') => text += &format!("{:o}", status.mode),
                Some('y') => text += &minute(status.modified_ms),
                Some('Y') => text += &status.modified_ms.to_string(),
                Some(other) => text.push(other),
                None => text.push('%'),
            }
        }
        writeln!(io::stdout(), "{text}")?;
    }
    Ok(())
}
