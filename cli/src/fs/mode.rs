//! Octal and symbolic permissions, for `chmod` and the umask.

use crate::exit::Usage;

const STICKY: u32 = 0o1000;

/// Returns `current` after the change `text`, such as `750` or `u+x,go=rX`.
pub fn apply(text: &str, current: u32, is_directory: bool) -> Result<u32, Usage> {
    let octal = u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= 0o1777);
    let symbolic = || text.split(',').try_fold(current, |mode, clause| apply_clause(clause, mode, is_directory));
    let invalid =
        || Usage(format!("invalid mode `{text}`: expected octal, such as 750, or symbolic, such as u+x,go=r"));
    octal.or_else(symbolic).ok_or_else(invalid)
}

/// Returns whether a valid mode is a number.
pub fn is_octal(text: &str) -> bool {
    u32::from_str_radix(text, 8).is_ok()
}

/// Parses a umask. Its symbolic form lists the permissions that remain.
pub fn parse_umask(text: &str) -> Result<u32, Usage> {
    let bits = apply(text, 0, true)?;
    Ok(if is_octal(text) { bits & 0o777 } else { !bits & 0o777 })
}

fn apply_clause(clause: &str, mode: u32, is_directory: bool) -> Option<u32> {
    let (classes, rest) = clause.split_at(clause.find(['+', '-', '='])?);
    let (operator, permissions) = rest.split_at(1);
    let mut mask = if classes.is_empty() { STICKY | 0o777 } else { 0 };
    for class in classes.chars() {
        mask |= [0o700, 0o070, STICKY | 0o007, STICKY | 0o777]["ugoa".find(class)?];
    }
    let mut bits = 0;
    let search = if is_directory || mode & 0o111 != 0 { 0o111 } else { 0 };
    for permission in permissions.chars() {
        bits |= mask & [0o444, 0o222, 0o111, search, STICKY]["rwxXt".find(permission)?];
    }
    Some(match operator {
        "+" => mode | bits,
        "-" => mode & !bits,
        _ => mode & !mask | bits,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_octal_and_symbolic_modes() {
        for (text, is_directory, expected) in [
            ("1750", false, Some(0o1750)),
            ("u+x,go=", false, Some(0o700)),
            ("a+rX", false, Some(0o644)),
            ("a+rX", true, Some(0o755)),
            ("+t,g-r", true, Some(0o1600)),
            ("2750", false, None),
            ("u+s", false, None),
            ("z+r", false, None),
            ("u+x,", false, None),
            ("", false, None),
        ] {
            assert_eq!(apply(text, 0o640, is_directory).ok(), expected, "{text}");
        }
        assert_eq!(["027", "u=rwx,g=rx,o="].map(|text| parse_umask(text).unwrap()), [0o027; 2]);
    }
}
