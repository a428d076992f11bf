//! Finds the environment variables that look like settings, but are ignored.

use std::ffi::OsString;

use ozone_common::config::{Sources, load};

use crate::Settings;

/// Returns a warning for each of the variables that names a setting with the wrong underscores or letter case.
pub(crate) fn ignored_variables(names: impl Iterator<Item = OsString>) -> Vec<String> {
    let warning = |name: String| {
        let right = meant_setting(&name)?.replace('.', "__").to_ascii_uppercase();
        Some(format!("the variable {name} is ignored; to change that setting, name it OZONE__{right}"))
    };
    let names = names.filter_map(|name| name.into_string().ok());
    names.filter(|name| !name.starts_with("OZONE__")).filter_map(warning).collect()
}

/// Returns the setting whose name has the same words as `variable`.
fn meant_setting(variable: &str) -> Option<String> {
    let lower = variable.to_ascii_lowercase();
    let words: Vec<&str> = lower.strip_prefix("ozone_")?.split('_').filter(|word| !word.is_empty()).collect();
    // Sections have one or two levels, and their names have no underscore.
    let mut names = (1..words.len().min(3)).map(|at| format!("{}.{}", words[..at].join("."), words[at..].join("_")));
    let is_unknown = |name: String| {
        let loaded = load::<Settings>(&Sources { flags: vec![(name, String::new())], ..Sources::default() });
        loaded.is_err_and(|error| error.to_string().contains("unknown setting"))
    };
    // Only in a section is a made-up name unknown. Below a value it has the wrong type, and in a table it is an entry.
    let is_in_section = |name: &str| is_unknown(format!("{name}?"));
    names.find(|name| !is_unknown(name.clone()) && is_in_section(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_misspelled_setting_gets_a_warning() {
        for (variable, right) in [
            ("OZONE_CONSOLE_BIND", Some("OZONE__CONSOLE__BIND")),
            ("OZONE_S3__TLS_KEY", Some("OZONE__S3__TLS_KEY")),
            ("ozone__om__rpc_bind", Some("OZONE__OM__RPC_BIND")),
            ("OZONE_FS_CLIENT_STEP_TIMEOUT", Some("OZONE__FS__CLIENT__STEP_TIMEOUT")),
            ("OZONE__CONSOLE__BIND", None),
            ("OZONE_OM_ADDRESS", None),
            ("OZONE_S3_ENDPOINT", None),
            ("OZONE_OM_HOST_NAME", None),
            ("OZONE_S3_SERVICE_HOST", None),
            ("OZONE_CONFIG", None),
            ("OZONE_", None),
        ] {
            let warnings = ignored_variables([variable.into()].into_iter());
            assert_eq!(warnings.first().and_then(|text| text.rsplit(' ').next()), right, "{variable}");
        }
    }
}
