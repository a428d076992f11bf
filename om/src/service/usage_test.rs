//! Tests that usage statistics cover only what the caller may list.

use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, OmRequest, om_request::Op, om_response::Op as Reply};
use serde_json::json;

use super::service_test::{ServiceFixture, client, setup};

struct Test(ServiceFixture);

fn at(volume: &str, bucket: &str) -> Option<om::BucketAddress> {
    Some(om::BucketAddress { volume: volume.into(), bucket: bucket.into() })
}

impl Test {
    fn new() -> Self {
        Self(setup(1000, |config| (config.acl_enabled, config.os_groups) = (Some(true), false)))
    }

    async fn run(&self, user: &str, op: Op) -> Result<Reply, Error> {
        self.0.call_as(client(1, user), self.0.sequence(), user, OmRequest { op: Some(op), ..Default::default() }).await
    }

    async fn create(&self, address: Option<om::BucketAddress>, owner: &str, layout: &str, keys: &[&'static str]) {
        let (bucket, owner, layout) = (address.clone(), owner.to_owned(), layout.to_owned());
        let create = om::CreateBucket { address, owner, layout, create_volume: true, ..Default::default() };
        self.run("root", Op::CreateBucket(create)).await.unwrap();
        for key in keys {
            let commit = om::CommitKey { bucket: bucket.clone(), key: (*key).into(), ..Default::default() };
            self.run("root", Op::CommitKey(commit)).await.unwrap();
        }
    }

    /// Returns the number of keys at `VOLUME/BUCKET/PREFIX`, its children and the directories with small files.
    async fn usage(&self, user: &str, path: &str) -> Result<String, ErrorCode> {
        let mut parts = path.splitn(3, '/').map(str::to_owned);
        let [volume, bucket, prefix] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let small_file_directories = if prefix.is_empty() { 10 } else { 0 };
        let prefix = prefix.into();
        let request = om::GetUsage { volume, bucket, prefix, by_keys: true, children: 10, small_file_directories };
        let Reply::Usage(usage) = self.run(user, Op::GetUsage(request)).await.map_err(|error| error.code)? else {
            panic!("unexpected reply")
        };
        let keys = usage.totals.unwrap().keys;
        assert_eq!(usage.sizes.iter().map(|class| class.keys).sum::<u64>(), keys);
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let children = usage.children.iter().map(|it| format!(" {}={}", text(&it.name), it.totals.unwrap().keys));
        let small = usage.small_file_directories.iter().map(|it| format!(" {}/{}", it.bucket, text(&it.path)));
        Ok(format!("{keys}:{};{}", children.collect::<String>(), small.collect::<String>()))
    }

    async fn expect(&self, user: &str, cases: &[(&str, Result<&str, ErrorCode>)]) {
        for (path, expected) in cases {
            assert_eq!(self.usage(user, path).await, expected.map(str::to_owned), "{user}: {path}");
        }
    }
}

const DENIED: Result<&str, ErrorCode> = Err(ErrorCode::PermissionDenied);

#[tokio::test]
async fn totals_cover_the_buckets_and_prefixes_that_the_caller_may_list() {
    let test = Test::new();
    test.create(at("s3v", "alices"), "alice", "", &["open/1", "closed/1", "closed/2", "closed/3"]).await;
    test.create(at("s3v", "bobs"), "bob", "", &["b/1", "b/2"]).await;
    test.create(at("private", "data"), "carol", "", &["1"]).await;
    let link = om::CreateBucket { address: at("s3v", "link"), source: at("s3v", "bobs"), ..Default::default() };
    test.run("root", Op::CreateBucket(link)).await.unwrap();
    let everything = "7: s3v=6 private=1; alices/closed/ bobs/b/ data/ alices/open/";
    test.expect("root", &[("", Ok(everything)), ("s3v/link", Ok("2: b/=2; link/b/"))]).await;

    let statement = json!({
        "Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::alices",
        "Condition": {"StringLike": {"s3:prefix": "open/*"}},
    });
    let document = Some(json!({"Version": "2012-10-17", "Statement": [statement]}).to_string().into());
    let policy = om::PutSetting { address: at("s3v", "alices"), kind: om::SettingKind::Policy as i32, document };
    test.run("alice", Op::PutSetting(policy)).await.unwrap();
    let cases = [
        ("", Ok("2: s3v=2; bobs/b/")),
        ("s3v", Ok("2: bobs=2; bobs/b/")),
        ("s3v/alices/open/", Ok("1:;")),
        ("s3v/alices", DENIED),
        ("s3v/alices/closed/", DENIED),
        ("private", DENIED),
        ("private/data", DENIED),
    ];
    test.expect("bob", &cases).await;
    test.expect("dave", &[("", Ok("0:;")), ("s3v/link", DENIED)]).await;
}

#[tokio::test]
async fn directories_that_a_mode_hides_are_in_no_figure() {
    let test = Test::new();
    let keys = ["top", "a/1", "a/2", "a/closed/1", "a/closed/x/2", "closed/1"];
    test.create(at("s3v", "files"), "alice", "FILE_SYSTEM_OPTIMIZED", &keys).await;
    for (path, mode) in [("", 0o755), ("a", 0o755), ("a/closed", 0o700), ("closed", 0o711)] {
        let (bucket, path, mode) = (at("s3v", "files"), path.into(), Some(mode));
        let set = om::SetAttributes { bucket, path, mode, ..Default::default() };
        test.run("root", Op::SetAttributes(set)).await.unwrap();
    }
    let cases = [
        ("", Ok("3: s3v=3; files/a/ files/")),
        ("s3v/files", Ok("3: a/=2; files/a/ files/")),
        ("s3v/files/a/", Ok("2:;")),
        ("s3v/files/closed/", DENIED),
        ("s3v/files/a/closed/x/", DENIED),
    ];
    test.expect("bob", &cases).await;
    test.expect("root", &[("s3v/files/a/", Ok("4: closed/=2;"))]).await;
}

#[tokio::test]
async fn invalid_requests_are_rejected() {
    let test = Test::new();
    test.create(at("s3v", "files"), "alice", "FILE_SYSTEM_OPTIMIZED", &["a/1"]).await;
    let cases = [
        ("none", Err(ErrorCode::VolumeNotFound)),
        ("s3v/none", Err(ErrorCode::BucketNotFound)),
        ("s3v/files/none/", Err(ErrorCode::DirectoryNotFound)),
        ("s3v/files/a//", Err(ErrorCode::InvalidPath)),
        ("s3v/files/a", Err(ErrorCode::InvalidArgument)),
        ("s3v//a/", Err(ErrorCode::InvalidArgument)),
        ("/files", Err(ErrorCode::InvalidArgument)),
    ];
    test.expect("root", &cases).await;
    for (children, is_valid) in [(1000, true), (1001, false)] {
        let outcome = test.run("root", Op::GetUsage(om::GetUsage { children, ..Default::default() })).await;
        assert_eq!(outcome.is_ok(), is_valid);
    }
}
