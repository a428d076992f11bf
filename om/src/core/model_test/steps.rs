//! One step for each command: run it with random arguments, compare the outcome and update the model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ozone_common::env::Rng;
use ozone_common::id::{ContainerId, GrantId};
use ozone_common::limits::PART_LENGTH_MIN;
use ozone_common::name::{KeyName, VolumeName};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::overlay::View;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_response::Op as Reply};

use super::model::{Bucket, Grant, Object, Upload};
use super::{BLOCK_MAX, GRANT_TTL_MS, Test, block_id};
use crate::core::ShardMap;
use crate::core::command::Intent;
use crate::core::command::*;
use crate::core::test_support::{SETTINGS, address, client, name};
use crate::tables::grant::GrantRange;
use crate::tables::upload::UploadId;

impl Test {
    pub(super) fn step(&mut self) {
        self.now_ms += self.rng.below(1000);
        match self.random_below(25) {
            0 => self.create_volume(),
            1 => self.delete_volume(),
            2 | 3 => self.create_bucket(),
            4 => self.delete_bucket(),
            5 | 6 => self.acquire(),
            7 => self.renew_or_record_epoch(),
            8 => self.end_grant(),
            9..=11 => self.commit_blocks(),
            12 | 13 => self.commit_inline(),
            14 => self.delete(),
            15 => self.delete_many(),
            16 => self.initiate(),
            17..=19 => self.commit_part(),
            20 => self.complete(),
            21 => self.abort(),
            22 => self.purge(),
            23 => self.snapshot(),
            _ if self.one_in(10) => self.add_shard(),
            _ => self.secret(),
        }
    }

    fn snapshot(&mut self) {
        let path = self.any_address();
        let name = format!("snap{}", self.random_below(4));
        let by = Caller { user: "o".into(), admin: true, ..Caller::default() };
        let exists = self.model.snapshots.contains_key(&(path.clone(), name.clone()));
        if self.one_in(2) {
            let expected = self.not_found_error(&path).or_else(|| (!exists).then_some(ErrorCode::SnapshotNotFound));
            let outcome = self.run(Command::DeleteSnapshot { address: address(&path), caller: by, name: name.clone() });
            if self.expect("delete snapshot", &outcome, expected) {
                self.model.snapshots.remove(&(path, name));
            }
            return;
        }
        let expected = self.not_found_error(&path).or_else(|| exists.then_some(ErrorCode::SnapshotAlreadyExists));
        let new = name.clone();
        let outcome = self.run(Command::CreateSnapshot { address: address(&path), caller: by, name: new });
        if self.expect("snapshot", &outcome, expected) {
            let keys = self.model.buckets[&path].keys.clone();
            self.model.snapshots.insert((path, name), keys);
        }
    }

    fn add_shard(&mut self) {
        let before = ShardMap::read(&View::new(&self.store, &self.overlay)).unwrap();
        let outcome = self.run(Command::AddShard);
        let Ok(Reply::ShardMap(after)) = outcome else { panic!("{outcome:?}") };
        assert!(after.version > before.version());
    }

    fn create_volume(&mut self) {
        let name = self.any_address().0;
        let expected = self.model.volumes.contains(&name).then_some(ErrorCode::VolumeAlreadyExists);
        let outcome = self.run(Command::CreateVolume {
            volume: VolumeName::new(&*name).unwrap(),
            owner: "o".into(),
            quota: Quota::default(),
            tenant: false,
        });
        if self.expect("create volume", &outcome, expected) {
            self.model.volumes.insert(name);
        }
    }

    fn delete_volume(&mut self) {
        let name = self.any_address().0;
        let expected = if !self.model.volumes.contains(&name) {
            Some(ErrorCode::VolumeNotFound)
        } else {
            self.model.buckets.keys().any(|(volume, _)| *volume == name).then_some(ErrorCode::VolumeNotEmpty)
        };
        let outcome = self.run(Command::DeleteVolume { volume: VolumeName::new(&*name).unwrap() });
        if self.expect("delete volume", &outcome, expected) {
            self.model.volumes.remove(&name);
        }
    }

    fn create_bucket(&mut self) {
        let path = self.any_address();
        let create_volume = self.one_in(2);
        let always_inline = self.one_in(2);
        let expected = match self.not_found_error(&path) {
            Some(ErrorCode::VolumeNotFound) if !create_volume => Some(ErrorCode::VolumeNotFound),
            Some(_) => None,
            None => Some(ErrorCode::BucketAlreadyExists),
        };
        let outcome = self.run(Command::CreateBucket(CreateBucket {
            address: address(&path),
            owner: "o".into(),
            replication: Replication::THREE,
            memory_durability: false,
            inline: if always_inline { InlinePolicy::Always } else { InlinePolicy::Auto },
            layout: Layout::ObjectStore,
            source: None,
            quota: Quota::default(),
            lock: None,
            create_volume,
            members: 1,
            settings: Vec::new(),
            tags: Vec::new(),
            root_mode: None,
        }));
        if self.expect("create bucket", &outcome, expected) {
            self.model.volumes.insert(path.0.clone());
            self.model.buckets.insert(path, Bucket { always_inline, ..Bucket::default() });
        }
    }

    fn delete_bucket(&mut self) {
        let path = self.any_address();
        let has_snapshots = self.model.snapshots.keys().any(|(snapshot_bucket, _)| *snapshot_bucket == path);
        let expected = self
            .not_found_error(&path)
            .or_else(|| has_snapshots.then_some(ErrorCode::ContainsSnapshot))
            .or_else(|| {
                let bucket = &self.model.buckets[&path];
                (!bucket.keys.is_empty() || !bucket.uploads.is_empty()).then_some(ErrorCode::BucketNotEmpty)
            });
        let outcome = self.run(Command::DeleteBucket { address: address(&path) });
        if self.expect("delete bucket", &outcome, expected) {
            self.model.buckets.remove(&path);
        }
    }

    fn acquire(&mut self) {
        let holder = self.random_below(2);
        let container = self.next_container;
        let first = self.random_below(5) as u32;
        let count = 1 + self.random_below(130) as u32;
        self.next_container += 1;
        let outcome = self.run(Command::AcquireGrant(AcquireGrant {
            holder: client(holder),
            replication: Replication::THREE,
            max_block_length: BLOCK_MAX,
            ranges: vec![GrantRange { container, first_local: first, count, epoch: 1, epoch_increase: 0 }],
            ttl_ms: GRANT_TTL_MS,
            min_replicas: 2,
            allowance: u64::MAX,
        }));
        let Ok(Reply::Grant(grant)) = outcome else { panic!("{outcome:?}") };
        assert_eq!((grant.min_replicas, grant.ranges.len()), (2, 1));
        self.model.grant_ids.push(grant.id);
        self.model.granted.extend((0..count).map(|offset| block_id(container, first + offset)));
        let expires_ms = self.now_ms + GRANT_TTL_MS;
        let new = Grant { holder, expires_ms, container, first, count, current_epoch: 1, used: BTreeSet::new() };
        self.model.grants.insert(grant.id, new);
    }

    fn renew_or_record_epoch(&mut self) {
        let Some((id, writer)) = self.any_grant() else { return };
        let is_holder = self.model.grants.get(&id).is_some_and(|grant| grant.holder == writer);
        let expected = (!is_holder).then_some(ErrorCode::GrantExpired);
        if self.one_in(2) {
            let renew = Command::RenewGrant { holder: client(writer), grant: GrantId(id), ttl_ms: GRANT_TTL_MS };
            let outcome = self.run(renew);
            if self.expect("renew", &outcome, expected) {
                self.model.grants.get_mut(&id).unwrap().expires_ms = self.now_ms + GRANT_TTL_MS;
            }
            return;
        }
        let epoch = 1 + self.random_below(4) as u32;
        let container = self.model.grants.get(&id).map_or(1, |grant| grant.container);
        let container = ContainerId::new(container).unwrap();
        let outcome = self.run(Command::RecordEpoch { holder: client(writer), grant: GrantId(id), container, epoch });
        if self.expect("record epoch", &outcome, expected) {
            let grant = self.model.grants.get_mut(&id).unwrap();
            grant.current_epoch = grant.current_epoch.max(epoch);
            let Ok(Reply::FailedWrite(reply)) = outcome else { panic!("{outcome:?}") };
            assert_eq!(reply.epoch, grant.current_epoch);
        }
    }

    fn end_grant(&mut self) {
        if self.one_in(2) {
            let Some((id, writer)) = self.any_grant() else { return };
            let outcome = self.run(Command::ReleaseGrant { holder: client(writer), grant: GrantId(id) });
            self.expect("release", &outcome, None);
            if self.model.grants.get(&id).is_some_and(|grant| grant.holder == writer) {
                self.model.grants.remove(&id);
            }
            return;
        }
        self.now_ms += self.rng.below(GRANT_TTL_MS);
        let grants = self.model.grant_ids.iter().map(|id| GrantId(*id)).collect();
        let outcome = self.run(Command::ExpireGrants { grants });
        self.expect("expire", &outcome, None);
        let now_ms = self.now_ms;
        self.model.grants.retain(|_, grant| grant.expires_ms > now_ms);
    }

    fn commit_blocks(&mut self) {
        let path = self.any_address();
        let key = self.any_key();
        let writer = self.random_below(2);
        let lengths: Vec<u64> = (0..self.random_below(4)).map(|_| 1 + self.rng.below(BLOCK_MAX)).collect();
        let length = lengths.iter().sum();
        let conditions = self.any_conditions();
        let (blocks, grants, block_error) = self.any_blocks(writer, &lengths);
        let length_wrong = !blocks.is_empty() && blocks.iter().map(|block| block.length).sum::<u64>() != length;
        let existing = self.model.buckets.get(&path).and_then(|bucket| bucket.keys.get(&key));
        let earlier_error = self.not_found_error(&path).or_else(|| Self::condition_error(&conditions, existing));
        let expected = earlier_error.or(length_wrong.then_some(ErrorCode::InvalidArgument)).or(block_error);
        let md5 = Bytes::from(vec![self.random_below(2) as u8; 16]);
        let outcome = self.run(Command::CommitKey(CommitKey {
            holder: client(writer),
            address: address(&path),
            bucket: None,
            key: name(&key),
            length,
            data: Data::Blocks { blocks: blocks.clone(), grants, shared: None },
            intent: Intent::put("w", ObjectMetadata { etag_md5: md5.clone(), ..ObjectMetadata::default() }),
            conditions,
            members: 1,
        }));
        if !self.expect("commit", &outcome, expected) {
            self.unmark(&blocks, block_error);
            return;
        }
        let Ok(Reply::KeyCommitted(reply)) = outcome else { panic!("{outcome:?}") };
        let blocks = blocks.iter().map(|block| block.id).collect();
        let object = Object { generation: reply.generation, length, md5, blocks, inline: None, upload: None };
        let old = self.model.buckets.get_mut(&path).unwrap().keys.insert(key, object);
        assert_eq!(reply.replaced, old.is_some());
    }

    fn commit_inline(&mut self) {
        let path = self.any_address();
        let key = self.any_key();
        let bytes = Bytes::from(vec![9; self.random_below(3) * 3000]);
        let conditions = self.any_conditions();
        let members = 1 + self.random_below(2) as u32;
        let existing = self.model.buckets.get(&path).and_then(|bucket| bucket.keys.get(&key));
        let expected =
            self.not_found_error(&path).or_else(|| Self::condition_error(&conditions, existing)).or_else(|| {
                let allowed = if self.model.buckets[&path].always_inline || members >= 2 { 4096 } else { 0 };
                (bytes.len() > allowed).then_some(ErrorCode::TooLarge)
            });
        let md5 = Bytes::from(vec![self.random_below(2) as u8; 16]);
        let length = bytes.len() as u64;
        let outcome = self.run(Command::CommitKey(CommitKey {
            holder: client(0),
            address: address(&path),
            bucket: None,
            key: name(&key),
            length,
            data: Data::Inline(bytes.clone()),
            intent: Intent::put("o", ObjectMetadata { etag_md5: md5.clone(), ..ObjectMetadata::default() }),
            conditions,
            members,
        }));
        if self.expect("commit inline", &outcome, expected) {
            let Ok(Reply::KeyCommitted(reply)) = outcome else { panic!("{outcome:?}") };
            let inline = (!bytes.is_empty()).then_some(bytes);
            let object = Object { generation: reply.generation, length, md5, blocks: Vec::new(), inline, upload: None };
            self.model.buckets.get_mut(&path).unwrap().keys.insert(key, object);
        }
    }

    fn delete(&mut self) {
        let path = self.any_address();
        let key = self.any_key();
        let conditions = self.any_conditions();
        let must_exist = self.one_in(2);
        let existing = self.model.buckets.get(&path).and_then(|bucket| bucket.keys.get(&key));
        let expected = self
            .not_found_error(&path)
            .or_else(|| Self::condition_error(&conditions, existing))
            .or_else(|| (existing.is_none() && must_exist).then_some(ErrorCode::KeyNotFound));
        let command = Command::DeleteKey(DeleteKey {
            address: address(&path),
            key: name(&key),
            version: None,
            conditions,
            must_exist,
            bypass: false,
        });
        let outcome = self.run(command);
        if self.expect("delete", &outcome, expected) {
            self.model.buckets.get_mut(&path).unwrap().keys.remove(&key);
        }
    }

    fn delete_many(&mut self) {
        let path = self.any_address();
        let keys: Vec<Vec<u8>> = (0..self.random_below(5)).map(|_| self.any_key()).collect();
        let mut named: Vec<Result<KeyAndVersion, Error>> = keys.iter().map(|key| Ok((name(key), None))).collect();
        named.push(KeyName::new(Bytes::new()).map(|key| (key, None)));
        let expected = self.not_found_error(&path);
        let outcome = self.run(Command::DeleteKeys { address: address(&path), keys: named, bypass: false });
        if self.expect("delete keys", &outcome, expected) {
            let Ok(Reply::Deleted(reply)) = outcome else { panic!("{outcome:?}") };
            let codes: Vec<u32> = reply.errors.iter().map(|error| error.code).collect();
            let mut expected_codes = vec![0; keys.len()];
            expected_codes.push(ErrorCode::InvalidKeyName as u32);
            assert_eq!(codes, expected_codes);
            let bucket = self.model.buckets.get_mut(&path).unwrap();
            keys.iter().for_each(|key| drop(bucket.keys.remove(key)));
        }
    }

    fn initiate(&mut self) {
        let path = self.any_address();
        let key = self.any_key();
        let expected = self.not_found_error(&path);
        let outcome = self.run(Command::InitiateUpload(InitiateUpload {
            address: address(&path),
            key: name(&key),
            owner: "o".into(),
            metadata: ObjectMetadata::default(),
            random: 5,
        }));
        if self.expect("initiate", &outcome, expected) {
            let Ok(Reply::UploadInitiated(reply)) = outcome else { panic!("{outcome:?}") };
            let id = UploadId::parse(&reply.upload).unwrap();
            self.model.upload_ids.push((path.0.clone(), path.1.clone(), key.clone(), id));
            let upload = Upload { key, parts: BTreeMap::new() };
            self.model.buckets.get_mut(&path).unwrap().uploads.insert(id, upload);
        }
    }

    fn commit_part(&mut self) {
        let Some((path, key, id)) = self.any_upload() else { return };
        let writer = self.random_below(2);
        let part = 1 + self.random_below(4) as u16;
        let length = if self.one_in(6) { 10 } else { PART_LENGTH_MIN };
        let (blocks, grants, block_error) = self.any_blocks(writer, &[length]);
        let exists = self.model.buckets.get(&path).is_some_and(|bucket| bucket.uploads.contains_key(&id));
        let earlier_error = self.not_found_error(&path).or_else(|| (!exists).then_some(ErrorCode::UploadNotFound));
        let md5 = Bytes::from(vec![self.random_below(2) as u8; 16]);
        let outcome = self.run(Command::CommitPart(CommitPart {
            shared: None,
            holder: client(writer),
            address: address(&path),
            key: name(&key),
            upload: id,
            part,
            length,
            md5: md5.clone(),
            checksum: None,
            salt: Bytes::new(),
            overhead: 0,
            blocks: blocks.clone(),
            grants,
        }));
        if !self.expect("commit part", &outcome, earlier_error.or(block_error)) {
            self.unmark(&blocks, block_error);
            return;
        }
        let blocks = blocks.iter().map(|block| block.id).collect();
        let upload = self.model.buckets.get_mut(&path).unwrap().uploads.get_mut(&id).unwrap();
        upload.parts.insert(part, (length, md5, blocks));
    }

    fn complete(&mut self) {
        let Some((path, key, id)) = self.any_upload() else { return };
        let conditions = self.any_conditions();
        let bucket = self.model.buckets.get(&path);
        let upload = bucket.and_then(|bucket| bucket.uploads.get(&id)).cloned();
        let existing = bucket.and_then(|bucket| bucket.keys.get(&key)).cloned();
        let mut parts: Vec<om::CompletedPart> = upload
            .iter()
            .flat_map(|upload| &upload.parts)
            .filter(|_| !self.one_in(5))
            .map(|(part, (_, md5, _))| om::CompletedPart { part: u32::from(*part), md5: md5.clone(), checksum: None })
            .collect();
        let completed =
            existing.as_ref().and_then(|object| object.upload.clone()).filter(|(completed, _)| *completed == id);
        for (part, md5) in (1..).zip(completed.iter().flat_map(|(_, md5s)| md5s)) {
            parts.push(om::CompletedPart { part, md5: md5.clone(), checksum: None });
        }
        let chosen: Vec<u16> = parts.iter().map(|part| part.part as u16).collect();
        let mut part_error = None;
        match self.random_below(10) {
            0 if parts.len() > 1 => {
                parts.swap(0, 1);
                part_error = Some(ErrorCode::InvalidPartOrder);
            }
            1 if !parts.is_empty() => {
                parts[0].md5 = vec![7; 16].into();
                part_error = Some(ErrorCode::InvalidPart);
            }
            2 => {
                parts.push(om::CompletedPart { part: 9, md5: Bytes::new(), checksum: None });
                part_error = Some(ErrorCode::InvalidPart);
            }
            _ => {}
        }
        let empty = parts.is_empty();
        let repeated = completed.is_some_and(|(_, md5s)| parts.iter().map(|part| &part.md5).eq(&md5s));
        let expected = self.not_found_error(&path).or_else(|| match &upload {
            None if repeated => None,
            None => Some(ErrorCode::UploadNotFound),
            Some(upload) => Self::condition_error(&conditions, existing.as_ref())
                .or(empty.then_some(ErrorCode::InvalidArgument))
                .or(part_error)
                .or_else(|| {
                    let before_last = &chosen[..chosen.len().saturating_sub(1)];
                    let small = before_last.iter().any(|part| upload.parts[part].0 < PART_LENGTH_MIN);
                    small.then_some(ErrorCode::EntityTooSmall)
                }),
        });
        let outcome = self.run(Command::CompleteUpload(CompleteUpload {
            address: address(&path),
            key: name(&key),
            upload: id,
            parts,
            checksum: None,
            expected_length: 0,
            conditions,
        }));
        if !self.expect("complete", &outcome, expected) {
            return;
        }
        let Ok(Reply::KeyCommitted(reply)) = outcome else { panic!("{outcome:?}") };
        let Some(upload) = upload else {
            assert_eq!(reply.generation, existing.unwrap().generation, "a retry returns the same generation");
            return;
        };
        let bucket = self.model.buckets.get_mut(&path).unwrap();
        bucket.uploads.remove(&id);
        let parts: Vec<_> = chosen.iter().map(|part| &upload.parts[part]).collect();
        let object = Object {
            generation: reply.generation,
            length: parts.iter().map(|part| part.0).sum(),
            md5: crate::core::multipart::checksum::etag(parts.iter().map(|part| &part.1)).unwrap(),
            blocks: parts.iter().flat_map(|part| part.2.clone()).collect(),
            inline: None,
            upload: Some((id, parts.iter().map(|part| part.1.clone()).collect())),
        };
        bucket.keys.insert(upload.key, object);
    }

    fn abort(&mut self) {
        let Some((path, key, id)) = self.any_upload() else { return };
        let exists = self.model.buckets.get(&path).is_some_and(|bucket| bucket.uploads.contains_key(&id));
        let expected = self.not_found_error(&path).or_else(|| (!exists).then_some(ErrorCode::UploadNotFound));
        let outcome = self.run(Command::AbortUpload { address: address(&path), key: name(&key), upload: id });
        if self.expect("abort", &outcome, expected) {
            self.model.buckets.get_mut(&path).unwrap().uploads.remove(&id);
        }
    }

    /// Does the work of the background tasks: reclaims some snapshot rows and parts, and purges the blocks that are
    /// due.
    pub(super) fn purge(&mut self) {
        let limit = 1 + self.random_below(3);
        let count_parts = |test: &Self| {
            let view = View::new(&test.store, &test.overlay);
            view.scan_prefix(crate::tables::part::TABLE, &[], std::ops::Bound::Unbounded).unwrap().count()
        };
        let before = count_parts(self);
        self.run(Command::ReclaimSnapshot { limit }).unwrap();
        let outcome = self.run(Command::ReclaimParts { limit });
        self.expect("reclaim", &outcome, None);
        assert!(before - count_parts(self) <= limit, "one step reclaimed more parts than its limit");
        self.now_ms += self.rng.below(2 * SETTINGS.read_token_ttl_ms);
        self.apply(0);
        let plan = crate::background::key_purge::plan(&self.store, self.now_ms).unwrap();
        if plan.through == 0 {
            return;
        }
        for container in &plan.containers {
            for range in &container.ranges {
                for offset in 0..range.count {
                    let block = block_id(container.container, range.first + offset);
                    assert!(self.model.purged.insert(block), "{block:#x} was purged twice");
                }
            }
        }
        let outcome = self.run(Command::Purged { from: plan.from, through: plan.through });
        self.expect("purged", &outcome, None);
    }

    fn secret(&mut self) {
        let user = format!("user{}", self.random_below(2));
        let existing = self.model.secrets.get(&user).cloned();
        if self.one_in(3) {
            let outcome = self.run(Command::RevokeSecret { user: user.clone(), access_key: String::new() });
            if self.expect("revoke", &outcome, existing.is_none().then_some(ErrorCode::SecretNotFound)) {
                self.model.secrets.remove(&user);
            }
            return;
        }
        let create = self.one_in(2);
        let new_secret = format!("{:016x}", self.rng.next_u64());
        let expected = (existing.is_none() && !create).then_some(ErrorCode::SecretNotFound);
        let outcome =
            self.run(Command::GetSecret { user: user.clone(), create, new_secret: new_secret.as_str().into() });
        if self.expect("secret", &outcome, expected) {
            let Ok(Reply::Secret(reply)) = outcome else { panic!("{outcome:?}") };
            assert_eq!(reply.created, existing.is_none());
            assert_eq!(reply.secret_key, existing.unwrap_or_else(|| new_secret.clone()));
            self.model.secrets.insert(user, reply.secret_key);
        }
    }
}
