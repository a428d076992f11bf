//! An in-memory datanode with scripted faults. It runs on its own runtime, so that a test can kill it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::buffers::PayloadLocation;
use ozone_common::checksum::{first_mismatch, windows};
use ozone_common::id::{ClusterId, DatanodeId};
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::NodeAddress;
use ozone_proto::datanode::v1::{
    BlockOpened, BlockSealed, Done, ReadBlock, ReadData, Request, Response, request, response,
};
use ozone_rpc::data::{DataHandler, DataServerConfig, PeerInfo, Responder, serve};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub const WINDOW: usize = 16 << 10;
const READ_CHUNK_SIZE: usize = 4 * WINDOW;

/// A fault to inject into the requests of one kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    Reject(ErrorCode),
    Hang,
    /// Responds after this many milliseconds.
    Slow(u64),
    /// Ends a read after the first chunk, as if the range were complete.
    Truncate,
    /// Flips a bit in the payload of a read.
    FlipBit,
    /// Returns wrong data from a read, with checksums that match the wrong data.
    WrongData,
    /// Crashes the datanode after the first chunk of a read.
    CrashDuringRead,
}

/// The kind of request that a fault applies to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum On {
    PutSmall,
    Open,
    Chunk,
    Finish,
    Seal,
    Read,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredBlock {
    pub bytes: Vec<u8>,
    pub epoch: u32,
    pub sealed: bool,
    /// The offset of each chunk.
    pub chunks: Vec<usize>,
}

#[derive(Default)]
pub struct State {
    pub blocks: BTreeMap<u64, StoredBlock>,
    /// For each kind of request, the number of requests that still succeed and the fault to inject after them.
    pub faults: BTreeMap<On, (usize, Fault)>,
    pub abandoned: Vec<u64>,
    pub corrupt_reports: Vec<(u64, u64)>,
    pub requests: usize,
    /// Reads reject tokens that expire before this time.
    pub token_expiry_min_ms: u64,
    hung: Vec<Responder>,
}

impl State {
    fn fault(&mut self, on: On) -> Option<Fault> {
        let (skip, fault) = self.faults.get_mut(&on)?;
        if *skip > 0 {
            *skip -= 1;
            return None;
        }
        Some(*fault)
    }
}

pub struct Handler {
    state: Arc<Mutex<State>>,
    crash: CancellationToken,
}

fn respond(op: response::Op) -> Response {
    Response { error: None, op: Some(op) }
}

impl Handler {
    fn reply_with_fault(&self, reply: Responder, fault: Option<Fault>, outcome: Result<Response, Error>) {
        match fault {
            None => reply.finish_with(outcome),
            Some(Fault::Reject(code)) => reply.fail(Error::new(code, "scripted")),
            Some(Fault::Slow(ms)) => drop(tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                reply.finish_with(outcome);
            })),
            Some(_) => self.state.lock().hung.push(reply),
        }
    }

    fn put(&self, block: u64, epoch: u32, crcs: &[u32], payload: &Bytes) -> Result<Response, Error> {
        if first_mismatch(payload, crcs).is_some() {
            return Err(Error::new(ErrorCode::Corrupt, "checksum mismatch"));
        }
        let stored = StoredBlock { bytes: payload.to_vec(), epoch, sealed: true, chunks: vec![0] };
        match self.state.lock().blocks.insert(block, stored) {
            None => Ok(respond(response::Op::Done(Done {}))),
            Some(_) => Err(Error::new(ErrorCode::InvalidBlock, "a block id was used twice")),
        }
    }

    fn read(&self, read: &ReadBlock, mut reply: Responder) {
        let (stored, fault) = {
            let mut state = self.state.lock();
            let fault = state.fault(On::Read);
            let expires = read.token.as_ref().map_or(0, |token| token.expires_ms);
            if expires < state.token_expiry_min_ms {
                return reply.fail(Error::new(ErrorCode::InvalidToken, "expired"));
            }
            match fault {
                Some(Fault::Reject(code)) => return reply.fail(Error::new(code, "scripted")),
                Some(Fault::Hang) => return state.hung.push(reply),
                _ => {}
            }
            (state.blocks.get(&read.block).cloned(), fault)
        };
        let readable = stored.filter(|stored| {
            stored.sealed && stored.epoch >= read.epoch && stored.bytes.len() as u64 >= read.block_length
        });
        let Some(mut stored) = readable else {
            return reply.fail(Error::new(ErrorCode::BlockNotFound, "block not found"));
        };
        let end = ((read.offset + read.length) as usize).next_multiple_of(WINDOW).min(stored.bytes.len());
        let mut offset = read.offset as usize / WINDOW * WINDOW;
        if fault == Some(Fault::WrongData) {
            stored.bytes[offset] ^= 1;
        }
        let crash = self.crash.clone();
        tokio::spawn(async move {
            if let Some(Fault::Slow(ms)) = fault {
                tokio::time::sleep(Duration::from_millis(ms)).await;
            }
            while offset < end {
                let to = (offset + READ_CHUNK_SIZE).min(end);
                let mut payload = stored.bytes[offset..to].to_vec();
                let crcs = windows(&payload);
                if fault == Some(Fault::FlipBit) && offset > 0 {
                    payload[to - offset - 1] ^= 0x40;
                }
                let last = to == end || fault == Some(Fault::Truncate);
                let response = respond(response::Op::ReadData(ReadData { offset: offset as u64, crcs, last }));
                let payload = place_payload(&mut reply, payload);
                if last {
                    return reply.finish(&response, payload);
                }
                reply.wait_for_capacity().await;
                reply.send(&response, payload);
                if fault == Some(Fault::CrashDuringRead) {
                    crash.cancel();
                    return;
                }
                offset = to;
            }
        });
    }
}

/// Places a chunk like a real datanode: in the reader's shared memory, if the reader provided any.
fn place_payload(reply: &mut Responder, payload: Vec<u8>) -> PayloadLocation {
    let Some(shared) = reply.shared_buffer() else { return Bytes::from(payload).into() };
    shared[..payload.len()].copy_from_slice(&payload);
    PayloadLocation::Given(payload.len())
}

impl DataHandler for Handler {
    /// The blocks that were opened over the connection.
    type Connection = Vec<u64>;

    fn open(&self, _peer: PeerInfo) -> Vec<u64> {
        Vec::new()
    }

    fn handle(&self, connection: &mut Vec<u64>, request: Request, payload: Bytes, reply: Responder) {
        self.state.lock().requests += 1;
        let op = request.op.expect("the request has an operation");
        match op {
            request::Op::ListBlocks(_) => reply.fail(Error::internal("clients never send ListBlocks")),
            request::Op::PutSmall(put) => {
                let fault = self.state.lock().fault(On::PutSmall);
                let outcome = match fault {
                    None | Some(Fault::Slow(_)) => self.put(put.block, put.epoch, &put.crcs, &payload),
                    Some(_) => Err(Error::internal("not reached")),
                };
                self.reply_with_fault(reply, fault, outcome);
            }
            request::Op::OpenBlock(open) => {
                let fault = self.state.lock().fault(On::Open);
                let stored = StoredBlock { bytes: Vec::new(), epoch: open.epoch, sealed: false, chunks: Vec::new() };
                self.state.lock().blocks.insert(open.block, stored);
                connection.push(open.block);
                let opened = BlockOpened { window_bytes: 1 << 20 };
                self.reply_with_fault(reply, fault, Ok(respond(response::Op::BlockOpened(opened))));
            }
            request::Op::WriteChunk(chunk) => {
                let fault = self.state.lock().fault(On::Chunk);
                let outcome = if matches!(fault, None | Some(Fault::Slow(_))) {
                    let mut state = self.state.lock();
                    match state.blocks.get_mut(&chunk.block) {
                        Some(stored) if stored.sealed => Err(Error::new(ErrorCode::StaleEpoch, "sealed")),
                        Some(stored) if stored.bytes.len() as u64 != chunk.offset => {
                            Err(Error::new(ErrorCode::OutOfOrder, "the chunk does not start at the end of the block"))
                        }
                        Some(_) if first_mismatch(&payload, &chunk.crcs).is_some() => {
                            Err(Error::new(ErrorCode::Corrupt, "checksum mismatch"))
                        }
                        Some(stored) => {
                            stored.chunks.push(stored.bytes.len());
                            stored.bytes.extend_from_slice(&payload);
                            Ok(respond(response::Op::Done(Done {})))
                        }
                        None => Err(Error::new(ErrorCode::BlockNotFound, "not open")),
                    }
                } else {
                    Err(Error::internal("not reached"))
                };
                self.reply_with_fault(reply, fault, outcome);
            }
            request::Op::FinishBlock(finish) => {
                let fault = self.state.lock().fault(On::Finish);
                let outcome = match self.state.lock().blocks.get_mut(&finish.block) {
                    Some(stored) if stored.bytes.len() as u64 == finish.length => {
                        stored.sealed = true;
                        Ok(respond(response::Op::Done(Done {})))
                    }
                    _ => Err(Error::new(ErrorCode::BlockNotFound, "length mismatch")),
                };
                self.reply_with_fault(reply, fault, outcome);
            }
            request::Op::SealBlock(seal) => {
                let fault = self.state.lock().fault(On::Seal);
                let outcome = match self.state.lock().blocks.get_mut(&seal.block) {
                    Some(stored) if stored.epoch < seal.epoch || stored.epoch == seal.epoch && !stored.sealed => {
                        stored.epoch = seal.epoch;
                        if let Some(length) = seal.length {
                            stored.sealed = true;
                            stored.bytes.truncate(length as usize);
                        }
                        let sealed = BlockSealed { length: stored.bytes.len() as u64 };
                        Ok(respond(response::Op::BlockSealed(sealed)))
                    }
                    _ => Err(Error::new(ErrorCode::StaleEpoch, "the epoch must increase")),
                };
                self.reply_with_fault(reply, fault, outcome);
            }
            request::Op::ReadBlock(read) => self.read(&read, reply),
            request::Op::ReportCorrupt(report) => {
                self.state.lock().corrupt_reports.push((report.block, report.offset));
                reply.finish_with(Ok(respond(response::Op::Done(Done {}))));
            }
            request::Op::AbandonBlock(abandon) => {
                let mut state = self.state.lock();
                state.abandoned.push(abandon.block);
                drop(state);
                reply.finish_with(Ok(respond(response::Op::Done(Done {}))));
            }
        }
    }

    /// Closing a connection abandons its blocks, like an `AbandonBlock` request.
    fn close(&self, opened: Vec<u64>) {
        self.state.lock().abandoned.extend(opened);
    }
}

pub struct FakeDatanode {
    pub id: DatanodeId,
    pub address: NodeAddress,
    pub state: Arc<Mutex<State>>,
    runtime: Mutex<Option<tokio::runtime::Runtime>>,
    cluster: ClusterId,
}

impl FakeDatanode {
    pub fn start(number: u8, cluster: ClusterId) -> Arc<Self> {
        // Give each datanode its own loopback address, so that no other test takes its port while it is down.
        // The process ID separates tests that run in different processes.
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let index = (std::process::id() << 6) + STARTED.fetch_add(1, Ordering::Relaxed);
        let [_, high, middle, low] = index.to_be_bytes();
        let id = DatanodeId::from_bytes([number; 16]);
        let node = Arc::new(Self {
            id,
            address: NodeAddress {
                datanode: Bytes::copy_from_slice(id.as_bytes()),
                host: format!("127.{}.{middle}.{low}", 1 + high % 254),
                data_port: 0,
            },
            state: Arc::default(),
            runtime: Mutex::new(None),
            cluster,
        });
        let mut node = Arc::into_inner(node).expect("the Arc is not shared yet");
        node.address.data_port = u32::from(node.serve(0));
        Arc::new(node)
    }

    /// Restarts the datanode after [`FakeDatanode::kill`], with the blocks that it had stored.
    pub fn restart(&self) {
        self.serve(self.address.data_port as u16);
    }

    fn serve(&self, port: u16) -> u16 {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind((&*self.address.host, port))).unwrap();
        let port = listener.local_addr().unwrap().port();
        let crash = CancellationToken::new();
        let handler = Arc::new(Handler { state: self.state.clone(), crash: crash.clone() });
        let config = DataServerConfig::new(self.cluster, self.id);
        let serving = serve(listener, config, handler, CancellationToken::new());
        runtime.spawn(crash.clone().run_until_cancelled_owned(serving));
        let state = self.state.clone();
        // A scripted crash drops every connection at once.
        let handle = runtime.handle().clone();
        std::thread::spawn(move || {
            handle.block_on(crash.cancelled());
            state.lock().faults.insert(On::Read, (0, Fault::Hang));
        });
        *self.runtime.lock() = Some(runtime);
        port
    }

    /// Stops the datanode and drops all its connections abruptly.
    pub fn kill(&self) {
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }

    pub fn is_alive(&self) -> bool {
        self.runtime.lock().is_some()
    }

    pub fn inject_fault(&self, on: On, after: usize, fault: Fault) {
        self.state.lock().faults.insert(on, (after, fault));
    }

    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    pub fn stored_block(&self, block: u64) -> Option<StoredBlock> {
        self.state.lock().blocks.get(&block).cloned()
    }
}

impl Drop for FakeDatanode {
    fn drop(&mut self) {
        self.kill();
    }
}
