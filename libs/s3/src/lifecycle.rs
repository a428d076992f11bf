//! Validates lifecycle rules (S3 User Guide, "Lifecycle configuration elements").
//!
//! A stored rule uses 0 for an absent number, so a parser checks each number as it reads it. It then calls
//! [`check_rule`] for each rule, and [`configuration`] for all of them. Rules with transitions also need
//! [`map_classes`](crate::transition::map_classes).

use std::collections::BTreeSet;

use ozone_common::env::Rng;
use ozone_common::tag::{self, OBJECT_TAGS_MAX};
use ozone_proto::om::v1::{Lifecycle, lifecycle::Rule};

/// LIMIT: maximum number of lifecycle rules per bucket, as in S3.
const RULES_MAX: usize = 1000;
const ID_LENGTH_MAX: usize = 255;
/// Maximum number of noncurrent versions that a rule can retain, as in S3.
const NONCURRENT_VERSIONS_MAX: u32 = 100;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// The reason why a configuration is invalid. Each variant corresponds to one of S3's error codes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Invalid {
    /// The configuration has the wrong structure.
    Structure(String),
    /// A value is out of range.
    Argument(String),
    /// Values contradict each other.
    Request(String),
}

impl From<Invalid> for ozone_common::Error {
    fn from(invalid: Invalid) -> Self {
        let (Invalid::Structure(message) | Invalid::Argument(message) | Invalid::Request(message)) = invalid;
        Self::invalid(message)
    }
}

/// Validates the period in days of the element `name`.
///
/// # Errors
/// Fails unless `days` is a positive 32-bit integer.
pub fn days(name: &str, days: i64) -> Result<u32, Invalid> {
    let days = u32::try_from(days).ok().filter(|days| (1..=i32::MAX as u32).contains(days));
    days.ok_or_else(|| Invalid::Argument(format!("'{name}' must be a positive integer")))
}

/// Validates a date, in milliseconds since the Unix epoch.
///
/// # Errors
/// Fails unless the time is midnight UTC.
pub fn date(ms: u64) -> Result<u64, Invalid> {
    if ms.is_multiple_of(DAY_MS) { Ok(ms) } else { Err(Invalid::Argument("'Date' must be at midnight GMT".to_owned())) }
}

/// Validates the number of noncurrent versions to retain.
///
/// # Errors
/// Fails unless `count` is from 1 to 100.
pub fn noncurrent_versions(count: u32) -> Result<u32, Invalid> {
    if (1..=NONCURRENT_VERSIONS_MAX).contains(&count) {
        return Ok(count);
    }
    Err(Invalid::Argument(format!("NewerNoncurrentVersions must be a number from 1 to {NONCURRENT_VERSIONS_MAX}")))
}

/// Validates a rule's ID, its filter, and the combination of its filter and actions.
///
/// # Errors
/// The first problem that it finds.
pub fn check_rule(rule: &Rule) -> Result<(), Invalid> {
    let reject = |message: &str| Err(Invalid::Request(message.to_owned()));
    if rule.id.chars().count() > ID_LENGTH_MAX {
        return Err(Invalid::Argument(format!("ID length should not exceed allowed limit of {ID_LENGTH_MAX}")));
    }
    if rule.larger_than.zip(rule.smaller_than).is_some_and(|(larger, smaller)| smaller <= larger) {
        return reject("ObjectSizeLessThan has to be a value greater than ObjectSizeGreaterThan");
    }
    let mut names = BTreeSet::new();
    if !rule.tags.iter().all(|tag| names.insert(&tag.name)) {
        return reject("duplicate tag keys are not allowed");
    }
    tag::check(rule.tags.iter().map(|tag| (&*tag.name, &*tag.value)), OBJECT_TAGS_MAX)
        .map_err(|error| Invalid::Request(error.message))?;
    let expires = rule.expire_days != 0 || rule.expire_ms.is_some() || rule.expire_marker;
    if !expires && !rule.keep_marker && rule.noncurrent_days == 0 && rule.abort_days == 0 && !rule.has_transitions() {
        return reject("at least one action needs to be specified in a rule");
    }
    if rule.expire_marker && !rule.tags.is_empty() {
        return reject("ExpiredObjectDeleteMarker cannot be specified with tags");
    }
    let by_size = rule.larger_than.is_some() || rule.smaller_than.is_some();
    if rule.abort_days != 0 && (by_size || !rule.tags.is_empty()) {
        return reject("AbortIncompleteMultipartUpload cannot be specified with tags or object sizes");
    }
    crate::transition::check(rule)
}

/// Combines valid rules into a configuration, and gives a random ID to each rule that has none.
///
/// # Errors
/// Fails if there are no rules or too many, or if two have the same ID.
pub fn configuration(mut rules: Vec<Rule>, rng: &dyn Rng) -> Result<Lifecycle, Invalid> {
    if !(1..=RULES_MAX).contains(&rules.len()) {
        return Err(Invalid::Structure("a lifecycle configuration must contain 1 to 1,000 rules".to_owned()));
    }
    let mut ids = BTreeSet::new();
    for rule in &mut rules {
        if rule.id.is_empty() {
            rule.id = format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64());
        }
        if !ids.insert(rule.id.clone()) {
            let message = format!("rule ID must be unique; found the same ID for more than one rule: {}", rule.id);
            return Err(Invalid::Argument(message));
        }
    }
    Ok(Lifecycle { rules })
}
