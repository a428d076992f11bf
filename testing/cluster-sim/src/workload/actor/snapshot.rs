//! Snapshots. Creating one counts as a read of every key, and each later read must return the same objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, ErrorCode};

use super::read::Found;
use super::{Actor, to_bytes, to_name};
use crate::report;
use crate::workload::bucket::Bucket;
use crate::workload::model::{Condition, Operation, Snapshot};

/// A client that finds this many snapshots deletes one instead of creating another.
const SNAPSHOTS_MAX: usize = 3;

impl Actor {
    pub(super) async fn use_snapshot(&self, bucket: &Bucket) -> Option<()> {
        let snapshots = Vec::from_iter(bucket.model().snapshots.clone());
        let Some((name, snapshot)) = self.random.pick(&snapshots) else { return self.create_snapshot(bucket).await };
        match self.random.below(8) {
            0..2 if snapshots.len() < SNAPSHOTS_MAX => self.create_snapshot(bucket).await,
            0..3 => self.delete_snapshot(bucket, name).await,
            3 => self.compare_snapshot(bucket, name, snapshot).await,
            _ => {
                let found = self.lookup_in_snapshot(bucket, name, snapshot, &bucket.any_key(&self.random)).await?;
                self.read_any_range(bucket, &found).await
            }
        }
    }

    /// Creates a snapshot and lists it. The model does not learn of a snapshot if either step fails.
    async fn create_snapshot(&self, bucket: &Bucket) -> Option<()> {
        let name = bucket.new_key("snapshot-");
        let create = async {
            let request = om::CreateSnapshot { bucket: bucket.address(), name: name.clone() };
            self.client.create_snapshot(&self.context(), request).await?;
            self.list_snapshot(bucket, &name).await
        };
        let label = format!("create {name}");
        let snapshot = self.request(bucket, &label, Vec::new(), create, |model, result| {
            let snapshot = result.ok()?;
            let names = model.names().filter(|name| !snapshot.contains_key(*name)).chain(snapshot.keys());
            let read = |name| Operation::Read(Condition::exactly(snapshot.get(name).copied()));
            Some(names.map(|name: &String| (name.clone(), read(name))).collect())
        });
        let snapshot = snapshot.await.ok()?;
        bucket.model().snapshots.insert(name, snapshot);
        report::count("objects: snapshots");
        Some(())
    }

    async fn delete_snapshot(&self, bucket: &Bucket, name: &str) -> Option<()> {
        bucket.model().snapshots.remove(name)?;
        let request = om::DeleteSnapshot { bucket: bucket.address(), name: name.to_owned() };
        self.check(bucket, &format!("delete {name}"), self.client.delete_snapshot(&self.context(), request).await)?;
        bucket.model().deleted_snapshots.insert(name.to_owned());
        Some(())
    }

    async fn list_snapshot(&self, bucket: &Bucket, name: &str) -> Result<Snapshot, Error> {
        let (prefix, mut keys) = (format!(".snapshot/{name}/"), BTreeMap::new());
        let limit = self.random.log_range(10..=1000) as u32;
        let mut request =
            om::ListKeys { bucket: bucket.address(), prefix: to_bytes(&prefix), limit, ..Default::default() };
        loop {
            let page = self.client.list_keys(&self.context(), request.clone()).await?;
            for info in &page.keys {
                let key = to_name(info.key.strip_prefix(prefix.as_bytes()).unwrap_or(&info.key));
                keys.extend(bucket.model().identify(info).map(|object| (key, object.id)));
            }
            if !page.truncated {
                return Ok(Arc::new(keys));
            }
            request.start_after = page.last;
        }
    }

    /// Checks that a snapshot still lists the same objects.
    pub(super) async fn compare_snapshot(&self, bucket: &Bucket, name: &str, expected: &Snapshot) -> Option<()> {
        let actual = self.check(bucket, &format!("list {name}"), self.list_snapshot(bucket, name).await)?;
        if let Some(key) = expected.keys().chain(actual.keys()).find(|key| expected.get(*key) != actual.get(*key)) {
            report_change(
                bucket,
                name,
                format!("{key} was {:?} and is listed as {:?}", expected.get(key), actual.get(key)),
            );
        }
        Some(())
    }

    /// Returns `None` if the request failed or the snapshot does not contain the key.
    pub(super) async fn lookup_in_snapshot(
        &self,
        bucket: &Bucket,
        name: &str,
        snapshot: &Snapshot,
        key: &str,
    ) -> Option<Found> {
        let path = format!(".snapshot/{name}/{key}");
        let request =
            om::LookupKey { bucket: bucket.address(), key: to_bytes(&path), want_data: true, ..Default::default() };
        let found = match self.client.lookup_key(&self.context(), request).await {
            Err(error) if error.code == ErrorCode::KeyNotFound => None,
            result => Found::new(bucket, self.check(bucket, &format!("look up {path}"), result)?),
        };
        let (expected, actual) = (snapshot.get(key).copied(), found.as_ref().map(|found| found.object.id));
        if expected != actual {
            report_change(bucket, name, format!("{key} was {expected:?} and is now {actual:?}"));
        }
        found
    }
}

/// Reports a violation, unless a client has started to delete the snapshot during the read.
fn report_change(bucket: &Bucket, name: &str, change: String) {
    if bucket.model().snapshots.contains_key(name) {
        report::violation("I1", format!("{name} of {} has changed: {change}", bucket.name));
    }
}
