//! Decides one action of a request against the rules of its caller and its bucket.

use std::ops::Bound;
use std::sync::Arc;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{
    AccessRequest, Action, Aliases, BucketAccess, Decision, Object, Policy, Reason, Requester, Rules, Statements,
    acl_from_om, authorize, explicit_deny, is_federated_name, may_contain_trash,
};
use ozone_kvstore::Read;

use super::bucket_cache::BucketRulesCache;
use super::context::{Conditions, Subject};
use super::needs::{Need, Needs, Scope, Target};
use crate::core::buckets::link;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::files::file::find_open_file;
use crate::core::identity::access_rules;
use crate::core::snapshots::snapshot;
use crate::core::versions::version;
use crate::core::{CoreError, NamespaceView};
use crate::prepare::convert;
use crate::tables::bucket::{self, BucketRow, Layout};
use crate::tables::key::{self, KeyRow};
use crate::tables::upload::{self, UploadId};
use crate::tables::{decode, usage};

/// LIMIT: paths that one rename or recursive delete evaluates per action, if the policies tell the entries of its
/// directory apart.
const TREE_PATHS_MAX: usize = if cfg!(test) { 100 } else { 50_000 };
/// LIMIT: resources of the policies that are tried to find out whether the caller has any access below a directory.
const EXAMPLES_MAX: usize = 64;

/// The result of evaluating an action, from the most to the least restrictive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verdict {
    /// A policy of this kind has a matching `Deny`.
    Denied(Reason),
    /// The bucket's public access block forbids the change.
    Blocked,
    /// The policies tell the entries of a directory apart, and there are too many to evaluate.
    TooManyEntries,
    /// The policies tell the entries of a directory apart, and a move would take their snapshots along.
    HasSnapshots,
    /// The session policy has no matching `Allow`.
    OutsideSession,
    /// The user has identity policies, and no rule allows the action.
    Unmatched,
    /// No rule applies, so native ACLs and modes decide.
    Undecided,
    /// A policy, an S3 ACL or ownership allows the action.
    Allowed,
}

impl Verdict {
    /// Returns the reason for refusing the request, or `None` if it may proceed.
    pub fn refusal(self) -> Option<String> {
        let reason = match self {
            Self::Denied(Reason::BucketPolicy) => "the bucket policy denies it",
            Self::Denied(Reason::SessionPolicy) => "the session policy denies it",
            Self::Denied(_) => "an identity policy denies it",
            Self::Blocked => "the bucket blocks public access",
            Self::TooManyEntries => {
                return Some(format!(
                    "policies apply to parts of the directory, and it has more than {TREE_PATHS_MAX} entries; \
                     process its subdirectories separately"
                ));
            }
            Self::HasSnapshots => "a policy denies access to parts of the directory, and it has snapshots",
            Self::OutsideSession => "the session policy does not allow it",
            Self::Unmatched => "no identity policy allows it",
            Self::Undecided | Self::Allowed => return None,
        };
        Some(reason.to_owned())
    }
}

/// The subject of one decision: the bucket, a listing or an object.
#[derive(Clone, Copy, Default)]
struct Query<'a> {
    key: Option<&'a [u8]>,
    /// The prefix and the delimiter of a listing.
    listing: Option<(&'a [u8], &'a [u8])>,
    version: &'a str,
    /// The object's row, if the object exists.
    row: Option<&'a KeyRow>,
    /// The owner of an object without a row: the initiator of an upload, or an empty string for an unknown user.
    owner: Option<&'a str>,
}

impl<'a> Query<'a> {
    fn key(key: &'a [u8], row: Option<&'a KeyRow>) -> Self {
        Self { key: Some(key), row, ..Self::default() }
    }

    fn listing(prefix: &'a [u8], delimiter: &'a [u8]) -> Self {
        Self { listing: Some((prefix, delimiter)), ..Self::default() }
    }
}

/// A bucket, after following links.
struct Bucket {
    row: BucketRow,
    access: Arc<BucketAccess>,
    /// Whether the bucket belongs to another account than the caller, whose identity policies then grant nothing.
    is_cross_account: bool,
}

/// Receives each decision with its inputs.
pub(super) type Observer<'a> = &'a dyn Fn(&AccessRequest<'_>, &Rules<'_>, Verdict);

/// The rules of one caller in one bucket.
pub(super) struct Evaluator<'a> {
    view: &'a NamespaceView<'a>,
    subject: &'a Subject,
    needs: &'a Needs,
    /// The bucket's name in policies. For a link, this is the name of its source.
    name: String,
    /// `None` if the request lists or creates buckets.
    bucket: Option<Bucket>,
    /// Whether the caller's S3 requests can address the bucket by the name in the request or by that of its source.
    is_in_account: bool,
    /// Whether native ACLs outside the caller's S3 volume give no more than the caller's identity policies allow.
    is_confined: bool,
    observer: Option<Observer<'a>>,
}

/// Turns a rejected lookup into `None`, because the operation itself reports a missing bucket or an invalid name.
fn found<T>(result: Result<T, CoreError>) -> Result<Option<T>, CoreError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(CoreError::Rejected(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

impl<'a> Evaluator<'a> {
    /// Resolves the bucket of a request. Returns `None` if it does not exist or no rule can apply.
    pub fn new(
        view: &'a NamespaceView<'a>,
        term: u64,
        subject: &'a Subject,
        needs: &'a Needs,
        cache: &BucketRulesCache,
    ) -> Result<Option<Self>, CoreError> {
        let account = subject.principal.volume();
        let is_confined = is_federated_name(&subject.principal.user)
            || account != S3_VOLUME && subject.principal.policies.is_some() && access_rules::is_strict(view)?;
        let address = match &needs.scope {
            Scope::Bucket(address) => address,
            Scope::Volume(volume, name) => {
                let (name, is_in_account) = (name.clone(), volume == account);
                return Ok(Some(Self {
                    view,
                    subject,
                    needs,
                    name,
                    bucket: None,
                    is_in_account,
                    is_confined,
                    observer: None,
                }));
            }
        };
        let (source, mut row) = found(link::follow(view, address))?.unzip();
        let source = source.flatten();
        // A delete applies to a link itself, even to a dangling one.
        if matches!(needs.grants[..], [(Action::DeleteBucket, _)]) {
            row = bucket::get(view, address.volume.as_str(), address.bucket.as_str())?;
        }
        let Some(row) = row else { return Ok(None) };
        let target = source.as_ref().unwrap_or(address);
        let (is_named_in_account, is_home) = (address.volume.as_str() == account, target.volume.as_str() == account);
        // A link in the S3 volume is how buckets of other volumes are exposed through S3.
        let is_cross_account = !(is_home || is_named_in_account && (account == S3_VOLUME || row.link.is_some()));
        let name = target.bucket.as_str().to_owned();
        let bucket = Some(Bucket { access: cache.get(view, term, &name, &row)?, row, is_cross_account });
        Ok(Some(Self {
            view,
            subject,
            needs,
            name,
            bucket,
            is_in_account: is_named_in_account || is_home,
            is_confined,
            observer: None,
        }))
    }

    /// Reports each later decision to `observer`.
    pub fn observed_by(self, observer: Observer<'a>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Returns whether the decision on `action` depends on the object's owner, ACL or tags.
    pub fn depends_on_object(&self, action: Action) -> bool {
        let Some(Bucket { row, access, .. }) = &self.bucket else { return false };
        access.rules(&row.owner).depends_on_object(action, self.policies())
    }

    /// Returns whether the bucket contains `key`.
    pub fn contains(&self, key: &[u8]) -> Result<bool, CoreError> {
        let Some(bucket) = &self.bucket else { return Ok(false) };
        Ok(self.find(&bucket.row, key)?.is_some())
    }

    /// Returns the error for a refused action. It names only paths that the request contains.
    pub fn refuse(&self, (action, target): &Need, reason: &str) -> Error {
        let path: &[u8] = match target {
            Target::Listing(path, _) | Target::Key(path, _) | Target::Upload(path, _) | Target::MovedTree(_, path) => {
                path
            }
            Target::Entry(path) | Target::Tree(path) | Target::Status(path) | Target::Children(path) => path,
            Target::Bucket | Target::Lease(_) | Target::PublicAcl | Target::NewPolicy(_) => b"",
        };
        let scope = match &self.needs.scope {
            Scope::Bucket(address) => address.to_string(),
            Scope::Volume(volume, bucket) => format!("/{volume}/{bucket}"),
        };
        let resource = format!("{scope}/{}", String::from_utf8_lossy(path));
        let operation = match target {
            Target::Status(_) | Target::Children(_) => "read".to_owned(),
            _ => format!("perform {action} on"),
        };
        let (user, resource) = (&self.subject.principal.user, resource.trim_end_matches('/'));
        Error::new(ErrorCode::PermissionDenied, format!("user `{user}` may not {operation} `{resource}`: {reason}"))
    }

    /// Evaluates one action.
    pub fn evaluate(&self, (action, target): &Need) -> Result<Verdict, CoreError> {
        let action = *action;
        let Some(Bucket { row: bucket, access, .. }) = &self.bucket else {
            return Ok(self.decide(action, Query::default()));
        };
        let block = access.public_access_block.unwrap_or_default();
        let blocked_if = |is_blocked: bool| if is_blocked { Verdict::Blocked } else { Verdict::Undecided };
        Ok(match target {
            Target::PublicAcl => blocked_if(block.block_acls),
            Target::NewPolicy(document) => {
                let policy = Policy::parse_bucket_policy(&String::from_utf8_lossy(document), &self.name);
                blocked_if(block.block_policy && policy.is_ok_and(|policy| policy.is_public()))
            }
            Target::Upload(name, id) => {
                let row = UploadId::parse(id).map(|id| upload::get(self.view, BucketId(bucket.id), name, id));
                let owner = row.transpose()?.flatten().map(|row| row.owner);
                self.decide(action, Query { owner: owner.as_deref(), ..Query::key(name, None) })
            }
            // Without policies and S3 ACLs, the decision is the same for every path, so no row is read.
            _ if self.policies().next().is_none() && !access.rules("").ownership.acls_enabled() => {
                self.decide(action, Query::default())
            }
            Target::Bucket => self.decide(action, Query::default()),
            Target::Listing(prefix, delimiter) => self.decide(action, Query::listing(prefix, delimiter)),
            Target::Key(name, version) => {
                let row = match self.depends_on_object(action) {
                    true => self.find_version(bucket, name, version)?,
                    false => None,
                };
                self.decide(action, Query { version, ..Query::key(name, row.as_ref()) })
            }
            Target::Entry(path) => {
                let row = self.find(bucket, path)?;
                self.decide(action, Query::key(&canonical(bucket, path, row.as_ref()), row.as_ref()))
            }
            Target::Lease(lease) => match found(find_open_file(self.view, bucket, *lease))? {
                Some((_, path, entry)) => self.decide(action, Query::key(path.as_bytes(), Some(&entry.row))),
                // Let the operation report that the lease has ended.
                None => self.any_access(b""),
            },
            Target::Tree(path) => self.tree(bucket, action, path, path)?,
            Target::MovedTree(from, to) => self.tree(bucket, action, from, to)?,
            Target::Status(path) | Target::Children(path) => {
                let row = self.find(bucket, path)?;
                let path = canonical(bucket, path, row.as_ref());
                let is_file = !path.is_empty() && !path.ends_with(b"/");
                match (&row, target) {
                    (Some(row), _) if is_file && action == Action::GetObject => {
                        self.decide(action, Query::key(&path, Some(row)))
                    }
                    (Some(row), _) if is_file => self.file_status(&path, row),
                    (_, Target::Status(_)) => self.any_access(&path),
                    // A directory of an `OBJECT_STORE` bucket is a prefix, and need not have a row.
                    _ if is_file => self.decide(Action::ListBucket, Query::listing(&[&path[..], b"/"].concat(), b"/")),
                    _ => self.decide(Action::ListBucket, Query::listing(&path, b"/")),
                }
            }
        })
    }

    fn policies(&self) -> impl Iterator<Item = &Policy> {
        let bucket = self.bucket.as_ref().and_then(|bucket| bucket.access.policy.as_ref());
        self.subject.principal.policies.iter().flatten().chain(self.subject.session.as_deref()).chain(bucket)
    }

    /// Returns the row of the file or directory at `path`, which may be in a snapshot.
    fn find(&self, bucket: &BucketRow, path: &[u8]) -> Result<Option<KeyRow>, CoreError> {
        let lookup = snapshot::resolve(self.view, bucket, path).and_then(|resolved| match resolved.path.is_empty() {
            true => Ok(None),
            false => find_file_or_directory(self.view, bucket, &resolved.path, resolved.as_of),
        });
        Ok(found(lookup)?.flatten().map(|entry| entry.row))
    }

    fn find_version(&self, bucket: &BucketRow, name: &[u8], version: &str) -> Result<Option<KeyRow>, CoreError> {
        let Some(version) = convert::version(version)? else { return self.find(bucket, name) };
        Ok(found(version::find(self.view, bucket, name, version))?.flatten().and_then(|version| version.row))
    }

    /// Decides whether the caller may see a file's metadata, which both a read and a listing return.
    fn file_status(&self, path: &[u8], row: &KeyRow) -> Verdict {
        match self.decide(Action::GetObject, Query::key(path, Some(row))) {
            decided @ (Verdict::Denied(_) | Verdict::Allowed) => decided,
            read => read.max(self.decide(Action::ListBucket, Query::listing(path, b"/"))),
        }
    }

    /// Decides whether the caller may see the status of a bucket, a directory or a missing path. Filesystem clients ask
    /// for it before most operations, so any access at or below `path` is enough.
    fn any_access(&self, path: &[u8]) -> Verdict {
        let mut best = self.decide(Action::ListBucket, Query::listing(path, b"/"));
        if best == Verdict::Allowed {
            return best;
        }
        let (user, conditions) = (&self.subject.principal.user, self.conditions(Query::default()));
        let examples = self.policies().flat_map(|policy| policy.example_keys(user, &conditions));
        let below = examples.filter(|key| key.starts_with(path)).take(EXAMPLES_MAX);
        for key in [path.to_vec()].into_iter().chain(below) {
            for action in [Action::GetObject, Action::PutObject, Action::DeleteObject] {
                best = best.max(self.decide(action, Query::key(&key, None)));
                if best == Verdict::Allowed {
                    return best;
                }
            }
        }
        best
    }

    /// Decides `action` for the entry at `from` and all entries below it, as if they were at `to`.
    fn tree(&self, bucket: &BucketRow, action: Action, from: &[u8], to: &[u8]) -> Result<Verdict, CoreError> {
        let row = self.find(bucket, from)?;
        let top = canonical(bucket, to, row.as_ref());
        let is_source = action != Action::PutObject;
        let verdict = self.decide(action, Query::key(&top, row.as_ref().filter(|_| is_source)));
        let directory = DirectoryId(row.map_or(0, |row| row.directory));
        if directory.get() == 0 || matches!(verdict, Verdict::Denied(_)) {
            return Ok(verdict);
        }
        let has_trash = is_source && may_contain_trash(&top);
        let is_uniform = |selection| {
            self.is_uniform_below(action, &top, selection)
                && (!has_trash || self.is_uniform_below(action, b"", Statements::Deny))
        };
        if is_uniform(Statements::All) {
            let any = [&top[..], b"x"].concat();
            return Ok(verdict.min(self.decide(action, Query { owner: Some(""), ..Query::key(&any, None) })));
        }
        // A policy knows a snapshot's entries by the directory's current path, and they may no longer be in the tree.
        let id = BucketId(bucket.id);
        if action == Action::GetObject
            && !is_uniform(Statements::Deny)
            && usage::get(self.view, id, directory)?.snapshots != 0
        {
            return Ok(Verdict::HasSnapshots);
        }
        Ok(verdict.min(self.descendants(id, action, directory, top.clone())?))
    }

    /// Returns the most restrictive verdict for the entries below `directory`, whose path is `top`.
    fn descendants(
        &self,
        bucket: BucketId,
        action: Action,
        directory: DirectoryId,
        top: Vec<u8>,
    ) -> Result<Verdict, CoreError> {
        let (mut verdict, mut paths, mut pending) = (Verdict::Allowed, 0, vec![(directory.get(), top)]);
        while let Some((directory, parent)) = pending.pop() {
            let prefix = key::key(bucket, &directory.to_be_bytes());
            for entry in self.view.scan_prefix(key::TABLE, &prefix, Bound::Unbounded)? {
                let (row_key, value) = entry?;
                let row: KeyRow = decode(key::TABLE, value)?;
                let path = [&parent[..], &row_key[prefix.len()..]].concat();
                paths += 1 + Aliases::of(&path, action, true).originals.len();
                if paths > TREE_PATHS_MAX {
                    return Ok(Verdict::TooManyEntries);
                }
                let existing = Some(&row).filter(|_| action != Action::PutObject);
                verdict = verdict.min(self.decide(action, Query::key(&path, existing)));
                if matches!(verdict, Verdict::Denied(_)) {
                    return Ok(verdict);
                }
                if row.directory != 0 {
                    pending.push((row.directory, path));
                }
            }
        }
        Ok(verdict)
    }

    fn is_uniform_below(&self, action: Action, directory: &[u8], selection: Statements) -> bool {
        let (resource, context) = (self.resource(Some(directory)), &self.conditions(Query::default()));
        let request = AccessRequest { requester: self.requester(), action, resource: &resource, context };
        self.policies().all(|policy| policy.is_uniform_below(&request, selection))
    }

    fn resource(&self, key: Option<&[u8]>) -> Vec<u8> {
        key.map_or_else(|| self.name.clone().into_bytes(), |key| [self.name.as_bytes(), b"/", key].concat())
    }

    fn requester(&self) -> Requester<'_> {
        let Subject { principal, is_admin, .. } = self.subject;
        let is_same_tenant = self.bucket.as_ref().map_or(self.is_in_account, |bucket| !bucket.is_cross_account);
        Requester { user: &principal.user, is_admin: *is_admin || principal.is_tenant_admin && is_same_tenant }
    }

    fn conditions<'b>(&'b self, query: Query<'b>) -> Conditions<'b> {
        Conditions {
            subject: self.subject,
            bucket_owner: self.bucket.as_ref().map_or(&self.subject.principal.user, |bucket| &bucket.row.owner),
            change: &self.needs.change,
            request_tags: &self.needs.tags,
            existing_tags: query.row.and_then(|row| row.meta.as_ref()).map_or(&[][..], |meta| &meta.tags),
            listing: query.listing,
            version: query.version,
        }
    }

    /// Decides a query under its own path and under the path's aliases.
    fn decide(&self, action: Action, query: Query<'_>) -> Verdict {
        let has_directories = self.bucket.as_ref().is_some_and(|bucket| bucket.row.layout() != Layout::ObjectStore);
        let path = query.key.or(query.listing.map(|(prefix, _)| prefix));
        let Aliases { live, originals } =
            path.map(|path| Aliases::of(path, action, has_directories)).unwrap_or_default();
        // An ACL that is stored in a snapshot may have been revoked since.
        let meta = query.row.and_then(|row| row.meta.as_ref());
        let acl = meta.and_then(|meta| meta.s3_acl.as_ref()).filter(|_| live.is_none()).map(acl_from_om);
        let rules = Rules {
            bucket: self.bucket.as_ref().map(|Bucket { row, access, is_cross_account }| ozone_iam::Bucket {
                is_cross_account: *is_cross_account,
                ..access.rules(&row.owner)
            }),
            object: self.object_owner(query).map(|owner| Object { owner, acl: acl.as_ref() }),
            identity: self.subject.principal.policies.as_deref(),
            session: self.subject.session.as_deref(),
        };
        let at = |path: Option<&[u8]>, only_deny: bool| {
            let listing = query.listing.and_then(|(_, delimiter)| Some((path?, delimiter)));
            let (resource, context) = (self.resource(query.key.and(path)), self.conditions(Query { listing, ..query }));
            let request = AccessRequest { requester: self.requester(), action, resource: &resource, context: &context };
            let verdict = match only_deny {
                true => explicit_deny(&request, &rules).map_or(Verdict::Allowed, Verdict::Denied),
                false => self.verdict(&request, &rules),
            };
            if let Some(observe) = self.observer {
                observe(&request, &rules, verdict);
            }
            verdict
        };
        let live = live.iter().map(|alias| at(Some(alias.as_slice()), false));
        live.chain(originals.iter().map(|alias| at(Some(alias.as_slice()), true))).fold(at(path, false), Verdict::min)
    }

    fn object_owner<'b>(&'b self, query: Query<'b>) -> Option<&'b str> {
        let Some(row) = query.row else { return query.owner };
        Some(if row.owner.is_empty() { &self.bucket.as_ref()?.row.owner } else { &row.owner })
    }

    fn verdict(&self, request: &AccessRequest<'_>, rules: &Rules<'_>) -> Verdict {
        let reason = match authorize(request, rules) {
            Decision::Allowed(_) => return Verdict::Allowed,
            Decision::Denied(Reason::ImplicitDeny) => return Verdict::Undecided,
            Decision::Denied(reason) => reason,
        };
        match explicit_deny(request, rules) {
            Some(reason) => Verdict::Denied(reason),
            None if reason == Reason::SessionPolicy => Verdict::OutsideSession,
            None if self.is_in_account => Verdict::Unmatched,
            // Identity policies describe the user's own S3 volume. In other volumes, native ACLs decide.
            None if !self.is_confined => Verdict::Undecided,
            // A federated user has no access without a policy, and a tenant's user cannot leave her policies behind.
            None => {
                let bucket = rules.bucket.map(|bucket| ozone_iam::Bucket { is_cross_account: false, ..bucket });
                match authorize(request, &Rules { bucket, ..*rules }) {
                    Decision::Allowed(_) => Verdict::Undecided,
                    Decision::Denied(_) => Verdict::Unmatched,
                }
            }
        }
    }
}

/// Returns the S3 key of an entry at `path` whose row is `row`. In a filesystem bucket, exactly the keys of directories
/// end in `/`.
fn canonical(bucket: &BucketRow, path: &[u8], row: Option<&KeyRow>) -> Vec<u8> {
    match row.filter(|_| bucket.layout() == Layout::FileSystemOptimized) {
        None => path.to_vec(),
        Some(row) => {
            let suffix: &[u8] = if row.directory == 0 { b"" } else { b"/" };
            [path.strip_suffix(b"/").unwrap_or(path), suffix].concat()
        }
    }
}
