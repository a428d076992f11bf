//! Compares the data of objects with that of their copies. Each site reads its own, and only hashes cross the link.

use anyhow::Result;
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::site::{RANGE_LENGTH_MAX, is_gone};
use ozone_common::Error;
use ring::digest::{Context, Digest, SHA256};

use crate::connect::Connection;

/// The result for one object.
pub enum Outcome {
    Equal,
    /// The object was deleted or replaced meanwhile.
    Gone,
    /// The kind of difference, and the error of a read.
    Different(&'static str, String),
}

async fn hash_own(
    connection: &Connection,
    bucket: &om::BucketAddress,
    range: &om::ObjectRange,
) -> Result<Digest, Error> {
    let client = &connection.client;
    let ctx = &connection.context();
    let own = range.object.clone().map(Box::new);
    let lookup = om::VerifySite { bucket: Some(bucket.clone()), own, ..Default::default() };
    let found = client.verify_site(ctx, lookup).await?.found.unwrap_or_default();
    let range = range.offset..range.offset + range.length;
    // A policy may deny the admin a lookup of the key. Then only a lease gets the reader new tokens and locations.
    let lease = client.lease(&found, range.clone());
    let mut reader = client.leased_reader(ctx, bucket, &found, range, lease)?;
    let mut hash = Context::new(&SHA256);
    while let Some(chunk) = reader.next().await? {
        hash.update(&chunk);
    }
    Ok(hash.finish())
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
        let om::RangeHash { sha256, error, is_gone: is_copy_gone } = other?.hash.unwrap_or_default();
        return Ok(match own {
            // The other site had the copy when the keys were compared, and has followed a change since.
            _ if is_copy_gone => Outcome::Gone,
            Err(error) if is_gone(error.code) => Outcome::Gone,
            Err(error) => Outcome::Different("unreadable", error.message),
            Ok(_) if sha256.is_empty() => Outcome::Different("unreadable-copy", error),
            Ok(own) if own.as_ref() != sha256 => Outcome::Different("data", String::new()),
            Ok(_) => continue,
        });
    }
    Ok(Outcome::Equal)
}
