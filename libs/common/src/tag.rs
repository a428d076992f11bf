//! Tags of objects and buckets: names with values, within S3's limits (S3 User Guide, "Categorizing your objects using tags").

use crate::{Error, ErrorCode};

/// LIMIT: tags of an object.
pub const OBJECT_TAGS_MAX: usize = 10;
/// LIMIT: tags of a bucket.
pub const BUCKET_TAGS_MAX: usize = 50;
/// LIMIT: characters of a tag's name,
const NAME_MAX: usize = 128;
/// and of its value.
const VALUE_MAX: usize = 256;

/// Checks tags as a whole.
///
/// # Errors
/// `InvalidTag`, which says what is wrong and what would be right.
pub fn check<'a>(tags: impl ExactSizeIterator<Item = (&'a str, &'a str)>, most: usize) -> Result<(), Error> {
    let refuse = |text: String| Err(Error::new(ErrorCode::InvalidTag, text));
    if tags.len() > most {
        return refuse(format!("{} tags; {most} are the most", tags.len()));
    }
    for (name, value) in tags {
        let allowed = |text: &str| text.chars().all(|c| c.is_alphanumeric() || c == ' ' || "+-=._:/@".contains(c));
        if name.is_empty() || name.chars().count() > NAME_MAX || value.chars().count() > VALUE_MAX {
            return refuse(format!("tag `{name}`: a name has 1 to {NAME_MAX} characters, a value at most {VALUE_MAX}"));
        }
        if !allowed(name) || !allowed(value) {
            return refuse(format!(
                "tag `{}`: letters, digits, blanks and + - = . _ : / @ are possible",
                name.escape_debug()
            ));
        }
        if name.to_ascii_lowercase().starts_with("aws:") {
            return refuse(format!("tag `{name}`: names that begin with `aws:` are reserved"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_at_the_bound_and_beyond() {
        let one = |name: &str, value: &str| check([(name, value)].into_iter(), 1).map_err(|error| error.code);
        let (long, longer) = ("é".repeat(NAME_MAX), "é".repeat(NAME_MAX + 1));
        for (name, value) in [("a", ""), ("team/x:y@z", "a b+c=d"), (&*long, &*"v".repeat(VALUE_MAX))] {
            assert_eq!(one(name, value), Ok(()), "{name}");
        }
        for (name, value) in
            [("", "v"), ("a&b", ""), ("a", "\n"), ("AWS:x", ""), (&*longer, ""), ("a", &*"v".repeat(257))]
        {
            assert_eq!(one(name, value), Err(ErrorCode::InvalidTag), "{name}");
        }
        assert!(check([("a", ""), ("b", "")].into_iter(), 1).is_err());
    }
}
