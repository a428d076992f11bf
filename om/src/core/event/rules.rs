//! Matches events against the rules of a bucket's notification configuration.

use std::borrow::Cow;

use bytes::Bytes;
use ozone_proto::om::v1::Notification;
use ozone_proto::om::v1::notification::Rule;
use percent_encoding::percent_decode_str;

use crate::core::CoreError;
use crate::tables::event::{EventRow, EventType};
use crate::tables::{decode, setting};

/// LIMIT: maximum number of rules in a configuration, as in S3.
pub(crate) const RULES_MAX: usize = 100;

/// Returns the rules of a stored configuration.
pub(crate) fn parse(document: Option<&Bytes>) -> Result<Vec<Rule>, CoreError> {
    let Some(document) = document else { return Ok(Vec::new()) };
    Ok(decode::<Notification>(setting::TABLE, document.clone())?.rules)
}

/// Returns the last part of a rule's ARN, which is a name in `om.webhooks` or `om.kafka_topics`.
pub(crate) fn target_name(rule: &Rule) -> &str {
    rule.target.rsplit(':').next().unwrap_or_default()
}

/// Returns the region in a rule's ARN.
pub(crate) fn region(rule: &Rule) -> &str {
    rule.target.split(':').nth(3).unwrap_or_default()
}

/// Returns whether a pattern such as `s3:ObjectCreated:*` matches an event type.
pub(crate) fn matches_type(pattern: &str, kind: EventType) -> bool {
    let (Some(pattern), name) = (pattern.strip_prefix("s3:"), kind.name()) else { return false };
    pattern.strip_suffix('*').map_or(pattern == name, |group| group.ends_with(':') && name.starts_with(group))
}

/// Returns whether `test` accepts a filter's value. S3 requires the value in URL encoding, with `+` for a space. MinIO
/// and release 0.1 take it literally, so both readings count.
fn matches_filter(value: &str, test: impl Fn(&[u8]) -> bool) -> bool {
    test(value.as_bytes())
        || value.contains(['+', '%']) && test(&Cow::from(percent_decode_str(&value.replace('+', " "))))
}

/// Returns whether a rule selects an event. An event that stands for the contents of a directory matches every rule
/// that a key in the directory could match.
pub(crate) fn matches(rule: &Rule, event: &EventRow) -> bool {
    let key = &event.key[..];
    let matches_key = match event.contents_omitted {
        true => matches_filter(&rule.prefix, |prefix| key.starts_with(prefix) || prefix.starts_with(key)),
        false => {
            matches_filter(&rule.prefix, |prefix| key.starts_with(prefix))
                && matches_filter(&rule.suffix, |suffix| key.ends_with(suffix))
        }
    };
    let kind = EventType::from_number(event.event_type);
    matches_key && kind.is_some_and(|kind| rule.events.iter().any(|pattern| matches_type(pattern, kind)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_event_types() {
        for (pattern, kind, expected) in [
            ("s3:ObjectCreated:*", EventType::Put, true),
            ("s3:ObjectCreated:Put", EventType::Put, true),
            ("s3:ObjectCreated:Put", EventType::Complete, false),
            ("s3:ObjectRemoved:*", EventType::Put, false),
            ("s3:Object*", EventType::Put, false),
            ("ObjectCreated:*", EventType::Put, false),
        ] {
            assert_eq!(matches_type(pattern, kind), expected, "{pattern}");
        }
    }

    #[test]
    fn filters_match_in_url_encoding_and_literally() {
        for (value, key, expected) in [
            ("year%3D2026", "year=2026", true),
            ("year=2026", "year=2026", true),
            ("a+%C3%A9", "a é", true),
            ("c++", "c++", true),
            ("c%2B", "c+", true),
            ("c%2B", "c ", false),
            ("100%", "100%", true),
        ] {
            let rule = Rule { events: vec!["s3:ObjectCreated:*".into()], ..Rule::default() };
            let event = EventRow { event_type: EventType::Put as u32, key: key.into(), ..EventRow::default() };
            assert_eq!(matches(&Rule { prefix: value.into(), ..rule.clone() }, &event), expected, "{value}");
            assert_eq!(matches(&Rule { suffix: value.into(), ..rule }, &event), expected, "{value}");
        }
    }

    #[test]
    fn matches_keys_and_directories_whose_contents_are_omitted() {
        let events = vec!["s3:ObjectRemoved:*".into()];
        let rule = Rule { events, prefix: "a/b/".into(), suffix: ".jpg".into(), ..Rule::default() };
        for (key, contents_omitted, expected) in [
            ("a/b/c.jpg", false, true),
            ("a/b/c.png", false, false),
            ("a/c.jpg", false, false),
            ("a/b/", false, false),
            ("a/", true, true),
            ("a/b/", true, true),
            ("a/b/c/", true, true),
            ("a/c/", true, false),
        ] {
            let event_type = EventType::Delete as u32;
            let event = EventRow { event_type, key: key.into(), contents_omitted, ..EventRow::default() };
            assert_eq!(matches(&rule, &event), expected, "{key}");
        }
    }
}
