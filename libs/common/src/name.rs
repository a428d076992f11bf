//! Volume, bucket and key names, validated on construction.
//!
//! Volume and bucket names follow S3's bucket naming rules. Keys are opaque bytes and are never used as file paths.

use std::fmt;

use bytes::Bytes;

use crate::limits::{NAME_LENGTH_MAX, NAME_LENGTH_MIN, PATH_LENGTH_MAX};
use crate::{Error, ErrorCode};

/// Validates a volume or bucket name. The error is the rule that the name violates.
///
/// S3's "Bucket naming rules" require 3 to 63 characters from `a-z`, `0-9`, `.` and `-`. The first and last must be a
/// letter or digit, a dot must not be next to another dot or a hyphen, and the name must not look like an IPv4 address.
fn validate_name(name: &str) -> Result<(), &'static str> {
    let bytes = name.as_bytes();
    if !(NAME_LENGTH_MIN..=NAME_LENGTH_MAX).contains(&bytes.len()) {
        return Err("must have 3 to 63 characters");
    }
    if !bytes.iter().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-')) {
        return Err("only a-z, 0-9, '.' and '-' are allowed");
    }
    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    if !is_alphanumeric(bytes[0]) || !is_alphanumeric(bytes[bytes.len() - 1]) {
        return Err("must begin and end with a letter or a digit");
    }
    if ["..", ".-", "-."].iter().any(|pair| name.contains(pair)) {
        return Err("'.' must be between letters or digits");
    }
    if name.split('.').count() == 4 && name.split('.').all(|part| part.parse::<u8>().is_ok()) {
        return Err("must not look like an IP address");
    }
    Ok(())
}

macro_rules! name {
    ($(#[$doc:meta])* $t:ident, $what:literal, $code:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $t(String);
        impl $t {
            /// Validates a name.
            ///
            /// # Errors
            /// `InvalidVolumeName` or `InvalidBucketName`, with the rule that the name violates.
            pub fn new(name: impl Into<String>) -> Result<Self, Error> {
                let name = name.into();
                match validate_name(&name) {
                    Ok(()) => Ok(Self(name)),
                    Err(rule) => {
                        let message = format!(concat!("invalid ", $what, " name `{}`: {}"), name.escape_debug(), rule);
                        Err(Error::new(ErrorCode::$code, message))
                    }
                }
            }
            /// Returns the name as a string.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl fmt::Display for $t {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
        impl fmt::Debug for $t {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($t), "({})"), self.0)
            }
        }
    };
}

name!(
    /// The name of a volume, the top level of the namespace.
    VolumeName,
    "volume",
    InvalidVolumeName
);
name!(
    /// The name of a bucket within a volume.
    BucketName,
    "bucket",
    InvalidBucketName
);

/// The volume that contains the buckets created through S3.
pub const S3_VOLUME: &str = "s3v";

/// The extended attribute that stores a POSIX ACL as text.
pub const POSIX_ACL: &str = "system.posix_acl";

/// Splits `DIR/.snapshot/NAME/REST` at its first `.snapshot` component into `DIR/`, `NAME` and `REST`.
///
/// Each of the three may be empty. Returns `None` if the path has no such component. Path resolution and authorization
/// both use this function, because they must interpret a path identically.
pub fn split_snapshot(path: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let is_slash = |byte: &u8| *byte == b'/';
    let ancestors = path.split(is_slash).take_while(|part| *part != b".snapshot");
    let (directory, inside) = path.split_at_checked(ancestors.map(|part| part.len() + 1).sum())?;
    let mut parts = inside.splitn(3, is_slash).skip(1);
    Some((directory, parts.next().unwrap_or_default(), parts.next().unwrap_or_default()))
}

/// A key or path of 1 to 8,000 opaque bytes. Keys are ordered bytewise, as in listings.
///
/// The OM limits new keys to 1,024 bytes. This type allows more, because a key must remain accessible after a directory
/// rename has lengthened its path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyName(Bytes);

impl KeyName {
    /// Validates a key.
    ///
    /// # Errors
    /// `InvalidKeyName` if the key is empty or longer than 8,000 bytes.
    pub fn new(key: impl Into<Bytes>) -> Result<Self, Error> {
        let key = key.into();
        if key.is_empty() {
            return Err(Error::new(ErrorCode::InvalidKeyName, "a key must not be empty"));
        }
        if key.len() > PATH_LENGTH_MAX {
            return Err(Error::new(
                ErrorCode::InvalidKeyName,
                format!("key length of {} bytes exceeds the maximum of {PATH_LENGTH_MAX}", key.len()),
            ));
        }
        Ok(Self(key))
    }
    /// Returns the key's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
    /// Returns a reference-counted handle to the key's bytes.
    pub fn to_shared(&self) -> Bytes {
        self.0.clone()
    }
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}
impl fmt::Debug for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyName({:?})", self.0)
    }
}

/// The directory in the trash for purged Iceberg tables, which is no user's.
pub const PURGED_HOME: &str = ".purged";

/// Returns the name of a user's directory in the trash.
pub fn trash_home(user: &str) -> String {
    match user {
        "" => "anonymous".to_owned(),
        "." | ".." | PURGED_HOME => "_".to_owned(),
        user => user.replace('/', "_"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_bucket_rules() {
        for good in ["abc", "a.b", "0-0", "my-bucket.example", &"a".repeat(63), "1.2.3", "1.2.3.256"] {
            assert!(BucketName::new(good).is_ok(), "{good}");
        }
        for bad in [
            "",
            "ab",
            &"a".repeat(64),
            "Abc",
            "a_b",
            "-ab",
            "ab-",
            ".ab",
            "a..b",
            "a.-b",
            "a-.b",
            "1.2.3.4",
            "añb",
            "a/b",
            "a\0b",
        ] {
            let error = BucketName::new(bad).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidBucketName, "{bad}");
        }
    }

    #[test]
    fn keys_accept_any_bytes_up_to_the_maximum_length() {
        assert!(KeyName::new(vec![0u8, 0xff, b'/']).is_ok());
        assert!(KeyName::new(vec![b'k'; PATH_LENGTH_MAX]).is_ok());
        assert_eq!(KeyName::new(vec![b'k'; PATH_LENGTH_MAX + 1]).unwrap_err().code, ErrorCode::InvalidKeyName);
        assert_eq!(KeyName::new(Bytes::new()).unwrap_err().code, ErrorCode::InvalidKeyName);
    }
}
