//! Parses a bucket's configurations in the JSON form of `aws s3api`, for `ozone apply`.
//!
//! A document is translated into the XML that the AWS CLI would send, so the gateway's own parsers validate it.

use ozone_client::proto::om::v1 as om;
use ozone_common::env::SystemRng;
use ozone_common::{Error, Result};
pub use ozone_s3::transition::map_classes;
use serde_json::{Map, Value};

use super::{bucket_encryption, cors, lifecycle, lock, logging, notification, site_rules, website};
use crate::error::S3Result;
pub use crate::object_meta::lock_mode_name;
use crate::time::parse_iso_8601;

/// The lists whose name in JSON is the plural of their elements' name in XML.
const LISTS: [&str; 14] = [
    "Rules",
    "Tags",
    "Transitions",
    "NoncurrentVersionTransitions",
    "CORSRules",
    "AllowedOrigins",
    "AllowedMethods",
    "AllowedHeaders",
    "ExposeHeaders",
    "QueueConfigurations",
    "TopicConfigurations",
    "CloudFunctionConfigurations",
    "Events",
    "FilterRules",
];
/// The fields of a notification configuration whose names in JSON and in XML differ otherwise.
const NOTIFICATION_NAMES: [(&str, &str); 5] = [
    ("LambdaFunctionConfigurations", "CloudFunctionConfigurations"),
    ("QueueArn", "Queue"),
    ("TopicArn", "Topic"),
    ("LambdaFunctionArn", "CloudFunction"),
    ("Key", "S3Key"),
];

/// Parses the lifecycle rules. A rule without an ID is named after its position, so that the result is repeatable.
/// Transitions still need [`map_classes`].
///
/// # Errors
/// `InvalidArgument` if PutBucketLifecycleConfiguration would refuse the document.
pub fn parse_lifecycle(json: &str) -> Result<om::Lifecycle> {
    let mut fields = read(json, "LifecycleConfiguration", "Rules")?;
    let varies = match fields.remove("TransitionDefaultMinimumObjectSize") {
        None => false,
        Some(name) => [false, true]
            .into_iter()
            .find(|varies| name == lifecycle::minimum_size_name(*varies))
            .ok_or_else(|| Error::invalid(format!("unknown TransitionDefaultMinimumObjectSize {name}")))?,
    };
    let rules = fields.get_mut("Rules").and_then(Value::as_array_mut).into_iter().flatten();
    for (number, rule) in (1..).zip(rules.filter_map(Value::as_object_mut)) {
        if rule.get("ID").is_none_or(|id| id == "") {
            rule.insert("ID".to_owned(), format!("unnamed-rule-{number}").into());
        }
    }
    let parse = |xml: &[u8]| lifecycle::parse_configuration(xml, &SystemRng);
    let mut parsed = parse_as_xml("LifecycleConfiguration", fields, lifecycle::CONFIGURATION_MAX, parse)?;
    parsed.rules.iter_mut().for_each(|rule| rule.minimum_size_varies = varies);
    Ok(parsed)
}

/// Parses the CORS rules.
///
/// # Errors
/// `InvalidArgument` if PutBucketCors would refuse the document.
pub fn parse_cors(json: &str) -> Result<om::Cors> {
    let root = "CORSConfiguration";
    parse_as_xml(root, read(json, root, "CORSRules")?, cors::CONFIGURATION_MAX, cors::parse_configuration)
}

/// Parses the default encryption.
///
/// # Errors
/// `InvalidArgument` if PutBucketEncryption would refuse the document.
pub fn parse_encryption(json: &str) -> Result<om::DefaultEncryption> {
    let root = "ServerSideEncryptionConfiguration";
    let length_max = bucket_encryption::CONFIGURATION_MAX;
    parse_as_xml(root, read(json, root, "Rules")?, length_max, bucket_encryption::parse_configuration)
}

/// Parses the object lock configuration, with its default retention.
///
/// # Errors
/// `InvalidArgument` if PutObjectLockConfiguration would refuse the document.
pub fn parse_object_lock(json: &str) -> Result<om::BucketLock> {
    let root = "ObjectLockConfiguration";
    parse_as_xml(root, read(json, root, "Rule")?, lock::DOCUMENT_MAX, lock::parse_configuration)
}

/// Parses the replication configuration.
///
/// # Errors
/// `InvalidArgument` if PutBucketReplication would refuse the document without asking the OM.
pub fn parse_site_rules(json: &str) -> Result<om::SiteRules> {
    let root = site_rules::ROOT;
    let length_max = site_rules::CONFIGURATION_MAX;
    parse_as_xml(root, read(json, root, "Rules")?, length_max, site_rules::parse_configuration)
}

/// Parses the notification rules, or returns `None` if there are none. A rule without an ID is named after its
/// position.
///
/// # Errors
/// `InvalidArgument` if PutBucketNotificationConfiguration would refuse the document without asking the OM.
pub fn parse_notification(json: &str) -> Result<Option<om::Notification>> {
    let root = notification::ROOT;
    let length_max = notification::CONFIGURATION_MAX;
    let mut fields = read(json, root, "QueueConfigurations")?;
    rename_notification_fields(&mut fields);
    let rules = fields.values_mut().filter_map(Value::as_array_mut).flatten();
    for (number, rule) in (1..).zip(rules.filter_map(Value::as_object_mut)) {
        if rule.get("Id").is_none_or(|id| id == "") {
            rule.insert("Id".to_owned(), format!("unnamed-rule-{number}").into());
        }
    }
    let parsed = parse_as_xml(root, fields, length_max, |xml| notification::parse_configuration(xml, &SystemRng))?;
    Ok(Some(parsed).filter(|parsed| !parsed.rules.is_empty()))
}

fn rename_notification_fields(fields: &mut Map<String, Value>) {
    for (in_json, in_xml) in NOTIFICATION_NAMES {
        // If both names are present, the parser refuses the first, and no value is lost silently.
        if !fields.contains_key(in_xml)
            && let Some(value) = fields.remove(in_json)
        {
            fields.insert(in_xml.to_owned(), value);
        }
    }
    for value in fields.values_mut() {
        match value {
            Value::Object(inner) => rename_notification_fields(inner),
            Value::Array(items) => {
                items.iter_mut().filter_map(Value::as_object_mut).for_each(rename_notification_fields)
            }
            _ => {}
        }
    }
}

/// Parses the website configuration.
///
/// # Errors
/// `InvalidArgument` if PutBucketWebsite would refuse the document.
pub fn parse_website(json: &str) -> Result<om::Website> {
    let mut fields = read(json, website::ROOT, "RoutingRules")?;
    // Unlike the other lists, this one has an enclosing element.
    if let Some(rules) = fields.remove("RoutingRules").filter(|rules| *rules != Value::Array(Vec::new())) {
        fields.insert("RoutingRules".to_owned(), Map::from_iter([("RoutingRule".to_owned(), rules)]).into());
    }
    parse_as_xml(website::ROOT, fields, website::CONFIGURATION_MAX, website::parse_configuration)
}

/// Parses the access log configuration, or returns `None` if it disables logging.
///
/// # Errors
/// `InvalidArgument` if PutBucketLogging would refuse the document without asking the OM.
pub fn parse_logging(json: &str) -> Result<Option<om::Logging>> {
    let fields = read(json, logging::ROOT, "LoggingEnabled")?;
    parse_as_xml(logging::ROOT, fields, logging::CONFIGURATION_MAX, logging::parse_configuration)
}

/// Parses a time, in the form that documents use, into milliseconds since the Unix epoch.
///
/// # Errors
/// `InvalidArgument` if the text is not such a time.
pub fn parse_time(text: &str) -> Result<u64> {
    parse_iso_8601(text).ok_or_else(|| Error::invalid("expected a time such as `2030-01-31T12:00:00Z`"))
}

/// Returns the fields of a document. The output of some `get-` commands wraps them in `root`, and the AWS console shows
/// only the list `rules`.
fn read(json: &str, root: &str, rules: &str) -> Result<Map<String, Value>> {
    let document = serde_json::from_str(json);
    match document.map_err(|error| Error::invalid(format!("expected JSON, as for `aws s3api`: {error}")))? {
        list @ Value::Array(_) => Ok(Map::from_iter([(rules.to_owned(), list)])),
        Value::Object(fields) => match fields.get(root) {
            Some(Value::Object(inner)) if fields.len() == 1 => Ok(inner.clone()),
            _ => Ok(fields),
        },
        _ => Err(Error::invalid("expected a JSON object, as for `aws s3api`")),
    }
}

fn parse_as_xml<T>(
    root: &str,
    fields: Map<String, Value>,
    length_max: usize,
    parse: impl FnOnce(&[u8]) -> S3Result<T>,
) -> Result<T> {
    let mut xml = String::new();
    write_element(root, &Value::Object(fields), &mut xml)?;
    if xml.len() > length_max {
        return Err(Error::invalid(format!("the document exceeds the maximum of {length_max} bytes of XML")));
    }
    parse(xml.as_bytes()).map_err(|error| Error::invalid(error.message.into_owned()))
}

/// Appends the element `name`, or one for each item of a list. The JSON parser has limited the depth.
fn write_element(name: &str, value: &Value, xml: &mut String) -> Result<()> {
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || !name.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Err(Error::invalid(format!("unknown field `{}`", name.escape_debug())));
    }
    let is_list = LISTS.contains(&name);
    let name = name.strip_suffix('s').filter(|_| is_list).unwrap_or(name);
    let mut content = String::new();
    match value {
        // The parsers would see no condition in these cases, and a rule would then apply to every object.
        Value::Null => return Err(Error::invalid(format!("`{name}` must not be null"))),
        Value::Array(items) if items.is_empty() && !is_list => {
            return Err(Error::invalid(format!("`{name}` must not be an empty list")));
        }
        Value::Object(_) if name == "Prefix" => return Err(Error::invalid("`Prefix` must be a string")),
        Value::Array(items) => return items.iter().try_for_each(|item| write_element(name, item, xml)),
        Value::Object(fields) => {
            fields.iter().try_for_each(|(name, field)| write_element(name, field, &mut content))?
        }
        _ if matches!(name, "Filter" | "And") => return Err(Error::invalid(format!("`{name}` must be an object"))),
        Value::String(text) => content = quick_xml::escape::escape(text.as_str()).replace('\r', "&#13;"),
        Value::Bool(_) | Value::Number(_) => content = value.to_string(),
    }
    xml.extend(["<", name, ">", &content, "</", name, ">"]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_gives_the_same_rules_as_xml() {
        let json = r#"{"TransitionDefaultMinimumObjectSize": "all_storage_classes_128K", "Rules": [{
            "Status": "Enabled", "Filter": {"And": {"Prefix": "<a>&\r", "Tags": [{"Key": "k", "Value": "v"}]}},
            "Transitions": [{"Days": 1, "StorageClass": "GLACIER"}], "Expiration": {"Days": 9}}]}"#;
        let xml = "<LifecycleConfiguration><Rule><ID>unnamed-rule-1</ID><Status>Enabled</Status><Filter><And>\
            <Prefix>&lt;a>&amp;&#13;</Prefix><Tag><Key>k</Key><Value>v</Value></Tag></And></Filter>\
            <Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>\
            <Expiration><Days>9</Days></Expiration></Rule></LifecycleConfiguration>";
        assert_eq!(parse_lifecycle(json).unwrap(), lifecycle::parse_configuration(xml.as_bytes(), &SystemRng).unwrap());

        let rule = r#"{"AllowedOrigins": ["a", "b"], "AllowedMethods": ["GET"], "MaxAgeSeconds": 5}"#;
        let cors = parse_cors(&format!("[{rule}]")).unwrap();
        assert_eq!((cors.rules[0].origins.len(), cors.rules[0].max_age), (2, Some(5)));
        assert_eq!(parse_cors(&format!(r#"{{"CORSConfiguration": {{"CORSRules": [{rule}]}}}}"#)).unwrap(), cors);
    }

    #[test]
    fn a_notification_keeps_its_filter() {
        let json = r#"{"LambdaFunctionConfigurations": [{"LambdaFunctionArn": "arn:a", "Events": ["s3:ObjectCreated:*"],
            "Filter": {"Key": {"FilterRules": [{"Name": "suffix", "Value": ".jpg"}]}}}]}"#;
        let xml = "<NotificationConfiguration><CloudFunctionConfiguration><Id>unnamed-rule-1</Id>\
            <CloudFunction>arn:a</CloudFunction><Event>s3:ObjectCreated:*</Event><Filter><S3Key>\
            <FilterRule><Name>suffix</Name><Value>.jpg</Value></FilterRule></S3Key></Filter>\
            </CloudFunctionConfiguration></NotificationConfiguration>";
        let expected = notification::parse_configuration(xml.as_bytes(), &SystemRng).unwrap();
        assert_eq!(expected.rules[0].suffix, ".jpg");
        assert_eq!(parse_notification(json).unwrap(), Some(expected));
    }

    #[test]
    fn a_malformed_filter_never_widens_a_rule() {
        for (filter, cause) in [
            (r#""logs/""#, "`Filter` must be an object"),
            (r#"{"And": "logs/"}"#, "`And` must be an object"),
            (r#"{"prefix": "logs/"}"#, "unexpected element `prefix`"),
            (r#"{"Prefix/><Prefix": "logs/"}"#, "unknown field"),
            (r#"{"Prefix": ["a", "b"]}"#, "only one condition"),
            (r#"{"Prefix": null}"#, "`Prefix` must not be null"),
            (r#"{"Prefix": []}"#, "`Prefix` must not be an empty list"),
            (r#"{"Prefix": {}}"#, "`Prefix` must be a string"),
        ] {
            let json = format!(r#"[{{"Status": "Enabled", "Filter": {filter}, "Expiration": {{"Days": 1}}}}]"#);
            let error = parse_lifecycle(&json).unwrap_err().message;
            assert!(error.contains(cause), "{filter}: {error}");
        }
    }
}
