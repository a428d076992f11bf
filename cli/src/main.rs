//! The `ozone` binary, which contains all server roles and command-line tools. If it is invoked under the name
//! `ozone-sh`, it behaves like `ozone sh`.
//!
//! Each subcommand is a module that defines its arguments and a `run` function that returns the exit code. A failed
//! command prints one line on stderr and exits with one of the codes in [`exit`].

// `println!` and `eprintln!` panic if the stream is a closed pipe or a file on a full disk.
#![cfg_attr(not(test), warn(clippy::print_stderr, clippy::print_stdout))]

mod address;
mod admin;
mod apache;
mod apply;
mod batch;
#[cfg(test)]
mod compatibility;
mod completion;
mod config;
mod confirm;
mod connect;
mod credential;
mod debug;
mod dev;
mod exit;
mod freon;
mod fs;
mod getconf;
mod health;
mod host;
mod iceberg;
mod init;
mod ldap;
mod login;
mod man_pages;
mod past_time;
mod progress;
mod properties;
mod ranger;
mod recover;
#[cfg(test)]
mod reference;
mod render;
#[cfg(test)]
mod repository;
mod restore;
mod role;
mod runtime;
mod s3;
mod service;
mod sh;
mod site;
mod spelling;
mod tenant;
mod version;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use ozone_allocator as _;
use ozone_common::telemetry::print_stderr;
use ozone_server::Role;

/// Run, use and administer O3, a distributed object store
///
/// To try O3 on this machine, run `ozone dev`. For help on a command, run `ozone help COMMAND`.
#[derive(Parser)]
#[command(name = "ozone", version, propagate_version = true, arg_required_else_help = true, after_help = exit::HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// Manage the volumes, buckets and keys of an O3 cluster (same as `ozone sh`)
#[derive(Parser)]
#[command(name = "ozone-sh", version, propagate_version = true, arg_required_else_help = true, after_help = exit::HELP)]
struct ShellCli {
    #[command(flatten)]
    shell: sh::Shell,
}

#[derive(Subcommand)]
enum Command {
    /// Start, stop or inspect a development cluster on this machine
    ///
    /// Without a subcommand, starts an OM, an SCM, datanodes, and the S3 and filesystem gateways. The cluster runs in
    /// the foreground until you press Ctrl-C.
    ///
    /// The cluster keeps its data, settings and ports in its data directory, and reuses them at the next start. To
    /// connect from a shell, source the file `cluster.env` in that directory.
    ///
    /// At the first start, a default port that is in use is replaced by a free port. The exception is the S3 port: if
    /// 9878 is in use, choose another port with --s3-port.
    Dev(dev::DevArgs),
    /// Create a new cluster, on its first host
    ///
    /// With --managers or `cluster.managers`, creates the certificate authority and this host's certificates, founds
    /// the OM and SCM groups, and prints the command with which the other managers join. Never replaces a cluster.
    ///
    /// Without managers, only writes a certificate directory for each SCM and for an admin into `cluster.certificates`.
    ///
    /// The cluster is insecure if the settings name `cluster.secret_file` or set `security.enabled = false`,
    /// unless they also name `cluster.certificates`.
    Init(init::InitArgs),
    /// Add this host to a cluster
    ///
    /// Gets a certificate for each of this host's roles, and adds `cluster.managers` to the settings file if it is not
    /// set. Valid certificates are kept, so the command can be repeated.
    Join(host::join::JoinArgs),
    /// Run all roles of this host
    ///
    /// Runs each of `cluster.roles` as a child process, and restarts a role that exits. SIGHUP is forwarded to the
    /// roles. SIGTERM and SIGINT stop the gateways first, and then the OM, the datanode and the SCM.
    Server(host::server::ServerArgs),
    /// Continue the cluster with this host's OM and SCM, after a majority of the managers has lost its data
    ///
    /// This works on the files of this host, whose roles must be stopped, and prints the command for the other hosts. If
    /// several still have data, stop them all and choose the one for which --dry-run shows the latest entry.
    Recover(recover::RecoverArgs),
    /// Run an Ozone Manager (OM), which stores the namespace
    Om(role::RoleArgs),
    /// Run a Storage Container Manager (SCM), which tracks datanodes and containers
    Scm(role::RoleArgs),
    /// Run a datanode, which stores container replicas on its disks
    Datanode(role::RoleArgs),
    /// Run an S3 gateway
    S3g(role::RoleArgs),
    /// Run a filesystem gateway, which serves HDFS and WebHDFS clients
    Httpfs(role::RoleArgs),
    /// Run the web console and the admin API
    #[command(visible_alias = "recon")]
    Console(role::RoleArgs),
    /// Check whether the roles of this host are ready
    ///
    /// Queries /health/ready of each role that `ozone server` runs on this host, and fails unless all are ready.
    /// Needs no credentials.
    Health(health::HealthArgs),
    /// Exchange an OpenID Connect token or a Kerberos ticket for a session
    ///
    /// Saves the session in OZONE_SESSION_FILE, by default ~/.config/ozone/session. Later commands use it unless an
    /// option or a variable selects another credential.
    Login(login::Login),
    /// Remove the session that `ozone login` saved, and cancel it if it is a delegation token
    Logout(login::Logout),
    /// Print the user that commands run as, and the credential that they use
    Whoami(login::Whoami),
    /// Manage volumes, buckets and keys
    #[command(alias = "shell")]
    Sh(sh::Shell),
    /// Manage files and directories, with the syntax of `hdfs dfs`
    Fs(fs::Fs),
    /// Inspect and administer a cluster
    Admin(admin::Admin),
    /// Examine stored metadata and replicas
    Debug(debug::Tools),
    /// Replace the state of this host's OM and SCM with a backup
    ///
    /// Stop all managers first. The backup is verified before anything changes, and the old files are moved aside. This
    /// host becomes the only member of each restored group. If the command is interrupted, run it again.
    Restore(restore::RestoreArgs),
    /// Manage S3 credentials, identity policies, users and groups
    S3(s3::S3),
    /// Manage tenants, whose users keep their S3 buckets in a separate volume
    Tenant(tenant::Tenant),
    /// Replicate buckets to a second site, and fail over and back
    Site(site::Site),
    /// Set up warehouses for Iceberg tables, and register or restore tables
    Iceberg(iceberg::Iceberg),
    /// Check Apache Ranger's policies, and bind buckets to its services
    Ranger(ranger::Ranger),
    /// Test the settings of the LDAP directory
    Ldap(ldap::Ldap),
    /// Create and update the tenants, volumes, buckets, users, keys, policies and remotes that a file declares
    ///
    /// Validates the whole file before it changes anything, and leaves alone what the file does not mention. It never
    /// deletes data, and a second run changes nothing. `--export` prints such a file for the cluster. The manual's page
    /// `operations/configuration.md` describes the file.
    Apply(apply::Apply),
    /// Run load generators and benchmarks
    Freon(freon::Freon),
    /// Print the default or the effective settings, or check them
    Config(config::Config),
    /// Print a setting or the addresses of the managers
    Getconf(getconf::Getconf),
    /// Print the version, the commit and the versions of the stored formats
    Version(version::Version),
    /// Print a shell completion script
    ///
    /// To enable completion in the current bash session, run `source <(ozone completion bash)`.
    Completion(completion::Completion),
    /// Write a manual page for each command to a directory
    ManPages(man_pages::ManPages),
}

impl Command {
    /// Runs the command. `names` are those of its subcommands, such as `["sh", "key", "put"]`.
    fn run(mut self, names: &[&str]) -> anyhow::Result<ExitCode> {
        apache::check_variable()?;
        apache::errors::begin(names);
        if let Self::Sh(sh::Shell { batch, output, cluster, .. })
        | Self::S3(s3::S3 { batch, output, cluster, .. })
        | Self::Tenant(tenant::Tenant { batch, output, cluster, .. }) = &mut self
        {
            batch.require_absent()?;
            apache::shell::adjust(output, names, cluster.is_verbose());
        }
        if let Self::Sh(sh::Shell { output, .. })
        | Self::Admin(admin::Admin { output, .. })
        | Self::S3(s3::S3 { output, .. })
        | Self::Tenant(tenant::Tenant { output, .. }) = &mut self
        {
            let leaf = names.last().unwrap_or(&"");
            output.apply_default(leaf, std::env::var_os(render::OUTPUT_VARIABLE).as_deref())?;
        }
        match self {
            Self::Dev(args) => dev::run(&args),
            Self::Init(args) => init::run(&args),
            Self::Join(args) => host::join::run(&args),
            Self::Server(args) => host::server::run(&args),
            Self::Recover(command) => command.run(),
            Self::Om(args) => role::run(Role::Om(1), &args),
            Self::Scm(args) => role::run(Role::Scm(1), &args),
            Self::Datanode(args) => role::run(Role::Datanode(1), &args),
            Self::S3g(args) => role::run(Role::S3g, &args),
            Self::Httpfs(args) => role::run(Role::Httpfs, &args),
            Self::Console(args) => role::run(Role::Console, &args),
            Self::Health(health) => health.run(),
            Self::Login(login) => login.run(),
            Self::Logout(logout) => logout.run(),
            Self::Whoami(whoami) => whoami.run(),
            Self::Sh(shell) => shell.run(),
            Self::Fs(fs) => fs.run(),
            Self::Admin(admin) => admin.run(),
            Self::Debug(tools) => tools.run(),
            Self::Restore(args) => restore::run(&args),
            Self::S3(s3) => s3.run(),
            Self::Tenant(tenant) => tenant.run(),
            Self::Site(site) => site.run(),
            Self::Iceberg(iceberg) => iceberg.run(),
            Self::Ranger(ranger) => ranger.run(),
            Self::Ldap(ldap) => ldap.run(),
            Self::Apply(apply) => apply.run(),
            Self::Freon(freon) => freon.run(),
            Self::Config(config) => config.run(),
            Self::Getconf(getconf) => getconf.run(),
            Self::Version(version) => version.run(),
            Self::ManPages(pages) => pages.run(Cli::command()),
            Self::Completion(completion) => completion.run(|program| match program {
                completion::Program::Ozone => Cli::command(),
                completion::Program::OzoneSh => ShellCli::command(),
            }),
        }
    }
}

/// The name under which the binary was invoked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Program {
    Ozone,
    Shell,
}

impl Program {
    fn name(self) -> &'static str {
        if self == Self::Shell { "ozone-sh" } else { "ozone" }
    }

    fn definition(self) -> clap::Command {
        if self == Self::Shell { ShellCli::command() } else { Cli::command() }
    }

    /// Completes the names of subcommands with the one that the program implies.
    fn names<'a>(self, given: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
        (self == Self::Shell).then_some("sh").into_iter().chain(given).collect()
    }

    /// Runs one command line, and reports its failure.
    fn run(self, words: &[OsString]) -> ExitCode {
        let outcome = spelling::parse(self.definition(), words).and_then(|matches| {
            let command = match self {
                Self::Ozone => Cli::from_arg_matches(&matches)?.command,
                Self::Shell => Command::Sh(ShellCli::from_arg_matches(&matches)?.shell),
            };
            Ok(command.run(&self.names(spelling::subcommands(&matches).map(|(name, _)| name))))
        });
        let outcome = outcome.unwrap_or_else(|error| self.run_unparsed(words, &error));
        outcome.unwrap_or_else(|error| exit::report(self.name(), &error))
    }

    /// Handles a command line that is not one command: a batch, a request for help, or a mistake.
    fn run_unparsed(self, words: &[OsString], error: &clap::Error) -> anyhow::Result<ExitCode> {
        let mut program = self.definition();
        program.build();
        let (_, commands) = spelling::respell(&program, words);
        let names = self.names(commands.iter().map(|command| command.get_name()));
        if let ([tool], ErrorKind::MissingSubcommand) = (&names[..], error.kind())
            && let Some(batch) = batch::Batch::find(words)
        {
            return batch.run(&format!("ozone {tool}"), |words| self.run(words));
        }
        let help = || commands.last().copied().unwrap_or(&program).clone().render_help().to_string();
        if let Some((text, code)) = apache::errors::describe_usage(&names, error, help) {
            print_stderr(format_args!("{}", text.trim_end()));
            return Ok(ExitCode::from(code));
        }
        // As in clap's own `exit`, a closed pipe does not change the exit code.
        if let Err(cause) = error.print() {
            tracing::debug!(%cause, "failed to print the help");
        }
        Ok(ExitCode::from(if error.use_stderr() { 2 } else { 0 }))
    }
}

fn main() -> ExitCode {
    // To keep huge pages out of its heap, mimalloc disables them for the process. Payload buffers need them.
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(false) {
        print_stderr(format_args!("warning: cannot enable transparent huge pages: {error}"));
    }
    ozone_server::set_version(version::BUILD);
    let words: Vec<OsString> = std::env::args_os().collect();
    match words.first().and_then(|invoked_as| Path::new(invoked_as).file_name()) {
        Some(name) if name == "ozone-sh" => Program::Shell.run(&words),
        _ => Program::Ozone.run(&words),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definitions_are_valid() {
        Cli::command().debug_assert();
        ShellCli::command().debug_assert();
    }
}
