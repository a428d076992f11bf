//! The text and JSON output for a bucket's background rewrites.

use ozone_client::proto::om::v1::{self as om, ConversionState};
use ozone_common::Error;
use serde::Serialize;

use crate::render;

/// Formats a number of objects and their size.
pub fn amount(amount: om::WorkAmount) -> String {
    format!("{} object{} ({})", amount.keys, if amount.keys == 1 { "" } else { "s" }, render::bytes(amount.bytes))
}

/// Describes the conversion or the other rewrites, or returns `None` if there is nothing to report.
pub fn describe(work: &om::BucketWork) -> Option<String> {
    let progress = work.progress?;
    let replication = &work.replication;
    let [done, left, unconverted] = [progress.done, progress.left, progress.unconverted].map(Option::unwrap_or_default);
    let at_least = if progress.is_counting { "at least " } else { "" };
    let amounts = match progress.is_counting && left.keys == 0 {
        true => format!("{} rewritten, the rest not counted yet", amount(done)),
        false => format!("{} rewritten, {at_least}{} left", amount(done), amount(left)),
    };
    let unencrypted = progress.unencrypted.unwrap_or_default();
    let others = om::WorkAmount {
        keys: left.keys.saturating_sub(unencrypted.keys),
        bytes: left.bytes.saturating_sub(unencrypted.bytes),
    };
    match work.conversion() {
        ConversionState::Running => Some(format!("running, to {replication}; {amounts}")),
        ConversionState::Waiting => Some(format!("waiting, to {replication}; {amounts}")),
        _ if unconverted.keys > 0 => Some(format!(
            "{}; {at_least}{} not {replication}, until `ozone sh bucket convert` is run",
            if work.conversion() == ConversionState::Cancelled { "cancelled" } else { "needed" },
            amount(unconverted)
        )),
        _ if others.keys > 0 => Some(format!("{} to transition or re-encode", amount(others))),
        ConversionState::Done => Some(format!("done, to {replication}; {} rewritten", amount(done))),
        ConversionState::None | ConversionState::Cancelled => None,
    }
}

/// Describes the objects that lack the bucket's default encryption, or returns `None` if none is known.
pub fn unencrypted(work: &om::BucketWork) -> Option<String> {
    let progress = work.progress?;
    let at_least = if progress.is_counting { "at least " } else { "" };
    progress.unencrypted.filter(|it| it.keys > 0).map(|it| format!("{at_least}{}", amount(it)))
}

/// Returns one line for each cause that keeps objects from being rewritten.
pub fn obstacles(work: &om::BucketWork) -> Vec<String> {
    let has_work = work.progress.and_then(|progress| progress.left).is_some_and(|left| left.keys > 0);
    let no_workers = (has_work && !work.has_workers)
        .then(|| "no S3 or filesystem gateway is running, and only gateways rewrite objects".to_owned());
    let retained = work.retained.filter(|it| it.keys > 0).map(|it| format!("snapshots retain {}", amount(it)));
    let problems = work.problems.iter().map(|om::WorkProblem { key, cause, attempts, retry_in_ms, .. }| {
        let object = if key.is_empty() { "an object".to_owned() } else { format!("`{}`", render::name(key)) };
        let cause = render::name(Error::from(cause.clone().unwrap_or_default()).to_string().as_bytes());
        match attempts {
            0 => format!("{object}, for example, is skipped: {cause}"),
            _ => format!("{object}, for example, is retried in {} s: {cause}", retry_in_ms.div_ceil(1000)),
        }
    });
    no_workers.into_iter().chain(retained).chain(problems).collect()
}

/// The JSON output for a bucket's conversion and its other rewrites.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WorkJson {
    /// `NONE`, `RUNNING`, `WAITING`, `DONE` or `CANCELLED`.
    state: &'static str,
    replication: String,
    done: AmountJson,
    /// Includes `skipped` and `failed`.
    left: AmountJson,
    skipped: AmountJson,
    failed: AmountJson,
    /// The objects with another replication than the bucket's, whether or not a conversion was started.
    unconverted: AmountJson,
    /// The part of `left` that lacks the bucket's default encryption.
    unencrypted: AmountJson,
    /// Whether `left`, `unconverted` and `unencrypted` can still be too low.
    counting: bool,
    has_workers: bool,
    problems: Vec<ProblemJson>,
}

#[derive(Serialize)]
struct AmountJson {
    objects: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct ProblemJson {
    key: String,
    code: &'static str,
    message: String,
    attempts: u32,
}

impl From<&om::BucketWork> for WorkJson {
    fn from(work: &om::BucketWork) -> Self {
        let progress = work.progress.unwrap_or_default();
        let amount = |amount: Option<om::WorkAmount>| {
            let om::WorkAmount { keys, bytes } = amount.unwrap_or_default();
            AmountJson { objects: keys, bytes }
        };
        let problem = |problem: &om::WorkProblem| {
            let Error { code, message, .. } = problem.cause.clone().unwrap_or_default().into();
            let key = String::from_utf8_lossy(&problem.key).into_owned();
            ProblemJson { key, code: code.name(), message, attempts: problem.attempts }
        };
        Self {
            state: work.conversion().as_str_name().trim_start_matches("CONVERSION_STATE_"),
            replication: work.replication.clone(),
            done: amount(progress.done),
            left: amount(progress.left),
            skipped: amount(progress.skipped),
            failed: amount(progress.failed),
            unconverted: amount(progress.unconverted),
            unencrypted: amount(progress.unencrypted),
            counting: progress.is_counting,
            has_workers: work.has_workers,
            problems: work.problems.iter().map(problem).collect(),
        }
    }
}
