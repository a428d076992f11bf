//! S3 object lock, which protects versions from deletion (S3 User Guide, "Locking objects with Object Lock").
//!
//! A bucket with object lock always has versioning enabled. [`Tx::delete_versions`] is therefore the only way to delete
//! a version's data, and it checks the lock for every caller: S3 clients, the command line and lifecycle rules.

use ozone_common::time::Utc;
use ozone_common::{Error, ErrorCode};

use crate::core::CoreError;
use crate::core::command::LockChange;
use crate::core::transaction::Tx;
use crate::tables::bucket::{BucketLockRow, BucketRow, Versioning};
use crate::tables::key::{KeyRow, LockRow, MetaRow};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// How long before its commit a writer may have computed a date that equals the default retention.
const UPLOAD_TIME_MS: u64 = DAY_MS / 24;
/// The retention mode in which the retention period can only be extended.
const COMPLIANCE: u32 = 2;

/// Checks that a bucket with object lock has versioning enabled.
pub(crate) fn check_bucket(bucket: &BucketRow) -> Result<(), Error> {
    if bucket.lock.is_none() || bucket.versioning() == Versioning::Enabled {
        return Ok(());
    }
    let text = "object lock requires versioning: enable versioning first, and do not suspend it";
    Err(Error::new(ErrorCode::InvalidBucketState, text))
}

pub(super) fn not_enabled() -> Error {
    Error::new(ErrorCode::LockNotEnabled, "object lock is not enabled for the bucket")
}

/// Validates the lock in the metadata of a new key or upload.
pub(crate) fn check_new(tx: &Tx<'_>, bucket: &BucketRow, meta: Option<&MetaRow>) -> Result<(), CoreError> {
    let Some(lock) = meta.and_then(|meta| meta.lock.as_ref()) else { return Ok(()) };
    let default = bucket.lock.as_ref().ok_or_else(not_enabled)?;
    check_time(lock, tx.stamp.now_ms)?;
    let default_until_ms = retain_until_ms(default, tx.stamp.now_ms).saturating_sub(UPLOAD_TIME_MS);
    if lock.mode != 0 && (lock.mode < default.mode || lock.until_ms < default_until_ms) {
        check_weakening(tx, bucket, "choose less than the bucket's default retention")?;
    }
    Ok(())
}

/// Checks that more than a native ACL allows the caller to weaken a protection, because WRITE does not imply that.
fn check_weakening(tx: &Tx<'_>, bucket: &BucketRow, action: &str) -> Result<(), CoreError> {
    if tx.may_bypass(bucket, true) || !tx.settings.enforces_acls(&tx.caller) {
        return Ok(());
    }
    let text = format!("user `{}` may not {action}: that needs a policy, or ownership of the bucket", tx.caller.user);
    Err(Error::new(ErrorCode::PermissionDenied, text).into())
}

fn check_time(lock: &LockRow, now_ms: u64) -> Result<(), Error> {
    match lock.mode != 0 && lock.until_ms <= now_ms {
        true => Err(Error::invalid("the retain-until date must be in the future")),
        false => Ok(()),
    }
}

/// Adds the bucket's default retention to a new key's metadata, unless the key specifies its own.
pub(crate) fn with_default(bucket: &BucketRow, meta: Option<MetaRow>, now_ms: u64) -> Option<MetaRow> {
    let Some(default) = bucket.lock.as_ref().filter(|default| default.mode != 0) else { return meta };
    let meta = meta.unwrap_or_default();
    let lock = meta.lock.unwrap_or_default();
    let lock = match lock.mode {
        0 => LockRow { mode: default.mode, until_ms: retain_until_ms(default, now_ms), ..lock },
        _ => lock,
    };
    Some(MetaRow { lock: Some(lock), ..meta })
}

/// Returns the end of a default retention period that starts at `now_ms`.
fn retain_until_ms(default: &BucketLockRow, now_ms: u64) -> u64 {
    let after_years_ms = Utc::from_ms(now_ms).add_years(default.years).map_or(u64::MAX, Utc::to_ms);
    after_years_ms.saturating_add(u64::from(default.days) * DAY_MS)
}

/// Returns whether a retention period is in effect. `bypass` overrides it, unless the mode is COMPLIANCE or is unknown
/// to this build.
fn is_retained(lock: &LockRow, now_ms: u64, bypass: bool) -> bool {
    lock.until_ms > now_ms && !(bypass && lock.mode < COMPLIANCE)
}

/// Returns whether a legal hold or a retention period protects a version at the confirmed time `now_ms`.
pub(crate) fn is_locked(row: &KeyRow, now_ms: u64) -> bool {
    let lock = row.metadata.meta.as_ref().and_then(|meta| meta.lock.as_ref());
    lock.is_some_and(|lock| lock.legal_hold == Some(true) || is_retained(lock, now_ms, false))
}

/// Checks that neither a legal hold nor a retention period prevents deleting a version.
pub(crate) fn check_delete(tx: &Tx<'_>, row: &KeyRow, bypass: bool) -> Result<(), Error> {
    let Some(lock) = row.metadata.meta.as_ref().and_then(|meta| meta.lock.as_ref()) else { return Ok(()) };
    let text = match (lock.legal_hold == Some(true), is_retained(lock, tx.expiry_ms, bypass)) {
        (false, false) => return Ok(()),
        (true, _) => "the version is under legal hold".to_owned(),
        (false, true) if lock.until_ms <= tx.stamp.now_ms => format!(
            "the version is retained until {}, and the cluster's time is confirmed only up to {}; an admin can check \
             it with `ozone admin om time`",
            Utc::from_ms(lock.until_ms),
            Utc::from_ms(tx.expiry_ms)
        ),
        (false, true) => format!("the version is retained until {}", Utc::from_ms(lock.until_ms)),
    };
    Err(Error::new(ErrorCode::ObjectLocked, text))
}

impl Tx<'_> {
    /// Returns whether the caller requested to bypass governance retention and is allowed to.
    pub fn may_bypass(&self, bucket: &BucketRow, requested: bool) -> bool {
        requested && self.caller.require_owner(&bucket.owner, "retentions").is_ok()
    }
}

/// Validates a change to a version's retention or legal hold, and returns the new lock.
pub(crate) fn change(
    tx: &Tx<'_>,
    bucket: &BucketRow,
    lock: Option<LockRow>,
    change: &LockChange,
) -> Result<LockRow, CoreError> {
    if bucket.lock.is_none() {
        return Err(not_enabled().into());
    }
    let mut lock = lock.unwrap_or_default();
    let now_ms = tx.stamp.now_ms;
    if let Some((mode, until_ms)) = change.retention {
        check_time(&LockRow { mode, until_ms, legal_hold: None }, now_ms)?;
        let is_extension = mode == lock.mode && until_ms >= lock.until_ms;
        if !is_extension && is_retained(&lock, tx.expiry_ms, tx.may_bypass(bucket, change.bypass)) {
            let text = format!(
                "the version is retained until {}; retention can only be extended",
                Utc::from_ms(lock.until_ms)
            );
            return Err(Error::new(ErrorCode::ObjectLocked, text).into());
        }
        lock.mode = mode;
        lock.until_ms = until_ms;
    }
    if lock.legal_hold == Some(true) && change.legal_hold == Some(false) {
        check_weakening(tx, bucket, "remove a legal hold")?;
    }
    lock.legal_hold = change.legal_hold.or(lock.legal_hold);
    Ok(lock)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::command::*;
    use crate::core::invariants;
    use crate::core::lifecycle::test_support::{Worker, put_rules, run_due_work};
    use crate::core::test_support::{CoreFixture, address, bucket, delete, name, put};
    use crate::tables::version;
    use ozone_kvstore::Read;
    use ozone_proto::om::v1::{Lifecycle, lifecycle::Rule, om_response::Op};
    use prost::Message;

    const GOVERNANCE: u32 = 1;

    struct Test {
        fixture: CoreFixture,
        bucket: Address,
    }

    impl Test {
        /// Creates a bucket with object lock, owned by alice.
        fn new(lock: BucketLockRow) -> Self {
            let mut fixture = CoreFixture::new(1);
            let bucket_address = address(&("s3v".into(), "locked".into()));
            let create =
                CreateBucket { lock: Some(lock), ..bucket(bucket_address.clone(), "alice", Layout::ObjectStore) };
            fixture.run(Command::CreateBucket(create)).unwrap();
            Self { fixture, bucket: bucket_address }
        }

        fn put_version(&mut self, lock: Option<LockRow>) -> Result<VersionId, ErrorCode> {
            let mut commit = put(self.bucket.clone(), b"k", "alice", "x");
            commit.object().metadata.meta = lock.map(|lock| MetaRow { lock: Some(lock), ..MetaRow::default() });
            match self.fixture.run(Command::CommitKey(commit))? {
                Op::KeyCommitted(committed) => Ok(VersionId::parse(&committed.version).unwrap()),
                other => panic!("{other:?}"),
            }
        }

        fn set_lock(
            &mut self,
            retention: Option<(u32, u64)>,
            legal_hold: Option<bool>,
            bypass: bool,
        ) -> Result<(), ErrorCode> {
            let change = MetaChange::Lock(LockChange { retention, legal_hold, bypass });
            let set =
                SetMeta { address: self.bucket.clone(), key: name(b"k"), version: None, if_generation: 0, change };
            self.fixture.run(Command::SetMeta(set)).map(drop)
        }

        fn delete(&mut self, version: &VersionId, bypass: bool) -> Result<(), ErrorCode> {
            let Command::DeleteKey(delete) = delete(self.bucket.clone(), b"k") else { unreachable!() };
            let delete = DeleteKey { version: Some(version.clone()), bypass, ..delete };
            self.fixture.run(Command::DeleteKey(delete)).map(drop)
        }
    }

    #[test]
    fn retention_is_enforced_until_it_expires() {
        let (now, locked) = (CoreFixture::new(1).now_ms, Err(ErrorCode::ObjectLocked));
        let (early, late) = (now + 1000, now + 2000);
        // Each case has the current retention, the requested retention, and the outcomes without and with bypass.
        for (current, requested, without_bypass, with_bypass) in [
            ((GOVERNANCE, early), (GOVERNANCE, late), Ok(()), Ok(())),
            ((GOVERNANCE, late), (GOVERNANCE, early), locked, Ok(())),
            ((GOVERNANCE, late), (COMPLIANCE, late), locked, Ok(())),
            ((GOVERNANCE, late), (0, 0), locked, Ok(())),
            ((COMPLIANCE, early), (COMPLIANCE, late), Ok(()), Ok(())),
            ((COMPLIANCE, late), (COMPLIANCE, early), locked, locked),
            ((COMPLIANCE, late), (GOVERNANCE, late), locked, locked),
            ((COMPLIANCE, late), (0, 0), locked, locked),
            ((0, 0), (COMPLIANCE, early), Ok(()), Ok(())),
        ] {
            let (mode, until_ms) = current;
            let setup = || {
                let mut test = Test::new(BucketLockRow::default());
                let version =
                    test.put_version((mode != 0).then_some(LockRow { mode, until_ms, legal_hold: None })).unwrap();
                (test, version)
            };
            for (bypass, expected) in [(false, without_bypass), (true, with_bypass)] {
                let (mut test, version) = setup();
                let can_delete = mode == 0 || bypass && mode == GOVERNANCE;
                assert_eq!(test.delete(&version, bypass).is_ok(), can_delete, "{current:?} {bypass}");
                let (mut test, version) = setup();
                assert_eq!(
                    test.set_lock(Some(requested), None, bypass),
                    expected,
                    "{current:?} {requested:?} {bypass}"
                );
                test.fixture.now_ms = late;
                assert_eq!(test.delete(&version, false), Ok(()), "the retention has expired");
            }
        }
        let mut test = Test::new(BucketLockRow::default());
        assert_eq!(
            test.put_version(Some(LockRow { mode: 1, until_ms: now, legal_hold: None })),
            Err(ErrorCode::InvalidArgument)
        );
        test.put_version(None).unwrap();
        assert_eq!(test.set_lock(Some((1, now)), None, true), Err(ErrorCode::InvalidArgument));
    }

    #[test]
    fn locks_end_and_objects_expire_only_by_the_confirmed_time() {
        let mut test = Test::new(BucketLockRow { mode: COMPLIANCE, days: 30, years: 0 });
        let retained = test.put_version(None).unwrap();
        let by = Caller { user: "alice".into(), ..Caller::default() };
        let rules = vec![Rule { expire_days: 30, ..Rule::default() }];
        let document = Some(Lifecycle { rules }.encode_to_vec().into());
        let (address, kind) = (test.bucket.clone(), SettingKind::Lifecycle);
        test.fixture.run(Command::PutSetting { address, caller: by, kind, document }).unwrap();
        run_due_work(&mut test.fixture);
        test.fixture.expiry_ms = test.fixture.now_ms;
        let expires = |test: &mut Test| {
            test.fixture.now_ms += 40 * DAY_MS;
            // The leader plans by a later time than the one that is confirmed when the commands execute.
            let confirmed_ms = std::mem::replace(&mut test.fixture.expiry_ms, u64::MAX);
            let commands = Worker::default().plan(&mut test.fixture).unwrap();
            test.fixture.expiry_ms = confirmed_ms;
            commands.into_iter().for_each(|command| drop(test.fixture.run(command).unwrap()));
            test.fixture.apply(0);
            crate::core::lookup(&test.fixture.view(), &test.bucket, &name(b"k")).is_err()
        };
        assert!(!expires(&mut test));
        assert_eq!(test.delete(&retained, true), Err(ErrorCode::ObjectLocked));
        assert_eq!(test.set_lock(Some((GOVERNANCE, u64::MAX >> 20)), None, true), Err(ErrorCode::ObjectLocked));
        test.fixture.expiry_ms = u64::MAX;
        assert!(expires(&mut test));
        assert_eq!(test.delete(&retained, false), Ok(()));
    }

    #[test]
    fn no_operation_deletes_a_locked_version() {
        let mut test = Test::new(BucketLockRow { mode: COMPLIANCE, days: 0, years: 1 });
        let retained = test.put_version(None).unwrap();
        let one_year_later = test.fixture.now_ms + 365 * DAY_MS;
        // A plain delete only adds a delete marker.
        test.fixture.run(delete(test.bucket.clone(), b"k")).unwrap();
        let by = Caller { user: "alice".into(), ..Caller::default() };
        let rules = vec![Rule { expire_days: 1, noncurrent_days: 1, ..Rule::default() }];
        let document = Some(Lifecycle { rules }.encode_to_vec().into());
        let (address, kind) = (test.bucket.clone(), SettingKind::Lifecycle);
        test.fixture.run(Command::PutSetting { address, caller: by.clone(), kind, document }).unwrap();
        test.fixture.now_ms = one_year_later - 1;
        run_due_work(&mut test.fixture);
        let keys = vec![Ok((name(b"k"), Some(retained.clone())))];
        let delete_keys = Command::DeleteKeys { address: test.bucket.clone(), keys, bypass: true };
        let Op::Deleted(reply) = test.fixture.run(delete_keys).unwrap() else { panic!() };
        assert_eq!(reply.errors[0].code, ErrorCode::ObjectLocked as u32);
        assert_eq!(test.delete(&retained, true), Err(ErrorCode::ObjectLocked));
        let drop_bucket = Command::DeleteBucket { address: test.bucket.clone() };
        assert_eq!(test.fixture.run(drop_bucket).err(), Some(ErrorCode::BucketNotEmpty));
        let change = BucketChange { versioning: Some(Versioning::Suspended), ..BucketChange::default() };
        let suspend = Command::UpdateBucket { address: test.bucket.clone(), caller: by, change };
        assert_eq!(test.fixture.run(suspend).err(), Some(ErrorCode::InvalidBucketState));

        test.fixture.now_ms = one_year_later + 2 * DAY_MS;
        run_due_work(&mut test.fixture);
        assert_eq!(test.delete(&retained, false), Ok(()), "the version is already expired or can now be deleted");
        assert_eq!(invariants::check(&test.fixture.store).unwrap(), Vec::<String>::new());
    }

    #[test]
    fn locked_version_expires_when_its_retention_or_its_legal_hold_ends() {
        let mut test = Test::new(BucketLockRow::default());
        let rules = vec![Rule { noncurrent_days: 1, ..Rule::default() }];
        test.fixture.run(put_rules(&test.bucket, rules)).unwrap();
        let held = test.put_version(Some(LockRow { mode: 0, until_ms: 0, legal_hold: Some(true) })).unwrap();
        test.put_version(Some(LockRow { mode: COMPLIANCE, until_ms: 10 * DAY_MS - 1, legal_hold: None })).unwrap();
        test.put_version(None).unwrap();
        let noncurrent_on = |test: &mut Test, day| {
            test.fixture.now_ms = day * DAY_MS;
            run_due_work(&mut test.fixture);
            let rows = test.fixture.store.scan_prefix(version::TABLE, &[], std::ops::Bound::Unbounded);
            rows.unwrap().count()
        };
        assert_eq!([9, 10, 100].map(|day| noncurrent_on(&mut test, day)), [2, 1, 1]);
        let change = MetaChange::Lock(LockChange { retention: None, legal_hold: Some(false), bypass: false });
        let set =
            SetMeta { address: test.bucket.clone(), key: name(b"k"), version: Some(held), if_generation: 0, change };
        test.fixture.run(Command::SetMeta(set)).unwrap();
        assert_eq!([100, 101].map(|day| noncurrent_on(&mut test, day)), [1, 0]);
    }

    #[test]
    fn legal_hold_cannot_be_bypassed() {
        let mut test = Test::new(BucketLockRow::default());
        let version = test.put_version(Some(LockRow { mode: 0, until_ms: 0, legal_hold: Some(true) })).unwrap();
        test.fixture.now_ms += 1000 * DAY_MS;
        assert_eq!(test.delete(&version, true), Err(ErrorCode::ObjectLocked));
        test.set_lock(None, Some(false), false).unwrap();
        assert_eq!(test.delete(&version, false), Ok(()));
    }

    #[test]
    fn unknown_or_corrupt_lock_is_not_ignored() {
        let mut test = Test::new(BucketLockRow { mode: COMPLIANCE + 1, days: 1, years: 0 });
        let version = test.put_version(None).unwrap();
        assert_eq!(test.delete(&version, true), Err(ErrorCode::ObjectLocked));
        assert_eq!(test.set_lock(Some((0, 0)), None, true), Err(ErrorCode::ObjectLocked));

        let lock = Some(BucketLockRow { mode: COMPLIANCE, days: 1, years: 0 });
        let mut stored = BucketRow { lock, ..BucketRow::default() }.encode_to_vec();
        // Make the varint of the number of days unterminated.
        *stored.last_mut().unwrap() = 0xff;
        let read = crate::tables::decode::<BucketRow>(crate::tables::bucket::TABLE, stored.into());
        assert!(matches!(read, Err(ozone_kvstore::Error::Corrupt { .. })));
    }

    #[test]
    fn retention_uses_calendar_years() {
        let row = |days, years| BucketLockRow { mode: 1, days, years };
        let now = ozone_common::time::parse_iso_8601("2024-02-29T12:00:00Z").unwrap();
        for (lock, text) in [
            (row(1, 0), "2024-03-01T12:00:00.000Z"),
            (row(0, 1), "2025-03-01T12:00:00.000Z"),
            (row(0, 4), "2028-02-29T12:00:00.000Z"),
        ] {
            assert_eq!(Utc::from_ms(retain_until_ms(&lock, now)).to_string(), text);
        }
    }
}
