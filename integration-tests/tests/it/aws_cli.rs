//! Tests typical AWS CLI usage: large files, many files, listings, deletes and a presigned URL.

use std::fs;
use std::path::Path;

use ozone_integration_tests::{Cluster, aws, run, sha256, shell};

/// Returns the size of the large file in bytes and the number of small files. `OZONE_TEST_LONG` selects the full-scale
/// sizes.
fn sizes() -> (u64, usize) {
    match std::env::var_os("OZONE_TEST_LONG") {
        Some(_) => (1 << 30, 5000),
        None => (200 << 20, 600),
    }
}

#[test]
fn typical_user_workflow() {
    let cluster = Cluster::single();
    let (large_size, file_count) = sizes();
    let scratch = cluster.scratch();
    run(&mut aws(&cluster, ["s3", "mb", "s3://day"]));

    // A large file is uploaded in parts and downloaded unchanged.
    let (uploaded, downloaded) = (scratch.join("up"), scratch.join("down"));
    run(&mut shell(&cluster, &format!("head -c {large_size} /dev/urandom > '{}'", uploaded.display())));
    run(&mut aws(&cluster, ["s3", "cp", "--no-progress", path_str(&uploaded), "s3://day/large file"]));
    run(&mut aws(&cluster, ["s3", "cp", "--no-progress", "s3://day/large file", path_str(&downloaded)]));
    assert_eq!(sha256(&uploaded), sha256(&downloaded));
    let head = run(&mut aws(&cluster, ["s3api", "head-object", "--bucket", "day", "--key", "large file"]));
    let head: serde_json::Value = serde_json::from_str(&head).expect("expected valid JSON");
    assert_eq!(head["ContentLength"], large_size);
    assert!(head["ETag"].as_str().is_some_and(|etag| etag.contains('-')), "expected a multipart ETag: {head}");

    // A tree of small files is uploaded only once and downloaded unchanged.
    let tree = scratch.join("tree");
    for n in 0..file_count {
        let directory = tree.join(format!("crate {}/src/nested", n % 40));
        fs::DirBuilder::new().recursive(true).create(&directory).expect("failed to create a directory");
        let text = format!("// file {n}\n").repeat(n % 97);
        std::io::Write::write_all(
            &mut fs::File::create(directory.join(format!("f{n}.rs"))).expect("failed to create a file"),
            text.as_bytes(),
        )
        .expect("failed to write the file");
    }
    run(&mut aws(&cluster, ["s3", "sync", "--only-show-errors", path_str(&tree), "s3://day/tree/"]));
    let second_sync = run(&mut aws(&cluster, ["s3", "sync", path_str(&tree), "s3://day/tree/"]));
    assert_eq!(second_sync, "", "the second sync must copy nothing");
    let downloaded_tree = scratch.join("back");
    run(&mut aws(&cluster, ["s3", "sync", "--only-show-errors", "s3://day/tree/", path_str(&downloaded_tree)]));
    run(&mut shell(&cluster, &format!("diff -r '{}' '{}'", tree.display(), downloaded_tree.display())));

    // Listings include all files.
    let list = run(&mut aws(&cluster, ["s3", "ls", "--recursive", "--summarize", "s3://day/tree/"]));
    assert!(list.contains(&format!("Total Objects: {file_count}\n")), "{list}");
    let top = run(&mut aws(&cluster, ["s3", "ls", "s3://day/"]));
    assert!(top.contains("PRE tree/") && top.contains("large file"), "{top}");

    // A presigned URL works without credentials, unless it is modified.
    let url = run(&mut aws(&cluster, ["s3", "presign", "s3://day/large file", "--expires-in", "60"]));
    let url = url.trim();
    run(&mut shell(&cluster, &format!("curl -sf -o '{}' '{url}'", downloaded.display())));
    assert_eq!(sha256(&uploaded), sha256(&downloaded));
    let forged = url.replace("X-Amz-Expires=60", "X-Amz-Expires=600");
    let status = run(&mut shell(&cluster, &format!("curl -s -o /dev/null -w '%{{http_code}}' '{forged}'")));
    assert_eq!(status, "403");

    run(&mut aws(&cluster, ["s3", "rm", "--recursive", "--only-show-errors", "s3://day/tree/"]));
    assert_eq!(run(&mut shell(&cluster, &format!("{} || true", list_command(&cluster)))), "");
    assert!(
        !aws(&cluster, ["s3", "rb", "s3://day"]).output().expect("failed to run aws").status.success(),
        "deleting a non-empty bucket must fail"
    );
    run(&mut aws(&cluster, ["s3", "rb", "--force", "s3://day"]));
    assert_eq!(run(&mut aws(&cluster, ["s3", "ls"])), "");
}

/// Returns a shell line that lists the tree. As against AWS, `aws s3 ls` fails if the result is empty.
fn list_command(cluster: &Cluster) -> String {
    let command = aws(cluster, ["s3", "ls", "s3://day/tree/"]);
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| format!("'{}'", word.to_string_lossy())).collect::<Vec<_>>().join(" ")
}

fn path_str(path_str: &Path) -> &str {
    path_str.to_str().expect("the temporary path should be valid UTF-8")
}
