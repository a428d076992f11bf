//! A gateway holds little: of a large object that passes through it, and for connections that idle.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use ozone_integration_tests::{Cluster, Options, aws, python, run, status_kib};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The object, MiB: more than a gateway may hold, and three copies of it still fit on a disk that is nearly full.
const OBJECT_MIB: u64 = 448;
/// The object where `OZONE_TEST_LONG` is set: the most that one request may carry.
const OBJECT_LONG_MIB: u64 = 5 << 10;
/// What the gateway may hold, KiB.
const PEAK_MAX_KIB: u64 = 256 << 10;

#[test]
fn a_large_object_takes_little_of_a_gateways_memory() {
    let cluster = Cluster::start(Options::processes());
    run(&mut aws(&cluster, ["s3", "mb", "s3://large"]));
    let long = std::env::var_os("OZONE_TEST_LONG").is_some();
    let length = if long { OBJECT_LONG_MIB } else { OBJECT_MIB } << 20;
    // One PUT of a stream, and one GET: multipart would never ask a gateway for the whole.
    run(python(&cluster, "one_large_object.py").args(["--bucket", "large", "--length", &length.to_string()]));
    let peak = status_kib(cluster.pid("s3g"), "VmHWM:");
    eprintln!("peak of the gateway: {} MiB", peak >> 10);
    assert!(peak <= PEAK_MAX_KIB, "{peak} KiB");

    // A client that reads nothing for a while does not make the gateway hold the object either.
    let link = run(&mut aws(&cluster, ["s3", "presign", "s3://large/object"]));
    let mut slow = Command::new("curl").args(["-sf", link.trim()]).stdout(Stdio::piped()).spawn().expect("curl runs");
    let mut first = [0; 1 << 16];
    slow.stdout.as_mut().expect("it was piped").read_exact(&mut first).expect("the first bytes");
    // Time in which a gateway that reads ahead without bound would have all of it.
    std::thread::sleep(Duration::from_secs(3));
    let peak = status_kib(cluster.pid("s3g"), "VmHWM:");
    slow.kill().expect("it runs");
    slow.wait().expect("it ends");
    assert!(peak <= PEAK_MAX_KIB, "{peak} KiB with a client that does not read");
}

/// Connections that idle,
const IDLE: usize = 10_000;
/// and what a gateway may hold with them, KiB. The goal of 300 MiB is for release builds; what tests run keeps more for each.
const IDLE_MAX_KIB: u64 = 330 << 10;

#[test]
fn ten_thousand_idle_connections_take_little_of_a_gateways_memory() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).expect("up to the maximum it may go");
    let set = vec!["s3.head_timeout=10min".to_owned()];
    let cluster = Cluster::start(Options { set, ..Options::processes() });
    let address = cluster.endpoint().trim_start_matches("http://");
    // Each was of use once: what a request needs must have been given back.
    let ask = |mut stream: &TcpStream| {
        stream.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").expect("it takes a request")
    };
    let answered = |mut stream: &TcpStream| {
        let mut answer = [0; 4096];
        let length = stream.read(&mut answer).expect("it answers");
        assert!(answer[..length].starts_with(b"HTTP/1.1 403"), "nobody signed it");
    };
    let mut idle = Vec::with_capacity(IDLE);
    for _ in 0..IDLE {
        let stream = TcpStream::connect(address).expect("it lets us in");
        ask(&stream);
        idle.push(stream);
    }
    idle.iter().for_each(answered);
    let resident = status_kib(cluster.pid("s3g"), "VmRSS:");
    // They are still connections.
    ask(&idle[0]);
    answered(&idle[0]);
    eprintln!("a gateway with {IDLE} idle connections: {} MiB", resident >> 10);
    assert!(resident <= IDLE_MAX_KIB, "{resident} KiB");
}
