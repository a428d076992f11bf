//! The metadata, tags and lock of a version: how they are read, written and compared.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};
use ozone_common::limits::USER_METADATA_MAX;
use ozone_common::time::Utc;
use ozone_s3::checksum::Algorithm;
use ozone_s3::signature::canonical_query;
use ozone_s3::upload::STORAGE_CLASSES;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use quick_xml::escape::escape;
use serde::Deserialize;

use crate::error::{Error, Result};
use crate::import::Options;
use crate::store::{Request, parse_time, text, value};

const USER_PREFIX: &str = "x-amz-meta-";
const LABEL: &str = "x-amz-meta-ozone-source";
/// The start of a label in `Cache-Control`. Caches ignore a directive that they do not know (RFC 9111, 5.2.3).
const LABEL_DIRECTIVE: &str = "ozone-source=";
const RESERVED_IN_DIRECTIVE: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
const STORED_HEADERS: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
    "x-amz-website-redirect-location",
];
pub(crate) const STORAGE_CLASS: &str = "x-amz-storage-class";
const ENCRYPTION: &str = "x-amz-server-side-encryption";
const KMS_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const LOCK_MODE: &str = "x-amz-object-lock-mode";
const LOCK_UNTIL: &str = "x-amz-object-lock-retain-until-date";
const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";

/// The tags of a version.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Tags(BTreeMap<String, String>);

impl Tags {
    /// Reads the tags of the version that `get` addresses.
    pub async fn read(get: Request<'_>) -> Result<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Tagging {
            #[serde(default)]
            tag_set: TagSet,
        }
        #[derive(Default, Deserialize)]
        struct TagSet {
            #[serde(rename = "Tag", default)]
            tags: Vec<Tag>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Tag {
            key: String,
            #[serde(default)]
            value: String,
        }
        let is_anonymous = get.is_anonymous();
        match get.query("tagging", "").fetch_document::<Tagging>().await {
            Err(error) if error.status() == 501 || error.code() == "NoSuchTagSet" => Ok(Self::default()),
            Err(error) if error.status() == 403 && is_anonymous => Ok(Self::default()),
            found => Ok(Self(found?.tag_set.tags.into_iter().map(|tag| (tag.key, tag.value)).collect())),
        }
    }

    pub fn to_document(&self) -> String {
        let tag = |(key, value)| format!("<Tag><Key>{}</Key><Value>{}</Value></Tag>", escape(key), escape(value));
        format!("<Tagging><TagSet>{}</TagSet></Tagging>", self.0.iter().map(tag).collect::<String>())
    }
}

/// The headers of a GET or HEAD.
pub(crate) struct Metadata(pub HeaderMap);

impl Metadata {
    pub fn number(&self, name: &str) -> Option<u64> {
        text(&self.0, name)?.parse().ok()
    }

    /// Not all stores announce the tags in a HEAD.
    pub fn has_tags(&self) -> bool {
        self.number("x-amz-tagging-count").is_some_and(|count| count != 0)
    }

    /// Returns the kind of encryption, such as `AES256`.
    pub fn encryption(&self) -> Option<&str> {
        text(&self.0, ENCRYPTION)
    }

    /// Returns the checksum with which the version was uploaded.
    pub fn checksum(&self) -> Option<(Algorithm, &str)> {
        Algorithm::ALL.into_iter().find_map(|kind| Some((kind, text(&self.0, kind.header().as_str())?)))
    }

    /// Returns the mode and the end of the retention.
    pub fn retention(&self) -> Result<Option<(&str, u64)>> {
        let fields = text(&self.0, LOCK_MODE).filter(|mode| !mode.is_empty()).zip(text(&self.0, LOCK_UNTIL));
        fields.map(|(mode, until)| Ok((mode, parse_time(until)?))).transpose()
    }

    /// Returns whether the retention belongs to the source's site rather than to the version.
    pub fn has_local_retention(&self) -> bool {
        self.0.contains_key(ozone_s3::replica::DEFAULT_RETENTION)
    }

    pub fn is_held(&self) -> bool {
        text(&self.0, LEGAL_HOLD) == Some("ON")
    }

    /// Returns the bytes of the user metadata as Amazon counts them, and the number of its entries.
    pub fn user_size(&self) -> (usize, usize) {
        let sizes = self
            .0
            .iter()
            .filter_map(|(name, value)| Some(name.as_str().strip_prefix(USER_PREFIX)?.len() + value.len()));
        sizes.fold((0, 0), |(bytes, count), size| (bytes + size, count + 1))
    }

    /// Returns whether the user metadata has no space left for a label. MinIO also counts the prefix of each name.
    pub fn is_too_large_for(&self, label: &str) -> bool {
        let (bytes, count) = self.user_size();
        bytes + count * USER_PREFIX.len() + LABEL.len() + label.len() > USER_METADATA_MAX
    }

    /// Returns the label that names the original of a copy in another store.
    pub fn label(&self) -> Option<String> {
        let encoded = || self.cache_directives().find_map(label_in);
        let label = text(&self.0, LABEL).map(str::to_owned);
        label.or_else(|| Some(percent_decode(encoded()?).decode_utf8_lossy().into_owned()))
    }

    /// Sets the label in the user metadata or, if that is full, in `Cache-Control`. Unlike a tag, that header has no
    /// limit on its entries, needs no permission, is returned by a HEAD, and cannot change.
    pub fn set_label(&mut self, label: &str) -> Result<()> {
        // A version that was imported has the label of an earlier original.
        self.0.remove(LABEL);
        if !self.is_too_large_for(label) {
            self.0.insert(LABEL, value(label)?);
            return Ok(());
        }
        let own = format!("{LABEL_DIRECTIVE}{}", utf8_percent_encode(label, RESERVED_IN_DIRECTIVE));
        let others = self.cache_directives().filter(|directive| label_in(directive).is_none());
        let directives = others.chain([own.as_bytes()]).collect::<Vec<_>>().join(&b',');
        self.0.insert(CACHE_CONTROL, HeaderValue::from_bytes(&directives).map_err(Error::invalid)?);
        Ok(())
    }

    fn cache_directives(&self) -> impl Iterator<Item = &[u8]> {
        self.0.get_all(CACHE_CONTROL).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
    }

    /// Takes the stored headers from a HEAD of the same version.
    pub fn complete(&mut self, head: &Self) {
        for name in head.0.keys().filter(|name| is_stored(name.as_str()) || *name == STORAGE_CLASS) {
            self.0.remove(name);
            self.0.extend(head.0.get_all(name).iter().map(|value| (name.clone(), value.clone())));
        }
    }

    /// Returns what the source has and a copy cannot get, if anything.
    pub fn loss(&self) -> Option<String> {
        if let Some(count) = self.number("x-amz-missing-meta") {
            return Some(format!("the source withholds {count} entries of its user metadata"));
        }
        let class = text(&self.0, STORAGE_CLASS).filter(|class| !STORAGE_CLASSES.contains(class))?;
        Some(format!("the storage class {class} became STANDARD"))
    }

    /// Returns the headers that create an equal object, apart from its lock and checksum.
    pub fn to_headers(&self, tags: &Tags, options: &Options) -> Result<HeaderMap> {
        let mut headers = self.stored()?;
        let kms_key = options.kms_key.as_deref();
        let class = options.storage_class.as_deref().or(text(&self.0, STORAGE_CLASS));
        if let Some(class) = class.filter(|class| STORAGE_CLASSES.contains(class)) {
            headers.insert(STORAGE_CLASS, value(class)?);
        }
        if !tags.0.is_empty() {
            headers.insert("x-amz-tagging", value(&canonical_query(&tags.0))?);
        }
        // The target refuses the object if it cannot encrypt it.
        if let Some(kind) = self.encryption() {
            headers.insert(ENCRYPTION, value(kind.trim_end_matches(":dsse"))?);
            if let Some(key) = kms_key.or(text(&self.0, KMS_KEY)).filter(|_| kind != "AES256") {
                headers.insert(KMS_KEY, value(key)?);
            }
        }
        Ok(headers)
    }

    /// Adds the lock to the request that creates the copy, without a retention that has ended by `since_ms`.
    pub fn lock<'a>(&self, mut request: Request<'a>, since_ms: u64) -> Result<Request<'a>> {
        let retention = self.retention()?.filter(|_| !self.has_local_retention());
        if let Some((mode, until_ms)) = retention.filter(|(_, until_ms)| *until_ms >= since_ms) {
            request = request.header(LOCK_MODE, mode)?.header(LOCK_UNTIL, &Utc::from_ms(until_ms).to_string())?;
        }
        request.header(LEGAL_HOLD, text(&self.0, LEGAL_HOLD).unwrap_or_default())
    }

    /// Returns the name of a header in which `copy` differs, and which S3 cannot change. Another store may reformat
    /// the metadata, so nothing counts there.
    pub fn immutable_difference(&self, copy: &Self, is_foreign: bool) -> Result<Option<String>> {
        let (own, other) = (self.stored()?, copy.stored()?);
        let differing =
            own.keys().chain(other.keys()).find(|name| shown(&own, name.as_str()) != shown(&other, name.as_str()));
        Ok(differing.filter(|_| !is_foreign).map(ToString::to_string))
    }

    fn stored(&self) -> Result<HeaderMap> {
        let stored = self.0.iter().filter(|(name, _)| is_stored(name.as_str()));
        let mut headers: HeaderMap = stored.map(|(name, value)| (name.clone(), value.clone())).collect();
        // Some stores keep this coding, although it described only the body of the upload.
        if let Some(codings) = text(&self.0, CONTENT_ENCODING.as_str()).filter(|it| it.contains("aws-chunked")) {
            let others: Vec<_> = codings.split(',').map(str::trim).filter(|it| *it != "aws-chunked").collect();
            headers.insert(CONTENT_ENCODING, value(&others.join(","))?);
        }
        headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("binary/octet-stream"));
        Ok(headers)
    }
}

fn label_in(directive: &[u8]) -> Option<&[u8]> {
    directive.trim_ascii().strip_prefix(LABEL_DIRECTIVE.as_bytes())
}

fn is_stored(name: &str) -> bool {
    name.starts_with(USER_PREFIX) || STORED_HEADERS.contains(&name)
}

/// Returns a header's values as O3 shows user metadata: joined, and encoded by RFC 2047 unless they are ASCII.
fn shown(headers: &HeaderMap, name: &str) -> String {
    let bytes = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b',');
    let text =
        String::from_utf8(bytes).unwrap_or_else(|latin| latin.into_bytes().into_iter().map(char::from).collect());
    if text.is_ascii() { text } else { format!("=?UTF-8?B?{}?=", BASE64_STANDARD.encode(text)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_replaces_an_earlier_one_even_if_the_user_metadata_is_full() {
        for (size, before, after) in [
            (1, "no-cache", "no-cache"),
            (2040, "", "ozone-source=2-b%2C%22"),
            (2040, "public,  max-age=1", "public,  max-age=1,ozone-source=2-b%2C%22"),
            (2040, "public, ozone-source=1-a", "public,ozone-source=2-b%2C%22"),
        ] {
            let filler = "x".repeat(size);
            let pairs = [("x-amz-meta-m", &*filler), (LABEL, "1-a"), ("cache-control", before)];
            let pairs = pairs.into_iter().filter(|(_, text)| !text.is_empty());
            let mut copy = Metadata(pairs.map(|(name, text)| (name.parse().unwrap(), text.parse().unwrap())).collect());
            copy.set_label("2-b,\"").unwrap();
            assert_eq!((copy.label().as_deref(), text(&copy.0, "cache-control")), (Some("2-b,\""), Some(after)));
            assert!(copy.user_size().0 <= USER_METADATA_MAX);
        }
    }
}
