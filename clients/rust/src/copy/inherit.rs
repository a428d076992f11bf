//! The rule for the metadata that a copy inherits from its source.

use std::collections::HashMap;

use ozone_common::{Error, ErrorCode};
use ozone_proto::lifecycle::STORAGE_CLASS_HEADER;
use ozone_proto::om::v1 as om;

/// The stored headers that a copy does not inherit, as in S3's CopyObject.
pub const HEADERS_NOT_INHERITED: [&str; 2] = [STORAGE_CLASS_HEADER, "x-amz-website-redirect-location"];

/// Selects what a copy inherits besides the ETag and the checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Inherit {
    /// Whether it inherits the headers and the user metadata.
    pub metadata: bool,
    /// Whether it inherits the tags.
    pub tags: bool,
}

impl Inherit {
    /// Everything that describes the data.
    pub const ALL: Self = Self { metadata: true, tags: true };
    /// Only the ETag and the checksum.
    pub const DIGESTS: Self = Self { metadata: false, tags: false };
}

/// Returns the metadata for a copy of the whole object `source`. A copy inherits what describes the data. Its writer
/// and its bucket decide who can access it and how it is stored.
///
/// # Errors
/// `PermissionDenied` if the copy is to inherit tags that the caller may not read.
///
/// # Examples
/// See [`Client::copy_key`](crate::Client::copy_key).
pub fn inherited_meta(source: &om::KeyInfo, inherit: Inherit) -> Result<om::ObjectMeta, Error> {
    // A lookup can also withhold the ACL and the lock, which no copy inherits.
    if inherit.tags && source.withheld.iter().any(|part| part == "tags") {
        let name = String::from_utf8_lossy(&source.key);
        let text = format!("cannot copy `{name}` with its tags: policies do not allow s3:GetObjectTagging");
        return Err(Error::new(ErrorCode::PermissionDenied, text));
    }
    // Every field is named, so that a new one does not compile until it has a rule.
    let om::ObjectMeta {
        etag_md5,
        etag_parts,
        checksum,
        mut headers,
        user,
        tags,
        acl: _,
        is_bucket_owners: _,
        lock: _,
        encryption: _,
        replication: _,
    } = source.meta.clone().unwrap_or_default();
    headers.retain(|name, _| !HEADERS_NOT_INHERITED.contains(&name.as_str()));
    let (headers, user) = if inherit.metadata { (headers, user) } else { Default::default() };
    let tags = if inherit.tags { tags } else { HashMap::new() };
    Ok(om::ObjectMeta { etag_md5, etag_parts, checksum, headers, user, tags, ..om::ObjectMeta::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_inherits_only_what_describes_its_data() {
        let map = |names: &[&str]| names.iter().map(|name| ((*name).to_owned(), "x".to_owned())).collect();
        let checksum = Some(om::Checksum::from_crc32c(7));
        let digests = om::ObjectMeta { etag_md5: vec![1; 16].into(), etag_parts: 2, checksum, ..Default::default() };
        let all =
            om::ObjectMeta { headers: map(&["expires"]), user: map(&["u"]), tags: map(&["t"]), ..digests.clone() };
        let meta = om::ObjectMeta {
            headers: map(&["expires", "x-amz-storage-class", "x-amz-website-redirect-location"]),
            acl: Some(om::S3Acl::default()),
            is_bucket_owners: true,
            lock: Some(om::Lock::default()),
            encryption: Some(om::Encryption::default()),
            replication: "RATIS/ONE".into(),
            ..all.clone()
        };
        let mut source = om::KeyInfo { meta: Some(meta), withheld: vec!["ACL".into()], ..Default::default() };
        assert_eq!(inherited_meta(&source, Inherit::ALL), Ok(all));
        source.withheld.push("tags".into());
        assert_eq!(inherited_meta(&source, Inherit::ALL).unwrap_err().code, ErrorCode::PermissionDenied);
        assert_eq!(inherited_meta(&source, Inherit::DIGESTS), Ok(digests));
    }
}
