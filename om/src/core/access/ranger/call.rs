//! The engines that one request can use, and the record of what it has asked them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use ozone_ranger::{Access, Decision, Engine, Kind, Outcome, PolicyInfo, Request, Resource};
use parking_lot::Mutex;

use crate::core::CoreError;

/// LIMIT: checks that one request records, which covers a batch of deletes.
const CHECKS_MAX: usize = 1024;

/// The engines that this OM has loaded, by the digest of their documents. A request uses the one that its own view of
/// the rows names, so an OM that is behind never applies old policies.
pub(crate) type Engines = BTreeMap<Bytes, Arc<Engine>>;

/// The object of a check, as Ranger names it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Subject {
    Path(Vec<u8>),
    File(Vec<u8>),
    Volume(String),
    /// A volume, a bucket, and a key or nothing.
    InBucket(String, String, Vec<u8>),
}

/// A check that has allowed or refused a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Check {
    /// The final result, which modes may have decided. Refusals sort first.
    pub is_allowed: bool,
    pub(super) digest: Bytes,
    pub(super) subject: Subject,
    pub(super) owner: String,
    /// The index in [`Access::ALL`].
    pub(super) access: usize,
    /// Ranger's own result, and the policy that decided it.
    pub(super) outcome: Outcome,
    pub(super) policy: Option<PolicyInfo>,
}

pub(super) struct Call {
    pub engines: Arc<Engines>,
    pub now_ms: u64,
    pub address: Option<IpAddr>,
    /// The number of questions to the engines so far, weighted by their lengths.
    pub questions: AtomicUsize,
    /// The first failure to read a row. The questions to the engines cannot fail, and count that as a deny.
    pub failure: Mutex<Option<CoreError>>,
    /// A set, because the OM can check one request several times.
    checks: Mutex<BTreeSet<Check>>,
}

/// The part of a caller that Ranger needs. With the default, which has no engines, bound buckets refuse the caller.
#[derive(Clone, Default)]
pub struct RangerCall(pub(super) Option<Arc<Call>>);

impl Call {
    pub fn record(&self, check: Check, kind: Kind) {
        let mut checks = self.checks.lock();
        // Ranger's HDFS plugin audits only the last of the checks that a call has passed.
        if kind == Kind::Hdfs && checks.last().is_some_and(|last| last.is_allowed) {
            checks.pop_last();
        }
        checks.insert(check);
        if checks.len() > CHECKS_MAX {
            checks.pop_last();
        }
    }
}

impl RangerCall {
    /// Starts the record of a request from `address`.
    pub(crate) fn new(engines: Arc<Engines>, now_ms: u64, address: Option<IpAddr>) -> Self {
        let (questions, failure, checks) = Default::default();
        Self(Some(Arc::new(Call { engines, now_ms, address, questions, failure, checks })))
    }

    /// Returns a separate record for further checks, which must not displace the request's own in the audit log.
    pub(crate) fn aside(&self) -> Self {
        self.0.as_ref().map_or_else(Self::default, |call| Self::new(call.engines.clone(), call.now_ms, call.address))
    }

    /// Moves the refusals of a record from [`Self::aside`] into this one.
    pub(crate) fn adopt_refusals(&self, aside: &Self) {
        let Some((call, aside)) = self.0.as_ref().zip(aside.0.as_ref()) else { return };
        let checks = std::mem::take(&mut *aside.checks.lock());
        call.checks.lock().extend(checks.into_iter().filter(|check| !check.is_allowed));
    }

    /// Returns whether this OM has the policies of any service.
    pub(crate) const fn has_engines(&self) -> bool {
        self.0.is_some()
    }

    /// Fails if a row could not be read for a question, whose answer was then a deny.
    pub(crate) fn require_complete(&self) -> Result<(), CoreError> {
        self.0.as_ref().and_then(|call| call.failure.lock().take()).map_or(Ok(()), Err)
    }

    /// Passes each recorded check to `visit`, the refusals first, with Ranger's decision on it. Clears the record.
    pub(crate) fn replay(
        &self,
        (user, groups): (&str, &[String]),
        mut visit: impl FnMut(&Check, &Engine, &Request<'_>, Decision<'_>),
    ) {
        let Some(call) = &self.0 else { return };
        let checks = std::mem::take(&mut *call.checks.lock());
        for check in &checks {
            let Some(engine) = call.engines.get(&check.digest) else { continue };
            let resource = match &check.subject {
                Subject::Path(path) => Resource::Path(path),
                Subject::File(path) => Resource::File(path),
                Subject::Volume(volume) => Resource::Volume(volume),
                Subject::InBucket(volume, bucket, key) if key.is_empty() => Resource::Bucket(volume, bucket),
                Subject::InBucket(volume, bucket, key) => Resource::Key(volume, bucket, key),
            };
            let (owner, access) = (&check.owner, Access::ALL[check.access]);
            let (time_ms, address) = (call.now_ms, call.address);
            // The decision is already made, and Ranger's audit rules ignore unconfirmed groups.
            let request = Request { user, groups, unconfirmed_groups: &[], owner, resource, access, time_ms, address };
            visit(check, engine, &request, Decision { outcome: check.outcome, policy: check.policy.as_ref() });
        }
    }
}

impl fmt::Debug for RangerCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} engines", self.0.as_ref().map_or(0, |call| call.engines.len()))
    }
}

impl PartialEq for RangerCall {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }
}

impl Eq for RangerCall {}
