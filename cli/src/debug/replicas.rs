//! `ozone debug replicas verify`: reads every replica or shard of keys and verifies the checksums.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use bytes::Bytes;
use clap::{Args, Subcommand};
use futures::{StreamExt, stream};
use ozone_client::proto::common::v1::{LocatedBlock, NodeAddress};
use ozone_client::proto::om::v1 as om;
use ozone_common::id::{DatanodeId, LOCAL_BITS, LOCAL_MAX};
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;

use crate::address::{self, Address};
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::exit;
use crate::render::{self, JsonList, Output};

/// LIMIT: keys that are read at the same time.
const CONCURRENT_KEYS: usize = 8;

/// The subcommands of `ozone debug replicas`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Read every replica or shard of a key, bucket or volume, and verify the checksums
    ///
    /// Includes the noncurrent versions in a bucket or volume, but not its snapshots. Exits with code 5 if a replica is
    /// corrupt or unreadable.
    Verify(Verify),
}

/// The arguments of `ozone debug replicas verify`.
#[derive(Args, Debug)]
pub struct Verify {
    /// Address of a volume, a bucket, a snapshot (/VOLUME/BUCKET/.snapshot/NAME) or a key
    #[arg(value_name = "ADDRESS", value_parser = address::parser())]
    address: Address,
    /// Also show the replicas that pass
    #[arg(long)]
    all_results: bool,
    /// Ignored, because checksums are always verified; accepted for compatibility with Apache Ozone
    #[arg(long, hide = true)]
    checksums: bool,
    /// Ignored, because a missing block always fails; accepted for compatibility with Apache Ozone
    #[arg(long, hide = true)]
    block_existence: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyResult {
    volume_name: String,
    bucket_name: String,
    name: String,
    version_id: Option<String>,
    pass: bool,
    /// The error, if the key's blocks could not be located.
    error: Option<String>,
    replicas: Vec<ReplicaResult>,
}

#[derive(Serialize)]
struct ReplicaResult {
    #[serde(rename = "containerID")]
    container: u64,
    #[serde(rename = "localID")]
    local: u64,
    datanode: String,
    address: String,
    pass: bool,
    error: Option<String>,
}

impl ReplicaResult {
    fn new(located: &LocatedBlock, node: &NodeAddress, result: Result<(), Error>) -> Self {
        let id = located.block.unwrap_or_default().id;
        Self {
            container: id >> LOCAL_BITS,
            local: id & u64::from(LOCAL_MAX),
            datanode: DatanodeId::from_slice(&node.datanode).map(|id| id.to_string()).unwrap_or_default(),
            address: format!("{}:{}", node.host, node.data_port),
            pass: result.is_ok(),
            error: result.err().map(|error| error.message),
        }
    }
}

impl Command {
    /// Runs the command.
    pub fn run(self, output: Output) -> Result<ExitCode> {
        let Self::Verify(Verify { address, all_results, cluster, checksums: _, block_existence: _ }) = self;
        if address.bucket.is_none() {
            address.require_volume()?;
        }
        cluster.run(Manager::Om, address.om.as_deref(), async |connection| {
            let mut report = Report { output, all_results, list: None, keys: 0, failed_keys: 0, replicas: 0 };
            if address.bucket.is_none() {
                verify_volume(&connection, address.require_volume()?.as_str(), &mut report).await?;
            } else if let Ok((bucket, prefix)) = address.bucket_or_snapshot() {
                verify_bucket(&connection, &bucket, prefix.into(), &mut report).await?;
            } else {
                let (bucket, key) = address.require_key()?;
                report.add(verify_key(&connection, &bucket, key.to_shared(), String::new()).await?)?;
            }
            report.finish()
        })
    }
}

/// Prints the results as they arrive.
struct Report {
    output: Output,
    all_results: bool,
    /// The JSON array of keys, once it has begun.
    list: Option<JsonList>,
    keys: u64,
    failed_keys: u64,
    replicas: u64,
}

impl Report {
    fn list(&mut self) -> io::Result<&mut JsonList> {
        if self.list.is_none() {
            write!(io::stdout(), "{{\"keys\": ")?;
            self.list.insert(self.output.json_list()).begin(&mut io::stdout())?;
        }
        Ok(self.list.get_or_insert(self.output.json_list()))
    }

    fn add(&mut self, mut key: KeyResult) -> Result<()> {
        self.keys += 1;
        self.failed_keys += u64::from(!key.pass);
        self.replicas += key.replicas.len() as u64;
        if key.pass && !self.all_results {
            return Ok(());
        }
        key.replicas.retain(|replica| self.all_results || !replica.pass);
        if self.output.json {
            return Ok(self.list()?.item(&mut io::stdout(), &key)?);
        }
        let verdict = |pass: bool| if pass { "PASS" } else { "FAIL" };
        let detail = |label: &str, text: &Option<String>| text.as_ref().map(|text| format!("{label}{text}"));
        let line = |text: String| self.output.line(render::name(text.as_bytes()));
        let suffix: String =
            [detail(" version ", &key.version_id), detail(": ", &key.error)].into_iter().flatten().collect();
        line(format!("{} /{}/{}/{}{suffix}", verdict(key.pass), key.volume_name, key.bucket_name, key.name))?;
        for ReplicaResult { container, local, address, pass, error, .. } in &key.replicas {
            let error = detail(": ", error).unwrap_or_default();
            line(format!("  {} block {container}/{local} on {address}{error}", verdict(*pass)))?;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<ExitCode> {
        let keys = self.keys;
        let failed = self.failed_keys;
        let replicas = self.replicas;
        let pass = self.failed_keys == 0;
        if self.output.json {
            self.list()?.end(&mut io::stdout())?;
            writeln!(
                io::stdout(),
                r#", "keyCount": {keys}, "replicaCount": {replicas}, "failedKeyCount": {failed}, "pass": {pass}}}"#
            )?;
        }
        self.output.line(format_args!("{keys} keys with {replicas} block replicas verified, {failed} keys failed"))?;
        Ok(exit::after_check(pass))
    }
}

async fn verify_volume(connection: &Connection, volume: &str, report: &mut Report) -> Result<()> {
    let mut request = om::ListBuckets { volume: volume.to_owned(), limit: LIST_LIMIT_MAX, ..Default::default() };
    loop {
        let page = connection.client.list_buckets(&connection.context(), request.clone()).await?;
        for info in page.buckets {
            let bucket = info.address.unwrap_or_default();
            // A link has no keys of its own.
            if info.source.is_none() {
                verify_bucket(connection, &bucket, Bytes::new(), report).await?;
            }
            request.start_after = bucket.bucket;
        }
        if !page.truncated {
            return Ok(());
        }
    }
}

async fn verify_bucket(
    connection: &Connection,
    bucket: &om::BucketAddress,
    prefix: Bytes,
    report: &mut Report,
) -> Result<()> {
    let client = &connection.client;
    let address = Some(bucket.clone());
    let info = client.info_bucket(&connection.context(), om::InfoBucket { address: address.clone() }).await?;
    let has_versions = prefix.is_empty() && info.versioning != 0;
    let mut keys = om::ListKeys { bucket: address.clone(), prefix, limit: LIST_LIMIT_MAX, ..Default::default() };
    let mut versions = om::ListVersions { bucket: address, limit: LIST_LIMIT_MAX, ..Default::default() };
    loop {
        let (listed, is_truncated): (Vec<om::KeyInfo>, bool) = if has_versions {
            let page = client.list_versions(&connection.context(), versions.clone()).await?;
            versions.key_marker = page.last_key;
            versions.version_marker = page.last_version;
            (page.versions.into_iter().filter_map(|version| version.info).collect(), page.truncated)
        } else {
            let page = client.list_keys(&connection.context(), keys.clone()).await?;
            keys.start_after = page.last;
            (page.keys, page.truncated)
        };
        let with_data = listed.into_iter().filter(|info| !info.is_directory && !info.delete_marker);
        let version = |info: &om::KeyInfo| if has_versions { info.version.clone() } else { String::new() };
        let checks = with_data.map(|info| verify_key(connection, bucket, info.key.clone(), version(&info)));
        let mut results = stream::iter(checks).buffered(CONCURRENT_KEYS);
        while let Some(result) = results.next().await {
            match result {
                // The key was deleted or replaced after it was listed.
                Err(error) if is_outdated(&error) => {}
                result => report.add(result?)?,
            }
        }
        if !is_truncated {
            return Ok(());
        }
    }
}

fn is_outdated(error: &Error) -> bool {
    matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::VersionNotFound | ErrorCode::KeyChanged)
}

async fn verify_key(
    connection: &Connection,
    bucket: &om::BucketAddress,
    key: Bytes,
    version: String,
) -> Result<KeyResult, Error> {
    let mut result = KeyResult {
        volume_name: bucket.volume.clone(),
        bucket_name: bucket.bucket.clone(),
        name: String::from_utf8_lossy(&key).into_owned(),
        version_id: Some(version.clone()).filter(|version| !version.is_empty()),
        pass: false,
        error: None,
        replicas: Vec::new(),
    };
    let bucket = Some(bucket.clone());
    let lookup = om::LookupKey { bucket, key, version, want_data: true, omit_keys: true, ..Default::default() };
    match verify_blocks(connection, lookup, &mut result.replicas).await {
        Ok(()) => result.pass = result.replicas.iter().all(|replica| replica.pass),
        Err(error) if matches!(error.code, ErrorCode::ContainerNotFound | ErrorCode::ReplicasUnknown) => {
            result.error = Some(error.message);
        }
        Err(error) => return Err(error),
    }
    Ok(result)
}

async fn verify_blocks(
    connection: &Connection,
    mut lookup: om::LookupKey,
    results: &mut Vec<ReplicaResult>,
) -> Result<(), Error> {
    let client = &connection.client;
    let mut found = client.lookup_key(&connection.context(), lookup.clone()).await?;
    lookup.content = found.info.as_ref().map_or(0, |info| info.content);
    lookup.refresh = true;
    let mut offset = 0;
    let mut is_fresh = false;
    let end = |located: &LocatedBlock| located.offset + located.block.unwrap_or_default().length;
    while let Some(located) = found.blocks.get(found.blocks.partition_point(|located| end(located) <= offset)) {
        let checks = client.verify_replicas(&connection.context(), located).await?;
        let has_code = |is_corrupt: bool| {
            let mut errors = checks.iter().filter_map(|check| check.as_ref().err());
            errors.any(|error| (error.code == ErrorCode::Corrupt) == is_corrupt)
        };
        // The token may have expired, or the replicas may have moved.
        if !is_fresh && !has_code(true) && (checks.is_empty() || has_code(false)) {
            found = client.lookup_key(&connection.context(), lookup.clone()).await?;
            is_fresh = true;
            continue;
        }
        if checks.is_empty() {
            return Err(Error::new(ErrorCode::ReplicasUnknown, "a block has no replicas"));
        }
        results
            .extend(located.replicas.iter().zip(checks).map(|(node, check)| ReplicaResult::new(located, node, check)));
        offset = end(located);
        is_fresh = false;
    }
    Ok(())
}
