//! Handlers for snapshots of buckets and directories, and for their schedules.

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::acl::Right;
use ozone_common::id::DirectoryId;
use ozone_common::limits::PATH_PART_LENGTH_MAX;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{BucketService, Context, Shared, reply};
use crate::core::command::{Command, ScheduleOf};
use crate::core::snapshots::{diff, schedule, snapshot, snapshottable};
use crate::core::{NamespaceView, bucket_address};
use crate::log::Log;
use crate::prepare::convert;

/// Rejects a snapshot name that is not a valid path component. A name with `:` would prevent Hadoop clients from
/// listing `.snapshot`.
pub(super) fn check_name(name: &str) -> Result<(), Error> {
    let is_reserved = matches!(name, "" | "." | ".." | ".snapshot");
    let has_invalid_char = name.chars().any(|character| matches!(character, '/' | ':') || character.is_control());
    if is_reserved || has_invalid_char || name.len() > PATH_PART_LENGTH_MAX {
        let rule = format!("a file name of 1 to {PATH_PART_LENGTH_MAX} bytes without `:` or control characters");
        return Err(Error::invalid(format!("invalid snapshot name: must be {rule}")));
    }
    Ok(())
}

/// LIMIT: missed snapshots that the status names.
const MISSED_MAX: usize = 100;

impl<L: Log> Shared<L> {
    /// Returns a message for each of the buckets that have lacked a scheduled snapshot for the longest.
    pub(super) fn missed_snapshot_messages(&self) -> Result<Vec<String>, Error> {
        let first = self.schedules.lock().missed(self.now_ms(), MISSED_MAX);
        let view = self.log.view();
        let mut messages = Vec::new();
        for (bucket, cause) in first {
            let address = bucket_address(&view, bucket)?;
            messages.extend(address.map(|address| format!("bucket `{address}` lacks a scheduled snapshot: {cause}")));
        }
        Ok(messages)
    }
}

impl<L: Log> BucketService<L> {
    pub(super) async fn set_schedule(
        &self,
        context: &Context<'_>,
        request: om::SetSnapshotSchedule,
    ) -> Result<Bytes, Error> {
        let of = convert::schedule_of(request.bucket)?;
        let schedule = match of {
            ScheduleOf::Volume(_) => convert::schedule(request.schedule)?,
            ScheduleOf::Bucket(_) => convert::bucket_schedule(request.schedule)?,
        };
        self.shared.propose_change(context, Command::SetSchedule(of, schedule)).await
    }

    pub(super) async fn get_schedule(&self, request: om::GetSnapshotSchedule) -> Result<Bytes, Error> {
        let of = convert::schedule_of(request.bucket)?;
        // Only the leader knows the snapshots that it has missed.
        self.shared.log.require_leader().await?;
        let now_ms = self.shared.now_ms();
        let (info, bucket) = self.shared.read_blocking(move |view| schedule::info(view, &of, now_ms)).await?;
        // The rows may be newer than the queue.
        let due = bucket.filter(|_| (1..=now_ms).contains(&info.next_ms));
        let missed = due.and_then(|bucket| self.shared.schedules.lock().cause_of_miss(bucket, now_ms));
        Ok(reply(Op::SnapshotSchedule(om::SnapshotScheduleInfo { missed: missed.unwrap_or_default(), ..info })))
    }

    pub(super) async fn create_snapshot(
        &self,
        context: &Context<'_>,
        request: om::CreateSnapshot,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let name = request.name;
        check_name(name.rsplit('/').next().unwrap_or_default())?;
        self.shared.propose_change(context, Command::CreateSnapshot { address, caller: context.caller(), name }).await
    }

    pub(super) async fn delete_snapshot(
        &self,
        context: &Context<'_>,
        request: om::DeleteSnapshot,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        self.shared
            .propose_change(context, Command::DeleteSnapshot { address, caller: context.caller(), name: request.name })
            .await
    }

    pub(super) async fn rename_snapshot(
        &self,
        context: &Context<'_>,
        request: om::RenameSnapshot,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let to = request.to;
        check_name(&to)?;
        self.shared
            .propose_change(
                context,
                Command::RenameSnapshot { address, caller: context.caller(), name: request.name, to },
            )
            .await
    }

    pub(super) async fn info_snapshot(&self, request: om::InfoSnapshot) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        self.shared.log.read_barrier().await?;
        Ok(reply(Op::Snapshot(snapshot::info(
            &NamespaceView::uncached(&self.shared.log.view()),
            &address,
            &request.name,
        )?)))
    }

    pub(super) async fn list_snapshots(&self, request: om::ListSnapshots) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.clone())?;
        let page = self.shared.read_blocking(move |view| snapshot::list(view, &address, &request)).await?;
        Ok(reply(Op::Snapshots(page)))
    }

    pub(super) async fn list_snapshottable(
        &self,
        context: &Context<'_>,
        request: om::ListSnapshottable,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let start = DirectoryId(request.start);
        self.access
            .read_blocking_checked(context, move |view, allowed| {
                let mut page = snapshottable::list(view, &address, start)?;
                // As in HDFS, users see only their own directories.
                if let Some(permissions) = &allowed.permissions {
                    page.directories
                        .retain(|found| found.info.as_ref().is_some_and(|info| permissions.is_user(&info.owner)));
                }
                Ok(reply(Op::Snapshottable(page)))
            })
            .await
    }

    pub(super) async fn diff_snapshots(
        &self,
        context: &Context<'_>,
        request: om::DiffSnapshots,
    ) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket.clone())?;
        let mut listing = self.access.read_check(context);
        self.access
            .read_blocking_checked(context, move |view, allowed| {
                // A diff shows the names that a listing of the bucket would.
                listing.required.iter_mut().for_each(|required| required.right = Right::List);
                listing.run(view)?;
                Ok(reply(Op::SnapshotDiff(diff::page(view, &address, &request, allowed.permissions.as_ref())?)))
            })
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_name_must_be_valid_path_component() {
        let longest = "n".repeat(PATH_PART_LENGTH_MAX);
        for invalid in ["", ".", "..", ".snapshot", "a/b", "10:00", "a\nb", &format!("{longest}n")] {
            assert!(check_name(invalid).is_err(), "{invalid}");
        }
        for valid in ["monday", "s20261225-100000.000", "día 1", &longest] {
            check_name(valid).unwrap();
        }
    }
}
