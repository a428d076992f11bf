//! `ozone fs`: file and directory commands with the syntax of `hdfs dfs`. As in Hadoop, commands and long flags may be
//! written with a single dash.
//!
//! A path is `/VOLUME/BUCKET/PATH`, or an `ofs://` or `o3fs://` URI, whose host does not select the
//! cluster.

pub mod address;
mod attributes;
mod capacity;
mod content;
mod copy;
mod find;
mod globs;
mod list;
mod mode;
mod mv;
mod remove;
mod snapshot;
mod threads;
mod transfer;
mod trash;
mod usage;
mod visit;
mod warnings;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_client::CallContext;
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::proto::om::v1::{BucketAddress, InfoBucket, SetAttributes};
use ozone_common::name::POSIX_ACL;
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};

use crate::apache::errors::Refusal;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::exit::Usage;
use crate::service::ServiceIds;
use crate::{apache, properties};

/// The umask of new files and directories, which is Hadoop's default.
const UMASK: u32 = 0o022;

/// The arguments of `ozone fs`.
#[derive(Args, Debug)]
pub struct Fs {
    #[command(subcommand)]
    command: Command,
    /// Filesystem of plain paths, such as o3fs://BUCKET.VOLUME, before the subcommand (also `-fs`)
    #[arg(long = "fs", value_name = "URI")]
    default_fs: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List files and directories
    Ls(list::ListArgs),
    /// Create directories, volumes or buckets
    ///
    /// A path with one component creates a volume, and a path with two creates a bucket.
    Mkdir {
        /// Create missing parents, and do not fail if the directory already exists
        #[arg(short)]
        p: bool,
        /// Directories to create, such as /VOLUME/BUCKET/DIR
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Create empty files
    Touchz {
        /// Files to create, such as /VOLUME/BUCKET/FILE; an existing file must be empty
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Upload local files and directories
    #[command(visible_alias = "copyFromLocal", override_usage = "ozone fs put [OPTIONS] <LOCAL>... <DEST>")]
    Put(transfer::PutArgs),
    /// Upload local files and directories, and delete them locally
    #[command(name = "moveFromLocal", override_usage = "ozone fs moveFromLocal [OPTIONS] <LOCAL>... <DEST>")]
    MoveFromLocal(transfer::PutArgs),
    /// Download files and directories
    #[command(visible_alias = "copyToLocal", override_usage = "ozone fs get [OPTIONS] <SOURCE>... [LOCAL]")]
    Get(transfer::GetArgs),
    /// Print the contents of files to stdout
    ///
    /// Unlike in Hadoop, the alias `text` does not decompress or decode the data.
    #[command(visible_alias = "text")]
    Cat {
        /// Paths or globs of the files, such as /VOLUME/BUCKET/FILE
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Print the last 1 KiB of a file to stdout
    Tail {
        /// Path or glob of the file, such as /VOLUME/BUCKET/FILE
        path: String,
    },
    /// Print HDFS-compatible checksums of files
    ///
    /// The command reads each file completely. The result equals the checksum in HDFS of a file with the same data and
    /// block size.
    Checksum {
        /// Paths or globs of the files, such as /VOLUME/BUCKET/FILE
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Copy files and directories
    ///
    /// A copy has the headers, user metadata and tags of its source. If possible, it shares the source's blocks, and no
    /// data is written. Either the sources or the destination can be local, as file:///PATH.
    #[command(override_usage = "ozone fs cp [OPTIONS] <SOURCE>... <DEST>")]
    Cp(copy::CopyArgs),
    /// Move or rename files and directories
    ///
    /// A move within a bucket is atomic. Between buckets, each file is copied with its metadata and permissions, and
    /// then deleted unless it has changed. The command names each file that stays. To continue a move, run it again.
    #[command(override_usage = "ozone fs mv [OPTIONS] <SOURCE>... <DEST>")]
    Mv {
        /// Source paths or globs, then the destination, which must be a directory if there are several sources
        #[arg(required = true, num_args = 2..)]
        paths: Vec<String>,
    },
    /// Delete files and directories
    ///
    /// If the cluster has a trash (`om.trash_interval`), they are moved to the trash instead.
    Rm(remove::RemoveArgs),
    /// Checkpoint or empty your trash in every bucket
    ///
    /// The cluster deletes a trash checkpoint after `om.trash_interval`.
    Expunge {
        /// Permanently delete everything in your trash now, instead of creating a checkpoint
        #[arg(long)]
        immediate: bool,
        /// Limit the command to one volume or bucket, given as /VOLUME or /VOLUME/BUCKET
        #[arg(long = "fs", value_name = "PATH", default_value = "/")]
        scope: String,
    },
    /// Delete empty directories
    Rmdir {
        /// Keep a directory that is not empty, without failing
        #[arg(long)]
        ignore_fail_on_non_empty: bool,
        /// Paths or globs of the directories, such as /VOLUME/BUCKET/DIR
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Show the size of files and directories, before and after replication
    Du(usage::DiskUsageArgs),
    /// Count the directories, files and bytes under paths
    Count(usage::CountArgs),
    /// Print the metadata of files and directories in a custom format
    ///
    /// The format can contain %b (size in bytes), %n (name), %F (type), %o (block size) and %r (replication).
    ///
    /// It can also contain %u (owner), %g (group), %a (octal permissions), %y (modification time in UTC) and %Y
    /// (modification time in milliseconds since the Unix epoch).
    #[command(override_usage = "ozone fs stat [OPTIONS] [FORMAT] <PATH>...")]
    Stat {
        /// Format, then paths or globs; a single argument is a path, which is printed with the format %y
        #[arg(required = true)]
        arguments: Vec<String>,
    },
    /// Test a condition on a path, and exit with 0 if it is true or 1 if it is false
    #[command(group = clap::ArgGroup::new("condition").required(true))]
    Test {
        /// Test whether the path exists
        #[arg(short, group = "condition")]
        exists: bool,
        /// Test whether the path is a directory
        #[arg(short, group = "condition")]
        directory: bool,
        /// Test whether the path is a file
        #[arg(short, group = "condition")]
        file: bool,
        /// Test whether the path is an empty file
        #[arg(short = 'z', group = "condition")]
        empty: bool,
        /// Test whether the path is a file that is not empty
        #[arg(short = 's', group = "condition")]
        has_data: bool,
        /// Test whether you may read the path
        #[arg(short, group = "condition")]
        readable: bool,
        /// Test whether you may write to the path
        #[arg(short, group = "condition")]
        writable: bool,
        /// Path or glob to test; with a glob, the condition must be true for every match
        path: String,
    },
    /// Change the permissions of files and directories
    ///
    /// Fails in a bucket that does not enforce POSIX permissions.
    Chmod {
        /// Also change everything below a directory
        #[arg(short = 'R')]
        recursive: bool,
        /// Permissions in octal, such as 750, or symbolic, such as u+x,go=rX
        mode: String,
        /// Paths or globs to change, such as /VOLUME/BUCKET/FILE
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Change the owner or group of files and directories
    Chown {
        /// Also change everything below a directory
        #[arg(short = 'R')]
        recursive: bool,
        /// New owner and group, as OWNER, OWNER:GROUP or :GROUP
        owner: String,
        /// Paths or globs to change, such as /VOLUME/BUCKET/FILE
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Show the capacity and free space of the cluster
    Df {
        /// Print sizes with units, such as 1.5 G (`-h` also works)
        #[arg(short = 'H', long = "human")]
        human: bool,
        /// Paths that must exist; each gives the same numbers
        #[arg(default_value = "/")]
        paths: Vec<String>,
    },
    /// Print the paths below directories whose names match globs
    Find(find::FindArgs),
    #[command(flatten)]
    Content(content::Command),
    #[command(flatten)]
    Attributes(attributes::Command),
    #[command(flatten)]
    Snapshot(snapshot::Command),
}

/// The context of an `ozone fs` command: the connection, and the cluster as a filesystem with all volumes at `/`.
struct FsShell {
    connection: Connection,
    fs: FileSystem,
    service_ids: ServiceIds,
    /// The `SCHEME://AUTHORITY` of plain paths, or an empty string.
    default_fs: String,
    /// The bucket that is mounted at `/tmp`, if any.
    tmp_bucket: Option<String>,
    /// Whether the client's properties enable the trash.
    has_trash: bool,
    /// Hashes the uploads.
    md5_pool: ozone_md5::Pool,
}

impl FsShell {
    fn context(&self) -> CallContext {
        self.connection.context()
    }

    /// Resolves a path argument.
    fn resolve(&self, path: &str) -> Result<ResolvedPath> {
        let is_plain = address::split(path).0.is_empty() && path.starts_with('/');
        let uri = format!("{}{path}", if is_plain { &self.default_fs } else { "" });
        let uri = if apache::is_selected() { address::without_dots(&uri) } else { uri };
        self.service_ids.check_authority(address::authority(&uri))?;
        let location = self.fs.find(&address::resolve(&uri)?)?;
        Ok(match self.tmp_bucket.as_ref().filter(|_| !uri.starts_with("o3fs:")) {
            Some(bucket) => apache::fs::mount_tmp(location, bucket),
            None => location,
        })
    }

    /// Resolves the destination of a source called `name`. If `to` is an existing directory, the destination is `name`
    /// within it. If `to` ends in `/`, it must be a directory, as every prefix of a bucket without directories is.
    async fn resolve_destination(&self, to: &str, name: &[u8], has_several_sources: bool) -> Result<ResolvedPath> {
        let location = self.resolve_checked(to).await?;
        let names_directory = address::names_directory(to);
        match self.fs.try_status(&self.context(), &location).await? {
            Some(status) if status.is_directory => Ok(location.join(name)?),
            _ if names_directory && self.is_in_flat_bucket(&location).await? => Ok(location.join(name)?),
            None if names_directory => {
                Err(Error::new(ErrorCode::DirectoryNotFound, format!("`{to}`: No such file or directory")).into())
            }
            Some(_) if names_directory => {
                Err(Error::new(ErrorCode::NotADirectory, format!("`{to}`: Is not a directory")).into())
            }
            _ if has_several_sources => {
                Err(Error::new(ErrorCode::NotADirectory, format!("`{to}` must be a directory for multiple sources"))
                    .into())
            }
            _ => Ok(location),
        }
    }

    async fn is_in_flat_bucket(&self, location: &ResolvedPath) -> Result<bool> {
        let ResolvedPath::In(bucket, _) = location else { return Ok(false) };
        Ok(self.fs.bucket(&self.context(), bucket).await?.layout == "OBJECT_STORE")
    }

    /// Resolves a path that the user gave. With Ozone's rendering, a bucket without directories is refused.
    async fn resolve_checked(&self, path: &str) -> Result<ResolvedPath> {
        let location = self.resolve(path)?;
        // If the bucket cannot be described, the command itself reports why.
        if apache::is_selected()
            && let ResolvedPath::In(bucket, _) = &location
            && self.is_in_flat_bucket(&location).await.is_ok_and(|is_flat| is_flat)
        {
            return Err(Refusal::FlatBucket(bucket.bucket.clone()).into());
        }
        Ok(location)
    }

    /// Returns whether the bucket exists and is not a link to another bucket.
    async fn is_bucket(&self, address: &BucketAddress) -> Result<bool> {
        let request = InfoBucket { address: Some(address.clone()) };
        match self.connection.client.info_bucket(&self.context(), request).await {
            Err(error) if matches!(error.code, ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound) => Ok(false),
            info => Ok(info?.source.is_none()),
        }
    }

    /// Returns whether the user has these permission bits on a path.
    async fn may_access(&self, path: &str, bits: u32) -> Result<bool> {
        match self.fs.check_access(&self.context(), &self.resolve(path)?, bits).await {
            Err(error) if error.code == ErrorCode::PermissionDenied => Ok(false),
            checked => Ok(checked.map(|()| true)?),
        }
    }

    async fn set_attributes(&self, paths: &[String], recursive: bool, change: SetAttributes) -> Result<ExitCode> {
        if recursive {
            return attributes::set(self, paths, true, change).await;
        }
        visit::matches(self, paths, async |path| {
            Ok(self.fs.set_attributes(&self.context(), &self.resolve(path)?, change.clone()).await?)
        })
        .await
    }

    /// Gives a copy the attributes that `-p` preserves, also in a bucket that does not enforce modes.
    ///
    /// A bucket's root gets permissions only from another root. A directory's would open the bucket to all users.
    async fn preserve(&self, is_from_root: bool, to: &ResolvedPath, mut change: SetAttributes) -> Result<(), Error> {
        if is_bucket_root(to) && !is_from_root && change.mode.take().is_some() {
            change.extended.remove(POSIX_ACL);
            print_stderr(format_args!("warning: a bucket's root keeps its permissions; change them with -chmod"));
        }
        self.fs.with_unenforced_modes().set_attributes(&self.context(), to, change).await
    }

    async fn make_directory(&self, path: &str, with_parents: bool) -> Result<()> {
        let location = self.resolve_checked(path).await?;
        if !with_parents && self.fs.try_status(&self.context(), &location).await?.is_some() {
            return Err(Error::new(ErrorCode::KeyAlreadyExists, format!("`{path}`: File exists")).into());
        }
        Ok(self.fs.make_directory(&self.context(), &location, 0o777, !with_parents).await?)
    }
}

fn is_bucket_root(location: &ResolvedPath) -> bool {
    matches!(location, ResolvedPath::In(_, path) if path.is_empty())
}

/// Splits a list of paths into the sources and the destination, which is the last path.
fn split_last(paths: &[String]) -> (&[String], &str) {
    paths.split_last().map_or((&[], ""), |(last, others)| (others, last))
}

impl Fs {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let Self { command, default_fs, cluster } = self;
        let service_ids = cluster.service_ids()?;
        let property = |name| cluster.properties.get(name);
        let umask = property(properties::UMASK).map_or(Ok(UMASK), mode::parse_umask)?;
        let uri = default_fs.as_deref().or(property(properties::DEFAULT_FS)).unwrap_or_default();
        let default_fs = match address::split(uri) {
            (root, "" | "/") => root.to_owned(),
            _ => return Err(Usage(format!("invalid default filesystem `{uri}`: expected a URI without a path")).into()),
        };
        cluster.run(Manager::Om, None, async |connection| {
            let tmp_bucket = match property(properties::SHARED_TMP) {
                Some(value) if value.eq_ignore_ascii_case("true") => Some(apache::fs::tmp_bucket(None)),
                _ if apache::is_selected() => Some(apache::fs::tmp_bucket(Some(&connection.user().await?))),
                _ => None,
            };
            let fs = FileSystem::new(connection.client.clone(), Root::Volumes).with_umask(umask);
            let has_trash = cluster.properties.has_trash();
            let md5_pool = ozone_md5::Pool::default();
            command.run(&FsShell { connection, fs, service_ids, default_fs, tmp_bucket, has_trash, md5_pool }).await
        })
    }
}

impl Command {
    async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        match self {
            Self::Ls(list) => list.run(shell).await,
            Self::Mkdir { p, paths } => visit::paths(&paths, async |path| shell.make_directory(path, p).await).await,
            Self::Touchz { paths } => visit::paths(&paths, async |path| transfer::touch(shell, path).await).await,
            Self::Put(put) => transfer::put(shell, &put).await,
            Self::MoveFromLocal(put) => transfer::move_from_local(shell, &put).await,
            Self::Df { human, paths } => capacity::show(shell, &paths, human).await,
            Self::Find(find) => find.run(shell).await,
            Self::Content(command) => command.run(shell).await,
            Self::Attributes(command) => command.run(shell).await,
            Self::Snapshot(command) => command.run(shell).await,
            Self::Get(get) => transfer::get(shell, &get).await,
            Self::Cat { paths } => {
                visit::matches(shell, &paths, async |path| transfer::cat(shell, path, None).await).await
            }
            Self::Tail { path } => {
                visit::matches(shell, &[path], async |path| transfer::cat(shell, path, Some(1024)).await).await
            }
            Self::Checksum { paths } => {
                visit::matches(shell, &paths, async |path| transfer::checksum(shell, path).await).await
            }
            Self::Cp(copy) => copy.run(shell).await,
            Self::Mv { paths } => mv::run(shell, &paths).await,
            Self::Rm(remove) => remove.run(shell).await,
            Self::Expunge { immediate, scope } => {
                trash::expunge(shell, &shell.connection.user().await?, &scope, immediate).await?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Rmdir { paths, ignore_fail_on_non_empty: may_keep } => {
                visit::matches(shell, &paths, async |path| remove::directory(shell, path, may_keep).await).await
            }
            Self::Du(usage) => usage.run(shell).await,
            Self::Count(count) => count.run(shell).await,
            Self::Stat { arguments } => {
                let (format, paths) = match &arguments[..] {
                    [only] => ("%y", std::slice::from_ref(only)),
                    [format, paths @ ..] => (format.as_str(), paths),
                    [] => return Err(Usage("a path is required".into()).into()),
                };
                visit::matches(shell, paths, async |path| list::stat(shell, format, path).await).await
            }
            Self::Test { exists, directory, file, empty, has_data, readable, writable, path } => {
                let paths = globs::expand_one(shell, &path, true).await?;
                let mut is_true = !paths.is_empty();
                for path in &paths {
                    let status = shell.fs.try_status(&shell.context(), &shell.resolve(path)?).await?;
                    is_true &= status.is_some_and(|status| {
                        exists
                            || readable
                            || writable
                            || directory && status.is_directory
                            || file && !status.is_directory
                            || empty && !status.is_directory && status.length == 0
                            || has_data && status.length != 0
                    });
                    if is_true && (readable || writable) {
                        is_true = shell.may_access(path, if readable { 0o4 } else { 0o2 }).await?;
                    }
                }
                Ok(if is_true { ExitCode::SUCCESS } else { ExitCode::FAILURE })
            }
            Self::Chmod { recursive, mode, paths } => {
                let bits = mode::apply(&mode, 0, false)?;
                if mode::is_octal(&mode) {
                    let change = SetAttributes { mode: Some(bits), ..SetAttributes::default() };
                    return shell.set_attributes(&paths, recursive, change).await;
                }
                visit::each(shell, &paths, recursive, async |item| {
                    let change = |bits| mode::apply(&mode, bits, item.status.is_directory).expect("the text is valid");
                    Ok(shell.fs.change_mode(&shell.context(), &item.location, change).await?)
                })
                .await
            }
            Self::Chown { recursive, owner, paths } => {
                let (owner, group) = owner.split_once(':').unwrap_or((&owner, ""));
                let non_empty = |name: &str| (!name.is_empty()).then(|| name.to_owned());
                let set =
                    SetAttributes { owner: non_empty(owner), group: non_empty(group), ..SetAttributes::default() };
                shell.set_attributes(&paths, recursive, set).await
            }
        }
    }
}
