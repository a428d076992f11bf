//! POST policies, which restrict the fields of a browser-based upload form (S3 API Reference, "Creating a POST
//! Policy").

use serde::Deserialize;

use crate::date;
use crate::document::Entries;
use crate::policy::{POLICY_LENGTH_MAX, PolicyError};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    expiration: String,
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Condition {
    Equals(Entries<String>),
    Operator(String, Operand, Operand),
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Operand {
    Number(u64),
    Text(String),
}

impl Operand {
    /// Returns a bound of `content-length-range`, which SDKs write with or without quotes.
    fn length(&self) -> Result<u64, PolicyError> {
        match self {
            Self::Number(length) => Ok(*length),
            Self::Text(text) => text.parse().map_err(|_| PolicyError::new(format!("`{text}` is not a length"))),
        }
    }
}

/// Removes the two extensions of JSON that POST policies have: a comma before a closing bracket, as in the examples of
/// the API Reference, and the escapes `\$` and `\v`.
fn to_strict_json(text: &str) -> String {
    let mut json = String::with_capacity(text.len());
    let mut characters = text.chars();
    let mut in_string = false;
    while let Some(character) = characters.next() {
        match character {
            '\\' if in_string => match characters.next() {
                Some('$') => json.push('$'),
                Some('v') => json.push_str("\\u000b"),
                escaped => json.extend([character].into_iter().chain(escaped)),
            },
            ',' if !in_string && characters.as_str().trim_start().starts_with([']', '}']) => {}
            _ => {
                in_string ^= character == '"';
                json.push(character);
            }
        }
    }
    json
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Rule {
    field: String,
    value: String,
    is_prefix: bool,
}

/// A POST policy: the allowed form fields, an expiration time and the allowed size of the file.
#[derive(Clone, PartialEq, Debug)]
pub struct FormPolicy {
    expires_at_secs: f64,
    rules: Vec<Rule>,
    /// The minimum and maximum size of the file in bytes.
    pub length_range: Option<(u64, u64)>,
}

/// Returns whether a field needs no condition in the policy. Such fields either serve to verify the policy, or can only
/// cause the server to reject more uploads.
fn is_exempt(field: &str) -> bool {
    matches!(field, "policy" | "signature" | "awsaccesskeyid" | "x-amz-signature" | "file")
        || field.starts_with("x-ignore-")
        || field.starts_with("x-amz-checksum-")
}

impl FormPolicy {
    /// Parses a POST policy.
    ///
    /// # Errors
    /// Fails if the document is too long or is not a valid POST policy.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        if text.len() > POLICY_LENGTH_MAX {
            return Err(PolicyError::new("the POST policy exceeds the maximum length"));
        }
        let document: Document = serde_json::from_str(&to_strict_json(text))
            .map_err(|error| PolicyError::new(format!("invalid POST policy: {error}")))?;
        let expires_at_secs = date::parse_date(&document.expiration).filter(|_| document.expiration.contains('T'));
        let expires_at_secs = expires_at_secs
            .ok_or_else(|| PolicyError::new("the expiration must be a time such as 2026-01-31T12:00:00.000Z"))?;
        let mut rules = Vec::new();
        let mut length_range = None;
        for condition in document.conditions {
            match condition {
                Condition::Equals(fields) if fields.0.is_empty() => {
                    return Err(PolicyError::new("a condition must name a field"));
                }
                Condition::Equals(fields) => rules.extend(fields.0.into_iter().map(|(field, value)| Rule {
                    field: field.to_lowercase(),
                    value,
                    is_prefix: false,
                })),
                Condition::Operator(name, min, max) if name.eq_ignore_ascii_case("content-length-range") => {
                    // If there are several ranges, their intersection applies.
                    let (previous_min, previous_max) = length_range.unwrap_or((0, u64::MAX));
                    length_range = Some((min.length()?.max(previous_min), max.length()?.min(previous_max)));
                }
                Condition::Operator(operator, Operand::Text(field), Operand::Text(value)) => {
                    let is_prefix = match operator.to_lowercase().as_str() {
                        "eq" => false,
                        "starts-with" => true,
                        _ => return Err(PolicyError::new(format!("unknown condition operator `{operator}`"))),
                    };
                    let field =
                        field.strip_prefix('$').ok_or_else(|| PolicyError::new("a field name must start with `$`"))?;
                    rules.push(Rule { field: field.to_lowercase(), value, is_prefix });
                }
                Condition::Operator(name, ..) => {
                    return Err(PolicyError::new(format!("the condition `{name}` does not accept a numeric range")));
                }
            }
        }
        Ok(Self { expires_at_secs, rules, length_range })
    }

    /// Checks a form's fields, whose names must be lowercase, against the policy. Every condition must be satisfied,
    /// and every field must have a condition.
    ///
    /// # Errors
    /// Returns a message that describes the violation.
    pub fn check(&self, fields: &[(String, String)], now_ms: u64) -> Result<(), String> {
        if now_ms as f64 / 1000.0 > self.expires_at_secs {
            return Err("policy expired".to_owned());
        }
        for Rule { field, value, is_prefix } in &self.rules {
            let actual = fields.iter().find(|(name, _)| name == field).map_or("", |(_, actual)| actual);
            let is_match = match is_prefix {
                // A browser uses the last member of a list of content types, so each member must match.
                true if field == "content-type" => {
                    actual.split(',').all(|member| member.trim_start().starts_with(value.as_str()))
                }
                true => actual.starts_with(value.as_str()),
                false => actual == value,
            };
            let is_present = fields.iter().any(|(name, _)| name == field);
            // `starts-with ""` allows any value, and also allows the field to be omitted.
            if !is_match || !is_present && !value.is_empty() {
                let operator = if *is_prefix { "starts-with" } else { "eq" };
                return Err(format!("policy condition failed: [\"{operator}\", \"${field}\", \"{value}\"]"));
            }
        }
        let has_rule = |name: &str| is_exempt(name) || self.rules.iter().any(|rule| rule.field == name);
        match fields.iter().find(|(name, _)| !has_rule(name)) {
            Some((name, _)) => Err(format!("extra input field: {name}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_769_817_600_000; // 2026-01-31T00:00:00Z

    fn policy(conditions: &str) -> Result<FormPolicy, PolicyError> {
        FormPolicy::parse(&format!(r#"{{"expiration": "2026-01-31T00:01:00Z", "conditions": [{conditions}]}}"#))
    }

    fn fields(list: &[(&str, &str)]) -> Vec<(String, String)> {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn requires_fields_and_conditions_to_match() {
        let policy = policy(
            r#"{"Bucket": "b"}, ["StArTs-WiTh", "$kEy", "user/"], ["eq", "$acl", "private"], ["starts-with", "$Content-Type", ""], ["content-length-range", 1, 10]"#,
        )
        .unwrap();
        assert_eq!(policy.length_range, Some((1, 10)));
        let good = [("bucket", "b"), ("key", "user/x"), ("acl", "private"), ("content-type", "text/plain")];
        let with = |more: &[(&str, &str)]| fields(&[&good[..], more].concat());
        let exempt = [("policy", "p"), ("x-amz-signature", "s"), ("x-ignore-this", "x"), ("x-amz-checksum-crc32", "c")];
        assert_eq!(policy.check(&with(&exempt), NOW_MS), Ok(()));
        assert_eq!(policy.check(&fields(&good[..3]), NOW_MS), Ok(()), "an empty prefix makes a field optional");
        assert_eq!(policy.check(&with(&[]), NOW_MS + 60_000), Ok(()));
        assert!(policy.check(&with(&[]), NOW_MS + 60_001).unwrap_err().contains("expired"));
        for wrong in [
            with(&[("x-amz-meta-a", "b")]),
            fields(&good[1..]),
            fields(&[("bucket", "c"), good[1], good[2]]),
            fields(&[good[0], ("key", "other/x"), good[2]]),
            fields(&[good[0], good[1], ("acl", "public-read")]),
        ] {
            assert!(policy.check(&wrong, NOW_MS).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn accepts_the_spellings_of_the_reference_and_of_sdks() {
        let strict = policy(r#"["content-length-range", 1, 10], {"key": "$\u000b\\,]\",}"}"#).unwrap();
        assert_eq!(policy(r#"["content-length-range", "1", "10",], {"key": "\$\v\\,]\",}", }, "#), Ok(strict));
    }

    #[test]
    fn every_content_type_of_a_list_must_match() {
        let policy = policy(r#"["starts-with", "$Content-Type", "image/"]"#).unwrap();
        for (types, expected) in [("image/png, image/gif", true), ("image/png,text/html", false), ("image/png,", false)]
        {
            assert_eq!(policy.check(&fields(&[("content-type", types)]), NOW_MS).is_ok(), expected, "{types}");
        }
    }

    #[test]
    fn rejects_invalid_documents() {
        for conditions in [
            "{}",
            r#"{"acl": 1}"#,
            r#"{"acl": "a", "acl": "b"}"#,
            r#"["is", "$key", "x"]"#,
            r#"["eq", "key", "x"]"#,
            r#"["content-length-range", 0]"#,
            r#"["content-length-range", -1, 0]"#,
            r#"["content-length-range", "0", "1 MB"]"#,
            r#"["content-length", 0, 1]"#,
        ] {
            assert!(policy(conditions).is_err(), "{conditions}");
        }
        for text in [
            "",
            r#"{"conditions": []}"#,
            r#"{"expiration": "2026-01-31T00:01:00Z"}"#,
            r#"{"expiration": "2026-01-31 00:01:00+00:00", "conditions": []}"#,
            r#"{"EXPIRATION": "2026-01-31T00:01:00Z", "conditions": []}"#,
            r#"{"expiration": "2026-01-31T00:01:00Z", "CONDITIONS": []}"#,
        ] {
            assert!(FormPolicy::parse(text).is_err(), "{text}");
        }
    }
}
