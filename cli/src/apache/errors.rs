//! Apache Ozone's error messages and exit codes.

use std::error::Error as _;
use std::sync::OnceLock;

use clap::error::{ContextKind, ErrorKind};
use ozone_common::{Error, ErrorCode};

use crate::exit::{self, Usage};
use crate::render;

/// The exit code of a failed command.
const FAILED: u8 = 255;

/// The tool that this process runs, if its errors are rendered here.
static TOOL: OnceLock<Tool> = OnceLock::new();

/// A group of commands that Apache Ozone also has.
#[derive(Debug)]
enum Tool {
    /// `ozone fs`, with the name of its subcommand. It follows Hadoop's conventions.
    Fs(String),
    Other,
}

impl Tool {
    fn of(command: &[&str]) -> Option<Self> {
        match command {
            _ if !super::is_selected() => None,
            ["fs", .., name] | [name @ "fs"] => Some(Self::Fs((*name).to_owned())),
            ["sh" | "tenant" | "s3" | "admin" | "freon" | "getconf" | "debug", ..] => Some(Self::Other),
            _ => None,
        }
    }
}

/// Records the command that this process runs, such as `["fs", "ls"]`.
pub fn begin(command: &[&str]) {
    if let Some(tool) = Tool::of(command) {
        TOOL.get_or_init(|| tool);
    }
}

/// A failure that scripts recognize by its text, because it has no error code.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("File not found: {0}")]
    NoLocalFile(String),
    #[error("{0} exists; use --force to overwrite it")]
    LocalFileExists(String),
    #[error("Configuration {0} is missing.")]
    NoSetting(String),
    #[error(
        "Bucket: {0} has layout: OBJECT_STORE, which does not support file system semantics. Bucket Layout must be \
         FILE_SYSTEM_OPTIMIZED or LEGACY."
    )]
    FlatBucket(String),
}

impl Refusal {
    /// Returns this error if Ozone's rendering is selected, and otherwise O3's `own`.
    pub fn or(self, own: impl Into<anyhow::Error>) -> anyhow::Error {
        if super::is_selected() { self.into() } else { own.into() }
    }
}

/// Returns the message and the exit code for a failed command, or `None` if O3's apply.
pub fn describe(error: &anyhow::Error) -> Option<(String, u8)> {
    Some(match TOOL.get()? {
        Tool::Fs(command) => describe_for_fs(command, error),
        Tool::Other => (with_code_first(error), FAILED),
    })
}

fn cluster_error(error: &anyhow::Error) -> Option<&Error> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// Formats an error as `CODE message`.
fn with_code_first(error: &anyhow::Error) -> String {
    let text = exit::describe(error);
    let Some(cause) = cluster_error(error) else { return text };
    let code = match cause.code {
        ErrorCode::NotSupported => "NOT_SUPPORTED_OPERATION",
        ErrorCode::InvalidArgument => "INVALID_REQUEST",
        ErrorCode::NameQuotaExceeded => "QUOTA_EXCEEDED",
        code => code.name(),
    };
    format!("{code} {}", text.replacen(&cause.to_string(), &cause.message, 1))
}

/// Formats an error as ``COMMAND: `PATH': REASON``. Only a wrong argument exits with 255.
fn describe_for_fs(command: &str, error: &anyhow::Error) -> (String, u8) {
    let text = exit::describe(error);
    if error.is::<Usage>() || matches!(error.downcast_ref(), Some(Refusal::FlatBucket(_))) {
        return (format!("-{command}: {text}"), FAILED);
    }
    if let Some(Refusal::LocalFileExists(path)) = error.downcast_ref() {
        return (format!("{command}: `{path}': File exists"), 1);
    }
    let cause = cluster_error(error);
    let text = cause.map_or(text.clone(), |cause| text.replacen(&cause.to_string(), &cause.message, 1));
    let reason = cause.and_then(|cause| match cause.code {
        ErrorCode::VolumeNotFound
        | ErrorCode::BucketNotFound
        | ErrorCode::DirectoryNotFound
        | ErrorCode::KeyNotFound => Some("No such file or directory"),
        ErrorCode::KeyAlreadyExists => Some("File exists"),
        ErrorCode::DirectoryNotEmpty => Some("Directory is not empty"),
        ErrorCode::NotAFile => Some("Is a directory"),
        _ => None,
    });
    let text = match (text.strip_prefix('`').and_then(|rest| rest.split_once("`: ")), reason) {
        (Some((path, own)), reason) => format!("`{path}': {}", reason.unwrap_or(own)),
        (None, Some(reason)) => format!("{text}: {reason}"),
        (None, None) => text,
    };
    (format!("{command}: {text}"), 1)
}

/// Returns the message and the exit code for an invalid command line, or `None` if O3's apply. `help` returns the help
/// of `command`.
pub fn describe_usage(command: &[&str], error: &clap::Error, help: impl FnOnce() -> String) -> Option<(String, u8)> {
    let tool = Tool::of(command).filter(|_| error.use_stderr())?;
    let context = |kind| render::name(error.get(kind).map(ToString::to_string).unwrap_or_default().as_bytes());
    let argument = context(ContextKind::InvalidArg);
    let value = context(ContextKind::InvalidValue);
    let reason = error.source().map_or_else(
        || format!("expected one of {}", context(ContextKind::ValidValue)),
        |source| render::name(source.to_string().as_bytes()),
    );
    let code = if matches!(tool, Tool::Fs(_)) { FAILED } else { 2 };
    let line = match error.kind() {
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            "Missing required subcommand".to_owned()
        }
        // Ozone checks addresses and quotas only when the command runs.
        ErrorKind::ValueValidation if !argument.starts_with('-') || argument.contains("quota") => {
            return Some((format!("{value} is invalid: {reason}"), FAILED));
        }
        ErrorKind::ValueValidation | ErrorKind::InvalidValue if !value.is_empty() => {
            format!("Invalid value for option '{}': '{value}': {reason}", argument.split(' ').next()?)
        }
        ErrorKind::UnknownArgument if argument.starts_with('-') => format!("Unknown option: '{argument}'"),
        ErrorKind::MissingRequiredArgument if argument.starts_with('-') => {
            format!("Missing required option: '{argument}'")
        }
        ErrorKind::MissingRequiredArgument => format!("Missing required parameter: '{argument}'"),
        _ => return Some((error.to_string(), code)),
    };
    Some((format!("{line}\n{}", help()), code))
}
