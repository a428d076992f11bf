//! Buckets for whoever speaks HDFS: stateless, and any of several will do.
//!
//! ```text
//!   hdfs://     ──▶ rpc/: Hadoop's RPC ──▶ namenode/: ClientProtocol ──┐
//!               ──▶ data/: the data transfer protocol ─────────────────┼──▶ ozone_client::fs ──▶ the cluster
//!   webhdfs://  ──▶ webhdfs/: REST ────────────────────────────────────┘
//! ```
//! To clients of HDFS this process is name node and datanode at once. A file has one "replica" for them, here: how many there really are, or shards, is the
//! cluster's business. Where a block's bytes are stands in its token (`ticket.rs`), so that every gateway can serve it.
//!
//! # Layers
//!
//! A module imports only from lower layers, never from another module of its own layer. From the top:
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `server` | Startup, listeners and shutdown |
//! | `rpc`, `data`, `webhdfs` | The protocols: Hadoop RPC, data transfer and WebHDFS |
//! | `namenode` | The `ClientProtocol` operations, which both `rpc` and `webhdfs` call |
//! | `auth` | Authentication by claimed user name or delegation token |
//! | `state` | The state that all connections share: client, memory budgets, caches, topology and standby buffers |
//! | `message`, `ticket` | Memory limits for single messages; block tokens |
//! | `config`, `error`, `hadoop` | Settings, Hadoop's exceptions and the generated protobuf types |

mod auth;
mod config;
mod data;
mod error;
mod message;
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
