//! Tests of the layout and the reads of blocks on an HDD.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::checksum::windows;
use ozone_common::id::BlockId;
use ozone_common::media::Media;

use super::fixture::{Fixture, PendingResult, block, content, error_code, take_result};
use crate::store::{Durability, Read, Writer};
use crate::volume::runs::HOLD_TIMEOUT;

const MIB: usize = 1 << 20;

fn fixture_on(media: Media) -> Fixture {
    let mut fixture = Fixture::new(1);
    fixture.media = Some(media);
    fixture.restart();
    fixture
}

/// Appends a chunk as the service does. Returns `None` if it is acknowledged at once.
fn append(writer: &mut Writer, offset: usize, data: &Bytes) -> Option<PendingResult> {
    if !writer.should_hold(offset as u64, data.len()) {
        return Some(Fixture::submit_append(writer, offset, data.clone()));
    }
    writer.append_held(offset as u64, windows(data), data.clone(), ()).unwrap();
    None
}

/// Returns the number of stored chunks of a block, and the number of contiguous pieces that they form.
fn layout(fixture: &Fixture, block: BlockId) -> (usize, usize) {
    let chunks = fixture.store().shared().volumes().next().unwrap().index.chunks(block).unwrap();
    let distances = chunks.windows(2).map(|pair| pair[1].row.location.position - pair[0].row.location.position);
    (chunks.len(), chunks.len().min(1) + distances.filter(|distance| *distance >= 2 * MIB as u64).count())
}

#[test]
fn concurrent_blocks_lie_in_runs_whether_the_disk_is_idle_or_busy() {
    let data = content(block(1, 1), MIB);
    for (media, is_busy, pieces) in [(Media::Hdd, false, 2), (Media::Hdd, true, 2), (Media::Ssd, false, 8)] {
        let mut fixture = fixture_on(media);
        let mut writers = [1, 2].map(|local| fixture.open_block(block(1, local), 1).unwrap());
        let mut held_count = 0;
        for number in 0..8 {
            for writer in &mut writers {
                held_count += usize::from(append(writer, number * MIB, &data).is_none());
                if !is_busy {
                    fixture.run_until_idle();
                }
            }
        }
        let expected = if media == Media::Ssd {
            0
        } else if is_busy {
            6
        } else {
            12
        };
        assert_eq!(held_count, expected, "a backlog must slow the writers down");
        for writer in writers {
            let block = writer.block();
            fixture.finish(writer, 8 * MIB).unwrap();
            assert_eq!(layout(&fixture, block), (8, pieces), "{media} {is_busy}");
            let found = fixture.read(block, 1, 8 * MIB).unwrap();
            assert!(found.chunks(MIB).all(|chunk| chunk == data));
        }
    }
}

#[test]
fn held_chunks_delay_no_put_finish_or_seal() {
    let mut fixture = fixture_on(Media::Hdd);
    let data = content(block(1, 1), MIB);
    let [mut finished, mut sealed] = [1, 2].map(|local| fixture.open_block(block(1, local), 1).unwrap());
    assert!(append(&mut finished, 0, &data).is_none() && append(&mut sealed, 0, &data).is_none());
    let put = fixture.submit_put(block(1, 3), 1, &data, Durability::Disk);
    fixture.run_until_idle();
    take_result(&put).unwrap();
    fixture.finish(finished, MIB).unwrap();
    assert_eq!(layout(&fixture, block(1, 2)), (0, 0), "the other block's chunk is still held");
    assert_eq!(fixture.seal(block(1, 2), 2, Some(MIB as u64)).unwrap(), MIB as u64);
    drop(sealed);
    fixture.crash();
    (1..=3).for_each(|local| assert!(fixture.read(block(1, local), 1, MIB).unwrap() == data));
}

#[test]
fn a_held_chunk_is_written_and_released_after_the_timeout() {
    let mut fixture = fixture_on(Media::Hdd);
    let (data, memory) = (content(block(1, 1), MIB), Arc::new(()));
    let mut writer = fixture.open_block(block(1, 1), 1).unwrap();
    writer.append_held(0, windows(&data), data, memory.clone()).unwrap();
    for (elapsed_ms, expected) in [(HOLD_TIMEOUT.as_millis() as u64 - 1, ((0, 0), 2)), (1, ((1, 1), 1))] {
        fixture.clock.advance(elapsed_ms);
        fixture.run_until_idle();
        assert_eq!((layout(&fixture, block(1, 1)), Arc::strong_count(&memory)), expected);
    }
}

#[test]
fn a_block_whose_held_chunk_was_not_written_cannot_be_finished() {
    let mut fixture = fixture_on(Media::Hdd);
    let data = content(block(1, 1), MIB);
    fixture.put(block(1, 2), &data).unwrap();
    let mut writer = fixture.open_block(block(1, 1), 1).unwrap();
    assert!(append(&mut writer, 0, &data).is_none());
    fixture.disk.faults.set_available(MIB as u64 / 2);
    fixture.clock.advance(HOLD_TIMEOUT.as_millis() as u64);
    fixture.run_until_idle();
    fixture.disk.faults.set_available(1 << 30);
    assert_eq!(error_code(fixture.finish(writer, MIB)), ErrorCode::DiskFull);
    assert_eq!(error_code(fixture.read(block(1, 1), 1, MIB)), ErrorCode::BlockNotFound);
}

#[test]
fn whole_chunks_are_read_through_the_page_cache_on_an_hdd_or_on_request() {
    for (media, choice, is_cached) in [
        (Media::Hdd, None, true),
        (Media::Hdd, Some(false), false),
        (Media::Ssd, None, false),
        (Media::Ssd, Some(true), true),
    ] {
        let mut fixture = fixture_on(media);
        let (block, length) = (block(1, 1), MIB as u64);
        let mut writer = fixture.open_block(block, 1).unwrap();
        fixture.append(&mut writer, 0, content(block, MIB)).unwrap();
        fixture.finish(writer, MIB).unwrap();
        assert!(fixture.read(block, 1, MIB).unwrap() == content(block, MIB));
        let read = Read { block, epoch: 1, block_length: length, offset: 0, length, shard: 0 };
        let plan = || {
            let mut plan = fixture.store().read(read).unwrap();
            if let Some(choice) = choice {
                plan.set_cached(choice);
            }
            plan
        };
        plan().next_blocking(None).unwrap();
        assert_eq!(plan().next_cached(None).unwrap().is_some(), is_cached, "{media} {choice:?}");
    }
}

#[test]
fn a_read_that_must_not_block_opens_no_file() {
    for media in [Media::Hdd, Media::Ssd] {
        let mut fixture = fixture_on(media);
        let block = block(1, 1);
        fixture.put(block, &content(block, 100)).unwrap();
        let read = Read { block, epoch: 1, block_length: 100, offset: 0, length: 100, shard: 0 };
        let plan = || fixture.store().read(read).unwrap();
        assert!(plan().next_cached(None).unwrap().is_none(), "{media}");
        plan().next_blocking(None).unwrap();
        assert!(plan().next_cached(None).unwrap().is_some(), "{media}");
    }
}
