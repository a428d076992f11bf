//! `ozone sh key list`, which prints each page as it arrives, because a listing may not fit in memory.

use std::io::{self, Write};

use anyhow::Result;
use bytes::Bytes;
use clap::Args;
use ozone_client::fs::is_broken_link;
use ozone_client::proto::om::v1::{self as om, BucketAddress};
use ozone_common::telemetry::print_stderr;
use serde::Serialize;

use super::key::KeyJson;
use super::list::{Page, Pagination, print_truncation_notice};
use super::{bucket, with_om};
use crate::address::{self, Address};
use crate::connect::{ClusterArgs, Connection};
use crate::render::{self, Output};

// The arguments of `ozone sh key list`.
#[derive(Args, Debug)]
pub struct ListArgs {
    /// Address to list: /VOLUME/BUCKET, /VOLUME/BUCKET/.snapshot/NAME, or /VOLUME for each of its buckets
    #[arg(value_parser = address::parser())]
    bucket: Address,
    /// List only keys that start with this prefix
    #[arg(short, long, default_value = "", value_parser = address::bytes_parser())]
    prefix: Bytes,
    /// List only keys that sort after this one
    #[arg(short, long, default_value = "", value_parser = address::bytes_parser())]
    start: Bytes,
    /// Group keys by their name up to the first occurrence of this string after the prefix, such as `/`
    #[arg(short, long, default_value = "", value_parser = address::bytes_parser())]
    delimiter: Bytes,
    #[command(flatten)]
    pages: Pagination,
}

/// An entry of a listing.
enum Entry {
    Key(om::KeyInfo),
    Prefix(Bytes),
}

impl Entry {
    fn name(&self) -> &[u8] {
        match self {
            Self::Key(info) => &info.key,
            Self::Prefix(prefix) => prefix,
        }
    }
}

impl ListArgs {
    /// Runs the command.
    pub fn run(mut self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        if let Ok(volume) = self.bucket.require_volume() {
            let request = om::ListBuckets { volume: volume.to_string(), ..Default::default() };
            return with_om(cluster, &self.bucket, async |connection| {
                let fetch = async |start, limit| bucket::fetch_page(&connection, &request, start, limit).await;
                let (buckets, _) = Pagination::ALL.collect(Vec::new(), fetch).await?;
                let buckets: Vec<_> = buckets.into_iter().filter_map(|info| info.address).collect();
                if self.list(&connection, output, &buckets).await?.is_some() {
                    print_stderr(format_args!("output truncated: use --all, or list one bucket"));
                }
                Ok(())
            });
        }
        let (bucket, snapshot_prefix) = self.bucket.bucket_or_snapshot()?;
        for name in [&mut self.prefix, &mut self.start] {
            *name = [snapshot_prefix.as_bytes(), name].concat().into();
        }
        with_om(cluster, &self.bucket, async |connection| {
            print_truncation_notice(self.list(&connection, output, &[bucket]).await?.as_deref());
            Ok(())
        })
    }

    /// Lists the buckets one after another. If the limit truncates the listing, returns where it would continue.
    async fn list(
        &self,
        connection: &Connection,
        output: Output,
        buckets: &[BucketAddress],
    ) -> Result<Option<Vec<u8>>> {
        let mut index = 0;
        let fetch = async |start: Vec<u8>, limit| {
            let Some(bucket) = buckets.get(index) else { return Ok(Page { entries: Vec::new(), next: None }) };
            let request = om::ListKeys {
                bucket: Some(bucket.clone()),
                prefix: self.prefix.clone(),
                delimiter: self.delimiter.clone(),
                start_after: start.into(),
                limit,
                ..Default::default()
            };
            let page = match connection.client.list_keys(&connection.context(), request).await {
                Err(error) if self.bucket.bucket.is_none() && is_broken_link(&error) => {
                    print_stderr(format_args!("skipped {}: {error}", bucket.bucket));
                    om::KeyList::default()
                }
                page => page?,
            };
            let prefixes = page.common_prefixes.into_iter().map(Entry::Prefix);
            let entries = page.keys.into_iter().map(Entry::Key).chain(prefixes);
            let mut entries: Vec<_> = entries.map(|entry| (index, entry)).collect();
            entries.sort_by(|(_, a), (_, b)| a.name().cmp(b.name()));
            index += usize::from(!page.truncated);
            let next = if page.truncated { &page.last } else { &self.start };
            Ok(Page { entries, next: (index < buckets.len()).then(|| next.to_vec()) })
        };
        let mut out = io::BufWriter::new(io::stdout());
        let mut json = output.json_list();
        let mut has_started = false;
        let print = |entries: Vec<(usize, Entry)>| {
            // Print nothing before the first response, so that an error leaves stdout empty.
            match (has_started, output.json) {
                (true, _) => {}
                (false, true) => json.begin(&mut out)?,
                (false, false) => writeln!(out, "{:>10}  {:<24}  KEY", "SIZE", "MODIFIED")?,
            }
            has_started = true;
            for (index, entry) in &entries {
                match entry {
                    _ if !output.json => writeln!(out, "{}", self.line(&buckets[*index], entry))?,
                    Entry::Key(info) => json.item(&mut out, &KeyJson::new(&buckets[*index], info))?,
                    Entry::Prefix(prefix) => json.item(&mut out, &PrefixJson::new(prefix))?,
                }
            }
            Ok(out.flush()?)
        };
        let next = self.pages.for_each_page(self.start.to_vec(), fetch, print).await?;
        if output.json {
            json.end(&mut out)?;
        }
        out.flush()?;
        Ok(next)
    }

    fn line(&self, bucket: &BucketAddress, entry: &Entry) -> String {
        let (size, time) = match entry {
            Entry::Key(info) => (render::bytes(info.length), render::time(info.modified_ms)),
            Entry::Prefix(_) => ("PREFIX".to_owned(), String::new()),
        };
        let parent = if self.bucket.bucket.is_none() { format!("{}/", bucket.bucket) } else { String::new() };
        format!("{size:>10}  {time:<24}  {parent}{}", render::name(entry.name()))
    }
}

/// The JSON output for a common prefix in a listing.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PrefixJson<'a> {
    prefix: std::borrow::Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix_hex: Option<String>,
}

impl<'a> PrefixJson<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        let (prefix, prefix_hex) = render::json_name(bytes);
        Self { prefix, prefix_hex }
    }
}
