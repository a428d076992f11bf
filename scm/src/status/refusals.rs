//! Keeps the reasons for which the SCM refuses known datanodes, so that the status can tell them from dead ones.

use std::collections::BTreeMap;
use std::time::Duration;

use ozone_common::id::DatanodeId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::scm::v1::RefusedDatanode;

use crate::executor::address;
use crate::scm::Scm;
use crate::tables::node::{self, Node};

/// How long a refusal is reported. A datanode repeats its registration every 2 s.
const TTL: Duration = Duration::from_secs(10);

/// The boot time and the reason of each datanode's last refusal. LIMIT: one entry for each datanode that has a record.
pub(crate) type Refusals = BTreeMap<DatanodeId, (Duration, String)>;

/// Records that the registration of an authenticated datanode has failed.
pub(crate) fn record(scm: &Scm, id: DatanodeId, error: &Error) {
    if error.code != ErrorCode::Unavailable && matches!(node::get(&scm.log.view(), id), Ok(Some(_))) {
        scm.observations.refusals.lock().insert(id, (scm.env.clock.boot(), error.message.clone()));
    }
}

/// Returns those of `nodes` that were refused recently and have no heartbeat stream.
pub(super) fn list<'a>(scm: &Scm, nodes: impl Iterator<Item = &'a Node>) -> Vec<RefusedDatanode> {
    let now = scm.env.clock.boot();
    let mut recent = {
        let mut refusals = scm.observations.refusals.lock();
        refusals.retain(|_, (at, _)| now.saturating_sub(*at) < TTL);
        refusals.clone()
    };
    let describe = |node: &Node| {
        let (_, reason) = recent.remove(&node.id).filter(|_| scm.queues.stream(node.id).is_none())?;
        Some(RefusedDatanode { address: Some(address(node)), reason })
    };
    nodes.filter_map(describe).collect()
}
