//! A test fixture that executes commands in order on in-memory rows, as a leader does.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::env::{Rng, SeededRng};
use ozone_common::id::ClientId;
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_common::replication::Replication;
use ozone_consensus::executor::Stamp;
use ozone_consensus::overlay::{Overlay, View};
use ozone_kvstore::mem::MemStore;
use ozone_kvstore::{Batch, Read, Store};
use ozone_proto::om::v1::{DiffEntry, DiffSnapshots, OmResponse, om_response::Op};
use prost::Message;

use super::access::{self, Extent};
use super::command::*;
use super::queries::read;
use super::{CoreError, DirectoryCache, NamespaceView, Settings, execute_until};
use crate::core::command::{Intent, NewObject};
use crate::migrate;
use crate::tables::key::{self, KeyRow, MetaRow, Metadata};
use crate::tables::{LAYOUT, LAYOUT_FLOOR, TABLES};

pub(crate) const SETTINGS: Settings = Settings {
    read_token_ttl_ms: 60_000,
    inline_max: 4096,
    acl_enabled: false,
    public_without_acl: false,
    lease_soft_limit_ms: 60_000,
    limits: &super::Limits::SMALL,
};

/// Asserts that `effects` change the metadata of no entry without giving it a later revision.
fn check_revisions(view: &dyn Read, effects: &Batch) {
    // A rotation of keys wraps the data key again, which no user sees.
    let visible = |row: &KeyRow| Metadata {
        meta: row.metadata.meta.clone().and_then(|meta| MetaRow { encryption: None, ..meta }.unless_empty()),
        ..row.metadata.clone()
    };
    for op in &effects.ops {
        if let ozone_kvstore::Op::Put { table, key: name, value } = op
            && *table == key::TABLE
            && let Some(old) = crate::tables::get::<KeyRow>(view, key::TABLE, name).unwrap()
        {
            let new: KeyRow = crate::tables::decode(key::TABLE, value.clone()).unwrap();
            assert!(visible(&new) == visible(&old) || new.revision() > old.revision(), "{old:?} became {new:?}");
        }
    }
}

pub(super) type Outcome = Result<Op, ErrorCode>;

/// An in-memory namespace in which the most recent effects can still be in the overlay.
pub(super) struct CoreFixture {
    pub store: MemStore,
    pub overlay: Overlay,
    unapplied: Vec<(u64, Batch)>,
    pub sequence: u64,
    term: u64,
    /// The layout version whose rows the commands write. Below the floor, they are those of an earlier release.
    pub layout: u32,
    pub settings: Settings,
    directories: DirectoryCache,
    pub now_ms: u64,
    /// The time of the last command that changed rows.
    previous_ms: u64,
    /// The confirmed time, which limits expiry.
    pub expiry_ms: u64,
    pub rng: SeededRng,
}

impl CoreFixture {
    pub fn new(seed: u64) -> Self {
        Self {
            store: MemStore::new(Arc::new(MemDisk::new()), TABLES),
            overlay: Overlay::default(),
            unapplied: Vec::new(),
            sequence: 0,
            term: 1,
            layout: LAYOUT,
            settings: SETTINGS,
            directories: DirectoryCache::default(),
            now_ms: 1_000_000,
            previous_ms: 0,
            expiry_ms: u64::MAX,
            rng: SeededRng::new(seed),
        }
    }

    /// Returns an uncached view of the applied rows.
    pub fn view(&self) -> NamespaceView<'_> {
        NamespaceView::uncached(&self.store)
    }

    pub fn random_below(&self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }
    pub fn one_in(&self, n: u64) -> bool {
        self.rng.below(n) == 0
    }

    /// Executes a command and applies a random number of the unapplied effects.
    pub fn run(&mut self, command: impl Into<CommandRequest>) -> Outcome {
        let outcome = self.run_unapplied(command);
        let keep = self.random_below(4);
        self.apply(keep);
        outcome
    }

    /// Executes a command and leaves its effects in the overlay.
    pub fn run_unapplied(&mut self, command: impl Into<CommandRequest>) -> Outcome {
        self.sequence += 1;
        let stamp = self.stamp();
        let view = View::new(&self.store, &self.overlay);
        self.directories.begin_command(stamp);
        let mut effects = execute_until(
            self.expiry_ms,
            &self.settings,
            &NamespaceView::cached(&view, &self.directories),
            stamp,
            command.into(),
        )
        .unwrap();
        if effects.reply.is_err() {
            assert!(effects.rows.is_empty(), "a rejected command must not change any rows");
        }
        if !effects.rows.is_empty() {
            self.previous_ms = stamp.now_ms;
        }
        check_revisions(&view, &effects.rows);
        migrate::test_support::write_as(self.layout, &mut effects.rows);
        self.overlay.add(self.sequence, &effects.rows);
        self.unapplied.push((self.sequence, effects.rows));
        match effects.reply {
            Ok(bytes) => Ok(OmResponse::decode(bytes).unwrap().op.unwrap()),
            Err(error) => Err(error.code),
        }
    }

    /// Returns the stamp of the current command. Its effects must pass through [`migrate::test_support::write_as`].
    pub fn stamp(&self) -> Stamp {
        Stamp {
            now_ms: self.now_ms,
            previous_ms: self.previous_ms,
            term: self.term,
            sequence: self.sequence,
            layout: self.layout.max(LAYOUT_FLOOR),
        }
    }

    /// Continues with this build's layout version, and runs the migration to its end.
    pub fn upgrade(&mut self) {
        self.layout = LAYOUT;
        self.apply(0);
        for step in migrate::pending(&self.store, true).unwrap() {
            while step.is_pending(&self.store).unwrap() {
                self.run_unapplied(Command::Migrate(step)).unwrap();
                self.apply(0);
            }
        }
    }

    /// Returns the effects of the latest command, which must still be unapplied.
    pub fn last_effects(&self) -> &Batch {
        &self.unapplied.last().unwrap().1
    }

    /// Returns the sequence number of the last applied command, which no failover can lose.
    fn last_applied(&self) -> u64 {
        self.unapplied.first().map_or(self.sequence, |(number, _)| number - 1)
    }

    /// Simulates a failover that loses all commands after `last`. The next leader reuses their sequence numbers.
    ///
    /// With `same_term`, the same leader continues in its term, as it does after a failed leadership transfer.
    pub fn fail_over(&mut self, last: u64, same_term: bool) {
        self.unapplied.retain(|(number, _)| *number <= last);
        self.overlay = Overlay::default();
        self.unapplied.iter().for_each(|(number, rows)| self.overlay.add(*number, rows));
        self.sequence = last;
        self.term += u64::from(!same_term);
    }

    /// Applies all unapplied effects except those of the last `keep` commands.
    pub fn apply(&mut self, keep: usize) {
        let count = self.unapplied.len().saturating_sub(keep);
        for (number, batch) in self.unapplied.drain(..count) {
            self.store.write(&batch).unwrap();
            self.overlay.remove_applied(number, &batch);
        }
    }
}

/// Checks `required` with native ACLs enabled.
pub(super) fn check_access(
    view: &NamespaceView<'_>,
    caller: &Caller,
    required: &RequiredAccess,
) -> Result<(), CoreError> {
    access::check(view, &Settings { acl_enabled: true, ..SETTINGS }, caller, required, Extent::Whole).map(drop)
}

/// Reads all pages of a snapshot diff by its cursor, and returns the entries in the order of a diff without one.
pub(super) fn diff_by_cursor(
    view: &NamespaceView<'_>,
    address: &Address,
    mut request: DiffSnapshots,
) -> Vec<DiffEntry> {
    let mut entries = Vec::new();
    request.cursor = Some(String::new());
    while request.cursor.is_some() {
        let page = super::diff_snapshots(view, address, &request).unwrap();
        assert!(request.limit == 0 || page.entries.len() <= request.limit as usize);
        entries.extend(page.entries);
        request.cursor = page.next.filter(|_| page.truncated);
    }
    entries.sort_by(|a, b| (a.kind, &a.path).cmp(&(b.kind, &b.path)));
    entries
}

/// Returns a command that creates a directory and its ancestors.
pub(super) fn directory(address: Address, path: &[u8]) -> Command {
    Command::CreateDirectory { address, path: name(path), attributes: None, require_parent: false }
}

/// Returns the seeds that a randomized test runs. Setting `OZONE_SEEDS=50` multiplies their number by 50.
pub(crate) fn seeds(default_count: u64) -> std::ops::Range<u64> {
    let factor = std::env::var("OZONE_SEEDS").ok().and_then(|factor| factor.parse().ok()).unwrap_or(1);
    0..default_count * factor
}

/// Copies of a test's model after each recent command, so that the model can be rolled back on a failover.
pub(super) struct ModelHistory<M>(Vec<(u64, M)>);

impl<M: Clone> ModelHistory<M> {
    pub fn new() -> Self {
        Self(Vec::new())
    }

    /// Records the model, and occasionally simulates a failover. After a failover, returns the model that matches the
    /// new leader's state.
    pub fn record_and_maybe_fail_over(&mut self, fixture: &mut CoreFixture, model: &M) -> Option<M> {
        self.0.push((fixture.sequence, model.clone()));
        let last_applied = fixture.last_applied();
        self.0.retain(|(number, _)| *number >= last_applied);
        if !fixture.one_in(10) {
            return None;
        }
        let (last, model) = self.0[fixture.random_below(self.0.len())].clone();
        self.0.retain(|(number, _)| *number <= last);
        fixture.fail_over(last, fixture.one_in(2));
        Some(model)
    }
}

pub(super) fn client(index: usize) -> ClientId {
    ClientId::from_bytes([index as u8 + 1; 16])
}

pub(crate) fn address(names: &(String, String)) -> Address {
    Address { volume: VolumeName::new(&*names.0).unwrap(), bucket: BucketName::new(&*names.1).unwrap() }
}

/// Returns the arguments to create a bucket that allows inline values, and its volume if needed.
pub(crate) fn bucket(address: Address, owner: &str, layout: Layout) -> CreateBucket {
    CreateBucket {
        address,
        owner: owner.to_owned(),
        replication: Replication::THREE,
        memory_durability: false,
        inline: InlinePolicy::Always,
        layout,
        source: None,
        quota: Quota::default(),
        lock: None,
        create_volume: true,
        members: 1,
        settings: Vec::new(),
        tags: Vec::new(),
        root_mode: None,
    }
}

/// Returns the arguments to commit `bytes` as an inline value.
pub(super) fn put(address: Address, key: &[u8], owner: &str, bytes: impl Into<Bytes>) -> CommitKey {
    let bytes = bytes.into();
    CommitKey {
        holder: client(0),
        address,
        bucket: None,
        key: name(key),
        length: bytes.len() as u64,
        data: Data::Inline(bytes),
        intent: Intent::put(owner, ObjectMetadata::default()),
        conditions: Conditions::default(),
        members: 1,
    }
}

impl CommitKey {
    /// Returns the new object of a [`put`].
    pub(super) fn object(&mut self) -> &mut NewObject {
        let Intent::Put(object, _) = &mut self.intent else { panic!("not a PUT") };
        object
    }
}

/// Returns a command that deletes a key, which must exist.
pub(super) fn delete(address: Address, key: &[u8]) -> Command {
    let conditions = Conditions::default();
    Command::DeleteKey(DeleteKey {
        address,
        key: name(key),
        version: None,
        conditions,
        must_exist: true,
        bypass: false,
    })
}

pub(super) fn name(key: &[u8]) -> KeyName {
    KeyName::new(key.to_vec()).unwrap()
}

/// Returns the length of a key that is not encrypted, and its blocks as an admin's copy names them, if it has any.
pub(crate) fn whole_key(
    view: &dyn ozone_kvstore::Read,
    address: Address,
    key: KeyName,
) -> Option<(u64, Box<SharedBlocks>)> {
    let view = NamespaceView::uncached(view);
    let found = read::find_key(&view, &address, &key, Default::default()).ok()?;
    let blocks = Vec::from_iter(read::describe_key(&view, &key, &found, true).unwrap().blocks.iter().map(|it| it.1.id));
    let (length, reader) = (found.row.content.length, Caller { admin: true, ..Caller::default() });
    let shared = SharedBlocks {
        reader,
        required: Vec::new(),
        address,
        key,
        version: None,
        range: 0..length,
        blocks,
        position: 0,
    };
    (!shared.blocks.is_empty()).then(|| (length, Box::new(shared)))
}
