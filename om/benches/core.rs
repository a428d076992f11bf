//! Benchmarks the OM's core: the time per commit, lookup and listed key, and the bytes on disk per small file.
//!
//! Run it with `cargo bench -p ozone-om`. The optional argument is the number of keys. With the further argument
//! `diff`, it measures only a snapshot diff of that many changes.

#![allow(missing_docs, reason = "a benchmark has no public API")]

use std::sync::Arc;
use std::time::Instant;

use ozone_common::acl::Right;
use ozone_common::id::{ClientId, ContainerId, GrantId};
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_common::replication::Replication;
use ozone_consensus::executor::Stamp;
use ozone_consensus::overlay::{Overlay, View};
use ozone_kvstore::rocks::{RocksOptions, RocksStore};
use ozone_kvstore::{Batch, Store};
use ozone_om::core::command::{
    AclChange, AclTarget, AcquireGrant, Address, BucketChange, Caller, Command, CommandRequest, CommitKey, Conditions,
    CreateBucket, Data, InlinePolicy, Intent, Layout, ObjectMetadata, Quota, Rename, RequiredAccess,
};
use ozone_om::core::{DirectoryCache, NamespaceView, Settings, diff_snapshots, execute, list_keys, lookup};
use ozone_om::tables::grant::GrantRange;
use ozone_om::tables::{LAYOUT, TABLES};
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1::DiffSnapshots;

const COMMANDS_PER_BATCH: usize = 32;

struct Fixture {
    store: Arc<RocksStore>,
    overlay: Overlay,
    unapplied: Vec<(u64, Batch)>,
    sequence: u64,
    directories: DirectoryCache,
}

impl Fixture {
    fn run(&mut self, command: impl Into<CommandRequest>) {
        self.sequence += 1;
        let stamp = Stamp {
            now_ms: 1_790_000_000_000 + self.sequence,
            previous_ms: 0,
            term: 1,
            sequence: self.sequence,
            layout: LAYOUT,
        };
        let view = View::new(&*self.store, &self.overlay);
        let settings = Settings {
            read_token_ttl_ms: 60_000,
            inline_max: 4096,
            acl_enabled: true,
            public_without_acl: false,
            lease_soft_limit_ms: 60_000,
            limits: &ozone_om::core::Limits::PRODUCTION,
        };
        let effects = execute(&settings, &NamespaceView::cached(&view, &self.directories), stamp, command)
            .expect("failed to read the store");
        effects.reply.expect("the command was rejected");
        self.overlay.add(self.sequence, &effects.rows);
        self.unapplied.push((self.sequence, effects.rows));
    }

    fn apply(&mut self) {
        let mut combined = Batch::new();
        for (_, batch) in &self.unapplied {
            combined.extend(batch.clone());
        }
        self.store.write(&combined).expect("failed to write to the store");
        for (sequence, batch) in self.unapplied.drain(..) {
            self.overlay.remove_applied(sequence, &batch);
        }
    }
}

fn key_name(index: usize) -> KeyName {
    KeyName::new(format!("data/set-{:04}/part-{:08}-{:016x}", index / 1000, index, index * 0x9e37_79b9))
        .expect("invalid key name")
}

fn main() {
    let count: usize = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(100_000);
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let store =
        Arc::new(RocksStore::open(dir.path(), TABLES, &RocksOptions::default()).expect("failed to open the store"));
    let mut fixture = Fixture {
        store,
        overlay: Overlay::default(),
        unapplied: Vec::new(),
        sequence: 0,
        directories: DirectoryCache::default(),
    };
    if std::env::args().any(|arg| arg == "diff") {
        return bench_diff(&mut fixture, count);
    }
    let address = create_bucket(&mut fixture, "bench", Layout::ObjectStore);
    let holder = ClientId::from_bytes([1; 16]);
    let (mut execute_secs, mut apply_secs) = (0.0, 0.0);
    let mut grant = (GrantId(0), 0u64);
    for index in 0..count {
        if index % 1024 == 0 {
            let container = 1 + index as u64 / 1024;
            let ranges = vec![GrantRange { container, first_local: 0, count: 1024, epoch: 1, epoch_increase: 0 }];
            fixture.run(Command::AcquireGrant(AcquireGrant {
                holder,
                replication: Replication::THREE,
                max_block_length: 1 << 20,
                ranges,
                ttl_ms: 600_000,
                min_replicas: 2,
                allowance: u64::MAX,
            }));
            grant = (GrantId(fixture.sequence), container);
        }
        let block = ContainerId::new(grant.1).and_then(|c| c.block((index % 1024) as u32)).expect("invalid block ID");
        let started = Instant::now();
        let block = Block { id: block.get(), epoch: 1, length: 4096, crc32c: index as u32 ^ 0x5555_aaaa };
        let mut key = commit_command(holder, &address, key_name(index), vec![block], vec![grant.0]);
        let etag_md5 = (index as u128 * 0x9e37_79b9_7f4a_7c15).to_le_bytes().to_vec().into();
        key.intent = Intent::put("root", ObjectMetadata { etag_md5, content_type: 2, ..ObjectMetadata::default() });
        fixture.run(Command::CommitKey(key));
        execute_secs += started.elapsed().as_secs_f64();
        if index % COMMANDS_PER_BATCH == COMMANDS_PER_BATCH - 1 {
            let started = Instant::now();
            fixture.apply();
            apply_secs += started.elapsed().as_secs_f64();
        }
    }
    fixture.apply();
    println!(
        "commit: execute {:.2} us, apply {:.2} us",
        execute_secs * 1e6 / count as f64,
        apply_secs * 1e6 / count as f64
    );
    fixture.store.flush().expect("failed to flush the store");
    for (table, _) in TABLES {
        fixture.store.compact(*table, None, None).expect("failed to compact the store");
    }
    let size: u64 = std::fs::read_dir(dir.path())
        .expect("failed to list the store's directory")
        .filter_map(|entry| entry.ok())
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "sst" || extension == "blob"))
        .map(|entry| entry.metadata().map_or(0, |meta| meta.len()))
        .sum();
    println!("disk: {:.1} bytes per key of {} characters", size as f64 / count as f64, key_name(0).as_bytes().len());

    let started = Instant::now();
    let lookups = count.min(100_000);
    for index in 0..lookups {
        lookup(&NamespaceView::uncached(&*fixture.store), &address, &key_name(index.wrapping_mul(7919) % count))
            .expect("failed to look up a key");
    }
    println!("lookup: {:.2} us", started.elapsed().as_secs_f64() * 1e6 / lookups as f64);
    let started = Instant::now();
    let (mut after, mut listed) = (bytes::Bytes::new(), 0);
    loop {
        let page = list_keys(&NamespaceView::uncached(&*fixture.store), &address, after).expect("failed to list keys");
        listed += page.keys.len();
        after = page.last;
        if !page.truncated {
            break;
        }
    }
    assert_eq!(listed, count);
    println!("list: {:.2} us per key", started.elapsed().as_secs_f64() * 1e6 / count as f64);
    bench_path_lookups(&mut fixture);
    bench_acls_and_quotas(&mut fixture);
}

/// Measures a snapshot diff in which a quarter of the changes each are deletes, overwrites, renames and new keys.
fn bench_diff(fixture: &mut Fixture, count: usize) {
    let address = create_bucket(fixture, "diff", Layout::ObjectStore);
    let put =
        |key| Command::CommitKey(commit_command(ClientId::from_bytes([1; 16]), &address, key, Vec::new(), Vec::new()));
    let snapshot = |name: &str| {
        let caller = Caller { admin: true, ..Caller::default() };
        Command::CreateSnapshot { address: address.clone(), caller, name: name.into() }
    };
    let change = |index: usize| {
        let (address, key) = (address.clone(), key_name(index));
        match index % 4 {
            0 => Command::DeleteKeys { address, keys: vec![Ok((key, None))], bypass: false },
            1 => Command::Rename(Rename::unconditional(address, key, key_name(count + index), false)),
            _ => put(key),
        }
    };
    let old_keys = (0..count).filter(|index| index % 4 != 3).map(|index| put(key_name(index)));
    // The step is a prime, so the keys change in a scattered order.
    let changes = (0..count).map(|index| change(index * 15_485_863 % count));
    for command in old_keys.chain([snapshot("before")]).chain(changes).chain([snapshot("after")]) {
        fixture.run(command);
        if fixture.unapplied.len() == COMMANDS_PER_BATCH {
            fixture.apply();
        }
    }
    fixture.apply();
    fixture.store.flush().expect("failed to flush the store");
    let (from, to, cursor) = ("before".into(), "after".into(), Some(String::new()));
    let mut request = DiffSnapshots { from, to, cursor, ..DiffSnapshots::default() };
    let (started, mut listed) = (Instant::now(), 0);
    while request.cursor.is_some() {
        let page =
            diff_snapshots(&NamespaceView::uncached(&*fixture.store), &address, &request).expect("failed to diff");
        listed += page.entries.len();
        request.cursor = page.next.filter(|_| page.truncated);
    }
    assert_eq!(listed, count);
    println!("diff: {:.2} s on one thread for {count} changes", started.elapsed().as_secs_f64());
}

/// Measures the overhead of ACL and quota checks on the creation of a key.
fn bench_acls_and_quotas(fixture: &mut Fixture) {
    const FILES: usize = 100_000;
    let (unchecked, checked) =
        (create_bucket(fixture, "free", Layout::ObjectStore), create_bucket(fixture, "guarded", Layout::ObjectStore));
    let alice = Caller { user: "alice".into(), groups: vec!["dev".into()], ..Caller::default() };
    let entries =
        ["user:bob:r", "group:ops:rl", "group:dev:rwlc"].map(|entry| entry.parse().expect("invalid ACL entry"));
    for object in [AclTarget::Volume(checked.volume.clone()), AclTarget::Bucket(checked.clone())] {
        fixture.run(Command::ChangeAcl { object, change: AclChange::Add(entries.to_vec()) });
    }
    let change = BucketChange { quota_bytes: Some(1 << 50), quota_names: Some(1 << 40), ..BucketChange::default() };
    let caller = Caller { admin: true, ..Caller::default() };
    fixture.run(Command::UpdateBucket { address: checked.clone(), caller, change });
    let mut elapsed_secs = [0.0; 2];
    for index in 0..2 * FILES {
        let address = [&unchecked, &checked][index % 2];
        let command = Command::CommitKey(commit_command(
            ClientId::from_bytes([1; 16]),
            address,
            key_name(index),
            Vec::new(),
            Vec::new(),
        ));
        let change = match index % 2 {
            0 => CommandRequest::from(command),
            _ => {
                let need = RequiredAccess::new(AclTarget::Key(checked.clone(), key_name(index), None), Right::Create);
                CommandRequest { caller: alice.clone(), acl_checks: vec![need], command }
            }
        };
        let started = Instant::now();
        fixture.run(change);
        elapsed_secs[index % 2] += started.elapsed().as_secs_f64();
        if index % COMMANDS_PER_BATCH == COMMANDS_PER_BATCH - 1 {
            fixture.apply();
        }
    }
    let [unchecked_us, checked_us] = elapsed_secs.map(|spent| spent * 1e6 / FILES as f64);
    println!("create: {unchecked_us:.2} us, with ACL and quota checks {checked_us:.2} us");
}

/// Measures lookups of files in the bucket's root directory and at a depth of ten.
fn bench_path_lookups(fixture: &mut Fixture) {
    const FILES: usize = 100_000;
    let address = create_bucket(fixture, "paths", Layout::FileSystemOptimized);
    let path = |depth: usize, index: usize| {
        let parents: String =
            (1..depth).map(|level| format!("directory-{level}-{}/", index / 1000 % (1 + level))).collect();
        KeyName::new(format!("{parents}file-{depth}-{index:08}")).expect("invalid key name")
    };
    for depth in [1, 10] {
        for index in 0..FILES {
            let file =
                commit_command(ClientId::from_bytes([1; 16]), &address, path(depth, index), Vec::new(), Vec::new());
            fixture.run(Command::CommitKey(file));
            if index % COMMANDS_PER_BATCH == COMMANDS_PER_BATCH - 1 {
                fixture.apply();
            }
        }
        fixture.apply();
    }
    let cache = DirectoryCache::default();
    let view = NamespaceView::cached(&*fixture.store, &cache);
    for depth in [1, 10, 1, 10] {
        let started = Instant::now();
        for index in 0..FILES {
            lookup(&view, &address, &path(depth, index.wrapping_mul(7919) % FILES)).expect("failed to look up a file");
        }
        println!("lookup at depth {depth}: {:.2} us", started.elapsed().as_secs_f64() * 1e6 / FILES as f64);
    }
}

fn create_bucket(fixture: &mut Fixture, name: &str, layout: Layout) -> Address {
    let address = Address {
        volume: VolumeName::new("s3v").expect("invalid volume name"),
        bucket: BucketName::new(name).expect("invalid bucket name"),
    };
    fixture.run(Command::CreateBucket(CreateBucket {
        address: address.clone(),
        owner: "root".into(),
        replication: Replication::THREE,
        memory_durability: false,
        inline: InlinePolicy::Never,
        layout,
        source: None,
        quota: Quota::default(),
        lock: None,
        create_volume: true,
        members: 1,
        settings: Vec::new(),
        tags: Vec::new(),
        root_mode: None,
    }));
    address
}

fn commit_command(
    holder: ClientId,
    address: &Address,
    key: KeyName,
    blocks: Vec<Block>,
    grants: Vec<GrantId>,
) -> CommitKey {
    CommitKey {
        holder,
        address: address.clone(),
        bucket: None,
        key,
        length: blocks.iter().map(|block| block.length).sum(),
        data: Data::Blocks { shared: None, blocks, grants },
        intent: Intent::put("root", ObjectMetadata { content_type: 2, ..ObjectMetadata::default() }),
        conditions: Conditions::default(),
        members: 1,
    }
}
