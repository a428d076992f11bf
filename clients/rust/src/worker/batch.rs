//! Rewrites the objects of one lease request, and renews their leases meanwhile.

use std::time::Duration;

use futures::StreamExt;
use ozone_common::replication::Replication;
use ozone_common::telemetry::RateLimit;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1 as om;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{CALL_TIMEOUT, IDLE_MIN, Pacer, context, log_report_failure};
use crate::client::Client;
use crate::read::as_stored;

/// LIMIT: the number of objects that a worker copies at once.
const COPIES_MAX: usize = 4;
/// The maximum time between two reports. It bounds how long a cancelled copy continues.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How long a worker that shuts down tries to return its leases, so that others need not wait for their expiry.
const RETURN_TIMEOUT: Duration = Duration::from_millis(500);

/// One leased object.
struct Entry {
    item: om::WorkItem,
    /// Cancelled when the OM no longer wants this worker's copy.
    obsolete: CancellationToken,
    state: Mutex<State>,
}

enum State {
    Running,
    /// The attempt has ended, with this error if it failed.
    Ended(Option<Error>),
    Reported,
}

pub(super) struct Batch<'a> {
    client: &'a Client,
    pacer: &'a Pacer,
    entries: Vec<Entry>,
    report_interval: Duration,
}

impl<'a> Batch<'a> {
    pub fn new(client: &'a Client, pacer: &'a Pacer, leased: om::WorkLeased) -> Self {
        let entry = |item| Entry { item, obsolete: CancellationToken::new(), state: Mutex::new(State::Running) };
        let report_interval = Duration::from_millis(leased.lease_ms / 3).clamp(IDLE_MIN, REPORT_INTERVAL_MAX);
        Self { client, pacer, entries: leased.items.into_iter().map(entry).collect(), report_interval }
    }

    /// Attempts each object once and reports the results. At `shutdown`, it returns the unfinished objects instead.
    pub async fn run(self, shutdown: &CancellationToken) {
        let attempts = futures::stream::iter(0..self.entries.len())
            .for_each_concurrent(COPIES_MAX, |index| self.attempt(&self.entries[index]));
        let renewals = async {
            loop {
                tokio::time::sleep(self.report_interval).await;
                self.report(CALL_TIMEOUT).await;
            }
        };
        let all = async {
            tokio::select! {
                biased;
                () = attempts => self.report(CALL_TIMEOUT).await,
                () = renewals => {}
            }
        };
        if shutdown.run_until_cancelled(all).await.is_none() {
            for mut state in self.entries.iter().map(|entry| entry.state.lock()) {
                if matches!(*state, State::Running) {
                    *state = State::Ended(None);
                }
            }
            self.report(RETURN_TIMEOUT).await;
        }
    }

    async fn attempt(&self, Entry { item, obsolete, state }: &Entry) {
        let error = obsolete.run_until_cancelled(self.rewrite(item)).await.and_then(Result::err);
        if let Some(error) = error.as_ref().filter(|error| error.code != ErrorCode::KeyChanged) {
            log_rewrite_failure(item, error);
        }
        *state.lock() = State::Ended(error);
    }

    async fn rewrite(&self, item: &om::WorkItem) -> Result<(), Error> {
        let client = self.client;
        let address = item.bucket.clone().unwrap_or_default();
        let replication: Replication = item.replication.parse()?;
        self.pacer.before_object(item.length).await;
        let lookup = om::LookupWork { id: item.id.clone() };
        let found = as_stored(client.lookup_work(&context(), lookup).await?);
        let work = Some((item, self.pacer));
        let (request, _holds) = client.copy_stored(&context(), &address, &found, replication, work).await?;
        let ctx = context().renewed(client.inner.tuning.step_timeout.duration());
        client.commit_rewrite(&ctx, request).await.map(drop)
    }

    /// Renews the leases of the running objects, and ends the others. If the call fails or is dropped, the next one
    /// repeats its results. If that was the last call, the OM leases the objects again.
    async fn report(&self, timeout: Duration) {
        let mut request = om::ReportWork::default();
        let mut ended = Vec::new();
        for entry in &self.entries {
            let id = entry.item.id.clone();
            match &*entry.state.lock() {
                State::Running => request.running.extend(id),
                State::Ended(error) => {
                    request.results.push(om::WorkResult { id, error: error.clone().map(Into::into) });
                    ended.push(entry);
                }
                State::Reported => {}
            }
        }
        match self.client.report_work(&context().renewed(timeout), request).await {
            Ok(om::WorkReported { obsolete }) => {
                ended.into_iter().for_each(|entry| *entry.state.lock() = State::Reported);
                let is_obsolete = |entry: &&Entry| entry.item.id.as_ref().is_some_and(|id| obsolete.contains(id));
                self.entries.iter().filter(is_obsolete).for_each(|entry| entry.obsolete.cancel());
            }
            Err(error) => log_report_failure(&error),
        }
    }
}

fn log_rewrite_failure(item: &om::WorkItem, error: &Error) {
    static WARNINGS: RateLimit = RateLimit::every_ms(60_000);
    if let Some(suppressed) = WARNINGS.pass() {
        let om::BucketAddress { volume, bucket } = item.bucket.clone().unwrap_or_default();
        tracing::warn!(
            volume, bucket, key = ?item.key, version = item.version, replication = item.replication, %error, suppressed,
            "failed to rewrite an object; it is unchanged, and the OM will retry it"
        );
    }
}
