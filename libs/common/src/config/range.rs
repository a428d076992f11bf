//! Checks that numbers, sizes and durations are within the ranges in which the product works.

use std::fmt::Display;
use std::ops::{Bound, RangeBounds};

use crate::Error;

/// Checks the fields of a section against a table of ranges, and returns the error for the first that is outside.
///
/// Each row is a field and an inclusive or open-ended range, optionally with the reason for it.
///
/// # Examples
/// ```
/// struct Config {
///     threads: u32,
///     queue: u32,
/// }
///
/// let checked = ozone_common::check_ranges!("pool.", Config { threads: 4, queue: 0 };
///     threads: 1..=64,
///     queue: 1.. => "every task is queued first",
/// );
/// assert_eq!(checked.unwrap_err().message, "pool.queue: must be at least 1, because every task is queued first");
/// ```
#[macro_export]
macro_rules! check_ranges {
    ($prefix:literal, $section:expr; $($field:ident: $range:expr $(=> $reason:literal)?,)+) => {{
        let section = &$section;
        Ok::<(), $crate::Error>(())$(.and_then(|()| {
            let name = concat!($prefix, stringify!($field));
            $crate::config::check_range(name, &section.$field, $range, concat!($($reason)?))
        }))+
    }};
}

/// Checks one setting. `reason` completes the word "because", or is empty.
///
/// # Errors
/// `InvalidArgument` with the setting's name and its range, if `value` is outside that range.
pub fn check_range<T>(name: &str, value: &T, range: impl RangeBounds<T>, reason: &str) -> Result<(), Error>
where
    T: PartialOrd + Display,
{
    if range.contains(value) {
        return Ok(());
    }
    let range = match (range.start_bound(), range.end_bound()) {
        (Bound::Included(min), Bound::Included(max)) => format!("between {min} and {max}"),
        (Bound::Included(min), Bound::Unbounded) => format!("at least {min}"),
        (Bound::Unbounded, Bound::Included(max)) => format!("at most {max}"),
        _ => return Err(Error::internal(format!("the range of {name} must include its ends"))),
    };
    let separator = if reason.is_empty() { "" } else { ", because " };
    Err(Error::invalid(format!("{name}: must be {range}{separator}{reason}")))
}
