//! Inspects the files of running servers, which may remove a file or a directory after it was listed.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns all files under a directory, recursively.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Returns the names of the files under a directory that contain `bytes`, one per line. If `bytes` has several lines,
/// only the longest is searched for.
///
/// # Panics
/// If the directory does not exist, or an existing file cannot be read.
pub fn files_containing(directory: &Path, bytes: &[u8]) -> String {
    assert!(directory.is_dir(), "{} is not a directory", directory.display());
    let line = bytes.split(|byte| *byte == b'\n').max_by_key(|line| line.len()).unwrap_or_default();
    // An argument could not contain a zero byte.
    let mut pattern = tempfile::NamedTempFile::new().expect("failed to create a file");
    pattern.write_all(line).expect("failed to write the pattern");
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["-rlaF", "-f"]).arg(pattern.path()).arg(directory);
    let output = grep.output().expect("failed to run grep");
    // After any error, the exit code is 2 whether or not a file matched.
    let errors = String::from_utf8_lossy(&output.stderr);
    let is_complete = errors.lines().all(|error| error.ends_with("No such file or directory"));
    assert!(is_complete && output.status.code().is_some(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[cfg(test)]
mod tests {
    use tempfile::NamedTempFile;

    use super::*;

    #[test]
    fn finds_binary_text_while_other_files_come_and_go() {
        let (directory, secret) = (tempfile::tempdir().unwrap(), b"a\n\0\xff.*secret");
        let create = || NamedTempFile::new_in(&directory).unwrap();
        let mut kept = create();
        kept.write_all(&[b"before", &secret[..], b"after"].concat()).unwrap();
        std::thread::scope(|scope| {
            let search = scope.spawn(|| {
                for _ in 0..20 {
                    assert_eq!(files_containing(directory.path(), secret), format!("{}\n", kept.path().display()));
                    assert_eq!(files_containing(directory.path(), b"a\n\0\xff.*after"), "");
                }
            });
            while !search.is_finished() {
                drop([(); 8].map(|()| create()));
            }
        });
    }
}
