//! Handlers for open files, their leases, and the storage of files.

use bytes::Bytes;
use ozone_common::id::GrantId;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Block, LocatedBlock};
use ozone_proto::convert::{block_id, required};
use ozone_proto::om::v1::{self as om, om_response::Op, set_storage::Change};

use super::{Context, FileService, reply};
use crate::blocks::tokens::TokenRange;
use crate::core::command::{
    AddedBytes, Command, ConcatFiles, ObjectMetadata, OpenFile, OpenMode, SetStorage, StorageChange, SyncFile,
};
use crate::core::files::{file, stream};
use crate::log::Log;
use crate::prepare::convert;
use crate::tables::open::StreamRow;

/// LIMIT: maximum size of a write stream's gateway address and description of the writer.
const WRITE_STREAM_BYTES_MAX: usize = 8 << 10;

fn storage_policy(number: i32) -> Result<om::StoragePolicy, Error> {
    number.try_into().map_err(|_| Error::invalid(format!("unknown storage policy {number}")))
}

/// Parses the erasure coding of a path. Returns `None` for an empty text.
fn erasure_coding(text: &str) -> Result<Option<Replication>, Error> {
    let coding = Replication::parse_requested(text)?;
    if coding.media.is_some() || coding.scheme().is_none() && coding != Replication::THREE {
        return Err(Error::invalid(format!("invalid erasure coding `{text}`: expected a scheme or RATIS/THREE")));
    }
    Ok((!text.is_empty()).then_some(coding))
}

impl<L: Log> FileService<L> {
    pub(super) async fn open_file(&self, context: &Context<'_>, request: om::OpenFile) -> Result<Bytes, Error> {
        let mode = match om::OpenMode::try_from(request.mode) {
            Ok(om::OpenMode::Create) => OpenMode::Create,
            Ok(om::OpenMode::Overwrite) => OpenMode::Overwrite,
            Ok(om::OpenMode::Append) => OpenMode::Append,
            Err(_) => return Err(Error::invalid(format!("unknown open mode {}", request.mode))),
        };
        convert::name(&request.holder, "a writer")?;
        if request.meta.as_ref().is_some_and(|meta| meta.encryption.is_some()) {
            return Err(Error::invalid("an open file cannot choose its encryption: it gets the bucket's default"));
        }
        let address = convert::address(request.bucket)?;
        let mut meta = request.meta.unwrap_or_default();
        if mode != OpenMode::Append {
            meta.encryption = Box::pin(self.encryption.new_file_encryption(context, &address)).await?;
        }
        let ObjectMetadata { content_type, meta, replication, .. } = convert::object_metadata(Some(meta))?;
        let mut attributes = convert::new_attributes(request.attributes)?;
        if request.storage_policy != 0 || request.erasure_coding.is_some() {
            let own = &mut attributes.get_or_insert_default().requested;
            own.set_storage_policy(storage_policy(request.storage_policy)?);
            let coding = request.erasure_coding.as_deref().map(erasure_coding).transpose()?;
            own.erasure_coding = coding.map(|coding| coding.map_or(0, Replication::number));
        }
        let open = OpenFile {
            address: address.clone(),
            path: convert::key(request.path)?,
            holder: context.lease_holder(request.holder),
            mode,
            metadata: ObjectMetadata { content_type, meta, attributes, replication, ..ObjectMetadata::default() },
            require_parent: request.only_last,
            call_id: request.call,
        };
        if mode == OpenMode::Append {
            let command = Command::OpenFile(open.clone());
            Box::pin(self.prepare_lease_end(context, (&open.address, &open.path), command)).await?;
        }
        let hide_lease = mode == OpenMode::Create && !request.report_lease;
        match self.shared.propose_change(context, Command::OpenFile(open)).await {
            Ok(opened) if mode == OpenMode::Append => {
                Box::pin(self.encryption.decrypt_opened(context, address, opened)).await
            }
            Err(error) if error.code == ErrorCode::LeaseHeld && hide_lease => {
                Err(Error::new(ErrorCode::KeyAlreadyExists, error.message))
            }
            result => result,
        }
    }

    pub(super) async fn sync_file(&self, context: &Context<'_>, mut request: om::SyncFile) -> Result<Bytes, Error> {
        self.blocks.pool.record(&request.blocks);
        let shared = self.access.shared_blocks(context, request.shared.take()).await?;
        let mut sync = self.checked_sync(context, request)?;
        sync.data.share(shared)?;
        self.shared.propose_change(context, Command::SyncFile(sync)).await
    }

    /// Validates a `SyncFile` without shared blocks.
    pub(super) fn checked_sync(&self, context: &Context<'_>, request: om::SyncFile) -> Result<SyncFile, Error> {
        let segments: Vec<_> = request.segment.into_iter().chain(request.later_segments).collect();
        let encrypted_length = if segments.is_empty() { 0 } else { request.length };
        Ok(SyncFile {
            segments: self.encryption.checked_segments(segments, encrypted_length)?,
            holder: context.identity.client,
            address: convert::address(request.bucket)?,
            lease: request.lease,
            offset: request.offset,
            length: request.length,
            data: convert::data(
                request.blocks,
                request.grants,
                request.inline,
                request.is_inline,
                request.inline_crc32c,
            )?,
            close: request.close,
            replace_content: request.anew,
            replaced_blocks: request.replaces as usize,
            epoch: request.epoch,
            concat_id: request.concat,
            sets_time: request.sets_time,
            added: request.added_crc32c.map(|crc32c| AddedBytes { length: request.added_length, crc32c }),
            crc_format: request.crc_format.filter(|format| *format != om::CrcFormat::default()),
            members: self.shared.member_count(),
        })
    }

    pub(super) async fn resume_file(&self, context: &Context<'_>, request: om::ResumeFile) -> Result<Bytes, Error> {
        let om::ResumeFile { bucket, lease, holder, epoch } = request;
        convert::name(&holder, "a writer")?;
        let holder = context.lease_holder(holder);
        let address = convert::address(bucket)?;
        let resume = Command::ResumeFile { address: address.clone(), lease, holder, epoch };
        let opened = self.shared.propose_change(context, resume).await?;
        Box::pin(self.encryption.decrypt_opened(context, address, opened)).await
    }

    pub(super) async fn set_write_stream(
        &self,
        context: &Context<'_>,
        request: om::SetWriteStream,
    ) -> Result<Bytes, Error> {
        let om::SetWriteStream { bucket, lease, epoch, stream, grant } = request;
        let om::WriteStream { gateway, writer, block, offset } = required(stream, "stream")?;
        if gateway.len() + writer.len() > WRITE_STREAM_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the write stream exceeds the maximum of {WRITE_STREAM_BYTES_MAX} bytes"
            )));
        }
        let address = convert::address(bucket)?;
        let stream = StreamRow { gateway, writer, block, offset, epoch, ..StreamRow::default() };
        let holder = context.identity.client;
        let grant = GrantId(grant);
        self.streams().note_writer(holder, self.shared.env.clock.boot());
        self.shared.propose_change(context, Command::SetWriteStream { address, lease, stream, holder, grant }).await
    }

    pub(super) async fn get_write_stream(&self, request: om::GetWriteStream) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let lease = request.lease;
        let mut found = self.shared.read_blocking(move |view| stream::get(view, &address, lease)).await?;
        if let Some(stream) = found.stream.as_ref().filter(|stream| stream.block != 0 && stream.offset == found.length)
        {
            let id = block_id(stream.block)?;
            let location = self.blocks.locations.get(&[id.container()], true).await?.pop();
            found.block = location.map(|location| {
                let epoch = location.epoch;
                let range = TokenRange { container: id.container(), first_local: id.local(), count: 1, epoch };
                LocatedBlock {
                    block: Some(Block { id: id.get(), epoch, ..Block::default() }),
                    offset: stream.offset,
                    replicas: location.addresses(),
                    scheme: location.replication.scheme().map(|scheme| scheme.to_string()).unwrap_or_default(),
                    token: Some(
                        self.blocks
                            .tokens
                            .seal(range, self.shared.now_ms().saturating_add(self.shared.config.grant_ttl.as_millis())),
                    ),
                    ..LocatedBlock::default()
                }
            });
        }
        Ok(reply(Op::WriteStream(found)))
    }

    pub(super) async fn set_storage(&self, context: &Context<'_>, request: om::SetStorage) -> Result<Bytes, Error> {
        let change = match required(request.change, "change")? {
            Change::Replicas(count) => StorageChange::Replicas(count),
            Change::Policy(number) => StorageChange::Policy(storage_policy(number)?),
            Change::ErasureCoding(text) => StorageChange::ErasureCoding(erasure_coding(&text)?),
            Change::Follow(follow) => StorageChange::Follow(follow),
        };
        let address = convert::address(request.bucket)?;
        let path = convert::path(request.path)?;
        self.shared.propose_change(context, Command::SetStorage(SetStorage { address, path, change })).await
    }

    pub(super) async fn concat_files(&self, context: &Context<'_>, request: om::ConcatFiles) -> Result<Bytes, Error> {
        let sources = request.sources.into_iter().map(|source| Ok((convert::key(source.path)?, source.generation)));
        let mut concat = ConcatFiles {
            address: convert::address(request.bucket)?,
            target: convert::key(request.target)?,
            sources: sources.collect::<Result<_, Error>>()?,
            id: request.id,
            keys: None,
        };
        concat.keys = self.encryption.concat_keys(context, &concat).await?;
        self.shared.propose_change(context, Command::ConcatFiles(concat)).await
    }

    pub(super) async fn recover_lease(&self, context: &Context<'_>, request: om::RecoverLease) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let path = convert::key(request.path)?;
        let command = || Command::RecoverLease { address: address.clone(), path: path.clone() };
        // A filesystem gateway has just done itself what the OM would ask of it.
        if !context.identity.is_fs_gateway() {
            self.prepare_lease_end(context, (&address, &path), command()).await?;
        }
        self.shared.propose_change(context, command()).await
    }

    pub(super) async fn renew_lease(&self, context: &Context<'_>, request: om::RenewLease) -> Result<Bytes, Error> {
        convert::name(&request.holder, "a writer")?;
        self.shared.propose_change(context, Command::RenewLease { holder: context.lease_holder(request.holder) }).await
    }

    pub(super) async fn list_open_files(
        &self,
        context: &Context<'_>,
        request: om::ListOpenFiles,
    ) -> Result<Bytes, Error> {
        if request.bucket.is_none() && self.access.enforces_acls(context.identity) && !context.identity.admin {
            return Err(Error::new(ErrorCode::PermissionDenied, "only admins may list the open files of all buckets"));
        }
        let address = request.bucket.clone().map(|address| convert::address(Some(address))).transpose()?;
        let page = self.shared.read_blocking(move |view| file::list(view, address.as_ref(), &request)).await?;
        Ok(reply(Op::OpenFiles(page)))
    }
}
