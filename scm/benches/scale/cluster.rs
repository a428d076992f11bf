//! Who stands where and holds what: a function of numbers, so that datanodes and the SCM's records agree without asking each other.

use bytes::Bytes;
use ozone_common::id::{ContainerId, DatanodeId};
use ozone_common::replication::Replication;
use ozone_proto::common::v1::{Media, NodeAddress};
use ozone_proto::scm::v1::{ContainerReplicaReport, DiskVolumeReport, ReplicaState};
use ozone_scm::tables::container::{Container, ContainerState};

/// Of so many containers one is erasure-coded.
const CODED_EVERY: u64 = 100;
/// Replicas of so many containers: 99 of three and one of nine.
const REPLICAS_OF_HUNDRED: u64 = 99 * 3 + 9;
/// Bytes of a replica: so that the limit on the number of copies at a time holds before the one on their bytes.
pub const REPLICA_BYTES: u64 = 200 << 20;
/// Blocks that each container handed out.
pub const BLOCKS: u32 = 1000;

/// A cluster whose racks are alike.
#[derive(Clone, Copy, Debug)]
pub struct Cluster {
    /// At least ten, and ten or forty: members are apart by 1, 3, 7 or 9 racks.
    pub racks: usize,
    /// Datanodes of a rack.
    pub rack_size: usize,
    /// CLOSED ones.
    pub containers: u64,
}

/// Scatters numbers (the finisher of SplitMix64).
const fn scatter(n: u64) -> u64 {
    let n = n.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

impl Cluster {
    /// With so many datanodes and replicas, or a few less.
    pub fn new(datanodes: usize, replicas: u64) -> Self {
        let racks = if datanodes >= 400 { 40 } else { 10 };
        Self { racks, rack_size: (datanodes / racks).max(1), containers: replicas * 100 / REPLICAS_OF_HUNDRED }
    }

    pub fn datanodes(&self) -> usize {
        self.racks * self.rack_size
    }

    pub fn rack(&self, datanode: usize) -> usize {
        datanode / self.rack_size
    }

    pub fn replication(id: u64) -> Replication {
        match id.is_multiple_of(CODED_EVERY) {
            true => "rs-6-3-1024k".parse().expect("a scheme"),
            false => Replication::THREE,
        }
    }

    /// The datanodes that hold a container, each in another rack.
    pub fn members(&self, id: u64) -> impl Iterator<Item = usize> + use<> {
        let Self { racks, rack_size, .. } = *self;
        let (first, apart) = (scatter(id) as usize, [1, 3, 7, 9][(id % 4) as usize]);
        (0..Self::replication(id).replicas()).map(move |at| {
            let within = scatter(id ^ (at as u64 + 1) << 48) as usize % rack_size;
            (first % racks + at * apart) % racks * rack_size + within
        })
    }

    /// The SCM's record of a container.
    pub fn record(&self, id: ContainerId) -> Container {
        Container {
            id,
            state: ContainerState::Closed,
            replication: Self::replication(id.get()),
            epoch: 1,
            members: self.members(id.get()).map(datanode_id).collect(),
            reserved_bytes: 5 << 30,
            next_local: BLOCKS + 1,
            opened_ms: 1_790_000_000_000 + id.get(),
            spent_ms: 1_790_000_100_000 + id.get(),
            reported: true,
            large_blocks: false,
            mark: None,
        }
    }

    /// The containers of each datanode, with its place among the members of each.
    pub fn holdings(&self) -> Vec<Vec<(u32, u8)>> {
        let mut holdings = vec![Vec::new(); self.datanodes()];
        for id in 1..=self.containers {
            for (datanode, place) in self.members(id).zip(1..) {
                holdings[datanode].push((id as u32, place));
            }
        }
        holdings
    }

    pub fn address(&self, datanode: usize) -> NodeAddress {
        NodeAddress {
            datanode: Bytes::copy_from_slice(datanode_id(datanode).as_bytes()),
            host: format!("datanode-{datanode}"),
            data_port: 9859,
        }
    }

    /// For `scm.topology_table`.
    pub fn topology(&self) -> String {
        (0..self.datanodes()).map(|n| format!("{} /rack-{}\n", self.address(n).host, self.rack(n))).collect()
    }
}

pub fn datanode_id(datanode: usize) -> DatanodeId {
    DatanodeId::from_bytes((datanode as u128 + 1).to_be_bytes())
}

/// The datanode of an id made by [`datanode_id`].
pub fn datanode_number(id: &[u8]) -> usize {
    u128::from_be_bytes(id.try_into().expect("16 bytes")) as usize - 1
}

/// A replica as its datanode reports it. All copies of a container are alike; shards differ.
pub fn replica(id: u64, place: u32, state: ReplicaState, used: u64) -> ContainerReplicaReport {
    let shard = Cluster::replication(id).scheme().map_or(0, |_| place.into());
    let digest = [id, shard, scatter(id), scatter(id ^ shard << 32)].map(u64::to_be_bytes).concat();
    ContainerReplicaReport {
        container: id,
        state: state as i32,
        epoch: 1,
        used,
        blocks: BLOCKS.into(),
        digest: if state == ReplicaState::Closed { digest.into() } else { Bytes::new() },
        place,
        ..Default::default()
    }
}

/// Twelve disks of 16 TiB, a little more than half full.
pub fn disks(datanode: usize) -> Vec<DiskVolumeReport> {
    let disk = |n: u8| DiskVolumeReport {
        volume: vec![n; 16].into(),
        capacity: 16 << 40,
        used: 9 << 40,
        available: (7 << 40) - ((datanode as u64 % 100) << 30),
        failed: false,
        media: Media::Hdd as i32,
    };
    (0..12).map(disk).collect()
}
