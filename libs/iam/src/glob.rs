//! Patterns in policies. `*` matches any sequence of bytes, which may be empty or contain `/`, and `?` matches one
//! byte. A variable such as `${aws:username}` is replaced by a value from the request (IAM User Guide, "Policy
//! variables").

use crate::condition::RequestContext;
use crate::condition_key::ConditionKey;
use crate::policy::PolicyError;

// LIMIT: Maximum length of a pattern in bytes. Matching takes at most this many steps per byte of input.
const PATTERN_MAX: usize = 2048;

/// A literal byte or a wildcard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Token {
    Byte(u8),
    AnyByte,
    AnySequence,
}

/// A part of a pattern that contains variables.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum TemplatePart {
    Tokens(Vec<Token>),
    /// A variable and its optional default. If the request has no value and there is no default, the pattern does not
    /// match.
    Variable(ConditionKey, Option<String>),
}

/// A parsed pattern. The common forms, exact and prefix, need only a byte comparison.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Tokens(Vec<Token>),
    Template(Vec<TemplatePart>),
}

/// Whether matching distinguishes ASCII case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Case {
    Sensitive,
    Insensitive,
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
    match_tokens(&tokenize(pattern, true), text, case)
}

fn tokenize(pattern: &[u8], wildcards: bool) -> Vec<Token> {
    let token = |byte: &u8| match byte {
        b'*' if wildcards => Token::AnySequence,
        b'?' if wildcards => Token::AnyByte,
        byte => Token::Byte(*byte),
    };
    pattern.iter().map(token).collect()
}

/// Matches `text` against tokens. Backtracking to the latest `*` is enough, because that `*` can consume any bytes that
/// an earlier one could.
fn match_tokens(pattern: &[Token], text: &[u8], case: Case) -> bool {
    let same = |a: u8, b: u8| a == b || case == Case::Insensitive && a.eq_ignore_ascii_case(&b);
    let mut pattern_pos = 0;
    let mut text_pos = 0;
    let mut backtrack = None;
    while let Some(&byte) = text.get(text_pos) {
        match pattern.get(pattern_pos) {
            Some(Token::AnySequence) => {
                pattern_pos += 1;
                backtrack = Some((pattern_pos, text_pos));
            }
            Some(Token::AnyByte) => (pattern_pos, text_pos) = (pattern_pos + 1, text_pos + 1),
            Some(Token::Byte(expected)) if same(*expected, byte) => {
                (pattern_pos, text_pos) = (pattern_pos + 1, text_pos + 1)
            }
            _ => {
                let Some((after_star, from)) = backtrack else { return false };
                pattern_pos = after_star;
                text_pos = from + 1;
                backtrack = Some((after_star, text_pos));
            }
        }
    }
    pattern[pattern_pos..].iter().all(|token| *token == Token::AnySequence)
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Fails if the pattern is too long or contains an invalid variable.
    pub fn parse(text: &str, syntax: Syntax) -> Result<Self, PolicyError> {
        if text.len() > PATTERN_MAX {
            return Err(PolicyError::new(format!(
                "a pattern of {} bytes exceeds the maximum of {PATTERN_MAX}",
                text.len()
            )));
        }
        if syntax.variables && text.contains("${") {
            return parse_template(text, syntax.wildcards).map(Self::Template);
        }
        let tokens = tokenize(text.as_bytes(), syntax.wildcards);
        let literal_len = tokens.iter().take_while(|token| matches!(token, Token::Byte(_))).count();
        Ok(match &tokens[literal_len..] {
            [] => Self::Exact(text.into()),
            [Token::AnySequence] => Self::Prefix(text.as_bytes()[..literal_len].into()),
            _ => Self::Tokens(tokens),
        })
    }

    /// Returns whether `text` matches the pattern.
    pub fn matches(&self, text: &[u8], case: Case, context: &dyn RequestContext) -> bool {
        let same = |a: &[u8], b: &[u8]| a == b || case == Case::Insensitive && a.eq_ignore_ascii_case(b);
        match self {
            Self::Exact(literal) => same(literal, text),
            Self::Prefix(prefix) => text.get(..prefix.len()).is_some_and(|start| same(prefix, start)),
            Self::Tokens(tokens) => match_tokens(tokens, text, case),
            Self::Template(parts) => {
                expand_template(parts, context).is_some_and(|tokens| match_tokens(&tokens, text, case))
            }
        }
    }

    /// Returns whether the pattern matches either all texts that are longer than `prefix` and start with it, or none of
    /// them. The result may be false although that holds, but is never true unless it holds.
    pub fn is_uniform_below(&self, prefix: &[u8], context: &dyn RequestContext) -> bool {
        let Some(tokens) = self.tokens(context) else { return true };
        let literal = |token: &Token| if let Token::Byte(byte) = token { Some(*byte) } else { None };
        let head: Vec<u8> = tokens.iter().map_while(literal).collect();
        if !prefix.starts_with(&head) {
            return !head.starts_with(prefix);
        }
        let matches_all = tokens.last() == Some(&Token::AnySequence) && match_tokens(&tokens, prefix, Case::Sensitive);
        matches_all || head.len() == tokens.len()
    }

    /// Returns whether the pattern may match a text that starts with `prefix`. The result is never false if it does.
    pub fn may_start_with(&self, prefix: &[u8], context: &dyn RequestContext) -> bool {
        let Some(tokens) = self.tokens(context) else { return true };
        let literal_len = tokens.iter().zip(prefix).take_while(|(token, byte)| **token == Token::Byte(**byte)).count();
        literal_len == prefix.len() || matches!(tokens.get(literal_len), Some(Token::AnyByte | Token::AnySequence))
    }

    /// Returns the text that has `filler` for each wildcard, or `None` if a variable has no value.
    pub fn example(&self, filler: u8, context: &dyn RequestContext) -> Option<Vec<u8>> {
        let byte = |token: Token| if let Token::Byte(byte) = token { byte } else { filler };
        Some(self.tokens(context)?.into_iter().map(byte).collect())
    }

    fn tokens(&self, context: &dyn RequestContext) -> Option<Vec<Token>> {
        match self {
            Self::Exact(literal) => Some(tokenize(literal, false)),
            Self::Prefix(prefix) => Some([tokenize(prefix, false), vec![Token::AnySequence]].concat()),
            Self::Tokens(tokens) => Some(tokens.clone()),
            Self::Template(parts) => expand_template(parts, context),
        }
    }

    /// Returns the name of a variable whose key is [unavailable](ConditionKey::Unavailable).
    pub fn unavailable_key(&self) -> Option<&str> {
        let Self::Template(parts) = self else { return None };
        parts.iter().find_map(|part| match part {
            TemplatePart::Variable(ConditionKey::Unavailable(name), _) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Returns whether the pattern has no wildcards or variables, and so matches a single fixed string.
    pub fn is_literal(&self) -> bool {
        matches!(self, Self::Exact(_))
    }
}

fn expand_template(parts: &[TemplatePart], context: &dyn RequestContext) -> Option<Vec<Token>> {
    let mut expanded = Vec::new();
    for part in parts {
        match part {
            TemplatePart::Tokens(tokens) => expanded.extend_from_slice(tokens),
            TemplatePart::Variable(key, default) => match (&context.values(key)[..], default) {
                // Values from the request are literals, so a `*` in a user name cannot widen access.
                ([value], _) => expanded.extend(tokenize(value.as_bytes(), false)),
                ([], Some(default)) => expanded.extend(tokenize(default.as_bytes(), false)),
                _ => return None,
            },
        }
    }
    Some(expanded)
}

fn parse_template(text: &str, wildcards: bool) -> Result<Vec<TemplatePart>, PolicyError> {
    let malformed = || PolicyError::new(format!("`{text}` contains an unclosed or malformed variable"));
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some((before, variable)) = rest.split_once("${") {
        let (name, after) = variable.split_once('}').ok_or_else(malformed)?;
        parts.push(TemplatePart::Tokens(tokenize(before.as_bytes(), wildcards)));
        parts.push(match name {
            "*" | "?" | "$" => TemplatePart::Tokens(tokenize(name.as_bytes(), false)),
            name => {
                let (key, default) = match name.split_once(',') {
                    None => (name, None),
                    Some((key, default)) => {
                        let default = default.trim().strip_prefix('\'').and_then(|text| text.strip_suffix('\''));
                        (key, Some(default.ok_or_else(malformed)?.to_owned()))
                    }
                };
                TemplatePart::Variable(ConditionKey::parse(key.trim())?, default)
            }
        });
        rest = after;
    }
    parts.push(TemplatePart::Tokens(tokenize(rest.as_bytes(), wildcards)));
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use proptest::prelude::*;

    use super::*;

    const FULL_SYNTAX: Syntax = Syntax { wildcards: true, variables: true };

    proptest! {
        #[test]
        fn pattern_may_start_with_each_prefix_of_a_match(pattern in "[ab*?]{0,4}", text in "[ab]{0,4}") {
            let (pattern, text) = (Pattern::parse(&pattern, FULL_SYNTAX).unwrap(), text.as_bytes());
            if pattern.matches(text, Case::Sensitive, &crate::EmptyContext) {
                prop_assert!((0..=text.len()).all(|end| pattern.may_start_with(&text[..end], &crate::EmptyContext)));
            }
        }

        #[test]
        fn uniform_patterns_treat_all_longer_texts_alike(
            pattern in "[ab/*?]{0,5}", prefix in "[ab/]{0,3}", one in "[ab/]{1,3}", other in "[ab/]{1,3}",
        ) {
            let context = crate::EmptyContext;
            let pattern = Pattern::parse(&pattern, FULL_SYNTAX).unwrap();
            let matches = |text: &[u8]| pattern.matches(text, Case::Sensitive, &context);
            prop_assert!(matches(&pattern.example(b'x', &context).unwrap()));
            if pattern.is_uniform_below(prefix.as_bytes(), &context) {
                let (one, other) = (format!("{prefix}{one}"), format!("{prefix}{other}"));
                prop_assert_eq!(matches(one.as_bytes()), matches(other.as_bytes()));
            }
        }
    }

    /// A naive recursive matcher that serves as the reference.
    fn reference_matches(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern.split_first(), text.split_first()) {
            (None, None) => true,
            (Some((b'*', rest)), None) => reference_matches(rest, text),
            (Some((b'*', rest)), Some((_, tail))) => reference_matches(rest, text) || reference_matches(pattern, tail),
            (Some((expected, rest)), Some((byte, tail))) => {
                (*expected == b'?' || expected == byte) && reference_matches(rest, tail)
            }
            (None, Some(_)) | (Some(_), None) => false,
        }
    }

    struct UserContext(&'static str);
    impl RequestContext for UserContext {
        fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
            if *key == ConditionKey::UserName { vec![self.0.into()] } else { Vec::new() }
        }
    }

    #[test]
    fn substitutes_variables_from_the_request() {
        let check = |pattern: &str, text: &str, user: &'static str| {
            Pattern::parse(pattern, FULL_SYNTAX).unwrap().matches(text.as_bytes(), Case::Sensitive, &UserContext(user))
        };
        assert!(check("home/${aws:username}/*", "home/bob/x", "bob"));
        assert!(!check("home/${aws:username}/*", "home/alice/x", "bob"));
        assert!(!check("home/${aws:username}/x", "home/alice/x", "*"), "a user name must not act as a wildcard");
        assert!(check("${*}${?}${$}{", "*?${", "bob") && !check("${*}", "x", "bob"));
        assert!(check("${aws:Referer, 'x'}y", "xy", "bob") && !check("${aws:Referer}y", "y", "bob"));
        for bad in ["${", "${aws:username", "${}", "${nothing}", "${aws:userid, x}"] {
            assert!(Pattern::parse(bad, FULL_SYNTAX).is_err(), "{bad}");
        }
        let plain = Pattern::parse("${x}*", Syntax { wildcards: false, variables: false }).unwrap();
        assert!(
            plain.matches(b"${x}*", Case::Sensitive, &UserContext(""))
                && !plain.matches(b"${x}a", Case::Sensitive, &UserContext(""))
        );
        assert!(Pattern::parse(&"x".repeat(PATTERN_MAX + 1), FULL_SYNTAX).is_err());
    }

    #[test]
    fn many_wildcards_do_not_cause_exponential_backtracking() {
        let pattern = "*a".repeat(PATTERN_MAX / 2) + "b";
        assert!(!matches(&pattern.as_bytes()[1..], "a".repeat(1100).as_bytes(), Case::Sensitive));
    }

    proptest! {
        #[test]
        fn agrees_with_the_reference_matcher(pattern in "[ab*?]{0,8}", text in "[ab]{0,8}") {
            let expected = reference_matches(pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes(), Case::Sensitive), expected);
            let parsed = Pattern::parse(&pattern, FULL_SYNTAX).unwrap();
            prop_assert_eq!(parsed.matches(text.as_bytes(), Case::Sensitive, &UserContext("")), expected);
            prop_assert_eq!(parsed.matches(text.to_uppercase().as_bytes(), Case::Insensitive, &UserContext("")), expected);
        }
    }
}
