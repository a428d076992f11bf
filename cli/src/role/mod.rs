//! Runs one server role in this process until SIGTERM or SIGINT.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_server::{
    DEFAULT_CERTIFICATES, Role, Settings, TokenSource, init_member, load_credentials, recover_group, start_role,
};
use tokio_util::sync::CancellationToken;

use crate::render::TEXT_OUTPUT;
use crate::runtime;

/// The arguments of `ozone om`, `ozone scm`, `ozone datanode`, `ozone s3g` and `ozone httpfs`.
#[derive(Args)]
pub struct RoleArgs {
    /// Settings file, in TOML; `ozone config default` lists all settings and their defaults
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Override a setting of the file or the environment, such as `om.rpc_bind=127.0.0.1:9862`; can be repeated
    #[arg(long, value_name = "SECTION.KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// Initialize an empty data directory and exit (OM and SCM only)
    ///
    /// If a configured member already belongs to a Raft group, this member joins that group when it starts. Otherwise
    /// the configured members create a new group.
    #[arg(long, conflicts_with = "bootstrap")]
    init: bool,
    /// With --init, create a new group now, unless a reachable member already has one
    ///
    /// Skips the checks that prevent a second group: waiting for unreachable members, and checking whether the rest of
    /// the cluster has a record of an earlier group.
    #[arg(long, requires = "init")]
    force: bool,
    /// Make this stopped member the only voter of its group and exit (OM and SCM only)
    ///
    /// Use this only if the other members have lost their data. All members must be stopped.
    #[arg(long, conflicts_with = "init")]
    recover: bool,
    /// Join the existing group of the configured members if the data directory is empty (OM and SCM only)
    #[arg(long)]
    bootstrap: bool,
    /// Join the cluster with this token from `ozone admin token create`, unless the role has a valid certificate
    ///
    /// Other users of the host can see a command line, so prefer the environment variable or --join-token-file.
    #[arg(long, value_name = "TOKEN", env = "OZONE_JOIN_TOKEN", hide_env_values = true)]
    join_token: Option<String>,
    /// Read the join token from this private file, which is needed only until the role has joined
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<PathBuf>,
}

/// Splits `section.key=value` into the setting's name and its value.
pub fn parse_setting(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if name.contains('.') => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!("invalid setting `{text}`: expected SECTION.KEY=VALUE")),
    }
}

/// Runs the role, or only initializes or recovers its data directory if `--init` or `--recover` is given.
pub fn run(role: Role, args: &RoleArgs) -> anyhow::Result<ExitCode> {
    ozone_server::keep_new_files_private();
    let file = Some(args.config.clone());
    let mut settings = Settings::load(&Sources { flags: args.set.clone(), ..Sources::of_process(file) })?;
    let token = args.join_token_file.clone().map(TokenSource::File);
    let token = token.or_else(|| args.join_token.clone().filter(|text| !text.is_empty()).map(TokenSource::Text));
    if token.is_some() && !settings.uses_certificates() {
        settings.use_certificates(std::path::absolute(&args.config)?.with_file_name(DEFAULT_CERTIFICATES));
    }
    if args.init || args.recover {
        let (runtime, env) = (runtime::build()?, Env::system());
        let credentials = runtime.block_on(load_credentials(role, &settings, token.as_ref(), &env))?;
        let outcome = match args.init {
            true => runtime.block_on(init_member(role, &settings, &credentials, &env, args.force)),
            false => runtime.block_on(recover_group(role, &settings, &credentials, &env)),
        };
        TEXT_OUTPUT.line(format_args!("{}", outcome?))?;
        return Ok(ExitCode::SUCCESS);
    }
    settings.set_bootstrap(args.bootstrap);
    runtime::init_logging(&settings.telemetry)?;
    let volumes = if matches!(role, Role::Datanode(_)) { settings.datanode.volumes.len() } else { 0 };
    let runtime = runtime::build_for_volumes(volumes)?;
    let outcome = runtime.block_on(async {
        let shutdown = CancellationToken::new();
        runtime::stop_on_signal(&shutdown)?;
        // A role that fails cancels only this child token, which distinguishes a failure from a requested shutdown.
        let stop = shutdown.child_token();
        let running = start_role(role, settings, token, Env::system(), stop).await?;
        running.await.map_err(|error| anyhow::anyhow!("{role}: {error}"))?;
        anyhow::ensure!(shutdown.is_cancelled(), "{role} stopped unexpectedly; see its log for the cause");
        Ok(ExitCode::SUCCESS)
    });
    runtime::shutdown(runtime);
    outcome
}
