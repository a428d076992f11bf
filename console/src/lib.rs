//! The web console and the admin API. It stores no state, and calls the OM and the SCM as the logged-in user.
//!
//! ```text
//!   connection ──▶ client and headers (exchange.rs) ──▶ authentication (auth/) ──▶ handler (api/) ──▶ OM, SCM
//!                    └─▶ the embedded web application (assets.rs), for every path outside /api
//! ```

mod api;
mod assets;
mod auth;
mod config;
mod connection;
mod error;
mod exchange;
mod extract;
mod memory;
pub mod nodes;
mod openapi;
mod origin;
mod page;
mod router;
mod server;
mod state;
pub mod status;
mod time;

pub use config::{Config, Oidc};
pub use server::{check_files, start};
