//! Decides to which SCMs the datanode reports: the configured ones, and the members that the group has reported.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ozone_rpc::membership::MemberList;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::Reporter;

/// The SCMs of a datanode.
pub(crate) struct Targets {
    /// The configured addresses.
    pub seeds: Vec<String>,
    /// The group's current members.
    pub members: MemberList,
}

impl Targets {
    /// Runs one reconnect loop per address, as one of `tasks`, until `shutdown` is cancelled.
    pub async fn run(self, reporter: Arc<Reporter>, tasks: TaskTracker, shutdown: CancellationToken) {
        let targets = Arc::new(self);
        let mut running = BTreeMap::<String, DropGuard>::new();
        let mut changes = targets.members.subscribe();
        loop {
            let addresses = targets.members.with_seeds(&targets.seeds);
            running.retain(|address, _| addresses.contains(address));
            for address in addresses {
                running.entry(address.clone()).or_insert_with(|| {
                    let stop = shutdown.child_token();
                    tasks.spawn(reporter.clone().run(address, targets.clone(), stop.clone()));
                    stop.drop_guard()
                });
            }
            if !matches!(shutdown.run_until_cancelled(changes.changed()).await, Some(Ok(()))) {
                return;
            }
        }
    }

    /// Returns whether the group has reported its members, and `address` is not among them.
    pub(super) fn is_unlisted(&self, address: &str) -> bool {
        let members = self.members.get();
        !members.is_empty() && !members.iter().any(|member| member == address)
    }

    /// Returns whether `address` is not configured, but resolves to the same socket as a configured address.
    pub(super) async fn is_alias_of_seed(&self, address: &str) -> bool {
        if self.seeds.iter().any(|seed| seed == address) {
            return false;
        }
        let sockets = resolve(address).await;
        for seed in &self.seeds {
            if resolve(seed).await.iter().any(|socket| sockets.contains(socket)) {
                return true;
            }
        }
        false
    }
}

/// Returns the sockets of `address`, which are none if it does not resolve.
async fn resolve(address: &str) -> Vec<SocketAddr> {
    tokio::net::lookup_host(address).await.into_iter().flatten().collect()
}
