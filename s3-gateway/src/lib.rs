//! The S3-compatible HTTP gateway. It stores no state, and reaches the cluster through the client library.
//!
//! A request passes through these stages, after `proxy/` has identified its client:
//!
//! ```text
//!   connection ──▶ authentication (auth/) ──▶ routing (route/) ──▶ operation (op/) ──▶ response
//!                    │ caller's identity        │ Op, Target         │ body ends only after it is verified (body/)
//!                    ▼                          ▼                    ▼
//!                 error.rs maps every failure to an S3 error code, which is returned as XML (xml/)
//! ```

#[cfg(test)]
mod acceptance_test;
mod access;
mod access_log;
mod audit;
mod auth;
mod body;
mod catalog;
mod condition;
mod config;
mod connection;
#[cfg(test)]
mod connection_test;
mod encryption;
mod error;
mod exchange;
mod expect;
mod gateway;
mod http2;
mod metrics;
mod minio;
mod object_meta;
mod op;
mod proxy;
mod response;
mod route;
mod server;
mod site;
mod sts;
#[cfg(test)]
mod test_server;
mod time;
mod tls;
#[cfg(test)]
mod transport_test;
mod watch;
mod xml;

pub use audit::decode_url_path;
pub use config::Config;
pub use op::documents;
pub use proxy::AddressRange;
pub use server::{check_files, start};
