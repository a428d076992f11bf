//! The storage media of disk volumes.

use std::fmt;
use std::str::FromStr;

use crate::Error;

/// A type of storage medium.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Media {
    /// Flash storage, with fast random access.
    Ssd,
    /// Spinning disks, and disks of unknown type.
    Hdd,
}

impl Media {
    /// All media types.
    pub const ALL: [Self; 2] = [Self::Ssd, Self::Hdd];
}

impl fmt::Display for Media {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ssd => "SSD",
            Self::Hdd => "HDD",
        })
    }
}

impl FromStr for Media {
    type Err = Error;
    /// Parses a media type, ignoring case. `DISK` is HDFS's name for HDD.
    fn from_str(text: &str) -> Result<Self, Error> {
        match text.to_ascii_uppercase().as_str() {
            "SSD" => Ok(Self::Ssd),
            "HDD" | "DISK" => Ok(Self::Hdd),
            _ => Err(Error::invalid(format!("invalid media type `{text}`: expected SSD or HDD"))),
        }
    }
}
