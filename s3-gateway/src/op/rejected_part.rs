//! Names the part because of which the OM rejected a CompleteMultipartUpload request. The OM's error has only a code,
//! so the gateway compares the request with the stored parts.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_common::Error;
use ozone_common::limits::{LIST_LIMIT_MAX, PART_LENGTH_MIN};
use tokio::task::spawn_blocking;

use super::ObjectRef;
use super::backend::Backend;
use crate::error::{S3Code, S3Error};
use crate::gateway::ObjectService;
use crate::xml::parse;

impl<B: Backend> ObjectService<B> {
    /// Adds the number and the ETag of the rejected part to `error`. `list` is the body that `request` was parsed from.
    pub(super) async fn name_rejected_part(
        &self,
        error: S3Error,
        object: &ObjectRef,
        request: &om::CompleteUpload,
        list: Bytes,
    ) -> S3Error {
        if !matches!(error.code, S3Code::InvalidPart | S3Code::EntityTooSmall) {
            return error;
        }
        // The rejection matters more than its details, so it is also the response if the listing fails.
        let Ok(stored) = self.stored_parts(object, &request.upload).await else { return error };
        let Some(number) = find_rejected(error.code, &request.parts, &stored) else { return error };
        let error = error.detail("PartNumber", number.to_string());
        // Parsing 10,000 parts takes too long for a runtime thread.
        match spawn_blocking(move || listed_etag(&list, number)).await {
            Ok(Some(etag)) => error.detail("ETag", etag),
            Ok(None) | Err(_) => error,
        }
    }

    async fn stored_parts(&self, object: &ObjectRef, upload: &str) -> Result<BTreeMap<u32, om::PartInfo>, Error> {
        let mut parts = BTreeMap::new();
        loop {
            let request = om::ListParts {
                bucket: Some(object.address()),
                key: object.key.clone(),
                upload: upload.to_owned(),
                after_part: parts.last_key_value().map_or(0, |(number, _)| *number),
                limit: LIST_LIMIT_MAX,
            };
            let page = self.shared.client.list_parts(&object.ctx.renewed(self.shared.timeout()), request).await?;
            parts.extend(page.parts.into_iter().map(|part| (part.part, part)));
            if !page.truncated {
                return Ok(parts);
            }
        }
    }
}

/// Returns the number of the first listed part to which an error with `code` applies.
fn find_rejected(code: S3Code, listed: &[om::CompletedPart], stored: &BTreeMap<u32, om::PartInfo>) -> Option<u32> {
    let rejected = if code == S3Code::EntityTooSmall {
        let is_small = |part: &om::PartInfo| part.length < PART_LENGTH_MIN;
        listed.split_last()?.1.iter().find(|part| stored.get(&part.part).is_some_and(is_small))
    } else {
        listed.iter().find(|part| !stored.get(&part.part).is_some_and(|stored| is_same_part(part, stored)))
    };
    rejected.map(|part| part.part)
}

fn is_same_part(listed: &om::CompletedPart, stored: &om::PartInfo) -> bool {
    let is_stored = |sum: &om::Checksum| {
        stored.checksum.as_ref().is_some_and(|stored| stored.algorithm == sum.algorithm && stored.value == sum.value)
    };
    listed.md5 == stored.md5 && listed.checksum.as_ref().is_none_or(is_stored)
}

/// Returns the last ETag that a part list gives for a part, without its quotes.
fn listed_etag(list: &[u8], number: u32) -> Option<String> {
    let root = parse(list, "CompleteMultipartUpload").ok()?;
    let mut etag = None;
    for part in root.all("Part") {
        if part.require("PartNumber").ok()?.trim().parse::<u32>() == Ok(number) {
            etag = Some(part.require("ETag").ok()?.trim().trim_matches('"').to_owned());
        }
    }
    etag
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_first_part_that_explains_the_error() {
        let sum = |value: &'static str| Some(om::Checksum { algorithm: 1, value: value.into(), ..Default::default() });
        let stored = [(1, PART_LENGTH_MIN), (2, PART_LENGTH_MIN - 1), (3, 1)].map(|(part, length)| {
            (part, om::PartInfo { part, length, md5: "md5".into(), checksum: sum("a"), ..Default::default() })
        });
        let part = |part| om::CompletedPart { part, md5: "md5".into(), checksum: None };
        for (code, listed, expected) in [
            (S3Code::InvalidPart, vec![part(1), part(4), part(5)], Some(4)),
            (S3Code::InvalidPart, vec![part(1), om::CompletedPart { md5: "other".into(), ..part(2) }], Some(2)),
            (S3Code::InvalidPart, vec![om::CompletedPart { checksum: sum("b"), ..part(1) }], Some(1)),
            (S3Code::InvalidPart, vec![om::CompletedPart { checksum: sum("a"), ..part(1) }], None),
            (S3Code::EntityTooSmall, vec![part(1), part(2), part(3)], Some(2)),
            (S3Code::EntityTooSmall, vec![part(1), part(3)], None),
        ] {
            assert_eq!(find_rejected(code, &listed, &stored.clone().into()), expected, "{listed:?}");
        }
    }
}
