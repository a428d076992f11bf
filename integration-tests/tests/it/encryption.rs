//! Tests that the plaintext of encrypted objects never reaches a disk.

use std::os::unix::fs::PermissionsExt;

use ozone_integration_tests::{Cluster, Options, python, run, shell};

#[test]
fn disks_hold_no_plaintext_of_encrypted_objects() {
    let temp_dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let keys = temp_dir.path().join("keys");
    std::fs::write(&keys, "payroll 1 MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=\n")
        .expect("failed to write the file");
    std::fs::set_permissions(&keys, std::fs::Permissions::from_mode(0o600)).expect("failed to set permissions");
    let set = vec![format!("s3.kms=file:{}", keys.display()), "telemetry.log_filter=info,ozone=debug".into()];
    let cluster = Cluster::start(Options { set, ..Options::default() });
    cluster.assert_no_secrets_in_logs(&run(&mut python(&cluster, "s3_encryption.py")));

    let files_with = |text: &str| {
        let line = format!("grep -rlaF '{text}' '{}' || true", cluster.data().display());
        run(&mut shell(&cluster, &line))
    };
    for storage in ["inline", "small", "large", "parts"] {
        assert_ne!(
            files_with(&format!("open in {storage}, open in")),
            "",
            "the search must find unencrypted data: {storage}"
        );
        for kind in ["s3", "kms", "customer"] {
            assert_eq!(files_with(&format!("hidden-{kind} in {storage}")), "", "{kind}, {storage}");
        }
    }
    // Clients other than the S3 gateway report that the key is encrypted instead of returning ciphertext.
    let get =
        cluster.ozone(&["sh", "key", "cat", "/s3v/encryption/hidden-s3/small"]).output().expect("failed to run ozone");
    assert!(!get.status.success() && String::from_utf8_lossy(&get.stderr).contains("encrypted"), "{get:?}");
}
