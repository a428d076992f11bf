//! Compares a bucket with its destination by hashes of their keys, so that equal keys cost no request of their own.
//!
//! Both sites compute the hashes, and their releases may differ. The hashed fields therefore never change.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::limits::KEY_LENGTH_MAX;
use ozone_proto::om::v1 as om;
use ozone_s3_copy::Original;
use prost::Message;
use ring::digest::{Context, SHA256};

use super::{Site, access, pages, rounds};
use crate::core::directories::path;
use crate::core::versions::version::Versions;
use crate::core::{CoreError, NamespaceView};
use crate::tables::key::KeyRow;
use crate::tables::version::VersionId;

/// LIMIT: a page ends after the key with which it reaches this many versions, or this many bytes of names.
pub(crate) const VERSIONS_MAX: u32 = 8192;
const NAME_BYTES_MAX: usize = 512 << 10;

/// The first 64 bits of the SHA-256 of a sequence of fields.
pub(crate) struct Hash(Context);

impl Hash {
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub fn number(&mut self, number: u64) -> &mut Self {
        self.0.update(&number.to_be_bytes());
        self
    }

    pub fn bytes(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.number(bytes.as_ref().len() as u64).0.update(bytes.as_ref());
        self
    }

    pub fn value(&self) -> u64 {
        self.0.clone().finish().as_ref().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
    }
}

/// The hashes of one key, while its versions are read.
struct History {
    key: Bytes,
    current: Option<u64>,
    versions: Hash,
    metadata: Hash,
}

impl History {
    /// The ETag is left out, because the copy of one that is no MD5 has another.
    fn add(&mut self, row: &KeyRow, is_marker: bool, request: &om::ReadDigests) {
        let id = VersionId::of(row).to_string();
        self.versions.bytes(id).number(row.metadata.modified_ms).number(row.object_length()).number(is_marker.into());
        self.current.get_or_insert_with(|| self.versions.value());
        let tags = row.metadata.meta.iter().flat_map(|meta| &meta.tags);
        let tags: BTreeMap<_, _> = tags.map(|tag| (&tag.name, &tag.value)).collect();
        self.metadata.number(tags.len() as u64);
        for (name, value) in tags {
            self.metadata.bytes(name).bytes(value);
        }
        let lock = row.metadata.meta.as_ref().and_then(|meta| meta.lock).unwrap_or_default();
        let is_retained = lock.until_ms > request.now_ms && !row.origin.has_default_retention;
        let (mode, until_ms) = if is_retained { (lock.mode, lock.until_ms) } else { (0, 0) };
        self.metadata.number(mode.into()).number(until_ms).number((lock.legal_hold == Some(true)).into());
        if request.has_access && !is_marker {
            self.metadata.bytes(access::of(row).encode_to_vec());
        }
    }

    fn finish(self) -> Option<om::KeyDigest> {
        let Self { key, current, versions, metadata } = self;
        Some(om::KeyDigest { key, current: current?, versions: versions.value(), metadata: metadata.value() })
    }
}

/// Returns the requested page. A source passes its `rules`, and gets the hashes of what those send.
pub(crate) fn read(
    view: &NamespaceView<'_>,
    site: &Site,
    request: &om::ReadDigests,
    rules: Option<&om::SiteRules>,
) -> Result<om::DigestPage, CoreError> {
    if site.is_mirror() {
        return read_tree(view, site, request);
    }
    let mut versions = Versions::from(view, &site.bucket, b"", Bound::Excluded(&request.after))?;
    let mut page = om::DigestPage { is_replica: site.role.is_replica, ..Default::default() };
    let mut open = None::<History>;
    let mut count = 0;
    let mut bytes = 0;
    while let Some((name, version, _)) = versions.next()? {
        if let Some(history) = open.take_if(|history| history.key != name) {
            let last = history.key.clone();
            bytes += last.len();
            page.keys.extend(history.finish());
            if count >= request.limit.min(VERSIONS_MAX) || bytes >= NAME_BYTES_MAX {
                return Ok(om::DigestPage { next: last, ..page });
            }
        }
        count = count.saturating_add(1);
        let skips_markers = rules.and_then(|rules| rules.rule_for(&name)).is_some_and(|rule| rule.skips_markers);
        let new = || History { key: name, current: None, versions: Hash::new(), metadata: Hash::new() };
        let history = open.get_or_insert_with(new);
        let is_marker = version.is_marker();
        if !(version.is_hidden() || is_marker && skips_markers) {
            history.add(&version.into_row(), is_marker, request);
        }
    }
    page.keys.extend(open.and_then(History::finish));
    Ok(page)
}

fn read_tree(view: &NamespaceView<'_>, site: &Site, request: &om::ReadDigests) -> Result<om::DigestPage, CoreError> {
    let round = om::MirrorRound { snapshot: request.snapshot.clone(), is_full: true, ..Default::default() };
    let om::MirrorPage { entries, next, .. } = pages::read(view, site, &round, None, request.after.clone())?;
    let digest = |entry: om::MirrorEntry| {
        let current = Hash::new().number(entry.length).number(entry.modified_ms).value();
        let mut metadata = Hash::new();
        let attributes = entry.attributes.unwrap_or_default();
        metadata.bytes(&entry.owner).bytes(&attributes.group).bytes(entry.acl.join(","));
        metadata.number(attributes.mode.map_or(u64::MAX, u64::from));
        for (name, value) in BTreeMap::from_iter(attributes.extended) {
            metadata.bytes(name).bytes(value);
        }
        om::KeyDigest { key: entry.path, current, versions: current, metadata: metadata.value() }
    };
    Ok(om::DigestPage { keys: entries.into_iter().map(digest).collect(), next, is_replica: site.role.is_replica })
}

/// Returns the objects with data that `keys` have, in the last round's snapshot if the bucket is a mirror.
pub(crate) fn objects(
    view: &NamespaceView<'_>,
    site: &Site,
    keys: Vec<Bytes>,
) -> Result<Vec<om::SiteObject>, CoreError> {
    let mut objects = Vec::new();
    let mut add = |key: &Bytes, version: String, row: &KeyRow| {
        let length = row.object_length();
        let modified_ms = row.metadata.modified_ms;
        let object = om::SiteObject { key: key.clone(), version, copy: key.clone(), length, modified_ms };
        objects.extend((length != 0).then_some(object));
    };
    let base = rounds::find_snapshot(view, site.id, &site.state.mirror.base)?;
    for key in keys.iter().filter(|key| !key.is_empty()) {
        if let Some(base) = &base {
            if let Some(entry) = path::find(view, &site.bucket, key, Some(base.sequence))? {
                add(key, String::new(), &entry.row);
            }
            continue;
        }
        let mut versions = Versions::from(view, &site.bucket, key, Bound::Included(key))?;
        while let Some((_, version, _)) = versions.next()?.filter(|(name, ..)| name == key) {
            let row = version.into_row();
            if !row.is_hidden() {
                add(key, VersionId::of(&row).to_string(), &row);
            }
        }
    }
    Ok(objects)
}

/// Returns the versions of a key that `rules` send, oldest first.
pub(crate) fn originals(
    view: &NamespaceView<'_>,
    site: &Site,
    rules: &om::SiteRules,
    key: &Bytes,
) -> Result<Vec<Original>, CoreError> {
    let skips_markers = rules.rule_for(key).is_some_and(|rule| rule.skips_markers);
    let mut versions = Versions::from(view, &site.bucket, key, Bound::Included(key))?;
    let mut found = Vec::new();
    while let Some((_, version, _)) = versions.next()?.filter(|(name, ..)| name == key) {
        let is_marker = version.is_marker();
        let row = version.into_row();
        if !(row.is_hidden() || is_marker && skips_markers) {
            found.push(Original {
                id: VersionId::of(&row).to_string(),
                modified_ms: row.metadata.modified_ms,
                is_marker,
            });
        }
    }
    found.reverse();
    Ok(found)
}

/// How a key's copy differs from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Difference {
    Missing,
    /// Only the destination has the key.
    Extra,
    Current,
    Versions,
    Metadata,
}

impl Difference {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Extra => "extra",
            Self::Current => "current",
            Self::Versions => "versions",
            Self::Metadata => "metadata",
        }
    }
}

/// The result for the keys that two pages both cover.
pub(crate) struct Comparison {
    pub differences: BTreeMap<Bytes, Difference>,
    pub equal: Vec<Bytes>,
    /// The last of those keys, or empty if no keys follow.
    pub next: Bytes,
}

/// Compares the keys after `after` that `rules` send.
pub(crate) fn compare(own: &om::DigestPage, other: &om::DigestPage, after: &[u8], rules: &om::SiteRules) -> Comparison {
    let next = [&own.next, &other.next].into_iter().filter(|next| next[..] > *after).min().cloned().unwrap_or_default();
    let is_covered = |digest: &&om::KeyDigest| {
        digest.key[..] > *after && (next.is_empty() || digest.key <= next) && rules.rule_for(&digest.key).is_some()
    };
    let mut copies: BTreeMap<_, _> = other.keys.iter().filter(is_covered).map(|copy| (&copy.key, copy)).collect();
    let mut differences = BTreeMap::new();
    let mut equal = Vec::new();
    for original in own.keys.iter().filter(is_covered) {
        let difference = match copies.remove(&original.key) {
            None => Difference::Missing,
            Some(copy) if copy.current != original.current => Difference::Current,
            Some(copy) if copy.versions != original.versions => Difference::Versions,
            Some(copy) if copy.metadata != original.metadata => Difference::Metadata,
            Some(_) => {
                equal.push(original.key.clone());
                continue;
            }
        };
        differences.insert(original.key.clone(), difference);
    }
    // The other site chooses these names, and they become rows. Only a renamed path can be longer than a key.
    let extra = copies.into_keys().filter(|key| key.len() <= KEY_LENGTH_MAX || rules.interval_ms != 0);
    differences.extend(extra.map(|key| (key.clone(), Difference::Extra)));
    Comparison { differences, equal, next }
}
