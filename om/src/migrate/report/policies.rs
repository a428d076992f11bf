//! The changes in what policies mean. The report does not know the requests, so it reads only what a policy mentions.

use std::collections::BTreeMap;

use ozone_kvstore::Read;
use serde_json::Value;

use super::bucket::Bucket;
use super::change::Change;
use super::{Cluster, Findings, commands, scan};
use crate::core::CoreError;
use crate::tables::acl::AclRow;
use crate::tables::bucket::{Layout, Versioning};
use crate::tables::identity::{self, PolicyRow};

/// The statements of a policy.
pub(super) struct PolicyText {
    statements: Vec<Value>,
    /// Whether the policy is not JSON, and so denies everything.
    is_malformed: bool,
}

/// Returns the strings in an element, which is one of them or a list, or an object of those.
fn strings(element: &Value) -> Vec<&str> {
    match element {
        Value::String(text) => vec![text],
        Value::Array(values) => values.iter().flat_map(strings).collect(),
        Value::Object(values) => values.values().flat_map(strings).collect(),
        _ => Vec::new(),
    }
}

/// Returns whether a statement has `text`, which is in lower case, in a condition key, a variable or anywhere else.
fn mentions(statement: &Value, text: &str) -> bool {
    statement.to_string().to_ascii_lowercase().contains(text)
}

/// Returns whether a statement may apply to the bucket `name` or its objects.
fn may_cover(statement: &Value, name: &str) -> bool {
    let may_match = |resource: &str| {
        let path = resource.strip_prefix("arn:aws:s3:::").unwrap_or("*");
        let bucket = path.split_once('/').map_or(path, |(bucket, _)| bucket);
        bucket.split_once(['*', '?', '$']).map_or(bucket == name, |(start, _)| name.starts_with(start))
    };
    statement.get("Resource").is_none_or(|resources| strings(resources).into_iter().any(may_match))
}

/// Returns whether a statement's `Action` may include `action`, which is in lower case.
fn may_name(statement: &Value, action: &str) -> bool {
    let may_match = |pattern: &str| {
        let pattern = pattern.to_ascii_lowercase();
        pattern.split_once(['*', '?']).map_or(pattern == action, |(start, _)| action.starts_with(start))
    };
    statement.get("Action").is_none_or(|actions| strings(actions).into_iter().any(may_match))
}

/// Returns whether a statement may refuse the action `further` where it does not refuse `basic`.
fn may_refuse_only(statement: &Value, (basic, further): (&str, &str)) -> bool {
    statement.get("NotAction").is_some()
        || match statement["Effect"] == "Deny" {
            true => may_name(statement, further) && !may_name(statement, basic),
            false => may_name(statement, basic) && !may_name(statement, further),
        }
}

/// Returns whether a statement may make reading a version harder than reading the current object.
fn may_refuse_versions(statement: &Value) -> bool {
    let pairs = [("s3:getobject", "s3:getobjectversion"), ("s3:listbucket", "s3:listbucketversions")];
    mentions(statement, "s3:versionid") || pairs.into_iter().any(|pair| may_refuse_only(statement, pair))
}

impl PolicyText {
    pub fn new(document: &str) -> Self {
        let parsed = serde_json::from_str::<Value>(document.trim_start_matches('\u{feff}'));
        let statements = match parsed.as_ref().map(|policy| &policy["Statement"]) {
            Ok(Value::Array(statements)) => statements.clone(),
            Ok(statement) => vec![statement.clone()],
            Err(_) => Vec::new(),
        };
        Self { statements, is_malformed: parsed.is_err() }
    }

    fn mentions(&self, text: &str) -> bool {
        self.statements.iter().any(|statement| mentions(statement, text))
    }

    pub fn may_deny(&self) -> bool {
        self.is_malformed || self.statements.iter().any(|statement| statement["Effect"] == "Deny")
    }

    /// Returns whether the policy may allow all the actions that a rewrite needs.
    pub fn allows_rewrites(&self) -> bool {
        let allows = |action| self.statements.iter().any(|it| it["Effect"] == "Allow" && may_name(it, action));
        ["s3:getobject", "s3:putobject", "s3:deleteobject"].into_iter().all(allows)
    }

    /// Returns whether the policy may have shown all buckets to a user who may not use them all.
    fn may_list_unusable_buckets(&self) -> bool {
        let allows = || self.statements.iter().filter(|it| it["Effect"] == "Allow");
        let is_for_all =
            |it: &Value| strings(&it["Resource"]).iter().any(|name| matches!(*name, "*" | "arn:aws:s3:::*"));
        let opens_all = |it: &Value| {
            let reads = |action: &&str| {
                let action = action.to_ascii_lowercase();
                let matches = |name: &str| action.strip_suffix('*').map_or(action == name, |it| name.starts_with(it));
                matches("s3:listbucket") || matches("s3:getobject")
            };
            is_for_all(it) && it.get("Condition").is_none() && strings(&it["Action"]).iter().any(reads)
        };
        let lists = |it: &Value| may_name(it, "s3:listallmybuckets") && may_cover(it, "");
        allows().any(lists) && (self.may_deny() || !allows().any(opens_all))
    }

    /// Returns the last part of each principal, which for a user is her name.
    pub fn principals(&self) -> impl Iterator<Item = &str> {
        let all = self.statements.iter().flat_map(|it| [&it["Principal"], &it["NotPrincipal"]]).flat_map(strings);
        all.filter_map(|principal| principal.trim_end_matches(":root").rsplit([':', '/']).next())
    }

    /// Returns whether the policy may allow anything to an anonymous request.
    fn may_be_public(&self) -> bool {
        let names_everyone = |it: &Value| strings(&it["Principal"]).contains(&"*") || it.get("NotPrincipal").is_some();
        self.statements.iter().any(|it| it["Effect"] == "Allow" && names_everyone(it))
    }

    /// Returns whether the policy may refuse an object's tags or lock to a reader of the object.
    pub fn may_withhold_fields(&self, bucket: &Bucket) -> bool {
        let actions = ["s3:getobjecttagging", "s3:getobjectretention", "s3:getobjectlegalhold"];
        let mut statements = self.statements.iter().filter(|statement| may_cover(statement, &bucket.name));
        statements.any(|it| actions.into_iter().any(|action| may_refuse_only(it, ("s3:getobject", action))))
    }

    /// Returns whether the policy may allow an upload, but not the `further` action on its object.
    pub fn may_allow_only_upload(&self, further: &str) -> bool {
        self.statements.iter().any(|it| it["Effect"] == "Allow" && may_refuse_only(it, ("s3:putobject", further)))
    }

    /// Returns whether the policy may refuse more in the snapshots or the trash of `bucket` than it did.
    pub fn may_restrict_past(&self, bucket: &Bucket, is_accepted: bool) -> bool {
        let mut statements = self.statements.iter().filter(|statement| may_cover(statement, &bucket.name));
        statements.any(|it| !is_accepted && mentions(it, "s3:existingobjecttag") || may_refuse_versions(it))
    }
}

/// The identity policies that are attached to a user or group, by name.
pub(super) struct IdentityPolicies(BTreeMap<String, PolicyText>);

impl IdentityPolicies {
    pub fn read(rows: &dyn Read) -> Result<Self, CoreError> {
        let mut policies = BTreeMap::new();
        for row in scan::<PolicyRow>(rows, identity::POLICIES, &[])? {
            let (name, row) = row?;
            if row.attached != 0 {
                policies.insert(String::from_utf8_lossy(&name).into_owned(), PolicyText::new(&row.document));
            }
        }
        Ok(Self(policies))
    }
}

const PRINCIPAL_ACCOUNT: &str = ":principalaccount";
const RESOURCE_ACCOUNT: &str = ":resourceaccount";

pub(super) fn identity_account_keys(cluster: &Cluster<'_>, found: &mut Findings) {
    for (name, policy) in cluster.policies.0.iter().filter(|_| cluster.users.has_tenant_users()) {
        if policy.mentions(PRINCIPAL_ACCOUNT) || policy.mentions(RESOURCE_ACCOUNT) {
            let command = commands::ozone("s3 policy show", &[name]);
            found.add(Change::AccountKeys, format!("policy {name}"), "it tests such a key", vec![command]);
        }
    }
}

pub(super) fn bucket_listings(cluster: &Cluster<'_>, found: &mut Findings) {
    for (name, _) in cluster.policies.0.iter().filter(|(_, policy)| policy.may_list_unusable_buckets()) {
        let (detail, command) = ("it lists buckets that it may not open", commands::ozone("s3 policy show", &[name]));
        found.add(Change::BucketListings, format!("users of policy {name}"), detail, vec![command]);
    }
}

pub(super) fn bucket_account_keys(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) {
    let Some(policy) = bucket.policy.as_ref().filter(|_| cluster.users.has_tenant_users()) else { return };
    if policy.mentions(PRINCIPAL_ACCOUNT) || policy.mentions(RESOURCE_ACCOUNT) && cluster.is_tenant(&bucket.volume) {
        found.add(Change::AccountKeys, bucket, "its policy tests such a key", commands::show_bucket_policy(bucket));
    }
}

/// With `is_accepted`, the cluster already tests tags in snapshots, and versions in those of versioned buckets.
pub(super) fn snapshots(cluster: &Cluster<'_>, bucket: &Bucket, is_accepted: bool, found: &mut Findings) {
    if bucket.row.last_snapshot == 0 || is_accepted && bucket.row.versioning() != Versioning::Off {
        return;
    }
    let restricts = |policy: &PolicyText| policy.may_restrict_past(bucket, is_accepted);
    report_matching(cluster, bucket, (Change::SnapshotPolicies, "readers of its snapshots"), restricts, found);
}

/// Returns whether the bucket's policy or an identity policy `matches`.
pub(super) fn any(cluster: &Cluster<'_>, bucket: &Bucket, matches: impl Fn(&PolicyText) -> bool) -> bool {
    bucket.policy.iter().chain(cluster.policies.0.values()).any(matches)
}

/// Reports the policies that `matches` selects, on which `readers` depend.
pub(super) fn report_matching(
    cluster: &Cluster<'_>,
    bucket: &Bucket,
    (change, readers): (Change, &str),
    matches: impl Fn(&PolicyText) -> bool,
    found: &mut Findings,
) {
    let mut sources = Vec::new();
    let mut commands = Vec::new();
    if bucket.policy.as_ref().is_some_and(&matches) {
        sources.push("its own policy".to_owned());
        commands.extend(commands::show_bucket_policy(bucket));
    }
    for (name, _) in cluster.policies.0.iter().filter(|(_, policy)| matches(policy)) {
        sources.push(format!("policy {name}"));
        commands.push(commands::ozone("s3 policy show", &[name]));
    }
    if !sources.is_empty() {
        commands.truncate(found.limit);
        let detail = format!("{readers} depend on {}", found.list(sources));
        found.add(change, bucket, detail, commands);
    }
}

/// Reports a bucket that has snapshots or can have a trash, if anonymous requests may reach it.
pub(super) fn public_past(cluster: &Cluster<'_>, bucket: &Bucket, found: &mut Findings) {
    if bucket.row.last_snapshot == 0 && bucket.row.layout() != Layout::FileSystemOptimized {
        return;
    }
    if let Some(reason) = public_reason(cluster, bucket) {
        let has_policy = bucket.policy.as_ref().is_some_and(PolicyText::may_be_public);
        let commands = if has_policy { commands::show_bucket_policy(bucket) } else { Vec::new() };
        found.add(Change::PublicPast, bucket, reason, commands);
    }
}

/// Returns why anonymous requests may reach a bucket, if they may.
pub(super) fn public_reason(cluster: &Cluster<'_>, bucket: &Bucket) -> Option<&'static str> {
    if bucket.policy.as_ref().is_some_and(PolicyText::may_be_public) {
        Some("its policy names everyone")
    } else if bucket.admits_public && bucket.has_s3_acls {
        Some("it admits public S3 ACLs")
    } else if bucket.admits_public && cluster.settings.enforces_acls && bucket.row.acl.iter().any(AclRow::is_public) {
        Some("its ACL has an entry for `world` or `anonymous`")
    } else {
        None
    }
}
