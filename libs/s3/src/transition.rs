//! Validates the transitions of lifecycle rules (S3 User Guide, "Transitioning objects using Amazon S3 Lifecycle").
//!
//! S3's minimum of 30 days in some classes is a matter of billing, and does not apply.

use std::collections::{BTreeMap, BTreeSet};

use ozone_common::replication::Replication;
use ozone_proto::lifecycle::{TRANSITION_CLASSES, transition_rank};
use ozone_proto::om::v1::Lifecycle;
use ozone_proto::om::v1::lifecycle::{Rule, Transition};

use crate::lifecycle::Invalid;

/// Validates the period in days of a transition's element `name`.
///
/// # Errors
/// Fails unless `days` is a nonnegative 32-bit integer.
pub fn days(name: &str, days: i64) -> Result<u32, Invalid> {
    let days = i32::try_from(days).ok().and_then(|days| u32::try_from(days).ok());
    days.ok_or_else(|| Invalid::Argument(format!("'{name}' in a transition must be a nonnegative integer")))
}

/// Validates a rule's transitions against each other and against its expirations.
pub(crate) fn check(rule: &Rule) -> Result<(), Invalid> {
    let period = |days: u32| (days != 0).then_some(u64::from(days));
    let expires_by_date = rule.expire_ms.map(|_| true).or(period(rule.expire_days).map(|_| false));
    let by_date = rule.transitions.iter().map(|transition| transition.date_ms.is_some());
    if by_date.chain(expires_by_date).collect::<BTreeSet<_>>().len() > 1 {
        let message = "found mixed 'Date' and 'Days' in the Expiration and Transition actions of a rule";
        return Err(Invalid::Request(message.to_owned()));
    }
    check_order(&rule.transitions, "", rule.expire_ms.or(period(rule.expire_days)))?;
    check_order(&rule.noncurrent_transitions, "NoncurrentVersion", period(rule.noncurrent_days))
}

/// Requires that each colder class comes later, and that the expiration comes last. `kind` is the prefix of the actions'
/// names, and `expiry` has the unit of the transitions.
fn check_order(transitions: &[Transition], kind: &str, expiry: Option<u64>) -> Result<(), Invalid> {
    let mut by_rank = BTreeMap::new();
    for Transition { storage_class: class, date_ms, days, .. } in transitions {
        let rank = transition_rank(class);
        if rank == 0 {
            let classes = TRANSITION_CLASSES.join(", ");
            return Err(Invalid::Structure(format!("the StorageClass of a {kind}Transition must be one of {classes}")));
        }
        let step = (format!("{kind}Transition to {class}"), date_ms.unwrap_or(u64::from(*days)));
        if by_rank.insert(rank, step).is_some() {
            return Err(Invalid::Request(format!(
                "'StorageClass' must be different for each {kind}Transition of a rule"
            )));
        }
    }
    let steps = Vec::from_iter(by_rank.into_values().chain(expiry.map(|time| (format!("{kind}Expiration"), time))));
    match steps.windows(2).find(|pair| pair[1].1 <= pair[0].1) {
        Some(pair) => Err(Invalid::Argument(format!("the {} must be later than the {}", pair[1].0, pair[0].0))),
        None => Ok(()),
    }
}

/// Sets the replication of each transition from `classes`, the value of the setting `s3.storage_classes`.
///
/// # Errors
/// Fails if a class has no mapping, or one that survives no failure. The message says how to map it.
pub fn map_classes(lifecycle: &mut Lifecycle, classes: &BTreeMap<String, String>) -> Result<(), Invalid> {
    let remedy = |class: &str| {
        format!(
            "an admin can map a class with `ozone admin config set s3.storage_classes.{class} REPLICATION`, where \
             REPLICATION is, for example, rs-3-2-1024k or THREE@HDD"
        )
    };
    let mut unmapped = BTreeSet::new();
    let rules = lifecycle.rules.iter_mut();
    for transition in rules.flat_map(|rule| rule.transitions.iter_mut().chain(&mut rule.noncurrent_transitions)) {
        let class = &transition.storage_class;
        let Some(text) = classes.get(class) else {
            unmapped.insert(class.clone());
            continue;
        };
        let replication = Replication::parse_requested(text)
            .map_err(|error| Invalid::Request(format!("s3.storage_classes.{class}: {}", error.message)))?;
        if replication.replicas() == replication.readable_from() {
            return Err(Invalid::Request(format!(
                "cannot move objects to {class}, because its replication {replication} survives no failure; {}",
                remedy(class)
            )));
        }
        transition.replication = replication.to_string();
    }
    let Some(example) = unmapped.first().map(|class| remedy(class)) else { return Ok(()) };
    let names = Vec::from_iter(unmapped).join(", ");
    Err(Invalid::Request(format!("cannot move objects to a storage class without a replication ({names}); {example}")))
}
