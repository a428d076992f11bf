//! The text and JSON output for restores and their plans.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufWriter, Write};

use ozone_client::proto::om::v1::{self as om, RestoreAction, RestoreState};
use serde::Serialize;

use super::commands::Bucket;
use crate::past_time::{self, PastTime};
use crate::render::{self, Column, JsonList, Output};

const UNRECORDED_QUOTAS: &str = "; this snapshot predates the upgrade and may lack the directories' quotas and their \
                                 permission to have snapshots, which then stay as they are";

/// The state that the user has asked to restore.
#[derive(Clone, Debug)]
pub enum Source {
    Snapshot(String),
    AsOf(PastTime),
    /// The state before the restore with this ID.
    Undo(u64),
}

impl Source {
    fn time(&self) -> Option<&PastTime> {
        match self {
            Self::Snapshot(_) | Self::Undo(_) => None,
            Self::AsOf(time) => Some(time),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Snapshot(name) => write!(f, "from snapshot {}", render::name(name.as_bytes())),
            Self::AsOf(time) => write!(f, "as of {time}"),
            Self::Undo(id) => write!(f, "as before restore {id}"),
        }
    }
}

/// Describes the paths of a restore, with their targets. `other` is the source's bucket, if it is not `bucket`.
pub fn subject(bucket: &Bucket, other: Option<&om::BucketAddress>, paths: &[om::RestorePath]) -> String {
    describe_paths(other, paths, |path| render::name(&bucket.join(path)))
}

fn bucket_name(address: &om::BucketAddress) -> String {
    format!("/{}/{}", address.volume, address.bucket)
}

fn describe_paths(
    other: Option<&om::BucketAddress>,
    paths: &[om::RestorePath],
    name: impl Fn(&[u8]) -> String,
) -> String {
    let describe = |it: &om::RestorePath| {
        let star = if it.is_prefix { "*" } else { "" };
        let from = match other {
            Some(other) if it.path.is_empty() => bucket_name(other),
            Some(other) => format!("{}/{}", bucket_name(other), render::name(&it.path)),
            None if *it.target() == it.path => return name(&it.path) + star,
            None => name(&it.path),
        };
        format!("{from}{star} to {}{star}", name(it.target()))
    };
    if paths.is_empty() { name(b"") } else { paths.iter().map(describe).collect::<Vec<_>>().join(", ") }
}

/// Describes the moment that the OM has selected, in the zone of the time that the user has typed.
pub fn source(selected: &om::RestoreSource, requested: Option<&Source>) -> String {
    moment(selected, requested) + if selected.may_lack_quotas { UNRECORDED_QUOTAS } else { "" }
}

fn moment(selected: &om::RestoreSource, requested: Option<&Source>) -> String {
    let typed = requested.and_then(Source::time);
    let ms = selected.moment_ms();
    let moment = typed.map_or_else(|| past_time::exact_local(ms), |typed| typed.exact_in_same_zone(ms));
    if selected.versions_as_of_ms != 0 {
        return format!("as of {moment}, from the keys' versions");
    }
    if selected.undone != 0 {
        return format!("{}, as of {moment}", Source::Undo(selected.undone));
    }
    let snapshot = format!("from snapshot {} of {moment}", render::name(selected.snapshot.as_bytes()));
    let snapshot = typed.map_or_else(|| snapshot.clone(), |typed| format!("{snapshot}, the latest up to {typed}"));
    match selected.history_gap.as_bytes() {
        [] => snapshot,
        gap => format!("{snapshot}; the bucket's versions do not reach that time: {}", render::name(gap)),
    }
}

/// Returns the line that says what a restore restores, and from where.
pub fn heading(bucket: &Bucket, info: &om::RestoreStatus, requested: Option<&Source>) -> String {
    let selected = info.source.clone().unwrap_or_default();
    let subject = subject(bucket, selected.bucket.as_ref(), &info.paths);
    format!("restore {}: {subject} {}", info.id, source(&selected, requested))
}

/// Lists the kinds of change that occur, as `created: 2, deleted: 1 (6 B restored)`.
pub fn counts(counts: om::RestoreCounts) -> String {
    let om::RestoreCounts { created, replaced, updated, renamed, deleted, bytes } = counts;
    let kinds = [
        ("created", created),
        ("replaced", replaced),
        ("updated", updated),
        ("renamed", renamed),
        ("deleted", deleted),
    ];
    let kinds = kinds.iter().filter(|(_, count)| *count != 0).map(|(kind, count)| format!("{kind}: {count}"));
    let size = if bytes == 0 { String::new() } else { format!(" ({} of data)", render::bytes(bytes)) };
    if counts.total() == 0 { "nothing changed".to_owned() } else { kinds.collect::<Vec<_>>().join(", ") + &size }
}

/// Lists the changes of a whole plan and the number of skipped ones, unless it has neither.
pub fn planned(last: &om::RestorePlan, skipped: u64) -> Option<String> {
    let made = last.counts.filter(|counts| counts.total() != 0).map(counts);
    let skipped = (skipped != 0).then(|| format!("skipped: {skipped}"));
    made.into_iter().chain(skipped).reduce(|made, skipped| format!("{made}; {skipped}"))
}

fn state(info: &om::RestoreStatus) -> &'static str {
    info.state().as_str_name().trim_start_matches("RESTORE_STATE_")
}

/// Describes the state and the progress of a restore in one line.
pub fn summary(info: &om::RestoreStatus) -> String {
    let done = info.done.unwrap_or_default();
    let planned = info.planned.unwrap_or_default().total();
    let skipped = if info.skipped == 0 { String::new() } else { format!("; skipped: {}", info.skipped) };
    let progress = match info.state() {
        RestoreState::Checking => "it counts its changes, or waits for an earlier restore".to_owned(),
        RestoreState::Running => format!("{} of {planned} changes made", done.total()),
        _ => counts(done),
    };
    format!("restore {} {}; {progress}{skipped}", info.id, state(info).to_ascii_lowercase())
}

/// Returns the commands with which to follow or stop a restore.
pub fn next_steps(bucket: &Bucket, id: u64) -> String {
    let status = bucket.restores("status", &format!("{id} --wait"));
    format!("to watch it, run:\n  {status}\nto cancel it, run:\n  {}", bucket.restores("cancel", &id.to_string()))
}

/// Returns the summary of a restore, and the commands that the user may need next.
pub fn result(bucket: &Bucket, info: &om::RestoreStatus) -> String {
    let mut lines = vec![summary(info)];
    lines.extend((!info.error.is_empty()).then(|| format!("cause: {}", render::name(info.error.as_bytes()))));
    match bucket.undo(info) {
        _ if info.is_active() => lines.push(next_steps(bucket, info.id)),
        Some(undo) => lines.push(format!("to undo it before {}, run:\n  {undo}", past_time::local(info.expires_ms))),
        None => {}
    }
    lines.join("\n")
}

/// Formats a list of restores.
pub fn table(restores: &[om::RestoreStatus]) -> String {
    use Column::{Number, Text};
    let columns =
        [Number("ID"), Text("STATE"), Text("STARTED"), Text("USER"), Text("SOURCE"), Number("CHANGES"), Text("PATHS")];
    let row = |info: &om::RestoreStatus| {
        let source = info.source.clone().unwrap_or_default();
        let [done, planned] = [info.done, info.planned].map(|counts| counts.unwrap_or_default().total());
        vec![
            info.id.to_string(),
            state(info).to_owned(),
            render::time(info.started_ms),
            render::name(info.user.as_bytes()),
            match (source.undone, source.versions_as_of_ms) {
                (0, 0) => render::name(source.snapshot.as_bytes()),
                (0, ms) => render::time(ms),
                (id, _) => format!("undo of {id}"),
            },
            format!("{done}/{planned}"),
            describe_paths(source.bucket.as_ref(), &info.paths, |path| format!("./{}", render::name(path))),
        ]
    };
    render::table(&columns, restores.iter().map(row))
}

fn action(change: &om::RestoreChange) -> &'static str {
    change.action().as_str_name().trim_start_matches("RESTORE_ACTION_")
}

/// Describes a change in one line, with the cause if it is skipped.
pub fn change_line(change: &om::RestoreChange) -> String {
    let verb = action(change).to_ascii_lowercase();
    let path = match change.action() {
        RestoreAction::Rename => format!("./{} -> ./{}", render::name(&change.from), render::name(&change.path)),
        _ => format!("./{}", render::name(&change.path)),
    };
    match change.cause.as_bytes() {
        [] => format!("{verb:7}  {path}"),
        cause => format!("skipped: {verb} {path}: {}", render::name(cause)),
    }
}

/// Prints a list of changes page by page, and then the rest of the result. In JSON, the two form one object.
pub struct Changes {
    output: Output,
    /// The name of the list's field, until the start of the object is printed.
    field: Option<&'static str>,
    list: JsonList,
}

impl Changes {
    pub fn new(output: Output, field: &'static str) -> Self {
        Self { output, field: Some(field), list: output.json_list() }
    }

    pub fn print(&mut self, changes: &[om::RestoreChange]) -> io::Result<()> {
        let out = &mut BufWriter::new(io::stdout().lock());
        if let Some(field) = self.field.take().filter(|_| self.output.json) {
            write!(out, "{{\"{field}\": ")?;
            self.list.begin(out)?;
        }
        for change in changes {
            match self.output.json {
                true => self.list.item(out, &ChangeJson::from(change))?,
                false => writeln!(out, "{}", change_line(change))?,
            }
        }
        out.flush()
    }

    /// Prints the other fields, which are those of the struct `rest`, or else the text.
    pub fn end(mut self, rest: &impl Serialize, to_text: impl FnOnce() -> String) -> io::Result<()> {
        if !self.output.json {
            return self.output.line(to_text());
        }
        self.print(&[])?;
        let mut bracket = Vec::new();
        self.list.end(&mut bracket)?;
        let fields = serde_json::to_string_pretty(rest)?;
        writeln!(io::stdout(), "{},{}", String::from_utf8_lossy(&bracket).trim_end(), fields.trim_start_matches('{'))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ChangeJson<'a> {
    action: &'static str,
    path: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    path_hex: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    from: Cow<'a, str>,
    length: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    cause: &'a str,
}

impl<'a> From<&'a om::RestoreChange> for ChangeJson<'a> {
    fn from(change: &'a om::RestoreChange) -> Self {
        let (path, path_hex) = render::json_name(&change.path);
        let from = String::from_utf8_lossy(&change.from);
        Self { action: action(change), path, path_hex, from, length: change.length, cause: &change.cause }
    }
}

#[derive(Serialize)]
struct CountsJson {
    created: u64,
    replaced: u64,
    updated: u64,
    renamed: u64,
    deleted: u64,
    total: u64,
    bytes: u64,
}

impl From<Option<om::RestoreCounts>> for CountsJson {
    fn from(counts: Option<om::RestoreCounts>) -> Self {
        let counts @ om::RestoreCounts { created, replaced, updated, renamed, deleted, bytes } =
            counts.unwrap_or_default();
        Self { created, replaced, updated, renamed, deleted, total: counts.total(), bytes }
    }
}

fn if_set(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SourceJson<'a> {
    /// The time of `--as-of`, as it was understood.
    #[serde(skip_serializing_if = "Option::is_none")]
    as_of: Option<String>,
    /// The bucket whose state is restored, if it is not the restore's.
    #[serde(skip_serializing_if = "Option::is_none")]
    source_bucket: Option<String>,
    /// The time whose state is restored.
    moment: Option<String>,
    snapshot: Option<&'a str>,
    snapshot_time: Option<String>,
    versions_as_of: Option<String>,
    /// Why a versioned bucket is restored from a snapshot, and not from its versions.
    history_gap: Option<&'a str>,
    /// The ID of the restore that this one undoes.
    undone: Option<u64>,
    /// Whether directories may keep their present quotas, because the snapshot has not recorded them.
    may_lack_quotas: bool,
}

impl<'a> SourceJson<'a> {
    fn new(selected: Option<&'a om::RestoreSource>, requested: Option<&Source>) -> Self {
        Self {
            as_of: requested.and_then(Source::time).map(ToString::to_string),
            source_bucket: selected.and_then(|it| it.bucket.as_ref()).map(bucket_name),
            moment: selected.and_then(|it| render::optional_time(it.moment_ms())),
            snapshot: selected.and_then(|it| if_set(&it.snapshot)),
            snapshot_time: selected.and_then(|it| render::optional_time(it.snapshot_created_ms)),
            versions_as_of: selected.and_then(|it| render::optional_time(it.versions_as_of_ms)),
            history_gap: selected.and_then(|it| if_set(&it.history_gap)),
            undone: selected.map(|it| it.undone).filter(|id| *id != 0),
            may_lack_quotas: selected.is_some_and(|it| it.may_lack_quotas),
        }
    }
}

/// The JSON output of a dry run, without its changes.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PlanJson<'a> {
    dry_run: bool,
    #[serde(flatten)]
    source: SourceJson<'a>,
    planned: CountsJson,
    /// The number of changes that have a `cause`.
    skipped_count: u64,
    refusal: Option<&'a str>,
}

impl<'a> PlanJson<'a> {
    pub fn new(last: &'a om::RestorePlan, skipped_count: u64, requested: &Source) -> Self {
        let source = SourceJson::new(last.source.as_ref(), Some(requested));
        Self { dry_run: true, source, planned: last.counts.into(), skipped_count, refusal: if_set(&last.refusal) }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PathJson<'a> {
    path: Cow<'a, str>,
    to: Cow<'a, str>,
    keep_new: bool,
    prefix: bool,
}

/// The JSON output for a restore, without its skipped changes.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreJson<'a> {
    id: u64,
    /// `CHECKING`, `RUNNING`, `DONE`, `INCOMPLETE`, `FAILED` or `CANCELLED`.
    state: &'static str,
    user: &'a str,
    paths: Vec<PathJson<'a>>,
    #[serde(flatten)]
    source: SourceJson<'a>,
    undo_snapshot: Option<&'a str>,
    undo_command: Option<String>,
    start_time: Option<String>,
    end_time: Option<String>,
    expiry_time: Option<String>,
    planned: CountsJson,
    done: CountsJson,
    skipped_count: u64,
    error: Option<&'a str>,
}

impl<'a> RestoreJson<'a> {
    pub fn new(bucket: &Bucket, info: &'a om::RestoreStatus, requested: Option<&Source>) -> Self {
        let path = |it: &'a om::RestorePath| PathJson {
            path: String::from_utf8_lossy(&it.path),
            to: String::from_utf8_lossy(it.target()),
            keep_new: it.keep_new,
            prefix: it.is_prefix,
        };
        Self {
            id: info.id,
            state: state(info),
            user: &info.user,
            paths: info.paths.iter().map(path).collect(),
            source: SourceJson::new(info.source.as_ref(), requested),
            undo_snapshot: if_set(&info.undo_snapshot),
            undo_command: bucket.undo(info),
            start_time: render::optional_time(info.started_ms),
            end_time: render::optional_time(info.ended_ms),
            expiry_time: render::optional_time(info.expires_ms),
            planned: info.planned.into(),
            done: info.done.into(),
            skipped_count: info.skipped,
            error: if_set(&info.error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_names_the_state_the_changes_and_the_skipped_ones() {
        let done = om::RestoreCounts { created: 2, deleted: 1, bytes: 2048, ..Default::default() };
        let planned = Some(om::RestoreCounts { updated: 6, ..done });
        let line = |state: RestoreState, done, skipped| {
            summary(&om::RestoreStatus { id: 7, state: state as i32, planned, done, skipped, ..Default::default() })
        };
        assert_eq!(line(RestoreState::Running, Some(done), 0), "restore 7 running; 3 of 9 changes made");
        assert_eq!(line(RestoreState::Done, None, 0), "restore 7 done; nothing changed");
        assert_eq!(
            line(RestoreState::Incomplete, Some(done), 6),
            "restore 7 incomplete; created: 2, deleted: 1 (2.00 KiB of data); skipped: 6"
        );
    }

    #[test]
    fn changes_are_shown_with_escaped_names_and_their_cause() {
        let change = |action: RestoreAction, cause: &str| {
            let (path, from) = ("a\nb".into(), "c".into());
            change_line(&om::RestoreChange { action: action as i32, path, from, length: 0, cause: cause.into() })
        };
        assert_eq!(change(RestoreAction::Create, ""), "create   ./a\\nb");
        assert_eq!(change(RestoreAction::Rename, ""), "rename   ./c -> ./a\\nb");
        assert_eq!(change(RestoreAction::Delete, "the file is open"), "skipped: delete ./a\\nb: the file is open");
    }

    #[test]
    fn source_names_the_restored_moment_in_the_zone_of_the_typed_time() {
        let typed = Source::AsOf(PastTime::parse("2020-01-01 10:00 +02:00").unwrap());
        let describe = |selected| source(&selected, Some(&typed));
        let snapshot =
            om::RestoreSource { snapshot: "s".into(), snapshot_created_ms: 1_577_836_800_000, ..Default::default() };
        let text = "from snapshot s of 2020-01-01 02:00:00.000 +02:00, the latest up to 2020-01-01 10:00:00 +02:00";
        assert_eq!(describe(snapshot.clone()), text);
        let old = om::RestoreSource { may_lack_quotas: true, ..snapshot.clone() };
        assert_eq!(describe(old), format!("{text}{UNRECORDED_QUOTAS}"));
        assert_eq!(
            describe(om::RestoreSource { history_gap: "why".into(), ..snapshot.clone() }),
            format!("{text}; the bucket's versions do not reach that time: why")
        );
        assert_eq!(
            describe(om::RestoreSource { versions_as_of_ms: 1_577_865_600_250, ..Default::default() }),
            "as of 2020-01-01 10:00:00.250 +02:00, from the keys' versions"
        );
        assert_eq!(
            describe(om::RestoreSource { undone: 7, ..snapshot }),
            "as before restore 7, as of 2020-01-01 02:00:00.000 +02:00"
        );
    }
}
