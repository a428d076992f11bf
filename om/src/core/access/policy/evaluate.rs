//! Finds the rows that an action of a request concerns, and has `ozone-iam` decide the action on each.

use std::ops::Bound;
use std::sync::Arc;

use ozone_common::id::{BucketId, DirectoryId};
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{
    Action, BucketAccess, Observer, Original, Policy, Statements, TrashPath, Verdict, is_federated_name,
    may_contain_trash,
};
use ozone_kvstore::Read;

use super::bucket_cache::BucketRulesCache;
use super::context::Conditions;
use super::needs::{Need, Needs, Scope, Target};
use crate::core::access::Subject;
use crate::core::access::share::{Undo, widest_written};
use crate::core::buckets::link;
use crate::core::command::Address;
use crate::core::directories::original;
use crate::core::directories::tree::find_file_or_directory;
use crate::core::files::file::find_open_file;
use crate::core::snapshots::snapshot;
use crate::core::versions::version;
use crate::core::{CoreError, NamespaceView};
use crate::tables::bucket::{self, BucketRow, Layout, Versioning};
use crate::tables::key::{self, KeyRow};
use crate::tables::upload::{self, UploadId};
use crate::tables::version::VersionId;
use crate::tables::{decode, usage};

/// The subject of one decision: the bucket, a listing or an object.
#[derive(Clone, Copy, Default)]
struct Query<'a> {
    key: Option<&'a [u8]>,
    /// The prefix and the delimiter of a listing.
    listing: Option<(&'a [u8], &'a [u8])>,
    version: &'a str,
    /// The object's row, if the object exists.
    row: Option<&'a KeyRow>,
    /// For an object in a snapshot, the row that it has now.
    present: Option<&'a KeyRow>,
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
}

/// The rules of one caller in one bucket.
pub(crate) struct Evaluator<'a> {
    view: &'a NamespaceView<'a>,
    subject: &'a Subject,
    needs: &'a Needs,
    /// The source of the link that the request names, if it names one.
    source: Option<Address>,
    /// `None` if the request lists or creates buckets.
    bucket: Option<Bucket>,
    /// Whether native ACLs outside the caller's S3 volume give no more than the caller's identity policies allow.
    is_confined: bool,
    has_tenant_account: bool,
    /// Whether only the original paths of entries in the trash are decided.
    is_on_originals: bool,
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
        let principal = subject.acting();
        let is_tenant_user = principal.volume() != S3_VOLUME;
        let is_confined = is_federated_name(&principal.user) || is_tenant_user && principal.policies.is_some();
        let has_tenant_account = is_tenant_user && (subject.tenancy.is_some() || crate::migrate::joins_names(view)?);
        let evaluator = Self {
            view,
            subject,
            needs,
            source: None,
            bucket: None,
            is_confined,
            has_tenant_account,
            is_on_originals: false,
            observer: None,
        };
        let Scope::Bucket(address) = &needs.scope else { return Ok(Some(evaluator)) };
        let (source, mut row) = found(link::follow(view, address))?.unzip();
        let source = source.flatten();
        // A delete applies to a link itself, even to a dangling one.
        if matches!(needs.grants[..], [(Action::DeleteBucket, _)]) {
            row = bucket::get(view, address.volume.as_str(), address.bucket.as_str())?;
        }
        let Some(row) = row else { return Ok(None) };
        let access = cache.get(view, term, source.as_ref().unwrap_or(address).bucket.as_str(), &row)?;
        Ok(Some(Self { source, bucket: Some(Bucket { row, access }), ..evaluator }))
    }

    /// Describes the caller and the bucket to `ozone-iam`.
    fn rules(&self) -> ozone_iam::Evaluator<'_> {
        let Subject { principal: own, tenancy, is_admin, session, .. } = self.subject;
        let principal = self.subject.acting();
        let caller = ozone_iam::Caller {
            user: &principal.user,
            groups: [&own.groups, &principal.groups],
            volume: principal.volume(),
            is_admin: *is_admin,
            is_tenant_admin: principal.is_tenant_admin,
            policies: principal.policies.as_deref(),
            restrictions: own.policies.as_deref().filter(|_| own.user != principal.user).unwrap_or_default(),
            session: session.as_deref(),
            is_confined: self.is_confined,
            has_tenant_account: self.has_tenant_account,
        };
        let (addressed_volume, name) = match &self.needs.scope {
            Scope::Bucket(address) => (address.volume.as_str(), address.bucket.as_str()),
            Scope::Volume(volume, name) => (volume.as_str(), name.as_str()),
        };
        let source = self.source.as_ref();
        let bucket = self.bucket.as_ref();
        let is_link_itself = bucket.is_some_and(|bucket| bucket.row.link.is_some());
        let volume = source.filter(|_| !is_link_itself).map_or(addressed_volume, |source| source.volume.as_str());
        let scope = ozone_iam::Scope {
            name: source.map_or(name, |source| source.bucket.as_str()),
            addressed_volume,
            volume,
            joins_names: tenancy.as_ref().is_some_and(|tenancy| *tenancy.tenant == *volume),
            bucket: bucket.map(|Bucket { row, access }| access.rules(&row.owner)),
            has_directories: bucket.is_some_and(|bucket| bucket.row.layout() != Layout::ObjectStore),
            has_versions: bucket.is_some_and(|bucket| bucket.row.versioning() != Versioning::Off),
        };
        ozone_iam::Evaluator { caller, scope, observer: self.observer }
    }

    /// Decides only the original paths of entries in the trash, and allows everything else.
    pub fn on_originals(self) -> Self {
        Self { is_on_originals: true, ..self }
    }

    /// Reports each later decision to `observer`.
    pub fn observed_by(self, observer: Observer<'a>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Returns whether the decision on `action` depends on the object's owner, ACL or tags.
    pub fn depends_on_object(&self, action: Action) -> bool {
        self.rules().depends_on_object(action)
    }

    /// See [`ozone_iam::Evaluator::may_reveal`].
    pub fn may_reveal(&self, from: &[u8], to: &[u8]) -> bool {
        self.rules().may_reveal(from, to, &self.conditions(Query::default()))
    }

    /// See [`ozone_iam::Evaluator::example_keys`].
    pub fn example_keys(&self, directory: &[u8]) -> Vec<Vec<u8>> {
        self.rules().example_keys(directory, &self.conditions(Query::default()))
    }

    /// Returns the position in the bucket policy of a share that allows `action` on `path`.
    pub fn share_index(&self, action: Action, path: &[u8]) -> Option<usize> {
        self.bucket.as_ref()?.access.policy.as_ref()?.index_of(self.rules().share_for(action, path)?)
    }

    /// Returns whether a share lets the caller change the entry at `path`, or the one that she has deleted to there.
    pub fn is_shared_for_writing(&self, path: &[u8]) -> Result<bool, CoreError> {
        let rules = self.rules();
        if !rules.shares().any(|share| share.write) {
            return Ok(false);
        }
        let original = self.original(Action::DeleteObject, path)?;
        Ok(widest_written(rules.shares(), original.as_ref().map_or(path, |original| &original.path)).is_some())
    }

    /// See [`ozone_iam::Evaluator::needs_allow`].
    pub fn needs_allow(&self, action: Action) -> bool {
        self.rules().needs_allow(action)
    }

    /// See [`ozone_iam::Evaluator::service_refusal`].
    pub fn key_refusal(&self, action: ozone_iam::ServiceAction, key: &str) -> Option<&'static str> {
        self.rules().service_refusal(action, key, &self.conditions(Query::default()))
    }

    /// Returns whether the bucket contains `key`.
    pub fn contains(&self, key: &[u8]) -> Result<bool, CoreError> {
        let Some(bucket) = &self.bucket else { return Ok(false) };
        Ok(self.find(&bucket.row, key)?.is_some())
    }

    /// Returns the error for a refused action. It names only paths that the request contains.
    pub fn refuse(&self, (action, target): &Need, reason: &str) -> Error {
        let scope = match &self.needs.scope {
            Scope::Bucket(address) => address.to_string(),
            Scope::Volume(volume, bucket) => format!("/{volume}/{bucket}"),
        };
        let resource = format!("{scope}/{}", String::from_utf8_lossy(target.path()));
        let operation = match target {
            Target::Status(_) | Target::Children(_) => "read".to_owned(),
            _ => format!("perform {action} on"),
        };
        let user = &self.subject.principal.user;
        let resource = resource.trim_end_matches('/');
        let other = self.rules().action_on_past(*action, target.path());
        let hint = other.map(|other| format!("; deleted data also needs {other}")).unwrap_or_default();
        Error::new(
            ErrorCode::PermissionDenied,
            format!("user `{user}` may not {operation} `{resource}`: {reason}{hint}"),
        )
    }

    /// Returns whether `selects` accepts a policy of the caller, the session or the bucket.
    pub fn any_policy(&self, selects: fn(&Policy) -> bool) -> bool {
        self.rules().policies().any(selects)
    }

    /// Decides the tags or the ACL of a new object, as the S3 gateway does. The object that it replaces has no say.
    fn decide_on_new_object(&self, (action, target): &Need, access: &BucketAccess) -> Result<Verdict, CoreError> {
        if self.is_on_originals {
            return Ok(Verdict::Allowed);
        }
        let (rules, has_acls) = (self.rules(), access.rules("").ownership.acls_enabled());
        Ok(match (self.decide(*action, Query::key(target.path(), None))?, target) {
            (Verdict::Undecided, Target::NewAcl(_, acl)) if rules.write_includes(acl) => Verdict::Allowed,
            // The writer will not own the object, and its ACL takes effect once the bucket enables ACLs.
            (Verdict::Undecided, Target::NewAcl(..)) if !has_acls => Verdict::Unmatched,
            (Verdict::Undecided, Target::NewTags(_)) if has_acls => Verdict::Allowed,
            (verdict, _) => verdict,
        })
    }

    /// Evaluates one action. Fails if the public access block forbids it, or if it covers a tree that cannot be evaluated.
    pub fn evaluate(&self, need: &Need) -> Result<Verdict, CoreError> {
        let action = need.0;
        let target = &need.1;
        let Some(Bucket { row: bucket, access }) = &self.bucket else {
            return self.decide(action, Query::default());
        };
        let block = access.public_access_block.unwrap_or_default();
        let blocked_if = |is_blocked: bool| match is_blocked {
            true => Err(self.refuse(need, "the bucket blocks public access")),
            false => Ok(Verdict::Undecided),
        };
        match target {
            Target::PublicAcl => Ok(blocked_if(block.block_acls)?),
            Target::NewPolicy(document) => {
                let policy = Policy::parse_bucket_policy(&String::from_utf8_lossy(document), self.rules().scope.name);
                Ok(blocked_if(block.block_policy && policy.is_ok_and(|policy| policy.is_public()))?)
            }
            Target::Upload(name, id) => {
                let row = UploadId::parse(id).map(|id| upload::get(self.view, BucketId(bucket.id), name, id));
                let owner = row.transpose()?.flatten().map(|row| row.owner);
                self.decide(action, Query { owner: owner.as_deref(), ..Query::key(name, None) })
            }
            Target::NewTags(_) | Target::NewAcl(..) => self.decide_on_new_object(need, access),
            Target::Owned(name, owner) => self.decide(action, Query { owner: Some(owner), ..Query::key(name, None) }),
            // Without policies and S3 ACLs, the decision is the same for every path, so no row is read.
            _ if self.rules().policies().next().is_none() && !access.rules("").ownership.acls_enabled() => {
                self.decide(action, Query::default())
            }
            Target::Bucket => self.decide(action, Query::default()),
            Target::Listing(prefix, delimiter) => self.decide(action, Query::listing(prefix, delimiter)),
            Target::Changes(prefix) => {
                let listing = |action| self.decide(action, Query::listing(prefix, b""));
                match self.rules().past_needs_version_actions() {
                    true => Ok(listing(action)?.min(listing(Action::ListBucketVersions)?)),
                    false => listing(action),
                }
            }
            Target::Key(name, version) => {
                let row = match self.depends_on_object(action) {
                    true => self.find_version(bucket, name, version)?,
                    false => None,
                };
                let present = self.present_row(bucket, name, row.as_ref())?;
                self.decide(action, Query { version, present: present.as_ref(), ..Query::key(name, row.as_ref()) })
            }
            Target::Entry(path) => {
                let row = self.find(bucket, path)?;
                let path = canonical(bucket, path, row.as_ref());
                let present = self.present_row(bucket, &path, row.as_ref())?;
                self.decide(action, Query { present: present.as_ref(), ..Query::key(&path, row.as_ref()) })
            }
            Target::Lease(lease) => match found(find_open_file(self.view, bucket, *lease))? {
                Some((_, path, entry)) => self.decide(action, Query::key(path.as_bytes(), Some(&entry.row))),
                // Let the operation report that the lease has ended.
                None => self.any_access(b""),
            },
            Target::Prefix(prefix) => {
                let verdict = self.rules().decide_prefix(action, prefix, &self.conditions(Query::default()));
                Ok(verdict
                    .ok_or_else(|| self.refuse(need, "a policy makes exceptions for some keys with that prefix"))?)
            }
            Target::SomeKey => Ok(self.rules().decide_some_key(action, &self.conditions(Query::default()))),
            Target::Tree(path) => self.tree(bucket, need, path, path),
            Target::MovedTree(from, to) => self.tree(bucket, need, from, to),
            Target::Status(path) | Target::Children(path) => {
                let row = self.find(bucket, path)?;
                let path = canonical(bucket, path, row.as_ref());
                let is_file = !path.is_empty() && !path.ends_with(b"/");
                let present = self.present_row(bucket, &path, row.as_ref())?;
                let file = Query { present: present.as_ref(), ..Query::key(&path, row.as_ref()) };
                match (&row, target) {
                    (Some(_), _) if is_file && action == Action::GetObject => self.decide(action, file),
                    (Some(_), _) if is_file => self.file_status(&path, file),
                    (_, Target::Status(_)) => self.any_access(&path),
                    // A directory of an `OBJECT_STORE` bucket is a prefix, and need not have a row.
                    _ if is_file => self.decide(Action::ListBucket, Query::listing(&[&path[..], b"/"].concat(), b"/")),
                    _ => self.decide(Action::ListBucket, Query::listing(&path, b"/")),
                }
            }
        }
    }

    /// Returns the row of the file or directory at `path`, which may be in a snapshot.
    fn find(&self, bucket: &BucketRow, path: &[u8]) -> Result<Option<KeyRow>, CoreError> {
        let lookup = snapshot::resolve(self.view, bucket, path).and_then(|resolved| match resolved.path.is_empty() {
            true => Ok(None),
            false => find_file_or_directory(self.view, bucket, &resolved.path, resolved.as_of),
        });
        Ok(found(lookup)?.flatten().map(|entry| entry.row))
    }

    fn present_row(&self, bucket: &BucketRow, path: &[u8], row: Option<&KeyRow>) -> Result<Option<KeyRow>, CoreError> {
        row.map_or(Ok(None), |row| snapshot::present_row(self.view, bucket, path, row))
    }

    fn find_version(&self, bucket: &BucketRow, name: &[u8], version: &str) -> Result<Option<KeyRow>, CoreError> {
        if version.is_empty() {
            return self.find(bucket, name);
        }
        // The operation itself reports an invalid ID.
        let Some(version) = VersionId::parse(version) else { return Ok(None) };
        Ok(found(version::find(self.view, bucket, name, &version))?.flatten().and_then(|version| version.row))
    }

    /// Decides whether the caller may see a file's metadata, which both a read and a listing return.
    fn file_status(&self, path: &[u8], file: Query<'_>) -> Result<Verdict, CoreError> {
        Ok(match self.decide(Action::GetObject, file)? {
            decided @ (Verdict::Denied(_) | Verdict::Allowed) => decided,
            Verdict::Unmatched | Verdict::Undecided if file.row.is_some_and(|row| self.is_own_upload(path, row)) => {
                Verdict::Allowed
            }
            read => read.max(self.decide(Action::ListBucket, Query::listing(path, b"/"))?),
        })
    }

    /// Decides whether the caller may see the status of a bucket, a directory or a missing path. Filesystem clients ask
    /// for it before most operations, so any access at or below `path` is enough.
    fn any_access(&self, path: &[u8]) -> Result<Verdict, CoreError> {
        let mut best = self.decide(Action::ListBucket, Query::listing(path, b"/"))?;
        if best == Verdict::Allowed {
            return Ok(best);
        }
        let below = self.example_keys(path);
        for key in [path.to_vec()].into_iter().chain(below) {
            for action in [Action::GetObject, Action::PutObject, Action::DeleteObject] {
                best = best.max(self.decide(action, Query::key(&key, None))?);
                if best == Verdict::Allowed {
                    return Ok(best);
                }
            }
        }
        Ok(best)
    }

    /// Returns whether another user's trash can be at or below `directory`.
    fn may_contain_others_trash(&self, bucket: &BucketRow, directory: &[u8]) -> Result<bool, CoreError> {
        if let Some(trash) = TrashPath::parse(directory) {
            return Ok(!self.rules().is_deleter(&trash));
        }
        let path = [directory, b".Trash/"].concat();
        match TrashPath::parse(&path) {
            Some(trash) => Ok(self.rules().is_others(&trash) && self.find(bucket, &path)?.is_some()),
            None => Ok(may_contain_trash(directory)),
        }
    }

    /// Returns whether `row` is the caller's own file, and a share lets her write it. Hadoop's clients upload under a
    /// temporary name, so she may see its status and rename it without a permission to read.
    fn is_own_upload(&self, path: &[u8], row: &KeyRow) -> bool {
        let rules = self.rules();
        let is_own = row.has_mode() && !row.is_directory() && rules.is_caller(&row.metadata.owner);
        is_own && rules.share_for(Action::PutObject, path).is_some()
    }

    /// Returns whether the request gives such a file another name in its directory, under which she cannot read it.
    fn renames_own_upload(&self, path: &[u8], row: &KeyRow) -> Result<bool, CoreError> {
        let Some((_, to)) = self.needs.rename().filter(|_| self.is_own_upload(path, row)) else { return Ok(false) };
        let directory = |path| <[u8]>::rsplitn(path, 2, |byte| *byte == b'/').nth(1);
        Ok(directory(path) == directory(to)
            && self.decide(Action::GetObject, Query::key(to, Some(row)))? != Verdict::Allowed)
    }

    /// Decides the action for the entry at `from` and all entries below it, as if they were at `to`.
    fn tree(&self, bucket: &BucketRow, need: &Need, from: &[u8], to: &[u8]) -> Result<Verdict, CoreError> {
        let action = need.0;
        let row = self.find(bucket, from)?;
        let top = canonical(bucket, to, row.as_ref());
        let is_source = action != Action::PutObject;
        let verdict = self.decide(action, Query::key(&top, row.as_ref().filter(|_| is_source)))?;
        if matches!(verdict, Verdict::Unmatched | Verdict::Undecided)
            && let Some(row) = row.as_ref().filter(|_| action == Action::GetObject)
            && self.renames_own_upload(&top, row)?
        {
            return Ok(Verdict::Allowed);
        }
        let directory = DirectoryId(row.map_or(0, |row| row.identity.directory));
        if directory.get() == 0 || matches!(verdict, Verdict::Denied(_)) {
            return Ok(verdict);
        }
        let any = [&top[..], b"x"].concat();
        let has_trash = may_contain_trash(&top) && (is_source || self.original(action, &any)?.is_some());
        let original = self.original(action, &top)?;
        let region = original.as_ref().map_or(&b""[..], |original| &original.region);
        let rules = self.rules();
        let context = self.conditions(Query::default());
        let is_uniform_for = |action, selection| {
            // Only a read in the trash needs an `Allow` on the original path.
            let on_originals = if action == Action::DeleteObject || !is_source { Statements::Deny } else { selection };
            rules.is_uniform_below(action, &top, selection, &context)
                && (!has_trash || rules.is_uniform_below(action, region, on_originals, &context))
        };
        let is_uniform = |selection| is_uniform_for(action, selection);
        let decide_any = |action| self.decide(action, Query { owner: Some(""), ..Query::key(&any, None) });
        let may_hide_past = has_trash
            && action == Action::GetObject
            && rules.past_needs_version_actions()
            && self.may_contain_others_trash(bucket, &top)?
            && !(is_uniform_for(Action::GetObjectVersion, Statements::All)
                && decide_any(Action::GetObjectVersion)? >= decide_any(action)?);
        if is_uniform(Statements::All) && !may_hide_past {
            return Ok(verdict.min(decide_any(action)?));
        }
        // A policy knows a snapshot's entries by the directory's current path, and they may no longer be in the tree.
        let id = BucketId(bucket.id);
        let has_snapshots = action == Action::GetObject && usage::get(self.view, id, directory)?.snapshots != 0;
        if has_snapshots && !is_uniform(Statements::Deny) {
            let reason = "a policy denies access to parts of the directory, and it has snapshots";
            return Err(self.refuse(need, reason).into());
        }
        let verdict = if has_snapshots { verdict.min(Verdict::Undecided) } else { verdict };
        Ok(verdict.min(self.descendants(id, need, directory, top.clone())?))
    }

    /// Returns the most restrictive verdict for the entries below `directory`, whose path is `top`.
    fn descendants(
        &self,
        bucket: BucketId,
        need: &Need,
        directory: DirectoryId,
        top: Vec<u8>,
    ) -> Result<Verdict, CoreError> {
        let action = need.0;
        let mut verdict = Verdict::Allowed;
        let mut paths = 0;
        let mut pending = vec![(directory.get(), top)];
        while let Some((directory, parent)) = pending.pop() {
            let prefix = key::key(bucket, &directory.to_be_bytes());
            for entry in self.view.scan_prefix(key::TABLE, &prefix, Bound::Unbounded)? {
                let (row_key, value) = entry?;
                let row: KeyRow = decode(key::TABLE, value)?;
                let path = [&parent[..], &row_key[prefix.len()..]].concat();
                let original = self.original(action, &path)?;
                paths += 1 + original.as_ref().and_then(|it| it.alternatives.as_ref()).map_or(0, Vec::len);
                if paths > self.view.limits.tree_paths && !self.needs.covers_any_size {
                    let reason = format!(
                        "policies apply to parts of the directory, and it has more than {} entries; \
                         process its subdirectories separately",
                        self.view.limits.tree_paths
                    );
                    return Err(self.refuse(need, &reason).into());
                }
                let existing = (action != Action::PutObject).then_some(&row);
                verdict = verdict.min(self.decide_with(action, Query::key(&path, existing), original.as_ref()));
                if matches!(verdict, Verdict::Denied(_)) {
                    return Ok(verdict);
                }
                if row.is_subdirectory() {
                    pending.push((row.identity.directory, path));
                }
            }
        }
        Ok(verdict)
    }

    fn conditions<'b>(&'b self, query: Query<'b>) -> Conditions<'b> {
        Conditions {
            subject: self.subject,
            bucket_owner: self.bucket.as_ref().map_or(&self.subject.principal.user, |bucket| &bucket.row.owner),
            change: &self.needs.change,
            request_tags: &self.needs.tags,
            existing_tags: query
                .present
                .or(query.row)
                .and_then(|row| row.metadata.meta.as_ref())
                .map_or(&[][..], |meta| &meta.tags),
            delimiter: query.listing.map_or(&[], |(_, delimiter)| delimiter),
            version: query.version,
        }
    }

    /// Returns the original of `path`, if that is in a trash and matters for `action`. A write matters if it changes a
    /// deleted file or adds one to a deleted directory, unless it is a client's delete, which moves the file there.
    fn original(&self, action: Action, path: &[u8]) -> Result<Option<Original>, CoreError> {
        let (Some(bucket), Scope::Bucket(address)) = (&self.bucket, &self.needs.scope) else { return Ok(None) };
        let scope = (self.source.as_ref().unwrap_or(address), &bucket.row);
        let original_of = |path| original::of(self.view, scope, path, |trash| self.rules().is_deleter(trash));
        let Some(original) = original_of(path)? else { return Ok(None) };
        if action != Action::PutObject || self.find(&bucket.row, path)?.is_some_and(|row| !row.is_directory()) {
            return Ok(Some(original));
        }
        let is_delete = match self.needs.rename() {
            Some((from, to)) => original_of(to)?.is_none_or(|it| is_same_but_for_times(from, &it.path)),
            None => false,
        };
        Ok((original.alternatives.is_none() && !path.ends_with(b"/") && !is_delete).then_some(original))
    }

    fn decide(&self, action: Action, query: Query<'_>) -> Result<Verdict, CoreError> {
        let path = query.key.or(query.listing.map(|(prefix, _)| prefix));
        let path = path.unwrap_or_default();
        let verdict = self.decide_with(action, query, self.original(action, path)?.as_ref());
        // Hadoop's clients move a file into the deleted directory that has its parent's name.
        let may_be_undo = action == Action::PutObject
            && matches!(verdict, Verdict::Unmatched | Verdict::Undecided)
            && self.rules().shares().next().is_some();
        if may_be_undo && self.is_undo(action, query, self.original(Action::DeleteObject, path)?.as_ref()) {
            return Ok(Verdict::Allowed);
        }
        Ok(verdict)
    }

    /// Returns whether `action` serves the caller to find or take back what she has deleted from one of her shares.
    fn is_undo(&self, action: Action, query: Query<'_>, original: Option<&Original>) -> bool {
        let rules = self.rules();
        let path = query.key.or(query.listing.map(|(prefix, _)| prefix)).filter(|_| rules.scope.has_directories);
        match path.and_then(|path| Undo::at(path, original, rules.shares(), |trash| rules.is_deleter(trash))) {
            Some(Undo::Entry) => {
                matches!(action, Action::GetObject | Action::ListBucket | Action::PutObject | Action::DeleteObject)
            }
            Some(Undo::Way) => action == Action::ListBucket && query.listing.is_some_and(|(_, it)| it == b"/"),
            None => false,
        }
    }

    fn decide_with(&self, action: Action, query: Query<'_>, original: Option<&Original>) -> Verdict {
        // A row without an owner belongs to the bucket's owner.
        let owner = match (query.row, &self.bucket) {
            (Some(row), Some(bucket)) if row.metadata.owner.is_empty() => Some(bucket.row.owner.as_str()),
            (row, _) => row.map(|row| row.metadata.owner.as_str()).or(query.owner),
        };
        let acl = query.row.and_then(|row| row.metadata.meta.as_ref()?.s3_acl.as_ref());
        let prefix = query.listing.map(|(prefix, _)| prefix);
        let subject = ozone_iam::Query { key: query.key, prefix, owner, acl, is_present: query.present.is_some() };
        let (rules, context) = (self.rules(), self.conditions(query));
        let verdict = if self.is_on_originals { Verdict::Allowed } else { rules.decide(action, subject, &context) };
        let verdict = match verdict {
            Verdict::Unmatched | Verdict::Undecided if self.is_undo(action, query, original) => Verdict::Allowed,
            verdict => verdict,
        };
        original.map_or(verdict, |original| verdict.min(rules.decide_original(action, subject, original, &context)))
    }
}

/// Returns whether `other` is `path`, apart from the times that Hadoop's clients add to names that are in use.
fn is_same_but_for_times(path: &[u8], other: &[u8]) -> bool {
    const TIME_DIGITS: usize = 13;
    let [names, others] = [path, other].map(|it| it.strip_suffix(b"/").unwrap_or(it).split(|byte| *byte == b'/'));
    let is_times = |rest: &[u8]| rest.len().is_multiple_of(TIME_DIGITS) && rest.iter().all(u8::is_ascii_digit);
    names.clone().count() == others.clone().count()
        && names.zip(others).all(|(name, other)| other.strip_prefix(name).is_some_and(is_times))
}

/// Returns the S3 key of an entry at `path` whose row is `row`. In a filesystem bucket, exactly the keys of directories
/// end in `/`.
fn canonical(bucket: &BucketRow, path: &[u8], row: Option<&KeyRow>) -> Vec<u8> {
    match row.filter(|_| bucket.layout() == Layout::FileSystemOptimized) {
        None => path.to_vec(),
        Some(row) => {
            let suffix: &[u8] = if row.is_subdirectory() { b"/" } else { b"" };
            [path.strip_suffix(b"/").unwrap_or(path), suffix].concat()
        }
    }
}
