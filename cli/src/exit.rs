//! Maps errors to exit codes.
//!
//! | Code | Meaning |
//! | --- | --- |
//! | 0 | Success. |
//! | 1 | The command failed. One line on stderr gives the reason. |
//! | 2 | The command line is invalid. Nothing was attempted. |
//! | 3 | The named volume, bucket, key, container, secret, policy, tenant or other item does not exist. |
//! | 4 | The cluster was unreachable or timed out. A change may have taken effect. |
//! | 5 | A check, such as `ozone admin fsck`, found problems. |
//! | 130 | The command was interrupted by SIGINT. |
//! | 141 | The reader of stdout closed the pipe. |
//!
//! `ozone admin status` uses the codes 0 to 3 as a Nagios check does.

use std::io;
use std::process::ExitCode;

use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};

use crate::{apache, render};

/// The user interrupted the command with Ctrl-C (SIGINT).
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
pub struct Interrupted;

/// A command line error that clap cannot detect, such as two arguments whose values conflict.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);

/// The list of exit codes at the end of `--help`.
pub const HELP: &str = "\
Exit codes:
    0: Success.
    1: The command failed; the reason is on stderr.
    2: The command line is invalid.
    3: The named volume, bucket, key or other item does not exist.
    4: The cluster was unreachable or timed out; a change may have taken effect.
    5: A check, such as `ozone admin fsck`, found problems.
  130: The command was interrupted by SIGINT.
  141: The reader of stdout closed the pipe.";

/// Returns the exit code of a check that ran to its end.
pub fn after_check(is_healthy: bool) -> ExitCode {
    ExitCode::from(if is_healthy { 0 } else { 5 })
}

/// Prints `error` as one line on stderr and returns its exit code. A broken pipe is not printed.
pub fn report(program: &str, error: &anyhow::Error) -> ExitCode {
    let code = exit_code(error);
    if code == 141 {
        return ExitCode::from(code);
    }
    let own = || (format!("{program}: {}", describe(error)), code);
    let (text, code) = apache::errors::describe(error).filter(|_| code != 130).unwrap_or_else(own);
    print_stderr(format_args!("{}", render::name(text.as_bytes())));
    ExitCode::from(code)
}

/// Returns whether `code` stands for SIGINT or a closed pipe.
pub fn is_signal(code: ExitCode) -> bool {
    [130, 141].map(ExitCode::from).contains(&code)
}

/// Like [`report`], but for a monitoring check, whose own failure means UNKNOWN.
pub fn report_unknown(program: &str, error: &anyhow::Error) -> ExitCode {
    let code = report(program, error);
    if is_signal(code) { code } else { ExitCode::from(3) }
}

/// Returns whether a command that has more items to process must stop after `error`, because the error does not concern
/// only one item.
pub fn ends_command(error: &anyhow::Error) -> bool {
    !matches!(exit_code(error), 1 | 3) || matches!(error.downcast_ref(), Some(apache::errors::Refusal::FlatBucket(_)))
}

/// Joins an error and its causes. A cause is left out if the text already ends with it, because many errors include
/// their source in their own message.
pub fn describe(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn exit_code(error: &anyhow::Error) -> u8 {
    for cause in error.chain() {
        if let Some(error) = cause.downcast_ref::<Error>() {
            return cluster_exit_code(error.code);
        }
        if cause.is::<Interrupted>() {
            return 130;
        }
        if cause.is::<Usage>() {
            return 2;
        }
        if cause.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe) {
            return 141;
        }
    }
    1
}

fn cluster_exit_code(code: ErrorCode) -> u8 {
    match code {
        ErrorCode::VolumeNotFound
        | ErrorCode::DirectoryNotFound
        | ErrorCode::SnapshotNotFound
        | ErrorCode::BucketNotFound
        | ErrorCode::KeyNotFound
        | ErrorCode::VersionNotFound
        | ErrorCode::PrefixNotFound
        | ErrorCode::UploadNotFound
        | ErrorCode::SecretNotFound
        | ErrorCode::EntityNotFound
        | ErrorCode::TenantNotFound
        | ErrorCode::ContainerNotFound => 3,
        ErrorCode::Unavailable | ErrorCode::DeadlineExceeded | ErrorCode::NotLeader | ErrorCode::ShuttingDown => 4,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn maps_errors_to_exit_codes() {
        let cluster_error = |code| anyhow::Error::from(Error::new(code, "x"));
        for (error, code) in [
            (anyhow::anyhow!("x"), 1),
            (cluster_error(ErrorCode::KeyAlreadyExists), 1),
            (cluster_error(ErrorCode::KeyNotFound), 3),
            (Err::<(), _>(cluster_error(ErrorCode::BucketNotFound)).context("outer").unwrap_err(), 3),
            (cluster_error(ErrorCode::Unavailable), 4),
            (cluster_error(ErrorCode::DeadlineExceeded), 4),
            (Usage("x".into()).into(), 2),
            (Interrupted.into(), 130),
            (io::Error::from(io::ErrorKind::BrokenPipe).into(), 141),
            (io::Error::from(io::ErrorKind::NotFound).into(), 1),
        ] {
            assert_eq!(exit_code(&error), code, "{error:#}");
        }
        assert_eq!(render::name("a\x1b[2Jb\nc é".as_bytes()), "a\\u{1b}[2Jb\\nc é");
    }

    #[test]
    fn names_each_cause_once() {
        let error = anyhow::anyhow!("not found").context("failed to read `a`: not found").context("failed to start");
        assert_eq!(describe(&error), "failed to start: failed to read `a`: not found");
    }
}
