//! Sets up logging: filtered `tracing` events are written to stderr or to a file.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::{Display, Write as _};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{Format, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, reload};

use crate::audit_file::Destination;
use crate::default_audit::DefaultAuditFile;
use crate::{RotatingFile, audit_file, json, parse_log_filter};

/// The `telemetry` section of the settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogSettings {
    /// The log filter in `RUST_LOG` syntax, such as `info,ozone_om=debug`. The `RUST_LOG` environment variable
    /// overrides this setting.
    pub log_filter: String,
    /// The format of the log and the audit log: `text`, or `json` for one JSON object per line.
    pub log_format: LogFormat,
    /// The log file, which is rotated at 64 MiB. If not set, logs go to stderr.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_file: Option<PathBuf>,
    /// The audit log file, which is rotated at 64 MiB. The default is `audit/ROLE.log` in `cluster.data`, or else a
    /// file in a directory `audit` beside the role's data directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit_file: Option<PathBuf>,
    /// Whether audit records go to the log, with the target `audit`, instead of the default audit file. This has no
    /// effect if `audit_file` is set.
    pub audit_to_log: bool,
    /// Number of rotated files to keep, for the log and the audit log separately. At least one is always kept.
    pub rotated_files: u32,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            log_filter: "info".into(),
            log_format: LogFormat::Text,
            log_file: None,
            audit_file: None,
            audit_to_log: false,
            rotated_files: 4,
        }
    }
}

/// The format of log lines and audit records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// A line of text for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Where a process writes its audit records if the settings name no file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefaultAudit {
    /// To the log.
    Log,
    /// To this file, whose name ends with `.log`. If it cannot be written, to the log with a warning.
    File(PathBuf),
    /// To the log, with a warning that gives this reason.
    NoPlace(String),
}

/// The basic logging options, for programs that embed O3's libraries. [`LogSettings`] has all options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TelemetryConfig {
    /// The log filter, as in [`LogSettings::log_filter`].
    pub log_filter: String,
    /// The log file. If not set, logs go to stderr.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_file: Option<PathBuf>,
    /// The audit log file. If not set, audit records go to the log with the target `audit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit_file: Option<PathBuf>,
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self { log_filter: "info".into(), log_file: None, audit_file: None }
    }
}

/// An error while setting up logging.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The log filter is invalid.
    #[error("invalid `telemetry.log_filter` or RUST_LOG `{filter}`: {source}; example: `info,ozone_om=debug`")]
    Filter {
        /// The text of the filter.
        filter: String,
        /// The parser's error.
        source: tracing_subscriber::filter::ParseError,
    },
    /// The log file or the audit file cannot be opened.
    #[error("failed to open log file `{}`: {source}", path.display())]
    Open {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Logging was already initialized.
    #[error("logging is already initialized in this process")]
    Twice,
}

/// The parts of this process's logging that a reload changes.
struct Logging {
    sink: Sink,
    has_audit_file: bool,
    set_filter: Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>,
}

static LOGGING: OnceLock<Logging> = OnceLock::new();

/// Initializes logging like [`init_with`], in the text format and without a default audit file.
///
/// # Errors
/// See [`TelemetryError`].
pub fn init(config: &TelemetryConfig) -> Result<(), TelemetryError> {
    let TelemetryConfig { log_filter, log_file, audit_file } = config.clone();
    init_with(&LogSettings { log_filter, log_file, audit_file, ..LogSettings::default() }, DefaultAudit::Log)
}

/// Initializes logging and the audit log for this process, and installs a panic hook that logs panics.
///
/// # Errors
/// See [`TelemetryError`].
pub fn init_with(config: &LogSettings, default_audit: DefaultAudit) -> Result<(), TelemetryError> {
    let open = |path: &PathBuf| {
        RotatingFile::open(path, config.rotated_files)
            .map_err(|source| TelemetryError::Open { path: path.clone(), source })
    };
    let log_file = config.log_file.as_ref().map(open).transpose()?;
    let audit = match (&config.audit_file, default_audit) {
        (Some(path), _) => Ok(Some(Destination::Configured(open(path)?))),
        (None, DefaultAudit::File(path)) if !config.audit_to_log => DefaultAuditFile::new(&path, config.rotated_files)
            .map(|file| Some(Destination::Default(file)))
            .map_err(|error| format!("cannot create `{}`: {error}", path.display())),
        (None, DefaultAudit::NoPlace(reason)) if !config.audit_to_log => Err(reason),
        (None, _) => Ok(None),
    };
    let has_audit_file = matches!(audit, Ok(Some(_)));
    let (filter, warnings) = build_filter(&config.log_filter, has_audit_file)?;

    let sink = match log_file {
        Some(file) => Sink::File(Arc::new(Mutex::new(file))),
        None => Sink::Stderr,
    };
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(sink.clone()).with_ansi(false);
    // The subscriber would report a failed write with `eprintln!`, which panics if stderr cannot be written either.
    let builder = builder.log_internal_errors(false);
    let builder = builder.event_format(LineFormat(Format::default())).with_filter_reloading();
    let handle = builder.reload_handle();
    let logging = Logging { sink, has_audit_file, set_filter: Box::new(move |filter| handle.reload(filter)) };
    LOGGING.set(logging).map_err(|_| TelemetryError::Twice)?;
    if config.log_format == LogFormat::Json {
        json::enable();
    }
    tracing::subscriber::set_global_default(builder.finish()).map_err(|_| TelemetryError::Twice)?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    match audit {
        Ok(Some(destination)) => audit_file::start_writer(destination),
        Ok(None) => {}
        Err(reason) => tracing::warn!(
            reason,
            "there is no place for an audit file, so audit records go to this log; set `telemetry.audit_file` or \
             `telemetry.audit_to_log`"
        ),
    }
    log_panics(config.log_format == LogFormat::Json && config.log_file.is_none());
    Ok(())
}

/// Installs the panic hook. The standard hook prints text, so it is left out if stderr must contain only JSON.
fn log_panics(is_stderr_json: bool) {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let backtrace = is_stderr_json.then(Backtrace::capture);
        let backtrace = backtrace.filter(|backtrace| backtrace.status() == BacktraceStatus::Captured);
        tracing::error!(panic = %panic, backtrace = backtrace.map(tracing::field::display), "a thread panicked");
        audit_file::flush_audit();
        if !is_stderr_json || !tracing::enabled!(tracing::Level::ERROR) {
            default_hook(panic);
        }
    }));
}

/// Returns whether this crate writes the process's log, and not the subscriber of an embedding program.
pub fn owns_log() -> bool {
    LOGGING.get().is_some()
}

/// Returns the part of a text line before its message and fields, with the current time.
pub fn start_text_line(level: Level, target: &str) -> String {
    let mut line = String::with_capacity(192);
    let written = SystemTime.format_time(&mut Writer::new(&mut line));
    written.and_then(|()| write!(line, " {:>5} {target}:", level.as_str())).expect("writing to a String does not fail");
    line
}

/// Writes whole lines to the log, whatever its filter is.
/// Returns whether they were written. A failure is counted.
pub fn write_lines(lines: &[u8]) -> bool {
    LOGGING.get().map_or(Sink::Stderr, |logging| logging.sink.clone()).write_all(lines).is_ok()
}

/// Prints a line on stderr. Unlike `eprintln!`, it does not panic if stderr is a closed pipe or a file on a full disk.
pub fn print_stderr(text: impl Display) {
    if writeln!(io::stderr(), "{text}").is_err() {
        count_failed_write();
    }
}

/// Counts output that is lost. There is no other place to report it, and the process must keep running.
fn count_failed_write() {
    metrics::counter!("ozone_log_write_failures_total").increment(1);
}

/// Formats an event as text or as JSON.
struct LineFormat(Format);

impl<S, N> FormatEvent<S, N> for LineFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        match json::is_enabled() {
            true => writer.write_str(&json::event_line(event)),
            false => self.0.format_event(context, writer, event),
        }
    }
}

/// Replaces the filter that [`init`] took from `telemetry.log_filter`. `RUST_LOG` still overrides it.
///
/// # Errors
/// Returns the reason if the filter is invalid. The previous filter then stays in effect.
pub fn set_log_filter(setting: &str) -> Result<(), String> {
    let Some(logging) = LOGGING.get() else { return Ok(()) };
    let (filter, warnings) = build_filter(setting, logging.has_audit_file).map_err(|error| error.to_string())?;
    (logging.set_filter)(filter).map_err(|error| format!("failed to replace the log filter: {error}"))?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Reopens the log file and the audit file, for an external tool that rotates them.
///
/// # Errors
/// Fails if a file cannot be opened. Its lines then continue to go to the file that was open.
pub fn reopen_logs() -> Result<(), TelemetryError> {
    let log = match LOGGING.get() {
        Some(Logging { sink: Sink::File(file), .. }) => file.lock().reopen(),
        _ => Ok(()),
    };
    log.and(audit_file::reopen())
}

/// Returns the filter of `RUST_LOG` or else of `setting`, with the warnings about it.
fn build_filter(setting: &str, has_audit_file: bool) -> Result<(EnvFilter, Vec<String>), TelemetryError> {
    let variable = std::env::var("RUST_LOG").ok().filter(|text| !text.trim().is_empty());
    let (mut filter, warnings) = choose_filter(variable.as_deref(), setting);
    if has_audit_file && !filter.contains("audit") {
        filter.push_str(",audit=off"); // Audit lines go to their own file instead.
    }
    let parsed = EnvFilter::builder().parse(&filter).map_err(|source| TelemetryError::Filter { filter, source })?;
    Ok((parsed, warnings))
}

/// Returns the first valid filter, with a warning for each invalid one. An invalid `RUST_LOG` does not stop the
/// process, because the variable may be meant for another program.
fn choose_filter(variable: Option<&str>, setting: &str) -> (String, Vec<String>) {
    let mut warnings = Vec::new();
    for (source, text) in variable.map(|text| ("RUST_LOG", text)).into_iter().chain([("telemetry.log_filter", setting)])
    {
        match parse_log_filter(text) {
            Ok(filter) => return (filter, warnings),
            Err(reason) => warnings.push(format!("ignoring {source}: {reason}")),
        }
    }
    ("info".to_owned(), warnings)
}

/// The log's destination. Lines that its file does not accept go to stderr.
#[derive(Clone)]
enum Sink {
    Stderr,
    File(Arc<Mutex<RotatingFile>>),
}

impl<'a> MakeWriter<'a> for Sink {
    type Writer = Self;
    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

impl io::Write for Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(file) if file.lock().append(line).is_ok() => {}
            Self::File(_) | Self::Stderr => io::stderr().write_all(line).inspect_err(|_| count_failed_write())?,
        }
        Ok(line.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_overrides_the_setting_unless_it_is_invalid() {
        assert_eq!(choose_filter(Some("warning"), "debug").0, "warn");
        let (directives, warnings) = choose_filter(Some("inof"), "debug");
        assert_eq!(directives, "debug");
        assert!(warnings[0].starts_with("ignoring RUST_LOG: unknown log level `inof`"), "{warnings:?}");
    }
}
