//! Tests of replica labels.

use bytes::Bytes;
use ozone_common::checksum::{crc32c, windows};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::replication::{Redundancy, Replication};
use ozone_ec::{Layout, Scheme, Trailer};
use ozone_proto::scm::v1::ReplicaLabel;

use super::fixture::{Fixture, block, container, content, pending_result, take_result};
use crate::store::{Durability, NewReplica, PutSmall};

fn label(id: u64, incomplete: bool) -> ReplicaLabel {
    ReplicaLabel { container: id, replication: 3, large_blocks: false, origin: 7, incomplete }
}

fn stored_label(fixture: &Fixture) -> Option<ReplicaLabel> {
    fixture.store().describe_replica(container(1)).unwrap().label
}

#[test]
fn label_survives_a_crash_and_a_late_incomplete_label() {
    let mut fixture = Fixture::new(1);
    fixture.put(block(1, 1), &content(block(1, 1), 100)).unwrap();
    assert_eq!(stored_label(&fixture), None);
    for incomplete in [true, false] {
        fixture.store().set_label(&label(1, incomplete)).unwrap();
        fixture.crash();
        assert_eq!(stored_label(&fixture), Some(label(1, incomplete)));
    }
    fixture.store().set_label(&label(1, true)).unwrap();
    fixture.lose_index();
    assert_eq!(stored_label(&fixture), Some(label(1, false)));
}

#[test]
fn replication_is_inferred_beside_a_shard_without_a_trailer() {
    let scheme: Scheme = "xor-2-1-1024k".parse().unwrap();
    let data = content(block(1, 1), 100);
    let shard = |crcs: [u32; 3]| {
        let trailer = Trailer { layout: Layout::new(scheme, 100), crcs: crcs.to_vec() };
        Bytes::from([&data[..], &trailer.encode()[..]].concat())
    };
    let (crc, unfinished) = (crc32c(&data), content(block(1, 2), BYTES_PER_CHECKSUM));
    for (case, (blocks, expected)) in [
        ([shard([crc, 0, crc]), shard([crc, 0, crc])], Some(Redundancy::Ec(scheme))),
        ([shard([crc, 0, crc]), unfinished.clone()], Some(Redundancy::Ec(scheme))),
        ([unfinished.clone(), shard([crc, 0, crc])], Some(Redundancy::Ec(scheme))),
        // These are, or may be, replicated blocks whose content ends with a trailer.
        ([shard([crc, 0, crc]), data.clone()], Some(Redundancy::Three)),
        ([shard([0, crc, crc]), unfinished.clone()], Some(Redundancy::Three)),
        ([shard([crc; 3]), unfinished.clone()], None),
    ]
    .into_iter()
    .enumerate()
    {
        let mut fixture = Fixture::new(1);
        let members = [2, 3, 4].map(|id| Bytes::from(vec![id; 16]));
        for (local, bytes) in (1..).zip(blocks) {
            let (new_replica, crcs) = (NewReplica { members: &members, media: None }, windows(&bytes));
            let put = PutSmall { block: block(1, local), epoch: 1, new_replica, durability: Durability::Disk, crcs };
            let (pending, done) = pending_result();
            fixture.store().put_small(put, bytes, done);
            fixture.run_until_idle();
            take_result(&pending).unwrap();
        }
        let inferred = fixture.store().describe_replica(container(1)).unwrap().inferred_replication;
        assert_eq!(inferred, expected.map_or(0, |it| Replication::from(it).number()), "case {case}");
    }
}

#[test]
fn label_does_not_create_a_replica() {
    let fixture = Fixture::new(1);
    fixture.store().set_label(&label(2, false)).unwrap();
    assert!(fixture.report(2).is_none());
}
