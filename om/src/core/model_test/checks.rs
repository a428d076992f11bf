//! Comparisons of outcomes and stored rows with the model, and the final check that no block leaks.

use std::collections::BTreeSet;

use ozone_common::ErrorCode;
use ozone_common::id::{BlockId, BucketId, GrantId};
use ozone_kvstore::Read;
use ozone_proto::om::v1 as om;

use super::{GRANT_TTL_MS, Test};
use crate::core::command::{Caller, Command};
use crate::core::test_support::{Outcome, SETTINGS, address, delete, name};
use crate::core::{find_bucket, invariants, list, read};
use crate::tables::upload::UploadId;
use crate::tables::{deleted, past, snapshot};

impl Test {
    /// Asserts that a command had the expected outcome, and returns whether it succeeded.
    pub(super) fn expect(&self, command: &str, outcome: &Outcome, expected_error: Option<ErrorCode>) -> bool {
        *self.outcome_counts.borrow_mut().entry((command.to_owned(), expected_error.is_none())).or_default() += 1;
        match expected_error {
            None => assert!(outcome.is_ok(), "{command}: {outcome:?}"),
            Some(code) => assert_eq!(outcome.as_ref().err(), Some(&code), "{command}"),
        }
        expected_error.is_none()
    }

    /// Compares the stored contents with the model, and checks all invariants.
    pub(super) fn check(&mut self) {
        self.apply(0);
        assert!(self.overlay.is_empty());
        assert_eq!(invariants::check(&self.store).unwrap(), Vec::<String>::new());
        let lost = invariants::check_no_leaked_blocks(&self.store, &self.model.granted, &self.model.purged).unwrap();
        assert_eq!(lost, Vec::<String>::new());
        for (path, bucket) in &self.model.buckets {
            let bucket_address = address(path);
            let info = read::info_bucket(&self.store, &bucket_address, 4096, 1).unwrap();
            let shard = BucketId(find_bucket(&self.store, &bucket_address).unwrap().id).shard();
            *self.outcome_counts.borrow_mut().entry((format!("keys in shard {shard}"), true)).or_default() +=
                info.key_count as u32;
            assert_eq!(info.key_count, bucket.keys.len() as u64);
            assert_eq!(info.used_bytes, bucket.keys.values().map(|object| object.length).sum::<u64>());
            let listed = list::keys(&self.view(), &bucket_address, &om::ListKeys::default()).unwrap();
            let names: Vec<&[u8]> = listed.keys.iter().map(|info| info.key.as_ref()).collect();
            assert_eq!(names, bucket.keys.keys().map(Vec::as_slice).collect::<Vec<_>>());
            for (key, object) in &bucket.keys {
                let found = read::find_key(&self.view(), &bucket_address, &name(key), Default::default()).unwrap();
                let found = read::describe_key(&self.store, &name(key), &found, true).unwrap();
                assert_eq!((found.info.length, found.info.generation), (object.length, object.generation));
                assert_eq!(found.info.meta.unwrap().etag_md5, object.md5);
                assert_eq!(found.inline, object.inline);
                let blocks: Vec<u64> = found.blocks.iter().map(|(id, ..)| id.get()).collect();
                assert_eq!(blocks, object.blocks);
                assert!(blocks.iter().all(|block| BlockId::new(*block).is_some()));
            }
            for ((_, snapshot), keys) in self
                .model
                .snapshots
                .iter()
                .filter(|((snapshot_bucket, _), _)| address(snapshot_bucket) == bucket_address)
            {
                let dir = format!(".snapshot/{snapshot}/").into_bytes();
                let request = om::ListKeys { prefix: dir.clone().into(), ..Default::default() };
                let listed = list::keys(&self.view(), &bucket_address, &request).unwrap();
                let names: Vec<&[u8]> = listed.keys.iter().map(|info| &info.key[dir.len()..]).collect();
                assert_eq!(names, keys.keys().map(Vec::as_slice).collect::<Vec<_>>(), "{snapshot}");
                for (key, object) in keys {
                    let path = name(&[&dir[..], key].concat());
                    let found = read::find_key(
                        &self.view(),
                        &bucket_address,
                        &path,
                        read::KeySelector { content: object.generation, ..Default::default() },
                    )
                    .unwrap();
                    let found = read::describe_key(&self.store, &path, &found, true).unwrap();
                    let blocks: Vec<u64> = found.blocks.iter().map(|(id, ..)| id.get()).collect();
                    assert_eq!(
                        (found.info.length, blocks, found.inline),
                        (object.length, object.blocks.clone(), object.inline.clone())
                    );
                }
            }
            let listed = list::uploads(&self.view(), &bucket_address, &om::ListUploads::default(), None).unwrap();
            let ids: BTreeSet<String> = listed.uploads.into_iter().map(|upload| upload.upload).collect();
            assert_eq!(ids, bucket.uploads.keys().map(UploadId::to_string).collect());
        }
    }

    /// Deletes everything, and checks that no block or row is left behind.
    pub(super) fn drain(&mut self) {
        for (path, snapshot) in std::mem::take(&mut self.model.snapshots).into_keys() {
            let by = Caller { user: "o".into(), admin: true, ..Caller::default() };
            self.run(Command::DeleteSnapshot { address: address(&path), caller: by, name: snapshot }).unwrap();
        }
        for (path, bucket) in std::mem::take(&mut self.model.buckets) {
            for (key, _) in bucket.keys {
                self.run(delete(address(&path), &key)).unwrap();
            }
            for (id, upload) in bucket.uploads {
                self.run(Command::AbortUpload { address: address(&path), key: name(&upload.key), upload: id }).unwrap();
            }
            self.run(Command::DeleteBucket { address: address(&path) }).unwrap();
        }
        self.now_ms += 2 * GRANT_TTL_MS;
        let grants = self.model.grant_ids.iter().map(|id| GrantId(*id)).collect();
        self.run(Command::ExpireGrants { grants }).unwrap();
        self.model.grants.clear();
        for _ in 0..1000 {
            self.now_ms += SETTINGS.read_token_ttl_ms;
            self.purge();
        }
        self.check();
        assert_eq!(self.model.purged, self.model.granted);
        for table in [
            past::TABLE,
            snapshot::CHANGES,
            snapshot::RETAINED,
            snapshot::DELETED,
            deleted::TABLE,
            deleted::PARTS,
            crate::tables::part::TABLE,
            crate::tables::part::RUNS,
            crate::tables::value::TABLE,
        ] {
            let remaining = self.store.scan_prefix(table, &[], std::ops::Bound::Unbounded).unwrap().count();
            assert_eq!(remaining, 0, "{table:?}");
        }
    }
}
