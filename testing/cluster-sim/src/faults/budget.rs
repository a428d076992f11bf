//! Limits the faults that destroy stored data.
//!
//! An acknowledged write survives the loss of any one node. So at most one OM, one SCM and one datanode may be damaged
//! at a time, and the next only after the cluster's status shows that the role has recovered. The status is trusted as
//! an admin would trust it: if it claims health too early, the next fault loses data, and the run fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ozone_server::Role;
use ozone_sim_os::Host;
use parking_lot::Mutex;

use crate::cluster::{Cluster, Group, Node};
use crate::disk::{ActiveDamage, DamageLog};
use crate::report;

/// How long the status may still describe the time before a fault. The SCM notices a silent datanode after 5 s.
const DETECTION_TIME: Duration = Duration::from_secs(6);

/// A set of nodes that replicate each other's data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tier {
    /// The OM group.
    Om,
    /// The SCM group.
    Scm,
    /// The datanodes.
    Datanodes,
}

impl Tier {
    /// All tiers.
    pub const ALL: [Self; 3] = [Self::Om, Self::Scm, Self::Datanodes];

    /// Returns the tier of a node.
    pub fn of(node: &Node) -> Self {
        match node.role() {
            Role::Om(_) => Self::Om,
            Role::Scm(_) => Self::Scm,
            _ => Self::Datanodes,
        }
    }

    /// Returns the tier's nodes.
    pub fn nodes(self, cluster: &Cluster) -> Vec<Node> {
        match self {
            Self::Om => cluster.oms(),
            Self::Scm => cluster.scms(),
            Self::Datanodes => cluster.datanodes(),
        }
    }

    /// Returns the tier's Raft group, if it is one.
    pub fn group(self) -> Option<Group> {
        match self {
            Self::Om => Some(Group::Om),
            Self::Scm => Some(Group::Scm),
            Self::Datanodes => None,
        }
    }
}

impl From<Group> for Tier {
    fn from(group: Group) -> Self {
        match group {
            Group::Om => Self::Om,
            Group::Scm => Self::Scm,
        }
    }
}

/// Damage from which a tier has not recovered yet.
struct Damage {
    host: Host,
    /// When the fault ended, or `None` while it lasts.
    ended: Option<Duration>,
    _active: ActiveDamage,
}

#[derive(Default)]
struct State {
    damage: BTreeMap<Tier, Damage>,
    /// The host of each tier that has corruption which may stay unnoticed until a scrub or a restart.
    latent: BTreeMap<Tier, Host>,
    /// All hosts that have ever been damaged.
    history: BTreeSet<Host>,
}

/// The damage of all tiers.
pub struct Budget {
    state: Mutex<State>,
    log: DamageLog,
}

/// The permission to damage one node. Dropping it records that the fault has ended.
pub struct Permit<'a> {
    budget: &'a Budget,
    tier: Tier,
}

impl Budget {
    /// Creates a budget whose damage is active in `log` until its tier has recovered.
    pub fn new(log: DamageLog) -> Self {
        Self { state: Mutex::default(), log }
    }

    /// Returns the permission to damage `node`, unless its tier has to recover first.
    pub fn take(&self, node: &Node) -> Option<Permit<'_>> {
        let (tier, host) = (Tier::of(node), node.host());
        let mut state = self.state.lock();
        if state.damage.contains_key(&tier) || state.latent.get(&tier).is_some_and(|latent| *latent != host) {
            return None;
        }
        state.damage.insert(tier, Damage { host, ended: None, _active: self.log.begin() });
        state.history.insert(host);
        Some(Permit { budget: self, tier })
    }

    /// Records that a node which is already damaged has lost more data.
    pub fn spend(&self, node: &Node) {
        let ended = Some(ozone_sim_os::now());
        let mut state = self.state.lock();
        let begin = || Damage { host: node.host(), ended, _active: self.log.begin() };
        let damage = state.damage.entry(Tier::of(node)).or_insert_with(begin);
        damage.ended = damage.ended.and(ended);
    }

    /// Records that a tier was healthy in a status that was requested at `observed`.
    pub fn renew(&self, tier: Tier, observed: Duration) {
        let mut state = self.state.lock();
        let ended = state.damage.get(&tier).and_then(|damage| damage.ended);
        if ended.is_some_and(|ended| observed >= ended + DETECTION_TIME) {
            tracing::info!(?tier, "recovered from the damage");
            report::count("fault: damage budget renewed");
            state.damage.remove(&tier);
        }
    }

    /// Records whether `node` has corruption that it may not have noticed.
    pub fn set_latent(&self, node: &Node, is_corrupt: bool) {
        let mut state = self.state.lock();
        if is_corrupt {
            state.latent.insert(Tier::of(node), node.host());
        } else {
            state.latent.retain(|_, host| *host != node.host());
        }
    }

    /// Returns whether any tier has yet to recover.
    pub fn is_spent(&self) -> bool {
        !self.state.lock().damage.is_empty()
    }

    /// Returns whether any node has corruption that it may not have noticed.
    pub fn has_latent_damage(&self) -> bool {
        !self.state.lock().latent.is_empty()
    }

    /// Returns whether `node` is the one whose data its tier may currently lack.
    pub fn is_damaged(&self, node: &Node) -> bool {
        let (state, tier) = (self.state.lock(), Tier::of(node));
        state.damage.get(&tier).is_some_and(|damage| damage.host == node.host())
            || state.latent.get(&tier) == Some(&node.host())
    }

    /// Returns whether any fault has damaged the host with this IP address.
    pub fn was_damaged(&self, ip: &str) -> bool {
        self.state.lock().history.iter().any(|host| host.ip().to_string() == ip)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        if let Some(damage) = self.budget.state.lock().damage.get_mut(&self.tier) {
            damage.ended = Some(ozone_sim_os::now());
        }
    }
}
