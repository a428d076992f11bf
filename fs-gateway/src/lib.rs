//! The filesystem gateway serves buckets over HDFS and WebHDFS. It stores no state, so any gateway can serve any
//! client.
//!
//! ```text
//!   hdfs://     ──▶ rpc/: Hadoop's RPC ──▶ namenode/: ClientProtocol ──┐
//!               ──▶ data/: the data transfer protocol ─────────────────┼──▶ ozone_client::fs ──▶ the cluster
//!   webhdfs://  ──▶ webhdfs/: REST ────────────────────────────────────┘
//! ```
//! To an HDFS client, the gateway is both the NameNode and a DataNode. The client sees only gateways as the locations
//! of a block; the cluster manages the real replicas or shards. A block token (`block_token.rs`) identifies the file
//! and byte range of its block, so any gateway can serve the block.
//!
//! # Layers
//!
//! A module imports only from lower layers, never from another module of its own layer. From the top:
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `server` | Startup, listeners and shutdown |
//! | `rpc`, `webhdfs` | Hadoop RPC and WebHDFS |
//! | `namenode` | The `ClientProtocol` operations, which both `rpc` and `webhdfs` call |
//! | `data` | The data transfer protocol, with clients and with other gateways |
//! | `auth` | The authenticated caller, delegation tokens and proxy users |
//! | `state` | The state that all connections share: client, memory budgets, caches, topology and standby buffers |
//! | `message`, `block_token`, `sasl` | Memory limits for single messages; block tokens; SASL mechanisms |
//! | `config`, `error` | Settings; Hadoop's exceptions |
//! | `protection`, `hadoop` | Hadoop's protection levels; the generated protobuf types |

mod auth;
mod block_token;
#[cfg(test)]
mod compatibility_doc_test;
mod config;
mod data;
mod error;
mod message;
mod namenode;
mod protection;
mod rpc;
mod sasl;
mod server;
mod state;
mod webhdfs;

/// The generated types of Hadoop's protobuf messages.
mod hadoop {
    #![allow(missing_docs, clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/hadoop.rs"));
}

pub use config::{Config, ProxyUser, Redirect};
pub use protection::Protection;
pub use server::{check_files, start};
