//! Requests that delete keys.

use std::collections::BTreeSet;

use ozone_client::proto::om::v1 as om;

use super::write::{Precondition, failed_condition};
use super::{Actor, to_bytes};
use crate::report;
use crate::workload::bucket::Bucket;
use crate::workload::model::{Condition, Operation, VersionId};

impl Actor {
    pub(super) async fn delete(&self, bucket: &Bucket, key: &str, precondition: Option<Precondition>) -> Option<()> {
        let request = om::DeleteKey {
            bucket: bucket.address(),
            key: to_bytes(key),
            conditions: precondition.as_ref().map(Precondition::to_wire),
            ..Default::default()
        };
        let condition = Precondition::condition(precondition.as_ref());
        let delete = |marker| vec![(key.to_owned(), Operation::Delete { condition, marker })];
        let (ctx, label) = (self.context(), format!("delete {key}"));
        let deleted = self.client.delete_key(&ctx, request);
        self.request(bucket, &label, delete(VersionId::Unknown), deleted, |_, result| match result {
            Ok(deleted) => Some(delete(VersionId::parse(&deleted.version))),
            Err(code) => failed_condition(key, condition, code),
        })
        .await
        .ok()?;
        report::count("objects: deletes");
        Some(())
    }

    /// Deletes the object that a lookup has just returned.
    pub(super) async fn delete_conditionally(&self, bucket: &Bucket, key: &str) -> Option<()> {
        let found = self.lookup(bucket, key).await??;
        self.delete(bucket, key, Some(Precondition(Some(found.object)))).await
    }

    /// Deletes `first` and some other keys in one request.
    pub(super) async fn delete_batch(&self, bucket: &Bucket, first: String) -> Option<()> {
        let others = (0..self.random.range(1..=5)).map(|_| bucket.any_key(&self.random));
        let keys = BTreeSet::from_iter(others.chain([first]));
        let delete = |key: &String, marker| (key.clone(), Operation::Delete { condition: Condition::Any, marker });
        let intended = keys.iter().map(|key| delete(key, VersionId::Unknown)).collect();
        let request = om::DeleteKeys {
            bucket: bucket.address(),
            keys: keys.iter().map(|key| to_bytes(key)).collect(),
            ..Default::default()
        };
        let ctx = self.context();
        let deleted = self.client.delete_keys_at_once(&ctx, request);
        self.request(bucket, "delete a batch", intended, deleted, |_, result| {
            let reply = result.ok()?;
            if reply.deleted.len() != keys.len() || reply.errors.iter().any(|error| error.code != 0) {
                report::violation("I10", format!("deleting {keys:?} in {} returned {reply:?}", bucket.name));
            }
            let markers = reply.deleted.iter().map(|deleted| VersionId::parse(&deleted.version));
            Some(keys.iter().zip(markers).map(|(key, marker)| delete(key, marker)).collect())
        })
        .await
        .ok()?;
        report::count("objects: batch deletes");
        Some(())
    }
}
