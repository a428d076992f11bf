//! Event notification configuration (S3 API, "PutBucketNotificationConfiguration",
//! "GetBucketNotificationConfiguration"). The OM validates the targets and sends the notifications.

use std::collections::BTreeSet;

use ozone_client::proto::om::v1::{self as om, SettingKind, notification::Rule};
use ozone_common::env::Rng;

use super::Request;
use super::backend::Backend;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::BucketService;
use crate::response::Response;
use crate::xml::{Element, document, parse};

/// LIMIT: maximum size of a notification configuration in bytes.
pub(super) const CONFIGURATION_MAX: usize = 256 << 10;
/// LIMIT: maximum number of notification targets per bucket, as in S3.
const RULES_MAX: usize = 100;
pub(super) const ROOT: &str = "NotificationConfiguration";
/// For each kind of target, the name of its configuration element and of the child element that contains its ARN. A
/// rule's `kind` is the index in this array plus 1.
const KINDS: [(&str, &str); 3] =
    [("QueueConfiguration", "Queue"), ("TopicConfiguration", "Topic"), ("CloudFunctionConfiguration", "CloudFunction")];

pub(super) fn parse_configuration(bytes: &[u8], rng: &dyn Rng) -> S3Result<om::Notification> {
    let root = parse(bytes, ROOT)?;
    if root.child("EventBridgeConfiguration")?.is_some() {
        return Err(S3Error::not_implemented("event delivery to EventBridge"));
    }
    root.allow_only(&KINDS.map(|(element, _)| element))?;
    let mut rules = Vec::new();
    for (index, (element, target)) in KINDS.into_iter().enumerate() {
        for found in root.all(element) {
            rules.push(Rule { kind: index as u32 + 1, ..parse_rule(found, target)? });
        }
    }
    let mut ids = BTreeSet::new();
    for rule in &mut rules {
        if rule.id.is_empty() {
            rule.id = format!("{:016x}", rng.next_u64());
        }
        if !ids.insert(rule.id.clone()) {
            return Err(S3Error::new(
                S3Code::InvalidArgument,
                "same ID used for multiple configurations: IDs must be unique",
            ));
        }
    }
    if rules.len() > RULES_MAX {
        return Err(S3Error::new(
            S3Code::InvalidArgument,
            format!("{} notification targets exceed the maximum of {RULES_MAX}", rules.len()),
        ));
    }
    Ok(om::Notification { rules })
}

fn parse_rule(element: &Element<'_>, target: &'static str) -> S3Result<Rule> {
    element.allow_only(&["Id", target, "Event", "Filter"])?;
    let mut rule = Rule {
        id: element.get("Id")?.unwrap_or_default().to_owned(),
        target: element.require(target)?.to_owned(),
        events: element.texts("Event")?,
        ..Rule::default()
    };
    if rule.events.is_empty() {
        return Err(S3Error::new(S3Code::MalformedXML, "a target must specify at least one Event"));
    }
    let Some(filter) = element.child("Filter")? else { return Ok(rule) };
    filter.allow_only(&["S3Key"])?;
    let Some(key) = filter.child("S3Key")? else { return Ok(rule) };
    key.allow_only(&["FilterRule"])?;
    let mut prefix = None;
    let mut suffix = None;
    for condition in key.all("FilterRule") {
        condition.allow_only(&["Name", "Value"])?;
        let slot = match &*condition.require("Name")?.to_ascii_lowercase() {
            "prefix" => &mut prefix,
            "suffix" => &mut suffix,
            _ => return Err(S3Error::new(S3Code::InvalidArgument, "filter rule name must be either prefix or suffix")),
        };
        if slot.replace(condition.require("Value")?.to_owned()).is_some() {
            return Err(S3Error::new(
                S3Code::InvalidArgument,
                "cannot specify more than one prefix or suffix rule in a filter",
            ));
        }
    }
    rule.prefix = prefix.unwrap_or_default();
    rule.suffix = suffix.unwrap_or_default();
    Ok(rule)
}

fn configuration_response(notification: &om::Notification) -> Response {
    Response::xml(document(ROOT, |out| {
        for rule in &notification.rules {
            let Some((element, target)) = KINDS.get((rule.kind as usize).wrapping_sub(1)) else { continue };
            out.element(element, |out| {
                out.text("Id", &rule.id);
                out.text(target, &rule.target);
                rule.events.iter().for_each(|event| out.text("Event", event));
                let filters = [("prefix", &rule.prefix), ("suffix", &rule.suffix)];
                if filters.iter().any(|(_, value)| !value.is_empty()) {
                    out.element("Filter", |out| {
                        out.element("S3Key", |out| {
                            for (name, value) in filters.into_iter().filter(|(_, value)| !value.is_empty()) {
                                out.element("FilterRule", |out| {
                                    out.text("Name", name);
                                    out.text("Value", value);
                                });
                            }
                        });
                    });
                }
            });
        }
    }))
}

impl<B: Backend> BucketService<B> {
    /// Returns a bucket's notification configuration.
    pub(super) async fn get_bucket_notification(&self, request: Request) -> S3Result<Response> {
        let notification: Option<om::Notification> =
            self.shared.get_setting(&request, SettingKind::Notification).await?;
        Ok(configuration_response(&notification.unwrap_or_default()))
    }

    /// Replaces a bucket's notification configuration. An empty document disables notifications.
    pub(super) async fn put_bucket_notification(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, CONFIGURATION_MAX).await?;
        let notification = parse_configuration(&bytes, &*self.shared.env.rng)?;
        match notification.rules.is_empty() {
            true => drop(self.shared.delete_setting(request, SettingKind::Notification).await?),
            false => self.shared.put_setting(&request, SettingKind::Notification, &notification).await?,
        }
        Ok(Response::ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::test_support::{Fixture, call};

    #[tokio::test]
    async fn targets_round_trip() {
        let fixture = Fixture::new().await;
        let document = |text: &str| format!("<{ROOT}>{text}</{ROOT}>");
        let rule = |name: &str| format!("<FilterRule><Name>{name}</Name><Value>a&amp;b</Value></FilterRule>");
        let both = format!("{}{}", rule("prefix"), rule("suffix"));
        let events = "<Event>s3:ObjectCreated:*</Event><Event>s3:ObjectRemoved:Delete</Event>";
        let target = |filter: &str| {
            format!(
                "<QueueConfiguration><Id>q</Id><Queue>arn:aws:sqs:x:1:hook</Queue>{events}<Filter><S3Key>{filter}</S3Key></Filter></QueueConfiguration>"
            )
        };
        let topic =
            format!("<TopicConfiguration><Id>t</Id><Topic>arn:aws:sns:x:1:hook</Topic>{events}</TopicConfiguration>");
        let text = format!("{}{topic}", target(&both));
        fixture.send(call("PUT", "/bucket?notification").body(document(&text))).await.ok();
        let response = fixture.send(call("GET", "/bucket?notification")).await.ok();
        assert!(String::from_utf8_lossy(&response.body).contains(&text), "{:?}", response.body);
        for (text, status, code) in [
            ("<EventBridgeConfiguration/>".to_owned(), 501, "NotImplemented"),
            ("<Other/>".into(), 400, "MalformedXML"),
            (format!("{topic}{topic}"), 400, "InvalidArgument"),
            (target(&format!("{both}{both}")), 400, "InvalidArgument"),
            (target(&rule("middle")), 400, "InvalidArgument"),
            ("<TopicConfiguration><Topic>arn:a</Topic></TopicConfiguration>".into(), 400, "MalformedXML"),
        ] {
            fixture.send(call("PUT", "/bucket?notification").body(document(&text))).await.assert_status(status, code);
        }
        fixture.send(call("PUT", "/bucket?notification").body(document(""))).await.ok();
        let response = fixture.send(call("GET", "/bucket?notification")).await.ok();
        assert!(response.texts(ROOT, "Id").is_empty());
    }
}
