//! The software version, which peers exchange in handshakes.

use std::sync::OnceLock;

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Returns the version of this process, such as `0.1.1+0123abcd`. It has no commit unless [`set_version`] was called.
pub fn version() -> &'static str {
    VERSION.get_or_init(|| env!("CARGO_PKG_VERSION"))
}

/// Sets the version before the first connection; a later call has no effect. The program passes it in so that the
/// libraries need not be compiled again for each commit.
pub fn set_version(version: &'static str) {
    VERSION.get_or_init(|| version);
}
