//! Recognizes the copies in a store that assigns its own version IDs and times.
//!
//! A version's copy has a *label*, which names its original. A delete marker has no metadata, so it is known by its
//! position after a labelled version. A version without a label never counts as a copy, because equal sizes and ETags
//! do not show which version it is.

use std::collections::{HashMap, HashSet};

use http::Method;

use crate::copier::Copier;
use crate::error::Result;
use crate::listing::{NULL, Version};
use crate::metadata::Metadata;
use crate::store::{Bucket, text};

/// Returns the source's time in milliseconds and its version ID, separated by `-`.
pub(crate) fn label(version: &Version) -> String {
    format!("{}-{}", version.modified_ms, version.id)
}

/// What the label of a copy says.
#[derive(Clone, Copy, Default)]
pub(crate) struct Origin {
    /// The index of the original, if the source still has it.
    pub index: Option<usize>,
    modified_ms: Option<u64>,
    /// See [`Version::lacks_label`].
    lacks_label: bool,
}

/// Finds the originals of the copies of one key.
pub(crate) struct Originals {
    indexes: HashMap<String, usize>,
}

impl Originals {
    pub fn new(versions: &[Version]) -> Self {
        Self { indexes: versions.iter().map(label).zip(0..).collect() }
    }

    /// Returns the origin of a version in `bucket`. Its index is below `end`.
    pub async fn find(&self, bucket: &Bucket, key: &[u8], copy: &Version, end: usize) -> Result<Origin> {
        // A version that was imported from this store has its ID and time there.
        let mut found = Some(label(copy)).filter(|own| self.indexes.contains_key(own));
        if found.is_none() && !copy.is_marker {
            let head = match bucket.object(Method::HEAD, key).query("versionId", &copy.id).fetch().await {
                // It needs a customer's key, so it is no copy.
                Err(error) if error.status() == 400 => return Ok(Origin::default()),
                head => Metadata(head?.into_parts().0.headers),
            };
            found = head.label();
            if found.is_none() {
                let lacks_label = self.indexes.keys().any(|label| head.is_too_large_for(label));
                return Ok(Origin { lacks_label, ..Origin::default() });
            }
        }
        let index = found.as_ref().and_then(|label| self.indexes.get(label).copied());
        let modified_ms = found.and_then(|label| label.split('-').next()?.parse().ok());
        Ok(Origin { index: index.filter(|index| *index < end), modified_ms, lacks_label: false })
    }
}

impl Copier {
    /// Gives the copies in `target` the identity of their originals, and removes those before the last copy of a version
    /// up to `source[changed]`. Returns whether there is such a copy.
    pub async fn identify(
        &self,
        key: &[u8],
        source: &[Version],
        target: &mut Vec<Version>,
        changed: usize,
    ) -> Result<bool> {
        let originals = Originals::new(source);
        let mut origins = Vec::new();
        let mut end = source.len();
        for copy in target.iter().rev() {
            // A late duplicate hides the newer versions below it, which are therefore copied again.
            let origin = originals.find(&self.target, key, copy, end).await?;
            origins.push(origin);
            end = origin.index.unwrap_or(end);
            if origin.index.is_some_and(|index| index <= changed) {
                break;
            }
        }
        origins.reverse();
        target.drain(..target.len() - origins.len());
        assign(source, target, &origins);
        Ok(end <= changed && end < source.len())
    }

    /// Returns the copies in `target` whose originals had one of the `times`, and are no longer in `source`.
    pub async fn erased_copies<'v>(
        &self,
        key: &[u8],
        (source, target): (&[Version], &'v [Version]),
        times: &HashSet<u64>,
    ) -> Result<Vec<&'v Version>> {
        let originals = Originals::new(source);
        let mut erased = Vec::new();
        for copy in target {
            let Origin { index, modified_ms, .. } = originals.find(&self.target, key, copy, source.len()).await?;
            erased.extend((index.is_none() && modified_ms.is_some_and(|ms| times.contains(&ms))).then_some(copy));
        }
        Ok(erased)
    }

    /// For an import, gives the versions that were replicated from the target the identity that they have there.
    pub async fn recognize(&self, key: &[u8], source: &mut Vec<Version>, target: &[Version]) -> Result<()> {
        let originals = Originals::new(target);
        // An import has made the copies of these, and replication the others.
        let is_own = |version: &Version| version.id == NULL || originals.indexes.contains_key(&label(version));
        let own: HashSet<_> = source.iter().filter(|version| is_own(version)).map(label).collect();
        if target.iter().all(|version| own.contains(&label(version))) {
            return Ok(());
        }
        let mut distinct = Vec::new();
        let mut origins = Vec::new();
        let mut seen = HashSet::new();
        for copy in source.iter() {
            let origin = originals.find(&self.source, key, copy, target.len()).await?;
            // A timeout can leave a version twice.
            if origin.index.is_none_or(|index| seen.insert(index)) {
                distinct.push(copy.clone());
                origins.push(origin);
            }
        }
        if origins.iter().zip(&distinct).all(|(origin, copy)| origin.index.is_none() || is_own(copy) && copy.id != NULL)
        {
            return Ok(());
        }
        *source = distinct.clone();
        assign(target, source, &origins);
        for ((version, listed), origin) in source.iter_mut().zip(distinct).zip(origins) {
            let is_unknown = origin.index.is_none() && version.id.starts_with(' ');
            if is_unknown || label(version) == label(&listed) {
                *version = listed;
            }
        }
        Ok(())
    }
}

/// Returns the latest version of a key that another store does not list. MinIO stores `a/b` beside `a`, but omits it
/// from listings.
pub(crate) async fn unlisted_latest(bucket: &Bucket, key: &[u8]) -> Result<Option<Version>> {
    if !key.contains(&b'/') {
        return Ok(None);
    }
    Ok(bucket.object(Method::HEAD, key).find_latest().await?.map(|head| Version {
        id: text(&head, "x-amz-version-id").unwrap_or(NULL).to_owned(),
        etag: text(&head, "etag").unwrap_or_default().trim_matches('"').to_owned(),
        is_marker: text(&head, "x-amz-delete-marker") == Some("true"),
        size: Metadata(head).number("content-length").unwrap_or(0),
        ..Version::default()
    }))
}

/// Returns whether the store seems to have dropped the label of `version` twice. Each later change of the key would
/// otherwise send the version again.
pub(crate) fn loses_label(version: &Version, target: &[Version]) -> bool {
    let may_be_copy =
        |it: &&Version| it.lacks_label && it.size == version.size && it.modified_ms >= version.modified_ms;
    !version.is_marker && target.iter().filter(may_be_copy).count() > 1
}

fn assign(source: &[Version], target: &mut [Version], origins: &[Origin]) {
    let mut next = 0;
    for (position, (copy, origin)) in target.iter_mut().zip(origins).enumerate() {
        let precedes_later = |marker: &Version| {
            origins[position..].iter().find_map(|later| later.modified_ms).is_none_or(|ms| marker.modified_ms <= ms)
        };
        let is_next = copy.is_marker && source.get(next).is_some_and(|it| it.is_marker && precedes_later(it));
        let copy_id = std::mem::take(&mut copy.id);
        match origin.index.or(is_next.then_some(next)) {
            Some(index) => (*copy, next) = (source[index].clone(), index + 1),
            // No ID of the source has a space.
            None => (copy.id, copy.lacks_label) = (format!(" {copy_id}"), origin.lacks_label),
        }
        copy.copy_id = Some(copy_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::history;

    #[test]
    fn only_two_later_copies_without_labels_hold_back_a_version() {
        for (target, lacks_label, expected) in
            [("x5 y6", true, true), ("x5 y6", false, false), ("x4 y6", true, false), ("x6", true, false)]
        {
            let mut copies = history(target);
            assign(&[], &mut copies, &[Origin { lacks_label, ..Origin::default() }; 2]);
            assert_eq!(loses_label(&history("a5")[0], &copies), expected, "{target}");
        }
    }

    #[test]
    fn markers_are_known_by_their_position() {
        // A version in the target stands for its label, and `M0` for any marker.
        for (source, target, expected) in [
            ("A1 b2 C3 D4", "M0 b2 M0", "A,b,C"),
            ("a1", "a1 M0", "a, M"),
            ("a1 b3 C4", "a1 M0", "a, M"),
            ("a1 C3", "a1 b2 M0", "a, b,C"),
            ("a1 D4", "a1 M0 c3", "a, M, c"),
        ] {
            let (source, mut target) = (history(source), history(target));
            let origin = |copy: &Version| Origin {
                index: source.iter().position(|version| version.id == copy.id),
                modified_ms: (!copy.is_marker).then_some(copy.modified_ms),
                lacks_label: false,
            };
            let origins: Vec<_> = target.iter().map(origin).collect();
            assign(&source, &mut target, &origins);
            assert_eq!(target.iter().map(|copy| &*copy.id).collect::<Vec<_>>().join(","), expected);
        }
    }
}
