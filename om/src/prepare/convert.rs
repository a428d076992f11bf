//! From the wire's messages to settled commands: every name, length and number is checked here, once.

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
    Address, BucketLockRow, Conditions, Data, Facts, SetAttributes, VersionId, Versioning, What,
};
use crate::tables::key::{AttributesRow, ChecksumRow, Pair, pack_meta, pairs};
use crate::tables::upload::UploadId;

/// LIMIT: grants of an S3 ACL.
const S3_GRANTS_MAX: usize = 100;
/// LIMIT: bytes of all standard headers of an object together.
const HEADERS_MAX: usize = 8 << 10;
/// LIMIT: bytes of what says how an object is encrypted: names, a wrapped key, a context.
const ENCRYPTION_MAX: usize = 8 << 10;
/// Bytes of a salt.
const SALT: usize = 16;

/// A bucket's address.
pub fn address(address: Option<om::BucketAddress>) -> Result<Address, Error> {
    let om::BucketAddress { volume, bucket } = required(address, "bucket")?;
    Ok(Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(bucket)? })
}

/// A key.
pub fn key(key: Bytes) -> Result<KeyName, Error> {
    KeyName::new(key)
}

/// A path; `None`: the bucket's own directory.
pub fn path(path: Bytes) -> Result<Option<KeyName>, Error> {
    if path.is_empty() { Ok(None) } else { KeyName::new(path).map(Some) }
}

/// An upload's id. One that is malformed names none.
pub fn upload(text: &str) -> Result<UploadId, Error> {
    UploadId::parse(text).ok_or_else(|| crate::core::no_upload(text.escape_debug()))
}

/// A version's id; empty = none is named.
pub fn version(text: &str) -> Result<Option<VersionId>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    let unknown = || Error::invalid(format!("version id `{}` is none", text.escape_debug()));
    VersionId::parse(text).map(Some).ok_or_else(unknown)
}

/// What becomes of what keys were before.
pub fn versioning(number: i32) -> Result<Versioning, Error> {
    match om::Versioning::try_from(number) {
        Ok(om::Versioning::Off) => Ok(Versioning::Off),
        Ok(om::Versioning::Enabled) => Ok(Versioning::Enabled),
        Ok(om::Versioning::Suspended) => Ok(Versioning::Suspended),
        Err(_) => Err(Error::invalid(format!("versioning {number} is not known"))),
    }
}

/// A part's number.
pub fn part(number: u32) -> Result<u16, Error> {
    match u16::try_from(number) {
        Ok(part) if part != 0 && number <= PART_NUMBER_MAX => Ok(part),
        _ => Err(Error::invalid(format!("part number {number}; 1 to {PART_NUMBER_MAX} are possible"))),
    }
}

/// An MD5, or none.
pub fn md5(bytes: Bytes) -> Result<Bytes, Error> {
    if bytes.is_empty() || bytes.len() == 16 {
        Ok(bytes)
    } else {
        Err(Error::invalid(format!("an MD5 of {} bytes", bytes.len())))
    }
}

/// A checksum with a value; `None` where there is none.
pub fn checksum(sum: Option<om::Checksum>) -> Result<Option<ChecksumRow>, Error> {
    match sum.filter(|sum| sum.algorithm != 0) {
        Some(sum) if checksum_length(sum.algorithm) == Some(sum.value.len()) => Ok(Some(sum.into())),
        Some(sum) => Err(Error::invalid(format!(
            "a checksum of algorithm {} with {} bytes; it is not known or not of that length",
            sum.algorithm,
            sum.value.len()
        ))),
        None => Ok(None),
    }
}

/// Which checksum an upload is to have: an algorithm, no value.
pub fn checksum_kind(sum: Option<&om::Checksum>) -> Result<Option<ChecksumRow>, Error> {
    match sum.filter(|sum| sum.algorithm != 0) {
        None => Ok(None),
        Some(sum) if checksum_length(sum.algorithm).is_none() => {
            Err(Error::invalid(format!("checksum algorithm {} is not known", sum.algorithm)))
        }
        Some(sum) => Ok(Some(ChecksumRow { composite: sum.composite, algorithm: sum.algorithm, ..Default::default() })),
    }
}

/// Conditions.
pub fn conditions(wire: Option<om::Conditions>) -> Result<Conditions, Error> {
    let wire = wire.unwrap_or_default();
    let tag = |bytes, parts| Ok::<_, Error>(Some((md5(bytes)?, parts)).filter(|(md5, _)| !md5.is_empty()));
    Ok(Conditions {
        if_absent: wire.if_absent,
        if_present: wire.if_present,
        if_match: tag(wire.if_match_md5, wire.if_match_parts)?,
        unless: tag(wire.unless_md5, wire.unless_parts)?,
        if_generation: wire.if_generation,
    })
}

fn check_sizes(meta: &om::ObjectMeta) -> Result<(), Error> {
    let size =
        |map: &std::collections::HashMap<String, String>| map.iter().map(|(n, v)| n.len() + v.len()).sum::<usize>();
    let user = size(&meta.user);
    if user > USER_METADATA_MAX {
        let message = format!("user metadata of {user} bytes; {USER_METADATA_MAX} are the most");
        return Err(Error::new(ErrorCode::MetadataTooLarge, message));
    }
    s3_acl(meta.acl.as_ref())?;
    tag::check(meta.tags.iter().map(|(name, value)| (name.as_str(), value.as_str())), OBJECT_TAGS_MAX)?;
    meta.lock.map(lock).transpose()?;
    let headers = size(&meta.headers);
    if headers > HEADERS_MAX {
        let message = format!("headers of {headers} bytes; {HEADERS_MAX} are the most");
        return Err(Error::new(ErrorCode::MetadataTooLarge, message));
    }
    if let Some(om::Encryption { key, wrapped, context, salt, .. }) = &meta.encryption {
        self::salt(salt.clone())?;
        let size = key.len() + wrapped.len() + context.len();
        if size > ENCRYPTION_MAX {
            let message = format!("{size} bytes say how the object is encrypted; {ENCRYPTION_MAX} are the most");
            return Err(Error::new(ErrorCode::MetadataTooLarge, message));
        }
    }
    Ok(())
}

/// What the key of encrypted bytes is made with; none where they are plain.
pub fn salt(bytes: Bytes) -> Result<Bytes, Error> {
    match bytes.len() {
        0 | SALT => Ok(bytes),
        length => Err(Error::invalid(format!("a salt of {length} bytes; {SALT} are needed"))),
    }
}

/// How many of `length` stored bytes are not the object's own.
pub fn overhead(overhead: u64, length: u64) -> Result<u64, Error> {
    match overhead <= length {
        true => Ok(overhead),
        false => Err(Error::invalid(format!("{overhead} bytes of {length} cannot be added by encryption"))),
    }
}

/// The S3 ACL of an object.
pub fn s3_acl(acl: Option<&om::S3Acl>) -> Result<(), Error> {
    let grants = acl.map_or(&[][..], |acl| &acl.grants);
    if grants.len() > S3_GRANTS_MAX {
        return Err(Error::invalid(format!("an ACL of {} grants; {S3_GRANTS_MAX} are the most", grants.len())));
    }
    grants.iter().filter(|grant| !grant.user.is_empty()).try_for_each(|grant| name(&grant.user, "a grantee"))
}

/// Tags, of which an object or bucket can have so many.
pub fn tags(tags: HashMap<String, String>, most: usize) -> Result<Vec<Pair>, Error> {
    tag::check(tags.iter().map(|(name, value)| (name.as_str(), value.as_str())), most)?;
    Ok(pairs(tags))
}

/// A lock. Where nothing is retained, there is no time for it.
pub fn lock(lock: om::Lock) -> Result<om::Lock, Error> {
    match (lock.mode, lock.until_ms) {
        (0, 0) | (1 | 2, 1..) => Ok(lock),
        (mode, until_ms) => Err(Error::invalid(format!("a lock of mode {mode} until {until_ms}"))),
    }
}

/// How long new keys are retained.
pub fn bucket_lock(lock: om::BucketLock) -> Result<BucketLockRow, Error> {
    let om::BucketLock { mode, days, years } = lock;
    match (mode, days, years) {
        (0, 0, 0) | (1 | 2, 1..=RETENTION_DAYS_MAX, 0) | (1 | 2, 0, 1..=RETENTION_YEARS_MAX) => {
            Ok(BucketLockRow { mode, days, years })
        }
        _ => Err(Error::invalid(format!(
            "retention of mode {mode} for {days} days and {years} years: either of them is possible, to {RETENTION_DAYS_MAX} and {RETENTION_YEARS_MAX}"
        ))),
    }
}

/// How an object's bytes are kept; `None`: as its bucket says.
fn replication(text: &str) -> Result<Option<Replication>, Error> {
    if text.is_empty() { Ok(None) } else { Replication::asked(text).map(Some) }
}

/// How a key comes about.
pub fn origin(number: i32) -> Result<What, Error> {
    match om::KeyOrigin::try_from(number) {
        Ok(om::KeyOrigin::Put) => Ok(What::Put),
        Ok(om::KeyOrigin::Copy) => Ok(What::Copy),
        Ok(om::KeyOrigin::Form) => Ok(What::Post),
        Err(_) => Err(Error::invalid(format!("origin {number} of a key is not known"))),
    }
}

/// What belongs to an object besides its bytes.
pub fn facts(meta: Option<om::ObjectMeta>) -> Result<Facts, Error> {
    let meta = meta.unwrap_or_default();
    check_sizes(&meta)?;
    let (etag_md5, etag_parts) = (md5(meta.etag_md5.clone())?, meta.etag_parts);
    let (checksum, replication) = (checksum(meta.checksum.clone())?, replication(&meta.replication)?);
    let (content_type, meta) = pack_meta(meta);
    Ok(Facts { etag_md5, etag_parts, checksum, content_type, meta, attributes: None, replication })
}

/// The same of an object that an upload will make: no etag, and only the kind of a checksum.
pub fn upload_facts(meta: Option<om::ObjectMeta>) -> Result<Facts, Error> {
    let meta = meta.unwrap_or_default();
    check_sizes(&meta)?;
    let (checksum, replication) = (checksum_kind(meta.checksum.as_ref())?, replication(&meta.replication)?);
    let (content_type, meta) = pack_meta(meta);
    Ok(Facts { checksum, content_type, meta, replication, ..Facts::default() })
}

/// A change of what only filesystems know.
///
/// # Errors
/// `InvalidArgument`: a mode beyond 07777, a name of a user, group or attribute that is empty or too long.
pub fn attributes(set: om::SetAttributes) -> Result<SetAttributes, Error> {
    check_mode(set.mode)?;
    let mut extended: Vec<(String, Bytes)> = set.extended.into_iter().collect();
    extended.sort_unstable();
    let names = extended.iter().map(|(name, _)| name).chain(&set.removed).chain(&set.owner).chain(&set.group);
    for name in names {
        self::name(name, "an owner, group or attribute")?;
    }
    Ok(SetAttributes {
        address: address(set.bucket)?,
        path: key(set.path)?,
        mode: set.mode,
        owner: set.owner,
        group: set.group,
        modified_ms: set.modified_ms,
        accessed_ms: set.accessed_ms,
        extended,
        removed: set.removed,
    })
}

/// What filesystems know of a file or directory that is made; `None` where nobody says anything.
///
/// # Errors
/// `InvalidArgument`: a mode beyond 07777, a group with a name that is too long, extended attributes.
pub fn new_attributes(attributes: Option<om::Attributes>) -> Result<Option<AttributesRow>, Error> {
    let Some(om::Attributes { mode, group, accessed_ms, extended, block_size }) = attributes else { return Ok(None) };
    check_mode(mode)?;
    if !group.is_empty() {
        name(&group, "a group")?;
    }
    if !extended.is_empty() {
        return Err(Error::invalid("extended attributes are set once the file or directory is there"));
    }
    let mode = mode.map_or(0, |mode| mode + 1);
    let row = AttributesRow { mode, group, accessed_ms, extended: Vec::new(), block_size };
    Ok((row != AttributesRow::default()).then_some(row))
}

fn check_mode(mode: Option<u32>) -> Result<(), Error> {
    match mode.filter(|mode| *mode > 0o7777) {
        Some(mode) => Err(Error::invalid(format!("mode {mode:o}; 7777 is the most"))),
        None => Ok(()),
    }
}

/// A name of one to 255 bytes.
pub fn name(name: &str, of: &str) -> Result<(), Error> {
    match name.len() {
        1..=PATH_PART_LENGTH_MAX => Ok(()),
        length => {
            Err(Error::invalid(format!("{of} with a name of {length} bytes; 1 to {PATH_PART_LENGTH_MAX} are possible")))
        }
    }
}

/// The bytes of a commit.
///
/// # Errors
/// `InvalidArgument`: both blocks and inline bytes. `ChecksumMismatch`: the inline bytes do not match the writer's `crc`.
pub fn data(
    blocks: Vec<Block>,
    ids: Vec<u64>,
    inline: Bytes,
    is_inline: bool,
    crc: Option<u32>,
) -> Result<Data, Error> {
    match is_inline {
        true if !blocks.is_empty() => Err(Error::invalid("a commit has blocks or inline bytes, not both")),
        true if crc.is_some_and(|crc| crc != ozone_common::checksum::crc32c(&inline)) => Err(Error::new(
            ozone_common::ErrorCode::ChecksumMismatch,
            "commit refused: the inline bytes were corrupted on their way to the OM; write the object again",
        )),
        true => Ok(Data::Inline(inline)),
        false if !inline.is_empty() => Err(Error::invalid("inline bytes in a commit that says it has none")),
        false => Ok(Data::Blocks { blocks, grants: grants(ids) }),
    }
}

/// Grants that a commit draws from.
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
    fn bounds_of_everything_that_arrives() {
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
            facts(Some(om::ObjectMeta { user, ..Default::default() })).map(|_| ())
        };
        assert!(meta(USER_METADATA_MAX).is_ok());
        assert_eq!(meta(USER_METADATA_MAX + 1).unwrap_err().code, ErrorCode::MetadataTooLarge);
        assert!(address(None).is_err());
        assert_eq!(grants(vec![3, 1, 3]), [GrantId(1), GrantId(3)]);
    }
}
