//! `ozone admin namespace`: shows the OM's usage statistics, with the text and the JSON fields of Apache Ozone.

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::replication::Replication;
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::open_files::{PathArg, path_parser};
use crate::address::Address;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::render::{self, Output};

/// The subcommands of `ozone admin namespace`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Count the volumes, buckets, directories and keys under a path
    Summary(Target),
    /// Show the size of a path and of its largest children
    Du {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        options: DuOptions,
    },
    /// Show the space quota of a path, and the space that counts against it
    Quota(Target),
    /// Count the keys under a path by size
    Dist(Target),
}

/// The argument of each subcommand.
#[derive(Args, Debug)]
pub struct Target {
    /// Path, such as /, /VOLUME, /VOLUME/BUCKET/DIRECTORY or an ofs:// URI
    #[arg(value_parser = path_parser())]
    path: PathArg,
}

/// The options of `ozone admin namespace du`.
#[derive(Args, Debug)]
pub struct DuOptions {
    /// Include the keys that are directly in the directory
    #[arg(short, long)]
    file: bool,
    /// Also show the sizes after replication
    #[arg(short, long)]
    replica: bool,
    /// Omit the totals
    #[arg(short, long)]
    no_header: bool,
    /// Maximum number of children to list
    #[arg(short, long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    length: u32,
    /// List all children that contain keys
    #[arg(short, long, conflicts_with = "length")]
    all: bool,
    /// List only children whose full path starts with this prefix
    #[arg(short, long)]
    prefix: Option<String>,
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let (Self::Summary(target) | Self::Du { target, .. } | Self::Quota(target) | Self::Dist(target)) = &self;
        cluster.run(Manager::Om, target.path.authority(cluster)?.as_deref(), async |connection| {
            let entity = Entity::find(&connection, &target.path.address).await?;
            let (json, text) = match &self {
                Self::Summary(_) => entity.summary().await?,
                Self::Du { options, .. } => entity.du(options).await?,
                _ if entity.kind == Kind::Key => bail!("`{}` is a key; use `summary` or `du`", entity.path),
                Self::Quota(_) => entity.quota().await?,
                Self::Dist(_) => distribution(&entity.usage.sizes),
            };
            Ok(output.show(&json, || format!("\n{text}\n"))?)
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
enum Kind {
    Root,
    Volume,
    Bucket,
    Directory,
    Key,
}

/// The part of the namespace that a path names.
struct Entity<'a> {
    connection: &'a Connection,
    kind: Kind,
    path: String,
    scope: om::GetUsage,
    usage: om::Usage,
}

/// A row of `du`, which is also its JSON output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Child {
    path: String,
    size: u64,
    size_with_replica: u64,
    is_key: bool,
}

impl<'a> Entity<'a> {
    async fn find(connection: &'a Connection, address: &Address) -> Result<Self> {
        let volume = address.volume.as_ref().map(ToString::to_string).unwrap_or_default();
        let bucket = address.bucket.as_ref().map(ToString::to_string).unwrap_or_default();
        let key = address.key.as_ref().map(|key| key.to_shared()).unwrap_or_default();
        let path = format!("/{}", format!("{volume}/{bucket}/{}", String::from_utf8_lossy(&key)).trim_end_matches('/'));
        let kind = match (&address.volume, &address.bucket, &address.key) {
            (None, ..) => Kind::Root,
            (_, None, _) => Kind::Volume,
            (_, _, None) => Kind::Bucket,
            _ => Kind::Directory,
        };
        let scope = om::GetUsage { volume, bucket, prefix: key.clone(), ..Default::default() };
        let mut entity = Self { connection, kind, path, scope, usage: om::Usage::default() };
        let mut not_found = None;
        if kind == Kind::Directory {
            let may_be_key = !key.ends_with(b"/");
            if may_be_key {
                entity.scope.prefix = [&key[..], b"/"].concat().into();
            }
            let request = om::LookupKey { bucket: entity.bucket(), key, ..Default::default() };
            match connection.client.lookup_key(&connection.context(), request).await.map(|found| found.info) {
                Ok(Some(info)) if may_be_key && !info.is_directory => {
                    entity.usage.totals = Some(key_totals(&info)?);
                    return Ok(Self { kind: Kind::Key, ..entity });
                }
                Ok(_) => {}
                Err(error @ Error { code: ErrorCode::KeyNotFound, .. }) => not_found = Some(error),
                Err(error) => return Err(error.into()),
            }
        }
        entity.usage = entity.fetch(entity.scope.clone()).await?;
        match not_found {
            // In a flat bucket, the OM has statistics for any prefix.
            Some(error) if entity.is_empty() && entity.directory().await?.is_none() => Err(error.into()),
            _ => Ok(entity),
        }
    }

    fn is_empty(&self) -> bool {
        self.totals().keys == 0 && self.usage.pending_keys == 0
    }

    fn totals(&self) -> om::UsageTotals {
        self.usage.totals.unwrap_or_default()
    }

    fn bucket(&self) -> Option<om::BucketAddress> {
        Some(om::BucketAddress { volume: self.scope.volume.clone(), bucket: self.scope.bucket.clone() })
    }

    async fn fetch(&self, scope: om::GetUsage) -> Result<om::Usage> {
        let usage = self.connection.client.usage(&self.connection.context(), scope).await?;
        if usage.is_partial || usage.pending_keys > 0 {
            static WARNING: std::sync::Once = std::sync::Once::new();
            WARNING
                .call_once(|| print_stderr("warning: figures may be too low, because the OM has not counted all keys, or you may not list them all"));
        }
        Ok(usage)
    }

    async fn bucket_info(&self) -> Result<om::BucketInfo> {
        let request = om::InfoBucket { address: self.bucket() };
        Ok(self.connection.client.info_bucket(&self.connection.context(), request).await?)
    }

    /// Returns the counters of the directory, or `None` if it is a prefix in a flat bucket.
    async fn directory(&self) -> Result<Option<om::ContentSummary>> {
        if self.bucket_info().await?.layout == "OBJECT_STORE" {
            return Ok(None);
        }
        let request = om::GetContentSummary { bucket: self.bucket(), path: self.scope.prefix.clone() };
        Ok(Some(self.connection.client.content_summary(&self.connection.context(), request).await?))
    }

    /// Returns the names of all volumes for the root, and otherwise the entity's own.
    async fn volumes(&self) -> Result<Vec<String>> {
        if self.kind != Kind::Root {
            return Ok(vec![self.scope.volume.clone()]);
        }
        let mut names = Vec::new();
        loop {
            let start_after = names.last().cloned().unwrap_or_default();
            let request = om::ListVolumes { start_after, limit: LIST_LIMIT_MAX, ..Default::default() };
            let page = self.connection.client.list_volumes(&self.connection.context(), request).await?;
            names.extend(page.volumes.into_iter().map(|volume| volume.name));
            if !page.truncated {
                return Ok(names);
            }
        }
    }

    async fn buckets(&self, volume: &str) -> Result<Vec<om::BucketInfo>> {
        let mut buckets = Vec::new();
        loop {
            let volume = volume.to_owned();
            let start_after = buckets.last().map(bucket_name).unwrap_or_default();
            let request = om::ListBuckets { volume, start_after, limit: LIST_LIMIT_MAX, ..Default::default() };
            let page = self.connection.client.list_buckets(&self.connection.context(), request).await?;
            buckets.extend(page.buckets);
            if !page.truncated {
                return Ok(buckets);
            }
        }
    }

    async fn summary(&self) -> Result<(Value, String)> {
        let (volumes, buckets, directories) = match self.kind {
            Kind::Root | Kind::Volume => {
                let volumes = self.volumes().await?;
                let mut buckets = 0;
                let mut directories = 0;
                for volume in &volumes {
                    for bucket in self.buckets(volume).await? {
                        buckets += 1;
                        directories += bucket.directory_count;
                    }
                }
                ((self.kind == Kind::Root).then_some(volumes.len() as u64), Some(buckets), Some(directories))
            }
            Kind::Bucket => (None, None, Some(self.bucket_info().await?.directory_count)),
            // The OM's count includes the directory itself.
            Kind::Directory => (None, None, self.directory().await?.map(|own| own.directories.saturating_sub(1))),
            Kind::Key => (None, None, None),
        };
        let mut counts = Map::new();
        let mut text = format!("Entity Type : {}\n", json!(self.kind));
        for (field, label, count) in [
            ("numVolume", "Volumes", volumes),
            ("numBucket", "Buckets", buckets),
            ("numDir", "Directories", directories),
            ("numKey", "Keys", Some(self.totals().keys)),
        ] {
            let Some(count) = count else { continue };
            counts.insert(field.into(), count.into());
            text += &format!("{label} : {count}\n");
        }
        Ok((json!({ "path": self.path, "type": self.kind, "countStats": counts }), text))
    }

    async fn quota(&self) -> Result<(Value, String)> {
        let unlimited = (0, self.totals().replicated_bytes + self.usage.retained_bytes);
        let (quota, used) = match self.kind {
            Kind::Volume => {
                let request = om::InfoVolume { volume: self.scope.volume.clone() };
                let info = self.connection.client.info_volume(&self.connection.context(), request).await?;
                (info.quota_bytes, info.used_bytes)
            }
            Kind::Bucket => self.bucket_info().await.map(|info| (info.quota_bytes, info.used_replicated_bytes))?,
            Kind::Directory => self.directory().await?.map_or(unlimited, |own| (own.quota_bytes, own.space_consumed)),
            Kind::Root | Kind::Key => unlimited,
        };
        let (number, allowed, remaining) = match quota {
            0 => (json!(-1), "Quota not set".to_owned(), "Unknown".to_owned()),
            _ => (json!(quota), size(quota), size(quota.saturating_sub(used))),
        };
        let text = format!("Quota\n  Allowed : {allowed}\n  Used : {}\n  Remaining : {remaining}\n", size(used));
        Ok((json!({ "allowed": number, "used": used }), text))
    }

    fn child(&self, name: &[u8], totals: om::UsageTotals, is_key: bool) -> Child {
        let name = String::from_utf8_lossy(name.strip_suffix(b"/").unwrap_or(name));
        let path = format!("{}/{name}", self.path.trim_end_matches('/'));
        Child { path, size: totals.bytes, size_with_replica: totals.replicated_bytes, is_key }
    }

    /// Returns the children that `options` select, and the size of the keys directly in a directory if it is known.
    async fn children(&self, options: &DuOptions) -> Result<(Vec<Child>, Option<u64>)> {
        if self.kind == Kind::Key {
            return Ok((Vec::new(), None));
        }
        let ranked = self.fetch(om::GetUsage { children: LIST_LIMIT_MAX, ..self.scope.clone() }).await?;
        let to_child = |child: &om::UsageChild| self.child(&child.name, child.totals.unwrap_or_default(), false);
        let mut children: Vec<Child> = ranked.children.iter().map(to_child).collect();
        let in_bucket = !self.scope.bucket.is_empty();
        let direct = ranked.totals.unwrap_or_default().bytes.saturating_sub(children.iter().map(|one| one.size).sum());
        options.select(&mut children);
        // The OM ranks only the largest children. If those are not enough, each child needs its own query.
        let query_each =
            ranked.has_more_children && (children.len() < options.limit() || ranked.is_ranking_approximate);
        if query_each {
            children.clear();
        }
        let mut next = (query_each || (options.file && in_bucket)).then(bytes::Bytes::new);
        while let Some(start_after) = next.take() {
            let mut scopes = Vec::new();
            let own = || self.scope.clone();
            let relative = |path: &[u8]| path.strip_prefix(&self.scope.prefix[..]).unwrap_or(path).to_vec();
            if self.kind == Kind::Root {
                for volume in self.volumes().await? {
                    scopes.push((volume.clone().into_bytes(), om::GetUsage { volume, ..own() }));
                }
            } else if self.kind == Kind::Volume {
                let buckets = self.buckets(&self.scope.volume).await?;
                for bucket in buckets.iter().filter(|bucket| bucket.key_count > 0).map(bucket_name) {
                    scopes.push((bucket.clone().into_bytes(), om::GetUsage { bucket, ..own() }));
                }
            } else {
                let bucket = self.bucket();
                let prefix = own().prefix;
                let limit = LIST_LIMIT_MAX;
                let request = om::ListKeys {
                    bucket,
                    prefix,
                    delimiter: "/".into(),
                    start_after,
                    limit,
                    brief: false,
                    only_way: false,
                };
                let page = self.connection.client.list_keys(&self.connection.context(), request).await?;
                for key in page.keys.iter().filter(|key| options.file && !key.key.ends_with(b"/")) {
                    children.push(self.child(&relative(&key.key), key_totals(key)?, true));
                }
                for prefix in page.common_prefixes.into_iter().filter(|_| query_each) {
                    scopes.push((relative(&prefix), om::GetUsage { prefix, ..own() }));
                }
                next = page.truncated.then_some(page.last);
            }
            for (name, scope) in scopes {
                let totals = self.fetch(scope).await?.totals.filter(|totals| totals.keys > 0);
                children.extend(totals.map(|totals| self.child(&name, totals, false)));
            }
            if !options.all || next.is_none() {
                options.select(&mut children);
            }
        }
        Ok((children, (in_bucket && !ranked.has_more_children).then_some(direct)))
    }

    async fn du(&self, options: &DuOptions) -> Result<(Value, String)> {
        let (children, direct) = self.children(options).await?;
        let totals = self.totals();
        let mut text = String::new();
        if !options.no_header {
            text = format!("Path : {}\nTotal Size : {}\n", render::name(self.path.as_bytes()), size(totals.bytes));
            text.extend(options.replica.then(|| format!("Total Disk Usage : {}\n", size(totals.replicated_bytes))));
            text.extend(
                direct.filter(|_| !options.file).map(|bytes| format!("Size of Direct Keys : {}\n", size(bytes))),
            );
            text.push('\n');
        }
        let row = |size: &str, replicated: &str, path: &str| match options.replica {
            true => format!("  {size:9} {replicated:14} {path}\n"),
            false => format!("  {size:9} {path}\n"),
        };
        text += &format!("DU\n{}", row("Size", "Disk Usage", "Path Name"));
        for child in &children {
            text += &row(&size(child.size), &size(child.size_with_replica), &render::name(child.label().as_bytes()));
        }
        let json = json!({
            "path": self.path,
            "size": totals.bytes,
            "sizeWithReplica": totals.replicated_bytes,
            "sizeDirectKey": direct,
            "subPaths": children,
        });
        Ok((json, text))
    }
}

impl Child {
    fn label(&self) -> String {
        format!("{}{}", self.path, if self.is_key { "" } else { "/" })
    }
}

impl DuOptions {
    fn limit(&self) -> usize {
        if self.all { usize::MAX } else { self.length as usize }
    }

    /// Keeps the largest children that match, in descending order.
    fn select(&self, children: &mut Vec<Child>) {
        children.retain(|child| self.prefix.as_ref().is_none_or(|prefix| child.label().starts_with(prefix)));
        children.sort_by_key(|child| std::cmp::Reverse(child.size));
        children.truncate(self.limit());
    }
}

fn bucket_name(info: &om::BucketInfo) -> String {
    info.address.clone().unwrap_or_default().bucket
}

fn key_totals(key: &om::KeyInfo) -> Result<om::UsageTotals> {
    let replicated_bytes = key.replication.parse::<Replication>()?.stored(key.length);
    Ok(om::UsageTotals { keys: 1, bytes: key.length, replicated_bytes })
}

fn distribution(classes: &[om::SizeClass]) -> (Value, String) {
    let total: u64 = classes.iter().map(|class| class.keys).sum();
    let mut text = "File Size Distribution\n".to_owned();
    for (index, class) in classes.iter().enumerate().filter(|(_, class)| class.keys > 0) {
        let end = classes.get(index + 1).map_or_else(|| "more".to_owned(), |next| size(next.min_bytes));
        let share = class.keys as f64 * 100.0 / total as f64;
        text += &format!("  {} -- {end} - {share:.1}% ({})\n", size(class.min_bytes), class.keys);
    }
    (classes.iter().map(|class| json!({ "minSize": class.min_bytes, "count": class.keys })).collect(), text)
}

/// Formats a size, rounded down to a whole binary unit.
fn size(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1024);
    format!("{} {}", bytes >> (10 * power), ["bytes", "KB", "MB", "GB", "TB", "PB", "EB"][power as usize])
}
