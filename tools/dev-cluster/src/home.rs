//! The directory of a development cluster: its layout, its marker file and its lock.
//!
//! ```text
//! DIR/OZONE-DEV        contains "ozone-dev 1" and marks a cluster directory; the first file written
//! DIR/lock             locked (flock) by every process of a running cluster
//! DIR/pids             one line per process of the latest start: role, PID and start time
//! DIR/cluster.secret   cluster ID and secret, mode 0600; not in a secure cluster
//! DIR/cluster.certificates/   the certificate directories of the roles and the admin; only in a secure cluster
//! DIR/ozone.toml       settings, including the chosen ports
//! DIR/cluster.env      environment variables for clients, mode 0600
//! DIR/path.sh          puts the program on the PATH; cluster.env sources it
//! DIR/tls.pem, tls.key the gateways' self-signed certificate and key, unless another is configured
//! DIR/log/             logs and audit logs
//! DIR/om, scm, dn1 ... the data directory of each role
//! ```
//!
//! Nothing is written to a directory unless it is empty or has the marker file.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ozone_common::config::ByteSize;
use ozone_common::env::{Disk, Env};
use rustix::fs::{FlockOperation, flock};
use rustix::io::{FdFlags, fcntl_setfd};

use crate::Error;
use crate::processes::Pids;

/// The name of the file that marks a directory as a development cluster's.
pub(crate) const MARKER: &str = "OZONE-DEV";
const MARKER_TEXT: &str = "ozone-dev 1\n";

/// Free space required at the first start. Logs, tables and open containers use it before any object is stored.
const INITIAL_SPACE_MIN: ByteSize = ByteSize::mib(256);

/// Maximum time to wait for another process to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);

/// The state of a path that can be used as a cluster's directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DirectoryState {
    /// The directory is empty or does not exist.
    Empty,
    /// The directory has the marker file.
    Cluster,
}

/// The home directory of a development cluster, which contains all its data, settings and logs.
#[derive(Clone)]
pub struct Home {
    path: PathBuf,
    env: Env,
}

impl Home {
    /// Opens the directory of an existing cluster.
    ///
    /// # Errors
    /// Returns [`Error::NoCluster`] if the directory is empty or missing, [`Error::NotClusterDirectory`] if it contains
    /// something else, and [`Error::UnsupportedVersion`] if its marker file has another version.
    pub fn open(path: &Path, env: &Env) -> Result<Self, Error> {
        let (home, state) = Self::inspect(path, env)?;
        match state {
            DirectoryState::Cluster => Ok(home),
            DirectoryState::Empty => Err(Error::NoCluster { path: home.path }),
        }
    }

    /// Determines the state of the directory at `path`, without writing anything.
    pub(crate) fn inspect(path: &Path, env: &Env) -> Result<(Self, DirectoryState), Error> {
        let path = std::path::absolute(path).map_err(Error::io("resolve", path))?;
        if path.to_str().is_none_or(|text| text.chars().any(char::is_control)) {
            return Err(Error::Settings(format!("invalid path {path:?}: must be UTF-8 without control characters")));
        }
        let home = Self { path, env: env.clone() };
        let disk = &env.disk;
        if !disk.exists(&home.path) {
            return Ok((home, DirectoryState::Empty));
        }
        let names = match disk.list(&home.path) {
            Ok(names) => names,
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                return Err(Error::NotClusterDirectory { path: home.path });
            }
            Err(error) => return Err(Error::io("list", &home.path)(error)),
        };
        if names.iter().any(|name| name == MARKER) {
            let marker = home.file(MARKER);
            let text = disk.read(&marker).map_err(Error::io("read", &marker))?;
            return match text == MARKER_TEXT.as_bytes() {
                true => Ok((home, DirectoryState::Cluster)),
                false => Err(Error::UnsupportedVersion { path: home.path }),
            };
        }
        // An interrupted first start may have left the marker's temporary file.
        if names.iter().all(|name| Path::new(name) == Path::new(MARKER).with_extension("tmp")) {
            return Ok((home, DirectoryState::Empty));
        }
        Err(Error::NotClusterDirectory { path: home.path })
    }

    /// Checks that the file system has enough free space for a new cluster. An existing cluster skips this check and
    /// starts even on a full disk, so that objects can be deleted.
    pub(crate) fn check_space(&self) -> Result<(), Error> {
        let needed = INITIAL_SPACE_MIN;
        let existing = self.path.ancestors().find(|path| self.env.disk.exists(path)).unwrap_or(Path::new("/"));
        let available = self.env.disk.space(existing).map_err(Error::io("get the free space of", existing))?.available;
        if available < needed.get() {
            return Err(Error::NoSpace { path: self.path.clone(), available, needed });
        }
        Ok(())
    }

    /// Creates the directory and writes its marker file.
    pub(crate) fn create(&self) -> Result<(), Error> {
        let fail = |source| Error::Io { operation: "create", path: self.path.clone(), source };
        self.env.disk.create_dir_all(&self.path).map_err(fail)?;
        self.env.disk.write_atomic(&self.file(MARKER), MARKER_TEXT.as_bytes()).map_err(fail)
    }

    /// Locks the directory, so that only one cluster runs in it.
    pub(crate) fn lock(&self) -> Result<Lock, Error> {
        let path = self.file("lock");
        let file = open_lock(&path, true).map_err(Error::io("open", &path))?;
        // Retry briefly: a child that the previous holder has just forked shares the lock until it calls `exec`.
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let result = loop {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Err(rustix::io::Errno::WOULDBLOCK) if Instant::now() < deadline => {
                    std::thread::sleep(LOCK_TIMEOUT / 20)
                }
                result => break result,
            }
        };
        match result {
            Ok(()) => Ok(Lock(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let pids = self.pids().map(|pids| pids.to_string()).unwrap_or_default();
                let pids = if pids.is_empty() { "still starting".to_owned() } else { format!("pid {pids}") };
                Err(Error::AlreadyRunning { path: self.path.clone(), pids })
            }
            Err(error) => Err(Error::io("lock", &path)(error.into())),
        }
    }

    /// Returns whether any process of the cluster is running.
    ///
    /// # Errors
    /// Fails if the lock file cannot be opened or tested.
    pub fn is_running(&self) -> Result<bool, Error> {
        let path = self.file("lock");
        let file = match open_lock(&path, false) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(error) => return Err(Error::io("open", &path)(error)),
        };
        match flock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => Ok(false), // Closing the file releases this lock.
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(true),
            Err(error) => Err(Error::io("lock", &path)(error.into())),
        }
    }

    /// Returns the processes of the latest start, which may have exited since.
    ///
    /// # Errors
    /// Fails if the `pids` file exists but cannot be read or parsed.
    pub fn pids(&self) -> Result<Pids, Error> {
        let path = self.file("pids");
        if !self.env.disk.exists(&path) {
            return Ok(Pids::default());
        }
        let text = self.env.disk.read(&path).map_err(Error::io("read", &path))?;
        Pids::parse(&String::from_utf8_lossy(&text)).ok_or_else(|| {
            Error::io("read", &path)(io::Error::new(
                io::ErrorKind::InvalidData,
                "expected `ROLE PID START` on each line",
            ))
        })
    }

    pub(crate) fn save_pids(&self, pids: &Pids) -> Result<(), Error> {
        let path = self.file("pids");
        self.env.disk.write_atomic(&path, pids.render().as_bytes()).map_err(Error::io("write", &path))
    }

    /// Returns the absolute path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the settings file.
    pub fn settings_file(&self) -> PathBuf {
        self.file("ozone.toml")
    }

    /// Returns the path of `cluster.env`.
    pub fn env_file(&self) -> PathBuf {
        self.file("cluster.env")
    }

    /// Returns the path of the log directory.
    pub fn log_dir(&self) -> PathBuf {
        self.file("log")
    }

    /// Returns the path of the file with the cluster's ID and secret.
    pub fn secret_file(&self) -> PathBuf {
        self.file("cluster.secret")
    }

    /// Returns the path of `cluster.certificates` in a secure cluster.
    pub(crate) fn certificates(&self) -> PathBuf {
        self.file(ozone_server::DEFAULT_CERTIFICATES)
    }

    /// Returns the path of the admin's certificate directory in a secure cluster.
    pub(crate) fn admin_certificates(&self) -> PathBuf {
        self.certificates().join("admin")
    }

    /// Returns the paths of the self-signed certificate and of its private key.
    pub(crate) fn certificate_files(&self) -> [PathBuf; 2] {
        [self.file("tls.pem"), self.file("tls.key")]
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.env.disk
    }
}

#[expect(clippy::disallowed_methods, reason = "flock needs a file descriptor, and the file has no data")]
fn open_lock(path: &Path, create: bool) -> io::Result<File> {
    std::fs::OpenOptions::new().read(true).write(create).create(create).truncate(false).open(path)
}

/// The lock on a cluster's directory. It is held until this value is dropped and all children that inherited it have
/// exited.
pub(crate) struct Lock(File);

impl Lock {
    /// Sets whether child processes that start from now on inherit the lock.
    pub(crate) fn set_inheritable(&self, inheritable: bool) -> Result<(), Error> {
        let flags = if inheritable { FdFlags::empty() } else { FdFlags::CLOEXEC };
        fcntl_setfd(self.0.as_fd(), flags)
            .map_err(|error| Error::io("set the close-on-exec flag of", Path::new("lock"))(error.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::Process;

    #[test]
    fn accepts_only_an_empty_or_marked_directory() {
        let root = tempfile::tempdir().unwrap();
        let env = Env::system();
        let inspect = |path: &Path| Home::inspect(path, &env).map(|(_, state)| state);
        let directory = root.path().join("a/b");
        assert_eq!(inspect(&directory).unwrap(), DirectoryState::Empty);
        assert!(matches!(Home::open(&directory, &env), Err(Error::NoCluster { .. })));
        assert!(!root.path().join("a").exists(), "inspecting a path must not create it");
        let (home, _) = Home::inspect(&directory, &env).unwrap();
        home.create().unwrap();
        assert_eq!(inspect(&directory).unwrap(), DirectoryState::Cluster);
        Home::open(&directory, &env).unwrap();

        env.disk.write_atomic(&home.file(MARKER), b"ozone-dev 2\n").unwrap();
        let error = inspect(&directory).unwrap_err().to_string();
        assert!(error.contains("unsupported version") && !error.contains('\n'), "{error}");

        // A crash while the marker is written leaves only its temporary file.
        let other = root.path().join("other");
        env.disk.create_dir_all(&other).unwrap();
        assert_eq!(inspect(&other).unwrap(), DirectoryState::Empty);
        env.disk.open(&other.join("OZONE-DEV.tmp"), true).unwrap();
        assert_eq!(inspect(&other).unwrap(), DirectoryState::Empty);
        env.disk.write_atomic(&other.join("thesis.tex"), b"x").unwrap();
        let error = inspect(&other).unwrap_err().to_string();
        assert!(error.contains("is not empty and is not an O3 cluster directory"), "{error}");
        assert!(matches!(inspect(&other.join("thesis.tex")), Err(Error::NotClusterDirectory { .. })));
        assert!(matches!(inspect(Path::new("/tmp/a\nb")), Err(Error::Settings(_))));
    }

    #[test]
    fn lock_prevents_a_second_start() {
        let root = tempfile::tempdir().unwrap();
        let (home, _) = Home::inspect(&root.path().join("x"), &Env::system()).unwrap();
        home.create().unwrap();
        assert!(!home.is_running().unwrap());
        let lock = home.lock().unwrap();
        assert!(home.is_running().unwrap());
        let error = home.lock().err().unwrap().to_string();
        assert!(error.contains("still starting") && error.contains("ozone dev stop --data"), "{error}");
        home.save_pids(&Pids(vec![("om".into(), Process { pid: 12, started: 7 })])).unwrap();
        assert!(home.lock().err().unwrap().to_string().contains("(pid om=12)"));
        drop(lock);
        assert!(!home.is_running().unwrap());
        home.lock().unwrap();
    }

    #[test]
    fn checks_free_space_before_the_directory_exists() {
        let root = tempfile::tempdir().unwrap();
        let (home, _) = Home::inspect(&root.path().join("x/y"), &Env::system()).unwrap();
        home.check_space().unwrap();
        let error = Error::NoSpace { path: "/x".into(), available: 3 << 19, needed: INITIAL_SPACE_MIN }.to_string();
        assert!(error.starts_with(
            "not enough disk space: the file system of `/x` has 1.5 MiB free, and a cluster needs 256MiB"
        ));
    }
}
