//! The headers of a replica write, O3's extension that copies a version with its ID, time and ETag.
//!
//! The names start with `x-amz-`, because a signature must cover all such headers.

/// The source's version ID, or `null`. It makes the request a replica write.
pub const VERSION_ID: &str = "x-amz-ozone-replica-version-id";
/// The source's modification time, in milliseconds since the Unix epoch.
pub const MODIFIED: &str = "x-amz-ozone-replica-modified";
/// The source's ETag. By default, it is computed from the data.
pub const ETAG: &str = "x-amz-ozone-replica-etag";
/// The ID of the key's latest version or delete marker. By default, the key must have none.
pub const AFTER: &str = "x-amz-ozone-replica-after";
/// The response header of HeadBucket and of a replica write. A server that omits it ignores the other headers.
pub const SUPPORTED: &str = "x-ozone-replica-writes";
