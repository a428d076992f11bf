//! The audit log, which has one line per change and per denied request, and optionally per read. A batch has one line
//! per item.
//!
//! ```text
//! TIME role=om user=alice op=CREATE_BUCKET resource=/s3v/photos result=SUCCESS request_id=4f1c version=-
//!      access_key=- real_user=hive protocol=hdfs decision=allow client=192.0.2.1
//! ```
//! Values that contain special characters are quoted and escaped, so that a crafted name cannot forge a line.

use std::fmt::{self, Write as _};
use std::net::IpAddr;

use ozone_telemetry::{audit_file, json};

use crate::env::{Clock, SystemClock};
use crate::time::Utc;
use crate::{Error, ErrorCode};

/// LIMIT: bytes of an error's message in a record, and of a change. Each record of a refused batch repeats the message.
const REASON_MAX: usize = 4096;
/// The number of bytes from which a batch passes its lines to the file's writer.
const CHUNK_SIZE: usize = 64 << 10;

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
    /// The ID of the access key that the client presented, or an empty string. It is verified only if there is a user.
    pub access_key: &'a str,
    /// The ID of the permanent key with which a temporary `access_key` was obtained, or an empty string.
    pub origin_key: &'a str,
    /// The client's address.
    pub client: Option<IpAddr>,
    /// The protocol that the client used.
    pub protocol: Protocol,
}

/// The further paths of a request, each as `/VOLUME/BUCKET[/KEY]`. A record has only those that are not empty.
#[derive(Clone, Copy, Default, Debug)]
pub struct Paths<'a> {
    /// The source of a copy.
    pub from: &'a str,
    /// The new path of a resource that is renamed or moved to the trash.
    pub to: &'a str,
    /// The bucket that holds the data, if the resource is named through a link.
    pub bucket: &'a str,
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
    audit_file::append(&(record + "\n"));
}

/// Writes a record to the audit file, if one is configured, and to the `audit` tracing target, if that is enabled.
///
/// The record's decision is `deny` if the outcome is `PermissionDenied`, `Unauthenticated` or `InvalidToken`, and
/// `allow` otherwise.
pub fn audit_from(record: &Record<'_>, source: Source<'_>) {
    let Record { role, who, op, resource, outcome, request_id } = *record;
    AuditBatch::new(Audited { role, who, op, request_id, source, paths: Paths::default() }).add(resource, "", outcome);
}

/// What all records of one request have in common. [`Record`] describes the fields.
#[derive(Clone, Copy)]
#[allow(missing_docs, reason = "the fields are those of `Record`")]
pub struct Audited<'a> {
    pub role: &'static str,
    pub who: &'a str,
    pub op: &'static str,
    pub request_id: &'a str,
    pub source: Source<'a>,
    pub paths: Paths<'a>,
}

/// Writes the records of one request, to the same places as [`audit_from`]. The last ones are written when it is dropped.
pub struct AuditBatch<'a> {
    request: Audited<'a>,
    /// `None` without an audit file.
    for_file: Option<Lines>,
    /// The lines for the process log. An event for each record would cost several times as much.
    for_log: Option<Lines>,
    /// Whether each record is an event for the subscriber of an embedding program.
    has_events: bool,
}

impl<'a> AuditBatch<'a> {
    /// Starts the records of a request, which all have the present time.
    pub fn new(mut request: Audited<'a>) -> Self {
        request.source.client = request.source.client.map(|address| address.to_canonical());
        if request.source.origin_key == request.source.access_key {
            request.source.origin_key = "";
        }
        let lines = |text| {
            let format = if json::is_enabled() { Format::Json } else { text };
            Lines::new(&request, format, format.start_line())
        };
        let is_logged = tracing::enabled!(target: "audit", tracing::Level::INFO);
        let for_file = audit_file::exists().then(|| lines(Format::Text));
        let for_log = (is_logged && ozone_telemetry::owns_log()).then(|| lines(Format::Log));
        Self { request, has_events: is_logged && for_log.is_none(), for_file, for_log }
    }

    /// Adds the record of one item. `version` is the ID of an object's version, or empty.
    pub fn add(&mut self, resource: &dyn fmt::Display, version: &str, outcome: Outcome<'_>) {
        self.add_change(resource, version, "", outcome);
    }

    /// Like [`Self::add`], for an operation whose name does not tell what it does to the resource. `change` does.
    pub fn add_change(&mut self, resource: &dyn fmt::Display, version: &str, change: &str, outcome: Outcome<'_>) {
        let change = &change[..change.floor_char_boundary(REASON_MAX)];
        if self.has_events {
            let Audited { role, who, op, request_id, source, paths } = self.request;
            let (result, reason) = outcome.result();
            let optional = [source.origin_key, paths.from, paths.to, paths.bucket, change];
            let [origin_key, from, to, bucket, change] = optional.map(|it| (!it.is_empty()).then_some(it));
            tracing::info!(
                target: "audit",
                role, user = who, op, resource = %Escaped(resource), result, reason, request_id, version,
                access_key = source.access_key, real_user = source.real_user, protocol = source.protocol.name(),
                decision = outcome.decision(), client = source.client.map(tracing::field::display),
                origin_key, from, to, bucket, change
            );
        }
        for lines in self.for_file.iter_mut().chain(&mut self.for_log) {
            lines.add(resource, version, change, outcome);
        }
        self.write(CHUNK_SIZE);
    }

    /// Passes on the lines that have at least `length` bytes together.
    fn write(&mut self, length: usize) {
        if let Some(lines) = self.for_file.as_mut().filter(|lines| lines.text.len() >= length) {
            audit_file::append(&lines.text);
            lines.text.clear();
        }
        if let Some(lines) = self.for_log.as_mut().filter(|lines| lines.text.len() >= length) {
            ozone_telemetry::write_lines(lines.text.as_bytes());
            lines.text.clear();
        }
    }
}

impl Drop for AuditBatch<'_> {
    fn drop(&mut self) {
        self.write(1);
    }
}

impl Outcome<'_> {
    /// Returns whether the request was refused because of its caller's credentials or permissions.
    pub fn is_denial(&self) -> bool {
        use ErrorCode::{InvalidToken, PermissionDenied, Unauthenticated};
        matches!(self, Self::Failure(error) if matches!(error.code, PermissionDenied | Unauthenticated | InvalidToken))
    }

    fn result(&self) -> (&'static str, &str) {
        match self {
            Self::Success => ("SUCCESS", ""),
            Self::AllowedBy(rule) => ("SUCCESS", rule),
            Self::Failure(error) => {
                (error.code.name(), &error.message[..error.message.floor_char_boundary(REASON_MAX)])
            }
        }
    }

    fn decision(&self) -> &'static str {
        if self.is_denial() { "deny" } else { "allow" }
    }
}

/// The format of a record. In JSON, it has the same line in the audit file and in the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    /// The text of the audit file.
    Text,
    /// The text that an event has in the log.
    Log,
    Json,
}

impl Format {
    /// Returns the part of a line before its first field, with the current time.
    fn start_line(self) -> String {
        match self {
            Self::Text => Utc::from_ms(SystemClock.now_ms()).to_string(),
            Self::Log => ozone_telemetry::start_text_line(tracing::Level::INFO, "audit"),
            Self::Json => json::start_line(tracing::Level::INFO, "audit", ""),
        }
    }

    fn push(self, line: &mut String, name: &str, value: &str) {
        if self == Self::Json {
            line.extend([if line.ends_with('{') { "\"" } else { ",\"" }, name, "\":"]);
            return json::push_text(line, value);
        }
        line.push(' ');
        line.push_str(name);
        line.push('=');
        if self == Self::Log {
            let quote = if matches!(name, "resource" | "client") { "" } else { "\"" };
            if value.bytes().all(|b| matches!(b, b' '..=b'~') && !matches!(b, b'"' | b'\\' | b'\'')) {
                line.extend([quote, value, quote]);
            } else if quote.is_empty() {
                line.extend(value.escape_debug());
            } else {
                write!(line, "{value:?}").expect("writing to a String does not fail");
            }
        } else if value.is_empty() {
            line.push('-');
        } else if value != "-" && value.bytes().all(|b| b.is_ascii_graphic() && !matches!(b, b'"' | b'\\' | b'=')) {
            line.push_str(value);
        } else {
            write!(line, "\"{}\"", value.escape_debug()).expect("writing to a String does not fail");
        }
    }
}

/// The lines of one request. The fields that they share are formatted once.
struct Lines {
    format: Format,
    /// The start of a line up to `op`, the field `request_id`, those from `access_key` to `protocol`, and the rest.
    shared: [String; 4],
    resource: String,
    text: String,
}

impl Lines {
    fn new(request: &Audited<'_>, format: Format, start: String) -> Self {
        let Audited { role, who, op, request_id, source, paths } = *request;
        let Source { real_user, access_key, origin_key, client, protocol } = source;
        let extend = |mut text: String, fields: &[(&str, &str)]| {
            text.reserve(96);
            fields.iter().for_each(|(name, value)| format.push(&mut text, name, value));
            text
        };
        let mut end = match (client, format) {
            (None, Format::Json | Format::Log) => String::new(),
            _ => extend(String::new(), &[("client", &client.map(|client| client.to_string()).unwrap_or_default())]),
        };
        let Paths { from, to, bucket } = paths;
        for (name, value) in [("origin_key", origin_key), ("from", from), ("to", to), ("bucket", bucket)] {
            if !value.is_empty() {
                format.push(&mut end, name, value);
            }
        }
        let source = [("access_key", access_key), ("real_user", real_user), ("protocol", protocol.name())];
        let shared = [
            extend(start, &[("role", role), ("user", who), ("op", op)]),
            extend(String::new(), &[("request_id", request_id)]),
            extend(String::new(), &source),
            end,
        ];
        Self { format, shared, resource: String::with_capacity(128), text: String::with_capacity(512) }
    }

    fn add(&mut self, resource: &dyn fmt::Display, version: &str, change: &str, outcome: Outcome<'_>) {
        let Self { format, shared: [start, request_id, source, end], resource: name, text } = self;
        let (result, reason) = outcome.result();
        name.clear();
        write!(name, "{resource}").expect("writing to a String does not fail");
        text.push_str(start);
        format.push(text, "resource", name);
        format.push(text, "result", result);
        if !reason.is_empty() || *format != Format::Text {
            format.push(text, "reason", reason);
        }
        text.push_str(request_id);
        format.push(text, "version", version);
        text.push_str(source);
        format.push(text, "decision", outcome.decision());
        text.push_str(end);
        if !change.is_empty() {
            format.push(text, "change", change);
        }
        text.push_str(if *format == Format::Json { json::LINE_END } else { "\n" });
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ozone_telemetry::{RotatingFile, flush_audit};

    use super::*;

    const PROXY: Source<'_> = Source {
        real_user: "hive x",
        access_key: "AK1",
        origin_key: "",
        client: Some(IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1))),
        protocol: Protocol::WebHdfs,
    };

    fn assert_line(record: &Record<'_>, expected: &str, decision: &str) {
        let Record { role, who, op, resource, outcome, request_id } = *record;
        let proxy = "version=v1 access_key=AK1 real_user=\"hive x\" protocol=webhdfs";
        for (source, version, tail) in [
            (
                Source::default(),
                "",
                format!("version=- access_key=- real_user=- protocol=- decision={decision} client=-"),
            ),
            (PROXY, "v1", format!("{proxy} decision={decision} client=192.0.2.1")),
        ] {
            let request = Audited { role, who, op, request_id, source, paths: Paths::default() };
            let mut lines = Lines::new(&request, Format::Text, "TIME".into());
            lines.add(resource, version, "", outcome);
            assert_eq!(lines.text, format!("TIME {expected} {tail}\n"));
        }
    }

    #[test]
    fn each_item_has_its_own_json_line_with_a_limited_reason() {
        let paths = Paths { to: "/v/b/new", ..Paths::default() };
        let request = Audited { role: "om", who: "alice", op: "DELETE_KEYS", request_id: "4f1c", source: PROXY, paths };
        let mut lines = Lines::new(&request, Format::Json, Format::Json.start_line());
        let error = Error::new(ErrorCode::PermissionDenied, format!("x{}", "é".repeat(REASON_MAX)));
        lines.add(&"/v/b/{", "v1", "", Outcome::Success);
        lines.add(&"/v/b/\"\n", "", "", Outcome::Failure(&error));
        let reason = &error.message[..REASON_MAX - 1];
        let items = [("/v/b/{", "SUCCESS", "", "v1", "allow"), ("/v/b/\"\n", "PERMISSION_DENIED", reason, "", "deny")];
        assert_eq!(lines.text.lines().count(), items.len());
        for (line, (resource, result, reason, version, decision)) in lines.text.split_inclusive('\n').zip(items) {
            let fields = [
                ("role", "om"),
                ("user", "alice"),
                ("op", "DELETE_KEYS"),
                ("resource", resource),
                ("result", result),
                ("reason", reason),
                ("request_id", "4f1c"),
                ("version", version),
                ("access_key", "AK1"),
                ("real_user", "hive x"),
                ("protocol", "webhdfs"),
                ("decision", decision),
                ("client", "192.0.2.1"),
                ("to", "/v/b/new"),
            ];
            let expected = json::line(tracing::Level::INFO, "audit", "", &fields);
            assert_eq!(line.split_once("\"level\"").unwrap().1, expected.split_once("\"level\"").unwrap().1);
        }
    }

    #[test]
    fn a_line_for_the_log_has_the_form_of_an_event() {
        let (source, paths) = (PROXY, Paths::default());
        let request = Audited { role: "om", who: "o'\"\n", op: "DELETE_KEYS", request_id: "", source, paths };
        let mut lines = Lines::new(&request, Format::Log, Format::Log.start_line());
        lines.add(&"/v/b/a b\n", "v1", "", Outcome::Success);
        let expected = concat!(
            r#"  INFO audit: role="om" user="o'\"\n" op="DELETE_KEYS" resource=/v/b/a b\n result="SUCCESS" reason="" "#,
            r#"request_id="" version="v1" access_key="AK1" real_user="hive x" protocol="webhdfs" decision="allow" "#,
            "client=192.0.2.1\n"
        );
        assert_eq!(lines.text.split_once('Z').unwrap().1, expected);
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
