//! Keeps the certificate that the cluster's CA issues for the HTTPS port of a gateway or a console up to date.

use std::sync::Arc;
use std::time::Duration;

use ozone_client::CallContext;
use ozone_client::proto::scm::v1::IssueHttpsCertificate;
use ozone_client::scm::Scm;
use ozone_common::env::Env;
use ozone_common::{Error, ErrorCode, Result};
use ozone_rpc::https::IssuedCertificate;
use ozone_rpc::pki::{Certificate, PrivateKey};
use tokio::time::Instant;

use super::directory::Directory;
use super::fallback::Fallback;
use super::identity::{Identity, is_due, is_valid};
use super::{REQUEST_TIMEOUT, blocking};
use crate::https::HttpsNames;

/// The minimum pause between two attempts to get a certificate.
const PAUSE: Duration = Duration::from_secs(1);
/// The range of the pause before the role asks again for names that the SCM has left out, as it does while DNS lags.
const INCOMPLETE_PAUSE_MIN: Duration = Duration::from_secs(5);
const INCOMPLETE_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// How long a valid certificate stays in use if its replacements lack one of its names. That bridges a failed DNS
/// lookup, and the moment of a rotation in which a manager's host does not have the new root's key yet.
const LOSS_GRACE: Duration = Duration::from_secs(30);

/// The HTTPS certificate of one role.
pub(super) struct Https {
    names: HttpsNames,
    served: Arc<IssuedCertificate>,
    directory: Directory,
    fallback: Fallback,
    env: Env,
    /// The chain that the role serves, which is empty until it has a certificate.
    chain: Vec<Certificate>,
    /// The names of the request that yielded the certificate.
    requested: Vec<String>,
    /// If the certificate lacks some of those: when to ask again, and the length of that pause.
    incomplete: Option<(Instant, Duration)>,
    /// Since when the replacements lack a name that the certificate has.
    losing_since: Option<Instant>,
    next_attempt: Instant,
}

impl Https {
    /// Serves the stored certificate, if there is one. Blocks on disk I/O.
    pub fn load(
        names: HttpsNames,
        served: Arc<IssuedCertificate>,
        directory: Directory,
        fallback: Fallback,
        env: Env,
    ) -> Self {
        let serve = |(chain, key): (Vec<Certificate>, PrivateKey)| served.set(&chain, &key).map(|()| chain);
        let stored = directory.https().and_then(|stored| stored.map_or(Ok(Vec::new()), serve));
        let chain = stored.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to load the HTTPS certificate; replacing it");
            Vec::new()
        });
        let requested = chain.first().map(|current| current.hosts.clone()).unwrap_or_default();
        let next_attempt = Instant::now();
        Self {
            names,
            served,
            directory,
            fallback,
            env,
            chain,
            requested,
            incomplete: None,
            losing_since: None,
            next_attempt,
        }
    }

    /// Returns whether the certificate is valid, and leads to the root of the role's own.
    pub fn is_usable(&self, role: &Identity) -> bool {
        self.chain.first().is_some_and(|current| is_valid(current, self.env.clock.now_ms()))
            && self.chain.iter().any(|link| link.issuer == role.certificate().issuer)
    }

    /// Replaces the certificate if it is unusable, is due for renewal, or has other names than the role.
    pub async fn renew_if_due(&mut self, role: &Identity, scm: &Scm) -> Result<()> {
        let now = Instant::now();
        let names = self.names.current();
        let is_fresh = self.chain.first().is_some_and(|current| !is_due(current, self.env.clock.now_ms()));
        let has_names = names == self.requested && self.incomplete.is_none_or(|(retry, _)| now < retry);
        if self.is_usable(role) && is_fresh && has_names || now < self.next_attempt {
            return Ok(());
        }
        self.next_attempt = now + PAUSE;
        let key = PrivateKey::generate()?;
        let pem = self.request(role, &names, &key, scm).await?;
        let chain = Certificate::from_pem(&pem)?;
        if !is_valid(&chain[0], self.env.clock.now_ms()) {
            return Err(Error::invalid("the new certificate is not valid at this host's time; synchronize the clocks"));
        }
        let is_lost = |name: &String| names.contains(name) && !chain[0].hosts.contains(name);
        let valid = self.chain.first().filter(|current| is_valid(current, self.env.clock.now_ms()));
        let loses_name = valid.is_some_and(|current| current.hosts.iter().any(is_lost));
        if loses_name && now < *self.losing_since.get_or_insert(now) + LOSS_GRACE {
            return Ok(());
        }
        self.losing_since = None;
        // ORDER: the role serves the certificate even if its disk is full.
        self.served.set(&chain, &key)?;
        let certificate = &chain[0];
        let refused: Vec<&String> = names.iter().filter(|name| !certificate.hosts.contains(name)).collect();
        tracing::info!(names = ?certificate.hosts, serial = certificate.serial, "obtained an HTTPS certificate");
        self.incomplete = (!refused.is_empty()).then(|| {
            tracing::info!(
                names = ?refused,
                "the SCM cannot relate these names to this host; if clients use them, add them to \
                 `cluster.https_names` on the managers"
            );
            let pause = self.incomplete.map_or(INCOMPLETE_PAUSE_MIN, |(_, pause)| INCOMPLETE_PAUSE_MAX.min(2 * pause));
            (now + pause, pause)
        });
        self.chain = chain;
        self.requested = names;
        let directory = self.directory.clone();
        blocking(move || directory.save_https(&pem, &key)).await
    }

    /// Returns a chain in PEM. A manager's host signs it itself, and so needs neither a quorum nor an upgraded SCM.
    async fn request(&self, role: &Identity, names: &[String], key: &PrivateKey, scm: &Scm) -> Result<String> {
        let request = IssueHttpsCertificate { signing_request: key.signing_request()?.into(), hosts: names.to_vec() };
        let (fallback, role, own) = (self.fallback.clone(), role.clone(), request.clone());
        if let Some(chain) = blocking(move || fallback.issue_for_hosts(&role, &own)).await? {
            return Ok(chain);
        }
        match scm.issue_https_certificate(&CallContext::new("https", None, REQUEST_TIMEOUT), request).await {
            Err(error) if error.code == ErrorCode::NotSupported => Err(error.context("upgrade the managers")),
            issued => Ok(issued?.chain),
        }
    }
}
