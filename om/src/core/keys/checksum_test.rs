//! Checks the checksums of objects that `files::file_test` does not model: encrypted files, parts and old rows.

use bytes::Bytes;
use ozone_common::checksum::crc32c;
use ozone_common::limits::PART_LENGTH_MIN;
use ozone_common::replication::Replication;
use ozone_encryption::stored_length;
use ozone_kvstore::{Batch, Store};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1 as om;

use crate::core::command::*;
use crate::core::directories::stat;
use crate::core::metered_bucket::MeteredBucket;
use crate::core::queries::{list, read};
use crate::core::test_support::{client, name, put, seeds};
use crate::tables::key::{self, Content, EncryptionRow, MetaRow, SegmentRow};
use crate::tables::{encode, part};

fn reported(test: &MeteredBucket, want_checksum: bool) -> Option<u32> {
    let found = test.lookup("k", &om::LookupKey { only_range: true, want_checksum, ..Default::default() });
    found.info.meta.unwrap().checksum.map(|checksum| checksum.to_crc32c().unwrap())
}

/// Returns a block that contains `bytes`, as the data of a commit.
fn stored(test: &mut MeteredBucket, bytes: &[u8]) -> (Vec<Block>, Vec<ozone_common::id::GrantId>) {
    let (block, grant) = test.block(bytes.len() as u64);
    (vec![Block { crc32c: crc32c(bytes), ..block }], vec![grant])
}

fn append(test: &mut MeteredBucket, bytes: &[u8]) {
    let (blocks, grants) = stored(test, bytes);
    let (length, data) = (bytes.len() as u64, Data::Blocks { blocks, grants, shared: None });
    let empty = put(test.address.clone(), b"k", "o", "");
    test.run(Command::CommitKey(CommitKey { intent: Intent::Append { checksum: None }, length, data, ..empty }));
}

/// Changes the row of `k` into one that an earlier release would have written.
fn make_old(test: &mut MeteredBucket, change: fn(&mut Content)) {
    let store = &test.fixture.store;
    let id = ozone_common::id::BucketId(crate::core::find_bucket(store, &test.address).unwrap().id);
    let mut row = key::get(store, id, b"k").unwrap().unwrap();
    change(&mut row.content);
    let mut batch = Batch::default();
    batch.put(key::TABLE, key::key(id, b"k"), encode(&row));
    store.write(&batch).unwrap();
}

#[test]
fn an_encrypted_file_has_the_checksum_of_its_plaintext_or_none() {
    let mut outcomes = [0, 0];
    for seed in seeds(10) {
        let mut test = MeteredBucket::new(Layout::ObjectStore);
        let random = crate::core::test_support::CoreFixture::new(seed);
        let meta = Some(MetaRow { encryption: Some(EncryptionRow::default()), ..MetaRow::default() });
        let (address, metadata) = (test.address.clone(), ObjectMetadata { meta, ..ObjectMetadata::default() });
        let (path, holder, mode) = (name(b"k"), "writer".to_owned(), OpenMode::Create);
        test.run(Command::OpenFile(OpenFile {
            address,
            path,
            holder,
            mode,
            metadata,
            require_parent: false,
            call_id: 0,
        }));
        let lease = test.fixture.sequence;
        let (mut segments, mut is_known) = (Vec::<Vec<u8>>::new(), true);
        for _ in 0..40 {
            let replace_content = segments.is_empty() || random.one_in(8);
            if replace_content {
                (segments, is_known) = (Vec::new(), true);
            }
            let replaced_blocks = random.random_below(3).min(segments.len());
            // A merge need not add anything.
            let count = random.random_below(3) + usize::from(replaced_blocks == 0);
            let new: Vec<u8> = (0..count).map(|_| random.random_below(256) as u8).collect();
            let honest = AddedBytes { length: count as u64, crc32c: crc32c(&new) };
            // An earlier release states nothing, and a repeated merge describes bytes that the file already has.
            let added = [None, Some(AddedBytes { length: 9, crc32c: 9 })].get(random.random_below(20)).copied();
            is_known &= added.is_none() || new.is_empty();
            let segment = [segments.split_off(segments.len() - replaced_blocks).concat(), new].concat();
            let length = stored_length(segment.len() as u64);
            let (blocks, grants) = stored(&mut test, &vec![0; length as usize]);
            test.run(Command::SyncFile(SyncFile {
                holder: client(0),
                address: test.address.clone(),
                lease,
                offset: segments.concat().len() as u64,
                length,
                segments: vec![SegmentRow { length: segment.len() as u64, salt: vec![1; 16].into() }],
                added: added.unwrap_or(Some(honest)),
                data: Data::Blocks { blocks, grants, shared: None },
                close: false,
                replace_content,
                replaced_blocks,
                epoch: 0,
                concat_id: 0,
                sets_time: None,
                crc_format: None,
                members: 1,
            }));
            segments.push(segment);
            assert_eq!(reported(&test, true), is_known.then(|| crc32c(&segments.concat())), "seed {seed}");
            outcomes[usize::from(is_known)] += 1;
        }
    }
    assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}

#[test]
fn only_an_old_row_makes_a_lookup_read_its_parts() {
    let mut test = MeteredBucket::new(Layout::ObjectStore);
    test.put("k");
    let bytes: Vec<u8> = (0..=100).collect();
    bytes[..100].chunks(1).for_each(|byte| append(&mut test, byte));
    let expected = Some(crc32c(&bytes[..100]));
    let measure = |test: &MeteredBucket, want_checksum| {
        test.meter.take();
        (reported(test, want_checksum), test.meter.take().rows)
    };
    let (_, rows) = measure(&test, false);
    assert_eq!([false, true].map(|wanted| measure(&test, wanted)), [(expected, rows); 2]);

    make_old(&mut test, |content| content.checksum = None);
    assert_eq!((measure(&test, false), reported(&test, true)), ((None, rows), expected));
    let whole = test.lookup("k", &om::LookupKey { want_data: true, only_range: true, ..Default::default() });
    assert_eq!(whole.info.meta.unwrap().checksum, expected.map(om::Checksum::from_crc32c));
    test.read(|view, address| {
        let found = read::find_key(view, address, &name(b"k"), Default::default()).unwrap();
        let request = om::LookupKey { want_checksum: true, ..Default::default() };
        let parts_max = test.count(part::TABLE) - 1;
        assert!(read::describe_range(view, &name(b"k"), &found, &request, parts_max).unwrap().is_none());
    });

    append(&mut test, &bytes[100..]);
    assert_eq!(measure(&test, true), (Some(crc32c(&bytes)), rows));

    test.run(Command::CommitKey(put(test.address.clone(), b"k", "o", "inline")));
    make_old(&mut test, |content| content.inline_crc32c = None);
    assert_eq!(reported(&test, true), Some(crc32c(b"inline")));
}

#[test]
fn an_upload_without_a_checksum_gets_a_crc32c_unless_it_is_encrypted() {
    let mut test = MeteredBucket::new(Layout::ObjectStore);
    let upload = test.initiate("k", false);
    let parts = [vec![1; PART_LENGTH_MIN as usize], b"the end".to_vec()];
    for (part, bytes) in (1..).zip(&parts) {
        let (blocks, grants) = stored(&mut test, bytes);
        test.run(Command::CommitPart(CommitPart {
            shared: None,
            holder: client(0),
            address: test.address.clone(),
            key: name(b"k"),
            upload: upload.id,
            part,
            length: bytes.len() as u64,
            md5: vec![0; 16].into(),
            checksum: None,
            salt: Bytes::new(),
            overhead: 0,
            blocks,
            grants,
        }));
    }
    test.complete(&upload, 1..=2).unwrap();
    assert_eq!(reported(&test, false), Some(crc32c(&parts.concat())));

    let upload = test.initiate("k", true);
    test.upload_part(&upload, 1, 7);
    test.complete(&upload, [1]).unwrap();
    assert_eq!(reported(&test, true), None);
}

#[test]
fn the_checksum_follows_a_users_rewrite_and_only_readers_see_it() {
    let mut test = MeteredBucket::new(Layout::ObjectStore);
    test.put("k");
    append(&mut test, b"1234");
    let (blocks, grants) = stored(&mut test, b"4321");
    let generation = test.lookup("k", &Default::default()).info.generation;
    let (holder, address, replication) = (client(0), test.address.clone(), Replication::THREE);
    test.run(Command::RewriteKey(RewriteKey {
        holder,
        address,
        key: name(b"k"),
        generation,
        replication,
        blocks,
        grants,
    }));
    assert_eq!(reported(&test, false), Some(crc32c(b"4321")));

    test.read(|view, address| {
        assert_eq!(stat::status(view, address, Some(&name(b"k"))).unwrap().meta.unwrap().checksum, None);
        let kind = om::Checksum { algorithm: om::Checksum::CRC32C, ..Default::default() };
        for (brief, expected) in [(false, None), (true, Some(kind))] {
            let page = list::keys(view, address, &om::ListKeys { brief, limit: 1, ..Default::default() }).unwrap();
            assert_eq!(page.keys[0].meta.as_ref().unwrap().checksum, expected);
        }
    });
}
