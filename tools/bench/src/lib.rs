//! Load generators, `ozone freon`: keys written and validated through the client library, and S3 requests over HTTP.
//!
//! ```text
//!   ockg, ockv, dfsio, hg ── ozone-client ──▶ OM, datanodes
//!   ommg ── ozone-client ──▶ OM
//!   s3kg ── own signed HTTP ──▶ S3 gateway
//!        └ each is a Worker; `drive` runs many of them, `Report` says what came out
//! ```
//! What a key holds follows from its name ([`content`]), so that any later run can tell whether it reads what was written.

pub mod content;
pub mod cpu;
pub mod dfsio;
pub mod drive;
pub mod hg;
pub mod histogram;
mod key_space;
pub mod ockg;
pub mod ockv;
mod om_keys;
pub mod ommg;
pub mod report;
pub mod s3;
pub mod s3kg;
pub mod slow;

pub use drive::Load;
pub use key_space::KeySpace;
pub use om_keys::OmKeys;
pub use report::Report;
