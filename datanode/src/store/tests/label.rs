//! Tests of replica labels.

use ozone_proto::scm::v1::ReplicaLabel;

use super::fixture::{Fixture, block, container, content};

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
fn label_does_not_create_a_replica() {
    let fixture = Fixture::new(1);
    fixture.store().set_label(&label(2, false)).unwrap();
    assert!(fixture.report(2).is_none());
}
