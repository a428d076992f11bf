//! The names of the S3 headers that are stored with an object besides HTTP's.

/// The header that contains the storage class.
pub const STORAGE_CLASS: &str = "x-amz-storage-class";
/// The header that makes the bucket's website redirect requests for the object.
pub const REDIRECT: &str = "x-amz-website-redirect-location";
