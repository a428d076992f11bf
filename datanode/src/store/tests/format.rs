//! Compatibility tests of the on-disk format. `datanode/golden/<version>` holds replicas written in each version.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ozone_common::ErrorCode;
use ozone_common::env::{Disk, RealDisk};

use super::fixture::{Fixture, block, content, error_code};
use crate::store::ReplicaState;

/// The format version that this build writes.
const VERSION: u32 = 1;

/// The blocks of container 1 as (local ID, epoch, length). They cover small puts, a chunked write and a block truncated
/// by a seal.
const BLOCKS: [(u32, u32, usize); 4] = [(1, 1, 10), (3, 1, 5000), (10, 1, 20_000), (11, 2, 10_000)];

fn golden(version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("golden/{version}"))
}

/// Writes every kind of record. Leaves one closed replica, and one open replica as a crash would leave it.
fn write_everything() -> Fixture {
    let mut fixture = Fixture::new(1);
    for (local, length) in [(1, 10), (2, 300), (3, 5000)] {
        fixture.put(block(1, local), &content(block(1, local), length)).unwrap();
    }
    for local in [10, 11, 12] {
        let data = content(block(1, local), 20_000);
        let mut writer = fixture.open_block(block(1, local), 1).unwrap();
        fixture.append(&mut writer, 0, data.slice(..16 << 10)).unwrap();
        fixture.append(&mut writer, 16 << 10, data.slice(16 << 10..)).unwrap();
        if local == 10 {
            fixture.finish(writer, data.len()).unwrap();
        }
    }
    assert_eq!(fixture.seal(block(1, 11), 2, Some(10_000)).unwrap(), 10_000);
    assert_eq!(fixture.seal(block(1, 13), 2, None).unwrap(), 0);
    fixture.delete(1, 2, 1, 7).unwrap();
    fixture.close(1, 2).unwrap();
    // Block 12 is never finished or sealed, so let its grace period expire.
    fixture.clock.advance(600_000);
    fixture.run_until_idle();
    fixture.put(block(2, 1), &content(block(2, 1), 100)).unwrap();
    fixture
}

/// Asserts the contents that every later version must read from those replicas.
fn assert_contents(fixture: &Fixture) {
    for (local, epoch, length) in BLOCKS {
        let data = content(block(1, local), 20_000.max(length));
        assert_eq!(fixture.read(block(1, local), epoch, length).unwrap(), data[..length], "block {local}");
    }
    for (deleted_or_unfinished, length) in [(2, 300), (12, 20_000)] {
        let read = fixture.read(block(1, deleted_or_unfinished), 1, length);
        assert_eq!(error_code(read), ErrorCode::BlockNotFound, "block {deleted_or_unfinished}");
    }
    assert_eq!(fixture.read(block(2, 1), 1, 100).unwrap(), content(block(2, 1), 100));
    let closed = fixture.report(1).unwrap();
    assert_eq!((closed.state, closed.epoch, closed.block_count), (ReplicaState::Closed, 2, BLOCKS.len() as u64));
    assert_eq!(fixture.report(2).unwrap().state, ReplicaState::Closing);
    fixture.check_totals();
}

fn replica_files(fixture: &Fixture) -> BTreeMap<PathBuf, Vec<u8>> {
    let root = Fixture::volume_path(0).join("containers");
    let files = fixture
        .disk
        .files()
        .into_iter()
        .filter_map(|path| Some((path.strip_prefix(&root).ok()?.to_owned(), fixture.file(&path))));
    files.collect()
}

#[test]
fn reads_replicas_of_every_format_version() {
    for version in 1..=VERSION {
        let mut fixture = Fixture::new(2);
        for dir in std::fs::read_dir(golden(version)).unwrap().map(Result::unwrap) {
            let to = fixture.store().shared().volumes().next().unwrap().containers_dir().join(dir.file_name());
            fixture.disk.create_dir_all(&to).unwrap();
            for file in std::fs::read_dir(dir.path()).unwrap().map(Result::unwrap) {
                fixture.disk.write_atomic(&to.join(file.file_name()), &std::fs::read(file.path()).unwrap()).unwrap();
            }
        }
        fixture.lose_index();
        assert_contents(&fixture);
    }
}

#[test]
fn writes_the_latest_format_version() {
    let mut fixture = write_everything();
    let written = replica_files(&fixture);
    fixture.restart();
    assert_contents(&fixture);
    let read = |path: &PathBuf| std::fs::read(golden(VERSION).join(path)).unwrap_or_default();
    let mut expected: BTreeMap<PathBuf, Vec<u8>> = written.keys().map(|path| (path.clone(), read(path))).collect();
    // The golden file still has the dropped last chunks of the blocks 11 and 12, which are shorter than a page. No
    // version reads them, and this one zeroes them.
    let bulk = expected.get_mut(Path::new("0000000001/00000002.bulk")).unwrap();
    for start in [61_440, 90_112] {
        bulk[start..][..20_000 - (16 << 10)].fill(0);
    }
    if written == expected {
        return;
    }
    let dir = std::env::temp_dir().join(format!("ozone-format-{}", std::process::id()));
    for (path, bytes) in &written {
        RealDisk.create_dir_all(dir.join(path).parent().unwrap()).unwrap();
        RealDisk.write_atomic(&dir.join(path), bytes).unwrap();
    }
    let differing: Vec<&PathBuf> = written.keys().filter(|path| written[*path] != expected[*path]).collect();
    panic!(
        "{differing:?} differ from format version {VERSION}. A format change needs a new version number and \
         golden files in {}; copy them from {}",
        golden(VERSION + 1).display(),
        dir.display()
    );
}
