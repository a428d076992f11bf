//! The usage of the namespace: the sizes of volumes, buckets and directories, and where the small files are.

use ozone_client::proto::om::v1 as om;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Query};
use crate::state::State;

/// The number of entries that a response has unless the request says otherwise.
const LIMIT_DEFAULT: u32 = 100;

pub(crate) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default().routes(routes!(get_usage)).routes(routes!(get_small_files))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Scope {
    /// The volume. Without it, the response covers the cluster.
    #[param(example = "s3v")]
    volume: Option<String>,
    /// The bucket, which needs `volume`. Without it, the response covers all buckets that the caller may list.
    bucket: Option<String>,
    /// The maximum number of entries.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<u32>,
}

impl Scope {
    /// Returns a request for the scope, and the number of entries. The OM validates the names and the maximum.
    fn into_request(self) -> Result<(om::GetUsage, u32), ApiError> {
        if self.limit == Some(0) {
            return Err(ApiError::bad_request("`limit` must be at least 1"));
        }
        let (volume, bucket) = (self.volume.unwrap_or_default(), self.bucket.unwrap_or_default());
        Ok((om::GetUsage { volume, bucket, ..Default::default() }, self.limit.unwrap_or(LIMIT_DEFAULT)))
    }
}

/// The measure by which the largest children are chosen.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
enum UsageMeasure {
    Bytes,
    Keys,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// A directory or key prefix in the bucket. It must end in `/`.
    prefix: Option<String>,
    /// The measure by which the largest children are chosen. The default is `bytes`.
    #[param(inline)]
    by: Option<UsageMeasure>,
}

/// The current keys of a part of the namespace.
#[derive(Clone, Copy, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct UsageTotals {
    /// The number of keys, without directories.
    keys: u64,
    /// The size of the keys.
    bytes: u64,
    /// The size of the keys after replication.
    replicated_bytes: u64,
}

impl From<Option<om::UsageTotals>> for UsageTotals {
    fn from(totals: Option<om::UsageTotals>) -> Self {
        let om::UsageTotals { keys, bytes, replicated_bytes } = totals.unwrap_or_default();
        Self { keys, bytes, replicated_bytes }
    }
}

/// A volume, bucket or directory, with everything below it.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct UsageChild {
    /// The name. That of a directory is the last component of its path, with the trailing `/`.
    name: String,
    /// False if the name is not valid UTF-8. It then has replacement characters, and cannot be used in a request.
    is_exact_name: bool,
    totals: UsageTotals,
}

/// The keys whose size is at least `minBytes`, and less than the `minBytes` of the next class.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct UsageSizeClass {
    min_bytes: u64,
    keys: u64,
}

/// The ways in which a response falls short. All are 0 or false if it is exact.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct UsageGaps {
    /// The number of keys in these buckets that were written before the upgrade and are not counted yet. Unless it is
    /// 0, only the totals of buckets, volumes and the cluster are complete.
    pending_keys: u64,
    /// All figures are lower bounds, because they needed a scan and that reached its limit.
    is_partial: bool,
    /// There were too many directories of similar size to compare them all. The figures of those in the response are
    /// exact, but an omitted one may be larger.
    is_ranking_approximate: bool,
    /// The subdirectories are too deep to have counters, and have too many keys for a scan.
    is_too_deep: bool,
}

impl From<&om::Usage> for UsageGaps {
    fn from(usage: &om::Usage) -> Self {
        let om::Usage { pending_keys, is_partial, is_ranking_approximate, is_too_deep, .. } = *usage;
        Self { pending_keys, is_partial, is_ranking_approximate, is_too_deep }
    }
}

/// The usage of the cluster, a volume, a bucket or a directory.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Usage {
    totals: UsageTotals,
    /// The bytes after replication of noncurrent versions, uploads in progress and data that only snapshots retain.
    /// They are not part of `totals`. 0 with a prefix.
    retained_bytes: u64,
    /// The largest volumes, buckets or subdirectories, in descending order. Directories without keys are omitted.
    children: Vec<UsageChild>,
    /// The part of `totals` that is in none of the `children`.
    rest: UsageTotals,
    /// Whether there may be further children. If not, `rest` is the keys directly in the directory.
    has_more_children: bool,
    /// The number of keys by size, in ascending order.
    histogram: Vec<UsageSizeClass>,
    /// A file is small if it has fewer bytes than this.
    small_file_limit: u64,
    gaps: UsageGaps,
}

/// A directory and its number of small files.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct SmallFileDirectory {
    volume: String,
    bucket: String,
    /// The path, which ends in `/`, or is empty for the bucket's root.
    prefix: String,
    /// False if the path is not valid UTF-8. It then has replacement characters, and cannot be used in a request.
    is_exact_name: bool,
    /// The number of small files directly in the directory.
    small_files: u64,
    /// Whether the number includes subdirectories, because they are too deep to have counters of their own.
    includes_subdirectories: bool,
}

/// The directories with the most small files.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct SmallFiles {
    /// The directories, in descending order.
    items: Vec<SmallFileDirectory>,
    /// A file is small if it has fewer bytes than this.
    small_file_limit: u64,
    gaps: UsageGaps,
}

/// Returns a name as text, and whether that text is exact.
fn text(name: &[u8]) -> (String, bool) {
    (String::from_utf8_lossy(name).into_owned(), std::str::from_utf8(name).is_ok())
}

/// Get the usage of the cluster, a volume, a bucket or a directory
///
/// Returns the totals, the largest children and a histogram of key sizes. The figures include every write that was
/// acknowledged before the request, and cover only what the caller may list.
#[utoipa::path(
    get,
    path = "/usage",
    tag = "Usage",
    params(Scope, Selection),
    responses((status = 200, description = "The usage.", body = Usage))
)]
async fn get_usage(
    state: State,
    caller: Caller,
    Query(scope): Query<Scope>,
    Query(selection): Query<Selection>,
) -> Result<Json<Usage>, ApiError> {
    let (request, children) = scope.into_request()?;
    let prefix = selection.prefix.unwrap_or_default().into();
    let by_keys = selection.by == Some(UsageMeasure::Keys);
    let usage = state.client.usage(&caller.context(), om::GetUsage { prefix, by_keys, children, ..request }).await?;
    let children = usage.children.iter().map(|child| {
        let (name, is_exact_name) = text(&child.name);
        UsageChild { name, is_exact_name, totals: child.totals.into() }
    });
    let totals: UsageTotals = usage.totals.into();
    let children: Vec<UsageChild> = children.collect();
    let rest = children.iter().fold(totals, |rest, child| UsageTotals {
        keys: rest.keys.saturating_sub(child.totals.keys),
        bytes: rest.bytes.saturating_sub(child.totals.bytes),
        replicated_bytes: rest.replicated_bytes.saturating_sub(child.totals.replicated_bytes),
    });
    let histogram = usage.sizes.iter().map(|class| UsageSizeClass { min_bytes: class.min_bytes, keys: class.keys });
    Ok(Json(Usage {
        totals,
        retained_bytes: usage.retained_bytes,
        children,
        rest,
        has_more_children: usage.has_more_children,
        histogram: histogram.collect(),
        small_file_limit: usage.small_file_limit,
        gaps: UsageGaps::from(&usage),
    }))
}

/// List the directories with the most small files
///
/// Covers the cluster, a volume or a bucket, but only what the caller may list. In a bucket without directories, a
/// key's directory is its prefix up to the last `/`.
#[utoipa::path(
    get,
    path = "/usage/small-files",
    tag = "Usage",
    params(Scope),
    responses((status = 200, description = "The directories.", body = SmallFiles))
)]
async fn get_small_files(
    state: State,
    caller: Caller,
    Query(scope): Query<Scope>,
) -> Result<Json<SmallFiles>, ApiError> {
    let (request, small_file_directories) = scope.into_request()?;
    let usage = state.client.usage(&caller.context(), om::GetUsage { small_file_directories, ..request }).await?;
    let gaps = UsageGaps::from(&usage);
    let items = usage.small_file_directories.into_iter().map(|directory| {
        let om::SmallFileDirectory { volume, bucket, path, small_files, includes_subdirectories } = directory;
        let (prefix, is_exact_name) = text(&path);
        SmallFileDirectory { volume, bucket, prefix, is_exact_name, small_files, includes_subdirectories }
    });
    Ok(Json(SmallFiles { items: items.collect(), small_file_limit: usage.small_file_limit, gaps }))
}
