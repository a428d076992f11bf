//! The roles of a cluster on one machine, in the order in which they start.

use std::fmt;
use std::str::FromStr;

/// One of them. Its name is that of its folder, its log and its entry in `OZONE_PIDS`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    /// A member of the container manager, from 1.
    Scm(u32),
    /// A member of the key-space manager, from 1.
    Om(u32),
    /// A datanode, from 1.
    Datanode(u32),
    /// The S3 gateway.
    S3g,
    /// The filesystem gateway.
    Httpfs,
}

/// How many of each role that there can be several of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Counts {
    /// Members of the key-space manager.
    pub oms: u32,
    /// Members of the container manager.
    pub scms: u32,
    /// Datanodes.
    pub datanodes: u32,
}

impl Role {
    /// Every role of a cluster of that size.
    pub fn all(counts: Counts) -> impl Iterator<Item = Self> {
        let managers = (1..=counts.scms).map(Self::Scm).chain((1..=counts.oms).map(Self::Om));
        managers.chain((1..=counts.datanodes).map(Self::Datanode)).chain([Self::S3g, Self::Httpfs])
    }

    /// The program's subcommand that runs it.
    pub const fn command(self) -> &'static str {
        match self {
            Self::Scm(_) => "scm",
            Self::Om(_) => "om",
            Self::Datanode(_) => "datanode",
            Self::S3g => "s3g",
            Self::Httpfs => "httpfs",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Datanode(n) => write!(f, "dn{n}"),
            // The first is called as the only one of a small cluster is.
            Self::Om(n @ 2..) | Self::Scm(n @ 2..) => write!(f, "{}{n}", self.command()),
            role => f.write_str(role.command()),
        }
    }
}

impl FromStr for Role {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let nth = |name: &str, from: u32| text.strip_prefix(name)?.parse().ok().filter(|n| *n >= from);
        let several = || {
            let manager = nth("om", 2).map(Self::Om).or_else(|| nth("scm", 2).map(Self::Scm));
            manager.or_else(|| nth("dn", 1).map(Self::Datanode))
        };
        match text {
            "scm" => Ok(Self::Scm(1)),
            "om" => Ok(Self::Om(1)),
            "s3g" => Ok(Self::S3g),
            "httpfs" => Ok(Self::Httpfs),
            _ => {
                several().ok_or_else(|| format!("`{text}` is no role: om, om2, scm, scm2, s3g, httpfs, dn1, dn2 … are"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back() {
        let counts = Counts { oms: 2, scms: 3, datanodes: 2 };
        let names: Vec<String> = Role::all(counts).map(|role| role.to_string()).collect();
        assert_eq!(names, ["scm", "scm2", "scm3", "om", "om2", "dn1", "dn2", "s3g", "httpfs"]);
        for (name, role) in names.iter().zip(Role::all(counts)) {
            assert_eq!(name.parse::<Role>(), Ok(role));
        }
        for wrong in ["", "dn", "dn0", "dn-1", "datanode", "OM", "om0", "om1", "scm-2"] {
            assert!(wrong.parse::<Role>().is_err(), "{wrong}");
        }
    }
}
