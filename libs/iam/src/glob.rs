//! Patterns in policies. `*` matches any sequence of bytes, which may be empty or contain `/`, and `?` matches one
//! byte. A variable such as `${aws:username}` is replaced by a value from the request (IAM User Guide, "Policy
//! variables").

use crate::condition::{Facts, Key};
use crate::policy::Malformed;

// LIMIT: Maximum length of a pattern in bytes. Matching takes at most this many steps per byte of input.
const PATTERN_MAX: usize = 2048;

/// A literal byte or a wildcard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Token {
    Byte(u8),
    One,
    Many,
}

/// A part of a pattern that contains variables.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Piece {
    Tokens(Vec<Token>),
    /// A variable and its optional default. If the request has no value and there is no default, the pattern does not
    /// match.
    Variable(Key, Option<String>),
}

/// A parsed pattern. The common forms, exact and prefix, need only a byte comparison.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Tokens(Vec<Token>),
    Template(Vec<Piece>),
}

/// Whether matching distinguishes ASCII case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Case {
    Matters,
    Ignored,
}

/// The special syntax that is enabled in a pattern.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Syntax {
    /// Whether `*` and `?` are wildcards.
    pub wildcards: bool,
    /// Whether `${…}` is a variable.
    pub variables: bool,
}

/// Returns whether `text` matches `pattern`, which may contain wildcards but no variables.
pub(crate) fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    run(&tokens(pattern, true), text, case)
}

fn tokens(pattern: &[u8], wildcards: bool) -> Vec<Token> {
    let token = |byte: &u8| match byte {
        b'*' if wildcards => Token::Many,
        b'?' if wildcards => Token::One,
        byte => Token::Byte(*byte),
    };
    pattern.iter().map(token).collect()
}

/// Matches `text` against tokens. Backtracking to the latest `*` is enough, because that `*` can consume any bytes that
/// an earlier one could.
fn run(pattern: &[Token], text: &[u8], case: Case) -> bool {
    let same = |a: u8, b: u8| a == b || case == Case::Ignored && a.eq_ignore_ascii_case(&b);
    let (mut at, mut next) = (0, 0);
    let mut retry = None;
    while let Some(&byte) = text.get(next) {
        match pattern.get(at) {
            Some(Token::Many) => {
                at += 1;
                retry = Some((at, next));
            }
            Some(Token::One) => (at, next) = (at + 1, next + 1),
            Some(Token::Byte(wanted)) if same(*wanted, byte) => (at, next) = (at + 1, next + 1),
            _ => {
                let Some((behind, from)) = retry else { return false };
                (at, next) = (behind, from + 1);
                retry = Some((behind, next));
            }
        }
    }
    pattern[at..].iter().all(|token| *token == Token::Many)
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Fails if the pattern is too long or contains an invalid variable.
    pub fn parse(text: &str, syntax: Syntax) -> Result<Self, Malformed> {
        if text.len() > PATTERN_MAX {
            return Err(Malformed::new(format!(
                "a pattern of {} bytes exceeds the maximum of {PATTERN_MAX}",
                text.len()
            )));
        }
        if syntax.variables && text.contains("${") {
            return pieces(text, syntax.wildcards).map(Self::Template);
        }
        let tokens = tokens(text.as_bytes(), syntax.wildcards);
        let plain = tokens.iter().take_while(|token| matches!(token, Token::Byte(_))).count();
        Ok(match &tokens[plain..] {
            [] => Self::Exact(text.into()),
            [Token::Many] => Self::Prefix(text.as_bytes()[..plain].into()),
            _ => Self::Tokens(tokens),
        })
    }

    /// Returns whether `text` matches the pattern.
    pub fn matches(&self, text: &[u8], case: Case, facts: &dyn Facts) -> bool {
        let same = |a: &[u8], b: &[u8]| a == b || case == Case::Ignored && a.eq_ignore_ascii_case(b);
        match self {
            Self::Exact(whole) => same(whole, text),
            Self::Prefix(prefix) => text.get(..prefix.len()).is_some_and(|begin| same(prefix, begin)),
            Self::Tokens(tokens) => run(tokens, text, case),
            Self::Template(pieces) => fill(pieces, facts).is_some_and(|tokens| run(&tokens, text, case)),
        }
    }

    /// Returns whether the pattern has no wildcards or variables, and so matches a single fixed string.
    pub fn is_fixed(&self) -> bool {
        matches!(self, Self::Exact(_))
    }
}

fn fill(pieces: &[Piece], facts: &dyn Facts) -> Option<Vec<Token>> {
    let mut whole = Vec::new();
    for piece in pieces {
        match piece {
            Piece::Tokens(tokens) => whole.extend_from_slice(tokens),
            Piece::Variable(key, default) => match (&facts.values(key)[..], default) {
                // Values from the request are literals, so a `*` in a user name cannot widen access.
                ([value], _) => whole.extend(tokens(value.as_bytes(), false)),
                ([], Some(default)) => whole.extend(tokens(default.as_bytes(), false)),
                _ => return None,
            },
        }
    }
    Some(whole)
}

fn pieces(text: &str, wildcards: bool) -> Result<Vec<Piece>, Malformed> {
    let malformed = || Malformed::new(format!("`{text}` contains an unclosed or malformed variable"));
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some((before, behind)) = rest.split_once("${") {
        let (name, after) = behind.split_once('}').ok_or_else(malformed)?;
        pieces.push(Piece::Tokens(tokens(before.as_bytes(), wildcards)));
        pieces.push(match name {
            "*" | "?" | "$" => Piece::Tokens(tokens(name.as_bytes(), false)),
            name => {
                let (key, default) = match name.split_once(',') {
                    None => (name, None),
                    Some((key, default)) => {
                        let default = default.trim().strip_prefix('\'').and_then(|text| text.strip_suffix('\''));
                        (key, Some(default.ok_or_else(malformed)?.to_owned()))
                    }
                };
                Piece::Variable(Key::parse(key.trim())?, default)
            }
        });
        rest = after;
    }
    pieces.push(Piece::Tokens(tokens(rest.as_bytes(), wildcards)));
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use proptest::prelude::*;

    use super::*;

    const ALL: Syntax = Syntax { wildcards: true, variables: true };

    /// A naive recursive matcher that serves as the reference.
    fn slowly(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern.split_first(), text.split_first()) {
            (None, None) => true,
            (Some((b'*', rest)), None) => slowly(rest, text),
            (Some((b'*', rest)), Some((_, tail))) => slowly(rest, text) || slowly(pattern, tail),
            (Some((wanted, rest)), Some((byte, tail))) => (*wanted == b'?' || wanted == byte) && slowly(rest, tail),
            (None, Some(_)) | (Some(_), None) => false,
        }
    }

    struct Named(&'static str);
    impl Facts for Named {
        fn values(&self, key: &Key) -> Vec<Cow<'_, str>> {
            if *key == Key::UserName { vec![self.0.into()] } else { Vec::new() }
        }
    }

    #[test]
    fn variables_are_what_the_request_says() {
        let check = |pattern: &str, text: &str, user: &'static str| {
            Pattern::parse(pattern, ALL).unwrap().matches(text.as_bytes(), Case::Matters, &Named(user))
        };
        assert!(check("home/${aws:username}/*", "home/bob/x", "bob"));
        assert!(!check("home/${aws:username}/*", "home/alice/x", "bob"));
        assert!(!check("home/${aws:username}/x", "home/alice/x", "*"), "a user name must not act as a wildcard");
        assert!(check("${*}${?}${$}{", "*?${", "bob") && !check("${*}", "x", "bob"));
        assert!(check("${aws:Referer, 'x'}y", "xy", "bob") && !check("${aws:Referer}y", "y", "bob"));
        for bad in ["${", "${aws:username", "${}", "${nothing}", "${aws:userid, x}"] {
            assert!(Pattern::parse(bad, ALL).is_err(), "{bad}");
        }
        let plain = Pattern::parse("${x}*", Syntax { wildcards: false, variables: false }).unwrap();
        assert!(
            plain.matches(b"${x}*", Case::Matters, &Named("")) && !plain.matches(b"${x}a", Case::Matters, &Named(""))
        );
        assert!(Pattern::parse(&"x".repeat(PATTERN_MAX + 1), ALL).is_err());
    }

    #[test]
    fn many_stars_take_no_longer_than_their_product() {
        let pattern = "*a".repeat(PATTERN_MAX / 2) + "b";
        assert!(!matches(&pattern.as_bytes()[1..], "a".repeat(1100).as_bytes(), Case::Matters));
    }

    proptest! {
        #[test]
        fn as_the_definition_says(pattern in "[ab*?]{0,8}", text in "[ab]{0,8}") {
            let expected = slowly(pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), Case::Matters), expected);
            let parsed = Pattern::parse(&pattern, ALL).unwrap();
            prop_assert_eq!(parsed.matches(text.as_bytes(), Case::Matters, &Named("")), expected);
            prop_assert_eq!(parsed.matches(text.to_uppercase().as_bytes(), Case::Ignored, &Named("")), expected);
        }
    }
}
