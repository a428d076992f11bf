//! A private Kerberos KDC on loopback. `scripts/kdc.sh` runs Debian's programs for it.

use std::fs::{self, Permissions};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::clients::run;
use crate::program::root;
use crate::wait::eventually;

/// The realm of [`Kdc::start`].
pub const REALM: &str = "O3.TEST";

/// A running KDC. Dropping it stops the process and removes its files.
pub struct Kdc {
    directory: TempDir,
    process: Child,
}

impl Kdc {
    /// Starts a KDC for [`REALM`] that has no users yet.
    ///
    /// # Panics
    /// If the KDC cannot be installed or started.
    pub fn start() -> Self {
        Self::start_realm(REALM)
    }

    /// Starts a KDC for the given realm.
    ///
    /// # Panics
    /// If the KDC cannot be installed or started.
    pub fn start_realm(realm: &str) -> Self {
        eventually("the KDC listens on a free port", || Self::try_start(realm))
    }

    /// Returns `None` if the KDC exits, as it does when another process takes its port first.
    fn try_start(realm: &str) -> Option<Self> {
        let directory = tempfile::Builder::new().prefix("ozone-kdc-").tempdir().expect("failed to create a directory");
        // The servers may run as another user. They read krb5.conf and write their replay cache here.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o1777)).expect("failed to set the mode");
        let address = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("no port is free");
        run(script(directory.path()).args(["create", realm, &address.port().to_string()]));
        let process =
            script(directory.path()).arg("serve").stderr(Stdio::null()).spawn().expect("failed to run kdc.sh");
        let mut kdc = Self { directory, process };
        let is_listening = eventually("the KDC listens or exits", || match kdc.process.try_wait() {
            Ok(None) => TcpStream::connect(address).is_ok().then_some(true),
            _ => Some(false),
        });
        is_listening.then_some(kdc)
    }

    /// Returns the path of the `krb5.conf` that clients and servers need.
    pub fn config(&self) -> PathBuf {
        self.directory.path().join("krb5.conf")
    }

    /// Returns the variables that make MIT's library use this KDC. A client also needs `KRB5CCNAME`.
    pub fn environment(&self) -> [(&'static str, PathBuf); 2] {
        [("KRB5_CONFIG", self.config()), ("KRB5RCACHEDIR", self.directory.path().to_owned())]
    }

    /// Adds new keys of the principals to the keytab with the given name, and returns its path. Missing principals are
    /// created.
    pub fn keytab(&self, name: &str, principals: &[&str]) -> PathBuf {
        run(script(self.directory.path()).args(["keytab", name]).args(principals));
        self.directory.path().join(format!("{name}.keytab"))
    }

    /// Creates a principal, logs in with `kinit` and returns the path of the ticket cache, for `KRB5CCNAME`.
    pub fn kinit(&self, principal: &str) -> PathBuf {
        let keytab = self.keytab(&principal.replace('/', "_"), &[principal]);
        let cache = keytab.with_extension("cache");
        run(self.command("kinit").arg("-c").arg(&cache).arg("-kt").arg(&keytab).arg(principal));
        cache
    }

    /// Returns a command that runs one of MIT's programs, such as `kadmin.local`, for this realm.
    pub fn command(&self, program: &str) -> Command {
        let mut command = script(self.directory.path());
        command.args(["run", program]);
        command
    }
}

impl Drop for Kdc {
    fn drop(&mut self) {
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("failed to stop the KDC: {error}");
        }
    }
}

fn script(directory: &Path) -> Command {
    let mut command = Command::new(root().join("scripts/kdc.sh"));
    command.arg(directory);
    command
}
