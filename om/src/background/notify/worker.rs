//! The delivery loop of one target. Each round reads events from the target's queues, sends them, and removes the ones
//! that the target accepted.

use std::sync::Arc;
use std::time::Duration;

use metrics::{Counter, Gauge, counter, gauge};
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::SettingKind;
use ozone_rpc::background::Task;

use super::backlog::{Backlog, Batch, Outcome, Round, Settled};
use super::{accepts_volume, kafka, report_dropped, scan, webhook};
use crate::background::Step;
use crate::core::command::Command;
use crate::core::{DropReason, NamespaceView};
use crate::log::Log;
use crate::service::{AccessService, Shared};

/// The receiver of a target's events.
enum Sink {
    Webhook(webhook::Sender),
    Kafka(kafka::Producer),
    /// The target is not in the settings. Its events are kept as if it were down, because that may be a mistake.
    Missing,
}

/// Delivers the events of one target.
pub(crate) struct Worker {
    pub(super) task: Arc<Task>,
    target: String,
    sink: Sink,
    backlog: Backlog,
    warnings: RateLimit,
    queued: Gauge,
    delivered: Counter,
    failures: Counter,
}

/// Registers a target's metrics of queued events, delivered events and failed attempts.
pub(super) fn metrics(target: &str) -> (Gauge, Counter, Counter) {
    (
        gauge!("ozone_om_events_queued", "target" => target.to_owned()),
        counter!("ozone_om_events_delivered_total", "target" => target.to_owned()),
        counter!("ozone_om_event_failures_total", "target" => target.to_owned()),
    )
}

impl Worker {
    pub(crate) fn new<L: Log>(shared: &Shared<L>, target: &str) -> Self {
        let config = &shared.config;
        let task = Arc::new(config.tasks.add_for("event delivery", target, &shared.env.clock));
        let sink = match (config.webhooks.get(target), config.kafka_topics.get(target)) {
            (Some(webhook), _) => Sink::Webhook(webhook::Sender::new(webhook.clone())),
            (None, Some(topic)) => Sink::Kafka(kafka::Producer::new(topic.clone())),
            (None, None) => Sink::Missing,
        };
        let (queued, delivered, failures) = metrics(target);
        let backlog = Backlog::default();
        let warnings = RateLimit::every_ms(10_000);
        Self { task, target: target.to_owned(), sink, backlog, warnings, queued, delivered, failures }
    }

    /// Runs one round.
    pub(crate) async fn step<L: Log>(&mut self, service: &AccessService<L>) -> Result<Step, Error> {
        // The backlog is put back only after a complete round. Otherwise the next round starts at the oldest events.
        let mut backlog = std::mem::take(&mut self.backlog);
        if !service.shared.can_run_background_work().await {
            self.queued.set(0.0);
            return Ok(Step::Idle);
        }
        let partitions = if let Sink::Kafka(producer) = &self.sink { producer.partition_count() } else { 1 };
        let view = service.shared.log.view();
        let target = self.target.clone();
        let now = service.shared.env.clock.boot();
        let limits = service.shared.config.internal_limits;
        let (Round { batches, queued, retry_in }, mut backlog) = scan(move || {
            let view = NamespaceView::uncached(&view).with_limits(limits);
            Ok((backlog.next_round(&view, &target, partitions, now)?, backlog))
        })
        .await?;
        self.queued.set(queued as f64);
        let step = match retry_in {
            _ if !batches.is_empty() => Step::Again,
            Some(delay) => Step::After(delay.max(Duration::from_millis(1)).as_millis() as u64),
            None => Step::Idle,
        };

        let mut allowed = Vec::new();
        let mut denied = Vec::new();
        let mut unchecked = Vec::new();
        for batch in batches {
            match service.job_refusal(batch.bucket, SettingKind::Notification).await {
                _ if accepts_volume(&service.shared.config, &self.target, &batch.queue.volume) == Some(false) => {
                    denied.push(batch)
                }
                Ok(Some(_)) => denied.push(batch),
                Ok(None) => allowed.push(batch),
                Err(error) => unchecked.push((batch, error)),
            }
        }
        let mut outcomes = self.send(service, &allowed).await;
        // A failed lookup of one author's groups must not delay the events of other buckets.
        for (batch, error) in unchecked {
            outcomes.push(vec![Outcome::Failed(error); batch.events.len()]);
            allowed.push(batch);
        }
        let now = service.shared.env.clock.boot();
        let expiry_ms = service.shared.time().expiry_ms;
        let mut rows = Vec::new();
        let mut dropped = Vec::new();
        for (batch, outcomes) in allowed.iter().zip(outcomes) {
            self.record(batch, &outcomes);
            let Settled { delivered, expired } = backlog.settle(batch, &outcomes, now, expiry_ms);
            dropped.push((batch.bucket, expired.len(), DropReason::Expired));
            rows.extend(delivered.into_iter().chain(expired));
        }
        for batch in &denied {
            dropped.push((batch.bucket, batch.events.len(), DropReason::Denied));
            rows.extend(backlog.settle(batch, &vec![Outcome::Delivered; batch.events.len()], now, expiry_ms).delivered);
        }
        if !rows.is_empty() {
            service.shared.log.propose_internal(Command::RemoveEvents { rows }).await?;
        }
        for (bucket, count, reason) in dropped.into_iter().filter(|(_, count, _)| *count != 0) {
            report_dropped(bucket, Some(&self.target), count as u64, reason);
        }
        self.backlog = backlog;
        Ok(step)
    }

    /// Returns the outcome of each event in each batch.
    async fn send<L: Log>(&mut self, service: &AccessService<L>, batches: &[Batch]) -> Vec<Vec<Outcome>> {
        if batches.iter().all(|batch| batch.events.is_empty()) {
            return Outcome::Postponed.for_all(batches);
        }
        let sent = match &mut self.sink {
            Sink::Webhook(sender) => sender.send(batches, &service.shared.env).await,
            Sink::Kafka(producer) => producer.send(batches, &service.shared.env).await,
            Sink::Missing => {
                Err(Error::new(ErrorCode::Unavailable, "the target is not in om.webhooks or om.kafka_topics"))
            }
        };
        sent.unwrap_or_else(|error| Outcome::Failed(error).for_all(batches))
    }

    /// Updates the metrics, and lists and logs a failure.
    fn record(&self, batch: &Batch, outcomes: &[Outcome]) {
        self.delivered.increment(outcomes.iter().filter(|outcome| **outcome == Outcome::Delivered).count() as u64);
        let mut results = batch.events.iter().zip(outcomes);
        let Some((event, error)) = results.find_map(|(event, outcome)| Some((event, outcome.error()?))) else { return };
        self.failures.increment(1);
        self.task.fail_item(format_args!("bucket /{}/{}: {}", batch.queue.volume, batch.queue.bucket, error.message));
        if let Some(suppressed) = self.warnings.pass() {
            tracing::warn!(
                %error,
                target_name = self.target,
                volume = batch.queue.volume,
                bucket = batch.queue.bucket,
                bucket_id = %batch.bucket,
                key = ?String::from_utf8_lossy(&event.row.event.key),
                queued = batch.queue.length,
                suppressed,
                "failed to deliver event notifications; retrying"
            );
        }
    }
}
