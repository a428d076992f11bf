//! Sets up logging: filtered `tracing` events are written to stderr or to a file.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::{EnvFilter, reload};

use crate::{LogFilter, RotatingFile, audit_file};

/// The `telemetry` section of the settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TelemetryConfig {
    /// The log filter in `RUST_LOG` syntax, such as `info,ozone_om=debug`. The `RUST_LOG` environment variable
    /// overrides this setting.
    pub log_filter: String,
    /// The log file, which is rotated at 64 MiB. If not set, logs go to stderr.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_file: Option<PathBuf>,
    /// The audit log file, which is rotated at 64 MiB. If not set, audit lines go to the log with the target `audit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit_file: Option<PathBuf>,
    /// Number of rotated files to keep, for the log and the audit log separately. At least one is always kept.
    pub rotated_files: u32,
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self { log_filter: "info".into(), log_file: None, audit_file: None, rotated_files: 4 }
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
    /// The log filter cannot be replaced.
    #[error("failed to replace the log filter: {0}")]
    Reload(#[from] reload::Error),
}

/// The parts of this process's logging that a reload changes.
struct Logging {
    sink: Sink,
    has_audit_file: bool,
    set_filter: Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>,
}

static LOGGING: OnceLock<Logging> = OnceLock::new();

/// Initializes logging and the audit log for this process, and installs a panic hook that logs panics.
///
/// # Errors
/// See [`TelemetryError`].
pub fn init(config: &TelemetryConfig) -> Result<(), TelemetryError> {
    let has_audit_file = config.audit_file.is_some();
    let (filter, warnings) = build_filter(&config.log_filter, has_audit_file)?;
    let open = |path: &PathBuf| {
        RotatingFile::open(path, config.rotated_files)
            .map_err(|source| TelemetryError::Open { path: path.clone(), source })
    };
    let log_file = config.log_file.as_ref().map(open).transpose()?;
    let audit_file = config.audit_file.as_ref().map(open).transpose()?;

    let sink = match log_file {
        Some(file) => Sink::File(Arc::new(Mutex::new(file))),
        None => Sink::Stderr,
    };
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(sink.clone()).with_ansi(false);
    let builder = builder.with_filter_reloading();
    let handle = builder.reload_handle();
    let logging = Logging { sink, has_audit_file, set_filter: Box::new(move |filter| handle.reload(filter)) };
    LOGGING.set(logging).map_err(|_| TelemetryError::Twice)?;
    tracing::subscriber::set_global_default(builder.finish()).map_err(|_| TelemetryError::Twice)?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    if let Some(file) = audit_file {
        audit_file::start(file);
    }
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        tracing::error!(panic = %panic, "a thread panicked");
        audit_file::flush_audit();
        default_hook(panic);
    }));
    Ok(())
}

/// Replaces the filter that [`init`] took from `telemetry.log_filter`. `RUST_LOG` still overrides it.
///
/// # Errors
/// Fails if the filter is invalid. The previous filter then stays in effect.
pub fn set_log_filter(setting: &str) -> Result<(), TelemetryError> {
    let Some(logging) = LOGGING.get() else { return Ok(()) };
    let (filter, warnings) = build_filter(setting, logging.has_audit_file)?;
    (logging.set_filter)(filter)?;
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
    let LogFilter { directives: mut filter, warnings } = choose_filter(variable.as_deref(), setting);
    if has_audit_file && !filter.contains("audit") {
        filter.push_str(",audit=off"); // Audit lines go to their own file instead.
    }
    let parsed = EnvFilter::builder().parse(&filter).map_err(|source| TelemetryError::Filter { filter, source })?;
    Ok((parsed, warnings))
}

/// Returns the first valid filter, with a warning for each invalid one. An invalid `RUST_LOG` does not stop the
/// process, because the variable may be meant for another program.
fn choose_filter(variable: Option<&str>, setting: &str) -> LogFilter {
    let mut warnings = Vec::new();
    for (source, text) in variable.map(|text| ("RUST_LOG", text)).into_iter().chain([("telemetry.log_filter", setting)])
    {
        match LogFilter::parse(text) {
            Ok(filter) => return LogFilter { warnings: [warnings, filter.warnings].concat(), ..filter },
            Err(reason) => warnings.push(format!("ignoring {source}: {reason}")),
        }
    }
    LogFilter { directives: "info".to_owned(), warnings }
}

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
            Self::Stderr => io::stderr().write_all(line)?,
            // A failure to write the log must not stop the service, so fall back to stderr.
            Self::File(file) => {
                if file.lock().append(line).is_err() {
                    io::stderr().write_all(line)?;
                }
            }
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
        assert_eq!(choose_filter(Some("warning"), "debug").directives, "warn");
        let LogFilter { directives, warnings } = choose_filter(Some("inof"), "debug");
        assert_eq!(directives, "debug");
        assert!(warnings[0].starts_with("ignoring RUST_LOG: unknown log level `inof`"), "{warnings:?}");
    }
}
