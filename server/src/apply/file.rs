//! Parses and validates a file of declarations, with the files and variables that it refers to.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use ozone_client::proto::om::v1::{self as om, Versioning};
use ozone_common::config::{ByteSize, TimeSpan, parse};
use ozone_common::name::{BucketName, S3_VOLUME, VolumeName};
use ozone_common::replication::Replication;
use ozone_common::{Error, Result, tag};
use ozone_iam::Policy;
use ozone_om::{PER_IDENTITY_MAX, check_identity_name, check_name, check_policy};
use ozone_s3_gateway::documents::{
    parse_cors, parse_encryption, parse_lifecycle, parse_logging, parse_notification, parse_object_lock,
    parse_site_rules, parse_website,
};
use serde::{Deserialize, Deserializer, de};

use super::acls::Acl;
use super::bindings::BindingEntry;
use super::documents::{Declared, Documents};
use super::keys::KeyEntry;
use super::s3_access::{BlockEntry, parse_ownership, parse_s3_acl};
use super::schedules::Schedule;
use super::sites::{RemoteEntry, Rules};
use super::tenants::Tenant;

pub(super) const OBJECT_STORE: &str = "OBJECT_STORE";
pub(super) const FILE_SYSTEM_OPTIMIZED: &str = "FILE_SYSTEM_OPTIMIZED";
/// LIMIT: size in bytes of the file, and of each file that it refers to.
pub(super) const FILE_MAX: u64 = 4 << 20;

/// Returns the value of an environment variable.
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The validated contents of a file. A property that is `None` is left as it is in the cluster.
#[derive(Default)]
pub struct Declarations {
    /// The documents of the policies, by name.
    pub(super) policies: BTreeMap<String, String>,
    pub(super) users: BTreeMap<String, User>,
    pub(super) groups: BTreeMap<String, Group>,
    pub(super) access_keys: Vec<om::PutAccessKey>,
    /// The declared expiries. A key whose expiry has passed is only here, and not in `access_keys`.
    pub(super) expiries: Vec<om::SetKeyExpiry>,
    pub(super) tenants: BTreeMap<String, Tenant>,
    pub(super) remotes: Vec<om::Remote>,
    pub(super) volumes: BTreeMap<String, Volume>,
    /// The buckets, by paths of the form `/VOLUME/BUCKET`.
    pub(super) buckets: BTreeMap<String, Bucket>,
    /// The bindings to Ranger, by `/VOLUME` or `/VOLUME/BUCKET`.
    pub(super) bindings: BTreeMap<String, om::BindRanger>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Volume {
    pub owner: Option<String>,
    pub space_quota: Option<ByteSize>,
    pub namespace_quota: Option<u64>,
    pub acl: Option<Acl>,
    pub snapshots: Option<Schedule>,
}

pub(super) struct Bucket {
    pub address: om::BucketAddress,
    pub owner: Option<String>,
    pub layout: Option<&'static str>,
    pub replication: Option<Replication>,
    pub space_quota: Option<ByteSize>,
    pub namespace_quota: Option<u64>,
    pub versioning: Option<Versioning>,
    /// The source, if the bucket is a link.
    pub link: Option<om::BucketAddress>,
    pub acl: Option<Acl>,
    pub tags: Option<HashMap<String, String>>,
    pub posix_permissions: Option<bool>,
    pub block_public_access: Option<om::PublicAccessBlock>,
    /// The policy's document, which is empty if the bucket must have no policy.
    pub policy: Option<String>,
    pub is_policy_public: bool,
    pub documents: Documents,
    pub site_rules: Declared<Rules>,
    pub snapshots: Option<Schedule>,
}

impl Bucket {
    /// Returns the layout with which the bucket is created if it is missing.
    pub fn new_layout(&self) -> &'static str {
        self.layout.unwrap_or(if self.address.volume == S3_VOLUME { OBJECT_STORE } else { FILE_SYSTEM_OPTIMIZED })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct User {
    pub suspended: Option<bool>,
    pub policies: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Group {
    pub users: Option<Vec<String>>,
    pub policies: Option<Vec<String>>,
}

/// The file as it is written.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    policies: BTreeMap<String, PolicyEntry>,
    users: BTreeMap<String, User>,
    groups: BTreeMap<String, Group>,
    access_keys: BTreeMap<String, Quiet<KeyEntry>>,
    tenants: BTreeMap<String, Tenant>,
    remotes: BTreeMap<String, RemoteEntry>,
    volumes: BTreeMap<String, Volume>,
    buckets: BTreeMap<String, BucketEntry>,
    ranger: BTreeMap<String, BindingEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PolicyEntry {
    document: Option<String>,
    file: Option<PathBuf>,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct BucketEntry {
    owner: Option<String>,
    acl: Option<Acl>,
    link: Option<String>,
    layout: Option<String>,
    replication: Option<String>,
    space_quota: Option<ByteSize>,
    namespace_quota: Option<u64>,
    versioning: Option<String>,
    tags: Option<HashMap<String, String>>,
    posix_permissions: Option<bool>,
    mfa_delete: Option<bool>,
    block_public_access: Option<BlockEntry>,
    object_ownership: Option<String>,
    s3_acl: Option<Vec<String>>,
    policy: Option<String>,
    policy_file: Option<PathBuf>,
    lifecycle: Option<String>,
    lifecycle_file: Option<PathBuf>,
    encryption: Option<String>,
    encryption_file: Option<PathBuf>,
    cors: Option<String>,
    cors_file: Option<PathBuf>,
    object_lock: Option<String>,
    object_lock_file: Option<PathBuf>,
    notification: Option<String>,
    notification_file: Option<PathBuf>,
    website: Option<String>,
    website_file: Option<PathBuf>,
    logging: Option<String>,
    logging_file: Option<PathBuf>,
    replicate_to: Option<String>,
    replicate_deletes: Option<bool>,
    mirror_every: Option<TimeSpan>,
    site_rules: Option<String>,
    site_rules_file: Option<PathBuf>,
    snapshots: Option<Schedule>,
}

/// An access key's entry, whose parse errors do not quote a value that may be the secret.
struct Quiet<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Quiet<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let expected =
            "expected a section with `user`, `expires` and one of `secret`, `secret_file` and `secret_env`, in quotes";
        T::deserialize(deserializer).map(Self).map_err(|_| de::Error::custom(expected))
    }
}

pub(super) fn read(path: &Path) -> Result<String> {
    let text = ozone_common::text::read_file(path, FILE_MAX);
    text.map_err(|error| Error::invalid(format!("failed to read `{}`: {error}", path.display())))
}

impl Declarations {
    /// Reads and validates a file. Relative paths in it start at its directory. Blocks on disk I/O.
    ///
    /// # Errors
    /// `InvalidArgument`, naming the first invalid declaration.
    pub fn load(path: &Path) -> Result<Self> {
        Self::parse(path, &read(path)?, &|name| std::env::var(name).ok())
    }

    /// Returns whether the file declares nothing.
    pub fn is_empty(&self) -> bool {
        let Self { policies, users, groups, access_keys, expiries, tenants, remotes, volumes, buckets, bindings } =
            self;
        let identities = policies.len() + users.len() + groups.len() + access_keys.len() + expiries.len();
        identities + tenants.len() + remotes.len() + volumes.len() + buckets.len() + bindings.len() == 0
    }

    /// Returns whether a bucket's lifecycle rules need [`super::Target::storage_classes`].
    pub fn has_transitions(&self) -> bool {
        self.buckets.values().any(|bucket| bucket.documents.has_transitions())
    }

    pub(super) fn parse(path: &Path, text: &str, variables: Variables<'_>) -> Result<Self> {
        let file: File = parse(path, text).map_err(|error| Error::invalid(error.to_string()))?;
        let directory = path.parent().unwrap_or(Path::new(""));
        let within = |section: &str, name: &str, error: Error| {
            error.context(format_args!("`{}`: {section}.{}", path.display(), name.escape_debug()))
        };
        let mut all = Self { users: file.users, groups: file.groups, tenants: file.tenants, ..Self::default() };
        for (name, entry) in file.policies {
            let document = entry.resolve(&name, directory).map_err(|error| within("policies", &name, error))?;
            all.policies.insert(name, document);
        }
        for (name, user) in &all.users {
            check_identity_name(name.clone(), "user")
                .and_then(|_| check_identity(user.policies.as_deref(), None))
                .map_err(|error| within("users", name, error))?;
        }
        for (name, Group { users, policies }) in &all.groups {
            let checked = ozone_om::check_external_name(name.clone(), "group")
                .and_then(|_| check_identity(policies.as_deref(), users.as_deref()));
            checked.map_err(|error| within("groups", name, error))?;
        }
        for (name, Quiet(entry)) in file.access_keys {
            let key = entry.resolve(&name, directory, variables);
            let (key, expiry) = key.map_err(|error| within("access_keys", &name, error))?;
            all.access_keys.extend(key);
            all.expiries.extend(expiry);
        }
        for (name, tenant) in &all.tenants {
            tenant.check(name, &all.access_keys).map_err(|error| within("tenants", name, error))?;
        }
        for (name, entry) in file.remotes {
            let remote = entry.resolve(&name, directory, variables);
            all.remotes.push(remote.map_err(|error| within("remotes", &name, error))?);
        }
        for (name, volume) in file.volumes {
            let unrooted = name.trim_start_matches('/');
            // Only the S3 volume can be without an owner.
            let owner = volume.owner.as_ref().filter(|owner| !owner.is_empty() || unrooted != S3_VOLUME);
            let checked = check_owner(owner).and_then(|()| VolumeName::new(unrooted));
            let checked = checked.map_err(|error| within("volumes", &name, error))?;
            if all.volumes.insert(checked.as_str().to_owned(), volume).is_some() {
                return Err(within("volumes", &name, Error::invalid("the volume is declared twice")));
            }
        }
        for (name, entry) in file.buckets {
            let bucket = entry.resolve(&name, directory).map_err(|error| within("buckets", &name, error))?;
            let full_name = format!("/{}/{}", bucket.address.volume, bucket.address.bucket);
            if all.buckets.insert(full_name, bucket).is_some() {
                return Err(within("buckets", &name, Error::invalid("the bucket is declared twice")));
            }
        }
        for (name, entry) in file.ranger {
            let request = entry.resolve(&name).map_err(|error| within("ranger", &name, error))?;
            all.bindings.insert(name, request);
        }
        Ok(all)
    }
}

fn check_owner(owner: Option<&String>) -> Result<()> {
    owner.map_or(Ok(()), |owner| check_identity_name(owner.clone(), "owner").map(drop))
}

fn check_identity(policies: Option<&[String]>, users: Option<&[String]>) -> Result<()> {
    let policies = policies.unwrap_or_default();
    let users = users.unwrap_or_default();
    if policies.len() > PER_IDENTITY_MAX {
        return Err(Error::invalid(format!("a user or group can have at most {PER_IDENTITY_MAX} policies")));
    }
    for names in [policies, users] {
        let mut seen = BTreeSet::new();
        if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
            return Err(Error::invalid(format!("`{name}` is listed twice")));
        }
    }
    policies.iter().try_for_each(|policy| check_name(policy.clone(), "policy").map(drop))?;
    users.iter().try_for_each(|user| check_identity_name(user.clone(), "user").map(drop))
}

/// Removes the differences between documents that do not count as a change: line endings and surrounding white space.
pub(super) fn normalize(text: &str) -> String {
    text.trim().replace("\r\n", "\n")
}

/// Returns a document, which is given either as text or as a file.
fn document(text: Option<String>, file: Option<PathBuf>, directory: &Path) -> Result<Option<String>> {
    let text = match (text, file) {
        (Some(_), Some(_)) => return Err(Error::invalid("give the document either as text or as a file, not both")),
        (None, Some(file)) => match read(&directory.join(&file))? {
            // An empty text removes a bucket's document, but an empty file is more likely a mistake.
            text if text.trim().is_empty() => return Err(Error::invalid(format!("`{}` is empty", file.display()))),
            text => Some(text),
        },
        (text, None) => text,
    };
    Ok(text.as_deref().map(normalize))
}

/// Reads and parses the document `name` of a bucket.
fn declared<T>(
    name: &str,
    (text, file): (Option<String>, Option<PathBuf>),
    directory: &Path,
    parse: fn(&str) -> Result<T>,
) -> Result<Declared<T>> {
    let parse = |text: String| (!text.is_empty()).then(|| parse(&text)).transpose();
    document(text, file, directory).and_then(|text| text.map(parse).transpose()).map_err(|error| error.context(name))
}

impl PolicyEntry {
    fn resolve(self, name: &str, directory: &Path) -> Result<String> {
        check_name(name.to_owned(), "policy")?;
        let document = document(self.document, self.file, directory)?;
        let document = document.ok_or_else(|| Error::invalid("set `document` or `file`"))?;
        check_policy(&document).map(|()| document)
    }
}

/// Returns a secret that is given as text, as a file or as the name of a variable.
pub(super) fn resolve_secret(
    sources: (Option<String>, Option<PathBuf>, Option<String>),
    directory: &Path,
    variables: Variables<'_>,
) -> Result<String> {
    Ok(match sources {
        (Some(secret), None, None) => secret,
        (None, Some(file), None) => read(&directory.join(file))?.trim().to_owned(),
        (None, None, Some(variable)) => {
            let unset = || Error::invalid(format!("the environment variable `{variable}` is not set"));
            variables(&variable).ok_or_else(unset)?.trim().to_owned()
        }
        _ => return Err(Error::invalid("set exactly one of `secret`, `secret_file` and `secret_env`")),
    })
}

/// Parses `BUCKET` or `/VOLUME/BUCKET`.
fn parse_address(name: &str) -> Result<om::BucketAddress> {
    let (volume, bucket) = match name.trim_start_matches('/').split_once('/') {
        Some(names) => names,
        None if name.starts_with('/') => return Err(Error::invalid("expected BUCKET or /VOLUME/BUCKET")),
        None => (S3_VOLUME, name),
    };
    VolumeName::new(volume)?;
    BucketName::new(bucket)?;
    Ok(om::BucketAddress { volume: volume.to_owned(), bucket: bucket.to_owned() })
}

impl BucketEntry {
    fn resolve(self, name: &str, directory: &Path) -> Result<Bucket> {
        let address = parse_address(name)?;
        check_owner(self.owner.as_ref())?;
        let link = self.link.as_deref().map(parse_address).transpose().map_err(|error| error.context("link"))?;
        let as_link =
            Self { owner: self.owner.clone(), acl: self.acl.clone(), link: self.link.clone(), ..Self::default() };
        if link.is_some() && self != as_link {
            return Err(Error::invalid("a link has only `owner` and `acl`; declare other properties for its source"));
        }
        if let Some(tags) = &self.tags {
            tag::check(tags.iter().map(|(name, value)| (name.as_str(), value.as_str())), tag::BUCKET_TAGS_MAX)?;
        }
        if self.mfa_delete == Some(true) {
            return Err(Error::invalid("mfa_delete: expected false, because O3 does not support MFA delete"));
        }
        let layout = match self.layout.map(|layout| layout.to_ascii_uppercase()).as_deref() {
            None => None,
            Some(OBJECT_STORE | "OBS") => Some(OBJECT_STORE),
            Some(FILE_SYSTEM_OPTIMIZED | "FSO") => Some(FILE_SYSTEM_OPTIMIZED),
            Some(_) => return Err(Error::invalid("layout: expected OBJECT_STORE or FILE_SYSTEM_OPTIMIZED")),
        };
        let versioning = match self.versioning.map(|versioning| versioning.to_ascii_lowercase()).as_deref() {
            None => None,
            Some("off") => Some(Versioning::Off),
            Some("enabled") => Some(Versioning::Enabled),
            Some("suspended") => Some(Versioning::Suspended),
            Some(_) => return Err(Error::invalid("versioning: expected enabled, suspended or off")),
        };
        let policy = document(self.policy, self.policy_file, directory)?;
        let parsed =
            policy.as_deref().filter(|text| !text.is_empty()).map(|text| parse_bucket_policy(text, &address.bucket));
        let lock = (self.object_lock, self.object_lock_file);
        let notification = (self.notification, self.notification_file);
        let logging = (self.logging, self.logging_file);
        let documents = Documents {
            lifecycle: declared("lifecycle", (self.lifecycle, self.lifecycle_file), directory, parse_lifecycle)?,
            encryption: declared("encryption", (self.encryption, self.encryption_file), directory, parse_encryption)?,
            cors: declared("cors", (self.cors, self.cors_file), directory, parse_cors)?,
            object_lock: declared("object_lock", lock, directory, parse_object_lock)?,
            notification: declared("notification", notification, directory, parse_notification)?.map(Option::flatten),
            website: declared("website", (self.website, self.website_file), directory, parse_website)?,
            logging: declared("logging", logging, directory, parse_logging)?.map(Option::flatten),
            ownership: self.object_ownership.as_deref().map(parse_ownership).transpose()?.map(Some),
            s3_acl: self.s3_acl.as_deref().map(parse_s3_acl).transpose()?.map(Some),
            mfa_delete_disabled: self.mfa_delete.map(|_| Some(om::Empty {})),
        };
        let site_rules = declared("site_rules", (self.site_rules, self.site_rules_file), directory, parse_site_rules)?;
        Ok(Bucket {
            site_rules: Rules::of(self.replicate_to, self.mirror_every, self.replicate_deletes, site_rules)?,
            documents,
            address,
            owner: self.owner,
            layout,
            replication: self.replication.as_deref().map(Replication::parse_requested).transpose()?,
            space_quota: self.space_quota,
            namespace_quota: self.namespace_quota,
            versioning,
            link,
            acl: self.acl,
            tags: self.tags,
            snapshots: self.snapshots,
            posix_permissions: self.posix_permissions,
            block_public_access: self.block_public_access.map(BlockEntry::resolve).transpose()?,
            is_policy_public: parsed.transpose()?.is_some_and(|policy| policy.is_public()),
            policy,
        })
    }
}

pub(super) fn parse_bucket_policy(text: &str, bucket: &str) -> Result<Policy> {
    let policy = Policy::parse_bucket_policy(text, bucket).and_then(Policy::validate_new);
    policy.map_err(|error| Error::invalid(format!("policy: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_text(text: &str) -> Result<Declarations> {
        Declarations::parse(Path::new("/missing/a.toml"), text, &|name| (name == "SET").then(|| "12345678\n".into()))
    }

    #[test]
    fn names_and_values_are_normalized() {
        let text = "
            buckets.logs = { layout = 'obs', versioning = 'Enabled' }
            buckets.'lake/raw' = { space_quota = '1TB' }
            volumes.'/lake' = {}
            access_keys.app = { secret_env = 'SET' }";
        let all = parse_text(text).unwrap();
        assert_eq!(
            all.buckets.keys().chain(all.volumes.keys()).collect::<Vec<_>>(),
            ["/lake/raw", "/s3v/logs", "lake"]
        );
        let logs = &all.buckets["/s3v/logs"];
        assert_eq!((logs.layout, logs.versioning), (Some(OBJECT_STORE), Some(Versioning::Enabled)));
        assert_eq!([all.access_keys[0].user.as_str(), all.access_keys[0].secret_key.as_str()], ["app", "12345678"]);
    }

    #[test]
    fn errors_name_the_declaration_and_never_the_secret() {
        let eleven = format!("users.a.policies = {:?}", (0..11).map(|n| n.to_string()).collect::<Vec<_>>());
        for (text, expected) in [
            ("[bucket.logs]", "line 1: unknown setting `bucket`; did you mean `buckets`?"),
            ("[buckets.logs]\nversoning = 'enabled'", "line 2: unknown setting `versoning`"),
            ("[buckets.Logs]", "buckets.Logs: "),
            ("[buckets.'/logs']", "expected BUCKET or /VOLUME/BUCKET"),
            ("[buckets.logs]\n[buckets.'/s3v/logs']", "declared twice"),
            ("buckets.logs.layout = 'flat'", "layout: expected"),
            ("buckets.logs.replication = 'many'", "buckets.logs: "),
            ("buckets.logs.policy = '{}'", "buckets.logs: policy: "),
            ("buckets.logs.policy_file = 'p.json'", "failed to read `/missing/p.json`"),
            ("buckets.logs.lifecycle = '<Rule/>'", "buckets.logs: lifecycle: expected JSON"),
            ("buckets.logs.cors = '[{\"AllowedOrigins\": [\"*\"]}]'", "cors: a CORSRule must contain"),
            ("buckets.logs = { encryption = '', encryption_file = 'e' }", "encryption: give the document either"),
            ("buckets.logs.object_lock = '{}'", "object_lock: ObjectLockEnabled must be Enabled"),
            ("volumes.lake.owner = ''", "invalid owner name"),
            ("volumes.lake.acl = ['bob:r']", "invalid ACL entry `bob:r`"),
            ("buckets.logs = { link = 'raw', versioning = 'off' }", "a link has only `owner` and `acl`"),
            ("buckets.logs.s3_acl = ['all_users:bob:READ']", "s3_acl: invalid grant"),
            ("buckets.logs.block_public_access = ['Acls']", "block_public_access: unknown"),
            ("buckets.logs.tags = { 'a,b' = 'c' }", "invalid tag"),
            ("buckets.logs.replicate_deletes = true", "set either `replicate_to`"),
            ("buckets.logs.snapshots = { monthly = 3 }", "invalid interval `monthly`"),
            ("volumes.lake.snapshots = { hourly = 1001 }", "the maximum is 1000"),
            ("buckets.logs = { link = 'raw', snapshots = {} }", "a link has only `owner` and `acl`"),
            ("[tenants.s3v]", "cannot be a tenant"),
            ("tenants.acme.users = {}\naccess_keys.'acme$bob'.secret = '12345678'", "`bob` has an access key"),
            ("access_keys.app = { secret = '12345678', expires = 'soon' }", "expires: expected a time"),
            ("[policies.read]", "policies.read: set `document` or `file`"),
            ("policies.read.document = '{'", "policies.read: "),
            ("groups.dev.users = ['a', 'a']", "`a` is listed twice"),
            ("groups.dev.users = ['a,b']", "invalid user name"),
            (eleven.as_str(), "at most 10 policies"),
            ("[access_keys.app]", "set exactly one of"),
            ("access_keys.app.secret = 12345678", "expected a section with `user`"),
            ("access_keys.app = '12345678'", "expected a section with `user`"),
            ("access_keys.app.secret = '12345678 9'", "8 to 128 visible"),
            ("access_keys.app.secret_env = 'UNSET'", "`UNSET` is not set"),
            ("access_keys.'a$b' = { user = 'c', secret = '12345678' }", "must not contain `$`"),
        ] {
            let error = parse_text(text).err().unwrap_or_else(|| panic!("{text} was accepted")).message;
            assert!(error.contains(expected) && !error.contains("12345678"), "{text}: {error}");
        }
    }
}
