//! Prepares a start: checks the directory and the free space, reserves the ports, and writes the credentials and
//! the settings.
//!
//! ORDER: all validation happens before anything is written to a new directory. The lock is taken before the ports are
//! reserved, so that a running cluster is reported as running and not as a port conflict.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

use ozone_client::Credentials;
use ozone_common::config::{Sources, parse, with_current_names};
use ozone_common::env::Env;
use ozone_server::apply::Startup;
use ozone_server::{Origins, Role, Settings, found_group, restrict_or_warn};

use crate::env_file::write_private_file;
use crate::home::{DirectoryState, Home, Lock};
use crate::ports::{PortChoice, PortRequest, Purpose, Reservation, reserve_all};
use crate::user::invoking_user;
use crate::{ClusterSpec, Error, credentials};

const SETTINGS_HEADER: &str = "\
# The settings that this cluster used at its latest start. Changes to this file take effect at the next start,
# or on SIGHUP if they are reloadable.
# Environment variables (OZONE__SECTION__KEY) and flags override this file. `ozone dev` sets the data directories.

";

/// A cluster whose roles are ready to be started.
pub(crate) struct Prepared {
    pub home: Home,
    pub settings: Settings,
    /// The secret, or the admin's certificate.
    pub credentials: Credentials,
    /// The root credentials and `cluster.apply`.
    pub declared: Startup,
    pub lock: Lock,
    /// The port reservations, which must be kept until the roles listen.
    pub reservations: Vec<Reservation>,
}

pub(crate) fn prepare(spec: &ClusterSpec, env: &Env) -> Result<Prepared, Error> {
    let (home, state) = Home::inspect(&spec.data, env)?;
    let lock = match state {
        DirectoryState::Cluster => Some(home.lock()?),
        DirectoryState::Empty => {
            home.check_space()?;
            None
        }
    };
    let file = Some(home.settings_file()).filter(|path| env.disk.exists(path));
    let is_restart = file.is_some();
    let is_initialized = is_restart && lock.is_some();
    if is_restart {
        update_setting_names(&home)?;
    }
    let mut settings = load_settings(file, spec, &home)?;
    let had_tls = [&settings.s3.tls_certificate, &settings.fs.tls_certificate].map(Option::is_some);
    apply_spec(&mut settings, spec, &home, is_restart)?;
    let declared = Startup::load(&settings)?;
    let reservations = reserve_ports(&mut settings, spec, is_restart, had_tls, env)?;
    share_addresses(&mut settings);
    settings.validate()?;

    let lock = match lock {
        Some(lock) => lock,
        None => {
            home.create()?;
            home.lock()?
        }
    };
    env.disk.create_dir_all(&home.log_dir()).map_err(Error::io("create", &home.log_dir()))?;
    let credentials = credentials::prepare(&home, &settings, env)?;
    // ORDER: after the credentials are loaded, so that an exposed secret is reported instead of hidden.
    restrict_or_warn(home.path());
    restrict_or_warn(&home.log_dir());
    ensure_certificate(&home, &settings)?;
    if !is_initialized {
        // Create the first member of each group. Additional members join it later.
        // ORDER: before the settings are saved. Once the settings file exists, an empty data directory means that the
        // manager has lost its disk.
        for role in [Role::Om(1), Role::Scm(1)] {
            found_group(role, &settings, &credentials, env)?;
        }
    }
    save_settings(&home, &settings)?;
    Ok(Prepared { home, settings, credentials, declared, lock, reservations })
}

/// Replaces the names that release 0.1.0 wrote into the settings file.
fn update_setting_names(home: &Home) -> Result<(), Error> {
    let path = home.settings_file();
    let saved = home.disk().read(&path).map_err(Error::io("read", &path))?;
    // Loading the settings reports a file that is not valid.
    match std::str::from_utf8(&saved).ok().and_then(with_current_names) {
        Some(text) => home.disk().write_atomic(&path, text.as_bytes()).map_err(Error::io("write", &path)),
        None => Ok(()),
    }
}

/// Loads the saved settings, the environment and the flags. Unless one of them sets `fs.root_mode`, every user may write
/// to the HDFS root.
fn load_settings(file: Option<PathBuf>, spec: &ClusterSpec, home: &Home) -> Result<Settings, Error> {
    let sources = Sources { flags: spec.set.clone(), ..Sources::of_process(file) };
    let mut settings = Settings::load(&sources)?;
    let origins = Origins::load(&sources)?;
    settings.cap_memory_budgets(&origins);
    // Without a settings file, the default would be in the working directory.
    if !origins.is_set("backup.key_file") {
        settings.backup.key_file = home.file("backup.key");
    }
    if !origins.is_set("backup.warn_if_missing") {
        settings.backup.warn_if_missing = false;
        // The saved file will name it.
        settings.named.insert("backup.warn_if_missing");
    }
    // Also with certificates, loopback in `fs.simple_auth_networks` must not admit the machine's other users.
    settings.security.trusted_users.get_or_insert_default();
    settings.security.trusted_hosts.get_or_insert_default();
    // A misspelled user must not be saved.
    settings.local_trust()?;
    if !origins.is_set("fs.root_mode") {
        settings.fs.root_mode = 1777;
        settings.om.filesystem_root_mode = 0o1777;
    }
    Ok(settings)
}

/// Applies the cluster's directory and all flags except the ports to `settings`. `is_restart` is true if the settings
/// were saved by an earlier start.
fn apply_spec(settings: &mut Settings, spec: &ClusterSpec, home: &Home, is_restart: bool) -> Result<(), Error> {
    let dev = &mut settings.dev;
    for (count, requested) in
        [(&mut dev.oms, spec.oms), (&mut dev.scms, spec.scms), (&mut dev.datanodes, spec.datanodes)]
    {
        *count = requested.unwrap_or(*count);
    }
    for (count, extra_binds, manager) in [(dev.oms, &dev.om_rpc_binds, "OM"), (dev.scms, &dev.scm_rpc_binds, "SCM")] {
        if (count as usize) < extra_binds.len() + 1 {
            return Err(Error::Settings(format!(
                "cannot reduce the {manager} group from {} members to {count}; keep the number unchanged, because \
                 decommissioned members are skipped automatically",
                extra_binds.len() + 1
            )));
        }
    }
    // Count the saved addresses, one per existing datanode, because a flag or a setting may have changed
    // `dev.datanodes`.
    let requested = settings.dev.datanodes;
    let existing = settings.dev.datanode_data_binds.len();
    if (requested as usize) < existing {
        return Err(Error::Settings(format!(
            "this cluster has {existing} datanodes that store its data; cannot reduce the number to {requested}"
        )));
    }
    settings.validate()?;
    if !is_restart {
        let user = invoking_user();
        for admins in [&mut settings.om.admins, &mut settings.scm.admins] {
            if !admins.contains(&user) {
                admins.push(user.clone());
            }
        }
    }
    settings.cluster.secret_file = home.secret_file();
    settings.om.data = home.file(&Role::Om(1).to_string());
    settings.scm.data = home.file(&Role::Scm(1).to_string());
    settings.datanode.data = home.file(&Role::Datanode(1).to_string());
    settings.datanode.volumes.clear();
    let [certificate, key] = home.certificate_files();
    let becomes_secure = spec.secure || settings.security.enabled && !settings.uses_certificates();
    let Settings { s3, fs, .. } = settings;
    if spec.tls && s3.tls_certificate.is_none() {
        s3.tls_certificate = Some(certificate.clone());
        s3.tls_key = Some(key.clone());
    }
    let ports = &spec.ports;
    let defaults = Settings::default();
    let has_default_port =
        |bind: &String, default: &String, requested: Option<u16>| requested.is_none() && bind == default;
    for (own_certificate, own_key, bind, default_bind, is_default) in [
        (
            &mut s3.tls_certificate,
            &mut s3.tls_key,
            &mut s3.tls_bind,
            &defaults.s3.tls_bind,
            has_default_port(&s3.bind, &defaults.s3.bind, ports.s3),
        ),
        (
            &mut fs.tls_certificate,
            &mut fs.tls_key,
            &mut fs.tls_bind,
            &defaults.fs.tls_bind,
            has_default_port(&fs.bind, &defaults.fs.bind, ports.webhdfs),
        ),
    ] {
        if becomes_secure && own_certificate.is_none() {
            *own_certificate = Some(certificate.clone());
            *own_key = Some(key.clone());
            // Leave the default port to the cluster that has the other default ports.
            if bind == default_bind && !is_default {
                *bind = "127.0.0.1:0".into();
            }
        }
    }
    if settings.cluster.ca_file.is_some() {
        return Err(Error::Settings("cluster.ca_file: a development cluster cannot use a site's own PKI".into()));
    }
    if becomes_secure || settings.uses_certificates() || home.disk().exists(&home.certificates()) {
        settings.use_certificates(home.certificates());
    }
    Ok(())
}

/// Chooses and reserves every port. A flag takes precedence over the port of the previous start. At the first start,
/// the S3 gateway requires its default port, and the other listeners use theirs if they are free. `had_tls` says
/// whether S3 and WebHDFS had a certificate before this start.
fn reserve_ports<'a>(
    settings: &'a mut Settings,
    spec: &ClusterSpec,
    is_restart: bool,
    had_tls: [bool; 2],
    env: &Env,
) -> Result<Vec<Reservation>, Error> {
    // A cluster that was created without a console or TLS has no port for it, and another may have the default one.
    let Settings { console, s3, fs, .. } = Settings::default();
    let new_tls = [s3.tls_bind, fs.tls_bind].into_iter().zip(had_tls).filter(|(_, had)| !had).map(|(bind, _)| bind);
    let unclaimed: Vec<String> = new_tls.chain([console.bind, console.http_bind]).collect();
    let mut requests = Vec::new();
    let mut targets = Vec::new();
    let mut add_request =
        |bind: &'a mut String, requested: Option<u16>, requires_default: bool, listener: String, flag: &'static str| {
            let address = resolve(bind)?;
            let choice = match (requested, address.port()) {
                (Some(0), _) | (None, 0) => PortChoice::Any,
                (Some(port), _) => PortChoice::Fixed(port),
                (None, port) if requires_default || is_restart && !unclaimed.contains(&*bind) => {
                    PortChoice::Fixed(port)
                }
                (None, port) => PortChoice::Preferred(port),
            };
            requests.push(PortRequest { address, choice, purpose: Purpose { listener, flag } });
            targets.push(bind);
            Ok::<_, Error>(())
        };
    let ports = &spec.ports;
    if settings.s3.plain {
        add_request(&mut settings.s3.bind, ports.s3, true, "the S3 gateway".into(), "--s3-port")?;
    }
    if settings.s3.tls_certificate.is_some() {
        add_request(&mut settings.s3.tls_bind, ports.s3_tls, false, "the S3 gateway over TLS".into(), "--s3-tls-port")?;
    }
    add_request(
        &mut settings.s3.http_bind,
        ports.s3_http,
        false,
        "the S3 gateway's status server".into(),
        "--s3-http-port",
    )?;
    let fs = &mut settings.fs;
    add_request(&mut fs.rpc_bind, ports.hdfs, false, "the filesystem gateway's HDFS RPC".into(), "--hdfs-port")?;
    add_request(&mut fs.bind, ports.webhdfs, false, "WebHDFS".into(), "--webhdfs-port")?;
    if fs.tls_certificate.is_some() {
        add_request(&mut fs.tls_bind, ports.webhdfs_tls, false, "WebHDFS over TLS".into(), "--webhdfs-tls-port")?;
    }
    // These listeners have no flags, because clients are told their addresses. `--hdfs-port 0` also applies to them.
    let any = ports.hdfs.filter(|port| *port == 0);
    add_request(&mut fs.ofs_bind, any, false, "the filesystem gateway's OFS RPC".into(), "--set fs.ofs_bind")?;
    add_request(&mut fs.data_bind, any, false, "the filesystem gateway's data transfer".into(), "--set fs.data_bind")?;
    add_request(&mut fs.http_bind, any, false, "the filesystem gateway's status server".into(), "--set fs.http_bind")?;
    let console = &mut settings.console;
    let any = ports.console.filter(|port| *port == 0);
    add_request(&mut console.bind, ports.console, false, "the console".into(), "--console-port")?;
    add_request(&mut console.http_bind, any, false, "the console's status server".into(), "--set console.http_bind")?;
    add_request(&mut settings.om.rpc_bind, ports.om, false, "the OM".into(), "--om-port")?;
    add_request(&mut settings.om.http_bind, ports.om_http, false, "the OM's status server".into(), "--om-http-port")?;
    add_request(&mut settings.scm.rpc_bind, ports.scm, false, "the SCM".into(), "--scm-port")?;
    add_request(
        &mut settings.scm.http_bind,
        ports.scm_http,
        false,
        "the SCM's status server".into(),
        "--scm-http-port",
    )?;

    let dev = &mut settings.dev;
    for (binds, count, listener, flag) in [
        (&mut dev.om_rpc_binds, dev.oms, "OM", "--om-port"),
        (&mut dev.om_http_binds, dev.oms, "the status server of OM", "--om-http-port"),
        (&mut dev.scm_rpc_binds, dev.scms, "SCM", "--scm-port"),
        (&mut dev.scm_http_binds, dev.scms, "the status server of SCM", "--scm-http-port"),
    ] {
        binds.resize(binds.len().max(count as usize - 1), "127.0.0.1:0".into());
        for (n, bind) in (2..=count).zip(binds) {
            add_request(bind, None, false, format!("{listener} {n}"), flag)?;
        }
    }

    let count = dev.datanodes as usize;
    let data = resolve(&settings.datanode.data_bind)?;
    let http = resolve(&settings.datanode.http_bind)?;
    for (binds, first, requested, suffix, flag) in [
        (&mut dev.datanode_data_binds, data, ports.datanode, "", "--datanode-port"),
        (&mut dev.datanode_http_binds, http, ports.datanode_http, "'s status server", "--datanode-http-port"),
    ] {
        for n in binds.len()..count {
            let port = if n == 0 && !is_restart { first.port() } else { 0 };
            binds.push(SocketAddr::new(first.ip(), port).to_string());
        }
        for (n, bind) in (0..count).zip(binds) {
            // If the flag names a port, the datanodes use consecutive ports from there. Otherwise an added datanode
            // uses any free port.
            let requested = match requested {
                Some(port) if port > 0 => Some(u16::try_from(usize::from(port) + n).map_err(|_| {
                    Error::Settings(format!("{flag} {port}: the ports of {count} datanodes would exceed 65535"))
                })?),
                other => other,
            };
            add_request(bind, requested, false, format!("datanode {}{suffix}", n + 1), flag)?;
        }
    }
    let mut reservations = Vec::new();
    for (bind, (address, reservation)) in targets.into_iter().zip(reserve_all(&requests, &*env.rng)?) {
        *bind = address.to_string();
        reservations.push(reservation);
    }
    Ok(reservations)
}

/// Copies the addresses that [`reserve_ports`] chose into the settings of the roles that connect to them.
fn share_addresses(settings: &mut Settings) {
    settings.datanode.data_bind = settings.dev.datanode_data_binds[0].clone();
    settings.datanode.http_bind = settings.dev.datanode_http_binds[0].clone();
    let group = |first: &String, others: &[String]| [std::slice::from_ref(first), others].concat();
    let oms = group(&settings.om.rpc_bind, &settings.dev.om_rpc_binds);
    let scms = group(&settings.scm.rpc_bind, &settings.dev.scm_rpc_binds);
    let Settings { om, scm, datanode, s3, fs, console, client, .. } = settings;
    for addresses in [
        &mut om.members,
        &mut client.om_addresses,
        &mut s3.om_addresses,
        &mut fs.om_addresses,
        &mut console.om_addresses,
    ] {
        addresses.clone_from(&oms);
    }
    for addresses in [
        &mut scm.members,
        &mut om.scm_addresses,
        &mut datanode.scm_addresses,
        &mut client.scm_addresses,
        &mut s3.scm_addresses,
        &mut fs.scm_addresses,
        &mut console.scm_addresses,
    ] {
        addresses.clone_from(&scms);
    }
}

fn resolve(bind: &str) -> Result<SocketAddr, Error> {
    let mut addresses = bind
        .to_socket_addrs()
        .map_err(|error| Error::Settings(format!("invalid listen address `{bind}` (expected host:port): {error}")))?;
    addresses
        .next()
        .ok_or_else(|| Error::Settings(format!("listen address `{bind}` does not resolve to an IP address")))
}

/// Generates the self-signed certificate if the settings use it and it does not exist yet. Clients must be configured
/// to trust it.
fn ensure_certificate(home: &Home, settings: &Settings) -> Result<(), Error> {
    let [certificate, key] = home.certificate_files();
    let configured = [&settings.s3.tls_certificate, &settings.fs.tls_certificate];
    if configured.iter().all(|path| path.as_ref() != Some(&certificate)) || home.disk().exists(&certificate) {
        return Ok(());
    }
    let mut names = ["localhost", "*.localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
    for bind in [&settings.s3.tls_bind, &settings.fs.tls_bind] {
        let host = resolve(bind)?.ip().to_string();
        if !names.contains(&host) {
            names.push(host);
        }
    }
    let generated = rcgen::generate_simple_self_signed(names)
        .map_err(|error| Error::Settings(format!("failed to generate a TLS certificate: {error}")))?;
    // ORDER: write the certificate last, so that its key exists whenever the certificate exists.
    for (path, text) in [(&key, generated.signing_key.serialize_pem()), (&certificate, generated.cert.pem())] {
        write_private_file(path, text.as_bytes()).map_err(Error::io("write", path))?;
    }
    Ok(())
}

/// Writes the settings only if they differ from the file, so that comments added by the user survive as long as
/// possible.
fn save_settings(home: &Home, settings: &Settings) -> Result<(), Error> {
    let to_text = |settings: &Settings| {
        toml::to_string(settings).map_err(|error| Error::Settings(format!("failed to serialize the settings: {error}")))
    };
    let path = home.settings_file();
    let text = to_text(settings)?;
    if home.disk().exists(&path) {
        let saved = home.disk().read(&path).map_err(Error::io("read", &path))?;
        // Comparing the texts ignores the fields that are derived at startup and not saved.
        if to_text(&parse::<Settings>(&path, &String::from_utf8_lossy(&saved))?)? == text {
            return Ok(());
        }
    }
    let text = format!("{SETTINGS_HEADER}{text}");
    home.disk().write_atomic(&path, text.as_bytes()).map_err(Error::io("write", &path))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::Ports;

    fn spec(data: PathBuf) -> ClusterSpec {
        ClusterSpec { data, ports: Ports::ANY, ..ClusterSpec::default() }
    }

    fn prepare_error(spec: &ClusterSpec) -> String {
        let message = prepare(spec, &Env::system()).err().expect("prepare must fail").to_string();
        assert!(!message.contains('\n'), "{message}");
        message
    }

    #[tokio::test]
    async fn restart_reuses_the_settings_ports_and_secret() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("ozone");
        let env = Env::system();
        let first = prepare(
            &ClusterSpec {
                datanodes: Some(2),
                set: vec![("scm.stale_after".into(), "7s".into())],
                ..spec(data.clone())
            },
            &env,
        )
        .unwrap();
        assert_eq!(first.settings.dev.datanode_data_binds.len(), 2);
        assert_eq!(first.settings.fs.root_mode, 1777);
        assert_eq!(first.settings.backup.key_file, first.home.file("backup.key"));
        assert!(first.settings.om.admins.contains(&invoking_user()));
        let (chosen, cluster) = (first.settings.clone(), first.credentials.cluster);
        assert!(prepare_error(&spec(data.clone())).contains("is already running"));
        drop(first);

        let restart = || prepare(&ClusterSpec { data: data.clone(), ..ClusterSpec::default() }, &env);
        let text = std::fs::read_to_string(data.join("ozone.toml")).unwrap();
        let second = restart().unwrap();
        assert_eq!((&second.settings, second.credentials.cluster), (&chosen, cluster));
        assert_eq!(second.settings.scm.stale_after.as_millis(), 7000);
        assert_eq!(std::fs::read_to_string(data.join("ozone.toml")).unwrap(), text, "the file must not be rewritten");
        drop(second);

        // Adding datanodes keeps the ports of the existing ones. Removing datanodes is rejected, because it would lose
        // data.
        let third =
            prepare(&ClusterSpec { data: data.clone(), datanodes: Some(3), ..ClusterSpec::default() }, &env).unwrap();
        assert_eq!(third.settings.dev.datanode_data_binds[..2], chosen.dev.datanode_data_binds[..]);
        assert_eq!(third.settings.dev.datanode_data_binds.len(), 3);
        drop(third);
        let fewer = vec![("dev.datanodes".to_owned(), "1".to_owned())];
        for fewer in
            [ClusterSpec { datanodes: Some(1), ..spec(data.clone()) }, ClusterSpec { set: fewer, ..spec(data.clone()) }]
        {
            assert!(prepare_error(&fewer).contains("has 3 datanodes"));
        }

        // Another process takes a saved port between two starts.
        let other_listener = TcpListener::bind(chosen.om.rpc_bind.as_str()).unwrap();
        let message = prepare_error(&ClusterSpec { data: data.clone(), ..ClusterSpec::default() });
        assert!(message.contains("(the OM) is in use") && message.contains("--om-port"), "{message}");
        drop(other_listener);
        restart().unwrap();

        env.disk.rename(&data.join("cluster.secret"), &data.join("elsewhere")).unwrap();
        assert!(prepare_error(&ClusterSpec { data: data.clone(), ..ClusterSpec::default() }).contains("is missing"));
    }

    #[tokio::test]
    async fn generates_the_certificate_once_and_reuses_it() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("ozone");
        let start = |tls| prepare(&ClusterSpec { tls, ..spec(data.clone()) }, &Env::system()).unwrap();
        let plain = start(false);
        assert_eq!((plain.settings.s3.tls_certificate.clone(), data.join("tls.pem").exists()), (None, false));
        drop(plain);
        let first = start(true);
        assert_eq!(first.settings.s3.tls_key, Some(data.join("tls.key")));
        drop(first);
        let read = || ["tls.pem", "tls.key"].map(|name| std::fs::read_to_string(data.join(name)).unwrap());
        let pair = read();
        assert!(pair[0].contains("BEGIN CERTIFICATE") && pair[1].contains("PRIVATE KEY"));
        assert_eq!(start(false).settings.s3.tls_certificate, Some(data.join("tls.pem")), "TLS must stay enabled");
        assert_eq!(read(), pair);
    }

    #[test]
    fn a_cluster_that_becomes_secure_has_the_default_tls_ports_if_it_has_the_other_defaults() {
        let root = tempfile::tempdir().unwrap();
        let (home, _) = Home::inspect(&root.path().join("ozone"), &Env::system()).unwrap();
        let secure = ClusterSpec { secure: true, ..ClusterSpec::default() };
        for (plain, tls) in [("127.0.0.1:9878", "127.0.0.1:9879"), ("127.0.0.1:20000", "127.0.0.1:0")] {
            let mut settings = Settings::default();
            settings.s3.bind = plain.into();
            apply_spec(&mut settings, &secure, &home, true).unwrap();
            assert_eq!([settings.s3.tls_bind, settings.fs.tls_bind], [tls, "127.0.0.1:14001"]);
        }
    }

    #[tokio::test]
    async fn secure_start_migrates_once_and_never_falls_back() {
        let root = tempfile::tempdir().unwrap();
        let (data, env) = (root.path().join("ozone"), Env::system());
        let start =
            |secure, datanodes| prepare(&ClusterSpec { secure, datanodes, ..spec(data.clone()) }, &env).unwrap();
        let cluster = start(false, None).credentials.cluster;
        let certificates = data.join("cluster.certificates");
        let identity = |name: &str| std::fs::read_to_string(certificates.join(name).join("identity.pem")).unwrap();
        assert_eq!(start(true, None).credentials.cluster, cluster);
        let before = identity("om");

        let again = start(false, Some(4));
        assert!(again.settings.om.security_enabled && again.settings.fs.tls_certificate.is_some());
        let admin = again.credentials.tls().unwrap().subject().unwrap();
        assert_eq!((admin.cluster, admin.id), (cluster, invoking_user()));
        assert_eq!(identity("om"), before);
        assert_ne!(identity("dn4/datanode"), identity("datanode"));
        drop(again);

        let secret = data.join("cluster.secret");
        ozone_common::peer::save_secret(&secret, &ozone_server::new_secret(&env)).unwrap();
        assert!(prepare_error(&spec(data.clone())).contains("belong to different clusters") && secret.exists());
        env.disk.remove_file(&secret).unwrap();

        env.disk.remove_dir_all(&certificates).unwrap();
        assert!(prepare_error(&spec(data.clone())).contains("is missing"));
    }

    #[tokio::test]
    async fn security_enabled_in_the_file_or_a_flag_migrates_to_certificates() {
        for is_saved in [true, false] {
            let root = tempfile::tempdir().unwrap();
            let (data, env) = (root.path().join("ozone"), Env::system());
            let cluster = prepare(&spec(data.clone()), &env).unwrap().credentials.cluster;
            let mut again = spec(data.clone());
            if is_saved {
                let path = data.join("ozone.toml");
                let text = std::fs::read_to_string(&path).unwrap();
                let text = text.replace("[security]\nenabled = false", "[security]\nenabled = true");
                env.disk.write_atomic(&path, text.as_bytes()).unwrap();
            } else {
                again.set.push(("security.enabled".into(), "true".into()));
            }
            let migrated = prepare(&again, &env).unwrap();
            assert_eq!(migrated.credentials.tls().unwrap().subject().unwrap().cluster, cluster);
            assert!(migrated.settings.s3.tls_certificate.is_some() && !data.join("cluster.secret").exists());
        }
    }

    #[tokio::test]
    async fn rejected_first_start_creates_no_directory() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("ozone");
        let other_listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = other_listener.local_addr().unwrap().port();
        let ports = Ports { s3: Some(port), ..Ports::ANY };
        let set =
            |name: &str, value: &str| ClusterSpec { set: vec![(name.into(), value.into())], ..spec(data.clone()) };
        for (spec, message) in [
            (ClusterSpec { ports, ..spec(data.clone()) }, format!("port {port} (the S3 gateway) is in use")),
            (
                ClusterSpec { datanodes: Some(65), ..spec(data.clone()) },
                "dev.datanodes: must be between 1 and 64".into(),
            ),
            (
                ClusterSpec { ports: Ports { datanode: Some(65534), ..Ports::ANY }, ..spec(data.clone()) },
                "exceed 65535".into(),
            ),
            (set("om.grant_tt", "1s"), "did you mean `grant_ttl`?".into()),
            (set("scm.stale_after", "1s"), "scm.stale_after: must be".into()),
            (set("s3.bind", "nonsense"), "expected host:port".into()),
        ] {
            let error = prepare_error(&spec);
            assert!(error.contains(&message), "{error}");
            assert!(!data.exists(), "{message}");
        }
    }
}
