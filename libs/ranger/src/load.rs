//! Validation of the documents, and their compilation into an engine.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::below::RowsByPrincipal;
use crate::definition::Definition;
use crate::policy::{Policy, Unsupported, Zone};
use crate::principals::Principals;
use crate::selector::Selector;
use crate::table::Table;
use crate::tags::Tags;
use crate::{Documents, Effect, Engine, Error, Finding, Kind, PolicyInfo, Versions, audit, export, json};

impl Engine {
    /// Compiles the documents of a service. A policy that is malformed or unsupported becomes a [`Finding`].
    ///
    /// # Errors
    ///
    /// Fails if a document is too large, is not of its kind, has only changes, or belongs to a service that is neither
    /// `hdfs` nor `ozone`.
    pub fn parse(documents: Documents<'_>) -> Result<Self, Error> {
        let refuse = |cause| Error { document: "policies", cause };
        let is_list = documents.policies.trim_ascii_start().starts_with(b"[");
        let mut source: json::Service<'_> = match is_list {
            true => json::Service { policies: json::parse("policies", documents.policies)?, ..Default::default() },
            false => json::parse("policies", documents.policies)?,
        };
        let is_export = source.service_def.is_none();
        let (kind, service) = if is_export { export::split(&mut source) } else { identify(&source) }.map_err(refuse)?;
        let kind = kind_of(&kind).map_err(refuse)?;
        let tag_source = source.tag_policies.as_deref();
        let definition = Definition::new(source.service_def.as_ref(), kind, false).map_err(refuse)?;
        let tag_definition = tag_source.and_then(|it| it.service_def.as_ref());
        let tag_definition = Definition::new(tag_definition, kind, true).map_err(refuse)?;
        let roles = documents.roles.map(parse_roles).transpose()?;

        let mut findings = Vec::new();
        for class in definition.unknown_enrichers.iter().chain(&tag_definition.unknown_enrichers) {
            findings.push(Finding::outside_policy(&service, format!("the enricher `{class}`"), Effect::Ignored));
        }
        let tags = documents.tags.map(|bytes| Tags::parse(bytes, &definition, &mut findings)).transpose()?;
        let mut loader = Loader {
            definitions: [&definition, &tag_definition],
            is_export,
            knows_tags: tags.is_some(),
            principals: Principals::new(roles.as_ref().map(|roles| roles.ranger_roles.as_deref().unwrap_or_default())),
            zone_numbers: BTreeMap::new(),
            policies: Vec::new(),
            rows: Default::default(),
            findings,
        };
        let zones = loader.add_all(&source);
        if is_export && tag_source.is_none() && tags.as_ref().is_some_and(|tags| !tags.by_resource.is_empty()) {
            loader.deny_all_tags(&service);
        }
        let Loader { mut principals, mut policies, rows: [by_resource, by_tag], mut findings, .. } = loader;
        policies.shrink_to_fit();

        let mut super_users = source.service_config.names("ranger.plugin.super.users");
        // Ranger expands no macros in this setting.
        super_users.retain(|user| user != "{USER}");
        Ok(Self {
            audit: audit::Rules::new(&source, &service, [&definition, &tag_definition], &mut principals, &mut findings),
            super_users: principals.names(&super_users, &[], &[]),
            super_groups: principals.names(&[], &source.service_config.names("ranger.plugin.super.groups"), &[]),
            versions: Versions {
                policies: source.policy_version.unwrap_or(-1),
                roles: roles.and_then(|roles| roles.role_version).unwrap_or(-1),
                tags: tags.as_ref().map_or(-1, |tags| tags.version),
            },
            deniable_bits: policies.iter().fold(0, |bits, policy| bits | policy.deniable_bits()),
            by_principal: RowsByPrincipal::new(&policies, &by_resource),
            by_resource: Table::new(by_resource),
            by_tag: Table::new(by_tag),
            zones: Table::new(zones),
            omissions: if is_export { export::omissions(&source, is_list) } else { Vec::new() },
            zone_names: source.security_zones.iter().flatten().map(|(name, _)| name.clone()).collect(),
            kind,
            service,
            definition,
            tag_definition,
            principals,
            policies,
            tags,
            findings,
        })
    }
}

fn kind_of(name: &str) -> Result<Kind, String> {
    let kind = [Kind::Hdfs, Kind::Ozone].into_iter().find(|kind| kind.name() == name);
    kind.ok_or_else(|| format!("the service type is `{name}`, but only `hdfs` and `ozone` are supported"))
}

/// Returns the type and name of a download's service.
fn identify(source: &json::Service<'_>) -> Result<(String, String), String> {
    let kind = source.service_def.as_ref().map(|definition| definition.name.clone()).unwrap_or_default();
    // An empty list of changes without policies means that nothing has changed, not that there are no policies.
    let has_no_policies = source.policies.as_ref().is_none_or(|policies| policies.is_empty());
    let mut zones = source.security_zones.iter().flatten();
    if source.policy_deltas.as_ref().is_some_and(|deltas| !deltas.is_empty() || has_no_policies)
        || zones.any(|(_, zone)| !zone.policy_deltas.is_empty())
    {
        return Err("the document has only changes; download it with `supportsPolicyDeltas=false`".into());
    }
    if source.policies.is_none() && source.policy_version.is_none() {
        return Err("the document has neither `policies` nor `policyVersion`".into());
    }
    Ok((kind, source.service_name.clone().ok_or("the document has no `serviceName`")?))
}

fn parse_roles(bytes: &[u8]) -> Result<json::Roles, Error> {
    let roles: json::Roles = json::parse("roles", bytes)?;
    if roles.role_version.is_none() && roles.ranger_roles.is_none() {
        let cause = "the document has neither `roleVersion` nor `rangerRoles`".into();
        return Err(Error { document: "roles", cause });
    }
    Ok(roles)
}

/// Each pair has the element for resource policies first, and then the one for tag policies.
struct Loader<'a> {
    definitions: [&'a Definition; 2],
    is_export: bool,
    knows_tags: bool,
    principals: Principals,
    /// A zone has no number if its resources are unsupported.
    zone_numbers: BTreeMap<&'a str, Option<u32>>,
    policies: Vec<Policy>,
    rows: [Vec<(Selector, usize)>; 2],
    findings: Vec<Finding>,
}

impl<'a> Loader<'a> {
    /// Adds all policies, and returns the resources of the zones.
    fn add_all(&mut self, source: &'a json::Service<'_>) -> Vec<(Selector, Zone)> {
        let mut zones = Vec::new();
        for ((name, source), number) in source.security_zones.iter().flatten().zip(1..) {
            let selectors = self.zone_selectors(source);
            self.zone_numbers.insert(name, selectors.as_ref().map(|_| number));
            let zone = Zone { number, has_tag_policies: source.contains_associated_tag_service == Some(true) };
            zones.extend(selectors.into_iter().flatten().map(|selector| (selector, zone)));
            source.policies.iter().for_each(|text| self.add(text, false, Some(name)));
        }
        for (is_tag, service) in [(false, Some(source)), (true, source.tag_policies.as_deref())] {
            let policies = service.and_then(|service| service.policies.as_deref()).unwrap_or_default();
            policies.iter().for_each(|text| self.add(text, is_tag, None));
        }
        zones
    }

    /// Returns `None` if a resource of the zone is unsupported.
    fn zone_selectors(&self, zone: &json::Zone<'_>) -> Option<Vec<Selector>> {
        let [definition, _] = self.definitions;
        let mut unsupported = Vec::new();
        let selectors = zone.resources.iter().filter_map(|resources| {
            let with_flags = resources.iter().map(|(name, values)| {
                let is_recursive =
                    definition.levels.iter().find(|it| it.name == name).map(|it| it.is_recursive_in_zones);
                (name.clone(), json::Values { values: json::List(values.to_vec()), is_recursive, is_excludes: None })
            });
            Selector::new(&with_flags.collect(), definition, false, &mut unsupported)
        });
        let selectors = selectors.collect();
        unsupported.is_empty().then_some(selectors)
    }

    fn add(&mut self, text: &RawValue, is_tag: bool, enclosing_zone: Option<&str>) {
        let definition = self.definitions[usize::from(is_tag)];
        let mut unsupported = Unsupported::default();
        let source = serde_json::from_str(text.get()).unwrap_or_else(|error| {
            unsupported.in_policy.push(format!("a malformed policy ({error})"));
            json::Policy::salvage(text, || definition.everything())
        });
        if source.is_enabled == Some(false) || (is_tag && is_for_other_services(&source, definition)) {
            return;
        }
        // The list in which a download has a resource policy decides its zone.
        let own_zone = source.zone_name.as_deref().filter(|_| is_tag || self.is_export);
        let zone_name = enclosing_zone.or(own_zone).unwrap_or_default();
        let zone = match self.zone_numbers.get(zone_name) {
            Some(number) => *number,
            None if zone_name.is_empty() => Some(0),
            None if self.is_export => None,
            // This tag policy belongs to a zone of other services.
            None => return,
        };
        let info = PolicyInfo {
            id: source.id.unwrap_or(-1),
            version: source.version.unwrap_or(-1),
            name: source.name.clone().unwrap_or_default(),
            zone: zone_name.to_owned(),
            is_tag,
        };
        if source.policy_type.is_some_and(|it| it != 0) {
            return self.report(&info, [("a mask or row filter".into(), Effect::Ignored)]);
        }
        if !self.add_resources(&source, &info, &mut unsupported) {
            let features = unsupported.in_policy.into_iter().map(|feature| (feature, Effect::Ignored));
            return self.report(&info, features);
        }
        if is_tag && !self.knows_tags {
            unsupported.in_policy.push("a tag, without the document of tags".into());
        }
        let policy = Policy::new(&source, info, zone, definition, &mut self.principals, &mut unsupported);
        self.report(&policy.info, policy.effects(unsupported));
        self.policies.push(policy);
    }

    /// Stands in for tag policies that are unknown, any of which may be a deny of the highest priority.
    fn deny_all_tags(&mut self, service: &str) {
        let [_, definition] = self.definitions;
        let source = json::Policy {
            resources: Some(definition.everything()),
            policy_priority: Some(i32::MAX),
            is_deny_all_else: Some(true),
            ..json::Policy::default()
        };
        let info = PolicyInfo { id: -1, version: -1, name: service.to_owned(), zone: String::new(), is_tag: true };
        let mut unsupported = Unsupported::default();
        self.add_resources(&source, &info, &mut unsupported);
        let feature = "tagged resources, whose tag policies an export lacks".to_owned();
        self.report(&info, [(feature, Effect::DeniesUnconditionally)]);
        self.policies.push(Policy::new(&source, info, Some(0), definition, &mut self.principals, &mut unsupported));
    }

    /// Adds the rows of the next policy, and returns whether it has any.
    fn add_resources(&mut self, source: &json::Policy, info: &PolicyInfo, unsupported: &mut Unsupported) -> bool {
        let index = usize::from(info.is_tag);
        let row_count = self.rows[index].len();
        let none = json::Resources::new();
        for resources in [source.resources.as_ref().unwrap_or(&none)].into_iter().chain(&*source.additional_resources) {
            match Selector::new(resources, self.definitions[index], true, &mut unsupported.in_policy) {
                Some(selector) => self.rows[index].push((selector, self.policies.len())),
                None => {
                    let names = Vec::from_iter(resources.keys().map(String::as_str)).join(", ");
                    self.report(info, [(format!("resources of the types [{names}]"), Effect::Ignored)]);
                }
            }
        }
        self.rows[index].len() > row_count
    }

    fn report(&mut self, info: &PolicyInfo, features: impl IntoIterator<Item = (String, Effect)>) {
        let finding =
            |(feature, effect)| Finding { policy_id: info.id, policy_name: info.name.clone(), feature, effect };
        self.findings.extend(features.into_iter().map(finding));
    }
}

/// Returns whether Ranger drops a tag policy for this service, even if it denies all else.
fn is_for_other_services(source: &json::Policy, definition: &Definition) -> bool {
    let is_relevant = |item: &json::Item| {
        let is_own = |access: &json::ItemAccess| definition.own_access(&access.r#type).is_some();
        item.accesses.is_empty() || item.delegate_admin == Some(true) || item.accesses.iter().any(is_own)
    };
    let parts = [&source.policy_items, &source.allow_exceptions, &source.deny_policy_items, &source.deny_exceptions];
    let has_items = parts.iter().any(|items| items.iter().any(is_relevant));
    source.policy_type.is_some_and(|it| it != 0) || (source.is_audit_enabled == Some(false) && !has_items)
}
