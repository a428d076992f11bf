//! Prepares a start: checks the directory and the free space, reserves the ports, and writes the secret and the
//! settings.
//!
//! ORDER: all validation happens before anything is written to a new directory. The lock is taken before the ports are
//! reserved, so that a running cluster is reported as running and not as a port conflict.

use std::net::{SocketAddr, ToSocketAddrs};

use ozone_common::config::{Sources, parse};
use ozone_common::env::Env;
use ozone_common::peer::{ClusterSecret, load_secret, save_secret};
use ozone_server::{Counts, Role, Settings, found_group, new_secret, restrict_or_warn};

use crate::env_file::replace;
use crate::home::{Found, Home, Lock};
use crate::ports::{Held, Purpose, Request, Wanted, reserve_all};
use crate::user::invoking_user;
use crate::{Error, Spec};

const SETTINGS_HEAD: &str = "\
# The settings that this cluster used at its latest start. Changes to this file take effect at the next start.
# Environment variables (OZONE__SECTION__KEY) and flags override this file. `ozone dev` sets the data directories.

";

/// A cluster whose roles are ready to be started.
pub(crate) struct Prepared {
    pub home: Home,
    pub settings: Settings,
    pub secret: ClusterSecret,
    pub lock: Lock,
    /// The port reservations, which must be kept until the roles listen.
    pub held: Vec<Held>,
}

pub(crate) fn prepare(spec: &Spec, env: &Env) -> Result<Prepared, Error> {
    let (home, found) = Home::look(&spec.data, env)?;
    let lock = match found {
        Found::Cluster => Some(home.lock()?),
        Found::Nothing => {
            home.check_space()?;
            None
        }
    };
    let file = Some(home.settings()).filter(|path| env.disk.exists(path));
    let known = file.is_some();
    let was_begun = known && lock.is_some();
    let mut settings = Settings::load(&Sources { flags: spec.set.clone(), ..Sources::of_process(file) })?;
    settle(&mut settings, spec, &home, known)?;
    let held = reserve_ports(&mut settings, spec, known, env)?;
    share_addresses(&mut settings);
    settings.validate()?;

    let lock = match lock {
        Some(lock) => lock,
        None => {
            home.claim()?;
            home.lock()?
        }
    };
    env.disk.create_dir_all(&home.log()).map_err(Error::io("create", &home.log()))?;
    let secret = secret(&home, env)?;
    // ORDER: after the secret is loaded, so that an exposed secret is reported instead of hidden.
    restrict_or_warn(home.path());
    restrict_or_warn(&home.log());
    make_certificate(&home, &settings)?;
    if !was_begun {
        // Create the first member of each group. Additional members join it later.
        // ORDER: before the settings are saved. Once the settings file exists, an empty data directory means that the
        // manager has lost its disk.
        for role in [Role::Om(1), Role::Scm(1)] {
            found_group(role, &settings, &secret, env)?;
        }
    }
    save_settings(&home, &settings)?;
    Ok(Prepared { home, settings, secret, lock, held })
}

/// Applies the cluster's directory and all flags except the ports to `settings`. `is_restart` is true if the settings
/// were saved by an earlier start.
fn settle(settings: &mut Settings, spec: &Spec, home: &Home, known: bool) -> Result<(), Error> {
    let dev = &mut settings.dev;
    for (count, asked) in [(&mut dev.oms, spec.oms), (&mut dev.scms, spec.scms), (&mut dev.datanodes, spec.datanodes)] {
        *count = asked.unwrap_or(*count);
    }
    for (count, further, what) in [(dev.oms, &dev.om_rpc_binds, "OM"), (dev.scms, &dev.scm_rpc_binds, "SCM")] {
        if (count as usize) < further.len() + 1 {
            return Err(Error::Settings(format!(
                "cannot reduce the {what} group from {} members to {count}; keep the number unchanged, because \
                 decommissioned members are skipped automatically",
                further.len() + 1
            )));
        }
    }
    // Count the saved addresses, one per existing datanode, because a flag or a setting may have changed
    // `dev.datanodes`.
    let (wanted, before) = (settings.dev.datanodes, settings.dev.datanode_data_binds.len());
    if (wanted as usize) < before {
        return Err(Error::Settings(format!(
            "this cluster has {before} datanodes that store its data; cannot reduce the number to {wanted}"
        )));
    }
    settings.validate()?;
    if !known {
        let user = invoking_user();
        for admins in [&mut settings.om.admins, &mut settings.scm.admins] {
            if !admins.contains(&user) {
                admins.push(user.clone());
            }
        }
    }
    settings.cluster.secret_file = home.secret();
    settings.om.data = home.file(&Role::Om(1).to_string());
    settings.scm.data = home.file(&Role::Scm(1).to_string());
    settings.datanode.data = home.file(&Role::Datanode(1).to_string());
    settings.datanode.volumes.clear();
    if spec.tls && settings.s3.tls_certificate.is_none() {
        let [certificate, key] = home.certificate();
        (settings.s3.tls_certificate, settings.s3.tls_key) = (Some(certificate), Some(key));
    }
    Ok(())
}

/// Chooses and reserves every port. A flag takes precedence over the port of the previous start. At the first start,
/// the S3 gateway requires its default port, and the other listeners use theirs if they are free.
fn reserve_ports<'a>(settings: &'a mut Settings, spec: &Spec, known: bool, env: &Env) -> Result<Vec<Held>, Error> {
    let (mut requests, mut targets) = (Vec::new(), Vec::new());
    let mut take = |bind: &'a mut String, asked: Option<u16>, strict: bool, what: String, flag: &'static str| {
        let address = resolve(bind)?;
        let wanted = match (asked, address.port()) {
            (Some(0), _) | (None, 0) => Wanted::Any,
            (Some(port), _) => Wanted::Exactly(port),
            (None, port) if strict || known => Wanted::Exactly(port),
            (None, port) => Wanted::Preferably(port),
        };
        requests.push(Request { address, wanted, purpose: Purpose { what, flag } });
        targets.push(bind);
        Ok::<_, Error>(())
    };
    let ports = &spec.ports;
    if settings.s3.plain {
        take(&mut settings.s3.bind, ports.s3, true, "the S3 gateway".into(), "--s3-port")?;
    }
    if settings.s3.tls_certificate.is_some() {
        take(&mut settings.s3.tls_bind, ports.s3_tls, false, "the S3 gateway over TLS".into(), "--s3-tls-port")?;
    }
    take(&mut settings.s3.http_bind, ports.s3_http, false, "the S3 gateway's status server".into(), "--s3-http-port")?;
    let fs = &mut settings.fs;
    take(&mut fs.rpc_bind, ports.hdfs, false, "the filesystem gateway's HDFS RPC".into(), "--hdfs-port")?;
    take(&mut fs.bind, ports.webhdfs, false, "WebHDFS".into(), "--webhdfs-port")?;
    // These listeners have no flags, because clients are told their addresses. `--hdfs-port 0` also applies to them.
    let any = ports.hdfs.filter(|port| *port == 0);
    take(&mut fs.ofs_bind, any, false, "the filesystem gateway's OFS RPC".into(), "--set fs.ofs_bind")?;
    take(&mut fs.data_bind, any, false, "the filesystem gateway's data transfer".into(), "--set fs.data_bind")?;
    take(&mut fs.http_bind, any, false, "the filesystem gateway's status server".into(), "--set fs.http_bind")?;
    take(&mut settings.om.rpc_bind, ports.om, false, "the OM".into(), "--om-port")?;
    take(&mut settings.om.http_bind, ports.om_http, false, "the OM's status server".into(), "--om-http-port")?;
    take(&mut settings.scm.rpc_bind, ports.scm, false, "the SCM".into(), "--scm-port")?;
    take(&mut settings.scm.http_bind, ports.scm_http, false, "the SCM's status server".into(), "--scm-http-port")?;

    let dev = &mut settings.dev;
    for (binds, count, what, flag) in [
        (&mut dev.om_rpc_binds, dev.oms, "OM", "--om-port"),
        (&mut dev.om_http_binds, dev.oms, "the status server of OM", "--om-http-port"),
        (&mut dev.scm_rpc_binds, dev.scms, "SCM", "--scm-port"),
        (&mut dev.scm_http_binds, dev.scms, "the status server of SCM", "--scm-http-port"),
    ] {
        binds.resize(binds.len().max(count as usize - 1), "127.0.0.1:0".into());
        for (n, bind) in (2..=count).zip(binds) {
            take(bind, None, false, format!("{what} {n}"), flag)?;
        }
    }

    let count = dev.datanodes as usize;
    let (data, http) = (resolve(&settings.datanode.data_bind)?, resolve(&settings.datanode.http_bind)?);
    for (binds, first, asked, what, flag) in [
        (&mut dev.datanode_data_binds, data, ports.datanode, "", "--datanode-port"),
        (&mut dev.datanode_http_binds, http, ports.datanode_http, "'s status server", "--datanode-http-port"),
    ] {
        for n in binds.len()..count {
            let port = if n == 0 && !known { first.port() } else { 0 };
            binds.push(SocketAddr::new(first.ip(), port).to_string());
        }
        for (n, bind) in (0..count).zip(binds) {
            // If the flag names a port, the datanodes use consecutive ports from there. Otherwise an added datanode
            // uses any free port.
            let asked = match asked {
                Some(port) if port > 0 => Some(u16::try_from(usize::from(port) + n).map_err(|_| {
                    Error::Settings(format!("{flag} {port}: the ports of {count} datanodes would exceed 65535"))
                })?),
                other => other,
            };
            take(bind, asked, false, format!("datanode {}{what}", n + 1), flag)?;
        }
    }
    let mut held = Vec::new();
    for (bind, (address, hold)) in targets.into_iter().zip(reserve_all(&requests, &*env.rng)?) {
        *bind = address.to_string();
        held.push(hold);
    }
    Ok(held)
}

/// Copies the addresses that [`reserve_ports`] chose into the settings of the roles that connect to them.
fn share_addresses(settings: &mut Settings) {
    settings.datanode.data_bind = settings.dev.datanode_data_binds[0].clone();
    settings.datanode.http_bind = settings.dev.datanode_http_binds[0].clone();
    let group = |first: &String, further: &[String]| [std::slice::from_ref(first), further].concat();
    let oms = group(&settings.om.rpc_bind, &settings.dev.om_rpc_binds);
    let scms = group(&settings.scm.rpc_bind, &settings.dev.scm_rpc_binds);
    let Settings { om, scm, datanode, s3, fs, client, .. } = settings;
    for addresses in [&mut om.members, &mut client.om_addresses, &mut s3.om_addresses, &mut fs.om_addresses] {
        addresses.clone_from(&oms);
    }
    for addresses in [
        &mut scm.members,
        &mut om.scm_addresses,
        &mut datanode.scm_addresses,
        &mut client.scm_addresses,
        &mut fs.scm_addresses,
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

/// Loads the cluster's secret. Creates a new secret only if no role has data yet, because existing data belongs to the
/// cluster of the missing secret.
fn secret(home: &Home, env: &Env) -> Result<ClusterSecret, Error> {
    let path = home.secret();
    if env.disk.exists(&path) {
        return Ok(load_secret(&path)?);
    }
    let first = Counts { oms: 1, scms: 1, datanodes: 1 };
    if let Some(role) = Role::all(first).find(|role| env.disk.exists(&home.file(&role.to_string()))) {
        return Err(Error::Settings(format!(
            "the secret file `{}` is missing, but the existing data of {role} requires it; restore the file",
            path.display()
        )));
    }
    let secret = new_secret(env);
    save_secret(&path, &secret)?;
    Ok(secret)
}

/// Generates the self-signed certificate if the settings use it and it does not exist yet. Clients must be configured
/// to trust it.
fn make_certificate(home: &Home, settings: &Settings) -> Result<(), Error> {
    let [certificate, key] = home.certificate();
    if settings.s3.tls_certificate.as_ref() != Some(&certificate) || home.disk().exists(&certificate) {
        return Ok(());
    }
    let host = resolve(&settings.s3.tls_bind)?.ip().to_string();
    let names = ["localhost", "*.localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let names: Vec<_> = names.into_iter().filter(|name| *name != host).chain([host.clone()]).collect();
    let made = rcgen::generate_simple_self_signed(names)
        .map_err(|error| Error::Settings(format!("failed to generate a TLS certificate: {error}")))?;
    // ORDER: write the certificate last, so that its key exists whenever the certificate exists.
    for (path, text) in [(&key, made.signing_key.serialize_pem()), (&certificate, made.cert.pem())] {
        replace(path, text.as_bytes()).map_err(Error::io("write", path))?;
    }
    Ok(())
}

/// Writes the settings only if they differ from the file, so that comments added by the user survive as long as
/// possible.
fn save_settings(home: &Home, settings: &Settings) -> Result<(), Error> {
    let path = home.settings();
    if home.disk().exists(&path) {
        let text = home.disk().read(&path).map_err(Error::io("read", &path))?;
        if parse::<Settings>(&path, &String::from_utf8_lossy(&text))? == *settings {
            return Ok(());
        }
    }
    let text = toml::to_string(settings)
        .map_err(|error| Error::Settings(format!("failed to serialize the settings: {error}")))?;
    let text = format!("{SETTINGS_HEAD}{text}");
    home.disk().write_atomic(&path, text.as_bytes()).map_err(Error::io("write", &path))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::path::PathBuf;

    use super::*;
    use crate::Ports;

    fn spec(data: PathBuf) -> Spec {
        Spec { data, ports: Ports::ANY, ..Spec::default() }
    }

    fn refused(spec: &Spec) -> String {
        let message = prepare(spec, &Env::system()).err().expect("prepare must fail").to_string();
        assert!(!message.contains('\n'), "{message}");
        message
    }

    #[tokio::test]
    async fn a_second_start_finds_what_the_first_one_chose() {
        let top = tempfile::tempdir().unwrap();
        let data = top.path().join("ozone");
        let env = Env::system();
        let first = prepare(
            &Spec { datanodes: Some(2), set: vec![("scm.stale_after".into(), "7s".into())], ..spec(data.clone()) },
            &env,
        )
        .unwrap();
        assert_eq!(first.settings.dev.datanode_data_binds.len(), 2);
        assert!(first.settings.om.admins.contains(&invoking_user()));
        let (chosen, cluster) = (first.settings.clone(), first.secret.cluster);
        assert!(refused(&spec(data.clone())).contains("is already running"));
        drop(first);

        let again = || prepare(&Spec { data: data.clone(), ..Spec::default() }, &env);
        let text = std::fs::read_to_string(data.join("ozone.toml")).unwrap();
        let second = again().unwrap();
        assert_eq!((&second.settings, second.secret.cluster), (&chosen, cluster));
        assert_eq!(second.settings.scm.stale_after.as_millis(), 7000);
        assert_eq!(std::fs::read_to_string(data.join("ozone.toml")).unwrap(), text, "the file must not be rewritten");
        drop(second);

        // Adding datanodes keeps the ports of the existing ones. Removing datanodes is rejected, because it would lose
        // data.
        let third = prepare(&Spec { data: data.clone(), datanodes: Some(3), ..Spec::default() }, &env).unwrap();
        assert_eq!(third.settings.dev.datanode_data_binds[..2], chosen.dev.datanode_data_binds[..]);
        assert_eq!(third.settings.dev.datanode_data_binds.len(), 3);
        drop(third);
        let fewer = vec![("dev.datanodes".to_owned(), "1".to_owned())];
        for fewer in [Spec { datanodes: Some(1), ..spec(data.clone()) }, Spec { set: fewer, ..spec(data.clone()) }] {
            assert!(refused(&fewer).contains("has 3 datanodes"));
        }

        // Another process takes a saved port between two starts.
        let squatter = TcpListener::bind(chosen.om.rpc_bind.as_str()).unwrap();
        let message = refused(&Spec { data: data.clone(), ..Spec::default() });
        assert!(message.contains("(the OM) is in use") && message.contains("--om-port"), "{message}");
        drop(squatter);
        again().unwrap();

        env.disk.rename(&data.join("cluster.secret"), &data.join("elsewhere")).unwrap();
        assert!(refused(&Spec { data: data.clone(), ..Spec::default() }).contains("is missing"));
    }

    #[tokio::test]
    async fn a_certificate_is_made_once_and_kept() {
        let top = tempfile::tempdir().unwrap();
        let data = top.path().join("ozone");
        let start = |tls| prepare(&Spec { tls, ..spec(data.clone()) }, &Env::system()).unwrap();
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

    #[tokio::test]
    async fn what_is_refused_at_a_first_start_leaves_no_folder() {
        let top = tempfile::tempdir().unwrap();
        let data = top.path().join("ozone");
        let squatter = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = squatter.local_addr().unwrap().port();
        let ports = Ports { s3: Some(port), ..Ports::ANY };
        let set = |name: &str, value: &str| Spec { set: vec![(name.into(), value.into())], ..spec(data.clone()) };
        for (spec, message) in [
            (Spec { ports, ..spec(data.clone()) }, format!("port {port} (the S3 gateway) is in use")),
            (Spec { datanodes: Some(65), ..spec(data.clone()) }, "dev.datanodes must be between 1 and 64".into()),
            (
                Spec { ports: Ports { datanode: Some(65534), ..Ports::ANY }, ..spec(data.clone()) },
                "exceed 65535".into(),
            ),
            (set("om.grant_tt", "1s"), "did you mean `grant_ttl`?".into()),
            (set("scm.stale_after", "1s"), "stale_after must be".into()),
            (set("s3.bind", "nonsense"), "expected host:port".into()),
        ] {
            let told = refused(&spec);
            assert!(told.contains(&message), "{told}");
            assert!(!data.exists(), "{message}");
        }
    }
}
