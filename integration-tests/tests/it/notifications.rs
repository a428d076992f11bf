//! Runs `integration-tests/clients/notifications.py`, which receives the events of changes made over every protocol.

use std::net::TcpListener;
use std::os::fd::OwnedFd;

use ozone_integration_tests::{Cluster, Options, python_with, run};

#[test]
fn an_https_webhook_receives_events_of_every_protocol() {
    // The cluster needs the webhook's port first, so the script inherits the listener as its standard input.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let set = vec!["om.trash_interval=1h".into(), "telemetry.log_filter=info,ozone_om=debug".into()];
    let mut cluster = Cluster::unstarted(Options { tls: true, set, ..Options::default() });
    // The webhook uses the S3 gateway's self-signed certificate.
    let ca = format!("ca_file = {:?}", cluster.data().join("tls.pem"));
    cluster.set(format!(r#"om.webhooks.hook={{ url = "{url}/hook", token = "hook-token", {ca} }}"#));
    cluster.set(format!(r#"om.webhooks.down={{ url = "{url}/down?url-token", {ca} }}"#));
    cluster.launch();
    let mut script = python_with(&cluster, "daily/quick.txt", "notifications.py");
    cluster.assert_no_secrets_in_logs(&run(script.arg(cluster.data()).stdin(OwnedFd::from(listener))));
}
