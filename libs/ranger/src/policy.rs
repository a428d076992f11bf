//! One policy, apart from its resources: its items, exceptions and conditions.

use crate::condition::Condition;
use crate::definition::Definition;
use crate::principals::{Names, Principals, Subject};
use crate::tags::Tag;
use crate::truth::Truth;
use crate::{Effect, Outcome, PolicyInfo, json};

/// A security zone.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Zone {
    /// Zero stands for the resources outside all zones.
    pub(crate) number: u32,
    /// Whether the zone has its own tag policies. Otherwise those without a zone apply in it.
    pub(crate) has_tag_policies: bool,
}

pub(crate) struct Policy {
    pub(crate) info: PolicyInfo,
    pub(crate) priority: i32,
    /// The zone's number, or `None` if its resources are unknown, so that the policy may apply anywhere.
    pub(crate) zone: Option<u32>,
    pub(crate) is_audited: bool,
    pub(crate) names_owner: bool,
    denies_all_else: bool,
    has_denies: bool,
    conditions: Box<[Condition]>,
    items: Box<[Item]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Allow,
    AllowException,
    Deny,
    DenyException,
}

struct Item {
    part: Part,
    access_bits: u8,
    names: Names,
    conditions: Box<[Condition]>,
}

/// The unsupported features of a policy.
#[derive(Default)]
pub(crate) struct Unsupported {
    pub(crate) in_policy: Vec<String>,
    in_items: Vec<(String, Effect)>,
}

impl Policy {
    pub(crate) fn new(
        source: &json::Policy,
        info: PolicyInfo,
        zone: Option<u32>,
        definition: &Definition,
        principals: &mut Principals,
        unsupported: &mut Unsupported,
    ) -> Self {
        let mut items = Vec::new();
        for (part, sources, effect) in [
            (Part::Allow, &source.policy_items, Effect::GrantsNothing),
            (Part::AllowException, &source.allow_exceptions, Effect::GrantsNothing),
            (Part::Deny, &source.deny_policy_items, Effect::DeniesUnconditionally),
            (Part::DenyException, &source.deny_exceptions, Effect::DeniesUnconditionally),
        ] {
            for item in sources.iter() {
                let accesses = item.accesses.iter().filter(|access| access.is_allowed != Some(false));
                let access_bits = accesses.fold(0, |bits, access| bits | definition.access_bits(&access.r#type));
                if access_bits == 0 {
                    continue;
                }
                let mut features = Vec::new();
                let conditions =
                    item.conditions.iter().map(|it| Condition::new(it, definition, &mut features)).collect();
                let names = principals.names(&item.users, &item.groups, &item.roles);
                if names.has_unknown_role {
                    features.push("a role that no document of roles defines".into());
                }
                unsupported.in_items.extend(features.into_iter().map(|feature| (feature, effect)));
                items.push(Item { part, access_bits, names, conditions });
            }
        }
        let mut conditions = Vec::from_iter(Condition::during(&source.validity_schedules, &mut unsupported.in_policy));
        conditions
            .extend(source.conditions.iter().map(|it| Condition::new(it, definition, &mut unsupported.in_policy)));
        if zone.is_none() {
            unsupported.in_policy.push(format!("the zone `{}`, whose resources are unknown", info.zone));
            conditions.push(Condition::Constant(Truth::Maybe));
        }
        Self {
            info,
            priority: source.policy_priority.unwrap_or(0),
            zone,
            is_audited: source.is_audit_enabled != Some(false),
            names_owner: items.iter().any(|item| item.names.has_owner),
            denies_all_else: source.is_deny_all_else == Some(true),
            has_denies: source.is_deny_all_else == Some(true) || !source.deny_policy_items.is_empty(),
            conditions: conditions.into(),
            items: items.into(),
        }
    }

    /// Returns each unsupported feature once for each of its effects on this policy.
    pub(crate) fn effects(&self, unsupported: Unsupported) -> Vec<(String, Effect)> {
        let has_allows = self.items.iter().any(|item| item.part == Part::Allow);
        let mut effects = unsupported.in_items;
        for feature in unsupported.in_policy {
            if self.has_denies {
                effects.push((feature.clone(), Effect::DeniesUnconditionally));
            }
            if has_allows || !self.has_denies {
                effects.push((feature, Effect::GrantsNothing));
            }
        }
        effects.sort();
        effects.dedup();
        effects
    }

    pub(crate) fn is_in(&self, zone: Zone) -> bool {
        let number = if self.info.is_tag && !zone.has_tag_policies { 0 } else { zone.number };
        self.zone.is_none_or(|own| own == number)
    }

    /// Returns whether the policy's validity periods and its own conditions hold.
    pub(crate) fn is_active(&self, subject: &Subject<'_>, tag: Option<&Tag>) -> Truth {
        Truth::all(self.conditions.iter().map(|condition| condition.holds(subject.request, tag)))
    }

    /// Returns the numbers of the principals for which the policy can have an outcome, or `None` if anybody can.
    pub(crate) fn principals(&self) -> Option<Vec<u32>> {
        let mut numbers = Vec::from_iter(self.items.iter().flat_map(|item| item.names.numbers.iter().copied()));
        numbers.sort_unstable();
        numbers.dedup();
        let is_open = self.denies_all_else || self.names_owner || self.items.iter().any(|it| it.names.has_unknown_role);
        (!is_open).then_some(numbers)
    }

    /// Returns the bits of the access types that the policy can deny.
    pub(crate) fn deniable_bits(&self) -> u8 {
        let denies = self.items.iter().filter(|item| item.part == Part::Deny);
        denies.fold(if self.denies_all_else { u8::MAX } else { 0 }, |bits, item| bits | item.access_bits)
    }

    /// Returns the policy's outcome for a resource. `applies` is whether the policy is active and names the resource.
    pub(crate) fn outcome(&self, subject: &Subject<'_>, applies: Truth, is_owner: Truth, tag: Option<&Tag>) -> Outcome {
        if applies == Truth::No {
            return Outcome::Undetermined;
        }
        let mut parts = [Truth::No; 4];
        for item in self.items.iter().filter(|item| item.access_bits & subject.request.access.bit() != 0) {
            let is_named = subject.is_among(&item.names, is_owner);
            let part = &mut parts[item.part as usize];
            if is_named > *part {
                let holds = Truth::all(item.conditions.iter().map(|condition| condition.holds(subject.request, tag)));
                *part = is_named.min(holds).max(*part);
            }
        }
        let [allow, allow_exception, deny, deny_exception] = parts;
        let allows = allow.min(!allow_exception);
        if deny.min(!deny_exception) != Truth::No || (self.denies_all_else && allows != Truth::Yes) {
            Outcome::Denied
        } else if allows.min(applies) == Truth::Yes {
            Outcome::Allowed
        } else {
            Outcome::Undetermined
        }
    }

    /// Returns whether this policy, with this outcome, can make Ranger keep a tag's deny of a lower priority. Whether
    /// it does depends on Ranger's order of evaluation, so O3 always keeps the deny.
    pub(crate) fn may_keep_tag_deny(&self, outcome: Outcome) -> bool {
        !self.info.is_tag && (outcome == Outcome::Undetermined || self.has_denies)
    }

    /// Returns the strength of an outcome: a higher priority wins, and within one priority a deny.
    pub(crate) fn rank(&self, outcome: Outcome) -> Option<(i32, bool)> {
        (outcome != Outcome::Undetermined).then_some((self.priority, outcome == Outcome::Denied))
    }
}
