//! Sends Hadoop RPC and WebHDFS requests over raw sockets. Input that no real client sends must get a clear error, and
//! the gateway must keep serving.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use ozone_integration_tests::{Cluster, Options, run};

const CONNECTION_HEADER: &[u8] = b"hrpc\x09\0\0";
const PROTOCOL: &[u8] = b"org.apache.hadoop.hdfs.protocol.ClientProtocol";
const WRITER: &[u8] = b"writer";

fn varint(number: u64) -> Vec<u8> {
    match number {
        ..128 => vec![number as u8],
        _ => [vec![number as u8 | 128], varint(number >> 7)].concat(),
    }
}

/// Returns `bytes` prefixed with their length as a varint.
fn delimited(bytes: &[u8]) -> Vec<u8> {
    [&varint(bytes.len() as u64), bytes].concat()
}

/// Encodes a length-delimited protobuf field.
pub(crate) fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [vec![(number << 3) | 2], delimited(bytes)].concat()
}

/// Encodes an RPC frame: the header for call `id`, followed by `parts`.
pub(crate) fn frame(id: i8, parts: &[Vec<u8>]) -> Vec<u8> {
    let zigzag = ((id << 1) ^ (id >> 7)) as u8;
    let mut body = delimited(&[vec![0x08, 2, 0x18, zigzag], field(4, &[7; 16])].concat());
    body.extend(parts.iter().flat_map(|part| delimited(part)));
    [(body.len() as u32).to_be_bytes().to_vec(), body].concat()
}

fn after_header(bytes: &[u8]) -> Vec<u8> {
    [CONNECTION_HEADER, bytes].concat()
}

pub(crate) fn context(user: &[u8]) -> Vec<u8> {
    frame(-3, &[[field(2, &field(1, user)), field(3, PROTOCOL)].concat()])
}

fn after_context(bytes: &[u8]) -> Vec<u8> {
    [CONNECTION_HEADER, &context(b"alice"), bytes].concat()
}

/// Encodes a `create` request without overwrite and with a block size of 512 bytes.
fn create_request(path: &[u8]) -> Vec<u8> {
    [field(1, path), field(2, &[8, 0]), field(3, WRITER), vec![0x20, 1, 0x28, 1, 0x30, 3, 0x38, 0x80, 4]].concat()
}

fn call(method: &str, request: Vec<u8>) -> Vec<u8> {
    call_with_id(0, method, request)
}

fn call_with_id(id: i8, method: &str, request: Vec<u8>) -> Vec<u8> {
    let header = [field(1, method.as_bytes()), field(2, PROTOCOL), vec![0x18, 1]].concat();
    after_context(&frame(id, &[header, request]))
}

/// Sends `bytes` on a new connection and returns the first response.
fn send(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream.write_all(bytes).unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

/// Sends the request line and headers of a WebHDFS request.
fn begin_http(cluster: &Cluster, method: &str, target: &str, headers: &str) -> TcpStream {
    let address = cluster.variable("OZONE_WEBHDFS_ENDPOINT").trim_start_matches("http://");
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    write!(stream, "{method} /webhdfs/v1{target} HTTP/1.1\r\nConnection: close\r\n{headers}\r\n").unwrap();
    stream
}

/// Reads the whole response, asserts that it contains `expected`, and returns it.
fn expect_http(stream: TcpStream, expected: &str) -> String {
    let response = std::io::read_to_string(stream).unwrap();
    assert!(response.contains(expected), "{expected}: {response}");
    response
}

#[test]
fn invalid_input_returns_exception() {
    let set = vec!["fs.memory_max=16MiB".into(), "fs.request_timeout=15s".into()];
    let cluster = Cluster::start(Options { set, ..Options::default() });
    let address = cluster.variable("OZONE_HDFS_URI").trim_start_matches("hdfs://");
    let unsolicited_token = [vec![0x10, 2], field(4, &field(1, b"TOKEN"))].concat();
    for (sent, expected) in [
        (b"hrpc\x08\0\0".to_vec(), "RPC$VersionMismatch"),
        (after_header(&[0, 0x10, 0, 0]), "1048576 bytes is too large before the connection context"),
        (after_context(&[0x7f, 0xff, 0xff, 0xff]), "a request of 2147483647 bytes"),
        (after_header(&[0, 0, 0, 3, 2, 0xff, 0xff]), "java.io.IOException"),
        (after_header(&frame(0, &[])), "a call before the connection context"),
        (after_header(&frame(-33, &[unsolicited_token])), "SASL: unexpected message"),
        (call("getFileInfo", vec![0xff; 3]), "malformed getFileInfo request"),
        (call("makeCoffee", Vec::new()), "Unknown method makeCoffee"),
        (call("getFileInfo", field(1, b"/a/../b")), "InvalidPathException"),
        (call("getSnapshotListing", field(1, &[b'/'; 9001])), "Invalid path name of 9001 bytes"),
        (after_header(&context(&[b'a'; 256])), "a user name of 256 bytes"),
        (after_context(&context(b"bob")), "the connection context was already received"),
    ] {
        let response = send(address, &sent);
        assert!(response.contains(expected), "{expected}: {response:?}");
    }
    rejects_cross_origin_request(&cluster);
    stale_inode_does_not_resolve_to_new_file(&cluster);
    stalled_upload_releases_memory_for_copy(&cluster);
    unread_responses_count_against_memory_budget(&cluster);
    let response = send(address, &call("getFileInfo", field(1, b"/")));
    assert!(!response.contains("Exception"), "{response:?}");
}

fn rejects_cross_origin_request(cluster: &Cluster) {
    let form = begin_http(cluster, "POST", "/a?op=TRUNCATE&newlength=0", "Origin: http://example.com\r\n");
    expect_http(form, "a web page needs a delegation token");
}

fn stale_inode_does_not_resolve_to_new_file(cluster: &Cluster) {
    let http =
        |method: &str, target: &str, expected: &str| expect_http(begin_http(cluster, method, target, ""), expected);
    http("PUT", "/file?op=CREATE&data=true", "201 Created");
    assert!(http("PUT", "/other?op=CREATE&data=true", "201 Created").ends_with("/webhdfs/v1/other\"}"));
    let response = http("GET", "/file?op=GETFILESTATUS", "fileId");
    let status: serde_json::Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    let inode = format!("/.reserved/.inodes/{}", status["FileStatus"]["fileId"]);
    let read = |expected: &str| {
        for op in ["OPEN", "GETFILECHECKSUM", "GETACLSTATUS", "GETXATTRS", "LISTXATTRS", "LISTSTATUS"] {
            http("GET", &format!("{inode}?op={op}"), expected);
        }
    };
    read("200 OK");
    http("DELETE", "/file?op=DELETE", "true");
    http("PUT", "/file?op=CREATE&data=true", "201 Created");
    let missing = format!("File does not exist: {inode}");
    read(&missing);
    http("POST", &format!("/other?op=CONCAT&sources={inode}"), &missing);
    http("PUT", &format!("/other?op=RENAME&destination={inode}&renameoptions=OVERWRITE"), &missing);
}

fn stalled_upload_releases_memory_for_copy(cluster: &Cluster) {
    const LENGTH: usize = 8 << 20;
    let headers = format!("Expect: 100-continue\r\nContent-Length: {LENGTH}\r\n");
    let mut upload = begin_http(cluster, "PUT", "/slow?op=CREATE&data=true", &headers);
    // After `100 Continue` the upload holds half of the memory budget, but only until it stalls.
    let mut status = [0; 12];
    upload.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 100");
    expect_http(begin_http(cluster, "POST", "/file?op=TRUNCATE&newlength=0", ""), "200 OK");
    upload.write_all(&vec![0; LENGTH]).unwrap();
    expect_http(upload, "201 Created");
    expect_http(begin_http(cluster, "POST", "/file?op=CONCAT&sources=/slow", ""), "200 OK");
}

fn unread_responses_count_against_memory_budget(cluster: &Cluster) {
    let bytes = vec![0; 16 << 20];
    let headers = format!("Content-Length: {}\r\n", bytes.len());
    let mut upload = begin_http(cluster, "PUT", "/many-blocks?op=CREATE&data=true&blocksize=512", &headers);
    upload.write_all(&bytes).unwrap();
    expect_http(upload, "201 Created");
    let locate = || begin_http(cluster, "GET", "/many-blocks?op=GET_BLOCK_LOCATIONS", "");
    let mut unread = locate();
    let mut status = [0; 12];
    unread.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    locate().read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 403");
    expect_http(unread, "LocatedBlocks");
    expect_http(locate(), "200 OK");
}

#[test]
fn upload_may_pause_beyond_stall_timeout() {
    let cluster = Cluster::start(Options { set: vec!["fs.stall_timeout=1s".into()], ..Options::default() });
    expect_http(begin_http(&cluster, "GET", "/?op=GETFILESTATUS", ""), "200 OK");
    let mut upload = begin_http(&cluster, "PUT", "/slow?op=CREATE&data=true", "Content-Length: 1\r\n");
    std::thread::sleep(Duration::from_secs(3));
    upload.write_all(b"x").unwrap();
    expect_http(upload, "201 Created");
}

#[test]
fn guessed_lease_is_invalid_in_another_bucket() {
    let cluster = Cluster::single();
    let address = cluster.variable("OZONE_HDFS_URI").trim_start_matches("hdfs://");
    run(&mut cluster.ozone(&["fs", "-mkdir", "-p", "/vol1/other"]));
    send(address, &call("create", create_request(b"/open")));
    let accepted_guesses = |path: &[u8]| {
        let add_block =
            |lease| call("addBlock", [field(1, path), field(2, WRITER), vec![0x28], varint(lease)].concat());
        (1..200).filter(|lease| !send(address, &add_block(*lease)).contains("Exception")).count()
    };
    assert_eq!((accepted_guesses(b"/open"), accepted_guesses(b"/.reserved/volumes/vol1/other/open")), (1, 0));
}

#[test]
fn retried_call_succeeds_after_gateway_restart() {
    let mut cluster = Cluster::single();
    let address = cluster.variable("OZONE_HDFS_URI").replace("hdfs://", "");
    run(&mut cluster.ozone(&["fs", "-mkdir", "-p", "/s3v/hdfs/a", "/s3v/hdfs/b", "/s3v/hdfs/into"]));
    run(&mut cluster.ozone(&["fs", "-touchz", "/s3v/hdfs/old"]));
    run(&mut cluster.ozone(&["fs", "-chmod", "-R", "777", "/s3v/hdfs"]));
    let renames = |id, from: &[u8], to: &[u8]| {
        send(&address, &call_with_id(id, "rename", [field(1, from), field(2, to)].concat())).ends_with("\x02\x08\x01")
    };
    let opens = |id, method, request| !send(&address, &call_with_id(id, method, request)).contains("Exception");
    let outcomes = |first: i8| {
        [
            renames(first, b"/a", b"/c"),
            renames(first + 1, b"/b", b"/into"),
            opens(first + 2, "create", create_request(b"/new")),
            opens(first + 3, "append", [field(1, b"/old"), field(2, WRITER)].concat()),
        ]
    };
    assert_eq!(outcomes(1), [true; 4]);
    cluster.kill_all();
    cluster.launch();
    assert_eq!(outcomes(1), [true; 4]);
    assert_eq!(outcomes(11), [false; 4], "calls with new IDs must not count as retries");
}

#[test]
fn recursive_delete_of_missing_bucket_returns_false() {
    let cluster = Cluster::shared();
    let address = cluster.variable("OZONE_HDFS_URI").trim_start_matches("hdfs://");
    let response = send(address, &call("delete", [field(1, b"/.reserved/volumes/s3v/absent"), vec![0x10, 1]].concat()));
    assert!(response.ends_with("\x02\x08\x00"), "{response:?}");
}

#[test]
fn creation_names_a_missing_volume_that_the_user_may_not_create() {
    let cluster = Cluster::start(Options { set: vec!["om.acl_enabled=true".into()], ..Options::default() });
    let address = cluster.variable("OZONE_OFS_URI").trim_start_matches("ofs://");
    let mkdirs = [field(1, b"/tmp"), field(2, &[8, 0]), vec![0x18, 1]].concat();
    for request in [call_with_id(1, "mkdirs", mkdirs), call_with_id(2, "create", create_request(b"/tmp/a"))] {
        let response = send(address, &request);
        assert!(response.contains("(volume `tmp` does not exist)"), "{response:?}");
    }
}

#[test]
fn ofs_has_a_tmp_for_each_user_and_creates_missing_buckets() {
    let cluster = Cluster::single();
    let address = cluster.variable("OZONE_OFS_URI").trim_start_matches("ofs://");
    for command in ["volume create /tmp --user alice", "bucket link /absent/bucket /tmp/dangling"] {
        crate::repair::ok(&cluster, &format!("sh {command}"));
    }
    let mut ids = 0..;
    let mut ok = |method, request| {
        let response = send(address, &call_with_id(ids.next().unwrap(), method, request));
        assert!(!response.contains("Exception"), "{response:?}");
        response
    };
    for path in ["/.reserved/volumes/tmp/ordinary/a", "/tmp/ordinary/b", "/tmp/key1"] {
        ok("create", create_request(path.as_bytes()));
    }
    run(&mut cluster.ozone(&["sh", "key", "info", "/tmp/ordinary/b"]));
    run(&mut cluster.ozone(&["sh", "key", "info", "/tmp/6384e2b2184bcbf58eccf10ca7a6563c/key1"]));
    assert!(ok("getEnclosingRoot", field(1, b"/tmp/key1")).ends_with("/tmp"));
    let listing = ok("getListing", field(1, b"/tmp"));
    assert!(listing.contains("key1") && listing.contains("ordinary") && !listing.contains("6384e2"), "{listing:?}");
    assert!(ok("getListing", field(1, b"/tmp/dangling")).ends_with("\x0a\x02\x10\x00"), "an empty listing");
}
