//! Converts the rows of earlier releases. This module alone knows their forms.
//!
//! The OM serves two layout versions: its own, and the latest release's, which is the *floor*. Below the floor, it
//! executes only the commands of a recovery until an admin finalizes the upgrade.
//!
//! From the floor on, the leader runs the [`pending`] steps in the background. Each is an ordinary command that stores
//! its progress, so a new leader resumes it. Requests do not wait for them, because a cluster of the latest release can
//! be in the middle of one and must keep serving.
//!
//! ORDER: rows change only through the log. The store has no write-ahead log, so a conversion at startup would be
//! overwritten by the replay of older entries, and would not reach the other members.

mod access;
mod authors;
mod bindings;
pub(crate) mod concat;
mod expiry;
mod inodes;
pub mod report;
mod statistics;
#[cfg(test)]
pub(crate) mod test_support;
mod trash;

use std::ops::Bound;

use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_iam::Policy;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{Definition, SettingKind, SnapshotSchedule, definition::Value, om_response::Op};

pub(crate) use self::access::{
    accepted_access, is_accepted, joins_names, keeps_public_entries, steps_before_acceptance,
};
pub(crate) use self::authors::{keep_replication_authors, presumed_author};
pub(crate) use self::bindings::{name_binding, stores_bound_names, unnamed_bindings, update_bound_name};
pub(crate) use self::inodes::lacks_inode_index;
pub(crate) use self::statistics::{is_counted, lacks_statistics, statistics_cursor};
pub(crate) use self::trash::{BucketNames, note_trash_link};
use crate::core::CoreError;
use crate::core::command::{Address, Command};
use crate::core::transaction::{Tx, empty_response};
use crate::core::versions::periods::lacks_history;
use crate::core::work::encryption::{adopt_default, has_unrecorded_default};
use crate::tables::bucket::{self, BucketRow};
use crate::tables::{LAYOUT, LAYOUT_FLOOR, decode};

/// One conversion. It is repeated until it is done, and changes nothing after that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Adds the entries of a bucket to the inode index.
    IndexInodes(BucketId),
    /// Adds the keys of a bucket to the usage statistics.
    CountKeys(BucketId),
    /// Starts the expiry index of a bucket that has lifecycle rules.
    IndexRules(BucketId),
    /// Adds the multipart uploads to the index by age.
    IndexUploads,
    /// Starts to encrypt the older objects of a bucket that has a default encryption.
    EncryptObjects(BucketId),
    /// Stores the presumed author of a bucket's rules.
    StoreAuthor(BucketId, SettingKind),
    /// Gives a bucket's binding to Ranger to its name.
    NameBinding(BucketId),
    /// Stores the public access block under which a bucket's public ACL entries keep working.
    KeepPublicEntries(BucketId),
    /// Begins the history of a versioned bucket.
    BeginHistory(BucketId),
    /// Records that an admin has accepted the current access rules.
    AcceptAccess,
}

impl Step {
    /// Returns whether the step has rows left to convert.
    pub(crate) fn is_pending(self, view: &dyn Read) -> Result<bool, CoreError> {
        let of_bucket = |id, is_pending: &dyn Fn(&BucketRow) -> Result<bool, CoreError>| {
            bucket::by_id(view, id)?.map_or(Ok(false), |row| is_pending(&row))
        };
        match self {
            Self::IndexInodes(id) => of_bucket(id, &|row| Ok(lacks_inode_index(row))),
            Self::CountKeys(id) => of_bucket(id, &|row| Ok(lacks_statistics(row))),
            Self::IndexRules(id) => of_bucket(id, &|row| expiry::has_unindexed_rules(view, row)),
            Self::IndexUploads => expiry::has_unindexed_uploads(view),
            Self::EncryptObjects(id) => of_bucket(id, &|row| has_unrecorded_default(view, row)),
            Self::StoreAuthor(id, kind) => authors::is_missing(view, id, kind),
            Self::NameBinding(id) => of_bucket(id, &|row| Ok(bindings::unnamed(view, row)?.is_some())),
            Self::KeepPublicEntries(id) => of_bucket(id, &|row| keeps_public_entries(view, row)),
            Self::BeginHistory(id) => of_bucket(id, &|row| lacks_history(view, row)),
            Self::AcceptAccess => Ok(!is_accepted(view)?),
        }
    }
}

/// Returns the error for a request to an OM whose layout version is below the floor.
pub(crate) fn check_layout(layout: u32) -> Result<(), Error> {
    if layout >= LAYOUT_FLOOR {
        return Ok(());
    }
    let text = format!(
        "the OM's metadata has layout version {layout}, and this release serves {LAYOUT_FLOOR} and later; run `ozone \
         admin upgrade finalize` to convert it, or install the previous release again"
    );
    Err(Error::new(ErrorCode::NotSupported, text))
}

/// Returns whether moves record `KeyRow::deletion` and `UsageRow::last_arrival` at this layout version.
pub(crate) const fn records_moves(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether tokens and restores record their `OriginRow`, and revocations are recorded, at this layout version.
pub(crate) const fn records_origins(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether buckets record their default encryption, and encrypt older objects, at this layout version.
pub(crate) const fn encrypts_objects(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether a deleted user's name is told from a suspended user at this layout version.
pub(crate) const fn records_deleted_names(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether a `chmod` records `AttributesRow::has_chosen_default_mode` at this layout version.
pub(crate) const fn records_chosen_modes(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether versioned buckets record their periods, and restores their confirmation, at this layout version.
pub(crate) const fn records_periods(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether a preserved directory records `KeyRow::properties` at this layout version.
pub(crate) const fn records_properties(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether an undo snapshot records its restored paths, and stays one after a rename, at this layout version.
pub(crate) const fn limits_undo(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether restores record `SharedRow::owners` at this layout version.
pub(crate) const fn lists_owners(layout: u32) -> bool {
    layout >= 5
}

/// Returns whether copies share blocks at this layout version.
pub(crate) const fn shares_copies(layout: u32) -> bool {
    layout >= 5
}

/// Refuses a command that could write a form which the layout version lacks.
pub(crate) fn admit_command(layout: u32, command: &Command) -> Result<(), Error> {
    match command {
        Command::Checkpoint { .. } | Command::AcceptRollback { .. } | Command::ReleaseRestore => Ok(()),
        _ if layout < LAYOUT && stores_new_policy_form(command) => {
            check_layout(layout)?;
            require_finalized(layout, NEW_POLICY_FORM)
        }
        _ => check_layout(layout),
    }
}

/// Fails if `feature` needs a form that the latest release cannot read, and that release may still run.
pub(crate) fn require_finalized(layout: u32, feature: &str) -> Result<(), Error> {
    let text = || format!("{feature} needs `ozone admin upgrade finalize`, because release 0.3.0 cannot read it");
    if layout >= LAYOUT { Ok(()) } else { Err(Error::new(ErrorCode::NotSupported, text())) }
}

/// Refuses a definition for a paired cluster of the layout version `layout`, if that cannot read it, or may read it
/// as a `Deny` of everything.
pub(crate) fn admit_definition(layout: u32, definition: &Definition) -> Result<(), Error> {
    let bucket = definition.name.rsplit('/').next().unwrap_or_default();
    let has_new_form = || match &definition.value {
        Some(Value::Policy(document)) => is_new_identity_policy(document),
        Some(Value::Bucket(new)) => new.settings.iter().any(|it| is_new_bucket_policy(bucket, it.kind(), &it.document)),
        _ => false,
    };
    if layout < LAYOUT && has_new_form() {
        return require_finalized(layout, &format!("on the replica, {NEW_POLICY_FORM}"));
    }
    // The replica would drop the author, and then take the difference for a change of its own.
    if let Some(Value::Bucket(new)) = &definition.value
        && new.settings.iter().any(|it| it.kind() == SettingKind::Encryption && it.author.is_some())
    {
        require_finalized(layout, "on the replica, a default encryption with a KMS key")?;
    }
    if let Some(Value::Bucket(new)) = &definition.value
        && new.snapshot_schedule.as_ref().is_some_and(SnapshotSchedule::is_exemption)
    {
        return require_finalized(layout, &format!("on the replica, {EXEMPTION}"));
    }
    Ok(())
}

pub(crate) const EXEMPTION: &str = "an exemption from snapshot schedules";
const NEW_POLICY_FORM: &str = "a grant, or a policy with an unknown name or a form of MinIO's,";

fn is_new_identity_policy(document: &str) -> bool {
    Policy::parse_identity_policy(document).is_ok_and(|policy| policy.is_new_form())
}

fn is_new_bucket_policy(bucket: &str, kind: SettingKind, document: &[u8]) -> bool {
    let parse = || Policy::parse_bucket_policy(&String::from_utf8_lossy(document), bucket);
    kind == SettingKind::Policy && parse().is_ok_and(|policy| policy.is_new_form())
}

fn stores_new_policy_form(command: &Command) -> bool {
    let of_bucket = |address: &Address, kind, it: &[u8]| is_new_bucket_policy(address.bucket.as_str(), kind, it);
    match command {
        Command::PutPolicy { document: Some(document), .. } => is_new_identity_policy(document),
        Command::PutSetting { address, kind, document: Some(document), .. } => of_bucket(address, *kind, document),
        Command::ChangeShare { .. } => true,
        Command::CreateBucket(new) => new.settings.iter().any(|(kind, it)| of_bucket(&new.address, *kind, it)),
        _ => false,
    }
}

/// Returns whether no step can become pending later, at the layout version `layout`.
pub(crate) fn is_final(view: &dyn Read, layout: Option<u32>) -> Result<bool, CoreError> {
    Ok(layout == Some(LAYOUT) && is_accepted(view)?)
}

/// Returns the steps that the leader runs without an admin, in their order. None changes anybody's access.
pub(crate) fn pending(view: &dyn Read, is_final: bool) -> Result<Vec<Step>, CoreError> {
    // The steps that take one command come first.
    let (mut steps, mut scans) = (Vec::new(), Vec::new());
    if is_final {
        steps.extend(authors::missing(view)?);
    }
    for row in buckets(view)? {
        let row = row?;
        let id = BucketId(row.id);
        steps.extend(expiry::has_unindexed_rules(view, &row)?.then_some(Step::IndexRules(id)));
        steps.extend((is_final && bindings::unnamed(view, &row)?.is_some()).then_some(Step::NameBinding(id)));
        steps.extend((is_final && lacks_history(view, &row)?).then_some(Step::BeginHistory(id)));
        steps.extend((is_final && has_unrecorded_default(view, &row)?).then_some(Step::EncryptObjects(id)));
        scans.extend(lacks_inode_index(&row).then_some(Step::IndexInodes(id)));
        scans.extend(lacks_statistics(&row).then_some(Step::CountKeys(id)));
    }
    steps.extend(expiry::has_unindexed_uploads(view)?.then_some(Step::IndexUploads));
    steps.extend(scans);
    Ok(steps)
}

fn buckets(view: &dyn Read) -> Result<impl Iterator<Item = ozone_kvstore::Result<BucketRow>>, CoreError> {
    Ok(view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)?.map(|entry| decode(bucket::TABLE, entry?.1)))
}

/// Executes the next command of a step.
pub(crate) fn run(tx: &mut Tx<'_>, step: Step) -> Result<Op, CoreError> {
    match step {
        Step::AcceptAccess => return Ok(access::accept(tx)),
        _ if !step.is_pending(tx.view)? => {}
        Step::IndexInodes(id) => inodes::index(tx, id)?,
        Step::CountKeys(id) => statistics::count(tx, id)?,
        Step::IndexRules(id) => expiry::index_rules(tx, id)?,
        Step::IndexUploads => expiry::index_uploads(tx)?,
        Step::EncryptObjects(id) => {
            let document = crate::tables::setting::get(tx.view, id, SettingKind::Encryption)?;
            adopt_default(tx, id, document.as_deref())?;
        }
        Step::StoreAuthor(id, kind) => authors::store(tx, id, kind)?,
        Step::NameBinding(id) => drop(bucket::by_id(tx.view, id)?.map(|row| name_binding(tx, &row)).transpose()?),
        Step::BeginHistory(id) => drop(bucket::by_id(tx.view, id)?.map(|row| tx.begin_history(&row)).transpose()?),
        Step::KeepPublicEntries(id) => access::store_open_acl_flags(tx, id)?,
    }
    Ok(empty_response())
}

/// Records in a group's first change that it has no old rows. A command without rows does not use up its sequence
/// number.
pub(crate) fn mark_new_cluster(tx: &mut Tx<'_>) {
    if tx.stamp.sequence == 1 && !tx.batch.is_empty() {
        access::accept(tx);
        expiry::put_upload_progress(tx, None);
    }
}
