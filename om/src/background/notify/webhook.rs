//! Sends events to a webhook in `om.webhooks` with HTTP POST requests.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use http::header::{self, HeaderValue};
use http::uri::{Parts, Scheme};
use http::{Request, StatusCode, Uri};
use ozone_common::env::Env;
use ozone_common::{Error, ErrorCode};
use ozone_http_client::{BodyLimit, Client};
use percent_encoding::percent_decode_str;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::backlog::{Batch, Outcome, QueuedEvent};
use super::credentials::Credentials;
use super::message;
use super::settings::Webhook;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Time for which a round sends a bucket's events one at a time. A receiver that keeps up thus gets them in order.
const SEQUENTIAL_TIME: Duration = Duration::from_millis(250);
/// Time after which a round starts no more requests. This bounds the events that are sent again after a crash.
const ROUND_TIME_MAX: Duration = Duration::from_secs(2);
/// Interval at which the credential files are read again. They are also read again after a failure.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The URL of a webhook. Its user info, path and query may all contain secrets, so messages show only the host.
pub(super) struct Url {
    /// The URL without its user info.
    uri: Uri,
    /// The decoded `user:password`.
    pub user_info: Option<Vec<u8>>,
}

impl Url {
    /// Parses a URL.
    ///
    /// # Errors
    /// `InvalidArgument` if the URL does not have the form `http[s]://[user:password@]host[:port]/path`.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::split(text).ok_or_else(|| {
            Error::invalid("invalid webhook URL: expected http://host[:port]/path or https://host[:port]/path")
        })
    }

    fn split(text: &str) -> Option<Self> {
        let mut parts = Parts::from(text.parse::<Uri>().ok()?);
        let authority = parts.authority.take()?;
        let (user_info, server) = authority.as_str().rsplit_once('@').unwrap_or(("", authority.as_str()));
        parts.authority = Some(server.parse().ok()?);
        let uri = Uri::from_parts(parts).ok()?;
        let host = uri.host().filter(|host| !host.is_empty())?;
        let has_valid_port = uri.port().is_some() || server.trim_end_matches(':') == host;
        let user_info = (!user_info.is_empty()).then(|| {
            let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
            percent_decode_str(user).chain(*b":").chain(percent_decode_str(password)).collect()
        });
        (matches!(uri.scheme_str(), Some("http" | "https")) && has_valid_port).then_some(Self { uri, user_info })
    }

    pub fn is_https(&self) -> bool {
        self.uri.scheme() == Some(&Scheme::HTTPS)
    }
}

/// A webhook with its loaded credentials.
pub(super) struct Endpoint {
    uri: Uri,
    authorization: Option<HeaderValue>,
    client: Client,
    loaded: Instant,
}

impl Endpoint {
    /// Loads the webhook's credentials.
    ///
    /// # Errors
    /// `InvalidArgument` if they are unreadable or malformed.
    pub async fn load(webhook: &Webhook, env: &Env) -> Result<Self, Error> {
        let url = Url::parse(webhook.url.expose())?;
        let Credentials { tls, secret, .. } =
            Credentials::load(webhook.credential_sources(url.is_https()), env).await?;
        let basic = |user_info: &[u8]| format!("Basic {}", STANDARD.encode(user_info));
        let authorization = match (&webhook.user, secret.as_ref().map(|secret| secret.expose())) {
            (Some(user), Some(password)) => Some(basic(format!("{user}:{password}").as_bytes())),
            (None, Some(token)) if token.trim().contains(' ') => Some(token.trim().to_owned()),
            (None, Some(token)) => Some(format!("Bearer {}", token.trim())),
            (_, None) => url.user_info.as_deref().map(basic),
        };
        let authorization = authorization.map(|text| HeaderValue::from_bytes(text.as_bytes())).transpose();
        let mut authorization = authorization.map_err(|_| Error::invalid("the token contains a control character"))?;
        if let Some(value) = &mut authorization {
            value.set_sensitive(true);
        }
        // Only the status matters, so the client does not wait for the response body.
        let client = Client::new(webhook.timeout.duration(), BodyLimit::Truncate(0));
        let client = tls.into_iter().fold(client, Client::with_tls);
        Ok(Self { uri: url.uri, authorization, client, loaded: Instant::now() })
    }

    /// Posts a message. `keeps_order` is the argument of [`is_rejection`].
    async fn post(&self, message: Vec<u8>, keeps_order: bool) -> Outcome {
        let failed = |cause: String| {
            let server = self.uri.authority().map_or("", |authority| authority.as_str());
            Error::new(ErrorCode::Unavailable, format!("failed to post to the webhook at {server}: {cause}"))
        };
        match self.status_of_post(message).await {
            Ok(status) if status.is_success() => Outcome::Delivered,
            Ok(status) => {
                let error = failed(format!("the server responded with {status}"));
                if is_rejection(status, keeps_order) { Outcome::Rejected(error) } else { Outcome::Failed(error) }
            }
            Err(cause) => Outcome::Failed(failed(cause)),
        }
    }

    async fn status_of_post(&self, message: Vec<u8>) -> Result<StatusCode, String> {
        let mut request = Request::post(&self.uri).header(header::CONTENT_TYPE, JSON);
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.body(message.into()).map_err(|error| error.to_string())?;
        Ok(self.client.send(request).await.map_err(|error| error.to_string())?.status())
    }
}

/// Returns whether `status` can be due to the content of a request. A status that just as well means an outage counts
/// only if the webhook need not keep the order of different keys.
fn is_rejection(status: StatusCode, keeps_order: bool) -> bool {
    match status.as_u16() {
        401 | 405 | 407 | 408 | 421 | 425 | 426 | 429 => false,
        403 | 404 | 500 => !keeps_order,
        _ => status.is_client_error(),
    }
}

/// Sends events to one webhook.
pub(super) struct Sender {
    webhook: Webhook,
    endpoint: Option<Endpoint>,
    /// Whether the last round outlasted [`SEQUENTIAL_TIME`] and had no failure.
    is_behind: bool,
}

impl Sender {
    pub fn new(webhook: Webhook) -> Self {
        Self { webhook, endpoint: None, is_behind: false }
    }

    /// Sends the batches concurrently, and returns the outcome of each event in each batch.
    ///
    /// # Errors
    /// Fails if the credentials cannot be loaded.
    pub async fn send(&mut self, batches: &[Batch], env: &Env) -> Result<Vec<Vec<Outcome>>, Error> {
        let endpoint = match self.endpoint.take().filter(|endpoint| endpoint.loaded.elapsed() < RELOAD_INTERVAL) {
            Some(endpoint) => endpoint,
            None => Endpoint::load(&self.webhook, env).await?,
        };
        let started = Instant::now();
        let round = Round {
            webhook: &self.webhook,
            endpoint: &endpoint,
            permits: Semaphore::new(self.webhook.concurrency as usize),
            concurrent_from: if self.is_behind { started } else { started + SEQUENTIAL_TIME },
            deadline: started + ROUND_TIME_MAX,
        };
        let outcomes = join_all(batches.iter().map(|batch| round.send(batch))).await;
        let has_failed = outcomes.iter().flatten().any(|outcome| outcome.error().is_some());
        let is_down = outcomes.iter().flatten().any(|outcome| matches!(outcome, Outcome::Failed(_)));
        self.is_behind = !is_down && started.elapsed() > SEQUENTIAL_TIME;
        self.endpoint = (!has_failed).then_some(endpoint);
        Ok(outcomes)
    }
}

/// The state that the batches of one round share.
struct Round<'a> {
    webhook: &'a Webhook,
    endpoint: &'a Endpoint,
    permits: Semaphore,
    /// The time from which a bucket may have several requests in flight.
    concurrent_from: Instant,
    deadline: Instant,
}

impl Round<'_> {
    /// Sends a batch until a request fails or the round ends. An event is sent only after the receiver has accepted
    /// the earlier events of its key.
    async fn send(&self, batch: &Batch) -> Vec<Outcome> {
        let records_max = if batch.isolates_events() { 1 } else { self.webhook.records_per_request as usize };
        let requests: Vec<_> = batch.events.chunks(records_max).collect();
        let predecessors = predecessors(&requests);
        let mut outcomes = vec![Outcome::Postponed; requests.len()];
        let mut waiting = Vec::from_iter(0..requests.len());
        let mut in_flight = FuturesUnordered::new();
        loop {
            let is_concurrent = Instant::now() >= self.concurrent_from;
            let in_flight_max = if is_concurrent { self.webhook.concurrency as usize } else { 1 };
            let is_ready =
                |index: &usize| predecessors[*index].iter().all(|other| outcomes[*other] == Outcome::Delivered);
            while in_flight.len() < in_flight_max
                && let Some(position) = waiting.iter().position(is_ready)
            {
                let index = waiting.remove(position);
                let request = self.post(batch, requests[index]);
                in_flight.push(async move { (index, request.await) });
            }
            tokio::select! {
                finished = in_flight.next() => {
                    let Some((index, outcome)) = finished else { break };
                    if matches!(outcome, Outcome::Failed(_) | Outcome::Postponed) {
                        waiting.clear();
                    }
                    outcomes[index] = outcome;
                }
                () = tokio::time::sleep_until(self.concurrent_from), if !is_concurrent => {}
            }
        }
        requests.iter().zip(outcomes).flat_map(|(events, outcome)| vec![outcome; events.len()]).collect()
    }

    async fn post(&self, batch: &Batch, events: &[QueuedEvent]) -> Outcome {
        let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
        if Instant::now() >= self.deadline {
            return Outcome::Postponed;
        }
        self.endpoint.post(message::encode(&batch.queue, events), self.webhook.concurrency == 1).await
    }
}

/// Returns, for each request, the indexes of the last earlier requests that contain its keys.
fn predecessors(requests: &[&[QueuedEvent]]) -> Vec<Vec<usize>> {
    let mut last_by_key = BTreeMap::new();
    let mut all = Vec::new();
    for (index, events) in requests.iter().enumerate() {
        let earlier = events.iter().filter_map(|event| last_by_key.insert(&event.row.event.key, index));
        all.push(earlier.filter(|other| *other != index).collect());
    }
    all
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::background::notify::test_support::{Queues, Receiver};

    fn batches(keys: &[&str]) -> Vec<Batch> {
        let mut queues = Queues::new();
        keys.iter().for_each(|key| queues.add(1, key));
        queues.batches(1)
    }

    #[tokio::test]
    async fn authenticates_and_keeps_secrets_out_of_errors() {
        let (receiver, env) = (Receiver::bind().await, Env::system());
        let url = format!("{}/secret?secret", receiver.url());
        let plain = Webhook::from(url.as_str());
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all("\u{feff}secret\r\n".as_bytes()).unwrap();
        let (path, user) = (Some(file.path().to_owned()), Some("me".to_owned()));
        for (webhook, expected) in [
            (plain.clone(), None),
            (Webhook { token: Some("secret".into()), ..plain.clone() }, Some("Bearer secret")),
            (Webhook { token: Some("Splunk secret".into()), ..plain.clone() }, Some("Splunk secret")),
            (Webhook { token_file: path.clone(), ..plain.clone() }, Some("Bearer secret")),
            (Webhook { user, password_file: path.clone(), ..plain.clone() }, Some("Basic bWU6c2VjcmV0")),
            (url.replace("//", "//me:s%65cret@").as_str().into(), Some("Basic bWU6c2VjcmV0")),
        ] {
            let (mut sender, batches) = (Sender::new(webhook), batches(&["a", "b"]));
            let (outcomes, request) = tokio::join!(sender.send(&batches, &env), receiver.respond(401));
            assert!(request.head.starts_with("POST /secret?secret HTTP/1.1\r\n"), "{}", request.head);
            assert_eq!(request.head.lines().find_map(|line| line.strip_prefix("authorization: ")), expected);
            let error = outcomes.unwrap()[0][0].error().unwrap().to_string();
            assert!(error.contains("401") && !error.contains("secret"), "{error}");
        }
        file.as_file().set_permissions(std::fs::Permissions::from_mode(0o644)).unwrap();
        let exposed = Endpoint::load(&Webhook { token_file: path, ..plain }, &env).await;
        assert!(exposed.err().unwrap().message.contains("chmod 600"));
    }

    #[tokio::test]
    async fn a_slow_receiver_gets_concurrent_requests_but_never_two_for_one_key() {
        let (receiver, env) = (Receiver::bind().await, Env::system());
        let mut sender = Sender::new(Webhook { concurrency: 3, ..receiver.url().as_str().into() });
        let batches = batches(&["a", "a", "b", "c", "d"]);
        let receive = async {
            let held = [receiver.accept().await, receiver.accept().await, receiver.accept().await];
            let mut keys: Vec<_> = held.iter().map(|request| request.message["Key"].to_string()).collect();
            keys.sort();
            assert_eq!(keys, [r#""bucket1/a""#, r#""bucket1/b""#, r#""bucket1/c""#]);
            for mut request in held {
                request.respond(503).await;
            }
        };
        let outcomes = tokio::join!(sender.send(&batches, &env), receive).0.unwrap().concat();
        let failed: Vec<_> = outcomes.iter().map(|outcome| outcome.error().is_some()).collect();
        assert_eq!(failed, [true, false, true, true, false]);
        assert!(!outcomes.contains(&Outcome::Delivered));
    }

    #[tokio::test]
    async fn a_rejection_postpones_only_the_later_events_of_its_key() {
        let (receiver, env) = (Receiver::bind().await, Env::system());
        let mut sender = Sender::new(Webhook { concurrency: 1, ..receiver.url().as_str().into() });
        let batches = batches(&["a", "a", "b"]);
        let receive = async { [receiver.respond(422).await.message, receiver.respond(200).await.message] };
        let (outcomes, [_, second]) = tokio::join!(sender.send(&batches, &env), receive);
        assert_eq!(second["Key"], "bucket1/b");
        assert!(matches!(outcomes.unwrap()[0][..], [Outcome::Rejected(_), Outcome::Postponed, Outcome::Delivered]));
    }

    #[test]
    fn only_statuses_that_can_depend_on_the_event_are_rejections() {
        let rejections = |keeps_order| {
            let statuses = [301, 400, 401, 403, 404, 413, 422, 429, 500, 502, 503].into_iter();
            Vec::from_iter(statuses.filter(|code| is_rejection(StatusCode::from_u16(*code).unwrap(), keeps_order)))
        };
        assert_eq!((rejections(false), rejections(true)), (vec![400, 403, 404, 413, 422, 500], vec![400, 413, 422]));
    }

    #[tokio::test]
    async fn sends_several_records_in_a_request_if_configured() {
        let (receiver, env) = (Receiver::bind().await, Env::system());
        let mut sender =
            Sender::new(Webhook { records_per_request: 2, concurrency: 1, ..receiver.url().as_str().into() });
        let batches = batches(&["a", "a", "b"]);
        let receive = async { [receiver.respond(200).await.message, receiver.respond(204).await.message] };
        let (outcomes, [first, second]) = tokio::join!(sender.send(&batches, &env), receive);
        assert_eq!(outcomes.unwrap(), Outcome::Delivered.for_all(&batches));
        assert_eq!((first["Records"].as_array().unwrap().len(), first.get("Key")), (2, None));
        assert_eq!(second["Key"], "bucket1/b");
    }
}
