//! Reads buckets and snapshots, and compares them with the model.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Client};
use ozone_common::Error;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::address;
use super::model::{Model, Tree};
use crate::report;
use crate::workload::content::Content;
use crate::workload::{STOP_WITHIN, TIMEOUT};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A client with the model.
pub struct Reader {
    pub client: Client,
    pub model: Arc<Mutex<Model>>,
}

pub fn context() -> CallContext {
    CallContext::new("restores", None, TIMEOUT)
}

pub fn is_active(status: &om::RestoreStatus) -> bool {
    matches!(status.state(), om::RestoreState::Checking | om::RestoreState::Running)
}

/// Returns the keys in which two trees differ, each with its data in both.
pub fn differences(expected: &Tree, actual: &Tree) -> String {
    let keys = expected.keys().chain(actual.keys()).filter(|key| expected.get(*key) != actual.get(*key));
    let describe = |key: &String| format!("{key} is {:?} instead of {:?}", actual.get(key), expected.get(key));
    Vec::from_iter(BTreeSet::from_iter(keys).into_iter().map(describe)).join("; ")
}

impl Reader {
    /// Lists the keys that start with `prefix`, which is empty or names a snapshot.
    pub async fn list(&self, bucket: &str, prefix: &str) -> Result<Tree, Error> {
        let bucket = Some(address(bucket));
        let mut request = om::ListKeys { bucket, prefix: prefix.to_owned().into(), ..Default::default() };
        let mut tree = Tree::new();
        loop {
            let page = self.client.list_keys(&context(), request.clone()).await?;
            for info in page.keys.iter().filter(|info| !info.key.ends_with(b"/")) {
                let data = info.meta.as_ref().and_then(|meta| self.model.lock().contents.get(&meta.etag_md5).copied());
                if data.is_none() {
                    report::violation("I2", format_args!("no client wrote {info:?}"));
                }
                tree.extend(data.map(|data| (String::from_utf8_lossy(&info.key[prefix.len()..]).into_owned(), data)));
            }
            if !page.truncated {
                return Ok(tree);
            }
            request.start_after = page.last;
        }
    }

    /// Downloads a key, which must have the data `expected`.
    pub async fn read(&self, bucket: &str, key: &str, expected: Content) -> Result<(), Error> {
        let (address, name) = (address(bucket), key.to_owned().into());
        let request = om::LookupKey { bucket: Some(address.clone()), key: name, want_data: true, ..Default::default() };
        let found = self.client.lookup_key(&context(), request).await?;
        let length = found.info.as_ref().map_or(0, |info| info.length);
        let (mut reader, mut data) = (self.client.reader(&context(), &address, &found, 0..length)?, Vec::new());
        while let Some(bytes) = reader.next().await? {
            data.extend_from_slice(&bytes);
        }
        if expected.bytes(0..expected.length) != data {
            report::violation("I2", format_args!("{key} in {bucket} does not have the data {expected:?}"));
        }
        report::count("restores: reads");
        Ok(())
    }

    /// Checks all buckets in a healthy cluster. It reads no data if some `is_lost`.
    pub async fn verify(&self, is_lost: bool) -> Result<()> {
        let names = Vec::from_iter(self.model.lock().buckets.iter().map(|bucket| bucket.name.clone()));
        for (index, name) in names.iter().enumerate() {
            timeout(STOP_WITHIN, self.await_restores(name)).await.context("a restore never ends")??;
            let trees = self.compare(index, name).await.with_context(|| format!("bucket {name}"))?;
            for (prefix, tree) in trees.iter().filter(|_| !is_lost) {
                for (key, data) in tree {
                    let path = format!("{prefix}{key}");
                    self.read(name, &path, *data).await.with_context(|| format!("I1: failed to read {name}/{path}"))?;
                }
            }
        }
        Ok(())
    }

    /// Waits for the restores whose start had an unknown outcome, or that a backup has brought back.
    async fn await_restores(&self, bucket: &str) -> Result<()> {
        let request = om::ListRestores { bucket: Some(address(bucket)), ..Default::default() };
        while self.client.list_restores(&context(), request.clone()).await?.restores.iter().any(is_active) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Compares the listings of a bucket and of its snapshots with the model. Returns them, each with its prefix.
    async fn compare(&self, index: usize, name: &str) -> Result<Vec<(String, Tree)>> {
        let (possible, snapshots, mut missing) = {
            let bucket = &self.model.lock().buckets[index];
            (bucket.possible().to_vec(), bucket.snapshots.clone(), bucket.existing.clone())
        };
        let current = self.list(name, "").await?;
        ensure!(
            possible.iter().any(|state| state.as_ref().is_none_or(|state| *state == current)),
            "I12: the bucket has none of its possible states: {:?}",
            Vec::from_iter(possible.iter().flatten().map(|state| differences(state, &current)))
        );
        let mut trees = vec![(String::new(), current)];
        let request = om::ListSnapshots { bucket: Some(address(name)), ..Default::default() };
        for info in self.client.list_snapshots(&context(), request).await?.snapshots {
            missing.retain(|other| *other != info.name);
            let prefix = format!(".snapshot/{}/", info.name);
            let tree = self.list(name, &prefix).await?;
            if let Some(expected) = snapshots.get(&info.name) {
                ensure!(*expected == tree, "I1: {} has changed: {}", info.name, differences(expected, &tree));
            }
            trees.push((prefix, tree));
        }
        ensure!(missing.is_empty(), "I1: the snapshots {missing:?} are lost");
        Ok(trees)
    }
}
