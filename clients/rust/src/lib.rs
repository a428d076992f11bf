//! The native client of O3. It manages volumes, buckets and keys through the OM, and reads and writes data directly on
//! datanodes.
//!
//! The client handles block allocation, checksums, hedged reads, failover and retries. The gateways, the command line
//! and the benchmarks all use it. It needs a Tokio runtime and network access to the OM and to every datanode.
//!
//! # Examples
//! Write a key and read it back:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use ozone_client::proto::om::v1 as om;
//! use ozone_client::{CallContext, Client, Config, Identity};
//! use ozone_common::env::Env;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), ozone_common::Error> {
//!     let config = Config::new(vec!["127.0.0.1:9862".into()], Identity::User("alice".into()));
//!     let client = Client::connect(config, Env::system())?;
//!     let ctx = CallContext::new("example", None, Duration::from_secs(30));
//!     let address = om::BucketAddress { volume: "s3v".into(), bucket: "photos".into() };
//!
//!     // Store the data, then commit it to make the key visible.
//!     let bucket = client.info_bucket(&ctx, om::InfoBucket { address: Some(address.clone()) }).await?;
//!     let mut writer = client.writer(&ctx, &bucket, None)?;
//!     writer.write("hello".into()).await?;
//!     let request = om::CommitKey { bucket: Some(address.clone()), key: "greeting".into(), ..Default::default() };
//!     let (request, _hold) = writer.finish().await?.into_commit(request);
//!     client.commit_key(&ctx, request).await?;
//!
//!     // Look up the key, then stream its data.
//!     let request = om::LookupKey {
//!         bucket: Some(address.clone()),
//!         key: "greeting".into(),
//!         want_data: true,
//!         ..Default::default()
//!     };
//!     let found = client.lookup_key(&ctx, request).await?;
//!     let length = found.info.as_ref().map_or(0, |info| info.length);
//!     let mut reader = client.reader(&ctx, &address, &found, 0..length)?;
//!     while let Some(bytes) = reader.next().await? {
//!         println!("{bytes:?}");
//!     }
//!
//!     client.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! # Where to start
//!
//! | Task | API |
//! | --- | --- |
//! | Connect to a cluster | [`Client::connect`], [`Config`] |
//! | Authenticate as a user | [`Client::connect_with`], [`Authentication::from_environment`], [`credentials`] |
//! | Manage volumes and buckets | [`Client::create_volume`], [`Client::create_bucket`] |
//! | Write a key | [`Client::writer`], [`Client::commit_key`] |
//! | Check access and quota before a write | [`upload::Uploads::begin`] |
//! | Read a key | [`Client::lookup_key`], [`Client::reader`] |
//! | Copy a key without moving its data | [`Client::copy_source`], [`Client::copy_key`] |
//! | Choose or change a key's replication | [`Client::writer_with_replication`], [`Client::rewrite_key`] |
//! | List, rename and delete keys | [`Client::list_keys`], [`Client::rename_key`], [`Client::delete_key`] |
//! | Compare snapshots | [`Client::diff_pages`] |
//! | Use files and directories | [`fs::FileSystem`], [`FileWriter`] |
//! | Administer datanodes and containers | [`Client::scm`] |
//!
//! # Errors
//! Operations fail with an [`ozone_common::Error`]. Match on its `code`, because messages can change. The client
//! retries overload and safe mode errors until the deadline of the [`CallContext`].

// The hidden modules serve O3's own gateways, not applications. They are public because those are other crates.
mod address;
mod bucket_snapshots;
pub mod client;
pub mod config;
pub mod context;
pub mod copy;
pub mod credentials;
#[doc(hidden)]
pub mod exclude;
#[doc(hidden)]
pub mod flow;
pub mod fs;
#[doc(hidden)]
pub mod health;
#[doc(hidden)]
pub mod lease;
pub mod member;
#[doc(hidden)]
pub mod memory;
pub mod meta;
mod placement;
pub mod prune;
pub mod read;
pub mod scm;
pub mod snapshot_diff;
mod undo;
pub mod upload;
#[doc(hidden)]
pub mod worker;
pub mod write;

/// The request and response messages of the OM and the SCM.
pub mod proto {
    pub use ozone_proto::{common, consensus, om, schedule, scm, site, space};
}

pub use client::Client;
pub use config::{Authentication, Config, Identity, Tuning};
pub use context::CallContext;
pub use ozone_rpc::session::{UserCredential, UserMethod};
pub use ozone_rpc::{Credentials, pki, tls};
pub use read::{KeyReader, as_stored};
pub use write::{FileWriter, Hold, KeyWriter, Written};
