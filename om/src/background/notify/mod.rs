//! Delivers bucket events to webhooks and Kafka topics (S3 User Guide, "Amazon S3 Event Notifications").
//!
//! One loop dispatches the events that commands have recorded ([`crate::core::event`]) to the queues of their targets.
//! Each target has its own [`Worker`], so a slow or failed target affects no other. An event stays in its queue until
//! the target has accepted it. It is therefore delivered at least once, and the events of a key are delivered in order.

mod backlog;
#[cfg(test)]
mod backlog_test;
mod credentials;
mod held;
mod kafka;
#[cfg(test)]
mod kafka_test;
mod message;
pub(crate) mod settings;
#[cfg(test)]
pub(crate) mod test_support;
mod webhook;
mod worker;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use metrics::counter;
use ozone_common::Error;
use ozone_common::env::Env;
use ozone_common::id::BucketId;
use ozone_common::telemetry::RateLimit;
use ozone_kvstore::{Direction, Read, Table};
use ozone_proto::om::v1::Notification;
use prost::Message;
use tokio::sync::{Mutex, Notify};
use tokio_util::sync::CancellationToken;

use self::credentials::Credentials;
pub(crate) use self::worker::Worker;
use super::{Step, Wakers, task};
use crate::config::Config;
use crate::core::command::Command;
use crate::core::event::rules::{self, RULES_MAX};
use crate::core::{CoreError, DropReason};
use crate::log::Log;
use crate::service::AccessService;
use crate::tables::event::{self, EventType};

/// LIMIT: maximum number of buckets whose events are dispatched concurrently.
const DISPATCHED_BUCKETS_MAX: usize = 16;
/// Interval at which a follower checks whether it has become the leader and must deliver the stored events.
const LEADER_POLL_MS: u64 = 1000;

/// Returns whether the target `name` accepts the events of buckets in `volume`, or `None` if there is no such target.
fn accepts_volume(config: &Config, name: &str, volume: &str) -> Option<bool> {
    let webhook = config.webhooks.get(name).map(|webhook| &webhook.volumes);
    let volumes = webhook.or_else(|| config.kafka_topics.get(name).map(|topic| &topic.volumes))?;
    let is_default = volume == ozone_common::name::S3_VOLUME;
    Some(volumes.as_ref().map_or(is_default, |volumes| volumes.iter().any(|allowed| allowed == volume)))
}

/// Validates the notification configuration of a bucket in `volume`.
///
/// # Errors
/// `InvalidArgument` if the configuration is malformed or has too many rules, or if it names an unknown event type or a
/// target that the volume cannot use.
pub(crate) fn validate(config: &Config, volume: &str, document: Bytes) -> Result<(), Error> {
    let notification = Notification::decode(document)
        .map_err(|error| Error::invalid(format!("malformed notification configuration: {error}")))?;
    let count = notification.rules.len();
    if count > RULES_MAX {
        return Err(Error::invalid(format!("{count} notification rules exceed the maximum of {RULES_MAX}")));
    }
    for rule in &notification.rules {
        // Unknown and forbidden targets get the same error, so a tenant cannot discover other tenants' targets.
        if !rule.target.starts_with("arn:") || accepts_volume(config, rules::target_name(rule), volume) != Some(true) {
            return Err(Error::invalid(format!(
                "unable to validate the destination `{}`: expected an ARN that ends with the name of a target in \
                 om.webhooks or om.kafka_topics whose `volumes` include `{volume}`",
                rule.target
            )));
        }
        for pattern in &rule.events {
            if !EventType::ALL.into_iter().any(|kind| rules::matches_type(pattern, kind)) {
                return Err(Error::invalid(format!("event type `{pattern}` is not supported")));
            }
        }
    }
    Ok(())
}

/// Checks that the certificates and credentials of all targets can be loaded.
///
/// # Errors
/// `InvalidArgument`, with a message that names the target and the cause.
pub(crate) async fn check_files(config: &Config, env: &Env) -> Result<(), Error> {
    for (name, target) in &config.webhooks {
        let endpoint = webhook::Endpoint::load(target, env).await;
        endpoint.map_err(|error| error.context(format_args!("om.webhooks.{name}")))?;
    }
    for (name, target) in &config.kafka_topics {
        let credentials = Credentials::load(target.credential_sources(), env).await;
        credentials.map_err(|error| error.context(format_args!("om.kafka_topics.{name}")))?;
    }
    Ok(())
}

/// Counts and logs events that will never be delivered.
pub(super) fn report_dropped(bucket: BucketId, target: Option<&str>, count: u64, reason: DropReason) {
    static WARNINGS: [RateLimit; 4] = [const { RateLimit::every_ms(10_000) }; 4];
    counter!("ozone_om_events_dropped_total").increment(count);
    let (warnings, cause) = match reason {
        DropReason::QueueFull => (&WARNINGS[0], "the queue is full"),
        DropReason::BucketDeleted => (&WARNINGS[1], "the bucket was deleted before its events were dispatched"),
        DropReason::Expired => (&WARNINGS[2], "the target fails or rejects the events, which are more than a day old"),
        DropReason::Denied => {
            (&WARNINGS[3], "the target's `volumes` omit the bucket's, or the rule's author may not list it")
        }
    };
    if let Some(suppressed) = warnings.pass() {
        tracing::warn!(%bucket, target_name = target, count, cause, suppressed, "dropped event notifications");
    }
}

/// Runs the dispatcher until `shutdown` is cancelled, and starts each target's worker when the target first has events.
pub(crate) async fn run_loop<L: Log>(service: Arc<AccessService<L>>, wakers: Arc<Wakers>, shutdown: CancellationToken) {
    // A worker starts with its target's first event, but Prometheus needs the initial values.
    for target in service.shared.config.webhooks.keys().chain(service.shared.config.kafka_topics.keys()) {
        worker::metrics(target).0.set(0.0);
    }
    let state = Mutex::new((Dispatcher::default(), BTreeMap::<String, Arc<Notify>>::new()));
    task(&service.shared, "event dispatch")
        .run(&wakers.events, shutdown.clone(), || async {
            let (dispatcher, workers) = &mut *state.lock().await;
            let (targets, step) = dispatcher.step(&service).await?;
            for target in targets {
                workers
                    .entry(target)
                    .or_insert_with_key(|target| spawn_worker(&service, target, &shutdown))
                    .notify_one();
            }
            Ok(step)
        })
        .await;
}

/// Starts the worker of a target, and returns the signal that wakes it.
fn spawn_worker<L: Log>(service: &Arc<AccessService<L>>, target: &str, shutdown: &CancellationToken) -> Arc<Notify> {
    let worker = Worker::new(&service.shared, target);
    let delivery = worker.task.clone();
    let worker = Mutex::new(worker);
    let waker = Arc::new(Notify::new());
    let tasks = &service.shared.tasks;
    let service = service.clone();
    let woken = waker.clone();
    let shutdown = shutdown.clone();
    tasks.spawn(async move {
        delivery.run(&woken, shutdown, || async { worker.lock().await.step(&service).await }).await;
    });
    waker
}

/// Moves recorded events to the queues of their targets. Buckets take turns.
#[derive(Default)]
pub(crate) struct Dispatcher {
    /// The bucket ID at which the next step starts.
    next_bucket: u64,
}

impl Dispatcher {
    /// Dispatches events of the next buckets. Returns the targets that had queued events before that.
    pub(crate) async fn step<L: Log>(&mut self, service: &AccessService<L>) -> Result<(Vec<String>, Step), Error> {
        if !service.shared.can_run_background_work().await {
            return Ok((Vec::new(), Step::After(LEADER_POLL_MS)));
        }
        let view = service.shared.log.view();
        let first = self.next_bucket;
        let (buckets, targets) = scan(move || {
            let buckets = match buckets_with_events(&view, first)? {
                buckets if buckets.is_empty() && first != 0 => buckets_with_events(&view, 0)?,
                buckets => buckets,
            };
            Ok((buckets, targets_with_events(&view)?))
        })
        .await?;
        self.next_bucket = buckets.last().map_or(0, |bucket| bucket.get() + 1);
        let step = if buckets.is_empty() { Step::Idle } else { Step::Again };
        let commands =
            buckets.into_iter().map(|bucket| service.shared.log.propose_internal(Command::DispatchEvents { bucket }));
        try_join_all(commands).await?;
        Ok((targets, step))
    }
}

/// Runs a scan of the store on a blocking thread.
async fn scan<T: Send + 'static>(read: impl FnOnce() -> Result<T, CoreError> + Send + 'static) -> Result<T, Error> {
    let result = tokio::task::spawn_blocking(read).await;
    Ok(result.map_err(|error| Error::internal(format!("the scan for queued events was interrupted: {error}")))??)
}

/// Returns the first row key of `table` that is not less than `from`.
fn seek(view: &dyn Read, table: Table, from: &[u8]) -> Result<Option<Bytes>, CoreError> {
    let first = view.scan(table, Bound::Included(from), Bound::Unbounded, Direction::Forward)?.next();
    Ok(first.transpose()?.map(|(row_key, _)| row_key))
}

/// Returns the first buckets from the ID `next` on that have undispatched events.
fn buckets_with_events(view: &dyn Read, mut next: u64) -> Result<Vec<BucketId>, CoreError> {
    let mut buckets = Vec::new();
    while buckets.len() < DISPATCHED_BUCKETS_MAX
        && let Some(row_key) = seek(view, event::TABLE, &next.to_be_bytes())?
    {
        let bucket = event::split(&row_key)?.0;
        buckets.push(bucket);
        next = bucket.get() + 1;
    }
    Ok(buckets)
}

/// Returns the targets that have queued events, including targets that were removed from the settings.
fn targets_with_events(view: &dyn Read) -> Result<Vec<String>, CoreError> {
    let mut targets = Vec::new();
    let mut from = Vec::new();
    while let Some(row_key) = seek(view, event::QUEUES, &from)? {
        let target = event::split_queue(&row_key)?.0;
        from = [target.as_bytes(), &[1]].concat();
        targets.push(target.to_owned());
    }
    Ok(targets)
}
