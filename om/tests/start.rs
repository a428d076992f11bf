//! Tests a complete OM on a real data directory. Acknowledged writes must survive a restart and a kill, and a second OM
//! must not start on the same directory.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::{Env, RealDisk};
use ozone_common::id::ClusterId;
use ozone_common::peer::ClusterSecret;
use ozone_common::{Error, ErrorCode};
use ozone_om::{Config, Handle};
use ozone_proto::om::v1::om_request::Op;
use ozone_proto::om::v1::om_response::Op as Reply;
use ozone_proto::om::v1::{self as om, OmRequest, OmResponse};
use ozone_rpc::Credentials;
use ozone_rpc::session::{CallOptions, Identity, SessionClient, SessionOptions};
use prost::Message;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const DEADLINE: Duration = Duration::from_secs(20);
const KEYS: usize = 200;

fn secret(cluster: u8) -> Credentials {
    Credentials::from(ClusterSecret::new(ClusterId::from_bytes([cluster; 16]), [7; 32]))
}

fn config(dir: &Path) -> Config {
    Config {
        data: dir.to_path_buf(),
        rpc_bind: "127.0.0.1:0".into(),
        http_bind: "127.0.0.1:0".into(),
        // No SCM listens at this address, because these tests need no blocks.
        scm_addresses: vec!["127.0.0.1:1".into()],
        ..Config::default()
    }
}

struct RunningOm {
    handle: Handle,
    shutdown: CancellationToken,
    session: SessionClient,
}

async fn start(dir: &Path) -> RunningOm {
    let shutdown = CancellationToken::new();
    let handle = ozone_om::start(config(dir), secret(5), Env::system(), shutdown.clone()).await.unwrap();
    let address = vec![handle.rpc_address().to_string()];
    let identity = Identity::User("alice".into());
    let session =
        SessionClient::connect("om.Sessions", address, identity, Env::system(), SessionOptions::default()).unwrap();
    RunningOm { handle, shutdown, session }
}

fn address() -> Option<om::BucketAddress> {
    Some(om::BucketAddress { volume: "vol".into(), bucket: "bucket".into() })
}

fn key(number: usize) -> Bytes {
    format!("key-{number:04}").into()
}

impl RunningOm {
    async fn call(&self, op: Op) -> Result<Reply, Error> {
        let options = CallOptions { deadline: Instant::now() + DEADLINE, request_id: "r".into(), user: None };
        let request = OmRequest { shard_map_version: 0, judged: false, origin: None, op: Some(op) }.encode_to_vec();
        let reply = self.session.call(request.into(), &options).await?;
        Ok(OmResponse::decode(reply).unwrap().op.unwrap())
    }

    async fn put(&self, number: usize) -> Result<Reply, Error> {
        let inline = Bytes::from(format!("value {number}"));
        self.call(Op::CommitKey(om::CommitKey {
            bucket: address(),
            key: key(number),
            length: inline.len() as u64,
            inline,
            is_inline: true,
            ..Default::default()
        }))
        .await
    }

    /// Returns all keys and their values.
    async fn contents(&self) -> Vec<(Bytes, Bytes)> {
        let list = om::ListKeys { bucket: address(), limit: 1000, ..Default::default() };
        let Reply::Keys(page) = self.call(Op::ListKeys(list)).await.unwrap() else { panic!("expected a page of keys") };
        let mut entries = Vec::new();
        for info in page.keys {
            let lookup =
                om::LookupKey { bucket: address(), key: info.key.clone(), want_data: true, ..Default::default() };
            let Reply::KeyFound(found_key) = self.call(Op::LookupKey(lookup)).await.unwrap() else {
                panic!("expected a key")
            };
            entries.push((info.key, found_key.inline));
        }
        entries
    }

    async fn stop(self) {
        self.shutdown.cancel();
        tokio::time::timeout(DEADLINE, self.handle.join()).await.expect("the OM did not stop in time").unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_kill_and_restart() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (original, killed) = (temp_dir.path().join("om"), temp_dir.path().join("killed"));
    let server = start(&original).await;
    let running = &server;
    let create = om::CreateBucket {
        address: address(),
        create_volume: true,
        inline: om::InlinePolicy::Always as i32,
        ..Default::default()
    };
    running.call(Op::CreateBucket(create)).await.unwrap();
    let puts = (0..16).map(|task| async move {
        for number in (task..KEYS).step_by(16) {
            running.put(number).await.unwrap();
        }
    });
    futures::future::join_all(puts).await;
    for number in (0..KEYS).step_by(3) {
        let delete = om::DeleteKey { bucket: address(), key: key(number), must_exist: true, ..Default::default() };
        running.call(Op::DeleteKey(delete)).await.unwrap();
    }
    let expected: Vec<(Bytes, Bytes)> = (0..KEYS)
        .filter(|number| number % 3 != 0)
        .map(|number| (key(number), Bytes::from(format!("value {number}"))))
        .collect();
    assert_eq!(running.contents().await, expected);
    RealDisk.copy_directory(&original, &killed).unwrap();

    let second = ozone_om::start(config(&original), secret(5), Env::system(), CancellationToken::new()).await;
    let error = second.err().unwrap();
    assert!(error.message.contains("is in use by another process"), "{error}");
    server.stop().await;

    for dir in [&original, &killed] {
        let restarted = start(dir).await;
        assert_eq!(restarted.contents().await, expected, "{}", dir.display());
        restarted.put(0).await.unwrap();
        assert_eq!(restarted.contents().await.len(), expected.len() + 1);
        restarted.stop().await;
    }
    let other_cluster = ozone_om::start(config(&original), secret(6), Env::system(), CancellationToken::new()).await;
    assert_eq!(other_cluster.err().unwrap().code, ErrorCode::InvalidArgument);
}
