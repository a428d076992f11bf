//! I/O on the segment files of a disk volume: reading blocks, verifying them, scanning records and copying segments.

pub(crate) mod copy;
pub(crate) mod read;
pub(crate) mod scan;
pub(crate) mod verify;
