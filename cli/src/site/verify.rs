//! `ozone site verify`.

use std::process::ExitCode;

use anyhow::Result;
use bytes::Bytes;
use clap::Args;
use futures::{StreamExt, stream};
use ozone_client::proto::om::v1 as om;
use ozone_common::telemetry::print_stderr;
use ozone_console::status::SiteStatus;
use serde::Serialize;

use super::Selection;
use super::content::{self, Outcome};
use super::switch::{Choice, Chosen};
use crate::connect::Connection;
use crate::exit;
use crate::render::{self, Output};

/// LIMIT: differences of a bucket in the JSON result. All are counted, and printed to standard error.
const LISTED_MAX: usize = 1000;
/// LIMIT: objects whose data is compared at once.
const OBJECTS_MAX: usize = 8;

// The arguments of `ozone site verify`.
#[derive(Args, Debug)]
pub struct VerifyArgs {
    #[command(flatten)]
    selection: Selection,
    /// Also read all data on both sites, and compare its hashes
    #[arg(long)]
    content: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Difference {
    key: String,
    key_hex: Option<String>,
    kind: String,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Verified {
    bucket: String,
    equal_keys: u64,
    pending_keys: u64,
    different_keys: u64,
    differences: Vec<Difference>,
}

fn explain(kind: &str) -> &str {
    match kind {
        "missing" => "the other site lacks it",
        "extra" => "only the other site has it",
        "current" => "the other site has another current version",
        "versions" => "the other site has other older versions",
        "metadata" => "the other site has other tags, locks or permissions",
        "data" => "the other site has other data",
        "unreadable" => "this site cannot read it",
        "unreadable-copy" => "the other site cannot read it",
        other => other,
    }
}

impl Verified {
    fn add_difference(&mut self, key: &[u8], kind: &str, cause: &str) {
        let cause = if cause.is_empty() { String::new() } else { format!(": {}", render::name(cause.as_bytes())) };
        print_stderr(format_args!("{}/{}: {}{cause}", self.bucket, render::name(key), explain(kind)));
        self.different_keys += 1;
        if self.differences.len() < LISTED_MAX {
            let (name, key_hex) = render::json_name(key);
            self.differences.push(Difference { key: name.into(), key_hex, kind: kind.to_owned() });
        }
    }
}

async fn verify(connection: &Connection, site: &om::BucketSite, lists_objects: bool) -> Result<Verified> {
    let mut result = Verified { bucket: SiteStatus::from(site).bucket, ..Verified::default() };
    let bucket = &site.bucket.clone().unwrap_or_default();
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let request = om::VerifySite { bucket: site.bucket.clone(), after, lists_objects, ..Default::default() };
        let page = connection.client.verify_site(&connection.context(), request).await?;
        result.equal_keys += page.equal_keys;
        result.pending_keys += page.pending_keys;
        page.differences.iter().for_each(|difference| result.add_difference(&difference.key, &difference.kind, ""));
        let compare = async |object: om::SiteObject| (content::compare(connection, bucket, &object).await, object.key);
        let mut outcomes = stream::iter(page.objects).map(compare).buffered(OBJECTS_MAX);
        let mut counted = None;
        while let Some((outcome, key)) = outcomes.next().await {
            match outcome? {
                Outcome::Equal => continue,
                // The versions of a key follow each other, and the key counts once.
                _ if counted.as_ref() == Some(&key) => continue,
                Outcome::Gone => result.pending_keys += 1,
                Outcome::Different(kind, cause) => result.add_difference(&key, kind, &cause),
            }
            result.equal_keys -= 1;
            counted = Some(key);
        }
        next = Some(page.next).filter(|next| !next.is_empty());
    }
    Ok(result)
}

impl VerifyArgs {
    pub async fn run(self, connection: &Connection, output: Output) -> Result<ExitCode> {
        let choose = async |site: &om::BucketSite| {
            let sends = site.role.is_some_and(|role| role.sends()) && !super::is_cluster(site);
            Ok(if sends { Choice::Take } else { Choice::Skip })
        };
        let Chosen { sites, is_complete } = self.selection.choose(connection, choose).await?;
        let mut results = Vec::new();
        for site in &sites {
            match verify(connection, site, self.content).await {
                Ok(result) => results.push(result),
                Err(error) if sites.len() == 1 => return Err(error),
                Err(error) => print_stderr(format_args!("left out {}: {error}", SiteStatus::from(site).bucket)),
            }
        }
        let line = |Verified { bucket, equal_keys, pending_keys, different_keys, .. }: &Verified| {
            format!("{bucket}: {equal_keys} equal, {different_keys} different, {pending_keys} being sent")
        };
        output.show(&results, || results.iter().map(line).collect::<Vec<_>>().join("\n"))?;
        Ok(match is_complete && results.len() == sites.len() {
            true => exit::after_check(results.iter().all(|result| result.different_keys == 0)),
            false => ExitCode::FAILURE,
        })
    }
}
