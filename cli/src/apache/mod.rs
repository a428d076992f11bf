//! Apache Ozone's text and exit codes, which `OZONE_COMPAT=ozone` selects if they conflict with O3's.
//!
//! Ozone's options and JSON fields conflict with nothing, so the commands always have them.

pub mod admin;
pub mod errors;
pub mod fs;
pub mod json;
pub mod shell;

use crate::exit::Usage;

/// The environment variable that selects Apache Ozone's rendering.
const VARIABLE: &str = "OZONE_COMPAT";

/// Returns whether commands print Apache Ozone's text and exit with its codes.
///
/// A command that prints through [`crate::render::Output`] asks that instead. This function is for the differences in
/// options, behaviour and errors, and for `ozone fs`.
pub fn is_selected() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|value| value.eq_ignore_ascii_case("ozone"))
}

/// Rejects an unknown value of the variable, because a script would then silently get the wrong text.
pub fn check_variable() -> Result<(), Usage> {
    match std::env::var_os(VARIABLE).filter(|value| !value.is_empty() && !is_selected()) {
        Some(value) => Err(Usage(format!("invalid {VARIABLE} `{}`: expected ozone or nothing", value.display()))),
        None => Ok(()),
    }
}
