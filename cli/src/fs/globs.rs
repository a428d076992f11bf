//! Expands globs as Hadoop's `FileSystem.globStatus` does. The `glob` crate matches single names, but supports neither
//! braces nor backslash escapes, so this module resolves them first.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use glob::Pattern;
use ozone_client::fs::path::ResolvedPath;
use ozone_common::{Error, ErrorCode};

use super::list::{for_each_entry, skip_unlistable_bucket};
use super::{FsShell, address};
use crate::exit::Usage;

/// LIMIT: maximum number of paths that one glob may match, at any of its levels.
const MATCHES_MAX: usize = 1_000_000;
/// LIMIT: maximum number of alternatives that the braces of one glob may expand to.
const ALTERNATIVES_MAX: usize = 10_000;

/// One path component of a glob.
enum Component {
    Name(String),
    Wildcard(Pattern),
}

/// Replaces each glob in `paths` with its matches. Fails if a glob matches nothing.
pub async fn expand(shell: &FsShell, paths: &[String]) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for path in paths {
        all.extend(expand_one(shell, path, false).await?);
    }
    Ok(all)
}

/// Returns the paths that a glob matches, sorted. A path without wildcards is returned as it is, even if it does not
/// exist.
pub async fn expand_one(shell: &FsShell, path: &str, allow_no_match: bool) -> Result<Vec<String>> {
    shell.resolve_checked(path).await?;
    let (origin, glob) = address::split(path);
    if !glob.contains(['*', '?', '[', '{', '\\']) {
        return Ok(vec![path.to_owned()]);
    }
    let mut all = BTreeSet::new();
    for parts in parse(glob).map_err(|reason| Usage(format!("invalid glob `{path}`: {reason}")))? {
        all.extend(walk(shell, origin, &parts).await.with_context(|| format!("`{path}`"))?);
        ensure!(all.len() <= MATCHES_MAX, "`{path}`: more than {MATCHES_MAX} paths match");
    }
    if all.is_empty() && !allow_no_match {
        return Err(Error::new(ErrorCode::KeyNotFound, format!("`{path}`: No such file or directory")).into());
    }
    Ok(all.into_iter().collect())
}

async fn walk(shell: &FsShell, origin: &str, parts: &[Component]) -> Result<Vec<String>> {
    let mut found = vec![origin.to_owned()];
    for (index, part) in parts.iter().enumerate() {
        let is_last = index + 1 == parts.len();
        for parent in std::mem::take(&mut found) {
            match part {
                Component::Name(name) => {
                    let path = format!("{parent}/{name}");
                    if !is_last || shell.fs.try_status(&shell.context(), &shell.resolve(&path)?).await?.is_some() {
                        found.push(path);
                    }
                }
                Component::Wildcard(pattern) => add_matches(shell, &parent, pattern, is_last, &mut found).await?,
            }
        }
    }
    Ok(found)
}

/// Adds the entries of `parent` that match `pattern` to `found`. Unless `is_last`, adds only directories that can be
/// listed.
async fn add_matches(
    shell: &FsShell,
    parent: &str,
    pattern: &Pattern,
    is_last: bool,
    found: &mut Vec<String>,
) -> Result<()> {
    let location = shell.resolve(&format!("{parent}/"))?;
    if shell.fs.try_status(&shell.context(), &location).await?.is_none_or(|status| !status.is_directory) {
        return Ok(());
    }
    for_each_entry(shell, &location, async |entry| {
        let name = String::from_utf8_lossy(&entry.name);
        let is_match = (is_last || entry.is_directory) && pattern.matches(&name);
        if !is_match {
            return Ok(());
        }
        if !is_last
            && matches!(location, ResolvedPath::Volume(_))
            && let Err(error) = shell.fs.list(&shell.context(), &location.join(&entry.name)?, b"", 1).await
        {
            return skip_unlistable_bucket(&location, Err(error.into()));
        }
        ensure!(std::str::from_utf8(&entry.name).is_ok(), "matching name `{name}` is not valid UTF-8");
        ensure!(found.len() < MATCHES_MAX, "more than {MATCHES_MAX} paths match");
        found.push(format!("{parent}/{name}"));
        Ok(())
    })
    .await
}

/// A glob that matches single names.
pub struct NameGlob(Vec<Vec<Component>>);

impl NameGlob {
    /// Parses a glob.
    pub fn new(glob: &str) -> Result<Self, Usage> {
        parse(glob).map(Self).map_err(|reason| Usage(format!("invalid glob `{glob}`: {reason}")))
    }

    /// Returns whether the whole of `name` matches.
    pub fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|alternative| match &alternative[..] {
            [Component::Name(literal)] => literal == name,
            [Component::Wildcard(pattern)] => pattern.matches(name),
            _ => false,
        })
    }
}

/// Expands the braces in a glob, and returns the components of each alternative.
fn parse(path: &str) -> Result<Vec<Vec<Component>>, &'static str> {
    let mut pending = vec![path.split('/').filter(|name| !name.is_empty()).collect::<Vec<_>>().join("/")];
    let mut all = Vec::new();
    while let Some(text) = pending.pop() {
        match expand_first_braces(&text)? {
            Some(alternatives) => pending.extend(alternatives),
            None => all.push(text.split('/').map(parse_component).collect::<Result<Vec<_>, _>>()?),
        }
        if all.len() + pending.len() > ALTERNATIVES_MAX {
            return Err("the braces expand to too many alternatives");
        }
    }
    Ok(all)
}

/// Expands the first pair of braces into one text per alternative. Returns `None` if there are no braces.
fn expand_first_braces(text: &str) -> Result<Option<Vec<String>>, &'static str> {
    let mut depth = 0;
    let mut in_class = false;
    let mut is_escaped = false;
    let mut separators: Vec<usize> = Vec::new();
    for (index, character) in text.char_indices() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '[' | ']' => in_class = character == '[',
            _ if in_class => {}
            '{' => {
                separators.extend((depth == 0).then_some(index));
                depth += 1;
            }
            ',' if depth == 1 => separators.push(index),
            '}' if depth > 1 => depth -= 1,
            '}' if depth == 1 => {
                separators.push(index);
                let (before, after) = (&text[..separators[0]], &text[index + 1..]);
                return Ok(Some(
                    separators.windows(2).map(|pair| [before, &text[pair[0] + 1..pair[1]], after].concat()).collect(),
                ));
            }
            _ => {}
        }
    }
    if depth == 0 { Ok(None) } else { Err("unclosed `{`") }
}

fn parse_component(text: &str) -> Result<Component, &'static str> {
    // Otherwise `dir/{a,}` would match `dir` itself.
    if text.is_empty() {
        return Err("an alternative results in an empty path component");
    }
    let mut name = String::new();
    let mut pattern = String::new();
    let mut has_wildcard = false;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        has_wildcard |= matches!(character, '*' | '?' | '[');
        match character {
            // Hadoop treats `**` like `*`.
            '*' if pattern.ends_with('*') => {}
            '*' | '?' => pattern.push(character),
            '[' => {
                let (class, rest) = characters.as_str().split_once(']').ok_or("unclosed `[`")?;
                let (negation, set) = class.strip_prefix(['^', '!']).map_or(("", class), |set| ("!", set));
                if set.is_empty() || set.contains('\\') {
                    return Err("a character class is empty or contains a backslash");
                }
                pattern.extend(["[", negation, set, "]"]);
                characters = rest.chars();
            }
            _ => {
                let literal =
                    if character == '\\' { characters.next().ok_or("trailing backslash")? } else { character };
                name.push(literal);
                pattern += &Pattern::escape(&literal.to_string());
            }
        }
    }
    if has_wildcard {
        Pattern::new(&pattern).map(Component::Wildcard).map_err(|error| error.msg)
    } else {
        Ok(Component::Name(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(glob: &str, path: &str) -> bool {
        parse(glob).unwrap().iter().any(|parts| {
            parts.len() == path.split('/').count()
                && parts.iter().zip(path.split('/')).all(|(part, name)| match part {
                    Component::Name(literal) => literal == name,
                    Component::Wildcard(pattern) => pattern.matches(name),
                })
        })
    }

    #[test]
    fn globs_match_as_in_hadoop() {
        for (glob, hit, miss) in [
            ("/d//part-*/", "d/part-0", "d/part"),
            ("**a", ".a", "b/a"),
            ("?", "é", "ab"),
            ("[a-c][^x][!y]", "byx", "bxx"),
            ("{a/b,c{d,e}}f", "cef", "cf"),
            ("{a/b,c}", "a/b", "a"),
            ("a{,[,}]}", "a,", "ab"),
            (r"\**", "*a", "a"),
            (r"\{a,b}\\", r"{a,b}\", "a"),
        ] {
            assert_eq!((is_match(glob, hit), is_match(glob, miss)), (true, false), "{glob}");
        }
        for invalid in ["[a", "[]", "{a", r"a\", "d/{a,}", "{a,b}".repeat(14).as_str()] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
