//! Delivers bucket events to webhooks and Kafka topics (S3 User Guide, "Amazon S3 Event Notifications").
//!
//! Each event is delivered at least once, and the events of a bucket are delivered in order. In a topic with several
//! partitions, only the events of the same key stay in order.
//!
//! An event is a row, written by the command that caused it. The row is deleted once all of its destinations have
//! accepted the event. Until then, it blocks later events of the same bucket, but not the events of other buckets. An
//! event that cannot be delivered for a day is dropped. New events are also dropped while their bucket's queue is full
//! ([`crate::core::event`]).

pub(crate) mod kafka;
pub(crate) mod webhook;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use ozone_common::Error;
use ozone_common::id::BucketId;
use ozone_common::time::Utc;
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::notification::Rule;
use ozone_proto::om::v1::{Notification, SettingKind};
use prost::Message;
use serde_json::json;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Step, Wakers, run};
use crate::config::Config;
use crate::core::CoreError;
use crate::core::command::Command;
use crate::log::Log;
use crate::service::Om;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::event::{self, EventRow, EventType};
use crate::tables::{self, decode, setting};

/// LIMIT: maximum number of events of one bucket in a batch.
const EVENTS_MAX: usize = 100;
/// LIMIT: maximum number of buckets whose events are delivered concurrently.
const BUCKETS_MAX: usize = 16;
/// Timeout for delivering a batch to one destination.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the first retry of a failed delivery. The delay doubles with each further failure.
const BACKOFF_MIN_MS: u64 = 1000;
/// Maximum delay between retries.
const BACKOFF_MAX_MS: u64 = 5 * 60 * 1000;
/// LIMIT: age at which an event that cannot be delivered is dropped.
const EVENT_TTL_MS: u64 = 24 * 60 * 60 * 1000;

/// The time of the next retry and the current delay, in milliseconds, of each bucket whose last delivery failed.
type Backoffs = BTreeMap<BucketId, (u64, u64)>;

/// Returns the last part of a destination's ARN, which is its name in `om.webhooks` or `om.kafka_topics`.
fn destination_name(target: &str) -> &str {
    target.rsplit(':').next().unwrap_or_default()
}

/// Validates a bucket's notification configuration.
///
/// # Errors
/// `InvalidArgument` if the configuration is malformed, or names an unknown destination or event type.
pub(crate) fn validate(config: &Config, document: Bytes) -> Result<(), Error> {
    let notification = Notification::decode(document)
        .map_err(|error| Error::invalid(format!("malformed notification configuration: {error}")))?;
    for Rule { target, events, .. } in &notification.rules {
        let name = destination_name(target);
        let is_configured = config.webhooks.contains_key(name) || config.kafka_topics.contains_key(name);
        if !target.starts_with("arn:") || !is_configured {
            let text = format!(
                "unable to validate the destination `{target}`: expected an ARN that ends with a name from \
                 om.webhooks or om.kafka_topics"
            );
            return Err(Error::invalid(text));
        }
        for pattern in events {
            if !EventType::ALL.iter().any(|kind| matches_event_type(pattern, kind.name())) {
                return Err(Error::invalid(format!("event type `{pattern}` is not supported")));
            }
        }
    }
    Ok(())
}

/// Returns whether a pattern such as `s3:ObjectCreated:*` matches the event type `name`.
fn matches_event_type(pattern: &str, name: &str) -> bool {
    let Some(pattern) = pattern.strip_prefix("s3:") else { return false };
    pattern.strip_suffix('*').map_or(pattern == name, |group| group.ends_with(':') && name.starts_with(group))
}

fn rule_matches(rule: &Rule, event: &EventRow) -> bool {
    let kind = EventType::from_number(event.event_type);
    let is_selected = |name: &str| rule.events.iter().any(|pattern| matches_event_type(pattern, name));
    kind.is_some_and(|kind| is_selected(kind.name()))
        && event.key.starts_with(rule.prefix.as_bytes())
        && event.key.ends_with(rule.suffix.as_bytes())
}

/// Encodes a key as `application/x-www-form-urlencoded`, as S3 does in event messages.
fn form_encode(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    for &byte in key {
        match byte {
            b' ' => text.push('+'),
            _ if byte.is_ascii_alphanumeric() || b"-._~/*".contains(&byte) => text.push(char::from(byte)),
            _ => text.push_str(&format!("%{byte:02X}")),
        }
    }
    text
}

/// Builds an event message in S3's JSON format, version 2.1.
fn event_message<'e>(
    bucket_name: &str,
    owner: &str,
    rule: &Rule,
    events: impl IntoIterator<Item = &'e (Bytes, EventRow)>,
) -> Bytes {
    let record = |(row_key, event): &(Bytes, EventRow)| {
        let kind = EventType::from_number(event.event_type);
        let mut object = json!({
            "key": form_encode(&event.key),
            // Of two events for the same key, the later event has the greater sequencer.
            "sequencer": row_key.iter().skip(8).map(|byte| format!("{byte:02X}")).collect::<String>(),
        });
        if kind.is_some_and(EventType::is_creation) {
            let md5: String = event.etag_md5.iter().map(|byte| format!("{byte:02x}")).collect();
            let parts = if event.etag_parts == 0 { String::new() } else { format!("-{}", event.etag_parts) };
            object["size"] = event.length.into();
            object["eTag"] = format!("{md5}{parts}").into();
        }
        if !event.version.is_empty() {
            object["versionId"] = event.version.clone().into();
        }
        json!({
            "eventVersion": "2.1",
            "eventSource": "aws:s3",
            "awsRegion": rule.target.split(':').nth(3).unwrap_or_default(),
            "eventTime": Utc::from_ms(event.time_ms).to_string(),
            "eventName": kind.map_or("", EventType::name),
            "userIdentity": { "principalId": event.user },
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": rule.id,
                "bucket": {
                    "name": bucket_name,
                    "ownerIdentity": { "principalId": owner },
                    "arn": format!("arn:aws:s3:::{bucket_name}"),
                },
                "object": object,
            },
        })
    };
    let records: Vec<_> = events.into_iter().map(record).collect();
    json!({ "Records": records }).to_string().into()
}

/// The next events of one bucket, and the messages that deliver them.
struct EventBatch {
    bucket: BucketId,
    /// Row key of the last event in the batch.
    through: Bytes,
    /// Row key of the last event that is older than [`EVENT_TTL_MS`], if there is one.
    expired_through: Option<Bytes>,
    deliveries: Vec<Delivery>,
}

enum Delivery {
    /// One HTTP request that contains all the events.
    Webhook { url: String, document: Bytes },
    /// One Kafka record per event.
    Kafka { topic: String, records: Vec<kafka::Record> },
}

/// Builds the delivery of `events` to the destination of `rule`. Returns `None` if the destination is no longer
/// configured.
fn build_delivery(
    config: &Config,
    bucket_name: &str,
    owner: &str,
    rule: &Rule,
    events: &[&(Bytes, EventRow)],
) -> Option<Delivery> {
    let destination = destination_name(&rule.target);
    if let Some(url) = config.webhooks.get(destination) {
        let document = event_message(bucket_name, owner, rule, events.iter().copied());
        return Some(Delivery::Webhook { url: url.clone(), document });
    }
    let topic = config.kafka_topics.get(destination)?.clone();
    let record = |event: &&(Bytes, EventRow)| kafka::Record {
        key: [bucket_name.as_bytes(), b"/", &event.1.key].concat().into(),
        value: event_message(bucket_name, owner, rule, [*event]),
        time_ms: event.1.time_ms,
    };
    Some(Delivery::Kafka { topic, records: events.iter().map(record).collect() })
}

fn next_batch(view: &dyn Read, config: &Config, id: BucketId, now_ms: u64) -> Result<Option<EventBatch>, CoreError> {
    let mut events = Vec::new();
    for entry in view.scan_prefix(event::TABLE, &id.get().to_be_bytes(), Bound::Unbounded)?.take(EVENTS_MAX) {
        let (row_key, value) = entry?;
        events.push((row_key, decode::<EventRow>(event::TABLE, value)?));
    }
    let Some((through, _)) = events.last().cloned() else { return Ok(None) };
    let expired = events.iter().take_while(|(_, event)| event.time_ms.saturating_add(EVENT_TTL_MS) <= now_ms);
    let expired_through = expired.last().map(|(row_key, _)| row_key.clone());
    let mut deliveries = Vec::new();
    if let Some(name) = view.get(bucket::NAMES, &bucket::name_key(id))?
        && let Some(row) = tables::get::<BucketRow>(view, bucket::TABLE, &name)?
        && let Some(document) = setting::get(view, id, SettingKind::Notification)?
    {
        let (_, name) = bucket::split(&name)?;
        for rule in decode::<Notification>(setting::TABLE, document)?.rules {
            let matching: Vec<_> = events.iter().filter(|(_, event)| rule_matches(&rule, event)).collect();
            if !matching.is_empty() {
                deliveries.extend(build_delivery(config, name, &row.owner, &rule, &matching));
            }
        }
    }
    Ok(Some(EventBatch { bucket: id, through, expired_through, deliveries }))
}

/// Returns the next batch of each of the first buckets that have events and are not backing off.
fn plan(view: &dyn Read, config: &Config, backoffs: &Backoffs, now_ms: u64) -> Result<Vec<EventBatch>, CoreError> {
    let (mut batches, mut from) = (Vec::new(), Vec::new());
    while batches.len() < BUCKETS_MAX {
        let mut rows = view.scan(event::TABLE, Bound::Included(&from), Bound::Unbounded, Direction::Forward)?;
        let Some(entry) = rows.next() else { break };
        let id = event::split(&entry?.0)?.0;
        if backoffs.get(&id).is_none_or(|(until_ms, _)| *until_ms <= now_ms) {
            batches.extend(next_batch(view, config, id, now_ms)?);
        }
        from = event::key(BucketId(id.get() + 1), 0, 0);
    }
    Ok(batches)
}

/// Runs the event notification loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(om: Arc<Om<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    let notifier = Mutex::new(Notifier::default());
    run("event notification", &wakers.events, shutdown, || async { notifier.lock().await.step(&om).await }).await;
}

/// Delivers events, and keeps the backoff of each bucket and the connections to Kafka between steps.
#[derive(Default)]
pub(crate) struct Notifier {
    backoffs: Backoffs,
    topics: kafka::Producer,
}

impl Notifier {
    async fn deliver(&self, batch: &EventBatch) -> Result<(), Error> {
        for delivery in &batch.deliveries {
            match delivery {
                Delivery::Webhook { url, document } => {
                    webhook::post(&webhook::parse(url)?, document.clone(), DELIVERY_TIMEOUT).await?;
                }
                Delivery::Kafka { topic, records } => {
                    self.topics.produce(topic, records.clone(), DELIVERY_TIMEOUT).await?
                }
            }
        }
        Ok(())
    }

    /// Delivers the next batch of events for up to [`BUCKETS_MAX`] buckets.
    pub(crate) async fn step<L: Log>(&mut self, om: &Om<L>) -> Result<Step, Error> {
        if !om.can_run_background_work().await {
            self.backoffs.clear();
            return Ok(Step::Idle);
        }
        let (store, now_ms) = (om.log.store(), om.time().expiry_ms);
        let (config, backoffs) = (om.config.clone(), self.backoffs.clone());
        let batches = tokio::task::spawn_blocking(move || plan(&*store, &config, &backoffs, now_ms))
            .await
            .map_err(|error| Error::internal(format!("the scan for queued events was interrupted: {error}")))??;
        if batches.is_empty() {
            let next_ms = self.backoffs.values().map(|(until_ms, _)| until_ms.saturating_sub(now_ms)).min();
            self.backoffs.retain(|_, (until_ms, _)| *until_ms > now_ms);
            return Ok(next_ms.map_or(Step::Idle, |ms| Step::After(ms.max(1))));
        }
        let outcomes = join_all(batches.iter().map(|batch| self.deliver(batch))).await;
        for (batch, outcome) in batches.into_iter().zip(outcomes) {
            let EventBatch { bucket, mut through, expired_through: late_through, .. } = batch;
            if let Err(error) = outcome {
                let retry_ms = self
                    .backoffs
                    .get(&bucket)
                    .map_or(BACKOFF_MIN_MS, |(_, previous_ms)| (previous_ms * 2).min(BACKOFF_MAX_MS));
                self.backoffs.insert(bucket, (now_ms + retry_ms, retry_ms));
                tracing::warn!(
                    %error,
                    %bucket,
                    retry_ms,
                    dropped_expired = late_through.is_some(),
                    "failed to deliver a bucket's event notifications; retrying"
                );
                let Some(last_expired) = late_through else { continue };
                through = last_expired;
            } else {
                self.backoffs.remove(&bucket);
            }
            om.log.propose_internal(Command::EventsDelivered { bucket, through }).await?;
        }
        Ok(Step::Again)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_event_patterns_and_encodes_keys() {
        for (pattern, name, expected) in [
            ("s3:ObjectCreated:*", "ObjectCreated:Put", true),
            ("s3:ObjectCreated:Put", "ObjectCreated:Put", true),
            ("s3:ObjectCreated:Put", "ObjectCreated:CompleteMultipartUpload", false),
            ("s3:ObjectRemoved:*", "ObjectCreated:Put", false),
            ("s3:Object*", "ObjectCreated:Put", false),
            ("ObjectCreated:*", "ObjectCreated:Put", false),
        ] {
            assert_eq!(matches_event_type(pattern, name), expected, "{pattern}");
        }
        assert_eq!(form_encode("a b/é+".as_bytes()), "a+b/%C3%A9%2B");
    }
}
