//! Repeats in the state of a backup the revocations and suspensions of the state that it replaces.
//!
//! The newer state may itself come from an older backup, so a credential that it lacks is not always a revoked one.
//! Only its records say so, unless its history is known to continue that of the backup. Other rules are not repeated,
//! but [named](super::lost_rules) for a review.
//!
//! ORDER: this happens before the restored OM starts, because it verifies credentials before it accepts any change.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::delegation::Identifier;
use ozone_consensus::executor::Stamp;
use ozone_consensus::overlay::{Overlay, View};
use ozone_kvstore::{Batch, Read, Result, Table};
use prost::Message;
use serde::Serialize;

use super::lost_rules::{self, LostRules};
use super::user_state::{self, UserChange};
use super::{delegation, origin, policy, revocation};
use crate::core::cluster_pair::definition::{self, Kind};
use crate::core::cluster_pair::follow;
use crate::core::command::Caller;
use crate::core::transaction::Tx;
use crate::core::{CoreError, NamespaceView, Settings};
use crate::migrate::{records_deleted_names, records_origins};
use crate::tables::cluster_pair::{self, ClusterRow, SharedRow};
use crate::tables::delegation::{self as tokens, TokenRow};
use crate::tables::identity::{self, DELETED, IdentityKind, IdentityRow, SUSPENDED};
use crate::tables::marks::TIMELINE;
use crate::tables::restore::{self, RestoreRow};
use crate::tables::revocation::{LedgerRow, PREFIX, RevocationRow, Revoked, SUSPENSIONS, put_suspension, suspension};
use crate::tables::secret::{self, OriginRow, SecretRow};
use crate::tables::{corrupt, decode, encode, meta};

/// The changes here concern no keys, so they read none of these settings.
const SETTINGS: Settings = Settings {
    read_token_ttl_ms: 0,
    inline_max: 0,
    acl_enabled: false,
    public_without_acl: false,
    lease_soft_limit_ms: 0,
    limits: crate::core::Limits::DEFAULT,
};

/// The state of an OM that a restore replaces.
#[derive(Clone, Copy)]
pub struct NewerState<'a> {
    /// Its rows.
    pub rows: &'a dyn Read,
    /// Its layout version.
    pub layout: u32,
    /// The sequence number of its last command.
    pub sequence: u64,
}

impl NewerState<'_> {
    /// Returns the last command of the cluster whose revocations this state has.
    ///
    /// # Errors
    /// Fails if the rows are unreadable.
    pub fn reach(&self) -> Result<u64> {
        Ok(restore::get(self.rows)?.map_or(0, |row| row.carried_sequence).max(self.sequence))
    }

    /// Returns whether this state was restored, and has not run a command since.
    fn is_unstarted(&self) -> Result<bool> {
        Ok(restore::get(self.rows)?.is_some_and(|row| !row.is_accepted))
    }

    /// Returns whether this state has all commands of `backup`, and has lost none since.
    fn continues(&self, backup: &dyn Read) -> Result<bool> {
        let mark = TIMELINE.head(backup)?;
        Ok(TIMELINE.head(self.rows)?.recovery == mark.recovery
            && TIMELINE.contains(self.rows, mark)?
            && !self.is_unstarted()?)
    }
}

/// The backup that is restored.
#[derive(Clone, Copy)]
pub struct RestoredBackup<'a> {
    /// Its ID.
    pub id: &'a str,
    /// When it was begun, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Its layout version.
    pub layout: u32,
}

/// What a restore has not taken from its backup, and what an admin must review.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct KeptRevoked {
    /// The access keys that were revoked, or got a new secret.
    pub access_keys: BTreeSet<String>,
    /// The access keys that keep an earlier expiry.
    pub expiring_keys: BTreeSet<String>,
    /// The number of delegation tokens that were cancelled, or have ended with their origin.
    pub tokens: u64,
    /// The users who were deleted, or removed from their tenants.
    pub deleted_users: BTreeSet<String>,
    /// The other users who are suspended.
    pub suspended_users: BTreeSet<String>,
    /// The other rules, which it has taken from the backup.
    pub lost_rules: LostRules,
    /// If access that was taken away may be back, the cause.
    pub review: Option<String>,
}

/// Adds the rows with which the backup in `view` becomes a restored OM that keeps the revocations of the replaced
/// state. That is the first of `newer`, and the others are those that earlier restores have replaced.
///
/// # Errors
/// Fails if the backup is unreadable. A newer state that is missing or unreadable only makes a review necessary.
pub fn mark_restored(
    view: &dyn Read,
    batch: &mut Batch,
    backup: RestoredBackup<'_>,
    newer: &[NewerState<'_>],
    now_ms: u64,
) -> Result<KeptRevoked> {
    let stamp = Stamp { now_ms, previous_ms: 0, term: 0, sequence: 0, layout: backup.layout };
    let mut draft = Draft { backup: view, stamp, overlay: Overlay::default(), batch: Batch::new() };
    let cause = match newer.split_first().map(|(replaced, earlier)| carry_over(&mut draft, backup, *replaced, earlier))
    {
        Some(Ok(kept)) => {
            batch.extend(draft.batch);
            let carried_sequence = if records_origins(backup.layout) { draft.stamp.sequence } else { 0 };
            restore::begin(batch, &RestoreRow { carried_sequence, ..RestoreRow::of(backup) });
            return Ok(kept);
        }
        Some(Err(CoreError::Rejected(error))) => error.message,
        Some(Err(CoreError::Store(error))) => format!("the replaced metadata is unreadable: {error}"),
        None => "this host has no readable metadata that is newer than the backup".to_owned(),
    };
    revocation::note_loss(view, batch, stamp)?;
    restore::begin(batch, &RestoreRow::of(backup));
    Ok(KeptRevoked { review: Some(cause), ..KeptRevoked::default() })
}

impl RestoreRow {
    fn of(backup: RestoredBackup<'_>) -> Self {
        Self { backup: backup.id.to_owned(), created_ms: backup.created_ms, ..Self::default() }
    }
}

/// The rows of a backup with the changes so far.
struct Draft<'a> {
    backup: &'a dyn Read,
    stamp: Stamp,
    overlay: Overlay,
    batch: Batch,
}

type Outcome<T = ()> = std::result::Result<T, CoreError>;

impl Draft<'_> {
    fn view(&self) -> View<'_> {
        View::new(self.backup, &self.overlay)
    }

    /// Runs one change like a command, but records no revocation.
    fn run<T>(&mut self, change: impl FnOnce(&mut Tx<'_>) -> Outcome<T>) -> Outcome {
        let batch = {
            let rows = self.view();
            let view = NamespaceView::uncached(&rows);
            let mut tx = Tx::new(&SETTINGS, &view, self.stamp, Caller { admin: true, ..Caller::default() });
            change(&mut tx)?;
            tx.batch
        };
        self.overlay.add(0, &batch);
        self.batch.extend(batch);
        Ok(())
    }
}

/// Returns the rows whose keys start with `prefix`, with the rest of each key.
fn rows<M: Message + Default>(view: &dyn Read, table: Table, prefix: &[u8]) -> Result<Vec<(Bytes, M)>> {
    let parse = |(key, value): (Bytes, Bytes)| Ok((key.slice(prefix.len()..), decode(table, value)?));
    view.scan_prefix(table, prefix, Bound::Unbounded)?.map(|entry| parse(entry?)).collect()
}

/// Like [`rows`], for keys that end in a name.
fn named<M: Message + Default>(view: &dyn Read, table: Table, prefix: &[u8]) -> Result<Vec<(String, M)>> {
    let name = |key: Bytes| String::from_utf8(key.into()).map_err(|error| corrupt(table, error));
    rows(view, table, prefix)?.into_iter().map(|(key, row)| Ok((name(key)?, row))).collect()
}

fn users(view: &dyn Read) -> Result<Vec<(String, IdentityRow)>> {
    named(view, identity::TABLE, &IdentityKind::User.key(""))
}

fn carry_over(
    draft: &mut Draft<'_>,
    backup: RestoredBackup<'_>,
    newer: NewerState<'_>,
    earlier: &[NewerState<'_>],
) -> Outcome<KeptRevoked> {
    let (old, new) = (draft.backup, newer.rows);
    draft.stamp.sequence = newer.reach()?;
    // Before layout version 5, a restore does not record how far the state that it has replaced had come.
    if let Some(replaced) = earlier.iter().map(|state| state.sequence).max()
        && newer.is_unstarted()?
    {
        draft.stamp.sequence = draft.stamp.sequence.max(replaced);
    }
    if draft.stamp.sequence < TIMELINE.head(old)?.sequence {
        return Err(ozone_common::Error::invalid("the replaced metadata is older than the backup").into());
    }
    let mut ledger = revocation::ledger(new, draft.stamp.now_ms)?;
    let is_recording = records_origins(backup.layout);
    let is_complete = newer.continues(old)? || is_recording && ledger.gap_ms < backup.created_ms;
    let proven = find_revoked(draft, backup.created_ms, newer)?;
    let mut revoked = proven.clone();
    for state in earlier.iter().filter(|_| !is_complete) {
        // A damaged state adds nothing, and the review is needed anyway.
        if state.continues(old).unwrap_or(false) {
            revoked.extend(find_revoked(draft, backup.created_ms, *state).unwrap_or_default());
        }
    }
    let mut kept = end_all(draft, new, &revoked)?;

    // Damage in the namespace must not undo the revocations above.
    let lost_rules = lost_rules::find(&draft.view(), new);
    let cause = match &lost_rules {
        Err(_) => Some("the access rules of the replaced metadata are unreadable"),
        _ if !is_complete => Some("the replaced metadata has no complete record of the revocations since the backup"),
        _ if !is_recording => Some("a backup from before the upgrade cannot record that all revocations were kept"),
        _ if ledger.needs_review => Some("no admin has confirmed the review of an earlier restore or rollback"),
        Ok(lost) => (*lost != LostRules::default()).then_some("the backup has other access rules, or deleted data"),
    };
    (kept.review, kept.lost_rules) = (cause.map(str::to_owned), lost_rules.unwrap_or_default());
    ledger.needs_review = cause.is_some();
    if is_recording {
        copy_records(draft, new, ledger, proven)?;
    }
    Ok(kept)
}

/// Repeats the revocations with these row keys, and the suspensions and expiries of `new`.
fn end_all(draft: &mut Draft<'_>, new: &dyn Read, revoked: &BTreeSet<Vec<u8>>) -> Outcome<KeptRevoked> {
    let (old, mut kept) = (draft.backup, KeptRevoked::default());
    // ORDER: the users come first, because their keys and tokens go with them.
    end_users(draft, new, revoked, &mut kept)?;
    end_keys(draft, new, revoked, &mut kept)?;
    end_tokens(draft, new, revoked)?;
    for (name, _) in named::<SecretRow>(old, secret::TABLE, b"")? {
        kept.access_keys.extend(secret::get(&draft.view(), &name)?.is_none().then_some(name));
    }
    let count = |view: &dyn Read| meta::get(view, meta::GlobalCounter::Tokens);
    kept.tokens = count(old)?.saturating_sub(count(&draft.view())?);
    draft.run(|tx| follow_primary(tx, old))?;
    Ok(kept)
}

/// Replaces the records of the backup with those of `new`, and adds those of `revoked` that it lacks. It keeps the
/// suspensions and revoked secrets of both.
fn copy_records(draft: &mut Draft<'_>, new: &dyn Read, ledger: LedgerRow, revoked: BTreeSet<Vec<u8>>) -> Outcome {
    let old = draft.backup;
    draft.run(|tx| {
        for entry in old.scan_prefix(meta::TABLE, PREFIX, Bound::Unbounded)? {
            tx.batch.delete(meta::TABLE, entry?.0);
        }
        for entry in new.scan_prefix(meta::TABLE, PREFIX, Bound::Unbounded)? {
            let (key, value) = entry?;
            tx.batch.put(meta::TABLE, key, value);
        }
        ledger.put(&mut tx.batch);
        for (user, row) in named::<RevocationRow>(new, meta::TABLE, SUSPENSIONS)? {
            if suspension(old, &user)?.is_none_or(|own| own.sequence < row.sequence) {
                put_suspension(&mut tx.batch, &user, &row);
            }
        }
        for (key, row) in rows::<SecretRow>(new, secret::REVOKED, b"")? {
            tx.batch.put(secret::REVOKED, key, encode(&row));
        }
        Ok(())
    })?;
    // The next restore can no longer prove these by their absence.
    let mut unrecorded = BTreeSet::new();
    for key in revoked {
        unrecorded.extend(new.get(meta::TABLE, &key)?.is_none().then_some(key));
    }
    draft.run(|tx| Ok(revocation::add(tx, &unrecorded)?))
}

/// Returns the row keys of the revocations since the backup, whether `newer` has their records or only proves them.
fn find_revoked(draft: &Draft<'_>, created_ms: u64, newer: NewerState<'_>) -> Result<BTreeSet<Vec<u8>>> {
    let (old, new, now_ms) = (draft.backup, newer.rows, draft.stamp.now_ms);
    let continues_backup = newer.continues(old)?;
    let mut revoked = BTreeSet::new();
    let mut check = |subject: Revoked<'_>, is_absent: bool| -> Result<()> {
        revoked.extend((continues_backup && is_absent || subject.get(new)?.is_some()).then(|| subject.key()));
        Ok(())
    };
    for (name, row) in named::<SecretRow>(old, secret::TABLE, b"")? {
        let is_absent = secret::get(new, &name)?.is_none_or(|it| it.origin_ms() != row.origin_ms());
        check(Revoked::Key(&name, row.origin_ms()), is_absent)?;
    }
    for (identifier, row) in rows::<TokenRow>(old, tokens::TABLE, b"")? {
        check(Revoked::Token(&identifier), now_ms < row.expires_ms && tokens::get(new, &identifier)?.is_none())?;
    }
    for (name, row) in users(old)?.into_iter().filter(|(_, row)| continues_backup && row.role != 0) {
        let has_left = identity::get(new, IdentityKind::User, &name)?.role == 0 && !row.is_deleted();
        revoked.extend(has_left.then(|| Revoked::User(&name).key()));
    }
    for (name, _) in users(new)?.into_iter().filter(|(_, row)| continues_backup && row.is_deleted()) {
        let was_deleted = identity::get(old, IdentityKind::User, &name)?.is_deleted();
        let subject = Revoked::User(&name);
        revoked.extend((!was_deleted && subject.get(new)?.is_none()).then(|| subject.key()));
    }
    // A name can have a new user, whom a deletion that the backup has already seen does not concern.
    let forgotten_ms = revocation::ledger(old, created_ms)?.gap_ms;
    for (name, row) in named::<RevocationRow>(new, meta::TABLE, &Revoked::User("").key())? {
        let is_new = forgotten_ms < row.revoked_ms && Revoked::User(&name).get(old)? != Some(row);
        revoked.extend(is_new.then(|| Revoked::User(&name).key()));
    }
    Ok(revoked)
}

fn end_users(draft: &mut Draft<'_>, new: &dyn Read, revoked: &BTreeSet<Vec<u8>>, kept: &mut KeptRevoked) -> Outcome {
    let suspend = |tx: &mut Tx<'_>, name: &str, until_ms: u64| -> Outcome {
        let lacks_mark = until_ms == DELETED && !records_deleted_names(tx.stamp.layout);
        let suspended_until_ms = if lacks_mark { SUSPENDED } else { until_ms };
        let row = IdentityRow { suspended_until_ms, ..identity::get(tx.view, IdentityKind::User, name)? };
        policy::put_identity(tx, IdentityKind::User, name, &row);
        Ok(())
    };
    let prefix = Revoked::User("").key();
    for name in revoked.iter().filter_map(|key| key.strip_prefix(&prefix[..])).map(String::from_utf8_lossy) {
        draft.run(|tx| user_state::change(tx, &name, UserChange::Delete))?;
        // An admin may have resumed the name since.
        draft.run(|tx| suspend(tx, &name, identity::get(new, IdentityKind::User, &name)?.suspended_until_ms))?;
        kept.deleted_users.insert(name.into_owned());
    }
    for (name, row) in users(new)? {
        let restored = identity::get(&draft.view(), IdentityKind::User, &name)?;
        if !restored.is_deleted() && restored.suspended_until_ms.max(draft.stamp.now_ms) < row.suspended_until_ms {
            draft.run(|tx| suspend(tx, &name, row.suspended_until_ms))?;
            kept.suspended_users.insert(name);
        }
    }
    Ok(())
}

fn end_keys(draft: &mut Draft<'_>, new: &dyn Read, revoked: &BTreeSet<Vec<u8>>, kept: &mut KeptRevoked) -> Outcome {
    let keys = named::<SecretRow>(&draft.view(), secret::TABLE, b"")?;
    for (name, row) in keys {
        let current = secret::get(new, &name)?.filter(|it| it.origin_ms() == row.origin_ms());
        let expires_ms = current.map_or(0, |it| it.expires_ms);
        if revoked.contains(&Revoked::Key(&name, row.origin_ms()).key()) {
            draft.run(|tx| super::secret::revoke(tx, row.owner(&name), &name))?;
            // A token from before layout version 5 may have come from this key.
            draft.run(|tx| delegation::cancel_tokens(tx, row.owner(&name), |_, it| it.origin.is_none(), |_| false))?;
        } else if expires_ms != 0 && !row.is_expired(expires_ms) {
            let row = encode(&SecretRow { expires_ms, ..row });
            draft.run(|tx| {
                tx.batch.put(secret::TABLE, name.clone(), row);
                Ok(())
            })?;
            kept.expiring_keys.insert(name);
        }
    }
    Ok(())
}

fn end_tokens(draft: &mut Draft<'_>, new: &dyn Read, revoked: &BTreeSet<Vec<u8>>) -> Outcome {
    let is_revoked = |identifier: &[u8]| revoked.contains(&Revoked::Token(identifier).key());
    let (mut ended, mut owners) = (BTreeSet::new(), BTreeSet::new());
    for (identifier, row) in rows::<TokenRow>(draft.backup, tokens::TABLE, b"")? {
        let (owner, origin) = (Identifier::decode(&identifier)?.owner, OriginRow::or_unknown(row.origin.as_ref()));
        if is_revoked(&identifier)
            || is_revoked(&origin.token)
            || origin::suspended_user(new, &owner, &origin)?.is_some()
        {
            ended.insert(identifier.to_vec());
            owners.insert(owner);
        }
    }
    let ends = |identifier: &[u8], _: &TokenRow| ended.contains(identifier);
    owners.iter().try_for_each(|owner| draft.run(|tx| delegation::cancel_tokens(tx, owner, ends, |_| false)))
}

/// Keeps a replica from taking these changes for its own, which the primary's definitions would no longer replace.
fn follow_primary(tx: &mut Tx<'_>, old: &dyn Read) -> Outcome {
    if ClusterRow::get(old)?.is_none_or(|pair| pair.role.has_rules) {
        return Ok(());
    }
    for kind in [Kind::User, Kind::Key] {
        for (own, shared) in named::<SharedRow>(old, cluster_pair::TABLE, kind.name("").as_bytes())? {
            let name = kind.name(&own);
            let hash = definition::read_hash(tx.view, &name)?;
            if hash != shared.hash && shared.hash == definition::read_hash(old, &name)? {
                follow::record(tx, &name, (hash != 0).then_some(SharedRow { hash, ..shared }));
            }
        }
    }
    Ok(())
}
