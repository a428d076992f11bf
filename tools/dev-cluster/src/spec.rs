//! The options for starting a development cluster.

use std::path::PathBuf;

/// Describes the cluster to start.
#[derive(Clone, Debug, Default)]
pub struct ClusterSpec {
    /// The cluster's directory.
    pub data: PathBuf,
    /// Number of OMs. `None` keeps the number of the previous start, or uses 1.
    pub oms: Option<u32>,
    /// Number of SCMs. `None` keeps the number of the previous start, or uses 1.
    pub scms: Option<u32>,
    /// Number of datanodes. `None` keeps the number of the previous start, or uses 3.
    pub datanodes: Option<u32>,
    /// Whether to also serve S3 over TLS. A self-signed certificate is used unless the settings name a certificate.
    pub tls: bool,
    /// Whether to use certificates, from now on. S3 and WebHDFS are then also served over TLS.
    pub secure: bool,
    /// The ports to listen on.
    pub ports: Ports,
    /// Settings to override, as pairs of `section.key` and value.
    pub set: Vec<(String, String)>,
}

/// The requested ports. `Some(0)` selects any free port. `None` selects the port of the previous start, or the default
/// port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// The port for S3 over HTTP.
    pub s3: Option<u16>,
    /// The port for S3 over HTTPS.
    pub s3_tls: Option<u16>,
    /// The port of the S3 gateway's status server.
    pub s3_http: Option<u16>,
    /// The port for `hdfs://` clients.
    pub hdfs: Option<u16>,
    /// The port for WebHDFS clients.
    pub webhdfs: Option<u16>,
    /// The port for WebHDFS over HTTPS.
    pub webhdfs_tls: Option<u16>,
    /// The port of the web console.
    pub console: Option<u16>,
    /// The RPC port of the first OM. Additional OMs use free ports.
    pub om: Option<u16>,
    /// The port of the first OM's status server.
    pub om_http: Option<u16>,
    /// The RPC port of the first SCM. Additional SCMs use free ports.
    pub scm: Option<u16>,
    /// The port of the first SCM's status server.
    pub scm_http: Option<u16>,
    /// The data port of the first datanode. The other datanodes use the ports that follow it.
    pub datanode: Option<u16>,
    /// The port of the first datanode's status server. The other datanodes use the ports that follow it.
    pub datanode_http: Option<u16>,
}

impl Ports {
    /// Selects a free port for every listener.
    pub const ANY: Self = Self {
        s3: Some(0),
        s3_tls: Some(0),
        s3_http: Some(0),
        hdfs: Some(0),
        webhdfs: Some(0),
        webhdfs_tls: Some(0),
        console: Some(0),
        om: Some(0),
        om_http: Some(0),
        scm: Some(0),
        scm_http: Some(0),
        datanode: Some(0),
        datanode_http: Some(0),
    };
}
