//! Handlers for renames, and for the directories of `FILE_SYSTEM_OPTIMIZED` buckets.

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{Context, Om, reply};
use crate::core::NamespaceView;
use crate::core::command::{Command, Rename, UpdateDirectory};
use crate::core::directories::stat;
use crate::log::Log;
use crate::prepare::convert;

impl<L: Log> Om<L> {
    pub(super) async fn create_directory(
        &self,
        context: &Context<'_>,
        request: om::CreateDirectory,
    ) -> Result<Bytes, Error> {
        let (address, path) = (convert::address(request.bucket)?, convert::key(request.path)?);
        let attributes = convert::new_attributes(request.attributes)?;
        let only_last = request.only_last;
        self.propose_change(context, Command::CreateDirectory { address, path, attributes, require_parent: only_last })
            .await
    }

    pub(super) async fn update_directory(
        &self,
        context: &Context<'_>,
        request: om::UpdateDirectory,
    ) -> Result<Bytes, Error> {
        let update = UpdateDirectory {
            address: convert::address(request.bucket)?,
            path: convert::key(request.path)?,
            quota_bytes: request.quota_bytes,
            quota_names: request.quota_names,
            snapshottable: request.snapshottable,
        };
        self.propose_change(context, Command::UpdateDirectory(update)).await
    }

    pub(super) async fn rename_key(&self, context: &Context<'_>, request: om::RenameKey) -> Result<Bytes, Error> {
        let rename = Rename {
            address: convert::address(request.bucket)?,
            from: convert::key(request.from)?,
            to: convert::key(request.to)?,
            replace: request.replace,
            key_only: request.key_only,
            if_from: convert::conditions(request.if_from)?,
            if_to: convert::conditions(request.if_to)?,
            call_id: request.call,
        };
        self.propose_change(context, Command::Rename(rename)).await
    }

    pub(super) async fn delete_path(&self, context: &Context<'_>, request: om::DeletePath) -> Result<Bytes, Error> {
        let (address, path) = (convert::address(request.bucket)?, convert::key(request.path)?);
        let to_trash = request.to_trash && self.config.trash_interval.as_millis() != 0;
        let (recursive, if_closed_at) = (request.recursive, request.if_closed_at);
        self.propose_change(context, Command::DeletePath { address, path, recursive, to_trash, if_closed_at }).await
    }

    pub(super) async fn set_attributes(
        &self,
        context: &Context<'_>,
        request: om::SetAttributes,
    ) -> Result<Bytes, Error> {
        self.propose_change(context, Command::SetAttributes(convert::attributes(request)?)).await
    }

    pub(super) async fn get_status(&self, request: om::GetStatus) -> Result<Bytes, Error> {
        let (address, path) = (convert::address(request.bucket)?, convert::path(request.path)?);
        self.log.read_barrier().await?;
        let info =
            stat::status(&NamespaceView::cached(&*self.log.store(), &self.directories), &address, path.as_ref())?;
        Ok(reply(Op::KeyFound(om::KeyFound { info: Some(info), ..om::KeyFound::default() })))
    }

    pub(super) async fn list_status(&self, request: om::ListStatus) -> Result<Bytes, Error> {
        let (address, path) = (convert::address(request.bucket)?, convert::path(request.path)?);
        let (after, limit) = (request.start_after, request.limit);
        let list = move |view: &NamespaceView<'_>| stat::list(view, &address, path.as_ref(), &after, limit);
        Ok(reply(Op::Keys(self.read_blocking(list).await?)))
    }

    pub(super) async fn content_summary(&self, request: om::GetContentSummary) -> Result<Bytes, Error> {
        let (address, path) = (convert::address(request.bucket)?, convert::path(request.path)?);
        self.log.read_barrier().await?;
        // Read from a snapshot, so that the row and its usage counters are consistent.
        let summary = stat::summary(
            &NamespaceView::cached(&*self.log.store().snapshot(), &self.directories),
            &address,
            path.as_ref(),
        )?;
        Ok(reply(Op::ContentSummary(summary)))
    }
}
