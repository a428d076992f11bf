//! The reference model of the namespace, and the errors that it predicts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_common::ErrorCode;

use super::Test;
use crate::core::command::Conditions;
use crate::tables::upload::UploadId;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Object {
    pub generation: u64,
    pub length: u64,
    pub md5: Bytes,
    pub blocks: Vec<u64>,
    pub inline: Option<Bytes>,
    /// The upload that created the object, and the MD5 of each part.
    pub upload: Option<(UploadId, Vec<Bytes>)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Upload {
    pub key: Vec<u8>,
    pub parts: BTreeMap<u16, (u64, Bytes, Vec<u64>)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Bucket {
    pub always_inline: bool,
    pub keys: BTreeMap<Vec<u8>, Object>,
    pub uploads: BTreeMap<UploadId, Upload>,
}

#[derive(Clone, Debug)]
pub(super) struct Grant {
    pub holder: usize,
    pub expires_ms: u64,
    pub container: u64,
    pub first: u32,
    pub count: u32,
    pub current_epoch: u32,
    pub used: BTreeSet<u64>,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    pub volumes: BTreeSet<String>,
    pub buckets: BTreeMap<(String, String), Bucket>,
    pub grants: BTreeMap<u64, Grant>,
    pub secrets: BTreeMap<String, String>,
    /// The keys of each snapshot, by bucket and snapshot name.
    pub snapshots: BTreeMap<((String, String), String), BTreeMap<Vec<u8>, Object>>,
    /// Every block that was ever granted.
    pub granted: BTreeSet<u64>,
    /// The blocks that were passed to the SCM for deletion.
    pub purged: BTreeSet<u64>,
    /// All ids that were ever issued, including expired ones. Commands pick their arguments from these.
    pub grant_ids: Vec<u64>,
    pub upload_ids: Vec<(String, String, Vec<u8>, UploadId)>,
}

impl Test {
    pub(super) fn not_found_error(&self, path: &(String, String)) -> Option<ErrorCode> {
        match (self.model.volumes.contains(&path.0), self.model.buckets.contains_key(path)) {
            (false, _) => Some(ErrorCode::VolumeNotFound),
            (true, false) => Some(ErrorCode::BucketNotFound),
            _ => None,
        }
    }

    pub(super) fn condition_error(conditions: &Conditions, existing: Option<&Object>) -> Option<ErrorCode> {
        match existing {
            None if conditions.if_present || conditions.if_match.is_some() || conditions.if_generation != 0 => {
                Some(ErrorCode::KeyNotFound)
            }
            None => None,
            Some(_) if conditions.if_absent => Some(ErrorCode::KeyAlreadyExists),
            Some(object) => {
                if conditions.if_match.as_ref().is_some_and(|(md5, _)| *md5 != object.md5 || object.upload.is_some()) {
                    Some(ErrorCode::PreconditionFailed)
                } else if conditions.if_generation != 0 && conditions.if_generation != object.generation {
                    Some(ErrorCode::KeyChanged)
                } else {
                    None
                }
            }
        }
    }
}
