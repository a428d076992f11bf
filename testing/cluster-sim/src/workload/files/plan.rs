//! The mix of filesystem calls in one run. Each seed leaves out some kinds of calls, so that the others go deeper.

use crate::random::Random;

/// A kind of call, or a short series of calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    MakeDirectory,
    Put,
    Create,
    Append,
    Sync,
    /// Syncs often enough that the writer merges the file's last blocks from memory.
    SyncRepeatedly,
    /// Appends and closes often enough that a writer merges the file's last blocks by reading them back.
    AppendRepeatedly,
    Close,
    DropWriter,
    RecoverLease,
    Truncate,
    Concat,
    RenameFile,
    RenameDirectory,
    DeleteFile,
    DeleteDirectory,
    SetQuota,
    CreateSnapshot,
    DeleteSnapshot,
    Query,
}

/// How the final verification closes the files of killed writers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseEnding {
    Recovery,
    /// Another writer appends once the soft limit has passed.
    Takeover,
    /// The OM closes them once the hard limit has passed.
    Expiry,
}

/// The filesystem workload of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub clients: u32,
    /// The number of times that the clients wake up, all at once so that their calls overlap.
    pub rounds: u32,
    /// The weight of each action.
    pub actions: Vec<(u32, Action)>,
    /// The share of rounds in which all clients rename, delete or change the ACL of the same directories.
    pub race_share: f64,
    /// The share of reads that pause after their first bytes for longer than a read token lasts.
    pub slow_read_share: f64,
    /// The number of times that a client is killed.
    pub kills: u32,
    /// The number of audits, besides those that calls with unknown outcomes require.
    pub audits: u32,
    pub is_erasure_coded: bool,
    pub is_encrypted: bool,
    pub allows_inline: bool,
    /// The maximum length of a write, in bytes.
    pub write_max: u64,
    pub lease_ending: LeaseEnding,
}

impl Plan {
    pub fn new(random: &Random) -> Self {
        use Action::*;
        let mut actions = vec![(6, MakeDirectory), (12, Create), (20, Sync), (25, Query)];
        let optional = [
            (6, Put),
            (8, Append),
            (2, SyncRepeatedly),
            (1, AppendRepeatedly),
            (8, Close),
            (2, DropWriter),
            (3, RecoverLease),
            (3, Truncate),
            (3, Concat),
            (6, RenameFile),
            (6, RenameDirectory),
            (2, DeleteFile),
            (2, DeleteDirectory),
            (3, SetQuota),
            (3, CreateSnapshot),
            (2, DeleteSnapshot),
        ];
        actions.extend(optional.into_iter().filter(|_| random.chance(0.7)));
        Self {
            clients: random.weighted(&[(1, 1), (4, 2), (4, 3), (1, 4)]),
            rounds: random.log_range(10..=80) as u32,
            actions,
            race_share: random.weighted(&[(1, 0.0), (2, 0.1), (1, 0.4)]),
            slow_read_share: random.weighted(&[(2, 0.0), (1, 0.2)]),
            kills: random.weighted(&[(6, 0), (2, 1), (1, 4)]),
            audits: random.weighted(&[(2, 0), (2, 1), (1, 3)]),
            is_erasure_coded: random.chance(0.2),
            allows_inline: random.chance(0.5),
            write_max: random.weighted(&[(6, 8 << 10), (3, 200 << 10), (1, 3 << 20)]),
            lease_ending: random.weighted(&[
                (10, LeaseEnding::Recovery),
                (8, LeaseEnding::Takeover),
                (2, LeaseEnding::Expiry),
            ]),
            is_encrypted: random.chance(0.3),
        }
    }

    /// Returns whether every byte is stored three times, so that the model can predict the effect of a space quota.
    pub fn has_uniform_replication(&self) -> bool {
        !self.is_erasure_coded && !self.allows_inline && !self.is_encrypted
    }
}
