//! Copies objects. A copy becomes a further owner of its source's blocks if it can, and then moves no data.
//!
//! ```text
//!   source   │ block 1 │ block 2 │ block 3 │ block 4 │
//!   range         ├────┼───────────────────┼──────┤
//!                 copied      shared        copied
//! ```
//! Start with [`Client::copy_source`](crate::Client::copy_source). Pass the [`Source`] to
//! [`Client::copy_key`](crate::Client::copy_key) or [`FileWriter::copy_from`](crate::FileWriter::copy_from), and take
//! the new object's metadata from [`inherited_meta`].
//!
//! Guarantee: a copy has the bytes of the version that was looked up. If the source no longer has the blocks at the
//! commit, the bytes are copied instead. A read lease keeps them readable until then.

mod checksum;
mod inherit;
mod key;
mod plan;
#[cfg(test)]
mod plan_test;
mod source;

pub use checksum::read_crc32c;
pub use inherit::{HEADERS_NOT_INHERITED, Inherit, inherited_meta};
#[doc(hidden)]
pub use plan::{Plan, Target, must_copy};
pub use source::Source;
