//! Interprets a log filter as users write it.
//!
//! In the syntax of `RUST_LOG`, any unknown word is the name of a module, and all other modules are silent. A
//! misspelled level would therefore turn off the whole log.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The first components of the targets that the program and its libraries log under.
const TARGETS: &str = "audit ozone_bench ozone_cli ozone_client ozone_cluster ozone_common ozone_consensus \
    ozone_datanode ozone_ec ozone_fs_gateway ozone_http_client ozone_iam ozone_kvstore ozone_md5 ozone_object_store \
    ozone_om ozone_proto ozone_rpc ozone_s3_gateway ozone_scm ozone_server ozone_sim ozone_telemetry axum h2 \
    hyper_rustls hyper_util mio rskafka rustls tokio_util tonic tower";

/// A validated log filter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogFilter {
    /// The filter in the syntax of `RUST_LOG`. It always has a default level.
    pub directives: String,
    /// A message for each directive that has no effect.
    pub warnings: Vec<String>,
}

impl LogFilter {
    /// Parses a filter. Levels may be spelled as in syslog, Log4j or Python. Modules that the filter does not name log
    /// warnings and errors, and an empty filter means `info`.
    ///
    /// # Errors
    /// Returns the reason if the filter is malformed, has an unknown level, or names only unknown modules.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut directives = Vec::new();
        let mut warnings = Vec::new();
        let mut has_default = false;
        // With a default level, an unknown word cannot silence the log, so it need not stop the role.
        let names_a_level = text.split(',').any(|directive| parse_level(directive.trim()).is_some());
        for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
            if directive.contains('[') {
                directives.push(directive.to_owned()); // A filter on spans, which `EnvFilter` validates.
            } else if let Some(level) = parse_level(directive) {
                has_default = true;
                directives.push(level.to_string());
            } else {
                let (target, level) = directive.split_once('=').unwrap_or((directive, "trace"));
                let target = target.trim().replace('-', "_");
                let level = level.trim();
                let level = if level.is_empty() { "trace" } else { level };
                let level = parse_level(level).ok_or_else(|| unknown_level(level))?;
                if !is_known_target(&target) {
                    if !names_a_level && !directive.contains(['=', ':']) {
                        return Err(unknown_level(directive));
                    }
                    warnings.push(format!("the log filter names the unknown module `{target}`"));
                }
                directives.push(format!("{target}={level}"));
            }
        }
        if let Some(warning) = warnings.first().filter(|_| warnings.len() == directives.len()) {
            return Err(format!("{warning}; expected a filter such as `info,ozone_om=debug`"));
        }
        if !has_default {
            directives.insert(0, if directives.is_empty() { "info" } else { "warn" }.to_owned());
        }
        let directives = directives.join(",");
        EnvFilter::builder().parse(&directives).map_err(|error| error.to_string())?;
        Ok(Self { directives, warnings })
    }
}

fn parse_level(text: &str) -> Option<LevelFilter> {
    match &*text.to_ascii_lowercase() {
        "" => None,
        "none" => Some(LevelFilter::OFF),
        "err" | "severe" | "fatal" | "crit" | "critical" => Some(LevelFilter::ERROR),
        "warning" => Some(LevelFilter::WARN),
        "notice" | "information" | "informational" => Some(LevelFilter::INFO),
        "fine" | "verbose" => Some(LevelFilter::DEBUG),
        "finer" | "finest" | "all" => Some(LevelFilter::TRACE),
        level => level.parse().ok(),
    }
}

fn unknown_level(text: &str) -> String {
    format!("unknown log level `{text}`; expected off, error, warn, info, debug or trace")
}

/// Returns whether `target` can match a module. A filter matches every module whose path starts with its target.
fn is_known_target(target: &str) -> bool {
    TARGETS.split(' ').any(|known| match target.split_once("::") {
        Some((root, _)) => root == known || root == "ozone" || root == "hyper",
        None => known.strip_prefix(target).is_some_and(|rest| rest.is_empty() || target.len() >= "ozone".len()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_other_spellings_and_never_silences_warnings_by_accident() {
        for (text, expected) in [
            ("warning", "warn"),
            (" WARNING ", "warn"),
            ("Fatal", "error"),
            ("ALL", "trace"),
            ("off", "off"),
            ("", "info"),
            ("info,ozone_om=", "info,ozone_om=trace"),
            ("info, ozone-om = Warning,", "info,ozone_om=warn"),
            ("ozone_scm::execute=debug", "warn,ozone_scm::execute=debug"),
            ("error,ozone,h2=off,hyper=info", "error,ozone=trace,h2=off,hyper=info"),
            ("info,[request{id=7}]=debug", "info,[request{id=7}]=debug"),
        ] {
            let expected = LogFilter { directives: expected.to_owned(), warnings: Vec::new() };
            assert_eq!(LogFilter::parse(text), Ok(expected), "{text}");
        }
        let warnings = LogFilter::parse("info,ozon_om=debug").unwrap().warnings;
        assert_eq!(warnings, ["the log filter names the unknown module `ozon_om`"]);
        let filter = LogFilter::parse("INFO,console").unwrap();
        assert_eq!(filter.directives, "info,console=trace");
        assert_eq!(filter.warnings, ["the log filter names the unknown module `console`"]);
    }

    #[test]
    fn rejects_misspelled_filters() {
        for (text, expected) in [
            ("inof", "unknown log level `inof`"),
            ("o", "unknown log level `o`"),
            ("wran,ozone_om=debug", "unknown log level `wran`"),
            ("info debug", "unknown log level `info debug`"),
            ("ozone_om=dbug", "unknown log level `dbug`"),
            ("level=info", "unknown module `level`"),
            ("info;ozone_om=debug", "unknown module `info;ozone_om`"),
            ("info,[request", "invalid filter directive"),
        ] {
            let error = LogFilter::parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
