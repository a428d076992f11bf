//! A datanode under test, and a low-level client that sends exactly the requests that a test specifies.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::checksum::{first_mismatch, windows};
use ozone_common::config::ByteSize;
use ozone_common::env::{Env, RealDisk};
use ozone_common::id::{BlockId, ClientId, ClusterId, ContainerId, DatanodeId};
use ozone_common::limits::BYTES_PER_CHECKSUM;
use ozone_common::peer::ClusterSecret;
use ozone_common::token::{Claims, Operations};
use ozone_common::{Error, ErrorCode};
use ozone_datanode::{Config, Handle};
use ozone_proto::common::v1::{Durability, Token};
use ozone_proto::datanode::v1::{
    AbandonBlock, FinishBlock, OpenBlock, PutSmall, ReadBlock, ReportCorrupt, Request, Response, SealBlock, WriteChunk,
    request, response,
};
use ozone_rpc::Credentials;
use ozone_rpc::data::{Connection, ConnectionClass, DataClient, DataOptions, Target};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::half_full_disk::HalfFullDisk;

pub const DEADLINE: Duration = Duration::from_secs(20);
pub const WINDOW: u64 = BYTES_PER_CHECKSUM as u64;
/// The maximum block length that the tests' tokens allow.
pub const LENGTH_MAX: u64 = 16 << 20;

pub fn secret() -> Credentials {
    Credentials::from(ClusterSecret::new(ClusterId::from_bytes([7; 16]), [1; 32]))
}

pub fn block(container: u64, local: u32) -> BlockId {
    ContainerId::new(container).unwrap().block(local).unwrap()
}

/// Returns pseudo-random test data that differs between offsets and between seeds.
pub fn bytes(length: usize, seed: u8) -> Bytes {
    let mut state = u32::from(seed) + 1;
    let next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    std::iter::repeat_with(next).take(length).collect()
}

pub fn config(dir: &Path, scm: Option<&str>) -> Config {
    Config {
        data_bind: "127.0.0.1:0".into(),
        http_bind: "127.0.0.1:0".into(),
        data: dir.join("dn"),
        volumes: vec![dir.join("disk1").into()],
        // Nothing listens on port 1.
        scm_addresses: vec![scm.unwrap_or("127.0.0.1:1").to_owned()],
        reserved: ByteSize::mib(1),
        ..Config::default()
    }
}

pub async fn start(config: Config) -> Result<(Handle, CancellationToken), Error> {
    let shutdown = CancellationToken::new();
    let env = Env { disk: Arc::new(HalfFullDisk), ..Env::system() };
    let handle = ozone_datanode::start(config, secret(), env, shutdown.clone()).await?;
    Ok((handle, shutdown))
}

/// A running datanode and its directory.
pub struct Node {
    pub dir: Arc<tempfile::TempDir>,
    pub handle: Handle,
    shutdown: CancellationToken,
    pub client: Client,
}

impl Node {
    /// Starts a datanode in a new directory, without an SCM.
    pub async fn start_new() -> Self {
        Self::start_in(Arc::new(tempfile::tempdir().unwrap()), None).await
    }

    pub async fn start_with_scm(scm: &str) -> Self {
        Self::start_in(Arc::new(tempfile::tempdir().unwrap()), Some(scm)).await
    }

    pub async fn start_in(dir: Arc<tempfile::TempDir>, scm: Option<&str>) -> Self {
        Self::start_with_config(config(dir.path(), scm), dir).await
    }

    pub async fn start_with_config(config: Config, dir: Arc<tempfile::TempDir>) -> Self {
        let (handle, shutdown) = start(config).await.unwrap();
        let client = Client::new(&handle);
        Self { dir, handle, shutdown, client }
    }

    /// Shuts the datanode down cleanly and returns its directory.
    pub async fn stop(self) -> Arc<tempfile::TempDir> {
        self.client.pool.close();
        self.shutdown.cancel();
        tokio::time::timeout(DEADLINE, self.handle.join()).await.expect("timeout waiting for shutdown").unwrap();
        self.dir
    }

    pub async fn restart(self, scm: Option<&str>) -> Self {
        let dir = self.stop().await;
        Self::start_in(dir, scm).await
    }

    /// Copies the directory as a `kill -9` would leave it now: the files as other processes see them, without any state
    /// that is only in memory. Call it only while no write is in flight.
    pub fn crash_image(&self) -> Arc<tempfile::TempDir> {
        let image = tempfile::tempdir().unwrap();
        RealDisk.copy_directory(self.dir.path(), image.path()).unwrap();
        Arc::new(image)
    }
}

/// Returns claims that are valid for every block of `block`'s container.
pub fn claims(operations: Operations, block: BlockId) -> Claims {
    Claims {
        operations,
        container: block.container(),
        first_local: 0,
        count: 1 << 24,
        epoch: 1,
        expires_ms: Env::system().clock.now_ms() + 60_000,
        max_length: if operations.contains(Operations::WRITE) { LENGTH_MAX } else { 0 },
    }
}

pub fn sign(claims: &Claims) -> Option<Token> {
    Some(Token::from_claims(claims, &secret().token_key().sign(claims)))
}

pub fn token(operations: Operations, block: BlockId) -> Option<Token> {
    sign(&claims(operations, block))
}

pub struct Client {
    pub pool: DataClient,
    pub target: Target,
}

impl Client {
    pub fn new(node: &Handle) -> Self {
        let client = ClientId::random(&*Env::system().rng);
        let pool = DataClient::new(Some(secret().cluster), client, DataOptions::default());
        let target = Target { datanode: node.id(), host: "127.0.0.1".into(), port: node.data_address().port() };
        Self { pool, target }
    }

    pub async fn connection(&self) -> Arc<Connection> {
        self.pool.connection(&self.target, ConnectionClass::Small, Instant::now() + DEADLINE).await.unwrap()
    }

    pub async fn call(&self, op: request::Op, payload: Bytes) -> Result<Response, Error> {
        call(&self.connection().await, op, payload).await
    }

    pub fn put_request(&self, block: BlockId, payload: &Bytes) -> PutSmall {
        PutSmall {
            block: block.get(),
            epoch: 1,
            token: token(Operations::WRITE, block),
            durability: Durability::Disk as i32,
            crcs: windows(payload),
            members: vec![member(self.target.datanode)],
            media: 0,
        }
    }

    pub async fn put(&self, block: BlockId, payload: &Bytes) -> Result<(), Error> {
        let put = self.put_request(block, payload);
        self.call(request::Op::PutSmall(put), payload.clone()).await.map(|_| ())
    }

    pub fn open_request(&self, block: BlockId) -> OpenBlock {
        OpenBlock {
            block: block.get(),
            epoch: 1,
            token: token(Operations::WRITE, block),
            durability: Durability::Disk as i32,
            members: vec![member(self.target.datanode)],
            ..OpenBlock::default()
        }
    }

    /// Opens a block and returns the size of its flow control window.
    pub async fn open(&self, block: BlockId) -> Result<u32, Error> {
        match self.call(request::Op::OpenBlock(self.open_request(block)), Bytes::new()).await?.op {
            Some(response::Op::BlockOpened(opened)) => Ok(opened.window_bytes),
            other => panic!("{other:?}"),
        }
    }

    pub async fn chunk(&self, block: BlockId, offset: u64, payload: &Bytes) -> Result<(), Error> {
        self.call(chunk(block, offset, payload), payload.clone()).await.map(|_| ())
    }

    pub async fn finish(&self, block: BlockId, length: u64) -> Result<(), Error> {
        let finish = FinishBlock { block: block.get(), length };
        self.call(request::Op::FinishBlock(finish), Bytes::new()).await.map(|_| ())
    }

    pub async fn abandon(&self, block: BlockId) -> Result<(), Error> {
        let abandon = AbandonBlock { block: block.get() };
        self.call(request::Op::AbandonBlock(abandon), Bytes::new()).await.map(|_| ())
    }

    /// Seals a block and returns its length.
    pub async fn seal(&self, block: BlockId, epoch: u32, length: Option<u64>) -> Result<u64, Error> {
        let token = token(Operations::SEAL, block);
        let seal = SealBlock { block: block.get(), epoch, length, token };
        match self.call(request::Op::SealBlock(seal), Bytes::new()).await?.op {
            Some(response::Op::BlockSealed(sealed)) => Ok(sealed.length),
            other => panic!("{other:?}"),
        }
    }

    pub async fn report_corrupt(&self, block: BlockId, offset: u64) -> Result<(), Error> {
        let token = token(Operations::READ, block);
        let report = ReportCorrupt { block: block.get(), offset, token };
        self.call(request::Op::ReportCorrupt(report), Bytes::new()).await.map(|_| ())
    }

    /// Reads `length` bytes at `offset` from a block of `block_length` bytes under `epoch`. Asserts that the responses
    /// follow the read protocol.
    pub async fn read_with_epoch(
        &self,
        epoch: u32,
        block: BlockId,
        block_length: u64,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, Error> {
        let token = token(Operations::READ, block);
        let block = block.get();
        let read = ReadBlock { block, epoch, block_length, offset, length, token, ..Default::default() };
        let request = Request { request_id: "t".into(), op: Some(request::Op::ReadBlock(read)) };
        let deadline = Instant::now() + DEADLINE;
        let response_bytes_max = (length + 2 * WINDOW) as usize;
        let mut stream = self.connection().await.stream(&request, Bytes::new(), response_bytes_max, deadline).await?;
        let mut position = offset / WINDOW * WINDOW;
        let mut found = Vec::new();
        while let Some((response, payload)) = stream.next().await? {
            let Some(response::Op::ReadData(data)) = response.op else { panic!("{response:?}") };
            assert_eq!(data.offset, position, "chunks must be contiguous, starting at the window of the first byte");
            if first_mismatch(&payload, &data.crcs).is_some() {
                return Err(Error::new(ErrorCode::Corrupt, "checksum mismatch at the reader"));
            }
            position += payload.len() as u64;
            assert!(
                position.is_multiple_of(WINDOW) || position == block_length,
                "chunks must consist of whole windows"
            );
            found.extend_from_slice(&payload);
            assert_eq!(data.last, position >= offset + length, "exactly the last chunk must be marked");
        }
        assert!(
            position >= offset + length && position - (offset + length) < WINDOW,
            "the chunks must cover the range with no extra window"
        );
        let skip = (offset % WINDOW) as usize;
        Ok(Bytes::from(found).slice(skip..skip + length as usize))
    }

    pub async fn read(&self, block: BlockId, block_length: u64, offset: u64, length: u64) -> Result<Bytes, Error> {
        self.read_with_epoch(1, block, block_length, offset, length).await
    }

    /// Asserts that the datanode returns `expected` for the block.
    pub async fn assert_block(&self, block: BlockId, expected: &Bytes) {
        let length = expected.len() as u64;
        let found = self.read(block, length, 0, length).await.unwrap_or_else(|error| panic!("block {block}: {error}"));
        assert!(found == *expected, "block {block} of {length} bytes differs");
    }

    pub async fn assert_not_found(&self, block: BlockId, length: u64) {
        assert_error(self.read(block, length, 0, 1).await, ErrorCode::BlockNotFound);
    }
}

pub fn member(datanode: DatanodeId) -> Bytes {
    Bytes::copy_from_slice(datanode.as_bytes())
}

pub fn chunk(block: BlockId, offset: u64, payload: &Bytes) -> request::Op {
    request::Op::WriteChunk(WriteChunk { block: block.get(), offset, crcs: windows(payload) })
}

pub async fn call(connection: &Arc<Connection>, op: request::Op, payload: Bytes) -> Result<Response, Error> {
    let request = Request { request_id: "t".into(), op: Some(op) };
    connection.call(&request, payload, Instant::now() + DEADLINE).await.map(|(response, _)| response)
}

/// Asserts that an operation failed with the error code `expected`.
#[track_caller]
pub fn assert_error<T: std::fmt::Debug>(outcome: Result<T, Error>, expected: ErrorCode) {
    match outcome {
        Err(error) if error.code == expected => {}
        other => panic!("expected {}, got {other:?}", expected.name()),
    }
}

/// Returns `None` if the running datanode has removed the file or directory since it was listed.
pub fn unless_removed<T>(result: std::io::Result<T>) -> Option<T> {
    result.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::NotFound, "{error}")).ok()
}

/// Returns all files below `dir`, sorted. Only `dir` itself must exist throughout.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let (mut found, mut listings) = (Vec::new(), vec![std::fs::read_dir(dir).unwrap()]);
    while let Some(listing) = listings.pop() {
        for path in listing.map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                listings.extend(unless_removed(std::fs::read_dir(path)));
            } else {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Returns the total length of the files below `dir`.
pub fn size(dir: &Path) -> u64 {
    files(dir).iter().filter_map(|path| unless_removed(path.metadata())).map(|file| file.len()).sum()
}

/// Returns the segment files below `dir`, sorted.
pub fn segments(dir: &Path) -> Vec<PathBuf> {
    let is_segment =
        |path: &PathBuf| path.extension().is_some_and(|extension| extension == "small" || extension == "bulk");
    files(dir).into_iter().filter(is_segment).collect()
}

/// Finds the first segment that contains `payload`, and flips a bit in byte `at` of the payload.
pub fn corrupt_on_disk(dir: &Path, payload: &Bytes, at: usize) {
    for path in segments(dir) {
        let Some(content) = unless_removed(std::fs::read(&path)) else { continue };
        if let Some(found) = content.windows(64).position(|bytes| bytes == &payload[at..at + 64]) {
            let file = Env::system().disk.open(&path, false).unwrap();
            file.write_all_at(&mut [std::io::IoSlice::new(&[content[found] ^ 1])], found as u64).unwrap();
            return;
        }
    }
    panic!("no segment contains the payload");
}
