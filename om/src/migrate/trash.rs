//! Presumes the original path of an entry in a trash that has no record of it.
//!
//! Moves to a trash record that path since layout version 5. No migration can add it to older entries, because their
//! place in the trash is ambiguous: it may start with a name of the bucket, and any component may have got a numeric
//! suffix.

use ozone_common::id::BucketId;
use ozone_iam::{Original, TrashPath};

use crate::core::CoreError;
use crate::core::buckets::link;
use crate::core::command::Address;
use crate::core::transaction::Tx;

/// The longest suffix. Release 0.2.0 appended a 64-bit sequence number.
const SUFFIX_DIGITS_MAX: usize = 20;
/// LIMIT: alternatives for one path. Without it, their total size is quadratic in the path's length.
const ALTERNATIVES_MAX: usize = 256;
/// LIMIT: names of links that a bucket keeps for its trash. A further one replaces the oldest.
const LINKS_MAX: usize = 64;

/// Notes the link, if any, through which a client moves an entry to a trash without a record. Hadoop's clients make the
/// link's name a part of the new path.
pub(crate) fn note_trash_link(tx: &mut Tx<'_>, address: &Address) -> Result<(), CoreError> {
    let (Some(_), source) = link::follow(tx.view, address)? else { return Ok(()) };
    let mut bucket = tx.latest_bucket(BucketId(source.id))?.unwrap_or(source);
    let name = format!("{}/{}", address.volume, address.bucket);
    if bucket.trash_links.contains(&name) {
        return Ok(());
    }
    bucket.trash_links.push(name);
    bucket.trash_links.drain(..bucket.trash_links.len().saturating_sub(LINKS_MAX));
    tx.put_bucket(&bucket)
}

/// The names under which Hadoop's clients know a bucket.
#[derive(Clone, Copy)]
pub(crate) struct BucketNames<'a> {
    /// The bucket's own address.
    pub address: &'a Address,
    /// The links that [`note_trash_link`] has noted, as `VOLUME/BUCKET`.
    pub links: &'a [String],
}

impl BucketNames<'_> {
    /// Returns the presumed original of a path in a trash. A user knows what she has deleted herself, so links that the
    /// bucket has not noted count only unless `is_for_deleter`.
    pub fn presume(&self, path: &[u8], is_for_deleter: bool) -> Original {
        let typed_in = |path: &[u8]| typed(path).map_or_else(Vec::new, without_suffixes);
        let mut pending = typed_in(path);
        // The paths that lose no digits are the most likely, so the limit must cut them last.
        pending.reverse();
        let mut found: Vec<Vec<u8>> = Vec::new();
        while let Some(typed) = pending.pop().filter(|_| found.len() < ALTERNATIVES_MAX) {
            let rest = without_reserved(&typed);
            // Hadoop's clients know the bucket `tmp/tmp` as `/tmp`.
            let links = self.links.iter().flat_map(|link| [Some(link.as_str()), (link == "tmp/tmp").then_some("tmp")]);
            let known = [Some(rest), self.without_own(rest)].into_iter().chain(links.map(|name| below(rest, name?)));
            let unknown = [Some(&typed[..]), without_components(rest, 2), below(rest, "tmp")];
            for key in known.chain(unknown.into_iter().filter(|_| !is_for_deleter)).flatten() {
                if !key.is_empty() && !found.iter().any(|known| known == key) {
                    pending.extend(typed_in(key).into_iter().rev());
                    found.push(key.to_vec());
                }
            }
        }
        let path = self.most_likely(path).to_vec();
        found.retain(|other| *other != path);
        Original { path, alternatives: Some(found), region: Vec::new() }
    }

    /// Returns the path that an entry has had, unless it got a suffix or was deleted through a link.
    pub fn most_likely<'p>(&self, mut path: &'p [u8]) -> &'p [u8] {
        while let Some(typed) = typed(path) {
            let rest = without_reserved(typed);
            path = self.without_own(rest).unwrap_or(rest);
        }
        path
    }

    /// Removes the bucket's own name from the start of a path.
    fn without_own<'p>(&self, typed: &'p [u8]) -> Option<&'p [u8]> {
        let Address { volume, bucket } = self.address;
        let in_volume = below(typed, volume.as_str())?;
        let key = below(in_volume, bucket.as_str()).or((volume.as_str() == "tmp").then_some(in_volume));
        key.filter(|key| !key.is_empty())
    }
}

fn typed(path: &[u8]) -> Option<&[u8]> {
    TrashPath::parse(path)?.typed
}

/// Returns the part of `path` that follows `directory` and a slash.
fn below<'p>(path: &'p [u8], directory: &str) -> Option<&'p [u8]> {
    path.strip_prefix(directory.as_bytes())?.strip_prefix(b"/")
}

fn without_components(path: &[u8], count: usize) -> Option<&[u8]> {
    path.splitn(count + 1, |byte| *byte == b'/').nth(count)
}

/// Removes `.reserved/raw/` and `.reserved/volumes/VOLUME/BUCKET/` from the start of a path.
fn without_reserved(path: &[u8]) -> &[u8] {
    let path = path.strip_prefix(b".reserved/raw/").unwrap_or(path);
    path.strip_prefix(b".reserved/volumes/").and_then(|rest| without_components(rest, 2)).unwrap_or(path)
}

/// Returns `path`, and each path from which it results by appending digits to one component.
fn without_suffixes(path: &[u8]) -> Vec<Vec<u8>> {
    let mut paths = vec![path.to_vec()];
    let mut start = 0;
    for component in path.split(|byte| *byte == b'/') {
        let end = start + component.len();
        let found = component.iter().skip(1).rev().take_while(|byte| byte.is_ascii_digit()).count();
        let counts = (1..=found.min(SUFFIX_DIGITS_MAX)).take(ALTERNATIVES_MAX - paths.len());
        paths.extend(counts.map(|count| [&path[..end - count], &path[end..]].concat()));
        start = end + 1;
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::test_support::address;

    fn presumed(path: &str, links: &[String], is_for_deleter: bool) -> Vec<String> {
        let address = &address(&("vol".into(), "buc".into()));
        let Original { path, alternatives, .. } =
            BucketNames { address, links }.presume(path.as_bytes(), is_for_deleter);
        [path].into_iter().chain(alternatives.unwrap()).map(|path| String::from_utf8(path).unwrap()).collect()
    }

    #[test]
    fn any_trailing_digits_can_be_a_suffix_up_to_a_limit() {
        assert_eq!(presumed(".Trash/u/Current/a12/7", &[], true), ["a12/7", "a1/7", "a/7"]);
        assert_eq!(without_suffixes("a12/".repeat(1000).as_bytes()).len(), ALTERNATIVES_MAX);
    }

    #[test]
    fn a_link_at_tmp_has_a_short_name() {
        assert_eq!(presumed("user/u/.Trash/260101/tmp/hr/x", &["tmp/tmp".to_owned()], true), ["tmp/hr/x", "hr/x"]);
    }

    #[test]
    fn finds_the_key_behind_each_name_that_a_client_can_type() {
        let names = ["", "vol/buc/", "tmp/", "tmp17/", "any/link/", ".reserved/volumes/vol/buc/", ".reserved9/raw/"];
        let trashes =
            [".Trash/u/Current/", "user/u/.Trash/Current/", ".Trash/w/Current/vol/buc/user5/u/.Trash/Current/"];
        for path in trashes.iter().flat_map(|trash| names.map(|name| format!("{trash}{name}hr/pay"))) {
            assert!(presumed(&path, &[], false).contains(&"hr/pay".to_owned()), "{path}");
        }
    }
}
