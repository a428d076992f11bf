//! The statements that `ozone sh bucket grant` adds to a bucket policy. Users call them grants; the code calls them
//! shares, because S3 ACLs and blocks have grants too.
//!
//! ```json
//! {"Effect": "Allow", "Principal": {"Group": "analysts"}, "Action": ["ozone:Read"], "Resource": "arn:aws:s3:::lake/q1/*"}
//! ```
//! A share allows a fixed set of actions on the current objects at one path. Unlike another `Allow`, it also takes the
//! place of the modes there, so the OM lets only the bucket's owner add one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

use crate::document::{self, Effect, Entries, OneOrMany, Principal};
use crate::policy::{from_json, without_mark};
use crate::{Action, Place, Policy, PolicyError};

const READ: &str = "ozone:Read";
const WRITE: &str = "ozone:Write";
const ENTER_VOLUME: &str = "ozone:EnterVolume";

/// The permission of one user or group on a folder or a file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Share {
    /// The name of the user or group.
    pub name: String,
    /// Whether `name` is a group's.
    pub is_group: bool,
    /// A file's key, a folder that ends in `/`, or an empty string for the whole bucket.
    pub path: String,
    /// Whether it allows reading and listing.
    pub read: bool,
    /// Whether it allows creating, replacing and deleting.
    pub write: bool,
    /// Whether it also takes the place of the volume's native ACL.
    pub enters_volume: bool,
}

impl Share {
    /// Returns whether the path is a folder or the bucket.
    pub fn is_folder(&self) -> bool {
        self.path.is_empty() || self.path.ends_with('/')
    }

    /// Returns whether `key` is the shared file, or is in the shared folder.
    pub fn covers(&self, key: &[u8]) -> bool {
        if self.is_folder() { key.starts_with(self.path.as_bytes()) } else { key == self.path.as_bytes() }
    }

    /// Returns whether the shared path is `directory` or is below it. A final slash is optional.
    pub fn is_within(&self, directory: &[u8]) -> bool {
        let rest = self.path.as_bytes().strip_prefix(directory);
        rest.is_some_and(|rest| matches!(directory, [] | [.., b'/']) || matches!(rest, [] | [b'/', ..]))
    }

    /// Returns whether both name the same user or group.
    pub fn has_holder_of(&self, other: &Self) -> bool {
        (&self.name, self.is_group) == (&other.name, other.is_group)
    }

    /// Returns whether this share gives everything that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        self.has_holder_of(other)
            && self.covers(other.path.as_bytes())
            && self.read >= other.read
            && self.write >= other.write
            && self.enters_volume >= other.enters_volume
    }

    /// Returns whether it allows `action` on the key or the listing of the prefix `path`.
    pub(crate) fn allows(&self, action: Action, path: &[u8], has_s3_acls: bool) -> bool {
        use Action as A;
        match action {
            A::GetBucketLocation | A::GetEncryptionConfiguration => true,
            _ if !self.covers(path) => false,
            A::GetObject | A::GetObjectAttributes | A::GetObjectTagging => self.read,
            A::ListBucket => self.read && self.is_folder(),
            A::ListBucketMultipartUploads => self.write && self.is_folder(),
            A::PutObject
            | A::PutObjectTagging
            | A::DeleteObject
            | A::DeleteObjectTagging
            | A::AbortMultipartUpload
            | A::ListMultipartUploadParts => self.write,
            // Without S3 ACLs, this lets the user change only the modes of her own files.
            A::PutObjectAcl => self.write && !has_s3_acls,
            _ => false,
        }
    }

    /// Returns whether a statement is meant as a share. No other has the principal types `User` and `Group`.
    pub(crate) fn is_form_of(statement: &document::Statement) -> bool {
        let is_own = |(kind, _): &(String, _)| kind == "User" || kind == "Group";
        matches!(&statement.principal, Some(Principal::Named(Entries(kinds))) if kinds.iter().any(is_own))
    }

    pub(crate) fn parse(statement: document::Statement, bucket: &str) -> Result<Self, PolicyError> {
        let malformed = || {
            PolicyError::new(format!(
                "a statement for a `User` or `Group` must allow only {READ} or {WRITE}, to one name, on one file or \
                 `FOLDER/*` of `arn:aws:s3:::{bucket}`, without conditions; use `ozone sh bucket grant`"
            ))
        };
        let document::Statement {
            effect: Effect::Allow,
            principal: Some(Principal::Named(Entries(kinds))),
            action: Some(OneOrMany(actions)),
            resource: Some(OneOrMany(resources)),
            not_principal: None,
            not_action: None,
            not_resource: None,
            condition: Entries(conditions),
            ..
        } = statement
        else {
            return Err(malformed());
        };
        let ([(kind, OneOrMany(names))], [resource], []) = (&kinds[..], &resources[..], &conditions[..]) else {
            return Err(malformed());
        };
        let [name] = &names[..] else { return Err(malformed()) };
        let has = |action: &str| actions.iter().any(|name| name == action);
        let share = Self {
            name: name.clone(),
            is_group: kind == "Group",
            path: parse_path(resource, bucket).ok_or_else(malformed)?,
            read: has(READ),
            write: has(WRITE),
            enters_volume: has(ENTER_VOLUME),
        };
        let is_valid = !name.is_empty() && (share.read || share.write) && actions.len() == share.actions().len();
        if is_valid { Ok(share) } else { Err(malformed()) }
    }

    fn actions(&self) -> Vec<&'static str> {
        let all = [(self.read, READ), (self.write, WRITE), (self.enters_volume, ENTER_VOLUME)];
        all.into_iter().filter_map(|(is_set, name)| is_set.then_some(name)).collect()
    }

    fn statement(&self, bucket: &str) -> serde_json::Value {
        let path = self.path.replace('$', "${$}").replace('*', "${*}").replace('?', "${?}");
        json!({
            "Effect": "Allow",
            "Principal": {if self.is_group { "Group" } else { "User" }: self.name},
            "Action": self.actions(),
            "Resource": format!("arn:aws:s3:::{bucket}/{path}{}", if self.is_folder() { "*" } else { "" }),
        })
    }
}

/// Returns the path of a share's resource, in which `${*}`, `${?}` and `${$}` stand for their characters.
fn parse_path(resource: &str, bucket: &str) -> Option<String> {
    let pattern = resource.strip_prefix("arn:aws:s3:::")?.strip_prefix(bucket)?.strip_prefix('/')?;
    let folder = pattern.strip_suffix('*');
    let (mut rest, mut path) = (folder.unwrap_or(pattern), String::new());
    while let Some(special) = rest.find(['$', '*', '?']) {
        let escape = ["${$}", "${*}", "${?}"].into_iter().find(|escape| rest[special..].starts_with(escape))?;
        path.extend([&rest[..special], &escape[2..3]]);
        rest = &rest[special + escape.len()..];
    }
    path.push_str(rest);
    let is_folder = path.is_empty() || path.ends_with('/');
    (folder.is_some() == is_folder).then_some(path)
}

/// Returns whether those of `shares` that `selects` accepts allow both reading and writing.
pub fn allow_both<'a>(shares: impl Iterator<Item = &'a Share>, selects: impl Fn(&Share) -> bool) -> bool {
    let selected = shares.filter(|share| selects(share));
    selected.fold((false, false), |(read, write), share| (read || share.read, write || share.write)) == (true, true)
}

/// Returns the entries of a listing of `prefix`, with the delimiter `/`, that lead to one of `shares`. They are whole
/// keys, and those of folders end in `/`.
pub fn way<'a>(shares: impl Iterator<Item = &'a Share>, prefix: &[u8], has_directories: bool) -> BTreeSet<&'a [u8]> {
    let step = |share: &'a Share| {
        let path = share.path.as_bytes();
        match path.strip_prefix(prefix)?.iter().position(|byte| *byte == b'/') {
            Some(slash) => Some(&path[..=prefix.len() + slash]),
            None => (share.read && !share.is_folder()).then_some(path),
        }
    };
    shares.filter_map(step).filter(|path| !Place::parse(path, has_directories).is_past()).collect()
}

/// A policy whose statements keep their text.
#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RawDocument {
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    statement: Box<RawValue>,
}

/// Returns the policy `document` of `bucket` with `shares` in place of its own, or `None` if no statement remains.
///
/// # Errors
/// Fails if the document is invalid.
pub fn with_shares(document: Option<&str>, bucket: &str, shares: &[Share]) -> Result<Option<String>, PolicyError> {
    let invalid = |error: serde_json::Error| PolicyError::new(format!("invalid policy: {error}"));
    let (mut raw, mut statements) =
        (RawDocument { version: Some("2012-10-17".into()), ..RawDocument::default() }, Vec::new());
    if let Some(document) = document.map(without_mark) {
        Policy::parse_bucket_policy(document, bucket)?;
        raw = from_json(document)?;
        let list = raw.statement.get();
        let all: Vec<Box<RawValue>> =
            if list.starts_with('[') { from_json(list)? } else { vec![raw.statement.clone()] };
        for statement in all {
            if !Share::is_form_of(&from_json(statement.get())?) {
                statements.push(statement);
            }
        }
    }
    for share in shares {
        statements.push(to_raw_value(&share.statement(bucket)).map_err(invalid)?);
    }
    if statements.is_empty() {
        return Ok(None);
    }
    raw.statement = to_raw_value(&statements).map_err(invalid)?;
    serde_json::to_string(&raw).map(Some).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(path: &str) -> Share {
        Share { name: "bob".into(), path: path.into(), read: true, ..Share::default() }
    }

    #[test]
    fn shares_survive_a_round_trip_and_other_statements_keep_their_text() {
        let own = r#"{"Effect" : "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::b/${x}"}"#;
        let paths = ["", "a/", "a/f", "*", "*/", "a${*}?$/", "é \"/"];
        let mut shares = Vec::from(paths.map(share));
        shares.push(Share { is_group: true, write: true, enters_volume: true, name: "*".into(), ..share("g/") });
        for document in [format!(r#"{{"Statement": {own}}}"#), format!("\u{feff}{{\"Statement\": [ {own} ]}}")] {
            let text = with_shares(Some(&document), "b", &shares).unwrap().unwrap();
            let policy = Policy::parse_bucket_policy(&text, "b").unwrap();
            assert_eq!(Vec::from_iter(policy.shares().cloned()), shares);
            assert!(policy.is_new_form() && !policy.is_public());
            assert_eq!(with_shares(Some(&text), "b", &[]).unwrap().unwrap(), format!(r#"{{"Statement":[{own}]}}"#));
        }
        let only = with_shares(None, "b", &shares).unwrap().unwrap();
        assert_eq!(Policy::parse_bucket_policy(&only, "b").unwrap().warnings(), [""; 0]);
        assert_eq!(with_shares(Some(&only), "b", &[]), Ok(None));
    }

    #[test]
    fn any_other_form_of_a_share_is_refused() {
        let valid = share("a/").statement("b");
        for (element, value) in [
            ("Effect", json!("Deny")),
            ("Principal", json!({"User": ["bob", "eve"]})),
            ("Principal", json!({"User": "bob", "AWS": "*"})),
            ("Principal", json!({"Group": ""})),
            ("Action", json!(["ozone:Read", "s3:PutObject"])),
            ("Action", json!("ozone:EnterVolume")),
            ("Resource", json!("arn:aws:s3:::b/a*")),
            ("Resource", json!("arn:aws:s3:::b/*/a")),
            ("Resource", json!("arn:aws:s3:::b/a/")),
            ("Resource", json!("arn:aws:s3:::bb/*")),
            ("Resource", json!("arn:aws:s3:::b/${aws:username}/*")),
            ("Condition", json!({"Bool": {"aws:SecureTransport": "true"}})),
        ] {
            let mut statement = valid.clone();
            statement[element] = value;
            let error = Policy::parse_bucket_policy(&json!({"Statement": statement}).to_string(), "b").unwrap_err();
            assert!(error.to_string().contains("bucket grant"), "{statement}: {error}");
        }
        assert!(Policy::parse_identity_policy(&json!({"Statement": valid}).to_string()).is_err());
    }

    #[test]
    fn the_way_has_only_the_next_step_to_each_share() {
        let shares = ["a/b/c/", "a/bb", "a/d/", "x/", ".Trash/eve/"].map(share);
        for (prefix, expected) in
            [("", "a/ x/"), ("a", "a/"), ("a/", "a/b/ a/bb a/d/"), ("a/b", "a/b/ a/bb"), ("a/d/", ""), ("y", "")]
        {
            let found = Vec::from_iter(way(shares.iter(), prefix.as_bytes(), true));
            assert_eq!(found.join(&b' '), expected.as_bytes(), "{prefix}");
        }
    }
}
