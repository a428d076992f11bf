//! Buckets for whoever speaks HDFS: stateless, and any of several will do.
//!
//! ```text
//!   hdfs://     ──▶ rpc/: Hadoop's RPC ──▶ namenode/: ClientProtocol ──┐
//!               ──▶ data/: the data transfer protocol ─────────────────┼──▶ ozone_client::fs ──▶ the cluster
//!   webhdfs://  ──▶ webhdfs/: REST ────────────────────────────────────┘
//! ```
//! To clients of HDFS this process is name node and datanode at once. A file has one "replica" for them, here: how many there really are, or shards, is the
//! cluster's business. Where a block's bytes are stands in its token (`ticket.rs`), so that every gateway can serve it.

mod auth;
mod config;
mod data;
mod error;
mod namenode;
mod rpc;
#[cfg(test)]
mod served_test;
mod server;
mod state;
mod ticket;
mod webhdfs;

/// Hadoop's messages.
mod hadoop {
    #![allow(missing_docs, clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/hadoop.rs"));
}

pub use config::Config;
pub use server::{Handle, start};
