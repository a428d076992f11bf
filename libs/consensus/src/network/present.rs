//! Tracks the connected members, to detect two processes that run with copies of the same data directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use ozone_common::{Error, Result};
use parking_lot::Mutex;

use crate::core::MemberId;

/// The advertised address and the number of open connections of each connected member.
#[derive(Clone, Default)]
pub(super) struct Present(Arc<Mutex<BTreeMap<MemberId, (String, usize)>>>);

/// Keeps one connection registered until it is dropped.
pub(super) struct Connected {
    present: Present,
    member: MemberId,
}

impl Present {
    /// Returns whether a member is connected.
    pub fn has(&self, member: MemberId) -> bool {
        self.0.lock().contains_key(&member)
    }

    /// Registers a connection from a member that advertises `address`.
    ///
    /// # Errors
    /// `InvalidArgument` if the member is still connected with a different address. A member that has moved is accepted
    /// once its old connections are detected as dead.
    pub fn enter(&self, member: MemberId, address: &str) -> Result<Connected> {
        let mut present = self.0.lock();
        let (known, count) = present.entry(member).or_insert_with(|| (address.to_owned(), 0));
        if known != address {
            return Err(Error::invalid(format!(
                "member {member} connected from {address} but is already running at {known}: was its data directory \
                 copied? Each data directory must belong to only one process"
            )));
        }
        *count += 1;
        Ok(Connected { present: self.clone(), member })
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        let mut present = self.present.0.lock();
        if let Some((_, count)) = present.get_mut(&self.member) {
            *count -= 1;
            if *count == 0 {
                present.remove(&self.member);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_member_is_refused_while_the_other_is_there() {
        let present = Present::default();
        let first = present.enter(MemberId(1), "a:1").unwrap();
        let again = present.enter(MemberId(1), "a:1").unwrap();
        assert!(present.enter(MemberId(1), "b:1").err().unwrap().message.contains("was its data directory copied?"));
        let other = present.enter(MemberId(2), "b:1").unwrap();
        assert!(present.has(MemberId(2)) && !present.has(MemberId(3)));
        drop(first);
        assert!(present.enter(MemberId(1), "b:1").is_err());
        drop(again);
        drop(present.enter(MemberId(1), "b:1").unwrap());
        drop(other);
        assert!(present.0.lock().is_empty());
    }
}
