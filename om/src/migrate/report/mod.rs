//! The access report: who may lose or gain access when a cluster of an earlier release gets the current access rules.
//!
//! The report is a pure function of the OM's rows and a few [`Settings`]. It reads the rows of any release, which
//! stored a *level*: 0 for the rules of 0.1.x, 1 for those of 0.2.0, and 2 for those of 0.3.0.
//!
//! Rows do not show outside groups, the claims of tokens or actual use. A finding therefore says that access *may*
//! change, and is left out only if the rows rule the change out. Its commands work on release 0.3.0.

mod acls;
mod bucket;
mod change;
mod commands;
mod keys;
mod policies;
mod quotas;
mod reads;
#[cfg(test)]
mod report_test;
mod restrictions;
mod rules;
mod users;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Bound;

use bytes::Bytes;
use ozone_common::Error;
use ozone_kvstore::{Read, Table};
use ozone_proto::om::v1::BucketAddress;
use prost::Message;
use serde::Serialize;

use self::bucket::Bucket;
use self::change::Change;
pub use self::change::Effect;
use self::keys::Keys;
use self::policies::IdentityPolicies;
use self::users::{Pairs, Users};
pub use super::access::{ACCEPTED_LEVEL, open_acl_flags};
use crate::core::{CoreError, NamespaceView};
use crate::tables::volume::VolumeRow;
use crate::tables::{self, decode};

/// The settings on which the report depends.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The setting `om.admins`.
    pub admins: Vec<String>,
    /// Whether users must authenticate.
    pub is_secure: bool,
    /// Whether the OM enforces native ACLs.
    pub enforces_acls: bool,
    /// Whether `om.metrics_token_file` is set.
    pub has_metrics_token: bool,
    /// Whether users need an account in an LDAP directory.
    pub has_directory: bool,
    /// Whether `s3.kms` is set.
    pub has_kms: bool,
    /// Whether `om.uncommitted_max` is below its default.
    pub lowers_uncommitted_max: bool,
    /// The notification targets that set `volumes`.
    pub names_volumes: Vec<String>,
    /// The sections of the OpenID Connect providers, each with whether its user names may be unverified addresses.
    pub providers: Vec<(String, bool)>,
}

/// The changes of access that can apply to a cluster.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Whether the cluster has the rules of level 2, or an admin has accepted them. The remaining changes close
    /// leaks, and need no acceptance.
    pub is_accepted: bool,
    /// The changes, each with at least one finding.
    pub changes: Vec<Section>,
    /// All names `TENANT$USER` that become one user with a `USER` who is in use too. Each needs a confirmation.
    pub pairs: Vec<String>,
    /// All buckets whose public ACL entries keep working because the migration stores a public access block for them.
    pub open_buckets: Vec<BucketAddress>,
}

/// One change of the rules, with the users, buckets, rules, policies or settings that it concerns.
#[derive(Clone, Debug, Serialize)]
pub struct Section {
    /// The change's name for scripts, such as `QUOTAS`.
    pub code: &'static str,
    /// The direction of the change.
    pub effect: Effect,
    /// What changes.
    pub summary: &'static str,
    /// How to prepare for it.
    pub advice: &'static str,
    /// The first findings.
    pub findings: Vec<Finding>,
    /// The number of further findings.
    pub omitted: usize,
}

/// One user, bucket, rule, policy or setting that a change concerns.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// Its kind and name, such as `bucket /s3v/photos`.
    pub subject: String,
    /// Who is concerned, or why.
    pub detail: String,
    /// Shell commands that prepare for the change.
    pub commands: Vec<String>,
}

/// The rows and settings that all parts of the report read.
struct Cluster<'a> {
    view: NamespaceView<'a>,
    settings: &'a Settings,
    /// Whether the cluster has the rules of level 0, and so gets the changes of both levels.
    has_first_rules: bool,
    volumes: BTreeMap<String, VolumeRow>,
    users: Users,
    policies: IdentityPolicies,
}

impl Cluster<'_> {
    /// Returns whether `user` is an admin. A row without an owner belongs to the admins.
    fn is_admin(&self, user: &str) -> bool {
        user.is_empty() || self.settings.admins.iter().any(|admin| admin == user)
    }

    /// Returns whether native ACLs restrict `user`. The console, which takes any access key, always checks them.
    fn checks_acls_of(&self, user: &str) -> bool {
        !self.is_admin(user) && (self.settings.enforces_acls || self.users.has_access_key(user))
    }

    fn is_tenant(&self, volume: &str) -> bool {
        self.volumes.get(volume).is_some_and(|row| row.tenant)
    }
}

/// Collects findings up to a limit.
struct Findings {
    /// LIMIT: the findings of one change, and the names in one finding.
    limit: usize,
    sections: BTreeMap<Change, Section>,
}

impl Findings {
    fn add(&mut self, change: Change, subject: impl Display, detail: impl Display, commands: Vec<String>) {
        let section = self.sections.entry(change).or_insert_with(|| change.section());
        match section.findings.len() < self.limit {
            true => {
                section.findings.push(Finding { subject: subject.to_string(), detail: detail.to_string(), commands })
            }
            false => section.omitted += 1,
        }
    }

    /// Joins the first of `names`, and counts the others.
    fn list(&self, names: impl IntoIterator<Item = impl Display>) -> String {
        let mut names = names.into_iter();
        let listed = Vec::from_iter(names.by_ref().take(self.limit).map(|name| name.to_string())).join(", ");
        match names.count() {
            0 => listed,
            others => format!("{listed} and {others} more"),
        }
    }
}

/// Returns the decoded rows of `table` whose keys start with `prefix`.
fn scan<'a, M: Message + Default>(
    view: &'a dyn Read,
    table: Table,
    prefix: &[u8],
) -> ozone_kvstore::Result<impl Iterator<Item = ozone_kvstore::Result<(Bytes, M)>> + use<'a, M>> {
    let rows = view.scan_prefix(table, prefix, Bound::Unbounded)?;
    Ok(rows.map(move |row| row.and_then(|(key, value)| Ok((key, decode(table, value)?)))))
}

/// Returns the report for `rows`, with at most `limit` findings per change and names per finding. It may read all keys.
///
/// # Errors
/// Fails if a row is unreadable or corrupt.
pub fn build(rows: &dyn Read, settings: &Settings, limit: usize) -> Result<Report, Error> {
    examine(rows, settings, limit).map_err(|error| match error {
        CoreError::Rejected(error) => error,
        // Unlike a request to the OM, this is not worth a retry.
        CoreError::Store(error) => Error::internal(error.to_string()),
    })
}

fn examine(rows: &dyn Read, settings: &Settings, limit: usize) -> Result<Report, CoreError> {
    let level = super::access::level(rows)?;
    let is_accepted = level == ACCEPTED_LEVEL;
    let mut volumes = BTreeMap::new();
    for row in scan::<VolumeRow>(rows, tables::volume::TABLE, &[])? {
        let (name, row) = row?;
        volumes.insert(String::from_utf8_lossy(&name).into_owned(), row);
    }
    let cluster = &Cluster {
        view: NamespaceView::uncached(rows),
        settings,
        has_first_rules: level == 0,
        volumes,
        users: Users::read(rows)?,
        policies: IdentityPolicies::read(rows)?,
    };
    let found = &mut Findings { limit, sections: BTreeMap::new() };
    let mut pairs = Pairs::new(cluster);
    let mut open_buckets = Vec::new();
    let mut s3_owners = BTreeMap::new();
    let mut has_buckets = false;
    for row in scan(rows, tables::bucket::TABLE, &[])? {
        let (key, row) = row?;
        let bucket = &Bucket::read(cluster, &key, row)?;
        has_buckets = true;
        pairs.note_bucket(bucket);
        if bucket.volume == ozone_common::name::S3_VOLUME {
            *s3_owners.entry(bucket.row.owner.clone()).or_insert(0) += 1;
        }
        if bucket.row.link.is_some() {
            continue;
        }
        reads::examine(cluster, bucket, found)?;
        policies::snapshots(cluster, bucket, is_accepted, found);
        policies::public_past(cluster, bucket, found);
        restrictions::of_bucket(cluster, bucket, found)?;
        if is_accepted {
            continue;
        }
        let keys = &Keys::read(cluster, bucket, &mut pairs)?;
        if cluster.has_first_rules {
            let is_open = super::access::needs_open_acl_flags(rows, &bucket.row)?;
            if is_open {
                open_buckets.push(bucket.address());
            } else {
                acls::public_entries(bucket, keys, found);
            }
            acls::writers(bucket, keys, is_open, found);
            acls::overwrites(bucket, keys, found);
            acls::prefixes(bucket, found);
            quotas::of_bucket(cluster, bucket, keys, found);
            policies::bucket_account_keys(cluster, bucket, found);
            users::confined(cluster, bucket, found);
        }
        acls::locks(bucket, found);
        acls::rewrites(cluster, bucket, keys, found);
        acls::diffs(cluster, bucket, found);
        rules::examine(cluster, bucket, found)?;
    }
    if cluster.has_first_rules {
        acls::public_defaults(cluster, found);
        quotas::of_volumes(cluster, found)?;
        policies::identity_account_keys(cluster, found);
        users::email_addresses(cluster, found);
        if has_buckets && settings.is_secure && !settings.has_metrics_token {
            let detail = "it is not set, so scrapes lose the series that name buckets";
            found.add(Change::MetricsToken, "setting om.metrics_token_file", detail, Vec::new());
        }
    }
    if !is_accepted {
        users::admin_listings(cluster, &s3_owners, found);
        users::restrictions(cluster, found);
    }
    restrictions::of_identity_policies(cluster, found)?;
    policies::bucket_listings(cluster, found);
    if settings.lowers_uncommitted_max {
        found.add(Change::UncommittedMax, "setting om.uncommitted_max", "it is below the default", Vec::new());
    }
    let pairs = pairs.finish(found);
    let changes = std::mem::take(&mut found.sections).into_values().collect();
    Ok(Report { is_accepted, changes, pairs, open_buckets })
}
