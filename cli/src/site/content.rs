//! Compares the data of objects with that of their copies. Each site reads its own, and only hashes cross the link.

use anyhow::Result;
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::site::RANGE_LENGTH_MAX;
use ozone_common::{Error, ErrorCode};
use ring::digest::{Context, Digest, SHA256};

use crate::connect::Connection;

/// The result for one object.
pub enum Outcome {
    Equal,
    /// The object, or the snapshot of its round, was deleted meanwhile.
    Gone,
    /// The kind of difference, and the error of a read.
    Different(&'static str, String),
}

async fn hash_own(
    connection: &Connection,
    bucket: &om::BucketAddress,
    range: &om::ObjectRange,
) -> Result<Digest, Error> {
    let (client, ctx) = (&connection.client, &connection.context());
    let om::SiteObject { copy, version, modified_ms, .. } = range.object.clone().unwrap_or_default();
    let lookup = om::LookupKey {
        bucket: Some(bucket.clone()),
        key: copy,
        version,
        want_data: true,
        only_range: true,
        data_offset: range.offset,
        data_length: range.length,
        ..Default::default()
    };
    let found = client.lookup_key(ctx, lookup).await?;
    if found.info.as_ref().is_none_or(|info| info.modified_ms != modified_ms) {
        return Err(Error::new(ErrorCode::KeyChanged, "the version `null` was replaced"));
    }
    let mut reader = client.reader(ctx, bucket, &found, range.offset..range.offset + range.length)?;
    let mut hash = Context::new(&SHA256);
    while let Some(chunk) = reader.next().await? {
        hash.update(&chunk);
    }
    Ok(hash.finish())
}

const fn is_gone(error: &Error) -> bool {
    use ErrorCode::{KeyChanged, KeyNotFound, SnapshotNotFound, VersionNotFound};
    matches!(error.code, KeyNotFound | VersionNotFound | SnapshotNotFound | KeyChanged)
}

/// Compares one object, and stops at its first difference.
pub async fn compare(connection: &Connection, bucket: &om::BucketAddress, object: &om::SiteObject) -> Result<Outcome> {
    for offset in (0..object.length).step_by(RANGE_LENGTH_MAX as usize) {
        let length = RANGE_LENGTH_MAX.min(object.length - offset);
        let range = om::ObjectRange { object: Some(object.clone()), offset, length };
        let request = om::VerifySite { bucket: Some(bucket.clone()), range: Some(range.clone()), ..Default::default() };
        let ctx = connection.context();
        let (own, other) =
            tokio::join!(hash_own(connection, bucket, &range), connection.client.verify_site(&ctx, request));
        let om::RangeHash { sha256, error } = other?.hash.unwrap_or_default();
        // The other site may have followed a delete that came after this site's read.
        let own = if sha256.is_empty() { hash_own(connection, bucket, &range).await } else { own };
        return Ok(match own {
            Err(error) if is_gone(&error) => Outcome::Gone,
            Err(error) => Outcome::Different("unreadable", error.message),
            Ok(_) if sha256.is_empty() => Outcome::Different("unreadable-copy", error),
            Ok(own) if own.as_ref() != sha256 => Outcome::Different("data", String::new()),
            Ok(_) => continue,
        });
    }
    Ok(Outcome::Equal)
}
