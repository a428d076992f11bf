//! The `ozone` binary, which contains all server roles and command-line tools. If it is invoked under the name
//! `ozone-sh`, it behaves like `ozone sh`.
//!
//! Each subcommand is a module that defines its arguments and a `run` function that returns the exit code. A failed
//! command prints one line on stderr and exits with one of the codes in [`exit`].

mod address;
mod admin;
#[cfg(test)]
mod compatibility;
mod completion;
mod config;
mod confirm;
mod connect;
mod dev;
mod exit;
mod freon;
mod fs;
mod init;
mod progress;
#[cfg(test)]
mod reference;
mod render;
#[cfg(test)]
mod repository;
mod role;
mod runtime;
mod s3;
mod sh;
mod tenant;

use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use ozone_server::Role;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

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
    /// Create the ID and secret of a new cluster
    ///
    /// Writes the file that the `cluster.secret_file` setting names, and fails if that file exists. Copy the file to
    /// every machine of the cluster.
    Init(init::InitArgs),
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
    /// Manage volumes, buckets and keys
    Sh(sh::Shell),
    /// Manage files and directories, with the syntax of `hdfs dfs`
    Fs(fs::Fs),
    /// Inspect and administer a cluster
    Admin(admin::Admin),
    /// Manage S3 credentials, identity policies, users and groups
    S3(s3::S3),
    /// Manage tenants, whose users keep their S3 buckets in a separate volume
    Tenant(tenant::Tenant),
    /// Run load generators and benchmarks
    Freon(freon::Freon),
    /// Print the default settings or validate a settings file
    Config(config::Config),
    /// Print a shell completion script
    ///
    /// To enable completion in the current bash session, run `source <(ozone completion bash)`.
    Completion(completion::Completion),
}

impl Command {
    fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Dev(args) => dev::run(&args),
            Self::Init(args) => init::run(&args),
            Self::Om(args) => role::run(Role::Om(1), &args),
            Self::Scm(args) => role::run(Role::Scm(1), &args),
            Self::Datanode(args) => role::run(Role::Datanode(1), &args),
            Self::S3g(args) => role::run(Role::S3g, &args),
            Self::Httpfs(args) => role::run(Role::Httpfs, &args),
            Self::Sh(shell) => shell.run(),
            Self::Fs(fs) => fs.run(),
            Self::Admin(admin) => admin.run(),
            Self::S3(s3) => s3.run(),
            Self::Tenant(tenant) => tenant.run(),
            Self::Freon(freon) => freon.run(),
            Self::Config(config) => config.run(),
            Self::Completion(completion) => completion.run(|program| match program {
                completion::Program::Ozone => Cli::command(),
                completion::Program::OzoneSh => ShellCli::command(),
            }),
        }
    }
}

fn main() -> ExitCode {
    let invoked_as = std::env::args_os().next().unwrap_or_default();
    let (program, outcome) = match Path::new(&invoked_as).file_name() {
        Some(name) if name == "ozone-sh" => ("ozone-sh", ShellCli::parse().shell.run()),
        _ => ("ozone", Cli::parse_from(fs::normalize_arguments(std::env::args_os())).command.run()),
    };
    outcome.unwrap_or_else(|error| exit::report(program, &error))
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
