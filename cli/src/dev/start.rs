//! Starts a development cluster, in the foreground or in a background process.

use std::io::{self, Read, Write};
use std::process::{Command, ExitCode, Stdio};

use anyhow::Context;
use ozone_cluster::{Cluster, Error, Home};
use ozone_common::env::Env;
use ozone_common::telemetry::{DefaultAudit, LogSettings, print_stderr};
use ozone_server::{Role, Settings};
use tokio_util::sync::CancellationToken;

use super::StartArgs;
use crate::runtime;

/// Runs this program again with the same arguments, in a new session. Returns once the cluster is ready or has failed
/// to start.
pub fn detach() -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe().context("failed to find the path of this executable")?;
    let mut child = Command::new(&program)
        .args(std::env::args_os().skip(1))
        .arg("--detached")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("failed to execute `{}`", program.display()))?;
    // The child prints the summary for the user and closes the pipe once the cluster is ready. If the start fails, the
    // child prints nothing on stdout.
    let mut summary = String::new();
    child.stdout.take().expect("stdout is piped").read_to_string(&mut summary)?;
    if summary.is_empty() {
        let status = child.wait()?;
        return Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)));
    }
    print_or_warn(&summary);
    Ok(ExitCode::SUCCESS)
}

/// Starts the cluster and runs it until SIGTERM or SIGINT.
pub fn run(args: &StartArgs) -> anyhow::Result<ExitCode> {
    ozone_server::keep_new_files_private();
    let spec = args.spec()?;
    if args.detached {
        rustix::process::setsid().context("failed to detach from the terminal (setsid)")?;
    }
    let program = std::env::current_exe().context("failed to find the path of this executable")?;
    let runtime = runtime::build()?;
    let outcome = runtime.block_on(async {
        let env = Env::system();
        let stop = CancellationToken::new();
        runtime::stop_on_signal(&stop)?;
        let starting = async {
            match args.processes {
                true => Cluster::start_processes(&spec, &env, &stop, &program).await,
                false => Cluster::start_in_process(&spec, &env, &stop, init_cluster_logging).await,
            }
        };
        let cluster = starting.await?;
        print_or_warn(&startup_summary(&cluster, args));
        if args.detached {
            if args.processes {
                return Ok(()); // The roles' processes keep running.
            }
            redirect_output(cluster.home())?;
        }
        cluster
            .run(stop, |message| print_stderr(format_args!("ozone dev: {message}; the other roles keep running")))
            .await?;
        Ok::<_, anyhow::Error>(())
    });
    runtime::shutdown(runtime);
    outcome.map(|()| ExitCode::SUCCESS)
}

fn init_cluster_logging(home: &Home, settings: &Settings) -> Result<(), Error> {
    let telemetry = LogSettings {
        log_file: Some(home.log_dir().join("ozone.log")),
        audit_file: Some(home.log_dir().join("audit.log")),
        ..settings.telemetry.clone()
    };
    runtime::init_logging(&telemetry, DefaultAudit::Log).map_err(|error| Error::Settings(format!("{error:#}")))?;
    Ok(ozone_server::export_traces(&settings.tracing, "ozone")?)
}

/// Redirects stdout and stderr to a log file, which releases the terminal and the pipe to the parent process.
#[expect(clippy::disallowed_methods, reason = "log files are not user data and do not go through `Disk`")]
fn redirect_output(home: &Home) -> anyhow::Result<()> {
    let path = home.log_dir().join("ozone.err");
    let file = std::fs::OpenOptions::new().append(true).create(true).open(&path);
    let file = file.with_context(|| format!("failed to open `{}`", path.display()))?;
    rustix::stdio::dup2_stdout(&file)?;
    rustix::stdio::dup2_stderr(&file)?;
    Ok(())
}

/// Writes `text` to stdout. A failure is only logged, because the cluster must keep running if stdout is closed.
fn print_or_warn(text: &str) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        tracing::warn!(%error, "failed to write to stdout");
    }
}

/// Returns the summary that is printed once the cluster is ready: its endpoints, credentials and next steps.
fn startup_summary(cluster: &Cluster, args: &StartArgs) -> String {
    let info = cluster.connection_info();
    let settings = cluster.settings();
    let home = cluster.home();
    let datanodes = settings.dev.datanodes;
    let mode = if args.processes { "one process per role" } else { "all in one process" };
    let program = std::env::current_exe().map_or("ozone".into(), |path| path.display().to_string());
    let dev_command = |subcommand: &str| format!("{program} dev {subcommand} --data {}", home.path().display());
    let (_, om_status) = settings.addresses(Role::Om(1));
    let env = home.env_file();
    let tls = info.tls_endpoint.as_ref().filter(|endpoint| **endpoint != info.s3_endpoint);
    let tls = tls.map_or_else(String::new, |endpoint| format!("\x20 S3 over TLS {endpoint}\n"));
    let line = |label: &str, value: &Option<String>| {
        value.as_ref().map_or_else(String::new, |value| format!("\x20 {label:<11} {value}\n"))
    };
    let webhdfs_tls = line("swebhdfs", &info.webhdfs_tls_endpoint);
    let certificates = line("CA file", &info.ca_file) + &line("admin cert", &info.certificates);
    format!(
        "O3 is running in {data}: OM, SCM, {datanodes} datanode{s}, S3 and HDFS gateways, console ({mode})\n\
         \n\
         \x20 Console     {console} (log in with the keys below)\n\
         \x20 S3          {s3}\n\
         {tls}\
         \x20 HDFS        {hdfs}\n\
         \x20 WebHDFS     {webhdfs}\n\
         {webhdfs_tls}\
         \x20 OM          {om} (metrics and health: http://{om_status}/metrics)\n\
         \x20 SCM         {scm}\n\
         \x20 access key  {access_key}\n\
         \x20 secret key  {secret_key}\n\
         {certificates}\
         \x20 processes   {pids}\n\
         \x20 logs        {log}\n\
         \n\
         To put `ozone` on the PATH and create a bucket, run:\n\
         \x20 . {env}\n\
         \x20 ozone sh bucket create /s3v/first\n\
         \n\
         status: {status}\n\
         stop:   {stop}\n",
        data = home.path().display(),
        s = if datanodes == 1 { "" } else { "s" },
        console = info.console_endpoint,
        s3 = info.s3_endpoint,
        hdfs = info.hdfs_uri,
        webhdfs = info.webhdfs_endpoint,
        om = info.om_address,
        scm = info.scm_address,
        access_key = info.access_key,
        secret_key = info.secret_key,
        pids = info.pids,
        log = home.log_dir().display(),
        env = env.display(),
        status = dev_command("status"),
        stop = dev_command("stop") + if args.detached { "" } else { ", or Ctrl-C" },
    )
}
