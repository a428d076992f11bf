//! The effect of each call on the model, and the outcomes that a state allows.
//!
//! The model has no clock. A lease that may have expired stays in the state until an outcome shows that it has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::ErrorCode;

use super::operation::{Call, Entry, Operation, Outcome, PLACEHOLDER_LEASES, Query, Reply};
use super::tree::{File, REPLICAS, Refusal, Tree};

/// The facts that apply to all states.
#[derive(Debug, Default)]
pub struct Rules {
    /// The bytes that extents refer to.
    pub pool: Bytes,
    /// Whether every byte counts [`REPLICAS`] times toward a quota.
    pub has_uniform_replication: bool,
    /// Whether faults may keep a live writer from renewing its lease.
    pub may_miss_renewals: bool,
    /// The leases of dropped and killed writers, which may end at any time.
    pub abandoned_leases: BTreeSet<u64>,
}

impl Rules {
    fn may_end(&self, lease: u64) -> bool {
        lease != 0 && (self.may_miss_renewals || self.abandoned_leases.contains(&lease))
    }
}

/// The next step of a truncate or concat that has begun.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Step {
    CommitTruncate,
    /// The steps of a concat carry the source as the client first saw it.
    OpenTarget(File),
    CommitConcat(File),
    DeleteSource(File),
}

/// One state in which the filesystem may be.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct State {
    pub tree: Arc<Tree>,
    pub snapshots: BTreeMap<String, Arc<Tree>>,
    /// By call ID.
    steps: BTreeMap<u64, Step>,
}

/// A state that can follow from one step of a call.
pub struct Successor {
    pub state: State,
    /// Whether this was the call's last step.
    pub is_last: bool,
}

impl State {
    /// Returns the states that can follow if the next step of `call` takes effect now. The result is empty if this
    /// state contradicts the call's outcome.
    pub fn successors(&self, call: &Call, rules: &Rules) -> Vec<Successor> {
        if let Operation::Query { snapshot, query } = &call.operation {
            let state = self.observe(snapshot.as_deref(), query, &call.outcome, rules);
            return state.map(|state| Successor { state, is_last: true }).into_iter().collect();
        }
        let mut successors = Vec::from_iter(self.step(call));
        // A refused truncate or concat does not show at which step it ended.
        if successors.is_empty() || call.operation.has_steps() {
            let leases = self.leases_affecting(call).filter(|lease| rules.may_end(*lease));
            successors.extend(leases.filter_map(|lease| self.without_lease(lease).step(call)));
        }
        successors.extend(self.concat_at_once(call));
        if matches!(call.outcome, Outcome::Refused(code) if self.may_interrupt(call, code)) {
            successors.push(self.refused(call));
        }
        successors
    }

    /// Forgets the remaining steps of all calls.
    pub fn cancel_steps(&mut self) {
        self.steps.clear();
    }

    /// Returns the state after a concat that the OM performs in one command, and that needs no spare quota.
    fn concat_at_once(&self, call: &Call) -> Option<Successor> {
        if !matches!(self.steps.get(&call.id), Some(Step::OpenTarget(_))) || matches!(call.outcome, Outcome::Refused(_))
        {
            return None;
        }
        let mut state = self.clone();
        while state.steps.contains_key(&call.id) {
            state.apply(call).ok()?;
        }
        state.tree.check_quotas(&self.tree, None).ok().map(|()| Successor { state, is_last: true })
    }

    fn refused(&self, call: &Call) -> Successor {
        let mut state = self.clone();
        state.steps.remove(&call.id);
        Successor { state, is_last: true }
    }

    fn step(&self, call: &Call) -> Option<Successor> {
        let mut state = self.clone();
        let result = state.apply(call).and_then(|reply| {
            let moved_to = if let Operation::Rename { to, .. } = &call.operation { Some(to.as_str()) } else { None };
            state.tree.check_quotas(&self.tree, moved_to).map(|()| reply)
        });
        match (result, &call.outcome) {
            (Ok(_), _) if state.steps.contains_key(&call.id) => Some(Successor { state, is_last: false }),
            (Ok(reply), Outcome::Replied(observed)) if reply == *observed => Some(Successor { state, is_last: true }),
            (Ok(_), Outcome::Unknown) if state != *self => Some(Successor { state, is_last: true }),
            (Err(codes), Outcome::Refused(code)) if codes.contains(code) || call.operation.has_steps() => {
                Some(self.refused(call))
            }
            _ => None,
        }
    }

    /// Executes the next step of a call, and records the step after it if there is one.
    fn apply(&mut self, call: &Call) -> Result<Reply, Refusal> {
        let (tree, new_lease) = (Arc::make_mut(&mut self.tree), call.new_lease());
        match &call.operation {
            Operation::MakeDirectory { path, creates_parents } => tree.make_directory(path, *creates_parents)?,
            Operation::Put { path, data, overwrite } => {
                tree.create(path, File { data: vec![*data], lease: 0 }, *overwrite, true)?;
            }
            Operation::Create { path, overwrite, creates_parents } => {
                tree.create(path, File { data: Vec::new(), lease: new_lease }, *overwrite, *creates_parents)?;
                return Ok(Reply::Opened { lease: new_lease, length: 0 });
            }
            Operation::Append { path } => {
                let file = tree.closed_file(path)?;
                file.lease = new_lease;
                return Ok(Reply::Opened { lease: new_lease, length: file.length() });
            }
            Operation::Sync { lease, data } => tree.leased_file(*lease)?.data.push(*data),
            Operation::Close { lease, data } => {
                let file = tree.leased_file(*lease)?;
                file.data.extend(*data);
                file.lease = 0;
            }
            Operation::RecoverLease { path } => tree.file(path)?.lease = 0,
            Operation::Truncate { path, length } => {
                let next = truncate(tree, self.steps.remove(&call.id), new_lease, path, *length)?;
                self.steps.extend(next.map(|step| (call.id, step)));
            }
            Operation::Concat { target, source } => {
                let next = concat(tree, self.steps.remove(&call.id), new_lease, target, source)?;
                self.steps.extend(next.map(|step| (call.id, step)));
            }
            Operation::Rename { from, to, replace } => tree.rename(from, to, *replace)?,
            Operation::Delete { path, recursive } => tree.delete(path, *recursive)?,
            Operation::SetQuota { path, quota } => tree.directory(path)?.quota = *quota,
            Operation::ChangeAcl { path, user, is_added: true } => tree.directory(path)?.acl |= 1 << user,
            Operation::ChangeAcl { path, user, is_added: false } => tree.directory(path)?.acl &= !(1 << user),
            Operation::CreateSnapshot { name } => {
                if self.snapshots.insert(name.clone(), Arc::new(tree.snapshot())).is_some() {
                    return Err(&[ErrorCode::SnapshotAlreadyExists]);
                }
            }
            Operation::DeleteSnapshot { name } => {
                if self.snapshots.remove(name).is_none() {
                    return Err(&[ErrorCode::SnapshotNotFound]);
                }
            }
            Operation::Query { .. } => {}
        }
        Ok(Reply::Done)
    }

    /// Returns whether a truncate or concat may give up now, because another call has changed the file that it reads.
    fn may_interrupt(&self, call: &Call, code: ErrorCode) -> bool {
        let files = &self.tree.files;
        match (&call.operation, self.steps.get(&call.id)) {
            (Operation::Truncate { path, .. }, Some(Step::CommitTruncate)) => {
                files.get(path).is_none_or(|file| file.lease != call.new_lease())
            }
            (Operation::Concat { source, .. }, Some(Step::CommitConcat(seen) | Step::DeleteSource(seen))) => {
                // The model cannot tell empty files apart.
                let Some(first) = seen.data.first() else { return true };
                let is_repeated = |file: &File| file.lease == call.new_lease() && file.data.contains(first);
                files.get(source) != Some(seen)
                    || code == ErrorCode::PreconditionFailed && files.values().any(is_repeated)
            }
            _ => false,
        }
    }

    /// Returns the leases whose end can change the outcome of `call`.
    fn leases_affecting(&self, call: &Call) -> impl Iterator<Item = u64> {
        let lease_at = |path: &String| self.tree.files.get(path).map(|file| file.lease);
        let leases = match &call.operation {
            Operation::Append { path } => [lease_at(path), None, None],
            Operation::Sync { lease, .. } | Operation::Close { lease, .. } => [Some(*lease), None, None],
            Operation::Truncate { path, .. } => [lease_at(path), Some(call.new_lease()), None],
            Operation::Concat { target, source } => [lease_at(target), lease_at(source), Some(call.new_lease())],
            _ => [None; 3],
        };
        leases.into_iter().flatten()
    }

    fn without_lease(&self, lease: u64) -> Self {
        let mut state = self.clone();
        if let Ok(file) = Arc::make_mut(&mut state.tree).leased_file(lease) {
            file.lease = 0;
        }
        state
    }

    /// Returns the state after a query, or `None` if the query cannot have this outcome. The state changes if a listing
    /// shows that a lease has ended.
    fn observe(&self, snapshot: Option<&str>, query: &Query, outcome: &Outcome, rules: &Rules) -> Option<Self> {
        let tree = snapshot.map_or(Some(&self.tree), |name| self.snapshots.get(name));
        if let Query::ListAsUser { path, user } = query
            && tree.is_some_and(|tree| tree.denies(path, *user))
        {
            return (*outcome == Outcome::Refused(ErrorCode::PermissionDenied)).then(|| self.clone());
        }
        let (tree, reply) = match (tree, outcome) {
            (Some(tree), Outcome::Replied(reply)) => (tree, reply),
            // A listing by prefix is empty if the snapshot does not exist.
            (None, Outcome::Replied(Reply::Entries(observed))) if matches!(query, Query::ListFiles) => {
                return self.observe_entries(&[], observed, rules);
            }
            (tree, Outcome::Refused(ErrorCode::KeyNotFound)) => {
                let exists = tree.is_some_and(|tree| match query {
                    Query::Read { path, .. } => tree.files.contains_key(path),
                    Query::ListDirectory { path }
                    | Query::ListAsUser { path, .. }
                    | Query::Usage { path }
                    | Query::Acl { path } => tree.directories.contains_key(path),
                    Query::ListFiles => true,
                });
                return (!exists).then(|| self.clone());
            }
            _ => return None,
        };
        let is_equal = match (query, reply) {
            (Query::Read { path, offset }, Reply::Data { file_length, bytes }) => {
                let file = tree.files.get(path)?;
                file.length() == *file_length && file.contains(*offset, &bytes.0, &rules.pool)
            }
            (Query::Usage { path }, Reply::Usage { usage, replicated_bytes, quota }) => {
                tree.directories.get(path)?.quota == *quota
                    && tree.usage(path) == *usage
                    && (!rules.has_uniform_replication || *replicated_bytes == usage.length * REPLICAS)
            }
            (Query::Acl { path }, Reply::Acl(users)) => tree.directories.get(path)?.acl == *users,
            (Query::ListDirectory { path } | Query::ListAsUser { path, .. }, Reply::Entries(observed)) => {
                return self.observe_entries(&tree.children(path).ok()?, observed, rules);
            }
            (Query::ListFiles, Reply::Entries(observed)) => {
                return self.observe_entries(&Vec::from_iter(tree.file_entries()), observed, rules);
            }
            _ => false,
        };
        is_equal.then(|| self.clone())
    }

    fn observe_entries(&self, expected: &[Entry], observed: &[Entry], rules: &Rules) -> Option<Self> {
        if expected.len() != observed.len() {
            return None;
        }
        let mut state = self.clone();
        for (expected, observed) in expected.iter().zip(observed) {
            if *expected != (Entry { lease: expected.lease, ..observed.clone() }) {
                return None;
            }
            match observed.lease {
                lease if lease == expected.lease => {}
                0 if rules.may_end(expected.lease) => state = state.without_lease(expected.lease),
                1.. if expected.lease >= PLACEHOLDER_LEASES => {}
                _ => return None,
            }
        }
        Some(state)
    }
}

/// Executes one step of a truncate, and returns the next one.
fn truncate(tree: &mut Tree, step: Option<Step>, lease: u64, path: &str, length: u64) -> Result<Option<Step>, Refusal> {
    if step.is_none() {
        tree.closed_file(path)?.lease = lease;
        return Ok(Some(Step::CommitTruncate));
    }
    let file = tree.leased_file(lease)?;
    if length > file.length() {
        return Err(&[ErrorCode::InvalidArgument]);
    }
    file.truncate(length);
    file.lease = 0;
    Ok(None)
}

/// Executes one step of a concat, and returns the next one.
fn concat(
    tree: &mut Tree,
    step: Option<Step>,
    lease: u64,
    target: &str,
    source: &str,
) -> Result<Option<Step>, Refusal> {
    Ok(match step {
        Some(Step::OpenTarget(seen)) => {
            tree.closed_file(target)?.lease = lease;
            Some(Step::CommitConcat(seen))
        }
        Some(Step::CommitConcat(seen)) => {
            let file = tree.leased_file(lease)?;
            file.data.extend(&seen.data);
            file.lease = 0;
            Some(Step::DeleteSource(seen))
        }
        Some(Step::DeleteSource(seen)) => {
            if *tree.closed_file(source)? != seen {
                return Err(&[ErrorCode::KeyChanged]);
            }
            tree.delete(source, false)?;
            None
        }
        None | Some(Step::CommitTruncate) => Some(Step::OpenTarget(tree.closed_file(source)?.clone())),
    })
}
