//! Decides how an object's content may be presented to a browser. The object's key and headers are untrusted.

use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, ErrorCode};
use ozone_s3::signature::RESERVED;
use percent_encoding::utf8_percent_encode;
use serde::Serialize;
use utoipa::ToSchema;

/// LIMIT: number of bytes at the start of a text that a preview shows.
pub(super) const TEXT_PREVIEW_MAX: u64 = 256 << 10;
/// LIMIT: maximum size of an image that has a preview, in bytes.
const IMAGE_PREVIEW_MAX: u64 = 32 << 20;
/// LIMIT: maximum number of characters in a download's file name.
const FILE_NAME_MAX: usize = 255;

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
/// The raster formats, which cannot contain scripts, with their extensions.
const IMAGES: [(&str, &[&str]); 6] = [
    ("image/png", &["png"]),
    ("image/jpeg", &["jpg", "jpeg"]),
    ("image/gif", &["gif"]),
    ("image/webp", &["webp"]),
    ("image/avif", &["avif"]),
    ("image/bmp", &["bmp"]),
];
/// The endings of the types other than `text/*` that are text.
const TEXT_TYPES: [&str; 10] =
    ["/json", "+json", "/x-ndjson", "/xml", "+xml", "yaml", "/toml", "/javascript", "/x-sh", "/sql"];
const TEXT_EXTENSIONS: [&str; 30] = [
    "c",
    "conf",
    "css",
    "csv",
    "go",
    "h",
    "htm",
    "html",
    "ini",
    "java",
    "js",
    "json",
    "jsonl",
    "log",
    "md",
    "ndjson",
    "properties",
    "py",
    "rs",
    "scala",
    "sh",
    "sql",
    "svg",
    "toml",
    "ts",
    "tsv",
    "txt",
    "xml",
    "yaml",
    "yml",
];

/// The holder of an object's encryption key: the cluster, a KMS or the S3 client.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ObjectEncryption {
    SseS3,
    SseKms,
    SseC,
}

impl ObjectEncryption {
    /// Returns the encryption of an object, or `None` if it is not encrypted.
    pub fn of(info: &om::KeyInfo) -> Option<Self> {
        Some(match info.meta.as_ref()?.encryption.as_ref()?.kind {
            2 => Self::SseKms,
            3 => Self::SseC,
            _ => Self::SseS3,
        })
    }
}

/// Fails if only an S3 client with the customer's key can read the object.
pub(super) fn reject_customer_key(info: &om::KeyInfo) -> Result<(), Error> {
    if ObjectEncryption::of(info) == Some(ObjectEncryption::SseC) {
        let text = "the object is encrypted with a customer key (SSE-C); read it with an S3 client that has the key";
        return Err(Error::new(ErrorCode::NotSupported, text));
    }
    Ok(())
}

/// What a preview shows: an image, a whole text, or the first 256 KiB of a text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) enum ObjectPreview {
    Image,
    Text,
    PartialText,
}

impl ObjectPreview {
    /// Returns the preview of an object and the content type to serve it with, or `None` if it has no preview.
    pub fn of(key: &str, info: &om::KeyInfo) -> Option<(Self, &'static str)> {
        let header = |name: &str| Some(info.meta.as_ref()?.headers.get(name)?.to_ascii_lowercase());
        if reject_customer_key(info).is_err() || header("content-encoding").is_some_and(|name| name != "identity") {
            return None;
        }
        let declared = header("content-type").unwrap_or_default();
        let declared = declared.split(';').next().unwrap_or_default().trim();
        let extension = match key.rsplit_once('.') {
            Some((_, extension)) if declared.is_empty() || declared.ends_with("/octet-stream") => extension,
            _ => "",
        };
        let is_listed = |extensions: &[&str]| extensions.iter().any(|listed| listed.eq_ignore_ascii_case(extension));
        if let Some((name, _)) = IMAGES.iter().find(|(name, extensions)| *name == declared || is_listed(extensions)) {
            return (info.length <= IMAGE_PREVIEW_MAX).then_some((Self::Image, *name));
        }
        let is_text = declared.starts_with("text/")
            || TEXT_TYPES.iter().any(|ending| declared.ends_with(ending))
            || is_listed(&TEXT_EXTENSIONS);
        is_text.then_some((if info.length > TEXT_PREVIEW_MAX { Self::PartialText } else { Self::Text }, PLAIN_TEXT))
    }
}

/// Returns the `Content-Disposition` that saves an object under the last component of its key (RFC 6266).
pub(super) fn attachment(key: &str) -> String {
    // Directional formatting could disguise the file's extension.
    let is_directional =
        |c: char| matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let last = key.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let safe = |c: char| if c.is_control() || c == '\\' || is_directional(c) { '_' } else { c };
    let name: String = last.chars().take(FILE_NAME_MAX).map(safe).collect();
    let name = if name.trim_matches(['.', ' ']).is_empty() { "download" } else { name.as_str() };
    let plain = |c: char| if c.is_ascii_alphanumeric() || " .-".contains(c) { c } else { '_' };
    let fallback: String = name.chars().map(plain).collect();
    format!("attachment; filename=\"{fallback}\"; filename*=UTF-8''{}", utf8_percent_encode(name, RESERVED))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn previews_use_only_harmless_types() {
        let (text, png) = (Some((ObjectPreview::Text, PLAIN_TEXT)), Some((ObjectPreview::Image, "image/png")));
        for (key, content_type, length, expected) in [
            ("a", "text/html; charset=utf-7", 1, text),
            ("a.png", "image/svg+xml", 1, text),
            ("a", "application/xhtml+xml", 1, text),
            ("a.SVG", "binary/octet-stream", 1, text),
            ("a.log", "", TEXT_PREVIEW_MAX, text),
            ("a.log", "", TEXT_PREVIEW_MAX + 1, Some((ObjectPreview::PartialText, PLAIN_TEXT))),
            ("a.html", "IMAGE/PNG", IMAGE_PREVIEW_MAX, png),
            ("a.png", "", IMAGE_PREVIEW_MAX + 1, None),
            ("a.txt", "application/pdf", 1, None),
            ("a", "image/png, text/html", 1, None),
            ("a", "", 1, None),
        ] {
            let headers = [("content-type".to_owned(), content_type.to_owned())].into();
            let meta = Some(om::ObjectMeta { headers, ..Default::default() });
            let info = om::KeyInfo { length, meta, ..Default::default() };
            assert_eq!(ObjectPreview::of(key, &info), expected, "{key} {content_type}");
        }
    }

    #[test]
    fn download_names_are_plain_file_names() {
        for (key, fallback, encoded) in [
            ("a/b/report 1.pdf", "report 1.pdf", "report%201.pdf"),
            ("über.txt", "_ber.txt", "%C3%BCber.txt"),
            ("a\"; filename=x.exe\r\nb: c", "a__ filename_x.exe__b_ c", "a%22%3B%20filename%3Dx.exe__b%3A%20c"),
            ("..\\..\\x%2F", ".._.._x_2F", ".._.._x%252F"),
            ("a\u{202e}fdp.exe", "a_fdp.exe", "a_fdp.exe"),
            ("a/..", "download", "download"),
            ("/", "download", "download"),
        ] {
            assert_eq!(attachment(key), format!("attachment; filename=\"{fallback}\"; filename*=UTF-8''{encoded}"));
        }
    }

    proptest! {
        #[test]
        fn every_key_gives_one_valid_header(key in any::<Vec<char>>()) {
            let value = attachment(&key.into_iter().collect::<String>());
            prop_assert!(value.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
            prop_assert_eq!((value.matches('"').count(), value.matches(';').count()), (2, 2));
        }
    }
}
