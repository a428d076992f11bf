//! The other paths under which policies know an object that is in a snapshot or in the trash.

use ozone_common::name::{split_snapshot, split_trash};

use crate::action::Action;

/// Maximum number of digits that a move to the trash appends to a name: a 64-bit number.
const SUFFIX_DIGITS_MAX: usize = 20;
/// LIMIT: original paths of one path in the trash. Without it, their total size is quadratic in the path's length.
const ORIGINALS_MAX: usize = 256;

/// The other paths of a key or of a listing's prefix.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Aliases {
    /// For a path in a snapshot, the path without `.snapshot/NAME/`. The request must be allowed on both paths.
    pub live: Option<Vec<u8>>,
    /// For a path in the trash, the paths that it may have had before. A `Deny` on any of them denies the request.
    pub originals: Vec<Vec<u8>>,
}

impl Aliases {
    /// Returns the aliases of `path` that matter for `action`. A bucket without directories has no trash, and only the
    /// bucket itself can have snapshots.
    pub fn of(path: &[u8], action: Action, has_directories: bool) -> Self {
        let live = split_snapshot(path)
            .filter(|(directory, name, _)| !name.is_empty() && (has_directories || directory.is_empty()))
            .map(|(directory, _, rest)| [directory, rest].concat());
        // A move to the trash writes there, and must not need the permission to write the original path.
        let trashed = split_trash(live.as_deref().unwrap_or(path))
            .filter(|(_, original)| has_directories && action != Action::PutObject && !original.is_empty());
        let originals = trashed.map_or_else(Vec::new, |(_, original)| without_suffixes(original));
        Self { live, originals }
    }
}

/// Returns `path`, and each path from which it results by appending digits to one component. Both O3 and Hadoop append
/// a number to a name that already exists in the trash.
fn without_suffixes(path: &[u8]) -> Vec<Vec<u8>> {
    let (mut paths, mut start) = (vec![path.to_vec()], 0);
    for component in path.split(|byte| *byte == b'/') {
        let end = start + component.len();
        let digits = component.iter().skip(1).rev().take_while(|byte| byte.is_ascii_digit()).count();
        let digits = digits.min(SUFFIX_DIGITS_MAX).min(ORIGINALS_MAX - paths.len());
        paths.extend((1..=digits).map(|count| [&path[..end - count], &path[end..]].concat()));
        start = end + 1;
    }
    paths
}

/// Returns whether a path below `directory`, which ends in `/`, can be in the trash.
pub fn may_contain_trash(directory: &[u8]) -> bool {
    let mut components = directory.split(|byte| *byte == b'/');
    match components.next() {
        Some(b"user") => matches!(components.nth(1), None | Some(b"" | b".Trash")),
        first => matches!(first, Some(b".Trash")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_original_paths() {
        assert_eq!(without_suffixes("a12/".repeat(1000).as_bytes()).len(), ORIGINALS_MAX);
    }

    #[test]
    fn finds_live_and_original_paths() {
        let cases: [(&str, bool, Option<&str>, &[&str]); 9] = [
            ("a/b", true, None, &[]),
            ("a/.snapshot/s/b", true, Some("a/b"), &[]),
            ("a/.snapshot/s/b", false, None, &[]),
            (".snapshot/s/b", false, Some("b"), &[]),
            (".Trash/u/Current/", true, None, &[]),
            (".Trash/u/Current/a", false, None, &[]),
            (".Trash/u/Current/a12/7", true, None, &["a12/7", "a1/7", "a/7"]),
            ("user/u/.Trash/260101/a/b", true, None, &["a/b"]),
            (".snapshot/s/.Trash/u/Current/a", true, Some(".Trash/u/Current/a"), &["a"]),
        ];
        for (path, has_directories, live, originals) in cases {
            let originals = originals.iter().map(|path| path.as_bytes().to_vec()).collect();
            let expected = Aliases { live: live.map(Vec::from), originals };
            assert_eq!(Aliases::of(path.as_bytes(), Action::GetObject, has_directories), expected, "{path}");
            assert!(Aliases::of(path.as_bytes(), Action::PutObject, has_directories).originals.is_empty());
        }
    }

    #[test]
    fn finds_the_directories_that_can_contain_trash() {
        for directory in [".Trash/", ".Trash/u/Current/a/", "user/", "user/u/", "user/u/.Trash/Current/"] {
            assert!(may_contain_trash(directory.as_bytes()), "{directory}");
        }
        for directory in ["a/", "a/.Trash/", "users/", "user/u/data/"] {
            assert!(!may_contain_trash(directory.as_bytes()), "{directory}");
        }
    }
}
