//! Listings. A page counts as a read of every key in its range, including the keys that it omits.

use std::collections::BTreeMap;

use ozone_client::proto::om::v1 as om;

use super::{Actor, to_bytes, to_name};
use crate::report;
use crate::workload::bucket::Bucket;
use crate::workload::model::{Condition, Model, ObjectId, Operation, VersionId};

/// The versions of each key, oldest first. An object of `None` is a delete marker.
pub(super) type Versions = BTreeMap<String, Vec<(VersionId, Option<ObjectId>)>>;

/// The names that a page covers.
struct Coverage<'a> {
    prefix: &'a str,
    after: &'a str,
    /// The last name, unless the page is the last one.
    last: Option<String>,
}

impl Coverage<'_> {
    fn contains(&self, name: &str) -> bool {
        name.starts_with(self.prefix) && name > self.after && self.last.as_deref().is_none_or(|last| name <= last)
    }

    /// Returns an entry for each covered name, with the default value if the page omits the name.
    fn complete<T: Default>(&self, model: &Model, mut listed: BTreeMap<String, T>) -> BTreeMap<String, T> {
        if let Some(name) = listed.keys().find(|name| !self.contains(name)) {
            report::violation("I3", format!("a listing of `{}` after `{}` contains {name}", self.prefix, self.after));
        }
        for name in model.names().filter(|name| self.contains(name)) {
            listed.entry(name.clone()).or_default();
        }
        listed
    }
}

impl Actor {
    pub(super) async fn list_any_prefix(&self, bucket: &Bucket) -> Option<()> {
        let key = bucket.any_key(&self.random);
        let prefix = &key[..self.random.index(key.len())];
        self.list(bucket, prefix, self.random.log_range(3..=1000) as u32).await.map(drop)
    }

    /// Lists the keys that start with `prefix`, in pages of `limit` keys.
    pub(super) async fn list(&self, bucket: &Bucket, prefix: &str, limit: u32) -> Option<Vec<om::KeyInfo>> {
        let (mut keys, mut after) = (Vec::new(), String::new());
        loop {
            let request = om::ListKeys {
                bucket: bucket.address(),
                prefix: to_bytes(prefix),
                start_after: to_bytes(&after),
                limit,
                brief: self.random.chance(0.5),
                ..Default::default()
            };
            let (ctx, label) = (self.context(), format!("list `{prefix}` after `{after}`"));
            let listed = self.client.list_keys(&ctx, request);
            let page = self.request(bucket, &label, Vec::new(), listed, |model, result| {
                let page = result.ok()?;
                if !page.keys.is_sorted_by(|a, b| a.key < b.key) || page.keys.len() > limit as usize {
                    report::violation("I3", format!("{label} in {} returned {page:?}", bucket.name));
                }
                let objects =
                    page.keys.iter().map(|info| (to_name(&info.key), model.identify(info).map(|found| found.id)));
                let coverage = Coverage { prefix, after: &after, last: page.truncated.then(|| to_name(&page.last)) };
                let reads = coverage.complete(model, objects.collect()).into_iter();
                Some(reads.map(|(name, object)| (name, Operation::Read(Condition::exactly(object)))).collect())
            });
            let page = page.await.ok()?;
            keys.extend(page.keys);
            if !page.truncated {
                report::count("objects: listings");
                return Some(keys);
            }
            after = to_name(&page.last);
        }
    }

    /// Lists the versions of the keys that start with `prefix`.
    pub(super) async fn list_versions(&self, bucket: &Bucket, prefix: &str) -> Option<Versions> {
        let (mut all, mut after) = (Versions::new(), String::new());
        loop {
            let request = om::ListVersions {
                bucket: bucket.address(),
                prefix: to_bytes(prefix),
                key_marker: to_bytes(&after),
                ..Default::default()
            };
            let (ctx, label) = (self.context(), format!("list versions of `{prefix}` after `{after}`"));
            let (listed, mut last) = (self.client.list_versions(&ctx, request), None);
            self.request(bucket, &label, Vec::new(), listed, |model, result| {
                let page = result.ok()?;
                let mut versions = by_key(model, page);
                if page.truncated {
                    // The next page starts again with the last key, so that one page shows all its versions.
                    versions.pop_last();
                    last = Some(versions.keys().next_back().expect("a key has less than a page of versions").clone());
                }
                all.extend(versions.clone());
                let lists =
                    Coverage { prefix, after: &after, last: last.clone() }.complete(model, versions).into_iter();
                Some(lists.map(|(name, versions)| (name, Operation::ListVersions(versions))).collect())
            })
            .await
            .ok()?;
            let Some(last) = last else { return Some(all) };
            after = last;
        }
    }
}

fn by_key(model: &Model, page: &om::VersionList) -> Versions {
    let mut versions = Versions::new();
    for (info, is_latest) in page.versions.iter().filter_map(|version| Some((version.info.as_ref()?, version.latest))) {
        let newer = versions.entry(to_name(&info.key)).or_default();
        if is_latest != newer.is_empty() {
            report::violation("I3", format!("a listing marks the wrong version as the latest: {info:?}"));
        }
        newer.insert(0, (VersionId::parse(&info.version), model.identify(info).map(|object| object.id)));
    }
    versions
}
