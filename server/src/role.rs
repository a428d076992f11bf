//! The server roles, and the names of their instances.

use std::fmt;
use std::str::FromStr;

use ozone_rpc::pki::CertificateRole;

/// One instance of a role. The variants are in startup order.
///
/// The `Display` form, such as `om2` or `dn1`, names the instance's directory, its log file and its entry in
/// `OZONE_PIDS`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    /// A member of the SCM group, numbered from 1.
    Scm(u32),
    /// A member of the OM group, numbered from 1.
    Om(u32),
    /// A datanode, numbered from 1.
    Datanode(u32),
    /// The S3 gateway.
    S3g,
    /// The filesystem gateway.
    Httpfs,
    /// The web console and the admin API.
    Console,
}

/// The number of instances of each role that can have more than one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoleCounts {
    /// Number of OMs.
    pub oms: u32,
    /// Number of SCMs.
    pub scms: u32,
    /// Number of datanodes.
    pub datanodes: u32,
}

impl Role {
    /// The number of values of [`Self::stop_stage`].
    pub const STOP_STAGES: usize = 4;

    /// Returns all role instances of a cluster with the given counts, in startup order.
    pub fn all(counts: RoleCounts) -> impl Iterator<Item = Self> {
        let managers = (1..=counts.scms).map(Self::Scm).chain((1..=counts.oms).map(Self::Om));
        managers.chain((1..=counts.datanodes).map(Self::Datanode)).chain([Self::S3g, Self::Httpfs, Self::Console])
    }

    /// Returns the role that this instance's certificate must have.
    pub const fn certificate_role(self) -> CertificateRole {
        match self {
            Self::Scm(_) => CertificateRole::Scm,
            Self::Om(_) => CertificateRole::Om,
            Self::Datanode(_) => CertificateRole::Datanode,
            Self::S3g => CertificateRole::S3Gateway,
            Self::Httpfs => CertificateRole::FsGateway,
            Self::Console => CertificateRole::Console,
        }
    }

    /// Returns when this role stops in a shutdown. Each role needs those of the later stages to finish its requests.
    pub const fn stop_stage(self) -> usize {
        match self {
            Self::S3g | Self::Httpfs | Self::Console => 0,
            Self::Om(_) => 1,
            Self::Datanode(_) => 2,
            Self::Scm(_) => 3,
        }
    }

    /// Returns whether this is an OM or an SCM.
    pub const fn is_manager(self) -> bool {
        matches!(self, Self::Scm(_) | Self::Om(_))
    }

    /// Returns the instance's number, which is 1 for a gateway.
    pub const fn number(self) -> u32 {
        match self {
            Self::Scm(number) | Self::Om(number) | Self::Datanode(number) => number,
            Self::S3g | Self::Httpfs | Self::Console => 1,
        }
    }

    /// Returns the instance of the same role with another number. A gateway has only one.
    pub const fn with_number(self, number: u32) -> Self {
        match self {
            Self::Scm(_) => Self::Scm(number),
            Self::Om(_) => Self::Om(number),
            Self::Datanode(_) => Self::Datanode(number),
            Self::S3g | Self::Httpfs | Self::Console => self,
        }
    }

    /// Returns the instance's name among the processes of `ozone server`, such as `datanode` or `datanode2`.
    pub fn name(self) -> String {
        match self.number() {
            1 => self.command().to_owned(),
            number => format!("{}{number}", self.command()),
        }
    }

    /// Returns the `ozone` subcommand that runs this role.
    pub const fn command(self) -> &'static str {
        match self {
            Self::Scm(_) => "scm",
            Self::Om(_) => "om",
            Self::Datanode(_) => "datanode",
            Self::S3g => "s3g",
            Self::Httpfs => "httpfs",
            Self::Console => "console",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Datanode(n) => write!(f, "dn{n}"),
            // The first OM and the first SCM have no number, so their names do not depend on the size of the group.
            Self::Om(n @ 2..) | Self::Scm(n @ 2..) => write!(f, "{}{n}", self.command()),
            role => f.write_str(role.command()),
        }
    }
}

impl FromStr for Role {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let parse_index =
            |prefix: &str, minimum: u32| text.strip_prefix(prefix)?.parse().ok().filter(|n| *n >= minimum);
        let numbered = || {
            let manager = parse_index("om", 2).map(Self::Om).or_else(|| parse_index("scm", 2).map(Self::Scm));
            manager.or_else(|| parse_index("dn", 1).map(Self::Datanode))
        };
        match text {
            "scm" => Ok(Self::Scm(1)),
            "om" => Ok(Self::Om(1)),
            "s3g" => Ok(Self::S3g),
            "httpfs" => Ok(Self::Httpfs),
            "console" => Ok(Self::Console),
            _ => numbered().ok_or_else(|| {
                format!("unknown role `{text}`: expected om, omN, scm, scmN, dnN, s3g, httpfs or console")
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_names_round_trip() {
        let counts = RoleCounts { oms: 2, scms: 3, datanodes: 2 };
        let names: Vec<String> = Role::all(counts).map(|role| role.to_string()).collect();
        assert_eq!(names, ["scm", "scm2", "scm3", "om", "om2", "dn1", "dn2", "s3g", "httpfs", "console"]);
        for (name, role) in names.iter().zip(Role::all(counts)) {
            assert_eq!(name.parse::<Role>(), Ok(role));
        }
        for invalid in ["", "dn", "dn0", "dn-1", "datanode", "OM", "om0", "om1", "scm-2"] {
            assert!(invalid.parse::<Role>().is_err(), "{invalid}");
        }
    }
}
