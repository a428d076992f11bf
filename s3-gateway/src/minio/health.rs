//! Serves MinIO's health URLs to anonymous clients, unless they are objects of a bucket named `minio`.
//!
//! A response is only a status code. However many clients ask, the gateway sends the cluster one probe of each kind per
//! [`TTL`], and none while nobody asks.

use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use ozone_client::proto::consensus::v1::GroupCommand;
use ozone_client::proto::om::v1 as om;
use ozone_client::proto::scm::v1::GetOverview;
use ozone_client::{CallContext, Client};
use ozone_common::env::Clock;
use ozone_common::name::S3_VOLUME;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;

use crate::gateway::Gateway;
use crate::op::Backend;
use crate::response::Response;
use crate::route::{self, Query};

/// How long the result of a probe is reused.
const TTL: Duration = Duration::from_secs(1);
/// LIMIT: how long a probe waits for the managers.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// LIMIT: how long `live` waits to learn whether the bucket exists. By default, Kubernetes waits 1 s for the response.
const LIVE_WAIT: Duration = Duration::from_millis(500);

/// A health URL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    /// The gateway runs.
    Live,
    /// The gateway is not shutting down, and the OMs have a quorum.
    Ready,
    /// In addition, all data can be read.
    Read,
    /// In addition to `Ready`, data can be written.
    Write,
    /// The host may be stopped. That is never confirmed, because only `ozone admin datanode ok-to-stop` can tell.
    Maintenance,
}

/// The result of looking up the bucket `minio`.
#[derive(Clone, Copy, Default)]
struct Lookup {
    is_answered: bool,
    /// Whether the bucket existed at the latest lookup that was answered.
    has_bucket: bool,
}

/// What the cluster can do with data.
#[derive(Clone, Copy, Default)]
pub(crate) struct Service {
    pub can_read: bool,
    pub can_write: bool,
}

/// The latest result of a probe, which concurrent requests share.
#[derive(Default)]
struct Probe<T> {
    result: Arc<Mutex<T>>,
    /// When the latest probe ended. It is locked while one runs.
    ended: Arc<tokio::sync::Mutex<Option<Duration>>>,
}

impl<T: Copy + Send + 'static> Probe<T> {
    fn latest(&self) -> T {
        *self.result.lock()
    }

    /// Runs `probe` unless the result is fresh. cancel-safe: the probe continues in a task, which its timeout ends.
    async fn refresh<F>(&self, clock: Arc<dyn Clock>, probe: impl FnOnce(T) -> F)
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut ended = self.ended.clone().lock_owned().await;
        if ended.is_some_and(|at| clock.boot().saturating_sub(at) < TTL) {
            return;
        }
        let result = self.result.clone();
        let probing = probe(self.latest());
        let task = tokio::spawn(async move {
            let found = probing.await;
            *result.lock() = found;
            *ended = Some(clock.boot());
        });
        if let Err(error) = task.await {
            tracing::error!(%error, "a health probe was interrupted");
        }
    }
}

/// The results of the gateway's probes.
#[derive(Default)]
pub(crate) struct Health {
    lookup: Probe<Lookup>,
    service: Probe<Service>,
}

impl Check {
    /// Returns the check that a request asks for, if it is anonymous and path-style.
    pub fn of(request: &Parts, config: &crate::Config) -> Option<Self> {
        let name = request.uri.path().strip_prefix("/minio/health/")?;
        let query = Query::parse(request.uri.query().unwrap_or_default()).ok()?;
        let host = request.headers.get(header::HOST).map_or(&[][..], HeaderValue::as_bytes);
        let is_signed = request.headers.contains_key(header::AUTHORIZATION)
            || query.names().any(|name| name.to_ascii_lowercase().ends_with(b"signature"));
        let names_bucket = |domains: &[String]| route::bucket_of_host(host, domains).is_some();
        let is_read = matches!(request.method, Method::GET | Method::HEAD);
        match name {
            _ if !is_read || is_signed || names_bucket(&config.domains) || names_bucket(&config.website_domains) => {
                None
            }
            "live" => Some(Self::Live),
            "ready" => Some(Self::Ready),
            "cluster" | "cluster/read" if query.bytes("maintenance") == Some(b"true") => Some(Self::Maintenance),
            "cluster" => Some(Self::Write),
            "cluster/read" => Some(Self::Read),
            _ => None,
        }
    }

    /// Returns the response, or `None` if the request is for an object.
    pub async fn respond<B: Backend>(self, gateway: &Gateway<B>) -> Option<Response> {
        let Health { lookup, service } = &gateway.health;
        let clock = &gateway.shared.env.clock;
        let refreshing = lookup.refresh(clock.clone(), |latest| look_up(gateway.shared.client.clone(), latest));
        if self != Self::Live {
            refreshing.await;
        } else if tokio::time::timeout(LIVE_WAIT, refreshing).await.is_err() {
            tracing::debug!("the OM is slow; responding to a liveness probe with what is known of the bucket `minio`");
        }
        let Lookup { is_answered, has_bucket } = lookup.latest();
        if has_bucket {
            return None;
        }
        let is_ready = is_answered && !gateway.shutdown.requested.is_cancelled();
        if is_ready && matches!(self, Self::Read | Self::Write) {
            let client = gateway.shared.client.clone();
            service.refresh(clock.clone(), |_| async move { client.service(&context()).await }).await;
        }
        let status = |is_ok| if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let status = match self {
            Self::Live => StatusCode::OK,
            Self::Ready => status(is_ready),
            Self::Read => status(is_ready && service.latest().can_read),
            Self::Write => status(is_ready && service.latest().can_write),
            Self::Maintenance => StatusCode::PRECONDITION_FAILED,
        };
        Some(Response::new(status).header(header::CACHE_CONTROL, HeaderValue::from_static("no-store")))
    }
}

fn context() -> CallContext {
    CallContext::new("health", None, PROBE_TIMEOUT)
}

/// Looks up the bucket. The lookup is linearizable, so its answer also shows that the OMs have a quorum.
async fn look_up(client: impl Backend, latest: Lookup) -> Lookup {
    let address = Some(om::BucketAddress { volume: S3_VOLUME.to_owned(), bucket: "minio".to_owned() });
    match client.lookup_bucket(&context(), om::LookupBucket { address, known_settings: 0 }).await {
        Ok(_) => Lookup { is_answered: true, has_bucket: true },
        Err(Error { code: ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound, .. }) => {
            Lookup { is_answered: true, has_bucket: false }
        }
        Err(error) => {
            tracing::debug!(%error, "a health probe of the OM failed");
            Lookup { is_answered: false, ..latest }
        }
    }
}

/// Asks the managers what the cluster can do with data.
pub(crate) async fn service(client: &Client, ctx: &CallContext) -> Service {
    let probes = async {
        let scm = client.scm()?;
        tokio::try_join!(
            client.om_status(ctx, om::Status {}),
            client.om_group(ctx, GroupCommand::DESCRIBE),
            scm.group(ctx, GroupCommand::DESCRIBE),
            scm.get_overview(ctx, GetOverview {}),
        )
    };
    let (status, oms, scms, overview) = match probes.await {
        Ok(responses) => responses,
        Err(error) => {
            tracing::debug!(%error, "a health probe of the cluster failed");
            return Service::default();
        }
    };
    let containers = overview.containers.unwrap_or_default();
    let writes = overview.tolerance.and_then(|tolerance| tolerance.writes);
    // The SCM learns the default replication from the OM, and until then knows only of the allocations that failed.
    let refusal = writes.map_or(overview.allocation_error, |writes| writes.refusal);
    Service {
        can_read: overview.safe_mode.is_empty() && containers.missing + containers.unhealthy == 0,
        can_write: status.writable && !oms.is_out_of_space && !scms.is_out_of_space && refusal.is_empty(),
    }
}
