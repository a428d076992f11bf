//! Conditional requests (RFC 9110 §13; S3 User Guide, "Conditional requests").
//!
//! The gateway evaluates the conditions on reads and on copy sources. For writes it only parses the conditions, because
//! the OM evaluates them atomically with the write.

use bytes::Bytes;
use ozone_client::proto::om::v1 as om;
use ozone_s3::etag::ETag;

use crate::time::parse_http_date;

/// The unparsed conditional headers of a read. Absent headers are `None`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct ReadConditions<'a> {
    /// The `If-Match` header.
    pub if_match: Option<&'a str>,
    /// The `If-None-Match` header.
    pub if_none_match: Option<&'a str>,
    /// The `If-Modified-Since` header.
    pub if_modified_since: Option<&'a str>,
    /// The `If-Unmodified-Since` header.
    pub if_unmodified_since: Option<&'a str>,
}

/// The result of evaluating read conditions against an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConditionResult {
    /// All conditions are satisfied.
    Satisfied,
    /// The client already has the object. The status is 304 for a read and 412 for a copy source.
    NotModified,
    /// The condition in the named header failed. The status is 412.
    Failed(&'static str),
}

impl ReadConditions<'_> {
    /// Evaluates the conditions. `If-Match` takes precedence over `If-Unmodified-Since`, and `If-None-Match` over
    /// `If-Modified-Since`. Invalid dates are ignored.
    pub fn evaluate(&self, etag: &ETag, modified_ms: u64) -> ConditionResult {
        let modified = modified_ms / 1000 * 1000;
        let date = |text: Option<&str>| text.and_then(|text| parse_http_date(text.as_bytes()));
        match self.if_match {
            Some(tags) if !matches_any(tags, etag) => return ConditionResult::Failed("If-Match"),
            Some(_) => {}
            None if date(self.if_unmodified_since).is_some_and(|since| modified > since) => {
                return ConditionResult::Failed("If-Unmodified-Since");
            }
            None => {}
        }
        match self.if_none_match {
            Some(tags) if matches_any(tags, etag) => ConditionResult::NotModified,
            Some(_) => ConditionResult::Satisfied,
            None if date(self.if_modified_since).is_some_and(|since| modified <= since) => ConditionResult::NotModified,
            None => ConditionResult::Satisfied,
        }
    }
}

/// Returns whether `If-Range` is absent or matches the object (RFC 9110 §13.1.5). If not, the client's partial copy is
/// outdated and the client needs the whole object.
pub(crate) fn if_range_matches(if_range: Option<&str>, etag: &ETag, modified_ms: u64) -> bool {
    let Some(text) = if_range.map(str::trim) else { return true };
    match parse_http_date(text.as_bytes()) {
        Some(date) => date == modified_ms / 1000 * 1000,
        None => ETag::parse(text) == Some(*etag),
    }
}

/// Returns whether a list of entity tags matches `etag`. Weak tags are compared like strong ones, even in `If-Match`:
/// O3 never generates them, but a proxy that compresses a response marks its tag as weak.
fn matches_any(tags: &str, etag: &ETag) -> bool {
    tags.split(',').map(str::trim).any(|tag| {
        let tag = tag.strip_prefix("W/").unwrap_or(tag);
        tag == "*" || ETag::parse(tag) == Some(*etag)
    })
}

/// A write condition that S3 does not support. Contains the name of the header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct UnsupportedCondition(pub &'static str);

/// Parses the conditions of a write: `If-Match` and `If-None-Match`, each with one tag or `*`. S3 documents only
/// `If-None-Match: *` and `If-Match` with a tag. The other forms follow the HTTP specification.
///
/// # Errors
/// [`UnsupportedCondition`] if a header contains a list of tags.
pub(crate) fn write_conditions(
    if_match: Option<&str>,
    if_none_match: Option<&str>,
) -> Result<Option<om::Conditions>, UnsupportedCondition> {
    let if_match = if_match.map(str::trim);
    let if_none_match = if_none_match.map(str::trim);
    if (if_match, if_none_match) == (None, None) {
        return Ok(None);
    }
    let mut conditions = match if_match {
        None => om::Conditions::default(),
        Some("*") => om::Conditions { if_present: true, ..Default::default() },
        Some(tags) if tags.contains(',') => return Err(UnsupportedCondition("If-Match")),
        Some(tag) => must_match(tag),
    };
    match if_none_match {
        None => {}
        Some("*") => conditions.if_absent = true,
        Some(tags) if tags.contains(',') => return Err(UnsupportedCondition("If-None-Match")),
        // A tag that is not an MD5 cannot match an object that was written through S3.
        Some(tag) => {
            if let Some(ETag::Md5 { md5, parts }) = ETag::parse(tag.strip_prefix("W/").unwrap_or(tag)) {
                conditions.unless_md5 = Bytes::copy_from_slice(&md5);
                conditions.unless_parts = parts;
            }
        }
    }
    Ok(Some(conditions))
}

/// Returns the condition that an object has the given ETag. A malformed tag becomes a condition that never matches. The
/// OM must still evaluate it, because the error depends on whether the object exists.
pub(crate) fn must_match(tag: &str) -> om::Conditions {
    const NO_ETAG: ETag = ETag::Md5 { md5: [0; 16], parts: u32::MAX };
    ETag::parse(tag).unwrap_or(NO_ETAG).must_match()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODIFIED_MS: u64 = 784_111_777_500;
    const BEFORE: &str = "Sun, 06 Nov 1994 08:49:36 GMT";
    const SAME: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const AFTER: &str = "Sun, 06 Nov 1994 08:49:38 GMT";

    #[test]
    fn if_range_matches_exact_etag_or_date() {
        let etag = ETag::Md5 { md5: [0xab; 16], parts: 0 };
        for (if_range, expected) in [
            (None, true),
            (Some(etag.quoted().as_str()), true),
            (Some(SAME), true),
            (Some("\"cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd\""), false),
            (Some(BEFORE), false),
            (Some(AFTER), false),
            (Some("nonsense"), false),
        ] {
            assert_eq!(if_range_matches(if_range, &etag, MODIFIED_MS), expected, "{if_range:?}");
        }
    }

    #[test]
    fn evaluates_combinations_of_read_conditions() {
        let etag = ETag::Md5 { md5: [0xab; 16], parts: 0 };
        let matching = etag.quoted();
        let matching = matching.as_str();
        let other = "\"cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd\"";
        let list = format!("{other}, W/{matching}");
        let unquoted = matching.trim_matches('"');
        let failed = ConditionResult::Failed;
        let (satisfied, not_modified) = (ConditionResult::Satisfied, ConditionResult::NotModified);
        for (if_match, if_none_match, modified, unmodified, expected) in [
            (None, None, None, None, satisfied),
            (Some(matching), None, None, None, satisfied),
            (Some(unquoted), None, None, None, satisfied),
            (Some("*"), None, None, None, satisfied),
            (Some(list.as_str()), None, None, None, satisfied),
            (Some(other), None, None, None, failed("If-Match")),
            (Some("nonsense"), None, None, None, failed("If-Match")),
            (None, Some(matching), None, None, not_modified),
            (None, Some("*"), None, None, not_modified),
            (None, Some(list.as_str()), None, None, not_modified),
            (None, Some(other), None, None, satisfied),
            (None, None, Some(BEFORE), None, satisfied),
            (None, None, Some(SAME), None, not_modified),
            (None, None, Some(AFTER), None, not_modified),
            (None, None, Some("yesterday"), None, satisfied),
            (None, None, None, Some(BEFORE), failed("If-Unmodified-Since")),
            (None, None, None, Some(SAME), satisfied),
            (None, None, None, Some(AFTER), satisfied),
            (None, None, None, Some("tomorrow"), satisfied),
            // The combinations that S3 documents.
            (Some(matching), None, None, Some(BEFORE), satisfied),
            (Some(other), None, None, Some(AFTER), failed("If-Match")),
            (None, Some(matching), Some(BEFORE), None, not_modified),
            (None, Some(other), Some(AFTER), None, satisfied),
            (Some(other), Some(matching), None, None, failed("If-Match")),
            (Some(matching), Some(matching), None, None, not_modified),
        ] {
            let conditions = ReadConditions {
                if_match,
                if_none_match,
                if_modified_since: modified,
                if_unmodified_since: unmodified,
            };
            assert_eq!(conditions.evaluate(&etag, MODIFIED_MS), expected, "{conditions:?}");
        }
    }

    #[test]
    fn parses_write_conditions() {
        let tag = "\"abababababababababababababababab-2\"";
        assert_eq!(write_conditions(None, None), Ok(None));
        assert!(write_conditions(None, Some("*")).unwrap().unwrap().if_absent);
        assert!(write_conditions(Some(" * "), None).unwrap().unwrap().if_present);
        let by_tag = write_conditions(Some(tag), None).unwrap().unwrap();
        assert_eq!((by_tag.if_match_md5.as_ref(), by_tag.if_match_parts), ([0xab; 16].as_slice(), 2));
        let malformed = write_conditions(Some("badetag"), None).unwrap().unwrap();
        assert_eq!(
            (malformed.if_match_md5.len(), malformed.if_match_parts),
            (16, u32::MAX),
            "a malformed tag must match no object"
        );
        let unless = write_conditions(None, Some(tag)).unwrap().unwrap();
        assert_eq!((unless.unless_md5.as_ref(), unless.unless_parts), ([0xab; 16].as_slice(), 2));
        // A weak tag can prevent a write, but never allows one.
        let weak = format!("W/{tag}");
        assert_eq!(write_conditions(None, Some(weak.as_str())), write_conditions(None, Some(tag)));
        assert_eq!(write_conditions(Some(weak.as_str()), None), write_conditions(Some("badetag"), None));
        assert_eq!(
            write_conditions(None, Some("badetag")),
            Ok(Some(om::Conditions::default())),
            "a malformed tag must exclude no object"
        );
        let never = write_conditions(Some("*"), Some("*")).unwrap().unwrap();
        assert!(never.if_present && never.if_absent);
        assert_eq!(write_conditions(None, Some("\"a\", \"b\"")), Err(UnsupportedCondition("If-None-Match")));
        assert_eq!(write_conditions(Some("\"a\", \"b\""), None), Err(UnsupportedCondition("If-Match")));
    }
}
