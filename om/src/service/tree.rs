//! Handlers for renames, and for the directories of `FILE_SYSTEM_OPTIMIZED` buckets.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_request, om_response::Op};

use super::{Context, FileService, reply};
use crate::core::NamespaceView;
use crate::core::access::Allowed;
use crate::core::command::{Command, DeleteCondition, Rename, UpdateDirectory};
use crate::core::directories::{inodes, stat};
use crate::log::Log;
use crate::prepare::convert;
use crate::prepare::operations::Action;

impl<L: Log> FileService<L> {
    pub(super) async fn create_directory(
        &self,
        context: &Context<'_>,
        request: om::CreateDirectory,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let path = convert::key(request.path)?;
        let attributes = convert::new_attributes(request.attributes)?;
        let only_last = request.only_last;
        self.shared
            .propose_change(context, Command::CreateDirectory { address, path, attributes, require_parent: only_last })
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
        self.shared.propose_change(context, Command::UpdateDirectory(update)).await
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
        self.access.check_whole_tree(context).await?;
        self.shared.propose_move(context, Command::Rename(rename)).await
    }

    pub(super) async fn delete_path(&self, context: &Context<'_>, request: om::DeletePath) -> Result<Bytes, Error> {
        let command = self.delete_command(context, request).await?;
        self.shared.propose_move(context, command).await
    }

    /// Converts the request, after the checks of a whole tree that are too long for a command.
    pub(super) async fn delete_command(
        &self,
        context: &Context<'_>,
        request: om::DeletePath,
    ) -> Result<Command, Error> {
        let address = convert::address(request.bucket)?;
        let path = convert::key(request.path)?;
        let to_trash =
            request.to_trash && (request.has_client_trash || self.shared.config.trash_interval.as_millis() != 0);
        let recursive = request.recursive;
        let condition = match (request.if_closed_at, request.if_revision) {
            (0, 0) => None,
            (generation, 0) => Some(DeleteCondition::ClosedAt(generation)),
            (0, revision) => Some(DeleteCondition::Revision(revision)),
            _ => return Err(Error::invalid("a delete cannot require both a generation and a revision")),
        };
        if recursive {
            self.access.check_whole_tree(context).await?;
        }
        Ok(Command::DeletePath { address, path, recursive, to_trash, condition })
    }

    pub(super) async fn set_attributes(
        &self,
        context: &Context<'_>,
        request: om::SetAttributes,
    ) -> Result<Bytes, Error> {
        self.shared.propose_grant(context, Command::SetAttributes(convert::attributes(request)?)).await
    }

    pub(super) async fn get_status(&self, context: &Context<'_>, request: om::GetStatus) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let path = convert::path(request.path)?;
        self.shared.log.read_barrier().await?;
        let settings = self.shared.config.settings();
        let read = move |view: &NamespaceView<'_>, allowed: &Allowed<'_>| {
            let mut info = stat::status(view, &address, path.as_ref())?;
            if let Some(permissions) = &allowed.permissions {
                permissions.redact(view, path.as_ref().map_or(&[], |path| path.as_bytes()), &mut info)?;
            }
            if let Some(path) = &path {
                allowed.caller.withhold(view, &settings, (&address, path, None), &mut info)?;
            }
            Ok(info)
        };
        let info = self.access.read_checked(context, read).await?;
        Ok(reply(Op::KeyFound(om::KeyFound { info: Some(info), ..om::KeyFound::default() })))
    }

    pub(super) async fn lookup_inode(&self, context: &Context<'_>, request: om::LookupInode) -> Result<Bytes, Error> {
        let inode = request.inode;
        let found = self.shared.read_blocking(move |view| inodes::lookup(view, inode)).await?;
        let status =
            om_request::Op::GetStatus(om::GetStatus { bucket: found.bucket.clone(), path: found.path.clone() });
        let context = self.access.context(context.call, context.identity, Action::GetStatus, &status).await?;
        self.access.check_read_acls(&context).await.map_err(|error| match error.code {
            // Inode IDs are easy to guess, so the error must not reveal the path.
            ErrorCode::PermissionDenied => {
                Error::new(error.code, format!("user `{}` may not read inode {inode}", context.identity.user))
            }
            _ => error,
        })?;
        Ok(reply(Op::InodeFound(found)))
    }

    pub(super) async fn list_status(&self, context: &Context<'_>, request: om::ListStatus) -> Result<Bytes, Error> {
        let om::ListStatus { bucket, path, start_after, limit } = request;
        let listed = (convert::address(bucket)?, super::way::prefix_of(&path));
        let (address, path) = (listed.0.clone(), convert::path(path)?);
        // Encoding a page takes too long for the task that serves all calls of the session.
        let list = move |view: &NamespaceView<'_>, only: Option<&[Bytes]>| {
            let page = match only {
                None => stat::list(view, &address, path.as_ref(), &start_after, limit),
                only => stat::list_selected(
                    view,
                    &address,
                    path.as_ref(),
                    stat::Selection { after: &start_after, limit, only },
                ),
            };
            Ok(reply(Op::Keys(page?)))
        };
        self.access.list_or_way(context, (listed, false), list).await
    }

    pub(super) async fn content_summary(
        &self,
        context: &Context<'_>,
        request: om::GetContentSummary,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let path = convert::path(request.path)?;
        let summary = self
            .access
            .read_blocking_checked(context, move |view, _| stat::summary(view, &address, path.as_ref()))
            .await?;
        Ok(reply(Op::ContentSummary(summary)))
    }
}
