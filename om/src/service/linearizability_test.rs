//! Checks that reads are linearizable, with real threads, the Raft group and RocksDB.
//!
//! In each round, one writer changes a new bucket at random. After each change it records the answers of all queries
//! while the bucket is at rest. Readers send the same queries meanwhile, as an admin and as a user, and often wait for
//! the next change between two rows. Each of their answers must be that of a state that existed during the call, and no
//! older than the state of any call that had returned before. The model tests of the core check the states themselves.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::{Env, Rng, SeededRng};
use ozone_common::id::{ClientId, ClusterId};
use ozone_common::peer::ClusterSecret;
use ozone_common::{Error, ErrorCode};
use ozone_consensus::group::Group;
use ozone_kvstore::{Batch, Direction, Read, Rows, Store, Table, View};
use ozone_proto::consensus::v1::{Group as GroupReply, GroupCommand};
use ozone_proto::om::v1::{self as om, OmRequest, OmResponse, om_request::Op, om_response::Op as Reply};
use ozone_rpc::Credentials;
use ozone_rpc::session::{IncomingCall, Peer};
use parking_lot::{Condvar, Mutex, RwLock};
use prost::Message;
use tokio::runtime::{Handle, Runtime};
use tokio_util::sync::CancellationToken;

use super::Om;
use super::service_test::{block, gateway};
use super::test_support::FakeScm;
use crate::config::Config;
use crate::core::Core;
use crate::core::command::{Command, CommandRequest};
use crate::log::{Call, GroupState, Log};

const CHANGES_PER_ROUND: u32 = 40;
const KEYS: [&str; 2] = ["a/k", "b/k"];
const SNAPSHOTS: [&str; 2] = ["s1", "s2"];
const PART_BYTES: u64 = 5 << 20;

thread_local! {
    static IS_READER: Cell<bool> = const { Cell::new(false) };
}

/// Decides when readers pause.
struct Pauses {
    rng: SeededRng,
    changed: Condvar,
    lock: Mutex<()>,
    /// Makes [`Store::snapshot`] return the changing rows, which the check must notice.
    lacks_snapshots: bool,
}

impl Pauses {
    /// Sometimes waits for the next change. The timeout covers the end of a round.
    fn before_read(&self) {
        if self.rng.below(6) == 0 {
            self.changed.wait_for(&mut self.lock.lock(), Duration::from_millis(100));
        }
    }
}

/// A store or a snapshot whose reads pause.
struct Pausing<R> {
    rows: R,
    pauses: Arc<Pauses>,
}

impl<R: std::ops::Deref<Target: Read> + Send + Sync> Read for Pausing<R> {
    fn get(&self, table: Table, key: &[u8]) -> ozone_kvstore::Result<Option<Bytes>> {
        self.pauses.before_read();
        self.rows.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> ozone_kvstore::Result<Rows<'_>> {
        self.pauses.before_read();
        self.rows.scan(table, start, end, direction)
    }
}

impl Store for Pausing<Arc<dyn Store>> {
    fn write(&self, batch: &Batch) -> ozone_kvstore::Result<()> {
        self.rows.write(batch)
    }
    fn flush(&self) -> ozone_kvstore::Result<()> {
        self.rows.flush()
    }
    fn snapshot(&self) -> Box<dyn Read + '_> {
        let pauses = self.pauses.clone();
        match pauses.lacks_snapshots {
            true => Box::new(Pausing { rows: self.rows.clone(), pauses }),
            false => Box::new(Pausing { rows: self.rows.snapshot(), pauses }),
        }
    }
    fn checkpoint(&self, path: &Path) -> ozone_kvstore::Result<()> {
        self.rows.checkpoint(path)
    }
    fn unflushed_bytes(&self) -> u64 {
        self.rows.unflushed_bytes()
    }
}

/// The Raft group, whose views pause if a reader takes them.
struct PausingLog {
    group: Group<Core>,
    pauses: Arc<Pauses>,
}

impl Log for PausingLog {
    async fn propose(&self, call: Call, change: CommandRequest) -> Result<Bytes, Error> {
        Log::propose(&self.group, call, change).await
    }
    async fn propose_internal(&self, command: Command) -> Result<Bytes, Error> {
        Log::propose_internal(&self.group, command).await
    }
    async fn read_barrier(&self) -> Result<(), Error> {
        self.group.read_barrier().await
    }
    fn view(&self) -> View {
        match IS_READER.get() {
            true => View::new(Arc::new(Pausing { rows: self.store(), pauses: self.pauses.clone() })),
            false => self.group.view(),
        }
    }
    fn store(&self) -> Arc<dyn Store> {
        self.group.store()
    }
    fn report_corruption(&self, detail: &str) {
        assert!(self.pauses.lacks_snapshots, "a read found inconsistent rows: {detail}");
    }
    fn state(&self) -> GroupState {
        self.group.state()
    }
    async fn administer(&self, command: GroupCommand) -> Result<GroupReply, Error> {
        Log::administer(&self.group, command).await
    }
}

type Answer = Result<Reply, ErrorCode>;

/// A session of one thread.
struct Client<'a> {
    om: &'a Om<PausingLog>,
    runtime: &'a Handle,
    peer: Arc<Peer>,
    user: &'static str,
    sequence: Cell<u64>,
}

impl<'a> Client<'a> {
    fn new(om: &'a Om<PausingLog>, runtime: &'a Handle, user: &'static str) -> Self {
        let client = ClientId::fresh(om.shared.env.clock.now_ms(), &*om.shared.env.rng);
        Self { om, runtime, peer: Arc::new(Peer { client, ..gateway() }), user, sequence: Cell::new(0) }
    }

    /// Returns the answer without its tokens, which depend on the time.
    fn call(&self, op: Op) -> Answer {
        self.sequence.set(self.sequence.get() + 1);
        let call = IncomingCall {
            peer: self.peer.clone(),
            sequence: self.sequence.get(),
            lowest_unanswered: self.sequence.get(),
            deadline: tokio::time::Instant::now() + Duration::from_secs(600),
            request_id: "r".into(),
            user: self.user.into(),
            request: OmRequest { op: Some(op), ..Default::default() }.encode_to_vec().into(),
        };
        let reply = self.runtime.block_on(self.om.serve(call)).map_err(|error| error.code)?;
        let mut reply = OmResponse::decode(reply).unwrap().op.unwrap();
        if let Reply::KeyFound(found) = &mut reply {
            found.blocks.iter_mut().for_each(|located| (located.token, located.lease_token) = (None, None));
        }
        Ok(reply)
    }
}

/// Makes random changes to one bucket, and adds queries for the versions and uploads that they create.
struct Writer<'a> {
    client: Client<'a>,
    rng: &'a SeededRng,
    bucket: Option<om::BucketAddress>,
    grant: om::Grant,
    versions: Vec<(Bytes, String)>,
    /// The key, the ID and the number of parts of the current upload.
    upload: Option<(Bytes, String, u32)>,
    queries: Vec<Op>,
}

impl<'a> Writer<'a> {
    /// Creates the bucket of a round. The rounds alternate among a versioned, a plain and a filesystem bucket.
    fn new(client: Client<'a>, rng: &'a SeededRng, round: u32) -> Self {
        let bucket = Some(om::BucketAddress { volume: "s3v".into(), bucket: format!("bucket{round}") });
        let (address, is_tree) = (|| bucket.clone(), round % 3 == 2);
        let layout = if is_tree { "FILE_SYSTEM_OPTIMIZED" } else { "OBJECT_STORE" }.into();
        let inline = om::InlinePolicy::Always as i32;
        let create = om::CreateBucket { address: address(), create_volume: true, layout, inline, ..Default::default() };
        client.call(Op::CreateBucket(create)).unwrap();
        if round.is_multiple_of(3) {
            let versioning = Some(om::Versioning::Enabled as i32);
            client
                .call(Op::UpdateBucket(om::UpdateBucket { address: address(), versioning, ..Default::default() }))
                .unwrap();
        }
        let acquire =
            om::AcquireGrant { blocks: CHANGES_PER_ROUND, max_block_length: PART_BYTES, ..Default::default() };
        let Ok(Reply::Grant(grant)) = client.call(Op::AcquireGrant(acquire)) else { panic!("expected a grant") };
        let (limit, (from, to)) = (100, SNAPSHOTS.map(String::from).into());
        let mut queries = vec![
            Op::ListKeys(om::ListKeys { bucket: address(), limit, ..Default::default() }),
            Op::ListVersions(om::ListVersions { bucket: address(), limit, ..Default::default() }),
            Op::ListUploads(om::ListUploads { bucket: address(), limit, ..Default::default() }),
            Op::ListSnapshots(om::ListSnapshots { bucket: address(), limit, ..Default::default() }),
            Op::DiffSnapshots(om::DiffSnapshots { bucket: address(), from, to, limit, ..Default::default() }),
            Op::StatKeys(om::StatKeys { bucket: address(), keys: KEYS.map(Bytes::from).into() }),
            Op::InfoBucket(om::InfoBucket { address: address() }),
        ];
        for key in [KEYS[0], KEYS[1], ".snapshot/s1/a/k"].map(Bytes::from) {
            queries.extend(is_tree.then(|| Op::GetStatus(om::GetStatus { bucket: address(), path: key.clone() })));
            queries.push(Op::LookupKey(om::LookupKey {
                bucket: address(),
                key,
                want_data: true,
                ..Default::default()
            }));
        }
        Self { client, rng, bucket, grant, versions: Vec::new(), upload: None, queries }
    }

    fn pick<T: Copy>(&self, choices: [T; 2]) -> T {
        choices[self.rng.below(2) as usize]
    }

    /// Makes the round's change with the number `step`. Returns its name if it succeeded.
    fn change(&mut self, step: u32) -> Option<&'static str> {
        let (bucket, key) = (self.bucket.clone(), Bytes::from(self.pick(KEYS)));
        let (name, op) = match self.rng.below(15) {
            0..=2 => {
                let (inline, is_inline) = (Bytes::from(step.to_string()), true);
                let (key, length) = (key.clone(), inline.len() as u64);
                ("put", Op::CommitKey(om::CommitKey { bucket, key, length, inline, is_inline, ..Default::default() }))
            }
            3 => ("delete", Op::DeleteKey(om::DeleteKey { bucket, key: key.clone(), ..Default::default() })),
            4 | 5 => {
                let (key, version) = self.versions.pop()?;
                ("delete version", Op::DeleteKey(om::DeleteKey { bucket, key, version, ..Default::default() }))
            }
            6 | 7 => {
                let (name, mut paths) = self.pick([("rename key", KEYS), ("rename directory", ["a", "b"])]);
                paths.rotate_left(self.rng.below(2) as usize);
                let [from, to] = paths.map(Bytes::from);
                (name, Op::RenameKey(om::RenameKey { bucket, from, to, replace: true, ..Default::default() }))
            }
            8 | 9 => match self.pick(SNAPSHOTS).to_owned() {
                name if self.rng.below(3) == 0 => {
                    ("delete snapshot", Op::DeleteSnapshot(om::DeleteSnapshot { bucket, name }))
                }
                name => ("create snapshot", Op::CreateSnapshot(om::CreateSnapshot { bucket, name })),
            },
            10 => {
                let reclaim = match self.rng.below(2) {
                    0 => Command::ReclaimParts { limit: 64 },
                    _ => Command::ReclaimSnapshot { limit: 64 },
                };
                self.client.runtime.block_on(self.client.om.shared.log.propose_internal(reclaim)).unwrap();
                return Some("reclaim");
            }
            _ => return Some(self.advance_upload(step, key)),
        };
        let version = match self.client.call(op).ok()? {
            Reply::KeyCommitted(committed) => committed.version,
            Reply::KeyDeleted(deleted) if name == "delete" => deleted.version,
            _ => String::new(),
        };
        if !version.is_empty() {
            self.versions.push((key.clone(), version.clone()));
            let lookup =
                om::LookupKey { bucket: self.bucket.clone(), key, version, want_data: true, ..Default::default() };
            self.queries.push(Op::LookupKey(lookup));
        }
        Some(name)
    }

    /// Begins an upload, adds one of its two parts, or completes it.
    fn advance_upload(&mut self, step: u32, key: Bytes) -> &'static str {
        let (bucket, md5) = (self.bucket.clone(), Bytes::from_static(&[1; 16]));
        let Some((key, upload, parts)) = self.upload.take() else {
            let initiate = om::InitiateUpload { bucket: bucket.clone(), key: key.clone(), ..Default::default() };
            let Ok(Reply::UploadInitiated(initiated)) = self.client.call(Op::InitiateUpload(initiate)) else {
                panic!("expected an upload")
            };
            self.upload = Some((key.clone(), initiated.upload.clone(), 0));
            self.queries.push(Op::ListParts(om::ListParts {
                bucket,
                key,
                upload: initiated.upload,
                after_part: 0,
                limit: 9,
            }));
            return "initiate";
        };
        if parts < 2 {
            self.upload = Some((key.clone(), upload.clone(), parts + 1));
            let (blocks, grants) = (vec![block(&self.grant.ranges[0], step, PART_BYTES)], vec![self.grant.id]);
            let (part, length) = (parts + 1, PART_BYTES);
            let commit =
                om::CommitPart { bucket, key, upload, part, length, md5, blocks, grants, ..Default::default() };
            self.client.call(Op::CommitPart(commit)).unwrap();
            return "add part";
        }
        let parts = [1, 2].map(|part| om::CompletedPart { part, md5: md5.clone(), checksum: None }).into();
        let complete = om::CompleteUpload { bucket, key, upload, parts, ..Default::default() };
        self.client.call(Op::CompleteUpload(complete)).unwrap();
        "complete"
    }
}

/// A reader's call.
struct Observation {
    query: usize,
    answer: Answer,
    /// The newest state that had been acknowledged before the call, and the newest that had been requested at its end.
    states: (usize, usize),
    /// The positions of the call's start and end among those of all calls.
    ticks: (usize, usize),
}

/// The progress of a round's writer. State 0 is the empty bucket, and each change leads to the next state.
#[derive(Default)]
struct Progress {
    /// The queries for the acknowledged state, which all later states have too.
    queries: RwLock<Vec<Op>>,
    acknowledged: AtomicUsize,
    requested: AtomicUsize,
    ticks: AtomicUsize,
    has_ended: AtomicBool,
}

/// Stops the readers, also if the writer panics.
struct EndOnDrop<'a>(&'a Progress);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, SeqCst);
    }
}

fn read_until_end(client: &Client<'_>, progress: &Progress, rng: &SeededRng) -> Vec<Observation> {
    IS_READER.set(true);
    let mut observations = Vec::new();
    while !progress.has_ended.load(SeqCst) {
        let queries = progress.queries.read();
        let query = rng.below(queries.len() as u64) as usize;
        let op = queries[query].clone();
        drop(queries);
        let (started, oldest) = (progress.ticks.fetch_add(1, SeqCst), progress.acknowledged.load(SeqCst));
        let answer = client.call(op);
        let (states, ticks) =
            ((oldest, progress.requested.load(SeqCst)), (started, progress.ticks.fetch_add(1, SeqCst)));
        observations.push(Observation { query, answer, states, ticks });
    }
    observations
}

/// Assigns each call the oldest state that explains it, which leaves the most choice to later calls.
fn check(queries: &[Op], states: &[Vec<Answer>], mut observations: Vec<Observation>) -> Result<(), String> {
    observations.sort_by_key(|observation| observation.ticks.0);
    let (mut unfinished, mut floor) = (Vec::<(usize, usize)>::new(), 0);
    for Observation { query, answer, states: (oldest, newest), ticks: (started, ended) } in observations {
        floor =
            unfinished.extract_if(.., |(ended, _)| *ended < started).fold(floor, |floor, (_, state)| floor.max(state));
        let candidates = oldest.max(floor)..=newest;
        let Some(state) = candidates.clone().find(|state| states[*state][query] == answer) else {
            let expected = Vec::from_iter(candidates.map(|state| &states[state][query]));
            return Err(format!("{:?} returned {answer:?}, but the possible answers are {expected:?}", queries[query]));
        };
        unfinished.push((ended, state));
    }
    Ok(())
}

fn run_round(mut writer: Writer<'_>, succeeded: &mut BTreeSet<&'static str>) -> Result<(), String> {
    let Client { om, runtime, .. } = writer.client;
    let answers = |writer: &Writer<'_>| Vec::from_iter(writer.queries.iter().map(|op| writer.client.call(op.clone())));
    let progress = &Progress { queries: RwLock::new(writer.queries.clone()), ..Progress::default() };
    let mut states = vec![answers(&writer)];
    let observations = std::thread::scope(|threads| {
        let end = EndOnDrop(progress);
        let readers = [["root", "alice"]; 6].concat().into_iter().map(|user| {
            let rng = SeededRng::new(writer.rng.next_u64());
            threads.spawn(move || read_until_end(&Client::new(om, runtime, user), progress, &rng))
        });
        let readers = Vec::from_iter(readers);
        for step in 0..CHANGES_PER_ROUND {
            progress.requested.fetch_add(1, SeqCst);
            succeeded.extend(writer.change(step));
            progress.acknowledged.fetch_add(1, SeqCst);
            om.shared.log.pauses.changed.notify_all();
            progress.queries.write().clone_from(&writer.queries);
            states.push(answers(&writer));
        }
        drop(end);
        readers.into_iter().flat_map(|reader| reader.join().unwrap()).collect()
    });
    check(&writer.queries, &states, observations)
}

/// Runs rounds until one has a wrong answer. Otherwise returns the names of the changes that succeeded.
fn run(rounds: u32, lacks_snapshots: bool) -> Result<BTreeSet<&'static str>, String> {
    let (dir, runtime, stop) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap(), CancellationToken::new());
    let config = Config { data: dir.path().into(), acl_enabled: Some(true), ..Config::default() };
    let secret = Credentials::from(ClusterSecret::new(ClusterId::from_bytes([1; 16]), [2; 32]));
    let (_context, env) = (runtime.enter(), Env::system());
    let open = crate::server::open_member(&config, String::new(), &secret, &env, Default::default(), stop.clone());
    let member = runtime.block_on(open).unwrap();
    let pauses = Pauses { rng: SeededRng::new(2), changed: Condvar::new(), lock: Mutex::new(()), lacks_snapshots };
    let log = PausingLog { group: member.group.clone(), pauses: Arc::new(pauses) };
    let om = Om::new(
        super::Shared::new(log, config, secret.cluster, env, Arc::new(FakeScm::new(1 << 20))),
        secret.keys().clone(),
        None,
    );
    let (rng, mut succeeded) = (SeededRng::new(1), BTreeSet::new());
    let result = (0..rounds).try_for_each(|round| {
        run_round(Writer::new(Client::new(&om, runtime.handle(), "alice"), &rng, round), &mut succeeded)
    });
    stop.cancel();
    drop(om);
    runtime.block_on(member.close()).unwrap();
    result.map(|()| succeeded)
}

#[test]
fn concurrent_reads_are_linearizable() {
    let succeeded = run(6, false).unwrap_or_else(|violation| panic!("{violation}"));
    let all = [
        "add part",
        "complete",
        "create snapshot",
        "delete",
        "delete snapshot",
        "delete version",
        "initiate",
        "put",
        "reclaim",
        "rename directory",
        "rename key",
    ];
    assert_eq!(succeeded, all.into());
}

#[test]
fn the_check_notices_reads_without_a_snapshot() {
    assert!(run(60, true).is_err());
}
