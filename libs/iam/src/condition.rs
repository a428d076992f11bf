//! The conditions of policy statements (IAM User Guide, "Condition operators" and "Multivalued context keys").
//!
//! Condition keys are typed and never share a map with the request's headers, so a header cannot spoof a value such as
//! the source address. A policy with a key that this server cannot evaluate is rejected when it is set, because
//! ignoring a condition would grant the access that the condition restricts.

use std::borrow::Cow;
use std::net::IpAddr;

use ozone_common::time::Utc;

use crate::glob::{Case, Pattern, Syntax};
use crate::policy::Malformed;

/// A property of a request that conditions and policy variables can refer to.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Key {
    /// `aws:SourceIp`: the remote address of the connection.
    SourceIp,
    /// `aws:SecureTransport`: `true` if the connection uses TLS.
    SecureTransport,
    /// `s3:TlsVersion`: the TLS version, such as `1.3`.
    TlsVersion,
    /// `aws:CurrentTime` and `aws:EpochTime`: the time in seconds since the Unix epoch.
    Time,
    /// `aws:UserAgent`.
    UserAgent,
    /// `aws:Referer`.
    Referer,
    /// `aws:username`, `aws:userid` and `aws:PrincipalAccount`: the user's name.
    UserName,
    /// `aws:PrincipalArn`.
    PrincipalArn,
    /// `aws:PrincipalType`: `Account` or `Anonymous`.
    PrincipalType,
    /// `aws:ResourceAccount` and `s3:ResourceAccount`: the bucket owner.
    ResourceAccount,
    /// `s3:prefix`: the prefix of a listing. In a lookup of an object that does not exist, this is the object's key.
    Prefix,
    /// `s3:delimiter`.
    Delimiter,
    /// `s3:max-keys`.
    MaxKeys,
    /// `s3:VersionId`.
    VersionId,
    /// `s3:authType`: `REST-HEADER`, `REST-QUERY-STRING` or `POST`.
    AuthType,
    /// `s3:signatureversion`: `AWS4-HMAC-SHA256` or `AWS`.
    SignatureVersion,
    /// `s3:signatureAge`: the age of the signature in milliseconds.
    SignatureAge,
    /// `s3:locationconstraint`.
    LocationConstraint,
    /// `s3:x-amz-…` and `s3:object-lock-…`: the value of the named request header.
    Header(&'static str),
    /// `s3:ExistingObjectTag/NAME`: the value of a tag on the existing object.
    ExistingTag(String),
    /// `s3:RequestObjectTag/NAME`: the value of a tag that the request sets.
    RequestTag(String),
    /// `s3:RequestObjectTagKeys`: the names of all tags that the request sets.
    RequestTagNames,
    /// A key that no request to this server has, such as those for VPCs, organizations, MFA and calls by AWS services.
    Never(&'static str),
    /// `aws:ViaAWSService` and `aws:PrincipalIsAWSService`: always `false`.
    False,
}

/// The condition keys that refer to headers. Each pair is the key without its `s3:` prefix, and the header's name.
const HEADERS: &[(&str, &str)] = &[
    ("x-amz-acl", "x-amz-acl"),
    ("x-amz-content-sha256", "x-amz-content-sha256"),
    ("x-amz-copy-source", "x-amz-copy-source"),
    ("x-amz-grant-full-control", "x-amz-grant-full-control"),
    ("x-amz-grant-read", "x-amz-grant-read"),
    ("x-amz-grant-read-acp", "x-amz-grant-read-acp"),
    ("x-amz-grant-write", "x-amz-grant-write"),
    ("x-amz-grant-write-acp", "x-amz-grant-write-acp"),
    ("x-amz-metadata-directive", "x-amz-metadata-directive"),
    ("x-amz-object-ownership", "x-amz-object-ownership"),
    ("x-amz-server-side-encryption", "x-amz-server-side-encryption"),
    ("x-amz-server-side-encryption-aws-kms-key-id", "x-amz-server-side-encryption-aws-kms-key-id"),
    ("x-amz-server-side-encryption-customer-algorithm", "x-amz-server-side-encryption-customer-algorithm"),
    ("x-amz-storage-class", "x-amz-storage-class"),
    ("x-amz-website-redirect-location", "x-amz-website-redirect-location"),
    ("object-lock-legal-hold", "x-amz-object-lock-legal-hold"),
    ("object-lock-mode", "x-amz-object-lock-mode"),
    ("object-lock-retain-until-date", "x-amz-object-lock-retain-until-date"),
    ("if-match", "if-match"),
    ("if-none-match", "if-none-match"),
];

const NEVER: &[&str] = &[
    "aws:calledvia",
    "aws:calledviafirst",
    "aws:calledvialast",
    "aws:federatedprovider",
    "aws:multifactorauthage",
    "aws:multifactorauthpresent",
    "aws:principalorgid",
    "aws:principalorgpaths",
    "aws:principalservicename",
    "aws:principalservicenameslist",
    "aws:resourceorgid",
    "aws:resourceorgpaths",
    "aws:sourceaccount",
    "aws:sourcearn",
    "aws:sourceorgid",
    "aws:sourceorgpaths",
    "aws:sourceowner",
    "aws:sourcevpc",
    "aws:sourcevpcarn",
    "aws:sourcevpce",
    "aws:vpcsourceip",
    "s3:accessgrantsinstancearn",
    "s3:accesspointnetworkorigin",
    "s3:dataaccesspointaccount",
    "s3:dataaccesspointarn",
];

impl Key {
    /// Parses the name of a condition key. The name is case-insensitive, except for tag names.
    ///
    /// # Errors
    /// Fails if this server cannot evaluate the key.
    pub(crate) fn parse(name: &str) -> Result<Self, Malformed> {
        if let Some((key, tag)) = name.split_once('/') {
            match &*key.to_ascii_lowercase() {
                "s3:existingobjecttag" => return Ok(Self::ExistingTag(tag.to_owned())),
                "s3:requestobjecttag" => return Ok(Self::RequestTag(tag.to_owned())),
                "aws:principaltag" => return Ok(Self::Never("aws:principaltag")),
                _ => {}
            }
        }
        let lower = name.to_ascii_lowercase();
        let header = lower.strip_prefix("s3:").and_then(|key| HEADERS.iter().find(|(name, _)| *name == key));
        if let Some((_, header)) = header {
            return Ok(Self::Header(header));
        }
        if let Some(never) = NEVER.iter().find(|never| **never == lower) {
            return Ok(Self::Never(never));
        }
        Ok(match &*lower {
            "aws:sourceip" => Self::SourceIp,
            "aws:securetransport" => Self::SecureTransport,
            "s3:tlsversion" => Self::TlsVersion,
            "aws:currenttime" | "aws:epochtime" => Self::Time,
            "aws:useragent" => Self::UserAgent,
            "aws:referer" => Self::Referer,
            "aws:username" | "aws:userid" | "aws:principalaccount" => Self::UserName,
            "aws:principalarn" => Self::PrincipalArn,
            "aws:principaltype" => Self::PrincipalType,
            "aws:resourceaccount" | "s3:resourceaccount" => Self::ResourceAccount,
            "s3:prefix" => Self::Prefix,
            "s3:delimiter" => Self::Delimiter,
            "s3:max-keys" => Self::MaxKeys,
            "s3:versionid" => Self::VersionId,
            "s3:authtype" => Self::AuthType,
            "s3:signatureversion" => Self::SignatureVersion,
            "s3:signatureage" => Self::SignatureAge,
            "s3:locationconstraint" => Self::LocationConstraint,
            "s3:requestobjecttagkeys" => Self::RequestTagNames,
            "aws:viaawsservice" | "aws:principalisawsservice" => Self::False,
            _ => return Err(Malformed::new(format!("unknown condition key `{name}`"))),
        })
    }
}

/// Supplies the values of condition keys for one request. It is queried only if a policy has a condition or a variable.
pub trait Facts {
    /// Returns the values of a key, or an empty list if the request does not have the key.
    fn values(&self, key: &Key) -> Vec<Cow<'_, str>>;
}

/// A request context in which every key is absent.
#[derive(Clone, Copy, Debug)]
pub struct NoFacts;

impl Facts for NoFacts {
    fn values(&self, _: &Key) -> Vec<Cow<'_, str>> {
        Vec::new()
    }
}

/// A comparison of numbers or dates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Order {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Order {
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

    fn holds(self, value: f64, wanted: f64) -> bool {
        match self {
            Self::Equal => value == wanted,
            Self::Less => value < wanted,
            Self::LessOrEqual => value <= wanted,
            Self::Greater => value > wanted,
            Self::GreaterOrEqual => value >= wanted,
        }
    }
}

/// An IP address range in CIDR notation.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Net {
    address: IpAddr,
    length: u32,
}

fn bits(address: IpAddr) -> (u128, u32) {
    match address.to_canonical() {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}

impl Net {
    fn parse(text: &str) -> Option<Self> {
        let (address, length) = match text.split_once('/') {
            None => (text, None),
            Some((address, length)) => (address, Some(length.parse::<u32>().ok()?)),
        };
        let address: IpAddr = address.parse().ok()?;
        let most = bits(address).1;
        let length = length.unwrap_or(most);
        (length <= most).then_some(Self { address, length })
    }

    fn has(self, address: IpAddr) -> bool {
        let ((own, most), (other, width)) = (bits(self.address), bits(address));
        most == width && (own ^ other).checked_shr(most - self.length).unwrap_or(0) == 0
    }

    /// Returns whether the range is narrow enough for S3 to consider it non-public (S3 User Guide, "The meaning of
    /// public").
    fn is_narrow(self) -> bool {
        self.length >= if bits(self.address).1 == 32 { 8 } else { 32 }
    }
}

#[derive(Clone, PartialEq, Debug)]
enum Test {
    Text(Vec<Pattern>, Case),
    Number(Order, Vec<f64>),
    Date(Order, Vec<f64>),
    Bool(Vec<bool>),
    Address(Vec<Net>),
}

/// Which of a key's values in the request must match.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Which {
    One,
    All,
    Any,
}

/// A condition on one key with one operator.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Condition {
    key: Key,
    what: What,
}

#[derive(Clone, PartialEq, Debug)]
enum What {
    /// The `Null` operator. `true` requires the key to be absent, and `false` requires it to be present.
    Absent(Vec<bool>),
    Test {
        test: Test,
        negated: bool,
        if_exists: bool,
        which: Which,
    },
}

fn truth(text: &str) -> Option<bool> {
    match text {
        _ if text.eq_ignore_ascii_case("true") => Some(true),
        _ if text.eq_ignore_ascii_case("false") => Some(false),
        _ => None,
    }
}

fn number(text: &str) -> Option<f64> {
    text.trim().parse().ok().filter(|number: &f64| number.is_finite())
}

/// Parses a time into seconds since the Unix epoch. Accepts a number of seconds, or a date such as `2026-01-31` or
/// `2026-01-31T23:59:59Z`.
pub(crate) fn date(text: &str) -> Option<f64> {
    if let Some(seconds) = number(text) {
        return Some(seconds);
    }
    let (day, time) = text.split_once('T').unwrap_or((text, "00:00:00Z"));
    let mut day = day.splitn(3, '-').map(|part| part.parse::<u64>().ok());
    let time =
        time.strip_suffix('Z')?.split_once('.').map_or_else(|| time.strip_suffix('Z'), |(time, _)| Some(time))?;
    let mut time = time.splitn(3, ':').map(|part| part.parse::<u8>().ok());
    let (year, month, of_month) = (day.next()??, day.next()??, day.next()??);
    let (hour, minute, second) = (time.next()??, time.next()??, time.next().unwrap_or(Some(0))?);
    let (month, day) = (u8::try_from(month).ok()?, u8::try_from(of_month).ok()?);
    Utc { year, month, day, hour, minute, second, millisecond: 0 }.to_ms().map(|ms| ms as f64 / 1000.0)
}

impl Test {
    /// Parses an operator and its values. Returns the matcher and whether the operator is negated.
    fn parse(operator: &str, values: &[String], variables: bool) -> Result<(Self, bool), Malformed> {
        let bad = |value: &String| Malformed::new(format!("invalid value `{value}` for operator `{operator}`"));
        let each = |read: fn(&str) -> Option<f64>| {
            values.iter().map(|value| read(value).ok_or_else(|| bad(value))).collect::<Result<Vec<f64>, _>>()
        };
        let text = |wildcards, case, negated| {
            let syntax = Syntax { wildcards, variables };
            let patterns = values.iter().map(|value| Pattern::parse(value, syntax)).collect::<Result<_, _>>()?;
            Ok((Self::Text(patterns, case), negated))
        };
        match operator {
            "StringEquals" => return text(false, Case::Matters, false),
            "StringNotEquals" => return text(false, Case::Matters, true),
            "StringEqualsIgnoreCase" => return text(false, Case::Ignored, false),
            "StringNotEqualsIgnoreCase" => return text(false, Case::Ignored, true),
            "StringLike" | "ArnLike" | "ArnEquals" => return text(true, Case::Matters, false),
            "StringNotLike" | "ArnNotLike" | "ArnNotEquals" => return text(true, Case::Matters, true),
            "Bool" => {
                let values = values.iter().map(|value| truth(value).ok_or_else(|| bad(value)));
                return Ok((Self::Bool(values.collect::<Result<_, _>>()?), false));
            }
            "IpAddress" | "NotIpAddress" => {
                let nets = values.iter().map(|value| Net::parse(value).ok_or_else(|| bad(value)));
                return Ok((Self::Address(nets.collect::<Result<_, _>>()?), operator == "NotIpAddress"));
            }
            _ => {}
        }
        if let Some((order, negated)) = operator.strip_prefix("Numeric").and_then(Order::parse) {
            return Ok((Self::Number(order, each(number)?), negated));
        }
        if let Some((order, negated)) = operator.strip_prefix("Date").and_then(Order::parse) {
            return Ok((Self::Date(order, each(date)?), negated));
        }
        Err(Malformed::new(format!("unknown condition operator `{operator}`")))
    }

    /// Returns whether `value` matches any of the condition's values. A value that cannot be parsed as the expected
    /// number, date or address does not match.
    fn finds(&self, value: &str, facts: &dyn Facts) -> bool {
        let compares = |order: Order, value: Option<f64>, wanted: &[f64]| {
            value.is_some_and(|value| wanted.iter().any(|wanted| order.holds(value, *wanted)))
        };
        match self {
            Self::Text(patterns, case) => patterns.iter().any(|one| one.matches(value.as_bytes(), *case, facts)),
            Self::Number(order, wanted) => compares(*order, number(value), wanted),
            Self::Date(order, wanted) => compares(*order, date(value), wanted),
            Self::Bool(wanted) => truth(value).is_some_and(|value| wanted.contains(&value)),
            Self::Address(nets) => value.parse().is_ok_and(|address: IpAddr| nets.iter().any(|net| net.has(address))),
        }
    }
}

impl Condition {
    /// Parses a condition. `allow_variables` is set if the policy's version supports variables.
    ///
    /// # Errors
    /// Fails if the operator, the key or a value is invalid.
    pub fn parse(operator: &str, key: &str, values: &[String], variables: bool) -> Result<Self, Malformed> {
        let key = Key::parse(key)?;
        if values.is_empty() {
            return Err(Malformed::new(format!("condition operator `{operator}` requires a value")));
        }
        let (which, name) = match operator.split_once(':') {
            None => (Which::One, operator),
            Some(("ForAllValues", name)) => (Which::All, name),
            Some(("ForAnyValue", name)) => (Which::Any, name),
            Some(_) => return Err(Malformed::new(format!("unknown condition operator `{operator}`"))),
        };
        if name == "Null" && which == Which::One {
            let bad = || Malformed::new("condition operator `Null` requires true or false");
            let values = values.iter().map(|value| truth(value).ok_or_else(bad));
            return Ok(Self { key, what: What::Absent(values.collect::<Result<_, _>>()?) });
        }
        let (name, if_exists) = match name.strip_suffix("IfExists") {
            None => (name, false),
            Some(name) => (name, true),
        };
        let (test, negated) = Test::parse(name, values, variables)?;
        Ok(Self { key, what: What::Test { test, negated, if_exists, which } })
    }

    /// Returns whether the request satisfies the condition.
    pub fn holds(&self, facts: &dyn Facts) -> bool {
        let values = facts.values(&self.key);
        match &self.what {
            What::Absent(wanted) => wanted.contains(&values.is_empty()),
            What::Test { if_exists: true, .. } if values.is_empty() => true,
            What::Test { test, negated, which, .. } => {
                let passes = |value: &Cow<'_, str>| test.finds(value, facts) != *negated;
                match which {
                    Which::Any => values.iter().any(passes),
                    // If the key is absent, `ForAllValues` is vacuously true, and so is a negated operator.
                    Which::All => values.iter().all(passes),
                    Which::One if *negated => values.iter().all(passes),
                    Which::One => values.iter().any(passes),
                }
            }
        }
    }

    /// Returns whether the condition refers to the object's existing tags.
    pub fn is_about_existing_tags(&self) -> bool {
        matches!(self.key, Key::ExistingTag(_))
    }

    /// Returns whether the condition restricts access to specific users, networks or addresses, which makes its
    /// statement non-public (S3 User Guide, "The meaning of public").
    pub fn is_narrow(&self) -> bool {
        let What::Test { test, negated: false, if_exists: false, which: Which::One | Which::Any } = &self.what else {
            return false;
        };
        match (&self.key, test) {
            (Key::SourceIp, Test::Address(nets)) => nets.iter().all(|net| net.is_narrow()),
            (Key::UserName | Key::PrincipalArn | Key::Never(_), Test::Text(patterns, _)) => {
                patterns.iter().all(Pattern::is_fixed)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Says(Vec<&'static str>);
    impl Facts for Says {
        fn values(&self, _: &Key) -> Vec<Cow<'_, str>> {
            self.0.iter().map(|value| (*value).into()).collect()
        }
    }

    fn check(operator: &str, key: &str, wanted: &[&str], said: &[&'static str], expected: bool) {
        let wanted: Vec<String> = wanted.iter().map(|value| (*value).to_owned()).collect();
        let condition = Condition::parse(operator, key, &wanted, true).unwrap();
        assert_eq!(condition.holds(&Says(said.to_vec())), expected, "{operator} {wanted:?} {said:?}");
    }

    #[test]
    fn operators() {
        let text = "s3:prefix";
        for (operator, wanted, said, expected) in [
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
            check(operator, text, wanted, said, expected);
        }
    }

    /// An absent key equals no value. A `Deny` with a negated operator therefore applies, and an `Allow` with a plain
    /// operator does not.
    #[test]
    fn absent_keys() {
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
    fn addresses() {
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
    fn what_is_no_condition_is_refused() {
        for (operator, key, value) in [
            ("StringSounds", "s3:prefix", "a"),
            ("ForSomeValues:StringEquals", "s3:prefix", "a"),
            ("ForAllValues:Null", "s3:prefix", "true"),
            ("NullIfExists", "s3:prefix", "true"),
            ("StringEquals", "s3:prefixes", "a"),
            ("StringEquals", "x-amz-acl", "a"),
            ("StringEquals", "s3:object-lock-remaining-retention-days", "a"),
            ("NumericEquals", "s3:max-keys", "NaN"),
            ("NumericEquals", "s3:max-keys", "x"),
            ("DateEquals", "aws:CurrentTime", "tomorrow"),
            ("Bool", "aws:SecureTransport", "yes"),
            ("IpAddress", "aws:SourceIp", "10.0.0.0/33"),
            ("IpAddress", "aws:SourceIp", "10.0.0"),
        ] {
            assert!(Condition::parse(operator, key, &[value.to_owned()], true).is_err(), "{operator} {key} {value}");
        }
        assert!(Condition::parse("StringEquals", "s3:prefix", &[], true).is_err());
    }
}
