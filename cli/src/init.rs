//! `ozone init`: creates the credentials of a new cluster, or moves a cluster from a shared secret to certificates.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Args;
use ozone_client::pki::{CertificateRole, files};
use ozone_cluster::invoking_user;
use ozone_common::config;
use ozone_common::env::Env;
use ozone_common::peer::{ClusterSecret, load_secret, save_secret};
use ozone_server::{DEFAULT_CERTIFICATES, Holder, HostCertificates, Issuer, Settings, new_secret};
use serde::Deserialize;

use crate::host::disks::DisksArgs;
use crate::host::join::START_ADVICE;
use crate::host::{self, SettingsArgs, found};
use crate::render::TEXT_OUTPUT;

/// A directory that exists in `cluster.certificates` while the command writes there.
const UNFINISHED: &str = "unfinished";

/// The arguments of `ozone init`.
#[derive(Args)]
pub struct InitArgs {
    /// Hosts that run an OM and an SCM, starting with this one; added to the settings file as `cluster.managers`
    /// [default with --disks: this host alone]
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', conflicts_with = "migrate")]
    managers: Vec<String>,
    #[command(flatten)]
    disks: DisksArgs,
    #[command(flatten)]
    settings: SettingsArgs,
    /// User name in the first admin's certificate [default: the first of `scm.admins`, or without managers the current
    /// user]
    #[arg(long, value_name = "USER", conflicts_with = "shared_secret")]
    admin: Option<String>,
    /// Create the file `cluster.secret_file` instead of certificates, for an insecure cluster on loopback addresses
    #[arg(long)]
    shared_secret: bool,
    /// Create the certificates for the existing cluster of `cluster.secret_file`, which keeps its ID and its data
    ///
    /// Stop all roles first. With several `cluster.managers`, begin on the first, and repeat the command on each once it
    /// has its SCM's directory.
    #[arg(long, conflicts_with_all = ["shared_secret", "disks"])]
    migrate: bool,
}

/// The settings that select insecure mode if they are written out, even with their default values.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Explicit {
    cluster: ExplicitCluster,
    security: ExplicitSecurity,
}

#[derive(Default, Deserialize)]
struct ExplicitCluster {
    certificates: Option<PathBuf>,
    secret_file: Option<PathBuf>,
}

#[derive(Default, Deserialize)]
struct ExplicitSecurity {
    enabled: Option<bool>,
}

/// Runs the command. Fails if the cluster's credentials already exist.
pub fn run(args: &InitArgs) -> Result<ExitCode> {
    let sources = args.settings.sources();
    let settings: Settings = host::load(&sources)?;
    let explicit: Explicit = config::load(&sources)?;
    let has_disks = args.disks.is_given() || !settings.cluster.disks.is_empty();
    let has_managers = !args.managers.is_empty() || !settings.cluster.managers.is_empty();
    if (has_managers || has_disks) && !args.migrate && settings.cluster.ca_file.is_none() {
        let request = found::Request {
            managers: &args.managers,
            disks: &args.disks,
            admin: args.admin.as_deref(),
            shared_secret: args.shared_secret,
        };
        return found::run(&sources, settings, &request);
    }
    ensure!(args.managers.is_empty(), "--managers cannot be used with `cluster.ca_file`; edit the settings file");
    ensure!(args.migrate || !has_disks, "`cluster.disks` needs `ozone server`, which cannot use `cluster.ca_file`");
    if settings.cluster.data.is_some() {
        ensure!(
            args.migrate || !settings.scm.members.is_empty(),
            "name the hosts that run an OM and an SCM, starting with this one: `ozone init --managers h1,h2,h3`"
        );
        ozone_server::become_owner(&settings)?;
    }
    let secret_file = &settings.cluster.secret_file;
    if args.migrate {
        ensure!(
            explicit.cluster.certificates.is_some(),
            "set `cluster.certificates` on every host first, so that no role can return to the shared secret"
        );
        migrate(args, &settings, &load_secret(secret_file)?)?;
        host::warn_of_plaintext(&settings)?;
        return Ok(ExitCode::SUCCESS);
    }
    ensure!(
        !secret_file.exists(),
        "the secret file `{}` already exists and was not changed; to move its cluster to certificates, use --migrate",
        secret_file.display()
    );
    let is_named = explicit.cluster.secret_file.is_some() || explicit.security.enabled.is_some();
    match args.shared_secret || is_named && !settings.uses_certificates() && args.admin.is_none() {
        true => create_secret(&settings)?,
        false => create_certificates(args, &settings, None)?,
    }
    host::warn_of_plaintext(&settings)?;
    Ok(ExitCode::SUCCESS)
}

/// Creates the secret of a cluster in insecure mode.
fn create_secret(settings: &Settings) -> Result<()> {
    ensure!(!settings.uses_certificates(), "the roles would ignore a shared secret, because they use certificates");
    settings.check_security_mode()?;
    let path = &settings.cluster.secret_file;
    let secret = new_secret(&Env::system());
    save_secret(path, &secret)?;
    writeln!(io::stderr(), "warning: {}", found::INSECURE_WARNING)?;
    TEXT_OUTPUT.line(format_args!("created the secret of cluster {} in `{}`", secret.cluster, path.display()))?;
    Ok(())
}

/// Moves the cluster of `secret` to certificates. A manager whose SCM is the only one, or already has its directory,
/// gets the certificates of all its roles.
fn migrate(args: &InitArgs, settings: &Settings, secret: &ClusterSecret) -> Result<()> {
    let (located, env) = host::with_disks_found(settings.clone());
    let managers = settings.cluster.managers.len();
    let certificates = match HostCertificates::new(&located, &env).filter(|_| managers > 0) {
        Some(certificates) if managers == 1 || certificates.has_seed()? => certificates,
        _ => {
            // Stopped hosts cannot find each other, so only one of them may create the keys.
            if let [first, _, ..] = &settings.cluster.managers[..] {
                ensure!(
                    settings.manager_name() == Some(first.as_str()),
                    "only `{first}`, the first of `cluster.managers`, creates the cluster's keys; nothing was changed. \
                     Run `ozone init --migrate` there, and move each SCM's directory to its host"
                );
            }
            return create_certificates(args, settings, Some(secret));
        }
    };
    certificates.migrate(secret, args.admin.as_deref())?;
    TEXT_OUTPUT.line(format_args!(
        "migrated this host of cluster {} to certificates\nnext steps:\n  \
         1. Start each manager: {START_ADVICE}.\n  \
         2. For the other hosts, run `ozone admin token create --role host`.\n  \
         3. Delete `{}` from every host, and `cluster.secret_file` from the settings.",
        secret.cluster,
        settings.cluster.secret_file.display()
    ))?;
    Ok(())
}

/// Creates the seed and the first certificate directories. `secret` is that of the cluster to migrate. An interrupted
/// call can be repeated.
fn create_certificates(args: &InitArgs, settings: &Settings, secret: Option<&ClusterSecret>) -> Result<()> {
    let env = Env::system();
    let base = match &settings.cluster.certificates {
        Some(base) => base.clone(),
        None => {
            let file = args.settings.sources().file.context("set `cluster.certificates`")?;
            std::path::absolute(file)?.with_file_name(DEFAULT_CERTIFICATES)
        }
    };
    let marker = base.join(UNFINISHED);
    let is_resumed = env.disk.exists(&marker);
    if env.disk.exists(&base) && !is_resumed {
        let names = env.disk.list(&base).with_context(|| format!("failed to list `{}`", base.display()))?;
        ensure!(names.is_empty(), "the certificate directory `{}` is not empty and was not changed", base.display());
    }
    let has_authority = settings.cluster.ca_file.is_none();
    let mut holders = scm_holders(&base, &settings.scm.members);
    let admin = args.admin.clone().unwrap_or_else(invoking_user);
    if has_authority {
        holders.push(Holder { directory: base.join("admin"), role: CertificateRole::Admin, id: admin.clone() });
    }
    let failed = || format!("failed to write to `{}`", base.display());
    env.disk.create_dir_all(&marker).with_context(failed)?;
    // A directory of the interrupted attempt may have reached its host, so the keys stay the same.
    let earlier = Issuer::load(holders.iter().map(|holder| holder.directory.as_path()), &env)?;
    let mut issuer = match earlier.filter(|issuer| secret.is_none_or(|secret| secret.cluster == issuer.cluster)) {
        Some(issuer) => issuer,
        None if has_authority => Issuer::generate(secret, &env)?,
        None => Issuer::generate_keys(secret, &env)?,
    };
    issuer.create(&holders, &settings.scm)?;

    let verb = if secret.is_some() { "migrated" } else { "created" };
    let mut text = format!("{verb} cluster {}, with these files in `{}`:\n", issuer.cluster, base.display());
    let mut steps = Vec::new();
    let scms = holders.iter().filter(|holder| holder.role == CertificateRole::Scm);
    text.extend(scms.map(|scm| format!("  {}/: an SCM's directory, with all keys of the cluster\n", scm.id)));
    if settings.scm.members.len() > 1 {
        steps.push(format!("Move each SCM's directory to its host, as `{}`.", base.join("scm").display()));
    }
    if has_authority {
        env.disk.write_atomic(&base.join(files::ROOTS), issuer.roots().as_bytes()).with_context(failed)?;
        text += &format!("  admin/: the certificate of the admin `{admin}`, for OZONE_CERTIFICATES\n");
        text += &format!("  {}: the root certificate, for the users' OZONE_CA_FILE\n", files::ROOTS);
    } else {
        let name = format!("ozone://{}/ROLE/ID", issuer.cluster);
        steps.push(format!("Issue each role and each admin a certificate with the URI {name}."));
    }
    if secret.is_some() && has_authority && !settings.cluster.managers.is_empty() {
        steps.push("On each manager, run `ozone init --migrate` again, for its other roles.".to_owned());
    } else {
        steps.push(match secret {
            Some(_) => "Stop all roles, and start the SCMs.".to_owned(),
            None => "On each SCM's host, run `ozone scm --config FILE --init`, and start the SCM.".to_owned(),
        });
        steps.push(match has_authority {
            true => "Start each other role with a token from `ozone admin token create --role ROLE`.".to_owned(),
            false => "Start the other roles.".to_owned(),
        });
        steps.extend(secret.map(|_| format!("Delete `{}` from every host.", settings.cluster.secret_file.display())));
    }
    env.disk.remove_dir_all(&marker).and_then(|()| env.disk.sync_dir(&base)).with_context(failed)?;
    text += "next steps:";
    text.extend((1..).zip(steps).map(|(number, step): (u32, String)| format!("\n  {number}. {step}")));
    TEXT_OUTPUT.line(format_args!("{text}"))?;
    Ok(())
}

/// Returns the SCMs of a new group. A single SCM gets the directory that it uses; several get one each to move.
fn scm_holders(base: &Path, members: &[String]) -> Vec<Holder> {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    let ids = match members {
        [] | [_] => vec!["scm".to_owned()],
        _ => members.iter().map(|member| format!("scm-{}", member.replace(|c| !is_allowed(c), "-"))).collect(),
    };
    ids.into_iter().map(|id| Holder { directory: base.join(&id), role: CertificateRole::Scm, id }).collect()
}
