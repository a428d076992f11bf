//! Reports the OM's work on buckets: stopped jobs, missed snapshots, conversions, and the objects that have less
//! redundancy than their bucket asks for, or lack its encryption.

use std::collections::BTreeMap;

use ozone_client::proto::om::v1::{BucketWork, ConversionState, WorkAmount, WorkProgress, WorkReason, WorkSummary};

use super::model::ConversionStatus;
use super::problem::{Problem, ProblemCode as Code};
use super::text::{count, names, quoted};

/// LIMIT: the buckets that the problem of missed snapshots describes.
const MISSED_SHOWN_MAX: usize = 3;

fn name(work: &BucketWork) -> String {
    work.bucket.as_ref().map(|address| format!("/{}/{}", address.volume, address.bucket)).unwrap_or_default()
}

fn amount(work: &BucketWork, field: fn(&WorkProgress) -> Option<WorkAmount>) -> WorkAmount {
    work.progress.as_ref().and_then(field).unwrap_or_default()
}

fn is_converting(work: &BucketWork) -> bool {
    matches!(work.conversion(), ConversionState::Running | ConversionState::Waiting)
}

fn skip_cause(work: &BucketWork) -> &str {
    let mut skips = work.problems.iter().filter(|problem| problem.attempts == 0);
    // Objects that snapshots retain need not have a row, and so a problem.
    skips.find_map(|problem| problem.cause.as_ref()).map_or("a snapshot retains the data", |cause| &cause.message)
}

/// Returns the number of objects in `buckets`, as in `3 objects in /v/a, /v/b`.
fn objects_in(buckets: &[&BucketWork], field: fn(&WorkProgress) -> Option<WorkAmount>) -> String {
    let keys = buckets.iter().map(|work| amount(work, field).keys).fold(0, u64::saturating_add);
    format!("{} in {}", count(keys, "object"), names(&buckets.iter().map(|work| name(work)).collect::<Vec<_>>()))
}

/// Returns one problem for all buckets that lack a scheduled snapshot, because they usually share the cause.
fn missed_snapshots(causes: &[String]) -> Option<Problem> {
    let shown = causes.get(..MISSED_SHOWN_MAX).unwrap_or(causes);
    let more = if shown.len() < causes.len() { "; and more" } else { "" };
    (!causes.is_empty()).then(|| {
        Code::SnapshotMissed.with(format!(
            "Recent changes cannot be restored: {}{more}. Remove the cause, and O3 takes the snapshot. To \
             check a bucket, run `ozone sh snapshot schedule show /VOLUME/BUCKET`.",
            shown.join("; ")
        ))
    })
}

/// Reports the objects that lack their bucket's default encryption. They need an admin only if the cause is in the
/// bucket's settings, because failed attempts are a problem of their own.
fn unencrypted(buckets: &[&BucketWork]) -> Option<Problem> {
    let obstacles = || buckets.iter().flat_map(|work| work.problems.iter().map(move |problem| (*work, problem)));
    let skips = || obstacles().filter(|(_, it)| it.reason() == WorkReason::Encryption && it.attempts == 0);
    let in_settings = skips().find(|(_, problem)| problem.key.is_empty());
    let cause = in_settings.or_else(|| skips().next()).and_then(|(work, it)| Some((name(work), it.cause.as_ref()?)));
    let cause = cause.map(|(bucket, cause)| format!(" In {bucket}, {}.", cause.message)).unwrap_or_default();
    (!buckets.is_empty()).then(|| {
        let text = format!("Data is not encrypted yet: {}.{cause}", objects_in(buckets, |it| it.unencrypted));
        Code::DataUnencrypted.with(text).informational_if(in_settings.is_none())
    })
}

/// Reports the problems, and returns the conversions.
pub(super) fn assess(summary: &WorkSummary, problems: &mut Vec<Problem>) -> Vec<ConversionStatus> {
    let having = |field| summary.buckets.iter().filter(move |work| amount(work, field).keys > 0);

    problems.extend(summary.stopped_jobs.iter().map(|cause| Code::JobStopped.with(format!("O3 {cause}."))));
    problems.extend(missed_snapshots(&summary.missed_snapshots));

    let (converting, idle): (Vec<_>, Vec<_>) = having(|it| it.below).partition(|work| is_converting(work));
    let unlisted = (summary.buckets_below as usize).saturating_sub(converting.len() + idle.len());
    if let Some(first) = idle.first() {
        let more =
            if unlisted > 0 { format!(", and others in {}", count(unlisted as u64, "bucket")) } else { String::new() };
        problems.push(Code::DataBelowReplication.with(format!(
            "Data has less redundancy than its bucket's replication: {}{more}. To add the replicas, run \
             `ozone sh bucket convert {}`{}.",
            objects_in(&idle, |it| it.below),
            quoted(&name(first)),
            if idle.len() + unlisted > 1 { ", and the same for the other buckets" } else { "" }
        )));
    }
    if !converting.is_empty() {
        let text = format!(
            "Data has less redundancy than its bucket's replication until it is converted: {}.",
            objects_in(&converting, |it| it.below)
        );
        problems.push(Problem { needs_action: false, ..Code::DataBelowReplication.with(text) });
    }

    // After a change of a bucket's replication, the counters start from zero.
    let is_counting = summary.total.is_some_and(|total| total.is_counting);
    if is_counting && idle.is_empty() && converting.is_empty() {
        let text = "The OM is still checking whether all objects have the redundancy of their bucket's replication.";
        problems.push(Code::ReplicationUnchecked.with(text));
    }

    problems.extend(unencrypted(&having(|it| it.unencrypted).collect::<Vec<_>>()));

    let failing: Vec<_> = having(|it| it.failed).collect();
    let failures = || failing.iter().flat_map(|work| &work.problems).filter(|problem| problem.attempts > 0);
    if !failing.is_empty() {
        let cause = failures().find_map(|problem| problem.cause.as_ref()).map(|cause| format!(": {}", cause.message));
        let objects = objects_in(&failing, |it| it.failed);
        let text = format!("Rewriting {objects} has failed, and will be retried{}.", cause.unwrap_or_default());
        // These objects only take too much space meanwhile.
        let harmless = [WorkReason::Fallback, WorkReason::Fragmented];
        let is_harmless = failures().next().is_some() && failures().all(|it| harmless.contains(&it.reason()));
        problems.push(Code::ConversionFailing.with(text).informational_if(is_harmless));
    }

    let waiting: Vec<_> = having(|it| it.left).collect();
    let skipping: Vec<_> = having(|it| it.skipped).filter(|it| it.conversion() == ConversionState::Waiting).collect();
    if !summary.has_workers && !waiting.is_empty() {
        let objects = objects_in(&waiting, |it| it.left);
        problems.push(Code::ConversionStalled.with(format!("No gateway is rewriting {objects}. Start one.")));
    } else if !skipping.is_empty() {
        let mut by_cause: BTreeMap<&str, Vec<&BucketWork>> = BTreeMap::new();
        for work in skipping {
            by_cause.entry(skip_cause(work)).or_default().push(work);
        }
        let sentences = by_cause.iter().map(|(cause, buckets)| {
            format!("The conversion of {} waits: {cause}.", objects_in(buckets, |it| it.skipped))
        });
        let text = sentences.collect::<Vec<_>>().join(" ");
        problems.push(Code::ConversionStalled.with(text).informational_if(true));
    }

    let describe = |work: &BucketWork| {
        let done = amount(work, |it| it.done);
        let left = amount(work, |it| it.left);
        ConversionStatus {
            bucket: name(work),
            replication: work.replication.clone(),
            objects_done: done.keys,
            objects_left: left.keys,
            bytes_done: done.bytes,
            bytes_left: left.bytes,
        }
    };
    summary.buckets.iter().filter(|work| is_converting(work)).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::om::v1::{BucketAddress, WorkProblem};
    use ozone_common::Error;

    use super::*;
    use crate::status::problem::Severity;

    #[test]
    fn missed_snapshots_are_one_warning_that_names_the_first_causes() {
        for (buckets, expected) in [(1, ": cause 1. Remove"), (4, ": cause 1; cause 2; cause 3; and more. Remove")] {
            let missed_snapshots = (1..=buckets).map(|number| format!("cause {number}")).collect();
            let mut problems = Vec::new();
            assess(&WorkSummary { missed_snapshots, ..Default::default() }, &mut problems);
            let [problem] = &problems[..] else { panic!("{problems:?}") };
            assert_eq!((problem.code, problem.severity), ("SNAPSHOT_MISSED", Severity::Warning));
            assert!(problem.message.contains(expected), "{}", problem.message);
        }
    }

    #[test]
    fn unencrypted_data_is_a_warning_only_if_it_waits_for_the_buckets_settings() {
        for (key, severity) in [("log", Severity::Info), ("", Severity::Warning)] {
            let (reason, cause) = (WorkReason::Encryption as i32, Some(Error::invalid("it waits").into()));
            let unencrypted = Some(WorkAmount { keys: 2, bytes: 1 });
            let work = BucketWork {
                bucket: Some(BucketAddress { volume: "v".into(), bucket: "a".into() }),
                progress: Some(WorkProgress { unencrypted, ..Default::default() }),
                problems: vec![WorkProblem { key: key.into(), reason, cause, ..Default::default() }],
                ..Default::default()
            };
            let mut problems = Vec::new();
            assess(&WorkSummary { buckets: vec![work], has_workers: true, ..Default::default() }, &mut problems);
            assert_eq!(problems[0].message, "Data is not encrypted yet: 2 objects in /v/a. In /v/a, it waits.");
            assert_eq!(problems[0].severity, severity);
        }
    }

    #[test]
    fn each_waiting_conversion_is_reported_with_its_own_cause() {
        let waiting = |bucket: &str, problems| BucketWork {
            bucket: Some(BucketAddress { volume: "v".into(), bucket: bucket.into() }),
            conversion: ConversionState::Waiting as i32,
            progress: Some(WorkProgress { skipped: Some(WorkAmount { keys: 1, bytes: 1 }), ..Default::default() }),
            problems,
            ..Default::default()
        };
        let locked = WorkProblem { cause: Some(Error::invalid("object lock").into()), ..Default::default() };
        let (buckets, mut problems) = (vec![waiting("a", Vec::new()), waiting("b", vec![locked])], Vec::new());
        assess(&WorkSummary { buckets, has_workers: true, ..Default::default() }, &mut problems);
        assert_eq!(
            problems[0].message,
            "The conversion of 1 object in /v/a waits: a snapshot retains the data. \
             The conversion of 1 object in /v/b waits: object lock."
        );
    }
}
