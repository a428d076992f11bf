//! The load generators of `ozone freon`. They write and validate keys through the client library, and send S3 requests
//! over HTTP.
//!
//! ```text
//!   workload (ockg, ockv, dfsio and others), hg ── ozone-client ──▶ OM, datanodes
//!   ommg ── ozone-client ──▶ OM
//!   s3kg, s3bg ── signed HTTP requests ──▶ S3 gateway
//!        └ each implements `Worker`; `run_workers` runs the workers, and `Report` summarizes the results
//! ```
//! A key's content is derived from its name and a seed (see [`content`]), so any later run can validate the data that
//! it reads.

pub mod content;
pub mod cpu;
pub mod dfsio;
pub mod driver;
pub mod hg;
pub mod histogram;
mod key_space;
pub mod ockg;
pub mod ockrw;
pub mod ockv;
mod om_keys;
pub mod ommg;
pub mod ommg_named;
pub mod report;
pub mod s3;
pub mod s3bg;
pub mod s3kg;
pub mod slow;
pub mod workload;

pub use driver::LoadOptions;
pub use key_space::{KeySpace, Naming};
pub use om_keys::OmKeys;
pub use report::Report;
