//! Identifies the client of a request that arrives through a proxy or load balancer.
//!
//! ```text
//!   socket's peer ──▶ PROXY protocol header (protocol.rs) ──▶ X-Forwarded-* headers (forwarded.rs) ──▶ client
//!                       once per connection                     once per request
//! ```
//! Each step applies only if the peer that the previous step found is in `s3.trusted_proxies`. A load balancer that
//! relays TCP passes the client's own `X-Forwarded-*` headers on, but its PROXY header makes that client the peer, so
//! the headers are ignored.

mod forwarded;
mod protocol;
#[cfg(test)]
mod proxy_test;

use std::net::IpAddr;

pub use ozone_rpc::address_range::AddressRange;

pub(crate) use self::forwarded::{Forwarded, read_forwarded};
pub(crate) use self::protocol::read_proxy_header;

/// Returns whether `address` is in one of the `trusted` ranges.
pub(crate) fn is_trusted(trusted: &[AddressRange], address: IpAddr) -> bool {
    trusted.iter().any(|range| range.contains(address))
}

#[cfg(test)]
fn ranges(texts: &[&str]) -> Vec<AddressRange> {
    texts.iter().map(|text| AddressRange::try_from((*text).to_owned()).unwrap()).collect()
}
