//! The metadata of typed calls: the options of a request, and the details of an error.

use std::str::FromStr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use ozone_common::id::ClientId;
use ozone_common::{Error, ErrorCode, RetryClass};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::session::{UNNUMBERED, UserCredential, UserMethod};
use crate::status::grpc_code;

pub(super) const REQUEST_ID: &str = "ozone-request-id";
/// The timeout of a call without `grpc-timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
// LIMIT: the longest timeout of a call. A longer one is shortened.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
// LIMIT: the length of a request ID, in bytes.
const REQUEST_ID_MAX: usize = 128;
// LIMIT: the length of an error message, in bytes. Encoding can triple it, and clients accept 8 KiB of metadata.
const MESSAGE_MAX: usize = 2000;

/// The options of a call.
#[derive(Debug)]
pub(super) struct Options {
    pub timeout: Duration,
    pub credential: Option<UserCredential>,
    /// The user that the client names, or empty.
    pub user: String,
    pub client: Option<ClientId>,
    /// The call's sequence number, or [`UNNUMBERED`].
    pub sequence: u64,
}

impl Options {
    /// Parses the metadata of a request.
    pub fn parse(headers: &HeaderMap) -> Result<Self, Error> {
        let client: Option<ClientId> = parse(headers, "ozone-client-id", "a UUID of version 7")?;
        if client.is_some_and(|client| client.created_ms().is_none()) {
            return Err(invalid("ozone-client-id", "a UUID of version 7"));
        }
        let sequence: Option<u32> = parse(headers, "ozone-sequence", "a number below 2^32")?;
        if sequence.is_some() && client.is_none() {
            return Err(Error::invalid("the metadata `ozone-sequence` requires `ozone-client-id`"));
        }
        let timeout = match text(headers, "grpc-timeout")? {
            Some(text) => parse_timeout(text).ok_or_else(|| invalid("grpc-timeout", "up to 8 digits and a unit"))?,
            None => TIMEOUT_DEFAULT,
        };
        Ok(Self {
            timeout: timeout.min(TIMEOUT_MAX),
            credential: credential(headers)?,
            user: text(headers, "ozone-user")?.unwrap_or_default().to_owned(),
            client,
            sequence: sequence.map_or(UNNUMBERED, u64::from),
        })
    }
}

/// Returns the request ID that the client has chosen, if any.
pub(super) fn request_id(headers: &HeaderMap) -> Result<Option<&str>, Error> {
    match text(headers, REQUEST_ID)? {
        Some(id) if id.is_empty() || id.len() > REQUEST_ID_MAX || !id.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(invalid(REQUEST_ID, &format!("1 to {REQUEST_ID_MAX} visible ASCII characters")))
        }
        id => Ok(id),
    }
}

/// Returns the error for a malformed entry. It does not quote the value, which may be a secret.
fn invalid(name: &str, expected: &str) -> Error {
    Error::invalid(format!("invalid metadata `{name}`: expected {expected}"))
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Error> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(value), None) => std::str::from_utf8(value.as_bytes()).map(Some).map_err(|_| invalid(name, "text")),
        (Some(_), Some(_)) => Err(invalid(name, "one value")),
    }
}

fn parse<T: FromStr>(headers: &HeaderMap, name: &str, expected: &str) -> Result<Option<T>, Error> {
    text(headers, name)?.map(|text| text.parse().map_err(|_| invalid(name, expected))).transpose()
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1).filter(|length| *length <= 8)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(digits.parse().ok()?)
}

fn credential(headers: &HeaderMap) -> Result<Option<UserCredential>, Error> {
    let token = text(headers, "ozone-session-token")?;
    let value = text(headers, "authorization")?;
    if value.is_none() && token.is_none() {
        return Ok(None);
    }
    let encoded = value.and_then(|value| value.split_once(' ')).filter(|(kind, _)| kind.eq_ignore_ascii_case("basic"));
    let decoded = encoded.and_then(|(_, encoded)| String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok());
    let Some((access_key, secret)) = decoded.as_deref().and_then(|text| text.split_once(':')) else {
        let text = "invalid metadata `authorization`: expected `Basic` and the Base64 of `ACCESS_KEY:SECRET`";
        return Err(Error::new(ErrorCode::Unauthenticated, text));
    };
    // A session's token determines its access key.
    let (method, id) = token.map_or((UserMethod::AccessKey, access_key), |token| (UserMethod::Session, token));
    let id = Bytes::copy_from_slice(id.as_bytes());
    let secret = Bytes::copy_from_slice(secret.as_bytes());
    Ok(Some(UserCredential { method, id, secret }))
}

/// Converts an error to a status for a standard client. Unlike the status of a session, it has no details, because
/// such clients decode them as a `google.rpc.Status`.
pub(crate) fn to_status(error: Error) -> Status {
    let code = match error.code {
        // With this code, a client's retry policy tries another member.
        ErrorCode::NotLeader => Code::Unavailable,
        code => grpc_code(code),
    };
    let retry = match error.retry {
        RetryClass::Never => "never",
        RetryClass::Same => "same",
        RetryClass::OtherReplica => "other-replica",
        RetryClass::FollowLeader => "follow-leader",
        RetryClass::AfterRefresh => "after-refresh",
        RetryClass::Unknown => "unknown",
    };
    let mut message = error.message;
    message.truncate(message.floor_char_boundary(MESSAGE_MAX));
    if let Some(leader) = &error.leader {
        message = format!("{message}; the leader is {leader}");
    }
    let entries = [
        ("ozone-error-code", Some(error.code.name().to_owned())),
        ("ozone-retry", Some(retry.to_owned())),
        ("ozone-leader", error.leader),
        ("grpc-retry-pushback-ms", error.retry_after_ms.map(|ms| ms.to_string())),
    ];
    let mut headers = HeaderMap::new();
    for (name, value) in entries {
        if let Some(value) = value.and_then(|value| HeaderValue::try_from(value).ok()) {
            headers.insert(name, value);
        }
    }
    Status::with_metadata(code, message, MetadataMap::from_headers(headers))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: (&str, &str) = ("ozone-client-id", "01900000-0000-7000-8000-000000000001");

    fn headers(entries: &[(&'static str, &str)]) -> HeaderMap {
        let entry = |(name, value): &(&'static str, &str)| {
            (http::HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap())
        };
        entries.iter().map(entry).collect()
    }

    #[test]
    fn parses_options() {
        let options = |entries: &[(&'static str, &str)]| Options::parse(&headers(entries)).unwrap();
        assert_eq!((options(&[]).timeout, options(&[CLIENT]).sequence), (TIMEOUT_DEFAULT, UNNUMBERED));
        assert_eq!(options(&[CLIENT, ("ozone-sequence", "7")]).sequence, 7);
        assert_eq!(options(&[("grpc-timeout", "1500m")]).timeout, Duration::from_millis(1500));
        assert_eq!(options(&[("grpc-timeout", "99999999H")]).timeout, TIMEOUT_MAX);
        let basic = format!("basic {}", STANDARD.encode("ann:a:b"));
        let key = options(&[("authorization", &basic)]).credential.unwrap();
        assert_eq!((key.method, key.id, key.secret), (UserMethod::AccessKey, "ann".into(), "a:b".into()));
        let session = options(&[("authorization", &basic), ("ozone-session-token", "T")]).credential.unwrap();
        assert_eq!((session.method, session.id), (UserMethod::Session, "T".into()));
    }

    #[test]
    fn rejects_malformed_metadata_without_quoting_it() {
        let cases: [&[(&'static str, &str)]; 11] = [
            &[("grpc-timeout", "")],
            &[("grpc-timeout", "1é")],
            &[("grpc-timeout", "123456789S")],
            &[("ozone-client-id", "01900000-0000-4000-8000-000000000001")],
            &[("ozone-sequence", "1")],
            &[("ozone-sequence", "18446744073709551615"), CLIENT],
            &[("ozone-user", "a"), ("ozone-user", "b")],
            &[("authorization", "Bearer hidden")],
            &[("authorization", "Basic hidden")],
            &[("authorization", "Basic aGlkZGVu")],
            &[("ozone-session-token", "hidden")],
        ];
        for entries in cases {
            let message = Options::parse(&headers(entries)).unwrap_err().message;
            assert!(message.contains("metadata `") && !message.contains("hidden"), "{entries:?}: {message}");
        }
        for (length, is_valid) in [(0, false), (REQUEST_ID_MAX, true), (REQUEST_ID_MAX + 1, false)] {
            assert_eq!(request_id(&headers(&[(REQUEST_ID, &"x".repeat(length))])).is_ok(), is_valid);
        }
    }

    #[test]
    fn status_names_the_leader_and_has_a_limited_message() {
        let mut error = Error::new(ErrorCode::NotLeader, "€".repeat(MESSAGE_MAX));
        error.leader = Some("h2:9862".into());
        let status = to_status(error);
        assert_eq!((status.code(), status.details().len()), (Code::Unavailable, 0));
        assert!(status.message().len() < MESSAGE_MAX + 30 && status.message().ends_with("the leader is h2:9862"));
        assert_eq!(status.metadata().get("ozone-leader").unwrap(), "h2:9862");
    }
}
