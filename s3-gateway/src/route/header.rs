//! The table of S3 headers. A request with a header in [`REJECTED`] gets a 501 response that names the header,
//! regardless of the operation. The other lists are informational. The header table in
//! docs/reference/s3-compatibility.md is generated from all of the lists.
//!
//! Source: S3 API Reference, "Common Request Headers" and "Common Response Headers", and the model of the AWS SDK for
//! Go (S3 1.119).

use http::HeaderMap;

use crate::error::{S3Error, S3Result};

/// Lowercase header names, and a remark for the documentation.
type Row = (&'static [&'static str], &'static str);

/// Headers that the gateway reads or sends on the same operations as S3.
#[cfg(test)]
#[rustfmt::skip]
const SUPPORTED: &[Row] = &[
    (&["authorization", "host", "date", "x-amz-date", "x-amz-content-sha256", "x-amz-security-token"], "See [authentication](#authentication)"),
    (&["content-length", "content-md5", "expect", "transfer-encoding", "x-amz-decoded-content-length", "x-amz-trailer", "x-amz-trailer-signature"], "See [objects](#objects) and [checksums](#checksums-and-etags)"),
    (&["x-amz-checksum-crc32", "x-amz-checksum-crc32c", "x-amz-checksum-crc64nvme", "x-amz-checksum-sha1", "x-amz-checksum-sha256"], "Also accepted as trailers"),
    (&["x-amz-checksum-algorithm", "x-amz-sdk-checksum-algorithm", "x-amz-checksum-mode", "x-amz-checksum-type"], "Algorithms other than the five above return 400"),
    (&["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires", "x-amz-meta-*", "x-amz-tagging"], "Stored with the object"),
    (&["x-amz-storage-class"], "See [storage classes](#storage-classes)"),
    (&["range", "if-range", "accept-ranges", "content-range"], "One range per request"),
    (&["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"], "On writes, dates and ETag lists return 501; see [conditional requests](#conditional-requests)"),
    (&["x-amz-if-match-last-modified-time", "x-amz-if-match-size"], "Conditional deletes"),
    (&["x-amz-copy-source", "x-amz-copy-source-range", "x-amz-copy-source-version-id", "x-amz-metadata-directive", "x-amz-tagging-directive"], "CopyObject and UploadPartCopy"),
    (&["x-amz-copy-source-if-match", "x-amz-copy-source-if-none-match", "x-amz-copy-source-if-modified-since", "x-amz-copy-source-if-unmodified-since"], "Conditions on the source of a copy"),
    (&["x-amz-rename-source", "x-amz-rename-source-if-match", "x-amz-rename-source-if-none-match"], "See [renaming](#renaming)"),
    (&["x-amz-write-offset-bytes", "x-amz-object-size"], "See [appending](#appending)"),
    (&["x-amz-mp-object-size", "x-amz-mp-parts-count", "x-amz-object-attributes", "x-amz-max-parts", "x-amz-part-number-marker"], "Multipart objects and GetObjectAttributes"),
    (&["x-amz-acl", "x-amz-grant-full-control", "x-amz-grant-read", "x-amz-grant-read-acp", "x-amz-grant-write", "x-amz-grant-write-acp", "x-amz-object-ownership"], "See [authorization](#authorization)"),
    (&["x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"], "The values are user names"),
    (&["x-amz-bucket-object-lock-enabled", "x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date", "x-amz-object-lock-legal-hold", "x-amz-bypass-governance-retention"], "See [object lock](#object-lock)"),
    (&["x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id", "x-amz-server-side-encryption-context"], "See [encryption](#encryption)"),
    (&["x-amz-server-side-encryption-customer-algorithm", "x-amz-server-side-encryption-customer-key", "x-amz-server-side-encryption-customer-key-md5"], "SSE-C"),
    (&["x-amz-copy-source-server-side-encryption-customer-algorithm", "x-amz-copy-source-server-side-encryption-customer-key", "x-amz-copy-source-server-side-encryption-customer-key-md5"], "SSE-C for the source of a copy"),
    (&["x-ozone-object-count", "x-ozone-bytes-used"], "O3 extension to HeadBucket: object count, and bytes used before replication"),
    (&["x-amz-ozone-replica-*", "x-ozone-replica-writes", "x-ozone-site", "x-ozone-copy"], "O3 extension for [imports](../internals/import.md#replica-writes) and site replication"),
    (&["x-amz-replication-status"], "See [site replication](../operations/site-replication.md)"),
    (&["x-amz-website-redirect-location"], "Stored with the object but not copied; a [website](#websites) returns 301"),
    (&["origin", "access-control-*", "vary"], "See [CORS](#cors)"),
    (&["etag", "last-modified", "x-amz-version-id", "x-amz-delete-marker", "x-amz-tagging-count", "x-amz-missing-meta"], "Response headers that describe an object"),
    (&["x-amz-expiration", "x-amz-abort-date", "x-amz-abort-rule-id"], "Response headers for [lifecycle rules](#lifecycle-rules)"),
    (&["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "x-forwarded-port"], "Only from [trusted proxies](../operations/networking.md)"),
    (&["x-amz-server-side-encryption-bucket-key-enabled"], "Stored and returned, but without effect"),
    (&["x-amz-transition-default-minimum-object-size"], "Selects whether small objects move to archive classes"),
    (&["x-amz-error-code", "x-amz-error-message"], "Response headers for the errors of a [website](#websites)"),
    (&["allow", "connection", "location", "retry-after", "server", "x-amz-access-point-alias", "x-amz-bucket-region", "x-amz-request-id", "x-amz-id-2"], "Other response headers"),
];

/// Unsupported headers that must be rejected, because the client would otherwise assume that they took effect.
#[rustfmt::skip]
const REJECTED: &[Row] = &[
    (&["x-amz-checksum-md5", "x-amz-checksum-sha512", "x-amz-checksum-xxhash3", "x-amz-checksum-xxhash64", "x-amz-checksum-xxhash128"], "Also rejected as trailers"),
    (&["x-amz-if-match-initiated-time", "x-amz-rename-source-if-modified-since", "x-amz-rename-source-if-unmodified-since"], "Time-based conditions on aborts and renames"),
    (&["x-amz-object-lock-event-hold", "x-amz-object-lock-event-hold-duration-days", "x-amz-object-lock-event-hold-duration-years"], "Event-based holds"),
    (&["x-amz-create-session-mode", "x-amz-s3session-token", "x-amz-object-if-match"], "Used only by unsupported operations"),
];

/// Headers that are safe to ignore, because they concern features that O3 does not have or SDKs send them by default.
#[cfg(test)]
#[rustfmt::skip]
const IGNORED: &[Row] = &[
    (&["x-amz-request-payer"], "O3 has no billing"),
    (&["x-amz-mfa"], "MFA delete cannot be enabled"),
    (&["x-amz-bucket-namespace"], "Bucket names are scoped to their volume"),
    (&["x-amz-bucket-object-lock-token"], "Object lock needs no token"),
    (&["x-amz-client-token"], "A retried rename is treated as a new request"),
    (&["x-amz-confirm-remove-self-bucket-access"], "The owner can always change the policy"),
    (&["x-amz-skip-destination-validation"], "Notification targets are defined in the OM's configuration"),
    (&["x-amz-optional-object-attributes"], "O3 does not archive objects"),
    (&["x-amz-object-annotation-directive"], "Objects have no annotations"),
];

/// Response headers that S3 sends but O3 does not.
#[cfg(test)]
#[rustfmt::skip]
const NEVER_SENT: &[Row] = &[
    (&["x-amz-archive-status", "x-amz-restore", "x-amz-restore-output-path", "x-amz-request-charged"], "O3 has no archiving or billing"),
    (&["x-amz-bucket-arn", "x-amz-bucket-location-name", "x-amz-bucket-location-type"], "Used only by directory buckets"),
    (&["x-amz-multipart-upload-status", "x-amz-object-version-id"], "Used only by unsupported operations"),
];

/// Rejects a request that has an unsupported header.
///
/// # Errors
/// `NotImplemented`, with the name of the header.
pub(crate) fn check_headers(headers: &HeaderMap) -> S3Result<()> {
    headers.keys().try_for_each(|name| check_header(name.as_str()))
}

/// Rejects one unsupported header or trailer. `name` must be lowercase.
///
/// # Errors
/// Same as [`check_headers`].
pub(crate) fn check_header(name: &str) -> S3Result<()> {
    if name.starts_with("x-amz-") && REJECTED.iter().any(|(names, _)| names.contains(&name)) {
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
        [("supported", SUPPORTED), ("501 NotImplemented", REJECTED), ("ignored", IGNORED), ("never sent", NEVER_SENT)];

    #[test]
    fn each_header_is_listed_once_and_handled_as_listed() {
        let mut seen = BTreeSet::new();
        for (status, rows) in TABLE {
            for name in rows.iter().flat_map(|(names, _)| names.iter().copied()) {
                assert!(seen.insert(name), "{name} is listed twice");
                assert_eq!(name, name.to_ascii_lowercase());
                let is_named = check_header(name).err().map(|error| error.message.contains(name));
                assert_eq!(is_named, status.starts_with("501").then_some(true), "{name}");
            }
        }
    }

    #[test]
    fn the_documentation_lists_every_header() {
        let mut table = "| Headers | Status | Remarks |\n| --- | --- | --- |".to_owned();
        for (status, rows) in TABLE {
            for (names, remark) in rows {
                table += &format!("\n| `{}` | {status} | {remark} |", names.join("`, `"));
            }
        }
        check_documented("headers", &table);
    }
}
