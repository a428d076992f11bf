//! An S3 gateway, and a client that signs requests for it and repeats none.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use ozone_client::proto::om::v1 as om;
use ozone_http_client::BodyLimit;
use ozone_s3::signature::{Signer, canonical_query, sha256_hex};
use tokio::time::{Instant, sleep};

use crate::cluster::{ADMIN, Cluster, Node};
use crate::workload::TIMEOUT;
use crate::workload::lifecycle::true_time_ms;
use crate::{log, report};

const RESPONSE_MAX: usize = 1 << 16;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Gateway {
    pub node: Node,
    secret: om::Secret,
}

impl Gateway {
    /// Starts a gateway, which joins the cluster, and waits until it serves.
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let request = om::GetSecret { user: ADMIN.into(), create: true, ..Default::default() };
        let secret = cluster.admin().get_secret(&cluster.context(TIMEOUT), request).await?;
        log::forbid(&secret.secret_key);
        let (gateway, deadline) = (Self { node: cluster.add_s3_gateway(), secret }, Instant::now() + TIMEOUT);
        while let Err(error) = gateway.send(Method::GET, ("/", &[]), &[], Bytes::new()).await {
            ensure!(
                Instant::now() < deadline,
                "the gateway does not serve: {error:#} ({:?})",
                gateway.node.last_error()
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(gateway)
    }

    /// Sends a request for a path and a query, and returns the body of a successful response. The request names only
    /// keys and uploads that must exist.
    pub async fn send(
        &self,
        method: Method,
        (path, query): (&str, &[(&str, &str)]),
        headers: &[(&'static str, &str)],
        body: Bytes,
    ) -> Result<String> {
        let (access_key, secret) = (&self.secret.access_key, &self.secret.secret_key);
        let signer = Signer { region: "us-east-1", access_key, secret, now_ms: true_time_ms() };
        let (host, query, hash) = (self.node.address(), canonical_query(query.iter().copied()), sha256_hex(&body));
        let mut request = Request::builder().method(&method).uri(format!("http://{host}{path}?{query}"));
        let (date, length) = (signer.date(), body.len().to_string());
        let own =
            [("host", &*host), ("x-amz-date", &date), ("x-amz-content-sha256", &hash), ("content-length", &length)];
        for (name, value) in own.iter().chain(headers) {
            request = request.header(*name, *value);
        }
        let mut request = request.body(body)?;
        let authorization = signer.authorization(&signer.key(), &method, path, &query, request.headers(), &hash);
        request.headers_mut().insert(header::AUTHORIZATION, authorization.parse()?);
        let response = ozone_http_client::Client::new(TIMEOUT, BodyLimit::Reject(RESPONSE_MAX)).send(request).await?;
        let (status, text) = (response.status(), String::from_utf8_lossy(response.body()).into_owned());
        if matches!(status, StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) {
            report::violation(
                "I10",
                format_args!("{method} {path} failed with an error that no fault explains: {text}"),
            );
        }
        // A long copy reports its error after the status 200.
        if !status.is_success() || text.contains("<Error>") {
            bail!("{status}: {text}");
        }
        Ok(text)
    }
}

/// Returns the text of the first element with this name.
pub fn element<'a>(document: &'a str, name: &str) -> Result<&'a str> {
    let text = document.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split('<').next());
    text.with_context(|| format!("no {name} in {document}"))
}
