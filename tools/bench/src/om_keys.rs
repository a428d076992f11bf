//! Numbered key names for OM benchmarks, padded to a length that is typical of a data lake.

use std::fmt::Write;

use bytes::Bytes;
use clap::Args;

/// LIMIT: Maximum length of a key name in bytes. The OM rejects longer names.
const NAME_LENGTH_MAX: i64 = 1024;

/// Options that define the key names.
#[derive(Args, Clone, Debug)]
pub struct OmKeys {
    /// Start key names with this prefix
    #[arg(short, long, default_value = "freon")]
    pub prefix: String,
    /// Pad key names to this many characters
    #[arg(long, default_value_t = 40, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(16..=NAME_LENGTH_MAX))]
    pub name_length: u32,
    /// Put this many keys in each directory, and 100 directories in each parent; 0 creates no directories
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub keys_per_directory: u64,
}

/// Maps `n` to a pseudorandom number with the SplitMix64 finalizer, which is a bijection.
pub(crate) const fn mix64(n: u64) -> u64 {
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

/// Returns pseudorandom number `n` of this run. The sequence depends on the process ID, so that a run does not benefit
/// from keys that the previous run left in the cache.
pub(crate) fn random(n: u64) -> u64 {
    mix64(mix64(u64::from(std::process::id())).wrapping_add(n))
}

impl OmKeys {
    /// Returns the name of key number `n`. Names sort in numeric order. The padding after the number is pseudorandom,
    /// so that the names do not compress better than real ones.
    pub fn name(&self, n: u64) -> Bytes {
        let length = self.name_length as usize;
        let mut name = String::with_capacity(length + 16);
        let mut append = |text: std::fmt::Arguments<'_>| {
            name.write_fmt(text).expect("writing to a String cannot fail");
            name.len()
        };
        append(format_args!("{}/", self.prefix));
        if let Some(directory) = n.checked_div(self.keys_per_directory) {
            append(format_args!("{:08}/{:02}/", directory / 100, directory % 100));
        }
        let number_end = append(format_args!("{n:010}"));
        let mut end = number_end;
        let mut padding = n;
        while end < length {
            padding = mix64(padding.wrapping_add(0x9e37_79b9_7f4a_7c15));
            end = append(format_args!("{padding:016x}"));
        }
        name.truncate(length.max(number_end));
        name.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_requested_length_and_sort_numerically() {
        for length in [16, 17, 33, 40, 100] {
            let keys = OmKeys { prefix: "freon".into(), name_length: length, keys_per_directory: 0 };
            let names: Vec<Bytes> = [0, 1, 9, 10, 999_999_999, 9_999_999_999].map(|n| keys.name(n)).into();
            assert!(names.iter().all(|name| name.len() == length as usize), "{names:?}");
            assert!(names.is_sorted() && names.iter().zip(&names[1..]).all(|(a, b)| a < b), "{names:?}");
        }
        let long = OmKeys { prefix: "a-long-prefix".into(), name_length: 16, keys_per_directory: 0 };
        assert_eq!(&long.name(7)[..], b"a-long-prefix/0000000007", "the number must not be truncated");
        let nested = OmKeys { prefix: "p".into(), keys_per_directory: 10, ..long };
        assert_eq!(&nested.name(12_345)[..], b"p/00000012/34/0000012345");
    }
}
