//! Counts the grants and open files of each user who connects directly, so that one user cannot exhaust them.
//!
//! Gateways and admins are not counted, because one gateway serves many users from the same grants.

use std::collections::BTreeMap;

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

const fn limit(counter: UserCounter) -> (u64, &'static str) {
    match counter {
        UserCounter::Grants => (GRANTS_MAX, "block grants"),
        UserCounter::OpenFiles => (OPEN_FILES_MAX, "open files"),
    }
}

impl Tx<'_> {
    /// Returns the user to whom the caller's grants and leases belong, or an empty string for a gateway or an admin's
    /// certificate.
    pub fn direct_user(&self) -> &str {
        if self.caller.direct { &self.caller.user } else { "" }
    }

    /// Counts a new grant or open file of the caller, and returns the user that its row must record.
    ///
    /// # Errors
    /// `LimitExceeded` if the user already has the maximum.
    pub fn charge_user(&mut self, counter: UserCounter) -> Result<String, CoreError> {
        let user = self.direct_user().to_owned();
        if !user.is_empty() {
            let (count, (max, items)) = (self.user_count(counter, &user)?, limit(counter));
            if *count >= max {
                let text = format!("user `{user}` has the maximum of {max} {items}; stop some of the user's writers");
                return Err(Error::new(ErrorCode::LimitExceeded, text).into());
            }
            *count += 1;
        }
        Ok(user)
    }

    /// Reverses [`Self::charge_user`] for a row that records `user`.
    pub fn refund_user(&mut self, counter: UserCounter, user: &str) -> Result<(), CoreError> {
        if !user.is_empty() {
            let count = self.user_count(counter, user)?;
            *count = count.saturating_sub(1);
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

    fn run(fixture: &mut CoreFixture, user: &str, direct: bool, command: Command) -> Outcome {
        let mut request = CommandRequest::from(command);
        request.caller = Caller { user: user.into(), direct, ..request.caller };
        fixture.run(request)
    }

    /// Returns a fixture in which `alice` is two short of the limit.
    fn near_limit(counter: UserCounter) -> CoreFixture {
        let (fixture, mut batch) = (CoreFixture::new(1), Batch::new());
        meta::put_for_user(&mut batch, counter, "alice", limit(counter).0 - 2);
        fixture.store.write(&batch).unwrap();
        fixture
    }

    fn count(fixture: &mut CoreFixture, counter: UserCounter, user: &str) -> u64 {
        fixture.apply(0);
        meta::get_for_user(&fixture.store, counter, user).unwrap()
    }

    #[test]
    fn limits_the_grants_of_each_direct_user() {
        let fixture = &mut near_limit(UserCounter::Grants);
        let mut acquire = |user: &str, direct: bool| {
            let container = fixture.sequence + 1;
            let command = Command::AcquireGrant(AcquireGrant {
                holder: client(0),
                replication: Replication::THREE,
                max_block_length: 100,
                ranges: vec![GrantRange { container, first_local: 0, count: 1, epoch: 1, epoch_increase: 0 }],
                ttl_ms: 1,
                min_replicas: 2,
            });
            run(fixture, user, direct, command).map(|reply| match reply {
                Op::Grant(grant) => GrantId(grant.id),
                other => panic!("{other:?}"),
            })
        };
        let callers = [("alice", true), ("alice", true), ("bob", true), ("alice", false)];
        let grants = callers.map(|(user, direct)| acquire(user, direct).unwrap()).to_vec();
        assert_eq!(acquire("alice", true), Err(ErrorCode::LimitExceeded));
        fixture.now_ms += 1;
        fixture.run(Command::ExpireGrants { grants }).unwrap();
        assert_eq!(count(fixture, UserCounter::Grants, "alice"), GRANTS_MAX - 2);
        assert_eq!(count(fixture, UserCounter::Grants, "bob"), 0);
    }

    #[test]
    fn limits_the_open_files_of_each_direct_user() {
        let fixture = &mut near_limit(UserCounter::OpenFiles);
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
