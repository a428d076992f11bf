//! The RPC layer: call sessions over gRPC, the framed block transport and peer authentication.
//!
//! - [`session`]: numbered calls to the OM and the SCM, multiplexed on one gRPC stream and batched in both directions.
//! - [`typed`]: the same calls as unary gRPC methods, with reflection and the health service.
//! - [`data`], [`frame`]: the framed TCP protocol that carries block data to and from datanodes.
//! - [`batching`]: lets concurrent small requests share system calls and wakeups.
//! - [`channel`], [`listener`]: the only modules that open gRPC channels and bind the roles' ports.
//! - [`connections`]: evicts idle connections from a full port.
//! - [`local_trust`], [`socket_owner`]: which Unix users may claim a name without a credential.
//! - [`login_throttle`]: limits failed logins.
//! - [`address`]: host names, and the address that a role advertises.
//! - [`membership`]: the OMs and SCMs that a process has learned from the cluster.
//! - [`drain`]: the phases of a gateway's shutdown.
//! - [`address_range`]: ranges of IP addresses in settings.
//! - [`grpc`]: the gRPC server of the OM and the SCM, with its limits on connections and first messages.
//! - [`https`]: the reloadable certificate of a gateway's HTTPS endpoint.
//! - [`keep_alive`]: discards unread HTTP bodies, and tells a client when its connection will be closed.
//! - [`rate_limit`]: request and bandwidth limits per user and per bucket.
//! - [`pacing`]: keeps the buffers of a slow client's connection small.
//! - [`socket`]: the socket options of TCP connections that carry data.
//! - [`stall`]: disconnects clients that have stopped reading.
//! - [`startup`]: the startup and shutdown steps that the roles share.
//! - [`background`]: runs and reports the background tasks of a role.
//! - [`status`]: converts errors to and from gRPC statuses.
//! - [`status_http`]: the HTTP endpoints for metrics and health checks.
//! - [`tls`], [`Credentials`]: mutual TLS, and what a role holds to authenticate.

pub mod address;
pub mod address_range;
pub mod background;
pub mod batching;
pub mod channel;
pub mod connections;
mod credentials;
pub mod data;
mod descriptors;
pub mod drain;
pub mod frame;
#[cfg(test)]
mod fuzz_test;
pub mod grpc;
pub mod http_server;
pub mod https;
pub mod keep_alive;
pub mod listener;
pub mod local_trust;
pub mod login_throttle;
pub mod membership;
pub mod pacing;
pub mod rate_limit;
mod refusals;
pub mod session;
pub mod socket;
pub mod socket_owner;
pub mod stall;
pub mod startup;
pub mod status;
pub mod status_http;
pub mod tls;
pub mod typed;
mod version;

pub use credentials::Credentials;
pub use ozone_pki as pki;
pub use version::{set_version, version};
