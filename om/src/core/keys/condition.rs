//! Evaluates a command's preconditions against the existing key (see "Conditional requests" in the S3 User Guide).

use ozone_common::name::KeyName;
use ozone_common::{Error, ErrorCode};

use crate::core::command::Conditions;
use crate::tables::key::KeyRow;

/// Returns the error for a key that does not exist.
pub(crate) fn key_not_found(key: &KeyName) -> Error {
    Error::new(ErrorCode::KeyNotFound, format!("key `{key}` does not exist"))
}

/// The state that a delete requires of its entry, which must not be an open file either.
#[derive(Clone, Copy, Debug)]
pub enum DeleteCondition {
    /// It is a file whose data has this generation.
    ClosedAt(u64),
    /// It has this revision, and so the same data and metadata.
    Revision(u64),
}

impl DeleteCondition {
    pub(crate) fn holds(self, row: &KeyRow) -> bool {
        !row.is_open()
            && match self {
                Self::ClosedAt(generation) => row.client_generation() == generation && !row.is_subdirectory(),
                Self::Revision(revision) => row.revision() == revision,
            }
    }
}

impl Conditions {
    /// Checks the preconditions against the key's row, which is `None` if the key does not exist.
    ///
    /// # Errors
    /// `KeyAlreadyExists`, `KeyNotFound`, `PreconditionFailed` or `KeyChanged`, for the first precondition that fails.
    pub fn check(&self, key: &KeyName, existing: Option<&KeyRow>) -> Result<(), Error> {
        let Some(row) = existing else {
            let must_exist = self.if_present || self.if_match.is_some() || self.if_generation != 0;
            return if must_exist { Err(key_not_found(key)) } else { Ok(()) };
        };
        if self.if_absent {
            return Err(Error::new(ErrorCode::KeyAlreadyExists, format!("key `{key}` already exists")));
        }
        if let Some((md5, parts)) = &self.if_match
            && (*md5 != row.content.etag_md5 || *parts != row.content.etag_parts || md5.is_empty())
        {
            let message = format!("ETag of key `{key}` does not match the If-Match condition");
            return Err(Error::new(ErrorCode::PreconditionFailed, message));
        }
        if let Some((md5, parts)) = &self.if_none_match
            && *md5 == row.content.etag_md5
            && *parts == row.content.etag_parts
        {
            let message = format!("ETag of key `{key}` matches the If-None-Match condition");
            return Err(Error::new(ErrorCode::PreconditionFailed, message));
        }
        if ![0, row.client_generation(), row.content.restored_from].contains(&self.if_generation) {
            let message =
                format!("key `{key}` has generation {}, expected {}", row.client_generation(), self.if_generation);
            return Err(Error::new(ErrorCode::KeyChanged, message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::key::{Content, Identity};

    #[test]
    fn checks_each_condition_against_missing_and_existing_key() {
        let key = KeyName::new("k").unwrap();
        let row = KeyRow {
            identity: Identity { generation: 5, ..Identity::default() },
            content: Content { etag_md5: vec![1; 16].into(), etag_parts: 2, ..Content::default() },
            ..KeyRow::default()
        };
        let md5 = |byte, parts| Some((vec![byte; 16].into(), parts));
        let none = Conditions::default();
        for (conditions, absent, present) in [
            (none.clone(), None, None),
            (Conditions { if_absent: true, ..none.clone() }, None, Some(ErrorCode::KeyAlreadyExists)),
            (Conditions { if_present: true, ..none.clone() }, Some(ErrorCode::KeyNotFound), None),
            (Conditions { if_match: md5(1, 2), ..none.clone() }, Some(ErrorCode::KeyNotFound), None),
            (Conditions { if_none_match: md5(1, 2), ..none.clone() }, None, Some(ErrorCode::PreconditionFailed)),
            (Conditions { if_none_match: md5(1, 0), ..none.clone() }, None, None),
            (
                Conditions { if_match: md5(1, 0), ..none.clone() },
                Some(ErrorCode::KeyNotFound),
                Some(ErrorCode::PreconditionFailed),
            ),
            (
                Conditions { if_match: md5(2, 2), ..none.clone() },
                Some(ErrorCode::KeyNotFound),
                Some(ErrorCode::PreconditionFailed),
            ),
            (Conditions { if_generation: 5, ..none.clone() }, Some(ErrorCode::KeyNotFound), None),
            (Conditions { if_generation: 6, ..none }, Some(ErrorCode::KeyNotFound), Some(ErrorCode::KeyChanged)),
        ] {
            assert_eq!(conditions.check(&key, None).err().map(|error| error.code), absent, "{conditions:?}");
            assert_eq!(conditions.check(&key, Some(&row)).err().map(|error| error.code), present, "{conditions:?}");
        }
    }
}
