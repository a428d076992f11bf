//! Compares seeded random operations on encrypted files with a model that is one byte vector per file.

use std::collections::HashMap;
use std::time::Duration;

use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::fs::{Creation, FileSystem};
use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Client, FileWriter, KeyReader};
use ozone_common::ErrorCode;
use ozone_integration_tests::{Cluster, Random, eventually};

use crate::encryption::{content, files_with_plaintext};
use crate::repair::ok;

const CREATION: Creation = Creation { overwrite: true, mode: 0o644, block_size: 0, only_last: false };
const FRAME: u64 = 64 << 10;
const DIRECTORY: &str = "/s3v/model";

fn ctx() -> CallContext {
    CallContext::new("encryption", None, Duration::from_secs(60))
}

fn address() -> om::BucketAddress {
    om::BucketAddress { volume: "s3v".into(), bucket: "model".into() }
}

pub async fn read_to_end(mut reader: KeyReader) -> Vec<u8> {
    let (mut bytes, length) = (Vec::new(), reader.remaining());
    while let Some(next) = reader.next().await.unwrap() {
        bytes.extend_from_slice(&next);
        assert_eq!(bytes.len() as u64 + reader.remaining(), length);
    }
    bytes
}

/// One file, and what readers must see of it.
struct Model {
    fs: FileSystem,
    random: Random,
    name: String,
    path: ResolvedPath,
    writer: Option<FileWriter>,
    synced: Vec<u8>,
    unsynced: Vec<u8>,
    /// The plaintext that each salt has encrypted. A salt determines the key, and so the nonces that were used with it.
    salts: HashMap<Vec<u8>, Vec<u8>>,
    /// The paths of the file in snapshots, and its contents there.
    snapshots: Vec<(ResolvedPath, Vec<u8>)>,
    /// Number of times that a merge reduced the number of segments, and that number after the last step.
    merges: usize,
    segments: usize,
}

impl Model {
    async fn new(fs: &FileSystem, seed: u64) -> Self {
        let name = format!("file{seed}");
        let path = fs.find(&format!("{DIRECTORY}/{name}")).unwrap();
        let writer = Some(fs.create(&ctx(), &path, CREATION).await.unwrap());
        let (synced, unsynced, salts, snapshots) = Default::default();
        let (fs, random) = (fs.clone(), Random(seed));
        Self { fs, random, name, path, writer, synced, unsynced, salts, snapshots, merges: 0, segments: 0 }
    }

    /// Returns new data, which is usually short and sometimes ends near the end of a frame.
    fn data(&mut self) -> Vec<u8> {
        let length = match self.random.below(20) {
            0 => 0,
            1 => FRAME - 1 + self.random.below(3),
            2 => self.random.below(3 * FRAME),
            _ => 1 + self.random.below(300),
        };
        let start = self.random.below(1000) as usize;
        content(start + length as usize).split_off(start)
    }

    async fn write(&mut self, writer: &mut FileWriter) {
        let data = self.data();
        self.unsynced.extend(&data);
        writer.write(data.into()).await.unwrap();
    }

    async fn step_while_open(&mut self, mut writer: FileWriter) {
        self.write(&mut writer).await;
        match self.random.below(24) {
            0..4 => {
                writer.close().await.unwrap();
                return self.synced.append(&mut self.unsynced);
            }
            // The next writer continues at the offset of data that is already encrypted, and must not reuse its key.
            4 => {
                let request = om::RecoverLease { bucket: Some(address()), path: self.name.clone().into() };
                self.fs.client().recover_lease(&ctx(), request).await.unwrap();
                assert_eq!(writer.close().await.unwrap_err().code, ErrorCode::LeaseEnded);
                return self.unsynced.clear();
            }
            5..8 => writer.set_narrow(self.random.below(2) == 0).await.unwrap(),
            _ => {
                writer.sync().await.unwrap();
                self.synced.append(&mut self.unsynced);
                assert_eq!(writer.length(), self.synced.len() as u64);
            }
        }
        self.writer = Some(writer);
    }

    async fn step_while_closed(&mut self) {
        let (fs, path) = (self.fs.clone(), self.path.clone());
        match self.random.below(12) {
            0 => {
                let length = self.random.below(self.synced.len() as u64 + 1);
                fs.truncate(&ctx(), &path, length).await.unwrap();
                self.synced.truncate(length as usize);
                self.segments = 0;
            }
            1 => {
                let (source, data) = (fs.find(&format!("{DIRECTORY}/source")).unwrap(), self.data());
                put(&fs, &source, &data).await;
                fs.concat(&ctx(), &path, &[source]).await.unwrap();
                self.synced.extend(data);
            }
            2 => {
                (self.synced, self.segments) = (self.data(), 0);
                put(&fs, &path, &self.synced).await;
            }
            3 => {
                let replication = ["RATIS/ONE", "RATIS/THREE"][self.random.below(2) as usize].parse().unwrap();
                fs.client().rewrite_key(&ctx(), &address(), self.name.clone().into(), replication).await.unwrap();
            }
            4 => {
                let name = format!("{}-{}", self.name, self.snapshots.len());
                let path = fs.find(&format!("{DIRECTORY}/.snapshot/{name}/{}", self.name)).unwrap();
                fs.client()
                    .create_snapshot(&ctx(), om::CreateSnapshot { bucket: Some(address()), name })
                    .await
                    .unwrap();
                self.snapshots.push((path, self.synced.clone()));
            }
            _ => self.writer = Some(fs.append(&ctx(), &path).await.unwrap()),
        }
    }

    async fn check(&mut self, label: &str) {
        let found = self.fs.locate(&ctx(), &self.path, 0, 0).await.unwrap();
        let length = self.synced.len() as u64;
        assert_eq!(found.info.unwrap().length, length, "{label}");
        let mut rest = &self.synced[..];
        for segment in &found.segments {
            let plaintext = rest.split_off(..segment.length as usize).unwrap();
            let earlier = self.salts.entry(segment.salt.to_vec()).or_insert_with(|| plaintext.to_vec());
            assert!(earlier == plaintext, "{label}: a salt was used for two plaintexts");
        }
        assert!(rest.is_empty(), "{label}: some data is not encrypted");
        self.merges += usize::from(found.segments.len() < self.segments);
        self.segments = found.segments.len();

        // Half of the reads include the newest bytes.
        let start = self.random.below(length + 1);
        let end = if self.random.below(2) == 0 { length } else { start + self.random.below(length - start + 1) };
        let bytes = read(&self.fs, &self.path, start, Some(end - start)).await;
        assert!(bytes == self.synced[start as usize..end as usize], "{label}: {start}..{end}");
    }
}

async fn put(fs: &FileSystem, path: &ResolvedPath, data: &[u8]) {
    let mut writer = fs.begin(&ctx(), path, CREATION).await.unwrap();
    writer.write(data.to_vec().into()).await.unwrap();
    assert_eq!(writer.length(), data.len() as u64);
    fs.finish(&ctx(), path, CREATION, writer.finish().await.unwrap()).await.unwrap();
}

async fn read(fs: &FileSystem, path: &ResolvedPath, offset: u64, length: Option<u64>) -> Vec<u8> {
    match fs.open(&ctx(), path, offset, length).await.unwrap().1 {
        Some(reader) => read_to_end(reader).await,
        None => Vec::new(),
    }
}

async fn set_default_encryption(client: &Client, is_set: bool) {
    // A `DefaultEncryption` message with the algorithm of SSE-S3.
    let document = is_set.then(|| b"\x0a\x06AES256"[..].into());
    let request = om::PutSetting { address: Some(address()), kind: om::SettingKind::Encryption as i32, document };
    client.put_setting(&ctx(), request).await.unwrap();
}

/// A merge changes the stored bytes of a file, so a reader that looks the file up again must keep to the old blocks.
async fn reader_survives_a_merge(fs: &FileSystem) {
    let (path, data) = (fs.find(&format!("{DIRECTORY}/merged")).unwrap(), content(160_000));
    let mut writer = fs.create(&ctx(), &path, CREATION).await.unwrap();
    for record in data.chunks(20_000) {
        writer.write(record.to_vec().into()).await.unwrap();
        writer.sync().await.unwrap();
    }
    writer.close().await.unwrap();
    let mut found = fs.locate(&ctx(), &path, 0, 0).await.unwrap();
    // Make the last token expire, which forces the lookup. The read lease still has a valid one.
    let last = found.blocks.last_mut().unwrap();
    last.lease_token = last.token.clone();
    last.token.as_mut().unwrap().expires_ms = 0;
    let mut reader = fs.client().reader(&ctx(), &address(), &found, 0..160_000).unwrap();
    let first = reader.next().await.unwrap().unwrap();
    fs.append(&ctx(), &path).await.unwrap().close().await.unwrap();
    assert_eq!((found.segments.len(), fs.locate(&ctx(), &path, 0, 0).await.unwrap().segments.len()), (8, 1));
    assert!([first.to_vec(), read_to_end(reader).await].concat() == data);
}

/// The background encryption keeps a file's generation, but changes all its stored bytes.
#[test]
fn reader_of_the_plaintext_survives_the_encryption() {
    let cluster = Cluster::single();
    ok(&cluster, &format!("sh bucket create {DIRECTORY} --layout fso --inline never"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let data = content(160_000);
    let (fs, path, reader, first) = runtime.block_on(async {
        let fs = FileSystem::new(crate::native::connect(&cluster), Root::Volumes);
        let path = fs.find(&format!("{DIRECTORY}/old")).unwrap();
        let mut writer = fs.create(&ctx(), &path, CREATION).await.unwrap();
        for record in data.chunks(20_000) {
            writer.write(record.to_vec().into()).await.unwrap();
            writer.sync().await.unwrap();
        }
        writer.close().await.unwrap();
        let mut found = fs.locate(&ctx(), &path, 0, 0).await.unwrap();
        // Make the last token expire, which forces the lookup. The read lease still has a valid one.
        let last = found.blocks.last_mut().unwrap();
        last.lease_token = last.token.clone();
        last.token.as_mut().unwrap().expires_ms = 0;
        let mut reader = fs.client().reader(&ctx(), &address(), &found, 0..160_000).unwrap();
        let first = reader.next().await.unwrap().unwrap();
        set_default_encryption(fs.client(), true).await;
        (fs, path, reader, first)
    });
    let segments = || runtime.block_on(fs.locate(&ctx(), &path, 0, 0)).unwrap().segments;
    eventually("the file is encrypted", || segments().pop());
    runtime.block_on(async {
        assert!([first.to_vec(), read_to_end(reader).await].concat() == data);
        assert!(read(&fs, &path, 0, None).await == data);
    });
}

#[test]
fn random_file_operations_match_the_model() {
    let cluster = Cluster::single();
    ok(&cluster, &format!("sh bucket create {DIRECTORY} --layout fso --inline always"));
    let seeds = if std::env::var_os("OZONE_TEST_LONG").is_some() { 1..40 } else { 1..3 };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let fs = FileSystem::new(crate::native::connect(&cluster), Root::Volumes);
        // The filesystem caches the bucket without the setting, which must not matter.
        fs.bucket(&ctx(), &address()).await.unwrap();
        set_default_encryption(fs.client(), true).await;
        let (mut total, mut merges) = (0, 0);
        for seed in seeds {
            let mut model = Model::new(&fs, seed).await;
            for step in 0..120 {
                match model.writer.take() {
                    Some(writer) => model.step_while_open(writer).await,
                    None => model.step_while_closed().await,
                }
                model.check(&format!("seed {seed}, step {step}")).await;
            }
            for (path, expected) in model.snapshots.iter().chain([&(model.path.clone(), model.synced.clone())]) {
                assert!(read(&fs, path, 0, None).await == *expected, "seed {seed}: {path:?}");
            }
            (total, merges) = (total + model.synced.len() as u64, merges + model.merges);
        }
        assert!(merges > 0, "the seeds must cause merges");
        assert_eq!(fs.summary(&ctx(), &fs.find(DIRECTORY).unwrap()).await.unwrap().used.length, total);
        reader_survives_a_merge(&fs).await;

        // An encrypted file stays encrypted after its bucket has lost the setting.
        set_default_encryption(fs.client(), false).await;
        let (fs, data) = (FileSystem::new(fs.client().clone(), Root::Volumes), content(170_000));
        let path = fs.find(&format!("{DIRECTORY}/merged")).unwrap();
        let mut writer = fs.append(&ctx(), &path).await.unwrap();
        writer.write(data[160_000..].to_vec().into()).await.unwrap();
        writer.close().await.unwrap();
        assert!(read(&fs, &path, 0, None).await == data);
    });
    assert_eq!(files_with_plaintext(&cluster), "");
}
