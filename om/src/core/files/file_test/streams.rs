//! Tests of resumed writers and of write streams.

use super::*;
use crate::core::files::stream;
use crate::tables::open::StreamRow;

#[test]
fn resume_rejects_syncs_from_previous_gateway() {
    for (seed, mode) in [(0, OpenMode::Create), (1, OpenMode::Append)] {
        let mut test = Test::new(seed);
        let address = test.address.clone();
        if mode == OpenMode::Append {
            test.expect("put", Command::CommitKey(put(address.clone(), b"a", "o", "")), None);
        }
        let open = |call_id| {
            let (address, path, metadata) = (address.clone(), name(b"a"), ObjectMetadata::default());
            Command::OpenFile(OpenFile {
                address,
                path,
                holder: holder(0),
                mode,
                metadata,
                require_parent: false,
                call_id,
            })
        };
        let first = test.expect("open", open(7), None);
        assert_eq!(test.expect("retry", open(7), None), first);
        test.expect("another thread of that writer", open(8), Some(ErrorCode::LeaseHeld));
        let Some(Reply::FileOpened(om::FileOpened { info: Some(om::KeyInfo { lease, .. }), .. })) = first else {
            panic!()
        };

        let resume =
            |writer, epoch| Command::ResumeFile { address: address.clone(), lease, holder: holder(writer), epoch };
        test.expect("another writer", resume(1, 9), Some(ErrorCode::LeaseEnded));
        test.expect("resume", resume(0, 2), None);
        test.expect("resume with epoch 0", resume(0, 0), None);
        let mut offset = 0;
        for (epoch, expected_error) in [(1, Some(ErrorCode::StaleEpoch)), (2, None), (3, None)] {
            let (blocks, grants) = test.blocks();
            let (length, data) = (7 * blocks.len() as u64, Data::Blocks { blocks, grants, shared: None });
            let (holder, address) = (client(0), address.clone());
            let sync = SyncFile {
                segments: Vec::new(),
                holder,
                address,
                lease,
                offset,
                length,
                data,
                close: false,
                replace_content: false,
                replaced_blocks: 0,
                epoch,
                concat_id: 0,
                sets_time: None,
                added: None,
                crc_format: None,
                members: 1,
            };
            offset += test.expect("sync", Command::SyncFile(sync), expected_error).map_or(0, |_| length);
        }
    }
}

#[test]
fn write_stream_lasts_until_a_later_epoch_syncs() {
    let mut test = Test::new(0);
    let (lease, address) = (open_a(&mut test, OpenMode::Create), test.address.clone());
    let (blocks, grants) = test.blocks();
    let block = blocks[0].id;
    let set_by = |holder, epoch| {
        let stream = StreamRow { gateway: "a:1".into(), block, epoch, ..StreamRow::default() };
        Command::SetWriteStream { address: address.clone(), lease, stream, holder, grant: grants[0] }
    };
    let set = |epoch| set_by(client(0), epoch);
    let get = |test: &mut Test| {
        test.fixture.apply(0);
        let found = stream::get(&test.fixture.store, &address, lease).unwrap();
        found.stream.map(|stream| (stream.gateway, stream.block))
    };
    let sync = |epoch| {
        Command::SyncFile(SyncFile {
            segments: Vec::new(),
            holder: client(0),
            address: address.clone(),
            lease,
            offset: 0,
            length: 0,
            data: Data::Blocks { blocks: Vec::new(), grants: Vec::new(), shared: None },
            close: false,
            replace_content: false,
            replaced_blocks: 0,
            epoch,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        })
    };
    test.expect("set", set(1), None);
    test.expect("sync of the same epoch", sync(1), None);
    assert_eq!(get(&mut test), Some(("a:1".into(), block)));
    test.expect("resume", Command::ResumeFile { address: address.clone(), lease, holder: holder(0), epoch: 2 }, None);
    test.expect("set by the fenced gateway", set(1), Some(ErrorCode::StaleEpoch));
    assert_eq!(get(&mut test), Some((String::new(), block)), "the new gateway needs the block");
    test.expect("sync of the new gateway", sync(2), None);
    assert_eq!(get(&mut test), None);
    test.expect("set", set(2), None);
    test.expect("resume", Command::ResumeFile { address: address.clone(), lease, holder: holder(0), epoch: 3 }, None);
    test.expect("takeover by a gateway without the grant", set_by(client(1), 3), None);
}

#[test]
fn only_the_gateway_of_a_write_stream_renews_the_lease_with_a_sync() {
    for (gateway, is_renewed) in [(client(0), true), (client(1), false)] {
        let mut test = Test::new(0);
        let (lease, address) = (open_a(&mut test, OpenMode::Create), test.address.clone());
        let stream = StreamRow::default();
        test.expect(
            "set",
            Command::SetWriteStream { address, lease, stream, holder: gateway, grant: GrantId(0) },
            None,
        );
        let renewed_ms = |test: &mut Test| {
            test.fixture.apply(0);
            let (file, _) = stream::processes(&test.fixture.store).unwrap().remove(0);
            stream::renewed_ms(&test.fixture.store, file).unwrap()
        };
        let opened_ms = renewed_ms(&mut test);
        test.fixture.now_ms += 1000;
        let (blocks, grants) = test.blocks();
        let length = 7 * blocks.len() as u64;
        let sync = test.sync_command(lease, 0, length, Data::Blocks { blocks, grants, shared: None }, false, false);
        test.expect("sync", sync, None);
        assert_eq!(renewed_ms(&mut test) > opened_ms, is_renewed);
    }
}

#[test]
fn write_stream_needs_an_uncommitted_block_of_the_callers_grant() {
    let mut test = Test::new(0);
    let (lease, address) = (open_a(&mut test, OpenMode::Create), test.address.clone());
    let (blocks, grants) = test.blocks();
    let (committed, grant) = (blocks[0].id, grants[0]);
    let sync = test.sync_command(
        lease,
        0,
        7 * blocks.len() as u64,
        Data::Blocks { blocks, grants, shared: None },
        false,
        false,
    );
    test.expect("sync", sync, None);
    let unused = test.blocks().0[0].id;
    for (case, block, holder, grant, error) in [
        ("no block", 0, client(1), GrantId(0), None),
        ("no grant", unused, client(0), GrantId(0), Some(ErrorCode::GrantExpired)),
        ("another process's grant", unused, client(1), grant, Some(ErrorCode::GrantExpired)),
        ("outside the grant", unused + 40, client(0), grant, Some(ErrorCode::InvalidBlock)),
        ("committed", committed, client(0), grant, Some(ErrorCode::InvalidBlock)),
        ("uncommitted", unused, client(0), grant, None),
    ] {
        let stream = StreamRow { block, ..StreamRow::default() };
        test.expect(case, Command::SetWriteStream { address: address.clone(), lease, stream, holder, grant }, error);
    }
}
