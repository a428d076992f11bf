//! The decision about one resource.

use std::cmp::Reverse;

use crate::policy::{Policy, Zone};
use crate::principals::Subject;
use crate::selector::{Relation, Target};
use crate::tags::Tag;
use crate::truth::Truth;
use crate::{Decision, Engine, Outcome, Request};

impl Engine {
    /// Returns false only if no policy denies `access` to anybody.
    pub fn may_deny(&self, access: crate::Access) -> bool {
        self.deniable_bits & access.bit() != 0
    }

    /// Decides a request. The highest priority wins, and within one priority a deny.
    pub fn decide(&self, request: &Request<'_>) -> Decision<'_> {
        let Some(target) = Target::new(request, self.kind, &self.definition) else {
            return Decision { outcome: Outcome::Denied, policy: None };
        };
        let subject = Subject::new(request, &self.principals);
        if self.is_superuser(&subject) {
            return Decision { outcome: Outcome::Allowed, policy: None };
        }
        let is_owner = subject.is_owner();
        // The strongest outcomes of tag policies and of resource policies, with their ranks.
        let [mut by_tag, mut by_resource] = [(None, Decision { outcome: Outcome::Undetermined, policy: None }); 2];
        let mut keeping_priority = None;
        self.visit_applicable(&subject, &target, |policy, applies, tag| {
            let outcome = policy.outcome(&subject, applies, is_owner, tag);
            let rank = policy.rank(outcome).map(|rank| (rank, policy.info.is_tag, Reverse(policy.info.id)));
            let best = if policy.info.is_tag { &mut by_tag } else { &mut by_resource };
            if rank > best.0 {
                *best = (rank, Decision { outcome, policy: Some(&policy.info) });
            }
            if policy.may_keep_tag_deny(outcome) {
                keeping_priority = keeping_priority.max(Some(policy.priority));
            }
        });
        let keeps_tag_deny = by_tag.1.outcome == Outcome::Denied
            && by_resource.0.is_some_and(|((priority, denies), ..)| !denies && keeping_priority >= Some(priority));
        if by_tag.0 > by_resource.0 || keeps_tag_deny { by_tag.1 } else { by_resource.1 }
    }

    pub(crate) fn is_superuser(&self, subject: &Subject<'_>) -> bool {
        let is_among = |names| subject.is_among(names, Truth::No) == Truth::Yes;
        // Ranger does not count a user without groups as `public` here.
        is_among(&self.super_users) || (!subject.request.groups.is_empty() && is_among(&self.super_groups))
    }

    /// Visits the policies that may apply to a resource, each with whether it does, and with the tag that selects it.
    pub(crate) fn visit_applicable<'e>(
        &'e self,
        subject: &Subject<'_>,
        target: &Target<'_>,
        mut visit: impl FnMut(&'e Policy, Truth, Option<&'e Tag>),
    ) {
        let zone = self.zone(target).unwrap_or_default();
        let mut consider = |policy: &'e Policy, matches: Truth, tag| {
            if matches != Truth::No && policy.is_in(zone) {
                let applies = matches.min(policy.is_active(subject, tag));
                if applies != Truth::No {
                    visit(policy, applies, tag);
                }
            }
        };
        self.by_resource.visit(target, false, |selector, &index| {
            consider(&self.policies[index], selector.matches(target, false), None);
        });
        self.tag_policies_without_tags().for_each(|policy| consider(policy, Truth::Maybe, None));
        if self.needs_tags() {
            self.visit_tags(subject.request, target, |tag, has_tag| {
                self.visit_tag_policies(subject.request, tag, |policy, it| {
                    consider(policy, it.min(has_tag), Some(tag))
                });
            });
        }
    }

    /// Returns the resource's zone. As in Ranger, it has none if several zones match, or if a zone starts below it.
    pub(crate) fn zone(&self, target: &Target<'_>) -> Option<Zone> {
        let (mut found, mut is_ambiguous) = (None, false);
        self.zones.visit(target, !target.is_at_last_level(), |selector, &zone| {
            if let (Truth::Yes, relation) = selector.compare(target) {
                is_ambiguous |= relation == Relation::Descendant || *found.get_or_insert(zone) != zone;
            }
        });
        found.filter(|_| !is_ambiguous)
    }

    /// Visits the tags that a resource may have.
    pub(crate) fn visit_tags<'e>(
        &'e self,
        request: &Request<'_>,
        target: &Target<'_>,
        mut visit: impl FnMut(&'e Tag, Truth),
    ) {
        let Some(tags) = &self.tags else { return };
        tags.by_resource.visit(target, false, |selector, indexes| {
            let matches = selector.matches(target, true);
            for tag in indexes.iter().map(|index| &tags.all[*index]) {
                let has_tag = matches.min(tag.is_valid(request));
                if has_tag != Truth::No {
                    visit(tag, has_tag);
                }
            }
        });
    }

    /// Visits the policies that may name a tag, each with whether it does.
    pub(crate) fn visit_tag_policies<'e>(
        &'e self,
        request: &Request<'_>,
        tag: &Tag,
        mut visit: impl FnMut(&'e Policy, Truth),
    ) {
        // Without the owner, a tag's policies are the same for all resources of a tree.
        let request = Request { owner: "", ..*request };
        let target = Target::of_tag(&tag.name, &request, &self.tag_definition);
        self.by_tag.visit(&target, false, |selector, &index| {
            visit(&self.policies[index], selector.matches(&target, false));
        });
    }

    /// Returns all tag policies if the document of tags is missing, because any resource may then have any tag.
    pub(crate) fn tag_policies_without_tags(&self) -> impl Iterator<Item = &Policy> {
        let rows = if self.tags.is_none() { self.by_tag.rows() } else { &[] };
        rows.iter().map(|(_, index)| &self.policies[*index])
    }
}
