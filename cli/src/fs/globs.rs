//! Expands globs as Hadoop's `FileSystem.globStatus` does. The `glob` crate matches single names, but supports neither
//! braces nor backslash escapes, so this module resolves them first.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use glob::Pattern;
use ozone_client::fs::path::Place;
use ozone_common::{Error, ErrorCode};

use super::list::{each, pass_over_bucket};
use super::{Tree, address};
use crate::exit::Usage;

/// LIMIT: maximum number of paths that one glob may match, at any of its levels.
const MATCHES_MAX: usize = 1_000_000;
/// LIMIT: maximum number of alternatives that the braces of one glob may expand to.
const ALTERNATIVES_MAX: usize = 10_000;

/// One path component of a glob.
enum Part {
    Name(String),
    Wild(Pattern),
}

/// Replaces each glob in `paths` with its matches. Fails if a glob matches nothing.
pub async fn expand(tree: &Tree, paths: &[String]) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for path in paths {
        all.extend(expand_one(tree, path, false).await?);
    }
    Ok(all)
}

/// Returns the paths that a glob matches, sorted. A path without wildcards is returned as it is, even if it does not
/// exist.
pub async fn expand_one(tree: &Tree, path: &str, may_be_none: bool) -> Result<Vec<String>> {
    tree.find(path)?;
    let (origin, below) = address::split(path);
    if !below.contains(['*', '?', '[', '{', '\\']) {
        return Ok(vec![path.to_owned()]);
    }
    let mut all = BTreeSet::new();
    for parts in parse(below).map_err(|why| Usage(format!("invalid glob `{path}`: {why}")))? {
        all.extend(walk(tree, origin, &parts).await.with_context(|| format!("`{path}`"))?);
        ensure!(all.len() <= MATCHES_MAX, "`{path}`: more than {MATCHES_MAX} paths match");
    }
    if all.is_empty() && !may_be_none {
        return Err(Error::new(ErrorCode::KeyNotFound, format!("`{path}`: No such file or directory")).into());
    }
    Ok(all.into_iter().collect())
}

async fn walk(tree: &Tree, origin: &str, parts: &[Part]) -> Result<Vec<String>> {
    let mut found = vec![origin.to_owned()];
    for (index, part) in parts.iter().enumerate() {
        let is_last = index + 1 == parts.len();
        for parent in std::mem::take(&mut found) {
            match part {
                Part::Name(name) => {
                    let path = format!("{parent}/{name}");
                    if !is_last || tree.fs.look(&tree.context(), &tree.find(&path)?).await?.is_some() {
                        found.push(path);
                    }
                }
                Part::Wild(pattern) => gather(tree, &parent, pattern, is_last, &mut found).await?,
            }
        }
    }
    Ok(found)
}

/// Adds the entries of `parent` that match `pattern` to `found`. Unless `is_last`, adds only directories that can be
/// listed.
async fn gather(tree: &Tree, parent: &str, pattern: &Pattern, is_last: bool, found: &mut Vec<String>) -> Result<()> {
    let place = tree.find(&format!("{parent}/"))?;
    if tree.fs.look(&tree.context(), &place).await?.is_none_or(|status| !status.is_directory) {
        return Ok(());
    }
    each(tree, &place, async |entry| {
        let name = String::from_utf8_lossy(&entry.name);
        let fits = (is_last || entry.is_directory) && pattern.matches(&name);
        if !fits {
            return Ok(());
        }
        if !is_last
            && matches!(place, Place::Volume(_))
            && let Err(error) = tree.fs.list(&tree.context(), &place.join(&entry.name)?, b"", 1).await
        {
            return pass_over_bucket(&place, Err(error.into()));
        }
        ensure!(std::str::from_utf8(&entry.name).is_ok(), "matching name `{name}` is not valid UTF-8");
        ensure!(found.len() < MATCHES_MAX, "more than {MATCHES_MAX} paths match");
        found.push(format!("{parent}/{name}"));
        Ok(())
    })
    .await
}

/// Expands the braces in a glob, and returns the components of each alternative.
fn parse(path: &str) -> Result<Vec<Vec<Part>>, &'static str> {
    let mut pending = vec![path.split('/').filter(|name| !name.is_empty()).collect::<Vec<_>>().join("/")];
    let mut all = Vec::new();
    while let Some(text) = pending.pop() {
        match open_braces(&text)? {
            Some(alternatives) => pending.extend(alternatives),
            None => all.push(text.split('/').map(parse_part).collect::<Result<Vec<_>, _>>()?),
        }
        if all.len() + pending.len() > ALTERNATIVES_MAX {
            return Err("the braces expand to too many alternatives");
        }
    }
    Ok(all)
}

/// Expands the first pair of braces into one text per alternative. Returns `None` if there are no braces.
fn open_braces(text: &str) -> Result<Option<Vec<String>>, &'static str> {
    let (mut depth, mut in_class, mut is_escaped) = (0, false, false);
    let mut cuts: Vec<usize> = Vec::new();
    for (at, letter) in text.char_indices() {
        match letter {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '[' | ']' => in_class = letter == '[',
            _ if in_class => {}
            '{' => {
                cuts.extend((depth == 0).then_some(at));
                depth += 1;
            }
            ',' if depth == 1 => cuts.push(at),
            '}' if depth > 1 => depth -= 1,
            '}' if depth == 1 => {
                cuts.push(at);
                let (before, after) = (&text[..cuts[0]], &text[at + 1..]);
                return Ok(Some(
                    cuts.windows(2).map(|cut| [before, &text[cut[0] + 1..cut[1]], after].concat()).collect(),
                ));
            }
            _ => {}
        }
    }
    if depth == 0 { Ok(None) } else { Err("unclosed `{`") }
}

fn parse_part(text: &str) -> Result<Part, &'static str> {
    // Otherwise `dir/{a,}` would match `dir` itself.
    if text.is_empty() {
        return Err("an alternative results in an empty path component");
    }
    let (mut name, mut pattern) = (String::new(), String::new());
    let mut is_wild = false;
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        is_wild |= matches!(letter, '*' | '?' | '[');
        match letter {
            // Hadoop treats `**` like `*`.
            '*' if pattern.ends_with('*') => {}
            '*' | '?' => pattern.push(letter),
            '[' => {
                let (class, rest) = letters.as_str().split_once(']').ok_or("unclosed `[`")?;
                let (not, set) = class.strip_prefix(['^', '!']).map_or(("", class), |set| ("!", set));
                if set.is_empty() || set.contains('\\') {
                    return Err("a character class is empty or contains a backslash");
                }
                pattern.extend(["[", not, set, "]"]);
                letters = rest.chars();
            }
            _ => {
                let plain = if letter == '\\' { letters.next().ok_or("trailing backslash")? } else { letter };
                name.push(plain);
                pattern += &Pattern::escape(&plain.to_string());
            }
        }
    }
    if is_wild { Pattern::new(&pattern).map(Part::Wild).map_err(|error| error.msg) } else { Ok(Part::Name(name)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(glob: &str, path: &str) -> bool {
        parse(glob).unwrap().iter().any(|parts| {
            parts.len() == path.split('/').count()
                && parts.iter().zip(path.split('/')).all(|(part, name)| match part {
                    Part::Name(own) => own == name,
                    Part::Wild(pattern) => pattern.matches(name),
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
        for wrong in ["[a", "[]", "{a", r"a\", "d/{a,}", "{a,b}".repeat(14).as_str()] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
