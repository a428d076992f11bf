//! Admin overrides for the leader's background services.

use bytes::Bytes;
use ozone_kvstore::{Batch, Read, Result, Table};
pub use ozone_proto::scm::v1::BalancerLimits;
use prost::Message;

use super::corrupt;

/// Service name → [`Switch`]. A service that no admin has changed has no row, and follows the configuration.
pub const SWITCHES: Table = Table("switch");

/// A background service that admins can start and stop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum BackgroundService {
    /// Maintains the number and placement of the replicas of closed containers.
    ReplicationManager,
    /// Moves replicas off datanodes that are fuller than the others.
    ContainerBalancer,
}

/// An admin's setting for a background service.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Switch {
    /// Whether the service runs.
    pub enabled: bool,
    /// For the balancer, the fraction of its capacity by which a datanode must be fuller than the mean before replicas
    /// are moved off it. `None` uses the configured value.
    pub threshold: Option<f64>,
    /// For the balancer, the limits of its iterations.
    pub limits: Option<BalancerLimits>,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(bool, tag = "1")]
    enabled: bool,
    #[prost(double, optional, tag = "2")]
    threshold: Option<f64>,
    #[prost(message, optional, tag = "3")]
    limits: Option<BalancerLimits>,
}

impl BackgroundService {
    const fn key(self) -> &'static [u8] {
        match self {
            Self::ReplicationManager => b"replication_manager",
            Self::ContainerBalancer => b"container_balancer",
        }
    }

    /// Returns the last setting that an admin made for the service, if any.
    pub fn switch(self, view: &dyn Read) -> Result<Option<Switch>> {
        view.get(SWITCHES, self.key())?.map(|value| Switch::decode(&value)).transpose()
    }
}

impl Switch {
    pub(crate) fn put(self, service: BackgroundService, batch: &mut Batch) {
        batch.put(SWITCHES, Bytes::from_static(service.key()), self.encode());
    }

    pub(super) fn encode(self) -> Vec<u8> {
        Stored { enabled: self.enabled, threshold: self.threshold, limits: self.limits }.encode_to_vec()
    }

    /// Decodes a stored row.
    pub fn decode(value: &[u8]) -> Result<Self> {
        let Stored { enabled, threshold, limits } = Stored::decode(value).map_err(|e| corrupt(SWITCHES, e))?;
        Ok(Self { enabled, threshold, limits })
    }
}
