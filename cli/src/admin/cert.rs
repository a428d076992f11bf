//! `ozone admin cert`: manages certificates and the certificate authority.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Subcommand;
use ozone_client::pki::{Certificate, CertificateRole, PrivateKey, files};
use ozone_client::proto::scm::v1 as scm;
use ozone_common::config::TimeSpan;
use ozone_common::env::Env;
use ozone_common::peer::write_private;
use ozone_common::{Error, ErrorCode};
use serde::Serialize;

use super::rotation::{self, Wait};
use super::token::role_parser;
use crate::confirm::confirm;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::credential::read_directory;
use crate::exit::Usage;
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin cert`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List the latest certificate of each node and admin
    List {
        /// List only the certificates of this role
        #[arg(long, value_parser = role_parser())]
        role: Option<CertificateRole>,
    },
    /// Show the latest certificate of a node or an admin
    Info {
        /// Certificate ID, as shown by `list`
        id: String,
    },
    /// Revoke a node or an admin for good, and rotate the keys that the node has
    ///
    /// All nodes close their connections with the holder within seconds. It can join again only under another ID.
    Revoke {
        /// Certificate ID, as shown by `list`
        id: String,
        /// Role of the holder; required if `list` does not show the ID
        #[arg(long, value_parser = role_parser())]
        role: Option<CertificateRole>,
        #[command(flatten)]
        wait: Wait,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Issue a certificate for another admin, and write it to a new certificate directory
    ///
    /// If no admin has a valid certificate, run this on an SCM's host with that SCM's directory as --certificates.
    Issue {
        /// User name of the admin, which is also the certificate ID
        name: String,
        /// Directory to create
        directory: PathBuf,
        /// Lifetime of the certificate [default: the `scm.admin_certificate_lifetime` setting]
        #[arg(long, value_name = "DURATION")]
        ttl: Option<TimeSpan>,
    },
    /// Renew your own certificate and update the roots, in the directory of --certificates
    Renew,
    /// Print the trusted root certificates in PEM, as a CA file for clients
    Ca,
    /// List the trusted root certificates
    Roots,
    /// Replace the root certificate
    ///
    /// Nodes renew their certificates by themselves, and clients with the earlier CA file keep working. Each admin must
    /// then run `renew`. The earlier root is retired when no valid certificate depends on it.
    RotateCa {
        #[command(flatten)]
        wait: Wait,
    },
    /// Stop trusting the replaced root certificates now
    RetireCa {
        /// Lock out the nodes and admins whose certificates still depend on those roots
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: Wait,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        if let Self::Revoke { id, yes: false, .. } = &self {
            confirm(&format!("This locks `{}` out of the cluster, and cannot be undone", render::name(id.as_bytes())))?;
        }
        cluster.run(Manager::Scm, None, async |connection| {
            let client = connection.client.scm()?;
            let context = connection.context();
            match self {
                Self::List { role } => {
                    let mut list = list(&connection, "").await?;
                    list.retain(|entry| role.is_none_or(|role| entry.role == role.name()));
                    let columns = ["ID", "ROLE", "STATE", "EXPIRES", "LAST SEEN", "ROOT"].map(Column::Text);
                    Ok(output.show(&list, || render::table(&columns, list.iter().map(Entry::row)))?)
                }
                Self::Info { id } => {
                    let entry = find(&connection, &id).await?;
                    Ok(output.show(&entry, || entry.describe())?)
                }
                Self::Revoke { id, role, wait, yes: _ } => {
                    let role = role.map(|role| role.to_string()).unwrap_or_default();
                    let request = scm::RevokeCertificate { id: id.clone(), role, keeps_keys: false };
                    let report = client.revoke_certificate(&context, request);
                    let report = wait.finish(&connection, report.await?).await?;
                    let entry = find(&connection, &id).await?;
                    let text = format!("Revoked `{id}` ({}).\n", entry.role);
                    Ok(output.show(&entry, || rotation::with_progress(text, &report))?)
                }
                Self::Issue { name, directory, ttl } => {
                    let certificate = issue(&connection, &own_directory(cluster)?, name, &directory, ttl).await?;
                    show_stored(output, &certificate, &directory)
                }
                Self::Renew => {
                    let directory = own_directory(cluster)?;
                    show_stored(output, &renew(&connection, &directory).await?, &directory)
                }
                Self::Ca => {
                    let mut report = rotation::status(&connection).await?;
                    report.roots = report.roots.into_iter().flat_map(with_https_root).collect();
                    let roots = roots(&report)?;
                    Ok(output
                        .show(&roots, || roots.iter().rev().map(|root| root.certificate.pem.as_str()).collect())?)
                }
                Self::Roots => show_roots(output, &rotation::status(&connection).await?),
                Self::RotateCa { wait } => {
                    let report = client.rotate_root(&context, scm::RotateRoot {}).await?;
                    show_roots(output, &wait.finish(&connection, report).await?)
                }
                Self::RetireCa { force, wait } => {
                    let report = client.retire_roots(&context, scm::RetireRoots { force }).await?;
                    show_roots(output, &wait.finish(&connection, report).await?)
                }
            }
        })
    }
}

fn own_directory(cluster: &ClusterArgs) -> Result<PathBuf> {
    let missing = || Usage("this command needs your certificate: set --certificates or OZONE_CERTIFICATES".into());
    Ok(cluster.certificates()?.ok_or_else(missing)?)
}

async fn issue(
    connection: &Connection,
    own: &Path,
    id: String,
    directory: &Path,
    ttl: Option<TimeSpan>,
) -> Result<Certificate> {
    let disk = Env::system().disk;
    if disk.exists(&directory.join(files::IDENTITY)) {
        return Err(Usage(format!("`{}` already contains a certificate", directory.display())).into());
    }
    // The certificate reserves its ID, so find out first whether it can be stored.
    disk.create_dir_all(directory).with_context(|| format!("failed to create `{}`", directory.display()))?;
    let roots: String = read_directory(own)?.roots().iter().map(Certificate::to_pem).collect();
    write_private(&directory.join(files::ROOTS), roots.as_bytes())?;
    let key = PrivateKey::generate()?;
    let lifetime_ms = ttl.map_or(0, |ttl| ttl.as_millis().max(1));
    let request = scm::IssueCertificate { id, signing_request: key.signing_request()?.into(), lifetime_ms };
    store(directory, &key, &connection.client.scm()?.issue_certificate(&connection.context(), request).await?)
}

/// Replaces the admin's certificate in `directory`.
pub(super) async fn renew(connection: &Connection, directory: &Path) -> Result<Certificate> {
    if read_directory(directory)?.subject().is_none_or(|subject| subject.role != CertificateRole::Admin) {
        return Err(Usage(format!("`{}` belongs to a node, which renews by itself", directory.display())).into());
    }
    let client = connection.client.scm()?;
    let key = PrivateKey::generate()?;
    let request = scm::RenewCertificate { signing_request: key.signing_request()?.into(), sibling: String::new() };
    let issued = client.renew_certificate(&connection.context(), request).await?;
    let certificate = ozone_server::as_owner(directory, || store(directory, &key, &issued))??;
    // The SCM keeps the root of the earlier certificate until it learns that the new one is in use.
    let request = scm::SyncTrust { version: 0, certificate: certificate.to_pem() };
    let reported = client.sync_trust(&connection.context(), request).await;
    reported.context("stored the new certificate, but failed to tell the SCM")?;
    Ok(certificate)
}

/// Writes a certificate directory, and returns the certificate.
fn store(directory: &Path, key: &PrivateKey, issued: &scm::IssuedCertificate) -> Result<Certificate> {
    let certificate = parse(&issued.chain)?;
    write_private(&directory.join(files::ROOTS), issued.roots.as_bytes())?;
    write_private(&directory.join(files::IDENTITY), format!("{}{}", key.to_pem(), issued.chain).as_bytes())?;
    Ok(certificate)
}

fn show_stored(output: Output, certificate: &Certificate, directory: &Path) -> Result<()> {
    let id = certificate.subject()?.id;
    let json = CertificateJson::from(certificate);
    let text =
        format!("Wrote the certificate of `{id}` to `{}`. It expires at {}.", directory.display(), json.not_after);
    Ok(output.show(&json, || text)?)
}

fn parse(pem: &str) -> Result<Certificate> {
    Certificate::from_pem(pem)?.into_iter().next().context("the SCM's response has no certificate")
}

/// Returns the entry with this ID, or all entries if `id` is empty.
async fn list(connection: &Connection, id: &str) -> Result<Vec<Entry>> {
    let mut entries: Vec<Entry> = Vec::new();
    loop {
        let after = entries.last().map(|entry| entry.id.clone()).unwrap_or_default();
        let request = scm::ListCertificates { after, id: id.to_owned() };
        let page = connection.client.scm()?.list_certificates(&connection.context(), request).await?;
        for info in page.certificates {
            entries.push(Entry::new(info)?);
        }
        if !page.truncated {
            return Ok(entries);
        }
    }
}

async fn find(connection: &Connection, id: &str) -> Result<Entry> {
    let entry = list(connection, id).await?.into_iter().find(|entry| entry.id == id);
    let text = format!("the SCM has no record of certificate ID `{}`", render::name(id.as_bytes()));
    Ok(entry.ok_or_else(|| Error::new(ErrorCode::EntityNotFound, text))?)
}

/// The JSON output for a certificate.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CertificateJson {
    subject: String,
    issuer: String,
    serial: String,
    fingerprint: String,
    not_before: String,
    not_after: String,
    pem: String,
}

impl From<&Certificate> for CertificateJson {
    fn from(certificate: &Certificate) -> Self {
        Self {
            subject: certificate.subject().map_or_else(|_| certificate.name.clone(), |subject| subject.to_string()),
            issuer: certificate.issuer.clone(),
            serial: certificate.serial.clone(),
            fingerprint: certificate.fingerprint().to_string(),
            not_before: render::time(certificate.not_before_ms),
            not_after: render::time(certificate.not_after_ms),
            pem: certificate.to_pem(),
        }
    }
}

/// The SCM's record of a certificate ID, which is also the JSON output.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    id: String,
    role: String,
    state: String,
    root: Option<String>,
    revoked: Option<String>,
    last_seen: Option<String>,
    certificate: Option<CertificateJson>,
}

impl Entry {
    fn new(info: scm::CertificateInfo) -> Result<Self> {
        let certificate = (!info.certificate.is_empty()).then(|| parse(&info.certificate)).transpose()?;
        Ok(Self {
            id: info.id,
            role: info.role,
            state: info.state,
            root: Some(info.root).filter(|root| !root.is_empty()),
            revoked: render::optional_time(info.revoked_ms),
            last_seen: render::optional_time(info.last_seen_ms),
            certificate: certificate.as_ref().map(CertificateJson::from),
        })
    }

    fn row(&self) -> Vec<String> {
        let expires = self.certificate.as_ref().map_or("-", |certificate| &certificate.not_after);
        let last_seen = self.last_seen.as_deref().unwrap_or("-");
        let root = self.root.as_deref().map_or("-", short);
        let cells: [&str; 6] = [&self.id, &self.role, &self.state, expires, last_seen, root];
        cells.map(str::to_owned).to_vec()
    }

    fn describe(&self) -> String {
        let mut pairs = vec![("ID", &self.id), ("Role", &self.role), ("State", &self.state)];
        let optional = [("Revoked", &self.revoked), ("Last seen", &self.last_seen), ("Root", &self.root)];
        pairs.extend(optional.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?))));
        if let Some(certificate) = &self.certificate {
            pairs.extend([
                ("Subject", &certificate.subject),
                ("Issuer", &certificate.issuer),
                ("Serial", &certificate.serial),
                ("SHA-256", &certificate.fingerprint),
                ("Not before", &certificate.not_before),
                ("Not after", &certificate.not_after),
            ]);
        }
        let pem = self.certificate.as_ref().map_or("", |certificate| &certificate.pem);
        render::pairs(pairs.into_iter().map(|(name, value)| (name, render::name(value.as_bytes())))) + pem
    }
}

/// Abbreviates a fingerprint for a table.
fn short(fingerprint: &str) -> &str {
    fingerprint.get(..16).unwrap_or(fingerprint)
}

/// The JSON output for a trusted root.
#[derive(Serialize)]
struct RootJson {
    state: String,
    /// The number of valid certificates that depend on the root.
    certificates: u32,
    #[serde(flatten)]
    certificate: CertificateJson,
}

/// Returns `root`, and then its HTTPS root if it has one. That is printed first, for tools that import only one.
fn with_https_root(root: scm::RootInfo) -> impl Iterator<Item = scm::RootInfo> {
    let https = scm::RootInfo { certificate: root.https_root.clone(), state: "HTTPS".to_owned(), ..Default::default() };
    [root, https].into_iter().filter(|root| !root.certificate.is_empty())
}

fn roots(report: &scm::SecurityReport) -> Result<Vec<RootJson>> {
    if report.roots.is_empty() {
        let text = "the SCM has no root certificate, because this cluster uses the site's own PKI";
        return Err(Error::new(ErrorCode::NotSupported, text).into());
    }
    let to_json = |root: &scm::RootInfo| {
        let certificate = CertificateJson::from(&parse(&root.certificate)?);
        Ok(RootJson { state: root.state.clone(), certificates: root.certificates, certificate })
    };
    report.roots.iter().map(to_json).collect()
}

fn show_roots(output: Output, report: &scm::SecurityReport) -> Result<()> {
    let roots = roots(report)?;
    let rows = roots.iter().map(|RootJson { state, certificates, certificate }| {
        let root = short(&certificate.fingerprint).to_owned();
        vec![root, state.clone(), certificate.not_after.clone(), certificates.to_string()]
    });
    let columns =
        [Column::Text("ROOT"), Column::Text("STATE"), Column::Text("EXPIRES"), Column::Number("CERTIFICATES")];
    Ok(output.show(&roots, || rotation::with_progress(render::table(&columns, rows), report))?)
}
