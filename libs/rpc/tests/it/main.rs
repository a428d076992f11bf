//! Tests of the RPC layer over real loopback sockets.

mod clock;
mod data;
mod session;
