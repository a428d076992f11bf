//! Hadoop's levels of protection for RPC and data transfer, which SASL negotiates as its quality of protection.

use serde::Serialize;

/// How a connection is protected after both sides have authenticated. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Protection {
    /// Messages are neither signed nor encrypted.
    Authentication,
    /// Messages are signed.
    Integrity,
    /// Messages are encrypted.
    Privacy,
}

impl Protection {
    /// All levels, from the weakest to the strongest.
    pub const ALL: [Self; 3] = [Self::Authentication, Self::Integrity, Self::Privacy];

    /// Returns the level's name in Hadoop's and the gateway's settings.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Authentication => "authentication",
            Self::Integrity => "integrity",
            Self::Privacy => "privacy",
        }
    }
}

impl TryFrom<String> for Protection {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let level = Self::ALL.into_iter().find(|level| text.eq_ignore_ascii_case(level.name()));
        level.ok_or_else(|| format!("invalid protection level `{text}`: expected authentication, integrity or privacy"))
    }
}
