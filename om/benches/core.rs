//! Benchmarks the OM's core: the time per commit, lookup and listed key, and the bytes on disk per small file.
//!
//! Run it with `cargo bench -p ozone-om`. The optional argument is the number of keys.

#![allow(missing_docs, reason = "a benchmark has no public API")]

use std::sync::Arc;
use std::time::Instant;

use ozone_common::acl::Right;
use ozone_common::id::{ClientId, ContainerId, GrantId};
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_common::replication::Replication;
use ozone_consensus::executor::Stamp;
use ozone_consensus::group::FIRST_LAYOUT;
use ozone_consensus::overlay::{Overlay, View};
use ozone_kvstore::rocks::{RocksOptions, RocksStore};
use ozone_kvstore::{Batch, Store};
use ozone_om::core::command::{
    AclChange, AcquireGrant, Address, BucketChange, Caller, Change, Command, CommitKey, Conditions, CreateBucket, Data,
    Facts, InlinePolicy, Layout, Need, Object, Quota, What,
};
use ozone_om::core::{Directories, NamespaceView, Settings, execute, list_keys, lookup};
use ozone_om::tables::TABLES;
use ozone_om::tables::grant::GrantRange;
use ozone_proto::common::v1::Block;

const BATCH: usize = 32;

struct World {
    store: Arc<RocksStore>,
    overlay: Overlay,
    waiting: Vec<(u64, Batch)>,
    sequence: u64,
    directories: Directories,
}

impl World {
    fn run(&mut self, command: impl Into<Change>) {
        self.sequence += 1;
        let stamp =
            Stamp { now_ms: 1_790_000_000_000 + self.sequence, term: 1, sequence: self.sequence, layout: FIRST_LAYOUT };
        let view = View::new(&*self.store, &self.overlay);
        let settings =
            Settings { read_token_life_ms: 60_000, inline_max: 4096, acl_enabled: false, lease_soft_limit_ms: 60_000 };
        let effects = execute(&settings, &NamespaceView::cached(&view, &self.directories), stamp, command)
            .expect("failed to read the store");
        effects.reply.expect("the command was rejected");
        self.overlay.add(self.sequence, &effects.rows);
        self.waiting.push((self.sequence, effects.rows));
    }

    fn apply(&mut self) {
        let mut whole = Batch::new();
        for (_, batch) in &self.waiting {
            whole.extend(batch.clone());
        }
        self.store.write(&whole).expect("failed to write to the store");
        for (number, batch) in self.waiting.drain(..) {
            self.overlay.applied(number, &batch);
        }
    }
}

fn name(at: usize) -> KeyName {
    KeyName::new(format!("data/set-{:04}/part-{:08}-{:016x}", at / 1000, at, at * 0x9e37_79b9))
        .expect("invalid key name")
}

fn main() {
    let count: usize = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(100_000);
    let folder = tempfile::tempdir().expect("failed to create a temporary directory");
    let store =
        Arc::new(RocksStore::open(folder.path(), TABLES, &RocksOptions::default()).expect("failed to open the store"));
    let mut world = World {
        store,
        overlay: Overlay::default(),
        waiting: Vec::new(),
        sequence: 0,
        directories: Directories::default(),
    };
    let address = bucket(&mut world, "bench", Layout::ObjectStore);
    let holder = ClientId::from_bytes([1; 16]);
    let (mut spent, mut applying) = (0.0, 0.0);
    let mut grant = (GrantId(0), 0u64);
    for at in 0..count {
        if at % 1024 == 0 {
            let container = 1 + at as u64 / 1024;
            let ranges = vec![GrantRange { container, first_local: 0, count: 1024, epoch: 1, epoch_raised: 0 }];
            world.run(Command::AcquireGrant(AcquireGrant {
                holder,
                replication: Replication::THREE,
                max_block_length: 1 << 20,
                ranges,
                life_ms: 600_000,
                min_replicas: 2,
            }));
            grant = (GrantId(world.sequence), container);
        }
        let block = ContainerId::new(grant.1).and_then(|c| c.block((at % 1024) as u32)).expect("invalid block ID");
        let started = Instant::now();
        let block = Block { id: block.get(), epoch: 1, length: 4096, crc32c: at as u32 ^ 0x5555_aaaa };
        let mut key = commit(holder, &address, name(at), vec![block], vec![grant.0]);
        key.facts.etag_md5 = (at as u128 * 0x9e37_79b9_7f4a_7c15).to_le_bytes().to_vec().into();
        world.run(Command::CommitKey(key));
        spent += started.elapsed().as_secs_f64();
        if at % BATCH == BATCH - 1 {
            let started = Instant::now();
            world.apply();
            applying += started.elapsed().as_secs_f64();
        }
    }
    world.apply();
    println!("commit: execute {:.2} us, apply {:.2} us", spent * 1e6 / count as f64, applying * 1e6 / count as f64);
    world.store.flush().expect("failed to flush the store");
    for (table, _) in TABLES {
        world.store.compact(*table, None, None).expect("failed to compact the store");
    }
    let size: u64 = std::fs::read_dir(folder.path())
        .expect("failed to list the store's directory")
        .filter_map(|entry| entry.ok())
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "sst" || extension == "blob"))
        .map(|entry| entry.metadata().map_or(0, |meta| meta.len()))
        .sum();
    println!("disk: {:.1} bytes per key of {} characters", size as f64 / count as f64, name(0).as_bytes().len());

    let started = Instant::now();
    let lookups = count.min(100_000);
    for at in 0..lookups {
        lookup(&NamespaceView::uncached(&*world.store), &address, &name(at.wrapping_mul(7919) % count))
            .expect("failed to look up a key");
    }
    println!("lookup: {:.2} us", started.elapsed().as_secs_f64() * 1e6 / lookups as f64);
    let started = Instant::now();
    let (mut after, mut listed) = (bytes::Bytes::new(), 0);
    loop {
        let page = list_keys(&NamespaceView::uncached(&*world.store), &address, after).expect("failed to list keys");
        listed += page.keys.len();
        after = page.last;
        if !page.truncated {
            break;
        }
    }
    assert_eq!(listed, count);
    println!("list: {:.2} us per key", started.elapsed().as_secs_f64() * 1e6 / count as f64);
    paths(&mut world);
    rights(&mut world);
}

/// Measures the overhead of ACL and quota checks on the creation of a key.
fn rights(world: &mut World) {
    const FILES: usize = 100_000;
    let (free, guarded) = (bucket(world, "free", Layout::ObjectStore), bucket(world, "guarded", Layout::ObjectStore));
    let alice = Caller { user: "alice".into(), groups: vec!["dev".into()], ..Caller::default() };
    let entries =
        ["user:bob:r", "group:ops:rl", "group:dev:rwlc"].map(|entry| entry.parse().expect("invalid ACL entry"));
    for object in [Object::Volume(guarded.volume.clone()), Object::Bucket(guarded.clone())] {
        world.run(Command::ChangeAcl { object, change: AclChange::Add(entries.to_vec()) });
    }
    let change = BucketChange { quota_bytes: Some(1 << 50), quota_names: Some(1 << 40), ..BucketChange::default() };
    let by = Caller { admin: true, ..Caller::default() };
    world.run(Command::UpdateBucket { address: guarded.clone(), by, change });
    let mut spent = [0.0; 2];
    for at in 0..2 * FILES {
        let address = [&free, &guarded][at % 2];
        let command =
            Command::CommitKey(commit(ClientId::from_bytes([1; 16]), address, name(at), Vec::new(), Vec::new()));
        let change = match at % 2 {
            0 => Change::from(command),
            _ => {
                let need = Need { object: Object::Key(guarded.clone(), name(at), None), right: Right::Create };
                Change { by: alice.clone(), needs: vec![need], command }
            }
        };
        let started = Instant::now();
        world.run(change);
        spent[at % 2] += started.elapsed().as_secs_f64();
        if at % BATCH == BATCH - 1 {
            world.apply();
        }
    }
    let [free, guarded] = spent.map(|spent| spent * 1e6 / FILES as f64);
    println!("create: {free:.2} us, with ACL and quota checks {guarded:.2} us");
}

/// Measures lookups of files in the bucket's root directory and at a depth of ten.
fn paths(world: &mut World) {
    const FILES: usize = 100_000;
    let address = bucket(world, "paths", Layout::FileSystemOptimized);
    let path = |depth: usize, at: usize| {
        let above: String = (1..depth).map(|level| format!("directory-{level}-{}/", at / 1000 % (1 + level))).collect();
        KeyName::new(format!("{above}file-{depth}-{at:08}")).expect("invalid key name")
    };
    for depth in [1, 10] {
        for at in 0..FILES {
            let file = commit(ClientId::from_bytes([1; 16]), &address, path(depth, at), Vec::new(), Vec::new());
            world.run(Command::CommitKey(file));
            if at % BATCH == BATCH - 1 {
                world.apply();
            }
        }
        world.apply();
    }
    let known = Directories::default();
    let view = NamespaceView::cached(&*world.store, &known);
    for depth in [1, 10, 1, 10] {
        let started = Instant::now();
        for at in 0..FILES {
            lookup(&view, &address, &path(depth, at.wrapping_mul(7919) % FILES)).expect("failed to look up a file");
        }
        println!("lookup at depth {depth}: {:.2} us", started.elapsed().as_secs_f64() * 1e6 / FILES as f64);
    }
}

fn bucket(world: &mut World, name: &str, layout: Layout) -> Address {
    let address = Address {
        volume: VolumeName::new("s3v").expect("invalid volume name"),
        bucket: BucketName::new(name).expect("invalid bucket name"),
    };
    world.run(Command::CreateBucket(CreateBucket {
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
    }));
    address
}

fn commit(holder: ClientId, address: &Address, key: KeyName, blocks: Vec<Block>, grants: Vec<GrantId>) -> CommitKey {
    CommitKey {
        holder,
        owner: "root".into(),
        address: address.clone(),
        bucket: None,
        key,
        length: blocks.iter().map(|block| block.length).sum(),
        facts: Facts { content_type: 2, ..Facts::default() },
        data: Data::Blocks { blocks, grants },
        append: false,
        event: What::Put,
        conditions: Conditions::default(),
        members: 1,
    }
}
