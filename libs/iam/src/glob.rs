//! Texts of policies that stand for others: `*` for any run of bytes, also none and also over `/`, `?` for one byte, and `${aws:username}` for what a request says
//! (IAM User Guide, "Policy variables").

use crate::condition::{Facts, Key};
use crate::policy::Malformed;

// LIMIT: bytes of one pattern. Matching takes at most this times the length of what is matched.
const PATTERN_MAX: usize = 2048;

/// A part of a pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Token {
    Byte(u8),
    One,
    Many,
}

/// A part of a pattern that is only whole with a request.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Piece {
    Tokens(Vec<Token>),
    /// What the request says, else the text at hand. Without either nothing is matched.
    Variable(Key, Option<String>),
}

/// A pattern, taken apart once: the common forms cost a comparison.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Tokens(Vec<Token>),
    Template(Vec<Piece>),
}

/// Whether upper and lower case of ASCII are the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Case {
    Matters,
    Ignored,
}

/// Which characters of a pattern stand for others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Syntax {
    /// `*` and `?`.
    pub wildcards: bool,
    /// `${…}`.
    pub variables: bool,
}

/// Whether `text` is what `pattern` stands for, without variables.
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

/// Goes back to the last `*` only: what an earlier one could take instead, that one can take as well.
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
    /// Takes a pattern apart.
    ///
    /// # Errors
    /// One that is too long, or has a variable that there is not.
    pub fn parse(text: &str, syntax: Syntax) -> Result<Self, Malformed> {
        if text.len() > PATTERN_MAX {
            return Err(Malformed::new(format!("a text of {} bytes; {PATTERN_MAX} are the most", text.len())));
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

    /// Whether a text is meant.
    pub fn matches(&self, text: &[u8], case: Case, facts: &dyn Facts) -> bool {
        let same = |a: &[u8], b: &[u8]| a == b || case == Case::Ignored && a.eq_ignore_ascii_case(b);
        match self {
            Self::Exact(whole) => same(whole, text),
            Self::Prefix(prefix) => text.get(..prefix.len()).is_some_and(|begin| same(prefix, begin)),
            Self::Tokens(tokens) => run(tokens, text, case),
            Self::Template(pieces) => fill(pieces, facts).is_some_and(|tokens| run(&tokens, text, case)),
        }
    }

    /// Whether it names one text only, whoever asks.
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
                // What a request says stands for itself: no `*` in a user's name opens anything.
                ([value], _) => whole.extend(tokens(value.as_bytes(), false)),
                ([], Some(default)) => whole.extend(tokens(default.as_bytes(), false)),
                _ => return None,
            },
        }
    }
    Some(whole)
}

fn pieces(text: &str, wildcards: bool) -> Result<Vec<Piece>, Malformed> {
    let malformed = || Malformed::new(format!("`{text}` has a variable that is not closed or empty"));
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

    /// The definition, word by word.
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
        assert!(!check("home/${aws:username}/x", "home/alice/x", "*"), "a name opens nothing");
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
