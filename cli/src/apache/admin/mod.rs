//! Apache Ozone's text and JSON fields for `ozone admin` and `ozone freon`.
//!
//! A function whose name ends in `fields` returns JSON fields that the command always prints. The others apply only if
//! [`super::is_selected`].

pub mod container;
pub mod datanode;
pub mod freon;
pub mod managers;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};

/// Returns the IP address of `host`, or `None` if it is unknown. A name is resolved only if Ozone's rendering is
/// selected, so that a slow name server cannot delay O3's own output.
pub fn ip_address(host: &str) -> Option<String> {
    thread_local!(static RESOLVED: RefCell<BTreeMap<String, Option<IpAddr>>> = RefCell::default());
    let resolve = || (host, 0).to_socket_addrs().ok()?.map(|address| address.ip()).min();
    let address = match host.trim_matches(['[', ']']).parse() {
        Err(_) if super::is_selected() => {
            RESOLVED.with_borrow_mut(|all| *all.entry(host.into()).or_insert_with(resolve))
        }
        literal => literal.ok(),
    };
    address.map(|address| address.to_string())
}

/// Ends each line with a line break, and joins them.
fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| line + "\n").collect()
}
