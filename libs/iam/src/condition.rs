//! The conditions of policy statements (IAM User Guide, "Condition operators" and "Multivalued context keys").

use std::borrow::Cow;
use std::net::IpAddr;

use crate::condition_key::ConditionKey;
use crate::date::{self, parse_date};
use crate::glob::{Case, Pattern, Syntax};
use crate::policy::PolicyError;

/// Supplies the values of condition keys for one request. It is queried only if a policy has a condition or a variable.
pub trait RequestContext {
    /// Returns the values of a key, or an empty list if the request does not have the key.
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>>;

    /// Returns what to assume about a key whose values cannot decide a condition.
    fn assumption(&self, _: &ConditionKey) -> Option<Assumption> {
        None
    }
}

/// The result of all conditions on a key that has no definite values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Assumption {
    /// The requester could choose the values: the conditions hold in an `Allow`, and fail in a `Deny`.
    Best,
    /// The values are unknown: the conditions fail in an `Allow`, and hold in a `Deny`.
    Worst,
}

/// A request context in which every key is absent.
#[derive(Clone, Copy, Debug)]
pub struct EmptyContext;

impl RequestContext for EmptyContext {
    fn values(&self, _: &ConditionKey) -> Vec<Cow<'_, str>> {
        Vec::new()
    }
}

/// A comparison of numbers or dates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    /// Parses the suffix of an operator's name. Returns the comparison and whether it is negated.
    fn parse(name: &str) -> Option<(Self, bool)> {
        Some(match name {
            "Equals" => (Self::Equal, false),
            "NotEquals" => (Self::Equal, true),
            "LessThan" => (Self::Less, false),
            "LessThanEquals" => (Self::LessOrEqual, false),
            "GreaterThan" => (Self::Greater, false),
            "GreaterThanEquals" => (Self::GreaterOrEqual, false),
            _ => return None,
        })
    }

    fn evaluate(self, value: f64, operand: f64) -> bool {
        match self {
            Self::Equal => value == operand,
            Self::Less => value < operand,
            Self::LessOrEqual => value <= operand,
            Self::Greater => value > operand,
            Self::GreaterOrEqual => value >= operand,
        }
    }
}

/// An IP address range in CIDR notation.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Cidr {
    address: IpAddr,
    prefix_length: u32,
}

fn bits_and_width(address: IpAddr) -> (u128, u32) {
    match address.to_canonical() {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}

impl Cidr {
    fn parse(text: &str) -> Option<Self> {
        let (address, length) = match text.split_once('/') {
            None => (text, None),
            Some((address, length)) => (address, Some(length.parse::<u32>().ok()?)),
        };
        let address: IpAddr = address.parse().ok()?;
        let width = bits_and_width(address).1;
        let length = length.unwrap_or(width);
        (length <= width).then_some(Self { address, prefix_length: length })
    }

    fn contains(self, address: IpAddr) -> bool {
        let (network, network_width) = bits_and_width(self.address);
        let (other, width) = bits_and_width(address);
        network_width == width && (network ^ other).checked_shr(network_width - self.prefix_length).unwrap_or(0) == 0
    }

    /// Returns whether the range is narrow enough for S3 to consider it non-public (S3 User Guide, "The meaning of
    /// public").
    fn is_narrow(self) -> bool {
        self.prefix_length >= if bits_and_width(self.address).1 == 32 { 8 } else { 32 }
    }
}

#[derive(Clone, PartialEq, Debug)]
enum Matcher {
    Text(Vec<Pattern>, Case),
    Number(Comparison, Vec<f64>),
    Date(Comparison, Vec<f64>),
    Bool(Vec<bool>),
    Address(Vec<Cidr>),
}

/// Which of a key's values in the request must match.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Quantifier {
    Single,
    All,
    Any,
}

/// A condition on one key with one operator.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Condition {
    key: ConditionKey,
    kind: ConditionKind,
}

#[derive(Clone, PartialEq, Debug)]
enum ConditionKind {
    /// The `Null` operator. `true` requires the key to be absent, and `false` requires it to be present.
    Null(Vec<bool>),
    Match {
        matcher: Matcher,
        negated: bool,
        if_exists: bool,
        quantifier: Quantifier,
    },
}

fn parse_bool(text: &str) -> Option<bool> {
    match text {
        _ if text.eq_ignore_ascii_case("true") => Some(true),
        _ if text.eq_ignore_ascii_case("false") => Some(false),
        _ => None,
    }
}

pub(crate) fn parse_number(text: &str) -> Option<f64> {
    text.trim().parse().ok().filter(|number: &f64| number.is_finite())
}

impl Matcher {
    /// Parses an operator and its values. Returns the matcher and whether the operator is negated.
    fn parse(operator: &str, values: &[String], allow_variables: bool) -> Result<(Self, bool), PolicyError> {
        let invalid = |value: &String| PolicyError::new(format!("invalid value `{value}` for operator `{operator}`"));
        let parse_all = |parse: fn(&str) -> Option<f64>| {
            values.iter().map(|value| parse(value).ok_or_else(|| invalid(value))).collect::<Result<Vec<f64>, _>>()
        };
        let text = |wildcards, case, negated| {
            let syntax = Syntax { wildcards, variables: allow_variables };
            let patterns = values.iter().map(|value| Pattern::parse(value, syntax)).collect::<Result<_, _>>()?;
            Ok((Self::Text(patterns, case), negated))
        };
        match operator {
            "StringEquals" => return text(false, Case::Sensitive, false),
            "StringNotEquals" => return text(false, Case::Sensitive, true),
            "StringEqualsIgnoreCase" => return text(false, Case::Insensitive, false),
            "StringNotEqualsIgnoreCase" => return text(false, Case::Insensitive, true),
            "StringLike" | "ArnLike" | "ArnEquals" => return text(true, Case::Sensitive, false),
            "StringNotLike" | "ArnNotLike" | "ArnNotEquals" => return text(true, Case::Sensitive, true),
            "Bool" => {
                let values = values.iter().map(|value| parse_bool(value).ok_or_else(|| invalid(value)));
                return Ok((Self::Bool(values.collect::<Result<_, _>>()?), false));
            }
            "IpAddress" | "NotIpAddress" => {
                let nets = values.iter().map(|value| Cidr::parse(value).ok_or_else(|| invalid(value)));
                return Ok((Self::Address(nets.collect::<Result<_, _>>()?), operator == "NotIpAddress"));
            }
            _ => {}
        }
        if let Some((comparison, negated)) = operator.strip_prefix("Numeric").and_then(Comparison::parse) {
            return Ok((Self::Number(comparison, parse_all(parse_number)?), negated));
        }
        if let Some((comparison, negated)) = operator.strip_prefix("Date").and_then(Comparison::parse) {
            let with_help = |error| PolicyError::new(format!("{error}: expected {}", date::HELP));
            return Ok((Self::Date(comparison, parse_all(parse_date).map_err(with_help)?), negated));
        }
        Err(PolicyError::new(format!("unknown condition operator `{operator}`")))
    }

    /// Returns whether `value` matches any of the condition's values. A value that cannot be parsed as the expected
    /// number, date or address does not match.
    fn matches(&self, value: &str, context: &dyn RequestContext) -> bool {
        let compares = |comparison: Comparison, value: Option<f64>, operands: &[f64]| {
            value.is_some_and(|value| operands.iter().any(|operand| comparison.evaluate(value, *operand)))
        };
        match self {
            Self::Text(patterns, case) => {
                patterns.iter().any(|pattern| pattern.matches(value.as_bytes(), *case, context))
            }
            Self::Number(comparison, operands) => compares(*comparison, parse_number(value), operands),
            Self::Date(comparison, operands) => compares(*comparison, parse_date(value), operands),
            Self::Bool(operands) => parse_bool(value).is_some_and(|value| operands.contains(&value)),
            Self::Address(nets) => {
                value.parse().is_ok_and(|address: IpAddr| nets.iter().any(|net| net.contains(address)))
            }
        }
    }
}

impl Condition {
    /// Parses a condition. `allow_variables` is set if the policy's version supports variables.
    ///
    /// # Errors
    /// Fails if the operator or a value is invalid.
    pub fn parse(
        operator: &str,
        key: ConditionKey,
        values: &[String],
        allow_variables: bool,
    ) -> Result<Self, PolicyError> {
        if values.is_empty() {
            return Err(PolicyError::new(format!("condition operator `{operator}` requires a value")));
        }
        let (quantifier, name) = match operator.split_once(':') {
            None => (Quantifier::Single, operator),
            Some(("ForAllValues", name)) => (Quantifier::All, name),
            Some(("ForAnyValue", name)) => (Quantifier::Any, name),
            Some(_) => return Err(PolicyError::new(format!("unknown condition operator `{operator}`"))),
        };
        if name == "Null" && quantifier == Quantifier::Single {
            let invalid = || PolicyError::new("condition operator `Null` requires true or false");
            let values = values.iter().map(|value| parse_bool(value).ok_or_else(invalid));
            return Ok(Self { key, kind: ConditionKind::Null(values.collect::<Result<_, _>>()?) });
        }
        let (name, if_exists) = match name.strip_suffix("IfExists") {
            None => (name, false),
            Some(name) => (name, true),
        };
        let (matcher, negated) = Matcher::parse(name, values, allow_variables)?;
        Ok(Self { key, kind: ConditionKind::Match { matcher, negated, if_exists, quantifier } })
    }

    /// Returns whether the condition holds in a statement that allows the request, or else denies it.
    pub fn holds(&self, is_allow: bool, context: &dyn RequestContext) -> bool {
        match context.assumption(&self.key) {
            Some(Assumption::Best) => is_allow,
            Some(Assumption::Worst) => !is_allow,
            None => self.evaluate(context),
        }
    }

    /// Returns whether the request's values satisfy the condition.
    pub fn evaluate(&self, context: &dyn RequestContext) -> bool {
        let values = context.values(&self.key);
        match &self.kind {
            ConditionKind::Null(operands) => operands.contains(&values.is_empty()),
            ConditionKind::Match { if_exists: true, .. } if values.is_empty() => true,
            ConditionKind::Match { matcher, negated, quantifier, .. } => {
                let passes = |value: &Cow<'_, str>| matcher.matches(value, context) != *negated;
                match quantifier {
                    Quantifier::Any => values.iter().any(passes),
                    // If the key is absent, `ForAllValues` is vacuously true, and so is a negated operator.
                    Quantifier::All => values.iter().all(passes),
                    Quantifier::Single if *negated => values.iter().all(passes),
                    Quantifier::Single => values.iter().any(passes),
                }
            }
        }
    }

    /// Rejects a time that is valid as seconds since the Unix epoch, but probably means something else.
    pub fn reject_ambiguous(&self) -> Result<(), PolicyError> {
        match &self.kind {
            ConditionKind::Match { matcher: Matcher::Date(_, times), .. } => {
                times.iter().copied().try_for_each(date::reject_ambiguous)
            }
            _ => Ok(()),
        }
    }

    /// Returns the name of an [unavailable](ConditionKey::Unavailable) key whose absence gives the condition this
    /// `result`.
    pub fn unavailable_key(&self, result: bool) -> Option<&str> {
        match (&self.key, &self.kind) {
            (ConditionKey::Unavailable(name), _) if self.evaluate(&EmptyContext) == result => Some(name),
            (_, ConditionKind::Match { matcher: Matcher::Text(patterns, _), negated, .. }) if *negated == result => {
                patterns.iter().find_map(Pattern::unavailable_key)
            }
            _ => None,
        }
    }

    /// Returns the name of a key that no request has, if the condition needs it.
    pub fn missing_key(&self) -> Option<&str> {
        match &self.key {
            ConditionKey::AlwaysAbsent(name) | ConditionKey::Unavailable(name) if !self.evaluate(&EmptyContext) => {
                Some(name)
            }
            _ => None,
        }
    }

    /// Returns whether the condition refers to a property of the object that a request creates.
    pub fn describes_new_object(&self) -> bool {
        self.key.describes_new_object()
    }

    /// Returns whether the condition refers to the object's existing tags.
    pub fn uses_existing_tags(&self) -> bool {
        matches!(self.key, ConditionKey::ExistingTag(_))
    }

    /// Returns whether the condition tests the ID of a version.
    pub fn uses_version(&self) -> bool {
        matches!(self.key, ConditionKey::VersionId)
    }

    /// Returns whether the condition restricts access to specific users, networks or addresses, which makes its
    /// statement non-public (S3 User Guide, "The meaning of public").
    pub fn is_narrow(&self) -> bool {
        let ConditionKind::Match {
            matcher,
            negated: false,
            if_exists: false,
            quantifier: Quantifier::Single | Quantifier::Any,
        } = &self.kind
        else {
            return false;
        };
        match (&self.key, matcher) {
            (ConditionKey::SourceIp, Matcher::Address(nets)) => nets.iter().all(|net| net.is_narrow()),
            (
                ConditionKey::UserName
                | ConditionKey::PrincipalAccount
                | ConditionKey::PrincipalArn
                | ConditionKey::AlwaysAbsent(_)
                | ConditionKey::Unavailable(_),
                Matcher::Text(patterns, _),
            ) => patterns.iter().all(Pattern::is_literal),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FixedValues(Vec<&'static str>);
    impl RequestContext for FixedValues {
        fn values(&self, _: &ConditionKey) -> Vec<Cow<'_, str>> {
            self.0.iter().map(|value| (*value).into()).collect()
        }
    }

    fn check(operator: &str, key: &str, operands: &[&str], request_values: &[&'static str], expected: bool) {
        let operands: Vec<String> = operands.iter().map(|value| (*value).to_owned()).collect();
        let condition = Condition::parse(operator, ConditionKey::parse(key).unwrap(), &operands, true).unwrap();
        assert_eq!(
            condition.evaluate(&FixedValues(request_values.to_vec())),
            expected,
            "{operator} {operands:?} {request_values:?}"
        );
    }

    #[test]
    fn evaluates_operators() {
        let key = "s3:prefix";
        for (operator, operands, request_values, expected) in [
            ("StringEquals", &["a", "b"][..], &["b"][..], true),
            ("StringEquals", &["*"], &["b"], false),
            ("StringEquals", &["a"], &["A"], false),
            ("StringEqualsIgnoreCase", &["a"], &["A"], true),
            ("StringNotEquals", &["a", "b"], &["b"], false),
            ("StringNotEquals", &["a", "b"], &["c"], true),
            ("StringLike", &["a/*"], &["a/b/c"], true),
            ("StringNotLike", &["a/*"], &["a/b/c"], false),
            ("NumericLessThanEquals", &["10"], &["10"], true),
            ("NumericLessThan", &["10"], &["10"], false),
            ("NumericGreaterThan", &["9.5"], &["10"], true),
            ("NumericNotEquals", &["10"], &["10"], false),
            ("NumericEquals", &["10"], &["ten"], false),
            ("DateGreaterThan", &["2026-01-31T00:00:00Z"], &["1800000000"], true),
            ("DateLessThan", &["2026-01-31"], &["1800000000"], false),
            ("Bool", &["true"], &["true"], true),
            ("Bool", &["false"], &["true"], false),
            ("Null", &["true"], &["x"], false),
            ("Null", &["false"], &["x"], true),
            ("ForAllValues:StringEquals", &["a", "b"], &["a", "b"], true),
            ("ForAllValues:StringEquals", &["a", "b"], &["a", "c"], false),
            ("ForAnyValue:StringEquals", &["a", "b"], &["c", "b"], true),
            ("ForAnyValue:StringNotEquals", &["a"], &["a", "b"], true),
        ] {
            check(operator, key, operands, request_values, expected);
        }
    }

    /// An absent key equals no value. A `Deny` with a negated operator therefore applies, and an `Allow` with a plain
    /// operator does not.
    #[test]
    fn evaluates_absent_keys() {
        for (operator, value, expected) in [
            ("StringEquals", "a", false),
            ("StringNotEquals", "a", true),
            ("StringLike", "*", false),
            ("StringNotLike", "*", true),
            ("StringEqualsIfExists", "a", true),
            ("StringNotEqualsIfExists", "a", true),
            ("NumericLessThan", "1", false),
            ("DateNotEquals", "1", true),
            ("Bool", "false", false),
            ("BoolIfExists", "false", true),
            ("IpAddress", "0.0.0.0/0", false),
            ("NotIpAddress", "0.0.0.0/0", true),
            ("Null", "true", true),
            ("Null", "false", false),
            ("ForAllValues:StringEquals", "a", true),
            ("ForAnyValue:StringEquals", "a", false),
        ] {
            check(operator, "aws:MultiFactorAuthPresent", &[value], &[], expected);
        }
    }

    #[test]
    fn matches_ip_ranges() {
        for (net, address, expected) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1/32", "10.0.0.2", false),
            ("0.0.0.0/0", "1.2.3.4", true),
            ("0.0.0.0/0", "::1", false),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("::/0", "2001:db8:1::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
        ] {
            check("IpAddress", "aws:SourceIp", &[net], &[address], expected);
            check("NotIpAddress", "aws:SourceIp", &[net], &[address], !expected);
        }
    }

    #[test]
    fn rejects_invalid_conditions() {
        for (operator, key, value) in [
            ("StringSounds", "s3:prefix", "a"),
            ("ForSomeValues:StringEquals", "s3:prefix", "a"),
            ("ForAllValues:Null", "s3:prefix", "true"),
            ("NullIfExists", "s3:prefix", "true"),
            ("StringEquals", "s3:prefixes", "a"),
            ("StringEquals", "x-amz-acl", "a"),
            ("StringEquals", "jwt:preferred_username", "a"),
            ("NumericEquals", "s3:max-keys", "NaN"),
            ("NumericEquals", "s3:max-keys", "x"),
            ("DateEquals", "aws:CurrentTime", "tomorrow"),
            ("Bool", "aws:SecureTransport", "yes"),
            ("IpAddress", "aws:SourceIp", "10.0.0.0/33"),
            ("IpAddress", "aws:SourceIp", "10.0.0"),
        ] {
            let parsed =
                ConditionKey::parse(key).and_then(|key| Condition::parse(operator, key, &[value.into()], true));
            assert!(parsed.is_err(), "{operator} {key} {value}");
        }
        assert!(Condition::parse("StringEquals", ConditionKey::Prefix, &[], true).is_err());
    }
}
