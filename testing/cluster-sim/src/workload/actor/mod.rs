//! The clients of the workload. Each sends random requests through the client library, and reports them to the model.

mod convert;
mod copy;
mod delete;
mod list;
mod multipart;
mod read;
mod snapshot;
mod verify;
mod version;
mod write;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::{CallContext, Client};
use ozone_common::{Error, ErrorCode};
use ozone_sim_os::Process;

use super::Shared;
use super::bucket::Bucket;
use super::lifecycle;
use super::model::{Effects, Model, Outcome};
use super::outcome::{Failures, may_take_effect};
use super::plan::Action;
use crate::random::Random;
use crate::report;

/// The maximum number of actions of a task in one round.
const BURST_MAX: u64 = 4;

/// Why a request has no successful response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Unsuccessful {
    /// The model could not take another change of the key, so the request was not sent.
    Skipped,
    /// The error is an answer, such as a failed precondition.
    Rejected(ErrorCode),
    /// A fault made the request fail.
    Failed,
}

/// One task of a client.
#[derive(Clone)]
pub(super) struct Actor {
    pub name: String,
    pub client: Client,
    pub random: Random,
    pub failures: Failures,
    pub timeout: Duration,
    pub shared: Arc<Shared>,
}

impl Actor {
    /// Returns an actor of the calling process whose requests must all succeed.
    pub fn strict(client: Client, random: Random, shared: Arc<Shared>) -> Self {
        let name = Process::current().name();
        Self { name, client, random, failures: Failures::forbidden(), timeout: super::TIMEOUT, shared }
    }

    /// Runs rounds of random actions until the workload stops.
    pub async fn run(mut self) {
        let Shared { plan, buckets, stopping, .. } = &*self.shared;
        loop {
            let now = ozone_sim_os::now();
            let round = (now.as_millis() / plan.round.as_millis()) as u32 + 1;
            let pause = (plan.round * round).saturating_sub(now) + self.random.duration(millis(0)..=millis(3));
            if stopping.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
            // Most actions of a round concern the same key.
            let focus = Random::new(u64::from(round));
            let (bucket, slot) = (focus.index(buckets.len()), focus.next_u64());
            for _ in 0..self.random.range(1..=BURST_MAX) {
                let (bucket, slot) = match self.random.chance(0.7) {
                    true => (bucket, slot),
                    false => (self.random.index(buckets.len()), self.random.next_u64()),
                };
                self.maybe_die();
                self.failures.begin_operation();
                self.act(&buckets[bucket], slot).await;
                if stopping.is_cancelled() {
                    return;
                }
            }
        }
    }

    /// Sometimes kills this client in the middle of its next action.
    fn maybe_die(&self) {
        let Shared { plan, duration, .. } = &*self.shared;
        let tasks = f64::from(plan.clients * plan.tasks_per_client);
        let actions = duration.div_duration_f64(plan.round) * tasks * (1 + BURST_MAX) as f64 / 2.0;
        if self.random.chance(f64::from(plan.kills) / actions.max(1.0)) {
            let delay = self.random.duration(millis(0)..=millis(8));
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                report::count("objects: clients killed");
                Process::current().kill();
            });
        }
    }

    async fn act(&self, bucket: &Bucket, slot: u64) -> Option<()> {
        let hot = bucket.hot_key(slot);
        if bucket.model().needs_listing(&hot) {
            self.list_versions(bucket, &hot).await?;
        }
        let any = if self.random.chance(0.6) { hot.clone() } else { bucket.any_key(&self.random) };
        match self.random.weighted(&self.shared.plan.actions) {
            Action::Put => self.put_any(bucket, &hot).await,
            Action::PutExpiring if bucket.rules.is_some() => {
                let prefix = [lifecycle::OVERDUE, lifecycle::MIDNIGHT, lifecycle::DAILY][self.random.index(3)];
                self.put_any(bucket, &bucket.new_key(prefix)).await
            }
            Action::PutNew | Action::PutExpiring => self.put_any(bucket, &bucket.new_key("new/")).await,
            Action::ConditionalPut => self.put_conditionally(bucket, &hot).await,
            Action::SlowPut => self.put_slowly(bucket, &hot).await,
            Action::Get => self.get_any_range(bucket, &any).await,
            Action::SlowGet => self.get_slowly(bucket).await,
            Action::Copy => self.copy(bucket, &any).await,
            Action::Rename => self.rename(bucket, &any, &bucket.hot_key(self.random.next_u64())).await,
            Action::Rewrite => self.rewrite(bucket, &any).await,
            Action::Convert => self.convert(bucket).await,
            Action::CloseContainer => self.close_container(bucket).await,
            Action::Delete if self.random.chance(0.3) => self.delete_conditionally(bucket, &any).await,
            Action::Delete => self.delete(bucket, &any, None).await,
            Action::BatchDelete => self.delete_batch(bucket, hot).await,
            Action::List => self.list_any_prefix(bucket).await,
            Action::Multipart if self.random.chance(0.5) => self.upload(bucket, &hot).await,
            Action::Multipart => self.upload(bucket, &bucket.new_key("new/")).await,
            Action::Version => self.use_version(bucket, &any).await,
            Action::Snapshot => self.use_snapshot(bucket).await,
            Action::Configure => self.configure(bucket).await,
        }
    }

    fn context(&self) -> CallContext {
        CallContext::new(self.name.as_str(), None, self.timeout)
    }

    /// Sends a request that reads keys or has the effects `intended`, and records it in the model. `interpret` returns
    /// the effects that a response shows, or `None` for an error that is no answer.
    async fn request<T>(
        &self,
        bucket: &Bucket,
        label: &str,
        intended: Effects,
        request: impl Future<Output = Result<T, Error>>,
        interpret: impl FnOnce(&Model, Result<&T, ErrorCode>) -> Option<Effects>,
    ) -> Result<T, Unsuccessful> {
        let label = format!("{} {label}", self.name);
        let call = bucket.model().begin(&label, intended).ok_or(Unsuccessful::Skipped)?;
        let result = request.await;
        let mut model = bucket.model();
        let effects = interpret(&model, result.as_ref().map_err(|error| error.code));
        tracing::debug!(bucket = bucket.name, label, ?effects, "a request ended");
        match (result, effects) {
            (Err(error), None) => {
                self.failures.check(format_args!("{label} in {}", bucket.name), &error);
                model.end(call, if may_take_effect(&error) { Outcome::Unknown } else { Outcome::Known(Vec::new()) });
                Err(Unsuccessful::Failed)
            }
            (result, effects) => {
                model.end(call, Outcome::Known(effects.unwrap_or_default()));
                report::count("objects: requests answered");
                result.map_err(|error| Unsuccessful::Rejected(error.code))
            }
        }
    }

    /// Checks the result of a step that changes no key and that only a fault may make fail.
    fn check<T>(&self, bucket: &Bucket, label: &str, result: Result<T, Error>) -> Option<T> {
        result
            .map_err(|error| self.failures.check(format_args!("{} {label} in {}", self.name, bucket.name), &error))
            .ok()
    }

    /// Takes `length` bytes from the budget if it has that many.
    fn can_afford(&self, length: u64) -> bool {
        self.shared.bytes_left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(length)).is_ok()
    }

    /// Returns the time until the planned end of the workload.
    fn time_left(&self) -> Duration {
        (self.shared.started + self.shared.duration).saturating_sub(ozone_sim_os::now())
    }
}

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn to_bytes(key: &str) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

fn to_name(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
