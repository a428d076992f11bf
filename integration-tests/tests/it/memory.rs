//! Tests that the S3 gateway uses little memory for a large object and for idle connections.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use ozone_integration_tests::{Cluster, Options, aws, python, run, status_kib};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Object size in MiB. It exceeds the gateway's allowed memory, but three replicas still fit on a nearly full disk.
const OBJECT_MIB: u64 = 448;
/// Object size in MiB if `OZONE_TEST_LONG` is set: the maximum for a single request.
const OBJECT_LONG_MIB: u64 = 5 << 10;
/// Maximum peak resident memory of the gateway, in KiB.
const PEAK_MAX_KIB: u64 = 256 << 10;

#[test]
fn large_object_uses_little_gateway_memory() {
    let cluster = Cluster::start(Options::processes());
    // The allocator must not keep huge pages from the payload buffers.
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid("s3g"))).unwrap();
    assert!(!status.contains("THP_enabled:\t0"), "{status}");
    run(&mut aws(&cluster, ["s3", "mb", "s3://large"]));
    let long = std::env::var_os("OZONE_TEST_LONG").is_some();
    let length = if long { OBJECT_LONG_MIB } else { OBJECT_MIB } << 20;
    // Use one streaming PUT and one GET, because a multipart transfer never sends the whole object in one request.
    run(python(&cluster, "one_large_object.py").args(["--bucket", "large", "--length", &length.to_string()]));
    let peak = status_kib(cluster.pid("s3g"), "VmHWM:");
    eprintln!("peak gateway memory: {} MiB", peak >> 10);
    assert!(peak <= PEAK_MAX_KIB, "{peak} KiB");

    // A client that stops reading must not make the gateway buffer the object either.
    let url = run(&mut aws(&cluster, ["s3", "presign", "s3://large/object"]));
    let mut slow =
        Command::new("curl").args(["-sf", url.trim()]).stdout(Stdio::piped()).spawn().expect("failed to run curl");
    let mut first = [0; 1 << 16];
    slow.stdout
        .as_mut()
        .expect("stdout should be piped")
        .read_exact(&mut first)
        .expect("failed to read the first bytes");
    // Wait long enough for a gateway with unbounded read-ahead to buffer the whole object.
    std::thread::sleep(Duration::from_secs(3));
    let peak = status_kib(cluster.pid("s3g"), "VmHWM:");
    slow.kill().expect("failed to kill curl");
    slow.wait().expect("failed to wait for curl");
    assert!(peak <= PEAK_MAX_KIB, "{peak} KiB with a client that does not read");
}

/// Number of idle connections.
const IDLE_CONNECTIONS: usize = 10_000;
/// Maximum resident memory of the gateway with those connections, in KiB. The target of 300 MiB applies to release
/// builds; test builds use more per connection.
const IDLE_MAX_KIB: u64 = 330 << 10;

#[test]
fn idle_connections_use_little_gateway_memory() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).expect("failed to raise the file limit");
    let set = vec!["s3.head_timeout=10min".to_owned()];
    let cluster = Cluster::start(Options { set, ..Options::processes() });
    let address = cluster.endpoint().trim_start_matches("http://");
    // Send one request on each connection, to check that the request's memory is released afterward.
    let send_request = |mut stream: &TcpStream| {
        stream.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").expect("failed to send the request")
    };
    let read_response = |mut stream: &TcpStream| {
        let mut response = [0; 4096];
        let length = stream.read(&mut response).expect("failed to read the response");
        assert!(response[..length].starts_with(b"HTTP/1.1 403"), "an unsigned request must get 403");
    };
    let mut idle = Vec::with_capacity(IDLE_CONNECTIONS);
    for _ in 0..IDLE_CONNECTIONS {
        let stream = TcpStream::connect(address).expect("failed to connect");
        send_request(&stream);
        idle.push(stream);
    }
    idle.iter().for_each(read_response);
    let resident = status_kib(cluster.pid("s3g"), "VmRSS:");
    // Check that the connections are still open.
    send_request(&idle[0]);
    read_response(&idle[0]);
    eprintln!("a gateway with {IDLE_CONNECTIONS} idle connections: {} MiB", resident >> 10);
    assert!(resident <= IDLE_MAX_KIB, "{resident} KiB");
}
