//! Exports from Ranger Admin, and the lists of its public API. Both have only policies, without their service.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;

use crate::json;

const TAG: &str = "tag";

/// Returns the type and name of an export's service, and moves its tag policies to where a download has them.
pub(crate) fn split(source: &mut json::Service<'_>) -> Result<(String, String), String> {
    let all = source.policies.take().ok_or("the document has neither `serviceDef` nor `policies`")?;
    let origins = all.iter().map(|text| serde_json::from_str::<json::Origin<'_>>(text.get()).unwrap_or_default());
    let origins = Vec::from_iter(origins);
    // Ranger 0.7 exports no `serviceType`.
    let has_types = origins.iter().any(|origin| origin.service_type.is_some());
    let (mut policies, mut tag_policies) = (Vec::new(), Vec::new());
    let (mut services, mut untyped) = (BTreeSet::new(), BTreeSet::new());
    for (text, origin) in all.0.into_iter().zip(origins) {
        let kind = if has_types { origin.service_type } else { type_by_resources(&origin).map(str::to_owned) };
        let is_tag = kind.as_deref() == Some(TAG);
        if is_tag { &mut tag_policies } else { &mut policies }.push(text);
        match kind {
            Some(kind) => drop(services.insert((is_tag, kind, origin.service.unwrap_or_default()))),
            None => untyped.extend(origin.service),
        }
    }
    let mut services = services.into_iter();
    let (_, kind, name) = services.next().ok_or(
        "the document has no `serviceDef`, and no policy has a `serviceType` or the resources of `hdfs` or `ozone`",
    )?;
    // Tag services sort last, and one of them may accompany the service.
    let typed = services.enumerate().find(|(index, (is_tag, ..))| !is_tag || *index > 0).map(|(_, (.., other))| other);
    if let Some(other) = typed.or_else(|| untyped.into_iter().find(|other| *other != name)) {
        return Err(format!("the export has the services `{name}` and `{other}`; export one service"));
    }
    source.policies = Some(json::List(policies));
    if !tag_policies.is_empty() {
        let policies = Some(json::List(tag_policies));
        source.tag_policies = Some(Box::new(json::Service { policies, ..json::Service::default() }));
    }
    Ok((kind, name))
}

/// Returns the service type that has a policy's outermost resource.
fn type_by_resources(origin: &json::Origin<'_>) -> Option<&'static str> {
    let resources: BTreeMap<String, IgnoredAny> = serde_json::from_str(origin.resources?.get()).ok()?;
    let types = [("path", "hdfs"), ("volume", "ozone"), (TAG, TAG)];
    types.into_iter().find(|(resource, _)| resources.contains_key(*resource)).map(|(_, kind)| kind)
}

/// Returns the parts of a service that an export lacks, after [`split`].
pub(crate) fn omissions(source: &json::Service<'_>, is_list: bool) -> Vec<&'static str> {
    let parts = [
        ("tag policies", source.tag_policies.is_none()),
        ("security zones", true),
        ("superusers", true),
        ("audit filters", true),
        ("further pages of policies", is_list),
    ];
    parts.into_iter().filter(|(_, is_omitted)| *is_omitted).map(|(part, _)| part).collect()
}
