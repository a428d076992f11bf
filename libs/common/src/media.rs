//! What disk volumes are on.

use std::fmt;
use std::str::FromStr;

use crate::Error;

/// A class of media.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Media {
    /// Flash: any place is read as fast as the next.
    Ssd,
    /// Spinning disks, and what nobody knows.
    Hdd,
}

impl Media {
    /// Every class there is.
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
    /// In any case; `DISK` is HDFS's word for HDD.
    fn from_str(text: &str) -> Result<Self, Error> {
        match text.to_ascii_uppercase().as_str() {
            "SSD" => Ok(Self::Ssd),
            "HDD" | "DISK" => Ok(Self::Hdd),
            _ => Err(Error::invalid(format!("media `{text}`: SSD and HDD are known"))),
        }
    }
}
