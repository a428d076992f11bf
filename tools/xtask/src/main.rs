//! Developer tasks, run as `cargo xtask TASK`.

#[expect(clippy::disallowed_methods, reason = "build artifacts need no protection against a crash")]
mod dist;
mod tidy;

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let result = match words.next().as_deref() {
        Some("tidy") => tidy::run().map(|findings| report(&findings)),
        Some("dist") => match dist::Options::parse(words) {
            Ok(options) => dist::run(&options).map(|()| ExitCode::SUCCESS),
            Err(error) => return usage(&error.to_string()),
        },
        Some(other) => return usage(&format!("unknown task `{other}`")),
        None => return usage("no task given"),
    };
    result.unwrap_or_else(|error| {
        eprintln!("xtask: {error:#}");
        ExitCode::FAILURE
    })
}

fn usage(problem: &str) -> ExitCode {
    eprintln!("xtask: {problem}\nusage: cargo xtask tidy\n       cargo xtask dist {}", dist::USAGE);
    ExitCode::from(2)
}

fn report(findings: &[String]) -> ExitCode {
    if findings.is_empty() {
        return ExitCode::SUCCESS;
    }
    for finding in findings {
        eprintln!("tidy: {finding}");
    }
    eprintln!("tidy: {} finding(s)", findings.len());
    ExitCode::FAILURE
}
