//! Handlers for key requests.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{BucketId, ContainerId};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::tag::OBJECT_TAGS_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_iam::ServiceAction;
use ozone_proto::common::v1::{Block, LocatedBlock};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{Context, KeyService, reply};
use crate::core::access::policy::Scope;
use crate::core::access::{Allowed, hide_attributes};
use crate::core::command::{
    Address, Command, CommitKey, DeleteKey, LockChange, MetaChange, NewObject, RewriteKey, RewriteWork, SetMeta,
    WorkCommand,
};
use crate::core::queries::list;
use crate::core::queries::read::{self, KeyDetails};
use crate::core::snapshots::snapshot;
use crate::core::versions::version;
use crate::core::{CoreError, NamespaceView, Settings};
use crate::log::Log;
use crate::migrate;
use crate::prepare::commit::{Description, Purpose};
use crate::prepare::convert;
use crate::tables::key::EncryptionRow;

/// Maximum number of parts that a lookup reads on a runtime thread. More are read on a blocking thread.
const NONBLOCKING_PARTS_MAX: usize = 64;

/// A `LookupKey` whose names are validated.
struct Lookup {
    address: Address,
    key: KeyName,
    selector: read::KeySelector,
    request: om::LookupKey,
    /// Whether the caller is an S3 gateway, which evaluates policies on the result.
    is_for_s3: bool,
    settings: Settings,
}

impl Lookup {
    /// Describes the key for an allowed reader, or returns `None` if that needs over `parts_max` part rows.
    fn run(
        &self,
        view: &NamespaceView<'_>,
        allowed: &Allowed<'_>,
        parts_max: usize,
    ) -> Result<Option<KeyDetails>, CoreError> {
        let found = read::find_key(view, &self.address, &self.key, self.selector.clone())?;
        let mut details = read::describe_range(view, &self.key, &found, &self.request, parts_max)?;
        if let Some(details) = details.as_mut().filter(|_| allowed.permissions.is_some()) {
            hide_attributes(&mut details.info, true);
        }
        if let Some(details) = details.as_mut().filter(|_| !self.is_for_s3) {
            let object = (&self.address, &self.key, self.selector.version.as_ref());
            allowed.caller.withhold(view, &self.settings, object, &mut details.info)?;
        }
        if let Some(details) = details.as_mut().filter(|_| self.is_for_s3 && found.in_snapshot) {
            let present = snapshot::present_row(view, &found.bucket, self.key.as_bytes(), &found.row)?;
            details.info.present_tags = present.map(|row| om::Tags { tags: row.object_meta(true).tags });
        }
        Ok(details)
    }
}

impl<L: Log> KeyService<L> {
    pub(super) async fn commit_key(&self, context: &Context<'_>, mut request: om::CommitKey) -> Result<Bytes, Error> {
        self.blocks.pool.record(&request.blocks);
        let purpose = (&request.bucket, ServiceAction::GenerateDataKey);
        self.encryption.check_for_gateway(context, purpose, request.meta.as_ref()).await?;
        let shared = self.access.shared_blocks(context, request.shared.take()).await?;
        let mut commit = self.key_commit(context, request)?;
        commit.data.share(shared)?;
        self.shared.propose_change(context, Command::CommitKey(commit)).await
    }

    /// Validates a `CommitKey`, and returns its command's arguments.
    pub(super) fn key_commit(&self, context: &Context<'_>, mut request: om::CommitKey) -> Result<CommitKey, Error> {
        context.clear_owner_override(&mut request.meta);
        let intent = Purpose::of(&request)?.validate(|object| self.new_object(context, object, request.length))?;
        let om::CommitKey { blocks, grants, inline, is_inline, inline_crc32c, conditions, .. } = request;
        Ok(CommitKey {
            holder: context.identity.client,
            address: convert::address(request.bucket)?,
            bucket: (request.bucket_id != 0).then_some(BucketId(request.bucket_id)),
            key: convert::key(request.key)?,
            length: request.length,
            data: convert::data(blocks, grants, inline, is_inline, inline_crc32c)?,
            intent,
            conditions: convert::conditions(conditions.map(|wire| om::Conditions { replica: None, ..wire }))?,
            members: self.shared.member_count(),
        })
    }

    /// Validates the description of an object that has `length` stored bytes.
    fn new_object(&self, context: &Context<'_>, object: Description<'_>, length: u64) -> Result<NewObject, Error> {
        let Description { meta, attributes, segments, is_plaintext, origin, is_bare_marker } = object;
        let encryption = meta.and_then(|meta| meta.encryption.as_ref());
        convert::overhead(encryption.map_or(0, |encryption| encryption.overhead), length)?;
        let mut metadata = convert::object_metadata(meta.cloned())?;
        metadata.attributes = convert::new_attributes(attributes.cloned())?;
        self.encryption.apply_segments(context, &mut metadata.meta, segments.to_vec(), length, is_plaintext)?;
        let is_bucket_owners = meta.is_some_and(|meta| meta.is_bucket_owners);
        let owner = if is_bucket_owners { String::new() } else { context.owner(String::new())? };
        Ok(NewObject { owner, metadata, event: convert::origin(origin)?, is_bare_marker })
    }

    pub(super) async fn rewrite_key(&self, context: &Context<'_>, mut request: om::RewriteKey) -> Result<Bytes, Error> {
        self.blocks.pool.record(&request.blocks);
        if let Some(id) = request.work.take() {
            return Box::pin(self.rewrite_work(context, id, request)).await;
        }
        let rewrite = RewriteKey {
            holder: context.identity.client,
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            generation: request.generation,
            replication: Replication::parse_requested(&request.replication)?,
            blocks: request.blocks,
            grants: convert::grants(request.grants),
        };
        self.shared.propose_change(context, Command::RewriteKey(rewrite)).await
    }

    pub(super) async fn lookup_key(&self, context: &Context<'_>, mut request: om::LookupKey) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.take())?;
        let key = convert::key(std::mem::take(&mut request.key))?;
        let version = convert::version(&request.version)?;
        let selector = read::KeySelector { content: request.content, version, include_markers: request.markers };
        let wants_keys = request.want_data && !request.omit_keys;
        let refresh = request.refresh;
        self.shared.log.read_barrier().await?;
        let is_for_s3 = context.identity.has_passed_policies();
        let settings = self.shared.config.settings();
        let keys_in = wants_keys.then(|| Scope::Bucket(address.clone()));
        let gateway_reads = (request.want_data && context.is_beyond_gateway()).then(|| address.to_wire());
        let found = self.read_key(context, Lookup { address, key, selector, request, is_for_s3, settings }).await?;
        if gateway_reads.is_some() {
            let purpose = (&gateway_reads, ServiceAction::Decrypt);
            self.encryption.check_for_gateway(context, purpose, found.info.meta.as_ref()).await?;
        }
        self.locate_key(context, found, keys_in, refresh).await
    }

    /// Returns the response to a lookup, with the locations and read tokens of the blocks. With `keys_in`, it also has
    /// the keys that the policies of that scope allow.
    pub(super) async fn locate_key(
        &self,
        context: &Context<'_>,
        found: KeyDetails,
        keys_in: Option<Scope>,
        refresh: bool,
    ) -> Result<Bytes, Error> {
        let KeyDetails {
            settings_revision: settings,
            info,
            range,
            blocks,
            inline,
            inline_crc32c,
            segments,
            durability,
            has_foreign_etag,
        } = found;
        let is_encrypted = info.meta.as_ref().is_some_and(|meta| meta.encryption.is_some());
        let mut response = om::KeyFound {
            info: Some(info),
            settings,
            inline_crc32c,
            segments,
            has_foreign_etag,
            ..Default::default()
        };
        if let Some(scope) = keys_in.filter(|_| is_encrypted) {
            Box::pin(self.encryption.add_segment_keys(context, scope, &mut response, range)).await;
        }
        if let Some(bytes) = inline {
            response.inline = bytes;
            response.is_inline = true;
        }
        if !blocks.is_empty() {
            if self.shared.log.layout()?.is_some_and(migrate::shares_copies) {
                response.set_shareable(durability);
            }
            let containers: Vec<ContainerId> = blocks.iter().map(|(id, ..)| id.container()).collect();
            let locations = match self.blocks.locations.get(&containers, refresh).await {
                Err(error) if error.code == ErrorCode::ContainerNotFound => {
                    let replication = response.info.as_ref().map_or("", |info| &info.replication).parse()?;
                    Box::pin(self.blocks.locate_unrecorded(&containers, replication)).await?
                }
                result => result?,
            };
            let now_ms = self.shared.now_ms();
            self.shared.metrics.tokens.increment(blocks.len() as u64);
            response.blocks = blocks
                .into_iter()
                .zip(locations)
                .map(|((stored, block, offset), location)| {
                    let (id, located) = location.locate(stored);
                    LocatedBlock {
                        lease_token: (id != stored).then(|| self.blocks.tokens.read(stored, block.epoch, now_ms)),
                        token: Some(self.blocks.tokens.read(id, block.epoch, now_ms)),
                        block: Some(Block { id: id.get(), ..block }),
                        offset,
                        ..located
                    }
                })
                .collect();
        }
        Ok(reply(Op::KeyFound(response)))
    }

    /// Runs a lookup on one view. If it needs many parts, the first attempt is discarded, and the whole lookup and its
    /// permission check run again on a blocking thread.
    async fn read_key(&self, context: &Context<'_>, lookup: Lookup) -> Result<KeyDetails, Error> {
        let lookup = Arc::new(lookup);
        let short = lookup.clone();
        let first =
            self.access.read_checked(context, move |view, allowed| short.run(view, allowed, NONBLOCKING_PARTS_MAX));
        if let Some(details) = first.await? {
            return Ok(details);
        }
        let second =
            self.access.read_blocking_checked(context, move |view, allowed| lookup.run(view, allowed, usize::MAX));
        second.await?.ok_or_else(|| Error::internal("a lookup without a limit reached its limit"))
    }

    pub(super) async fn stat_keys(&self, context: &Context<'_>, request: om::StatKeys) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let keys = request.keys.into_iter().map(convert::key).collect::<Result<Vec<_>, _>>()?;
        let read = self.access.read_blocking_checked(context, move |view, allowed| {
            let mut stats = read::stat_keys(view, &address, &keys)?;
            if let Some(permissions) = &allowed.permissions {
                let found = keys.iter().zip(&mut stats.keys).filter_map(|(key, stat)| Some((key, stat.info.as_mut()?)));
                for (key, info) in
                    found.filter(|(_, info)| info.attributes.as_ref().is_some_and(|it| it.mode.is_some()))
                {
                    permissions.redact(view, key.as_bytes(), info)?;
                }
            }
            Ok(stats)
        });
        let stats = read.await?;
        Ok(reply(Op::KeyStats(stats)))
    }

    pub(super) async fn list_keys(&self, context: &Context<'_>, request: om::ListKeys) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.clone())?;
        let is_anonymous = context.identity.is_anonymous();
        let listed = if request.only_way {
            let text = format!("user `{}` may not list that part of `{address}`", context.identity.user);
            Err(Error::new(ErrorCode::PermissionDenied, text))
        } else {
            let (address, request) = (address.clone(), request.clone());
            // Encode the page on the blocking thread too, because encoding takes too long for a runtime thread.
            let read = self.access.read_blocking_checked(context, move |view, allowed| {
                let page =
                    allowed.list(view, is_anonymous, &request.prefix, |view| list::keys(view, &address, &request))?;
                Ok(reply(Op::Keys(page)))
            });
            read.await
        };
        if listed.is_ok() || request.delimiter != "/" {
            return listed;
        }
        let from = (address.clone(), request.prefix.clone());
        let list =
            move |view: &NamespaceView<'_>, way| Ok(reply(Op::Keys(super::way::keys(view, &address, &request, way)?)));
        Box::pin(self.access.or_way(listed, context, from, list)).await
    }

    pub(super) async fn list_versions(&self, context: &Context<'_>, request: om::ListVersions) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.clone())?;
        let is_for_site = context.identity.is_other_site || context.identity.is_site_worker;
        let is_anonymous = context.identity.is_anonymous();
        self.access
            .read_blocking_checked(context, move |view, allowed| {
                let page = allowed.list(view, is_anonymous, &request.prefix, |view| {
                    version::list(view, &address, &request, is_for_site)
                })?;
                Ok(reply(Op::Versions(page)))
            })
            .await
    }

    pub(super) async fn set_tags(&self, context: &Context<'_>, request: om::SetTags) -> Result<Bytes, Error> {
        let set = SetMeta {
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            version: convert::version(&request.version)?,
            if_generation: 0,
            change: MetaChange::Tags(convert::tags(request.tags, OBJECT_TAGS_MAX)?),
        };
        self.shared.propose_change(context, Command::SetMeta(set)).await
    }

    pub(super) async fn set_s3_acl(&self, context: &Context<'_>, request: om::SetS3Acl) -> Result<Bytes, Error> {
        convert::check_s3_acl(request.acl.as_ref())?;
        let set = SetMeta {
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            version: convert::version(&request.version)?,
            if_generation: request.if_generation,
            change: MetaChange::S3Acl(request.acl.unwrap_or_default()),
        };
        self.shared.propose_change(context, Command::SetMeta(set)).await
    }

    pub(super) async fn set_lock(&self, context: &Context<'_>, request: om::SetLock) -> Result<Bytes, Error> {
        let om::Lock { mode, until_ms, held } = convert::lock(request.lock.unwrap_or_default())?;
        let retention = request.retention.then_some((mode, until_ms));
        let set = SetMeta {
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            version: convert::version(&request.version)?,
            if_generation: 0,
            change: MetaChange::Lock(LockChange { retention, legal_hold: held, bypass: request.bypass_governance }),
        };
        self.shared.propose_change(context, Command::SetMeta(set)).await
    }

    pub(super) async fn delete_key(&self, context: &Context<'_>, request: om::DeleteKey) -> Result<Bytes, Error> {
        let delete = DeleteKey {
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            version: convert::version(&request.version)?,
            conditions: convert::conditions(request.conditions)?,
            must_exist: request.must_exist,
            bypass: request.bypass_governance,
        };
        self.shared.propose_change(context, Command::DeleteKey(delete)).await
    }

    pub(super) async fn delete_keys(&self, context: &Context<'_>, request: om::DeleteKeys) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let om::DeleteKeys { keys, versions, bypass_governance: bypass, .. } = request;
        if !versions.is_empty() && versions.len() != keys.len() {
            return Err(Error::invalid(format!(
                "expected one version per key, but got {} versions for {} keys",
                versions.len(),
                keys.len()
            )));
        }
        let mut versions = versions.iter().map(|version| convert::version(version));
        let with_version = |key| Ok((convert::key(key)?, versions.next().transpose()?.flatten()));
        let keys = keys.into_iter().map(with_version).collect();
        self.shared.propose_change(context, Command::DeleteKeys { address, keys, bypass }).await
    }

    async fn rewrite_work(
        &self,
        context: &Context<'_>,
        id: om::WorkId,
        request: om::RewriteKey,
    ) -> Result<Bytes, Error> {
        let length = request.blocks.iter().fold(0u64, |sum, block| sum.saturating_add(block.length));
        let encryption = match request.encryption {
            Some(encryption) => {
                convert::check_encryption(&encryption)?;
                let segments = self.encryption.checked_segments(request.segments, length)?;
                Some(EncryptionRow { segments, ..encryption.into() })
            }
            None => None,
        };
        let rewrite = RewriteWork {
            holder: context.identity.client,
            id,
            encryption,
            generation: request.generation,
            replication: Replication::parse_requested(&request.replication)?,
            blocks: request.blocks,
            grants: convert::grants(request.grants),
        };
        let committed = self.shared.propose_change(context, Command::Work(WorkCommand::Rewrite(rewrite))).await?;
        self.shared.metrics.work_copies.increment(1);
        self.shared.metrics.work_copied_bytes.increment(length);
        Ok(committed)
    }
}
