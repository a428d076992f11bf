//! Tests that repeated appends leave a file with few blocks, and that merging those blocks disturbs no reader.

use std::time::Duration;

use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::fs::{Creation, FileSystem};
use ozone_client::{CallContext, KeyReader};
use ozone_common::ErrorCode;
use ozone_integration_tests::{Cluster, Options};
use tokio::runtime::Runtime;

use crate::repair::ok;

const CREATION: Creation = Creation { overwrite: false, mode: 0o644, block_size: 0, only_last: false };

fn ctx() -> CallContext {
    CallContext::new("appends", None, Duration::from_secs(60))
}

fn connect(cluster: &Cluster) -> FileSystem {
    FileSystem::new(crate::native::connect(cluster), Root::Volumes)
}

/// Appends `length` bytes that depend on their position to `content`, and returns them.
fn extend(content: &mut Vec<u8>, length: usize) -> Vec<u8> {
    let start = content.len();
    content.extend((start..start + length).map(|position| (position % 251) as u8));
    content[start..].to_vec()
}

async fn open(fs: &FileSystem, path: &ResolvedPath) -> KeyReader {
    fs.open(&ctx(), path, 0, None).await.unwrap().1.unwrap()
}

async fn read_to_end(mut reader: KeyReader) -> Vec<u8> {
    let mut content = Vec::new();
    while let Some(bytes) = reader.next().await.unwrap() {
        content.extend_from_slice(&bytes);
    }
    content
}

async fn block_count(fs: &FileSystem, path: &ResolvedPath) -> usize {
    fs.locate(&ctx(), path, 0, 0).await.unwrap().blocks.len()
}

#[test]
fn appended_blocks_are_merged_under_snapshots_and_readers() {
    let cluster = Cluster::start(Options { datanodes: 5, ..Options::default() });
    ok(&cluster, "admin safemode wait");
    ok(&cluster, "sh volume create /vol1");
    for (bucket, options) in [("replicated", ""), ("coded", " --type EC --replication rs-3-2-1024k")] {
        ok(&cluster, &format!("sh bucket create /vol1/{bucket} --layout fso{options}"));
        Runtime::new().unwrap().block_on(async {
            let fs = connect(&cluster);
            let (path, mut content) = (fs.find(&format!("/vol1/{bucket}/log")).unwrap(), Vec::new());
            fs.create(&ctx(), &path, CREATION).await.unwrap().close().await.unwrap();
            let mut earlier = Vec::new();
            for index in 0..72 {
                let mut writer = fs.append(&ctx(), &path).await.unwrap();
                // The last appends are merged into a block that is large enough to be erasure-coded.
                let length = if index < 60 { 5000 + index } else { 500_000 };
                writer.write(extend(&mut content, length).into()).await.unwrap();
                writer.close().await.unwrap();
                assert!(block_count(&fs, &path).await <= 16, "{bucket}: append {index}");
                if index % 20 == 5 {
                    ok(&cluster, &format!("sh snapshot create /vol1/{bucket} snap{index}"));
                    let snapshot = fs.find(&format!("/vol1/{bucket}/.snapshot/snap{index}/log")).unwrap();
                    earlier.push((snapshot, open(&fs, &path).await, content.len()));
                }
            }
            let merged = fs.locate(&ctx(), &path, 0, 0).await.unwrap().blocks.remove(0);
            assert!(merged.block.unwrap().length > 2_000_000, "{bucket}");
            assert_eq!(merged.scheme.is_empty(), options.is_empty(), "{bucket}");
            assert!(read_to_end(open(&fs, &path).await).await == content, "{bucket}");
            for (snapshot, reader, length) in earlier {
                assert!(read_to_end(reader).await == content[..length], "{bucket}: reader of {length} bytes");
                assert!(read_to_end(open(&fs, &snapshot).await).await == content[..length], "{snapshot:?}");
            }
        });
    }
    create_reports_a_lease_only_on_request(&cluster);
    if std::env::var_os("OZONE_TEST_LONG").is_some() {
        long_open_file_is_merged_and_abandoned_file_is_closed(&cluster);
    }
}

/// Programs that use an exclusive create as a lock expect `KeyAlreadyExists`, whether or not the file is open.
fn create_reports_a_lease_only_on_request(cluster: &Cluster) {
    ok(cluster, "fs -mkdir -p /vol1/locks");
    Runtime::new().unwrap().block_on(async {
        let fs = connect(cluster);
        let path = fs.find("/vol1/locks/lock").unwrap();
        let create = async |fs: &FileSystem| fs.create(&ctx(), &path, CREATION).await.err().unwrap().code;
        let writer = fs.create(&ctx(), &path, CREATION).await.unwrap();
        assert_eq!(create(&fs).await, ErrorCode::KeyAlreadyExists);
        assert_eq!(create(&fs.with_lease_checks()).await, ErrorCode::LeaseHeld);
        writer.close().await.unwrap();
        assert_eq!(create(&fs.with_lease_checks()).await, ErrorCode::KeyAlreadyExists);
    });
}

/// Takes a minute, because it waits for the soft limit of a lease.
fn long_open_file_is_merged_and_abandoned_file_is_closed(cluster: &Cluster) {
    ok(cluster, "fs -mkdir -p /vol1/logs");
    Runtime::new().unwrap().block_on(async {
        let fs = connect(cluster);
        let [abandoned, first, renamed] = ["a", "b", "c"].map(|name| fs.find(&format!("/vol1/logs/{name}")).unwrap());
        fs.open_new(&ctx(), &abandoned, CREATION, "crashed".into(), 0).await.unwrap();

        // These syncs are too large to be merged in memory.
        let (mut writer, mut content) = (fs.create(&ctx(), &first, CREATION).await.unwrap(), Vec::new());
        ok(cluster, "fs -mv /vol1/logs/b /vol1/logs/c");
        for _ in 0..1200 {
            writer.write(extend(&mut content, 140_000).into()).await.unwrap();
            writer.sync().await.unwrap();
        }
        assert!(block_count(&fs, &renamed).await < 700);
        assert!(read_to_end(open(&fs, &renamed).await).await == content);

        let create = async |path| fs.with_lease_checks().create(&ctx(), path, CREATION).await.err().unwrap().code;
        for _ in 0..120 {
            if create(&abandoned).await != ErrorCode::LeaseHeld {
                break;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(fs.status(&ctx(), &abandoned).await.unwrap().lease, 0);
        assert_eq!(create(&abandoned).await, ErrorCode::KeyAlreadyExists);
        assert_eq!(create(&renamed).await, ErrorCode::LeaseHeld, "a live writer renews its lease");
        writer.close().await.unwrap();
    });
}
