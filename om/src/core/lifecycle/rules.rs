//! Reads and caches a bucket's lifecycle rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_kvstore::Read;
use ozone_proto::om::v1::lifecycle::Rule;
use ozone_proto::om::v1::{Lifecycle, SettingKind};
use parking_lot::Mutex;

use super::due::NEWER_MAX;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::BucketRow;
use crate::tables::{decode, setting};

/// LIMIT: maximum total size of the documents whose rules are cached, in bytes.
const CACHED_BYTES_MAX: usize = 1 << 20;

/// Returns whether a rule can expire or move a key, a version or a delete marker.
pub(super) const fn acts_on_objects(rule: &Rule) -> bool {
    let expires = rule.expire_days != 0 || rule.expire_ms.is_some() || rule.expire_marker || rule.noncurrent_days != 0;
    expires || rule.has_transitions()
}

/// Returns each number of noncurrent versions that a rule exempts from one of its actions.
pub(super) fn kept_versions(rule: &Rule) -> impl Iterator<Item = usize> {
    let transitions = rule.noncurrent_transitions.iter().map(|transition| transition.keep);
    transitions.chain([rule.noncurrent_keep]).map(|keep| (keep as usize).min(NEWER_MAX))
}

/// Returns the rules of a document that are enabled and have an action.
pub(super) fn parse(document: Option<Bytes>) -> Result<Vec<Rule>, CoreError> {
    let mut rules = decode::<Lifecycle>(setting::TABLE, document.unwrap_or_default())?.rules;
    rules.retain(|rule| !rule.disabled && (acts_on_objects(rule) || rule.abort_days != 0));
    Ok(rules)
}

/// Returns the rules of a bucket that are enabled and have an action.
pub(crate) fn read(view: &dyn Read, bucket: BucketId) -> Result<Vec<Rule>, CoreError> {
    parse(setting::get(view, bucket, SettingKind::Lifecycle)?)
}

/// Like [`read`], for a bucket that has an expiry index. Uses the view's cache, because every write needs the rules.
pub(super) fn cached(view: &NamespaceView<'_>, bucket: &BucketRow) -> Result<Arc<[Rule]>, CoreError> {
    let id = BucketId(bucket.id);
    let cache = view.cache().map(|cache| cache.rules());
    let key = (id, bucket.lifecycle_revision);
    if let Some(rules) = cache.and_then(|cache| cache.0.lock().rules.get(&key).cloned()) {
        return Ok(rules);
    }
    let document = setting::get(view, id, SettingKind::Lifecycle)?;
    let bytes = document.as_ref().map_or(0, Bytes::len);
    let rules: Arc<[Rule]> = parse(document)?.into();
    if let Some(mut state) = cache.map(|cache| cache.0.lock()) {
        if state.bytes + bytes > CACHED_BYTES_MAX {
            *state = CacheState::default();
        }
        state.bytes += bytes;
        state.rules.insert(key, rules.clone());
    }
    Ok(rules)
}

#[derive(Default)]
struct CacheState {
    rules: BTreeMap<(BucketId, u64), Arc<[Rule]>>,
    bytes: usize,
}

/// Decoded rules, by bucket and by the sequence number of the command that stored them.
#[derive(Default)]
pub(crate) struct RuleCache(Mutex<CacheState>);

impl RuleCache {
    /// Removes all rules.
    pub fn clear(&self) {
        *self.0.lock() = CacheState::default();
    }
}

/// Returns the rest of a rule's prefix that a path inside `directory` must match: empty if all paths match, and `None`
/// if no path can.
pub(super) fn prefix_within<'r>(rule: &'r Rule, directory: &[u8]) -> Option<&'r [u8]> {
    let prefix = rule.prefix.as_bytes();
    if directory.starts_with(prefix) { Some(&[]) } else { prefix.strip_prefix(directory) }
}
