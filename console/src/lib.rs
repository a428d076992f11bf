//! The web console and the admin API. It stores no state, and calls the OM and the SCM as the logged-in user.
//!
//! ```text
//!   connection ──▶ limits and headers (exchange.rs) ──▶ authentication (auth/) ──▶ handler (api/) ──▶ OM, SCM
//!                    └─▶ the embedded web application (assets.rs), for every path outside /api
//! ```

mod api;
mod auth;
mod config;
mod error;
mod exchange;
mod extract;
pub mod nodes;
mod page;
mod server;
mod state;
mod time;

pub use config::{Config, Oidc};
pub use server::{Handle, check_files, start};
