//! Checks the entries of a large directory against Ranger's policies before it is moved or deleted, because the command
//! would delay all others with that.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};

use super::prefetch::dry_run_stamp;
use super::{Context, Shared};
use crate::core::access::{Caller, TreeScan};
use crate::core::command::{Command, CommandRequest, Rename};
use crate::core::{CoreError, NamespaceView, check_commit};
use crate::log::Log;
use crate::migrate;

impl<L: Log> Shared<L> {
    /// Proposes a command that renames or deletes an entry.
    pub(super) async fn propose_move(&self, context: &Context<'_>, command: Command) -> Result<Bytes, Error> {
        self.admit_change().await?;
        let mut request =
            CommandRequest { caller: context.caller(), acl_checks: context.required_access.clone(), command };
        if context.ranger.has_engines()
            && !request.caller.admin
            && self.log.layout()?.is_some_and(migrate::records_moves)
        {
            let (settings, stamp) = (self.config.settings(), dry_run_stamp(self.now_ms()));
            let caller = Caller { tree_scan: TreeScan::Whole, ..request.caller.clone() };
            let dry_run = CommandRequest { caller, ..request.clone() };
            let scan = self.read_blocking(move |view| {
                let (Command::Rename(Rename { address, from: path, .. }) | Command::DeletePath { address, path, .. }) =
                    &dry_run.command
                else {
                    return Ok(TreeScan::Limited);
                };
                let Some(scan) = TreeScan::of_large_directory(view, address, path)? else {
                    return Ok(TreeScan::Limited);
                };
                // The view has no cache, so that the discarded effects cannot reach one.
                match check_commit(
                    &settings,
                    &NamespaceView::uncached(view).with_limits(settings.limits),
                    stamp,
                    dry_run,
                ) {
                    Ok(()) => Ok(scan),
                    // The command reports this itself, unless the call is a retry.
                    Err(CoreError::Rejected(error)) if error.code != ErrorCode::PermissionDenied => {
                        Ok(TreeScan::Limited)
                    }
                    Err(error) => Err(error),
                }
            });
            request.caller.tree_scan = Box::pin(scan).await?;
        }
        self.propose_request(context, request).await
    }
}
