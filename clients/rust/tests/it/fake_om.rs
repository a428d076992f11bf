//! An in-memory OM that supports grants, epochs and a single key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ozone_common::env::Env;
use ozone_common::id::{BlockId, LOCAL_BITS};
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode, RetryClass};
use ozone_proto::common::v1::{Block, BlockRange, LocatedBlock, NodeAddress, Token};
use ozone_proto::om::v1::{
    DirectoryEntry, Empty, EntryList, FailedWriteReply, FileOpened, Grant, KeyFound, KeyInfo, OmRequest, OmResponse,
    ReportFailedWrite, ShardMap, SyncFile, UploadInfo, UploadList, om_request, om_response,
};
use ozone_rpc::session::{CallHandler, IncomingCall};
use parking_lot::Mutex;
use prost::Message;

#[derive(Clone)]
struct Container {
    replication: Replication,
    epoch: u32,
    members: Vec<NodeAddress>,
}

#[derive(Default)]
pub struct OmState {
    pub nodes: Vec<NodeAddress>,
    containers: BTreeMap<u64, Container>,
    next_container: u64,
    pub acquired: usize,
    pub excluded: Vec<Vec<Bytes>>,
    pub reports: Vec<ReportFailedWrite>,
    pub renewed: usize,
    pub released: Vec<u64>,
    /// Grants whose renewal fails, as after a restore.
    pub lost: Vec<u64>,
    pub lookups: usize,
    pub grant_ttl_ms: u64,
    /// Error codes with which the next `AcquireGrant`, `CommitKey` or `DeleteBucket` requests fail.
    pub scripted_errors: Vec<ErrorCode>,
    /// The only key: its generation, and its blocks or inline bytes.
    pub generation: u64,
    pub blocks: Vec<Block>,
    pub inline: Option<Bytes>,
    pub read_token_ttl_ms: u64,
    pub read_renewals: usize,
    /// Rejects renewals as if every read lease had reached its time limit.
    pub rejects_read_leases: bool,
    pub shards: u64,
    /// The lease holder of each `OpenFile` request.
    pub holders: Vec<String>,
    /// Number of requests that closed a file.
    pub closed: usize,
    /// All `SyncFile` requests. Those that share blocks fail.
    pub syncs: Vec<SyncFile>,
}

pub struct FakeOm {
    pub state: Mutex<OmState>,
    pub env: Env,
}

impl FakeOm {
    pub fn new(nodes: Vec<NodeAddress>) -> Arc<Self> {
        let state = OmState {
            nodes,
            next_container: 1,
            grant_ttl_ms: 600_000,
            generation: 1,
            read_token_ttl_ms: 60_000,
            read_renewals: 0,
            rejects_read_leases: false,
            shards: 1,
            ..OmState::default()
        };
        Arc::new(Self { state: Mutex::new(state), env: Env::system() })
    }

    fn token(&self, ttl_ms: u64) -> Token {
        Token { expires_ms: self.env.clock.now_ms() + ttl_ms, ..Token::default() }
    }

    /// Returns the current member datanodes of a block's container.
    pub fn members(&self, block: u64) -> Vec<Bytes> {
        let state = self.state.lock();
        let container = &state.containers[&(block >> LOCAL_BITS)];
        container.members.iter().map(|member| member.datanode.clone()).collect()
    }

    /// Returns the replication of a block's container.
    pub fn replication(&self, block: u64) -> Replication {
        self.state.lock().containers[&(block >> LOCAL_BITS)].replication
    }

    pub fn epoch(&self, block: u64) -> u32 {
        self.state.lock().containers[&(block >> LOCAL_BITS)].epoch
    }

    pub fn lookup(&self) -> KeyFound {
        let state = self.state.lock();
        let length = state.inline.as_ref().map_or(state.blocks.iter().map(|b| b.length).sum(), |i| i.len() as u64);
        let info = KeyInfo {
            key: "k".into(),
            length,
            generation: state.generation,
            content: state.generation,
            ..KeyInfo::default()
        };
        let mut offset = 0;
        let locate = |block: &Block| {
            let container = &state.containers[&(block.id >> LOCAL_BITS)];
            let located = LocatedBlock {
                scheme: container.replication.scheme().map(|scheme| scheme.to_string()).unwrap_or_default(),
                block: Some(*block),
                offset,
                replicas: container.members.clone(),
                token: Some(self.token(state.read_token_ttl_ms)),
                ..LocatedBlock::default()
            };
            offset += block.length;
            located
        };
        KeyFound {
            info: Some(info),
            blocks: state.blocks.iter().map(locate).collect(),
            inline: state.inline.clone().unwrap_or_default(),
            is_inline: state.inline.is_some(),
            ..KeyFound::default()
        }
    }

    /// Returns the lookup result for a range. As with the real OM, it contains only the blocks that overlap the range.
    pub fn lookup_range(&self, offset: u64, length: u64) -> KeyFound {
        let mut found = self.lookup();
        let end = if length == 0 { u64::MAX } else { offset + length };
        found
            .blocks
            .retain(|located| located.offset < end && located.offset + located.block.as_ref().unwrap().length > offset);
        found
    }

    fn acquire(&self, request: &ozone_proto::om::v1::AcquireGrant) -> Result<om_response::Op, Error> {
        let mut state = self.state.lock();
        state.acquired += 1;
        state.excluded.push(request.exclude.clone());
        if let Some(code) = state.scripted_errors.pop() {
            return Err(Error::new(code, "scripted"));
        }
        let replication: Replication = request.replication.parse()?;
        let mut members = state.nodes.clone();
        members.retain(|node| !request.exclude.contains(&node.datanode));
        let is_fast = |node: &NodeAddress| !request.avoid.contains(&node.datanode);
        if members.iter().filter(|node| is_fast(node)).count() >= replication.replicas() {
            members.retain(is_fast);
        }
        members.truncate(replication.replicas());
        let min = replication.min_replicas();
        if members.len() < min {
            let text = format!("{replication} needs {min} datanodes; {} are usable", members.len());
            let retry = if state.nodes.len() < min { RetryClass::Never } else { RetryClass::Same };
            return Err(Error::new(ErrorCode::InsufficientDatanodes, text).with_retry(retry));
        }
        let container = state.next_container;
        state.next_container += 1;
        state.containers.insert(container, Container { replication, epoch: 1, members: members.clone() });
        let ttl_ms = state.grant_ttl_ms;
        Ok(om_response::Op::Grant(Grant {
            id: container,
            ranges: vec![BlockRange {
                container,
                first_local: 1,
                count: request.blocks,
                epoch: 1,
                replicas: members,
                token: Some(self.token(ttl_ms)),
            }],
            expires_ms: self.env.clock.now_ms() + ttl_ms,
            max_block_length: request.max_block_length,
            min_replicas: min as u32,
        }))
    }

    fn report(&self, report: ReportFailedWrite) -> Result<om_response::Op, Error> {
        let mut state = self.state.lock();
        state.reports.push(report.clone());
        let container = state.containers.get_mut(&report.container).expect("the container was granted earlier");
        if report.epoch != container.epoch {
            return Err(Error::new(ErrorCode::StaleEpoch, "stale epoch"));
        }
        if container.replication.scheme().is_none() {
            container.epoch += 1;
            container.members.retain(|member| !report.failed.contains(&member.datanode));
        }
        let (epoch, members) = (container.epoch, container.members.clone());
        Ok(om_response::Op::FailedWrite(FailedWriteReply { epoch, seal_token: Some(self.token(60_000)), members }))
    }

    fn serve(&self, op: om_request::Op) -> Result<om_response::Op, Error> {
        match op {
            om_request::Op::GetShardMap(_) => {
                let version = self.state.lock().shards;
                Ok(om_response::Op::ShardMap(ShardMap { version, shards: version as u32 }))
            }
            om_request::Op::AcquireGrant(request) => self.acquire(&request),
            om_request::Op::RenewGrant(request) => {
                let mut state = self.state.lock();
                state.renewed += 1;
                if state.lost.contains(&request.grant) {
                    return Err(Error::new(ErrorCode::GrantExpired, "no such grant"));
                }
                let ttl_ms = state.grant_ttl_ms;
                let container = &state.containers[&request.grant];
                Ok(om_response::Op::Grant(Grant {
                    id: request.grant,
                    ranges: vec![BlockRange {
                        container: request.grant,
                        first_local: 1,
                        count: 1000,
                        epoch: container.epoch,
                        replicas: container.members.clone(),
                        token: Some(self.token(ttl_ms)),
                    }],
                    expires_ms: self.env.clock.now_ms() + ttl_ms,
                    ..Grant::default()
                }))
            }
            om_request::Op::ReleaseGrant(request) => {
                self.state.lock().released.push(request.grant);
                Ok(om_response::Op::Empty(Empty {}))
            }
            om_request::Op::ReportFailedWrite(report) => self.report(report),
            om_request::Op::LookupKey(request) => {
                let generation = {
                    let mut state = self.state.lock();
                    state.lookups += 1;
                    state.generation
                };
                if request.content != 0 && request.content != generation {
                    return Err(Error::new(ErrorCode::KeyChanged, "the key was overwritten"));
                }
                Ok(om_response::Op::KeyFound(self.lookup_range(request.data_offset, request.data_length)))
            }
            om_request::Op::RenewRead(request) => {
                let mut state = self.state.lock();
                state.read_renewals += 1;
                if state.rejects_read_leases {
                    return Err(Error::new(ErrorCode::InvalidToken, "the read lease has expired"));
                }
                let locate = |leased: LocatedBlock| {
                    let container = &state.containers[&(leased.block.unwrap().id >> LOCAL_BITS)];
                    LocatedBlock {
                        scheme: container.replication.scheme().map(|scheme| scheme.to_string()).unwrap_or_default(),
                        replicas: container.members.clone(),
                        token: Some(self.token(state.read_token_ttl_ms)),
                        ..leased
                    }
                };
                let blocks = request.blocks.into_iter().filter(|_| request.locate).map(locate).collect();
                let life_ms = state.read_token_ttl_ms;
                Ok(om_response::Op::ReadRenewed(ozone_proto::om::v1::ReadRenewed { life_ms, blocks }))
            }
            om_request::Op::OpenFile(request) => {
                self.state.lock().holders.push(request.holder);
                Ok(om_response::Op::FileOpened(FileOpened { info: Some(KeyInfo::default()), ..FileOpened::default() }))
            }
            om_request::Op::SyncFile(request) => {
                let mut state = self.state.lock();
                state.syncs.push(request.clone());
                if request.shared.is_some() {
                    return Err(Error::new(ErrorCode::SourceChanged, "the source has other blocks"));
                }
                state.closed += usize::from(request.close);
                Ok(om_response::Op::KeyCommitted(Default::default()))
            }
            om_request::Op::ListEntries(_) => {
                let entries = vec![DirectoryEntry { name: "k".into(), ..DirectoryEntry::default() }];
                Ok(om_response::Op::Entries(EntryList { entries, ..EntryList::default() }))
            }
            om_request::Op::GetStatus(request) => {
                let info = (request.path == "k").then(|| KeyInfo { key: request.path, ..KeyInfo::default() });
                Ok(om_response::Op::KeyFound(KeyFound { info, ..KeyFound::default() }))
            }
            om_request::Op::CommitKey(_) => Err(Error::new(self.state.lock().scripted_errors.remove(0), "scripted")),
            om_request::Op::InfoBucket(_) => Ok(om_response::Op::Bucket(crate::cluster::bucket(0))),
            om_request::Op::DeleteBucket(_) => match self.state.lock().scripted_errors.pop() {
                Some(code) => Err(Error::new(code, "scripted")),
                None => Ok(om_response::Op::Empty(Empty {})),
            },
            // Every bucket has an upload. Any further request to empty the bucket is rejected below.
            om_request::Op::ListUploads(_) => Ok(om_response::Op::Uploads(UploadList {
                uploads: vec![UploadInfo::default()],
                ..UploadList::default()
            })),
            other => Err(Error::new(ErrorCode::NotSupported, format!("{other:?}"))),
        }
    }
}

impl CallHandler for FakeOm {
    fn call(&self, call: IncomingCall) -> BoxFuture<'_, Result<Bytes, Error>> {
        let request = OmRequest::decode(call.request).expect("the client sends a valid request");
        let is_current = [0, self.state.lock().shards].contains(&request.shard_map_version);
        let outcome = match is_current {
            true => self.serve(request.op.expect("the request has an operation")),
            false => Err(Error::new(ErrorCode::ShardMoved, "the shard map has changed")),
        };
        Box::pin(async move { outcome.map(|op| OmResponse { op: Some(op) }.encode_to_vec().into()) })
    }
}

pub fn local(block: u64) -> u32 {
    BlockId::new(block).expect("a valid block id").local()
}
