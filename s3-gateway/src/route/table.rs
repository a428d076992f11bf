//! The table of S3 operations, indexed by verb, scope and sub-resource. A request that matches a [`Route::Unsupported`]
//! row, or no row, gets a 501 response that names the operation. It is never mistaken for another operation.
//!
//! Each row lists the query parameters that its operation uses. Other parameters are ignored, as in S3, unless ignoring
//! one could overwrite or delete something that the client did not name (see [`is_object_selector`] and
//! [`may_name_another_target`]).
//!
//! Source: S3 API Reference, "Actions", and botocore's service model.

use http::Method;

use super::query::Query;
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
    GetBucketReplication PutBucketReplication DeleteBucketReplication ApplyMirror
    GetBucketTagging PutBucketTagging DeleteBucketTagging GetBucketWebsite PutBucketWebsite DeleteBucketWebsite
    ListObjects ListObjectsV2 ListObjectVersions ListMultipartUploads DeleteObjects PostObject
    GetObject HeadObject PutObject CopyObject RenameObject DeleteObject GetObjectAttributes
    GetObjectAcl PutObjectAcl GetObjectTagging PutObjectTagging DeleteObjectTagging
    GetObjectRetention PutObjectRetention GetObjectLegalHold PutObjectLegalHold
    CreateMultipartUpload UploadPart UploadPartCopy CompleteMultipartUpload AbortMultipartUpload ListParts
}

impl Op {
    /// Returns true if the operation modifies state. The audit log records rejected attempts of such operations.
    pub fn is_mutating(self) -> bool {
        let is_own_row = |row: &Row| matches!(row.route, Route::Supported(op, _) if op == self);
        TABLE.iter().any(|row| is_own_row(row) && !matches!(row.verb, Verb::Get | Verb::Head))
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
                | Self::PutBucketReplication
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
enum Route {
    Supported(Op, &'static [&'static str]),
    Unsupported(&'static str),
}

struct Row {
    verb: Verb,
    scope: Scope,
    /// The query parameter that selects the operation, or empty if there is none.
    sub_resource: &'static str,
    /// Whether the `x-amz-copy-source` header selects the operation.
    copy: bool,
    route: Route,
}

const fn supported(verb: Verb, scope: Scope, sub: &'static str, op: Op, parameters: &'static [&'static str]) -> Row {
    Row { verb, scope, sub_resource: sub, copy: false, route: Route::Supported(op, parameters) }
}

const fn copy(sub: &'static str, op: Op, parameters: &'static [&'static str]) -> Row {
    Row {
        verb: Verb::Put,
        scope: Scope::Object,
        sub_resource: sub,
        copy: true,
        route: Route::Supported(op, parameters),
    }
}

const fn unsupported(verb: Verb, scope: Scope, sub: &'static str, name: &'static str) -> Row {
    Row { verb, scope, sub_resource: sub, copy: false, route: Route::Unsupported(name) }
}

const GET_OBJECT_PARAMETERS: &[&str] = &[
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
        supported(Get, Service, "", Op::ListBuckets, &["prefix", "max-buckets", "continuation-token", "bucket-region"]),
        unsupported(Get, Service, "max-directory-buckets", "ListDirectoryBuckets"),

        supported(Put, Bucket, "", Op::CreateBucket, &[]),
        supported(Head, Bucket, "", Op::HeadBucket, &[]),
        supported(Delete, Bucket, "", Op::DeleteBucket, &[]),
        supported(Get, Bucket, "", Op::ListObjects, &["delimiter", "encoding-type", "marker", "max-keys", "prefix"]),
        supported(Get, Bucket, "list-type", Op::ListObjectsV2, &["delimiter", "encoding-type", "max-keys", "prefix", "continuation-token", "fetch-owner", "start-after"]),
        supported(Get, Bucket, "versions", Op::ListObjectVersions, &["delimiter", "encoding-type", "key-marker", "max-keys", "prefix", "version-id-marker"]),
        supported(Get, Bucket, "uploads", Op::ListMultipartUploads, &["delimiter", "encoding-type", "key-marker", "max-uploads", "prefix", "upload-id-marker"]),
        supported(Post, Bucket, "delete", Op::DeleteObjects, &[]),
        supported(Post, Bucket, "", Op::PostObject, &[]),
        supported(Get, Bucket, "location", Op::GetBucketLocation, &[]),

        supported(Get, Bucket, "accelerate", Op::GetBucketAccelerateConfiguration, &[]),
        unsupported(Put, Bucket, "accelerate", "PutBucketAccelerateConfiguration"),
        supported(Get, Bucket, "acl", Op::GetBucketAcl, &[]),
        supported(Put, Bucket, "acl", Op::PutBucketAcl, &[]),
        unsupported(Get, Bucket, "abac", "GetBucketAbac"),
        unsupported(Put, Bucket, "abac", "PutBucketAbac"),
        unsupported(Get, Bucket, "analytics", "GetBucketAnalyticsConfiguration"),
        unsupported(Put, Bucket, "analytics", "PutBucketAnalyticsConfiguration"),
        unsupported(Delete, Bucket, "analytics", "DeleteBucketAnalyticsConfiguration"),
        supported(Get, Bucket, "cors", Op::GetBucketCors, &[]),
        supported(Put, Bucket, "cors", Op::PutBucketCors, &[]),
        supported(Delete, Bucket, "cors", Op::DeleteBucketCors, &[]),
        unsupported(Get, Bucket, "default-storage-class", "GetBucketDefaultStorageClass"),
        unsupported(Put, Bucket, "default-storage-class", "PutBucketDefaultStorageClass"),
        supported(Get, Bucket, "encryption", Op::GetBucketEncryption, &[]),
        supported(Put, Bucket, "encryption", Op::PutBucketEncryption, &[]),
        supported(Delete, Bucket, "encryption", Op::DeleteBucketEncryption, &[]),
        unsupported(Get, Bucket, "intelligent-tiering", "GetBucketIntelligentTieringConfiguration"),
        unsupported(Put, Bucket, "intelligent-tiering", "PutBucketIntelligentTieringConfiguration"),
        unsupported(Delete, Bucket, "intelligent-tiering", "DeleteBucketIntelligentTieringConfiguration"),
        unsupported(Get, Bucket, "inventory", "GetBucketInventoryConfiguration"),
        unsupported(Put, Bucket, "inventory", "PutBucketInventoryConfiguration"),
        unsupported(Delete, Bucket, "inventory", "DeleteBucketInventoryConfiguration"),
        supported(Get, Bucket, "lifecycle", Op::GetBucketLifecycleConfiguration, &[]),
        supported(Put, Bucket, "lifecycle", Op::PutBucketLifecycleConfiguration, &[]),
        supported(Delete, Bucket, "lifecycle", Op::DeleteBucketLifecycle, &[]),
        supported(Get, Bucket, "logging", Op::GetBucketLogging, &[]),
        supported(Put, Bucket, "logging", Op::PutBucketLogging, &[]),
        unsupported(Get, Bucket, "metadataConfiguration", "GetBucketMetadataConfiguration"),
        unsupported(Post, Bucket, "metadataConfiguration", "CreateBucketMetadataConfiguration"),
        unsupported(Delete, Bucket, "metadataConfiguration", "DeleteBucketMetadataConfiguration"),
        unsupported(Get, Bucket, "metadataTable", "GetBucketMetadataTableConfiguration"),
        unsupported(Post, Bucket, "metadataTable", "CreateBucketMetadataTableConfiguration"),
        unsupported(Delete, Bucket, "metadataTable", "DeleteBucketMetadataTableConfiguration"),
        unsupported(Put, Bucket, "metadataAnnotationTable", "UpdateBucketMetadataAnnotationTableConfiguration"),
        unsupported(Put, Bucket, "metadataInventoryTable", "UpdateBucketMetadataInventoryTableConfiguration"),
        unsupported(Put, Bucket, "metadataJournalTable", "UpdateBucketMetadataJournalTableConfiguration"),
        unsupported(Get, Bucket, "metrics", "GetBucketMetricsConfiguration"),
        unsupported(Put, Bucket, "metrics", "PutBucketMetricsConfiguration"),
        unsupported(Delete, Bucket, "metrics", "DeleteBucketMetricsConfiguration"),
        supported(Get, Bucket, "notification", Op::GetBucketNotificationConfiguration, &[]),
        supported(Put, Bucket, "notification", Op::PutBucketNotificationConfiguration, &[]),
        supported(Get, Bucket, "object-lock", Op::GetObjectLockConfiguration, &[]),
        supported(Put, Bucket, "object-lock", Op::PutObjectLockConfiguration, &[]),
        supported(Get, Bucket, "ownershipControls", Op::GetBucketOwnershipControls, &[]),
        supported(Put, Bucket, "ownershipControls", Op::PutBucketOwnershipControls, &[]),
        supported(Delete, Bucket, "ownershipControls", Op::DeleteBucketOwnershipControls, &[]),
        supported(Get, Bucket, "policy", Op::GetBucketPolicy, &[]),
        supported(Put, Bucket, "policy", Op::PutBucketPolicy, &[]),
        supported(Delete, Bucket, "policy", Op::DeleteBucketPolicy, &[]),
        supported(Get, Bucket, "policyStatus", Op::GetBucketPolicyStatus, &[]),
        supported(Get, Bucket, "publicAccessBlock", Op::GetPublicAccessBlock, &[]),
        supported(Put, Bucket, "publicAccessBlock", Op::PutPublicAccessBlock, &[]),
        supported(Delete, Bucket, "publicAccessBlock", Op::DeletePublicAccessBlock, &[]),
        supported(Get, Bucket, "replication", Op::GetBucketReplication, &[]),
        supported(Put, Bucket, "replication", Op::PutBucketReplication, &[]),
        supported(Delete, Bucket, "replication", Op::DeleteBucketReplication, &[]),
        supported(Post, Bucket, ozone_s3::replica::MIRROR_RESOURCE, Op::ApplyMirror, &[]),
        supported(Get, Bucket, "requestPayment", Op::GetBucketRequestPayment, &[]),
        unsupported(Put, Bucket, "requestPayment", "PutBucketRequestPayment"),
        unsupported(Get, Bucket, "session", "CreateSession"),
        supported(Get, Bucket, "tagging", Op::GetBucketTagging, &[]),
        supported(Put, Bucket, "tagging", Op::PutBucketTagging, &[]),
        supported(Delete, Bucket, "tagging", Op::DeleteBucketTagging, &[]),
        supported(Get, Bucket, "versioning", Op::GetBucketVersioning, &[]),
        supported(Put, Bucket, "versioning", Op::PutBucketVersioning, &[]),
        supported(Get, Bucket, "website", Op::GetBucketWebsite, &[]),
        supported(Put, Bucket, "website", Op::PutBucketWebsite, &[]),
        supported(Delete, Bucket, "website", Op::DeleteBucketWebsite, &[]),

        supported(Get, Object, "", Op::GetObject, GET_OBJECT_PARAMETERS),
        supported(Head, Object, "", Op::HeadObject, GET_OBJECT_PARAMETERS),
        supported(Put, Object, "", Op::PutObject, &[]),
        copy("", Op::CopyObject, &[]),
        supported(Delete, Object, "", Op::DeleteObject, &["versionId"]),
        supported(Get, Object, "attributes", Op::GetObjectAttributes, &["versionId"]),
        supported(Get, Object, "acl", Op::GetObjectAcl, &["versionId"]),
        supported(Put, Object, "acl", Op::PutObjectAcl, &["versionId"]),
        supported(Get, Object, "tagging", Op::GetObjectTagging, &["versionId"]),
        supported(Put, Object, "tagging", Op::PutObjectTagging, &["versionId"]),
        supported(Delete, Object, "tagging", Op::DeleteObjectTagging, &["versionId"]),
        supported(Get, Object, "legal-hold", Op::GetObjectLegalHold, &["versionId"]),
        supported(Put, Object, "legal-hold", Op::PutObjectLegalHold, &["versionId"]),
        supported(Get, Object, "retention", Op::GetObjectRetention, &["versionId"]),
        supported(Put, Object, "retention", Op::PutObjectRetention, &["versionId"]),
        unsupported(Get, Object, "annotation", "GetObjectAnnotation"),
        unsupported(Put, Object, "annotation", "PutObjectAnnotation"),
        unsupported(Delete, Object, "annotation", "DeleteObjectAnnotation"),
        unsupported(Get, Object, "part", "GetPart"),
        unsupported(Get, Object, "torrent", "GetObjectTorrent"),
        unsupported(Post, Object, "restore", "RestoreObject"),
        unsupported(Post, Object, "select", "SelectObjectContent"),
        supported(Put, Object, "renameObject", Op::RenameObject, &[]),
        unsupported(Put, Object, "encryption", "UpdateObjectEncryption"),

        supported(Post, Object, "uploads", Op::CreateMultipartUpload, &[]),
        supported(Put, Object, "uploadId", Op::UploadPart, &["partNumber"]),
        copy("uploadId", Op::UploadPartCopy, &["partNumber"]),
        supported(Post, Object, "uploadId", Op::CompleteMultipartUpload, &[]),
        supported(Delete, Object, "uploadId", Op::AbortMultipartUpload, &[]),
        supported(Get, Object, "uploadId", Op::ListParts, &["encoding-type", "max-parts", "part-number-marker"]),
    ]
};

/// Query parameters that select one version, part or annotation of an object.
const OBJECT_SELECTORS: [&str; 3] = ["versionId", "partNumber", "annotationName"];

/// Returns the operation that a request invokes, and removes the parameters that the operation does not use from
/// `query`. An ignored parameter must not reach policy conditions: `?prefix=` on a GetObject is not `s3:prefix`.
///
/// # Errors
/// `NotImplemented`, with the operation's name or, if the table has no such operation, a description of the request.
/// `MethodNotAllowed` if the resource itself has no operation for the method. `InvalidArgument` if the query has two
/// different sub-resources.
pub(crate) fn find(method: &Method, scope: Scope, query: &mut Query, has_copy_source: bool) -> S3Result<Op> {
    let verb = match *method {
        Method::GET => Verb::Get,
        Method::HEAD => Verb::Head,
        Method::PUT => Verb::Put,
        Method::POST => Verb::Post,
        Method::DELETE => Verb::Delete,
        _ => return Err(S3Error::not_implemented(format_args!("the method {}", truncate(method.as_str().as_bytes())))),
    };
    let sub = find_sub_resource(query)?;
    // A copy source is relevant only to a PUT of an object or part.
    let copy = has_copy_source && verb == Verb::Put && scope == Scope::Object && matches!(sub, "" | "uploadId");
    let row =
        TABLE.iter().find(|row| row.verb == verb && row.scope == scope && row.sub_resource == sub && row.copy == copy);
    match row.map(|row| row.route) {
        Some(Route::Supported(op, parameters)) => {
            let is_used =
                |name: &[u8]| name == sub.as_bytes() || parameters.iter().any(|parameter| parameter.as_bytes() == name);
            let replaces_target = matches!(verb, Verb::Put | Verb::Delete);
            let is_unsafe = |(name, value): &(&[u8], &[u8])| {
                !is_used(name) && (is_object_selector(name) || sub.is_empty() && may_name_another_target(name, value))
            };
            if replaces_target && let Some((name, _)) = query.pairs().find(is_unsafe) {
                let op = op.name();
                let name = truncate(name);
                return Err(S3Error::not_implemented(format_args!("{op} with the query parameter `{name}`")));
            }
            query.retain(is_used);
            Ok(op)
        }
        Some(Route::Unsupported(name)) => Err(S3Error::not_implemented(name)),
        None if sub.is_empty() => {
            let (resource, allowed) = match scope {
                Scope::Service => ("SERVICE", "GET"),
                Scope::Bucket => ("BUCKET", "GET, HEAD, PUT, POST, DELETE"),
                Scope::Object => ("OBJECT", "GET, HEAD, PUT, DELETE"),
            };
            Err(S3Error::new(S3Code::MethodNotAllowed, format!("{method} is not allowed on this resource"))
                .detail("Method", method.as_str())
                .detail("ResourceType", resource)
                .header(http::header::ALLOW, http::HeaderValue::from_static(allowed)))
        }
        None => {
            let resource = match scope {
                Scope::Service => "the service",
                Scope::Bucket => "a bucket",
                Scope::Object => "an object",
            };
            Err(S3Error::not_implemented(format_args!("{method} of {resource} with `?{sub}`")))
        }
    }
}

/// Returns the query's sub-resource, regardless of verb and scope, or an empty string if it has none.
fn find_sub_resource(query: &Query) -> S3Result<&'static str> {
    let mut found = "";
    let mut conflict = None;
    for name in query.names() {
        let row = TABLE.iter().find(|row| !row.sub_resource.is_empty() && row.sub_resource.as_bytes() == name);
        let Some(sub) = row.map(|row| row.sub_resource) else { continue };
        // Some unsupported operations combine their sub-resource with another, as in `?part&uploadId=`.
        if TABLE.iter().all(|row| row.sub_resource != sub || matches!(row.route, Route::Unsupported(_))) {
            return Ok(sub);
        }
        if !found.is_empty() && found != sub {
            conflict = Some(format!("conflicting query parameters: {found}, {sub}"));
        }
        found = sub;
    }
    conflict.map_or(Ok(found), |message| Err(S3Error::new(S3Code::InvalidArgument, message)))
}

/// Returns whether `name` is one of the [`OBJECT_SELECTORS`] in any letter case. No PUT or DELETE may ignore one:
/// `DELETE /bucket/key?uploadId=u&partNumber=1` must not abort the whole upload.
fn is_object_selector(name: &[u8]) -> bool {
    OBJECT_SELECTORS.iter().any(|selector| name.eq_ignore_ascii_case(selector.as_bytes()))
}

/// Returns whether an unused parameter suggests that a PUT or DELETE is meant for something other than the whole object
/// or bucket. That is the case for:
///
/// - a sub-resource in any letter case: `DELETE /bucket/key?UploadId=u` must not delete the object;
/// - a parameter without a value, which may be a sub-resource that is newer than the table. `x-*` is exempt, because S3
///   reserves these names for users' access logs.
fn may_name_another_target(name: &[u8], value: &[u8]) -> bool {
    if matches!(name, [] | [b'x' | b'X', b'-', ..]) {
        return false;
    }
    // A presigned URL can carry these headers in its query, with an empty value.
    let is_header = name.eq_ignore_ascii_case(b"content-type") || name.eq_ignore_ascii_case(b"content-md5");
    value.is_empty() && !is_header || TABLE.iter().any(|row| name.eq_ignore_ascii_case(row.sub_resource.as_bytes()))
}

/// Returns whether a query parameter selects an operation or is used by one.
pub(crate) fn is_s3_parameter(name: &[u8]) -> bool {
    let is_in_row = |row: &Row| match row.route {
        Route::Supported(_, parameters) if parameters.iter().any(|parameter| parameter.as_bytes() == name) => true,
        Route::Supported(..) | Route::Unsupported(_) => row.sub_resource.as_bytes() == name,
    };
    !name.is_empty() && TABLE.iter().any(is_in_row)
}

fn truncate(name: &[u8]) -> String {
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
        (
            method,
            if row.sub_resource.is_empty() { path.to_owned() } else { format!("{path}?{}", row.sub_resource) },
            row.copy,
        )
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::route::check_documented;

    fn resolve(method: &str, scope: Scope, query: &str, copy: bool) -> Result<Op, (S3Code, String)> {
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        find(&method, scope, &mut Query::parse(query).unwrap(), copy)
            .map_err(|error| (error.code, error.message.into_owned()))
    }

    /// Tries every combination of verb, known sub-resource and scope.
    #[test]
    fn every_request_is_routed_or_rejected_by_name() {
        let subs: BTreeSet<&str> = TABLE.iter().map(|row| row.sub_resource).collect();
        let mut reached = BTreeSet::new();
        for scope in [Scope::Service, Scope::Bucket, Scope::Object] {
            for (method, verb) in VERBS {
                for sub in &subs {
                    for copy in [false, true] {
                        let found = resolve(method, scope, sub, copy);
                        let is_copy =
                            copy && verb == Verb::Put && scope == Scope::Object && matches!(*sub, "" | "uploadId");
                        let key = (verb, scope, *sub, is_copy);
                        let row = TABLE.iter().find(|row| (row.verb, row.scope, row.sub_resource, row.copy) == key);
                        match (row.map(|row| row.route), found) {
                            (Some(Route::Supported(op, _)), Ok(found)) => {
                                assert_eq!(op, found);
                                reached.insert(op.name());
                            }
                            (Some(Route::Unsupported(name)), Err((S3Code::NotImplemented, message))) => {
                                assert!(message.contains(name))
                            }
                            (None, Err((S3Code::MethodNotAllowed, _))) if sub.is_empty() => {}
                            (None, Err((S3Code::NotImplemented, message))) => {
                                let is_named = message.contains(method) || message.contains(sub);
                                assert!(is_named, "{method} {scope:?} {sub}: {message}");
                            }
                            (row, found) => panic!("{method} {scope:?} {sub} {copy}: {row:?} {found:?}"),
                        }
                    }
                }
            }
        }
        assert_eq!(reached.len(), Op::ALL.len(), "every operation must be reachable");
    }

    #[test]
    fn unused_parameters_change_no_route_and_are_removed() {
        for row in TABLE {
            let method = VERBS.iter().find(|(_, verb)| *verb == row.verb).unwrap().0;
            let (sub, unknown) = (row.sub_resource, "v=3&metadata=true&withUpdatedAt=true&x-id=Any&prefix=p");
            let expected = resolve(method, row.scope, sub, row.copy);
            for text in [format!("{unknown}&{sub}"), format!("{sub}&{unknown}")] {
                assert_eq!(resolve(method, row.scope, &text, row.copy), expected, "{method} {text}");
                let Route::Supported(_, parameters) = row.route else { continue };
                let mut query = Query::parse(&text).unwrap();
                find(&method.parse().unwrap(), row.scope, &mut query, row.copy).unwrap();
                let has_prefix = parameters.contains(&"prefix");
                assert_eq!(query.has("prefix"), has_prefix, "{method} {text}");
                assert_eq!(query.names().count(), usize::from(has_prefix) + usize::from(!sub.is_empty()));
            }
        }
    }

    #[test]
    fn no_put_or_delete_ignores_a_selector() {
        for row in TABLE.iter().filter(|row| matches!(row.verb, Verb::Put | Verb::Delete)) {
            let Route::Supported(op, parameters) = row.route else { continue };
            let method = VERBS.iter().find(|(_, verb)| *verb == row.verb).unwrap().0;
            for name in ["versionId", "versionid", "VersionId", "partNumber", "partnumber", "annotationName"] {
                let text = format!("{name}=1&{}", row.sub_resource);
                let expected = if parameters.contains(&name) { Ok(op) } else { Err(S3Code::NotImplemented) };
                let actual = resolve(method, row.scope, &text, row.copy).map_err(|(code, _)| code);
                assert_eq!(actual, expected, "{method} {text}");
            }
        }
    }

    #[test]
    fn the_documentation_lists_every_operation() {
        let mut table = "| Request | Operation | Parameters |\n| --- | --- | --- |".to_owned();
        for Row { verb, scope, sub_resource: sub, copy, route } in TABLE {
            let verb = VERBS.iter().find(|(_, other)| other == verb).unwrap().0;
            let path = match scope {
                Scope::Service => "/",
                Scope::Bucket => "/BUCKET",
                Scope::Object => "/BUCKET/KEY",
            };
            let sub = if sub.is_empty() { String::new() } else { format!("?{sub}") };
            let copy = if *copy { " with `x-amz-copy-source`" } else { "" };
            let (name, parameters) = match route {
                Route::Supported(op, parameters) => (op.name(), parameters.join(", ")),
                Route::Unsupported(name) => (*name, "501 NotImplemented".to_owned()),
            };
            table += &format!("\n| `{verb} {path}{sub}`{copy} | {name} | {parameters} |");
        }
        check_documented("operations", &table);
    }

    #[test]
    fn non_reads_are_mutating_and_puts_check_their_body() {
        for op in Op::ALL {
            let name = op.name();
            let reads = ["Get", "Head", "List"].into_iter().any(|verb| name.starts_with(verb));
            assert_eq!(op.is_mutating(), !reads, "{name}");
            assert!(op.checks_body() || !name.starts_with("Put"), "{name}");
        }
    }

    #[test]
    fn rows_are_distinct() {
        for (index, row) in TABLE.iter().enumerate() {
            let same = |other: &Row| {
                (other.verb, other.scope, other.sub_resource, other.copy)
                    == (row.verb, row.scope, row.sub_resource, row.copy)
            };
            assert!(!TABLE[..index].iter().any(same), "{:?} {:?} {}", row.verb, row.scope, row.sub_resource);
        }
    }

    #[test]
    fn unknown_requests_never_match_another_operation() {
        use Scope::{Bucket, Object, Service};
        let unknown = |text: &str| Err((S3Code::NotImplemented, format!("{text} is not implemented by this server")));
        let not_allowed = |method| Err((S3Code::MethodNotAllowed, format!("{method} is not allowed on this resource")));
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
            ("GET", Object, "something-new=1&1700000000", false, Ok(Op::GetObject)),
            ("GET", Object, "uploadId=u&part&partNumber=1", false, unknown("GetPart")),
            ("PUT", Object, "annotation&annotationName=a", false, unknown("PutObjectAnnotation")),
            ("DELETE", Object, "annotation&v=1", false, unknown("DeleteObjectAnnotation")),
            ("DELETE", Object, "versionid=1", false, unknown("DeleteObject with the query parameter `versionid`")),
            ("DELETE", Object, "UploadId=u", false, unknown("DeleteObject with the query parameter `UploadId`")),
            ("DELETE", Object, "partNumber=1", false, unknown("DeleteObject with the query parameter `partNumber`")),
            ("PUT", Object, "something-new=", true, unknown("CopyObject with the query parameter `something-new`")),
            ("PUT", Object, "x-flag&content-type=&=1", false, Ok(Op::PutObject)),
            ("PUT", Object, "tagging&something-new", false, Ok(Op::PutObjectTagging)),
            ("GET", Object, "versionId=null", false, Ok(Op::GetObject)),
            ("PUT", Object, "versionId=null", false, unknown("PutObject with the query parameter `versionId`")),
            ("PUT", Object, "", false, Ok(Op::PutObject)),
            ("PUT", Object, "", true, Ok(Op::CopyObject)),
            ("PUT", Object, "partNumber=1&uploadId=u", false, Ok(Op::UploadPart)),
            ("PUT", Object, "partNumber=1&uploadId=u", true, Ok(Op::UploadPartCopy)),
            ("PUT", Object, "partNumber=1", false, unknown("PutObject with the query parameter `partNumber`")),
            ("PUT", Object, "tagging", true, Ok(Op::PutObjectTagging)),
            ("POST", Object, "uploadId=u", false, Ok(Op::CompleteMultipartUpload)),
            ("POST", Object, "", false, not_allowed("POST")),
            ("POST", Bucket, "", false, Ok(Op::PostObject)),
            ("PUT", Service, "", false, not_allowed("PUT")),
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
            assert_eq!(resolve(method, scope, query, copy), expected, "{method} {scope:?} {query}");
        }
    }
}
