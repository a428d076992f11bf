//! A minimal Rust lexer that separates code from comments and literals, so that rules match only code.

/// Returns `text` with comments, strings and character literals replaced by spaces. Line numbers are preserved.
pub(super) fn code_only(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let char_at = |i: usize| chars.get(i).copied().unwrap_or('\0');
    let mut out = String::with_capacity(text.len());
    let mut i = 0;
    while i < chars.len() {
        let end = match (char_at(i), char_at(i + 1)) {
            ('/', '/') => (i..).find(|j| matches!(char_at(*j), '\n' | '\0')).unwrap_or(chars.len()),
            ('/', '*') => end_of_block_comment(&chars, i),
            ('"', _) => end_of_string(&chars, i),
            ('r', '"' | '#') if !(i > 0 && is_word_char(char_at(i - 1)) && char_at(i - 1) != 'b') => {
                match end_of_raw_string(&chars, i) {
                    Some(end) => end,
                    None => i, // This is a raw identifier.
                }
            }
            // 'a' and '\n' are character literals, but 'a without a closing quote is a lifetime.
            ('\'', '\\') => 1 + (i + 3..chars.len()).find(|j| char_at(*j) == '\'').unwrap_or(chars.len() - 1),
            ('\'', _) if char_at(i + 2) == '\'' => i + 3,
            _ => i,
        };
        let end = end.min(chars.len());
        if end == i {
            out.push(char_at(i));
            i += 1;
        } else {
            out.extend(chars[i..end].iter().map(|c| if *c == '\n' { '\n' } else { ' ' }));
            i = end;
        }
    }
    out
}

/// Removes each item, field or statement under `#[cfg(test)]` from the output of [`code_only`], keeping line numbers.
pub(super) fn without_test_items(code: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(code.len()), code);
    while let Some((before, after)) = rest.split_once("#[cfg(test)]") {
        let (item, next) = after.split_at(end_of_item(after));
        out.push_str(before);
        out.extend(item.chars().filter(|c| *c == '\n'));
        rest = next;
    }
    out + rest
}

/// Returns the length in bytes of the item, field, variant or statement at the start of `code`.
fn end_of_item(code: &str) -> usize {
    // These may contain commas outside brackets, in generics and `where` clauses. Otherwise a comma ends a field.
    const KEYWORDS: [&str; 9] = ["fn", "impl", "struct", "enum", "trait", "type", "const", "static", "let"];
    let mut depth = 0_u32;
    for (offset, c) in code.char_indices() {
        match c {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if depth == 0 => return offset,
            '}' if depth == 1 => return offset + 1,
            ')' | ']' | '}' => depth -= 1,
            ';' if depth == 0 => return offset + 1,
            ',' if depth == 0 && !words(&code[..offset]).any(|word| KEYWORDS.contains(&word)) => return offset + 1,
            _ => {}
        }
    }
    code.len()
}

/// Returns the identifiers and keywords in a line of code.
pub(super) fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c| !is_word_char(c)).filter(|word| !word.is_empty())
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn end_of_block_comment(chars: &[char], start: usize) -> usize {
    let mut i = start;
    let mut depth = 0;
    while i < chars.len() {
        match (chars[i], chars.get(i + 1)) {
            ('/', Some('*')) => (depth, i) = (depth + 1, i + 2),
            ('*', Some('/')) => (depth, i) = (depth - 1, i + 2),
            _ => i += 1,
        }
        if depth == 0 {
            break;
        }
    }
    i
}

fn end_of_string(chars: &[char], start: usize) -> usize {
    let mut i = start + 1;
    while i < chars.len() && chars[i] != '"' {
        i += if chars[i] == '\\' { 2 } else { 1 };
    }
    i + 1
}

fn end_of_raw_string(chars: &[char], start: usize) -> Option<usize> {
    let hashes = chars[start + 1..].iter().take_while(|c| **c == '#').count();
    let body = start + 1 + hashes;
    if chars.get(body) != Some(&'"') {
        return None;
    }
    let closes = |i: &usize| chars[*i] == '"' && chars[i + 1..].iter().take_while(|c| **c == '#').count() >= hashes;
    Some((body + 1..chars.len()).find(closes).map_or(chars.len(), |i| i + 1 + hashes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_comments_and_literals() {
        for (text, expected) in [
            ("a // unsafe\nb", "a \nb"),
            ("a /* unsafe /* x */ y */ b", "a b"),
            (r#"f("unsafe \" x", b"y") g"#, "f( , b ) g"),
            (r##"r#"unsafe " x"# y r#type"##, " y r#type"),
            ("'u' '\\'' 'static x<'a>", "'static x<'a>"),
            ("\"open", ""),
            ("/* open", ""),
            ("'\\", ""),
        ] {
            let collapse_spaces = |text: &str| text.split(' ').filter(|w| !w.is_empty()).collect::<Vec<_>>().join(" ");
            assert_eq!(collapse_spaces(&code_only(text)), collapse_spaces(expected), "{text}");
            assert_eq!(code_only(text).lines().count(), text.lines().count());
        }
        assert_eq!(words("use std::time::{A,b_1};").collect::<Vec<_>>(), ["use", "std", "time", "A", "b_1"]);
    }
}
