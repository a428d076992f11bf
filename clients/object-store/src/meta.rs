//! Converts object metadata between the types of the OM and of `object_store`.

use std::collections::HashMap;

use chrono::{DateTime, Utc};
use object_store::path::Path;
use object_store::{Attribute, Attributes, Error, ObjectMeta, Result, TagSet, UpdateVersion};
use ozone_client::proto::om::v1 as om;
use percent_encoding::percent_decode_str;

use crate::error::{generic_error, key_error};

/// The HTTP headers that have a corresponding [`Attribute`].
const HEADERS: [(&str, Attribute); 5] = [
    ("cache-control", Attribute::CacheControl),
    ("content-disposition", Attribute::ContentDisposition),
    ("content-encoding", Attribute::ContentEncoding),
    ("content-language", Attribute::ContentLanguage),
    ("content-type", Attribute::ContentType),
];

pub(crate) fn e_tag(generation: u64) -> String {
    format!("{generation:x}")
}

/// Converts a version ID of the OM. Returns `None` for the ID `null`, because a later write can reuse it.
pub(crate) fn version(id: &str) -> Option<String> {
    (!matches!(id, "" | "null")).then(|| id.to_owned())
}

/// Returns the generation that the ETag of `version` encodes.
///
/// # Errors
/// `Precondition` if the ETag is missing or is not a valid generation.
pub(crate) fn generation(version: &UpdateVersion, location: &Path) -> Result<u64> {
    let generation = version
        .e_tag
        .as_deref()
        .and_then(|tag| u64::from_str_radix(tag, 16).ok())
        .filter(|generation| *generation != 0);
    generation.ok_or_else(|| {
        let text = format!("conditional update failed: {version:?} has no valid ETag");
        key_error(ozone_common::Error::new(ozone_common::ErrorCode::PreconditionFailed, text), location)
    })
}

pub(crate) fn from_key_info(info: &om::KeyInfo) -> Result<ObjectMeta> {
    let last_modified = DateTime::<Utc>::from_timestamp_millis(info.modified_ms as i64).unwrap_or_default();
    Ok(ObjectMeta {
        location: Path::parse(String::from_utf8_lossy(&info.key))?,
        last_modified,
        size: info.length,
        e_tag: Some(e_tag(info.generation)),
        version: version(&info.version),
    })
}

pub(crate) fn attributes(meta: &om::ObjectMeta) -> Attributes {
    let mut attributes = Attributes::new();
    for (name, attribute) in HEADERS {
        if let Some(value) = meta.headers.get(name) {
            attributes.insert(attribute, value.clone().into());
        }
    }
    for (name, value) in &meta.user {
        attributes.insert(Attribute::Metadata(name.clone().into()), value.clone().into());
    }
    attributes
}

pub(crate) fn to_om_meta(attributes: &Attributes, tags: &TagSet) -> Result<om::ObjectMeta> {
    let mut headers = HashMap::new();
    let mut user = HashMap::new();
    for (attribute, value) in attributes {
        match attribute {
            Attribute::Metadata(name) => drop(user.insert(name.to_string(), value.to_string())),
            other => {
                let header =
                    HEADERS.iter().find(|(_, candidate)| candidate == other).map(|(name, _)| (*name).to_owned());
                let name = header.ok_or_else(|| Error::NotImplemented {
                    operation: format!("storing the attribute {other:?}"),
                    implementer: "ozone".into(),
                })?;
                headers.insert(name, value.to_string());
            }
        }
    }
    let decode = |text: &str| {
        let text = text.replace('+', " ");
        let decoded = percent_decode_str(&text).decode_utf8().map(|text| text.into_owned());
        decoded
            .map_err(|error| generic_error(ozone_common::Error::invalid(format!("a tag is not valid UTF-8: {error}"))))
    };
    let pairs = tags.encoded().split('&').filter(|pair| !pair.is_empty());
    let tags = pairs.map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((decode(name)?, decode(value)?))
    });
    Ok(om::ObjectMeta { headers, user, tags: tags.collect::<Result<_>>()?, ..om::ObjectMeta::default() })
}
