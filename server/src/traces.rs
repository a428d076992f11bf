//! Exports the spans of this process to an OpenTelemetry collector, with OTLP over HTTP.
//!
//! The SDK queues finished spans and sends them from a thread of its own. It drops spans while the queue is full, so a
//! slow collector never delays a request.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri};
use opentelemetry::KeyValue;
use opentelemetry::global::BoxedTracer;
use opentelemetry::trace::TracerProvider;
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider};
use ozone_common::telemetry::{RateLimit, install_tracer};
use ozone_http_client::{BodyLimit, Client};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::Error;

/// LIMIT: the number of finished spans that wait for export.
const QUEUED_SPANS_MAX: usize = 4096;
/// LIMIT: the bytes read of a collector's response.
const RESPONSE_MAX: usize = 64 << 10;
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a process that stops waits for the export of its last spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static PROVIDER: OnceLock<SdkTracerProvider> = OnceLock::new();

/// The `[tracing]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TracingConfig {
    /// URL of a collector that accepts OTLP over HTTP, such as `http://collector:4318`. A URL without a path gets
    /// `/v1/traces`. If it is empty, tracing is off.
    pub endpoint: String,
    /// Share of requests that a gateway traces, from 0 to 1. For a request with a `traceparent` header, the header
    /// decides instead.
    pub sample_ratio: f64,
}

impl Default for TracingConfig {
    fn default() -> Self {
        Self { endpoint: String::new(), sample_ratio: 0.01 }
    }
}

impl TracingConfig {
    /// Validates the section, and returns the URL to which spans are sent, or `None` if tracing is off.
    pub(crate) fn url(&self) -> Result<Option<String>, Error> {
        let invalid = |text: &str| Err(Error::Settings(text.to_owned()));
        if !(0.0..=1.0).contains(&self.sample_ratio) {
            return invalid("tracing.sample_ratio must be between 0 and 1, such as 0.01 for 1 %");
        }
        if self.endpoint.is_empty() {
            return Ok(None);
        }
        let is_http = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https"));
        let Some(uri) = self.endpoint.parse().ok().filter(is_http) else {
            return invalid("tracing.endpoint must be an HTTP or HTTPS URL, such as http://collector:4318");
        };
        if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
            return invalid("tracing.endpoint must not contain credentials; set OTEL_EXPORTER_OTLP_HEADERS instead");
        }
        Ok(Some(match uri.path_and_query().is_none_or(|path| path == "/") {
            true => format!("{}/v1/traces", self.endpoint.trim_end_matches('/')),
            false => self.endpoint.clone(),
        }))
    }
}

/// Starts to export spans under the name `service`, unless tracing is off. Must be called once, inside the runtime.
///
/// # Errors
/// Returns [`Error::Settings`] if the section or an `OTEL_` environment variable is invalid.
pub fn export_traces(config: &TracingConfig, service: &str) -> Result<(), Error> {
    let Some(url) = config.url()? else { return Ok(()) };
    let client = Client::new(EXPORT_TIMEOUT, BodyLimit::Truncate(RESPONSE_MAX));
    let exporter = SpanExporter::builder()
        .with_http()
        .with_http_client(Collector { client, runtime: Handle::current() })
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(url)
        .with_timeout(EXPORT_TIMEOUT)
        .build()
        .map_err(|error| Error::Settings(format!("failed to set up tracing: {error}")))?;
    let batches =
        BatchConfigBuilder::default().with_max_queue_size(QUEUED_SPANS_MAX).with_scheduled_delay(EXPORT_INTERVAL);
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let resource = Resource::builder().with_service_name(service.to_owned()).with_attributes([
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        KeyValue::new("host.name", host),
        KeyValue::new("process.pid", i64::from(std::process::id())),
    ]);
    let provider = SdkTracerProvider::builder()
        .with_span_processor(BatchSpanProcessor::builder(exporter).with_batch_config(batches.build()).build())
        .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(config.sample_ratio))))
        .with_resource(resource.build())
        .build();
    install_tracer(BoxedTracer::new(Box::new(PROVIDER.get_or_init(|| provider).tracer("ozone"))));
    Ok(())
}

/// Exports the queued spans and stops tracing. Must be called outside the runtime, before that is shut down.
pub fn flush_traces() {
    if let Some(Err(error)) = PROVIDER.get().map(|provider| provider.shutdown_with_timeout(FLUSH_TIMEOUT)) {
        tracing::warn!(%error, "failed to export the last spans");
    }
}

/// Sends the exporter's requests. The SDK's thread has no runtime, so they run on that of the process.
#[derive(Debug)]
struct Collector {
    client: Client,
    runtime: Handle,
}

#[async_trait::async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        static WARNINGS: RateLimit = RateLimit::every_ms(60_000);
        let client = self.client.clone();
        let result = self.runtime.spawn(async move { client.send(request).await }).await?;
        let failure = match &result {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("status {}", response.status())),
            Err(error) => Some(error.to_string()),
        };
        let label = if failure.is_some() { "error" } else { "success" };
        metrics::counter!("ozone_trace_exports_total", "result" => label).increment(1);
        if let Some(error) = failure
            && let Some(suppressed) = WARNINGS.pass()
        {
            tracing::warn!(error, suppressed, "failed to export spans; `tracing.endpoint` must accept OTLP over HTTP");
        }
        Ok(result?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_the_endpoint_and_rejects_invalid_settings() {
        for (endpoint, sample_ratio, expected) in [
            ("", 0.0, Ok(None)),
            ("http://collector:4318", 1.0, Ok(Some("http://collector:4318/v1/traces"))),
            ("https://[::1]:4318/", 0.5, Ok(Some("https://[::1]:4318/v1/traces"))),
            ("https://collector/otlp/v1/traces", 0.5, Ok(Some("https://collector/otlp/v1/traces"))),
            ("collector:4318", 0.5, Err("HTTP or HTTPS URL")),
            ("grpc://collector:4317", 0.5, Err("HTTP or HTTPS URL")),
            ("https://user:password@collector", 0.5, Err("must not contain credentials")),
            ("", 10.0, Err("between 0 and 1")),
            ("", f64::NAN, Err("between 0 and 1")),
        ] {
            match (TracingConfig { endpoint: endpoint.into(), sample_ratio }.url(), expected) {
                (Ok(url), Ok(expected)) => assert_eq!(url.as_deref(), expected),
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{endpoint}: {error}"),
                (actual, _) => panic!("{endpoint} and {sample_ratio} gave {actual:?}"),
            }
        }
    }
}
