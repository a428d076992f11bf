//! Writes a bucket's stored documents in the JSON form of `aws s3api`.
//!
//! Each function parses its own output, and fails unless that gives the stored document. A field that is added to a
//! document later is therefore reported, and not lost.

use std::collections::BTreeMap;

use ozone_client::proto::om::v1 as om;
use ozone_common::time::Utc;
use ozone_common::{Error, Result};
use ozone_s3_gateway::documents::{self as parsers, lock_mode_name, map_classes};
use serde_json::{Value, json};

use super::{if_set, without_nulls};
use crate::apply::documents::with_filter_forms;

fn verified<T: PartialEq>(stored: &T, document: Value, parse: impl Fn(&str) -> Result<T>) -> Result<String> {
    let text = format!("{:#}", without_nulls(document));
    match parse(&text)? == *stored {
        true => Ok(text),
        false => Err(Error::invalid("no document gives exactly the stored setting; set it again over S3")),
    }
}

fn list<T>(items: &[T], format: impl Fn(&T) -> Value) -> Option<Vec<Value>> {
    if_set(items.iter().map(format).collect())
}

fn status(is_enabled: bool) -> &'static str {
    if is_enabled { "Enabled" } else { "Disabled" }
}

fn date(ms: u64) -> String {
    Utc::from_ms(ms).to_string()
}

pub(super) fn object_lock(lock: &om::BucketLock) -> Result<String> {
    let retention =
        json!({ "Mode": lock_mode_name(lock.mode), "Days": if_set(lock.days), "Years": if_set(lock.years) });
    let rule = (lock.mode != 0).then(|| json!({ "DefaultRetention": retention }));
    verified(lock, json!({ "ObjectLockEnabled": "Enabled", "Rule": rule }), parsers::parse_object_lock)
}

pub(super) fn cors(cors: &om::Cors) -> Result<String> {
    let rules = list(&cors.rules, |rule| {
        json!({
            "ID": if_set(rule.id.as_str()),
            "AllowedOrigins": rule.origins,
            "AllowedMethods": rule.methods,
            "AllowedHeaders": if_set(rule.headers.as_slice()),
            "ExposeHeaders": if_set(rule.exposed.as_slice()),
            "MaxAgeSeconds": rule.max_age,
        })
    });
    verified(cors, json!({ "CORSRules": rules }), parsers::parse_cors)
}

pub(super) fn encryption(default: &om::DefaultEncryption) -> Result<String> {
    let algorithm = json!({ "SSEAlgorithm": default.algorithm, "KMSMasterKeyID": if_set(default.key.as_str()) });
    let blocked = if_set(default.blocked_types.as_slice()).map(|types| json!({ "EncryptionType": types }));
    let rule = json!({
        "ApplyServerSideEncryptionByDefault": (!default.algorithm.is_empty()).then_some(algorithm),
        "BucketKeyEnabled": default.bucket_key,
        "BlockedEncryptionTypes": blocked,
    });
    verified(default, json!({ "Rules": [rule] }), parsers::parse_encryption)
}

pub(super) fn lifecycle(lifecycle: om::Lifecycle, storage_classes: &BTreeMap<String, String>) -> Result<String> {
    let lifecycle = with_filter_forms(lifecycle);
    let varies = lifecycle.rules.iter().any(|rule| rule.minimum_size_varies);
    let document = json!({
        "Rules": list(&lifecycle.rules, lifecycle_rule),
        "TransitionDefaultMinimumObjectSize": varies.then_some("varies_by_storage_class"),
    });
    verified(&lifecycle, document, |text| {
        let mut parsed = parsers::parse_lifecycle(text)?;
        map_classes(&mut parsed, storage_classes)?;
        Ok(parsed)
    })
}

fn lifecycle_rule(rule: &om::lifecycle::Rule) -> Value {
    let transitions = list(&rule.transitions, |it| {
        let days = it.date_ms.is_none().then_some(it.days);
        json!({ "Days": days, "Date": it.date_ms.map(date), "StorageClass": it.storage_class })
    });
    let noncurrent_transitions = list(&rule.noncurrent_transitions, |it| {
        let keep = if_set(it.keep);
        json!({ "NoncurrentDays": it.days, "NewerNoncurrentVersions": keep, "StorageClass": it.storage_class })
    });
    let expiration = without_nulls(json!({
        "Days": if_set(rule.expire_days),
        "Date": rule.expire_ms.map(date),
        "ExpiredObjectDeleteMarker": (rule.expire_marker || rule.keep_marker).then_some(rule.expire_marker),
    }));
    let noncurrent = if_set(rule.noncurrent_days)
        .map(|days| json!({ "NoncurrentDays": days, "NewerNoncurrentVersions": if_set(rule.noncurrent_keep) }));
    let abort = if_set(rule.abort_days).map(|days| json!({ "DaysAfterInitiation": days }));
    json!({
        "ID": rule.id,
        "Status": status(!rule.disabled),
        "Prefix": rule.prefix_alone.then_some(&rule.prefix),
        "Filter": (!rule.prefix_alone).then(|| lifecycle_filter(rule)),
        "Transitions": transitions,
        "NoncurrentVersionTransitions": noncurrent_transitions,
        "Expiration": (expiration != json!({})).then_some(expiration),
        "NoncurrentVersionExpiration": noncurrent,
        "AbortIncompleteMultipartUpload": abort,
    })
}

fn lifecycle_filter(rule: &om::lifecycle::Rule) -> Value {
    let tags = list(&rule.tags, |tag| json!({ "Key": tag.name, "Value": tag.value }));
    let mut conditions = json!({
        "Prefix": rule.has_prefix().then_some(&rule.prefix),
        "ObjectSizeGreaterThan": rule.larger_than,
        "ObjectSizeLessThan": rule.smaller_than,
    });
    if rule.has_and() {
        conditions["Tags"] = json!(tags);
        return json!({ "And": conditions });
    }
    conditions["Tag"] = json!(tags.iter().flatten().next());
    conditions
}

pub(super) fn website(website: &om::Website) -> Result<String> {
    let redirect = |to: &om::website::Redirect| {
        json!({
            "HostName": if_set(to.host.as_str()),
            "Protocol": if_set(to.protocol.as_str()),
            "HttpRedirectCode": if_set(to.code).map(|code| code.to_string()),
            "ReplaceKeyPrefixWith": to.prefix,
            "ReplaceKeyWith": to.key,
        })
    };
    let rules = list(&website.rules, |rule| {
        let condition = json!({
            "KeyPrefixEquals": (!rule.prefix.is_empty() || rule.error == 0).then_some(&rule.prefix),
            "HttpErrorCodeReturnedEquals": if_set(rule.error).map(|code| code.to_string()),
        });
        let to = rule.redirect.as_ref().map(redirect);
        json!({ "Condition": rule.is_conditional.then_some(condition), "Redirect": to })
    });
    let document = json!({
        "IndexDocument": if_set(website.index.as_str()).map(|suffix| json!({ "Suffix": suffix })),
        "ErrorDocument": if_set(website.error.as_str()).map(|key| json!({ "Key": key })),
        "RedirectAllRequestsTo": website.all.as_ref().map(redirect),
        "RoutingRules": rules,
    });
    verified(website, document, parsers::parse_website)
}

pub(super) fn logging(logging: om::Logging) -> Result<String> {
    let source = match logging.partition {
        0 => None,
        1 => Some("EventTime"),
        _ => Some("DeliveryTime"),
    };
    let key_format = json!({
        "SimplePrefix": logging.simple_prefix.then(|| json!({})),
        "PartitionedPrefix": source.map(|source| json!({ "PartitionDateSource": source })),
    });
    let enabled = json!({
        "TargetBucket": logging.bucket,
        "TargetPrefix": logging.prefix,
        "TargetObjectKeyFormat": (logging.simple_prefix || source.is_some()).then_some(key_format),
    });
    verified(&Some(logging), json!({ "LoggingEnabled": enabled }), parsers::parse_logging)
}

pub(super) fn notification(notification: om::Notification) -> Result<String> {
    let mut document = json!({});
    for (kind, name) in [(1, "Queue"), (2, "Topic"), (3, "LambdaFunction")] {
        let rules: Vec<_> = notification.rules.iter().filter(|rule| rule.kind == kind).collect();
        let rules = list(&rules, |rule| {
            let conditions = [("prefix", &rule.prefix), ("suffix", &rule.suffix)];
            let conditions: Vec<_> = conditions.into_iter().filter(|(_, value)| !value.is_empty()).collect();
            let conditions = list(&conditions, |(name, value)| json!({ "Name": name, "Value": value }));
            let filter = conditions.map(|conditions| json!({ "Key": { "FilterRules": conditions } }));
            json!({ "Id": rule.id, (format!("{name}Arn")): rule.target, "Events": rule.events, "Filter": filter })
        });
        document[format!("{name}Configurations")] = json!(rules);
    }
    verified(&Some(notification), document, parsers::parse_notification)
}

pub(super) fn site_rules(stored: &om::SiteRules) -> Result<String> {
    let switch = |is_enabled| json!({ "Status": status(is_enabled) });
    let rules = list(&stored.rules, |rule| {
        let destination = json!({
            "Bucket": format!("arn:aws:s3:::{}", stored.destination),
            "StorageClass": if_set(rule.storage_class.as_str()),
            "EncryptionConfiguration": if_set(rule.kms_key.as_str()).map(|key| json!({ "ReplicaKmsKeyID": key })),
        });
        let criteria = rule.names_kms_objects.then(|| json!({ "SseKmsEncryptedObjects": switch(true) }));
        json!({
            "ID": rule.id,
            "Status": status(!rule.disabled),
            "Priority": rule.priority,
            "Prefix": rule.prefix_alone.then_some(&rule.prefix),
            "Filter": (!rule.prefix_alone).then(|| json!({ "Prefix": rule.prefix })),
            "DeleteMarkerReplication": switch(!rule.skips_markers),
            "DeleteReplication": rule.sends_deletes.then(|| switch(true)),
            "ExistingObjectReplication": rule.names_existing_objects.then(|| switch(true)),
            "SourceSelectionCriteria": criteria,
            "Destination": destination,
        })
    });
    verified(stored, json!({ "Role": stored.role, "Rules": rules }), parsers::parse_site_rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn site_rules_are_exported_exactly_or_not_at_all() {
        let mut rules = om::SiteRules::whole_bucket("dr", "acme/logs", 0);
        rules.rules[0] = om::site_rules::Rule {
            id: "a".into(),
            prefix: "<b>/".into(),
            priority: 2,
            skips_markers: true,
            storage_class: "GLACIER".into(),
            kms_key: "key".into(),
            names_existing_objects: true,
            names_kms_objects: true,
            sends_deletes: true,
            ..Default::default()
        };
        assert_eq!(parsers::parse_site_rules(&site_rules(&rules).unwrap()).unwrap(), rules);
        rules.interval_ms = 1000;
        assert!(site_rules(&rules).unwrap_err().message.contains("no document gives"));
    }
}
