//! Runs the commands of the README and the quick start as a new user would.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use ozone_integration_tests::{program, root, run, tool};

const PAGES: [&str; 2] = ["README.md", "docs/guides/quick-start.md"];

/// Replaces `./run`: starts the program under test, on free ports.
const RUN: &str = r#"exec "$PROGRAM" dev --{s3,om,scm,datanode}{,-http}-port=0 --{hdfs,webhdfs}-port=0 "$@""#;

/// Replaces Hadoop's `hdfs` command. `FsShell` does not start without a `core-site.xml` on the class path.
const HDFS: &str = r#"[ "$1" = dfs ] || exit 2
HOME=$REAL_HOME exec "$REPOSITORY/scripts/hadoop-client.sh" "-Xbootclasspath/a:$HADOOP_CONF_DIR" \
    org.apache.hadoop.fs.FsShell "${@:2}""#;

/// Stops the cluster in a data directory when the test ends, also if the test fails.
struct StopOnDrop(PathBuf);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        if self.0.exists() {
            let status = Command::new(program()).args(["dev", "stop", "--data"]).arg(&self.0).status();
            if !status.as_ref().is_ok_and(|status| status.success()) {
                eprintln!("failed to stop the cluster in {}: {status:?}", self.0.display());
            }
        }
    }
}

/// Returns the contents of a page's `sh` code blocks.
fn commands(page: &str) -> String {
    let text = fs::read_to_string(root().join(page)).expect("the page is readable");
    let blocks = text.split("```sh\n").skip(1).map(|rest| rest.split_once("```").expect("the block ends").0);
    let commands: String = blocks.collect();
    assert!(commands.contains("./run"), "{page} does not start a cluster");
    commands
}

fn write_script(path: &Path, body: &str) {
    fs::write(path, format!("#!/usr/bin/env bash\n{body}\n")).expect("the script is written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("the script is made executable");
}

#[test]
fn the_commands_of_the_readme_and_the_quick_start_succeed() {
    let top = tempfile::tempdir().expect("a temporary directory");
    let [home, work, bin, hadoop] = ["home", "work", "bin", "hadoop"].map(|name| top.path().join(name));
    for directory in [&home, &work, &bin, &hadoop] {
        fs::create_dir(directory).expect("the directory is created");
    }
    write_script(&work.join("run"), RUN);
    write_script(&work.join("test"), "true");
    write_script(&bin.join("hdfs"), HDFS);
    fs::write(hadoop.join("core-site.xml"), "<configuration/>\n").expect("the file is written");
    let ozone = fs::canonicalize(program()).expect("the program exists");
    symlink(tool("aws"), bin.join("aws")).expect("the link is created");

    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    let real_home = variable("HOME").expect("HOME is set");
    let cache = variable("OZONE_CACHE")
        .unwrap_or_else(|| variable("XDG_CACHE_HOME").unwrap_or_else(|| real_home.join(".cache")).join("ozone"));
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").expect("PATH is set"));
    let mut bash = Command::new("bash");
    // `-x` prints each command, so that a failure shows which one failed.
    bash.args(["-ex", "-o", "pipefail", "-c"]).arg(PAGES.map(commands).concat()).current_dir(&work);
    for (name, _) in std::env::vars_os() {
        if ["AWS_", "OZONE_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            bash.env_remove(name);
        }
    }
    bash.env("HOME", &home).env("PATH", path).env("OZONE_CACHE", cache).env("AWS_EC2_METADATA_DISABLED", "true");
    bash.env("REAL_HOME", real_home).env("REPOSITORY", root()).env("HADOOP_CONF_DIR", hadoop);
    // Only `cluster.env` puts the program on the PATH.
    bash.env("PROGRAM", ozone);

    let _cluster = StopOnDrop(home.join(".ozone"));
    let output = run(&mut bash);
    // The pages print the file twice in the README, and over S3, HDFS and `ozone sh` in the quick start.
    assert!(output.matches("hello, O3\n").count() >= 5, "{output}");
}
