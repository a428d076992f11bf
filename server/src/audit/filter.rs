//! Selects the records that a search asks for.

use memchr::memmem::Finder;
use ozone_client::proto::scm::v1::AuditFilter;
use ozone_common::time::{LATEST_MS, Utc};
use ozone_iam::plain_name;
use ozone_om::PREFIX_RESTORE;
use ozone_s3_gateway::decode_url_path;

use super::record::{Parsed, STAMP_LENGTH};

/// The operations that change all paths below their resource, with one record.
const TREE_OPERATIONS: [&str; 3] = ["DELETE_PATH", "RENAME_KEY", "START_RESTORE"];
/// The batches whose record names only the bucket, if the batch was refused unread or release 0.3.0 served it.
const BATCH_OPERATIONS: [&str; 2] = ["DELETE_KEYS", "DeleteObjects"];
const S3_GATEWAY: &str = "s3g";
/// The OM's record of a backup's restore or a rollback, which can change any path.
const LOSE_CHANGES: &str = "LOSE_CHANGES";

/// A filter that is prepared for many lines.
pub(super) struct Matcher<'a> {
    filter: &'a AuditFilter,
    stamps: [String; 2],
    /// A matching line contains a text of each list. This spares most lines their parsing.
    required: Vec<Vec<Finder<'static>>>,
}

impl<'a> Matcher<'a> {
    pub fn new(filter: &'a AuditFilter) -> Self {
        let stamp = |ms: u64| Utc::from_ms(ms.min(LATEST_MS)).to_string()[..STAMP_LENGTH].to_owned();
        let mut for_paths = Vec::new();
        for path in &filter.paths {
            let (bucket, key) = split_bucket(path);
            for_paths.push(plain_part(if key.is_empty() { bucket } else { key }).to_owned());
            if !key.is_empty() {
                for_paths.extend([format!("{bucket} "), format!("{bucket}\"")]);
                for_paths.extend(TREE_OPERATIONS.map(str::to_owned));
            }
            // The path of a URL can be encoded in any way.
            for_paths.push(S3_GATEWAY.to_owned());
            for_paths.push(LOSE_CHANGES.to_owned());
        }
        for_paths.sort_unstable();
        for_paths.dedup();
        let plain = |text: &String| vec![plain_part(text).to_owned()];
        let lists = [plain(&filter.user), plain(&filter.access_key), for_paths];
        let lists = lists.into_iter().filter(|texts| !texts.is_empty() && !texts.iter().any(String::is_empty));
        let required = lists.map(|texts| texts.iter().map(|text| Finder::new(text).into_owned()).collect()).collect();
        Self { filter, stamps: [stamp(filter.since_ms), stamp(filter.until_ms.unwrap_or(LATEST_MS))], required }
    }

    /// Returns whether a line with this time is in the period, and may match otherwise.
    pub fn may_match(&self, line: &[u8], stamp: &[u8]) -> bool {
        (self.stamps[0].as_bytes()..=self.stamps[1].as_bytes()).contains(&stamp)
            && self.required.iter().all(|texts| texts.iter().any(|text| text.find(line).is_some()))
    }

    /// Returns whether a record matches, apart from its time.
    pub fn matches(&self, Parsed { record, is_of_0_3 }: &Parsed) -> bool {
        let AuditFilter { paths, user, access_key, operations, .. } = self.filter;
        let field = |name| record.fields.iter().find(|field| field.name == name).map_or("", |field| &field.value);
        let op = field("op");
        // Release 0.3.0 did not record whether a restore's path was a prefix.
        let is_prefix = op == "START_RESTORE" && (*is_of_0_3 || field("change").starts_with(PREFIX_RESTORE));
        let concerns = |wanted: &String| {
            let is_related = |path: &str| {
                let is_batch = BATCH_OPERATIONS.contains(&op) && split_bucket(path).1.is_empty();
                contains(wanted, path)
                    || (is_batch || TREE_OPERATIONS.contains(&op)) && contains(path, wanted)
                    || is_prefix && !split_bucket(path).1.is_empty() && wanted.starts_with(path)
            };
            let behind_link = |path| [field("bucket"), split_bucket(path).1].concat();
            let is_linked = !field("bucket").is_empty();
            let mut changed = [field("resource"), field("to")].into_iter().filter(|path| path.starts_with('/'));
            changed.any(|path| is_related(path) || is_linked && is_related(&behind_link(path)))
                || contains(wanted, field("from"))
                || *is_of_0_3
                    && field("role") == S3_GATEWAY
                    && meanings(field("resource"), wanted).any(|it| is_related(&it))
        };
        (user.is_empty() || [field("user"), field("real_user")].iter().any(|name| is_person(name, user)))
            && (access_key.is_empty() || [field("access_key"), field("origin_key")].contains(&access_key.as_str()))
            && (operations.is_empty() || operations.iter().any(|text| simplify(op).contains(&simplify(text))))
            && (paths.is_empty() || op == LOSE_CHANGES || paths.iter().any(concerns))
    }
}

/// Returns whether `name` is the user `wanted`, or her user in a tenant. All tenants' users of a name are one person.
fn is_person(name: &str, wanted: &str) -> bool {
    name == wanted || name.split_once('$').and_then(|(tenant, _)| plain_name(name, tenant)) == Some(wanted)
}

/// Returns the paths near `wanted` for which the path of a URL can stand. The URL does not name its volume, and may
/// have had its bucket in the host name. That counts only if `wanted` has a key, as every URL would match a bucket.
fn meanings(url_path: &str, wanted: &str) -> impl Iterator<Item = String> + use<> {
    let decoded = decode_url_path(url_path.trim_end_matches('/'));
    let (bucket, key) = split_bucket(wanted);
    let volume = bucket.split('/').nth(1).unwrap_or_default();
    let meanings = [Some(format!("/{volume}{decoded}")), (!key.is_empty()).then(|| format!("{bucket}{decoded}"))];
    let is_path = url_path.starts_with('/');
    meanings.into_iter().flatten().filter(move |_| is_path)
}

/// Removes the differences between the OM's `DELETE_KEY` and the style of S3's `DeleteObject`.
fn simplify(operation: &str) -> String {
    operation.replace('_', "").to_ascii_lowercase()
}

/// Returns whether `path` is `directory` or is below it.
fn contains(directory: &str, path: &str) -> bool {
    let rest = path.strip_prefix(directory.strip_suffix('/').unwrap_or(directory));
    !path.is_empty() && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Splits a path into `/VOLUME/BUCKET` and the rest.
fn split_bucket(path: &str) -> (&str, &str) {
    path.split_at(path.match_indices('/').nth(2).map_or(path.len(), |(index, _)| index))
}

/// Returns the longest part of a value that every format writes unchanged. A path may lack its last slash in a record.
fn plain_part(value: &str) -> &str {
    let parts = value.trim_end_matches('/').split(|c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c));
    parts.max_by_key(|part| part.len()).unwrap_or_default()
}
