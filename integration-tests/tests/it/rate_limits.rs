//! Tests that each protocol applies the request and bandwidth limits.

use std::fs;
use std::process::Command;

use ozone_integration_tests::{Cluster, Options, run};

/// Sends requests with one curl process, and returns the bodies, each followed by its status in brackets.
pub fn curl(url: &str, arguments: &[&str]) -> String {
    run(Command::new("curl").args(["-sS", "--noproxy", "*", "-w", "[%{http_code}]"]).args(arguments).arg(url))
}

/// Returns how often the cluster's one process has applied a limit.
fn limited(cluster: &Cluster, scope: &str, action: &str) -> u64 {
    let metrics = curl(&format!("http://{}/metrics", cluster.roles()[0].http), &[]);
    let name = format!("ozone_rpc_rate_limited_total{{scope=\"{scope}\",action=\"{action}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&name)).map_or(0, |count| count.parse().unwrap())
}

#[test]
fn every_protocol_limits_only_the_named_users_and_buckets() {
    let set =
        ["limits.users={eager={requests=1}, bulk={bandwidth='256KiB'}}", "limits.buckets={'/s3v/hot'={requests=1}}"];
    let cluster = Cluster::start(Options { set: set.map(String::from).into(), ..Options::default() });
    let s3 = |user: &str, path: &str, arguments: &[&str]| {
        let secret = run(&mut cluster.ozone(&["s3", "getsecret", "-u", user, "--json"]));
        let secret: serde_json::Value = serde_json::from_str(&secret).unwrap();
        let key = format!("{}:{}", secret["accessKey"].as_str().unwrap(), secret["secretKey"].as_str().unwrap());
        let signing =
            ["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", &key, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"];
        curl(&format!("{}{path}", cluster.endpoint()), &[&signing[..], arguments].concat())
    };
    let web = |query: &str, arguments: &[&str]| {
        curl(&format!("{}/webhdfs/v1{query}", cluster.variable("OZONE_WEBHDFS_ENDPOINT")), arguments)
    };

    let responses = s3("eager", "/?n=[1-20]", &[]);
    assert!(responses.contains("[200]") && responses.contains("<Code>SlowDown</Code>"), "{responses}");
    assert!(responses.contains("user `eager` is over its limit of 1 requests per second"), "{responses}");
    assert_eq!(s3("calm", "/?n=[1-20]", &[]).matches("[200]").count(), 20);
    assert!(s3("calm", "/hot/[1-20]", &[]).contains("bucket `/s3v/hot` is over its limit"));

    // The filesystem gateway lets requests wait for their turn.
    assert_eq!(web("/?op=GETHOMEDIRECTORY&user.name=eager&n=[1-2]", &["--parallel"]).matches("[200]").count(), 2);
    assert_eq!(limited(&cluster, "user", "delayed"), 1);

    // The native client retries until the OM admits its call.
    let refused = limited(&cluster, "bucket", "refused");
    run(&mut cluster.ozone(&["sh", "bucket", "create", "/s3v/hot"]));
    run(&mut cluster.ozone(&["sh", "key", "put", "/s3v/hot/key", "Cargo.toml"]));
    assert!(limited(&cluster, "bucket", "refused") > refused);

    // Each transfer exceeds the allowance of one second.
    let (file, content) = (cluster.scratch().join("file"), "x".repeat(300 << 10));
    fs::write(&file, &content).unwrap();
    let upload = ["-T", file.to_str().unwrap()];
    assert!(s3("bulk", "/bulk", &["-X", "PUT"]).contains("[200]"));
    let transfers: [(&dyn Fn() -> String, &str); 4] = [
        (&|| s3("bulk", "/bulk/key", &upload), "[200]"),
        (&|| web("/file?op=CREATE&data=true&user.name=bulk", &upload), "{\"Location\""),
        (&|| s3("bulk", "/bulk/key", &[]), &content),
        (&|| web("/file?op=OPEN&user.name=bulk", &[]), &content),
    ];
    for (index, (transfer, expected)) in transfers.into_iter().enumerate() {
        let pauses = limited(&cluster, "user", "paced");
        assert!(transfer().starts_with(expected), "transfer {index}");
        assert!(limited(&cluster, "user", "paced") > pauses, "transfer {index}");
    }
}
