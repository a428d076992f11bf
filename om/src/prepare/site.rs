//! Validates the remotes, rules and mirrored entries of site replication.

use ozone_common::Error;
use ozone_common::acl::{ACL_LENGTH_MAX, Entry};
use ozone_common::name::{BucketName, VolumeName, split_snapshot};
use ozone_proto::om::v1::{self as om, definition::Value};
use ozone_s3_copy::BANDWIDTH_MIN;
use prost::Message;

use super::convert;
use crate::core::cluster_pair::definition::Kind;
use crate::core::files::attributes::MODIFIED_MS_MAX;
use crate::core::identity::policy::PER_IDENTITY_MAX;
use crate::core::site::placement::Wanted;
use crate::tables::deletion::DeletionRow;
use crate::tables::key::{AttributesRow, Content, ExtendedRow, Identity, KeyRow, Metadata, Origin};

/// LIMIT: bytes in a remote with its certificates, in a bucket's rules, and in the description of one file.
const REMOTE_BYTES_MAX: usize = 64 << 10;
const RULES_BYTES_MAX: usize = 32 << 10;
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// LIMIT: bytes in the update of a pair.
const UPDATE_BYTES_MAX: usize = 4 << 10;
/// LIMIT: rules of a bucket. Each write evaluates them.
const RULES_MAX: usize = 100;
/// LIMIT: the shortest time between two rounds of a mirror.
const INTERVAL_MIN_MS: u64 = 1000;

/// Returns whether `path` is `/VOLUME` or `/VOLUME/BUCKET`.
fn is_path(path: &str) -> bool {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["", volume] => VolumeName::new(volume).is_ok(),
        ["", volume, bucket] => VolumeName::new(volume).is_ok() && BucketName::new(bucket).is_ok(),
        _ => false,
    }
}

/// Checks the options of a pair of clusters.
pub fn check_cluster_pair(pair: &om::change_site::Pair) -> Result<(), Error> {
    Err(Error::invalid(if let Some(path) = pair.excluded.iter().find(|path| !is_path(path)) {
        format!("cannot exclude `{}`: expected /VOLUME or /VOLUME/BUCKET", path.escape_debug())
    } else if pair.encoded_len() > REMOTE_BYTES_MAX {
        format!("the excluded paths exceed the maximum of {REMOTE_BYTES_MAX} bytes")
    } else if (1..INTERVAL_MIN_MS).contains(&pair.interval_ms) {
        "a mirror is sent at most once per second".to_owned()
    } else {
        return Ok(());
    }))
}

/// Checks what the OM's rows assume of a definition. The other cluster has validated the documents for their users.
pub fn check_definition(definition: &om::Definition) -> Result<(), Error> {
    let is_ordered = |names: &[String]| names.len() <= PER_IDENTITY_MAX && names.is_sorted_by(|a, b| a < b);
    let own = Kind::split(&definition.name)?.1;
    let mut names = vec![own];
    match &definition.value {
        Some(Value::Identity(identity)) if !is_ordered(&identity.policies) || !is_ordered(&identity.groups) => {
            return Err(Error::invalid("it has too many policies or groups, or one of them twice"));
        }
        Some(Value::Identity(identity)) => names.extend(identity.groups.iter().map(String::as_str)),
        Some(Value::Key(key)) => names.push(&key.user),
        Some(Value::Bucket(bucket)) => {
            bucket.lock.map(convert::bucket_lock).transpose()?;
            convert::bucket_schedule(bucket.snapshot_schedule.clone())?;
        }
        Some(Value::Volume(volume)) => drop(convert::schedule(volume.snapshot_schedule.clone())?),
        _ => {}
    }
    names.into_iter().try_for_each(|name| crate::check_external_name(name.to_owned(), "shared").map(drop))
}

/// Checks a remote, apart from its endpoint and certificates.
pub fn check_remote(remote: &om::Remote) -> Result<(), Error> {
    let is_name = |text: &str| {
        (1..=63).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    let is_key = |text: &str| !text.is_empty() && !text.contains(char::is_control);
    Err(Error::invalid(if !is_name(&remote.name) || !is_name(&remote.region) {
        "its name and its region must be 1 to 63 letters, digits, `-`, `_` or `.`".to_owned()
    } else if !is_key(&remote.access_key) || !is_key(&remote.secret_key) {
        "it needs an access key and a secret, each of one line".to_owned()
    } else if let Some(path) = remote.allowed.iter().find(|path| !is_path(path)) {
        format!("cannot allow `{}`: expected /VOLUME or /VOLUME/BUCKET", path.escape_debug())
    } else if (1..BANDWIDTH_MIN).contains(&remote.bandwidth) {
        format!("its bandwidth must be at least {BANDWIDTH_MIN} bytes per second")
    } else if remote.ca_pem.contains("PRIVATE KEY") {
        "its CA file contains a private key; give only certificates".to_owned()
    } else if remote.encoded_len() > REMOTE_BYTES_MAX {
        format!("with its certificates, it exceeds the maximum of {REMOTE_BYTES_MAX} bytes")
    } else {
        return Ok(());
    }))
}

/// Checks a bucket's rules, as far as that needs no state.
///
/// # Errors
/// `InvalidArgument`, with the cause.
pub fn check_site_rules(rules: &om::SiteRules) -> Result<(), Error> {
    let is_whole = *rules == om::SiteRules::whole_bucket(&rules.role, &rules.destination, rules.interval_ms);
    let destination = match rules.interval_ms {
        _ if !(1..=RULES_MAX).contains(&rules.rules.len()) || rules.encoded_len() > RULES_BYTES_MAX => {
            return Err(Error::invalid(format!("expected 1 to {RULES_MAX} rules, in at most {RULES_BYTES_MAX} bytes")));
        }
        0 if rules.destination.contains('/') => convert::address(Some(rules.destination_address())).map(drop),
        0 => BucketName::new(rules.destination.as_str()).map(drop),
        _ if !rules.destination.contains('/') => {
            return Err(Error::invalid("only a bucket with directories has a schedule"));
        }
        INTERVAL_MIN_MS.. if is_whole => convert::address(Some(rules.destination_address())).map(drop),
        _ => return Err(Error::invalid("a mirror copies the whole bucket as it is, at most once per second")),
    };
    destination.map_err(|error| Error::invalid(format!("invalid destination: {}", error.message)))
}

/// Validates what a source reports, because the destination stores and shows it.
pub fn check_pair_update(update: &om::UpdatePair) -> Result<(), Error> {
    if update.encoded_len() > UPDATE_BYTES_MAX {
        return Err(Error::invalid(format!("the update of a pair exceeds {UPDATE_BYTES_MAX} bytes")));
    }
    convert::address(update.source.as_ref().and_then(|source| source.bucket.clone())).map(drop)
}

/// Validates an entry that another site has sent.
pub fn wanted(entry: om::MirrorEntry) -> Result<Wanted, Error> {
    if entry.is_absent {
        return Ok(Wanted { path: entry.path, ..Wanted::default() });
    }
    let is_invalid = entry.encoded_len() > ENTRY_BYTES_MAX
        || entry.acl.len() > ACL_LENGTH_MAX
        || entry.modified_ms.max(entry.backdated_from_ms) > MODIFIED_MS_MAX
        || entry.path.ends_with(b"/") && entry.length != 0
        || split_snapshot(&entry.path).is_some();
    if is_invalid {
        return Err(Error::invalid(format!("`{}` has an invalid size, time or name", entry.path.escape_ascii())));
    }
    let mut meta = entry.meta.unwrap_or_default();
    let mut attributes = entry.attributes.unwrap_or_default();
    let is_encrypted = meta.encryption.take().is_some();
    let crc_format = attributes.crc_format;
    let mut extended: Vec<_> = attributes.extended.drain().map(|(name, value)| ExtendedRow { name, value }).collect();
    extended.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let metadata = convert::object_metadata(Some(om::ObjectMeta { lock: None, ..meta }))?;
    let attributes = convert::new_attributes(Some(attributes))?;
    let row = KeyRow {
        identity: Identity { implicit: entry.is_implicit, ..Identity::default() },
        content: Content {
            length: entry.length,
            etag_md5: metadata.etag_md5,
            etag_parts: metadata.etag_parts,
            checksum: metadata.checksum,
            ..Content::default()
        },
        metadata: Metadata {
            modified_ms: entry.modified_ms,
            backdated_from_ms: entry.backdated_from_ms,
            deletion: entry.deletion.map(|om::Deletion { path, mark, parent_mark, region }| {
                Box::new(DeletionRow { path, mark, parent_mark, region })
            }),
            content_type: metadata.content_type,
            meta: metadata.meta,
            owner: entry.owner,
            acl: entry.acl.iter().map(|text| Ok((&text.parse::<Entry>()?).into())).collect::<Result<_, Error>>()?,
            attributes: attributes.map(|new| AttributesRow { extended, crc_format, ..new.requested }),
            ..Metadata::default()
        },
        origin: Origin { mirrored: entry.content, ..Origin::default() },
    };
    Ok(Wanted { path: entry.path, base_path: entry.base_path, row: Some(row), is_encrypted })
}

/// Validates the owners and ACLs that another site has sent.
pub fn check_access(versions: &[om::VersionAccess]) -> Result<(), Error> {
    if versions.len() > crate::core::site::access::LISTED_MAX {
        return Err(Error::invalid("the page has too many versions"));
    }
    for version in versions {
        if version.acl.len() > ozone_common::acl::ACL_LENGTH_MAX {
            return Err(Error::invalid("the ACL of a version has too many entries"));
        } else if !version.owner.is_empty() {
            crate::check_external_name(version.owner.clone(), "owner")?;
        }
        super::convert::check_s3_acl(version.s3_acl.as_ref())?;
    }
    Ok(())
}
