//! The life of a block (docs/internals/blocks.md).
//!
//! ```text
//!   grant ──▶ claim ──▶ one owner ◀──▶ several owners      copy and restored add one, and owners counts them
//!                          │
//!                          ▼
//!                        freed ──▶ pin ──▶ purge ──▶ SCM
//! ```

pub(super) mod claim;
pub(super) mod copy;
pub(super) mod freed;
pub(super) mod grant;
#[cfg(test)]
mod model_test;
pub(super) mod owners;
pub(super) mod per_user;
pub(crate) mod pin;
#[cfg(test)]
mod pin_test;
pub(crate) mod purge;
mod restored;
