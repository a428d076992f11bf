//! Polls the cluster in the background, so that the API responds at once even while a manager does not.

use std::sync::Arc;
use std::time::Duration;

use ozone_client::proto::scm::v1::{Activity, GetActivity};
use ozone_client::{CallContext, Client};
use ozone_common::env::Env;
use ozone_common::{Error, ErrorCode, Result};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::series::{RequestSeries, Ring, STEP_SECONDS};
use super::{Gatherer, Status, assess};

/// The pause between two assessments.
const PAUSE: Duration = Duration::from_secs(1);
/// The oldest assessment that is returned, counted from its end. It exceeds the pause and the longest assessment.
const AGE_MAX: Duration = Duration::from_millis(5500);
/// The longest wait for a new assessment.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// The console's latest status and its request rates.
#[derive(Default)]
pub(crate) struct Monitor {
    /// The latest status, and when it was finished.
    latest: watch::Sender<Option<(Instant, Arc<Status>)>>,
    /// Notified by each request. The cluster is assessed only while there are requests.
    requested: Notify,
    ring: Mutex<Ring>,
}

impl Monitor {
    /// Returns a recent status.
    ///
    /// # Errors
    /// `ShuttingDown` if [`Monitor::run`] has ended.
    pub async fn status(&self) -> Result<Arc<Status>> {
        self.requested.notify_one();
        let mut latest = self.latest.subscribe();
        let recent = async {
            loop {
                let status = latest.borrow_and_update().clone();
                if let Some((_, status)) = status.filter(|(at, _)| at.elapsed() < AGE_MAX) {
                    return Some(status);
                }
                latest.changed().await.ok()?;
            }
        };
        let status = timeout(WAIT_MAX, recent).await.ok().flatten();
        status.ok_or_else(|| Error::new(ErrorCode::ShuttingDown, "the console no longer monitors the cluster"))
    }

    /// Returns the request rates after a time in seconds since the Unix epoch.
    pub fn series(&self, after: u64) -> RequestSeries {
        self.ring.lock().after(after)
    }

    /// Polls the cluster as the console itself, until `shutdown` is cancelled.
    pub async fn run(self: Arc<Self>, client: Client, env: Env, shutdown: CancellationToken) {
        let work = futures::future::join(self.assess_on_request(&client, &env), self.poll_rates(&client, &env));
        shutdown.run_until_cancelled(work).await;
    }

    async fn assess_on_request(&self, client: &Client, env: &Env) {
        let mut gatherer = Gatherer::new(client.clone());
        loop {
            self.requested.notified().await;
            let evidence = gatherer.gather(&CallContext::new("status", None, WAIT_MAX), env.clock.now_ms()).await;
            self.latest.send_replace(Some((Instant::now(), Arc::new(assess(&evidence)))));
            sleep(PAUSE).await;
        }
    }

    async fn poll_rates(&self, client: &Client, env: &Env) {
        let step = Duration::from_secs(STEP_SECONDS);
        // Roles that started with the console would otherwise report just as it polls, and jitter would then skip or
        // repeat reports.
        let mut interval = tokio::time::interval_at(Instant::now() + step / 2, step);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            interval.tick().await;
            let second = env.clock.now_ms() / 1000;
            let ctx = CallContext::new("series", None, step);
            let activity = async { client.scm()?.get_activity(&ctx, GetActivity {}).await }.await;
            let activity = activity.unwrap_or_else(|error: Error| {
                tracing::debug!(%error, "failed to get the request rates from the SCM");
                Activity::default()
            });
            self.ring.lock().push(second, &activity);
        }
    }
}
