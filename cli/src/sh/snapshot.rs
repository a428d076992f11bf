//! `ozone sh snapshot`: creates, lists, compares and deletes bucket snapshots, and has the commands for schedules and
//! restores.

use anyhow::{Result, ensure};
use clap::Subcommand;
use ozone_client::proto::om::v1::{self as om, DiffKind, SnapshotOrigin};
use ozone_client::snapshot_diff;
use ozone_common::env::Env;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::time::Utc;
use serde::Serialize;

use super::diff_list::ListDiffArgs;
use super::list::{Page, Pagination, print_truncation_notice};
use super::restore::{RestoreArgs, Restores};
use super::{schedule, with_om};
use crate::address::{self, Address};
use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::render::{self, Column, Output};

/// The subcommands of `ozone sh snapshot`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create a read-only snapshot of a bucket
    ///
    /// No data is copied, so the snapshot is immediate for a bucket of any size.
    Create {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Name of the snapshot [default: the current UTC time, such as s20261217-093053.123]
        name: Option<String>,
    },
    /// Show the details of a snapshot
    Info {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Name of the snapshot
        name: String,
    },
    /// List the snapshots of a bucket
    ///
    /// ORIGIN is `manual`, `schedule`, or `restore` for a snapshot that undoes a restore. Only admins can delete or
    /// rename a PROTECTED snapshot. FREES is the space on disk that deleting only this snapshot would free.
    #[command(visible_alias = "ls")]
    List {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// List only snapshots whose names start with this prefix
        #[arg(short, long, default_value = "")]
        prefix: String,
        /// List only snapshots whose names sort after this one
        #[arg(short, long, default_value = "")]
        start: String,
        #[command(flatten)]
        pages: Pagination,
    },
    /// Rename a snapshot
    ///
    /// A renamed snapshot of a schedule or a restore no longer expires.
    Rename {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Current name of the snapshot
        name: String,
        /// New name of the snapshot
        to: String,
    },
    /// Delete a snapshot
    ///
    /// Data that only this snapshot references is freed in the background. Only admins can delete the snapshots of an
    /// admin's schedule. A restore cannot be undone without its snapshot `before-restore-TIME`.
    Delete {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Name of the snapshot
        name: String,
    },
    /// Show the changes between two snapshots, or between a snapshot and the bucket
    ///
    /// Each line starts with the type of change: `+` (created), `-` (deleted), `M` (modified) or `R` (renamed).
    #[command(visible_alias = "snapshotDiff")]
    Diff {
        /// Address of the bucket, as /VOLUME/BUCKET
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Name of the earlier snapshot
        from: String,
        /// Name of the later snapshot; if omitted, compare with the bucket's current state
        #[arg(default_value = "")]
        to: String,
        /// Ignored, because the report is always printed immediately; accepted for compatibility with Apache Ozone
        #[arg(short = 'r', long)]
        get_report: bool,
        /// Print at most this many changes, and then a token if more may follow [default: all]
        #[arg(short, long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        page_size: Option<u32>,
        /// Continue at the token that the previous page printed
        #[arg(short, long)]
        token: Option<String>,
        /// Not supported, because no job runs in the background
        #[arg(short, long, hide = true)]
        cancel: bool,
        /// Ignored, because the result is the same; accepted for compatibility with Apache Ozone
        #[arg(long, hide = true, action = clap::ArgAction::Count)]
        #[arg(aliases = ["ffd", "dnld", "disable-native-libs-diff"])]
        force_full_diff: u8,
    },
    /// List the diffs between snapshots by their state, like Apache Ozone's diff jobs
    ///
    /// A diff needs no background job, so every pair of snapshots is `done`, and the other states list nothing.
    #[command(name = "listDiff", visible_alias = "lsDiff", aliases = ["listDiffJob", "lsDiffJob"])]
    ListDiff(ListDiffArgs),
    /// Take and expire snapshots automatically
    #[command(subcommand)]
    Schedule(schedule::Command),
    /// Restore a bucket, directories, prefixes or keys from a snapshot, or as of a time
    ///
    /// The paths become as they were, so newer keys in them are deleted unless you pass --keep-new. The restore copies
    /// no data, and first takes a snapshot from which it can be undone for 7 days. It skips and reports the keys that
    /// change while it runs, and the command then fails. If the command is interrupted, the restore continues.
    Restore(RestoreArgs),
    /// List, follow, cancel and undo the restores of a bucket
    #[command(subcommand)]
    Restores(Restores),
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        match self {
            Self::Create { bucket, name } => {
                let address = Some(bucket.require_bucket()?);
                let name = name.unwrap_or_else(default_snapshot_name);
                with_om(cluster, &bucket, async |connection| {
                    let info = connection
                        .client
                        .create_snapshot(&connection.context(), om::CreateSnapshot { bucket: address, name })
                        .await?;
                    Ok(output.show(&SnapshotJson::new(&info, output), || format!("snapshot {} created", info.name))?)
                })
            }
            Self::Info { bucket, name } => {
                let address = Some(bucket.require_bucket()?);
                with_om(cluster, &bucket, async |connection| {
                    let info = connection
                        .client
                        .info_snapshot(&connection.context(), om::InfoSnapshot { bucket: address, name })
                        .await?;
                    Ok(output.show(&SnapshotJson::new(&info, output), || describe(&info))?)
                })
            }
            Self::List { bucket, prefix, start, pages } => {
                let address = Some(bucket.require_bucket()?);
                let with_freed_bytes = !output.is_apache;
                let request = om::ListSnapshots { bucket: address, prefix, with_freed_bytes, ..Default::default() };
                with_om(cluster, &bucket, async |connection| list(&connection, output, &request, start, pages).await)
            }
            Self::Rename { bucket, name, to } => {
                let address = Some(bucket.require_bucket()?);
                with_om(cluster, &bucket, async |connection| {
                    let request = om::RenameSnapshot { bucket: address, name: name.clone(), to };
                    let info = connection.client.rename_snapshot(&connection.context(), request).await?;
                    Ok(output.show(&SnapshotJson::new(&info, output), || {
                        format!("snapshot {name} renamed to {}", info.name)
                    })?)
                })
            }
            Self::Delete { bucket, name } => {
                let address = Some(bucket.require_bucket()?);
                with_om(cluster, &bucket, async |connection| {
                    let request = om::DeleteSnapshot { bucket: address, name: name.clone() };
                    connection.client.delete_snapshot(&connection.context(), request).await?;
                    Ok(output.line(format_args!("snapshot {name} deleted"))?)
                })
            }
            Self::ListDiff(list) => list.run(cluster, output),
            Self::Schedule(command) => command.run(cluster, output),
            Self::Restore(restore) => restore.run(cluster, output),
            Self::Restores(command) => command.run(cluster, output),
            Self::Diff { bucket, from, to, page_size, token: cursor, cancel, .. } => {
                ensure!(!cancel, Usage("--cancel is not supported, because a diff has no background job".into()));
                let request = om::DiffSnapshots {
                    bucket: Some(bucket.require_bucket()?),
                    from,
                    to,
                    cursor,
                    ..Default::default()
                };
                with_om(cluster, &bucket, async |connection| diff(&connection, output, request, page_size).await)
            }
        }
    }
}

/// Returns the default snapshot name for the current time, in Apache Ozone's format: `s20261217-093053.123`.
pub fn default_snapshot_name() -> String {
    let digits: String =
        Utc::from_ms(Env::system().clock.now_ms()).to_string().chars().filter(char::is_ascii_digit).collect();
    let (day, rest) = digits.split_at(8);
    format!("s{day}-{}.{}", &rest[..6], &rest[6..9])
}

/// Fetches one page of the snapshots whose names sort after `start`.
pub async fn fetch_page(
    connection: &Connection,
    request: &om::ListSnapshots,
    start: Vec<u8>,
    limit: u32,
) -> Result<Page<om::SnapshotInfo>> {
    let request = om::ListSnapshots { start_after: String::from_utf8(start)?, limit, ..request.clone() };
    let page = connection.client.list_snapshots(&connection.context(), request).await?;
    let next = page.snapshots.last().filter(|_| page.truncated).map(|last| last.name.clone().into_bytes());
    Ok(Page { entries: page.snapshots, next })
}

/// Returns all snapshots of a bucket.
pub async fn fetch_all(connection: &Connection, bucket: &om::BucketAddress) -> Result<Vec<om::SnapshotInfo>> {
    let request = om::ListSnapshots { bucket: Some(bucket.clone()), ..Default::default() };
    let fetch = async |start, limit| fetch_page(connection, &request, start, limit).await;
    Ok(Pagination::ALL.collect(Vec::new(), fetch).await?.0)
}

async fn list(
    connection: &Connection,
    output: Output,
    request: &om::ListSnapshots,
    start: String,
    pages: Pagination,
) -> Result<()> {
    let fetch = async |start, limit| fetch_page(connection, request, start, limit).await;
    let (snapshots, next) = pages.collect(start.into_bytes(), fetch).await?;
    let json: Vec<_> = snapshots.iter().map(|info| SnapshotJson::new(info, output)).collect();
    output.show(&json, || table(&snapshots))?;
    print_truncation_notice(next.as_deref());
    Ok(())
}

fn origin(info: &om::SnapshotInfo) -> &'static str {
    match info.origin() {
        SnapshotOrigin::Manual => "manual",
        SnapshotOrigin::Schedule => "schedule",
        SnapshotOrigin::Restore => "restore",
    }
}

fn protection(info: &om::SnapshotInfo) -> String {
    if info.is_protected { "yes" } else { "no" }.to_owned()
}

fn table(snapshots: &[om::SnapshotInfo]) -> String {
    use Column::{Number, Text};
    let rows = snapshots.iter().map(|info| {
        let at_least = if info.frees_more { "at least " } else { "" };
        let frees = info.freed_bytes.map_or("-".to_owned(), |bytes| format!("{at_least}{}", render::bytes(bytes)));
        vec![info.name.clone(), render::time(info.created_ms), origin(info).to_owned(), protection(info), frees]
    });
    render::table(&[Text("NAME"), Text("CREATED"), Text("ORIGIN"), Text("PROTECTED"), Number("FREES")], rows)
}

/// Returns at most `limit` changes from the request's cursor, and the cursor after them unless the diff is complete.
async fn read_diff(
    connection: &Connection,
    mut request: om::DiffSnapshots,
    limit: Option<u32>,
) -> Result<(Vec<om::DiffEntry>, Option<String>)> {
    let mut entries = Vec::new();
    if limit.is_none() && request.cursor.is_none() {
        let mut pages = connection.client.diff_pages(request);
        while let Some(page) = pages.next(&connection.context()).await? {
            entries.extend(page);
        }
        return Ok((entries, None));
    }
    request.cursor.get_or_insert_default();
    let mut remaining = limit.unwrap_or(u32::MAX);
    while remaining != 0 && request.cursor.is_some() {
        request.limit = remaining.min(LIST_LIMIT_MAX);
        let page = connection.client.diff_snapshots(&connection.context(), request.clone()).await?;
        ensure!(page.next.is_some(), "--page-size and --token need an OM of this release");
        remaining = remaining.saturating_sub(page.entries.len() as u32);
        entries.extend(page.entries);
        request.cursor = page.next.filter(|_| page.truncated);
    }
    Ok((entries, request.cursor))
}

async fn diff(connection: &Connection, output: Output, request: om::DiffSnapshots, limit: Option<u32>) -> Result<()> {
    let (mut entries, token) = read_diff(connection, request.clone(), limit).await?;
    snapshot_diff::sort(&mut entries);
    let address = request.bucket.clone().unwrap_or_default();
    let report = DiffReportJson {
        snapshot_diff_report: DiffJson {
            volume_name: &address.volume,
            bucket_name: &address.bucket,
            from_snapshot: &request.from,
            to_snapshot: &request.to,
            diff_list: entries.iter().map(DiffEntryJson::from).collect(),
            next_token: token.as_deref(),
        },
        job_status: "DONE",
    };
    let to = if request.to.is_empty() { "now".to_owned() } else { format!("snapshot: {}", request.to) };
    Ok(output.show(&report, || {
        let mut text = format!("Difference between snapshot: {} and {to}\n", request.from);
        for entry in &entries {
            text += &format!("{}\t./{}", change_symbol(entry), render::name(&entry.path));
            if entry.kind() == DiffKind::Renamed {
                text += &format!(" -> ./{}", render::name(&entry.target));
            }
            text.push('\n');
        }
        text.extend(token.iter().map(|token| format!("Next token: {token}")));
        text
    })?)
}

fn change_symbol(entry: &om::DiffEntry) -> &'static str {
    match entry.kind() {
        DiffKind::Deleted => "-",
        DiffKind::Renamed => "R",
        DiffKind::Created => "+",
        DiffKind::Modified => "M",
        DiffKind::Unspecified => "?",
    }
}

fn describe(info: &om::SnapshotInfo) -> String {
    let address = info.bucket.clone().unwrap_or_default();
    let sizes =
        [("Size", info.referenced_bytes), ("On disk", info.referenced_replicated_bytes), ("Retained", info.held_bytes)];
    let pairs = [
        ("Snapshot", info.name.clone()),
        ("Bucket", format!("/{}/{}", address.volume, address.bucket)),
        ("Created", render::time(info.created_ms)),
        ("Origin", origin(info).to_owned()),
        ("Protected", protection(info)),
    ];
    render::pairs(
        pairs.into_iter().chain(sizes.into_iter().filter_map(|(name, bytes)| Some((name, render::bytes(bytes?))))),
    )
}

/// The JSON output for a snapshot. The field names are Apache Ozone's.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotJson<'a> {
    volume_name: &'a str,
    bucket_name: &'a str,
    name: &'a str,
    /// Milliseconds since the Unix epoch.
    creation_time: u64,
    snapshot_status: &'static str,
    snapshot_path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    referenced_size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    referenced_replicated_size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retained_replicated_size: Option<u64>,
    /// Absent in Apache Ozone's rendering.
    #[serde(flatten)]
    own: Option<OwnFieldsJson>,
}

/// The fields of a snapshot that Apache Ozone lacks.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OwnFieldsJson {
    /// `MANUAL`, `SCHEDULE` or `RESTORE`.
    origin: String,
    protected: bool,
    /// In a list, the bytes after replication that deleting only this snapshot would free.
    #[serde(skip_serializing_if = "Option::is_none")]
    freed_replicated_size: Option<u64>,
    /// Whether that size is a lower bound.
    #[serde(skip_serializing_if = "Option::is_none")]
    frees_more: Option<bool>,
}

impl<'a> SnapshotJson<'a> {
    fn new(info: &'a om::SnapshotInfo, output: Output) -> Self {
        let (volume, bucket) = info.bucket.as_ref().map_or(("", ""), |address| (&*address.volume, &*address.bucket));
        Self {
            volume_name: volume,
            bucket_name: bucket,
            name: &info.name,
            creation_time: info.created_ms,
            snapshot_status: "SNAPSHOT_ACTIVE",
            snapshot_path: format!("{volume}/{bucket}"),
            referenced_size: info.referenced_bytes,
            referenced_replicated_size: info.referenced_replicated_bytes,
            retained_replicated_size: info.held_bytes,
            own: (!output.is_apache).then(|| OwnFieldsJson {
                origin: origin(info).to_ascii_uppercase(),
                protected: info.is_protected,
                freed_replicated_size: info.freed_bytes,
                frees_more: info.freed_bytes.map(|_| info.frees_more),
            }),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DiffReportJson<'a> {
    snapshot_diff_report: DiffJson<'a>,
    job_status: &'static str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DiffJson<'a> {
    volume_name: &'a str,
    bucket_name: &'a str,
    from_snapshot: &'a str,
    to_snapshot: &'a str,
    diff_list: Vec<DiffEntryJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<&'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DiffEntryJson {
    diff_type: &'static str,
    source_path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_path: Option<String>,
}

impl From<&om::DiffEntry> for DiffEntryJson {
    fn from(entry: &om::DiffEntry) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let target_path = (entry.kind() == DiffKind::Renamed).then(|| text(&entry.target));
        Self { diff_type: change_symbol(entry), source_path: text(&entry.path), target_path }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_snapshot_name_is_valid() {
        let name = default_snapshot_name();
        assert!(ozone_common::name::BucketName::new(&*name).is_ok() && name.len() == 20, "{name}");
    }

    #[test]
    fn only_the_own_rendering_has_origin_protection_and_freed_space() {
        let manual = om::SnapshotInfo { name: "m".into(), created_ms: 1, ..Default::default() };
        let origin = SnapshotOrigin::Schedule as i32;
        let scheduled =
            om::SnapshotInfo { origin, is_protected: true, freed_bytes: Some(5), frees_more: true, ..manual.clone() };
        let json = |is_apache| {
            serde_json::to_value(SnapshotJson::new(&scheduled, Output { is_apache, ..render::TEXT_OUTPUT })).unwrap()
        };
        assert_eq!((&json(false)["origin"], &json(false)["freedReplicatedSize"]), (&"SCHEDULE".into(), &5.into()));
        assert_eq!(json(true).get("origin"), None);
        assert_eq!(
            table(&[manual, scheduled]),
            "NAME  CREATED                   ORIGIN    PROTECTED         FREES\n\
             m     1970-01-01T00:00:00.001Z  manual    no                    -\n\
             m     1970-01-01T00:00:00.001Z  schedule  yes        at least 5 B\n"
        );
    }
}
