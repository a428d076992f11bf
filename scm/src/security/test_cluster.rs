//! A single SCM with certificates and a real Raft log, and the nodes and admins that call it.

use std::sync::Arc;

use ozone_common::Result;
use ozone_common::env::Env;
use ozone_common::id::ClusterId;
use ozone_common::keyring::KeyRing;
use ozone_common::peer::write_private;
use ozone_proto::common::v1::NodeAddress;
use ozone_proto::scm::v1::enrollment_client::EnrollmentClient;
use ozone_proto::scm::v1::heartbeats_client::HeartbeatsClient;
use ozone_proto::scm::v1::{self as wire, node_command, scm_request::Op, scm_response::Op as Reply};
use ozone_rpc::pki::{Authority, Certificate, CertificateRole, JoinToken, PrivateKey, Subject};
use ozone_rpc::session::Identity;
use ozone_rpc::status::from_status;
use ozone_rpc::tls::Tls;
use ozone_rpc::{Credentials, channel};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::config::Config;
use crate::scm::Scm;
use crate::server::{self, Handle};
use crate::test_support::{Caller, DEADLINE, config, empty_report, register, secret, wait_until};

pub(crate) const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);
pub(crate) const DAY_MS: u64 = 24 * 3_600_000;

pub(crate) fn authority() -> Authority {
    Authority::generate(CLUSTER, Env::system().clock.now_ms(), 1000 * DAY_MS).unwrap()
}

pub(crate) fn seed(authority: &Authority) -> wire::AuthoritySeed {
    wire::AuthoritySeed { root: authority.certificate.to_pem(), root_key: authority.key.to_pem(), ..Default::default() }
}

fn issue(authority: &Authority, role: CertificateRole, id: &str) -> Tls {
    let subject = Subject::new(CLUSTER, role, id).unwrap();
    let (certificate, key) = authority.issue_with_key(&subject, Env::system().clock.now_ms(), DAY_MS).unwrap();
    Tls::new(vec![authority.certificate.clone()], vec![certificate], &key).unwrap()
}

pub(crate) struct TestCluster {
    pub scm: Arc<Scm>,
    pub address: String,
    /// The SCM's own TLS configuration.
    pub tls: Tls,
    pub admin: Member,
    pub authority: Authority,
    handle: Handle,
    shutdown: CancellationToken,
    directory: tempfile::TempDir,
}

impl TestCluster {
    pub(crate) async fn start() -> Self {
        let authority = authority();
        Self::start_on(tempfile::tempdir().unwrap(), seed(&authority), authority).await
    }

    pub(crate) async fn start_on(
        directory: tempfile::TempDir,
        seed: wire::AuthoritySeed,
        authority: Authority,
    ) -> Self {
        for scope in ["datanode", "host"] {
            write_private(&directory.path().join(scope), scope.repeat(8).as_bytes()).unwrap();
        }
        let config = Config {
            data: directory.path().join("scm"),
            join_secrets: Some(directory.path().to_owned()),
            seed: Some(seed),
            security_enabled: true,
            disk_reserve: ozone_common::config::ByteSize::mib(1),
            ..config()
        };
        let tls = issue(&authority, CertificateRole::Scm, "scm1");
        let shutdown = CancellationToken::new();
        let credentials = Credentials::with_certificate(tls.clone(), KeyRing::default()).unwrap();
        let (handle, scm) = server::open(config, credentials, Env::system(), shutdown.clone()).await.unwrap();
        wait_until("the SCM is the leader", || async { scm.leadership.current().is_some() }).await;
        let address = handle.rpc_address().to_string();
        let admin = Member::new(&address, issue(&authority, CertificateRole::Admin, "ada"));
        Self { scm, address, tls, admin, authority, handle, shutdown, directory }
    }

    /// Stops the SCM, and returns its directory.
    pub(crate) async fn stop(self) -> tempfile::TempDir {
        self.shutdown.cancel();
        drop((self.admin, self.scm));
        self.handle.join().await.unwrap();
        self.directory
    }

    /// Returns the holder of a certificate that the first root issued without the SCM.
    pub(crate) fn member(&self, role: CertificateRole, id: &str) -> Member {
        Member::new(&self.address, issue(&self.authority, role, id))
    }

    /// Returns the configuration of a client that has only the first root.
    pub(crate) fn anonymous(&self) -> Tls {
        Tls::client(vec![self.authority.certificate.clone()]).unwrap()
    }

    pub(crate) async fn channel(&self, tls: &Tls) -> Result<Channel> {
        channel::connect(&self.address, DEADLINE, Some(tls), CertificateRole::Scm).await
    }

    pub(crate) async fn token(&self, role: &str, uses: u32, id: &str) -> JoinToken {
        let request = wire::CreateJoinToken { role: role.into(), ttl_ms: DAY_MS, uses, id: id.into() };
        let Reply::JoinToken(created) = self.admin.call(Op::CreateJoinToken(request)).await.unwrap() else { panic!() };
        created.token.parse().unwrap()
    }

    pub(crate) async fn join(&self, token: &JoinToken, role: &str, id: &str, key: &PrivateKey) -> Result<Member> {
        let issued = self.join_over(&Tls::pinned(token.root), token, role, id, key).await?;
        let roots = Certificate::from_pem(&issued.roots)?;
        let chain = Certificate::from_pem(&issued.chain)?;
        Ok(Member::new(&self.address, Tls::new(roots, chain, key)?))
    }

    pub(crate) async fn join_over(
        &self,
        tls: &Tls,
        token: &JoinToken,
        role: &str,
        id: &str,
        key: &PrivateKey,
    ) -> Result<wire::IssuedCertificate> {
        let request = wire::JoinRequest {
            secret: token.secret.to_vec().into(),
            signing_request: key.signing_request()?.into(),
            role: role.into(),
            id: id.into(),
            clock_ms: 0,
        };
        let response = EnrollmentClient::new(self.channel(tls).await?).join(request).await;
        Ok(response.map_err(|status| from_status(&status))?.into_inner())
    }

    /// Returns the token that the join secret of `scope` stands for.
    pub(crate) async fn prove_root_over(&self, tls: &Tls, scope: &str) -> Result<JoinToken> {
        let secret: ozone_rpc::pki::JoinSecret = scope.repeat(8).parse()?;
        let request = wire::ProveRootRequest { token_hash: secret.token_hash().to_vec().into(), nonce: "n".into() };
        let response = EnrollmentClient::new(self.channel(tls).await?).prove_root(request).await;
        let proved = response.map_err(|status| from_status(&status))?.into_inner();
        Ok(secret.token(proved.root.parse()?, b"n", &proved.proof).unwrap())
    }

    pub(crate) async fn join_host_over(
        &self,
        tls: &Tls,
        token: &JoinToken,
        roles: Vec<wire::RoleRequest>,
    ) -> Result<wire::JoinedHost> {
        let request = wire::JoinHostRequest { secret: token.secret.to_vec().into(), roles, ..Default::default() };
        let response = EnrollmentClient::new(self.channel(tls).await?).join_host(request).await;
        Ok(response.map_err(|status| from_status(&status))?.into_inner())
    }

    /// Registers datanode `n` on a new heartbeat stream, and closes the stream.
    pub(crate) async fn register(&self, tls: &Tls, n: u8) -> Result<()> {
        let address = NodeAddress { datanode: vec![n; 16].into(), host: "127.0.0.1".into(), data_port: 1000 };
        let first = wire::NodeReport { register: Some(register(address, 1, &secret())), full: true, ..empty_report() };
        let (_open, later) = mpsc::channel(1);
        let reports = tokio_stream::once(first).chain(ReceiverStream::new(later));
        let response = HeartbeatsClient::new(self.channel(tls).await?).stream(reports).await;
        let mut commands = response.map_err(|status| from_status(&status))?.into_inner();
        loop {
            let command = commands.message().await.map_err(|status| from_status(&status))?;
            if let Some(node_command::Command::Registered(_)) = command.unwrap().command {
                return Ok(());
            }
        }
    }

    pub(crate) async fn status(&self) -> wire::SecurityReport {
        self.admin.report(Op::SecurityStatus(wire::SecurityStatus {})).await.unwrap()
    }

    pub(crate) async fn revoke(&self, id: &str, role: &str) -> Result<wire::SecurityReport> {
        let request = wire::RevokeCertificate { id: id.into(), role: role.into(), keeps_keys: false };
        self.admin.report(Op::RevokeCertificate(request)).await
    }
}

/// The holder of a certificate.
pub(crate) struct Member {
    pub tls: Tls,
    pub identity: Identity,
    caller: Caller,
    /// The last trust that the member received.
    pub trust: wire::Trust,
}

impl Member {
    pub(crate) fn new(address: &str, tls: Tls) -> Self {
        let identity = match tls.subject().unwrap().role {
            CertificateRole::Admin => Identity::Admin(tls.clone()),
            role => Identity::Role(
                role.peer_role(),
                Credentials::with_certificate(tls.clone(), KeyRing::default()).unwrap(),
            ),
        };
        let caller = Caller::connect(vec![address.to_owned()], identity.clone());
        Self { tls, identity, caller, trust: wire::Trust::default() }
    }

    pub(crate) async fn call(&self, op: Op) -> Result<Reply> {
        self.caller.call(op).await
    }

    pub(crate) async fn report(&self, op: Op) -> Result<wire::SecurityReport> {
        let Reply::Security(report) = self.call(op).await? else { panic!("not a report") };
        Ok(report)
    }

    /// Polls once, which acknowledges the previous trust, and applies the response.
    pub(crate) async fn poll(&mut self) -> Result<wire::TrustUpdate> {
        let request = wire::SyncTrust { version: self.trust.version, certificate: self.tls.chain()[0].to_pem() };
        let Reply::Trust(update) = self.call(Op::SyncTrust(request)).await? else { panic!("not an update") };
        if let Some(trust) = &update.trust {
            if !trust.roots.is_empty() {
                self.tls.set_roots(Certificate::from_pem(&trust.roots)?)?;
            }
            self.trust = trust.clone();
        }
        Ok(update)
    }

    /// Polls until the member has acknowledged the latest trust.
    pub(crate) async fn sync(&mut self) {
        while self.poll().await.unwrap().trust.is_some() {}
    }

    pub(crate) async fn renew(&self) -> Result<()> {
        let key = PrivateKey::generate()?;
        let request = wire::RenewCertificate { signing_request: key.signing_request()?.into(), ..Default::default() };
        let Reply::Certificate(issued) = self.call(Op::RenewCertificate(request)).await? else { panic!() };
        self.tls.set_identity(Certificate::from_pem(&issued.chain)?, &key)
    }
}
