//! The items that a request names, each of which has its own audit record.

use std::fmt;

use bytes::Bytes;
use ozone_proto::om::v1::{self as om, apply_mirror::Step, om_request::Op};

use super::change;
use crate::prepare::convert;

/// The items of a batch, or the version or change that a request for one resource names.
#[derive(Default)]
pub struct Items {
    /// The text before each name, such as `/VOLUME/BUCKET/`.
    prefix: String,
    /// Empty unless the request is a batch.
    names: Vec<Bytes>,
    /// The requested version of each name, or of the request's one resource. It may be shorter than `names`.
    versions: Vec<String>,
    /// Likewise, the requested changes.
    changes: Vec<String>,
}

impl Items {
    /// Returns the items of a request. A batch has none if it is too long or its bucket's name is invalid, because its
    /// records would then have no limit.
    pub fn of(op: &Op) -> Self {
        let items = match op {
            Op::LookupKey(om::LookupKey { version, .. })
            | Op::DeleteKey(om::DeleteKey { version, .. })
            | Op::SetTags(om::SetTags { version, .. })
            | Op::SetLock(om::SetLock { version, .. })
            | Op::SetS3Acl(om::SetS3Acl { version, .. })
                if !version.is_empty() =>
            {
                Self { versions: vec![version.clone()], ..Self::default() }
            }
            Op::DeleteKeys(request) => {
                Self { versions: request.versions.clone(), ..Self::keys(&request.bucket, &request.keys) }
            }
            Op::StatKeys(request) => Self::keys(&request.bucket, &request.keys),
            Op::ConcatFiles(om::ConcatFiles { bucket, target, sources, .. }) => {
                Self::keys(bucket, [target].into_iter().chain(sources.iter().map(|source| &source.path)))
            }
            Op::StartRestore(request) | Op::PlanRestore(om::PlanRestore { restore: Some(request), .. })
                if request.undo == 0 =>
            {
                let paths = request.paths.iter().filter(|path| !path.target().is_empty());
                let mut changes = Vec::from_iter(paths.clone().map(|path| change::restored(request, path)));
                if changes.is_empty() && request.other_bucket.is_some() {
                    changes.push(change::restored(request, &om::RestorePath::default()));
                }
                Self { changes, ..Self::keys(&request.bucket, paths.map(om::RestorePath::target)) }
            }
            Op::ApplyMirror(request) => Self::mirrored(request),
            _ => return Self { changes: Vec::from_iter(change::requested(op)), ..Self::default() },
        };
        if super::check_bounds(op).is_ok() { items } else { Self::default() }
    }

    fn keys<'a>(bucket: &Option<om::BucketAddress>, keys: impl IntoIterator<Item = &'a Bytes>) -> Self {
        let Ok(address) = convert::address(bucket.clone()) else { return Self::default() };
        let prefix = format!("/{}/{}/", address.volume, address.bucket);
        Self { prefix, names: keys.into_iter().cloned().collect(), ..Self::default() }
    }

    fn mirrored(om::ApplyMirror { bucket, step, .. }: &om::ApplyMirror) -> Self {
        match step {
            Some(Step::Page(page)) => Self::keys(bucket, page.entries.iter().map(|entry| &entry.path)),
            Some(Step::File(entry) | Step::Upload(entry) | Step::Join(entry)) => Self::keys(bucket, [&entry.path]),
            Some(Step::Cluster(step)) => {
                let names = step.definitions.iter().map(|definition| definition.name.clone().into()).collect();
                Self { prefix: "definition ".to_owned(), names, ..Self::default() }
            }
            _ => Self::default(),
        }
    }

    /// Returns the resources of a batch's items, in the request's order.
    pub fn resources(&self) -> impl ExactSizeIterator<Item = impl fmt::Display> {
        self.names.iter().map(move |name| {
            fmt::from_fn(move |f| f.write_str(&self.prefix).and_then(|()| f.write_str(&String::from_utf8_lossy(name))))
        })
    }

    /// Returns the version that the request names for the item at `index`, or an empty string.
    pub fn version(&self, index: usize) -> &str {
        self.versions.get(index).map_or("", String::as_str)
    }

    /// Returns what the request does to the item at `index`, or an empty string if its operation tells that.
    pub fn change(&self, index: usize) -> &str {
        self.changes.get(index).map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::limits::DELETE_KEYS_MAX;

    use super::*;

    #[test]
    fn names_each_item_of_a_valid_batch() {
        let at = |bucket: &str| Some(om::BucketAddress { volume: "vol".into(), bucket: bucket.into() });
        let delete = |bucket: &str, count| {
            let (keys, versions) = (vec![Bytes::from("k"); count], vec!["v1".to_owned()]);
            Op::DeleteKeys(om::DeleteKeys { bucket: at(bucket), keys, versions, ..Default::default() })
        };
        let bucket = at("lake");
        let sources = vec![om::ConcatSource { path: "s".into(), generation: 1 }];
        let concat = om::ConcatFiles { bucket: bucket.clone(), target: "t".into(), sources, id: 0 };
        let path = |path: &'static str, to: &'static str| om::RestorePath {
            path: path.into(),
            to: to.into(),
            ..Default::default()
        };
        let paths = vec![path("a", ""), path("b", "c")];
        let restore = om::StartRestore { bucket: bucket.clone(), paths, ..Default::default() };
        let entries = vec![om::MirrorEntry { path: "d/".into(), ..Default::default() }];
        let step = Some(Step::Page(om::MirrorPage { entries, ..Default::default() }));
        let mirror = om::ApplyMirror { bucket: bucket.clone(), step, ..Default::default() };
        for (op, expected) in [
            (delete("lake", 2), "/vol/lake/k@v1 /vol/lake/k@"),
            (delete("lake", DELETE_KEYS_MAX + 1), ""),
            (delete(&"x".repeat(1000), 2), ""),
            (Op::StatKeys(om::StatKeys { bucket, keys: vec!["a".into()] }), "/vol/lake/a@"),
            (Op::ConcatFiles(concat), "/vol/lake/t@ /vol/lake/s@"),
            (Op::StartRestore(restore), "/vol/lake/a@ /vol/lake/c@"),
            (Op::ApplyMirror(mirror.into()), "/vol/lake/d/@"),
        ] {
            let items = Items::of(&op);
            let found = items.resources().enumerate().map(|(index, name)| format!("{name}@{}", items.version(index)));
            assert_eq!(Vec::from_iter(found).join(" "), expected);
        }
        let whole =
            om::StartRestore { bucket: at("lake"), ..Default::default() }.with_other_bucket(at("pond").unwrap());
        let part = om::StartRestore { paths: vec![path("a", "b")], ..whole.clone() };
        assert_eq!(Items::of(&Op::StartRestore(whole)).change(0), "restore from /vol/pond/");
        assert_eq!(Items::of(&Op::StartRestore(part)).change(0), "restore from /vol/pond/a");
        assert_eq!(Items::of(&delete("lake", DELETE_KEYS_MAX)).resources().len(), DELETE_KEYS_MAX);
    }
}
