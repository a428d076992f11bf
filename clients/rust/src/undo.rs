//! Builds the request that undoes a restore.

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;

use crate::client::Client;
use crate::context::CallContext;

impl Client {
    /// Returns the request that undoes `restore`, for [`Client::plan_restore`] and [`Client::start_restore`].
    ///
    /// # Errors
    /// The OM's reason if the restore cannot be undone.
    ///
    /// # Examples
    /// ```no_run
    /// # use ozone_client::{CallContext, Client, proto::om::v1 as om};
    /// # async fn example(client: &Client, ctx: &CallContext, bucket: om::BucketAddress,
    /// #     restore: om::RestoreStatus) -> Result<(), ozone_common::Error> {
    /// let request = client.undo_request(ctx, bucket, &restore).await?;
    /// println!("started restore {}", client.start_restore(ctx, request).await?.id);
    /// # Ok(()) }
    /// ```
    pub async fn undo_request(
        &self,
        ctx: &CallContext,
        bucket: om::BucketAddress,
        restore: &om::RestoreStatus,
    ) -> Result<om::StartRestore, Error> {
        let plan = |request: &om::StartRestore| {
            self.plan_restore(ctx, om::PlanRestore { restore: Some(request.clone()), limit: 1, ..Default::default() })
        };
        let by_id = om::StartRestore { bucket: Some(bucket), undo: restore.id, ..Default::default() };
        let refusal = match plan(&by_id).await {
            Err(error) if error.code == ErrorCode::InvalidArgument && !restore.undo_snapshot.is_empty() => error,
            planned => return planned.map(|_| by_id),
        };
        // An OM of release 0.3.0 does not know `undo`. It needs the snapshot and the paths, and has no confirmations.
        // ORDER: the last path is undone first, because it may refer to the others, as a table's pointer does.
        let paths = restore.paths.iter().rev().map(om::RestorePath::for_undo).collect();
        let by_name = om::StartRestore { snapshot: format!("/{}", restore.undo_snapshot), paths, undo: 0, ..by_id };
        if plan(&by_name).await?.confirmation.is_empty() { Ok(by_name) } else { Err(refusal) }
    }
}
