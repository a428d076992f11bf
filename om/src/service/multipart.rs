//! Handlers for multipart upload requests.

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{Context, KeyService, reply};
use crate::core::command::{Command, CommitPart, CompleteUpload, InitiateUpload};
use crate::core::queries::list;
use crate::log::Log;
use crate::prepare::convert;

impl<L: Log> KeyService<L> {
    pub(super) async fn initiate_upload(
        &self,
        context: &Context<'_>,
        mut request: om::InitiateUpload,
    ) -> Result<Bytes, Error> {
        context.clear_owner_override(&mut request.meta);
        let purpose = (&request.bucket, ozone_iam::ServiceAction::GenerateDataKey);
        self.encryption.check_for_gateway(context, purpose, request.meta.as_ref()).await?;
        let initiate = InitiateUpload {
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            owner: context.owner(String::new())?,
            metadata: convert::upload_metadata(request.meta)?,
            random: self.shared.env.rng.next_u64(),
        };
        self.shared.propose_change(context, Command::InitiateUpload(initiate)).await
    }

    pub(super) async fn commit_part(&self, context: &Context<'_>, mut request: om::CommitPart) -> Result<Bytes, Error> {
        self.blocks.pool.record(&request.blocks);
        let shared = self.access.shared_blocks(context, request.shared.take()).await?;
        let commit = CommitPart { shared, ..self.checked_part(context, request)? };
        self.shared.propose_change(context, Command::CommitPart(commit)).await
    }

    /// Validates a `CommitPart` without shared blocks.
    pub(super) fn checked_part(&self, context: &Context<'_>, request: om::CommitPart) -> Result<CommitPart, Error> {
        self.encryption.check_part_segment(context, &request)?;
        Ok(CommitPart {
            holder: context.identity.client,
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            upload: convert::upload(&request.upload)?,
            part: convert::part(request.part)?,
            length: request.length,
            md5: convert::md5(request.md5)?,
            checksum: convert::checksum(request.checksum)?,
            salt: convert::salt(request.salt)?,
            overhead: convert::overhead(request.overhead, request.length)?,
            blocks: request.blocks,
            grants: convert::grants(request.grants),
            shared: None,
        })
    }

    pub(super) async fn list_parts(&self, request: om::ListParts) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let key = convert::key(request.key)?;
        let upload = convert::upload(&request.upload)?;
        let after = request.after_part;
        let limit = request.limit;
        let page =
            self.shared.read_blocking(move |view| list::parts(view, &address, &key, upload, after, limit)).await?;
        Ok(reply(Op::Parts(page)))
    }

    pub(super) async fn list_uploads(&self, context: &Context<'_>, request: om::ListUploads) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.clone())?;
        let page = self
            .access
            .read_blocking_checked(context, move |view, allowed| {
                list::uploads(view, &address, &request, allowed.permissions.as_ref())
            })
            .await?;
        Ok(reply(Op::Uploads(page)))
    }

    pub(super) async fn complete_upload(
        &self,
        context: &Context<'_>,
        request: om::CompleteUpload,
    ) -> Result<Bytes, Error> {
        let complete = CompleteUpload {
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            upload: convert::upload(&request.upload)?,
            parts: request.parts,
            checksum: convert::checksum(request.checksum)?,
            expected_length: request.expected_length,
            conditions: convert::conditions(request.conditions)?,
        };
        self.shared.propose_change(context, Command::CompleteUpload(complete)).await
    }

    pub(super) async fn abort_upload(&self, context: &Context<'_>, request: om::AbortUpload) -> Result<Bytes, Error> {
        let command = Command::AbortUpload {
            address: convert::address(request.bucket)?,
            key: convert::key(request.key)?,
            upload: convert::upload(&request.upload)?,
        };
        self.shared.propose_change(context, command).await
    }
}
