//! `ozone fs`: file and directory commands with the syntax of `hdfs dfs`. As in Hadoop, commands and long flags may be
//! written with a single dash.
//!
//! A path is `/VOLUME/BUCKET/PATH`, or an `ofs://` or `o3fs://` URI, whose host does not select the
//! cluster.

pub mod address;
mod attributes;
mod capacity;
mod content;
mod find;
mod globs;
mod list;
mod snapshot;
mod transfer;
mod trash;
mod visit;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use ozone_client::CallContext;
use ozone_client::fs::FileSystem;
use ozone_client::fs::path::{ResolvedPath, Root};
use ozone_client::proto::om::v1::{BucketAddress, DeletePath, InfoBucket, SetAttributes};
use ozone_common::{Error, ErrorCode};

use crate::connect::{ClusterArgs, Connection, Manager};
use crate::exit::Usage;
use crate::service::ServiceIds;

/// The umask of new files and directories, which is Hadoop's default.
const UMASK: u32 = 0o022;

/// The arguments of `ozone fs`.
#[derive(Args, Debug)]
pub struct Fs {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List files and directories
    Ls {
        /// List subdirectories recursively
        #[arg(short = 'R')]
        recursive: bool,
        /// List directories themselves instead of their contents
        #[arg(short = 'd')]
        directory: bool,
        /// Print sizes with units, such as 1.50 MiB (`-h` also works)
        #[arg(short = 'H', long = "human")]
        human: bool,
        /// Paths or globs to list, such as /VOLUME/BUCKET/DIR
        #[arg(required = true)]
        paths: Vec<String>,
    },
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
    Get {
        /// Overwrite existing local files
        #[arg(short)]
        force: bool,
        /// Source paths or globs, then the local destination; with one argument, download to the current directory
        #[arg(required = true, num_args = 1..)]
        paths: Vec<String>,
    },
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
    /// Copy files and directories within the cluster
    #[command(override_usage = "ozone fs cp [OPTIONS] <SOURCE>... <DEST>")]
    Cp {
        /// Overwrite existing files
        #[arg(short)]
        force: bool,
        /// Source paths or globs, then the destination, which must be a directory if there are several sources
        #[arg(required = true, num_args = 2..)]
        paths: Vec<String>,
    },
    /// Move or rename files and directories within a bucket
    #[command(override_usage = "ozone fs mv [OPTIONS] <SOURCE>... <DEST>")]
    Mv {
        /// Source paths or globs, then the destination, which must be a directory if there are several sources
        #[arg(required = true, num_args = 2..)]
        paths: Vec<String>,
    },
    /// Delete files and directories
    ///
    /// If the cluster has a trash (`om.trash_interval`), they are moved to the trash instead.
    Rm {
        /// Delete directories and their contents recursively
        #[arg(short, short_alias = 'R')]
        recursive: bool,
        /// Do not fail if a path does not exist
        #[arg(short)]
        force: bool,
        /// Delete permanently, bypassing the trash
        #[arg(long = "skipTrash")]
        skip_trash: bool,
        /// Paths or globs to delete, such as /VOLUME/BUCKET/FILE
        #[arg(required = true)]
        paths: Vec<String>,
    },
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
        /// Paths or globs of the directories, such as /VOLUME/BUCKET/DIR
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Show the size of files and directories, before and after replication
    Du {
        /// Show one total for each path instead of one line for each of its entries
        #[arg(short)]
        summary: bool,
        /// Print sizes with units, such as 1.50 MiB (`-h` also works)
        #[arg(short = 'H', long = "human")]
        human: bool,
        /// Paths or globs to measure, such as /VOLUME/BUCKET/DIR
        #[arg(required = true)]
        paths: Vec<String>,
    },
    /// Count the directories, files and bytes under paths
    Count {
        /// Start each line with the name quota, remaining names, space quota and remaining space
        #[arg(short = 'q')]
        quotas: bool,
        /// Paths or globs to count, such as /VOLUME/BUCKET/DIR
        #[arg(required = true)]
        paths: Vec<String>,
    },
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
        /// Path or glob to test; with a glob, the condition must be true for every match
        path: String,
    },
    /// Change the permissions of files and directories
    Chmod {
        /// Also change everything below a directory
        #[arg(short = 'R')]
        recursive: bool,
        /// Permissions in octal, such as 750; symbolic modes are not supported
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
}

impl FsShell {
    fn context(&self) -> CallContext {
        self.connection.context()
    }

    /// Resolves a path argument.
    fn resolve(&self, path: &str) -> Result<ResolvedPath> {
        self.service_ids.check_authority(address::authority(path))?;
        Ok(self.fs.find(&address::resolve(path)?)?)
    }

    /// Resolves the destination of a source called `name`. If `to` is an existing directory, the destination is `name`
    /// within it.
    async fn resolve_destination(&self, to: &str, name: &[u8], has_several_sources: bool) -> Result<ResolvedPath> {
        let location = self.resolve(to)?;
        match self.fs.try_status(&self.context(), &location).await? {
            Some(status) if status.is_directory => Ok(location.join(name)?),
            _ if has_several_sources => {
                Err(Error::new(ErrorCode::NotADirectory, format!("`{to}` must be a directory for multiple sources"))
                    .into())
            }
            _ => Ok(location),
        }
    }

    async fn remove_matches(&self, glob: &str, recursive: bool, force: bool, skip_trash: bool) -> Result<()> {
        for path in globs::expand_one(self, glob, force).await? {
            // `BUCKET/*` also matches the trash. Skip it, because the other matches are being moved there.
            let is_trash =
                matches!(self.resolve(&path)?, ResolvedPath::In(_, relative_path) if relative_path == ".Trash");
            if !is_trash || skip_trash || path == glob {
                self.remove(&path, recursive, force, skip_trash).await?;
            }
        }
        Ok(())
    }

    async fn remove(&self, path: &str, recursive: bool, force: bool, skip_trash: bool) -> Result<()> {
        let location = self.resolve(path)?;
        let not_found = || Error::new(ErrorCode::KeyNotFound, format!("`{path}`: No such file or directory"));
        match &location {
            ResolvedPath::In(bucket, relative_path) if !relative_path.is_empty() => {
                let status = self.fs.try_status(&self.context(), &location).await?;
                if !recursive && status.is_some_and(|status| status.is_directory) {
                    return Err(Error::new(
                        ErrorCode::NotAFile,
                        format!("`{path}`: Is a directory (use -r to delete it)"),
                    )
                    .into());
                }
                let (bucket, path) = (Some(bucket.clone()), relative_path.clone());
                let request = DeletePath { bucket, path, recursive, to_trash: !skip_trash, if_closed_at: 0 };
                match self.connection.client.delete_path(&self.context(), request).await {
                    Err(error) if error.code == ErrorCode::KeyNotFound && force => Ok(()),
                    Err(error) if error.code == ErrorCode::KeyNotFound => Err(not_found().into()),
                    deleted => deleted.map(drop).map_err(Into::into),
                }
            }
            ResolvedPath::In(bucket, _) if recursive && !skip_trash && self.is_bucket(bucket).await? => {
                let text =
                    format!("cannot move bucket `{path}` to the trash; use --skipTrash to delete it permanently");
                Err(Error::invalid(text).into())
            }
            _ => match self.fs.delete(&self.context(), &location, recursive).await? || force {
                true => Ok(()),
                false => Err(not_found().into()),
            },
        }
    }

    /// Returns whether the bucket exists and is not a link to another bucket.
    async fn is_bucket(&self, address: &BucketAddress) -> Result<bool> {
        let request = InfoBucket { address: Some(address.clone()) };
        match self.connection.client.info_bucket(&self.context(), request).await {
            Err(error) if matches!(error.code, ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound) => Ok(false),
            info => Ok(info?.source.is_none()),
        }
    }

    async fn set_attributes(&self, paths: &[String], recursive: bool, change: SetAttributes) -> Result<ExitCode> {
        if recursive {
            return attributes::set(self, paths, true, change).await;
        }
        for path in &globs::expand(self, paths).await? {
            self.fs.set_attributes(&self.context(), &self.resolve(path)?, change.clone()).await?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Splits a list of paths into the sources and the destination, which is the last path.
fn split_last(paths: &[String]) -> (&[String], &str) {
    paths.split_last().map_or((&[], ""), |(last, others)| (others, last))
}

impl Fs {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let Self { command, cluster } = self;
        let service_ids = cluster.service_ids()?;
        cluster.run(Manager::Om, None, async |connection| {
            let fs = FileSystem::new(connection.client.clone(), Root::Volumes).with_umask(UMASK);
            command.run(&FsShell { connection, fs, service_ids }).await
        })
    }
}

impl Command {
    async fn run(self, shell: &FsShell) -> Result<ExitCode> {
        match self {
            Self::Ls { recursive, directory, human, paths } => {
                list::list(
                    shell,
                    &globs::expand(shell, &paths).await?,
                    list::ListOptions { recursive, directory, human },
                )
                .await?;
            }
            Self::Mkdir { p, paths } => {
                for path in &paths {
                    let location = shell.resolve(path)?;
                    if !p && shell.fs.try_status(&shell.context(), &location).await?.is_some() {
                        return Err(Error::new(ErrorCode::KeyAlreadyExists, format!("`{path}`: File exists")).into());
                    }
                    shell.fs.make_directory(&shell.context(), &location, 0o777, !p).await?;
                }
            }
            Self::Touchz { paths } => transfer::touch(shell, &paths).await?,
            Self::Put(put) => transfer::put(shell, &put).await?,
            Self::MoveFromLocal(put) => return transfer::move_from_local(shell, &put).await,
            Self::Df { human, paths } => return capacity::show(shell, &paths, human).await,
            Self::Find(find) => return find.run(shell).await,
            Self::Content(command) => return command.run(shell).await,
            Self::Attributes(command) => return command.run(shell).await,
            Self::Snapshot(command) => return command.run(shell).await,
            Self::Get { force, paths } => match &paths[..] {
                [only] => {
                    transfer::get(shell, &globs::expand_one(shell, only, false).await?, ".".as_ref(), force).await?
                }
                _ => {
                    let (from, to) = split_last(&paths);
                    transfer::get(shell, &globs::expand(shell, from).await?, to.as_ref(), force).await?;
                }
            },
            Self::Cat { paths } => {
                for path in &globs::expand(shell, &paths).await? {
                    transfer::cat(shell, path, None).await?;
                }
            }
            Self::Tail { path } => {
                for path in &globs::expand_one(shell, &path, false).await? {
                    transfer::cat(shell, path, Some(1024)).await?;
                }
            }
            Self::Checksum { paths } => transfer::checksum(shell, &globs::expand(shell, &paths).await?).await?,
            Self::Cp { force, paths } => {
                let (from, to) = split_last(&paths);
                transfer::copy(shell, &globs::expand(shell, from).await?, to, force).await?;
            }
            Self::Mv { paths } => {
                let (from, to) = split_last(&paths);
                let from = globs::expand(shell, from).await?;
                for path in &from {
                    let source = shell.resolve(path)?;
                    let target = shell.resolve_destination(to, source.name(), from.len() > 1).await?;
                    shell.fs.rename(&shell.context(), &source, &target, false, 0).await?;
                }
            }
            Self::Rm { recursive, force, skip_trash, paths } => {
                for path in &paths {
                    shell.remove_matches(path, recursive, force, skip_trash).await?;
                }
            }
            Self::Expunge { immediate, scope } => {
                trash::expunge(shell, &shell.connection.user().await?, &scope, immediate).await?
            }
            Self::Rmdir { paths } => {
                for path in &globs::expand(shell, &paths).await? {
                    let location = shell.resolve(path)?;
                    if !shell.fs.status(&shell.context(), &location).await?.is_directory {
                        return Err(
                            Error::new(ErrorCode::NotADirectory, format!("`{path}`: Is not a directory")).into()
                        );
                    }
                    shell.fs.delete(&shell.context(), &location, false).await?;
                }
            }
            Self::Du { summary, human, paths } => {
                list::disk_usage(shell, &globs::expand(shell, &paths).await?, summary, human).await?
            }
            Self::Count { quotas, paths } => list::count(shell, &globs::expand(shell, &paths).await?, quotas).await?,
            Self::Stat { arguments } => {
                let (format, paths) = match &arguments[..] {
                    [only] => ("%y", std::slice::from_ref(only)),
                    [format, paths @ ..] => (format.as_str(), paths),
                    [] => return Err(Usage("a path is required".into()).into()),
                };
                list::stat(shell, format, &globs::expand(shell, paths).await?).await?;
            }
            Self::Test { exists, directory, file, empty, path } => {
                let paths = globs::expand_one(shell, &path, true).await?;
                let mut is_true = !paths.is_empty();
                for path in &paths {
                    let status = shell.fs.try_status(&shell.context(), &shell.resolve(path)?).await?;
                    is_true &= status.is_some_and(|status| {
                        exists
                            || directory && status.is_directory
                            || file && !status.is_directory
                            || empty && !status.is_directory && status.length == 0
                    });
                }
                return Ok(if is_true { ExitCode::SUCCESS } else { ExitCode::FAILURE });
            }
            Self::Chmod { recursive, mode, paths } => {
                let bits = u32::from_str_radix(&mode, 8).ok().filter(|bits| *bits <= 0o1777);
                let bits = bits.ok_or_else(|| Usage(format!("invalid mode `{mode}`: expected octal, such as 750")))?;
                let set = SetAttributes { mode: Some(bits), ..SetAttributes::default() };
                return shell.set_attributes(&paths, recursive, set).await;
            }
            Self::Chown { recursive, owner, paths } => {
                let (owner, group) = owner.split_once(':').unwrap_or((&owner, ""));
                let non_empty = |name: &str| (!name.is_empty()).then(|| name.to_owned());
                let set =
                    SetAttributes { owner: non_empty(owner), group: non_empty(group), ..SetAttributes::default() };
                return shell.set_attributes(&paths, recursive, set).await;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}
