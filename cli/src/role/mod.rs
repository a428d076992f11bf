//! One role of a cluster in this process, until SIGTERM or SIGINT.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use ozone_common::config::Sources;
use ozone_common::env::Env;
use ozone_common::peer::load_secret;
use ozone_server::{Role, Settings, init_member, recover_group, start_role};
use tokio_util::sync::CancellationToken;

use crate::render::PEOPLE;
use crate::runtime;

/// Flags of a role's command.
#[derive(Args)]
pub struct RoleArgs {
    /// The settings file. What is absent from it has a default.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// A setting that wins over the file and the environment, such as `om.rpc_bind=127.0.0.1:9862`; can be repeated.
    #[arg(long, value_name = "SECTION.KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// Prepare an empty folder to found the group, or to join it if a configured member has one, and exit (om, scm)
    #[arg(long, conflicts_with = "bootstrap")]
    init: bool,
    /// With --init: found the group now, even if unreachable members may have one or the cluster remembers one
    #[arg(long, requires = "init")]
    force: bool,
    /// Make this stopped member the only voter of its group after the others lost their data, and exit (om, scm)
    #[arg(long, conflicts_with = "init")]
    recover: bool,
    /// Joins the group whose members the settings name, where the folder is empty (om, scm)
    #[arg(long)]
    bootstrap: bool,
}

/// Splits `section.key=value`.
pub fn parse_setting(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if name.contains('.') => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!("`{text}` is not of the form section.key=value")),
    }
}

/// Runs the role.
pub fn run(role: Role, args: &RoleArgs) -> anyhow::Result<ExitCode> {
    ozone_server::keep_new_files_private();
    let file = Some(args.config.clone());
    let mut settings = Settings::load(&Sources { flags: args.set.clone(), ..Sources::of_process(file) })?;
    let secret_file = &settings.cluster.secret_file;
    let secret = load_secret(secret_file).with_context(|| {
        format!(
            "every role of a cluster needs the same secret file; `ozone init --config {}` makes a new cluster's",
            args.config.display()
        )
    })?;
    if args.init || args.recover {
        let (runtime, env) = (runtime::build()?, Env::system());
        let outcome = match args.init {
            true => runtime.block_on(init_member(role, &settings, &secret, &env, args.force)),
            false => runtime.block_on(recover_group(role, &settings, &secret, &env)),
        };
        PEOPLE.line(format_args!("{}", outcome?))?;
        return Ok(ExitCode::SUCCESS);
    }
    settings.begin(args.bootstrap);
    runtime::start_logs(&settings.telemetry)?;
    let volumes = if matches!(role, Role::Datanode(_)) { settings.datanode.volumes.len() } else { 0 };
    let runtime = runtime::build_for_volumes(volumes)?;
    let outcome = runtime.block_on(async {
        let asked = CancellationToken::new();
        runtime::stop_on_signal(&asked)?;
        // A role that fails cancels its own token only.
        let stop = asked.child_token();
        let ended = start_role(role, settings, secret, Env::system(), stop).await?;
        ended.await.map_err(|error| anyhow::anyhow!("{role}: {error}"))?;
        anyhow::ensure!(asked.is_cancelled(), "{role} stopped by itself; its log says why");
        Ok(ExitCode::SUCCESS)
    });
    runtime::finish(runtime);
    outcome
}
