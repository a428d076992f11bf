//! The parsed access settings of buckets.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_iam::BucketAccess;
use ozone_kvstore::Read;
use ozone_proto::om::v1::SettingKind;
use parking_lot::Mutex;
use prost::Message;

use crate::core::CoreError;
use crate::tables::bucket::BucketRow;
use crate::tables::setting;

/// LIMIT: number of entries. A full cache is emptied.
const ENTRIES_MAX: usize = 4096;

/// Parsed settings by bucket ID, settings revision and term. An entry never becomes stale.
///
/// The term is that of the leader whose uncommitted rows were read, or 0 for committed rows. It is part of the key
/// because a new leader reuses the revisions of uncommitted commands.
#[derive(Default)]
pub(crate) struct BucketRulesCache {
    entries: Mutex<BTreeMap<(u64, u64, u64), Arc<BucketAccess>>>,
    defaults: Arc<BucketAccess>,
}

impl BucketRulesCache {
    pub fn clear(&self) {
        self.entries.lock().clear();
    }

    /// Returns the access settings of the bucket `name`, whose row is `bucket`.
    pub(in crate::core::access) fn get(
        &self,
        view: &dyn Read,
        term: u64,
        name: &str,
        bucket: &BucketRow,
    ) -> Result<Arc<BucketAccess>, CoreError> {
        if bucket.settings_revision == 0 {
            return Ok(self.defaults.clone());
        }
        let key = (bucket.id, bucket.settings_revision, term);
        if let Some(access) = self.entries.lock().get(&key) {
            return Ok(access.clone());
        }
        let access = Arc::new(read(view, name, BucketId(bucket.id))?);
        let mut entries = self.entries.lock();
        if entries.len() >= ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(key, access.clone());
        Ok(access)
    }
}

fn read(view: &dyn Read, name: &str, id: BucketId) -> Result<BucketAccess, CoreError> {
    let mut access = BucketAccess::default();
    if let Some(document) = setting::get(view, id, SettingKind::Policy)? {
        access.set_policy(name, &document);
    }
    // Earlier releases stored any document. A malformed one grants nothing, and must not prevent its replacement.
    if let Some(acl) = decode(setting::get(view, id, SettingKind::Acl)?) {
        access.set_acl(&acl);
    }
    if let Some(block) = decode(setting::get(view, id, SettingKind::PublicAccessBlock)?) {
        access.set_public_access_block(&block);
    }
    if let Some(controls) = decode(setting::get(view, id, SettingKind::OwnershipControls)?) {
        access.set_ownership(&controls);
    }
    Ok(access)
}

fn decode<M: Message + Default>(document: Option<Bytes>) -> Option<M> {
    M::decode(document?).ok()
}
