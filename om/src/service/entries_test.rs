//! Tests `ListEntries` against `ListStatus` and `LookupKey`, whose results it must repeat.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use ozone_common::id::LOCAL_BITS;
use ozone_common::name::POSIX_ACL;
use ozone_common::{Error, ErrorCode};
use ozone_proto::inode::SNAPSHOTTABLE;
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op, om_response::Op as Reply};
use ozone_proto::scm::v1::scm_request;
use prost::Message;

use super::service_test::{ServiceFixture, address, block, client, setup};
use crate::core::directories::entries::BLOCKS_MAX;
use crate::log::Log;
use crate::tables::{decode, encode, key};

/// Returns an OM with a filesystem bucket of alice. Its files `d/0` to `d/2` have two blocks each, in two containers.
async fn filesystem() -> ServiceFixture {
    let fixture = setup(3, |config| config.os_groups = false);
    let layout = "FILE_SYSTEM_OPTIMIZED".to_owned();
    let create = om::CreateBucket { address: address(), create_volume: true, layout, ..Default::default() };
    fixture.call(Op::CreateBucket(create)).await.unwrap();
    let grants = [fixture.acquire_grant(3).await, fixture.acquire_grant(3).await];
    for index in 0..3 {
        let blocks = vec![block(&grants[0].ranges[0], index, 100), block(&grants[1].ranges[0], index, 23)];
        let (key, grants) = (format!("d/{index}").into(), vec![grants[0].id, grants[1].id]);
        let commit = om::CommitKey { bucket: address(), key, length: 123, blocks, grants, ..Default::default() };
        fixture.call(Op::CommitKey(commit)).await.unwrap();
    }
    fixture
}

async fn run(fixture: &ServiceFixture, user: &str, op: Op) -> Result<Reply, Error> {
    fixture.call_as(client(2, user), fixture.sequence(), user, OmRequest { op: Some(op), ..Default::default() }).await
}

async fn list(fixture: &ServiceFixture, user: &str, path: &str, after: &str) -> Result<om::EntryList, Error> {
    let (path, start_after) = (path.to_owned().into(), after.to_owned().into());
    let request = om::ListEntries { bucket: address(), path, start_after, limit: 0, with_blocks: true, whole: false };
    let Reply::Entries(page) = run(fixture, user, Op::ListEntries(request.clone())).await? else { panic!() };
    let mut expected = om::EntryList { datanodes: Vec::new(), ..page.clone() };
    expected.entries.iter_mut().for_each(|entry| entry.blocks.clear());
    let request = om::ListEntries { with_blocks: false, limit: page.entries.len() as u32, ..request };
    assert_eq!(run(fixture, user, Op::ListEntries(request)).await?, Reply::Entries(expected));
    Ok(page)
}

fn block_counts(page: &om::EntryList) -> Vec<usize> {
    page.entries.iter().map(|entry| entry.blocks.len()).collect()
}

async fn set_mode(fixture: &ServiceFixture, path: &'static str, mode: u32) {
    let set = om::SetAttributes { bucket: address(), path: path.into(), mode: Some(mode), ..Default::default() };
    fixture.call(Op::SetAttributes(set)).await.unwrap();
}

async fn deny_bob(fixture: &ServiceFixture, action: &str, resource: &str) {
    let statement = serde_json::json!({
        "Effect": "Deny", "Principal": {"AWS": "bob"}, "Action": action, "Resource": format!("arn:aws:s3:::{resource}"),
    });
    let document = Some(serde_json::json!({"Version": "2012-10-17", "Statement": [statement]}).to_string().into());
    let put = om::PutSetting { address: address(), kind: om::SettingKind::Policy as i32, document };
    fixture.call(Op::PutSetting(put)).await.unwrap();
}

#[tokio::test]
async fn entries_have_the_metadata_of_list_status() {
    let fixture = filesystem().await;
    fixture.clock.advance(5);
    let (holder, attributes) = ("w".to_owned(), Some(om::Attributes { block_size: 512, ..Default::default() }));
    let meta = Some(om::ObjectMeta { replication: "RATIS/ONE".into(), ..Default::default() });
    let open =
        om::OpenFile { bucket: address(), path: "d/open".into(), holder, attributes, meta, ..Default::default() };
    let set = om::SetAttributes {
        bucket: address(),
        path: "d/1".into(),
        mode: Some(0o640),
        owner: Some("bob".into()),
        group: Some("staff".into()),
        accessed_ms: Some(7),
        extended: [(POSIX_ACL.to_owned(), Bytes::from("user:carol:r--,group::r--"))].into(),
        ..Default::default()
    };
    let allow =
        om::UpdateDirectory { bucket: address(), path: "d".into(), snapshottable: Some(true), ..Default::default() };
    let snapshot = |name: &str| Op::CreateSnapshot(om::CreateSnapshot { bucket: address(), name: name.into() });
    for op in
        [Op::OpenFile(open), Op::SetAttributes(set), Op::UpdateDirectory(allow), snapshot("all"), snapshot("d/one")]
    {
        run(&fixture, "root", op).await.unwrap();
    }
    for path in ["", "d", "d/", ".snapshot", "d/.snapshot", "d/.snapshot/one"] {
        let request = om::ListStatus { bucket: address(), path: path.into(), ..Default::default() };
        let Reply::Keys(expected) = run(&fixture, "root", Op::ListStatus(request)).await.unwrap() else { panic!() };
        let page = list(&fixture, "root", path, "").await.unwrap();
        assert!(!page.entries.is_empty() && page.entries.len() == expected.keys.len(), "{path}");
        for (entry, info) in page.entries.into_iter().zip(expected.keys) {
            assert_eq!(page.replications[entry.replication_index as usize], info.replication, "{path}");
            let attributes = info.attributes.unwrap_or_default();
            let expected = om::DirectoryEntry {
                child_count: info.child_count,
                storage: info.storage.clone(),
                name: info.key.slice(..info.key.len() - usize::from(info.is_directory)),
                is_directory: info.is_directory,
                length: info.length,
                modified_ms: info.modified_ms,
                accessed_ms: attributes.accessed_ms,
                mode: attributes.mode,
                owner: info.owner,
                group: attributes.group,
                replication_index: entry.replication_index,
                block_size: attributes.block_size,
                content: info.content,
                generation: info.generation,
                inode: info.inode,
                lease: info.lease,
                has_acl: attributes.extended.contains_key(POSIX_ACL),
                is_snapshottable: attributes.extended.contains_key(SNAPSHOTTABLE),
                blocks: entry.blocks.clone(),
            };
            assert_eq!(entry, expected, "{path}");
        }
    }
    assert_eq!(block_counts(&list(&fixture, "alice", "d/.snapshot/one", "1").await.unwrap()), [2, 0]);
}

#[tokio::test]
async fn blocks_have_the_locations_of_a_lookup_after_one_request_to_the_scm() {
    let fixture = filesystem().await;
    let container = fixture.get("d/0", false).await.unwrap().blocks[1].block.unwrap().id >> LOCAL_BITS;
    fixture.scm.containers.lock().get_mut(&container).unwrap().2.remove(0);
    let fixture = fixture.restart();
    fixture.scm.down.store(true, Ordering::SeqCst);
    let page = list(&fixture, "alice", "d", "").await.unwrap();
    assert_eq!((block_counts(&page), page.datanodes.len()), (vec![2, 2, 2], 0), "a listing needs no SCM");

    fixture.scm.down.store(false, Ordering::SeqCst);
    fixture.scm.calls.lock().clear();
    let page = list(&fixture, "alice", "d", "").await.unwrap();
    assert_eq!(fixture.scm.count(|op| matches!(op, scm_request::Op::GetContainers(_))), 1);
    assert_eq!((block_counts(&page), page.datanodes.len()), (vec![2, 2, 2], 3));
    for (entry, path) in page.entries.iter().zip(["d/0", "d/1", "d/2"]) {
        for (block, expected) in entry.blocks.iter().zip(fixture.get(path, false).await.unwrap().blocks) {
            let replicas = block.replica_indexes.iter().map(|index| page.datanodes[*index as usize].clone());
            assert_eq!((block.length, replicas.collect()), (expected.block.unwrap().length, expected.replicas));
        }
    }
}

#[tokio::test]
async fn blocks_need_permission_to_read_the_file() {
    let fixture = filesystem().await;
    let bobs =
        async || list(&fixture, "bob", "d", "").await.map(|page| block_counts(&page)).map_err(|error| error.code);
    assert_eq!(bobs().await, Ok(vec![2, 2, 2]));
    set_mode(&fixture, "d/0", 0o600).await;
    deny_bob(&fixture, "s3:GetObject", "photos/d/2").await;
    assert_eq!(bobs().await, Ok(vec![0, 2, 0]));
    assert_eq!(block_counts(&list(&fixture, "alice", "d", "").await.unwrap()), [2, 2, 2]);

    set_mode(&fixture, "d", 0o711).await;
    assert_eq!(bobs().await, Err(ErrorCode::PermissionDenied));
    set_mode(&fixture, "d", 0o755).await;
    deny_bob(&fixture, "s3:ListBucket", "photos").await;
    assert_eq!(bobs().await, Err(ErrorCode::PermissionDenied));
}

#[tokio::test]
async fn page_ends_before_it_exceeds_the_block_limit() {
    let fixture = filesystem().await;
    let store = fixture.om.shared.log.store();
    let resize = |name: u8, count: usize| {
        let mut rows = store.scan_prefix(key::TABLE, &[], std::ops::Bound::Unbounded).unwrap().map(Result::unwrap);
        let (row_key, value) = rows.find(|(row_key, _)| row_key.ends_with(&[name])).unwrap();
        let mut row: key::KeyRow = decode(key::TABLE, value).unwrap();
        (row.content.slices, row.content.length) = (vec![row.content.slices[0]; count], 100 * count as u64);
        let mut batch = ozone_kvstore::Batch::new();
        batch.put(key::TABLE, row_key, encode(&row));
        store.write(&batch).unwrap();
    };
    resize(b'1', BLOCKS_MAX - 2);
    resize(b'2', BLOCKS_MAX + 1);
    for (after, expected, truncated) in [("", vec![2, BLOCKS_MAX - 2], true), ("1", vec![BLOCKS_MAX], false)] {
        let page = list(&fixture, "alice", "d", after).await.unwrap();
        assert_eq!((block_counts(&page), page.truncated), (expected, truncated));
        assert!(page.encoded_len() < 1 << 20);
    }
}
