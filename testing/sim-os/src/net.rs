//! The links between hosts, and their faults.
//!
//! Programs see TCP, so a lost packet appears as a delay. It is retransmitted with Linux's backoff, from 200 ms to two
//! minutes, and the connection fails after 15 minutes.

use std::time::Duration;

use crate::{Host, kernel};

/// How packets travel in one direction between two hosts.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Link {
    /// The least delay.
    pub latency: Duration,
    /// The greatest random delay that is added to `latency`. Each connection still delivers its bytes in order.
    pub jitter: Duration,
    /// The probability that a packet is lost. With 1, the link is cut.
    pub loss: f64,
    /// The bandwidth of each connection.
    pub bytes_per_second: u64,
}

impl Link {
    /// A healthy link of 10 Gbit/s, which is the default.
    pub const LAN: Self = Self {
        latency: Duration::from_micros(80),
        jitter: Duration::from_micros(200),
        loss: 0.0,
        bytes_per_second: 1_250_000_000,
    };
    /// A link that drops all packets.
    pub const CUT: Self = Self { loss: 1.0, ..Self::LAN };
}

/// Sets the link for packets that `from` sends to `to`. The opposite direction does not change.
pub fn set_link(from: Host, to: Host, link: Link) {
    kernel::with(|kernel| kernel.network.links.insert((from, to), link));
}

/// Returns the link for packets that `from` sends to `to`.
pub fn link(from: Host, to: Host) -> Link {
    kernel::with(|kernel| kernel.network.link(from, to))
}

/// Sets all links to [`Link::LAN`].
pub fn heal() {
    kernel::with(|kernel| kernel.network.links.clear());
}

/// Resets all connections between two hosts, as a firewall does. Returns their number.
pub fn reset_connections(a: Host, b: Host) -> usize {
    kernel::with(|kernel| kernel.reset_connections(a, b))
}
