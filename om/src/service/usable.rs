//! Finds the buckets that a user may use: for listings, and before blocks are granted.
//!
//! Neither question names a key, and no tree is searched. A user who may pass the root of a bucket with modes therefore
//! counts as its user, because any directory below may be shared.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::acl::Right;
use ozone_common::name::{BucketName, VolumeName};
use ozone_iam::Action;
use ozone_kvstore::Read;
use ozone_proto::om::v1::{self as om, om_request::Op};
use ozone_ranger::{Access, Kind, Outcome};

use super::read_check::CallerRights;
use crate::core::access::EXECUTE;
use crate::core::access::policy::{Needs, Scope, Standard, Target};
use crate::core::access::ranger::Ranger;
use crate::core::buckets::link;
use crate::core::command::{Address, Caller, Operation, RequiredAccess};
use crate::core::{CoreError, NamespaceView};
use crate::prepare::{access, operations};
use crate::tables::bucket::{self, BucketRow};

/// Turns a denial into `false`.
fn passes(outcome: Result<bool, CoreError>) -> Result<bool, CoreError> {
    match outcome {
        Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => Ok(false),
        outcome => outcome,
    }
}

/// Returns the bucket behind any links, or `None` if they lead nowhere.
fn source(view: &dyn Read, address: &Address) -> Result<Option<(Address, BucketRow)>, CoreError> {
    match link::follow(view, address) {
        Ok((source, row)) => Ok(Some((source.unwrap_or_else(|| address.clone()), row))),
        Err(CoreError::Rejected(_)) => Ok(None),
        Err(stop) => Err(stop),
    }
}

/// Returns whether only Ranger's policies can allow anything in a bucket.
fn is_decided_by_ranger(row: &BucketRow) -> bool {
    row.ranger.as_ref().is_some_and(|binding| binding.path.is_empty() || binding.ignores_modes)
}

/// Returns whether a policy of Ranger may allow one of `accesses` anywhere in a bound bucket.
fn ranger_may_allow(
    view: &NamespaceView<'_>,
    caller: &Caller,
    (address, row): &(Address, BucketRow),
    accesses: &[Access],
) -> Result<bool, CoreError> {
    let Some(ranger) = Ranger::of(view, caller, (address, row))? else { return Ok(true) };
    let owner = if ranger.kind() == Kind::Ozone { ranger.enter(view, row)? } else { row.owner.clone() };
    let may_allow =
        |access| ranger.may_allow_below(b"", access) || ranger.ask(b"", &owner, access).outcome == Outcome::Allowed;
    Ok(accesses.iter().copied().any(may_allow) || caller.superuser && ranger.kind() == Kind::Hdfs)
}

impl CallerRights {
    /// Checks `required` and `needs`, and returns the caller with the result of the policies.
    fn pass(
        &self,
        view: &NamespaceView<'_>,
        required: Vec<RequiredAccess>,
        needs: Needs,
        is_s3: bool,
    ) -> Result<Caller, CoreError> {
        let standard = Standard::of_request(is_s3 || self.settings.enforces_acls(&self.caller));
        let mut check = self.check(view, required, Some(needs), standard)?;
        check.run(view)?;
        Ok(check.caller)
    }

    /// Returns whether a listing shows a volume of `owner`.
    pub fn may_see_volume(&self, view: &NamespaceView<'_>, name: &str, owner: &str) -> Result<bool, CoreError> {
        if self.caller.admin || self.caller.is(owner) {
            return Ok(true);
        }
        let info = Op::InfoVolume(om::InfoVolume { volume: name.to_owned() });
        passes(self.check_for(view, &info).and_then(|mut check| check.run(view).map(|_| true)))
    }

    /// Returns whether a listing of `volume` shows the caller's own buckets even if their policies or modes refuse the
    /// caller. It does not if the caller's identity or session policies lack `ListAllMyBuckets`.
    pub fn sees_own_buckets(&self, view: &NamespaceView<'_>, volume: &str, is_s3: bool) -> Result<bool, CoreError> {
        let needs = Needs::new(Scope::Volume(volume.to_owned(), String::new()));
        let required = vec![RequiredAccess::to_pass(VolumeName::new(volume)?)];
        passes(self.pass(view, required, needs.grant(Action::ListAllMyBuckets, Target::Bucket), is_s3).map(|_| true))
    }

    /// Returns whether the caller may use a bucket, or any part of it.
    pub fn may_use(&self, view: &NamespaceView<'_>, address: &Address, is_s3: bool) -> Result<bool, CoreError> {
        let info = Op::InfoBucket(om::InfoBucket { address: Some(address.to_wire()) });
        let Some(needs) = operations::s3_actions(&info)? else { return Ok(false) };
        let found = source(view, address)?;
        if let Some(found) = found.as_ref().filter(|(_, row)| is_decided_by_ranger(row)) {
            let caller = self.pass(view, vec![RequiredAccess::to_reach(address.clone())], needs, is_s3);
            let accesses = [Access::Read, Access::Write, Access::List];
            return passes(caller.and_then(|caller| ranger_may_allow(view, &caller, found, &accesses)));
        }
        // Without native ACLs, S3 still admits nobody whom neither its own rules, nor modes, nor Ranger admit.
        let needs_policy = is_s3
            && !self.settings.acl_enabled
            && found.is_none_or(|(_, row)| !row.is_shared() && row.ranger.is_none());
        let caller = self.pass(view, operations::required_access(&info)?, needs, is_s3);
        passes(caller.map(|caller| caller.policy_allows || !needs_policy))
    }

    /// Returns false only if the caller may write no key of a bucket.
    pub fn may_write(&self, view: &NamespaceView<'_>, address: &Address) -> Result<bool, CoreError> {
        let Some(found) = source(view, address)? else { return Ok(false) };
        let needs = Needs::new(Scope::Bucket(address.clone())).grant(Action::PutObject, Target::SomeKey);
        if is_decided_by_ranger(&found.1) {
            let caller = self.pass(view, vec![RequiredAccess::to_reach(address.clone())], needs, false);
            return passes(caller.and_then(|caller| ranger_may_allow(view, &caller, &found, &[Access::Write])));
        }
        let required =
            access::in_bucket(&Some(address.to_wire()), Right::Write, Bytes::new(), Operation::Access(EXECUTE))?;
        passes(self.pass(view, required, needs, false).map(|_| true))
    }

    /// Returns a bucket in which the caller [may write](Self::may_write). It tries `likely` first.
    ///
    /// LIMIT: like a listing, this can examine 100,000 buckets.
    pub fn find_writable(
        &self,
        view: &NamespaceView<'_>,
        likely: Option<Address>,
    ) -> Result<Option<Address>, CoreError> {
        let all = view.scan_prefix(bucket::TABLE, &[], Bound::Unbounded)?.map(|entry| {
            let key = entry?.0;
            let (volume, name) = bucket::split(&key)?;
            Ok::<_, CoreError>(Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(name)? })
        });
        for address in likely.map(Ok).into_iter().chain(all) {
            let address = address?;
            if self.may_write(view, &address)? {
                return Ok(Some(address));
            }
        }
        Ok(None)
    }
}
