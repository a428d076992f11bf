//! Converts wire messages to the arguments of commands. Every name, length and number is validated once, in this
//! module.

use std::collections::HashMap;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::ErrorCode;
use ozone_common::id::GrantId;
use ozone_common::limits::{
    PART_NUMBER_MAX, PATH_PART_LENGTH_MAX, RETENTION_DAYS_MAX, RETENTION_YEARS_MAX, USER_METADATA_MAX,
};
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_common::replication::Replication;
use ozone_common::tag::{self, OBJECT_TAGS_MAX};
use ozone_proto::common::v1::Block;
use ozone_proto::convert::required;
use ozone_proto::om::v1 as om;

use crate::core::checksum_length;
use crate::core::command::{
    Address, BucketLockRow, Conditions, Data, EventType, NewAttributes, ObjectMetadata, ScheduleOf, SetAttributes,
    VersionId, Versioning,
};
use crate::tables::key::{AttributesRow, ChecksumRow, Pair, pack_meta, to_pairs};
use crate::tables::upload::UploadId;
use crate::tables::version::AssignedId;

/// LIMIT: grants in an S3 ACL.
const S3_GRANTS_MAX: usize = 100;
/// LIMIT: total bytes of an object's standard headers.
const HEADERS_MAX: usize = 8 << 10;
/// LIMIT: total bytes of an object's encryption metadata: the key name, the wrapped key and the context.
const ENCRYPTION_MAX: usize = 8 << 10;
/// Length of an encryption salt, in bytes.
const SALT_LENGTH: usize = 16;

/// Validates a bucket's address.
pub fn address(address: Option<om::BucketAddress>) -> Result<Address, Error> {
    let om::BucketAddress { volume, bucket } = required(address, "bucket")?;
    Ok(Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(bucket)? })
}

/// Validates the address of a bucket or, if it has no bucket name, of a volume.
pub fn schedule_of(wire: Option<om::BucketAddress>) -> Result<ScheduleOf, Error> {
    match required(wire, "bucket")? {
        om::BucketAddress { volume, bucket } if bucket.is_empty() => Ok(ScheduleOf::Volume(VolumeName::new(volume)?)),
        wire => address(Some(wire)).map(ScheduleOf::Bucket),
    }
}

/// Validates a snapshot schedule.
pub fn schedule(wire: Option<om::SnapshotSchedule>) -> Result<Option<om::SnapshotSchedule>, Error> {
    wire.map(|schedule| om::SnapshotSchedule::new(schedule.tiers)).transpose()
}

/// Validates a bucket's own snapshot schedule, which can be an exemption.
pub fn bucket_schedule(wire: Option<om::SnapshotSchedule>) -> Result<Option<om::SnapshotSchedule>, Error> {
    if wire == Some(om::SnapshotSchedule::exemption()) { Ok(wire) } else { schedule(wire) }
}

/// Validates a key name.
pub fn key(key: Bytes) -> Result<KeyName, Error> {
    KeyName::new(key)
}

/// Validates a path. Returns `None` for the empty path, which is the bucket's root directory.
pub fn path(path: Bytes) -> Result<Option<KeyName>, Error> {
    if path.is_empty() { Ok(None) } else { KeyName::new(path).map(Some) }
}

/// Parses an upload id. A malformed id is reported as `UploadNotFound`.
pub fn upload(text: &str) -> Result<UploadId, Error> {
    UploadId::parse(text).ok_or_else(|| crate::core::upload_not_found(text.escape_debug()))
}

/// Parses a version id. Returns `None` for an empty string.
pub fn version(text: &str) -> Result<Option<VersionId>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    let invalid = || Error::invalid(format!("invalid version id `{}`", text.escape_debug()));
    VersionId::parse(text).map(Some).ok_or_else(invalid)
}

/// Parses the version id that a writer chose. Returns `None` for an empty string.
pub fn assigned_id(text: &str) -> Result<Option<AssignedId>, Error> {
    match version(text)? {
        None => Ok(None),
        Some(VersionId::Assigned(id)) => Ok(Some(id)),
        Some(other) => Err(Error::invalid(format!("the id of a new version must have 32 hex digits, not `{other}`"))),
    }
}

/// Converts a bucket's versioning state.
pub fn versioning(number: i32) -> Result<Versioning, Error> {
    match om::Versioning::try_from(number) {
        Ok(om::Versioning::Off) => Ok(Versioning::Off),
        Ok(om::Versioning::Enabled) => Ok(Versioning::Enabled),
        Ok(om::Versioning::Suspended) => Ok(Versioning::Suspended),
        Err(_) => Err(Error::invalid(format!("unknown versioning state {number}"))),
    }
}

/// Validates a part number.
pub fn part(number: u32) -> Result<u16, Error> {
    match u16::try_from(number) {
        Ok(part) if part != 0 && number <= PART_NUMBER_MAX => Ok(part),
        _ => Err(Error::invalid(format!("part number must be from 1 to {PART_NUMBER_MAX}, not {number}"))),
    }
}

/// Validates an MD5 digest, which may be empty.
pub fn md5(bytes: Bytes) -> Result<Bytes, Error> {
    if bytes.is_empty() || bytes.len() == 16 {
        Ok(bytes)
    } else {
        Err(Error::invalid(format!("an MD5 digest must be 16 bytes long, not {}", bytes.len())))
    }
}

/// Validates a checksum and its value. Returns `None` if no algorithm is set.
pub fn checksum(sum: Option<om::Checksum>) -> Result<Option<ChecksumRow>, Error> {
    match sum.filter(|sum| sum.algorithm != 0) {
        Some(sum) if checksum_length(sum.algorithm) == Some(sum.value.len()) => Ok(Some(sum.into())),
        Some(sum) => Err(Error::invalid(format!(
            "invalid checksum: algorithm {} is unknown or does not produce {} bytes",
            sum.algorithm,
            sum.value.len()
        ))),
        None => Ok(None),
    }
}

/// Validates the checksum algorithm and type of a new upload, and drops any value.
pub fn checksum_kind(sum: Option<&om::Checksum>) -> Result<Option<ChecksumRow>, Error> {
    match sum.filter(|sum| sum.algorithm != 0) {
        None => Ok(None),
        Some(sum) if checksum_length(sum.algorithm).is_none() => {
            Err(Error::invalid(format!("unknown checksum algorithm {}", sum.algorithm)))
        }
        Some(sum) => Ok(Some(ChecksumRow { composite: sum.composite, algorithm: sum.algorithm, ..Default::default() })),
    }
}

/// Validates the preconditions of a request.
pub fn conditions(wire: Option<om::Conditions>) -> Result<Conditions, Error> {
    let wire = wire.unwrap_or_default();
    let etag = |bytes, parts| Ok::<_, Error>(Some((md5(bytes)?, parts)).filter(|(md5, _)| !md5.is_empty()));
    Ok(Conditions {
        if_absent: wire.if_absent,
        if_present: wire.if_present,
        if_match: etag(wire.if_match_md5, wire.if_match_parts)?,
        if_none_match: etag(wire.unless_md5, wire.unless_parts)?,
        if_generation: wire.if_generation,
        replica: wire.replica.map(replica_write).transpose()?,
    })
}

/// Validates the identity of a copied version.
pub fn replica_write(write: om::ReplicaWrite) -> Result<Box<om::ReplicaWrite>, Error> {
    version(&write.version)?.ok_or_else(|| Error::invalid("a replica needs the ID of its version"))?;
    md5(write.etag_md5.clone())?;
    write.lock.map(lock).transpose()?;
    if write.modified_ms > ozone_common::time::LATEST_MS {
        return Err(Error::invalid("the modification time of a replica is after the year 9999"));
    }
    Ok(Box::new(write))
}

fn check_metadata(meta: &om::ObjectMeta) -> Result<(), Error> {
    let size =
        |map: &std::collections::HashMap<String, String>| map.iter().map(|(n, v)| n.len() + v.len()).sum::<usize>();
    let user = size(&meta.user);
    if user > USER_METADATA_MAX {
        let message = format!("user metadata of {user} bytes exceeds the maximum of {USER_METADATA_MAX} bytes");
        return Err(Error::new(ErrorCode::MetadataTooLarge, message));
    }
    check_s3_acl(meta.acl.as_ref())?;
    tag::check(meta.tags.iter().map(|(name, value)| (name.as_str(), value.as_str())), OBJECT_TAGS_MAX)?;
    meta.lock.map(lock).transpose()?;
    let headers = size(&meta.headers);
    if headers > HEADERS_MAX {
        let message = format!("headers of {headers} bytes exceed the maximum of {HEADERS_MAX} bytes");
        return Err(Error::new(ErrorCode::MetadataTooLarge, message));
    }
    meta.encryption.as_ref().map_or(Ok(()), check_encryption)
}

/// Validates the sizes of an object's encryption metadata.
pub fn check_encryption(encryption: &om::Encryption) -> Result<(), Error> {
    salt(encryption.salt.clone())?;
    let size = encryption.key.len() + encryption.wrapped.len() + encryption.context.len();
    if size > ENCRYPTION_MAX {
        let message = format!("encryption metadata of {size} bytes exceeds the maximum of {ENCRYPTION_MAX} bytes");
        return Err(Error::new(ErrorCode::MetadataTooLarge, message));
    }
    Ok(())
}

/// Validates the salt from which the data's encryption key is derived. The salt is empty for unencrypted data.
pub fn salt(bytes: Bytes) -> Result<Bytes, Error> {
    match bytes.len() {
        0 | SALT_LENGTH | ozone_encryption::WRAPPED_KEY_LEN => Ok(bytes),
        length => Err(Error::invalid(format!("an encryption salt must be {SALT_LENGTH} bytes long, not {length}"))),
    }
}

/// Checks that the encryption overhead does not exceed the stored length.
pub fn overhead(overhead: u64, length: u64) -> Result<u64, Error> {
    match overhead <= length {
        true => Ok(overhead),
        false => Err(Error::invalid(format!("encryption overhead {overhead} exceeds the stored length {length}"))),
    }
}

/// Validates an object's S3 ACL.
pub fn check_s3_acl(acl: Option<&om::S3Acl>) -> Result<(), Error> {
    let grants = acl.map_or(&[][..], |acl| &acl.grants);
    if grants.len() > S3_GRANTS_MAX {
        return Err(Error::invalid(format!("ACL of {} grants exceeds the maximum of {S3_GRANTS_MAX}", grants.len())));
    }
    grants.iter().filter(|grant| !grant.user.is_empty()).try_for_each(|grant| name(&grant.user, "a grantee"))
}

/// Validates at most `limit` tags of an object or bucket, and sorts them by name.
pub fn tags(tags: HashMap<String, String>, limit: usize) -> Result<Vec<Pair>, Error> {
    tag::check(tags.iter().map(|(name, value)| (name.as_str(), value.as_str())), limit)?;
    Ok(to_pairs(tags))
}

/// Validates an object lock. A retention mode and a retain-until time must be set together.
pub fn lock(lock: om::Lock) -> Result<om::Lock, Error> {
    match (lock.mode, lock.until_ms) {
        (0, 0) | (1 | 2, 1..) => Ok(lock),
        (mode, until_ms) => {
            Err(Error::invalid(format!("invalid object lock: mode {mode}, retained until {until_ms} ms")))
        }
    }
}

/// Validates a bucket's default retention.
pub fn bucket_lock(lock: om::BucketLock) -> Result<BucketLockRow, Error> {
    let om::BucketLock { mode, days, years } = lock;
    match (mode, days, years) {
        (0, 0, 0) | (1 | 2, 1..=RETENTION_DAYS_MAX, 0) | (1 | 2, 0, 1..=RETENTION_YEARS_MAX) => {
            Ok(BucketLockRow { mode, days, years })
        }
        _ => Err(Error::invalid(format!(
            "invalid default retention (mode {mode}, {days} days, {years} years): set a mode and either 1 to \
             {RETENTION_DAYS_MAX} days or 1 to {RETENTION_YEARS_MAX} years"
        ))),
    }
}

/// Parses an object's replication. Returns `None` for an empty string, which selects the bucket's replication.
pub fn replication(text: &str) -> Result<Option<Replication>, Error> {
    if text.is_empty() { Ok(None) } else { Replication::parse_requested(text).map(Some) }
}

/// Converts the origin of a new key to its S3 event type.
pub fn origin(number: i32) -> Result<EventType, Error> {
    match om::KeyOrigin::try_from(number) {
        Ok(om::KeyOrigin::Put) => Ok(EventType::Put),
        Ok(om::KeyOrigin::Copy) => Ok(EventType::Copy),
        Ok(om::KeyOrigin::Form) => Ok(EventType::Post),
        Err(_) => Err(Error::invalid(format!("unknown key origin {number}"))),
    }
}

/// Validates an object's metadata and converts it to its stored form.
pub fn object_metadata(meta: Option<om::ObjectMeta>) -> Result<ObjectMetadata, Error> {
    let meta = meta.unwrap_or_default();
    check_metadata(&meta)?;
    let etag_md5 = md5(meta.etag_md5.clone())?;
    let etag_parts = meta.etag_parts;
    let checksum = checksum(meta.checksum.clone())?;
    let replication = replication(&meta.replication)?;
    let (content_type, meta) = pack_meta(meta);
    Ok(ObjectMetadata { etag_md5, etag_parts, checksum, content_type, meta, replication, ..ObjectMetadata::default() })
}

/// Validates and converts the metadata of a new multipart upload, which has no ETag and no checksum value yet.
pub fn upload_metadata(meta: Option<om::ObjectMeta>) -> Result<ObjectMetadata, Error> {
    let meta = meta.unwrap_or_default();
    check_metadata(&meta)?;
    let checksum = checksum_kind(meta.checksum.as_ref())?;
    let replication = replication(&meta.replication)?;
    let (content_type, meta) = pack_meta(meta);
    Ok(ObjectMetadata { checksum, content_type, meta, replication, ..ObjectMetadata::default() })
}

/// Validates a change to filesystem attributes.
///
/// # Errors
/// `InvalidArgument` if the mode exceeds 07777, or the name of an owner, group or attribute is empty or too long.
pub fn attributes(request: om::SetAttributes) -> Result<SetAttributes, Error> {
    check_mode(request.mode)?;
    let mut extended: Vec<(String, Bytes)> = request.extended.into_iter().collect();
    extended.sort_unstable();
    let names =
        extended.iter().map(|(name, _)| name).chain(&request.removed).chain(&request.owner).chain(&request.group);
    for name in names {
        self::name(name, "an owner, group or attribute")?;
    }
    let present = request.if_extended.into_iter().map(|(name, value)| (name, Some(value)));
    let mut expected_extended: Vec<_> = present.chain(request.if_absent.into_iter().map(|name| (name, None))).collect();
    expected_extended.sort_unstable();
    for (name, _) in &expected_extended {
        self::name(name, "an attribute")?;
    }
    Ok(SetAttributes {
        address: address(request.bucket)?,
        path: path(request.path)?,
        mode: request.mode,
        owner: request.owner,
        group: request.group,
        modified_ms: request.modified_ms,
        accessed_ms: request.accessed_ms,
        extended,
        removed: request.removed,
        expected_mode: request.if_mode,
        expected_extended,
        requires_enforcement: request.if_enforced,
    })
}

/// Validates the filesystem attributes of a new file or directory.
///
/// # Errors
/// `InvalidArgument` if the mode exceeds 07777, the group name is too long, or extended attributes are present.
pub fn new_attributes(attributes: Option<om::Attributes>) -> Result<Option<NewAttributes>, Error> {
    let Some(om::Attributes { mode, group, accessed_ms, extended, block_size, unmasked_mode, .. }) = attributes else {
        return Ok(None);
    };
    check_mode(mode)?;
    check_mode(unmasked_mode)?;
    if !group.is_empty() {
        name(&group, "a group")?;
    }
    if !extended.is_empty() {
        return Err(Error::invalid("extended attributes can be set only after the file or directory is created"));
    }
    let mode = mode.map_or(0, |mode| mode + 1);
    let requested = AttributesRow { mode, group, accessed_ms, block_size, ..AttributesRow::default() };
    Ok(Some(NewAttributes { requested, unmasked_mode }))
}

fn check_mode(mode: Option<u32>) -> Result<(), Error> {
    match mode.filter(|mode| *mode > 0o7777) {
        Some(mode) => Err(Error::invalid(format!("mode {mode:o} exceeds the maximum of 7777"))),
        None => Ok(()),
    }
}

/// Checks that a name is 1 to 255 bytes long. `subject` describes its bearer in the error message.
pub fn name(name: &str, subject: &str) -> Result<(), Error> {
    match name.len() {
        1..=PATH_PART_LENGTH_MAX => Ok(()),
        length => Err(Error::invalid(format!(
            "the name of {subject} must be 1 to {PATH_PART_LENGTH_MAX} bytes, not {length}"
        ))),
    }
}

/// Validates the data of a commit, which is either blocks or an inline value.
///
/// # Errors
/// - `InvalidArgument` if the commit has both, or has inline bytes without `is_inline`.
/// - `ChecksumMismatch` if the inline bytes do not match the writer's `crc`.
pub fn data(
    blocks: Vec<Block>,
    grant_ids: Vec<u64>,
    inline: Bytes,
    is_inline: bool,
    crc: Option<u32>,
) -> Result<Data, Error> {
    match is_inline {
        true if !blocks.is_empty() => Err(Error::invalid("a commit cannot have both blocks and inline bytes")),
        true if crc.is_some_and(|crc| crc != ozone_common::checksum::crc32c(&inline)) => Err(Error::new(
            ozone_common::ErrorCode::ChecksumMismatch,
            "commit refused: the inline bytes were corrupted on their way to the OM; write the object again",
        )),
        true => Ok(Data::Inline(inline)),
        false if !inline.is_empty() => Err(Error::invalid("a commit has inline bytes but is not marked as inline")),
        false => Ok(Data::Blocks { blocks, grants: grants(grant_ids), shared: None }),
    }
}

/// Returns the ids of a commit's grants, sorted and without duplicates.
pub fn grants(ids: Vec<u64>) -> Vec<GrantId> {
    let mut ids: Vec<GrantId> = ids.into_iter().map(GrantId).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_request_fields() {
        assert!(part(0).is_err() && part(10_001).is_err() && part(65_537).is_err());
        assert_eq!((part(1).unwrap(), part(10_000).unwrap()), (1, 10_000));
        assert!(md5(Bytes::from(vec![0; 15])).is_err());
        assert!(md5(Bytes::from(vec![0; 16])).is_ok() && md5(Bytes::new()).is_ok());
        let sum =
            |algorithm, length| Some(om::Checksum { algorithm, value: vec![0; length].into(), ..Default::default() });
        for (algorithm, length) in [(1, 4), (2, 4), (3, 8), (4, 20), (5, 32)] {
            assert!(checksum(sum(algorithm, length)).unwrap().is_some());
            assert!(checksum(sum(algorithm, length + 1)).is_err());
        }
        assert!(checksum(sum(6, 4)).is_err());
        assert!(checksum(sum(0, 4)).unwrap().is_none());
        assert_eq!(upload("zzz").unwrap_err().code, ErrorCode::UploadNotFound);
        let meta = |bytes: usize| {
            let user = [("k".to_owned(), "v".repeat(bytes - 1))].into();
            object_metadata(Some(om::ObjectMeta { user, ..Default::default() })).map(|_| ())
        };
        assert!(meta(USER_METADATA_MAX).is_ok());
        assert_eq!(meta(USER_METADATA_MAX + 1).unwrap_err().code, ErrorCode::MetadataTooLarge);
        assert!(address(None).is_err());
        assert_eq!(grants(vec![3, 1, 3]), [GrantId(1), GrantId(3)]);
    }
}
