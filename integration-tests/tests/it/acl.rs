//! Tests native ACL enforcement through S3, WebHDFS and the shell.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output};

use ozone_integration_tests::{Cluster, Options, aws, run};

use crate::hadoop_metadata;

/// Returns an AWS CLI command that uses the credentials of `user`.
fn aws_as(cluster: &Cluster, user: &str, arguments: &[&str]) -> Command {
    let secret = run(&mut cluster.ozone(&["s3", "getsecret", "-u", user, "--json"]));
    let secret: serde_json::Value = serde_json::from_str(&secret).unwrap();
    let mut command = aws(cluster, arguments);
    command.env("AWS_ACCESS_KEY_ID", secret["accessKey"].as_str().unwrap());
    command.env("AWS_SECRET_ACCESS_KEY", secret["secretKey"].as_str().unwrap());
    command
}

fn assert_denied(Output { status, stderr, .. }: Output) {
    let stderr = String::from_utf8_lossy(&stderr);
    let is_access_error = ["AccessDenied", "PERMISSION_DENIED", "Forbidden"].iter().any(|text| stderr.contains(text));
    assert!(!status.success() && is_access_error, "{status}: {stderr}");
}

/// Sends a WebHDFS GET for `/VOLUME/BUCKET/PATH` and returns the raw response.
fn webhdfs(cluster: &Cluster, path: &str, query: &str) -> String {
    let address = cluster.variable("OZONE_WEBHDFS_ENDPOINT").trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET /webhdfs/v1/.reserved/volumes{path}?{query} HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn has_access(cluster: &Cluster, user: &str, action: &str, path: &str) -> bool {
    let response = webhdfs(cluster, path, &format!("op=CHECKACCESS&fsaction={action}&user.name={user}"));
    let is_allowed = response.contains(" 200 OK");
    assert!(is_allowed || response.contains("AccessControlException"), "{response}");
    is_allowed
}

#[test]
fn every_protocol_denies_access_not_granted() {
    let set = vec!["om.acl_enabled=true".into(), "om.groups={dev=['carol']}".into()];
    let cluster = Cluster::start(Options { set, ..Options::default() });
    let shell = |line: &str| cluster.ozone(&line.split(' ').collect::<Vec<_>>());
    let ok = |line: &str| run(&mut shell(line));
    let s3 = |user: &str, line: &str| aws_as(&cluster, user, &line.split(' ').collect::<Vec<_>>());

    run(&mut s3("alice", "s3 mb s3://private"));
    run(&mut s3("alice", "s3 cp Cargo.toml s3://private/in/one"));
    for line in ["s3 cp s3://private/in/one -", "s3 ls s3://private", "s3 cp Cargo.toml s3://private/x"] {
        assert_denied(s3("bob", line).output().unwrap());
    }
    assert_denied(s3("bob", "s3 rb s3://private").output().unwrap());
    assert_denied(shell("sh key cat /s3v/private/in/one --as bob").output().unwrap());
    assert_denied(shell("sh bucket addacl /s3v/private -a user:bob:a --as bob").output().unwrap());
    assert_denied(shell("sh volume create /mine --as bob").output().unwrap());
    ok("sh key cat /s3v/private/in/one");

    // Permissions that alice grants apply immediately. Keys created afterward inherit the bucket's default ACL.
    ok("sh bucket addacl /s3v/private -a group:dev:rl,user:carol:r[DEFAULT] --as alice");
    run(&mut s3("carol", "s3 ls s3://private"));
    assert_denied(s3("carol", "s3 cp s3://private/in/one -").output().unwrap());
    run(&mut s3("alice", "s3 cp Cargo.toml s3://private/in/two"));
    run(&mut s3("carol", "s3 cp s3://private/in/two -"));
    for path in ["/s3v/private", "/s3v/private/in/two"] {
        assert!(has_access(&cluster, "alice", "rwx", path), "{path}");
        assert!(has_access(&cluster, "carol", "r-x", path), "{path}");
        assert!(!has_access(&cluster, "carol", "-w-", path), "{path}");
    }
    // A listing continues past entries that the caller may not read.
    ok("sh bucket create /s3v/tree --layout fso");
    ok("sh bucket update /s3v/tree --posix-permissions=false");
    for key in ["a", "b/below", "c"] {
        ok(&format!("sh key put /s3v/tree/{key} Cargo.toml"));
    }
    ok("sh bucket addacl /s3v/tree -a user:carol:rl");
    for (after, remaining) in [("a", 2), ("b", 1)] {
        let page = webhdfs(&cluster, "/s3v/tree", &format!("op=LISTSTATUS_BATCH&startAfter={after}&user.name=carol"));
        assert_eq!(page.matches("pathSuffix").count(), remaining, "{page}");
    }
    // An inode ID neither bypasses the ACLs nor reveals a path.
    let get =
        |user: &str, path: &str| hadoop_metadata::webhdfs(&cluster, user, "GET", &format!("{path}?op=GETFILESTATUS"));
    let listing = hadoop_metadata::webhdfs(&cluster, "carol", "GET", "/.reserved/volumes/s3v/tree?op=LISTSTATUS");
    let by_id = format!("/.reserved/.inodes/{}", listing["FileStatuses"]["FileStatus"][0]["fileId"]);
    let denial = get("carol", &by_id).to_string();
    assert!(denial.contains("AccessControlException") && !denial.contains("tree"), "{denial}");
    ok("sh key addacl /s3v/tree/a -a user:carol:r");
    assert_eq!(get("carol", &by_id)["FileStatus"]["type"], "FILE");
    assert!(!has_access(&cluster, "alice", "-w-", ""), "only admins may create volumes");
    // `mkdir -p` of an existing directory does not require permission to create it.
    ok("fs -mkdir -p /closed/data");
    ok("sh volume addacl /closed -a user:carol:r");
    ok("sh bucket addacl /closed/data -a user:carol:rw");
    ok("fs -mkdir -p /closed /closed/data --as carol");
    assert_denied(shell("fs -mkdir -p /closed/other --as carol").output().unwrap());
    assert_eq!(ok("sh key getacl /s3v/private/in/two --as alice"), "user:alice:a[ACCESS]\nuser:carol:r[ACCESS]\n");
    ok("sh key setacl /s3v/private/in/two -a user:dave:r --as alice");
    assert_denied(s3("carol", "s3 cp s3://private/in/two -").output().unwrap());

    // A bulk delete removes only the keys that the caller may delete.
    let controls = "--ownership-controls Rules=[{ObjectOwnership=ObjectWriter}]";
    run(&mut s3("alice", &format!("s3api put-bucket-ownership-controls --bucket private {controls}")));
    ok("sh bucket addacl /s3v/private -a user:bob:rwl");
    run(&mut s3("bob", "s3 cp Cargo.toml s3://private/bobs"));
    assert_denied(s3("bob", "s3 rm s3://private/in/one").output().unwrap());
    let delete = "s3api delete-objects --bucket private --delete Objects=[{Key=bobs},{Key=in/one}]";
    let response = run(&mut s3("bob", delete));
    assert!(response.contains("\"Key\": \"bobs\"") && response.contains("AccessDenied"), "{response}");
    let remaining = ok("sh key list /s3v/private");
    assert!(remaining.contains("in/one") && !remaining.contains("bobs"), "{remaining}");

    // A prefix ACL protects the keys under the prefix.
    ok("sh prefix setacl /s3v/private/closed/ -a user:dave:rw");
    assert_denied(s3("bob", "s3 cp Cargo.toml s3://private/closed/x").output().unwrap());
    run(&mut s3("bob", "s3 cp Cargo.toml s3://private/open/x"));

    // A public entry needs the block to be lifted, and then shows in the bucket's status.
    assert_denied(shell("sh bucket addacl /s3v/private -a world::r").output().unwrap());
    run(&mut s3("alice", "s3api delete-public-access-block --bucket private"));
    ok("sh bucket addacl /s3v/private -a world::r");
    assert!(run(&mut s3("alice", "s3api get-bucket-policy-status --bucket private")).contains("true"));
}
