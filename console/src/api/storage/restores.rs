//! Restores of a bucket or of parts of it, from a snapshot or as of a time. They run in the OM.

use bytes::Bytes;
use http::StatusCode;
use ozone_client::proto::om::v1 as om;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{BucketPath, lossy, non_empty};
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::page::{Page, Paging, decode_cursor, encode_cursor};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new()
        .routes(routes!(list_restores, start_restore))
        .routes(routes!(plan_restore))
        .routes(routes!(get_restore))
        .routes(routes!(list_skipped_changes))
        .routes(routes!(cancel_restore))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct RestoreId {
    /// The restore's ID.
    #[param(pattern = "^[1-9][0-9]{0,18}$", example = "1")]
    restore: String,
}

fn parse_id(id: &str) -> Result<u64, ApiError> {
    id.parse().ok().filter(|id| *id != 0).ok_or_else(|| ApiError::bad_request("expected the ID of a restore"))
}

/// A part of a bucket to restore.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RestorePath {
    /// A key, a directory, or a prefix that ends with `/`. Empty for the whole bucket.
    #[schema(example = "2026/")]
    path: String,
    /// Where to restore it, in the restore's bucket. The default is the same path.
    to: Option<String>,
    /// Keep the keys that the source lacks, instead of deleting them.
    #[serde(default)]
    keep_new: bool,
    /// Allow `to` to have contents, which the restore then replaces.
    #[serde(default)]
    overwrite: bool,
    /// Treat `path` and `to` as prefixes although they do not end with `/`. Only in the layout `OBJECT_STORE`.
    #[serde(default)]
    is_prefix: bool,
}

impl From<RestorePath> for om::RestorePath {
    fn from(RestorePath { path, to, keep_new, overwrite, is_prefix }: RestorePath) -> Self {
        Self { path: path.into(), to: to.unwrap_or_default().into(), keep_new, overwrite, is_prefix }
    }
}

impl From<om::RestorePath> for RestorePath {
    fn from(om::RestorePath { path, to, keep_new, overwrite, is_prefix }: om::RestorePath) -> Self {
        Self { path: lossy(&path), to: non_empty(lossy(&to)), keep_new, overwrite, is_prefix }
    }
}

/// Another bucket than that of the restore.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RestoreBucket {
    volume: String,
    bucket: String,
}

/// What to restore. Exactly one of `snapshot`, `asOf` and `undo` is required.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RestoreRequest {
    /// The snapshot to restore from. `DIR/NAME` is that of a directory, and `/NAME` that of the bucket. A bare
    /// `NAME` is looked up in the directories above the paths, innermost first, and then in the bucket.
    #[schema(example = "before-cleanup", min_length = 1)]
    snapshot: Option<String>,
    /// Restore the versions that were current then or, without a history of that time, the latest snapshot up to it.
    as_of: Option<Time>,
    /// The bucket that has the snapshot or the versions, if it is another one. The restored keys are then the caller's
    /// copies.
    source_bucket: Option<RestoreBucket>,
    /// The ID of a restore to undo. Its targets return to their state before it. This excludes `paths`.
    undo: Option<String>,
    /// The paths, whose targets must not overlap. The default is the whole bucket.
    #[serde(default)]
    #[schema(max_items = 100)]
    paths: Vec<RestorePath>,
    /// The `confirmation` of a dry run of this request. The restore then has that dry run's source, and skips each path
    /// that has changed since.
    confirmation: Option<String>,
}

impl RestoreRequest {
    async fn resolve(self, state: &State, caller: &Caller, path: &BucketPath) -> Result<om::StartRestore, ApiError> {
        let confirmation = decode_cursor(&self.confirmation.unwrap_or_default());
        let confirmation = confirmation.map_err(|_| ApiError::bad_request("`confirmation` is not from a dry run"))?;
        let paths = self.paths.into_iter().map(Into::into).collect();
        let request = om::StartRestore { bucket: Some(path.address()), paths, ..Default::default() };
        let request = match (self.snapshot, self.as_of, self.undo) {
            (Some(snapshot), None, None) => om::StartRestore { snapshot, ..request },
            // To the OM, 0 means that no time is given.
            (None, Some(Time(ms)), None) => om::StartRestore { as_of_ms: ms.max(1), ..request },
            (None, None, Some(id)) if request.paths.is_empty() && self.source_bucket.is_none() => {
                undo(state, caller, path, parse_id(&id)?).await?
            }
            _ => {
                let text = "give one of `snapshot`, `asOf` and `undo`, and no `paths` or `sourceBucket` with `undo`";
                return Err(ApiError::bad_request(text));
            }
        };
        let request = match self.source_bucket {
            Some(RestoreBucket { volume, bucket }) => request.with_other_bucket(om::BucketAddress { volume, bucket }),
            None => request,
        };
        Ok(om::StartRestore { confirmation: confirmation.into(), ..request })
    }
}

/// Returns the request that undoes the restore with `id`.
async fn undo(state: &State, caller: &Caller, path: &BucketPath, id: u64) -> Result<om::StartRestore, ApiError> {
    let request = om::GetRestore { bucket: Some(path.address()), id, ..Default::default() };
    let restore = state.client.get_restore(&caller.context(), request).await?;
    if let Some(reason) = restore.obstacle_to_undo() {
        return Err(ApiError::new(StatusCode::CONFLICT, "CANNOT_UNDO", format!("cannot undo restore {id}: {reason}")));
    }
    Ok(state.client.undo_request(&caller.context(), path.address(), &restore).await?)
}

/// The state that a restore brings back.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct RestoreSource {
    /// The bucket whose state is restored, if it is not the restore's.
    bucket: Option<RestoreBucket>,
    /// The time whose state is restored.
    moment: Time,
    /// The snapshot, as `NAME` or `DIR/NAME`. Null if versions are used.
    snapshot: Option<String>,
    snapshot_created: Option<Time>,
    /// If the restore uses versions, the time at which they were current.
    versions_as_of: Option<Time>,
    /// If a versioned bucket is restored to a time from a snapshot, the reason why its versions do not suffice.
    history_gap: Option<String>,
    /// If the restore undoes another one, that restore's ID.
    undone: Option<String>,
    /// Whether directories may keep their present quotas and permission to have snapshots, because the snapshot
    /// predates the upgrade from release 0.3.0.
    may_lack_quotas: bool,
}

impl From<om::RestoreSource> for RestoreSource {
    fn from(source: om::RestoreSource) -> Self {
        Self {
            moment: Time(source.moment_ms()),
            bucket: source.bucket.map(|om::BucketAddress { volume, bucket }| RestoreBucket { volume, bucket }),
            snapshot: non_empty(source.snapshot),
            snapshot_created: Time::optional(source.snapshot_created_ms),
            versions_as_of: Time::optional(source.versions_as_of_ms),
            history_gap: non_empty(source.history_gap),
            undone: (source.undone != 0).then(|| source.undone.to_string()),
            may_lack_quotas: source.may_lack_quotas,
        }
    }
}

/// What a restore does to an entry. `replace` brings back a key's contents, and `update` only its metadata.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
enum RestoreAction {
    Create,
    Replace,
    Update,
    Rename,
    Delete,
}

/// One change of a restore.
#[derive(Serialize, ToSchema)]
struct RestoreChange {
    action: RestoreAction,
    /// The path in the bucket. That of a directory ends with `/`.
    path: String,
    /// For a rename, the path that the entry has before the restore.
    from: Option<String>,
    /// The size of a key that is created or replaced, and otherwise 0.
    size: u64,
    /// If the restore has skipped the change, or a dry run knows that it would, the cause.
    cause: Option<String>,
}

impl From<om::RestoreChange> for RestoreChange {
    fn from(change: om::RestoreChange) -> Self {
        let action = match change.action() {
            om::RestoreAction::Create => RestoreAction::Create,
            om::RestoreAction::Replace => RestoreAction::Replace,
            om::RestoreAction::Update | om::RestoreAction::Unspecified => RestoreAction::Update,
            om::RestoreAction::Rename => RestoreAction::Rename,
            om::RestoreAction::Delete => RestoreAction::Delete,
        };
        let (path, from) = (lossy(&change.path), non_empty(lossy(&change.from)));
        Self { action, path, from, size: change.length, cause: non_empty(change.cause) }
    }
}

/// The number of changes of each kind.
#[derive(Serialize, ToSchema)]
struct RestoreCounts {
    created: u64,
    replaced: u64,
    updated: u64,
    renamed: u64,
    deleted: u64,
    /// The sum of the five counts.
    total: u64,
    /// The size of the keys that are created or replaced. They share their data with the source.
    bytes: u64,
}

impl From<om::RestoreCounts> for RestoreCounts {
    fn from(counts: om::RestoreCounts) -> Self {
        let om::RestoreCounts { created, replaced, updated, renamed, deleted, bytes } = counts;
        Self { created, replaced, updated, renamed, deleted, total: counts.total(), bytes }
    }
}

/// One page of the changes that a restore would make.
#[derive(Serialize, ToSchema)]
struct RestorePlan {
    source: RestoreSource,
    /// The changes of this page. Any page can be empty.
    items: Vec<RestoreChange>,
    /// The value of `after` for the next page, or null if this page is the last.
    #[schema(required = true)]
    next: Option<String>,
    /// The sums over this page and all earlier ones.
    counts: RestoreCounts,
    /// In the last page, the reason why the restore would fail before its first change, such as a quota.
    refusal: Option<String>,
    /// The value with which to start exactly this restore. It is the same in all pages.
    confirmation: Option<String>,
}

/// The state of a restore. In `checking`, it has changed nothing yet. In `incomplete`, it has skipped some changes.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
enum RestoreState {
    Checking,
    Running,
    Done,
    Incomplete,
    Failed,
    Cancelled,
}

/// A restore and its progress.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Restore {
    id: String,
    state: RestoreState,
    /// The user who started the restore, and whose permissions it has.
    user: String,
    source: RestoreSource,
    paths: Vec<RestorePath>,
    /// The snapshot of the paths before the restore. Null if it was deleted, or the restore has changed nothing.
    undo_snapshot: Option<String>,
    started: Time,
    ended: Option<Time>,
    /// When this record and `undoSnapshot` are deleted.
    expires: Option<Time>,
    /// The changes to make. They are complete once the state is no longer `checking`.
    planned: RestoreCounts,
    done: RestoreCounts,
    /// The number of skipped changes.
    skipped: u64,
    /// In the state `failed`, the cause.
    error: Option<String>,
}

impl From<om::RestoreStatus> for Restore {
    fn from(info: om::RestoreStatus) -> Self {
        let state = match info.state() {
            om::RestoreState::Checking | om::RestoreState::Unspecified => RestoreState::Checking,
            om::RestoreState::Running => RestoreState::Running,
            om::RestoreState::Done => RestoreState::Done,
            om::RestoreState::Incomplete => RestoreState::Incomplete,
            om::RestoreState::Failed => RestoreState::Failed,
            om::RestoreState::Cancelled => RestoreState::Cancelled,
        };
        Self {
            id: info.id.to_string(),
            state,
            user: info.user,
            source: info.source.unwrap_or_default().into(),
            paths: info.paths.into_iter().map(Into::into).collect(),
            undo_snapshot: non_empty(info.undo_snapshot),
            started: Time(info.started_ms),
            ended: Time::optional(info.ended_ms),
            expires: Time::optional(info.expires_ms),
            planned: info.planned.unwrap_or_default().into(),
            done: info.done.unwrap_or_default().into(),
            skipped: info.skipped,
            error: non_empty(info.error),
        }
    }
}

/// List the changes that a restore would make
///
/// This dry run changes nothing. Send the same body for each page.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/restores/dry-run", tag = "Restores", params(BucketPath, Paging),
    request_body = RestoreRequest, responses((status = 200, description = "One page of changes.", body = RestorePlan)),
)]
async fn plan_restore(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(paging): Query<Paging>,
    Json(body): Json<RestoreRequest>,
) -> Result<Json<RestorePlan>, ApiError> {
    let cursor = Bytes::from(decode_cursor(&paging.after.unwrap_or_default())?);
    let restore = Some(body.resolve(&state, &caller, &path).await?);
    let request = om::PlanRestore { restore, cursor, limit: paging.limit };
    let plan = state.client.plan_restore(&caller.context(), request).await?;
    Ok(Json(RestorePlan {
        source: plan.source.unwrap_or_default().into(),
        items: plan.changes.into_iter().map(Into::into).collect(),
        next: non_empty(encode_cursor(&plan.next)),
        counts: plan.counts.unwrap_or_default().into(),
        refusal: non_empty(plan.refusal),
        confirmation: non_empty(encode_cursor(&plan.confirmation)),
    }))
}

/// Start a restore
///
/// The OM first takes a snapshot, from which the restore can be undone. It then works in the background, with the
/// caller's permissions. Unless `keepNew` is set, it deletes the keys that the source lacks.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/restores", tag = "Restores", params(BucketPath),
    request_body = RestoreRequest, responses((status = 202, description = "The new restore.", body = Restore)),
)]
async fn start_restore(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(body): Json<RestoreRequest>,
) -> Result<(StatusCode, Json<Restore>), ApiError> {
    let request = body.resolve(&state, &caller, &path).await?;
    Ok((StatusCode::ACCEPTED, Json(state.client.start_restore(&caller.context(), request).await?.into())))
}

/// List a bucket's restores
///
/// Admins and the bucket's owner get all restores of the last 7 days, and other users their own.
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/restores", tag = "Restores", params(BucketPath, Paging),
    responses((status = 200, description = "The restores, newest first.", body = Page<Restore>)),
)]
async fn list_restores(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Restore>>, ApiError> {
    let request = om::ListRestores { bucket: Some(path.address()), before: paging.after_number()?.unwrap_or(0) };
    let om::RestoreList { mut restores, truncated } = state.client.list_restores(&caller.context(), request).await?;
    let has_more = truncated || restores.len() > paging.limit as usize;
    restores.truncate(paging.limit as usize);
    let next = restores.last().filter(|_| has_more).map(|last| last.id.to_string());
    Ok(Json(Page { items: restores.into_iter().map(Into::into).collect(), next }))
}

/// Get the progress of a restore
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/restores/{restore}", tag = "Restores",
    params(BucketPath, RestoreId), responses((status = 200, description = "The restore.", body = Restore)),
)]
async fn get_restore(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Path(id): Path<RestoreId>,
) -> Result<Json<Restore>, ApiError> {
    let request = om::GetRestore { bucket: Some(path.address()), id: parse_id(&id.restore)?, ..Default::default() };
    Ok(Json(state.client.get_restore(&caller.context(), request).await?.into()))
}

/// List the changes that a restore has skipped
///
/// A restore skips a path that a client has changed since its start or its confirmed dry run, a key whose version was
/// erased, an open file, and a change that its user may not make.
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/restores/{restore}/skipped", tag = "Restores",
    params(BucketPath, RestoreId, Paging),
    responses((status = 200, description = "The changes, each with its cause.", body = Page<RestoreChange>)),
)]
async fn list_skipped_changes(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Path(id): Path<RestoreId>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<RestoreChange>>, ApiError> {
    let (id, skipped_start) = (parse_id(&id.restore)?, paging.after_number()?.unwrap_or(0));
    let request = om::GetRestore { bucket: Some(path.address()), id, skipped_start, skipped_limit: paging.limit };
    let info = state.client.get_restore(&caller.context(), request).await?;
    let end = skipped_start.saturating_add(info.skipped_changes.len() as u64);
    let next = (skipped_start < end && end < info.skipped).then(|| end.to_string());
    Ok(Json(Page { items: info.skipped_changes.into_iter().map(Into::into).collect(), next }))
}

/// Cancel a restore
///
/// Its changes so far stay, and can be undone. Only an admin can cancel an admin's restore.
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/restores/{restore}/cancel", tag = "Restores",
    params(BucketPath, RestoreId), responses((status = 200, description = "The restore.", body = Restore)),
)]
async fn cancel_restore(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Path(id): Path<RestoreId>,
) -> Result<Json<Restore>, ApiError> {
    let request = om::CancelRestore { bucket: Some(path.address()), id: parse_id(&id.restore)? };
    Ok(Json(state.client.cancel_restore(&caller.context(), request).await?.into()))
}
