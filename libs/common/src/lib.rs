//! Domain types shared by all O3 crates, and the traits through which O3 accesses its environment.
//!
//! Values are validated when they are constructed ([`name`], [`id`], [`replication`]), so other code can assume that
//! they are valid. The clock, randomness and the disk are traits in [`env`], so that tests and the simulator can
//! replace them. No other code in the workspace reads the time, generates random numbers or opens files that contain
//! user data.

pub mod acl;
pub mod backoff;
pub mod buffers;
pub mod checksum;
pub mod config;
pub mod delegation;
pub mod env;
pub mod error;
pub mod id;
pub mod keyring;
pub mod limits;
pub mod media;
pub mod name;
pub mod pace;
pub mod peer;
pub mod replication;
pub mod reserve;
pub mod scheme;
pub mod spare;
pub mod tag;
pub mod telemetry;
pub mod text;
pub mod time;
pub mod token;

pub use error::{Error, ErrorCode, Result, RetryClass};
