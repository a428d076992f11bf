//! Asks Ranger about the entries of one bucket.
//!
//! Ranger knows only the path that a client has typed, so a snapshot or the trash would lead around its denies. Here a
//! deny of any name of an entry applies, and an allow must cover the name that the entry has outside of both.
//!
//! Paths are relative to the bucket. In a bucket with directories, exactly those of directories end in `/`.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Original, Place, TrashPath, UNNAMED, may_contain_trash};
use ozone_proto::om::v1::RangerBinding;
use ozone_proto::site::PAIR_USER;
use ozone_ranger::{Access, Engine, Kind, Outcome, PolicyInfo, Request, Resource};

use super::call::{Call, Check, Subject};
use crate::core::access::TreeScan;
use crate::core::command::{Address, Caller};
use crate::core::directories::original::{self, is_deleter};
use crate::core::directories::path::find;
use crate::core::identity::tenant;
use crate::core::queries::walk::Walk;
use crate::core::{CoreError, NamespaceView, find_bucket};
use crate::tables::bucket::{BucketRow, Layout};
use crate::tables::key::KeyRow;
use crate::tables::{ranger, site};

/// LIMIT: the average number of questions about an entry of a directory in a command, which delays all others. An entry
/// in the trash has several names, and a move asks about each for two access types.
const QUESTIONS_PER_ENTRY: usize = 16;
/// A question counts once more for each multiple of this in the length of its path.
const BYTES_PER_QUESTION: usize = 256;

/// The policies of one caller in one bound bucket.
#[derive(Clone)]
pub(crate) struct Ranger<'a> {
    view: &'a NamespaceView<'a>,
    caller: &'a Caller,
    call: &'a Call,
    engine: &'a Engine,
    digest: &'a Bytes,
    bucket: Arc<BoundBucket>,
}

struct BoundBucket {
    address: Address,
    binding: RangerBinding,
    has_directories: bool,
}

/// The outcome of one access, with the name and the policy that decided it.
pub(crate) struct Answer<'a> {
    pub outcome: Outcome,
    policy: Option<&'a PolicyInfo>,
    access: Access,
    /// The deciding name, if it is not the one that was asked about.
    alias: Option<Vec<u8>>,
}

impl<'a> Answer<'a> {
    const fn rank(&self) -> u8 {
        match self.outcome {
            Outcome::Denied => 0,
            Outcome::Undetermined => 1,
            Outcome::Allowed => 2,
        }
    }

    /// Returns the more restrictive answer, or this one if they are equal.
    pub fn and(self, other: Self) -> Self {
        if other.rank() < self.rank() { other } else { self }
    }

    /// Returns this answer, unless the other one is a deny.
    pub fn unless_denied(self, other: Self) -> Self {
        if other.outcome == Outcome::Denied { self.and(other) } else { self }
    }
}

impl<'a> Ranger<'a> {
    /// Returns the policies that apply to `caller` in the bucket at `address`, or `None` if it is not bound.
    ///
    /// # Errors
    /// `PermissionDenied` if no policy can admit the caller, and `Unavailable` until this OM has loaded the policies.
    pub fn of(
        view: &'a NamespaceView<'a>,
        caller: &'a Caller,
        (address, bucket): (&Address, &BucketRow),
    ) -> Result<Option<Self>, CoreError> {
        let Some(binding) = &bucket.ranger else { return Ok(None) };
        // The other cluster of a pair has applied its own policies to the original.
        if caller.user == PAIR_USER
            && site::get(view, ozone_common::id::BucketId(bucket.id))?.mirror.writer == PAIR_USER
        {
            return Ok(None);
        }
        let service = &binding.service;
        let failure = |code, reason: &str| {
            CoreError::from(Error::new(
                code,
                format!("`{address}` is bound to the Ranger service `{service}`, {reason}"),
            ))
        };
        if caller.user.is_empty()
            || caller.member.is_some()
            || tenant::is_outsider(view, &caller.user, address.volume.as_str())?
        {
            return Err(failure(ErrorCode::PermissionDenied, "which admits no anonymous user and no tenant's user"));
        }
        let is_hdfs = !binding.path.is_empty();
        let row =
            ranger::get(view, service)?.filter(|row| row.is_hdfs == is_hdfs && (!is_hdfs || bucket.posix_permissions));
        let Some(row) = row else {
            return Err(failure(ErrorCode::PermissionDenied, "whose policies the OM lacks; only admins have access"));
        };
        let call = caller.ranger.0.as_deref();
        let Some((call, (digest, engine))) = call.zip(call.and_then(|call| call.engines.get_key_value(&row.digest)))
        else {
            return Err(failure(ErrorCode::Unavailable, "whose policies the OM has yet to load"));
        };
        let bucket = Arc::new(BoundBucket {
            address: address.clone(),
            binding: binding.clone(),
            has_directories: bucket.layout() == Layout::FileSystemOptimized,
        });
        Ok(Some(Self { view, caller, call, engine, digest, bucket }))
    }

    pub fn kind(&self) -> Kind {
        self.engine.kind()
    }

    /// See [`Engine::may_deny`].
    pub fn may_deny(&self, access: Access) -> bool {
        self.engine.may_deny(access)
    }

    /// Returns whether modes decide what no policy does.
    pub fn falls_back(&self) -> bool {
        self.kind() == Kind::Hdfs && !self.bucket.binding.ignores_modes
    }

    pub(super) fn user(&self) -> &str {
        &self.caller.user
    }

    pub(super) fn address(&self) -> &Address {
        &self.bucket.address
    }

    /// Returns the original of a path in the trash, if that matters for `access`. A move to the trash writes there, so
    /// a write matters only if it changes a deleted file.
    fn original(&self, path: &[u8], access: Access) -> Result<Option<Original>, CoreError> {
        if !original::may_be_in_trash(path) || is_write(access) && !is_file(path) {
            return Ok(None);
        }
        let bucket = find_bucket(self.view, self.address())?;
        if is_write(access) {
            match find(self.view, &bucket, path, None) {
                Ok(Some(_)) => {}
                Ok(None) | Err(CoreError::Rejected(_)) => return Ok(None),
                Err(stop) => return Err(stop),
            }
        }
        original::of(self.view, (self.address(), &bucket), path, |trash| is_deleter(self.caller, trash))
    }

    /// Returns the path that the policies of an `hdfs` service use.
    fn absolute(&self, path: &[u8]) -> Vec<u8> {
        let root = self.bucket.binding.path.as_bytes();
        match path.strip_suffix(b"/").unwrap_or(path) {
            [] => root.to_vec(),
            path => [root.strip_suffix(b"/").unwrap_or(root), b"/", path].concat(),
        }
    }

    fn request<'r>(&'r self, resource: Resource<'r>, owner: &'r str, access: Access) -> Request<'r> {
        let Caller { user, groups, unconfirmed_groups, .. } = self.caller;
        let (time_ms, address) = (self.call.now_ms, self.call.address);
        Request { user, groups, unconfirmed_groups, owner, resource, access, time_ms, address }
    }

    fn with_request<T>(&self, path: &[u8], owner: &str, access: Access, ask: impl FnOnce(&Request<'_>) -> T) -> T {
        let Address { volume, bucket } = self.address();
        self.call.questions.fetch_add(1 + path.len() / BYTES_PER_QUESTION, Ordering::Relaxed);
        let run = |resource| ask(&self.request(resource, owner, access));
        match self.kind() {
            Kind::Hdfs if is_file(path) => run(Resource::File(&self.absolute(path))),
            Kind::Hdfs => run(Resource::Path(&self.absolute(path))),
            Kind::Ozone if path.is_empty() => run(Resource::Bucket(volume.as_str(), bucket.as_str())),
            Kind::Ozone => run(Resource::Key(volume.as_str(), bucket.as_str(), path)),
        }
    }

    fn answer(&self, request: &Request<'_>) -> Answer<'a> {
        let decision = self.engine.decide(request);
        Answer { outcome: decision.outcome, policy: decision.policy, access: request.access, alias: None }
    }

    /// Asks about one name. An Ozone client can spell that of a directory with or without its slash.
    fn ask_name(&self, path: &[u8], owner: &str, access: Access) -> Answer<'a> {
        let ask = |path: &[u8]| self.with_request(path, owner, access, |request| self.answer(request));
        let answer = ask(path);
        match path.strip_suffix(b"/").filter(|_| self.kind() == Kind::Ozone && self.bucket.has_directories) {
            Some(bare) if answer.outcome != Outcome::Denied => match ask(bare) {
                Answer { outcome: Outcome::Undetermined, .. } => answer,
                other => Answer { alias: Some(bare.to_vec()), ..other },
            },
            _ => answer,
        }
    }

    /// Asks about the entry at `path`, under all its names.
    pub fn ask(&self, path: &[u8], owner: &str, access: Access) -> Answer<'a> {
        let place = Place::parse(path, self.bucket.has_directories);
        let ask_alias = |alias: &[u8]| {
            let answer = self.ask_name(alias, owner, access);
            Answer { alias: answer.alias.or_else(|| Some(alias.to_vec())), ..answer }
        };
        let own = self.ask_name(path, owner, access);
        let answer = if place.is_in_snapshot { ask_alias(&place.path).unless_denied(own) } else { own };
        let original = match self.original(path, access) {
            Ok(Some(original)) => original.decide(ask_alias, Answer::rank),
            Ok(None) => return answer,
            Err(error) => {
                self.call.failure.lock().get_or_insert(error);
                return Answer { outcome: Outcome::Denied, policy: None, ..answer };
            }
        };
        if is_write(access) {
            return answer.unless_denied(original);
        }
        // The directories above a deleted entry are new, and their originals may be closed to the user.
        let is_own = if self.kind() == Kind::Hdfs { owner == self.user() } else { !is_file(path) };
        match self.is_in_own_trash(&place.path) {
            true if is_own && original.outcome == Outcome::Undetermined => answer,
            true => original.unless_denied(answer),
            false => answer.and(original),
        }
    }

    pub(super) fn ask_volume(&self, owner: &str) -> Answer<'a> {
        self.answer(&self.request(Resource::Volume(self.address().volume.as_str()), owner, Access::Read))
    }

    /// Returns the directories whose policies decide on the entries below `directory`: the one that can allow, and the
    /// others that can restrict.
    fn regions(&self, directory: &[u8], access: Access) -> (Vec<u8>, Vec<Vec<u8>>) {
        let Place { path, is_in_snapshot, .. } = Place::parse(directory, self.bucket.has_directories);
        let mut others = Vec::from_iter(is_in_snapshot.then(|| directory.to_vec()));
        if !self.bucket.has_directories || is_write(access) || !may_contain_trash(&path) {
            return (path.into_owned(), others);
        }
        let original = self.original(directory, access).unwrap_or_else(|error| {
            self.call.failure.lock().get_or_insert(error);
            None
        });
        let region = original.map(|original| original.region).unwrap_or_default();
        others.extend((!region.is_empty()).then(|| path.into_owned()));
        (region, others)
    }

    /// Returns false only if the caller is denied `access` to no entry that is, or can ever be, below `directory`.
    pub fn may_deny_below(&self, directory: &[u8], access: Access) -> bool {
        // A deny of writes follows a file into a trash, although no allow does.
        let (main, others) = self.regions(directory, if is_write(access) { Access::Read } else { access });
        let may_deny = |path: &Vec<u8>| self.with_request(path, "", access, |it| self.engine.may_deny_below(it));
        may_deny(&main) || others.iter().any(may_deny)
    }

    /// Like [`Self::may_deny_below`], for an allow.
    pub fn may_allow_below(&self, directory: &[u8], access: Access) -> bool {
        self.with_request(&self.regions(directory, access).0, "", access, |it| self.engine.may_allow_below(it))
    }

    /// Returns whether `holds` for all regions that can leave an entry below `directory` without an allow.
    fn holds_below(&self, directory: &[u8], access: Access, holds: impl Fn(&Request<'_>) -> bool) -> bool {
        let (main, others) = self.regions(directory, access);
        let holds = |path: &Vec<u8>| self.with_request(path, "", access, &holds);
        let may_be_singled_out = || self.ask_name(UNNAMED, "", access).outcome == Outcome::Allowed;
        holds(&main) && (others.iter().all(holds) || !may_be_singled_out())
    }

    /// Returns true only if a policy decides on `access` to every entry that can ever be below `directory`.
    pub fn decides_all_below(&self, directory: &[u8], access: Access) -> bool {
        self.holds_below(directory, access, |it| self.engine.decides_all_below(it))
    }

    /// Like [`Self::decides_all_below`], for an allow.
    pub fn allows_all_below(&self, directory: &[u8], access: Access) -> bool {
        self.holds_below(directory, access, |it| self.engine.outcome_below(it) == Some(Outcome::Allowed))
            && !self.may_deny_below(directory, access)
    }

    /// Passes each entry below `directory` to `check`, with the rest of its path. Returns the first reason for a refusal.
    pub fn check_entries(
        &self,
        (view, bucket): (&NamespaceView<'_>, &BucketRow),
        directory: &[u8],
        mut check: impl FnMut(&KeyRow, &[u8]) -> Option<String>,
    ) -> Result<Option<String>, CoreError> {
        let questions = || self.call.questions.load(Ordering::Relaxed);
        let (entries_max, questions_max) = match self.caller.tree_scan {
            TreeScan::Whole => (usize::MAX, usize::MAX),
            TreeScan::Limited | TreeScan::Done { .. } => {
                (view.limits.tree_paths, questions() + QUESTIONS_PER_ENTRY * view.limits.tree_paths)
            }
        };
        let mut walk = Walk::from(view, bucket, Bound::Excluded(directory), None)?;
        for _ in 0..=entries_max {
            let Some((entry, row)) = walk.next()? else { return Ok(None) };
            let Some(rest) = entry.strip_prefix(directory) else { return Ok(None) };
            if let Some(reason) = check(&row, rest) {
                return Ok(Some(reason));
            } else if questions() > questions_max {
                break;
            }
        }
        let reason = match self.caller.tree_scan {
            TreeScan::Done { .. } => "entries were moved into it while Ranger's policies were checked; try again",
            _ => {
                "Ranger's policies differ within it, and it has too many entries to check; process its subdirectories \
                  separately"
            }
        };
        Ok(Some(reason.to_owned()))
    }

    /// Returns whether `path` is in the trash of the caller.
    pub(super) fn is_in_own_trash(&self, path: &[u8]) -> bool {
        self.bucket.has_directories
            && TrashPath::parse(path).is_some_and(|it| it.typed.is_some() && is_deleter(self.caller, &it))
    }

    /// Records a check of the entry at `path` for the audit log and the policy tester.
    pub fn record(&self, path: &[u8], owner: &str, answer: &Answer<'_>, is_allowed: bool) {
        let path = answer.alias.as_deref().unwrap_or(path);
        let Address { volume, bucket } = self.address();
        let subject = match self.kind() {
            Kind::Hdfs if is_file(path) => Subject::File(self.absolute(path)),
            Kind::Hdfs => Subject::Path(self.absolute(path)),
            Kind::Ozone => Subject::InBucket(volume.to_string(), bucket.to_string(), path.to_vec()),
        };
        self.record_subject(subject, owner, answer, is_allowed);
    }

    pub(super) fn record_subject(&self, subject: Subject, owner: &str, answer: &Answer<'_>, is_allowed: bool) {
        let (digest, owner, access) = (self.digest.clone(), owner.to_owned(), answer.access as usize);
        let (outcome, policy) = (answer.outcome, answer.policy.cloned());
        self.call.record(Check { is_allowed, digest, subject, owner, access, outcome, policy }, self.kind());
    }

    /// Returns the reason for a refusal. A user learns the policy's number, with which an admin finds it.
    pub fn reason(&self, answer: &Answer<'_>) -> String {
        let (service, access) = (&self.bucket.binding.service, answer.access.name());
        match answer.policy.filter(|_| answer.outcome == Outcome::Denied) {
            Some(policy) => format!("policy {} of the Ranger service `{service}` denies {access}", policy.id),
            None => format!("no policy of the Ranger service `{service}` allows {access}"),
        }
    }
}

const fn is_write(access: Access) -> bool {
    matches!(access, Access::Write | Access::Create)
}

fn is_file(path: &[u8]) -> bool {
    path.last().is_some_and(|byte| *byte != b'/')
}
