//! Reads the definitions that a cluster shares, in the form in which both clusters hash them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ozone_common::Error;
use ozone_common::acl::{Entry, Subject};
use ozone_common::id::BucketId;
use ozone_common::name::{BucketName, S3_VOLUME, VolumeName};
use ozone_kvstore::{Read, Table};
use ozone_proto::om::v1::{self as om, SettingKind, definition::Value, shared_bucket};
use ozone_proto::site::PAIR_USER;

use crate::core::CoreError;
use crate::core::buckets::setting;
use crate::core::command::{Address, BoundName};
use crate::core::identity::tenant;
use crate::core::site::{Site, digests::Hash};
use crate::tables::acl::{self, AclRow, PrefixRow};
use crate::tables::bucket::{self, BucketRow, Layout, Versioning};
use crate::tables::cluster_pair::{ClusterRow, shared};
use crate::tables::identity::{self, IdentityKind};
use crate::tables::{self, decode, ranger, secret, volume};

/// The kinds of definitions. Each refers only to earlier ones, and its digit starts its names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Policy = 1,
    Group,
    Volume,
    User,
    Key,
    Bucket,
    Binding,
}

/// Each kind with its name in messages, its table, and the prefix of its rows there.
const KINDS: [(Kind, &str, Table, &[u8]); 7] = [
    (Kind::Policy, "policy", identity::POLICIES, b""),
    (Kind::Group, "group", identity::TABLE, b"g"),
    (Kind::Volume, "volume", volume::TABLE, b""),
    (Kind::User, "user", identity::TABLE, b"u"),
    (Kind::Key, "access key", secret::TABLE, b""),
    (Kind::Bucket, "bucket", bucket::TABLE, b""),
    (Kind::Binding, "Ranger binding", ranger::BINDINGS, b""),
];

impl Kind {
    pub fn name(self, own: &str) -> String {
        format!("{}{own}", self as u8)
    }

    /// Reverses [`Self::name`].
    pub fn split(name: &str) -> Result<(Self, &str), Error> {
        let split = |(kind, ..): (Self, &str, Table, &[u8])| Some((kind, name.strip_prefix(&kind.name(""))?));
        KINDS.into_iter().find_map(split).ok_or_else(|| Error::invalid("this release does not know its kind"))
    }
}

/// Returns a name as users read it, such as `user alice`.
pub(crate) fn describe(name: &str) -> String {
    Kind::split(name).map_or_else(|_| name.to_owned(), |(kind, own)| format!("{} {own}", KINDS[kind as usize - 1].1))
}

/// Parses the name of a bucket, which is `/VOLUME/BUCKET`.
pub(super) fn address(path: &str) -> Result<Address, Error> {
    let (volume, bucket) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    Ok(Address { volume: VolumeName::new(volume)?, bucket: BucketName::new(bucket)? })
}

/// Parses the name of a binding, which is `/VOLUME` or `/VOLUME/BUCKET`.
pub(super) fn bound_name(path: &str) -> Result<BoundName, Error> {
    let names = path.trim_start_matches('/');
    let (volume, bucket) = names.split_once('/').unwrap_or((names, ""));
    BoundName::new(volume, bucket)
}

pub(crate) fn hash(value: Option<&Value>) -> u64 {
    let mut encoded = Vec::new();
    value.map_or(0, |value| {
        value.encode(&mut encoded);
        Hash::new().bytes(&encoded).value().max(1)
    })
}

/// Returns whether an entry is the one by which the other cluster reaches a volume. Each site has its own.
pub(super) fn is_for_pair(row: &AclRow) -> bool {
    matches!(Entry::from(row).subject, Subject::User(name) if name == PAIR_USER)
}

fn acl_text(rows: &[AclRow]) -> Vec<String> {
    rows.iter().filter(|row| !is_for_pair(row)).map(|row| Entry::from(row).to_string()).collect()
}

fn read_identity(view: &dyn Read, kind: IdentityKind, name: &str) -> Result<Option<Value>, CoreError> {
    let row = identity::get(view, kind, name)?;
    let mut shared = om::SharedIdentity {
        policies: row.policies,
        groups: if kind == IdentityKind::User { row.memberships } else { Vec::new() },
        tenant_role: row.role,
        // Each cluster notes by itself that a group is deleted.
        suspended_until_ms: if kind == IdentityKind::User { row.suspended_until_ms } else { 0 },
        is_restricted: row.is_restricted,
        last_suspended_ms: row.last_suspended_ms,
    };
    shared.policies.sort_unstable();
    shared.groups.sort_unstable();
    Ok((shared != om::SharedIdentity::default()).then_some(Value::Identity(shared)))
}

fn read_volume(view: &dyn Read, name: &str) -> Result<Option<Value>, CoreError> {
    let Some(row) = volume::get(view, name)? else { return Ok(None) };
    let quota = Some(om::SharedQuota {
        bytes: volume::usage(view, name)?.unwrap_or_default().quota,
        names: row.quota_buckets,
        admin_bytes: row.admin_quota_bytes,
        admin_names: row.admin_quota_buckets,
    });
    Ok(Some(Value::Volume(om::SharedVolume {
        acl: acl_text(&row.acl),
        owner: row.owner,
        is_tenant: row.tenant,
        snapshot_schedule: row.snapshot_schedule,
        quota,
    })))
}

fn read_bucket(view: &dyn Read, row: BucketRow) -> Result<Value, CoreError> {
    let id = BucketId(row.id);
    let mut prefixes = Vec::new();
    let mut settings = Vec::new();
    let start = acl::key(id, b"");
    for entry in view.scan_prefix(acl::TABLE, &start, Bound::Unbounded)? {
        let (key, value) = entry?;
        let PrefixRow { owner, acl } = decode(acl::TABLE, value)?;
        prefixes.push(shared_bucket::Prefix { prefix: key.slice(start.len()..), owner, acl: acl_text(&acl) });
    }
    for found in setting::all(view, id)?.into_iter().filter(|found| found.kind() != SettingKind::SiteRules) {
        let author = tables::get(view, tables::setting::AUTHORS, &tables::setting::key(id, found.kind()))?;
        settings.push(shared_bucket::Document {
            kind: found.kind,
            document: found.document.unwrap_or_default(),
            author,
        });
    }
    Ok(Value::Bucket(om::SharedBucket {
        has_directories: row.layout() == Layout::FileSystemOptimized,
        owner: row.owner,
        link: row.link.map(|link| om::BucketAddress { volume: link.volume, bucket: link.bucket }),
        posix_permissions: row.posix_permissions,
        lock: row.lock.map(|lock| om::BucketLock { mode: lock.mode, days: lock.days, years: lock.years }),
        quota: Some(om::SharedQuota {
            bytes: row.quota_bytes,
            names: row.quota_names,
            admin_bytes: row.admin_quota_bytes,
            admin_names: row.admin_quota_names,
        }),
        acl: acl_text(&row.acl),
        prefixes,
        ranger: row.ranger,
        snapshot_schedule: row.snapshot_schedule,
        tags: row.tags.into_iter().map(|tag| shared_bucket::Tag { name: tag.name, value: tag.value }).collect(),
        settings,
    }))
}

pub(super) fn bucket_row(view: &dyn Read, path: &str) -> Result<Option<BucketRow>, CoreError> {
    let Address { volume, bucket } = address(path)?;
    Ok(bucket::get(view, volume.as_str(), bucket.as_str())?)
}

/// Returns the ID of the bucket that has this name, or 0.
pub(crate) fn bucket_id(view: &dyn Read, name: &str) -> Result<u64, CoreError> {
    let (Kind::Bucket, path) = Kind::split(name)? else { return Ok(0) };
    Ok(bucket_row(view, path)?.map_or(0, |row| row.id))
}

/// Returns this cluster's definition of a name.
pub(crate) fn read(view: &dyn Read, name: &str) -> Result<Option<Value>, CoreError> {
    Ok(match Kind::split(name)? {
        (Kind::Policy, own) => identity::policy(view, own)?.map(|row| Value::Policy(row.document)),
        (Kind::Group, own) => read_identity(view, IdentityKind::Group, own)?,
        (Kind::Volume, own) => read_volume(view, own)?,
        (Kind::User, own) => read_identity(view, IdentityKind::User, own)?,
        (Kind::Key, own) => secret::get(view, own)?.map(|row| {
            let created_ms = row.created_ms;
            let expires_ms = row.expires_ms;
            Value::Key(om::SharedKey { user: row.owner(own).to_owned(), created_ms, expires_ms })
        }),
        (Kind::Bucket, own) => bucket_row(view, own)?.map(|row| read_bucket(view, row)).transpose()?,
        (Kind::Binding, own) => ranger::binding(view, own)?.map(Value::Ranger),
    })
}

pub(crate) fn read_hash(view: &dyn Read, name: &str) -> Result<u64, CoreError> {
    Ok(hash(read(view, name)?.as_ref()))
}

/// Returns the names that a definition refers to, directly or through a user's groups.
fn references(view: &dyn Read, name: &str, value: &Value) -> Result<Vec<String>, CoreError> {
    let own = Kind::split(name)?.1;
    let mut names = match value {
        Value::Policy(_) | Value::Volume(_) | Value::Ranger(_) => Vec::new(),
        Value::Key(key) => vec![Kind::User.name(&key.user)],
        Value::Bucket(_) => vec![Kind::Volume.name(address(own)?.volume.as_str())],
        Value::Identity(identity) => {
            let tenant = tenant::tenant_of(own).filter(|_| identity.tenant_role != 0);
            let policies = identity.policies.iter().map(|policy| Kind::Policy.name(policy));
            let groups = identity.groups.iter().map(|group| Kind::Group.name(group));
            policies.chain(groups).chain(tenant.map(|tenant| Kind::Volume.name(tenant))).collect()
        }
    };
    for direct in names.clone() {
        if let Some(value) = read(view, &direct)? {
            names.extend(references(view, &direct, &value)?);
        }
    }
    Ok(names)
}

const fn identity_of(row: &BucketRow) -> om::BucketIdentity {
    om::BucketIdentity { id: row.id, created_ms: row.created_ms }
}

/// Returns the definition of a name as it is sent, without a secret.
pub(crate) fn with_needs(view: &dyn Read, name: String) -> Result<om::Definition, CoreError> {
    let value = read(view, &name)?;
    let names = value.as_ref().map(|value| references(view, &name, value)).transpose()?.unwrap_or_default();
    let need = |name: String| Ok(om::DefinitionHash { hash: read_hash(view, &name)?, name, bucket: None });
    let needs = names.into_iter().map(need).collect::<Result<_, CoreError>>()?;
    let source = match Kind::split(&name)? {
        (Kind::Bucket, path) => bucket_row(view, path)?.map(|row| identity_of(&row)),
        _ => None,
    };
    Ok(om::Definition { name, value, needs, secret: String::new(), source })
}

/// Returns the user whom a definition describes or admits.
pub(crate) fn user_of<'a>(name: &'a str, value: Option<&'a Value>) -> Option<&'a str> {
    match (Kind::split(name), value) {
        (_, Some(Value::Key(key))) => Some(&key.user),
        (Ok((Kind::User, own)), _) => Some(own),
        _ => None,
    }
}

/// Returns the owner of a volume or bucket.
pub(crate) fn owner_of(value: Option<&Value>) -> Option<&str> {
    match value? {
        Value::Volume(volume) => Some(&volume.owner),
        Value::Bucket(bucket) => Some(&bucket.owner),
        _ => None,
    }
}

/// Returns the path of a volume or bucket, or of the tenant to which a user or key belongs.
pub(super) fn path_of(name: &str, value: Option<&Value>) -> Option<String> {
    match Kind::split(name).ok()? {
        (Kind::Bucket | Kind::Binding, path) => Some(path.to_owned()),
        (Kind::Volume, own) => Some(format!("/{own}")),
        _ => user_of(name, value).and_then(tenant::tenant_of).map(|tenant| format!("/{tenant}")),
    }
}

/// Returns whether a bucket is replicated to or from no other place than its namesake in the cluster `partner`, which
/// the pair reaches as `remote`.
pub(super) fn stays_in_pair(site: &Site, rules: &om::SiteRules, (remote, partner): (&str, &str)) -> bool {
    let path = site.address.to_wire().path();
    // The rule stays valid if the other cluster is built again.
    let named = rules.destination_address();
    let volume = if named.volume.is_empty() { S3_VOLUME } else { &named.volume };
    let has_own_rule = site.role.has_rules && rules.remote() == remote && format!("/{volume}/{}", named.bucket) == path;
    match &site.state.pair {
        Some(pair) => has_own_rule || pair.partner.cluster == partner && pair.partner.path() == path,
        None => !site.role.has_rules || rules.remote() == remote,
    }
}

/// Returns why the objects of a bucket cannot be replicated to the other cluster of `pair`, if they cannot.
fn bucket_obstacle(site: &Site, rules: &om::SiteRules, is_known: bool, pair: (&str, &str)) -> Option<&'static str> {
    if !stays_in_pair(site, rules, pair) {
        Some("it is replicated to or from another place")
    } else if is_known && !site.role.has_rules && !site.role.is_read_only() {
        Some("it has no rule, which `ozone site replicate` sets")
    } else if !site.is_mirror() && site.bucket.versioning() != Versioning::Enabled {
        Some("its objects are copied only once its versioning is enabled")
    } else {
        None
    }
}

/// What a cluster shares.
#[derive(Default)]
pub(crate) struct Listing {
    pub hashes: BTreeMap<String, u64>,
    /// The buckets that cannot follow, each with the reason.
    pub left_out: BTreeMap<String, String>,
    /// Those of them whose replicas stay. Any other has taken the name of a deleted bucket, whose replica must go.
    pub held: BTreeSet<String>,
    buckets: BTreeMap<String, om::BucketIdentity>,
}

impl Listing {
    /// Returns the hashes as the replica compares them.
    pub fn to_wire(&self) -> Vec<om::DefinitionHash> {
        let entry = |(name, hash): (&String, &u64)| om::DefinitionHash {
            name: name.clone(),
            hash: *hash,
            bucket: self.buckets.get(name).copied(),
        };
        self.hashes.iter().map(entry).collect()
    }
}

/// Lists the definitions for the cluster `partner`. The users in `own_users` and their keys stay on this site.
pub(crate) fn list(
    view: &dyn Read,
    pair: &ClusterRow,
    partner: &str,
    own_users: &[String],
) -> Result<Listing, CoreError> {
    let mut listing = Listing::default();
    for (kind, _, table, prefix) in KINDS {
        for row in view.scan_prefix(table, prefix, Bound::Unbounded)? {
            let own = String::from_utf8_lossy(&row?.0[prefix.len()..]).into_owned();
            let own = if kind == Kind::Bucket { format!("/{}", own.replace('\0', "/")) } else { own };
            let name = kind.name(&own);
            let Some(value) = read(view, &name)? else { continue };
            let is_own = user_of(&name, Some(&value)).is_some_and(|user| own_users.iter().any(|it| it == user));
            if is_own || path_of(&name, Some(&value)).is_some_and(|path| pair.excludes(&path)) {
                continue;
            }
            if matches!(&value, Value::Bucket(bucket) if bucket.link.is_none()) {
                let site = Site::find(view, &address(&own)?)?;
                let known = shared(view, &name)?;
                let is_known = known.is_some_and(|row| row.bucket_id == site.bucket.id);
                if let Some(reason) = bucket_obstacle(&site, &site.rules(view)?, is_known, (&pair.remote, partner)) {
                    listing.held.extend((is_known || known.is_none()).then(|| name.clone()));
                    listing.left_out.insert(name, format!("{reason}; `--exclude` accepts that"));
                    continue;
                }
                listing.buckets.insert(name.clone(), identity_of(&site.bucket));
            }
            listing.hashes.insert(name, hash(Some(&value)));
        }
    }
    Ok(listing)
}
