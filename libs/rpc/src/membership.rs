//! The current members of the OM and SCM groups, as far as a process has learned them (docs/operations/networking.md).
//!
//! A manager publishes its own group's members on every session, and the session's client records them.

use std::net::IpAddr;

use futures::StreamExt;
use futures::stream::BoxStream;
use ozone_proto::rpc::v1::MemberAddresses;
use tokio::sync::watch;

use crate::address::{check_host, host_of, is_loopback, port_of};

/// LIMIT: maximum number of addresses that are learned for one group.
const MEMBERS_MAX: usize = 32;

/// The advertised addresses of a group's members, sorted. The list is empty while they are unknown. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MemberList(watch::Sender<Vec<String>>);

impl MemberList {
    /// Returns the addresses.
    pub fn get(&self) -> Vec<String> {
        self.0.borrow().clone()
    }

    /// Replaces the addresses. Entries to which no client could connect are dropped.
    pub fn set(&self, mut addresses: Vec<String>) {
        addresses.retain(|address| port_of(address).is_some() && check_host("member", host_of(address)).is_ok());
        addresses.sort_unstable();
        addresses.dedup();
        addresses.truncate(MEMBERS_MAX);
        self.0.send_if_modified(|current| {
            let previous = std::mem::replace(current, addresses);
            previous != *current
        });
    }

    /// Returns a receiver that is notified when the addresses change.
    pub fn subscribe(&self) -> watch::Receiver<Vec<String>> {
        self.0.subscribe()
    }

    /// Returns the addresses, followed by the `seeds` that are not among them.
    pub fn with_seeds(&self, seeds: &[String]) -> Vec<String> {
        let mut addresses = self.get();
        let others: Vec<String> = seeds.iter().filter(|seed| !addresses.contains(seed)).cloned().collect();
        addresses.extend(others);
        addresses
    }

    /// Returns a stream of the current list and of each later one, for a client at `peer`. It omits empty lists, and
    /// loopback addresses unless the client connected over loopback.
    pub(crate) fn updates_for(&self, peer: Option<IpAddr>) -> BoxStream<'static, MemberAddresses> {
        let is_local = peer.is_some_and(|peer| peer.to_canonical().is_loopback());
        let mut receiver = self.subscribe();
        receiver.mark_changed();
        let updates = futures::stream::unfold(receiver, move |mut receiver| async move {
            loop {
                receiver.changed().await.ok()?;
                let mut addresses = receiver.borrow_and_update().clone();
                addresses.retain(|address| is_local || !is_loopback(host_of(address)));
                if !addresses.is_empty() {
                    return Some((MemberAddresses { addresses }, receiver));
                }
            }
        });
        updates.fuse().boxed()
    }
}

/// The member lists that all connections of one role share.
#[derive(Clone, Debug, Default)]
pub struct Membership {
    /// The OMs, as an OM last reported them.
    pub om: MemberList,
    /// The SCMs, as an SCM last reported them.
    pub scm: MemberList,
    /// The members of this manager's own group, which its sessions publish. It is empty while the manager knows of no
    /// leader, because its view may then be outdated.
    pub published: MemberList,
    /// The address of this manager, as the only entry.
    pub own: MemberList,
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn keeps_a_bounded_list_of_usable_addresses_before_the_seeds() {
        let members = MemberList::default();
        members.set(list("h2:1 0.0.0.0:1 h1:1 h2:1 h3 a/b:1 [::]:1"));
        assert_eq!(members.with_seeds(&list("h0:1 h2:1")), list("h1:1 h2:1 h0:1"));
        members.set((0..=MEMBERS_MAX).map(|n| format!("h{n}:1")).collect());
        assert_eq!(members.get().len(), MEMBERS_MAX);
    }

    #[test]
    fn remote_client_gets_each_change_but_no_loopback_address() {
        let members = MemberList::default();
        members.set(list("h1:1 localhost:1"));
        let mut local = members.updates_for(Some([127, 0, 0, 1].into()));
        assert_eq!(local.next().now_or_never().flatten().unwrap().addresses, list("h1:1 localhost:1"));
        let mut remote = members.updates_for(Some([192, 0, 2, 1].into()));
        let mut next = || remote.next().now_or_never().flatten().map(|update| update.addresses);
        assert_eq!((next(), next()), (Some(list("h1:1")), None));
        for (published, expected) in [("127.0.0.1:1", None), ("", None), ("h2:1", Some("h2:1")), ("h2:1", None)] {
            members.set(list(published));
            assert_eq!(next(), expected.map(list), "{published}");
        }
    }
}
