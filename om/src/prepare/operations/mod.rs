//! Declares each operation once, with everything that authorization, the audit log and metrics need to know about it.
//!
//! The declarations are in this module's topic files, in the form that [`declare`] describes. `index!` below lists
//! them, so a request without a declaration does not compile.

use ozone_common::Error;
use ozone_proto::consensus::v1::{checkpoint_command, group_command};
use ozone_proto::om::v1::{self as om, authorize, om_request::Op};

pub use self::change::{PREFIX_RESTORE, of_secret};
pub use self::items::Items;
pub use self::resource::Resource;
use super::access::Required;
use super::authorize::Rule;
use super::needs::Needs;

/// How the service treats an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Is audited. The core checks its permissions when it executes the command.
    Change,
    /// A change that can alter a user's permissions, and so invalidates the cached principals.
    IdentityChange,
    /// Changes nothing that users see. The service checks its permissions before the handler runs.
    Read,
    /// A read whose handler **must** check the permissions itself, against the rows that it returns.
    SelfCheckedRead,
    /// A read that does not count as traffic, because it would make an idle cluster look busy.
    Probe,
    /// A read that is exempt from rate limits, because a refusal would fail transfers that were already admitted.
    Renewal,
}

/// The length of a request's lists, their maximum length, and the name of their items. The work of authorizing and
/// executing a request grows with its lists and delays all other commands.
type Bound = (usize, usize, &'static str);

/// The bound of a request that has no list, or whose handler limits it before any work depends on its length.
const NO_LIST: Bound = (0, 0, "");

/// LIMIT: ACL entries, extended attributes or bucket settings that one request names.
const ITEMS_MAX: usize = 1024;

/// An operation whose request has the type `R`.
struct Declaration<R> {
    name: &'static str,
    kind: Kind,
    rule: Rule,
    resource: fn(&R) -> Resource,
    bound: fn(&R) -> Bound,
    s3: fn(&R) -> Result<Option<Needs>, Error>,
    native: fn(&R) -> Required,
}

/// Declares operations. No part of a declaration is optional:
///
/// ```text
///   Action = "AUDIT_NAME", Kind, Rule, resource, bound => {
///       s3: the S3 actions that have the same effect, or `None`,
///       native: the native ACL and POSIX permissions that it requires,
///   }
/// ```
/// The expressions see the request as `r`. Its type is `om::Action`, unless another follows the action in parentheses.
/// `rule_only` replaces the braces if no policy or ACL applies, so that the rule and the handler decide alone.
macro_rules! declare {
    (|$r:ident| $(
        $action:ident $(($request:ty))? = $name:literal, $kind:ident, $rule:ident, $resource:expr, $bound:expr
            => $rights:tt
    )*) => {$(
        #[allow(non_upper_case_globals, unused_variables, reason = "the name is the action's; not all parts use `r`")]
        pub(super) const $action: super::Declaration<declare!(@request $action $($request)?)> = super::Declaration {
            name: $name,
            kind: super::Kind::$kind,
            rule: super::Rule::$rule,
            resource: |$r| $resource,
            bound: |$r| $bound,
            s3: |$r| declare!(@s3 $rights),
            native: |$r| declare!(@native $rights),
        };
    )*};
    (@request $action:ident) => { ozone_proto::om::v1::$action };
    (@request $action:ident $request:ty) => { $request };
    (@s3 rule_only) => { Ok(None) };
    (@native rule_only) => { Ok(Vec::new()) };
    (@s3 { s3: $s3:expr, native: $native:expr, }) => { Ok(Option::<super::Needs>::from($s3)) };
    (@native { s3: $s3:expr, native: $native:expr, }) => { $native };
}

mod buckets;
mod change;
mod cluster;
mod files;
mod items;
mod keys;
mod resource;
mod site;
mod users;
mod work;

/// Defines [`Action`], and the functions that find a request's declaration.
macro_rules! index {
    (
        |$r:ident| { $($variant:ident $(if $guard:expr)? => $topic:ident::$case:ident,)* }
        $($module:ident { $($action:ident)* })*
    ) => {
        index!(@all $r $($topic $case $variant [$($guard)?])* $($($module $action $action [])*)*);
    };
    (@all $r:ident $($module:ident $action:ident $variant:ident [$($guard:expr)?])*) => {
        /// The type of an OM operation.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Action {
            $($action,)*
        }

        impl Action {
            /// All actions, in the order of their discriminants.
            pub const ALL: &'static [Action] = &[$(Self::$action),*];

            /// Returns the action's name in the audit log and in metrics.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$action => $module::$action.name,)* }
            }

            /// Returns how the service treats the action.
            pub const fn kind(self) -> Kind {
                match self { $(Self::$action => $module::$action.kind,)* }
            }

            /// Returns the callers that may perform the action.
            pub const fn rule(self) -> Rule {
                match self { $(Self::$action => $module::$action.rule,)* }
            }
        }

        /// Returns the action and the resource of a request.
        pub fn classify(op: &Op) -> (Action, Resource) {
            match op { $(Op::$variant($r) $(if $guard)? => (Action::$action, ($module::$action.resource)($r)),)* }
        }

        fn bound(op: &Op) -> Bound {
            match op { $(Op::$variant($r) $(if $guard)? => ($module::$action.bound)($r),)* }
        }

        /// Returns the S3 actions of a request, or `None` if it concerns no bucket.
        ///
        /// # Errors
        /// Fails if the request contains an invalid name.
        pub fn s3_actions(op: &Op) -> Result<Option<Needs>, Error> {
            match op { $(Op::$variant($r) $(if $guard)? => ($module::$action.s3)($r),)* }
        }

        /// Returns the native ACL and POSIX permissions that a request requires.
        ///
        /// # Errors
        /// Fails if the request contains an invalid name.
        pub fn required_access(op: &Op) -> Required {
            match op { $(Op::$variant($r) $(if $guard)? => ($module::$action.native)($r),)* }
        }
    };
}

index! {
    // The content of these requests selects their action. All others have the action of their own name.
    |r| {
        ChangeAcl if r.object.as_ref().is_none_or(|object| object.bucket.is_empty()) => buckets::ChangeVolumeAcl,
        SetSnapshotSchedule if r.bucket.as_ref().is_none_or(|it| it.bucket.is_empty()) => buckets::SetVolumeSchedule,
        IssueSegmentKeys if r.work.is_some() => work::IssueWorkKeys,
        RewriteKey if r.work.is_some() => work::RewriteWork,
        PutRemote if r.dry_run => site::CheckRemote,
        ApplyMirror if site::changes_no_data(r) => site::DescribeMirror,
        PutAccessKey if r.dry_run => users::CheckAccessKey,
        Checkpoint if matches!(r.command, Some(checkpoint_command::Command::Create(_))) => cluster::CreateCheckpoint,
        Checkpoint => cluster::ReadCheckpoint,
        Group if matches!(r.command, Some(group_command::Command::Describe(_))) => cluster::DescribeGroup,
        Group => cluster::ChangeGroup,
    }
    buckets {
        CreateVolume InfoVolume ListVolumes UpdateVolume DeleteVolume CreateBucket InfoBucket ListBuckets UpdateBucket
        SetBucketReplication DeleteBucket PutSetting GetSetting LookupBucket GetUsage GetAcl ChangeAcl CheckAccess
        CreateSnapshot DeleteSnapshot RenameSnapshot InfoSnapshot ListSnapshots DiffSnapshots ListSnapshottable
        SetSnapshotSchedule GetSnapshotSchedule StartRestore PlanRestore GetRestore ListRestores CancelRestore
        BindRanger ChangeShare ListHolders
    }
    keys {
        AcquireGrant RenewGrant ReleaseGrant ReportFailedWrite RenewRead IssueSegmentKeys CommitKey RewriteKey LookupKey
        StatKeys ListKeys ListVersions SetTags SetLock SetS3Acl DeleteKey DeleteKeys InitiateUpload CommitPart ListParts
        ListUploads CompleteUpload AbortUpload Authorize
    }
    files {
        CreateDirectory UpdateDirectory RenameKey DeletePath GetStatus LookupInode ListStatus ListEntries
        GetContentSummary SetAttributes OpenFile SyncFile ResumeFile SetWriteStream GetWriteStream RecoverLease
        PollWriteStreams RenewLease ListOpenFiles ConcatFiles SetStorage
    }
    users {
        GetSecret SetSecret PutAccessKey RevokeSecret LookupSecret VerifyLogin IssueToken RenewToken CancelToken
        CancelUserTokens LookupToken PutPolicy ListPolicies ChangeIdentity ListIdentities ChangeTenantUser ListUsers
        GetUser ExplainAccess DescribeUser GetCaller ChangeUser CreateExpiringKey SetKeyExpiry PasswordLogin
        GetLoginMethods
    }
    work {
        StartConversion CancelConversion GetBucketWork GetWorkSummary LeaseWork LookupWork ReportWork CheckAccessLog
        ReportAccessLog
    }
    site {
        PutRemote DeleteRemote ListRemotes ChangeSite GetSiteStatus VerifySite LeaseSites PullSiteWork ReadMirror
        ApplyMirror
    }
    cluster {
        Status RollbackStatus GetCapacity GetSpace GetShardMap AddShard AcceptRollback ReleaseRestore PinBlocks
        NarrowPin UnpinBlocks ListDeleteHolds StartFsck GetFsck CancelFsck RepairFsck ListAffectedKeys GetStrictAccess
        CheckReplication EnableStrictAccess GetRangerStatus ConfirmRevocations
    }
}

impl Action {
    /// Returns whether the action is a change that is written to the audit log.
    pub const fn changes(self) -> bool {
        matches!(self.kind(), Kind::Change | Kind::IdentityChange)
    }
}

/// Returns the operation that an `Authorize` checks, or `None` if this version does not know it.
pub fn wrapped(request: &om::Authorize) -> Option<Op> {
    macro_rules! convert {
        ($($variant:ident)*) => {
            match request.op.clone()? { $(authorize::Op::$variant(inner) => Op::$variant(inner),)* }
        };
    }
    Some(convert!(
        CommitKey CommitPart LookupKey SetTags SetS3Acl SetLock GetSetting InfoBucket ListKeys SyncFile DeletePath
    ))
}

/// Checks the lengths of the lists in a request.
///
/// # Errors
/// `InvalidArgument` if a list is too long.
pub fn check_bounds(op: &Op) -> Result<(), Error> {
    let (count, max, items) = bound(op);
    if count > max {
        return Err(Error::invalid(format!("request for {count} {items} exceeds the maximum of {max}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ozone_common::limits::{DELETE_KEYS_MAX, STAT_KEYS_MAX};

    use super::*;

    fn list<T: Clone + Default>(length: usize) -> Vec<T> {
        vec![T::default(); length]
    }

    #[test]
    fn accepts_each_list_up_to_its_limit() {
        for excess in [0, 1] {
            let items = ITEMS_MAX + excess;
            for op in [
                Op::DeleteKeys(om::DeleteKeys { keys: list(DELETE_KEYS_MAX + excess), ..Default::default() }),
                Op::StatKeys(om::StatKeys { keys: list(STAT_KEYS_MAX + excess), bucket: None }),
                Op::ChangeAcl(om::ChangeAcl { entries: list(items), ..Default::default() }),
                Op::CreateBucket(om::CreateBucket { settings: list(items), ..Default::default() }),
                Op::SetAttributes(om::SetAttributes { removed: list(items), ..Default::default() }),
            ] {
                assert_eq!(check_bounds(&op).is_ok(), excess == 0, "{op:?}");
            }
        }
    }
}
