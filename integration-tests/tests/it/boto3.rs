//! Runs the boto3 scripts in `integration-tests/clients`, which test the S3 behavior that applications rely on.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use ozone_integration_tests::{Cluster, Options, Security, client, python, run, tool, wait_until};

#[test]
fn objects_listings_uploads_and_errors() {
    let cluster = Cluster::shared();
    run(&mut python(&cluster, "s3_basics.py"));
    run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/tree", "--layout", "FSO"]));
    run(python(&cluster, "s3_basics.py").arg("tree"));
}

#[test]
fn detailed_s3_semantics() {
    let cluster =
        Cluster::start(Options { set: vec!["telemetry.log_filter=info,ozone=debug".into()], ..Options::default() });
    run(&mut python(&cluster, "s3_behaviours.py"));
    run(&mut python(&cluster, "s3_settings.py"));
    cluster.assert_no_secrets_in_logs(&run(&mut python(&cluster, "s3_access.py")));
}

/// Without native ACLs the gateway refuses what S3's rules do not allow, whereas a secure cluster asks the OM.
#[test]
fn s3_access_without_security() {
    let cluster = Cluster::start(Options { security: Security::Off, ..Options::default() });
    run(&mut python(&cluster, "s3_access.py"));
}

#[test]
fn responses_match_the_api_reference() {
    let temp_dir = tempfile::tempdir().unwrap();
    let keys = temp_dir.path().join("keys");
    // The key is 32 zero bytes.
    std::fs::write(&keys, format!("payroll 1 {}=\n", "A".repeat(43))).unwrap();
    std::fs::set_permissions(&keys, std::fs::Permissions::from_mode(0o600)).unwrap();
    let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
    let set = vec![
        format!("s3.kms=file:{}", keys.display()),
        format!("om.webhooks.hook=http://{}/", webhook.local_addr().unwrap()),
        // GetBucketLocation reports no region for the default one.
        "s3.region=eu-central-1".into(),
        "s3.storage_classes.DEEP_ARCHIVE=THREE".into(),
    ];
    let cluster = Cluster::start(Options { set, ..Options::default() });
    cluster.give_to_servers(temp_dir.path());
    run(&mut python(&cluster, "s3_output_members_test.py"));
    run(&mut python(&cluster, "s3_statuses_test.py"));
}

#[test]
fn object_versioning() {
    let cluster = Cluster::shared();
    run(&mut python(&cluster, "s3_versions.py"));
}

#[test]
fn basic_operations_over_tls() {
    let cluster = Cluster::start(Options { tls: true, ..Options::default() });
    let mut basics = python(&cluster, "s3_basics.py");
    basics.env("OZONE_S3_ENDPOINT", cluster.variable("OZONE_S3_TLS_ENDPOINT"));
    // The script opens the presigned URL with Python's own HTTP client, which does not use boto3's CA bundle.
    basics.env("SSL_CERT_FILE", cluster.variable("AWS_CA_BUNDLE"));
    run(&mut basics);
}

#[test]
fn audit_records_name_the_client_behind_a_trusted_proxy() {
    const SCRIPT: &str = r#"
import boto3, os
s3 = boto3.client("s3", endpoint_url=os.environ["OZONE_S3_ENDPOINT"])
s3.meta.events.register("before-send", lambda request, **_: request.headers.update({"X-Forwarded-For": "192.0.2.9"}))
s3.create_bucket(Bucket="audited")
s3.put_object(Bucket="audited", Key="k", Body=b"x")
try:
    s3.delete_bucket(Bucket="audited")
except s3.exceptions.ClientError as error:
    assert error.response["Error"]["Code"] == "BucketNotEmpty"
"#;
    let trusted = r#"s3.trusted_proxies=["127.0.0.1"]"#;
    let cluster = Cluster::start(Options { set: vec![trusted.into()], ..Options::default() });
    run(client(&cluster, tool("python3")).args(["-c", SCRIPT]));
    let log = wait_until(Duration::from_secs(30), "the failed request is audited", || {
        let log = std::fs::read_to_string(cluster.data().join("log/audit.log")).ok()?;
        (log.contains("op=DeleteBucket") && log.ends_with('\n')).then_some(log)
    });
    for op in ["CREATE_BUCKET", "COMMIT_KEY", "DeleteBucket"] {
        let record = log.lines().find(|line| line.contains(&format!(" op={op} ")));
        assert!(record.is_some_and(|record| record.ends_with(" client=192.0.2.9")), "{op}: {log}");
    }
}
