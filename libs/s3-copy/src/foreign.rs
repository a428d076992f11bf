//! Recognizes the copies in a store that assigns its own version IDs and times.
//!
//! A version's copy has a *label* in its user metadata. A delete marker has no metadata, so it is known by its position
//! after a labelled version.

use std::collections::HashMap;

use http::Method;

use crate::copier::Copier;
use crate::error::Result;
use crate::listing::Version;
use crate::store::text;

/// The source's time in milliseconds and its version ID, separated by `-`.
pub(crate) const LABEL: &str = "x-amz-meta-ozone-source";

pub(crate) fn label(version: &Version) -> String {
    format!("{}-{}", version.modified_ms, version.id)
}

/// What the label of a copy says.
#[derive(Clone, Copy, Default)]
struct Origin {
    /// The index of the original, if the source still has it.
    index: Option<usize>,
    modified_ms: Option<u64>,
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
        let indexes: HashMap<_, _> = source.iter().map(label).zip(0..).collect();
        let (mut origins, mut end) = (Vec::new(), source.len());
        for copy in target.iter().rev() {
            // A version that was imported from this store has its ID and time there.
            let mut found = Some(label(copy)).filter(|own| indexes.contains_key(own));
            if found.is_none() && !copy.is_marker {
                let head = self.target.object(Method::HEAD, key).query("versionId", &copy.id).fetch().await?;
                found = text(head.headers(), LABEL).map(str::to_owned);
            }
            // A late duplicate hides the newer versions below it, which are therefore copied again.
            let index = found.as_ref().and_then(|label| indexes.get(label).copied()).filter(|index| *index < end);
            origins.push(Origin { index, modified_ms: found.and_then(|label| label.split('-').next()?.parse().ok()) });
            end = index.unwrap_or(end);
            if index.is_some_and(|index| index <= changed) {
                break;
            }
        }
        origins.reverse();
        target.drain(..target.len() - origins.len());
        assign(source, target, &origins);
        Ok(end <= changed && end < source.len())
    }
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
            None => copy.id = format!(" {copy_id}"),
        }
        copy.copy_id = Some(copy_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::history;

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
            };
            let origins: Vec<_> = target.iter().map(origin).collect();
            assign(&source, &mut target, &origins);
            assert_eq!(target.iter().map(|copy| &*copy.id).collect::<Vec<_>>().join(","), expected);
        }
    }
}
