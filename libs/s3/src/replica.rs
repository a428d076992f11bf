//! O3's extensions for imports and site replication. A *replica write* copies a version with its ID, time and ETag.
//!
//! The names of request headers start with `x-amz-`, because a signature must cover all such headers.

use base64::prelude::{BASE64_STANDARD, Engine};
use ozone_proto::om::v1::SitePeer;
use prost::Message;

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
/// The response header of HeadBucket for a user who may make no replica writes. It has, in base64, the statement for
/// the bucket policy that would allow them.
pub const MISSING_GRANT: &str = "x-ozone-replica-grant";
/// The `Sid` of that statement.
pub const GRANT_SID: &str = "OzoneImport";
/// Marks any write of site replication. A replica takes only such writes, and a primary none.
pub const OTHER_SITE: &str = "x-amz-ozone-replica-site";
/// The volume of the bucket, in all requests to a site that knows pairs. It also gives the bucket's writer its rights.
pub const VOLUME: &str = "x-amz-ozone-replica-volume";
/// Makes a DeleteObject report that the source has erased the version [`VERSION_ID`].
pub const ERASED: &str = "x-amz-ozone-replica-erased";
/// In a write of site replication, says that the original has [`IS_COPY`].
pub const IMPORTED: &str = "x-amz-ozone-replica-imported";
/// The response header of HeadObject and GetObject for an import's unchanged copy.
pub const IS_COPY: &str = "x-ozone-copy";
/// Tells a site's own worker that a version has its retention only from this site's default, so that it is not sent.
pub const DEFAULT_RETENTION: &str = "x-ozone-default-retention";
/// The response header of HeadBucket that describes the bucket to its source.
pub const PEER: &str = "x-ozone-site";
/// The response header of HeadBucket that every release of O3 sends.
pub const OBJECT_COUNT: &str = "x-ozone-object-count";
/// The subresource to which the steps of a mirror are posted.
pub const MIRROR_RESOURCE: &str = "ozone-mirror";
/// Describes the message with which the body of such a request starts.
pub const MIRROR_STEP: &str = "x-amz-ozone-replica-step";

/// Returns the value of [`MIRROR_STEP`]: the message's length and its SHA-256.
pub fn describe_step(message: &[u8]) -> String {
    format!("{}-{}", message.len(), crate::signature::sha256_hex(message))
}

/// Returns the value of [`PEER`].
pub fn describe_peer(peer: SitePeer) -> String {
    BASE64_STANDARD.encode(peer.encode_to_vec())
}

/// Reverses [`describe_peer`].
pub fn parse_peer(text: &str) -> Option<SitePeer> {
    SitePeer::decode(&BASE64_STANDARD.decode(text).ok()?[..]).ok()
}
