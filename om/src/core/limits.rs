//! The sizes of the OM's pages, batches and queues that tests reduce.
//!
//! With the production values, a test would need thousands of keys to reach a second page. Unit tests thus run with
//! [`Limits::SMALL`], and the simulator chooses by its seed. Users cannot set the limits. Code reads them from its
//! [`NamespaceView`](super::NamespaceView), which gets them from the OM's configuration.

/// LIMIT: the maximum of each kind of work or state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    // Access
    /// The entries of its directory that one rename or recursive delete examines, for each permission.
    pub tree_paths: usize,
    /// The entries whose modes a command examines. Only the service checks further ones, just before the command.
    pub command_entries: usize,
    /// The entries below a folder that are read to find samples of their permissions.
    pub sampled_entries: usize,
    /// The stored users, and groups, that one `ListHolders` examines.
    pub holder_names: usize,

    // Identities
    /// The buckets that are examined for the refusal of a deleted name.
    pub deleted_name_buckets: usize,
    /// The paths of each bucket that the restore of a backup names as having older access rules.
    pub lost_rule_paths: usize,
    /// The revocations in each ring. A further one replaces the oldest.
    pub ring_slots: u64,
    /// The revoked secrets of one user. Those of keys with generated names go first, and then the oldest.
    pub revoked_secrets: usize,

    // Events
    /// The events that wait in a bucket's queue for one target, or for their dispatch. An event takes about 300 bytes.
    /// While a queue is full, new events are dropped, so that the queued events have no gaps.
    pub queued_events: u64,
    /// The entries of a renamed or deleted directory up to which each gets its own events.
    pub event_directory_entries: u64,
    /// The total length of the paths of these entries.
    pub event_directory_path_bytes: usize,
    /// The events that one command dispatches.
    pub dispatched_events: usize,
    /// The events in one batch for a target.
    pub batch_events: usize,
    /// The held keys of a queue. Beyond them, a rejection delays the queue like any other failure.
    pub held_keys: usize,
    /// The size of the records in a Kafka request at which no more are added. Brokers accept 1 MiB by default.
    pub kafka_request_bytes: usize,

    // Versions
    /// The hidden versions that one page of a listing skips.
    pub skipped_versions: usize,
    /// The records of ended periods that a versioned bucket keeps, in addition to one for each of its keys.
    pub history_records: usize,

    // Snapshots
    /// The journal entries that one page of a diff examines.
    pub diff_entries: usize,
    /// The changed names in a diff that is requested without a cursor. Each takes about 150 bytes of memory.
    pub sorted_diff_names: usize,
    /// The renamed files in one diff from a snapshot without the index, and in the cache. Each takes about 250 bytes.
    pub collected_moves: usize,
    /// The rows that are examined to find what only one snapshot retains. A page of a listing ends after as many.
    pub exclusive_rows: usize,

    // Restores
    /// The skipped changes of one restore, after which it fails.
    pub restore_skipped: u64,
    /// The journal entries that one restore reads.
    pub restore_journal_entries: usize,
    /// The journal entries that a restore reads before it considers the size of the path.
    pub restore_first_journal_entries: usize,
    /// The stages that one page of a restore goes through. An entry has six.
    pub restore_stages: usize,
    /// The steps of a restore that are planned, and then proposed, together.
    pub restore_steps: usize,
    /// The entries that one read takes from each side of a restore.
    pub restore_batch: usize,
    /// The records of restores of one user in one bucket.
    pub restore_records: usize,

    // Site replication
    /// The buckets that have a rule or a role, and separately the ordinary buckets that have a source, because users
    /// can pair those. The leader visits each of them twice per second.
    pub site_buckets: usize,
    /// The entries in one page of a mirror's round.
    pub mirror_page_entries: usize,
    /// The paths that a mirror has in excess of its source, and finds at once.
    pub mirror_surplus_paths: usize,
    /// The versions that one step of a scan reads. The scan pauses while as many keys are ready, so that it delays new
    /// changes by no more than these.
    pub site_scan_step: usize,
    /// The erased versions of a key that wait to be sent. The copies of further ones are hidden, but not deleted.
    pub site_erased_versions: usize,

    // Maintenance
    /// The rows that one page of affected keys reads, apart from those of its last key.
    pub fsck_page_rows: usize,
    /// The corrections of each sign that one check keeps.
    pub fsck_corrections: usize,
    /// The corrections in one command. Each changes the usage rows of a directory and its ancestors.
    pub fsck_command_corrections: usize,
    /// The rows that one command of a migration converts.
    pub migrated_rows: usize,
    /// The minimum capacity of the location cache, in containers of about 200 bytes each. In production, that is 5 PiB
    /// of full containers with three replicas.
    pub cached_locations: usize,
}

impl Limits {
    /// The limits of every real cluster.
    pub const PRODUCTION: Self = Self {
        tree_paths: 50_000,
        command_entries: 4_096,
        sampled_entries: 100_000,
        holder_names: 10_000,
        deleted_name_buckets: 10_000,
        lost_rule_paths: 1000,
        ring_slots: 10_000,
        revoked_secrets: 100,
        queued_events: 1_000_000,
        event_directory_entries: 1000,
        event_directory_path_bytes: 1 << 20,
        dispatched_events: 4096,
        batch_events: 256,
        held_keys: 65_536,
        kafka_request_bytes: 256 << 10,
        skipped_versions: 10_000,
        history_records: 100_000,
        diff_entries: 8192,
        sorted_diff_names: 1_000_000,
        collected_moves: 1_000_000,
        exclusive_rows: 100_000,
        restore_skipped: 100_000,
        restore_journal_entries: 1 << 18,
        restore_first_journal_entries: 1 << 12,
        restore_stages: 100_000,
        restore_steps: 256,
        restore_batch: 128,
        restore_records: 1000,
        site_buckets: 1000,
        mirror_page_entries: 500,
        mirror_surplus_paths: 500,
        site_scan_step: 1024,
        site_erased_versions: 4096,
        fsck_page_rows: 200_000,
        fsck_corrections: 100_000,
        fsck_command_corrections: 64,
        migrated_rows: 256,
        cached_locations: 1 << 20,
    };

    /// Limits that a few keys reach.
    pub const SMALL: Self = Self {
        tree_paths: 100,
        command_entries: 100,
        sampled_entries: 20,
        holder_names: 20,
        deleted_name_buckets: 20,
        lost_rule_paths: 3,
        ring_slots: 16,
        revoked_secrets: 16,
        queued_events: 20,
        event_directory_entries: 4,
        event_directory_path_bytes: 1000,
        dispatched_events: 16,
        batch_events: 16,
        held_keys: 64,
        kafka_request_bytes: 2 << 10,
        skipped_versions: 2,
        history_records: 24,
        diff_entries: 50,
        sorted_diff_names: 500,
        collected_moves: 300,
        exclusive_rows: 200,
        restore_skipped: 200,
        restore_journal_entries: 256,
        restore_first_journal_entries: 16,
        restore_stages: 50,
        restore_steps: 4,
        restore_batch: 3,
        restore_records: 40,
        site_buckets: 4,
        mirror_page_entries: 4,
        mirror_surplus_paths: 2,
        site_scan_step: 4,
        site_erased_versions: 3,
        fsck_page_rows: 5,
        fsck_corrections: 100,
        fsck_command_corrections: 3,
        migrated_rows: 3,
        cached_locations: 1 << 10,
    };

    /// The limits of a view or configuration that was given no others.
    pub(crate) const DEFAULT: &Self = cfg_select! {
        test => &Self::SMALL,
        _ => &Self::PRODUCTION,
    };
}
