//! A client that makes random calls on a small tree, so that it often collides with the other clients.

use std::sync::Arc;
use std::time::Duration;

use super::Setup;
use super::model::State;
use super::operation::{Extent, Operation, Outcome, Query, Quota, Reply, join};
use super::plan::Action;
use super::session::Session;
use super::tree::{File, REPLICAS, Tree};
use crate::random::Random;
use crate::report;

const DIRECTORY_NAMES: [&str; 3] = ["a", "b", "c"];
const FILE_NAMES: [&str; 3] = ["x", "y", "z"];
pub const SNAPSHOT_NAMES: [&str; 2] = ["s1", "s2"];
const OPEN_FILES_MAX: usize = 2;
/// From this many files or directories on, new paths reuse existing ones.
const ENTRIES_MAX: usize = 8;
/// More blocks than a writer needs for a merge.
const REPETITIONS: usize = 10;

/// A client with its random choices.
pub struct User {
    pub session: Session,
    setup: Arc<Setup>,
    random: Random,
    /// Whether the last call failed. The client then only reads, to add no further change with an unknown outcome.
    has_failed: bool,
}

impl User {
    pub fn new(session: Session, setup: Arc<Setup>, random: Random) -> Self {
        Self { session, setup, random, has_failed: false }
    }

    /// Acts in each round until the workload stops.
    pub async fn run(mut self) {
        while let Some(round) = self.setup.next_round().await {
            // All clients draw the same numbers from this generator.
            let shared = Random::new(self.setup.seed ^ round);
            if shared.chance(self.setup.plan.race_share) && !self.has_failed {
                self.race(&shared).await;
            }
            for _ in 0..self.random.range(1..=2) {
                self.act().await;
            }
        }
        self.finish().await;
    }

    /// Closes the open files and releases the client's grants.
    pub async fn finish(mut self) {
        for lease in self.session.leases() {
            self.call(Operation::Close { lease, data: None }).await;
        }
        for lease in self.session.leases() {
            self.session.drop_writer(lease);
        }
        self.session.fs.client().shutdown().await;
    }

    async fn call(&mut self, operation: Operation) -> Option<Reply> {
        let outcome = self.session.call(operation).await;
        self.has_failed = outcome == Outcome::Unknown;
        if let Outcome::Replied(reply) = outcome { Some(reply) } else { None }
    }

    /// Changes the same directories as the other clients, at the same time.
    async fn race(&mut self, shared: &Random) {
        let tree = self.state().tree;
        if shared.chance(0.25) {
            let (path, user) = (directory(&tree, shared), self.random.below(8) as u8);
            self.call(Operation::ChangeAcl { path: path.clone(), user, is_added: self.random.chance(0.6) }).await;
            self.call(Operation::Query { snapshot: None, query: Query::Acl { path: path.clone() } }).await;
            self.call(Operation::Query { snapshot: None, query: Query::ListAsUser { path, user } }).await;
            return;
        }
        let mut pair = [subdirectory(&tree, shared), subdirectory(&tree, shared)];
        self.random.shuffle(&mut pair);
        let [from, other] = pair;
        let operation = match self.random.below(8) {
            0 => Operation::Delete { path: from, recursive: true },
            1 | 2 => Operation::Rename { from, to: other, replace: true },
            _ => Operation::Rename { from, to: join(&other, name(&DIRECTORY_NAMES, &self.random)), replace: false },
        };
        report::count("files: calls in rename races");
        self.call(operation).await;
    }

    fn state(&self) -> State {
        self.session.recorder.lock().history.recent_state()
    }

    /// Takes one random action.
    pub async fn act(&mut self) {
        let (random, leases) = (self.random.clone(), self.session.leases());
        let action = if self.has_failed { Action::Query } else { random.weighted(&self.setup.plan.actions) };
        match (action, random.pick(&leases).copied()) {
            (Action::Sync, Some(lease)) => {
                self.call(Operation::Sync { lease, data: self.data(self.setup.plan.write_max) }).await;
            }
            (Action::SyncRepeatedly, Some(lease)) => self.sync_repeatedly(lease).await,
            (Action::AppendRepeatedly, _) => self.append_repeatedly().await,
            (Action::DropWriter, Some(lease)) => self.session.drop_writer(lease),
            (Action::Close | Action::Create | Action::Append, Some(lease))
                if action == Action::Close || leases.len() >= OPEN_FILES_MAX =>
            {
                let data = random.chance(0.7).then(|| self.data(self.setup.plan.write_max));
                self.call(Operation::Close { lease, data }).await;
            }
            _ => {
                let operation = self.operation(action);
                let is_slow = !self.session.is_auditor && random.chance(self.setup.plan.slow_read_share);
                let ttl = self.setup.om.read_token_ttl.duration();
                self.session.read_pause = if is_slow { random.duration(ttl..=3 * ttl) } else { Duration::ZERO };
                self.call(operation).await;
            }
        }
    }

    async fn sync_repeatedly(&mut self, lease: u64) {
        for _ in 0..REPETITIONS {
            if self.call(Operation::Sync { lease, data: self.data(2 << 10) }).await.is_none() {
                break;
            }
        }
    }

    async fn append_repeatedly(&mut self) {
        let path = existing_file(&self.state().tree, &self.random);
        for _ in 0..REPETITIONS {
            let Some(Reply::Opened { lease, .. }) = self.call(Operation::Append { path: path.clone() }).await else {
                break;
            };
            // A close alone could store the file inline.
            let data = Extent { length: 1 << 10, ..self.data(1 << 10) };
            if self.call(Operation::Sync { lease, data }).await.is_none()
                || self.call(Operation::Close { lease, data: None }).await.is_none()
            {
                break;
            }
        }
    }

    /// Returns up to `length_max` bytes that most likely differ from all others.
    pub fn data(&self, length_max: u64) -> Extent {
        let offset = self.random.below(self.setup.pool.len() as u64 - length_max);
        Extent { offset, length: self.random.log_range(16..=length_max) }
    }

    /// Chooses the call for an action that needs no open file. An action that does need one opens a file instead.
    fn operation(&self, action: Action) -> Operation {
        let (state, random) = (self.state(), &self.random);
        let tree = &*state.tree;
        let (file, flag) = (existing_file(tree, random), random.chance(0.5));
        match action {
            Action::MakeDirectory => {
                Operation::MakeDirectory { path: new_directory(tree, random), creates_parents: flag }
            }
            Action::Put => {
                let data = self.data(self.setup.plan.write_max);
                Operation::Put { path: new_file(tree, random), data, overwrite: flag }
            }
            Action::Append => Operation::Append { path: file },
            Action::RecoverLease => Operation::RecoverLease { path: file },
            Action::Truncate => {
                let length = tree.files.get(&file).map_or(0, File::length);
                Operation::Truncate { path: file, length: random.range(0..=length + length / 8) }
            }
            Action::Concat => match existing_file(tree, random) {
                source if source == file => Operation::Append { path: file },
                source => Operation::Concat { target: file, source },
            },
            Action::RenameFile => Operation::Rename { from: file, to: new_file(tree, random), replace: flag },
            Action::RenameDirectory => {
                Operation::Rename { from: subdirectory(tree, random), to: new_directory(tree, random), replace: flag }
            }
            Action::DeleteFile => Operation::Delete { path: file, recursive: flag },
            Action::DeleteDirectory => Operation::Delete { path: subdirectory(tree, random), recursive: flag },
            Action::SetQuota => {
                let path = subdirectory(tree, random);
                Operation::SetQuota { quota: self.quota(tree, &path), path }
            }
            Action::CreateSnapshot => Operation::CreateSnapshot { name: name(&SNAPSHOT_NAMES, random).to_owned() },
            Action::DeleteSnapshot => Operation::DeleteSnapshot { name: name(&SNAPSHOT_NAMES, random).to_owned() },
            Action::Query => query(&state, random),
            _ => {
                Operation::Create { path: new_file(tree, random), overwrite: flag, creates_parents: random.chance(0.5) }
            }
        }
    }

    /// Returns quotas that are either absent or close to the directory's usage.
    fn quota(&self, tree: &Tree, path: &str) -> Quota {
        let (usage, random) = (tree.usage(path), &self.random);
        let has_bytes = self.setup.plan.has_uniform_replication() && random.chance(0.5);
        Quota {
            names: if random.chance(0.5) { usage.files + usage.directories + random.below(3) } else { 0 },
            bytes: if has_bytes { (usage.length + random.log_range(0..=16 << 10)) * REPLICAS } else { 0 },
        }
    }
}

fn query(state: &State, random: &Random) -> Operation {
    let snapshot = (!state.snapshots.is_empty() && random.chance(0.3)).then(|| name(&SNAPSHOT_NAMES, random));
    let tree = snapshot.and_then(|name| state.snapshots.get(name)).unwrap_or(&state.tree);
    let query = match random.below(8) {
        0 => Query::ListFiles,
        1 => Query::ListDirectory { path: directory(tree, random) },
        // A snapshot has no usage counters.
        2 if snapshot.is_none() => Query::Usage { path: directory(tree, random) },
        3 if snapshot.is_some() => Query::Acl { path: directory(tree, random) },
        3 => Query::ListAsUser { path: directory(tree, random), user: random.below(8) as u8 },
        _ => {
            let path = existing_file(tree, random);
            let length = tree.files.get(&path).map_or(0, File::length);
            Query::Read { path, offset: if random.chance(0.3) { random.range(0..=length) } else { 0 } }
        }
    };
    Operation::Query { snapshot: snapshot.map(str::to_owned), query }
}

fn name(names: &[&'static str], random: &Random) -> &'static str {
    names[random.index(names.len())]
}

fn directory(tree: &Tree, random: &Random) -> String {
    tree.directories.keys().nth(random.index(tree.directories.len())).cloned().unwrap_or_default()
}

/// Returns a directory other than the root. It exists if the tree has one.
fn subdirectory(tree: &Tree, random: &Random) -> String {
    let existing = tree.directories.keys().nth(1 + random.index(tree.directories.len() - 1));
    existing.map_or_else(|| name(&DIRECTORY_NAMES, random).to_owned(), String::clone)
}

/// Returns the parent of a new entry, which sometimes does not exist.
fn new_parent(tree: &Tree, random: &Random) -> String {
    match directory(tree, random) {
        path if tree.directories.len() < ENTRIES_MAX && random.chance(0.2) => {
            join(&path, name(&DIRECTORY_NAMES, random))
        }
        path => path,
    }
}

fn new_directory(tree: &Tree, random: &Random) -> String {
    match tree.directories.len() {
        ENTRIES_MAX.. => subdirectory(tree, random),
        _ => join(&new_parent(tree, random), name(&DIRECTORY_NAMES, random)),
    }
}

fn new_file(tree: &Tree, random: &Random) -> String {
    match tree.files.len() {
        ENTRIES_MAX.. => existing_file(tree, random),
        _ => join(&new_parent(tree, random), name(&FILE_NAMES, random)),
    }
}

/// Returns the path of a file. It exists if the tree has one.
fn existing_file(tree: &Tree, random: &Random) -> String {
    let existing = tree.files.keys().nth(random.index(tree.files.len()));
    existing.map_or_else(|| name(&FILE_NAMES, random).to_owned(), String::clone)
}
