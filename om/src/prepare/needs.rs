//! Builds the S3 actions that have the same effect as the [operations](crate::prepare::operations).

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::Error;
use ozone_iam::{Action, acl_from_om};
use ozone_proto::om::v1::{self as om, SettingKind};
use prost::Message;

use crate::core::access::policy::Change;
pub use crate::core::access::policy::{Need, Needs, Scope, Target};
use crate::core::buckets::job::{Job, Rules};
use crate::prepare::convert;

impl Needs {
    /// Grants the first of `actions` on a key, or the second on one of its versions.
    pub fn grant_version(self, actions: [Action; 2], name: &Bytes, version: &str) -> Self {
        let (action, target) = on_version(actions, name, version);
        self.grant(action, target)
    }

    /// Marks a change that S3 does not have and that takes full control of the bucket.
    pub fn administer(self) -> Self {
        self.veto(Action::PutBucketPolicy, Target::Bucket)
    }

    /// Adds the actions that write the object `name` with `meta`.
    pub fn put(self, name: &Bytes, meta: Option<&om::ObjectMeta>) -> Self {
        let needs = self.grant(Action::PutObject, key(name));
        let Some(om::ObjectMeta { acl, lock, tags, .. }) = meta else { return needs };
        let lock = lock.as_ref();
        let new_acl = || Target::NewAcl(name.clone(), acl.as_ref().map(acl_from_om).unwrap_or_default());
        Self { tags: tags.clone().into_iter().collect(), ..needs }
            .grant_if(!tags.is_empty(), Action::PutObjectTagging, || Target::NewTags(name.clone()))
            .grant_if(acl.is_some(), Action::PutObjectAcl, new_acl)
            .veto_if(is_public(acl.as_ref()), Action::PutObjectAcl, || Target::PublicAcl)
            .grant_if(lock.is_some_and(|lock| lock.mode != 0), Action::PutObjectRetention, || key(name))
            .grant_if(lock.is_some_and(|lock| lock.held.is_some()), Action::PutObjectLegalHold, || key(name))
    }
}

pub fn bucket(address: &Option<om::BucketAddress>) -> Result<Needs, Error> {
    Ok(Needs::new(Scope::Bucket(convert::address(address.clone())?)))
}

/// Like [`bucket`], for an address that may name only a volume, which has no S3 equivalent.
pub fn unless_volume(address: &Option<om::BucketAddress>) -> Result<Option<Needs>, Error> {
    address.as_ref().is_none_or(|address| !address.bucket.is_empty()).then(|| bucket(address)).transpose()
}

/// Returns the actions that compare the paths of a restore with their past. Its handler checks another bucket's.
pub fn restore(request: &om::StartRestore) -> Result<Needs, Error> {
    let whole = [om::RestorePath::default()];
    let paths = if request.paths.is_empty() { &whole[..] } else { &request.paths };
    Ok(paths.iter().fold(bucket(&request.bucket)?, |needs, path| {
        let has_own_source = !path.to.is_empty() && request.other_bucket.is_none();
        needs
            .grant_if(has_own_source, Action::ListBucket, || Target::Changes(path.path.clone()))
            .grant(Action::ListBucket, Target::Changes(path.target().clone()))
    }))
}

pub fn key(name: &Bytes) -> Target {
    Target::Key(name.clone(), String::new())
}

pub fn listing(prefix: &Bytes, delimiter: &Bytes) -> Target {
    Target::Listing(prefix.clone(), delimiter.clone())
}

pub fn upload(name: &Bytes, id: &str) -> Target {
    Target::Upload(name.clone(), id.to_owned())
}

/// Returns `latest` on a key, or `versioned` on one of its versions.
fn on_version([latest, versioned]: [Action; 2], name: &Bytes, version: &str) -> Need {
    (if version.is_empty() { latest } else { versioned }, Target::Key(name.clone(), version.to_owned()))
}

pub fn delete(name: &Bytes, version: &str, bypass_governance: bool) -> Vec<Need> {
    let delete = on_version([Action::DeleteObject, Action::DeleteObjectVersion], name, version);
    let bypass = bypass_governance.then(|| (Action::BypassGovernanceRetention, delete.1.clone()));
    [delete].into_iter().chain(bypass).collect()
}

pub fn is_public(acl: Option<&om::S3Acl>) -> bool {
    acl.is_some_and(|acl| acl_from_om(acl).is_public())
}

pub fn without_slash(path: &Bytes) -> Bytes {
    path.slice(..path.strip_suffix(b"/").map_or(path.len(), <[u8]>::len))
}

/// Returns the listing of the directory whose snapshot has the name `DIR/NAME` or `NAME`.
pub fn snapshot_listing(name: &str) -> Target {
    Target::Listing(snapshot_directory(name), Bytes::new())
}

/// Returns the listing of the directory that a diff compares, which only the name of its first snapshot has.
pub fn diff(request: &om::DiffSnapshots) -> Result<Needs, Error> {
    let (directory, _, subdirectory) = crate::core::snapshots::diff::split_name(&request.from);
    let slash = if subdirectory.is_empty() || subdirectory.ends_with('/') { "" } else { "/" };
    let prefix = Bytes::from([directory, subdirectory, slash].concat());
    Ok(bucket(&request.bucket)?.grant(Action::ListBucket, Target::Changes(prefix)))
}

pub fn snapshot_directory(name: &str) -> Bytes {
    Bytes::copy_from_slice(&name.as_bytes()[..name.rfind('/').map_or(0, |slash| slash + 1)])
}

/// Returns the actions that read, write and delete a bucket setting.
pub fn setting_actions(kind: SettingKind) -> [Action; 3] {
    use Action as A;
    let (get, put) = match kind {
        // The operation itself rejects an unknown setting.
        SettingKind::Policy | SettingKind::Unspecified => {
            return [A::GetBucketPolicy, A::PutBucketPolicy, A::DeleteBucketPolicy];
        }
        SettingKind::Website => return [A::GetBucketWebsite, A::PutBucketWebsite, A::DeleteBucketWebsite],
        SettingKind::Cors => (A::GetBucketCORS, A::PutBucketCORS),
        SettingKind::PublicAccessBlock => (A::GetBucketPublicAccessBlock, A::PutBucketPublicAccessBlock),
        SettingKind::OwnershipControls => (A::GetBucketOwnershipControls, A::PutBucketOwnershipControls),
        SettingKind::Acl => (A::GetBucketAcl, A::PutBucketAcl),
        SettingKind::Encryption => (A::GetEncryptionConfiguration, A::PutEncryptionConfiguration),
        SettingKind::Lifecycle => (A::GetLifecycleConfiguration, A::PutLifecycleConfiguration),
        SettingKind::Logging => (A::GetBucketLogging, A::PutBucketLogging),
        SettingKind::Notification => (A::GetBucketNotification, A::PutBucketNotification),
        SettingKind::SiteRules => (A::GetReplicationConfiguration, A::PutReplicationConfiguration),
        SettingKind::MfaDeleteDisabled => (A::GetBucketVersioning, A::PutBucketVersioning),
    };
    [get, put, put]
}

pub fn put_setting(request: &om::PutSetting) -> Result<Needs, Error> {
    let needs = bucket(&request.address)?;
    let [_, put, delete] = setting_actions(request.kind());
    let Some(document) = &request.document else { return Ok(needs.grant(delete, Target::Bucket)) };
    let is_public_acl = || is_public(om::S3Acl::decode(document.clone()).ok().as_ref());
    Ok(needs
        .grant(put, Target::Bucket)
        .veto_if(request.kind() == SettingKind::Policy, put, || Target::NewPolicy(document.clone()))
        .veto_if(request.kind() == SettingKind::Acl && is_public_acl(), put, || Target::PublicAcl))
}

pub fn create_bucket(request: &om::CreateBucket) -> Needs {
    let om::BucketAddress { volume, bucket } = request.address.clone().unwrap_or_default();
    let needs = Needs::new(Scope::Volume(volume, bucket)).veto(Action::CreateBucket, Target::Bucket);
    request.settings.iter().fold(needs, |needs, setting| needs.veto(setting_actions(setting.kind())[1], Target::Bucket))
}

pub fn update_bucket(request: &om::UpdateBucket) -> Result<Needs, Error> {
    let om::UpdateBucket { versioning, tags, lock, .. } = request;
    let mut needs = bucket(&request.address)?
        .grant_if(versioning.is_some(), Action::PutBucketVersioning, || Target::Bucket)
        .grant_if(tags.is_some(), Action::PutBucketTagging, || Target::Bucket)
        .grant_if(lock.is_some(), Action::PutBucketObjectLockConfiguration, || Target::Bucket);
    // Compare whole requests, so that no other field, present or future, is covered by the actions above.
    let address = request.address.clone();
    let s3_fields =
        om::UpdateBucket { address, versioning: *versioning, tags: tags.clone(), lock: *lock, ..Default::default() };
    if *request == s3_fields {
        return Ok(needs);
    }
    needs.vetoes.append(&mut needs.grants);
    Ok(needs.administer())
}

/// Returns the metadata that opening a file gives it. An append ignores the request's.
pub fn opened_meta(request: &om::OpenFile) -> Option<&om::ObjectMeta> {
    request.meta.as_ref().filter(|_| request.mode() != om::OpenMode::Append)
}

pub fn set_attributes(request: &om::SetAttributes) -> Result<Needs, Error> {
    let is_acl = |name: &String| name == ozone_common::name::POSIX_ACL;
    let changes_permissions = request.mode.is_some()
        || request.owner.is_some()
        || request.group.is_some()
        || request.extended.keys().chain(&request.removed).any(is_acl);
    let needs = bucket(&request.bucket)?;
    let entry = || Target::Entry(request.path.clone());
    Ok(match request.path.is_empty() {
        true => needs.veto(Action::PutBucketAcl, Target::Bucket),
        false => needs.grant(Action::PutObject, entry()).grant_if(changes_permissions, Action::PutObjectAcl, entry),
    })
}

/// Returns the actions for access to a native ACL. A volume has no S3 equivalent.
pub fn native_acl(object: &Option<om::AclObject>, [on_bucket, on_key]: [Action; 2]) -> Result<Option<Needs>, Error> {
    let Some((needs, object)) = in_bucket(object)? else { return Ok(None) };
    Ok(Some(match object.prefix || object.key.is_empty() {
        true => needs.veto(on_bucket, Target::Bucket),
        false => needs.veto(on_key, Target::Entry(object.key.clone())),
    }))
}

fn in_bucket(object: &Option<om::AclObject>) -> Result<Option<(Needs, &om::AclObject)>, Error> {
    let Some(object) = object.as_ref().filter(|object| !object.bucket.is_empty()) else { return Ok(None) };
    let address = om::BucketAddress { volume: object.volume.clone(), bucket: object.bucket.clone() };
    Ok(Some((bucket(&Some(address))?, object)))
}

pub fn check_access(request: &om::CheckAccess) -> Result<Option<Needs>, Error> {
    Ok(in_bucket(&request.object)?.map(|(needs, om::AclObject { key, .. })| {
        needs
            .grant(Action::ListBucket, Target::Status(key.clone()))
            .grant_if(request.read, Action::GetObject, || Target::Children(key.clone()))
            .grant_if(request.write, Action::PutObject, || Target::Entry(key.clone()))
            .grant_if(request.delete, Action::DeleteObject, || Target::Entry(key.clone()))
    }))
}

/// Returns the requests that a job's work consists of. Replication also needs to read each version that it sends.
pub(crate) fn job(Job { address, rules, .. }: &Job) -> Result<Vec<Needs>, Error> {
    let keys = |prefix: &str| Target::Prefix(prefix.to_owned().into());
    let names = |prefix: &str| Target::Listing(prefix.to_owned().into(), Bytes::new());
    let request = |change| Needs { change, ..Needs::new(Scope::Bucket(address.clone())) };
    let needs = request(Change::default());
    Ok(match rules {
        Rules::Replication(it) => {
            let enabled = it.rules.iter().filter(|rule| !rule.disabled);
            vec![enabled.fold(needs, |needs, rule| needs.grant(Action::ListBucketVersions, names(&rule.prefix)))]
        }
        // An event shows what a listing does, and so does a line of a log.
        Rules::Notification(it) => {
            vec![it.rules.iter().fold(needs, |needs, rule| needs.grant(Action::ListBucket, names(&rule.prefix)))]
        }
        Rules::Logging(it) => {
            let target = om::BucketAddress { bucket: it.bucket.clone(), ..address.to_wire() };
            let write = bucket(&Some(target))?.grant(Action::PutObject, keys(&it.prefix));
            // ORDER: a gateway that learns that the source is gone relies on the check of the target.
            vec![write, needs.grant(Action::ListBucket, names(""))]
        }
        Rules::Lifecycle(it) => {
            let mut expiry = request(Change::of_expiry());
            let mut transitions = BTreeMap::new();
            for rule in &it.rules {
                let keys = || keys(&rule.prefix);
                expiry = expiry
                    .grant_if(rule.expires_keys() || rule.expire_marker, Action::DeleteObject, keys)
                    .grant_if(rule.noncurrent_days != 0, Action::DeleteObjectVersion, keys)
                    .grant_if(rule.abort_days != 0, Action::AbortMultipartUpload, keys);
                for class in rule.transitions.iter().chain(&rule.noncurrent_transitions).map(|it| &it.storage_class) {
                    let needs = transitions.entry(class).or_insert_with(|| request(Change::of_transition(class)));
                    needs.grants.push((Action::PutObject, keys()));
                }
            }
            [expiry].into_iter().chain(transitions.into_values()).collect()
        }
    })
}
