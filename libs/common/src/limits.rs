//! Fixed limits that correctness or safety depends on. Values that an operator may tune are settings instead.

/// Maximum length of a new key, in bytes (as in S3).
pub const KEY_LENGTH_MAX: usize = 1024;
/// Maximum length of a path in a request, in bytes (as in HDFS).
///
/// This exceeds [`KEY_LENGTH_MAX`] because renaming a directory can lengthen the paths of its contents.
pub const PATH_LENGTH_MAX: usize = 8000;
/// Maximum length of one path component, in bytes (as in HDFS).
pub const PATH_PART_LENGTH_MAX: usize = 255;
/// Maximum length of a volume or bucket name.
pub const NAME_LENGTH_MAX: usize = 63;
/// Minimum length of a volume or bucket name.
pub const NAME_LENGTH_MIN: usize = 3;
/// Maximum length of a user name, in bytes.
pub const USER_LENGTH_MAX: usize = 255;
/// Maximum number of blocks that the SCM allocates in one call.
pub const ALLOCATED_BLOCKS_MAX: u32 = 1 << 16;
/// Maximum number of keys in one `DeleteKeys` call (S3's `DeleteObjects`).
pub const DELETE_KEYS_MAX: usize = 1000;
/// Maximum number of keys in one `StatKeys` call.
pub const STAT_KEYS_MAX: usize = 1000;
/// Maximum number of entries in one page of a listing.
pub const LIST_LIMIT_MAX: u32 = 1000;
/// Maximum total size of the names and values of a key's user metadata, in bytes (as in S3).
pub const USER_METADATA_MAX: usize = 2048;
/// Maximum number of extended attributes per key (as in HDFS).
pub const EXTENDED_ATTRIBUTES_MAX: usize = 32;
/// Maximum total size of the names and values of a key's extended attributes, in bytes (as in HDFS).
pub const EXTENDED_ATTRIBUTES_LENGTH_MAX: usize = 16 << 10;
/// Highest part number of a multipart upload (as in S3).
pub const PART_NUMBER_MAX: u32 = 10_000;
/// LIMIT: maximum default retention period of a bucket, if specified in days.
pub const RETENTION_DAYS_MAX: u32 = 36_500;
/// LIMIT: maximum default retention period of a bucket, if specified in years.
pub const RETENTION_YEARS_MAX: u32 = 100;
/// Minimum size of every part except the last, in bytes (as in S3).
pub const PART_LENGTH_MIN: u64 = 5 << 20;
/// Maximum size of one part or of a single PUT, in bytes (as in S3).
pub const PUT_LENGTH_MAX: u64 = 5 << 30;
/// Maximum size of an object, in bytes. S3 specifies 5 TiB, although 10,000 parts of 5 GiB would hold about 50 TiB.
pub const OBJECT_LENGTH_MAX: u64 = 5 << 40;
/// Maximum number of snapshots in a cluster: enough for a month of daily snapshots of 33,000 buckets or directories.
pub const SNAPSHOT_COUNT_MAX: u64 = 1_000_000;
/// Maximum number of buckets in a cluster (as in Apache Ozone).
pub const BUCKET_COUNT_MAX: u64 = 100_000;

/// Number of bytes that one checksum covers, in transit and on disk.
pub const BYTES_PER_CHECKSUM: usize = 16 << 10;
/// Maximum payload size of one data frame, in bytes.
pub const FRAME_PAYLOAD_MAX: usize = 4 << 20;
/// Maximum header size of one data frame, in bytes.
pub const FRAME_HEADER_MAX: usize = 64 << 10;
/// Maximum size of a block, in bytes.
pub const BLOCK_LENGTH_MAX: u64 = 256 << 20;
/// A block of at most this many bytes is written in one frame.
pub const SMALL_BLOCK_MAX: usize = 1 << 20;
/// Maximum size of an inline value, which is sent in the commit itself, in bytes.
pub const INLINE_LENGTH_MAX: usize = 64 << 10;
/// Maximum size of one gRPC message, in bytes.
pub const RPC_MESSAGE_MAX: usize = 16 << 20;
/// Maximum number of in-flight calls per session.
pub const SESSION_CALLS_MAX: usize = 4096;
/// Maximum number of calls that a session may issue, counted from its oldest call without a response.
///
/// This exceeds [`SESSION_CALLS_MAX`] because many calls can complete while one slow call is in flight.
pub const SESSION_SPAN_MAX: usize = 4 * SESSION_CALLS_MAX;
/// Maximum tolerated difference between the clocks of a cluster's machines, in milliseconds.
pub const CLOCK_SKEW_MS: u64 = 30_000;
/// The valid range of an STS session's duration in seconds, as in AWS.
pub const STS_SESSION_SECONDS: std::ops::RangeInclusive<u64> = 900..=43_200;

const _: () = assert!(SMALL_BLOCK_MAX <= FRAME_PAYLOAD_MAX);
const _: () = assert!(FRAME_PAYLOAD_MAX as u64 <= BLOCK_LENGTH_MAX);
const _: () = assert!(FRAME_PAYLOAD_MAX.is_multiple_of(BYTES_PER_CHECKSUM));
// The checksums of a full frame must fit in its header.
const _: () = assert!(FRAME_PAYLOAD_MAX / BYTES_PER_CHECKSUM * 4 + 1024 <= FRAME_HEADER_MAX);
const _: () = assert!(INLINE_LENGTH_MAX < RPC_MESSAGE_MAX / 8);
