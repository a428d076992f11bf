//! An in-memory fake of the cluster, which is the reference model for tests of operations. It implements the OM's
//! semantics as simply as possible, and returns the same results as [`ozone_client::Client`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ozone_client::CallContext;
use ozone_client::proto::common::v1 as common;
use ozone_client::proto::om::v1 as om;
use ozone_client::upload::Cluster;
use ozone_common::limits::{LIST_LIMIT_MAX, PART_LENGTH_MIN};
use ozone_common::{Error, ErrorCode};
use ozone_md5::md5;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::backend::Backend;
use super::fake_streams::{FakeReader, FakeWriter};
use crate::body::{Algorithm, Hasher};

#[derive(Clone, Default)]
pub(crate) struct FakeBackend {
    pub state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(crate) struct State {
    pub buckets: BTreeMap<String, Bucket>,
    /// Blocks that are written but not yet committed, with their replication.
    pub blocks: HashMap<u64, (String, Bytes)>,
    /// The origin of each key commit, in order.
    pub origins: Vec<om::KeyOrigin>,
    /// Whether the latest commit continued an inline value.
    pub extends_inline: bool,
    /// The version ID that each key commit requested, in order.
    pub assigned_versions: Vec<String>,
    data: HashMap<u64, Bytes>,
    sequence: u64,
    pub now_ms: u64,
    /// The maximum size of an inline value in buckets that are created from now on.
    pub inline_max: u32,
    /// If set, readers fail after this many bytes.
    pub fail_read_at: Option<u64>,
    /// If set, writers do not finish until this token is cancelled.
    pub write_gate: Option<CancellationToken>,
    /// If set, the next commit fails with this error.
    pub fail_commit: Option<Error>,
    /// Whether lookups offer a block to share. The commit that names it must be made to fail.
    pub is_shareable: bool,
    /// If set, every `Authorize` fails with this error.
    pub fail_authorize: Option<Error>,
    /// The reports of access logs, in order.
    pub log_reports: Vec<om::ReportAccessLog>,
    /// The operation of the last `Authorize`.
    pub last_authorized: Option<om::authorize::Op>,
    /// If set, another client creates an empty object at the same key just before the next commit.
    pub race_next_commit: bool,
    /// The number of calls so far, by method name.
    pub calls: BTreeMap<&'static str, u32>,
    /// The longest time that any call had left until its deadline.
    pub longest_timeout: Duration,
    /// The owner of each link's source bucket, by the link's name.
    pub link_owners: BTreeMap<String, String>,
    /// If set, native ACLs are enabled and give these users full access.
    pub native_acl_users: Option<Vec<&'static str>>,
    /// Whether native ACLs allow nobody to read a key.
    pub native_acls_refuse_reads: bool,
}

pub(crate) struct Bucket {
    pub info: om::BucketInfo,
    pub keys: BTreeMap<Bytes, om::KeyInfo>,
    pub uploads: BTreeMap<(Bytes, String), Upload>,
    settings: BTreeMap<i32, Bytes>,
    /// The generation that each completed upload created, by upload ID.
    completed: BTreeMap<String, u64>,
}

pub(crate) struct Upload {
    meta: om::ObjectMeta,
    owner: String,
    initiated_ms: u64,
    pub parts: BTreeMap<u32, (om::PartInfo, Bytes)>,
}

fn key_not_found() -> Error {
    Error::new(ErrorCode::KeyNotFound, "no such key")
}

/// Rejects every version except `null`, because the fake does not implement versioning.
fn require_null(version: &str) -> Result<(), Error> {
    match version {
        "" | "null" => Ok(()),
        _ => Err(Error::new(ErrorCode::VersionNotFound, "no such version")),
    }
}

/// Returns a bucket's key in [`State::buckets`]. A tenant's bucket is prefixed with its volume.
fn bucket_map_key(address: Option<om::BucketAddress>) -> String {
    let om::BucketAddress { volume, bucket } = address.unwrap_or_default();
    if volume == "s3v" { bucket } else { format!("{volume}/{bucket}") }
}

fn upload_not_found() -> Error {
    Error::new(ErrorCode::UploadNotFound, "no such upload")
}

impl State {
    /// Records a call, and checks its deadline and authorization.
    fn check_call(&mut self, ctx: &CallContext, name: &'static str) -> Result<(), Error> {
        let remaining = ctx.deadline.saturating_duration_since(tokio::time::Instant::now());
        assert!(!remaining.is_zero(), "{name} was called after its deadline; a slow body must not use up the timeout");
        self.longest_timeout = self.longest_timeout.max(remaining);
        *self.calls.entry(name).or_default() += 1;
        let user = ctx.user.as_deref();
        match (name, &self.native_acl_users) {
            ("lookup_bucket", _) => Ok(()),
            _ if ctx.is_judged => Ok(()),
            // The S3 rules do not control which users may create and list buckets.
            ("create_bucket" | "list_buckets", _) if user.is_some_and(|user| !user.is_empty()) => Ok(()),
            ("lookup_key", _) if self.native_acls_refuse_reads => {
                Err(Error::new(ErrorCode::PermissionDenied, "no READ"))
            }
            (_, Some(users)) if user.is_some_and(|user| users.contains(&user)) => Ok(()),
            (_, Some(_)) => Err(Error::new(ErrorCode::PermissionDenied, "denied by native ACLs")),
            (_, None) => panic!("{name} was called for {user:?} without authorization"),
        }
    }

    pub fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn bucket(&mut self, address: Option<om::BucketAddress>) -> Result<&mut Bucket, Error> {
        self.buckets
            .get_mut(&bucket_map_key(address))
            .ok_or_else(|| Error::new(ErrorCode::BucketNotFound, "no such bucket"))
    }

    fn take_blocks(&mut self, blocks: &[common::Block], replication: &str) -> Bytes {
        let mut bytes = BytesMut::new();
        for block in blocks {
            let (written_for, data) = self.blocks.remove(&block.id).expect("a block should be committed only once");
            assert_eq!(written_for, replication, "a block's replication should match its key's");
            bytes.extend_from_slice(&data);
        }
        bytes.freeze()
    }
}

impl FakeBackend {
    /// Returns the raw stored bytes of all parts and objects.
    pub fn stored(&self) -> Vec<Bytes> {
        let state = self.state.lock();
        let parts = state.buckets.values().flat_map(|bucket| bucket.uploads.values()).flat_map(|upload| &upload.parts);
        parts.map(|(_, (_, bytes))| bytes.clone()).chain(state.data.values().cloned()).collect()
    }

    /// Returns the raw stored bytes of a part.
    pub fn part(&self, bucket: &str, key: &'static str, upload: &str, part: u32) -> Bytes {
        let state = self.state.lock();
        state.buckets[bucket].uploads[&(key.into(), upload.to_owned())].parts[&part].1.clone()
    }

    /// Modifies the raw stored bytes of a key.
    pub fn modify_data(&self, bucket: &str, key: &str, modify_data: impl FnOnce(&mut [u8])) {
        let mut state = self.state.lock();
        let generation = state.buckets[bucket].keys[key.as_bytes()].content;
        let mut bytes = state.data[&generation].to_vec();
        modify_data(&mut bytes);
        state.data.insert(generation, bytes.into());
    }
}

fn check_conditions(conditions: Option<&om::Conditions>, existing: Option<&om::KeyInfo>) -> Result<(), Error> {
    let Some(conditions) = conditions else { return Ok(()) };
    let by_tag = !conditions.if_match_md5.is_empty();
    let Some(key) = existing else {
        let must_exist = conditions.if_present || by_tag || conditions.if_generation != 0;
        return if must_exist { Err(key_not_found()) } else { Ok(()) };
    };
    let meta = key.meta.clone().unwrap_or_default();
    if conditions.if_absent {
        return Err(Error::new(ErrorCode::KeyAlreadyExists, "the key already exists"));
    }
    if by_tag && (meta.etag_md5 != conditions.if_match_md5 || meta.etag_parts != conditions.if_match_parts) {
        return Err(Error::new(ErrorCode::PreconditionFailed, "the ETag does not match"));
    }
    let unless = !conditions.unless_md5.is_empty() && meta.etag_md5 == conditions.unless_md5;
    if unless && meta.etag_parts == conditions.unless_parts {
        return Err(Error::new(ErrorCode::PreconditionFailed, "the ETag matches If-None-Match"));
    }
    if conditions.if_generation != 0 && conditions.if_generation != key.generation {
        return Err(Error::new(ErrorCode::KeyChanged, "the generation has changed"));
    }
    Ok(())
}

/// Returns the owner of a new object.
fn owner_of(meta: Option<&om::ObjectMeta>, writer: &str, bucket: &om::BucketInfo) -> String {
    let is_bucket_owners = writer.is_empty() || meta.is_some_and(|meta| meta.is_bucket_owners);
    if is_bucket_owners { bucket.owner.clone() } else { writer.to_owned() }
}

fn page_limit(limit: u32) -> usize {
    if limit == 0 { LIST_LIMIT_MAX as usize } else { limit.min(LIST_LIMIT_MAX) as usize }
}

/// Returns an object's replication, which defaults to its bucket's.
fn replication_of(meta: Option<&om::ObjectMeta>, bucket: &om::BucketInfo) -> String {
    let requested = meta.map(|meta| &meta.replication).filter(|requested| !requested.is_empty());
    requested.unwrap_or(&bucket.replication).clone()
}

/// Returns the common prefix under which a listing groups `name`, if any.
pub(crate) fn common_prefix(name: &[u8], prefix: &[u8], delimiter: &[u8]) -> Option<Bytes> {
    let rest = name.strip_prefix(prefix).filter(|_| !delimiter.is_empty())?;
    let offset = rest.windows(delimiter.len()).position(|window| window == delimiter)?;
    Some(Bytes::copy_from_slice(&name[..prefix.len() + offset + delimiter.len()]))
}

impl Cluster for FakeBackend {
    async fn authorize(&self, ctx: &CallContext, op: om::authorize::Op) -> Result<(), Error> {
        let mut state = self.state.lock();
        state.last_authorized = Some(op);
        state.fail_authorize.clone().map_or(Ok(()), Err)?;
        state.check_call(ctx, "authorize")
    }

    fn release_blocks(&self) {}
}

impl Backend for FakeBackend {
    type Writer = FakeWriter;
    type Reader = FakeReader;

    async fn create_bucket(&self, ctx: &CallContext, request: om::CreateBucket) -> Result<om::BucketInfo, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "create_bucket")?;
        let name = bucket_map_key(request.address.clone());
        if state.buckets.contains_key(&name) {
            return Err(Error::new(ErrorCode::BucketAlreadyExists, "the bucket exists"));
        }
        let info = om::BucketInfo {
            id: state.next_sequence(),
            owner: ctx.user.as_deref().unwrap_or_default().to_owned(),
            replication: "RATIS/THREE".into(),
            durability: 1,
            created_ms: state.now_ms,
            inline_max: state.inline_max,
            address: request.address,
            versioning: i32::from(request.lock.is_some()),
            lock: request.lock,
            tags: request.tags,
            settings: if request.settings.is_empty() { 0 } else { state.next_sequence() },
            ..Default::default()
        };
        let settings = request.settings.into_iter().map(|set| (set.kind, set.document.unwrap_or_default())).collect();
        let (keys, uploads, completed) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let bucket = Bucket { info: info.clone(), keys, uploads, settings, completed };
        state.buckets.insert(name, bucket);
        Ok(info)
    }

    async fn info_bucket(&self, ctx: &CallContext, request: om::InfoBucket) -> Result<om::BucketInfo, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "info_bucket")?;
        state.bucket(request.address).map(|bucket| bucket.info.clone())
    }

    async fn lookup_bucket(&self, ctx: &CallContext, request: om::LookupBucket) -> Result<om::BucketFound, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "lookup_bucket")?;
        let has_lists = state.native_acl_users.is_some();
        let link_owner = request.address.as_ref().and_then(|address| state.link_owners.get(&address.bucket)).cloned();
        let bucket = state.bucket(request.address)?;
        let is_cached = bucket.info.settings == request.known_settings;
        let setting = |(kind, document): (&i32, &Bytes)| om::Setting { kind: *kind, document: Some(document.clone()) };
        Ok(om::BucketFound {
            settings: bucket.settings.iter().filter(|_| !is_cached).map(setting).collect(),
            owner: link_owner.unwrap_or_else(|| bucket.info.owner.clone()),
            info: Some(bucket.info.clone()),
            has_lists,
            ..Default::default()
        })
    }

    async fn get_setting(&self, ctx: &CallContext, request: om::GetSetting) -> Result<om::Setting, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "get_setting")?;
        let document = state.bucket(request.address)?.settings.get(&request.kind).cloned();
        Ok(om::Setting { kind: request.kind, document })
    }

    async fn put_setting(&self, ctx: &CallContext, request: om::PutSetting) -> Result<om::Empty, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "put_setting")?;
        let revision = state.next_sequence();
        let bucket = state.bucket(request.address)?;
        match request.document {
            Some(document) => bucket.settings.insert(request.kind, document),
            None => bucket.settings.remove(&request.kind),
        };
        bucket.info.settings = revision;
        Ok(om::Empty {})
    }

    async fn delete_path(&self, _: &CallContext, _: om::DeletePath) -> Result<om::PathDeleted, Error> {
        Err(Error::new(ErrorCode::NotSupported, "no bucket has directories"))
    }

    async fn password_login(&self, _: &CallContext, _: om::PasswordLogin) -> Result<om::LoginSession, Error> {
        Err(Error::new(ErrorCode::NotSupported, "the cluster has no LDAP directory"))
    }
    async fn check_access_log(&self, _: &CallContext, _: om::CheckAccessLog) -> Result<om::Empty, Error> {
        self.state.lock().fail_authorize.clone().map_or(Ok(om::Empty {}), Err)
    }

    async fn report_access_log(&self, _: &CallContext, request: om::ReportAccessLog) -> Result<om::Empty, Error> {
        self.state.lock().log_reports.push(request);
        Ok(om::Empty {})
    }

    async fn apply_mirror(&self, _: &CallContext, _: om::ApplyMirror) -> Result<om::MirrorReply, Error> {
        Err(Error::new(ErrorCode::PermissionDenied, "no bucket is a mirror"))
    }

    async fn list_buckets(&self, ctx: &CallContext, request: om::ListBuckets) -> Result<om::BucketList, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "list_buckets")?;
        if state.buckets.is_empty() {
            return Err(Error::new(ErrorCode::VolumeNotFound, "the volume is created with its first bucket"));
        }
        let mut all: Vec<om::BucketInfo> = state
            .buckets
            .range::<str, _>((std::ops::Bound::Excluded(request.start_after.as_str()), std::ops::Bound::Unbounded))
            .filter(|(name, _)| name.starts_with(&request.prefix))
            .map(|(_, bucket)| bucket.info.clone())
            .filter(|info| info.address.as_ref().is_some_and(|address| address.volume == request.volume))
            .filter(|info| request.owner.is_empty() || info.owner == request.owner)
            .collect();
        let limit = page_limit(request.limit);
        let truncated = all.len() > limit;
        all.truncate(limit);
        Ok(om::BucketList { buckets: all, truncated })
    }

    async fn update_bucket(&self, ctx: &CallContext, request: om::UpdateBucket) -> Result<om::BucketInfo, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "update_bucket")?;
        let bucket = state.bucket(request.address)?;
        bucket.info.versioning = request.versioning.unwrap_or(bucket.info.versioning);
        bucket.info.lock = request.lock.or(bucket.info.lock);
        if let Some(tags) = request.tags {
            bucket.info.tags = tags.tags;
        }
        Ok(bucket.info.clone())
    }

    async fn delete_bucket(&self, ctx: &CallContext, request: om::DeleteBucket) -> Result<om::Empty, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "delete_bucket")?;
        let bucket = state.bucket(request.address.clone())?;
        if !bucket.keys.is_empty() || !bucket.uploads.is_empty() {
            return Err(Error::new(ErrorCode::BucketNotEmpty, "the bucket is not empty"));
        }
        state.buckets.remove(&bucket_map_key(request.address));
        Ok(om::Empty {})
    }

    async fn commit_key(&self, ctx: &CallContext, request: om::CommitKey) -> Result<om::KeyCommitted, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "commit_key")?;
        if let Some(error) = state.fail_commit.take() {
            return Err(error);
        }
        if std::mem::take(&mut state.race_next_commit) {
            let competing =
                om::KeyInfo { key: request.key.clone(), generation: state.next_sequence(), ..Default::default() };
            state.bucket(request.bucket.clone())?.keys.insert(request.key.clone(), competing);
        }
        let (generation, now_ms) = (state.next_sequence(), state.now_ms);
        state.origins.push(request.origin());
        state.extends_inline = request.extends_inline;
        state.assigned_versions.push(request.version.clone());
        let bucket = state.bucket(request.bucket.clone())?;
        let replication = match bucket.keys.get(&request.key).filter(|_| request.append) {
            Some(key) => key.replication.clone(),
            None => replication_of(request.meta.as_ref(), &bucket.info),
        };
        let bytes = match request.is_inline {
            true => request.inline.clone(),
            false => state.take_blocks(&request.blocks, &replication),
        };
        let bucket = state.bucket(request.bucket)?;
        if request.bucket_id != bucket.info.id {
            return Err(Error::new(ErrorCode::BucketChanged, "the bucket ID has changed"));
        }
        check_conditions(request.conditions.as_ref(), bucket.keys.get(&request.key))?;
        if request.is_inline && bytes.len() > bucket.info.inline_max as usize {
            return Err(Error::new(ErrorCode::TooLarge, "the inline value is too large"));
        }
        assert_eq!(bytes.len() as u64, request.length);
        if request.append {
            let key = bucket.keys.get_mut(&request.key).ok_or_else(key_not_found)?;
            // An append keeps the existing bytes, so `content` stays the same and identifies the old and the new data.
            (key.generation, key.length, key.modified_ms) = (generation, key.length + request.length, now_ms);
            key.meta = Some(om::ObjectMeta {
                etag_md5: Bytes::new(),
                etag_parts: 0,
                checksum: None,
                ..request.meta.unwrap_or_default()
            });
            let content = key.content;
            let all = [&state.data[&content][..], &bytes].concat();
            state.data.insert(content, all.into());
            return Ok(om::KeyCommitted { generation, modified_ms: now_ms, replaced: true, ..Default::default() });
        }
        let encryption = request.meta.as_ref().and_then(|meta| meta.encryption.as_ref());
        let info = om::KeyInfo {
            key: request.key.clone(),
            length: request.length - encryption.map_or(0, |encryption| encryption.overhead),
            generation,
            content: generation,
            created_ms: now_ms,
            modified_ms: now_ms,
            owner: owner_of(request.meta.as_ref(), ctx.user.as_deref().unwrap_or_default(), &bucket.info),
            replication,
            meta: request.meta,
            parts: Vec::new(),
            ..Default::default()
        };
        let replaced = bucket.keys.insert(request.key, info).is_some();
        state.data.insert(generation, bytes);
        Ok(om::KeyCommitted { generation, modified_ms: now_ms, replaced, version: request.version })
    }

    async fn lookup_key(&self, ctx: &CallContext, request: om::LookupKey) -> Result<om::KeyFound, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "lookup_key")?;
        let bucket = state.bucket(request.bucket)?;
        let (settings, inline_max) = (bucket.info.settings, bucket.info.inline_max);
        let info = bucket.keys.get(&request.key).cloned().ok_or_else(key_not_found)?;
        require_null(&request.version)?;
        if request.content != 0 && request.content != info.content {
            return Err(Error::new(ErrorCode::KeyChanged, "the generation has changed"));
        }
        let is_inline = inline_max != 0 && info.length <= inline_max.into();
        let inline = if is_inline { state.data[&info.content].clone() } else { Bytes::new() };
        let block = Some(common::Block { id: 1, length: info.length, ..Default::default() });
        let mut found = om::KeyFound { info: Some(info), settings, inline, is_inline, ..Default::default() };
        if state.is_shareable {
            found.blocks.push(common::LocatedBlock { block, ..Default::default() });
            found.set_shareable(common::Durability::Disk);
        }
        Ok(found)
    }

    async fn list_keys(&self, ctx: &CallContext, request: om::ListKeys) -> Result<om::KeyList, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "list_keys")?;
        let bucket = state.bucket(request.bucket)?;
        let limit = page_limit(request.limit);
        let mut page = om::KeyList::default();
        let mut seen = BTreeSet::new();
        let after_common = common_prefix(&request.start_after, &request.prefix, &request.delimiter);
        for (name, info) in bucket
            .keys
            .range::<[u8], _>((std::ops::Bound::Excluded(request.start_after.as_ref()), std::ops::Bound::Unbounded))
        {
            if !name.starts_with(&request.prefix) {
                continue;
            }
            let common = common_prefix(name, &request.prefix, &request.delimiter);
            if common.as_ref().is_some_and(|common| Some(common) == after_common.as_ref() || seen.contains(common)) {
                continue;
            }
            if page.keys.len() + page.common_prefixes.len() == limit {
                page.truncated = true;
                break;
            }
            match common {
                Some(common) => {
                    page.last = common.clone();
                    seen.insert(common.clone());
                    page.common_prefixes.push(common);
                }
                None => {
                    page.last = name.clone();
                    page.keys.push(info.clone());
                }
            }
        }
        Ok(page)
    }

    async fn list_versions(&self, ctx: &CallContext, request: om::ListVersions) -> Result<om::VersionList, Error> {
        let om::ListVersions { bucket, prefix, delimiter, key_marker: start_after, limit, .. } = request;
        let page = self
            .list_keys(
                ctx,
                om::ListKeys { bucket, prefix, delimiter, start_after, limit, brief: false, only_way: false },
            )
            .await?;
        Ok(om::VersionList {
            versions: page.keys.into_iter().map(|info| om::VersionInfo { info: Some(info), latest: true }).collect(),
            common_prefixes: page.common_prefixes,
            truncated: page.truncated,
            last_key: page.last,
            last_version: "null".into(),
        })
    }

    async fn set_tags(&self, ctx: &CallContext, request: om::SetTags) -> Result<om::KeyCommitted, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "set_tags")?;
        let key = state.bucket(request.bucket)?.keys.get_mut(&request.key).ok_or_else(key_not_found)?;
        key.meta.get_or_insert_default().tags = request.tags;
        Ok(om::KeyCommitted { generation: key.generation, modified_ms: key.modified_ms, ..Default::default() })
    }

    async fn set_s3_acl(&self, ctx: &CallContext, request: om::SetS3Acl) -> Result<om::KeyCommitted, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "set_s3_acl")?;
        let key = state.bucket(request.bucket)?.keys.get_mut(&request.key).ok_or_else(key_not_found)?;
        if request.if_generation != 0 && request.if_generation != key.generation {
            return Err(Error::new(ErrorCode::KeyChanged, "the generation has changed"));
        }
        key.meta.get_or_insert_default().acl = request.acl;
        Ok(om::KeyCommitted { generation: key.generation, modified_ms: key.modified_ms, ..Default::default() })
    }

    async fn set_lock(&self, ctx: &CallContext, request: om::SetLock) -> Result<om::KeyCommitted, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "set_lock")?;
        let bucket = state.bucket(request.bucket)?;
        if bucket.info.lock.is_none() {
            return Err(Error::new(ErrorCode::LockNotEnabled, "Object Lock is not enabled"));
        }
        let key = bucket.keys.get_mut(&request.key).ok_or_else(key_not_found)?;
        let (lock, requested) = (key.meta.get_or_insert_default().lock.get_or_insert_default(), request.lock.unwrap());
        if request.retention {
            (lock.mode, lock.until_ms) = (requested.mode, requested.until_ms);
        }
        lock.held = requested.held.or(lock.held);
        Ok(om::KeyCommitted { generation: key.generation, modified_ms: key.modified_ms, ..Default::default() })
    }

    async fn rename_key(&self, ctx: &CallContext, request: om::RenameKey) -> Result<om::Empty, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "rename_key")?;
        let keys = &mut state.bucket(request.bucket)?.keys;
        check_conditions(request.if_from.as_ref(), Some(keys.get(&request.from).ok_or_else(key_not_found)?))?;
        check_conditions(request.if_to.as_ref(), keys.get(&request.to))?;
        let info = keys.remove(&request.from).ok_or_else(key_not_found)?;
        keys.insert(request.to.clone(), om::KeyInfo { key: request.to, ..info });
        Ok(om::Empty {})
    }

    async fn delete_key(&self, ctx: &CallContext, request: om::DeleteKey) -> Result<om::KeyDeleted, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "delete_key")?;
        let bucket = state.bucket(request.bucket)?;
        check_conditions(request.conditions.as_ref(), bucket.keys.get(&request.key))?;
        require_null(&request.version)?;
        bucket.keys.remove(&request.key);
        Ok(om::KeyDeleted { version: request.version, delete_marker: false })
    }

    async fn delete_keys(&self, ctx: &CallContext, request: om::DeleteKeys) -> Result<om::DeleteKeysReply, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "delete_keys")?;
        let bucket = state.bucket(request.bucket)?;
        let version = |index: usize| request.versions.get(index).cloned().unwrap_or_default();
        let name = |index: usize, key: &Bytes| {
            require_null(&version(index))?;
            ozone_common::name::KeyName::new(key.clone())
        };
        let errors: Vec<common::Error> = request
            .keys
            .iter()
            .enumerate()
            .map(|(index, key)| match name(index, key) {
                Ok(_) => {
                    bucket.keys.remove(key);
                    common::Error::default()
                }
                Err(error) => common::Error { code: error.code as u32, message: error.message, ..Default::default() },
            })
            .collect();
        let deleted = (0..errors.len()).map(|index| om::KeyDeleted { version: version(index), delete_marker: false });
        Ok(om::DeleteKeysReply { deleted: deleted.collect(), errors })
    }

    async fn initiate_upload(
        &self,
        ctx: &CallContext,
        request: om::InitiateUpload,
    ) -> Result<om::UploadInitiated, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "initiate_upload")?;
        let (id, now_ms) = (format!("{:032x}", state.next_sequence()), state.now_ms);
        let upload = Upload {
            meta: request.meta.unwrap_or_default(),
            owner: ctx.user.as_deref().unwrap_or_default().to_owned(),
            initiated_ms: now_ms,
            parts: BTreeMap::new(),
        };
        state.bucket(request.bucket)?.uploads.insert((request.key, id.clone()), upload);
        Ok(om::UploadInitiated { upload: id, initiated_ms: now_ms })
    }

    async fn commit_part(&self, ctx: &CallContext, request: om::CommitPart) -> Result<om::PartCommitted, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "commit_part")?;
        let (now_ms, id) = (state.now_ms, (request.key, request.upload));
        let bucket = state.bucket(request.bucket.clone())?;
        let replication = replication_of(bucket.uploads.get(&id).map(|upload| &upload.meta), &bucket.info);
        let bytes = state.take_blocks(&request.blocks, &replication);
        let bucket = state.bucket(request.bucket)?;
        let upload = bucket.uploads.get_mut(&id).ok_or_else(upload_not_found)?;
        let upload_algorithm = upload.meta.checksum.as_ref().map_or(0, |sum| sum.algorithm);
        if upload_algorithm != 0 && request.checksum.as_ref().is_some_and(|sum| sum.algorithm != upload_algorithm) {
            return Err(Error::invalid("the checksum algorithm differs from the upload's"));
        }
        let info = om::PartInfo {
            part: request.part,
            length: request.length - request.overhead,
            md5: request.md5,
            checksum: request.checksum,
            modified_ms: now_ms,
            salt: request.salt,
            overhead: request.overhead,
            offset: 0,
        };
        upload.parts.insert(request.part, (info, bytes));
        Ok(om::PartCommitted { modified_ms: now_ms })
    }

    async fn list_parts(&self, ctx: &CallContext, request: om::ListParts) -> Result<om::PartList, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "list_parts")?;
        let bucket = state.bucket(request.bucket)?;
        let upload = bucket.uploads.get(&(request.key, request.upload)).ok_or_else(upload_not_found)?;
        let mut parts: Vec<om::PartInfo> =
            upload.parts.range(request.after_part + 1..).map(|(_, (info, _))| info.clone()).collect();
        let limit = page_limit(request.limit);
        let truncated = parts.len() > limit;
        parts.truncate(limit);
        Ok(om::PartList {
            parts,
            truncated,
            meta: Some(upload.meta.clone()),
            owner: upload.owner.clone(),
            initiated_ms: upload.initiated_ms,
        })
    }

    async fn list_uploads(&self, ctx: &CallContext, request: om::ListUploads) -> Result<om::UploadList, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "list_uploads")?;
        let bucket = state.bucket(request.bucket)?;
        let limit = page_limit(request.limit);
        let mut page = om::UploadList::default();
        let mut seen = BTreeSet::new();
        let after_common = common_prefix(&request.key_marker, &request.prefix, &request.delimiter);
        for ((name, id), upload) in &bucket.uploads {
            let is_after_marker = match name.cmp(&request.key_marker) {
                std::cmp::Ordering::Greater => true,
                std::cmp::Ordering::Equal => !request.upload_marker.is_empty() && *id > request.upload_marker,
                std::cmp::Ordering::Less => false,
            };
            if !is_after_marker || !name.starts_with(&request.prefix) {
                continue;
            }
            let common = common_prefix(name, &request.prefix, &request.delimiter);
            if common.as_ref().is_some_and(|common| Some(common) == after_common.as_ref() || seen.contains(common)) {
                continue;
            }
            if page.uploads.len() + page.common_prefixes.len() == limit {
                page.truncated = true;
                break;
            }
            match common {
                Some(common) => {
                    seen.insert(common.clone());
                    page.common_prefixes.push(common);
                }
                None => page.uploads.push(om::UploadInfo {
                    key: name.clone(),
                    upload: id.clone(),
                    initiated_ms: upload.initiated_ms,
                    owner: upload.owner.clone(),
                    checksum: upload.meta.checksum.clone(),
                    headers: upload.meta.headers.clone(),
                }),
            }
        }
        Ok(page)
    }

    async fn complete_upload(&self, ctx: &CallContext, request: om::CompleteUpload) -> Result<om::KeyCommitted, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "complete_upload")?;
        let (generation, now_ms) = (state.next_sequence(), state.now_ms);
        let bucket = state.bucket(request.bucket)?;
        let id = (request.key.clone(), request.upload.clone());
        let Some(upload) = bucket.uploads.get(&id) else {
            return match (bucket.completed.get(&request.upload), bucket.keys.get(&request.key)) {
                (Some(completed_generation), Some(key)) if *completed_generation == key.generation => {
                    Ok(om::KeyCommitted {
                        generation: *completed_generation,
                        modified_ms: key.modified_ms,
                        ..Default::default()
                    })
                }
                _ => Err(upload_not_found()),
            };
        };
        check_conditions(request.conditions.as_ref(), bucket.keys.get(&request.key))?;
        if request.parts.windows(2).any(|pair| pair[0].part >= pair[1].part) {
            return Err(Error::new(ErrorCode::InvalidPartOrder, "the parts are not in ascending order"));
        }
        let mut parts = Vec::new();
        let mut bytes = BytesMut::new();
        for (index, listed) in request.parts.iter().enumerate() {
            let invalid_part = || Error::new(ErrorCode::InvalidPart, format!("part {} does not match", listed.part));
            let (info, data) = upload.parts.get(&listed.part).ok_or_else(invalid_part)?;
            let sum = listed.checksum.as_ref().filter(|sum| sum.algorithm != 0);
            let matches_stored = |sum: &om::Checksum| {
                info.checksum
                    .as_ref()
                    .is_some_and(|stored| (stored.algorithm, &stored.value) == (sum.algorithm, &sum.value))
            };
            if info.md5 != listed.md5 || !sum.is_none_or(matches_stored) {
                return Err(invalid_part());
            }
            if index + 1 < request.parts.len() && info.length < PART_LENGTH_MIN {
                return Err(Error::new(ErrorCode::EntityTooSmall, format!("part {} is too small", listed.part)));
            }
            parts.push(info.clone());
            bytes.extend_from_slice(data);
        }
        let length = parts.iter().map(|part| part.length).sum();
        if request.expected_length != 0 && request.expected_length != length {
            return Err(Error::invalid("the object's length does not match"));
        }
        let kind = upload.meta.checksum.clone().or_else(|| request.checksum.clone());
        // The fake cannot compute a full-object checksum from ciphertext. The real OM does not need the data for that.
        let can_compute =
            |kind: &om::Checksum| kind.algorithm != 0 && (kind.composite || upload.meta.encryption.is_none());
        let computed = kind.filter(can_compute).map(|kind| object_checksum(&kind, &parts, &bytes));
        if let Some(expected) = request.checksum.as_ref().filter(|sum| sum.algorithm != 0)
            && computed.as_ref().is_none_or(|sum| (sum.algorithm, &sum.value) != (expected.algorithm, &expected.value))
        {
            return Err(Error::new(ErrorCode::ChecksumMismatch, "the checksum does not match"));
        }
        let joined: Vec<u8> = parts.iter().flat_map(|part| part.md5.to_vec()).collect();
        let info = om::KeyInfo {
            key: request.key.clone(),
            length,
            generation,
            content: generation,
            created_ms: now_ms,
            modified_ms: now_ms,
            meta: Some(om::ObjectMeta {
                etag_md5: md5(&joined).to_vec().into(),
                etag_parts: parts.len() as u32,
                checksum: computed,
                encryption: upload
                    .meta
                    .encryption
                    .clone()
                    .map(|encryption| om::Encryption { overhead: bytes.len() as u64 - length, ..encryption }),
                ..upload.meta.clone()
            }),
            replication: replication_of(Some(&upload.meta), &bucket.info),
            parts,
            owner: owner_of(Some(&upload.meta), &upload.owner, &bucket.info),
            ..Default::default()
        };
        bucket.uploads.remove(&id);
        bucket.completed.insert(request.upload, generation);
        let replaced = bucket.keys.insert(request.key, info).is_some();
        state.data.insert(generation, bytes.freeze());
        Ok(om::KeyCommitted { generation, modified_ms: now_ms, replaced, ..Default::default() })
    }

    async fn abort_upload(&self, ctx: &CallContext, request: om::AbortUpload) -> Result<om::Empty, Error> {
        let mut state = self.state.lock();
        state.check_call(ctx, "abort_upload")?;
        let bucket = state.bucket(request.bucket)?;
        bucket.uploads.remove(&(request.key, request.upload)).map(|_| om::Empty {}).ok_or_else(upload_not_found)
    }

    fn writer(&self, ctx: &CallContext, bucket: &om::BucketInfo, _: Option<u64>) -> Result<FakeWriter, Error> {
        self.state.lock().check_call(ctx, "writer")?;
        let (replication, inline_max) = (bucket.replication.clone(), bucket.inline_max as usize);
        Ok(FakeWriter { backend: self.clone(), bytes: BytesMut::new(), replication, inline_max })
    }

    fn reader(
        &self,
        ctx: &CallContext,
        _: &om::BucketAddress,
        found: &om::KeyFound,
        range: Range<u64>,
    ) -> Result<FakeReader, Error> {
        let info = found.info.as_ref().expect("the lookup result should contain a key");
        assert!(range.start <= range.end && range.end <= info.length, "{range:?} of {}", info.length);
        let mut state = self.state.lock();
        state.check_call(ctx, "reader")?;
        let bytes = state.data[&info.content].slice(range.start as usize..range.end as usize);
        Ok(FakeReader { bytes, position: 0, fail_at: state.fail_read_at })
    }
}

/// Computes the checksum of a multipart object: from its data, or from its parts' checksums if `kind` is composite.
fn object_checksum(kind: &om::Checksum, parts: &[om::PartInfo], bytes: &[u8]) -> om::Checksum {
    let algorithm = Algorithm::from_number(kind.algorithm).expect("the checksum algorithm should be known");
    let mut hasher = Hasher::new(algorithm);
    if !kind.composite {
        hasher.update(bytes);
        return hasher.finish().to_om();
    }
    for part in parts {
        hasher.update(&part.checksum.as_ref().expect("every part should have a checksum").value);
    }
    om::Checksum { composite: true, parts: parts.len() as u32, ..hasher.finish().to_om() }
}
