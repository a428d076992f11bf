//! The erasure codes there are, and their names in Ozone's words. Crate `ec` computes them.

use std::fmt;
use std::str::FromStr;

use crate::{Error, Result};

/// An erasure code.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Code {
    /// Two data shards and their XOR.
    Xor2_1,
    /// Reed-Solomon: three data shards, two of parity.
    Rs3_2,
    /// Reed-Solomon: six data shards, three of parity.
    Rs6_3,
    /// Reed-Solomon: ten data shards, four of parity.
    Rs10_4,
}

impl Code {
    /// Every code there is.
    pub const ALL: [Self; 4] = [Self::Xor2_1, Self::Rs3_2, Self::Rs6_3, Self::Rs10_4];

    /// The number of data shards, which come first: from index 0.
    pub const fn data(self) -> usize {
        match self {
            Self::Xor2_1 => 2,
            Self::Rs3_2 => 3,
            Self::Rs6_3 => 6,
            Self::Rs10_4 => 10,
        }
    }
    /// The number of parity shards, which follow; so many shards may be lost.
    pub const fn parity(self) -> usize {
        match self {
            Self::Xor2_1 => 1,
            Self::Rs3_2 => 2,
            Self::Rs6_3 => 3,
            Self::Rs10_4 => 4,
        }
    }
    /// The number of all shards.
    pub const fn shards(self) -> usize {
        self.data() + self.parity()
    }
    /// The data shard, from 0, that a small block lies on in a packed container: the fraction of `local` × φ, which spreads numbers evenly that follow each other at any step.
    pub const fn column(self, local: u32) -> usize {
        ((local.wrapping_mul(0x9e37_79b9) as u64 * self.data() as u64) >> 32) as usize
    }
}

/// As in the names of schemes: `rs-6-3`.
impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = match self {
            Self::Xor2_1 => "xor",
            Self::Rs3_2 | Self::Rs6_3 | Self::Rs10_4 => "rs",
        };
        write!(f, "{family}-{}-{}", self.data(), self.parity())
    }
}

/// How a key is cut for a code: the first cell goes to data shard 0, the next to 1, and so on, again and again.
///
/// Its name is the `replication` of Ozone's type EC: `rs-6-3-1024k`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Scheme {
    code: Code,
    /// One of [`Scheme::CELL_SIZES`].
    cell_size: usize,
}

impl Scheme {
    /// The sizes that a cell may have, in bytes: those that Ozone allows unless it is configured otherwise.
    pub const CELL_SIZES: [usize; 4] = [512 << 10, 1024 << 10, 2048 << 10, 4096 << 10];

    /// Every scheme there is.
    pub fn all() -> impl Iterator<Item = Self> {
        Code::ALL.into_iter().flat_map(|code| Self::CELL_SIZES.map(|cell_size| Self { code, cell_size }))
    }
    /// What makes the parity.
    pub const fn code(self) -> Code {
        self.code
    }
    /// Bytes of a cell.
    pub const fn cell_size(self) -> usize {
        self.cell_size
    }
    /// Bytes of data in a whole stripe.
    pub const fn stripe_size(self) -> usize {
        self.code.data() * self.cell_size
    }
    /// Its place in [`Scheme::all`], as rows and blocks hold it.
    pub fn number(self) -> u8 {
        Self::all().position(|scheme| scheme == self).unwrap_or_default() as u8
    }
    /// The scheme of a stored number.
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
    /// Accepts what Ozone does: any case, and a cell size in KiB (`rs-6-3-1024k`) or bytes (`rs-6-3-1048576`).
    fn from_str(text: &str) -> Result<Self> {
        let known = |scheme: &Self| {
            text.eq_ignore_ascii_case(&scheme.to_string())
                || text.eq_ignore_ascii_case(&format!("{}-{}", scheme.code, scheme.cell_size))
        };
        Self::all().find(known).ok_or_else(|| {
            let codes = Code::ALL.map(|code| code.to_string()).join(", ");
            let sizes = Self::CELL_SIZES.map(|size| format!("{}k", size >> 10)).join(", ");
            Error::invalid(format!("replication `{text}`: known are {codes} with cells of {sizes}, as in rs-6-3-1024k"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_for_ever() {
        let names: Vec<String> = Scheme::all().map(|scheme| scheme.to_string()).collect();
        assert_eq!((&names[1][..], &names[5][..], &names[9][..]), ("xor-2-1-1024k", "rs-3-2-1024k", "rs-6-3-1024k"));
        assert_eq!((&names[13][..], names.len()), ("rs-10-4-1024k", 16));
    }

    #[test]
    fn names_are_those_of_ozone() {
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
