//! The first message of a heartbeat stream: the datanode's ID, its address and, if the cluster has a shared secret, a
//! MAC that shows that it has the secret.

use bytes::Bytes;
use ozone_common::env::Env;
use ozone_common::id::DatanodeId;
use ozone_common::peer::{PeerRole, ProofClaims};
use ozone_proto::common::v1::NodeAddress;
use ozone_proto::scm::v1::Register;
use ozone_rpc::Credentials;
use ozone_rpc::session::hello::prove;

/// The context to which the MAC is bound (docs/internals/containers.md).
const SERVICE: &str = "scm.Heartbeats";

/// Identifies one run of this datanode to the SCM.
#[derive(Clone, Debug)]
pub(crate) struct NodeInstance {
    /// The datanode's ID.
    pub datanode: DatanodeId,
    /// A random value generated at each startup. A new value tells the SCM that the open replicas accept no more
    /// appends.
    pub incarnation: [u8; 16],
    /// The host at which clients reach the datanode.
    pub host: String,
    /// The block transport's port.
    pub data_port: u16,
    /// The HTTP port for metrics and health checks.
    pub http_port: u16,
}

impl NodeInstance {
    /// Builds a registration with a new nonce and MAC. Each registration is valid only once.
    pub fn registration(&self, credentials: &Credentials, env: &Env) -> Register {
        let mut nonce = [0; 16];
        env.rng.fill(&mut nonce);
        let time_ms = env.clock.now_ms();
        let mac = prove(
            credentials,
            &ProofClaims {
                cluster: credentials.cluster,
                peer: self.datanode.as_bytes(),
                role: PeerRole::Datanode,
                time_ms,
                nonce: &nonce,
                context: SERVICE,
            },
        );
        Register {
            cluster: Bytes::copy_from_slice(credentials.cluster.as_bytes()),
            address: Some(NodeAddress {
                datanode: Bytes::copy_from_slice(self.datanode.as_bytes()),
                host: self.host.clone(),
                data_port: u32::from(self.data_port),
            }),
            http_port: u32::from(self.http_port),
            time_ms,
            nonce: Bytes::copy_from_slice(&nonce),
            mac,
            version: ozone_rpc::version().to_owned(),
            incarnation: Bytes::copy_from_slice(&self.incarnation),
        }
    }
}
