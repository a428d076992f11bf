//! Tests that all protocols make the same authorization decisions, and that the audit log records them.

use std::time::Duration;

use ozone_integration_tests::{Cluster, Options, python, run, wait_until_ok};

#[test]
fn every_protocol_makes_and_audits_the_same_decisions() {
    let set = vec!["om.audit_reads=true".into(), "s3.audit_reads=true".into()];
    let cluster = Cluster::start(Options { set, ..Options::default() });
    run(&mut python(&cluster, "authorization.py"));

    let mut expected = vec![
        "role=s3g user=bob op=GetObject protocol=s3 decision=allow".to_owned(),
        "role=s3g user=bob op=GetObject protocol=s3 decision=deny".to_owned(),
    ];
    for protocol in ["s3", "hdfs", "webhdfs", "native"] {
        expected.push(format!("role=om user=bob op=LOOKUP_KEY real_user=- protocol={protocol} decision=allow"));
        expected.push(format!("role=om user=bob real_user=- protocol={protocol} decision=deny"));
    }
    wait_until_ok(Duration::from_secs(30), "the audit log has the records", || {
        let log = std::fs::read_to_string(cluster.data().join("log/audit.log")).unwrap();
        let has_record = |fields: &&String| {
            let has_all = |line: &str| fields.split(' ').all(|field| line.contains(&format!(" {field} ")));
            log.lines().any(|line| has_all(line) && line.ends_with(" client=127.0.0.1"))
        };
        expected.iter().find(|fields| !has_record(fields)).map_or(Ok(()), |fields| Err(format!("missing: {fields}")))
    });

    // The admin's certificate created the buckets as alice.
    let log = std::fs::read_to_string(cluster.data().join("log/audit.log")).unwrap();
    let record = log.lines().find(|line| line.contains(" user=alice op=CREATE_BUCKET ")).unwrap();
    assert!(record.contains(" real_user=") && !record.contains(" real_user=- "), "{record}");
}
