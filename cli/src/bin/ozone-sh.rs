//! The `ozone-sh` binary. It executes the `ozone` binary in the same directory with `ozone-sh` as `argv[0]`, which
//! makes that binary behave like `ozone sh`.
//!
//! This wrapper avoids linking the whole program, including RocksDB, a second time.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    let ozone_path = match std::env::current_exe() {
        Ok(own_path) => own_path.with_file_name("ozone"),
        Err(error) => {
            eprintln!("ozone-sh: failed to find the path of this executable: {error}");
            return ExitCode::FAILURE;
        }
    };
    // `exec` returns only if it fails.
    let error = Command::new(&ozone_path).arg0("ozone-sh").args(std::env::args_os().skip(1)).exec();
    eprintln!("ozone-sh: failed to execute `{}`: {error}", ozone_path.display());
    ExitCode::FAILURE
}
