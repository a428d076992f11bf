//! The table of S3 operations, indexed by verb, scope and sub-resource. A request that matches a [`Route::Unsupported`]
//! row, or no row, gets a 501 response that names the operation. It is never mistaken for another operation.
//!
//! Each row lists the query parameters that its operation accepts. Any other parameter is rejected, because it may be a
//! sub-resource that is newer than this table: `DELETE /bucket?something-new` must not delete the bucket.
//!
//! Source: S3 API Reference, "Actions", October 2025.

use http::Method;

use super::query::Query;
use crate::auth::is_own_parameter;
use crate::error::{S3Code, S3Error, S3Result};

macro_rules! operations {
    ($($op:ident)*) => {
        /// The supported S3 operations.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub(crate) enum Op {
            $(#[doc = concat!("`", stringify!($op), "`.")] $op,)*
        }
        impl Op {
            /// All supported operations.
            pub const ALL: &'static [Op] = &[$(Self::$op),*];
            /// Returns the operation's name in the S3 API.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$op => stringify!($op),)* }
            }
        }
    };
}

operations! {
    ListBuckets
    CreateBucket HeadBucket DeleteBucket
    GetBucketLocation GetBucketVersioning PutBucketVersioning GetBucketAcl GetBucketLogging PutBucketLogging GetBucketNotificationConfiguration PutBucketNotificationConfiguration
    GetBucketRequestPayment GetBucketAccelerateConfiguration
    PutBucketAcl
    GetBucketPolicy PutBucketPolicy DeleteBucketPolicy GetBucketPolicyStatus
    GetPublicAccessBlock PutPublicAccessBlock DeletePublicAccessBlock
    GetBucketOwnershipControls PutBucketOwnershipControls DeleteBucketOwnershipControls
    GetBucketCors PutBucketCors DeleteBucketCors GetBucketEncryption PutBucketEncryption DeleteBucketEncryption
    GetBucketLifecycleConfiguration PutBucketLifecycleConfiguration DeleteBucketLifecycle
    GetObjectLockConfiguration PutObjectLockConfiguration
    GetBucketReplication GetBucketTagging PutBucketTagging DeleteBucketTagging GetBucketWebsite PutBucketWebsite DeleteBucketWebsite
    ListObjects ListObjectsV2 ListObjectVersions ListMultipartUploads DeleteObjects PostObject
    GetObject HeadObject PutObject CopyObject RenameObject DeleteObject GetObjectAttributes
    GetObjectAcl PutObjectAcl GetObjectTagging PutObjectTagging DeleteObjectTagging
    GetObjectRetention PutObjectRetention GetObjectLegalHold PutObjectLegalHold
    CreateMultipartUpload UploadPart UploadPartCopy CompleteMultipartUpload AbortMultipartUpload ListParts
}

impl Op {
    /// Returns true if the operation modifies state. The audit log records rejected attempts of such operations.
    pub fn changes(self) -> bool {
        let is_own = |row: &Row| matches!(row.answer, Answer::Served(op, _) if op == self);
        TABLE.iter().any(|row| is_own(row) && !matches!(row.verb, Verb::Get | Verb::Head))
    }

    /// Returns true if `x-amz-checksum-*` headers describe the request body. For other operations they describe an
    /// object.
    pub const fn checks_body(self) -> bool {
        matches!(
            self,
            Self::PutObject
                | Self::UploadPart
                | Self::DeleteObjects
                | Self::PutBucketAcl
                | Self::PutObjectAcl
                | Self::PutBucketPolicy
                | Self::PutPublicAccessBlock
                | Self::PutBucketOwnershipControls
                | Self::PutBucketCors
                | Self::PutBucketLifecycleConfiguration
                | Self::PutBucketEncryption
                | Self::PutBucketTagging
                | Self::PutBucketVersioning
                | Self::PutObjectTagging
                | Self::PutBucketLogging
                | Self::PutBucketWebsite
                | Self::PutBucketNotificationConfiguration
                | Self::PutObjectLockConfiguration
                | Self::PutObjectRetention
                | Self::PutObjectLegalHold
        )
    }
}

/// The kind of resource that a request addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// The service as a whole, as in ListBuckets.
    Service,
    /// One bucket.
    Bucket,
    /// One key.
    Object,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verb {
    Get,
    Head,
    Put,
    Post,
    Delete,
}

#[derive(Clone, Copy, Debug)]
enum Answer {
    Served(Op, &'static [&'static str]),
    Unserved(&'static str),
}

struct Row {
    verb: Verb,
    scope: Scope,
    /// The query parameter that selects the operation, or empty if there is none.
    sub: &'static str,
    /// Whether the `x-amz-copy-source` header selects the operation.
    copy: bool,
    answer: Answer,
}

const fn served(verb: Verb, scope: Scope, sub: &'static str, op: Op, parameters: &'static [&'static str]) -> Row {
    Row { verb, scope, sub, copy: false, answer: Answer::Served(op, parameters) }
}

const fn copy(sub: &'static str, op: Op, parameters: &'static [&'static str]) -> Row {
    Row { verb: Verb::Put, scope: Scope::Object, sub, copy: true, answer: Answer::Served(op, parameters) }
}

const fn unserved(verb: Verb, scope: Scope, sub: &'static str, name: &'static str) -> Row {
    Row { verb, scope, sub, copy: false, answer: Answer::Unserved(name) }
}

const RESPONSE: &[&str] = &[
    "versionId",
    "partNumber",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
];

#[rustfmt::skip]
const TABLE: &[Row] = {
    use Scope::{Bucket, Object, Service};
    use Verb::{Delete, Get, Head, Post, Put};
    &[
        served(Get, Service, "", Op::ListBuckets, &["prefix", "max-buckets", "continuation-token", "bucket-region"]),

        served(Put, Bucket, "", Op::CreateBucket, &[]),
        served(Head, Bucket, "", Op::HeadBucket, &[]),
        served(Delete, Bucket, "", Op::DeleteBucket, &[]),
        // The last three parameters are the ones that a PostObject redirect appends to its URL.
        served(Get, Bucket, "", Op::ListObjects, &["delimiter", "encoding-type", "marker", "max-keys", "prefix", "bucket", "key", "etag"]),
        served(Get, Bucket, "list-type", Op::ListObjectsV2, &["delimiter", "encoding-type", "max-keys", "prefix", "continuation-token", "fetch-owner", "start-after"]),
        served(Get, Bucket, "versions", Op::ListObjectVersions, &["delimiter", "encoding-type", "key-marker", "max-keys", "prefix", "version-id-marker"]),
        served(Get, Bucket, "uploads", Op::ListMultipartUploads, &["delimiter", "encoding-type", "key-marker", "max-uploads", "prefix", "upload-id-marker"]),
        served(Post, Bucket, "delete", Op::DeleteObjects, &[]),
        served(Post, Bucket, "", Op::PostObject, &[]),
        served(Get, Bucket, "location", Op::GetBucketLocation, &[]),

        served(Get, Bucket, "accelerate", Op::GetBucketAccelerateConfiguration, &[]),
        unserved(Put, Bucket, "accelerate", "PutBucketAccelerateConfiguration"),
        served(Get, Bucket, "acl", Op::GetBucketAcl, &[]),
        served(Put, Bucket, "acl", Op::PutBucketAcl, &[]),
        unserved(Get, Bucket, "abac", "GetBucketAbac"),
        unserved(Put, Bucket, "abac", "PutBucketAbac"),
        unserved(Get, Bucket, "analytics", "GetBucketAnalyticsConfiguration"),
        unserved(Put, Bucket, "analytics", "PutBucketAnalyticsConfiguration"),
        unserved(Delete, Bucket, "analytics", "DeleteBucketAnalyticsConfiguration"),
        served(Get, Bucket, "cors", Op::GetBucketCors, &[]),
        served(Put, Bucket, "cors", Op::PutBucketCors, &[]),
        served(Delete, Bucket, "cors", Op::DeleteBucketCors, &[]),
        served(Get, Bucket, "encryption", Op::GetBucketEncryption, &[]),
        served(Put, Bucket, "encryption", Op::PutBucketEncryption, &[]),
        served(Delete, Bucket, "encryption", Op::DeleteBucketEncryption, &[]),
        unserved(Get, Bucket, "intelligent-tiering", "GetBucketIntelligentTieringConfiguration"),
        unserved(Put, Bucket, "intelligent-tiering", "PutBucketIntelligentTieringConfiguration"),
        unserved(Delete, Bucket, "intelligent-tiering", "DeleteBucketIntelligentTieringConfiguration"),
        unserved(Get, Bucket, "inventory", "GetBucketInventoryConfiguration"),
        unserved(Put, Bucket, "inventory", "PutBucketInventoryConfiguration"),
        unserved(Delete, Bucket, "inventory", "DeleteBucketInventoryConfiguration"),
        served(Get, Bucket, "lifecycle", Op::GetBucketLifecycleConfiguration, &[]),
        served(Put, Bucket, "lifecycle", Op::PutBucketLifecycleConfiguration, &[]),
        served(Delete, Bucket, "lifecycle", Op::DeleteBucketLifecycle, &[]),
        served(Get, Bucket, "logging", Op::GetBucketLogging, &[]),
        served(Put, Bucket, "logging", Op::PutBucketLogging, &[]),
        unserved(Get, Bucket, "metadataConfiguration", "GetBucketMetadataConfiguration"),
        unserved(Post, Bucket, "metadataConfiguration", "CreateBucketMetadataConfiguration"),
        unserved(Delete, Bucket, "metadataConfiguration", "DeleteBucketMetadataConfiguration"),
        unserved(Get, Bucket, "metadataTable", "GetBucketMetadataTableConfiguration"),
        unserved(Post, Bucket, "metadataTable", "CreateBucketMetadataTableConfiguration"),
        unserved(Delete, Bucket, "metadataTable", "DeleteBucketMetadataTableConfiguration"),
        unserved(Put, Bucket, "metadataInventoryTable", "UpdateBucketMetadataInventoryTableConfiguration"),
        unserved(Put, Bucket, "metadataJournalTable", "UpdateBucketMetadataJournalTableConfiguration"),
        unserved(Get, Bucket, "metrics", "GetBucketMetricsConfiguration"),
        unserved(Put, Bucket, "metrics", "PutBucketMetricsConfiguration"),
        unserved(Delete, Bucket, "metrics", "DeleteBucketMetricsConfiguration"),
        served(Get, Bucket, "notification", Op::GetBucketNotificationConfiguration, &[]),
        served(Put, Bucket, "notification", Op::PutBucketNotificationConfiguration, &[]),
        served(Get, Bucket, "object-lock", Op::GetObjectLockConfiguration, &[]),
        served(Put, Bucket, "object-lock", Op::PutObjectLockConfiguration, &[]),
        served(Get, Bucket, "ownershipControls", Op::GetBucketOwnershipControls, &[]),
        served(Put, Bucket, "ownershipControls", Op::PutBucketOwnershipControls, &[]),
        served(Delete, Bucket, "ownershipControls", Op::DeleteBucketOwnershipControls, &[]),
        served(Get, Bucket, "policy", Op::GetBucketPolicy, &[]),
        served(Put, Bucket, "policy", Op::PutBucketPolicy, &[]),
        served(Delete, Bucket, "policy", Op::DeleteBucketPolicy, &[]),
        served(Get, Bucket, "policyStatus", Op::GetBucketPolicyStatus, &[]),
        served(Get, Bucket, "publicAccessBlock", Op::GetPublicAccessBlock, &[]),
        served(Put, Bucket, "publicAccessBlock", Op::PutPublicAccessBlock, &[]),
        served(Delete, Bucket, "publicAccessBlock", Op::DeletePublicAccessBlock, &[]),
        served(Get, Bucket, "replication", Op::GetBucketReplication, &[]),
        unserved(Put, Bucket, "replication", "PutBucketReplication"),
        unserved(Delete, Bucket, "replication", "DeleteBucketReplication"),
        served(Get, Bucket, "requestPayment", Op::GetBucketRequestPayment, &[]),
        unserved(Put, Bucket, "requestPayment", "PutBucketRequestPayment"),
        unserved(Get, Bucket, "session", "CreateSession"),
        served(Get, Bucket, "tagging", Op::GetBucketTagging, &[]),
        served(Put, Bucket, "tagging", Op::PutBucketTagging, &[]),
        served(Delete, Bucket, "tagging", Op::DeleteBucketTagging, &[]),
        served(Get, Bucket, "versioning", Op::GetBucketVersioning, &[]),
        served(Put, Bucket, "versioning", Op::PutBucketVersioning, &[]),
        served(Get, Bucket, "website", Op::GetBucketWebsite, &[]),
        served(Put, Bucket, "website", Op::PutBucketWebsite, &[]),
        served(Delete, Bucket, "website", Op::DeleteBucketWebsite, &[]),

        served(Get, Object, "", Op::GetObject, RESPONSE),
        served(Head, Object, "", Op::HeadObject, RESPONSE),
        served(Put, Object, "", Op::PutObject, &[]),
        copy("", Op::CopyObject, &[]),
        served(Delete, Object, "", Op::DeleteObject, &["versionId"]),
        served(Get, Object, "attributes", Op::GetObjectAttributes, &["versionId"]),
        served(Get, Object, "acl", Op::GetObjectAcl, &["versionId"]),
        served(Put, Object, "acl", Op::PutObjectAcl, &["versionId"]),
        served(Get, Object, "tagging", Op::GetObjectTagging, &["versionId"]),
        served(Put, Object, "tagging", Op::PutObjectTagging, &["versionId"]),
        served(Delete, Object, "tagging", Op::DeleteObjectTagging, &["versionId"]),
        served(Get, Object, "legal-hold", Op::GetObjectLegalHold, &["versionId"]),
        served(Put, Object, "legal-hold", Op::PutObjectLegalHold, &["versionId"]),
        served(Get, Object, "retention", Op::GetObjectRetention, &["versionId"]),
        served(Put, Object, "retention", Op::PutObjectRetention, &["versionId"]),
        unserved(Get, Object, "torrent", "GetObjectTorrent"),
        unserved(Post, Object, "restore", "RestoreObject"),
        unserved(Post, Object, "select", "SelectObjectContent"),
        served(Put, Object, "renameObject", Op::RenameObject, &[]),
        unserved(Put, Object, "encryption", "UpdateObjectEncryption"),

        served(Post, Object, "uploads", Op::CreateMultipartUpload, &[]),
        served(Put, Object, "uploadId", Op::UploadPart, &["partNumber"]),
        copy("uploadId", Op::UploadPartCopy, &["partNumber"]),
        served(Post, Object, "uploadId", Op::CompleteMultipartUpload, &[]),
        served(Delete, Object, "uploadId", Op::AbortMultipartUpload, &[]),
        served(Get, Object, "uploadId", Op::ListParts, &["encoding-type", "max-parts", "part-number-marker"]),
    ]
};

/// Returns the operation that a request invokes.
///
/// # Errors
/// `NotImplemented`, with the operation's name or, if the table has no such operation, a description of the request.
/// `InvalidArgument` if the query has two different sub-resources.
pub(crate) fn find(method: &Method, scope: Scope, query: &Query, has_copy_source: bool) -> S3Result<Op> {
    let verb = match *method {
        Method::GET => Verb::Get,
        Method::HEAD => Verb::Head,
        Method::PUT => Verb::Put,
        Method::POST => Verb::Post,
        Method::DELETE => Verb::Delete,
        _ => return Err(S3Error::not_implemented(format_args!("the method {}", clip(method.as_str().as_bytes())))),
    };
    let sub = sub_resource(query)?;
    // A copy source is relevant only to a PUT of an object or part.
    let copy = has_copy_source && verb == Verb::Put && scope == Scope::Object && matches!(sub, "" | "uploadId");
    let row = TABLE.iter().find(|row| row.verb == verb && row.scope == scope && row.sub == sub && row.copy == copy);
    match row.map(|row| row.answer) {
        Some(Answer::Served(op, parameters)) => {
            for name in query.names() {
                let known = name == sub.as_bytes() || parameters.iter().any(|parameter| parameter.as_bytes() == name);
                if !known && !is_for_others(name) {
                    let name = clip(name);
                    return Err(S3Error::not_implemented(format_args!(
                        "{} with the query parameter `{name}`",
                        op.name()
                    )));
                }
            }
            Ok(op)
        }
        Some(Answer::Unserved(name)) => Err(S3Error::not_implemented(name)),
        None => {
            let at = match scope {
                Scope::Service => "the service",
                Scope::Bucket => "a bucket",
                Scope::Object => "an object",
            };
            let with = if sub.is_empty() { String::new() } else { format!(" with `?{sub}`") };
            Err(S3Error::not_implemented(format_args!("{method} of {at}{with}")))
        }
    }
}

/// Returns the query's sub-resource, regardless of verb and scope, or an empty string if it has none.
fn sub_resource(query: &Query) -> S3Result<&'static str> {
    let mut found = "";
    for name in query.names() {
        let row = TABLE.iter().find(|row| !row.sub.is_empty() && row.sub.as_bytes() == name);
        let Some(sub) = row.map(|row| row.sub) else { continue };
        if !found.is_empty() && found != sub {
            return Err(S3Error::new(S3Code::InvalidArgument, format!("conflicting query parameters: {found}, {sub}")));
        }
        found = sub;
    }
    Ok(found)
}

/// Returns true for parameters that every operation accepts: signature parameters, the SDKs' `x-id`, and other `x-*`
/// parameters, which S3 reserves for users' access logs.
fn is_for_others(name: &[u8]) -> bool {
    matches!(name, [b'x' | b'X', b'-', ..]) || is_own_parameter(name)
}

fn clip(name: &[u8]) -> String {
    String::from_utf8_lossy(name).chars().take(64).collect()
}

#[cfg(test)]
const VERBS: [(&str, Verb); 5] =
    [("GET", Verb::Get), ("HEAD", Verb::Head), ("PUT", Verb::Put), ("POST", Verb::Post), ("DELETE", Verb::Delete)];

/// Returns a request for each row of the table, addressed to `/bucket/k` or its parents: the method, the request
/// target, and whether the request has a copy source.
#[cfg(test)]
pub(crate) fn every_request() -> impl Iterator<Item = (&'static str, String, bool)> {
    TABLE.iter().map(|row| {
        let method = VERBS.iter().find(|(_, verb)| *verb == row.verb).unwrap().0;
        let path = match row.scope {
            Scope::Service => "/",
            Scope::Bucket => "/bucket",
            Scope::Object => "/bucket/k",
        };
        (method, if row.sub.is_empty() { path.to_owned() } else { format!("{path}?{}", row.sub) }, row.copy)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::route::check_documented;

    fn ask(method: &str, scope: Scope, query: &str, copy: bool) -> Result<Op, (S3Code, String)> {
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        find(&method, scope, &Query::parse(query).unwrap(), copy)
            .map_err(|error| (error.code, error.message.into_owned()))
    }

    /// Tries every combination of verb, known sub-resource and scope.
    #[test]
    fn every_verb_and_sub_resource_is_known_or_told_by_name() {
        let subs: BTreeSet<&str> = TABLE.iter().map(|row| row.sub).collect();
        let mut served = BTreeSet::new();
        for scope in [Scope::Service, Scope::Bucket, Scope::Object] {
            for (method, verb) in VERBS {
                for sub in &subs {
                    for copy in [false, true] {
                        let found = ask(method, scope, sub, copy);
                        let copies =
                            copy && verb == Verb::Put && scope == Scope::Object && matches!(*sub, "" | "uploadId");
                        let key = (verb, scope, *sub, copies);
                        let row = TABLE.iter().find(|row| (row.verb, row.scope, row.sub, row.copy) == key);
                        match (row.map(|row| row.answer), found) {
                            (Some(Answer::Served(op, _)), Ok(found)) => {
                                assert_eq!(op, found);
                                served.insert(op.name());
                            }
                            (Some(Answer::Unserved(name)), Err((S3Code::NotImplemented, message))) => {
                                assert!(message.contains(name))
                            }
                            (None, Err((S3Code::NotImplemented, message))) => {
                                let named = message.contains(method) || message.contains(sub);
                                assert!(named, "{method} {scope:?} {sub}: {message}");
                            }
                            (row, found) => panic!("{method} {scope:?} {sub} {copy}: {row:?} {found:?}"),
                        }
                    }
                }
            }
        }
        assert_eq!(served.len(), Op::ALL.len(), "every operation must be reachable");
    }

    #[test]
    fn the_documentation_lists_every_operation() {
        let mut table = "| Request | Operation | Parameters |\n| --- | --- | --- |".to_owned();
        for Row { verb, scope, sub, copy, answer } in TABLE {
            let verb = VERBS.iter().find(|(_, other)| other == verb).unwrap().0;
            let path = match scope {
                Scope::Service => "/",
                Scope::Bucket => "/BUCKET",
                Scope::Object => "/BUCKET/KEY",
            };
            let sub = if sub.is_empty() { String::new() } else { format!("?{sub}") };
            let copy = if *copy { " with `x-amz-copy-source`" } else { "" };
            let (name, parameters) = match answer {
                Answer::Served(op, parameters) => (op.name(), parameters.join(", ")),
                Answer::Unserved(name) => (*name, "501 NotImplemented".to_owned()),
            };
            table += &format!("\n| `{verb} {path}{sub}`{copy} | {name} | {parameters} |");
        }
        check_documented("operations", &table);
    }

    #[test]
    fn all_but_reads_are_changes_and_all_that_is_put_is_checked() {
        for op in Op::ALL {
            let name = op.name();
            let reads = ["Get", "Head", "List"].into_iter().any(|verb| name.starts_with(verb));
            assert_eq!(op.changes(), !reads, "{name}");
            assert!(op.checks_body() || !name.starts_with("Put"), "{name}");
        }
    }

    #[test]
    fn rows_are_distinct() {
        for (index, row) in TABLE.iter().enumerate() {
            let same = |other: &Row| {
                (other.verb, other.scope, other.sub, other.copy) == (row.verb, row.scope, row.sub, row.copy)
            };
            assert!(!TABLE[..index].iter().any(same), "{:?} {:?} {}", row.verb, row.scope, row.sub);
        }
    }

    #[test]
    fn nothing_falls_through() {
        use Scope::{Bucket, Object, Service};
        let unknown = |text: &str| Err((S3Code::NotImplemented, format!("{text} is not implemented by this server")));
        for (method, scope, query, copy, expected) in [
            ("GET", Service, "", false, Ok(Op::ListBuckets)),
            ("GET", Bucket, "", false, Ok(Op::ListObjects)),
            ("GET", Bucket, "list-type=2&prefix=a&x-id=ListObjectsV2", false, Ok(Op::ListObjectsV2)),
            ("GET", Bucket, "location=", false, Ok(Op::GetBucketLocation)),
            ("DELETE", Bucket, "", false, Ok(Op::DeleteBucket)),
            ("DELETE", Bucket, "X-Amz-Signature=a&x-anything=b", false, Ok(Op::DeleteBucket)),
            ("DELETE", Bucket, "inventory", false, unknown("DeleteBucketInventoryConfiguration")),
            (
                "DELETE",
                Bucket,
                "something-new",
                false,
                unknown("DeleteBucket with the query parameter `something-new`"),
            ),
            ("DELETE", Bucket, "uploads", false, unknown("DELETE of a bucket with `?uploads`")),
            ("DELETE", Object, "uploads", false, unknown("DELETE of an object with `?uploads`")),
            ("GET", Object, "something-new=1", false, unknown("GetObject with the query parameter `something-new`")),
            ("GET", Object, "versionId=null", false, Ok(Op::GetObject)),
            ("PUT", Object, "versionId=null", false, unknown("PutObject with the query parameter `versionId`")),
            ("PUT", Object, "", false, Ok(Op::PutObject)),
            ("PUT", Object, "", true, Ok(Op::CopyObject)),
            ("PUT", Object, "partNumber=1&uploadId=u", false, Ok(Op::UploadPart)),
            ("PUT", Object, "partNumber=1&uploadId=u", true, Ok(Op::UploadPartCopy)),
            ("PUT", Object, "partNumber=1", false, unknown("PutObject with the query parameter `partNumber`")),
            ("PUT", Object, "tagging", true, Ok(Op::PutObjectTagging)),
            ("POST", Object, "uploadId=u", false, Ok(Op::CompleteMultipartUpload)),
            ("POST", Object, "", false, unknown("POST of an object")),
            ("POST", Bucket, "", false, Ok(Op::PostObject)),
            ("PUT", Service, "", false, unknown("PUT of the service")),
            ("OPTIONS", Bucket, "", false, unknown("the method OPTIONS")),
            ("MKCOL", Object, "", false, unknown("the method MKCOL")),
            (
                "GET",
                Bucket,
                "acl&tagging",
                false,
                Err((S3Code::InvalidArgument, "conflicting query parameters: acl, tagging".to_owned())),
            ),
        ] {
            assert_eq!(ask(method, scope, query, copy), expected, "{method} {scope:?} {query}");
        }
    }
}
