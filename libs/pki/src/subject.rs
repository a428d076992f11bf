//! The holder of a certificate, which is written as the URI `ozone://CLUSTER/ROLE/ID`.

use std::fmt;
use std::str::FromStr;

use ozone_common::Error;
use ozone_common::id::ClusterId;
use ozone_common::keyring::Purpose;
use ozone_common::peer::PeerRole;

pub(crate) const SCHEME: &str = "ozone://";
/// LIMIT: the maximum length of a subject's ID, in bytes.
pub const ID_LENGTH_MAX: usize = 128;

/// What the holder of a certificate may do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum CertificateRole {
    /// An Ozone Manager.
    Om,
    /// A Storage Container Manager.
    Scm,
    /// A datanode.
    Datanode,
    /// An S3 gateway.
    S3Gateway,
    /// A filesystem gateway.
    FsGateway,
    /// A web console.
    Console,
    /// A person who administers the cluster. The subject's ID is the user name.
    Admin,
}

impl CertificateRole {
    /// All roles.
    pub const ALL: [Self; 7] =
        [Self::Om, Self::Scm, Self::Datanode, Self::S3Gateway, Self::FsGateway, Self::Console, Self::Admin];

    /// Returns the name in certificates and commands. For a server, it is the name of its subcommand.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Om => "om",
            Self::Scm => "scm",
            Self::Datanode => "datanode",
            Self::S3Gateway => "s3g",
            Self::FsGateway => "httpfs",
            Self::Console => "console",
            Self::Admin => "admin",
        }
    }

    /// Returns the role that the holder may claim in a handshake.
    pub const fn peer_role(self) -> PeerRole {
        match self {
            Self::Om => PeerRole::Om,
            Self::Scm => PeerRole::Scm,
            Self::Datanode => PeerRole::Datanode,
            Self::S3Gateway | Self::FsGateway | Self::Console => PeerRole::Gateway,
            Self::Admin => PeerRole::Client,
        }
    }

    /// Returns the purposes whose keys the SCM gives to the holder.
    pub const fn key_purposes(self) -> &'static [Purpose] {
        match self {
            Self::Om => &[Purpose::BlockToken, Purpose::Session, Purpose::ObjectEncryption, Purpose::StoredSecret],
            Self::Datanode => &[Purpose::BlockToken],
            Self::S3Gateway => &[Purpose::Session, Purpose::ObjectEncryption],
            Self::FsGateway => &[Purpose::HdfsToken],
            Self::Scm | Self::Console | Self::Admin => &[],
        }
    }
}

impl fmt::Display for CertificateRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for CertificateRole {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::ALL.into_iter().find(|role| role.name() == text).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            Error::invalid(format!("unknown role `{}`; expected one of {names}", text.escape_debug()))
        })
    }
}

/// The holder of a certificate.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Subject {
    /// The cluster that the holder belongs to.
    pub cluster: ClusterId,
    /// The holder's role.
    pub role: CertificateRole,
    /// The holder's name. It is unique in the cluster, whatever the role, and stays the same across renewals.
    pub id: String,
}

impl Subject {
    /// Creates a subject.
    ///
    /// # Errors
    /// `InvalidArgument` if `id` is empty or too long, or has characters other than ASCII letters, digits and `._@+-`.
    pub fn new(cluster: ClusterId, role: CertificateRole, id: &str) -> Result<Self, Error> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._@+-".contains(&byte);
        if id.is_empty() || id.len() > ID_LENGTH_MAX || !id.bytes().all(is_allowed) {
            let shown: String = id.chars().take(ID_LENGTH_MAX).collect();
            return Err(Error::invalid(format!(
                "invalid certificate ID `{}`: expected 1 to {ID_LENGTH_MAX} ASCII letters, digits or `._@+-`",
                shown.escape_debug()
            )));
        }
        Ok(Self { cluster, role, id: id.to_owned() })
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}/{}", self.cluster, self.role, self.id)
    }
}

impl FromStr for Subject {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = || Error::invalid(format!("invalid subject: expected {SCHEME}CLUSTER/ROLE/ID"));
        let (cluster, rest) = text.strip_prefix(SCHEME).and_then(|rest| rest.split_once('/')).ok_or_else(invalid)?;
        let (role, id) = rest.split_once('/').ok_or_else(invalid)?;
        Self::new(cluster.parse().map_err(|_| invalid())?, role.parse()?, id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_malformed_subjects() {
        let cluster = ClusterId::from_bytes([1; 16]);
        for role in CertificateRole::ALL {
            let subject = Subject::new(cluster, role, &"a".repeat(ID_LENGTH_MAX)).unwrap();
            assert_eq!(subject.to_string().parse::<Subject>().unwrap(), subject);
        }
        let long = format!("om/{}", "a".repeat(ID_LENGTH_MAX + 1));
        for path in ["", "om", "om/", "root/a", "OM/a", "om/a/b", "om/a b", "om/é", &long] {
            assert!(format!("ozone://{cluster}/{path}").parse::<Subject>().is_err(), "{path}");
        }
        assert!("ozone://cluster/om/a".parse::<Subject>().is_err());
        assert!(format!("spiffe://{cluster}/om/a").parse::<Subject>().is_err());
    }
}
