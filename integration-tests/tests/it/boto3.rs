//! Runs the boto3 scripts in `integration-tests/clients`, which test the S3 behavior that applications rely on.

use ozone_integration_tests::{Cluster, Options, python, run};

#[test]
fn objects_listings_uploads_and_errors() {
    let cluster = Cluster::single();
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

#[test]
fn object_versioning() {
    let cluster = Cluster::single();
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
