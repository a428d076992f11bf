//! The workload of one seed. Each seed leaves out some features, so that it exercises the others more (swarm testing).

use std::ops::RangeInclusive;
use std::time::Duration;

use ozone_common::config::ByteSize;

use super::model::Versioning;
use super::{WorkerPlan, copies, files, restores};
use crate::random::Random;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The kinds of requests that a client chooses from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Overwrites a key on which clients collide.
    Put,
    /// Writes a new key, which most likely stays until the end of the run.
    PutNew,
    /// Writes a key to which a lifecycle rule applies.
    PutExpiring,
    ConditionalPut,
    /// Writes with pauses, in the mode that gateways use for slow clients.
    SlowPut,
    Get,
    /// Pauses a download while the key is overwritten or deleted.
    SlowGet,
    /// Copies a key, a version or a key in a snapshot to any bucket.
    Copy,
    Rename,
    /// Changes the replication of a key.
    Rewrite,
    /// Starts or cancels the conversion of a bucket to another replication.
    Convert,
    /// Closes the container of a key, after adding enough data that the SCM packs it in an erasure-coded bucket.
    CloseContainer,
    Delete,
    BatchDelete,
    List,
    Multipart,
    /// Reads, deletes or locks one of a key's versions.
    Version,
    Snapshot,
    /// Suspends or enables versioning, or sets the lifecycle rules again.
    Configure,
}

/// The size of an object, by the path that its data takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Size {
    Empty,
    Inline,
    Small,
    /// Still one frame. A few of these make a container worth packing.
    Medium,
    /// Streamed in chunks, and split into shards in an erasure-coded bucket.
    Large,
}

impl Size {
    /// Returns the possible lengths in bytes.
    pub fn lengths(self) -> RangeInclusive<u64> {
        match self {
            Self::Empty => 0..=0,
            Self::Inline => 1..=4 * KIB,
            Self::Small => 4 * KIB + 1..=64 * KIB,
            Self::Medium => 64 * KIB..=MIB,
            Self::Large => MIB + 1..=4 * MIB,
        }
    }
}

/// One bucket.
#[derive(Clone, Debug)]
pub struct BucketPlan {
    pub replication: &'static str,
    pub versioning: Versioning,
    /// Requires [`Versioning::Enabled`].
    pub has_lock: bool,
    pub has_lifecycle: bool,
    pub is_encrypted: bool,
    /// The number of keys on which clients collide.
    pub hot_keys: u64,
    /// The sizes of objects, with their weights.
    pub sizes: Vec<(u32, Size)>,
}

/// The clients and what they do.
#[derive(Clone, Debug)]
pub struct Plan {
    pub buckets: Vec<BucketPlan>,
    /// The replication configs for which the cluster has enough datanodes.
    pub replications: Vec<&'static str>,
    pub clients: u32,
    pub tasks_per_client: u32,
    /// The actions, with their weights.
    pub actions: Vec<(u32, Action)>,
    /// The interval between rounds. All clients start a few actions at the start of a round, so that they collide.
    pub round: Duration,
    /// The deadline of each request.
    pub timeout: Duration,
    /// The number of bytes after which clients write only small objects.
    pub byte_budget: u64,
    /// The number of times that a client is killed during an action, on average.
    pub kills: u32,
    pub files: files::Plan,
    pub workers: WorkerPlan,
    pub restores: Option<restores::Plan>,
    pub copies: Option<copies::Plan>,
}

impl Plan {
    /// Chooses a workload that fits the cluster and the duration of `run`.
    pub fn new(random: &Random, run: &crate::plan::Plan) -> Self {
        let configs = [(1, "RATIS/THREE"), (4, "EC/xor-2-1-512k"), (5, "EC/rs-3-2-512k"), (9, "EC/rs-6-3-512k")];
        let fitting = configs.into_iter().filter(|(datanodes, _)| u64::from(run.datanodes) >= *datanodes);
        let replications = Vec::from_iter(fitting.map(|(_, config)| config));
        let (clients, tasks_per_client) = (random.range(2..=4) as u32, random.range(1..=2) as u32);
        let rounds = random.log_range(60..=240) as u32 / (clients * tasks_per_client);
        let restores = run.has_restorer.then(|| restores::Plan::new(random, &replications, run.duration));
        Self {
            buckets: (0..random.range(1..=3)).map(|_| BucketPlan::new(random, &replications)).collect(),
            clients,
            tasks_per_client,
            actions: choose_actions(random),
            round: (run.duration / rounds).max(Duration::from_millis(100)),
            timeout: Duration::from_secs(if run.has_faults { random.log_range(1..=60) } else { 30 }),
            byte_budget: random.log_range(3 * MIB..=24 * MIB),
            kills: if run.has_faults && random.chance(0.15) { random.range(1..=6) as u32 } else { 0 },
            files: files::Plan::new(&random.fork()),
            workers: WorkerPlan::default(),
            restores,
            copies: run.has_copier.then(|| copies::Plan::new(random, &replications, run.duration)),
            replications,
        }
    }

    /// Adds workers, and usually conversions. Scenarios go without, because they choose the replication of their data.
    pub fn add_rewrites(&mut self, random: &Random, has_faults: bool) {
        self.workers = WorkerPlan::new(random, has_faults);
        if random.chance(0.75) {
            self.actions.push((random.range(2..=8) as u32, Action::Convert));
        }
    }
}

/// The workloads of scenarios.
impl Plan {
    /// Makes clients pause their downloads while the keys are replaced.
    pub fn focus_on_slow_readers(&mut self) {
        self.actions = vec![(1, Action::SlowGet), (4, Action::Put)];
        self.buckets.iter_mut().for_each(|bucket| (bucket.versioning, bucket.has_lock) = (Versioning::Off, false));
        (self.round, self.byte_budget) = (Duration::from_secs(1), 16 * MIB);
    }

    /// Makes clients use lifecycle rules and object locks.
    pub fn focus_on_expiry(&mut self) {
        let plain =
            BucketPlan { versioning: Versioning::Off, has_lock: false, has_lifecycle: true, ..self.buckets[0].clone() };
        self.buckets = vec![BucketPlan { versioning: Versioning::Enabled, has_lock: true, ..plain.clone() }, plain];
        self.actions.extend([
            (40, Action::PutExpiring),
            (40, Action::Version),
            (10, Action::List),
            (5, Action::Configure),
        ]);
        self.round = self.round.min(Duration::from_secs(3));
    }

    /// Makes clients read, delete and snapshot small keys while their containers are packed.
    pub fn focus_on_packing(&mut self) {
        self.buckets.truncate(1);
        self.buckets[0].replication = "EC/rs-3-2-512k";
        self.buckets[0].sizes = vec![(1, Size::Small)];
        self.actions.extend([(5, Action::CloseContainer), (10, Action::Delete), (5, Action::Snapshot)]);
        self.byte_budget = 16 * MIB;
    }

    /// Makes clients convert a bucket with locked, encrypted and multipart versions, while workers are killed.
    pub fn focus_on_conversions(&mut self) {
        self.buckets.truncate(1);
        let bucket = &mut self.buckets[0];
        (bucket.versioning, bucket.has_lock, bucket.is_encrypted) = (Versioning::Enabled, true, true);
        (bucket.has_lifecycle, bucket.sizes) = (false, vec![(1, Size::Inline), (4, Size::Small), (1, Size::Large)]);
        use Action::*;
        self.actions = vec![(6, Put), (3, Copy), (4, Multipart), (3, Convert), (10, Get), (4, Version), (1, Snapshot)];
        (self.clients, self.tasks_per_client, self.round, self.byte_budget) = (2, 1, Duration::from_secs(6), 2 * MIB);
        self.workers = WorkerPlan { count: 2, bandwidth: ByteSize::mib(1), kills: 2 };
        self.files.clients = 0;
    }

    /// Makes clients write and delete data in every form that a backup can refer to.
    pub fn focus_on_backups(&mut self) {
        self.focus_on_packing();
        let packed = &mut self.buckets[0];
        (packed.versioning, packed.has_lock, packed.is_encrypted) = (Versioning::Off, false, true);
        let sizes = vec![(4, Size::Inline), (4, Size::Small), (2, Size::Large)];
        let other = BucketPlan { versioning: Versioning::Enabled, is_encrypted: false, sizes, ..packed.clone() };
        self.buckets.push(other);
        use Action::*;
        let changes = [(10, Put), (10, PutNew), (10, Delete), (6, Multipart), (5, CloseContainer), (2, Rewrite)];
        self.actions = changes.into_iter().chain([(20, Get), (6, Copy), (4, Version), (2, Snapshot)]).collect();
        (self.clients, self.tasks_per_client, self.round, self.byte_budget) = (2, 1, Duration::from_secs(1), 6 * MIB);
        (self.files.clients, self.files.rounds, self.files.write_max) = (1, 20, 8 * KIB);
    }
}

impl BucketPlan {
    fn new(random: &Random, replications: &[&'static str]) -> Self {
        let versioning = random.weighted(&[(5, Versioning::Off), (3, Versioning::Enabled), (1, Versioning::Toggled)]);
        let replication = replications[if random.chance(0.3) { 0 } else { random.index(replications.len()) }];
        let optional = [(1, Size::Empty), (10, Size::Inline), (5, Size::Medium), (3, Size::Large)];
        let sizes = optional.into_iter().filter(|_| random.chance(0.7)).chain([(20, Size::Small)]).collect();
        Self {
            replication,
            versioning,
            has_lock: versioning == Versioning::Enabled && random.chance(0.5),
            has_lifecycle: random.chance(0.4),
            is_encrypted: random.chance(0.3),
            hot_keys: random.range(1..=4),
            sizes,
        }
    }
}

fn choose_actions(random: &Random) -> Vec<(u32, Action)> {
    use Action::*;
    let optional = [
        (8, ConditionalPut),
        (1, SlowPut),
        (1, SlowGet),
        (6, Copy),
        (3, Rename),
        (2, Rewrite),
        (2, CloseContainer),
        (8, Delete),
        (2, BatchDelete),
        (4, List),
        (4, Multipart),
        (8, Version),
        (5, Snapshot),
        (2, Configure),
    ];
    let chosen = optional.into_iter().filter(|_| random.chance(0.7));
    let chosen = chosen.map(|(weight, action)| (weight * random.range(1..=3) as u32, action));
    chosen.chain([(20, Put), (20, PutNew), (10, PutExpiring), (30, Get)]).collect()
}
