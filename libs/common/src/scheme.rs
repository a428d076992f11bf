//! The supported erasure codes and their Apache Ozone names. The `ozone-ec` crate implements the codes.

use std::fmt;
use std::str::FromStr;

use crate::{Error, Result};

/// An erasure code.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Code {
    /// Two data shards and their XOR.
    Xor2_1,
    /// Reed-Solomon with three data shards and two parity shards.
    Rs3_2,
    /// Reed-Solomon with six data shards and three parity shards.
    Rs6_3,
    /// Reed-Solomon with ten data shards and four parity shards.
    Rs10_4,
}

impl Code {
    /// All supported codes.
    pub const ALL: [Self; 4] = [Self::Xor2_1, Self::Rs3_2, Self::Rs6_3, Self::Rs10_4];

    /// Returns the number of data shards. Their indexes start at 0.
    pub const fn data(self) -> usize {
        match self {
            Self::Xor2_1 => 2,
            Self::Rs3_2 => 3,
            Self::Rs6_3 => 6,
            Self::Rs10_4 => 10,
        }
    }
    /// Returns the number of parity shards, which is also the number of shards that may be lost. Their indexes follow
    /// the data shards.
    pub const fn parity(self) -> usize {
        match self {
            Self::Xor2_1 => 1,
            Self::Rs3_2 => 2,
            Self::Rs6_3 => 3,
            Self::Rs10_4 => 4,
        }
    }
    /// Returns the total number of shards.
    pub const fn shards(self) -> usize {
        self.data() + self.parity()
    }
    /// Returns the index of the data shard that stores the small block `local` in a packed container.
    ///
    /// This is Fibonacci hashing (the fractional part of `local` × φ), which evenly spreads block numbers of any
    /// stride.
    pub const fn column(self, local: u32) -> usize {
        ((local.wrapping_mul(0x9e37_79b9) as u64 * self.data() as u64) >> 32) as usize
    }
}

/// Formats the code as it appears in scheme names, such as `rs-6-3`.
impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = match self {
            Self::Xor2_1 => "xor",
            Self::Rs3_2 | Self::Rs6_3 | Self::Rs10_4 => "rs",
        };
        write!(f, "{family}-{}-{}", self.data(), self.parity())
    }
}

/// An erasure code and a cell size. A key's cells are striped round-robin over the data shards, starting at shard 0.
///
/// A scheme's name, such as `rs-6-3-1024k`, is the `replication` value of Apache Ozone's replication type `EC`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Scheme {
    code: Code,
    /// One of [`Scheme::CELL_SIZES`].
    cell_size: usize,
}

impl Scheme {
    /// The supported cell sizes in bytes, which are the sizes that Apache Ozone allows by default.
    pub const CELL_SIZES: [usize; 4] = [512 << 10, 1024 << 10, 2048 << 10, 4096 << 10];

    /// The scheme of [`crate::replication::Redundancy::TWO`]. It is not in [`Scheme::all`], and encodes nothing.
    pub(crate) const MIRROR: Self = Self { code: Code::Xor2_1, cell_size: 1 };

    /// Returns all supported schemes.
    pub fn all() -> impl Iterator<Item = Self> {
        Code::ALL.into_iter().flat_map(|code| Self::CELL_SIZES.map(|cell_size| Self { code, cell_size }))
    }
    /// Returns the code that computes the parity.
    pub const fn code(self) -> Code {
        self.code
    }
    /// Returns the size of a cell in bytes.
    pub const fn cell_size(self) -> usize {
        self.cell_size
    }
    /// Returns the number of data bytes in a full stripe.
    pub const fn stripe_size(self) -> usize {
        self.code.data() * self.cell_size
    }
    /// Returns the scheme's index in [`Scheme::all`], which represents it in rows and blocks.
    pub fn number(self) -> u8 {
        Self::all().position(|scheme| scheme == self).unwrap_or_default() as u8
    }
    /// Returns the scheme for a stored number, or `None` if the number is unknown.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::all().nth(number.into())
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}k", self.code, self.cell_size >> 10)
    }
}

impl FromStr for Scheme {
    type Err = Error;
    /// Parses a scheme as Apache Ozone does: case is ignored, and the cell size is in KiB (`rs-6-3-1024k`) or in bytes
    /// (`rs-6-3-1048576`).
    fn from_str(text: &str) -> Result<Self> {
        let matches_text = |scheme: &Self| {
            text.eq_ignore_ascii_case(&scheme.to_string())
                || text.eq_ignore_ascii_case(&format!("{}-{}", scheme.code, scheme.cell_size))
        };
        Self::all().find(matches_text).ok_or_else(|| {
            let codes = Code::ALL.map(|code| code.to_string()).join(", ");
            let sizes = Self::CELL_SIZES.map(|size| format!("{}k", size >> 10)).join(", ");
            Error::invalid(format!(
                "invalid replication `{text}`: expected a code ({codes}) and a cell size ({sizes}), as in rs-6-3-1024k"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_numbers_are_stable() {
        let names: Vec<String> = Scheme::all().map(|scheme| scheme.to_string()).collect();
        assert_eq!((&names[1][..], &names[5][..], &names[9][..]), ("xor-2-1-1024k", "rs-3-2-1024k", "rs-6-3-1024k"));
        assert_eq!((&names[13][..], names.len()), ("rs-10-4-1024k", 16));
    }

    #[test]
    fn parses_ozone_scheme_names() {
        for scheme in Scheme::all() {
            assert_eq!(scheme.to_string().parse(), Ok(scheme));
            assert_eq!(Scheme::from_number(scheme.number()), Some(scheme));
        }
        for (text, expected) in [
            ("rs-3-2-1024k", Some((Code::Rs3_2, 1 << 20))),
            ("RS-6-3-512K", Some((Code::Rs6_3, 512 << 10))),
            ("rs-10-4-4194304", Some((Code::Rs10_4, 4 << 20))),
            ("Xor-2-1-2048k", Some((Code::Xor2_1, 2 << 20))),
            ("rs-3-2", None),
            ("rs-3-2-", None),
            ("rs-3-2-1024", None),
            ("rs-3-2-1024m", None),
            ("rs-3-2-+1024k", None),
            ("rs-3-2-1024k ", None),
            ("rs-4-2-1024k", None),
            ("xor-3-2-1024k", None),
            ("", None),
        ] {
            let parsed = text.parse::<Scheme>();
            assert_eq!(parsed.clone().ok().map(|scheme| (scheme.code(), scheme.cell_size())), expected, "{text}");
            assert!(parsed.is_ok() || parsed.unwrap_err().message.contains(text));
        }
    }
}
