//! Validates object and bucket tags against S3's limits (S3 User Guide, "Categorizing your objects using tags").

use crate::{Error, ErrorCode};

/// LIMIT: maximum number of tags per object.
pub const OBJECT_TAGS_MAX: usize = 10;
/// LIMIT: maximum number of tags per bucket.
pub const BUCKET_TAGS_MAX: usize = 50;
/// LIMIT: maximum length of a tag's name, in characters.
const NAME_MAX: usize = 128;
/// LIMIT: maximum length of a tag's value, in characters.
const VALUE_MAX: usize = 256;

/// Validates a set of at most `count_max` tags.
///
/// # Errors
/// `InvalidTag`, with the rule that the tags violate.
pub fn check<'a>(tags: impl ExactSizeIterator<Item = (&'a str, &'a str)>, count_max: usize) -> Result<(), Error> {
    let reject = |text: String| Err(Error::new(ErrorCode::InvalidTag, text));
    if tags.len() > count_max {
        return reject(format!("tag count of {} exceeds the maximum of {count_max}", tags.len()));
    }
    for (name, value) in tags {
        let allowed = |text: &str| text.chars().all(|c| c.is_alphanumeric() || c == ' ' || "+-=._:/@".contains(c));
        if name.is_empty() || name.chars().count() > NAME_MAX || value.chars().count() > VALUE_MAX {
            return reject(format!(
                "invalid tag `{name}`: the name must have 1 to {NAME_MAX} characters, and the value at most {VALUE_MAX}"
            ));
        }
        if !allowed(name) || !allowed(value) {
            return reject(format!(
                "invalid tag `{}`: only letters, digits, spaces and + - = . _ : / @ are allowed",
                name.escape_debug()
            ));
        }
        if name.to_ascii_lowercase().starts_with("aws:") {
            return reject(format!("invalid tag `{name}`: names that begin with `aws:` are reserved"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_tags_at_the_limits_and_rejects_invalid_ones() {
        let check_one = |name: &str, value: &str| check([(name, value)].into_iter(), 1).map_err(|error| error.code);
        let (long, longer) = ("é".repeat(NAME_MAX), "é".repeat(NAME_MAX + 1));
        for (name, value) in [("a", ""), ("team/x:y@z", "a b+c=d"), (&*long, &*"v".repeat(VALUE_MAX))] {
            assert_eq!(check_one(name, value), Ok(()), "{name}");
        }
        for (name, value) in
            [("", "v"), ("a&b", ""), ("a", "\n"), ("AWS:x", ""), (&*longer, ""), ("a", &*"v".repeat(257))]
        {
            assert_eq!(check_one(name, value), Err(ErrorCode::InvalidTag), "{name}");
        }
        assert!(check([("a", ""), ("b", "")].into_iter(), 1).is_err());
    }
}
