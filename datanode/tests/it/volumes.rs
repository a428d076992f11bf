//! Tests of disk volumes that are mounted late or dropped from the settings, and of their used space.
#![expect(clippy::disallowed_methods, reason = "the tests move and delete the datanode's files on purpose")]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use ozone_datanode::Config;
use ozone_proto::scm::v1::node_command::Command;
use ozone_proto::scm::v1::{
    CloseContainer, ContainerBlocks, DeleteBlocks, DiskAction, DiskCommand, DiskVolumeReport, LocalRange, ManageDisk,
    ReplicaState,
};

use crate::fake_scm::FakeScm;
use crate::node::{Node, block, bytes, config, secret, segments, unless_removed};

/// Starts a datanode with a new SCM. `volumes` are the subdirectories of `dir` that the settings list.
async fn start(dir: Arc<tempfile::TempDir>, volumes: &[&str]) -> (Node, FakeScm) {
    let scm = FakeScm::start(secret()).await;
    let volumes = volumes.iter().map(|name| dir.path().join(name).into()).collect();
    let settings = Config { volumes, ..config(dir.path(), Some(&scm.address.to_string())) };
    let node = Node::start_with_config(settings, dir).await;
    scm.registration(1).await;
    (node, scm)
}

fn new_directory() -> Arc<tempfile::TempDir> {
    Arc::new(tempfile::tempdir().unwrap())
}

/// Waits for a new report whose volumes match `predicate`, and returns them.
async fn volumes(scm: &FakeScm, goal: &str, predicate: impl Fn(&[DiskVolumeReport]) -> bool) -> Vec<DiskVolumeReport> {
    let last = scm.reports().last().map_or(0, |(_, report)| report.sequence);
    scm.wait_for_report(goal, |report| report.sequence > last && predicate(&report.volumes)).await.1.volumes
}

async fn delete(scm: &FakeScm, transaction: u64, container: u64, first: u32, count: u32) {
    let containers = vec![ContainerBlocks { container, ranges: vec![LocalRange { first, count }] }];
    scm.send(1, Command::DeleteBlocks(DeleteBlocks { transaction, containers })).await;
    scm.wait_for_delete(transaction).await;
}

#[tokio::test]
async fn volume_that_is_mounted_late_returns_and_applies_missed_deletes() {
    let (node, _scm) = start(new_directory(), &["late"]).await;
    let payload = bytes(5_000, 1);
    for local in [1, 2] {
        node.client.put(block(1, local), &payload).await.unwrap();
    }
    let dir = node.stop().await;
    let (mount_point, disk) = (dir.path().join("late"), dir.path().join("unmounted"));
    fs::rename(&mount_point, &disk).unwrap();
    fs::create_dir_all(&mount_point).unwrap();

    let (node, scm) = start(dir, &["late", "other"]).await;
    let is_awaited = |volume: &DiskVolumeReport| volume.failure.contains("is its disk mounted?; it returns by itself");
    volumes(&scm, "the cause of the failure", |volumes| volumes.iter().any(is_awaited)).await;
    delete(&scm, 1, 1, 2, 1).await;
    // The rename fails if the datanode has written to the mount point.
    fs::rename(&disk, &mount_point).unwrap();
    volumes(&scm, "the volume's return", |volumes| volumes.iter().all(|volume| !volume.failed)).await;
    scm.wait_for_replica(1, "the missed delete", |replica| replica.blocks == 1).await;
    // A report can count a synced delete before the index has it. The delete of an unused ID queues behind that write.
    delete(&scm, 2, 1, 3, 1).await;
    node.client.assert_block(block(1, 1), &payload).await;
    node.client.assert_not_found(block(1, 2), payload.len() as u64).await;
    node.stop().await;
}

#[tokio::test]
async fn unlisted_volume_stays_in_use_until_a_command_removes_it() {
    // Release 0.1.0 wrote no `DISKS` file.
    for (first, has_list) in [(&[][..], true), (&[][..], false), (&["first"][..], true), (&["first"][..], false)] {
        let (node, scm) = start(new_directory(), first).await;
        let payload = bytes(5_000, 1);
        node.client.put(block(1, 1), &payload).await.unwrap();
        let path = volumes(&scm, "a report", |_| true).await.remove(0).path;
        let dir = node.stop().await;
        if !has_list {
            fs::remove_file(dir.path().join("dn/DISKS")).unwrap();
            let copy = Path::new(&path).join("DISKS");
            if copy.exists() {
                fs::remove_file(copy).unwrap();
            }
        }
        let (node, _scm) = start(dir, &["second"]).await;
        let (node, scm) = start(node.stop().await, &["second"]).await;
        node.client.assert_block(block(1, 1), &payload).await;

        let request = ManageDisk { action: DiskAction::Remove.into(), path, ..ManageDisk::default() };
        scm.send(1, Command::Close(CloseContainer { container: 1, epoch: 1, ..Default::default() })).await;
        scm.send(1, Command::Disk(DiskCommand { request: Some(request), ..DiskCommand::default() })).await;
        volumes(&scm, "the end of the drain", |volumes| volumes.len() == 1).await;
        let (node, scm) = start(node.stop().await, &["second"]).await;
        assert_eq!(volumes(&scm, "a report", |_| true).await.len(), 1);
        node.client.assert_block(block(1, 1), &payload).await;
        node.stop().await;
    }
}

/// Returns the space that the file system has allocated to the segments below `path`.
fn allocated(path: &Path) -> u64 {
    segments(path).iter().filter_map(|path| unless_removed(path.metadata())).map(|file| file.blocks() * 512).sum()
}

#[tokio::test]
async fn used_space_agrees_with_the_file_system() {
    /// A file system may count blocks of its own, such as those of an extent tree.
    const TOLERANCE: u64 = 32 << 10;
    let (node, scm) = start(new_directory(), &["disk"]).await;
    let (small, large, disk) = (bytes(100_000, 1), bytes(1 << 20, 2), node.dir.path().join("disk"));
    for (container, payload) in [(1, &large), (2, &large), (3, &small)] {
        for local in 1..=3 {
            node.client.put(block(container, local), payload).await.unwrap();
        }
    }
    // Holes in an active segment, a segment that is removed after it got holes, and small blocks that stay on disk.
    delete(&scm, 1, 1, 1, 1).await;
    delete(&scm, 2, 2, 1, 3).await;
    delete(&scm, 3, 3, 1, 2).await;
    scm.send(1, Command::Close(CloseContainer { container: 2, epoch: 1, ..Default::default() })).await;
    scm.wait_for_replica(2, "CLOSED", |replica| replica.state == ReplicaState::Closed as i32).await;
    let (live, dead) = (2 * large.len() as u64 + small.len() as u64, 2 * small.len() as u64);
    let agrees = |volumes: &[DiskVolumeReport]| {
        let DiskVolumeReport { used, dead_bytes, .. } = volumes[0];
        used.abs_diff(allocated(&disk)) <= TOLERANCE
            && dead_bytes.abs_diff(dead) <= TOLERANCE
            && (used - dead_bytes).abs_diff(live) <= 2 * TOLERANCE
    };
    volumes(&scm, "the space after the deletes", agrees).await;
    let (node, scm) = start(node.stop().await, &["disk"]).await;
    volumes(&scm, "the space after a restart", agrees).await;
    node.stop().await;
}
