//! The table of S3's headers. What stands in [`REFUSED`] is answered 501 by name, whatever the operation; the other parts only tell, and are
//! there for docs/reference/s3-compatibility.md, which is made of all of them.
//!
//! Source: S3 API Reference, "Common Request Headers" and "Common Response Headers", and the model of the AWS SDK for Go (S3 1.119).

use http::HeaderMap;

use crate::error::{S3Error, S3Result};

/// Names in lower case, and a remark on them.
type Row = (&'static [&'static str], &'static str);

/// Read or answered, on the operations on which S3 has them.
#[cfg(test)]
#[rustfmt::skip]
const SERVED: &[Row] = &[
    (&["authorization", "host", "date", "x-amz-date", "x-amz-content-sha256", "x-amz-security-token"], "[who asks](#who-asks)"),
    (&["content-length", "content-md5", "expect", "transfer-encoding", "x-amz-decoded-content-length", "x-amz-trailer", "x-amz-trailer-signature"], "[bodies](#bodies)"),
    (&["x-amz-checksum-crc32", "x-amz-checksum-crc32c", "x-amz-checksum-crc64nvme", "x-amz-checksum-sha1", "x-amz-checksum-sha256"], "as trailers too"),
    (&["x-amz-checksum-algorithm", "x-amz-sdk-checksum-algorithm", "x-amz-checksum-mode", "x-amz-checksum-type"], "another algorithm than those five is 400"),
    (&["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires", "x-amz-meta-*", "x-amz-tagging"], "kept with the object"),
    (&["x-amz-storage-class"], "[storage classes](#storage-classes)"),
    (&["range", "if-range", "accept-ranges", "content-range"], "one range"),
    (&["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"], "on a write, times and lists of tags are 501"),
    (&["x-amz-if-match-last-modified-time", "x-amz-if-match-size"], "deletes"),
    (&["x-amz-copy-source", "x-amz-copy-source-range", "x-amz-copy-source-version-id", "x-amz-metadata-directive", "x-amz-tagging-directive"], "copies"),
    (&["x-amz-copy-source-if-match", "x-amz-copy-source-if-none-match", "x-amz-copy-source-if-modified-since", "x-amz-copy-source-if-unmodified-since"], "conditions of copies"),
    (&["x-amz-rename-source", "x-amz-rename-source-if-match", "x-amz-rename-source-if-none-match"], "renames"),
    (&["x-amz-write-offset-bytes", "x-amz-object-size"], "[appending](#appending)"),
    (&["x-amz-mp-object-size", "x-amz-mp-parts-count", "x-amz-object-attributes", "x-amz-max-parts", "x-amz-part-number-marker"], "parts and attributes"),
    (&["x-amz-acl", "x-amz-grant-full-control", "x-amz-grant-read", "x-amz-grant-read-acp", "x-amz-grant-write", "x-amz-grant-write-acp", "x-amz-object-ownership"], "[who may do what](#who-may-do-what)"),
    (&["x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"], "names of users"),
    (&["x-amz-bucket-object-lock-enabled", "x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date", "x-amz-object-lock-legal-hold", "x-amz-bypass-governance-retention"], "object lock"),
    (&["x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id", "x-amz-server-side-encryption-context"], "[encryption](#encryption)"),
    (&["x-amz-server-side-encryption-customer-algorithm", "x-amz-server-side-encryption-customer-key", "x-amz-server-side-encryption-customer-key-md5"], "SSE-C"),
    (&["x-amz-copy-source-server-side-encryption-customer-algorithm", "x-amz-copy-source-server-side-encryption-customer-key", "x-amz-copy-source-server-side-encryption-customer-key-md5"], "SSE-C of a copy's source"),
    (&["x-ozone-object-count", "x-ozone-bytes-used"], "ours, on HeadBucket: a bucket's objects, and their bytes before replication"),
    (&["x-amz-website-redirect-location"], "kept with the object, not with its copies; a website answers 301"),
    (&["origin", "access-control-*", "vary"], "CORS"),
    (&["etag", "last-modified", "x-amz-version-id", "x-amz-delete-marker", "x-amz-tagging-count"], "answers about objects"),
    (&["x-amz-expiration", "x-amz-abort-date", "x-amz-abort-rule-id"], "answers about life cycles"),
    (&["connection", "location", "retry-after", "server", "x-amz-bucket-region", "x-amz-request-id", "x-amz-id-2"], "other answers"),
];

/// A client would rely on what was not done.
#[rustfmt::skip]
const REFUSED: &[Row] = &[
    (&["x-amz-checksum-md5", "x-amz-checksum-sha512", "x-amz-checksum-xxhash3", "x-amz-checksum-xxhash64", "x-amz-checksum-xxhash128"], "as trailers too"),
    (&["x-amz-if-match-initiated-time", "x-amz-rename-source-if-modified-since", "x-amz-rename-source-if-unmodified-since"], "conditions of aborts and renames by time"),
    (&["x-amz-object-lock-event-hold", "x-amz-object-lock-event-hold-duration-days", "x-amz-object-lock-event-hold-duration-years"], "holds until an event"),
    (&["x-amz-create-session-mode", "x-amz-s3session-token", "x-amz-object-if-match"], "of operations that are not served"),
];

/// They are about what there is not here, or SDKs send them unasked.
#[cfg(test)]
#[rustfmt::skip]
const PASSED_OVER: &[Row] = &[
    (&["x-amz-request-payer"], "nobody pays"),
    (&["x-amz-mfa"], "no bucket asks for a second factor"),
    (&["x-amz-bucket-namespace"], "a bucket's name is one of its volume"),
    (&["x-amz-bucket-object-lock-token"], "object lock needs none"),
    (&["x-amz-client-token"], "a rename that is sent again is a new one"),
    (&["x-amz-confirm-remove-self-bucket-access"], "an owner can always change the policy"),
    (&["x-amz-skip-destination-validation"], "targets of events are those that the OM's settings name"),
    (&["x-amz-server-side-encryption-bucket-key-enabled"], "there are no bucket keys"),
    (&["x-amz-optional-object-attributes", "x-amz-transition-default-minimum-object-size"], "nothing is archived"),
    (&["x-amz-object-annotation-directive"], "objects have no annotations"),
];

/// Of S3's answers, not of ours.
#[cfg(test)]
#[rustfmt::skip]
const NEVER_SENT: &[Row] = &[
    (&["x-amz-archive-status", "x-amz-restore", "x-amz-restore-output-path", "x-amz-replication-status", "x-amz-request-charged"], "nothing is archived, copied to other buckets or charged"),
    (&["x-amz-access-point-alias", "x-amz-bucket-arn", "x-amz-bucket-location-name", "x-amz-bucket-location-type"], "of access points and directory buckets"),
    (&["x-amz-multipart-upload-status", "x-amz-object-version-id"], "of operations that are not served"),
    (&["x-amz-missing-meta"], "metadata whose name no header can have is left out uncounted"),
];

/// Refuses a request with a header that is not served.
///
/// # Errors
/// `NotImplemented` with its name.
pub(crate) fn check_headers(headers: &HeaderMap) -> S3Result<()> {
    headers.keys().try_for_each(|name| check_header(name.as_str()))
}

/// The same of one header or trailer, named in lower case.
///
/// # Errors
/// As [`check_headers`].
pub(crate) fn check_header(name: &str) -> S3Result<()> {
    if name.starts_with("x-amz-") && REFUSED.iter().any(|(names, _)| names.contains(&name)) {
        return Err(S3Error::not_implemented(format_args!("the header {name}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::route::check_documented;

    const TABLE: [(&str, &[Row]); 4] =
        [("served", SERVED), ("501 NotImplemented", REFUSED), ("passed over", PASSED_OVER), ("never sent", NEVER_SENT)];

    #[test]
    fn each_header_has_one_status_and_is_refused_by_it() {
        let mut seen = BTreeSet::new();
        for (status, rows) in TABLE {
            for name in rows.iter().flat_map(|(names, _)| names.iter().copied()) {
                assert!(seen.insert(name), "{name} is there twice");
                assert_eq!(name, name.to_ascii_lowercase());
                let is_named = check_header(name).err().map(|error| error.message.contains(name));
                assert_eq!(is_named, status.starts_with("501").then_some(true), "{name}");
            }
        }
    }

    #[test]
    fn the_documentation_lists_every_header() {
        let mut table = "| headers | status | remarks |\n| --- | --- | --- |".to_owned();
        for (status, rows) in TABLE {
            for (names, remark) in rows {
                table += &format!("\n| `{}` | {status} | {remark} |", names.join("`, `"));
            }
        }
        check_documented("headers", &table);
    }
}
