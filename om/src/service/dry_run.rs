//! The handler for `Authorize`, which runs the checks of another operation without executing it.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::{Context, Om, reply};
use crate::core::command::Command;
use crate::core::empty_response;
use crate::core::queries::read::{self, KeySelector};
use crate::log::Log;
use crate::prepare::authorize::authorize;
use crate::prepare::{convert, operations};

impl<L: Log> Om<L> {
    pub(super) async fn authorize_only(&self, outer: &Context<'_>, request: om::Authorize) -> Result<Bytes, Error> {
        let op = operations::wrapped(&request).ok_or_else(|| {
            Error::new(ErrorCode::NotSupported, "the operation to authorize is missing or unknown to this OM version")
        })?;
        let (action, resource) = operations::classify(&op);
        authorize(outer.identity, action, &resource)?;
        operations::check_bounds(&op)?;
        let context = &self.access.context(outer.call, outer.identity, action, &op).await?;
        self.shared.log.read_barrier().await?;
        match op {
            Op::CommitKey(commit) => {
                let om::CommitKey { bucket, bucket_id, key, length, meta, append, extends_inline, attributes, .. } =
                    commit;
                // An inline value may use less quota than blocks would, and reaches no datanode.
                let length = if length <= self.shared.inline_max_setting().into() { 0 } else { length };
                let meta = meta.map(|meta| om::ObjectMeta { encryption: None, ..meta });
                let commit = om::CommitKey {
                    bucket,
                    bucket_id,
                    key,
                    length,
                    meta,
                    append,
                    extends_inline,
                    attributes,
                    ..Default::default()
                };
                self.shared.check_commit(context, Command::CommitKey(self.keys.key_commit(context, commit)?)).await?;
            }
            Op::CommitPart(om::CommitPart { bucket, key, upload, part, length, .. }) => {
                let commit = om::CommitPart { bucket, key, upload, part, length, ..Default::default() };
                self.shared
                    .check_commit(context, Command::CommitPart(self.keys.checked_part(context, commit)?))
                    .await?;
            }
            Op::SyncFile(om::SyncFile { bucket, lease, offset, length, epoch, .. }) => {
                let sync = om::SyncFile { bucket, lease, offset, length, epoch, ..Default::default() };
                let checked =
                    self.shared.check_commit(context, Command::SyncFile(self.files.checked_sync(context, sync)?)).await;
                checked.map_err(|error| match error.code {
                    // A client of 0.3.0 would take this for an OM that lacks the check.
                    ErrorCode::NotSupported => Error::new(ErrorCode::PermissionDenied, error.message),
                    _ => error,
                })?;
            }
            Op::DeletePath(delete) => {
                self.shared.check_commit(context, self.files.delete_command(context, delete).await?).await?;
            }
            Op::LookupKey(om::LookupKey { bucket, key, version, content, .. }) if content != 0 => {
                let address = convert::address(bucket)?;
                let key = convert::key(key)?;
                let selector = KeySelector { content, version: convert::version(&version)?, include_markers: false };
                self.access
                    .read_checked(context, move |view, _| read::find_key(view, &address, &key, selector).map(drop))
                    .await?;
            }
            _ => self.access.read_checked(context, |_, _| Ok(())).await?,
        }
        Ok(reply(empty_response()))
    }
}
