//! Tests the acknowledgement policy against simulated clients, in simulated time.

use super::*;
use crate::hadoop::ClientOperationHeader;

const FULL: usize = 64_512;
const FIRST_BLOCK: BlockExtent = BlockExtent { start: 0, size: 1 << 30 };
const SYNC_TIME: Duration = Duration::from_millis(3);

/// Simulates back-to-back packets of the given lengths. Returns the packets that are acknowledged before a sync.
fn stream(pending: &mut PendingAcks, first: i64, lengths: &[usize]) -> Vec<i64> {
    let mut acked = Vec::new();
    for (seqno, length) in (first..).zip(lengths) {
        pending.record_arrival();
        acked.extend(pending.take_early_acks());
        pending.add(seqno, 0..*length as u64, 512, Instant::now());
    }
    acked
}

/// The result of [`simulate`].
#[derive(Default, Debug)]
struct Outcome {
    /// The time that the gateway spent waiting for a client that was waiting for the gateway.
    idle: Duration,
    syncs: usize,
    /// The packets that were acknowledged before they were durable.
    early: Vec<i64>,
}

/// Simulates a client that sends `packets` as fast as its `window` allows. Each packet is a length, and whether the
/// client then waits for a flush.
fn simulate(client: ClientKind, window: usize, packets: &[(usize, bool)]) -> Outcome {
    let (mut pending, mut outcome, mut now) =
        (PendingAcks::new(client, FIRST_BLOCK), Outcome::default(), Instant::now());
    let mut acked = Vec::new();
    for (index, (length, is_flush)) in packets.iter().enumerate() {
        pending.record_arrival();
        let mut early = pending.take_early_acks();
        pending.add(index as i64, 0..*length as u64, 512, now);
        let is_blocked = |acked: usize| index + 1 - acked >= if *is_flush { 1 } else { window };
        if let Some(delay) = pending.stall_delay().filter(|_| is_blocked(acked.len() + early.len())) {
            outcome.idle += delay;
            now += delay;
            early.extend(pending.take_stalled_acks());
        }
        acked.extend(&early);
        outcome.early.extend(early);
        let (is_blocked, is_due) = (is_blocked(acked.len()), pending.is_sync_due(now));
        if is_blocked || is_due {
            let delay = if is_due { Duration::ZERO } else { pending.sync_delay().unwrap() };
            outcome.idle += delay;
            outcome.syncs += 1;
            now += delay + SYNC_TIME;
            acked.extend(pending.take(is_blocked.then_some(now)));
        }
    }
    acked.extend(pending.take(None));
    assert_eq!(acked, (0..packets.len() as i64).collect::<Vec<_>>());
    outcome
}

#[test]
fn stream_needs_no_sync_and_hardly_waits_with_any_window() {
    for client in [ClientKind::Hadoop, ClientKind::Other] {
        for window in 2..=80 {
            let outcome = simulate(client, window, &[(FULL, false); 2048]);
            let stalls_max = if window > BATCH_PACKETS { 0 } else { 2048 / PROBE_INTERVAL as u32 };
            assert!(outcome.syncs == 0 && outcome.idle <= stalls_max * STALL_TIMEOUT, "{client:?} {window}");
        }
    }
}

#[test]
fn go_client_never_waits() {
    for lengths in [&[65_536][..], &[100], &[65_536, 65_536, 700, 324]] {
        let packets: Vec<_> = lengths.iter().cycle().take(2048).map(|length| (*length, false)).collect();
        let outcome = simulate(ClientKind::Unflushed, 6, &packets);
        assert_eq!((outcome.idle, outcome.syncs), (Duration::ZERO, 0), "{lengths:?}");
    }
}

#[test]
fn client_that_waits_after_full_packets_meets_the_long_timeout_once() {
    let every = |count: usize| (1..=300).map(|n| (FULL, n % count == 0)).collect::<Vec<_>>();
    for (window, packets) in [(1, every(1000)), (80, every(1)), (80, every(3)), (80, every(20))] {
        let outcome = simulate(ClientKind::Hadoop, window, &packets);
        assert!(outcome.idle <= FULL_PACKET_TIMEOUT + STALL_TIMEOUT, "{window}: {outcome:?}");
    }
    // After a concurrent flush, a full window can be emptied only by a sync.
    let packets = [&[(100, false)][..], &every(1000)].concat();
    let outcome = simulate(ClientKind::Other, 5, &packets);
    assert!(outcome.early.is_empty() && outcome.idle <= PARTIAL_PACKET_TIMEOUT, "{outcome:?}");
}

#[test]
fn flush_is_never_acknowledged_early() {
    let mut random = 1_u64;
    let mut below = |bound: usize| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) as usize % bound
    };
    for case in 0..600 {
        let client = [ClientKind::Hadoop, ClientKind::Other, ClientKind::FanOut][case % 3];
        // Another thread may be waiting for a partial packet, even if the sending thread continues.
        let packets: Vec<_> =
            (0..100).map(|_| (if below(30) == 0 { below(FULL) } else { FULL }, below(20) == 0)).collect();
        let first_full = packets.iter().find(|(length, _)| *length >= FULL_PACKET_MIN && length % 512 == 0).unwrap().0;
        for seqno in simulate(client, 1 + below(12), &packets).early {
            assert_ne!(client, ClientKind::FanOut, "case {case}");
            assert_eq!(packets[seqno as usize], (first_full, false), "case {case}");
        }
    }
}

#[test]
fn pause_does_not_shrink_batches_of_client_with_large_window() {
    let mut pending = PendingAcks::new(ClientKind::Hadoop, FIRST_BLOCK);
    assert_eq!(stream(&mut pending, 0, &[FULL; 11]).len(), BATCH_PACKETS);
    assert_eq!((pending.stall_delay(), pending.take_stalled_acks()), (Some(STALL_TIMEOUT), vec![8, 9]));
    assert_eq!((pending.stall_delay(), pending.sync_delay()), (None, Some(FULL_PACKET_TIMEOUT)));
    assert!(stream(&mut pending, 11, &[FULL; BATCH_PACKETS - 1]).is_empty());
}

#[test]
fn flush_of_go_client_is_synced_while_packets_keep_arriving() {
    let (mut pending, start) = (PendingAcks::new(ClientKind::Unflushed, FIRST_BLOCK), Instant::now());
    pending.add(0, 0..100, 512, start);
    assert!(!stream(&mut pending, 1, &[65_536; 10]).is_empty());
    assert_eq!(pending.sync_delay(), Some(PARTIAL_PACKET_TIMEOUT));
    assert!(!pending.is_sync_due(start) && pending.is_sync_due(start + FLUSH_DELAY_MAX));
}

#[test]
fn acks_stream_in_order_except_latest_packets() {
    for count in 1..100 {
        let mut pending = PendingAcks::new(ClientKind::Other, FIRST_BLOCK);
        let acked = stream(&mut pending, 0, &vec![FULL; count]);
        assert_eq!((pending.sync_delay(), pending.is_sync_due(Instant::now())), (Some(FULL_PACKET_TIMEOUT), false));
        assert_eq!([acked, pending.take(None)].concat(), (0..count as i64).collect::<Vec<_>>());
    }
}

#[test]
fn concurrent_flush_disables_early_acks() {
    let (mut pending, start) = (PendingAcks::new(ClientKind::Other, FIRST_BLOCK), Instant::now());
    assert!(stream(&mut pending, 0, &[FULL, 100]).is_empty());
    assert_eq!(pending.sync_delay(), Some(PARTIAL_PACKET_TIMEOUT));
    for seqno in 2..40 {
        assert!(stream(&mut pending, seqno, &[FULL]).is_empty(), "a flush may be waiting for packet 1");
        assert_eq!((pending.is_sync_due(start), pending.stall_delay()), (seqno >= 31, None));
    }
    assert_eq!(pending.take(None), (0..40).collect::<Vec<_>>());
    assert!(stream(&mut pending, 40, &[FULL; 20]).is_empty(), "a later flush may end with a full packet");
    assert_eq!(pending.stall_delay(), None);
}

#[test]
fn detects_flush_that_ends_with_large_packet() {
    for lengths in [[FULL, 62_000], [FULL, 61_440], [70_001, 66_003], [70_001, 70_001]] {
        let lengths = [&lengths[..], &[FULL; 20]].concat();
        assert!(stream(&mut PendingAcks::new(ClientKind::Other, FIRST_BLOCK), 0, &lengths).is_empty(), "{lengths:?}");
    }
}

#[test]
fn syncs_partial_packet_of_hadoop_client_immediately() {
    let mut pending = PendingAcks::new(ClientKind::Hadoop, FIRST_BLOCK);
    stream(&mut pending, 0, &[100]);
    assert_eq!(pending.sync_delay(), Some(Duration::ZERO));
}

#[test]
fn any_flush_of_hadoop_client_ends_the_early_acks_of_its_block() {
    for last in [100, FULL] {
        let mut pending = PendingAcks::new(ClientKind::Hadoop, FIRST_BLOCK);
        stream(&mut pending, 0, &[FULL, last]);
        assert_eq!(pending.may_hide_flush(), last == FULL);
        pending.take(None);
        if last == FULL {
            pending.record_flush();
        }
        assert!(stream(&mut pending, 2, &[FULL; 20]).is_empty() && !pending.allows_early_acks(), "{last}");
    }
}

/// Simulates datanodes that receive whole chunks of 1 MiB, or whole checksum windows after a push.
#[test]
fn stream_that_datanodes_back_needs_no_sync_with_any_window() {
    for window in 2..=80 {
        let (mut pending, now) = (PendingAcks::new(ClientKind::Hadoop, FIRST_BLOCK), Instant::now());
        let (mut acked, mut stored, mut pushes, mut idle) = (0, 0, 0, Duration::ZERO);
        for seqno in 0..2048 {
            let end = (seqno + 1) * FULL as u64;
            pending.record_arrival();
            pending.add(seqno as i64, end - FULL as u64..end, 512, now);
            stored += (end - stored) >> 20 << 20;
            acked += pending.take_acks_up_to(stored).len() as u64;
            if seqno + 1 - acked >= window {
                (idle, pushes, stored) = (idle + pending.push_delay().unwrap(), pushes + 1, end >> 14 << 14);
                pending.record_push();
                acked += pending.take_acks_up_to(stored).len() as u64;
            }
            assert!(acked <= seqno && pending.acknowledged() <= stored && !pending.is_sync_due(now), "{window}");
        }
        assert!(idle <= PUSH_TIMEOUT * (2048 / PROBE_INTERVAL as u32), "{window}: {idle:?}");
        assert!(pushes == 0 || window <= SMALL_WINDOW_MAX as u64, "{window}");
    }
}

/// Returns the packets into which Hadoop's client cuts a full block. `space` limits the first one.
fn packets_of_block(size: u64, chunk: u64, mut space: u64) -> Vec<Range<u64>> {
    let (mut packets, mut offset) = (Vec::new(), 0);
    while offset < size {
        let chunks = (space.min(65_536).saturating_sub(33) / (chunk + 4)).max(1);
        packets.push(offset..size.min(offset + chunks * chunk));
        offset += chunks * chunk;
        space = size.saturating_sub(offset);
    }
    packets
}

#[test]
fn packets_that_hadoop_shortens_at_block_boundaries_are_no_flushes() {
    for (size, chunk) in [(128 << 20, 512), (32 << 20, 512), (1 << 20, 512), (64 << 20, 1024)] {
        for (start, first_space) in [(0, size), (size, size), (size, 0)] {
            let (mut pending, now) =
                (PendingAcks::new(ClientKind::Hadoop, BlockExtent { start, size }), Instant::now());
            for (seqno, range) in (0..).zip(packets_of_block(size, chunk, first_space)) {
                pending.record_arrival();
                assert!(!pending.take_early_acks().contains(&seqno));
                pending.add(seqno, range.clone(), chunk as usize, now);
                let case = format!("{range:?} of {size} at {start}");
                assert!(pending.sync_delay() == Some(FULL_PACKET_TIMEOUT) && !pending.is_sync_due(now), "{case}");
                // A flush that does end here is acknowledged only after a sync, or revealed by the client's `fsync`.
                assert!(pending.may_hide_flush() && may_be_hidden_flush(range.end), "{case}");
            }
        }
    }
}

#[test]
fn other_short_first_packets_are_flushes() {
    let later = BlockExtent { start: 1 << 30, ..FIRST_BLOCK };
    for (client, block, length) in [
        (ClientKind::Hadoop, FIRST_BLOCK, 512),
        (ClientKind::Hadoop, later, 511),
        (ClientKind::Hadoop, later, 1024),
        (ClientKind::Other, later, 512),
        (ClientKind::FanOut, later, 512),
    ] {
        let lengths = [&[length][..], &[FULL; 20]].concat();
        assert!(stream(&mut PendingAcks::new(client, block), 0, &lengths).is_empty(), "{client:?} {block:?} {length}");
    }
}

#[test]
fn classifies_clients() {
    for (name, targets, pinning, has_standby, expected) in [
        ("DFSClient_NONMAPREDUCE_1_1", 1, Some(false), true, ClientKind::Hadoop),
        ("DFSClient_NONMAPREDUCE_1_1", 0, Some(false), false, ClientKind::Hadoop),
        ("DFSClient_NONMAPREDUCE_1_1", 0, None, true, ClientKind::FanOut),
        ("DFSClient_NONMAPREDUCE_1_1", 0, None, false, ClientKind::FanOut),
        ("go-hdfs-abc", 1, None, true, ClientKind::Unflushed),
        ("go-hdfs-abc", 0, None, false, ClientKind::Unflushed),
        ("libhdfs3_client", 1, None, true, ClientKind::Other),
        ("libhdfs3_client", 0, None, true, ClientKind::FanOut),
    ] {
        let header = ClientOperationHeader { client_name: name.into(), ..ClientOperationHeader::default() };
        let request =
            OpWriteBlock { header, targets: vec![Default::default(); targets], pinning, ..OpWriteBlock::default() };
        assert_eq!(ClientKind::of(&request, has_standby), expected, "{request:?}");
    }
}
