//! One value of a policy's resource, with its wildcards and macros.
//!
//! Matching backtracks only to the last `*`, so it takes at most the pattern's length times the name's.

use std::borrow::Cow;

use crate::truth::{Bounds, Truth};

/// LIMIT: Maximum length of a value in bytes. A longer value is unsupported from there on.
pub(crate) const VALUE_MAX: usize = 4096;

// A compiled pattern is UTF-8 with these bytes, which UTF-8 never has, in place of wildcards and macros.
const BASE_FILENAME: u8 = 0xfa;
const FILENAME: u8 = 0xfb;
const OWNER: u8 = 0xfc;
const USER: u8 = 0xfd;
const ONE: u8 = 0xfe;
const STAR: u8 = 0xff;

/// The options of a matcher.
pub(crate) struct Syntax {
    /// Only the matcher of paths honours `isRecursive`.
    pub(crate) is_path: bool,
    pub(crate) has_wildcards: bool,
    pub(crate) ignores_case: bool,
    pub(crate) has_file_macros: bool,
    pub(crate) delimiters: Option<Delimiters>,
}

/// The spelling of macros.
pub(crate) struct Delimiters {
    pub(crate) start: char,
    pub(crate) end: char,
    pub(crate) escape: char,
    pub(crate) prefix: String,
}

/// The values of macros. Ranger reads a `*` or `?` in one as a wildcard, which here makes only a doubtful match.
#[derive(Clone, Copy)]
pub(crate) struct Macros<'a> {
    pub(crate) user: &'a str,
    pub(crate) owner: &'a str,
    pub(crate) is_file: bool,
}

pub(crate) struct Pattern {
    /// If the matcher ignores case, this text is folded, and so must the names be.
    code: Box<[u8]>,
    is_recursive: bool,
    ignores_case: bool,
    names_user: bool,
    names_owner: bool,
    names_file: bool,
    /// The truth of a match, which is `Maybe` if a `*` stands in for an unsupported part.
    certainty: Truth,
}

impl Pattern {
    /// Compiles a value, and adds its unsupported features to `unsupported`.
    pub(crate) fn new(
        value: &str,
        syntax: &Syntax,
        is_recursive: bool,
        has_macros: bool,
        unsupported: &mut Vec<String>,
    ) -> Self {
        let end = value.find("${{").unwrap_or(value.len()).min(value.floor_char_boundary(VALUE_MAX));
        let mut code = compile(&value[..end], syntax, syntax.delimiters.as_ref().filter(|_| has_macros));
        let is_recursive = is_recursive && syntax.is_path;
        if end < value.len() {
            let is_expression = value[end..].starts_with("${{");
            let too_long = || format!("a value longer than {VALUE_MAX} bytes");
            unsupported.push(if is_expression { "a `${{...}}` expression".into() } else { too_long() });
            code.push(STAR);
        } else if is_recursive && value.ends_with('/') {
            code.push(STAR);
        }
        Self {
            is_recursive,
            ignores_case: syntax.ignores_case,
            names_user: code.contains(&USER),
            names_owner: code.contains(&OWNER),
            names_file: code.contains(&FILENAME) || code.contains(&BASE_FILENAME),
            certainty: if end < value.len() { Truth::Maybe } else { Truth::Yes },
            code: code.into(),
        }
    }

    /// Returns a pattern that may match any name.
    pub(crate) fn unknown() -> Self {
        Self {
            code: [STAR].into(),
            is_recursive: false,
            ignores_case: false,
            names_user: false,
            names_owner: false,
            names_file: false,
            certainty: Truth::Maybe,
        }
    }

    pub(crate) fn into_doubtful(self) -> Self {
        Self { certainty: Truth::Maybe, ..self }
    }

    /// Returns the text with which every matching name starts.
    pub(crate) fn prefix(&self) -> &[u8] {
        self.code.split(|byte| *byte >= BASE_FILENAME).next().unwrap_or_default()
    }

    pub(crate) fn matches(&self, name: &str, macros: Macros<'_>) -> Truth {
        if self.is_match(name, macros, false) {
            if self.names_file && !macros.is_file { Truth::Maybe } else { self.certainty }
        } else if (self.names_user || self.names_owner || self.names_file) && self.is_match(name, macros, true) {
            Truth::Maybe
        } else {
            Truth::No
        }
    }

    /// Bounds the matches of a name under any owner. With `is_prefix`, it bounds those of all longer names that start
    /// with `name`, which is then empty or ends in `/`.
    pub(crate) fn bounds(&self, name: &str, is_prefix: bool, macros: Macros<'_>) -> Bounds {
        let varies = self.names_owner || self.names_file;
        if !is_prefix && !varies {
            return self.matches(name, macros).into();
        }
        let low = match name.strip_suffix('/') {
            _ if varies => Truth::No,
            _ if self.code.ends_with(&[STAR]) => self.matches(name, macros),
            Some(directory) if self.is_recursive => self.matches(directory, macros),
            _ => Truth::No,
        };
        let may_match = low != Truth::No || self.may_start_with(name, macros.user);
        Bounds { low, high: Truth::from(may_match).min(self.certainty) }
    }

    fn may_start_with(&self, name: &str, user: &str) -> bool {
        let mut position = 0;
        for &token in &self.code {
            let Some(&byte) = name.as_bytes().get(position) else { return true };
            position += match token {
                // A name with a slash or a wildcard could extend beyond the prefix.
                USER if !user.contains(['/', '*', '?']) => match length_in_any_case(name, position, user) {
                    Some(length) => length,
                    None => return false,
                },
                ONE => unit_length(byte),
                BASE_FILENAME.. => return true,
                _ if token == byte => 1,
                _ => return false,
            };
        }
        false
    }

    /// With `is_loose`, the names of the user and the owner match in any letter case, and a macro whose value has a
    /// wildcard matches any text.
    fn is_match(&self, name: &str, macros: Macros<'_>, is_loose: bool) -> bool {
        let bytes = name.as_bytes();
        let (mut index, mut position) = (0, 0);
        let mut last_star = None;
        loop {
            let next = bytes.get(position).copied();
            let length = match self.code.get(index) {
                None if next.is_none() || (self.is_recursive && next == Some(b'/')) => return true,
                None => None,
                Some(&STAR) if index + 1 == self.code.len() => return true,
                Some(&STAR) => {
                    last_star = Some((index + 1, position));
                    Some(0)
                }
                Some(&ONE) => next.map(unit_length),
                Some(&token @ BASE_FILENAME..) => {
                    let value = expand(token, name, macros);
                    if is_loose && value.contains(['*', '?']) {
                        last_star = Some((index + 1, position));
                        Some(0)
                    } else if (is_loose || self.ignores_case) && token >= OWNER {
                        length_in_any_case(name, position, value)
                    } else {
                        bytes.get(position..).is_some_and(|it| it.starts_with(value.as_bytes())).then_some(value.len())
                    }
                }
                Some(&token) => (next == Some(token)).then_some(1),
            };
            if let Some(length) = length {
                (index, position) = (index + 1, position + length);
                continue;
            }
            let Some((after_star, start)) = last_star else { return false };
            let Some(&skipped) = bytes.get(start) else { return false };
            (index, position) = (after_star, start + unit_length(skipped));
            last_star = Some((index, position));
        }
    }
}

fn compile(value: &str, syntax: &Syntax, delimiters: Option<&Delimiters>) -> Vec<u8> {
    let mut code = Vec::with_capacity(value.len() + 1);
    let push = |code: &mut Vec<u8>, character: char| match character {
        '*' | '?' if syntax.has_wildcards => {
            // Ranger reads `*?` as `?`, and so do the authors who tested their policies against it.
            code.pop_if(|last| *last == STAR);
            code.push(if character == '*' { STAR } else { ONE });
        }
        _ => {
            let character = if syntax.ignores_case { fold_character(character) } else { character };
            code.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
    };
    let mut characters = value.chars();
    while let Some(character) = characters.next() {
        let rest = characters.as_str();
        match delimiters {
            Some(it) if character == it.escape && rest.starts_with([it.escape, it.start]) => {
                push(&mut code, characters.next().unwrap_or(character));
            }
            Some(it)
                if character == it.start
                    && let Some((name, after)) = rest.split_once(it.end) =>
            {
                match name.strip_prefix(&it.prefix) {
                    Some("USER") => code.push(USER),
                    Some("OWNER") => code.push(OWNER),
                    Some("FILENAME") if syntax.has_file_macros => code.push(FILENAME),
                    Some("BASE_FILENAME") if syntax.has_file_macros => code.push(BASE_FILENAME),
                    _ => [it.start].into_iter().chain(name.chars()).chain([it.end]).for_each(|it| push(&mut code, it)),
                }
                characters = after.chars();
            }
            _ => push(&mut code, character),
        }
    }
    code
}

/// Returns the value of a macro. As in Ranger, a macro without a value stands for its own spelling.
fn expand<'a>(token: u8, path: &'a str, macros: Macros<'a>) -> &'a str {
    let file_name = || path.rsplit('/').next().unwrap_or_default();
    match token {
        USER => macros.user,
        OWNER if macros.owner.is_empty() => "{OWNER}",
        OWNER => macros.owner,
        FILENAME if file_name().is_empty() => "{FILENAME}",
        FILENAME => file_name(),
        _ => file_name().rsplit_once('.').map_or("{BASE_FILENAME}", |(base, _)| base),
    }
}

/// Returns the bytes that `?` takes. It matches one UTF-16 unit in Java, which is half of a four-byte character.
fn unit_length(first_byte: u8) -> usize {
    match first_byte {
        ..0x80 => 1,
        0xe0..0xf0 => 3,
        _ => 2,
    }
}

/// Returns the length of `value` if `name` has it at `position`, in any letter case.
fn length_in_any_case(name: &str, position: usize, value: &str) -> Option<usize> {
    let mut characters = name.get(position..)?.chars();
    value.chars().try_fold(0, |length, expected| {
        let found = characters.next().filter(|found| fold_character(*found) == fold_character(expected))?;
        Some(length + found.len_utf8())
    })
}

pub(crate) fn is_equal_in_any_case(one: &str, other: &str) -> bool {
    length_in_any_case(one, 0, other) == Some(one.len())
}

/// Maps the texts that Java's `equalsIgnoreCase` holds equal to one text.
pub(crate) fn fold(text: Cow<'_, str>) -> Cow<'_, str> {
    let is_folded = text.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
    if is_folded { text } else { text.chars().map(fold_character).collect::<String>().into() }
}

fn fold_character(character: char) -> char {
    if character.is_ascii() {
        return character.to_ascii_lowercase();
    }
    let mut upper = character.to_uppercase();
    let upper = if upper.len() == 1 { upper.next() } else { None };
    upper.unwrap_or(character).to_lowercase().next().unwrap_or(character)
}
