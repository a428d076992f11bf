//! The enrollment service, which is the only one that a client without a certificate may call.

use std::net::IpAddr;
use std::sync::Arc;

use ozone_common::Result;
use ozone_common::telemetry::{Outcome, Protocol, Record, Source, audit_from};
use ozone_proto::scm::v1::enrollment_server::{Enrollment, EnrollmentServer};
use ozone_proto::scm::v1::{IssuedCertificate, JoinHostRequest, JoinRequest, JoinedHost, ProveRootRequest, RootProof};
use ozone_rpc::pki::Subject;
use ozone_rpc::status::to_status;
use tonic::{Request, Response, Status};

use crate::scm::Scm;
use crate::security::{self, certificates, join_secrets, tokens};
use crate::tables::security::Token;

/// LIMIT: the maximum size of a join request, in bytes. That is enough for a host with 64 datanodes.
pub(crate) const REQUEST_BYTES_MAX: usize = 32 << 10;

/// The gRPC service for joining nodes.
pub(crate) struct EnrollmentService(Arc<Scm>);

pub(crate) fn service(scm: Arc<Scm>) -> EnrollmentServer<EnrollmentService> {
    EnrollmentServer::new(EnrollmentService(scm)).max_decoding_message_size(REQUEST_BYTES_MAX)
}

#[tonic::async_trait]
impl Enrollment for EnrollmentService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<IssuedCertificate>, Status> {
        let client = request.remote_addr().map(|address| address.ip());
        let request = request.into_inner();
        self.0.require_leader().await.map_err(to_status)?;
        let outcome = join(&self.0, &request).await;
        let who = outcome.as_ref().map_or("", |(subject, _)| &subject.id);
        audit(who, &request.role, &request.secret, Outcome::from(&outcome), client);
        outcome.map(|(_, certificate)| Response::new(certificate)).map_err(to_status)
    }

    async fn join_host(&self, request: Request<JoinHostRequest>) -> Result<Response<JoinedHost>, Status> {
        let client = request.remote_addr().map(|address| address.ip());
        let request = request.into_inner();
        self.0.require_leader().await.map_err(to_status)?;
        let outcome = join_host(&self.0, &request).await;
        let who = outcome.as_ref().map(|(ids, _)| ids.join(",")).unwrap_or_default();
        audit(&who, "host", &request.secret, Outcome::from(&outcome), client);
        outcome.map(|(_, joined)| Response::new(joined)).map_err(to_status)
    }

    async fn prove_root(&self, request: Request<ProveRootRequest>) -> Result<Response<RootProof>, Status> {
        let request = request.into_inner();
        self.0.require_leader().await.map_err(to_status)?;
        security::prepare(&self.0).await.map_err(to_status)?;
        join_secrets::prove_root(&self.0, &request).await.map(Response::new).map_err(to_status)
    }
}

fn audit(who: &str, role: &str, secret: &[u8], outcome: Outcome<'_>, client: Option<IpAddr>) {
    let role: String = role.chars().take(16).collect();
    let resource = &format!("{role} token {}", Token::name(&tokens::hash(secret)));
    let record = Record { role: "scm", who, op: "JOIN", resource, outcome, request_id: "" };
    audit_from(&record, Source { client, protocol: Protocol::Native, ..Source::default() });
}

async fn join(scm: &Scm, request: &JoinRequest) -> Result<(Subject, IssuedCertificate)> {
    security::prepare(scm).await?;
    certificates::join(scm, request).await
}

async fn join_host(scm: &Scm, request: &JoinHostRequest) -> Result<(Vec<String>, JoinedHost)> {
    security::prepare(scm).await?;
    certificates::join_host(scm, request).await
}
