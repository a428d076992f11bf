//! The request and response headers of server-side encryption (S3 API Reference, "PutObject", "GetObject"; S3 User
//! Guide, "Specifying server-side encryption").

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderName, HeaderValue};
use ozone_client::proto::om::v1 as om;
use ozone_encryption::{SSE_C, SSE_KMS, SSE_S3};
use ozone_kms::DEFAULT_KEY as DEFAULT_KMS_KEY;
use ozone_md5::md5;

use crate::error::{S3Code, S3Error, S3Result};

const ALGORITHM: &str = "x-amz-server-side-encryption";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CONTEXT: &str = "x-amz-server-side-encryption-context";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
const CUSTOMER_ALGORITHM: &str = "x-amz-server-side-encryption-customer-algorithm";
const CUSTOMER_KEY: &str = "x-amz-server-side-encryption-customer-key";
/// The header that contains the SSE-C key of a copy's source.
const SOURCE_KEY: &str = "x-amz-copy-source-server-side-encryption-customer-key";
const CUSTOMER_KEY_MD5: &str = "x-amz-server-side-encryption-customer-key-md5";

/// A key that the client provides with each request (SSE-C).
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CustomerKey {
    pub(super) key: [u8; 32],
    /// The key's MD5 in base64, as returned in responses.
    pub(super) md5: String,
}

impl fmt::Debug for CustomerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CustomerKey({})", self.md5)
    }
}

/// The kind of server-side encryption for a new object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum EncryptionMode {
    /// SSE-S3, which uses the cluster's master key.
    Cluster,
    /// SSE-KMS, which uses a master key from the KMS.
    Kms {
        /// The key's name, as the client specified it.
        key: String,
        /// The encryption context, which is also needed to decrypt the object.
        context: String,
    },
    /// SSE-C, which uses a key that the client provides.
    Customer(CustomerKey),
}

impl EncryptionMode {
    /// Parses the mode from `x-amz-server-side-encryption` or a bucket's default encryption.
    ///
    /// # Errors
    /// `InvalidArgument` if the algorithm is unknown, or takes no KMS key or context but one is given. `NotImplemented`
    /// for dual-layer and FSx encryption.
    pub fn from_algorithm(algorithm: &str, key: Option<&str>, context: Option<&str>) -> S3Result<Self> {
        let invalid = |message: &'static str| Err(S3Error::invalid_argument(ALGORITHM, algorithm.as_bytes(), message));
        match algorithm {
            "AES256" if key.is_some() || context.is_some() => {
                invalid("a KMS key ID or encryption context requires aws:kms")
            }
            "AES256" => Ok(Self::Cluster),
            "aws:kms" => Ok(Self::Kms {
                key: key.filter(|key| !key.is_empty()).unwrap_or(DEFAULT_KMS_KEY).to_owned(),
                context: context.unwrap_or_default().to_owned(),
            }),
            "aws:kms:dsse" | "aws:fsx" => Err(S3Error::not_implemented(format_args!("encryption with {algorithm}"))),
            _ => invalid("the encryption method must be AES256 or aws:kms"),
        }
    }
}

/// Returns the value of an optional header. Fails instead of ignoring a header that is repeated or not ASCII.
fn single_header<'a>(headers: &'a HeaderMap, name: &str) -> S3Result<Option<&'a str>> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    match value.to_str() {
        Ok(text) if values.next().is_none() => Ok(Some(text)),
        // Do not echo the value, because it may be a key.
        _ => Err(S3Error::invalid_argument(name, b"", format!("the header {name} must be ASCII and occur only once"))),
    }
}

/// Parses and verifies the SSE-C headers, whose names start with `prefix` in place of `x-amz-`.
fn parse_customer_key(headers: &HeaderMap, prefix: &str) -> S3Result<Option<CustomerKey>> {
    let get = |name: &str| single_header(headers, &name.replacen("x-amz-", prefix, 1));
    let algorithm = get(CUSTOMER_ALGORITHM)?;
    let key = get(CUSTOMER_KEY)?;
    let digest = get(CUSTOMER_KEY_MD5)?;
    if (algorithm, key, digest) == (None, None, None) {
        return Ok(None);
    }
    let invalid = |message: &'static str| S3Error::new(S3Code::InvalidArgument, message);
    match algorithm {
        Some("AES256") => {}
        Some(_) => {
            return Err(S3Error::new(S3Code::InvalidEncryptionAlgorithmError, "the SSE-C algorithm must be AES256"));
        }
        None => return Err(invalid("an SSE-C key requires x-amz-server-side-encryption-customer-algorithm")),
    }
    let key = key.and_then(|key| <[u8; 32]>::try_from(BASE64.decode(key).ok()?).ok());
    let key = key.ok_or_else(|| invalid("the SSE-C key must be 32 bytes encoded in base64"))?;
    let expected = digest.ok_or_else(|| invalid("an SSE-C key must be sent with its MD5"))?;
    let digest = BASE64.encode(md5(&key));
    if digest != expected {
        return Err(invalid("the SSE-C key does not match its MD5"));
    }
    Ok(Some(CustomerKey { key, md5: digest }))
}

/// Returns whether a request contains an SSE-C key.
pub(crate) fn has_customer_key(headers: &HeaderMap) -> bool {
    headers.contains_key(CUSTOMER_KEY) || headers.contains_key(SOURCE_KEY)
}

/// Returns the encryption that a write requests, or `None` if it requests none.
///
/// # Errors
/// `InvalidArgument` or `InvalidEncryptionAlgorithmError` if the headers are invalid or contradict each other.
/// `NotImplemented` if the algorithm is not supported.
pub(crate) fn requested_encryption(headers: &HeaderMap) -> S3Result<Option<EncryptionMode>> {
    let algorithm = single_header(headers, ALGORITHM)?;
    let key = single_header(headers, KMS_KEY)?;
    let context = single_header(headers, CONTEXT)?;
    match (algorithm, parse_customer_key(headers, "x-amz-")?) {
        (None, None) if key.is_some() || context.is_some() => Err(S3Error::new(
            S3Code::InvalidArgument,
            format!("a KMS key ID or encryption context requires {ALGORITHM}: aws:kms"),
        )),
        (None, None) => Ok(None),
        (None, Some(customer)) => Ok(Some(EncryptionMode::Customer(customer))),
        (Some(algorithm), None) => EncryptionMode::from_algorithm(algorithm, key, context).map(Some),
        (Some(_), Some(_)) => {
            Err(S3Error::new(S3Code::InvalidArgument, "SSE-C cannot be combined with SSE-S3 or SSE-KMS"))
        }
    }
}

/// Makes a write that requests no encryption request the bucket's default, which it would get anyway.
///
/// # Errors
/// The same as [`requested_encryption`].
pub(crate) fn request_default(headers: &mut HeaderMap, default: &om::DefaultEncryption) -> S3Result<()> {
    if requested_encryption(headers)?.is_none() {
        for (name, text) in [(ALGORITHM, &default.algorithm), (KMS_KEY, &default.key)] {
            headers.extend(
                HeaderValue::from_bytes(text.as_bytes())
                    .ok()
                    .filter(|it| !it.is_empty())
                    .map(|it| (HeaderName::from_static(name), it)),
            );
        }
    }
    Ok(())
}

/// Returns whether a write asks for an S3 Bucket Key, or `None` if it leaves the choice to the bucket.
///
/// # Errors
/// `InvalidArgument` if the header is not a boolean.
pub(crate) fn requested_bucket_key(headers: &HeaderMap) -> S3Result<Option<bool>> {
    let parse = |text: &str| {
        let invalid = |_| S3Error::invalid_argument(BUCKET_KEY, text.as_bytes(), "the value must be true or false");
        text.to_ascii_lowercase().parse::<bool>().map_err(invalid)
    };
    single_header(headers, BUCKET_KEY)?.map(parse).transpose()
}

/// Returns the SSE-C key of a read request, if any.
///
/// # Errors
/// The same as [`requested_encryption`]. Also `InvalidArgument` if the request has SSE-S3 or SSE-KMS headers, which
/// apply only to writes.
pub(crate) fn customer_key_for_read(headers: &HeaderMap) -> S3Result<Option<CustomerKey>> {
    match [ALGORITHM, KMS_KEY, CONTEXT].into_iter().find(|name| headers.contains_key(*name)) {
        Some(name) => Err(S3Error::new(S3Code::InvalidArgument, format!("{name} is not valid in a read request"))),
        None => parse_customer_key(headers, "x-amz-"),
    }
}

/// Returns the SSE-C key of a request that uploads a part, if any. A part uses the encryption with which its upload was
/// initiated.
///
/// # Errors
/// The same as [`requested_encryption`]. Also `InvalidArgument` if the part requests encryption but the upload is not
/// encrypted.
pub(crate) fn customer_key_for_part(
    headers: &HeaderMap,
    upload: Option<&om::Encryption>,
) -> S3Result<Option<CustomerKey>> {
    if upload.is_none() && headers.contains_key(ALGORITHM) {
        let message = "a part cannot be encrypted because its upload was initiated without encryption";
        return Err(S3Error::new(S3Code::InvalidArgument, message));
    }
    parse_customer_key(headers, "x-amz-")
}

/// Returns the SSE-C key for the source of a copy, if any.
///
/// # Errors
/// The same as [`requested_encryption`].
pub(crate) fn customer_key_for_source(headers: &HeaderMap) -> S3Result<Option<CustomerKey>> {
    parse_customer_key(headers, "x-amz-copy-source-").map_err(|error| {
        let message = error.message.replace("x-amz-server-side", "x-amz-copy-source-server-side");
        S3Error { message: message.into(), ..error }
    })
}

/// Adds the response headers that describe an object's encryption.
pub(crate) fn put_encryption_headers(out: &mut HeaderMap, encryption: Option<&om::Encryption>) {
    let Some(encryption) = encryption else { return };
    let mut put = |name: &'static str, text: &str| {
        if let Some(value) = HeaderValue::from_bytes(text.as_bytes()).ok().filter(|value| !value.is_empty()) {
            out.insert(name, value);
        }
    };
    match encryption.kind {
        SSE_S3 => put(ALGORITHM, "AES256"),
        SSE_KMS => {
            put(ALGORITHM, "aws:kms");
            put(KMS_KEY, &encryption.key);
            if encryption.bucket_key {
                put(BUCKET_KEY, "true");
            }
        }
        SSE_C => {
            put(CUSTOMER_ALGORITHM, "AES256");
            put(CUSTOMER_KEY_MD5, &encryption.key);
        }
        _ => {}
    }
}

/// Like [`put_encryption_headers`], for the request that chose the encryption. Its response also has the context.
pub(crate) fn put_new_encryption_headers(out: &mut HeaderMap, encryption: Option<&om::Encryption>) {
    put_encryption_headers(out, encryption);
    let context = encryption.and_then(|encryption| HeaderValue::from_bytes(encryption.context.as_bytes()).ok());
    if let Some(context) = context.filter(|context| !context.is_empty()) {
        out.insert(CONTEXT, context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "pO3upElrwuEXSoFwCfnZPdSsmt/xWeFa0N9KgDijwVs=";
    const MD5: &str = "DWygnHRtgiJ77HCm+1rvHw==";

    fn headers(list: &[(&'static str, &str)]) -> HeaderMap {
        list.iter().map(|(name, value)| (http::HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[test]
    fn parses_and_validates_write_headers() {
        let parse = |list: &[(&'static str, &str)]| requested_encryption(&headers(list)).map_err(|error| error.code);
        let kms = |key: &str, context: &str| {
            Ok(Some(EncryptionMode::Kms { key: key.to_owned(), context: context.to_owned() }))
        };
        let customer = [(CUSTOMER_ALGORITHM, "AES256"), (CUSTOMER_KEY, KEY), (CUSTOMER_KEY_MD5, MD5)];
        assert_eq!(parse(&[]), Ok(None));
        assert_eq!(parse(&[(ALGORITHM, "AES256")]), Ok(Some(EncryptionMode::Cluster)));
        assert_eq!(parse(&[(ALGORITHM, "aws:kms")]), kms(DEFAULT_KMS_KEY, ""));
        assert_eq!(parse(&[(ALGORITHM, "aws:kms"), (KMS_KEY, "k"), (CONTEXT, "e30=")]), kms("k", "e30="));
        assert!(matches!(parse(&customer), Ok(Some(EncryptionMode::Customer(_)))));
        assert_eq!(parse(&[(ALGORITHM, "aws:kms:dsse")]), Err(S3Code::NotImplemented));
        assert_eq!(parse(&[(CUSTOMER_ALGORITHM, "AES192")]), Err(S3Code::InvalidEncryptionAlgorithmError));
        for bad in [
            &[(ALGORITHM, "aes")][..],
            &[(ALGORITHM, "AES256"), (ALGORITHM, "AES256")],
            &[(ALGORITHM, "AES256"), (KMS_KEY, "k")],
            &[(KMS_KEY, "k")],
            &[(CONTEXT, "e30=")],
            &[customer[0], customer[1], customer[2], (ALGORITHM, "AES256")],
            &customer[..2],
            &customer[1..],
            &[customer[0], customer[2]],
            &[customer[0], (CUSTOMER_KEY, "AAAA"), customer[2]],
            &[customer[0], customer[1], (CUSTOMER_KEY_MD5, "AAAAAAAAAAAAAAAAAAAAAA==")],
        ] {
            assert_eq!(parse(bad), Err(S3Code::InvalidArgument), "{bad:?}");
        }
    }

    #[test]
    fn reads_accept_only_customer_key_headers() {
        let customer = [(CUSTOMER_ALGORITHM, "AES256"), (CUSTOMER_KEY, KEY), (CUSTOMER_KEY_MD5, MD5)];
        assert_eq!(customer_key_for_read(&headers(&customer)).unwrap().unwrap().md5, MD5);
        assert!(customer_key_for_read(&headers(&[])).unwrap().is_none());
        assert_eq!(
            customer_key_for_read(&headers(&[(ALGORITHM, "AES256")])).unwrap_err().code,
            S3Code::InvalidArgument
        );
        let source = headers(&[("x-amz-copy-source-server-side-encryption-customer-algorithm", "AES256")]);
        assert_eq!(customer_key_for_source(&source).unwrap_err().code, S3Code::InvalidArgument);
        assert!(customer_key_for_source(&headers(&customer)).unwrap().is_none());
    }
}
