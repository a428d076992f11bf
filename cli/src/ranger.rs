//! `ozone ranger`: checks Apache Ranger's policies, binds buckets to its services, and shows their state.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use ozone_client::proto::om::v1::{self as om, RangerBinding, RangerService, ranger_service::Finding};
use ozone_common::ErrorCode;
use ozone_common::config::TimeSpan;
use ozone_ranger::{DOCUMENT_MAX, Documents, Engine};
use serde_json::{Value, json};

use crate::address::{self, Address};
use crate::connect::{ClusterArgs, Manager};
use crate::exit;
use crate::render::{self, Output};

/// The arguments of `ozone ranger`.
#[derive(Args, Debug)]
pub struct Ranger {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List the parts of a service's policies that O3 cannot enforce
    ///
    /// Needs no cluster. Exits with 5 if it finds any. For an export, it also names what the file cannot show.
    Check {
        /// Policies in JSON: a plugin's cache file, or an export or API response from Ranger Admin
        file: PathBuf,
        /// The plugin's cache file of roles
        #[arg(long, value_name = "FILE")]
        roles: Option<PathBuf>,
        /// The plugin's cache file of tags
        #[arg(long, value_name = "FILE")]
        tags: Option<PathBuf>,
    },
    /// Show the version, the age and the bound names of each service
    ///
    /// Exits with 5 if the policies of a service may be out of date.
    Status,
    /// Make a service's policies decide who may use a bucket, or all buckets of a volume
    ///
    /// The name stays bound until `unbind`, even if it is deleted and created again.
    Bind {
        /// Bucket or volume, as /VOLUME/BUCKET or /VOLUME
        #[arg(value_parser = address::parser())]
        bucket: Address,
        /// Name of a service in the setting `om.ranger`
        service: String,
        /// Path of the bucket or volume in the policies of an `hdfs` service [default: /]
        #[arg(long)]
        path: Option<String>,
        /// Refuse what no policy of an `hdfs` service allows, instead of letting modes decide
        #[arg(long)]
        ignore_modes: bool,
    },
    /// Let O3's own policies, ACLs and modes decide again
    Unbind {
        /// Bucket or volume, as /VOLUME/BUCKET or /VOLUME
        #[arg(value_parser = address::parser())]
        bucket: Address,
    },
}

/// Describes a binding in a few words.
pub fn describe_binding(RangerBinding { service, path, ignores_modes }: &RangerBinding) -> String {
    let place = if path.is_empty() { String::new() } else { format!(" at {path}") };
    render::name(format!("{service}{place}{}", if *ignores_modes { ", ignoring modes" } else { "" }).as_bytes())
}

/// Describes a binding in JSON.
pub fn binding_json(RangerBinding { service, path, ignores_modes }: &RangerBinding) -> Value {
    json!({ "service": service, "path": Some(path).filter(|it| !it.is_empty()), "ignoresModes": ignores_modes })
}

fn finding_text(Finding { policy_id, policy_name, feature, effect }: &Finding) -> String {
    render::name(format!("policy {policy_id} `{policy_name}`: {feature}: {effect}").as_bytes())
}

fn finding_json(Finding { policy_id, policy_name, feature, effect }: &Finding) -> Value {
    json!({ "policyId": policy_id, "policyName": policy_name, "feature": feature, "effect": effect })
}

fn check(file: &Path, roles: Option<&Path>, tags: Option<&Path>, output: Output) -> Result<ExitCode> {
    let read = |path: &Path| {
        let text = ozone_common::text::read_file(path, DOCUMENT_MAX as u64);
        text.map(String::into_bytes).with_context(|| format!("failed to read `{}`", path.display()))
    };
    let (policies, roles, tags) = (read(file)?, roles.map(read).transpose()?, tags.map(read).transpose()?);
    let engine = Engine::parse(Documents { policies: &policies, roles: roles.as_deref(), tags: tags.as_deref() })?;
    let findings = Vec::from_iter(engine.findings().iter().map(|it| Finding {
        policy_id: it.policy_id,
        policy_name: it.policy_name.clone(),
        feature: it.feature.clone(),
        effect: it.effect.to_string(),
    }));
    let (service, kind, count) = (engine.service(), engine.kind().name(), engine.policy_count());
    let unsupported = Vec::from_iter(findings.iter().map(finding_json));
    let omitted = engine.omissions();
    let report =
        json!({ "service": service, "type": kind, "policies": count, "unsupported": unsupported, "omitted": omitted });
    output.show(&report, || {
        let mut lines = String::from_iter(findings.iter().map(|finding| finding_text(finding) + "\n"));
        if !omitted.is_empty() {
            lines += &format!("an export cannot show: {}; a plugin's cache file can\n", omitted.join(", "));
        }
        let service = render::name(service.as_bytes());
        format!("{lines}service {service} of type {kind}; policies: {count}, unsupported parts: {}", findings.len())
    })?;
    Ok(exit::after_check(findings.is_empty()))
}

fn service_text(service: &RangerService) -> String {
    let has_policies = service.updated_ms != 0;
    let age = TimeSpan::secs(service.age_ms / 1000);
    let state = if service.error.is_empty() { "current" } else { &service.error };
    let fields = [
        ("Service", Some(service.name.clone())),
        ("Type", Some(service.r#type.clone()).filter(|it| !it.is_empty())),
        ("Source", Some(service.source.clone()).filter(|it| !it.is_empty())),
        ("State", Some(state.to_owned())),
        ("Policies", has_policies.then(|| format!("{}, version {}", service.policy_count, service.policy_version))),
        ("Changed", has_policies.then(|| render::time(service.updated_ms))),
        ("Age", has_policies.then(|| age.to_string())),
    ];
    let fields = fields.into_iter().filter_map(|(name, text)| Some((name, render::name(text?.as_bytes()))));
    let buckets = service
        .buckets
        .iter()
        .map(|it| format!("{}: {}", it.name, it.binding.as_ref().map(describe_binding).unwrap_or_default()));
    let list = |title, items: Vec<String>, total: u64| {
        let rest = total.saturating_sub(items.len() as u64);
        items.into_iter().chain((rest != 0).then(|| format!("and {rest} more"))).map(move |text| (title, text))
    };
    let findings = list("Unsupported", service.findings.iter().map(finding_text).collect(), service.finding_count);
    render::pairs(fields.chain(list("Bound", buckets.collect(), service.bucket_count)).chain(findings))
}

fn service_json(service: &RangerService) -> Value {
    let has_policies = service.updated_ms != 0;
    let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let bucket =
        |it: &om::ranger_service::Bucket| json!({ "name": it.name, "ranger": it.binding.as_ref().map(binding_json) });
    json!({
        "name": service.name,
        "type": text(&service.r#type),
        "source": text(&service.source),
        "error": text(&service.error),
        "policies": service.policy_count,
        "policyVersion": service.policy_version,
        "roleVersion": service.role_version,
        "tagVersion": service.tag_version,
        "changed": has_policies.then(|| render::time(service.updated_ms)),
        "checked": has_policies.then(|| render::time(service.checked_ms)),
        "ageSeconds": has_policies.then_some(service.age_ms / 1000),
        "buckets": Vec::from_iter(service.buckets.iter().map(bucket)),
        "bucketCount": service.bucket_count,
        "unsupported": Vec::from_iter(service.findings.iter().map(finding_json)),
        "unsupportedCount": service.finding_count,
    })
}

fn status(cluster: &ClusterArgs, output: Output) -> Result<ExitCode> {
    let om::RangerStatus { services } = cluster.run(Manager::Om, None, async |connection| {
        Ok(connection.client.get_ranger_status(&connection.context(), om::GetRangerStatus::default()).await?)
    })?;
    output.show(&Vec::from_iter(services.iter().map(service_json)), || match services.is_empty() {
        true => "the setting om.ranger has no service".to_owned(),
        false => Vec::from_iter(services.iter().map(service_text)).join("\n"),
    })?;
    Ok(exit::after_check(services.iter().all(|service| service.error.is_empty())))
}

fn bind(cluster: &ClusterArgs, output: Output, address: &Address, binding: Option<RangerBinding>) -> Result<ExitCode> {
    let (kind, target) = match address.require_volume() {
        Ok(volume) => ("volume", om::BucketAddress { volume: volume.to_string(), bucket: String::new() }),
        Err(_) => ("bucket", address.require_bucket()?),
    };
    let om::BucketAddress { volume, bucket } = target.clone();
    let name = format!("/{volume}/{bucket}").trim_end_matches('/').to_owned();
    let in_force = cluster.run(Manager::Om, address.om.as_deref(), async |connection| {
        let (client, context) = (&connection.client, || connection.context());
        let info = async || client.info_bucket(&context(), om::InfoBucket { address: Some(target.clone()) }).await;
        // The OM binds any name, so a mistyped one would leave the real bucket unprotected.
        match (&binding, bucket.is_empty()) {
            (None, _) => {}
            (Some(_), true) => drop(client.info_volume(&context(), om::InfoVolume { volume: volume.clone() }).await?),
            (Some(_), false) => drop(info().await?),
        }
        client.bind_ranger(&context(), om::BindRanger { volume, bucket, binding: binding.clone() }).await?;
        if target.bucket.is_empty() {
            return Ok(binding);
        }
        match info().await {
            Err(error) if matches!(error.code, ErrorCode::BucketNotFound | ErrorCode::VolumeNotFound) => Ok(binding),
            info => Ok(info?.ranger),
        }
    })?;
    output.show(&json!({ "name": name, "ranger": in_force.as_ref().map(binding_json) }), || match &in_force {
        Some(binding) => format!("{kind} {name} is bound to {}", describe_binding(binding)),
        None => format!("{kind} {name} is not bound"),
    })?;
    Ok(ExitCode::SUCCESS)
}

impl Ranger {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let Self { command, output, cluster } = self;
        match command {
            Command::Check { file, roles, tags } => check(&file, roles.as_deref(), tags.as_deref(), output),
            Command::Status => status(&cluster, output),
            Command::Bind { bucket, service, path, ignore_modes } => {
                let binding = RangerBinding { service, path: path.unwrap_or_default(), ignores_modes: ignore_modes };
                bind(&cluster, output, &bucket, Some(binding))
            }
            Command::Unbind { bucket } => bind(&cluster, output, &bucket, None),
        }
    }
}
