//! The members of Ranger's documents that the engine reads. Ranger omits empty members, and older versions write nulls.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::{DOCUMENT_MAX, Error};

/// LIMIT: Maximum length of any list. Without it, a document of empty objects would take fifty times its size.
pub(crate) const LIST_MAX: usize = 500_000;

pub(crate) fn parse<'a, T: Deserialize<'a>>(document: &'static str, bytes: &'a [u8]) -> Result<T, Error> {
    if bytes.len() > DOCUMENT_MAX {
        return Err(Error { document, cause: format!("{} bytes exceed the maximum of {DOCUMENT_MAX}", bytes.len()) });
    }
    serde_json::from_slice(bytes).map_err(|error| Error { document, cause: format!("malformed JSON: {error}") })
}

/// A list of at most `LIST_MAX` elements, for which null is empty.
pub(crate) struct List<T>(pub(crate) Vec<T>);

impl<T> Default for List<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> std::ops::Deref for List<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
    type Value = List<T>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_unit<E>(self) -> Result<List<T>, E> {
        Ok(List::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<List<T>, A::Error> {
        let mut elements = Vec::new();
        while let Some(element) = sequence.next_element()? {
            if elements.len() == LIST_MAX {
                return Err(A::Error::custom(format_args!("a list has more than {LIST_MAX} elements")));
            }
            elements.push(element);
        }
        Ok(List(elements))
    }
}

/// Settings, whose values are strings in a download but may be booleans in a service definition.
#[derive(Default, Deserialize)]
pub(crate) struct Options(Option<BTreeMap<String, Value>>);

impl Options {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        match self.0.as_ref()?.get(name)? {
            Value::Bool(value) => Some(if *value { "true" } else { "false" }),
            value => value.as_str(),
        }
    }

    pub(crate) fn flag(&self, name: &str, default: bool) -> bool {
        self.get(name).map_or(default, |value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns the names in a comma-separated setting.
    pub(crate) fn names(&self, name: &str) -> Vec<String> {
        let names = self.get(name).unwrap_or_default().split(',').map(str::trim);
        names.filter(|name| !name.is_empty()).map(String::from).collect()
    }
}

/// Declares structs whose members are all optional and named in camel case.
macro_rules! objects {
    ($($(#[$doc:meta])* $name:ident $(<$life:lifetime>)? { $($(#[$option:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub(crate) struct $name $(<$life>)? { $($(#[$option])* pub(crate) $field: $type,)* }
    )*};
}

pub(crate) type Resources = BTreeMap<String, Values>;

objects! {
    /// A service or its tag service. Each policy stays text until it is compiled, so a bad one spoils no other.
    Service<'a> {
        service_name: Option<String>,
        policy_version: Option<i64>,
        #[serde(borrow)]
        policies: Option<List<&'a RawValue>>,
        policy_deltas: Option<List<serde::de::IgnoredAny>>,
        service_def: Option<ServiceDef>,
        service_config: Options,
        audit_mode: Option<String>,
        #[serde(borrow)]
        tag_policies: Option<Box<Service<'a>>>,
        #[serde(borrow)]
        security_zones: Option<BTreeMap<String, Zone<'a>>>,
    }
    Zone<'a> {
        resources: List<BTreeMap<String, List<String>>>,
        #[serde(borrow)]
        policies: List<&'a RawValue>,
        policy_deltas: List<serde::de::IgnoredAny>,
        contains_associated_tag_service: Option<bool>,
    }
    ServiceDef {
        id: Option<i64>,
        name: String,
        resources: List<ResourceDef>,
        access_types: List<AccessDef>,
        marker_access_types: List<AccessDef>,
        policy_conditions: List<ConditionDef>,
        context_enrichers: List<EnricherDef>,
    }
    ResourceDef {
        name: String,
        matcher: Option<String>,
        matcher_options: Options,
        recursive_supported: Option<bool>,
    }
    AccessDef {
        name: String,
        implied_grants: List<String>,
    }
    ConditionDef {
        name: String,
        evaluator: Option<String>,
        evaluator_options: Options,
    }
    EnricherDef {
        enricher: Option<String>,
    }
    /// The members of an exported policy that name its service.
    Origin<'a> {
        service: Option<String>,
        service_type: Option<String>,
        #[serde(borrow)]
        resources: Option<&'a RawValue>,
    }
    Policy {
        id: Option<i64>,
        version: Option<i64>,
        name: Option<String>,
        zone_name: Option<String>,
        is_enabled: Option<bool>,
        is_audit_enabled: Option<bool>,
        is_deny_all_else: Option<bool>,
        policy_type: Option<i32>,
        policy_priority: Option<i32>,
        resources: Option<Resources>,
        additional_resources: List<Resources>,
        conditions: List<Condition>,
        validity_schedules: List<Schedule>,
        policy_items: List<Item>,
        deny_policy_items: List<Item>,
        allow_exceptions: List<Item>,
        deny_exceptions: List<Item>,
    }
    Values {
        values: List<String>,
        is_excludes: Option<bool>,
        is_recursive: Option<bool>,
    }
    Item {
        accesses: List<ItemAccess>,
        users: List<String>,
        groups: List<String>,
        roles: List<String>,
        conditions: List<Condition>,
        delegate_admin: Option<bool>,
    }
    ItemAccess {
        r#type: String,
        is_allowed: Option<bool>,
    }
    Condition {
        r#type: String,
        values: List<String>,
    }
    Schedule {
        start_time: Option<String>,
        end_time: Option<String>,
        time_zone: Option<String>,
        recurrences: List<serde::de::IgnoredAny>,
    }
    AuditFilter {
        access_result: Option<String>,
        resources: Option<Resources>,
        access_types: List<String>,
        actions: List<String>,
        users: List<String>,
        groups: List<String>,
        roles: List<String>,
        is_audited: Option<bool>,
    }
    Roles {
        role_version: Option<i64>,
        ranger_roles: Option<List<Role>>,
    }
    Role {
        name: String,
        users: List<Member>,
        groups: List<Member>,
        roles: List<Member>,
    }
    Member {
        name: String,
    }
    Tags {
        op: Option<String>,
        tag_version: Option<i64>,
        is_delta: Option<bool>,
        tags: Option<BTreeMap<i64, Tag>>,
        service_resources: Option<List<TaggedResource>>,
        resource_to_tag_ids: Option<BTreeMap<i64, List<i64>>>,
    }
    Tag {
        r#type: String,
        attributes: Option<BTreeMap<String, Option<String>>>,
        validity_periods: List<Schedule>,
        options: Options,
    }
    TaggedResource {
        id: i64,
        resource_elements: Resources,
    }
}

impl Policy {
    /// Reads the denies of a policy that failed to parse. If they are unreadable, the policy denies everybody. If its
    /// resources are unreadable, it gets `everything`.
    pub(crate) fn salvage(text: &RawValue, everything: impl FnOnce() -> Resources) -> Self {
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(text.get()).unwrap_or_default();
        fn read<T: Default + serde::de::DeserializeOwned>(text: Option<&&RawValue>) -> Option<T> {
            text.map_or(Some(T::default()), |text| serde_json::from_str(text.get()).ok())
        }
        let denies: Option<List<Item>> = read(members.get("denyPolicyItems"));
        let denies_all_else: Option<Option<bool>> = read(members.get("isDenyAllElse"));
        let (resources, additional_resources) = read(members.get("resources"))
            .zip(read(members.get("additionalResources")))
            .unwrap_or_else(|| (Some(everything()), List::default()));
        Self {
            id: read(members.get("id")).flatten(),
            version: read(members.get("version")).flatten(),
            name: read(members.get("name")).flatten(),
            zone_name: read(members.get("zoneName")).flatten(),
            is_enabled: read(members.get("isEnabled")).flatten(),
            policy_priority: read(members.get("policyPriority")).unwrap_or(Some(i32::MAX)),
            is_deny_all_else: denies_all_else.filter(|_| denies.is_some()).unwrap_or(Some(true)),
            deny_policy_items: denies.unwrap_or_default(),
            resources,
            additional_resources,
            ..Self::default()
        }
    }
}
