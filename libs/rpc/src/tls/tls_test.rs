//! Tests of TLS connections.
