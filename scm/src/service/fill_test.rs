//! Fills model clusters through the real allocation, and compares what fits with the status's usable space.

use std::sync::Arc;

use ozone_common::config::ByteSize;
use ozone_common::env::{Env, ManualClock, SeededRng};
use ozone_common::id::DatanodeId;
use ozone_common::replication::Replication;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::Batch;
use ozone_proto::scm::v1::{self as wire, DiskVolumeReport};

use crate::config::Config;
use crate::core::{self, AllocatedRange, Reply};
use crate::log::Wakeups;
use crate::log_test::LocalLog;
use crate::observe::topology::Topology;
use crate::plan::placement::choose_domains;
use crate::plan::tolerance::Survival;
use crate::scm::Scm;
use crate::status::tolerance::writes;
use crate::tables::LAYOUT;
use crate::tables::node::Node;
use crate::test_support::secret;

const UNIT: u64 = 1 << 30;
const BLOCK: u64 = 6 << 20;
/// The part of each disk that its reserves take.
const RESERVED: u64 = 128 << 20;
/// The space that the first three disks keep for managers.
const MANAGER_SPACE: u64 = 300 << 20;

struct Cluster {
    scm: Arc<Scm>,
    /// The record, the stream and the only disk of each datanode.
    nodes: Vec<(Node, u64, DiskVolumeReport)>,
    sequence: u64,
}

impl Cluster {
    /// Returns a cluster with one datanode per disk. `layout` has the sizes of the disks in units. A comma separates
    /// hosts, and a slash racks.
    fn new(layout: &str, container_size: ByteSize, seed: u64) -> Self {
        let (wakeups, clock) = (Arc::new(Wakeups::default()), Arc::new(ManualClock::default()));
        let log = Arc::new(LocalLog::new(wakeups.clone()));
        let env = Env { clock, rng: Arc::new(SeededRng::new(seed)), ..Env::system() };
        let config = Config { container_size, ..Config::default() };
        let scm = Scm::new(config, secret().cluster, env, log, wakeups).unwrap();
        let (mut nodes, mut rows) = (Vec::new(), Batch::new());
        let racks = layout.split('/').enumerate();
        for (number, (rack, disks)) in racks.flat_map(|(n, rack)| rack.split(',').map(move |it| (n, it))).enumerate() {
            let host = format!("host-{number}");
            let topology = Topology::parse(&format!("{host} /{rack}\n")).unwrap();
            for size in disks.split_whitespace() {
                let (id, incarnation) = (DatanodeId::from_bytes([nodes.len() as u8; 16]), [1; 16]);
                let (host, version) = (host.clone(), String::new());
                let node = Node { id, host, data_port: 1, http_port: 1, incarnation, version, registered_ms: 0 };
                node.put(&mut rows);
                let stream = scm.observed.lock().nodes.register(id, incarnation, scm.env.clock.boot());
                scm.observed.lock().nodes.update_failure_domain(&node, &topology);
                let capacity = size.parse::<u64>().unwrap() * UNIT;
                let manager_space = if nodes.len() < 3 { MANAGER_SPACE } else { 0 };
                let (available, device) = (capacity - RESERVED - manager_space, nodes.len() as u64 + 1);
                let disk = DiskVolumeReport { capacity, available, manager_space, device, ..Default::default() };
                nodes.push((node, stream, disk));
            }
        }
        scm.log.store().write(&rows).unwrap();
        let cluster = Self { scm, nodes, sequence: 0 };
        cluster.report();
        cluster
    }

    fn report(&self) {
        for (node, stream, disk) in &self.nodes {
            self.scm.observed.lock().nodes.set_volumes(node.id, *stream, vec![disk.clone()]);
        }
    }

    fn allocate(&mut self, replication: Replication) -> Option<Vec<AllocatedRange>> {
        let request = wire::AllocateBlocks { count: 16, max_block_length: BLOCK, ..Default::default() };
        let command = super::allocate::command(&self.scm, replication, &request, &[]).ok()?;
        self.sequence += 1;
        let stamp = Stamp { now_ms: self.sequence, previous_ms: 0, term: 1, sequence: self.sequence, layout: LAYOUT };
        let outcome = core::execute(&self.scm.log.view(), stamp, command).unwrap();
        self.scm.log.store().write(&outcome.rows).unwrap();
        let Ok(Reply::Allocated(ranges)) = outcome.reply else { panic!("the prepared allocation was rejected") };
        Some(ranges)
    }

    /// Writes until a block is refused, or would not survive the same kind of failure. Returns the bytes written.
    fn fill(&mut self, replication: Replication) -> u64 {
        let candidates = self.scm.candidates(&[]).unwrap();
        let domains = Vec::from_iter(candidates.iter().map(|node| node.failure_domain));
        let level = |members: Vec<_>| Survival::of(replication, &members).widest().map(|(level, _)| level);
        let promised = level(choose_domains(replication, domains.clone()));
        let (mut written, shard) = (0, BLOCK / replication.readable_from() as u64);
        while let Some(ranges) = self.allocate(replication) {
            for AllocatedRange { container, count, .. } in ranges {
                let members = Vec::from_iter(container.members.iter().map(|id| usize::from(id.as_bytes()[0])));
                if level(members.iter().map(|n| domains[*n]).collect()) < promised {
                    return written;
                }
                let count = members.iter().map(|n| self.nodes[*n].2.available / shard).fold(count.into(), u64::min);
                for n in members {
                    let disk = &mut self.nodes[n].2;
                    (disk.used, disk.available) = (disk.used + count * shard, disk.available - count * shard);
                }
                written += count * BLOCK;
            }
            self.report();
        }
        written
    }
}

#[test]
fn writes_succeed_until_the_usable_space_is_taken() {
    for (layout, replications) in [
        ("1 2 4 8", &["ONE", "TWO", "THREE", "xor-2-1-1024k"][..]),
        ("8 4 2 1", &["TWO", "THREE"]),
        ("1 2 3 4", &["TWO", "THREE"]),
        ("1, 2, 4, 8", &["TWO", "THREE", "xor-2-1-1024k"]),
        ("2 2 2 2 2", &["THREE"]),
        ("1 1 2 2 4 8", &["THREE", "rs-3-2-1024k"]),
        ("1 8, 2 4, 2 2, 1 1", &["TWO", "THREE"]),
        ("1 2 4, 1 1 8, 2 2 2", &["THREE", "rs-3-2-1024k"]),
        ("4 4 4, 4 4 4, 1 1 1, 1 1 1", &["rs-6-3-1024k"]),
        ("1, 8 / 2, 4", &["TWO", "THREE"]),
        ("1 2, 4 / 2, 2 / 1, 8", &["THREE", "rs-3-2-1024k"]),
    ] {
        let sizes = [ByteSize::gib(5), ByteSize::gib(1), ByteSize::mib(128)];
        for (replication, (seed, size)) in replications.iter().flat_map(|it| (1..).zip(sizes).map(move |run| (it, run)))
        {
            let (mut cluster, replication) = (Cluster::new(layout, size, seed), replication.parse().unwrap());
            let empty = writes(&cluster.scm, replication).unwrap();
            let percent = cluster.fill(replication) * 100 / empty.usable_capacity;
            assert!(percent >= 95, "{replication} on {layout} with seed {seed} stopped at {percent} %");
            assert_eq!(empty.usable_free, empty.usable_capacity, "reserves are not usable");
        }
    }
}

#[test]
fn writes_do_not_change_the_usable_capacity() {
    let mut cluster = Cluster::new("1 2 4 8", ByteSize::gib(5), 1);
    let empty = writes(&cluster.scm, Replication::ONE).unwrap().usable_capacity;
    assert_eq!(empty, 15 * UNIT - 4 * (RESERVED + cluster.scm.config.min_free_space.get()) - 3 * MANAGER_SPACE);
    let (_, _, disk) = &mut cluster.nodes[3];
    (disk.used, disk.available) = (UNIT, disk.available - UNIT);
    cluster.report();
    let later = writes(&cluster.scm, Replication::ONE).unwrap();
    assert_eq!((later.usable_capacity, later.usable_free), (empty, empty - UNIT));
}

#[test]
fn a_failed_disk_is_not_called_full() {
    let mut cluster = Cluster::new("1 1", ByteSize::gib(5), 1);
    cluster.nodes[1].2 = DiskVolumeReport { failed: true, ..Default::default() };
    cluster.report();
    let refusal = writes(&cluster.scm, "TWO".parse().unwrap()).unwrap().refusal;
    assert!(refusal.ends_with("2 healthy, 0 excluded by the caller, 1 without a working disk"), "{refusal}");
}
