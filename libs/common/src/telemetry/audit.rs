//! The audit log, which has one line per change and per denied request, and optionally per read.
//!
//! ```text
//! TIME role=om user=alice op=CREATE_BUCKET resource=/s3v/photos result=SUCCESS request_id=4f1c real_user=hive
//!      protocol=hdfs decision=allow client=192.0.2.1
//! ```
//! Values that contain special characters are quoted and escaped, so that a crafted name cannot forge a line.

use std::fmt::{self, Write as _};
use std::net::IpAddr;

use ozone_telemetry::{audit_file, json};

use crate::env::{Clock, SystemClock};
use crate::time::Utc;
use crate::{Error, ErrorCode};

/// The outcome of an audited operation.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<'a> {
    /// The operation succeeded.
    Success,
    /// It succeeded, and the access rule of this name allowed it.
    AllowedBy(&'static str),
    /// The operation was denied or failed.
    Failure(&'a Error),
}

impl<'a, T> From<&'a Result<T, Error>> for Outcome<'a> {
    fn from(result: &'a Result<T, Error>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(error) => Self::Failure(error),
        }
    }
}

/// One entry of the audit log.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    /// The role that handled the request: `om`, `scm`, `s3g` or `datanode`.
    pub role: &'static str,
    /// The user who made the request, or an empty string if the caller is not authenticated.
    pub who: &'a str,
    /// The requested operation, such as `CREATE_BUCKET`.
    pub op: &'static str,
    /// The target of the operation, such as `/s3v/photos/cat.jpg`.
    pub resource: &'a dyn fmt::Display,
    /// Whether the operation succeeded.
    pub outcome: Outcome<'a>,
    /// The ID that identifies the request in the logs of every role.
    pub request_id: &'a str,
}

/// The protocol over which a request reached the cluster.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Protocol {
    /// The protocol is not known.
    #[default]
    Unknown,
    /// The native RPC protocol of the OM and the SCM, including heartbeats and Raft.
    Native,
    /// The block transport of the datanodes.
    Block,
    /// S3 and STS.
    S3,
    /// The RPC and data transfer protocols of HDFS.
    Hdfs,
    /// WebHDFS.
    WebHdfs,
    /// The web console and the admin API.
    Console,
}

impl Protocol {
    /// Returns the protocol's name in the audit log, which is empty if the protocol is unknown.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unknown => "",
            Self::Native => "native",
            Self::Block => "block",
            Self::S3 => "s3",
            Self::Hdfs => "hdfs",
            Self::WebHdfs => "webhdfs",
            Self::Console => "console",
        }
    }

    /// Parses a name that [`Self::name`] returns. Any other name is [`Self::Unknown`].
    pub fn from_name(name: &str) -> Self {
        let known = [Self::Native, Self::Block, Self::S3, Self::Hdfs, Self::WebHdfs, Self::Console];
        known.into_iter().find(|protocol| protocol.name() == name).unwrap_or_default()
    }
}

/// The source of an audited request.
#[derive(Clone, Copy, Default, Debug)]
pub struct Source<'a> {
    /// The authenticated user who acts as [`Record::who`], such as a proxy user. Empty if the user acts in person.
    pub real_user: &'a str,
    /// The client's address.
    pub client: Option<IpAddr>,
    /// The protocol that the client used.
    pub protocol: Protocol,
}

/// Writes a record like [`audit_from`], for a request whose source is unknown.
pub fn audit(record: &Record<'_>) {
    audit_from(record, Source::default());
}

/// Writes a record like [`audit_from`], for a request of which only the client's address is known.
pub fn audit_with_client(record: &Record<'_>, client: Option<IpAddr>) {
    audit_from(record, Source { client, ..Source::default() });
}

/// Writes a JSON object in another product's format as one line, to the same places as [`audit_from`].
pub fn audit_json(record: String) {
    tracing::info!(target: "audit", %record);
    audit_file::append(|| record + "\n");
}

/// Writes a record to the audit file, if one is configured, and to the `audit` tracing target, if that is enabled.
///
/// The record's decision is `deny` if the outcome is `PermissionDenied`, `Unauthenticated` or `InvalidToken`, and
/// `allow` otherwise.
pub fn audit_from(record: &Record<'_>, source: Source<'_>) {
    let source = Source { client: source.client.map(|address| address.to_canonical()), ..source };
    if tracing::enabled!(target: "audit", tracing::Level::INFO) {
        let (result, reason) = record.result();
        let escaped = Escaped(record.resource);
        let resource: &dyn fmt::Display = if json::is_enabled() { record.resource } else { &escaped };
        tracing::info!(
            target: "audit",
            role = record.role, user = record.who, op = record.op, resource = %resource,
            result, reason, request_id = record.request_id, real_user = source.real_user,
            protocol = source.protocol.name(), decision = record.decision(),
            client = source.client.map(tracing::field::display)
        );
    }
    audit_file::append(|| {
        if json::is_enabled() {
            return record.to_json(source);
        }
        let mut line = String::with_capacity(256);
        record.write(&mut line, SystemClock.now_ms(), source);
        line
    });
}

impl Outcome<'_> {
    /// Returns whether the request was refused because of its caller's credentials or permissions.
    pub fn is_denial(&self) -> bool {
        use ErrorCode::{InvalidToken, PermissionDenied, Unauthenticated};
        matches!(self, Self::Failure(error) if matches!(error.code, PermissionDenied | Unauthenticated | InvalidToken))
    }
}

impl Record<'_> {
    fn result(&self) -> (&'static str, &str) {
        match self.outcome {
            Outcome::Success => ("SUCCESS", ""),
            Outcome::AllowedBy(rule) => ("SUCCESS", rule),
            Outcome::Failure(error) => (error.code.name(), &error.message),
        }
    }

    fn decision(&self) -> &'static str {
        if self.outcome.is_denial() { "deny" } else { "allow" }
    }

    /// Returns the same line as the log has for this record in JSON.
    fn to_json(self, source: Source<'_>) -> String {
        let (result, reason) = self.result();
        let resource = self.resource.to_string();
        let client = source.client.map(|client| client.to_string()).unwrap_or_default();
        let fields = [
            ("role", self.role),
            ("user", self.who),
            ("op", self.op),
            ("resource", resource.as_str()),
            ("result", result),
            ("reason", reason),
            ("request_id", self.request_id),
            ("real_user", source.real_user),
            ("protocol", source.protocol.name()),
            ("decision", self.decision()),
            ("client", client.as_str()),
        ];
        let known = fields.len() - usize::from(client.is_empty());
        json::line(tracing::Level::INFO, "audit", "", &fields[..known])
    }

    fn write(&self, line: &mut String, now_ms: u64, source: Source<'_>) {
        write!(line, "{}", Utc::from_ms(now_ms)).expect("writing to a String does not fail");
        let (result, reason) = self.result();
        for (name, value) in [("role", self.role), ("user", self.who), ("op", self.op)] {
            write_field(line, name, &value);
        }
        write_field(line, "resource", self.resource);
        write_field(line, "result", &result);
        if !reason.is_empty() {
            write_field(line, "reason", &reason);
        }
        write_field(line, "request_id", &self.request_id);
        write_field(line, "real_user", &source.real_user);
        write_field(line, "protocol", &source.protocol.name());
        write_field(line, "decision", &self.decision());
        match source.client {
            Some(client) => write_field(line, "client", &client),
            None => write_field(line, "client", &""),
        }
        line.push('\n');
    }
}

/// Displays a value with control characters escaped.
struct Escaped<'a>(&'a dyn fmt::Display);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        write!(text, "{}", self.0)?;
        write!(f, "{}", text.escape_debug())
    }
}

fn write_field(line: &mut String, name: &str, value: &dyn fmt::Display) {
    line.push(' ');
    line.push_str(name);
    line.push('=');
    let start = line.len();
    write!(line, "{value}").expect("writing to a String does not fail");
    let value = &line[start..];
    if value.is_empty() {
        line.push('-');
    } else if value == "-" || !value.bytes().all(|b| b.is_ascii_graphic() && !matches!(b, b'"' | b'\\' | b'=')) {
        let quoted = format!("\"{}\"", value.escape_debug());
        line.truncate(start);
        line.push_str(&quoted);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ozone_telemetry::{RotatingFile, flush_audit};

    use super::*;

    fn assert_line(record: &Record<'_>, expected: &str, decision: &str) {
        let proxy = Source { real_user: "hive x", client: Some([192, 0, 2, 1].into()), protocol: Protocol::WebHdfs };
        for (source, tail) in [
            (Source::default(), format!("real_user=- protocol=- decision={decision} client=-")),
            (proxy, format!("real_user=\"hive x\" protocol=webhdfs decision={decision} client=192.0.2.1")),
        ] {
            let mut line = String::new();
            record.write(&mut line, 1_769_860_800_007, source);
            assert_eq!(line, format!("2026-01-31T12:00:00.007Z {expected} {tail}\n"));
        }
    }

    #[test]
    fn crafted_names_cannot_forge_lines() {
        let record = Record {
            role: "om",
            who: "alice",
            op: "CREATE_KEY",
            resource: &"/s3v/photos/cat.jpg",
            outcome: Outcome::Success,
            request_id: "4f1c",
        };
        assert_line(
            &record,
            "role=om user=alice op=CREATE_KEY resource=/s3v/photos/cat.jpg result=SUCCESS request_id=4f1c",
            "allow",
        );
        let error = Error::new(crate::ErrorCode::Unauthenticated, "wrong signature");
        let denied = Record {
            who: "",
            resource: &"/a b\n2026 role=om \"x\" result=SUCCESS\u{202e}",
            outcome: Outcome::Failure(&error),
            request_id: "-",
            ..record
        };
        assert_line(
            &denied,
            "role=om user=- op=CREATE_KEY resource=\"/a b\\n2026 role=om \\\"x\\\" result=SUCCESS\\u{202e}\" \
             result=UNAUTHENTICATED reason=\"wrong signature\" request_id=\"-\"",
            "deny",
        );
    }

    #[test]
    fn writes_lines_promptly_and_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        audit_file::start(RotatingFile::open(&path, 4).unwrap());
        let write = |n: u32| {
            let (resource, outcome) = (format!("/{n}"), Outcome::Success);
            audit(&Record { role: "om", who: "u", op: "TEST", resource: &resource, outcome, request_id: "r" });
        };
        (0..100).for_each(write);
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        while std::fs::read_to_string(&path).unwrap().lines().count() < 100 {
            assert!(std::time::Instant::now() < deadline, "timed out waiting for the audit thread to write");
            std::thread::sleep(Duration::from_millis(5));
        }
        write(100);
        flush_audit();
        let text = std::fs::read_to_string(&path).unwrap();
        let numbers: Vec<&str> =
            text.lines().map(|l| l.split("resource=/").nth(1).unwrap().split(' ').next().unwrap()).collect();
        assert_eq!(numbers, (0..=100).map(|n| n.to_string()).collect::<Vec<_>>());
    }
}
