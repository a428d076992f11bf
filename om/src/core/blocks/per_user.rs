//! Counts the grants, their bytes and the open files of each user who connects directly, so that one user cannot
//! exhaust them. Datanodes accept no more than a grant's token allows, so the bytes bound the user's uncommitted data.
//!
//! Gateways and admins are not counted, because one gateway serves many users from the same grants.

use std::collections::BTreeMap;

use ozone_common::config::ByteSize;
use ozone_common::{Error, ErrorCode};

use crate::core::CoreError;
use crate::core::transaction::Tx;
use crate::tables::meta::{self, UserCounter};

/// LIMIT: live grants per user. A writing process holds a few.
const GRANTS_MAX: u64 = 16_384;
/// LIMIT: open files per user.
const OPEN_FILES_MAX: u64 = 65_536;

/// The counters that the current command has changed, by kind and user.
pub(crate) type UserCounts = BTreeMap<(UserCounter, String), u64>;

impl Tx<'_> {
    /// Returns the user to whom the caller's grants and leases belong, or an empty string for a gateway or an admin's
    /// certificate.
    pub fn direct_user(&self) -> &str {
        if self.caller.direct { &self.caller.user } else { "" }
    }

    /// Adds `amount` to a counter of the caller, and returns the user that the new row must record.
    ///
    /// # Errors
    /// `LimitExceeded` if the user has too many grants or files.
    pub fn charge_user(&mut self, counter: UserCounter, amount: u64) -> Result<String, CoreError> {
        let user = self.direct_user().to_owned();
        if user.is_empty() || amount == 0 {
            return Ok(user);
        }
        let count = self.user_count(counter, &user)?;
        *count = count.saturating_add(amount);
        let limit = match counter {
            UserCounter::Grants if *count > GRANTS_MAX => format!("{GRANTS_MAX} block grants"),
            UserCounter::OpenFiles if *count > OPEN_FILES_MAX => format!("{OPEN_FILES_MAX} open files"),
            _ => return Ok(user),
        };
        let text = format!("user `{user}` has the maximum of {limit}; stop some of the user's writers");
        Err(Error::new(ErrorCode::LimitExceeded, text).into())
    }

    /// Adds the bytes of a new grant to those of the caller.
    ///
    /// # Errors
    /// `Overloaded` if they exceed `allowance`. A busy writer releases a grant within seconds, so a retry may succeed.
    pub fn charge_bytes(&mut self, bytes: u64, allowance: u64) -> Result<(), CoreError> {
        let user = self.charge_user(UserCounter::GrantedBytes, bytes)?;
        if *self.user_count(UserCounter::GrantedBytes, &user)? <= allowance {
            return Ok(());
        }
        let text = format!(
            "the unfinished writes of user `{user}` have the maximum of {} in block grants, which follows the free \
             space and `om.uncommitted_max`; stop some of the user's writers, or upload in parts over S3",
            ByteSize(allowance)
        );
        Err(Error::new(ErrorCode::Overloaded, text).into())
    }

    /// Reverses [`Self::charge_user`] for a row that records `user`.
    pub fn refund_user(&mut self, counter: UserCounter, user: &str, amount: u64) -> Result<(), CoreError> {
        if !user.is_empty() && amount != 0 {
            let count = self.user_count(counter, user)?;
            *count = count.saturating_sub(amount);
        }
        Ok(())
    }

    fn user_count(&mut self, counter: UserCounter, user: &str) -> Result<&mut u64, CoreError> {
        let stored = meta::get_for_user(self.view, counter, user)?;
        Ok(self.user_counts.entry((counter, user.to_owned())).or_insert(stored))
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::id::GrantId;
    use ozone_common::replication::Replication;
    use ozone_kvstore::{Batch, Store};
    use ozone_proto::om::v1::om_response::Op;

    use super::*;
    use crate::core::command::{
        AcquireGrant, Caller, Command, CommandRequest, Layout, ObjectMetadata, OpenFile, OpenMode,
    };
    use crate::core::test_support::{CoreFixture, Outcome, address, bucket, client, name};
    use crate::tables::grant::GrantRange;

    const ALLOWANCE: u64 = 1 << 40;

    fn run(fixture: &mut CoreFixture, user: &str, direct: bool, command: Command) -> Outcome {
        let mut request = CommandRequest::from(command);
        request.caller = Caller { user: user.into(), direct, ..request.caller };
        fixture.run(request)
    }

    /// Returns a fixture in which the counter of `alice` has `value`.
    fn starting_at(counter: UserCounter, value: u64) -> CoreFixture {
        let (fixture, mut batch) = (CoreFixture::new(1), Batch::new());
        meta::put_for_user(&mut batch, counter, "alice", value);
        fixture.store.write(&batch).unwrap();
        fixture
    }

    fn count(fixture: &mut CoreFixture, counter: UserCounter, user: &str) -> u64 {
        fixture.apply(0);
        meta::get_for_user(&fixture.store, counter, user).unwrap()
    }

    /// Acquires a grant of two blocks of 50 bytes, with three replicas.
    fn acquire(fixture: &mut CoreFixture, user: &str, direct: bool) -> Result<GrantId, ErrorCode> {
        let container = fixture.sequence + 1;
        let command = Command::AcquireGrant(AcquireGrant {
            holder: client(0),
            replication: Replication::THREE,
            max_block_length: 50,
            ranges: vec![GrantRange { container, first_local: 0, count: 2, epoch: 1, epoch_increase: 0 }],
            ttl_ms: 1,
            min_replicas: 2,
            allowance: ALLOWANCE,
        });
        run(fixture, user, direct, command).map(|reply| match reply {
            Op::Grant(grant) => GrantId(grant.id),
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn limits_the_grants_and_their_bytes_of_each_direct_user() {
        for (counter, start, error) in [
            (UserCounter::Grants, GRANTS_MAX - 2, ErrorCode::LimitExceeded),
            (UserCounter::GrantedBytes, ALLOWANCE - 600, ErrorCode::Overloaded),
        ] {
            let fixture = &mut starting_at(counter, start);
            let callers = [("alice", true), ("alice", true), ("bob", true), ("alice", false)];
            let grants = callers.map(|(user, direct)| acquire(fixture, user, direct).unwrap()).to_vec();
            assert_eq!(acquire(fixture, "alice", true), Err(error));
            fixture.now_ms += 1;
            fixture.run(Command::ExpireGrants { grants }).unwrap();
            assert_eq!(["alice", "bob"].map(|user| count(fixture, counter, user)), [start, 0]);
        }
    }

    #[test]
    fn grant_from_before_the_upgrade_is_neither_charged_nor_refunded() {
        let fixture = &mut CoreFixture::new(1);
        let [old, new] = [crate::migrate::test_support::WITHOUT_WORK, crate::tables::LAYOUT].map(|layout| {
            fixture.layout = layout;
            acquire(fixture, "alice", true).unwrap()
        });
        for (grant, remaining) in [(old, 300), (new, 0)] {
            fixture.run(Command::ReleaseGrant { holder: client(0), grant }).unwrap();
            assert_eq!(count(fixture, UserCounter::GrantedBytes, "alice"), remaining);
        }
    }

    #[test]
    fn limits_the_open_files_of_each_direct_user() {
        let fixture = &mut starting_at(UserCounter::OpenFiles, OPEN_FILES_MAX - 2);
        let address = address(&("vol".to_owned(), "files".to_owned()));
        fixture.run(Command::CreateBucket(bucket(address.clone(), "alice", Layout::FileSystemOptimized))).unwrap();
        let open = |path: &str| {
            Command::OpenFile(OpenFile {
                address: address.clone(),
                path: name(path.as_bytes()),
                holder: "writer".into(),
                mode: OpenMode::Overwrite,
                metadata: ObjectMetadata::default(),
                require_parent: false,
                call_id: 0,
            })
        };
        // An overwrite ends the file's earlier lease, so it succeeds at the limit.
        for (user, direct, path, error) in [
            ("alice", true, "a", None),
            ("alice", true, "b", None),
            ("alice", true, "c", Some(ErrorCode::LimitExceeded)),
            ("alice", true, "b", None),
            ("alice", false, "c", None),
            ("bob", true, "a", None),
            ("alice", true, "d", None),
        ] {
            assert_eq!(run(fixture, user, direct, open(path)).err(), error, "{user} {path}");
        }
        fixture.run(Command::RecoverLease { address: address.clone(), path: name(b"a") }).unwrap();
        assert_eq!(count(fixture, UserCounter::OpenFiles, "alice"), OPEN_FILES_MAX);
        assert_eq!(count(fixture, UserCounter::OpenFiles, "bob"), 0);
    }
}
