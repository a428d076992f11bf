//! Runs command lines in the form that the documentation of Apache Ozone and Hadoop uses, and checks their effects.
//!
//! The lines are in the transcripts of `integration-tests/commands`, which run in order on one cluster:
//!
//! - `$ LINE` runs a shell line in a scratch directory. It must exit with 0 and, unless the lines below say otherwise,
//!   may print anything.
//! - `> TEXT` lines together are the exact stdout.
//! - `~ TEXT` must be part of stdout, and `! TEXT` part of stderr.
//! - `@ POINTER VALUE` requires that stdout is JSON with this value at the JSON pointer.
//! - `? CODE` is the expected exit code.

use std::os::unix::fs::PermissionsExt;

use ozone_integration_tests::{Cluster, Options, program, python, root, run, shell, wait_until_ready};
use serde_json::Value;

fn check_transcript(cluster: &Cluster, name: &str) {
    let text = std::fs::read_to_string(root().join("integration-tests/commands").join(name)).unwrap();
    let steps: Vec<&str> = text.split("\n$ ").skip(1).collect();
    assert!(!steps.is_empty(), "{name} has no commands");
    for step in steps {
        let (line, expectations) = step.split_once('\n').unwrap_or((step, ""));
        let script = format!("ozone() {{ \"$PROGRAM\" \"$@\"; }}; {line}");
        let output = shell(cluster, &script).env("PROGRAM", program()).current_dir(cluster.scratch()).output().unwrap();
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        let context = format!("{name}: {line}\nstdout: {stdout}\nstderr: {stderr}");
        let (mut code, mut exact) = (0, None::<String>);
        for expectation in expectations.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (kind, expected) = expectation.split_once(' ').unwrap_or((expectation, ""));
            match kind {
                ">" => *exact.get_or_insert_default() += &format!("{expected}\n"),
                "~" => assert!(stdout.contains(expected), "expected `{expected}`: {context}"),
                "!" => assert!(stderr.contains(expected), "expected `{expected}`: {context}"),
                "?" => code = expected.parse().unwrap(),
                "@" => {
                    let (pointer, value) = expected.split_once(' ').unwrap();
                    let json: Value = serde_json::from_str(&stdout).unwrap_or_else(|_| panic!("not JSON: {context}"));
                    let value: Value = serde_json::from_str(value).unwrap();
                    assert_eq!(json.pointer(pointer).unwrap_or(&Value::Null), &value, "{pointer}: {context}");
                }
                _ => panic!("{name}: invalid expectation `{expectation}`"),
            }
        }
        assert_eq!(output.status.code(), Some(code), "{context}");
        assert!(exact.as_ref().is_none_or(|exact| *exact == stdout), "expected {exact:?}: {context}");
    }
}

#[test]
fn documented_command_lines_have_their_effects() {
    let temp_dir = tempfile::tempdir().unwrap();
    let keys = temp_dir.path().join("keys");
    let key = run(std::process::Command::new("sh").args(["-c", "head -c 32 /dev/urandom | base64"]));
    std::fs::write(&keys, format!("enckey 1 {key}")).unwrap();
    std::fs::set_permissions(&keys, std::fs::Permissions::from_mode(0o600)).unwrap();
    let set = vec![format!("s3.kms=file:{}", keys.display())];
    let cluster = Cluster::start(Options { datanodes: 5, set, ..Options::default() });
    cluster.give_to_servers(temp_dir.path());
    wait_until_ready(&cluster);
    for transcript in ["shell.txt", "fs.txt", "admin.txt", "apache.txt"] {
        check_transcript(&cluster, transcript);
    }
    run(&mut python(&cluster, "s3_rewrite.py"));
}
