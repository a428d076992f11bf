//! Server access logs, which record the requests to one bucket as objects in another bucket (S3 User Guide, "Logging
//! requests with server access logging").
//!
//! The gateway buffers log lines and writes them as objects every few minutes, on behalf of the bucket's owner. As in
//! S3, delivery is best effort: a gateway that is killed loses its buffered lines, and if the log cannot be written for
//! a long time, new lines are dropped and counted.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::Uri;
use http::header::{self, HeaderMap, HeaderValue};
use metrics::{Counter, counter};
use ozone_client::proto::om::v1 as om;
use ozone_common::time::Utc;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::auth::Means;
use crate::route::percent_decode;

/// LIMIT: maximum size of the buffered lines of all buckets, in bytes.
const WAITING_MAX: usize = 16 << 20;
/// Size in bytes at which a bucket's buffered lines are flushed early.
const OBJECT_MAX: usize = 1 << 20;
const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// Query parameters that would let a reader of the log replay a request or decrypt an object.
const SECRETS: [&str; 5] = [
    "signature",
    "x-amz-signature",
    "x-amz-security-token",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key",
];

/// Returns the request's URI with the values of secret parameters redacted.
pub(crate) fn told_target(uri: &Uri) -> String {
    let text = uri.to_string();
    let Some((target, query)) = text.split_once('?') else { return text };
    let told = |pair: &str| {
        let name = pair.split('=').next().unwrap_or_default();
        let plain = percent_decode(name.as_bytes(), true).unwrap_or_default();
        match SECRETS.iter().any(|secret| plain.eq_ignore_ascii_case(secret.as_bytes())) {
            true => format!("{name}=REDACTED"),
            false => pair.to_owned(),
        }
    };
    format!("{target}?{}", query.split('&').map(told).collect::<Vec<_>>().join("&"))
}

/// The buffered log lines of one bucket.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The volume that contains both the source and the destination bucket.
    pub volume: Arc<str>,
    /// The source bucket, whose requests are logged.
    pub bucket: String,
    /// The owner of the source bucket.
    pub owner: String,
    /// The destination bucket and key format.
    pub to: om::Logging,
    /// The time of the first line, in milliseconds since the Unix epoch.
    pub begun_ms: u64,
    /// The log lines, each ending in a newline.
    pub text: String,
}

/// A buffer of log lines that have not been written yet.
pub(crate) struct AccessLog {
    /// The batches, keyed by `volume/bucket`.
    batches: Mutex<HashMap<String, Batch>>,
    /// Notified when a batch is large enough to be flushed.
    pub full: Notify,
    dropped: Counter,
}

/// The fields of one log line, which describe a request and its response.
pub(crate) struct Line<'a> {
    pub volume: &'a str,
    pub bucket: &'a str,
    pub owner: &'a str,
    pub time_ms: u64,
    /// The client's IP address.
    pub client: IpAddr,
    /// The caller's user name, or empty if the caller is not authenticated.
    pub user: &'a str,
    /// How the request was signed.
    pub means: Means,
    pub id: &'a str,
    /// The S3 name of the operation.
    pub operation: &'a str,
    /// The object key as it appears in the path, or empty for a bucket operation.
    pub key: &'a str,
    /// The HTTP request line: method, URI and version.
    pub request: &'a str,
    pub status: u16,
    /// The S3 error code, or empty on success.
    pub error: &'a str,
    /// The length of the response body in bytes, if known.
    pub sent: Option<u64>,
    pub millis: u64,
    pub headers: &'a Told,
}

/// The request headers that appear in a log line: `Referer`, `User-Agent` and `Host`.
#[derive(Default)]
pub(crate) struct Told([Option<HeaderValue>; 3]);

impl Told {
    /// Copies the logged headers from a request.
    pub fn read(headers: &HeaderMap) -> Self {
        Self([header::REFERER, header::USER_AGENT, header::HOST].map(|name| headers.get(name).cloned()))
    }

    fn get(&self, at: usize) -> String {
        let text = self.0.get(at).and_then(Option::as_ref).map(|value| String::from_utf8_lossy(value.as_bytes()));
        text.map_or_else(String::new, |text| text.replace(['"', '\n', '\r'], "_"))
    }
}

/// Returns the log's "signature version" and "authentication type" fields.
const fn authentication(means: Means) -> (&'static str, &'static str) {
    match means {
        Means::Nothing => ("-", "-"),
        Means::Header => ("SigV4", "AuthHeader"),
        Means::Url => ("SigV4", "QueryString"),
        Means::Url2 => ("SigV2", "QueryString"),
        // S3 defines no authentication type for POST forms.
        Means::Form => ("SigV4", "-"),
        Means::Form2 => ("SigV2", "-"),
    }
}

fn path(volume: &str, bucket: &str) -> String {
    [volume, "/", bucket].concat()
}

fn or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}

impl Line<'_> {
    fn write(&self, out: &mut String) {
        let Utc { year, month, day, hour, minute, second, .. } = Utc::from_ms(self.time_ms);
        let month = MONTHS[usize::from(month - 1)];
        let sent = self.sent.map_or_else(|| "-".to_owned(), |sent| sent.to_string());
        let (signature, place) = authentication(self.means);
        let (referer, agent, host) = (self.headers.get(0), self.headers.get(1), self.headers.get(2));
        writeln!(
            out,
            "{} {} [{day:02}/{month}/{year}:{hour:02}:{minute:02}:{second:02} +0000] {} {} {} {} {} \"{}\" {} {} {sent} - {} {} \"{}\" \"{}\" - - {signature} - {place} {} - - -",
            or_dash(self.owner),
            self.bucket,
            self.client.to_canonical(),
            or_dash(self.user),
            self.id,
            self.operation,
            or_dash(self.key),
            self.request,
            self.status,
            or_dash(self.error),
            self.millis,
            self.millis,
            or_dash(&referer),
            or_dash(&agent),
            or_dash(&host),
        )
        .expect("writing to a String does not fail");
    }
}

impl AccessLog {
    /// Creates an empty buffer.
    pub fn new() -> Self {
        let dropped = counter!("ozone_s3g_access_log_lines_dropped_total");
        Self { batches: Mutex::default(), full: Notify::new(), dropped }
    }

    /// Appends a line to its bucket's batch, or drops the line if the buffer is full.
    pub fn record(&self, line: &Line<'_>, to: &om::Logging) {
        let mut batches = self.batches.lock();
        let waiting: usize = batches.values().map(|batch| batch.text.len()).sum();
        if waiting > WAITING_MAX {
            return self.dropped.increment(1);
        }
        let batch = batches.entry(path(line.volume, line.bucket)).or_insert_with(|| Batch {
            volume: line.volume.into(),
            bucket: line.bucket.to_owned(),
            owner: line.owner.to_owned(),
            to: to.clone(),
            begun_ms: line.time_ms,
            text: String::new(),
        });
        line.write(&mut batch.text);
        if batch.text.len() >= OBJECT_MAX {
            self.full.notify_one();
        }
    }

    /// Removes and returns all batches, so that the caller can write them.
    pub fn take(&self) -> Vec<Batch> {
        self.batches.lock().drain().map(|(_, batch)| batch).collect()
    }

    /// Requeues a batch that could not be written, ahead of any lines that were recorded in the meantime.
    pub fn put_back(&self, batch: Batch) {
        let mut batches = self.batches.lock();
        let key = path(&batch.volume, &batch.bucket);
        let batch = match batches.remove(&key) {
            Some(later) => Batch { text: [&*batch.text, &*later.text].concat(), begun_ms: batch.begun_ms, ..later },
            None => batch,
        };
        batches.insert(key, batch);
    }
}

impl Batch {
    /// Returns the key of the batch's log object. `random` distinguishes objects that are written in the same second.
    pub fn key(&self, now_ms: u64, region: &str, random: u64) -> Bytes {
        let om::Logging { prefix, partition, .. } = &self.to;
        let name = |ms: u64| {
            let Utc { year, month, day, hour, minute, second, .. } = Utc::from_ms(ms);
            let days = format!("{}/{region}/{}/{year:04}/{month:02}/{day:02}/", self.owner, self.bucket);
            (days, format!("{year:04}-{month:02}-{day:02}-{hour:02}-{minute:02}-{second:02}-{random:016X}"))
        };
        match partition {
            0 => format!("{prefix}{}", name(now_ms).1),
            // Partition by event time (1) or by delivery time (2).
            1 => [&**prefix, &name(self.begun_ms).0, &name(self.begun_ms).1].concat(),
            _ => [&**prefix, &name(now_ms).0, &name(now_ms).1].concat(),
        }
        .into()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn line<'a>(headers: &'a Told, bucket: &'a str) -> Line<'a> {
        Line {
            volume: "s3v",
            bucket,
            owner: "alice",
            time_ms: 784_111_777_000,
            client: Ipv4Addr::new(192, 0, 2, 1).to_ipv6_mapped().into(),
            user: "",
            means: Means::Url,
            id: "ID",
            operation: "GetObject",
            key: "a%20b",
            request: "GET /bucket/a%20b HTTP/1.1",
            status: 404,
            error: "NoSuchKey",
            sent: Some(113),
            millis: 7,
            headers,
        }
    }

    #[test]
    fn nobody_can_repeat_a_request_by_its_line() {
        for (asked, told) in [
            ("/b/k", "/b/k"),
            (
                "/b/k?versionId=1&X-Amz-Signature=ab&X-Amz-Expires=9",
                "/b/k?versionId=1&X-Amz-Signature=REDACTED&X-Amz-Expires=9",
            ),
            (
                "/b/k?Signature=ab%3D&x-amz-security%2Dtoken=t",
                "/b/k?Signature=REDACTED&x-amz-security%2Dtoken=REDACTED",
            ),
        ] {
            assert_eq!(told_target(&asked.parse().unwrap()), told);
        }
    }

    #[test]
    fn lines_are_those_of_s3_and_cannot_be_forged() {
        let mut headers = HeaderMap::new();
        headers.insert("user-agent", HeaderValue::from_static("a \"b\""));
        let headers = Told::read(&headers);
        let log = AccessLog::new();
        let to = om::Logging { prefix: "logs/".into(), ..om::Logging::default() };
        log.record(&line(&headers, "bucket"), &to);
        let batch = log.take().pop().unwrap();
        assert_eq!(
            batch.text,
            "alice bucket [06/Nov/1994:08:49:37 +0000] 192.0.2.1 - ID GetObject a%20b \"GET /bucket/a%20b HTTP/1.1\" 404 NoSuchKey 113 - 7 7 \
             \"-\" \"a _b_\" - - SigV4 - QueryString - - - -\n"
        );
        assert_eq!(batch.key(0, "r", 1), "logs/1970-01-01-00-00-00-0000000000000001");
        let partitioned = Batch { to: om::Logging { partition: 1, ..to }, ..batch };
        let key = partitioned.key(0, "r", 1);
        assert_eq!(key, "logs/alice/r/bucket/1994/11/06/1994-11-06-08-49-37-0000000000000001");
    }

    #[test]
    fn what_waits_is_bounded_and_keeps_its_order() {
        let (headers, log, to) = (Told::default(), AccessLog::new(), om::Logging::default());
        log.record(&line(&headers, "a"), &to);
        let first = log.take().pop().unwrap();
        let length = first.text.len();
        log.record(&Line { id: "LATER", ..line(&headers, "a") }, &to);
        log.put_back(first);
        let both = log.take().pop().unwrap();
        assert!(both.text.find(" ID ").unwrap() < both.text.find(" LATER ").unwrap());
        for _ in 0..2 * WAITING_MAX / length {
            log.record(&line(&headers, "a"), &to);
        }
        let waiting: usize = log.take().iter().map(|batch| batch.text.len()).sum();
        assert!(waiting <= WAITING_MAX + length);
    }
}
