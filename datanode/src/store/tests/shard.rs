//! Tests of the space that a disk volume keeps for repacking.

use ozone_common::{Error, ErrorCode};
use ozone_proto::scm::v1::ReplicaLabel;

use super::fixture::{Fixture, block, container, content, error_code, take_result};
use crate::store::{Durability, NewReplica};

const RESERVED: u64 = 1 << 20;
const BLOCK: u64 = 100_000;
const PACKED: u64 = 1;
const REPLICATED: u64 = 2;

fn put(fixture: &mut Fixture, id: u64, local: u32) -> Result<(), Error> {
    fixture.put(block(id, local), &content(block(id, local), BLOCK as usize))
}

fn set_free_space(fixture: &mut Fixture, bytes: u64) {
    fixture.disk.faults.set_available(bytes);
    fixture.clock.advance(60_000);
    fixture.run_background();
}

/// Returns a store with a packed shard of three blocks and a larger replica, and with space only for repacking.
fn full_store() -> Fixture {
    let mut fixture = Fixture::new(1);
    for (id, blocks, origin) in [(PACKED, 3, 7), (REPLICATED, 5, 0)] {
        (1..=blocks).for_each(|local| put(&mut fixture, id, local).unwrap());
        fixture.close(id, 1).unwrap();
        fixture.store().set_label(&ReplicaLabel { container: id, origin, ..ReplicaLabel::default() }).unwrap();
    }
    set_free_space(&mut fixture, RESERVED + 3 * BLOCK);
    fixture
}

fn create_shard(fixture: &Fixture, bytes: u64, source: u64) -> Result<(), Error> {
    fixture.store().create_shard(container(9), 1, NewReplica::default(), bytes, Some(container(source)))
}

#[test]
fn new_data_leaves_space_for_the_largest_packed_shard_also_after_a_restart() {
    let mut fixture = full_store();
    assert_eq!(error_code(put(&mut fixture, 3, 1)), ErrorCode::DiskFull);
    fixture.disk.faults.clear();
    fixture.restart();
    set_free_space(&mut fixture, RESERVED + 5 * BLOCK);
    assert!((BLOCK / 4..=BLOCK / 2).contains(&fixture.store().usage()[0].available_bytes));
}

#[test]
fn only_the_replacement_of_a_packed_shard_uses_the_headroom_and_half_of_the_reserve() {
    let mut fixture = full_store();
    let space = fixture.store().usage()[0].repack_bytes;
    assert!((3 * BLOCK + RESERVED / 2).abs_diff(space) < 4096, "{space}");
    for (bytes, source) in [(BLOCK, REPLICATED), (BLOCK, 5), (space + 1, PACKED)] {
        assert_eq!(error_code(create_shard(&fixture, bytes, source)), ErrorCode::DiskFull, "{bytes} {source}");
    }
    create_shard(&fixture, space, PACKED).unwrap();
    let written = (1..20).take_while(|local| put(&mut fixture, 9, *local).is_ok()).count() as u64;
    assert_eq!(written, space / BLOCK, "a shard that is larger than announced stops at the same limit");
    fixture.delete(REPLICATED, 1, 1, 1).unwrap();
}

#[test]
fn a_repacking_uses_up_its_space_also_between_two_queries_of_the_file_system() {
    let mut fixture = full_store();
    let space = fixture.store().usage()[0].repack_bytes;
    create_shard(&fixture, BLOCK, PACKED).unwrap();
    let written = fixture.submit_put(block(9, 1), 1, &content(block(9, 1), BLOCK as usize), Durability::Disk);
    while fixture.writers.iter_mut().any(|writer| writer.run_once()) {}
    take_result(&written).unwrap();
    assert!(fixture.store().usage()[0].repack_bytes <= space - BLOCK);
}
