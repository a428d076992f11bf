//! `ozone admin backup create`.

use std::path::Path;

use anyhow::{Context, Result};
use clap::Args;
use ozone_backup::{Request, Target};
use ozone_common::config::TimeSpan;
use ozone_common::env::Env;
use ozone_common::peer::load_secret;
use ozone_server::Settings;
use serde_json::json;

use super::stored::Summary;
use super::{Location, managers, target_name};
use crate::connect::{ClusterArgs, Manager};
use crate::exit::Usage;
use crate::render::Output;

// The arguments of `ozone admin backup create`.
#[derive(Args, Debug)]
pub struct CreateArgs {
    #[command(flatten)]
    location: Location,
    /// Pin the blocks for this long, such as 30d [default: the `backup.retention` setting]
    #[arg(long, value_name = "DURATION")]
    pin_for: Option<TimeSpan>,
    /// Do not pin the blocks; keys that are deleted after the backup then cannot be restored
    #[arg(long, conflicts_with = "pin_for")]
    no_pin: bool,
    /// Check the key, the target and the access to the OM, without writing anything
    #[arg(long)]
    dry_run: bool,
}

pub fn run(args: &CreateArgs, settings: &Settings, cluster: &ClusterArgs, output: Output) -> Result<()> {
    let config = &settings.backup;
    let env = Env::system();
    let name = target_name(&args.location.target, settings)?;
    let key = args.location.key(settings)?;
    let pin = args.pin_for.or((config.pin && !args.no_pin).then_some(config.retention));
    if pin.is_some_and(|pin| pin.as_millis() == 0) {
        return Err(Usage("--pin-for must be greater than 0; use --no-pin instead".into()).into());
    }
    let secret = match cluster.certificates()?.is_some() || settings.uses_certificates() {
        true => None,
        false => Some(
            load_secret(cluster.secret_file().unwrap_or(&settings.cluster.secret_file))
                .context("the backup of a cluster without certificates needs its secret; use --secret-file")?,
        ),
    };
    let is_missing = !name.contains("://") && !env.disk.exists(Path::new(name));
    if args.dry_run {
        let target = if is_missing { None } else { Some(Target::open(name, config)?) };
        return cluster.run(Manager::Scm, None, async |connection| {
            managers(&connection).holds().await?;
            if let Some(target) = &target {
                target.list(Some(&key)).await?;
            }
            let pin = pin.map(|pin| pin.to_string());
            let report = json!({ "dryRun": true, "target": name, "keyId": key.id(), "pinFor": pin });
            let pin = pin.map_or_else(|| "without a pin".to_owned(), |pin| format!("and pin the blocks for {pin}"));
            Ok(output.show(&report, || format!("would back up to `{name}` with key {}, {pin}", key.id()))?)
        });
    }
    if is_missing {
        #[expect(
            clippy::disallowed_methods,
            reason = "`Disk` makes it private, but a restore runs as the data's owner"
        )]
        let created = std::fs::create_dir_all(name);
        created.with_context(|| format!("failed to create the backup directory `{name}`"))?;
    }
    let target = Target::open(name, config)?;
    let request = Request {
        target: &target,
        key: &key,
        secret: secret.as_ref(),
        kms: &settings.s3.kms,
        pin: pin.map(TimeSpan::duration),
        retention: None,
        bandwidth: config.bandwidth.get(),
    };
    cluster.run(Manager::Scm, None, async |connection| {
        let summary = Summary::verified(&managers(&connection).create(&request, &env).await?)?;
        Ok(output.show(&summary, || summary.describe())?)
    })
}
