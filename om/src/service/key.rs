//! Handlers for key requests.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::{BlockId, BucketId, ContainerId};
use ozone_common::name::KeyName;
use ozone_common::replication::Replication;
use ozone_common::tag::OBJECT_TAGS_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::{FRAME_LEN, segment};
use ozone_proto::common::v1::{Block, LocatedBlock};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{Context, Om, reply};
use crate::core::command::{
    Address, Command, CommitKey, DeleteKey, LockChange, MetaChange, ObjectMetadata, RewriteKey, SetMeta,
};
use crate::core::permissions::{Permissions, hide_attributes};
use crate::core::queries::list;
use crate::core::queries::read::{self, KeyDetails};
use crate::core::versions::version;
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::prepare::convert;

/// Maximum number of parts that a lookup reads on a runtime thread. Objects with more parts are read on a blocking
/// thread.
const NONBLOCKING_PARTS_MAX: u32 = 64;

/// Removes the blocks that do not overlap the requested range. A `length` of 0 means to the end of the object. In an
/// encrypted object, a byte is stored up to `overhead` bytes after its plaintext offset, and a reader needs its whole
/// frame.
fn retain_blocks_in_range(blocks: &mut Vec<(BlockId, Block, u64)>, offset: u64, length: u64, overhead: u64) {
    let frame = if overhead == 0 { 0 } else { FRAME_LEN as u64 };
    let end = range_end(offset, length).saturating_add(overhead).saturating_add(frame);
    let offset = offset.saturating_sub(frame);
    blocks.retain(|(_, block, start)| *start < end && start.saturating_add(block.length) > offset);
}

/// Runs a listing of `prefix` without the directories that `permissions` hide.
fn list_permitted<T>(
    view: &NamespaceView<'_>,
    permissions: Option<&Permissions<'_>>,
    prefix: &[u8],
    list: impl FnOnce(&NamespaceView<'_>) -> Result<T, CoreError>,
) -> Result<T, CoreError> {
    match permissions {
        Some(permissions) => permissions.list(view, prefix, list),
        None => list(view),
    }
}

/// Describes a key for a reader with `permissions`.
fn describe_for(
    view: &NamespaceView<'_>,
    permissions: Option<&Permissions<'_>>,
    key: &KeyName,
    found: &read::FoundKey,
    want_data: bool,
) -> Result<KeyDetails, CoreError> {
    let mut details = read::describe_key(view, key, found, want_data)?;
    if permissions.is_some() {
        hide_attributes(&mut details.info, true);
    }
    Ok(details)
}

fn range_end(offset: u64, length: u64) -> u64 {
    if length == 0 { u64::MAX } else { offset.saturating_add(length) }
}

impl<L: Log> Om<L> {
    pub(super) async fn commit_key(&self, context: &Context<'_>, mut request: om::CommitKey) -> Result<Bytes, Error> {
        context.clear_owner_override(&mut request.meta);
        self.pool.record(&request.blocks);
        let encryption = request.meta.as_ref().and_then(|meta| meta.encryption.as_ref());
        convert::overhead(encryption.map_or(0, |encryption| encryption.overhead), request.length)?;
        let is_bucket_owners = request.meta.as_ref().is_some_and(|meta| meta.is_bucket_owners);
        let mut commit = CommitKey {
            holder: context.identity.client,
            owner: if is_bucket_owners { String::new() } else { context.owner(String::new())? },
            address: convert::address(request.bucket)?,
            bucket: (request.bucket_id != 0).then_some(BucketId(request.bucket_id)),
            key: convert::key(request.key)?,
            length: request.length,
            metadata: ObjectMetadata {
                attributes: convert::new_attributes(request.attributes)?,
                assigned_id: convert::assigned_id(&request.version)?,
                ..convert::object_metadata(request.meta)?
            },
            data: convert::data(
                request.blocks,
                request.grants,
                request.inline,
                request.is_inline,
                request.inline_crc32c,
            )?,
            event: convert::origin(request.origin)?,
            append: request.append,
            conditions: convert::conditions(request.conditions)?,
            members: self.member_count(),
        };
        let meta = &mut commit.metadata.meta;
        self.apply_segments(context, meta, request.segments, request.length, request.is_plaintext)?;
        self.propose_change(context, Command::CommitKey(commit)).await
    }

    pub(super) async fn rewrite_key(&self, context: &Context<'_>, request: om::RewriteKey) -> Result<Bytes, Error> {
        self.pool.record(&request.blocks);
        let rewrite = RewriteKey {
            holder: context.identity.client,
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            generation: request.generation,
            replication: Replication::parse_requested(&request.replication)?,
            blocks: request.blocks,
            grants: convert::grants(request.grants),
        };
        self.propose_change(context, Command::RewriteKey(rewrite)).await
    }

    pub(super) async fn lookup_key(&self, context: &Context<'_>, mut request: om::LookupKey) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.take())?;
        let key = convert::key(std::mem::take(&mut request.key))?;
        self.log.read_barrier().await?;
        let found = self.read_key(context, address, key, &request).await?;
        let KeyDetails { settings_revision: settings, info, mut blocks, inline, inline_crc32c, segments } = found;
        let encryption = info.meta.as_ref().and_then(|meta| meta.encryption.as_ref());
        let overhead = encryption.map_or(0, |encryption| encryption.overhead);
        retain_blocks_in_range(&mut blocks, request.data_offset, request.data_length, overhead);
        let mut response = om::KeyFound { info: Some(info), settings, inline_crc32c, segments, ..Default::default() };
        if request.want_data && response.segments.is_empty() {
            response.segments = segment::list(&response);
        }
        if !response.segments.is_empty() && !request.omit_keys {
            let range = request.data_offset..range_end(request.data_offset, request.data_length);
            Box::pin(self.add_segment_keys(context, &mut response, range)).await;
        }
        if let Some(bytes) = inline {
            response.inline = bytes;
            response.is_inline = true;
        }
        if !blocks.is_empty() {
            let containers: Vec<ContainerId> = blocks.iter().map(|(id, ..)| id.container()).collect();
            let locations = match self.locations.get(&containers, request.refresh).await {
                Err(error) if error.code == ErrorCode::ContainerNotFound => {
                    let replication = response.info.as_ref().map_or("", |info| &info.replication).parse()?;
                    Box::pin(self.locate_unrecorded(&containers, replication)).await?
                }
                result => result?,
            };
            let now_ms = self.now_ms();
            self.metrics.tokens.increment(blocks.len() as u64);
            response.blocks = blocks
                .into_iter()
                .zip(locations)
                .map(|((stored, block, offset), location)| {
                    let (id, located) = location.locate(stored);
                    LocatedBlock {
                        lease_token: (id != stored).then(|| self.tokens.read(stored, block.epoch, now_ms)),
                        token: Some(self.tokens.read(id, block.epoch, now_ms)),
                        block: Some(Block { id: id.get(), ..block }),
                        offset,
                        ..located
                    }
                })
                .collect();
        }
        Ok(reply(Op::KeyFound(response)))
    }

    /// Reads a key's row. If its data or parts are in other rows, reads all rows from one snapshot, so that a
    /// concurrent overwrite cannot produce a mix of two versions.
    async fn read_key(
        &self,
        context: &Context<'_>,
        address: Address,
        key: KeyName,
        request: &om::LookupKey,
    ) -> Result<KeyDetails, Error> {
        let want_data = request.want_data;
        let selector = read::KeySelector {
            content: request.content,
            version: convert::version(&request.version)?,
            include_markers: request.markers,
        };
        let (target, is_admin) = (Arc::new((address, key)), context.identity.admin);
        let first_target = target.clone();
        let first_read = self.read_checked(context, move |view, permissions| {
            let (address, key) = &*first_target;
            let found = read::find_key(view, address, key, selector)?;
            let has_many_parts = found.row.etag_parts > NONBLOCKING_PARTS_MAX;
            // Only an admin's view is not a snapshot.
            let is_complete = !found.spans_rows(want_data) || !has_many_parts && !is_admin;
            let details = is_complete.then(|| describe_for(view, permissions, key, &found, want_data));
            Ok((details.transpose()?, has_many_parts))
        });
        let (details, has_many_parts) = first_read.await?;
        if let Some(details) = details {
            return Ok(details);
        }
        let read = move |view: &NamespaceView<'_>, permissions: Option<&Permissions<'_>>| {
            let (address, key) = &*target;
            let found = read::find_key(view, address, key, selector)?;
            describe_for(view, permissions, key, &found, want_data)
        };
        if has_many_parts {
            self.read_blocking_checked(context, read).await
        } else {
            self.read_checked(context, read).await
        }
    }

    pub(super) async fn stat_keys(&self, context: &Context<'_>, request: om::StatKeys) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let keys = request.keys.into_iter().map(convert::key).collect::<Result<Vec<_>, _>>()?;
        let stats = self.read_blocking_checked(context, move |view, _| read::stat_keys(view, &address, &keys)).await?;
        Ok(reply(Op::KeyStats(stats)))
    }

    pub(super) async fn list_keys(&self, context: &Context<'_>, request: om::ListKeys) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.clone())?;
        // Encode the page on the blocking thread too, because encoding takes too long for a runtime thread.
        self.read_blocking_checked(context, move |view, permissions| {
            let page = list_permitted(view, permissions, &request.prefix, |view| list::keys(view, &address, &request))?;
            Ok(reply(Op::Keys(page)))
        })
        .await
    }

    pub(super) async fn list_versions(&self, context: &Context<'_>, request: om::ListVersions) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.clone())?;
        self.read_blocking_checked(context, move |view, permissions| {
            let page =
                list_permitted(view, permissions, &request.prefix, |view| version::list(view, &address, &request))?;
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
        self.propose_change(context, Command::SetMeta(set)).await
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
        self.propose_change(context, Command::SetMeta(set)).await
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
        self.propose_change(context, Command::SetMeta(set)).await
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
        self.propose_change(context, Command::DeleteKey(delete)).await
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
        self.propose_change(context, Command::DeleteKeys { address, keys, bypass }).await
    }
}
