//! Tests of replication, reconstruction and merges, including cases in which no replica must be created.

use std::time::Duration;

use bytes::Bytes;
use ozone_common::checksum::crc32c;
use ozone_common::env::Env;
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_datanode::Config;
use ozone_ec::{Layout, Scheme, Stripe, Trailer};
use ozone_proto::common::v1::NodeAddress;
use ozone_proto::scm::v1::{
    CloseContainer, ContainerBlocks, ContainerReplicaReport, DeleteBlocks, DeleteReplica, LocalRange, NodeReport,
    ReplicaState, ReplicateContainer, SendFullReport, node_command::Command,
};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

use crate::fake_scm::FakeScm;
use crate::log_capture;
use crate::node::{Node, block, bytes, config, corrupt_on_disk, member, secret};

const SCHEME: &str = "rs-3-2-512k";
const CELL: usize = 512 << 10;

/// A datanode with its own fake SCM.
struct Member {
    scm: FakeScm,
    node: Node,
}

impl Member {
    async fn start() -> Self {
        Self::start_with(true).await
    }

    /// Starts a datanode. With `local` it also accepts same-host connections that bypass TCP.
    async fn start_with(local: bool) -> Self {
        let scm = FakeScm::start(secret()).await;
        let dir = tempfile::tempdir().unwrap();
        let config = Config { local, ..config(dir.path(), Some(&scm.address.to_string())) };
        let node = Node::start_with_config(config, dir.into()).await;
        scm.registration(1).await;
        Self { scm, node }
    }

    fn id(&self) -> Bytes {
        member(self.node.handle.id())
    }

    fn address(&self) -> NodeAddress {
        let data_port = self.node.handle.data_address().port().into();
        NodeAddress { datanode: self.id(), host: "127.0.0.1".into(), data_port }
    }

    async fn close(&self, container: u64) {
        self.scm.send(1, Command::Close(CloseContainer { container, epoch: 1, ..Default::default() })).await;
        self.wait_closed(container).await;
    }

    async fn wait_closed(&self, container: u64) -> ContainerReplicaReport {
        self.scm.wait_for_replica(container, "CLOSED", |replica| replica.state == ReplicaState::Closed as i32).await
    }

    /// Corrupts a block and waits until the datanode reports the replica as UNHEALTHY.
    async fn corrupt_block(&self, container: u64, local: u32, data: &Bytes) {
        corrupt_on_disk(self.node.dir.path(), data, 10_000);
        self.node.client.report_corrupt(block(container, local), 10_000).await.unwrap();
        self.wait_unhealthy(container).await;
    }

    async fn wait_unhealthy(&self, container: u64) -> ContainerReplicaReport {
        let is_unhealthy = |replica: &ContainerReplicaReport| replica.state == ReplicaState::Unhealthy as i32;
        self.scm.wait_for_replica(container, "UNHEALTHY", is_unhealthy).await
    }

    /// Returns a command to replicate a container from `sources`, with the sources and this datanode as members.
    fn replicate_command(&self, container: u64, sources: &[&Self]) -> ReplicateContainer {
        ReplicateContainer {
            container,
            epoch: 1,
            sources: sources.iter().map(|source| source.address()).collect(),
            members: sources.iter().copied().chain([self]).map(Self::id).collect(),
            ..Default::default()
        }
    }

    /// Runs a replication command. Returns whether the datanode has a replica afterwards.
    async fn replicate(&self, command: ReplicateContainer) -> bool {
        self.has_replica_after(command.container, Command::Replicate(command)).await
    }

    /// Runs a command. Returns whether the datanode has a replica of container `id` afterwards.
    async fn has_replica_after(&self, id: u64, command: Command) -> bool {
        let sent_at = self.scm.reports().last().map_or(0, |(_, report)| report.sequence);
        self.scm.send(1, command).await;
        // The task starts within twenty heartbeats, which is one second.
        let is_done = |report: &NodeReport| report.sequence > sent_at + 20 && !report.copying.contains(&id);
        let (_, done) = self.scm.wait_for_report("the end of the task", is_done).await;
        self.scm.send(1, Command::FullReport(SendFullReport {})).await;
        let (_, all) =
            self.scm.wait_for_report("a full report", |report| report.full && report.sequence > done.sequence).await;
        all.containers.iter().any(|replica| replica.container == id)
    }
}

/// Encodes a block of one stripe into shards, as a writer does. `crc_error` is added to the checksums in the trailer.
fn shards(data: &Bytes, crc_error: u32) -> Vec<Bytes> {
    let scheme: Scheme = SCHEME.parse().unwrap();
    let mut stripe = Stripe::new(scheme);
    stripe.write(data).unwrap();
    let cell = |at: usize| data.slice((at * CELL).min(data.len())..((at + 1) * CELL).min(data.len()));
    let parity = stripe.finish().into_iter().map(|cell| cell.freeze());
    let cells: Vec<Bytes> = (0..scheme.code().data()).map(cell).chain(parity).collect();
    let crcs = cells.iter().map(|cell| crc32c(cell).wrapping_add(crc_error)).collect();
    let trailer = Trailer { layout: Layout::new(scheme, data.len() as u64), crcs }.encode();
    cells.iter().map(|cell| [&cell[..], &trailer].concat().into()).collect()
}

#[tokio::test]
async fn reconstructs_a_shard_correctly_or_not_at_all() {
    let target = Member::start().await;
    // The sources have shards 1, 3, 4 and 5. The target reconstructs shard 2.
    let others = [0, 2, 3, 4];
    let mut sources = Vec::new();
    for _ in others {
        sources.push(Member::start().await);
    }
    let data = bytes(CELL + 50_000, 1);
    for (container, crc_error) in [(1, 0), (2, 0), (3, 1)] {
        let (whole, part) = (shards(&data, crc_error), shards(&bytes(1000, 2), crc_error));
        for (shard, source) in others.into_iter().zip(&sources) {
            source.node.client.put(block(container, 1), &whole[shard]).await.unwrap();
            // The writer of block 2 died before it had written all shards.
            if shard < 3 {
                source.node.client.put(block(container, 2), &part[shard]).await.unwrap();
            }
            source.close(container).await;
        }
    }
    let mut members: Vec<Bytes> = sources.iter().map(Member::id).collect();
    members.insert(1, target.id());
    let command = |container| ReplicateContainer {
        container,
        epoch: 1,
        sources: sources.iter().map(Member::address).collect(),
        members: members.clone(),
        scheme: SCHEME.into(),
        shards: others.map(|shard| shard as u32 + 1).to_vec(),
        ..Default::default()
    };

    assert!(target.replicate(command(1)).await);
    let replica = target.wait_closed(1).await;
    assert_eq!((replica.blocks, replica.place), (1, 2));
    target.node.client.assert_block(block(1, 1), &shards(&data, 0)[1]).await;

    // An unreachable source may have the missing shard of block 2, so the task must fail.
    let mut unreachable = command(2);
    unreachable.sources[3].data_port = 1;
    assert!(!target.replicate(unreachable).await);
    // The reconstructed shard does not match the checksum in the trailer.
    assert!(!target.replicate(command(3)).await);

    // If two of the four sources have the same block corrupt, only the other block can be recovered. That needs
    // `partial`.
    let other = bytes(CELL + 50_000, 3);
    let whole = shards(&other, 0);
    for (shard, source) in others.into_iter().zip(&sources) {
        source.node.client.put(block(4, 1), &shards(&data, 0)[shard]).await.unwrap();
        source.node.client.put(block(4, 2), &whole[shard]).await.unwrap();
        source.close(4).await;
    }
    for (shard, source) in [(3, &sources[2]), (4, &sources[3])] {
        source.corrupt_block(4, 2, &whole[shard]).await;
    }
    assert!(!target.replicate(command(4)).await);
    let partial = ReplicateContainer { partial: true, ..command(4) };
    let mut unreachable = partial.clone();
    unreachable.sources[0].data_port = 1;
    assert!(!target.replicate(unreachable).await, "an unreachable source may have the block");
    assert!(target.replicate(partial).await);
    assert_eq!(target.wait_unhealthy(4).await.blocks, 1);
    target.node.client.assert_block(block(4, 1), &shards(&data, 0)[1]).await;

    // A writer died after its first trailer, and all shards were sealed. The new shard must have as many blocks.
    for (shard, source) in others.into_iter().zip(&sources) {
        let sealed = if shard == 0 { whole[0].clone() } else { bytes(2 * BYTES_PER_CHECKSUM, 4) };
        source.node.client.put(block(5, 1), &sealed).await.unwrap();
        source.close(5).await;
    }
    assert!(target.replicate(command(5)).await);
    assert_eq!(target.wait_closed(5).await.blocks, 1);

    // The target later applies the deletes that it missed before it was a member, and keeps its replica.
    let containers = vec![ContainerBlocks { container: 1, ranges: vec![LocalRange { first: 1, count: 1 }] }];
    sources[3].scm.send(1, Command::DeleteBlocks(DeleteBlocks { transaction: 1, containers })).await;
    sources[3].scm.wait_for_delete(1).await;
    assert!(target.replicate(ReplicateContainer { only_deletes: true, ..command(1) }).await);
    target.scm.wait_for_replica(1, "without the block", |replica| replica.blocks == 0 && replica.place == 2).await;
}

#[tokio::test]
async fn copies_a_replica_unless_the_source_may_have_lost_blocks() {
    let (source, target) = (Member::start().await, Member::start().await);
    let data = bytes(300_000, 1);
    for (container, local, data) in [(1, 1, &data), (2, 1, &data), (2, 2, &bytes(100_000, 2))] {
        source.node.client.put(block(container, local), data).await.unwrap();
    }
    source.close(1).await;
    source.close(2).await;
    let command = |container| target.replicate_command(container, &[&source]);
    assert!(target.replicate(command(1)).await);
    assert_eq!(target.wait_closed(1).await.digest, source.wait_closed(1).await.digest);
    target.node.client.assert_block(block(1, 1), &data).await;

    // A salvaged replica that lacks one block may lack others too, so it cannot be the source of a full copy.
    source.corrupt_block(2, 2, &bytes(100_000, 2)).await;
    let salvaged = Member::start().await;
    assert!(
        salvaged.replicate(ReplicateContainer { partial: true, ..salvaged.replicate_command(2, &[&source]) }).await
    );
    assert_eq!(salvaged.wait_unhealthy(2).await.blocks, 1);
    assert!(!target.replicate(target.replicate_command(2, &[&salvaged])).await);
}

#[tokio::test]
async fn salvages_every_block_that_any_corrupt_replica_has() {
    let (sources, target) = ([Member::start().await, Member::start().await], Member::start().await);
    let blocks: Vec<Bytes> = (1..=3).map(|n| bytes(100_000, n)).collect();
    let mut digest = Bytes::new();
    for source in &sources {
        for (local, data) in (1..).zip(&blocks) {
            source.node.client.put(block(1, local), data).await.unwrap();
        }
        source.close(1).await;
        digest = source.wait_closed(1).await.digest;
    }
    sources[0].corrupt_block(1, 1, &blocks[0]).await;
    sources[1].corrupt_block(1, 2, &blocks[1]).await;

    // One corrupt source is not enough without `partial`, nor while an unreachable source may have the missing block.
    let alone = target.replicate_command(1, &[&sources[0]]);
    assert!(!target.replicate(alone.clone()).await);
    let mut unreachable = ReplicateContainer { partial: true, ..target.replicate_command(1, &sources.each_ref()) };
    unreachable.sources[1].data_port = 1;
    assert!(!target.replicate(unreachable).await);
    assert!(target.replicate(ReplicateContainer { partial: true, ..alone }).await);
    assert_eq!(target.wait_unhealthy(1).await.blocks, 2);
    target.node.client.assert_block(block(1, 2), &blocks[1]).await;
    target.node.client.assert_not_found(block(1, 1), 100_000).await;

    // An open replica closes by itself when it is corrupt. Only then can it be compared with a replica made from it.
    sources[0].node.client.put(block(2, 1), &bytes(100_000, 9)).await.unwrap();
    sources[0].corrupt_block(2, 1, &bytes(100_000, 9)).await;
    sources[0].scm.wait_for_replica(2, "closed", |replica| !replica.digest.is_empty()).await;

    // Together the sources have every block, so the new replica is complete.
    let third = Member::start().await;
    let all = [&sources[0], &sources[1], &target];
    assert!(third.replicate(ReplicateContainer { partial: true, ..third.replicate_command(1, &all) }).await);
    assert_eq!(third.wait_closed(1).await.digest, digest);
    for (local, data) in (1..).zip(&blocks) {
        third.node.client.assert_block(block(1, local), data).await;
    }
}

#[tokio::test]
async fn rebuilds_a_corrupt_replica_in_place_only_if_its_single_source_is_intact() {
    let (source, target) = (Member::start().await, Member::start().await);
    let data = |container: u64, local: u32| bytes(100_000, (2 * container + u64::from(local)) as u8);
    for container in [1, 2] {
        for member in [&source, &target] {
            for local in [1, 2] {
                member.node.client.put(block(container, local), &data(container, local)).await.unwrap();
            }
            member.close(container).await;
        }
        target.corrupt_block(container, 1, &data(container, 1)).await;
    }
    // Nobody has noticed yet that only the corrupt replica has this block.
    corrupt_on_disk(source.node.dir.path(), &data(2, 2), 50_000);
    let command = |container| ReplicateContainer { partial: true, ..target.replicate_command(container, &[&source]) };
    assert_eq!(tokio::join!(target.replicate(command(1)), target.replicate(command(2))), (true, true));
    target.node.client.assert_block(block(1, 1), &data(1, 1)).await;
    target.node.client.assert_block(block(2, 2), &data(2, 2)).await;
    source.wait_unhealthy(2).await;
}

#[tokio::test]
async fn copies_a_replica_although_every_source_is_partly_corrupt() {
    let (sources, target) = ([Member::start().await, Member::start().await], Member::start().await);
    let (small, large) = (bytes(300_000, 1), bytes(6 << 20, 2));
    let mut digests = Vec::new();
    for source in &sources {
        let client = &source.node.client;
        client.put(block(1, 1), &small).await.unwrap();
        client.open(block(1, 2)).await.unwrap();
        for at in (0..large.len()).step_by(1 << 20) {
            client.chunk(block(1, 2), at as u64, &large.slice(at..at + (1 << 20))).await.unwrap();
        }
        client.finish(block(1, 2), large.len() as u64).await.unwrap();
        source.close(1).await;
        digests.push(source.wait_closed(1).await.digest);
    }
    corrupt_on_disk(sources[0].node.dir.path(), &large, (1 << 20) + 100_000);
    corrupt_on_disk(sources[1].node.dir.path(), &small, 50_000);
    assert!(target.replicate(target.replicate_command(1, &sources.each_ref())).await);
    digests.push(target.wait_closed(1).await.digest);
    assert!(digests.iter().all(|digest| *digest == digests[0]));
    target.node.client.assert_block(block(1, 1), &small).await;
    target.node.client.assert_block(block(1, 2), &large).await;
    // The target reported the corrupt data to its source, which verified it.
    sources[0].scm.wait_for_replica(1, "UNHEALTHY", |replica| replica.state == ReplicaState::Unhealthy as i32).await;
}

#[tokio::test]
async fn discards_copy_from_a_source_with_truncated_segments() {
    log_capture::start();
    let (source, target) = (Member::start().await, Member::start().await);
    for local in 1..=3 {
        source.node.client.put(block(9, local), &bytes(100_000, local as u8)).await.unwrap();
    }
    source.close(9).await;
    let (dir, disk) = (source.node.dir.path().join("disk1/containers/0000000009"), Env::system().disk);
    let segments = disk.list(&dir).unwrap().into_iter().filter(|name| name.ends_with(".small"));
    for name in segments {
        disk.open(&dir.join(name), false).unwrap().set_len(150_000).unwrap();
    }
    assert!(!target.replicate(target.replicate_command(9, &[&source])).await);
    assert_eq!(disk.list(&target.node.dir.path().join("disk1/containers")).unwrap(), Vec::<String>::new());
    log_capture::assert_logged_once(&["failed to execute an SCM command", "replicate", "container=9 "]).await;
}

#[tokio::test]
async fn keeps_replica_after_oversized_copy_or_expired_removal() {
    let (source, target) = (Member::start().await, Member::start().await);
    let data = bytes(1000, 1);
    for (local, member) in [(1, &source), (2, &target)] {
        member.node.client.put(block(1, local), &data).await.unwrap();
        member.close(1).await;
    }
    let remove = |not_after_ms| Command::DeleteReplica(DeleteReplica { container: 1, not_after_ms });
    let too_large = ReplicateContainer { bytes: 1 << 60, ..target.replicate_command(1, &[&source]) };
    for command in [Command::Replicate(too_large), remove(1)] {
        assert!(target.has_replica_after(1, command).await);
        target.node.client.assert_block(block(1, 2), &data).await;
    }
    target.scm.send(1, remove(u64::MAX)).await;
    target.scm.wait_for_replica(1, "DELETED", |replica| replica.state == ReplicaState::Deleted as i32).await;
}

#[tokio::test]
async fn resumes_copy_when_its_only_source_returns() {
    let (source, target) = (Member::start_with(false).await, Member::start().await);
    for local in 1..=10 {
        source.node.client.put(block(1, local), &bytes(100_000, local as u8)).await.unwrap();
    }
    source.close(1).await;
    let (proxy, source_address) = (TcpListener::bind("127.0.0.2:0").await.unwrap(), source.node.handle.data_address());
    let mut command = target.replicate_command(1, &[&source]);
    (command.sources[0].host, command.sources[0].data_port) =
        ("127.0.0.2".into(), proxy.local_addr().unwrap().port().into());
    // Forwards one connection, and breaks it before it has carried all blocks.
    let forward_most = async || {
        let (mut near, mut far) = (proxy.accept().await.unwrap().0, TcpStream::connect(source_address).await.unwrap());
        let ((mut from_target, mut to_target), (from_source, mut to_source)) = (near.split(), far.split());
        let mut from_source = from_source.take(750_000);
        tokio::select! {
            _ = tokio::io::copy(&mut from_target, &mut to_source) => {}
            _ = tokio::io::copy(&mut from_source, &mut to_target) => {}
        }
    };
    let interrupted = async {
        forward_most().await;
        let outage = async { while proxy.accept().await.is_ok() {} };
        tokio::time::timeout(Duration::from_secs(4), outage).await.unwrap_err();
        forward_most().await;
    };
    let started = tokio::time::Instant::now();
    tokio::select! {
        has_replica = target.replicate(command) => assert!(has_replica && started.elapsed() > Duration::from_secs(4)),
        () = interrupted => panic!("the copy restarted from the beginning"),
    }
    assert_eq!(target.wait_closed(1).await.digest, source.wait_closed(1).await.digest);
}

/// Most small erasure-coded shards are written in several chunks like this.
#[tokio::test]
async fn a_small_block_of_several_chunks_is_copied() {
    let (source, target) = (Member::start().await, Member::start().await);
    let data = bytes(100_000, 1);
    let client = &source.node.client;
    client.open(block(1, 1)).await.unwrap();
    client.chunk(block(1, 1), 0, &data.slice(..1 << 16)).await.unwrap();
    client.chunk(block(1, 1), 1 << 16, &data.slice(1 << 16..)).await.unwrap();
    client.finish(block(1, 1), data.len() as u64).await.unwrap();
    source.close(1).await;
    assert!(target.replicate(target.replicate_command(1, &[&source])).await);
    assert_eq!(target.wait_closed(1).await.digest, source.wait_closed(1).await.digest);
    target.node.client.assert_block(block(1, 1), &data).await;
}

/// The block list spans many responses.
#[tokio::test]
async fn a_replica_of_many_small_blocks_is_copied() {
    let (source, target) = (Member::start().await, Member::start().await);
    let data = bytes(100, 1);
    for first in (1..=5000).step_by(500) {
        let puts = (first..first + 500).map(|local| source.node.client.put(block(1, local), &data));
        futures::future::try_join_all(puts).await.unwrap();
    }
    source.close(1).await;
    assert!(target.replicate(target.replicate_command(1, &[&source])).await);
    let (copied, original) = (target.wait_closed(1).await, source.wait_closed(1).await);
    assert_eq!((copied.blocks, copied.digest), (5000, original.digest));
}

impl Member {
    async fn delete(&self, container: u64, first: u32, transaction: u64) {
        let containers = vec![ContainerBlocks { container, ranges: vec![LocalRange { first, count: 1 }] }];
        self.scm.send(1, Command::DeleteBlocks(DeleteBlocks { transaction, containers })).await;
        self.scm.wait_for_delete(transaction).await;
    }

    /// Sends a merge command and waits until the datanode reports its token.
    async fn merge(&self, token: u32, command: ReplicateContainer) -> ContainerReplicaReport {
        let container = command.container;
        self.scm.send(1, Command::Replicate(ReplicateContainer { merge: token, only_deletes: true, ..command })).await;
        self.scm.wait_for_replica(container, "merged", |replica| replica.merged == token).await
    }
}

#[tokio::test]
async fn merges_give_every_replica_the_union_of_blocks_minus_the_union_of_deletes() {
    let members = [Member::start().await, Member::start().await, Member::start().await];
    let data = bytes(100, 1);
    // Each replica lacks a different third of the blocks, across several pages of the block list.
    for (member, lacks) in members.iter().zip(0..) {
        for first in (1..=7500).step_by(500) {
            let locals = (first..first + 500).filter(|local| local % 3 != lacks);
            futures::future::try_join_all(locals.map(|local| member.node.client.put(block(1, local), &data)))
                .await
                .unwrap();
        }
        member.close(1).await;
        member.delete(1, 10 + 3001 * lacks, 1).await;
    }
    let mut digests = Vec::new();
    for (at, member) in members.iter().enumerate() {
        let others = [&members[(at + 1) % 3], &members[(at + 2) % 3]];
        let merged = member.merge(7, member.replicate_command(1, &others)).await;
        assert_eq!((merged.blocks, merged.deleted_blocks, merged.revision), (7497, Some(3), 1));
        member.node.client.assert_block(block(1, 7500 - at as u32), &data).await;
        digests.push(merged.digest);
    }
    assert!(digests.iter().all(|digest| *digest == digests[0]));
}

#[tokio::test]
async fn a_merge_is_not_reported_while_a_source_or_one_of_its_blocks_is_unavailable() {
    let (source, target) = (Member::start().await, Member::start().await);
    let blocks: Vec<Bytes> = (1..=3).map(|n| bytes(100_000, n)).collect();
    target.node.client.put(block(1, 1), &blocks[0]).await.unwrap();
    for local in [2, 3] {
        source.node.client.put(block(1, local), &blocks[local as usize - 1]).await.unwrap();
    }
    source.close(1).await;
    target.close(1).await;
    source.corrupt_block(1, 2, &blocks[1]).await;
    let command = ReplicateContainer { merge: 5, only_deletes: true, ..target.replicate_command(1, &[&source]) };
    let mut unreachable = ReplicateContainer { partial: true, ..command.clone() };
    unreachable.sources[0].data_port = 1;
    for command in [unreachable, command.clone()] {
        assert!(target.replicate(command).await);
    }
    target.scm.wait_for_replica(1, "with the readable block", |replica| replica.blocks == 2).await;
    let reports = target.scm.reports();
    assert!(reports.iter().flat_map(|(_, report)| &report.containers).all(|replica| replica.merged == 0));
    target.node.client.assert_block(block(1, 3), &blocks[2]).await;
    let merged = target.merge(6, ReplicateContainer { partial: true, ..command }).await;
    assert_eq!((merged.blocks, merged.revision), (2, 1), "a failed fetch must not invalidate the token");
}

#[tokio::test]
async fn a_copy_does_not_replace_blocks_that_only_the_target_has() {
    let (source, target) = (Member::start().await, Member::start().await);
    let data = bytes(1000, 1);
    for container in [1, 2] {
        source.node.client.put(block(container, 1), &data).await.unwrap();
        source.close(container).await;
        target.node.client.put(block(container, 2), &data).await.unwrap();
    }
    target.close(1).await;
    for container in [1, 2] {
        let command = ReplicateContainer { keep_existing: true, ..target.replicate_command(container, &[&source]) };
        assert!(target.replicate(command).await);
        target.node.client.assert_block(block(container, 2), &data).await;
    }
    target.scm.wait_for_replica(1, "with both blocks", |replica| replica.blocks == 2).await;
}

#[tokio::test]
async fn a_merge_computes_missing_shards_of_blocks_and_skips_fragments() {
    let mut members = Vec::new();
    for _ in 0..4 {
        members.push(Member::start().await);
    }
    let blocks: Vec<Vec<Bytes>> = (1..=3).map(|n| shards(&bytes(CELL + 50_000, n), 0)).collect();
    for (shard, member) in members.iter().enumerate() {
        // The first shard lacks block 2. Only two shards have block 3.
        for local in [1, 2, 3].into_iter().filter(|local| *local == 1 || shard + 1 >= *local) {
            member.node.client.put(block(1, local as u32), &blocks[local - 1][shard]).await.unwrap();
        }
        member.close(1).await;
    }
    let command = ReplicateContainer {
        members: members.iter().map(Member::id).collect(),
        scheme: SCHEME.into(),
        shards: vec![2, 3, 4],
        ..members[0].replicate_command(1, &[&members[1], &members[2], &members[3]])
    };
    let merged = members[0].merge(3, command).await;
    assert_eq!((merged.blocks, merged.block_ids), (2, members[1].wait_closed(1).await.block_ids));
    assert_ne!(merged.block_ids, members[2].wait_closed(1).await.block_ids);
    members[0].node.client.assert_block(block(1, 2), &blocks[1][0]).await;
}
