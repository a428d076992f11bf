//! `ozone site status`, and the waits and output of the other commands.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use clap::Args;
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::site::LEFTOVERS;
use ozone_common::ErrorCode;
use ozone_common::telemetry::print_stderr;
use ozone_console::status::{SiteStatus, count, duration};
use serde_json::json;

use crate::connect::Connection;
use crate::render::{self, Column, Output};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

// The arguments of `ozone site status`.
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// BUCKET in the volume s3v, or /VOLUME/BUCKET [default: all]
    #[arg(value_parser = super::parse_bucket)]
    bucket: Option<om::BucketAddress>,
    /// List the bucket's keys that are pending, have failed, or have changes that only this site keeps
    #[arg(long, requires = "bucket")]
    keys: bool,
    /// First wait until each primary is current; a mirror sends only on its schedule
    #[arg(long)]
    wait: bool,
}

impl StatusArgs {
    pub async fn run(self, connection: &Connection, output: Output) -> Result<()> {
        let is_named = self.bucket.is_some();
        let is_failing =
            |site: &om::BucketSite| !site.error.is_empty() && site.role.is_some_and(|it| !it.is_read_only());
        let is_busy = |site: &om::BucketSite| self.wait && (site.is_behind || is_failing(site));
        let sites = wait(connection, self.bucket.as_slice(), is_busy).await?;
        if self.keys { list_keys(connection, self.bucket, output).await } else { show(output, &sites) }?;
        if !is_named {
            report_leftovers(connection).await?;
        }
        let is_stuck = |role: om::SiteRole| role.is_fenced() || is_named && !role.sends() && !role.receives();
        match sites.iter().find(|site| self.wait && site.role.is_some_and(is_stuck)).map(SiteStatus::from) {
            Some(site) => bail!("{} cannot become current, because it is fenced or has no rule", site.bucket),
            None => Ok(()),
        }
    }
}

async fn report_leftovers(connection: &Connection) -> Result<()> {
    match connection.client.info_volume(&connection.context(), om::InfoVolume { volume: LEFTOVERS.to_owned() }).await {
        Ok(volume) if volume.owner.is_empty() && volume.bucket_count != 0 => {
            let buckets = count(volume.bucket_count, "deleted bucket");
            print_stderr(format_args!("note: /{LEFTOVERS} keeps the data of {buckets}, until you delete that"));
        }
        // An operator who is no admin may not read the volume.
        Err(error) if !matches!(error.code, ErrorCode::VolumeNotFound | ErrorCode::PermissionDenied) => {
            return Err(error.into());
        }
        _ => {}
    }
    Ok(())
}

async fn list_keys(connection: &Connection, bucket: Option<om::BucketAddress>, output: Output) -> Result<()> {
    let mut out = std::io::stdout();
    let mut list = output.json_list();
    let mut keys_after = Some(Bytes::new());
    if output.json {
        list.begin(&mut out)?;
    }
    while keys_after.is_some() {
        let request = om::GetSiteStatus { bucket: bucket.clone(), keys_after: keys_after.take() };
        let page = connection.client.get_site_status(&connection.context(), request).await?;
        for om::UnsentKey { key, state, reason, versions } in page.buckets.into_iter().flat_map(|site| site.keys) {
            if output.json {
                let (name, hex) = render::json_name(&key);
                let item =
                    json!({ "key": name, "keyHex": hex, "state": state, "reason": reason, "versions": versions });
                list.item(&mut out, &item)?;
            } else {
                let name = render::name(&key);
                let reason = render::name(reason.as_bytes());
                writeln!(out, "{state}\t{name}\t{}\t{reason}", versions.join(","))?;
            }
            keys_after = Some(key);
        }
    }
    Ok(if output.json { list.end(&mut out) } else { Ok(()) }?)
}

/// Returns the status of these buckets, or of all if none is given.
pub async fn fetch(connection: &Connection, buckets: &[om::BucketAddress]) -> Result<Vec<om::BucketSite>> {
    fetch_each(connection, buckets, false).await
}

/// Like [`fetch`], for buckets that a command has changed. A demoted cluster may have followed their deletion since.
pub async fn fetch_changed(connection: &Connection, buckets: &[om::BucketAddress]) -> Result<Vec<om::BucketSite>> {
    fetch_each(connection, buckets, buckets.iter().any(om::BucketAddress::is_cluster)).await
}

async fn fetch_each(
    connection: &Connection,
    buckets: &[om::BucketAddress],
    skips_deleted: bool,
) -> Result<Vec<om::BucketSite>> {
    let mut sites = Vec::new();
    for bucket in buckets.iter().cloned().map(Some).chain(buckets.is_empty().then_some(None)) {
        let request = om::GetSiteStatus { bucket, keys_after: None };
        match connection.client.get_site_status(&connection.context(), request).await {
            Err(error) if error.code == ErrorCode::BucketNotFound && skips_deleted => {}
            status => sites.extend(status?.buckets),
        }
    }
    Ok(sites)
}

/// Like [`fetch_changed`], but waits until no bucket is busy, and reports each new obstacle.
pub async fn wait(
    connection: &Connection,
    buckets: &[om::BucketAddress],
    is_busy: impl Fn(&om::BucketSite) -> bool,
) -> Result<Vec<om::BucketSite>> {
    let mut reported = BTreeMap::new();
    loop {
        let sites = fetch_changed(connection, buckets).await?;
        if !sites.iter().any(&is_busy) {
            return Ok(sites);
        }
        for SiteStatus { bucket, error, .. } in sites.iter().filter(|site| is_busy(site)).map(SiteStatus::from) {
            if reported.insert(bucket.clone(), error.clone()).as_ref() != Some(&error) {
                let cause = error.map(|error| format!(": {}", render::name(error.as_bytes())));
                print_stderr(format_args!("waiting for {bucket}{}", cause.unwrap_or_default()));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub fn show(output: Output, sites: &[om::BucketSite]) -> Result<()> {
    let sites: Vec<_> = sites.iter().map(SiteStatus::from).collect();
    let row = |site: &SiteStatus| {
        let destination = site.destination.as_deref().unwrap_or("-");
        let texts = [&site.bucket, site.role, destination, site.state, &duration(site.lag_seconds)].map(str::to_owned);
        let counts = [site.pending_keys, site.failed_keys].map(|keys| keys.to_string());
        texts.into_iter().chain(counts).chain([site.complete_at.clone().unwrap_or_else(|| "-".to_owned())]).collect()
    };
    Ok(output.show(&sites, || {
        let texts = ["BUCKET", "ROLE", "DESTINATION", "STATE"].map(Column::Text);
        let numbers = ["LAG", "PENDING", "FAILED"].map(Column::Number);
        let columns: Vec<_> = texts.into_iter().chain(numbers).chain([Column::Text("COMPLETE UP TO")]).collect();
        let table = render::table(&columns, sites.iter().map(row));
        [table.trim_end().to_owned()].into_iter().chain(sites.iter().flat_map(notes)).collect::<Vec<_>>().join("\n")
    })?)
}

fn notes(site: &SiteStatus) -> Vec<String> {
    let bucket = &site.bucket;
    let mut notes = Vec::new();
    notes.extend(site.error.as_ref().map(|error| render::name(error.as_bytes())));
    notes.extend(site.mirrored_at.as_ref().map(|time| format!("the last finished round has the tree of {time}")));
    if let Some(source) = &site.source {
        let state = if site.complete_at.is_some() { "a copy" } else { "an incomplete copy" };
        notes.push(format!("{state} of {}", render::name(source.as_bytes())));
    }
    notes.extend(site.settings_note().map(|note| render::name(note.as_bytes())));
    if site.kept_keys != 0 {
        let keys = count(site.kept_keys, "key");
        notes.push(format!("only this site has changes of {keys}; see `ozone site status {bucket} --keys`"));
    }
    notes.extend(site.kept_snapshots.iter().map(|kept| {
        let to = if kept.name == "." { String::new() } else { format!(" {}", kept.name) };
        let diff = kept.base.as_ref().map(|base| format!("; see `ozone sh snapshot diff {bucket} {base}{to}`"));
        let note = match &*kept.name {
            "." => "the tree has changes that had not been sent".to_owned(),
            name if name.starts_with("unfinished-") => format!("the snapshot {name} keeps an interrupted round"),
            name if name.starts_with("intact-") => {
                format!("the snapshot {name} keeps files that the other site may have lost")
            }
            name => format!("the snapshot {name} keeps the tree that the other site has replaced"),
        };
        note + &diff.unwrap_or_default()
    }));
    if site.role == "primary" && site.destination.is_none() {
        notes.push("no other site gets its changes; see `ozone site replicate`".to_owned());
    }
    notes.into_iter().map(|note| format!("{bucket}: {note}")).collect()
}
