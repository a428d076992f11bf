//! Finds the parts of a statement that have no effect. A new policy is refused if such a part is meant to take access
//! away, and its author is warned otherwise.

use crate::action::{Action, ActionSet, Named};
use crate::service::{Restriction, Selection, ServiceAction};

/// A part of a statement that has no effect.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Finding {
    pub text: String,
    /// Whether a new policy must not have it.
    pub is_refusal: bool,
}

impl Finding {
    pub const fn warning(text: String) -> Self {
        Self { text, is_refusal: false }
    }
}

/// A statement under review.
#[derive(Clone, Copy)]
pub(crate) struct Review<'a> {
    pub is_deny: bool,
    pub selection: Selection<'a>,
    /// The S3 actions that the statement selects.
    pub actions: ActionSet,
    /// Its resources in S3, each as written and as `BUCKET` or `BUCKET/KEY`.
    pub resources: &'a [(&'a str, &'a str)],
    pub restrictions: &'a [Restriction],
}

fn quoted<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let names = Vec::from_iter(names.into_iter().map(|name| format!("`{name}`")));
    (!names.is_empty()).then(|| names.join(", "))
}

fn bucket_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(bucket, _)| bucket)
}

/// Returns the actions whose requests can match the resource `name`, or the reason that none can.
fn reach(name: &str, allow_variables: bool) -> Result<ActionSet, &'static str> {
    let mut parts = name.split("${");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        if !allow_variables {
            return Err(r#"a variable needs `"Version": "2012-10-17"`"#);
        }
        plain.extend(["x", part.split_once('}').map_or("", |(_, rest)| rest)]);
    }
    let head = plain.split(['/', '*', '?']).next().unwrap_or_default();
    if plain.starts_with('/') || !head.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-')) {
        return Err("`arn:aws:s3:::` must be followed by a bucket's name, which has only a-z, 0-9, `.` and `-`");
    }
    if plain.ends_with(' ') && plain.trim_end().ends_with('*') {
        return Err("it ends with a space");
    }
    let has_wildcard = bucket_of(&plain).contains(['*', '?']);
    let has_key = plain.split_once('/').map(|(_, key)| !key.is_empty());
    Ok(ActionSet::of(|action| match action {
        Action::ListAllMyBuckets => plain.bytes().all(|byte| byte == b'*'),
        _ if action.is_on_object() => has_wildcard || has_key == Some(true),
        _ => has_key.is_none(),
    }))
}

impl Review<'_> {
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = self.unmatched();
        findings.extend(self.restrictions.iter().find(|it| it.is_named && !it.can_match()).map(|it| {
            let needed = match (it.action.uses_key(), self.selection.is_bucket_policy) {
                (true, _) => "`*`, `arn:aws:kms:::key/NAME` or a whole bucket as its resource",
                (false, true) => "an identity policy",
                (false, false) => "`*` or `arn:aws:iam:::role/NAME` as its resource",
            };
            Finding { text: format!("`{}` matches nothing, because it needs {needed}", it.action), is_refusal: true }
        }));
        findings.extend(self.idle_actions().into_iter().map(Finding::warning));
        findings
    }

    /// Describes the actions that no request to O3 needs.
    fn idle_actions(&self) -> Vec<String> {
        let (names, not_action) = self.selection.actions;
        let (mut unknown, mut absent, mut operations, mut implicit) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for name in names.iter().map(String::as_str) {
            let is_enforced = ServiceAction::ALL.iter().any(|action| action.matches(name));
            match ActionSet::default().add(name) {
                None => unknown.push(name),
                Some(Named::Operation) => operations.push(name),
                Some(Named::OtherService(_)) if is_enforced => implicit.extend((!self.is_deny).then_some(name)),
                Some(Named::OtherService(_) | Named::Unused) => absent.extend((!not_action).then_some(name)),
                Some(Named::Actions) => {}
            }
        }
        let is_partial = |name: &&str| name.to_ascii_lowercase().starts_with("s3:replicate") && name.contains('*');
        let partial = names.iter().map(String::as_str).filter(is_partial).filter(|_| !self.is_deny && !not_action);
        let texts = [
            quoted(unknown).map(|names| format!("unknown action {names}")),
            quoted(absent).map(|names| format!("no effect of {names}, because O3 has no such action")),
            quoted(operations).map(|names| format!("no effect of {names}; name the action that the operation needs")),
            quoted(implicit).map(|names| format!("no effect of {names} in an Allow; only a Deny restricts it")),
            quoted(partial).map(|names| format!("{names} allows no replica writes; name their actions in full")),
        ];
        texts.into_iter().flatten().collect()
    }

    /// Finds the S3 resources and actions that fit no request.
    fn unmatched(&self) -> Vec<Finding> {
        let Selection { actions: (names, not_action), resources: (_, not_resource), .. } = self.selection;
        let finding = |text| Finding { text, is_refusal: self.is_deny != not_resource };
        let (mut findings, mut reaches) = (Vec::new(), Vec::new());
        for &(arn, name) in self.resources {
            match reach(name, self.selection.allow_variables) {
                Ok(actions) => reaches.push((arn, bucket_of(name), actions)),
                Err(reason) => findings.push(finding(format!("the resource `{arn}` matches nothing: {reason}"))),
            }
        }
        if !findings.is_empty() || self.actions.is_empty() {
            return findings;
        }
        let reached = ActionSet::of(|action| reaches.iter().any(|(.., actions)| actions.contains(action)));
        for name in names.iter().filter(|_| !not_action && !not_resource) {
            let mut actions = ActionSet::default();
            let is_s3 = actions.add(name) == Some(Named::Actions) && !(name == "*" && reaches.is_empty());
            if is_s3 && !actions.intersects(reached) {
                let needed = needed_resource(actions, reaches.first().map_or("BUCKET", |(_, bucket, _)| *bucket));
                findings.push(finding(format!("`{name}` matches none of the resources; add `{needed}`")));
            }
        }
        if !findings.is_empty() {
            return findings;
        }
        // Policies usually list a bucket together with its objects, whichever their actions need.
        let is_used = |bucket: &str| reaches.iter().any(|it| it.1 == bucket && it.2.intersects(self.actions));
        for (arn, bucket, _) in reaches.iter().filter(|(_, bucket, _)| !is_used(bucket)) {
            let needed = needed_resource(self.actions, bucket);
            findings.push(finding(format!("the resource `{arn}` matches none of the actions; write `{needed}`")));
        }
        let has_only_buckets = !reached.contains(Action::GetObject) && !not_resource;
        if let Some((_, bucket, _)) = reaches.first().filter(|_| self.is_deny && has_only_buckets)
            && self.actions.contains(Action::GetObject)
        {
            findings.push(Finding::warning(format!("it denies nothing on objects; add `arn:aws:s3:::{bucket}/*`")));
        }
        findings
    }
}

/// Returns a resource in `bucket` that one of `actions` can match.
fn needed_resource(actions: ActionSet, bucket: &str) -> String {
    if actions.intersects(ActionSet::of(Action::is_on_object)) {
        format!("arn:aws:s3:::{bucket}/*")
    } else if actions == ActionSet::of(|action| action == Action::ListAllMyBuckets) {
        "arn:aws:s3:::*".to_owned()
    } else {
        format!("arn:aws:s3:::{bucket}")
    }
}
