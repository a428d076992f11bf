//! Decides what makes a key's history in the target equal to that in the source. No step deletes a version with data,
//! or puts an older version above a newer one.

use std::collections::HashMap;

use crate::listing::{NULL, Version};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step<'a> {
    /// Both sides have the version, but its tags and lock may differ.
    Compare(&'a Version),
    /// The version becomes the target's latest.
    Copy(&'a Version),
    /// The source has removed this marker, which is the target's latest version, and which hides the given one.
    Reveal(&'a Version, &'a Version),
    /// Only the target has the version.
    Keep(&'a Version),
    /// The difference must remain, for this reason.
    Conflict(&'a Version, Conflict),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Conflict {
    Buried,
    SameId,
    Older,
    Hidden,
}

impl Conflict {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Buried => "the target already has later versions of the key",
            Self::SameId => "the target has another version with this ID",
            Self::Older => "the target has a newer version that the source lacks",
            Self::Hidden => "it is current only in the source; check and delete the later, kept ones",
        }
    }
}

/// Returns the steps in order. Both histories start with the oldest version.
pub(crate) fn plan<'a>(source: &'a [Version], mut target: &'a [Version]) -> Vec<Step<'a>> {
    let by_id = |versions: &'a [Version]| versions.iter().map(|it| (&*it.id, it)).collect::<HashMap<_, _>>();
    let originals = by_id(source);
    let copies = by_id(target);
    let is_copied = |version: &Version| copies.get(&*version.id).is_some_and(|copy| version.matches(copy));
    let (old, new) = source.split_at(source.iter().rposition(is_copied).map_or(0, |newest| newest + 1));
    let mut steps = Vec::new();
    while let [.., hidden, marker] = target
        && marker.is_marker
        && !originals.contains_key(&*marker.id)
        && new.is_empty()
        && old.last().is_some_and(|current| !current.is_marker)
    {
        steps.push(Step::Reveal(marker, hidden));
        target = &target[..target.len() - 1];
    }
    steps.extend(target.iter().filter(|copy| !originals.contains_key(&*copy.id)).map(Step::Keep));
    steps.extend(old.iter().map(|version| match is_copied(version) {
        true => Step::Compare(copies.get(&*version.id).filter(|copy| copy.copy_id.is_some()).unwrap_or(&version)),
        false => Step::Conflict(version, Conflict::Buried),
    }));
    // The target's latest version, unless the source's history continues from it.
    let diverged = target.last().filter(|latest| old.last().is_none_or(|common| common.id != latest.id));
    steps.extend(new.iter().map(|version| {
        if version.id != NULL && copies.contains_key(&*version.id) {
            Step::Conflict(version, Conflict::SameId)
        } else if diverged.is_some_and(|latest| latest.modified_ms > version.modified_ms) {
            Step::Conflict(version, Conflict::Older)
        } else {
            Step::Copy(version)
        }
    }));
    if let (Some(latest), Some(current), []) = (diverged, old.last(), new)
        && !(latest.is_marker && current.is_marker)
    {
        steps.push(Step::Conflict(current, Conflict::Hidden));
    }
    steps
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Parses versions such as `a1`: an ID and a time. An uppercase ID is a marker's, and `n` is `null`.
    pub fn history(text: &str) -> Vec<Version> {
        let version = |word: &str| Version {
            id: word[..1].replace('n', NULL),
            modified_ms: word[1..].parse().unwrap(),
            is_marker: word.starts_with(char::is_uppercase),
            ..Version::default()
        };
        text.split_whitespace().map(version).collect()
    }

    #[test]
    fn copies_only_on_top_and_removes_only_markers() {
        for (source, target, expected) in [
            ("a1 B2 c2", "", "+a +B +c"),
            ("a5 b1", "a5", "=a +b"),
            ("b2 c3", "a1 b2", "?a =b +c"),
            ("", "a1 B2", "?a ?B"),
            ("a1", "a1 B2 C3", "-C -B =a"),
            ("a1 c3", "a1 B2", "?B =a +c"),
            ("a1", "a1 b2", "?b =a !a"),
            ("a1 B2", "a1 B2 C3", "?C =a =B"),
            ("a1 b2", "b2", "!a =b"),
            ("a1 b2 d4", "a1 c3", "?c =a !b +d"),
            ("a2", "a1", "!a"),
            ("n2", "n1", "+null"),
            ("n1", "n2", "!null"),
            ("a2 n3", "n1 a2", "=a +null"),
        ] {
            let describe = |step| match step {
                Step::Compare(version) => format!("={}", version.id),
                Step::Copy(version) => format!("+{}", version.id),
                Step::Reveal(marker, _) => format!("-{}", marker.id),
                Step::Keep(version) => format!("?{}", version.id),
                Step::Conflict(version, _) => format!("!{}", version.id),
            };
            let histories = (history(source), history(target));
            let steps: Vec<_> = plan(&histories.0, &histories.1).into_iter().map(describe).collect();
            assert_eq!(steps.join(" "), expected, "`{source}` to `{target}`");
        }
    }
}
