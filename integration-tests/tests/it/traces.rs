//! Tests that a trace follows one request through its gateway, the OM and the datanodes.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::{Span, TracesData};
use ozone_integration_tests::{Cluster, Options, run, wait_until_ok};
use prost::Message;

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CLIENT_SPAN: &str = "b7ad6b7169203331";

/// A span, with the name of the service that sent it.
type Received = (String, Span);

/// Receives OTLP over HTTP, and decodes it with the protocol's own definitions.
struct Collector {
    url: String,
    spans: Arc<Mutex<Vec<Received>>>,
}

impl Collector {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let collector = Self { url: format!("http://{}", listener.local_addr().unwrap()), spans: Arc::default() };
        let spans = collector.spans.clone();
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let received = receive(connection.unwrap());
                spans.lock().unwrap().extend(received.unwrap_or_default());
            }
        });
        collector
    }

    /// Waits for a span of `service` and `name` whose children include `expected`, each written as `SERVICE NAME`.
    fn wait_for(&self, service: &str, name: &str, expected: &[&str]) -> Span {
        wait_until_ok(Duration::from_secs(60), &format!("{service} {name} has the children {expected:?}"), || {
            let spans = self.spans.lock().unwrap();
            let mut seen = BTreeSet::new();
            for (_, parent) in spans.iter().filter(|(sender, span)| sender == service && span.name == name) {
                let children: BTreeSet<String> = spans
                    .iter()
                    .filter(|(_, span)| span.trace_id == parent.trace_id && span.parent_span_id == parent.span_id)
                    .map(|(service, span)| format!("{service} {}", span.name))
                    .collect();
                if expected.iter().all(|child| children.contains(*child)) {
                    return Ok(parent.clone());
                }
                seen.insert(children);
            }
            Err(format!("found {seen:?}"))
        })
    }
}

/// Reads and confirms one export. Fails if the sender was killed meanwhile.
fn receive(mut connection: TcpStream) -> std::io::Result<Vec<Received>> {
    let mut reader = BufReader::new(&connection);
    let lines = reader.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head = lines.collect::<Result<Vec<_>, _>>()?;
    let Some(length) = head.iter().find_map(|line| line.strip_prefix("content-length: ")) else { return Ok(vec![]) };
    assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body)?;
    connection.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?;
    let mut received = Vec::new();
    for batch in TracesData::decode(&body[..]).unwrap().resource_spans {
        let name = batch.resource.unwrap().attributes.into_iter().find(|attribute| attribute.key == "service.name");
        let Some(Value::StringValue(service)) = name.unwrap().value.unwrap().value else { panic!("no service name") };
        received
            .extend(batch.scope_spans.into_iter().flat_map(|scope| scope.spans).map(|span| (service.clone(), span)));
    }
    Ok(received)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Sends an S3 request, and returns its status and its request ID.
fn s3(cluster: &Cluster, path: &str, arguments: &[&str]) -> (String, String) {
    let key = format!("{}:{}", cluster.variable("AWS_ACCESS_KEY_ID"), cluster.variable("AWS_SECRET_ACCESS_KEY"));
    let output = run(Command::new("curl")
        .args(["-sS", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code} %header{x-amz-request-id}"])
        .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", &key, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
        .args(arguments)
        .arg(format!("{}{path}", cluster.endpoint())));
    let (status, id) = output.split_once(' ').unwrap();
    (status.to_owned(), id.to_owned())
}

#[test]
fn a_trace_follows_each_protocol_through_all_roles() {
    let collector = Collector::start();
    let set = vec![format!("tracing.endpoint={}", collector.url), "tracing.sample_ratio=1".to_owned()];
    let cluster = Cluster::start(Options { set, ..Options::processes() });
    let file = cluster.scratch().join("file");
    std::fs::write(&file, vec![7; 200 << 10]).unwrap();
    let upload = ["-T", file.to_str().unwrap()];
    assert_eq!(s3(&cluster, "/private-bucket", &["-X", "PUT"]).0, "200");

    let header = format!("traceparent: 00-{TRACE}-{CLIENT_SPAN}-01");
    let (status, id) = s3(&cluster, "/private-bucket/private-key", &[&upload[..], &["-H", &header]].concat());
    let put = collector.wait_for("ozone-s3g", "PutObject", &["ozone-om COMMIT_KEY", "ozone-datanode PUT_SMALL"]);
    assert_eq!((hex(&put.trace_id), hex(&put.parent_span_id)), (TRACE.to_owned(), CLIENT_SPAN.to_owned()));
    assert_eq!((status, id), ("200".to_owned(), format!("00-{TRACE}-{}-01", hex(&put.span_id))));
    wait_until_ok(Duration::from_secs(60), "all three replicas are in the trace", || {
        let spans = collector.spans.lock().unwrap();
        let writes = spans.iter().filter(|(_, span)| span.trace_id == put.trace_id && span.name == "PUT_SMALL").count();
        (writes == 3).then_some(()).ok_or(writes)
    });

    assert_eq!(s3(&cluster, "/private-bucket/private-key", &[]).0, "200");
    let get = collector.wait_for("ozone-s3g", "GetObject", &["ozone-om LOOKUP_KEY", "ozone-datanode READ_BLOCK"]);
    assert!(get.parent_span_id.is_empty() && get.status.unwrap_or_default().message.is_empty());
    assert_eq!(s3(&cluster, "/private-bucket/private-absent", &["-I"]).0, "404");
    assert_eq!(collector.wait_for("ozone-s3g", "HeadObject", &[]).status.unwrap().message, "NoSuchKey");

    // The client's decision not to sample holds, and a malformed header is ignored.
    let unsampled = format!("traceparent: 00-{TRACE}-{CLIENT_SPAN}-00");
    assert_eq!(s3(&cluster, "/", &["-H", &unsampled]).1.len(), 16);
    let (status, id) = s3(&cluster, "/", &["-H", "traceparent: 00-<b>-01"]);
    assert!(status == "200" && id.len() == 55 && !id.contains(TRACE), "{status} {id}");

    for direction in ["put", "get"] {
        let load = format!("freon slow -n 1 --size 2MiB --rate 0 -d 100ms --protocol hdfs --direction {direction}");
        run(&mut cluster.ozone(&load.split(' ').collect::<Vec<_>>()));
    }
    collector.wait_for("ozone-httpfs", "create", &["ozone-om OPEN_FILE"]);
    collector.wait_for("ozone-httpfs", "writeBlock", &["ozone-datanode WRITE_CHUNK"]);
    collector.wait_for("ozone-httpfs", "readBlock", &["ozone-datanode READ_BLOCK"]);
    collector.wait_for("ozone-httpfs", "CREATE", &["ozone-om SYNC_FILE", "ozone-datanode WRITE_CHUNK"]);

    let everything = format!("{:?}", collector.spans.lock().unwrap());
    assert!(!everything.contains("private-"), "a span contains a name");
}

#[test]
fn a_collector_that_hangs_fails_no_request() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("tracing.endpoint=http://{}", listener.local_addr().unwrap());
    let cluster =
        Cluster::start(Options { set: vec![endpoint, "tracing.sample_ratio=1".into()], ..Options::default() });
    wait_until_ok(Duration::from_secs(60), "the failed export is logged", || {
        assert_eq!(s3(&cluster, "/", &[]).0, "200");
        cluster.logs().contains("failed to export spans").then_some(()).ok_or("")
    });
}
