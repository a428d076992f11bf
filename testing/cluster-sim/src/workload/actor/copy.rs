//! Copies within and between buckets. They share their source's blocks, unless it has changed or is stored differently.

use ozone_client::copy::Source;
use ozone_client::proto::om::v1 as om;
use ozone_common::ErrorCode;

use super::read::Found;
use super::{Actor, millis, to_bytes};
use crate::report;
use crate::workload::bucket::Bucket;
use crate::workload::model::{Condition, Operation, VersionId, Versioning};

impl Actor {
    /// Copies an object of `key` onto that key, or to any bucket that may store its data.
    pub(super) async fn copy(&self, bucket: &Bucket, key: &str) -> Option<()> {
        let (Found { response, object }, names_version) = self.any_source(bucket, key).await?;
        self.can_afford(object.length()).then_some(())?;
        let om::KeyInfo { key: path, version, .. } = response.info.clone()?;
        let version = if names_version { version } else { String::new() };
        let lookup = om::LookupKey { bucket: bucket.address(), key: path, version, ..Default::default() };
        let source = self.check(bucket, "open a source", Source::new(&self.client, &lookup, response))?;
        let other = self.random.pick(&self.shared.buckets)?;
        let other = if bucket.plan.is_encrypted && !other.plan.is_encrypted { bucket } else { other };
        let (target, name) = match self.random.below(4) {
            0 => (bucket, key.to_owned()),
            1 => (other, other.hot_key(self.random.next_u64())),
            _ => (other, other.new_key("new/")),
        };
        // Other clients can replace the source meanwhile.
        tokio::time::sleep(self.random.duration(millis(0)..=millis(10))).await;

        let copy = target.model().new_object(object.parts.clone(), None);
        let meta = Some(om::ObjectMeta { etag_md5: copy.etag.clone(), ..Default::default() });
        let request = om::CommitKey { bucket: target.address(), key: to_bytes(&name), meta, ..Default::default() };
        let put = |version| {
            vec![(name.clone(), Operation::Put { object: copy.id, condition: Condition::Any, version, lock: None })]
        };
        let (ctx, info) = (self.context(), target.info.lock().clone());
        let label = format!("copy {:?} of {} to {name}", lookup.key, bucket.name);
        let copied = Box::pin(self.client.copy_key(&ctx, &source, &info, request, |_| {}));
        let result = self.request(target, &label, put(VersionId::Unknown), copied, |_, result| match result {
            Ok(committed) => Some(put(VersionId::parse(&committed.version))),
            // A read that has not begun may have to restart with the source's new object.
            Err(code) => (code == ErrorCode::KeyChanged).then(Vec::new),
        });
        result.await.ok()?;
        report::count(if target.name == bucket.name { "objects: copies" } else { "objects: copies between buckets" });
        Some(())
    }

    /// Looks a key up in the bucket or in a snapshot, or one of its versions. Also returns whether it is a version.
    async fn any_source(&self, bucket: &Bucket, key: &str) -> Option<(Found, bool)> {
        let snapshots = Vec::from_iter(bucket.model().snapshots.clone());
        if let Some((name, snapshot)) = self.random.pick(&snapshots).filter(|_| self.random.chance(0.3)) {
            return Some((self.lookup_in_snapshot(bucket, name, snapshot, key).await?, false));
        }
        if bucket.plan.versioning != Versioning::Off && self.random.chance(0.3) {
            let versions = self.list_versions(bucket, key).await?.remove(key)?;
            return Some((self.lookup_version(bucket, key, &self.random.pick(&versions)?.0).await?, true));
        }
        Some((self.lookup(bucket, key).await??, false))
    }
}
