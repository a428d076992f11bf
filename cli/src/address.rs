//! Parses addresses in Apache Ozone's syntax: `/volume/bucket/key` and `o3://host:port/volume/bucket/key`.
//!
//! Everything after the bucket name is the key, byte for byte. Nothing is unescaped, and `//` or a trailing `/` is part
//! of the key.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use ozone_client::proto::om::v1::BucketAddress;
use ozone_common::name::{BucketName, KeyName, VolumeName};

use crate::exit::Usage;

/// The OM port for an address that has a host but no port.
const OM_PORT: u16 = 9862;

/// The address of the namespace root, a volume, a bucket or a key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Address {
    /// The OM's `host:port`, its host alone or a service ID, if the address contains one.
    pub om: Option<String>,
    pub volume: Option<VolumeName>,
    pub bucket: Option<BucketName>,
    pub key: Option<KeyName>,
}

impl Address {
    /// Parses an address.
    ///
    /// # Errors
    /// Fails if the scheme is not `o3`, or if the host, the port or a name is invalid.
    pub fn parse(text: &OsStr) -> Result<Self> {
        let bytes = text.as_bytes();
        let (om, path) = match split_scheme(bytes) {
            Some((b"o3", rest)) => {
                let end = rest.iter().position(|byte| *byte == b'/').unwrap_or(rest.len());
                (parse_authority(&rest[..end])?, &rest[end..])
            }
            Some((scheme, _)) => bail!(
                "`{}`: unsupported scheme {}://; expected /VOLUME/BUCKET/KEY or o3://HOST:PORT/VOLUME/BUCKET/KEY",
                text.to_string_lossy(),
                String::from_utf8_lossy(scheme)
            ),
            None => (None, bytes),
        };
        let path = path.strip_prefix(b"/").unwrap_or(path);
        let mut parts = path.splitn(3, |byte| *byte == b'/');
        let mut next_name = |kind: &str| match parts.next() {
            None | Some([]) => Ok(None),
            Some(part) => match std::str::from_utf8(part) {
                Ok(part) => Ok(Some(part.to_owned())),
                Err(_) => Err(anyhow!("`{}`: the {kind} name is not valid UTF-8", text.to_string_lossy())),
            },
        };
        let volume = next_name("volume")?;
        let bucket = next_name("bucket")?;
        let key = parts.next().filter(|key| !key.is_empty());
        if volume.is_none() && path.contains(&b'/') || bucket.is_none() && key.is_some() {
            bail!("`{}`: the volume or bucket name is empty", text.to_string_lossy());
        }
        Ok(Self {
            om,
            volume: volume.map(VolumeName::new).transpose()?,
            bucket: bucket.map(BucketName::new).transpose()?,
            key: key.map(|key| KeyName::new(Bytes::copy_from_slice(key))).transpose()?,
        })
    }

    /// Returns the volume name, or a usage error if this is not the address of a volume.
    pub fn require_volume(&self) -> Result<&VolumeName> {
        match (&self.volume, &self.bucket) {
            (Some(volume), None) => Ok(volume),
            _ => Err(self.wrong_kind_error("a volume", "/VOLUME")),
        }
    }

    /// Returns the bucket, or a usage error if this is not the address of a bucket.
    pub fn require_bucket(&self) -> Result<BucketAddress> {
        match (&self.volume, &self.bucket, &self.key) {
            (Some(volume), Some(bucket), None) => Ok(bucket_address(volume, bucket)),
            _ => Err(self.wrong_kind_error("a bucket", "/VOLUME/BUCKET")),
        }
    }

    /// Returns the bucket and a key prefix: `.snapshot/NAME/` if this is the address of a snapshot, or an empty prefix
    /// if this is the address of a bucket. Any other address is a usage error.
    pub fn bucket_or_snapshot(&self) -> Result<(BucketAddress, String)> {
        if let (Some(volume), Some(bucket), Some(key)) = (&self.volume, &self.bucket, &self.key) {
            let path = std::str::from_utf8(key.as_bytes()).unwrap_or_default();
            let name = path.strip_prefix(".snapshot/").map(|name| name.trim_end_matches('/'));
            if let Some(name) = name.filter(|name| !name.is_empty() && !name.contains('/')) {
                return Ok((bucket_address(volume, bucket), format!(".snapshot/{name}/")));
            }
        }
        Ok((self.require_bucket()?, String::new()))
    }

    fn wrong_kind_error(&self, expected: &str, example: &str) -> anyhow::Error {
        Usage(format!("`{self}`: expected the address of {expected}, as {example}")).into()
    }

    /// Returns the bucket and the key name, or a usage error if this is not the address of a key.
    pub fn require_key(&self) -> Result<(BucketAddress, &KeyName)> {
        match (&self.volume, &self.bucket, &self.key) {
            (Some(volume), Some(bucket), Some(key)) => Ok((bucket_address(volume, bucket), key)),
            _ => Err(self.wrong_kind_error("a key", "/VOLUME/BUCKET/KEY")),
        }
    }
}

fn bucket_address(volume: &VolumeName, bucket: &BucketName) -> BucketAddress {
    BucketAddress { volume: volume.to_string(), bucket: bucket.to_string() }
}

/// Splits `text` into the scheme and the part after `://`. Returns `None` if `text` does not start with a valid scheme
/// (RFC 3986).
fn split_scheme(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let separator = text.windows(3).position(|window| window == b"://")?;
    let scheme = &text[..separator];
    let rest = &text[separator + 3..];
    let starts_with_letter = scheme.first()?.is_ascii_alphabetic();
    let valid = scheme.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte));
    (starts_with_letter && valid).then_some((scheme, rest))
}

/// Parses the authority of an `o3://` address. Returns `None` if `bytes` is empty.
fn parse_authority(bytes: &[u8]) -> Result<Option<String>> {
    let text = std::str::from_utf8(bytes).map_err(|_| anyhow!("the host name is not valid UTF-8"))?;
    if text.is_empty() {
        return Ok(None);
    }
    match is_authority(text) {
        true => Ok(Some(text.to_owned())),
        false => bail!("invalid OM address `{text}`: expected HOST:PORT, such as localhost:{OM_PORT}"),
    }
}

/// Splits `host`, `host:port`, `[v6]` or `[v6]:port` into the host and the port.
pub fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (authority, None),
    }
}

/// Returns whether `text` is a valid host with an optional port.
pub fn is_authority(text: &str) -> bool {
    let (host, port) = split_port(text);
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)),
    };
    is_host && port.is_none_or(|port| port.parse::<std::num::NonZeroU16>().is_ok())
}

/// Adds the OM's default port to an authority that has none.
pub fn with_om_port(authority: &str) -> String {
    match split_port(authority) {
        (host, None) => format!("{host}:{OM_PORT}"),
        _ => authority.to_owned(),
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(om) = &self.om {
            write!(f, "o3://{om}")?;
        }
        f.write_str("/")?;
        if let Some(volume) = &self.volume {
            write!(f, "{volume}")?;
        }
        if let Some(bucket) = &self.bucket {
            write!(f, "/{bucket}")?;
        }
        if let Some(key) = &self.key {
            write!(f, "/{key}")?;
        }
        Ok(())
    }
}

/// Returns a clap value parser for an address, whose key does not have to be UTF-8.
pub fn parser() -> impl TypedValueParser<Value = Address> {
    OsStringValueParser::new().try_map(|text| Address::parse(&text).map_err(|error| format!("{error:#}")))
}

/// Returns a clap value parser for a key or a part of a key, as raw bytes.
pub fn bytes_parser() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|text: OsString| Bytes::from(text.into_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &[u8], om: &str, volume: &str, bucket: &str, key: &[u8]) {
        let address = Address::parse(OsStr::from_bytes(text)).unwrap();
        let or_empty = |name: Option<&str>| name.unwrap_or_default().to_owned();
        assert_eq!(or_empty(address.om.as_deref().map(with_om_port).as_deref()), om, "{text:?}");
        assert_eq!(or_empty(address.volume.as_ref().map(VolumeName::as_str)), volume, "{text:?}");
        assert_eq!(or_empty(address.bucket.as_ref().map(BucketName::as_str)), bucket, "{text:?}");
        assert_eq!(address.key.as_ref().map(KeyName::as_bytes).unwrap_or_default(), key, "{text:?}");
    }

    #[test]
    fn parses_valid_addresses() {
        check(b"/", "", "", "", b"");
        check(b"", "", "", "", b"");
        check(b"/vol", "", "vol", "", b"");
        check(b"vol/", "", "vol", "", b"");
        check(b"/vol/buck", "", "vol", "buck", b"");
        check(b"/vol/buck/", "", "vol", "buck", b"");
        check(b"/vol/buck/a/b//c/", "", "vol", "buck", b"a/b//c/");
        check(b"/vol/buck//a", "", "vol", "buck", b"/a");
        check(b"/vol/buck/../x%2F \xff", "", "vol", "buck", b"../x%2F \xff");
        check(b"/vol/buck/s3://x", "", "vol", "buck", b"s3://x");
        check(b"o3://om.example:1/vol/buck/k", "om.example:1", "vol", "buck", b"k");
        check(b"o3://om/vol", "om:9862", "vol", "", b"");
        check(b"o3:///vol/buck", "", "vol", "buck", b"");
        check(b"o3://127.0.0.1:9862", "127.0.0.1:9862", "", "", b"");
        check(b"o3://[::1]:7/vol", "[::1]:7", "vol", "", b"");
        check(b"o3://[::1]/vol", "[::1]:9862", "vol", "", b"");
    }

    #[test]
    fn errors_explain_why_an_address_is_invalid() {
        for (text, expected) in [
            (&b"ofs://om/vol/buck"[..], "unsupported scheme ofs://"),
            (b"o3fs://buck.vol/k", "unsupported scheme o3fs://"),
            (b"s3://bucket/key", "unsupported scheme s3://"),
            (b"/Vol", "volume name `Vol`"),
            (b"/vol/b_k", "bucket name `b_k`"),
            (b"/v\xffl", "the volume name is not valid UTF-8"),
            (b"//buck/key", "the volume or bucket name is empty"),
            (b"/vol//key", "the volume or bucket name is empty"),
            (b"o3://om:0/vol", "invalid OM address `om:0`"),
            (b"o3://om:99999/vol", "invalid OM address `om:99999`"),
            (b"o3://:1/vol", "invalid OM address `:1`"),
            (b"o3://u@om:1/vol", "invalid OM address `u@om:1`"),
            (b"o3://[::g]:1/vol", "invalid OM address `[::g]:1`"),
        ] {
            let error = format!("{:#}", Address::parse(OsStr::from_bytes(text)).unwrap_err());
            assert!(error.contains(expected), "{}: {error}", String::from_utf8_lossy(text));
        }
        let long = [b"/vol/buck/".to_vec(), vec![b'k'; 8001]].concat();
        assert!(Address::parse(OsStr::from_bytes(&long)).unwrap_err().to_string().contains("8001 bytes"));
    }

    #[test]
    fn accessors_reject_the_wrong_kind_of_address() {
        let parse = |text: &str| Address::parse(OsStr::new(text)).unwrap();
        assert!(parse("/vol").require_volume().is_ok());
        assert!(parse("/vol/buck").require_bucket().is_ok());
        assert!(parse("/vol/buck/k").require_key().is_ok());
        for (text, volume, bucket, key) in [
            ("/", false, false, false),
            ("/vol", true, false, false),
            ("/vol/buck", false, true, false),
            ("/vol/buck/k", false, false, true),
        ] {
            let address = parse(text);
            assert_eq!(
                (address.require_volume().is_ok(), address.require_bucket().is_ok(), address.require_key().is_ok()),
                (volume, bucket, key),
                "{text}"
            );
            assert_eq!(address.to_string(), text);
        }
    }
}
