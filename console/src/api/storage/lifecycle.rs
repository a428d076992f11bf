//! A bucket's lifecycle rules.
//!
//! A request changes one rule. The others stay exactly as they are stored, so an outdated form cannot undo a change
//! that was made through S3.

use http::StatusCode;
use ozone_client::proto::om::v1::lifecycle::{Rule, Tag, Transition};
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::Error;
use ozone_s3::lifecycle::{self as rules, Invalid};
use prost::Message;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::BucketPath;
use super::settings::Setting;
use crate::auth::Caller;
use crate::error::ApiError;
use crate::extract::{Json, Path, Query};
use crate::state::State;
use crate::time::Time;

pub(super) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::new().routes(routes!(
        list_lifecycle_rules,
        add_lifecycle_rule,
        replace_lifecycle_rule,
        delete_lifecycle_rule
    ))
}

/// A tag that an object must have.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LifecycleTag {
    #[schema(example = "class")]
    key: String,
    #[schema(example = "temporary")]
    value: String,
}

/// A move of objects to another storage class.
#[derive(PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LifecycleTransition {
    #[schema(example = "GLACIER")]
    storage_class: String,
    /// The replication that the class was mapped to when the rule was stored.
    #[schema(example = "EC/rs-6-3-1024k@HDD")]
    replication: String,
    /// Whether the transition moves noncurrent versions instead of current objects.
    noncurrent: bool,
    /// The days since an object was written, or since a newer version replaced it. Unused if `on` is set.
    after_days: u32,
    /// The midnight UTC from which objects move.
    on: Option<Time>,
    /// The number of noncurrent versions that stay in their class regardless of their age.
    versions_kept: u32,
}

fn transitions_of(rule: &Rule) -> Vec<LifecycleTransition> {
    let convert = |stored: &Transition, noncurrent| LifecycleTransition {
        storage_class: stored.storage_class.clone(),
        replication: stored.replication.clone(),
        noncurrent,
        after_days: stored.days,
        on: stored.date_ms.map(Time),
        versions_kept: stored.keep,
    };
    let current = rule.transitions.iter().map(|stored| convert(stored, false));
    current.chain(rule.noncurrent_transitions.iter().map(|stored| convert(stored, true))).collect()
}

/// A lifecycle rule. It applies to the objects that meet all of its conditions, and needs at least one action.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LifecycleRule {
    /// The rule's name, which is unique in the bucket. If it is empty, the console chooses one.
    #[schema(example = "expire-logs", max_length = 255)]
    id: String,
    #[schema(example = true)]
    enabled: bool,
    /// Condition: the key starts with this text.
    #[schema(example = "logs/")]
    prefix: String,
    /// Condition: the object has all of these tags.
    #[schema(max_items = 10)]
    tags: Vec<LifecycleTag>,
    /// Condition: the object has more bytes than this.
    larger_than: Option<u64>,
    /// Condition: the object has fewer bytes than this.
    smaller_than: Option<u64>,
    /// Action: expire an object this many days after it was written.
    #[schema(example = 30, minimum = 1)]
    expire_after_days: Option<u32>,
    /// Action: expire objects from this midnight UTC on.
    expire_on: Option<Time>,
    /// Action: remove a delete marker that has no earlier versions. A rule has at most one of this action,
    /// `expireAfterDays` and `expireOn`.
    remove_delete_markers: Option<bool>,
    /// Action: delete a version this many days after a newer one replaced it.
    #[schema(minimum = 1)]
    noncurrent_days: Option<u32>,
    /// With `noncurrentDays`: always keep this many noncurrent versions.
    #[schema(minimum = 1, maximum = 100)]
    noncurrent_versions_kept: Option<u32>,
    /// Action: abort a multipart upload this many days after it started.
    #[schema(minimum = 1)]
    abort_uploads_after_days: Option<u32>,
    /// Action: move objects to other storage classes. Only S3 can change these. A request may omit or repeat them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = json!([]))]
    transitions: Option<Vec<LifecycleTransition>>,
}

impl From<Rule> for LifecycleRule {
    fn from(rule: Rule) -> Self {
        let positive = |number: u32| (number != 0).then_some(number);
        Self {
            transitions: rule.has_transitions().then(|| transitions_of(&rule)),
            id: rule.id,
            enabled: !rule.disabled,
            prefix: rule.prefix,
            tags: rule.tags.into_iter().map(|tag| LifecycleTag { key: tag.name, value: tag.value }).collect(),
            larger_than: rule.larger_than,
            smaller_than: rule.smaller_than,
            expire_after_days: positive(rule.expire_days),
            expire_on: rule.expire_ms.map(Time),
            remove_delete_markers: (rule.expire_marker || rule.keep_marker).then_some(rule.expire_marker),
            noncurrent_days: positive(rule.noncurrent_days),
            noncurrent_versions_kept: positive(rule.noncurrent_keep),
            abort_uploads_after_days: positive(rule.abort_days),
        }
    }
}

impl LifecycleRule {
    /// Validates the rule and converts it to its stored form, with the transitions of the rule `old` that it replaces.
    fn into_stored(self, old: &Rule) -> Result<Rule, Invalid> {
        let reject = |message: &str| Err(Invalid::Request(message.to_owned()));
        if self.transitions.is_some_and(|transitions| transitions != transitions_of(old)) {
            return reject("the transitions differ from the stored ones; they can be changed only through S3");
        }
        let expirations =
            [self.expire_after_days.is_some(), self.expire_on.is_some(), self.remove_delete_markers.is_some()];
        if expirations.into_iter().filter(|is_set| *is_set).count() > 1 {
            return reject("a rule can have only one of expireAfterDays, expireOn and removeDeleteMarkers");
        }
        if self.noncurrent_versions_kept.is_some() && self.noncurrent_days.is_none() {
            return reject("noncurrentVersionsKept requires noncurrentDays");
        }
        let days = |name: &str, days: Option<u32>| days.map_or(Ok(0), |days| rules::days(name, days.into()));
        let rule = Rule {
            id: self.id,
            disabled: !self.enabled,
            prefix: self.prefix,
            tags: self.tags.into_iter().map(|tag| Tag { name: tag.key, value: tag.value }).collect(),
            larger_than: self.larger_than,
            smaller_than: self.smaller_than,
            expire_days: days("expireAfterDays", self.expire_after_days)?,
            expire_ms: self.expire_on.map(|time| rules::date(time.0)).transpose()?,
            expire_marker: self.remove_delete_markers == Some(true),
            keep_marker: self.remove_delete_markers == Some(false),
            noncurrent_days: days("noncurrentDays", self.noncurrent_days)?,
            noncurrent_keep: self.noncurrent_versions_kept.map_or(Ok(0), rules::noncurrent_versions)?,
            abort_days: days("abortUploadsAfterDays", self.abort_uploads_after_days)?,
            transitions: old.transitions.clone(),
            noncurrent_transitions: old.noncurrent_transitions.clone(),
            ..Rule::default()
        };
        rules::check_rule(&rule)?;
        Ok(rule)
    }
}

/// Returns `new` with the form in which `old` was submitted through S3, as far as that form can express it.
fn in_form_of(old: &Rule, new: Rule) -> Rule {
    let filter = |rule: &Rule| (rule.prefix.clone(), rule.tags.clone(), rule.larger_than, rule.smaller_than);
    let new = Rule { minimum_size_varies: old.minimum_size_varies, ..new };
    if filter(old) != filter(&new) {
        return new;
    }
    Rule { prefix_alone: old.prefix_alone, has_prefix: old.has_prefix, has_and: old.has_and, ..new }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RuleQuery {
    /// The rule's ID.
    #[param(example = "expire-logs")]
    id: String,
}

impl RuleQuery {
    fn position(&self, stored: &[Rule]) -> Result<usize, ApiError> {
        let position = stored.iter().position(|rule| rule.id == self.id);
        position.ok_or_else(|| ApiError::not_found(format!("the bucket has no lifecycle rule `{}`", self.id)))
    }
}

/// Applies `change` to the stored rules.
async fn update(
    state: &State,
    caller: &Caller,
    path: &BucketPath,
    change: impl FnOnce(&mut Vec<Rule>) -> Result<(), ApiError> + Send,
) -> Result<StatusCode, ApiError> {
    let setting = Setting::new(state, caller, path, SettingKind::Lifecycle);
    let mut stored = setting.get_for_update::<om::Lifecycle>().await?.rules;
    change(&mut stored)?;
    let document = match stored.is_empty() {
        true => None,
        false => Some(rules::configuration(stored, &*state.env.rng).map_err(Error::from)?.encode_to_vec()),
    };
    setting.put(document).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// All lifecycle rules of a bucket, which has at most 1,000.
#[derive(Serialize, ToSchema)]
struct LifecycleRules {
    items: Vec<LifecycleRule>,
}

/// List a bucket's lifecycle rules
#[utoipa::path(
    get, path = "/volumes/{volume}/buckets/{bucket}/lifecycle-rules", tag = "Buckets", params(BucketPath),
    responses((status = 200, description = "The rules.", body = LifecycleRules)),
)]
async fn list_lifecycle_rules(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
) -> Result<Json<LifecycleRules>, ApiError> {
    let stored: Option<om::Lifecycle> = Setting::new(&state, &caller, &path, SettingKind::Lifecycle).get().await?;
    Ok(Json(LifecycleRules { items: stored.unwrap_or_default().rules.into_iter().map(Into::into).collect() }))
}

/// Add a lifecycle rule
#[utoipa::path(
    post, path = "/volumes/{volume}/buckets/{bucket}/lifecycle-rules", tag = "Buckets", params(BucketPath),
    request_body = LifecycleRule, responses((status = 204, description = "The rule was added.")),
)]
async fn add_lifecycle_rule(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Json(rule): Json<LifecycleRule>,
) -> Result<StatusCode, ApiError> {
    let rule = rule.into_stored(&Rule::default()).map_err(Error::from)?;
    update(&state, &caller, &path, |stored| {
        let minimum_size_varies = stored.iter().any(|other| other.minimum_size_varies);
        stored.push(Rule { minimum_size_varies, ..rule });
        Ok(())
    })
    .await
}

/// Replace a lifecycle rule
#[utoipa::path(
    put, path = "/volumes/{volume}/buckets/{bucket}/lifecycle-rules", tag = "Buckets", params(BucketPath, RuleQuery),
    request_body = LifecycleRule, responses((status = 204, description = "The rule was replaced.")),
)]
async fn replace_lifecycle_rule(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(query): Query<RuleQuery>,
    Json(rule): Json<LifecycleRule>,
) -> Result<StatusCode, ApiError> {
    update(&state, &caller, &path, |stored| {
        let position = query.position(stored)?;
        let rule = rule.into_stored(&stored[position]).map_err(Error::from)?;
        stored[position] = in_form_of(&stored[position], rule);
        Ok(())
    })
    .await
}

/// Delete a lifecycle rule
#[utoipa::path(
    delete, path = "/volumes/{volume}/buckets/{bucket}/lifecycle-rules", tag = "Buckets",
    params(BucketPath, RuleQuery), responses((status = 204, description = "The rule was deleted.")),
)]
async fn delete_lifecycle_rule(
    state: State,
    caller: Caller,
    Path(path): Path<BucketPath>,
    Query(query): Query<RuleQuery>,
) -> Result<StatusCode, ApiError> {
    update(&state, &caller, &path, |stored| {
        let position = query.position(stored)?;
        stored.remove(position);
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saving_an_unchanged_rule_keeps_every_field() {
        let tags = vec![Tag { name: "a".into(), value: String::new() }];
        let base = Rule { id: "r".into(), minimum_size_varies: true, ..Rule::default() };
        let moves = vec![Transition { days: 9, storage_class: "GLACIER".into(), ..Transition::default() }];
        for stored in [
            Rule { transitions: moves.clone(), noncurrent_transitions: moves, ..base.clone() },
            Rule { prefix: "a/".into(), prefix_alone: true, expire_days: 1, abort_days: 2, ..base.clone() },
            Rule { has_prefix: Some(true), has_and: Some(true), keep_marker: true, disabled: true, ..base.clone() },
            Rule { tags, larger_than: Some(0), smaller_than: Some(u64::MAX), expire_ms: Some(0), ..base.clone() },
            Rule { expire_marker: true, noncurrent_days: 3, noncurrent_keep: 100, ..base.clone() },
        ] {
            let json = serde_json::to_string(&LifecycleRule::from(stored.clone())).unwrap();
            let saved = serde_json::from_str::<LifecycleRule>(&json).unwrap().into_stored(&stored).unwrap();
            assert_eq!(in_form_of(&stored, saved), stored);
        }
    }

    #[test]
    fn a_new_condition_replaces_a_form_that_would_hide_it() {
        let old = Rule { prefix: "a/".into(), prefix_alone: true, expire_days: 1, ..Rule::default() };
        let new = Rule { prefix_alone: false, larger_than: Some(5), ..old.clone() };
        assert_eq!(in_form_of(&old, new.clone()), new);
    }
}
