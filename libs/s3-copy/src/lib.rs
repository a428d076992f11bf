//! Copies buckets with their history: from any S3 store into O3 (docs/internals/import.md), and from O3 to another site
//! (docs/internals/site-replication.md).
//!
//! Both ends are S3, so the target's gateway does all authorization, validation and encryption. The copier has no
//! state of its own.
//!
//! ```text
//!   import     walks both `listing`s of a bucket, and copies its `settings`
//!   replicate  sends the changes of one key to a `remote`, which may be `foreign`
//!   copier     makes one key equal on both sides, according to its `plan`
//!   erase      removes or hides the copies of versions that the source no longer has
//!   transfer   moves the data of one version, with its `metadata`, at the `pace` that the user allows
//!   browse     reads single keys, and calls the catalog, for `ozone iceberg register`
//!   store      signs, sends and repeats requests, with its `access`
//! ```

mod access;
mod browse;
mod copier;
mod erase;
mod error;
mod foreign;
mod grant;
mod import;
mod listing;
mod metadata;
mod pace;
mod plan;
mod remote;
mod replicate;
mod report;
mod settings;
mod store;
mod transfer;
mod verify;

pub use access::{Access, Credentials, Renew};
pub use browse::{Browser, Page};
pub use error::Error;
pub use import::{Import, Mode, Options};
pub use ozone_s3::upload::STORAGE_CLASSES;
pub use pace::BANDWIDTH_MIN;
pub use remote::Remote;
pub use replicate::Kept;
pub use report::{Finding, Outcome, Report};
pub use store::{Handler, Store};
pub use verify::{Gap, Original};
