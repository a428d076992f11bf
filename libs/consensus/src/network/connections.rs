//! Tracks the connected members, to detect two processes that run with copies of the same data directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use ozone_common::{Error, Result};
use parking_lot::Mutex;

use crate::core::MemberId;

/// The advertised address and the number of open connections of each connected member.
#[derive(Clone, Default)]
pub(super) struct ConnectedMembers(Arc<Mutex<BTreeMap<MemberId, (String, usize)>>>);

/// Keeps one connection registered until it is dropped.
pub(super) struct ConnectionGuard {
    members: ConnectedMembers,
    member: MemberId,
}

impl ConnectedMembers {
    /// Returns whether a member is connected.
    pub fn contains(&self, member: MemberId) -> bool {
        self.0.lock().contains_key(&member)
    }

    /// Registers a connection from a member that advertises `address`.
    ///
    /// # Errors
    /// `InvalidArgument` if the member is still connected with a different address. A member that has moved is accepted
    /// once its old connections are detected as dead.
    pub fn register(&self, member: MemberId, address: &str) -> Result<ConnectionGuard> {
        let mut members = self.0.lock();
        let (registered_address, count) = members.entry(member).or_insert_with(|| (address.to_owned(), 0));
        if registered_address != address {
            return Err(Error::invalid(format!(
                "member {member} connected from {address} but is already running at {registered_address}: was its data directory \
                 copied? Each data directory must belong to only one process"
            )));
        }
        *count += 1;
        Ok(ConnectionGuard { members: self.clone(), member })
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let mut members = self.members.0.lock();
        if let Some((_, count)) = members.get_mut(&self.member) {
            *count -= 1;
            if *count == 0 {
                members.remove(&self.member);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_member_that_is_connected_from_another_address() {
        let members = ConnectedMembers::default();
        let first = members.register(MemberId(1), "a:1").unwrap();
        let second = members.register(MemberId(1), "a:1").unwrap();
        assert!(members.register(MemberId(1), "b:1").err().unwrap().message.contains("was its data directory copied?"));
        let other = members.register(MemberId(2), "b:1").unwrap();
        assert!(members.contains(MemberId(2)) && !members.contains(MemberId(3)));
        drop(first);
        assert!(members.register(MemberId(1), "b:1").is_err());
        drop(second);
        drop(members.register(MemberId(1), "b:1").unwrap());
        drop(other);
        assert!(members.0.lock().is_empty());
    }
}
