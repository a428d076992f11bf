//! Requests for single versions, and changes of a bucket's versioning state and lifecycle rules.

use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;

use super::read::Found;
use super::{Actor, to_bytes};
use crate::report;
use crate::workload::bucket::Bucket;
use crate::workload::model::{Operation, VersionId, Versioning};

impl Actor {
    /// Lists the versions of a key, and then reads, deletes or locks one of them.
    pub(super) async fn use_version(&self, bucket: &Bucket, key: &str) -> Option<()> {
        (bucket.plan.versioning != Versioning::Off).then_some(())?;
        let versions = self.list_versions(bucket, key).await?.remove(key)?;
        let (version, object) = if self.random.chance(0.3) { versions.last() } else { self.random.pick(&versions) }?;
        match self.random.below(5) {
            0 if bucket.plan.has_lock && object.is_some() => self.set_hold(bucket, key, version).await,
            0..3 => self.delete_version(bucket, key, version).await,
            _ => {
                let found = self.lookup_version(bucket, key, version).await?;
                self.read_any_range(bucket, &found).await
            }
        }
    }

    /// Returns `None` if the request failed, or the version is gone or is a delete marker.
    pub(super) async fn lookup_version(&self, bucket: &Bucket, key: &str, version: &VersionId) -> Option<Found> {
        let request = om::LookupKey {
            bucket: bucket.address(),
            key: to_bytes(key),
            version: to_wire(version),
            want_data: true,
            markers: true,
            ..Default::default()
        };
        let (ctx, label, version) = (self.context(), format!("look up a version of {key}"), version.clone());
        let found = self.client.lookup_key(&ctx, request);
        let response = self.request(bucket, &label, Vec::new(), found, |model, result| {
            let operation = match result {
                Ok(found) => Operation::ReadVersion {
                    version,
                    object: model.identify(found.info.as_ref()?).map(|object| object.id),
                },
                Err(ErrorCode::VersionNotFound) => Operation::VersionNotFound(version),
                Err(_) => return None,
            };
            Some(vec![(key.to_owned(), operation)])
        });
        Found::new(bucket, response.await.ok()?)
    }

    async fn delete_version(&self, bucket: &Bucket, key: &str, version: &VersionId) -> Option<()> {
        let bypass = self.random.chance(0.2);
        let request = om::DeleteKey {
            bucket: bucket.address(),
            key: to_bytes(key),
            version: to_wire(version),
            bypass_governance: bypass,
            ..Default::default()
        };
        let effects = vec![(key.to_owned(), Operation::DeleteVersion { version: version.clone(), bypass })];
        let (ctx, label) = (self.context(), format!("delete a version of {key}"));
        let deleted = self.client.delete_key(&ctx, request);
        self.request(bucket, &label, effects.clone(), deleted, |_, result| match result {
            Ok(_) => Some(effects),
            Err(ErrorCode::ObjectLocked) => {
                report::count("objects: deletes that a lock prevented");
                Some(vec![(key.to_owned(), Operation::Locked { version: version.clone(), bypass })])
            }
            Err(_) => None,
        })
        .await
        .ok()?;
        report::count("objects: deleted versions");
        Some(())
    }

    async fn set_hold(&self, bucket: &Bucket, key: &str, version: &VersionId) -> Option<()> {
        let is_held = self.random.chance(0.7);
        let request = om::SetLock {
            bucket: bucket.address(),
            key: to_bytes(key),
            version: to_wire(version),
            lock: Some(om::Lock { held: Some(is_held), ..Default::default() }),
            ..Default::default()
        };
        let effects = vec![(key.to_owned(), Operation::SetHold { version: version.clone(), is_held })];
        let (ctx, label) = (self.context(), format!("set a legal hold on {key}"));
        let changed = self.client.set_lock(&ctx, request);
        let result = self.request(bucket, &label, effects.clone(), changed, |_, result| match result {
            Ok(_) => Some(effects),
            Err(ErrorCode::VersionNotFound) => {
                Some(vec![(key.to_owned(), Operation::VersionNotFound(version.clone()))])
            }
            Err(_) => None,
        });
        result.await.ok().map(drop)
    }

    pub(super) async fn configure(&self, bucket: &Bucket) -> Option<()> {
        if bucket.plan.versioning == Versioning::Toggled {
            let state = if self.random.chance(0.5) { om::Versioning::Enabled } else { om::Versioning::Suspended };
            let result = self.client.update_bucket(&self.context(), bucket.set_versioning(state)).await;
            self.check(bucket, "change the versioning state", result)?;
        }
        self.put_rules(bucket).await
    }

    /// Sets a new revision of the bucket's lifecycle rules, which makes the OM apply them to all keys.
    pub(super) async fn put_rules(&self, bucket: &Bucket) -> Option<()> {
        let revision = bucket.model().next_number();
        let om::Setting { kind, document } = bucket.rules?.setting(revision);
        let result = self
            .client
            .put_setting(&self.context(), om::PutSetting { address: bucket.address(), kind, document })
            .await;
        self.check(bucket, "set the lifecycle rules", result).map(drop)
    }
}

fn to_wire(version: &VersionId) -> String {
    match version {
        VersionId::Named(id) => id.to_string(),
        VersionId::Null => "null".into(),
        VersionId::Unknown => unreachable!("requests use only IDs from listings"),
    }
}
