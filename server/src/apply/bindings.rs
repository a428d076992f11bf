//! Declares the bindings to Ranger. They have a section of their own, because a bound name need not exist.

use std::collections::BTreeMap;

use ozone_client::proto::om::v1::{self as om, RangerBinding};
use ozone_common::name::{BucketName, VolumeName};
use ozone_common::{Error, Result};
use serde::Deserialize;

use super::plan::{Planner, Request};
use super::{Declarations, Target};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BindingEntry {
    service: String,
    #[serde(default)]
    path: String,
    #[serde(default)]
    ignore_modes: bool,
}

impl BindingEntry {
    pub fn resolve(self, name: &str) -> Result<om::BindRanger> {
        let names = name.strip_prefix('/').ok_or_else(|| Error::invalid("expected /VOLUME or /VOLUME/BUCKET"))?;
        let (volume, bucket) = names.split_once('/').map_or((names, None), |(volume, bucket)| (volume, Some(bucket)));
        VolumeName::new(volume)?;
        bucket.map(BucketName::new).transpose()?;
        let Self { service, path, ignore_modes: ignores_modes } = self;
        if service.is_empty() && (!path.is_empty() || ignores_modes) {
            return Err(Error::invalid("an empty `service` unbinds the name, and takes no other property"));
        }
        let path = ozone_om::parse_ranger_path(&path)?;
        let binding = (!service.is_empty()).then_some(RangerBinding { service, path, ignores_modes });
        Ok(om::BindRanger { volume: volume.to_owned(), bucket: bucket.unwrap_or_default().to_owned(), binding })
    }
}

/// Returns the cluster's bindings by name.
pub(super) async fn read(Target { client, context, .. }: Target<'_>) -> Result<BTreeMap<String, RangerBinding>> {
    let mut all = BTreeMap::new();
    let mut after = String::new();
    loop {
        let services =
            client.get_ranger_status(&context(), om::GetRangerStatus { after: after.clone() }).await?.services;
        let cut = services.iter().filter(|service| service.bucket_count > service.buckets.len() as u64);
        let next = cut.filter_map(|service| Some(service.buckets.last()?.name.clone())).min();
        let listed = services.into_iter().flat_map(|service| service.buckets);
        all.extend(listed.filter_map(|bound| Some((bound.name, bound.binding?))));
        match next {
            None => return Ok(all),
            Some(next) if next > after => after = next,
            Some(_) => return Err(Error::invalid("the OM does not list all bindings to Ranger; upgrade it first")),
        }
    }
}

/// Describes a binding so that two have the same text if they are equal. The path `/` is the default.
fn describe(binding: Option<&RangerBinding>) -> String {
    let Some(RangerBinding { service, path, ignores_modes }) = binding else { return "unbound".to_owned() };
    let place = if matches!(path.as_str(), "" | "/") { String::new() } else { format!(" at {path}") };
    format!("`{service}`{place}{}", if *ignores_modes { " ignoring modes" } else { "" })
}

impl Planner<'_> {
    /// Plans the declared bindings that `is_selected` accepts. `current` has those of the cluster.
    pub(super) fn bindings(
        &mut self,
        declarations: &Declarations,
        current: &BTreeMap<String, RangerBinding>,
        is_selected: impl Fn(&str, &om::BindRanger) -> bool,
    ) {
        for (name, request) in declarations.bindings.iter().filter(|(name, request)| is_selected(name, request)) {
            let (old, new) = (describe(current.get(name)), describe(request.binding.as_ref()));
            if old != new {
                self.update(("Ranger binding", name), format!("{old} -> {new}"), Request::BindRanger(request.clone()));
            }
        }
    }
}
