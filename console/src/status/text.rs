//! Formats the numbers and lists in the sentences of a status.

/// LIMIT: maximum number of names in one sentence.
const NAMES_MAX: usize = 3;

/// Returns a number with its noun, such as `1 disk` or `2 disks`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns a rounded duration, such as `45 s` or `3 h`.
pub fn duration(seconds: u64) -> String {
    let rounded = |unit: u64| seconds.saturating_add(unit / 2) / unit;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", rounded(60)),
        7200..172_800 => format!("{} h", rounded(3600)),
        _ => format!("{} days", rounded(86_400)),
    }
}

/// Returns the share of `total` that is not available, in percent and rounded down.
pub fn percent_full(total: u64, available: u64) -> u64 {
    percent(total.saturating_sub(available), total)
}

/// Returns the share of `part` in `total`, in percent, rounded down and at most 100.
pub(super) fn percent(part: u64, total: u64) -> u64 {
    (u128::from(part.min(total)) * 100 / u128::from(total.max(1))) as u64
}

/// Joins the first few names, and counts the others.
pub(super) fn names(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Joins all items, as in `a, b and c`.
pub(super) fn list(items: &[String]) -> String {
    match items.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => items.concat(),
    }
}

/// Quotes the argument of a suggested command for a POSIX shell, if it needs that.
pub(super) fn quoted(word: &str) -> String {
    let is_plain =
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._:-".contains(&byte));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}
