//! `ozone site verify`.

use std::process::ExitCode;

use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Args;
use ozone_client::proto::om::v1 as om;
use ozone_common::telemetry::print_stderr;
use ozone_console::status::SiteStatus;
use serde::Serialize;

use super::Selection;
use super::status::fetch;
use crate::connect::Connection;
use crate::exit;
use crate::render::{self, Output};

/// LIMIT: differences of a bucket in the JSON result. All are counted, and printed to standard error.
const LISTED_MAX: usize = 1000;

// The arguments of `ozone site verify`.
#[derive(Args, Debug)]
pub struct VerifyArgs {
    #[command(flatten)]
    selection: Selection,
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
        other => other,
    }
}

async fn verify(connection: &Connection, site: &om::BucketSite) -> Result<Verified> {
    let mut result = Verified { bucket: SiteStatus::from(site).bucket, ..Verified::default() };
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let request = om::VerifySite { bucket: site.bucket.clone(), after };
        let page = connection.client.verify_site(&connection.context(), request).await?;
        result.equal_keys += page.equal_keys;
        result.pending_keys += page.pending_keys;
        for om::KeyDifference { key, kind } in page.differences {
            print_stderr(format_args!("{}/{}: {}", result.bucket, render::name(&key), explain(&kind)));
            result.different_keys += 1;
            if result.differences.len() < LISTED_MAX {
                let (name, key_hex) = render::json_name(&key);
                result.differences.push(Difference { key: name.into(), key_hex, kind });
            }
        }
        next = Some(page.next).filter(|next| !next.is_empty());
    }
    Ok(result)
}

impl VerifyArgs {
    pub async fn run(self, connection: &Connection, output: Output) -> Result<ExitCode> {
        let mut sites = fetch(connection, &self.selection.buckets).await?;
        sites.retain(|site| !self.selection.all || site.role.is_some_and(|role| role.sends()));
        ensure!(!sites.is_empty(), "--all selects no bucket; run this on the primary");
        let mut results = Vec::new();
        for site in &sites {
            match verify(connection, site).await {
                Ok(result) => results.push(result),
                Err(error) if sites.len() == 1 => return Err(error),
                Err(error) => print_stderr(format_args!("left out {}: {error}", SiteStatus::from(site).bucket)),
            }
        }
        let line = |Verified { bucket, equal_keys, pending_keys, different_keys, .. }: &Verified| {
            format!("{bucket}: {equal_keys} equal, {different_keys} different, {pending_keys} being sent")
        };
        output.show(&results, || results.iter().map(line).collect::<Vec<_>>().join("\n"))?;
        Ok(match results.len() == sites.len() {
            true => exit::after_check(results.iter().all(|result| result.different_keys == 0)),
            false => ExitCode::FAILURE,
        })
    }
}
