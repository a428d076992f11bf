//! A simulated datanode. It sends the same reports as a real one and acknowledges commands, but stores no data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ozone_common::Result;
use ozone_common::peer::ClusterSecret;
use ozone_proto::scm::v1::{ContainerReplicaReport, NodeCommand, NodeReport, ReplicaState, node_command::Command};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::cluster::{Cluster, REPLICA_BYTES, datanode_id, disks, replica};
use crate::test_support::{open_with, register};

/// Bytes written to each open replica between two heartbeats. A real datanode also reports growth in steps of this
/// size.
const WRITTEN: u64 = 16 << 20;
/// Number of containers in one message of a full report, as in the real datanode.
const PART: usize = 1024;
/// Changes within this interval are batched into one report, as in the real datanode.
const GATHER: Duration = Duration::from_millis(10);

/// State shared by all simulated datanodes.
pub struct World {
    pub cluster: Cluster,
    pub scm: SocketAddr,
    pub secret: ClusterSecret,
    pub heartbeat: Duration,
    /// Time that one replication task takes.
    pub copy_time: Duration,
    /// Open containers of each datanode, with the bytes written to them.
    pub open: Vec<Mutex<BTreeMap<u64, u64>>>,
    /// Number of replication commands received.
    pub copies: AtomicU64,
    /// Number of replicas removed.
    pub removed: AtomicU64,
    /// Number of delete transactions acknowledged.
    pub deletes: AtomicU64,
}

/// Runs one datanode until the future is dropped. Reconnects whenever the heartbeat stream ends.
pub async fn run(world: Arc<World>, datanode: usize, mut holds: Vec<(u32, u8)>) {
    loop {
        if let Err(error) = stream(&world, datanode, &mut holds).await {
            eprintln!("heartbeat stream of datanode {datanode} failed: {error}");
        }
        tokio::time::sleep(world.heartbeat).await;
    }
}

async fn stream(world: &World, datanode: usize, holds: &mut Vec<(u32, u8)>) -> Result<()> {
    let report = |containers| NodeReport { volumes: disks(datanode), containers, ..Default::default() };
    let all = |(id, place): &(u32, u8)| replica((*id).into(), (*place).into(), ReplicaState::Closed, REPLICA_BYTES);
    holds.sort_unstable();
    let id = |at: usize| holds.get(at).map_or(0, |(id, _)| u64::from(*id));
    let part = |from: usize| NodeReport {
        full: true,
        after: from.checked_sub(1).map_or(0, id),
        up_to: if from + PART < holds.len() { id(from + PART - 1) } else { 0 },
        ..report(holds[from..holds.len().min(from + PART)].iter().map(all).collect())
    };
    let register = register(world.cluster.address(datanode), 1, &world.secret);
    let (up, mut down) = open_with(world.scm, NodeReport { register: Some(register), ..part(0) }).await?;
    for from in (PART..holds.len()).step_by(PART) {
        // Build each part only when the channel has capacity. All parts at once would exhaust this process's memory.
        let Ok(place) = up.reserve().await else { return Ok(()) };
        place.send(part(from));
    }
    let mut news: Vec<ContainerReplicaReport> = Vec::new();
    let (mut copying, mut answers) = (VecDeque::<(Instant, u64, u32)>::new(), BTreeSet::new());
    let mut next_beat = Instant::now() + world.heartbeat;
    let mut next_growth = next_beat;
    loop {
        let due = copying.front().map_or(next_beat, |(at, ..)| (*at + GATHER).min(next_beat));
        let due = if news.is_empty() && answers.is_empty() { due } else { due.min(Instant::now() + GATHER) };
        let command = tokio::select! {
            () = sleep_until(due) => None,
            command = down.message() => match command.map_err(|status| ozone_rpc::status::from_status(&status))? {
                Some(NodeCommand { command: Some(command), .. }) => Some(command),
                _ => return Ok(()),
            },
        };
        match command {
            Some(Command::Replicate(copy)) => {
                world.copies.fetch_add(1, Ordering::Relaxed);
                let own = datanode_id(datanode);
                // The position matters only for shards. Containers opened by `generate_load` have full replicas,
                // whatever their id.
                let place = copy.members.iter().position(|member| member[..] == own.as_bytes()[..]);
                let place = place.filter(|_| !copy.scheme.is_empty());
                copying.push_back((
                    Instant::now() + world.copy_time,
                    copy.container,
                    place.map_or(0, |at| at as u32 + 1),
                ));
            }
            Some(Command::Close(close)) => {
                let used = world.open[datanode].lock().remove(&close.container);
                news.push(replica(close.container, 0, ReplicaState::Closed, used.unwrap_or(0)));
            }
            Some(Command::DeleteReplica(gone)) => {
                world.removed.fetch_add(1, Ordering::Relaxed);
                holds.retain(|(id, _)| u64::from(*id) != gone.container);
                news.push(replica(gone.container, 0, ReplicaState::Deleted, 0));
            }
            Some(Command::DeleteBlocks(delete)) => {
                world.deletes.fetch_add(1, Ordering::Relaxed);
                answers.insert(delete.transaction);
            }
            Some(Command::Refused(refused)) => panic!("the SCM rejected datanode {datanode}: {}", refused.reason),
            // The benchmark has no containers to pack, and the other commands need no action.
            Some(Command::Registered(_) | Command::FullReport(_) | Command::Pack(_) | Command::Marks(_)) => {}
            None => {
                let now = Instant::now();
                while copying.front().is_some_and(|(at, ..)| *at <= now) {
                    let Some((_, id, place)) = copying.pop_front() else { break };
                    holds.push((id as u32, place as u8));
                    news.push(replica(id, place, ReplicaState::Closed, REPLICA_BYTES));
                }
                // Every report counts as a heartbeat, as in the real datanode.
                next_beat = now + world.heartbeat;
                if now >= next_growth {
                    next_growth = next_beat;
                    for (id, used) in world.open[datanode].lock().iter_mut() {
                        *used += WRITTEN;
                        news.push(replica(*id, 0, ReplicaState::Open, *used));
                    }
                }
                let told = NodeReport {
                    copying: copying.iter().map(|(_, id, _)| *id).collect(),
                    delete_transactions_done: std::mem::take(&mut answers).into_iter().collect(),
                    ..report(std::mem::take(&mut news))
                };
                if up.send(told).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
}
