//! Lifecycle configuration, which expires objects, moves them to other storage classes and aborts incomplete uploads.
//! This module parses and stores the rules, and the OM leader enforces them.
//!
//! See S3 API, "PutBucketLifecycleConfiguration", "GetBucketLifecycleConfiguration", "DeleteBucketLifecycle", and S3
//! User Guide, "Lifecycle configuration elements".

use std::collections::HashMap;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use ozone_client::proto::om::v1::lifecycle::{Rule, Tag, Transition};
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::env::Rng;
use ozone_s3::lifecycle::{self as rules, Invalid};
use ozone_s3::transition;

use super::Request;
use super::backend::Backend;
use super::bucket_cache::Bucket;
use super::object::strict_text;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::BucketService;
use crate::response::Response;
use crate::route::percent_encode;
use crate::time::{http_date, iso_8601, parse_iso_8601};
use crate::xml::{Element, Writer, document, parse};

/// LIMIT: maximum size of a lifecycle configuration in bytes, enough for 1,000 mostly short rules.
pub(super) const CONFIGURATION_MAX: usize = 512 << 10;
const ROOT: &str = "LifecycleConfiguration";
static EXPIRATION: HeaderName = HeaderName::from_static("x-amz-expiration");
const MINIMUM_SIZE: &str = "x-amz-transition-default-minimum-object-size";
static ABORT_DATE: HeaderName = HeaderName::from_static("x-amz-abort-date");
static ABORT_RULE: HeaderName = HeaderName::from_static("x-amz-abort-rule-id");

fn malformed<T>(message: &'static str) -> S3Result<T> {
    Err(S3Error::new(S3Code::MalformedXML, message))
}

impl From<Invalid> for S3Error {
    fn from(invalid: Invalid) -> Self {
        match invalid {
            Invalid::Structure(message) => Self::new(S3Code::MalformedXML, message),
            Invalid::Argument(message) => Self::new(S3Code::InvalidArgument, message),
            Invalid::Request(message) => Self::new(S3Code::InvalidRequest, message),
        }
    }
}

pub(super) fn parse_configuration(bytes: &[u8], rng: &dyn Rng) -> S3Result<om::Lifecycle> {
    let root = parse(bytes, ROOT)?;
    root.allow_only(&["Rule"])?;
    Ok(rules::configuration(root.all("Rule").map(parse_rule).collect::<S3Result<_>>()?, rng)?)
}

fn parse_rule(element: &Element<'_>) -> S3Result<Rule> {
    let expire = "Expiration";
    let noncurrent = "NoncurrentVersionExpiration";
    let abort = "AbortIncompleteMultipartUpload";
    let transition = "Transition";
    let noncurrent_transition = "NoncurrentVersionTransition";
    element.allow_only(&[
        "ID",
        "Status",
        "Prefix",
        "Filter",
        expire,
        noncurrent,
        abort,
        transition,
        noncurrent_transition,
    ])?;
    let disabled = match element.require("Status")? {
        "Enabled" => false,
        "Disabled" => true,
        _ => return malformed("the Status of a rule must be Enabled or Disabled"),
    };
    let mut rule = Rule { id: element.get("ID")?.unwrap_or_default().to_owned(), disabled, ..Rule::default() };
    match (element.get("Prefix")?, element.child("Filter")?) {
        (Some(prefix), None) => (rule.prefix, rule.prefix_alone) = (prefix.to_owned(), true),
        (None, Some(filter)) => parse_filter(filter, &mut rule)?,
        _ => return malformed("a rule must contain either a Filter or a Prefix"),
    }
    if let Some(action) = element.child(expire)? {
        parse_expiration(action, &mut rule)?;
    }
    if let Some(action) = element.child(noncurrent)? {
        action.allow_only(&["NoncurrentDays", "NewerNoncurrentVersions"])?;
        rule.noncurrent_days = parse_days(action, "NoncurrentDays")?;
        let keep = action.number("NewerNoncurrentVersions")?;
        rule.noncurrent_keep = keep.map(rules::noncurrent_versions).transpose()?.unwrap_or_default();
    }
    if let Some(action) = element.child(abort)? {
        action.allow_only(&["DaysAfterInitiation"])?;
        rule.abort_days = parse_days(action, "DaysAfterInitiation")?;
    }
    rule.transitions = element.all(transition).map(parse_transition).collect::<S3Result<_>>()?;
    rule.noncurrent_transitions =
        element.all(noncurrent_transition).map(parse_noncurrent_transition).collect::<S3Result<_>>()?;
    rules::check_rule(&rule)?;
    Ok(rule)
}

fn parse_filter(filter: &Element<'_>, rule: &mut Rule) -> S3Result<()> {
    let and = filter.child("And")?;
    let allowed_elements = ["And", "Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"];
    filter.allow_only(&allowed_elements)?;
    if filter.count() > 1 {
        return malformed("a Filter can contain only one condition; use And to combine several");
    }
    let conditions = and.unwrap_or(filter);
    conditions.allow_only(&allowed_elements[1..])?;
    let prefix = conditions.get("Prefix")?;
    rule.has_prefix = Some(prefix.is_some());
    rule.has_and = Some(and.is_some());
    rule.prefix = prefix.unwrap_or_default().to_owned();
    rule.larger_than = conditions.number("ObjectSizeGreaterThan")?;
    rule.smaller_than = conditions.number("ObjectSizeLessThan")?;
    for tag in conditions.all("Tag") {
        tag.allow_only(&["Key", "Value"])?;
        let (name, value) = (tag.require("Key")?.to_owned(), tag.require("Value")?.to_owned());
        rule.tags.push(Tag { name, value });
    }
    Ok(())
}

fn parse_expiration(action: &Element<'_>, rule: &mut Rule) -> S3Result<()> {
    action.allow_only(&["Days", "Date", "ExpiredObjectDeleteMarker"])?;
    if action.count() != 1 {
        return malformed("an Expiration must contain exactly one of Days, Date and ExpiredObjectDeleteMarker");
    }
    rule.expire_ms = parse_date(action)?;
    match action.get("ExpiredObjectDeleteMarker")?.map(str::trim) {
        None if rule.expire_ms.is_some() => {}
        None => rule.expire_days = parse_days(action, "Days")?,
        Some("true") => rule.expire_marker = true,
        Some("false") => rule.keep_marker = true,
        Some(_) => return malformed("ExpiredObjectDeleteMarker must be true or false"),
    }
    Ok(())
}

fn parse_transition(action: &Element<'_>) -> S3Result<Transition> {
    action.allow_only(&["Days", "Date", "StorageClass"])?;
    let (days, date_ms) = match (action.number("Days")?, parse_date(action)?) {
        (Some(days), None) => (transition::days("Days", days)?, None),
        (None, Some(ms)) => (0, Some(ms)),
        _ => return malformed("a Transition must contain exactly one of Days and Date"),
    };
    Ok(Transition { days, date_ms, storage_class: action.require("StorageClass")?.to_owned(), ..Transition::default() })
}

fn parse_noncurrent_transition(action: &Element<'_>) -> S3Result<Transition> {
    action.allow_only(&["NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"])?;
    let Some(days) = action.number("NoncurrentDays")? else { return malformed("NoncurrentDays is required") };
    Ok(Transition {
        days: transition::days("NoncurrentDays", days)?,
        keep: action.number("NewerNoncurrentVersions")?.map_or(Ok(0), rules::noncurrent_versions)?,
        storage_class: action.require("StorageClass")?.to_owned(),
        ..Transition::default()
    })
}

fn parse_days(action: &Element<'_>, name: &str) -> S3Result<u32> {
    let days: i64 =
        action.number(name)?.ok_or_else(|| S3Error::new(S3Code::MalformedXML, format!("{name} is required")))?;
    Ok(rules::days(name, days)?)
}

fn parse_date(action: &Element<'_>) -> S3Result<Option<u64>> {
    let Some(text) = action.get("Date")? else { return Ok(None) };
    match parse_iso_8601(text.trim()) {
        Some(ms) => Ok(Some(rules::date(ms)?)),
        None => malformed("a Date must have the form 2013-05-24T00:00:00Z"),
    }
}

fn write_rule(out: &mut Writer, rule: &Rule) {
    out.text("ID", &rule.id);
    if rule.prefix_alone {
        out.text("Prefix", &rule.prefix);
    } else {
        out.element("Filter", |out| write_filter(out, rule));
    }
    out.text("Status", if rule.disabled { "Disabled" } else { "Enabled" });
    for transition in &rule.transitions {
        out.element("Transition", |out| {
            match transition.date_ms {
                Some(ms) => out.value("Date", iso_8601(ms)),
                None => out.value("Days", transition.days),
            }
            out.text("StorageClass", &transition.storage_class);
        });
    }
    if rule.expire_days != 0 || rule.expire_ms.is_some() || rule.expire_marker || rule.keep_marker {
        out.element("Expiration", |out| match rule.expire_ms {
            Some(ms) => out.value("Date", iso_8601(ms)),
            None if rule.expire_days == 0 => out.value("ExpiredObjectDeleteMarker", rule.expire_marker),
            None => out.value("Days", rule.expire_days),
        });
    }
    for transition in &rule.noncurrent_transitions {
        out.element("NoncurrentVersionTransition", |out| {
            out.value("NoncurrentDays", transition.days);
            if transition.keep != 0 {
                out.value("NewerNoncurrentVersions", transition.keep);
            }
            out.text("StorageClass", &transition.storage_class);
        });
    }
    if rule.noncurrent_days != 0 {
        out.element("NoncurrentVersionExpiration", |out| {
            out.value("NoncurrentDays", rule.noncurrent_days);
            if rule.noncurrent_keep != 0 {
                out.value("NewerNoncurrentVersions", rule.noncurrent_keep);
            }
        });
    }
    if rule.abort_days != 0 {
        out.element("AbortIncompleteMultipartUpload", |out| out.value("DaysAfterInitiation", rule.abort_days));
    }
}

/// Writes a filter in the form in which it was submitted, because Terraform waits until it reads the same rule back.
fn write_filter(out: &mut Writer, rule: &Rule) {
    let sizes = usize::from(rule.larger_than.is_some()) + usize::from(rule.smaller_than.is_some());
    let conditions = usize::from(!rule.prefix.is_empty()) + rule.tags.len() + sizes;
    let write_conditions = |out: &mut Writer| {
        if rule.has_prefix.unwrap_or(!rule.prefix.is_empty() || conditions == 0) {
            out.text("Prefix", &rule.prefix);
        }
        for tag in &rule.tags {
            out.element("Tag", |out| {
                out.text("Key", &tag.name);
                out.text("Value", &tag.value);
            });
        }
        for (name, size) in [("ObjectSizeGreaterThan", rule.larger_than), ("ObjectSizeLessThan", rule.smaller_than)] {
            if let Some(size) = size {
                out.value(name, size);
            }
        }
    };
    if rule.has_and.unwrap_or(conditions > 1) { out.element("And", write_conditions) } else { write_conditions(out) }
}

/// Returns the name of a default minimum object size for transitions.
pub(super) const fn minimum_size_name(varies: bool) -> &'static str {
    if varies { "varies_by_storage_class" } else { "all_storage_classes_128K" }
}

/// Returns whether a request selects the minimum object size that varies by storage class.
fn parse_minimum_size(headers: &HeaderMap) -> S3Result<bool> {
    let Some(name) = strict_text(headers, MINIMUM_SIZE)? else { return Ok(false) };
    [false, true].into_iter().find(|varies| minimum_size_name(*varies) == name).ok_or_else(|| {
        let message = "the minimum object size must be all_storage_classes_128K or varies_by_storage_class";
        S3Error::invalid_argument(MINIMUM_SIZE, name.as_bytes(), message)
    })
}

fn with_minimum_size(response: Response, lifecycle: &om::Lifecycle) -> Response {
    let name = minimum_size_name(lifecycle.rules.iter().any(|rule| rule.minimum_size_varies));
    response.header(HeaderName::from_static(MINIMUM_SIZE), HeaderValue::from_static(name))
}

/// Sets the `x-amz-expiration` header if a lifecycle rule expires the key. If several rules match, reports the earliest
/// expiration.
pub(super) fn put_expiration(
    out: &mut HeaderMap,
    bucket: &Bucket,
    key: &[u8],
    length: u64,
    tags: &HashMap<String, String>,
    age_start_ms: u64,
) {
    let Some(lifecycle) = &bucket.settings.lifecycle else { return };
    let tag = |name: &str| tags.get(name).map(String::as_str);
    let covering = lifecycle.rules.iter().filter(|rule| rule.covers(key, length, tag));
    let expiring = covering.filter_map(|rule| Some((rule.expiry_ms(age_start_ms)?, &rule.id)));
    let Some((ms, id)) = expiring.min_by_key(|(ms, _)| *ms) else { return };
    if let Ok(value) =
        HeaderValue::try_from(format!("expiry-date=\"{}\", rule-id=\"{}\"", http_date(ms), encode_rule_id(id)))
    {
        out.insert(EXPIRATION.clone(), value);
    }
}

/// Sets the `x-amz-abort-date` and `x-amz-abort-rule-id` headers if a lifecycle rule aborts uploads of the key.
pub(super) fn put_abort_date(out: &mut HeaderMap, bucket: &Bucket, key: &[u8], initiated_ms: u64) {
    let Some(lifecycle) = &bucket.settings.lifecycle else { return };
    let abort_times = lifecycle.rules.iter().filter_map(|rule| Some((rule.abort_ms(key, initiated_ms)?, &rule.id)));
    let Some((ms, id)) = abort_times.min_by_key(|(ms, _)| *ms) else { return };
    if let (Ok(date), Ok(id)) = (HeaderValue::try_from(http_date(ms)), HeaderValue::try_from(encode_rule_id(id))) {
        out.insert(ABORT_DATE.clone(), date);
        out.insert(ABORT_RULE.clone(), id);
    }
}

/// Percent-encodes a rule ID for use in a header.
fn encode_rule_id(id: &str) -> String {
    let mut text = Vec::new();
    percent_encode(id.as_bytes(), true, &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

impl<B: Backend> BucketService<B> {
    /// Returns a bucket's lifecycle rules.
    pub(super) async fn get_bucket_lifecycle(&self, request: Request) -> S3Result<Response> {
        let lifecycle: Option<om::Lifecycle> = self.shared.get_setting(&request, SettingKind::Lifecycle).await?;
        let lifecycle = lifecycle.ok_or(S3Code::NoSuchLifecycleConfiguration)?;
        let response = Response::xml(document(ROOT, |out| {
            lifecycle.rules.iter().for_each(|rule| out.element("Rule", |out| write_rule(out, rule)));
        }));
        Ok(with_minimum_size(response, &lifecycle))
    }

    /// Replaces a bucket's lifecycle rules.
    pub(super) async fn put_bucket_lifecycle(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, CONFIGURATION_MAX).await?;
        let mut lifecycle = parse_configuration(&bytes, &*self.shared.env.rng)?;
        let varies = parse_minimum_size(&request.headers)?;
        lifecycle.rules.iter_mut().for_each(|rule| rule.minimum_size_varies = varies);
        if lifecycle.rules.iter().any(Rule::has_transitions) {
            let reloaded = self.shared.config.updates.latest();
            transition::map_classes(
                &mut lifecycle,
                &reloaded.as_deref().unwrap_or(&self.shared.config).storage_classes,
            )?;
        }
        self.shared.put_setting(&request, SettingKind::Lifecycle, &lifecycle).await?;
        Ok(with_minimum_size(Response::ok(), &lifecycle))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::test_support::{Fixture, call};

    fn configuration(rules: &[&str]) -> String {
        let rules: String = rules.iter().map(|rule| format!("<Rule>{rule}</Rule>")).collect();
        format!("<{ROOT}>{rules}</{ROOT}>")
    }

    #[tokio::test]
    async fn rules_round_trip() {
        let fixture = Fixture::new().await;
        let tag = |name: &str| format!("<Tag><Key>{name}</Key><Value>&lt;</Value></Tag>");
        let sizes = "<ObjectSizeGreaterThan>0</ObjectSizeGreaterThan><ObjectSizeLessThan>18446744073709551615</ObjectSizeLessThan>";
        let rules = [
            "<ID>1</ID><Prefix>a/</Prefix><Status>Enabled</Status><Expiration><Days>31</Days></Expiration>".to_owned(),
            "<ID>2</ID><Filter><Prefix></Prefix></Filter><Status>Disabled</Status><Expiration><Date>2017-09-27T00:00:00.000Z</Date></Expiration>"
                .to_owned(),
            format!("<ID>3</ID><Filter>{}</Filter><Status>Enabled</Status><Expiration><Days>1</Days></Expiration>", tag("t:x")),
            format!(
                "<ID>4</ID><Filter><And><Prefix>é</Prefix>{}{}{sizes}</And></Filter><Status>Enabled</Status><NoncurrentVersionExpiration>\
                 <NoncurrentDays>2</NoncurrentDays><NewerNoncurrentVersions>100</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
                tag("a"),
                tag("b")
            ),
            "<ID>5</ID><Filter><Prefix>x</Prefix></Filter><Status>Enabled</Status><Expiration><ExpiredObjectDeleteMarker>true\
             </ExpiredObjectDeleteMarker></Expiration><AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation>\
             </AbortIncompleteMultipartUpload>"
                .to_owned(),
        ];
        let document = configuration(&rules.each_ref().map(String::as_str)).replace("&lt;", "v");
        fixture.send(call("PUT", "/bucket?lifecycle").body(document.clone())).await.ok();
        let response = fixture.send(call("GET", "/bucket?lifecycle")).await.ok();
        let body = String::from_utf8(response.body.to_vec()).unwrap();
        assert_eq!(body.split_once("03-01/\">").unwrap().1, document.split_once('>').unwrap().1);
        fixture.send(call("DELETE", "/bucket?lifecycle")).await.assert_status(204, "");
        fixture.send(call("GET", "/bucket?lifecycle")).await.assert_status(404, "NoSuchLifecycleConfiguration");

        // Rules without an ID get a generated one.
        let unnamed = "<Prefix/><Status>Enabled</Status><Expiration><Days>1</Days></Expiration>";
        fixture.send(call("PUT", "/bucket?lifecycle").body(configuration(&[unnamed; 2]))).await.ok();
        let names = fixture.send(call("GET", "/bucket?lifecycle")).await.ok().texts(ROOT, "ID");
        assert!(names.len() == 2 && names[0] != names[1] && names.iter().all(|name| !name.is_empty()));
    }

    #[tokio::test]
    async fn transitions_round_trip_or_are_refused_with_their_cause() {
        let fixture = Fixture::with_config(|config| {
            let classes = [("STANDARD_IA", "THREE@HDD"), ("GLACIER", "rs-6-3-1024k"), ("ONEZONE_IA", "ONE")];
            config.storage_classes = classes.map(|(class, replication)| (class.into(), replication.into())).into();
        })
        .await;
        let action = |name: &str, time: &str, class: &str| {
            format!("<{name}>{time}<StorageClass>{class}</StorageClass></{name}>")
        };
        let at = |time: &str, class: &str| action("Transition", time, class);
        let after = |days: i64, class: &str| at(&format!("<Days>{days}</Days>"), class);
        let noncurrent = |days: i64, more: &str, class: &str| {
            action("NoncurrentVersionTransition", &format!("<NoncurrentDays>{days}</NoncurrentDays>{more}"), class)
        };
        let (date, expire) = ("<Date>2030-01-01T00:00:00.000Z</Date>", "<Expiration><Days>90</Days></Expiration>");
        let expire_old =
            "<NoncurrentVersionExpiration><NoncurrentDays>9</NoncurrentDays></NoncurrentVersionExpiration>";
        let keep = "<NewerNoncurrentVersions>3</NewerNoncurrentVersions>";
        let (ia, glacier) = ("STANDARD_IA", "GLACIER");
        for (actions, code, cause) in [
            (after(89, glacier) + &after(0, ia) + expire + &noncurrent(8, keep, glacier) + expire_old, "", ""),
            (at(date, ia) + &noncurrent(0, "", ia), "", ""),
            (at("", ia), "MalformedXML", "exactly one"),
            (at(&format!("{date}<Days>1</Days>"), ia), "MalformedXML", "exactly one"),
            (after(1, "STANDARD"), "MalformedXML", "STANDARD_IA, INTELLIGENT_TIERING"),
            (noncurrent(1, date, ia), "MalformedXML", "Date"),
            (after(-1, ia), "InvalidArgument", "nonnegative"),
            (after(1, ia) + &after(2, ia), "InvalidRequest", "must be different"),
            (after(1, ia) + &at(date, glacier), "InvalidRequest", "mixed"),
            (at(date, ia) + expire, "InvalidRequest", "mixed"),
            (after(2, ia) + &after(2, glacier), "InvalidArgument", "later than"),
            (after(90, ia) + expire, "InvalidArgument", "later than"),
            (noncurrent(9, "", ia) + expire_old, "InvalidArgument", "later than"),
            (after(1, "GLACIER_IR") + &noncurrent(1, "", "DEEP_ARCHIVE"), "InvalidRequest", "DEEP_ARCHIVE, GLACIER_IR"),
            (after(1, "ONEZONE_IA"), "InvalidRequest", "survives no failure"),
        ] {
            let rule = format!("<ID>a</ID><Filter></Filter><Status>Enabled</Status>{actions}");
            let response = fixture.send(call("PUT", "/bucket?lifecycle").body(configuration(&[&rule]))).await;
            if code.is_empty() {
                response.ok();
                let stored = fixture.send(call("GET", "/bucket?lifecycle")).await.ok();
                assert!(String::from_utf8_lossy(&stored.body).contains(&format!("{actions}</Rule>")), "{actions}");
            } else {
                assert!(response.text("Error", "Message").contains(cause), "{actions}");
                response.assert_status(400, code);
            }
        }
    }

    #[test]
    fn filters_stored_without_their_form_use_the_shortest_one() {
        let prefix = |prefix: &str| Rule { prefix: prefix.into(), ..Rule::default() };
        for (rule, expected) in [
            (prefix(""), "<Prefix></Prefix>"),
            (prefix("a"), "<Prefix>a</Prefix>"),
            (Rule { larger_than: Some(1), ..prefix("") }, "<ObjectSizeGreaterThan>1</ObjectSizeGreaterThan>"),
            (
                Rule { smaller_than: Some(1), ..prefix("a") },
                "<And><Prefix>a</Prefix><ObjectSizeLessThan>1</ObjectSizeLessThan></And>",
            ),
        ] {
            let written = crate::xml::plain_document("Filter", |out| write_filter(out, &rule));
            assert!(written.ends_with(format!("<Filter>{expected}</Filter>").as_bytes()), "{written:?}");
        }
    }

    #[tokio::test]
    async fn rejects_invalid_rules() {
        let fixture = Fixture::new().await;
        let rule = |filter: &str, actions: &str| format!("{filter}<Status>Enabled</Status>{actions}");
        let (prefix, days) = ("<Prefix>a</Prefix>", "<Expiration><Days>1</Days></Expiration>");
        let expiration = |text: &str| rule(prefix, &format!("<Expiration>{text}</Expiration>"));
        let filter = |text: &str, action: &str| rule(&format!("<Filter>{text}</Filter>"), action);
        let tag = "<Tag><Key>a</Key><Value/></Tag>";
        let noncurrent = |text: &str| {
            let action = format!("<NoncurrentVersionExpiration>{text}</NoncurrentVersionExpiration>");
            rule(prefix, &action)
        };
        let (marker, abort) = (
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
            "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>",
        );
        for (rule, status, code) in [
            (String::new(), 400, "MalformedXML"),
            (rule(prefix, "<Unknown/>"), 400, "MalformedXML"),
            (rule(prefix, ""), 400, "InvalidRequest"),
            (rule("", days), 400, "MalformedXML"),
            (rule("<Prefix/><Filter/>", days), 400, "MalformedXML"),
            (format!("{prefix}<Status>enabled</Status>{days}"), 400, "MalformedXML"),
            (format!("{prefix}{days}"), 400, "MalformedXML"),
            (format!("<ID>{}</ID>{}", "x".repeat(256), rule(prefix, days)), 400, "InvalidArgument"),
            (expiration(""), 400, "MalformedXML"),
            (expiration("<Days>1</Days><Date>2017-09-27</Date>"), 400, "MalformedXML"),
            (expiration("<Days>0</Days>"), 400, "InvalidArgument"),
            (expiration("<Days>-1</Days>"), 400, "InvalidArgument"),
            (expiration("<Days>x</Days>"), 400, "MalformedXML"),
            (expiration("<Date>20200101</Date>"), 400, "MalformedXML"),
            (expiration("<Date>2017-09-27T00:00:01Z</Date>"), 400, "InvalidArgument"),
            (expiration("<ExpiredObjectDeleteMarker>no</ExpiredObjectDeleteMarker>"), 400, "MalformedXML"),
            (noncurrent("<NewerNoncurrentVersions>1</NewerNoncurrentVersions>"), 400, "MalformedXML"),
            (noncurrent("<NoncurrentDays>0</NoncurrentDays>"), 400, "InvalidArgument"),
            (
                noncurrent("<NoncurrentDays>1</NoncurrentDays><NewerNoncurrentVersions>101</NewerNoncurrentVersions>"),
                400,
                "InvalidArgument",
            ),
            (filter(&format!("{prefix}{tag}"), days), 400, "MalformedXML"),
            (filter("<Other/>", days), 400, "MalformedXML"),
            (filter(&format!("<And>{tag}{tag}</And>"), days), 400, "InvalidRequest"),
            (
                filter(
                    "<And><ObjectSizeGreaterThan>5</ObjectSizeGreaterThan><ObjectSizeLessThan>5</ObjectSizeLessThan></And>",
                    days,
                ),
                400,
                "InvalidRequest",
            ),
            (filter(tag, marker), 400, "InvalidRequest"),
            (filter(tag, abort), 400, "InvalidRequest"),
            (filter("<ObjectSizeLessThan>5</ObjectSizeLessThan>", abort), 400, "InvalidRequest"),
            (rule(prefix, "<Transition><Date>2022-09-27T01:00:00Z</Date></Transition>"), 400, "InvalidArgument"),
        ] {
            fixture
                .send(call("PUT", "/bucket?lifecycle").body(configuration(&[&rule])))
                .await
                .assert_status(status, code);
        }
        let same = format!("<ID>a</ID>{}", rule(prefix, days));
        let twice = call("PUT", "/bucket?lifecycle").body(configuration(&[&*same; 2]));
        fixture.send(twice).await.assert_status(400, "InvalidArgument");
        fixture
            .send(call("PUT", "/bucket?lifecycle").body(configuration(&[])))
            .await
            .assert_status(400, "MalformedXML");
        fixture.send(call("GET", "/bucket?lifecycle")).await.assert_status(404, "NoSuchLifecycleConfiguration");
    }

    #[tokio::test]
    async fn responses_report_expiration() {
        let fixture = Fixture::new().await;
        let rule = |id: &str, filter: &str, days: u32| {
            format!(
                "<ID>{id}</ID><Filter>{filter}</Filter><Status>Enabled</Status><Expiration><Days>{days}</Days></Expiration>"
            )
        };
        let rules = [rule("a rule", "<Prefix>a</Prefix>", 2), rule("t", "<Tag><Key>t</Key><Value>1</Value></Tag>", 1)];
        let before = fixture.put("a", "x").await;
        assert_eq!(before.header("x-amz-expiration"), None);
        assert_eq!(fixture.backend.state.lock().calls.get("lookup_bucket"), Some(&1));
        fixture.get("a").await.ok();
        assert_eq!(fixture.backend.state.lock().calls.get("lookup_bucket"), Some(&1), "GET needs no bucket lookup");
        let document = configuration(&rules.each_ref().map(String::as_str));
        fixture.send(call("PUT", "/bucket?lifecycle").body(document)).await.ok();

        // The fixture's clock is at the morning of Sunday, November 6, 1994.
        let (after_two_days, after_one_day) = (
            "expiry-date=\"Wed, 09 Nov 1994 00:00:00 GMT\", rule-id=\"a%20rule\"",
            "expiry-date=\"Tue, 08 Nov 1994 00:00:00 GMT\", rule-id=\"t\"",
        );
        for (key, tags, expected) in [
            ("a", "", Some(after_two_days)),
            ("a", "t=1", Some(after_one_day)),
            ("b", "t=1", Some(after_one_day)),
            ("b", "t=2", None),
        ] {
            let put = call("PUT", format!("/bucket/{key}")).header("x-amz-tagging", tags).body("x");
            let copy = call("PUT", format!("/bucket/{key}-copy")).header("x-amz-copy-source", format!("bucket/{key}"));
            let (get, head) = (call("GET", format!("/bucket/{key}")), call("HEAD", format!("/bucket/{key}")));
            for call in [put, copy, get, head] {
                let response = fixture.send(call).await.ok();
                assert_eq!(response.header("x-amz-expiration"), expected, "{key} {tags}");
            }
        }
        let by_version = fixture.send(call("GET", "/bucket/a?versionId=null")).await.ok();
        assert_eq!(by_version.header("x-amz-expiration"), None, "a request for a version reports no expiration");

        let initiated = fixture.send(call("POST", "/bucket/a?uploads")).await.ok();
        assert_eq!(initiated.header("x-amz-abort-date"), None);
        let upload = initiated.text("InitiateMultipartUploadResult", "UploadId");
        let upload_call =
            |method: &str, extra_query: &str| call(method, format!("/bucket/a?uploadId={upload}{extra_query}"));
        let etag = fixture.send(upload_call("PUT", "&partNumber=1").body("x")).await.ok().etag();
        let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
        let list = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
        let completed = fixture.send(upload_call("POST", "").body(list)).await.ok();
        assert_eq!(completed.header("x-amz-expiration"), Some(after_two_days));
    }

    #[tokio::test]
    async fn responses_report_upload_abort_date() {
        let fixture = Fixture::new().await;
        let rule = |id: &str, prefix: &str, days: u32| {
            let abort = format!("<DaysAfterInitiation>{days}</DaysAfterInitiation>");
            format!(
                "<ID>{id}</ID><Prefix>{prefix}</Prefix><Status>Enabled</Status>\
                 <AbortIncompleteMultipartUpload>{abort}</AbortIncompleteMultipartUpload>"
            )
        };
        let document = configuration(&[&rule("all", "", 7), &rule("some", "a", 1)]);
        fixture.send(call("PUT", "/bucket?lifecycle").body(document)).await.ok();
        for (key, date, id) in
            [("a", "Tue, 08 Nov 1994 00:00:00 GMT", "some"), ("b", "Mon, 14 Nov 1994 00:00:00 GMT", "all")]
        {
            let initiated = fixture.send(call("POST", format!("/bucket/{key}?uploads"))).await.ok();
            let upload = initiated.text("InitiateMultipartUploadResult", "UploadId");
            let listed = fixture.send(call("GET", format!("/bucket/{key}?uploadId={upload}"))).await.ok();
            for response in [initiated, listed] {
                let reported = [response.header("x-amz-abort-date"), response.header("x-amz-abort-rule-id")];
                assert_eq!(reported, [Some(date), Some(id)], "{key}");
            }
        }
    }
}
