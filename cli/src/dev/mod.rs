//! `ozone dev`: runs a development cluster on this machine.

mod start;
mod status;
mod stop;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use ozone_cluster::{ClusterSpec, Ports};
use ozone_common::telemetry::print_stderr;
use ozone_server::{DATANODES_MAX, MANAGERS_MAX};

/// The arguments of `ozone dev`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct DevArgs {
    #[command(subcommand)]
    command: Option<DevCommand>,
    #[command(flatten)]
    start: StartArgs,
}

#[derive(Subcommand)]
enum DevCommand {
    /// Stop the development cluster and wait until its processes have exited
    Stop(HomeArgs),
    /// Show the process, addresses and health of each role
    ///
    /// The exit code is 0 if all roles are ready, 3 if no role is running, and 1 otherwise.
    Status {
        #[command(flatten)]
        home: HomeArgs,
        /// Print the output as JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
struct HomeArgs {
    /// Data directory of the cluster [default: ~/.ozone]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The options for starting a development cluster.
#[derive(Args)]
struct StartArgs {
    #[command(flatten)]
    home: HomeArgs,
    /// Number of OMs, from 1 to 7; 3 tolerate one failure and 5 tolerate two [default: the previous number, or 1]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(MANAGERS_MAX)))]
    oms: Option<u32>,
    /// Number of SCMs, from 1 to 7; 3 tolerate one failure and 5 tolerate two [default: the previous number, or 1]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(MANAGERS_MAX)))]
    scms: Option<u32>,
    /// Number of datanodes, from 1 to 64; cannot be reduced later [default: the previous number, or 3]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(DATANODES_MAX)))]
    datanodes: Option<u32>,
    /// Run each role in a separate process instead of all roles in one
    #[arg(long)]
    processes: bool,
    /// Run the cluster in the background, and return once it is ready
    #[arg(long)]
    detach: bool,
    /// Also serve S3 over TLS, at later starts too; the certificate is self-signed unless `s3.tls_certificate` is set
    #[arg(long)]
    tls: bool,
    /// Use certificates and authenticate every client, at later starts too; also serve S3 and WebHDFS over TLS
    ///
    /// An existing cluster is migrated and keeps its data. The migration cannot be undone.
    #[arg(long)]
    secure: bool,
    /// Change a setting, such as `scm.stale_after=5s`, and save it in the cluster's `ozone.toml`; can be repeated
    #[arg(long, value_name = "SECTION.KEY=VALUE", value_parser = crate::role::parse_setting)]
    set: Vec<(String, String)>,
    /// Marks the background process that `--detach` starts.
    #[arg(long, hide = true)]
    detached: bool,
    #[command(flatten)]
    ports: PortArgs,
}

/// The ports of the roles. For each flag, 0 selects any free port, and the default is the port of the previous start.
/// At the first start, the S3 gateway requires its default port, and the other listeners use theirs if they are free.
#[derive(Args)]
#[command(next_help_heading = "Ports (0 selects a free port; later starts reuse the same ports)")]
struct PortArgs {
    /// Port for S3 over HTTP [default: 9878]
    #[arg(long, value_name = "PORT")]
    s3_port: Option<u16>,
    /// Port for S3 over HTTPS, with --tls or --secure [default: 9879]
    #[arg(long, value_name = "PORT")]
    s3_tls_port: Option<u16>,
    /// Port for the S3 gateway's metrics and health checks [default: 19878]
    #[arg(long, value_name = "PORT")]
    s3_http_port: Option<u16>,
    /// Port for hdfs:// clients [default: 8020]
    #[arg(long, value_name = "PORT")]
    hdfs_port: Option<u16>,
    /// Port for WebHDFS clients [default: 14000]
    #[arg(long, value_name = "PORT")]
    webhdfs_port: Option<u16>,
    /// Port for WebHDFS over HTTPS, with --secure [default: 14001]
    #[arg(long, value_name = "PORT")]
    webhdfs_tls_port: Option<u16>,
    /// Port for the web console and the admin API [default: 9888]
    #[arg(long, value_name = "PORT")]
    console_port: Option<u16>,
    /// RPC port of the first OM; additional OMs use free ports [default: 9862]
    #[arg(long, value_name = "PORT")]
    om_port: Option<u16>,
    /// Port for the first OM's metrics and health checks [default: 9874]
    #[arg(long, value_name = "PORT")]
    om_http_port: Option<u16>,
    /// RPC port of the first SCM; additional SCMs use free ports [default: 9860]
    #[arg(long, value_name = "PORT")]
    scm_port: Option<u16>,
    /// Port for the first SCM's metrics and health checks [default: 9876]
    #[arg(long, value_name = "PORT")]
    scm_http_port: Option<u16>,
    /// Data port of the first datanode; the others use the next ports [default: 9859, and free ports for the others]
    #[arg(long, value_name = "PORT")]
    datanode_port: Option<u16>,
    /// Port for the first datanode's metrics and health checks; the others use the next ports [default: 9882, and free
    /// ports for the others]
    #[arg(long, value_name = "PORT")]
    datanode_http_port: Option<u16>,
}

impl HomeArgs {
    fn path(&self) -> anyhow::Result<PathBuf> {
        match (&self.data, std::env::home_dir()) {
            (Some(path), _) => Ok(path.clone()),
            (None, Some(home)) => Ok(home.join(".ozone")),
            (None, None) => {
                anyhow::bail!("the current user has no home directory; specify a data directory with --data")
            }
        }
    }

    /// Like [`Self::path`], and warns if the default is not the cluster whose `cluster.env` the shell has sourced.
    fn existing_path(&self) -> anyhow::Result<PathBuf> {
        let path = self.path()?;
        if self.data.is_none()
            && let Some(sourced) = std::env::var_os("OZONE_DATA").map(PathBuf::from)
            && sourced.canonicalize().is_ok_and(|sourced| !path.canonicalize().is_ok_and(|path| path == sourced))
        {
            print_stderr(format_args!(
                "warning: using {}; for this shell's cluster in {}, add --data \"$OZONE_DATA\"",
                path.display(),
                sourced.display()
            ));
        }
        Ok(path)
    }
}

impl StartArgs {
    fn spec(&self) -> anyhow::Result<ClusterSpec> {
        let ports = &self.ports;
        Ok(ClusterSpec {
            data: self.home.path()?,
            oms: self.oms,
            scms: self.scms,
            datanodes: self.datanodes,
            tls: self.tls,
            secure: self.secure,
            ports: Ports {
                s3: ports.s3_port,
                s3_tls: ports.s3_tls_port,
                s3_http: ports.s3_http_port,
                hdfs: ports.hdfs_port,
                webhdfs: ports.webhdfs_port,
                webhdfs_tls: ports.webhdfs_tls_port,
                console: ports.console_port,
                om: ports.om_port,
                om_http: ports.om_http_port,
                scm: ports.scm_port,
                scm_http: ports.scm_http_port,
                datanode: ports.datanode_port,
                datanode_http: ports.datanode_http_port,
            },
            set: self.set.clone(),
        })
    }
}

/// Runs the command.
pub fn run(args: &DevArgs) -> anyhow::Result<ExitCode> {
    match &args.command {
        Some(DevCommand::Stop(home)) => stop::run(&home.existing_path()?),
        Some(DevCommand::Status { home, json }) => status::run(&home.existing_path()?, *json),
        None if args.start.detach && !args.start.detached => start::detach(),
        None => start::run(&args.start),
    }
}
